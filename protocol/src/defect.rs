//! Planted bugs: each breaks one rule of the protocol, so that tests can show that the checkers notice.
//!
//! Each defect is a bug that a store of this kind has had, or that its rule exists to prevent. A simulation with it
//! must fail, and the catalogue says how soon it does.
//!
//! Each is one line of the code that ships, which switches off a named condition: `let checks_x = !options.has(..)`. A
//! rule that guards several places is one predicate. All bugs share one switch, in [`Options`](crate::Options).
//! [`Defect::of_nodes`] refuses the bugs that only clients can have.

use std::fmt;
use std::str::FromStr;

macro_rules! defects {
    ($($variant:ident $name:literal $summary:literal)*) => {
        /// A planted bug: a rule of the protocol to break. The text of each variant says what is done wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Defect {
            $(#[doc = $summary] $variant,)*
        }

        impl Defect {
            /// Every defect, in the order of the catalogue.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the bug's name in kebab case, as the command line and the catalogue spell it.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns one sentence on what the bug does wrong.
            #[must_use]
            pub fn summary(self) -> &'static str {
                match self {
                    $(Self::$variant => $summary,)*
                }
            }
        }
    };
}

defects! {
    // Reads.
    NoSynchronousRepair "no-synchronous-repair"
        "A strict read answers without repairing and sends its repairs behind the answer."
    RepairEnlargedMidway "repair-enlarged-midway"
        "A strict read that is repairing counts a replica that answers late among those that hold its merge."
    SessionNotAwaited "session-not-awaited"
        "A read answers with less than its session has seen already."
    // Ranges.
    PagesUnitedTooFar "pages-united-too-far"
        "A scan unites the pages of several replicas beyond where the shorter one ends."
    DisagreementNotRead "disagreement-not-read"
        "A scan takes what the first replica holds of a key, although another one holds something else."
    // Quorums.
    QuorumCountedByMessages "quorum-counted-by-messages"
        "A replica that answers twice counts twice toward the quorum."
    NodeTwiceOnPreferenceList "node-twice-on-preference-list"
        "While a partition moves, a replica on one of its two preference lists counts for both."
    MajorityRoundedDown "majority-rounded-down"
        "Half of the home replicas, rounded down, is taken for a majority."
    // Hints.
    HintCountsTowardQuorum "hint-counts-toward-quorum"
        "A hint counts as an acknowledgement at every level."
    HintDeletedBeforeAck "hint-deleted-before-ack"
        "A hint that was sent is removed, whether or not it is acknowledged."
    OnlyCopyExpires "only-copy-expires"
        "A hint that may be the only copy of a write expires like any other."
    OnlyCopyGivenUp "only-copy-given-up"
        "A hint that its replica does not take is given up, be it the only copy of a write."
    // Anti-entropy sync.
    LeafNotUpdated "leaf-not-updated"
        "A replica's hash tree does not follow when a key is deleted."
    // Deleted keys.
    PurgedUnasked "purged-unasked"
        "A replica removes its record of a deleted key without asking the others whether they have seen it deleted."
    PurgedAskedOnce "purged-asked-once"
        "A replica removes its record of a deleted key after one yes from each of the others, given at different times."
    PurgedValueTaken "purged-value-taken"
        "A replica that has removed its record of a deleted key takes an old value of the key that comes late."
    PurgedDuringRead "purged-during-read"
        "A read merges an old value with the empty reply of a replica that has purged the key meanwhile."
    PurgedOpenRunWhole "purged-open-run-whole"
        "A purge takes the whole run of a node that is no home for deleted, also the dots that no home has seen."
    PurgedFallbackTrusted "purged-fallback-trusted"
        "A purge takes the run of a fallback for ended once that node has become a home of the key."
    PurgedOpenRunUntold "purged-open-run-untold"
        "A replica tells another one that a key was purged, but not which of its runs may have more dots."
    // Expiry.
    ExpiredRevived "expired-revived"
        "An eventual read shows a value that has expired."
    ExpiredKept "expired-kept"
        "A round of consensus takes a value that has expired for one that is there."
    ExpiryNotAgreed "expiry-not-agreed"
        "A linearizable read returns a value that has expired, and runs no round to agree on its expiry."
    RenewalStampedAnew "renewal-stamped-anew"
        "A change of a value's expiry gives it a new stamp, so that it hides a concurrent put."
    // Versions.
    RepairOverwrites "repair-overwrites"
        "A replica stores what it is sent in place of what it holds instead of merging the two."
    DotReusedAfterCrash "dot-reused-after-crash"
        "A node that stopped uncleanly counts on in its old run of dots, of which it may have lost the last."
    DotFromContext "dot-from-context"
        "A node that has lost its count of a key's dots starts again as from an empty context, in the same key epoch."
    MergeDropsActor "merge-drops-actor"
        "A write forgets each actor of its context of which the coordinator holds no version."
    BlindPutCoversUnseen "blind-put-covers-unseen"
        "A put that is to replace nothing replaces all that its coordinator has seen."
    WriteContextCoversUnseen "write-context-covers-unseen"
        "A put hands back its coordinator's whole context, concurrent siblings that its client was never shown \
         included."
    TombstoneDroppedEarly "tombstone-dropped-early"
        "A replica drops a tombstone and its context as soon as they arrive."
    // Blind writes.
    WriteWithoutRead "write-without-read"
        "A blind write at a strict level replaces only what its coordinator holds."
    WriteMissesChosen "write-misses-chosen"
        "A replica does not tell a blind write that it has accepted a state which may be chosen."
    EarlierAttemptNotCovered "earlier-attempt-not-covered"
        "A retry does not cover the dots that were announced for its earlier attempts."
    FoundAttemptIgnored "found-attempt-ignored"
        "A retry that finds its earlier attempt replaces all that it has found."
    EarlierAnswerEndsWrite "earlier-answer-ends-write"
        "A client takes the answer to an earlier attempt of a blind write while a later one is under way."
    AnnouncedDotReused "announced-dot-reused"
        "A coordinator gives the dot that it has announced for a failed write to the next one."
    StampedByClockAlone "stamped-by-clock-alone"
        "A write has its coordinator's time, even if a version that it replaces has a later one."
    HeartbeatAgeIgnored "heartbeat-age-ignored"
        "Cluster time takes a peer's clock reading as current, however long it was on its way."
    SessionNotReplaced "session-not-replaced"
        "A blind write does not replace what only its session has seen."
    ContextWriteOverwritten "context-write-overwritten"
        "A put with a context counts as blind, so that a newer blind put hides it."
    // Announcements and offers.
    ContextWriteUnannounced "context-write-unannounced"
        "A strict write with a context is stored before a majority has noted its dot."
    UnusedDotTakenForReplaced "unused-dot-taken-for-replaced"
        "The retry of a write with a context takes a dot that was covered as unused for a write that was replaced."
    UnsureRetryGoesOn "unsure-retry-goes-on"
        "A retry whose majority has forgotten its announcements does not wait for the other replicas."
    WriteOfferUnchecked "write-offer-unchecked"
        "A replica stores an offered blind write although it holds versions that the write does not replace."
    LateOfferStored "late-offer-stored"
        "A replica stores an offered write after its start deadline."
    OpenOfferMintedAgain "open-offer-minted-again"
        "A coordinator goes on in two rounds as soon as one peer has declined its offer, while another may store it."
    OpenOfferWithdrawn "open-offer-withdrawn"
        "A coordinator treats the dot of an offer that got no answer as unused."
    // Retries and outcomes.
    RetryOverwrites "retry-overwrites"
        "A retried blind put that finds no trace of the first try replaces whatever its new coordinator has seen."
    RetryAnsweredWithoutResend "retry-answered-without-resend"
        "A retry that finds its write on some replica is answered at once, as if the level were met."
    DefiniteFailureAfterSpread "definite-failure-after-spread"
        "A write that was sent to replicas and missed its level is reported as not applied."
    RetryOvertakesWrite "retry-overtakes-write"
        "A client sends an eventual write again while an earlier sending of it may still begin."
    WriteBeginsLate "write-begins-late"
        "A coordinator begins an eventual write after the time by which its client wanted it begun."
    DefiniteFailureAfterForward "definite-failure-after-forward"
        "A node that hears no more of a write it handed on reports it as not applied."
    UnknownNotSettled "unknown-not-settled"
        "A client sends a linearizable write although its last one to that key may still be applied."
    // Paxos.
    CleanJudgedByReplier "clean-judged-by-replier"
        "A replica leaves out of its answer the eventual versions that its own accepted state has seen, whether or not \
         that state is chosen."
    ChainReadUnrepaired "chain-read-unrepaired"
        "A linearizable read returns the newest accepted state of a majority without bringing a majority to it."
    BallotUsedTwice "ballot-used-twice"
        "A proposer that was beaten tries again at the same ballot."
    AcceptWithoutPromiseCheck "accept-without-promise-check"
        "A replica accepts a state without comparing its ballot with what it has promised."
    HighestAcceptedIgnored "highest-accepted-ignored"
        "A proposer extends the first state that it finds, not the highest one."
    LateAcceptCounts "late-accept-counts"
        "An acknowledgement of an earlier round counts for the present one."
    UndecidedLeft "undecided-left"
        "A failed compare-and-set is answered from a state that may not be chosen, and nothing is done to decide it."
    JoinedAnsweredEarly "joined-answered-early"
        "An operation that joins a round under way is answered from promises that are older than itself."
    QuorumMissesChosen "quorum-misses-chosen"
        "A replica does not tell a strict read that it has accepted a state which may be chosen."
    UndecidedShown "undecided-shown"
        "A replica that hears of a chosen state shows the one that it has accepted, even if that is another one."
    UndecidedCopied "undecided-copied"
        "A replica takes a state that another one has accepted for chosen, whether or not it is."
    RetryAppliedTwice "retry-applied-twice"
        "A proposer does not look whether the operation is contained in the state already."
    DefiniteFailureAfterAccept "definite-failure-after-accept"
        "A linearizable operation that was sent to replicas and missed its majority is reported as not applied."
    AbsorbedAfterChange "absorbed-after-change"
        "A proposer applies a change without the eventual versions, and only a later read takes them in."
    StickyInMixedBucket "sticky-in-mixed-bucket"
        "One-round-trip writes are used in a bucket that takes eventual writes, too."
    OfferAcceptedAtOnce "offer-accepted-at-once"
        "A proposer's own replica accepts an offered state before any other replica has."
    OfferWithoutPromise "offer-without-promise"
        "A proposer's own replica does not keep its promise of the ballot of an offer."
    OfferIgnoresAccepted "offer-ignores-accepted"
        "A replica accepts an offered state although it has accepted a later one than the offer extends."
    OfferIgnoresEventual "offer-ignores-eventual"
        "A replica accepts an offered state although it has an eventual version that the proposer has not seen."
    StateSizeIgnored "state-size-ignored"
        "A proposer has a state accepted that is too large for the answers that must carry it."
    RepeatedAnswerNotInSession "repeated-answer-not-in-session"
        "A retry that finds its linearizable write applied adds nothing to the session."
    SettledByLooking "settled-by-looking"
        "An operation that its key does not contain is reported as settled, with no round that forbids it."
    UnrecordedFailureTrusted "unrecorded-failure-trusted"
        "A client takes the failure of an older sending for final, though no replica has recorded it."
    ConfirmedWhileOutstanding "confirmed-while-outstanding"
        "A client confirms an operation although a sending of it may still arrive."
    EarlierSendingForgotten "earlier-sending-forgotten"
        "A client confirms a later operation of a lane although a sending of an earlier one may still arrive."
    ConfirmationTakesNewer "confirmation-takes-newer"
        "A confirmation removes the entry of its lane from a key's table, be it that of a later operation."
    ForgottenWithoutHorizon "forgotten-without-horizon"
        "A key forgets an operation that nobody has confirmed, and takes a late copy of it for new."
    BallotReusedAfterRestart "ballot-reused-after-restart"
        "A restarted node proposes under its old boot, and counts ballots from the start."
    TimeNeverStepsBack "time-never-steps-back"
        "Nodes and clients count on from the latest time that their clocks have shown, however wrong it was."
    PurgedPromiseForgotten "purged-promise-forgotten"
        "A replica that removes its record of a deleted key forgets what it had promised in the key's chain."
    PurgedOperationsForgotten "purged-operations-forgotten"
        "A replica that removes its record of a deleted key forgets that it had applied operations to the key."
    PurgedUnended "purged-unended"
        "The record of a deleted key goes although the key's chain was not ended."
    FenceIgnored "fence-ignored"
        "A write is applied although a later holder of the lock has written the key."
    FenceDeleted "fence-deleted"
        "A key forgets the greatest fencing token when whoever holds the lock deletes it."
    TransactionFenceIgnored "transaction-fence-ignored"
        "A key votes for a transaction although a later holder of the lock has written the key."
    TransactionFenceForgotten "transaction-fence-forgotten"
        "A key does not remember the fencing token of a transaction that has written it."
    ChangeToldEarly "change-told-early"
        "A watch hears of a change before readers can find it."
    ChangeBetweenForgotten "change-between-forgotten"
        "Whoever follows a key is not told of a change that came while no question of its was waiting."
    WatchStaysAtFormerReplicas "watch-stays-at-former-replicas"
        "A watch keeps asking the first replicas of its keys, wherever the keys move."
    NewReplicaNotAnnounced "new-replica-not-announced"
        "A node does not tell a waiting watch that its keys have other replicas now."
    PromiseNotSynced "promise-not-synced"
        "A replica promises from memory, and begins anew after a crash as if it had promised nothing."
    // Rebalancing.
    LeftoverTakenForChosen "leftover-taken-for-chosen"
        "A state that a majority holds is taken for chosen, although it was proposed when the key had other home \
         replicas."
    OldMajorityCounts "old-majority-counts"
        "While a partition moves, a majority of its old homes alone is enough."
    FilledFromOne "filled-from-one"
        "A new home counts as full once it has taken what one of the old homes holds."
    RefillingAnswers "refilling-answers"
        "A replica that has lost what it held answers for it before it has taken everything from the others."
    UndecidedNotTaken "undecided-not-taken"
        "A new home counts as full although an old one has accepted a state that is undecided."
    OldEpochServed "old-epoch-served"
        "A replica serves whoever acts by homes that the key has no more."
    NewMajorityCounts "new-majority-counts"
        "While a partition moves, a majority of its new homes alone is enough."
    CounterBeforeEpoch "counter-before-epoch"
        "The state with the highest counter is taken for the newest, whatever the ring epoch of its ballot."
    OneFullHomeEnough "one-full-home-enough"
        "A move ends as soon as one of the new homes is full."
    OldHomeCountsAsFull "old-home-counts-as-full"
        "A home that stays counts as full without having taken anything."
    EarlyComparisonCounts "early-comparison-counts"
        "A comparison counts for a move although it began before the two nodes knew of the move."
    NewUndecidedNotTaken "new-undecided-not-taken"
        "An undecided state does not hold up a move if it was proposed by the present layout."
    TakenCountsAgain "taken-counts-again"
        "What a home has taken still counts after the homes have changed again."
    TakenNotSynced "taken-not-synced"
        "A home says that it has taken everything before that is durable."
    LeftUntaken "left-untaken"
        "A former home drops what it holds before the present ones have taken it."
    MovedToUnreached "moved-to-unreached"
        "Keys move to a node that dials the members, although none of them reaches it at its address."
    LeftWithHints "left-with-hints"
        "A member that leaves is forgotten while it keeps hints."
    LeaverCountsHints "leaver-counts-hints"
        "A member that leaves acknowledges a write at `any` for which it has kept only hints."
    LeftToOneHome "left-to-one-home"
        "A former home drops what it holds as soon as one of the present ones has taken it."
    LeftDuringMove "left-during-move"
        "A former home is taken from only while the move lasts, though it alone still acknowledges writes at `one`."
    LayoutNotStored "layout-not-stored"
        "A node answers by a newer layout that a crash makes it forget."
    LayoutDroppedWithRecords "layout-dropped-with-records"
        "A former home drops its records, and stores no layout that says where they live now."
    LayoutDroppedWithRegister "layout-dropped-with-register"
        "A former home of the register keeps nothing that says that the register has moved."
    UnchosenLayoutUsed "unchosen-layout-used"
        "A node acts by the layout that it wants before that is chosen."
    RegisterMovedAtOnce "register-moved-at-once"
        "The register of layouts goes from its old homes to the new ones in one step."
    RegisterNotCompared "register-not-compared"
        "A node writes the next layout into the register without comparing that with what it has looked at."
    NewerLayoutIgnored "newer-layout-ignored"
        "A node writes the layout that it wants next although the register holds a newer one than it knows."
    // Self-healing.
    OneViewDrains "one-view-drains"
        "The cluster drains a member that one node has not reached for `heal_after`."
    ManyDownDrained "many-down-drained"
        "The cluster drains a member after the usual time, although many members are down."
    CrashLoopUnnoticed "crash-loop-unnoticed"
        "Each start of a member sets its time of absence back, so a member that keeps crashing is never replaced."
    ReturnUndoesDrain "return-undoes-drain"
        "The cluster gives its share back to a member that an operator has drained."
    // Availability.
    ImpairedNotAvoided "impaired-not-avoided"
        "A node forwards requests to a peer that is slow or half connected, although a healthy replica is there."
    // Data directories.
    OldCopyAccepted "old-copy-accepted"
        "A peer accepts a node that comes back with an older copy of its data directory."
    FirstWordTrusted "first-word-trusted"
        "A node that starts serves as soon as one peer accepts its data directory."
    ProvisionalReplicaVotes "provisional-replica-votes"
        "A node that too few peers have accepted counts as a replica at strict levels."
    ProvisionalKeepsEpoch "provisional-keeps-epoch"
        "A node that restarts alone continues the key epochs that it finds on its disk."
    ProvisionalCountsEpochs "provisional-counts-epochs"
        "A node that restarts alone draws key epochs from the counter on its disk."
    ProvisionalEpochContinued "provisional-epoch-continued"
        "After a crash, a node continues a key epoch that it drew while it was alone."
    ProvisionalRevives "provisional-revives"
        "A node that restarts alone shows a session versions of key epochs that the session has not seen."
    // Disk, clock and memory of a node.
    DotReusedAfterDiskLoss "dot-reused-after-disk-loss"
        "Peers accept a node that lost its disk, and it gives out its dots from the start again."
    UnsyncedWriteAcknowledged "unsynced-write-acknowledged"
        "A write is acknowledged before it is durable."
    UnsyncedStateShown "unsynced-state-shown"
        "A read shows a state that its replica can still lose."
    StaleRecordCached "stale-record-cached"
        "A replica caches a record that it has read from its disk, although the key was written meanwhile."
    FullDiskAcknowledged "full-disk-acknowledged"
        "A replica whose disk is full acknowledges a write that it could not store."
    CleanStopAfterFullDisk "clean-stop-after-full-disk"
        "A node that holds back writes because its disk was full stops as if it had stored them."
    FullDiskForgets "full-disk-forgets"
        "A node whose disk has room again has forgotten what it held back, and counts on as if it had never begun it."
    FallbackRepeatsDots "fallback-repeats-dots"
        "A fallback that forgot a key begins its run of dots for it again."
    ReadKeyNotHeld "read-key-not-held"
        "A transaction that only reads a key does not keep other transactions from changing it."
    VoteNotCompared "vote-not-compared"
        "A key votes yes although it has changed since the transaction read it."
    RepeatedVoteJudged "repeated-vote-judged"
        "A key that is asked to vote again compares its version before it looks for its vote."
    NoNotRecorded "no-not-recorded"
        "A key that is polled before it has voted says no, and does not remember that."
    AbortedByTimeout "aborted-by-timeout"
        "A node that has waited long for a transaction aborts it, whatever its keys have voted."
    CommitForgottenEarly "commit-forgotten-early"
        "A key forgets its yes to a committed transaction while other keys are still held."
    ForgottenTakenForAborted "forgotten-taken-for-aborted"
        "A client is told that its transaction was aborted because its keys have forgotten it."
    QuorumMissesCommit "quorum-misses-commit"
        "A replica does not tell a strict read that a transaction holds the key and may be committed."
    ReadPastWriter "read-past-writer"
        "A linearizable read shows the value of a key that a transaction holds to change it."
    WritePastWriter "write-past-writer"
        "A linearizable write changes a key that a transaction holds to change it."
    WritePastReader "write-past-reader"
        "A linearizable write changes a key that a transaction holds to read it."
    AbsorbedWhileHeld "absorbed-while-held"
        "Eventual versions enter the chain of a key that a transaction holds."
    ReadKeyNotCompared "read-key-not-compared"
        "A key that a transaction has only read is not asked whether it has changed."
    HeldToldAsNo "held-told-as-no"
        "A coordinator takes a missing vote, such as that of a held key, for a no that the key has not recorded."
    YesTakenBack "yes-taken-back"
        "A key that is polled says no, although it has voted yes."
    OutcomeWrittenTwice "outcome-written-twice"
        "A key does not note that it has applied a commit, and applies it each time that it is told."
    VoteToldEarly "vote-told-early"
        "A yes counts as soon as one replica has accepted it."
    UndecidedUpdateShown "undecided-update-shown"
        "A key shows the update of a transaction as soon as it votes yes."
    ReadNotRepeated "read-not-repeated"
        "A read that has waited for a transaction does not check again whether the key is held."
    ContextLacksCommit "context-lacks-commit"
        "After a commit, a read shows the key's new version with the values and the context from before."
    TransactionConfirmed "transaction-confirmed"
        "A key forgets a finished transaction at once, as if its client had confirmed it."
    OutcomeReplacesLater "outcome-replaces-later"
        "What an outcome writes replaces eventual versions that came after the vote."
    VoteTakesNothingIn "vote-takes-nothing-in"
        "A key votes without taking in its eventual versions."
    OldRoundJoined "old-round-joined"
        "A vote or another operation in a mixed bucket joins a round whose promises are older than it."
    UnchosenVersionRead "unchosen-version-read"
        "An optimistic transaction reads a state that the local replica has accepted, and that may not be chosen."
    PrimaryNotFollowed "primary-not-followed"
        "A bulk transaction counts as committed once all its keys have voted yes, whatever its primary key says."
    ListingNotChecked "listing-not-checked"
        "A bulk transaction does not list its key ranges again before it commits."
    SnapshotReadOnce "snapshot-read-once"
        "A transaction that only reads looks at each key once."
    LogCutBeforeCopied "log-cut-before-copied"
        "Entries leave the tail of a log although they are not copied to their chunk."
    LogChunkNotFull "log-chunk-not-full"
        "A chunk of a log is copied before it is full."
    LogCutByCount "log-cut-by-count"
        "A compaction removes as many entries from the tail of a log as it has read, not those that it has copied."
    LogChunkReadWeakly "log-chunk-read-weakly"
        "A chunk of a log that one replica lacks counts as missing."
    LogChunkDeletedEarly "log-chunk-deleted-early"
        "A chunk of a log is deleted before the log is trimmed up to its end."
    LogTailReadFirst "log-tail-read-first"
        "Whoever misses a chunk of a log trusts the tail that it read before."
    OffsetBeforeEffect "offset-before-effect"
        "The consumer of a log moves its position past an entry whose effect it has not committed."
    OffsetAfterEffect "offset-after-effect"
        "The consumer of a log commits its effect, and leaves its position behind."
    OffsetNotCompared "offset-not-compared"
        "The consumer of a log moves its position without checking that nobody else has."
    // Collections and counters.
    RemovalWithoutDot "removal-without-dot"
        "The removal of a field or member takes no dot."
    PresentMemberSkipped "present-member-skipped"
        "Adding a member that is there changes nothing."
    DeltaCoversReplacedOnly "delta-covers-replaced-only"
        "The delta of a removal covers only the places at which its coordinator held something."
    DeltaCoversAllPlaces "delta-covers-all-places"
        "The delta of a command covers all that its coordinator had seen, also at other places."
    DeltaHasOneContext "delta-has-one-context"
        "The delta of a command covers at each of its places what was known at any place."
    DeleteDropsGone "delete-drops-gone"
        "A put or delete of a key does not tell how far it has removed counts."
    DeleteDropsAhead "delete-drops-ahead"
        "A put or delete of a key does not tell what single places knew beyond the key."
    AheadDroppedEarly "ahead-dropped-early"
        "The delta of a command leaves out what an empty place knows beyond the key."
    GoneNotLeft "gone-not-left"
        "Whoever removes the count of another node leaves no note of it."
    GreatestGoneWins "greatest-gone-wins"
        "Of two removals of a count the greater total holds, and not the later one."
    GoneCountsAgainstNewCount "gone-counts-against-new-count"
        "The removal of a count also counts against one that began after it."
    GoneDroppedByAnybody "gone-dropped-by-anybody"
        "Any node drops the note of a removed count."
    GoneDroppedAfterCrash "gone-dropped-after-crash"
        "A node drops the notes of counts that it had before a crash."
    CountGoesOnAfterCrash "count-goes-on-after-crash"
        "A node goes on with the count that it had before a crash."
    CleanJudgedByLiveItems "clean-judged-by-live-items"
        "A linearizable read looks for live items that the chain has not seen, and so misses removals."
    AbsorbedWithoutContext "absorbed-without-context"
        "A proposer takes in what a replica has seen only if that has new live items."
    CommandWithoutLook "command-without-look"
        "A command at a strict level is applied to what its coordinator alone holds."
    CommandContextNotPartial "command-context-not-partial"
        "The context of a command is not marked as partial, so a put with it spreads a dot without its effect."
    ReadContextNotPartial "read-context-not-partial"
        "The context of a read from a replica with a gap is not marked as partial."
    PartialContextUnseen "partial-context-unseen"
        "A coordinator takes a put with a partial context of which it has not seen all."
    RetryReplacesField "retry-replaces-field"
        "A field that is put again by a retry replaces what was put since the first try."
    RetryCountsAnew "retry-counts-anew"
        "A retried `HSET` counts the entries that its first attempt has added as old."
    TrimCoversHeldOnly "trim-covers-held-only"
        "The delta of a trim covers only the entries that its coordinator has read."
    PushRankedByLength "push-ranked-by-length"
        "A push ranks its entry by the length of the list, and not by the entry at its end."
    PopIgnoresEnd "pop-ignores-end"
        "A pop takes the first entries of a list, whichever end was asked for."
    ExpiredByOneNode "expired-by-one-node"
        "A command below linearizable removes an expired collection, although its node may have missed a later date."
    PurgedWithDate "purged-with-date"
        "A replica purges an expired collection while others still hold its date, which then takes the next write."
    ExpiredPagesKept "expired-pages-kept"
        "The expiry of a collection removes its date, and leaves the entries that lie in pages."
    // Pages.
    FetchedPagesNotStored "fetched-pages-not-stored"
        "A replica stores a record without the pages that other nodes have made."
    SharedPageFreed "shared-page-freed"
        "A replica deletes the pages that its view has dropped, although its Paxos state needs them."
    RewrittenPageFreed "rewritten-page-freed"
        "A page whose deletion was deferred is deleted although it was written again."
    SweepTakesNewPages "sweep-takes-new-pages"
        "A sweep deletes the pages that were written since it began."
    SweptDuringCopy "swept-during-copy"
        "A sweep runs while a tree is copied, and deletes its pages."
    GarbageNotMarked "garbage-not-marked"
        "A replica leaves unused pages on its disk, and does not mark their key."
    MarksNotSwept "marks-not-swept"
        "A start does not sweep the keys that the last process has marked."
    MissingPageIgnored "missing-page-ignored"
        "A read answers from an attempt that has missed a page."
    ConcurrentTreeDropped "concurrent-tree-dropped"
        "A merge of two concurrent trees takes one of them as the newer."
    JoinSkipsAdditions "join-skips-additions"
        "A join leaves out the entries that only the other tree has."
    JoinSkipsRemovals "join-skips-removals"
        "A join keeps the entries that the other tree has removed."
    JoinSkipsAhead "join-skips-ahead"
        "A join leaves out the fields that know more than their key."
    ScoreIndexStale "score-index-stale"
        "A member whose score changes keeps its old row in the score index."
    PagedCountsDropped "paged-counts-dropped"
        "A put or delete of a key leaves no notes of the counts in its pages."
    // Batches.
    BatchForgetsSending "batch-forgets-sending"
        "A write that one sending of its batch has refused is taken for not applied, although another one is under way."
    BatchRenamesWrite "batch-renames-write"
        "A write that has failed in its batch goes on as a new write, although it may have been applied."
    // Upgrades and starts.
    FinalizedUnmarked "finalized-unmarked"
        "The cluster version rises before the members have marked their data directories."
    FinalizedWithoutAll "finalized-without-all"
        "The cluster version rises although a member is down."
    RebuiltVotesAtOnce "rebuilt-votes-at-once"
        "A rebuilt node is a replica like any other before it has taken everything from the others."
    RebuiltCountsAnew "rebuilt-counts-anew"
        "A rebuilt node draws its dots from the same numbers as its lost data directory."
    ReplacedDirectoryServes "replaced-directory-serves"
        "A data directory acts by a layout in which its node was rebuilt on another one."
    FoundedUponSilence "founded-upon-silence"
        "A node with an empty data directory founds a cluster although some nodes do not answer."
    ReadyBeforeUsed "ready-before-used"
        "A node that has started is ready before its peers use it."
    // Backups.
    BackupNotFrozen "backup-not-frozen"
        "A node commits again after its own snapshot, before the other nodes have taken theirs."
    BackupOfMinority "backup-of-minority"
        "A backup reads a partition from the snapshot of one replica."
    PieceAppliedTwice "piece-applied-twice"
        "A key applies a repeated piece of a bulk transaction again."
    BackupIgnoresVotes "backup-ignores-votes"
        "A backup takes a key that a transaction holds as unchanged, without a look at the other votes."
    // Regions.
    LocalIsCoordinators "local-is-coordinators"
        "A local quorum counts the region of its coordinator, and not that of its request."
    EachQuorumBySum "each-quorum-by-sum"
        "A quorum of each region counts the answers of all regions together."
    EmptyHalfIsMet "empty-half-is-met"
        "During a move, a list without a replica in the region needs no answer for a local quorum."
    LocalWithoutEpoch "local-without-epoch"
        "A write at a local quorum keeps its first layout, and replicas store it whatever its ring epoch."
    FillIgnoresRegions "fill-ignores-regions"
        "A new replica pulls from a majority of all old ones, and not also from one in its region."
    FinishIgnoresRegions "finish-ignores-regions"
        "A move ends when a majority of all new replicas has pulled, although that of a region has not."
    FallbackOutsideRegions "fallback-outside-regions"
        "A node outside the regions of a bucket keeps hints of its values."
    LocalConsensus "local-consensus"
        "A proposer needs only a majority of the replicas in its own region."
    RelayAcksForRegion "relay-acks-for-region"
        "The reply of a relay counts for all replicas of its region."
    LearntNotLogged "learnt-not-logged"
        "A replica does not log a change that a chosen Paxos state brings."
    LearntLeftInMemory "learnt-left-in-memory"
        "A reader of the change log gets a chosen Paxos state only after its write-back."
    OldLogContinued "old-log-continued"
        "A new change log accepts positions from before it began."
    CutOffReplicaFollowed "cut-off-replica-followed"
        "A consumer stays with a replica that reaches no majority."
    FeedReadSkipsReplica "feed-read-skips-replica"
        "The read for a consumer need not see what the followed replica has logged."
    HeadAfterSync "head-after-sync"
        "A checkpoint names the head of the peer's log after the sync."
    CheckpointBeforeEnd "checkpoint-before-end"
        "A page that does not reach the end of the log passes checkpoints on."
    UnfinishedNotFed "unfinished-not-fed"
        "A page passes checkpoints on without the unfinished keys."
    NoWitness "no-witness"
        "A page is up to date at the end of one replica's log."
    QuietWithoutWitness "quiet-without-witness"
        "A page of the feed skips a partition in which only the followed replica has nothing new."
    ExpiryNotLogged "expiry-not-logged"
        "A replica logs an expired key only when it purges the key."
    OnlyOwnRollbackSeen "only-own-rollback-seen"
        "A page is built although a peer of its node holds less than the cursor remembers."
    TrimUnnoticed "trim-unnoticed"
        "A consumer goes on from a position that was trimmed."
    NeverPolled "never-polled"
        "A replica polls no peer, so reads at within:T run at quorum."
    PolledWhileMoving "polled-while-moving"
        "A peer answers a poll although the replicas have changed."
    UnfinishedNotPolled "unfinished-not-polled"
        "The answer to a poll lacks the unfinished keys."
    PolledNotPulled "polled-not-pulled"
        "A poll pulls only the keys that the replica has no record of."
    ExceptionIgnored "exception-ignored"
        "A checkpoint counts for a key that was undecided at the peer."
    CheckpointTimedLate "checkpoint-timed-late"
        "A checkpoint has the time of its end, not that of asking."
    CheckpointNotDurable "checkpoint-not-durable"
        "A checkpoint counts before the records that it relies on are durable."
    OneCheckpointEnough "one-checkpoint-enough"
        "A replica answers alone with the checkpoint of one peer, whatever a majority is."
    ExceptionLosesAge "exception-loses-age"
        "A key that is undecided at the last checkpoint gets nothing from earlier checkpoints."
    UndecidedAnsweredAlone "undecided-answered-alone"
        "A checkpoint counts for a key whose own record may hide a linearizable write."
    // Levels beyond a majority, after a move.
    FormerReplicaNotTold "former-replica-not-told"
        "A write at all is acknowledged although a former replica may not know of the move."
    FormerReplicaNotRead "former-replica-not-read"
        "A read at all leaves out a former replica that has not handed its copy over."
    EmptyReplicaServes "empty-replica-serves"
        "A move ends without an added replica that is down, and that replica returns empty."
    // Retries after a restart.
    TracesUnused "traces-unused"
        "After a restart, a retried put never learns that its first attempt was not stored."
    TraceNotWritten "trace-not-written"
        "After a restart, a replica denies having stored an attempt that it has stored."
}

impl Defect {
    /// Whether clients break the rule, and not nodes.
    #[must_use]
    pub fn is_of_clients(self) -> bool {
        matches!(
            self,
            Self::RetryOvertakesWrite
                | Self::UnrecordedFailureTrusted
                | Self::ConfirmedWhileOutstanding
                | Self::EarlierSendingForgotten
                | Self::LogChunkReadWeakly
                | Self::LogTailReadFirst
                | Self::OffsetBeforeEffect
                | Self::OffsetAfterEffect
                | Self::OffsetNotCompared
                | Self::BatchForgetsSending
                | Self::BatchRenamesWrite
                | Self::EarlierAnswerEndsWrite
                | Self::UnknownNotSettled
        )
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A text names no defect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is no planted bug; the first of the catalogue is {}", Defect::ALL[0])]
pub struct UnknownDefect {
    /// The text that was given as the name of a bug.
    pub text: String,
}

impl FromStr for Defect {
    type Err = UnknownDefect;

    fn from_str(text: &str) -> Result<Self, UnknownDefect> {
        Self::ALL
            .iter()
            .copied()
            .find(|defect| defect.name() == text)
            .ok_or_else(|| UnknownDefect { text: text.to_owned() })
    }
}

/// A text names no defect that a real node can be told to have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotOfNodes {
    /// The text names no planted bug at all.
    #[error(transparent)]
    Unknown(#[from] UnknownDefect),
    /// The text names a bug of clients, which no node can have.
    #[error("{defect} is a bug of clients, which no node can have; `quorate sim --bug {defect}` shows it")]
    OfClients {
        /// The defect.
        defect: Defect,
    },
}

impl Defect {
    /// Returns the planted bug with this name, if a real node can have that bug.
    ///
    /// # Errors
    /// [`NotOfNodes`] if no bug has this name, or nodes do not act on the bug.
    pub fn of_nodes(name: &str) -> Result<Self, NotOfNodes> {
        let defect: Self = name.parse()?;
        if defect.is_of_clients() { Err(NotOfNodes::OfClients { defect }) } else { Ok(defect) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The name is the variant's own, so that code, command line and catalogue speak of the same thing.
    #[test]
    fn a_name_is_its_variant_in_kebab_case() {
        for defect in Defect::ALL {
            let mut kebab = String::new();
            for letter in format!("{defect:?}").chars() {
                if letter.is_uppercase() && !kebab.is_empty() {
                    kebab.push('-');
                }
                kebab.extend(letter.to_lowercase());
            }
            assert_eq!(defect.to_string(), kebab);
            assert_eq!(kebab.parse(), Ok(*defect));
        }
        assert!("No-Synchronous-Repair".parse::<Defect>().is_err());
    }

    #[test]
    fn a_node_has_no_bug_that_it_would_not_act_on() {
        assert_eq!(Defect::of_nodes("chain-read-unrepaired"), Ok(Defect::ChainReadUnrepaired));
        let says = |name| Defect::of_nodes(name).expect_err("no node acts on it").to_string();
        assert!(says("unrecorded-failure-trusted").starts_with("unrecorded-failure-trusted is a bug of clients"));
        assert!(says("chain-read").contains("no planted bug"));
    }

    #[test]
    fn every_summary_is_one_sentence_of_its_own() {
        let summaries: BTreeSet<&str> = Defect::ALL.iter().map(|defect| defect.summary()).collect();
        assert_eq!(summaries.len(), Defect::ALL.len());
        assert!(summaries.iter().all(|summary| summary.ends_with('.') && summary.starts_with(char::is_uppercase)));
    }
}

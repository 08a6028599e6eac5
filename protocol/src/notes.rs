//! Marks and alarms: what a protocol state machine reports beside its effects.
//!
//! A *mark* says that a run has taken a rare branch, so the simulator can tell which branches it has tested. An *alarm*
//! is for the operator.

use std::fmt;

macro_rules! marks {
    ($($(#[$doc:meta])* $mark:ident,)*) => {
        /// An interesting branch that a run took. A test campaign in which one never fires has not tested that branch.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Mark {
            $($(#[$doc])* $mark,)*
        }

        impl Mark {
            /// Every mark.
            pub const ALL: &[Self] = &[$(Self::$mark,)*];
        }
    };
}

marks! {
    /// A write left a concurrent version as its sibling.
    SiblingCreated,
    /// A write was refused because the key has too many live versions.
    SiblingLimitReached,
    /// A node fetched pages of a collection from a peer.
    PagesFetched,
    /// A replica that was behind with a collection has pulled it from a peer.
    CaughtUp,
    /// A replica copied more pages than a request may fetch.
    TreeCopied,
    /// A replica merged two versions of a collection in the background.
    TreesJoined,
    /// A sweep deleted pages.
    PagesSwept,
    /// A consumer of a change feed went on at another replica, without a reset.
    FeedFailedOver,
    /// A consumer's position was not in the replica's change log any more.
    FeedPositionGone,
    /// A replica answered a read at `within:T` alone.
    AnsweredAlone,
    /// A replica was asked to store versions that it already held.
    RedundantReplicate,
    /// A replica refused a message of another ring epoch.
    EpochRefused,
    /// A strict read repaired a replica before the read answered.
    BlockingRepair,
    /// A read repaired a replica after its answer.
    BackgroundRepair,
    /// A read asked a further replica because one was slow or failed.
    Hedged,
    /// A read asked further replicas because the session had seen more.
    SessionBehind,
    /// A write kept a hint for a replica that did not acknowledge.
    HintKept,
    /// A write at `any` was acknowledged by a hint alone.
    HintCounted,
    /// A retried write was found on a replica and sent again as it was.
    RetryFound,
    /// A retried write was found nowhere and applied.
    RetryReapplied,
    /// No majority could report all earlier attempts to a retry.
    AttemptsForgotten,
    /// A strict write was offered, to take one round trip.
    WriteOffered,
    /// All peers declined an offered write, which then took a second round.
    WriteOfferDeclined,
    /// A write was answered as unknown, or a round was given up that may still be chosen.
    OutcomeUnknown,
    /// A level was refused because too few replicas were reachable.
    Unreachable,
    /// A client's operation went to another coordinator after a failure.
    CoordinatorChanged,
    /// A hint was delivered.
    HintReplayed,
    /// A hint replay backed off because the peer did not take it.
    HintBackedOff,
    /// A hint was refused because the queue for its peer is full.
    HintRefused,
    /// A hint was dropped for its age.
    HintExpired,
    /// A replica pulled the versions that it lacked from another replica, because their Merkle trees differed.
    Pulled,
    /// A replica removed its record of a deleted key.
    KeyPurged,
    /// A purged key had a Paxos register.
    ChainPurged,
    /// A write was handed on to a home replica.
    Forwarded,
    /// A large request began after waiting in the admission queue.
    TookTurn,
    /// A large request was refused, because it waited too long in the admission queue.
    GotNoTurn,
    /// A fallback gave a write its dot.
    FallbackMinted,
    /// An eventual write was refused because it came too late to begin.
    BeganTooLate,
    /// A full disk held back writes that were under way.
    WritesHeldBack,
    /// Writes that a full disk had held back were written once there was room.
    WritesResumed,
    /// A replica had promised something higher than a proposer prepared.
    PrepareRejected,
    /// A replica had promised a higher ballot than the one that it was asked to accept.
    AcceptRejected,
    /// A replica refused a Paxos state that had not seen all the writes that the replica holds.
    AcceptDirty,
    /// A linearizable read was answered in one round trip.
    ChainReadFast,
    /// A linearizable read brought a majority to the returned state before answering.
    ChainReadRepaired,
    /// A linearizable read found eventual versions that the chain had not seen.
    ChainReadDirty,
    /// A linearizable read met a value that had expired, and had that agreed on.
    ChainReadExpired,
    /// A linearizable read gave way to a proposer and went through consensus.
    ChainReadContended,
    /// A proposer extended a state that was not known to be chosen.
    UndecidedAdopted,
    /// A round took eventual versions into the chain.
    Absorbed,
    /// A round of consensus took out a value that had expired.
    Expired,
    /// A round was preempted by another proposer and waits for its next try.
    RoundContended,
    /// Several operations shared a round.
    RoundShared,
    /// A round needed no second phase.
    RoundSkippedAccept,
    /// A write took one round trip.
    StickyRound,
    /// A proposer offered a state, without a first phase at its peers.
    Offered,
    /// A replica refused an offer, because it knew more than the proposer.
    OfferRefused,
    /// A retried linearizable operation was found in the chain.
    OnceFound,
    /// A linearizable operation arrived after a later operation of its request slot.
    OnceSuperseded,
    /// An operation that its client had confirmed left the table of its key.
    OnceConfirmed,
    /// A key forgot an operation that nobody had confirmed.
    OnceForgotten,
    /// A client gave an operation a newer id, because the key refused the old one as too old.
    OperationRenamed,
    /// A compare-and-set failed and was recorded.
    CasFailureRecorded,
    /// A compare-and-set failed and was not recorded.
    CasFailureUnrecorded,
    /// A message of a round was sent again.
    RoundResent,
    /// An operation was refused because the key would have had more bytes than a message carries.
    StateTooLarge,
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Marks collected while a core ran. Drivers that do not look at them drop them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Notes {
    marks: Vec<Mark>,
}

impl Notes {
    /// Records that a branch was taken.
    pub fn sometimes(&mut self, mark: Mark) {
        self.marks.push(mark);
    }

    /// Takes the marks recorded so far.
    pub fn take(&mut self) -> Vec<Mark> {
        std::mem::take(&mut self.marks)
    }
}

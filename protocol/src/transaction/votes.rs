//! Transaction votes: each key is a participant of the atomic commit, and stores its vote in its Paxos register.
//!
//! **Promise.** A transaction is committed exactly if each of its keys has voted yes. A vote never changes. From its
//! yes to the outcome the transaction *holds* the key, whose versions then stay as they are.
//!
//! **Rules.**
//! - *Upon a request to vote*: repeat the vote if there is one. If not, wait while others hold the key; several may
//!   hold it that only read it. Then vote yes if the expectation holds and the update applies. Keep the update aside.
//!   An update with a fencing token applies only if the key was not changed with a greater token.
//! - *Upon a poll*: return the vote. If there is none, vote no. So any node can end a transaction, at any time.
//! - *Upon the outcome*: apply the update or drop it, and hold the key no more. If the key is not held, write nothing.
//! - A no is kept in the [deduplication table](crate::paxos::dedup). When the table forgets it, its horizon refuses the
//!   transaction for ever. The same holds after a commit.
//! - The yes of a committed transaction stays until all its keys have the outcome. Otherwise a recovery job would find
//!   no vote here, and abort the transaction at the remaining keys.
//! - Every other linearizable operation waits while the key is held. A read does so only for a writer.
//! - A held key absorbs no eventual version, and no value expires. An operation that would have to see either waits.
//!
//! In a [bulk transaction](super::bulk) the outcome at the primary key decides, so only that key keeps its yes.
//! - *Upon a poll of the primary key*: return its yes with the names of all keys, also after the commit.
//! - *Upon the next piece of commands*: apply it to the *staged* version in the vote. The commit installs that version.
//!
//! Sources: Gray and Lamport, *Consensus on Transaction Commit* (2006); Aguilera et al., *Sinfonia* (SOSP'07) §4.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};

use super::key_names::{KeyNames, Role};
use crate::api::collection::Command;
use crate::bounded::at_most;
use crate::defect::Defect;
use crate::ids::{BucketId, OpId};
use crate::limits::SMALL_TRANSACTION_KEYS_MAX;
use crate::options::Options;
use crate::pages::Pager;
use crate::paxos::Ballot;
use crate::paxos::confirmed::Confirmations;
use crate::paxos::dedup::{Lookup, Recorded};
use crate::paxos::operation::{Decision, is_too_new, known};
use crate::paxos::state::{Authorship, Change, Effect, Expect, Function, Inapplicable, PaxosState, Token};
use crate::version::hlc::Hlc;
use crate::version::siblings::{Body, Siblings};

/// The most votes of one key, and their most bytes. Beyond these limits further transactions wait. The votes travel
/// with each of the key's rounds.
const VOTES_MAX: usize = 256;
const VOTES_BYTES_MAX: usize = 2 << 20;

/// A key of any bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyName {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
}

/// A transaction as each of its keys knows it: enough to finish the transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Transaction {
    /// The transaction's operation id.
    pub id: OpId,
    /// When the transaction was first tried, in milliseconds since 1970. An older transaction goes first.
    pub since_ms: u64,
    /// All keys of the transaction. In a bulk transaction, only the primary key has the whole list.
    pub keys: KeyNames,
}

/// A short number that tells one list of keys from another.
#[must_use]
pub fn digest(keys: &[KeyName]) -> u32 {
    let digest = blake3::hash(&postcard::to_vec(keys).expect("numbers and bytes can be encoded"));
    u32::from_be_bytes(*digest.as_bytes().first_chunk().expect("a digest has 32 bytes"))
}

impl Transaction {
    /// Whether the transaction's votes are too large to stay until the next change of their keys. No transaction of
    /// protocol 18 is that large.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.keys.count() > SMALL_TRANSACTION_KEYS_MAX
    }

    /// Whether this is a [bulk transaction](super::bulk).
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        *self.keys.role() != Role::Peer
    }

    /// Whether this transaction is older than another, and so goes first.
    #[must_use]
    pub fn is_older(&self, than: &Self) -> bool {
        (self.since_ms, self.id) < (than.since_ms, than.id)
    }
}

/// The part of a transaction that concerns one key: a check, an update, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Part {
    /// The condition that must hold of the key.
    pub expect: Option<Expect>,
    /// The change to the key.
    pub update: Option<Update>,
}

/// How a transaction changes a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Update {
    /// Puts a value, or deletes.
    Write(Body),
    /// Applies a function to the value, and stores the result.
    Modify(Function),
    /// Applies the inner update, unless the key was changed with a greater fencing token.
    Fenced {
        /// The fencing token: the version of a lock at which its holder took it.
        fence: Token,
        /// The update that the fencing token guards. This inner update has no fence of its own.
        #[serde(deserialize_with = "unfenced")]
        update: Box<Update>,
    },
    /// Puts a [blind](crate::Version::is_blind) value: a plain put that only travels in a transaction, such as one with
    /// a receipt or a Redis `SET` in a pipeline. Since version 22.
    Blind(Body),
}

/// Decodes an update that has no fence. Fences nested a million times would overflow the decoder's stack.
fn unfenced<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Update>, D::Error> {
    #[derive(Deserialize)]
    enum Unfenced {
        Write(Body),
        Modify(Function),
    }
    Ok(Box::new(match Unfenced::deserialize(deserializer)? {
        Unfenced::Write(body) => Update::Write(body),
        Unfenced::Modify(function) => Update::Modify(function),
    }))
}

impl Part {
    /// Whether this part asks for the key's values, and for nothing else.
    #[must_use]
    pub fn is_get(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the part's commands, if the part edits a collection.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        if let Some(Function::Edit(commands)) = self.update.as_ref().and_then(Update::function) {
            commands
        } else {
            &[]
        }
    }

    /// Returns the values that the part carries.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        self.expect.iter().filter_map(Expect::value).chain(self.update.iter().flat_map(Update::values))
    }
}

impl Update {
    /// Returns the values that the update carries.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        self.body().and_then(Body::value).into_iter().chain(self.function().into_iter().flat_map(Function::values))
    }

    /// Returns the update, guarded by a fencing token.
    #[must_use]
    pub fn fenced(self, fence: Token) -> Self {
        let update = if let Self::Fenced { update, .. } = self { update } else { Box::new(self.without_blind()) };
        Self::Fenced { fence, update }
    }

    /// Returns the update with an ordinary put in place of a blind one.
    #[must_use]
    pub fn without_blind(self) -> Self {
        if let Self::Blind(body) = self { Self::Write(body) } else { self }
    }

    /// Returns the body that the update writes, if the update is a put or a delete.
    #[must_use]
    pub fn body(&self) -> Option<&Body> {
        match self {
            Self::Write(body) | Self::Blind(body) => Some(body),
            Self::Modify(_) => None,
            Self::Fenced { update, .. } => update.body(),
        }
    }

    /// Returns the update's function, if there is one.
    #[must_use]
    pub fn function(&self) -> Option<&Function> {
        match self {
            Self::Write(_) | Self::Blind(_) => None,
            Self::Modify(function) => Some(function),
            Self::Fenced { update, .. } => update.function(),
        }
    }

    /// Returns an update that does the same, and also makes the key expire at `at_ms`, or never. See
    /// [`Function::until`].
    #[must_use]
    pub fn until(self, at_ms: Option<u64>) -> Option<Self> {
        Some(match self {
            Self::Write(body) => Self::Write(body.expiring(at_ms)),
            Self::Blind(body) => Self::Blind(body.expiring(at_ms)),
            Self::Modify(function) => Self::Modify(function.until(at_ms)?),
            Self::Fenced { fence, update } => update.until(at_ms)?.fenced(fence),
        })
    }

    fn applied(&self, state: &PaxosState, author: Authorship, pager: &Pager<'_>) -> (PaxosState, Effect) {
        match self {
            Self::Write(body) => (state.updated(body, author, pager), Effect::Applied(None)),
            Self::Blind(body) => state.apply(&Change::Write(body.clone()), author, pager),
            Self::Modify(function) => state.apply(&Change::Modify(function.clone()), author, pager),
            Self::Fenced { fence, update } => state.fenced(*fence, || update.applied(state, author, pager)),
        }
    }
}

/// A key's yes vote on a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote {
    /// The transaction that the vote is for.
    pub transaction: Arc<Transaction>,
    /// When the vote was given.
    pub hlc: Hlc,
    /// The key's version after the commit.
    pub token: Token,
    /// The result of the function that the transaction applies to this key.
    pub result: Option<Bytes>,
    /// How far the transaction has come here.
    pub stage: Stage,
}

/// How far a transaction has come at a key that has voted yes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stage {
    /// The transaction holds the key, and does not change it.
    Reads,
    /// The transaction holds the key, and will change it by this update.
    Writes(Update),
    /// The transaction is committed. Its other keys may not know that yet.
    Committed,
    /// The transaction holds the key, and is building the key's next version.
    Staged {
        /// The number of pieces of commands that the transaction has applied.
        pieces: u32,
        /// The staged version. `None` while the commands have changed nothing.
        version: Option<Siblings>,
    },
}

impl Vote {
    /// Whether the vote's transaction holds the key.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.stage != Stage::Committed
    }

    /// Whether the vote's transaction holds the key in order to change it.
    #[must_use]
    pub fn writes(&self) -> bool {
        matches!(self.stage, Stage::Writes(_) | Stage::Staged { .. })
    }

    /// Returns the key's state after the commit. The key has not changed since the vote, so an update has the same
    /// result as at the vote.
    #[must_use]
    pub fn applied(&self, state: &PaxosState, ballot: Ballot, pager: &Pager<'_>) -> PaxosState {
        match &self.stage {
            Stage::Writes(update) => update.applied(state, self.author(ballot), pager).0,
            Stage::Staged { version: Some(version), .. } => state.installed(version.clone(), self.author(ballot)),
            Stage::Staged { .. } | Stage::Reads | Stage::Committed => state.clone(),
        }
    }

    fn author(&self, ballot: Ballot) -> Authorship {
        Authorship { ballot, hlc: self.hlc, op: Some(self.transaction.id) }
    }

    fn staged(&self) -> Option<&Siblings> {
        if let Stage::Staged { version, .. } = &self.stage { version.as_ref() } else { None }
    }

    fn pieces(&self) -> u32 {
        if let Stage::Staged { pieces, .. } = self.stage { pieces } else { 0 }
    }

    /// Returns the vote with one more piece of commands applied to its staged version.
    fn with_piece(
        &self,
        state: &PaxosState,
        commands: &[Command],
        ballot: Ballot,
        pager: &Pager<'_>,
    ) -> Result<Self, Inapplicable> {
        let (version, result) = state.staged(self.staged(), commands, self.author(ballot), pager)?;
        let next =
            Self { result: Some(result), stage: Stage::Staged { pieces: self.pieces() + 1, version }, ..self.clone() };
        Ok(Self { token: next.applied(state, ballot, pager).token(), ..next })
    }

    fn yes(&self) -> Decision {
        Decision::Voted { token: self.token, result: self.result.clone(), to: Arc::clone(&self.transaction) }
    }

    fn decision(&self) -> Decision {
        if self.holds() { self.yes() } else { Decision::Applied { token: self.token, result: self.result.clone() } }
    }

    fn bytes(&self) -> usize {
        /// The most bytes of a vote's fixed fields: an operation id, two times, a token and the length of a result.
        const VOTE_BYTES: usize = 160;
        let update = if let Stage::Writes(update) = &self.stage { Some(update) } else { None };
        let values = update.into_iter().flat_map(Update::values).chain(&self.result);
        let staged = self.staged().map_or(0, Siblings::bytes);
        VOTE_BYTES + self.transaction.keys.bytes() + staged + values.map(|value| value.len() + 8).sum::<usize>()
    }
}

/// The votes that a state keeps, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Votes(#[serde(deserialize_with = "at_most::<_, _, VOTES_MAX>")] Vec<Arc<Vote>>);

impl Votes {
    /// Iterates over all votes.
    pub fn iter(&self) -> impl Iterator<Item = &Vote> {
        self.0.iter().map(Arc::as_ref)
    }

    /// Whether the key has no votes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a transaction holds the key.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.iter().any(Vote::holds)
    }

    /// Whether some transaction holds the key in order to change it. That transaction may be committed already, and the
    /// key's versions out of date.
    #[must_use]
    pub fn has_writer(&self) -> bool {
        self.iter().any(Vote::writes)
    }

    /// The next version of the key, if a bulk transaction builds one.
    #[must_use]
    pub fn staged(&self) -> Option<&Siblings> {
        self.iter().find_map(Vote::staged)
    }

    pub(crate) fn staged_mut(&mut self) -> Option<&mut Siblings> {
        let vote = Arc::make_mut(self.0.iter_mut().find(|vote| vote.staged().is_some())?);
        if let Stage::Staged { version, .. } = &mut vote.stage { version.as_mut() } else { None }
    }

    /// Whether a linearizable read must wait for the outcome of a transaction.
    pub(crate) fn blocks_reads(&self, options: Options) -> bool {
        self.has_writer() && !options.has(Defect::ReadPastWriter)
    }

    /// The votes that may block other operations.
    pub(crate) fn blocking(&self) -> impl Iterator<Item = &Vote> {
        let is_full = self.is_full();
        self.iter().filter(move |vote| is_full || vote.holds())
    }

    /// Returns the most bytes that the votes take on disk and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.iter().map(Vote::bytes).sum()
    }

    /// Removes the votes of transactions whose keys all have the outcome.
    pub(crate) fn prune(&mut self, confirmed: &dyn Confirmations) {
        self.0.retain(|vote| vote.holds() || !confirmed.is_finished(&vote.transaction.id));
    }

    fn is_full(&self) -> bool {
        self.0.len() >= VOTES_MAX || self.bytes() >= VOTES_BYTES_MAX
    }

    fn index_of(&self, id: &OpId) -> Option<usize> {
        self.iter().position(|vote| vote.transaction.id == *id)
    }
}

/// The facts about a round that decide whether an operation has to wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundStatus {
    /// The state lacks an eventual version, or has a value that has expired, because the key is held or just was.
    pub is_behind: bool,
    /// Whether an operation before this one is waiting. A further reader does not overtake the waiting operation.
    pub is_queued: bool,
}

/// Whether a change has to wait for a transaction.
pub(crate) fn waits(
    state: &PaxosState,
    change: &Change,
    op: Option<&OpId>,
    round: RoundStatus,
    options: Options,
) -> bool {
    let votes = &state.votes;
    if votes.is_empty() && !round.is_behind {
        return false;
    }
    let is_answered = |op: &OpId| votes.index_of(op).is_some() || state.once.look(op) != Lookup::New;
    let writer_blocks = votes.has_writer() && !options.has(Defect::WritePastWriter);
    let readers_block = votes.is_held() && !votes.has_writer() && !options.has(Defect::WritePastReader);
    match change {
        Change::Poll | Change::Outcome { .. } | Change::Piece { .. } | Change::Settle | Change::End { .. } => false,
        _ if op.is_some_and(is_answered) => false,
        _ if round.is_behind => true,
        Change::Identity => votes.blocks_reads(options),
        Change::Vote(..) if votes.is_full() => true,
        Change::Vote(_, part) if part.update.is_none() => votes.has_writer() || round.is_queued,
        Change::Vote(..) => votes.has_writer() || (votes.is_held() && !options.has(Defect::ReadKeyNotHeld)),
        Change::Write(_) | Change::Cas { .. } | Change::Modify(_) | Change::Fenced { .. } => {
            writer_blocks || readers_block
        }
    }
}

/// Applies `change` as a step of the transaction `id`. Returns `None` if the change is not a transaction step.
pub(crate) fn step(
    state: &mut PaxosState,
    (change, id): (&Change, &OpId),
    author: Authorship,
    options: Options,
    pager: &Pager<'_>,
) -> Option<Decision> {
    let author = Authorship { op: Some(*id), ..author };
    let votes_once = !matches!(change, Change::Vote(..)) || !options.has(Defect::RepeatedVoteJudged);
    let keeps_yes = *change != Change::Poll || !options.has(Defect::YesTakenBack);
    if let Some(index) = state.votes.index_of(id).filter(|_| votes_once && keeps_yes) {
        let vote = Arc::clone(&state.votes.0[index]);
        let skips_repeats = !options.has(Defect::PieceAppliedTwice);
        return Some(match change {
            Change::Outcome { is_committed } if vote.holds() => {
                state.votes.0.remove(index);
                end(state, &vote, *is_committed, author, options, pager)
            }
            Change::Poll if *vote.transaction.keys.role() == Role::Primary => vote.yes(),
            Change::Piece { number, commands } if vote.writes() && (*number == vote.pieces() || !skips_repeats) => {
                match vote.with_piece(state, commands, author.ballot, pager) {
                    Ok(next) => {
                        state.votes.0[index] = Arc::new(next);
                        state.votes.0[index].yes()
                    }
                    Err(why) => Decision::Inapplicable { why, recorded: false },
                }
            }
            _ => vote.decision(),
        });
    }
    if !matches!(change, Change::Vote(..) | Change::Poll | Change::Outcome { .. } | Change::Piece { .. }) {
        return None;
    }
    Some(match (change, known(&state.once, state.once.look(id)).filter(|_| votes_once)) {
        (Change::Vote(..) | Change::Poll, Some(decision @ Decision::TooOld { .. })) => {
            // This round stores the deduplication horizon in the key. Begin the Paxos register: only a register that
            // has begun is ended, and so cleaned up, later.
            *state = state.begun(author.ballot);
            decision
        }
        (_, Some(decision)) => decision,
        // The polling node has found a yes, so another key has checked the transaction's time.
        (Change::Vote(..) | Change::Outcome { .. }, None) if is_too_new(&state.once, id, author) => Decision::TooNew,
        (Change::Vote(transaction, part), None) => vote(state, transaction, part, author, options, pager),
        (_, None) => {
            let records_no = !options.has(Defect::NoNotRecorded);
            if records_no {
                remember(state, Recorded::Settled, author);
            }
            Decision::Settled
        }
    })
}

fn vote(
    state: &mut PaxosState,
    transaction: &Arc<Transaction>,
    part: &Part,
    author: Authorship,
    options: Options,
    pager: &Pager<'_>,
) -> Decision {
    let is_compared = part.update.is_some() || !options.has(Defect::ReadKeyNotCompared);
    let has_conflict = is_compared && part.expect.as_ref().is_some_and(|expect| !state.meets(expect, pager));
    if has_conflict && !options.has(Defect::VoteNotCompared) {
        remember(state, Recorded::CasFailed { token: state.token() }, author);
        return Decision::Conflict { token: state.token(), current: None, recorded: true };
    }
    let checks_fence = !options.has(Defect::TransactionFenceIgnored);
    *state = PaxosState { fence: state.fence.filter(|_| checks_fence), ..state.begun(author.ballot) };
    let (token, result) = match part.update.as_ref().map(|update| update.applied(state, author, pager)) {
        None => (state.token(), None),
        Some((next, Effect::Applied(result))) => (next.token(), result),
        Some((_, Effect::Inapplicable(why))) => {
            remember(state, Recorded::Inapplicable(why), author);
            return Decision::Inapplicable { why, recorded: true };
        }
        Some((_, Effect::CasFailed)) => unreachable!("an update compares nothing"),
    };
    let stage = part.update.clone().map_or(Stage::Reads, Stage::Writes);
    let vote = Vote { transaction: Arc::clone(transaction), hlc: author.hlc, token, result, stage };
    let awaits_other_keys = transaction.keys.count() != 1 && !options.has(Defect::UndecidedUpdateShown);
    if !awaits_other_keys && !transaction.is_bulk() {
        return end(state, &vote, true, author, options, pager);
    }
    let decision = vote.decision();
    state.votes.0.push(Arc::new(vote));
    decision
}

/// Commits or aborts a transaction at a key that has voted yes. The caller has taken `vote` out of the key's votes, or
/// has never added it.
fn end(
    state: &mut PaxosState,
    vote: &Vote,
    is_committed: bool,
    author: Authorship,
    options: Options,
    pager: &Pager<'_>,
) -> Decision {
    if !is_committed {
        remember(state, Recorded::Settled, author);
        return Decision::Settled;
    }
    if vote.writes() {
        let next = vote.applied(state, author.ballot, pager);
        let shows_update = !options.has(Defect::ContextLacksCommit);
        let keeps_fence = !options.has(Defect::TransactionFenceForgotten);
        let siblings = if shows_update { next.siblings } else { state.siblings.clone() };
        *state = PaxosState { siblings, fence: if keeps_fence { next.fence } else { state.fence }, ..next };
    }
    remember(state, Recorded::Applied { token: vote.token, result: vote.result.clone() }, author);
    let marks_applied = !options.has(Defect::OutcomeWrittenTwice);
    let committed = if marks_applied { Vote { stage: Stage::Committed, ..vote.clone() } } else { vote.clone() };
    let decision = committed.decision();
    let is_asked_later =
        vote.transaction.keys.count() > 1 && !matches!(vote.transaction.keys.role(), Role::Secondary(_));
    if is_asked_later && !options.has(Defect::CommitForgottenEarly) {
        state.votes.0.push(Arc::new(committed));
    }
    decision
}

/// Ensures that the transaction never gets another vote here. This cannot fail.
fn remember(state: &mut PaxosState, recorded: Recorded, author: Authorship) {
    let id = author.op.expect("a transaction has a name");
    *state = state.begun(author.ballot);
    if state.once.look(&id) == Lookup::New && state.once.record(&id, recorded, author.hlc.ms()).is_err() {
        state.once.may_lack(id.issued_ms);
    }
}

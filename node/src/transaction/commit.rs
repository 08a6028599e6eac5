//! Two-phase commit: collects the votes of a transaction's keys, and sends them the outcome.
//!
//! Each key stores its vote in its own Paxos register. To *poll* a key is to ask for its vote; a key that has not voted
//! yet then votes no. A *receipt* is a hidden key that stores the result of a write with an idempotency key.
//!
//! **Promise.** Transactions and linearizable operations have one order that respects real time. A node may stop
//! anywhere in these functions, and many nodes may run them for one transaction: the
//! [votes](quorate_protocol::transaction::votes) decide the outcome, unless it has an [`Arbiter`].
//!
//! ```text
//!   commit:  vote, at all keys --> all yes: answer --> outcome, to all keys --> finished
//!   settle:  poll, at all keys ----------------------^
//! ```
//!
//! **Rules.**
//! - *Upon all keys having voted yes, or one knowing of the commit*: it is committed. *Upon one no*: it is aborted.
//! - *Upon a key that has forgotten the transaction*: that key never votes yes again. If the transaction committed, it
//!   locks no key any more. So send an abort to the others. The client gets only an outcome that some key remembers.
//! - *Upon all keys having the outcome*: announce that it is finished. The keys may then drop its votes.
//! - *Upon a key whose bucket is being cleared, or was*: its vote may be lost, so an [`Arbiter`] records the outcome.
//! - *Upon a receipt that awaits an answer*: ask the written key first, and the receipt only after its yes.
//! - *A read-only transaction* is optimistic: it reads all keys, and then reads them again. If none has changed, that
//!   is a snapshot. So is the second of three reads in which only one key changes. Otherwise it locks the keys.
//! - *Upon the last lock of a read-only transaction*: read the keys at `quorum`, since no lock stops an eventual write.
//!   If a key has got one since its vote, abort.
//! - *Upon a transaction that writes, and gets a key beside other gets or checks*: check the gets in the same way. One
//!   written key votes only after that, since the last yes commits.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_protocol::api::failure::{Excess, Failure, Outcome, Reason};
use quorate_protocol::api::message::Aborted;
use quorate_protocol::api::outcome::{NotAppliedWhy, OutcomeReply, UnknownWhy};
use quorate_protocol::limits::{TRANSACTION_READ_BYTES_MAX, TRANSACTION_VALUES_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::operation::{Decision, Done};
use quorate_protocol::paxos::{Change, Expect, PaxosState, Token};
use quorate_protocol::replica::Refusal;
use quorate_protocol::transaction::receipt::Awaiting;
use quorate_protocol::transaction::votes::{KeyName, Part, Transaction};
use quorate_protocol::version::siblings::Known;
use quorate_protocol::{Attempt, Defect, OpId, Options, Siblings};
use serde::{Deserialize, Serialize};

use super::bulk;

/// The most times that a read-only transaction reads its keys before it locks them.
pub const OPTIMISTIC_READS_MAX: usize = 3;

/// How long the retries of a read-only transaction stay optimistic, in milliseconds.
const OPTIMISTIC_MS: u64 = 200;

/// Keys that are asked at a time. Each may have a megabyte to read or to write.
const KEYS_AT_ONCE: usize = 32;

/// The number of keys that are asked at a time if the keys are small, or if rounds may wait for another region.
pub(crate) const MANY_KEYS_AT_ONCE: usize = 128;

/// A result of a function up to this length, such as a number, is never dropped.
const SHORT_RESULT_BYTES: usize = 1 << 10;

/// The Paxos registers of all keys.
pub trait Registers {
    /// Planted bugs, and unusual but legal behaviour.
    fn options(&self) -> Options;
    /// Has a key decide a change, and tries again until the time for this step is up. [`Change::Identity`] is a read.
    fn change(
        &self,
        key: &KeyName,
        id: Option<OpId>,
        change: Change,
    ) -> impl Future<Output = Result<KeyResponse, Failure>>;
    /// Reads at `quorum` which writes a key has had.
    fn known(&self, key: &KeyName) -> impl Future<Output = Result<Known, Failure>>;
    /// Whether the key's bucket is at its size quota, or all users that may write the key are at theirs.
    fn is_full(&self, _: &KeyName) -> bool {
        false
    }
    /// Whether these keys are known to be small, or their rounds may wait for another region.
    fn may_ask_many(&self, _: &[KeyName]) -> bool {
        false
    }

    /// The arbiter of a transaction whose votes were just counted, if it needs one.
    fn arbiter<'a>(&self, _: &'a [KeyName]) -> Option<Arbiter<'a>> {
        None
    }
    /// Announces that all keys of a transaction have its outcome. The message may get lost.
    fn finished(&self, transaction: &Transaction);
}

/// An arbiter: a transaction's first key outside a bucket that is being cleared, or was cleared. Two nodes may count
/// the votes differently, one before the clear and one after. So this key gets the outcome first, and all nodes follow
/// its answer.
#[derive(Clone, Copy, Debug)]
pub struct Arbiter<'a> {
    /// The key that acts as the arbiter.
    pub key: &'a KeyName,
    /// Whether the transaction may still commit. False once some votes are lost.
    pub may_commit: bool,
}

/// A key's response to one step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyResponse {
    /// The decision.
    pub decision: Decision,
    /// The key's versions, if the step asked for them.
    pub siblings: Option<Siblings>,
    /// Whether the change may have reached a replica before.
    pub was_sent: bool,
}

impl KeyResponse {
    /// Builds the response from the state that a read has found.
    #[must_use]
    pub fn found(state: PaxosState) -> Self {
        let decision = Decision::Applied { token: state.token(), result: None };
        Self { decision, siblings: Some(state.siblings), was_sent: false }
    }

    /// The response to a change. `is_get`: it was the vote on a part that asks for the key's values.
    #[must_use]
    pub fn decided(Done { decision, state, sent, .. }: Done, is_get: bool) -> Self {
        let siblings = (is_get && matches!(decision, Decision::Voted { .. })).then_some(state.siblings);
        Self { decision, siblings, was_sent: sent }
    }

    /// Returns the approximate size of the response in bytes, counting only the parts that can be large.
    pub(crate) fn bytes(&self) -> usize {
        let names = match &self.decision {
            Decision::Voted { to, .. } if is_long(to) => to.keys.bytes(),
            _ => 0,
        };
        names + self.siblings.as_ref().map_or(0, Siblings::bytes)
    }

    pub(super) fn answer(self) -> Option<KeyAnswer> {
        let (Decision::Voted { token, result, .. } | Decision::Applied { token, result }) = self.decision else {
            return None;
        };
        Some(KeyAnswer { token, result, siblings: self.siblings })
    }
}

/// A client's transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Commit {
    /// The transaction's id and keys.
    pub transaction: Arc<Transaction>,
    /// The transaction's operation on each key.
    pub parts: Vec<Part>,
    /// Whether an earlier attempt may have had an effect.
    pub attempt: Attempt,
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Resolution {
    /// The whole transaction was applied. A key that has since forgotten the transaction has no answer.
    Committed(Vec<Option<KeyAnswer>>),
    /// No part of the transaction was applied, or ever will be.
    Aborted(Aborted),
}

/// The result of a committed transaction at one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyAnswer {
    /// The key's version right after the transaction.
    pub token: Token,
    /// The result of the key's function, unless that result is long and the results of other keys have filled the
    /// answer.
    pub result: Option<Bytes>,
    /// The key's versions, if the transaction asked for them. A retry gets none. Nor does a writer, if the versions
    /// have just grown too large.
    pub siblings: Option<Siblings>,
}

/// The responses of a transaction's keys so far, in their order.
struct Tally(Vec<Option<Result<KeyResponse, Failure>>>);

impl Tally {
    /// Asks the keys until one aborts or all have answered. Drops values beyond the read limit of a transaction.
    async fn of(registers: &impl Registers, id: OpId, keys: &[KeyName], change: impl Fn(usize) -> Change) -> Self {
        let ask = |(index, key)| {
            let response = registers.change(key, Some(id), change(index));
            async move { (index, response.await) }
        };
        let asked: Vec<_> = keys.iter().enumerate().map(ask).collect();
        let mut asked = stream::iter(asked).buffer_unordered(keys_at_once(registers, keys));
        let mut tally = Self(vec![None; keys.len()]);
        let (mut bytes, mut result_bytes) = (0, 0);
        while let Some((index, mut response)) = asked.next().await {
            if let Ok(KeyResponse { siblings, decision, .. }) = &mut response {
                bytes += siblings.as_ref().map_or(0, value_bytes);
                siblings.take_if(|_| bytes > TRANSACTION_READ_BYTES_MAX);
                if let Decision::Voted { result, .. } | Decision::Applied { result, .. } = decision {
                    result_bytes += result.as_ref().map_or(0, Bytes::len);
                    result.take_if(|it| result_bytes > TRANSACTION_VALUES_BYTES_MAX && it.len() > SHORT_RESULT_BYTES);
                }
                // Each response from another node has its own copy of all key names. Keep only one copy.
                if let Decision::Voted { to, .. } = decision
                    && let Some(first) = tally.holder().filter(|first| *first == to)
                {
                    *to = Arc::clone(first);
                }
            }
            let is_no = response.as_ref().is_ok_and(|it| aborted_by(index, &it.decision).is_some());
            tally.0[index] = Some(response);
            if is_no {
                break;
            }
        }
        tally
    }

    /// Collects the votes. A receipt that awaits the answer of the other key votes after that key's yes.
    async fn of_votes(registers: &impl Registers, commit: &Commit, keys: &[KeyName]) -> Self {
        let Commit { transaction, parts, .. } = commit;
        if let Some(last) = last_voter(parts) {
            return Box::pin(Self::with_checked_gets(registers, commit, keys, last)).await;
        }
        let vote = |part| Change::Vote(Arc::clone(transaction), part);
        let Some(receipt) = Awaiting::among(keys, parts) else {
            return Self::of(registers, transaction.id, keys, |index| vote(parts[index].clone())).await;
        };
        let ask = |index: usize, part| Box::pin(registers.change(&keys[index], Some(transaction.id), vote(part)));
        let (mut tally, written) = (Self(vec![None, None]), 1 - receipt.index);
        let response = ask(written, parts[written].clone()).await;
        if let Some(KeyAnswer { token, result, .. }) = response.clone().ok().and_then(KeyResponse::answer) {
            tally.0[receipt.index] = Some(ask(receipt.index, receipt.answered(token, result)).await);
        }
        tally.0[written] = Some(response);
        tally
    }

    /// Collects all votes but that of the key at `last`. That key votes if the gets are of one moment. Otherwise it is
    /// polled, which aborts the transaction unless an earlier attempt has got its vote.
    async fn with_checked_gets(registers: &impl Registers, commit: &Commit, keys: &[KeyName], last: usize) -> Self {
        let Commit { transaction, parts, .. } = commit;
        let vote = |index: usize| Change::Vote(Arc::clone(transaction), parts[index].clone());
        let others = [&keys[..last], &keys[last + 1..]].concat();
        let mut tally = Self::of(registers, transaction.id, &others, |at| vote(at + usize::from(at >= last))).await;
        if !tally.is_committed() {
            let failure = tally.0.iter().flatten().find_map(|response| response.as_ref().err()).cloned();
            tally.0.insert(last, failure.map(|failure| Err(Failure { outcome: Outcome::NotApplied, ..failure })));
            return tally;
        }
        let found = others.iter().zip(&tally.0);
        let found = found.filter_map(|(key, it)| Some((key.clone(), it.as_ref()?.as_ref().ok()?.siblings.as_ref()?)));
        let (gets, found): (Vec<_>, Vec<_>) = found.unzip();
        let is_current = !tally.has(is_applied) && are_current(registers, &gets, &found).await == Ok(true);
        if !is_current {
            tally.0.iter_mut().flatten().flatten().for_each(|response| response.siblings = None);
        }
        let change = if is_current { vote(last) } else { Change::Poll };
        tally.0.insert(last, Some(registers.change(&keys[last], Some(transaction.id), change).await));
        tally
    }

    /// Asks the transaction's [`Arbiter`], if there is one, to record the outcome. If the arbiter disagrees with the
    /// votes, its response alone counts.
    async fn arbitrated(self, registers: &impl Registers, id: OpId, keys: &[KeyName]) -> Self {
        let is_other = self.holder().is_some_and(|holder| holder.keys.to_vec() != keys);
        let counted = self.outcome().filter(|_| !is_other);
        let Some((counted, Arbiter { key, may_commit })) = counted.zip(registers.arbiter(keys)) else { return self };
        let response = registers.change(key, Some(id), Change::Outcome { is_committed: counted && may_commit }).await;
        if response.as_ref().is_ok_and(|response| is_applied(&response.decision) == counted) {
            return self;
        }
        let mut alone = vec![None; keys.len()];
        let index = keys.iter().position(|other| other == key).expect("the arbiter is one of them");
        alone[index] = Some(response.map(|response| KeyResponse { was_sent: true, ..response }));
        Self(alone)
    }

    fn decisions(&self) -> impl Iterator<Item = (usize, &Decision)> {
        self.0
            .iter()
            .enumerate()
            .filter_map(|(index, response)| Some((index, &response.as_ref()?.as_ref().ok()?.decision)))
    }

    fn has(&self, is_it: impl Fn(&Decision) -> bool) -> bool {
        self.decisions().any(|(_, decision)| is_it(decision))
    }

    fn has_values(&self, index: usize) -> bool {
        matches!(self.0[index], Some(Ok(KeyResponse { siblings: Some(_), .. })))
    }

    /// The transaction, as recorded by a key that it locks.
    fn holder(&self) -> Option<&Arc<Transaction>> {
        self.decisions().find_map(|(_, it)| if let Decision::Voted { to, .. } = it { Some(to) } else { None })
    }

    fn is_committed(&self) -> bool {
        let yes = self.decisions().filter(|(_, decision)| matches!(decision, Decision::Voted { .. })).count();
        yes == self.0.len() || self.has(is_applied)
    }

    fn aborted(&self) -> Option<Aborted> {
        self.decisions().find_map(|(index, decision)| aborted_by(index, decision))
    }

    /// Whether the keys must commit or abort, if that is known.
    fn outcome(&self) -> Option<bool> {
        let is_refused = self.aborted().is_some() || self.has(is_forgotten);
        (self.is_committed() || is_refused).then(|| self.is_committed())
    }

    /// Returns the failure of a transaction that has no outcome. The transaction was not applied if it reached no key,
    /// or if a key that it never reached finds its id too old.
    fn failure(&self) -> Failure {
        let failures = self.0.iter().flatten().filter_map(|response| match response {
            Err(failure) => Some(failure.clone()),
            Ok(KeyResponse { decision, was_sent, .. }) => {
                let outcome = if *was_sent { Outcome::Unknown } else { Outcome::NotApplied };
                Some(Failure { outcome, ..Failure::refused(decision.refusal()?) })
            }
        });
        let mut failures: Vec<Failure> = failures.collect();
        let is_unheard = |failure: &Failure| failure.outcome == Outcome::NotApplied;
        let is_old = |failure: &Failure| matches!(failure.reason, Reason::OpIdTooOld { .. }) && is_unheard(failure);
        let unheard = failures.iter().filter(|failure| is_unheard(failure)).count();
        match failures.iter().position(is_old) {
            Some(index) => failures.swap_remove(index),
            None if unheard == self.0.len() => failures.swap_remove(0),
            // Another attempt may get the missing votes, and the votes of this attempt count for that one too.
            None => Failure { outcome: Outcome::Unknown, ..failures.swap_remove(0) },
        }
    }
}

/// The written key that votes after the gets are checked, if they need a check. A key without a condition is preferred,
/// so that no condition sees a later state than the gets do.
fn last_voter(parts: &[Part]) -> Option<usize> {
    let written = parts.iter().enumerate().filter(|(_, part)| part.update.is_some());
    let reads = parts.iter().filter(|part| part.is_get() || part.expect.is_some());
    let (last, _) = written.min_by_key(|(_, part)| part.expect.is_some())?;
    (parts.iter().any(Part::is_get) && reads.count() > 1).then_some(last)
}

/// Whether none of these keys has got a write beyond the versions that were `found`.
async fn are_current(registers: &impl Registers, keys: &[KeyName], found: &[&Siblings]) -> Result<bool, Failure> {
    let reads: Vec<_> = keys.iter().map(|key| registers.known(key)).collect();
    let known: Vec<_> = stream::iter(reads).buffered(keys_at_once(registers, keys)).try_collect().await?;
    Ok(found.iter().zip(&known).all(|(found, known)| found.known().includes(known)))
}

pub(super) fn aborted_by(index: usize, decision: &Decision) -> Option<Aborted> {
    match decision {
        Decision::Conflict { .. } => Some(Aborted::Conflict(index)),
        Decision::Inapplicable { why, .. } => Some(Aborted::Inapplicable(index, *why)),
        Decision::Settled => Some(Aborted::Settled),
        _ => None,
    }
}

/// Whether a transaction may take several rounds before its outcome.
pub(crate) fn is_long(transaction: &Transaction) -> bool {
    transaction.keys.count() > KEYS_AT_ONCE || transaction.is_bulk()
}

fn keys_at_once(registers: &impl Registers, keys: &[KeyName]) -> usize {
    if keys.len() > KEYS_AT_ONCE && registers.may_ask_many(keys) { MANY_KEYS_AT_ONCE } else { KEYS_AT_ONCE }
}

fn value_bytes(siblings: &Siblings) -> usize {
    siblings.live().filter_map(|(_, version)| version.value()).map(Bytes::len).sum::<usize>()
        + if siblings.is_paged() { 0 } else { siblings.collection_bytes() }
}

pub(crate) fn is_applied(decision: &Decision) -> bool {
    matches!(decision, Decision::Applied { .. })
}

pub(super) fn is_forgotten(decision: &Decision) -> bool {
    matches!(decision, Decision::TooOld { .. } | Decision::Superseded)
}

/// The work that is left after the client is answered: telling the keys the outcome.
#[must_use = "the keys stay held until somebody else comes"]
#[derive(Debug)]
pub struct Rest(Option<(Arc<Transaction>, Option<bool>)>);

impl Rest {
    /// No work is left: no key has heard of the transaction, or all keys know its outcome.
    pub const NOTHING: Self = Self(None);

    /// Tells the keys the outcome, or finds it out first.
    pub async fn finish(self, registers: &impl Registers) {
        let Some((transaction, outcome)) = self.0 else { return };
        let must_poll = outcome.is_none() && !registers.options().has(Defect::HeldToldAsNo);
        if must_poll {
            settle(registers, &transaction).await;
        } else {
            send_outcome(registers, &transaction, outcome == Some(true)).await;
        }
    }
}

/// Commits a transaction, or finds out its outcome.
pub async fn commit(registers: &impl Registers, commit: &Commit) -> (Result<Resolution, Failure>, Rest) {
    let Commit { transaction, parts, .. } = commit;
    let only_reads = parts.iter().all(|part| part.update.is_none());
    // After 200 ms of retries the optimistic read has already failed. Lock the keys at once.
    let is_contended = parts.len() > 1 && transaction.id.issued_ms.saturating_sub(transaction.since_ms) > OPTIMISTIC_MS;
    if only_reads
        && !is_contended
        && let Some(resolution) = snapshot(registers, commit).await.transpose()
    {
        return (resolution, Rest::NOTHING);
    }
    if only_reads && !needs_one_read(parts) {
        return Box::pin(locked_snapshot(registers, commit)).await;
    }
    vote(registers, commit, only_reads).await
}

/// Has all keys vote on a transaction, and counts the votes.
async fn vote(registers: &impl Registers, commit: &Commit, only_reads: bool) -> (Result<Resolution, Failure>, Rest) {
    let Commit { transaction, parts, attempt } = commit;
    let (options, keys) = (registers.options(), transaction.keys.to_vec());
    // Once all keys have voted, it is too late to refuse the transaction for reading too much.
    let gets = || parts.iter().enumerate().filter(|(_, part)| part.is_get()).map(|(index, _)| index);
    if !only_reads && !attempt.is_retry() && gets().count() > TRANSACTION_READ_BYTES_MAX / VALUE_BYTES_MAX {
        let keys: Vec<_> = gets().map(|index| keys[index].clone()).collect();
        if let Err(failure) = read_all(registers, &keys).await {
            return (Err(Failure { outcome: Outcome::NotApplied, ..failure }), Rest::NOTHING);
        }
    }
    let tally = Tally::of_votes(registers, commit, &keys).await;
    if tally.has(|decision| matches!(decision, Decision::Voted { to, .. } if to.keys != transaction.keys)) {
        return (Err(Failure { outcome: Outcome::Unknown, ..Failure::refused(Reason::OtherKeys) }), Rest::NOTHING);
    }
    let tally = if only_reads { tally } else { tally.arbitrated(registers, transaction.id, &keys).await };
    // A read-only transaction leaves no votes behind.
    let outcome = if only_reads && tally.is_committed() { Some(false) } else { tally.outcome() };
    // A key that has forgotten the transaction may have committed it.
    let needs_recorded_no = !options.has(Defect::ForgottenTakenForAborted);
    let is_settled = (only_reads && tally.has(is_applied)) || (!needs_recorded_no && tally.outcome() == Some(false));
    let resolution = match tally.aborted() {
        Some(aborted) => Ok(Resolution::Aborted(aborted)),
        // Recovery has resolved the transaction, and the keys do not remember what it read.
        None if is_settled => Ok(Resolution::Aborted(Aborted::Settled)),
        None if only_reads && tally.is_committed() && gets().any(|index| !tally.has_values(index)) => {
            Err(Failure::refused(Reason::Excess(Excess::Read)))
        }
        None if tally.is_committed() => {
            Ok(Resolution::Committed(tally.0.into_iter().map(|response| response?.ok()?.answer()).collect()))
        }
        None if only_reads => Err(Failure { outcome: Outcome::NotApplied, ..tally.failure() }),
        None => Err(tally.failure().of(*attempt)),
    };
    let is_unheard = outcome.is_none() && matches!(&resolution, Err(failure) if failure.outcome == Outcome::NotApplied);
    let is_over = keys.len() == 1 || (is_unheard && !only_reads);
    (resolution, Rest((!is_over).then(|| (Arc::clone(transaction), outcome))))
}

/// Reads the keys of a read-only transaction without locks. `None` if they keep changing.
async fn snapshot(
    registers: &impl Registers,
    Commit { transaction, parts, .. }: &Commit,
) -> Result<Option<Resolution>, Failure> {
    // `busy` is the only key that has changed between the last two reads, with its state in the later one.
    let (mut before, mut busy) = (Vec::new(), None);
    for _ in 0..OPTIMISTIC_READS_MAX {
        let mut found = read_all(registers, &transaction.keys.to_vec()).await?;
        // A Paxos register may begin without a change of the key.
        let tokens: Vec<_> = found.iter().map(|state| (state.seq > 0).then(|| state.token())).collect();
        let changed: Vec<_> = (0..tokens.len()).filter(|index| before.get(*index) != tokens.get(*index)).collect();
        let mut is_snapshot = changed.is_empty() || registers.options().has(Defect::SnapshotReadOnce);
        match (&changed[..], busy.take()) {
            // All other keys were the same before that state was read, and afterwards.
            (&[index], Some((again, state))) if index == again => (found[index], is_snapshot) = (state, true),
            (&[index], _) => busy = Some((index, found[index].clone())),
            _ => {}
        }
        let resolution = judged(parts, found);
        if needs_one_read(parts) || is_snapshot || matches!(resolution, Resolution::Aborted(_)) {
            return Ok(Some(resolution));
        }
        before = tokens;
    }
    Ok(None)
}

/// Locks the keys of a read-only transaction, and checks that they all had the versions of their votes at one moment:
/// after the last vote. The client begins an aborted snapshot again.
async fn locked_snapshot(registers: &impl Registers, commit: &Commit) -> (Result<Resolution, Failure>, Rest) {
    // Only the vote on a get returns the key's versions.
    let gets = Commit { parts: vec![Part::default(); commit.parts.len()], ..commit.clone() };
    let (answers, rest) = match vote(registers, &gets, true).await {
        (Ok(Resolution::Committed(answers)), rest) => (answers, rest),
        ended => return ended,
    };
    let check = async {
        let keys = commit.transaction.keys.to_vec();
        let found: Vec<_> = answers.into_iter().map(state_of).collect::<Result<_, _>>()?;
        let versions: Vec<_> = found.iter().map(|state| &state.siblings).collect();
        let is_current = are_current(registers, &keys, &versions).await?;
        Ok(if is_current { judged(&commit.parts, found) } else { Resolution::Aborted(Aborted::Settled) })
    };
    (check.await, rest)
}

/// Whether one read of each key makes a snapshot. A version that the client expects existed before its request, so it
/// counts as a first read.
fn needs_one_read(parts: &[Part]) -> bool {
    parts.len() == 1 || parts.iter().all(|part| matches!(part.expect, Some(Expect::Token(_))))
}

/// The outcome of a read-only transaction that has found these states.
fn judged(parts: &[Part], found: Vec<PaxosState>) -> Resolution {
    let is_broken =
        |(part, state): (&Part, &PaxosState)| part.expect.as_ref().is_some_and(|it| !state.meets(it, &Pager::none()));
    if let Some(index) = parts.iter().zip(&found).position(is_broken) {
        return Resolution::Aborted(Aborted::Conflict(index));
    }
    let answer = |(part, state): (&Part, PaxosState)| {
        Some(KeyAnswer { token: state.token(), result: None, siblings: part.is_get().then_some(state.siblings) })
    };
    Resolution::Committed(parts.iter().zip(found).map(answer).collect())
}

/// The versions of some keys, each read by itself.
async fn read_all(registers: &impl Registers, keys: &[KeyName]) -> Result<Vec<PaxosState>, Failure> {
    let reads: Vec<_> = keys.iter().map(|key| read(registers, key)).collect();
    let (mut found, mut bytes) = (stream::iter(reads).buffered(keys_at_once(registers, keys)), 0);
    let mut states = Vec::with_capacity(keys.len());
    while let Some(state) = found.try_next().await? {
        bytes += value_bytes(&state.siblings);
        if bytes > TRANSACTION_READ_BYTES_MAX {
            return Err(Failure::refused(Reason::Excess(Excess::Read)));
        }
        states.push(state);
    }
    Ok(states)
}

/// The version and the values of a key.
pub(crate) async fn read(registers: &impl Registers, key: &KeyName) -> Result<PaxosState, Failure> {
    state_of(registers.change(key, None, Change::Identity).await?.answer())
}

fn state_of(found: Option<KeyAnswer>) -> Result<PaxosState, Failure> {
    let KeyAnswer { token, siblings, .. } =
        found.ok_or(Failure::refused(Reason::Refused { refusal: Refusal::Malformed }))?;
    Ok(PaxosState { inc: token.inc, seq: token.seq, siblings: siblings.unwrap_or_default(), ..PaxosState::default() })
}

/// Resolves a transaction for which some key has voted yes. False if too few replicas answer: some keys may then lack
/// the outcome.
pub async fn settle(registers: &impl Registers, transaction: &Transaction) -> bool {
    if transaction.is_bulk() {
        return bulk::recover(registers, transaction).await.is_ok_and(|(_, all_know)| all_know);
    }
    let follows_votes = !registers.options().has(Defect::AbortedByTimeout);
    let (id, keys) = (transaction.id, &transaction.keys.to_vec());
    let tally = Tally::of(registers, id, keys, |_| Change::Poll).await.arbitrated(registers, id, keys).await;
    let Some(is_committed) = tally.outcome() else { return false };
    send_outcome(registers, transaction, is_committed && follows_votes).await
}

async fn send_outcome(registers: &impl Registers, transaction: &Transaction, is_committed: bool) -> bool {
    let all = transaction.keys.to_vec();
    let send = |key| registers.change(key, Some(transaction.id), Change::Outcome { is_committed });
    let mut all_know = true;
    for keys in all.chunks(keys_at_once(registers, &all)) {
        all_know &= join_all(keys.iter().map(send)).await.iter().all(Result::is_ok);
    }
    if all_know {
        registers.finished(transaction);
    }
    all_know
}

/// Returns the outcome of a transaction, and resolves the transaction if it is undecided.
///
/// # Errors
/// Too few keys have answered.
pub async fn outcome(registers: &impl Registers, id: OpId, keys: &[KeyName]) -> Result<OutcomeReply, Failure> {
    let tally = Tally::of(registers, id, keys, |_| Change::Settle).await;
    let tally = match tally.holder() {
        Some(holder) if holder.is_bulk() => {
            let recovered = bulk::recover(registers, holder).await;
            Tally(vec![Some(recovered.map(|(decision, _)| KeyResponse { decision, siblings: None, was_sent: true }))])
        }
        Some(_) => tally.arbitrated(registers, id, keys).await,
        None => tally,
    };
    match tally.holder() {
        // Keys outside the transaction always vote no, which proves nothing.
        Some(holder) if holder.keys.to_vec() != keys => return Err(Failure::refused(Reason::OtherKeys)),
        Some(holder) => Rest(Some((Arc::clone(holder), tally.outcome()))).finish(registers).await,
        None => {}
    }
    Ok(match tally.aborted() {
        Some(Aborted::Conflict(_)) => OutcomeReply::NotApplied(NotAppliedWhy::Conflict),
        Some(Aborted::Inapplicable(_, why)) => OutcomeReply::NotApplied(NotAppliedWhy::Inapplicable(why)),
        Some(Aborted::Settled) => OutcomeReply::NotApplied(NotAppliedWhy::Settled),
        None if tally.is_committed() => OutcomeReply::Applied { token: None, result: None },
        None if tally.has(is_forgotten) => OutcomeReply::Unknown(UnknownWhy::Forgotten),
        None => return Err(Failure { outcome: Outcome::NotApplied, ..tally.failure() }),
    })
}

//! Two-phase commit with a primary key, for [bulk transactions](quorate_protocol::transaction::bulk).
//!
//! **Promise.** A bulk transaction keeps the promise of any [transaction](super::commit). It is committed exactly if
//! its first key, the *primary*, has committed it. Only that key's vote names all keys, so the cost is linear.
//!
//! ```text
//!   commit:    vote, at all keys --> stage and validate --> commit the primary --> outcome, to the others --> finished
//!   recovery:  poll the primary --------------------------> abort the primary -----^
//! ```
//!
//! **Rules.**
//! - The primary key keeps the first outcome that reaches it. Every node follows its answer.
//! - *Upon a no, or a step that fails*: abort as recovery does. After the poll, the primary cannot begin to vote.
//! - *Upon a primary key that has forgotten it*: abort. It forgets a commit only after all keys have that.
//! - *Upon a primary key whose bucket is being cleared, beside keys that stay*: abort, since its outcome may be lost.
//!
//! Source: Peng and Dabek, *Percolator* (OSDI'10) §2.2.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use futures::{StreamExt, stream};
use quorate_protocol::Defect;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::api::message::Aborted;
use quorate_protocol::paxos::Change;
use quorate_protocol::paxos::operation::Decision;
use quorate_protocol::transaction::key_names::Role;
use quorate_protocol::transaction::votes::{KeyName, Transaction};

use super::commit::{
    Commit, KeyAnswer, KeyResponse, MANY_KEYS_AT_ONCE, Registers, Resolution, aborted_by, is_applied, is_forgotten,
};

/// Keys that are asked at a time. No vote reads values, or brings many names.
const AT_ONCE: usize = MANY_KEYS_AT_ONCE;

/// Why an attempt does not commit.
#[derive(Debug)]
pub enum Objection {
    /// A check does not hold, or the transaction was aborted.
    No(Aborted),
    /// A step has failed.
    Failed(Failure),
}

impl From<Failure> for Objection {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Passes on a yes of the key at this index.
pub(super) fn yes(index: usize, response: KeyResponse) -> Result<KeyResponse, Objection> {
    match (aborted_by(index, &response.decision), response.decision.refusal()) {
        (Some(aborted), _) => Err(Objection::No(aborted)),
        (_, Some(reason)) => Err(Failure::refused(reason).into()),
        _ => Ok(response),
    }
}

/// Commits a transaction, or finds out its outcome. `prepare` runs while the transaction holds all its keys. The
/// returned future tells the keys the outcome.
pub async fn commit<'a, R: Registers, P: Future<Output = Result<(), Objection>>>(
    registers: &'a R,
    commit @ Commit { transaction, .. }: &'a Commit,
    prepare: P,
) -> (Result<Resolution, Failure>, impl Future<Output = ()> + use<'a, R, P>) {
    let mut keys = transaction.keys.to_vec();
    let mut answers = vec![None; keys.len()];
    let voted = vote(registers, commit, &keys, &mut answers).await;
    let mut objection = if voted.is_ok() { prepare.await.err() } else { voted.err() };
    if registers.arbiter(&keys).is_some_and(|arbiter| !arbiter.may_commit || *arbiter.key != keys[0]) {
        objection.get_or_insert(Objection::No(Aborted::Settled));
    }
    let decided = match &objection {
        None => decide(registers, transaction, Change::Outcome { is_committed: true }).await,
        Some(Objection::Failed(failure)) if failure.reason == Reason::OtherKeys => Err(failure.clone()),
        Some(_) => abort(registers, transaction).await.map(|(decision, _)| decision),
    };
    let follows_primary = objection.is_some() || !registers.options().has(Defect::PrimaryNotFollowed);
    let outcome = decided.as_ref().ok().map(|decision| is_applied(decision) || !follows_primary);
    if outcome == Some(false) {
        // This attempt has asked no further key.
        keys.truncate(answers.iter().flatten().count() + AT_ONCE);
    }
    let resolution = match outcome {
        Some(true) => Ok(Resolution::Committed(answers)),
        _ => not_committed(commit, objection, decided),
    };
    let rest = async move {
        if let Some(is_committed) = outcome {
            send_outcome(registers, transaction, &keys, is_committed).await;
        }
    };
    (resolution, rest)
}

/// Returns the result for the client when the primary key has not said that the transaction is committed.
fn not_committed(
    commit: &Commit,
    objection: Option<Objection>,
    decided: Result<Decision, Failure>,
) -> Result<Resolution, Failure> {
    let is_aborted = decided.as_ref().is_ok_and(|decision| !is_forgotten(decision));
    match (objection, decided) {
        (Some(Objection::No(aborted)), _) if is_aborted => Ok(Resolution::Aborted(aborted)),
        (None, _) if is_aborted => Ok(Resolution::Aborted(Aborted::Settled)),
        // Only an attempt without an objection commits.
        (Some(Objection::Failed(failure)), _) if failure.reason != Reason::OtherKeys => {
            Err(Failure { outcome: Outcome::NotApplied, ..failure }.of(commit.attempt))
        }
        (_, decided) => {
            let forgotten = |decision: Decision| Failure::refused(decision.refusal().unwrap_or(Reason::Settled));
            Err(Failure { outcome: Outcome::Unknown, ..decided.map_or_else(|failure| failure, forgotten) })
        }
    }
}

/// Asks the keys until all have said yes, or one has not.
async fn vote(
    registers: &impl Registers,
    Commit { transaction, parts, .. }: &Commit,
    keys: &[KeyName],
    answers: &mut [Option<KeyAnswer>],
) -> Result<(), Objection> {
    let role = Role::Secondary(BTreeSet::from_iter(keys.iter().map(|key| key.bucket)).into_iter().collect());
    let ask = |index: usize| {
        let names = transaction.keys.with_names([keys[0].clone(), keys[index].clone()]).kept_by(role.clone());
        let its =
            if index == 0 { Arc::clone(transaction) } else { Transaction { keys: names, ..**transaction }.into() };
        let response =
            registers.change(&keys[index], Some(its.id), Change::Vote(Arc::clone(&its), parts[index].clone()));
        async move { (index, its, response.await) }
    };
    let mut asked = stream::iter(0..keys.len()).map(ask).buffer_unordered(AT_ONCE);
    while let Some((index, its, response)) = asked.next().await {
        let response = yes(index, response?)?;
        if matches!(&response.decision, Decision::Voted { to, .. } if to.keys != its.keys) {
            return Err(Failure::refused(Reason::OtherKeys).into());
        }
        answers[index] = response.answer();
    }
    Ok(())
}

/// Takes a step at the primary key.
async fn decide(registers: &impl Registers, transaction: &Transaction, change: Change) -> Result<Decision, Failure> {
    let primary = transaction.keys.primary().ok_or(Reason::OtherKeys)?;
    Ok(registers.change(&primary, Some(transaction.id), change).await?.decision)
}

/// Aborts a transaction unless it is committed. Returns the primary key's decision, and the whole transaction if the
/// primary key still knew it.
async fn abort(
    registers: &impl Registers,
    transaction: &Transaction,
) -> Result<(Decision, Option<Arc<Transaction>>), Failure> {
    match decide(registers, transaction, Change::Poll).await? {
        Decision::Voted { to, .. } if *to.keys.role() == Role::Primary => {
            Ok((decide(registers, transaction, Change::Outcome { is_committed: false }).await?, Some(to)))
        }
        // The transaction's id was used for another transaction.
        Decision::Voted { .. } => Ok((Decision::Settled, None)),
        decision => Ok((decision, None)),
    }
}

/// Resolves a transaction from what any one of its keys knows about it. Returns the primary key's decision, and whether
/// all keys that could be named have the outcome.
pub(super) async fn recover(
    registers: &impl Registers,
    transaction: &Transaction,
) -> Result<(Decision, bool), Failure> {
    let (decision, whole) = abort(registers, transaction).await?;
    let transaction = whole.as_deref().unwrap_or(transaction);
    let all_know = send_outcome(registers, transaction, &transaction.keys.to_vec(), is_applied(&decision)).await;
    Ok((decision, all_know))
}

/// Tells the keys behind the first. After a commit `keys` are all that the transaction names.
async fn send_outcome(
    registers: &impl Registers,
    transaction: &Transaction,
    keys: &[KeyName],
    is_committed: bool,
) -> bool {
    let send = |index: usize| registers.change(&keys[index], Some(transaction.id), Change::Outcome { is_committed });
    let sent = stream::iter(1..keys.len()).map(send).buffer_unordered(AT_ONCE);
    let all_know = sent.fold(true, |all_know, response| ready(all_know && response.is_ok())).await;
    if all_know && is_committed && *transaction.keys.role() == Role::Primary {
        registers.finished(transaction);
    }
    all_know
}

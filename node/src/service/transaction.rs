//! Client transactions: admission and replies. [`crate::transaction::commit`] decides their outcome.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::{
    Aborted, CommitReply, CommitRequest, KeyPart, KeyReply, OutcomeReply, SettleRequest,
};
use quorate_protocol::api::outcome::UnknownWhy;
use quorate_protocol::api::recording::{Made, Overwrite};
use quorate_protocol::limits::TRANSACTION_READ_BYTES_MAX;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::operation::ISSUED_AHEAD_MS_MAX;
use quorate_protocol::paxos::{Expect, Token};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::key_names::{KeyNames, Role};
use quorate_protocol::transaction::votes::{KeyName, Part, Transaction, Update};
use quorate_protocol::{BucketId, Defect, Level, OpId, Tick};

use super::read::shown;
use super::scan::listing::still_holds;
use super::{bucket, check_horizon, deadline, unknown};
use crate::admission::in_flight::{Permit, admit, admit_level, reserve};
use crate::admission::large_requests;
use crate::admission::memory::PROPOSER_BYTES;
use crate::coordinator::request::{Request, WritePolicy};
use crate::coordinator::run_own;
use crate::env::{Detail, Ending, Event, Op};
use crate::replica::loading::is_in_memory;
use crate::transaction::commit::{Commit, KeyAnswer, MANY_KEYS_AT_ONCE, Resolution};
use crate::transaction::coordinator;
use crate::transaction::staging::Staging;
use crate::{Env, Node};

/// Memory reserved for each key whose values are read, up to the read limit of a transaction.
const READ_BYTES: usize = 64 * 1024;

/// The work of one key's two rounds, expressed in bytes of a value.
const KEY_BYTES: usize = 8 * 1024;

/// The time for the second read of keys that do not vote: microseconds, and multiples of the time for the votes.
const REREAD_MICROS_MIN: u64 = 20_000;
const REREAD_FACTOR: u64 = 3;

/// A transaction that has passed all checks.
#[derive(Debug)]
pub struct Checked {
    commit: Commit,
    bulk: Option<(Staging, Arc<Bulk>)>,
    /// See [`Bulk::reads`].
    reads: Vec<(KeyName, Token)>,
    begun: Tick,
    deadline: Tick,
    until_written: bool,
    shows_newest: bool,
    /// The transaction's amount of work in bytes, not counting the data that its keys hold.
    work_bytes: usize,
    /// The memory that the transaction needs once it begins.
    further_bytes: usize,
    _permit: Permit,
}

/// Checks a transaction, and reserves memory for its keys and values.
///
/// # Errors
/// The transaction is refused.
pub fn check_commit<E: Env>(node: &Node<E>, request: CommitRequest) -> Result<Checked, Failure> {
    let CommitRequest { id, attempt, since_ms, parts, until_written, micros_left, bulk, shows_newest } = request;
    let check = || {
        let (begun, permit, now_ms) = (node.now(), admit(node)?, node.latest_ms());
        admit_level(node, Level::Linearizable)?;
        let named: Vec<_> = parts.iter().map(|part| part.key.clone()).collect();
        let keys = in_keyspaces(node, &named)?;
        let admit = |KeyPart { key, mut part, ttl_ms }| {
            // The client may hear before this node that the upgrade is finalised.
            if !node.layout().version().has_plain_values() {
                part.update = part.update.map(Update::without_blind);
            }
            Ok(WritePolicy::of(&*bucket(node, key.bucket)?).admit(part, ttl_ms, now_ms)?)
        };
        let mut parts = parts.into_iter().map(admit).collect::<Result<Vec<_>, Failure>>()?;
        let check = if bulk.is_some() { coordinator::check_bulk } else { coordinator::check };
        check(node, id, &keys, &parts)?;
        let only_reads = parts.iter().all(|part| part.update.is_none());
        if !only_reads {
            check_horizons(node, id, &named, attempt.is_retry())?;
        }
        let reads = parts.iter().filter(|part| only_reads || part.is_get()).count();
        let names: usize = keys.iter().map(|name| name.key.len()).sum();
        let values: usize = parts.iter().flat_map(Part::values).map(Bytes::len).sum();
        let names_of_vote = if bulk.is_some() { 2 * names / keys.len() } else { names };
        let further = keys.len().min(MANY_KEYS_AT_ONCE) * (names_of_vote + PROPOSER_BYTES)
            + TRANSACTION_READ_BYTES_MAX.min(reads * READ_BYTES);
        let work_bytes = values + keys.len() * (names + KEY_BYTES);
        let _permit = permit.with_memory(node, names + values + size_of_val(&parts[..]))?;
        let (read, tokens): (Vec<_>, Vec<_>) = bulk.iter().flat_map(|bulk| &bulk.reads).cloned().unzip();
        let reads = in_keyspaces(node, &read)?.into_iter().zip(tokens).collect();
        let bulk = bulk.map(|bulk| (Staging::take(&bulk, &named, &mut parts, node.options()), bulk));
        let role = if bulk.is_some() { Role::Primary } else { Role::Peer };
        let keys = KeyNames::from_iter(keys).kept_by(role).packed();
        let commit = Commit { transaction: Arc::new(Transaction { id, since_ms, keys }), parts, attempt };
        let deadline = if bulk.is_some() { begun.after(micros_left) } else { deadline(node, begun, micros_left) };
        Ok(Checked {
            commit,
            bulk,
            reads,
            begun,
            deadline,
            until_written,
            shows_newest,
            work_bytes,
            further_bytes: further,
            _permit,
        })
    };
    check().map_err(|failure: Failure| failure.of(attempt))
}

/// Commits a transaction. The future continues after it has called `answer`, and must be run to its end even if the
/// client leaves.
pub async fn commit<E: Env>(node: &Node<E>, checked: Checked, answer: impl FnOnce(Result<CommitReply, Failure>)) {
    let (level, begun) = (Level::Linearizable, checked.begun);
    let (transaction, reads) = (&checked.commit.transaction, &checked.reads);
    // A bulk transaction works on few keys at a time, and would fill the window for minutes. One with reads is short,
    // and so is a separable one.
    let entry = if checked.bulk.as_ref().is_some_and(|(_, bulk)| reads.is_empty() && !bulk.is_separable) {
        Ok(None)
    } else {
        large_requests::of_transaction(node, checked.work_bytes, transaction, checked.deadline).await
    };
    let _held = match entry.and_then(|entry| Ok((entry, reserve(node, checked.further_bytes)?))) {
        Ok(held) => held,
        Err(failure) => return answer(Err(failure.of(checked.commit.attempt))),
    };
    let hides = |index: usize| {
        let name = checked.commit.transaction.keys.iter().nth(index).filter(|_| checked.shows_newest);
        name.is_some_and(|name| node.layout().bucket_in(name.bucket).is_some_and(|bucket| bucket.show_newest))
    };
    let of_key = |(index, answer): (usize, Option<KeyAnswer>)| {
        let KeyAnswer { token, result, siblings } = answer?;
        // The gateway reads a key with hidden values by itself.
        let siblings = siblings.filter(|it| !(it.is_hidden() && hides(index))).map(|it| shown(node, level, &it));
        Some(KeyReply { token, result, siblings })
    };
    let admitted = node.now();
    let reply = |resolution: Result<Resolution, Failure>| {
        let ending =
            if let Ok(Resolution::Aborted(_)) = resolution { Ending::Conflict } else { Ending::of(&resolution) };
        let index = if let Ok(Resolution::Aborted(Aborted::Conflict(index))) = resolution { index } else { 0 };
        let (keyspace, key) =
            transaction.keys.iter().nth(index).map_or((BucketId(0), Bytes::new()), |it| (it.bucket, it.key.clone()));
        let detail = Detail { transaction: Some((transaction, admitted)), ..Detail::new(keyspace, &key, None) };
        node.env.observe(Event::Answered(Op::Commit, level, begun, ending, &detail));
        if let (true, Ok(Resolution::Committed(answers))) = (node.settings.records, &resolution) {
            record(node, &checked, answers);
        }
        answer(resolution.map(|resolution| match resolution {
            Resolution::Committed(keys) => CommitReply::Committed(keys.into_iter().enumerate().map(of_key).collect()),
            Resolution::Aborted(why) => CommitReply::Aborted(why),
        }));
    };
    let holds = |bulk| {
        Box::pin(async move {
            reads_hold(node, transaction, reads, admitted).await && listings_hold(node, bulk, transaction).await
        })
    };
    let bulk = checked.bulk.as_ref().map(|(staging, bulk)| (&**bulk, staging, holds(bulk)));
    coordinator::commit(node, &checked.commit, bulk, checked.deadline, checked.until_written, reply).await;
}

/// Records the writes of a transaction that has committed.
#[cold]
fn record(node: &Node<impl Env>, Checked { commit, begun, .. }: &Checked, answers: &[Option<KeyAnswer>]) {
    for ((name, part), answer) in commit.transaction.keys.iter().zip(&commit.parts).zip(answers) {
        if let (Some(_), Some(KeyAnswer { token, .. })) = (&part.update, answer) {
            let (key, timing) = (node.locate(name.bucket, &name.key), (Level::Linearizable, *begun));
            super::recording::write(node, &key, timing, Made::Token(*token), Overwrite::of_part(part));
        }
    }
}

/// Reads keys again, while the transaction holds the keys that it writes, and returns whether they are as they were
/// read. Two transactions that have read each other's keys would wait for ever. So the older one gives up if its own
/// replica shows that conflict, and either one gives up after a short time.
async fn reads_hold(node: &Node<impl Env>, own: &Transaction, reads: &[(KeyName, Token)], begun: Tick) -> bool {
    let deadline = node.now().after(REREAD_MICROS_MIN + REREAD_FACTOR * node.now().since(begun));
    let holds = |(KeyName { bucket, key }, token): &(KeyName, Token)| {
        let (read, expect) = (Request::linearizable_read(node.locate(*bucket, key), deadline), Expect::Token(*token));
        async move {
            !has_younger_writer(node, &read.key, own)
                && run_own(node, read).await.is_ok_and(|it| it.into_state().meets(&expect, &Pager::none()))
        }
    };
    FuturesUnordered::from_iter(reads.iter().map(holds)).all(ready).await
}

/// Whether a transaction younger than `own` has a vote that writes `key`. An older writer does not count: this replica
/// may only lack its outcome.
fn has_younger_writer(node: &Node<impl Env>, key: &StorageKey, own: &Transaction) -> bool {
    let accepted = || node.with_record(key, |records, store| records.accepted(store, key)).ok().flatten();
    is_in_memory(node, key)
        && accepted()
            .is_some_and(|it| it.state.votes.iter().any(|vote| vote.writes() && own.is_older(&vote.transaction)))
}

/// Lists the key ranges of a transaction again while the transaction holds its keys. Returns whether all listings still
/// hold.
async fn listings_hold(node: &Node<impl Env>, bulk: &Bulk, transaction: &Transaction) -> bool {
    let lists_again = !node.options().has(Defect::ListingNotChecked);
    for listing in &bulk.listings {
        let held = transaction.keys.iter().filter(|it| it.bucket == listing.range.bucket).map(|it| it.key).collect();
        if lists_again && !still_holds(node, listing, held).await {
            return false;
        }
    }
    true
}

/// Returns the outcome of a transaction, and resolves the transaction if it is undecided.
///
/// # Errors
/// The outcome cannot be determined now.
pub async fn settle(node: &Node<impl Env>, request: SettleRequest) -> Result<OutcomeReply, Failure> {
    let (_permit, SettleRequest { id, keys, micros_left }) = (admit(node)?, request);
    let stored = in_keyspaces(node, &keys)?;
    if check_horizons(node, id, &keys, true).is_err() {
        return Ok(OutcomeReply::Unknown(UnknownWhy::Forgotten));
    }
    coordinator::outcome(node, (id, &stored), deadline(node, node.now(), micros_left)).await
}

/// Translates a client's keys into the names that nodes use. All keyspaces come from one layout.
fn in_keyspaces(node: &Node<impl Env>, keys: &[KeyName]) -> Result<Vec<KeyName>, Failure> {
    let layout = node.layout();
    let stored = |KeyName { bucket, key }: &KeyName| {
        Ok(KeyName { bucket: layout.keyspace(*bucket).ok_or_else(|| unknown(node, *bucket))?, key: key.clone() })
    };
    keys.iter().map(stored).collect()
}

/// Applies [`check_horizon`] to each key of a transaction. If a transaction of several buckets `was_sent` before, the
/// other buckets may remember what the cleared one has forgotten. So the check then allows for every clock that nodes
/// accept.
fn check_horizons(node: &Node<impl Env>, id: OpId, keys: &[KeyName], was_sent: bool) -> Result<(), Failure> {
    let spans_buckets = keys.iter().any(|key| key.bucket != keys[0].bucket);
    let margin_ms = if was_sent && spans_buckets { ISSUED_AHEAD_MS_MAX } else { 0 };
    keys.iter().try_for_each(|key| check_horizon(node, key.bucket, id, margin_ms))
}

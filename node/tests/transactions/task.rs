//! An `async` function as a state: the answers that it has had. It is run again from its start to find out what it asks
//! next.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker};

use bytes::Bytes;
use futures::future::{Either, ready};
use quorate_node::transaction::bulk::{self, Objection};
use quorate_node::transaction::commit;
use quorate_node::transaction::commit::{Commit, KeyResponse, Registers, Resolution};
use quorate_protocol::api::failure::{Failure, Outcome};
use quorate_protocol::api::message::Aborted;
use quorate_protocol::api::outcome::OutcomeReply;
use quorate_protocol::paxos::operation::Decision;
use quorate_protocol::paxos::state::number;
use quorate_protocol::paxos::{Ballot, Change, Expect, Function, Token};
use quorate_protocol::transaction::key_names::{KeyNames, Role};
use quorate_protocol::transaction::log;
use quorate_protocol::transaction::log::{LogChange, Unreadable};
use quorate_protocol::transaction::votes::{KeyName, Part, Transaction, Update};
use quorate_protocol::version::context::{Actor, Context, Dot};
use quorate_protocol::version::siblings::Known;
use quorate_protocol::{Attempt, BucketId, ClientId, Level, OpId, Options, Siblings};

use crate::world::Scenario;

/// What somebody does. Numbers name transactions and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    Commit(usize),
    /// Commits a transaction whose read-only keys do not vote. The job reads those keys again, after the votes or else
    /// before them.
    Reread {
        which: usize,
        after_votes: bool,
    },
    /// Commits a transaction that gets its read-only keys. If `is_stale`, the job is a retry that finds an eventual
    /// write in those keys.
    Gets {
        which: usize,
        is_stale: bool,
    },
    /// Sends a transaction's `Commit` again.
    Retry(usize),
    /// The request of a dead coordinator to one key.
    LateVote(usize, usize),
    Settle(usize),
    /// Resolves a bulk transaction, as a secondary key knows it.
    SettleAt(usize, u8),
    /// The transaction's user asks for the outcome.
    Ask(usize),
    Get(u8),
    Increment(u8),
    /// Reads the first two keys in one transaction.
    Snapshot,
    Tidy,
    /// The entries from one position up to another.
    Push(u8, u8),
    Trim(u64),
    /// Reads the log from a position on. The first replica that the job asks for a chunk lacks that chunk.
    Read(u64),
}

/// What a client is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Told {
    Nothing,
    /// Whether its transaction is committed.
    Outcome(bool),
    /// The numbers that keys hold.
    Numbers(Vec<i64>),
    Page(Vec<Bytes>),
    Trimmed(u64),
    Gap,
}

pub(crate) type Step = (KeyName, Option<OpId>, Change);

/// What a job has come to.
#[derive(Default)]
pub(crate) struct Progress {
    /// All its steps, in the order in which it has made them.
    pub(crate) steps: Vec<Step>,
    /// The steps for which the job waits.
    pub(crate) awaited: BTreeSet<usize>,
    pub(crate) told: Option<Told>,
    pub(crate) finished: Vec<OpId>,
}

struct Replay<'a> {
    answers: &'a BTreeMap<usize, KeyResponse>,
    options: Options,
    /// Whether each read at `quorum` finds an eventual write.
    is_stale: bool,
    progress: RefCell<Progress>,
}

struct Awaited<'a, 'b>(&'a Replay<'b>, usize);

impl Drop for Awaited<'_, '_> {
    fn drop(&mut self) {
        self.0.progress.borrow_mut().awaited.remove(&self.1);
    }
}

impl Registers for Replay<'_> {
    fn options(&self) -> Options {
        self.options
    }

    fn change(
        &self,
        key: &KeyName,
        id: Option<OpId>,
        change: Change,
    ) -> impl Future<Output = Result<KeyResponse, Failure>> {
        let mut progress = self.progress.borrow_mut();
        let awaited = Awaited(self, progress.steps.len());
        progress.steps.push((key.clone(), id, change));
        progress.awaited.insert(awaited.1);
        std::future::poll_fn(move |_| {
            let Awaited(replay, step) = &awaited;
            replay.answers.get(step).map_or(Poll::Pending, |said| Poll::Ready(Ok(said.clone())))
        })
    }

    async fn known(&self, _: &KeyName) -> Result<Known, Failure> {
        Ok(Context::from_iter(self.is_stale.then_some(Dot { actor: Actor::Chain(Ballot::ZERO), n: 1 })).into())
    }

    fn finished(&self, transaction: &Transaction) {
        self.progress.borrow_mut().finished.push(transaction.id);
    }
}

pub(crate) fn name(key: u8) -> KeyName {
    KeyName { bucket: BucketId(0), key: vec![key].into() }
}

pub(crate) fn id(client: usize) -> OpId {
    OpId { client: ClientId(client as u128), lane: 0, seq: 1, issued_ms: 1 }
}

/// The number that a key holds.
pub(crate) fn number_of(siblings: &Siblings) -> i64 {
    siblings.visible().first().and_then(|(_, version)| number(version.value()?).ok()).unwrap_or(0)
}

/// A transaction of a scenario. A key that it only reads must be as it was at first.
pub(crate) fn commit(scenario: &Scenario, which: usize, attempt: Attempt) -> Commit {
    let parts = scenario.transactions[which];
    let part = |(_, writes): &(u8, bool)| match writes {
        true => Part { expect: None, update: Some(Update::Modify(Function::Increment(1))) },
        false => Part { expect: Some(Expect::Token(Token::default())), update: None },
    };
    let role = if scenario.is_bulk { Role::Primary } else { Role::Peer };
    let keys = KeyNames::from_iter(parts.iter().map(|(key, _)| name(*key))).kept_by(role);
    Commit {
        transaction: Arc::new(Transaction { id: id(which), since_ms: 1, keys }),
        parts: parts.iter().map(part).collect(),
        attempt,
    }
}

/// Runs the job at a place as far as its answers take it.
pub(crate) fn replay(scenario: &Scenario, place: usize, answers: &BTreeMap<usize, KeyResponse>) -> Progress {
    let is_stale = matches!(scenario.jobs[place], Job::Gets { is_stale: true, .. });
    let replay = Replay { answers, options: scenario.options(), is_stale, progress: RefCell::default() };
    let awaited = {
        let mut job = pin!(run(scenario, place, &replay));
        // `FuturesUnordered` lets others have a turn now and then.
        let is_over = (0..8).any(|_| job.as_mut().poll(&mut task::Context::from_waker(Waker::noop())).is_ready());
        if is_over { BTreeSet::new() } else { replay.progress.borrow().awaited.clone() }
    };
    let awaited = awaited.into_iter().filter(|step| !answers.contains_key(step)).collect();
    Progress { awaited, ..replay.progress.into_inner() }
}

async fn run(scenario: &Scenario, place: usize, registers: &Replay<'_>) {
    let (of, own) = (|which| commit(scenario, which, Attempt(0)), Some(id(100 + place)));
    let tell = |told| registers.progress.borrow_mut().told = Some(told);
    let alone = async |key, id, change| registers.change(&name(key), id, change).await.expect("keys answer");
    match scenario.jobs[place] {
        Job::Commit(which) => send(registers, &of(which)).await,
        Job::Retry(which) => send(registers, &commit(scenario, which, Attempt(1))).await,
        Job::Gets { which, is_stale } => {
            let mut commit = commit(scenario, which, Attempt(is_stale.into()));
            commit.parts.iter_mut().for_each(|part| part.expect = None);
            send(registers, &commit).await;
        }
        Job::Reread { which, after_votes } => reread(registers, of(which), after_votes).await,
        Job::LateVote(which, part) => {
            let Commit { transaction, parts, .. } = of(which);
            alone(
                transaction.keys.to_vec()[part].key[0],
                Some(transaction.id),
                Change::Vote(transaction, parts[part].clone()),
            )
            .await;
        }
        Job::Settle(which) => _ = commit::settle(registers, &of(which).transaction).await,
        Job::SettleAt(which, key) => {
            let keys = KeyNames::from_iter([0, key].map(name)).kept_by(Role::Secondary(vec![BucketId(0)]));
            commit::settle(registers, &Transaction { keys, ..*of(which).transaction }).await;
        }
        Job::Ask(which) => {
            tell(match commit::outcome(registers, id(which), &of(which).transaction.keys.to_vec()).await {
                Ok(OutcomeReply::Applied { .. }) => Told::Outcome(true),
                Ok(OutcomeReply::NotApplied(_)) => Told::Outcome(false),
                Ok(OutcomeReply::Unknown(_)) | Err(_) => Told::Nothing,
            })
        }
        Job::Get(key) => {
            tell(Told::Numbers(alone(key, None, Change::Identity).await.siblings.iter().map(number_of).collect()))
        }
        Job::Increment(key) => tell(match alone(key, own, Change::Modify(Function::Increment(1))).await.decision {
            Decision::Applied { result: Some(sum), .. } => Told::Numbers(Vec::from_iter(number(&sum))),
            _ => Told::Nothing,
        }),
        Job::Snapshot => {
            let transaction =
                Arc::new(Transaction { id: id(100 + place), since_ms: 1, keys: (0..2).map(name).collect() });
            send(registers, &Commit { transaction, parts: vec![Part::default(); 2], attempt: Attempt(0) }).await;
        }
        Job::Tidy => {
            while quorate_node::transaction::log_compaction::compact_log(registers, &name(0)).await == Ok(true) {}
        }
        Job::Push(from, to) => {
            let push = LogChange::Push((from..to).map(|entry| Bytes::from(vec![entry])).collect());
            alone(0, own, Change::Modify(Function::Log(push))).await;
        }
        Job::Trim(before) => _ = alone(0, own, Change::Modify(Function::Log(LogChange::Trim(before)))).await,
        Job::Read(from) => tell(read(registers, from).await),
    }
}

async fn send(registers: &Replay<'_>, commit: &Commit) {
    let (resolution, rest) = if commit.transaction.is_bulk() {
        // A retry finds that a listing no longer holds.
        let prepared = if commit.attempt.is_retry() { Err(Objection::No(Aborted::Conflict(0))) } else { Ok(()) };
        let (resolution, rest) = bulk::commit(registers, commit, ready(prepared)).await;
        (resolution, Either::Left(rest))
    } else {
        let (resolution, rest) = commit::commit(registers, commit).await;
        (resolution, Either::Right(rest.finish(registers)))
    };
    registers.progress.borrow_mut().told = Some(match resolution {
        Ok(Resolution::Committed(keys)) if commit.parts[0].is_get() => {
            Told::Numbers(keys.iter().flatten().flat_map(|key| &key.siblings).map(number_of).collect())
        }
        Ok(Resolution::Committed(_)) => Told::Outcome(true),
        Ok(Resolution::Aborted(_)) if !commit.parts[0].is_get() => Told::Outcome(false),
        // That speaks of this sending alone.
        Ok(Resolution::Aborted(_)) | Err(Failure { outcome: Outcome::NotApplied | Outcome::Unknown, .. }) => {
            Told::Nothing
        }
    });
    rest.await;
}

async fn reread(registers: &Replay<'_>, Commit { transaction, parts, attempt }: Commit, after_votes: bool) {
    let (writes, reads): (Vec<_>, Vec<_>) = transaction.keys.iter().zip(parts).partition(|it| it.1.update.is_some());
    let (keys, parts): (Vec<_>, _) = writes.into_iter().unzip();
    let keys = KeyNames::from_iter(keys).kept_by(transaction.keys.role().clone());
    let commit = Commit { transaction: Arc::new(Transaction { keys, ..*transaction }), parts, attempt };
    let validate = async {
        for (key, _) in &reads {
            if registers.change(key, None, Change::Identity).await?.siblings.iter().any(|it| number_of(it) != 0) {
                return Err(Objection::No(Aborted::Conflict(0)));
            }
        }
        Ok(())
    };
    if after_votes {
        let (resolution, rest) = bulk::commit(registers, &commit, validate).await;
        let outcome = |it| Told::Outcome(matches!(it, Resolution::Committed(_)));
        registers.progress.borrow_mut().told = Some(resolution.map_or(Told::Nothing, outcome));
        rest.await;
    } else if validate.await.is_ok() {
        send(registers, &commit).await;
    }
}

async fn read(registers: &Replay<'_>, from: u64) -> Told {
    let get = |key: Bytes, level| async move {
        if level == Level::One {
            return Ok::<_, Failure>(Vec::new());
        }
        let found =
            registers.change(&KeyName { key, ..name(0) }, None, Change::Identity).await?.siblings.unwrap_or_default();
        Ok(found.visible().into_iter().filter_map(|(_, version)| version.value().cloned()).collect())
    };
    match log::read(get, &name(0).key, (from, Level::Linearizable), registers.options).await.expect("keys answer") {
        Ok(page) => Told::Page(page.entries),
        Err(Unreadable::Trimmed { first }) => Told::Trimmed(first),
        Err(_) => Told::Gap,
    }
}

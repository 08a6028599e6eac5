//! Runs [transactions](crate::transaction::commit) on a node, and does the chores that its proposers come across.
//!
//! A step at a key goes to the first of its homes that is up, as the requests of clients do. So all who want a key meet
//! in one queue. If that node does not answer, this one proposes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use futures::StreamExt;
use futures::future::{join, join_all, maybe_done, select};
use futures::stream::FuturesUnordered;
use quorate_protocol::admission::quota::{Payer, Quota};
use quorate_protocol::admission::users::{Grant, User};
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::api::validate::{check_issued, check_transaction};
use quorate_protocol::paxos::Change;
use quorate_protocol::paxos::proposer::RecoveryJob;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::transaction::votes::{KeyName, Part, Transaction};
use quorate_protocol::{Attempt, Level, OpId, Options, Tick};
use quorate_ring::{NodeId, PreferenceList};

use crate::coordinator::request::{Good, Request, What};
use crate::env::Event;
use crate::message::{Answer, FINISHED_MAX, NoAnswer, Proposal, Question};
use crate::task::{Signal, lock};
use crate::transaction::commit;
use crate::transaction::commit::{Chains, Commit, Resolution, Said};
use crate::{Env, Node, coordinator};

/// Chores that wait, and that are done at a time. One that is dropped comes up again.
const CHORES_MAX: usize = 4_096;
const CHORES_AT_ONCE: usize = 256;

/// Steps that other nodes work on for this one. They may wait long, and share connections with the messages of rounds.
const FORWARDED_MAX: usize = 1_024;

/// Pause before a step is tried again, in microseconds.
const AGAIN_AFTER: u64 = 20_000;

/// It doubles up to this while nodes are overloaded: each try may load a large record.
const AGAIN_AFTER_MAX: u64 = 320_000;

/// How long finished transactions are collected before others are told, in microseconds.
const TELL_AFTER: u64 = 10_000;

/// What the transactions of one process share.
#[derive(Debug, Default)]
pub struct Transactions {
    chores: Mutex<Chores>,
    has_chores: Signal,
    /// Whom to tell that which are finished.
    finished: Mutex<BTreeMap<NodeId, Vec<OpId>>>,
    has_finished: Signal,
    forwarded: AtomicUsize,
}

/// What a chore is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Transaction(OpId),
    Log(KeyName),
}

#[derive(Debug, Default)]
struct Chores {
    waiting: VecDeque<(Subject, RecoveryJob)>,
    /// Those that wait or are being done.
    open: BTreeSet<Subject>,
}

impl Chores {
    fn take(&mut self, count_max: usize) -> Vec<(Subject, RecoveryJob)> {
        self.waiting.drain(..count_max.min(self.waiting.len())).collect()
    }
}

impl Transactions {
    /// The proposer of a key has come across something.
    pub fn add(&self, key: &StorageKey, chore: RecoveryJob) {
        let subject = match &chore {
            RecoveryJob::Settle(transaction) => Subject::Transaction(transaction.id),
            RecoveryJob::TidyLog => Subject::Log(KeyName { bucket: key.bucket(), key: key.key().to_vec().into() }),
        };
        let mut chores = self.chores();
        if chores.waiting.len() < CHORES_MAX && chores.open.insert(subject.clone()) {
            chores.waiting.push_back((subject, chore));
            self.has_chores.raise();
        }
    }

    fn chores(&self) -> MutexGuard<'_, Chores> {
        self.chores.lock().expect("nobody panics while it notes a chore")
    }

    fn finished(&self) -> MutexGuard<'_, BTreeMap<NodeId, Vec<OpId>>> {
        self.finished.lock().expect("nobody panics while it notes a transaction")
    }
}

/// Does chores, and tells others which transactions are finished, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let shared = &node.transactions;
    let work = async {
        let mut running = FuturesUnordered::new();
        loop {
            let room = CHORES_AT_ONCE - running.len();
            let next: Vec<_> = shared.chores().take(room);
            for (subject, chore) in next {
                running.push(do_chore(node, subject, chore));
            }
            if running.is_empty() {
                shared.has_chores.raised().await;
            } else {
                select(pin!(shared.has_chores.raised()), running.next()).await;
            }
        }
    };
    let tell = async {
        loop {
            shared.has_finished.raised().await;
            node.env.sleep_until(node.now().after(TELL_AFTER)).await;
            let (finished, within) = (std::mem::take(&mut *shared.finished()), node.settings.timing.note_within);
            join_all(finished.into_iter().map(|(to, ids)| node.env.ask(to, Question::Finished(ids), within))).await;
        }
    };
    join(work, tell).await;
}

async fn do_chore(node: &Node<impl Env>, subject: Subject, chore: RecoveryJob) {
    match (&subject, chore) {
        (_, RecoveryJob::Settle(transaction)) => settle(node, &transaction).await,
        (Subject::Log(name), _) => while commit::tidy_log(&Cluster::own(node), name).await == Ok(true) {},
        (Subject::Transaction(_), RecoveryJob::TidyLog) => unreachable!("a log has a key"),
    }
    node.transactions.chores().open.remove(&subject);
}

/// Ends a transaction that has left a vote behind.
pub(crate) async fn settle(node: &Node<impl Env>, transaction: &Transaction) {
    node.env.observe(Event::Settling);
    commit::settle(&Cluster::own(node), transaction).await;
}

/// Checks a client's transaction.
///
/// # Errors
/// It is beyond a limit, or its name is far ahead of the clock.
pub fn check(node: &Node<impl Env>, id: OpId, keys: &[KeyName], parts: &[Part]) -> Result<(), Failure> {
    check_transaction(keys, parts).and(check_issued(&id, node.latest_ms())).map_err(Failure::refused)
}

/// Commits a transaction that has passed [`check`]. The client gets its `answer` before the keys have the outcome,
/// unless it waits `until_written`.
pub async fn commit(
    node: &Node<impl Env>,
    commit: &Commit,
    deadline: Tick,
    until_written: bool,
    answer: impl FnOnce(Result<Resolution, Failure>),
) {
    // A key that cannot vote would keep the others held until it can.
    if let Some(reason) = commit.transaction.keys.iter().find_map(|key| out_of_reach(node, key)) {
        return answer(Err(Failure::refused(reason).of(commit.attempt)));
    }
    let (resolution, rest) = commit::commit(&Cluster { node, deadline: Some(deadline) }, commit).await;
    let cluster = Cluster::own(node);
    let mut rest = pin!(maybe_done(rest.finish(&cluster)));
    if until_written && matches!(resolution, Ok(Resolution::Committed(_))) {
        // The answer must not wait beyond the deadline for a key that is silent.
        let now = node.now();
        select(&mut rest, pin!(node.env.sleep_until(now.after(deadline.since(now) / 2)))).await;
    }
    answer(resolution);
    rest.await;
}

/// See [`commit::outcome`].
///
/// # Errors
/// As there, and as for [`check`].
pub async fn outcome(
    node: &Node<impl Env>,
    (id, keys): (OpId, &[KeyName]),
    deadline: Tick,
) -> Result<quorate_protocol::api::outcome::OutcomeReply, Failure> {
    check(node, id, keys, &vec![Part::default(); keys.len()])?;
    commit::outcome(&Cluster { node, deadline: Some(deadline) }, id, keys).await
}

fn homes(node: &Node<impl Env>, key: &KeyName) -> Option<PreferenceList> {
    Some(node.layout().of_part(node.locate(key.bucket, &key.key).part())?.homes.clone())
}

fn out_of_reach(node: &Node<impl Env>, key: &KeyName) -> Option<Reason> {
    let Some(homes) = homes(node, key) else { return Some(Reason::Refused { refusal: Refusal::UnknownBucket }) };
    let needed = Needed::majority(&homes);
    let alive = homes.iter().filter(|home| node.is_up(*home)).fold(0, |alive, _| alive + 1);
    (!needed.is_met(&homes, |home| node.is_up(home))).then(|| Reason::Unreachable { needed: needed.count(), alive })
}

/// The node at which all who want a key meet.
fn first_home(node: &Node<impl Env>, key: &KeyName) -> NodeId {
    homes(node, key).and_then(|homes| homes.iter().find(|home| node.is_up(*home))).unwrap_or(node.me())
}

/// Has this node's coordinator take a step at a key.
///
/// # Errors
/// The key has not decided.
pub(crate) async fn propose(node: &Node<impl Env>, proposal: Proposal) -> Result<Said, Failure> {
    let Proposal { key, id, change, micros_left } = proposal;
    node.serves()?;
    let (key, deadline) = (node.locate(key.bucket, &key.key), node.now().after(micros_left));
    let is_get = matches!(&change, Change::Vote(_, part) if part.is_get());
    let what = match (id, change) {
        (_, Change::Identity) => {
            return coordinator::run_own(node, Request::look(key, deadline))
                .await
                .map(Good::into_state)
                .map(Said::found);
        }
        (Some(op), change) => What::Change { op, attempt: Attempt(0), change },
        (None, change) => What::Own(change),
    };
    let done =
        coordinator::run_own(node, Request { key, level: Level::Linearizable, deadline, what }).await?.into_done();
    Ok(Said::decided(done, is_get))
}

/// The keys of the cluster, as one node reaches them.
struct Cluster<'a, E: Env> {
    node: &'a Node<E>,
    /// That of a client. Without one each step has the same time.
    deadline: Option<Tick>,
}

impl<'a, E: Env> Cluster<'a, E> {
    fn own(node: &'a Node<E>) -> Self {
        Self { node, deadline: None }
    }

    /// Has a home take a step. It gets half of the time, so that this node can try after it.
    async fn forward(&self, home: NodeId, proposal: Proposal) -> Result<Said, Failure> {
        struct Counted<'a>(&'a AtomicUsize);
        impl Drop for Counted<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let forwarded = &self.node.transactions.forwarded;
        let (before, _counted) = (forwarded.fetch_add(1, Ordering::Relaxed), Counted(forwarded));
        if before >= FORWARDED_MAX {
            return propose(self.node, proposal).await;
        }
        let within = proposal.micros_left / 2;
        let question = Question::Propose(Box::new(Proposal { micros_left: within - within / 8, ..proposal }));
        let outcome = match self.node.env.ask(home, question, within).await {
            Ok(Answer::Proposed(said)) => return *said,
            Ok(Answer::Refused(_)) | Err(NoAnswer::NobodyThere | NoAnswer::Overloaded) => Outcome::NotApplied,
            Ok(_) | Err(NoAnswer::Broken | NoAnswer::TimedOut) => Outcome::Unknown,
        };
        Err(Failure { outcome, ..Failure::refused(Reason::TimedOut { needed: 1, answered: 0 }) })
    }
}

impl<E: Env> Chains for Cluster<'_, E> {
    fn options(&self) -> Options {
        self.node.options()
    }

    async fn change(&self, key: &KeyName, id: Option<OpId>, change: Change) -> Result<Said, Failure> {
        let node = self.node;
        let deadline = self.deadline.unwrap_or_else(|| node.now().after(node.settings.timing.agree_within));
        let (mut home, mut was_sent, mut pause) = (first_home(node, key), false, AGAIN_AFTER);
        loop {
            let micros_left = deadline.since(node.now());
            let proposal = Proposal { key: key.clone(), id, change: change.clone(), micros_left };
            let said =
                if home == node.me() { propose(node, proposal).await } else { self.forward(home, proposal).await };
            let failure = match said {
                Ok(said) => return Ok(Said { was_sent: said.was_sent || was_sent, ..said }),
                Err(failure) => failure,
            };
            was_sent |= failure.outcome == Outcome::Unknown;
            pause = if failure.reason == Reason::Overloaded { AGAIN_AFTER_MAX.min(2 * pause) } else { AGAIN_AFTER };
            let again = node.now().after(pause);
            let is_lost = home == node.me() && out_of_reach(node, key).is_some();
            if !failure.reason.is_retryable() || again >= deadline || is_lost {
                return Err(Failure {
                    outcome: if was_sent { Outcome::Unknown } else { Outcome::NotApplied },
                    ..failure
                });
            }
            if failure.reason != Reason::Held {
                // A home that is overloaded is not helped by a second proposer.
                let tries_here = home != node.me() && failure.reason != Reason::Overloaded;
                home = if tries_here { node.me() } else { first_home(node, key) };
                node.env.sleep_until(again).await;
            }
        }
    }

    fn is_full(&self, KeyName { bucket, key }: &KeyName) -> bool {
        let layout = self.node.layout();
        let (access, Some(bucket)) = (layout.access(), layout.buckets().get(bucket)) else { return false };
        let usage = lock(&self.node.usage);
        let is_full = |payer: Payer, quota: &Quota| quota.takes(&payer, usage.of(&payer), (true, true)).is_err();
        // An administrator may write any key, so it does not count.
        let may_write = |user: &User| {
            !user.grants.contains(&Grant::EVERYTHING)
                && user.writable(&bucket.name).iter().any(|it| key.starts_with(it))
        };
        let mut writers = access.users.iter().filter(|(_, user)| may_write(user)).peekable();
        access.quotas.get(&bucket.name).is_some_and(|quota| is_full(Payer::Bucket(bucket.name.clone()), quota))
            || (writers.peek().is_some() && writers.all(|(name, user)| is_full(Payer::User(name.clone()), &user.quota)))
    }

    fn finished(&self, transaction: &Transaction) {
        let (node, shared) = (self.node, &self.node.transactions);
        node.finished(&[transaction.id]);
        let homes: BTreeSet<NodeId> = transaction.keys.iter().map(|key| first_home(node, key)).collect();
        for home in homes.into_iter().filter(|home| *home != node.me()) {
            let mut finished = shared.finished();
            let ids = finished.entry(home).or_default();
            ids.extend((ids.len() < FINISHED_MAX).then_some(transaction.id));
            shared.has_finished.raise();
        }
    }
}

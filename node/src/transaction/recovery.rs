//! Transaction recovery: commits or aborts the transactions whose coordinator has died.
//!
//! A key's Paxos proposer queues a recovery job when it finds work left over, such as a transaction that has held the
//! key for too long. This module runs those jobs, and tells the peers which transactions are finished.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, MutexGuard};

use futures::StreamExt;
use futures::future::{join, join_all, select};
use futures::stream::FuturesUnordered;
use quorate_protocol::paxos::Confirmations;
use quorate_protocol::paxos::proposer::RecoveryJob;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::transaction::votes::{KeyName, Transaction, Vote};
use quorate_protocol::{OpId, Options};
use quorate_ring::NodeId;

use super::coordinator::Cluster;
use super::log_compaction::compact_log;
use super::running::{self, Running, is_tracked};
use crate::env::Event;
use crate::message::TaskRequest;
use crate::task::{Signal, note_within};
use crate::transaction::commit;
use crate::{Env, Node};

/// Most recovery jobs that wait, and that run at a time. A proposer finds a dropped job again.
const JOBS_MAX: usize = 4_096;
const JOBS_AT_ONCE: usize = 256;

/// How long the node collects finished transactions before it notifies peers, in microseconds.
const NOTIFY_AFTER: u64 = 10_000;

/// Pause before recovery asks again about a transaction that is running, in microseconds.
const ASK_AGAIN_AFTER: u64 = 100_000;

/// The state that all transactions of one process share.
#[derive(Debug, Default)]
pub struct Transactions {
    jobs: Mutex<Jobs>,
    has_jobs: Signal,
    /// The finished transactions to announce to each peer.
    finished: Mutex<BTreeMap<NodeId, Vec<OpId>>>,
    pub(super) has_finished: Signal,
    pub(super) forwarded: AtomicUsize,
    pub(crate) running: Running,
}

/// The subject of a recovery job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Transaction(OpId),
    /// A long transaction, which recovery leaves alone while it runs. This job must not displace a job that wounds the
    /// transaction.
    Abandoned(OpId),
    Log(KeyName),
}

#[derive(Debug, Default)]
struct Jobs {
    waiting: VecDeque<(Subject, RecoveryJob)>,
    /// The subjects of waiting and running jobs.
    open: BTreeSet<Subject>,
}

impl Jobs {
    fn take(&mut self, count_max: usize) -> Vec<(Subject, RecoveryJob)> {
        self.waiting.drain(..count_max.min(self.waiting.len())).collect()
    }
}

impl Transactions {
    /// Queues a job that a key's proposer has found, unless it is a duplicate or the queue is full.
    pub fn add(&self, key: &StorageKey, job: RecoveryJob, options: Options) {
        let subject = match &job {
            RecoveryJob::Settle(transaction) if is_tracked(transaction, options) => Subject::Abandoned(transaction.id),
            RecoveryJob::Settle(transaction) | RecoveryJob::Wound(transaction) => Subject::Transaction(transaction.id),
            RecoveryJob::CompactLog => Subject::Log(KeyName { bucket: key.bucket(), key: key.key().to_vec().into() }),
        };
        let mut jobs = self.jobs();
        if jobs.waiting.len() < JOBS_MAX && jobs.open.insert(subject.clone()) {
            jobs.waiting.push_back((subject, job));
            self.has_jobs.raise();
        }
    }

    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().expect("nobody panics while it notes a chore")
    }

    pub(crate) fn finished(&self) -> MutexGuard<'_, BTreeMap<NodeId, Vec<OpId>>> {
        self.finished.lock().expect("nobody panics while it notes a transaction")
    }
}

/// Runs recovery jobs and announces finished transactions, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let shared = &node.transactions;
    let work = async {
        let mut running = FuturesUnordered::new();
        loop {
            let free = JOBS_AT_ONCE - running.len();
            let next: Vec<_> = shared.jobs().take(free);
            for (subject, job) in next {
                running.push(run_job(node, subject, job));
            }
            if running.is_empty() {
                shared.has_jobs.raised().await;
            } else {
                select(pin!(shared.has_jobs.raised()), running.next()).await;
            }
        }
    };
    let notify = async {
        loop {
            shared.has_finished.raised().await;
            node.env.sleep_until(node.now().after(NOTIFY_AFTER)).await;
            let finished = std::mem::take(&mut *shared.finished());
            let tell = |(to, ids)| node.env.ask(to, TaskRequest::Finished(ids), note_within(node, to));
            join_all(finished.into_iter().map(tell)).await;
        }
    };
    join(work, notify).await;
}

async fn run_job(node: &Node<impl Env>, subject: Subject, job: RecoveryJob) {
    match (&subject, job) {
        (_, RecoveryJob::Settle(transaction)) => settle_if_abandoned(node, &transaction).await,
        (_, RecoveryJob::Wound(transaction)) => settle(node, &transaction).await,
        (Subject::Log(name), _) => while compact_log(&Cluster::own(node), name).await == Ok(true) {},
        (_, RecoveryJob::CompactLog) => unreachable!("a log has a key"),
    }
    node.transactions.jobs().open.remove(&subject);
}

/// Resolves a transaction that has left a vote behind.
pub(crate) async fn resolve(node: &Node<impl Env>, vote: &Vote) {
    // Without this check, each key of the transaction would poll all the other keys.
    if !is_spent(node, vote) {
        settle_if_abandoned(node, &vote.transaction).await;
    }
}

/// Whether the key's next round at this node drops the vote.
pub(crate) fn is_spent(node: &Node<impl Env>, vote: &Vote) -> bool {
    !vote.holds() && node.confirmed.is_finished(&vote.transaction.id)
}

async fn settle_if_abandoned(node: &Node<impl Env>, transaction: &Transaction) {
    if is_tracked(transaction, node.options()) && running::is_anywhere(node, transaction.id).await {
        node.env.sleep_until(node.now().after(ASK_AGAIN_AFTER)).await;
    } else {
        settle(node, transaction).await;
    }
}

async fn settle(node: &Node<impl Env>, transaction: &Transaction) {
    let _running = is_tracked(transaction, node.options()).then(|| node.transactions.running.enter(transaction.id));
    node.env.observe(Event::Resolving);
    commit::settle(&Cluster::own(node), transaction).await;
}

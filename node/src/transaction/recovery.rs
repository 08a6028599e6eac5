//! Transaction recovery: resolves transactions whose coordinator has died, and runs the other jobs that proposers find.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, MutexGuard};

use futures::StreamExt;
use futures::future::{join, join_all, select};
use futures::stream::FuturesUnordered;
use quorate_protocol::OpId;
use quorate_protocol::paxos::proposer::RecoveryJob;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::transaction::votes::{KeyName, Transaction};
use quorate_ring::NodeId;

use super::coordinator::Cluster;
use super::log_compaction::compact_log;
use crate::env::Event;
use crate::message::TaskRequest;
use crate::task::Signal;
use crate::transaction::commit;
use crate::{Env, Node};

/// Chores that wait, and that are done at a time. One that is dropped comes up again.
const CHORES_MAX: usize = 4_096;
const CHORES_AT_ONCE: usize = 256;

/// How long finished transactions are collected before others are told, in microseconds.
const TELL_AFTER: u64 = 10_000;

/// What the transactions of one process share.
#[derive(Debug, Default)]
pub struct Transactions {
    chores: Mutex<Chores>,
    has_chores: Signal,
    /// Whom to tell that which are finished.
    finished: Mutex<BTreeMap<NodeId, Vec<OpId>>>,
    pub(super) has_finished: Signal,
    pub(super) forwarded: AtomicUsize,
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
            RecoveryJob::CompactLog => Subject::Log(KeyName { bucket: key.bucket(), key: key.key().to_vec().into() }),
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

    pub(crate) fn finished(&self) -> MutexGuard<'_, BTreeMap<NodeId, Vec<OpId>>> {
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
            join_all(finished.into_iter().map(|(to, ids)| node.env.ask(to, TaskRequest::Finished(ids), within))).await;
        }
    };
    join(work, tell).await;
}

async fn do_chore(node: &Node<impl Env>, subject: Subject, chore: RecoveryJob) {
    match (&subject, chore) {
        (_, RecoveryJob::Settle(transaction)) => settle(node, &transaction).await,
        (Subject::Log(name), _) => while compact_log(&Cluster::own(node), name).await == Ok(true) {},
        (Subject::Transaction(_), RecoveryJob::CompactLog) => unreachable!("a log has a key"),
    }
    node.transactions.chores().open.remove(&subject);
}

/// Ends a transaction that has left a vote behind.
pub(crate) async fn settle(node: &Node<impl Env>, transaction: &Transaction) {
    node.env.observe(Event::Settling);
    commit::settle(&Cluster::own(node), transaction).await;
}

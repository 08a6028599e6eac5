//! Change log polling: a replica asks its peers which keys have changed, pulls those keys, and notes a checkpoint.
//!
//! A *checkpoint* says that this replica holds all of a peer's change log up to a position, as of some time. Reads at
//! `within:T` and change feeds rely on checkpoints. A key is *unfinished* while its Paxos state is undecided, or a
//! transaction holds it. A replica is *intact* if it holds all that it has acknowledged, and is not being filled.
//!
//! **Rules.**
//! - *Before a Merkle sync*: ask the peer for the heads of its logs. The heads become checkpoints when the sync ends.
//! - *While a bucket has reads at `within:T`*: [`schedule`] polls. The peer names the keys that it has logged since the
//!   checkpoint, and its unfinished keys, each with its fingerprint. Pull those that differ.
//! - *Upon a poll*: answer only as an intact replica, for a partition that does not move and has the same replicas in
//!   both layouts.
//! - *Upon a Paxos state that is undecided here, or newer and undecided at the peer*: its key is an exception of the
//!   checkpoint.
//! - A checkpoint has the time at which the poll was sent. The checkpoint counts once this replica's writes are
//!   durable: fingerprints include pending writes, and reads do not.

pub mod schedule;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::try_join_all;
use futures::{StreamExt, stream};
use quorate_anti_entropy::Listed;
use quorate_protocol::api::feed::LogPosition;
use quorate_protocol::bounded::at_most;
use quorate_protocol::membership::layout::{Layout, Placed};
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, Defect};
use quorate_ring::{NodeId, PartitionId, RingEpoch, SLOTS};
use serde::{Deserialize, Serialize};

use super::scope::{Scope, SyncSession};
use super::{BATCH_MAX, Puller, latest};
use crate::env::Disk;
use crate::message::{TaskRequest, TaskResponse};
use crate::replica::change_log::BucketLogs;
use crate::replica::change_log::checkpoint::Checkpoint;
use crate::replica::loading::load;
use crate::task::{AT_ONCE_MAX, Interrupted, WRONG_ANSWER, ask, lock};
use crate::{Env, Node};

/// Most entries that an answer covers of one partition.
const ENTRIES_MAX: usize = 1_024;

/// The size in bytes after which no further partition is added to an answer.
const BYTES_MAX: usize = 2 << 20;

/// Most requests for records that one poll has under way.
const FETCHES_MAX: usize = 4;

/// A replica's positions in the logs of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollRequest {
    /// The bucket.
    pub keyspace: BucketId,
    /// The id of the bucket's feed.
    pub feed: u64,
    /// The ring epoch of the polling replica's layout.
    pub epoch: RingEpoch,
    /// The partitions to poll, each with the log position to read from. Without a position, only the head of the log is
    /// wanted.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub from: Vec<(PartitionId, Option<LogPosition>)>,
}

/// A peer's answer to a poll of one change log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Polled {
    /// The peer cannot answer now.
    Skipped,
    /// The log does not reach back to the position.
    Gone,
    /// Nothing was written since the position.
    Unchanged,
    /// The keys up to a position. More follow, or too many are unfinished.
    Some(LogPosition, Vec<Listed>),
    /// The keys up to the head, and all unfinished ones.
    All(LogPosition, Vec<Listed>),
}

impl Polled {
    fn keys(&self) -> &[Listed] {
        if let Self::Some(_, keys) | Self::All(_, keys) = self { keys } else { &[] }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.keys().iter().map(|it| size_of_val(it) + it.key.len()).sum()
    }
}

/// Whether a replica gives and takes checkpoints.
fn takes_part(placed: &Placed, replica: NodeId) -> bool {
    placed.next.is_none() && placed.is_intact(replica)
}

/// Answers a peer's poll.
pub(crate) async fn answer(node: &Node<impl Env>, request: PollRequest) -> Result<Vec<Polled>, Refusal> {
    node.serves()?;
    let PollRequest { keyspace, feed, epoch, from } = request;
    let (logs, bytes) = (&node.storage.logs.of(keyspace, feed)?, &AtomicUsize::new(0));
    logs.write_learnt(node, from.iter().filter_map(|(partition, from)| from.map(|_| *partition)).collect()).await;
    let may_answer = |partition| {
        let is_same = |it: &Placed| takes_part(it, node.me()) && (it.since..=node.epoch()).contains(&epoch);
        let checks_replicas = !node.options().has(Defect::PolledWhileMoving);
        bytes.load(Ordering::Relaxed) < BYTES_MAX
            && node.layout().of_part((keyspace, partition)).is_some_and(|it| is_same(it) || !checks_replicas)
    };
    let one = |(partition, from)| async move {
        let polled = if may_answer(partition) { changes(node, logs, partition, from).await.ok() } else { None };
        let polled = polled.filter(|_| may_answer(partition)).unwrap_or(Polled::Skipped);
        bytes.fetch_add(polled.bytes(), Ordering::Relaxed);
        polled
    };
    let polled = stream::iter(from).map(one).buffered(AT_ONCE_MAX).collect().await;
    // Otherwise writes may have gone unlogged meanwhile.
    node.storage.logs.of(keyspace, feed).map(|_| polled)
}

async fn changes(
    node: &Node<impl Env>,
    logs: &BucketLogs,
    partition: PartitionId,
    from: Option<LogPosition>,
) -> Result<Polled, Refusal> {
    let Some(from) = from else { return Ok(Polled::All(logs.open(node, partition).await?, Vec::new())) };
    if logs.open(node, partition).await? == from {
        return Ok(Polled::Unchanged);
    }
    let Some(tail) = logs.read(node, (partition, from), ENTRIES_MAX).await? else { return Ok(Polled::Gone) };
    let unfinished = tail.unfinished.iter().flatten().filter(|_| !node.options().has(Defect::UnfinishedNotPolled));
    let (names, mut keys) =
        (BTreeSet::from_iter(tail.entries.iter().map(|(_, key)| key).chain(unfinished)), Vec::new());
    for name in names {
        let key = node.locate(logs.keyspace, name);
        load(node, &key).await;
        keys.push(Listed::new(name, &latest(node, &key)?));
        if keys.len().is_multiple_of(BATCH_MAX) {
            node.env.yield_now().await;
        }
    }
    Ok(if tail.unfinished.is_some() { Polled::All(tail.end, keys) } else { Polled::Some(tail.end, keys) })
}

async fn send(
    node: &Node<impl Env>,
    peer: NodeId,
    (logs, layout): (&BucketLogs, &Layout),
    from: Vec<(PartitionId, Option<LogPosition>)>,
) -> Result<Vec<Polled>, Interrupted> {
    let request = PollRequest { keyspace: logs.keyspace, feed: logs.feed, epoch: layout.epoch(), from };
    let TaskResponse::Poll(polled) = ask(node, peer, TaskRequest::Poll(request)).await? else {
        return Err(WRONG_ANSWER);
    };
    Ok(polled)
}

/// The checkpoints that a Merkle sync will prove.
pub(super) struct Heads(Vec<(Arc<BucketLogs>, PartitionId, Checkpoint)>);

impl Heads {
    /// Asks a peer for the heads of the logs that both have by the layout of the sync.
    pub(super) async fn ask(node: &Node<impl Env>, peer: NodeId, layout: &Layout) -> Self {
        let mut heads = Vec::new();
        for logs in node.storage.logs.all().values() {
            let shared = Vec::from_iter(layout.partitions().iter().filter_map(|partition| {
                let placed = layout.of_part((logs.keyspace, partition))?;
                (takes_part(placed, node.me()) && takes_part(placed, peer)).then_some((partition, placed.since))
            }));
            if shared.is_empty() {
                continue;
            }
            let (asked, from) = (node.moment(), shared.iter().map(|(partition, _)| (*partition, None)).collect());
            let polled = send(node, peer, (logs, layout), from).await.unwrap_or_default();
            for ((partition, since), polled) in shared.into_iter().zip(polled) {
                if let Polled::All(position, _) = polled {
                    heads.push((Arc::clone(logs), partition, Checkpoint::new(position, since, asked)));
                }
            }
        }
        Self(heads)
    }

    /// The sync has pulled all that differed.
    pub(super) async fn note(mut self, node: &Node<impl Env>, peer: NodeId, session: &SyncSession) {
        if node.options().has(Defect::HeadAfterSync) {
            self = Self::ask(node, peer, &node.layout()).await;
        }
        if self.0.is_empty() || until_durable(node).await.is_err() {
            return;
        }
        for (logs, partition, checkpoint) in self.0 {
            if let Some(undecided) = session.undecided((logs.keyspace, partition)) {
                note(node, peer, (&logs, partition), Checkpoint { undecided, ..checkpoint }).await;
            }
        }
    }
}

/// Keeps a checkpoint, once all that was pulled for it is durable. No checkpoint is made while too many keys are
/// unfinished.
async fn note(node: &Node<impl Env>, peer: NodeId, (logs, partition): (&BucketLogs, PartitionId), new: Checkpoint) {
    let Ok(Some(unfinished)) = logs.unfinished(node, partition).await else { return };
    let mut records = Vec::new();
    for name in BTreeSet::from_iter(unfinished.into_iter().chain(new.undecided.keys().cloned())) {
        let key = node.locate(logs.keyspace, &name);
        load(node, &key).await;
        let Ok(record) = node.with_record(&key, |records, store| records.durable(store, &key)) else { return };
        records.push((name, record));
    }
    logs.part(partition).note(peer, new, &records, node.options());
}

async fn until_durable(node: &Node<impl Env>) -> Result<(), Refusal> {
    if node.options().has(Defect::CheckpointNotDurable) { Ok(()) } else { node.disk.sync().await }
}

/// Renews some checkpoints of a peer.
async fn poll(
    node: &Node<impl Env>,
    peer: NodeId,
    (logs, layout): (&BucketLogs, &Arc<Layout>),
    known: Vec<(PartitionId, Checkpoint)>,
) -> Result<(), Interrupted> {
    let (asked, from) = (node.moment(), known.iter().map(|(partition, it)| (*partition, Some(it.position))).collect());
    let polled = send(node, peer, (logs, layout), from).await?;
    let keys = Vec::from_iter(polled.iter().flat_map(Polled::keys));
    let mut pulls = Vec::new();
    for some in keys.chunks(keys.len().div_ceil(FETCHES_MAX).max(BATCH_MAX)) {
        pulls.push(pull(node, peer, (logs.keyspace, layout), some));
    }
    let sessions = try_join_all(pulls).await?;
    if !sessions.is_empty() {
        until_durable(node).await?;
    }
    let asked = if node.options().has(Defect::CheckpointTimedLate) { node.moment() } else { asked };
    logs.write_learnt(node, known.iter().map(|(partition, _)| *partition).collect()).await;
    for ((partition, old), polled) in known.into_iter().zip(polled) {
        let left_out = sessions.iter().map(|session| session.undecided((logs.keyspace, partition)));
        let Some(left_out) = left_out.collect::<Option<Vec<_>>>() else { continue };
        let (position, undecided) = match polled {
            Polled::Skipped => continue,
            Polled::Gone => {
                lock(&logs.part(partition).checkpoints).remove(&peer);
                continue;
            }
            Polled::Some(end, _) => {
                // Below the head in any case: the next answer must name the unfinished keys.
                let position = LogPosition { write: end.write.saturating_sub(1), ..end };
                logs.part(partition).advance_checkpoint(peer, old.since, position);
                continue;
            }
            Polled::Unchanged => (old.position, old.undecided),
            Polled::All(position, _) => (position, left_out.into_iter().flatten().collect()),
        };
        note(node, peer, (logs, partition), Checkpoint { undecided, ..Checkpoint::new(position, old.since, asked) })
            .await;
    }
    Ok(())
}

/// Pulls the listed keys of a peer that differ on this node. Returns the sync session, which knows the keys that were
/// left out.
async fn pull(
    node: &Node<impl Env>,
    peer: NodeId,
    (keyspace, layout): (BucketId, &Arc<Layout>),
    keys: &[&Listed],
) -> Result<SyncSession, Interrupted> {
    let (session, _) = SyncSession::begin(Scope::new(Arc::clone(layout), node.me(), peer), node.options());
    let (mut puller, mut left) = (Puller { node, peer, session, written: None }, VecDeque::new());
    for some in keys.chunks(BATCH_MAX) {
        for listed in some {
            let key = node.locate(keyspace, &listed.key);
            load(node, &key).await;
            if !node.options().has(Defect::PolledNotPulled) || latest(node, &key)?.is_empty() {
                left.extend(puller.if_differs(key.part(), Listed::clone(listed)));
            }
        }
        node.env.yield_now().await;
    }
    while !left.is_empty() {
        puller.fetch(keyspace, &mut left).await?;
    }
    Ok(puller.session)
}

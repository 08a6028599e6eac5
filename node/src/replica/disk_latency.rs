//! Disk latency: each node tells its peers how slow its disk is, so that requests avoid one slow disk.
//!
//! Heartbeats do not reveal a slow disk. A replica is *slow* if its disk takes several times as long as the disks of
//! all other replicas of the key. Reads ask a slow replica last, and a slow replica forwards an eventual write whose
//! record it would have to load. Safety does not depend on any of this.
//!
//! A figure expires, so a replica that no read asks any more is tried again. A node whose data is in memory sends none.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use quorate_protocol::Tick;
use quorate_ring::NodeId;

use crate::env::Disk;
use crate::membership::stalls;
use crate::message::TaskRequest;
use crate::task::{lock, notify_all, wait};
use crate::{Env, Node};

/// No disk below this is slow, in microseconds.
const SLOW_MIN: u64 = 2_000;

/// A slow disk takes more than this many times as long as the others.
const SLOW_FACTOR: u64 = 4;

/// The time after which a disk that finishes nothing has stalled, in microseconds. This is also the time between two
/// checks.
pub(crate) const STALL: u64 = 250_000;

/// The minimum number of reads for an average, unless the reads took as long as a stall.
const READS_MIN: u64 = 32;

/// How long a figure counts, in microseconds.
const VALID_FOR: u64 = 10_000_000;

/// This node's view of the disk latencies of all nodes.
#[derive(Debug, Default)]
pub(crate) struct DiskLatency {
    reads: Mutex<Reads>,
    /// Each node's reported latency, and the time when the report arrived.
    reported: Mutex<BTreeMap<NodeId, (u64, Tick)>>,
    /// Whether any reported latency is high enough to count as slow. If none is, requests need no lock.
    may_be_slow: AtomicBool,
}

#[derive(Debug, Default)]
struct Reads {
    waiting: usize,
    /// The time when a read last ended, or when the disk stopped being idle.
    progress: Tick,
    /// The number of reads that have ended since the last average. `micros` is their total time.
    count: u64,
    micros: u64,
    average: (u64, Tick),
}

impl Reads {
    fn latency(&mut self, now: Tick) -> u64 {
        if self.count >= READS_MIN || self.micros >= STALL {
            self.average = (std::mem::take(&mut self.micros) / std::mem::take(&mut self.count), now);
        }
        let average = if now.since(self.average.1) < VALID_FOR { self.average.0 } else { 0 };
        if self.waiting > 0 && now.since(self.progress) >= STALL { average.max(STALL) } else { average }
    }
}

/// A disk read in progress. The read is measured even if its request gives up.
struct Timed<'a, E: Env>(&'a Node<E>, Tick);

impl<E: Env> Drop for Timed<'_, E> {
    fn drop(&mut self) {
        let (now, mut reads) = (self.0.now(), lock(&self.0.disk_latency.reads));
        (reads.waiting, reads.count, reads.progress) = (reads.waiting - 1, reads.count + 1, now);
        reads.micros += now.since(self.1);
    }
}

/// Measures a read.
pub(crate) async fn timed(node: &Node<impl Env>, read: impl Future<Output = ()>) {
    let timed = Timed(node, node.now());
    {
        let mut reads = lock(&node.disk_latency.reads);
        reads.progress = if reads.waiting == 0 { timed.1 } else { reads.progress };
        reads.waiting += 1;
    }
    read.await;
}

/// Reports this node's disk latency when it has doubled or halved, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let (mut sent, mut sent_at) = (0, node.now());
    loop {
        let until = node.now().after(STALL);
        let syncs = wait(node, node.disk.sync().map(drop), until).await;
        node.env.sleep_until(until).await;
        let micros = lock(&node.disk_latency.reads).latency(until).max(if syncs { 0 } else { STALL });
        let differs = micros > 2 * sent || 2 * micros < sent || until.since(sent_at) > VALID_FOR / 2;
        node.loads.forget_cold();
        hear(node, node.me(), micros);
        if differs && micros.max(sent) * SLOW_FACTOR >= SLOW_MIN {
            (sent, sent_at) = (micros, until);
            notify_all(node, TaskRequest::DiskLatency(micros)).await;
        }
    }
}

/// Notes the figure of a node, and forgets old ones.
pub(crate) fn hear(node: &Node<impl Env>, from: NodeId, micros: u64) {
    let (now, mut reported) = (node.now(), lock(&node.disk_latency.reported));
    reported.insert(from, (micros, now));
    reported.retain(|_, (_, at)| now.since(*at) < VALID_FOR);
    node.disk_latency.may_be_slow.store(reported.values().any(|(micros, _)| *micros >= SLOW_MIN), Ordering::Relaxed);
}

/// Returns this node's reported disk latency, in microseconds.
pub fn own(node: &Node<impl Env>) -> u64 {
    lock(&node.disk_latency.reported).get(&node.me()).map_or(0, |(micros, _)| *micros)
}

/// The one slow replica among those that are up, if there is one.
pub(crate) fn slow(node: &Node<impl Env>, replicas: &[NodeId]) -> Option<NodeId> {
    if !node.disk_latency.may_be_slow.load(Ordering::Relaxed) {
        return None;
    }
    let reported = lock(&node.disk_latency.reported);
    let all = || replicas.iter().filter(|id| node.is_up(**id)).map(|id| (reported.get(id).map_or(0, |it| it.0), *id));
    let (micros, slowest) = all().max()?;
    let (next, _) = all().filter(|(_, id)| *id != slowest).max()?;
    (micros >= SLOW_MIN && micros / SLOW_FACTOR > next).then_some(slowest)
}

/// Sorts replicas into the order in which a read asks them: those in this node's zone, then by distance. A slow replica
/// comes last in its region, and stalled replicas come at the end.
pub(crate) fn preferred(node: &Node<impl Env>, replicas: impl IntoIterator<Item = NodeId>, now: Tick) -> Vec<NodeId> {
    let mut replicas = Vec::from_iter(replicas);
    if node.settings.worst_case_lag.is_some() {
        super::worst_case::sort_oldest_first(&mut replicas);
        return replicas;
    }
    node.env.sort_by_distance(&mut replicas);
    node.peers.prefer_zone(node.me(), &mut replicas);
    if let Some(slow) = slow(node, &replicas) {
        replicas.sort_by_key(|replica| *replica == slow);
    }
    if node.peers.has_far() {
        replicas.sort_by_cached_key(|replica| node.peers.distance(*replica));
    }
    let is_late = |replica: &NodeId| *replica != node.me() && stalls::is_late(node, *replica, now);
    if replicas.iter().any(is_late) {
        replicas.sort_by_cached_key(is_late);
    }
    replicas
}

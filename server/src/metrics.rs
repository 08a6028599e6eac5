//! The node's metrics, in one registry of its own.
//!
//! A registry per node and no global recorder: many nodes may live in one process.

mod admission;
mod disk;
pub(crate) mod events;
pub(crate) mod feed;
pub(crate) mod histogram;
pub(crate) mod labels;
pub(crate) mod lag;
mod monitor;
mod pages;
pub(crate) mod process;
pub(crate) mod progress;
mod read_repair;
pub(crate) mod redis;
mod repair;
pub(crate) mod safety;
mod series;
mod staleness;
pub(crate) mod times;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use labels::{
    ClosedLabels, DelayLabels, DroppedLabels, Ended, LevelLabel, LevelLabels, MessageLabels, OpLabel, PeerLabels,
    RepairLabels, RequestLabels, Way,
};
pub(crate) use labels::{Dropped, MessageKind, RepairKind, WhyClosed};
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_anti_entropy::MerkleTrees;
use quorate_node::env::{Ending, Op};
use quorate_protocol::Level;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::quorum::ladder::LEVELS;
use quorate_ring::NodeId;
use quorate_rpc::delay::Delays;
use quorate_rpc::kv::{PartitionStatus, PeerStatus};
pub(crate) use read_repair::Repairs;

use crate::metrics::histogram::Histogram;
use crate::store::{PROPERTIES, Store};

/// Bucket bounds of request durations, in seconds: from a local read to a total deadline.
const DURATION_BOUNDS: [f64; 14] =
    [0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5];

/// Bucket bounds of the rounds of one operation.
const ROUND_BOUNDS: [f64; 7] = [0.0, 1.0, 2.0, 3.0, 5.0, 8.0, 16.0];

/// Everything the node counts.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) monitor: monitor::MonitorMetrics,
    pub(crate) staleness: staleness::StalenessMetrics,
    registry: Registry,
    durations: Family<RequestLabels, Histogram, fn() -> Histogram>,
    requests: Family<RequestLabels, Counter>,
    request_series: series::SeriesCache<RequestLabels, (Histogram, Counter)>,
    unknown: Family<LevelLabels, Counter>,
    failed: Family<LevelLabels, Counter>,
    repairs: Family<RepairLabels, Counter>,
    stale: Family<LevelLabels, Counter>,
    conflicts: Family<LevelLabels, Counter>,
    scanned: Family<LevelLabels, Counter>,
    bounded_reads: Family<[(&'static str, &'static str); 1], Counter>,
    large_collections: Counter,
    peer_up: Family<PeerLabels, Gauge>,
    hints_stored: Family<LevelLabels, Counter>,
    hints_dropped: Family<DroppedLabels, Counter>,
    hints_pending: Family<PeerLabels, Gauge>,
    properties: Vec<(&'static str, Gauge<u64, AtomicU64>)>,
    damaged_files: Gauge,
    disk: disk::Disk,
    pages: pages::Pages,
    pub(crate) redis: redis::RedisMetrics,
    fsyncs: Counter,
    commits: Counter,
    commit_durations: Histogram,
    peer_messages: Family<MessageLabels, Counter>,
    peer_delays: Family<DelayLabels, Histogram, fn() -> Histogram>,
    ring_epoch: Gauge<u64, AtomicU64>,
    /// Rounds that linearizable operations needed.
    pub(crate) lin_rounds: Histogram,
    /// Rounds beaten by another proposer.
    pub(crate) lin_contention: Counter,
    /// Rounds that absorbed eventual versions into a Paxos register.
    pub(crate) lin_absorptions: Counter,
    /// Rounds at a prepared ballot, which need no first phase.
    pub(crate) lin_sticky: Counter,
    /// Keys that were left undecided and finished here.
    pub(crate) lin_finished: Counter,
    pub(crate) transactions_settled: Counter,
    lin_undecided: Gauge,
    /// Times that two states came with one ballot. Never, unless a proposer is broken.
    pub(crate) ballots_used_twice: Counter,
    /// Hints delivered from here.
    pub(crate) hints_replayed: Counter,
    pub(crate) keys_pulled: Counter,
    pub(crate) records_scanned: Counter,
    pub(crate) keys_purged: Counter,
    pub(crate) keys_deleted: Gauge,
    pub(crate) watches: Gauge,
    writes_fenced: Counter,
    /// Messages to peers.
    pub(crate) messages: Counter,
    /// The number of replica requests in the messages to peers.
    pub(crate) replica_requests: Counter,
    /// Client requests refused because the node had too many.
    pub(crate) overloaded: Counter,
    /// Answers replaced by a refusal because their reader is too slow.
    pub(crate) answers_refused: Counter,
    /// Bytes of large answers that wait for their reader: a part of `connection_bytes`.
    pub(crate) unsent_answer_bytes: Gauge,
    /// Bytes that requests hold.
    pub(crate) request_bytes: Gauge,
    /// Bytes that connections hold.
    pub(crate) connection_bytes: Gauge,
    connections_closed: Family<ClosedLabels, Counter>,
    /// The number of operations that had to end at once, when they should have continued after their answer.
    pub(crate) cut_short: Counter,
    /// Retries of blind writes whose earlier attempts no majority remembered.
    pub(crate) writes_retried_unsure: Counter,
    /// The number of calls that carried a batch of writes.
    pub(crate) batches: Counter,
    pub(crate) access: admission::AccessMetrics,
    /// Client requests being worked on.
    pub(crate) in_flight: Gauge,
}

impl Metrics {
    /// The series of all named levels and of `levels` start at zero, so that alert rules never meet a missing series.
    /// The store fills `commit_durations`.
    pub(crate) fn new(levels: impl Iterator<Item = Level>, commit_durations: Histogram) -> Self {
        let mut metrics = Self {
            monitor: Default::default(),
            staleness: Default::default(),
            registry: Registry::with_prefix("quorate"),
            durations: Family::new_with_constructor(|| Histogram::new(DURATION_BOUNDS)),
            requests: Family::default(),
            request_series: series::SeriesCache::new(),
            unknown: Family::default(),
            failed: Family::default(),
            repairs: Family::default(),
            stale: Family::default(),
            conflicts: Family::default(),
            scanned: Family::default(),
            bounded_reads: Family::default(),
            large_collections: Counter::default(),
            peer_up: Family::default(),
            hints_stored: Family::default(),
            hints_dropped: Family::default(),
            hints_pending: Family::default(),
            properties: PROPERTIES.iter().map(|property| (property.name, Gauge::default())).collect(),
            damaged_files: Gauge::default(),
            disk: disk::Disk::default(),
            pages: pages::Pages::default(),
            redis: redis::RedisMetrics::new(),
            fsyncs: Counter::default(),
            commits: Counter::default(),
            commit_durations,
            peer_messages: Family::default(),
            peer_delays: Family::new_with_constructor(times::histogram),
            ring_epoch: Gauge::default(),
            lin_rounds: Histogram::new(ROUND_BOUNDS),
            lin_contention: Counter::default(),
            lin_absorptions: Counter::default(),
            lin_sticky: Counter::default(),
            lin_finished: Counter::default(),
            transactions_settled: Counter::default(),
            lin_undecided: Gauge::default(),
            ballots_used_twice: Counter::default(),
            hints_replayed: Counter::default(),
            keys_pulled: Counter::default(),
            records_scanned: Counter::default(),
            keys_purged: Counter::default(),
            keys_deleted: Gauge::default(),
            watches: Gauge::default(),
            writes_fenced: Counter::default(),
            messages: Counter::default(),
            replica_requests: Counter::default(),
            overloaded: Counter::default(),
            answers_refused: Counter::default(),
            unsent_answer_bytes: Gauge::default(),
            request_bytes: Gauge::default(),
            connection_bytes: Gauge::default(),
            connections_closed: Family::default(),
            cut_short: Counter::default(),
            writes_retried_unsure: Counter::default(),
            batches: Counter::default(),
            access: admission::AccessMetrics::default(),
            in_flight: Gauge::default(),
        };
        metrics.register();
        for level in levels.chain(LEVELS.iter().filter_map(|(name, _)| name.parse().ok())).collect::<BTreeSet<_>>() {
            metrics.begin_at_zero(level);
        }
        metrics.start_series();
        metrics
    }

    fn start_series(&self) {
        for reason in [Dropped::Full, Dropped::Expired, Dropped::Refused] {
            drop(self.hints_dropped.get_or_create(&DroppedLabels { reason }));
        }
        for reason in [WhyClosed::Place, WhyClosed::Memory, WhyClosed::Full] {
            drop(self.connections_closed.get_or_create(&ClosedLabels { reason }));
        }
        for kind in [MessageKind::Request, MessageKind::Reply, MessageKind::Cancel, MessageKind::Heartbeat] {
            drop(self.peer_messages.get_or_create(&MessageLabels { kind }));
        }
    }

    fn register(&mut self) {
        let r = &mut self.registry;
        r.register("request_duration_seconds", "Time from a request's arrival to its answer", self.durations.clone());
        r.register("requests", "Requests answered", self.requests.clone());
        r.register("outcome_unknown", "Requests answered with an unknown outcome", self.unknown.clone());
        r.register(
            "read_repairs",
            "Replicas that a read brought up to date, before or behind its answer",
            self.repairs.clone(),
        );
        r.register("stale_replies", "Replicas that answered a read with less than others", self.stale.clone());
        r.register("conflicts", "Reads that found siblings", self.conflicts.clone());
        r.register("large_collections", "Changes that left a collection of 64 KiB", self.large_collections.clone());
        r.register("bounded_reads", "Reads at within:T: local, or why not", self.bounded_reads.clone());
        r.register("keys_scanned", "Keys that scans have found", self.scanned.clone());
        r.register("records_scanned", "Records that this replica has read for scans", self.records_scanned.clone());
        r.register(
            "hints_stored",
            "Hints kept here for other nodes, by the level of their write",
            self.hints_stored.clone(),
        );
        r.register("hints_replayed", "Hints delivered from here", self.hints_replayed.clone());
        r.register("hints_dropped", "Hints not kept, or given up", self.hints_dropped.clone());
        r.register("hints_pending", "Hints kept here, by whom they are for", self.hints_pending.clone());
        self.access.register(r);
        self.register_paxos();
        self.register_keys();
        self.register_node();
    }

    fn register_node(&mut self) {
        let r = &mut self.registry;
        r.register("peer_up", "Whether another node answers", self.peer_up.clone());
        r.register("ring_epoch", "The ring epoch in force", self.ring_epoch.clone());
        r.register("messages", "Messages of replica requests sent to other nodes", self.messages.clone());
        r.register(
            "peer_messages",
            "Messages sent to other nodes, one for each frame, by what they are",
            self.peer_messages.clone(),
        );
        r.register(
            "peer_delay_seconds",
            "Time a heartbeat took to another node and its answer back, estimated: the fastest of each direction count \
             as equally fast",
            self.peer_delays.clone(),
        );
        r.register("replica_requests", "Replica requests in messages to other nodes", self.replica_requests.clone());
        r.register("overloaded", "Requests refused at the limit of requests in flight", self.overloaded.clone());
        r.register(
            "answers_refused",
            "Answers replaced by a refusal: too many bytes waited for their reader",
            self.answers_refused.clone(),
        );
        r.register(
            "unsent_answer_bytes",
            "Bytes of large answers that wait for a Rust client or another node to read them",
            self.unsent_answer_bytes.clone(),
        );
        r.register("request_bytes", "Bytes of large values that requests under way hold", self.request_bytes.clone());
        r.register(
            "connection_bytes",
            "Bytes of large requests that have not arrived whole and of large answers that wait for their reader",
            self.connection_bytes.clone(),
        );
        r.register(
            "connections_closed",
            "Connections closed or refused: others needed the place, the memory, or all clients were busy",
            self.connections_closed.clone(),
        );
        r.register(
            "cut_short",
            "Operations ended at once that should have gone on behind their answer",
            self.cut_short.clone(),
        );
        r.register(
            "writes_retried_unsure",
            "Retried blind writes whose earlier attempts no majority remembered",
            self.writes_retried_unsure.clone(),
        );
        r.register(
            "batches",
            "Calls of clients that brought many writes; each counts as a request too",
            self.batches.clone(),
        );
        r.register("requests_in_flight", "Client requests being worked on", self.in_flight.clone());
        r.register("damaged_files", "Damaged table files that are not replaced yet", self.damaged_files.clone());
        self.disk.register(r);
        self.pages.register(r);
        self.redis.register(r);
        r.register("fsyncs", "Synced group commits since the start", self.fsyncs.clone());
        r.register("commits", "Records and hints committed since the start", self.commits.clone());
        r.register(
            "commit_duration_seconds",
            "Time from a record's entry into the commit queue until it is durable and its writer told so",
            self.commit_durations.clone(),
        );
        for ((name, gauge), property) in self.properties.iter().zip(&PROPERTIES) {
            r.register(format!("rocksdb_{name}"), property.help, gauge.clone());
        }
    }

    fn register_keys(&mut self) {
        let r = &mut self.registry;
        r.register("keys_pulled", "Records taken from peers that had newer ones", self.keys_pulled.clone());
        r.register(
            "keys_purged",
            "Records of deleted keys removed, because all replicas had seen that",
            self.keys_purged.clone(),
        );
        r.register("keys_deleted", "Deleted keys that still have a record here", self.keys_deleted.clone());
        r.register("requests_failed", "Requests that failed through no mistake of their client", self.failed.clone());
        r.register("watches", "Watches that wait here for keys to change", self.watches.clone());
        r.register(
            "writes_fenced",
            "Writes refused because their holder had lost its lock",
            self.writes_fenced.clone(),
        );
    }

    fn register_paxos(&mut self) {
        let r = &mut self.registry;
        r.register(
            "lin_rounds",
            "Rounds that a linearizable operation needed; 0 if it was answered without one",
            self.lin_rounds.clone(),
        );
        r.register("lin_contention", "Rounds beaten by a proposer on another node", self.lin_contention.clone());
        r.register("lin_absorptions", "Rounds that took eventual versions into a chain", self.lin_absorptions.clone());
        r.register("lin_sticky_rounds", "Rounds at a prepared ballot", self.lin_sticky.clone());
        r.register(
            "lin_undecided",
            "Keys with an accepted state that is not known to be chosen, or that a transaction holds",
            self.lin_undecided.clone(),
        );
        r.register(
            "lin_finished",
            "Keys that a dead coordinator left undecided and that were finished here",
            self.lin_finished.clone(),
        );
        r.register(
            "transactions_settled",
            "Times that this node has polled the keys of a transaction, which held up others or was left behind",
            self.transactions_settled.clone(),
        );
        r.register(
            "ballots_used_twice",
            "Times that two states came with one ballot: a proposer is broken",
            self.ballots_used_twice.clone(),
        );
    }

    fn begin_at_zero(&self, base: Level) {
        let (is_read, level) = (base != Level::Any, LevelLabel::of(base));
        drop(self.hints_stored.get_or_create(&LevelLabels { level }));
        drop(self.failed.get_or_create(&LevelLabels { level }));
        drop(self.unknown.get_or_create(&LevelLabels { level }));
        let ops: &[Op] = match base {
            Level::Any => &[Op::Put, Op::Delete, Op::Modify],
            Level::Linearizable => &[Op::Get, Op::Scan, Op::Put, Op::Delete, Op::Cas, Op::Modify, Op::Commit],
            _ => &[Op::Get, Op::Scan, Op::Put, Op::Delete, Op::Modify],
        };
        for op in ops.iter().copied().map(OpLabel) {
            for outcome in op.endings() {
                drop(self.requests.get_or_create(&RequestLabels { op, level, outcome: *outcome }));
            }
        }
        if is_read {
            drop(self.stale.get_or_create(&LevelLabels { level }));
            drop(self.conflicts.get_or_create(&LevelLabels { level }));
            drop(self.scanned.get_or_create(&LevelLabels { level }));
            for kind in [RepairKind::Blocking, RepairKind::Background] {
                drop(self.repairs.get_or_create(&RepairLabels { kind, level }));
            }
        }
    }

    /// Counts an answered request, and records its duration.
    pub(crate) fn answered(&self, op: Op, level: Level, ending: Ending<'_>, took: Duration) {
        let ended = Ended::of(ending);
        if let Ending::Failed(Failure { reason: Reason::Inapplicable { why: Inapplicable::LockLost }, .. }) = ending {
            self.writes_fenced.inc();
        }
        let labels = RequestLabels { op: OpLabel(op), level: LevelLabel::of(level), outcome: ended };
        let find = || (self.durations.get_or_create_owned(&labels), self.requests.get_or_create_owned(&labels));
        self.request_series.record(&labels, find, |(durations, requests)| {
            durations.observe(took.as_secs_f64());
            requests.inc();
        });
        if let Ending::Failed(Failure { reason, .. }) = ending
            && (ended == Ended::Unknown || (reason.is_retryable() && !matches!(reason, Reason::OverQuota { .. })))
        {
            self.failed.get_or_create(&LevelLabels { level: labels.level }).inc();
        }
        if ended == Ended::Unknown {
            self.unknown.get_or_create(&LevelLabels { level: LevelLabel::of(level) }).inc();
        }
    }

    /// A read brought a replica up to date.
    pub(crate) fn repaired(&self, level: Level, kind: RepairKind) {
        self.repairs.get_or_create(&RepairLabels { kind, level: LevelLabel::of(level) }).inc();
    }

    /// A read found a replica stale.
    pub(crate) fn stale(&self, level: Level) {
        self.stale.get_or_create(&LevelLabels { level: LevelLabel::of(level) }).inc();
    }

    /// Counts a read that found siblings.
    pub(crate) fn conflict(&self, level: Level) {
        self.conflicts.get_or_create(&LevelLabels { level: LevelLabel::of(level) }).inc();
    }

    /// Counts a change of a collection if the collection, now of this size, is large. Each change writes the whole
    /// collection.
    pub(crate) fn collection_left(&self, bytes: usize) {
        if bytes >= 64 * 1024 {
            self.large_collections.inc();
        }
    }

    /// Counts the keys of one page of a scan.
    pub(crate) fn scanned(&self, level: Level, keys: usize) {
        self.scanned.get_or_create(&LevelLabels { level: LevelLabel::of(level) }).inc_by(keys as u64);
    }

    /// Counts a hint, of a write at `level`, that is on its way to the store.
    pub(crate) fn hint_stored(&self, level: Level) {
        self.hints_stored.get_or_create(&LevelLabels { level: LevelLabel::of(level) }).inc();
    }

    /// Counts hints that the node refused or discarded.
    pub(crate) fn hints_dropped(&self, reason: Dropped, count: u64) {
        self.hints_dropped.get_or_create(&DroppedLabels { reason }).inc_by(count);
    }

    /// The node closed or refused an incoming connection.
    pub(crate) fn connection_closed(&self, reason: WhyClosed) {
        self.connections_closed.get_or_create(&ClosedLabels { reason }).inc();
    }

    /// Counts messages of one kind to other nodes.
    pub(crate) fn peer_messages(&self, kind: MessageKind) -> Counter {
        self.peer_messages.get_or_create_owned(&MessageLabels { kind })
    }

    /// A heartbeat to a peer was answered.
    pub(crate) fn peer_delays(&self, peer: NodeId, delays: Delays) {
        for (direction, delay) in [(Way::Out, delays.out), (Way::Back, delays.back)] {
            self.peer_delays
                .get_or_create(&DelayLabels { peer: peer.to_string(), direction })
                .observe(delay.as_secs_f64());
        }
    }

    /// Updates the metrics that are sampled rather than counted.
    pub(crate) fn refresh(
        &self,
        store: &Store,
        epoch: u64,
        undecided: usize,
        peers: impl Iterator<Item = (NodeId, bool)>,
    ) {
        let counters = store.counters();
        self.damaged_files.set(i64::try_from(store.damaged_files().len()).unwrap_or(i64::MAX));
        self.disk.refresh(store);
        self.pages.refresh(counters);
        self.fsyncs.inner().store(counters.fsyncs, Ordering::Relaxed);
        self.commits.inner().store(counters.writes, Ordering::Relaxed);
        self.ring_epoch.set(epoch);
        self.lin_undecided.set(i64::try_from(undecided).unwrap_or(i64::MAX));
        self.keys_deleted.set(i64::try_from(store.with_trees(MerkleTrees::all_deleted)).unwrap_or(i64::MAX));
        let mut hints = store.hint_loads();
        self.peer_up.clear();
        for (node, up) in peers {
            self.peer_up.get_or_create(&PeerLabels { peer: node.to_string() }).set(i64::from(up));
            hints.entry(node).or_default();
        }
        // This removes the series of former members that have no hints left.
        self.hints_pending.clear();
        for (node, stats) in hints {
            let pending = i64::try_from(stats.count).unwrap_or(i64::MAX);
            self.hints_pending.get_or_create(&PeerLabels { peer: node.to_string() }).set(pending);
        }
        for ((_, gauge), (_, value)) in self.properties.iter().zip(store.properties()) {
            gauge.set(value);
        }
    }

    /// Renders all metrics in Prometheus' text format.
    pub(crate) fn render(&self, peers: &[PeerStatus], partitions: &[PartitionStatus], valid_s: Option<i64>) -> String {
        let (mut text, mut changing) = (String::new(), repair::registry(peers, partitions));
        valid_s.into_iter().for_each(|seconds| admission::register_validity(&mut changing, seconds));
        encode_registry(&mut text, &changing)
            .and_then(|()| encode(&mut text, &self.registry))
            .expect("writing to a string does not fail");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_that_alerts_look_at_is_there_before_it_happens() {
        let text = Metrics::new([Level::Counts { r: 2, w: 1 }].into_iter(), times::histogram()).render(&[], &[], None);
        for sample in [
            "quorate_outcome_unknown_total{level=\"any\"} 0",
            "quorate_outcome_unknown_total{level=\"r2w1\"} 0",
            "quorate_requests_total{op=\"put\",level=\"quorum\",outcome=\"unknown\"} 0",
            "quorate_read_repairs_total{kind=\"background\",level=\"one\"} 0",
            "quorate_stale_replies_total{level=\"all\"} 0",
            "quorate_conflicts_total{level=\"one\"} 0",
            "quorate_keys_scanned_total{level=\"quorum\"} 0",
            "quorate_hints_stored_total{level=\"quorum\"} 0",
            "quorate_hints_dropped_total{reason=\"expired\"} 0",
            "quorate_requests_total{op=\"cas\",level=\"linearizable\",outcome=\"conflict\"} 0",
            "quorate_lin_contention_total 0",
            "quorate_lin_rounds_count 0",
            "quorate_ballots_used_twice_total 0",
            "quorate_damaged_files 0",
            "quorate_fsyncs_total 0",
            "quorate_commits_total 0",
            "quorate_commit_duration_seconds_count 0",
            "quorate_peer_messages_total{kind=\"heartbeat\"} 0",
        ] {
            assert!(text.lines().any(|line| line == sample), "{sample} is missing in\n{text}");
        }
        assert!(!text.contains("op=\"get\",level=\"any\""), "there are no reads at any");
    }
}

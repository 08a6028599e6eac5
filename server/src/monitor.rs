//! The slow log and the top keys: what this node remembers of the requests that it has coordinated.
//!
//! **Promise.** The monitor keeps no values, and shows a key only to a caller who may read that key. The monitor's
//! memory is bounded.
//!
//! A request that is fast, small and not sampled takes no lock here.

mod top;

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::env::{Detail, Ending, Op};
use quorate_node::replica::disk_latency;
use quorate_protocol::admission::users::{Principal, Right};
use quorate_protocol::api::failure::{Micros, ReplicaStatus};
use quorate_protocol::{BucketId, Level, Siblings, Tick};
use quorate_rpc::activity::{Activity, ShownKey, SlowRequest};

use self::top::Top;
use crate::clock::micros;
use crate::metrics::labels::{Ended, OpLabel};
use crate::node::Server;
use crate::trace::Scope;

/// The number of requests at the start of each second that are all sampled. After those, one in [`SAMPLE_EVERY`] is
/// sampled.
const SAMPLED_FIRST: i64 = 32;
const SAMPLE_EVERY: u64 = 32;

/// A write of this size is always noted.
const LARGE_BYTES: usize = 16 << 10;

/// Seconds after which the per-key figures are reset. A report covers one to two of these periods.
const RATES_PERIOD_S: u64 = 15;
const SIBLINGS_PERIOD_S: u64 = 5 * 60;
const SIZES_PERIOD_S: u64 = 60 * 60;

/// The number of seconds that the mean time of syncs covers.
const SYNCS_S: usize = 15;

#[derive(Default)]
pub(crate) struct Monitor {
    pub(crate) slow_after: AtomicU64,
    pub(crate) by_bucket: AtomicBool,
    slow_max: AtomicUsize,
    /// The slow log, newest request first.
    pub(crate) slow: Mutex<VecDeque<SlowRequest>>,
    first_left: AtomicI64,
    keys: Mutex<Keys>,
    /// For each recent second: the number of durable writes so far, and their total time in seconds.
    syncs: Mutex<VecDeque<(u64, f64)>>,
}

struct Keys {
    hot: Top,
    contended: Top,
    large: Top,
    siblings: Top,
}

impl Default for Keys {
    fn default() -> Self {
        let [hot, contended] = [RATES_PERIOD_S; 2].map(|period| Top::new(u64::saturating_add, period));
        Self {
            hot,
            contended,
            large: Top::new(u64::max, SIZES_PERIOD_S),
            siblings: Top::new(u64::max, SIBLINGS_PERIOD_S),
        }
    }
}

/// A request that has ended.
#[derive(Clone, Copy)]
pub(crate) struct Answered<'a> {
    pub(crate) op: Op,
    pub(crate) level: Level,
    pub(crate) begun: Tick,
    pub(crate) micros: u64,
    pub(crate) ending: Ending<'a>,
    pub(crate) detail: &'a Detail<'a>,
}

impl Answered<'_> {
    /// Describes the phases in which the request spent its time.
    pub(crate) fn phases(&self) -> String {
        let (Detail { receipt, transaction, forwarded_to, .. }, mut phases) = (self.detail, Vec::new());
        let queued = transaction.map(|(_, admitted)| admitted.since(self.begun));
        let queued = queued.or(receipt.map(|it| self.micros.saturating_sub(it.micros))).unwrap_or(0);
        if let Some(replica) = forwarded_to {
            // The receipt has the times from that replica to the others. Its own slow links would make them look slow.
            return match receipt {
                Some(it) => {
                    format!("forwarded to {replica}: {} on the way, {} there", Micros(queued), Micros(it.micros))
                }
                None => format!("forwarded to {replica}: {} until it failed", Micros(self.micros)),
            };
        }
        phases.extend((queued > self.micros / 10).then(|| format!("queued {}", Micros(queued))));
        let rest = Micros(self.micros.saturating_sub(queued));
        phases.extend(transaction.map(|(it, _)| format!("votes of {} keys {rest}", it.keys.count())));
        phases.extend(receipt.filter(|it| it.rounds > 0).map(|it| format!("Paxos rounds: {}", it.rounds)));
        let replicas = if let Ending::Failed(failure) = self.ending {
            Some(&failure.replicas)
        } else {
            receipt.map(|it| &it.replicas)
        };
        phases.extend(
            replicas.into_iter().flatten().filter(|it| it.status != ReplicaStatus::NotAsked).map(ToString::to_string),
        );
        phases.join("; ")
    }
}

impl Monitor {
    pub(crate) fn configure(&self, config: &quorate_config::Monitor) {
        self.slow_after.store(micros(config.slow_after), Relaxed);
        self.by_bucket.store(config.metrics_by_bucket, Relaxed);
        self.slow_max.store(config.slow_entries, Relaxed);
        self.slow.lock().truncate(config.slow_entries);
    }

    /// Counts a request for the top keys, if it is sampled or stands out.
    #[inline]
    pub(crate) fn sample(&self, Answered { op, begun, micros, ending, detail, .. }: &Answered<'_>) {
        let is_first = self.first_left.load(Relaxed) > 0 && self.first_left.fetch_sub(1, Relaxed) > 0;
        // Draw the sample from the request's timing, which is random enough and has been read already.
        let is_drawn = (begun.0 ^ micros << 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) < u64::MAX / SAMPLE_EVERY;
        let weight = if is_first { 1 } else { SAMPLE_EVERY * u64::from(is_drawn) };
        let conflicts = u64::from(matches!(ending, Ending::Conflict))
            + detail.receipt.map_or(0, |it| it.rounds.saturating_sub(1).into());
        let has_siblings = detail.found.is_some_and(|it| it.live_count() > 1 && it.is_plain());
        if *op != Op::Scan && (weight > 0 || conflicts > 0 || has_siblings || detail.bytes >= LARGE_BYTES) {
            self.note(detail, (weight, conflicts), matches!(ending, Ending::Ok).then_some(*op));
        }
    }

    /// Counts, for the hot keys, gateway commands that have shared another command's request. This is called once for a
    /// key of that request, not for each command, so taking the lock is cheap enough.
    pub(crate) fn count_shared(&self, keyspace: BucketId, key: &[u8], commands: u64) {
        self.keys.lock().hot.note(keyspace, key, commands);
    }

    #[cold]
    fn note(
        &self,
        &Detail { keyspace, key, found, bytes, transaction, .. }: &Detail<'_>,
        (weight, conflicts): (u64, u64),
        done: Option<Op>,
    ) {
        let Keys { hot, contended, large, siblings } = &mut *self.keys.lock();
        let values = |it: &Siblings| {
            it.live().filter_map(|(_, it)| it.value()).fold((0, 0), |sum, it| (sum.0 + 1, sum.1 + it.len()))
        };
        let (count, bytes) =
            found.map_or((0, bytes), |it| if it.is_plain() { values(it) } else { (1, it.collection_bytes()) });
        if matches!(done, Some(Op::Get | Op::Delete)) {
            large.forget(keyspace, key);
            siblings.forget(keyspace, key);
        }
        let others = transaction.filter(|_| weight > 0).into_iter().flat_map(|(it, _)| it.keys.iter());
        others
            .filter(|it| (it.bucket, &it.key[..]) != (keyspace, key))
            .for_each(|it| hot.note(it.bucket, &it.key, weight));
        let bytes = done.map_or(0, |_| bytes as u64);
        for (top, figure, least) in
            [(hot, weight, 1), (contended, conflicts, 1), (large, bytes, 1), (siblings, count, 2)]
        {
            if figure >= least {
                top.note(keyspace, key, figure);
            }
        }
    }
}

impl Server {
    /// Ages the figures, as long as the node runs.
    pub(crate) async fn keep_monitoring(&self) {
        let monitor = &self.node.env.monitor;
        loop {
            monitor.first_left.store(SAMPLED_FIRST, Relaxed);
            monitor.syncs.lock().truncate(SYNCS_S);
            monitor.syncs.lock().push_front(self.store.commit_durations().total());
            tokio::time::sleep(Duration::from_secs(1)).await;
            let Keys { hot, contended, large, siblings } = &mut *monitor.keys.lock();
            [hot, contended, large, siblings].into_iter().for_each(Top::tick);
        }
    }

    #[cold]
    pub(crate) fn note_slow(&self, answered: &Answered<'_>) {
        let (Answered { op, level, micros, ending, detail, .. }, Scope { asker, span }) = (*answered, Scope::current());
        let Some(key) = self.shown_key(detail.keyspace, Bytes::copy_from_slice(detail.key)) else { return };
        self.log_slow(SlowRequest {
            id: 0,
            at_ms: 0,
            micros,
            request: OpLabel(op).name().into(),
            key,
            user: asker.and_then(|it| it.principal.user_name().map(ToString::to_string)),
            from: None,
            level: level.to_string(),
            outcome: Ended::of(ending).name().into(),
            phases: answered.phases(),
            trace: span.map(|it| it.ids.trace),
        });
    }

    /// Gives an entry its id and its time, and adds the entry to the slow log.
    pub(crate) fn log_slow(&self, entry: SlowRequest) {
        let (monitor, at_ms) = (&self.node.env.monitor, self.node.now_ms());
        let mut slow = monitor.slow.lock();
        slow.push_front(SlowRequest { id: self.metrics.monitor.slow.inc(), at_ms, ..entry });
        slow.truncate(monitor.slow_max.load(Relaxed));
    }

    fn shown_key(&self, keyspace: BucketId, name: Bytes) -> Option<ShownKey> {
        Some(ShownKey { bucket: self.node.layout().bucket_in(keyspace)?.name.clone(), name: Some(name) })
    }

    /// Returns the recorded activity, as far as `caller` may see it.
    pub(crate) fn activity(&self, caller: &Principal) -> Activity {
        let (monitor, layout, now_s) = (&self.node.env.monitor, self.node.layout(), self.now_s());
        let may = |need: (Right, Option<&_>, &[u8])| {
            self.node.check_trust(caller).is_ok() && caller.may(&layout, now_s, need).is_ok()
        };
        let hide = |ShownKey { bucket, name }| ShownKey {
            name: name.filter(|name| may((Right::Read, Some(&bucket), name))),
            bucket,
        };
        let (is_admin, own) = (may((Right::Admin, None, b"")), caller.user_name().map(ToString::to_string));
        let slow = monitor.slow.lock().clone();
        let slow = slow.into_iter().map(|it| {
            let (user, from) = if is_admin || it.user == own { (it.user, it.from) } else { (None, None) };
            SlowRequest { key: hide(it.key), user, from, ..it }
        });
        let ranked = {
            let Keys { hot, contended, large, siblings } = &*monitor.keys.lock();
            [(hot, hot.seconds()), (contended, hot.seconds()), (large, 1), (siblings, 1)]
                .map(|(top, per)| (top.ranked(), per))
        };
        let [hot, contended, large, siblings] = ranked.map(|(keys, per)| {
            let shown =
                |((keyspace, name), figure)| Some((hide(self.shown_key(keyspace, name)?), figure as f64 / per as f64));
            keys.into_iter().filter_map(shown).collect()
        });
        let (then, now) =
            (monitor.syncs.lock().back().copied().unwrap_or_default(), self.store.commit_durations().total());
        let sync_micros = (((now.1 - then.1) * 1e6) as u64).checked_div(now.0 - then.0);
        let (slow_after, read_micros) = (monitor.slow_after.load(Relaxed), disk_latency::own(&self.node));
        Activity { slow: slow.collect(), slow_after, hot, contended, large, siblings, sync_micros, read_micros }
    }
}

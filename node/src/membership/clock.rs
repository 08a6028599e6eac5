//! Cluster clock: the time of day, for stamps of versions, expiry and the age of hints.
//!
//! **Promise.** One wrong clock among several members changes nothing: a node goes by the time that most of them show.
//! Nothing is stored, so a wrong time does not survive a restart.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use arc_swap::ArcSwap;
use quorate_protocol::version::hlc::{AHEAD_MS_MAX, Hlc, HybridClock, MajorityTime, TimeEstimate};
use quorate_protocol::{Defect, Options, Siblings, Tick};
use quorate_ring::NodeId;

use crate::task::{lock, update};
use crate::{Env, Node};

/// The longest time that a peer's clock reading may take to arrive. An older reading is too imprecise, and is ignored.
const AGE_MICROS_MAX: u64 = AHEAD_MS_MAX * 1_000 / 2;

/// The readings of a machine's clocks at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The monotonic clock.
    pub tick: Tick,
    /// The wall clock, in microseconds since 1970. It may be wrong, and jump.
    pub wall_micros: u64,
}

impl Moment {
    /// The wall clock, in milliseconds since 1970.
    #[must_use]
    pub fn wall_ms(self) -> u64 {
        self.wall_micros / 1_000
    }
}

/// This node's estimate of the time of day. Only heartbeats take a lock.
#[derive(Debug, Default)]
pub struct ClusterClock {
    options: Options,
    /// The state of the [`HybridClock`].
    highest: AtomicU64,
    readings: Mutex<Readings>,
    estimate: ArcSwap<TimeEstimate>,
}

#[derive(Debug, Default)]
struct Readings {
    majority: MajorityTime,
    /// Former members, whose last heartbeats may still arrive.
    former: BTreeSet<NodeId>,
    /// This machine's clock disagrees with the majority, and `hear` has reported that.
    is_off: bool,
}

impl ClusterClock {
    /// A clock with no readings from peers yet.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options, ..Self::default() }
    }

    /// Milliseconds since 1970, by the clocks of most members.
    #[must_use]
    pub fn now_ms(&self, now: Moment) -> u64 {
        self.estimate.load().now_ms(now.tick, now.wall_ms())
    }

    /// A lower bound of the time of day, by the known clocks. A value that expires by then has surely expired.
    #[must_use]
    pub fn earliest_ms(&self, now: Moment) -> u64 {
        self.estimate.load().bounds_ms(now.tick, now.wall_ms()).0
    }

    /// An upper bound of the time of day. A lifetime counted from it does not end early.
    #[must_use]
    pub fn latest_ms(&self, now: Moment) -> u64 {
        self.estimate.load().bounds_ms(now.tick, now.wall_ms()).1
    }

    /// Notes that a peer's wall clock read `shown_ms`, at most `age_micros` ago. When this machine's clock begins to
    /// disagree with the majority, returns how many milliseconds this machine's clock is ahead.
    pub fn hear(&self, peer: NodeId, shown_ms: u64, age_micros: u64, now: Moment) -> Option<i64> {
        let Readings { majority, former, is_off: was_off } = &mut *lock(&self.readings);
        if age_micros > AGE_MICROS_MAX || former.contains(&peer) {
            return None;
        }
        let age_micros = if self.options.has(Defect::HeartbeatAgeIgnored) { 0 } else { age_micros };
        majority.hear(peer, shown_ms, age_micros, now.tick);
        self.estimate.store(majority.estimate().into());
        let ahead_ms = now.wall_ms().cast_signed().saturating_sub(self.now_ms(now).cast_signed());
        let is_off = ahead_ms.unsigned_abs() > AHEAD_MS_MAX;
        let was_off = std::mem::replace(was_off, is_off);
        (is_off && !was_off).then_some(ahead_ms)
    }

    /// Drops the clocks of former members. No reading would ever correct them.
    pub(crate) fn forget(&self, is_former: impl Fn(NodeId) -> bool) {
        let Readings { majority, former, .. } = &mut *lock(&self.readings);
        former.extend(majority.heard());
        former.retain(|node| is_former(*node));
        former.iter().for_each(|node| majority.forget(*node));
        self.estimate.store(majority.estimate().into());
    }

    /// Returns the next timestamp of the hybrid logical clock.
    pub fn stamp(&self, now: Moment) -> Hlc {
        let now_ms = self.now_ms(now);
        self.update(|hybrid| hybrid.tick(now_ms, now.wall_micros % 1_000, self.options))
    }

    /// Advances the hybrid clock to the stamps of received versions, except those that are too far ahead.
    pub fn follow(&self, sent: &Siblings, now: impl Fn() -> Moment) {
        for hlc in sent.stamps() {
            self.update(|hybrid| hybrid.observe_past(hlc) || hybrid.observe(hlc, self.now_ms(now())).is_ok());
        }
    }

    fn update<T>(&self, change: impl Fn(&mut HybridClock) -> T) -> T {
        update(&self.highest, |highest| {
            let mut hybrid = HybridClock { highest: Hlc(highest) };
            (change(&mut hybrid), hybrid.highest.0)
        })
    }
}

impl<E: Env> Node<E> {
    /// The cluster clock, which heartbeats feed.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// The earliest and latest time of day, for clients. This machine's clock alone counts only in a cluster of one.
    pub fn time_bounds(&self) -> Option<(u64, u64)> {
        self.time_bounds_at(self.moment())
    }

    /// [`Node::time_bounds`] when this machine's clocks show `now`.
    pub fn time_bounds_at(&self, now: Moment) -> Option<(u64, u64)> {
        let estimate = **self.clock.estimate.load();
        (estimate != TimeEstimate::Unheard || self.layout().members().len() == 1)
            .then(|| estimate.bounds_ms(now.tick, now.wall_ms()))
    }

    /// Reads this machine's clocks.
    pub fn moment(&self) -> Moment {
        self.moment_at(self.now())
    }

    /// Reads the wall clock, and pairs the reading with a `tick` that the caller has just read.
    pub(crate) fn moment_at(&self, tick: Tick) -> Moment {
        Moment { tick, wall_micros: self.env.wall_micros() }
    }

    /// [`ClusterClock::now_ms`] at this moment.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms(self.moment())
    }

    /// [`ClusterClock::earliest_ms`] at this moment.
    pub fn earliest_ms(&self) -> u64 {
        self.clock.earliest_ms(self.moment())
    }

    /// [`ClusterClock::latest_ms`] at this moment.
    pub fn latest_ms(&self) -> u64 {
        self.clock.latest_ms(self.moment())
    }

    /// [`ClusterClock::stamp`] at this moment.
    pub fn stamp(&self) -> Hlc {
        self.clock.stamp(self.moment())
    }
}

//! This machine's clocks, and the time of day as the node tells it by them.
//!
//! The wall clock can be set wrong on purpose (the `skew` fault); ticks cannot. They follow the runtime's clock, as all
//! timers do, so a runtime with a clock of its own has the whole node on it, but for the wall clock.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use quorate_node::membership::clock::Moment;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Options, Siblings, Tick};
use quorate_ring::NodeId;
use quorate_rpc::kv::TimeBounds;
use tokio::time::Instant;

/// All clocks of one node.
#[derive(Debug)]
pub(crate) struct Clock {
    start: Instant,
    skew_ms: AtomicI64,
    time: Mutex<quorate_node::membership::clock::Clock>,
}

impl Clock {
    /// Clocks that begin now, the wall clock being wrong by `skew_ms`.
    pub(crate) fn start(skew_ms: i64, options: Options) -> Self {
        let time = Mutex::new(quorate_node::membership::clock::Clock::new(options));
        Self { start: Instant::now(), skew_ms: AtomicI64::new(skew_ms), time }
    }

    /// Ticks that are ahead of what they would be by so much.
    #[cfg(test)]
    pub(crate) fn set_ahead(&mut self, ahead: Duration) {
        self.start -= ahead;
    }

    /// The current tick.
    pub(crate) fn tick(&self) -> Tick {
        Tick(u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// The instant of a tick, for timers.
    pub(crate) fn instant(&self, tick: Tick) -> Instant {
        self.start + Duration::from_micros(tick.0.min(u64::from(u32::MAX) * 1_000_000))
    }

    /// Milliseconds since 1970, by the clocks of most members.
    pub(crate) fn now_ms(&self) -> u64 {
        self.time.lock().now_ms(self.moment())
    }

    /// The earliest that the time of day can be, see [`quorate_node::membership::clock::Clock::earliest_ms`].
    pub(crate) fn earliest_ms(&self) -> u64 {
        self.time.lock().earliest_ms(self.moment())
    }

    /// The latest that it can be.
    pub(crate) fn latest_ms(&self) -> u64 {
        self.time.lock().latest_ms(self.moment())
    }

    /// Both, for clients. This machine's clock alone counts only if the node `is_alone` in its cluster.
    pub(crate) fn bounds(&self, is_alone: impl FnOnce() -> bool) -> Option<TimeBounds> {
        let (time, now) = (self.time.lock(), self.moment());
        let bounds = TimeBounds { earliest_ms: time.earliest_ms(now), latest_ms: time.latest_ms(now) };
        let has_heard = time.has_heard();
        drop(time);
        (has_heard || is_alone()).then_some(bounds)
    }

    /// See [`quorate_node::membership::clock::Clock::hear`].
    pub(crate) fn hear(&self, peer: NodeId, shown_ms: u64, age_micros: u64) -> Option<i64> {
        self.time.lock().hear(peer, shown_ms, age_micros, self.moment())
    }

    /// Milliseconds since 1970 by this machine's clock, wrong by the skew.
    pub(crate) fn wall_ms(&self) -> u64 {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let true_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        true_ms.saturating_add_signed(self.skew_ms.load(Ordering::Relaxed))
    }

    /// Makes the wall clock wrong by `skew_ms`.
    pub(crate) fn set_skew(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    /// The next stamp of the node's hybrid clock.
    pub(crate) fn stamp(&self) -> Hlc {
        self.time.lock().stamp(self.moment())
    }

    /// Follows the stamps of versions that another node has sent.
    pub(crate) fn follow(&self, sent: &Siblings) {
        self.time.lock().follow(sent, self.moment());
    }

    /// What both clocks show.
    pub(crate) fn moment(&self) -> Moment {
        Moment { tick: self.tick(), wall_ms: self.wall_ms() }
    }
}

/// A time as the cores count it.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

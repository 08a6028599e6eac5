//! Checkpoints: how much of a peer's change log this replica holds, and since when. They are in memory only.
//!
//! With one, a consumer of the feed can go on at that peer. With those of a majority, the replica knows how stale it
//! can be: an acknowledged write is on a majority, so this replica or one of those peers had it.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::api::feed::LogPosition;
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::{Defect, Options};
use quorate_ring::{NodeId, RingEpoch};
use smallvec::SmallVec;

use super::PartLog;
use crate::membership::clock::Moment;
use crate::task::lock;

/// This replica durably holds all that one peer had logged of one part, up to a position.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    pub(crate) position: LogPosition,
    /// It counts only while the part has the replicas of this ring epoch.
    pub(crate) since: RingEpoch,
    /// The replica also has all that the peer had acknowledged by then.
    pub(crate) asked: Moment,
    /// Except for these keys: their newer Paxos state was undecided.
    pub(crate) exceptions: BTreeSet<Bytes>,
}

impl Checkpoint {
    /// Its age at most, in microseconds. The monotonic clock may be 1% slow, and stops while the machine is suspended.
    /// The wall clock goes on then. If that one jumps, reads only fall back to `quorum`.
    pub(crate) fn age(&self, now: Moment) -> u64 {
        let ticks = now.tick.since(self.asked.tick);
        (ticks + ticks.div_ceil(99)).max(now.wall_ms.saturating_sub(self.asked.wall_ms).saturating_mul(1_000))
    }
}

impl PartLog {
    /// Keeps a checkpoint, unless a later one has overtaken it.
    pub(crate) fn note(&self, peer: NodeId, new: Checkpoint) {
        let mut all = lock(&self.checkpoints);
        all.retain(|_, known| known.since >= new.since);
        if all.get(&peer).is_none_or(|known| (known.since, known.asked.tick) <= (new.since, new.asked.tick)) {
            all.insert(peer, new);
        }
    }

    /// How stale this intact replica can be for a key, if that is within a bound.
    pub(crate) fn staleness(
        &self,
        key: &[u8],
        placed: &Placed,
        (now, bound): (Moment, u64),
        options: Options,
    ) -> Staleness {
        let peers = if options.has(Defect::OneCheckpointEnough) { 1 } else { placed.homes.len() / 2 };
        let all = lock(&self.checkpoints);
        let age = |heeds_exceptions: bool| {
            let counts =
                |it: &&Checkpoint| it.since == placed.since && !(heeds_exceptions && it.exceptions.contains(key));
            let mut ages: SmallVec<[u64; 8]> = all.values().filter(counts).map(|it| it.age(now)).chain([0]).collect();
            ages.sort_unstable();
            ages.get(peers).copied()
        };
        match age(!options.has(Defect::ExceptionIgnored)) {
            Some(behind_micros) if behind_micros <= bound => Staleness::Local { behind_micros },
            _ if age(false).is_some_and(|age| age <= bound) => Staleness::Undecided,
            _ => Staleness::Behind { micros: age(false) },
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{BootId, Tick};

    use super::*;

    #[test]
    fn a_suspend_ages_a_checkpoint_and_a_clock_that_is_set_back_does_not_renew_it() {
        let at = |tick, wall_ms| Moment { tick: Tick(tick), wall_ms };
        let position = LogPosition { boot: BootId(1), write: 0 };
        let checkpoint = Checkpoint { position, since: RingEpoch(1), asked: at(0, 5_000), exceptions: BTreeSet::new() };
        assert_eq!([at(99, 9_000), at(99, 0)].map(|now| checkpoint.age(now)), [4_000_000, 100]);
    }
}

//! Checkpoints: how much of a peer's change log this replica holds, and since when. They are in memory only.
//!
//! With a checkpoint, a consumer of the feed can continue at that peer. With the checkpoints of a majority, the replica
//! knows how stale it can be: an acknowledged write is on a majority, so this replica or one of those peers had the
//! write.
//!
//! A key whose Paxos state is undecided, here or at the peer, is an *exception*: this replica may not show its last
//! write yet. Such a key keeps the time of an earlier checkpoint. That time advances once the replica shows the state
//! that was undecided, so a key that is changed without a pause is not left behind.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::api::feed::LogPosition;
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::paxos::{Ballot, PaxosState};
use quorate_protocol::version::siblings::Known;
use quorate_protocol::{Defect, KeyRecord, Options};
use quorate_ring::{NodeId, RingEpoch};
use smallvec::SmallVec;

use super::PartLog;
use crate::membership::clock::Moment;
use crate::task::lock;

/// A checkpoint: this replica durably holds all that one peer had logged of one part, up to a position.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    pub(crate) position: LogPosition,
    /// The checkpoint counts only while the part has the replicas of this ring epoch.
    pub(crate) since: RingEpoch,
    /// When the checkpoint was asked for. The replica shows all writes that it or the peer had acknowledged by then,
    /// except for the keys in `exceptions`.
    pub(crate) asked: Moment,
    /// The newer states that were undecided at the peer.
    pub(crate) undecided: BTreeMap<Bytes, Undecided>,
    pub(crate) exceptions: BTreeMap<Bytes, Exception>,
}

/// A Paxos state that may hold an acknowledged write.
#[derive(Clone, Debug)]
pub(crate) struct Undecided {
    ballot: Ballot,
    /// The writes that the state contains. None if a transaction is yet to add one.
    known: Option<Known>,
}

/// A checkpoint's separate record for a key that was undecided.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exception {
    /// The replica shows all that was acknowledged by then.
    shown: Option<Moment>,
    /// A later time, and an undecided state. Once the replica shows that state, it shows all that was acknowledged by
    /// that time.
    awaited: Option<(Moment, Undecided)>,
}

impl Undecided {
    pub(crate) fn new(ballot: Ballot, state: Option<&PaxosState>) -> Self {
        let known = state.filter(|state| !state.votes.has_writer()).map(|state| state.siblings.known().clone());
        Self { ballot, known }
    }
}

impl Exception {
    /// Returns the exception as it is after a checkpoint that was asked for at `asked`. `record` is what the replica
    /// shows.
    fn renewed(self, asked: Moment, state: Undecided, record: &KeyRecord) -> Self {
        match self.awaited {
            Some((at, Undecided { known: Some(known), .. })) if record.eventual.known().includes(&known) => {
                Self { shown: Some(at), awaited: Some((asked, state)) }
            }
            // The awaited state may yet be chosen.
            Some((_, Undecided { known: Some(_), ballot })) if ballot > record.paxos.decided => self,
            _ => Self { shown: self.shown, awaited: Some((asked, state)) },
        }
    }
}

/// Returns an upper bound of a moment's age, in microseconds. The monotonic clock may be 1% slow, and stops while the
/// machine is suspended. The wall clock keeps running then. If the wall clock jumps, reads only fall back to `quorum`.
fn age(then: Moment, now: Moment) -> u64 {
    let ticks = now.tick.since(then.tick);
    (ticks + ticks.div_ceil(99)).max(now.wall_micros.saturating_sub(then.wall_micros))
}

impl Checkpoint {
    /// A checkpoint whose exceptions are not known yet.
    pub(crate) fn new(position: LogPosition, since: RingEpoch, asked: Moment) -> Self {
        Self { position, since, asked, undecided: BTreeMap::new(), exceptions: BTreeMap::new() }
    }

    /// Returns the age of the checkpoint for one key.
    fn age_for(&self, key: &[u8], now: Moment) -> u64 {
        self.exceptions.get(key).map_or(Some(self.asked), |it| it.shown).map_or(u64::MAX, |then| age(then, now))
    }

    /// Returns the greatest age that the checkpoint has for any key.
    pub(crate) fn age_max(&self, now: Moment) -> u64 {
        self.exceptions.keys().map(|key| self.age_for(key, now)).max().unwrap_or(age(self.asked, now))
    }
}

impl PartLog {
    /// Keeps a checkpoint, unless a later checkpoint has overtaken it. `records` are the durable records of the keys
    /// that are unfinished here or undecided at the peer.
    pub(crate) fn note(&self, peer: NodeId, mut new: Checkpoint, records: &[(Bytes, KeyRecord)], options: Options) {
        let mut all = lock(&self.checkpoints);
        all.retain(|_, known| known.since >= new.since);
        if all.get(&peer).is_some_and(|known| (known.since, known.asked.tick) > (new.since, new.asked.tick)) {
            return;
        }
        let old = all.get(&peer).filter(|_| !options.has(Defect::ExceptionLosesAge));
        for (key, record) in records {
            let hides = record.may_hide_write(options) && !options.has(Defect::UndecidedAnsweredAlone);
            let own =
                record.paxos.accepted.as_ref().filter(|_| hides).map(|it| Undecided::new(it.ballot, Some(&it.state)));
            let theirs = new.undecided.get(key).filter(|_| !options.has(Defect::ExceptionIgnored)).cloned();
            // The later state contains all that was chosen before it.
            let Some(state) = own.into_iter().chain(theirs).max_by_key(|it| it.ballot) else { continue };
            let before = old.map_or_else(Exception::default, |old| {
                old.exceptions.get(key).cloned().unwrap_or(Exception { shown: Some(old.asked), awaited: None })
            });
            new.exceptions.insert(key.clone(), before.renewed(new.asked, state, record));
        }
        all.insert(peer, new);
    }

    /// Notes that this replica holds a peer's log up to a position that is not its head.
    pub(crate) fn advance_checkpoint(&self, peer: NodeId, since: RingEpoch, position: LogPosition) {
        if let Some(known) = lock(&self.checkpoints).get_mut(&peer).filter(|known| known.since == since) {
            known.position = known.position.max(position);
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
        let peers = (placed.homes.len() / 2).min(if options.has(Defect::OneCheckpointEnough) { 1 } else { usize::MAX });
        let all = lock(&self.checkpoints);
        let by_majority = |age: &dyn Fn(&Checkpoint) -> u64| {
            let mut ages: SmallVec<u64, 8> =
                all.values().filter(|it| it.since == placed.since).map(age).chain([0]).collect();
            ages.sort_unstable();
            ages.get(peers).copied()
        };
        let of_part = || by_majority(&|it| age(it.asked, now));
        match by_majority(&|it| it.age_for(key, now)) {
            Some(behind_micros) if behind_micros <= bound => Staleness::Local { behind_micros },
            _ if of_part().is_some_and(|age| age <= bound) => Staleness::Undecided,
            _ => Staleness::Behind { micros: of_part() },
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::Tick;

    use super::*;

    #[test]
    fn a_suspend_ages_a_checkpoint_and_a_clock_that_is_set_back_does_not_renew_it() {
        let at = |tick, wall_ms: u64| Moment { tick: Tick(tick), wall_micros: wall_ms * 1_000 };
        assert_eq!([at(99, 9_000), at(99, 0)].map(|now| age(at(0, 5_000), now)), [4_000_000, 100]);
    }
}

//! Reserved dots: an in-memory table of the dots that this node has given to writes, and that are not yet in the key's
//! record.
//!
//! A *dot* is the unique name of a write. A write at a strict level announces its dot to the replicas before the write
//! is stored, and a reservation takes no disk write. A context *covers* a dot if it counts that write as seen.
//!
//! **Promise.** No dot is reserved twice. This holds even for a dot whose write was never applied, because a retry at
//! another node may have covered that dot.
//!
//! **Rules.**
//! - Reserved dots have a [`Series`] of their own within the record's key epoch. The record's context has the dots that
//!   were used. This table has each series with reserved dots beyond those.
//! - *Upon a write*: it covers the earlier dots of its series that no write waits for. So contexts keep no gaps.
//! - *Upon an offered write (one sent to peers before it is stored here) that ends without an answer*: a peer may hold
//!   its dot, so no write may cover the dot as unused. Unless the record has got the dot by then, the next write of
//!   that series begins a new key epoch.
//! - *Upon a full table*: forget the series in which no write waits, and continue none of their key epochs.
//! - *Upon a stop while the table is not empty*: the next process begins new key epochs, as after a crash.
//! - *Upon a purge*: a key with a waiting write is not deleted. Otherwise its series end with its key epoch.

use std::collections::BTreeMap;

use quorate_protocol::ids::Series;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::needs_fresh_epoch;
use quorate_protocol::replica::record::OwnDots;
use quorate_protocol::{Actor, Context, Defect, Dot, KeyEpoch, KeyRecord, Options};
use quorate_ring::NodeId;
use smallvec::SmallVec;

/// The maximum number of idle keys in a table: keys in which no write waits. The server has 256 of these tables.
const IDLE_MAX: usize = 128;

/// A write loses its reserved dot once this many later dots are reserved, because each later write that is applied
/// first lengthens the context. This is also the most gaps that one write closes.
const OVERTAKEN_MAX: u64 = 2_048;

/// The reserved dots of some keys.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    keys: BTreeMap<StorageKey, Vec<Open>>,
    /// The table may have forgotten dots of the key epochs below this one.
    floor: KeyEpoch,
}

/// A series with dots that the key's record lacks.
#[derive(Debug)]
struct Open {
    epoch: KeyEpoch,
    /// No record has had this key epoch yet.
    is_fresh: bool,
    /// The highest number that was reserved, and the highest that the record has.
    last: u64,
    used: u64,
    /// The dots whose writes may still be applied.
    waiting: SmallVec<u64, 2>,
    /// The dot of an offered write that a peer may hold, although the record lacks it.
    offered: Option<u64>,
}

impl Open {
    /// Whether the series has a gap that nobody may ever close.
    fn is_ended(&self) -> bool {
        self.offered.is_some_and(|n| !self.waiting.contains(&n))
    }

    fn next_epoch(&self) -> KeyEpoch {
        KeyEpoch(self.epoch.base().0 + 1)
    }

    fn has(&self, dot: Dot) -> bool {
        matches!(dot.actor, Actor::Node { epoch, .. } if epoch == self.epoch) && self.waiting.contains(&dot.n)
    }
}

impl Reservations {
    /// Reserves the next dot of a series. `draw` gives a key epoch that this node has never used.
    pub(crate) fn reserve<E>(
        &mut self,
        (key, record): (&StorageKey, &KeyRecord),
        (node, series): (NodeId, Series),
        (floor, options): (KeyEpoch, Options),
        draw: impl FnOnce() -> Result<KeyEpoch, E>,
    ) -> Result<Dot, E> {
        for open in self.keys.get_mut(key).into_iter().flatten().filter(|open| open.is_ended()) {
            let actor = Actor::Node { node, epoch: open.epoch };
            open.offered.take_if(|n| record.eventual.context().covers(Dot { actor, n: *n }));
        }
        let own = record.own.filter(|_| !needs_fresh_epoch(record, self.floor_of(key, floor), options));
        let in_series = |open: &Open| open.epoch.series() == Some(series) && !open.is_ended();
        let known = self.keys.get(key).and_then(|all| all.iter().position(in_series));
        let open = if let Some(index) = known {
            &mut self.keys.get_mut(key).expect("it was found")[index]
        } else {
            let epoch = own.map_or_else(draw, |own| Ok(own.epoch))?.in_series(series);
            let last = record.eventual.context().highest(Actor::Node { node, epoch });
            let all = self.keys.entry(key.clone()).or_default();
            all.push(Open {
                epoch,
                is_fresh: own.is_none(),
                last,
                used: last,
                waiting: SmallVec::new(),
                offered: None,
            });
            all.last_mut().expect("it was added")
        };
        open.last += 1;
        let n = open.last;
        open.waiting.retain(|earlier| *earlier + OVERTAKEN_MAX > n);
        open.waiting.push(n);
        Ok(Dot { actor: Actor::Node { node, epoch: open.epoch }, n })
    }

    /// Returns the claim that a write needs to use its reserved dot, or `None` if the dot is no longer reserved.
    pub(crate) fn claim(&self, key: &StorageKey, dot: Dot, floor: KeyEpoch) -> Option<Claim> {
        let open = self.keys.get(key)?.iter().find(|open| open.has(dot))?;
        let fresh = open.is_fresh.then_some(OwnDots { epoch: open.epoch.base(), n: 0 });
        let waiting = open.waiting.iter().copied().chain(open.offered).collect();
        Some(Claim { dot, fresh, floor: self.floor_of(key, floor), waiting })
    }

    /// Returns the lowest key epoch that a key may continue.
    fn floor_of(&self, key: &StorageKey, floor: KeyEpoch) -> KeyEpoch {
        let ended = self.keys.get(key).into_iter().flatten().filter(|open| open.is_ended());
        ended.map(Open::next_epoch).fold(floor.max(self.floor), KeyEpoch::max)
    }

    /// Whether exactly one write of a key waits. Only such a write is offered: a series has
    /// room for one offer, and the peers would decline a draft that lacks the other writes.
    pub(crate) fn is_alone(&self, key: &StorageKey) -> bool {
        self.keys.get(key).into_iter().flatten().map(|open| open.waiting.len()).sum::<usize>() == 1
    }

    /// The write of a dot is about to be offered.
    pub(crate) fn offer(&mut self, key: &StorageKey, dot: Dot) {
        self.keys.get_mut(key).into_iter().flatten().filter(|it| it.has(dot)).for_each(|it| it.offered = Some(dot.n));
    }

    /// The write of a dot is in the key's record, which continues the key epoch `own`.
    pub(crate) fn used(&mut self, key: &StorageKey, dot: Dot, own: Option<KeyEpoch>) {
        let Some(all) = self.keys.get_mut(key) else { return };
        let Some(index) = all.iter().position(|open| open.has(dot)) else { return };
        let open = &mut all[index];
        open.waiting.retain(|n| *n != dot.n);
        open.offered.take_if(|n| *n == dot.n);
        open.is_fresh = false;
        open.used = open.used.max(dot.n);
        if open.waiting.is_empty() && open.used == open.last && open.offered.is_none() {
            all.swap_remove(index);
        }
        all.retain(|open| !(open.is_ended() && open.waiting.is_empty() && own >= Some(open.next_epoch())));
        if all.is_empty() {
            self.keys.remove(key);
        }
    }

    /// Releases a reserved dot whose write has ended without storing it here.
    pub(crate) fn release(&mut self, key: &StorageKey, dot: Dot, may_be_at_peer: bool, options: Options) {
        for open in self.keys.get_mut(key).into_iter().flatten().filter(|open| open.has(dot)) {
            open.waiting.retain(|n| *n != dot.n);
            open.offered.take_if(|n| *n == dot.n && !may_be_at_peer);
            open.last -= u64::from(options.has(Defect::AnnouncedDotReused) && open.last == dot.n);
        }
        let idle_max = if options.awkward.remember_little { 1 } else { IDLE_MAX };
        if self.keys.len() > idle_max && self.keys.values().filter(|all| is_idle(all)).count() > idle_max {
            let forgotten = self.keys.values().filter(|all| is_idle(all)).flatten();
            self.floor = forgotten.map(Open::next_epoch).fold(self.floor, KeyEpoch::max);
            self.keys.retain(|_, all| !is_idle(all));
        }
    }

    /// Whether a write of the key has a dot, and may still be applied.
    pub(crate) fn has_waiting(&self, key: &StorageKey) -> bool {
        self.keys.get(key).is_some_and(|all| !is_idle(all))
    }

    /// Ends the series of a key whose record has given up its key epoch.
    pub(crate) fn end(&mut self, key: &StorageKey) {
        self.keys.remove(key);
    }

    /// Ends the series of all keys of a part.
    pub(crate) fn end_part(&mut self, part: StoredPart) {
        self.keys.retain(|key, _| key.part() != part);
    }

    /// Whether the records tell all that was reserved.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.floor == KeyEpoch::default()
    }
}

fn is_idle(all: &[Open]) -> bool {
    all.iter().all(|open| open.waiting.is_empty())
}

/// A reserved dot at the moment of its write.
pub(crate) struct Claim {
    dot: Dot,
    fresh: Option<OwnDots>,
    floor: KeyEpoch,
    waiting: SmallVec<u64, 2>,
}

impl Claim {
    /// Returns the earlier dots of the claim's series that were never used, by the context of the coordinator's record.
    pub(crate) fn unused(&self, context: &Context) -> Vec<Dot> {
        context.gaps_before(self.dot).filter(|it| !self.waiting.contains(&it.n)).take(OVERTAKEN_MAX as usize).collect()
    }

    /// Lets the record continue a fresh key epoch, unless it has got another one meanwhile.
    pub(crate) fn adopt(&self, record: &mut KeyRecord, options: Options) {
        if self.fresh.is_some() && needs_fresh_epoch(record, self.floor, options) {
            record.own = self.fresh;
        }
    }
}

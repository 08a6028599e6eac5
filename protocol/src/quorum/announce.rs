//! Write announcements: the first round of a write at a strict level, which makes retries safe.
//!
//! The coordinator *announces* the write's dot (its unique name) to a majority before it stores the write. So a retry
//! learns the dots of all earlier *attempts*. A *blind* write, which has no context, also reads the majority's versions
//! in this round, and replaces them. A context *covers* a dot if it counts that write as seen.
//!
//! **Promise.** An acknowledged blind write has replaced every write that was acknowledged at a strict level before the
//! blind write began. No earlier attempt of an acknowledged write comes back once a later write has replaced it. A
//! write replaces no write that had seen it. A command that may be retried, such as `HSET`, announces its dot too.
//!
//! **Rules.**
//! - *Upon start*: the coordinator reserves a dot, and sends an [`Announcement`].
//! - *Upon an announcement*: a replica notes the operation and the dot, in memory. It answers with what the coordinator
//!   lacks of its versions. To a retry it also names the dots of the operation's other attempts ([`Recalled`]).
//! - *Upon a majority*: the coordinator [applies](crate::replica::mint) the write, unless its start deadline has
//!   passed.
//! - *Upon a dot of another attempt that may still begin*: the retry waits until it cannot. So a write covers only dots
//!   that were applied before it or never are, and two attempts never remove each other.
//! - *Upon a replica whose notes do not reach back to the operation*: the retry waits for the other replicas. If
//!   no majority has such notes, the retry needs an answer from every replica, since any may hold an attempt.
//! - *Upon all replicas naming every attempt that they have stored*, which they can after a restart too: the retry
//!   needs no notes of a majority. No reader has seen an attempt that no replica has stored.
//! - *Upon a dot that its own coordinator has withdrawn*: leave it out, since it was not applied. A retry that finds
//!   only some of its attempts waits a while to hear that, because it would otherwise write its value again.
//! - *Upon a covered dot of a write with a context*: that attempt was replaced only if a replica has stored it. A later
//!   write of its series may have covered the dot as unused, and unlike a blind write it replaces nothing unseen.
//!
//! An [`Offer`] is an announcement that brings the write along.
//!
//! **Why.** An attempt that has stored anything was announced to a majority, so every retry learns that attempt's dot.

use std::collections::BTreeMap;

use quorate_ring::{NodeId, PreferenceList};
use serde::{Deserialize, Serialize};

use super::tally::{Needed, Progress, Tally};
use crate::replica::Retry;
use crate::{Actor, Context, Defect, Dot, KeyRecord, OpId, Options, Siblings, Tick};

/// The announcement of a write, which a coordinator sends to the replicas before it writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Announcement {
    /// The client's operation.
    pub op: OpId,
    /// The dot that this attempt will have, if it is applied.
    pub dot: Dot,
    /// The context that the coordinator has seen of the key.
    pub context: Context,
    /// The attempt is applied within this time or never.
    pub begins_within_micros: u64,
    /// An earlier attempt may have been applied.
    pub is_retry: bool,
    /// Whether the coordinator needs the versions' values, because the write may leave versions in place.
    pub needs_values: bool,
}

impl Announcement {
    /// Returns the versions that a replica which holds `held` sends back. `None` if the coordinator lacks nothing.
    pub(crate) fn lacking(&self, held: &Siblings) -> Option<Siblings> {
        let lacks = !self.context.includes(held.context()) || held.known().is_ahead();
        lacks.then(|| if held.is_plain() && !self.needs_values { held.outline() } else { held.clone() })
    }
}

/// An announcement together with the write, which a replica stores at once if that is safe. `write/offer.rs` has the
/// rules.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Offer {
    /// The announcement, which the replica notes whether or not it stores the write.
    pub write: Announcement,
    /// The write, as the coordinator has drafted it from its own replica.
    pub delta: Siblings,
    /// Whether the write must replace all that the replica holds.
    pub is_blind: bool,
    /// The start deadline, in ticks of the receiver. The network converts it from the sender's clock.
    pub begin_by: u64,
}

impl Offer {
    /// Whether a replica with this record stores the write, if the offer is in time.
    pub(crate) fn fits(&self, record: &KeyRecord, options: Options) -> bool {
        let replaces_all =
            || self.delta.context().includes(record.eventual.context()) && !record.may_hide_write(options);
        let must_replace_all = self.is_blind && !options.has(Defect::WriteOfferUnchecked);
        record.eventual.is_plain() && (!must_replace_all || replaces_all())
    }
}

/// What a replica knows of the attempts of an operation that it has stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredAttempts {
    /// The [recalled](Recalled) attempts include every attempt that the replica has stored within this many
    /// microseconds.
    pub micros: Option<u64>,
    /// Whether the replica has stored an attempt. Its versions then have that attempt, or what has replaced it.
    pub has_any: bool,
}

/// A replica's memory of the other attempts of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recalled {
    /// The dot of each attempt, and for how many microseconds the attempt may still begin.
    pub attempts: Vec<(Dot, u64)>,
    /// How long ago the replica last lost notes of attempts: by a restart, a move of the key, or the limit on notes.
    /// `None` if it never has.
    pub forgot_micros_ago: Option<u64>,
}

/// The other attempts of an operation, as far as a retry has learnt of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct OtherAttempts {
    /// The dot of each attempt, and the last tick at which the attempt may begin.
    dots: BTreeMap<Dot, Tick>,
    /// The replicas whose notes reach back to the operation.
    complete: Tally,
    /// The replicas that have named every attempt that they have stored. All are needed.
    stored: Tally,
    /// The replicas that have answered. All are needed.
    answered: Tally,
    /// The dots that each replica has named.
    named: BTreeMap<NodeId, Vec<Dot>>,
    /// Whether a replica has stored an attempt.
    is_applied: bool,
}

impl OtherAttempts {
    pub(super) fn new(quorum: Tally, homes: &PreferenceList, options: Options) -> Self {
        let stored = Tally::new(homes.clone(), Needed::all(homes), options);
        Self {
            dots: BTreeMap::new(),
            complete: quorum,
            answered: stored.clone(),
            stored,
            named: BTreeMap::new(),
            is_applied: false,
        }
    }

    /// Adds what a replica remembers. The operation began at most `age_micros` ago, if that is known.
    pub(super) fn hear(&mut self, now: Tick, from: NodeId, recalled: &Recalled, age_micros: Option<u64>) {
        for (dot, micros) in &recalled.attempts {
            // Monotonic clocks differ in speed by less than 1%.
            let until = now.after(micros.saturating_add(micros / 50));
            self.dots.entry(*dot).and_modify(|known| *known = until.min(*known)).or_insert(until);
        }
        self.named.insert(from, recalled.attempts.iter().map(|(dot, _)| *dot).collect());
        self.answered.yes(from);
        if recalled.forgot_micros_ago.is_none_or(|ago| age_micros.is_some_and(|age| age < ago)) {
            self.complete.yes(from);
        }
    }

    /// Records what a replica knows of the attempts that it has stored.
    pub(super) fn hear_of_stored(&mut self, from: NodeId, stored: StoredAttempts, age_micros: Option<u64>) {
        self.is_applied |= stored.has_any;
        if stored.micros.is_some_and(|micros| age_micros.is_some_and(|age| age < micros)) {
            self.stored.yes(from);
        }
    }

    /// Whether every attempt that has stored anything is known. `is_unclear` says which dots may have been covered
    /// without being applied.
    pub(super) fn is_complete(&self, is_unclear: impl Fn(Dot) -> bool) -> bool {
        let is_clear = || self.is_applied || !self.dots.keys().any(|dot| is_unclear(*dot) && !self.is_withdrawn(*dot));
        self.stored.progress() == Progress::Met || (self.complete.progress() == Progress::Met && is_clear())
    }

    /// Whether the coordinator of an attempt has said that the attempt was not applied. A coordinator that has lost
    /// notes is believed only if another attempt was applied, and every replica has said what it holds.
    fn is_withdrawn(&self, dot: Dot) -> bool {
        let is_sure = |node| self.complete.has(node) || (self.is_applied && self.answered.progress() == Progress::Met);
        self.named.iter().any(|(node, named)| is_of(*node, dot) && !named.contains(&dot) && is_sure(*node))
    }

    /// The last tick at which an attempt may begin that is not known to be over.
    pub(super) fn may_begin_until(&self, is_over: impl Fn(Dot) -> bool) -> Option<Tick> {
        self.dots.iter().filter(|(dot, _)| !is_over(**dot)).map(|(_, until)| *until).max()
    }

    /// Whether some attempt is found, and another is missing of which this node was the coordinator.
    pub(super) fn depends_on(&self, node: NodeId, is_found: impl Fn(Dot) -> bool) -> bool {
        let dots = || self.dots.keys().copied();
        dots().any(|dot| is_of(node, dot) && !is_found(dot)) && dots().any(is_found)
    }

    pub(super) fn to_retry(&self, is_found: impl Fn(Dot) -> bool, is_complete: bool) -> Retry {
        let earlier = self.dots.keys().copied().filter(|dot| !self.is_withdrawn(*dot) || is_found(*dot));
        Retry { earlier: earlier.collect(), is_complete, is_applied: self.is_applied }
    }
}

fn is_of(coordinator: NodeId, dot: Dot) -> bool {
    matches!(dot.actor, Actor::Node { node, .. } if node == coordinator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyEpoch;
    use crate::quorum::testing::Replicas;

    #[test]
    fn only_a_coordinator_that_remembers_can_tell_that_its_attempt_was_not_applied() {
        let [found, missing] =
            [1, 3].map(|node| Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n: 1 });
        let cases: [(&[Dot], _, _); 3] = [(&[found], 1_001, 1), (&[found], 999, 2), (&[missing], 1_001, 2)];
        for (named, forgot_micros_ago, earlier) in cases {
            let recalled = |dots: &[Dot], forgot_micros_ago| Recalled {
                attempts: dots.iter().map(|dot| (*dot, 0)).collect(),
                forgot_micros_ago,
            };
            let homes = Replicas::new(3).homes();
            let majority = Tally::new(homes.clone(), Needed::majority(&homes), Options::default());
            let mut others = OtherAttempts::new(majority, &homes, Options::default());
            (1..=2).for_each(|node| others.hear(Tick(0), NodeId(node), &recalled(&[found, missing], None), None));
            assert!(others.depends_on(NodeId(3), |dot| dot == found) && !others.depends_on(NodeId(3), |_| false));
            others.hear(Tick(0), NodeId(3), &recalled(named, Some(forgot_micros_ago)), Some(1_000));
            assert_eq!(others.to_retry(|dot| dot == found, true).earlier, [found, missing][..earlier]);
        }
    }
}

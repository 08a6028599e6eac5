//! Version vectors: dots, and the causal contexts that say which writes a client or replica has seen.
//!
//! **Promise.** A [`Context`] is a set of [`Dot`]s, kept small: a version vector for the contiguous part of each actor
//! and a *cloud* of exceptions above it. Its representation is canonical, so equal sets are equal values.
//!
//! **Invariants.**
//! - No dot is numbered 0; `(a, n)` in the vector stands for all of `(a, 1) ..= (a, n)`.
//! - The cloud holds nothing that the vector covers, and never the dot right above it.
//! - A context that a replica holds is *causally closed*: with a dot, it contains all that the dot's write had seen.
//!   Clients receive contexts sealed and cannot build or trim them. The exception is an attempt that its own retry has
//!   [superseded](crate::quorum::announce): a concurrent value that only it had seen may stay.
//!
//! Sources: Preguiça, Baquero, Almeida et al., *Dotted Version Vectors* (2012); Almeida, Shoker, Baquero, *Delta State
//! Replicated Data Types* (2018), causal contexts.

use std::collections::BTreeSet;
use std::fmt;

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::ids::KeyEpoch;
use crate::paxos::Ballot;
use crate::version::sorted::SortedMap;

/// The issuer of a dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Actor {
    /// A node that coordinated an eventual write, in one of its key epochs.
    Node {
        /// The node.
        node: NodeId,
        /// The key epoch under which the node counts its dots.
        epoch: KeyEpoch,
    },
    /// A key's Paxos register, by the ballot at which it began: a register that begins again issues other dots.
    Chain(Ballot),
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { node, epoch } => write!(f, "{node}.{epoch}"),
            Self::Chain(inc) => write!(f, "chain.{inc}"),
        }
    }
}

/// The name of one eventual write: the `n`th that its actor gave out for the key. Never given out twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dot {
    /// The actor that issued the dot.
    pub actor: Actor,
    /// The dot's number among its actor's dots, counted from 1.
    pub n: u64,
}

impl Dot {
    /// Whether the coordinator has [announced](crate::quorum::announce) this dot before the write.
    #[doc(hidden)]
    #[must_use]
    pub fn is_announced(self) -> bool {
        matches!(self.actor, Actor::Node { epoch, .. } if epoch.series().is_some())
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.n, self.actor)
    }
}

/// A version vector: for each actor, the highest `n` such that all the actor's dots up to `n` are contained. Actors
/// without dots are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionVector(SortedMap<Actor, u64>);

impl VersionVector {
    fn at(&self, actor: Actor) -> u64 {
        self.0.get(&actor).copied().unwrap_or(0)
    }
}

/// A set of dots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Claimed")]
pub struct Context {
    vector: VersionVector,
    cloud: BTreeSet<Dot>,
}

/// A decoded context, not yet validated.
#[derive(Deserialize)]
struct Claimed {
    vector: VersionVector,
    cloud: BTreeSet<Dot>,
}

/// Most bytes that a dot takes on disk and wire.
pub const DOT_BYTES: usize = 46;

/// The highest number of a dot. No actor issues that many dots; beyond this number arithmetic would not be safe.
pub const DOT_MAX: u64 = 1 << 48;

/// A decoded context is not in canonical form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a context in canonical form")]
pub struct NotCanonical;

impl TryFrom<Claimed> for Context {
    type Error = NotCanonical;

    fn try_from(claimed: Claimed) -> Result<Self, NotCanonical> {
        let Claimed { vector, cloud } = claimed;
        let numbers = vector.0.values().copied().chain(cloud.iter().map(|dot| dot.n));
        let in_range = numbers.into_iter().all(|n| (1..=DOT_MAX).contains(&n));
        let is_above = |dot: &Dot| dot.n > vector.at(dot.actor) + 1;
        if in_range && cloud.iter().all(is_above) { Ok(Self { vector, cloud }) } else { Err(NotCanonical) }
    }
}

impl Context {
    /// The context without any dot.
    #[must_use]
    #[inline]
    pub fn empty() -> Self {
        Self::default()
    }

    /// Whether the context contains no dot.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.vector.0.is_empty() && self.cloud.is_empty()
    }

    /// Whether the context contains `dot`.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        dot.n <= self.vector.at(dot.actor) || self.cloud.contains(&dot)
    }

    /// Whether the context contains every dot of `other`.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        // The dot above our vector is in no cloud of ours, so the contiguous parts compare alone.
        other.vector.0.iter().all(|(actor, n)| self.vector.at(*actor) >= *n)
            && (other.cloud.is_empty() || other.cloud.iter().all(|dot| self.covers(*dot)))
    }

    /// Whether the context contains `first` and the following dots of the same actor, up to the number `last`.
    pub(crate) fn covers_all(&self, first: Dot, last: u64) -> bool {
        let above = first.n.max(self.vector.at(first.actor) + 1);
        (above..=last).all(|n| self.cloud.contains(&Dot { n, ..first }))
    }

    /// The dots that both sets have, as [spans](Self::spans).
    pub(crate) fn common_spans<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (Dot, u64)> {
        let vector = self.vector.0.iter().map(|(&actor, n)| (Dot { actor, n: 1 }, other.vector.at(actor).min(*n)));
        let ours = self.cloud.iter().filter(|dot| other.covers(**dot));
        let theirs = other.cloud.iter().filter(|dot| dot.n <= self.vector.at(dot.actor));
        vector.filter(|(_, last)| *last > 0).chain(ours.chain(theirs).map(|dot| (*dot, dot.n)))
    }

    /// Returns a span of dots without the dots that the vector has, or `None` if the context has the whole span.
    pub(crate) fn rest_of(&self, (first, last): (Dot, u64)) -> Option<(Dot, u64)> {
        let n = first.n.max(self.vector.at(first.actor) + 1);
        (!self.covers_all(first, last)).then_some((Dot { n, ..first }, last))
    }

    /// Whether the two contexts have a dot in common.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        self.common_spans(other).next().is_some()
    }

    /// Adds one dot.
    pub fn insert(&mut self, dot: Dot) {
        assert!(dot.n > 0, "dots count from 1");
        if self.cloud.is_empty() && dot.n == self.vector.at(dot.actor) + 1 {
            self.vector.0.insert(dot.actor, dot.n);
        } else if !self.covers(dot) {
            self.cloud.insert(dot);
            self.compact(dot.actor);
        }
    }

    /// Adds a dot and all earlier ones of its actor.
    pub(crate) fn insert_up_to(&mut self, Dot { actor, n }: Dot) {
        self.vector.0.insert(actor, self.vector.at(actor).max(n));
        self.compact(actor);
    }

    /// Returns the context with `dot` added.
    #[must_use]
    pub fn with(mut self, dot: Dot) -> Self {
        self.insert(dot);
        self
    }

    /// Returns the context without `dot`.
    ///
    /// Costs one exception for each later dot of the same actor.
    #[must_use]
    pub fn without(mut self, dot: Dot) -> Self {
        if self.cloud.remove(&dot) || !self.covers(dot) {
            return self;
        }
        let highest = self.vector.at(dot.actor);
        self.cloud.extend((dot.n + 1..=highest).map(|n| Dot { n, ..dot }));
        match dot.n - 1 {
            0 => self.vector.0.remove(&dot.actor),
            n => self.vector.0.insert(dot.actor, n),
        }
        self
    }

    /// Adds every dot of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (actor, n) in other.vector.0.iter() {
            self.vector.0.insert(*actor, self.vector.at(*actor).max(*n));
        }
        if self.cloud.is_empty() && other.cloud.is_empty() {
            return;
        }
        self.cloud.extend(other.cloud.iter().copied());
        let actors: BTreeSet<Actor> = self.cloud.iter().map(|dot| dot.actor).collect();
        for actor in actors {
            self.compact(actor);
        }
    }

    /// The union of two sets.
    #[must_use]
    pub fn merged(mut self, other: &Self) -> Self {
        self.merge(other);
        self
    }

    /// Returns the dots that `other` needs in order to contain this context too. The result depends only on the union
    /// of the two, and is empty if nothing is needed.
    pub(crate) fn beyond(&self, other: &Self) -> Self {
        if other.includes(self) {
            return Self::empty();
        }
        // `other` may have thousands of exceptions, so it is not copied.
        let mut union = self.clone();
        for actor in self.actors() {
            let mut n = self.vector.at(actor).max(other.vector.at(actor));
            while [self, other].iter().any(|it| it.cloud.contains(&Dot { actor, n: n + 1 })) {
                n += 1;
            }
            union.insert_up_to(Dot { actor, n });
        }
        union.vector.0.retain(|actor, n| *n > other.vector.at(*actor));
        union.cloud.retain(|dot| !other.covers(*dot));
        union
    }

    /// Number of actors and exceptions, the measure of how large the context is.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.vector.0.len() + self.cloud.len()
    }

    /// Number of dots in the set.
    #[must_use]
    pub fn dots(&self) -> u64 {
        self.vector.0.values().sum::<u64>() + self.cloud.len() as u64
    }

    /// Returns the most bytes that the context takes on disk and on the wire.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        /// The bytes that encode the lengths of the vector and the cloud.
        const LENGTHS_BYTES: usize = 10;
        LENGTHS_BYTES + self.len() * DOT_BYTES
    }

    /// Highest number of a dot of `actor` in the set, 0 if there is none.
    #[must_use]
    pub fn highest(&self, actor: Actor) -> u64 {
        let all = Dot { actor, n: 0 }..=Dot { actor, n: u64::MAX };
        self.cloud.range(all).next_back().map_or(self.vector.at(actor), |dot| dot.n)
    }

    /// The dots before `dot`, of its actor, that the set lacks. The lowest comes first.
    pub fn gaps_before(&self, dot: Dot) -> impl Iterator<Item = Dot> {
        (self.vector.at(dot.actor) + 1..dot.n).map(move |n| Dot { n, ..dot }).filter(|it| !self.cloud.contains(it))
    }

    /// Actors with a dot in the set.
    pub(crate) fn actors(&self) -> BTreeSet<Actor> {
        self.each_actor().collect()
    }

    /// Actors with a dot in the set, some several times.
    pub fn each_actor(&self) -> impl Iterator<Item = Actor> {
        self.vector.0.keys().copied().chain(self.cloud.iter().map(|dot| dot.actor))
    }

    /// The set as spans of dots that follow each other: the first dot of each, and the number of its last.
    pub fn spans(&self) -> impl Iterator<Item = (Dot, u64)> {
        let vector = self.vector.0.iter().map(|(actor, last)| (Dot { actor: *actor, n: 1 }, *last));
        vector.chain(self.cloud.iter().map(|dot| (*dot, dot.n)))
    }

    /// Returns the context without the dots of the actors for which `left_out` holds.
    #[must_use]
    pub fn without_actors(&self, left_out: impl Fn(Actor) -> bool) -> Self {
        let left_out = self.actors().into_iter().filter(|actor| left_out(*actor));
        left_out.fold(self.clone(), Self::forgetting)
    }

    /// Returns the context without any dot of `actor`.
    fn forgetting(mut self, actor: Actor) -> Self {
        self.vector.0.remove(&actor);
        self.cloud.retain(|dot| dot.actor != actor);
        self
    }

    /// Moves what has become contiguous from the cloud into the vector and drops what the vector covers.
    fn compact(&mut self, actor: Actor) {
        let mut highest = self.vector.at(actor);
        let first = Dot { actor, n: 0 };
        let last = Dot { actor, n: u64::MAX };
        let mut absorbed = Vec::new();
        for dot in self.cloud.range(first..=last) {
            if dot.n > highest + 1 {
                break;
            }
            highest = highest.max(dot.n);
            absorbed.push(*dot);
        }
        if absorbed.is_empty() {
            return;
        }
        for dot in &absorbed {
            self.cloud.remove(dot);
        }
        self.vector.0.insert(actor, highest);
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        dots.into_iter().fold(Self::empty(), Self::with)
    }
}

impl fmt::Display for Context {
    /// Writes the vector, then the exceptions: `{n1.4:7, n2.1:3, +9@n1.4}`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        let mut separator = "";
        for (actor, n) in self.vector.0.iter() {
            write!(f, "{separator}{actor}:{n}")?;
            separator = ", ";
        }
        for dot in &self.cloud {
            write!(f, "{separator}+{dot}")?;
            separator = ", ";
        }
        f.write_str("}")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn dot(actor: u64, n: u64) -> Dot {
        Dot { actor: Actor::Node { node: NodeId(actor), epoch: KeyEpoch(1) }, n }
    }

    fn context(dots: &BTreeSet<(u64, u64)>) -> Context {
        dots.iter().fold(Context::empty(), |context, (actor, n)| context.with(dot(*actor, *n)))
    }

    fn dots() -> impl Strategy<Value = BTreeSet<(u64, u64)>> {
        prop::collection::btree_set((1..4u64, 1..8u64), 0..12)
    }

    proptest! {
        /// The reference model is a plain set of dots.
        #[test]
        fn context_is_a_set_of_dots(a in dots(), b in dots(), probe in (1..4u64, 1..9u64)) {
            let (left, right) = (context(&a), context(&b));
            prop_assert_eq!(left.covers(dot(probe.0, probe.1)), a.contains(&probe));
            prop_assert_eq!(left.includes(&right), a.is_superset(&b));
            let mut merged = left.clone();
            merged.merge(&right);
            let union: BTreeSet<_> = a.union(&b).copied().collect();
            prop_assert_eq!(&merged, &context(&union));
            let without = merged.without(dot(probe.0, probe.1));
            let remaining: BTreeSet<_> = union.iter().copied().filter(|d| *d != probe).collect();
            prop_assert_eq!(without, context(&remaining));
        }

        #[test]
        fn a_context_survives_the_wire(a in dots()) {
            let context = context(&a);
            let bytes = postcard::to_vec(&context).expect("encodes");
            prop_assert_eq!(postcard::from_bytes::<Context>(&bytes).expect("canonical"), context);
        }

        #[test]
        fn representation_does_not_depend_on_order(a in prop::collection::vec((1..4u64, 1..8u64), 0..12)) {
            let forward = a.iter().fold(Context::empty(), |c, (actor, n)| c.with(dot(*actor, *n)));
            let backward = a.iter().rev().fold(Context::empty(), |c, (actor, n)| c.with(dot(*actor, *n)));
            prop_assert_eq!(forward, backward);
        }
    }

    #[test]
    fn what_no_replica_can_hold_is_not_decoded() {
        let one = dot(1, 1).actor;
        let claims: [(BTreeMap<Actor, u64>, BTreeSet<Dot>); 5] = [
            (BTreeMap::from([(one, 0)]), BTreeSet::new()),
            (BTreeMap::from([(one, u64::MAX)]), BTreeSet::new()),
            (BTreeMap::new(), BTreeSet::from([dot(1, 0)])),
            (BTreeMap::new(), BTreeSet::from([dot(1, 1)])),
            (BTreeMap::from([(one, 5)]), BTreeSet::from([dot(1, 4)])),
        ];
        for claim in claims {
            let bytes = postcard::to_vec(&claim).expect("encodes");
            assert!(postcard::from_bytes::<Context>(&bytes).is_err(), "{claim:?}");
        }
    }
}

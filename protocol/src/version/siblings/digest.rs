//! Digests: a replica that agrees with the coordinator of a read sends no value.
//!
//! A dot names one version, so plain values are not hashed. Entries in pages count by the ids of their top pages.
//! The digest is part of the protocol between nodes.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Siblings;
use super::crdt::{Item, Place, Places};
use crate::{Actor, Context, Dot};

impl Siblings {
    /// Returns a hash of the set's context, versions and entries, or `None` unless the set is settled.
    #[must_use]
    pub fn digest(&self) -> Option<u64> {
        let versions = self.digest_of_versions();
        if self.is_plain() {
            return Some(versions);
        }
        let places = &self.0.places;
        let mut digest = self.add_ahead(add_words(versions, [places.0.digest(|| of_places(places))]));
        for root in self.roots() {
            digest = add_words(digest, [root.tree.into(), root.id.0 as u64, (root.id.0 >> 64) as u64]);
        }
        self.is_settled().then_some(digest)
    }

    /// Returns a hash of the set's [outline](Self::outline), which needs no pass through the entries.
    #[must_use]
    pub fn outline_digest(&self) -> u64 {
        self.add_ahead(self.digest_of_versions())
    }

    fn digest_of_versions(&self) -> u64 {
        // An expired value can leave a tombstone under its own dot.
        self.live().fold(add_context(0, self.context()), |digest, (dot, version)| {
            add(digest, dot, [1 + u64::from(version.value().is_some()), version.hlc.0])
        })
    }

    fn add_ahead(&self, digest: u64) -> u64 {
        self.known().ahead.iter().fold(digest, |digest, (place, ahead)| add_context(add_place(digest, place), ahead))
    }
}

fn of_places(places: &Places) -> u64 {
    places.iter().fold(0, |digest, (place, (dot, owner), item)| {
        let digest = add_place(digest, place);
        let digest = owner.map_or(digest, |actor| add(digest, Dot { actor, n: 0 }, [3, 0]));
        match item {
            Item::Put { text, hlc } => add(xxh3_64_with_seed(text, digest), *dot, [4, hlc.0]),
            Item::Added { text, hlc, times } => {
                add(xxh3_64_with_seed(text, digest), *dot, [5 | u64::from(*times) << 8, hlc.0])
            }
            Item::Count { from, total, hlc } => {
                add(add_words(digest, [*from, total.cast_unsigned()]), *dot, [6, hlc.0])
            }
            Item::Gone { n, total } => add(add_words(digest, [*n]), *dot, [7, total.cast_unsigned()]),
        }
    })
}

fn add_place(digest: u64, place: &Place) -> u64 {
    let words = match place {
        Place::Value => [0, 0, 0],
        Place::Field(name) => [1, xxh3_64_with_seed(name, digest), 0],
        Place::Member(name) => [2, xxh3_64_with_seed(name, digest), 0],
        Place::Scored(name) => [3, xxh3_64_with_seed(name, digest), 0],
        Place::Entry(rank, id) => [4, rank.cast_unsigned(), *id],
        Place::Expiry => [5, 0, 0],
    };
    add_words(digest, words)
}

fn add_context(digest: u64, context: &Context) -> u64 {
    context.spans().fold(digest, |digest, (first, last)| add(digest, first, [0, last]))
}

fn add_words<const COUNT: usize>(digest: u64, words: [u64; COUNT]) -> u64 {
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), digest)
}

fn add(digest: u64, Dot { actor, n }: Dot, [kind, number]: [u64; 2]) -> u64 {
    let words = match actor {
        Actor::Node { node, epoch } => [kind, number, n, 0, node.0, epoch.0, 0, 0],
        Actor::Chain(it) => [kind, number, n, 1, it.node.0, it.epoch.0, it.counter, it.boot.0.into()],
    };
    add_words(digest, words)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_ring::NodeId;

    use super::*;
    use crate::version::hlc::Hlc;
    use crate::{Body, KeyEpoch, Version};

    fn dot(node: u64, n: u64) -> Dot {
        Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n }
    }

    #[test]
    fn sets_that_differ_have_different_digests() {
        let write =
            |seen, dot, body| Siblings::delta(seen, dot, Version { body, hlc: Hlc(1), op: None, is_blind: false });
        let put = |seen, dot| write(seen, dot, Body::Value("v".into()));
        let [first, second] = [1, 2].map(|node| put(Context::empty(), dot(node, 1)));
        let both = first.clone().merged(&second);
        assert_eq!(both.digest(), second.clone().merged(&first).digest());
        let sets = [
            Siblings::empty(),
            first.without_versions(),
            write(Context::empty(), dot(1, 1), Body::Tombstone),
            put(first.context().clone(), dot(2, 1)),
            put(first.context().clone(), dot(1, 2)),
            put(Context::empty(), dot(1, 2)),
            first,
            second,
            both,
        ];
        assert_eq!(sets.iter().filter_map(Siblings::digest).collect::<BTreeSet<_>>().len(), sets.len());
        assert_eq!(sets.iter().map(Siblings::outline_digest).collect::<BTreeSet<_>>().len(), sets.len());
    }
}

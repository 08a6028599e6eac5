//! Digests: a replica that agrees with the coordinator of a read sends no value.
//!
//! A dot names one version, so values are not hashed. The digest is part of the protocol between nodes.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Siblings;
use crate::{Actor, Dot};

impl Siblings {
    /// Returns a hash of the set's context and live versions, or `None` unless the set [is plain](Self::is_plain).
    #[must_use]
    pub fn digest(&self) -> Option<u64> {
        self.is_plain().then(|| {
            let seen = self.context().spans().fold(0, |digest, (first, last)| add(digest, first, [0, last]));
            // An expired value can leave a tombstone under its own dot.
            self.live()
                .fold(seen, |digest, (dot, it)| add(digest, dot, [1 + u64::from(it.value().is_some()), it.hlc.0]))
        })
    }
}

fn add(digest: u64, Dot { actor, n }: Dot, [kind, number]: [u64; 2]) -> u64 {
    let words = match actor {
        Actor::Node { node, epoch } => [kind, number, n, 0, node.0, epoch.0, 0, 0],
        Actor::Chain(it) => [kind, number, n, 1, it.node.0, it.epoch.0, it.counter, it.boot.0.into()],
    };
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), digest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_ring::NodeId;

    use super::*;
    use crate::version::hlc::Hlc;
    use crate::{Body, Context, KeyEpoch, Version};

    fn dot(node: u64, n: u64) -> Dot {
        Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n }
    }

    #[test]
    fn sets_that_differ_have_different_digests() {
        let write = |seen, dot, body| Siblings::delta(seen, dot, Version { body, hlc: Hlc(1), op: None });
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
    }
}

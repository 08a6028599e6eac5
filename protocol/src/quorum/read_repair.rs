//! Read repair: decides from the replies which replicas are stale, and what to send them.
//!
//! **Promise.** A repair sends the merge of all replies, never an older or partial version. So a replica that stores
//! the repair holds at least what any replier held. A replica whose answer equals the merge is left alone.

use quorate_ring::NodeId;

use crate::version::siblings::Siblings;

/// The read repair that a set of replies calls for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Repair {
    /// Everything any replier holds.
    pub merged: Siblings,
    /// The repliers that hold exactly `merged`.
    pub fresh: Vec<NodeId>,
    /// The repliers that lack part of `merged`, and should be sent `merged`.
    pub stale: Vec<NodeId>,
    /// The number of different states among the replies.
    pub versions: usize,
}

impl Repair {
    /// Compares replies.
    #[must_use]
    pub fn decide<'a>(replies: impl IntoIterator<Item = (&'a NodeId, &'a Siblings)> + Clone) -> Self {
        let mut distinct: Vec<&Siblings> = Vec::new();
        for (_, siblings) in replies.clone() {
            if !distinct.contains(&siblings) {
                distinct.push(siblings);
            }
        }
        let mut merged = distinct.first().map(|first| (*first).clone()).unwrap_or_default();
        for siblings in distinct.iter().skip(1) {
            merged.merge(siblings);
        }
        let nodes =
            |is_fresh| replies.clone().into_iter().filter(|it| (*it.1 == merged) == is_fresh).map(|it| *it.0).collect();
        let (fresh, stale) = (nodes(true), nodes(false));
        Self { merged, fresh, stale, versions: distinct.len() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::ids::KeyEpoch;
    use crate::version::context::{Actor, Context, Dot};
    use crate::version::hlc::Hlc;
    use crate::version::siblings::{Body, Version};

    fn written(node: u64, context: &Context) -> Siblings {
        let dot = Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n: 1 };
        Siblings::delta(
            context.clone(),
            dot,
            Version { body: Body::Value(Bytes::from_static(b"v")), hlc: Hlc(1), op: None, is_blind: false },
        )
    }

    #[test]
    fn replies_that_agree_call_for_nothing() {
        let state = written(1, &Context::empty());
        let repair = Repair::decide(&BTreeMap::from([(NodeId(1), state.clone()), (NodeId(2), state)]));
        assert_eq!((repair.stale.len(), repair.fresh.len(), repair.versions), (0, 2, 1));
    }

    #[test]
    fn two_concurrent_states_make_both_repliers_stale() {
        let (left, right) = (written(1, &Context::empty()), written(2, &Context::empty()));
        let repair = Repair::decide(&BTreeMap::from([(NodeId(1), left), (NodeId(2), right)]));
        assert_eq!((repair.stale.len(), repair.fresh.len(), repair.merged.live_count()), (2, 0, 2));
    }

    /// The values may agree while one replica has not learned that an older version was replaced.
    #[test]
    fn a_smaller_context_is_stale_too() {
        let first = written(1, &Context::empty());
        let second = written(2, first.context());
        let partial = written(2, &Context::empty());
        let repair = Repair::decide(&BTreeMap::from([(NodeId(1), second), (NodeId(2), partial)]));
        assert_eq!(repair.stale, vec![NodeId(2)]);
    }
}

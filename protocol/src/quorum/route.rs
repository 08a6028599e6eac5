//! Write routing: which node coordinates a write.
//!
//! A write's dot must come from a home replica's own record where one can be reached, so that blind writes replace what
//! that replica has seen. A node that is no home replica, or may lack what the others have, hands the write to one that
//! is. Only at `any`, and only when no other home replica can be reached, does a node that is none act itself, as a
//! *fallback* that keeps hints and no record. Reads are coordinated where they arrive.

use std::collections::BTreeSet;

use quorate_ring::NodeId;

use crate::quorum::size::WriteQuorum;
use crate::replica::record::Role;

/// Where a write that arrived here is coordinated.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Route {
    /// This node coordinates the write, in this role.
    Here(Role),
    /// Forward the write to this home replica, the first in ring order that can be reached.
    Forward(NodeId),
    /// Nowhere: no home replica can be reached and the level does not count hints.
    Nowhere,
}

/// Chooses the coordinator of a write that arrived at the node `me`, which has this role. `lacks_writes` says that `me`
/// may not have what the write is to replace, and `forwarded` that another node sent the write here.
///
/// A forwarded write is never forwarded again: with two views of who is reachable it could travel for ever.
#[must_use]
pub fn route(
    (me, role): (NodeId, Role),
    lacks_writes: bool,
    quorum: &WriteQuorum,
    down: &BTreeSet<NodeId>,
    forwarded: bool,
) -> Route {
    // During rebalancing, a new replica may still lack what a blind write must replace.
    let is_new = !quorum.homes().old().contains(me);
    if role == Role::Home && !is_new && !lacks_writes {
        return Route::Here(Role::Home);
    }
    let reachable = quorum.homes().iter().find(|node| *node != me && !down.contains(node));
    match reachable {
        Some(home) if !forwarded => Route::Forward(home),
        Some(_) | None if role == Role::Home => Route::Here(Role::Home),
        Some(_) | None if quorum.counts_hints() => Route::Here(Role::Stranger),
        Some(_) | None => Route::Nowhere,
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{PreferenceList, RingEpoch};

    use super::*;
    use crate::options::Options;
    use crate::quorum::level::Level;

    fn quorum(level: Level) -> WriteQuorum {
        let homes = PreferenceList::new(vec![NodeId(1), NodeId(2), NodeId(3)]).expect("distinct");
        WriteQuorum::of(level, homes, RingEpoch(1), Options::default()).expect("a write level")
    }

    #[test]
    fn a_home_replica_coordinates_itself_and_a_stranger_forwards_to_the_first_it_can_reach() {
        let (nobody, down, quorum) = (BTreeSet::new(), BTreeSet::from([NodeId(1)]), quorum(Level::Quorum));
        let route = |me, role, down: &_, forwarded| route((NodeId(me), role), false, &quorum, down, forwarded);
        assert_eq!(route(1, Role::Home, &nobody, false), Route::Here(Role::Home));
        assert_eq!(route(9, Role::Stranger, &down, false), Route::Forward(NodeId(2)));
        assert_eq!(route(2, Role::Refilling, &down, false), Route::Forward(NodeId(3)));
        assert_eq!(route(9, Role::Stranger, &down, true), Route::Nowhere);
    }

    #[test]
    fn a_new_home_of_a_key_that_moves_leaves_writes_to_an_old_one() {
        let list = |nodes: [u64; 3]| PreferenceList::new(nodes.map(NodeId).to_vec()).expect("distinct");
        let homes = list([1, 2, 3]).joined(&list([2, 3, 4]));
        let quorum = WriteQuorum::of(Level::Quorum, homes, RingEpoch(2), Options::default()).expect("a write level");
        let route = |me, forwarded| route((NodeId(me), Role::Home), false, &quorum, &BTreeSet::new(), forwarded);
        assert_eq!((route(4, false), route(3, false)), (Route::Forward(NodeId(1)), Route::Here(Role::Home)));
        assert_eq!(route(4, true), Route::Here(Role::Home), "nobody else could be reached from there");
    }

    #[test]
    fn a_home_replica_that_lacks_writes_leaves_them_to_another_one_that_can_be_reached() {
        let route = |down, forwarded| {
            let quorum = quorum(Level::Quorum);
            route((NodeId(1), Role::Home), true, &quorum, &BTreeSet::from(down), forwarded)
        };
        assert_eq!(route([NodeId(2); 2], false), Route::Forward(NodeId(3)));
        assert_eq!(route([NodeId(2); 2], true), Route::Here(Role::Home));
        assert_eq!(route([NodeId(2), NodeId(3)], false), Route::Here(Role::Home));
    }

    #[test]
    fn only_any_lets_a_stranger_act() {
        let down = BTreeSet::from([NodeId(1), NodeId(2), NodeId(3)]);
        let route = |level| route((NodeId(9), Role::Stranger), false, &quorum(level), &down, false);
        assert_eq!(route(Level::Any), Route::Here(Role::Stranger));
        assert_eq!(route(Level::One), Route::Nowhere);
    }
}

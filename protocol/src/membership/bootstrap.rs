//! Bootstrapping: whether a node with an empty data directory founds a cluster, joins one, or is rebuilt.
//!
//! **Promise.** A cluster is founded only when an operator says so, and never because a node cannot reach an existing
//! one. A node never takes part as a replica that has forgotten its votes.
//!
//! **Rules.** The node asks all other nodes of its configuration for their [`Presence`], again and again.
//! - *Upon one that is a member*: ask that one for admission. A node that is no member joins. A member is rebuilt
//!   ([`Rebuild`]), and a former one asks for both. It makes its directory only with the layout that admits it.
//! - *Upon a call from a member that the configuration does not list*: never found a cluster.
//! - *Upon being told to found the cluster, and all of them being empty*: found it, if they would found the same one.
//!   First listen until every member would have called.
//! - *Upon all of them being empty or founders that have neither served nor met this node*, and one being such a
//!   founder: follow that founder.
//! - *Otherwise*: wait. Silence says nothing, and neither does an empty directory: its disk may not be mounted.

use std::collections::BTreeMap;

use quorate_ring::{NodeId, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::membership::layout::{Layout, LayoutChange, MemberChange, Rebuild, Site};
use crate::{Defect, Options, ProtocolVersion};

/// The state that a node reports to a peer with an empty data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Presence {
    /// The node's stage of bootstrapping.
    pub stage: Stage,
    /// The cluster version of the node's layout, or of the layout with which the node would found a cluster.
    pub version: ProtocolVersion,
    /// The origin of that layout.
    pub origin: u64,
    /// The ring epoch of that layout.
    pub epoch: RingEpoch,
}

/// How far a node has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stage {
    /// The node has no data directory.
    Empty,
    /// The node has a data directory that has never served, and has met no directory of the asking node.
    New,
    /// The node has served, or remembers a directory of the asking node.
    Member,
}

impl Presence {
    /// Returns the presence of a node that has no data directory, and would found the cluster with `first`.
    #[must_use]
    pub fn empty(first: &Layout) -> Self {
        Self { stage: Stage::Empty, version: first.version(), origin: first.origin(), epoch: first.epoch() }
    }

    /// Returns the presence of a node that acts by `layout`.
    #[must_use]
    pub fn of(layout: &Layout, has_served: bool, has_met_asker: bool) -> Self {
        Self { stage: if has_served || has_met_asker { Stage::Member } else { Stage::New }, ..Self::empty(layout) }
    }

    /// Whether the answering node has founded, or would found, the cluster whose first layout is `first`.
    fn is_founder_of(&self, first: &Layout) -> bool {
        let is_same = self.epoch == first.epoch() && self.origin == first.founded_at(self.version).origin();
        is_same && self.stage != Stage::Member
    }
}

/// The calls that a node with an empty data directory has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// A node that has called this node as a peer, and that this node's configuration does not list.
    pub unlisted: Option<NodeId>,
    /// Whether this node has listened for longer than members pause between two calls.
    pub has_listened: bool,
    /// Whether an operator is telling this node to found the cluster.
    pub is_told: bool,
}

impl Calls {
    /// Records that `caller` has called this node as its peer.
    pub fn hear(&mut self, first: &Layout, caller: NodeId) {
        if !first.members().contains_key(&caller) {
            self.unlisted.get_or_insert(caller);
        }
    }
}

/// The next step of a node with an empty data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Make the directory with this layout.
    Found(Box<Layout>),
    /// Send [`request`] to any of these members.
    Ask(Vec<NodeId>),
    /// This node is in a cluster with the given node, whose address this node does not know. Ask all nodes again later.
    Called(NodeId),
    /// Ask all nodes again later.
    Wait {
        /// The nodes that have not answered.
        silent: Vec<NodeId>,
        /// The nodes that would found another cluster, because their configuration differs.
        differing: Vec<NodeId>,
    },
}

/// Decides the next step after one round of peer requests. `first` is the layout that the configuration would found.
#[must_use]
pub fn step(first: &Layout, me: NodeId, answers: &BTreeMap<NodeId, Presence>, calls: Calls, options: Options) -> Step {
    let strangers = answers.iter().filter(|(_, presence)| !presence.is_founder_of(first));
    let (differing, members): (Vec<NodeId>, Vec<NodeId>) =
        strangers.map(|(node, _)| *node).partition(|node| answers[node].stage == Stage::Empty);
    if !members.is_empty() {
        return Step::Ask(members);
    }
    if let Some(member) = calls.unlisted {
        return Step::Called(member);
    }
    let may_found = (calls.is_told && calls.has_listened) || answers.values().any(|it| it.stage == Stage::New);
    let silent: Vec<NodeId> = first.others(me).into_iter().filter(|node| !answers.contains_key(node)).collect();
    if may_found && differing.is_empty() && (silent.is_empty() || options.has(Defect::FoundedUponSilence)) {
        return Step::Found(Box::new(founded_with(first, answers)));
    }
    Step::Wait { silent, differing }
}

/// Returns the first layout, at the newest cluster version that all responding nodes support. A layout with regions
/// keeps its version, because an older version cannot hold regions.
#[must_use]
pub fn founded_with(first: &Layout, answers: &BTreeMap<NodeId, Presence>) -> Layout {
    let versions = answers.values().map(|presence| presence.version).filter(|_| first.regions().is_empty());
    first.founded_at(versions.fold(first.version(), Ord::min))
}

/// Returns the change that a new node asks of a member that knows the layout `known`. The node may make its directory
/// with the first layout that is chosen upon this request and [admits](Layout::admits) the node's `claim`.
#[must_use]
pub fn request(known: &Layout, node: NodeId, site: Site, claim: u64) -> LayoutChange {
    let Site { address, zone, weight, .. } = site;
    let returns = known.is_former_member(node);
    if returns || known.members().contains_key(&node) {
        LayoutChange::Rebuild(Rebuild { node, address, claim })
    } else {
        LayoutChange::Member(MemberChange::Join { node, address, zone, weight })
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::{Member, Partitions, RingSpec};

    use super::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);
    const TOLD: Calls = Calls { unlisted: None, has_listened: true, is_told: true };

    fn first(nodes: u64) -> Layout {
        let members = (1..=nodes).map(|node| Member::new(NodeId(node))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::new(8).expect("a power of two"), members);
        Layout::found(spec, [], []).expect("a ring").founded_at(ProtocolVersion::NEWEST)
    }

    fn after(answers: &[(NodeId, Presence)]) -> Step {
        step(&first(3), N1, &answers.iter().copied().collect(), TOLD, Options::default())
    }

    #[test]
    fn a_node_that_lists_only_itself_listens_first_and_founds_nothing_once_it_is_called() {
        let alone = |calls| step(&first(1), N1, &BTreeMap::new(), calls, Options::default());
        assert_eq!(alone(Calls { has_listened: false, ..TOLD }), Step::Wait { silent: vec![], differing: vec![] });
        assert_eq!(alone(TOLD), Step::Found(Box::new(first(1))));
        let mut calls = TOLD;
        calls.hear(&first(1), N2);
        assert_eq!(alone(calls), Step::Called(N2));
    }

    #[test]
    fn a_node_that_is_not_told_founds_nothing_and_follows_a_founder() {
        let (empty, new) = (Presence::empty(&first(3)), Presence::of(&first(3), false, false));
        let untold = |nodes, answers: &[_]| {
            let calls = Calls { is_told: false, ..TOLD };
            step(&first(nodes), N1, &answers.iter().copied().collect(), calls, Options::default())
        };
        let waits = Step::Wait { silent: vec![], differing: vec![] };
        assert_eq!([untold(1, &[]), untold(3, &[(N2, empty), (N3, empty)])], [waits.clone(), waits]);
        assert_eq!(untold(3, &[(N2, empty), (N3, new)]), Step::Found(Box::new(first(3))));
    }

    #[test]
    fn a_cluster_is_founded_only_when_all_others_answer_that_there_is_none() {
        let (empty, new) = (Presence::empty(&first(3)), Presence::of(&first(3), false, false));
        assert_eq!(after(&[(N2, empty), (N3, new)]), Step::Found(Box::new(first(3))));
        assert_eq!(after(&[(N2, empty)]), Step::Wait { silent: vec![N3], differing: vec![] });
        let other = Presence::empty(&first(4));
        assert_eq!(after(&[(N2, empty), (N3, other)]), Step::Wait { silent: vec![], differing: vec![N3] });
    }

    #[test]
    fn one_node_that_has_served_or_remembers_this_one_prevents_a_founding() {
        let empty = Presence::empty(&first(3));
        for member in [Presence::of(&first(3), true, false), Presence::of(&first(3), false, true)] {
            assert_eq!(after(&[(N2, empty), (N3, member)]), Step::Ask(vec![N3]));
            assert_eq!(after(&[(N3, member)]), Step::Ask(vec![N3]));
        }
    }

    #[test]
    fn founders_begin_at_a_version_that_all_speak() {
        let founded = founded_with(
            &first(3),
            &BTreeMap::from([(N2, Presence::empty(&first(3).founded_at(ProtocolVersion::OLDEST)))]),
        );
        assert_eq!(founded.version(), ProtocolVersion::OLDEST);
        assert_ne!(founded.origin(), first(3).origin());
        assert_eq!(founded.founded_at(ProtocolVersion::NEWEST), first(3));
    }
}

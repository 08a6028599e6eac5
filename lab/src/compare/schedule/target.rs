//! The target of a fault: the nodes, links or region that the fault affects.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_ring::{NodeId, Region};
use serde::Serialize;

use crate::cluster::{FaultState, InvalidFault};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// A process is killed, and is started again on its data.
    Kill,
    /// A process is paused with its connections open, and resumes.
    Pause,
    /// Messages between sides are lost; clients are on the side of the node beside them.
    Partition,
    /// Messages from one node to another are lost, in this direction only.
    OneWay,
    /// The messages that a node sends to other nodes arrive late.
    Slow,
    /// A node's wall clock is wrong.
    Skew,
    /// A partition between one region and all others.
    Cut,
}

impl FaultKind {
    /// All kinds of fault.
    pub const ALL: [Self; 7] =
        [Self::Kill, Self::Pause, Self::Partition, Self::OneWay, Self::Slow, Self::Skew, Self::Cut];

    /// Returns whether this kind of fault is injected by a signal to a process, which must therefore be a process that
    /// we started.
    pub fn needs_process(self) -> bool {
        matches!(self, Self::Kill | Self::Pause)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// There is no fault of this name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no fault {text:?}; write kill, pause, partition, one-way, slow, skew or cut")]
pub struct UnknownKind {
    /// The text that the user wrote.
    pub text: String,
}

impl FromStr for FaultKind {
    type Err = UnknownKind;

    fn from_str(text: &str) -> Result<Self, UnknownKind> {
        Self::ALL.into_iter().find(|kind| kind.to_string() == text).ok_or_else(|| UnknownKind { text: text.to_owned() })
    }
}

/// A fault and its target.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Target {
    /// The node whose process dies.
    Kill(NodeId),
    /// The node whose process is paused.
    Pause(NodeId),
    /// The sides of a network partition, none of which is empty. A node on no side reaches all nodes.
    Partition(Vec<BTreeSet<NodeId>>),
    /// The direction in which messages are lost.
    OneWay { from: NodeId, to: NodeId },
    /// A sender whose messages arrive later by `delay`.
    Slow { node: NodeId, delay: Duration },
    /// A node whose clock is `skew_ms` ahead, or behind if `skew_ms` is negative.
    Skew { node: NodeId, skew_ms: i64 },
    /// A region that is cut off. Its nodes are the first of the two sides.
    Cut { region: Region, sides: Vec<BTreeSet<NodeId>> },
}

impl Target {
    /// The kind of fault.
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Kill(_) => FaultKind::Kill,
            Self::Pause(_) => FaultKind::Pause,
            Self::Partition(_) => FaultKind::Partition,
            Self::OneWay { .. } => FaultKind::OneWay,
            Self::Slow { .. } => FaultKind::Slow,
            Self::Skew { .. } => FaultKind::Skew,
            Self::Cut { .. } => FaultKind::Cut,
        }
    }

    /// Returns the nodes that the target names.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        match self {
            Self::Kill(node) | Self::Pause(node) | Self::Slow { node, .. } | Self::Skew { node, .. } => {
                BTreeSet::from([*node])
            }
            Self::Partition(sides) | Self::Cut { sides, .. } => sides.iter().flatten().copied().collect(),
            Self::OneWay { from, to } => BTreeSet::from([*from, *to]),
        }
    }

    /// Returns whether two faults cannot be active at the same time: they affect the same process, or both decide which
    /// links are cut.
    pub fn excludes(&self, other: &Self) -> bool {
        let cuts = |target: &Self| matches!(target, Self::Partition(_) | Self::OneWay { .. } | Self::Cut { .. });
        match (cuts(self), cuts(other)) {
            (true, true) => true,
            (false, false) => self.nodes() == other.nodes(),
            (true, false) | (false, true) => false,
        }
    }

    /// Adds the fault's effects on links and clocks to `faults`.
    pub(crate) fn add_to(&self, faults: &mut FaultState) -> Result<(), InvalidFault> {
        match self {
            Self::Kill(_) | Self::Pause(_) => Ok(()),
            Self::Partition(sides) | Self::Cut { sides, .. } => faults.partition(sides),
            Self::OneWay { from, to } => faults.one_way(*from, *to),
            Self::Slow { node, delay } => faults.slow(*node, *delay),
            Self::Skew { node, skew_ms } => faults.skew(*node, *skew_ms),
        }
    }

    /// Returns the target as a request spells it: without commas and blanks.
    pub(super) fn spelling(&self) -> String {
        match self {
            Self::Kill(_) | Self::Pause(_) | Self::OneWay { .. } | Self::Cut { .. } => self.to_string(),
            Self::Partition(_) => self.to_string().replace(',', "+"),
            Self::Slow { node, delay } => format!("{node}={}", short(*delay)),
            Self::Skew { node, skew_ms } => format!("{node}={}", Ahead(*skew_ms)),
        }
    }
}

impl fmt::Display for Target {
    /// `n2`, `n1|n2,n3`, `n1>n2`, `n3 200ms`, `n2 +3s`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(node) | Self::Pause(node) => node.fmt(f),
            Self::Cut { region, .. } => region.fmt(f),
            Self::Partition(sides) => {
                let names = |side: &BTreeSet<NodeId>| side.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",");
                f.write_str(&sides.iter().map(names).collect::<Vec<_>>().join("|"))
            }
            Self::OneWay { from, to } => write!(f, "{from}>{to}"),
            Self::Slow { node, delay } => write!(f, "{node} {}", short(*delay)),
            Self::Skew { node, skew_ms } => write!(f, "{node} {}", Ahead(*skew_ms)),
        }
    }
}

/// A clock's error with its sign.
struct Ahead(i64);

impl fmt::Display for Ahead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { '-' } else { '+' };
        write!(f, "{sign}{}", short(Duration::from_millis(self.0.unsigned_abs())))
    }
}

/// Formats a time as one word: `1s500ms`.
pub(super) fn short(time: Duration) -> String {
    humantime::format_duration(time).to_string().replace(' ', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);

    #[test]
    fn targets_are_written_for_people_and_for_requests() {
        let sides = Target::Partition(vec![BTreeSet::from([N1]), BTreeSet::from([N2, N3])]);
        let slow = Target::Slow { node: N3, delay: Duration::from_millis(1_200) };
        let behind = Target::Skew { node: N2, skew_ms: -3_000 };
        let shown = [&sides, &slow, &behind].map(|target| (target.to_string(), target.spelling()));
        let expected = [("n1|n2,n3", "n1|n2+n3"), ("n3 1s200ms", "n3=1s200ms"), ("n2 -3s", "n2=-3s")];
        assert_eq!(shown, expected.map(|(people, request)| (people.to_owned(), request.to_owned())));
    }

    #[test]
    fn faults_exclude_each_other_on_one_process_and_on_the_links() {
        let partition = Target::Partition(vec![BTreeSet::from([N1]), BTreeSet::from([N2, N3])]);
        let one_way = Target::OneWay { from: N2, to: N3 };
        let slow = Target::Slow { node: N2, delay: Duration::from_millis(200) };
        assert!(partition.excludes(&one_way) && one_way.excludes(&partition));
        assert!(Target::Kill(N2).excludes(&slow) && Target::Pause(N2).excludes(&Target::Kill(N2)));
        assert!(!Target::Kill(N1).excludes(&slow), "two processes");
        assert!(!Target::Kill(N1).excludes(&partition), "one can die in a partition");
    }
}

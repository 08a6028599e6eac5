//! Faults: their kinds, and the schedule of the faults that come and go.
//!
//! A seed draws a random *subset* of kinds (swarm testing, Groce et al. 2012): in a run with all faults at once few
//! operations succeed, and bugs stay hidden that show only without one of the faults.
//!
//! Faults come and go in *episodes*. The end of an episode ends only the faults that began in it: if several episodes
//! keep a process down, the process stays down until the last episode ends. So leaving out one kind of fault leaves the
//! others as they were.

mod schedule;

use std::collections::BTreeSet;
use std::fmt;

use quorate_ring::NodeId;
use serde::Serialize;

pub(crate) use self::schedule::{off_ms, schedule};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// Messages are lost.
    Loss,
    /// Some messages take very long, and so overtake each other.
    Delay,
    /// Messages arrive twice.
    Duplicate,
    /// Two groups of nodes do not hear each other.
    Partition,
    /// A one-way cut: one node hears another, but is not heard by it.
    OneWay,
    /// Two groups of nodes that only one node reaches both of.
    Bridge,
    /// One client and one node reach nobody else.
    Isolation,
    /// A process dies and is started again; what was not synced may be lost.
    Crash,
    /// All connections of a living process break. Messages that were sent to the process before still arrive.
    Reset,
    /// All processes but one die at about the same time.
    Blackout,
    /// A process is stopped in an orderly way and started again.
    Restart,
    /// A process pauses for a while.
    Pause,
    /// All messages of a node take long.
    Slow,
    /// The nodes' wall clocks are off, each by another time, from the beginning to the heal.
    Skew,
    /// The wall clock of a node or a client jumps, ahead or back, by seconds or by days, and mostly comes back.
    ClockJump,
    /// A disk has no room for a while.
    DiskFull,
    /// A crash leaves a damaged log.
    FlippedBits,
    /// A disk is lost and the node comes back with an empty one.
    DiskLoss,
    /// A node has not yet heard of the current ring epoch.
    EpochLag,
    /// A node refuses requests as if it were overloaded.
    Overload,
    /// A disk is put back from a copy that was made earlier.
    OldCopy,
    /// A process is restarted while it reaches one client and no peer.
    LoneRestart,
}

impl FaultKind {
    /// All kinds of fault.
    pub const ALL: &[Self] = &[
        Self::Loss,
        Self::Delay,
        Self::Duplicate,
        Self::Partition,
        Self::OneWay,
        Self::Bridge,
        Self::Isolation,
        Self::Crash,
        Self::Reset,
        Self::Blackout,
        Self::Restart,
        Self::Pause,
        Self::Slow,
        Self::Skew,
        Self::ClockJump,
        Self::DiskFull,
        Self::FlippedBits,
        Self::DiskLoss,
        Self::EpochLag,
        Self::Overload,
        Self::OldCopy,
        Self::LoneRestart,
    ];
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A time during which something is wrong. No two of a run have the same number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Episode(pub(crate) u32);

/// Something that is done to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Messages from one node to another are lost.
    Cut { from: NodeId, to: NodeId },
    /// A network partition: no node hears a node of another group. A node in several groups is heard by all those
    /// groups.
    Partition(Vec<BTreeSet<NodeId>>),
    /// A node and a client reach nobody but each other.
    Isolate { node: NodeId, client: u8 },
    /// The cuts, partitions and isolation of the episode end.
    Mend,
    /// A process dies.
    Crash(NodeId),
    /// A process dies right after the next thing it writes, before that is synced.
    CrashOnWrite(NodeId),
    /// A process dies while it sends its next Paxos proposal: some acceptors get the proposal, and others do not.
    CrashOnProposal(NodeId),
    /// All connections of a process break, and the process lives on.
    Reset(NodeId),
    /// All connections of a process break when a client's eventual write has just arrived, and the process pauses for a
    /// moment before it handles the write.
    ResetOnWrite(NodeId),
    /// A process is stopped in an orderly way.
    Stop(NodeId),
    /// A dead process is started.
    Start(NodeId),
    /// A process pauses.
    Pause(NodeId),
    /// A paused process resumes.
    Resume(NodeId),
    /// All messages from and to a node take `micros` longer. 0 ends the fault.
    Slow { node: NodeId, micros: u64 },
    /// A node's wall clock jumps; back if negative.
    Jump { node: NodeId, ms: i64 },
    /// A client's wall clock jumps.
    JumpOfClient { client: u8, ms: i64 },
    /// A disk has no room (`true`), or has some again.
    DiskFull(NodeId, bool),
    /// A process dies and its log has a damaged entry.
    FlipBits(NodeId),
    /// A process dies, its disk is replaced by an empty one.
    LoseDisk(NodeId),
    /// A disk is copied, and its process goes on.
    CopyDisk(NodeId),
    /// A process dies, and its disk is replaced by an earlier copy.
    RestoreDisk(NodeId),
    /// A process dies, and its disk is rolled back to an earlier copy block by block, so that the node cannot notice.
    RollBack(NodeId),
    /// A node acts under the epoch before the current one (`true`), or under the current one.
    EpochLag(NodeId, bool),
    /// A node refuses requests as overloaded (`true`), or accepts requests again.
    Overload(NodeId, bool),
}

impl Fault {
    /// Returns the nodes that the fault names.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        match self {
            Self::Cut { from, to } => vec![*from, *to],
            Self::Partition(groups) => groups.iter().flatten().copied().collect(),
            Self::Mend | Self::JumpOfClient { .. } => Vec::new(),
            Self::Isolate { node, .. }
            | Self::Crash(node)
            | Self::CrashOnWrite(node)
            | Self::CrashOnProposal(node)
            | Self::Reset(node)
            | Self::ResetOnWrite(node)
            | Self::Stop(node)
            | Self::Start(node)
            | Self::Pause(node)
            | Self::Resume(node)
            | Self::Slow { node, .. }
            | Self::Jump { node, .. }
            | Self::DiskFull(node, _)
            | Self::FlipBits(node)
            | Self::LoseDisk(node)
            | Self::CopyDisk(node)
            | Self::RollBack(node)
            | Self::RestoreDisk(node)
            | Self::EpochLag(node, _)
            | Self::Overload(node, _) => vec![*node],
        }
    }
}

/// A faulty state in which an episode keeps a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ActiveFault {
    Down(NodeId),
    Paused(NodeId),
    Slow(NodeId),
    Full(NodeId),
    Behind(NodeId),
    Overloaded(NodeId),
}

impl Fault {
    /// Returns the active fault that this fault begins (`true`) or ends (`false`), if it does either.
    pub(crate) fn active_fault(&self) -> Option<(ActiveFault, bool)> {
        match self {
            Self::Crash(node)
            | Self::CrashOnWrite(node)
            | Self::CrashOnProposal(node)
            | Self::Stop(node)
            | Self::FlipBits(node)
            | Self::LoseDisk(node)
            | Self::RollBack(node)
            | Self::RestoreDisk(node) => Some((ActiveFault::Down(*node), true)),
            Self::Start(node) => Some((ActiveFault::Down(*node), false)),
            Self::Pause(node) => Some((ActiveFault::Paused(*node), true)),
            Self::Resume(node) => Some((ActiveFault::Paused(*node), false)),
            Self::Slow { node, micros } => Some((ActiveFault::Slow(*node), *micros > 0)),
            Self::DiskFull(node, begins) => Some((ActiveFault::Full(*node), *begins)),
            Self::EpochLag(node, begins) => Some((ActiveFault::Behind(*node), *begins)),
            Self::Overload(node, begins) => Some((ActiveFault::Overloaded(*node), *begins)),
            _ => None,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut { from, to } => write!(f, "cut {from} -> {to}"),
            Self::Partition(groups) => {
                f.write_str("partition")?;
                for (number, group) in groups.iter().enumerate() {
                    let names: Vec<String> = group.iter().map(NodeId::to_string).collect();
                    write!(f, "{} {}", if number == 0 { "" } else { " |" }, names.join(" "))?;
                }
                Ok(())
            }
            Self::Isolate { node, client } => write!(f, "isolate {node} with c{client}"),
            Self::Mend => f.write_str("mend"),
            Self::Crash(node) => write!(f, "crash {node}"),
            Self::CrashOnWrite(node) => write!(f, "crash {node} on its next write"),
            Self::CrashOnProposal(node) => write!(f, "crash {node} on its next proposal"),
            Self::Reset(node) => write!(f, "reset the connections of {node}"),
            Self::ResetOnWrite(node) => write!(f, "reset the connections of {node} on its next eventual write"),
            Self::Stop(node) => write!(f, "stop {node}"),
            Self::Start(node) => write!(f, "start {node}"),
            Self::Pause(node) => write!(f, "pause {node}"),
            Self::Resume(node) => write!(f, "resume {node}"),
            Self::Slow { node, micros } => write!(f, "slow {node} by {micros}us"),
            Self::Jump { node, ms } => write!(f, "clock of {node} jumps by {ms}ms"),
            Self::JumpOfClient { client, ms } => write!(f, "clock of c{client} jumps by {ms}ms"),
            Self::DiskFull(node, true) => write!(f, "disk of {node} full"),
            Self::DiskFull(node, false) => write!(f, "disk of {node} has room"),
            Self::FlipBits(node) => write!(f, "flip bits in the log of {node}"),
            Self::LoseDisk(node) => write!(f, "lose the disk of {node}"),
            Self::CopyDisk(node) => write!(f, "copy the disk of {node}"),
            Self::RestoreDisk(node) => write!(f, "restore the disk of {node} from its copy"),
            Self::RollBack(node) => write!(f, "roll the disk of {node} back to its snapshot"),
            Self::EpochLag(node, true) => write!(f, "{node} falls behind the ring epoch"),
            Self::EpochLag(node, false) => write!(f, "{node} reaches the ring epoch"),
            Self::Overload(node, true) => write!(f, "{node} overloaded"),
            Self::Overload(node, false) => write!(f, "{node} not overloaded"),
        }
    }
}

/// A fault, and the episode that the fault begins or ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Strike {
    pub(crate) episode: Episode,
    pub(crate) fault: Fault,
}

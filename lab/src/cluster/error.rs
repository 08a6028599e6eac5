//! The errors of a local cluster.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use quorate_ring::NodeId;

use super::faults::InvalidFault;
use super::link::LinkError;
use super::regions::RegionError;
use super::spec::Facts;

/// Why an operation on a cluster of processes failed. Unless the variant says otherwise, the cluster is unchanged and
/// can still be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum ClusterError {
    /// The nodes have not agreed on a change feed.
    #[error("the change feed, which within:T needs, could not be turned on")]
    NoFeed {
        /// The last failure.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("cannot {doing} {}", path.display())]
    File { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot take {count} ports on 127.0.0.1")]
    Ports { count: u16, source: io::Error },
    #[error("a local cluster has 1 to {nodes_max} nodes, not {nodes}")]
    NodeCount { nodes: u16, nodes_max: u16 },
    #[error("a cluster of {nodes} can keep 1 to {nodes} replicas of a key, not {replicas}")]
    ReplicaCount { replicas: u8, nodes: u16 },
    #[error("{} holds a cluster of {kept}, not of {asked}; start that one, or give another directory", dir.display())]
    OtherShape { dir: PathBuf, kept: Box<Facts>, asked: Box<Facts> },
    #[error("{} does not describe a cluster", path.display())]
    Description { path: PathBuf, source: serde_json::Error },
    #[error("cannot start {node} as {}", binary.display())]
    Spawn { node: NodeId, binary: PathBuf, source: io::Error },
    #[error("{node} ended by itself ({status}); its log ends with:\n{log}")]
    Exited { node: NodeId, status: ExitStatus, log: LogTail },
    #[error("{node} did not answer within {within:?}; its log ends with:\n{log}")]
    Silent { node: NodeId, within: Duration, source: LinkError, log: LogTail },
    #[error("after {within:?}, {observer} still sees {peer} {}", if *up { "up" } else { "down" })]
    PeerView { observer: NodeId, peer: NodeId, up: bool, within: Duration },
    /// A node did not stop on SIGTERM. It still runs.
    #[error("{node} did not stop within {within:?} of SIGTERM")]
    NotStopped { node: NodeId, within: Duration },
    /// A node did not pause on SIGSTOP in time. The node will pause later, and counts as paused.
    #[error("{node} still runs {within:?} after SIGSTOP")]
    NotPaused { node: NodeId, within: Duration },
    #[error("there is no {node}; the nodes are {}", nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))]
    UnknownNode { node: NodeId, nodes: Vec<NodeId> },
    /// A new node needs a name that no node has had: the other nodes would mistake it for the node that they know.
    #[error("the name {node} is taken, or was; {free} is free")]
    Taken { node: NodeId, free: NodeId },
    #[error("no node runs that could let {node} in")]
    NobodyRuns { node: NodeId },
    #[error("{node} is not running; `restart {node}` starts it")]
    NotRunning { node: NodeId },
    #[error("cannot signal the process of {node}")]
    Process { node: NodeId, source: io::Error },
    #[error("faults are not enabled in this cluster; start it with enable_faults")]
    FaultsDisabled,
    #[error(transparent)]
    InvalidFault(#[from] InvalidFault),
    #[error(transparent)]
    Region(#[from] RegionError),
    /// The faults could not be sent to a node. They are sent again with the next fault.
    #[error("cannot set the faults of {node}")]
    Faults { node: NodeId, source: LinkError },
    #[error("too many writes wait for `lose` or `hold`; `release` takes them back")]
    TooManyTraps,
    #[error("no write was held within {within:?}; `hold PREFIX` must come before a write of a key that begins so")]
    NothingHeld { within: Duration },
}

/// The last lines of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTail {
    lines: Vec<String>,
}

impl LogTail {
    const LINES_MAX: usize = 20;
    const BYTES_MAX: usize = 16 * 1024;

    /// Reads the end of a log; empty if there is none.
    pub fn read(path: &Path) -> Self {
        let bytes = std::fs::read(path).unwrap_or_default();
        let end = &bytes[bytes.len().saturating_sub(Self::BYTES_MAX)..];
        let text = String::from_utf8_lossy(end);
        let mut lines: Vec<String> = text.lines().rev().take(Self::LINES_MAX).map(str::to_owned).collect();
        lines.reverse();
        Self { lines }
    }

    /// Returns whether the node has ended because another process listens on the node's address.
    pub(crate) fn says_port_is_taken(&self, address: &str) -> bool {
        let text: Vec<&str> = self.lines.iter().flat_map(|line| line.split_whitespace()).collect();
        text.join(" ").contains(&format!("cannot listen on {address}; is another process using it?"))
    }
}

impl fmt::Display for LogTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lines.is_empty() {
            return f.write_str("  (the log is empty)");
        }
        let lines: Vec<String> = self.lines.iter().map(|line| format!("  {line}")).collect();
        f.write_str(&lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_log_is_its_last_lines() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        assert_eq!(LogTail::read(&path).to_string(), "  (the log is empty)");
        let text: String = (0..2_000).map(|line| format!("line {line} of a long log\n")).collect();
        std::fs::write(&path, text).expect("written");
        let tail = LogTail::read(&path);
        assert_eq!(tail.lines.len(), LogTail::LINES_MAX);
        assert!(tail.to_string().ends_with("  line 1999 of a long log"));
    }
}

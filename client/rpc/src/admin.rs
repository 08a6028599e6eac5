//! The RPC service for fault injection, which tests and demonstrations use. Only a node that was started with
//! `--enable-faults` serves it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::OpId;
use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

/// The longest pause. A paused node cannot be told to resume.
pub const PAUSE_MS_MAX: u64 = 30_000;

/// A fault on the messages from this node to another node, answers included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LinkFault {
    /// Whether the messages are lost.
    pub cut: bool,
    /// The extra delay of the messages, in microseconds.
    pub delay_micros: u64,
}

/// All faults of one node. Setting them replaces all faults that were set before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Faults {
    /// Links from this node to others; one direction only.
    pub links: BTreeMap<NodeId, LinkFault>,
    /// How far this node's wall clock is wrong, in milliseconds.
    pub skew_ms: i64,
}

/// A fault for the next write of a key with a prefix, in any bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trap {
    /// The beginning of the key.
    pub prefix: Bytes,
    /// What happens to the write.
    pub fault: WriteFault,
}

/// A fault of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteFault {
    /// The write is applied, and its client is told that the outcome is unknown.
    LoseAnswer,
    /// The write and its retries wait for [`Admin::release`].
    Hold,
}

/// The calls that inject faults into a node.
#[tarpc::service]
pub trait Admin {
    /// Replaces the node's faults; returns once they are in force.
    async fn set_faults(faults: Faults);
    /// The faults in force.
    async fn faults() -> Faults;
    /// Pauses the node for `ms` milliseconds, [`PAUSE_MS_MAX`] at most; returns before the pause.
    async fn pause(ms: u64);
    /// The faults that the node was started with.
    async fn initial_faults() -> Faults;
    /// Sets a trap; false if there are too many. A node of the last release has none of the calls from here on.
    async fn set_trap(trap: Trap) -> bool;
    /// Lets the first trap that fits a write of these keys catch its operation. Returns the operation's fault.
    async fn spring_trap(keys: Vec<Bytes>, op: OpId) -> Option<WriteFault>;
    /// The number of writes that are held.
    async fn held() -> usize;
    /// Ends the fault of one operation. Without one, ends those of all operations, and removes all traps.
    async fn release(op: Option<OpId>);
}

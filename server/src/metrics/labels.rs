//! Metric labels, and how their values are spelled.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use quorate_node::env::{Ending, Op};
use quorate_protocol::Level;
use quorate_protocol::api::failure::Outcome;
use quorate_protocol::api::staleness::StalenessBound;

/// The label for the operation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OpLabel(pub(crate) Op);

impl OpLabel {
    /// Returns the ways in which this operation can end.
    pub(super) fn endings(self) -> &'static [Ended] {
        match self.0 {
            Op::Get | Op::Scan => &[Ended::Ok, Ended::NotApplied],
            Op::Put | Op::Delete | Op::Modify => &[Ended::Ok, Ended::NotApplied, Ended::Unknown],
            Op::Cas | Op::Commit => &[Ended::Ok, Ended::Conflict, Ended::NotApplied, Ended::Unknown],
        }
    }
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Ended {
    Ok,
    /// A compare-and-set whose expectation did not hold, or a transaction that was aborted.
    Conflict,
    NotApplied,
    Unknown,
}

impl From<Outcome> for Ended {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::NotApplied => Self::NotApplied,
            Outcome::Unknown => Self::Unknown,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LevelLabel(Level);

impl LevelLabel {
    /// Leaves out the region and the bound: clients may name any, and each would make new series.
    pub(super) fn of(level: Level) -> Self {
        Self(match level {
            Level::LocalQuorumIn(_) => Level::LocalQuorum,
            Level::Within(_) => Level::Within(StalenessBound::MAX),
            _ => level,
        })
    }
}

impl EncodeLabelValue for LevelLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        use std::fmt::Write;
        if self.0.bound().is_some() { encoder.write_str("within") } else { write!(encoder, "{}", self.0) }
    }
}

impl OpLabel {
    pub(crate) fn name(self) -> &'static str {
        match self.0 {
            Op::Get => "get",
            Op::Put => "put",
            Op::Delete => "delete",
            Op::Scan => "scan",
            Op::Cas => "cas",
            Op::Modify => "modify",
            Op::Commit => "commit",
        }
    }
}

impl EncodeLabelValue for OpLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        EncodeLabelValue::encode(&self.name(), encoder)
    }
}

impl Ended {
    pub(crate) fn of(ending: Ending<'_>) -> Self {
        match ending {
            Ending::Ok => Self::Ok,
            Ending::Conflict => Self::Conflict,
            Ending::Failed(failure) => failure.outcome.into(),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Conflict => "conflict",
            Self::NotApplied => "not_applied",
            Self::Unknown => "unknown",
        }
    }
}

impl EncodeLabelValue for Ended {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        EncodeLabelValue::encode(&self.name(), encoder)
    }
}

/// The label for when a read repaired a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RepairKind {
    /// The read repaired the replica before it answered.
    Blocking,
    /// The read repaired the replica after it answered.
    Background,
}

impl EncodeLabelValue for RepairKind {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        let text = match self {
            Self::Blocking => "blocking",
            Self::Background => "background",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

/// Why the node dropped a hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Dropped {
    /// The hint's peer already has the most hints allowed, or the store accepted no hint.
    Full,
    /// The hint grew too old.
    Expired,
    /// The peer will never accept the hint.
    Refused,
}

impl EncodeLabelValue for Dropped {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        let text = match self {
            Self::Full => "full",
            Self::Expired => "expired",
            Self::Refused => "refused",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

/// Why the node closed or refused an incoming connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WhyClosed {
    /// The connection was idle, or had sent no hello, and another connection needed its slot.
    Place,
    /// The connection did not finish its requests, or did not read its answers, and memory was scarce.
    Memory,
    /// Busy clients hold all client slots.
    Full,
}

impl EncodeLabelValue for WhyClosed {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        let text = match self {
            Self::Place => "place",
            Self::Memory => "memory",
            Self::Full => "full",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RequestLabels {
    pub(super) op: OpLabel,
    pub(super) level: LevelLabel,
    pub(super) outcome: Ended,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct LevelLabels {
    pub(super) level: LevelLabel,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RepairLabels {
    pub(super) kind: RepairKind,
    pub(super) level: LevelLabel,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct DroppedLabels {
    pub(super) reason: Dropped,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ClosedLabels {
    pub(super) reason: WhyClosed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct PeerLabels {
    pub(super) peer: String,
}

/// The kind of a message to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MessageKind {
    /// A request. All requests that share a frame count as one message.
    Request,
    /// A reply to another node's request.
    Reply,
    /// A notice that the sender no longer waits for a reply.
    Cancel,
    /// A heartbeat, a request about buckets, Merkle trees or tombstones, or the answer to one.
    Heartbeat,
}

impl EncodeLabelValue for MessageKind {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        let text = match self {
            Self::Request => "request",
            Self::Reply => "reply",
            Self::Cancel => "cancel",
            Self::Heartbeat => "heartbeat",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct MessageLabels {
    pub(super) kind: MessageKind,
}

/// A direction between this node and another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Way {
    /// From this node to the other node.
    Out,
    /// From the other node to this node.
    Back,
}

impl EncodeLabelValue for Way {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        let text = match self {
            Self::Out => "out",
            Self::Back => "back",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct DelayLabels {
    pub(super) peer: String,
    pub(super) direction: Way,
}

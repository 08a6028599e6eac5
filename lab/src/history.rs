//! Lines of a history: one JSON object per operation, for checkers.
//!
//! `docs/lab/history-format.md` says what each member means. This module checks nothing: whoever runs a workload
//! records what was done and seen, and the checker examines the record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::ClientBuilder;
use quorate_protocol::api::failure::ReplicaStatus;
use serde::{Serialize, Serializer};

use crate::answer::{Answer, Ending};

/// The action that an operation asked for.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    Read,
    /// A write. `shown` holds the values of the read whose context the write used.
    Write {
        value: String,
        shown: Option<Vec<String>>,
    },
    /// A compare-and-set. `by_token` says that the store compared the version that `expect` was read with, not the
    /// values.
    Cas {
        value: String,
        expect: Vec<String>,
        by_token: bool,
    },
}

/// One operation. Members that are `None`, empty or false are left out; `value` and `return` never are.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Line<'a> {
    pub(crate) process: u64,
    pub(crate) op: &'static str,
    pub(crate) key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expect: Option<Values>,
    pub(crate) value: Values,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) observed: Option<Values>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) due: Option<u64>,
    pub(crate) call: u64,
    #[serde(rename = "return")]
    pub(crate) returned: Option<u64>,
    pub(crate) outcome: &'static str,
    pub(crate) level: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) op_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) asked: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) stale: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) refused: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) covers: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shown: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) dots: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) attempts: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) update: bool,
}

impl Line<'_> {
    /// The line of an operation, without process, key and level. The times count from the begin of the history. `name`
    /// gives the text for a value of the answer.
    pub(crate) fn new(action: Action, times: Range<Duration>, answer: &Answer, name: fn(&Bytes) -> String) -> Self {
        let asked = answer.replicas.iter().filter(|report| report.status != ReplicaStatus::NotAsked);
        let stale = answer.replicas.iter().filter(|report| report.stale);
        let line = Self {
            call: nanos(times.start),
            returned: (answer.ending != Ending::Unknown).then(|| nanos(times.end)),
            outcome: match answer.ending {
                Ending::Ok => "ok",
                Ending::Conflict | Ending::NotApplied => "fail",
                Ending::Unknown => "unknown",
            },
            token: answer.token.map(|token| token.to_string()),
            op_id: answer.op.map(|op| op.to_string()),
            node: answer.coordinator.map(|node| node.to_string()),
            asked: asked.map(|report| report.node.to_string()).collect(),
            stale: stale.map(|report| report.node.to_string()).collect(),
            ..Self::default()
        };
        let found = Values(answer.values.iter().map(name).collect());
        match action {
            Action::Read => Self { op: "read", value: found, ..line },
            Action::Write { value, shown } => Self { op: "write", value: Values(vec![value]), shown, ..line },
            Action::Cas { value, expect, by_token } => {
                let observed = (answer.ending == Ending::Conflict && !answer.values_omitted).then_some(found);
                // Refused means: failed without proof that another value was there. A version can change while the
                // value stays, when an eventual write arrives that was already replaced.
                let refused = match answer.ending {
                    Ending::NotApplied => true,
                    Ending::Conflict => by_token && observed.as_ref().is_none_or(|found| found.0 == expect),
                    Ending::Ok | Ending::Unknown => false,
                };
                Self { op: "cas", value: Values(vec![value]), expect: Some(Values(expect)), observed, refused, ..line }
            }
        }
    }
}

/// Converts a duration to nanoseconds, as histories and reports count time.
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The value that was written, or the values that a read returned: null if absent, a list if there are siblings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Values(pub(crate) Vec<String>);

impl Serialize for Values {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.as_slice() {
            [] => serializer.serialize_none(),
            [one] => serializer.serialize_str(one),
            several => serializer.collect_seq(several),
        }
    }
}

/// The cluster version for a header, from the first node that tells its layout.
pub(crate) async fn cluster_version(client: ClientBuilder) -> Option<u64> {
    let client = client.operator().connect().await.ok()?;
    for node in client.nodes() {
        if let Ok(Some(layout)) = client.layout_of(node).await {
            return Some(layout.version().0.into());
        }
    }
    None
}

/// The first line of a history, which describes the run.
pub(crate) fn header_line(header: &impl Serialize) -> Vec<u8> {
    let mut line = Vec::new();
    append(&mut line, &BTreeMap::from([("header", header)]));
    line
}

/// Appends a JSON line to the buffer `piece`.
pub(crate) fn append(piece: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(&mut *piece, line).expect("plain values go into memory");
    piece.push(b'\n');
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_protocol::api::failure::ReplicaReport;
    use quorate_protocol::{ClientId, OpId};
    use quorate_ring::NodeId;

    use super::*;

    /// An answer of n1, which asked itself and a stale n2, but not n3.
    pub(crate) fn acknowledged() -> Answer {
        let asked =
            |node, stale| ReplicaReport { status: ReplicaStatus::Answered, stale, ..ReplicaReport::not_asked(node) };
        Answer {
            op: Some(OpId { client: ClientId(0xab), lane: 1, seq: 4, issued_ms: 9 }),
            coordinator: Some(NodeId(1)),
            replicas: vec![asked(NodeId(1), false), asked(NodeId(2), true), ReplicaReport::not_asked(NodeId(3))],
            ..Answer::new(Ending::Ok, Vec::new())
        }
    }
}

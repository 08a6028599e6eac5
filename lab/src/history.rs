//! Lines of a history: one JSON object per operation, for checkers.
//!
//! `docs/lab/history-format.md` says what each member means. This module checks nothing: whoever runs a workload
//! records what was done and seen, and the checker examines the record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_checker::format::{OperationLine, Values, write_line};
use quorate_checker::history::{Kind, Outcome};
use quorate_client::ClientBuilder;
use quorate_protocol::api::failure::ReplicaStatus;
use serde::Serialize;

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

impl Action {
    /// The line of an operation, without its level. The times count from the begin of the history. `name` gives the
    /// text for a value of the answer.
    pub(crate) fn line<'a>(
        self,
        process: u64,
        key: &'a str,
        times: Range<Duration>,
        answer: &Answer,
        name: fn(&Bytes) -> String,
    ) -> OperationLine<'a> {
        let asked = answer.replicas.iter().filter(|report| report.status != ReplicaStatus::NotAsked);
        let stale = answer.replicas.iter().filter(|report| report.stale);
        let line = OperationLine {
            end: (answer.ending != Ending::Unknown).then(|| nanos(times.end)),
            outcome: match answer.ending {
                Ending::Ok => Outcome::Ok,
                Ending::Conflict | Ending::NotApplied => Outcome::Fail,
                Ending::Unknown => Outcome::Unknown,
            },
            token: answer.token.map(|token| token.to_string().into()),
            op_id: answer.op.map(|op| op.to_string().into()),
            node: answer.coordinator.map(|node| node.to_string().into()),
            asked: asked.map(|report| report.node.to_string().into()).collect(),
            stale: stale.map(|report| report.node.to_string().into()).collect(),
            ..OperationLine::new(process, Kind::Read, key, nanos(times.start))
        };
        let (found, one) =
            (Values::shown(answer.values.iter().map(name).collect()), |it: String| Some(Values::One(it.into())));
        match self {
            Self::Read => OperationLine { value: Some(found), ..line },
            Self::Write { value, shown } => {
                OperationLine { op: Kind::Write, value: one(value), shown: shown.map(Values::list), ..line }
            }
            Self::Cas { value, expect, by_token } => {
                let expect = Values::shown(expect);
                let observed = (answer.ending == Ending::Conflict && !answer.values_omitted).then_some(found);
                // Refused means: failed without proof that another value was there. A version can change while the
                // value stays, when an eventual write arrives that was already replaced.
                let refused = match answer.ending {
                    Ending::NotApplied => true,
                    Ending::Conflict => by_token && observed.as_ref().is_none_or(|found| *found == expect),
                    Ending::Ok | Ending::Unknown => false,
                };
                OperationLine { op: Kind::Cas, value: one(value), expect: Some(expect), observed, refused, ..line }
            }
        }
    }
}

/// Converts a duration to nanoseconds, as histories and reports count time.
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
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
    write_line(line, piece).expect("plain values go into memory");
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

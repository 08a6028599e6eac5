//! JSON output: `--output json` prints one object on one line, with these field names. They are part of the interface:
//! fields may be added, never renamed.
//!
//! ```text
#![doc = include_str!("json-fields.txt")]
//! ```

use quorate_client::{Cas, Changed, Context, Current, Error, Fate, OpId, Read, Staleness, Subject, Token, Written};
use quorate_protocol::Outcome;
use quorate_protocol::api::failure::{Receipt, ReplicaReport, ReplicaStatus};
use quorate_ring::NodeId;
use quorate_rpc::kv::Sibling;
use serde::{Deserialize, Serialize};

use crate::output::text::text_or_base64;

/// The field names of every object, for people: what `help json` and the manual page print.
pub(crate) const FIELDS: &str = include_str!("json-fields.txt");

/// The JSON form of a read's result.
#[derive(Debug, Serialize)]
pub(crate) struct ReadFields {
    outcome: &'static str,
    bucket: String,
    #[serde(flatten)]
    key: KeyFields,
    found: bool,
    #[serde(flatten)]
    value: Option<ValueFields>,
    /// The value's remaining time to live.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u128>,
    siblings: Vec<SiblingFields>,
    context: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    staleness: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    behind_ms: Option<u64>,
    receipt: ReceiptFields,
}

/// A key that a scan found.
#[derive(Debug, Serialize)]
pub(crate) struct ScanFields {
    #[serde(flatten)]
    key: KeyFields,
    #[serde(flatten)]
    value: Option<ValueFields>,
    siblings: Vec<SiblingFields>,
    context: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

/// The current state of a watched key.
#[derive(Debug, Serialize)]
pub(crate) struct WatchFields {
    #[serde(flatten)]
    found: ScanFields,
    /// The number of the key's changes since the key was last printed.
    changes: u64,
}

impl WatchFields {
    pub(crate) fn new(read: &Read) -> Self {
        Self { found: ScanFields::new(read), changes: read.unseen() }
    }
}

/// One of many keys that could not be read or written.
#[derive(Debug, Serialize)]
pub(crate) struct ErrorOfKey {
    #[serde(flatten)]
    key: Option<KeyFields>,
    outcome: &'static str,
    error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    operation_id: Option<String>,
}

/// The result of a write, a compare-and-set or an increment.
#[derive(Debug, Serialize)]
pub(crate) struct ChangeFields {
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflict: Option<bool>,
    bucket: String,
    #[serde(flatten)]
    key: KeyFields,
    /// Whether the key had a value; absent if the reply does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    found: Option<bool>,
    #[serde(flatten)]
    value: Option<ValueFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<ValueFields>>,
    /// The number after an increment.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<i64>,
    operation_id: String,
    context: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    receipt: ReceiptFields,
}

/// The JSON form of the outcome of an operation that the user asked about.
#[derive(Debug, Serialize)]
pub(crate) struct FateFields {
    outcome: &'static str,
    bucket: String,
    #[serde(flatten)]
    key: KeyFields,
    operation_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// The value that the operation's function returned.
    #[serde(flatten)]
    result: Option<ValueFields>,
}

/// One of a key's current values.
#[derive(Debug, Serialize)]
pub(crate) struct SiblingFields {
    #[serde(flatten)]
    value: ValueFields,
    dot: String,
    written_ms: u64,
    operation_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outline: Option<OutlineFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
}

/// A collection that is too large for a value.
#[derive(Debug, Serialize)]
struct OutlineFields {
    r#type: &'static str,
    entries: u64,
    bytes: u64,
}

/// A key, under one of two field names.
#[derive(Debug, Serialize)]
pub(crate) struct KeyFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
}

/// A value, under one of two field names.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ValueFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value_base64: Option<String>,
}

/// The JSON form of an operation's receipt: the level and the replicas that it reached.
#[derive(Debug, Serialize)]
pub(crate) struct ReceiptFields {
    level: String,
    coordinator: String,
    epoch: u64,
    needed: u8,
    answered: usize,
    versions: u8,
    micros: u64,
    hint_only: bool,
    rounds: u16,
    replicas: Vec<ReplicaFields>,
}

/// One replica's part in an operation.
#[derive(Debug, Serialize)]
pub(crate) struct ReplicaFields {
    node: String,
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
    micros: u64,
    stale: bool,
    repaired: bool,
    hinted: bool,
}

/// The value, if there is one alone.
fn single(read: &Read) -> Option<ValueFields> {
    match read.siblings() {
        [only] => Some(ValueFields::new(&only.value)),
        [] | [_, _, ..] => None,
    }
}

impl ScanFields {
    pub(crate) fn new(read: &Read) -> Self {
        Self {
            key: KeyFields::new(read.key()),
            value: single(read),
            siblings: read.siblings().iter().map(SiblingFields::from).collect(),
            context: read.context().to_string(),
            token: read.token().map(|token| token.to_string()),
        }
    }
}

impl ErrorOfKey {
    pub(crate) fn new(error: &Error) -> Self {
        let key = if let Subject::Key(key) = &error.operation().subject { Some(KeyFields::new(key)) } else { None };
        let operation_id = error.op().map(|op| op.to_string());
        Self { key, outcome: outcome(error.outcome()), error: error.to_string(), operation_id }
    }
}

impl ReadFields {
    pub(crate) fn new(bucket: &str, read: &Read) -> Self {
        Self {
            outcome: "ok",
            bucket: bucket.to_owned(),
            key: KeyFields::new(read.key()),
            found: !read.siblings().is_empty(),
            value: single(read),
            ttl_ms: read.ttl().map(|ttl| ttl.as_millis()),
            siblings: read.siblings().iter().map(SiblingFields::from).collect(),
            context: read.context().to_string(),
            token: read.token().map(|token| token.to_string()),
            staleness: read.staleness().map(Staleness::name),
            behind_ms: read.staleness().and_then(Staleness::behind_ms),
            receipt: ReceiptFields { level: read.level().to_string(), ..read.receipt().into() },
        }
    }
}

impl ChangeFields {
    fn new(bucket: &str, key: &[u8], op: OpId, context: &Context, token: Option<Token>, receipt: &Receipt) -> Self {
        Self {
            outcome: "ok",
            conflict: None,
            bucket: bucket.to_owned(),
            key: KeyFields::new(key),
            found: None,
            value: None,
            values: None,
            result: None,
            operation_id: op.to_string(),
            context: context.to_string(),
            token: token.map(|token| token.to_string()),
            receipt: receipt.into(),
        }
    }

    pub(crate) fn written(bucket: &str, key: &[u8], written: &Written) -> Self {
        let mut fields = Self::new(bucket, key, written.op(), written.context(), written.token(), written.receipt());
        fields.receipt.level = written.level().to_string();
        fields
    }

    fn changed<T>(bucket: &str, key: &[u8], changed: &Changed<T>) -> Self {
        Self::new(bucket, key, changed.op(), changed.context(), Some(changed.token()), changed.receipt())
    }

    /// A compare-and-set that was applied.
    pub(crate) fn applied(bucket: &str, key: &[u8], changed: &Changed<Cas>) -> Self {
        Self { conflict: Some(false), ..Self::changed(bucket, key, changed) }
    }

    /// A compare-and-set that found something else.
    pub(crate) fn conflict(bucket: &str, key: &[u8], changed: &Changed<Cas>, current: &Current) -> Self {
        Self {
            outcome: "not_applied",
            conflict: Some(true),
            found: current.values.as_ref().map(|values| !values.is_empty()),
            value: current.single().map(|value| ValueFields::new(value)),
            values: current.values.as_ref().map(|values| values.iter().map(|value| ValueFields::new(value)).collect()),
            ..Self::changed(bucket, key, changed)
        }
    }

    /// A change of when the value expires, if there was one.
    pub(crate) fn expiring(bucket: &str, key: &[u8], changed: &Changed<bool>) -> Self {
        Self { found: Some(changed.value), ..Self::changed(bucket, key, changed) }
    }

    pub(crate) fn incremented(bucket: &str, key: &[u8], changed: &Changed<i64>) -> Self {
        Self { result: Some(changed.value), ..Self::changed(bucket, key, changed) }
    }
}

impl FateFields {
    pub(crate) fn new(bucket: &str, key: &[u8], op: OpId, fate: &Fate) -> Self {
        let (outcome, why, token, result) = match fate {
            Fate::Applied { token, result } => ("ok", None, token.map(|token| token.to_string()), result.as_ref()),
            Fate::NotApplied(why) => ("not_applied", Some(why.to_string()), None, None),
            Fate::Unknown(why) => ("unknown", Some(why.to_string()), None, None),
        };
        let result = result.map(|result| ValueFields::new(result));
        Self {
            outcome,
            bucket: bucket.to_owned(),
            key: KeyFields::new(key),
            operation_id: op.to_string(),
            why,
            token,
            result,
        }
    }
}

impl From<&Sibling> for SiblingFields {
    fn from(sibling: &Sibling) -> Self {
        Self {
            value: ValueFields::new(&sibling.value),
            dot: sibling.dot.to_string(),
            written_ms: sibling.hlc.ms(),
            operation_id: sibling.op.map(|op| op.to_string()),
            expires_ms: sibling.expiry.map(|expiry| expiry.at_ms),
            content_type: sibling.media_type.as_ref().map(|it| it.as_str().to_owned()),
            outline: sibling.outline().map(|it| OutlineFields {
                r#type: it.kind.name(),
                entries: it.entries,
                bytes: it.bytes,
            }),
        }
    }
}

impl KeyFields {
    pub(crate) fn new(key: &[u8]) -> Self {
        let (key, key_base64) = text_or_base64(key);
        Self { key, key_base64 }
    }
}

impl ValueFields {
    pub(crate) fn new(value: &[u8]) -> Self {
        let (value, value_base64) = text_or_base64(value);
        Self { value, value_base64 }
    }
}

impl From<&Receipt> for ReceiptFields {
    fn from(receipt: &Receipt) -> Self {
        Self {
            level: receipt.level.to_string(),
            coordinator: receipt.coordinator.to_string(),
            epoch: receipt.epoch.0,
            needed: receipt.needed,
            answered: receipt.answered(),
            versions: receipt.versions,
            micros: receipt.micros,
            hint_only: receipt.hint_only,
            rounds: receipt.rounds,
            replicas: receipt.replicas.iter().map(ReplicaFields::from).collect(),
        }
    }
}

impl From<&ReplicaReport> for ReplicaFields {
    fn from(report: &ReplicaReport) -> Self {
        let (status, refusal) = match &report.status {
            ReplicaStatus::NotAsked => ("not_asked", None),
            ReplicaStatus::Waiting => ("waiting", None),
            ReplicaStatus::Answered => ("answered", None),
            ReplicaStatus::Down => ("down", None),
            ReplicaStatus::TimedOut => ("timed_out", None),
            ReplicaStatus::Refused(refusal) => ("refused", Some(refusal.to_string())),
        };
        Self {
            node: report.node.to_string(),
            status,
            refusal,
            micros: report.micros,
            stale: report.stale,
            repaired: report.repaired,
            hinted: report.hinted,
        }
    }
}

/// How JSON spells an outcome that is not `ok`.
pub(crate) fn outcome(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::NotApplied => "not_applied",
        Outcome::Unknown => "unknown",
    }
}

/// Node names in order.
pub(crate) fn nodes(nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    nodes.into_iter().map(|node| node.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use quorate_protocol::Level;
    use quorate_protocol::replica::Refusal;
    use quorate_ring::RingEpoch;

    use super::*;

    fn json(fields: &impl Serialize) -> String {
        serde_json::to_string(fields).expect("plain fields serialise")
    }

    #[test]
    fn bytes_are_text_or_base64() {
        assert_eq!(json(&KeyFields::new(b"cart:7")), r#"{"key":"cart:7"}"#);
        assert_eq!(json(&ValueFields::new(&[0xff])), r#"{"value_base64":"/w=="}"#);
    }

    #[test]
    fn a_receipt_has_the_documented_fields() {
        let answered =
            ReplicaReport { status: ReplicaStatus::Answered, micros: 210, ..ReplicaReport::not_asked(NodeId(2)) };
        let refused =
            ReplicaReport { status: ReplicaStatus::Refused(Refusal::DiskFull), ..ReplicaReport::not_asked(NodeId(1)) };
        let receipt = Receipt {
            level: Level::One,
            coordinator: NodeId(2),
            epoch: RingEpoch(1),
            needed: 1,
            replicas: vec![answered, refused],
            versions: 1,
            micros: 350,
            hint_only: false,
            rounds: 0,
        };
        let documented = concat!(
            r#"{"level":"one","coordinator":"n2","epoch":1,"needed":1,"answered":1,"versions":1,"micros":350,"#,
            r#""hint_only":false,"rounds":0,"#,
            r#""replicas":[{"node":"n2","status":"answered","micros":210,"stale":false,"repaired":false,"#,
            r#""hinted":false},"#,
            r#"{"node":"n1","status":"refused","refusal":"has no disk space left","micros":0,"stale":false,"#,
            r#""repaired":false,"hinted":false}]}"#,
        );
        assert_eq!(json(&ReceiptFields::from(&receipt)), documented);
    }
}

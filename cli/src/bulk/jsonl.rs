//! One JSON object per line: the bulk format that carries everything a key holds.
//!
//! ```text
//! {"bucket":"default","key":"cart:7","siblings":[{"value":"milk"},{"value_base64":"/w=="}]}
//! ```
//!
//! `bucket` may be missing when reading: the bucket of `--bucket`, else `default`. Of `key` and `key_base64` exactly
//! one is present, and so in each sibling of `value` and `value_base64`. A value that expires has `expires_ms`, in
//! milliseconds since 1970. Unknown fields are refused.

use bytes::Bytes;
use quorate_protocol::{Body, MediaType};
use serde::{Deserialize, Serialize};

use super::Record;
use crate::text::{InvalidInput, from_base64, text_or_base64};

/// Why a line is no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JsonlError {
    #[error("not a record in JSON")]
    Json { source: serde_json::Error },
    #[error("write exactly one of {what} and {what}_base64")]
    OneOf { what: &'static str },
    #[error(transparent)]
    Base64(#[from] InvalidInput),
    #[error("siblings is empty: a record has at least one value")]
    NoSiblings,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bucket: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    siblings: Vec<Sibling>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sibling {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content_type: Option<MediaType>,
}

/// Writes one record, with its line feed, to the end of `line`.
pub(crate) fn encode(record: &Record, line: &mut String) {
    let (key, key_base64) = text_or_base64(&record.key);
    let sibling = |body: &Body| {
        let (value, value_base64) = text_or_base64(body.value().map_or(&[], |value| value));
        Sibling { value, value_base64, expires_ms: body.expires_ms(), content_type: body.media_type().cloned() }
    };
    let siblings = record.values.iter().map(sibling).collect();
    let object = Line { bucket: record.bucket.clone(), key, key_base64, siblings };
    line.push_str(&serde_json::to_string(&object).expect("texts always serialise"));
    line.push('\n');
}

/// Reads one line.
pub(crate) fn decode(line: &[u8]) -> Result<Record, JsonlError> {
    let line: Line = serde_json::from_slice(line).map_err(|source| JsonlError::Json { source })?;
    let key = one_of("key", line.key, line.key_base64)?;
    let value = |sibling: Sibling| {
        let value = one_of("value", sibling.value, sibling.value_base64)?;
        Ok::<_, JsonlError>(Body::until(value, sibling.expires_ms).typed(sibling.content_type))
    };
    let values = line.siblings.into_iter().map(value).collect::<Result<Vec<_>, _>>()?;
    if values.is_empty() {
        return Err(JsonlError::NoSiblings);
    }
    Ok(Record { bucket: line.bucket, key, values })
}

fn one_of(what: &'static str, text: Option<String>, base64: Option<String>) -> Result<Bytes, JsonlError> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => Ok(from_base64(what, &base64)?),
        (Some(_), Some(_)) | (None, None) => Err(JsonlError::OneOf { what }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_line_is_the_documented_one() {
        let record = Record {
            bucket: Some("default".to_owned()),
            key: "cart:7".into(),
            values: vec![
                Body::Value("milk".into()),
                Body::Expiring { value: Bytes::from_static(&[0xff]), at_ms: 1_700_000_000_000 },
                Body::until("{}".into(), Some(7)).typed("application/json".to_owned().try_into().ok()),
            ],
        };
        let mut line = String::new();
        encode(&record, &mut line);
        let siblings = concat!(
            r#"[{"value":"milk"},{"value_base64":"/w==","expires_ms":1700000000000},"#,
            r#"{"value":"{}","expires_ms":7,"content_type":"application/json"}]"#
        );
        let documented = format!(r#"{{"bucket":"default","key":"cart:7","siblings":{siblings}}}"#);
        assert_eq!(line.trim_end(), documented);
        assert_eq!(decode(line.trim_end().as_bytes()).expect("written so"), record);
    }

    #[test]
    fn incomplete_and_ambiguous_lines_are_refused() {
        let refused = |line: &str| decode(line.as_bytes()).expect_err("not a record").to_string();
        assert_eq!(refused(r#"{"key":"a","siblings":[]}"#), "siblings is empty: a record has at least one value");
        assert_eq!(refused(r#"{"siblings":[{"value":"1"}]}"#), "write exactly one of key and key_base64");
        let both = r#"{"key":"a","siblings":[{"value":"1","value_base64":"MQ=="}]}"#;
        assert_eq!(refused(both), "write exactly one of value and value_base64");
        assert_eq!(refused(r#"{"key":"a","siblings":[{"value_base64":"?"}]}"#), "the value is not base64");
        assert_eq!(refused(r#"{"key":"a","value":"1"}"#), "not a record in JSON");
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_back(key in vec(any::<u8>(), 1..20), values in vec(vec(any::<u8>(), 0..20), 1..4)) {
            let values = values.into_iter().map(|value| Body::Value(Bytes::from(value))).collect();
            let record = Record { bucket: None, key: key.into(), values };
            let mut line = String::new();
            encode(&record, &mut line);
            prop_assert_eq!(line.matches('\n').count(), 1);
            prop_assert_eq!(decode(line.trim_end().as_bytes()).expect("written so"), record);
        }
    }
}

//! One JSON object per line: the bulk format that carries everything a key holds.
//!
//! ```text
//! {"bucket":"default","key":"cart:7","siblings":[{"value":"milk"},{"value_base64":"/w=="}]}
//! ```
//!
//! `bucket` may be missing when reading: the bucket of `--bucket`, else `default`. Of `key` and `key_base64` exactly
//! one is present, and so in each sibling of `value` and `value_base64`. A value that expires has `expires_ms`, in
//! milliseconds since 1970. Unknown fields are refused.
//!
//! A record with one value may have the fields of its sibling in place of `siblings`: `{"key":"a","value":"1"}`.
//! There `key` may be a number, and `value` any JSON but `null`.
//!
//! A large collection takes several lines, each with `"piece":{"offset":1000,"total":5000}`.

use bytes::Bytes;
use quorate_config::shortened;
use quorate_gateway::compact;
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::api::collection::{Collection, Outline};
use quorate_protocol::bounded::at_most;
use quorate_protocol::{Body, MediaType};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::Record;
use super::cursor::ROW_BYTES_MAX;
use super::objects::key_of;
use super::pieces::Piece;
use crate::output::text::{InvalidInput, from_base64, text_or_base64};

/// The most siblings of a line. Replicas that merge can give a key more than its bucket lets a client write.
const SIBLINGS_MAX: usize = 1024;

/// The formats that people often have in a file in place of one JSON object on each line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mistake {
    #[error("a JSON array, and not one object on each line; `jq -c '.[]'` converts it")]
    Array,
    #[error("an object goes on in the next line; `jq -c .` puts each on one")]
    Indented,
    #[error("a comment or a code fence, which JSON does not have; remove it")]
    Comment,
    #[error("a comma at the end of an object; remove it")]
    Comma,
    #[error("U+{:04X} is not ASCII; type a no-break space or a typographic quote again in ASCII", u32::from(*.0))]
    NotAscii(char),
}

impl Mistake {
    /// The one in a line that could not be read, if any.
    pub(crate) fn of(line: &str) -> Option<Self> {
        match line.trim_ascii().as_bytes() {
            [b'[', ..] => return Some(Self::Array),
            [b'{'] => return Some(Self::Indented),
            _ => {}
        }
        let error = serde_json::from_str::<IgnoredAny>(line).err().filter(serde_json::Error::is_syntax)?;
        let (before, after) = line.split_at(line.floor_char_boundary(offset(line, &error)));
        match (before.trim_end().chars().next_back(), after.chars().next()?) {
            (_, '#' | '/' | '`') => Some(Self::Comment),
            (Some(','), '}' | ']') | (Some('}'), ',') => Some(Self::Comma),
            (_, found) => (!found.is_ascii()).then_some(Self::NotAscii(found)),
        }
    }
}

/// Returns the number of bytes of `text` before an error.
fn offset(text: &str, error: &serde_json::Error) -> usize {
    let lines_before: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    (lines_before + error.column()).saturating_sub(1)
}

/// Why a line is no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JsonlError {
    /// `at` counts the bytes of the text before the error.
    #[error("not a record in JSON: {}", shortened(error).replace(&format!(" at line {} ", error.line()), " at "))]
    Json { error: serde_json::Error, at: usize },
    #[error("`{word}` is no number of JSON, though Python's json.dump writes it; write null or a text in its place")]
    NotFinite { word: &'static str, at: usize },
    #[error(
        "the field {} is not of a record; to store each object as a value, name the field with its key in --key-column",
        shortened(name)
    )]
    Row { name: String },
    #[error(transparent)]
    Mistake(Mistake),
    #[error("a text is longer than the limit of {} MiB", ROW_BYTES_MAX >> 20)]
    LongText,
    #[error("no bucket can have the name {:?}", shortened(name))]
    Bucket { name: String },
    #[error("write either siblings or the fields of one value")]
    Both,
    #[error("write exactly one of {what} and {what}_base64")]
    OneOf { what: &'static str },
    #[error(transparent)]
    Base64(#[from] InvalidInput),
    #[error("siblings is empty: a record has at least one value")]
    NoSiblings,
    #[error("a piece is a collection with entries between its offset and its total; only the first has siblings")]
    Piece,
    #[error("the piece before this one is missing; keep all lines of a collection, in the order of the dump")]
    Order,
    #[error("the rest of this collection is missing: the file is cut short; remove its lines, or dump it again")]
    Unfinished,
    #[error("this is the outline of a collection, without its entries; dump the key with this version of quorate")]
    Outline,
}

impl JsonlError {
    pub(super) fn of(text: &str, error: serde_json::Error) -> Self {
        let at = offset(text, &error);
        let is_there = |word: &&str| text.get(at..).is_some_and(|rest| rest.starts_with(word));
        if let Some(word) = ["NaN", "Infinity"].into_iter().find(is_there).filter(|_| error.is_syntax()) {
            return Self::NotFinite { word, at };
        }
        let said = error.to_string();
        match said.strip_prefix("unknown field ").and_then(|rest| rest.split_once(", expected one of `bucket`")) {
            Some((name, _)) => Self::Row { name: name.to_owned() },
            None => Mistake::of(text).filter(|_| !error.is_data()).map_or(Self::Json { error, at }, Self::Mistake),
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "text_or_number")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    piece: Option<Piece>,
    #[serde(deserialize_with = "bounded")]
    siblings: Option<Vec<Sibling>>,
    // Not a flattened `Sibling`: serde would first hold all unknown fields in memory.
    #[serde(skip_serializing, deserialize_with = "text_or_json")]
    value: Option<String>,
    #[serde(skip_serializing)]
    value_base64: Option<String>,
    #[serde(skip_serializing)]
    expires_ms: Option<u64>,
    #[serde(skip_serializing)]
    content_type: Option<MediaType>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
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
    let object = Line {
        bucket: record.bucket.clone(),
        key,
        key_base64,
        piece: record.piece,
        siblings: Some(siblings),
        ..Line::default()
    };
    line.push_str(&serde_json::to_string(&object).expect("texts always serialise"));
    line.push('\n');
}

/// Reads one line.
pub(crate) fn decode(line: &str) -> Result<Record, JsonlError> {
    if has_long_text(line) {
        return Err(JsonlError::LongText);
    }
    // Serde would take an array as the fields in their order.
    if line.trim_ascii_start().starts_with('[') {
        return Err(JsonlError::Mistake(Mistake::Array));
    }
    let Line { bucket, key, key_base64, piece, siblings, value, value_base64, expires_ms, content_type } =
        serde_json::from_str(line).map_err(|error| JsonlError::of(line, error))?;
    if let Some(name) = bucket.as_ref().filter(|name| name.parse::<BucketName>().is_err()) {
        return Err(JsonlError::Bucket { name: name.clone() });
    }
    let key = one_of("key", key, key_base64)?;
    let single = Sibling { value, value_base64, expires_ms, content_type };
    if siblings.is_some() && single != Sibling::default() {
        return Err(JsonlError::Both);
    }
    let value = |sibling: Sibling| {
        let value = one_of("value", sibling.value, sibling.value_base64)?;
        Ok::<_, JsonlError>(Body::until(value, sibling.expires_ms).typed(sibling.content_type))
    };
    let values = siblings.unwrap_or_else(|| vec![single]).into_iter().map(value).collect::<Result<Vec<_>, _>>()?;
    if values.is_empty() {
        return Err(JsonlError::NoSiblings);
    }
    if values.iter().any(|value| Outline::is(value.media_type())) {
        return Err(JsonlError::Outline);
    }
    if let Some(Piece { offset, total }) = piece
        && (!(1..=total.saturating_sub(offset)).contains(&entries(&values)) || (offset > 0 && values.len() > 1))
    {
        return Err(JsonlError::Piece);
    }
    Ok(Record { bucket, key, values, piece })
}

/// The number of entries of the last value.
pub(super) fn entries(values: &[Body]) -> u64 {
    values.last().and_then(Collection::of).map_or(0, |piece| piece.entries().len() as u64)
}

/// Returns whether a line has a very long string. Serde holds several copies of a string when it quotes the string in
/// an error.
fn has_long_text(line: &str) -> bool {
    let (mut bytes, mut is_quoted) = (0, false);
    line.len() > ROW_BYTES_MAX
        && line.split('"').any(|piece| {
            bytes += piece.len() + 1;
            let is_long = is_quoted && bytes > ROW_BYTES_MAX;
            if (piece.len() - piece.trim_end_matches('\\').len()).is_multiple_of(2) {
                (bytes, is_quoted) = (0, !is_quoted);
            }
            is_long
        })
}

fn text_or_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Option::deserialize(deserializer)?.map(key_of).transpose().map_err(D::Error::custom)
}

fn text_or_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match Option::deserialize(deserializer)?.map(RawValue::get) {
        Some(text) if text.starts_with('"') => serde_json::from_str(text).map_err(D::Error::custom),
        json => Ok(json.map(compact)),
    }
}

fn bounded<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Sibling>>, D::Error> {
    at_most::<_, _, SIBLINGS_MAX>(deserializer).map(Some)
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
            piece: None,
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
        assert_eq!(decode(line.trim_end()).expect("written so"), record);
    }

    #[test]
    fn incomplete_and_ambiguous_lines_are_refused() {
        let refused = |line: &str| decode(line).expect_err("not a record").to_string();
        assert_eq!(refused(r#"{"key":"a","siblings":[]}"#), "siblings is empty: a record has at least one value");
        assert_eq!(refused(r#"{"siblings":[{"value":"1"}]}"#), "write exactly one of key and key_base64");
        let both = r#"{"key":"a","siblings":[{"value":"1","value_base64":"MQ=="}]}"#;
        assert_eq!(refused(both), "write exactly one of value and value_base64");
        assert_eq!(refused(r#"{"key":"a","siblings":[{"value_base64":"?"}]}"#), "the value is not base64");
        assert_eq!(refused(r#"{"key":"a","value":"1","siblings":[]}"#), JsonlError::Both.to_string());
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_back(key in vec(any::<u8>(), 1..20), values in vec(vec(any::<u8>(), 0..20), 1..4)) {
            let values = values.into_iter().map(|value| Body::Value(Bytes::from(value))).collect();
            let record = Record { bucket: None, key: key.into(), values, piece: None };
            let mut line = String::new();
            encode(&record, &mut line);
            prop_assert_eq!(line.matches('\n').count(), 1);
            prop_assert_eq!(decode(line.trim_end()).expect("written so"), record);
        }
    }
}

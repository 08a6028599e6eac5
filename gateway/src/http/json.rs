//! JSON encoding of keys and values. Bytes are text if they are UTF-8 without control characters. Others stand in a
//! field that ends in `_base64`.

use std::convert::Infallible;

use axum::response::sse::{Event, KeepAlive};
use axum::response::{IntoResponse, Response, Sse};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use quorate_client::{Read, Sibling};
use serde::Serialize;
use utoipa::ToSchema;

use super::problem::Problem;

/// One of a key's values.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct StoredValue {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// In place of `value` if that is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    /// The name of the write that put it.
    #[serde(skip_serializing_if = "Option::is_none")]
    dot: Option<String>,
    /// When it was put, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    written_ms: Option<u64>,
    /// When it expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// A key with what it holds.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct Item {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// In place of `key` if that is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// Oldest first. Empty if the key has no value; several after concurrent writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) siblings: Option<Vec<StoredValue>>,
    /// A write with this context replaces these values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) context: Option<String>,
    /// At `linearizable`: the key's version, for compare-and-set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<String>,
    /// In a watch: about how many states before this one were not told.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) skipped: Option<u64>,
}

impl From<&Bytes> for StoredValue {
    fn from(bytes: &Bytes) -> Self {
        let (value, value_base64) = text_or_base64(bytes);
        Self { value, value_base64, ..Self::default() }
    }
}

impl From<&Sibling> for StoredValue {
    fn from(sibling: &Sibling) -> Self {
        Self {
            content_type: sibling.media_type.as_ref().map(|media_type| media_type.as_str().to_owned()),
            dot: Some(sibling.dot.to_string()),
            written_ms: Some(sibling.hlc.ms()),
            expires_ms: sibling.expiry.map(|expiry| expiry.at_ms),
            ..Self::from(&sibling.value)
        }
    }
}

impl StoredValue {
    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.value.as_ref().or(self.value_base64.as_ref()).map_or(0, String::len)
    }
}

impl Item {
    /// The key alone.
    pub(super) fn named(key: &[u8]) -> Self {
        let (key, key_base64) = text_or_base64(key);
        Self { key, key_base64, ..Self::default() }
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        let texts = [&self.key, &self.key_base64, &self.context].into_iter().flatten().map(String::len);
        size_of::<Self>() + texts.chain(self.siblings.iter().flatten().map(StoredValue::bytes)).sum::<usize>()
    }
}

impl From<&Read> for Item {
    fn from(read: &Read) -> Self {
        Self {
            siblings: Some(read.siblings().iter().map(StoredValue::from).collect()),
            context: Some(read.context().to_string()),
            token: read.token().map(|token| token.to_string()),
            ..Self::named(read.key())
        }
    }
}

pub(crate) fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        // JSON takes six bytes for a control character.
        Ok(text) if bytes.iter().all(|byte| *byte >= b' ' || byte.is_ascii_whitespace()) => {
            (Some(text.to_owned()), None)
        }
        _ => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}

/// Decodes a field that is given either as text or as base64.
pub(super) fn one_of(field: &str, text: Option<String>, base64: Option<String>) -> Result<Bytes, Problem> {
    match (text, base64.map(|base64| BASE64_STANDARD.decode(base64))) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(Ok(bytes))) => Ok(bytes.into()),
        (None, Some(Err(error))) => Err(Problem::invalid(format_args!("{field}_base64: {error}"))),
        _ => Err(Problem::invalid(format_args!("give exactly one of {field} and {field}_base64"))),
    }
}

pub(super) fn event(name: &str, data: impl Serialize) -> Event {
    Event::default().event(name).json_data(data).expect("it is JSON")
}

/// Server-sent events.
pub(super) fn events(events: impl Stream<Item = Event> + Send + 'static) -> Response {
    Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(KeepAlive::default()).into_response()
}

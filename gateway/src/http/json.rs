//! JSON encoding of keys and values. Bytes are text if they are UTF-8 without control characters. Others stand in a
//! field that ends in `_base64`.

use std::convert::Infallible;

use axum::response::sse::{Event, KeepAlive};
use axum::response::{IntoResponse, Response, Sse};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use quorate_client::{Body, Read, Sibling};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::kv::{expiring, media_type};
use super::problem::Problem;

/// One of a key's values.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct StoredValue {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// In place of `value` if that is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// With `?json=true`: in place of `value` if that is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    json: Option<Box<RawValue>>,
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
    /// Returns the approximate size of the value in memory.
    pub(super) fn bytes(&self) -> usize {
        let text = self.value.as_deref().or(self.value_base64.as_deref());
        size_of::<Self>() + text.or(self.json.as_deref().map(RawValue::get)).map_or(0, str::len)
    }
}

impl Item {
    /// Returns the item with each value that is valid JSON shown as JSON, if `wants_json`.
    pub(super) fn decoded(mut self, wants_json: bool) -> Self {
        for stored in self.siblings.iter_mut().flatten().filter(|_| wants_json) {
            let json = stored.value.as_deref().and_then(|text| serde_json::from_str::<&RawValue>(text).ok());
            stored.json = json.and_then(|json| RawValue::from_string(compact(json.get())).ok());
            stored.value.take_if(|_| stored.json.is_some());
        }
        self
    }

    /// Creates an item that has only a key.
    pub(super) fn named(key: &[u8]) -> Self {
        let (key, key_base64) = text_or_base64(key);
        Self { key, key_base64, ..Self::default() }
    }

    /// Returns the approximate size of the item in memory.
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

/// The fields by which an operation of a batch or a transaction gives a value.
pub(super) struct GivenValue {
    pub(super) value: Option<String>,
    pub(super) value_base64: Option<String>,
    pub(super) json: Option<Box<RawValue>>,
}

impl GivenValue {
    pub(super) fn is_some(&self) -> bool {
        self.value.is_some() || self.value_base64.is_some() || self.json.is_some()
    }

    pub(super) fn bytes(self) -> Result<Bytes, Problem> {
        match (self.json, self.value.is_some() || self.value_base64.is_some()) {
            (Some(json), false) => Ok(compact(json.get()).into()),
            (None, true) => one_of("value", self.value, self.value_base64),
            _ => Err(Problem::invalid("give exactly one of value, value_base64 and json")),
        }
    }

    /// Returns the body that a put of this value writes.
    pub(super) fn body(self, content_type: Option<String>, expires_ms: Option<u64>) -> Result<Body, Problem> {
        let content_type = content_type.or_else(|| self.json.is_some().then(|| "application/json".to_owned()));
        Ok(expiring(self.bytes()?, expires_ms)?.typed(media_type(content_type)?))
    }
}

/// Reads a field whose `null` is a value.
pub(super) fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(field).map(Some)
}

/// Drops the white space between the tokens of valid JSON. Numbers keep their digits, and objects their order.
#[must_use]
pub fn compact(json: &str) -> String {
    let (mut bytes, mut is_in_text, mut is_escaped) = (Vec::from(json), false, false);
    if bytes.iter().fold(false, |has_space, byte| has_space | (*byte <= b' ')) {
        bytes.retain(|byte| {
            is_in_text ^= *byte == b'"' && !is_escaped;
            is_escaped = *byte == b'\\' && !is_escaped;
            is_in_text || !byte.is_ascii_whitespace()
        });
    }
    String::from_utf8(bytes).expect("only ASCII is left out")
}

/// Refuses the first field that is given, but is not for this kind of operation.
pub(super) fn only_if(fields: &[(&str, bool, bool)]) -> Result<(), Problem> {
    let wrong = fields.iter().find(|(_, is_given, is_taken)| *is_given && !is_taken);
    wrong.map_or(Ok(()), |(name, ..)| {
        Err(Problem::invalid(format_args!("an operation has the field {name}, which is not for its kind")))
    })
}

pub(super) fn event(name: &str, data: impl Serialize) -> Event {
    Event::default().event(name).json_data(data).expect("it is JSON")
}

/// Server-sent events.
pub(super) fn events(events: impl Stream<Item = Event> + Send + 'static) -> Response {
    // nginx would hold the events back until its buffer is full.
    let unbuffered = [("x-accel-buffering", "no")];
    (unbuffered, Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(KeepAlive::default())).into_response()
}

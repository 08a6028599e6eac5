//! Exports of other key-value stores, read as the keys and values that the store had.
//!
//! | store | an object of its export | what is encoded |
//! |---|---|---|
//! | etcd | `{"key":"YQ==","create_revision":2,"value":"MQ=="}` | key and value in base64; an empty value is absent |
//! | Consul | `{"key":"a","flags":0,"value":"MQ=="}` | the value in base64; over HTTP, an empty one is `null` |
//! | DynamoDB | `{"Item":{"id":{"S":"a"}}}` | each attribute with its type: see [`super::dynamodb`] |
//!
//! An export is recognised by the fields of its objects, so it may have passed through `jq`. Objects with only `key`
//! and `value` are valid records too. Their values are never decoded on a guess: see [`Base64Evidence`].

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use quorate_protocol::Body;

use super::cursor::LineError;
use super::key::KeyFields;
use super::objects::Fields;
use super::{Record, dynamodb};

const ETCD_FIELDS: [&str; 6] = ["key", "value", "create_revision", "mod_revision", "version", "lease"];

const CONSUL_FIELDS: [&str; 9] =
    ["key", "value", "flags", "namespace", "partition", "LockIndex", "CreateIndex", "ModifyIndex", "Session"];

/// Words rarely decode to so many bytes of text by chance.
const CONVINCING_TEXT_BYTES: usize = 6;

/// The store that wrote a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Origin {
    /// `etcdctl get -w json`: keys and values are in base64.
    Etcd,
    /// `consul kv export`: values are in base64.
    Consul,
    /// `aws dynamodb scan`, or an export to S3: attributes have types. Needs --key-column.
    Dynamodb,
    /// No export: nothing is decoded.
    Plain,
}

/// How the objects of an export become records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Export {
    Etcd,
    Consul,
    DynamoDb(KeyFields),
}

/// A key and value as the store had them.
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    /// The key has a lease of etcd or flags of Consul, which a record cannot carry.
    pub(super) has_metadata: bool,
}

/// Why an export cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("the {0} is not base64, as it is in an export of {1}; if the file is no export, write --from plain")]
    NotBase64(&'static str, &'static str),
    #[error("the object has no {0}, so it is not from an export of {1}; if the file is no export, write --from plain")]
    Missing(&'static str, &'static str),
    #[error("an export of etcd or Consul names its keys; leave out --key-column")]
    KeyColumn,
    #[error(
        "every value looks like base64; write --from consul to decode the values, --from etcd to decode the keys too, \
         or --from plain to store them as they are written"
    )]
    LooksEncoded,
}

/// Gathers signs that the values of plain records are base64, as in a file for `consul kv import`.
#[derive(Debug, Default)]
pub(super) struct Base64Evidence {
    /// Whether some record cannot come from a file with base64 keys and values.
    is_refuted: bool,
    has_padding: bool,
    /// Values that are not empty.
    values: usize,
    /// Values that decode to text, and the bytes of those texts.
    texts: usize,
    text_bytes: usize,
}

impl Origin {
    /// Returns the store whose exports have objects with these fields. `has_key_column` says that the user may mean the
    /// objects as rows.
    pub(super) fn of(fields: &Fields<'_>, has_key_column: bool) -> Option<Self> {
        let has_only = |known: &[&str]| fields.has_only(known) && fields.field("key").is_some();
        let has_number = |name| number(fields, name).is_some();
        let is_meant = |name| !has_key_column || decoded(fields, name, "").is_ok();
        if has_only(&ETCD_FIELDS) && (has_number("create_revision") || has_number("mod_revision")) {
            is_meant("key").then_some(Self::Etcd)
        } else if has_only(&CONSUL_FIELDS) && (has_number("flags") || has_number("ModifyIndex")) {
            is_meant("value").then_some(Self::Consul)
        } else {
            dynamodb::is_exported(fields).then_some(Self::Dynamodb)
        }
    }
}

impl Export {
    /// Reads one object.
    pub(super) fn decode(&self, object: &str) -> Result<Entry, LineError> {
        let (fields, store) = (Fields::of(object)?, self.store());
        let no_key = || ExportError::Missing("key", store);
        let (key, known, metadata) = match self {
            Self::DynamoDb(key) => return dynamodb::decode(fields, key),
            Self::Etcd => (decoded(&fields, "key", store)?.ok_or_else(no_key)?, &ETCD_FIELDS[..], "lease"),
            Self::Consul => {
                fields.field("key").ok_or_else(no_key)?;
                (fields.key("key")?.into_bytes(), &CONSUL_FIELDS[..], "flags")
            }
        };
        if fields.field("value").is_none() && !fields.has_only(known) {
            return Err(ExportError::Missing("value", store).into());
        }
        let has_metadata = number(&fields, metadata).is_some_and(|number| number != 0.0);
        Ok(Entry { key, value: decoded(&fields, "value", store)?.unwrap_or_default(), has_metadata })
    }

    fn store(&self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Consul => "Consul",
            Self::DynamoDb(_) => "DynamoDB",
        }
    }
}

impl fmt::Display for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an export of {}, ", self.store())?;
        match self {
            Self::Etcd => f.write_str("with keys and values decoded from base64"),
            Self::Consul => f.write_str("with values decoded from base64"),
            Self::DynamoDb(key) => write!(f, "each item as plain JSON, {key}"),
        }
    }
}

impl Base64Evidence {
    /// Adds the evidence of one record. If `is_row`, the record's value is the whole object, which may have the fields
    /// of a record.
    pub(super) fn add(&mut self, record: &Record, is_row: bool) {
        if self.is_refuted {
            return;
        }
        let decoded = match (&record.bucket, &record.values[..]) {
            (None, [Body::Value(row)]) if is_row => {
                let fields = std::str::from_utf8(row).ok().and_then(|row| Fields::of(row).ok());
                fields.filter(|it| it.has_only(&["key", "value"])).and_then(|it| from_base64(it.field("value")?))
            }
            (None, [Body::Value(value)]) => STANDARD.decode(value).ok(),
            _ => None,
        };
        let Some(bytes) = decoded else {
            self.is_refuted = true;
            return;
        };
        self.has_padding |= !bytes.len().is_multiple_of(3);
        self.values += usize::from(!bytes.is_empty());
        let is_text = |text: &str| !text.is_empty() && text.chars().all(|it| !it.is_control() || it.is_whitespace());
        if std::str::from_utf8(&bytes).is_ok_and(is_text) {
            self.texts += 1;
            self.text_bytes += bytes.len();
        }
    }

    /// Whether all values are base64, and not only as every word of four letters is.
    pub(super) fn is_likely(&self) -> bool {
        !self.is_refuted && (self.has_padding || self.is_mostly_text())
    }

    /// Whether the values are encoded texts beyond chance. Programs store binary data in base64, but hardly texts.
    pub(super) fn is_convincing(&self) -> bool {
        !self.is_refuted && self.is_mostly_text() && (self.has_padding || self.text_bytes >= CONVINCING_TEXT_BYTES)
    }

    fn is_mostly_text(&self) -> bool {
        self.texts > 0 && 2 * self.texts >= self.values
    }
}

/// The number in a field. Over HTTP, etcd writes numbers as texts.
fn number(fields: &Fields<'_>, name: &str) -> Option<f64> {
    fields.field(name)?.trim_matches('"').parse().ok()
}

/// The bytes of a field in base64. None if the field is absent or `null`.
fn decoded(fields: &Fields<'_>, name: &'static str, store: &'static str) -> Result<Option<Vec<u8>>, ExportError> {
    let json = fields.field(name).filter(|json| *json != "null");
    json.map(|json| from_base64(json).ok_or(ExportError::NotBase64(name, store))).transpose()
}

/// Decodes a JSON text in base64 as Go does: with padding, and perhaps with line breaks.
pub(super) fn from_base64(json: &str) -> Option<Vec<u8>> {
    let mut text: String = serde_json::from_str(json).ok()?;
    if json.contains('\\') {
        text.retain(|it| !matches!(it, '\r' | '\n'));
    }
    STANDARD.decode(text).ok()
}

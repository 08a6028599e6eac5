//! DynamoDB JSON, in which each attribute names its type. An item becomes plain JSON.
//!
//! ```text
//! {"Item":{"id":{"S":"a"},"price":{"N":"1.10"},"tags":{"SS":["x"]}}}    a  ->  {"id":"a","price":1.10,"tags":["x"]}
//! ```
//!
//! Numbers keep their digits, and sets become arrays. JSON has no bytes, so a binary attribute stays a text in base64.
//! A binary attribute in a key is decoded.

use quorate_config::shortened;
use serde_json::value::RawValue;

use super::cursor::LineError;
use super::exports::{Entry, from_base64};
use super::key::KeyFields;
use super::objects::{Fields, ObjectError};

const TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "L", "M", "SS", "NS", "BS"];

/// Twice the nesting that DynamoDB allows.
const DEPTH_MAX: usize = 64;

/// Why items of DynamoDB cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DynamoDbError {
    #[error(
        "an export of DynamoDB does not say which attributes are the table's key; write --key-column PARTITION_KEY, or \
         --key-column PARTITION_KEY,SORT_KEY. The item has {}",
        shortened(.0.join(", ").escape_debug())
    )]
    NoKeyColumn(Vec<String>),
    #[error(
        "the attribute {:?} is not in DynamoDB JSON, such as {{\"S\":\"text\"}}; if the file is no export, write \
         --from plain",
        shortened(.0)
    )]
    Attribute(String),
    #[error("the attribute {:?} is no string, number or binary, so it cannot be a key", shortened(.0))]
    NoKey(String),
    #[error(
        "this item has the key of an earlier one, and would replace it; if the table has a sort key, write \
         --key-column PARTITION_KEY,SORT_KEY"
    )]
    Repeated,
    #[error("this is an incremental export of DynamoDB, which has changes and deletions; load a full export")]
    Incremental,
}

/// Whether an object is an item, or a change of an incremental export.
pub(super) fn is_exported(fields: &Fields<'_>) -> bool {
    let is_typed = |json: &str| typed(json).is_some_and(|(kind, _)| json.contains(&format!("\"{kind}\"")));
    let is_item = |item: &Fields<'_>| !item.names.is_empty() && item.iter().all(|(_, json)| is_typed(json));
    is_change(fields) || is_item(wrapped(fields).as_ref().unwrap_or(fields))
}

/// If an object is in a form of DynamoDB that is not recognised as an export, names the form and what to do.
pub(super) fn other_form(fields: &Fields<'_>) -> Option<&'static str> {
    if fields.field("PutRequest").is_some() {
        Some("a request of DynamoDB's batch-write-item; load the output of `jq '.[][].PutRequest' FILE`")
    } else if fields.field("Responses").and(fields.field("UnprocessedKeys")).is_some() {
        Some("an answer of DynamoDB's batch-get-item; load the output of `jq '.Responses[][]' FILE`")
    } else {
        let is_item = !fields.names.is_empty() && fields.iter().all(|(_, json)| typed(json).is_some());
        (is_item && !is_exported(fields)).then_some("an export of DynamoDB by Data Pipeline; write --from dynamodb")
    }
}

/// The attributes of an item, with or without `{"Item":..}` around them.
pub(super) fn item(fields: Fields<'_>) -> Result<Fields<'_>, DynamoDbError> {
    if is_change(&fields) {
        return Err(DynamoDbError::Incremental);
    }
    Ok(wrapped(&fields).unwrap_or(fields))
}

/// Reads one item.
pub(super) fn decode(fields: Fields<'_>, key: &KeyFields) -> Result<Entry, LineError> {
    let (item, mut value) = (item(fields)?, String::new());
    write_map(&item, 0, &mut value).map_err(|name| DynamoDbError::Attribute(name.to_owned()))?;
    let parts = key.names.iter().map(|name| key_part(&item, name)).collect::<Result<Vec<_>, _>>()?;
    Ok(Entry { key: key.join(&parts)?, value: value.into_bytes(), has_metadata: false })
}

fn is_change(fields: &Fields<'_>) -> bool {
    fields.has_only(&["Metadata", "Keys", "NewImage", "OldImage"])
        && fields.field("Metadata").is_some_and(|json| json.contains("\"WriteTimestampMicros\""))
}

/// The item within a line of an export to S3, or within an answer of `get-item`.
fn wrapped<'a>(fields: &Fields<'a>) -> Option<Fields<'a>> {
    let json = fields.has_only(&["Item", "ConsumedCapacity", "ResponseMetadata"]).then(|| fields.field("Item"))??;
    // In `{"Item":{"S":"a"}}`, `Item` is an attribute.
    Fields::of(json).ok().filter(|item| item.iter().any(|(_, json)| json.starts_with('{')))
}

/// The type of an attribute, and its JSON. Data Pipeline writes types such as `bOOL` and `nULLValue`.
fn typed(attribute: &str) -> Option<(&'static str, &str)> {
    let fields = Fields::of(attribute).ok().filter(|fields| fields.names.len() == 1)?;
    let (name, json) = fields.iter().next()?;
    Some((TYPES.into_iter().find(|it| it.eq_ignore_ascii_case(name.trim_end_matches("Value")))?, json))
}

fn key_part(item: &Fields<'_>, name: &str) -> Result<Vec<u8>, LineError> {
    let missing = || ObjectError::NoField { name: name.to_owned(), there: item.names.clone() };
    let part = match typed(item.field(name).ok_or_else(missing)?) {
        Some(("S", json)) => serde_json::from_str(json).ok().map(String::into_bytes),
        Some(("N", json)) => number(json).map(Vec::from),
        Some(("B", json)) => from_base64(json),
        _ => None,
    };
    Ok(part.ok_or_else(|| DynamoDbError::NoKey(name.to_owned()))?)
}

/// Writes attributes as an object. The error is the name of an invalid attribute.
fn write_map<'a>(map: &'a Fields<'_>, depth: usize, plain: &mut String) -> Result<(), &'a str> {
    plain.push('{');
    for (at, (name, attribute)) in map.iter().enumerate() {
        let quoted = serde_json::to_string(name).expect("texts always serialise");
        plain.extend([if at > 0 { "," } else { "" }, &quoted, ":"]);
        typed(attribute).and_then(|(kind, json)| write(kind, json, depth, plain)).ok_or(name)?;
    }
    plain.push('}');
    Ok(())
}

/// Writes a value of the type `kind`. None if the JSON does not fit the type.
fn write(kind: &str, json: &str, depth: usize, plain: &mut String) -> Option<()> {
    match kind {
        _ if depth > DEPTH_MAX => return None,
        "S" | "B" if json.starts_with('"') => plain.push_str(json),
        "N" => plain.push_str(number(json)?),
        "BOOL" if matches!(json, "true" | "false") => plain.push_str(json),
        "NULL" => plain.push_str("null"),
        "M" => write_map(&Fields::of(json).ok()?, depth + 1, plain).ok()?,
        "L" | "SS" | "NS" | "BS" => {
            plain.push('[');
            for (at, element) in serde_json::from_str::<Vec<&RawValue>>(json).ok()?.into_iter().enumerate() {
                let (kind, json) = if kind == "L" { typed(element.get())? } else { (&kind[..1], element.get()) };
                plain.push_str(if at > 0 { "," } else { "" });
                write(kind, json, depth + 1, plain)?;
            }
            plain.push(']');
        }
        _ => return None,
    }
    Some(())
}

/// The digits of a number, which DynamoDB writes as a text.
fn number(json: &str) -> Option<&str> {
    let digits = serde_json::from_str::<&RawValue>(json.trim_matches('"')).ok()?.get();
    matches!(digits.as_bytes(), [b'-' | b'0'..=b'9', ..]).then_some(digits)
}

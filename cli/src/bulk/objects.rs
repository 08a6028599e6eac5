//! JSON as databases and web services export it: one object for each row.
//!
//! The objects follow each other, or stand in an array, which may be a field of one outer object. A value is its
//! object without the spaces between its parts. No number is converted, so none loses a digit.

use std::fmt;

use quorate_config::shortened;
use quorate_gateway::compact;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::csv::{COLUMNS_MAX, position_of};
use super::cursor::LineError;
use super::jsonl::JsonlError;
use super::key::KeyFields;

/// Why JSON holds no rows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ObjectError {
    #[error("the object has no field {name:?} for --key-column; it has {}", shortened(there.join(", ").escape_debug()))]
    NoField { name: String, there: Vec<String> },
    #[error("the object has the field {0:?} twice")]
    Twice(String),
    #[error("a key is a text or a number, not {}; --key-column OUTER.INNER names a nested field", shortened(.0))]
    NoKey(String),
    #[error("expected a JSON object and found {0:?}; the file must hold objects, or an array of them")]
    NoObject(String),
    #[error("the JSON does not end: the file is cut short, or a quote or a bracket is missing")]
    Unfinished,
    #[error("this object is no page of the export, since it has no array {0:?}")]
    NoPage(String),
}

/// The syntax that surrounds the objects of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    None,
    Array,
    /// Objects that follow each other, each with an array of this name, as a store answers a scan. Their other
    /// fields are left out.
    Pages(String),
}

/// The fields of an object, unparsed.
#[derive(Default)]
pub(super) struct Fields<'a> {
    pub(super) names: Vec<String>,
    values: Vec<&'a RawValue>,
}

impl<'a> Fields<'a> {
    pub(super) fn of(object: &'a str) -> Result<Self, JsonlError> {
        serde_json::from_str(object).map_err(|error| JsonlError::of(object, error))
    }

    /// The JSON of a field, whose name may differ in letter case.
    pub(super) fn field(&self, name: &str) -> Option<&'a str> {
        position_of(&self.names, name).map(|at| self.values[at].get())
    }

    /// The name and the JSON of each field.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.names.iter().zip(&self.values).map(|(name, value)| (name.as_str(), value.get()))
    }

    /// Whether each field has one of these names, in any letter case.
    pub(super) fn has_only(&self, known: &[&str]) -> bool {
        self.names.iter().all(|name| known.iter().any(|known| known.eq_ignore_ascii_case(name)))
    }

    /// The key that these fields make together.
    pub(super) fn keys(&self, key: &KeyFields) -> Result<Vec<u8>, LineError> {
        let parts = key.names.iter().map(|name| self.key(name)).collect::<Result<Vec<_>, _>>()?;
        Ok(key.join(&parts)?)
    }

    /// The text or number in a field, which may be nested.
    pub(super) fn key(&self, name: &str) -> Result<String, ObjectError> {
        let within = |at: usize| Self::of(self.values[at].get()).ok();
        let Some(at) = position_of(&self.names, name) else {
            let nested = |(outer, inner)| Some(within(position_of(&self.names, outer)?)?.key(inner));
            let missing = || Err(ObjectError::NoField { name: name.to_owned(), there: self.names.clone() });
            return name.split_once('.').and_then(nested).unwrap_or_else(missing);
        };
        if self.names[at + 1..].contains(&self.names[at]) {
            return Err(ObjectError::Twice(name.to_owned()));
        }
        // MongoDB writes {"$oid": ".."}.
        let typed = self.values[at].get().starts_with('{').then(|| within(at)).flatten();
        let typed = typed.filter(|it| matches!(&it.names[..], [only] if only.starts_with('$')));
        key_of(typed.map_or(self.values[at], |it| it.values[0]))
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = object.next_entry()? {
            if self.names.len() == COLUMNS_MAX {
                return Err(A::Error::custom(format_args!("more than the limit of {COLUMNS_MAX} fields")));
            }
            self.names.push(name);
            self.values.push(value);
        }
        Ok(self)
    }
}

/// Returns the key that a JSON value stands for: a string's text, or a number as it is written.
pub(super) fn key_of(json: &RawValue) -> Result<String, ObjectError> {
    match json.get() {
        number if matches!(number.as_bytes(), [b'-' | b'0'..=b'9', ..]) => Ok(number.to_owned()),
        other => serde_json::from_str(other).map_err(|_no_text| ObjectError::NoKey(compact(other))),
    }
}

//! Sibling set encoding: the bytes of a key's versions on the disk and on the wire.
//!
//! The encoding extends that of protocol 18 and data format 12. The entries that lie in pages are encoded as one more
//! field, after the others. So a set without such entries has the same bytes as in those formats, and so has a version
//! that is not from a blind put.

use bytes::Bytes;
use serde::ser::SerializeSeq;
use serde::{Deserialize, Serialize, Serializer};

use super::crdt::{Items, Known, Place};
use super::paged::Paged;
use super::{Body, Content, Version};
use crate::OpId;
use crate::version::context::Dot;
use crate::version::hlc::Hlc;
use crate::version::sorted::SortedMap;

/// The index of [`Field::Paged`].
const PAGED: u8 = 6;

/// The encoded form of a version's operation id, and of whether the version is blind. The first two variants have the
/// bytes of an `Option`.
#[derive(Serialize, Deserialize)]
enum Origin {
    Anonymous,
    Operation(OpId),
    Blind(Option<OpId>),
}

#[derive(Deserialize)]
pub(super) struct DecodedVersion(Body, Hlc, Origin);

impl From<DecodedVersion> for Version {
    fn from(DecodedVersion(body, hlc, origin): DecodedVersion) -> Self {
        let (op, is_blind) = match origin {
            Origin::Anonymous => (None, false),
            Origin::Operation(op) => (Some(op), false),
            Origin::Blind(op) => (op, true),
        };
        Self { body, hlc, op, is_blind }
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let origin =
            if self.is_blind { Origin::Blind(self.op) } else { self.op.map_or(Origin::Anonymous, Origin::Operation) };
        (&self.body, self.hlc, origin).serialize(serializer)
    }
}

#[derive(Deserialize)]
pub(super) struct Decoded(Known, SortedMap<Dot, Version>, Vec<Field>);

/// The encoded form of a [`Place`] with its items. The variants have the same order as those of `Place`.
#[derive(Deserialize)]
enum Field {
    Value(Items),
    OfHash(Bytes, Items),
    Member(Bytes, Items),
    Scored(Bytes, Items),
    Entry(i64, u64, Items),
    Expiry(Items),
    Paged(Box<Paged>),
}

impl From<Decoded> for Content {
    fn from(Decoded(known, live, fields): Decoded) -> Self {
        if fields.is_empty() {
            return Self { known, live, places: super::Places::default(), paged: None };
        }
        let mut paged = None;
        let places = fields.into_iter().filter_map(|field| match field {
            Field::Value(items) => Some((Place::Value, items)),
            Field::OfHash(name, items) => Some((Place::Field(name), items)),
            Field::Member(name, items) => Some((Place::Member(name), items)),
            Field::Scored(name, items) => Some((Place::Scored(name), items)),
            Field::Entry(rank, id, items) => Some((Place::Entry(rank, id), items)),
            Field::Expiry(items) => Some((Place::Expiry, items)),
            Field::Paged(entries) => {
                paged = Some(entries);
                None
            }
        });
        Self { known, live, places: super::Places(places.collect()), paged }
    }
}

struct Fields<'a>(&'a Content);

impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.known, &self.live, Fields(self)).serialize(serializer)
    }
}

impl Serialize for Fields<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Content { places, paged, .. } = self.0;
        let mut fields = serializer.serialize_seq(Some(places.0.len() + usize::from(paged.is_some())))?;
        places.0.iter().try_for_each(|field| fields.serialize_element(&field))?;
        paged.iter().try_for_each(|paged| fields.serialize_element(&(PAGED, paged)))?;
        fields.end()
    }
}

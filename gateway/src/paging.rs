//! Keyset pagination of a collection, for HTTP and the command line.
//!
//! **Promise.** No node keeps any state, so any node goes on with a cursor. A field or member that is there all along
//! comes once, in the order of names.
//!
//! **Caveat.** Where a cursor has no whole name, the cursor counts entries: in a list, and among names that share their
//! first 1,024 bytes. A change before the cursor then shifts the entries.

use std::fmt;
use std::ops::Bound;
use std::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use quorate_client::{Answered, Bucket, Kind, Read, Sibling};
use quorate_protocol::api::collection::query::{Answer, Found, Query, Select, Step};
use serde::Serialize;
use utoipa::ToSchema;

use crate::http::text_or_base64;

/// Most entries of a page.
pub const PAGE_ENTRIES_MAX: u64 = 10_000;

/// Most bytes of a name in a cursor, which must fit into a URL.
const NAME_BYTES_MAX: usize = 1_024;

/// A position in a collection. Its text needs no escaping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    kind: Kind,
    /// The lowest name. A list has none.
    from: Bytes,
    /// How many entries from there on were told already.
    skip: u64,
}

/// The text is no cursor.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this is no cursor; give the one that came with the page before")]
pub struct InvalidCursor;

/// The key holds a plain value, or another kind than the cursor is of.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the key holds another type of value: no collection, or not the kind that the cursor is of")]
pub struct OtherType;

/// Some entries of a collection.
#[derive(Debug)]
pub struct Page {
    /// The collection's kind.
    pub kind: Kind,
    /// How many entries the whole collection has.
    pub count: u64,
    /// Where the next page begins, unless this is the last.
    pub next: Option<Cursor>,
    words: Vec<Bytes>,
}

/// An entry of a collection. Bytes that are not text stand in the field that ends in `_base64`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Entry {
    /// The field of a hash, or the member of a set or a sorted set.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name_base64: Option<String>,
    /// In a hash or a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// In a sorted set. It is a text, because it may be `inf` or `-inf`.
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<String>,
}

/// Reads at most `limit` entries, or about 1 MiB. There is no page if the key has no value and there is no cursor.
///
/// # Errors
/// The read has failed.
pub async fn read_page(
    bucket: &Bucket,
    key: &[u8],
    cursor: Option<Cursor>,
    limit: u64,
) -> Result<(Read, Result<Option<Page>, OtherType>), quorate_client::Error> {
    let cursor = match cursor {
        Some(cursor) => cursor,
        None => {
            let Answered { read, .. } = bucket.query(key, Vec::new()).await?;
            match read.siblings().last().map(kind_of) {
                Some(Some(kind)) => Cursor { kind, from: Bytes::new(), skip: 0 },
                Some(None) => return Ok((read, Err(OtherType))),
                None => return Ok((read, Ok(None))),
            }
        }
    };
    let Answered { read, mut answers } = bucket.query(key, vec![Step::Query(cursor.query(limit))]).await?;
    let Some(Ok(Answer::Found(found))) = answers.pop() else { return Ok((read, Err(OtherType))) };
    Ok((read, Ok(Some(Page { kind: cursor.kind, count: found.len, next: cursor.behind(&found), words: found.words }))))
}

fn kind_of(sibling: &Sibling) -> Option<Kind> {
    Kind::of(sibling.media_type.as_ref()).or_else(|| Some(sibling.outline()?.kind))
}

impl Page {
    /// The words of each entry.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &[Bytes]> {
        self.words.chunks_exact(self.kind.width())
    }

    /// Returns the page's entries in their JSON form.
    pub fn json(&self) -> impl Iterator<Item = Entry> {
        self.entries().map(|words| {
            let places = match self.kind {
                Kind::Hash => [Some(0), Some(1), None],
                Kind::Set => [Some(0), None, None],
                Kind::SortedSet => [Some(0), None, Some(1)],
                Kind::List => [None, Some(0), None],
            };
            let [(name, name_base64), (value, value_base64), (score, _)] =
                places.map(|place| place.map_or((None, None), |place| text_or_base64(&words[place])));
            Entry { name, name_base64, value, value_base64, score }
        })
    }
}

impl Cursor {
    fn query(&self, count: u64) -> Query {
        let select = match self.kind {
            Kind::List => Select::Ranks(0, -1),
            _ => Select::Names(Bound::Included(self.from.clone()), Bound::Unbounded),
        };
        Query { skip: self.skip, count, ..Query::new(self.kind, select) }
    }

    /// Returns the cursor of the next page, given what this cursor's query has found. Returns `None` if no more entries
    /// follow.
    fn behind(&self, found: &Found) -> Option<Self> {
        let names = found.words.iter().step_by(self.kind.width());
        let (last, told) = (names.clone().next_back()?, self.skip.saturating_add(names.len() as u64));
        let (from, skip) = match last.get(..NAME_BYTES_MAX) {
            _ if self.kind == Kind::List => (Bytes::new(), told),
            None => ([last, &b"\0"[..]].concat().into(), 0),
            Some(prefix) if self.from == prefix => (self.from.clone(), told),
            Some(prefix) => (last.slice_ref(prefix), names.filter(|name| name.starts_with(prefix)).count() as u64),
        };
        (found.ranks.start.saturating_add(told) < found.ranks.end).then_some(Self { kind: self.kind, from, skip })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.kind.name(), BASE64_URL_SAFE_NO_PAD.encode(&self.from), self.skip)
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let [kind, from, skip] = text.splitn(3, '.').collect::<Vec<_>>()[..] else { return Err(InvalidCursor) };
        Ok(Self {
            kind: Kind::ALL.into_iter().find(|it| it.name() == kind).ok_or(InvalidCursor)?,
            from: BASE64_URL_SAFE_NO_PAD.decode(from).or(Err(InvalidCursor))?.into(),
            skip: skip.parse().or(Err(InvalidCursor))?,
        })
    }
}

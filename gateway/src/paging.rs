//! Keyset pagination of a collection, for HTTP and the command line.
//!
//! **Promise.** No node keeps any state, so any node can continue from a cursor. A field or member that is there all
//! along comes once, in the order of names.
//!
//! A cursor usually holds the name of an entry. It counts entries instead in a list, and among names that share their
//! first 1,024 bytes. Such a cursor has hashes of the entries before it, by which the next page finds its place after
//! pushes or pops at one end. If that place is lost or ambiguous, the page is refused.

use std::fmt;
use std::ops::Bound;
use std::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use quorate_client::{Answered, Bucket, Kind, Read, Sibling};
use quorate_protocol::api::collection::query::{Answer, Found, Query, Select, Step};
use serde::Serialize;
use utoipa::ToSchema;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::http::text_or_base64;

/// Most entries of a page.
pub const PAGE_ENTRIES_MAX: u64 = 10_000;

/// Most bytes of a name in a cursor, which must fit into a URL.
const NAME_BYTES_MAX: usize = 1_024;

/// Most entries and bytes of an anchor. It has at least one entry.
const ANCHOR_ENTRIES_MAX: u64 = 32;
const ANCHOR_BYTES_MAX: usize = 64 << 10;

/// A position in a collection. Its text needs no escaping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    kind: Kind,
    /// The lowest name. A list has none.
    from: Bytes,
    /// How many entries from there on were told already.
    skip: u64,
    anchor: Option<Anchor>,
}

/// What stood before a cursor that counts entries.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Anchor {
    /// A hash for each entry, because pops may leave only the last ones.
    hashes: Vec<[u8; 4]>,
    /// The entries of the whole collection.
    len: u64,
}

/// The text is no cursor.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this is no cursor; give the one that came with the page before")]
pub struct InvalidCursor;

/// Why there is no page.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum NoPage {
    /// The key holds a plain value, or another kind than the cursor is of.
    #[error("the key holds another type of value: no collection, or not the kind that the cursor is of")]
    OtherType,
    /// Going on would skip or repeat entries.
    #[error("the collection has changed, and the cursor has lost its place; begin again without a cursor")]
    LostPlace,
}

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
) -> Result<(Read, Result<Option<Page>, NoPage>), quorate_client::Error> {
    let cursor = match cursor {
        Some(cursor) => cursor,
        None => {
            let Answered { read, .. } = bucket.query(key, Vec::new()).await?;
            match read.siblings().last().map(kind_of) {
                Some(Some(kind)) => Cursor { kind, from: Bytes::new(), skip: 0, anchor: None },
                Some(None) => return Ok((read, Err(NoPage::OtherType))),
                None => return Ok((read, Ok(None))),
            }
        }
    };
    let (read, here) = cursor.read(bucket, key, limit).await?;
    let (len, here) = match here {
        Ok(here) => here,
        Err(refusal) => return Ok((read, Err(refusal))),
    };
    // If a list has changed at its front, the place has kept its distance from the back.
    let moved =
        cursor.anchor.as_ref().filter(|anchor| cursor.kind == Kind::List && anchor.len != len).and_then(|anchor| {
            Some(Cursor { skip: cursor.skip.checked_add(len)?.checked_sub(anchor.len)?, ..cursor.clone() })
        });
    let Some(moved) = moved else { return Ok((read, here.map(Some).ok_or(NoPage::LostPlace))) };
    let (read, there) = moved.read(bucket, key, limit).await?;
    let page = there.and_then(|(_, there)| here.xor(there).ok_or(NoPage::LostPlace));
    Ok((read, page.map(Some)))
}

/// Returns a hash of each entry in `words`.
fn hashes(words: &[Bytes], kind: Kind) -> Vec<[u8; 4]> {
    let hash = |entry: &[Bytes]| entry.iter().fold(0, |seed, word| xxh3_64_with_seed(word, seed));
    words.chunks_exact(kind.width()).map(|entry| (hash(entry) as u32).to_le_bytes()).collect()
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
    /// Reads the length of the collection, and the page at this cursor if the entries before it are those of its
    /// anchor.
    async fn read(
        &self,
        bucket: &Bucket,
        key: &[u8],
        limit: u64,
    ) -> Result<(Read, Result<(u64, Option<Page>), NoPage>), quorate_client::Error> {
        let select = match self.kind {
            Kind::List => Select::Ranks(0, -1),
            _ => Select::Names(Bound::Included(self.from.clone()), Bound::Unbounded),
        };
        let step = |skip, count| Step::Query(Query { skip, count, ..Query::new(self.kind, select.clone()) });
        let before = self.anchor.as_ref().map(|it| self.skip.min(it.hashes.len() as u64));
        let step_before = before.map(|entries| step(self.skip - entries, entries));
        let (mut steps, mut is_there) = (Vec::from_iter(step_before.into_iter().chain([step(self.skip, limit)])), true);
        let mut len = None;
        loop {
            let Answered { read, answers } = bucket.query(key, steps.clone()).await?;
            let mut found = answers.into_iter().map(|it| if let Ok(Answer::Found(it)) = it { Some(it) } else { None });
            let Some(first) = found.next().flatten() else { return Ok((read, Err(NoPage::OtherType))) };
            let found = match self.anchor.as_ref().filter(|_| steps.len() > 1) {
                None => first,
                Some(anchor) => {
                    let there = hashes(&first.words, self.kind);
                    is_there =
                        !there.is_empty() && before == Some(there.len() as u64) && anchor.hashes.ends_with(&there);
                    // A large entry of the anchor may have left no room for the page.
                    let Some(found) = found.next().flatten() else {
                        steps.remove(0);
                        len = Some(first.len);
                        continue;
                    };
                    found
                }
            };
            let is_there = is_there && len.is_none_or(|len| len == found.len);
            let page = Page { kind: self.kind, count: found.len, next: self.behind(&found), words: found.words };
            return Ok((read, Ok((page.count, is_there.then_some(page)))));
        }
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
        let last_words = |entries: u64| found.words.rchunks_exact(entries as usize * self.kind.width()).next();
        let fits = |entries: &u64| {
            let bytes = |words: &[Bytes]| words.iter().map(Bytes::len).sum::<usize>();
            *entries == 1 || last_words(*entries).is_some_and(|words| bytes(words) <= ANCHOR_BYTES_MAX)
        };
        let entries = (1..=ANCHOR_ENTRIES_MAX.min(skip)).take_while(fits).last();
        let anchor = entries
            .and_then(|entries| Some(Anchor { hashes: hashes(last_words(entries)?, self.kind), len: found.len }));
        (found.ranks.start.saturating_add(told) < found.ranks.end).then_some(Self {
            kind: self.kind,
            from,
            skip,
            anchor,
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.kind.name(), BASE64_URL_SAFE_NO_PAD.encode(&self.from), self.skip)?;
        self.anchor.iter().try_for_each(|Anchor { hashes, len }| {
            write!(f, ".{}.{len}", BASE64_URL_SAFE_NO_PAD.encode(hashes.as_flattened()))
        })
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let [kind, from, skip, ref anchor @ ..] = text.split('.').collect::<Vec<_>>()[..] else {
            return Err(InvalidCursor);
        };
        let anchor = match anchor {
            [] => None,
            [hashes, len] => {
                let hashes = BASE64_URL_SAFE_NO_PAD.decode(hashes).or(Err(InvalidCursor))?;
                Some(Anchor { hashes: hashes.as_chunks().0.to_vec(), len: len.parse().or(Err(InvalidCursor))? })
            }
            _ => return Err(InvalidCursor),
        };
        Ok(Self {
            kind: Kind::ALL.into_iter().find(|it| it.name() == kind).ok_or(InvalidCursor)?,
            from: BASE64_URL_SAFE_NO_PAD.decode(from).or(Err(InvalidCursor))?.into(),
            skip: skip.parse().or(Err(InvalidCursor))?,
            anchor,
        })
    }
}

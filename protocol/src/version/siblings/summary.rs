//! Cached summary of a small collection, whose fields lie in the key's record: their counts, sizes, newest stamps and
//! digest.
//!
//! A read of one entry needs all of these, and a cached record is read many times. So the summary is computed once, in
//! one pass, and is dropped upon any change of the fields.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::{Serialize, Serializer};
use smallvec::SmallVec;

use super::crdt::{Items, Place, Stamp};
use crate::api::collection::{ENTRY_BYTES, Kind};
use crate::version::context::DOT_BYTES;

type Map = BTreeMap<Place, Items>;

/// A map of fields that remembers its [`Summary`]. The summary is no part of the map's value.
#[derive(Clone, Default)]
pub(super) struct Summarised {
    map: Map,
    summary: OnceLock<Arc<Remembered>>,
}

struct Remembered {
    summary: Summary,
    /// The digest of the fields, once a read has needed it.
    digest: OnceLock<u64>,
}

/// What one pass through the fields finds.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// The counter and the kinds of collection that show anything, in the order of their fields.
    pub(super) shown: SmallVec<Shown, 1>,
    /// The most bytes that the fields take on disk and on the wire.
    pub(super) encoded_bytes: usize,
    /// The size of all entries and counts, as the limit of a collection counts it.
    pub(super) size: usize,
    /// The part of `size` that notes of removed counts take.
    pub(super) size_of_notes: usize,
    /// The part of `size` that belongs to the plain value, and not to an entry.
    pub(super) size_of_counter: usize,
}

/// The counter, or the entries of one kind of collection.
#[derive(Debug)]
pub(super) struct Shown {
    /// The kind of the collection, or `None` for the counter.
    pub(super) kind: Option<Kind>,
    /// The number of fields that show a text.
    pub(super) count: usize,
    pub(super) newest: Stamp,
}

impl Summary {
    const EMPTY: &Self =
        &Self { shown: SmallVec::new(), encoded_bytes: 0, size: 0, size_of_notes: 0, size_of_counter: 0 };

    fn of(map: &Map) -> Self {
        let mut summary = Self::default();
        for (place, items) in map {
            let mut newest = None;
            for ((dot, owner), item) in items.iter() {
                let dots = 1 + usize::from(owner.is_some());
                summary.encoded_bytes += place.bytes() + DOT_BYTES * dots + 15 + item.text_bytes();
                if *place == Place::Expiry {
                    continue;
                }
                let size = place.name().map_or(0, Bytes::len) + item.text_bytes() + ENTRY_BYTES;
                summary.size += size;
                summary.size_of_counter += if *place == Place::Value { size } else { 0 };
                match item.hlc() {
                    Some(hlc) => newest = newest.max(Some((hlc, dot))),
                    None => summary.size_of_notes += size,
                }
            }
            let Some((hlc, dot)) = newest else { continue };
            match summary.shown.last_mut().filter(|last| last.kind == place.kind()) {
                Some(last) => {
                    last.count += 1;
                    if (hlc, dot) > (last.newest.0, &last.newest.1) {
                        last.newest = (hlc, *dot);
                    }
                }
                None => summary.shown.push(Shown { kind: place.kind(), count: 1, newest: (hlc, *dot) }),
            }
        }
        summary
    }
}

impl Summarised {
    #[inline]
    pub(super) fn summary(&self) -> &Summary {
        if self.map.is_empty() { Summary::EMPTY } else { &self.remembered().summary }
    }

    /// Returns the digest of the fields. `compute` runs at most once between two changes.
    pub(super) fn digest(&self, compute: impl FnOnce() -> u64) -> u64 {
        *self.remembered().digest.get_or_init(compute)
    }

    fn remembered(&self) -> &Remembered {
        self.summary.get_or_init(|| Arc::new(Remembered { summary: Summary::of(&self.map), digest: OnceLock::new() }))
    }
}

impl Deref for Summarised {
    type Target = Map;

    fn deref(&self) -> &Map {
        &self.map
    }
}

impl DerefMut for Summarised {
    fn deref_mut(&mut self) -> &mut Map {
        self.summary.take();
        &mut self.map
    }
}

impl FromIterator<(Place, Items)> for Summarised {
    fn from_iter<I: IntoIterator<Item = (Place, Items)>>(fields: I) -> Self {
        Self { map: fields.into_iter().collect(), summary: OnceLock::new() }
    }
}

impl PartialEq for Summarised {
    fn eq(&self, other: &Self) -> bool {
        self.map == other.map
    }
}

impl Eq for Summarised {}

impl Hash for Summarised {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.map.hash(hasher);
    }
}

impl Serialize for Summarised {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.map.serialize(serializer)
    }
}

impl fmt::Debug for Summarised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.map.fmt(f)
    }
}

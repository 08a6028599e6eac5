//! CRDTs: the collection entries and counts that a key holds beside plain versions.
//!
//! A key is a map of *fields* ([`Place`]): a hash field, a member, or the plain value. Each field is a sibling set,
//! whose versions are called *items*: texts, counts or expiry dates. All fields share one context. So a removed field
//! needs no tombstone. Readers do not see a field's siblings: they merge by rule.
//!
//! **Rules.**
//! - *Upon merging*: an item stays if both have it, or one has it and the other has not seen its dot in that field.
//! - A field may have seen more than the key: a delta carries its coordinator's whole context of each touched field.
//!   The field is *ahead* until the key has seen all of that.
//! - *A field shows* its newest text, by clock, then dot. If that is a number, or there is none, the counts are added.
//! - A counter has one *count* for each node, and a node adds only to its own count. The latest removal since that
//!   count began is subtracted from it.
//! - Of several expiry dates the latest holds, and *never* is later than all.
//!
//! Sources: Almeida, Shoker, Baquero, *Delta State Replicated Data Types* (2018); Baquero, Almeida, Lerche, *The
//! Problem with Embedded CRDT Counters* (PaPoC'16).

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::summary::Summarised;
use crate::api::collection::{Collection, ENTRY_BYTES, Kind, score, score_text};
use crate::paxos::state::number;
use crate::version::context::{Actor, Context, Dot};
use crate::version::hlc::Hlc;
use crate::version::sorted::SortedMap;

/// The longest text of a sum.
const SUM_BYTES: usize = 24;

/// A CRDT field: the part of a key that an item belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// The plain value. The texts of this field are the key's versions.
    Value,
    /// A field of a hash.
    Field(Bytes),
    /// A member of a set. Its text is empty.
    Member(Bytes),
    /// A member of a sorted set. Its text is the score.
    Scored(Bytes),
    /// An entry of a list: its rank, and a number that distinguishes the entry from entries to which other nodes gave
    /// the same rank.
    Entry(i64, u64),
    /// The field that says when the collection expires. Its text is that time in milliseconds since 1970, or empty for
    /// never.
    Expiry,
}

impl Place {
    /// Returns the CRDT field of a hash field or of a member.
    ///
    /// # Panics
    /// For a list, whose entries have no names.
    #[must_use]
    pub fn named(kind: Kind, name: Bytes) -> Self {
        match kind {
            Kind::Hash => Self::Field(name),
            Kind::Set => Self::Member(name),
            Kind::SortedSet => Self::Scored(name),
            Kind::List => unreachable!("such a command is refused"),
        }
    }

    /// The field that decides when a collection expires, or the counter.
    pub(super) fn expiring_with(kind: Option<Kind>) -> Self {
        if kind.is_some() { Self::Expiry } else { Self::Value }
    }

    pub(super) fn kind(&self) -> Option<Kind> {
        match self {
            Self::Field(_) => Some(Kind::Hash),
            Self::Member(_) => Some(Kind::Set),
            Self::Scored(_) => Some(Kind::SortedSet),
            Self::Entry(..) => Some(Kind::List),
            Self::Value | Self::Expiry => None,
        }
    }

    pub(super) fn name(&self) -> Option<&Bytes> {
        if let Self::Field(name) | Self::Member(name) | Self::Scored(name) = self { Some(name) } else { None }
    }

    /// The size of the entry with this text, as the limit of a collection counts it.
    pub(super) fn size_with(&self, text: &[u8]) -> usize {
        self.name().map_or(0, Bytes::len) + text.len() + ENTRY_BYTES
    }

    /// Returns the most bytes that the field's name takes on disk and on the wire, with the length of the data that
    /// follows.
    pub(super) fn bytes(&self) -> usize {
        self.name().map_or(24, |name| name.len() + 7)
    }
}

/// The operations that a state has seen, for the whole key and for single fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Known {
    /// The operations whose whole effect is known.
    pub(super) seen: Context,
    /// The operations that single fields know beyond `seen`. Empty at rest.
    pub(super) ahead: BTreeMap<Place, Context>,
}

impl From<Context> for Known {
    fn from(seen: Context) -> Self {
        Self { seen, ahead: BTreeMap::new() }
    }
}

impl Known {
    /// Whether the effect of an operation on a field is known.
    #[must_use]
    pub fn covers(&self, place: &Place, dot: Dot) -> bool {
        self.seen.covers(dot) || self.ahead.get(place).is_some_and(|ahead| ahead.covers(dot))
    }

    /// Whether `other` knows of nothing that is new here.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        let knows = |(place, ahead)| {
            self.ahead.get(place).unwrap_or(&self.seen).includes(ahead) || self.at(place).includes(ahead)
        };
        self.seen.includes(&other.seen) && (other.ahead.is_empty() || other.ahead.iter().all(knows))
    }

    /// Whether a field has seen more than the key.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// The union of the contexts of all fields.
    #[must_use]
    pub fn anywhere(&self) -> Context {
        self.ahead.values().fold(self.seen.clone(), Context::merged)
    }

    /// Returns the most bytes that these contexts take on disk and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.seen.bytes() + self.ahead.iter().map(|(place, ahead)| place.bytes() + ahead.bytes()).sum::<usize>()
    }

    pub(super) fn at(&self, place: &Place) -> Context {
        self.ahead.get(place).into_iter().fold(self.seen.clone(), Context::merged)
    }

    pub(super) fn insert(&mut self, dot: Dot) {
        self.seen.insert(dot);
        self.normalize();
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.seen.merge(&other.seen);
        for (place, ahead) in other.ahead.iter().filter(|(_, ahead)| !self.seen.includes(ahead)) {
            self.ahead.entry(place.clone()).or_default().merge(ahead);
        }
        self.normalize();
    }

    /// Leaves in `ahead` only what `seen` lacks, so that equal knowledge is an equal value.
    pub(super) fn normalize(&mut self) {
        self.ahead.retain(|_, ahead| {
            *ahead = ahead.beyond(&self.seen);
            !ahead.is_empty()
        });
    }
}

/// An item that an operation has left in a CRDT field.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Item {
    Put {
        text: Bytes,
        hlc: Hlc,
    },
    /// The sum that the node of the item's dot has counted in this field since the node's operation `from`.
    Count {
        from: u64,
        total: i64,
        hlc: Hlc,
    },
    /// A node's count was removed, as it stood at that node's operation `n`.
    Gone {
        n: u64,
        total: i64,
    },
    /// A put that its command has counted `times` times in the command's result. A retry that finds this item counts
    /// the same. Only an announced dot has such an item, so no node or directory of an earlier version meets one.
    Added {
        text: Bytes,
        hlc: Hlc,
        times: u32,
    },
}

impl Item {
    /// Returns the text that the item puts. `None` for a count and for the removal of a count.
    pub(super) fn text(&self) -> Option<&Bytes> {
        if let Self::Put { text, .. } | Self::Added { text, .. } = self { Some(text) } else { None }
    }

    /// Returns when the item was written. `None` for a removal, which is never shown.
    pub(super) fn hlc(&self) -> Option<Hlc> {
        match self {
            Self::Put { hlc, .. } | Self::Added { hlc, .. } | Self::Count { hlc, .. } => Some(*hlc),
            Self::Gone { .. } => None,
        }
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.text().map_or(SUM_BYTES, Bytes::len)
    }
}

/// The dot that wrote an item and, for a `Gone`, the owner of the removed count.
pub(super) type Slot = (Dot, Option<Actor>);

/// The items in one field.
pub(super) type Items = SortedMap<Slot, Item>;

/// The time and dot of a write. Values are shown in the order of their stamps.
pub(super) type Stamp = (Hlc, Dot);

/// The items in all fields that have any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Vec<(Place, Items)>")]
pub(super) struct Places(pub(super) Summarised);

/// Builds the map from fields that come in order. Building the map at once is much faster than inserting the fields one
/// by one.
impl From<Vec<(Place, Items)>> for Places {
    fn from(places: Vec<(Place, Items)>) -> Self {
        Self(places.into_iter().collect())
    }
}

impl Places {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Place, &Slot, &Item)> {
        self.0.iter().flat_map(|(place, items)| items.iter().map(move |(slot, item)| (place, slot, item)))
    }

    /// Iterates over the items of one field.
    fn at<'a>(&'a self, place: &'a Place) -> impl Iterator<Item = (&'a Place, &'a Slot, &'a Item)> {
        self.0.get(place).into_iter().flat_map(move |items| items.iter().map(move |(slot, item)| (place, slot, item)))
    }

    /// The entries of collections, or all other fields.
    pub(super) fn only(&self, entries: bool) -> Self {
        let kept = self.0.iter().filter(|(place, _)| place.kind().is_some() == entries);
        Self(kept.map(|(place, items)| (place.clone(), items.clone())).collect())
    }

    /// The number of entries of a collection.
    pub(super) fn count(&self, kind: Kind) -> usize {
        self.0.summary().shown.iter().find(|shown| shown.kind == Some(kind)).map_or(0, |shown| shown.count)
    }

    /// The number and the bytes of the entries, as pages count them.
    pub(super) fn entries_size(&self) -> (u64, u64) {
        let summary = self.0.summary();
        let count: usize = summary.shown.iter().filter(|shown| shown.kind.is_some()).map(|shown| shown.count).sum();
        (count as u64, (summary.size - summary.size_of_counter) as u64)
    }

    /// The newest item of the counter, and of each kind of collection.
    pub(super) fn shown(&self) -> impl Iterator<Item = (Option<Kind>, Stamp)> {
        self.0.summary().shown.iter().map(|shown| (shown.kind, shown.newest))
    }

    pub(super) fn insert(&mut self, place: &Place, slot: Slot, item: Item) {
        self.0.entry(place.clone()).or_default().insert(slot, item);
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&Place, &Slot, &Item) -> bool) {
        self.0.retain(|place, items| {
            items.retain(|slot, item| stays(place, slot, item));
            !items.is_empty()
        });
    }

    pub(super) fn retain_at(&mut self, place: &Place, stays: impl Fn(&Slot, &Item) -> bool) {
        let Some(items) = self.0.get_mut(place) else { return };
        items.retain(stays);
        if items.is_empty() {
            self.0.remove(place);
        }
    }

    /// Returns the items that `other` does not hold, in one pass through both maps.
    pub(super) fn not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a Place, &'a Slot, &'a Item)> {
        let mut theirs = other.iter().map(|(place, slot, _)| (place, slot)).peekable();
        self.iter().filter(move |(place, slot, _)| {
            let ours = (*place, *slot);
            while theirs.next_if(|their| *their < ours).is_some() {}
            theirs.next_if_eq(&ours).is_none()
        })
    }

    pub(super) fn merge(&mut self, known: &Known, (other, known_there): (&Self, &Known)) {
        let owned = |(place, slot, _): (&Place, &Slot, _)| (place.clone(), *slot);
        let is_seen_there = |(place, (dot, _), _): &(&Place, &Slot, _)| known_there.covers(place, *dot);
        // A command's delta has seen items only in the fields that the command has touched.
        let removed: Vec<_> = if known.ahead.is_empty() && !known.seen.meets(&known_there.seen) {
            let is_gone_there = |(place, slot, _): &(&Place, &Slot, _)| other.at(place).all(|it| it.1 != *slot);
            let touched = known_there.ahead.keys().flat_map(|place| self.at(place));
            touched.filter(is_gone_there).filter(is_seen_there).map(owned).collect()
        } else {
            self.not_in(other).filter(is_seen_there).map(owned).collect()
        };
        for (place, removed) in removed {
            self.retain_at(&place, |slot, _| *slot != removed);
        }
        for (place, slot, item) in other.iter().filter(|(place, (dot, _), _)| !known.covers(place, *dot)) {
            self.insert(place, *slot, item.clone());
        }
    }

    /// Returns the most bytes that the fields take on disk and on the wire.
    pub(super) fn bytes(&self) -> usize {
        self.0.summary().encoded_bytes
    }

    /// The size of the entries and counts, as the limit of a collection counts it, with the notes of removed counts.
    pub(super) fn size(&self) -> usize {
        self.0.summary().size
    }

    /// Returns when the collection expires, according to the expiries that were set at or after `since`.
    pub(super) fn expires_ms(&self, since: Hlc) -> Option<u64> {
        let date = |item: &Item| std::str::from_utf8(item.text()?).ok()?.parse::<u64>().ok();
        let dates = self.0.get(&Place::Expiry)?.values().filter(|item| item.hlc() >= Some(since));
        dates.map(date).reduce(|one, other| Some(one?.max(other?)))?
    }

    /// The text that a field shows. For the plain value, pass its newest version.
    pub(super) fn text(&self, place: &Place, version: Option<&Bytes>) -> Option<Bytes> {
        self.0.get(place).map_or(version.cloned(), |items| text(place, items, version))
    }

    /// The entries of a collection, in their order.
    pub(super) fn entries(&self, kind: Kind) -> Vec<(&Place, Bytes)> {
        let places = self.0.iter().filter(|(place, _)| place.kind() == Some(kind));
        let mut entries: Vec<_> =
            places.filter_map(|(place, items)| Some((place, text(place, items, None)?))).collect();
        if kind == Kind::SortedSet {
            // Equal scores stay in the order of their members.
            let bits = |text: &Bytes| score(text).unwrap_or_default().to_bits().cast_signed();
            entries.sort_by_cached_key(|(_, text)| score_order(bits(text)));
        }
        entries
    }
}

/// Builds a collection from entries, in the form that clients are shown.
pub(super) fn collection(kind: Kind, entries: Vec<(&Place, Bytes)>) -> Collection {
    let words =
        entries.into_iter().flat_map(|(place, text)| [place.name().cloned(), (kind != Kind::Set).then_some(text)]);
    Collection { kind, words: words.flatten().collect() }
}

/// Turns the bits of a score into a number with the order of `f64::total_cmp`, and back.
pub(super) fn score_order(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}

/// The items of one field after a merge.
pub(super) fn merged_items(
    place: &Place,
    (mut ours, known): (Items, &Known),
    (theirs, known_there): (&Items, &Known),
) -> Items {
    ours.retain(|slot, _| theirs.get(slot).is_some() || !known_there.covers(place, slot.0));
    for (slot, item) in theirs.iter().filter(|((dot, _), _)| !known.covers(place, *dot)) {
        ours.insert(*slot, item.clone());
    }
    ours
}

/// The notes of removed counts whose owners have no count in the field any more, each with its owner.
pub(super) fn spent_notes(items: &Items) -> impl Iterator<Item = (Slot, Actor)> {
    let counts = |owner| items.iter().any(|((dot, _), item)| dot.actor == owner && matches!(item, Item::Count { .. }));
    items.keys().filter_map(move |slot| Some((*slot, slot.1.filter(|owner| !counts(*owner))?)))
}

/// The text that a field with these items shows.
pub(super) fn text(place: &Place, items: &Items, version: Option<&Bytes>) -> Option<Bytes> {
    let (mut newest, mut counted) = (None, None);
    for ((dot, _), item) in items.iter() {
        match item {
            Item::Put { text, hlc } | Item::Added { text, hlc, .. } => newest = newest.max(Some((hlc, dot, text))),
            Item::Count { from, total, .. } => {
                *counted.get_or_insert(0) += i128::from(*total) - i128::from(removed(items, dot.actor, *from));
            }
            Item::Gone { .. } => {}
        }
    }
    let text = newest.map(|(.., text)| text).or(version);
    let Some(counted) = counted else { return text.cloned() };
    let base = text.map_or(&b"0"[..], |text| text);
    let sum = match place {
        Place::Scored(_) => score(base).map(|base| score_text(base + counted as f64)),
        _ => number(base).ok().map(|base| (i128::from(base) + counted).to_string().into()),
    };
    sum.or(text.cloned())
}

/// How much was removed of the count that a node has begun at its operation `from`.
fn removed(items: &Items, owner: Actor, from: u64) -> i64 {
    let removals = items.iter().filter_map(|((_, of), item)| match item {
        Item::Gone { n, total } if *of == Some(owner) && *n >= from => Some((*n, *total)),
        _ => None,
    });
    removals.max().map_or(0, |(_, total)| total)
}

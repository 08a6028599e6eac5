//! Forest: the [page trees](crate::pages) that hold one large collection. This module maps the collection's entries to
//! the rows of those trees.
//!
//! | tree | key | value |
//! |---|---|---|
//! | 0 to 3: each [`Kind`] | the name; of a list its rank and id | the field's items |
//! | 4: the score index | the score, and the name | none |
//! | 5: counts | the kind, and the name | the field's counts, and its notes of removed ones |
//!
//! The last two trees are derived from the others. A name of more than [`NAME_BYTES`] is cut in the key and followed by
//! its hash, because the inner pages of a tree repeat row keys. The value then has the whole name. Long names with the
//! same beginning are then ordered by their hashes, so a read sorts each such *run* by name.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::crdt::{Items, Place, Places, score_order, spent_notes, text};
use crate::api::collection::{ENTRY_BYTES, End, Kind, score, score_text};
use crate::defect::Defect;
use crate::limits::COLLECTION_BYTES_MAX;
use crate::pages::{Change, DotRange, DotRole, Link, Pager, Root, Summary, SummaryOf, Tree};
use crate::version::context::{Actor, Dot};

const SCORES: u8 = 4;
const COUNTS: u8 = 5;

/// The most bytes of a name that a row's key holds.
const NAME_BYTES: usize = 1_024;

const HASH_BYTES: usize = 16;

const SIGN: u64 = 1 << 63;

/// The roots of a key's trees, by number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Forest(pub(super) Vec<Root>);

/// The value of a row: whether readers see it, the name if the key has only a part of it, and the items.
type Value<'a, I> = (bool, Option<&'a [u8]>, I);

/// A field, with its items before and after a change.
pub(super) type Replaced = (Place, Items, Items);

fn name_key(name: &[u8]) -> Vec<u8> {
    match name.split_at_checked(NAME_BYTES) {
        Some((start, [_, ..])) => [start, &blake3::hash(name).as_bytes()[..HASH_BYTES]].concat(),
        _ => name.to_vec(),
    }
}

pub(super) fn key_of(place: &Place) -> Vec<u8> {
    match place {
        Place::Entry(rank, id) => [(rank.cast_unsigned() ^ SIGN).to_be_bytes(), id.to_be_bytes()].concat(),
        _ => name_key(place.name().expect("only entries lie in trees")),
    }
}

/// Returns the prefix with which the row keys of a score begin.
pub(super) fn score_prefix(score: f64) -> u64 {
    score_order(score.to_bits().cast_signed()).cast_unsigned() ^ SIGN
}

fn score_key(member: &Place, score_text: &[u8]) -> Vec<u8> {
    [&score_prefix(score(score_text).unwrap_or_default()).to_be_bytes()[..], &key_of(member)].concat()
}

/// The tree and the key of an entry.
fn position((kind, by_score): (Kind, bool), (place, text): &(Place, Bytes)) -> (u8, Vec<u8>) {
    if by_score { (SCORES, score_key(place, text)) } else { (kind as u8, key_of(place)) }
}

fn is_cut(place: &Place) -> bool {
    place.name().is_some_and(|name| name.len() > NAME_BYTES)
}

fn value_of(place: &Place, is_shown: bool, items: &Items) -> Vec<u8> {
    let value: Value<'_, _> = (is_shown, place.name().map(|it| &it[..]).filter(|it| it.len() > NAME_BYTES), items);
    crate::encoding::encode(&value, Vec::with_capacity(64)).expect("numbers and bytes can be encoded")
}

/// Decodes a row of any tree.
pub(super) fn row(tree: u8, key: &[u8], value: &[u8]) -> Option<(Place, Items)> {
    let (_, long_name, items): Value<'_, Items> = postcard::from_bytes(value).ok()?;
    let (kind, key) = match tree {
        SCORES => (Kind::SortedSet as u8, key.get(size_of::<u64>()..)?),
        COUNTS => (*key.first()?, &key[1..]),
        kind => (kind, key),
    };
    let place = match *Kind::ALL.get(usize::from(kind))? {
        Kind::List => {
            let both = u128::from_be_bytes(key.try_into().ok()?);
            Place::Entry(((both >> 64) as u64 ^ SIGN).cast_signed(), both as u64)
        }
        kind => Place::named(kind, Bytes::copy_from_slice(long_name.unwrap_or(key))),
    };
    Some((place, items))
}

const SUMMARY_OF: SummaryOf = |summary, tree, key, value| {
    let (is_shown, long_name, items): Value<'_, Items> = postcard::from_bytes(value).ok()?;
    let name_bytes = if tree == Kind::List as u8 { 0 } else { long_name.unwrap_or(key).len() };
    summary.count += u64::from(is_shown);
    summary.bytes += if tree == SCORES { (name_bytes + ENTRY_BYTES) as u64 } else { 0 };
    for ((dot, _), item) in items.iter() {
        summary.bytes += (name_bytes + item.text_bytes() + ENTRY_BYTES) as u64;
        if tree != COUNTS {
            summary.newest = summary.newest.max(item.hlc().map(|hlc| (hlc, *dot)));
            summary.add_dot(if item.hlc().is_some() { DotRole::Value } else { DotRole::Removal }, *dot);
        }
    }
    if tree == COUNTS {
        spent_notes(&items).for_each(|(_, actor)| summary.add_dot(DotRole::Spent, Dot { actor, n: 1 }));
    }
    Some(())
};

impl Forest {
    /// Puts inline entries into trees.
    pub(super) fn of(entries: &Places, pager: &Pager<'_>) -> Self {
        let new = entries.0.iter().map(|(place, items)| (place.clone(), Items::default(), items.clone()));
        let mut forest = Self::default();
        forest.replace(new, pager);
        forest
    }

    pub(super) fn tree<'a>(&'a self, kind: Kind, pager: &'a Pager<'a>) -> Tree<'a> {
        Tree::of(&self.0, kind as u8, pager)
    }

    pub(super) fn scores<'a>(&'a self, pager: &'a Pager<'a>) -> Tree<'a> {
        Tree::of(&self.0, SCORES, pager)
    }

    /// Returns the summary of each kind that the forest has rows of.
    pub(super) fn kinds(&self) -> impl Iterator<Item = (Kind, &Summary)> {
        self.0.iter().filter_map(|root| Some((*Kind::ALL.get(usize::from(root.tree))?, &root.summary)))
    }

    /// Returns the number of the forest's entries, and their bytes.
    pub(super) fn size(&self) -> (u64, u64) {
        self.kinds()
            .fold((0, 0), |(count, bytes), (_, it)| (it.count.saturating_add(count), it.bytes.saturating_add(bytes)))
    }

    pub(super) fn dot_ranges(&self) -> impl Iterator<Item = &DotRange> {
        self.kinds().flat_map(|(_, summary)| &summary.dots)
    }

    /// Whether the forest's entries have at most `bytes_max` bytes.
    pub(super) fn fits(&self, bytes_max: usize) -> bool {
        self.size().1 <= bytes_max as u64 + self.counts_bytes()
    }

    pub(super) fn counts_bytes(&self) -> u64 {
        self.0.iter().find(|root| root.tree == COUNTS).map_or(0, |root| root.summary.bytes)
    }

    /// Returns a lookup of the items of a field.
    pub(super) fn reader<'a>(&'a self, pager: &'a Pager<'a>) -> impl Fn(&Place) -> Items {
        let trees = Kind::ALL.map(|kind| self.tree(kind, pager));
        move |place| {
            let decode = |value: &[u8]| Some(pager.decoded(postcard::from_bytes::<Value<'_, Items>>(value).ok())?.2);
            let items = |kind: Kind| trees[kind as usize].get(&key_of(place), decode)?;
            place.kind().and_then(items).unwrap_or_default()
        }
    }

    /// Changes fields, and the rows that are derived from them.
    pub(super) fn replace(&mut self, fields: impl IntoIterator<Item = Replaced>, pager: &Pager<'_>) {
        let mut changes: BTreeMap<u8, Vec<Change>> = BTreeMap::new();
        let mut change = |tree: u8, key, value| changes.entry(tree).or_default().push((key, value));
        for (place, before, after) in fields.into_iter().filter(|(_, before, after)| before != after) {
            let Some(kind) = place.kind() else { continue };
            let is_shown = after.values().any(|item| item.hlc().is_some());
            change(kind as u8, key_of(&place), (!after.is_empty()).then(|| value_of(&place, is_shown, &after)));
            let score = |items| text(&place, items, None).map(|score| score_key(&place, &score));
            if kind == Kind::SortedSet
                && let [old, new] = [&before, &after].map(score)
                && old != new
            {
                let drops_old = new.is_none() || !pager.options().has(Defect::ScoreIndexStale);
                old.into_iter().filter(|_| drops_old).for_each(|key| change(SCORES, key, None));
                new.into_iter().for_each(|key| change(SCORES, key, Some(value_of(&place, true, &Items::default()))));
            }
            let [old, new] = [before, after].map(|mut items| {
                items.retain(|_, item| item.text().is_none());
                items
            });
            if old != new {
                let key = [&[kind as u8][..], &key_of(&place)].concat();
                change(COUNTS, key, (!new.is_empty()).then(|| value_of(&place, true, &new)));
            }
        }
        for (tree, mut changes) in changes {
            changes.sort_unstable();
            if pager.has_failed() {
                // The attempt has failed, so only report the missing pages. Otherwise each of many commands would take
                // an attempt of its own.
                let tree = Tree::of(&self.0, tree, pager);
                changes.iter().for_each(|(key, _)| _ = tree.get(key, |_| ()));
                continue;
            }
            let root = Tree::of(&self.0, tree, pager).changed(&changes, SUMMARY_OF);
            self.set_root(tree, root);
        }
    }

    /// Keeps these ranks of the list.
    pub(super) fn trim(&mut self, ranks: &Range<u64>, pager: &Pager<'_>) {
        let root = self.tree(Kind::List, pager).trimmed(ranks, SUMMARY_OF);
        self.set_root(Kind::List as u8, root);
    }

    fn set_root(&mut self, tree: u8, root: Option<Root>) {
        self.0.retain(|other| other.tree != tree);
        self.0.extend(root);
        self.0.sort_by_key(|root| root.tree);
    }

    /// Returns the entries at `ranks` with their texts, until their size reaches `bytes`. Only a sorted set can be read
    /// `by_score`.
    pub(super) fn range(
        &self,
        order: (Kind, bool),
        (ranks, from): (Range<u64>, End),
        bytes: usize,
        pager: &Pager<'_>,
    ) -> Vec<(Place, Bytes)> {
        let (mut entries, len) =
            (self.stored_range(order, (ranks.clone(), from), bytes, pager), self.tree(order.0, pager).count());
        let (mut run, mut sorted) = (0..0, Vec::new());
        for (rank, entry) in ranks.zip(&mut entries).filter(|(_, (place, _))| is_cut(place)) {
            let rank = if from == End::Front { rank } else { len - 1 - rank };
            if !run.contains(&rank) {
                (run, sorted) = self.run(order, entry, pager);
            }
            sorted.get(rank.wrapping_sub(run.start) as usize).inspect(|it| entry.clone_from(it));
        }
        entries
    }

    /// Returns how many entries lie below `entry`, which need not exist. The entry's text matters only in the order by
    /// score.
    pub(super) fn rank(&self, order: (Kind, bool), entry: &(Place, Bytes), or_equal: bool, pager: &Pager<'_>) -> u64 {
        if is_cut(&entry.0)
            && let (run, sorted) = self.run(order, entry, pager)
            && !sorted.is_empty()
        {
            return run.start + sorted.partition_point(|(it, _)| *it < entry.0 || (or_equal && *it == entry.0)) as u64;
        }
        let (tree, mut key) = position(order, entry);
        key.extend(or_equal.then_some(0));
        Tree::of(&self.0, tree, pager).rank(&key)
    }

    /// Returns the ranks of the entries whose truncated names equal that of `entry`. Also returns those entries, sorted
    /// by name, if they fit into a value.
    fn run(&self, order: (Kind, bool), entry: &(Place, Bytes), pager: &Pager<'_>) -> (Range<u64>, Vec<(Place, Bytes)>) {
        let (tree, key) = position(order, entry);
        let rank = |end: &[u8]| Tree::of(&self.0, tree, pager).rank(&[&key[..key.len() - HASH_BYTES], end].concat());
        let ranks = rank(&[0])..rank(&[u8::MAX; HASH_BYTES + 1]);
        let len = ranks.end.saturating_sub(ranks.start) as usize;
        let bytes = if len <= COLLECTION_BYTES_MAX / NAME_BYTES { COLLECTION_BYTES_MAX } else { 0 };
        let mut entries = self.stored_range(order, (ranks.clone(), End::Front), bytes, pager);
        entries.sort_unstable();
        (ranks, if entries.len() == len { entries } else { Vec::new() })
    }

    /// A range in the order of the keys.
    fn stored_range(
        &self,
        (kind, by_score): (Kind, bool),
        (ranks, from): (Range<u64>, End),
        bytes: usize,
        pager: &Pager<'_>,
    ) -> Vec<(Place, Bytes)> {
        let (tree, mut entries) = (if by_score { SCORES } else { kind as u8 }, Vec::new());
        let entry = |key: &[u8], value: &[u8]| {
            let (place, items) = row(tree, key, value)?;
            let bits = || Some(score_order((u64::from_be_bytes(*key.first_chunk()?) ^ SIGN).cast_signed()));
            let text = match by_score {
                true => score_text(f64::from_bits(bits()?.cast_unsigned())),
                false => text(&place, &items, None)?,
            };
            Some((place, text))
        };
        Tree::of(&self.0, tree, pager).range(ranks, from, bytes as u64, &mut |key, value| {
            entries.extend(pager.decoded(entry(key, value)));
            entries.last().map_or(0, |(place, text)| place.size_with(text) as u64)
        });
        entries
    }

    /// Returns all entries of the forest in inline form.
    pub(super) fn entries(&self, pager: &Pager<'_>) -> Places {
        Places(self.kinds().flat_map(|(kind, _)| self.rows(kind as u8, &|_| true, usize::MAX, pager)).collect())
    }

    /// Returns all counts and notes of removed counts, in inline form.
    pub(super) fn counts(&self, pager: &Pager<'_>) -> Places {
        self.rows(COUNTS, &|_| true, usize::MAX, pager).into()
    }

    /// Returns some of the fields in which an owner may drop a note.
    pub(super) fn spent(&self, is_own: impl Fn(Actor) -> bool, pager: &Pager<'_>) -> Vec<Place> {
        let has_spent = |summary: &Summary| summary.dots.iter().any(|range| is_own(range.actor));
        if !Tree::of(&self.0, COUNTS, pager).summary().is_some_and(has_spent) {
            return Vec::new();
        }
        let rows = self.rows(COUNTS, &|link| has_spent(&link.summary(pager)), 256, pager).into_iter();
        rows.filter(|(_, items)| spent_notes(items).any(|(_, owner)| is_own(owner))).map(|(place, _)| place).collect()
    }

    fn rows(&self, tree: u8, enters: &dyn Fn(Link<'_>) -> bool, max: usize, pager: &Pager<'_>) -> Vec<(Place, Items)> {
        let mut rows = Vec::new();
        Tree::of(&self.0, tree, pager).walk(None, enters, &mut |key, value| {
            rows.extend(pager.decoded(row(tree, key, value)));
            rows.len() < max
        });
        rows
    }
}

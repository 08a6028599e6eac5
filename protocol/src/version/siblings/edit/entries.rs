//! Entry access for CRDT operations: lets a command treat small and large collections alike.
//!
//! A small collection has its fields *inline*, in the key's record. A large one has them in pages. The editor loads
//! from the pages the fields that a command names, changes them like inline fields, and stores them afterwards. So both
//! forms follow the same rules.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::Editor;
use crate::api::collection::{Command, End, Kind, span, stream};
use crate::limits::{COLLECTION_BYTES_MAX, PAGED_BYTES_MAX, PAGED_ENTRIES_MAX, PAGES_WRITTEN_BYTES_MAX};
use crate::pages::Trees;
use crate::paxos::state::number;
use crate::version::siblings::Content;
use crate::version::siblings::crdt::Place;
use crate::version::siblings::paged::{Form, Paged};

impl Editor<'_> {
    /// Makes sure that a field is among the inline ones.
    pub(super) fn load(&mut self, place: &Place) {
        let Some(forest) = self.content.forest() else { return };
        if place.kind().is_some() && !self.loaded.contains_key(place) {
            let items = forest.reader(self.pager)(place);
            self.content.places.0.extend((!items.is_empty()).then(|| (place.clone(), items.clone())));
            self.loaded.insert(place.clone(), items);
        }
    }

    /// Moves the loaded fields back into the pages.
    pub(super) fn store(&mut self) {
        let Content { places, paged: Some(paged), .. } = &mut self.content else { return };
        let Form::Settled(forest) = &mut paged.form else { return };
        let fields = std::mem::take(&mut self.loaded).into_iter().map(|(place, before)| {
            let after = places.0.remove(&place).unwrap_or_default();
            self.stored.insert(place.clone(), after.clone());
            (place, before, after)
        });
        forest.replace(fields, self.pager);
    }

    /// Drops all pages. Their counts become inline fields, because removing them leaves notes.
    pub(super) fn drop_pages(&mut self) {
        self.store();
        if let Some(mut counts) = self.content.forest().map(|forest| forest.counts(self.pager)) {
            self.content.places.0.append(&mut counts.0);
            (self.content.paged, self.touches_all) = (None, true);
        }
    }

    pub(super) fn len(&self, kind: Kind) -> usize {
        match self.content.forest() {
            Some(forest) => forest.tree(kind, self.pager).count() as usize,
            None => self.content.places.count(kind),
        }
    }

    /// Returns the entries at `ranks`, counted from the end `from`. For a paged collection, the result is cut off once
    /// it exceeds the size of a value.
    pub(super) fn range(&self, kind: Kind, ranks: Range<usize>, from: End) -> Vec<(Place, Bytes)> {
        if let Some(forest) = self.content.forest() {
            let ranks = (ranks.start as u64..ranks.end as u64, from);
            return forest.range((kind, kind == Kind::SortedSet), ranks, COLLECTION_BYTES_MAX + 1, self.pager);
        }
        let mut entries = self.content.places.entries(kind);
        if from == End::Back {
            entries.reverse();
        }
        entries.into_iter().take(ranks.end).skip(ranks.start).map(|(place, text)| (place.clone(), text)).collect()
    }

    /// Whether the key holds a [`stream`], and `command` names none of the fields that a stream has.
    pub(super) fn would_damage_stream(&self, command: &Command) -> bool {
        let width = if let Command::Put { kind, .. } = command { kind.width() } else { 1 };
        let (words, head) = (command.values(), Place::Field(stream::HEAD));
        let has_head = || match self.content.forest() {
            Some(forest) => !forest.reader(self.pager)(&head).is_empty(),
            None => self.content.places.0.contains_key(&head),
        };
        command.kind() == Some(Kind::Hash)
            && !words.is_empty()
            && !words.iter().step_by(width).any(stream::is_field)
            && has_head()
            && self.range(Kind::Hash, 0..1, End::Back).iter().filter_map(|(last, _)| last.name()).any(stream::is_field)
    }

    /// The first or last entry of the list.
    pub(super) fn end_of_list(&self, end: End) -> Option<Place> {
        let mut inline = self.content.places.0.keys().filter(|place| place.kind() == Some(Kind::List)).cloned();
        match end {
            _ if self.content.paged.is_some() => self.range(Kind::List, 0..1, end).pop().map(|(place, _)| place),
            End::Front => inline.next(),
            End::Back => inline.next_back(),
        }
    }

    /// Draws distinct members of the set, by a Fisher-Yates shuffle of their ranks. The result is cut off at the same
    /// size as a range.
    pub(super) fn draw(&self, count: usize, from: End, mut seed: u64) -> Vec<(Place, Bytes)> {
        let (len, mut moved, mut drawn, mut bytes) = (self.len(Kind::Set), BTreeMap::new(), Vec::new(), 0);
        let inline = self.content.paged.is_none().then(|| self.range(Kind::Set, 0..len, from));
        for taken in 0..count {
            // The generator of Knuth's MMIX.
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let index = taken + (seed >> 33) as usize % (len - taken);
            let rank = moved.insert(index, moved.get(&taken).copied().unwrap_or(taken)).unwrap_or(index);
            let member = match &inline {
                Some(all) => all.get(rank).cloned(),
                None if bytes > COLLECTION_BYTES_MAX => break,
                None => self.range(Kind::Set, rank..rank + 1, from).pop(),
            };
            bytes += member.as_ref().map_or(&Place::Value, |(place, _)| place).size_with(b"");
            drawn.extend(member);
        }
        drawn
    }

    /// Removes the entries that lie at these indexes of the list now. Returns how many there were.
    pub(super) fn remove_at(&mut self, indexes: &[Bytes]) -> usize {
        let len = self.len(Kind::List);
        let inline = self.content.paged.is_none().then(|| self.range(Kind::List, 0..len, End::Front));
        let entry = |rank: usize| match &inline {
            Some(all) => all.get(rank).cloned(),
            None => self.range(Kind::List, rank..rank + 1, End::Front).pop(),
        };
        let ranks = indexes.iter().flat_map(|index| number(index)).flat_map(|index| span(index, index, len));
        let entries: BTreeMap<_, _> = ranks.filter_map(entry).collect();
        entries.keys().for_each(|place| self.erase(place));
        entries.len()
    }

    /// Keeps these ranks of the list.
    pub(super) fn trim(&mut self, kept: Range<usize>) {
        let len = self.len(Kind::List);
        match self.content.forest().cloned() {
            _ if kept.len() == len => {}
            Some(mut forest) => {
                forest.trim(&(kept.start as u64..kept.end as u64), self.pager);
                (self.content.paged, self.touches_all) = (Paged::of(Form::Settled(forest)), true);
            }
            None => {
                let mut entries = self.range(Kind::List, 0..len, End::Front);
                entries.drain(kept);
                entries.iter().for_each(|(place, _)| self.erase(place));
            }
        }
    }

    /// Whether the edit exceeds a limit. The edit has made `made_bytes` of pages, some of which it has replaced again.
    pub(super) fn is_too_large(&self, before: &Content, made_bytes: usize) -> bool {
        let Some((before, after)) = before.forest().zip(self.content.forest()) else { return false };
        let new_pages = || Trees::new(&before.0, self.pager).lacked(&after.0, usize::MAX);
        let written = || new_pages().iter().map(|page| page.bytes().len()).sum::<usize>();
        let (old, new) = (before.size(), after.size());
        new.0 > PAGED_ENTRIES_MAX.max(old.0)
            || new.1 > PAGED_BYTES_MAX.max(old.1)
            || (made_bytes > PAGES_WRITTEN_BYTES_MAX && written() > PAGES_WRITTEN_BYTES_MAX)
    }
}

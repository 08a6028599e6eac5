//! Collection reads: answers a query about a collection, whether its entries lie in the key's record or in pages.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::crdt::{Items, Known, Place, Places, collection, merged_items, text};
use super::forest::{Forest, key_of, row, score_prefix};
use super::{Siblings, Writer};
use crate::api::collection::query::{Answer, Found, Index, Query, Step};
use crate::api::collection::{Collection, End, Kind, score};
use crate::limits::{COLLECTION_BYTES_MAX, COMMAND_ENTRIES_MAX};
use crate::pages::Pager;
use crate::paxos::Ballot;
use crate::paxos::state::Inapplicable;
use crate::version::context::{Actor, Dot};
use crate::version::hlc::Hlc;

/// One collection of a forest.
struct Paged<'a>(&'a Forest, Kind, &'a Pager<'a>);

impl Paged<'_> {
    fn text(&self, name: &Bytes) -> Option<(Place, Bytes)> {
        let place = Place::named(self.1, name.clone());
        text(&place, &self.0.reader(self.2)(&place), None).map(|text| (place, text))
    }

    fn words(&self, entries: &[(Place, Bytes)]) -> Vec<Bytes> {
        collection(self.1, entries.iter().map(|(place, text)| (place, text.clone())).collect()).words
    }
}

impl Index for Paged<'_> {
    fn len(&self) -> u64 {
        self.0.tree(self.1, self.2).count()
    }

    fn fits_value(&self) -> bool {
        self.0.fits(COLLECTION_BYTES_MAX)
    }

    fn entry(&self, name: &Bytes) -> Vec<Bytes> {
        self.words(self.text(name).as_slice())
    }

    fn rank_of(&self, member: &Bytes) -> Option<u64> {
        self.text(member).map(|entry| self.0.rank((self.1, true), &entry, false, self.2))
    }

    fn below_name(&self, name: &Bytes, or_equal: bool) -> u64 {
        self.0.rank((self.1, false), &(Place::named(self.1, name.clone()), Bytes::new()), or_equal, self.2)
    }

    fn below_score(&self, score: f64, or_equal: bool) -> u64 {
        self.0.scores(self.2).rank(&(score_prefix(score) + u64::from(or_equal)).to_be_bytes())
    }

    fn range(&self, by_name: bool, ranks: Range<u64>, from: End, bytes: usize) -> Vec<Bytes> {
        self.words(&self.0.range((self.1, self.1 == Kind::SortedSet && !by_name), (ranks, from), bytes, self.2))
    }
}

/// One collection among the inline fields.
struct Inline<'a> {
    places: &'a Places,
    kind: Kind,
    /// The entries in the order of their ranks, once a query has needed the order of scores.
    ranked: OnceCell<Vec<(&'a Place, Bytes)>>,
}

impl<'a> Inline<'a> {
    fn ranked(&self) -> &[(&'a Place, Bytes)] {
        self.ranked.get_or_init(|| self.places.entries(self.kind))
    }

    /// The fields that show an entry, in the order of their names, or of the list.
    fn fields(&self) -> impl DoubleEndedIterator<Item = (&'a Place, &'a Items)> {
        let shows_entry = |items: &Items| items.values().any(|item| item.hlc().is_some());
        self.places.0.iter().filter(move |(place, items)| place.kind() == Some(self.kind) && shows_entry(items))
    }
}

/// Returns the items at `ranks`, counted from the end `from`.
fn at_ranks<T>(items: impl DoubleEndedIterator<Item = T>, ranks: Range<u64>, from: End) -> Vec<T> {
    let (start, end) = (ranks.start as usize, ranks.end as usize);
    match from {
        End::Front => items.take(end).skip(start).collect(),
        End::Back => items.rev().take(end).skip(start).collect(),
    }
}

impl Index for Inline<'_> {
    fn len(&self) -> u64 {
        self.places.count(self.kind) as u64
    }

    fn fits_value(&self) -> bool {
        true
    }

    fn entry(&self, name: &Bytes) -> Vec<Bytes> {
        let place = Place::named(self.kind, name.clone());
        collection(self.kind, Vec::from_iter(self.places.text(&place, None).map(|text| (&place, text)))).words
    }

    fn rank_of(&self, member: &Bytes) -> Option<u64> {
        self.ranked().iter().position(|(place, _)| place.name() == Some(member)).map(|rank| rank as u64)
    }

    fn below_name(&self, name: &Bytes, or_equal: bool) -> u64 {
        let is_below = |other: &Bytes| other < name || (or_equal && other == name);
        self.fields().take_while(|(place, _)| place.name().is_some_and(is_below)).count() as u64
    }

    fn below_score(&self, bound: f64, or_equal: bool) -> u64 {
        let is_below = |score: f64| score < bound || (or_equal && score == bound);
        self.ranked().partition_point(|(_, text)| score(text).is_some_and(is_below)) as u64
    }

    fn range(&self, by_name: bool, ranks: Range<u64>, from: End, _: usize) -> Vec<Bytes> {
        let entries = if ranks.is_empty() {
            Vec::new()
        } else if self.kind == Kind::SortedSet && !by_name {
            at_ranks(self.ranked().iter().cloned(), ranks, from)
        } else {
            let fields = at_ranks(self.fields(), ranks, from).into_iter();
            fields.filter_map(|(place, items)| Some((place, text(place, items, None)?))).collect()
        };
        collection(self.kind, entries).words
    }
}

impl Siblings {
    /// Answers a query about a settled set. A paged collection cuts its answer after `bytes`.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn query(&self, query: &Query, bytes: usize, pager: &Pager<'_>) -> Result<Found, Inapplicable> {
        if self.0.kind().is_some_and(|kind| kind != Some(query.kind)) {
            return Err(Inapplicable::WrongType);
        }
        pager.offer(self.carried());
        Ok(match self.0.forest() {
            Some(forest) => query.answer(&Paged(forest, query.kind, pager), bytes),
            None => {
                query.answer(&Inline { places: &self.0.places, kind: query.kind, ranked: OnceCell::new() }, usize::MAX)
            }
        })
    }

    /// Takes steps on a copy of a settled set. All answers together are cut after `bytes`.
    #[must_use]
    pub fn try_out(&self, steps: &[Step], mut bytes: usize, pager: &Pager<'_>) -> Vec<Result<Answer, Inapplicable>> {
        let mut copy = self.clone();
        let mut take = |step: &Step| {
            let answer = if bytes == 0 { Err(Inapplicable::TooLong) } else { copy.take(step, bytes, pager) }?;
            bytes = bytes.saturating_sub(answer.bytes());
            Ok(answer)
        };
        steps.iter().map(&mut take).collect()
    }

    /// Applies one step, a query or a command, to the set. The set is then no longer a real version of its key.
    ///
    /// # Errors
    /// The step does not apply to what the key holds.
    pub fn take(&mut self, step: &Step, bytes: usize, pager: &Pager<'_>) -> Result<Answer, Inapplicable> {
        let command = match step {
            Step::Query(query) => return self.query(query, bytes, pager).map(Answer::Found),
            Step::Command(command) => std::slice::from_ref(command),
        };
        // No register begins at this ballot, so its dots are new.
        let actor = Actor::Chain(Ballot::ZERO);
        let dot = Dot { actor, n: self.context().highest(actor) + 1 };
        let hlc = Hlc(self.stamps().max().map_or(0, |newest| newest.0).saturating_add(1));
        let edited = self.edited(command, Writer::new(dot, hlc, None), 0, pager)?;
        let has_changed = edited.has_changed();
        *self = edited.after;
        self.settle(pager);
        Ok(Answer::Edited { result: edited.result, has_changed })
    }

    /// Returns the next entries of a kind, by name or in the order of a list, and the position after which more may
    /// follow. The entries fit into one command that puts them. The set need not be settled, and its layers may differ
    /// in any number of rows.
    #[must_use]
    pub fn piece(&self, kind: Kind, after: Option<&[u8]>, pager: &Pager<'_>) -> (Collection, Option<Bytes>) {
        pager.offer(self.carried());
        let (mut known, mut layers) = (Known::default(), Vec::new());
        for layer in self.0.layers() {
            layers.push((layer.forest(pager), known.clone(), layer.known.clone()));
            known.merge(&layer.known);
        }
        let (bytes_max, mut places, mut ends) = (pager.shape().answer_bytes, BTreeSet::new(), Vec::new());
        for (forest, ..) in &layers {
            let (mut count, mut bytes) = (0, 0);
            forest.tree(kind, pager).walk(after, &|_| true, &mut |key, value| {
                places.extend(pager.decoded(row(kind as u8, key, value)).map(|(place, _)| (key_of(&place), place)));
                (count, bytes) = (count + 1, bytes + key.len() + value.len());
                let goes_on = count < COMMAND_ENTRIES_MAX && bytes < bytes_max;
                ends.extend((!goes_on).then(|| key.to_vec()));
                goes_on
            });
        }
        let readers: Vec<_> =
            layers.iter().map(|(forest, before, known)| (forest.reader(pager), before, known)).collect();
        let (end, mut entries, mut bytes, mut last) = (ends.iter().min(), Vec::new(), 0, None::<&Vec<u8>>);
        for (key, place) in places.iter().take_while(|(key, _)| end.is_none_or(|end| key <= end)) {
            let items = readers.iter().fold(Items::default(), |items, (read, before, known)| {
                merged_items(place, (items, before), (&read(place), known))
            });
            let Some(text) = text(place, &items, None) else { continue };
            bytes += place.size_with(&text);
            if last.is_some() && (bytes > bytes_max || entries.len() == COMMAND_ENTRIES_MAX) {
                return (collection(kind, entries), last.cloned().map(Bytes::from));
            }
            entries.push((place, text));
            last = Some(key);
        }
        (collection(kind, entries), end.cloned().map(Bytes::from))
    }
}

//! Collection queries: reads of some entries, or of their number.
//!
//! A query is answered by one function, from a whole [`Collection`] and from pages alike.

use std::cell::OnceCell;
use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Collection, Command, ENTRY_BYTES, End, Kind, score, span, stream};
use crate::bounded::at_most;
use crate::limits::{PAGED_ENTRIES_MAX, QUERY_NAMES_MAX};

/// The number of bits that a cursor takes from the hash of an entry's name. The other bits hold a position. A cursor
/// has 53 bits in all, so that JavaScript can hold it.
const CURSOR_HASH_BITS: u32 = 33;

/// The number of cursor positions that are exact ranks, so that large entries are found without their neighbours. Later
/// positions stand for blocks of ranks.
const CURSOR_RANKS: u64 = 1 << 19;
const CURSOR_BLOCK: u64 = 64;

const _: () = assert!(CURSOR_RANKS + PAGED_ENTRIES_MAX / CURSOR_BLOCK < 1 << (53 - CURSOR_HASH_BITS));

/// The tries to find the entry of a cursor. Each gives how many ranks before and after the cursor's position are
/// searched, and the most bytes to search.
const CURSOR_SEARCHES: [(u64, usize); 3] = [(0, usize::MAX), (128, 4 << 20), (8_192, 4 << 20)];

/// A read of some entries of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Query {
    /// The kind of collection that the key must hold, unless the key is absent.
    pub kind: Kind,
    /// The entries that the query selects.
    pub select: Select,
    /// The end from which ranks count, and entries are read.
    pub from: End,
    /// How many of the selected entries to leave out.
    pub skip: u64,
    /// Most entries to return. With 0 they are only counted.
    pub count: u64,
}

/// The entries that a query selects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Select {
    /// The existing entries with these fields or members, in this order. `skip` and `count` refer to the names.
    Named(#[serde(deserialize_with = "at_most::<_, _, QUERY_NAMES_MAX>")] Vec<Bytes>),
    /// A [`span`] of ranks. A sorted set is ranked by score, a hash and a set by name.
    Ranks(i64, i64),
    /// The members of a sorted set from the lower score to the higher one, both as texts.
    Scores(Bound<Bytes>, Bound<Bytes>),
    /// The fields or members from the lower name to the higher one, ranked by name.
    Names(Bound<Bytes>, Bound<Bytes>),
    /// One member of a sorted set, ranked by score.
    Member(Bytes),
    /// The fields or members from a [`cursor`] on, ranked by name. Selects all entries if the cursor's entry is no
    /// longer found.
    Cursor(u64),
    /// The members of a sorted set in a range of names, like `Names`. But if the set fits into a value, the members
    /// come in the order of their scores.
    Lexical(Bound<Bytes>, Bound<Bytes>),
}

/// The answer to a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Found {
    /// The entries of the whole collection.
    pub len: u64,
    /// The ranks of the selected entries, whatever `skip` and `count` are.
    pub ranks: Range<u64>,
    /// The entries, as in a [`Collection`].
    pub words: Vec<Bytes>,
    /// The `skip` and `count` of the query for the remaining entries, if the answer was cut because of its size.
    pub rest: Option<(u64, u64)>,
    /// Whether the collection is a hash that holds a [`stream`].
    pub is_stream: bool,
}

/// One step of a [`QueryRequest`](crate::api::message::QueryRequest).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Step {
    /// Reads entries.
    Query(Query),
    /// Tries a command as at `linearizable`. Only the later steps see its effect.
    Command(Command),
}

/// The answer to a step.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Answer {
    /// The answer to a query.
    Found(Found),
    /// The answer to a command.
    Edited {
        /// The result of the command.
        result: Bytes,
        /// Whether the command would change anything.
        has_changed: bool,
    },
}

impl Answer {
    /// Returns the approximate size of the answer, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Found(found) => found.words.iter().map(|word| word.len() + ENTRY_BYTES / 2).sum(),
            Self::Edited { result, .. } => result.len(),
        }
    }
}

/// A number, never 0, by which any node finds the entry with this name, whose rank by name is `rank` now.
#[must_use]
pub fn cursor(rank: u64, name: &[u8]) -> u64 {
    let position = if rank < CURSOR_RANKS { rank } else { CURSOR_RANKS + rank / CURSOR_BLOCK };
    position << CURSOR_HASH_BITS | (xxh3_64(name) >> (u64::BITS - CURSOR_HASH_BITS)).max(1)
}

/// The access to a collection's entries that a query needs.
pub(crate) trait Index {
    fn len(&self) -> u64;
    fn fits_value(&self) -> bool;
    /// The words of an entry; none if it is absent.
    fn entry(&self, name: &Bytes) -> Vec<Bytes>;
    /// A member's rank by score.
    fn rank_of(&self, member: &Bytes) -> Option<u64>;
    fn below_name(&self, name: &Bytes, or_equal: bool) -> u64;
    fn below_score(&self, score: f64, or_equal: bool) -> u64;
    /// Returns the words of the entries at `ranks`, counted from the end `from`. May stop once the words reach `bytes`.
    fn range(&self, by_name: bool, ranks: Range<u64>, from: End, bytes: usize) -> Vec<Bytes>;
}

impl Query {
    /// Reads all selected entries, from the front.
    #[must_use]
    pub fn new(kind: Kind, select: Select) -> Self {
        Self { kind, select, from: End::Front, skip: 0, count: u64::MAX }
    }

    /// Reads all entries.
    #[must_use]
    pub fn all(kind: Kind) -> Self {
        Self::new(kind, Select::Ranks(0, -1))
    }

    /// Makes the query only count the selected entries.
    #[must_use]
    pub fn counting(self) -> Self {
        Self { count: 0, ..self }
    }

    /// Answers the query from a whole collection of the query's kind. The answer is never cut.
    #[must_use]
    pub fn of(&self, collection: &Collection) -> Found {
        self.answer(&Whole { ranked: collection.entries().collect(), by_name: OnceCell::new() }, usize::MAX)
    }

    /// Whether the query is well-formed. No correct client sends a malformed query.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let is_score = |bound: &Bound<Bytes>| match bound {
            Bound::Included(text) | Bound::Excluded(text) => score(text).is_some(),
            Bound::Unbounded => true,
        };
        match &self.select {
            Select::Ranks(..) => true,
            Select::Scores(low, high) => self.kind == Kind::SortedSet && is_score(low) && is_score(high),
            Select::Member(_) | Select::Lexical(..) => self.kind == Kind::SortedSet,
            Select::Named(_) | Select::Names(..) | Select::Cursor(_) => self.kind != Kind::List,
        }
    }

    pub(crate) fn answer(&self, index: &impl Index, bytes: usize) -> Found {
        if let Select::Lexical(low, high) = &self.select
            && index.fits_value()
            && !has_one_score(index)
        {
            let names = (low.clone(), high.clone());
            let all = index.range(false, 0..index.len(), End::Front, usize::MAX);
            let ranked = all.chunks(2).filter(|entry| names.contains(&entry[0])).collect();
            let query = Self { select: Select::Ranks(0, -1), ..*self };
            return Found { len: index.len(), ..query.answer(&Whole { ranked, by_name: OnceCell::new() }, bytes) };
        }
        let (len, ranks) = (index.len(), self.ranks(index));
        let start = ranks.end.min(ranks.start.saturating_add(self.skip));
        let wanted = start..ranks.end.min(start.saturating_add(self.count));
        let (words, read) = if let Select::Named(names) = &self.select {
            named(index, &names[wanted.start as usize..wanted.end as usize], bytes)
        } else {
            let by_name = matches!(self.select, Select::Names(..) | Select::Lexical(..) | Select::Cursor(_));
            let words = index.range(by_name, wanted.clone(), self.from, bytes);
            let read = (words.len() / self.kind.width()) as u64;
            (words, read)
        };
        let rest = (start + read < wanted.end).then(|| (self.skip + read, wanted.end - start - read));
        // Any other field that was found spares the lookup.
        let is_stream = self.kind == Kind::Hash
            && words.first().is_none_or(stream::is_field)
            && !index.entry(&stream::HEAD).is_empty()
            && index.range(true, 0..1, End::Back, 1).first().is_some_and(stream::is_field);
        Found { len, ranks, words, rest, is_stream }
    }

    fn ranks(&self, index: &impl Index) -> Range<u64> {
        let len = index.len();
        let between = |low: &Bound<Bytes>, high: &Bound<Bytes>, below: &dyn Fn(&Bytes, bool) -> u64| {
            let rank = |bound: &Bound<Bytes>, is_high: bool| match bound {
                Bound::Included(at) => below(at, is_high),
                Bound::Excluded(at) => below(at, !is_high),
                Bound::Unbounded => len * u64::from(is_high),
            };
            rank(low, false)..rank(high, true)
        };
        let Range { start, end } = match &self.select {
            Select::Named(names) => return 0..names.len() as u64,
            Select::Ranks(first, last) => {
                let ranks = span(*first, *last, len as usize);
                return ranks.start as u64..ranks.end as u64;
            }
            Select::Scores(low, high) => {
                between(low, high, &|text, or_equal| index.below_score(score(text).unwrap_or_default(), or_equal))
            }
            Select::Names(low, high) | Select::Lexical(low, high) => {
                between(low, high, &|name, or_equal| index.below_name(name, or_equal))
            }
            Select::Member(member) => index.rank_of(member).map_or(0..0, |rank| rank..rank + 1),
            Select::Cursor(cursor) => self.find_cursor(index, *cursor).unwrap_or(0)..len,
        };
        let (start, end) = (start.min(len), end.max(start).min(len));
        if self.from == End::Front { start..end } else { len - end..len - start }
    }

    fn find_cursor(&self, index: &impl Index, wanted: u64) -> Option<u64> {
        let (block, ranks) = match wanted >> CURSOR_HASH_BITS {
            rank @ ..CURSOR_RANKS => (rank, 1),
            position => (((position - CURSOR_RANKS) * CURSOR_BLOCK).max(CURSOR_RANKS), CURSOR_BLOCK),
        };
        CURSOR_SEARCHES.into_iter().filter(|_| wanted != 0).find_map(|(margin, bytes)| {
            let end = index.len().min(block + ranks + margin);
            let start = block.saturating_sub(margin).min(end);
            let words = index.range(true, start..end, End::Front, bytes);
            let found = words.iter().step_by(self.kind.width()).position(|name| cursor(block, name) == wanted);
            found.map(|offset| start + offset as u64)
        })
    }
}

fn has_one_score(index: &impl Index) -> bool {
    let [lowest, highest] = [End::Front, End::Back].map(|end| index.range(false, 0..index.len().min(1), end, 1).pop());
    lowest == highest
}

/// Looks up `names` in order until the entries' words reach `bytes`. Returns the words and the number of names read.
fn named(index: &impl Index, names: &[Bytes], mut bytes: usize) -> (Vec<Bytes>, u64) {
    let (mut words, mut read) = (Vec::new(), 0);
    while read < names.len() && bytes > 0 {
        let entry = index.entry(&names[read]);
        bytes = bytes.saturating_sub(ENTRY_BYTES + entry.iter().map(Bytes::len).sum::<usize>());
        words.extend(entry);
        read += 1;
    }
    (words, read as u64)
}

/// The entries of a whole collection.
struct Whole<'a> {
    ranked: Vec<&'a [Bytes]>,
    by_name: OnceCell<Vec<&'a [Bytes]>>,
}

impl<'a> Whole<'a> {
    fn by_name(&self) -> &[&'a [Bytes]] {
        self.by_name.get_or_init(|| {
            let mut sorted = self.ranked.clone();
            sorted.sort_unstable();
            sorted
        })
    }
}

impl Index for Whole<'_> {
    fn len(&self) -> u64 {
        self.ranked.len() as u64
    }

    fn fits_value(&self) -> bool {
        true
    }

    fn entry(&self, name: &Bytes) -> Vec<Bytes> {
        let found = self.by_name().get(self.below_name(name, false) as usize);
        found.filter(|entry| entry[0] == name).map_or(Vec::new(), |entry| entry.to_vec())
    }

    fn rank_of(&self, member: &Bytes) -> Option<u64> {
        self.ranked.iter().position(|entry| entry[0] == member).map(|rank| rank as u64)
    }

    fn below_name(&self, name: &Bytes, or_equal: bool) -> u64 {
        self.by_name().partition_point(|entry| entry[0] < name || (or_equal && entry[0] == name)) as u64
    }

    fn below_score(&self, bound: f64, or_equal: bool) -> u64 {
        let is_below = |score: f64| score < bound || (or_equal && score == bound);
        self.ranked.partition_point(|entry| score(&entry[1]).is_some_and(is_below)) as u64
    }

    fn range(&self, by_name: bool, ranks: Range<u64>, from: End, _: usize) -> Vec<Bytes> {
        let entries = if by_name { self.by_name() } else { &self.ranked };
        let index = |rank: u64| if from == End::Front { rank as usize } else { entries.len() - 1 - rank as usize };
        ranks.flat_map(|rank| entries[index(rank)]).cloned().collect()
    }
}

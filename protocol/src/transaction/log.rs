//! Replicated log: entries in one order, the same for all readers.
//!
//! **Promise.** An entry has one position for ever, and positions have no gaps. It can be read until it is trimmed.
//!
//! One key holds the *tail*, and its Paxos register orders all pushes. Full *chunks* are copied to keys of their own
//! and then cut off, so that a round carries few entries.
//!
//! ```text
//!   orders                   first = 70, start = 128, entries 128..150
//!   orders/log/<id>/0        deleted: all its entries are trimmed
//!   orders/log/<id>/64       entries 64..128
//! ```
//!
//! **Rules.**
//! - *Push*: a function of the tail, applied once. Its result is the position of its first entry.
//! - *Trim*: a function that raises `first`. Only then are chunks below it deleted.
//! - *Compact*, by any node: write the full chunks, delete the trimmed ones, and then record their positions in the
//!   tail. This is idempotent.
//! - *Read*: from the tail, or else from the chunk. A chunk never changes, so any replica that has it will do. If none
//!   is found, look for it at `linearizable`, and after that at the tail: it was trimmed.
//! - *Consume*: one transaction applies the effects of some entries, and advances the consumer's position if that is
//!   unchanged.
//!
//! Source: DDIA chapter 9, total order broadcast from linearizable storage.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bounded::at_most;
use crate::defect::Defect;
use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::options::Options;
use crate::paxos::state::{Expect, Inapplicable, Token};
use crate::quorum::level::Level;
use crate::transaction::votes::{Part, Update};
use crate::version::siblings::Body;

/// Longest entry, in bytes. Each is written several times, because the tail goes with every round.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024;

/// Most entries of one push.
pub const PUSH_MAX: usize = 64;

/// The longest name of a log, in bytes. The names of the log's chunks are longer.
pub const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - 160;

/// Most entries of a tail.
const TAIL_MAX: usize = 4_096;

/// Most trimmed chunks that are deleted in one go.
const DELETED_MAX: u64 = 256;

/// An upper bound that no position reaches, so that sums of positions cannot overflow.
const POSITION_MAX: u64 = 1 << 62;

/// The bytes with which the value of a log begins.
const MAGIC: &[u8] = b"\0quorate-log\0";

/// A function of the tail of a log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LogChange {
    /// Appends entries. The result is the position of the first new entry.
    Push(#[serde(deserialize_with = "at_most::<_, _, PUSH_MAX>")] Vec<Bytes>),
    /// Makes the entries before this position unreadable. The result is how many of those entries still take space.
    Trim(u64),
    /// Records a compaction. Its result is the position of the first entry that is left in the tail.
    Tidied {
        /// The id of the log, because the key may hold another log by now.
        id: Token,
        /// The entries before this position are in chunks.
        copied: u64,
        /// The chunks before this position are deleted.
        deleted: u64,
    },
}

/// The newest entries of a log, or a chunk of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The version of the key at which the log began. A later log of the same name has other chunks.
    pub id: Token,
    /// The chunks before this position are deleted.
    pub deleted: u64,
    /// The first position that is not trimmed.
    pub first: u64,
    /// The position of the first of the entries here.
    pub start: u64,
    /// The entries.
    #[serde(deserialize_with = "at_most::<_, _, TAIL_MAX>")]
    pub entries: Vec<Bytes>,
}

fn chunk_len(options: Options) -> u64 {
    if options.awkward.short_chunks { 3 } else { 64 }
}

impl Tail {
    /// Decodes a tail; `None` if the value is no log.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        let tail: Self = postcard::from_bytes(value.strip_prefix(MAGIC)?).ok()?;
        [tail.deleted, tail.first, tail.start].iter().all(|position| *position < POSITION_MAX).then_some(tail)
    }

    /// Encodes the tail as a value.
    #[must_use]
    pub fn value(&self) -> Bytes {
        crate::encoding::encode(self, MAGIC.to_vec()).expect("numbers and bytes can be encoded").into()
    }

    /// The position that the next entry gets.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    /// The key of the chunk that begins at a position.
    #[must_use]
    pub fn chunk_key(&self, name: &[u8], start: u64) -> Bytes {
        [name, format!("/log/{}/{start}", self.id).as_bytes()].concat().into()
    }

    /// Whether `key` has the form of a chunk of the log `name`.
    #[must_use]
    pub fn is_chunk_key(name: &[u8], key: &[u8]) -> bool {
        let rest =
            key.strip_prefix(name).and_then(|it| str::from_utf8(it).ok()?.strip_prefix("/log/")?.split_once('/'));
        rest.is_some_and(|(_, start)| start.parse::<u64>().is_ok())
    }

    /// The chunks that are to be copied.
    pub fn full_chunks(&self, options: Options) -> impl Iterator<Item = Self> {
        let len = chunk_len(options);
        let is_full = move |entries: &&[Bytes]| entries.len() as u64 == len || options.has(Defect::LogChunkNotFull);
        let chunks = self.entries.chunks(usize::try_from(len).expect("it is small")).filter(is_full);
        (0..).zip(chunks).map(move |(number, entries)| Self {
            start: self.start + number * len,
            entries: entries.to_vec(),
            id: self.id,
            ..Self::default()
        })
    }

    /// The positions of the chunks that are to be deleted next, and the length of each.
    #[must_use]
    pub fn trimmed_chunks(&self, options: Options) -> (Range<u64>, usize) {
        let len = chunk_len(options);
        let end = self.to_delete(options).min(self.deleted + DELETED_MAX * len);
        (self.deleted..end.max(self.deleted), usize::try_from(len).expect("it is small"))
    }

    /// The position before which all chunks are to be deleted.
    fn to_delete(&self, options: Options) -> u64 {
        let spares_partial_chunk = !options.has(Defect::LogChunkDeletedEarly);
        let spared = if spares_partial_chunk { self.first % chunk_len(options) } else { 0 };
        self.start.min(self.first - spared)
    }

    /// Whether there is a chunk to copy or to delete.
    #[must_use]
    pub fn needs_compaction(&self, options: Options) -> bool {
        self.entries.len() as u64 >= chunk_len(options) || !self.trimmed_chunks(options).0.is_empty()
    }

    fn page(mut self, from: u64, end: u64) -> Page {
        let skipped = usize::try_from(from - self.start).unwrap_or(usize::MAX).min(self.entries.len());
        Page { entries: self.entries.split_off(skipped), end }
    }
}

impl LogChange {
    /// Returns the key's value after this change, or `None` if the value stays. The key has the version `token`.
    pub(crate) fn applied(&self, value: Option<&Bytes>, token: Token) -> Result<Option<Bytes>, Inapplicable> {
        let mut tail = match (value, self) {
            (Some(value), _) => Tail::of(value).ok_or(Inapplicable::NotALog)?,
            (None, Self::Push(_)) => Tail { id: token, ..Tail::default() },
            (None, Self::Trim(_) | Self::Tidied { .. }) => return Ok(None),
        };
        match self {
            Self::Push(entries) => tail.entries.extend_from_slice(entries),
            Self::Trim(before) => tail.first = tail.first.max(tail.end().min(*before)),
            Self::Tidied { id, .. } if *id != tail.id => {}
            Self::Tidied { copied, deleted, .. } => {
                let cut = usize::try_from(copied.saturating_sub(tail.start)).unwrap_or(usize::MAX);
                tail.start += tail.entries.drain(..cut.min(tail.entries.len())).count() as u64;
                tail.deleted = tail.deleted.max(*deleted);
            }
        }
        let next = tail.value();
        // The numbers before the entries may still grow.
        let is_full = tail.entries.len() > TAIL_MAX || next.len() + 64 > VALUE_BYTES_MAX || tail.end() >= POSITION_MAX;
        if is_full && matches!(self, Self::Push(_)) {
            return Err(Inapplicable::LogFull);
        }
        Ok((Some(&next) != value).then_some(next))
    }

    /// Returns the result of this change, given the key's value after the change.
    pub(crate) fn result(&self, value: &[u8]) -> u64 {
        let tail = Tail::of(value).unwrap_or_default();
        match self {
            Self::Push(entries) => tail.end().saturating_sub(entries.len() as u64),
            Self::Trim(_) => tail.to_delete(Options::default()).saturating_sub(tail.deleted),
            Self::Tidied { .. } => tail.start,
        }
    }
}

/// The entries of a log from some position on, as far as one key has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Empty only at the end of the log.
    pub entries: Vec<Bytes>,
    /// The position that the next push gets.
    pub end: u64,
}

/// Why a log cannot be read from a position on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The entry is gone.
    #[error("the log is trimmed: it begins at position {first}")]
    Trimmed {
        /// The first position that can be read.
        first: u64,
    },
    /// The key holds a value that is not a log.
    #[error("the key holds no log")]
    NotALog,
    /// A client has deleted or overwritten a key of the log.
    #[error("the entries from position {start} on are missing: their key was deleted or overwritten")]
    Missing {
        /// Where the chunk begins.
        start: u64,
    },
}

/// Reads from a position on. `get` gives the values of a key. Below `quorum` the log may seem shorter than it is.
///
/// # Errors
/// The outer error is a failure of `get`. The inner error says why the log cannot be read.
pub async fn read<E, F: Future<Output = Result<Vec<Bytes>, E>>>(
    get: impl Fn(Bytes, Level) -> F,
    name: &Bytes,
    (from, level): (u64, Level),
    options: Options,
) -> Result<Result<Page, Unreadable>, E> {
    let tail_of = |values: Vec<Bytes>| match &values[..] {
        [] => Ok(Tail::default()),
        [value] => Tail::of(value).ok_or(Unreadable::NotALog),
        _ => Err(Unreadable::NotALog),
    };
    let tail = match tail_of(get(name.clone(), level).await?) {
        Ok(tail) if from < tail.first => return Ok(Err(Unreadable::Trimmed { first: tail.first })),
        Ok(tail) => tail,
        Err(why) => return Ok(Err(why)),
    };
    let (start, end) = (from - from % chunk_len(options), tail.end());
    if from >= tail.start {
        return Ok(Ok(tail.page(from, end)));
    }
    let confirms_miss = !options.has(Defect::LogChunkReadWeakly);
    for level in [Level::One].into_iter().chain(confirms_miss.then_some(Level::Linearizable)) {
        let is_it = |chunk: &Tail| chunk.start == start && chunk.end() > from;
        if let Some(chunk) = tail_of(get(tail.chunk_key(name, start), level).await?).ok().filter(is_it) {
            return Ok(Ok(chunk.page(from, end)));
        }
    }
    let rereads_tail = !options.has(Defect::LogTailReadFirst);
    let tail = if rereads_tail { tail_of(get(name.clone(), Level::Linearizable).await?) } else { Ok(tail) };
    Ok(tail.and_then(|Tail { first, .. }| {
        Err(if from < first { Unreadable::Trimmed { first } } else { Unreadable::Missing { start } })
    }))
}

/// Returns the part of a consumer's transaction for the key that holds the consumer's position. The consumer has read
/// that key at the version `read`.
#[must_use]
pub fn consumed(read: Token, next: u64, options: Options) -> Part {
    let expect = (!options.has(Defect::OffsetNotCompared)).then_some(Expect::Token(read));
    let stops_at_effect = !options.has(Defect::OffsetBeforeEffect);
    let moves_with_effect = !options.has(Defect::OffsetAfterEffect);
    let next = next + u64::from(!stops_at_effect);
    Part { expect, update: moves_with_effect.then(|| Update::Write(Body::Value(next.to_string().into()))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(value: Option<&Bytes>, change: &LogChange) -> Result<Bytes, Inapplicable> {
        Ok(change.applied(value, Token::default())?.or(value.cloned()).expect("there is a log"))
    }

    fn push(count: usize, bytes: usize) -> LogChange {
        LogChange::Push(vec![Bytes::from(vec![7; bytes]); count])
    }

    #[test]
    fn positions_go_on_after_a_cut_and_a_second_cut_removes_nothing() {
        let log = after(Some(&after(None, &push(60, 1)).expect("it applies")), &push(10, 1)).expect("it applies");
        assert_eq!(push(10, 1).result(&log), 60);
        let cut = LogChange::Tidied { id: Token::default(), copied: 64, deleted: 0 };
        let once = after(Some(&log), &cut).expect("it applies");
        assert_eq!(cut.applied(Some(&once), Token::default()), Ok(None));
        assert_eq!(push(1, 1).result(&after(Some(&once), &push(1, 1)).expect("it applies")), 70);
    }

    #[test]
    fn a_cut_of_an_earlier_log_of_the_same_name_removes_nothing() {
        let log = after(None, &push(64, 1)).expect("it applies");
        let cut = LogChange::Tidied { id: Token { seq: 9, ..Token::default() }, copied: 64, deleted: 0 };
        assert_eq!(cut.applied(Some(&log), Token::default()), Ok(None));
    }

    #[test]
    fn a_full_tail_refuses_pushes_and_can_be_trimmed() {
        let full = (0..2).fold(after(None, &push(64, 4096)), |log, _| after(log.ok().as_ref(), &push(64, 4096)));
        let full = full.expect("it applies");
        assert_eq!(after(Some(&full), &push(64, 4096)), Err(Inapplicable::LogFull));
        assert_eq!(
            Tail::of(&after(Some(&full), &LogChange::Trim(u64::MAX)).expect("it applies")).expect("it is a log").first,
            192
        );
    }

    #[test]
    fn another_value_is_no_log() {
        assert_eq!(after(Some(&Bytes::from("text")), &push(1, 1)), Err(Inapplicable::NotALog));
    }
}

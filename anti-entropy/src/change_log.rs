//! Change log: the stored format of a replica's list of changed keys, which change feeds read.
//!
//! A replica has one log for each *part*, which is one bucket in one partition. The rows lie in the table of the
//! [index]. An entry's *position* is its boot id and write number.
//!
//! ```text
//! | l | part | 0 |                               ->  the id of the feed
//! | l | part | 1 |                               ->  Extent
//! | l | part | 2 | boot, u32 BE | write, u64 BE |  ->  key
//! ```
//!
//! A log exists while both of its first rows do. Only a new log gets the first row. So a log ends when its part is
//! wiped or the table is emptied, even if old entries were being trimmed just then. Positions only grow, so a new log
//! starts above every position that its node has ever reported.

use quorate_protocol::BootId;
use quorate_protocol::api::feed::LogPosition;
use quorate_protocol::replica::key::{PREFIX_BYTES, StoredPart, prefix};
use serde::{Deserialize, Serialize};

use crate::index::{self, Entry, Span};

pub(crate) const LOG: u8 = b'l';
const ID: u8 = 0;
const EXTENT: u8 = 1;
const ENTRY: u8 = 2;

/// The bytes that a log entry takes beside its key.
pub const ENTRY_BYTES: usize = 2 + PREFIX_BYTES + size_of::<u32>() + size_of::<u64>();

/// The number of segments into which a log's retention time is divided.
const SEGMENTS: u64 = 16;

/// One atomic change of a log, other than a new entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogWrite {
    /// Rows to remove first.
    pub remove: Option<Span>,
    /// A row to store.
    pub put: Option<Entry>,
    /// About how many bytes that frees.
    pub freed_bytes: u64,
}

impl LogWrite {
    /// Returns the write that removes a log. With the id of a feed, a new log begins, which still needs its [`Extent`].
    #[must_use]
    pub fn replace(part: StoredPart, feed: Option<u64>, freed_bytes: u64) -> Self {
        let put = feed.map(|id| (index::at(LOG, part, &[ID]), id.to_be_bytes().to_vec()));
        Self { remove: Some(all(part)), put, freed_bytes }
    }
}

/// The range of entries that a change log has. The order of the fields is part of the disk format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The position above which the log has all entries.
    pub start: LogPosition,
    segments: Vec<Segment>,
}

/// Entries that are removed together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Segment {
    begun_ms: u64,
    ended_ms: u64,
    end: LogPosition,
    bytes: u64,
}

impl Extent {
    /// Returns the extent of an empty log.
    #[must_use]
    pub fn new(start: LogPosition) -> Self {
        Self { start, segments: Vec::new() }
    }

    /// Reads the id of the feed and the extent from the first rows of a part. Returns `None` if the part has no log.
    #[must_use]
    pub fn read(part: StoredPart, rows: &[Entry]) -> Option<(u64, Self)> {
        let row = |kind: u8| rows.get(usize::from(kind)).filter(|(row, _)| *row == index::at(LOG, part, &[kind]));
        Some((u64::from_be_bytes(row(ID)?.1[..].try_into().ok()?), postcard::from_bytes(&row(EXTENT)?.1).ok()?))
    }

    /// Records that the log has reached `end` by now, and has grown by `bytes`.
    pub fn grow(&mut self, end: LogPosition, bytes: u64, now_ms: u64, keep_ms: u64) {
        // A clock that was ahead must not keep entries for ever.
        for it in &mut self.segments {
            (it.begun_ms, it.ended_ms) = (it.begun_ms.min(now_ms), it.ended_ms.min(now_ms));
        }
        if end <= self.segments.last().map_or(self.start, |last| last.end) {
            return;
        }
        match self.segments.last_mut().filter(|last| now_ms - last.begun_ms < keep_ms / SEGMENTS) {
            Some(last) => (last.ended_ms, last.end, last.bytes) = (now_ms, end, last.bytes + bytes),
            None => self.segments.push(Segment { begun_ms: now_ms, ended_ms: now_ms, end, bytes }),
        }
    }

    /// Drops the oldest segments that ended before a time, two at most. Returns the write that stores the result.
    pub fn trim(&mut self, part: StoredPart, before_ms: u64) -> LogWrite {
        let count = self.segments.iter().take(2).take_while(|it| it.ended_ms < before_ms).count();
        let (from, mut freed_bytes) = (above(part, self.start).start, 0);
        for segment in self.segments.drain(..count) {
            (self.start, freed_bytes) = (segment.end, freed_bytes + segment.bytes);
        }
        let put = Some((index::at(LOG, part, &[EXTENT]), postcard::to_vec(self).expect("these are numbers")));
        LogWrite { remove: (count > 0).then(|| from..above(part, self.start).start), put, freed_bytes }
    }

    /// Returns about how many bytes the log's entries take, before compression.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|it| it.bytes).sum()
    }

    /// Returns about when the log's oldest entry was written.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<u64> {
        self.segments.iter().find(|it| it.bytes > 0).map(|it| it.begun_ms)
    }
}

/// Returns the span of all rows of a part's log.
#[must_use]
pub fn all(part: StoredPart) -> Span {
    index::all(LOG, part)
}

/// Returns the span of the first two rows of a part's log.
#[must_use]
pub fn header(part: StoredPart) -> Span {
    index::at(LOG, part, &[ID])..index::at(LOG, part, &[ENTRY])
}

/// Returns the span of the entries of a part's log above `position`.
#[must_use]
pub fn above(part: StoredPart, position: LogPosition) -> Span {
    [&entry(part, position)[..], &[0]].concat()..all(part).end
}

/// Where the entry of a write stands.
#[must_use]
pub fn entry((bucket, partition): StoredPart, LogPosition { boot, write }: LogPosition) -> [u8; ENTRY_BYTES] {
    let order = u128::from(ENTRY) << 96 | u128::from(boot.0) << 64 | u128::from(write);
    let mut row = [LOG; ENTRY_BYTES];
    row[1..=PREFIX_BYTES].copy_from_slice(&prefix(partition, bucket));
    row[1 + PREFIX_BYTES..].copy_from_slice(&order.to_be_bytes()[3..]);
    row
}

/// The position of an entry. None for any other row.
#[must_use]
pub fn position(row: &[u8]) -> Option<LogPosition> {
    let (boot, write) = row.strip_prefix(&[LOG])?.get(PREFIX_BYTES..)?.strip_prefix(&[ENTRY])?.split_first_chunk()?;
    Some(LogPosition { boot: BootId(u32::from_be_bytes(*boot)), write: u64::from_be_bytes(write.try_into().ok()?) })
}

#[cfg(test)]
mod tests {
    use quorate_protocol::BucketId;
    use quorate_ring::PartitionId;

    use super::*;

    const PART: StoredPart = (BucketId(7), PartitionId(3));

    fn at(write: u64) -> LogPosition {
        LogPosition { boot: BootId(2), write }
    }

    #[test]
    fn a_trim_keeps_every_entry_for_its_time_and_little_longer() {
        let (mut extent, mut rows) = (Extent::new(at(0)), Vec::new());
        for now in 1..1_000_u64 {
            rows.push(entry(PART, at(now)).to_vec());
            extent.grow(at(now), 1, now, 160);
            let removed = extent.trim(PART, now.saturating_sub(160)).remove.unwrap_or_default();
            rows.retain(|row| !removed.contains(row));
            assert_eq!((position(&rows[0]), extent.bytes()), (Some(at(extent.start.write + 1)), rows.len() as u64));
            assert!((now.min(160)..=171).contains(&extent.bytes()) && extent.segments.len() <= 18);
        }
    }

    #[test]
    fn a_trim_does_not_revive_a_log_that_was_emptied() {
        let rows = [LogWrite::replace(PART, Some(9), 0), Extent::new(at(5)).trim(PART, 0)]
            .map(|it| it.put.expect("it is there"));
        assert_eq!(Extent::read(PART, &rows), Some((9, Extent::new(at(5)))));
        assert_eq!([&rows[..1], &rows[1..]].map(|rows| Extent::read(PART, rows)), [None, None]);
    }
}

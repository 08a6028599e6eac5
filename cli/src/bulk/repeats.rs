//! Finds the records of a file that have the key of an earlier record, in bounded memory.
//!
//! Keys are compared by a hash of 64 bits. A collision refuses a sound file, which `--keep-last` then loads whole.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Record;
use super::source::{FileOffset, Source, SourceError};

/// The hashes that are held at a time, in 256 MiB. A file with more records is read again for each share of its keys.
pub(super) const HASHES_MAX: usize = 1 << 24;

/// The hash of each record's key, and the byte at which the record begins.
#[derive(Debug, Default)]
pub(super) struct Hashes(Vec<(u64, u64)>);

/// The records that replace an earlier one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Repeats {
    pub(super) count: u64,
    /// The bytes at which the first such record begins, and the record that it replaces.
    pub(super) first: Option<(u64, u64)>,
}

impl Hashes {
    /// Notes a record if its key is in the share `index` of `count`.
    pub(super) fn add(&mut self, record: &Record, begun: u64, (index, count): (u64, u64)) {
        let hash = xxh3_64_with_seed(&record.key, record.bucket.as_ref().map_or(0, |name| xxh3_64(name.as_bytes())));
        if hash % count == index && record.piece.is_none_or(|piece| piece.offset == 0) {
            self.0.push((hash, begun));
        }
    }
}

impl Repeats {
    /// Finds the repeats of a file by reading it once for each of `count` shares of its keys.
    pub(super) fn in_shares(source: &Source, count: u64) -> Result<Self, SourceError> {
        (0..count).try_fold(Self::default(), |repeats, index| {
            let (mut records, mut hashes) = (source.records(FileOffset::default())?, Hashes::default());
            while let Some(placed) = records.next().transpose()? {
                hashes.add(&placed.record, records.cursor.begun, (index, count));
            }
            Ok(repeats.and(hashes))
        })
    }

    pub(super) fn and(mut self, Hashes(mut hashes): Hashes) -> Self {
        hashes.sort_unstable();
        for [(_, earlier), (_, later)] in hashes.array_windows().filter(|[a, b]| a.0 == b.0) {
            self.count += 1;
            self.first = self.first.into_iter().chain([(*later, *earlier)]).min();
        }
        self
    }
}

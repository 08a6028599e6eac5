//! Write-ahead log check: tells a torn end from damage, in the logs and the manifest, before RocksDB replays them.
//!
//! **Promise.** A file passes only if all of it is readable up to an end that a crash or a power failure can leave, and
//! that end is cut off. Every batch is synced before the next is written, so only the last one can be unfinished.
//! Whatever else is unreadable is damage, and what lies behind it may have been acknowledged.
//!
//! RocksDB alone does not keep this promise, even with the strictest recovery mode that forgives a torn end. One
//! flipped bit in a length near the end of a file makes RocksDB take all that follows as torn, and open without it. One
//! flipped bit in a type can make RocksDB search for the end of the file for ever. And RocksDB reports a batch as
//! damaged if one of its pages was never written.
//!
//! ```text
//! file:    blocks of 32 KiB, the last one shorter; a block ends in less than 7 unused bytes
//! record:  | masked crc32c of all behind the length, u32 LE | length of the payload, u16 LE | type, u8 | payload |
//! batch:   one whole record, or a first one, middle ones and a last one, each of which ends its block but the last
//! ```
//!
//! **What a power failure leaves** of the last batch: the file may have its new length or any shorter one, and any of
//! its sectors may never have been written and read as zeros, also in the middle. So the end of a log is unfinished if
//! its first unreadable record is longer than the file or has such a sector, and no other batch begins behind it.
//!
//! **Which files.** Only the newest log may have an unfinished end, because a log is begun after the last batch of the
//! previous log was synced. Only the manifest that `CURRENT` names is checked. RocksDB completes and syncs a new
//! manifest before naming it by a rename, so a manifest that is not named may look like anything.
//!
//! Any log may end in [preallocated](super::preallocation) zeros. They are cut off too. The next log has the length of
//! its predecessor, so RocksDB refuses one in which zeros have replaced batches.
//!
//! **What cannot be told apart.**
//! - A file that is cut off, or all zeros, from some batch on looks like one that was never longer.
//! - Damage within the last batch looks like a power failure if the batch holds a sector of zeros, or a length was
//!   damaged: then an acknowledged write is lost here. Any other damage to it is refused.
//! - A file system that shows old data in place of what was never written makes a power failure look like damage. So
//!   does a change of the manifest that has several records, if the first of them is the one not written.
//!
//! Sources: RocksDB, *Write Ahead Log File Format*; Pillai et al., *All File Systems Are Not Created Equal* (OSDI'14).

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// The least that a disk writes or does not write.
const SECTOR_BYTES: usize = 512;

/// Types of records that this store's files hold: whole, first, middle and last part, and what precedes a log.
const TYPES: [u8; 5] = [WHOLE, FIRST, MIDDLE, LAST, 130];
const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// A file holds an unreadable record that no crash leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagedLog {
    pub(crate) file: PathBuf,
    /// Where the unreadable record begins.
    pub(crate) offset: u64,
}

/// How a file ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Whole,
    /// Only zeros follow from this offset.
    Zeros(u64),
    /// A batch was not finished; its first unreadable record begins here.
    Unfinished(u64),
    /// The record that begins here was damaged.
    Damaged(u64),
}

/// The logs in `directory`, the newest last.
pub(crate) fn logs(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(directory)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "log") {
            logs.push(file);
        }
    }
    // The numbers in the names of logs have leading zeros, up to a million.
    logs.sort_by_key(|log| (log.as_os_str().len(), log.clone()));
    Ok(logs)
}

/// Cuts off what a crash has left unfinished in the database in `directory`. Returns the first damage it finds; then
/// nothing was changed.
pub(crate) fn cut_unfinished(directory: &Path) -> io::Result<Option<DamagedLog>> {
    let logs = logs(directory)?;
    let newest = logs.last().cloned();
    // RocksDB itself reports a bad `CURRENT`.
    let manifest = fs::read_to_string(directory.join("CURRENT")).ok().map(|name| directory.join(name.trim_end()));
    let manifest = manifest.filter(|manifest| manifest.is_file());
    let mut unfinished = Vec::new();
    for file in logs.into_iter().chain(manifest.clone()) {
        let may_be_unfinished = Some(&file) == newest.as_ref() || Some(&file) == manifest.as_ref();
        match end(File::open(&file)?)? {
            End::Whole => {}
            End::Zeros(offset) => unfinished.push((file, offset)),
            End::Unfinished(offset) if may_be_unfinished => unfinished.push((file, offset)),
            End::Unfinished(offset) | End::Damaged(offset) => return Ok(Some(DamagedLog { file, offset })),
        }
    }
    for (file, offset) in unfinished {
        tracing::info!(file = %file.display(), offset, "the unused or unfinished end of a log is cut off");
        let file = File::options().write(true).open(file)?;
        file.set_len(offset)?;
        file.sync_all()?;
    }
    Ok(None)
}

fn end(mut log: impl Read) -> io::Result<End> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let (mut start, mut unused) = (0, 0);
    loop {
        block.clear();
        log.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
        if block.is_empty() {
            return Ok(if unused > 0 { End::Zeros(start - unused) } else { End::Whole });
        }
        let unreadable = readable_bytes(&block);
        if unreadable < block.len() && BLOCK_BYTES - unreadable >= HEADER_BYTES {
            log.read_to_end(&mut block)?;
            let offset = start + unreadable as u64;
            if is_zero(&block[unreadable..]) {
                // The unused bytes that end a block are written with the next batch.
                return Ok(End::Zeros(if unreadable == 0 { offset - unused } else { offset }));
            }
            return Ok(if is_unfinished(&block, unreadable) { End::Unfinished(offset) } else { End::Damaged(offset) });
        }
        start += block.len() as u64;
        unused = (block.len() - unreadable) as u64;
    }
}

/// Whether a crash may have left `blocks`, the end of a file, whose first unreadable record begins at `offset` in the
/// first of them.
fn is_unfinished(blocks: &[u8], offset: usize) -> bool {
    let (first, others) = blocks.split_at(blocks.len().min(BLOCK_BYTES));
    let is_last = others.is_empty();
    let record = match first[offset..].split_first_chunk::<HEADER_BYTES>() {
        None => return is_last,
        Some(([.., l0, l1, kind], rest)) => {
            let length = usize::from(u16::from_le_bytes([*l0, *l1]));
            if is_last && TYPES.contains(kind) && rest.len() < length {
                return !holds_record(rest);
            }
            // A kill between two writes: RocksDB hands over a header and its payload separately.
            if length > 0 && is_zero(&blocks[offset + HEADER_BYTES..]) {
                return true;
            }
            offset..offset + HEADER_BYTES + length.min(rest.len())
        }
    };
    has_unwritten_sector(first, record) && !holds_record(&first[offset + 1..]) && !begins_batch(others)
}

/// Whether a sector in which `record` lies was never written. A record may begin in one that was written before, and
/// ended in zeros.
fn has_unwritten_sector(block: &[u8], record: Range<usize>) -> bool {
    let first = record.start / SECTOR_BYTES;
    (first..record.end.div_ceil(SECTOR_BYTES)).any(|sector| {
        let end = ((sector + 1) * SECTOR_BYTES).min(block.len());
        is_zero(&block[record.start.max(sector * SECTOR_BYTES)..end])
    })
}

/// Whether a new batch begins in the blocks that follow an unfinished batch. Such a batch was written after the
/// unfinished one was synced.
fn begins_batch(blocks: &[u8]) -> bool {
    let mut blocks = blocks.chunks(BLOCK_BYTES);
    while let Some(block) = blocks.next() {
        let kind = block.get(HEADER_BYTES - 1);
        let goes_on = match record_bytes(block) {
            Some(_) if kind == Some(&MIDDLE) => true,
            Some(bytes) if kind == Some(&LAST) => return !is_zero(&block[bytes..]) || !blocks.all(is_zero),
            Some(_) => false,
            None => !holds_record(block),
        };
        if !goes_on {
            return true;
        }
    }
    false
}

/// Length of the records that a block begins with, up to the first that is cut off or fails its checksum.
fn readable_bytes(block: &[u8]) -> usize {
    let mut offset = 0;
    while let Some(bytes) = record_bytes(&block[offset..]) {
        offset += bytes;
    }
    offset
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Whether a readable record begins anywhere in `bytes`.
fn holds_record(bytes: &[u8]) -> bool {
    let begins = |offset: usize| bytes.get(offset + HEADER_BYTES - 1).is_some_and(|kind| TYPES.contains(kind));
    (0..bytes.len()).any(|offset| begins(offset) && record_bytes(&bytes[offset..]).is_some())
}

/// Length of the record, header included, that `bytes` begin with; `None` if it is not all there or fails its checksum.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let [c0, c1, c2, c3, l0, l1, kind] = *header;
    let payload = rest.get(..usize::from(u16::from_le_bytes([l0, l1])))?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload);
    (u32::from_le_bytes([c0, c1, c2, c3]) == masked(checksum)).then_some(HEADER_BYTES + payload.len())
}

fn record(kind: u8, payload: &[u8]) -> Vec<u8> {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload);
    let length = u16::try_from(payload.len()).expect("a record ends within its block");
    [&masked(checksum).to_le_bytes()[..], &length.to_le_bytes(), &[kind], payload].concat()
}

/// A batch as it is written behind `length` bytes of a file.
pub(crate) fn batch(length: usize, payload: &[u8]) -> Vec<u8> {
    let (mut bytes, mut rest, mut is_first) = (Vec::new(), payload, true);
    loop {
        let free = BLOCK_BYTES - (length + bytes.len()) % BLOCK_BYTES;
        if free < HEADER_BYTES {
            bytes.resize(bytes.len() + free, 0);
            continue;
        }
        let (part, others) = rest.split_at(rest.len().min(free - HEADER_BYTES));
        let kind = match (is_first, others.is_empty()) {
            (true, true) => WHOLE,
            (true, false) => FIRST,
            (false, false) => MIDDLE,
            (false, true) => LAST,
        };
        bytes.extend(record(kind, part));
        if others.is_empty() {
            return bytes;
        }
        (rest, is_first) = (others, false);
    }
}

/// RocksDB masks the checksums it stores, so that the checksum of bytes that contain checksums stays a good one.
fn masked(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of a file, which a power failure leaves written or not.
    const PAGE_BYTES: usize = 4 << 10;

    /// A log of batches of the given lengths, divided into blocks as RocksDB does it, and where each batch begins.
    fn log(lengths: &[usize]) -> (Vec<u8>, Vec<usize>) {
        let (mut bytes, mut starts) = (Vec::new(), Vec::new());
        for (index, length) in lengths.iter().enumerate() {
            let free = BLOCK_BYTES - bytes.len() % BLOCK_BYTES;
            starts.push(bytes.len() + if free < HEADER_BYTES { free } else { 0 });
            bytes.extend(batch(bytes.len(), &vec![index as u8 + 1; *length]));
        }
        (bytes, starts)
    }

    fn found(bytes: &[u8]) -> End {
        end(bytes).expect("memory can be read")
    }

    #[test]
    fn a_log_may_end_after_any_byte() {
        let (bytes, starts) = log(&[100, 0, 50]);
        for end in 0..=bytes.len() {
            let begin = starts.iter().rev().find(|start| **start <= end).expect("the first begins at 0");
            let expected =
                if *begin == end || end == bytes.len() { End::Whole } else { End::Unfinished(*begin as u64) };
            assert_eq!(found(&bytes[..end]), expected, "torn after {end} bytes");
        }
        let allocated = [bytes.as_slice(), &[0; 2 * BLOCK_BYTES]].concat();
        assert_eq!(found(&allocated), End::Zeros(bytes.len() as u64), "allocated and not written");
    }

    /// The length of a file may reach the disk before its contents do. A node was once lost because the last pages of
    /// its log had not reached the disk: the pages read as zeros, and were taken for damage.
    #[test]
    fn any_pages_of_the_last_batch_may_be_missing_and_none_of_an_earlier_one() {
        for last in [20, 600, 5_000, 33_000, 100_000] {
            let (bytes, starts) = log(&[100, 40_000, 3_000, last]);
            let begin = *starts.last().expect("four batches");
            let pages: Vec<usize> = (begin / PAGE_BYTES..bytes.len().div_ceil(PAGE_BYTES)).collect();
            for missing in 1..1_u64 << pages.len().min(8) {
                let mut torn = bytes.clone();
                for (_, page) in pages.iter().enumerate().filter(|(bit, _)| missing >> (bit % 8) & 1 == 1) {
                    torn[(page * PAGE_BYTES).max(begin)..((page + 1) * PAGE_BYTES).min(bytes.len())].fill(0);
                }
                assert!(
                    matches!(found(&torn), End::Unfinished(offset) | End::Zeros(offset) if offset >= begin as u64),
                    "{last} bytes, pages {missing:b}"
                );
            }
            for page in (0..begin / PAGE_BYTES).map(|page| page * PAGE_BYTES) {
                let mut damaged = bytes.clone();
                damaged[page..page + PAGE_BYTES].fill(0);
                assert!(
                    matches!(found(&damaged), End::Damaged(offset) if offset < begin as u64),
                    "{last} bytes behind, page at {page}"
                );
            }
        }
    }

    /// When a log is overwritten in place, the disk writes the sectors of a batch in any order. The test begins the
    /// batch at each byte near the end of a sector and of a block.
    #[test]
    fn a_preallocated_log_may_lack_any_sectors_of_its_last_batch_and_of_no_other() {
        let preallocated = |bytes: &[u8]| [bytes, &vec![0; 2 * BLOCK_BYTES + 9 - bytes.len()]].concat();
        for synced in [SECTOR_BYTES, BLOCK_BYTES].into_iter().flat_map(|end| end - 9..=end) {
            let lengths = [synced - HEADER_BYTES, 1_100, 20];
            let ((last, starts), (followed, _)) = (log(&lengths[..2]), log(&lengths));
            assert_eq!(found(&preallocated(&last[..synced])), End::Zeros(synced as u64));
            let is_cut = |end| matches!(end, End::Unfinished(at) | End::Zeros(at) if at >= synced as u64);
            assert!(is_cut(found(&preallocated(&last[..starts[1] + HEADER_BYTES]))), "a header at {synced}");
            let first = starts[1] / SECTOR_BYTES;
            for missing in 1..1 << (last.len().div_ceil(SECTOR_BYTES) - first) {
                let torn = |bytes| {
                    let mut bytes = preallocated(bytes);
                    let lost = (starts[1]..last.len()).filter(|at| missing >> (at / SECTOR_BYTES - first) & 1 == 1);
                    lost.for_each(|at| bytes[at] = 0);
                    found(&bytes)
                };
                assert!(is_cut(torn(&last)), "sectors {missing:b} at {synced}");
                assert!(matches!(torn(&followed), End::Damaged(_)), "sectors {missing:b} at {synced}");
            }
        }
    }

    #[test]
    fn any_flipped_bit_before_the_last_record_is_damage_at_its_record() {
        let (bytes, starts) = log(&[60, 0, 50, 9]);
        for position in 0..starts[3] {
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[position] ^= 1 << bit;
                let record = starts.iter().rev().find(|start| **start <= position).expect("the first is at 0");
                assert_eq!(found(&flipped), End::Damaged(*record as u64), "bit {bit} of byte {position}");
            }
        }
    }

    /// RocksDB takes the types of recycled files for records of another log and never finds the end.
    #[test]
    fn a_flipped_bit_in_the_last_record_is_damage_unless_it_makes_the_record_longer() {
        let (bytes, starts) = log(&[60, 9]);
        for position in starts[1]..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[position] ^= 1 << bit;
                let length = u16::from_le_bytes([flipped[starts[1] + 4], flipped[starts[1] + 5]]);
                let begin = starts[1] as u64;
                let expected = if length > 9 { End::Unfinished(begin) } else { End::Damaged(begin) };
                assert_eq!(found(&flipped), expected, "bit {bit} of byte {position}");
            }
        }
    }

    #[test]
    fn a_flipped_bit_in_any_part_of_a_long_last_batch_is_damage() {
        let (bytes, starts) = log(&[60, 100_000]);
        for position in (starts[1]..bytes.len()).step_by(997) {
            let mut flipped = bytes.clone();
            flipped[position] ^= 1;
            assert!(matches!(found(&flipped), End::Damaged(_)), "byte {position}");
        }
    }

    #[test]
    fn damage_is_found_when_the_readable_record_is_in_a_later_block() {
        let first = BLOCK_BYTES - HEADER_BYTES;
        let (mut bytes, starts) = log(&[first, first, 10]);
        bytes[starts[1] + 5] ^= 0x80;
        assert_eq!(found(&bytes), End::Damaged(BLOCK_BYTES as u64));
        assert_eq!(
            found(&bytes[..2 * BLOCK_BYTES]),
            End::Unfinished(BLOCK_BYTES as u64),
            "alone at the end it is a torn record"
        );
    }
}

//! Expiry counters: count the keys and bytes that have expired but are still stored, for each *part* (one bucket in one
//! partition). Size quotas and counts of keys subtract them.
//!
//! **Promise.** A key stops counting for size quotas about a second after it has expired, whichever peers
//! are down. The Merkle trees count it until its value is removed, so the replica subtracts these counters.
//!
//! The [index] lists keys by their time of expiry. A counter advances through that list, and reads each expired record
//! once. Its *spans* are the ranges of the index that it is reading. A counter is in memory only: a new process reads
//! those records again.
//!
//! **Rules.**
//! - *Once a second, and before a census*: write to the disk the expired Paxos states that only memory knows to be
//!   chosen. Extend each counter's spans of the index to the present. If a key of the part may have expired, read them
//!   page by page, and find the next one.
//! - *Upon a write to a key that was counted*: add the difference.
//! - *Upon a write to a key in those spans*: note its size. The noted size replaces the size in the page, which may be
//!   older.
//! - *Upon a new prefix, or a clock that was set back*: count the part again.
//!
//! **Missing.** A part without an index is not counted. A key is counted whole, once its last value has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_anti_entropy::index::{self, Span, Summary};
use quorate_anti_entropy::merkle::{Difference, KeyCounts};
use quorate_protocol::admission::quota::Usage;
use quorate_protocol::replica::key::{StorageKey, StoredPart};

use super::Storage;
use crate::env::Disk;
use crate::replica::loading::load_all;
use crate::task::{AT_ONCE_MAX, FairMutex, Throttle, lock};
use crate::{Env, Node};

/// How often to count, in microseconds.
const EVERY: u64 = 1_000_000;

/// Parts whose index a node searches in that time, on average. A node with more of them counts less often.
const PARTS_MAX: usize = 1_024;

/// Most keys of a page.
const KEYS_MAX: usize = 512;

/// How far the time may go back before a part is counted again, in milliseconds. Estimates of the time vary a little.
const BACK_MS_MAX: u64 = 2_000;

/// The usage of keys, by their entries in the index.
type Found = BTreeMap<Vec<u8>, Usage>;

/// The counters of all parts that have keys with an expiry.
#[derive(Debug, Default)]
pub struct Expired {
    /// No counter looks beyond this time. So a write of a key that expires later takes no lock here.
    by_ms: AtomicU64,
    parts: Mutex<BTreeMap<StoredPart, Counter>>,
    /// Held by the task that counts.
    counting: FairMutex<()>,
}

#[derive(Debug)]
struct Counter {
    /// The expired keys under each prefix. The empty prefix stands for the whole part.
    by_prefix: BTreeMap<Bytes, Usage>,
    /// The lengths of the prefixes: a key looks up one prefix of each length.
    lengths: BTreeSet<usize>,
    /// The entries that are being read, of each kind. All earlier entries of that kind are counted.
    spans: [Span; 2],
    /// The keys in the spans that were written since those were extended.
    written: Found,
    /// The time up to which the spans have reached.
    by_ms: u64,
    /// Whether the counter may lack keys that expired long ago.
    is_behind: bool,
    /// Whether the first count has not ended.
    is_new: bool,
}

impl Counter {
    fn new(part: StoredPart, prefixes: &[Bytes], is_behind: bool) -> Self {
        Self {
            by_prefix: prefixes.iter().map(|prefix| (prefix.clone(), Usage::default())).collect(),
            lengths: prefixes.iter().map(Bytes::len).collect(),
            spans: index::expiring(part, 0, 0),
            written: Found::new(),
            by_ms: 0,
            is_behind,
            is_new: true,
        }
    }

    fn of(&self, prefix: &[u8]) -> Option<Usage> {
        self.by_prefix.get(prefix).copied().filter(|_| !self.is_behind)
    }

    fn extend(&mut self, part: StoredPart, by_ms: u64) {
        self.by_ms = self.by_ms.max(by_ms);
        for (span, longer) in self.spans.iter_mut().zip(index::expiring(part, 0, self.by_ms)) {
            span.end = longer.end;
        }
    }

    fn change(&mut self, entry: Vec<u8>, usage: [Usage; 2]) {
        if self.spans.iter().any(|span| span.start.first() == entry.first() && entry < span.start) {
            self.count(entry, usage);
        } else if self.spans.iter().any(|span| span.contains(&entry)) {
            self.written.insert(entry, usage[1]);
        }
    }

    /// The spans that are not empty.
    fn unread(&self) -> Vec<Span> {
        self.spans.iter().filter(|span| !span.is_empty()).cloned().collect()
    }

    fn count(&mut self, entry: Vec<u8>, usage: [Usage; 2]) {
        let entry = (entry, Vec::new());
        let key = index::key(&entry);
        for length in self.lengths.range(..=key.len()) {
            if let Some(sum) = self.by_prefix.get_mut(&key[..*length]) {
                sum.change(usage);
            }
        }
    }

    /// Counts the spans up to `end`. The page must show all writes from before the spans were extended.
    fn add(&mut self, mut page: Found, end: &[u8]) {
        let later = self.written.split_off(end);
        page.extend(std::mem::replace(&mut self.written, later));
        page.into_iter().for_each(|(entry, usage)| self.count(entry, [Usage::default(), usage]));
        self.spans.iter_mut().for_each(|span| span.start = end.clamp(&span.start, &span.end).to_vec());
    }

    /// Ends a count. The next one reads what is left of the spans. Returns the spans of all that is not counted.
    fn end(&mut self, part: StoredPart) -> [Span; 2] {
        self.spans.iter_mut().for_each(|span| span.end.clone_from(&span.start));
        (self.written, self.is_behind, self.is_new) = (Found::new(), false, false);
        let mut uncounted = index::expiring(part, 0, u64::MAX);
        uncounted.iter_mut().zip(&self.spans).for_each(|(span, counted)| span.start.clone_from(&counted.end));
        uncounted
    }
}

impl Expired {
    /// The usage of a part's expired keys under a prefix. None while the replica reads those that expired long ago.
    pub fn of(&self, part: StoredPart, prefix: &[u8]) -> Option<Usage> {
        lock(&self.parts).get(&part).map_or(Some(Usage::default()), |counter| counter.of(prefix))
    }

    /// Returns a function that tells the number of a part's expired keys. No counter changes until it is dropped.
    pub(super) fn locked(&self) -> impl Fn(StoredPart) -> Option<u64> {
        let parts = lock(&self.parts);
        move |part| Some(parts.get(&part).filter(|counter| !counter.is_new)?.of(b"")?.keys)
    }

    /// Counts a write. The caller holds the key's lock, and has queued the write.
    pub(super) fn change(&self, key: &StorageKey, Difference { summaries, usage, .. }: &Difference) {
        let changes = [[usage[0], Usage::default()], [Usage::default(), usage[1]]];
        for (summary, change) in summaries.iter().zip(changes) {
            if let Some(entry) = summary.end_by(self.by_ms.load(Ordering::SeqCst), key.part(), key.key()) {
                self.with(key.part(), |counter| counter.change(entry, change));
            }
        }
    }

    /// Drops the counter of a part.
    pub(super) fn wipe(&self, part: StoredPart) {
        lock(&self.parts).remove(&part);
    }

    fn with<T>(&self, part: StoredPart, work: impl FnOnce(&mut Counter) -> T) -> Option<T> {
        lock(&self.parts).get_mut(&part).map(work)
    }

    /// Keeps a counter for just these parts and their prefixes, and extends each to `by_ms`.
    fn extend(&self, wanted: &[(StoredPart, Vec<Bytes>)], by_ms: u64) {
        let mut parts = lock(&self.parts);
        let is_first = self.by_ms.load(Ordering::SeqCst) == 0;
        let mut before = std::mem::take(&mut *parts);
        for (part, prefixes) in wanted {
            let fits = |it: &Counter| {
                it.by_ms <= by_ms + BACK_MS_MAX && prefixes.iter().all(|prefix| it.by_prefix.contains_key(prefix))
            };
            let mut counter = match before.remove(part) {
                Some(counter) if fits(&counter) => counter,
                other => Counter::new(*part, prefixes, is_first || other.is_some()),
            };
            counter.extend(*part, by_ms);
            parts.insert(*part, counter);
        }
        self.by_ms.store(parts.values().map(|counter| counter.by_ms).fold(by_ms, u64::max), Ordering::SeqCst);
    }
}

/// Counts, as long as the node runs.
pub(crate) async fn keep_counting_expired(node: &Node<impl Env>) {
    loop {
        let began = node.now();
        let parts = count_expired(node).await;
        node.env.sleep_until(began.after(EVERY * parts.div_ceil(PARTS_MAX).max(1) as u64)).await;
    }
}

/// Counts the keys that have expired by now. Returns the number of parts that have keys with an expiry.
pub async fn count_expired(node: &Node<impl Env>) -> usize {
    let _alone = node.storage.expired.counting.lock().await;
    let (storage, now_ms) = (&node.storage, node.earliest_ms());
    let _the_next_count_tries_again = node.disk.access(|disk| storage.write_expired(disk, now_ms));
    let expiring = |(part, counts): (StoredPart, KeyCounts)| (counts.expiring > 0).then_some(part);
    let parts: Vec<_> = storage.with_trees(|trees| trees.parts().filter_map(expiring).collect());
    let prefixes = |part| storage.prefixes.of(part).into_iter().map(|(prefix, _)| prefix).chain([Bytes::new()]);
    let wanted: Vec<_> = parts.iter().map(|part| (*part, prefixes(*part).collect())).collect();
    storage.expired.extend(&wanted, now_ms);
    let due = Vec::from_iter(parts.iter().copied().filter(|part| storage.begin_expiry_count(*part)));
    // The index shows only what is durable.
    let is_synced = due.is_empty() || node.disk.sync().await.is_ok();
    for part in due {
        let mut entries = 0;
        while is_synced && let Some(more) = count_page(node, part).await {
            entries += more;
        }
        let end = |counter: &mut Counter| (counter.unread().is_empty().then_some(counter.by_ms), counter.end(part));
        if let Some((counted_ms, uncounted)) = storage.expired.with(part, end) {
            let next_ms = match counted_ms.filter(|_| is_synced) {
                None => 0,
                // Where keys expire every second, the search would be in vain.
                Some(ms) if entries > 0 => ms + 1,
                Some(ms) => first_ms(node, part, uncounted).await.unwrap_or(ms + 1),
            };
            let mut trees = lock(&storage.trees);
            let notes = trees.notes.of(part);
            notes.next_end_ms = notes.written_end_ms.min(next_ms);
        }
    }
    parts.len()
}

impl Storage {
    /// Returns whether a part's index must be read. If no key can have expired, completes the part's counter instead.
    fn begin_expiry_count(&self, part: StoredPart) -> bool {
        let Some((by_ms, is_new)) = self.expired.with(part, |it| (it.by_ms, it.is_new)) else { return false };
        let mut trees = lock(&self.trees);
        let notes = trees.notes.of(part);
        if is_new || notes.next_end_ms <= by_ms {
            (notes.next_end_ms, notes.written_end_ms) = (if is_new { 0 } else { notes.next_end_ms }, u64::MAX);
            return true;
        }
        drop(trees);
        self.expired.with(part, |counter| counter.add(Found::new(), &counter.spans[1].end.clone()));
        false
    }
}

/// The earliest time in some spans of the index. None if the index cannot be read.
async fn first_ms(node: &Node<impl Env>, part: StoredPart, spans: [Span; 2]) -> Option<u64> {
    let mut first_ms = u64::MAX;
    for span in spans {
        first_ms = node.disk.read_index(part, vec![span], 1).await?.iter().map(index::time_ms).fold(first_ms, u64::min);
    }
    Some(first_ms)
}

/// Counts the next page of a part, and returns its length. None if no page is left, or the page cannot be read.
async fn count_page(node: &Node<impl Env>, part: StoredPart) -> Option<usize> {
    let spans = node.storage.expired.with(part, |counter| counter.unread())?;
    let end = spans.last()?.end.clone();
    let entries = node.disk.read_index(part, spans, KEYS_MAX).await?;
    let last = entries.last().filter(|_| entries.len() == KEYS_MAX);
    let end = last.map_or(end, |(last, _)| [&last[..], &[0]].concat());
    let mut page = Found::new();
    for some in entries.chunks(AT_ONCE_MAX) {
        let keys: Vec<_> = some.iter().map(|entry| StorageKey::new(part.1, part.0, index::key(entry))).collect();
        load_all(node, keys.clone()).await;
        let mut throttle = Throttle::new(node.now());
        for (key, (entry, _)) in keys.iter().zip(some) {
            throttle.next(node).await;
            let record = node.with_record(key, |records, store| records.written(store, key)).ok()?;
            if Summary::of(key.key(), &record).end_by(u64::MAX, part, key.key()).as_ref() == Some(entry) {
                page.insert(entry.clone(), KeyCounts::of(key.key(), &record).usage());
            }
        }
    }
    node.storage.let_writes_end();
    node.storage.expired.with(part, |counter| counter.add(page, &end)).map(|()| entries.len())
}

#[cfg(test)]
mod tests {
    use quorate_protocol::BucketId;
    use quorate_ring::PartitionId;

    use super::*;

    const PART: StoredPart = (BucketId(1), PartitionId(0));
    const KEYS: [&[u8]; 2] = [b"kim:1", b"lee:1"];

    /// The expiry and the size of each key.
    type Held = [(u64, u64); 2];

    fn usage(bytes: u64) -> Usage {
        Usage { keys: 1, bytes }
    }

    /// The entry of a key that expires at `ms`. The size decides of which kind the entry is.
    fn entry(key: &[u8], (ms, bytes): (u64, u64)) -> Vec<u8> {
        let [due, other] = index::expiring(PART, ms - 1, ms);
        [&if bytes.count_ones() % 2 == 0 { due } else { other }.start, key].concat()
    }

    fn unread(held: Held, counter: &Counter) -> Found {
        let entries = KEYS.into_iter().zip(held).map(|(key, held)| (entry(key, held), usage(held.1)));
        entries.filter(|(entry, _)| counter.spans.iter().any(|span| span.contains(entry))).collect()
    }

    /// Every order of four writes, before and after each page is read. A write may give its key any expiry.
    #[test]
    fn a_write_during_a_count_counts_once() {
        for mut choices in 0..8_u64.pow(4) {
            let (mut held, mut counter) = ([(1, 1), (2, 2)], Counter::new(PART, &["".into(), "kim:".into()], false));
            let mut write = |held: &mut Held, counter: &mut Counter| {
                let (key, new) = (usize::from(choices % 8 < 4), (1 + choices % 4, 4 + choices));
                let old = std::mem::replace(&mut held[key], new);
                counter.change(entry(KEYS[key], old), [usage(old.1), Usage::default()]);
                counter.change(entry(KEYS[key], new), [Usage::default(), usage(new.1)]);
                choices /= 8;
            };
            for by_ms in [2, 3] {
                counter.extend(PART, by_ms);
                while let Some(last) = counter.unread().pop() {
                    write(&mut held, &mut counter);
                    let page: Found = unread(held, &counter).into_iter().take(1).collect();
                    let end = page.keys().next().map_or(last.end, |last| [&last[..], &[0]].concat());
                    write(&mut held, &mut counter);
                    counter.add(page, &end);
                }
                counter.end(PART);
                let [kim, lee] = held.map(|(ms, bytes)| if ms <= by_ms { usage(bytes) } else { Usage::default() });
                assert_eq!(Vec::from_iter(counter.by_prefix.values().copied()), [kim.and(lee), kim]);
            }
        }
    }

    #[test]
    fn a_start_a_new_prefix_and_a_clock_that_was_set_back_count_again() {
        let expired = Expired::default();
        let counted_after = |prefixes: &[&'static str], by_ms| {
            expired.extend(&[(PART, prefixes.iter().copied().map(Bytes::from).collect())], by_ms);
            let meanwhile = expired.of(PART, b"");
            expired.with(PART, |counter| {
                let (page, end) = (unread([(5_000, 1), (9_000, 2)], counter), counter.spans[1].end.clone());
                counter.add(page, &end);
                counter.end(PART);
            });
            [meanwhile, expired.of(PART, b"")].map(|usage| usage.map(|it| it.bytes))
        };
        assert_eq!(counted_after(&[""], 5_000), [None, Some(1)]);
        assert_eq!(counted_after(&[""], 9_000), [Some(1), Some(3)]);
        assert_eq!(counted_after(&["", "lee:"], 9_000), [None, Some(3)]);
        assert_eq!(expired.of(PART, b"lee:"), Some(usage(2)));
        assert_eq!(counted_after(&[""], 9_000 - BACK_MS_MAX), [Some(3), Some(3)]);
        assert_eq!(counted_after(&[""], 6_000), [None, Some(1)]);
    }
}

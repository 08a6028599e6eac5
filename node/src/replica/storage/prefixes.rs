//! Prefix counters: count the keys and bytes under each key prefix that has a size quota. There is a counter for each
//! *part* (one bucket in one partition).
//!
//! A new counter reads its keys once, page by page, while writes go on. From then on the Merkle [journal] stores it.
//!
//! **Rules.**
//! - *Upon a write to a key that was counted*: add the difference.
//! - *Upon a write to a later key, while a page is read*: note its size. The noted size replaces the size in the page,
//!   which may be older.
//! - *Upon a wipe*: drop the counters of the part.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_anti_entropy::merkle::{KeyCounts, journal};
use quorate_protocol::admission::quota::Usage;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};

use super::Storage;
use crate::env::{Disk, Page, PageLimit, Tables, Walk, Write};
use crate::task::{lock, walk};
use crate::{Env, Node};

const PAGE: PageLimit = PageLimit { count: 512, bytes: 1 << 20 };

/// The counters of all prefixes.
#[derive(Debug, Default)]
pub struct Prefixes {
    /// Whether any prefix counter exists. If none does, writes take no lock here.
    is_used: AtomicBool,
    parts: Mutex<BTreeMap<StoredPart, Counters>>,
}

#[derive(Debug, Default)]
struct Counters {
    /// The lengths of the prefixes: a write looks up one prefix of each length.
    lengths: BTreeSet<usize>,
    by_prefix: BTreeMap<Bytes, Counter>,
}

impl Counters {
    fn counter(&mut self, prefix: Bytes) -> &mut Counter {
        self.lengths.insert(prefix.len());
        self.by_prefix.entry(prefix).or_default()
    }
}

#[derive(Debug, Default)]
struct Counter {
    usage: Usage,
    /// The last key of the pages so far.
    counted_to: Option<Bytes>,
    is_complete: bool,
    /// Later keys that were written since the last page.
    written: BTreeMap<Bytes, Usage>,
}

impl Counter {
    fn covers(&self, key: &[u8]) -> bool {
        self.is_complete || self.counted_to.as_ref().is_some_and(|last| key <= &last[..])
    }

    fn change(&mut self, key: &[u8], [before, after]: [Usage; 2]) {
        if self.covers(key) {
            self.usage.change([before, after]);
        } else {
            self.written.insert(Bytes::copy_from_slice(key), after);
        }
    }

    /// The page must show all writes from before the last page was added.
    fn add(&mut self, Page { entries, more }: Page<(Bytes, Usage)>) {
        (self.counted_to, self.is_complete) = (entries.last().map(|(last, _)| last.clone()), !more);
        let mut found = BTreeMap::from_iter(entries);
        found.append(&mut self.written);
        let covered = found.into_iter().filter(|(key, _)| self.covers(key));
        self.usage = covered.fold(self.usage, |sum, (_, usage)| sum.and(usage));
    }
}

impl Prefixes {
    pub(super) fn new(stored: BTreeMap<StoredPart, BTreeMap<Bytes, Usage>>) -> Self {
        let mut parts = BTreeMap::<_, Counters>::new();
        for (part, prefixes) in stored {
            for (prefix, usage) in prefixes {
                *parts.entry(part).or_default().counter(prefix) =
                    Counter { usage, is_complete: true, ..Counter::default() };
            }
        }
        Self { is_used: (!parts.is_empty()).into(), parts: parts.into() }
    }

    /// Visits the counters of a key, each with the length of its prefix.
    fn each_of(&self, key: &StorageKey, mut visit: impl FnMut(usize, &mut Counter)) {
        if self.is_used.load(Ordering::Acquire)
            && let Some(Counters { lengths, by_prefix }) = lock(&self.parts).get_mut(&key.part())
        {
            for length in lengths.range(..=key.key().len()) {
                if let Some(counter) = by_prefix.get_mut(&key.key()[..*length]) {
                    visit(*length, counter);
                }
            }
        }
    }

    /// The journal entries for a write. The caller holds the key's lock.
    pub(super) fn entries(&self, key: &StorageKey, usage: [Usage; 2]) -> Vec<u8> {
        let mut entries = Vec::new();
        self.each_of(key, |length, counter| {
            if counter.is_complete && usage[0] != usage[1] {
                journal::add_prefix_change(&mut entries, key.part(), &key.key()[..length], usage);
            }
        });
        entries
    }

    /// Counts a write. The caller holds the key's lock, and has queued the write.
    pub(super) fn change(&self, key: &StorageKey, usage: [Usage; 2]) {
        self.each_of(key, |_, counter| counter.change(key.key(), usage));
    }

    /// The number of counters.
    pub(super) fn count(&self) -> u64 {
        lock(&self.parts).values().map(|counters| counters.by_prefix.len() as u64).sum()
    }

    /// Drops the counters of a part.
    pub(super) fn wipe(&self, part: StoredPart) {
        lock(&self.parts).remove(&part);
    }

    /// The complete counters of a part.
    pub fn of(&self, part: StoredPart) -> Vec<(Bytes, Usage)> {
        let parts = lock(&self.parts);
        let all = parts.get(&part).into_iter().flat_map(|counters| &counters.by_prefix);
        all.filter(|(_, it)| it.is_complete).map(|(prefix, it)| (prefix.clone(), it.usage)).collect()
    }

    /// The next page that a counter needs. Makes the counter if there is none.
    fn next_page(&self, part: StoredPart, prefix: &Bytes) -> Option<Walk> {
        let mut parts = lock(&self.parts);
        self.is_used.store(true, Ordering::Release);
        let Counter { counted_to, is_complete, .. } = parts.entry(part).or_default().counter(prefix.clone());
        (!*is_complete).then(|| Walk { prefix: prefix.clone(), after: counted_to.clone(), ..Walk::over(part, PAGE) })
    }
}

impl Storage {
    /// Drops the prefix counters that `is_wanted` rejects. Each counter leaves the journal before any write that it
    /// does not count.
    pub fn retain_prefixes<D: Tables>(
        &self,
        disk: &mut D,
        is_wanted: impl Fn(StoredPart, &Bytes) -> bool,
    ) -> Result<(), D::Error> {
        // A checkpoint must not store one again.
        let _all_keys = self.lock_all();
        let (mut parts, mut entries) = (lock(&self.prefixes.parts), Vec::new());
        for (part, counters) in &*parts {
            let unwanted = counters.by_prefix.keys().filter(|prefix| !is_wanted(*part, prefix));
            unwanted.for_each(|prefix| journal::add_prefix(&mut entries, *part, prefix, None));
        }
        if !entries.is_empty() {
            disk.write(Write::Tree(&entries))?;
        }
        parts.retain(|part, counters| {
            counters.by_prefix.retain(|prefix, _| is_wanted(*part, prefix));
            !counters.by_prefix.is_empty()
        });
        self.prefixes.is_used.store(!parts.is_empty(), Ordering::Release);
        Ok(())
    }

    /// Adds a page to a counter, and stores the counter if it is complete. None if the counter is gone.
    fn add_page(
        &self,
        disk: &mut impl Tables,
        (part, prefix): (StoredPart, &Bytes),
        page: Option<Page<(Bytes, Usage)>>,
    ) -> Option<()> {
        // With all keys locked, no write is queued but not yet counted. The page might show such a write.
        let _all_keys = self.lock_all();
        let mut parts = lock(&self.prefixes.parts);
        let by_prefix = &mut parts.get_mut(&part)?.by_prefix;
        let mut counter = by_prefix.remove(prefix)?;
        counter.add(page?);
        if counter.is_complete {
            let mut entry = Vec::new();
            journal::add_prefix(&mut entry, part, prefix, Some(counter.usage));
            let _or_the_next_checkpoint_does = disk.write(Write::Tree(&entry));
        }
        by_prefix.insert(prefix.clone(), counter);
        Some(())
    }
}

/// Completes a counter, unless its keys cannot be read. Only one task may call this.
pub async fn count_prefix(node: &Node<impl Env>, part: StoredPart, prefix: &Bytes) {
    while let Some(from) = node.storage.prefixes.next_page(part, prefix) {
        let page = read(node, from).await.ok();
        if node.disk.access(|disk| Ok(node.storage.add_page(disk, (part, prefix), page))) != Ok(Some(())) {
            return;
        }
    }
}

async fn read(node: &Node<impl Env>, from: Walk) -> Result<Page<(Bytes, Usage)>, Refusal> {
    // A walk shows only what is durable.
    node.disk.sync().await?;
    walk(node, from, |key, record| {
        let usage = KeyCounts::of(key, &record).usage();
        Some(((Bytes::copy_from_slice(key), usage), usize::try_from(usage.bytes).ok()?))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every order of four writes and deletes, before and after each page is read.
    #[test]
    fn a_write_during_the_first_count_counts_once() {
        let usage = |bytes: u64| Usage { keys: bytes.min(1), bytes };
        for mut choices in 0..8_usize.pow(4) {
            let (mut sizes, mut counter) = ([1, 0, 2, 4], Counter::default());
            let mut write = |sizes: &mut [u64; 4], counter: &mut Counter| {
                let (key, size) = (choices % 4, if choices % 8 < 4 { 0 } else { 8 + choices as u64 });
                counter.change(&[key as u8], [std::mem::replace(&mut sizes[key], size), size].map(usage));
                choices /= 8;
            };
            while !counter.is_complete {
                write(&mut sizes, &mut counter);
                let left = (0..).zip(sizes).filter(|(key, size)| *size > 0 && !counter.covers(&[*key]));
                let entries: Vec<_> = left.take(2).map(|(key, size)| (vec![key].into(), usage(size))).collect();
                write(&mut sizes, &mut counter);
                counter.add(Page { more: entries.len() == 2, entries });
            }
            assert_eq!(counter.usage, sizes.map(usage).into_iter().fold(Usage::default(), Usage::and));
        }
    }
}

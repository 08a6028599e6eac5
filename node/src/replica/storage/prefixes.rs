//! Prefix counters: the keys and bytes under some prefixes of each part, for size quotas. Memory alone holds them.
//!
//! A new counter reads its keys once, page by page, while writes go on.
//!
//! **Rules.**
//! - *Upon a write to a key that was counted*: add the difference.
//! - *Upon a write to a later key, while a page is read*: note its size. That replaces what the page shows of the key.
//! - *Upon a wipe*: drop the counters of the part.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_protocol::admission::quota::Usage;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};

use crate::env::{Disk, Page, PageLimit, Walk};
use crate::task::{lock, walk};
use crate::{Env, Node};

const PAGE: PageLimit = PageLimit { count: 512, bytes: 1 << 20 };

/// All counters.
#[derive(Debug, Default)]
pub struct Prefixes {
    /// Whether there is any. Otherwise writes take no lock here.
    is_used: AtomicBool,
    parts: Mutex<BTreeMap<StoredPart, Counters>>,
}

#[derive(Debug, Default)]
struct Counters {
    /// The lengths of the prefixes: a write looks up one prefix of each.
    lengths: BTreeSet<usize>,
    by_prefix: BTreeMap<Bytes, Counter>,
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
            let Usage { keys, bytes } = self.usage.and(after);
            self.usage = Usage { keys: keys.saturating_sub(before.keys), bytes: bytes.saturating_sub(before.bytes) };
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
    /// Counts a write. The caller holds the key's lock, and has queued the write.
    pub(super) fn change(&self, key: &StorageKey, usage: [Usage; 2]) {
        if self.is_used.load(Ordering::Acquire)
            && let Some(Counters { lengths, by_prefix }) = lock(&self.parts).get_mut(&key.part())
        {
            for length in lengths.range(..=key.key().len()) {
                if let Some(counter) = by_prefix.get_mut(&key.key()[..*length]) {
                    counter.change(key.key(), usage);
                }
            }
        }
    }

    /// Drops all other counters.
    pub(crate) fn retain(&self, is_wanted: impl Fn(StoredPart, &Bytes) -> bool) {
        let mut parts = lock(&self.parts);
        parts.retain(|part, counters| {
            counters.by_prefix.retain(|prefix, _| is_wanted(*part, prefix));
            !counters.by_prefix.is_empty()
        });
        self.is_used.store(!parts.is_empty(), Ordering::Release);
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
        let counters = parts.entry(part).or_default();
        counters.lengths.insert(prefix.len());
        let Counter { counted_to, is_complete, .. } = counters.by_prefix.entry(prefix.clone()).or_default();
        (!*is_complete).then(|| Walk { prefix: prefix.clone(), after: counted_to.clone(), ..Walk::over(part, PAGE) })
    }
}

/// Completes a counter, unless its keys cannot be read. Only one task may call this.
pub async fn count_prefix(node: &Node<impl Env>, part: StoredPart, prefix: &Bytes) {
    let prefixes = &node.storage.prefixes;
    while let Some(from) = prefixes.next_page(part, prefix) {
        let page = read(node, from).await;
        // No write is queued and not yet counted: the page may show it.
        let _all_keys = node.storage.lock_all();
        let mut parts = lock(&prefixes.parts);
        let Some(Counters { by_prefix, .. }) = parts.get_mut(&part) else { return };
        match (page, by_prefix.get_mut(prefix)) {
            (Ok(page), Some(counter)) => counter.add(page),
            _ => return drop(by_prefix.remove(prefix)),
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

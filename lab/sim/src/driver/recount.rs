//! Simulates the background jobs that read all records while clients change them: scrubs, counting the keys of a
//! prefix, and counting expired keys.
//!
//! This module also checks the resulting counters against the records.

use bytes::Bytes;
use quorate_anti_entropy::index::is_doubtful;
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_node::env::{Clock, Disk};
use quorate_node::repair::scrub;
use quorate_node::replica::storage::{count_expired, count_prefix};
use quorate_protocol::admission::quota::Usage;

use super::Node;
use crate::message::Key;
use crate::options::Options;

/// The rounds of one process, and the longest pause before each, in microseconds.
const ROUNDS: usize = 8;
const PAUSE_MICROS_MAX: u64 = 3_000_000;

impl Node {
    pub(super) fn start_recounts(&mut self) {
        let stored = self.disk.durable().scrub;
        self.spawn(async move |node| scrub::run(node, stored).await);
        self.spawn(async |node| {
            for _ in 0..ROUNDS {
                let pause = node.env.with(|_, env| env.random.below(PAUSE_MICROS_MAX));
                node.env.sleep_until(node.now().after(pause)).await;
                node.scrub.now.raise();
                if node.env.chance(0.3) {
                    let _or_they_stay = node.disk.access(|disk| node.storage.retain_prefixes(disk, |_, _| false));
                    continue;
                }
                for part in node.layout().parts() {
                    count_prefix(node, part, &Bytes::new()).await;
                }
                count_expired(node).await;
            }
        });
    }

    /// Whether each complete counter, in memory and in the journal, equals what the records give. An expiry
    /// counter has its key once or not at all, and no key without an expiry. An exact census counts no doubtful
    /// or expired key.
    pub(super) fn has_true_prefix_counts(&self, options: &Options) -> bool {
        let journal = self.disk.current().replay().prefixes;
        Key::all(options).all(|key| {
            let (stored, record) = (key.stored(), self.disk.current().records.get(&key));
            let held = record.map(|record| KeyCounts::of(stored.key(), record).usage()).unwrap_or_default();
            let expires = record.is_some_and(|record| record.eventual.expires_ms().is_some());
            let expired = self.node().storage.expired.of(stored.part(), b"").unwrap_or_default();
            let storage = &self.node().storage;
            let is_true_at = |ms| {
                let census = storage.census(stored.bucket(), &[stored.partition()], storage.last_durable(), ms)[0];
                let has_value = record.is_some_and(|it| it.eventual.has_value_at(ms)) && expired.keys == 0;
                let is_true =
                    || census.keys == Some(held.keys * u64::from(has_value)) && !record.is_some_and(is_doubtful);
                !census.is_exact || census.hash.is_none() || is_true()
            };
            [0, u64::MAX - 1].into_iter().chain(record.and_then(|it| it.eventual.expires_ms())).all(is_true_at)
                && (expired == Usage::default() || (expires && expired == held))
                && self.node().storage.prefixes.of(stored.part()).iter().all(|(_, counted)| *counted == held)
                && journal.get(&stored.part()).is_none_or(|all| all.values().all(|counted| *counted == held))
        })
    }
}

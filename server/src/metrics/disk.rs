//! Disk metrics: free space, and whether the store refuses values, slows writes down or has stopped compactions.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::store::Store;

/// A metric's name, its help text, and the function that reads its value.
type Measure = (&'static str, &'static str, fn(&Store) -> u64);

const MEASURES: [Measure; 6] = [
    ("disk_size_bytes", "Size of the file system of the data directory", |store| store.space().size_bytes),
    ("disk_room_bytes", "Bytes that values may still take", |store| store.space().room_bytes),
    ("disk_reserve_bytes", "Bytes kept free for deletes and compactions", |store| store.space().reserve_bytes),
    ("disk_full", "1 while new values are refused for lack of space, else 0", |store| (!store.takes_values()).into()),
    ("compactions_stopped", "1 while compactions are off after an error, else 0", |store| (!store.compacts()).into()),
    ("write_slowdown_percent", "0 while flushes and compactions keep up, 100 at the slowest", Store::slowdown_percent),
];

#[derive(Debug, Default)]
pub(super) struct Disk([Gauge<u64, AtomicU64>; MEASURES.len()]);

impl Disk {
    pub(super) fn register(&self, registry: &mut Registry) {
        for ((name, help, _), gauge) in MEASURES.iter().zip(&self.0) {
            registry.register(*name, *help, gauge.clone());
        }
    }

    pub(super) fn refresh(&self, store: &Store) {
        for ((_, _, read), gauge) in MEASURES.iter().zip(&self.0) {
            gauge.set(read(store));
        }
    }
}

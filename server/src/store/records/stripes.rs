//! Lock striping: a thread holds a key's stripe while it changes the key's record.

use parking_lot::{Mutex, MutexGuard};
use quorate_node::replica::records::{Records, Rest};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::Options;
use quorate_protocol::replica::key::StorageKey;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Locks among which keys are spread. Enough that two of a few hundred concurrent writers seldom share one.
const STRIPES: usize = 256;
const _: () = assert!(STRIPES.is_power_of_two());

pub(crate) struct Stripes {
    stripes: Box<[Mutex<Records>]>,
    /// Random, so that clients cannot choose keys that share a stripe.
    seed: u64,
}

impl Stripes {
    pub(crate) const COUNT: usize = STRIPES;

    pub(crate) fn new() -> Self {
        Self { stripes: (0..STRIPES).map(|_| Mutex::default()).collect(), seed: rand::random() }
    }

    /// Locks the key's stripe.
    pub(crate) fn lock(&self, key: &StorageKey) -> MutexGuard<'_, Records> {
        let hash = xxh3_64_with_seed(key.as_bytes(), self.seed);
        self.stripes[usize::try_from(hash & (STRIPES as u64 - 1)).expect("below the number of stripes")].lock()
    }

    /// Locks all stripes, in order.
    pub(crate) fn lock_all(&self) -> Vec<MutexGuard<'_, Records>> {
        self.stripes.iter().map(Mutex::lock).collect()
    }

    /// The write `seq` of `key` is durable. Returns whether readers may find something new.
    pub(crate) fn synced(&self, key: &StorageKey, seq: WriteSeq, options: Options) -> bool {
        self.lock(key).synced(key, seq, options)
    }

    /// Up to `count_max` keys of one stripe whose volatile state is due for write-back. Counts the sweep.
    pub(crate) fn sweep(&self, stripe: usize, rest: Rest, count_max: usize) -> Vec<StorageKey> {
        self.stripes[stripe].lock().sweep(rest, count_max)
    }

    /// Allows no new volatile state. Returns the keys that still have some.
    pub(crate) fn close(&self) -> Vec<StorageKey> {
        self.stripes.iter().flat_map(|stripe| stripe.lock().close()).collect()
    }
}

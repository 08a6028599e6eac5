//! A bounded cache with two generations. New entries go into the young generation. When that is full, it becomes the
//! old generation, and the previous old one is dropped.

use std::collections::HashMap;
use std::hash::Hash;

use parking_lot::Mutex;

pub(crate) struct Cache<K, V, const WEIGHT_MAX: usize>(Mutex<([HashMap<K, V>; 2], usize)>);

impl<K: Eq + Hash, V: Clone, const WEIGHT_MAX: usize> Cache<K, V, WEIGHT_MAX> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.0.lock().0.iter().find_map(|generation| generation.get(key).cloned())
    }

    pub(crate) fn insert(&self, key: K, value: V, weight: usize) {
        let ([young, old], young_weight) = &mut *self.0.lock();
        if *young_weight >= WEIGHT_MAX {
            (*old, *young_weight) = (std::mem::take(young), 0);
        }
        *young_weight += young.insert(key, value).map_or(weight, |_| 0);
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = Default::default();
    }
}

//! Series cache: caches Prometheus series by their labels, so that recording a value usually takes no lock.

use std::hash::{BuildHasher, Hash};
use std::sync::OnceLock;

use foldhash::fast::FixedState;

/// Several times as many as the labels in use, so that few share a slot.
const SLOTS: usize = 512;

/// A cache of metric series by their labels. Each slot belongs to the first labels that hash to that slot. The family
/// of the series must never remove a series.
#[derive(Debug)]
pub(super) struct SeriesCache<L, S>(Box<[OnceLock<(L, S)>]>);

impl<L: Clone + Eq + Hash, S> SeriesCache<L, S> {
    pub(super) fn new() -> Self {
        Self((0..SLOTS).map(|_| OnceLock::new()).collect())
    }

    /// Records something in the series that `find` gives for these labels.
    pub(super) fn record(&self, labels: &L, find: impl Fn() -> S, record: impl FnOnce(&S)) {
        let slot = &self.0[FixedState::default().hash_one(labels) as usize % SLOTS];
        match slot.get_or_init(|| (labels.clone(), find())) {
            (owner, series) if owner == labels => record(series),
            _ => record(&find()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_share_a_slot_keep_their_own_series() {
        let (cache, mut found) = (SeriesCache::new(), Vec::new());
        (0..2 * SLOTS).for_each(|label| cache.record(&label, || label, |series| found.push(*series)));
        assert!(found.into_iter().eq(0..2 * SLOTS));
    }
}

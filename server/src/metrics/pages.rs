//! Metrics of the pages of large collections.

use std::sync::atomic::Ordering;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use crate::store::Counters;

#[derive(Debug, Default)]
pub(super) struct Pages {
    written: Counter,
    deleted: Counter,
    pub(super) fetches: Counter,
    pub(super) catch_ups: Counter,
    pub(super) copies: Counter,
}

impl Pages {
    pub(super) fn register(&self, registry: &mut Registry) {
        for (name, help, counter) in [
            ("pages_written", "Pages of large collections that were stored", &self.written),
            ("pages_deleted", "Pages of large collections that were deleted", &self.deleted),
            ("page_fetches", "Times that pages of a collection came from a peer", &self.fetches),
            ("collection_catch_ups", "Times that a collection that was behind was read from a peer", &self.catch_ups),
            ("collection_copies", "Collections that were copied in the background", &self.copies),
        ] {
            registry.register(name, help, counter.clone());
        }
    }

    pub(super) fn refresh(&self, counters: Counters) {
        self.written.inner().store(counters.pages_written, Ordering::Relaxed);
        self.deleted.inner().store(counters.pages_deleted, Ordering::Relaxed);
    }
}

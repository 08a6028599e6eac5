//! The cluster's health as JSON: whether all keys can be served, and how many further nodes may fail. The console and
//! `quorate status` use it.

use quorate_protocol::membership::layout::Safety;
use serde::Serialize;
use utoipa::ToSchema;

/// Whether all keys can be served, and how many further nodes may fail. A partition counts once, by its worst bucket.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SafetyFields {
    /// `healthy`; `degraded` if a partition lacks a copy; `unavailable` if a partition lacks a majority.
    health: String,
    /// The verdict and the figures, in two sentences.
    pub summary: String,
    /// The number of partitions.
    partitions: usize,
    /// Partitions with fewer whole copies in reach than their bucket keeps.
    partitions_under_replicated: usize,
    /// Partitions without a majority in reach.
    partitions_unavailable: usize,
    /// How many further nodes may fail, whichever nodes these are, before some partition lacks a majority.
    failures_tolerated: usize,
}

impl From<Safety> for SafetyFields {
    fn from(safety: Safety) -> Self {
        Self {
            health: safety.health().name().to_owned(),
            summary: safety.to_string(),
            partitions: safety.partitions,
            partitions_under_replicated: safety.under_replicated,
            partitions_unavailable: safety.unavailable,
            failures_tolerated: safety.failures_tolerated,
        }
    }
}

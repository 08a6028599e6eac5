//! Variants of a workload: some seeds give each key only one or two replicas, or use the levels `one` and `all`, which
//! moves and restarts strain most.

use quorate_protocol::Level;

use super::{KeyOptions, LevelMix, NodeOptions, Traffic, Workload};
use crate::random::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variant {
    Usual,
    /// A key has one or two replicas.
    Copies(u8),
    /// Keys are read and written at `one` and `all`. Some clients stay with a node when the key moves away from it.
    Edges,
}

impl Variant {
    /// Draws the variant of a workload that was asked for by name.
    pub(super) fn draw(seed: u64, traffic: Option<Traffic>) -> Self {
        match (traffic, Random::of(seed, "variant").below(16)) {
            (Some(Traffic::Eventual | Traffic::Membership | Traffic::Feed | Traffic::Staleness), 0) => Self::Copies(1),
            (Some(Traffic::Eventual | Traffic::Membership | Traffic::Feed | Traffic::Staleness), 1) => Self::Copies(2),
            (Some(Traffic::Membership), 2..5) => Self::Edges,
            _ => Self::Usual,
        }
    }

    pub(super) fn with_levels(self, mut keys: Vec<KeyOptions>, has_moves: bool) -> Vec<KeyOptions> {
        let levels = vec![Level::One, Level::All];
        for key in keys.iter_mut().filter(|key| self == Self::Edges && has_moves && key.workload != Workload::Counter) {
            key.levels = LevelMix { reads: levels.clone(), writes: levels.clone() };
        }
        keys
    }

    pub(super) fn with_disks(self, node: NodeOptions) -> NodeOptions {
        NodeOptions { has_traces: self != Self::Usual, ..node }
    }
}

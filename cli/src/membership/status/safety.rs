//! The first line of `quorate status`: whether all keys can be served.
//!
//! A copy counts only if both the nodes and this command reach it. A cut between two nodes is invisible from outside,
//! and the nodes take seconds to notice that a peer stands still.

use std::cmp::Reverse;

use clap::ValueEnum;
use quorate_protocol::membership::layout::{Health, Layout, Safety};
use quorate_ring::NodeId;
use quorate_rpc::kv::Status;

/// The least trouble at which the command fails.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum FailOn {
    /// A partition lacks a copy, or a majority.
    Degraded,
    /// A partition lacks a majority.
    Unavailable,
}

impl FailOn {
    /// Whether the command fails. A script must not take an unknown safety for a good one.
    pub(super) fn is_met(self, safety: Option<Safety>) -> bool {
        let least = match self {
            Self::Degraded => Health::Degraded,
            Self::Unavailable => Health::Unavailable,
        };
        safety.is_none_or(|safety| safety.health() >= least)
    }
}

/// Returns the safety through the node that can serve the most, since a client turns to another node when one refuses.
/// The `silent` nodes were asked, and have not answered.
pub(super) fn best(layout: &Layout, statuses: &[Status], silent: &[NodeId]) -> Option<Safety> {
    let refuses = |node: NodeId| statuses.iter().any(|status| status.node == node && status.refusal.is_some());
    let through = |status: &Status| {
        let reaches = |node| node == status.node || status.peers.iter().any(|peer| peer.node == node && peer.up);
        layout.safety(|node| status.refusal.is_none() && reaches(node) && !refuses(node) && !silent.contains(&node))
    };
    statuses.iter().map(through).min_by_key(|it| (it.unavailable, it.under_replicated, Reverse(it.failures_tolerated)))
}

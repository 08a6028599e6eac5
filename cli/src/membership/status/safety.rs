//! The first line of `quorate status`: whether all keys can be served.
//!
//! A copy counts only if both the nodes and this command reach it. A cut between two nodes is invisible from outside,
//! and the nodes take seconds to notice that a peer stands still.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use quorate_protocol::BucketProperties;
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

/// Returns the safety over the links that the nodes report, or `None` without a report. The `silent` nodes were asked,
/// and have not answered. A node that was not asked is taken to have the links of one that was, and reaches it.
pub(super) fn of(layout: &Layout, statuses: &[Status], silent: &[NodeId]) -> Option<Safety> {
    let out = BTreeSet::from_iter(
        statuses.iter().filter(|it| it.refusal.is_some()).map(|it| it.node).chain(silent.iter().copied()),
    );
    let reached = |status: &Status| {
        let up = status.peers.iter().filter(|peer| peer.up).map(|peer| peer.node).chain([status.node]);
        (status.node, BTreeSet::from_iter(up.filter(|node| !out.contains(node) && !out.contains(&status.node))))
    };
    let links = BTreeMap::from_iter(statuses.iter().map(reached));
    let reaches = |one, other| match links.get(&one) {
        Some(reached) => reached.contains(&other),
        None => links.values().any(|reached| reached.contains(&one) && reached.contains(&other)),
    };
    (!statuses.is_empty()).then(|| layout.safety_over(reaches))
}

/// Returns a line for each bucket that keeps fewer copies than it wants, or than it may have been meant to.
pub(super) fn copies(layout: &Layout) -> Vec<String> {
    let short = layout.shortfalls().map(|(BucketProperties { name, replicas, .. }, wanted)| {
        format!(
            "bucket {name} keeps {replicas} of {wanted} copies of each key, and makes the others when it has the nodes"
        )
    });
    let unconfirmed = layout.unconfirmed_copies().map(|BucketProperties { name, replicas, .. }| {
        format!(
            "bucket {name} keeps {replicas} of 3 copies, perhaps only because the cluster was smaller once. Run \
             `quorate bucket set {name} --replicas 3`, or confirm the number with `--replicas {replicas}`"
        )
    });
    short.chain(unconfirmed).collect()
}

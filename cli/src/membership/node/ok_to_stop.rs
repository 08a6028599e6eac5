//! `quorate node ok-to-stop`: whether every partition keeps its majority without one member, also in its region.

use std::collections::BTreeSet;

use futures::future::join_all;
use quorate_client::cluster::PeerStatus;
use quorate_client::{Client, Status};
use quorate_protocol::membership::layout::{Group, Layout, LayoutRefusal, MemberRefusal};
use quorate_ring::NodeId;
use serde::Serialize;

use super::plan::without_local_majority;
use crate::args::globals::Output;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{LayoutError, holds_keys, newest};
use crate::output::{self, Count};

/// A younger hint is for a write that a replica was slow to store, and says nothing of a backlog.
const HINT_MS_MIN: u64 = 1_000;

/// How long a dropped hint counts if no sync is complete. Under linearizable load, syncs leave out undecided keys.
const DROPPED_HINT_MS_MAX: u64 = 600_000;

#[derive(Serialize)]
struct Fields {
    outcome: &'static str,
    exit: Exit,
    node: String,
    ok_to_stop: bool,
    /// Partitions that would have no majority, over all replica counts that buckets have.
    partitions: usize,
    /// The buckets that have partitions without a majority.
    buckets: Vec<String>,
    /// Why other members do not count.
    reasons: Vec<String>,
}

/// Ends with 0 if the member may be stopped now, and with 6 if not.
pub(super) async fn run(client: &Client, node: NodeId, output: Output) -> Result<Exit, CliError> {
    let (_, layout) = newest(client).await?;
    if !layout.members().contains_key(&node) {
        return Err(LayoutError::from(LayoutRefusal::from(MemberRefusal::NoMember { node })).into());
    }
    let others = layout.others(node);
    let statuses = join_all(layout.members().keys().map(|member| client.status_of(*member))).await;
    let statuses: Vec<Status> = statuses.into_iter().flatten().collect();
    let trouble = |other| trouble(other, node, &statuses).or_else(|| backlog(other, &statuses));
    let serves = |other| others.contains(&other) && trouble(other).is_none();
    let mut groups = layout.without_majority_if_stopped(node, serves);
    let region = layout.regions().of(node).map(String::from).unwrap_or_default();
    let mut is_needed_locally = false;
    for (group, placed) in layout.iter().filter(|(group, it)| holds_keys(&layout, *group) && it.homes.contains(node)) {
        let fails = |serves: &dyn Fn(NodeId) -> bool| {
            without_local_majority([&placed.homes].into_iter(), serves).contains(&region)
        };
        // With fewer than three copies in the region, no later moment is better.
        if fails(&|other| other != node) {
            is_needed_locally = true;
        } else if fails(&|other| serves(other) && !placed.refilling.contains(&other)) && !groups.contains(&group) {
            groups.push(group);
        }
    }
    let replicas: BTreeSet<NodeId> = groups.iter().flat_map(|group| layout.of(*group).homes.iter()).collect();
    let reason = |other: &NodeId| {
        let refilling = layout.is_refilling(*other).then(|| "is still taking its copies from the others".to_owned());
        Some(format!("{other} {}", trouble(*other).or(refilling)?))
    };
    let fields = Fields {
        outcome: "ok",
        exit: if groups.is_empty() { Exit::Ok } else { Exit::Unavailable },
        node: node.to_string(),
        ok_to_stop: groups.is_empty(),
        partitions: groups.iter().filter(|group| **group != Group::OF_LAYOUT).count(),
        buckets: buckets(&layout, &groups),
        reasons: replicas.iter().filter(|other| **other != node).filter_map(reason).collect(),
    };
    match output {
        Output::Json => output::print_json(&fields)?,
        Output::Table | Output::Raw => output::print(fields.in_words())?,
    }
    if is_needed_locally {
        output::note(format_args!("`each_quorum`, and `local_quorum` in {region}, fail without {node}"));
    }
    Ok(fields.exit)
}

/// Why a member would not count for a majority, according to the remaining members.
fn trouble(node: NodeId, stopped: NodeId, statuses: &[Status]) -> Option<String> {
    let Some(own) = statuses.iter().find(|status| status.node == node) else {
        return Some("does not answer".to_owned());
    };
    let takes_for_down =
        |status: &&Status| status.node != stopped && status.peers.iter().any(|peer| peer.node == node && !peer.up);
    let unused = || statuses.iter().find(takes_for_down).map(|status| format!("cannot be reached by {}", status.node));
    let unwritable = || (!own.writable).then(|| "takes no writes".to_owned());
    let damaged = || (!own.unreadable.is_empty()).then(|| "has damaged files".to_owned());
    own.refusal.as_ref().map(ToString::to_string).or_else(unwritable).or_else(damaged).or_else(unused)
}

/// Describes the writes that a member has missed and not yet received, if there are any. A read of a large collection
/// would have to wait for them.
fn backlog(node: NodeId, statuses: &[Status]) -> Option<String> {
    let view = |of: NodeId, about: NodeId| {
        statuses.iter().find(|status| status.node == of)?.peers.iter().find(|peer| peer.node == about)
    };
    statuses.iter().map(|status| status.node).find_map(|holder| {
        let PeerStatus { hints, hint_ms, hint_dropped_ms, .. } = *view(holder, node)?;
        let synced_ms = view(node, holder).and_then(|it| it.compared_ms).unwrap_or(DROPPED_HINT_MS_MAX);
        if hint_ms.is_some_and(|ms| ms >= HINT_MS_MIN) {
            return Some(format!("has yet to receive {} from {holder}", Count(hints, "hint")));
        }
        hint_dropped_ms
            .filter(|ms| *ms < synced_ms)
            .map(|_| format!("has missed writes, and has yet to sync with {holder}"))
    })
}

/// The names of the buckets that have keys in these groups.
fn buckets(layout: &Layout, groups: &[Group]) -> Vec<String> {
    let ids: BTreeSet<_> = groups.iter().flat_map(|group| layout.parts_of(*group)).map(|(id, _)| id).collect();
    ids.iter().filter_map(|id| layout.bucket_in(*id)).map(|bucket| bucket.name.to_string()).collect()
}

impl Fields {
    fn in_words(&self) -> String {
        let Self { node, partitions, buckets, reasons, .. } = self;
        let what = match (self.ok_to_stop, partitions) {
            (true, _) => return format!("yes: every partition keeps its majority without {node}"),
            (false, 0) => "the layout of the cluster".to_owned(),
            (false, _) => format!("{} of {}", Count(*partitions as u64, "partition"), buckets.join(", ")),
        };
        let why = match reasons.as_slice() {
            [] => "with fewer than three copies, a majority needs every one; if more are being made, wait".to_owned(),
            reasons => reasons.join("\n  "),
        };
        format!("no: without {node}, {what} would have no majority\n  {why}")
    }
}

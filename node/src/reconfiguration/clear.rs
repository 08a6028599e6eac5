//! Clearing and removing a bucket: retires its keyspace, in a time that does not depend on its keys.
//!
//! **Promise.** After a success, no majority of any partition serves the old keys, not even within a region. A
//! transaction that spans this bucket and others is applied in all the others or in none, as its client was told.
//!
//! **Steps.**
//! 1. Agree that the keyspace is closing. A transaction whose votes are counted from now on has an
//!    [arbiter](crate::transaction::commit::Arbiter), and so does not depend on the keyspace's votes.
//! 2. Have the members resolve the earlier ones. Each of their votes is on a majority, so it is enough that the
//!    silent members are no majority of any partition.
//! 3. Agree that the keyspace is retired. Each node then drops its records and hints by itself.
//! 4. Wait until the members that do not know this are no majority of any partition, or of a region's copies.
//!
//! Only the request takes these steps. If its node dies before the third, the bucket keeps its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use futures::stream::{self, FuturesUnordered, StreamExt};
use quorate_protocol::BucketId;
use quorate_protocol::api::message::NotChanged;
use quorate_protocol::membership::layout::{Clear, ClearRefusal, Layout, LayoutRefusal};
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;

use super::layout::{agree, drop_parts};
use crate::env::Disk;
use crate::message::TaskRequest;
use crate::repair::paxos;
use crate::replica::loading::load;
use crate::task::{AT_ONCE_MAX, ask};
use crate::transaction::commit;
use crate::transaction::coordinator::Cluster;
use crate::{Env, Node};

/// How far the time in an operation id may be ahead of the nodes' clocks, if a clear is to recognise its retries.
const CLIENT_AHEAD_MS: u64 = 1_000;

/// Parts that are wiped at a time. All keys are locked while their cached records go.
const PARTS_AT_ONCE: usize = 32;

/// Takes all steps. `closed` is the layout of the first.
pub(super) async fn run(node: &Node<impl Env>, clear: &Clear, closed: &Layout) -> Result<(), NotChanged> {
    let refused = |refusal| NotChanged::from(LayoutRefusal::Clear(refusal));
    if !closed.is_retired(clear.keyspace) {
        let up = closed.members().keys().copied().filter(|member| node.is_up(*member)).collect();
        missing(closed, clear.keyspace, &up).map_or(Ok(()), |node| Err(refused(ClearRefusal::NotBegun { node })))?;
        advance(node, closed).await?;
        if let Some(silent) = release_everywhere(node, closed, clear.keyspace).await {
            let _it_may_stay_closing = agree(node, closed.reopened().as_ref()).await;
            return Err(refused(ClearRefusal::NotBegun { node: silent }));
        }
        let cleared = closed.cleared(clear, node.latest_ms() + CLIENT_AHEAD_MS).expect("the keyspace is closing");
        advance(node, &cleared).await?;
    }
    let silent = release_everywhere(node, closed, clear.keyspace).await;
    silent.map_or(Ok(()), |node| Err(refused(ClearRefusal::NotConfirmed { node })))
}

/// A member without whose answer the clear cannot go on.
fn missing(layout: &Layout, keyspace: BucketId, answered: &BTreeSet<NodeId>) -> Option<NodeId> {
    layout.silent_majority(answered).or_else(|| layout.silent_region(keyspace, answered))
}

async fn advance(node: &Node<impl Env>, next: &Layout) -> Result<(), NotChanged> {
    if node.layout().epoch() < next.epoch() {
        agree(node, Some(next)).await.map_err(|error| NotChanged::Disagreed { why: error.to_string() })?;
    }
    if *node.layout() == *next { Ok(()) } else { Err(NotChanged::Changed) }
}

/// Has the members learn this node's layout and [`release`] a keyspace, until enough have. Otherwise returns one that
/// is missing.
async fn release_everywhere(node: &Node<impl Env>, layout: &Layout, keyspace: BucketId) -> Option<NodeId> {
    let ask = |member: NodeId| async move {
        let is_done = match member == node.me() {
            true => release(node, keyspace).await.is_ok(),
            false => node.is_up(member) && ask(node, member, TaskRequest::Release(keyspace)).await.is_ok(),
        };
        is_done.then_some(member)
    };
    let mut asked: FuturesUnordered<_> = layout.replica_nodes().into_iter().map(ask).collect();
    let mut answered = BTreeSet::new();
    loop {
        let silent = missing(layout, keyspace, &answered)?;
        let Some(member) = asked.next().await else { return Some(silent) };
        answered.extend(member);
    }
}

/// Resolves the transactions that have a key in a keyspace, and may hold a key of another one at this replica.
pub(crate) async fn release(node: &Node<impl Env>, keyspace: BucketId) -> Result<(), Refusal> {
    node.serves()?;
    let layout = node.layout();
    if layout.is_retired(keyspace) {
        return Ok(());
    }
    // The search after a start may not have ended yet.
    node.disk.sync().await?;
    let mut parts = layout.parts();
    parts.retain(|part| part.0 != keyspace && node.partition(*part).is_some_and(|it| it.role.is_listed()));
    for some in parts.chunks(AT_ONCE_MAX) {
        try_join_all(some.iter().map(|part| paxos::find(node, *part))).await?;
    }
    let unfinished = node.undecided().all().ok_or(Refusal::Overloaded)?;
    let mut open = BTreeMap::new();
    for key in unfinished.iter().filter(|key| key.bucket() != keyspace) {
        load(node, key).await;
        let accepted = node.with_record(key, |records, store| records.accepted(store, key))?;
        let transactions = accepted.iter().flat_map(|it| it.state.votes.iter()).map(|vote| &vote.transaction);
        let spanning = transactions.filter(|it| it.keys.spans(keyspace));
        // The recovery of a bulk transaction may reach no key but the one at which it begins.
        open.extend(spanning.map(|it| ((it.id, it.is_bulk().then_some(key)), Arc::clone(it))));
    }
    let cluster = Cluster::own(node);
    let settling: Vec<_> = open.values().map(|transaction| commit::settle(&cluster, transaction)).collect();
    let ended: Vec<bool> = stream::iter(settling).buffer_unordered(AT_ONCE_MAX).collect().await;
    if ended.contains(&false) { Err(Refusal::Expired) } else { Ok(()) }
}

/// Wipes the keyspaces that a layout has retired. No request may use an earlier layout any more. Their Merkle trees
/// show which are left, also after a crash: one is stored before that layout, and they go after the records.
pub(super) async fn drop_retired(node: &Node<impl Env>, layout: &Layout) -> Result<(), Refusal> {
    let retired: Vec<_> =
        node.storage.with_trees(|trees| trees.buckets().filter(|it| layout.is_retired(*it)).collect());
    for keyspace in retired {
        let parts: Vec<_> = layout.partitions().iter().map(|partition| (keyspace, partition)).collect();
        for some in parts.chunks(PARTS_AT_ONCE) {
            drop_parts(node, some).await?;
        }
        node.storage.remove_trees(keyspace);
    }
    Ok(())
}

//! Clearing and removing a bucket: drops all its keys, usually in a time that does not depend on their number.
//!
//! Nodes store a bucket's keys under a number, its *keyspace*. A clear *retires* that number in the layout. The
//! difficulty is that keys also store the votes of transactions, which may span other buckets.
//!
//! **Promise.** After a success, no majority of any partition serves the old keys, not even within a region. A
//! transaction that spans this bucket and others is applied in all the others or in none, as its client was told.
//!
//! **Steps.**
//! 1. Agree that the keyspace is closing. A transaction whose votes are counted from now on has an
//!    [arbiter](crate::transaction::commit::Arbiter), and so does not depend on the keyspace's votes.
//! 2. Have the members resolve the earlier transactions. Each of their votes is on a majority, so it is enough that the
//!    silent members are no majority of any partition. If the silent members are such a majority in another bucket,
//!    search this bucket's records instead: a key keeps its vote until all keys have the outcome.
//! 3. Agree that the keyspace is retired. Each node then drops its records and hints by itself.
//! 4. Wait until the members that do not know this are no majority of its partitions, or of a region's copies.
//!
//! A bucket with one copy can be removed without its replicas, if no other bucket needs that search.
//!
//! No background task resumes these steps. If the node that serves the request dies before the third, the bucket keeps
//! its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use futures::stream::{self, FuturesUnordered, StreamExt};
use quorate_protocol::api::message::NotChanged;
use quorate_protocol::membership::layout::{Clear, ClearPlan, ClearRefusal, Layout, LayoutRefusal};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::transaction::votes::Transaction;
use quorate_protocol::{BucketId, KeyRecord};
use quorate_ring::NodeId;

use super::layout::{agree, drop_parts};
use crate::env::{Disk, PageLimit};
use crate::message::TaskRequest;
use crate::repair::paxos;
use crate::replica::index::Search;
use crate::replica::loading::load;
use crate::task::{AT_ONCE_MAX, ask};
use crate::transaction::commit;
use crate::transaction::coordinator::Cluster;
use crate::{Env, Node};

/// How far the time in an operation id may be ahead of the nodes' clocks, if a clear is to recognise its retries.
const CLIENT_AHEAD_MS: u64 = 1_000;

/// The number of parts that are wiped at a time. All keys are locked while the cached records of these parts are
/// removed.
const PARTS_AT_ONCE: usize = 32;

/// The number of parts that a member searches for votes at a time.
const SEARCHED_AT_ONCE: usize = 8;

/// Records with votes that a search holds at a time.
const PAGE: PageLimit = PageLimit { count: 256, bytes: 1 << 20 };

/// Runs all steps of a clear. `closed` is the layout that the first step has produced.
pub(super) async fn run(node: &Node<impl Env>, clear: &Clear, closed: &Layout) -> Result<(), NotChanged> {
    let refused = |refusal| NotChanged::from(LayoutRefusal::Clear(refusal));
    if !closed.is_retired(clear.keyspace) {
        let up = closed.members().keys().copied().filter(|member| node.is_up(*member)).collect();
        closed.plan_clear(clear, &up).map_err(|node| refused(ClearRefusal::NotBegun { node }))?;
        advance(node, closed).await?;
        let spared = match resolve_everywhere(node, closed, clear).await {
            Ok(spared) => spared,
            Err(silent) => {
                let _it_may_stay_closing = agree(node, closed.reopened().as_ref()).await;
                return Err(refused(ClearRefusal::NotBegun { node: silent }));
            }
        };
        let cleared = closed.cleared(clear, node.latest_ms() + CLIENT_AHEAD_MS, spared);
        advance(node, &cleared.expect("the keyspace is closing")).await?;
    }
    // A repeated removal no longer knows where the bucket lived.
    let own = closed.keyspace(clear.bucket.id());
    let spared: BTreeSet<_> = node.layout().uninformed(clear.bucket.id()).collect();
    let awaited = |answered: &BTreeSet<_>| {
        let mut keyspaces = closed.groups_by_bucket().map(|(it, _)| it).filter(|it| own.is_none_or(|own| own == *it));
        keyspaces.find_map(|it| closed.silent_quorum(it, &(answered | &spared)))
    };
    let answered = release_everywhere(node, closed, clear.keyspace, |it| awaited(it).is_none()).await;
    awaited(&answered).map_or(Ok(()), |node| Err(refused(ClearRefusal::NotConfirmed { node })))
}

/// Runs the second step of a clear, which resolves transactions on the members. Returns the members that the step has
/// spared, or fails with a member that the step needs.
async fn resolve_everywhere(node: &Node<impl Env>, layout: &Layout, clear: &Clear) -> Result<BTreeSet<NodeId>, NodeId> {
    let is_enough = |answered: &BTreeSet<_>| layout.plan_clear(clear, answered) == Ok(ClearPlan::default());
    let answered = release_everywhere(node, layout, clear.keyspace, is_enough).await;
    let ClearPlan { unheard, spared } = layout.plan_clear(clear, &answered)?;
    let Some(silent) = unheard.values().next().copied() else { return Ok(spared) };
    let others = &Vec::from_iter(unheard.into_keys());
    let search = |member: NodeId| async move {
        let mut parts = layout.parts();
        parts.retain(|part| {
            part.0 == clear.keyspace && layout.of_part(*part).is_some_and(|it| it.homes.contains(member))
        });
        let resolve_part = |part| async move {
            match member == node.me() {
                true => resolve(node, part, others).await.map_err(drop),
                false => ask(node, member, TaskRequest::Resolve(part, others.clone())).await.map(drop).map_err(drop),
            }
        };
        for parts in parts.chunks(SEARCHED_AT_ONCE) {
            try_join_all(Vec::from_iter(parts.iter().copied().map(resolve_part))).await.ok()?;
        }
        Some(member)
    };
    let searched = join_all(answered.into_iter().map(search)).await.into_iter().flatten().collect();
    layout.silent_majority(clear.keyspace, &searched).map_or(Ok(spared), |_| Err(silent))
}

/// Refuses a new bucket while a member may still serve a removed bucket of the same name. A member that answers has
/// this layout.
pub(super) async fn check_created(node: &Node<impl Env>, layout: &Layout, next: &Layout) -> Result<(), ClearRefusal> {
    for member in Vec::from_iter(next.buckets().keys().flat_map(|bucket| layout.uninformed(*bucket))) {
        if member != node.me() && !(node.is_up(member) && ask(node, member, TaskRequest::Ping).await.is_ok()) {
            return Err(ClearRefusal::StillServed { node: member });
        }
    }
    Ok(())
}

async fn advance(node: &Node<impl Env>, next: &Layout) -> Result<(), NotChanged> {
    if node.layout().epoch() < next.epoch() {
        agree(node, Some(next)).await.map_err(|error| NotChanged::Disagreed { why: error.to_string() })?;
    }
    if *node.layout() == *next { Ok(()) } else { Err(NotChanged::Changed) }
}

/// Asks the members to learn this node's layout and to [`release`] a keyspace, until enough have done so. Returns those
/// members.
async fn release_everywhere(
    node: &Node<impl Env>,
    layout: &Layout,
    keyspace: BucketId,
    is_enough: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> BTreeSet<NodeId> {
    let ask = |member: NodeId| async move {
        let is_done = match member == node.me() {
            true => release(node, keyspace).await.is_ok(),
            false => node.is_up(member) && ask(node, member, TaskRequest::Release(keyspace)).await.is_ok(),
        };
        is_done.then_some(member)
    };
    let mut asked: FuturesUnordered<_> = layout.replica_nodes().into_iter().map(ask).collect();
    let mut answered = BTreeSet::new();
    while !is_enough(&answered)
        && let Some(member) = asked.next().await
    {
        answered.extend(member);
    }
    answered
}

/// Resolves the transactions that have a vote in a part, and a key in one of the `others`. It reads every record,
/// since no index has the votes that are committed.
pub(crate) async fn resolve(node: &Node<impl Env>, part: StoredPart, others: &[BucketId]) -> Result<(), Refusal> {
    node.serves()?;
    node.disk.sync().await?;
    let pick = |_: &[u8], record: KeyRecord| {
        let all = Vec::from_iter(record.paxos.accepted?.state.votes.iter().map(|vote| Arc::clone(&vote.transaction)));
        let bytes = all.iter().map(|it| it.keys.bytes()).sum();
        (!all.is_empty()).then_some((all, bytes))
    };
    let mut search = Search::in_all(part, PAGE);
    while let Some(page) = search.next(node, pick).await? {
        let mut spanning = page.concat();
        spanning.retain(|it| others.iter().any(|other| it.keys.spans(*other)));
        settle(node, spanning).await?;
    }
    Ok(())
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
    settle(node, open.into_values().collect()).await
}

async fn settle(node: &Node<impl Env>, open: Vec<Arc<Transaction>>) -> Result<(), Refusal> {
    let cluster = Cluster::own(node);
    let settling: Vec<_> = open.iter().map(|transaction| commit::settle(&cluster, transaction)).collect();
    let ended: Vec<bool> = stream::iter(settling).buffer_unordered(AT_ONCE_MAX).collect().await;
    if ended.contains(&false) { Err(Refusal::Expired) } else { Ok(()) }
}

/// Wipes the keyspaces that a layout has retired. No request may use an earlier layout any more. The Merkle trees show
/// which keyspaces are left, also after a crash: a tree is stored before that layout, and the trees are removed after
/// the records.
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

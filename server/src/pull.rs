//! Comparing with peers what this node holds, and taking what it lacks: the driver of [`quorate_node::comparison`].
//!
//! *Upon start*: count what there is, a partition at a time. *From then on*: compare with one peer after the other, all
//! of them once in `peer.compare_every`, and remove the records of deleted keys. All of it rests several times as long
//! as it works, so that others hardly notice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_anti_entropy::{Ask, Leaves, Listed, Part, Trees};
use quorate_node::comparison::{Compared, Comparison, Fetched, Scope, offered};
use quorate_node::layout::Placed;
use quorate_node::moves::role;
use quorate_node::purged::PartId;
use quorate_node::{Purged, StorageKey};
use quorate_protocol::BucketId;
use quorate_protocol::chain::Ballot;
use quorate_protocol::limits::KEY_BYTES_MAX;
use quorate_protocol::record::Role;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_ring::{NodeId, PartitionId};
use quorate_rpc::hello::Class;
use quorate_rpc::peer::{Calls, LeavesPage, LeavesRequest, Parts, PeerClient, PurgedKeys, ReplicaCall, Taken};
use quorate_rpc::tarpc::client::RpcError;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

use crate::layout;
use crate::node::Node;
use crate::peers::{Peer, context, dial};
use crate::purge::purge;
use crate::replica;
use crate::store::{PageLimit, StoreError, StoredPart};

/// Longest wait for an answer.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

/// When to compare again if something was left out: what is undecided is finished by then.
const AGAIN: Duration = Duration::from_secs(5);

/// The same while something waits for comparisons: keys of this node that change hands, or blind writes, which others
/// coordinate until then.
const AGAIN_SOON: Duration = Duration::from_millis(250);

/// How many times as long as it works a pull rests.
pub(crate) const REST: u32 = 4;

/// After how many times `peer.compare_every` the records of values that have expired are looked for again: all values
/// are read for it where any expires.
const EXPIRED_SELDOM: u32 = 10;

/// Records asked for in one message, and bytes after which none is added: the peer holds all of them in memory, and so
/// does this node.
const BATCH_MAX: usize = 64;
const BATCH_BYTES_MAX: u64 = 2 << 20;

/// Records that are read or taken in a row before everybody else has a turn: many more would be felt as latency.
const IN_A_ROW: usize = 8;

/// Records of deleted keys that were removed, after which their space is to come back; and if no others are left.
const RECLAIM_AFTER: u64 = 10_000;
const RECLAIM_LAST: u64 = 1_000;

/// How long to count before a rest: most partitions take far less.
const COUNT_FOR: Duration = Duration::from_millis(10);

/// Keys of one page: with the longest ones it fits into a message several times over.
const PAGE: PageLimit = PageLimit { count: 4_096, bytes: 1 << 20 };

/// Begins to compare, until the node stops.
pub(crate) fn start(node: &Arc<Node>) {
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let stopping = node.stopping.clone();
        tokio::select! {
            () = keep_comparing(&node) => {}
            () = stopping.cancelled() => {}
        }
    });
}

async fn keep_comparing(node: &Arc<Node>) {
    let (mut reclaimed, mut all_due, mut expired_due) = (0, Instant::now(), Instant::now());
    loop {
        count(node).await;
        drop_strange(node).await;
        // Who comes back is compared with soon, not only after a whole interval.
        let (begun, peers) = (Instant::now(), node.peers.all());
        let is_with_all = begun >= all_due;
        let mut is_whole = peers.iter().all(|peer| peer.is_up());
        for peer in peers.iter().filter(|peer| peer.is_up() && (is_with_all || is_awaited(node, peer))) {
            let asked = node.clock.tick();
            match pull(node, peer).await {
                Ok(true) => peer.contact.lock().compared(asked),
                Ok(false) => is_whole = false,
                Err(error) => {
                    is_whole = false;
                    tracing::debug!(peer = %peer.node, %error, "what the peer holds was not compared");
                }
            }
        }
        let every = node.config.peer.compare_every;
        let looks_for_expired = begun >= expired_due;
        if looks_for_expired {
            expired_due = begun + every * EXPIRED_SELDOM;
        }
        if let Err(error) = purge(node, looks_for_expired, begun + every).await {
            tracing::debug!(%error, "records of deleted keys stay for now");
        }
        let purged = node.metrics.keys_purged.get();
        let is_last = node.store.with_trees(Trees::all_deleted) == 0;
        if purged - reclaimed >= if is_last { RECLAIM_LAST } else { RECLAIM_AFTER } {
            let node = Arc::clone(node);
            // If that fails, every write does, and says so.
            let _ = tokio::task::spawn_blocking(move || node.store.reclaim()).await;
            reclaimed = purged;
        }
        if is_with_all {
            all_due = begun + if is_whole && is_settled(node) { every } else { every.min(AGAIN) };
        }
        let waits = peers.iter().any(|peer| peer.is_up() && is_awaited(node, peer));
        tokio::select! {
            () = sleep_until(if waits { all_due.min(begun + AGAIN_SOON) } else { all_due }) => {}
            () = node.compare_now.notified() => all_due = Instant::now(),
        }
    }
}

/// Whether something waits until this node has compared with a peer: keys that change hands, or blind writes.
fn is_awaited(node: &Node, peer: &Peer) -> bool {
    let is_made_up = peer.contact.lock().is_made_up();
    !is_made_up || node.moving.moves.lock().wait_for(&node.placement.layout(), node.me(), peer.node)
}

/// Whether nothing that this node holds or is to hold is changing hands.
fn is_settled(node: &Node) -> bool {
    let map = node.placement.map();
    let concerns_me = |placed: &Placed| role(placed, node.me()) != Role::Stranger;
    map.layout.iter().all(|(_, placed)| placed.is_settled() || !concerns_me(placed))
}

/// Counts all that was not counted yet.
async fn count(node: &Arc<Node>) {
    let mut begun = Instant::now();
    for (bucket, partition) in node.placement.parts() {
        if sum(node, bucket, partition).is_some() {
            continue;
        }
        count_part(node, (bucket, partition)).await;
        if begun.elapsed() >= COUNT_FOR {
            sleep(begun.elapsed() * REST).await;
            begun = Instant::now();
        }
    }
}

/// Reads and counts what a bucket has in a partition.
pub(crate) async fn count_part(node: &Arc<Node>, (bucket, partition): StoredPart) {
    let counting = Arc::clone(node);
    // Nothing is dropped meanwhile.
    let _turn = node.moving.turn().await;
    let counted = tokio::task::spawn_blocking(move || counting.store.count_tree(bucket, partition)).await;
    // A damaged file was told of when it was found.
    if let Ok(Err(error)) = counted
        && !node.store.is_damaged(bucket, partition)
    {
        tracing::warn!(%partition, %error, "records could not be counted: until they are, the node does not notice \
            what it lacks of them");
    }
}

/// The sum of all that there is of a bucket in a partition; none if it is not counted yet.
fn sum(node: &Node, bucket: BucketId, partition: PartitionId) -> Option<u64> {
    node.store.with_trees(|trees| trees.sum(Part::whole(bucket, partition), &[]))
}

/// Drops the records of keys that live elsewhere, once nobody can need them, or once a damaged file keeps this node
/// from showing them.
async fn drop_strange(node: &Arc<Node>) {
    // Whoever makes this node a home once more waits.
    let _turn = node.moving.turn().await;
    let is_strange = |(id, partition): &StoredPart| {
        let bucket = node.placement.bucket(*id).expect("a bucket of this node");
        let role = node.placement.place_partition(&bucket, *partition).map(|place| place.record.role);
        let is_damaged = || node.store.is_damaged(*id, *partition);
        match role {
            Some(Role::Stranger) => sum(node, *id, *partition) != Some(0) || is_damaged(),
            Some(Role::Leaving) => is_damaged(),
            Some(Role::Home | Role::Refilling) | None => false,
        }
    };
    let strange: Vec<StoredPart> = node.placement.parts().into_iter().filter(is_strange).collect();
    if let Err(error) = layout::drop_parts(node, &strange).await {
        tracing::debug!(%error, "records of keys that live elsewhere are not dropped yet");
    }
}

/// What one node is to take from another one, by the layout in force.
fn scope(node: &Node, by: NodeId, from: NodeId) -> Scope {
    let map = node.placement.map();
    let buckets = map.buckets.values().map(|bucket| (bucket.id, map.layout.group(bucket, PartitionId(0)).buckets));
    Scope::new(Arc::clone(&map.layout), buckets.collect(), by, from)
}

/// The sums that a peer asks for; none while others do not trust what this node holds.
pub(crate) fn sums(node: &Node, peer: NodeId, parts: &[Part]) -> Vec<Option<u64>> {
    if node.refusal().is_some() {
        return Vec::new();
    }
    let scope = scope(node, peer, node.me());
    parts.iter().map(|part| node.store.with_trees(|trees| scope.sum(*part, trees))).collect()
}

/// The keys that a peer asks for.
pub(crate) async fn list(node: &Arc<Node>, request: LeavesRequest) -> Result<LeavesPage, Refusal> {
    node.refusal().map_or(Ok(()), Err)?;
    if request.after.as_ref().is_some_and(|after| after.len() > KEY_BYTES_MAX) {
        return Err(Refusal::Malformed);
    }
    let Leaves { bucket, partition, .. } = request.leaves;
    let bucket = node.placement.bucket(bucket).ok_or(Refusal::UnknownBucket)?;
    let role = node.placement.place_partition(&bucket, partition).map_or(Role::Stranger, |place| place.record.role);
    // Only what is durable is listed, and the sums have counted all of it.
    node.store.settled().await.map_err(|error| error.refusal())?;
    let node = Arc::clone(node);
    let list = move || node.store.list_leaves(&request.leaves, request.after.as_deref(), PAGE);
    match tokio::task::spawn_blocking(list).await {
        Ok(Ok(page)) => {
            Ok(LeavesPage { keys: page.entries.into_iter().map(|key| offered(key, role)).collect(), more: page.more })
        }
        Ok(Err(error)) => Err(error.refusal()),
        Err(_stopped) => Err(Refusal::StoreFailed),
    }
}

/// Why a pull did not come to its end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PullError {
    #[error("the peer cannot be reached")]
    Unreachable,
    #[error(transparent)]
    Call(#[from] RpcError),
    #[error("the peer {0}")]
    Refused(Refusal),
    #[error("this node {0}")]
    RefusedHere(Refusal),
}

/// Takes from a peer what this node lacks. False if something was left out.
async fn pull(node: &Arc<Node>, peer: &Peer) -> Result<bool, PullError> {
    node.refusal().map_or(Ok(()), |refusal| Err(PullError::RefusedHere(refusal)))?;
    let connection =
        dial(node, peer.node, &peer.address, Class::Bulk).await.map_err(|_trouble| PullError::Unreachable)?;
    let peer_calls = &connection.calls;
    // From here on neither acts by an earlier layout.
    let pong = peer_calls.ping(context(DEADLINE), peer.word(node)).await?;
    layout::hear(node, peer.node, &pong.word).await;
    let epoch = node.placement.acts_by().min(pong.word.epoch);
    let begun_at = node.clock.tick();
    let (mut comparison, mut ask) = Comparison::begin(scope(node, node.me(), peer.node), node.options);
    if comparison.needs_purged() {
        hear_purged(node, peer_calls).await?;
    }
    loop {
        ask = match ask {
            Ask::Sums(parts) => {
                let theirs = peer_calls.sums(context(DEADLINE), Parts(parts)).await?;
                node.store.with_trees(|trees| comparison.after_sums(&theirs, trees))
            }
            Ask::Keys(leaves) => {
                take_leaves(node, (peer, peer_calls), &mut comparison, leaves).await?;
                comparison.after_keys()
            }
            Ask::Nothing => break,
        }
    }
    let Compared { is_whole, complete, taken, to_clean, needs_sync } = comparison.end();
    node.healing.compared(&complete, peer.node, begun_at);
    if !taken.is_empty() {
        let durable = async || {
            let synced = if needs_sync { node.store.settled().await } else { Ok(()) };
            synced.map_err(|error| PullError::RefusedHere(error.refusal()))
        };
        // What was the same here already may not be durable yet.
        durable().await?;
        drop_purged(node, to_clean.into_iter().flat_map(|group| node.placement.parts_of(group)).collect()).await?;
        durable().await?;
        layout::tell_taken(node, Taken { from: peer.node, groups: taken, epoch }).await;
    }
    Ok(is_whole)
}

/// Hears which deleted keys a peer remembers, before any record of it is taken: what was deleted there is not to come
/// back here.
async fn hear_purged(node: &Node, peer: &PeerClient) -> Result<(), PullError> {
    let PurgedKeys { past, parts } = peer.purged(context(DEADLINE)).await?.map_err(PullError::Refused)?;
    let mut purged = Purged::default();
    purged.add_past(past);
    for (of, boot, number, runs) in parts {
        if !purged.load(PartId { node: of, boot, number }, &runs) {
            return Err(PullError::Refused(Refusal::Malformed));
        }
    }
    let refused = |error: StoreError| PullError::RefusedHere(error.refusal());
    node.store.hear_purged(&purged).map_err(refused)?.await.map_err(refused)
}

/// Drops what came to a new home before it had heard that it was deleted.
async fn drop_purged(node: &Arc<Node>, parts: Vec<StoredPart>) -> Result<(), PullError> {
    let dropping = Arc::clone(node);
    let drop_all = move || parts.into_iter().try_for_each(|part| dropping.store.drop_purged(part));
    match tokio::task::spawn_blocking(drop_all).await {
        Ok(dropped) => dropped.map_err(|error| PullError::RefusedHere(error.refusal())),
        Err(_stopped) => Err(PullError::RefusedHere(Refusal::StoreFailed)),
    }
}

/// Takes what differs in some leaves.
async fn take_leaves(
    node: &Arc<Node>,
    (peer, peer_calls): (&Peer, &PeerClient),
    comparison: &mut Comparison,
    leaves: Leaves,
) -> Result<(), PullError> {
    let mut after: Option<Bytes> = None;
    loop {
        let request = LeavesRequest { leaves: leaves.clone(), after };
        let page = peer_calls.leaves(context(DEADLINE), request).await?.map_err(PullError::Refused)?;
        after = page.keys.last().map(|last| last.key.clone());
        take(node, (peer, peer_calls), comparison, (leaves.bucket, leaves.partition), page.keys).await?;
        if !page.more {
            return Ok(());
        }
    }
}

/// Lets others have their turn now and then, in a row of records of which this is the place of one.
pub(crate) async fn give_way(place: usize) {
    if place % IN_A_ROW == IN_A_ROW - 1 {
        yield_now().await;
    }
}

/// Counts a record that was taken.
fn count_taken(node: &Node, peer: &Peer, partition: PartitionId, bytes: u64) {
    node.healing.pulled(partition, bytes);
    node.metrics.keys_pulled.inc();
    peer.pulled.0.fetch_add(1, Ordering::Relaxed);
    peer.pulled.1.fetch_add(bytes, Ordering::Relaxed);
}

/// Takes the records of those keys that this node has otherwise.
async fn take(
    node: &Arc<Node>,
    (peer, peer_calls): (&Peer, &PeerClient),
    comparison: &mut Comparison,
    (bucket, partition): StoredPart,
    keys: Vec<Listed>,
) -> Result<(), PullError> {
    let properties = node.placement.bucket(bucket).ok_or(PullError::RefusedHere(Refusal::UnknownBucket))?;
    let placed =
        || node.placement.place_partition(&properties, partition).ok_or(PullError::RefusedHere(Refusal::Stranger));
    let asked = placed()?.record;
    let mut left: VecDeque<Listed> = keys.into();
    while !left.is_empty() {
        let begun = Instant::now();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(listed) = left.pop_front()
        {
            give_way(left.len()).await;
            let key = StorageKey::new(partition, bucket, &listed.key);
            let ours = node.store.print(&key).inspect_err(|_unreadable| comparison.leave_out(&key));
            if ours.is_ok_and(|print| print != listed.print) {
                bytes += listed.bytes;
                batch.push(listed);
            }
        }
        if batch.is_empty() {
            continue;
        }
        let call = |listed: &Listed| ReplicaCall {
            bucket,
            key: listed.key.clone(),
            micros_left: u64::try_from(DEADLINE.as_micros()).unwrap_or(u64::MAX),
            request: listed.request(asked.epoch),
        };
        let calls = Calls(batch.iter().map(call).collect());
        let replies = peer_calls.replica(context(DEADLINE), calls, layout::word(node, asked.epoch)).await?.replies;
        if replies.iter().all(|reply| *reply == ReplicaReply::Refused(Refusal::Overloaded)) {
            return Err(PullError::Refused(Refusal::Overloaded));
        }
        let mut last = None;
        for (place, (listed, reply)) in batch.into_iter().zip(replies).enumerate() {
            give_way(place).await;
            if reply == ReplicaReply::Refused(Refusal::Overloaded) {
                // It did not fit into the answer.
                left.push_back(listed);
                continue;
            }
            let key = StorageKey::new(partition, bucket, &listed.key);
            let ours = node.store.accepted(&key).map_err(|error| PullError::RefusedHere(error.refusal()))?;
            let accepted = ours.map_or(Ballot::ZERO, |accepted| accepted.ballot);
            let fetched = Fetched { reply, accepted, asked, now: placed()?.record };
            if fetched.has_moved() {
                // The rest would be left out too.
                left.clear();
            }
            if let Some(request) = comparison.take(&key, fetched) {
                let served = replica::apply(node, bucket, &listed.key, &request, true);
                if let ReplicaReply::Refused(refusal) = served.reply {
                    return Err(PullError::RefusedHere(refusal));
                }
                // Nothing waits for the disk if what the peer has is older.
                last = last.max(served.after.inspect(|_| count_taken(node, peer, partition, listed.bytes)));
            }
            left.extend(listed.rest());
        }
        if let Some(seq) = last {
            node.store.after(seq).await.map_err(|error| PullError::RefusedHere(error.refusal()))?;
        }
        sleep(begun.elapsed() * REST).await;
    }
    Ok(())
}

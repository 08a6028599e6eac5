//! Removing the records of deleted keys: the driver of `quorate_node::purged`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream;
use quorate_anti_entropy::Part;
use quorate_node::purged::{Purge, Purging, Retired, ends_chains, to_end};
use quorate_node::request::check_key;
use quorate_node::undecided::FINISH_MICROS;
use quorate_node::{Request, StorageKey};
use quorate_protocol::bucket::BucketProperties;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, KeyRecord};
use quorate_ring::{NodeId, PartitionId, PreferenceList};
use quorate_rpc::hello::Class;
use quorate_rpc::peer::{DeletedKeys, Parts};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use crate::coordinator::{self, Key};
use crate::finisher::AT_ONCE_MAX;
use crate::node::Node;
use crate::peers::{Connection, context, dial};
use crate::pull::{DEADLINE, PullError, REST};
use crate::store::{Deleted, PageLimit};

/// Keys that are asked about in one message.
const PAGE: PageLimit = PageLimit { count: 512, bytes: 1 << 20 };

/// Removes the records of deleted keys that all their home replicas have seen deleted, and of those whose values have
/// expired if `looks_for_expired`. What is left at `until` is for the next time.
pub(crate) async fn purge(node: &Arc<Node>, looks_for_expired: bool, until: Instant) -> Result<(), PullError> {
    let mut connections = BTreeMap::new();
    for bucket in node.placement.buckets() {
        for partition in node.placement.partitions() {
            let to_go = node.store.with_trees(|trees| trees.to_go(bucket.id, partition));
            let is_worth_it = to_go.deleted > 0 || (looks_for_expired && to_go.expiring > 0);
            if is_worth_it && Instant::now() < until {
                purge_partition(node, &bucket, partition, &mut connections).await?;
            }
        }
    }
    Ok(())
}

async fn purge_partition(
    node: &Arc<Node>,
    bucket: &BucketProperties,
    partition: PartitionId,
    connections: &mut BTreeMap<NodeId, Connection>,
) -> Result<(), PullError> {
    let Some(place) = node.placement.place_partition(bucket, partition) else { return Ok(()) };
    let is_whole = node.peers.down(&place.homes).is_empty();
    if !node.placement.may_purge(bucket, partition)
        || !(is_whole || differs(node, (bucket.id, partition), &place.homes, connections).await?)
    {
        return Ok(());
    }
    let mut after: Option<Bytes> = None;
    loop {
        let begun = Instant::now();
        let (reading, from, of) = (Arc::clone(node), after.take(), (bucket.id, partition));
        let now_ms = node.clock.earliest_ms();
        let list = move || reading.store.list_to_go(of, now_ms, from.as_deref(), PAGE);
        let Ok(page) = tokio::task::spawn_blocking(list).await else { return Ok(()) };
        let page = page.map_err(|error| PullError::RefusedHere(error.refusal()))?;
        after = page.entries.last().map(|(key, _)| key.clone());
        let deleted = end_chains(node, bucket, &place.homes, page.entries).await;
        let seen = seen_by_all(node, bucket.id, &place.homes, deleted, connections).await?;
        let keys: Vec<(StorageKey, Purge)> =
            seen.into_iter().map(|(key, purge)| (StorageKey::new(partition, bucket.id, &key), purge)).collect();
        let purged = {
            // A newer layout waits until this is done.
            let _acting = node.placement.map();
            if !node.placement.may_purge(bucket, partition) {
                return Ok(());
            }
            node.store.purge(&keys, now_ms).map_err(|error| PullError::RefusedHere(error.refusal()))?
        };
        node.metrics.keys_purged.inc_by(purged);
        sleep(begun.elapsed() * REST).await;
        if !page.more {
            return Ok(());
        }
    }
}

/// Ends the chains of deleted keys that can end now, if that is up to this node. Returns the keys of which nothing is
/// left.
async fn end_chains(
    node: &Arc<Node>,
    bucket: &BucketProperties,
    homes: &PreferenceList,
    records: Vec<(Bytes, KeyRecord)>,
) -> Vec<Deleted> {
    let (now_ms, options) = (node.clock.earliest_ms(), node.options);
    let is_up_to_me = ends_chains(homes, &node.peers.down(homes), node.me());
    let to_end = |(key, record): &(Bytes, KeyRecord)| Some((key.clone(), to_end(record, now_ms, options)?));
    let ends: Vec<(Bytes, u64)> = records.iter().filter(|_| is_up_to_me).filter_map(to_end).collect();
    let end = |(key, before_ms)| async move {
        let Ok(bucket) = node.bucket(bucket.id) else { return };
        let deadline = node.clock.tick().after(FINISH_MICROS);
        // One that cannot end now is looked at again later.
        let _ = coordinator::state(node, Request::end(Key::new(node, bucket, key), deadline, before_ms)).await;
    };
    stream::iter(ends).for_each_concurrent(AT_ONCE_MAX, end).await;
    records.into_iter().filter_map(|(key, record)| Some((key, record.deleted(now_ms, options)?))).collect()
}

/// Whether a home that is up holds something else in a partition. While another one is away a key can be purged only if
/// it was purged elsewhere, and then they differ.
async fn differs(
    node: &Node,
    (bucket, partition): (BucketId, PartitionId),
    homes: &PreferenceList,
    connections: &mut BTreeMap<NodeId, Connection>,
) -> Result<bool, PullError> {
    let (whole, down) = (Part::whole(bucket, partition), node.peers.down(homes));
    for home in homes.iter().filter(|home| *home != node.me() && !down.contains(home)) {
        let calls = &connect(node, home, connections).await?.calls;
        let theirs = calls.sums(context(DEADLINE), Parts(vec![whole])).await?;
        if theirs.first().copied().flatten() != node.store.with_trees(|trees| trees.sum(whole, &[])) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Those of the keys that all home replicas have seen deleted.
async fn seen_by_all(
    node: &Node,
    bucket: BucketId,
    homes: &PreferenceList,
    deleted: Vec<Deleted>,
    connections: &mut BTreeMap<NodeId, Connection>,
) -> Result<Vec<(Bytes, Purge)>, PullError> {
    let (me, down) = (node.me(), node.peers.down(homes));
    let begin = |(key, deleted)| (key, Purging::begin(deleted, homes, me, node.options));
    let mut purging: Vec<(Bytes, Purging)> = deleted.into_iter().map(begin).collect();
    let up = || homes.iter().filter(|home| !down.contains(home));
    for home in (0..Purging::ROUNDS).flat_map(|_| up()) {
        let open: Vec<_> = purging.iter_mut().filter(|(_, purging)| purging.missing().contains(&home)).collect();
        if open.is_empty() {
            continue;
        }
        let keys = open.iter().map(|(key, purging)| (key.clone(), purging.deleted().clone())).collect();
        let answers = if home == me {
            retire(node, bucket, keys).await.map_err(PullError::RefusedHere)?
        } else {
            let calls = &connect(node, home, connections).await?.calls;
            calls.retire(context(DEADLINE), bucket, DeletedKeys(keys)).await?.map_err(PullError::Refused)?
        };
        for ((_, purging), answer) in open.into_iter().zip(answers) {
            purging.hear(home, answer);
        }
    }
    purging.retain(|(_, purging)| purging.is_seen_by_all());
    Ok(purging.into_iter().map(|(key, purging)| (key, purging.into_purge())).collect())
}

async fn connect<'a>(
    node: &Node,
    peer: NodeId,
    connections: &'a mut BTreeMap<NodeId, Connection>,
) -> Result<&'a Connection, PullError> {
    Ok(match connections.entry(peer) {
        Entry::Occupied(connection) => connection.into_mut(),
        Entry::Vacant(place) => {
            let peer = node.peers.peer(peer).ok_or(PullError::Unreachable)?;
            place.insert(
                dial(node, peer.node, &peer.address, Class::Bulk).await.map_err(|_trouble| PullError::Unreachable)?,
            )
        }
    })
}

/// What this node knows of keys that were deleted. The answer is durable.
pub(crate) async fn retire(node: &Node, bucket: BucketId, keys: Vec<Deleted>) -> Result<Vec<Retired>, Refusal> {
    node.refusal().map_or(Ok(()), Err)?;
    let properties = node.placement.bucket(bucket).ok_or(Refusal::UnknownBucket)?;
    let (mut answers, mut last, now_ms) = (Vec::with_capacity(keys.len()), None, node.clock.earliest_ms());
    for (key, deleted) in &keys {
        // Many reads of the store in a row would hold up the thread for everybody else.
        consume_budget().await;
        check_key(key).map_err(|_too_long| Refusal::Malformed)?;
        // A newer layout waits until this is done.
        let _acting = node.placement.map();
        let partition = node.placement.partition(key);
        if !node.placement.may_purge(&properties, partition) {
            return Err(Refusal::Stranger);
        }
        let is_known = node.vouching.is_accepted_by(&node.placement.place(&properties, key).homes, node.me());
        let key = StorageKey::new(partition, bucket, key);
        let (retired, after) = node.store.retire(&key, (deleted, now_ms), is_known).map_err(|error| error.refusal())?;
        answers.push(retired);
        last = last.max(after);
    }
    if let Some(seq) = last {
        node.store.after(seq).await.map_err(|error| error.refusal())?;
    }
    Ok(answers)
}

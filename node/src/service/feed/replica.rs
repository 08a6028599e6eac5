//! The followed replica's part in a page of the feed: it names the keys to read, and what it holds of each.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt, stream};
use quorate_protocol::api::feed::{LogPosition, PartitionProgress};
use quorate_protocol::bounded::at_most;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, Context, Defect, KeyRecord};
use quorate_ring::{NodeId, SLOTS};
use serde::{Deserialize, Serialize};

use crate::env::{Disk, PageLimit, Walk};
use crate::replica::change_log::BucketLogs;
use crate::replica::loading::load;
use crate::replica::write_queue::WriteSeq;
use crate::task::{AT_ONCE_MAX, lock};
use crate::{Env, Node};

/// An answer takes no further partition after so many bytes.
const BYTES_MAX: usize = 1 << 20;

/// The partitions in which a consumer follows one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesRequest {
    /// The bucket.
    pub keyspace: BucketId,
    /// The id of its feed.
    pub feed: u64,
    /// Only keys that begin so.
    pub prefix: Bytes,
    /// A partition without positions needs no listing.
    pub from_now: bool,
    /// The answer takes no further partition after so many keys.
    pub keys_max: u32,
    /// How far the consumer is.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub partitions: Vec<PartitionProgress>,
}

/// A key to read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedKey {
    /// The key.
    pub key: Bytes,
    /// What the replica has seen of it. The read must cover that.
    pub seen: Context,
    /// About how many bytes its values take.
    pub bytes: usize,
    /// Its entry, if it is from the log.
    pub position: Option<LogPosition>,
}

/// The next keys of one partition: from its log, or during a listing from its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedKeys {
    /// The keys.
    pub keys: Vec<ChangedKey>,
    /// Whether more follow.
    pub more: bool,
    /// The consumer's position once it has them. None if the log does not reach back to the one that it has.
    pub end: Option<LogPosition>,
    /// Its new positions in the logs of other replicas, once it has them all.
    pub checkpoints: Vec<(NodeId, LogPosition)>,
}

impl ChangedKey {
    fn new(key: &[u8], KeyRecord { eventual, .. }: &KeyRecord, position: Option<LogPosition>) -> Self {
        let bytes = key.len() + eventual.bytes().max(eventual.collection_bytes().min(VALUE_BYTES_MAX));
        Self { key: Bytes::copy_from_slice(key), seen: eventual.context().clone(), bytes, position }
    }
}

impl ChangedKeys {
    pub(crate) fn bytes(&self) -> usize {
        self.keys.iter().map(|it| size_of_val(it) + it.key.len() + it.seen.bytes()).sum()
    }
}

/// Whether this node reaches a majority of some replicas.
pub(super) fn reaches_majority(node: &Node<impl Env>, placed: &Placed) -> bool {
    Needed::majority(&placed.homes).is_met(&placed.homes, |replica| node.is_up(replica))
}

/// Answers for the first partitions, as far as they fit.
pub(crate) async fn answer(
    node: &Node<impl Env>,
    mut request: ChangesRequest,
) -> Result<Vec<Result<ChangedKeys, Refusal>>, Refusal> {
    node.serves()?;
    let (logs, partitions) =
        (node.storage.logs.of(request.keyspace, request.feed)?, std::mem::take(&mut request.partitions));
    logs.write_learnt(node, partitions.iter().map(|it| it.partition).collect()).await;
    let mut all = stream::iter(partitions).map(|it| of_partition(node, &logs, &request, it)).buffered(AT_ONCE_MAX);
    let (mut answers, mut keys, mut bytes) = (Vec::new(), 0, 0);
    while keys < request.keys_max as usize
        && bytes < BYTES_MAX
        && let Some(answer) = all.next().await
    {
        answer.iter().for_each(|it| (keys, bytes) = (keys + it.keys.len(), bytes + it.bytes()));
        answers.push(answer);
    }
    // Otherwise writes may have gone unlogged meanwhile.
    node.storage.logs.of(request.keyspace, request.feed).map(|_| answers)
}

async fn of_partition(
    node: &Node<impl Env>,
    logs: &BucketLogs,
    request: &ChangesRequest,
    progress: PartitionProgress,
) -> Result<ChangedKeys, Refusal> {
    let (layout, part) = (node.layout(), (logs.keyspace, progress.partition));
    let placed = layout.of_part(part).filter(|it| it.is_intact(node.me())).ok_or(Refusal::Stranger)?;
    // Its log may lack the writes of the others for long.
    if !reaches_majority(node, placed) && !node.options().has(Defect::CutOffReplicaFollowed) {
        return Err(Refusal::Expired);
    }
    let (head, from) = (logs.open(node, progress.partition).await?, progress.at(node.me()));
    let count = (request.keys_max as usize).div_ceil(AT_ONCE_MAX);
    let answer = match from {
        Some(from) if progress.listing.is_none() => {
            logged(node, logs, (&progress, placed), (from, count), &request.prefix).await?
        }
        None if request.from_now => ChangedKeys { more: true, end: Some(head), ..ChangedKeys::default() },
        _ => {
            // A walk shows only what is durable.
            node.disk.durable(WriteSeq(head.write)).await?;
            let (prefix, after) = (request.prefix.clone(), progress.listing);
            let walk = Walk { prefix, after, ..Walk::over(part, PageLimit { count, bytes: BYTES_MAX / 4 }) };
            let pick = |key: &[u8], record| {
                let listed @ ChangedKey { bytes, .. } = ChangedKey::new(key, &record, None);
                Some((listed, bytes))
            };
            let page = node.disk.walk(walk, pick).await?;
            ChangedKeys { keys: page.entries, more: page.more, end: from.or(Some(head)), checkpoints: Vec::new() }
        }
    };
    // Otherwise the part may have been wiped meanwhile.
    let is_same = node.layout().of_part(part).is_some_and(|now| now.since == placed.since);
    if is_same { Ok(answer) } else { Err(Refusal::OtherEpoch { here: node.epoch() }) }
}

/// The keys of the next entries. New checkpoints come only with the end of the log and with the unfinished keys: a peer
/// may have logged a learnt state that this replica has only accepted.
async fn logged(
    node: &Node<impl Env>,
    logs: &BucketLogs,
    (progress, placed): (&PartitionProgress, &Placed),
    (from, count): (LogPosition, usize),
    prefix: &[u8],
) -> Result<ChangedKeys, Refusal> {
    let (partition, mut checkpoints) = (progress.partition, Vec::new());
    for (peer, it) in lock(&logs.part(partition).checkpoints).iter() {
        checkpoints.extend(
            (it.since == placed.since && Some(it.position) > progress.at(*peer)).then_some((*peer, it.position)),
        );
    }
    if checkpoints.is_empty() && logs.head(partition) == from {
        return Ok(ChangedKeys { end: Some(from), ..ChangedKeys::default() });
    }
    let Some(tail) = logs.read(node, (partition, from), 4 * count, !checkpoints.is_empty()).await? else {
        return Ok(ChangedKeys::default());
    };
    checkpoints.retain(|_| tail.unfinished.is_some());
    let unfinished = tail.unfinished.filter(|_| !node.options().has(Defect::UnfinishedNotFed)).unwrap_or_default();
    let mut names = Vec::from_iter(tail.entries.into_iter().map(|(position, key)| (key, Some(position))));
    names.extend(unfinished.into_iter().map(|key| (key, None)));
    let (mut keys, mut distinct) = (Vec::new(), BTreeSet::new());
    names.retain(|(name, _)| name.starts_with(prefix) && distinct.insert(name.clone()));
    for (name, position) in names {
        let key = node.locate(logs.keyspace, &name);
        load(node, &key).await;
        keys.push(ChangedKey::new(
            &name,
            &node.with_record(&key, |records, store| records.durable(store, &key))?,
            position,
        ));
    }
    Ok(ChangedKeys { keys, more: tail.more, end: Some(tail.end), checkpoints })
}

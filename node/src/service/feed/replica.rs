//! The replica's side of a feed page: the replica names the keys to read, and what it holds of each key.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt, stream};
use quorate_protocol::api::feed::{LogPosition, PartitionProgress};
use quorate_protocol::bounded::at_most;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::transaction::receipt::is_receipt;
use quorate_protocol::{BucketId, Context, Defect, KeyRecord};
use quorate_ring::{NodeId, PartitionId, SLOTS};
use serde::{Deserialize, Serialize};

use super::witness::{self, Answer};
use crate::env::{Disk, PageLimit, Walk};
use crate::replica::change_log::{BucketLogs, expiry, shows_learnt};
use crate::replica::loading::load;
use crate::replica::write_queue::WriteSeq;
use crate::task::{AT_ONCE_MAX, lock};
use crate::{Env, Node};

/// The size in bytes after which no further partition is added to an answer.
const BYTES_MAX: usize = 1 << 20;

/// The partitions in which a consumer follows one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesRequest {
    /// The bucket.
    pub keyspace: BucketId,
    /// The id of the bucket's feed.
    pub feed: u64,
    /// Selects only keys with this prefix.
    pub prefix: Bytes,
    /// A partition without positions needs no listing.
    pub from_now: bool,
    /// The number of keys after which no further partition is added to the answer.
    pub keys_max: u32,
    /// The consumer's progress in each partition.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub partitions: Vec<PartitionProgress>,
}

/// A key to read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedKey {
    /// The key.
    pub key: Bytes,
    /// The context that the replica has seen of the key. The read must cover this context.
    pub seen: Context,
    /// The approximate size of the key's values, in bytes.
    pub bytes: usize,
    /// The position of the key's log entry, if the key comes from the log.
    pub position: Option<LogPosition>,
}

/// The next keys of one partition: from the partition's change log, or during a listing from its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedKeys {
    /// The keys.
    pub keys: Vec<ChangedKey>,
    /// Whether more keys follow, or may follow.
    pub more: bool,
    /// The consumer's position once the consumer has these keys. `None` if the log does not reach back to the
    /// consumer's current position.
    pub end: Option<LogPosition>,
    /// The consumer's new positions in the logs of other replicas, once the consumer has all the keys. A listing has no
    /// other positions.
    pub checkpoints: Vec<(NodeId, LogPosition)>,
}

impl ChangesRequest {
    /// Returns a copy of this request for other partitions.
    pub(super) fn about(&self, partitions: Vec<PartitionProgress>) -> Self {
        Self { prefix: self.prefix.clone(), partitions, ..*self }
    }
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

/// Whether a replica that reaches no majority must not be followed.
pub(super) fn needs_majority(node: &Node<impl Env>) -> bool {
    !node.options().has(Defect::CutOffReplicaFollowed)
}

/// Answers as the replica that a consumer follows: for the first partitions, as far as they fit.
pub(crate) async fn answer(node: &Node<impl Env>, request: ChangesRequest) -> Result<Vec<Answer>, Refusal> {
    answer_as(node, request, true).await
}

/// Answers a request for changes as a [`witness`]. An unfinished key comes without a position, even if the log names
/// the key too.
pub(crate) async fn testify(node: &Node<impl Env>, request: ChangesRequest) -> Result<Vec<Answer>, Refusal> {
    answer_as(node, request, false).await
}

async fn answer_as(node: &Node<impl Env>, request: ChangesRequest, is_followed: bool) -> Result<Vec<Answer>, Refusal> {
    node.serves()?;
    let (logs, request) = (&*node.storage.logs.of(request.keyspace, request.feed)?, &request);
    logs.write_learnt(node, request.partitions.iter().map(|it| it.partition).collect()).await;
    let one = |index: usize| async move {
        let progress = &request.partitions[index];
        let is_intact =
            node.layout().of_part((logs.keyspace, progress.partition)).is_some_and(|it| it.is_intact(node.me()));
        let (expired_ms, more) = if is_intact { logs.log_expired(node, progress.partition).await } else { (0, false) };
        let answer = of_partition(node, (logs, request), progress, is_followed, expired_ms).await;
        (answer.map(|it| ChangedKeys { more: it.more || (more && progress.is_following()), ..it }), expired_ms)
    };
    let mut all = stream::iter(0..request.partitions.len()).map(one).buffered(AT_ONCE_MAX);
    let (mut answers, mut expired_ms, mut keys, mut bytes) = (Vec::new(), Vec::new(), 0, 0);
    while keys < request.keys_max as usize
        && bytes < BYTES_MAX
        && let Some((answer, ms)) = all.next().await
    {
        answer.iter().for_each(|it| (keys, bytes) = (keys + it.keys.len(), bytes + it.bytes()));
        answers.push(answer);
        expired_ms.push(ms);
    }
    drop(all);
    if is_followed && has_witnesses(node) {
        Box::pin(witness::complete(node, (logs, request), &mut answers, &expired_ms)).await;
    }
    // Otherwise writes may have gone unlogged meanwhile.
    node.storage.logs.of(request.keyspace, request.feed).map(|_| answers)
}

/// Whether the followed replica asks witnesses.
pub(super) fn has_witnesses(node: &Node<impl Env>) -> bool {
    !node.options().has(Defect::NoWitness)
}

/// A key's record as of the last sync.
pub(super) async fn durable(node: &Node<impl Env>, logs: &BucketLogs, name: &[u8]) -> Result<KeyRecord, Refusal> {
    let key = node.locate(logs.keyspace, name);
    load(node, &key).await;
    node.with_record(&key, |records, store| records.durable(store, &key))
}

/// The next keys of one partition. The replica has logged its expired keys up to `expired_ms`.
pub(super) async fn of_partition(
    node: &Node<impl Env>,
    (logs, request): (&BucketLogs, &ChangesRequest),
    progress: &PartitionProgress,
    is_followed: bool,
    expired_ms: u64,
) -> Answer {
    let (layout, part) = (node.layout(), (logs.keyspace, progress.partition));
    let placed = layout.of_part(part).filter(|it| it.is_intact(node.me())).ok_or(Refusal::Stranger)?;
    // A replica that reaches no majority may lack the writes of the others in its log for a long time.
    if is_followed && !reaches_majority(node, placed) && needs_majority(node) {
        return Err(Refusal::Expired);
    }
    let (head, from) = (logs.open(node, progress.partition).await?, progress.at(node.me()));
    let count = (request.keys_max as usize).div_ceil(AT_ONCE_MAX);
    let answer = match from {
        Some(from) if progress.listing.is_none() => {
            // A checkpoint may lie beyond a peer's entry for an expiry.
            let passes_checkpoints = is_followed && expiry::is_abreast_of_peers(node, expired_ms);
            let checkpoints = if passes_checkpoints { checkpoints(logs, progress, placed) } else { Vec::new() };
            logged(node, (logs, progress.partition), (from, count), &request.prefix, (checkpoints, is_followed)).await?
        }
        None if request.from_now => ChangedKeys { more: true, end: Some(head), ..ChangedKeys::default() },
        _ => {
            // A walk shows only what is durable.
            node.disk.durable(WriteSeq(head.write)).await?;
            let (prefix, after) = (request.prefix.clone(), progress.listing.clone());
            let walk = Walk { prefix, after, ..Walk::over(part, PageLimit { count, bytes: BYTES_MAX / 4 }) };
            let pick = |key: &[u8], record| {
                let listed @ ChangedKey { bytes, .. } = ChangedKey::new(key, &record, None);
                (!is_receipt(key)).then_some((listed, bytes))
            };
            let page = node.disk.walk(walk, pick).await?;
            ChangedKeys { keys: page.entries, more: page.more, end: from.or(Some(head)), checkpoints: Vec::new() }
        }
    };
    // Otherwise the part may have been wiped meanwhile.
    let is_same = node.layout().of_part(part).is_some_and(|now| now.since == placed.since);
    if is_same { Ok(answer) } else { Err(Refusal::OtherEpoch { here: node.epoch() }) }
}

/// The positions in the logs of peers that the consumer gets with the end of this replica's log.
pub(super) fn checkpoints(
    logs: &BucketLogs,
    progress: &PartitionProgress,
    placed: &Placed,
) -> Vec<(NodeId, LogPosition)> {
    let all = lock(&logs.part(progress.partition).checkpoints);
    let new = all.iter().filter(|(peer, it)| it.since == placed.since && Some(it.position) > progress.at(**peer));
    new.map(|(peer, it)| (*peer, it.position)).collect()
}

/// The keys of the next entries. The end of the log comes with the unfinished keys: one may hide an acknowledged write,
/// which a peer may have logged. So `checkpoints` count only then.
async fn logged(
    node: &Node<impl Env>,
    (logs, partition): (&BucketLogs, PartitionId),
    (from, count): (LogPosition, usize),
    prefix: &[u8],
    (mut checkpoints, is_followed): (Vec<(NodeId, LogPosition)>, bool),
) -> Answer {
    if logs.part(partition).is_finished() && logs.head(partition) == from {
        return Ok(ChangedKeys { end: Some(from), checkpoints, ..ChangedKeys::default() });
    }
    let Some(tail) = logs.read(node, (partition, from), 4 * count).await? else {
        return Ok(ChangedKeys::default());
    };
    let more = tail.unfinished.is_none();
    if more && tail.entries.is_empty() {
        // Too many keys are unfinished.
        return Err(Refusal::Overloaded);
    }
    checkpoints.retain(|_| !more);
    let feeds_unfinished = !node.options().has(Defect::UnfinishedNotFed) && shows_learnt(node.options());
    let unfinished = tail.unfinished.filter(|_| feeds_unfinished).unwrap_or_default();
    let mut names = Vec::from_iter(tail.entries.into_iter().map(|(position, key)| (key, Some(position))));
    names.extend(unfinished.into_iter().map(|key| (key, None)));
    let (mut keys, mut distinct) = (Vec::new(), BTreeSet::new());
    names.retain(|(name, position)| {
        name.starts_with(prefix)
            && !is_receipt(name)
            && distinct.insert((name.clone(), is_followed || position.is_some()))
    });
    for (name, position) in names {
        let record = durable(node, logs, &name).await?;
        // After a later write, the record no longer tells what the key was hiding.
        if position.is_some() || record.may_hide_write(node.options()) || logs.head(partition) != tail.end {
            keys.push(ChangedKey::new(&name, &record, position));
        }
    }
    Ok(ChangedKeys { keys, more, end: Some(tail.end), checkpoints })
}

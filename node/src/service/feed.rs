//! Change feed: any node builds a consumer's next page, from the change logs of the replicas and from reads.
//!
//! The consumer's *cursor* has, for each partition, its *positions* in the change logs of the replicas. A *reset* tells
//! the consumer that changes were missed, and is followed by a *listing* of the partition's keys. A *witness* is a
//! further replica, which is asked for the writes that the followed replica has missed.
//!
//! **Promise.** A consumer gets the last state of every key that has changed since its cursor, at least once. Each
//! state is that of a read at `quorum`, so no key goes back. A gap is announced by a reset. A page is up to date
//! only if the consumer then has every write that was acknowledged at `quorum` or above before the page began.
//!
//! **Rules**, for each partition.
//! - Follow one intact [`replica`] in whose log the consumer has a position. *Upon a failure*: try the next one.
//! - In a large cluster, ask no further in a partition that is [`quiet`].
//! - Read each key that the replica names. The read must see at least what that replica holds of the key. The position
//!   moves only past keys that were read.
//! - *Upon the end of the replica's log*: the replica adds the keys that [`witness`]es have and it lacks. Take its
//!   checkpoints (how far it holds its peers' logs) as positions in the logs of the other replicas.
//! - *Upon no usable position*: drop all positions. The next page announces a reset, and starts at the end of a
//!   replica's log. The page lists the keys of that replica and of its witnesses. If too few witnesses answer, the page
//!   adds the keys of a scan at `quorum`.
//! - *Upon a [`rollback`]*: drop all positions.
//!
//! A reset always follows a page without positions. So a consumer that repeats a page never continues a listing whose
//! marks a later reset has replaced.

pub(crate) mod quiet;
pub mod replica;
pub(crate) mod rollback;
pub mod witness;

use std::collections::BTreeMap;
use std::pin::pin;

use bytes::Bytes;
use futures::future::{Either, join_all, select};
use futures::{StreamExt, stream};
use quorate_protocol::api::failure::{Failure, Reason, ReplicaReport, ReplicaStatus};
use quorate_protocol::api::feed::{
    FeedItem, FeedReply, FeedRequest, Freshness, PAGE_KEYS, PartitionProgress, Progress, Stall,
};
use quorate_protocol::api::message::ReadReply;
use quorate_protocol::api::range::Range;
use quorate_protocol::limits::STATE_BYTES_MAX;
use quorate_protocol::membership::layout::{Layout, Placed};
use quorate_protocol::notes::Mark;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, Context, Defect, Level, Tick};
use quorate_ring::{NodeId, PartitionId, REPLICAS_MAX};

use self::replica::{ChangedKey, ChangedKeys, ChangesRequest, has_witnesses, reaches_majority};
use super::{deadline, keyspace, read, scan};
use crate::admission::in_flight::{admit_weak, reserve};
use crate::env::Event;
use crate::message::{NoAnswer, RangeRequest, TaskRequest, TaskResponse};
use crate::reconfiguration::layout::tell;
use crate::service::scan::held::Wanted;
use crate::task::AT_ONCE_MAX;
use crate::{Env, Node};

/// The size in bytes beyond which no further key is added to a page.
const PAGE_BYTES: usize = 2 << 20;

/// The size assumed for a key whose size the followed replica does not know.
const UNKNOWN_BYTES: usize = 32 << 10;

/// Keys that a page reads at a time.
const READS_MAX: usize = 256;

/// The number of failures in a row after which a partition is reset, if the consumer has too few positions.
const FAILURES_MAX: u8 = 100;

/// The state of one partition while a page of the feed is built.
struct Partition {
    progress: PartitionProgress,
    /// The followed replica and its answer.
    next: Option<(NodeId, ChangedKeys)>,
    /// The contents of the first keys in the replica's answer.
    found: Vec<FeedItem>,
    stall: Option<(Option<Bytes>, Failure)>,
}

/// Builds the next page, and says how fresh the consumer is after it. None if the bucket has no feed.
///
/// # Errors
/// The request is refused, or this node reaches the majority of no partition.
pub async fn page(
    node: &Node<impl Env>,
    request: FeedRequest,
    freshness: &Freshness,
) -> Result<Option<(FeedReply, Freshness)>, Failure> {
    let (begun, begun_ms, _permit) = (node.now(), node.now_ms(), admit_weak(node)?);
    let is_dated = has_witnesses(node);
    node.serves()?;
    let FeedRequest { bucket, prefix, progress, from_now, keys_max, micros_left } = request;
    Range { prefix: prefix.clone(), ..Range::default() }.check()?;
    if node.layout().feed(bucket).is_none_or(|feed| ![0, feed.id].contains(&progress.feed)) {
        // The consumer may know a newer layout.
        tell(node).await;
    }
    let (keyspace, layout) = (keyspace(node, bucket)?, node.layout());
    let Some(feed) = layout.feed(bucket).map(|feed| feed.id) else { return Ok(None) };
    let time = deadline(node, begun, micros_left).since(begun);
    let keys_max = keys_max.clamp(1, PAGE_KEYS);
    let ask = ChangesRequest { keyspace, feed, prefix, from_now, keys_max, partitions: Vec::new() };
    let continues = progress.feed == feed;
    let mut all = Vec::from_iter(progress.partitions.iter().cloned().map(|mut it| {
        it.positions.retain(|_| continues);
        Partition { progress: it, next: None, found: Vec::new(), stall: None }
    }));
    ask_replicas(node, &layout, &ask, &mut all, begun.after(time / 2)).await?;
    let needs_scan = |it: &&mut Partition| !from_now && !it.progress.is_following() && !it.lists_all(&layout, keyspace);
    let listings = Vec::from_iter(all.iter_mut().filter(needs_scan));
    let mut scans = Vec::new();
    listings.into_iter().for_each(|it| scans.push(it.add_scanned(node, &ask, begun.after(time / 4 * 3))));
    join_all(scans).await;
    read_keys(node, &ask, &mut all, begun.after(time / 8 * 7)).await?;
    let stall = all.iter().find_map(|it| {
        let (key, failure) = it.stall.clone()?;
        Some(Stall { coordinator: node.me(), partition: it.progress.partition, key, failure })
    });
    if let Some(stall) = stall.as_ref().filter(|_| from_now) {
        return Err(stall.failure.clone());
    }
    let known = if continues { &progress.directories[..] } else { &[] };
    let directories = rollback::check(node, known, time / 16).await.unwrap_or_else(|| {
        all.iter_mut().for_each(|it| (it.progress.positions, it.progress.listing, it.next) = Default::default());
        rollback::directories(node)
    });
    // Partitions that got no turn come first in the next page.
    all.sort_by_key(|it| it.stall.is_some() || !it.found.is_empty());
    let (mut events, mut behind) = (Vec::new(), Vec::new());
    all.iter_mut()
        .for_each(|it| behind.extend((!it.advance(node, from_now, &mut events)).then_some(it.progress.partition)));
    let (is_up_to_date, freshness) =
        (behind.is_empty(), freshness.after(if is_dated { begun_ms } else { 0 }, behind.into_iter()));
    freshness
        .behind_ms()
        .inspect(|ms| _ = node.storage.logs.with_bucket(keyspace, |logs| logs.note_lag(node.now(), *ms)));
    let next = Progress { feed, partitions: all.into_iter().map(|it| it.progress).collect(), directories };
    let progress = if events.is_empty() && is_idle(&progress, &next) { progress } else { next };
    Ok(Some((FeedReply { events, progress, is_up_to_date, stall }, freshness)))
}

/// Whether a page without events may keep its cursor, although the members have written other data.
fn is_idle(before: &Progress, after: &Progress) -> bool {
    let runs = |it: &Progress| BTreeMap::from_iter(it.directories.iter().map(|(member, seen)| (*member, seen.run)));
    (before.feed, &before.partitions) == (after.feed, &after.partitions) && runs(before) == runs(after)
}

/// Chooses a replica for each partition, and asks it for the next keys.
async fn ask_replicas(
    node: &Node<impl Env>,
    layout: &Layout,
    ask: &ChangesRequest,
    all: &mut [Partition],
    until: Tick,
) -> Result<(), Failure> {
    let mut by_replica = BTreeMap::<NodeId, Vec<usize>>::new();
    let mut order = Vec::from_iter(0..all.len());
    order.sort_by_key(|index| all[*index].progress.listing.is_none());
    let mut listings = 0;
    for index in order {
        let it = &mut all[index];
        let placed = layout.of_part((ask.keyspace, it.progress.partition)).ok_or(Refusal::UnknownBucket)?;
        if let Some(replica) = it.choose(node, placed) {
            let lists = !ask.from_now && !it.progress.is_following();
            listings += usize::from(lists);
            if !lists || listings <= AT_ONCE_MAX {
                by_replica.entry(replica).or_default().push(index);
            }
        }
    }
    if let Some((_, failure)) = all.first().and_then(|it| it.stall.clone())
        && all.iter().all(|it| it.stall.is_some())
    {
        return Err(failure);
    }
    let following = by_replica.values().flatten().map(|index| &all[*index].progress).filter(|it| it.is_following());
    let following = Vec::from_iter(following);
    let quiet =
        Box::pin(quiet::find(node, (layout, ask), &following, node.now().after(until.since(node.now()) / 4))).await;
    for (replica, indexes) in &mut by_replica {
        for index in Vec::from_iter(indexes.extract_if(.., |index| quiet.contains(&all[*index].progress.partition))) {
            let nothing = ChangedKeys { end: all[index].progress.at(*replica), ..ChangedKeys::default() };
            all[index].hear(node, *replica, Ok(nothing));
        }
    }
    by_replica.retain(|_, indexes| !indexes.is_empty());
    let (keys_max, mut asked) = (ask.keys_max.div_ceil(by_replica.len().max(1) as u32), Vec::new());
    for (replica, indexes) in &mut by_replica {
        indexes.sort_unstable();
        let partitions = indexes.iter().map(|index| all[*index].progress.clone()).collect();
        asked.push(ask_one(node, *replica, ChangesRequest { keys_max, ..ask.about(partitions) }, until));
    }
    for (answers, (replica, indexes)) in join_all(asked).await.into_iter().zip(by_replica) {
        let answers = match answers {
            Ok(answers) => answers.into_iter().map(|it| it.map_err(ReplicaStatus::Refused)).collect(),
            Err(status) => vec![Err(status); indexes.len()],
        };
        indexes.into_iter().zip(answers).for_each(|(index, answer)| all[index].hear(node, replica, answer));
    }
    Ok(())
}

async fn ask_one(
    node: &Node<impl Env>,
    replica: NodeId,
    request: ChangesRequest,
    until: Tick,
) -> Result<Vec<Result<ChangedKeys, Refusal>>, ReplicaStatus> {
    if replica == node.me() {
        return match select(pin!(replica::answer(node, request)), pin!(node.env.sleep_until(until))).await {
            Either::Left((answers, _)) => answers.map_err(ReplicaStatus::Refused),
            Either::Right(_) => Err(ReplicaStatus::Waiting),
        };
    }
    match node.env.ask(replica, TaskRequest::Changes(Box::new(request)), until.since(node.now())).await {
        Ok(TaskResponse::Changes(answers)) => Ok(answers),
        Err(NoAnswer::TimedOut) => Err(ReplicaStatus::Waiting),
        other => Err(scan::status_of(other)),
    }
}

/// Reads the keys that fit into the page and into the time. A partition stops at its first failure.
async fn read_keys(
    node: &Node<impl Env>,
    ask: &ChangesRequest,
    all: &mut [Partition],
    until: Tick,
) -> Result<(), Failure> {
    let (mut wanted, mut bytes) = (Vec::new(), 0);
    for (index, it) in all.iter().enumerate() {
        for key in it.next.iter().flat_map(|(_, next)| &next.keys) {
            if bytes < PAGE_BYTES {
                bytes += key.bytes.min(STATE_BYTES_MAX);
                wanted.push((index, key.clone()));
            }
        }
    }
    let (_memory, last_start) = (reserve(node, 2 * bytes)?, node.now().after(until.since(node.now()) / 3));
    let read = |(index, ChangedKey { key, seen, bytes, .. })| async move {
        let seen = if node.options().has(Defect::FeedReadSkipsReplica) { Context::empty() } else { seen };
        let found: Result<ReadReply, Failure> = match node.key(ask.keyspace, key.clone()) {
            Some(key) => read::at_quorum(node, key, seen, until).await,
            None => Err(Refusal::UnknownBucket.into()),
        };
        match found {
            Ok(found) => (index, Ok(FeedItem::Key(key, Box::new(found)))),
            Err(failure) if is_too_large(&failure, bytes) => (index, Ok(FeedItem::TooLarge(key))),
            Err(failure) => (index, Err((Some(key), failure))),
        }
    };
    let mut wanted = wanted.into_iter();
    let in_time = std::iter::from_fn(move || wanted.next().filter(|_| node.now() <= last_start));
    let (mut reads, mut bytes) = (stream::iter(in_time).map(read).buffered(READS_MAX), 0);
    while let Some((index, found)) = reads.next().await {
        let it: &mut Partition = &mut all[index];
        match found {
            _ if it.stall.is_some() => {}
            Err(stall) => it.stall = Some(stall),
            Ok(item) => {
                if bytes > 0 && bytes + item.bytes() > 2 * PAGE_BYTES {
                    break;
                }
                bytes += item.bytes();
                it.found.push(item);
            }
        }
    }
    Ok(())
}

/// Whether a key cannot be read until a write replaces its siblings. One stale replica does not prove that: the
/// followed replica may have logged that write already.
fn is_too_large(failure: &Failure, followed_bytes: usize) -> bool {
    let refused = failure.replicas.iter().filter(|it| it.status == ReplicaStatus::Refused(Refusal::TooLarge)).count();
    matches!(failure.reason, Reason::TooLarge { .. })
        || 2 * refused > failure.replicas.len()
        || (refused > 0 && followed_bytes > STATE_BYTES_MAX)
}

impl Partition {
    /// The replica to ask, if this page can ask one.
    fn choose(&mut self, node: &Node<impl Env>, placed: &Placed) -> Option<NodeId> {
        let mut usable = Vec::from_iter(placed.homes.iter().filter(|it| placed.is_intact(*it) && node.is_up(*it)));
        if usable.is_empty() || !reaches_majority(node, placed) {
            let down = |node| ReplicaReport { status: ReplicaStatus::Down, ..ReplicaReport::not_asked(node) };
            let reason =
                Reason::Unreachable { needed: Needed::majority(&placed.homes).count(), alive: usable.len() as u8 };
            let replicas = node.down(&placed.homes).into_iter().map(down).collect();
            self.stall = Some((None, Failure { replicas, ..reason.into() }));
            return None;
        }
        let PartitionProgress { positions, listing, failures, .. } = &mut self.progress;
        if positions.is_empty() && listing.is_none() {
            node.env.sort_by_distance(&mut usable);
            return Some(usable[usize::from(*failures) % usable.len()]);
        }
        let Some(first) = positions.iter().position(|(replica, _)| usable.contains(replica)) else {
            (*positions, *listing) = (Vec::new(), None);
            return None;
        };
        let has_position = |replica| usable.contains(&replica) && positions.iter().any(|(it, _)| *it == replica);
        // The other replicas serve, and the consumer has no position there.
        if *failures >= FAILURES_MAX && (positions.len() == 1 || !witness::hold_all(placed, has_position)) {
            (*positions, *listing, *failures) = (Vec::new(), None, 0);
            return None;
        }
        if first > 0 {
            node.env.observe(Event::Mark(Mark::FeedFailedOver));
            positions.rotate_left(first);
        }
        positions.retain(|(replica, _)| placed.homes.contains(*replica));
        Some(positions[0].0)
    }

    fn hear(&mut self, node: &Node<impl Env>, replica: NodeId, answer: Result<ChangedKeys, ReplicaStatus>) {
        let PartitionProgress { positions, failures, .. } = &mut self.progress;
        *failures = if answer.is_ok() { 0 } else { failures.wrapping_add(1) };
        match answer {
            Ok(next) if next.end.is_some() => self.next = Some((replica, next)),
            Ok(_) => {
                node.env.observe(Event::Mark(Mark::FeedPositionGone));
                positions.retain(|(other, _)| *other != replica);
            }
            Err(status) => {
                positions.sort_by_key(|(other, _)| *other == replica);
                let replicas = vec![ReplicaReport { status, ..ReplicaReport::not_asked(replica) }];
                self.stall =
                    Some((None, Failure { replicas, ..Reason::Unavailable { needed: 1, answered: 0 }.into() }));
            }
        }
    }

    /// Whether the replicas that have listed their keys hold every acknowledged write.
    fn lists_all(&self, layout: &Layout, keyspace: BucketId) -> bool {
        let Some(((replica, next), placed)) =
            self.next.as_ref().zip(layout.of_part((keyspace, self.progress.partition)))
        else {
            return false;
        };
        let has_listed = |it| it == *replica || next.checkpoints.iter().any(|(witness, _)| *witness == it);
        placed.next.is_none() && !next.checkpoints.is_empty() && witness::hold_all(placed, has_listed)
    }

    /// Adds to a listing the keys that the followed replica lacks. The consumer would drop them otherwise.
    async fn add_scanned(&mut self, node: &Node<impl Env>, ask: &ChangesRequest, until: Tick) {
        let Some((replica, mut next)) = self.next.take() else { return };
        let request = RangeRequest {
            epoch: node.epoch(),
            bucket: ask.keyspace,
            partitions: vec![self.progress.partition],
            range: Range { prefix: ask.prefix.clone(), after: self.progress.listing.clone(), ..Range::default() },
            wanted: Wanted::Outlines,
            keys_max: if next.more { next.keys.len() as u32 } else { ask.keys_max.div_ceil(AT_ONCE_MAX as u32) },
            bytes_max: None,
        };
        let reserve = |bytes| reserve(node, bytes / AT_ONCE_MAX);
        let page = match Box::pin(scan::page(node, request, (Level::Quorum, false), until, reserve)).await {
            Ok(page) => page,
            Err(failure) => return self.stall = Some((None, failure)),
        };
        let own_end = next.keys.last().filter(|_| next.more).map(|last| last.key.clone());
        let end = own_end.into_iter().chain(page.next).min();
        // With the end, so that the listing gets past deleted keys.
        let scanned = page.keys.into_iter().map(|(key, _)| key).chain(end.clone());
        next.keys.extend(scanned.map(|key| ChangedKey { key, bytes: UNKNOWN_BYTES, ..ChangedKey::default() }));
        next.keys.retain(|it| end.as_ref().is_none_or(|end| it.key <= end));
        next.keys.sort_by(|a, b| a.key.cmp(&b.key));
        next.keys.dedup_by(|a, b| a.key == b.key);
        self.next = Some((replica, ChangedKeys { more: end.is_some(), ..next }));
    }

    /// Moves past the keys that were read, and adds their events. True if the log has no more.
    fn advance(&mut self, node: &Node<impl Env>, from_now: bool, events: &mut Vec<(PartitionId, FeedItem)>) -> bool {
        let Some((replica, ChangedKeys { keys, more, end: Some(end), checkpoints })) = self.next.take() else {
            return false;
        };
        let (progress, mut items) = (&mut self.progress, std::mem::take(&mut self.found));
        let (read, has_all, follows) = (&keys[..items.len()], items.len() == keys.len(), progress.is_following());
        if follows || from_now {
            let reached = if has_all { Some(end) } else { read.iter().rev().find_map(|it| it.position) };
            reached.into_iter().for_each(|position| progress.advance(replica, position));
            if has_all || node.options().has(Defect::CheckpointBeforeEnd) {
                checkpoints.into_iter().for_each(|(peer, position)| progress.advance(peer, position));
            }
        } else if has_all || !read.is_empty() {
            items.retain(|item| !matches!(item, FeedItem::Key(_, found) if found.siblings.is_empty()));
            items.splice(..0, progress.listing.is_none().then_some(FeedItem::Reset));
            progress.positions = [(replica, end)].into_iter().chain(checkpoints).take(REPLICAS_MAX.into()).collect();
            progress.listing = read.last().filter(|_| more || !has_all).map(|last| last.key.clone());
            items.extend(progress.listing.is_none().then_some(FeedItem::Listed));
        }
        events.extend(items.into_iter().map(|item| (progress.partition, item)));
        follows && has_all && !more
    }
}

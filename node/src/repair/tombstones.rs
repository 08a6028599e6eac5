//! Tombstone garbage collection: the task that purges tombstones, a batch of keys at a time.
//! [`quorate_anti_entropy::tombstones`] says why that is safe.
//!
//! A purge waits for a replica that is down, also for a former replica. Expired data need not wait for the purge: a
//! Paxos round removes each expired value, as for a linearizable read, and the popped entries that a deleted key has
//! kept for retries. Such a round also removes the expired values of keys that no purge takes, because they keep a
//! sibling or a fencing token.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_anti_entropy::tombstones::{
    PartId, Purge, Purged, Purging, Retired, end_before_ms, ends_registers, must_expire_first, to_end,
};
use quorate_anti_entropy::{Leaves, Listed, Part, index};
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::api::validate::check_key;
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::membership::rebalance::may_purge;
use quorate_protocol::paxos::Past;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::version::hlc::AHEAD_MS_MAX;
use quorate_protocol::{BucketId, Context, KeyRecord, Options, Tick};
use quorate_ring::{NodeId, PreferenceList};

use super::sync::ask_sums;
use crate::coordinator::request::Request;
use crate::env::{Disk, Event, PageLimit};
use crate::message::{PurgedKeys, PurgedMark, PurgedPage, RETIRED_MAX, TaskRequest, TaskResponse};
use crate::replica::index::Search;
use crate::replica::loading::load_all;
use crate::replica::pages::fetch::Fetcher;
use crate::replica::storage::Storage;
use crate::replica::sum;
use crate::replica::undecided::FINISH_MICROS;
use crate::task::{Interrupted, SMALL_AT_ONCE_MAX, Throttle, WRONG_ANSWER, ask, lock, rest};
use crate::{Env, Node, coordinator};

/// Keys that are asked about in one message.
const PAGE: PageLimit = PageLimit { count: RETIRED_MAX, bytes: 1 << 20 };
/// Intervals between two *thorough* rounds. Those read the records that no index singles out: tombstones with popped
/// entries, and the expired values of a node without an index.
const THOROUGH_EVERY: u64 = 10;

/// The state that is kept from one round of purging to the next.
#[derive(Debug, Default)]
pub(crate) struct Purger {
    /// The node ends no Paxos register before this tick.
    ends_from: Tick,
    thorough_due: Tick,
    /// The first part that the last round had no time for, and whether that round was thorough.
    left: Option<(usize, bool)>,
}

impl Purger {
    /// The purger of a process that starts now.
    pub(crate) fn new(node: &Node<impl Env>) -> Self {
        Self { ends_from: node.now().after(node.settings.timing.end_registers_after), ..Self::default() }
    }

    /// Runs one round of purging. The round starts no part after one sync interval; the next round continues there.
    pub(crate) async fn purge(&mut self, node: &Node<impl Env>, began: Tick) {
        let every = node.settings.timing.compare_every;
        let until = node.now().after(every);
        let (first, is_thorough) = self.left.take().unwrap_or((0, began >= self.thorough_due));
        if is_thorough {
            self.thorough_due = began.after(every.saturating_mul(THOROUGH_EVERY));
        }
        for (index, part) in node.layout().parts().into_iter().enumerate().skip(first) {
            let counts = node.storage.with_trees(|trees| trees.counts(part.0, part.1));
            let dead = Dead { expired: counts.expiring > 0, popped: is_thorough && counts.deleted > 0 };
            let is_worth_it = counts.deleted > 0 || dead.expired;
            if is_worth_it && node.now() >= until {
                self.left = Some((index, is_thorough));
                break;
            }
            if is_worth_it && let Err(error) = self.collect(node, part, dead).await {
                tracing::debug!(%error, "records of deleted keys stay for now");
                // Any other error would stop the next part too.
                if !matches!(error, Interrupted::RefusedHere(Refusal::Damaged)) {
                    break;
                }
            }
        }
    }

    async fn collect(&self, node: &Node<impl Env>, part: StoredPart, dead: Dead) -> Result<(), Interrupted> {
        node.serves()?;
        if node.now() >= self.ends_from {
            remove_dead(node, part, dead).await?;
        }
        self.purge_part(node, part).await
    }

    async fn purge_part(&self, node: &Node<impl Env>, part: StoredPart) -> Result<(), Interrupted> {
        let Some(placed) = purgeable(node, part) else { return Ok(()) };
        if !can_succeed(node, part, &placed.homes).await? {
            return Ok(());
        }
        let may_count = node.layout().bucket_in(part.0).is_some_and(|bucket| bucket.counts == Counts::Merge);
        let due = index::due_by(part, node.earliest_ms().saturating_sub(AHEAD_MS_MAX));
        let mut search = Search::new(part, vec![due], PAGE);
        loop {
            let (now_ms, options) = (node.earliest_ms(), node.options());
            let gone = move |key: &[u8], record: KeyRecord| Gone::of((part, key), &record, may_count, now_ms, options);
            let Some(page) = search.next(node, gone).await? else { return Ok(()) };
            if node.now() >= self.ends_from && ends_registers(&placed.homes, &node.down(&placed.homes), node.me()) {
                let ends = page.iter().filter_map(|gone| Some((gone.key.clone(), gone.end_before_ms?)));
                end_registers(node, ends.collect()).await;
            }
            let keys = seen_by_all(node, part.0, &placed.homes, page).await?;
            load_all(node, keys.iter().map(|(key, _)| key.clone()).collect()).await;
            let began = node.now();
            {
                let _layout_stays = node.placement.map();
                if purgeable(node, part).as_ref() != Some(&placed) {
                    return Ok(());
                }
                remove((&node.storage, &node.disk), &keys, now_ms, options, |key, purge, is_gone| {
                    node.env.observe(Event::Purged(key, purge, is_gone));
                })?;
            }
            rest(node, node.now().since(began)).await;
        }
    }
}

/// The kinds of dead bytes that a round looks for in a part.
#[derive(Clone, Copy)]
struct Dead {
    /// Values that have expired.
    expired: bool,
    /// Entries that were popped from a key that is now deleted.
    popped: bool,
}

/// A key that has no value any more.
struct Gone {
    key: StorageKey,
    /// See [`to_end`].
    end_before_ms: Option<u64>,
    /// The context of the key's tombstone. None while the key's Paxos register has not ended.
    deleted: Option<Context>,
}

impl Gone {
    fn of(
        (part, key): (StoredPart, &[u8]),
        record: &KeyRecord,
        may_count: bool,
        now_ms: u64,
        options: Options,
    ) -> Option<(Self, usize)> {
        record.is_gone(now_ms).then(|| {
            let (end_before_ms, deleted) = if must_expire_first(record, may_count, options) {
                // The disk learns late that the last round has done so.
                let is_due = record.eventual.has_expired(now_ms) && !record.is_unfinished();
                (is_due.then(|| end_before_ms(now_ms, options)), None)
            } else {
                (to_end(record, now_ms, options), record.deleted(now_ms, options))
            };
            let gone = Self { key: StorageKey::new(part.1, part.0, key), end_before_ms, deleted };
            (gone, key.len() + Listed::bytes_of(record) as usize)
        })
    }
}

/// Removes the dead bytes of a part that no purge would remove now, as long as that falls to this node.
async fn remove_dead(node: &Node<impl Env>, part: StoredPart, dead: Dead) -> Result<(), Refusal> {
    let (now_ms, options, purge_waits) = (node.earliest_ms(), node.options(), purge_waits(node, part));
    let by_ms = now_ms.saturating_sub(AHEAD_MS_MAX);
    let [all_expire, others] = index::expiring(part, 0, by_ms);
    let deleted = index::due_by(part, 0);
    let spans =
        [(deleted, dead.popped && purge_waits), (all_expire, dead.expired && purge_waits), (others, dead.expired)];
    let spans: Vec<_> = spans.into_iter().filter_map(|(span, is_wanted)| is_wanted.then_some(span)).collect();
    if spans.is_empty() {
        return Ok(());
    }
    let pick = move |key: &[u8], record: KeyRecord| {
        let has_popped = || to_end(&record, now_ms, options).is_some() && KeyCounts::of(key, &record).live_bytes > 0;
        let is_left = !record.is_unfinished() && (purge_waits || !record.is_gone(now_ms));
        let is_due = is_left && (record.eventual.has_expired(by_ms) || has_popped());
        let bytes = key.len() + Listed::bytes_of(&record) as usize;
        is_due.then(|| ((StorageKey::new(part.1, part.0, key), end_before_ms(now_ms, options)), bytes))
    };
    let mut search = Search::new(part, spans, PAGE);
    while is_first_of_majority(node, part)
        && let Some(page) = search.next(node, pick).await?
    {
        end_registers(node, page).await;
    }
    Ok(())
}

/// Whether the purge of a part waits for a node that is down.
fn purge_waits(node: &Node<impl Env>, part: StoredPart) -> bool {
    let waits = |placed: &Placed| !node.down(placed.homes.iter().chain(placed.leaving.iter().copied())).is_empty();
    node.layout().of_part(part).is_some_and(waits)
}

/// Whether a majority of a part's replicas is up, and this node is the first of them.
fn is_first_of_majority(node: &Node<impl Env>, part: StoredPart) -> bool {
    node.layout().of_part(part).is_some_and(|Placed { homes, .. }| {
        let down = node.down(homes);
        ends_registers(homes, &down, node.me())
            && Needed::majority(homes).is_met(homes, |replica| !down.contains(&replica))
    })
}

/// Where a part lives, if this node may purge in it now.
fn purgeable(node: &Node<impl Env>, part: StoredPart) -> Option<Placed> {
    node.layout().of_part(part).filter(|placed| may_purge(placed, node.me())).cloned()
}

/// Returns whether purging a part can succeed now. While a replica is down, a key can be purged only if another replica
/// has already purged it. The hashes of that replica and this node then differ.
async fn can_succeed(node: &Node<impl Env>, part: StoredPart, replicas: &PreferenceList) -> Result<bool, Interrupted> {
    if replicas.iter().all(|replica| node.is_up(replica)) {
        return Ok(true);
    }
    for replica in replicas.as_slice().iter().copied() {
        if replica != node.me() && node.is_up(replica) {
            match ask_sums(node, replica, vec![Part::whole(part.0, part.1)]).await {
                Ok(theirs) if theirs != [sum(node, part)] => return Ok(true),
                Ok(_) | Err(Interrupted::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(false)
}

/// Runs a Paxos round on each key. The round removes expired values, and ends the register if [`to_end`] allows that. A
/// later round of purging retries those that fail. The keys are those of one [`PAGE`], which bounds their size.
async fn end_registers(node: &Node<impl Env>, ends: Vec<(StorageKey, u64)>) {
    let end = |(key, before_ms)| async move {
        let _ = coordinator::run_own(node, Request::end(key, node.now().after(FINISH_MICROS), before_ms)).await;
    };
    stream::iter(ends).for_each_concurrent(SMALL_AT_ONCE_MAX, end).await;
}

/// The keys whose tombstones all replicas have seen.
async fn seen_by_all(
    node: &Node<impl Env>,
    bucket: BucketId,
    replicas: &PreferenceList,
    keys: Vec<Gone>,
) -> Result<Vec<(StorageKey, Purge)>, Interrupted> {
    let begin = |gone: Gone| Some((gone.key, Purging::begin(gone.deleted?, replicas, node.me(), node.options())));
    let mut purging: Vec<(StorageKey, Purging)> = keys.into_iter().filter_map(begin).collect();
    for replica in replicas.as_slice().repeat(Purging::ROUNDS) {
        let open: Vec<_> = purging.iter_mut().filter(|(_, purging)| purging.missing().contains(&replica)).collect();
        if open.is_empty() || !node.is_up(replica) {
            continue;
        }
        let keys: Vec<_> =
            open.iter().map(|(key, purging)| (Bytes::copy_from_slice(key.key()), purging.deleted().clone())).collect();
        let answer = if replica == node.me() {
            TaskResponse::Retire(retire(node, bucket, &keys).await?)
        } else {
            match ask(node, replica, TaskRequest::Retire(bucket, keys)).await {
                // Another replica may have purged the keys already, which is enough.
                Err(Interrupted::Refused(_)) => continue,
                answer => answer?,
            }
        };
        let TaskResponse::Retire(answers) = answer else { return Err(WRONG_ANSWER) };
        open.into_iter().zip(answers).for_each(|((_, purging), answer)| purging.hear(replica, answer));
    }
    purging.retain(|(_, purging)| purging.is_seen_by_all());
    Ok(purging.into_iter().map(|(key, purging)| (key, purging.into_purge())).collect())
}

/// Removes tombstones that all replicas have seen. Calls `done` for each key, with whether the key's record is gone:
/// the record stays if the key was written again.
///
/// # Errors
/// The disk has refused a read or a write. Some of the tombstones may be gone already.
pub fn remove(
    (storage, disk): (&Storage, &impl Disk),
    keys: &[(StorageKey, Purge)],
    now_ms: u64,
    options: Options,
    mut done: impl FnMut(&StorageKey, &Purge, bool),
) -> Result<(), Refusal> {
    if keys.is_empty() {
        return Ok(());
    }
    let mut past = Past::default();
    for (key, _) in keys {
        past = past.and(
            disk.access(|disk| storage.with_record(disk, key, |records, store| records.past(store, key, options)))?,
        );
    }
    // The purge summary is written first, so that no crash keeps a removal without the summary.
    let note = |purged: &mut Purged| {
        purged.add_past(past);
        purged.add(keys.iter().map(|(_, purge)| purge))
    };
    disk.access(|disk| storage.change_purged(disk, note))?;
    for (key, purge) in keys {
        let deleted = (&purge.deleted, now_ms);
        let is_gone = disk.access(|disk| {
            storage.with_record(disk, key, |records, store| records.purge(store, key, deleted, options))
        })?;
        done(key, purge, is_gone);
    }
    Ok(())
}

/// Says for each tombstone whether this node has seen it. Returns once that is durable.
pub(crate) async fn retire(
    node: &Node<impl Env>,
    bucket: BucketId,
    keys: &[(Bytes, Context)],
) -> Result<Vec<Retired>, Refusal> {
    node.serves()?;
    let (now_ms, options) = (node.earliest_ms(), node.options());
    load_all(node, keys.iter().map(|(key, _)| node.locate(bucket, key)).collect()).await;
    let (mut answers, mut last) = (Vec::with_capacity(keys.len()), None);
    let mut throttle = Throttle::new(node.now());
    for (key, deleted) in keys {
        throttle.next(node).await;
        check_key(key).map_err(|_too_long| Refusal::Malformed)?;
        let _layout_stays = node.placement.map();
        let key = node.locate(bucket, key);
        let is_known = node.identity.is_accepted_by(&purgeable(node, key.part()).ok_or(Refusal::Stranger)?.homes);
        let (retired, after) =
            node.with_record(&key, |records, store| records.retire(store, &key, (deleted, now_ms), is_known, options))?;
        answers.push(retired);
        last = last.max(after);
    }
    if let Some(seq) = last {
        node.disk.durable(seq).await?;
    }
    Ok(answers)
}

/// Returns a page of this node's purge summary, for a peer.
pub(crate) fn page(
    node: &Node<impl Env>,
    since: Option<PurgedMark>,
    after: Option<PartId>,
) -> Result<PurgedPage, Refusal> {
    node.serves()?;
    Ok(node.storage.purged_page(since, after, PageLimit { count: node.settings.timing.purged_parts_max, ..PAGE }))
}

/// Pulls what is new in a peer's purge summary. The summary is pulled before the peer's records, so that values deleted
/// at the peer do not come back here.
pub(crate) async fn pull_purged(node: &Node<impl Env>, peer: NodeId) -> Result<(), Interrupted> {
    let since = lock(&node.purged_marks).get(&peer).copied();
    let (mut first, mut after) = (None, None);
    loop {
        let TaskResponse::PurgedPage(page) = ask(node, peer, TaskRequest::PurgedPage(since, after)).await? else {
            return Err(WRONG_ANSWER);
        };
        // The parts of the first page may change while the others travel.
        let mark = *first.get_or_insert(page.mark);
        after = merge(node, page.keys)?;
        if !page.more {
            lock(&node.purged_marks).insert(peer, mark);
            return Ok(());
        }
        node.disk.sync().await?;
    }
}

/// Merges parts of a peer's summary, and returns the last of them.
fn merge(node: &Node<impl Env>, PurgedKeys { past, parts }: PurgedKeys) -> Result<Option<PartId>, Interrupted> {
    let mut theirs = Purged::default();
    theirs.add_past(past);
    if !parts.iter().all(|&(node, boot, number, ref runs)| theirs.load(PartId { node, boot, number }, runs)) {
        return Err(WRONG_ANSWER);
    }
    node.disk.access(|disk| node.storage.change_purged(disk, |purged| purged.merge(&theirs)))?;
    Ok(theirs.parts().last())
}

/// Drops the purged versions that a new replica received before it had the purge summary. An old replica holds no such
/// version, so they can only be in the `leaves` that differ from the old replica.
pub(crate) async fn clean(node: &Node<impl Env>, leaves: &Leaves) -> Result<(), Refusal> {
    if node.storage.purged().parts().next().is_none() {
        return Ok(());
    }
    // A search shows only what is durable.
    node.disk.sync().await?;
    let (storage, mut search) = (Arc::clone(&node.storage), Search::in_leaves(leaves, PAGE));
    let pick = move |key: &[u8], record: KeyRecord| {
        storage.purged().left_of(&record.eventual).map(|_| (Bytes::copy_from_slice(key), key.len()))
    };
    while let Some(page) = search.next(node, pick.clone()).await? {
        let keys: Vec<_> = page.iter().map(|key| StorageKey::new(leaves.partition, leaves.bucket, key)).collect();
        load_all(node, keys.clone()).await;
        for key in keys {
            let (mut fetcher, options) = (Fetcher::unlimited(node), node.options());
            while let Err(refusal) =
                node.with_record_and_pages(&key, &mut fetcher.set, |it, store| it.drop_purged(store, &key, options))
            {
                Box::pin(fetcher.fetch(node, &key)).await.or(Err(refusal))?;
            }
        }
    }
    Ok(())
}

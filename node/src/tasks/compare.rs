//! Comparing with peers what this node holds, and taking what it lacks. What counts as taken is in
//! [`crate::comparison`].
//!
//! *Upon start*: count what there is, a partition at a time. *From then on*: compare with one peer after the other, all
//! of them once in an interval, and then remove the records of deleted keys. All of it rests several times as long as
//! it works.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_anti_entropy::tree::print;
use quorate_anti_entropy::{Ask, Leaves, Listed, Part};
use quorate_protocol::limits::KEY_BYTES_MAX;
use quorate_protocol::notes::Mark;
use quorate_protocol::record::Role;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::{KeyRecord, Tick};
use quorate_ring::NodeId;

use super::purge::{self, Purger};
use super::{Interrupted, WRONG_ANSWER, ask, give_way, layouts, rest, tell_all, wait};
use crate::StorageKey;
use crate::comparison::{Compared, Comparison, Fetched, Scope, offered};
use crate::moves::role;
use crate::question::{Answer, Calls, Question, ReplicaCall, Taken};
use crate::runtime::{Event, Page, PageLimit, Runtime, Storage, StoredPart, Walk};

/// When to compare again if something was left out, in microseconds: what is undecided is finished by then.
pub(super) const AGAIN: u64 = 5_000_000;
/// Records asked for in one message, and bytes after which none is added: both nodes hold all of them in memory.
const BATCH_MAX: usize = 64;
const BATCH_BYTES_MAX: u64 = 2 << 20;
/// How long to count before a rest, in microseconds: most partitions take far less.
const COUNT_FOR: u64 = 10_000;
/// Keys of one page: with the longest ones it fits into a message several times over.
const PAGE: PageLimit = PageLimit { count: 4_096, bytes: 1 << 20 };

/// Compares and purges, as long as the node runs.
pub async fn run(node: &impl Runtime) {
    let (timing, mut purger, mut all_due) = (node.tasks().timing, Purger::default(), node.now());
    loop {
        count_all(node).await;
        let (began, peers) = (node.now(), node.peers());
        let (is_with_all, mut is_whole) = (began >= all_due, true);
        for peer in peers.iter().copied() {
            if is_with_all || is_awaited(node, peer) {
                is_whole &= node.is_up(peer) && with(node, peer).await;
            }
        }
        purger.purge(node, began).await;
        if is_with_all {
            let every = timing.compare_every;
            all_due = began.after(if is_whole && is_settled(node) { every } else { every.min(AGAIN) });
        }
        let is_urgent = peers.iter().any(|peer| node.is_up(*peer) && is_awaited(node, *peer));
        let due = if is_urgent { all_due.min(began.after(timing.step_every)) } else { all_due };
        if wait(node, node.tasks().compare_now.raised(), due).await {
            all_due = node.now();
        }
    }
}

/// Whether something waits until this node has compared with a peer: keys that move, or blind writes.
fn is_awaited(node: &impl Runtime, peer: NodeId) -> bool {
    !node.is_made_up(peer) || node.tasks().moves().wait_for(&node.layout(), node.me(), peer)
}

/// Whether nothing moves that this node holds or is to hold.
fn is_settled(node: &impl Runtime) -> bool {
    node.layout().iter().all(|(_, placed)| placed.is_settled() || role(placed, node.me()) == Role::Stranger)
}

/// Counts all that was not counted yet.
pub async fn count_all(node: &impl Runtime) {
    let mut began = node.now();
    for part in node.layout().parts() {
        if sum(node, part).is_none() {
            count(node, part).await;
            if node.now().since(began) >= COUNT_FOR {
                rest(node, began).await;
                began = node.now();
            }
        }
    }
}

/// Reads and counts one part. Nothing is dropped meanwhile.
pub async fn count(node: &impl Runtime, part: StoredPart) {
    let _layout_stays = node.tasks().stored_epoch.lock().await;
    node.count(part).await;
}

/// The sum of all that a part holds; none if it is not counted yet.
pub(super) fn sum(node: &impl Runtime, (bucket, partition): StoredPart) -> Option<u64> {
    node.storage().with_trees(|trees| trees.sum(Part::whole(bucket, partition), &[]))
}

/// Takes from one peer what this node lacks. False if it may still lack something.
pub async fn with(node: &impl Runtime, peer: NodeId) -> bool {
    let pulled = pull(node, peer).await;
    pulled.inspect_err(|error| tracing::debug!(%peer, %error, "what the peer holds was not compared")).unwrap_or(false)
}

async fn pull(node: &impl Runtime, peer: NodeId) -> Result<bool, Interrupted> {
    node.serves()?;
    // The peer learns this layout before it answers. From then on neither acts by an earlier one.
    let (began, epoch) = (node.now(), node.epoch());
    let (mut comparison, mut next) = Comparison::begin(Scope::new(node.layout(), node.me(), peer), node.options());
    if comparison.needs_purged() {
        purge::take_remembered(node, peer).await?;
    }
    let mut working_since = None;
    loop {
        next = match next {
            Ask::Sums(parts) => {
                let theirs = ask_sums(node, peer, parts).await?;
                node.storage().with_trees(|trees| comparison.after_sums(&theirs, trees))
            }
            Ask::Keys(leaves) => {
                take_leaves(node, peer, &mut comparison, leaves, &mut working_since).await?;
                comparison.after_keys()
            }
            Ask::Nothing => break,
        }
    }
    let Compared { is_whole, complete, taken, to_clean, needs_sync } = comparison.end();
    node.report(Event::Compared(peer, &complete, began));
    if is_whole {
        node.compared(peer, began);
    }
    if !taken.is_empty() {
        for group in to_clean {
            purge::clean(node, node.layout().parts_of(group)).await?;
        }
        if needs_sync {
            node.storage().sync().await?;
        }
        let taken = Taken { from: peer, groups: taken, epoch };
        node.report(Event::Taken(peer));
        layouts::note_taken(node, node.me(), &taken);
        // Whoever does not hear it hears the next one.
        tell_all(node, Question::Taken(taken)).await;
    }
    Ok(is_whole)
}

pub(super) async fn ask_sums(
    node: &impl Runtime,
    peer: NodeId,
    parts: Vec<Part>,
) -> Result<Vec<Option<u64>>, Interrupted> {
    let Answer::Sums(sums) = ask(node, peer, Question::Sums(parts)).await? else { return Err(WRONG_ANSWER) };
    Ok(sums)
}

/// Takes what differs in some leaves, with a rest between any two batches.
async fn take_leaves(
    node: &impl Runtime,
    peer: NodeId,
    comparison: &mut Comparison,
    leaves: Leaves,
    working_since: &mut Option<Tick>,
) -> Result<(), Interrupted> {
    let (part, mut after) = ((leaves.bucket, leaves.partition), None);
    loop {
        let Answer::Keys(page) = ask(node, peer, Question::Keys(leaves.clone(), after)).await? else {
            return Err(WRONG_ANSWER);
        };
        after = page.entries.last().map(|last| last.key.clone());
        let mut left = VecDeque::from(page.entries);
        while !left.is_empty() {
            if let Some(since) = *working_since {
                node.storage().sync().await?;
                rest(node, since).await;
            }
            *working_since = Some(node.now());
            take_batch(node, peer, comparison, part, &mut left).await?;
        }
        if !page.more {
            return Ok(());
        }
    }
}

/// Takes the records of the next keys that differ. What must be asked for again goes back into `left`.
async fn take_batch(
    node: &impl Runtime,
    peer: NodeId,
    comparison: &mut Comparison,
    part @ (bucket, partition): StoredPart,
    left: &mut VecDeque<Listed>,
) -> Result<(), Interrupted> {
    const DID_NOT_FIT: ReplicaReply = ReplicaReply::Refused(Refusal::Overloaded);
    let batch = differing(node, comparison, part, left).await;
    if batch.is_empty() {
        return Ok(());
    }
    let (asked, micros_left) = (node.partition(part).ok_or(Refusal::Stranger)?, node.tasks().timing.answer_within);
    let call =
        |key: &Listed| ReplicaCall { bucket, key: key.key.clone(), micros_left, request: key.request(asked.epoch) };
    let question = Question::Replica(Calls(batch.iter().map(call).collect()));
    let Answer::Replica(replies) = ask(node, peer, question).await? else { return Err(WRONG_ANSWER) };
    if replies.len() != batch.len() || replies.iter().all(|reply| *reply == DID_NOT_FIT) {
        return Err(Interrupted::Refused(Refusal::Overloaded));
    }
    for (place, (listed, reply)) in batch.into_iter().zip(replies).enumerate() {
        give_way(node, place).await;
        if reply == DID_NOT_FIT {
            left.push_back(listed);
            continue;
        }
        let key = StorageKey::new(partition, bucket, &listed.key);
        let accepted = if listed.has_chain { latest(node, &key)?.chain.accepted_at() } else { Default::default() };
        let _layout_stays = node.pin_layout();
        let fetched = Fetched { reply, accepted, asked, now: node.partition(part).ok_or(Refusal::Stranger)? };
        if let Some(request) = comparison.take(&key, fetched) {
            node.report(Event::Mark(Mark::Pulled));
            let served = node.serve(bucket, &listed.key, &request, true);
            if let ReplicaReply::Refused(refusal) = served.reply {
                return Err(refusal.into());
            }
            // Nothing is written if what the peer has is older.
            if served.after.is_some() {
                node.report(Event::Pulled(peer, partition, listed.bytes));
            }
        }
        left.extend(listed.rest());
    }
    Ok(())
}

/// The next keys whose records are not the same here, as many as one message is to ask for.
async fn differing(
    node: &impl Runtime,
    comparison: &mut Comparison,
    (bucket, partition): StoredPart,
    left: &mut VecDeque<Listed>,
) -> Vec<Listed> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while batch.len() < BATCH_MAX
        && bytes < BATCH_BYTES_MAX
        && let Some(listed) = left.pop_front()
    {
        give_way(node, left.len()).await;
        let key = StorageKey::new(partition, bucket, &listed.key);
        match latest(node, &key) {
            Ok(ours) if print(&listed.key, &ours) == listed.print => {}
            Ok(_) => {
                bytes += listed.bytes;
                batch.push(listed);
            }
            Err(_unreadable) => comparison.leave_out(&key),
        }
    }
    batch
}

fn latest(node: &impl Runtime, key: &StorageKey) -> Result<KeyRecord, Refusal> {
    node.storage().with_record(key, |records, host| records.latest(host, key))
}

/// The sums that a peer asks for.
pub(super) fn sums(node: &impl Runtime, peer: NodeId, parts: &[Part]) -> Result<Vec<Option<u64>>, Refusal> {
    node.serves()?;
    let scope = Scope::new(node.layout(), peer, node.me());
    Ok(parts.iter().map(|part| node.storage().with_trees(|trees| scope.sum(*part, trees))).collect())
}

/// The keys that a peer asks for.
pub(super) async fn keys(node: &impl Runtime, leaves: Leaves, after: Option<Bytes>) -> Result<Page<Listed>, Refusal> {
    node.serves()?;
    if after.as_ref().is_some_and(|after| after.len() > KEY_BYTES_MAX) {
        return Err(Refusal::Malformed);
    }
    let part = (leaves.bucket, leaves.partition);
    let role = node.partition(part).ok_or(Refusal::UnknownBucket)?.role;
    // Only what is durable is listed, and the sums have counted all that was written.
    node.storage().sync().await?;
    let walk = Walk { part, after, leaves: Some(leaves.leaves), limit: PAGE };
    node.walk(walk, move |key, record| Some((offered(Listed::new(key, &record), role), key.len()))).await
}

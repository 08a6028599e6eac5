//! Feed witnesses: a change feed follows the log of one replica, which may have missed writes. So that replica asks
//! other replicas, the *witnesses*, for the keys in their logs.
//!
//! **Promise.** An answer without `more` names every key with a write that was acknowledged at `quorum` or above before
//! the request, unless the consumer has that write. Such a write is on a majority. So one of the replicas that were
//! asked has logged the write, or has it among its *unfinished* keys: those with an undecided Paxos state or an open
//! transaction.
//!
//! **Rules**, at the followed replica.
//! - *Upon the end of its own log*: ask the nearest replicas in whose logs the consumer has a position, until every
//!   majority includes a replica that was asked. During a move, also reach one in every majority of the new replicas:
//!   that replica would know if the move had ended.
//! - *Upon a witness that fails or is slow*: ask a further one.
//! - *Upon a witness's keys*: drop the keys of which this replica has seen as much as the witness, since its own log
//!   names them. Add the others to the answer. The witness's position counts once the consumer has them all.
//! - *Upon a listing, or a consumer that begins*: ask all replicas, and unite their keys. So the consumer has a
//!   position at each from the start, and needs no reset when the followed replica fails.
//! - *Upon too few witnesses*: never say that the log has ended. Refuse if there is nothing else to say.

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::api::feed::{LogPosition, PartitionProgress};
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::version::hlc::AHEAD_MS_MAX;
use quorate_ring::{NodeId, PreferenceList};

use super::replica::{
    ChangedKey, ChangedKeys, ChangesRequest, durable, needs_majority, of_partition, reaches_majority,
};
use crate::message::{TaskRequest, TaskResponse};
use crate::repair::sync;
use crate::replica::change_log::BucketLogs;
use crate::task::{note_within, wait};
use crate::{Env, Node};

/// How long a witness may take before a further one is asked, in microseconds, beside two round trips.
pub(super) const HEDGE_AFTER: u64 = 200_000;

/// The bytes after which one witness adds no further key of a partition. All added keys must fit into one page.
const BYTES_MAX: usize = 256 << 10;

pub(super) type Answer = Result<ChangedKeys, Refusal>;

/// The state of one partition whose answer needs witnesses.
struct Hearing<'a> {
    /// The partition's index in the request.
    index: usize,
    progress: &'a PartitionProgress,
    placed: &'a Placed,
    /// The consumer lists or begins, so every replica is wanted.
    wants_all: bool,
    /// The replicas that were not asked, the nearest last. A replica without a request is asked only for its layout.
    unasked: Vec<(NodeId, Option<PartitionProgress>)>,
    /// The replicas that have answered, including this replica.
    reached: Vec<NodeId>,
    /// The answers of some of the replicas that were reached.
    heard: BTreeMap<NodeId, ChangedKeys>,
    /// A witness had no room for the partition in its answer.
    has_no_turn: bool,
}

/// Whether every majority of some replicas has one that counts.
fn meets_every_majority(replicas: &PreferenceList, counts: impl Fn(NodeId) -> bool) -> bool {
    !Needed::majority(replicas).is_met(replicas, |replica| !counts(replica))
}

/// Whether some replicas together hold every write that was acknowledged at `quorum`.
pub(super) fn hold_all(placed: &Placed, counts: impl Fn(NodeId) -> bool) -> bool {
    meets_every_majority(&placed.homes.old(), counts)
}

impl<'a> Hearing<'a> {
    fn new(
        node: &Node<impl Env>,
        index: usize,
        progress: &'a PartitionProgress,
        placed: &'a Placed,
        own: &ChangedKeys,
    ) -> Self {
        let is_new = progress.at(node.me()).is_none();
        let mut peers = Vec::from_iter(placed.homes.iter().filter(|it| *it != node.me() && node.is_up(*it)));
        // By powers of two, so that noise does not change the choice.
        peers.sort_by_cached_key(|peer| node.peers.distance(*peer).checked_ilog2());
        let request = |peer: NodeId| {
            let checkpoint = own.checkpoints.iter().find(|(of, _)| *of == peer).map(|(_, position)| *position);
            let from = progress.at(peer).max(checkpoint).filter(|_| !is_new);
            let positions = Vec::from_iter(from.map(|from| (peer, from)));
            (placed.is_intact(peer) && (is_new || from.is_some()))
                .then(|| PartitionProgress { positions, ..progress.clone() })
        };
        let unasked = peers.into_iter().rev().map(|peer| (peer, request(peer)));
        Self {
            index,
            progress,
            placed,
            wants_all: is_new || progress.listing.is_some(),
            unasked: unasked.filter(|(_, request)| request.is_some() || placed.next.is_some()).collect(),
            reached: vec![node.me()],
            heard: BTreeMap::new(),
            has_no_turn: false,
        }
    }

    /// Whether the witnesses are enough, if some further ones answer.
    fn is_enough_with(&self, further: &[(NodeId, Option<PartitionProgress>)]) -> bool {
        let will = |peer| further.iter().find(|(it, _)| *it == peer).map(|(_, request)| request.is_some());
        hold_all(self.placed, |it| it == self.reached[0] || self.heard.contains_key(&it) || will(it) == Some(true))
            && self
                .placed
                .next
                .iter()
                .all(|next| meets_every_majority(next, |it| self.reached.contains(&it) || will(it).is_some()))
    }

    fn is_over(&self) -> bool {
        self.has_no_turn || self.is_enough_with(&[])
    }

    /// The witnesses to ask now.
    fn next(&mut self) -> Vec<(NodeId, Option<PartitionProgress>)> {
        let mut next = Vec::new();
        while self.wants_all || !(self.has_no_turn || self.is_enough_with(&next)) {
            let Some(witness) = self.unasked.pop() else { break };
            next.push(witness);
        }
        next
    }
}

/// Completes the `answers` of the followed replica. The answers are for the first partitions of the request, and
/// `expired_ms` says up to when each partition has logged its expired keys.
pub(super) async fn complete(
    node: &Node<impl Env>,
    (logs, request): (&BucketLogs, &ChangesRequest),
    answers: &mut Vec<Answer>,
    expired_ms: &[u64],
) {
    let (layout, mut all) = (node.layout(), Vec::new());
    for (index, (answer, progress)) in answers.iter().zip(&request.partitions).enumerate() {
        let needs_witnesses = |it: &&Placed| needs_majority(node) || reaches_majority(node, it);
        if let (Ok(own), Some(placed)) =
            (answer, layout.of_part((logs.keyspace, progress.partition)).filter(needs_witnesses))
        {
            let hearing = Hearing::new(node, index, progress, placed, own);
            all.extend((own.end.is_some() && (hearing.wants_all || !own.more)).then_some(hearing));
        }
    }
    hear(node, request, &mut all).await;
    for hearing in all {
        let (index, part) = (hearing.index, (logs.keyspace, hearing.progress.partition));
        if hearing.wants_all && hearing.has_no_turn {
            return answers.truncate(index);
        }
        let Ok(own) = std::mem::replace(&mut answers[index], Err(Refusal::OtherEpoch { here: node.epoch() })) else {
            continue;
        };
        if node.layout().of_part(part).is_some_and(|now| now.since == hearing.placed.since) {
            answers[index] = match hearing.wants_all {
                true if request.from_now => Ok(ChangedKeys { checkpoints: ends(&hearing.heard), ..own }),
                true => Ok(unite(own, hearing.heard)),
                false => add_missed(node, (logs, request), hearing, own, expired_ms[index]).await,
            };
        }
    }
}

/// Asks witnesses until each partition has enough, or none is left.
async fn hear(node: &Node<impl Env>, request: &ChangesRequest, all: &mut [Hearing<'_>]) {
    let mut asked = FuturesUnordered::new();
    loop {
        let mut by_peer = BTreeMap::<NodeId, Vec<(usize, Option<PartitionProgress>)>>::new();
        for (index, hearing) in all.iter_mut().enumerate() {
            hearing
                .next()
                .into_iter()
                .for_each(|(peer, progress)| by_peer.entry(peer).or_default().push((index, progress)));
        }
        let distance = by_peer.keys().map(|peer| node.peers.distance(*peer)).max().unwrap_or(0);
        asked.extend(by_peer.into_iter().map(|(peer, wanted)| async move {
            let partitions = wanted.iter().filter_map(|(_, progress)| progress.clone()).collect();
            let request = TaskRequest::Witness(Box::new(request.about(partitions)));
            (peer, wanted, node.env.ask(peer, request, note_within(node, peer)).await)
        }));
        if asked.is_empty() {
            return;
        }
        let listen = async {
            while let Some((peer, wanted, response)) = asked.next().await {
                let Ok(TaskResponse::Changes(answers)) = response else { continue };
                let mut answers = answers.into_iter();
                for (index, progress) in wanted {
                    all[index].reached.push(peer);
                    match progress.map(|_| answers.next()) {
                        Some(Some(Ok(said))) if said.end.is_some() => _ = all[index].heard.insert(peer, said),
                        Some(None) => all[index].has_no_turn = true,
                        Some(Some(_)) | None => {}
                    }
                }
            }
        };
        wait(node, listen, node.now().after(HEDGE_AFTER + 2 * distance)).await;
        if all.iter().all(Hearing::is_over) {
            return;
        }
    }
}

fn ends(heard: &BTreeMap<NodeId, ChangedKeys>) -> Vec<(NodeId, LogPosition)> {
    heard.iter().filter_map(|(peer, said)| Some((*peer, said.end?))).collect()
}

/// Merges the listing pages of several replicas into one page, which ends where the shortest page ends.
fn unite(own: ChangedKeys, heard: BTreeMap<NodeId, ChangedKeys>) -> ChangedKeys {
    let (end, checkpoints) = (own.end, ends(&heard));
    let pages = Vec::from_iter(heard.into_values().chain([own]));
    let last = pages.iter().filter(|page| page.more).filter_map(|page| Some(page.keys.last()?.key.clone())).min();
    let mut keys = Vec::new();
    add(
        &mut keys,
        pages.into_iter().flat_map(|page| page.keys).filter(|it| last.as_ref().is_none_or(|last| it.key <= last)),
    );
    keys.sort_by(|a, b| a.key.cmp(&b.key));
    ChangedKeys { keys, more: last.is_some(), end, checkpoints }
}

/// Appends the keys of a further replica. If a key is listed already, its read must also cover what the further replica
/// has seen.
fn add(keys: &mut Vec<ChangedKey>, further: impl Iterator<Item = ChangedKey>) {
    let mut indexes = BTreeMap::from_iter(keys.iter().map(|it| it.key.clone()).zip(0..));
    for new in further {
        let index = *indexes.entry(new.key.clone()).or_insert(keys.len());
        match keys.get_mut(index) {
            Some(known) => {
                known.seen.merge(&new.seen);
                known.bytes = known.bytes.max(new.bytes);
            }
            None => keys.push(ChangedKey { position: None, ..new }),
        }
    }
}

/// Adds to the end of the own log the keys that only witnesses have.
async fn add_missed(
    node: &Node<impl Env>,
    (logs, request): (&BucketLogs, &ChangesRequest),
    hearing: Hearing<'_>,
    mut own: ChangedKeys,
    expired_ms: u64,
) -> Answer {
    let (progress, is_enough, has_no_turn) = (hearing.progress, hearing.is_enough_with(&[]), hearing.has_no_turn);
    let (mut missed, mut ends, mut more, mut has_dropped) = (Vec::new(), Vec::new(), !is_enough, false);
    let is_unlogged = |ms: u64| expired_ms < ms && ms <= node.now_ms().saturating_add(AHEAD_MS_MAX);
    for (peer, said) in hearing.heard {
        let (mut bytes, mut reached, mut end) = (0, None, said.end);
        more |= said.more;
        for changed in said.keys {
            if bytes > BYTES_MAX && changed.position.is_some() {
                (end, more) = (reached, true);
                break;
            }
            reached = changed.position.or(reached);
            let held = durable(node, logs, &changed.key).await?.eventual;
            let has_expired = [held.expires_ms(), held.last_expires_ms()].into_iter().flatten().any(is_unlogged);
            if changed.position.is_some() && held.context().includes(&changed.seen) && !has_expired {
                has_dropped = true;
            } else {
                bytes += changed.bytes;
                missed.push(changed);
            }
        }
        ends.extend(end.filter(|end| Some(*end) > progress.at(peer)).map(|end| (peer, end)));
    }
    if has_dropped && own.end != Some(logs.head(progress.partition)) {
        // A key that was dropped may have been logged since.
        own = of_partition(node, (logs, request), progress, true, expired_ms).await?;
        if own.more || own.end.is_none() {
            return Ok(own);
        }
    }
    add(&mut own.keys, missed.into_iter());
    own.checkpoints.extend(ends);
    let has_news = !own.keys.is_empty() || !own.checkpoints.is_empty() || own.end != progress.at(node.me());
    if !is_enough && !has_no_turn {
        // A sync brings the positions that the consumer lacks.
        sync::start_for_checkpoints(node);
    }
    if more && !has_news && !has_no_turn { Err(Refusal::Expired) } else { Ok(ChangedKeys { more, ..own }) }
}

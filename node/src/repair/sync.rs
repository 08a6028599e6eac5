//! Anti-entropy sync: a node compares Merkle trees with its peers, and pulls what it lacks. [`scope`] has the rules.
//!
//! *Upon start*: build the trees that are not stored. *Once per interval*: sync with one peer after the other, then
//! purge tombstones. Under client load, both nodes pause several times as long as they work. A new replica first gets
//! most records by a [bulk copy](copy).

pub mod copy;
pub mod poll;
pub mod scope;

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_anti_entropy::merkle::{KeyCounts, print};
use quorate_anti_entropy::{Ask, Leaves, Listed, Part, index};
use quorate_protocol::limits::{KEY_BYTES_MAX, STATE_BYTES_MAX};
use quorate_protocol::membership::layout::Group;
use quorate_protocol::membership::rebalance::role;
use quorate_protocol::notes::Mark;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Defect, KeyRecord, Siblings, Tick};
use quorate_ring::NodeId;

use super::tombstones;
use super::tombstones::Purger;
use crate::env::{Disk, Event, Page, PageLimit, Walk};
use crate::membership::lag;
use crate::message::{Calls, KeysRequest, ReplicaCall, Taken, TaskRequest, TaskResponse};
use crate::repair::sync::scope::{Fetched, Scope, SyncOutcome, SyncSession, offered};
use crate::replica::index::{Search, list};
use crate::replica::loading::load_all;
use crate::replica::pages::fetch::Fetcher;
use crate::replica::write_queue::WriteSeq;
use crate::replica::{sum, worst_case};
use crate::task::{Interrupted, Throttle, WRONG_ANSWER, ask, lock, notify, rest, rest_factor, wait, walk};
use crate::{Env, Node, replica};

/// The delay before an incomplete sync is repeated, in microseconds. Paxos repair has finished undecided keys by then.
pub(crate) const AGAIN: u64 = 5_000_000;
/// The maximum number of records asked for in one message, and the size in bytes after which no record is added. Both
/// nodes hold all these records in memory.
const BATCH_MAX: usize = 64;
const BATCH_BYTES_MAX: u64 = 2 << 20;
/// Most messages for the versions of one key. Each carries as much as one coordinator lets a key hold.
const VERSION_PAGES_MAX: usize = 32;
/// The limit of one page of keys. A page is read and decoded in one go, so a larger page would add latency to requests.
const PAGE: PageLimit = PageLimit { count: 512, bytes: 256 << 10 };
const PAGE_WITH_VERSIONS: PageLimit = PageLimit { count: 128, ..PAGE };

/// Syncs and purges, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let timing = node.settings.timing;
    let mut rounds = Rounds { purger: Purger::new(node), all_due: node.now(), again: AGAIN };
    loop {
        build_trees(node).await;
        let due = if copy::for_a_while(node).await {
            copy::during(node, rounds.next(node)).await;
            node.now()
        } else {
            rounds.next(node).await
        };
        if wait(node, node.sync_now.raised(), due).await
            && (node.wants_full_sync.swap(false, Ordering::Relaxed) || node.peer_ids().len() <= timing.few_peers)
        {
            (rounds.all_due, rounds.again) = (node.now(), AGAIN);
        }
    }
}

/// Starts a sync with all peers.
pub fn start_with_all(node: &Node<impl Env>) {
    node.wants_full_sync.store(true, Ordering::Relaxed);
    node.sync_now.raise();
}

/// Starts a sync with all peers for a feed that lacks checkpoints, unless this node has recently done so.
pub(crate) fn start_for_checkpoints(node: &Node<impl Env>) {
    let mut due = lock(&node.storage.logs.sync_due);
    if node.now() >= *due {
        *due = node.now().after(AGAIN);
        start_with_all(node);
    }
}

/// The state that is kept from one round of syncs to the next.
struct Rounds {
    purger: Purger,
    /// The time of the next sync with all peers.
    all_due: Tick,
    /// The pause after an incomplete round.
    again: u64,
}

impl Rounds {
    /// Syncs with the peers that are due, and purges. Returns when the next round is due.
    async fn next(&mut self, node: &Node<impl Env>) -> Tick {
        let (timing, began, mut peers) = (node.settings.timing, node.now(), node.peer_ids());
        // Sync with the nearest peers first: data that this node's region has need not cross a wide-area link.
        peers.sort_by_cached_key(|peer| node.peers.distance(*peer));
        let (is_with_all, mut is_whole) = (began >= self.all_due, true);
        let how = How { awaits_copy: true, reports_max: if is_with_all { usize::MAX } else { timing.few_peers } };
        for peer in peers.iter().copied() {
            if is_with_all || is_awaited(node, peer) {
                is_whole &= node.is_up(peer) && try_pull(node, peer, how).await;
            }
        }
        self.purger.purge(node, began).await;
        let (every, is_settled) = (timing.compare_every, is_settled(node));
        if is_with_all {
            self.all_due = began.after(if is_whole && is_settled { every } else { every.min(self.again) });
            // Under linearizable load some key is always undecided, and a peer may be down for days.
            self.again = if is_whole || !is_settled { AGAIN } else { self.again.saturating_mul(2) };
        } else if !is_settled {
            (self.all_due, self.again) = (self.all_due.min(began.after(AGAIN)), AGAIN);
        }
        let is_urgent = peers.iter().any(|peer| node.is_up(*peer) && is_awaited(node, *peer));
        if is_urgent { self.all_due.min(began.after(timing.step_every)) } else { self.all_due }
    }
}

/// How a sync takes part in rebalancing.
#[derive(Clone, Copy)]
struct How {
    /// Whether the sync skips the parts that the bulk copy has yet to fill.
    awaits_copy: bool,
    /// The number of peers to report to: the first ones that are up. As a rule the first member proposes the next
    /// layout.
    reports_max: usize,
}

/// Whether rebalancing or blind writes wait for a sync with this peer.
fn is_awaited(node: &Node<impl Env>, peer: NodeId) -> bool {
    !node.peers.has_caught_up_with(peer) || lock(&node.rebalancer).wait_for(&node.layout(), node.me(), peer)
}

/// Whether no group that this node holds, or will hold, is being rebalanced. A former replica that is down
/// starts a sync when it returns.
fn is_settled(node: &Node<impl Env>) -> bool {
    let is_down = |former| !node.is_up(former);
    node.layout().iter().all(|(_, placed)| placed.rests_without(is_down) || role(placed, node.me()) == Role::Stranger)
}

/// Builds all missing Merkle trees.
pub async fn build_trees(node: &Node<impl Env>) {
    for part in node.layout().parts() {
        if sum(node, part).is_none() {
            count(node, part).await;
        }
    }
    node.is_counted.store(true, Ordering::Relaxed);
}

/// Builds or checks the Merkle tree of one part, from all its records.
pub async fn count(node: &Node<impl Env>, part: StoredPart) {
    node.disk.build_tree(part, rest_factor(node)).await;
}

/// Whether a part is in a damaged file, and building its tree has failed.
pub(crate) fn is_unreadable(node: &Node<impl Env>, part: StoredPart) -> bool {
    node.disk.is_part_damaged(part) && node.is_counted.load(Ordering::Relaxed) && sum(node, part).is_none()
}

/// The groups that have an unreadable part.
pub fn unreadable(node: &Node<impl Env>) -> Vec<Group> {
    let layout = node.layout();
    let is_unreadable = |part: &StoredPart| is_unreadable(node, *part);
    layout.iter().map(|(group, _)| group).filter(|group| layout.parts_of(*group).iter().any(is_unreadable)).collect()
}

/// Pulls from one peer what this node lacks. Returns false if this node may still lack something.
pub async fn with(node: &Node<impl Env>, peer: NodeId) -> bool {
    try_pull(node, peer, How { awaits_copy: false, reports_max: usize::MAX }).await
}

async fn try_pull(node: &Node<impl Env>, peer: NodeId, how: How) -> bool {
    let pulled = pull(node, peer, how).await;
    if let Some(peer) = node.peers.get(peer).filter(|_| node.serves().is_ok()) {
        peer.update(|detector| detector.sync_ended(pulled.is_ok()));
    }
    pulled.inspect_err(|error| tracing::debug!(%peer, %error, "what the peer holds was not compared")).unwrap_or(false)
}

async fn pull(node: &Node<impl Env>, peer: NodeId, how: How) -> Result<bool, Interrupted> {
    node.serves()?;
    // The peer learns this layout before it answers. From then on neither node uses an earlier layout.
    let (began, epoch) = (node.now(), node.epoch());
    let layout = node.layout();
    let (mut session, mut next) = SyncSession::begin(Scope::new(layout.clone(), node.me(), peer), node.options());
    let copying: BTreeSet<_> =
        session.filling().filter(|group| how.awaits_copy && copy::is_due(node, &layout, *group)).collect();
    copying.iter().flat_map(|group| layout.parts_of(*group)).for_each(|part| session.leave_out(part));
    if session.needs_purged() {
        tombstones::pull_purged(node, peer).await?;
    }
    let heads = poll::Heads::ask(node, peer, &layout).await;
    let mut puller = Puller { node, peer, session, written: None };
    let (may_clean, mut differing) = (puller.session.needs_purged(), Vec::new());
    loop {
        next = match next {
            Ask::Sums(parts) => {
                let theirs = ask_sums(node, peer, parts).await?;
                node.storage.with_trees(|trees| puller.session.after_sums(&theirs, trees))
            }
            Ask::Keys(leaves) => {
                let part = (leaves.bucket, leaves.partition);
                differing.extend(may_clean.then(|| leaves.clone()));
                let taken = puller.pull_leaves(leaves).await;
                puller.skip_damaged(part, taken)?;
                puller.session.after_keys()
            }
            Ask::Nothing => break,
        }
    }
    let layout = node.layout();
    let is_taken = |group| lock(&node.rebalancer).has_taken(&layout, group, (node.me(), peer));
    let filling: Vec<Group> =
        puller.session.filling().filter(|group| !is_taken(*group) && !copying.contains(group)).collect();
    for part in filling.into_iter().flat_map(|group| layout.parts_of(group)) {
        let taken = puller.pull_chosen(part).await;
        puller.skip_damaged(part, taken)?;
    }
    heads.note(node, peer, &puller.session).await;
    let SyncOutcome { is_whole, complete, taken, to_clean } = puller.session.end();
    let must_be_durable = !node.options().has(Defect::TakenNotSynced);
    // Reads show only what is durable.
    if let Some(written) = puller.written.filter(|_| must_be_durable) {
        node.disk.durable(written).await?;
    }
    node.env.observe(Event::Synced(peer, &complete, began));
    if copying.is_empty() {
        lag::synced(node, peer, began);
    }
    if is_whole {
        node.peers.get(peer).inspect(|peer| _ = peer.update(|detector| detector.compared(began)));
    }
    if !taken.is_empty() {
        let to_clean: BTreeSet<_> = to_clean.into_iter().flat_map(|group| layout.parts_of(group)).collect();
        differing.retain(|leaves| to_clean.contains(&(leaves.bucket, leaves.partition)));
        for leaves in &differing {
            tombstones::clean(node, leaves).await?;
        }
        if must_be_durable {
            node.disk.sync().await?;
        }
        let taken = Taken { from: peer, groups: taken, epoch };
        node.env.observe(Event::Taken(peer));
        note_pulled(node, node.me(), &taken);
        // A peer that misses this report gets the next one.
        notify(node, TaskRequest::Taken(taken), how.reports_max).await;
    }
    Ok(is_whole)
}

pub(crate) async fn ask_sums(
    node: &Node<impl Env>,
    peer: NodeId,
    parts: Vec<Part>,
) -> Result<Vec<Option<u64>>, Interrupted> {
    let TaskResponse::Sums(sums) = ask(node, peer, TaskRequest::Sums(parts)).await? else { return Err(WRONG_ANSWER) };
    Ok(sums)
}

/// Pulls records from one peer.
struct Puller<'a, E: Env> {
    node: &'a Node<E>,
    peer: NodeId,
    session: SyncSession,
    /// The last write of a pulled record.
    written: Option<WriteSeq>,
}

impl<E: Env> Puller<'_, E> {
    /// Pulls the records that differ in some leaves.
    async fn pull_leaves(&mut self, leaves: Leaves) -> Result<(), Interrupted> {
        let (node, part) = (self.node, (leaves.bucket, leaves.partition));
        let empty = node.storage.with_trees(|trees| {
            leaves.leaves.iter().filter(|leaf| trees.sum(Part::leaf(part.0, part.1, **leaf), &[]) == Some(0)).count()
        });
        // A walk reads the whole part, which pays only if much of the part is missing.
        let held = node.storage.with_trees(|trees| trees.counts(part.0, part.1));
        let is_bulk = 2 * empty > leaves.leaves.len() && 4 * empty as u64 > held.live + held.deleted;
        if !is_bulk && self.pull_by_index(&leaves).await? {
            return Ok(());
        }
        let mut request = KeysRequest { with_versions: 2 * empty > leaves.leaves.len(), leaves, after: None };
        loop {
            let asked = self.before_asking(part).await?;
            let TaskResponse::Keys(page) = ask(node, self.peer, TaskRequest::Keys(request.clone())).await? else {
                return Err(WRONG_ANSWER);
            };
            request.after = page.entries.last().map(|(last, _)| last.key.clone());
            load_all(node, page.entries.iter().map(|(it, _)| StorageKey::new(part.1, part.0, &it.key)).collect()).await;
            let (mut left, mut throttle) = (VecDeque::new(), Throttle::new(node.now()));
            for (listed, versions) in page.entries {
                throttle.next(node).await;
                match versions {
                    Some(siblings) => self.store(part, &listed, ReplicaReply::State { siblings }, asked).await?,
                    None => left.extend(self.if_differs(part, listed)),
                }
            }
            while !left.is_empty() {
                self.fetch(part.0, &mut left).await?;
            }
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Pulls the differing keys in some leaves by comparing the indexes, without reading any record that is equal on
    /// both nodes. Returns false if the peer has no index.
    async fn pull_by_index(&mut self, leaves: &Leaves) -> Result<bool, Interrupted> {
        let (node, part, mut after) = (self.node, (leaves.bucket, leaves.partition), None::<Bytes>);
        loop {
            let request = TaskRequest::Prints(leaves.clone(), after.clone());
            if request.since() > node.layout().version() {
                return Ok(false);
            }
            let TaskResponse::Prints(page) = ask(node, self.peer, request).await? else { return Err(WRONG_ANSWER) };
            let Some(Page { mut entries, more }) = page else { return Ok(false) };
            let ours = list(node, leaves, after.as_deref(), 2 * PAGE.count).await;
            let ours: BTreeSet<u64> = ours.into_iter().flat_map(|page| page.entries).map(|it| it.print).collect();
            after = entries.last().map(|last| last.key.clone());
            entries.retain(|theirs| !ours.contains(&theirs.print));
            for some in entries.chunks(BATCH_MAX) {
                load_all(node, some.iter().map(|it| StorageKey::new(part.1, part.0, &it.key)).collect()).await;
                let mut left: VecDeque<_> = some.iter().filter_map(|it| self.if_differs(part, it.clone())).collect();
                while !left.is_empty() {
                    self.fetch(part.0, &mut left).await?;
                }
            }
            if !more {
                return Ok(true);
            }
        }
    }

    /// Pulls the versions of the keys that are undecided here.
    async fn pull_chosen(&mut self, part: StoredPart) -> Result<(), Interrupted> {
        let node = self.node;
        if node.storage.with_trees(|trees| trees.counts(part.0, part.1).undecided) == 0 {
            return Ok(());
        }
        // A walk shows only what is durable.
        node.disk.sync().await?;
        let pick = |key: &[u8], record: KeyRecord| {
            let is_undecided = KeyCounts::of(&[], &record).undecided > 0;
            is_undecided.then(|| (Listed { has_paxos_state: false, ..Listed::new(key, &record) }, key.len()))
        };
        let mut search = Search::new(part, vec![index::unfinished(part)], PAGE);
        while let Some(page) = search.next(node, pick).await? {
            let mut left = VecDeque::from(page);
            while !left.is_empty() {
                self.fetch(part.0, &mut left).await?;
            }
        }
        Ok(())
    }

    /// Skips a part that is damaged here or at the peer, so that the other parts are still synced.
    fn skip_damaged(&mut self, part: StoredPart, taken: Result<(), Interrupted>) -> Result<(), Interrupted> {
        let Err(Interrupted::Refused(Refusal::Damaged) | Interrupted::RefusedHere(Refusal::Damaged)) = taken else {
            return taken;
        };
        self.session.leave_out(part);
        Ok(())
    }

    /// Waits until the pulled records are durable. Returns this node's role in the part after that.
    async fn before_asking(&mut self, part: StoredPart) -> Result<PartitionRecord, Refusal> {
        if let Some(written) = self.written.take() {
            self.node.disk.durable(written).await?;
        }
        self.node.partition(part).ok_or(Refusal::Stranger)
    }

    /// Returns a key that the peer has listed, unless the key's record is the same on this node.
    fn if_differs(&mut self, (bucket, partition): StoredPart, listed: Listed) -> Option<Listed> {
        let key = StorageKey::new(partition, bucket, &listed.key);
        let ours = latest(self.node, &key).inspect_err(|_unreadable| self.session.leave_out(key.part())).ok()?;
        (print(&listed.key, &ours) != listed.print).then_some(listed)
    }

    /// Pulls the next batch of records. Keys that need another request go back into `left`.
    async fn fetch(&mut self, bucket: BucketId, left: &mut VecDeque<Listed>) -> Result<(), Interrupted> {
        const DID_NOT_FIT: ReplicaReply = ReplicaReply::Refused(Refusal::Overloaded);
        let (mut batch, mut calls, mut bytes) = (Vec::new(), Vec::new(), 0);
        while batch.len() < BATCH_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(listed) = left.pop_front()
        {
            let part = self.node.locate(bucket, &listed.key).part();
            let asked = self.before_asking(part).await?;
            let (micros_left, request) = (self.node.settings.timing.answer_within, listed.request(asked.epoch));
            calls.push(ReplicaCall { bucket, key: listed.key.clone(), micros_left, request });
            bytes = listed.bytes.saturating_add(bytes);
            batch.push((listed, part, asked));
        }
        let TaskResponse::Replica(replies) = ask(self.node, self.peer, TaskRequest::Replica(Calls(calls))).await?
        else {
            return Err(WRONG_ANSWER);
        };
        if replies.len() != batch.len() || replies.iter().all(|reply| *reply == DID_NOT_FIT) {
            return Err(Interrupted::Refused(Refusal::Overloaded));
        }
        let mut throttle = Throttle::new(self.node.now());
        for ((listed, part, asked), mut reply) in batch.into_iter().zip(replies) {
            throttle.next(self.node).await;
            if reply == ReplicaReply::Refused(Refusal::TooLarge) && !listed.has_paxos_state {
                reply = self
                    .fetch_in_pages(part.0, &listed)
                    .await?
                    .map_or(reply, |siblings| ReplicaReply::State { siblings });
            }
            if reply == DID_NOT_FIT {
                left.push_back(listed);
            } else {
                self.store(part, &listed, reply, asked).await?;
                left.extend(listed.rest().and_then(|rest| self.if_differs(part, rest)));
            }
        }
        Ok(())
    }

    /// The versions of a key that do not fit into one message: each side of a partition may have written as many as
    /// allowed. None if the key changes meanwhile.
    async fn fetch_in_pages(&self, bucket: BucketId, listed: &Listed) -> Result<Option<Siblings>, Interrupted> {
        let (mut first, mut live) = (None, Vec::new());
        for _ in 0..VERSION_PAGES_MAX {
            let request =
                TaskRequest::Versions(bucket, listed.key.clone(), u32::try_from(live.len()).unwrap_or(u32::MAX));
            let TaskResponse::Versions(rest, count, page) = ask(self.node, self.peer, request).await? else {
                return Err(WRONG_ANSWER);
            };
            // Under one context versions can only become fewer.
            if *first.get_or_insert_with(|| (rest.clone(), count)) != (rest.clone(), count) {
                break;
            }
            live.extend(page);
            if live.len() as u64 == count {
                return Ok(rest.with_versions(live));
            }
        }
        Ok(None)
    }

    /// Stores the peer's record of a key. `asked` is this node's role in the part at the time of the request.
    async fn store(
        &mut self,
        part @ (bucket, partition): StoredPart,
        listed: &Listed,
        reply: ReplicaReply,
        asked: PartitionRecord,
    ) -> Result<(), Refusal> {
        let (node, key) = (self.node, StorageKey::new(partition, bucket, &listed.key));
        let accepted = if listed.has_paxos_state { latest(node, &key)?.paxos.accepted_at() } else { Ballot::ZERO };
        let layout_stays = node.placement.map();
        let fetched = Fetched { reply, accepted, asked, now: node.partition(part).ok_or(Refusal::Stranger)? };
        let bytes = fetched.reply.bytes() as u64;
        let Some(request) = self.session.take(&key, fetched) else { return Ok(()) };
        node.env.observe(Event::Mark(Mark::Pulled));
        let mut served = replica::serve_with(
            node,
            &node.locate(bucket, &listed.key),
            &request,
            true,
            &mut Fetcher::new(node).set,
            node.now(),
        );
        drop(layout_stays);
        if served.lacks_pages {
            match Box::pin(super::pages::pull(node, &key, (self.peer, asked.since), &request)).await {
                Ok(pulled) => served = pulled,
                Err(refusal) => {
                    tracing::debug!(peer = %self.peer, %refusal, "a collection was not pulled");
                    self.session.leave_out(part);
                    return Ok(());
                }
            }
        }
        if let ReplicaReply::Refused(refusal) = served.reply {
            return Err(refusal);
        }
        // Nothing is written if what the peer has is older.
        if served.after.is_some() {
            self.written = self.written.max(served.after);
            node.env.observe(Event::Pulled(self.peer, partition, bytes));
        }
        Ok(())
    }
}

pub(super) fn latest(node: &Node<impl Env>, key: &StorageKey) -> Result<KeyRecord, Refusal> {
    node.with_record(key, |records, store| records.latest(store, key))
}

/// The Merkle hashes that a peer asks for.
pub(crate) fn sums(node: &Node<impl Env>, peer: NodeId, parts: &[Part]) -> Result<Vec<Option<u64>>, Refusal> {
    node.serves()?;
    let scope = Scope::new(node.layout(), peer, node.me());
    Ok(parts.iter().map(|part| node.storage.with_trees(|trees| scope.sum(*part, trees))).collect())
}

/// The keys that a peer asks for.
pub(crate) async fn keys(
    node: &Node<impl Env>,
    KeysRequest { leaves, after, with_versions }: KeysRequest,
) -> Result<Page<(Listed, Option<Siblings>)>, Refusal> {
    node.serves()?;
    if after.as_ref().is_some_and(|after| after.len() > KEY_BYTES_MAX) {
        return Err(Refusal::Malformed);
    }
    let part = (leaves.bucket, leaves.partition);
    let role = node.partition(part).ok_or(Refusal::UnknownBucket)?.role;
    // A walk lists only durable records, but the hashes include pending writes.
    node.disk.sync().await?;
    let with_versions = with_versions && matches!(role, Role::Home | Role::Leaving);
    let limit = if with_versions { PAGE_WITH_VERSIONS } else { PAGE };
    let pick = move |key: &[u8], record: KeyRecord| {
        let listed = Listed::new(key, &record);
        let comes_along = with_versions && !listed.has_paxos_state && record.eventual.bytes() <= limit.bytes;
        let versions = comes_along.then_some(record.eventual);
        let bytes = key.len() + versions.as_ref().map_or(0, Siblings::bytes);
        Some(((offered(listed, role), versions), bytes))
    };
    let page = walk(node, Walk { after, leaves: Some(leaves.leaves), ..Walk::over(part, limit) }, pick).await;
    if page == Err(Refusal::Damaged) {
        // This count fails too, and leaves the part without a hash, so that no node considers the part intact.
        count(node, part).await;
    }
    let carried = page.iter().flat_map(|page| &page.entries).filter(|(_, versions)| versions.is_some());
    worst_case::delay_keys(node, carried.map(|(listed, _)| StorageKey::new(part.1, part.0, &listed.key))).await;
    page
}

/// The keys that a peer asks the index for.
pub(crate) async fn prints(
    node: &Node<impl Env>,
    leaves: &Leaves,
    after: Option<Bytes>,
) -> Result<Option<Page<Listed>>, Refusal> {
    node.serves()?;
    if after.as_ref().is_some_and(|after| after.len() > KEY_BYTES_MAX) || !leaves.leaves.is_sorted_by(|a, b| a < b) {
        return Err(Refusal::Malformed);
    }
    let role = node.partition((leaves.bucket, leaves.partition)).ok_or(Refusal::UnknownBucket)?.role;
    // The index has only durable records, but the hashes include pending writes.
    node.disk.sync().await?;
    let began = node.now();
    let page = list(node, leaves, after.as_deref(), PAGE.count).await;
    rest(node, node.now().since(began)).await;
    Ok(page.map(|Page { entries, more }| Page {
        entries: entries.into_iter().map(|it| offered(it, role)).collect(),
        more,
    }))
}

/// The versions that a peer asks for.
pub(crate) async fn versions(
    node: &Node<impl Env>,
    bucket: BucketId,
    key: &[u8],
    after: u32,
) -> Result<TaskResponse, Refusal> {
    let served = replica::serve(node, &node.locate(bucket, key), &ReplicaRequest::Read { strict: None }, true);
    let siblings = match served.reply {
        ReplicaReply::State { siblings } | ReplicaReply::Undecided { siblings } => siblings,
        ReplicaReply::Refused(refusal) => return Err(refusal),
        ReplicaReply::Stored
        | ReplicaReply::Paxos(_)
        | ReplicaReply::Same
        | ReplicaReply::NothingNew
        | ReplicaReply::Recalled { .. }
        | ReplicaReply::RecalledStored { .. }
        | ReplicaReply::RecalledAll { .. } => {
            unreachable!("a read is answered with a state")
        }
    };
    if let Some(written) = served.after {
        node.disk.durable(written).await?;
    }
    let mut bytes = 0;
    let page = siblings.live().skip(after as usize).take_while(|(_, version)| {
        bytes += version.value().map_or(0, |value| value.len());
        bytes <= STATE_BYTES_MAX
    });
    let page = page.map(|(dot, version)| (dot, version.clone())).collect();
    Ok(TaskResponse::Versions(siblings.without_versions(), siblings.live_count() as u64, page))
}

/// Notes that a node, perhaps this one, has pulled some groups completely.
pub(crate) fn note_pulled(node: &Node<impl Env>, by: NodeId, Taken { from, groups, epoch }: &Taken) {
    let (layout, mut rebalancer) = (node.layout(), lock(&node.rebalancer));
    groups.iter().for_each(|group| rebalancer.taken(&layout, *group, *epoch, (by, *from), node.options()));
}

//! Bulk copy: fills a new replica faster than a Merkle sync can. The replica reads each *part* (one bucket in one
//! partition) once from one old replica, in the order of the keys.
//!
//! **Promise.** The copy only saves time. The sync that follows finds what the copy has missed, and only that sync
//! counts for rebalancing. So a cursor may be lost, and the copy of a part may continue from another source.
//!
//! **Rules.**
//! - *Upon a part in which this node is new, or has lost its data*: pull the source's summary of purged tombstones,
//!   then page after page, within the [rate](Layout::move_rate). Syncs skip the part meanwhile.
//! - *With regions*: copy within the own region. If all its replicas are new, the first copies from the nearest other
//!   region, and the rest from that one. The first replica makes the others wait until it has the part, unless its own
//!   copies fail.
//! - *Upon a request for a page*: send versions, and the Paxos states that are known to be chosen.
//! - *Upon a page*: merge it like any write, unless the replicas have changed. Then store the cursor, from which the
//!   copy continues.
//! - *Upon an error*: use other sources next time. Leave a damaged part to the sync, which has it repaired.

mod pace;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::future::join;
use futures::{StreamExt, stream};
use quorate_anti_entropy::sync::is_chosen;
use quorate_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_protocol::membership::layout::{Group, Layout, Placed};
use quorate_protocol::membership::rebalance::RECORD_BYTES_MIN;
use quorate_protocol::paxos::{Accepted, PaxosRequest};
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{KeyRecord, Options, Tick};
use quorate_ring::{NodeId, RingEpoch};

use self::pace::{Speed, TokenBucket};
use crate::env::{CopyCursor, Disk, Event, Page, PageLimit, Tables, Walk, Write};
use crate::message::{Copied, TaskRequest, TaskResponse};
use crate::repair::pages::pull;
use crate::repair::tombstones::pull_purged;
use crate::replica::Served;
use crate::replica::loading::load_all;
use crate::task::{Interrupted, WRONG_ANSWER, ask, lock};
use crate::{Env, Node, replica};

/// Parts that a node copies at a time, each with one page under way.
const PARTS_AT_ONCE: usize = 8;
/// The limit of one copied page. The writes of clients share their commits with a page, so a larger page would add to
/// their latency.
const PAGE: PageLimit = PageLimit { count: 128, bytes: 96 << 10 };
/// A larger record is left to the sync.
const RECORD_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
/// Records that a node stores before it yields to other tasks.
const YIELD_EVERY: usize = 8;

/// The state that all bulk copies of one node share.
#[derive(Debug, Default)]
pub struct Copier {
    tokens: Mutex<TokenBucket>,
    speed: Mutex<Speed>,
    /// Chooses among the sources of a part.
    failures: AtomicUsize,
    /// A copy has failed in the last pass.
    has_failed: AtomicBool,
}

impl Copier {
    /// The bytes of keys and values that the node has lately gained in a second; 0 if it has not measured that.
    pub fn bytes_per_second(&self) -> u64 {
        lock(&self.speed).bytes_per_second
    }
}

/// The copy of one part.
#[derive(Debug)]
struct Job {
    part: StoredPart,
    source: NodeId,
    /// The source is a new replica too.
    is_second_hand: bool,
    cursor: CopyCursor,
}

/// Whether this node has yet to copy some part of a group, and can.
pub(super) fn is_due(node: &Node<impl Env>, layout: &Layout, group: Group) -> bool {
    !jobs(node, layout, group, layout.of(group)).is_empty()
}

fn jobs(node: &Node<impl Env>, layout: &Layout, group: Group, placed: &Placed) -> Vec<Job> {
    let is_on = node.settings.timing.copy_for > 0;
    if !is_on || group == Group::OF_LAYOUT || !placed.is_newcomer(node.me()) {
        return Vec::new();
    }
    let sources = sources(node, layout, placed);
    let turn = usize::from(group.partition.0) + node.copier.failures.load(Ordering::Relaxed);
    let cursors = lock(&node.storage.copies);
    let job = |part| {
        let cursor = cursors.get(&part).filter(|cursor| cursor.since == placed.since).cloned();
        let cursor = cursor.unwrap_or(CopyCursor { since: placed.since, ..CopyCursor::default() });
        let source = sources[turn.checked_rem(sources.len())?];
        (!cursor.is_done).then_some(Job { part, source, is_second_hand: placed.is_newcomer(source), cursor })
    };
    layout.parts_of(group).into_iter().filter_map(job).collect()
}

/// Returns the replicas to copy from. After an error, any old replica will do.
fn sources(node: &Node<impl Env>, layout: &Layout, placed: &Placed) -> Vec<NodeId> {
    let up = || placed.homes.iter().filter(|it| node.is_up(*it));
    let mut old: Vec<_> = up().filter(|it| !placed.is_newcomer(*it)).collect();
    let nearest = old.iter().copied().min_by_key(|it| node.peers.distance(*it));
    let Some(nearest) = nearest.filter(|_| node.peers.has_far() && !node.copier.has_failed.load(Ordering::Relaxed))
    else {
        return old;
    };
    old.retain(|it| layout.regions().of(*it) == layout.regions().of(nearest));
    let first_here = up().find(|it| !node.is_far(*it)).filter(|first| *first != node.me() && node.is_far(nearest));
    first_here.map_or(old, |first| vec![first])
}

/// Goes on copying while other work is done.
pub(super) async fn during(node: &Node<impl Env>, work: impl Future) {
    let is_done = AtomicBool::new(false);
    let work = async {
        work.await;
        is_done.store(true, Ordering::Relaxed);
    };
    let copy = async {
        let mut is_left = true;
        while is_left && !is_done.load(Ordering::Relaxed) {
            is_left = for_a_while(node).await;
        }
    };
    join(work, copy).await;
}

/// Copies the parts that are due, for a limited time. Returns true if the time was up first.
pub(super) async fn for_a_while(node: &Node<impl Env>) -> bool {
    let layout = node.layout();
    let mut due: Vec<_> = layout.iter().flat_map(|(group, placed)| jobs(node, &layout, group, placed)).collect();
    if due.is_empty() || node.serves().is_err() {
        return false;
    }
    lock(&node.copier.speed).resume(node.now());
    let (has_failed, is_refused) = (&AtomicBool::new(false), &AtomicBool::new(false));
    let failed = |peer: NodeId, error: Interrupted| {
        tracing::debug!(%peer, %error, "a copy from the peer was interrupted");
        has_failed.store(true, Ordering::Relaxed);
        // As on a full disk: further pages would travel in vain.
        is_refused.fetch_or(matches!(error, Interrupted::RefusedHere(_)), Ordering::Relaxed);
    };
    for source in due.iter().map(|job| job.source).collect::<BTreeSet<_>>() {
        if let Err(error) = pull_purged(node, source).await {
            due.retain(|job| job.source != source);
            failed(source, error);
        }
    }
    let until = node.now().after(node.settings.timing.copy_for);
    let copy = |mut job: Job| async move {
        while !job.cursor.is_done && !is_refused.load(Ordering::Relaxed) && take_tokens(node, until).await {
            match job.next_page(node).await {
                Ok(()) => {}
                Err(Interrupted::Refused(Refusal::Damaged) | Interrupted::RefusedHere(Refusal::Damaged)) => {
                    job.cursor.is_done = true;
                }
                Err(Interrupted::Refused(Refusal::Overloaded)) if job.is_second_hand => {
                    return lock(&node.copier.tokens).correct(PAGE.bytes as u64, 0);
                }
                Err(error) => return failed(job.source, error),
            }
            lock(&node.storage.copies).insert(job.part, job.cursor.clone());
        }
    };
    stream::iter(due).for_each_concurrent(PARTS_AT_ONCE, copy).await;
    node.copier.failures.fetch_add(has_failed.load(Ordering::Relaxed).into(), Ordering::Relaxed);
    node.copier.has_failed.store(has_failed.load(Ordering::Relaxed), Ordering::Relaxed);
    lock(&node.copier.speed).add(0, node.now());
    node.now() >= until
}

/// Waits until the rate allows a page, and pays for a full one. False if `until` comes first.
async fn take_tokens(node: &Node<impl Env>, until: Tick) -> bool {
    while node.now() < until {
        let taken = lock(&node.copier.tokens).take(PAGE.bytes as u64, node.layout().move_rate(), node.now());
        let Err(micros) = taken else { return true };
        // The rate may change, and a short page gives tokens back.
        node.env.sleep_until(until.min(node.now().after(micros.min(node.settings.timing.step_every)))).await;
    }
    false
}

impl Job {
    /// Copies one page, durably.
    async fn next_page(&mut self, node: &Node<impl Env>) -> Result<(), Interrupted> {
        let (bucket, partition) = self.part;
        let request = TaskRequest::Copy(self.part, self.cursor.after.clone());
        let TaskResponse::Copy(Page { mut entries, more }) = ask(node, self.source, request).await? else {
            return Err(WRONG_ANSWER);
        };
        let cost = entries.iter().map(|record| RECORD_BYTES_MIN.max(with_pages(record) as u64)).sum();
        lock(&node.copier.tokens).correct(PAGE.bytes as u64, cost);
        // The key is copied, because a reference to it could keep its whole page in memory.
        self.cursor.after = entries.last().filter(|_| more).map(|last| Bytes::copy_from_slice(&last.key));
        self.cursor.is_done = self.cursor.after.is_none();
        if entries.is_empty() {
            return Ok(());
        }
        let held = || node.storage.with_trees(|trees| trees.counts(bucket, partition).live_bytes);
        let before = held();
        while !entries.is_empty() {
            let some: Vec<_> = entries.drain(..YIELD_EVERY.min(entries.len())).collect();
            load_all(node, some.iter().map(|record| StorageKey::new(partition, bucket, &record.key)).collect()).await;
            for record in some {
                let key = node.locate(bucket, &record.key);
                for request in self.store(node, record)? {
                    let _the_sync_finds_it =
                        Box::pin(pull(node, &key, (self.source, self.cursor.since), &request)).await;
                }
            }
            node.env.yield_now().await;
        }
        lock(&node.copier.speed).add(held().saturating_sub(before), node.now());
        let written = node.disk.access(|disk| disk.write(Write::Copy(self.part, &self.cursor)))?;
        Ok(node.disk.durable(written).await?)
    }

    /// Returns the requests that lack pages.
    fn store(&self, node: &Node<impl Env>, record: Copied) -> Result<Vec<ReplicaRequest>, Refusal> {
        let _layout_stays = node.placement.map();
        // This node may have left and come back since it asked, and the record may hold a value that was purged.
        let partition =
            node.partition(self.part).filter(|it| it.since == self.cursor.since).ok_or(Refusal::Stranger)?;
        let (key, bytes) = (node.locate(self.part.0, &record.key), record.bytes() as u64);
        let mut left = Vec::new();
        for request in requests(record, partition.epoch) {
            match replica::serve(node, &key, &request, true) {
                Served { lacks_pages: true, .. } => left.push(request),
                Served { reply: ReplicaReply::Refused(refusal), .. } => return Err(refusal),
                _ => {}
            }
        }
        node.env.observe(Event::Pulled(self.source, self.part.1, bytes));
        Ok(left)
    }
}

/// The requests that store a record at the local replica.
fn requests(Copied { chosen, versions, .. }: Copied, epoch: RingEpoch) -> impl Iterator<Item = ReplicaRequest> {
    let learn = chosen.map(Arc::unwrap_or_clone).map(|Accepted { ballot, state }| ReplicaRequest::Paxos {
        epoch,
        request: PaxosRequest::Learn { ballot, state: Some(Box::new(state)) },
    });
    learn.into_iter().chain(versions.map(|delta| ReplicaRequest::Replicate { strict: None, delta }))
}

/// Reads the page that a new replica asks for. The new replica limits the rate, so this node does not pause.
pub(crate) async fn page(
    node: &Node<impl Env>,
    part: StoredPart,
    after: Option<Bytes>,
) -> Result<Page<Copied>, Refusal> {
    node.serves()?;
    if after.as_ref().is_some_and(|after| after.len() > KEY_BYTES_MAX) {
        return Err(Refusal::Malformed);
    }
    node.partition(part).filter(|partition| partition.role == Role::Home).ok_or(Refusal::Stranger)?;
    if is_copying(node, part) {
        return Err(Refusal::Overloaded);
    }
    let options = node.options();
    let pick = move |key: &[u8], record| Some(offered(key, record, options));
    node.disk.walk(Walk { after, ..Walk::over(part, PAGE) }, pick).await
}

/// Whether this node is about to copy a part itself.
fn is_copying(node: &Node<impl Env>, part: StoredPart) -> bool {
    let layout = node.layout();
    let Some(placed) = layout.of_part(part).filter(|it| node.peers.has_far() && it.is_newcomer(node.me())) else {
        return false;
    };
    let is_done = lock(&node.storage.copies).get(&part).is_some_and(|it| it.since == placed.since && it.is_done);
    !is_done && !node.copier.has_failed.load(Ordering::Relaxed) && !sources(node, &layout, placed).is_empty()
}

/// About how many bytes travel for a record, with the pages of its collection.
fn with_pages(record: &Copied) -> usize {
    let versions = record.versions.iter().chain(record.chosen.iter().map(|chosen| &chosen.state.siblings));
    record.bytes() + versions.filter(|it| it.is_paged()).map(|it| 2 * it.collection_bytes()).max().unwrap_or(0)
}

/// Returns the contents of a record that are sent to a new replica, and the number of bytes that were read for the
/// record.
fn offered(key: &[u8], KeyRecord { eventual, paxos, .. }: KeyRecord, options: Options) -> (Copied, usize) {
    let chosen = paxos.accepted.filter(|accepted| is_chosen(accepted.ballot, paxos.decided, options));
    let is_news = chosen.as_ref().map_or(!eventual.is_empty(), |chosen| chosen.state.siblings != eventual);
    let record = Copied { key: Bytes::copy_from_slice(key), chosen, versions: is_news.then_some(eventual) };
    let bytes = with_pages(&record);
    (if bytes <= RECORD_BYTES_MAX { record } else { Copied { chosen: None, versions: None, ..record } }, bytes)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::Body;
    use quorate_protocol::pages::Pager;
    use quorate_protocol::paxos::state::Authorship;
    use quorate_protocol::paxos::{Ballot, Change, PaxosState};
    use quorate_protocol::version::hlc::Hlc;

    use super::*;

    #[test]
    fn a_state_travels_only_if_it_is_chosen_and_its_value_travels_once() {
        let (ballot, put) = (Ballot { counter: 1, ..Ballot::ZERO }, Change::Write(Body::Value("v".into())));
        let (state, _) =
            PaxosState::default().apply(&put, Authorship { ballot, hlc: Hlc(1), op: None }, &Pager::none());
        let (mut record, accepted) = (KeyRecord::default(), Arc::new(Accepted { ballot, state }));
        record.paxos.accepted = Some(Arc::clone(&accepted));
        let copied = |chosen| Copied { key: "k".into(), chosen, versions: None };
        assert_eq!(offered(b"k", record.clone(), Options::default()).0, copied(None));
        record.paxos.learn(&accepted, &mut record.eventual).expect("one state");
        assert_eq!(offered(b"k", record, Options::default()).0, copied(Some(accepted)));
    }
}

//! Repair of large collections: a replica that is far behind catches up in the background, and unused pages are
//! deleted.
//!
//! A large collection is a tree of *pages*, and one request may fetch only a limited number of them. The *view* is the
//! set of versions that the replica shows to eventual reads.
//!
//! **Rules of catching up.**
//! - *Upon a request that was refused because it needs too many pages*, and *upon writes that are far ahead of the
//!   record*: read the key from each other replica, and [`pull`] that replica's versions. This is read repair, but with
//!   enough time to copy a whole tree.
//! - *Upon an undecided Paxos state that a request cannot merge with the view*: merge the two here, and keep the result
//!   for the next Paxos rounds. The record does not change.
//! - A node that is no replica of the key asks the replicas to catch up.

mod copy;
pub mod sweep;

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use quorate_protocol::Siblings;
use quorate_protocol::notes::Mark;
use quorate_protocol::pages::{Shape, Trees};
use quorate_protocol::paxos::message::{PaxosReply, PaxosRequest, View};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::version::siblings::Joined;
use quorate_ring::{NodeId, RingEpoch};

use self::copy::Copy;
use super::sync::latest;
use crate::env::Event;
use crate::message::{Calls, PagesRequest, ReplicaCall, TaskRequest, TaskResponse};
use crate::replica::pages::fetch::{Fetcher, about, other_replicas};
use crate::replica::pages::pins;
use crate::replica::{self, Served, brought};
use crate::task::{AT_ONCE_MAX, Interrupted, WRONG_ANSWER, ask, lock};
use crate::{Env, Node};

/// The most times that a copy merges the writes that the replica has received meanwhile, before the copy gives up.
const MERGES_MAX: usize = 8;

/// The pause between two catch-ups of a key, in microseconds.
const PAUSE: u64 = 20_000;

/// Catches up and collects garbage, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let catching_up = async {
        let mut running = FuturesUnordered::new();
        loop {
            let due = match running.len() {
                0 => Some(next_due(node).await),
                AT_ONCE_MAX.. => running.next().await.and(None),
                _ => match select(pin!(next_due(node)), running.next()).await {
                    Either::Left((key, _)) => Some(key),
                    Either::Right(_) => None,
                },
            };
            if let Some(key) = due {
                running.push(catch_up_and_pause(node, key));
            }
        }
    };
    futures::future::join(catching_up, sweep::run(node)).await;
}

/// Waits for a key that has to catch up, and is not doing so.
async fn next_due(node: &Node<impl Env>) -> StorageKey {
    let pages = &node.storage.pages;
    loop {
        if let Some((key, noted)) = lock(&pages.behind).iter_mut().find(|(_, it)| !it.is_running) {
            (noted.is_due, noted.is_running) = (false, true);
            return key.clone();
        }
        pages.catch_up_now.raised().await;
    }
}

async fn catch_up_and_pause(node: &Node<impl Env>, key: StorageKey) {
    let pages = &node.storage.pages;
    catch_up(node, &key).await;
    lock(&pages.behind).entry(key.clone()).and_modify(|it| (it.ahead_bytes, it.is_pausing) = (0, true));
    node.env.sleep_until(node.now().after(PAUSE)).await;
    let noted = lock(&pages.behind).remove(&key);
    noted.filter(|noted| noted.is_due).inspect(|noted| pages.catch_up(&key, noted.ahead_bytes));
}

async fn catch_up(node: &Node<impl Env>, key: &StorageKey) {
    let Some(asked) = node.partition(key.part()).filter(|it| it.role.is_listed()) else {
        let asks = other_replicas(node, key).into_iter().map(|peer| ask(node, peer, about(key, PagesRequest::CatchUp)));
        return drop(futures::future::join_all(asks).await);
    };
    let own = latest(node, key).ok().and_then(|record| record.paxos.accepted);
    let mut highest = own.map(|it| (it.ballot, None, it.state.clone()));
    for peer in other_replicas(node, key) {
        match catch_up_with(node, key, peer, asked).await {
            Ok(Some(View { accepted, state: Some(state), .. }))
                if highest.as_ref().is_none_or(|it| it.0 < accepted) =>
            {
                highest = Some((accepted, Some(peer), state));
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%peer, %error, "a collection has not caught up with the peer"),
        }
    }
    let Some((_, source, state)) = highest else { return };
    for version in state.votes.staged().into_iter().chain([&state.siblings]) {
        if let Err(refusal) = prepare_round(node, key, source, version).await {
            tracing::debug!(%refusal, "the Paxos state of a collection was not copied");
        }
    }
}

/// Pulls a peer's view, and its Paxos state if that is chosen and stages nothing. Returns what it has accepted.
async fn catch_up_with(
    node: &Node<impl Env>,
    key: &StorageKey,
    peer: NodeId,
    PartitionRecord { epoch, since, .. }: PartitionRecord,
) -> Result<Option<View>, Interrupted> {
    let read = |request| async move {
        let (name, micros_left) = (Bytes::copy_from_slice(key.key()), node.settings.timing.answer_within);
        let calls = Calls(vec![ReplicaCall { bucket: key.bucket(), key: name, micros_left, request }]);
        let TaskResponse::Replica(mut replies) = ask(node, peer, TaskRequest::Replica(calls)).await? else {
            return Err(WRONG_ANSWER);
        };
        Ok(replies.pop())
    };
    if let Some(ReplicaReply::State { siblings } | ReplicaReply::Undecided { siblings }) =
        read(ReplicaRequest::Read { strict: Some(epoch) }).await?
    {
        pull(node, key, (peer, since), &ReplicaRequest::Replicate { strict: None, delta: siblings }).await?;
        node.env.observe(Event::Mark(Mark::CaughtUp));
    }
    let reply = read(ReplicaRequest::Paxos { epoch, request: PaxosRequest::Read { full: true } }).await?;
    let Some(ReplicaReply::Paxos(reply)) = reply else { return Ok(None) };
    let PaxosReply::View(view) = *reply else { return Err(WRONG_ANSWER) };
    if let Some(state) = view.state.clone().filter(|it| view.accepted == view.decided && it.votes.staged().is_none()) {
        let request = PaxosRequest::Learn { ballot: view.accepted, state: Some(Box::new(state)) };
        pull(node, key, (peer, since), &ReplicaRequest::Paxos { epoch, request }).await?;
    }
    Ok(Some(view))
}

/// Makes sure that a request can accept a Paxos state, and its merge with the view.
async fn prepare_round(
    node: &Node<impl Env>,
    key: &StorageKey,
    source: Option<NodeId>,
    state: &Siblings,
) -> Result<(), Refusal> {
    let (record, mut fetcher) = (latest(node, key)?, Fetcher::new(node));
    let trial = fetcher.run(node, key, |pager| {
        let mut merged = state.clone().merged(&record.eventual);
        merged.join_layers(pager);
        Trees::new(record.roots(), pager).lacked(merged.roots().chain(state.roots()), pager.shape().fetch_bytes);
    });
    if trial.await.is_err() {
        let copy = Copy::begin(node, key).await?;
        copy.tree(state, source, pins::number(node)).await?;
        copy.keep(copy.merge_with_view(state).await?)?;
    }
    Ok(())
}

/// Serves a `Replicate` or a `Learn` with versions from a peer, however many pages that takes. The key's replicas must
/// be the same as `since` that ring epoch.
pub(crate) async fn pull(
    node: &Node<impl Env>,
    key: &StorageKey,
    (peer, since): (NodeId, RingEpoch),
    request: &ReplicaRequest,
) -> Result<Served, Refusal> {
    let version = brought(request).ok_or(Refusal::Malformed)?;
    // A small collection needs no pin: it arrives before the peer's cache has evicted it.
    let is_large = version.collection_bytes() > Shape::of(node.options()).answer_bytes;
    let (number, mut is_pinned) = (pins::number(node), is_large);
    let mut source = Source { peer, since, joined: None, pin: is_large.then(|| (number, version.clone())) };
    let mut served = source.serve(node, key, request).await;
    if matches!(served, Ok(None)) {
        (served, is_pinned) = (Box::pin(source.copy_and_serve(node, key, (request, version), number)).await, true);
    }
    if is_pinned {
        let _the_lease_ends_it = ask(node, peer, about(key, PagesRequest::Unpin(number))).await;
    }
    served?.ok_or(Refusal::Overloaded)
}

/// Where a pull gets its pages.
struct Source {
    peer: NodeId,
    since: RingEpoch,
    pin: Option<(u64, Siblings)>,
    /// The last join of its copy.
    joined: Option<Arc<Joined>>,
}

impl Source {
    /// Serves a request within the limits of one. None if that is not enough.
    async fn serve(
        &self,
        node: &Node<impl Env>,
        key: &StorageKey,
        request: &ReplicaRequest,
    ) -> Result<Option<Served>, Refusal> {
        let mut fetcher = Fetcher::new(node);
        (fetcher.source, fetcher.pin) = (Some(self.peer), self.pin.clone());
        fetcher.set.merged = self.joined.clone();
        loop {
            let served = {
                let _layout_stays = node.placement.map();
                // This node may have left and come back meanwhile, and the versions may hold a value that was purged.
                node.partition(key.part()).filter(|it| it.since == self.since).ok_or(Refusal::Stranger)?;
                replica::serve_with(node, key, request, true, &mut fetcher.set, node.now())
            };
            match served.reply {
                _ if served.lacks_pages => {}
                ReplicaReply::Refused(refusal) => return Err(refusal),
                _ => return Ok(Some(served)),
            }
            let before = fetcher.bytes_left;
            if fetcher.fetch(node, key).await.is_err() {
                return Ok(None);
            }
            node.env.observe(Event::PagesPulled(self.peer, key.partition(), (before - fetcher.bytes_left) as u64));
        }
    }

    async fn copy_and_serve(
        &mut self,
        node: &Node<impl Env>,
        key: &StorageKey,
        (request, version): (&ReplicaRequest, &Siblings),
        pin: u64,
    ) -> Result<Option<Served>, Refusal> {
        let copy = Copy::begin(node, key).await?;
        // Another copy may have brought the version meanwhile.
        if let Some(served) = self.serve(node, key, request).await? {
            return Ok(Some(served));
        }
        copy.tree(version, Some(self.peer), pin).await?;
        let mut merged = version.clone();
        for _ in 0..MERGES_MAX {
            let joined = copy.merge_with_view(&merged).await?;
            merged = joined.result.clone();
            self.joined = Some(Arc::new(Joined { version: merged.clone(), ..joined }));
            let replicate = ReplicaRequest::Replicate { strict: None, delta: merged.clone() };
            if let Some(served) = self.serve(node, key, &replicate).await? {
                let is_all = matches!(request, ReplicaRequest::Replicate { .. });
                return if is_all { Ok(Some(served)) } else { self.serve(node, key, request).await };
            }
        }
        Ok(None)
    }
}

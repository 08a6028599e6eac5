//! Watches: a client's long poll for the keys that have changed at this replica.
//!
//! **Promise.** A new layout makes a client list its keys only if the layout may have changed them. Each replica tells
//! of what it stores, so a move needs no listing while the client [polls](quorate_protocol::client::watch::polls) the
//! new replicas.
//!
//! **Rules**, upon a new layout.
//! - *The bucket was cleared or removed*: answer that the list is incomplete.
//! - *The keys have other replicas*: answer with them.
//! - *Rights have changed*: answer with no keys. The answer and the next poll are checked.
//! - Otherwise keep waiting.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, select};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::FollowRequest;
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::polls::{LAYOUTS_UNSEEN_MAX, Replicas, Since};
use quorate_protocol::client::watch::{News, Position};
use quorate_protocol::membership::layout::{Layout, Placed};
use quorate_protocol::{BucketId, Defect, Tick};
use quorate_ring::NodeId;
use xxhash_rust::xxh3::Xxh3Default;

use super::keyspace;
use crate::admission::in_flight::admit_weak;
use crate::replica::watchers::{WatchId, Watchers, Within};
use crate::{Env, Node};

/// The longest poll, whatever the client asks for: a day.
const WAIT_MICROS_MAX: u64 = 24 * 60 * 60 * 1_000_000;

/// Answers when some of the client's keys have changed or have other replicas, or with no keys shortly before the
/// deadline. The waiting request holds no permit.
///
/// # Errors
/// The request is refused.
pub async fn follow(node: &Node<impl Env>, request: FollowRequest) -> Result<(News<Bytes>, Replicas), Failure> {
    let FollowRequest { followed, since, epoch, micros_left } = request;
    let mut poll = Poll::begin(node, followed, micros_left)?;
    let Followed { bucket, name, is_key } = &poll.followed;
    let partition = match is_key {
        true => Some(node.locate(*bucket, name).partition()),
        false => poll.layout.partitions().of_prefix(name),
    };
    let within = (*bucket, partition);
    poll.since = match since {
        Since::Now => None,
        Since::Position(since) => Some(poll.masked(since)),
        // The node has yet to learn the layout that makes it a replica.
        Since::Replica if poll.layout.epoch() < epoch && !replicas(&poll.layout, within).contains(&node.me()) => {
            Some(poll.position)
        }
        Since::Replica => node.storage.watchers.lock().replica_since(within),
    };
    // The last layout that has the replicas that the client knows, and its ring epoch.
    let (mut same, mut same_until) = (None::<Arc<Layout>>, epoch);
    loop {
        let layout = Arc::clone(&poll.layout);
        let is_same = layout.epoch() <= same_until
            || placements(&layout, within).iter().all(|placed| placed.since <= same_until)
            || (layout.epoch().0 - same_until.0 <= LAYOUTS_UNSEEN_MAX
                && same.as_ref().is_some_and(|same| replicas(same, within) == replicas(&layout, within)))
            || (since != Since::Now && node.options().has(Defect::NewReplicaNotAnnounced));
        if is_same && layout.epoch() >= same_until {
            (same_until, same) = (layout.epoch(), Some(Arc::clone(&layout)));
        }
        if let Some(news) = poll.next(!is_same).await {
            let is_newer = layout.epoch() > epoch;
            let nodes = if is_newer { replicas(&layout, within).into_iter().collect() } else { Vec::new() };
            return Ok((news, Replicas { epoch: layout.epoch(), nodes, same_until }));
        }
    }
}

fn placements(layout: &Layout, (keyspace, partition): Within) -> &[Placed] {
    match partition {
        Some(partition) => layout.of_part((keyspace, partition)).map_or(&[], std::slice::from_ref),
        None => layout.of_keyspace(keyspace),
    }
}

fn replicas(layout: &Layout, within: Within) -> BTreeSet<NodeId> {
    placements(layout, within).iter().flat_map(|placed| placed.homes.iter()).collect()
}

/// One long poll, which may outlast many layouts.
struct Poll<'a, E: Env> {
    node: &'a Node<E>,
    /// The bucket as the client knows it. `followed` names the keyspace.
    bucket: BucketId,
    followed: Followed,
    until: Tick,
    /// The last layout that the poll has looked at.
    layout: Arc<Layout>,
    /// A position from before the first such layout was read.
    position: Position,
    /// See [`mask`].
    mask: u64,
    since: Option<Position>,
}

/// Returns a hash of all that a client's positions depend on. It is mixed into the positions, so that they are invalid
/// under a layout with another hash.
fn mask(layout: &Layout, bucket: BucketId) -> u64 {
    let mut hasher = Xxh3Default::new();
    (layout.keyspace(bucket), layout.buckets().get(&bucket).map(|it| it.show_newest)).hash(&mut hasher);
    hasher.finish()
}

impl<'a, E: Env> Poll<'a, E> {
    fn begin(node: &'a Node<E>, followed: Followed, micros_left: u64) -> Result<Self, Failure> {
        admit_weak(node)?;
        let position = node.storage.watchers.lock().begin();
        let (bucket, layout) = (followed.bucket, node.layout());
        let followed = Followed { bucket: keyspace(node, bucket)?, ..followed };
        let (until, mask) = (node.now().after(micros_left.min(WAIT_MICROS_MAX) * 9 / 10), mask(&layout, bucket));
        Ok(Self { node, bucket, followed, until, layout, position, mask, since: None })
    }

    /// Converts a client's position into one of the table, or the other way.
    fn masked(&self, position: Position) -> Position {
        Position { run: position.run ^ self.mask, ..position }
    }

    /// Waits for the answer, unless it is wanted `at_once`. Returns `None` upon a layout that changes nothing for the
    /// poll, as far as that can be told without the replicas.
    async fn next(&mut self, at_once: bool) -> Option<News<Bytes>> {
        let mut news = self.wait(at_once).await;
        let is_empty = news.is_all && news.keys.is_empty();
        if is_empty && !at_once && self.node.now() < self.until {
            let before = std::mem::replace(&mut self.layout, self.node.layout());
            let mask = mask(&self.layout, self.bucket);
            if mask == self.mask && before.access() == self.layout.access() {
                self.since = Some(news.position);
                return None;
            }
            news.is_all = std::mem::replace(&mut self.mask, mask) == mask;
        }
        Some(News { position: self.masked(news.position), ..news })
    }

    /// Waits for a change, a new layout or the deadline.
    async fn wait(&self, at_once: bool) -> News<Bytes> {
        let (node, (listener, news)) = (self.node, oneshot::channel());
        let asked = node.storage.watchers.lock().ask(self.followed.clone(), self.since, listener);
        let waiting = match asked {
            Ok(id) => Waiting { watchers: &node.storage.watchers, followed: &self.followed, id },
            Err(news) => return news,
        };
        // A layout that came before the watch was in the table has not woken it.
        let until = if at_once || node.layout().epoch() != self.layout.epoch() { node.now() } else { self.until };
        let news = match select(news, pin!(node.env.sleep_until(until))).await {
            Either::Left((news, _)) => news,
            Either::Right(((), news)) => match waiting.give_up() {
                Some(nothing) => Ok(nothing),
                // A key has changed at the last moment.
                None => news.await,
            },
        };
        news.expect("a watch that leaves the table is answered")
    }
}

/// Removes a watch from the table when its client leaves.
struct Waiting<'a> {
    watchers: &'a Watchers,
    followed: &'a Followed,
    id: WatchId,
}

impl Waiting<'_> {
    fn give_up(&self) -> Option<News<Bytes>> {
        self.watchers.lock().give_up(self.followed, self.id)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.give_up();
    }
}

//! Replication lag: the age of the oldest write of another region that is not known to have arrived here.
//!
//! A write reaches a replica at once, or by a hint. If the hint is dropped or its coordinator dies, anti-entropy brings
//! the write. So a node keeps a watermark for each peer in another region: the node has all writes that the peer
//! coordinated before the watermark.
//!
//! **Rules.**
//! - *Every second*: ask each far peer for its [`Backlog`]. Advance the watermark to its oldest hint, unless the peer
//!   has dropped a hint or restarted since the watermark.
//! - *Upon the end of a sync*: advance the watermark to its beginning.
//! - *While a peer is silent*: the lag grows, since nothing is known.
//!
//! No decision depends on the measured lag. The measurement misses a write that is late and has no hint yet.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorate_anti_entropy::Found;
use quorate_protocol::Tick;
use quorate_ring::{NodeId, Region};

use crate::env::Disk;
use crate::message::{Backlog, TaskRequest, TaskResponse};
use crate::task::{lock, note_within};
use crate::{Env, Node};

/// The time between two measurements, in microseconds.
const EVERY: u64 = 1_000_000;

/// The lag behind all peers.
#[derive(Debug, Default)]
pub(crate) struct Lags {
    started: Option<Tick>,
    by_peer: BTreeMap<NodeId, Lag>,
}

/// The state from which this node measures the replication lag between itself and one peer.
#[derive(Clone, Copy, Debug)]
struct Lag {
    /// The time when this process first knew of the peer.
    began: Tick,
    /// The time since which this node has dropped no hint for the peer.
    complete_since: Tick,
    /// This node has all writes that the peer coordinated before this time.
    watermark: Option<Tick>,
    /// The last measured lag, in microseconds.
    micros: u64,
}

impl Lag {
    fn new(now: Tick) -> Self {
        Self { began: now, complete_since: now, watermark: None, micros: 0 }
    }

    /// Takes the answer, if any, to a request that was sent at `asked`.
    fn measure(&mut self, asked: Tick, backlog: Option<Backlog>, now: Tick) {
        if let (Some(watermark), Some(backlog)) = (&mut self.watermark, backlog)
            && asked.since(*watermark) <= backlog.complete_micros
        {
            *watermark = Tick(asked.0.saturating_sub(backlog.oldest_micros)).max(*watermark);
        }
        let at_least = now.since(self.began).max(backlog.map_or(0, |it| it.oldest_micros));
        self.micros = self.watermark.map_or(at_least, |watermark| now.since(watermark));
    }
}

fn with<T>(node: &Node<impl Env>, peer: NodeId, work: impl FnOnce(&mut Lag, Tick) -> T) -> T {
    let (now, mut lags) = (node.now(), lock(&node.lags));
    let first = Lag { complete_since: lags.started.unwrap_or(now), ..Lag::new(now) };
    work(lags.by_peer.entry(peer).or_insert(first), now)
}

/// Notes that a hint for a peer was dropped.
pub(crate) fn hint_dropped(node: &Node<impl Env>, peer: NodeId) {
    with(node, peer, |lag, now| lag.complete_since = now);
}

/// Notes that a sync with a peer has come to its end.
pub(crate) fn synced(node: &Node<impl Env>, peer: NodeId, began: Tick) {
    with(node, peer, |lag, _| lag.watermark = lag.watermark.max(Some(began)));
}

/// The writes of this node that a peer may lack.
pub(crate) async fn backlog(node: &Node<impl Env>, peer: NodeId) -> Backlog {
    let has_hints = node.disk.hint_load(peer).count > 0;
    let oldest = if has_hints { node.disk.load_hints(peer, 0, 1).await.pop() } else { None };
    let oldest_ms =
        if let Some((_, Found::Hint(hint))) = oldest { node.now_ms().saturating_sub(hint.kept_ms) } else { 0 };
    let complete_micros = with(node, peer, |lag, now| now.since(lag.complete_since));
    Backlog { oldest_micros: oldest_ms.saturating_mul(1_000), complete_micros }
}

/// Measures the lag, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    lock(&node.lags).started = Some(node.now());
    loop {
        let (asked, peers) = (node.now(), node.peer_ids());
        lock(&node.lags).by_peer.retain(|peer, _| peers.contains(peer));
        let measure = |peer| async move {
            let response = node.env.ask(peer, TaskRequest::Backlog, note_within(node, peer)).await;
            let backlog = if let Ok(TaskResponse::Backlog(backlog)) = response { Some(backlog) } else { None };
            with(node, peer, |lag, now| lag.measure(asked, backlog, now));
        };
        join_all(peers.into_iter().filter(|peer| node.is_far(*peer)).map(measure)).await;
        node.env.sleep_until(asked.after(EVERY)).await;
    }
}

impl<E: Env> Node<E> {
    /// Returns the replication lag behind each other region, in milliseconds. The lag is at least a round trip.
    pub fn lag_ms(&self) -> BTreeMap<Region, u64> {
        let (layout, mut by_region) = (self.layout(), BTreeMap::new());
        for (peer, lag) in lock(&self.lags).by_peer.iter().filter(|(peer, _)| self.is_far(**peer)) {
            if let Some(region) = layout.regions().of(*peer) {
                let ms = by_region.entry(region).or_default();
                *ms = (lag.micros / 1_000).max(*ms);
            }
        }
        by_region
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag after a request at `asked` that took 5.
    fn after(lag: &mut Lag, asked: u64, backlog: Option<(u64, u64)>) -> u64 {
        let backlog = backlog.map(|(oldest_micros, complete_micros)| Backlog { oldest_micros, complete_micros });
        lag.measure(Tick(asked), backlog, Tick(asked + 5));
        lag.micros
    }

    #[test]
    fn lag_grows_during_a_cut_and_falls_as_hints_arrive() {
        let lag = &mut Lag { watermark: Some(Tick(10)), ..Lag::new(Tick(0)) };
        assert_eq!(after(lag, 100, Some((0, 100))), 5);
        assert_eq!(after(lag, 500, None), 405);
        assert_eq!(after(lag, 600, Some((200, 600))), 205);
        assert_eq!(after(lag, 700, Some((0, 700))), 5);
    }

    #[test]
    fn only_a_sync_makes_up_for_a_restart_or_a_dropped_hint() {
        let lag = &mut Lag::new(Tick(0));
        assert_eq!(after(lag, 100, Some((900, 5_000))), 900);
        assert_eq!(after(lag, 200, Some((0, 5_100))), 205);
        lag.watermark = Some(Tick(200));
        assert_eq!(after(lag, 300, Some((0, 50))), 105);
        lag.watermark = Some(Tick(300));
        assert_eq!(after(lag, 400, Some((0, 150))), 5);
    }
}

//! Stalled peers: requests avoid a peer within milliseconds, long before the failure detector calls it down.
//!
//! **Rules.**
//! - A peer is *late* if it has had a request for a while, and has answered none since; or if it is
//!   [slow](super::impairment). Reads ask it last, and a rejected Paxos round does not wait for it.
//! - *Upon a forwarded request without an answer*: ping the peer. If it answers nothing twice, it is *silent*. The
//!   request is given up, and further ones go to another replica. A slow disk makes a peer late, but not silent.
//! - *Upon any answer*: the peer is neither.
//!
//! A stalled peer still gets every write and counts for every quorum. Safety does not depend on any of this.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use futures::future::{Either, select};
use quorate_protocol::Tick;
use quorate_ring::{NodeId, PreferenceList};

use super::impairment;
use crate::message::{NoAnswer, TaskRequest};
use crate::{Env, Node};

/// The times from which this node decides whether one peer is stalled, as ticks; zero means none. A lost update of a
/// field costs only time.
#[derive(Debug, Default)]
pub(crate) struct Stall {
    /// When the first request since the peer's last answer was sent.
    asked_at: AtomicU64,
    /// Requests that wait share one ping.
    pinged_at: AtomicU64,
    /// The time until which the peer counts as silent. The state ends by itself, since a silent peer may get no request
    /// that it could answer.
    silent_until: AtomicU64,
}

impl Stall {
    /// Records that the peer was sent a request that it must answer.
    pub(super) fn asked(&self, now: Tick) {
        if self.asked_at.load(Relaxed) == 0 {
            self.asked_at.store(now.0, Relaxed);
        }
    }

    /// Ends the stall: the peer has answered, or the failure detector has changed its verdict.
    pub(super) fn end(&self) {
        self.asked_at.store(0, Relaxed);
        self.silent_until.store(0, Relaxed);
    }
}

/// Notes a request that the peer must answer.
fn asked(node: &Node<impl Env>, peer: NodeId) {
    node.peers.with_stall(peer, |stall| stall.asked(node.now()));
}

/// Notes that the peer has answered.
pub(crate) fn answered(node: &Node<impl Env>, peer: NodeId) {
    node.peers.with_stall(peer, Stall::end);
}

pub(crate) fn is_late(node: &Node<impl Env>, peer: NodeId, now: Tick) -> bool {
    if impairment::is_slow(node, peer) {
        return true;
    }
    let asked_at = node.peers.with_stall(peer, |stall| stall.asked_at.load(Relaxed)).filter(|at| *at > 0);
    asked_at.zip(node.settings.timing.stall_after).is_some_and(|(at, micros)| {
        let waited = now.since(Tick(at));
        // The request may have been dropped unanswered. So reads try the peer again in the end.
        (micros..4 * node.settings.timing.heartbeat_timeout).contains(&waited) && waited > micros + margin(node, peer)
    })
}

/// Whether work may be forwarded to a member: it is up, and is not silent, slow or flapping.
pub(crate) fn is_responsive(node: &Node<impl Env>, member: NodeId) -> bool {
    node.is_up(member)
        && !is_silent(node, member)
        && !impairment::is_slow(node, member)
        && !impairment::flaps(node, member)
}

fn is_silent(node: &Node<impl Env>, peer: NodeId) -> bool {
    let until = node.peers.with_stall(peer, |stall| stall.silent_until.load(Relaxed));
    until.is_some_and(|until| until > 0 && until > node.now().0)
}

/// The time that a far peer gets in addition, in microseconds.
fn margin(node: &Node<impl Env>, peer: NodeId) -> u64 {
    PreferenceList::new(vec![peer]).map_or(0, |peer| 2 * node.env.rtt_micros(&peer)).max(2 * node.peers.distance(peer))
}

/// Waits for the answer to a forwarded request. From `give_up_from` on, the wait times out if the peer is silent.
pub(crate) async fn forwarded<T>(
    node: &Node<impl Env>,
    peer: NodeId,
    give_up_from: Option<Tick>,
    call: impl Future<Output = Result<T, NoAnswer>>,
) -> Result<T, NoAnswer> {
    let until_silent = async {
        let Some(micros) = node.settings.timing.stall_after else { return pending().await };
        loop {
            node.env.sleep_until(node.now().after(micros + node.peers.distance(peer))).await;
            Box::pin(ping(node, peer, micros + margin(node, peer))).await;
            if is_silent(node, peer) && give_up_from.is_some_and(|from| node.now() >= from) {
                return;
            }
        }
    };
    match select(pin!(call), pin!(until_silent)).await {
        Either::Left((answer, _)) => answer.inspect(|_| answered(node, peer)),
        Either::Right(_) => Err(NoAnswer::TimedOut),
    }
}

/// Finds out whether the peer is silent, unless another request is doing so.
async fn ping(node: &Node<impl Env>, peer: NodeId, within: u64) {
    let began = node.now();
    let take_turn = |last| (began.since(Tick(last)) >= 2 * within).then_some(began.0);
    let turn = node.peers.with_stall(peer, |stall| stall.pinged_at.try_update(Relaxed, Relaxed, take_turn));
    if !matches!(turn, Some(Ok(_))) {
        return;
    }
    asked(node, peer);
    // The first may time out because this process was paused.
    for _ in 0..2 {
        if !matches!(node.env.ask(peer, TaskRequest::Ping, within).await, Err(NoAnswer::TimedOut)) {
            return answered(node, peer);
        }
    }
    if is_late(node, peer, node.now()) {
        let until = node.now().after(node.settings.timing.heartbeat_timeout);
        node.peers.with_stall(peer, |stall| stall.silent_until.store(until.0, Relaxed));
    }
}

//! Heartbeats: whether a peer lives, and how long messages take to it and back.
//!
//! **Promise.** A peer that is stopped or gone is noticed within the time-out, however much is sent to it. A live peer
//! is not taken for dead because it is busy with large messages, nor because this process was held up.
//!
//! **Rules.**
//! - *A heartbeat* tests an idle connection. On a busy one the heartbeat and its answer wait behind data.
//! - *A sign of life* is an answer in time. So is a piece of a large message that arrives, and a full socket that takes
//!   bytes again, because the peer has read from it.
//! - *Upon a heartbeat that is due*: report to [`quorate_node::membership::failure_detector`] whether there was a sign
//!   since the last one. Each socket needs its own: a firewall may drop one socket and not the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{select_all, try_join_all};
use futures::stream::FuturesUnordered;
use quorate_node::message::NoAnswer;
use quorate_protocol::Tick;
use quorate_rpc::delay::{Exchange, Ways};
use quorate_rpc::frame::Watch;
use quorate_rpc::kv::PeerTrouble;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::socket::{Job, Socket};
use super::{Connection, Link};
use crate::clock::micros;
use crate::membership::layout;
use crate::node::Server;
use crate::wire::{Header, PeerRequest, PeerResponse, Pong};

/// Whether the peer has given a sign of life since the last heartbeat.
#[derive(Debug)]
pub(super) struct Signs(AtomicBool);

impl Signs {
    /// Creates the flag as true, because the handshake was a sign of life.
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(AtomicBool::new(true)))
    }

    pub(super) fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Watch for Signs {
    fn moved(&self) {
        self.note();
    }

    fn holds(&self, _: usize) {}
}

/// Whether all sockets have had a sign since this was last true.
fn take_signs(sockets: &[Arc<Socket>]) -> bool {
    let signs = || sockets.iter().map(|socket| &socket.signs.0);
    signs().all(|it| it.load(Ordering::Relaxed)) && signs().all(|it| it.swap(false, Ordering::Relaxed))
}

/// Sends heartbeats until the connection breaks or stays silent; returns which.
pub(super) async fn run(server: &Arc<Server>, link: &Link, connection: &Connection) -> PeerTrouble {
    let (sockets, mut due) = (&connection.sockets, interval(server.config.peer.heartbeat_interval));
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let beat = |header: Header| {
        let timeout = Duration::from_micros(link.member.detector().timeout_micros());
        try_join_all(Vec::from_iter(sockets.iter().map(|socket| ping(socket, header.clone(), timeout))))
    };
    let (mut beats, mut ways) = (FuturesUnordered::new(), Ways::new(Instant::now()));
    let mut layouts = server.layout_changed.subscribe();
    let mut broken = select_all(sockets.iter().map(|socket| Box::pin(socket.ended.cancelled())));
    loop {
        tokio::select! {
            _ = &mut broken => return PeerTrouble::Broken,
            _ = due.tick() => {
                let (now, sync_now) = (server.node.now(), &server.node.sync_now);
                let detector = link.change(Some(PeerTrouble::Silent), |it| it.beat(now, take_signs(sockets), sync_now));
                let expired_by = if detector.is_silent() { Tick(u64::MAX) } else { now };
                sockets.iter().for_each(|socket| socket.push(Job::Expire(expired_by)));
                if detector.needs_new_connection() {
                    return PeerTrouble::Silent;
                }
                if beats.is_empty() {
                    beats.push(beat(link.heartbeat_header(server)));
                }
            }
            Ok(()) = layouts.changed() => if link.is_successor(server) {
                // Send the layout at once. A peer without the layout accepts stale requests, and its own requests are
                // refused.
                beats.push(beat(link.header(server)));
            },
            Some(answers) = beats.next() => match answers.as_deref() {
                Ok([(pong, exchange), ..]) => {
                    server.metrics.peer_delays(link.member.id, ways.measure(exchange));
                    hear_beat(server, link, connection, pong, exchange).await;
                }
                Err(NoAnswer::TimedOut) => {}
                _ => return PeerTrouble::Broken,
            },
        }
    }
}

async fn ping(socket: &Socket, header: Header, timeout: Duration) -> Result<(Pong, Exchange), NoAnswer> {
    let sent = Instant::now();
    let PeerResponse::Ping(pong) = socket.call(PeerRequest::Ping { header }, timeout).await? else {
        return Err(NoAnswer::Broken);
    };
    let exchange = Exchange { sent, shown: pong.tick, heard: Instant::now() };
    Ok((pong, exchange))
}

/// A peer has answered a heartbeat.
async fn hear_beat(server: &Arc<Server>, link: &Link, connection: &Connection, pong: &Pong, exchange: &Exchange) {
    link.rtt_micros.store(exchange.round_trip_micros(), Ordering::Relaxed);
    link.member.measured(exchange.round_trip_micros());
    server.node.storage.peers.note_position(link.member.id, connection.incarnation, pong.header.position);
    let _answers_count = layout::hear(server, link.member.id, &pong.header).await;
    connection.clock.lock().hear(Tick(pong.tick), server.node.now());
    // The answer may have waited for those of other sockets.
    let age_micros = micros(exchange.sent.elapsed());
    let ahead_ms = server.node.clock().hear(link.member.id, pong.wall_ms, age_micros, server.node.moment());
    if let Some(ahead_ms) = ahead_ms {
        tracing::warn!(
            ahead_ms,
            "the clock of this machine disagrees with those of most nodes, whose time is used: set it"
        );
    }
    link.answered(connection.incarnation, &server.node.sync_now);
}

//! Heartbeats: whether a peer lives, and how long messages take to it and back.
//!
//! **Promise.** A peer that is stopped or gone is noticed within the time-out, however much is sent to it. One that
//! lives is not taken for dead because it is busy with large messages, nor because this process was held up.
//!
//! **Rules.**
//! - *A heartbeat* tests an idle connection. On a busy one the heartbeat and its answer wait behind data.
//! - *A sign of life* is an answer in time. So is a piece of a large message that arrives, and a full socket that takes
//!   bytes again, because the peer has read from it.
//! - *Upon a heartbeat that is due*: report to [`quorate_node::membership::failure_detector`] whether there was a sign
//!   since the last one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_rpc::delay::Exchange;
use quorate_rpc::frame::Watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::connection::context;
use crate::wire::{Header, PeerClient, Pong};

/// Whether the peer has given a sign of life since the last heartbeat.
#[derive(Debug)]
pub(super) struct Signs(AtomicBool);

impl Signs {
    /// Starts as true: the handshake was a sign.
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(AtomicBool::new(true)))
    }
}

impl Watch for Signs {
    fn moved(&self) {
        // Reading is cheaper than writing, and nearly always enough.
        if !self.0.load(Ordering::Relaxed) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    fn holds(&self, _: usize) {}
}

/// When to send the next heartbeat, and whether the peer lives.
pub(super) struct Heartbeat {
    interval: Interval,
    signs: Arc<Signs>,
}

/// What one heartbeat brought.
pub(super) enum Beat {
    /// The peer answered.
    Heard(Pong, Exchange),
    /// No answer within the time-out.
    Missed,
    /// The connection is gone.
    Broken,
}

impl Heartbeat {
    pub(super) fn new(every: Duration, signs: Arc<Signs>) -> Self {
        let mut interval = interval(every);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { interval, signs }
    }

    /// Waits until the next heartbeat is due. Returns whether there was a sign of life since the last one.
    pub(super) async fn due(&mut self) -> bool {
        self.interval.tick().await;
        self.signs.0.swap(false, Ordering::Relaxed)
    }

    /// The peer has answered something.
    pub(super) fn heard(&self) {
        self.signs.moved();
    }
}

/// Sends one heartbeat.
pub(super) async fn beat(client: PeerClient, header: Header, timeout: Duration) -> Beat {
    use quorate_rpc::tarpc::client::RpcError;
    let sent = Instant::now();
    match client.ping(context(timeout), header).await {
        Ok(pong) => {
            let exchange = Exchange { sent, shown: pong.tick, heard: Instant::now() };
            Beat::Heard(pong, exchange)
        }
        Err(RpcError::DeadlineExceeded) => Beat::Missed,
        Err(RpcError::Shutdown | RpcError::Send(_) | RpcError::Channel(_) | RpcError::Server(_)) => Beat::Broken,
    }
}

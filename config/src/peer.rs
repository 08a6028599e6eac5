//! `[peer]`: connections from this node to the others.

use std::time::Duration;

use crate::reader::{Decoder, Subtable};
use crate::setting::{HOUR, MILLISECOND, SECOND};

/// Connections to other nodes. Section `[peer]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Peer {
    /// `peer.connect_timeout`: how long one attempt to connect, greeting included, may take. Several round trips to the
    /// farthest node.
    pub connect_timeout: Duration,
    /// `peer.heartbeat_interval`: how often a connected peer is asked for a sign of life. Less finds failures sooner
    /// and costs messages.
    pub heartbeat_interval: Duration,
    /// `peer.heartbeat_timeout`: silence after which a peer counts as down. More than the interval; three intervals
    /// forgive two lost answers. While a peer is down, requests do not wait for it and writes leave hints.
    pub heartbeat_timeout: Duration,
    /// `peer.reconnect_min`: pause before the first attempt to reconnect; it doubles with every failure.
    pub reconnect_min: Duration,
    /// `peer.reconnect_max`: the longest pause between attempts to reconnect. At least `reconnect_min`. A peer that
    /// returns may go unnoticed for that long.
    pub reconnect_max: Duration,
    /// `peer.queue_max`: requests that may wait for or be under way on one connection; further ones are answered
    /// `Overloaded`. Each holds its value in memory.
    pub queue_max: usize,
    /// `peer.batch_max`: requests that share one message. At most `queue_max`. More save work per request under load;
    /// on an idle node no request waits to fill a message.
    pub batch_max: usize,
    /// `peer.compare_every`: how often this node runs an anti-entropy sync with every peer, and pulls what it lacks. A
    /// replica that missed a write for which no hint was kept has the write after that long.
    pub compare_every: Duration,
}

impl Peer {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        const SHORTEST: Duration = MILLISECOND;
        const LONGEST: Duration = Duration::from_mins(10);
        let mut table = decoder.table("peer", "[peer]", subtable);
        let connect_timeout = table.key("connect_timeout").within(SHORTEST, LONGEST).or(SECOND);
        let heartbeat_interval = table.key("heartbeat_interval").within(SHORTEST, LONGEST).or(500 * MILLISECOND);
        let heartbeat_timeout = table.key("heartbeat_timeout").within(SHORTEST, LONGEST).or(1500 * MILLISECOND);
        let reconnect_min = table.key("reconnect_min").within(SHORTEST, LONGEST).or(50 * MILLISECOND);
        let reconnect_max = table.key("reconnect_max").within(SHORTEST, LONGEST).or(2 * SECOND);
        let queue_max = table.key("queue_max").within(1, 1_000_000).or(4096);
        let peer = Self {
            connect_timeout,
            heartbeat_interval,
            heartbeat_timeout,
            reconnect_min,
            reconnect_max,
            queue_max,
            // The votes of 128 keys fit into one message.
            batch_max: table.key("batch_max").within(1, 10_000).or(queue_max.min(128)),
            compare_every: table.key("compare_every").within(SECOND, 24 * HOUR).or(60 * SECOND),
        };
        table.finish();
        let (interval, timeout) = (&peer.heartbeat_interval, &peer.heartbeat_timeout);
        decoder.less_than(("peer.heartbeat_interval", interval), ("peer.heartbeat_timeout", timeout));
        decoder.at_most(("peer.reconnect_min", &peer.reconnect_min), ("peer.reconnect_max", &peer.reconnect_max));
        decoder.at_most(("peer.batch_max", &peer.batch_max), ("peer.queue_max", &peer.queue_max));
        peer
    }
}

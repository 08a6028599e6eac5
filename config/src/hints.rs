//! `[hints]`: writes kept here for replicas that did not acknowledge them.

use std::time::Duration;

use bytesize::ByteSize;

use crate::reader::{Decoder, Subtable};
use crate::setting::{HOUR, MILLISECOND, SECOND};

/// Hinted handoff. Section `[hints]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Hints {
    /// `hints.per_peer_max`: the maximum number of hints kept for one peer. Further hints are not stored, and the peer
    /// pulls those writes in an anti-entropy sync, see `peer.compare_every`. Choose about the number of writes that a
    /// node takes in the longest outage that hints should cover.
    pub per_peer_max: usize,
    /// `hints.per_peer_bytes_max`: bytes of hints kept for one peer, with the same effect. All peers together must fit
    /// on the disk beside the data.
    pub per_peer_bytes_max: ByteSize,
    /// `hints.age_max`: the age after which a hint is dropped and its write is left to anti-entropy. A hint for a write
    /// that no replica has acknowledged is kept however old it is.
    pub age_max: Duration,
    /// `hints.replay_batch`: the number of hints delivered at a time to a peer that has returned. At most
    /// `per_peer_max`. Larger batches finish sooner and put more load on a node that has just started.
    pub replay_batch: usize,
    /// `hints.replay_backoff_min`: pause after a failed delivery; it doubles with every failure.
    pub replay_backoff_min: Duration,
    /// `hints.replay_backoff_max`: the longest pause between deliveries. At least `replay_backoff_min`.
    pub replay_backoff_max: Duration,
}

impl Hints {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("hints", "[hints]", subtable);
        let hints = Self {
            per_peer_max: table.key("per_peer_max").within(1, 1_000_000_000).or(1_000_000),
            per_peer_bytes_max: table
                .key("per_peer_bytes_max")
                .within(ByteSize::mib(1), ByteSize::tib(16))
                .or(ByteSize::gib(1)),
            age_max: table.key("age_max").within(SECOND, 30 * 24 * HOUR).or(3 * HOUR),
            replay_batch: table.key("replay_batch").within(1, 10_000).or(64),
            replay_backoff_min: table.key("replay_backoff_min").within(MILLISECOND, HOUR).or(100 * MILLISECOND),
            replay_backoff_max: table.key("replay_backoff_max").within(MILLISECOND, HOUR).or(30 * SECOND),
        };
        table.finish();
        let (min, max) = (&hints.replay_backoff_min, &hints.replay_backoff_max);
        decoder.at_most(("hints.replay_backoff_min", min), ("hints.replay_backoff_max", max));
        decoder.at_most(("hints.replay_batch", &hints.replay_batch), ("hints.per_peer_max", &hints.per_peer_max));
        hints
    }
}

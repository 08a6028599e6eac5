//! Confirmed operations: the table of this node's [confirmations](quorate_protocol::paxos::confirmed), shared by all
//! threads.
//!
//! A client confirms an operation that it will never send again. Proposers then drop the operation from its key's
//! deduplication table. Finished transactions are noted here for the same purpose.

use std::sync::{Mutex, MutexGuard};

use quorate_protocol::paxos::{Confirmation, Confirmations, Confirmed};
use quorate_protocol::{ClientId, OpId};

use crate::task::lock;

/// Locks over which the request slots and transactions are spread. Full shards take a few megabytes together.
const SHARDS: usize = 16;

/// The operations that clients have confirmed to the node since it started, and the finished transactions.
#[derive(Debug, Default)]
pub(crate) struct SharedConfirmed([Mutex<Confirmed>; SHARDS]);

impl SharedConfirmed {
    pub(crate) fn hear(&self, client: ClientId, confirmations: &[Confirmation]) {
        confirmations.iter().for_each(|it| self.shard((client, it.lane), 0).hear(client, &[*it]));
    }

    pub(crate) fn finish(&self, transaction: OpId) {
        self.shard((transaction.client, transaction.lane), transaction.seq).finish(transaction);
    }

    /// Client ids are random, and the other numbers count up. So their sum spreads evenly.
    fn shard(&self, (client, lane): (ClientId, u16), seq: u64) -> MutexGuard<'_, Confirmed> {
        let sum = (client.0 as u64).wrapping_add(lane.into()).wrapping_add(seq);
        lock(&self.0[sum as usize % SHARDS])
    }
}

impl Confirmations for SharedConfirmed {
    fn has(&self, lane: &(ClientId, u16), seq: u64) -> bool {
        self.shard(*lane, 0).has(lane, seq)
    }

    fn is_finished(&self, transaction: &OpId) -> bool {
        self.shard((transaction.client, transaction.lane), transaction.seq).is_finished(transaction)
    }
}

//! Confirmations: clients say which operations the deduplication tables may forget.
//!
//! **Promise.** A confirmed operation cannot be applied again: no copy is in flight, and its client will send none. So
//! its entry can leave the [table](super::dedup) of its key at once, and that causes no refusals.
//!
//! **Rules.**
//! - *A client confirms an operation* when every attempt that it ever sent in that request slot has ended (see
//!   [`RequestSlots`](crate::client::op_ids::RequestSlots)).
//! - *A node* keeps confirmations in memory. *Its proposers* leave confirmed operations out of their next state. They
//!   run no round only for that.
//! - Clients do not confirm transactions: any node may poll their keys at any time. Instead nodes tell each other when
//!   one is finished, and its [votes](crate::transaction::votes) leave in the same way.
//!
//! **Invariants.** A confirmation stays true for ever. It may come late, twice, or to any node; one that is lost, in a
//! crash or because there were too many, only costs space in a table.
//!
//! Source: Lee et al., *RIFL* (SOSP'15), where clients acknowledge results and servers then forget them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use crate::ids::{ClientId, OpId};

/// Most request slots whose confirmations a node keeps: a few megabytes.
pub const SLOTS_MAX: usize = 65_536;

/// Locks over which the request slots and transactions are spread.
const SHARDS: usize = 16;

/// A client's promise that no attempt in a request slot, up to this operation, can still be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Confirmation {
    /// The request slot.
    pub lane: u16,
    /// The operation's sequence number.
    pub seq: u64,
}

/// The operations that clients have confirmed to a node since the node started. All threads of the node share it.
#[derive(Debug, Default)]
pub struct Confirmed([Mutex<Shard>; SHARDS]);

#[derive(Debug, Default)]
struct Shard {
    /// The last confirmed operation of each request slot.
    last: BTreeMap<(ClientId, u16), u64>,
    /// The request slots, in the order of their first confirmation.
    order: VecDeque<(ClientId, u16)>,
    /// The transactions whose keys all have the outcome, in two sets: the latest transactions, and the ones before.
    finished: [BTreeSet<OpId>; 2],
}

impl Confirmed {
    /// Notes what a client has confirmed. Beyond about [`SLOTS_MAX`], the oldest request slots are forgotten.
    pub fn hear(&self, client: ClientId, confirmations: &[Confirmation]) {
        for Confirmation { lane, seq } in confirmations {
            let lane = (client, *lane);
            let mut shard = self.shard(lane, 0);
            if let Some(last) = shard.last.get_mut(&lane) {
                *last = (*last).max(*seq);
                continue;
            }
            if shard.order.len() >= SLOTS_MAX / SHARDS
                && let Some(first) = shard.order.pop_front()
            {
                shard.last.remove(&first);
            }
            shard.last.insert(lane, *seq);
            shard.order.push_back(lane);
        }
    }

    /// Notes that all keys of a transaction have its outcome. If the node forgets that, a recovery job polls them
    /// again.
    pub fn finish(&self, transaction: OpId) {
        let finished = &mut self.shard((transaction.client, transaction.lane), transaction.seq).finished;
        if finished[0].len() >= SLOTS_MAX / SHARDS {
            *finished = [BTreeSet::new(), std::mem::take(&mut finished[0])];
        }
        finished[0].insert(transaction);
    }

    /// Whether all keys of a transaction are known to have its outcome.
    #[must_use]
    pub fn is_finished(&self, transaction: &OpId) -> bool {
        let shard = self.shard((transaction.client, transaction.lane), transaction.seq);
        shard.finished.iter().any(|finished| finished.contains(transaction))
    }

    /// Whether this operation, or a later one of its request slot, is confirmed.
    #[must_use]
    pub fn covers(&self, op: &OpId) -> bool {
        self.has(&(op.client, op.lane), op.seq)
    }

    pub(super) fn has(&self, lane: &(ClientId, u16), seq: u64) -> bool {
        self.shard(*lane, 0).last.get(lane).is_some_and(|last| seq <= *last)
    }

    /// Client ids are random, and the other numbers count up. So their sum spreads evenly.
    fn shard(&self, (client, lane): (ClientId, u16), seq: u64) -> MutexGuard<'_, Shard> {
        let sum = (client.0 as u64).wrapping_add(lane.into()).wrapping_add(seq);
        self.0[sum as usize % SHARDS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(client: u128, lane: u16, seq: u64) -> OpId {
        OpId { client: ClientId(client), lane, seq, issued_ms: 1 }
    }

    #[test]
    fn a_confirmation_speaks_of_its_lane_up_to_its_operation() {
        let confirmed = Confirmed::default();
        confirmed.hear(ClientId(1), &[Confirmation { lane: 3, seq: 5 }]);
        assert!(confirmed.covers(&op(1, 3, 4)) && confirmed.covers(&op(1, 3, 5)));
        assert!(!confirmed.covers(&op(1, 3, 6)) && !confirmed.covers(&op(1, 4, 5)) && !confirmed.covers(&op(2, 3, 5)));
    }

    #[test]
    fn an_earlier_confirmation_that_comes_late_changes_nothing() {
        let confirmed = Confirmed::default();
        confirmed.hear(ClientId(1), &[Confirmation { lane: 0, seq: 5 }]);
        confirmed.hear(ClientId(1), &[Confirmation { lane: 0, seq: 4 }]);
        assert!(confirmed.covers(&op(1, 0, 5)) && !confirmed.covers(&op(1, 0, 6)));
    }

    #[test]
    fn a_full_memory_forgets_what_it_heard_of_first() {
        let confirmed = Confirmed::default();
        for client in 0..=SLOTS_MAX as u128 {
            confirmed.hear(ClientId(client), &[Confirmation { lane: 0, seq: 1 }]);
        }
        let sizes =
            confirmed.0.iter().map(|shard| shard.lock().map(|it| (it.last.len(), it.order.len())).expect("no panic"));
        assert!(sizes.eq([(SLOTS_MAX / SHARDS, SLOTS_MAX / SHARDS); SHARDS]));
        assert!(!confirmed.covers(&op(0, 0, 1)) && confirmed.covers(&op(1, 0, 1)));
    }
}

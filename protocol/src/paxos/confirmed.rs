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

use serde::{Deserialize, Serialize};

use crate::ids::{ClientId, OpId};

/// Most request slots whose confirmations one [`Confirmed`] keeps.
pub const SLOTS_MAX: usize = 4_096;

/// A client's promise that no attempt in a request slot, up to this operation, can still be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Confirmation {
    /// The request slot.
    pub lane: u16,
    /// The operation's sequence number.
    pub seq: u64,
}

/// Some operations that clients have confirmed to a node since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Confirmed {
    /// The last confirmed operation of each request slot.
    last: BTreeMap<(ClientId, u16), u64>,
    /// The request slots, in the order of their first confirmation.
    order: VecDeque<(ClientId, u16)>,
    /// The transactions whose keys all have the outcome, in two sets: the latest transactions, and the ones before.
    finished: [BTreeSet<OpId>; 2],
}

impl Confirmed {
    /// Notes what a client has confirmed. Beyond [`SLOTS_MAX`], the oldest request slot is forgotten.
    pub fn hear(&mut self, client: ClientId, confirmations: &[Confirmation]) {
        for Confirmation { lane, seq } in confirmations {
            let lane = (client, *lane);
            if let Some(last) = self.last.get_mut(&lane) {
                *last = (*last).max(*seq);
                continue;
            }
            if self.order.len() >= SLOTS_MAX
                && let Some(first) = self.order.pop_front()
            {
                self.last.remove(&first);
            }
            self.last.insert(lane, *seq);
            self.order.push_back(lane);
        }
    }

    /// Notes that all keys of a transaction have its outcome. If the node forgets that, a recovery job polls them
    /// again.
    pub fn finish(&mut self, transaction: OpId) {
        if self.finished[0].len() >= SLOTS_MAX {
            self.finished = [BTreeSet::new(), std::mem::take(&mut self.finished[0])];
        }
        self.finished[0].insert(transaction);
    }
}

/// What a proposer may ask about confirmations. A node spreads them over several [`Confirmed`].
pub trait Confirmations {
    /// Whether a request slot is confirmed up to this sequence number.
    fn has(&self, lane: &(ClientId, u16), seq: u64) -> bool;

    /// Whether all keys of a transaction are known to have its outcome.
    fn is_finished(&self, transaction: &OpId) -> bool;

    /// Whether this operation, or a later one of its request slot, is confirmed.
    fn covers(&self, op: &OpId) -> bool {
        self.has(&(op.client, op.lane), op.seq)
    }
}

impl Confirmations for Confirmed {
    fn has(&self, lane: &(ClientId, u16), seq: u64) -> bool {
        self.last.get(lane).is_some_and(|last| seq <= *last)
    }

    fn is_finished(&self, transaction: &OpId) -> bool {
        self.finished.iter().any(|finished| finished.contains(transaction))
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
        let mut confirmed = Confirmed::default();
        confirmed.hear(ClientId(1), &[Confirmation { lane: 3, seq: 5 }]);
        assert!(confirmed.covers(&op(1, 3, 4)) && confirmed.covers(&op(1, 3, 5)));
        assert!(!confirmed.covers(&op(1, 3, 6)) && !confirmed.covers(&op(1, 4, 5)) && !confirmed.covers(&op(2, 3, 5)));
    }

    #[test]
    fn an_earlier_confirmation_that_comes_late_changes_nothing() {
        let mut confirmed = Confirmed::default();
        confirmed.hear(ClientId(1), &[Confirmation { lane: 0, seq: 5 }]);
        let before = confirmed.clone();
        confirmed.hear(ClientId(1), &[Confirmation { lane: 0, seq: 4 }]);
        assert_eq!(confirmed, before);
    }

    #[test]
    fn a_full_memory_forgets_what_it_heard_of_first() {
        let mut confirmed = Confirmed::default();
        for client in 0..=SLOTS_MAX as u128 {
            confirmed.hear(ClientId(client), &[Confirmation { lane: 0, seq: 1 }]);
        }
        assert_eq!((confirmed.last.len(), confirmed.order.len()), (SLOTS_MAX, SLOTS_MAX));
        assert!(!confirmed.covers(&op(0, 0, 1)) && confirmed.covers(&op(1, 0, 1)));
    }
}

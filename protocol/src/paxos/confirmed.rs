//! Operations whose clients have confirmed them: they need not be remembered any more.
//!
//! **Promise.** What is confirmed cannot be applied again, because no copy of it is under way and nobody will send one.
//! So its entry can leave the [table](super::dedup) of its key at once, and that causes no refusals.
//!
//! **Rules.**
//! - *A client confirms an operation of a lane* when it has heard the end of everything that it ever sent along that
//!   lane ([`RequestSlots`](crate::client::op_ids::RequestSlots) knows).
//! - *A node that hears it* notes it, in memory. *A proposer that makes a next state* leaves out what is noted. It runs
//!   no round for that.
//! - Nobody confirms a transaction: others may ask its keys at any time. Instead nodes tell each other when it is
//!   finished, and its [votes](crate::transaction::votes) leave in the same way.
//!
//! **Invariants.** A confirmation stays true for ever. It may come late, twice, or to any node; one that is lost, in a
//! crash or because there were too many, costs room in a table and nothing else.
//!
//! Source: Lee et al., *RIFL* (SOSP'15), where clients acknowledge results and servers then forget them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::ids::{ClientId, OpId};

/// Lanes of which a node knows what is confirmed: a few megabytes.
pub const LANES_MAX: usize = 65_536;

/// What a client says of one of its lanes: nothing that it sent along it, up to this operation, can be applied any
/// more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Confirmation {
    /// The lane.
    pub lane: u16,
    /// The operation's place on it.
    pub seq: u64,
}

/// What clients have confirmed to a node since it was started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Confirmed {
    /// The last confirmed operation of each lane.
    last: BTreeMap<(ClientId, u16), u64>,
    /// The lanes in the order in which they were heard of.
    order: VecDeque<(ClientId, u16)>,
    /// Transactions whose keys all have the outcome: the latest, and those before them.
    finished: [BTreeSet<OpId>; 2],
}

impl Confirmed {
    /// Notes what a client has confirmed. Beyond [`LANES_MAX`], the oldest lane is forgotten.
    pub fn hear(&mut self, client: ClientId, confirmations: &[Confirmation]) {
        for Confirmation { lane, seq } in confirmations {
            let lane = (client, *lane);
            if let Some(last) = self.last.get_mut(&lane) {
                *last = (*last).max(*seq);
                continue;
            }
            if self.order.len() >= LANES_MAX
                && let Some(first) = self.order.pop_front()
            {
                self.last.remove(&first);
            }
            self.last.insert(lane, *seq);
            self.order.push_back(lane);
        }
    }

    /// Notes that all keys of a transaction have its outcome. If that is forgotten, somebody asks them again.
    pub fn finish(&mut self, transaction: OpId) {
        if self.finished[0].len() >= LANES_MAX {
            self.finished = [BTreeSet::new(), std::mem::take(&mut self.finished[0])];
        }
        self.finished[0].insert(transaction);
    }

    pub(crate) fn is_finished(&self, transaction: &OpId) -> bool {
        self.finished.iter().any(|finished| finished.contains(transaction))
    }

    /// True when this operation, or a later one of its lane, is confirmed.
    #[must_use]
    pub fn covers(&self, op: &OpId) -> bool {
        self.has(&(op.client, op.lane), op.seq)
    }

    pub(super) fn has(&self, lane: &(ClientId, u16), seq: u64) -> bool {
        self.last.get(lane).is_some_and(|last| seq <= *last)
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
        for client in 0..=LANES_MAX as u128 {
            confirmed.hear(ClientId(client), &[Confirmation { lane: 0, seq: 1 }]);
        }
        assert_eq!((confirmed.last.len(), confirmed.order.len()), (LANES_MAX, LANES_MAX));
        assert!(!confirmed.covers(&op(0, 0, 1)) && confirmed.covers(&op(1, 0, 1)));
    }
}

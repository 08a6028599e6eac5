//! Operation ids: how a client numbers its writes, so that replicas can recognise a retry.
//!
//! An id has the client, a *request slot* ([`OpId::lane`]), a sequence number `seq` and an issue time `issued_ms`. A
//! client has at most one linearizable operation in flight per slot.
//!
//! **Promise.** No id is issued twice. Within a slot both `seq` and `issued_ms` grow strictly, even when the client's
//! clock stands still or steps back: a replica that has forgotten old operations tells an ancient retry from a new
//! operation by `issued_ms`.
//!
//! A key remembers the last operation of every slot. So the client uses the same slot for a key whenever it is free.
//! Its sequential writes then need one entry in the key's table, whatever else it has in flight.
//!
//! The client avoids a slot that it used while its clock was ahead, until the clock nears the slot's last issue time.
//! The next id would have a still later time, and nodes would refuse it as issued in the future.
//!
//! **Confirmations.** A client tells nodes which operations they need [not remember any more](crate::paxos::confirmed).
//! - *Upon the end of a linearizable operation, with every attempt of it answered*: confirm it to the node that has
//!   answered, with the next request to that node, or alone after [`CONFIRM_MICROS`].
//! - *Upon an answer with another attempt outstanding* (silence, a broken connection, a hedge): a copy of the
//!   operation may arrive at any time, and only the key's table keeps it from being applied again. Never confirm the
//!   slot again. Use it for one more operation, whose record keeps the outstanding one from being applied after it.
//!   Then give the slot up.
//! - *Upon an [unknown outcome](super::unsettled)*: give the slot up at once.
//! - *When so many slots are given up that none is left*: go on under another client id.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::NodeId;

use crate::defect::Defect;
use crate::ids::{ClientId, OpId};
use crate::options::Options;
use crate::paxos::Confirmation;
use crate::paxos::operation::ISSUED_AHEAD_MS_MAX;
use crate::version::hlc::may_step_back;

/// The most request slots of one client, and so the most linearizable mutations that the client has in flight. One slot
/// number is reserved: see [`OpId::EVENTUAL`].
pub const LANES_MAX: usize = u16::MAX as usize;

/// Longest time that a confirmation waits for a request to carry it, in microseconds.
pub const CONFIRM_MICROS: u64 = 50_000;

/// Most confirmations that wait for one node. The client drops further ones: they only save space.
pub const CONFIRMATIONS_MAX: usize = 1_024;

/// The number of slots that keys are spread over. It is large enough that the few dozen writes a client has in flight
/// seldom want the same slot.
const SPREAD: u16 = 1_024;

/// How many slots after a busy one are tried before a spare slot is taken.
const PROBES: u16 = 8;

/// How far a slot's last issue time may be ahead of the clock for the slot to be used, in milliseconds. The rest of the
/// coordinators' allowance covers the errors of their own clocks.
const AHEAD_MS_MAX: u64 = ISSUED_AHEAD_MS_MAX / 2;

/// All request slots of one client.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RequestSlots {
    client: ClientId,
    options: Options,
    /// Last `(seq, issued_ms)` of every slot ever used.
    last: BTreeMap<u16, (u64, u64)>,
    /// Slots that keys map to and that are in use or given up.
    busy: BTreeSet<u16>,
    /// The free slots that no key maps to and that were used before.
    spare: BTreeSet<u16>,
    /// The first slot that no key maps to and that was never used.
    unused: u16,
    /// The number of eventual writes issued so far.
    eventual: u64,
    /// Slots with an outstanding attempt.
    outstanding: BTreeSet<u16>,
    /// How many slots are given up.
    given_up: usize,
    /// For each node that has a timer running, the operations to confirm to that node: the last operation of each slot.
    unconfirmed: BTreeMap<NodeId, BTreeMap<u16, u64>>,
}

/// Every slot has an operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client has {LANES_MAX} linearizable writes in flight, the most it may have")]
pub struct LanesExhausted;

impl RequestSlots {
    /// Slots of a client whose id was never used before.
    #[must_use]
    pub fn new(client: ClientId, options: Options) -> Self {
        Self {
            client,
            options,
            last: BTreeMap::new(),
            busy: BTreeSet::new(),
            spare: BTreeSet::new(),
            unused: SPREAD,
            eventual: 0,
            outstanding: BTreeSet::new(),
            given_up: 0,
            unconfirmed: BTreeMap::new(),
        }
    }

    /// Issues the id of an eventual write. It occupies no slot.
    pub fn issue_eventual(&mut self, now_ms: u64) -> OpId {
        self.eventual += 1;
        OpId { client: self.client, lane: OpId::EVENTUAL, seq: self.eventual, issued_ms: now_ms }
    }

    /// Issues the id of a linearizable operation on `key`. Its slot is busy until it is released, confirmed or
    /// abandoned.
    ///
    /// # Errors
    /// [`LanesExhausted`] when every slot is occupied.
    pub fn issue(&mut self, key: &[u8], now_ms: u64) -> Result<OpId, LanesExhausted> {
        let [low, high, ..] = *blake3::hash(key).as_bytes();
        let wanted = u16::from_le_bytes([low, high]) % SPREAD;
        let mut lane = self.occupy(wanted, now_ms);
        if lane.is_none() && self.given_up > 0 {
            *self = Self::new(ClientId(self.client.0.wrapping_add(1)), self.options);
            lane = self.occupy(wanted, now_ms);
        }
        let lane = lane.ok_or(LanesExhausted)?;
        let (seq, issued_ms) = self.last.entry(lane).or_default();
        *seq += 1;
        *issued_ms = now_ms.max(*issued_ms + 1);
        Ok(OpId { client: self.client, lane, seq: *seq, issued_ms: *issued_ms })
    }

    /// Occupies the wanted slot, or the next that is free and not ahead of the clock.
    fn occupy(&mut self, wanted: u16, now_ms: u64) -> Option<u16> {
        let latest_ms = now_ms.saturating_add(AHEAD_MS_MAX);
        let issued_ms = |lane: &u16| self.last.get(lane).map_or(0, |(_, issued_ms)| *issued_ms);
        let is_ahead = |lane: &u16| issued_ms(lane) > latest_ms && may_step_back(self.options);
        let mut occupy_near = |count| {
            let mut near = (wanted..wanted + count).map(|lane| lane % SPREAD);
            near.find(|lane| !self.busy.contains(lane) && !is_ahead(lane) && self.busy.insert(*lane))
        };
        if let Some(lane) = occupy_near(PROBES) {
            return Some(lane);
        }
        if let Some(lane) = self.spare.iter().copied().find(|lane| !is_ahead(lane)) {
            self.spare.remove(&lane);
            return Some(lane);
        }
        if usize::from(self.unused) < LANES_MAX {
            self.unused += 1;
            return Some(self.unused - 1);
        }
        occupy_near(SPREAD)
    }

    /// Frees the slot of an operation that is over for the client, and that no key remembers: the operation was never
    /// sent, or did nothing.
    pub fn release(&mut self, op: &OpId) {
        // The client has changed its id since, and no longer tracks this slot.
        if op.client != self.client {
            return;
        }
        if op.lane < SPREAD {
            self.busy.remove(&op.lane);
        } else {
            self.spare.insert(op.lane);
        }
    }

    /// A linearizable operation has ended with no attempt outstanding. `node` answered the last one.
    ///
    /// Returns true if the caller must start a timer for that node: call [`RequestSlots::unconfirmed`] after
    /// [`CONFIRM_MICROS`].
    #[must_use]
    pub fn confirm(&mut self, op: &OpId, node: NodeId) -> bool {
        if op.client != self.client {
            return false;
        }
        if self.outstanding.contains(&op.lane) && !self.options.has(Defect::EarlierSendingForgotten) {
            self.given_up += 1;
            return false;
        }
        self.release(op);
        let has_timer = self.unconfirmed.contains_key(&node);
        let slots = self.unconfirmed.entry(node).or_default();
        if slots.len() < CONFIRMATIONS_MAX || slots.contains_key(&op.lane) {
            slots.insert(op.lane, op.seq);
        }
        !has_timer
    }

    /// Frees the slot of a linearizable operation that is over for the client while one of its attempts is still
    /// outstanding.
    pub fn abandon(&mut self, op: &OpId) {
        if op.client == self.client {
            self.outstanding.insert(op.lane);
            self.release(op);
        }
    }

    /// Stops using the slot of this operation, so that the operation's keys keep remembering the operation.
    pub fn give_up(&mut self, op: &OpId) {
        self.given_up += usize::from(op.client == self.client);
    }

    /// The confirmation to send to `node` with this operation. One is enough: there is a request for each.
    pub fn next_confirmation(&mut self, op: &OpId, node: NodeId) -> Option<Confirmation> {
        let slots = self.unconfirmed.get_mut(&node).filter(|_| op.client == self.client)?;
        slots.pop_first().map(confirmation)
    }

    /// Takes the operations that are left to confirm to `node`, with their client id. The node then has no timer.
    pub fn unconfirmed(&mut self, node: NodeId) -> (ClientId, Vec<Confirmation>) {
        let slots = self.unconfirmed.remove(&node).unwrap_or_default();
        (self.client, slots.into_iter().map(confirmation).collect())
    }

    /// The nodes to which something may be left to confirm.
    pub fn nodes_to_confirm(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.unconfirmed.keys().copied()
    }
}

fn confirmation((lane, seq): (u16, u64)) -> Confirmation {
    Confirmation { lane, seq }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn slots() -> RequestSlots {
        RequestSlots::new(ClientId(1), Options::default())
    }

    fn issue(slots: &mut RequestSlots) -> OpId {
        slots.issue(b"k", 1).expect("a lane")
    }

    #[test]
    fn ids_grow_along_a_lane_when_the_clock_steps_back() {
        let mut slots = slots();
        let first = slots.issue(b"k", 1_000).expect("a lane");
        slots.release(&first);
        let second = slots.issue(b"k", 10).expect("a lane");
        assert_eq!(second.lane, first.lane);
        assert!(second.seq > first.seq && second.issued_ms > first.issued_ms);
    }

    /// A clock was an hour ahead for a moment. For the next hour all nodes refused the ids of that slot.
    #[test]
    fn a_lane_used_by_a_clock_that_was_ahead_is_left_alone() {
        let mut slots = slots();
        let ahead = slots.issue(b"k", 3_600_000).expect("a lane");
        slots.release(&ahead);
        let right = slots.issue(b"k", 1_000).expect("a lane");
        assert_eq!((right.lane, right.issued_ms), ((ahead.lane + 1) % SPREAD, 1_000));
        slots.release(&right);
        assert_eq!(slots.issue(b"k", 3_600_000).expect("a lane").lane, ahead.lane, "its time has come");
    }

    #[test]
    fn a_key_keeps_its_lane_whatever_else_is_in_flight() {
        let mut slots = slots();
        let first = issue(&mut slots);
        let same = issue(&mut slots);
        let other = slots.issue(b"other", 1).expect("a lane");
        assert_eq!((same.lane, same.seq), ((first.lane + 1) % SPREAD, 1), "the next free one");
        assert!(other.lane != first.lane && other.lane != same.lane);
        slots.release(&first);
        assert_eq!(issue(&mut slots).lane, first.lane);
    }

    /// Operations on one key use first the slots near the key's own, then the slots that no key maps to, and in the end
    /// all slots.
    #[test]
    fn every_lane_is_used_once_and_more_operations_are_refused() {
        let mut slots = slots();
        let ops: Vec<_> = (0..LANES_MAX).map(|_| issue(&mut slots)).collect();
        assert_eq!(ops.iter().map(|op| op.lane).collect::<BTreeSet<_>>().len(), LANES_MAX);
        assert_eq!(slots.issue(b"k", 1), Err(LanesExhausted));
        assert!(slots.issue_eventual(1).is_eventual() && !ops.iter().any(OpId::is_eventual), "those need none");
        slots.release(&ops[20]);
        assert_eq!(slots.issue(b"k", 1).map(|op| (op.lane, op.seq)), Ok((ops[20].lane, 2)));
    }

    #[test]
    fn an_operation_is_confirmed_once_with_the_next_request_or_alone() {
        let mut slots = slots();
        let first = issue(&mut slots);
        assert!(slots.confirm(&first, NODE), "somebody must look after it");
        let second = issue(&mut slots);
        assert_eq!(slots.next_confirmation(&second, NodeId(2)), None, "another node");
        assert_eq!(slots.next_confirmation(&second, NODE), Some(Confirmation { lane: first.lane, seq: 1 }));
        assert_eq!(slots.next_confirmation(&second, NODE), None);
        assert!(!slots.confirm(&second, NODE), "somebody does");
        let third = issue(&mut slots);
        assert!(!slots.confirm(&third, NODE));
        assert_eq!(
            slots.unconfirmed(NODE),
            (ClientId(1), vec![Confirmation { lane: first.lane, seq: 3 }]),
            "the last one speaks for all"
        );
        assert_eq!(slots.unconfirmed(NODE).1, []);
        let fourth = issue(&mut slots);
        assert!(slots.confirm(&fourth, NODE));
    }

    /// The first operation was sent twice and answered once. If the later one were confirmed, its entry would leave the
    /// table, and the copy of the first that is still under way would be applied.
    #[test]
    fn a_lane_with_an_outstanding_sending_is_never_confirmed_again() {
        let mut slots = slots();
        let first = issue(&mut slots);
        slots.abandon(&first);
        let second = issue(&mut slots);
        assert_eq!(second.lane, first.lane, "its record keeps the first from being applied after it");
        assert!(!slots.confirm(&second, NODE));
        assert_eq!(slots.nodes_to_confirm().count(), 0);
        let third = issue(&mut slots);
        assert_ne!(third.lane, first.lane, "the lane is given up");
        assert!(slots.confirm(&third, NODE));
    }

    #[test]
    fn a_client_that_has_given_up_all_its_lanes_goes_on_under_another_id() {
        let mut slots = slots();
        let last = (0..LANES_MAX).map(|_| {
            let first = issue(&mut slots);
            slots.abandon(&first);
            let second = issue(&mut slots);
            assert!(!slots.confirm(&second, NODE));
            second
        });
        let last = last.last().expect("many");
        let fresh = issue(&mut slots);
        assert_eq!((last.client, fresh.client, fresh.seq), (ClientId(1), ClientId(2), 1));
        slots.release(&last);
        assert!(slots.confirm(&fresh, NODE));
    }
}

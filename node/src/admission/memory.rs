//! Memory budget: bounds the memory of all requests in flight on a node.
//!
//! **Promise.** The values of all requests together take at most half of `node.request_memory`. The other half is for
//! the buffers of connections. A request that needs more is refused at once, and the others go on.
//!
//! | reserved for | at most |
//! |---|---|
//! | requests: the values they bring, and those that replicas answer | half of the whole |
//! | of these, background work after an answer | a quarter |
//! | of these, the large states that proposers work on | an eighth |
//! | of these, the values that Redis commands compute | an eighth |
//! | of these, what waits for one other node or is under way to it | a quarter |
//! | of these, the same for all nodes in other regions together | an eighth |
//!
//! Small values are not counted, since their number is bounded.
//!
//! **Rules.**
//! - *Upon a replica's reply that does not fit*: treat it as a refusal.
//! - *Upon an operation that has answered, and whose background work does not fit*: end it at once, as at its deadline.
//!   A write keeps its hints now rather than later, and a read leaves the repair to the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_protocol::replica::{Refusal, ReplicaReply};

use crate::admission::large_requests::AdmissionQueue;

/// Reservations up to this size are not counted.
pub const SMALL_BYTES: usize = 1 << 10;

/// The memory that a proposer with a small state takes. A request that creates several proposers is charged for them.
pub const PROPOSER_BYTES: usize = 16 << 10;

/// The approximate memory that an operation holds in addition to its values.
const OPERATION_BYTES: usize = 4 << 10;

/// The memory pools from which a node's requests reserve.
#[derive(Debug)]
pub struct Budget {
    /// The pool for all requests.
    pub requests: Arc<Memory>,
    /// The pool for the requests that continue after they have answered.
    pub background: Arc<Memory>,
    /// The pool for messages to other regions. It is limited so that a cut link leaves memory for local requests.
    pub far: Arc<Memory>,
    /// The admission queue of large requests. Its window is a sixty-fourth of the whole.
    pub large_requests: AdmissionQueue,
    states: Arc<Memory>,
    computed: Arc<Memory>,
    part_bytes_max: usize,
}

impl Budget {
    /// Divides up `node.request_memory`.
    pub fn new(bytes: usize) -> Self {
        let (requests, part_bytes_max) = (Memory::new(bytes / 2), bytes / 4);
        let (background, states) = (requests.part(part_bytes_max), requests.part(bytes / 8));
        let large_requests = AdmissionQueue::new(bytes / 64);
        let (computed, far) = (requests.part(bytes / 8), requests.part(bytes / 8));
        Self { large_requests, background, states, computed, far, requests, part_bytes_max }
    }

    /// Reserves memory for a proposer whose key has a state of `bytes`: for that state, the next state, and its record.
    /// The largest state fits if nothing else is reserved.
    pub fn for_state(&self, bytes: usize) -> Option<Reservation> {
        self.states.take((3 * bytes).saturating_sub(PROPOSER_BYTES).min(self.states.bytes_max()))
    }

    /// Reserves memory for values that a gateway has computed. The largest values fit if nothing else is reserved.
    pub fn for_computed(&self, bytes: usize) -> Option<Reservation> {
        self.computed.take(bytes.min(self.computed.bytes_max()))
    }

    /// Creates a pool for the requests that are queued for one peer or in flight to that peer.
    pub fn for_one_peer(&self) -> Arc<Memory> {
        self.requests.part(self.part_bytes_max)
    }
}

/// The memory that one operation of the coordinator holds.
#[derive(Debug, Default)]
pub struct Held {
    /// The size of the data that the operation has written or received.
    pub(crate) bytes: usize,
    replies: Reservation,
    /// The reservation for the state that a proposer started with.
    state: Reservation,
}

impl Held {
    /// Reserves memory for a proposer that begins with a state of `bytes`, if it fits.
    pub(crate) fn of_proposer(budget: &Budget, bytes: usize) -> Option<Self> {
        Some(Self { state: budget.for_state(bytes)?, ..Self::default() })
    }

    /// Reserves `bytes` for a reply, or turns the reply into a refusal if it does not fit. A proposer keeps only the
    /// last reply of each of its `replicas`.
    pub(crate) fn take(&mut self, budget: &Budget, reply: &mut ReplicaReply, bytes: usize, replicas: Option<usize>) {
        let fits = match replicas {
            Some(replicas) => self.replies.grow_to(&budget.requests, bytes * replicas),
            None => self.replies.grow(&budget.requests, bytes),
        };
        if fits {
            self.bytes += bytes;
        } else {
            *reply = ReplicaReply::Refused(Refusal::Overloaded);
        }
    }

    /// Reserves memory for the background work after the answer. False if it does not fit.
    pub(crate) fn goes_on(&mut self, budget: &Budget) -> bool {
        self.replies = Reservation::default();
        self.replies.grow(&budget.background, OPERATION_BYTES + self.bytes)
    }

    /// Returns the operation's reservations, which a response keeps until the caller receives it.
    #[must_use]
    pub fn for_answer(&self) -> [Reservation; 2] {
        [self.replies.clone(), self.state.clone()]
    }
}

/// A memory pool. It can be part of a larger one: a reservation then counts in both.
#[derive(Debug)]
pub struct Memory {
    bytes_max: AtomicUsize,
    held: AtomicUsize,
    whole: Option<Arc<Memory>>,
}

impl Memory {
    /// Creates a pool that is not part of a larger pool.
    fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max: bytes_max.into(), held: AtomicUsize::new(0), whole: None })
    }

    /// Creates a pool that is part of this pool.
    fn part(self: &Arc<Self>, bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max: bytes_max.into(), held: AtomicUsize::new(0), whole: Some(Arc::clone(self)) })
    }

    fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    /// Changes the limit. Existing reservations stay.
    pub fn set_limit(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Bytes in use.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Reserves `bytes`, if they fit.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let mut reservation = Reservation::default();
        reservation.grow(self, bytes).then_some(reservation)
    }

    /// Reserves `bytes`, but at most a quarter of the pool, so that the largest value can go to several replicas at
    /// once.
    pub fn take_shared(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        self.take(bytes.min(self.bytes_max() / 4))
    }

    fn add(&self, bytes: usize) -> bool {
        let fits = self.held.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) <= self.bytes_max()
            && self.whole.as_ref().is_none_or(|whole| whole.add(bytes));
        if !fits {
            self.held.fetch_sub(bytes, Ordering::Relaxed);
        }
        fits
    }

    fn release(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(whole) = &self.whole {
            whole.release(bytes);
        }
    }
}

/// Reserved memory. It is released when the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub struct Reservation(Option<Arc<Reserved>>);

#[derive(Debug)]
struct Reserved {
    of: Arc<Memory>,
    bytes: AtomicUsize,
}

impl Reservation {
    /// Grows the reservation to at least `bytes`. Returns false if the pool has no room.
    fn grow_to(&mut self, memory: &Arc<Memory>, bytes: usize) -> bool {
        let reserved = self.0.as_ref().map_or(0, |reserved| reserved.bytes.load(Ordering::Relaxed));
        self.grow(memory, bytes.saturating_sub(reserved))
    }

    /// Reserves further `bytes`, if they fit. An empty reservation begins in `memory`. Any other grows in its own pool,
    /// to which it will give all its bytes back.
    fn grow(&mut self, memory: &Arc<Memory>, bytes: usize) -> bool {
        if bytes <= SMALL_BYTES.min(memory.bytes_max()) {
            return true;
        }
        let fits = self.0.as_ref().map_or(memory, |reserved| &reserved.of).add(bytes);
        if fits {
            let reserved = self.0.get_or_insert_with(|| Arc::new(Reserved { of: Arc::clone(memory), bytes: 0.into() }));
            reserved.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.of.release(*self.bytes.get_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 10 * SMALL_BYTES;

    #[test]
    fn no_more_is_given_out_than_there_is_and_what_is_given_back_can_be_taken_again() {
        let memory = Memory::new(3 * BYTES);
        let mut reservations: Vec<Reservation> = (0..3).map(|_| memory.take(BYTES).expect("there is room")).collect();
        assert!(memory.take(BYTES).is_none());
        assert!(memory.take(SMALL_BYTES).is_some(), "what is small is not counted");
        assert_eq!(memory.held(), 3 * BYTES);
        reservations.pop();
        assert!(memory.take(2 * BYTES).is_none() && memory.take(BYTES).is_some());
        drop(reservations);
        assert_eq!(memory.held(), 0);
    }

    #[test]
    fn a_reply_after_the_answer_leaves_every_pool_as_it_was() {
        let (budget, mut held) = (Budget::new(100 * BYTES), Held::default());
        assert!(held.goes_on(&budget));
        held.take(&budget, &mut ReplicaReply::Stored, BYTES, None);
        assert_eq!(budget.background.held(), OPERATION_BYTES + BYTES);
        drop(held);
        assert_eq!((budget.background.held(), budget.requests.held()), (0, 0));
    }

    #[test]
    fn a_part_cannot_use_up_the_whole_nor_take_what_others_have() {
        let whole = Memory::new(3 * BYTES);
        let (one, other) = (whole.part(2 * BYTES), whole.part(2 * BYTES));
        let ones = one.take(2 * BYTES).expect("there is room");
        assert!(one.take(BYTES).is_none(), "its own limit");
        let others = other.take(BYTES).expect("the whole has more");
        assert!(other.take(BYTES).is_none(), "the limit of the whole");
        assert_eq!((one.held(), other.held(), whole.held()), (2 * BYTES, BYTES, 3 * BYTES));
        drop((ones, others));
        assert_eq!((one.held(), other.held(), whole.held()), (0, 0, 0));
    }
}

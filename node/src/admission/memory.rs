//! Memory for requests under way, bounded for the whole node.
//!
//! **Promise.** The values of all requests together take at most half of `node.request_memory`; the other half is for
//! what connections have received or written in part. Whoever asks for more is refused at once, and everybody else goes
//! on.
//!
//! | what takes room | at most |
//! |---|---|
//! | requests: the values they bring, and those that replicas answer | half of the whole |
//! | of these, what goes on behind answers | a quarter |
//! | of these, the large states that proposers work on | an eighth |
//! | of these, the values that Redis commands compute | an eighth |
//! | of these, what waits for one other node or is under way to it | a quarter |
//!
//! What is small is not counted, since its number is bounded.
//!
//! **Rules.**
//! - *Upon a replica's reply that finds no room*: it counts as refused.
//! - *Upon an operation that has answered and finds no room to go on*: it ends at once, as at its deadline. A write
//!   keeps its hints now rather than later, and a read leaves the repair to the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_protocol::replica::{Refusal, ReplicaReply};

use crate::admission::large_requests::AdmissionQueue;

/// What is no larger is not counted.
pub const SMALL_BYTES: usize = 1 << 10;

/// What a proposer with a small state takes. It is counted with the request that makes it, if that makes several.
pub const PROPOSER_BYTES: usize = 16 << 10;

/// What an operation holds beside its values, roughly.
const OPERATION_BYTES: usize = 4 << 10;

/// What requests of a node may take.
#[derive(Debug)]
pub struct Budget {
    /// For all requests.
    pub requests: Arc<Memory>,
    /// For those of them that continue after their answer.
    pub background: Arc<Memory>,
    /// Of large requests. They are worked on a sixty-fourth of the whole at a time.
    pub turns: AdmissionQueue,
    states: Arc<Memory>,
    computed: Arc<Memory>,
    part_bytes_max: usize,
}

impl Budget {
    /// Divides up `node.request_memory`.
    pub fn new(bytes: usize) -> Self {
        let (requests, part_bytes_max) = (Memory::new(bytes / 2), bytes / 4);
        let (background, states) = (requests.part(part_bytes_max), requests.part(bytes / 8));
        let turns = AdmissionQueue::new(bytes / 64);
        Self { turns, background, states, computed: requests.part(bytes / 8), requests, part_bytes_max }
    }

    /// Room for a proposer whose key has a state of so many bytes: for that, the next one, and its record. The largest
    /// state fits if it is alone.
    pub fn for_state(&self, bytes: usize) -> Option<Reservation> {
        self.states.take((3 * bytes).saturating_sub(PROPOSER_BYTES).min(self.states.bytes_max()))
    }

    /// Room for values that a door has computed. The largest fit if they are alone.
    pub fn for_computed(&self, bytes: usize) -> Option<Reservation> {
        self.computed.take(bytes.min(self.computed.bytes_max()))
    }

    /// For those requests that wait for one other node or are under way to it.
    pub fn for_one_peer(&self) -> Arc<Memory> {
        self.requests.part(self.part_bytes_max)
    }
}

/// What one operation of the coordinator holds.
#[derive(Debug, Default)]
pub struct Held {
    /// Of what it has written or received.
    pub(crate) bytes: usize,
    replies: Reservation,
    /// For the state that a proposer has begun with.
    state: Reservation,
}

impl Held {
    /// Of a proposer that begins with a state of so many bytes, if there is room.
    pub(crate) fn of_proposer(budget: &Budget, bytes: usize) -> Option<Self> {
        Some(Self { state: budget.for_state(bytes)?, ..Self::default() })
    }

    /// Takes room for a reply of so many `bytes`, or makes a refusal of it. A proposer keeps only the last one of each
    /// of its `homes`.
    pub(crate) fn take(&mut self, budget: &Budget, reply: &mut ReplicaReply, bytes: usize, homes: Option<usize>) {
        let has_room = match homes {
            Some(homes) => self.replies.grow_to(&budget.requests, bytes * homes),
            None => self.replies.grow(&budget.requests, bytes),
        };
        if has_room {
            self.bytes += bytes;
        } else {
            *reply = ReplicaReply::Refused(Refusal::Overloaded);
        }
    }

    /// Whether there is room to go on behind the answer.
    pub(crate) fn goes_on(&mut self, budget: &Budget) -> bool {
        self.replies = Reservation::default();
        self.replies.grow(&budget.background, OPERATION_BYTES + self.bytes)
    }

    /// Its room, to be kept with an answer until the caller has taken that.
    #[must_use]
    pub fn for_answer(&self) -> [Reservation; 2] {
        [self.replies.clone(), self.state.clone()]
    }
}

/// A bounded number of bytes. It can be a part of another one: what is taken from the part is taken from the whole as
/// well.
#[derive(Debug)]
pub struct Memory {
    bytes_max: AtomicUsize,
    held: AtomicUsize,
    whole: Option<Arc<Memory>>,
}

impl Memory {
    /// So many bytes.
    fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max: bytes_max.into(), held: AtomicUsize::new(0), whole: None })
    }

    /// So many of these bytes.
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

    /// Takes room for so many bytes, if there is as much.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let mut room = Reservation::default();
        room.grow(self, bytes).then_some(room)
    }

    fn add(&self, bytes: usize) -> bool {
        let fits = self.held.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) <= self.bytes_max()
            && self.whole.as_ref().is_none_or(|whole| whole.add(bytes));
        if !fits {
            self.held.fetch_sub(bytes, Ordering::Relaxed);
        }
        fits
    }

    fn give_back(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(whole) = &self.whole {
            whole.give_back(bytes);
        }
    }
}

/// Room that was taken, until it and all its clones are dropped.
#[derive(Clone, Debug, Default)]
pub struct Reservation(Option<Arc<Taken>>);

#[derive(Debug)]
struct Taken {
    of: Arc<Memory>,
    bytes: AtomicUsize,
}

impl Reservation {
    /// Takes so much more room that it has at least `bytes`, if there is as much.
    fn grow_to(&mut self, memory: &Arc<Memory>, bytes: usize) -> bool {
        let taken = self.0.as_ref().map_or(0, |taken| taken.bytes.load(Ordering::Relaxed));
        self.grow(memory, bytes.saturating_sub(taken))
    }

    /// Takes further room of the same kind, if there is as much.
    fn grow(&mut self, memory: &Arc<Memory>, bytes: usize) -> bool {
        if bytes <= SMALL_BYTES.min(memory.bytes_max()) {
            return true;
        }
        let fits = memory.add(bytes);
        if fits {
            let taken = self.0.get_or_insert_with(|| Arc::new(Taken { of: Arc::clone(memory), bytes: 0.into() }));
            taken.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.of.give_back(*self.bytes.get_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 10 * SMALL_BYTES;

    #[test]
    fn no_more_is_given_out_than_there_is_and_what_is_given_back_can_be_taken_again() {
        let memory = Memory::new(3 * BYTES);
        let mut rooms: Vec<Reservation> = (0..3).map(|_| memory.take(BYTES).expect("there is room")).collect();
        assert!(memory.take(BYTES).is_none());
        assert!(memory.take(SMALL_BYTES).is_some(), "what is small is not counted");
        assert_eq!(memory.held(), 3 * BYTES);
        rooms.pop();
        assert!(memory.take(2 * BYTES).is_none() && memory.take(BYTES).is_some());
        drop(rooms);
        assert_eq!(memory.held(), 0);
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

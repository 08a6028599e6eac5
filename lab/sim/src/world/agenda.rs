//! The event queue, ordered by time. Events of one tick come in the order in which they were added.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_protocol::Tick;

/// The queue of future events.
#[derive(Debug)]
pub(super) struct Agenda<E> {
    /// The time of each event, its number, and its index in `events`. The events stay in place while the heap is
    /// sorted. The three are packed into one number (64, 32 and 32 bits), which is compared without a branch.
    order: BinaryHeap<Reverse<u128>>,
    events: Vec<Option<E>>,
    free: Vec<usize>,
    added: u32,
}

impl<E> Default for Agenda<E> {
    fn default() -> Self {
        Self { order: BinaryHeap::new(), events: Vec::new(), free: Vec::new(), added: 0 }
    }
}

fn time_and_place(&Reverse(order): &Reverse<u128>) -> (Tick, usize) {
    (Tick((order >> 64) as u64), order as u32 as usize)
}

impl<E> Agenda<E> {
    pub(super) fn add(&mut self, at: Tick, event: E) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[place] = Some(event);
        self.added += 1;
        self.order.push(Reverse(u128::from(at.0) << 64 | u128::from(self.added) << 32 | place as u128));
    }

    /// Takes the next event, unless it comes after `end`.
    pub(super) fn next_until(&mut self, end: Tick) -> Option<(Tick, E)> {
        let (at, place) = self.order.peek().map(time_and_place).filter(|(at, _)| *at <= end)?;
        self.order.pop();
        self.free.push(place);
        Some((at, self.events[place].take().expect("an event is taken once")))
    }

    /// Cancels the events for which `stays` returns false.
    pub(super) fn retain(&mut self, stays: impl Fn(&E) -> bool) {
        self.order.retain(|it| self.events[time_and_place(it).1].take_if(|event| !stays(event)).is_none());
    }

    /// Returns all events, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &E> {
        self.events.iter().flatten()
    }
}

//! Write queue: the writes that wait for the disk, and their waiters.
//!
//! **Promise.** Writes reach the disk in queue order. Each waiter gets one result: its write and all earlier ones are
//! durable, or the disk is full. A write that finds the disk full stays in the queue, because its dots and promises are
//! used up.
//!
//! The environment takes the writes from here to its disk.

use std::collections::VecDeque;

use quorate_protocol::{Defect, Options};

/// The error that the disk is full: the write is not durable, but may become durable later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// A queue of changes `C`, with waiters `W`.
#[derive(Clone, Debug)]
pub struct Queue<C, W> {
    writes: VecDeque<(WriteSeq, C)>,
    /// The waiters, sorted by the write that each waits for.
    waiters: VecDeque<(WriteSeq, W)>,
    last: WriteSeq,
    durable: WriteSeq,
    is_full: bool,
    options: Options,
}

/// The kind of data that a write stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// This node's own data.
    Own,
    /// Data that a peer has reported about itself.
    Peer,
}

impl Subject {
    /// Whether the write advances the position that this node reports to peers. Storing a peer's report does not:
    /// otherwise two nodes would record each other's positions for ever.
    #[must_use]
    pub fn moves_position(self) -> bool {
        self == Self::Own
    }
}

impl<C, W> Queue<C, W> {
    /// An empty queue for a disk that is not full.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let (last, durable) = (WriteSeq::default(), WriteSeq::default());
        Self { writes: VecDeque::new(), waiters: VecDeque::new(), last, durable, is_full: false, options }
    }

    /// Whether the disk was full when it was last written to.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether a write may be queued. A peer's incarnation may always be queued, so that the peer's earlier
    /// incarnations are refused meanwhile.
    #[must_use]
    pub fn takes(&self, subject: Subject) -> bool {
        !self.is_full || subject == Subject::Peer
    }

    /// The last write that was queued.
    #[must_use]
    pub fn last(&self) -> WriteSeq {
        self.last
    }

    /// Returns whether the write `seq` and all writes before it are durable.
    #[must_use]
    pub fn is_durable(&self, seq: WriteSeq) -> bool {
        seq <= self.durable
    }

    /// How many writes are queued and were not taken.
    #[must_use]
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Whether no write is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The queued writes.
    pub fn writes(&self) -> impl Iterator<Item = &(WriteSeq, C)> {
        self.writes.iter()
    }

    /// The number of waiters.
    #[must_use]
    pub fn waiters(&self) -> usize {
        self.waiters.len()
    }

    /// Queues a change.
    pub fn push(&mut self, change: C) -> WriteSeq {
        self.last.0 += 1;
        self.writes.push_back((self.last, change));
        self.last
    }

    /// Registers a waiter for a write. Returns true, and registers none, if the write is durable already.
    ///
    /// # Errors
    /// The disk is full.
    pub fn wait(&mut self, seq: WriteSeq, waiter: impl FnOnce() -> W) -> Result<bool, Full> {
        if self.is_durable(seq) {
            return Ok(true);
        }
        if self.is_full {
            return Err(Full);
        }
        let index = self.waiters.partition_point(|(other, _)| *other <= seq);
        self.waiters.insert(index, (seq, waiter()));
        Ok(false)
    }

    /// Takes the first `count` writes to the disk.
    pub fn take(&mut self, count: usize) -> impl Iterator<Item = (WriteSeq, C)> {
        self.writes.drain(..count)
    }

    /// Notes that all writes up to this one are durable. Returns their waiters, in the order of the writes.
    pub fn synced(&mut self, upto: WriteSeq) -> Vec<W> {
        self.durable = self.durable.max(upto);
        let woken = self.waiters.partition_point(|(seq, _)| *seq <= upto);
        self.waiters.drain(..woken).map(|(_, waiter)| waiter).collect()
    }

    /// Puts writes that found the disk full back at the front. Returns all waiters, and their result.
    pub fn hold_back(&mut self, taken: impl Iterator<Item = (WriteSeq, C)>) -> (Vec<W>, Result<(), Full>) {
        self.is_full = true;
        let keeps_writes = !self.options.has(Defect::FullDiskForgets);
        self.writes = taken.chain(self.writes.drain(..)).filter(|_| keeps_writes).collect();
        let woken = self.waiters.drain(..).map(|(_, waiter)| waiter).collect();
        let reports_full = !self.options.has(Defect::FullDiskAcknowledged);
        (woken, if reports_full { Err(Full) } else { Ok(()) })
    }

    /// Notes that the disk has space again. The writes that were held back go first.
    pub fn resume(&mut self) {
        self.is_full = false;
    }

    /// Whether a process that stops now leaves nothing unwritten.
    #[must_use]
    pub fn is_written(&self) -> bool {
        (self.durable == self.last && !self.is_full) || self.options.has(Defect::CleanStopAfterFullDisk)
    }

    /// Drops all waiters and all writes that are not durable, as a crash does.
    pub fn forget(&mut self) {
        self.writes.clear();
        self.waiters.clear();
        (self.durable, self.is_full) = (self.last, false);
    }
}

/// The sequence number of a write. Once a write is durable, all earlier ones are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteSeq(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(defect: Option<Defect>) -> Queue<char, u32> {
        let mut queue = Queue::new(Options { defect, ..Options::default() });
        for change in "abc".chars() {
            queue.push(change);
        }
        queue
    }

    #[test]
    fn whoever_waits_is_told_once_its_write_is_durable() {
        let mut queue = queue(None);
        assert_eq!([3, 1, 2].map(|n| queue.wait(WriteSeq(n), || n as u32)), [Ok(false); 3]);
        let taken: Vec<_> = queue.take(2).collect();
        assert_eq!(taken, [(WriteSeq(1), 'a'), (WriteSeq(2), 'b')]);
        assert_eq!(queue.wait(WriteSeq(2), || 20), Ok(false), "it is on its way");
        assert_eq!(queue.synced(WriteSeq(2)), [1, 2, 20]);
        assert_eq!((queue.wait(WriteSeq(1), || 10), queue.waiters()), (Ok(true), 1));
    }

    #[test]
    fn a_full_disk_keeps_the_order_and_tells_everybody() {
        let mut queue = queue(None);
        assert_eq!(queue.wait(WriteSeq(3), || 3), Ok(false));
        let taken: Vec<_> = queue.take(2).collect();
        assert_eq!(queue.hold_back(taken.into_iter()), (vec![3], Err(Full)));
        assert_eq!((queue.wait(WriteSeq(1), || 1), queue.is_written()), (Err(Full), false));
        queue.resume();
        assert_eq!(queue.writes().map(|(_, change)| change).collect::<String>(), "abc");
    }

    #[test]
    fn the_planted_bugs_break_what_they_say() {
        let mut acknowledges = queue(Some(Defect::FullDiskAcknowledged));
        assert_eq!(acknowledges.hold_back(std::iter::empty()).1, Ok(()));
        let mut forgets = queue(Some(Defect::FullDiskForgets));
        assert_eq!((forgets.hold_back(std::iter::empty()).1, forgets.len()), (Err(Full), 0));
        assert!(queue(Some(Defect::CleanStopAfterFullDisk)).is_written());
    }
}

//! Node metadata: how often a node was started, and which boot ids, key epochs and Paxos promises it may have used.
//!
//! A *boot id* numbers a start of the node. A *key epoch* is a number under which the node counts its writes to one
//! key. Ballots and dots are built from these numbers, and must be unique.
//!
//! **Promise.** A node never uses a boot id or a key epoch twice, even after a crash: it reserves each with a synced
//! write first. It stores no clock reading, because a wrong one would last.
//!
//! **Rules.**
//! - *Upon start*: increment the boot id, clear the clean-stop mark and reserve a block of key epochs, in one synced
//!   write before serving.
//! - *Upon start after a crash*: raise the floor of key epochs above all that were reserved. Dots of lower epochs may
//!   have left the process before their record was durable, so the node continues none of those epochs.
//! - *Upon a clean stop*: sync all queued writes. Then write the mark and the next unused epoch, in one synced write.
//! - *Upon running low on key epochs*: reserve the next block in the background. Use epochs of durable blocks only.
//! - *Upon promises near the ceiling*: raise it in the background, see [`quorate_protocol::paxos::volatile`]. The
//!   ceiling found at a start is the promise floor. A clean stop that has written everything stores that floor again.
//! - *Upon passing the identity check*: record that, synced. The mark is never cleared.
//! - *Upon a refusal by a peer*: record that too, until the node passes again. Meanwhile it does not serve alone.
//!
//! Sources: basho/riak_kv issue 679 (dots repeated after a forgotten counter).

use quorate_protocol::membership::generation::Generation;
use quorate_protocol::membership::identity::Directory;
use quorate_protocol::membership::register;
use quorate_protocol::paxos::volatile::Ceiling;
use quorate_protocol::paxos::{Ballot, Ballots};
use quorate_protocol::{BootId, Defect, KeyEpoch, Options};
use quorate_ring::{NodeId, RingEpoch};
use serde::{Deserialize, Serialize};

const REFUSED: u64 = u64::MAX;

/// The stored metadata. The order of the fields is part of the disk format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// How often the node was started.
    pub boot: BootId,
    /// The last process stopped in an orderly way.
    pub clean_shutdown: bool,
    /// The lowest key epoch that the node continues.
    pub epoch_floor: KeyEpoch,
    /// Key epochs below this one may have been used.
    pub epochs_reserved: KeyEpoch,
    /// [`REFUSED`] after a peer's refusal. Other values mean nothing: older versions kept a timestamp here.
    pub refusal: u64,
    /// Enough peers remember the directory for no other one to be accepted under this node's id.
    pub vouched: bool,
    /// The promise ceiling: ballots up to this one may have been promised without a trace in any key's record.
    pub promise_ceiling: Ballot,
}

impl Default for NodeRecord {
    /// The record of a node that was never started.
    fn default() -> Self {
        Self {
            boot: BootId(0),
            clean_shutdown: true,
            epoch_floor: KeyEpoch(1),
            epochs_reserved: KeyEpoch(1),
            refusal: 0,
            vouched: false,
            promise_ceiling: Ballot::ZERO,
        }
    }
}

impl NodeRecord {
    /// The record of a new data directory. Its numbers are above those of the node's earlier generations.
    #[must_use]
    pub fn of_generation(generation: Generation, options: Options) -> Self {
        let skips_used_epochs = !options.has(Defect::RebuiltCountsAnew);
        let base = if skips_used_epochs { generation.key_epoch_base() } else { KeyEpoch(0) };
        let first = KeyEpoch(base.0 + 1);
        Self { boot: generation.boot_base(), epoch_floor: first, epochs_reserved: first, ..Self::default() }
    }

    /// The state of the data directory, for the identity check.
    #[must_use]
    pub fn directory(&self, is_moved: bool) -> Directory {
        match (self.vouched, is_moved) {
            (false, _) => Directory::New,
            (true, false) => Directory::Known,
            (true, true) => Directory::Moved,
        }
    }

    /// Whether a peer has refused the directory since it last passed the identity check.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.refusal == REFUSED
    }

    /// Returns the promise floor: a process that starts from this record rejects all ballots below the floor.
    #[must_use]
    pub fn promise_floor(&self, options: Options) -> Ballot {
        let keeps_promises = !options.has(Defect::PromiseNotSynced) && register::remembers_move(options);
        if keeps_promises { self.promise_ceiling } else { Ballot::ZERO }
    }

    /// Returns the ballots of the process that starts from this record. The ballots name that process's boot.
    #[must_use]
    pub fn ballots(&self, me: NodeId, options: Options) -> Ballots {
        let remembers_boots = !options.has(Defect::BallotReusedAfterRestart);
        let last = if remembers_boots { self } else { &Self::default() };
        Ballots::new(me, last.next_boot()).above(last.promise_floor(options))
    }

    fn next_boot(&self) -> BootId {
        BootId(self.boot.0.checked_add(1).expect("a node is started fewer than 2^32 times"))
    }

    /// Returns the record under which a process runs after it has started from this record.
    fn started(&self, blocks: Blocks) -> Self {
        Self {
            boot: self.next_boot(),
            clean_shutdown: false,
            epoch_floor: if self.clean_shutdown { self.epoch_floor } else { self.epochs_reserved },
            epochs_reserved: KeyEpoch(self.epochs_reserved.0 + blocks.epochs),
            ..self.clone()
        }
    }

    /// Returns the numbers that this record reserves once it is durable.
    #[must_use]
    pub fn reserved(&self) -> Reserved {
        Reserved { epochs: self.epochs_reserved, promises: self.promise_ceiling }
    }
}

/// The key epochs and promises that a durable node record reserves.
#[derive(Clone, Copy, Debug)]
pub struct Reserved {
    epochs: KeyEpoch,
    promises: Ballot,
}

/// How much one synced write reserves.
#[derive(Clone, Copy, Debug, Default)]
pub struct Blocks {
    /// The number of key epochs that are reserved at a time. A crash wastes up to this many.
    pub epochs: u64,
    /// Ballot counters by which the ceiling of promises is raised.
    pub promises: u64,
}

/// The metadata of a running node. It hands out key epochs and raises the promise ceiling.
#[derive(Debug, Default)]
pub struct Metadata {
    /// The node record as it was last written.
    record: NodeRecord,
    blocks: Blocks,
    next_epoch: KeyEpoch,
    /// Key epochs below this one are durably reserved.
    durable_epochs: KeyEpoch,
    /// How far promises may be given from memory.
    promises: Ceiling,
    /// The promise ceiling at the start.
    promise_floor: Ballot,
}

impl Metadata {
    /// Counts a start from the record `last`. The caller must sync [`Metadata::record`] before it does anything else.
    #[must_use]
    pub fn start(last: &NodeRecord, blocks: Blocks) -> Self {
        let record = last.started(blocks);
        Self {
            next_epoch: last.epochs_reserved,
            durable_epochs: record.epochs_reserved,
            promises: Ceiling::new(last.promise_ceiling, blocks.promises),
            promise_floor: last.promise_ceiling,
            record,
            blocks,
        }
    }

    /// Returns the node record as it was last written.
    #[must_use]
    pub fn record(&self) -> &NodeRecord {
        &self.record
    }

    /// Returns a key epoch that this node has never used. None if a whole block was used up within one sync. `write`
    /// queues a record for the disk; call [`Metadata::reserved`] when the record is durable.
    ///
    /// # Errors
    /// No epoch is left, and `write` has failed.
    pub fn key_epoch<E>(&mut self, write: impl FnOnce(&NodeRecord) -> Result<(), E>) -> Result<Option<KeyEpoch>, E> {
        if self.is_running_low() {
            let epochs_reserved = KeyEpoch(self.record.epochs_reserved.0 + self.blocks.epochs);
            // If the disk refuses the write, the remaining epochs are used up first, and the next call tries again.
            let refused = self.write(NodeRecord { epochs_reserved, ..self.record.clone() }, write).err();
            if let Some(refused) = refused.filter(|_| self.next_epoch >= self.durable_epochs) {
                return Err(refused);
            }
        }
        if self.next_epoch >= self.durable_epochs {
            return Ok(None);
        }
        let epoch = self.next_epoch;
        self.next_epoch.0 += 1;
        Ok(Some(epoch))
    }

    fn is_running_low(&self) -> bool {
        self.record.epochs_reserved == self.durable_epochs
            && self.next_epoch.0.saturating_add(self.blocks.epochs / 2) > self.durable_epochs.0
    }

    /// Raises the ceiling if `promised` is near it. Returns the durable ceiling, up to which promises need no write.
    pub fn promise_ceiling<E>(&mut self, promised: Ballot, write: impl FnOnce(&NodeRecord) -> Result<(), E>) -> Ballot {
        if let Some(promise_ceiling) = self.promises.extend(promised)
            && self.write(NodeRecord { promise_ceiling, ..self.record.clone() }, write).is_err()
        {
            self.promises.refused();
        }
        self.promises.durable()
    }

    /// How far promises may be given from memory.
    pub(crate) fn promises(&self) -> Ceiling {
        self.promises
    }

    /// Raises the ceiling for a new ring epoch, before the first promise needs it.
    pub fn expect_promises<E>(&mut self, epoch: RingEpoch, write: impl FnOnce(&NodeRecord) -> Result<(), E>) {
        self.promise_ceiling(Ballot { epoch, ..self.promise_floor }, write);
    }

    /// Records that the data directory has passed the identity check. None if that is recorded already.
    ///
    /// # Errors
    /// The node record could not be written.
    pub fn vouch<T, E>(&mut self, write: impl FnOnce(&NodeRecord) -> Result<T, E>) -> Result<Option<T>, E> {
        if self.record.vouched && !self.record.is_refused() {
            return Ok(None);
        }
        self.write(NodeRecord { vouched: true, refusal: 0, ..self.record.clone() }, write).map(Some)
    }

    /// Records that a peer has refused the data directory.
    ///
    /// # Errors
    /// The node record could not be written.
    pub fn refuse<E>(&mut self, write: impl FnOnce(&NodeRecord) -> Result<(), E>) -> Result<(), E> {
        if self.record.is_refused() {
            return Ok(());
        }
        self.write(NodeRecord { refusal: REFUSED, ..self.record.clone() }, write)
    }

    fn write<T, E>(&mut self, record: NodeRecord, write: impl FnOnce(&NodeRecord) -> Result<T, E>) -> Result<T, E> {
        let written = write(&record)?;
        self.record = record;
        Ok(written)
    }

    /// A record that was written is durable.
    pub fn reserved(&mut self, reserved: Reserved) {
        self.durable_epochs = self.durable_epochs.max(reserved.epochs);
        self.promises.reserved(reserved.promises);
    }

    /// Gives out no more key epochs, and returns the record of a clean stop.
    /// `all_written` says that no key has volatile state left.
    #[must_use]
    pub fn stop(&mut self, all_written: bool) -> NodeRecord {
        let promise_ceiling = if all_written { self.promise_floor } else { self.record.promise_ceiling };
        let epochs_reserved = std::mem::replace(&mut self.next_epoch, KeyEpoch(u64::MAX));
        NodeRecord { clean_shutdown: true, epochs_reserved, promise_ceiling, ..self.record.clone() }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    const BLOCKS: Blocks = Blocks { epochs: 4, promises: 4 };

    #[test]
    fn a_clean_stop_keeps_the_floor_and_an_unclean_one_raises_it_above_everything_reserved() {
        let first = NodeRecord::default().started(BLOCKS);
        assert_eq!((first.boot, first.epoch_floor), (BootId(1), KeyEpoch(1)));
        let crashed = first.started(BLOCKS);
        assert_eq!((crashed.boot, crashed.epoch_floor), (BootId(2), first.epochs_reserved));
        let clean = NodeRecord { clean_shutdown: true, ..crashed.clone() }.started(BLOCKS);
        assert_eq!(clean.epoch_floor, crashed.epoch_floor, "what a crash has put in doubt stays in doubt");
    }

    #[test]
    fn epochs_are_reserved_ahead_of_need_and_given_out_only_when_that_is_durable() {
        let mut metadata = Metadata::start(&NodeRecord::default(), BLOCKS);
        let mut written = Vec::new();
        let mut draw = |metadata: &mut Metadata| {
            let write = |record: &NodeRecord| {
                written.push(record.reserved());
                Ok::<_, Infallible>(())
            };
            let Ok(epoch) = metadata.key_epoch(write);
            epoch.map(|epoch| epoch.0)
        };
        assert_eq!([(); 5].map(|()| draw(&mut metadata)), [Some(1), Some(2), Some(3), Some(4), None]);
        let [reserved] = written[..] else { panic!("one block was asked for") };
        metadata.reserved(reserved);
        assert_eq!(metadata.key_epoch(|_| Ok::<_, Infallible>(())), Ok(Some(KeyEpoch(5))));
    }

    #[test]
    fn a_disk_that_takes_nothing_is_felt_when_the_last_epoch_is_used_up() {
        let mut metadata = Metadata::start(&NodeRecord::default(), BLOCKS);
        let drawn = [(); 5].map(|()| metadata.key_epoch(|_| Err("full")));
        assert_eq!(drawn[3..], [Ok(Some(KeyEpoch(4))), Err("full")]);
    }
}

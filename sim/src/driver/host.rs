//! What a simulated node's replica reads and writes: its disk, and the numbers that it has reserved there.

use std::ops::Deref;

use quorate_anti_entropy::tombstones::Purged;
use quorate_anti_entropy::{Difference, MerkleTrees};
use quorate_node::env::RecordStore;
use quorate_node::replica::metadata::Metadata;
use quorate_node::replica::records::{Keeping, Records, Rest};
use quorate_node::replica::reserve::refuses_change;
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{KeyEpoch, KeyRecord};
use quorate_ring::RingEpoch;

use super::{Env, Node, Process, Waiter};
use crate::disk::{Change, Disk, NodeRecord};
use crate::message::Key;

pub(crate) struct DiskHost<'a> {
    disk: &'a mut Disk<Waiter>,
    ledger: &'a mut Metadata,
    trees: &'a mut MerkleTrees,
    /// A sync is to be scheduled.
    must_sync: bool,
    /// Keys of which readers may find something new.
    shown: Vec<StorageKey>,
}

impl DiskHost<'_> {
    /// See [`Metadata::expect_promises`].
    pub(super) fn expect_promises(&mut self, epoch: RingEpoch) {
        self.ledger.expect_promises(epoch, |own| note(self.disk, own, &mut self.must_sync));
    }
}

impl RecordStore for DiskHost<'_> {
    type Error = Refusal;

    fn admit(&self) -> Result<(), Refusal> {
        if self.disk.takes_writes() { Ok(()) } else { Err(Refusal::DiskFull) }
    }

    fn admit_change(&self, key: &StorageKey, before: &KeyRecord, after: &KeyRecord) -> Result<(), Refusal> {
        if self.disk.is_at_reserve && refuses_change(key, before, after) { Err(Refusal::DiskFull) } else { Ok(()) }
    }

    fn record(&mut self, key: &StorageKey) -> Result<(KeyRecord, usize), Refusal> {
        Ok((self.disk.durable().records.get(&Key::of(key)).cloned().unwrap_or_default(), 0))
    }

    fn write(
        &mut self,
        key: &StorageKey,
        record: &KeyRecord,
        difference: Option<Difference>,
    ) -> Result<(WriteSeq, usize), Refusal> {
        if let Some(difference) = difference {
            self.trees.change((key.bucket(), key.partition()), difference);
        }
        self.must_sync |= self.disk.write(Change::Record(Key::of(key), Box::new(record.clone())));
        Ok((self.disk.queue().last(), 0))
    }

    fn shows(&mut self, key: &StorageKey) {
        self.shown.push(key.clone());
    }

    fn purged(&self) -> impl Deref<Target = Purged> {
        &self.disk.current().purged
    }

    fn promise_ceiling(&mut self, promised: Ballot) -> Ballot {
        let Self { disk, ledger, must_sync, .. } = self;
        ledger.promise_ceiling(promised, |own| note(disk, own, must_sync))
    }

    fn key_epoch(&mut self) -> Result<KeyEpoch, Refusal> {
        let Self { disk, ledger, must_sync, .. } = self;
        ledger.key_epoch(|own| note(disk, own, must_sync))?.ok_or(Refusal::Overloaded)
    }
}

/// Writes down what a node knows about itself.
fn note(
    disk: &mut Disk<Waiter>,
    own: &quorate_node::replica::metadata::NodeRecord,
    must_sync: &mut bool,
) -> Result<(), Refusal> {
    if !disk.takes_writes() {
        return Err(Refusal::DiskFull);
    }
    let node = NodeRecord { own: own.clone(), ..disk.current().node.clone() };
    *must_sync |= disk.write(Change::Node(node));
    Ok(())
}

impl Node {
    pub(super) fn latest(&mut self, env: &mut Env<'_>, key: Key) -> KeyRecord {
        let latest = self.with_records(env, |records, host| records.latest(host, &key.stored()));
        latest.expect("a simulated disk can be read")
    }

    /// Writes what only memory has held of keys for so many heartbeats.
    pub(super) fn write_back(&mut self, env: &mut Env<'_>, heartbeats: u32) {
        let held = self.process.records.sweep(Rest::new(heartbeats, self.disk.queue().len()), usize::MAX);
        self.write_held(env, &held);
    }

    /// Writes all that only memory holds, and leaves nothing more to it.
    pub(super) fn write_back_all(&mut self, env: &mut Env<'_>) {
        let held = self.process.records.close();
        self.write_held(env, &held);
    }

    fn write_held(&mut self, env: &mut Env<'_>, held: &[StorageKey]) {
        for key in held {
            let options = env.options.core;
            // Without room memory goes on to hold it.
            let _ =
                self.with_records(env, |records, host| records.change(host, key, Keeping::OnDisk, options, |_, _| ()));
        }
    }

    /// Works on the replica's records.
    pub(super) fn with_records<T>(
        &mut self,
        env: &mut Env<'_>,
        work: impl FnOnce(&mut Records, &mut DiskHost<'_>) -> T,
    ) -> T {
        let Process { records, ledger, trees, .. } = &mut self.process;
        let mut host = DiskHost { disk: &mut self.disk, ledger, trees, must_sync: false, shown: Vec::new() };
        let result = work(records, &mut host);
        let DiskHost { must_sync, shown, .. } = host;
        if must_sync {
            self.schedule_sync(env);
        }
        shown.iter().for_each(|key| self.node().watchers.changed(key));
        result
    }
}

//! Snapshots of a simulated disk: a copy of the disk's durable records. No sync ends while a snapshot is frozen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_node::replica::write_queue::WriteSeq;
use quorate_node::snapshot::message::{DiskAnswer, DiskCall, PageBuilder};
use quorate_protocol::KeyRecord;
use quorate_protocol::api::snapshot::SnapshotId;
use quorate_protocol::pages::{Page, PageId};
use quorate_protocol::replica::Refusal;

use super::{Action, Alarm, Env, Node};
use crate::message::Key;

type Pages = BTreeMap<(Key, PageId), Arc<Page>>;

/// The snapshots of one process.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    records: BTreeMap<SnapshotId, (BTreeMap<Key, KeyRecord>, Pages)>,
    pub(super) frozen: BTreeSet<SnapshotId>,
    /// The syncs that wait for the thaw.
    pub(super) held: Vec<WriteSeq>,
}

impl Snapshots {
    /// Drops the frozen snapshots after a sync. A simulated hello syncs at once, even on a frozen disk, which has then
    /// failed to hold back its commits.
    pub(super) fn synced(&mut self) {
        self.records.retain(|id, _| !self.frozen.contains(id));
    }
}

impl Node {
    pub(super) fn snapshot(
        &mut self,
        env: &mut Env<'_>,
        id: SnapshotId,
        call: DiskCall,
    ) -> Result<DiskAnswer, Refusal> {
        let Snapshots { records, frozen, held } = &mut self.process.snapshots;
        match call {
            DiskCall::Freeze => {
                records.insert(id, (self.disk.durable().records.clone(), self.disk.durable().pages.clone()));
                frozen.insert(id);
                return Ok(DiskAnswer::Frozen(self.id.0));
            }
            // Every selection of a run is the only key of the part.
            DiskCall::Read(part, _) => {
                let (key, mut page) = (Key::in_part(part), PageBuilder::default());
                if let Some(record) = records.get(&id).ok_or(Refusal::Expired)?.0.get(&key) {
                    page.record(&key.name(), record.clone());
                }
                return Ok(page.finish());
            }
            DiskCall::Pages(key, ids) => {
                let (key, (_, pages)) = (Key::in_part(key.part()), records.get(&id).ok_or(Refusal::Expired)?);
                return Ok(DiskAnswer::Pages(ids.iter().filter_map(|id| pages.get(&(key, *id)).cloned()).collect()));
            }
            DiskCall::Release => _ = records.remove(&id),
            DiskCall::Thaw => {}
        }
        frozen.remove(&id);
        env.actions.extend(held.drain(..).map(|seq| Action::Alarm(env.now, Alarm::Synced(seq))));
        records.get(&id).map(|_| DiskAnswer::Done).ok_or(Refusal::Expired)
    }
}

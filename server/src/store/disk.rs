//! The store as the node's tasks see it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::tombstones::{PartId, Purged};
use quorate_anti_entropy::{Found, Hint, MerkleTrees};
use quorate_node::env::Storage;
use quorate_node::replica::host::WriteSeq;
use quorate_node::replica::records::Records;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_ring::{NodeId, RingEpoch};
use serde::Serialize;

use super::commit::queue::Change;
use super::{Durability, Shared, Store, StoreError};

impl Storage for Store {
    type Error = StoreError;
    type Host<'a> = &'a Shared;

    fn with_record<T>(
        &self,
        key: &StorageKey,
        work: impl FnOnce(&mut Records, &mut &Shared) -> Result<T, StoreError>,
    ) -> Result<T, Refusal> {
        Ok(self.queued(self.with(key, work))?)
    }

    fn with_trees<T>(&self, look: impl FnOnce(&MerkleTrees) -> T) -> T {
        look(&self.shared.trees.lock())
    }

    fn with_purged<T>(&self, look: impl FnOnce(&Purged) -> T) -> T {
        look(&self.shared.purged.read())
    }

    fn change_purged(&self, change: impl FnOnce(&mut Purged) -> BTreeSet<PartId>) -> Result<(), Refusal> {
        let write =
            |part, value| self.shared.queue.push(Change::Purged { part, value }, Durability::Buffered).map(drop);
        let mut purged = self.shared.purged.write();
        change(&mut purged).into_iter().try_for_each(|part| write(Some(part), purged.part(part).into()))?;
        let written = write(None, encode(&purged.past()));
        drop(purged);
        Ok(self.queued(written)?)
    }

    fn write_layout(&self, layout: &Arc<Layout>) -> Result<(), Refusal> {
        Ok(self.keep_layout(layout).map(drop)?)
    }

    fn expect_promises(&self, epoch: RingEpoch) {
        self.shared.node.expect_promises(epoch, &self.shared.queue);
        self.queued(());
    }

    fn hint_targets(&self) -> Vec<NodeId> {
        self.hint_loads().into_iter().filter(|(_, hints)| hints.count > 0).map(|(target, _)| target).collect()
    }

    fn load_hints(&self, peer: NodeId, after: u64, count_max: usize) -> Vec<(u64, Found)> {
        let page = self.hints(peer, after, count_max);
        let page = page.inspect_err(|error| tracing::error!(%peer, %error, "hints could not be loaded"));
        let found = |bytes: &[u8]| {
            let hint =
                postcard::from_bytes(bytes).inspect_err(|error| tracing::error!(%peer, %error, "hint is damaged"));
            hint.map_or(Found::Damaged, Found::Hint)
        };
        page.unwrap_or_default().into_iter().map(|(seq, bytes)| (seq, found(&bytes))).collect()
    }

    fn write_hint(&self, target: NodeId, hint: &Hint) -> Result<WriteSeq, Refusal> {
        self.shared.reserve.admit_hint(&hint.delta)?;
        Ok(self.keep_hint(target, encode(hint))?)
    }

    fn remove_hint(&self, target: NodeId, seq: u64) -> Result<(), Refusal> {
        Ok(self.remove_hints(target, [seq])?)
    }

    fn is_part_damaged(&self, (bucket, partition): StoredPart) -> bool {
        self.is_damaged(bucket, partition)
    }

    fn last_write(&self) -> WriteSeq {
        self.shared.queue.last()
    }

    async fn durable(&self, seq: WriteSeq) -> Result<(), Refusal> {
        Ok(self.after(seq).await?)
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_stdvec(value).expect("numbers and bytes can be encoded").into()
}

//! Purge summary: a replica's compact record of the tombstones that it has purged, which keeps deleted values from
//! coming back.
//!
//! The summary has a section for each *part* (one bucket in one partition). This module tracks which sections have
//! changed, so that only those are written to the disk and sent to peers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{PoisonError, RwLockReadGuard};

use bytes::Bytes;
use quorate_anti_entropy::tombstones::{PartId, Purged};
use quorate_protocol::membership::incarnation::IncarnationId;

use super::Storage;
use crate::env::{PageLimit, Tables, Write};
use crate::message::{PurgedKeys, PurgedMark, PurgedPage};
use crate::task::lock;

/// The changes of the purge summary in this process. Their lock is taken after the summary's lock.
#[derive(Debug)]
pub(super) struct Changes {
    mark: PurgedMark,
    /// The number of each part's last change.
    last: BTreeMap<PartId, u64>,
    /// The parts of a change that the disk has refused. Memory has them, so the next change must write them.
    unwritten: BTreeSet<PartId>,
}

impl Changes {
    pub(super) fn new(incarnation: IncarnationId, purged: &Purged) -> Self {
        let last = purged.parts().map(|part| (part, 0)).collect();
        Self { mark: PurgedMark { incarnation, changes: 0 }, last, unwritten: BTreeSet::new() }
    }

    fn note(&mut self, parts: &BTreeSet<PartId>) {
        self.mark.changes += 1;
        self.last.extend(parts.iter().map(|part| (*part, self.mark.changes)));
    }

    fn page(&self, purged: &Purged, since: Option<PurgedMark>, after: Option<PartId>, limit: PageLimit) -> PurgedPage {
        let known = since.filter(|since| since.incarnation == self.mark.incarnation).map(|since| since.changes);
        let left = self.last.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let mut left = left.filter(|(_, change)| Some(**change) > known);
        let (mut parts, mut bytes) = (Vec::new(), 0);
        while parts.len() < limit.count
            && bytes < limit.bytes
            && let Some((part, _)) = left.next()
        {
            let epochs = Bytes::from(purged.part(*part));
            bytes += epochs.len();
            parts.push((part.node, part.boot, part.number, epochs));
        }
        PurgedPage { keys: PurgedKeys { past: purged.past(), parts }, more: left.next().is_some(), mark: self.mark }
    }
}

impl Storage {
    /// The summary of purged tombstones.
    pub fn purged(&self) -> RwLockReadGuard<'_, Purged> {
        self.purged.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes that summary, and writes the parts that `change` returns.
    pub fn change_purged<D: Tables>(
        &self,
        disk: &mut D,
        change: impl FnOnce(&mut Purged) -> BTreeSet<PartId>,
    ) -> Result<(), D::Error> {
        disk.admit()?;
        let mut purged = self.purged.write().unwrap_or_else(PoisonError::into_inner);
        let (mut parts, mut changes) = (change(&mut purged), lock(&self.purged_changes));
        changes.note(&parts);
        parts.append(&mut changes.unwritten);
        disk.write(Write::Purged(&purged, &parts)).map(drop).inspect_err(|_| changes.unwritten = parts)
    }

    /// Returns a page of the purge summary: the parts above `after` that have changed since the mark `since`. If that
    /// mark is from another process, all parts count as changed.
    pub(crate) fn purged_page(&self, since: Option<PurgedMark>, after: Option<PartId>, limit: PageLimit) -> PurgedPage {
        let purged = self.purged();
        lock(&self.purged_changes).page(&purged, since, after, limit)
    }
}

#[cfg(test)]
mod tests {
    use quorate_anti_entropy::tombstones::Purge;
    use quorate_protocol::{Actor, Context, Dot, KeyEpoch};
    use quorate_ring::NodeId;

    use super::*;

    fn purge(node: u64, epoch: u64) -> Purge {
        let actor = Actor::Node { node: NodeId(node), epoch: KeyEpoch(epoch) };
        Purge::whole(Context::empty().with(Dot { actor, n: 1 }))
    }

    #[test]
    fn a_peer_gets_pages_of_what_has_changed_and_all_after_a_restart() {
        let mut purged = Purged::default();
        purged.add(&[1, 2, 3].map(|node| purge(node, 1)));
        let mut changes = Changes::new(IncarnationId(1), &purged);
        let (first, mut theirs) = (changes.mark, purged.clone());
        changes.note(&purged.add([&purge(2, 2)]));
        let nodes = |since, after| {
            let page = changes.page(&purged, since, after, PageLimit { count: 2, bytes: 1 << 20 });
            (page.keys.parts.iter().map(|part| part.0.0).collect::<Vec<_>>(), page.more)
        };
        assert_eq!([nodes(None, None), nodes(None, purged.parts().nth(1))], [(vec![1, 2], true), (vec![3], false)]);
        assert_eq!([nodes(Some(first), None), nodes(Some(changes.mark), None)], [(vec![2], false), (vec![], false)]);
        assert_eq!(nodes(Some(PurgedMark { incarnation: IncarnationId(2), changes: 9 }), None), nodes(None, None));
        assert_eq!([theirs.merge(&purged).len(), theirs.merge(&purged).len()], [1, 0], "parts to write");
    }
}

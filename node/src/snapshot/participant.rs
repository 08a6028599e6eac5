//! Snapshot participant: one replica holds its commits, keeps a snapshot of its disk, and reads from it.
//!
//! **Rules.**
//! - *Upon a freeze*: hold commits, take the snapshot, and copy the Merkle trees. Writes queue up, and reads go on.
//! - *Upon a thaw*: commit again. Refuse if a part has got other replicas meanwhile: they may have taken writes.
//! - *Upon no thaw in time, or the end of the lease*: release the snapshot.
//! - *Upon a read of a part that the node has dropped since*: refuse. Its files may be gone.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_anti_entropy::merkle::LEAVES;
use quorate_anti_entropy::{MerkleTrees, Part};
use quorate_protocol::api::snapshot::{HOLD_MICROS_MAX, Query, Selection, SnapshotId, Sums};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::Role;
use quorate_protocol::{Defect, Tick};
use quorate_ring::RingEpoch;

use super::Snapshots;
use super::message::{DiskAnswer, DiskCall, Frozen, FrozenAt, Request, Response};
use crate::env::Disk;
use crate::task::{lock, rest, wait};
use crate::{Env, Node};

/// How long a node keeps a snapshot that is not renewed, in microseconds. Until then replaced values take disk space.
pub(super) const LEASE_MICROS: u64 = 120_000_000;

/// The maximum number of snapshots of a node. A further snapshot replaces the one whose lease ends first.
pub(super) const SNAPSHOTS_MAX: usize = 4;

/// The page size from which the node pauses after a read. The time of a smaller page is mostly the wait for a thread,
/// not work.
const RESTS_FROM_BYTES: usize = 16 << 10;

/// A snapshot of this node's disk.
#[derive(Debug)]
pub(super) struct Local {
    at: FrozenAt,
    epoch: RingEpoch,
    is_thawed: bool,
    release_at: Tick,
    parts: BTreeSet<StoredPart>,
    /// The parts that the node has dropped since.
    dropped: BTreeSet<StoredPart>,
    /// The Merkle trees, and the leaves in which the trees are ahead of the snapshot.
    trees: Arc<(MerkleTrees, BTreeSet<(StoredPart, u16)>)>,
}

impl Snapshots {
    /// Notes that the node is about to wipe these parts.
    pub(crate) fn forget(&self, parts: &[StoredPart]) {
        lock(&self.local).values_mut().for_each(|local| local.dropped.extend(parts));
    }

    fn with<T>(&self, id: SnapshotId, at: FrozenAt, work: impl FnOnce(&mut Local) -> T) -> Result<T, Refusal> {
        lock(&self.local).get_mut(&id).filter(|local| local.at == at).map(work).ok_or(Refusal::Expired)
    }
}

/// Releases the snapshots whose time is up, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let shared = &node.snapshots;
    loop {
        let (first, count) = {
            let local = lock(&shared.local);
            (local.iter().map(|(id, it)| (it.release_at, *id)).min(), local.values().filter(|it| it.is_thawed).count())
        };
        match first {
            Some((at, id)) if at <= node.now() || count > SNAPSHOTS_MAX => release(node, id).await,
            Some((at, _)) => _ = wait(node, shared.has_new_deadline.raised(), at).await,
            None => shared.has_new_deadline.raised().await,
        }
    }
}

/// Answers the coordinator.
pub(crate) async fn answer(node: &Node<impl Env>, id: SnapshotId, request: Request) -> Result<Response, Refusal> {
    match request {
        Request::Freeze { epoch, hold_micros } => return freeze(node, id, epoch, hold_micros).await,
        Request::Read(at, part, query) => return read(node, (id, at), part, query).await,
        Request::Thaw(at) => thaw(node, id, at).await?,
        Request::Renew => {
            if let Some(local) = lock(&node.snapshots.local).get_mut(&id).filter(|local| local.is_thawed) {
                local.release_at = node.now().after(LEASE_MICROS);
            }
        }
        Request::Release => release(node, id).await,
    }
    Ok(Response::Done)
}

async fn freeze(
    node: &Node<impl Env>,
    id: SnapshotId,
    epoch: RingEpoch,
    hold_micros: u64,
) -> Result<Response, Refusal> {
    node.serves()?;
    let (at, mut parts) = (FrozenAt(node.now().0), node.layout().parts());
    parts.retain(|part| is_replica(node, *part, epoch) && !node.disk.is_part_damaged(*part));
    {
        let mut all = lock(&node.snapshots.local);
        if all.contains_key(&id) || all.len() >= 2 * SNAPSHOTS_MAX {
            return Err(Refusal::Overloaded);
        }
        let (release_at, parts) = (node.now().after(hold_micros.min(HOLD_MICROS_MAX)), parts.iter().copied().collect());
        let (dropped, trees) = Default::default();
        all.insert(id, Local { at, epoch, is_thawed: false, release_at, parts, dropped, trees });
    }
    node.snapshots.has_new_deadline.raise();
    let DiskAnswer::Frozen(directory) = node.disk.snapshot(id, DiskCall::Freeze).await? else {
        unreachable!("a disk answers a freeze with its id");
    };
    let trees = Arc::new(node.storage.copy_trees());
    if let Err(released) = node.snapshots.with(id, at, |local| local.trees = trees) {
        release(node, id).await;
        return Err(released);
    }
    let holds_commits = !node.options().has(Defect::BackupNotFrozen);
    if !holds_commits {
        node.disk.snapshot(id, DiskCall::Thaw).await?;
    }
    Ok(Response::Frozen(Frozen { at, directory, parts }))
}

/// Whether this node counts for a part, whose replicas are still those of `epoch`.
fn is_replica(node: &Node<impl Env>, part: StoredPart, epoch: RingEpoch) -> bool {
    node.partition(part).is_some_and(|it| it.role == Role::Home && (it.since..=it.epoch).contains(&epoch))
}

async fn thaw(node: &Node<impl Env>, id: SnapshotId, at: FrozenAt) -> Result<(), Refusal> {
    let release_at = node.now().after(LEASE_MICROS);
    let (epoch, parts) = node.snapshots.with(id, at, |local| {
        (local.is_thawed, local.release_at) = (true, release_at);
        (local.epoch, local.parts.clone())
    })?;
    node.snapshots.has_new_deadline.raise();
    let has_moved = !parts.into_iter().all(|part| is_replica(node, part, epoch));
    node.disk.snapshot(id, DiskCall::Thaw).await?;
    if has_moved { Err(Refusal::OtherEpoch { here: node.epoch() }) } else { Ok(()) }
}

async fn release(node: &Node<impl Env>, id: SnapshotId) {
    lock(&node.snapshots.local).remove(&id);
    let _is_gone_either_way = node.disk.snapshot(id, DiskCall::Release).await;
}

async fn read(
    node: &Node<impl Env>,
    (id, at): (SnapshotId, FrozenAt),
    part: StoredPart,
    query: Query,
) -> Result<Response, Refusal> {
    let (began, trees) = (node.now(), node.snapshots.with(id, at, |local| Arc::clone(&local.trees))?);
    let call = match query {
        Query::Sums(known) => {
            let sums = sums(&trees.0, &trees.1, part, known);
            // Leaves are of no use while the repair index cannot list their keys.
            let probe = DiskCall::Read(part, Selection::Leaves { leaves: Vec::new(), after: None });
            let is_useful = sums == Sums::Unchanged || node.disk.snapshot(id, probe).await.is_ok();
            return Ok(Response::Sums(if is_useful { sums } else { Sums::Unknown }));
        }
        Query::Page(selection) => DiskCall::Read(part, selection),
        Query::Pages(key, ids) => DiskCall::Pages(StorageKey::new(part.1, part.0, &key), ids),
    };
    let response = match node.disk.snapshot(id, call).await? {
        DiskAnswer::Page(page) => Response::Page(page),
        DiskAnswer::Pages(pages) => Response::Pages(pages),
        DiskAnswer::Done | DiskAnswer::Frozen(_) => unreachable!("a disk answers a read with data"),
    };
    if node.snapshots.with(id, at, |local| local.dropped.contains(&part))? || node.partition(part).is_none() {
        return Err(Refusal::Stranger);
    }
    if response.bytes() >= RESTS_FROM_BYTES {
        rest(node, node.now().since(began)).await;
    }
    Ok(response)
}

fn sums(trees: &MerkleTrees, ahead: &BTreeSet<(StoredPart, u16)>, part: StoredPart, known: Option<u64>) -> Sums {
    let Some(whole) = trees.sum(Part::whole(part.0, part.1), &[]) else { return Sums::Unknown };
    let ahead: BTreeSet<u16> = ahead.range((part, 0)..(part, LEAVES)).map(|(_, leaf)| *leaf).collect();
    if known == Some(whole) && ahead.is_empty() {
        return Sums::Unchanged;
    }
    let exact = trees.leaves(part).into_iter().filter(|(leaf, _)| !ahead.contains(leaf));
    Sums::Leaves(exact.map(|(leaf, sum)| (leaf, Some(sum))).chain(ahead.iter().map(|leaf| (*leaf, None))).collect())
}

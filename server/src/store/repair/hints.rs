//! Hinted handoff: the writes kept for other nodes, in arrival order.
//!
//! ```text
//! | target node, u64 BE | sequence number, u64 BE |  ->  bytes that only the caller understands
//! ```
//!
//! **Promise.** A hint whose commit has resolved is found again after any crash, until it is removed. Sequence numbers
//! grow with the order of the calls. No caller waits for a removal: after a crash a removed hint may be back, and is
//! then delivered twice, which does no harm. Those in a damaged table file are lost: reading them fails until the next
//! start, which removes the file.
//!
//! How many hints a target has, and how large they are, is kept in memory so that the caller can set limits:
//! [`HintLoad`] counts a hint from the call that keeps it to the write that removes it.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_anti_entropy::HintLoad;
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::BucketId;
use quorate_ring::{NodeId, Partitions, Slot, slot_of};

use crate::store::commit::queue::{Change, Commit, Durability, Queue};
use crate::store::engine::database::{Database, NotOpened};
use crate::store::engine::{Engine, database, file_name, is_of_hints, manifest, tables};
use crate::store::error::StoreError;
use crate::store::options::StoreOptions;

const ENTRY_KEY_BYTES: usize = 16;

/// Bytes after which a page of hints is closed; the hint that reaches it still belongs to it. A page is held in memory
/// until it is delivered, one for each peer.
const PAGE_BYTES: usize = 4 << 20;

/// The hints of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionHints {
    /// Number of hints.
    pub count: u64,
    /// The sequence number and the target of the oldest.
    pub oldest: Option<(u64, NodeId)>,
}

/// The key of a hint in its table.
pub(crate) fn entry_key(target: NodeId, seq: u64) -> [u8; ENTRY_KEY_BYTES] {
    let mut key = [0; ENTRY_KEY_BYTES];
    key[..8].copy_from_slice(&target.0.to_be_bytes());
    key[8..].copy_from_slice(&seq.to_be_bytes());
    key
}

fn parse_entry_key(key: &[u8]) -> Option<(NodeId, u64)> {
    let (target, seq) = key.split_first_chunk::<8>()?;
    let seq = seq.try_into().ok()?;
    Some((NodeId(u64::from_be_bytes(*target)), u64::from_be_bytes(seq)))
}

#[derive(Default)]
pub(crate) struct Hints(Mutex<Index>);

#[derive(Default)]
struct Index {
    targets: HashMap<NodeId, Target>,
    last_seq: u64,
}

#[derive(Default)]
struct Target {
    /// The length of every hint and the slot of its key, by sequence number.
    hints: BTreeMap<u64, (u32, Slot)>,
    bytes: u64,
}

impl Index {
    fn insert(&mut self, target: NodeId, seq: u64, hint: &[u8]) {
        // A hint begins with its bucket and key. Delivery drops an invalid one.
        let key = postcard::from_bytes::<(BucketId, &[u8])>(hint).map_or(&[][..], |(_, key)| key);
        let target = self.targets.entry(target).or_default();
        target.hints.insert(seq, (length(hint), slot_of(key)));
        target.bytes += u64::from(length(hint));
        self.last_seq = self.last_seq.max(seq);
    }
}

impl Hints {
    /// Builds the index of the stored hints. Returns `None` if a hint has a malformed key. Time grows with the number
    /// of hints.
    pub(crate) fn load(engine: &Engine) -> Result<Option<Self>, rocksdb::Error> {
        let mut index = Index::default();
        let mut walk = engine.entries_between(&engine.hints(), &[], None);
        while let Some((key, value)) = walk.item() {
            let Some((target, seq)) = parse_entry_key(key) else {
                return Ok(None);
            };
            index.insert(target, seq, value);
            walk.next();
        }
        walk.status()?;
        Ok(Some(Self(Mutex::new(index))))
    }

    /// Queues a hint under the next sequence number.
    pub(crate) fn put(&self, target: NodeId, value: Bytes, queue: &Queue) -> Result<WriteSeq, StoreError> {
        let mut index = self.0.lock();
        let seq = index.last_seq + 1;
        let (written, _commit) =
            queue.push(Change::Hint { target, seq, value: value.clone() }, Durability::Buffered)?;
        index.insert(target, seq, &value);
        Ok(written)
    }

    /// Queues the removal of damaged table files of hints.
    pub(crate) fn remove(&self, files: Vec<String>, queue: &Queue) -> Result<Commit, StoreError> {
        let index = self.0.lock();
        let change = Change::FilesGone { files, last_hint: Some(index.last_seq) };
        Ok(queue.push(change, Durability::Synced)?.1)
    }

    /// Recounts the hints up to `last`, keeping only those that are still in `there`.
    pub(crate) fn recount(&self, last: u64, there: &Self) {
        let (there, mut index) = (there.0.lock(), self.0.lock());
        for (target, held) in &mut index.targets {
            let left = there.targets.get(target);
            held.hints.retain(|seq, _| *seq > last || left.is_some_and(|left| left.hints.contains_key(seq)));
            held.bytes = held.hints.values().map(|(length, _)| u64::from(*length)).sum();
        }
        index.targets.retain(|_, held| !held.hints.is_empty());
    }

    /// Removes a hint from the index. Returns its size.
    pub(crate) fn forget(&self, target: NodeId, seq: u64) -> u64 {
        let mut index = self.0.lock();
        let Some(held) = index.targets.get_mut(&target) else { return 0 };
        let bytes = held.hints.remove(&seq).map_or(0, |(length, _)| u64::from(length));
        held.bytes -= bytes;
        if held.hints.is_empty() {
            index.targets.remove(&target);
        }
        bytes
    }

    pub(crate) fn stats(&self, target: NodeId) -> HintLoad {
        let index = self.0.lock();
        index.targets.get(&target).map(Target::stats).unwrap_or_default()
    }

    /// Counts the hints of each partition. It holds the lock for one page at a time, so new hints wait little.
    pub(crate) fn by_partition(&self, partitions: Partitions) -> Vec<PartitionHints> {
        const PAGE: usize = 4_096;
        let mut all = vec![PartitionHints::default(); partitions.count().into()];
        for target in self.all_stats().into_keys() {
            let mut next = Some(0);
            while let Some(from) = next.take() {
                let index = self.0.lock();
                let hints = index.targets.get(&target).into_iter().flat_map(|held| held.hints.range(from..));
                for (seq, (_, slot)) in hints.take(PAGE) {
                    let PartitionHints { count, oldest } = &mut all[usize::from(partitions.of(*slot).0)];
                    *count += 1;
                    *oldest = oldest.filter(|(other, _)| other < seq).or(Some((*seq, target)));
                    next = Some(seq + 1);
                }
            }
        }
        all
    }

    pub(crate) fn all_stats(&self) -> BTreeMap<NodeId, HintLoad> {
        let index = self.0.lock();
        index.targets.iter().map(|(target, held)| (*target, held.stats())).collect()
    }
}

impl Target {
    fn stats(&self) -> HintLoad {
        HintLoad { count: self.hints.len() as u64, bytes: self.bytes }
    }
}

/// Builds the index of the stored hints, see [`Hints::load`]. Damaged table files of hints are removed from the
/// database, which is in `path` unless it is in memory.
pub(crate) fn load_readable(
    mut engine: Engine,
    path: Option<&Path>,
    options: &StoreOptions,
) -> Result<(Engine, Option<Hints>), NotOpened> {
    loop {
        let error = match Hints::load(&engine) {
            Ok(hints) => return Ok((engine, hints)),
            Err(error) => error,
        };
        let name = path.and_then(|path| tables::blamed(path, &error, options));
        let files = || engine.files().unwrap_or_default().into_iter();
        let found = files().find(|file| is_of_hints(file) && Some(file_name(file)) == name.as_deref());
        let (Some(path), Some(file)) = (path, found) else { return Err(error.into()) };
        tracing::error!(
            file = file_name(&file),
            %error,
            "a table file of hints is damaged and removed: writes that only this node kept for others may be lost; \
             anti-entropy repairs the replicas"
        );
        engine.quiesce();
        drop(engine);
        engine = manifest::open_without(path, std::slice::from_ref(&file), || database::open(path, options))?;
        if engine.files()?.iter().any(|left| left.name == file.name) {
            return Err(error.into());
        }
    }
}

fn length(value: &[u8]) -> u32 {
    u32::try_from(value.len()).expect("a hint is no longer than a message")
}

/// The oldest durable hints for `target` behind `after`, at most `limit`, and fewer if they are long.
pub(crate) fn page(
    database: &Database,
    target: NodeId,
    after: u64,
    limit: usize,
) -> Result<Vec<(u64, Bytes)>, StoreError> {
    let Some(first) = after.checked_add(1) else { return Ok(Vec::new()) };
    let until = target.0.checked_add(1).map(|next| entry_key(NodeId(next), 0).to_vec());
    let engine = database.open()?;
    let mut walk = engine.entries_between(&engine.hints(), &entry_key(target, first), until);
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < limit && bytes < PAGE_BYTES {
        let Some((key, value)) = walk.item() else { break };
        let (_, seq) = parse_entry_key(key).expect("every key of the table was parsed when it was opened");
        page.push((seq, Bytes::copy_from_slice(value)));
        bytes += value.len();
        walk.next();
    }
    walk.status().map_err(|error| database.failed(&engine, error))?;
    Ok(page)
}

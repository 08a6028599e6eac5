//! Name index: the keys of a bucket in one order, whatever their partitions. A short scan needs one seek there, and not
//! one for each partition. The rows lie in the table of the [repair index](crate::store::repair::index).
//!
//! A key's row in this index is its *name*. A *part* is one bucket in one partition, and a *wipe* drops all its
//! records.
//!
//! ```text
//! | n | bucket, u32 BE | key |              ->  partition, u16 BE
//! | N |                                     ->  the first record that has no name yet
//! | w | boot, u32 BE | write, u64 BE |      ->  parts that were wiped, and may still have names
//! ```
//!
//! **Promise.** Once the index is complete, every record with a version or a Paxos state has a name. A name may lack
//! its record.
//!
//! **Rules.**
//! - *Upon a record that appears or goes*: write or delete its name in the same batch.
//! - *Upon a directory of format 15 without names*: fill them in, like the repair index. Earlier releases keep no
//!   names, so the index begins only when none of them can open the directory.
//! - *Upon a wipe*: the names of a part are not contiguous, so no range deletion can remove them. Leave a mark, and
//!   sweep the bucket's names in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Instant;

use quorate_anti_entropy::index::Summary;
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::api::range::{Order, Range};
use quorate_protocol::replica::key::{StorageKey, StoredPart, after_prefix};
use quorate_protocol::{BootId, BucketId};
use quorate_ring::PartitionId;
use rocksdb::{DBRawIterator, WriteBatch};

use crate::store::commit::queue::Change;
use crate::store::engine::{Engine, Table};
use crate::store::repair::index::{self, Pass};
use crate::store::{Durability, Shared, StoreError};

const NAME: &[u8] = b"n";
const WIPED: &[u8] = b"w";

/// The bytes of a row before the key.
const ROW_PREFIX_BYTES: usize = NAME.len() + size_of::<u32>();

/// The names that one step of a sweep looks at. Other writes wait while the stale ones among them are deleted.
const SWEEP_NAMES: usize = 512;

fn row(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    [NAME, &bucket.0.to_be_bytes(), key].concat()
}

/// Writes or deletes the name of a record that appears or goes. `stored` are the bytes of the record's storage key.
pub(crate) fn change(table: &Table<'_>, stored: &[u8], [before, after]: [Summary; 2], changes: &mut WriteBatch) {
    let (partition, bucket_and_key) = stored.split_at(size_of::<u16>());
    match (before.print != 0, after.print != 0) {
        (false, true) => changes.put_cf(table, [NAME, bucket_and_key].concat(), partition),
        (true, false) => changes.delete_cf(table, [NAME, bucket_and_key].concat()),
        _ => {}
    }
}

/// Leaves the mark of a wipe.
pub(crate) fn wiped(
    table: &Table<'_>,
    (boot, seq): (BootId, WriteSeq),
    parts: &[StoredPart],
    changes: &mut WriteBatch,
) {
    let mark = [WIPED, &boot.0.to_be_bytes(), &seq.0.to_be_bytes()].concat();
    changes.put_cf(table, mark, postcard::to_vec(parts).expect("numbers can be encoded"));
}

/// The names in a range of a bucket, in the range's order.
pub(crate) struct Names<'a> {
    rows: DBRawIterator<'a>,
    bucket: BucketId,
    order: Order,
}

impl<'a> Names<'a> {
    /// Begins at the range's first name. None while the index is incomplete.
    pub(crate) fn of(shared: &Shared, engine: &'a Engine, bucket: BucketId, range: &Range) -> Option<Self> {
        // The index may become complete, or be emptied, just when the iterator is made.
        let is_complete = || index::is_complete(&shared.database, engine, Pass::Names).then_some(());
        is_complete()?;
        let names = Self::in_table(engine, &engine.index()?, bucket, range);
        is_complete().map(|()| names)
    }

    fn in_table(engine: &'a Engine, table: &Table<'_>, bucket: BucketId, range: &Range) -> Self {
        let ((first, end), order) = (range.bounds(), range.end.order);
        let end = end.map_or_else(|| after_prefix(&row(bucket, &[])), |end| Some(row(bucket, &end)));
        Self { rows: engine.sharing_blocks(table, &row(bucket, &first), end, order), bucket, order }
    }
}

impl Iterator for Names<'_> {
    type Item = Result<StorageKey, rocksdb::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let Some((row, partition)) = self.rows.item() else { return self.rows.status().err().map(Err) };
        let partition = PartitionId(partition.try_into().map_or(u16::MAX, u16::from_be_bytes));
        let key = StorageKey::new(partition, self.bucket, &row[ROW_PREFIX_BYTES..]);
        match self.order {
            Order::Ascending => self.rows.next(),
            Order::Descending => self.rows.prev(),
        }
        Some(Ok(key))
    }
}

/// A step of a sweep: names that may have no record, and the marks of the wipes that are swept by now.
#[derive(Clone, Debug, Default)]
pub(crate) struct Swept {
    stale: Vec<StorageKey>,
    marks: Vec<Vec<u8>>,
}

impl Swept {
    /// Adds the deletions to a batch. They must come before the batch's other writes, which may add a name again.
    pub(crate) fn add_to(&self, engine: &Engine, table: &Table<'_>, changes: &mut WriteBatch) {
        for key in self.stale.iter().filter(|key| has_no_record(engine, key)) {
            changes.delete_cf(table, row(key.bucket(), key.key()));
        }
        self.marks.iter().for_each(|mark| changes.delete_cf(table, mark));
    }
}

fn has_no_record(engine: &Engine, key: &StorageKey) -> bool {
    engine.record(key.as_bytes()).is_ok_and(|record| record.is_none())
}

/// Deletes the names that wipes have left. Rests for as long as it has worked.
pub(crate) fn sweep(shared @ Shared { database, queue, .. }: &Shared) -> Result<(), StoreError> {
    let (mut marks, mut wiped) = (Vec::new(), BTreeMap::<BucketId, BTreeSet<PartitionId>>::new());
    {
        let engine = database.open()?;
        let Some(table) = engine.index() else { return Ok(()) };
        let mut rows = engine.entries_between(&table, WIPED, after_prefix(WIPED));
        while let Some((mark, parts)) = rows.item() {
            for (bucket, partition) in postcard::from_bytes::<Vec<StoredPart>>(parts).unwrap_or_default() {
                wiped.entry(bucket).or_default().insert(partition);
            }
            marks.push(mark.to_vec());
            rows.next();
        }
    }
    for (bucket, partitions) in wiped {
        let mut range = Range::default();
        while sweep_page(shared, (bucket, &partitions), &mut range)? {}
    }
    if !marks.is_empty() {
        queue.push(Change::SweepNames(Swept { marks, ..Swept::default() }), Durability::Synced)?.1.wait()?;
    }
    Ok(())
}

/// Sweeps the first names of a range, and shrinks the range. Returns whether more may follow.
fn sweep_page(
    Shared { database, queue, reserve, .. }: &Shared,
    (bucket, partitions): (BucketId, &BTreeSet<PartitionId>),
    range: &mut Range,
) -> Result<bool, StoreError> {
    queue.admit()?;
    if reserve.is_reached() {
        return Err(StoreError::DiskFull);
    }
    let (began, engine) = (Instant::now(), database.open()?);
    let names = engine.index().map(|table| Names::in_table(&engine, &table, bucket, range));
    let names: Result<Vec<_>, _> = names.into_iter().flatten().take(SWEEP_NAMES).collect();
    let mut stale = names.map_err(|error| database.failed(&engine, error))?;
    let has_more = stale.len() == SWEEP_NAMES;
    range.after = stale.last().map(|last| last.key().to_vec().into());
    // This also brings the blocks into the cache, so that the commit does not wait for the disk.
    stale.retain(|key| partitions.contains(&key.partition()) && has_no_record(&engine, key));
    drop(engine);
    if !stale.is_empty() {
        queue.push(Change::SweepNames(Swept { stale, ..Swept::default() }), Durability::Synced)?.1.wait()?;
    }
    thread::sleep(began.elapsed());
    Ok(has_more)
}

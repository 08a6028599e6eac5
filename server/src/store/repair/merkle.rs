//! Merkle trees of the store's records, see [`quorate_anti_entropy::merkle`].
//!
//! A start loads the trees from the [`index`] table. This module reads all records of a *part* (one bucket in one
//! partition), to build a tree that is missing, or to check a stored tree.

use std::num::Wrapping;
use std::time::{Duration, Instant};

use quorate_anti_entropy::index::{Summary, changes, is_checked, of_part};
use quorate_node::env::{ScrubCursor, UsersAge};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{PREFIX_BYTES, StoredPart, after_prefix, prefix};
use rocksdb::DBRawIterator;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::index;
use crate::store::commit::queue::Change;
use crate::store::engine::{Engine, SCRUB_KEY, USERS_AGE_KEY, bounded};
use crate::store::error::StoreError;
use crate::store::records::values::Reading;
use crate::store::{Durability, Shared, Store};

/// Work after which a count rests, and the most that counts as work: the process may have stood still.
const BURST: Duration = Duration::from_millis(1);
const BURST_MAX: Duration = Duration::from_millis(20);

impl Store {
    /// Builds or corrects the Merkle tree of a part, and checks the part's index. Reads the whole part, and pauses
    /// `rest` times as long as it works: not for threads that run async tasks.
    ///
    /// # Errors
    /// The records cannot be read. If they are damaged, the part is left without a hash.
    pub fn build_merkle_tree(&self, part: StoredPart, rest: u32) -> Result<(), StoreError> {
        let Shared { database, storage, queue, .. } = &*self.shared;
        let engine = database.open()?;
        let (mut count, snapshot) = storage.begin_count(part, || engine.snapshot());
        // The sum of the hashes of the entries that the index lacks, less those that it should not have.
        let (mut missing, first) = (Wrapping(0), prefix(part.1, part.0));
        let hash = |key: &[u8], value: &[u8]| if is_checked(key) { xxh3_64_with_seed(value, xxh3_64(key)) } else { 0 };
        let counted = database.open_part(part).map(drop).and_then(|()| {
            let records = snapshot.raw_iterator_opt(bounded(after_prefix(&first)));
            self.read_all(&engine, (records, &first), rest, |stored, value| {
                let (record, _) = database.decode((&engine, Reading::In(&snapshot)), stored, value)?;
                let key = &stored[PREFIX_BYTES..];
                count.add(key, &record);
                let summaries = [Summary::default(), Summary::of(key, &record)];
                changes(stored, summaries, |key, value| missing += hash(key, value.unwrap_or_default()));
                Ok(())
            })?;
            // Records without their pages are of no use, so damaged pages make the part be refilled too.
            engine.pages().map_or(Ok(()), |table| {
                let pages = snapshot.raw_iterator_cf_opt(&table, bounded(after_prefix(&first)));
                self.read_all(&engine, (pages, &first), rest, |_, _| Ok(()))
            })
        });
        if counted.as_ref().err().is_none_or(|error| error.refusal() == Refusal::Damaged) {
            storage.end_count(&mut &*self.shared, count, counted.is_ok());
        }
        self.queued(counted)?;
        let Some(table) = index::complete(database, &engine, &snapshot, part) else { return Ok(()) };
        // Damage is noted, and heals by itself.
        let checked = of_part(part).into_iter().try_for_each(|span| {
            let entries = snapshot.raw_iterator_cf_opt(&table, bounded(Some(span.end)));
            self.read_all(&engine, (entries, &span.start), rest, |key, value| {
                missing -= hash(key, value);
                Ok(())
            })
        });
        if checked.is_ok() && missing.0 != 0 {
            tracing::warn!(bucket = %part.0, partition = %part.1, "the repair index did not match its records");
            drop(queue.push(Change::ClearIndex, Durability::Buffered)?);
        }
        Ok(())
    }

    /// Reads an iterator to its end. Gives up when the database or the store is about to close.
    fn read_all(
        &self,
        engine: &Engine,
        (mut walk, from): (DBRawIterator<'_>, &[u8]),
        rest: u32,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut since = Instant::now();
        walk.seek(from);
        while let Some((key, value)) = walk.item() {
            each(key, value)?;
            walk.next();
            if since.elapsed() >= BURST {
                std::thread::sleep(since.elapsed().min(BURST_MAX) * rest);
                self.shared.database.open()?;
                if let closed @ Err(StoreError::Closed) = self.shared.queue.admit() {
                    return closed;
                }
                since = Instant::now();
            }
        }
        walk.status().map_err(|error| self.shared.database.failed(engine, error))
    }

    /// Where the scrub of an earlier process was.
    pub(crate) fn scrub_cursor(&self) -> Option<ScrubCursor> {
        self.note(SCRUB_KEY)
    }

    /// The age of the list of users, as an earlier process has stored it.
    pub(crate) fn users_age(&self) -> Option<UsersAge> {
        self.note(USERS_AGE_KEY)
    }

    /// Reads an entry of the table `meta` that the node can do without.
    pub(in crate::store) fn note<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        let engine = self.shared.database.open().ok()?;
        postcard::from_bytes(&engine.entry(&engine.meta(), key).ok()??).ok()
    }

    /// Drops the caches, so that later reads come from the disk. Not for threads that run async tasks.
    pub fn forget_blocks(&self) {
        self.shared.database.forget_blocks();
    }
}

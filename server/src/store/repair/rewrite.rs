//! Rewriting: writes the readable records of a damaged table file again, so that the store can remove the file. The
//! unit is a *part*: one bucket in one partition.
//!
//! **Promise.** A rewrite changes nothing that a read shows. Once it has come to the end of a part, no file that was
//! there before is needed for that part.
//!
//! The committing thread reads a range of records, and puts it at the front of the next batch: first a range deletion
//! that hides all older entries of the range, then the records. So no other write can come between reading and writing.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_protocol::replica::key::{after_prefix, prefix};
use rocksdb::WriteBatch;

use crate::store::commit::queue::{Change, Durability};
use crate::store::engine::database::Database;
use crate::store::records::values::Reading;
use crate::store::{Store, StoreError, StoredPart};

/// Bytes after which a page ends. Other writes wait while it is read.
const PAGE_BYTES: usize = 256 << 10;

/// One page of a part's rows, on its way through the commit queue.
#[derive(Debug)]
pub(crate) struct Page {
    part: StoredPart,
    /// Whether the page's rows come from the table `pages`, and so are not records.
    is_of_collections: bool,
    from: Vec<u8>,
    /// The result once the page is written: where the next page begins, if there is one, or why the page could not be
    /// read.
    next: Mutex<Result<Option<Vec<u8>>, StoreError>>,
}

impl Page {
    /// Adds the page to a batch that has no other changes yet. Adds nothing if the page cannot be read.
    pub(crate) fn add_to(&self, changes: &mut WriteBatch, database: &Database) {
        *self.next.lock() = self.read(changes, database);
    }

    fn read(&self, changes: &mut WriteBatch, database: &Database) -> Result<Option<Vec<u8>>, StoreError> {
        let engine = database.open_part(self.part)?;
        let Some(table) = (if self.is_of_collections { engine.pages() } else { Some(engine.records()) }) else {
            return Ok(None);
        };
        let end = after_prefix(&prefix(self.part.1, self.part.0)).expect("a prefix has room for more partitions");
        let (mut walk, mut records, mut bytes) =
            (engine.entries_between(&table, &self.from, Some(end.clone())), Vec::new(), 0);
        while let Some((key, value)) = walk.item().filter(|_| bytes < PAGE_BYTES) {
            let checked = || database.decode((&engine, Reading::InWalk), key, value).map(|(_, size)| size);
            bytes += key.len() + if self.is_of_collections { value.len() } else { checked()? };
            records.push((key.to_vec(), value.to_vec()));
            walk.next();
        }
        walk.status().map_err(|error| database.failed(&engine, error))?;
        let next = walk.key().map(<[u8]>::to_vec);
        changes.delete_range_cf(&table, &self.from, next.as_ref().unwrap_or(&end));
        records.into_iter().for_each(|(key, value)| changes.put_cf(&table, key, value));
        Ok(next)
    }
}

impl Store {
    /// Rewrites all records of a part, and their pages. Afterwards the damaged files that were known before do not
    /// concern it any more. Waits for the disk: not for threads that run async tasks.
    ///
    /// # Errors
    /// A record cannot be read, or the store takes no writes. The part's content is unchanged.
    pub fn rewrite(&self, part: StoredPart) -> Result<(), StoreError> {
        let since = self.damaged_files();
        self.rewrite_table(part, false)?;
        let has_pages = self.shared.database.open()?.pages().is_some();
        if has_pages {
            self.rewrite_table(part, true)?;
        }
        self.shared.database.damages.not_needed_for(&[part], &since);
        Ok(())
    }

    fn rewrite_table(&self, part: StoredPart, is_of_collections: bool) -> Result<(), StoreError> {
        let mut next = Some(prefix(part.1, part.0).to_vec());
        while let Some(from) = next {
            let page = Arc::new(Page { part, is_of_collections, from, next: Mutex::new(Err(StoreError::Closed)) });
            let (_, written) =
                self.queued(self.shared.queue.push(Change::Rewrite(Arc::clone(&page)), Durability::Synced))?;
            written.wait()?;
            next = page.next.lock().clone()?;
        }
        Ok(())
    }
}

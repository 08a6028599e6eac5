//! Repair index on disk: the table `index`, with the [entries](quorate_anti_entropy::index) and the Merkle [journal].
//! The [change logs](change_log), the [`traces`] and the [`names`] lie there too, and end when the table is emptied.
//!
//! ```text
//! | c |                                 ->  the first record that is not in the index yet
//! | j | boot, u32 BE | write, u64 BE |  ->  entries of the journal, from that write on
//! ```
//!
//! **Promise.** Every batch keeps the table true to the records. A part's entries are read only once they are complete.
//!
//! **Rules.**
//! - *Upon a database without the table, or without its names*: create what is missing, and fill it while the node
//!   serves. The committing thread adds a page of records and moves the cursor in one batch. So no write comes between,
//!   and a kill loses nothing. The page is read into the cache before, so that the commit does not wait for the disk.
//! - *Upon a damaged file of the table*: leave a mark beside the database, and remove the file. Whenever the database
//!   opens with that mark, the table is emptied, and so filled again. No other replica is needed.

use std::path::Path;
use std::time::Instant;
use std::{fs, io, thread};

use quorate_anti_entropy::change_log;
use quorate_anti_entropy::index::{self, Entry, Span, Summary};
use quorate_anti_entropy::merkle::journal;
use quorate_anti_entropy::merkle::journal::Replay;
use quorate_node::env::History;
use quorate_node::replica::traces::{self, Earlier};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::BootId;
use quorate_protocol::api::feed::LogPosition;
use quorate_protocol::api::range::Order;
use quorate_protocol::replica::key::{PREFIX_BYTES, StoredPart, after_prefix, prefix};
use rocksdb::{Snapshot, WriteBatch};

use crate::store::commit::queue::{self, Change};
use crate::store::directory::identity::{replace_file, sync_directory};
use crate::store::engine::database::{Database, NotOpened};
use crate::store::engine::{Engine, Table, bounded};
use crate::store::options::StoreOptions;
use crate::store::records::names;
use crate::store::records::values::Reading;
use crate::store::{Durability, Shared, StoreError};

const JOURNAL: &[u8] = b"j";

/// Above every key of the records and of this table.
const END: &[u8] = &[u8::MAX];

/// The bytes of records after which a page ends. Other writes wait while a page is added.
const PAGE_BYTES: usize = 256 << 10;

/// The file extension of the mark.
const MARK: &str = "reindex";

/// A pass over all records that fills the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    Repair,
    Names,
}

impl Pass {
    /// The row that has the first record which the pass has not reached.
    fn cursor_row(self) -> &'static [u8] {
        match self {
            Self::Repair => b"c",
            Self::Names => b"N",
        }
    }
}

fn journal_key(boot: BootId, seq: WriteSeq) -> Vec<u8> {
    [JOURNAL, &boot.0.to_be_bytes(), &seq.0.to_be_bytes()].concat()
}

/// Removes what a failed batch may have left in the journal, so that no entry counts twice when it is written again.
pub(crate) fn drop_journal_from(shared: &Shared, engine: &Engine, first: WriteSeq, changes: &mut WriteBatch) {
    let [from, until] = [first, WriteSeq(u64::MAX)].map(|seq| journal_key(shared.boot, seq));
    engine.index().inspect(|table| changes.delete_range_cf(table, from, until));
}

/// Adds the index changes of some writes to `changes`, if the table `index` exists.
pub(crate) fn add_writes(shared: &Shared, engine: &Engine, writes: &[&queue::Entry], changes: &mut WriteBatch) {
    let Some((table, (first, _))) = engine.index().zip(writes.first()) else { return };
    // Filling and sweeping go first, because they read the state from before this batch.
    for (_, write) in writes {
        match &write.change {
            Change::FillIndex(pass) => drop(add_page(&shared.database, engine, (&table, *pass), changes)),
            Change::SweepNames(swept) => swept.add_to(engine, &table, changes),
            _ => {}
        }
    }
    let (mut entries, mut first) = (Vec::new(), *first);
    let (mut traces, traces_row) = (Vec::new(), traces::row(shared.boot, first));
    let store = |changes: &mut WriteBatch, first, entries: Vec<u8>| {
        if !entries.is_empty() {
            changes.put_cf(&table, journal_key(shared.boot, first), entries);
        }
    };
    for (seq, write) in writes {
        if let Change::Record { history, .. } = &write.change {
            history.traces.iter().for_each(|trace| traces.extend(trace.to_le_bytes()));
        }
        if let Change::Record { key, history: History { is_logged: true, .. }, .. } | Change::Logged(key) =
            &write.change
        {
            let position = LogPosition { boot: shared.boot, write: seq.0 };
            changes.put_cf(&table, change_log::entry(key.part(), position), key.key());
        }
        match &write.change {
            Change::Log { write, .. } | Change::Traces(write) => {
                write.remove.iter().for_each(|it| changes.delete_range_cf(&table, &it.start, &it.end));
                write.put.iter().for_each(|(row, value)| changes.put_cf(&table, row, value));
            }
            Change::Record { key, difference: Some(difference), entries: further, .. } => {
                add_key(&table, key.as_bytes(), difference.summaries, changes);
                names::change(&table, key.as_bytes(), difference.summaries, changes);
                journal::add_change(&mut entries, key.part(), difference.delta);
                entries.extend_from_slice(further);
            }
            Change::Wipe { parts, .. } => {
                for part in parts {
                    index::of_part(*part).into_iter().for_each(|it| changes.delete_range_cf(&table, it.start, it.end));
                    journal::add_wipe(&mut entries, *part);
                }
                names::wiped(&table, (shared.boot, *seq), parts, changes);
            }
            // A checkpoint may begin here.
            Change::Tree(tree) => {
                store(changes, std::mem::replace(&mut first, *seq), std::mem::replace(&mut entries, tree.clone()))
            }
            Change::Checkpoint(from) => changes.delete_range_cf(&table, JOURNAL, &journal_key(shared.boot, *from)),
            Change::ClearIndex => changes.delete_range_cf(&table, &[][..], END),
            _ => {}
        }
    }
    store(changes, first, entries);
    if !traces.is_empty() {
        changes.put_cf(&table, traces_row, traces);
    }
}

fn add_key(table: &Table<'_>, stored: &[u8], summaries: [Summary; 2], changes: &mut WriteBatch) {
    index::changes(stored, summaries, |key, value| match value {
        Some(value) => changes.put_cf(table, key, value),
        None => changes.delete_cf(table, key),
    });
}

fn cursor(database: &Database, engine: &Engine, pass: Pass) -> Result<Vec<u8>, StoreError> {
    let Some(table) = engine.index() else { return Ok(Vec::new()) };
    Ok(engine.entry(&table, pass.cursor_row()).map_err(|error| database.failed(engine, error))?.unwrap_or_default())
}

/// Whether a pass has reached the last record.
pub(crate) fn is_complete(database: &Database, engine: &Engine, pass: Pass) -> bool {
    cursor(database, engine, pass).is_ok_and(|cursor| cursor == END)
}

/// Adds the records at the cursor. Those before an error stay in `changes`, which does no harm.
fn add_page(
    database: &Database,
    engine: &Engine,
    (table, pass): (&Table<'_>, Pass),
    changes: &mut WriteBatch,
) -> Result<(), StoreError> {
    let from = cursor(database, engine, pass)?;
    let (mut walk, mut bytes) = (engine.sharing_blocks(&engine.records(), &from, None, Order::Ascending), 0);
    while let Some((stored, value)) = walk.item().filter(|_| bytes < PAGE_BYTES) {
        let (record, size) = database.decode((engine, Reading::InWalk), stored, value)?;
        let summary = Summary::of(&stored[PREFIX_BYTES..], &record);
        let add = if pass == Pass::Repair { add_key } else { names::change };
        add(table, stored, [Summary::default(), summary], changes);
        bytes += stored.len() + size;
        walk.next();
    }
    walk.status().map_err(|error| database.failed(engine, error))?;
    changes.put_cf(table, pass.cursor_row(), walk.key().unwrap_or(END));
    Ok(())
}

/// Gives a database without records its index, which is complete.
pub(crate) fn create_empty(engine: &Engine, options: &StoreOptions) -> Result<(), rocksdb::Error> {
    engine.create_index(options, false)?;
    let (table, mut changes) = (engine.index().expect("it was just created"), WriteBatch::default());
    changes.put_cf(&table, Pass::Repair.cursor_row(), END);
    changes.put_cf(&table, Pass::Names.cursor_row(), END);
    engine.write(changes)
}

/// Removes damaged files of the index table, fills the table, and sweeps its names. Returns at the first error.
pub(crate) fn keep_complete(shared: &Shared) {
    let work = || {
        if fill(shared, Pass::Repair)? {
            tracing::info!("the repair index is complete");
        }
        if fill(shared, Pass::Names)? {
            tracing::info!("the name index is complete");
        }
        names::sweep(shared)
    };
    if let Err(error) = work() {
        tracing::debug!(%error, "the index is not complete yet");
    }
}

/// Completes a pass, and rests for as long as it has worked. Returns false if the pass was complete already.
fn fill(shared: &Shared, pass: Pass) -> Result<bool, StoreError> {
    let (mut has_filled, mut began) = (false, Instant::now());
    while fill_page(shared, pass)? {
        thread::sleep(began.elapsed());
        (has_filled, began) = (true, Instant::now());
    }
    Ok(has_filled)
}

/// Fills one more page of the index table. Returns false if the pass is already complete.
pub(crate) fn fill_page(Shared { database, queue, storage, .. }: &Shared, pass: Pass) -> Result<bool, StoreError> {
    let files = database.damages.of_index();
    if !files.is_empty() {
        queue.push(Change::FilesGone { files, last_hint: None }, Durability::Synced)?.1.wait()?;
    }
    let engine = database.open()?;
    let from = cursor(database, &engine, pass)?;
    if from == END {
        return Ok(false);
    }
    engine.index().map(|table| add_page(database, &engine, (&table, pass), &mut WriteBatch::default())).transpose()?;
    drop(engine);
    queue.push(Change::FillIndex(pass), Durability::Synced)?.1.wait()?;
    if from.is_empty() && pass == Pass::Repair {
        tracing::info!("building the repair index: until it is complete, repair reads whole partitions");
        storage.needs_checkpoint();
    }
    Ok(true)
}

/// The table, if a snapshot has all entries of a part.
pub(crate) fn complete<'a>(
    database: &Database,
    engine: &'a Engine,
    snapshot: &Snapshot<'_>,
    part: StoredPart,
) -> Option<Table<'a>> {
    let table = engine.index()?;
    let cursor =
        snapshot.get_cf(&table, Pass::Repair.cursor_row()).map_err(|error| database.failed(engine, error)).ok()?;
    (cursor >= after_prefix(&prefix(part.1, part.0))).then_some(table)
}

/// The first entries in some spans. None if the part's entries are incomplete or unreadable.
pub(crate) fn read(database: &Database, part: StoredPart, spans: Vec<Span>, count_max: usize) -> Option<Vec<Entry>> {
    let engine = database.open_part(part).ok()?;
    let (snapshot, mut entries) = (engine.snapshot(), Vec::new());
    let table = complete(database, &engine, &snapshot, part)?;
    let mut reads = bounded(spans.last().map(|span| span.end.clone()));
    reads.fill_cache(true);
    let mut walk = snapshot.raw_iterator_cf_opt(&table, reads);
    for span in spans {
        walk.seek(span.start);
        while let Some((key, value)) = walk.item().filter(|(key, _)| **key < *span.end) {
            entries.push((key.to_vec(), value.to_vec()));
            if entries.len() == count_max {
                return Some(entries);
            }
            walk.next();
        }
        walk.status().map_err(|error| database.failed(&engine, error)).ok()?;
    }
    Some(entries)
}

/// The stored trees and prefix counters. If the journal is damaged, all are counted again.
pub(crate) fn replay_journal(database: &Database) -> Replay {
    let replay = || {
        let (engine, mut found) = (database.open().ok()?, Replay::default());
        let Some(table) = engine.index() else { return Some(found) };
        let mut walk = engine.entries_between(&table, JOURNAL, after_prefix(JOURNAL));
        while let Some(entries) = walk.value() {
            found.apply(entries)?;
            walk.next();
        }
        walk.status().map_err(|error| database.failed(&engine, error)).ok()?;
        let lost: Vec<_> = found.trees.parts().filter(|(part, _)| database.damages.lost(*part).is_some()).collect();
        lost.into_iter().for_each(|(part, _)| found.trees.forget(part));
        Some(found)
    };
    replay().unwrap_or(Replay { changes: u64::MAX, ..Replay::default() })
}

/// Loads the traces that the process `last` has left. Traces from a damaged table rule nothing out.
pub(crate) fn load_traces(database: &Database, last: BootId) -> Earlier {
    let load = || {
        let (engine, Span { start, end }) = (database.open().ok()?, traces::rows());
        let mut walk = engine.entries_between(&engine.index()?, &start, Some(end));
        let rows = std::iter::from_fn(|| {
            let row = walk.item().map(|(row, value)| (row.to_vec(), value.to_vec()))?;
            walk.next();
            Some(row)
        });
        let found = Earlier::load(last, rows);
        walk.status().map(|()| found).map_err(|error| database.failed(&engine, error)).ok()
    };
    load().unwrap_or_default()
}

/// Notes beside a closed database that a file of the table is about to go.
pub(crate) fn mark_incomplete(database: &Path) -> io::Result<()> {
    replace_file(&database.with_extension(MARK), &[])
}

/// Empties the table `index` of a database that was just opened, if one of the table's files may be gone.
pub(crate) fn clear_if_marked(database: &Path, engine: &Engine) -> Result<(), NotOpened> {
    let mark = database.with_extension(MARK);
    if mark.try_exists()? {
        let mut changes = WriteBatch::default();
        engine.index().inspect(|table| changes.delete_range_cf(table, &[][..], END));
        engine.write(changes)?;
        fs::remove_file(&mark)?;
        sync_directory(mark.parent().expect("a file lies in a directory"))?;
    }
    Ok(())
}

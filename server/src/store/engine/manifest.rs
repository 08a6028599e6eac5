//! Manifest editing: removes damaged table files from a closed database.
//!
//! RocksDB has no call that removes any given file: its own call spares the newest files (level 0), and a small store
//! has no others. A compaction would have to read the damaged files. So this module does what RocksDB's tool `ldb
//! unsafe_remove_sst_file` does: it appends one change to the manifest, from which the database learns at every opening
//! which files it has.
//!
//! ```text
//! change: | 200 | number of the table | for each file: | 6 | level | number of the file |     all of them varints
//! ```
//!
//! **Promise.** Removal is atomic, also across a crash: either all the files are gone, or the database opens with all
//! of them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rocksdb::LiveFile;

use super::database::NotOpened;
use super::wal;
use crate::store::engine;

/// The tags in a manifest change: its table, and a deleted file.
const OF_TABLE: u64 = 200;
const FILE_GONE: u64 = 6;

/// Opens a closed database without `files`, which all belong to one table. The database's logs must have no torn end.
/// If the database does not open without the files, the files stay.
pub(crate) fn open_without<T>(
    database: &Path,
    files: &[LiveFile],
    open: impl Fn() -> Result<T, NotOpened>,
) -> Result<T, NotOpened> {
    let Some(change) = change(files) else { return open() };
    let names: Vec<&str> = files.iter().map(engine::file_name).collect();
    let (mut manifest, length) = manifest(database)?;
    let opened = append(&mut manifest, length, &change).map_err(NotOpened::from).and_then(|()| open());
    if opened.is_ok() {
        tracing::warn!(files = ?names, "damaged table files were removed");
    }
    opened.or_else(|error| {
        tracing::error!(files = ?names, %error, "damaged table files cannot be removed and stay");
        manifest.set_len(length)?;
        manifest.sync_all()?;
        open()
    })
}

/// Takes some table files out of a closed database, all of one table.
pub(crate) fn remove(database: &Path, files: &[LiveFile]) -> io::Result<()> {
    let Some(change) = change(files) else { return Ok(()) };
    let (mut manifest, length) = manifest(database)?;
    append(&mut manifest, length, &change)
}

/// Copies the manifest into another directory. If the database is open, the copy may end within a change.
pub(crate) fn copy(database: &Path, to: &Path) -> io::Result<()> {
    let name = fs::read_to_string(database.join("CURRENT"))?;
    fs::copy(database.join(name.trim_end()), to.join(name.trim_end()))?;
    fs::write(to.join("CURRENT"), name)
}

/// Takes table files out of a scratch copy of a database while `inspect` runs. Nothing is synced.
pub(crate) fn while_without<T>(copy: &Path, files: &[&[LiveFile]], inspect: impl FnOnce() -> T) -> io::Result<T> {
    let (mut manifest, length) = manifest(copy)?;
    let mut end = usize::try_from(length).expect("a file that is read into memory");
    let tables = files.iter().flat_map(|files| files.chunk_by(|a, b| a.column_family_name == b.column_family_name));
    for change in tables.filter_map(change) {
        let bytes = wal::batch(end, &change);
        manifest.write_all(&bytes)?;
        end += bytes.len();
    }
    let seen = inspect();
    manifest.set_len(length)?;
    Ok(seen)
}

/// The manifest, and its length.
fn manifest(database: &Path) -> io::Result<(File, u64)> {
    let name = fs::read_to_string(database.join("CURRENT"))?;
    let manifest = File::options().append(true).open(database.join(name.trim_end()))?;
    let length = manifest.metadata()?.len();
    Ok((manifest, length))
}

fn append(manifest: &mut File, length: u64, change: &[u8]) -> io::Result<()> {
    let change = wal::batch(usize::try_from(length).expect("a file that is read into memory"), change);
    manifest.write_all(&change)?;
    manifest.sync_all()
}

/// Encodes the manifest change that deletes `files`. Returns `None` if there are no files.
fn change(files: &[LiveFile]) -> Option<Vec<u8>> {
    let mut numbers = vec![OF_TABLE, engine::table_number(&files.first()?.column_family_name)?];
    for file in files {
        let number = engine::file_name(file).split('.').next()?.parse().ok()?;
        numbers.extend([FILE_GONE, u64::try_from(file.level).ok()?, number]);
    }
    let mut bytes = Vec::new();
    numbers.into_iter().for_each(|number| put_varint(&mut bytes, number));
    Some(bytes)
}

/// Seven bits a byte, the lowest first; all but the last byte have the highest bit set.
fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_its_table_and_the_level_and_number_of_every_file() {
        let file = |name: &str, level| LiveFile {
            column_family_name: "hints".to_owned(),
            name: name.to_owned(),
            size: 0,
            level,
            start_key: None,
            end_key: None,
            num_entries: 0,
            num_deletions: 0,
        };
        let files = [file("/000012.sst", 0), file("/000300.sst", 6)];
        assert_eq!(change(&files), Some(vec![0xc8, 0x01, 2, 6, 0, 12, 6, 6, 0xac, 0x02]));
        assert_eq!(change(&[]), None);
    }
}

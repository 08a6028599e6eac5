//! Lost table files: removes the table files that RocksDB cannot even open, because it does not start with them.
//!
//! **Promise.** The store refuses each *part* (one bucket in one partition) of a lost file until that part's records
//! are dropped (*wiped*), also after a crash.
//!
//! **Rules.**
//! - *Upon a lost file of records*: its name and its first and last key are written down beside the database. Then it
//!   is taken out. It is kept under another name: where there are no replicas, an expert may still read some of it.
//! - *Upon a lost file of hints*: it is taken out. Their targets get the writes by anti-entropy sync.
//! - *Upon a lost file of the index*: it is taken out, and the index is built again.
//! - *Upon a lost file of node metadata*: it is taken out if a copy was saved beside the database ([`save_metadata`]),
//!   as it is when a store is closed. Else the database does not open.
//! - *Once all of a file's parts are wiped*: delete the note and the renamed file. See [`super::damage`].

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_protocol::membership::incarnation::Position;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::index;
use crate::store::directory::identity::replace_file;
use crate::store::engine;
use crate::store::engine::database::NotOpened;
use crate::store::engine::{Engine, Own, manifest};
use crate::store::options::StoreOptions;

/// The file extension of the note.
const EXTENSION: &str = "lost";

/// The file extension of the copy of the node metadata.
const OWN: &str = "own";

/// Where RocksDB keeps a database's own random name.
const IDENTITY: &str = "IDENTITY";

/// A file that held records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostFile {
    pub(crate) name: String,
    /// The file's first and last key, if they are known.
    pub(crate) keys: Option<(Vec<u8>, Vec<u8>)>,
}

/// Takes the table file `name` out of a closed database. Returns false if the file must not be removed.
pub(crate) fn take_out(database: &Path, name: &str, options: &StoreOptions) -> Result<bool, NotOpened> {
    let listed = Engine::open_to_list(database, options)?;
    let (files, at) = (listed.files()?, listed.position());
    drop(listed);
    let Some(file) = files.into_iter().find(|file| engine::file_name(file) == name) else { return Ok(false) };
    if engine::is_of_records(&file) {
        let mut lost = read(database)?;
        lost.push(LostFile { name: name.to_owned(), keys: file.start_key.clone().zip(file.end_key.clone()) });
        write(database, &lost)?;
    } else if engine::is_of_index(&file) {
        index::mark_incomplete(database)?;
    } else if engine::is_metadata(&file) && own(database, at)?.is_none() {
        return Ok(false);
    }
    // RocksDB deletes table files that the manifest lacks, but not under this name.
    match fs::rename(database.join(name), kept(database, name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        Ok(()) | Err(_) => {}
    }
    manifest::remove(database, &[file])?;
    tracing::error!(
        file = name,
        "a table file cannot be opened and was taken out of the database: what it held is left to the other replicas; \
         check the disk"
    );
    Ok(true)
}

/// Where a file is kept that was taken out.
fn kept(database: &Path, name: &str) -> PathBuf {
    database.join(format!("{name}.{EXTENSION}"))
}

/// The files that were taken out of a database and whose parts are not all wiped yet.
pub(crate) fn read(database: &Path) -> io::Result<Vec<LostFile>> {
    let Some(note) = load(&database.with_extension(EXTENSION))? else { return Ok(Vec::new()) };
    // An unreadable note may have covered any key.
    Ok(note.unwrap_or_else(|| vec![LostFile { name: "unknown".to_owned(), keys: None }]))
}

/// Saves a copy of the node metadata beside the database. It is valid while the database stays `at` this position.
pub(crate) fn save_metadata(database: &Path, at: Position, own: &Own) -> io::Result<()> {
    save(&database.with_extension(OWN), &(fs::read(database.join(IDENTITY))?, at, own))
}

/// The saved node metadata, if it belongs to this database at this position.
fn own(database: &Path, at: Position) -> io::Result<Option<Own>> {
    let kept: Option<(Vec<u8>, Position, Own)> = load(&database.with_extension(OWN))?.flatten();
    let Some((identity, then, own)) = kept else { return Ok(None) };
    Ok((then == at && identity == fs::read(database.join(IDENTITY))?).then_some(own))
}

/// Writes the saved node metadata back into a database that was just opened, perhaps without one of its files.
pub(crate) fn restore_metadata(database: &Path, engine: &Engine) -> Result<(), NotOpened> {
    if let Some(own) = own(database, engine.position())? {
        engine.write_metadata(&own)?;
    }
    Ok(remove(&database.with_extension(OWN))?)
}

/// Deletes lost `files` whose parts were wiped. `left` are the remaining lost files.
pub(crate) fn forget(database: &Path, files: &[String], left: &[LostFile]) -> io::Result<()> {
    let note = database.with_extension(EXTENSION);
    if left.is_empty() {
        remove(&note)?;
    } else {
        write(database, left)?;
    }
    files.iter().try_for_each(|name| remove(&kept(database, name)))
}

fn remove(file: &Path) -> io::Result<()> {
    fs::remove_file(file).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn write(database: &Path, files: &[LostFile]) -> io::Result<()> {
    save(&database.with_extension(EXTENSION), files)
}

fn save<T: Serialize + ?Sized>(path: &Path, content: &T) -> io::Result<()> {
    let mut note = postcard::to_vec(content).expect("names, numbers and bytes can be written");
    note.extend(crc32c::crc32c(&note).to_le_bytes());
    replace_file(path, &note)
}

/// Reads what [`save`] wrote: `None` if the file is missing, `Some(None)` if it is damaged.
fn load<T: DeserializeOwned>(path: &Path) -> io::Result<Option<Option<T>>> {
    let note = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        note => note?,
    };
    let content = note.split_last_chunk().filter(|(text, sum)| crc32c::crc32c(text).to_le_bytes() == **sum);
    Ok(Some(content.and_then(|(text, _)| postcard::from_bytes(text).ok())))
}

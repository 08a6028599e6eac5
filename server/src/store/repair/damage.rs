//! Damage repair: how the store tracks and removes damaged table files.
//!
//! A part is one bucket in one partition. The store rewrites those parts of a damaged file that it can still read
//! ([`super::rewrite`]). It wipes the others, and the node rebuilds them from other replicas. A file of pages
//! counts as a file of records.
//!
//! **Rules.**
//! - *Upon wiping a part*: one range deletion hides all its records. Nothing is read. Its scans may still fail until
//!   the file is gone, if a damaged block holds its end and the beginning of the next part.
//! - *Upon a damaged file all of whose parts were rewritten or wiped since it was found*: it is taken out of the
//!   database unread ([`Store::remove_damaged`]), and compactions begin again if no other file is damaged.
//! - *Upon a crash between the two*: the file is still there and is found again, and all is done once more.
//! - *Upon a record that cannot be decoded*: the same as for a file that holds only this key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use parking_lot::Mutex;
use quorate_protocol::BucketId;
use quorate_protocol::replica::key::{after_prefix, prefix, shown};
use quorate_ring::PartitionId;
use rocksdb::LiveFile;

use super::lost::LostFile;
use crate::store::commit::queue::{Change, Commit, Durability};
use crate::store::records::encoding::RecordError;
use crate::store::{Store, StoreError, StoredPart, engine};

/// Beyond this many entries, no further damaged record is noted. It is found again after the others are repaired.
const RECORDS_NOTED_MAX: usize = 64;

/// The damaged table files that were found since the start.
#[derive(Default)]
pub(crate) struct Damages {
    files: Mutex<BTreeMap<String, Damage>>,
    /// Whether one of the damaged files holds records. This is asked often.
    of_records: AtomicBool,
    /// Whether one of the damaged files is no longer in the database. This flag is read often.
    has_lost: AtomicBool,
    /// How often damage was found while no other damage was known.
    times: AtomicU32,
}

/// The kind of data that a damaged file held.
struct Damage {
    is_of_records: bool,
    /// Whether the file holds node metadata.
    is_metadata: bool,
    is_of_index: bool,
    /// Whether the file could not be opened and is no longer in the database.
    is_lost: bool,
    /// The first and the last key, if they are known.
    keys: Option<(Vec<u8>, Vec<u8>)>,
    /// The parts that were wiped or rewritten since the damage was found.
    replaced: BTreeSet<StoredPart>,
}

impl Damage {
    fn concerns(&self, part: StoredPart) -> bool {
        let prefix = prefix(part.1, part.0);
        let may_hold = self.keys.as_ref().is_none_or(|(first, last)| {
            last.as_slice() >= &prefix[..] && after_prefix(&prefix).is_none_or(|after| *first < after)
        });
        self.is_of_records && may_hold && !self.replaced.contains(&part)
    }
}

impl Damages {
    pub(crate) fn knows(&self, file: &str) -> bool {
        self.files.lock().contains_key(file)
    }

    /// Notes a damaged file.
    pub(crate) fn note(&self, found: LiveFile, error: &rocksdb::Error) {
        let (file, is_of_records) = (engine::file_name(&found).to_owned(), engine::is_of_records(&found));
        let keys = found.start_key.clone().zip(found.end_key.clone());
        let concerned = match &keys {
            _ if !is_of_records => "none".to_owned(),
            Some((first, last)) => format!("{} to {}", shown(first), shown(last)),
            None => "unknown".to_owned(),
        };
        let mut files = self.files.lock();
        if files.contains_key(&file) {
            return;
        }
        let damage = Damage {
            is_of_records,
            is_metadata: engine::is_metadata(&found),
            is_of_index: engine::is_of_index(&found),
            is_lost: false,
            keys,
            replaced: BTreeSet::new(),
        };
        self.times.fetch_add(files.is_empty().into(), Ordering::Relaxed);
        files.insert(file.clone(), damage);
        self.of_records.fetch_or(is_of_records, Ordering::Relaxed);
        tracing::error!(
            file,
            keys = concerned,
            %error,
            "a table file is damaged: some of these keys cannot be read or written on this node and are left to the \
             other replicas; check the disk"
        );
    }

    /// Notes bytes that do not decode as a record, although their block is whole. The bytes count as a damaged file
    /// with this one key.
    pub(crate) fn note_record(&self, key: &[u8], error: &RecordError) {
        let name = format!("record {}", shown(key));
        let mut files = self.files.lock();
        if files.len() < RECORDS_NOTED_MAX && !files.contains_key(&name) {
            tracing::error!(key = shown(key), %error, "a record is damaged: this key is left to the other replicas");
            let keys = Some((key.to_vec(), key.to_vec()));
            self.times.fetch_add(files.is_empty().into(), Ordering::Relaxed);
            files.insert(
                name,
                Damage {
                    is_of_records: true,
                    is_metadata: false,
                    is_of_index: false,
                    is_lost: false,
                    keys,
                    replaced: BTreeSet::new(),
                },
            );
            self.count(&files);
        }
    }

    /// Notes files that could not be opened.
    pub(crate) fn note_lost(&self, lost: Vec<LostFile>) {
        let mut files = self.files.lock();
        for LostFile { name, keys } in lost {
            let damage = Damage {
                is_of_records: true,
                is_metadata: false,
                is_of_index: false,
                is_lost: true,
                keys,
                replaced: BTreeSet::new(),
            };
            // Part of the file may have been readable until now.
            files.entry(name).or_insert(damage).is_lost = true;
        }
        self.count(&files);
    }

    /// A lost file that may have held records of `part`, unless the part was wiped since.
    pub(crate) fn lost(&self, part: StoredPart) -> Option<String> {
        let is_lost = |damage: &Damage| damage.is_lost && damage.concerns(part);
        let found = || self.files.lock().iter().find(|(_, damage)| is_lost(damage)).map(|(name, _)| name.clone());
        if self.has_lost.load(Ordering::Relaxed) { found() } else { None }
    }

    /// Returns all lost files.
    pub(crate) fn all_lost(&self) -> Vec<LostFile> {
        let files = self.files.lock();
        let lost = files.iter().filter(|(_, damage)| damage.is_lost);
        lost.map(|(name, damage)| LostFile { name: name.clone(), keys: damage.keys.clone() }).collect()
    }

    fn count(&self, files: &BTreeMap<String, Damage>) {
        self.of_records.store(files.values().any(|damage| damage.is_of_records), Ordering::Relaxed);
        self.has_lost.store(files.values().any(|damage| damage.is_lost), Ordering::Relaxed);
    }

    pub(crate) fn times(&self) -> u32 {
        self.times.load(Ordering::Relaxed)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.files.lock().keys().cloned().collect()
    }

    /// The damaged files of the index.
    pub(crate) fn of_index(&self) -> Vec<String> {
        self.files.lock().iter().filter(|(_, damage)| damage.is_of_index).map(|(file, _)| file.clone()).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    /// Notes that `parts` were wiped or rewritten, by a range deletion that is newer than the files in `since`.
    pub(crate) fn not_needed_for(&self, parts: &[StoredPart], since: &[String]) {
        let mut files = self.files.lock();
        for file in since {
            files.get_mut(file).into_iter().for_each(|damage| damage.replaced.extend(parts));
        }
    }

    /// Forgets the lost files in `gone`, and the other files that have left the database.
    pub(crate) fn retain(&self, gone: &[String], is_there: impl Fn(&str) -> bool) {
        let mut files = self.files.lock();
        files.retain(|file, damage| if damage.is_lost { !gone.contains(file) } else { is_there(file) });
        self.count(&files);
    }
}

impl Store {
    /// Names of the table files that were found damaged since the start, of records or of something else.
    #[must_use]
    pub fn damaged_files(&self) -> Vec<String> {
        self.shared.database.damages.names()
    }

    /// Whether a table file of records was found damaged since the start and is still there.
    #[must_use]
    pub fn has_damage(&self) -> bool {
        self.shared.database.damages.of_records.load(Ordering::Relaxed)
    }

    /// Whether a damaged table file may hold records of a part that was not wiped or rewritten since the file was
    /// found.
    #[must_use]
    pub fn is_damaged(&self, bucket: BucketId, partition: PartitionId) -> bool {
        let concerns = |damage: &Damage| damage.concerns((bucket, partition));
        self.has_damage() && self.shared.database.damages.files.lock().values().any(concerns)
    }

    /// Removes from the database the damaged table files of records that no longer hold anything of `parts`, see
    /// [`Store::is_damaged`]. `parts` must list every part of which the store may hold records: the files' records of
    /// any other part are lost, and older records of such a part may reappear.
    ///
    /// Once the commit has resolved, [`Store::has_damage`] tells whether any are left. For a moment before, reads are
    /// refused with `Reopening`.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: the files are still in the database.
    pub fn remove_damaged(&self, parts: &[StoredPart]) -> Result<Commit, StoreError> {
        let may_go = |damage: &Damage| damage.is_of_records && !parts.iter().any(|part| damage.concerns(*part));
        let files: Vec<String> = {
            let files = self.shared.database.damages.files.lock();
            files.iter().filter(|(_, damage)| may_go(damage)).map(|(file, _)| file.clone()).collect()
        };
        self.remove_files(files)
    }

    /// Checks for damage that only the next start would find. Once the commit resolves, damaged files of node metadata
    /// are replaced without loss. Damaged files of hints are dropped: their targets get the writes by anti-entropy
    /// sync. Not for threads that run async tasks.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `Closed`: a damaged file is still there. `Unchecked`: there may be more.
    pub fn prepare_next_start(&self) -> Result<Commit, StoreError> {
        let checked = self.shared.database.rehearse_start();
        drop(self.remove_files(self.shared.database.damages.of_index())?);
        let replaced = self.replace_files_without_records();
        if let Err(error) = checked {
            tracing::warn!(?error, "could not check whether all table files would open at the next start");
            self.shared.database.count_errors(1);
            return Err(StoreError::Unchecked);
        }
        replaced
    }

    fn replace_files_without_records(&self) -> Result<Commit, StoreError> {
        let (own, of_hints): (Vec<_>, Vec<_>) = {
            let files = self.shared.database.damages.files.lock();
            let others = files.iter().filter(|(_, damage)| !damage.is_of_records && !damage.is_of_index);
            others.map(|(file, damage)| (file.clone(), damage.is_metadata)).partition(|(_, is_metadata)| *is_metadata)
        };
        let names = |files: Vec<(String, bool)>| files.into_iter().map(|(file, _)| file).collect::<Vec<_>>();
        let own = self.remove_files(names(own))?;
        if of_hints.is_empty() {
            return Ok(own);
        }
        // This commit resolves after `own`.
        self.queued(self.shared.hints.remove(names(of_hints), &self.shared.queue))
    }

    fn remove_files(&self, files: Vec<String>) -> Result<Commit, StoreError> {
        if files.is_empty() {
            return Ok(Commit::durable());
        }
        let queued = self.shared.queue.push(Change::FilesGone { files, last_hint: None }, Durability::Synced);
        self.queued(queued.map(|(_, commit)| commit))
    }
}

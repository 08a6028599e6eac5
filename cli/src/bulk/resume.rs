//! `FILE.progress`: how far a load has come, so that `--resume` goes on from there.
//!
//! **Promise.** Every record before the saved offset is in the cluster. Later records may be in the cluster too: they
//! are put again, which replaces them with the same values.
//!
//! **Rules.**
//! - *Upon the start of a load*: the file is written, whether or not the load resumes an earlier one, so that every
//!   load can be resumed.
//! - *Upon a record that was stored*: the offset advances if no earlier record is outstanding.
//! - *Upon a record that failed*: the offset never passes that record, so that the next run puts it again.
//! - *Upon saving*: the file is written under another name and renamed, so a killed load leaves an old offset, never a
//!   torn one.
//! - *Upon the end of a load without failures*: the file is removed.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::source::FileOffset;

/// Moves on over records that are stored, and never over one that is not.
#[derive(Debug)]
pub(crate) struct Watermark {
    place: FileOffset,
    /// The records after `place`: for each stored record, the byte at which it ends.
    ahead: VecDeque<Option<u64>>,
}

/// The contents of a progress file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Saved {
    /// Lines of the record file that are done.
    lines: u64,
    /// Bytes of the record file that are done.
    bytes: u64,
    /// Length of the record file, by which another file of the same name is noticed.
    file_bytes: u64,
}

/// The progress of a load that can be resumed.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    path: PathBuf,
    end: FileOffset,
}

/// Why a load cannot be resumed or its progress not be kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResumeError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("{} is no progress file; remove it to begin anew", path.display())]
    Damaged { path: PathBuf, source: serde_json::Error },
    #[error("{} is about a file of {then} bytes and the file has {now} now; remove it to begin anew", path.display())]
    OtherFile { path: PathBuf, then: u64, now: u64 },
}

impl Watermark {
    /// Creates a watermark at `start`. Every record before `start` is stored.
    pub(crate) fn new(start: FileOffset) -> Self {
        Self { place: start, ahead: VecDeque::new() }
    }

    /// A record that ends at `end` is stored.
    pub(crate) fn stored(&mut self, end: FileOffset) {
        let Some(at) = end.lines.checked_sub(self.place.lines + 1).map(|at| at as usize) else { return };
        self.ahead.resize(self.ahead.len().max(at + 1), None);
        self.ahead[at] = Some(end.bytes);
        while let Some(&Some(bytes)) = self.ahead.front() {
            self.ahead.pop_front();
            self.place = FileOffset { lines: self.place.lines + 1, bytes };
        }
    }

    /// The place before which every record is stored.
    pub(crate) fn place(&self) -> FileOffset {
        self.place
    }
}

impl Progress {
    /// The progress of a record file that ends at `end`, kept in `path`.
    pub(crate) fn new(path: PathBuf, end: FileOffset) -> Self {
        Self { path, end }
    }

    /// Returns where the load goes on: the saved offset, or the beginning if no offset was saved.
    ///
    /// # Errors
    /// [`ResumeError`] if there is a progress file that cannot be used.
    pub(crate) fn start(&self) -> Result<FileOffset, ResumeError> {
        let text = match fs::read(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(FileOffset::default()),
            Err(source) => return Err(ResumeError::Read { path: self.path.clone(), source }),
        };
        let saved: Saved =
            serde_json::from_slice(&text).map_err(|source| ResumeError::Damaged { path: self.path.clone(), source })?;
        if saved.file_bytes != self.end.bytes || saved.lines > self.end.lines || saved.bytes > self.end.bytes {
            return Err(ResumeError::OtherFile {
                path: self.path.clone(),
                then: saved.file_bytes,
                now: self.end.bytes,
            });
        }
        Ok(FileOffset { lines: saved.lines, bytes: saved.bytes })
    }

    /// Saves the offset up to which all records are stored.
    ///
    /// # Errors
    /// [`ResumeError::Write`]; an earlier saved place is still there then.
    pub(crate) fn save(&self, place: FileOffset) -> Result<(), ResumeError> {
        let saved = Saved { lines: place.lines, bytes: place.bytes, file_bytes: self.end.bytes };
        let text = serde_json::to_vec(&saved).expect("numbers always serialise");
        replace(&self.path, &text).map_err(|source| ResumeError::Write { path: self.path.clone(), source })
    }

    /// Removes the saved offset.
    ///
    /// # Errors
    /// [`ResumeError::Write`] if the file is there and cannot be removed.
    pub(crate) fn clear(&self) -> Result<(), ResumeError> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|source| ResumeError::Write { path: self.path.clone(), source }),
        }
    }
}

/// Replaces a file's contents atomically: a reader sees the old contents or the new contents.
///
/// # Errors
/// The operating system's error. The file then keeps its old contents.
pub(crate) fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    fs::write(&beside, contents)?;
    fs::rename(&beside, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(line: u64) -> FileOffset {
        FileOffset { lines: line, bytes: line * 10 }
    }

    #[test]
    fn the_watermark_never_passes_a_record_that_is_not_stored() {
        let mut watermark = Watermark::new(end(2));
        watermark.stored(end(4));
        watermark.stored(end(5));
        assert_eq!(watermark.place(), end(2), "line 3 is outstanding");
        watermark.stored(end(3));
        assert_eq!(watermark.place(), end(5));
        watermark.stored(end(7));
        assert_eq!(watermark.place(), end(5), "line 6 failed");
    }

    #[test]
    fn a_saved_place_is_found_again_unless_the_file_has_changed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("records.tsv.progress");
        let progress = Progress::new(path.clone(), end(9));
        assert_eq!(progress.start().expect("none saved"), FileOffset::default());
        progress.save(end(4)).expect("writable");
        assert_eq!(progress.start().expect("saved"), end(4));
        let grown = Progress::new(path.clone(), end(10));
        assert!(matches!(grown.start(), Err(ResumeError::OtherFile { then: 90, now: 100, .. })));
        fs::write(&path, "4 of 9").expect("writable");
        assert!(matches!(progress.start(), Err(ResumeError::Damaged { .. })));
        progress.clear().expect("removed");
        assert!(!path.exists() && progress.clear().is_ok());
    }
}

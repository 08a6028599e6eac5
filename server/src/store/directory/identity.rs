//! Directory identity: the small text file `identity` names the cluster and node that own the data.
//!
//! **Promise.** The file is there whole or not at all: it is written under another name, synced, renamed, and its
//! directory synced. A checksum finds later damage, so that a damaged file is never taken for another node's.
//!
//! The *nonce* is drawn once per directory from the system's randomness. It ties the database to the file beside it.
//!
//! The field `place` identifies the database's directory by the inode and birth time of a *marker file* that the store
//! never changes. They differ in a copy. [`super::witness`] detects a backup that was written over the files. If it
//! cannot decide, any change of the marker counts as a restore, even a new owner.

use std::fmt;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use quorate_protocol::ProtocolVersion;
use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::witness::Verdict;

/// The newest format of the data directory.
pub const FORMAT: u32 = 16;

/// The formats that are opened as they are, each with the cluster version whose stored forms it may hold. Both have the
/// same files and tables.
const FORMATS: [(u32, ProtocolVersion); 2] = [(15, ProtocolVersion::V21), (FORMAT, ProtocolVersion::V22)];

/// The format of a data directory that is marked with a version. None if this binary does not know the version.
#[must_use]
pub fn format_of(version: ProtocolVersion) -> Option<u32> {
    FORMATS.iter().find(|(_, known)| *known == version).map(|(format, _)| *format)
}

/// The file's name in the data directory.
pub(crate) const FILE: &str = "identity";
/// The name of the identity file while the file is being written.
pub(crate) const FILE_UNFINISHED: &str = "identity.new";
/// The name of the empty marker file in the database.
const MARKER: &str = "place";

/// A data directory's random name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Nonce(pub u128);

impl fmt::Display for Nonce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The identity of the marker file in its file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileId {
    inode: u64,
    /// Nanoseconds since 1970; none where the file system does not know.
    born: Option<u64>,
    /// The file's last change of content, name or owner (ctime): seconds since 1970, and nanoseconds.
    changed: (i64, i64),
}

impl FileId {
    fn of(file: &Metadata) -> Self {
        let born = file.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
        let born = born.and_then(|born| u64::try_from(born.as_nanos()).ok());
        Self { inode: file.ino(), born, changed: (file.ctime(), file.ctime_nsec()) }
    }
}

/// The owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The oldest version of a binary that may open the directory.
    pub(crate) version: ProtocolVersion,
    pub(crate) cluster: String,
    pub(crate) node: NodeId,
    pub(crate) nonce: Nonce,
    /// The marker file, as it was when the node last knew this directory to be its only one.
    pub(crate) place: Option<FileId>,
}

/// An identity file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The identity file cannot be read.
    #[error("it cannot be read")]
    Unreadable {
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The file is not an identity file.
    #[error("it is not what this software writes")]
    Malformed {
        /// The parser's error.
        #[source]
        source: serde_json::Error,
    },
    /// The file's checksum does not match its content.
    #[error("its checksum does not fit its content")]
    BadChecksum,
    /// Another version of the software wrote the file.
    #[error("it has format {found}, this version reads formats up to {FORMAT}")]
    UnsupportedFormat {
        /// The file's format number.
        found: u32,
    },
}

/// The part of the file that every format shares.
#[derive(Deserialize)]
struct Header {
    format: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    format: u32,
    cluster: String,
    node: u64,
    nonce: String,
    place: Option<FileId>,
    crc32c: u32,
}

impl Content {
    /// Accepts only the canonical text of the content, which includes its checksum.
    fn read(text: &[u8]) -> Result<Self, IdentityError> {
        let mut content: Self = serde_json::from_slice(text).map_err(|source| IdentityError::Malformed { source })?;
        if content.text().as_bytes() == text { Ok(content) } else { Err(IdentityError::BadChecksum) }
    }

    /// The canonical text. The checksum is computed with its own field set to 0.
    fn text(&mut self) -> String {
        self.crc32c = 0;
        self.crc32c = crc32c::crc32c(&serde_json::to_vec(self).expect("the content is plain text and numbers"));
        serde_json::to_string_pretty(self).expect("the content is plain text and numbers") + "\n"
    }
}

impl Identity {
    /// Reads the identity of `directory`; `None` if it has none.
    pub(crate) fn read(directory: &Path) -> Result<Option<Self>, IdentityError> {
        match fs::read(directory.join(FILE)) {
            Ok(text) => Self::parse(&text).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::Unreadable { source }),
        }
    }

    /// Records the marker file of `database`, and durably writes this identity to `directory`.
    pub(crate) fn write_here(&mut self, directory: &Path, database: &Path) -> io::Result<()> {
        let place = File::options().create(true).append(true).open(database.join(MARKER))?;
        sync_directory(database)?;
        self.place = Some(FileId::of(&place.metadata()?));
        self.write(directory)
    }

    /// Durably writes this identity to `directory`. A moved database still counts as moved.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        replace_file(&directory.join(FILE), self.text().as_bytes())
    }

    /// Whether the database was copied or restored since its marker was recorded. If so, every later start finds the
    /// same, until [`Identity::write_here`].
    pub(crate) fn check_marker(&mut self, directory: &Path, database: &Path, witness: Verdict) -> io::Result<bool> {
        // Without a recorded marker there is nothing to compare.
        let Some(place) = self.place else { return Ok(false) };
        let here = match fs::metadata(database.join(MARKER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            file => FileId::of(&file?),
        };
        let is_moved = match witness {
            Verdict::Same => (place.inode, place.born) != (here.inode, here.born),
            Verdict::Copied => true,
            Verdict::Unknown => place != here,
        };
        if is_moved {
            // Remember the move: the next witness will not show it.
            fs::remove_file(database.join(MARKER))?;
            sync_directory(database)?;
        } else if place != here {
            // For a start without a witness, such as that of an earlier release.
            self.place = Some(here);
            self.write(directory)?;
        }
        Ok(is_moved)
    }

    fn parse(text: &[u8]) -> Result<Self, IdentityError> {
        let Header { format } = serde_json::from_slice(text).map_err(|source| IdentityError::Malformed { source })?;
        let known = FORMATS.into_iter().find(|(known, _)| *known == format);
        let (_, version) = known.ok_or(IdentityError::UnsupportedFormat { found: format })?;
        Self::parse_as(text, version)
    }

    /// Parses the file of any format from 12 on, and takes its directory for one of `version`.
    pub(crate) fn parse_as(text: &[u8], version: ProtocolVersion) -> Result<Self, IdentityError> {
        let Content { cluster, node, nonce, place, .. } = Content::read(text)?;
        let nonce = Nonce(u128::from_str_radix(&nonce, 16).unwrap_or_default());
        Ok(Self { version, cluster, node: NodeId(node), nonce, place })
    }

    fn text(&self) -> String {
        let Self { version, cluster, node, nonce, place } = self.clone();
        let format = format_of(version).expect("a directory is marked only with a version that this binary speaks");
        Content { format, cluster, node: node.0, nonce: nonce.to_string(), place, crc32c: 0 }.text()
    }
}

/// Replaces a file atomically and durably.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".new");
    let mut file = File::create(&unfinished)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    sync_directory(path.parent().expect("a file lies in a directory"))
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Identity {
        let place = Some(FileId { inode: 7, born: Some(9), changed: (10, 11) });
        Identity {
            version: ProtocolVersion::V21,
            cluster: "reef".to_owned(),
            node: NodeId(3),
            nonce: Nonce(0xfeed),
            place,
        }
    }

    /// Existing disks hold this text. A change needs a new format number.
    #[test]
    fn the_text_of_format_12_is_frozen() {
        insta::assert_snapshot!(sample().text(), @r#"
        {
          "format": 15,
          "cluster": "reef",
          "node": 3,
          "nonce": "0000000000000000000000000000feed",
          "place": {
            "inode": 7,
            "born": 9,
            "changed": [
              10,
              11
            ]
          },
          "crc32c": 1723048783
        }
        "#);
        assert_eq!(Identity::parse(sample().text().as_bytes()).expect("it was just written"), sample());
    }

    #[test]
    fn every_changed_byte_is_refused() {
        let text = sample().text().into_bytes();
        for position in 0..text.len() - 1 {
            let mut changed = text.clone();
            changed[position] ^= 1;
            assert!(Identity::parse(&changed).is_err(), "byte {position}");
        }
    }

    #[test]
    fn a_later_format_is_named_whatever_else_it_holds() {
        let error = Identity::parse(br#"{"format": 99, "planets": []}"#).expect_err("the format is unknown");
        assert!(matches!(error, IdentityError::UnsupportedFormat { found: 99 }));
    }

    #[test]
    fn an_identity_is_read_back_and_its_absence_is_no_error() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        assert!(Identity::read(directory.path()).expect("an empty directory").is_none());
        sample().write(directory.path()).expect("the directory is writable");
        assert_eq!(Identity::read(directory.path()).expect("it was just written"), Some(sample()));
        assert!(!directory.path().join(FILE_UNFINISHED).exists());
    }

    /// A backup that was copied over the identity file, and in place of the database, was once taken for the directory
    /// itself.
    #[test]
    fn a_database_that_was_copied_or_restored_is_known_by_its_place() {
        let (data, other) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
        let (data, database, backup) = (data.path(), data.path().join("db"), other.path());
        fs::create_dir(&database).expect("a new directory");
        let mut identity = sample();
        let is_moved =
            |identity: &mut Identity, database: &Path| identity.check_marker(data, database, Verdict::Unknown);
        identity.write_here(data, &database).expect("written");
        assert!(!is_moved(&mut identity, &database).expect("it is there"));
        fs::copy(database.join(MARKER), backup.join(MARKER)).expect("copied");
        assert!(is_moved(&mut identity, backup).expect("it is there"), "a copy");
        fs::write(database.join(MARKER), []).expect("copied back over the file");
        assert!(is_moved(&mut identity, &database).expect("it is there"), "restored");
        identity.write(data).expect("written");
        assert!(is_moved(&mut identity, &database).expect("it is there"), "it was written again and says so still");
        identity.write_here(data, &database).expect("written");
        assert!(!is_moved(&mut identity, &database).expect("it is there"));
        fs::remove_file(database.join(MARKER)).expect("removed");
        assert!(
            is_moved(&mut identity, &database).expect("no file is no error"),
            "a database of before it had a place"
        );
    }
}

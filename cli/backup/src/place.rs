//! The storage of backups, called a *place*: a directory or an S3 store, behind one interface for files.
//!
//! **Rules.**
//! - *Upon a transient failure*: report it, and retry the request for [`PATIENCE`]. `object_store` could retry as long,
//!   but it reports nothing, reuses a signature that expires, and also retries requests that the store does not
//!   implement.
//! - *Upon a store that demands checksums*, as one with Object Lock does: send them from then on. They are not sent
//!   from the start, because some other stores refuse them.
//! - *Upon a place that cannot create a file only if it is absent*: check that the file is absent, write it, and read
//!   it back.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::HttpError;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, Result, RetryConfig};
use tokio::time::{Instant, sleep};

use crate::{ArchiveError, Note, s3};

/// How long one request is retried.
const PATIENCE: Duration = Duration::from_mins(10);

/// How long a request is retried while the store has never answered: the store's address may be wrong, and no work is
/// lost.
const FIRST_PATIENCE: Duration = Duration::from_secs(20);

/// The pause before a request is repeated doubles from the one to the other.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Retries that are left to the library, which resumes a broken download with them.
const QUICK_RETRIES: usize = 2;

pub(crate) struct Place {
    store: Box<dyn ObjectStore>,
    /// A second client of the same S3 store, which sends each file with its checksum.
    with_checksums: Option<Box<dyn ObjectStore>>,
    /// The path of the store, if the store is a local directory. `object_store` refuses to list a directory that has a
    /// file whose name is not text.
    directory: Option<PathBuf>,
    needs_checksums: AtomicBool,
    has_answered: AtomicBool,
    pub(crate) note: Note,
}

/// The files and subdirectories in one directory of a place.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) files: Vec<Listed>,
    pub(crate) directories: Vec<String>,
}

pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) modified: SystemTime,
}

/// Why a file was not read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    Missing,
    Large,
}

impl Unread {
    /// The state of a file whose size is known.
    pub(crate) fn what(&self) -> &'static str {
        if *self == Self::Missing { "missing" } else { "damaged" }
    }
}

impl Place {
    pub(crate) fn new(store: impl ObjectStore, note: Note) -> Self {
        Self {
            store: Box::new(store),
            with_checksums: None,
            directory: None,
            needs_checksums: false.into(),
            has_answered: false.into(),
            note,
        }
    }

    /// Opens a directory or an S3 store. If `may_make`, a missing directory is created, for its owner alone.
    pub(crate) async fn open(place: &str, may_make: bool, note: Note) -> Result<Self, ArchiveError> {
        if let Some(rest) = place.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty() {
                return Err(ArchiveError::NoPlace(place.to_owned()));
            }
            if prefix.contains('@') && bucket.contains(':') {
                return Err(ArchiveError::S3Bucket);
            }
            // Earlier releases percent-encoded some characters of the prefix. Their backups stay where they are.
            let encoded = Path::from(prefix);
            let earlier = Self::in_s3(bucket, &encoded, note)?;
            return match Path::parse(prefix) {
                Ok(written) if written != encoded => match earlier.list().await {
                    Ok(files) if !files.is_empty() => Ok(earlier),
                    Err(error) if may_pass(&error) => Err(error.into()),
                    _ => Self::in_s3(bucket, &written, note),
                },
                _ => Ok(earlier),
            };
        }
        if may_make && !looks_remote(place) {
            let _told_below = DirBuilder::new().recursive(true).mode(0o700).create(place);
        }
        let store = LocalFileSystem::new_with_prefix(place).ok().filter(|_| std::path::Path::new(place).is_dir());
        // A URL may have a password in it.
        let login = place.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)));
        let shown = login.map_or(place.to_owned(), |(scheme, rest)| format!("{scheme}://..@{rest}"));
        let store = store.ok_or(ArchiveError::NoPlace(shown))?.with_fsync(true).with_automatic_cleanup(true);
        Ok(Self { directory: Some(place.into()), ..Self::new(store, note) })
    }

    fn in_s3(bucket: &str, prefix: &Path, note: Note) -> Result<Self, ArchiveError> {
        let retry = RetryConfig { max_retries: QUICK_RETRIES, ..RetryConfig::default() };
        // Some stores lack the request that deletes many files.
        let mut builder = s3::builder(bucket, std::env::vars_os())?.with_retry(retry).with_disable_bulk_delete(true);
        let is_plain = s3::endpoint(&builder).is_some_and(|url| url.starts_with("http://"));
        if is_plain && std::env::var_os("AWS_ALLOW_HTTP").is_none() {
            builder = builder.with_allow_http(true);
        }
        let build = |builder: AmazonS3Builder| -> Result<Self> {
            let with_checksums = builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
            let place = Self::new(PrefixStore::new(builder.build()?, prefix.clone()), note);
            Ok(Self { with_checksums: Some(Box::new(PrefixStore::new(with_checksums, prefix.clone()))), ..place })
        };
        build(builder.clone()).or_else(|_| {
            // If this succeeds, the root certificates caused the first failure. A client without them trusts no server
            // over TLS.
            let place =
                build(builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true"))?;
            if is_plain { Ok(place) } else { Err(ArchiveError::NoRootCertificates) }
        })
    }

    /// The names of the files at the top.
    pub(crate) async fn list(&self) -> Result<Vec<String>> {
        Ok(self.list_in("").await?.into_keys().collect())
    }

    /// Whether `file` is the only manifest of an S3 store above `offset`. A directory has no such shortcut.
    pub(crate) async fn is_last(&self, offset: &str, file: &str) -> Result<bool> {
        if self.with_checksums.is_none() {
            return Ok(false);
        }
        let offset = Path::from(offset);
        let later: Vec<_> = self.with_retries(|| self.store.list_with_offset(None, &offset).try_collect()).await?;
        Ok(later.iter().map(|it| it.location.as_ref()).filter(|name| name.ends_with(".json")).eq([file]))
    }

    /// The names and sizes of the files in a directory.
    pub(crate) async fn list_in(&self, directory: &str) -> Result<BTreeMap<String, u64>> {
        Ok(self.listing(directory).await?.files.into_iter().map(|file| (file.name, file.bytes)).collect())
    }

    /// Lists the contents of a directory. The top directory has an empty name.
    pub(crate) async fn listing(&self, directory: &str) -> Result<Listing> {
        if let Some(path) = self.directory.as_ref().map(|top| top.join(directory)) {
            let listed = tokio::task::spawn_blocking(move || local_listing(&path)).await?;
            return listed.map_err(|source| Error::Generic { store: "LocalFileSystem", source: source.into() });
        }
        let directory = (!directory.is_empty()).then(|| Path::from(directory));
        let listed = self.with_retries(|| self.store.list_with_delimiter(directory.as_ref())).await?;
        let name = |path: &Path| path.filename().map(str::to_owned);
        let files = listed.objects.iter().filter_map(|file| {
            Some(Listed { name: name(&file.location)?, bytes: file.size, modified: file.last_modified.into() })
        });
        Ok(Listing { files: files.collect(), directories: listed.common_prefixes.iter().filter_map(name).collect() })
    }

    pub(crate) async fn delete(&self, file: &str) -> Result<()> {
        match self.with_retries(|| async { self.store.delete(&Path::from(file)).await }).await {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        }
    }

    pub(crate) async fn read_range(&self, file: &str, range: Range<u64>) -> Result<Bytes> {
        self.with_retries(|| async { self.store.get_range(&Path::from(file), range.clone()).await }).await
    }

    /// Reads a whole file, unless it has more than `bytes_max`.
    pub(crate) async fn read(&self, file: &str, bytes_max: u64) -> Result<Result<Bytes, Unread>> {
        let read = || async {
            let found = self.store.get(&Path::from(file)).await?;
            if found.meta.size > bytes_max { Ok(Err(Unread::Large)) } else { found.bytes().await.map(Ok) }
        };
        match self.with_retries(read).await {
            Err(Error::NotFound { .. }) => Ok(Err(Unread::Missing)),
            found => found,
        }
    }

    pub(crate) async fn write(&self, file: &str, bytes: &Bytes) -> Result<()> {
        self.put(file, bytes, PutMode::Overwrite).await
    }

    /// Writes a file unless the file exists. Returns whether the file then holds these bytes.
    pub(crate) async fn create(&self, file: &str, bytes: &Bytes) -> Result<bool> {
        let Err(error) = self.put(file, bytes, PutMode::Create).await else { return Ok(true) };
        if may_pass(&error) {
            return Err(error);
        }
        // A request that was repeated may have met its own file.
        match self.read(file, bytes.len() as u64).await? {
            Err(Unread::Missing) if matches!(error, Error::AlreadyExists { .. }) => return Err(error),
            Err(Unread::Missing) => self.write(file, bytes).await?,
            found => return Ok(found.as_ref() == Ok(bytes)),
        }
        Ok(self.read(file, bytes.len() as u64).await?.as_ref() == Ok(bytes))
    }

    async fn put(&self, file: &str, bytes: &Bytes, mode: PutMode) -> Result<()> {
        let path = Path::from(file);
        loop {
            let store = self.with_checksums.as_ref().filter(|_| self.needs_checksums.load(Ordering::Relaxed));
            let put = || store.unwrap_or(&self.store).put_opts(&path, bytes.clone().into(), mode.clone().into());
            match self.with_retries(put).await {
                Err(error) if demands_checksum(&error) && !self.needs_checksums.swap(true, Ordering::Relaxed) => {}
                put => return put.map(drop),
            }
        }
    }

    async fn with_retries<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) -> Result<T> {
        let patience = if self.has_answered.load(Ordering::Relaxed) { PATIENCE } else { FIRST_PATIENCE };
        let (end, mut pause) = (Instant::now() + patience, PAUSE_MIN);
        loop {
            let error = match request().await {
                Err(error) if may_pass(&error) && Instant::now() < end => error,
                answer => return answer.inspect(|_| self.has_answered.store(true, Ordering::Relaxed)),
            };
            if pause == PAUSE_MIN {
                let patience = humantime::format_duration(patience);
                (self.note)(format_args!("the S3 store fails; trying again for up to {patience}: {error}"));
            }
            sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }
}

/// Whether a place is a URL, a mistyped one such as `s3:/bucket`, or `host:/path`. A new directory of such a name would
/// keep on this machine the backups that its user believes to be elsewhere.
fn looks_remote(place: &str) -> bool {
    let place = place.to_ascii_lowercase();
    let has_scheme = place.split_once('/').is_some_and(|(first, _)| first.ends_with(':'));
    has_scheme || place.contains("://") || place.starts_with("s3:") || place.starts_with("s3//")
}

/// Lists a local directory. Leaves out names that are not text, broken links, and files that are deleted meanwhile.
fn local_listing(path: &std::path::Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    let is_gone = |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
    let with_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let entries = match fs::read_dir(path) {
        Err(error) if is_gone(&error) => return Ok(listing),
        entries => entries.map_err(with_path)?,
    };
    for entry in entries {
        let entry = entry.map_err(with_path)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        match fs::metadata(entry.path()).or_else(|error| if is_gone(&error) { Err(error) } else { entry.metadata() }) {
            Ok(found) if found.is_dir() => listing.directories.push(name),
            Ok(found) => listing.files.push(Listed { name, bytes: found.len(), modified: found.modified()? }),
            Err(error) if is_gone(&error) => {}
            Err(error) => return Err(with_path(error)),
        }
    }
    Ok(listing)
}

/// Extracts the HTTP status of the store's answer. The library gives the status only in the error's text.
fn status(error: &Error) -> Option<u16> {
    error.to_string().split_once("status code: ")?.1.get(..3)?.parse().ok()
}

/// Whether the store was not reached, or is out of order for now.
fn may_pass(error: &Error) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    match status(error) {
        Some(400) => error.to_string().contains("<Code>RequestTimeout<"),
        // Another request for the same file is under way. Amazon asks for a retry.
        Some(409) => ["ConditionalRequestConflict", "OperationAborted"].iter().any(|it| error.to_string().contains(it)),
        Some(status) => matches!(status, 408 | 429 | 500 | 502..),
        None => causes.any(|cause| cause.is::<HttpError>()),
    }
}

fn demands_checksum(error: &Error) -> bool {
    let text = error.to_string().to_lowercase();
    status(error) == Some(400) && (text.contains("checksum") || text.contains("content-md5"))
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpErrorKind;
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn a_place_without_a_bucket_is_refused_before_any_request() {
        for place in ["s3://", "s3:///backups"] {
            assert!(matches!(Place::open(place, true, |_| ()).await, Err(ArchiveError::NoPlace(_))));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_has_answered_is_waited_for_long_and_no_store_for_ever() {
        let place = Place::new(InMemory::new(), |_| ());
        let refused = || async {
            let source = HttpError::new(HttpErrorKind::Connect, io::Error::from(io::ErrorKind::ConnectionRefused));
            Err::<(), _>(Error::Generic { store: "S3", source: source.into() })
        };
        for patience in [FIRST_PATIENCE, PATIENCE] {
            let begun = Instant::now();
            place.with_retries(refused).await.expect_err("it stays away");
            assert!((patience..patience + 2 * PAUSE_MAX).contains(&begun.elapsed()));
            place.list().await.expect("it answers");
        }
    }
}

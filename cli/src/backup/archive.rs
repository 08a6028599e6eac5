//! The files of backups. None is ever changed.
//!
//! ```text
//!   000007.json           the manifest, written last; behind it a line with its BLAKE3 hash
//!   000007/<BLAKE3 hash>  a page: records in order, in postcard, compressed by LZ4
//! ```

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use bytes::Bytes;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use quorate_node::access::Access;
use quorate_protocol::BucketProperties;
use quorate_ring::{Partitions, RingEpoch};
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::layers::{Entry, Sum};

/// Raised by every change of these files that an earlier version would misread.
pub(crate) const FORMAT: u32 = 1;

/// A place with backups.
#[derive(Clone)]
pub(super) struct Archive(Arc<dyn ObjectStore>);

/// One backup.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    pub(super) number: u32,
    pub(super) cluster: String,
    /// In RFC 3339.
    pub(super) begun: String,
    pub(super) epoch: RingEpoch,
    /// Records are in the order of these.
    pub(super) partitions: Partitions,
    pub(super) buckets: Vec<BucketProperties>,
    pub(super) access: Access,
    /// Of all that it holds.
    pub(super) sum: Sum,
    /// A full one first, its own last.
    pub(super) layers: Vec<Layer>,
}

/// What one backup has stored.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Layer {
    pub(super) backup: u32,
    pub(super) pages: Vec<Page>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Page {
    hash: String,
    bytes: u64,
}

impl Layer {
    pub(super) fn bytes(&self) -> u64 {
        self.pages.iter().map(|page| page.bytes).sum()
    }
}

impl Archive {
    /// Opens a place. A directory is made if `may_make`, for its owner alone.
    pub(super) fn open(place: &str, may_make: bool) -> Result<Self, BackupError> {
        let no_place = || BackupError::NoPlace(place.to_owned());
        if let Some(rest) = place.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let store = AmazonS3Builder::from_env().with_bucket_name(bucket).build()?;
            return Ok(Self(Arc::new(PrefixStore::new(store, prefix))));
        }
        if may_make && !place.contains("://") {
            let _told_below = DirBuilder::new().recursive(true).mode(0o700).create(place);
        }
        let store = LocalFileSystem::new_with_prefix(place).ok().filter(|_| std::path::Path::new(place).is_dir());
        Ok(Self(Arc::new(store.ok_or_else(no_place)?.with_fsync(true))))
    }

    #[cfg(test)]
    pub(super) fn in_memory() -> Self {
        Self(Arc::new(object_store::memory::InMemory::new()))
    }

    /// The numbers of all backups, in order.
    pub(super) async fn numbers(&self) -> Result<Vec<u32>, BackupError> {
        let files = self.0.list_with_delimiter(None).await?.objects;
        let number = |name: &str| name.strip_suffix(".json")?.parse().ok();
        let mut numbers: Vec<u32> = files.iter().filter_map(|file| number(file.location.filename()?)).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub(super) async fn all(&self) -> Result<Vec<Manifest>, BackupError> {
        let mut all = Vec::new();
        for number in self.numbers().await? {
            all.push(self.manifest(number).await?);
        }
        Ok(all)
    }

    pub(super) async fn manifest(&self, number: u32) -> Result<Manifest, BackupError> {
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u32,
        }
        let file = manifest_file(number);
        let bytes = self.read(&file).await?.ok_or(BackupError::NoBackup)?;
        let damaged = || BackupError::Damaged { file: file.clone(), what: "damaged" };
        let parts = std::str::from_utf8(&bytes).ok().and_then(|text| text.trim_end().rsplit_once('\n'));
        let (json, _) =
            parts.filter(|(json, sum)| hash(json.as_bytes()) == sum.trim_matches('"')).ok_or_else(damaged)?;
        let AnyFormat { format } = serde_json::from_str(json).ok().ok_or_else(damaged)?;
        if format != FORMAT {
            return Err(BackupError::OtherFormat { file, found: format });
        }
        serde_json::from_str(json).ok().filter(|manifest: &Manifest| !manifest.layers.is_empty()).ok_or_else(damaged)
    }

    /// Makes a backup visible, unless there is one with its number.
    pub(super) async fn add(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let json = serde_json::to_string(manifest).expect("its keys are texts");
        let text = format!("{json}\n\"{}\"\n", hash(json.as_bytes()));
        match self.0.put_opts(&Path::from(manifest_file(manifest.number)), text.into(), PutMode::Create.into()).await {
            Err(Error::AlreadyExists { .. }) => Err(BackupError::Overtaken(manifest.number)),
            put => Ok(put.map(drop)?),
        }
    }

    pub(super) async fn add_page(&self, backup: u32, entries: &[Entry]) -> Result<Page, BackupError> {
        let bytes = lz4_flex::compress_prepend_size(&postcard::to_stdvec(entries).expect("records can be written"));
        let page = Page { hash: hash(&bytes), bytes: bytes.len() as u64 };
        self.0.put(&Path::from(page_file(backup, &page)), bytes.into()).await?;
        Ok(page)
    }

    pub(super) async fn page(&self, backup: u32, page: &Page) -> Result<Vec<Entry>, BackupError> {
        let file = page_file(backup, page);
        let damaged = |what| BackupError::Damaged { file: file.clone(), what };
        let bytes = self.read(&file).await?.ok_or_else(|| damaged("missing"))?;
        let plain = (hash(&bytes) == page.hash).then(|| lz4_flex::decompress_size_prepended(&bytes).ok()).flatten();
        plain.and_then(|plain| postcard::from_bytes(&plain).ok()).ok_or_else(|| damaged("damaged"))
    }

    async fn read(&self, file: &str) -> Result<Option<Bytes>, BackupError> {
        match self.0.get(&Path::from(file)).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found?.bytes().await?)),
        }
    }
}

pub(super) fn manifest_file(number: u32) -> String {
    format!("{number:06}.json")
}

fn page_file(backup: u32, page: &Page) -> String {
    format!("{backup:06}/{}", page.hash)
}

fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_string()
}

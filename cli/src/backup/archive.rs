//! The files of backups. None is ever changed.
//!
//! ```text
//!   000007.json           the manifest, written last; behind it a line with its BLAKE3 hash
//!   000007/<BLAKE3 hash>  a page: records in order, in postcard, compressed by LZ4
//! ```

use std::sync::Arc;

use quorate_protocol::BucketProperties;
use quorate_protocol::admission::users::Access;
use quorate_ring::{Partitions, RingEpoch};
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::layers::{Entry, Sum};
use super::place::Place;

/// Raised by every change of these files that an earlier version would misread.
pub(crate) const FORMAT: u32 = 1;

/// A place with backups.
#[derive(Clone)]
pub(super) struct Archive(Arc<Place>);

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
        Ok(Self(Arc::new(Place::open(place, may_make)?)))
    }

    #[cfg(test)]
    pub(super) fn in_memory() -> Self {
        Self(Arc::new(Place::new(object_store::memory::InMemory::new())))
    }

    /// The numbers of all backups, in order.
    pub(super) async fn numbers(&self) -> Result<Vec<u32>, BackupError> {
        let files = self.0.list().await?;
        let number = |name: &str| name.strip_suffix(".json")?.parse().ok();
        let mut numbers: Vec<u32> = files.iter().filter_map(|file| number(file)).collect();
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
        let bytes = self.0.read(&file).await?.ok_or(BackupError::NoBackup)?;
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
        let is_ours = self.0.create(&manifest_file(manifest.number), &text.into()).await?;
        is_ours.then_some(()).ok_or(BackupError::Overtaken(manifest.number))
    }

    pub(super) async fn add_page(&self, backup: u32, entries: &[Entry]) -> Result<Page, BackupError> {
        let bytes = lz4_flex::compress_prepend_size(&postcard::to_stdvec(entries).expect("records can be written"));
        let page = Page { hash: hash(&bytes), bytes: bytes.len() as u64 };
        self.0.write(&page_file(backup, &page), &bytes.into()).await?;
        Ok(page)
    }

    pub(super) async fn page(&self, backup: u32, page: &Page) -> Result<Vec<Entry>, BackupError> {
        let file = page_file(backup, page);
        let damaged = |what| BackupError::Damaged { file: file.clone(), what };
        let bytes = self.0.read(&file).await?.ok_or_else(|| damaged("missing"))?;
        let plain = (hash(&bytes) == page.hash).then(|| lz4_flex::decompress_size_prepended(&bytes).ok()).flatten();
        plain.and_then(|plain| postcard::from_bytes(&plain).ok()).ok_or_else(|| damaged("damaged"))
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

//! The files of backups. Only a draft is ever changed.
//!
//! ```text
//!   000007.json                 the manifest, written last; behind it a line with its BLAKE3 hash
//!   000007.draft                the manifest of the work so far, until the backup is whole
//!   000007/<BLAKE3 hash>        a page: records in order, in postcard, compressed by LZ4
//!   000007/<BLAKE3 hash>.index  a pack: blocks of the index, in postcard
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::admission::users::Access;
use quorate_protocol::membership::layout::Regions;
use quorate_protocol::{BucketId, BucketName, BucketProperties};
use quorate_ring::{Partitions, RingEpoch};
use rand::seq::SliceRandom;
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::index::Index;
use super::layers::{Entry, Sum};
use super::place::Place;
use crate::output::note;

/// Raised by every change of these files that an earlier version would misread.
pub(crate) const FORMAT: u32 = 2;

/// The format of a backup without [large collections](super::collections).
const FORMAT_MIN: u32 = 1;

/// `create` and `list` read about so many bytes of earlier files, chosen at random.
const SAMPLE_BYTES: u64 = 8 << 20;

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
    /// The copies by region and the scopes of those buckets.
    #[serde(default, skip_serializing_if = "Regions::is_empty")]
    pub(super) regions: Regions,
    /// For how many milliseconds those with a change feed keep its entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) feeds: Vec<(quorate_protocol::BucketName, u64)>,
    pub(super) access: Access,
    /// Of all that it holds.
    pub(super) sum: Sum,
    /// Those of a full backup first, its own last.
    pub(super) layers: Vec<Layer>,
    /// Only a backup of one instant has one.
    #[serde(default)]
    pub(super) index: Option<Index>,
    /// How many keys it has read from the cluster with their values.
    #[serde(default)]
    pub(super) fetched_keys: u64,
    /// The buckets that could not be read. It has their settings, and none of their keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing: Vec<BucketName>,
}

/// What one pass of a backup has stored.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Layer {
    pub(super) backup: u32,
    pub(super) pages: Vec<Page>,
    /// The pages of large collections, to which its records refer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) collections: Vec<Page>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Page {
    hash: String,
    bytes: u64,
    /// The buckets of its first and last record. Release 0.1.0 did not note them.
    #[serde(default)]
    buckets: Option<(BucketId, BucketId)>,
}

/// A file of the index.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Pack {
    backup: u32,
    hash: String,
    bytes: u64,
}

impl Manifest {
    /// The buckets that it lacks, in words.
    pub(super) fn lack(&self) -> Option<String> {
        let names = Vec::from_iter(self.missing.iter().map(BucketName::as_str)).join(", ");
        (!names.is_empty())
            .then(|| format!("backup {} has no keys of: {names}. Too few of their replicas were up", self.number))
    }

    /// The earlier backups whose files it uses.
    pub(super) fn needs(&self) -> BTreeSet<u32> {
        self.layers.iter().map(|layer| layer.backup).filter(|backup| *backup != self.number).collect()
    }

    /// The bytes of its own pages, and of its own packs.
    pub(super) fn own_bytes(&self) -> (u64, u64) {
        let pages = self.layers.iter().filter(|layer| layer.backup == self.number).map(Layer::bytes);
        (pages.sum(), self.packs().filter(|pack| pack.backup == self.number).map(|pack| pack.bytes).sum())
    }

    /// Each page that it needs, with the backup that has written it.
    fn pages(&self) -> impl Iterator<Item = (u32, &Page)> {
        self.layers.iter().flat_map(|it| it.pages.iter().chain(&it.collections).map(|page| (it.backup, page)))
    }

    pub(super) fn packs(&self) -> impl Iterator<Item = &Pack> {
        self.index.iter().flat_map(|index| &index.packs)
    }

    /// With the lowest format that has all it uses, so that earlier releases restore it if they can.
    pub(super) fn in_lowest_format(self) -> Self {
        let has_collections = self.layers.iter().any(|layer| !layer.collections.is_empty());
        Self { format: if has_collections { FORMAT } else { FORMAT_MIN }, ..self }
    }

    fn encoded(&self) -> Bytes {
        let json = serde_json::to_string(self).expect("its keys are texts");
        format!("{json}\n\"{}\"\n", hash(json.as_bytes())).into()
    }
}

impl Pack {
    fn file(&self) -> String {
        format!("{:06}/{}.index", self.backup, self.hash)
    }

    pub(super) fn damaged(&self, what: &'static str) -> BackupError {
        BackupError::DamagedIndex { file: self.file(), what }
    }
}

impl Layer {
    /// Only the pages that may have records of a bucket.
    pub(super) fn of_bucket(&self, bucket: BucketId) -> Self {
        let may_have = |page: &&Page| page.buckets.is_none_or(|(first, last)| (first..=last).contains(&bucket));
        let [pages, collections] =
            [&self.pages, &self.collections].map(|all| all.iter().filter(may_have).cloned().collect());
        Self { backup: self.backup, pages, collections }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.pages.iter().chain(&self.collections).map(|page| page.bytes).sum()
    }
}

impl Archive {
    /// Opens a place. A directory is made if `may_make`, for its owner alone.
    pub(super) async fn open(place: &str, may_make: bool) -> Result<Self, BackupError> {
        Ok(Self(Arc::new(Place::open(place, may_make).await?)))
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

    /// The manifests in order, and the numbers of the damaged ones, of which it warns.
    pub(super) async fn all(&self) -> Result<(Vec<Manifest>, BTreeSet<u32>), BackupError> {
        let (mut all, mut damaged) = (Vec::new(), BTreeSet::new());
        for number in self.numbers().await? {
            match self.manifest(number).await {
                Err(damage @ BackupError::Damaged { .. }) => {
                    note(format_args!("warning: {damage}. It stays until you delete that file"));
                    damaged.insert(number);
                }
                read => all.push(read?),
            }
        }
        Ok((all, damaged))
    }

    /// For each of these backups that needs a missing or damaged page: what is wrong. Compares the sizes of all pages,
    /// and reads a sample.
    pub(super) async fn find_damage(&self, manifests: &[Manifest]) -> Result<BTreeMap<u32, String>, BackupError> {
        let mut needed = BTreeMap::<u32, BTreeSet<&Page>>::new();
        for (backup, page) in manifests.iter().flat_map(Manifest::pages) {
            needed.entry(backup).or_default().insert(page);
        }
        let (mut damaged, mut present) = (BTreeMap::new(), Vec::new());
        for (backup, pages) in needed {
            let sizes = self.0.list_in(&format!("{backup:06}")).await?;
            for page in pages {
                match sizes.get(&page.hash) {
                    Some(bytes) if *bytes == page.bytes => present.push((backup, page)),
                    size => _ = damaged.insert((backup, page), size.map_or("missing", |_| "damaged")),
                }
            }
        }
        present.shuffle(&mut rand::rng());
        let mut sampled = 0;
        while let Some((backup, page)) = present.pop().filter(|_| sampled < SAMPLE_BYTES) {
            // A store may refuse to read what it has archived. That is no damage.
            if let Err(BackupError::Damaged { what, .. }) = self.page(backup, page).await {
                damaged.insert((backup, page), what);
            }
            sampled += page.bytes;
        }
        let told =
            |(backup, page)| damaged.get(&(backup, page)).map(|it| format!("{} is {it}", page_file(backup, page)));
        Ok(manifests.iter().filter_map(|it| Some((it.number, it.pages().find_map(told)?))).collect())
    }

    pub(super) async fn manifest(&self, number: u32) -> Result<Manifest, BackupError> {
        self.read_manifest(manifest_file(number)).await
    }

    /// What an interrupted backup has left, if that can be used.
    pub(super) async fn draft(&self, number: u32) -> Result<Option<Manifest>, BackupError> {
        match self.read_manifest(draft_file(number)).await {
            Err(error @ BackupError::Store(_)) => Err(error),
            read => Ok(read.ok()),
        }
    }

    pub(super) async fn save_draft(&self, manifest: &Manifest) -> Result<(), BackupError> {
        Ok(self.0.write(&draft_file(manifest.number), &manifest.encoded()).await?)
    }

    /// Empties the draft if the store forbids deleting it.
    pub(super) async fn remove_draft(&self, number: u32) {
        let file = draft_file(number);
        if self.0.list().await.is_ok_and(|files| files.contains(&file)) && self.0.delete(&file).await.is_err() {
            let _only_takes_space = self.0.write(&file, &Bytes::new()).await;
        }
    }

    pub(super) async fn remove_manifest(&self, number: u32) -> Result<(), BackupError> {
        Ok(self.0.delete(&manifest_file(number)).await?)
    }

    /// Deletes the pages, packs and drafts of some backups. Files with other names stay.
    pub(super) async fn remove_files(&self, is_unused: impl Fn(u32) -> bool) -> Result<(), BackupError> {
        let is_unused = |name: &str| name.parse().is_ok_and(|it| name == format!("{it:06}") && is_unused(it));
        let mut files = self.0.list().await?;
        files.retain(|file| file.strip_suffix(".draft").is_some_and(is_unused));
        for directory in self.0.directories().await?.into_iter().filter(|name| is_unused(name)) {
            let is_ours = |name: &String| blake3::Hash::from_hex(name.trim_end_matches(".index")).is_ok();
            let names = self.0.list_in(&directory).await?.into_keys().filter(is_ours);
            files.extend(names.map(|name| format!("{directory}/{name}")));
        }
        for file in files {
            self.0.delete(&file).await?;
        }
        Ok(())
    }

    async fn read_manifest(&self, file: String) -> Result<Manifest, BackupError> {
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u32,
        }
        let bytes = self.0.read(&file).await?.ok_or(BackupError::NoBackup)?;
        let damaged = || BackupError::Damaged { file: file.clone(), what: "damaged" };
        let parts = std::str::from_utf8(&bytes).ok().and_then(|text| text.trim_end().rsplit_once('\n'));
        let (json, _) =
            parts.filter(|(json, sum)| hash(json.as_bytes()) == sum.trim_matches('"')).ok_or_else(damaged)?;
        let AnyFormat { format } = serde_json::from_str(json).ok().ok_or_else(damaged)?;
        if !(FORMAT_MIN..=FORMAT).contains(&format) {
            return Err(BackupError::OtherFormat { file, found: format });
        }
        serde_json::from_str(json).ok().filter(|manifest: &Manifest| !manifest.layers.is_empty()).ok_or_else(damaged)
    }

    /// Makes a backup visible, unless there is one with its number.
    pub(super) async fn add(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let is_ours = self.0.create(&manifest_file(manifest.number), &manifest.encoded()).await?;
        is_ours.then_some(()).ok_or(BackupError::Overtaken(manifest.number))
    }

    pub(super) async fn add_page(&self, backup: u32, entries: &[Entry]) -> Result<Page, BackupError> {
        let bytes = lz4_flex::compress_prepend_size(&postcard::to_stdvec(entries).expect("records can be written"));
        let buckets = entries.first().zip(entries.last()).map(|(first, last)| (first.name.0, last.name.0));
        let page = Page { hash: hash(&bytes), bytes: bytes.len() as u64, buckets };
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

    pub(super) async fn add_pack(&self, backup: u32, bytes: Bytes) -> Result<Pack, BackupError> {
        let pack = Pack { backup, hash: hash(&bytes), bytes: bytes.len() as u64 };
        self.0.write(&pack.file(), &bytes).await?;
        Ok(pack)
    }

    pub(super) async fn pack_range(&self, pack: &Pack, range: Range<u64>) -> Result<Bytes, BackupError> {
        let read = self.0.read_range(&pack.file(), range).await;
        if read.is_err() {
            // The file may be missing, or too short.
            self.check_pack(pack).await?;
        }
        Ok(read?)
    }

    pub(super) async fn check_pack(&self, pack: &Pack) -> Result<(), BackupError> {
        let bytes = self.0.read(&pack.file()).await?.ok_or_else(|| pack.damaged("missing"))?;
        (hash(&bytes) == pack.hash).then_some(()).ok_or_else(|| pack.damaged("damaged"))
    }

    /// Reads the files that a backup has written. Of the earlier files that it needs, checks the sizes of all pages,
    /// and reads a sample.
    pub(super) async fn read_back(&self, manifest: &Manifest) -> Result<(), BackupError> {
        enum File<'a> {
            Page(&'a Page),
            Pack(&'a Pack),
        }
        let mut files: Vec<_> = manifest.packs().map(|pack| (pack.backup, pack.bytes, File::Pack(pack))).collect();
        for Layer { backup, pages, collections } in manifest.layers.iter().filter(|layer| !layer.pages.is_empty()) {
            let sizes = self.0.list_in(&format!("{backup:06}")).await?;
            for page in pages.iter().chain(collections).filter(|page| sizes.get(&page.hash) != Some(&page.bytes)) {
                self.page(*backup, page).await?;
            }
            files.extend(pages.iter().chain(collections).map(|page| (*backup, page.bytes, File::Page(page))));
        }
        files.shuffle(&mut rand::rng());
        let mut sampled = 0;
        for (backup, bytes, file) in files {
            let is_earlier = backup != manifest.number;
            match file {
                _ if is_earlier && sampled >= SAMPLE_BYTES => {}
                File::Page(page) => drop(self.page(backup, page).await?),
                File::Pack(pack) => self.check_pack(pack).await?,
            }
            sampled += if is_earlier { bytes } else { 0 };
        }
        Ok(())
    }
}

fn draft_file(number: u32) -> String {
    format!("{number:06}.draft")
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

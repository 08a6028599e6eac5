//! The files of backups. Only a draft is ever changed.
//!
//! ```text
//!   000007.json                 the manifest, written last; behind it a line with its BLAKE3 hash
//!   000007.draft                the manifest of the work so far, until the backup is whole
//!   000007/<BLAKE3 hash>        a page: records in order, in postcard, compressed by LZ4
//!   000007/<BLAKE3 hash>.index  a pack: blocks of the index, in postcard
//!   reading-7.<random>          a pin: somebody reads the backup
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::sync::OnceCell;

use crate::encryption::{self, CHUNK_BYTES, MAGIC};
use crate::layers::{Entry, Reader};
use crate::manifest::{Pack, hash};
use crate::place::{Place, Unread};
use crate::spool::Spool;
use crate::{ArchiveError, Identities, Layer, Manifest, Note, Page, collections};

/// The approximate bytes of earlier files, chosen at random, that `create` and `list` read.
const SAMPLE_BYTES: u64 = 8 << 20;

/// Manifests that are read at a time.
const READS_AT_ONCE: usize = 8;

/// Decrypted chunks of packs that are kept.
const CHUNKS_MAX: usize = 512;

/// The largest manifest that is read: about that of a backup of 5 TB.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;

/// The backups in one directory or S3 store.
#[derive(Clone)]
pub struct Archive {
    pub(crate) place: Arc<Place>,
    identities: Arc<Identities>,
    cache: Arc<Mutex<Cache>>,
    /// Has the pages that are no longer read from the place.
    spool: Option<Arc<Mutex<Spool>>>,
}

#[derive(Default)]
struct Cache {
    /// The last backup that was added from here.
    added: Option<u32>,
    chunks: BTreeMap<(String, u64), Arc<OnceCell<Bytes>>>,
}

impl Archive {
    /// Opens the backups in a directory or an S3 store. If `may_make`, a missing directory is created, for its owner
    /// alone.
    pub async fn open(place: &str, may_make: bool, identities: Identities, note: Note) -> Result<Self, ArchiveError> {
        for line in &identities.skipped {
            note(format_args!("warning: line {line} of the file of --identity {}", encryption::OTHER_KIND));
        }
        Ok(Self::new(Arc::new(Place::open(place, may_make, note).await?), identities))
    }

    /// Whether a name in a directory of backups is that of a manifest, a draft, or the directory of a backup's pages.
    #[must_use]
    pub fn has_entry(name: &str) -> bool {
        let number = name.strip_suffix(".json").or(name.strip_suffix(".draft")).unwrap_or(name);
        number.parse().is_ok_and(|it: u32| number == format!("{it:06}"))
    }

    pub(crate) fn new(place: Arc<Place>, identities: Identities) -> Self {
        Self { place, identities: identities.into(), cache: Arc::default(), spool: None }
    }

    pub(crate) fn note(&self, text: std::fmt::Arguments<'_>) {
        (self.place.note)(text);
    }

    /// The public key with which new files are encrypted.
    pub fn recipient(&self) -> Option<String> {
        self.identities.recipient()
    }

    /// Whether the archive was opened with a public key alone, and so reads only the files that it has written.
    pub fn is_write_only(&self) -> bool {
        self.identities.is_write_only()
    }

    /// The number of the last backup. Lists no files before the last one that was added from here.
    pub async fn last(&self) -> Result<Option<u32>, ArchiveError> {
        let added = self.cache.lock().added.take();
        match added {
            Some(it) if self.place.is_last(&format!("{it:06}."), &manifest_file(it)).await? => Ok(added),
            _ => Ok(self.numbers().await?.pop()),
        }
    }

    /// The last backup that holds no write from after a time.
    pub async fn last_before(&self, time: SystemTime) -> Result<Option<Manifest>, ArchiveError> {
        let newest_first = self.numbers().await?.into_iter().rev();
        let mut all = stream::iter(newest_first).map(|number| self.manifest(number)).buffered(READS_AT_ONCE);
        while let Some(read) = all.next().await {
            match read {
                Ok(manifest) if manifest.instant() <= time => return Ok(Some(manifest)),
                Ok(_) | Err(ArchiveError::NoBackup) => {}
                Err(damage @ ArchiveError::Damaged { .. }) => {
                    self.note(format_args!("warning: {}, so --at skips it", damage.briefly()))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The numbers of all backups, in order.
    pub async fn numbers(&self) -> Result<Vec<u32>, ArchiveError> {
        let files = self.place.list().await?;
        let number = |name: &str| name.strip_suffix(".json")?.parse().ok().filter(|it| name == manifest_file(*it));
        let mut numbers: Vec<u32> = files.iter().filter_map(|file| number(file)).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Reads some manifests, and returns what `keep` makes of each. Also returns the numbers of the damaged manifests,
    /// and warns about them.
    pub async fn read_all<T>(
        &self,
        numbers: Vec<u32>,
        keep: fn(Manifest) -> T,
    ) -> Result<(Vec<T>, BTreeSet<u32>), ArchiveError> {
        let (mut all, mut damaged) = (Vec::new(), BTreeSet::new());
        let read = |number| async move { (number, self.manifest(number).await) };
        let mut reads = stream::iter(numbers).map(read).buffered(READS_AT_ONCE);
        while let Some((number, read)) = reads.next().await {
            match read {
                // The backup was pruned meanwhile.
                Err(ArchiveError::NoBackup) => {}
                Err(damage @ ArchiveError::Damaged { .. }) => {
                    self.note(format_args!("warning: {}. It stays until you delete that file", damage.briefly()));
                    damaged.insert(number);
                }
                read => all.push(keep(read?)),
            }
        }
        Ok((all, damaged))
    }

    /// Returns a description of the damage for each of these backups that needs a missing or damaged page. Compares the
    /// sizes of all pages, and reads a sample.
    pub async fn find_damage(&self, manifests: &[Manifest]) -> Result<BTreeMap<u32, String>, ArchiveError> {
        let mut needed = BTreeMap::<u32, BTreeSet<&Page>>::new();
        for (backup, page) in manifests.iter().flat_map(Manifest::pages) {
            needed.entry(backup).or_default().insert(page);
        }
        let (mut damaged, mut present) = (BTreeMap::new(), Vec::new());
        for (backup, pages) in needed {
            let sizes = self.place.list_in(&format!("{backup:06}")).await?;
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
            if let Err(ArchiveError::Damaged { what, .. }) = self.page(backup, page).await {
                damaged.insert((backup, page), what);
            }
            sampled += page.bytes;
        }
        let told =
            |(backup, page)| damaged.get(&(backup, page)).map(|it| format!("{} is {it}", page_file(backup, page)));
        Ok(manifests.iter().filter_map(|it| Some((it.number, it.pages().find_map(told)?))).collect())
    }

    /// Reads one manifest.
    pub async fn manifest(&self, number: u32) -> Result<Manifest, ArchiveError> {
        self.read_manifest(manifest_file(number)).await
    }

    /// Returns the draft that an interrupted backup has left, if the draft can be used.
    pub async fn draft(&self, number: u32) -> Result<Option<Manifest>, ArchiveError> {
        match self.read_manifest(draft_file(number)).await {
            Err(error @ ArchiveError::Store(_)) => Err(error),
            read => Ok(read.ok()),
        }
    }

    pub(crate) async fn save_draft(&self, manifest: &Manifest) -> Result<(), ArchiveError> {
        Ok(self.place.write(&draft_file(manifest.number), &manifest.encode(&self.identities)).await?)
    }

    /// Deletes a backup's draft, or empties the draft if the store forbids deleting it.
    pub async fn remove_draft(&self, number: u32) {
        let file = draft_file(number);
        let exists = self.place.read(&file, MANIFEST_BYTES_MAX).await.is_ok_and(|draft| draft != Err(Unread::Missing));
        if exists && self.place.delete(&file).await.is_err() {
            let _only_takes_space = self.place.write(&file, &Bytes::new()).await;
        }
    }

    pub(crate) async fn remove_manifest(&self, number: u32) -> Result<(), ArchiveError> {
        Ok(self.place.delete(&manifest_file(number)).await?)
    }

    /// Deletes the pages, packs and drafts of some backups. Files with other names stay.
    pub(crate) async fn remove_files(&self, is_unused: impl Fn(u32) -> bool) -> Result<(), ArchiveError> {
        let is_unused = |name: &str| name.parse().is_ok_and(|it| name == format!("{it:06}") && is_unused(it));
        let mut files = self.place.list().await?;
        files.retain(|file| file.strip_suffix(".draft").is_some_and(is_unused));
        for directory in self.place.listing("").await?.directories.into_iter().filter(|name| is_unused(name)) {
            let is_ours = |name: &String| blake3::Hash::from_hex(name.trim_end_matches(".index")).is_ok();
            let names = self.place.list_in(&directory).await?.into_keys().filter(is_ours);
            files.extend(names.map(|name| format!("{directory}/{name}")));
        }
        for file in files {
            self.place.delete(&file).await?;
        }
        Ok(())
    }

    async fn read_manifest(&self, file: String) -> Result<Manifest, ArchiveError> {
        match self.place.read(&file, MANIFEST_BYTES_MAX).await? {
            Ok(bytes) => Manifest::decode(&file, &bytes, &self.identities),
            Err(Unread::Missing) => Err(ArchiveError::NoBackup),
            Err(Unread::Large) => Err(large_manifest(file)),
        }
    }

    /// Makes a backup visible, unless a backup with the same number exists.
    pub async fn add(&self, manifest: &Manifest) -> Result<(), ArchiveError> {
        let (file, bytes) = (manifest_file(manifest.number), manifest.encode(&self.identities));
        if bytes.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(large_manifest(file));
        }
        let is_ours = self.place.create(&file, &bytes).await?;
        *self.cache.lock() = Cache { added: is_ours.then_some(manifest.number), ..Cache::default() };
        is_ours.then_some(()).ok_or(ArchiveError::Overtaken(manifest.number))
    }

    /// Copies the wanted records of some layers to this machine, with their large collections. The returned archive
    /// reads these layers from the local copy, and finds no other records in them.
    pub async fn spooled(&self, layers: &[Layer], is_wanted: impl Fn(&Entry) -> bool) -> Result<Self, ArchiveError> {
        let mut spool = Spool::new();
        for (backup, page) in layers.iter().flat_map(|it| it.pages.iter().map(|page| (it.backup, page))) {
            let mut entries = self.page(backup, page).await?;
            entries.retain(&is_wanted);
            spool.write(page_file(backup, page), &self.encode_page(&entries)).map_err(ArchiveError::Spool)?;
        }
        let spool = Arc::new(Mutex::new(spool));
        let spooled = Self { spool: Some(Arc::clone(&spool)), ..self.clone() };
        let mut reader = Reader::new(&spooled, layers);
        while let Some(entry) = reader.next().await? {
            for Layer { backup, pages, .. } in entry.values.iter().filter_map(collections::referred) {
                for page in &pages {
                    let bytes = self.stored_page(backup, page).await?;
                    spool.lock().write(page_file(backup, page), &bytes).map_err(ArchiveError::Spool)?;
                }
            }
        }
        Ok(spooled)
    }

    fn encode_page(&self, entries: &[Entry]) -> Bytes {
        let plain = postcard::to_vec(entries).expect("records can be written");
        self.identities.encrypt(lz4_flex::block::compress_prepend_size(&plain))
    }

    pub(crate) async fn add_page(&self, backup: u32, entries: &[Entry]) -> Result<Page, ArchiveError> {
        let bytes = self.encode_page(entries);
        let buckets = entries.first().zip(entries.last()).map(|(first, last)| (first.name.0, last.name.0));
        let page = Page { hash: hash(&bytes), bytes: bytes.len() as u64, buckets };
        self.place.write(&page_file(backup, &page), &bytes).await?;
        Ok(page)
    }

    pub(crate) async fn page(&self, backup: u32, page: &Page) -> Result<Vec<Entry>, ArchiveError> {
        let file = page_file(backup, page);
        let damaged = |what| ArchiveError::Damaged { file: file.clone(), what };
        let spooled = self.spool.as_ref().map_or(Ok(None), |spool| spool.lock().read(&file));
        let bytes = match spooled.map_err(ArchiveError::Spool)? {
            Some(bytes) => bytes,
            None => self.stored_page(backup, page).await?,
        };
        let bytes = if bytes.starts_with(MAGIC) { self.identities.decrypt(&file, &bytes)? } else { bytes };
        let plain = lz4_flex::block::decompress_size_prepended(&bytes).ok();
        plain.and_then(|plain| postcard::from_bytes(&plain).ok()).ok_or_else(|| damaged("damaged"))
    }

    async fn stored_page(&self, backup: u32, page: &Page) -> Result<Bytes, ArchiveError> {
        let file = page_file(backup, page);
        let damaged = |what| ArchiveError::Damaged { file: file.clone(), what };
        let bytes = self.place.read(&file, page.bytes).await?.map_err(|unread| damaged(unread.what()))?;
        Some(bytes).filter(|bytes| hash(bytes) == page.hash).ok_or_else(|| damaged("damaged"))
    }

    pub(crate) async fn add_pack(&self, backup: u32, bytes: Vec<u8>) -> Result<Pack, ArchiveError> {
        let bytes = self.identities.encrypt(bytes);
        let pack = Pack { backup, hash: hash(&bytes), bytes: bytes.len() as u64 };
        self.place.write(&pack.file(), &bytes).await?;
        Ok(pack)
    }

    /// Reads a range of unencrypted bytes from a pack. The pack's backup must have this archive's recipient.
    pub(crate) async fn pack_range(&self, pack: &Pack, range: Range<u64>) -> Result<Bytes, ArchiveError> {
        if self.identities.is_empty() {
            return self.stored_range(pack, range).await;
        }
        let mut plain = Vec::new();
        for chunk in range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES) {
            let [from, to] = [range.start, range.end].map(|at| at.saturating_sub(chunk * CHUNK_BYTES).min(CHUNK_BYTES));
            let bytes = self.chunk(pack, chunk).await?;
            plain.extend_from_slice(bytes.get(from as usize..to as usize).ok_or_else(|| pack.damaged("damaged"))?);
        }
        Ok(plain.into())
    }

    async fn chunk(&self, pack: &Pack, chunk: u64) -> Result<Bytes, ArchiveError> {
        let cell = {
            let chunks = &mut self.cache.lock().chunks;
            if chunks.len() >= CHUNKS_MAX {
                chunks.clear();
            }
            Arc::clone(chunks.entry((pack.hash.clone(), chunk)).or_default())
        };
        let decrypt = || async {
            let mut pieces = Vec::new();
            for range in encryption::ranges(chunk, pack.bytes) {
                pieces.push((range.start, self.stored_range(pack, range).await?));
            }
            self.identities.decrypt_chunk(chunk, pieces).ok_or_else(|| pack.damaged("damaged"))
        };
        cell.get_or_try_init(decrypt).await.cloned()
    }

    /// Reads all files of a backup's index.
    pub async fn check_index(&self, manifest: &Manifest) -> Result<(), ArchiveError> {
        for pack in manifest.packs() {
            self.check_pack(pack).await?;
        }
        Ok(())
    }

    async fn stored_range(&self, pack: &Pack, range: Range<u64>) -> Result<Bytes, ArchiveError> {
        let read = self.place.read_range(&pack.file(), range).await;
        if read.is_err() {
            // The file may be missing, or too short.
            self.check_pack(pack).await?;
        }
        Ok(read?)
    }

    pub(crate) async fn check_pack(&self, pack: &Pack) -> Result<(), ArchiveError> {
        let bytes = self.place.read(&pack.file(), pack.bytes).await?.map_err(|unread| pack.damaged(unread.what()))?;
        (hash(&bytes) == pack.hash).then_some(()).ok_or_else(|| pack.damaged("damaged"))
    }

    /// Reads back the files that a backup has written. For the earlier files that the backup needs, checks the sizes of
    /// all pages, and reads a sample if `samples` is set.
    pub async fn read_back(&self, manifest: &Manifest, samples: bool) -> Result<(), ArchiveError> {
        enum File<'a> {
            Page(&'a Page),
            Pack(&'a Pack),
        }
        let mut files: Vec<_> = manifest.packs().map(|pack| (pack.backup, pack.bytes, File::Pack(pack))).collect();
        for Layer { backup, pages, collections } in manifest.layers.iter().filter(|layer| layer.bytes() > 0) {
            let sizes = self.place.list_in(&format!("{backup:06}")).await?;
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
                _ if is_earlier && (!samples || sampled >= SAMPLE_BYTES) => {}
                File::Page(page) => drop(self.page(backup, page).await?),
                File::Pack(pack) => self.check_pack(pack).await?,
            }
            sampled += if is_earlier { bytes } else { 0 };
        }
        Ok(())
    }
}

fn large_manifest(file: String) -> ArchiveError {
    ArchiveError::Damaged { file, what: "larger than the limit of 256 MiB" }
}

fn draft_file(number: u32) -> String {
    format!("{number:06}.draft")
}

pub(crate) fn manifest_file(number: u32) -> String {
    format!("{number:06}.json")
}

fn page_file(backup: u32, page: &Page) -> String {
    format!("{backup:06}/{}", page.hash)
}

//! Large collections in a backup: their pieces lie in pages of their own, and the key's record has a reference.
//!
//! A reference has the media type of an outline, which no stored value has, and the collection's expiry. It names its
//! pages by their hashes, so the sum of a backup covers them.

use bytes::Bytes;
use quorate_client::{Bucket, Error, Reason};
use quorate_protocol::api::collection::query::Query;
use quorate_protocol::api::collection::{Collection, Kind, Outline};
use quorate_protocol::api::snapshot::Selection;
use quorate_protocol::{Body, Level, ScopedLevel};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::BackupError;
use super::archive::{Archive, Layer, Page};
use super::layers::{Entry, Reader, Writer};
use super::pass::Interrupted;
use super::restore::{PATIENCE, replace};
use super::snapshot::Snapshot;
use crate::bulk::pieces::{large_kind, split};
use crate::bulk::put::{Putter, has_expired};
use crate::error::CliError;

/// How often a restored collection is read from its beginning, if the node that serves it fails.
const READS_MAX: usize = 5;

#[derive(Serialize, Deserialize)]
struct Reference {
    /// Each of its records has one piece.
    pieces: Layer,
}

fn referred(body: &Body) -> Option<Layer> {
    let json = body.value().filter(|_| Outline::is(body.media_type()))?;
    serde_json::from_slice(json).ok().map(|Reference { pieces }| pieces)
}

/// Whether a value of a backup is restored in pieces. Release 0.1.0 has stored such collections whole.
pub(super) fn is_large(body: &Body) -> bool {
    referred(body).is_some() || (large_kind(body).is_some() && Collection::of(body).is_some())
}

/// Stores the collections that a record has as outlines, and leaves references in their place. Returns the new pages.
pub(super) async fn save(
    (archive, backup): (&Archive, u32),
    snapshot: &Snapshot,
    entry: &mut Entry,
) -> Result<Vec<Page>, Interrupted> {
    let (name @ (bucket, partition, key), mut pages) = (&entry.name, Vec::new());
    for value in &mut entry.values {
        let Some(Outline { kind, .. }) = Outline::of(value) else { continue };
        let (mut writer, mut next) = (Writer::new(archive, backup), Some(None));
        while let Some(after) = next {
            let page =
                snapshot.page((*bucket, *partition), Selection::Pieces { key: key.clone(), kind, after }).await?;
            next = page.keys.last().filter(|_| page.more).map(|last| Some(last.key.clone()));
            for piece in page.keys.into_iter().flat_map(|it| it.content) {
                if piece.value().is_some_and(|words| !words.is_empty()) {
                    writer.push(Entry { name: name.clone(), values: vec![piece] }).await?;
                }
            }
        }
        let pieces = writer.flush().await?;
        pages.extend_from_slice(&pieces.pages);
        // Replicas that are far apart may have removed each other's entries.
        *value = if pieces.pages.is_empty() {
            Body::Tombstone
        } else {
            value.holding(serde_json::to_vec(&Reference { pieces }).expect("its keys are texts").into())
        };
    }
    entry.values.retain(|value| value.value().is_some());
    Ok(pages)
}

/// Reads all pages that a record refers to.
pub(super) async fn verify(archive: &Archive, entry: &Entry) -> Result<(), BackupError> {
    for layer in entry.values.iter().filter_map(referred) {
        for page in &layer.pages {
            archive.page(layer.backup, page).await?;
        }
    }
    Ok(())
}

/// Replaces a key by a record with large collections. Each is read back at once: the next value would hide it.
pub(super) async fn restore(archive: &Archive, putter: &Putter, entry: &Entry) -> Result<(), CliError> {
    let bucket = &putter.client.bucket(&putter.bucket).at(ScopedLevel::from(Level::Linearizable));
    let (patient, key) = (&bucket.clone().deadline(PATIENCE), &entry.name.2[..]);
    for (place, value) in entry.values.iter().filter(|value| !has_expired(value, bucket.now())).enumerate() {
        let is_large = is_large(value);
        // With a token, because the bucket may refuse blind writes.
        if place == 0 {
            let first = if is_large { Body::Tombstone } else { value.clone() };
            replace(patient, Level::Linearizable, key, vec![first]).await?;
        } else if !is_large {
            putter.store_piece(bucket, (key, value, true), 0).await?;
        }
        let (mut reader, mut written) = (Reader::new(archive, referred(value).as_slice()), Digest::default());
        let mut whole = Collection::of(value).filter(|_| is_large);
        while let Some(Collection { kind, words }) = next_piece(&mut reader).await?.or(whole.take())
            && !has_expired(value, bucket.now())
        {
            for piece in split(kind, &words) {
                let body = piece.body().expiring(value.expires_ms());
                match place {
                    0 => putter.append(bucket, key, &body, written.entries).await?,
                    _ => putter.store_piece(bucket, (key, &body, true), written.entries).await?,
                };
                written.add(kind, &piece.words);
            }
        }
        if let Some(kind) = written.kind.filter(|_| value.expires_ms().is_none())
            && read_back(patient, key, kind).await? != written
        {
            return Err(BackupError::Differs.into());
        }
    }
    Ok(())
}

/// Whether a key holds the first entries of a large collection and no others, as after an interrupted restore.
pub(super) async fn holds_start_of(
    archive: &Archive,
    bucket: &Bucket,
    key: &[u8],
    value: &Body,
) -> Result<bool, CliError> {
    let (mut reader, mut start) = (Reader::new(archive, referred(value).as_slice()), Digest::default());
    let mut piece = next_piece(&mut reader).await?.or_else(|| Collection::of(value));
    let Some(kind) = piece.as_ref().map(|it| it.kind) else { return Ok(false) };
    let held = match read_back(bucket, key, kind).await {
        Err(error) if matches!(error.reason(), Some(Reason::Inapplicable { .. })) => return Ok(false),
        held => held?,
    };
    while let Some(Collection { words, .. }) = piece.filter(|_| start.entries < held.entries) {
        start.add(kind, &words[..words.len().min((held.entries - start.entries) as usize * kind.width())]);
        piece = next_piece(&mut reader).await?;
    }
    Ok(held.entries > 0 && start == held)
}

async fn next_piece(reader: &mut Reader) -> Result<Option<Collection>, BackupError> {
    let damaged = || BackupError::Damaged { file: "a piece of a collection".to_owned(), what: "damaged" };
    reader.next().await?.map(|piece| Collection::of(&piece.values[0]).ok_or_else(damaged)).transpose()
}

async fn read_back(bucket: &Bucket, key: &[u8], kind: Kind) -> Result<Digest, Error> {
    let begin = || (bucket.entries(key, Query::all(kind)), Digest::default());
    let ((mut pages, mut digest), mut reads) = (begin(), 1);
    while let Some(page) = pages.next().await {
        match page {
            Err(error) if error.is_retryable() && reads < READS_MAX => ((pages, digest), reads) = (begin(), reads + 1),
            page => digest.add(kind, &page?.words),
        }
    }
    Ok(digest)
}

/// A collection in a few bytes. Only the order of a list counts.
#[derive(Default, PartialEq, Eq)]
struct Digest {
    kind: Option<Kind>,
    entries: u64,
    hashes: u64,
}

impl Digest {
    fn add(&mut self, kind: Kind, words: &[Bytes]) {
        for entry in words.chunks(kind.width()) {
            let seed = if kind == Kind::List { self.entries } else { 0 };
            let hash = entry.iter().fold(seed, |seed, word| xxh3_64_with_seed(word, seed));
            *self = Self { kind: Some(kind), entries: self.entries + 1, hashes: self.hashes.wrapping_add(hash) };
        }
    }
}

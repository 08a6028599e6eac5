//! Restores large collections, piece by piece.

use bytes::Bytes;
use quorate_backup::collections::referred;
use quorate_backup::layers::{Entry, Reader};
use quorate_backup::{Archive, ArchiveError};
use quorate_client::{Bucket, Error, Reason};
use quorate_protocol::api::collection::query::Query;
use quorate_protocol::api::collection::{Collection, Kind};
use quorate_protocol::{Body, Level, ScopedLevel};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::restore::{PATIENCE, replace};
use super::{BackupError, missing};
use crate::bulk::pieces::{large_kind, split};
use crate::bulk::put::{Putter, has_expired};
use crate::error::CliError;

/// How often a restored collection is read from its beginning, if the node that serves it fails.
const READS_MAX: usize = 5;

/// Whether a value of a backup is restored in pieces. Release 0.1.0 has stored such collections whole.
pub(super) fn is_large(body: &Body) -> bool {
    referred(body).is_some() || (large_kind(body).is_some() && Collection::of(body).is_some())
}

/// Replaces a key by a record with large collections. Each is read back at once: the next value would hide it.
///
/// With `if_missing` it leaves a key alone that has a value, and returns false. Clients may then change the key
/// meanwhile, so it is not read back.
pub(super) async fn restore(
    archive: &Archive,
    putter: &Putter,
    entry: &Entry,
    if_missing: bool,
) -> Result<bool, CliError> {
    let bucket = &putter.client.bucket(&putter.bucket).at(ScopedLevel::from(Level::Linearizable));
    let (patient, key) = (&bucket.clone().deadline(PATIENCE), &entry.name.2[..]);
    for (place, value) in entry.values.iter().filter(|value| !has_expired(value, bucket.now())).enumerate() {
        let is_large = is_large(value);
        // With a token, because the bucket may refuse blind writes.
        if place == 0 && if_missing {
            if !is_large && !missing::create(patient, key, value.clone()).await? {
                return Ok(false);
            }
        } else if place == 0 {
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
                    0 if if_missing && written.entries == 0 => {
                        if !missing::create(patient, key, body).await? {
                            return Ok(false);
                        }
                    }
                    0 => _ = putter.append(bucket, key, &body, written.entries).await?,
                    _ => _ = putter.store_piece(bucket, (key, &body, true), written.entries).await?,
                }
                written.add(kind, &piece.words);
            }
        }
        if let Some(kind) = written.kind.filter(|_| value.expires_ms().is_none() && !if_missing)
            && read_back(patient, key, kind).await? != written
        {
            return Err(BackupError::Differs.into());
        }
    }
    Ok(true)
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

async fn next_piece(reader: &mut Reader) -> Result<Option<Collection>, ArchiveError> {
    let damaged = || ArchiveError::Damaged { file: "a piece of a collection".to_owned(), what: "damaged" };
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

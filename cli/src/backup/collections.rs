//! Restores large collections, piece by piece.

use bytes::Bytes;
use quorate_backup::collections::referred;
use quorate_backup::layers::{Entry, Reader};
use quorate_backup::{Archive, ArchiveError};
use quorate_client::{Bucket, Error, Inapplicable, Reason};
use quorate_protocol::api::collection::query::Query;
use quorate_protocol::api::collection::{Collection, Kind};
use quorate_protocol::{Body, Level};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::restore::{PATIENCE, replace};
use super::{BackupError, missing};
use crate::bulk::pieces::{large_kind, split};
use crate::bulk::put::{Putter, has_expired};
use crate::error::CliError;

/// How often a restored collection is read from its beginning, if the node that serves it fails.
const READS_MAX: usize = 5;

const OTHER_TYPE: Reason = Reason::Inapplicable { why: Inapplicable::WrongType };

/// Whether a value of a backup is restored in pieces. Release 0.1.0 has stored such collections whole.
pub(super) fn is_large(body: &Body) -> bool {
    referred(body).is_some() || (large_kind(body).is_some() && Collection::of(body).is_some())
}

/// Replaces a key by a record with large collections. Each collection is read back at once, because the next value
/// would hide it.
pub(super) async fn restore(archive: &Archive, putter: &Putter, entry: &Entry) -> Result<(), CliError> {
    let values = entry.values.iter().filter(|value| !has_expired(value, putter.client.now()));
    for (place, value) in values.enumerate() {
        let written = write(archive, putter, (&entry.name.2, value), place > 0).await?;
        if let Some(kind) = written.kind.filter(|_| value.expires_ms().is_none())
            && read_back(&linearizable(putter).deadline(PATIENCE), &entry.name.2, kind).await? != written
        {
            return Err(BackupError::Differs.into());
        }
    }
    Ok(())
}

fn linearizable(putter: &Putter) -> Bucket {
    putter.client.bucket(&putter.bucket).at_level(Level::Linearizable)
}

/// Writes one value of a record with large collections, `beside` the key's other values or in their place.
pub(super) async fn write(
    archive: &Archive,
    putter: &Putter,
    (key, value): (&[u8], &Body),
    beside: bool,
) -> Result<Digest, CliError> {
    let bucket = &linearizable(putter);
    if !beside {
        // With a token, because the bucket may refuse blind writes.
        let first = if is_large(value) { Body::Tombstone } else { value.clone() };
        replace(&bucket.clone().deadline(PATIENCE), Level::Linearizable, key, vec![first]).await?;
    } else if !is_large(value) {
        putter.store_piece(bucket, (key, value, true), 0).await?;
    }
    let (mut reader, mut written) = (Reader::new(archive, referred(value).as_slice()), Digest::default());
    let mut whole = Collection::of(value).filter(|_| is_large(value));
    while let Some(Collection { kind, words }) = next_piece(&mut reader).await?.or(whole.take())
        && !has_expired(value, bucket.now())
    {
        for piece in split(kind, &words) {
            let body = piece.body().expiring(value.expires_ms());
            if beside {
                putter.store_piece(bucket, (key, &body, true), written.entries).await?;
            } else {
                putter.append(bucket, key, &body, written.entries, false).await?;
            }
            written.add(kind, &piece.words);
        }
    }
    Ok(written)
}

/// Writes a large collection behind the `held` entries that its key has, while clients may use that key. If `held` is
/// `None`, creates the key. Returns false if a client has given the key another value.
pub(super) async fn fill(
    archive: &Archive,
    putter: &Putter,
    (key, value): (&[u8], &Body),
    held: Option<u64>,
) -> Result<bool, CliError> {
    let (bucket, mut reader) = (&linearizable(putter), Reader::new(archive, referred(value).as_slice()));
    let (mut whole, mut offset) = (Collection::of(value), 0);
    while let Some(Collection { kind, words }) = next_piece(&mut reader).await?.or(whole.take())
        && !has_expired(value, bucket.now())
    {
        let skipped = (words.len() / kind.width()).min(held.unwrap_or(0).saturating_sub(offset) as usize);
        offset += skipped as u64;
        for piece in split(kind, &words[skipped * kind.width()..]) {
            let body = piece.body().expiring(value.expires_ms());
            if offset > 0 || held.is_some() {
                match putter.append(bucket, key, &body, offset, true).await {
                    Err(failed) if failed.error.reason() == Some(&OTHER_TYPE) => return Ok(false),
                    added => added?,
                };
            } else if !missing::create(&bucket.clone().deadline(PATIENCE), key, body).await? {
                return Ok(false);
            }
            offset += (piece.words.len() / kind.width()) as u64;
        }
    }
    Ok(true)
}

/// The collection of a key, compared with a large one of a backup.
pub(super) struct Held {
    pub(super) kind: Kind,
    pub(super) entries: u64,
    pub(super) in_backup: u64,
    /// Whether the key holds the backup's first entries and no others, as after an interrupted restore.
    pub(super) is_start: bool,
}

/// Compares the collection in a key with that of the backup. Returns `None` unless the key holds a collection of the
/// same kind.
pub(super) async fn held(
    archive: &Archive,
    bucket: &Bucket,
    key: &[u8],
    value: &Body,
) -> Result<Option<Held>, CliError> {
    let (mut reader, mut start, mut in_backup) =
        (Reader::new(archive, referred(value).as_slice()), Digest::default(), 0);
    let mut piece = next_piece(&mut reader).await?.or_else(|| Collection::of(value));
    let Some(kind) = piece.as_ref().map(|it| it.kind) else { return Ok(None) };
    let held = match read_back(bucket, key, kind).await {
        Err(error) if matches!(error.reason(), Some(Reason::Inapplicable { .. })) => return Ok(None),
        held => held?,
    };
    while let Some(Collection { words, .. }) = piece {
        start.add(kind, &words[..words.len().min((held.entries - start.entries) as usize * kind.width())]);
        in_backup += (words.len() / kind.width()) as u64;
        piece = next_piece(&mut reader).await?;
    }
    Ok((held.entries > 0).then_some(Held { kind, entries: held.entries, in_backup, is_start: start == held }))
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
pub(super) struct Digest {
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

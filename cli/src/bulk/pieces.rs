//! Pieces: how a collection that is too large for one value is written, some entries at a time.
//!
//! **Promise.** The pieces may be written again, starting from any piece. No entry of a list is doubled or left out
//! silently.
//!
//! **Rules.**
//! - All are written at `linearizable`, so each sees those before, and a retry is applied once.
//! - *Upon the first piece*: put it, which replaces the key and sets its expiry.
//! - *Upon a later piece of a list*: read the length, and push only the entries that are missing.
//! - *Upon a command that would rewrite too many pages*: halve it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_client::{Bucket, Error, Inapplicable, Operation, Reason, Subject, Verb};
use quorate_protocol::api::collection::query::{Answer, Query, Step};
use quorate_protocol::api::collection::{Collection, Command, ENTRY_BYTES, Kind, Outline};
use quorate_protocol::api::validate::check_body;
use quorate_protocol::limits::COMMAND_ENTRIES_MAX;
use quorate_protocol::{Body, Level, Outcome};
use serde::{Deserialize, Serialize};

use super::put::{Failed, Putter, Retries, has_expired};

/// Most bytes of a piece with several entries.
const PIECE_BYTES: usize = 256 << 10;

/// A margin for clock skew. A collection that expires within this time may already have expired on a node, and the next
/// piece creates the collection again.
const CLOCK_MARGIN: Duration = Duration::from_mins(1);

/// The failure of a piece whose list does not have the length that the earlier pieces add up to.
pub(super) const MISPLACED: Reason = Reason::Inapplicable { why: Inapplicable::NoSuchIndex };

/// Where the last value of a record lies in its collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Piece {
    /// The number of the collection's entries before this piece.
    pub(crate) offset: u64,
    /// The number of entries in the whole collection.
    pub(crate) total: u64,
}

/// The kind of the collection that a value stands for, if one put cannot write that.
pub(crate) fn large_kind(body: &Body) -> Option<Kind> {
    Outline::of(body).map(|it| it.kind).or_else(|| Kind::of(body.media_type()).filter(|_| check_body(body).is_err()))
}

/// Cuts entries into pieces that one command can carry.
pub(crate) fn split(kind: Kind, mut words: &[Bytes]) -> impl Iterator<Item = Collection> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = words.chunks(kind.width()).take(COMMAND_ENTRIES_MAX).take_while(|entry| {
            bytes += ENTRY_BYTES + entry.iter().map(Bytes::len).sum::<usize>();
            bytes <= PIECE_BYTES
        });
        let piece = words.split_off(..fitting.count().max(1) * kind.width())?;
        Some(Collection { kind, words: piece.to_vec() })
    })
}

fn at(bucket: &Bucket, level: Level) -> Bucket {
    bucket.clone().at_level(level)
}

impl Putter {
    /// Writes the piece that follows `offset` entries. At offset 0 the piece may be any value, which goes `beside` the
    /// key's other values or replaces them.
    pub(crate) async fn store_piece(
        &self,
        bucket: &Bucket,
        (key, body, beside): (&[u8], &Body, bool),
        offset: u64,
    ) -> Result<Retries, Failed> {
        let mut retries = Retries::default();
        if offset == 0 {
            // One entry may be longer than a value.
            let first = if large_kind(body).is_none() { body } else { &Body::Tombstone };
            let bucket = at(bucket, if beside { Level::Quorum } else { Level::Linearizable });
            retries = self.put(&bucket, (key, first, beside), Instant::now(), None).await?;
            if first.value().is_some() {
                return Ok(retries);
            }
        }
        Ok(Retries(retries.0 + self.append(bucket, key, body, offset, false).await?.0))
    }

    /// Adds a piece to a collection of `offset` entries. If the collection `is_in_use`, the entries that clients have
    /// written stay.
    pub(crate) async fn append(
        &self,
        bucket: &Bucket,
        key: &[u8],
        body: &Body,
        offset: u64,
        is_in_use: bool,
    ) -> Result<Retries, Failed> {
        let bucket = &at(bucket, Level::Linearizable);
        let piece = Collection::of(body).expect("a piece is a collection");
        let added = self.add_entries(bucket, key, piece, offset, is_in_use).await;
        if body.expires_ms().is_some()
            && ((offset == 0 && !is_in_use) || has_expired(body, bucket.now() + CLOCK_MARGIN))
        {
            self.write(bucket.edit(key, Command::Expire(body.expires_ms())), Instant::now(), None).await?;
        }
        if has_expired(body, bucket.now()) { Ok(Retries::default()) } else { added }
    }

    async fn add_entries(
        &self,
        bucket: &Bucket,
        key: &[u8],
        Collection { kind, words }: Collection,
        offset: u64,
        is_in_use: bool,
    ) -> Result<Retries, Failed> {
        let checks_length = kind == Kind::List && !is_in_use;
        let mut length = if checks_length { self.length(bucket, key).await? } else { offset };
        let there = length.checked_sub(offset).ok_or_else(|| misplaced(key, Outcome::NotApplied))?;
        let (mut left, mut retries) = (words.get(there as usize..).unwrap_or_default(), Retries::default());
        let mut count_max = COMMAND_ENTRIES_MAX;
        while let Some(Collection { mut words, .. }) = split(kind, left).next() {
            words.truncate(count_max * kind.width());
            let count = words.len() / kind.width();
            let mut command = Command::adding(Collection { kind, words });
            if let Command::Put { only, .. } = &mut command {
                only.if_present = is_in_use.then_some(false);
            }
            let full = Reason::Inapplicable { why: Inapplicable::CollectionFull };
            let (written, again) = match self.write(bucket.edit(key, command), Instant::now(), None).await {
                Err(failed) if count > 1 && failed.error.reason() == Some(&full) => {
                    count_max = count / 2;
                    continue;
                }
                written => written?,
            };
            (left, length, retries.0) = (&left[count * kind.width()..], length + count as u64, retries.0 + again.0);
            if checks_length && written.result().is_some_and(|found| *found != length.to_string()) {
                return Err(misplaced(key, Outcome::Unknown));
            }
        }
        Ok(retries)
    }

    async fn length(&self, bucket: &Bucket, key: &[u8]) -> Result<u64, Failed> {
        let ask = |_| bucket.query(key, vec![Step::Query(Query::all(Kind::List).counting())]).into_future();
        let (answered, _) = self.repeat(ask, Instant::now(), None).await?;
        Ok(if let [Ok(Answer::Found(found))] = &answered.answers[..] { found.len } else { 0 })
    }
}

fn misplaced(key: &[u8], outcome: Outcome) -> Failed {
    let subject = Subject::Key(Bytes::copy_from_slice(key));
    let operation =
        Operation { verb: Verb::Edit, subject, bucket: None, level: None, op: None, was_sent_before: false };
    let error = Error::Invalid { operation: operation.into(), reason: MISPLACED.into() };
    Failed { outcome, error, began: Instant::now() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_is_limited_in_entries_and_bytes_but_has_at_least_one() {
        let counts = |kind, count, bytes| {
            Vec::from_iter(split(kind, &vec![Bytes::from(vec![0; bytes]); count]).map(|it| it.entries().len()))
        };
        assert_eq!(counts(Kind::Hash, 4_002, 1), [1_000, 1_000, 1]);
        assert_eq!(counts(Kind::List, 5, PIECE_BYTES / 3), [2, 2, 1]);
        assert_eq!(counts(Kind::Set, 2, 2 * PIECE_BYTES), [1, 1]);
        assert!(counts(Kind::Set, 0, 1).is_empty());
    }
}

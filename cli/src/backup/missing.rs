//! Undo of a delete: restores the keys that have no value, while clients go on writing.
//!
//! **Promise.** No write of a client is lost: a key is restored by a compare-and-set that expects no value. The
//! further pieces of a large collection replace no entry.

use std::pin::pin;

use futures::TryStreamExt;
use futures::stream::try_unfold;
use quorate_backup::Archive;
use quorate_backup::layers::{Entry, Reader};
use quorate_client::{Bucket, Error, Expect, KeyText};
use quorate_protocol::{Body, Level};

use super::collections;
use super::restore::{Mode, PATIENCE};
use crate::bulk::put::{Putter, has_expired};
use crate::error::CliError;
use crate::output::progress::Display;
use crate::output::{Count, note};

/// Keys that are restored at a time.
const AT_ONCE: usize = 64;

/// Keys that a dry run names.
const NAMED_MAX: u64 = 20;

/// Restores the missing ones of the `keys` records that `pick` returns, and counts them.
pub(super) async fn restore(
    putter: &Putter,
    (reader, keys): (Reader, u64),
    pick: &dyn Fn(Entry) -> Option<Entry>,
    mode: Mode,
) -> Result<u64, CliError> {
    let archive = &reader.archive.clone();
    let entries = try_unfold(reader, |mut reader| async move {
        Ok::<_, CliError>(reader.find_map(pick).await?.map(|entry| (entry, reader)))
    });
    let one =
        |entry: Entry| async move { Ok(restore_one(archive, putter, &entry, mode).await?.then_some(entry.name.2)) };
    let mut all = pin!(entries.map_ok(one).try_buffer_unordered(AT_ONCE));
    let (mut display, mut done, mut restored) = (Display::new("keys", Some(keys)), 0, 0);
    while let Some(key) = all.try_next().await? {
        (done, restored) = (done + 1, restored + u64::from(key.is_some()));
        if let Some(key) = key.filter(|_| mode.dry_run && restored <= NAMED_MAX) {
            display.note(format_args!("missing: {}", KeyText(&key)));
        }
        display.at(done, "");
    }
    display.end();
    if done > restored {
        note(format_args!("left alone, with a value or expired: {}", Count(done - restored, "key")));
    }
    Ok(restored)
}

async fn restore_one(archive: &Archive, putter: &Putter, entry: &Entry, mode: Mode) -> Result<bool, CliError> {
    let (bucket, key) = (putter.client.bucket(&putter.bucket).deadline(PATIENCE), &entry.name.2);
    let (bucket, now) = (bucket.at(putter.level.unwrap_or(Level::Quorum.into())), putter.client.now());
    let mut values = entry.values.iter().filter(|value| !has_expired(value, now)).cloned();
    let read = bucket.get(key).await?;
    let (Some(first), mut held) = (values.next(), 0) else { return Ok(false) };
    let is_large = collections::is_large(&first);
    if !read.siblings().is_empty() {
        let start = if is_large { collections::held_start(archive, &bucket, key, &first).await? } else { None };
        let Some((entries, true)) = start else { return Ok(false) };
        if !mode.again {
            note(format_args!(
                "warning: {} has only its first {entries} entries. If a restore was interrupted, --again adds the rest",
                KeyText(key)
            ));
            return Ok(false);
        }
        held = entries;
    }
    if mode.dry_run {
        return Ok(true);
    }
    if entry.values.iter().any(collections::is_large) {
        let is_created = if is_large {
            collections::fill(archive, putter, (key, &first), held).await?
        } else {
            create(&bucket, key, first).await?
        };
        for sibling in values.filter(|_| is_created) {
            collections::write(archive, putter, (key, &sibling), true).await?;
        }
        return Ok(is_created);
    }
    // A bucket that takes only linearizable writes has no siblings: it gets the newest.
    let only = if putter.level == Some(Level::Linearizable.into()) { values.by_ref().last() } else { None };
    let is_created = create(&bucket, key, only.unwrap_or(first)).await?;
    for sibling in values.filter(|_| is_created) {
        bucket.write(key, sibling).context(read.context()).await?;
    }
    Ok(is_created)
}

/// Writes a value unless the key has one.
pub(super) async fn create(bucket: &Bucket, key: &[u8], value: Body) -> Result<bool, Error> {
    Ok(bucket.cas(key).expect(Expect::Absent).write(value).await?.is_applied())
}

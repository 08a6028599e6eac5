//! Undo of a delete: restores the keys that have no value, while clients go on writing.
//!
//! **Promise.** No write of a client is lost: a key is restored by a compare-and-set that expects no value. The
//! further pieces of a large collection replace no entry.

use std::pin::pin;

use futures::TryStreamExt;
use futures::stream::try_unfold;
use quorate_backup::Archive;
use quorate_backup::layers::{Entry, Reader};
use quorate_client::{Bucket, Error, Expect, KeyText, Kind};
use quorate_protocol::{Body, Level};

use super::BackupError;
use super::collections::{self, Held};
use super::restore::{Mode, PATIENCE};
use crate::bulk::put::{Putter, has_expired};
use crate::error::CliError;
use crate::output::progress::Display;
use crate::output::{Count, note};

/// Keys that are restored at a time.
const AT_ONCE: usize = 64;

/// Keys that a dry run names.
const NAMED_MAX: u64 = 20;

#[derive(Clone, Copy)]
pub(super) struct Undo {
    pub(super) mode: Mode,
    pub(super) backup: u32,
    /// The operator has named each key.
    pub(super) is_named: bool,
}

/// The outcome of the restore for one key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Done {
    Restored,
    Kept,
    /// The key is kept, though its value may be the remainder of an interrupted restore.
    Shorter,
}

/// Restores the records that `pick` returns, `keys` in all, where the key has no value. Returns how many were restored.
pub(super) async fn restore(
    putter: &Putter,
    (reader, keys): (Reader, u64),
    pick: &dyn Fn(Entry) -> Option<Entry>,
    undo @ Undo { mode, .. }: Undo,
) -> Result<u64, CliError> {
    let archive = &reader.archive.clone();
    let entries = try_unfold(reader, |mut reader| async move {
        Ok::<_, CliError>(reader.find_map(pick).await?.map(|entry| (entry, reader)))
    });
    let one = |entry: Entry| async move { Ok((restore_one(archive, putter, &entry, undo).await?, entry.name.2)) };
    let mut all = pin!(entries.map_ok(one).try_buffer_unordered(AT_ONCE));
    let (mut display, mut seen, mut restored, mut shorter) = (Display::new("keys", Some(keys)), 0, 0, 0);
    while let Some((done, key)) = all.try_next().await? {
        seen += 1;
        restored += u64::from(done == Done::Restored);
        shorter += u64::from(done == Done::Shorter);
        if done == Done::Restored && mode.dry_run && restored <= NAMED_MAX {
            display.note(format_args!("missing: {}", KeyText(&key)));
        }
        display.at(seen, "");
    }
    display.end();
    if mode.dry_run && restored > NAMED_MAX {
        note(format_args!("and {} more", restored - NAMED_MAX));
    }
    if seen > restored {
        note(format_args!("left alone, with a value or expired: {}", Count(seen - restored, "key")));
    }
    if restored + shorter == 0 {
        note("no key of this backup is missing; --at or --backup chooses an earlier one");
    }
    if mode.again && shorter > 0 { Err(BackupError::Shorter(shorter).into()) } else { Ok(restored) }
}

impl Undo {
    /// Returns how many of the backup's entries to skip in a collection that exists, or why the collection is left
    /// alone.
    fn resume_at(self, key: &[u8], &Held { kind, entries, in_backup, is_start }: &Held) -> Result<u64, Done> {
        let (backup, is_shorter) = (self.backup, entries < in_backup);
        let found = format!("{} has {entries} entries, and {in_backup} in the backup", KeyText(key));
        let may_merge = self.is_named && kind != Kind::List;
        if self.mode.again && if is_start { is_shorter } else { may_merge } {
            note(format_args!("{found}: --again adds those that it lacks"));
            return Ok(if is_start { entries } else { 0 });
        }
        let advice = match kind {
            _ if !is_shorter => return Err(Done::Kept),
            _ if is_start => "--again adds the rest",
            Kind::List => "--into NAME restores the whole list beside it, since clients have changed it",
            _ => "--again adds the rest if --key names it, since clients have changed it",
        };
        note(format_args!("warning: {found}. If a restore of it was interrupted, --backup {backup} {advice}"));
        Err(Done::Shorter)
    }
}

async fn restore_one(archive: &Archive, putter: &Putter, entry: &Entry, undo: Undo) -> Result<Done, CliError> {
    let (bucket, key) = (putter.client.bucket(&putter.bucket).deadline(PATIENCE), &entry.name.2);
    let (bucket, now) = (bucket.at_level(putter.level.unwrap_or(Level::Quorum)), putter.client.now());
    let mut values = entry.values.iter().filter(|value| !has_expired(value, now)).cloned();
    let read = bucket.get(key).await?;
    let (Some(first), mut skipped) = (values.next(), None) else { return Ok(Done::Kept) };
    let (is_large, has_large) = (collections::is_large(&first), entry.values.iter().any(collections::is_large));
    if !read.siblings().is_empty() {
        let held = if is_large { collections::held(archive, &bucket, key, &first).await? } else { None };
        match held.map_or(Err(Done::Kept), |held| undo.resume_at(key, &held)) {
            Ok(entries) => skipped = Some(entries),
            Err(done) => return Ok(done),
        }
    }
    if undo.mode.dry_run {
        return Ok(Done::Restored);
    }
    let is_created = if is_large {
        let (shown, backup) = (KeyText(key), undo.backup);
        note(format_args!("{shown} comes back in pieces: after an interruption, go on with --backup {backup} --again"));
        collections::fill(archive, putter, (key, &first), skipped).await?
    } else {
        // A bucket that takes only linearizable writes has no siblings, so it gets the newest value.
        let takes_one = !has_large && putter.level == Some(Level::Linearizable);
        let only = if takes_one { values.by_ref().last() } else { None };
        create(&bucket, key, only.unwrap_or(first)).await?
    };
    // A collection that clients have changed gets only its entries.
    for sibling in values.filter(|_| is_created && skipped != Some(0)) {
        if has_large {
            collections::write(archive, putter, (key, &sibling), true).await?;
        } else {
            bucket.write(key, sibling).context(read.context()).await?;
        }
    }
    Ok(if is_created { Done::Restored } else { Done::Kept })
}

/// Writes a value unless the key has one.
pub(super) async fn create(bucket: &Bucket, key: &[u8], value: Body) -> Result<bool, Error> {
    Ok(bucket.cas(key).expect(Expect::Absent).write(value).await?.is_applied())
}

//! The check before `restore --again`: the target holds only what an interrupted restore can have left.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use futures::stream::try_unfold;
use quorate_backup::Archive;
use quorate_backup::layers::{Entry, Reader};
use quorate_client::{Bucket, Client, KeyText, Sibling};
use quorate_protocol::admission::users::{Access, UserName};
use quorate_protocol::transaction::receipt::is_receipt;
use quorate_protocol::{BucketProperties, Level};

use super::restore::PATIENCE;
use super::{BackupError, collections};
use crate::error::CliError;
use crate::output::Count;

/// Keys that are compared at a time.
const AT_ONCE: usize = 64;

/// Fails if a key with the prefix has a value that none of the picked records has.
pub(super) async fn check_keys(
    client: &Client,
    reader: Reader,
    pick: &dyn Fn(Entry) -> Option<Entry>,
    (targets, prefix): (&[BucketProperties], &str),
) -> Result<(), CliError> {
    let open = |it: &BucketProperties| client.bucket(it.name.as_str()).at_level(Level::Quorum).deadline(PATIENCE);
    let buckets = &BTreeMap::from_iter(targets.iter().map(|it| (it.id, (&it.name, open(it)))));
    let archive = &reader.archive.clone();
    let entries = try_unfold(reader, |mut reader| async move {
        Ok::<_, CliError>(reader.find_map(pick).await?.map(|entry| (entry, reader)))
    });
    let count_if_held = |entry: Entry| async move {
        let Some((name, bucket)) = buckets.get(&entry.name.0).filter(|_| !is_receipt(&entry.name.2)) else {
            return Ok(0);
        };
        let read = bucket.get(&entry.name.2).await?;
        if is_part_of(read.siblings(), &entry, archive, bucket).await? {
            return Ok(u64::from(!read.siblings().is_empty()));
        }
        Err(BackupError::Changed(format!("key {} of bucket {name}", KeyText(&entry.name.2))).into())
    };
    let counts = entries.map_ok(count_if_held).try_buffer_unordered(AT_ONCE);
    let restored = counts.try_fold(0, |sum, count| async move { Ok(sum + count) }).await?;
    // Counted last, so that a key that expires meanwhile is not taken for a new one.
    let mut held = 0;
    for (_, bucket) in buckets.values() {
        held += bucket.keys().prefix(prefix).count().await?;
    }
    if held > restored {
        return Err(BackupError::Changed(format!("{} that the backup lacks", Count(held - restored, "key"))).into());
    }
    Ok(())
}

async fn is_part_of(held: &[Sibling], entry: &Entry, archive: &Archive, bucket: &Bucket) -> Result<bool, CliError> {
    let others = held.iter().filter(|it| !entry.values.contains(&it.body())).count();
    let large = entry.values.iter().filter(|value| collections::is_large(value));
    if (1..=large.clone().count()).contains(&others) {
        for value in large {
            if collections::held(archive, bucket, &entry.name.2, value).await?.is_some_and(|it| it.is_start) {
                return Ok(true);
            }
        }
    }
    Ok(others == 0)
}

/// Fails if the restore would undo a change of a user or a quota.
pub(super) fn check_access(now: &Access, saved: &Access) -> Result<(), BackupError> {
    for (name, user) in saved.users.iter().filter(|(name, _)| **name != UserName::admin()) {
        if now.users.get(name).is_some_and(|it| it != user) || now.revoked.get(name) > saved.revoked.get(name) {
            return Err(BackupError::Changed(format!("user {name}")));
        }
    }
    match saved.quotas.iter().find(|(bucket, quota)| now.quotas.get(*bucket).is_some_and(|it| it != *quota)) {
        Some((bucket, _)) => Err(BackupError::Changed(format!("the quota of bucket {bucket}"))),
        None => Ok(()),
    }
}

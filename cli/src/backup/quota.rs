//! The size quota of a bucket, checked before `restore --replace` deletes keys that it could not put back.

use futures::TryStreamExt;
use quorate_backup::collections::referred;
use quorate_backup::layers::{Entry, Reader};
use quorate_client::Client;
use quorate_protocol::admission::quota::{Quota, Usage};
use quorate_protocol::transaction::receipt::is_receipt;
use quorate_protocol::{Body, BucketProperties, Level};

use super::{BackupError, scan};
use crate::bulk::put::has_expired;
use crate::error::CliError;

/// The records of a backup that a restore writes, and the keys of the cluster that the restore deletes first.
pub(super) struct Replacement<'a> {
    pub(super) backup: Reader,
    pub(super) pick: &'a dyn Fn(Entry) -> Option<Entry>,
    pub(super) deletes: &'a dyn Fn(&[u8]) -> bool,
}

/// Fails if the bucket would exceed its quota after the replacement. Reads the bucket, if its size is limited.
pub(super) async fn check(
    client: &Client,
    bucket: &BucketProperties,
    quota: &Quota,
    Replacement { mut backup, pick, deletes }: Replacement<'_>,
) -> Result<(), CliError> {
    if !quota.limits_size() {
        return Ok(());
    }
    let mut after = Usage::default();
    while let Some(entry) = backup.find_map(pick).await? {
        if !is_receipt(&entry.name.2) {
            after = after.and(usage(&entry, client));
        }
    }
    let mut present = scan::all(client, std::slice::from_ref(bucket), b"", Level::Quorum);
    while let Some(entry) = present.try_next().await? {
        if !deletes(&entry.name.2) {
            after = after.and(usage(&entry, client));
        }
    }
    for (limit, needed, unit) in [(quota.keys, after.keys, "keys"), (quota.bytes, after.bytes, "bytes")] {
        if let Some(limit) = limit.filter(|limit| needed > limit.get()) {
            return Err(BackupError::OverQuota { bucket: bucket.name.clone(), needed, limit, unit }.into());
        }
    }
    Ok(())
}

/// What one key counts toward a quota. A large collection of a backup counts with its compressed size.
fn usage(entry: &Entry, client: &Client) -> Usage {
    let bytes =
        |body: &Body| referred(body).map_or(body.value().map_or(0, |value| value.len() as u64), |pages| pages.bytes());
    let live = entry.values.iter().filter(|body| !has_expired(body, client.now()));
    let values = live.map(bytes).reduce(u64::saturating_add);
    values.map_or_else(Usage::default, |bytes| Usage { keys: 1, bytes: bytes + entry.name.2.len() as u64 })
}

//! Putting a backup into a new cluster.
//!
//! 1. Check the backup, and that the cluster is another one, and empty.
//! 2. Raise its ring epoch above that of the old one, so that fencing tokens keep growing.
//! 3. Make the buckets, write all values, and read them back.
//! 4. Only then add quotas and users: no application gets in before.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::join_all;
use quorate_client::{Client, Sibling};
use quorate_protocol::admission::users::{AccessChange, UserName};
use quorate_protocol::api::validate::check_body;
use quorate_protocol::limits::SIBLINGS_MAX;
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{Body, BucketId, BucketProperties, Level};
use quorate_ring::RingEpoch;
use quorate_rpc::proof::PeerKey;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::archive::{Archive, Manifest};
use super::layers::{self, Entry, Reader, Sum};
use super::{BackupError, scan};
use crate::args::globals::{Globals, connect, operator};
use crate::bulk::Record;
use crate::bulk::put::Putter;
use crate::error::CliError;
use crate::membership::layout;
use crate::membership::layout::newest;
use crate::output::progress::Display;

/// A restored cluster begins at so many ring epochs for each second since 1970. That is above those of the old cluster,
/// and of any that was restored earlier, whatever they did after the backup. A recovery skips up to 69 minutes of them.
const EPOCHS_PER_SECOND: u64 = 1 << 20;

/// A batch ends with so many records, or bytes of values; so many are written at a time.
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: usize = 4 << 20;
const BATCHES_MAX: usize = 4;

/// For how long a write that fails is tried again.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) async fn run(
    archive: &Archive,
    manifest: &Manifest,
    (again, key): (bool, Option<PeerKey>),
    globals: &Globals,
) -> Result<(), CliError> {
    let (manager, client) = (operator(globals).await?, connect(globals, None).await?);
    let (_, mut layout) = newest(&manager).await?;
    check_cluster(&client, &layout, manifest, again).await?;
    layers::verify(archive, manifest).await?;
    let change = async |change: LayoutChange| layout::change(&manager, key.as_ref(), |_| Ok(change.clone())).await;
    let now_s = client.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let floor = RingEpoch(now_s.max(manifest.epoch.0 / EPOCHS_PER_SECOND + 2) * EPOCHS_PER_SECOND);
    for _ in 0..2 {
        layout = change(LayoutChange::RaiseEpoch(floor)).await?;
    }
    // A smaller cluster keeps as many copies as it can.
    let nodes = u8::try_from(layout.ring().members.len()).unwrap_or(u8::MAX);
    let fitted =
        |bucket: &BucketProperties| BucketProperties { replicas: bucket.replicas.min(nodes), ..bucket.clone() };
    for bucket in &manifest.buckets {
        let open = BucketProperties { blind_writes: true, siblings_max: SIBLINGS_MAX, ..fitted(bucket) };
        let is_there = layout.buckets().contains_key(&bucket.id);
        change(if is_there { LayoutChange::SetBucket(open) } else { LayoutChange::CreateBucket(open) }).await?;
    }
    client.refresh().await;
    let (written, left_out) = write(&client, Reader::new(archive, &manifest.layers), manifest, again).await?;
    let (mut found, mut scanned) = (Sum::default(), scan::all(&client, &manifest.buckets, Level::Quorum));
    while let Some(entry) = scanned.try_next().await? {
        found.add(&lasting(entry));
    }
    if found != written {
        return Err(BackupError::Differs.into());
    }
    for bucket in &manifest.buckets {
        change(LayoutChange::SetBucket(fitted(bucket))).await?;
    }
    for access in access_changes(manifest) {
        change(LayoutChange::Access(access)).await?;
    }
    if left_out.is_empty() { Ok(()) } else { Err(BackupError::LeftOut(left_out.join(", ")).into()) }
}

async fn check_cluster(client: &Client, layout: &Layout, manifest: &Manifest, again: bool) -> Result<(), CliError> {
    if layout.access().users.is_empty() {
        return Err(BackupError::NoAdmin.into());
    }
    if client.topology().cluster == manifest.cluster {
        return Err(BackupError::SameCluster(manifest.cluster.clone()).into());
    }
    for bucket in layout.buckets().values().filter(|_| !again) {
        if client.bucket(bucket.name.as_str()).keys().level(Level::Quorum).limit(1).count().await? > 0 {
            return Err(BackupError::NotEmpty(bucket.name.to_string()).into());
        }
    }
    Ok(())
}

/// Writes all records. Returns the sum of the values that do not expire, and the keys of collections that are too
/// large.
async fn write(
    client: &Client,
    mut reader: Reader,
    manifest: &Manifest,
    again: bool,
) -> Result<(Sum, Vec<String>), CliError> {
    let putter = |bucket: &BucketProperties| {
        let level = Some(if bucket.write_mode == WriteMode::LinOnly { Level::Linearizable } else { Level::Quorum });
        let (client, name) = (client.clone(), Arc::from(bucket.name.as_str()));
        (bucket.id, Putter { client, bucket: name, level, give_up_after: PATIENCE, stop: CancellationToken::new() })
    };
    let putters: BTreeMap<BucketId, Putter> = manifest.buckets.iter().map(putter).collect();
    let (mut sum, mut batches, mut count, mut left_out) = (Sum::default(), JoinSet::new(), 0, Vec::new());
    let (mut display, mut next) = (Display::new("keys restored", Some(manifest.sum.keys)), reader.next().await?);
    while let Some(bucket) = next.as_ref().map(|entry| entry.name.0) {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while let Some(mut entry) =
            next.take_if(|it| it.name.0 == bucket && records.len() < BATCH_RECORDS && bytes < BATCH_BYTES)
        {
            next = reader.next().await?;
            // Both sides of a partition have filled it.
            if entry.values.extract_if(.., |value| check_body(value).is_err()).count() > 0 {
                left_out.push(format!("{}/{}", putters[&bucket].bucket, entry.name.2.escape_ascii()));
                if entry.values.is_empty() {
                    continue;
                }
            }
            sum.add(&lasting(entry.clone()));
            bytes += entry.values.iter().filter_map(Body::value).map(Bytes::len).sum::<usize>();
            records.push(Record { bucket: None, key: entry.name.2, values: entry.values });
        }
        count += records.len() as u64;
        let putter = putters[&bucket].clone();
        batches.spawn(async move {
            let records = if again { still_to_write(&putter, records).await } else { records };
            putter.store_all(&records).await.into_iter().find_map(Result::err)
        });
        while batches.len() >= if next.is_some() { BATCHES_MAX } else { 1 } {
            if let Some(failed) = batches.join_next().await.expect("there is one").expect("writing does not panic") {
                return Err(CliError::new(failed.exit(), failed.error));
            }
        }
        display.at(count, "");
    }
    display.end();
    Ok((sum, left_out))
}

/// Leaves out the records that an earlier restore has written, and deletes what it has left of the others: a put that
/// is retried replaces nothing, so the old value would stay as a sibling. Reading back finds what has failed here.
async fn still_to_write(putter: &Putter, records: Vec<Record>) -> Vec<Record> {
    let bucket = &putter.client.bucket(&putter.bucket).level(putter.level.unwrap_or(Level::Quorum));
    let look = |record: Record| async move {
        if let Ok(read) = bucket.get(&record.key).deadline(PATIENCE).await
            && !read.siblings().is_empty()
        {
            if read.siblings().iter().map(Sibling::body).eq(record.values.iter().cloned()) {
                return None;
            }
            if putter.level != Some(Level::Linearizable) {
                let _read_back = bucket.delete(&record.key).context(read.context()).deadline(PATIENCE).await;
            }
        }
        Some(record)
    };
    join_all(records.into_iter().map(look)).await.into_iter().flatten().collect()
}

/// Without the values that expire: they may do so at any moment.
fn lasting(mut entry: Entry) -> Entry {
    entry.values.retain(|value| value.expires_ms().is_none());
    entry
}

/// What makes the quotas and users of a backup. The user `admin` keeps the password of the new cluster.
fn access_changes(Manifest { access, .. }: &Manifest) -> Vec<AccessChange> {
    let quotas = access.quotas.iter().map(|(bucket, quota)| AccessChange::SetQuota(bucket.clone(), *quota));
    let mut changes: Vec<AccessChange> = quotas.collect();
    let is_restored = |name: &UserName| *name != UserName::admin();
    for (name, at_s) in access.revoked.iter().filter(|(name, _)| is_restored(name)) {
        changes.extend([
            AccessChange::SetUser(name.clone(), Default::default()),
            AccessChange::RemoveUser(name.clone(), *at_s),
        ]);
    }
    let users = access.users.iter().filter(|(name, _)| is_restored(name));
    changes.extend(users.map(|(name, user)| AccessChange::SetUser(name.clone(), user.clone())));
    // The last one: it may end the login of whoever restores.
    changes.extend(access.revoked.get(&UserName::admin()).map(|at_s| AccessChange::Revoke(UserName::admin(), *at_s)));
    changes
}

//! Putting a backup into a new cluster.
//!
//! 1. Check the backup, and that the cluster is another one, and empty.
//! 2. Raise its ring epoch above that of the old one, so that fencing tokens keep growing.
//! 3. Make the buckets, write all values, and read them back.
//! 4. Only then add quotas and users: no application gets in before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use clap::Args;
use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use quorate_backup::layers::{Entry, Reader, Sum};
use quorate_backup::{Archive, Manifest};
use quorate_client::{Bucket, Client, Error, Expect, Sibling};
use quorate_protocol::admission::users::{Access, AccessChange, UserName};
use quorate_protocol::limits::SIBLINGS_MAX;
use quorate_protocol::membership::layout::{BucketSpec, Layout, LayoutChange};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{Body, BucketId, BucketProperties, Level};
use quorate_ring::{Copies, RingEpoch};
use quorate_rpc::proof::PeerKey;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::audit::Audit;
use super::{BackupError, collections, resume, scan};
use crate::args::globals::{Globals, connect, operator};
use crate::bulk::Record;
use crate::bulk::put::{Putter, has_expired};
use crate::error::{CliError, exit_of};
use crate::membership::layout;
use crate::membership::layout::newest;
use crate::output::note;
use crate::output::progress::Display;

/// A restored cluster begins at so many ring epochs for each second since 1970. That is above those of the old cluster,
/// and of any that was restored earlier, whatever they did after the backup. A recovery skips up to 69 minutes of them.
const EPOCHS_PER_SECOND: u64 = 1 << 20;

/// A batch ends with so many records, or bytes of values; so many are written at a time.
pub(super) const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: usize = 4 << 20;
const BATCHES_MAX: usize = 4;

/// For how long a write that fails is tried again.
pub(super) const PATIENCE: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Mode {
    /// Go on with a restore that was interrupted. Without --only-missing or --key, the target may hold nothing else.
    #[arg(long)]
    pub(super) again: bool,
    /// With --again: replace the values that differ, even newer ones. Not for --key or --only-missing.
    #[arg(long, requires = "again")]
    pub(super) overwrite: bool,
    /// Check the backup and the target, say what would be deleted or come back, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// A summary of the values that a restore has written.
#[derive(Default)]
pub(super) struct Written {
    /// The checksum of the values that do not expire.
    sum: Sum,
    /// The keys with large collections. They are not in the sum, and were read back already.
    large: BTreeSet<(BucketId, Bytes)>,
}

pub(super) async fn run(
    archive: &Archive,
    manifest: &Manifest,
    (Mode { again, overwrite, dry_run }, key): (Mode, Option<PeerKey>),
    audit: &Audit,
    globals: &Globals,
) -> Result<(), CliError> {
    let (manager, client) = (operator(globals).await?, connect(globals, None).await?);
    let (_, mut layout) = newest(&manager).await?;
    check_cluster(&client, &layout, manifest, again).await?;
    let buckets = manifest.buckets.iter().map(|bucket| fitted(manifest.regions.spec(bucket), &layout));
    let buckets = buckets.collect::<Result<Vec<_>, _>>()?;
    super::verify(archive, manifest).await?;
    let access = manifest.whole_access();
    if again && !overwrite {
        let begun = Vec::from_iter(manifest.buckets.iter().filter_map(|it| layout.buckets().get(&it.id)).cloned());
        resume::check_access(layout.access(), &access)?;
        resume::check_keys(&client, Reader::new(archive, &manifest.layers), &Some, (&begun, "")).await?;
    }
    if dry_run {
        return Ok(());
    }
    audit.begin(&client).await;
    let change = async |change: LayoutChange| layout::change(&manager, key.as_ref(), |_| Ok(change.clone())).await;
    let now_s = client.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let floor = RingEpoch(now_s.max(manifest.epoch.0 / EPOCHS_PER_SECOND + 2) * EPOCHS_PER_SECOND);
    for _ in 0..2 {
        layout = change(LayoutChange::RaiseEpoch(floor)).await?;
    }
    let mut opened = Vec::new();
    for mut open in buckets.clone() {
        (open.properties.blind_writes, open.properties.siblings_max) = (true, SIBLINGS_MAX);
        opened.push(open.properties.clone());
        let is_new = !layout.buckets().contains_key(&open.properties.id);
        change(open.change(&layout, is_new)).await?;
    }
    client.refresh().await;
    let source = (Reader::new(archive, &manifest.layers), manifest.sum.keys);
    let written = write(&client, source, Some, &opened, again).await?;
    read_back(&client, &opened, b"", written).await?;
    for feed in manifest.feeds.iter().map(|(bucket, keep_ms)| crate::membership::bucket::feed_change(bucket, *keep_ms))
    {
        change(feed).await?;
    }
    for (bucket, saved) in buckets.into_iter().zip(&manifest.buckets) {
        let wanted = wanted_copies(saved, &layout);
        let restored = change(LayoutChange::SetBucket(bucket.properties)).await?;
        layout::change_if_needed(&manager, key.as_ref(), restored, wanted).await?;
    }
    for access in access_changes(&access) {
        change(LayoutChange::Access(access)).await?;
    }
    Ok(())
}

/// Returns the layout change by which a restored bucket wants the copies of the backup, or those that it wanted in the
/// cluster `before`, if these are more.
fn wanted_copies(saved: &BucketProperties, before: &Layout) -> LayoutChange {
    let known = before.buckets().get(&saved.id).map_or(0, |known| before.wanted_copies(known));
    LayoutChange::WantCopies { bucket: saved.name.clone(), copies: saved.replicas.max(known) }
}

async fn check_cluster(client: &Client, layout: &Layout, manifest: &Manifest, again: bool) -> Result<(), CliError> {
    if layout.access().users.is_empty() {
        return Err(BackupError::NoAdmin.into());
    }
    if client.topology().cluster == manifest.cluster {
        return Err(BackupError::SameCluster(manifest.cluster.clone()).into());
    }
    for bucket in layout.buckets().values().filter(|_| !again) {
        if client.bucket(bucket.name.as_str()).keys().at_level(Level::Quorum).limit(1).count().await? > 0 {
            return Err(BackupError::NotEmpty(bucket.name.to_string()).into());
        }
    }
    Ok(())
}

/// Adapts a bucket's settings to this cluster. A smaller cluster keeps as many copies as it can, and no bucket that
/// exists loses a copy. Copies by region move elsewhere only if the cluster already has the bucket, because there may
/// be rules on where its values are stored.
pub(super) fn fitted(mut bucket: BucketSpec, layout: &Layout) -> Result<BucketSpec, BackupError> {
    let BucketProperties { id, name, write_mode, mut replicas, .. } = bucket.properties.clone();
    let (members, regions) = (layout.ring().members, layout.regions());
    let nodes_in = |region| members.iter().filter(|member| regions.of(member.id) == Some(region)).count();
    if let Some(copies) = bucket.copies.take_if(|it| it.iter().any(|(region, count)| nodes_in(region) < count.into())) {
        let Some(known) = layout.buckets().get(&id) else {
            return Err(BackupError::NoRegions { bucket: name, copies, write_mode });
        };
        replicas = known.replicas;
        note(format_args!(
            "bucket {name} keeps the replicas that it has here: too few nodes for {copies} of the backup"
        ));
    }
    bucket.copies = bucket.copies.or_else(|| regions.copies.get(&id).cloned());
    let replicas = replicas.max(layout.buckets().get(&id).map_or(0, |known| known.replicas));
    let most = u8::try_from(members.len()).unwrap_or(u8::MAX);
    bucket.properties.replicas = bucket.copies.as_ref().map_or(replicas.min(most), Copies::total);
    Ok(bucket)
}

/// The level of a restore's writes, which `local_quorum` must see in every region.
pub(super) fn level_in_each_region(client: &Client, bucket: &BucketProperties) -> Level {
    let level = level_of(bucket);
    if client.regions().copies.contains_key(&bucket.id) { level.refined(Level::EachQuorum) } else { level }
}

pub(super) fn level_of(bucket: &BucketProperties) -> Level {
    if bucket.write_mode == WriteMode::LinOnly { Level::Linearizable } else { Level::Quorum }
}

pub(super) fn putter(client: &Client, bucket: &BucketProperties) -> Putter {
    let level = Some(level_in_each_region(client, bucket));
    let (client, bucket) = (client.clone(), Arc::from(bucket.name.as_str()));
    Putter { client, bucket, level, give_up_after: PATIENCE, stop: CancellationToken::new() }
}

/// Checks that the keys with a prefix have the sum that [`write()`] has returned.
pub(super) async fn read_back(
    client: &Client,
    buckets: &[BucketProperties],
    prefix: &[u8],
    written: Written,
) -> Result<(), CliError> {
    let (mut found, mut scanned) = (Sum::default(), scan::all(client, buckets, prefix, Level::Quorum));
    while let Some(entry) = scanned.try_next().await? {
        if !written.large.contains(&(entry.name.0, entry.name.2.clone())) {
            found.add(&lasting(entry));
        }
    }
    if found == written.sum { Ok(()) } else { Err(BackupError::Differs.into()) }
}

/// Writes the records that `pick` returns, which are `keys` many. Also returns the keys of collections that are too
/// large for the cluster's version.
pub(super) async fn write(
    client: &Client,
    (mut reader, keys): (Reader, u64),
    pick: impl Fn(Entry) -> Option<Entry>,
    buckets: &[BucketProperties],
    again: bool,
) -> Result<Written, CliError> {
    let putters = BTreeMap::from_iter(buckets.iter().map(|it| (it.id, putter(client, it))));
    let (mut written, mut batches, mut count) = (Written::default(), JoinSet::new(), 0);
    let (mut display, mut next) = (Display::new("keys restored", Some(keys)), reader.find_map(&pick).await?);
    while let Some(bucket) = next.as_ref().map(|entry| entry.name.0) {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while let Some(entry) =
            next.take_if(|it| it.name.0 == bucket && records.len() < BATCH_RECORDS && bytes < BATCH_BYTES)
        {
            next = reader.find_map(&pick).await?;
            if entry.values.iter().any(collections::is_large) {
                collections::restore(&reader.archive, &putters[&bucket], &entry).await?;
                count += u64::from(written.large.insert((bucket, entry.name.2)));
                continue;
            }
            written.sum.add(&lasting(entry.clone()));
            bytes += entry.values.iter().filter_map(Body::value).map(Bytes::len).sum::<usize>();
            records.push(Record { bucket: None, key: entry.name.2, values: entry.values, piece: None });
        }
        count += records.len() as u64;
        let putter = putters[&bucket].clone();
        let needs_context = buckets.iter().any(|it| it.id == bucket && !it.blind_writes);
        batches.spawn(async move {
            let records = if again { still_to_write(&putter, records).await } else { records };
            if needs_context {
                let written = try_join_all(records.into_iter().map(|record| write_in_context(&putter, record))).await;
                return written.err().map(|error| (exit_of(&error), error));
            }
            putter.store_all(&records).await.into_iter().find_map(Result::err).map(|it| (it.exit(), it.error))
        });
        while batches.len() >= if next.is_some() { BATCHES_MAX } else { 1 } {
            if let Some((exit, error)) =
                batches.join_next().await.expect("there is one").expect("writing does not panic")
            {
                return Err(CliError::new(exit, error));
            }
        }
        display.at(count, "");
    }
    display.end();
    Ok(written)
}

/// Writes a record into a bucket that refuses blind writes.
async fn write_in_context(putter: &Putter, record: Record) -> Result<(), Error> {
    let level = putter.level.unwrap_or(Level::Quorum);
    let bucket = putter.client.bucket(&putter.bucket).at_level(level).deadline(PATIENCE);
    replace(&bucket, level, &record.key, record.values).await
}

/// Reads a key, and replaces its versions with `values`. All values get the same context, and so become siblings. A
/// failed compare-and-set is found later, when the restore reads the keys back.
pub(super) async fn replace(bucket: &Bucket, level: Level, key: &[u8], values: Vec<Body>) -> Result<(), Error> {
    let (read, now) = (bucket.get(key).await?, bucket.now());
    for value in values {
        match level {
            _ if has_expired(&value, now) => {}
            Level::Linearizable => {
                _ = bucket.cas(key).expect(read.token().map_or(Expect::Absent, Expect::from)).write(value).await?
            }
            _ => _ = bucket.write(key, value).context(read.context()).await?,
        }
    }
    Ok(())
}

/// Leaves out the records that an earlier restore has written, and deletes what that restore has left of the other
/// records: a put that is retried replaces nothing, so the old value would stay as a sibling. Reading back finds any
/// failure of this step.
async fn still_to_write(putter: &Putter, records: Vec<Record>) -> Vec<Record> {
    let bucket = &putter.client.bucket(&putter.bucket).at_level(putter.level.unwrap_or(Level::Quorum));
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

/// Returns `entry` without its expiring values, which may expire at any moment.
fn lasting(mut entry: Entry) -> Entry {
    entry.values.retain(|value| value.expires_ms().is_none());
    entry
}

/// Returns the changes that recreate the quotas and users of a backup. The user `admin` keeps the password of the new
/// cluster.
fn access_changes(access: &Access) -> Vec<AccessChange> {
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
    // This change comes last, because it may end the login of the user who restores.
    changes.extend(access.revoked.get(&UserName::admin()).map(|at_s| AccessChange::Revoke(UserName::admin(), *at_s)));
    changes
}

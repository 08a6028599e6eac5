//! Partial restore: puts one bucket or prefix of a backup into a running cluster.
//!
//! It writes keys, and creates the bucket if there is none. It changes no other bucket, no user and no quota.

use bytes::Bytes;
use clap::Args;
use futures::TryStreamExt;
use quorate_client::{Client, Error, Read};
use quorate_protocol::api::validate::check_key;
use quorate_protocol::limits::SIBLINGS_MAX;
use quorate_protocol::membership::layout::{BucketSpec, LayoutChange};
use quorate_protocol::{Body, BucketName, BucketProperties, Level};
use quorate_rpc::proof::PeerKey;

use super::archive::{Archive, Layer, Manifest};
use super::layers::{Entry, Reader};
use super::restore::{self, BATCH_RECORDS, Mode, PATIENCE};
use super::{BackupError, collections, resume};
use crate::args::globals::{Globals, connect, operator};
use crate::bulk::put::has_expired;
use crate::error::CliError;
use crate::membership::layout::{self, newest};
use crate::output::{Count, note};

#[derive(Clone, Debug, Args)]
pub(super) struct Extract {
    /// Restore only this bucket. The cluster may be in use, and may be the one that was backed up.
    #[arg(long, value_name = "NAME")]
    pub(super) bucket: Option<BucketName>,
    /// Restore only the keys that begin with this.
    #[arg(long, requires = "bucket")]
    prefix: Option<String>,
    /// Put the keys into this bucket, which is created if necessary [default: the same].
    #[arg(long, value_name = "NAME", requires = "bucket")]
    into: Option<BucketName>,
    /// Give the keys this prefix in place of --prefix.
    #[arg(long, value_name = "PREFIX", requires = "bucket")]
    into_prefix: Option<String>,
    /// First delete all keys of the bucket or prefix that is restored into.
    #[arg(long, requires = "bucket", conflicts_with = "again")]
    pub(super) replace: bool,
}

/// Returns how many keys it has restored.
pub(super) async fn run(
    (archive, manifest): (&Archive, &Manifest),
    (name, extract): (&BucketName, &Extract),
    (Mode { again, overwrite, dry_run }, key): (Mode, Option<PeerKey>),
    globals: &Globals,
) -> Result<u64, CliError> {
    let (manager, client) = (operator(globals).await?, connect(globals, None).await?);
    let (_, layout) = newest(&manager).await?;
    if layout.access().users.is_empty() {
        return Err(BackupError::NoAdmin.into());
    }
    let (prefix, into) = (extract.prefix.as_deref().unwrap_or_default(), extract.into.as_ref().unwrap_or(name));
    let into_prefix = extract.into_prefix.as_deref().unwrap_or(prefix);
    let nothing = || BackupError::NothingThere(format!("{name}/{prefix}"));
    let source = manifest.buckets.iter().find(|bucket| bucket.name == *name).ok_or_else(nothing)?;
    let layers: Vec<Layer> = manifest.layers.iter().map(|layer| layer.of_bucket(source.id)).collect();
    let renamed = |Entry { name: (bucket, _, key), .. }: &Entry| {
        let rest = key.strip_prefix(prefix.as_bytes()).filter(|_| *bucket == source.id)?;
        Some(Bytes::from([into_prefix.as_bytes(), rest].concat()))
    };
    // Read all pages once before anything is deleted.
    let (mut reader, mut count) = (Reader::new(archive, &layers), 0);
    while let Some(entry) = reader.next().await? {
        if let Some(key) = renamed(&entry) {
            check_key(&key).map_err(CliError::usage)?;
            collections::verify(archive, &entry).await?;
            count += u64::from(entry.values.iter().any(|value| !has_expired(value, client.now())));
        }
    }
    if count == 0 {
        return Err(nothing().into());
    }
    let change = async |change: LayoutChange| layout::change(&manager, key.as_ref(), |_| Ok(change.clone())).await;
    let existing = layout.buckets().values().find(|bucket| bucket.name == *into);
    let pick = |entry: Entry| Some(Entry { name: (into.id(), entry.name.1, renamed(&entry)?), ..entry });
    let target = if let Some(target) = existing {
        let keys = client.bucket(into.as_str()).keys().prefix(into_prefix).level(Level::Quorum);
        if extract.replace {
            note(format_args!("--replace deletes {} in {into}/{into_prefix}", Count(keys.count().await?, "key")));
        } else if !again && keys.limit(1).count().await? > 0 {
            return Err(BackupError::Occupied(format!("{into}/{into_prefix}")).into());
        } else if again && !overwrite {
            let target = (std::slice::from_ref(target), into_prefix);
            resume::check_keys(&client, Reader::new(archive, &layers), &pick, target).await?;
        }
        if extract.replace && !dry_run {
            delete_all(&client, target, into_prefix).await?;
        }
        target.clone()
    } else {
        let properties =
            BucketProperties { id: into.id(), name: into.clone(), siblings_max: SIBLINGS_MAX, ..source.clone() };
        let open = restore::fitted(BucketSpec { properties, ..manifest.regions.spec(source) }, &layout)?;
        if !dry_run {
            change(open.clone().change(&layout, true)).await?;
            client.refresh().await;
        }
        open.properties
    };
    if dry_run {
        return Ok(count);
    }
    let targets = [target];
    let (written, left_out) =
        restore::write(&client, (Reader::new(archive, &layers), count), pick, &targets, (again, layout.version()))
            .await?;
    if existing.is_none() {
        let created = BucketProperties { siblings_max: source.siblings_max, ..targets[0].clone() };
        change(LayoutChange::SetBucket(created)).await?;
    }
    restore::read_back(&client, &targets, into_prefix.as_bytes(), written).await?;
    if left_out.is_empty() { Ok(count) } else { Err(BackupError::LeftOut(left_out.join(", ")).into()) }
}

async fn delete_all(client: &Client, target: &BucketProperties, prefix: &str) -> Result<(), Error> {
    let level = restore::level_of(target);
    let bucket =
        &client.bucket(target.name.as_str()).level(level).scope(restore::scope_of(client, target)).deadline(PATIENCE);
    let reads = bucket.scan().prefix(prefix).level(Level::Quorum).finishing().stream();
    let delete = |read: Read| async move { restore::replace(bucket, level, read.key(), vec![Body::Tombstone]).await };
    reads.try_for_each_concurrent(BATCH_RECORDS, delete).await
}

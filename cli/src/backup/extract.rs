//! Partial restore: puts one bucket, a prefix or some keys of a backup into a running cluster.
//!
//! A partial restore writes keys, and creates the bucket if it does not exist. No other bucket, no user and no quota
//! changes.

use std::collections::BTreeSet;

use bytes::Bytes;
use clap::{ArgGroup, Args};
use futures::TryStreamExt;
use quorate_backup::layers::{Entry, Reader};
use quorate_backup::{Archive, Layer, Manifest, collections};
use quorate_client::{Bucket, Client, Error, Read};
use quorate_protocol::api::validate::check_key;
use quorate_protocol::limits::SIBLINGS_MAX;
use quorate_protocol::membership::layout::{BucketSpec, LayoutChange};
use quorate_protocol::transaction::log::Tail;
use quorate_protocol::transaction::receipt;
use quorate_protocol::{Body, BucketName, BucketProperties, Level};
use quorate_rpc::proof::PeerKey;

use super::audit::Audit;
use super::restore::{self, BATCH_RECORDS, Mode, PATIENCE};
use super::{BackupError, missing, quota, resume};
use crate::args::globals::{Globals, connect, operator};
use crate::bulk::put::has_expired;
use crate::error::CliError;
use crate::membership::layout::{self, newest};
use crate::output::{Count, note};

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("part").multiple(true).args(["bucket", "prefix", "key"]))]
pub(super) struct Extract {
    /// Restore only this bucket. The cluster may be in use, and may be the one that was backed up.
    #[arg(long, value_name = "NAME")]
    bucket: Option<BucketName>,
    /// Restore only the keys that begin with this. Without --bucket, they are in `default`.
    #[arg(long)]
    prefix: Option<String>,
    /// Restore only this key, or this log; may be repeated.
    #[arg(long, conflicts_with_all = ["prefix", "overwrite"])]
    key: Vec<String>,
    /// Restore only the keys that have no value now. Clients may go on writing.
    #[arg(long, requires = "part", conflicts_with_all = ["replace", "overwrite"])]
    only_missing: bool,
    /// Put the keys into this bucket, which is created if necessary [default: the same].
    #[arg(long, value_name = "NAME", requires = "part")]
    into: Option<BucketName>,
    /// Give the keys this prefix in place of --prefix.
    #[arg(long, value_name = "PREFIX", requires = "part")]
    into_prefix: Option<String>,
    /// First delete the bucket's keys, those of the prefix, or those named, in the target.
    #[arg(long, requires = "part", conflicts_with = "again")]
    pub(super) replace: bool,
}

impl Extract {
    /// Returns the bucket of a partial restore, or `None` if the whole backup is restored.
    pub(super) fn bucket(&self) -> Option<BucketName> {
        self.bucket
            .clone()
            .or_else(|| (self.prefix.is_some() || !self.key.is_empty()).then(|| "default".parse().expect("a name")))
    }

    /// Whether clients may write to the target during the restore. If so, the target is not read back.
    pub(super) fn is_key_by_key(&self) -> bool {
        self.only_missing || !self.key.is_empty()
    }

    /// The keys that are restored and their target, for the audit log.
    pub(super) fn shown(&self, bucket: &BucketName) -> String {
        let keys =
            if self.key.is_empty() { "the keys".to_owned() } else { Count(self.key.len() as u64, "key").to_string() };
        let (into, from, to) = (self.into.as_ref().unwrap_or(bucket), self.prefix(), self.target_prefix());
        let how = [(self.replace, " --replace"), (self.only_missing, " --only-missing")];
        let how: String = how.into_iter().filter_map(|(is_given, option)| is_given.then_some(option)).collect();
        format!("{keys} of {bucket}/{from} into {into}/{to}{how}")
    }

    fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    fn target_prefix(&self) -> &str {
        self.into_prefix.as_deref().unwrap_or(self.prefix())
    }

    /// Whether `--replace` deletes this key of the target bucket.
    fn is_in_target(&self, key: &[u8]) -> bool {
        let rest = key.strip_prefix(self.target_prefix().as_bytes());
        rest.is_some_and(|rest| self.key.is_empty() || self.key.iter().any(|named| named.as_bytes() == rest))
    }

    /// Whether receipts are restored. A receipt's name does not show its key, so they go only with a whole bucket.
    fn has_receipts(&self) -> bool {
        self.key.is_empty() && self.prefix().is_empty() && self.target_prefix().is_empty() && !self.only_missing
    }

    /// The name that a key gets, if it is restored.
    fn renamed(&self, key: &[u8]) -> Option<Bytes> {
        let is_named = self.key.is_empty()
            || self.key.iter().any(|it| it.as_bytes() == key || Tail::is_chunk_key(it.as_bytes(), key));
        let is_wanted = is_named && (self.has_receipts() || !receipt::is_receipt(key));
        let rest = key.strip_prefix(self.prefix().as_bytes()).filter(|_| is_wanted)?;
        Some([self.target_prefix().as_bytes(), rest].concat().into())
    }

    /// Reads all pages once before anything is deleted. Returns the number of keys, and the most values of one.
    async fn count(
        &self,
        mut reader: Reader,
        source: &BucketProperties,
        client: &Client,
    ) -> Result<(u64, usize), CliError> {
        let (mut count, mut most, mut absent) = (0, 0, BTreeSet::from_iter(self.key.iter().map(String::as_bytes)));
        while let Some(entry) = reader.next().await? {
            if let Some(key) =
                self.renamed(&entry.name.2).filter(|it| entry.name.0 == source.id && !receipt::is_receipt(it))
            {
                check_key(&key).map_err(CliError::usage)?;
                collections::verify(&reader.archive, &entry).await?;
                if entry.values.iter().any(|value| !has_expired(value, client.now())) {
                    (count, most) = (count + 1, entry.values.len().max(most));
                    absent.remove(&entry.name.2[..]);
                }
            }
        }
        match absent.pop_first().or((count == 0).then_some(self.prefix().as_bytes())).map(String::from_utf8_lossy) {
            Some(absent) => Err(BackupError::NothingThere(format!("{}/{absent}", source.name)).into()),
            None => Ok((count, most)),
        }
    }

    /// Checks that the target is empty, or empties it.
    async fn make_room(
        &self,
        client: &Client,
        target: &BucketProperties,
        audit: &Audit,
        dry_run: bool,
    ) -> Result<(), CliError> {
        if self.replace && !dry_run {
            audit.begin(client).await;
        }
        let (level, name, prefix) = (restore::level_in_each_region(client, target), &target.name, self.target_prefix());
        let bucket = &client.bucket(name.as_str()).at_level(level).deadline(PATIENCE);
        for key in self.key.iter().map(|key| format!("{prefix}{key}")) {
            if bucket.get(&key).await?.siblings().is_empty() {
                continue;
            }
            if !self.replace {
                return Err(BackupError::Occupied(format!("{name}/{key}")).into());
            }
            note(format_args!("--replace deletes {name}/{key}"));
            if !dry_run {
                restore::replace(bucket, level, key.as_bytes(), vec![Body::Tombstone]).await?;
            }
        }
        let keys = client.bucket(name.as_str()).keys().prefix(prefix).at_level(Level::Quorum);
        if self.key.is_empty() && self.replace {
            note(format_args!("--replace deletes {} in {name}/{prefix}", Count(keys.count().await?, "key")));
            if !dry_run {
                delete_all(bucket, level, prefix.as_bytes()).await?;
            }
            // A write that the restore undoes must be applied again, if it is repeated.
            if !dry_run && self.has_receipts() {
                delete_all(bucket, level, receipt::PREFIX).await?;
            }
        } else if self.key.is_empty() && keys.limit(1).count().await? > 0 {
            return Err(BackupError::Occupied(format!("{name}/{prefix}")).into());
        }
        Ok(())
    }
}

/// Runs a partial restore, and returns the number of restored keys.
pub(super) async fn run(
    (archive, manifest): (&Archive, &Manifest),
    (name, extract): (&BucketName, &Extract),
    (mode @ Mode { again, overwrite, dry_run }, key): (Mode, Option<PeerKey>),
    audit: &Audit,
    globals: &Globals,
) -> Result<u64, CliError> {
    let (manager, client) = (operator(globals).await?, connect(globals, None).await?);
    let (_, layout) = newest(&manager).await?;
    if layout.access().users.is_empty() {
        return Err(BackupError::NoAdmin.into());
    }
    let (prefix, into_prefix) = (extract.prefix(), extract.target_prefix());
    let into = extract.into.as_ref().unwrap_or(name);
    let nothing = || BackupError::NothingThere(format!("{name}/{prefix}"));
    let source = manifest.buckets.iter().find(|bucket| bucket.name == *name).ok_or_else(nothing)?;
    let layers: Vec<Layer> = manifest.layers.iter().map(|layer| layer.of_bucket(source.id)).collect();
    let pick = |entry: Entry| {
        let key = extract.renamed(&entry.name.2).filter(|_| entry.name.0 == source.id)?;
        Some(Entry { name: (into.id(), entry.name.1, key), ..entry })
    };
    // Nothing is deleted before this machine holds the replacement: the directory or S3 store may lose the backup
    // meanwhile.
    let archive = &match extract.replace && !dry_run {
        true => archive.spooled(&layers, |entry| pick(entry.clone()).is_some()).await?,
        false => archive.clone(),
    };
    let (count, values_max) = extract.count(Reader::new(archive, &layers), source, &client).await?;
    let change = async |change: LayoutChange| layout::change(&manager, key.as_ref(), |_| Ok(change.clone())).await;
    let existing = layout.buckets().values().find(|bucket| bucket.name == *into);
    let target = if let Some(target) = existing {
        if let Some(quota) = layout.access().quotas.get(into).filter(|_| extract.replace) {
            let (backup, deletes) = (Reader::new(archive, &layers), &|key: &[u8]| extract.is_in_target(key));
            quota::check(&client, target, quota, quota::Replacement { backup, pick: &pick, deletes }).await?;
        }
        if !again && !extract.only_missing {
            extract.make_room(&client, target, audit, dry_run).await?;
        } else if again && !overwrite && !extract.is_key_by_key() {
            let target = (std::slice::from_ref(target), into_prefix);
            resume::check_keys(&client, Reader::new(archive, &layers), &pick, target).await?;
        }
        target.clone()
    } else {
        let open = restore::fitted(new_bucket(manifest.regions.spec(source), into, values_max), &layout)?;
        if !dry_run {
            audit.begin(&client).await;
            let created = change(open.clone().change(&layout, true)).await?;
            let wanted = LayoutChange::WantCopies { bucket: into.clone(), copies: source.replicas };
            layout::change_if_needed(&manager, key.as_ref(), created, wanted).await?;
            let kept = manifest.feeds.iter().find(|(bucket, _)| bucket == name);
            if let Some(feed) = kept.map(|(_, keep_ms)| crate::membership::bucket::feed_change(into, *keep_ms)) {
                change(feed).await?;
            }
            client.refresh().await;
        }
        open.properties
    };
    if dry_run && !((extract.only_missing || again) && extract.is_key_by_key() && existing.is_some()) {
        return Ok(count);
    } else if !dry_run {
        audit.begin(&client).await;
    }
    let (targets, records) = ([target], (Reader::new(archive, &layers), count));
    let (count, written) = if extract.is_key_by_key() {
        let undo = missing::Undo { mode, backup: manifest.number, is_named: !extract.key.is_empty() };
        (missing::restore(&restore::putter(&client, &targets[0]), records, &pick, undo).await?, None)
    } else {
        (count, Some(restore::write(&client, records, pick, &targets, again).await?))
    };
    if existing.is_none() && targets[0].siblings_max != source.siblings_max {
        let created = BucketProperties { siblings_max: source.siblings_max, ..targets[0].clone() };
        change(LayoutChange::SetBucket(created)).await?;
    }
    let Some(written) = written else { return Ok(count) };
    restore::read_back(&client, &targets, into_prefix.as_bytes(), written).await?;
    Ok(count)
}

/// The bucket `into` as a copy of `source`, with room for keys that have `values_max` siblings.
fn new_bucket(source: BucketSpec, into: &BucketName, values_max: usize) -> BucketSpec {
    let mut siblings_max = source.properties.siblings_max;
    if values_max > siblings_max {
        note(format_args!("until the restore ends, {into} allows {SIBLINGS_MAX} siblings, not {siblings_max}"));
        siblings_max = SIBLINGS_MAX;
    }
    let properties = BucketProperties { id: into.id(), name: into.clone(), siblings_max, ..source.properties };
    BucketSpec { properties, ..source }
}

async fn delete_all(bucket: &Bucket, level: Level, prefix: &[u8]) -> Result<(), Error> {
    let reads = bucket.scan().prefix(prefix).at_level(Level::Quorum).finishing().stream();
    let delete = |read: Read| async move { restore::replace(bucket, level, read.key(), vec![Body::Tombstone]).await };
    reads.try_for_each_concurrent(BATCH_RECORDS, delete).await
}

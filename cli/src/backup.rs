//! `quorate backup`: the keys, buckets, users and quotas of a running cluster, in a directory or an S3 store.
//!
//! **Promise.** A backup that is listed is whole, and its files were read back. The backup holds all keys as of one
//! instant, with every write that was acknowledged before that instant at the backup's level or at `linearizable`.
//!
//! [`quorate_backup`] has the files. This module talks to the cluster.

mod audit;
mod choice;
mod collections;
mod create;
mod extract;
mod missing;
mod options;
mod quota;
mod restore;
mod resume;
mod scan;
mod service;
mod snapshot;

use std::collections::BTreeMap;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;

use bytesize::ByteSize;
use clap::{ArgGroup, Args, Subcommand};
use futures::TryFutureExt;
use futures::future::OptionFuture;
use quorate_backup::prune::Pruner;
use quorate_backup::{Archive, ArchiveError, Manifest, Pin, layers};
use quorate_protocol::BucketName;
use quorate_protocol::replica::record::WriteMode;
use quorate_ring::Copies;
use serde_json::json;

use self::audit::Audit;
use self::options::{Keep, Place, Which};
use crate::args::globals::{Globals, Output, operator};
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::Secret;
use crate::output::progress::Display;
use crate::output::{self, Columns};

/// Create, verify and restore backups.
///
/// The cluster keeps serving meanwhile. `create` needs the right backup:*, and `restore` admin:*.
///
/// PLACE is a directory, or `s3://BUCKET/PREFIX` with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION` and,
/// for other stores than Amazon's, `AWS_ENDPOINT` in the environment. --identity encrypts a backup.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupCommand {
    #[command(subcommand)]
    what: What,
}

#[derive(Clone, Debug, Subcommand)]
enum What {
    /// Adds a backup of one instant. It fetches only what has changed since the last one, or since an interruption.
    Create {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        how: create::How,
        #[command(flatten)]
        service: service::Options,
        #[command(flatten)]
        rule: Keep,
    },
    /// Shows the backups, which earlier ones each needs, and whether files are missing.
    List {
        #[command(flatten)]
        place: Place,
    },
    /// Reads a backup to its end, and checks every byte. Needs no cluster.
    Verify(Which),
    /// Puts a backup into a new, empty cluster with another cluster.id, and reads it back from there.
    ///
    /// With --bucket, --prefix or --key, it puts only those keys into any cluster. --only-missing undoes a delete.
    Restore {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        mode: restore::Mode,
        #[command(flatten)]
        extract: extract::Extract,
        #[command(flatten)]
        secret: Secret,
    },
    /// Deletes the backups that no rule keeps, and that no kept one needs. Needs no cluster.
    ///
    /// Each cluster keeps a backup that restores: the command first reads that one to its end.
    #[command(group = ArgGroup::new("what_goes").required(true).multiple(true)
        .args(["keep_last", "keep_within", "keep_hourly", "keep_daily", "retire"]))]
    Prune {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        rule: Keep,
        /// Delete all backups of the cluster that made this backup. Refused for the cluster of the newest backup.
        #[arg(long, value_name = "NUMBER", value_parser = numbers::positive)]
        retire: Option<NonZeroU32>,
        /// Only show which backups would go.
        #[arg(long)]
        dry_run: bool,
    },
    /// Makes a key for encrypted backups. Keep a copy elsewhere: without it they cannot be restored.
    Keygen {
        /// The new file, for --identity.
        file: PathBuf,
    },
}

/// Why there is no backup, or none was restored.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("backups need the right backup:* or admin:*")]
    NoRight,
    #[error("a restore needs the right admin:*")]
    NoAdmin,
    #[error(
        "a secret key stands where the name of a file belongs: write the key into a file, and name that file in \
         --identity or QUORATE_BACKUP_IDENTITY"
    )]
    KeyForFile,
    #[error("a public key only makes backups; to read or prune them, name the file with the secret key in --identity")]
    PublicKey,
    #[error("no backup is from {0} or before; `quorate backup list` shows their times")]
    NoneSoOld(String),
    #[error(
        "the backup is of a cluster with this very name, {0}: restore it into a new cluster with another cluster.id, \
         so that no old node and no old context is taken for a new one"
    )]
    SameCluster(String),
    #[error("bucket {0} has keys: restore into an empty cluster, or with --again after a restore that was interrupted")]
    NotEmpty(String),
    #[error(
        "the target has data that no restore of this backup has written: {0}. Nothing was changed. Restore beside it \
         with --bucket and --into, or add --overwrite to lose what differs"
    )]
    Changed(String),
    #[error("{0}: say with --backup which one is to replace the data; nothing was changed")]
    Unclear(String),
    #[error("{0}: say with --backup which one to restore; nothing was changed")]
    Doubtful(String),
    #[error("{0}. It has all other buckets. To restore those, name it with --backup; for these, name an earlier one")]
    Partial(String),
    #[error(
        "the restore would exceed a quota: bucket {bucket} would hold {needed} {unit}, and may hold {limit}. Nothing \
         was changed. Raise the quota with `quorate quota set`, or restore into another bucket with --into"
    )]
    OverQuota { bucket: BucketName, needed: u64, limit: NonZeroU64, unit: &'static str },
    #[error("after the restore the cluster holds other values than the backup: has somebody else written to it?")]
    Differs,
    #[error("{} may be incomplete: the warnings say what to do", output::Count(*.0, "large collection"))]
    Shorter(u64),
    #[error("--again needs --backup with the number of the interrupted restore: a newer backup may lack its keys")]
    NoNumber,
    #[error("the backup has no keys in {0}, or only expired ones; --at or --backup chooses an earlier one")]
    NothingThere(String),
    #[error(
        "there are keys in {0} already: name another target with --into, keep them with --only-missing, or have \
         them deleted with --replace. After an interruption, go on with --again"
    )]
    Occupied(String),
    #[error(
        "the backup keeps bucket {bucket} at {copies}, and this cluster has too few nodes there: add them with \
         `quorate region add`, or choose other copies with `quorate bucket create {bucket} --write-mode {write_mode} \
         --replicas ..`"
    )]
    NoRegions { bucket: BucketName, copies: Copies, write_mode: WriteMode },
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        let exit = match error {
            BackupError::Differs | BackupError::Shorter(_) => Exit::CheckFailed,
            BackupError::NoRight | BackupError::NoAdmin => Exit::Denied,
            _ => Exit::Usage,
        };
        Self::new(exit, error)
    }
}

impl From<ArchiveError> for CliError {
    fn from(error: ArchiveError) -> Self {
        let exit = match error {
            ArchiveError::Store(_)
            | ArchiveError::Spool(_)
            | ArchiveError::NoRootCertificates
            | ArchiveError::Overtaken(_) => Exit::Failure,
            ArchiveError::Damaged { .. } | ArchiveError::DamagedIndex { .. } => Exit::CheckFailed,
            _ => Exit::Usage,
        };
        Self::new(exit, error)
    }
}

/// Runs the command.
///
/// # Errors
/// Exit 9 if a backup is damaged, 6 if keys cannot be read or written, 10 without the right.
pub(crate) async fn run(command: &BackupCommand, globals: &Globals) -> Result<Exit, CliError> {
    let (manifests, said) = match &command.what {
        What::Create { place, how, service, rule } => {
            return service::run(place, (how, rule.rule()), service, globals).await;
        }
        What::Keygen { file } => return options::generate_key(file, globals.output),
        What::List { place } => return list(&place.open(false).await?, globals.output).await,
        What::Verify(which) => {
            let (archive, manifest) = which.open().await?;
            let pin = Pin::take(&archive, &manifest, None).await?;
            let checked = verify(&archive, &manifest).and_then(|()| archive.check_index(&manifest)).await;
            OptionFuture::from(pin.map(Pin::release)).await;
            checked?;
            (vec![manifest], "whole")
        }
        What::Restore { which, mode, extract, secret } => {
            return put_back(which, (*mode, extract), secret, globals).await.map(|()| Exit::Ok);
        }
        What::Prune { place, rule, retire, dry_run } => {
            let gone =
                prune(&mut Pruner::new(&place.open(false).await?, rule.rule()), retire.map(NonZeroU32::get), *dry_run)
                    .await?;
            if gone.is_empty() {
                output::note(format_args!(
                    "nothing to delete: the rule keeps each backup, or a kept one needs it. One made with \
                     `quorate backup create --full` needs no earlier one"
                ));
            }
            (gone, if *dry_run { "not kept, and would be deleted" } else { "deleted" })
        }
    };
    report(&manifests, said, globals.output).map(|()| Exit::Ok)
}

async fn put_back(
    which: &Which,
    (mode, extract): (restore::Mode, &extract::Extract),
    secret: &Secret,
    globals: &Globals,
) -> Result<(), CliError> {
    if mode.again && which.backup.is_none() && (which.at.is_some() || extract.is_key_by_key()) {
        return Err(BackupError::NoNumber.into());
    }
    let ((archive, manifest), bucket, key) = (which.open().await?, extract.bucket(), secret.key()?);
    if which.backup.is_none() {
        choice::check_last(&archive, &manifest, extract.replace || mode.overwrite, bucket.is_none()).await?;
    }
    if which.backup.is_none() && which.at.is_none() {
        choice::check_unfinished(&archive, &manifest).await?;
    }
    if which.backup.is_none() && bucket.is_some() {
        choice::check_origin(&archive, &manifest, globals).await?;
    }
    let misses_some = bucket.as_ref().map_or(which.backup.is_none(), |it| manifest.missing.contains(it));
    if let Some(lack) = manifest.lack().filter(|_| misses_some) {
        return Err(BackupError::Partial(lack).into());
    }
    let target = if mode.dry_run { None } else { Some(operator(globals).await?.topology().cluster.clone()) };
    let (number, pin) = (manifest.number, Pin::take(&archive, &manifest, target.as_deref()).await?);
    if pin.is_none() {
        output::note(format_args!(
            "warning: the place takes no writes, so pruning may delete backup {number} meanwhile"
        ));
    }
    let part = bucket.as_ref().map_or("everything".to_owned(), |bucket| extract.shown(bucket));
    let audit = Audit::new(format!("backup {number} of {}: {part}", manifest.cluster));
    let restored = match &bucket {
        Some(bucket) => {
            extract::run((&archive, &manifest), (bucket, extract), (mode, key), &audit, globals).await.map(Some)
        }
        None => restore::run(&archive, &manifest, (mode, key), &audit, globals).await.map(|()| None),
    };
    // A restore that has failed half way needs the backup again.
    OptionFuture::from(pin.filter(|_| restored.is_ok() || !audit.has_begun()).map(Pin::release)).await;
    if restored.is_err() && audit.has_begun() {
        output::note(format_args!(
            "warning: the restore has begun to change the cluster, and did not end well. To go on, repeat it with \
             --backup {number} --again, and without --replace"
        ));
    }
    let keys = restored?;
    audit.end().await;
    let said = if mode.dry_run {
        "ready to restore; nothing was changed"
    } else if extract.is_key_by_key() {
        "restored"
    } else {
        "restored, and read back"
    };
    print(std::slice::from_ref(&manifest), &BTreeMap::new(), keys, globals.output)?;
    match keys {
        Some(keys) => output::note(format_args!("{} of backup {number} {said}", output::Count(keys, "key"))),
        None => note_each(&[manifest], said),
    }
    Ok(())
}

async fn verify(archive: &Archive, manifest: &Manifest) -> Result<(), ArchiveError> {
    let mut display = Display::new("keys checked", Some(manifest.sum.keys));
    layers::verify(archive, manifest, &mut |keys| display.at(keys, "")).await.inspect(|()| display.end())
}

async fn prune(pruner: &mut Pruner, retired: Option<u32>, is_dry_run: bool) -> Result<Vec<Manifest>, ArchiveError> {
    let mut display = Display::new("keys checked", None);
    pruner.run(retired, is_dry_run, &mut |keys| display.at(keys, "")).await.inspect(|_| display.end())
}

async fn list(archive: &Archive, output: Output) -> Result<Exit, CliError> {
    let (manifests, unreadable) = archive.read_all(archive.numbers().await?, |manifest| manifest).await?;
    let damage = archive.find_damage(&manifests).await?;
    print(&manifests, &damage, None, output)?;
    for (number, what) in damage {
        output::note(format_args!("warning: backup {number} cannot be restored: {what}"));
    }
    Ok(if unreadable.is_empty() { Exit::Ok } else { Exit::CheckFailed })
}

fn report(manifests: &[Manifest], said: &str, output: Output) -> Result<(), CliError> {
    print(manifests, &BTreeMap::new(), None, output).map(|()| note_each(manifests, said))
}

fn note_each(manifests: &[Manifest], said: &str) {
    manifests.iter().for_each(|manifest| output::note(format_args!("backup {} is {said}", manifest.number)));
}

fn print(
    manifests: &[Manifest],
    damage: &BTreeMap<u32, String>,
    restored_keys: Option<u64>,
    output: Output,
) -> Result<(), CliError> {
    let (mut table, mut objects) =
        (Columns::new(&["#backup", "cluster", "begun", "#keys", "#stored", "needs"]), vec![]);
    for manifest @ Manifest { number, cluster, begun, sum, index, fetched_keys, .. } in manifests {
        let ((bytes, index_bytes), needs) = (manifest.own_bytes(), manifest.needs());
        manifest.lack().inspect(|lack| output::note(format_args!("warning: {lack}")));
        objects.push(json!({
            "number": number, "cluster": cluster, "begun": begun,
            "keys": sum.keys, "stored_bytes": bytes, "needs": needs, "damage": damage.get(number),
            "one_instant": index.is_some(), "index_bytes": index_bytes, "fetched_keys": fetched_keys,
            "missing_buckets": manifest.missing, "begun_ms": manifest.begun_ms,
            "encrypted": manifest.recipient.is_some(),
        }));
        let needs = needs.iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
        table.row([
            number.to_string(),
            cluster.clone(),
            begun.clone(),
            sum.keys.to_string(),
            ByteSize(bytes).to_string(),
            if damage.contains_key(number) { format!("{needs} (damaged)").trim_start().to_owned() } else { needs },
        ]);
    }
    if output == Output::Json {
        let mut all = json!({ "outcome": "ok", "backups": objects });
        restored_keys.inspect(|keys| all["restored_keys"] = json!(keys));
        output::print_json(&all)
    } else {
        output::print(table)
    }
}

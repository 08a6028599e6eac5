//! `quorate backup`: the keys, buckets, users and quotas of a running cluster, in a directory or an S3 store.
//!
//! **Promise.** A backup that is listed is whole, and its files were read back. It holds all keys as of one instant,
//! with every write that was acknowledged before at its level or at `linearizable`. At cluster version 18 each key has
//! an instant of its own.
//!
//! ```text
//!   cluster snapshot --fingerprints--+--> keys that differ --> pages of one layer --> read back --> manifest
//!   the index of the backup before --+
//! ```
//!
//! A backup holds values, and nothing by which nodes vote: no dots, promises or identities. It is restored by ordinary
//! writes. See `docs/design/backups.md`.

mod archive;
mod collections;
mod create;
mod extract;
mod index;
mod layers;
mod pass;
mod place;
mod prune;
mod restore;
mod resume;
mod scan;
mod snapshot;

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use bytesize::ByteSize;
use clap::{ArgGroup, Args, Subcommand};
use quorate_protocol::BucketName;
use quorate_protocol::replica::record::WriteMode;
use quorate_ring::Copies;
use serde_json::json;

pub(crate) use self::archive::FORMAT;
use self::archive::{Archive, Manifest};
use crate::args::globals::{Globals, Output};
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::Secret;
use crate::output::{self, Columns};

/// Create, verify and restore backups.
///
/// The cluster keeps serving meanwhile. Needs the right admin:*.
///
/// PLACE is a directory, or `s3://BUCKET/PREFIX` with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION` and,
/// for other stores than Amazon's, `AWS_ENDPOINT` in the environment. A backup is not encrypted.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupCommand {
    #[command(subcommand)]
    what: What,
}

#[derive(Clone, Debug, Subcommand)]
enum What {
    /// Adds a backup of one instant. It fetches only what has changed since the last one, or since an interruption.
    Create {
        /// A directory, or s3://BUCKET/PREFIX.
        place: String,
        #[command(flatten)]
        how: create::How,
        #[command(flatten)]
        rule: prune::Rule,
    },
    /// Shows the backups, which earlier ones each needs, and whether files are missing.
    List {
        /// A directory, or s3://BUCKET/PREFIX.
        place: String,
    },
    /// Reads a backup to its end, and checks every byte. Needs no cluster.
    Verify(Which),
    /// Puts a backup into a new, empty cluster with another cluster.id, and reads it back from there.
    ///
    /// With --bucket, it puts one bucket or prefix into any cluster.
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
        .args(["keep_last", "keep_within", "retire"]))]
    Prune {
        /// A directory, or s3://BUCKET/PREFIX.
        place: String,
        #[command(flatten)]
        rule: prune::Rule,
        /// Delete all backups of the cluster that made this backup. Refused for the cluster of the newest backup.
        #[arg(long, value_name = "NUMBER", value_parser = numbers::positive)]
        retire: Option<NonZeroU32>,
        /// Only show which backups would go.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Clone, Debug, Args)]
struct Which {
    /// A directory, or s3://BUCKET/PREFIX.
    place: String,
    /// Which backup [default: the last].
    #[arg(long, value_name = "NUMBER", value_parser = numbers::positive)]
    backup: Option<NonZeroU32>,
}

/// Why there is no backup, or none was restored.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("{0} is no directory and no s3://BUCKET/PREFIX")]
    NoPlace(String),
    #[error("the place of the backups cannot be used")]
    Store(#[from] object_store::Error),
    #[error("this machine has no root certificates: install ca-certificates, or name a file of them in SSL_CERT_FILE")]
    NoRootCertificates,
    #[error("there is no such backup; `quorate backup list` shows those that there are")]
    NoBackup,
    #[error(
        "{file} is {what}: this backup cannot be restored; `quorate backup list` shows the others, and --backup \
         chooses one"
    )]
    Damaged { file: String, what: &'static str },
    #[error("{file} has backup format {found}, and this version reads formats up to {}", archive::FORMAT)]
    OtherFormat { file: String, found: u32 },
    #[error("somebody else has made backup {0} meanwhile; this one is given up")]
    Overtaken(u32),
    #[error("backups need the right admin:*")]
    NoAdmin,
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
    #[error("that cluster has made the newest backup, {0}, so it is not retired; nothing was deleted")]
    NotRetired(u32),
    #[error("{0}: say with --backup which one is to replace the data; nothing was changed")]
    Unclear(String),
    #[error("{0}. It has all other buckets. To restore those, name it with --backup; for these, name an earlier one")]
    Partial(String),
    #[error("after the restore the cluster holds other values than the backup: has somebody else written to it?")]
    Differs,
    #[error("all is restored but these collections, which are beyond the size limit: {0}")]
    LeftOut(String),
    #[error("{file} is {what}: a restore does not need it, but no later backup can build on it")]
    DamagedIndex { file: String, what: &'static str },
    #[error("the backup has no keys in {0}, or only expired ones")]
    NothingThere(String),
    #[error("there are keys in {0} already: name another target with --into, or have them deleted with --replace")]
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
        use BackupError::{
            Changed, Damaged, DamagedIndex, Differs, LeftOut, NoAdmin, NoBackup, NoPlace, NoRegions,
            NoRootCertificates, NotEmpty, NotRetired, NothingThere, Occupied, OtherFormat, Overtaken, Partial,
            SameCluster, Store, Unclear,
        };
        let exit = match error {
            NoPlace(_) | NoBackup | OtherFormat { .. } | SameCluster(_) | NotEmpty(_) => Exit::Usage,
            NothingThere(_) | Occupied(_) | NoRegions { .. } | Changed(_) | NotRetired(_) | Unclear(_) | Partial(_) => {
                Exit::Usage
            }
            Store(_) | NoRootCertificates | Overtaken(_) => Exit::Failure,
            Damaged { .. } | DamagedIndex { .. } | Differs | LeftOut(_) => Exit::CheckFailed,
            NoAdmin => Exit::Denied,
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
        What::Create { place, how, rule } => {
            let archive = Archive::open(place, true).await?;
            let made = create::run(&archive, how, globals).await?;
            if let Some(lack) = made.lack() {
                return Err(CliError::new(Exit::Unavailable, BackupError::Partial(lack)));
            }
            report(&[made], "made, and read back", globals.output)?;
            if rule.is_given() {
                note_each(&prune::run(&archive, rule, None, false).await?, "deleted");
            }
            return Ok(Exit::Ok);
        }
        What::List { place } => return list(&Archive::open(place, false).await?, globals.output).await,
        What::Verify(which) => {
            let (archive, manifest) = which.open().await?;
            layers::verify(&archive, &manifest).await?;
            for pack in manifest.packs() {
                archive.check_pack(pack).await?;
            }
            (vec![manifest], "whole")
        }
        What::Restore { which, mode, extract, secret } => {
            let said = if mode.dry_run { "ready to restore; nothing was changed" } else { "restored, and read back" };
            let (archive, manifest) = which.open().await?;
            if which.backup.is_none() {
                check_choice(&archive, &manifest, extract.replace || mode.overwrite).await?;
            }
            let misses_some =
                extract.bucket.as_ref().map_or(which.backup.is_none(), |it| manifest.missing.contains(it));
            if let Some(lack) = manifest.lack().filter(|_| misses_some) {
                return Err(BackupError::Partial(lack).into());
            }
            if let Some(bucket) = &extract.bucket {
                let keys =
                    extract::run((&archive, &manifest), (bucket, extract), (*mode, secret.key()?), globals).await?;
                print(std::slice::from_ref(&manifest), &BTreeMap::new(), globals.output)?;
                let keys = output::Count(keys, "key");
                output::note(format_args!("{keys} of backup {} {said}", manifest.number));
                return Ok(Exit::Ok);
            }
            restore::run(&archive, &manifest, (*mode, secret.key()?), globals).await?;
            (vec![manifest], said)
        }
        What::Prune { place, rule, retire, dry_run } => {
            let gone =
                prune::run(&Archive::open(place, false).await?, rule, retire.map(NonZeroU32::get), *dry_run).await?;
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

/// In a place that several clusters have used, the last backup may not be the one that is meant.
async fn check_choice(archive: &Archive, last: &Manifest, destroys: bool) -> Result<(), BackupError> {
    let (all, _) = archive.all().await?;
    let is_rival = |it: &&Manifest| it.sum.keys > 0 && (it.cluster != last.cluster || last.sum.keys == 0);
    let Some(other) = all.iter().rfind(is_rival) else { return Ok(()) };
    let told =
        |it: &Manifest| format!("backup {} has {} of {}", it.number, output::Count(it.sum.keys, "key"), it.cluster);
    let both = format!("{}, and {}", told(last), told(other));
    if destroys {
        return Err(BackupError::Unclear(both));
    }
    output::note(format_args!("warning: {both}; without --backup, the last one is restored"));
    Ok(())
}

async fn list(archive: &Archive, output: Output) -> Result<Exit, CliError> {
    let (manifests, unreadable) = archive.all().await?;
    let damage = archive.find_damage(&manifests).await?;
    print(&manifests, &damage, output)?;
    for (number, what) in damage {
        output::note(format_args!("warning: backup {number} cannot be restored: {what}"));
    }
    Ok(if unreadable.is_empty() { Exit::Ok } else { Exit::CheckFailed })
}

fn report(manifests: &[Manifest], said: &str, output: Output) -> Result<(), CliError> {
    print(manifests, &BTreeMap::new(), output).map(|()| note_each(manifests, said))
}

fn note_each(manifests: &[Manifest], said: &str) {
    manifests.iter().for_each(|manifest| output::note(format_args!("backup {} is {said}", manifest.number)));
}

impl Which {
    async fn open(&self) -> Result<(Archive, Manifest), BackupError> {
        let archive = Archive::open(&self.place, false).await?;
        let number = match self.backup {
            Some(number) => number.get(),
            None => archive.numbers().await?.pop().ok_or(BackupError::NoBackup)?,
        };
        let manifest = archive.manifest(number).await?;
        Ok((archive, manifest))
    }
}

fn print(manifests: &[Manifest], damage: &BTreeMap<u32, String>, output: Output) -> Result<(), CliError> {
    let (mut table, mut objects) =
        (Columns::new(&["#backup", "cluster", "begun", "#keys", "#stored", "needs"]), vec![]);
    for manifest @ Manifest { number, cluster, begun, sum, index, fetched_keys, .. } in manifests {
        let ((bytes, index_bytes), needs) = (manifest.own_bytes(), manifest.needs());
        manifest.lack().inspect(|lack| output::note(format_args!("warning: {lack}")));
        objects.push(json!({
            "number": number, "cluster": cluster, "begun": begun,
            "keys": sum.keys, "stored_bytes": bytes, "needs": needs, "damage": damage.get(number),
            "one_instant": index.is_some(), "index_bytes": index_bytes, "fetched_keys": fetched_keys,
            "missing_buckets": manifest.missing,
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
        output::print_json(&json!({ "outcome": "ok", "backups": objects }))
    } else {
        output::print(table)
    }
}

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
mod scan;
mod snapshot;

use std::num::NonZeroU32;

use bytesize::ByteSize;
use clap::{Args, Subcommand};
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
    },
    /// Shows the backups, and which earlier ones each needs.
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
        /// Begin again after a restore that did not end: the cluster need not be empty.
        #[arg(long)]
        again: bool,
        #[command(flatten)]
        extract: extract::Extract,
        #[command(flatten)]
        secret: Secret,
    },
    /// Deletes the backups that no rule keeps, and that no kept one needs. Needs no cluster.
    Prune {
        /// A directory, or s3://BUCKET/PREFIX.
        place: String,
        #[command(flatten)]
        rule: prune::Rule,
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
        "{file} is {what}: this backup cannot be restored; `quorate backup create --full` makes one that needs no other"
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
    #[error(
        "bucket {0} has keys: restore into an empty cluster, or with --again after a restore that did not end; that \
         overwrites newer values"
    )]
    NotEmpty(String),
    #[error("after the restore the cluster holds other values than the backup: has somebody else written to it?")]
    Differs,
    #[error("all is restored but these collections, which are beyond the size limit: {0}")]
    LeftOut(String),
    #[error(
        "{file} is {what}: a restore does not need it, but no later backup can build on it; make the next one with \
         --full"
    )]
    DamagedIndex { file: String, what: &'static str },
    #[error("the backup has no keys in {0}")]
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
            Damaged, DamagedIndex, Differs, LeftOut, NoAdmin, NoBackup, NoPlace, NoRegions, NoRootCertificates,
            NotEmpty, NothingThere, Occupied, OtherFormat, Overtaken, SameCluster, Store,
        };
        let exit = match error {
            NoPlace(_) | NoBackup | OtherFormat { .. } | SameCluster(_) | NotEmpty(_) => Exit::Usage,
            NothingThere(_) | Occupied(_) | NoRegions { .. } => Exit::Usage,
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
        What::Create { place, how } => {
            let manifest = create::run(&Archive::open(place, true)?, how, globals).await?;
            (vec![manifest], "made, and read back")
        }
        What::List { place } => (Archive::open(place, false)?.all().await?, ""),
        What::Verify(which) => {
            let (archive, manifest) = which.open().await?;
            layers::verify(&archive, &manifest).await?;
            for pack in manifest.packs() {
                archive.check_pack(pack).await?;
            }
            (vec![manifest], "whole")
        }
        What::Restore { which, again, extract, secret } => {
            let (archive, manifest) = which.open().await?;
            if let Some(bucket) = &extract.bucket {
                let keys =
                    extract::run((&archive, &manifest), (bucket, extract), (*again, secret.key()?), globals).await?;
                print(std::slice::from_ref(&manifest), globals.output)?;
                let keys = output::Count(keys, "key");
                output::note(format_args!("{keys} of backup {} restored, and read back", manifest.number));
                return Ok(Exit::Ok);
            }
            restore::run(&archive, &manifest, (*again, secret.key()?), globals).await?;
            (vec![manifest], "restored, and read back")
        }
        What::Prune { place, rule, dry_run } => {
            let gone = prune::run(&Archive::open(place, false)?, rule, *dry_run).await?;
            if gone.is_empty() {
                output::note(format_args!(
                    "nothing to delete: the rule keeps each backup, or a kept one needs it. One made with \
                     `quorate backup create --full` needs no earlier one"
                ));
            }
            (gone, if *dry_run { "not kept, and would be deleted" } else { "deleted" })
        }
    };
    print(&manifests, globals.output)?;
    for manifest in manifests.iter().filter(|_| !said.is_empty()) {
        output::note(format_args!("backup {} is {said}", manifest.number));
    }
    Ok(Exit::Ok)
}

impl Which {
    async fn open(&self) -> Result<(Archive, Manifest), BackupError> {
        let archive = Archive::open(&self.place, false)?;
        let number = match self.backup {
            Some(number) => number.get(),
            None => archive.numbers().await?.pop().ok_or(BackupError::NoBackup)?,
        };
        let manifest = archive.manifest(number).await?;
        Ok((archive, manifest))
    }
}

fn print(manifests: &[Manifest], output: Output) -> Result<(), CliError> {
    let (mut table, mut objects) =
        (Columns::new(&["#backup", "cluster", "begun", "#keys", "#stored", "needs"]), vec![]);
    for manifest @ Manifest { number, cluster, begun, sum, index, fetched_keys, .. } in manifests {
        let ((bytes, index_bytes), needs) = (manifest.own_bytes(), manifest.needs());
        objects.push(json!({
            "number": number, "cluster": cluster, "begun": begun,
            "keys": sum.keys, "stored_bytes": bytes, "needs": needs,
            "one_instant": index.is_some(), "index_bytes": index_bytes, "fetched_keys": fetched_keys,
        }));
        let needs = needs.iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
        table.row([
            number.to_string(),
            cluster.clone(),
            begun.clone(),
            sum.keys.to_string(),
            ByteSize(bytes).to_string(),
            needs,
        ]);
    }
    if output == Output::Json {
        output::print_json(&json!({ "outcome": "ok", "backups": objects }))
    } else {
        output::print(table)
    }
}

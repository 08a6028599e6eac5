//! `quorate backup`: the keys, buckets, users and quotas of a running cluster, in a directory or an S3 store.
//!
//! **Promise.** A backup that is listed is whole, and was read back. It holds each key as a read found it at some
//! moment while the backup was made, with every write that was acknowledged before at its level or at `linearizable`.
//!
//! ```text
//!   cluster --scan--> records in order --+--> what differs --> pages of one layer --> read back --> manifest
//!   the layers of the backup before -----+
//! ```
//!
//! A backup holds values, and nothing by which nodes vote: no dots, promises or identities. It is restored into a new
//! cluster by ordinary writes. See `docs/design/gateways.md`.

mod archive;
mod create;
mod layers;
mod place;
mod restore;
mod scan;

use std::num::NonZeroU32;

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use quorate_protocol::Level;
use serde_json::json;

pub(crate) use self::archive::FORMAT;
use self::archive::{Archive, Manifest};
use crate::args::globals::{Globals, Output};
use crate::args::one_of;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::Secret;
use crate::output::{self, Columns};

/// Makes, checks and restores backups of a cluster while it runs. Needs the right admin:*.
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
    /// Adds a backup. It stores only what has changed since the last one, and reads everything back.
    Create {
        place: String,
        /// Store everything, so that no earlier backup is needed.
        #[arg(long)]
        full: bool,
        /// With all, it also has every write at one, and needs every node.
        #[arg(long, default_value = "quorum", value_parser = one_of(&[Level::Quorum, Level::All]))]
        level: Level,
    },
    /// Shows the backups, and which earlier ones each needs.
    List { place: String },
    /// Reads a backup to its end, and checks every byte. Needs no cluster.
    Verify(Which),
    /// Puts a backup into a new, empty cluster with another cluster.id, and reads it back from there.
    Restore {
        #[command(flatten)]
        which: Which,
        /// Begin again after a restore that did not end: the cluster need not be empty.
        #[arg(long)]
        again: bool,
        #[command(flatten)]
        secret: Secret,
    },
}

#[derive(Clone, Debug, Args)]
struct Which {
    place: String,
    /// Which backup [default: the last].
    #[arg(long, value_name = "NUMBER")]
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
    #[error("{file} has backup format {found}, and this version reads format {}", archive::FORMAT)]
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
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        use BackupError::{
            Damaged, Differs, LeftOut, NoAdmin, NoBackup, NoPlace, NoRootCertificates, NotEmpty, OtherFormat,
            Overtaken, SameCluster, Store,
        };
        let exit = match error {
            NoPlace(_) | NoBackup | OtherFormat { .. } | SameCluster(_) | NotEmpty(_) => Exit::Usage,
            Store(_) | NoRootCertificates | Overtaken(_) => Exit::Failure,
            Damaged { .. } | Differs | LeftOut(_) => Exit::CheckFailed,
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
        What::Create { place, full, level } => {
            let manifest = create::run(&Archive::open(place, true)?, *full, *level, globals).await?;
            (vec![manifest], "made, and read back")
        }
        What::List { place } => (Archive::open(place, false)?.all().await?, ""),
        What::Verify(which) => {
            let (archive, manifest) = which.open().await?;
            layers::verify(&archive, &manifest).await?;
            (vec![manifest], "whole")
        }
        What::Restore { which, again, secret } => {
            let (archive, manifest) = which.open().await?;
            restore::run(&archive, &manifest, (*again, secret.key()?), globals).await?;
            (vec![manifest], "restored, and read back")
        }
    };
    print(&manifests, globals.output)?;
    if !said.is_empty() {
        output::note(format_args!("backup {} is {said}", manifests[0].number));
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
    for Manifest { number, cluster, begun, sum, layers, .. } in manifests {
        let (own, earlier) = layers.split_last().expect("a manifest that was read has a layer");
        let (bytes, needs) = (own.bytes(), Vec::from_iter(earlier.iter().map(|layer| layer.backup)));
        objects.push(json!({
            "number": number, "cluster": cluster, "begun": begun,
            "keys": sum.keys, "stored_bytes": bytes, "needs": needs,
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

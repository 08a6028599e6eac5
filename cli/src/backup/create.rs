//! Making a backup: from a snapshot of the cluster.
//!
//! *Upon a failure of the cluster*: take a new snapshot through another node, and make another [`pass`]. *Upon some
//! buckets having no majority in the end*: back up the other buckets. *Upon damage in the backups that the new backup
//! builds on*: make a full backup.

use std::num::NonZeroU64;
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use clap::Args;
use futures::future::OptionFuture;
use quorate_backup::layers::Sum;
use quorate_backup::pass::{self, Interrupted, Source};
use quorate_backup::{Archive, ArchiveError, FORMAT, Manifest, compaction};
use quorate_client::{Client, Reason};
use quorate_protocol::BucketProperties;
use quorate_protocol::api::snapshot::HOLD_MICROS_MAX;
use quorate_protocol::membership::layout::{Layout, Regions};
use quorate_protocol::{BucketName, Level};
use quorate_ring::NodeId;
use tokio::time::sleep;

use super::BackupError;
use super::snapshot::Snapshot;
use crate::args::globals::{Globals, connect, operator};
use crate::args::{numbers, one_of};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{newest, not_serving};
use crate::output;
use crate::output::progress::Display;

/// How long nodes may hold their commits at first, in microseconds. It doubles with every second failure.
const HOLD_MICROS_MIN: u64 = 250_000;

/// Failures without progress after which the command gives up, and the pause after each.
const FAILURES_MAX: u32 = 30;
const PAUSE: Duration = Duration::from_secs(1);

/// After so many failures in a row, the command says why it waits.
const FAILURES_UNTOLD: u32 = 3;

/// The time for one call, unless `--timeout` names another. A node rests after each page while it has clients.
const CALL_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Args)]
pub(super) struct How {
    /// Store everything, so that no earlier backup is needed.
    #[arg(long)]
    pub(super) full: bool,
    /// The level to read at. `all` also finds every write at `one`, but needs every node.
    #[arg(long, default_value = "quorum", value_parser = one_of(&[Level::Quorum, Level::All]))]
    pub(super) level: Level,
    /// Fetch at most this many bytes of keys and values in a second, such as 50MB [default: no limit].
    #[arg(long, value_name = "SIZE", value_parser = numbers::rate)]
    pub(super) bytes_per_second: Option<ByteSize>,
    /// Whether to read a sample of the earlier files too.
    #[arg(skip)]
    pub(super) samples: bool,
}

pub(super) async fn run(archive: &Archive, how: &How, globals: &Globals) -> Result<Manifest, CliError> {
    match make(archive, how, globals).await {
        Err(CliError::Other { exit: Exit::CheckFailed, source }) if !how.full => {
            let damage = source.downcast_ref().map_or_else(|| source.to_string(), ArchiveError::briefly);
            output::note(format_args!("warning: in an earlier backup, {damage}"));
            output::note("making a full backup instead");
            make(archive, &How { full: true, ..how.clone() }, globals).await
        }
        made => made,
    }
}

async fn make(archive: &Archive, how: &How, globals: &Globals) -> Result<Manifest, CliError> {
    let manager = operator(globals).await?;
    let (node, layout) = newest(&manager).await?;
    let mut patient = globals.clone();
    patient.timeout.get_or_insert(CALL_WITHIN);
    let client = connect(&patient, None).await?;
    let last = archive.last().await?;
    // Read the last manifest even before a full backup, so that a forgotten or wrong key is refused.
    let mut before = match OptionFuture::from(last.map(|last| archive.manifest(last))).await.transpose() {
        Err(refusal @ ArchiveError::OtherPublicKey(_)) => return Err(refusal.into()),
        _ if archive.is_write_only() => None,
        Err(refusal @ (ArchiveError::Encrypted(_) | ArchiveError::WrongKey(_))) => return Err(refusal.into()),
        _ if how.full => None,
        read => read?,
    };
    if let Some(Manifest { number, cluster, .. }) = before.take_if(|it| it.cluster != client.topology().cluster) {
        output::note(format_args!("warning: backup {number} in this place is of another cluster, {cluster}"));
    }
    let has_same_key = |it: &Manifest| it.recipient == archive.recipient();
    let mut base = before.filter(|it| {
        has_same_key(it) && it.partitions == layout.partitions() && compaction::is_worth_keeping(&it.layers)
    });
    let number = last.unwrap_or(0) + 1;
    if let Some(base) = &mut base {
        compaction::run(archive, base, number).await?;
    }
    let draft = archive.draft(number).await?.filter(has_same_key).filter(|draft| !how.full || draft.needs().is_empty());
    let made =
        by_snapshots(archive, (&client, &manager, node), number, draft.into_iter().chain(base).collect(), how).await;
    if matches!(made, Err(Interrupted::Archive(ArchiveError::Damaged { .. } | ArchiveError::DamagedIndex { .. }))) {
        archive.remove_draft(number).await;
    }
    let manifest = made.map_err(|interrupted| match interrupted {
        Interrupted::Cluster(error) if is_denied(&error) => BackupError::NoRight.into(),
        Interrupted::Cluster(error) => CliError::from(error),
        Interrupted::Archive(error) => error.into(),
    })?;
    archive.add(&manifest).await?;
    archive.remove_draft(number).await;
    Ok(archive.manifest(number).await?)
}

fn is_denied(error: &quorate_client::Error) -> bool {
    matches!(error.reason(), Some(Reason::Denied { .. }))
}

/// The manifest of a backup that begins now, and has no keys yet.
fn empty(archive: &Archive, client: &Client, layout: &Layout, number: u32) -> Manifest {
    let (now, (access, backup_users)) = (client.now(), layout.access().without_backup_right());
    Manifest {
        format: FORMAT,
        number,
        cluster: client.topology().cluster.clone(),
        begun: humantime::format_rfc3339_seconds(now).to_string(),
        begun_ms: now.duration_since(UNIX_EPOCH).ok().map(|it| it.as_millis() as u64 + 1),
        recipient: archive.recipient(),
        epoch: layout.epoch(),
        partitions: layout.partitions(),
        buckets: layout
            .buckets()
            .values()
            .map(|it| BucketProperties { replicas: layout.wanted_copies(it), ..it.clone() })
            .collect(),
        feeds: layout
            .buckets()
            .values()
            .filter_map(|it| Some((it.name.clone(), layout.feed(it.id)?.keep_ms)))
            .collect(),
        regions: Regions { nodes: [].into(), ..layout.regions().clone() },
        access,
        backup_users,
        sum: Sum::default(),
        layers: Vec::new(),
        index: None,
        fetched_keys: 0,
        missing: Vec::new(),
    }
}

/// Builds on the first of `bases` that is of this cluster.
async fn by_snapshots(
    archive: &Archive,
    (client, manager, mut node): (&Client, &Client, NodeId),
    number: u32,
    mut bases: Vec<Manifest>,
    how: &How,
) -> Result<Manifest, Interrupted<quorate_client::Error>> {
    let rate = how.bytes_per_second.and_then(|size| NonZeroU64::new(size.as_u64()));
    let (mut failures, mut furthest, mut missing) = (0, None, Vec::new());
    loop {
        let (hold_micros, reached) = (HOLD_MICROS_MAX.min(HOLD_MICROS_MIN << (failures / 2)), furthest);
        let attempt = async {
            let snapshot = Snapshot::begin(client, node, (how.level, hold_micros), &missing, rate)
                .await
                .map_err(Interrupted::Cluster)?;
            bases = vec![built_on(&bases, &snapshot, empty(archive, client, &snapshot.layout, number))];
            let mut display = Display::new("keys", None);
            let passed =
                pass::run(archive, &snapshot, &mut bases[0], &mut furthest, &mut |keys| display.at(keys, "")).await;
            display.end();
            snapshot.end().await;
            passed
        };
        let ended = attempt.await;
        failures = if furthest > reached { 1 } else { failures + 1 };
        match ended {
            Ok(()) => break,
            Err(Interrupted::Cluster(error)) if error.is_retryable() && failures < FAILURES_MAX => {
                if failures == 1 && furthest.is_some() {
                    output::note(format_args!("the snapshot is lost; taking another: {error}"));
                } else if failures == FAILURES_UNTOLD {
                    output::note(format_args!("no snapshot yet; trying for half a minute: {error}"));
                }
            }
            Err(Interrupted::Cluster(error)) if error.is_retryable() && missing.is_empty() => {
                (missing, failures) = (unavailable_buckets(manager).await.ok_or(Interrupted::Cluster(error))?, 0);
            }
            Err(error) => return Err(error),
        }
        sleep(PAUSE).await;
        client.refresh().await;
        let nodes = client.nodes();
        node = nodes.iter().find(|next| **next > node).or(nodes.first()).copied().unwrap_or(node);
    }
    let manifest = Manifest { missing, ..bases.swap_remove(0) };
    archive.read_back(&manifest, how.samples).await?;
    Ok(manifest)
}

/// Returns the buckets of which some partition has no majority. Returns `None` unless a backup can do without those
/// buckets.
async fn unavailable_buckets(client: &Client) -> Option<Vec<BucketName>> {
    let (_, layout) = newest(client).await.ok()?;
    let down = not_serving(client, &layout).await;
    let unavailable = layout.buckets().values().filter(|bucket| !layout.loss(bucket, &down).most.is_empty());
    let names = Vec::from_iter(unavailable.map(|bucket| bucket.name.clone()));
    (1..layout.buckets().len()).contains(&names.len()).then_some(names)
}

fn built_on(bases: &[Manifest], snapshot: &Snapshot, empty: Manifest) -> Manifest {
    let is_comparable = |base: &&Manifest| {
        base.index.as_ref().is_some_and(|index| snapshot.directories().iter().any(|it| index.directories.contains(it)))
    };
    let Some(Manifest { number, sum, layers, index, fetched_keys, .. }) = bases.iter().find(is_comparable).cloned()
    else {
        return empty;
    };
    let fetched_keys = if number == empty.number { fetched_keys } else { 0 };
    if fetched_keys > 0 {
        output::note(format_args!("backup {number} goes on after {fetched_keys} keys"));
    }
    Manifest { sum, layers, index, fetched_keys, ..empty }
}

//! Pruning: deletes the backups that no rule keeps, and that no kept one needs.
//!
//! **Promise.** Every cluster that had a backup that restores still has one. Each backup that is listed stays whole,
//! wherever this is interrupted: manifests go first, newest first.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use clap::Args;

use super::archive::{Archive, Manifest};
use super::{BackupError, layers};
use crate::args::numbers;
use crate::output::note;

#[derive(Clone, Debug, Args)]
pub(super) struct Rule {
    /// Delete old backups, but keep this many of each cluster.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_last: Option<NonZeroU32>,
    /// Delete old backups, but keep those that are at most this much older than their cluster's newest, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    keep_within: Option<Duration>,
}

impl Rule {
    pub(super) fn is_given(&self) -> bool {
        self.keep_last.is_some() || self.keep_within.is_some()
    }

    /// The numbers whose files it keeps, of one cluster's backups.
    fn keeps(&self, newest_first: &[&Manifest]) -> BTreeSet<u32> {
        let begun = |manifest: &Manifest| humantime::parse_rfc3339(&manifest.begun).ok();
        let age = |manifest| begun(newest_first[0])?.duration_since(begun(manifest)?).ok();
        let mut kept = BTreeSet::new();
        for (newer, manifest) in newest_first.iter().enumerate() {
            let is_recent = self.keep_within.is_some_and(|within| age(manifest).unwrap_or_default() <= within);
            if is_recent || !self.is_given() || newer < self.keep_last.map_or(1, |count| count.get() as usize) {
                kept.extend(files_of(manifest));
            }
        }
        kept
    }
}

/// Returns the backups that go. The cluster that made the backup `retired` keeps none.
pub(super) async fn run(
    archive: &Archive,
    rule: &Rule,
    retired: Option<u32>,
    is_dry_run: bool,
) -> Result<Vec<Manifest>, BackupError> {
    let (mut all, mut kept) = archive.all().await?;
    if retired.is_some_and(|number| all.iter().all(|it| it.number != number)) {
        return Err(BackupError::NoBackup);
    }
    let Some(last) = all.last().map(|it| it.number) else { return Ok(all) };
    for backups in by_cluster(&all) {
        let Manifest { number: newest, cluster, .. } = backups[0];
        if backups.iter().any(|it| Some(it.number) == retired) {
            if *newest == last {
                return Err(BackupError::NotRetired(last));
            }
            continue;
        }
        if *newest != last {
            note(format_args!(
                "backup {newest} stays: it is the newest of another cluster, named {cluster}. If you no longer need \
                 that cluster's data, `quorate backup prune PLACE --retire {newest}` deletes its backups"
            ));
        }
        kept.extend(rule.keeps(&backups));
        if backups.iter().any(|it| !kept.contains(&it.number)) {
            keep_one_that_restores(archive, &backups, &mut kept).await?;
            for bucket in BTreeSet::from_iter(backups.iter().flat_map(|it| &it.missing)) {
                let with_it = Vec::from_iter(backups.iter().copied().filter(|it| !it.missing.contains(bucket)));
                keep_one_that_restores(archive, &with_it, &mut kept).await?;
            }
        }
    }
    all.retain(|manifest| !kept.contains(&manifest.number));
    if !is_dry_run {
        for manifest in all.iter().rev() {
            archive.remove_manifest(manifest.number).await?;
        }
        // A higher number belongs to a backup that is being made.
        archive.remove_files(|number| number < last && !kept.contains(&number)).await?;
    }
    Ok(all)
}

/// Keeps the newest backup that has keys and can be read to its end. If all are damaged, what is left of them stays.
async fn keep_one_that_restores(
    archive: &Archive,
    newest_first: &[&Manifest],
    kept: &mut BTreeSet<u32>,
) -> Result<(), BackupError> {
    let with_keys = newest_first.iter().copied().filter(|it| it.sum.keys > 0);
    for manifest @ Manifest { number, cluster, .. } in with_keys.clone() {
        match layers::verify(archive, manifest).await {
            Ok(()) => {
                if !kept.contains(number) {
                    note(format_args!(
                        "backup {number} stays: all later ones of {cluster} are partial, empty or damaged"
                    ));
                }
                kept.extend(files_of(manifest));
                return Ok(());
            }
            Err(damage @ BackupError::Damaged { .. }) => note(format_args!("warning: backup {number}: {damage}")),
            Err(error) => return Err(error),
        }
    }
    kept.extend(with_keys.flat_map(files_of));
    Ok(())
}

fn files_of(manifest: &Manifest) -> impl Iterator<Item = u32> {
    manifest.layers.iter().map(|layer| layer.backup)
}

/// The backups of each cluster, newest first.
fn by_cluster(all: &[Manifest]) -> Vec<Vec<&Manifest>> {
    let mut clusters: Vec<Vec<&Manifest>> = Vec::new();
    for manifest in all.iter().rev() {
        match clusters.iter_mut().find(|later| later.iter().any(|it| is_same_cluster(it, manifest))) {
            Some(later) => later.push(manifest),
            None => clusters.push(vec![manifest]),
        }
    }
    clusters
}

/// A cluster that was founded again has the old name, and none of the old data directories.
fn is_same_cluster(one: &Manifest, other: &Manifest) -> bool {
    one.cluster == other.cluster
        && match (&one.index, &other.index) {
            (Some(one), Some(other)) => !one.directories.is_disjoint(&other.directories),
            (one, other) => one.is_none() && other.is_none(),
        }
}

//! Pruning: deletes the backups that no rule keeps, and that no kept one needs.
//!
//! **Promise.** Each backup that is listed is whole, wherever this is interrupted. Manifests go first, newest first.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use clap::Args;

use super::BackupError;
use super::archive::{Archive, Manifest};
use crate::args::numbers;

#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = true)]
pub(super) struct Rule {
    /// Keep this many of the newest backups.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_last: Option<NonZeroU32>,
    /// Keep the backups that are at most this much older than the newest, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    keep_within: Option<Duration>,
}

/// Returns the backups that go.
pub(super) async fn run(archive: &Archive, rule: &Rule, is_dry_run: bool) -> Result<Vec<Manifest>, BackupError> {
    let mut all = archive.all().await?;
    let Some(newest) = all.last() else { return Ok(all) };
    let begun = |manifest: &Manifest| humantime::parse_rfc3339(&manifest.begun).ok();
    let age = |manifest| begun(newest)?.duration_since(begun(manifest)?).ok();
    let mut kept = BTreeSet::new();
    for (newer, manifest) in all.iter().rev().enumerate() {
        let is_recent = rule.keep_within.is_some_and(|within| age(manifest).unwrap_or_default() <= within);
        if is_recent || newer < rule.keep_last.map_or(1, |count| count.get() as usize) {
            kept.extend(manifest.layers.iter().map(|layer| layer.backup));
        }
    }
    // A higher number belongs to a backup that is being made.
    let (last, is_unused) = (newest.number, |number: u32| !kept.contains(&number));
    all.retain(|manifest| is_unused(manifest.number));
    if !is_dry_run {
        for manifest in all.iter().rev() {
            archive.remove_manifest(manifest.number).await?;
        }
        archive.remove_files(|number| number < last && is_unused(number)).await?;
    }
    Ok(all)
}

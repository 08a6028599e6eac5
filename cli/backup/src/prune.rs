//! Pruning: deletes the backups that no rule keeps, and that no kept one needs.
//!
//! **Promise.** Every cluster that had a backup that restores still has one. Each backup that is listed stays whole,
//! wherever this is interrupted: manifests go first, newest first. A backup that is being read stays: see
//! [`Pin`](crate::Pin).

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::Instant;

use crate::{Archive, ArchiveError, Manifest, Progress, Summary, layers, pin};

const HOUR_S: u64 = 60 * 60;
const DAY_S: u64 = 24 * HOUR_S;

/// A retention rule: which backups of each cluster are kept. An empty rule keeps all backups; any other rule also keeps
/// the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Keeps this many of the newest backups.
    pub last: Option<NonZeroU32>,
    /// Keeps the backups that are at most this much older than the newest.
    pub within: Option<Duration>,
    /// Keeps the last backup of each hour, for this many hours that have a backup.
    pub hourly: Option<NonZeroU32>,
    /// Keeps the last backup of each of this many days that have a backup. Days are in UTC.
    pub daily: Option<NonZeroU32>,
}

impl Rule {
    /// Returns whether the rule is not empty, and so may delete backups.
    pub fn is_given(&self) -> bool {
        *self != Self::default()
    }

    fn keeps(&self, newest_first: &[&Summary]) -> BTreeSet<u32> {
        let count = |given: Option<NonZeroU32>| given.map_or(1, |count| count.get() as usize);
        let age = |it: &Summary| newest_first[0].instant.duration_since(it.instant).unwrap_or_default();
        let recent = newest_first.iter().filter(|it| !self.is_given() || Some(age(it)) <= self.within);
        let mut kept =
            BTreeSet::from_iter(recent.chain(newest_first.iter().take(count(self.last))).map(|it| it.number));
        for (given, seconds) in [(self.hourly, HOUR_S), (self.daily, DAY_S)] {
            let period = |it: &Summary| it.instant.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / seconds;
            kept.extend(newest_first.chunk_by(|a, b| period(a) == period(b)).take(count(given)).map(|it| it[0].number));
        }
        kept
    }
}

/// Prunes one archive, once or repeatedly. The pruner reads each manifest once. A backup that the pruner has read to
/// its end stays for a day, so the pruner reads no other backup meanwhile.
pub struct Pruner {
    archive: Archive,
    rule: Rule,
    known: Vec<Summary>,
    verified: Vec<(u32, Instant)>,
}

impl Pruner {
    /// Creates a pruner that has read no manifest yet.
    pub fn new(archive: &Archive, rule: Rule) -> Self {
        Self { archive: archive.clone(), rule, known: Vec::new(), verified: Vec::new() }
    }

    /// Returns the number of backups that the pruner found last time.
    pub fn backups(&self) -> usize {
        self.known.len()
    }

    /// Prunes the archive, and returns the backups to be deleted. The cluster that made the backup `retired` keeps no
    /// backups.
    pub async fn run(
        &mut self,
        retired: Option<u32>,
        is_dry_run: bool,
        progress: Progress<'_>,
    ) -> Result<Vec<Manifest>, ArchiveError> {
        let (mut all, mut new) = (std::mem::take(&mut self.known), BTreeSet::from_iter(self.archive.numbers().await?));
        all.retain(|it| new.remove(&it.number));
        let (read, mut kept) = self.archive.read_all(Vec::from_iter(new), Summary::from).await?;
        all.extend(read);
        all.sort_by_key(|it| it.number);
        if retired.is_some_and(|number| all.iter().all(|it| it.number != number)) {
            return Err(ArchiveError::NoBackup);
        }
        let Some(last) = all.last().map(|it| it.number) else { return Ok(Vec::new()) };
        for backups in by_cluster(&all) {
            let Summary { number: newest, cluster, .. } = backups[0];
            if backups.iter().any(|it| Some(it.number) == retired) {
                if *newest == last {
                    return Err(ArchiveError::NotRetired(last));
                }
                continue;
            }
            if *newest != last {
                self.archive.note(format_args!(
                    "backup {newest} stays: it is the newest of another cluster, named {cluster}. If you no longer \
                     need that cluster's data, `quorate backup prune PLACE --retire {newest}` deletes its backups"
                ));
            }
            kept.extend(self.rule.keeps(&backups));
            add_needed(&all, &mut kept);
            if backups.iter().any(|it| !kept.contains(&it.number)) {
                self.keep_one_that_restores(&backups, &mut kept, progress).await?;
                for bucket in BTreeSet::from_iter(backups.iter().flat_map(|it| &it.missing)) {
                    let with_it = Vec::from_iter(backups.iter().copied().filter(|it| !it.missing.contains(bucket)));
                    self.keep_one_that_restores(&with_it, &mut kept, progress).await?;
                }
            }
        }
        add_needed(&all, &mut kept);
        self.keep_pinned(&all, &mut kept, is_dry_run).await?;
        let going = Vec::from_iter(all.iter().map(|it| it.number).filter(|number| !kept.contains(number)));
        let (gone, _) = self.archive.read_all(going.clone(), |manifest| manifest).await?;
        self.known = all;
        if !is_dry_run {
            for number in going.into_iter().rev() {
                self.archive.remove_manifest(number).await?;
            }
            // A reader may have begun meanwhile. Its manifest is in its memory, and its pages must stay.
            kept.extend(pin::all(&self.archive, false).await?.into_iter().flat_map(|(_, numbers)| numbers));
            // A higher number belongs to a backup that is being made.
            self.archive.remove_files(|number| number < last && !kept.contains(&number)).await?;
        }
        Ok(gone)
    }

    async fn keep_pinned(
        &self,
        all: &[Summary],
        kept: &mut BTreeSet<u32>,
        is_dry_run: bool,
    ) -> Result<(), ArchiveError> {
        for (file, numbers) in pin::all(&self.archive, !is_dry_run).await? {
            if let Some(number) = numbers.last().filter(|number| !kept.contains(number)) {
                self.archive.note(format_args!(
                    "backup {number} stays: it is being read, or its restore was interrupted less than a day ago. If \
                     nobody needs it any more, delete the file {file}"
                ));
            }
            kept.extend(numbers);
        }
        add_needed(all, kept);
        Ok(())
    }

    /// Keeps the newest backup that has keys and can be read to its end. If all are damaged, they all stay.
    async fn keep_one_that_restores(
        &mut self,
        newest_first: &[&Summary],
        kept: &mut BTreeSet<u32>,
        progress: Progress<'_>,
    ) -> Result<(), ArchiveError> {
        let (archive, with_keys) = (&self.archive, newest_first.iter().filter(|it| it.keys > 0));
        self.verified.retain(|(_, at)| at.elapsed().as_secs() < DAY_S);
        if let Some(verified) =
            with_keys.clone().find(|it| self.verified.iter().any(|(number, _)| *number == it.number))
        {
            kept.extend(with_keys.take(1).chain([verified]).map(|it| it.number));
            return Ok(());
        }
        for Summary { number, cluster, .. } in with_keys.clone() {
            match layers::verify(archive, &archive.manifest(*number).await?, progress).await {
                Ok(()) => {
                    if kept.insert(*number) {
                        archive.note(format_args!(
                            "backup {number} stays: all later ones of {cluster} are partial, empty or damaged"
                        ));
                    }
                    self.verified.push((*number, Instant::now()));
                    return Ok(());
                }
                Err(damage @ ArchiveError::Damaged { .. }) => {
                    archive.note(format_args!("warning: backup {number} cannot be restored: {}", damage.briefly()))
                }
                Err(error) => return Err(error),
            }
        }
        kept.extend(with_keys.map(|it| it.number));
        Ok(())
    }
}

/// Adds to `kept` the backups that the kept backups need, directly or indirectly.
fn add_needed(all: &[Summary], kept: &mut BTreeSet<u32>) {
    for backup in all.iter().rev() {
        if kept.contains(&backup.number) {
            kept.extend(&backup.needs);
        }
    }
}

/// The backups of each cluster, newest first.
fn by_cluster(all: &[Summary]) -> Vec<Vec<&Summary>> {
    let mut clusters: Vec<Vec<&Summary>> = Vec::new();
    for backup in all.iter().rev() {
        match clusters.iter_mut().find(|later| later.iter().any(|it| it.is_of_same_cluster(backup))) {
            Some(later) => later.push(backup),
            None => clusters.push(vec![backup]),
        }
    }
    clusters
}

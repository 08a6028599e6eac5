//! Safety checks for a restore without `--backup`, which takes the last backup.
//!
//! The last backup is not always the right one. After a disaster, for example, it may be a backup of the new, empty
//! cluster.

use quorate_backup::{Archive, ArchiveError, Manifest, Pin, Summary};

use super::BackupError;
use crate::args::globals::{Globals, connect};
use crate::error::CliError;
use crate::output;

/// Refuses the last backup if it may not be the one that the user means, in a place that several clusters have used.
/// After a disaster the last backup is often that of the new cluster, which has no keys yet, or only the first few.
pub(super) async fn check_last(
    archive: &Archive,
    last: &Manifest,
    destroys: bool,
    is_whole: bool,
) -> Result<(), CliError> {
    let last = &Summary::from(last.clone());
    let told = |it: &Summary| format!("backup {} has {} of {}", it.number, output::Count(it.keys, "key"), it.cluster);
    let is_empty = is_whole && last.keys == 0;
    let unreadable = || BackupError::Doubtful(format!("{}, and another one cannot be read", told(last))).into();
    let (all, damaged) = match archive.read_all(archive.numbers().await?, Summary::from).await {
        Err(ArchiveError::Encrypted(_) | ArchiveError::WrongKey(_)) if is_empty => return Err(unreadable()),
        Err(ArchiveError::Encrypted(_) | ArchiveError::WrongKey(_)) if !destroys => return Ok(()),
        read => read?,
    };
    let both = |other| format!("{}, and {}", told(last), told(other));
    let rival = all.iter().rfind(|it| it.keys > 0 && (it.cluster != last.cluster || last.keys == 0));
    if let Some(other) = rival.filter(|_| destroys) {
        return Err(BackupError::Unclear(both(other)).into());
    }
    let mut earlier = all.iter().filter(|it| it.number < last.number && it.keys > 0);
    let predecessor = earlier.rfind(|it| is_empty || !it.is_of_same_cluster(last));
    if let Some(other) = predecessor.filter(|it| is_whole && it.keys > 2 * last.keys) {
        return Err(BackupError::Doubtful(both(other)).into());
    }
    if is_empty && !damaged.is_empty() {
        return Err(unreadable());
    }
    if let Some(other) = rival {
        output::note(format_args!("warning: {}; without --backup, the last one is restored", both(other)));
    }
    Ok(())
}

/// A backup of a cluster during a restore, or after its interruption, lacks the keys that were not yet restored.
pub(super) async fn check_unfinished(archive: &Archive, last: &Manifest) -> Result<(), CliError> {
    let unfinished = Pin::unfinished(archive, &last.cluster).await?;
    let Some(earlier) = unfinished.into_iter().find(|number| *number < last.number) else {
        return Ok(());
    };
    let doubt = format!(
        "the restore of backup {earlier} into {} is running or was interrupted, so backup {} may lack keys",
        last.cluster, last.number
    );
    Err(BackupError::Doubtful(doubt).into())
}

/// Refuses to put another cluster's keys into a running cluster, if the place has backups of the running cluster too.
pub(super) async fn check_origin(archive: &Archive, last: &Manifest, globals: &Globals) -> Result<(), CliError> {
    let here = connect(globals, None).await?.topology().cluster.clone();
    if last.cluster == here {
        return Ok(());
    }
    let all = match archive.read_all(archive.numbers().await?, Summary::from).await {
        Err(ArchiveError::Encrypted(_) | ArchiveError::WrongKey(_)) => return Ok(()),
        read => read?.0,
    };
    let Some(own) = all.iter().rfind(|it| it.cluster == here && it.keys > 0) else { return Ok(()) };
    let doubt = format!("backup {} is of {}, and backup {} of this cluster", last.number, last.cluster, own.number);
    Err(BackupError::Doubtful(doubt).into())
}

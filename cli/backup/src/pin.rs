//! Pins: a command that reads a backup keeps [pruning](crate::prune) from deleting that backup.
//!
//! A pin is an empty file such as `reading-7-1-4.<random>.<target>`. Its name lists the backup and the backups that it
//! needs, and ends with a hash of the name of the cluster into which the backup is restored.
//!
//! **Rules.**
//! - *A reader* writes its pin, and then checks that the manifest is still there.
//! - *Pruning* deletes manifests, then lists the pins again, and only then deletes pages. So either the reader finds
//!   no manifest and has not begun, or pruning finds the pin.
//! - *Upon a pin that was not renewed for a day*: delete it. Until then an interrupted restore can go on.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{Archive, ArchiveError, Manifest};

const PREFIX: &str = "reading-";

/// How long a pin counts. A reader renews its pin every `RENEW_EVERY`.
const LASTS: Duration = Duration::from_hours(24);
const RENEW_EVERY: Duration = Duration::from_mins(10);

/// A store that takes no writes must not hold up a restore.
const WRITE_WITHIN: Duration = Duration::from_secs(10);

/// Protects one backup. A pin that is dropped without [`Pin::release`] counts for another day.
pub struct Pin {
    archive: Archive,
    file: String,
    renewal: JoinSet<()>,
}

impl Pin {
    /// Pins a backup, for a restore into the cluster `target` or only to read it. Returns `None` if the directory or S3
    /// store cannot be written.
    pub async fn take(
        archive: &Archive,
        manifest: &Manifest,
        target: Option<&str>,
    ) -> Result<Option<Self>, ArchiveError> {
        let numbers = Vec::from_iter([manifest.number].into_iter().chain(manifest.needs()).map(|it| it.to_string()));
        let file = format!("{PREFIX}{}.{:016x}{}", numbers.join("-"), rand::random::<u64>(), ending(target));
        if !matches!(timeout(WRITE_WITHIN, archive.place.write(&file, &Bytes::new())).await, Ok(Ok(()))) {
            return Ok(None);
        }
        let mut pin = Self { archive: archive.clone(), file: file.clone(), renewal: JoinSet::new() };
        if let Err(error) = archive.manifest(manifest.number).await {
            pin.release().await;
            return Err(error);
        }
        let place = archive.place.clone();
        pin.renewal.spawn(async move {
            loop {
                sleep(RENEW_EVERY).await;
                let _next_time = place.write(&file, &Bytes::new()).await;
            }
        });
        Ok(Some(pin))
    }

    /// The backups whose restore into `cluster` is running, or was interrupted within the last day.
    pub async fn unfinished(archive: &Archive, cluster: &str) -> Result<BTreeSet<u32>, ArchiveError> {
        let pins = all(archive, false).await?.into_iter().filter(|(file, _)| file.ends_with(&ending(Some(cluster))));
        // A pin also lists the backups that its backup needs, which are all earlier.
        Ok(pins.filter_map(|(_, numbers)| numbers.last().copied()).collect())
    }

    /// Lets pruning delete the backup again.
    pub async fn release(mut self) {
        self.renewal.shutdown().await;
        let _lapses = timeout(WRITE_WITHIN, self.archive.place.delete(&self.file)).await;
    }
}

/// Returns the pins that have not expired, each with its file and its backups. Deletes the expired pins if `may_delete`
/// is set.
pub(crate) async fn all(archive: &Archive, may_delete: bool) -> Result<Vec<(String, BTreeSet<u32>)>, ArchiveError> {
    let mut pins = Vec::new();
    for file in archive.place.listing("").await?.files {
        let Some(numbers) = numbers(&file.name) else { continue };
        if file.modified.elapsed().unwrap_or_default() < LASTS {
            pins.push((file.name, numbers));
        } else if may_delete {
            let _only_takes_space = archive.place.delete(&file.name).await;
        }
    }
    Ok(pins)
}

/// The end of a pin's name. The hash keeps the cluster's name out of a place whose backups are encrypted.
fn ending(target: Option<&str>) -> String {
    format!(".{:016x}", target.map_or(0, |name| xxhash_rust::xxh3::xxh3_64(name.as_bytes())))
}

fn numbers(file: &str) -> Option<BTreeSet<u32>> {
    let (numbers, rest) = file.strip_prefix(PREFIX)?.split_once('.')?;
    let is_hash = |part: &str| part.len() == 16 && u64::from_str_radix(part, 16).is_ok();
    rest.split_once('.').filter(|(random, target)| is_hash(random) && is_hash(target))?;
    numbers.split('-').map(|number| number.parse().ok()).collect()
}

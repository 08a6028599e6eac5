//! Pins: a command that reads a backup keeps [pruning](crate::prune) from deleting that backup.
//!
//! A pin is an empty file such as `reading-7-1-4.<random>`, whose name lists the backup and the backups that it needs.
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
const LASTS: Duration = Duration::from_secs(24 * 60 * 60);
const RENEW_EVERY: Duration = Duration::from_secs(10 * 60);

/// A store that takes no writes must not hold up a restore.
const WRITE_WITHIN: Duration = Duration::from_secs(10);

/// Protects one backup. A pin that is dropped without [`Pin::release`] counts for another day.
pub struct Pin {
    archive: Archive,
    file: String,
    renewal: JoinSet<()>,
}

impl Pin {
    /// Pins a backup. Returns `None` if the directory or S3 store cannot be written.
    pub async fn take(archive: &Archive, manifest: &Manifest) -> Result<Option<Self>, ArchiveError> {
        let numbers = Vec::from_iter([manifest.number].into_iter().chain(manifest.needs()).map(|it| it.to_string()));
        let file = format!("{PREFIX}{}.{:016x}", numbers.join("-"), rand::random::<u64>());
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

    /// The backups that a command is reading, or whose restore was interrupted within the last day.
    pub async fn backups(archive: &Archive) -> Result<BTreeSet<u32>, ArchiveError> {
        // A pin also lists the backups that its backup needs, which are all earlier.
        Ok(all(archive, false).await?.into_iter().filter_map(|(_, numbers)| numbers.last().copied()).collect())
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

fn numbers(file: &str) -> Option<BTreeSet<u32>> {
    let (numbers, random) = file.strip_prefix(PREFIX)?.split_once('.')?;
    u64::from_str_radix(random, 16).ok().filter(|_| random.len() == 16)?;
    numbers.split('-').map(|number| number.parse().ok()).collect()
}

//! The options that name a place with its key, a backup, and the backups to keep.

use std::fs::File;
use std::io::Write;
use std::num::NonZeroU32;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use humantime::format_rfc3339_millis;
use quorate_backup::prune::Rule;
use quorate_backup::{Archive, ArchiveError, Identities, Manifest};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::BackupError;
use crate::args::globals::Output;
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{note, print_json};

#[derive(Clone, Debug, Args)]
pub(super) struct Place {
    /// A directory, or s3://BUCKET/PREFIX.
    place: String,
    /// A file of `quorate backup keygen` or `age-keygen`. Its first key encrypts, and all decrypt.
    #[arg(long, value_name = "FILE", env = "QUORATE_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Which {
    #[command(flatten)]
    place: Place,
    /// Which backup [default: the last].
    #[arg(long, value_name = "NUMBER", value_parser = numbers::positive)]
    pub(super) backup: Option<NonZeroU32>,
    /// The last backup before this time: '10 minutes ago', or 2027-01-31T14:05:00+01:00.
    #[arg(long, value_name = "TIME", conflicts_with = "backup")]
    #[arg(value_parser = |text: &str| past(text, SystemTime::now()))]
    pub(super) at: Option<SystemTime>,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Keep {
    /// Delete old backups, but keep this many of each cluster.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_last: Option<NonZeroU32>,
    /// Delete old backups, but keep those that are at most this much older than their cluster's newest, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    keep_within: Option<Duration>,
    /// Delete old backups, but keep the last one of each of this many hours.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_hourly: Option<NonZeroU32>,
    /// Delete old backups, but keep the last one of each of this many days.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_daily: Option<NonZeroU32>,
}

impl From<&Keep> for Rule {
    fn from(keep: &Keep) -> Self {
        Self { last: keep.keep_last, within: keep.keep_within, hourly: keep.keep_hourly, daily: keep.keep_daily }
    }
}

impl Place {
    /// The bytes of the file of --identity, unless it is a pipe, which can be read only once.
    pub(super) fn identity(&self) -> Option<Vec<u8>> {
        std::fs::read(self.identity.as_ref().filter(|it| it.is_file())?).ok()
    }

    pub(super) async fn open(&self, may_make: bool) -> Result<Archive, CliError> {
        let identities = match &self.identity {
            None => Identities::default(),
            Some(path) => {
                let text = std::fs::read_to_string(path)
                    .map_err(|source| CliError::Unreadable { path: path.clone(), source })?;
                text.trim_start_matches('\u{feff}').parse()?
            }
        };
        Ok(Archive::open(&self.place, may_make, identities, |text| note(text)).await?)
    }
}

impl Which {
    pub(super) async fn open(&self) -> Result<(Archive, Manifest), CliError> {
        let archive = self.place.open(false).await?;
        let manifest = match (self.backup, self.at) {
            (Some(number), _) => archive.manifest(number.get()).await?,
            (None, None) => archive.manifest(archive.last().await?.ok_or(ArchiveError::NoBackup)?).await?,
            (None, Some(time)) => {
                let asked = format_rfc3339_millis(time);
                let found =
                    archive.last_before(time).await?.ok_or_else(|| BackupError::NoneSoOld(asked.to_string()))?;
                let exact = format_rfc3339_millis(found.instant());
                note(format_args!("backup {} is of {exact}, the last before {asked}", found.number));
                found
            }
        };
        if self.place.identity.is_some() && manifest.recipient.is_none() {
            note(format_args!(
                "warning: backup {} is not encrypted, so the key does not vouch for it",
                manifest.number
            ));
        }
        Ok((archive, manifest))
    }
}

fn past(text: &str, now: SystemTime) -> Result<SystemTime, &'static str> {
    let time = match text.trim().strip_suffix("ago") {
        Some(age) => humantime::parse_duration(age.trim()).ok().and_then(|age| now.checked_sub(age)),
        None => OffsetDateTime::parse(&text.trim().replacen(' ', "T", 1), &Rfc3339).ok().map(SystemTime::from),
    };
    match time.filter(|time| *time >= UNIX_EPOCH) {
        // The newest backup would be taken, which has the very mistake that is to be undone.
        Some(time) if time > now + Duration::from_secs(60) => Err("that is in the future; check its time zone"),
        time => time.ok_or("write '10 minutes ago', or a time with its zone, such as 2027-01-31T14:05:00+01:00"),
    }
}

/// Never replaces a file: backups may need its key.
pub(super) fn generate_key(path: &Path, output: Output) -> Result<Exit, CliError> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(Identities::generate().as_bytes()).and(file.sync_all()));
    written.map_err(|source| CliError::Unwritable { path: path.to_owned(), source })?;
    note(format_args!(
        "{} has a new key. Keep a copy elsewhere: its backups cannot be restored without it",
        path.display()
    ));
    if output == Output::Json {
        print_json(&serde_json::json!({ "outcome": "ok" }))?;
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_in_the_past_and_has_a_zone() {
        let now = humantime::parse_rfc3339("2027-01-31T13:15:00Z").expect("a time");
        for text in ["10 minutes ago", "9min 60s ago", "2027-01-31T14:05:00+01:00", "2027-01-31 13:05:00.000Z"] {
            assert_eq!(past(text, now), Ok(now - Duration::from_secs(600)), "{text}");
        }
        for text in ["", "ago", "10 minutes", "2027-01-31 13:05:00", "2027-01-31T14:05:00Z", "99 years ago"] {
            assert!(past(text, now).is_err(), "{text}");
        }
    }
}

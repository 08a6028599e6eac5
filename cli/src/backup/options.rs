//! The options that name a backup location with its key, a backup, and the backups to keep.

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
use quorate_rpc::tls::read_pem;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::BackupError;
use crate::args::globals::Output;
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{note, print_json};
use crate::private;

#[derive(Clone, Debug, Args)]
pub(super) struct Place {
    /// A directory, or s3://BUCKET/PREFIX.
    place: String,
    /// A file of `quorate backup keygen` or `age-keygen`. Its first key encrypts, and all decrypt. A file with the
    /// public key alone makes full backups, and cannot read them.
    #[arg(long, value_name = "FILE", env = "QUORATE_BACKUP_IDENTITY", hide_env_values = true)]
    identity: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Which {
    #[command(flatten)]
    place: Place,
    /// Which backup [default: the last].
    #[arg(long, value_name = "NUMBER", value_parser = numbers::positive)]
    pub(super) backup: Option<NonZeroU32>,
    /// The last backup up to this time: '10 minutes ago', or 2027-01-31T14:05:00+01:00.
    #[arg(long, value_name = "TIME", conflicts_with = "backup")]
    #[arg(value_parser = |text: &str| past(text, SystemTime::now()))]
    pub(super) at: Option<SystemTime>,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Keep {
    /// Delete old backups, but keep this many of each cluster.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_last: Option<NonZeroU32>,
    /// Delete old backups, but keep those that are at most this much older than their cluster's newest, such as 90min,
    /// 30d or 6months.
    #[arg(long, value_name = "TIME", value_parser = retention)]
    keep_within: Option<Retention>,
    /// Delete old backups, but keep the last one of each of this many hours.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_hourly: Option<NonZeroU32>,
    /// Delete old backups, but keep the last one of each of this many days.
    #[arg(long, value_name = "COUNT", value_parser = numbers::positive)]
    keep_daily: Option<NonZeroU32>,
}

/// The value of --keep-within.
#[derive(Clone, Copy, Debug)]
struct Retention {
    time: Duration,
    /// Whether the unit `m` occurs. It means minutes elsewhere in Quorate, and months in restic's option of this name.
    is_ambiguous: bool,
}

impl Keep {
    pub(super) fn rule(&self) -> Rule {
        if self.keep_within.is_some_and(|it| it.is_ambiguous) {
            note(
                "warning: the m of --keep-within may mean minutes or months, so backups are kept for months. Write \
                 min or months, as in 90min or 6months",
            );
        }
        let within = self.keep_within.map(|it| it.time);
        Rule { last: self.keep_last, within, hourly: self.keep_hourly, daily: self.keep_daily }
    }
}

/// Takes the longer reading of a bare `m`.
fn retention(text: &str) -> Result<Retention, String> {
    let characters = Vec::from_iter(text.chars());
    let words = characters.chunk_by(|one, next| one.is_alphabetic() == next.is_alphabetic());
    let in_months: String = words.flat_map(|word| if word == ['m'] { &['M'] } else { word }).collect();
    let time = humantime::parse_duration(&in_months)
        .map_err(|error| format!("{error}; write a time such as 90min or 6months"))?;
    let is_ambiguous = in_months != text;
    // restic counts by the calendar: a month may have 31 days in place of 30.44, and a year one more.
    let slack = if is_ambiguous { time / 50 + Duration::from_hours(24) } else { Duration::ZERO };
    Ok(Retention { time: time.saturating_add(slack), is_ambiguous })
}

impl Place {
    /// The bytes of the file of --identity, unless it is a pipe, which can be read only once.
    pub(super) fn identity(&self) -> Option<Vec<u8>> {
        read_pem(self.identity.as_ref().filter(|it| it.is_file())?).ok().map(Vec::from)
    }

    pub(super) async fn open(&self, may_make: bool) -> Result<Archive, CliError> {
        check_name(Path::new(&self.place))?;
        let identities = match &self.identity {
            None => Identities::default(),
            Some(path) => {
                check_name(path)?;
                read_pem(path).map_err(|source| CliError::Unreadable { path: path.clone(), source })?.parse()?
            }
        };
        if identities.is_write_only() && !may_make {
            return Err(BackupError::PublicKey.into());
        }
        if may_make {
            private::close_new_files(Path::new(&self.place));
            if let Err(warning) = private::close_entries(Path::new(&self.place), Archive::has_entry) {
                note(format_args!("warning: {warning}"));
            }
        }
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

/// Refuses a secret key in place of the name of a file: any later error would print the key.
fn check_name(path: &Path) -> Result<(), BackupError> {
    let name = path.to_string_lossy().to_uppercase();
    let is_key = ["AGE-SECRET-KEY-1", "AGE-SECRET-KEY-PQ-1"].iter().any(|start| name.contains(start));
    if is_key { Err(BackupError::KeyForFile) } else { Ok(()) }
}

/// Parses a time in the past. A time without a fraction stands for the end of its second, since `list` shows times
/// rounded down.
fn past(text: &str, now: SystemTime) -> Result<SystemTime, &'static str> {
    let time = match text.trim().strip_suffix("ago") {
        Some(age) => humantime::parse_duration(age.trim()).ok().and_then(|age| now.checked_sub(age)),
        None => OffsetDateTime::parse(&text.trim().replacen(' ', "T", 1), &Rfc3339)
            .ok()
            .map(|time| SystemTime::from(time) + Duration::from_secs((!text.contains('.')).into())),
    };
    match time.filter(|time| *time >= UNIX_EPOCH) {
        // The newest backup would be taken, which has the very mistake that is to be undone.
        Some(time) if time > now + Duration::from_mins(1) => Err("that is in the future; check its time zone"),
        time => time.ok_or("write '10 minutes ago', or a time with its zone, such as 2027-01-31T14:05:00+01:00"),
    }
}

/// Writes a new encryption key to `path`. Never replaces a file, because backups may need the key in that file.
pub(super) fn generate_key(path: &Path, output: Output) -> Result<Exit, CliError> {
    check_name(path)?;
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let key = Identities::generate();
    let public = key.parse::<Identities>()?.recipient().expect("it has a key");
    let written = file.and_then(|mut file| file.write_all(key.as_bytes()).and(file.sync_all()));
    written.map_err(|source| CliError::Unwritable { path: path.to_owned(), source })?;
    note(format_args!(
        "{} has a new key. Keep a copy elsewhere: its backups cannot be restored without it. Its public key is \
         {public}",
        path.display()
    ));
    if output == Output::Json {
        print_json(&serde_json::json!({ "outcome": "ok", "public_key": public }))?;
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_m_keeps_the_longest_months() {
        let days = |text| retention(text).map(|it| (it.time.as_secs() / (24 * 60 * 60), it.is_ambiguous));
        assert_eq!(["1m", "6m", "1y 1m2d"].map(days), [Ok((32, true)), Ok((187, true)), Ok((406, true))]);
        assert_eq!(["6min", "6ms", "6months", "6M"].map(days), [0, 0, 182, 182].map(|days| Ok((days, false))));
    }

    #[test]
    fn a_time_is_in_the_past_and_has_a_zone() {
        let now = humantime::parse_rfc3339("2027-01-31T13:15:00Z").expect("a time");
        for text in ["10 minutes ago", "9min 60s ago", "2027-01-31T14:04:59+01:00", "2027-01-31 13:05:00.000Z"] {
            assert_eq!(past(text, now), Ok(now - Duration::from_mins(10)), "{text}");
        }
        for text in ["", "ago", "10 minutes", "2027-01-31 13:05:00", "2027-01-31T14:05:00Z", "99 years ago"] {
            assert!(past(text, now).is_err(), "{text}");
        }
    }
}

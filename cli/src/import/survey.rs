//! Survey of the source: what the server can report, and what it holds beside the keys of one database.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_gateway::import::Value;

use super::Refused;
use super::source::{Source, SourceError, field, list, text};
use crate::error::CliError;
use crate::output::{self, Count};

/// A greater difference of the clocks gets a note.
const SKEW_SECONDS_MAX: u64 = 5;

pub(super) struct Survey {
    /// The number of keys in the database at the start.
    pub(super) keys: u64,
    /// The other masters of a Redis Cluster.
    pub(super) other_shards: Vec<Shard>,
    /// The epoch and the slots of the source's shard, as it sees them.
    slots: String,
    /// Whether the source has `PEXPIRETIME`, as Redis has from 7.0 on.
    pub(super) tells_expiry: bool,
    pub(super) has_field_expiry: bool,
    /// The things that the import leaves behind, each with a reason code for programs and a text for people.
    pub(super) not_taken: Vec<(&'static str, String)>,
}

/// A master of a Redis Cluster.
pub(super) struct Shard {
    pub(super) address: String,
    /// The host name that the master announces. Empty if there is none.
    pub(super) host: String,
    pub(super) has_slots: bool,
}

impl Survey {
    pub(super) fn of(source: &mut Source<'_>) -> Result<Self, CliError> {
        let [info, functions, nodes, expiry, field_expiry] = source.pipeline([
            &[b"INFO"],
            &[b"FUNCTION", b"LIST"],
            &[b"CLUSTER", b"NODES"],
            &[b"PEXPIRETIME", b"key"],
            &[b"HPTTL", b"key", b"FIELDS", b"1", b"field"],
        ])?;
        let info = text(info).map_err(SourceError::from)?;
        if field(&info, "server_name") == Some("quorate") {
            return Err(CliError::usage(Refused::Quorate));
        } else if field(&info, "master_link_status") == Some("down") {
            return Err(CliError::usage(Refused::StaleReplica));
        }
        let (mut keys, mut not_taken) = (0, Vec::new());
        let is_cluster = field(&info, "cluster_enabled") == Some("1");
        let nodes = is_cluster.then(|| text(nodes)).transpose().map_err(SourceError::from)?.unwrap_or_default();
        let slots = own_slots(&nodes);
        // Only the two masters concerned show a slot that is on its way.
        if slots.contains('[') {
            return Err(CliError::usage(Refused::Resharding));
        }
        let chosen = source.server.url.database;
        for (number, count) in info.lines().filter_map(database) {
            let url = &source.server.url;
            let shard = if is_cluster { format!(" at {}:{}", url.host, url.port) } else { String::new() };
            let other = format!("database {number} with {}{shard}", Count(count, "key"));
            if number == chosen.unwrap_or(0) {
                keys = count;
            } else if chosen.is_some() {
                output::note(format_args!("the source also has {other}"));
            } else {
                not_taken.push(("database", format!("{other}; import it with /{number} and another --bucket")));
            }
        }
        if list(functions).is_ok_and(|libraries| !libraries.is_empty()) {
            not_taken.push(("functions", "the source's functions; Quorate runs scripts, but has no FCALL".to_owned()));
        }
        let knows = |reply| !matches!(reply, Value::Error(text) if text.starts_with("ERR"));
        Ok(Self {
            keys,
            other_shards: other_shards(&nodes),
            slots,
            tells_expiry: knows(expiry),
            has_field_expiry: knows(field_expiry),
            not_taken,
        })
    }

    /// Fails if a slot has come to the shard or left it since the survey, or has begun to.
    pub(super) fn check_slots(&self, source: &mut Source<'_>) -> Result<(), SourceError> {
        let is_same = self.slots.is_empty() || own_slots(&text(source.ask(&[b"CLUSTER", b"NODES"])?)?) == self.slots;
        if is_same { Ok(()) } else { Err(SourceError::Resharded) }
    }
}

/// Warns if keys will expire sooner or later than at the source.
pub(super) fn note_clock(source: &mut Source<'_>, now: SystemTime) -> Result<(), SourceError> {
    let time = list(source.ask(&[b"TIME"])?).unwrap_or_default();
    let theirs = time.into_iter().next().and_then(|seconds| text(seconds).ok()?.parse().ok());
    let skew = theirs.map_or(0, |it| now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().abs_diff(it));
    if skew > SKEW_SECONDS_MAX {
        output::note(format_args!("the clocks of source and cluster differ by {skew} s, and so may the life of a key"));
    }
    Ok(())
}

/// Reads `db3:keys=7,..`.
fn database(line: &str) -> Option<(u32, u64)> {
    let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
    number.parse().ok().zip(rest.split(',').next()?.parse().ok())
}

/// Returns the fields of each master in the output of `CLUSTER NODES`, and whether it is the source or its master.
fn masters(nodes: &str) -> impl Iterator<Item = (Vec<&str>, bool)> {
    let own = nodes.lines().find(|line| line.contains("myself")).unwrap_or_default();
    let lines = nodes.lines().map(|line| Vec::from_iter(line.split(' ')));
    let masters = lines.filter(|fields| fields.len() >= 8 && fields[2].contains("master"));
    masters.map(move |fields| {
        let is_own = own.split(' ').any(|it| it == fields[0]);
        (fields, is_own)
    })
}

fn own_slots(nodes: &str) -> String {
    let own = masters(nodes).find(|(_, is_own)| *is_own);
    own.map(|(fields, _)| format!("{} {}", fields[6], fields[8..].join(" "))).unwrap_or_default()
}

/// A master without slots counts too, unless it has failed: it may hold the keys of a slot that is on its way.
fn other_shards(nodes: &str) -> Vec<Shard> {
    let others = masters(nodes).filter(|(fields, is_own)| !is_own && (fields.len() > 8 || fields[2] == "master"));
    let shard = |(fields, _): (Vec<&str>, bool)| Shard {
        address: fields[1].split('@').next().unwrap_or_default().to_owned(),
        host: fields[1].split(',').nth(1).unwrap_or_default().to_owned(),
        has_slots: fields.len() > 8,
    };
    others.map(shard).collect()
}

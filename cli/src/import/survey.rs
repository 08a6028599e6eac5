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
    /// The addresses of the other masters of a Redis Cluster.
    pub(super) other_shards: Vec<String>,
    /// Whether the source has `PEXPIRETIME`, as Redis has from 7.0 on.
    pub(super) tells_expiry: bool,
    pub(super) has_field_expiry: bool,
    /// The things that the import leaves behind, each with a reason code for programs and a text for people.
    pub(super) not_taken: Vec<(&'static str, String)>,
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
        let chosen = source.server.url.database;
        for (number, count) in info.lines().filter_map(database) {
            let other = format!("database {number} with {}", Count(count, "key"));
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
            other_shards: other_shards(&nodes).into_iter().map(str::to_owned).collect(),
            tells_expiry: knows(expiry),
            has_field_expiry: knows(field_expiry),
            not_taken,
        })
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

/// Returns the addresses of the nodes with slots in the output of `CLUSTER NODES`, except the source and its master.
fn other_shards(nodes: &str) -> Vec<&str> {
    let own = nodes.lines().find(|line| line.contains("myself")).unwrap_or_default();
    let address = |line| match str::split(line, ' ').collect::<Vec<_>>()[..] {
        [id, address, _, _, _, _, _, _, _slots, ..] if !own.split(' ').any(|it| it == id) => address.split('@').next(),
        _ => None,
    };
    nodes.lines().filter_map(address).collect()
}

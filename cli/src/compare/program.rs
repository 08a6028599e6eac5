//! `quorate compare --run`: runs a user's command once for each level, and says which level each group of its keys
//! needs.
//!
//! - *Upon a command that fails or hangs at some levels*: that is a result, and the comparison goes on.
//! - *Upon a command that passes at no level*: the report is written, and the exit code is 1.
//! - *Upon a command that sends no request*: stop at once, with the end of its output.

mod page;
mod report;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_lab::cluster::{ClusterSpec, LogTail, Pair, Ports};
use quorate_lab::compare::program::judge::judge;
use quorate_lab::compare::program::{self, Ending, Program, ProgramError};
use quorate_lab::compare::{Nodes, plan};
use quorate_protocol::Level;
use quorate_ring::NodeId;
use tokio_util::sync::CancellationToken;

use self::report::{Report, Run};
use super::{COMPARISON, Compare, Failure, written};
use crate::args::globals::Output;
use crate::demo::{PORT_BASE, WORST_CASE_LAG};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::text::OneLine;
use crate::{output, process};

/// The round trip between nodes, unless `--latency` or `--regions` sets one. It gives each level its price.
const ROUND_TRIP: Duration = Duration::from_millis(5);

/// The comparison of a program has failed.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("{level} cannot be a cluster's default: name one level for reads and writes, without +session")]
    NoDefault { level: String },
    #[error("at {level}")]
    Level { level: Level, source: ProgramError },
    #[error(
        "the command sent no request for a key, and {ending}; it must connect to $QUORATE_CLUSTER, $REDIS_URL or \
         $QUORATE_URL. Its output ends:\n{output}"
    )]
    NoRequest { ending: String, output: LogTail },
    #[error("the command passed at no level; at {level} it {ending}. Its output ends:\n{output}")]
    NeverPassed { level: Level, ending: String, output: LogTail },
}

pub(super) async fn compare(
    command: &Compare,
    line: &str,
    format: Output,
    stop: &CancellationToken,
) -> Result<Exit, CliError> {
    let program = program(command, line)?;
    let levels = levels(command, &program.cluster)?;
    std::fs::create_dir_all(&command.out).map_err(written(&command.out))?;
    let page = command.out.join("report.html");
    // The report of an earlier run would not match the new output.
    let _may_be_absent = [&page, &page.with_extension("json")].map(std::fs::remove_file);
    let mut runs = Vec::new();
    for level in levels {
        let log = log_of(&command.out, level);
        output::note(format_args!("running the command at {level}; its output goes to {}", log.display()));
        let ran = program::run(&program, level, &log, stop).await.map_err(|source| match source {
            ProgramError::Stopped => process::interrupted(COMPARISON),
            source => CliError::failure(RunError::Level { level, source }),
        })?;
        let groups = judge(ran.lines, |bucket, key| group_of(&command.group, bucket, key));
        if groups.is_empty() && runs.is_empty() {
            return Err(CliError::failure(RunError::NoRequest {
                ending: ended(ran.ending),
                output: LogTail::read(&log),
            }));
        }
        if program.schedule.first().is_some_and(|fault| fault.from > ran.took) {
            output::note("the command ended before the first fault; give times, as in --faults kill:n2@0s-5s");
        }
        runs.push(Run { level, ending: ran.ending, seconds: ran.took.as_secs_f64(), groups });
    }
    let report = Report::new(line, runs);
    let json = serde_json::to_string_pretty(&report).expect("a report has text keys and plain values");
    for (path, text) in [(page.with_extension("json"), json), (page.clone(), page::render(&report))] {
        // A full disk must not lose the result of a long run.
        std::fs::write(&path, text).map_err(written(&path)).inspect_err(|_| output::note(&report))?;
    }
    match format {
        Output::Json => output::print_json(&report.fields(&page))?,
        Output::Table | Output::Raw => output::print(format_args!("{report}\n\nthe report: {}", page.display()))?,
    }
    let Some(&Run { level, ending, .. }) = report.runs.last().filter(|_| !report.has_passed()) else {
        return Ok(Exit::Ok);
    };
    let output = LogTail::read(&log_of(&command.out, level));
    Err(CliError::failure(RunError::NeverPassed { level, ending: ended(ending), output }))
}

fn program(command: &Compare, line: &str) -> Result<Program, CliError> {
    let mut cluster = command.geography.applied_to(ClusterSpec {
        ports: Ports::PreferredBase(PORT_BASE),
        doors: true,
        enable_faults: true,
        worst_case_lag: Some(WORST_CASE_LAG),
        bug: command.planted.bug(),
        settings: command.set.clone(),
        ..ClusterSpec::new(process::binary()?, command.nodes)
    })?;
    let all = Vec::from_iter((1..=u64::from(cluster.nodes)).map(NodeId));
    if cluster.regions.is_empty() {
        let pairs = all.iter().flat_map(|a| all.iter().filter_map(|b| Pair::new(*a, *b).ok()));
        cluster.latency.splice(..0, pairs.map(|pair| (pair, ROUND_TRIP)));
    }
    let (nodes, time_max) =
        (Nodes { all: &all, regions: cluster.regions.nodes() }, Duration::from_secs(command.seconds));
    let (faults, seed) = (command.faults.clone().unwrap_or_default(), command.seed.unwrap_or_else(rand::random));
    let schedule = plan(&faults, nodes, time_max, seed).map_err(Failure::from)?;
    if !schedule.is_empty() {
        output::note(format_args!("seed {seed}"));
    }
    Ok(Program { command: line.to_owned(), time_max, cluster, schedule })
}

/// The levels that were asked for, each as the default of a cluster, from weak to strong.
fn levels(command: &Compare, cluster: &ClusterSpec) -> Result<Vec<Level>, CliError> {
    let mut levels = Vec::new();
    for asked in command.levels() {
        if asked.session || asked.read != asked.write {
            return Err(CliError::usage(RunError::NoDefault { level: asked.to_string() }));
        }
        asked.check(cluster.replicas()).map_err(CliError::usage)?;
        asked.check_regions(cluster.regions.nodes()).map_err(CliError::usage)?;
        if levels.contains(&asked.read) {
            return Err(Failure::Twice { level: asked.to_string() }.into());
        }
        levels.push(asked.read);
    }
    levels.sort_by_key(|level| match level {
        Level::Any | Level::One => 0,
        Level::Counts { .. } | Level::Within(_) => 1,
        Level::LocalQuorum | Level::LocalQuorumIn(_) => 2,
        Level::Quorum => 3,
        Level::EachQuorum | Level::All => 4,
        Level::Linearizable => 5,
    });
    Ok(levels)
}

fn log_of(out: &Path, level: Level) -> PathBuf {
    out.join(format!("output-{}.txt", level.to_string().replace(':', "-")))
}

/// The group of a key: the first pattern that matches, or else the key up to its first `:` or `/`. Without those, a
/// number ends the name, so that `user7` is in `user*`.
fn group_of(patterns: &[String], bucket: &str, key: &[u8]) -> String {
    let by_prefix = || {
        let separator = key.iter().position(|byte| b":/".contains(byte)).map(|at| at + 1);
        let end = separator.or_else(|| key.iter().position(u8::is_ascii_digit));
        end.map_or_else(|| OneLine(key).to_string(), |end| format!("{}*", OneLine(&key[..end])))
    };
    let matching = patterns.iter().find(|pattern| quorate_gateway::glob_matches(pattern.as_bytes(), key));
    let name = matching.cloned().unwrap_or_else(by_prefix);
    if bucket == super::DEFAULT_BUCKET { name } else { format!("{bucket}/{name}") }
}

/// How a command has ended, as the end of a sentence.
fn ended(ending: Ending) -> String {
    match ending {
        Ending::Passed => "ended with exit code 0".to_owned(),
        Ending::Failed(code) => format!("ended with exit code {code}"),
        Ending::TimedOut => "was killed at the time limit, which --seconds sets".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_a_pattern_or_else_by_their_beginning() {
        let patterns = ["shop:*:cart".to_owned()];
        for (bucket, key, group) in [
            ("default", "shop:7:cart", "shop:*:cart"),
            ("default", "shop:7:name", "shop:*"),
            ("default", "v2/users/7", "v2/*"),
            ("default", "user7", "user*"),
            ("redis-1", "visits", "redis-1/visits"),
        ] {
            assert_eq!(group_of(&patterns, bucket, key.as_bytes()), group);
        }
    }
}

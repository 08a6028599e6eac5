//! The report of `quorate compare --run`: for each group of a program's keys, the anomalies at each level, and the
//! level that the group needs.
//!
//! A group needs the first level at which it has met no stale read, siblings, lost update or *exposed* change: a
//! linearizable change that could miss an earlier weak write. A level does not count if the program never came to read
//! the group there, or if the command failed there although it had passed at a weaker level.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use quorate_lab::compare::program::Ending;
use quorate_lab::compare::program::judge::{Findings, Groups};
use quorate_protocol::Level;
use quorate_protocol::api::failure::Micros;
use serde::Serialize;
use serde_json::json;

use crate::error::exit::Exit;
use crate::output::{Columns, Count};

/// The most groups that a table shows: those that need most.
const ROWS_MAX: usize = 40;

const CURE: &str = "cas, update or WATCH";

/// The contents of `report.json`.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) command: String,
    /// The groups that need most come first.
    pub(super) needs: Vec<Need>,
    pub(super) runs: Vec<Run>,
}

/// The run at one level.
#[derive(Debug, Serialize)]
pub(super) struct Run {
    pub(super) level: Level,
    #[serde(flatten)]
    pub(super) ending: Ending,
    pub(super) seconds: f64,
    pub(super) groups: Groups,
}

/// What one group of keys needs.
#[derive(Debug, Serialize)]
pub(super) struct Need {
    pub(super) keys: String,
    /// `None` if no level was enough.
    level: Option<Level>,
    /// Whether the program reads these keys and then overwrites them without a condition.
    condition: bool,
    /// Whether reads at that level find siblings, which the program must merge.
    merge: bool,
    /// The levels of the group's requests, if no default has changed them: their bucket or the program names them.
    own_levels: Vec<Level>,
}

impl Need {
    fn of(keys: &str, runs: &[Run]) -> Self {
        let all = || runs.iter().filter_map(|run| Some((run, run.groups.get(keys)?)));
        let is_read = all().any(|(_, found)| found.reads > 0);
        let is_tested = |it: &Findings| it.reads > 0 || (it.writes > 0 && !is_read);
        let fresh = || {
            let counted = all().filter(|(run, found)| is_tested(found) && !is_set_back(run, runs));
            counted.filter(|(_, found)| found.stale + found.exposed + found.lost_updates == 0)
        };
        let enough = fresh().find(|(_, found)| found.siblings == 0).or_else(|| fresh().next());
        let levels = all().next().map(|(_, found)| found.levels.clone()).unwrap_or_default();
        let is_same = |it: &Findings| it.levels.len() == levels.len() && it.levels.iter().all(|it| levels.contains(it));
        let is_fixed = all().all(|(_, found)| is_same(found)) && all().any(|(run, _)| !levels.contains(&run.level));
        Self {
            keys: keys.to_owned(),
            level: enough.map(|(run, _)| run.level),
            condition: all().any(|(_, found)| found.risky > 0),
            merge: enough.is_some_and(|(_, found)| found.siblings > 0),
            own_levels: if is_fixed { levels } else { Vec::new() },
        }
    }
}

/// Whether the command has failed in this run, although it had passed at a weaker level.
fn is_set_back(run: &Run, runs: &[Run]) -> bool {
    let mut weaker = runs.iter().take_while(|other| other.level != run.level);
    run.ending != Ending::Passed && weaker.any(|other| other.ending == Ending::Passed)
}

impl Report {
    pub(super) fn new(command: &str, runs: Vec<Run>) -> Self {
        let names = BTreeSet::from_iter(runs.iter().flat_map(|run| run.groups.keys()));
        let mut needs = Vec::from_iter(names.into_iter().map(|keys| Need::of(keys, &runs)));
        let position = |need: &Need| runs.iter().position(|run| Some(run.level) == need.level).unwrap_or(usize::MAX);
        needs.sort_by_key(|need| std::cmp::Reverse((need.condition, position(need))));
        Self { command: command.to_owned(), needs, runs }
    }

    /// Whether the command has passed at some level.
    pub(super) fn has_passed(&self) -> bool {
        self.runs.iter().any(|run| run.ending == Ending::Passed)
    }

    /// The fields that `--output json` prints.
    pub(super) fn fields(&self, page: &Path) -> serde_json::Value {
        let exit = if self.has_passed() { Exit::Ok } else { Exit::Failure };
        json!({ "outcome": "ok", "exit": exit, "report": page, "needs": self.needs, "runs": self.runs })
    }

    pub(super) fn headings(&self) -> Vec<String> {
        let levels = self.runs.iter().map(|run| run.level.to_string());
        ["keys".to_owned()].into_iter().chain(levels).chain(["needs".to_owned()]).collect()
    }

    /// A row for each group, and a last one for the command.
    pub(super) fn rows(&self) -> Vec<Vec<String>> {
        let row = |first: &str, cell: &dyn Fn(&Run) -> String, last: String| {
            Vec::from_iter([first.to_owned()].into_iter().chain(self.runs.iter().map(cell)).chain([last]))
        };
        let groups = self.needs.iter().take(ROWS_MAX).map(|need| {
            row(&need.keys, &|run| run.groups.get(&need.keys).map_or("no request".into(), cell), self.told(need))
        });
        let ended = |run: &Run| match run.ending {
            Ending::Passed => "passed".to_owned(),
            Ending::Failed(code) => format!("failed, exit code {code}"),
            Ending::TimedOut => format!("killed after {:.0} s", run.seconds),
        };
        groups.chain([row("the command", &ended, String::new())]).collect()
    }

    fn told(&self, need: &Need) -> String {
        let is_first = self.runs.first().map(|run| run.level) == need.level;
        let mut found = self.runs.iter().filter_map(|run| run.groups.get(&need.keys));
        let own = Vec::from_iter(need.own_levels.iter().map(Level::to_string)).join(" and ");
        match need.level {
            _ if need.condition => CURE.to_owned(),
            _ if found.all(|it| it.reads + it.writes == 0) => "unknown: all requests failed".to_owned(),
            Some(_) if !own.is_empty() => format!("{own}, as it has"),
            None if !own.is_empty() => format!("more than {own}, which it has"),
            Some(level) if need.merge => format!("{level}, and a merge"),
            Some(level) if is_first => format!("{level}, in this run"),
            Some(level) => level.to_string(),
            None => "more than a default".to_owned(),
        }
    }

    /// The sentences below the table.
    pub(super) fn notes(&self) -> Vec<String> {
        let has = |is_meant: fn(&Need) -> bool| self.needs.iter().any(is_meant);
        let hidden = self.needs.len().saturating_sub(ROWS_MAX) as u64;
        let notes = [
            (hidden > 0).then(|| {
                format!("report.json has {} more; --group 'PATTERN' joins keys into one.", Count(hidden, "group"))
            }),
            has(|need| need.condition).then(|| {
                format!(
                    "{CURE}: the program reads such a key, and then writes it without a condition.\n  \
                     If the write depends on the read, a rival's update in between is lost, at every level."
                )
            }),
            self.needs.iter().any(|need| self.told(need) == "more than a default").then(|| {
                "more than a default: some requests name a weak level, or all these levels are weak.".to_owned()
            }),
            has(|need| !need.own_levels.is_empty()).then(|| {
                "A level that a group has comes from its bucket or its requests, not from the default.".into()
            }),
            self.runs.iter().find(|run| is_set_back(run, &self.runs)).map(|Run { level, .. }| {
                format!("The command failed at {level} but passed at a weaker level; its output at {level} says why.")
            }),
            Some("The table shows what this run did. Requests that it did not send may need more.".to_owned()),
            Some("It names default levels: keep the levels and the sessions that the program asks for.".to_owned()),
        ];
        notes.into_iter().flatten().collect()
    }
}

/// What a group has met at one level.
fn cell(found: &Findings) -> String {
    let anomalies = [
        (found.stale, format!("{} of {} stale", found.stale, Count(found.reads, "read"))),
        (found.exposed, format!("{} missed a write", Count(found.exposed, "change"))),
        (found.lost_updates, Count(found.lost_updates, "lost update").to_string()),
        (found.siblings, format!("{} with siblings", Count(found.siblings, "read"))),
        (found.failures, Count(found.failures, "failure").to_string()),
    ];
    let mut parts = Vec::from_iter(anomalies.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text));
    if parts.is_empty() {
        parts.push(if found.reads + found.changes > 0 { "ok" } else { "not read" }.to_owned());
    }
    parts.extend(found.latency_micros.map(|micros| Micros(micros).to_string()));
    parts.join(", ")
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headings = self.headings();
        let mut table = Columns::new(&Vec::from_iter(headings.iter().map(String::as_str)));
        self.rows().into_iter().for_each(|row| table.row(row));
        write!(f, "{table}\n\n{}", self.notes().join("\n"))
    }
}

//! The report on a program: for each group of keys, what it has met at each level, and what it needs.
//!
//! A group needs the first level at which it has met no stale read, exposed change, siblings or lost update. A level
//! at which the program never came to read the group shows nothing, and so does not count.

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
}

impl Need {
    fn of(keys: &str, runs: &[Run]) -> Self {
        let all = || runs.iter().filter_map(|run| Some((run.level, run.groups.get(keys)?)));
        let is_read = all().any(|(_, found)| found.reads > 0);
        let is_enough =
            |it: &Findings| it.stale + it.exposed + it.siblings + it.lost_updates == 0 && (it.reads > 0 || !is_read);
        let level = all().find(|(_, found)| is_enough(found)).map(|(level, _)| level);
        Self { keys: keys.to_owned(), level, condition: all().any(|(_, found)| found.risky > 0) }
    }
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
        match (need.level, need.condition) {
            (_, true) => CURE.to_owned(),
            (Some(level), false) if is_first => format!("{level}, in this run"),
            (Some(level), false) => level.to_string(),
            (None, false) => "more than a default".to_owned(),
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
            has(|need| need.level.is_none() && !need.condition).then(|| {
                "more than a default: requests name a weak level or write with a context, or all these levels are weak."
                    .to_owned()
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
        (found.exposed, format!("{} may miss a write", Count(found.exposed, "change"))),
        (found.lost_updates, Count(found.lost_updates, "lost update").to_string()),
        (found.siblings, format!("{} with siblings", Count(found.siblings, "read"))),
        (found.failures, Count(found.failures, "failure").to_string()),
    ];
    let mut parts = Vec::from_iter(anomalies.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text));
    if parts.is_empty() {
        parts.push(if found.reads > 0 { "ok" } else { "not read" }.to_owned());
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

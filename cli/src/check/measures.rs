//! Measures of a history that do not affect the verdict: how far behind reads were, how often session guarantees
//! would have been broken, and how many updates were lost.

use std::collections::BTreeMap;

use quorate_checker::history::{History, Nanos, WordId};
use quorate_checker::measure::lost_updates;
use quorate_checker::measure::report::Rate;
use quorate_checker::promises::Facts;
use quorate_checker::sessions;
use quorate_checker::staleness::{self, BOUNDS, Level};
use quorate_protocol::api::failure::Micros;
use serde::Serialize;

use crate::output::{Columns, Count};

/// The measures of a history.
#[derive(Debug)]
pub(super) struct Measures {
    staleness: BTreeMap<Option<WordId>, Level>,
    sessions: sessions::Report,
    lost_updates: Rate,
}

/// The measures in JSON.
#[derive(Debug, Serialize)]
pub(super) struct MeasuresFields<'a> {
    staleness: Vec<StalenessFields<'a>>,
    sessions: Vec<SessionFields<'a>>,
    lost_updates: &'a Rate,
}

#[derive(Debug, Serialize)]
struct StalenessFields<'a> {
    level: Option<&'a str>,
    reads: u64,
    stale: u64,
    unjudged: u64,
    k_max: u32,
    t_p50_ns: Option<Nanos>,
    t_p99_ns: Option<Nanos>,
    t_max_ns: Option<Nanos>,
    /// The staleness by time since the last acknowledgement. Steps without reads are left out.
    curve: Vec<StepFields>,
}

#[derive(Debug, Serialize)]
struct StepFields {
    /// The bound in nanoseconds. Null means no bound.
    within_ns: Option<Nanos>,
    reads: u64,
    fresh: u64,
}

#[derive(Debug, Serialize)]
struct SessionFields<'a> {
    guarantee: String,
    level: Option<&'a str>,
    judged: u64,
    violations: u64,
}

impl Measures {
    pub(super) fn of(history: &History, facts: &Facts) -> Self {
        let (staleness, lost_updates) = (staleness::check(history), lost_updates(history));
        Self { staleness, lost_updates, sessions: facts.allowing(history, |allow| sessions::check(history, allow)) }
    }

    pub(super) fn fields<'a>(&'a self, history: &'a History) -> MeasuresFields<'a> {
        let text = |level: &Option<WordId>| level.map(|level| history.names.word_text(level));
        let staleness = self.staleness.iter().map(|(level, found)| StalenessFields {
            level: text(level),
            reads: found.reads,
            stale: found.stale,
            unjudged: found.unjudged,
            k_max: found.k_max,
            t_p50_ns: found.t.p50,
            t_p99_ns: found.t.p99,
            t_max_ns: found.t.max,
            curve: curve(found),
        });
        let sessions = self.sessions.by_level.iter().map(|((guarantee, level), rate)| SessionFields {
            guarantee: guarantee.to_string(),
            level: text(level),
            judged: rate.judged,
            violations: rate.violations,
        });
        MeasuresFields {
            staleness: staleness.collect(),
            sessions: sessions.collect(),
            lost_updates: &self.lost_updates,
        }
    }

    /// Formats the measures as tables, and leaves out the tables without rows.
    pub(super) fn told(&self, history: &History) -> Vec<String> {
        let text = |level: &Option<WordId>| level.map_or("-", |level| history.names.word_text(level)).to_owned();
        let mut tables = Vec::new();
        if !self.staleness.is_empty() {
            let mut table = Columns::new(&[
                "reads at",
                "#reads",
                "#stale",
                "#unjudged",
                "#writes behind, most",
                "#time behind, p50",
                "#p99",
                "#most",
            ]);
            for (level, found) in &self.staleness {
                let times = [found.t.p50, found.t.p99, found.t.max].map(time);
                let counts =
                    [found.reads, found.stale, found.unjudged, found.k_max.into()].map(|count| count.to_string());
                table.row(std::iter::once(text(level)).chain(counts).chain(times));
            }
            tables.push(table.to_string());
        }
        if !self.sessions.by_level.is_empty() {
            let mut table = Columns::new(&["guarantee, measured", "reads at", "#judged", "#broken", "#rate"]);
            for ((guarantee, level), rate) in &self.sessions.by_level {
                let percent = Rate::of(rate.violations, rate.judged).percent;
                table.row([
                    guarantee.to_string(),
                    text(level),
                    rate.judged.to_string(),
                    rate.violations.to_string(),
                    percent.map_or_else(|| "-".to_owned(), |percent| format!("{percent:.2}%")),
                ]);
            }
            tables.push(table.to_string());
        }
        if let Rate { judged: judged @ 1.., count, .. } = self.lost_updates {
            tables.push(format!(
                "lost updates, measured: {count} of {} after a read replaced a write that the read had not seen",
                Count(judged, "write")
            ));
        }
        tables
    }
}

pub(super) fn time(t: Option<Nanos>) -> String {
    t.map_or_else(|| "-".to_owned(), |t| Micros(t / 1_000).to_string())
}

fn curve(found: &Level) -> Vec<StepFields> {
    let steps = BOUNDS.iter().copied().map(Some).chain([None]).zip(found.curve).filter(|(_, step)| step.reads > 0);
    steps.map(|(within_ns, step)| StepFields { within_ns, reads: step.reads, fresh: step.fresh }).collect()
}

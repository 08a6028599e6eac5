//! The table that ends some stories, and puts their levels or their writes side by side.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use quorate_lab::story::Story;
use quorate_lab::story::record::{Ending, Stamps};

use super::Scene;
use super::timeline::played;
use crate::output::Columns;

/// A table of texts, for the terminal or the page.
pub(super) struct Summary {
    /// A heading that begins with `#` marks a column of numbers.
    pub(super) headings: Vec<String>,
    pub(super) rows: Vec<Vec<String>>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Columns::new(&Vec::from_iter(self.headings.iter().map(String::as_str)));
        self.rows.iter().for_each(|row| table.row(row.clone()));
        table.fmt(f)
    }
}

/// The table of a story, if the story has one.
pub(super) fn of(story: Story, scenes: &[Scene]) -> Option<Summary> {
    match story {
        Story::Partition => Some(sides(scenes)),
        Story::Distance => Some(prices(scenes)),
        Story::LastWriteWins => Some(stamps(scenes)),
        _ => None,
    }
}

/// What each level served on both sides of the partition.
fn sides(scenes: &[Scene]) -> Summary {
    let headings = ["level", "alone: read", "write", "majority: read", "write", "afterwards"];
    let rows = scenes.iter().map(|scene| &scene.judged.run).map(|run| {
        let served = played(run).map(|(_, it)| match (it.answer.ending, run.clients[it.client].as_str()) {
            (Ending::Ok, "C") => it.answer.texts().join(" + "),
            (Ending::Ok, _) => "served".to_owned(),
            (Ending::NotApplied, _) => "refused".to_owned(),
            (Ending::Unknown | Ending::Conflict, _) => "unknown".to_owned(),
        });
        std::iter::once(run.level.to_string()).chain(served).collect()
    });
    Summary { headings: headings.map(str::to_owned).into(), rows: rows.collect() }
}

/// How long the write and the read took at each level and distance.
fn prices(scenes: &[Scene]) -> Summary {
    let distances = scenes.iter().take(1).flat_map(|scene| &scene.judged.run.faults);
    let headings = distances.flat_map(|it| [format!("#{} apart: write", it.target), "#read".to_owned()]);
    let rows = scenes.iter().map(|scene| &scene.judged.run).map(|run| {
        let times = played(run).map(|(_, it)| format!("{:.1}ms", (it.end - it.call).as_secs_f64() * 1e3));
        std::iter::once(run.level.to_string()).chain(times).collect()
    });
    Summary { headings: std::iter::once("level".to_owned()).chain(headings).collect(), rows: rows.collect() }
}

/// The three stamps of each write.
fn stamps(scenes: &[Scene]) -> Summary {
    let headings = ["write", "wall clock", "Lamport", "version vector"];
    let stamps = scenes.iter().flat_map(|scene| &scene.judged.run.stamps);
    let rows = stamps.map(|Stamps { value, wall_ms, lamport: (counter, node), vector }| {
        let wall = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(*wall_ms));
        vec![value.clone(), wall.to_string(), format!("({counter}, {node})"), vector.clone()]
    });
    Summary { headings: headings.map(str::to_owned).into(), rows: rows.collect() }
}

//! The ladder: a comparison across regions in one picture. A row says what a level costs, how available it is, and
//! which anomalies it has shown.
//!
//! The SVG stands alone, or takes the text colour of the page that it is in. Names of levels and regions need no
//! escape.

use quorate_checker::level::{self, Access};
use quorate_checker::measure::report::{Grade, Level, Region, Report};

use super::table::{percent, time};

const WIDTH: usize = 1_240;
const HEAD: usize = 108;
const ROW: usize = 38;

/// Where the columns begin: replicas, reads, writes, availability, anomalies.
const REPLICAS: usize = 130;
const READS: usize = 290;
const WRITES: usize = 445;
const ANSWERED: usize = 610;
const ANOMALIES: usize = 740;
const CELL: usize = 82;

const STYLE: &str = ".ladder{font:13px system-ui,sans-serif;fill:currentColor}\
    .ladder:not(:root){display:block;min-width:900px}.ladder:root{color:#1c2330;background:#fff}\
    @media(prefers-color-scheme:dark){.ladder:root{color:#e6e9ef;background:#0d1117}}\
    .ladder .title{font-size:16px;font-weight:600}\
    .ladder .strong{font-weight:600}.ladder .small{font-size:12px;opacity:.75}.ladder .mid{text-anchor:middle}\
    .ladder .rule{opacity:.14}.ladder .near{fill:#2f7de1}.ladder .far{fill:#2f7de1;opacity:.35}\
    .ladder .served{fill:#1f9d6b}.ladder .seen{fill:#e8862b;opacity:.28}";

/// The two lines of a heading, and the cell of a level that has shown the anomaly.
type Anomaly = (&'static str, &'static str, fn(&Level) -> Option<String>);

const ALL_ANOMALIES: [Anomaly; 6] = [
    ("stale", "reads", |it| share(it.staleness.reads.percent)),
    ("behind by", "at most", |it| it.staleness.age_ns.max.map(|ns| time(Some(ns)))),
    ("own write", "missed", |it| share(it.sessions.read_your_writes.percent)),
    ("effect before", "its cause", |it| share(it.missed_causes.percent)),
    ("put did not", "replace", |it| share(it.failed_to_replace.percent)),
    ("siblings", "made", |it| (it.siblings.made > 0).then(|| it.siblings.made.to_string())),
];

fn share(of_all: Option<f64>) -> Option<String> {
    (of_all? > 0.0).then(|| percent(of_all))
}

fn text(class: &str, x: usize, y: usize, words: &str) -> String {
    format!("<text class=\"{class}\" x=\"{x}\" y=\"{y}\">{}</text>\n", words.replace('<', "&lt;"))
}

fn bar(class: &str, (x, y): (usize, usize), width: usize, height: usize) -> String {
    format!("<rect class=\"{class}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\" rx=\"2\"/>\n")
}

fn medians(region: &Region) -> [Option<u64>; 2] {
    [region.latency.read.p50_ns, region.latency.write.p50_ns]
}

/// Draws the ladder as SVG. Returns `None` if the report has no regions.
pub(super) fn draw(report: &Report) -> Option<String> {
    let first = report.levels.first().filter(|level| !level.regions.is_empty())?;
    let slowest = report.levels.iter().flat_map(|level| &level.regions).flat_map(medians).flatten().max().unwrap_or(0);
    let height = HEAD + ROW * report.levels.len() + 34;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" class=\"ladder\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
         aria-label=\"Latency, availability and anomalies of each level\">\n<style>{STYLE}</style>\n"
    );
    svg += &text("title", 10, 24, &title(first, report.run.replicas));
    for (x, title) in [
        (REPLICAS, "What it waits for"),
        (READS, "What it costs"),
        (ANSWERED, "How available"),
        (ANOMALIES + 8, "Which anomalies it showed"),
    ] {
        svg += &text("strong", x, 58, title);
    }
    let heading = |class, x, upper, lower| text(class, x, 82, upper) + &text(class, x, 97, lower);
    svg += &heading("small", REPLICAS, "replicas that", "must answer");
    svg += &heading("small", READS, "median read,", "best to worst region");
    svg += &heading("small", WRITES, "median write,", "best to worst region");
    svg += &heading("small", ANSWERED, "answered in the", "worst region");
    for (column, (upper, lower, _)) in ALL_ANOMALIES.iter().enumerate() {
        svg += &heading("small mid", ANOMALIES + CELL * column + CELL / 2, upper, lower);
    }
    for (number, level) in report.levels.iter().enumerate() {
        let top = HEAD + ROW * number;
        svg += &row(level, top, slowest.max(1));
        let [counts, remark] = waits_for(&level.read, &level.write, report.run.replicas);
        svg += &(text("", REPLICAS, top + 17, &counts) + &text("small", REPLICAS, top + 32, &remark));
    }
    svg += &bar("rule", (10, height - 34), WIDTH - 20, 1);
    Some(svg + &text("small", 10, height - 12, &setting(first)) + "</svg>\n")
}

fn row(level: &Level, top: usize, slowest: u64) -> String {
    let mut svg = bar("rule", (10, top), WIDTH - 20, 1);
    let remark = match level.verdict {
        Grade::Violation => Some("promise BROKEN".to_owned()),
        Grade::Invalid => Some("invalid run".to_owned()),
        Grade::Kept | Grade::Undecided => level.answered_alone.percent.map(|share| format!("{share:.1}% local")),
    };
    let name = text("strong", 10, top + if remark.is_some() { 17 } else { 24 }, &level.name);
    // A long name is squeezed into its column.
    svg += &if level.name.len() > 14 {
        name.replacen('>', " textLength=\"112\" lengthAdjust=\"spacingAndGlyphs\">", 1)
    } else {
        name
    };
    svg.extend(remark.map(|words| text("small", 10, top + 32, &words)));
    for (access, x) in [READS, WRITES].into_iter().enumerate() {
        let all = level.regions.iter().filter_map(|region| medians(region)[access]);
        let (best, worst) = (all.clone().min(), all.max());
        svg += &text("", x, top + 18, &format!("{} to {}", time(best), time(worst)));
        for (class, ns) in [("far", worst), ("near", best)] {
            svg.extend(ns.map(|ns| bar(class, (x, top + 24), (140 * ns / slowest).max(2) as usize, 6)));
        }
    }
    let answered = level.regions.iter().filter_map(|region| region.operations.all.ok_percent).reduce(f64::min);
    svg += &(text("", ANSWERED, top + 18, &percent(answered)) + &bar("rule", (ANSWERED, top + 24), 100, 6));
    svg += &bar("served", (ANSWERED, top + 24), answered.unwrap_or(0.0) as usize, 6);
    for (column, (.., shown)) in ALL_ANOMALIES.iter().enumerate() {
        let x = ANOMALIES + CELL * column;
        svg += &match shown(level) {
            Some(words) => {
                bar("seen", (x + 4, top + 6), CELL - 8, ROW - 11) + &text("mid", x + CELL / 2, top + 24, &words)
            }
            None => text("small mid", x + CELL / 2, top + 24, "none"),
        };
    }
    svg
}

/// How many replicas a key has, and where. No row can be understood without that, so it is the title.
fn title(level: &Level, replicas: u8) -> String {
    let copies = Vec::from_iter(level.regions.iter().map(|it| format!("{} in {}", it.copies, it.name))).join(", ");
    format!("Each key has {replicas} replicas: {copies}")
}

/// How many replicas answer a level's reads and writes, in two lines. The second line warns of counts that look like a
/// quorum and are none, such as `r2w2` with seven replicas.
fn waits_for(read: &str, write: &str, replicas: u8) -> [String; 2] {
    let count = |name: &str, access| match name {
        "local_quorum" => "local majority".to_owned(),
        "each_quorum" => "majority per region".to_owned(),
        _ => level::copies(name, access, replicas).map_or_else(|| name.to_owned(), |it| format!("{it} of {replicas}")),
    };
    let (reads, writes) = (count(read, Access::Read), count(write, Access::Write));
    if reads != writes {
        return [format!("read: {reads}"), format!("write: {writes}")];
    }
    let remark = level::copies(read, Access::Read, replicas)
        .filter(|count| level::is_count(read) && *count <= replicas / 2)
        .map(|count| format!("no quorum: {count} + {count} ≤ {replicas}"));
    [reads, remark.unwrap_or_default()]
}

/// The distances and the faults of the run, in one line.
fn setting(level: &Level) -> String {
    let farthest = level.regions.iter().flat_map(|region| region.round_trips_ns.iter().copied()).max();
    let farthest = farthest.map(|ns| format!("Round trips of up to {}. ", time(Some(ns)))).unwrap_or_default();
    let mut faults = Vec::from_iter(level.faults.iter().take(4).map(|it| format!("{} {}", it.kind, it.target)));
    faults.extend((level.faults.len() > 4).then(|| "more".to_owned()));
    let faults = if faults.is_empty() { "none".to_owned() } else { faults.join(", ") };
    let length = time(Some(level.window.end_ns - level.window.begin_ns));
    format!("{farthest}Faults in {length}: {faults}. Latency is measured between faults.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_that_are_no_quorum_say_so_in_their_row() {
        assert_eq!(waits_for("r2w2", "r2w2", 7), ["2 of 7", "no quorum: 2 + 2 ≤ 7"]);
        assert_eq!(waits_for("r2w2", "r2w2", 3), ["2 of 3", ""]);
        assert_eq!(waits_for("quorum", "quorum", 7), ["4 of 7", ""]);
        assert_eq!(waits_for("within:2s", "within:2s", 7), ["read: 1 of 7", "write: 4 of 7"]);
        assert_eq!(waits_for("local_quorum", "local_quorum", 7), ["local majority", ""]);
    }
}

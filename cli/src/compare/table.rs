//! A report as a table: a row per question, a column per level. Below it, why a level was judged as it was.

use quorate_checker::Overall;
use quorate_checker::measure::report::{Grade, Level, Quantiles, Rate, Region, Report};
use quorate_protocol::api::failure::Micros;

use crate::output::Columns;

/// The table's answer for a level that does not promise linearizability, after a run without a violation.
const NOT_PROMISED: &str = "no*";

/// A row of the table: the question, and a function that gives a level's answer.
type Row = (&'static str, fn(&Level) -> String);

/// Further levels get another table, so that lines fit a terminal.
const COLUMNS_MAX: usize = 4;

const ROWS: [Row; 13] = [
    ("its own promise", |level| promise(level.verdict).to_owned()),
    ("linearizable", |level| linearizable(level).to_owned()),
    ("stale reads", |level| share(&level.staleness.reads)),
    ("  behind, p50 / most", |level| pair(time(level.staleness.age_ns.p50), time(level.staleness.age_ns.max))),
    ("own write missed / went back", |level| {
        pair(share(&level.sessions.read_your_writes), share(&level.sessions.monotonic_reads))
    }),
    ("effects read before their cause", |level| share(&level.missed_causes)),
    ("lost updates", |level| share(&level.lost_updates)),
    ("writes that failed to replace", |level| {
        format!("{} of {}", level.failed_to_replace.count, level.failed_to_replace.judged)
    }),
    ("siblings made / cas conflicts", |level| pair(level.siblings.made.to_string(), share(&level.conflicts))),
    ("answered / refused / unknown", outcomes),
    ("longest gap, of all / of one", |level| {
        pair(time(Some(level.availability.longest_gap.ns)), wait(&level.availability.longest_wait_ns))
    }),
    ("latency, p50 / p99 / p99.9", latency),
    ("messages / fsyncs per operation", |level| {
        pair(number(level.cost.messages_per_operation), number(level.cost.fsyncs_per_operation))
    }),
];

/// Formats the report as a table, followed by its explanatory sentences.
pub(super) fn of(report: &Report) -> String {
    let tables = Vec::from_iter(report.levels.chunks(COLUMNS_MAX).map(|levels| of_levels(levels).to_string()));
    explained(&tables.join("\n\n"), report)
}

fn of_levels(levels: &[Level]) -> Columns {
    let names: Vec<String> = levels.iter().map(|level| format!("#{}", level.name)).collect();
    let headings: Vec<&str> = std::iter::once("").chain(names.iter().map(String::as_str)).collect();
    let mut table = Columns::new(&headings);
    for (question, answer) in ROWS {
        table.row(std::iter::once(question.to_owned()).chain(levels.iter().map(answer)));
    }
    if levels.iter().any(|level| level.answered_alone.judged > 0) {
        let alone =
            |level: &Level| level.answered_alone.percent.map_or_else(|| "-".to_owned(), |it| format!("{it:.1}%"));
        table.row(std::iter::once("reads answered alone".to_owned()).chain(levels.iter().map(alone)));
    }
    table
}

/// Formats a report on several stores as a table. The stores are too many for columns, so each has a row.
pub(super) fn of_stores(report: &Report) -> String {
    let mut table = Columns::new(&[
        "store",
        "promise",
        "verdict",
        "linearizable",
        "#stale reads",
        "#lost writes",
        "#answered",
        "#p50",
        "#p99",
    ]);
    for level in &report.levels {
        let strongest = level.promise.promised.last().filter(|name| *name != "every-level");
        table.row([
            level.name.clone(),
            strongest.map_or("durable", String::as_str).to_owned(),
            promise(level.verdict).to_owned(),
            linearizable(level).to_owned(),
            share(&level.staleness.reads),
            if level.lost_writes.judged == 0 { "-".to_owned() } else { level.lost_writes.count.to_string() },
            percent(level.operations.all.ok_percent),
            time(level.latency.all.p50_ns),
            time(level.latency.all.p99_ns),
        ]);
    }
    explained(&table, report)
}

fn explained(table: &impl std::fmt::Display, report: &Report) -> String {
    let mut sentences: Vec<String> = report.levels.iter().flat_map(sentences).collect();
    if report.levels.iter().flat_map(|level| &level.faults).any(|fault| !fault.took_effect) {
        sentences.push("nodes need seconds to notice a fault: try a longer one, with --faults or --seconds".to_owned());
    }
    if report.levels.iter().any(|it| it.verdict == Grade::Undecided || linearizable(it) == "undecided") {
        sentences
            .push("undecided: the checker found no violation, but could not rule one out for every key".to_owned());
    }
    if report.levels.iter().any(|level| linearizable(level) == NOT_PROMISED) {
        sentences.push(format!(
            "{NOT_PROMISED}: linearizability is not promised, though this run happened to show no violation"
        ));
    }
    let parts = [Some(table.to_string()), by_region(report), (!sentences.is_empty()).then(|| sentences.join("\n"))];
    Vec::from_iter(parts.into_iter().flatten()).join("\n\n")
}

/// A row for each level and region; `None` without regions.
fn by_region(report: &Report) -> Option<String> {
    report.levels.first()?.regions.first()?;
    let mut table = Columns::new(&["level", "region", "#read p50", "#write p50", "#stale reads", "#answered"]);
    for level in &report.levels {
        for Region { name, latency, staleness, operations, predicted, .. } in &level.regions {
            let cells = [
                [latency.read.p50_ns, predicted.read_ns].map(time),
                [latency.write.p50_ns, predicted.write_ns].map(time),
                [staleness.reads.percent, predicted.stale_percent].map(percent),
                [operations.all.ok_percent, predicted.ok_percent].map(percent),
            ];
            let cells = cells.map(|[measured, predicted]| format!("{measured} {:>7}", format!("({predicted})")));
            table.row([level.name.clone(), name.clone()].into_iter().chain(cells));
        }
    }
    Some(format!("{table}\nin brackets: predicted from round trips and cuts alone; latency is measured between faults"))
}

/// Returns a one-line summary of a level, which is printed as soon as the level is checked.
pub(super) fn line(level: &Level) -> String {
    let (name, reads) = (&level.name, &level.staleness.reads);
    let told = format!(
        "{} of {} reads stale, {} of operations answered",
        share(reads),
        reads.judged,
        percent(level.operations.all.ok_percent)
    );
    match level.verdict {
        Grade::Invalid => format!("{name}: invalid run, since {}; {told}", level.invalid.join(", and ")),
        verdict => format!("{name}: promise {}; {told}", promise(verdict)),
    }
}

/// Returns the sentences that explain a level's verdict; none if all is well.
fn sentences(level: &Level) -> Vec<String> {
    let name = &level.name;
    let broken = level.verdict == Grade::Violation;
    let words = level.promise.words.iter().filter(|_| broken).map(|words| format!("{name} broke its promise: {words}"));
    words.chain(level.invalid.iter().map(|why| format!("{name}: this run shows nothing: {why}"))).collect()
}

fn promise(verdict: Grade) -> &'static str {
    match verdict {
        Grade::Kept => "kept",
        Grade::Undecided => "undecided",
        Grade::Invalid => "invalid run",
        Grade::Violation => "BROKEN",
    }
}

fn linearizable(level: &Level) -> &'static str {
    match level.linearizability.verdict {
        Overall::Violation => "no",
        _ if !level.promise.is_linearizable() => NOT_PROMISED,
        Overall::Linearizable => "yes",
        Overall::Undecided => "undecided",
    }
}

fn outcomes(level: &Level) -> String {
    let all = &level.operations.all;
    [all.ok_percent, all.refused_percent, all.unknown_percent].map(percent).join(" / ")
}

fn latency(level: &Level) -> String {
    let all = &level.latency.all;
    [all.p50_ns, all.p99_ns, all.p999_ns].map(time).join(" / ")
}

fn wait(waits: &Quantiles) -> String {
    time(waits.max)
}

fn pair(one: String, other: String) -> String {
    format!("{one} / {other}")
}

fn share(rate: &Rate) -> String {
    percent(rate.percent)
}

/// Formats a percentage. A share that is not zero is never shown as zero.
pub(super) fn percent(percent: Option<f64>) -> String {
    match percent {
        None => "-".to_owned(),
        Some(share) if share > 0.0 && share < 0.01 => "<0.01%".to_owned(),
        Some(share) if share < 10.0 && share > 0.0 => format!("{share:.2}%"),
        Some(share) => format!("{share:.0}%"),
    }
}

fn number(number: Option<f64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| format!("{number:.1}"))
}

pub(super) fn time(nanos: Option<u64>) -> String {
    nanos.map_or_else(|| "-".to_owned(), |nanos| Micros(nanos / 1_000).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("../../../lab/src/compare/page/report.example.json");

    fn example() -> Report {
        serde_json::from_str(EXAMPLE).expect("the example is a report")
    }

    #[test]
    fn fourteen_lines_tell_what_each_level_gave() {
        let mut report = example();
        report.levels.truncate(2);
        for level in &mut report.levels {
            (level.verdict, level.invalid) = (Grade::Kept, Vec::new());
        }
        let text = of(&report);
        assert_eq!(text.lines().count(), 14);
        insta::assert_snapshot!(text, @r#"
                                                           one                  r2w2
        its own promise                                   kept                  kept
        linearizable                                        no                    no
        stale reads                                      3.23%                    0%
          behind, p50 / most                     29ms / 6318ms                 - / -
        own write missed / went back             0.90% / 1.13%            0% / 0.18%
        effects read before their cause                      -                     -
        lost updates                                     3.97%                    0%
        writes that failed to replace               84 of 2400            12 of 2400
        siblings made / cas conflicts              118 / 3.09%            37 / 2.88%
        answered / refused / unknown         100% / 0% / 0.19%   94% / 5.25% / 1.19%
        longest gap, of all / of one               31ms / 68ms         420ms / 924ms
        latency, p50 / p99 / p99.9       433us / 206ms / 209ms  820us / 13ms / 208ms
        messages / fsyncs per operation              3.0 / 1.9             4.3 / 2.1
        "#);
    }

    #[test]
    fn a_broken_promise_and_an_invalid_run_are_explained_below_the_table() {
        let mut report = example();
        report.levels.truncate(1);
        let level = &mut report.levels[0];
        (level.verdict, level.invalid) = (Grade::Violation, vec!["the fault kill n2 never took effect".to_owned()]);
        level.promise.words = vec!["it went back".to_owned()];
        let name = level.name.clone();
        let text = of(&report);
        assert!(text.contains("BROKEN") && text.contains(&format!("{name} broke its promise: it went back")), "{text}");
        assert!(text.ends_with("this run shows nothing: the fault kill n2 never took effect"), "{text}");
    }

    #[test]
    fn a_lucky_run_does_not_make_a_level_linearizable() {
        let mut report = example();
        report.levels[2].linearizability.verdict = Overall::Linearizable;
        assert_eq!(Vec::from_iter(report.levels.iter().map(linearizable)), ["no", "no", "no*", "yes"]);
        assert!(of(&report).contains("no*: linearizability is not promised"));
    }

    #[test]
    fn what_is_not_zero_is_not_shown_as_zero() {
        assert_eq!(
            [None, Some(0.0), Some(0.001), Some(0.5), Some(12.4)].map(percent),
            ["-", "0%", "<0.01%", "0.50%", "12%"]
        );
    }
}

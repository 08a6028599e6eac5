//! The report on a program as one page that opens from disk: the table, and a drawing of a stale read of each group.
//! The page has the style and the drawing of a story's page.

use quorate_lab::compare::program::judge::StaleRead;
use quorate_protocol::api::failure::Micros;

use super::report::Report;
use crate::story::page::drawing::{lane, row};
use crate::story::page::{SCRIPT, STYLE, escaped, table};

/// `{{name}}` stands where a part goes.
const TEMPLATE: &str = include_str!("page.html");

/// The most groups of which a stale read is drawn.
const DRAWINGS_MAX: usize = 5;

/// The most groups that the answer at the top names.
const ANSWERS_MAX: usize = 3;

pub(super) fn render(report: &Report) -> String {
    let example = |keys| report.runs.iter().find_map(|run| run.groups.get(keys)?.example.as_ref());
    let examples = report.needs.iter().filter_map(|need| example(&need.keys)).take(DRAWINGS_MAX);
    let note = |note: String| format!("<p class=\"note\">{}</p>\n", escaped(&note));
    // One pass, because a command or a key may hold the name of a part.
    let part = |(at, text)| match text {
        _ if at % 2 == 0 => String::from(text),
        "style" => STYLE.to_owned(),
        "script" => SCRIPT.to_owned(),
        "command" => escaped(&report.command),
        "answer" => answer(report),
        "table" => table(&report.headings(), &report.rows()),
        "notes" => report.notes().into_iter().map(note).collect(),
        "examples" => examples.clone().map(drawn).collect(),
        _ => unreachable!("the template has no other part"),
    };
    TEMPLATE.split("{{").flat_map(|text| text.split("}}")).enumerate().map(part).collect()
}

/// The items of a list: the groups that need most. On a phone, the table's last column is out of sight.
fn answer(report: &Report) -> String {
    let need = |row: &Vec<String>| match &row[..] {
        [keys, .., need] => Some(format!("Keys <code>{}</code>: <strong>{}</strong>", escaped(keys), escaped(need))),
        _ => None,
    };
    let (rows, shown) = (report.rows(), report.needs.len().min(ANSWERS_MAX));
    let failed = (!report.has_passed()).then(|| "The command failed at every level.".to_owned());
    let rest = match report.needs.len() {
        0 => Some("Unknown: the nodes saw no request for a key.".to_owned()),
        all => (all > shown).then(|| "No other group of keys needs more.".to_owned()),
    };
    let items = failed.into_iter().chain(rows.iter().take(shown).filter_map(need)).chain(rest);
    Vec::from_iter(items.map(|item| format!("<li>{item}</li>\n"))).concat()
}

fn drawn(read: &StaleRead) -> String {
    let StaleRead { key, write_level, acknowledged, read_level, called, answered, found_value } = read;
    let percent = |micros: u64| 95.0 * micros as f64 / (*answered).max(1) as f64;
    let found = if *found_value { "an older value" } else { "nothing" };
    let write = row("write", [0, *acknowledged].map(percent), &format!("write at {write_level}"));
    let read = row("wrong", [*called, *answered].map(percent), &format!("read at {read_level}: {found}"));
    format!(
        "<section class=\"scene\">\n<h2>A stale read of <code>{}</code></h2>\n<p class=\"note\">The write was \
         acknowledged after {}. The read began {} later, and found {found}. Time runs to the right.</p>\n\
         <div class=\"drawing\" style=\"--step:100%\">\n{}</div>\n</section>\n",
        escaped(key),
        Micros(*acknowledged),
        Micros(called - acknowledged),
        lane("client", "your program", &(write + &read)),
    )
}

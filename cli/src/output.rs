//! Output: tables, JSON, `--explain`, progress, retry advice, and bytes as text.
//!
//! Results go only to stdout; notes, progress and logs go to stderr. If a reader such as `head` closes the pipe early,
//! the process ends quietly: see [`CliError::is_closed_pipe`].
//!
//! **Promise.** A terminal gets no control code from a key, a value or a server's answer, whichever message quotes
//! them. Only [`print_styled`] and [`note_styled`] pass control codes on, for this program's own colours.

pub(crate) mod explain;
pub(crate) mod json;
pub(crate) mod metrics;
pub(crate) mod progress;
pub(crate) mod retry;
pub(crate) mod text;

use std::fmt;
use std::io::{self, IsTerminal, Write};

use bytes::Bytes;
use clap::builder::styling::{AnsiColor, Effects};
use comfy_table::{Cell, CellAlignment, ContentArrangement, Table};
use serde::Serialize;

use crate::args::globals::Output;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::text::{OneLine, Shown};

/// Prints text and a line feed. A terminal gets control characters escaped.
pub(crate) fn print(text: impl fmt::Display) -> Result<(), CliError> {
    print_styled(escaped_for(&io::stdout(), text))
}

/// Prints text with colours, and a line feed. Not for keys, values or what a server says.
pub(crate) fn print_styled(text: impl fmt::Display) -> Result<(), CliError> {
    let mut out = anstream::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush()).map_err(|source| CliError::Stdout { source })
}

/// Prints bytes: as they are to a file or pipe, and with control characters escaped to a terminal.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    let written = if out.is_terminal() { write!(out, "{}", Shown(bytes)) } else { out.write_all(bytes) };
    written.and_then(|()| out.flush()).map_err(|source| CliError::Stdout { source })
}

pub(crate) fn escaped_for(stream: &impl IsTerminal, text: impl fmt::Display) -> String {
    let text = text.to_string();
    if stream.is_terminal() { Shown(text.as_bytes()).to_string() } else { text }
}

/// Prints values, one per line, with control characters escaped. Exception: a single value goes to a file or pipe byte
/// for byte, without a line feed. Several raw values could not be separated.
pub(crate) fn print_values<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> Result<(), CliError> {
    let values: Vec<&Bytes> = values.into_iter().collect();
    if let ([only], false) = (&values[..], io::stdout().is_terminal()) {
        return print_bytes(only);
    }
    match values[..] {
        [only] => print(Shown(only))?,
        _ => values.iter().try_for_each(|value| print(OneLine(value)))?,
    }
    note_escaped(values);
    Ok(())
}

/// Prints a note if any value was escaped.
pub(crate) fn note_escaped<'a>(values: impl IntoIterator<Item = &'a Bytes>) {
    if values.into_iter().any(|value| Shown(value).is_escaped()) {
        note("bytes that are no text are shown escaped; --output json has them as they are");
    }
}

/// Prints one JSON object and a line feed.
pub(crate) fn print_json(object: &impl Serialize) -> Result<(), CliError> {
    print_styled(json_line(object))
}

/// An object as JSON without control characters. Serde leaves DEL and the C1 codes in a text, which terminals obey.
pub(crate) fn json_line(object: &impl Serialize) -> String {
    let json = serde_json::to_string(object).expect("what is printed has text keys and plain values");
    if !json.contains(char::is_control) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        if character.is_control() {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Ends a command that runs with `--dry-run`, and prints `plan`, which says what the command would have done.
pub(crate) fn dry_run(plan: &str, output: Output) -> Result<Exit, CliError> {
    if output == Output::Json {
        print_json(&serde_json::json!({ "outcome": "ok", "dry_run": true, "plan": plan }))?;
    } else {
        print(format_args!("{plan}\ndry run: nothing was changed"))?;
    }
    Ok(Exit::Ok)
}

/// Decides for the whole process whether colours are used.
pub(crate) fn choose_color(choice: clap::ColorChoice) {
    let choice = match choice {
        clap::ColorChoice::Auto => anstream::ColorChoice::Auto,
        clap::ColorChoice::Always => anstream::ColorChoice::Always,
        clap::ColorChoice::Never => anstream::ColorChoice::Never,
    };
    choice.write_global();
}

/// Says on stderr why the command failed.
pub(crate) fn error(text: impl fmt::Display) {
    let red = AnsiColor::Red.on_default().effects(Effects::BOLD);
    note_styled(format_args!("{red}error:{red:#} {}", escaped_for(&io::stderr(), text)));
}

/// Prints a note to stderr. A terminal gets control characters escaped. Ignores write errors.
pub(crate) fn note(text: impl fmt::Display) {
    note_styled(escaped_for(&io::stderr(), text));
}

/// Prints a note with colours. Not for keys, values or what a server says.
pub(crate) fn note_styled(text: impl fmt::Display) {
    let _unheard = writeln!(anstream::stderr(), "{text}");
}

/// A number of things, in the singular or plural: `1 record`, `2 records`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Count(pub u64, pub(crate) &'static str);

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(count, thing) = self;
        write!(f, "{count} {thing}{}", if *count == 1 { "" } else { "s" })
    }
}

/// A table for people: a row per thing, columns aligned, no lines drawn, so that it can be cut and sorted.
#[derive(Debug)]
pub(crate) struct Columns {
    table: Table,
    numeric: Vec<bool>,
}

impl Columns {
    /// An empty table. A heading that begins with `#` marks a right-aligned column of numbers.
    pub(crate) fn new(headings: &[&str]) -> Self {
        let mut table = Table::new();
        table.load_style(comfy_table::presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
        let numeric = headings.iter().map(|heading| heading.starts_with('#')).collect();
        let mut columns = Self { table, numeric };
        let row = columns.cells(headings.iter().map(|heading| heading.trim_start_matches('#').to_owned()));
        columns.table.set_header(row);
        for column in columns.table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        columns
    }

    /// Adds a row with as many texts as there are columns.
    pub(crate) fn row(&mut self, texts: impl IntoIterator<Item = String>) {
        let row = self.cells(texts);
        self.table.add_row(row);
    }

    /// Leaves a column out if no row has a text in it.
    pub(crate) fn hide_if_empty(&mut self, index: usize) {
        if self.table.column_cells_iter(index).flatten().all(|cell| cell.content().is_empty())
            && let Some(column) = self.table.column_mut(index)
        {
            column.set_constraint(comfy_table::ColumnConstraint::Hidden);
        }
    }

    fn cells(&self, texts: impl IntoIterator<Item = String>) -> Vec<Cell> {
        let cell = |(text, is_number): (String, &bool)| {
            let alignment = if *is_number { CellAlignment::Right } else { CellAlignment::Left };
            Cell::new(text).set_alignment(alignment)
        };
        texts.into_iter().zip(&self.numeric).map(cell).collect()
    }
}

impl fmt::Display for Columns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.table.lines().map(|line| line.trim_end().to_owned()).collect();
        f.write_str(&lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_end_at_one_line_and_no_line_has_trailing_blanks() {
        let mut columns = Columns::new(&["node", "#records", "peers"]);
        columns.row(["n1".to_owned(), "7".to_owned(), "n2 n3".to_owned()]);
        columns.row(["n2".to_owned(), "34924".to_owned(), String::new()]);
        insta::assert_snapshot!(columns, @r#"
        node  records  peers
        n1          7  n2 n3
        n2      34924
        "#);
    }
}

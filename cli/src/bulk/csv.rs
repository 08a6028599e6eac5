//! Tables with a header: what spreadsheets and databases export (RFC 4180, with any delimiter).
//!
//! ```text
//! id,name,city                      the key is the column `id`
//! 7,Kim,"Paris, Texas"              7  ->  {"city":"Paris, Texas","id":"7","name":"Kim"}
//! ```
//!
//! A value is a JSON object of the whole row, all of it texts. Fields in quotes may hold delimiters, quotes (written
//! twice) and line breaks. A field keeps its bytes; only the names of columns lose the spaces around them.
//!
//! The `csv` crate does not serve here: it accepts broken quotes, has no limits, and takes no space before a quote.

use std::collections::{BTreeMap, BTreeSet};

use quorate_text::shortened;

use super::cursor::LineError;
use super::detect::{Dialect, FileOptions};
use super::key::KeyFields;

/// The maximum number of columns, which is that of a spreadsheet.
pub(crate) const COLUMNS_MAX: usize = 16_384;

/// The delimiters that are recognised without `--delimiter`.
pub(crate) const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

const SKIP: &str = "if a title or a comment stands above the header, --skip-lines leaves it out";

const PLAIN: &str = "if quotes are data in this file, write --dialect plain";

/// Why a row is no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CsvError {
    #[error("there is no column {name:?}; there are {}; {SKIP}", shortened(there.join(", ").escape_debug()))]
    NoColumn { name: String, there: Vec<String> },
    #[error("two columns have the name {:?}; rename one", shortened(name))]
    Twice { name: String },
    #[error("column {column} has a value, but no name in the header; name it, or {SKIP}")]
    Unnamed { column: usize },
    #[error(
        "the row has {found} fields, and the header has {named}; a field with a delimiter needs quotes, and {SKIP}"
    )]
    Fields { found: usize, named: usize },
    #[error("the row has more than the limit of {COLUMNS_MAX} columns")]
    Columns,
    #[error("the delimiter may be {0:?} or {1:?}; name it with --delimiter, or {SKIP}")]
    Delimiter(char, char),
    #[error("a quote does not end: the file may be cut short; {PLAIN}")]
    Quote,
    #[error("text follows the closing quote of field {field}; a quote within quotes is written twice; {PLAIN}")]
    AfterQuote { field: usize },
    #[error("quotes join lines that each look like a row; {PLAIN}, else --dialect spreadsheet")]
    JoinedRows,
    #[error(
        "the whole header is in one pair of quotes, as a spreadsheet saves rows that it has not split; split them into \
         columns there. If this is one column, name any --delimiter"
    )]
    OneCell,
}

/// How fields are separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Syntax {
    pub(crate) delimiter: char,
    /// Whether spaces after a delimiter belong to the delimiter.
    pub(crate) is_padded: bool,
    /// The table's dialect. Without a dialect, the table is read as that of a spreadsheet.
    pub(crate) dialect: Option<Dialect>,
}

/// Splits a row into fields, line by line.
#[derive(Debug, Default)]
pub(crate) struct Row {
    pub(crate) fields: Vec<String>,
    /// The last field has begun with a quote and not ended: the row goes on in the next line.
    pub(crate) is_open: bool,
    /// Whether some field of the row was in quotes.
    pub(crate) has_quotes: bool,
}

/// The columns of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Columns {
    pub(crate) names: Vec<String>,
    /// The key's columns, under their names in the header.
    pub(crate) key: KeyFields,
    key_positions: Vec<usize>,
}

impl Syntax {
    /// Returns whether the quoting rules are unknown. Databases write tables with tabs or `|` without quoting, and
    /// spreadsheets write them with quoting.
    pub(super) fn is_uncertain(self) -> bool {
        self.dialect.is_none() && matches!(self.delimiter, '\t' | '|')
    }
}

/// Returns the index of the column with this name, or else of the only column whose name differs in letter case alone.
pub(super) fn position_of(names: &[String], wanted: &str) -> Option<usize> {
    let mut alike = (0..names.len()).filter(|at| names[*at].to_lowercase() == wanted.to_lowercase());
    names.iter().position(|name| name == wanted).or_else(|| alike.next().filter(|_| alike.next().is_none()))
}

impl Row {
    /// Adds a line, which ends with `end`. Quotes within a field that does not begin with one are text.
    pub(crate) fn add(&mut self, mut line: &str, end: &str, syntax: Syntax) -> Result<(), CsvError> {
        loop {
            if !self.is_open {
                if self.fields.len() == COLUMNS_MAX {
                    return Err(CsvError::Columns);
                }
                line = if syntax.is_padded { line.trim_start_matches(' ') } else { line };
                self.is_open = line.starts_with('"') && matches!(syntax.dialect, None | Some(Dialect::Spreadsheet));
                self.has_quotes |= self.is_open;
                line = &line[usize::from(self.is_open)..];
                self.fields.push(String::new());
            }
            let (is_quoted, field) = (self.is_open, self.fields.last_mut().expect("one has begun"));
            while self.is_open {
                let Some((text, rest)) = line.split_once('"') else {
                    field.extend([line, end]);
                    return Ok(());
                };
                self.is_open = rest.starts_with('"');
                let (quote, rest) = rest.split_at(usize::from(self.is_open));
                field.extend([text, quote]);
                line = rest;
            }
            let split = line.split_once(syntax.delimiter);
            match split.map_or(line, |(text, _)| text) {
                text if !is_quoted => field.push_str(text),
                text if text.trim().is_empty() => {}
                _ => return Err(CsvError::AfterQuote { field: self.fields.len() }),
            }
            let Some((_, rest)) = split else { return Ok(()) };
            line = rest;
        }
    }
}

impl Columns {
    /// Reads the columns from a header. The key is in the columns of `--key-column`, in any letter case; else in the
    /// first column.
    pub(crate) fn of(header: &[String], options: &FileOptions) -> Result<Self, CsvError> {
        let names: Vec<String> = header.iter().map(|name| name.trim().to_owned()).collect();
        let mut seen = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
            return Err(CsvError::Twice { name: name.clone() });
        }
        let Some(mut key) =
            options.key(|name| position_of(&names, name.trim()).is_some()).filter(|_| !names.is_empty())
        else {
            let key = names.first().map(|first| KeyFields::of(first, None, |_| true)).unwrap_or_default();
            return Ok(Self { names, key, key_positions: vec![0] });
        };
        let mut key_positions = Vec::new();
        for name in &mut key.names {
            let missing = || CsvError::NoColumn { name: name.trim().to_owned(), there: names.clone() };
            let position = position_of(&names, name.trim()).ok_or_else(missing)?;
            name.clone_from(&names[position]);
            key_positions.push(position);
        }
        Ok(Self { names, key, key_positions })
    }

    /// Reads one row as key and value.
    pub(crate) fn decode(&self, fields: &[String]) -> Result<(Vec<u8>, String), LineError> {
        if fields.len() != self.names.len() {
            return Err(CsvError::Fields { found: fields.len(), named: self.names.len() }.into());
        }
        let mut object = BTreeMap::new();
        for (column, (name, field)) in (1..).zip(self.names.iter().zip(fields)) {
            match (name.is_empty(), field.trim().is_empty()) {
                (true, true) => {}
                // R and pandas give the first column no name.
                (true, false) if column > 1 => return Err(CsvError::Unnamed { column }.into()),
                _ => object.extend([(name, field)]),
            }
        }
        let parts: Vec<&String> = self.key_positions.iter().map(|at| &fields[*at]).collect();
        Ok((self.key.join(&parts)?, serde_json::to_string(&object).expect("texts always serialise")))
    }
}

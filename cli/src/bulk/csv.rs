//! Tables with a header: what spreadsheets and databases export (RFC 4180, with any delimiter).
//!
//! ```text
//! id,name,city                      the key is the column `id`
//! 7,Kim,"Paris, Texas"              7  ->  {"city":"Paris, Texas","id":"7","name":"Kim"}
//! ```
//!
//! A value is a JSON object of the whole row, all of it texts. Fields in quotes may hold delimiters, quotes (written
//! twice) and line breaks. A field keeps its bytes; only the names of columns lose the spaces around them.

use std::borrow::Cow;
use std::collections::BTreeSet;

use csv_core::{ReadFieldResult, Terminator};
use quorate_config::shortened;

use super::cursor::LineError;
use super::detect::{Dialect, FileOptions};
use super::key::KeyFields;

/// The maximum number of columns, which is that of a spreadsheet.
pub(crate) const COLUMNS_MAX: usize = 16_384;

/// The delimiters that are recognised without `--delimiter`.
pub(crate) const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// Stands for a delimiter of several bytes, since the library splits at one byte. UTF-8 never has this byte.
const WIDE_DELIMITER: u8 = 0xff;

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
    #[error(
        "a backslash stands before a quote; write --dialect cqlsh to read both as a quote, or --dialect spreadsheet"
    )]
    EscapedQuote,
    #[error(
        "this row may be the header, or data; if it is the header, write --key-column {0:?}, else name the columns, as \
         in --columns id,city; {SKIP}"
    )]
    MaybeData(String),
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

/// Splits rows into fields.
#[derive(Debug)]
pub(super) struct Splitter {
    pub(super) syntax: Syntax,
    reader: csv_core::Reader,
    has_quotes: bool,
    input: Vec<u8>,
    output: Vec<u8>,
}

/// The fields of a row.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) fields: Vec<String>,
    pub(super) has_quoted_field: bool,
    /// Whether a field that is not in quotes has a quote.
    pub(super) has_stray_quote: bool,
}

/// The columns of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Columns {
    pub(crate) names: Vec<String>,
    /// The key's columns, under their names in the header.
    pub(crate) key: KeyFields,
    key_positions: Vec<usize>,
    /// Each column's position and its name in JSON, in the order of the names.
    members: Vec<(usize, String)>,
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

impl Splitter {
    pub(super) fn new(syntax: Syntax) -> Self {
        let has_quotes = matches!(syntax.dialect, None | Some(Dialect::Spreadsheet | Dialect::Cqlsh));
        let delimiter = if syntax.delimiter.is_ascii() { syntax.delimiter as u8 } else { WIDE_DELIMITER };
        // Lines come one by one, each with a line feed, so a carriage return is data.
        let mut builder = csv_core::ReaderBuilder::new();
        let reader = builder.delimiter(delimiter).quoting(has_quotes).terminator(Terminator::Any(b'\n')).build();
        Self { syntax, reader, has_quotes, input: Vec::new(), output: Vec::new() }
    }

    /// Splits a row, which may have line breaks within quotes. Returns `None` if a quote is open at its end.
    pub(super) fn split(&mut self, row: &str) -> Result<Option<Row>, CsvError> {
        let Self { syntax, reader, has_quotes, input, output } = self;
        let mut wide = [0; 4];
        let wide = &*syntax.delimiter.encode_utf8(&mut wide);
        let mut row = Cow::Borrowed(row);
        if syntax.dialect == Some(Dialect::Cqlsh) {
            row = Vec::from_iter(row.split(r"\\").map(|it| it.replace(r#"\""#, r"\q"))).join(r"\\").into();
        }
        input.clear();
        match wide.len() {
            1 => input.extend_from_slice(row.as_bytes()),
            _ => input.extend(Vec::from_iter(row.split(wide).map(str::as_bytes)).join(&WIDE_DELIMITER)),
        }
        input.push(b'\n');
        output.resize(input.len(), 0);
        reader.reset();
        let (mut split, mut rest) = (Row::default(), &input[..]);
        while split.fields.len() < COLUMNS_MAX {
            rest = &rest[rest.iter().take_while(|byte| syntax.is_padded && **byte == b' ').count()..];
            let (ReadFieldResult::Field { record_end }, read, written) = reader.read_field(rest, output) else {
                return Ok(None);
            };
            let (raw, mut field) = (rest[..read - 1].trim_ascii_end(), &output[..written]);
            if *has_quotes && raw.starts_with(b"\"") {
                // The library appends what follows a closing quote.
                field = &field[..written.saturating_sub(read - 1 - raw.len())];
                if !raw.ends_with(b"\"") || raw.len() != field.len() + 2 + memchr::memchr_iter(b'"', field).count() {
                    return Err(CsvError::AfterQuote { field: split.fields.len() + 1 });
                }
                split.has_quoted_field = true;
            } else {
                split.has_stray_quote |= field.contains(&b'"');
            }
            split.fields.push(match std::str::from_utf8(field) {
                Ok(text) => text.to_owned(),
                Err(_) => {
                    Vec::from_iter(field.split(|it| *it == WIDE_DELIMITER).map(String::from_utf8_lossy)).join(wide)
                }
            });
            if record_end {
                return Ok(Some(split));
            }
            rest = &rest[read..];
        }
        Err(CsvError::Columns)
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
        let mut members = Vec::from_iter(names.iter().map(|name| serde_json::json!(name).to_string()).enumerate());
        members.sort_by_key(|(at, _)| &names[*at]);
        let Some(mut key) =
            options.key(|name| position_of(&names, name.trim()).is_some()).filter(|_| !names.is_empty())
        else {
            let key = names.first().map(|first| KeyFields::of(first, None, |_| true)).unwrap_or_default();
            return Ok(Self { names, key, key_positions: vec![0], members });
        };
        let mut key_positions = Vec::new();
        for name in &mut key.names {
            let missing = || CsvError::NoColumn { name: name.trim().to_owned(), there: names.clone() };
            let position = position_of(&names, name.trim()).ok_or_else(missing)?;
            name.clone_from(&names[position]);
            key_positions.push(position);
        }
        Ok(Self { names, key, key_positions, members })
    }

    /// Reads one row as key and value.
    pub(crate) fn decode(&self, fields: &[String]) -> Result<(Vec<u8>, Vec<u8>), LineError> {
        if fields.len() != self.names.len() {
            return Err(CsvError::Fields { found: fields.len(), named: self.names.len() }.into());
        }
        let mut object = Vec::with_capacity(128);
        for (at, name) in &self.members {
            match self.names[*at].is_empty() {
                true if fields[*at].trim().is_empty() => continue,
                // R and pandas give the first column no name.
                true if *at > 0 => return Err(CsvError::Unnamed { column: at + 1 }.into()),
                _ => object.push(if object.is_empty() { b'{' } else { b',' }),
            }
            object.extend_from_slice(name.as_bytes());
            object.push(b':');
            serde_json::to_writer(&mut object, &fields[*at]).expect("texts always serialise");
        }
        object.push(b'}');
        let parts: Vec<&String> = self.key_positions.iter().map(|at| &fields[*at]).collect();
        Ok((self.key.join(&parts)?, object))
    }
}

//! Format detection: how a file of records is written, by its options, its name and its first lines.
//!
//! - *Upon TSV in UTF-8 without a byte-order mark, in which some line ends with a bare line feed*: `dump` may have
//!   written it, so every other byte is data. Dumps of 0.1.0 have carriage returns in their values.
//! - *Upon a table*: the delimiter is the one that splits the header. If several do, it is the one that gives the next
//!   rows as many fields. If that leaves several, the file is refused.

mod json;

use std::cmp::Reverse;
use std::fmt;

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;
use quorate_config::shortened;

use super::csv::{Columns, CsvError, DELIMITERS, Splitter, Syntax};
use super::cursor::{Cursor, LINE_BYTES_MAX, LineEnd, LineError, ROW_BYTES_MAX};
use super::exports::{Export, Origin};
use super::key::KeyFields;
use super::objects::Frame;
use super::source::{Source, SourceError};
use super::{Format, shells};
use crate::output::Count;

/// Rows below the header on which a delimiter is tried, and objects in which an export is recognised.
const SAMPLE_ROWS: usize = 20;

/// What the user says about a file.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct FileOptions {
    /// How the file is written [default: as its name ends, .tsv, .jsonl or .csv, else as its first line looks].
    #[arg(long, value_enum)]
    pub(super) format: Option<Format>,

    /// The column of a table, or field of JSON objects, that holds the keys [default: a table's first, if its name is
    /// like id, key or name]. The value is the whole row as a JSON object. With this option, TSV is a table with a
    /// header too. Several, such as customer,order, make one key together.
    #[arg(long, value_name = "COLUMN")]
    pub(super) key_column: Option<String>,

    /// What joins the fields of a key that has several [default: a colon].
    #[arg(long, value_name = "TEXT", requires = "key_column")]
    pub(super) key_separator: Option<String>,

    /// The store that exported the JSON file [default: as the fields of its objects tell].
    #[arg(long, value_enum, value_name = "STORE")]
    pub(super) from: Option<Origin>,

    /// The names of the columns of a table that has no header, such as id,city.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(super) columns: Vec<String>,

    /// What separates the fields of a table: a character, or `tab` [default: comma, semicolon, tab or |, as in the
    /// header].
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub(super) delimiter: Option<char>,

    /// What quotes and backslashes mean [default: spreadsheet for a table. For keys and values, editor if the file is
    /// not plain UTF-8 or no line ends with a bare line feed, else dump].
    #[arg(long, value_enum)]
    pub(super) dialect: Option<Dialect>,

    /// The encoding of a file without a byte-order mark, such as windows-1252 or utf-16le [default: UTF-8].
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,

    /// Leave out this many lines at the top, such as a title.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub(super) skip_lines: u32,

    /// If several records have the same key, store the last [default: refuse the file].
    #[arg(long)]
    pub(super) keep_last: bool,
}

/// What quotes and backslashes mean in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Dialect {
    /// Backslashes escape. Quotes, carriage returns and a byte-order mark are data.
    Dump,
    /// Backslashes escape. Quotes are data. Lines end with LF, CRLF or CR.
    Editor,
    /// Fields may be in quotes, as in CSV. Backslashes are data. Lines end with LF, CRLF or CR.
    Spreadsheet,
    /// Quotes and backslashes are data. Lines end with LF, CRLF or CR.
    Plain,
    /// Fields may be in quotes. Backslashes escape, also a quote, as in COPY TO of Cassandra's cqlsh.
    Cqlsh,
}

/// How a file is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Pairs(Dialect),
    Jsonl,
    /// JSON objects, and the fields that hold their keys. Without key fields the objects are records, as in JSON lines.
    Objects(Frame, Option<KeyFields>),
    Export(Frame, Export),
    Table(Syntax, Columns),
}

/// How well a delimiter fits the top of a table.
struct Trial {
    syntax: Syntax,
    columns: usize,
    /// The numbers of fields of the next rows.
    rows: Vec<usize>,
}

impl FileOptions {
    /// The fields that `--key-column` names. `exists` tells whether the file has a field.
    pub(super) fn key(&self, exists: impl Fn(&str) -> bool) -> Option<KeyFields> {
        self.key_column.as_ref().map(|text| KeyFields::of(text, self.key_separator.as_deref(), exists))
    }

    /// Whether `--key-column` names another field than that of etcd's and Consul's keys.
    fn has_other_key(&self) -> bool {
        self.key_column.as_ref().is_some_and(|name| !name.eq_ignore_ascii_case("key"))
    }
}

/// Finds the shape of a file, and the byte at which its records begin.
pub(super) fn detect(source: &Source, options: &FileOptions) -> Result<(Shape, u64), SourceError> {
    let start = source.scan(0, |cursor| {
        let mut left = options.skip_lines;
        while left > 0 && cursor.skip(LINE_BYTES_MAX)?.is_some() {
            left -= 1;
        }
        Ok(cursor.next)
    })?;
    let has_columns = options.delimiter.is_some() || !options.columns.is_empty();
    let is_table = has_columns || options.key_column.is_some();
    let named = Format::of_name(&source.path);
    let is_export = options.from.is_some_and(|origin| origin != Origin::Plain);
    let format = match (options.format, options.dialect, named) {
        (Some(Format::Csv | Format::Tsv), ..) if is_export => return Err(SourceError::NoJson),
        _ if is_export => Format::Jsonl,
        (Some(format), ..) | (None, None, Some(format)) => format,
        (None, Some(Dialect::Cqlsh), _) => Format::Csv,
        // With --dialect, a file of this name that has tabs holds keys and values.
        (None, Some(_), Some(Format::Csv)) if !source.scan(start, has_tab)? => Format::Csv,
        (None, Some(_), _) => Format::Tsv,
        (None, None, None) => source.scan(start, |cursor| format_of_text(cursor, is_table))?,
    };
    let is_table = is_table || format == Format::Csv || options.dialect == Some(Dialect::Cqlsh);
    if format != Format::Jsonl && options.dialect.is_none() {
        source.scan(start, |cursor| refuse_shell_output(cursor, is_table))?;
    }
    let shape = match (format, options.dialect) {
        (Format::Jsonl, dialect) if has_columns || dialect.is_some() => return Err(SourceError::NoTable),
        (Format::Jsonl, _) => return json::detect(source, start, options),
        _ if is_table => return table(source, start, options),
        (_, Some(dialect)) => Shape::Pairs(dialect),
        (_, None) if source.is_plain_utf8() => Shape::Pairs(source.scan(start, dialect_of_line_ends)?),
        (_, None) => Shape::Pairs(Dialect::Editor),
    };
    Ok((shape, start))
}

fn has_tab(cursor: &mut Cursor) -> Result<bool, LineError> {
    Ok(cursor.line(ROW_BYTES_MAX)?.is_none_or(|(line, _)| line.contains('\t')))
}

fn refuse_shell_output(cursor: &mut Cursor, is_table: bool) -> Result<(), LineError> {
    for _ in 0..2 {
        // A line that cannot be read is reported later, when the records are read.
        match cursor.line(ROW_BYTES_MAX) {
            Ok(Some((line, _))) if is_table || !line.contains('\t') => shells::check(line)?,
            _ => break,
        }
    }
    Ok(())
}

fn format_of_text(cursor: &mut Cursor, is_table: bool) -> Result<Format, LineError> {
    let opens_json = |line: &str| {
        let mut bytes = line.bytes().filter(|byte| *byte != b' ');
        matches!((bytes.next(), bytes.next()), (Some(b'[' | b'{'), None | Some(b'{' | b'"')) | (Some(b'['), Some(b']')))
    };
    Ok(match cursor.beginning()? {
        Some((line, _)) if json::is_comment(&line) => {
            let lines = std::iter::from_fn(|| cursor.beginning().ok()?).take(SAMPLE_ROWS);
            let below = lines.map(|(line, _)| line).find(|line| !json::is_comment(line));
            below.filter(|line| opens_json(line)).map_or(Format::Tsv, |line| Format::of_line(line.as_bytes()))
        }
        // The first key of an old dump may be `{tag}` and a carriage return.
        Some((line, LineEnd::Cr)) if !line.contains('"') && !opens_json(&line) && !is_table => Format::Tsv,
        Some((line, _)) => Format::of_line(line.as_bytes()),
        None => Format::Tsv,
    })
}

fn dialect_of_line_ends(cursor: &mut Cursor) -> Result<Dialect, LineError> {
    let mut dialect = Dialect::Dump;
    loop {
        match cursor.skip(ROW_BYTES_MAX)? {
            Some(LineEnd::Lf) => return Ok(Dialect::Dump),
            Some(LineEnd::Cr | LineEnd::CrLf) => dialect = Dialect::Editor,
            Some(LineEnd::Eof) | None => return Ok(dialect),
        }
    }
}

fn table(source: &Source, start: u64, options: &FileOptions) -> Result<(Shape, u64), SourceError> {
    // A first line such as `sep=;` tells Excel the delimiter.
    let (declared, start) = source.scan(start, |cursor| {
        let line = cursor.line(ROW_BYTES_MAX)?;
        let declared = line.and_then(|(line, _)| delimiter(line.trim_matches('"').strip_prefix("sep=")?).ok());
        Ok((declared, if declared.is_some() { cursor.next } else { cursor.begun }))
    })?;
    let candidates = options.delimiter.or(declared).map_or(DELIMITERS.to_vec(), |delimiter| vec![delimiter]);
    let (mut trials, mut failure) = (Vec::new(), None);
    for delimiter in candidates {
        match Trial::run(source, start, Syntax { delimiter, is_padded: false, dialect: options.dialect }) {
            Ok(trial) => trials.push(trial),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    if let Some(error) = failure.filter(|_| trials.iter().all(|trial| trial.columns <= 1)) {
        return Err(error);
    }
    source.scan(start, |cursor| {
        let syntax = Trial::best(trials)?;
        let header = match &options.columns[..] {
            [] => cursor.row(&mut Splitter::new(syntax))?.unwrap_or_default(),
            named => named.to_vec(),
        };
        if cursor.dropped_quotes
            && options.delimiter.is_none()
            && matches!(&header[..], [only] if only.contains(DELIMITERS))
        {
            return Err(CsvError::OneCell.into());
        }
        let columns = Columns::of(&header, options)?;
        // Nothing else tells `name,city` from `kim,Oslo`.
        if let Some(first) = columns.names.first().filter(|first| !first.is_empty() && !is_name_of_key(first))
            && options.key_column.is_none()
            && options.columns.is_empty()
        {
            return Err(CsvError::MaybeData(shortened(first)).into());
        }
        Ok((Shape::Table(syntax, columns), cursor.next))
    })
}

/// Whether a text is a usual name for a column of keys, such as `id`, `user_id` or `orderId`.
pub(super) fn is_name_of_key(text: &str) -> bool {
    let last_word = text.rsplit(['_', ' ']).next().unwrap_or_default();
    ["id", "key", "name", "code", "sku", "uuid", "email"].iter().any(|word| last_word.eq_ignore_ascii_case(word))
        || text.strip_suffix("Id").is_some_and(|noun| noun.chars().all(char::is_alphabetic))
}

impl Trial {
    fn run(source: &Source, start: u64, plain: Syntax) -> Result<Self, SourceError> {
        let header = source.scan(start, |cursor| cursor.row(&mut Splitter::new(plain)))?.unwrap_or_default();
        let is_padded = header.get(1).is_some_and(|name| name.starts_with(' '))
            && header[1..].iter().all(|name| name.is_empty() || name.starts_with(' '));
        let syntax = Syntax { is_padded, ..plain };
        source.scan(start, |cursor| {
            let splitter = &mut Splitter::new(syntax);
            let columns = cursor.row(splitter)?.map_or(0, |header| header.len());
            let rows = std::iter::from_fn(|| cursor.row(splitter).transpose()).take(SAMPLE_ROWS);
            Ok(Self { syntax, columns, rows: rows.map(|row| row.map_or(0, |fields| fields.len())).collect() })
        })
    }

    fn fits(&self) -> bool {
        self.columns > 1 && self.rows.iter().all(|fields| *fields == self.columns)
    }

    fn best(mut trials: Vec<Self>) -> Result<Syntax, CsvError> {
        trials.sort_by_key(|trial| Reverse((trial.fits(), trial.columns)));
        let (best, others) = trials.split_first().expect("a delimiter was tried");
        // A header of one column above rows of several is a title.
        let splits_rows =
            |other: &Self| 2 * other.rows.iter().filter(|fields| **fields > 1).count() >= other.rows.len().max(1);
        match others.iter().find(|other| other.fits() || (best.columns == 1 && splits_rows(other))) {
            Some(other) => Err(CsvError::Delimiter(best.syntax.delimiter, other.syntax.delimiter)),
            None => Ok(best.syntax),
        }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Jsonl => f.write_str("JSON lines"),
            Self::Objects(frame, key) => {
                f.write_str(match frame {
                    Frame::None => "JSON objects",
                    Frame::Array => "an array of JSON objects",
                    Frame::Pages(_) => "an array of JSON objects, without the object around it",
                })?;
                key.iter().try_for_each(|key| write!(f, ", {key}"))
            }
            Self::Export(_, export) => export.fmt(f),
            Self::Pairs(dialect) => {
                let dialect = dialect.to_possible_value().expect("each has a name");
                write!(f, "TSV of keys and values without a header (--dialect {})", dialect.get_name())
            }
            Self::Table(_, Columns { names, .. }) if names.is_empty() => f.write_str("an empty table"),
            Self::Table(Syntax { delimiter, is_padded, .. }, Columns { names, key, .. }) => {
                let (columns, spaces) =
                    (Count(names.len() as u64, "column"), if *is_padded { " and spaces" } else { "" });
                write!(f, "a table of {columns} separated by {delimiter:?}{spaces}, {key}")
            }
        }
    }
}

fn delimiter(text: &str) -> Result<char, &'static str> {
    let character = if matches!(text, "tab" | "\\t") { Some('\t') } else { text.parse().ok() };
    character.filter(|it| !matches!(it, '"' | '\r' | '\n')).ok_or("write one character, such as ';', or tab")
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("write a name such as windows-1252, windows-1251, macintosh, shift-jis, gbk, euc-kr or utf-16le")
}

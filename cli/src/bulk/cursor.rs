//! A cursor over the text of a file of records: lines, rows and JSON objects, and where they are.

mod json;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::PathBuf;

use quorate_text::{BOM, LineEnd, read_line};

use super::csv::{CsvError, Row, Syntax};
use super::detect::Dialect;
use super::dynamodb::DynamoDbError;
use super::exports::ExportError;
use super::jsonl::JsonlError;
use super::key::AmbiguousKey;
use super::objects::ObjectError;
use super::shells::ShellOutput;
use super::tsv::{OF_DATABASES, TsvError, unescape};
use crate::output::text::InvalidInput;

/// The longest JSON line: more than all that a read of one key returns, with every byte escaped.
pub(crate) const LINE_BYTES_MAX: usize = 256 << 20;

/// The longest row of CSV or TSV, and text in JSON: more than the largest value with every byte escaped.
pub(crate) const ROW_BYTES_MAX: usize = 8 << 20;

/// The number of bytes at the beginning of a line that suffice to detect the format of a file.
const BEGINNING_BYTES: usize = 64 << 10;

/// Why a line is no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Tsv(#[from] TsvError),
    #[error(transparent)]
    Jsonl(#[from] JsonlError),
    #[error(transparent)]
    Csv(#[from] CsvError),
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    DynamoDb(#[from] DynamoDbError),
    #[error(transparent)]
    Key(#[from] AmbiguousKey),
    #[error(transparent)]
    Shell(#[from] ShellOutput),
    #[error(transparent)]
    Limit(#[from] InvalidInput),
    #[error(
        "not UTF-8 at byte {at} of the line; name the file's encoding, such as --encoding windows-1252. JSON lines can \
         carry any bytes as base64"
    )]
    NotUtf8 { at: usize },
    #[error("the line is longer than the limit of {} MiB", bytes_max >> 20)]
    TooLong { bytes_max: usize },
    #[error("a quote does not end within the limit of {} MiB for a row", ROW_BYTES_MAX >> 20)]
    LongQuote,
    #[error("this is a code fence of Markdown; remove it, and the one at the end")]
    Fence,
}

/// A line that is no record, and where it is.
#[derive(Debug, thiserror::Error)]
#[error("{}:{line}: {source}", path.display())]
pub(crate) struct WrongLine {
    pub(super) path: PathBuf,
    pub(super) line: u64,
    pub(super) source: LineError,
}

/// Reads a file in UTF-8.
#[derive(Debug)]
pub(super) struct Cursor {
    reader: BufReader<File>,
    /// Whether only a line feed ends a line, and a byte-order mark is data.
    is_verbatim: bool,
    line: Vec<u8>,
    /// The byte at which the last line or row began.
    pub(super) begun: u64,
    /// The byte at which the next begins.
    pub(super) next: u64,
    /// The last row had a field in quotes.
    pub(super) dropped_quotes: bool,
    /// The last page of an export said that the store has more.
    pub(super) has_more_pages: bool,
    /// Whether the last object has been read.
    has_ended: bool,
}

impl LineError {
    /// Returns how many bytes of the line or object lie before the error, as far as that is known.
    pub(super) fn offset(&self) -> u64 {
        match self {
            Self::Jsonl(JsonlError::Json { at, .. } | JsonlError::NotFinite { at, .. }) => *at as u64,
            _ => 0,
        }
    }
}

impl Cursor {
    pub(super) fn new(mut file: File, start: u64, is_verbatim: bool) -> io::Result<Self> {
        file.seek(SeekFrom::Start(start))?;
        Ok(Self {
            reader: BufReader::new(file),
            is_verbatim,
            line: Vec::new(),
            begun: start,
            next: start,
            dropped_quotes: false,
            has_more_pages: false,
            has_ended: false,
        })
    }

    /// Moves over a line, and returns its end. None at the end of the file.
    pub(super) fn skip(&mut self, bytes_max: usize) -> Result<Option<LineEnd>, LineError> {
        self.line.clear();
        self.begun = self.next;
        let end = loop {
            let end = read_line(&mut self.reader, &mut self.line, bytes_max)?;
            match end.ok_or(LineError::TooLong { bytes_max })? {
                LineEnd::Cr if self.is_verbatim => self.line.push(b'\r'),
                LineEnd::CrLf if self.is_verbatim => {
                    self.line.push(b'\r');
                    break LineEnd::Lf;
                }
                end => break end,
            }
        };
        self.next += (self.line.len() + end.as_str().len()) as u64;
        Ok((self.next > self.begun).then_some(end))
    }

    /// The next line that is not blank.
    pub(super) fn line(&mut self, bytes_max: usize) -> Result<Option<(&str, LineEnd)>, LineError> {
        while let Some(end) = self.skip(bytes_max)? {
            // Files that were joined with `cat` have a mark each.
            if !self.is_verbatim && self.line.starts_with(BOM.as_bytes()) {
                self.line.drain(..BOM.len());
            }
            if self.line.starts_with(b"```") && self.line[3..].iter().all(u8::is_ascii_alphanumeric) {
                return Err(LineError::Fence);
            }
            // In a dump, a key may be a space. DOS ends a file with Ctrl-Z.
            let has_key = || self.is_verbatim && self.line.contains(&b'\t') && !self.line.starts_with(b"\t");
            if !matches!(self.line.trim_ascii(), b"" | b"\x1a") || has_key() {
                return Ok(Some((self.text()?, end)));
            }
        }
        Ok(None)
    }

    /// Reads a line as [`Self::line`] does, but returns only the beginning of a long line. After a long line the cursor
    /// is unusable.
    pub(super) fn beginning(&mut self) -> Result<Option<(String, LineEnd)>, LineError> {
        match self.line(BEGINNING_BYTES).map(|line| line.map(|(line, end)| (line.to_owned(), end))) {
            Err(LineError::TooLong { .. }) => {
                Ok(Some((String::from_utf8_lossy(&self.line).trim_start_matches(BOM).to_owned(), LineEnd::Eof)))
            }
            line => line,
        }
    }

    /// The next bytes, as many as one read gives. Does not move.
    pub(super) fn ahead(&mut self) -> io::Result<&[u8]> {
        self.reader.fill_buf()
    }

    /// Counts the line ends within the next `bytes` bytes, without holding a line in memory.
    pub(super) fn count_line_ends(self, bytes: u64) -> io::Result<u64> {
        let (mut input, mut count, mut last) = (self.reader.take(bytes), 0, 0);
        loop {
            let buffer = input.fill_buf()?;
            let Some(&end) = buffer.last() else { return Ok(count) };
            let is_end = |at: &usize| match buffer[*at] {
                b'\r' => !self.is_verbatim,
                _ => self.is_verbatim || at.checked_sub(1).map_or(last, |before| buffer[before]) != b'\r',
            };
            count += memchr::memchr2_iter(b'\n', b'\r', buffer).filter(is_end).count() as u64;
            last = end;
            let length = buffer.len();
            input.consume(length);
        }
    }

    /// The fields of the next row that has a value.
    pub(super) fn row(&mut self, syntax: Syntax) -> Result<Option<Vec<String>>, LineError> {
        while let Some((line, end)) = self.line(ROW_BYTES_MAX)? {
            let mut row = Row::default();
            row.add(line, end.as_str(), syntax)?;
            let delimiters = row.is_open.then(|| line.matches(syntax.delimiter).count());
            let (begun, mut are_rows) = (self.begun, syntax.is_uncertain() && delimiters > Some(0));
            while row.is_open {
                let end = self.skip(ROW_BYTES_MAX)?;
                self.begun = begun;
                if self.next - begun > ROW_BYTES_MAX as u64 {
                    return Err(LineError::LongQuote);
                }
                row.add(self.text()?, end.ok_or(CsvError::Quote)?.as_str(), syntax)?;
                are_rows &= Some(self.text()?.matches(syntax.delimiter).count()) == delimiters;
            }
            if are_rows {
                return Err(CsvError::JoinedRows.into());
            }
            if matches!(syntax.dialect, Some(Dialect::Dump | Dialect::Editor)) {
                for field in &mut row.fields {
                    // `\N` is NULL, for which CSV has an empty field.
                    *field = if field == "\\N" { String::new() } else { unescape(field, &OF_DATABASES)?.into_owned() };
                }
            }
            self.dropped_quotes = row.has_quotes;
            if row.fields.iter().any(|field| !field.trim().is_empty()) {
                return Ok(Some(row.fields));
            }
        }
        Ok(None)
    }

    /// Whether only blank lines follow. The cursor does not move.
    pub(super) fn is_at_end(&mut self) -> io::Result<bool> {
        let more = self.reader.by_ref().bytes().find(|byte| !byte.as_ref().is_ok_and(u8::is_ascii_whitespace));
        self.reader.seek(SeekFrom::Start(self.next))?;
        Ok(more.transpose()?.is_none())
    }

    fn text(&self) -> Result<&str, LineError> {
        std::str::from_utf8(&self.line).map_err(|error| LineError::NotUtf8 { at: error.valid_up_to() })
    }
}

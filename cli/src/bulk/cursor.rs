//! A cursor over the text of a file of records: lines, rows and JSON objects, and where they are.

mod json;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::PathBuf;

use super::csv::{CsvError, Row, Splitter};
use super::detect::Dialect;
use super::dynamodb::DynamoDbError;
use super::exports::ExportError;
use super::jsonl::JsonlError;
use super::key::AmbiguousKey;
use super::objects::ObjectError;
use super::shells::ShellOutput;
use super::tsv::{OF_DATABASES, TsvError, unescape};
use crate::input::BOM;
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
    #[error(
        "the record has the key of line {earlier}, and would replace it; choose other columns with --key-column a,b, \
         or write --keep-last"
    )]
    Repeated { earlier: u64 },
}

/// The characters that end a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineEnd {
    Lf,
    CrLf,
    Cr,
    Eof,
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
    /// Whether the cursor stands within an array of JSON objects.
    pub(super) is_in_array: bool,
    /// The last bracket, colon or comma around the JSON objects.
    last_step: u8,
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
            reader: BufReader::with_capacity(BEGINNING_BYTES, file),
            is_verbatim,
            line: Vec::new(),
            begun: start,
            next: start,
            dropped_quotes: false,
            has_more_pages: false,
            is_in_array: false,
            last_step: 0,
        })
    }

    /// Moves over a line, and returns its end. None at the end of the file.
    pub(super) fn skip(&mut self, bytes_max: usize) -> Result<Option<LineEnd>, LineError> {
        self.line.clear();
        self.begun = self.next;
        let end = self.read_on(bytes_max)?;
        Ok((self.next > self.begun).then_some(end))
    }

    /// Appends the rest of a line to `self.line`, and moves behind the line's end.
    fn read_on(&mut self, bytes_max: usize) -> Result<LineEnd, LineError> {
        loop {
            let buffer = self.reader.fill_buf()?;
            let at = memchr::memchr2(b'\n', if self.is_verbatim { b'\n' } else { b'\r' }, buffer);
            let (bytes, end) = (at.unwrap_or(buffer.len()), at.map(|at| buffer[at]));
            self.line.extend_from_slice(&buffer[..bytes]);
            self.advance(bytes + usize::from(end.is_some()));
            return Ok(match end {
                _ if self.line.len() > bytes_max => return Err(LineError::TooLong { bytes_max }),
                None if bytes > 0 => continue,
                None => LineEnd::Eof,
                Some(b'\n') => LineEnd::Lf,
                Some(_) if !self.reader.fill_buf()?.starts_with(b"\n") => LineEnd::Cr,
                Some(_) => {
                    self.advance(1);
                    LineEnd::CrLf
                }
            });
        }
    }

    fn advance(&mut self, bytes: usize) {
        self.reader.consume(bytes);
        self.next += bytes as u64;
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
    pub(super) fn row(&mut self, splitter: &mut Splitter) -> Result<Option<Vec<String>>, LineError> {
        let syntax = splitter.syntax;
        while let Some((_, end)) = self.line(ROW_BYTES_MAX)? {
            let row = self.rest_of_row(splitter, end);
            let is_odd = row.as_ref().map_or(true, |row| row.has_stray_quote);
            if is_odd && syntax.dialect.is_none() && !syntax.is_uncertain() && self.text()?.contains(r#"\""#) {
                return Err(CsvError::EscapedQuote.into());
            }
            let Row { mut fields, has_quoted_field, .. } = row?;
            if let Some(dialect @ (Dialect::Dump | Dialect::Editor | Dialect::Cqlsh)) = syntax.dialect {
                let more: &[_] = if dialect == Dialect::Cqlsh { &[("\"", "q")] } else { &OF_DATABASES };
                for field in &mut fields {
                    // `\N` is NULL, for which CSV has an empty field.
                    *field = if field == "\\N" { String::new() } else { unescape(field, more)?.into_owned() };
                }
            }
            self.dropped_quotes = has_quoted_field;
            if fields.iter().any(|field| !field.trim().is_empty()) {
                return Ok(Some(fields));
            }
        }
        Ok(None)
    }

    /// Splits the line that was just read, together with the further lines that a quote in it spans.
    fn rest_of_row(&mut self, splitter: &mut Splitter, mut end: LineEnd) -> Result<Row, LineError> {
        let (first_bytes, syntax) = (self.line.len(), splitter.syntax);
        loop {
            if let Some(row) = splitter.split(self.text()?)? {
                if syntax.is_uncertain() && self.line.len() > first_bytes {
                    let count = |line: &str| line.matches(syntax.delimiter).count();
                    let lines = self.text()?.split(['\n', '\r']).filter(|line| !line.is_empty());
                    let counts = Vec::from_iter(lines.map(count));
                    if counts.iter().all(|count| *count > 0 && *count == counts[0]) {
                        return Err(CsvError::JoinedRows.into());
                    }
                }
                return Ok(row);
            }
            // Only a line with an odd run of quotes can end the field.
            let mut from = self.line.len();
            while self.line[from..].split(|byte| *byte != b'"').all(|run| run.len() % 2 == 0) {
                self.line.extend_from_slice(match end {
                    LineEnd::Lf => b"\n",
                    LineEnd::CrLf => b"\r\n",
                    LineEnd::Cr => b"\r",
                    LineEnd::Eof => return Err(CsvError::Quote.into()),
                });
                from = self.line.len();
                end = self.read_on(ROW_BYTES_MAX).map_err(|error| match error {
                    LineError::TooLong { .. } => LineError::LongQuote,
                    error => error,
                })?;
            }
        }
    }

    /// Whether the row that was just read has two backslashes side by side.
    pub(super) fn has_two_backslashes(&self) -> bool {
        memchr::memchr_iter(b'\\', &self.line).any(|at| self.line.get(at + 1) == Some(&b'\\'))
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

//! A cursor over the text of a file of records: lines and rows, and where they are.

use std::fs::File;
use std::io::{self, BufReader, Seek, SeekFrom};
use std::path::PathBuf;

use quorate_text::{BOM, LineEnd, read_line};

use super::csv::{CsvError, Row, Syntax};
use super::jsonl::JsonlError;
use super::tsv::TsvError;
use crate::output::text::InvalidInput;

/// The longest JSON line: more than all that a read of one key returns, with every byte escaped.
pub(crate) const LINE_BYTES_MAX: usize = 256 << 20;

/// The longest row of CSV or TSV, and text in JSON: more than the largest value with every byte escaped.
pub(crate) const ROW_BYTES_MAX: usize = 8 << 20;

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
    /// Only a line feed ends a line, and a byte-order mark is data.
    is_verbatim: bool,
    line: Vec<u8>,
    /// The byte at which the last line or row began.
    pub(super) begun: u64,
    /// The byte at which the next begins.
    pub(super) next: u64,
}

impl Cursor {
    pub(super) fn new(mut file: File, start: u64, is_verbatim: bool) -> io::Result<Self> {
        file.seek(SeekFrom::Start(start))?;
        Ok(Self { reader: BufReader::new(file), is_verbatim, line: Vec::new(), begun: start, next: start })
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

    /// The fields of the next row that has a value.
    pub(super) fn row(&mut self, syntax: Syntax) -> Result<Option<Vec<String>>, LineError> {
        while let Some((line, end)) = self.line(ROW_BYTES_MAX)? {
            let mut row = Row::default();
            row.add(line, end.as_str(), syntax)?;
            let begun = self.begun;
            while row.is_open {
                let end = self.skip(ROW_BYTES_MAX)?;
                self.begun = begun;
                if self.next - begun > ROW_BYTES_MAX as u64 {
                    return Err(LineError::LongQuote);
                }
                row.add(self.text()?, end.ok_or(CsvError::Quote)?.as_str(), syntax)?;
            }
            if row.fields.iter().any(|field| !field.trim().is_empty()) {
                return Ok(Some(row.fields));
            }
        }
        Ok(None)
    }

    fn text(&self) -> Result<&str, LineError> {
        std::str::from_utf8(&self.line).map_err(|error| LineError::NotUtf8 { at: error.valid_up_to() })
    }
}

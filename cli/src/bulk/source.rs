//! A file of records, read line by line.
//!
//! A file is read twice: first to its end, so that a malformed line at the end is found before anything is sent, and so
//! that progress knows its goal; then again for sending. Input from a pipe can be read only once, and so is first
//! copied into a temporary file. A file that is not UTF-8 is copied too: offsets then refer to its copy in UTF-8.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use encoding_rs::{Encoding, UTF_8};
use quorate_gateway::compact;
use quorate_protocol::Body;

use super::csv::{Splitter, Syntax};
use super::cursor::{Cursor, LINE_BYTES_MAX, LineError, ROW_BYTES_MAX, WrongLine};
use super::detect::{Dialect, FileOptions, Shape, detect};
use super::objects::{Fields, Frame};
use super::{Record, jsonl, shells, tsv};
use crate::input::Decoded;
use crate::output::text::{checked_key, checked_value};

/// Small keys and values share allocations of this size.
const ROOM_BYTES: usize = 16 << 10;

/// A file whose records are wanted.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// The file; `stdin` if the records came from there.
    pub(crate) path: PathBuf,
    /// Whether another process can read the same again.
    pub(super) is_lasting: bool,
    /// Whether the bucket that a record names is ignored.
    pub(super) ignores_buckets: bool,
    pub(super) shape: Shape,
    /// The offset of the first byte after the header.
    start: u64,
    encoding: &'static Encoding,
    has_bom: bool,
    /// A temporary copy of the input. The file has no name, and disappears when its last reader is dropped.
    copy: Option<Arc<File>>,
}

/// An offset in a file, in records and in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileOffset {
    /// The number of records before this offset.
    pub(crate) lines: u64,
    /// The number of bytes before this offset.
    pub(crate) bytes: u64,
}

/// A record, with the file offset at which it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placed {
    /// The offset after the record's line.
    pub(crate) end: FileOffset,
    /// The record.
    pub(crate) record: Record,
}

/// Why a file's records cannot be had.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot copy the input into a temporary file in {}; TMPDIR names another \
        directory", std::env::temp_dir().display())]
    Copy { source: io::Error },
    #[error(transparent)]
    Line(WrongLine),
    #[error("--columns, --delimiter and --dialect are for CSV and TSV, and this is JSON")]
    NoTable,
    #[error("--from is for exports in JSON; leave it out, or --format")]
    NoJson,
    #[error("{} is {kind}", path.display())]
    OtherFormat { path: PathBuf, kind: &'static str },
    #[error("{} has no record: its JSON array or export is empty; nothing was stored", path.display())]
    NoObjects { path: PathBuf },
    #[error("{} has no record, only a header or lines that are left out; nothing was stored", path.display())]
    NoRecords { path: PathBuf },
    #[error("every value in {} has expired; nothing was stored", path.display())]
    Expired { path: PathBuf },
    #[error(
        "the records name several buckets, and would replace each other in one; leave out --bucket, or dump one \
         bucket. Nothing was stored"
    )]
    SeveralBuckets,
    /// Some of the records' buckets do not exist.
    #[error("no bucket is called {0}; make each with `quorate bucket create NAME`. Nothing was stored")]
    NoBuckets(String),
}

/// The records of a file from a place on.
#[derive(Debug)]
pub(crate) struct Records {
    source: Source,
    pub(super) cursor: Cursor,
    /// Splits the rows of a table, or of keys and values with quotes.
    splitter: Option<Splitter>,
    count: u64,
    /// Where the next keys and values go.
    room: BytesMut,
    /// The last line of TSV ended with a carriage return that is now part of its value.
    pub(super) kept_carriage_return: bool,
    /// The last object of an export had a lease or flags, which its record lacks.
    pub(super) dropped_metadata: bool,
}

impl Source {
    /// Opens a file, `-` for stdin, and finds out how it is written.
    pub(crate) fn open(path: &Path, options: &FileOptions) -> Result<Self, SourceError> {
        if path == Path::new("-") {
            return Self::of(Path::new("stdin"), io::stdin(), false, options);
        }
        let file = File::open(path).map_err(|source| SourceError::Read { path: path.to_owned(), source })?;
        Self::of(path, file, path.is_file(), options)
    }

    fn of(path: &Path, input: impl Read + Send, is_lasting: bool, options: &FileOptions) -> Result<Self, SourceError> {
        let unreadable = |source| SourceError::Read { path: path.to_owned(), source };
        let (mut input, path) = (BufReader::new(input), path.to_owned());
        let is_named = options.dialect == Some(Dialect::Dump) || options.encoding.is_some();
        let head = input.fill_buf().map_err(unreadable)?;
        let kind = if !is_named && Encoding::for_bom(head).is_none() && has_wide_characters(head) {
            Some(
                "is UTF-16 without a byte-order mark, or has zero bytes; write --encoding utf-16le or --encoding \
                 utf-16be, or --dialect dump to store the bytes",
            )
        } else {
            shells::binary(head).filter(|_| options.dialect != Some(Dialect::Dump))
        };
        if let Some(kind) = kind {
            return Err(SourceError::OtherFormat { path, kind });
        }
        let input = match (options.dialect, options.encoding) {
            (Some(Dialect::Dump), None) => Decoded::verbatim(input),
            (_, encoding) => Decoded::new(input, encoding).map_err(unreadable)?,
        };
        let (encoding, has_bom) = (input.encoding, input.has_bom);
        let shape = Shape::Pairs(options.dialect.unwrap_or(Dialect::Editor));
        let mut source =
            Self { path, is_lasting, ignores_buckets: false, shape, start: 0, encoding, has_bom, copy: None };
        if !is_lasting || encoding != UTF_8 {
            source.copy = Some(Arc::new(source.copy_of(BufReader::with_capacity(1 << 16, input))?));
        }
        (source.shape, source.start) = detect(&source, options)?;
        Ok(source)
    }

    /// Copies the input into a temporary file. Stops at an endless line, so that the copy does not fill the disk. The
    /// end of a JSON object counts as a line end.
    fn copy_of(&self, mut input: impl BufRead) -> Result<File, SourceError> {
        let failed = |source| SourceError::Copy { source };
        let (mut copy, mut line, mut line_bytes) = (tempfile::tempfile().map_err(failed)?, 1, 0);
        loop {
            let chunk = input.fill_buf().map_err(|source| self.unreadable(source))?;
            let bytes = chunk.len();
            if bytes == 0 {
                return Ok(copy);
            }
            line += memchr::memchr_iter(b'\n', chunk).count() as u64;
            line_bytes = memchr::memrchr3(b'\n', b'\r', b'}', chunk).map_or(line_bytes + bytes, |end| bytes - end - 1);
            if line_bytes > LINE_BYTES_MAX {
                let source = LineError::TooLong { bytes_max: LINE_BYTES_MAX };
                return Err(SourceError::Line(WrongLine { path: self.path.clone(), line, source }));
            }
            copy.write_all(chunk).map_err(failed)?;
            input.consume(bytes);
        }
    }

    pub(super) fn is_plain_utf8(&self) -> bool {
        self.encoding == UTF_8 && !self.has_bom
    }

    /// How the file is read, in words.
    pub(super) fn read_as(&self) -> String {
        let mark = if self.has_bom { " with a byte-order mark" } else { "" };
        format!("{}, in {}{mark}", self.shape, self.encoding.name())
    }

    /// The file from a byte on. Of a copy there is one cursor at a time.
    fn cursor(&self, start: u64) -> Result<Cursor, SourceError> {
        let file = self.copy.as_deref().map_or_else(|| File::open(&self.path), File::try_clone);
        let is_verbatim = self.shape == Shape::Pairs(Dialect::Dump);
        file.and_then(|file| Cursor::new(file, start, is_verbatim)).map_err(|source| self.unreadable(source))
    }

    /// Runs `read` on a cursor at the byte `start`. An error gets the number of its line.
    pub(super) fn scan<T>(
        &self,
        start: u64,
        read: impl FnOnce(&mut Cursor) -> Result<T, LineError>,
    ) -> Result<T, SourceError> {
        let mut cursor = self.cursor(start)?;
        read(&mut cursor).map_err(|error| self.wrong(cursor.begun, error))
    }

    /// Opens the file at `start`.
    pub(crate) fn records(&self, start: FileOffset) -> Result<Records, SourceError> {
        let (mut cursor, room) = (self.cursor(start.bytes.max(self.start))?, BytesMut::new());
        let (source, count) = (self.clone(), start.lines);
        let syntax = match &self.shape {
            Shape::Objects(frame, _) | Shape::Export(frame, _) => {
                cursor.is_in_array = count > 0 && *frame != Frame::None;
                None
            }
            Shape::Table(syntax, _) => Some(*syntax),
            Shape::Jsonl | Shape::Pairs(Dialect::Dump | Dialect::Editor) => None,
            Shape::Pairs(dialect) => Some(Syntax { delimiter: '\t', is_padded: false, dialect: Some(*dialect) }),
        };
        let splitter = syntax.map(Splitter::new);
        Ok(Records { source, cursor, splitter, count, room, kept_carriage_return: false, dropped_metadata: false })
    }

    /// Returns the number of the line at the offset `bytes`. A record can have several lines.
    pub(crate) fn line_behind(&self, bytes: u64) -> Result<u64, SourceError> {
        Ok(1 + self.cursor(0)?.count_line_ends(bytes).map_err(|source| self.unreadable(source))?)
    }

    /// Returns the error for the line that begins at the offset `bytes`.
    pub(super) fn wrong(&self, bytes: u64, source: LineError) -> SourceError {
        match self.line_behind(bytes + source.offset()) {
            Ok(line) => SourceError::Line(WrongLine { path: self.path.clone(), line, source }),
            Err(error) => error,
        }
    }

    fn unreadable(&self, source: io::Error) -> SourceError {
        SourceError::Read { path: self.path.clone(), source }
    }
}

impl Records {
    fn read(&mut self) -> Result<Option<Placed>, LineError> {
        let mut record = match (&self.source.shape, &mut self.splitter) {
            (Shape::Jsonl, _) => {
                let Some((line, _)) = self.cursor.line(LINE_BYTES_MAX)? else { return Ok(None) };
                jsonl::decode(line)?
            }
            (Shape::Objects(frame, key), _) => {
                let bytes_max = if key.is_some() { ROW_BYTES_MAX } else { LINE_BYTES_MAX };
                let Some(object) = self.cursor.object(frame, bytes_max)? else { return Ok(None) };
                match key {
                    Some(key) => pair(Fields::of(object)?.keys(key)?, compact(object), &mut self.room),
                    None => jsonl::decode(object)?,
                }
            }
            (Shape::Export(frame, export), _) => {
                let Some(object) = self.cursor.object(frame, ROW_BYTES_MAX)? else { return Ok(None) };
                let entry = export.decode(object)?;
                self.dropped_metadata = entry.has_metadata;
                pair(entry.key, entry.value, &mut self.room)
            }
            (Shape::Table(_, columns), Some(splitter)) => {
                let Some(fields) = self.cursor.row(splitter)? else { return Ok(None) };
                if matches!(&fields[..], [only] if shells::is_footer(only, self.count)) && self.cursor.is_at_end()? {
                    return Ok(None);
                }
                let (key, value) = columns.decode(&fields)?;
                pair(key, value, &mut self.room)
            }
            (_, Some(splitter)) => {
                let Some(fields) = self.cursor.row(splitter)? else { return Ok(None) };
                let (key, value) = tsv::key_and_value(fields.iter().map(String::as_str))?;
                pair(key, value, &mut self.room)
            }
            (_, None) => {
                let Some((line, _)) = self.cursor.line(ROW_BYTES_MAX)? else { return Ok(None) };
                self.kept_carriage_return = line.ends_with('\r');
                let (key, value) = tsv::decode(line)?;
                pair(&*key, &*value, &mut self.room)
            }
        };
        record.bucket.take_if(|_| self.source.ignores_buckets);
        checked_key(record.key.clone())?;
        for value in record.values.iter().rev().skip(record.piece.iter().len()).filter_map(Body::value) {
            checked_value(value.clone())?;
        }
        self.count += 1;
        Ok(Some(Placed { end: FileOffset { lines: self.count, bytes: self.cursor.next }, record }))
    }
}

impl Iterator for Records {
    type Item = Result<Placed, SourceError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().map_err(|error| self.source.wrong(self.cursor.begun, error)).transpose()
    }
}

fn pair(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, room: &mut BytesMut) -> Record {
    let mut keep = |bytes: &[u8]| {
        if room.capacity() < bytes.len() {
            *room = BytesMut::with_capacity(bytes.len().max(ROOM_BYTES));
        }
        room.extend_from_slice(bytes);
        room.split().freeze()
    };
    Record { bucket: None, key: keep(key.as_ref()), values: vec![Body::Value(keep(value.as_ref()))], piece: None }
}

/// Returns the path of the progress file: the file's name with `.progress` appended.
pub(crate) fn progress_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".progress");
    name.into()
}

/// Whether the first line has its separators and its end as UTF-16 writes them. Such text may be valid UTF-8 too.
fn has_wide_characters(head: &[u8]) -> bool {
    let end = memchr::memchr(b'\n', head).map_or(head.len(), |at| head.len().min(at + 2 - at % 2));
    let is_wide = |unit: &[u8]| matches!(unit, [byte, 0] | [0, byte] if b"\t\n\r,;:|".contains(byte));
    let is_narrow = |unit: &[u8]| !is_wide(unit) && unit.iter().any(|byte| b"\t\n".contains(byte));
    head[..end].chunks(2).any(is_wide) && !head[..end].chunks(2).any(is_narrow)
}

#[cfg(test)]
mod tests;

//! A file of records, read line by line.
//!
//! A file is read twice: first to its end, so that a malformed line at the end is found before anything is sent, and so
//! that progress knows its goal; then again for sending. What comes from stdin can be read once only, and so is copied
//! into a temporary file first.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use quorate_protocol::Body;

use super::csv::{self, Columns, CsvError};
use super::jsonl::{self, JsonlError};
use super::tsv::{self, TsvError};
use super::{Format, Record};
use crate::text::{InvalidInput, checked_key, checked_value};

/// Longest line, in bytes: more than a key with the most siblings of the largest size in base64, and little enough to
/// hold.
pub(crate) const LINE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Small keys and values share allocations of this size.
const ROOM_BYTES: usize = 16 << 10;

/// A file whose records are wanted.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// The file; `stdin` if the records came from there.
    pub(crate) path: PathBuf,
    /// How it is written.
    format: Format,
    /// Of CSV.
    columns: Arc<Columns>,
    /// The copy of stdin. It has no name, and is gone when nobody reads it any more.
    copy: Option<Arc<File>>,
}

/// A place in a file: how much of it lies before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileOffset {
    /// Records before it.
    pub(crate) lines: u64,
    /// Bytes before it.
    pub(crate) bytes: u64,
}

/// A record and where it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placed {
    /// The place behind its line.
    pub(crate) end: FileOffset,
    /// The record.
    pub(crate) record: Record,
}

/// Why a file's records cannot be had.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot copy stdin into a temporary file in {}; TMPDIR names another \
        directory", std::env::temp_dir().display())]
    Copy { source: io::Error },
    #[error("{}:{line}: {source}", path.display())]
    Line { path: PathBuf, line: u64, source: LineError },
}

/// Why a line is no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error(transparent)]
    Tsv(#[from] TsvError),
    #[error(transparent)]
    Jsonl(#[from] JsonlError),
    #[error(transparent)]
    Csv(#[from] CsvError),
    #[error(transparent)]
    Limit(#[from] InvalidInput),
    #[error("the line has more than {LINE_BYTES_MAX} bytes")]
    TooLong,
}

/// The records of a file from a place on.
#[derive(Debug)]
pub(crate) struct Records {
    source: Source,
    reader: BufReader<File>,
    place: FileOffset,
    line: Vec<u8>,
    /// Where the next keys and values go.
    room: BytesMut,
}

impl Source {
    /// A file, `-` for what stdin brings, in the given format or in the one that its name or its first line tells.
    pub(crate) fn open(path: &Path, format: Option<Format>) -> Result<Self, SourceError> {
        if path == Path::new("-") {
            return Self::copy_of(io::stdin().lock(), format);
        }
        let mut source = Self { path: path.to_owned(), format: Format::Tsv, columns: Arc::default(), copy: None };
        source.format = format
            .or_else(|| Format::of_name(path))
            .map_or_else(|| source.first_line().map(|line| Format::of_line(&line)), Ok)?;
        Ok(source)
    }

    fn copy_of(mut input: impl Read, format: Option<Format>) -> Result<Self, SourceError> {
        let copied = tempfile::tempfile().and_then(|mut copy| io::copy(&mut input, &mut copy).map(|_bytes| copy));
        let copy = copied.map_err(|source| SourceError::Copy { source })?;
        let (path, columns) = ("stdin".into(), Arc::default());
        let mut source = Self { path, format: Format::Tsv, columns, copy: Some(Arc::new(copy)) };
        source.format = format.map_or_else(|| source.first_line().map(|line| Format::of_line(&line)), Ok)?;
        Ok(source)
    }

    /// The same; in CSV the key is in the column of this name, else in the first one.
    ///
    /// # Errors
    /// The first line names no such column.
    pub(crate) fn keyed_by(mut self, column: Option<&str>) -> Result<Self, SourceError> {
        if self.format == Format::Csv {
            let columns = Columns::of(self.first_line()?.trim_ascii_end(), column);
            let failed = |error: CsvError| SourceError::Line { path: self.path.clone(), line: 1, source: error.into() };
            self.columns = Arc::new(columns.map_err(failed)?);
        }
        Ok(self)
    }

    /// Whether another process can read the same again.
    pub(crate) fn is_lasting(&self) -> bool {
        self.copy.is_none()
    }

    fn first_line(&self) -> Result<Vec<u8>, SourceError> {
        let mut line = Vec::new();
        let mut reader = BufReader::new(self.reader(0).map_err(|source| self.unreadable(source))?).take(LINE_BYTES_MAX);
        reader.read_until(b'\n', &mut line).map_err(|source| self.unreadable(source))?;
        Ok(line)
    }

    /// The file from a byte on. Of a copy there is one reader at a time.
    fn reader(&self, start: u64) -> io::Result<File> {
        let mut file = match &self.copy {
            Some(copy) => copy.try_clone()?,
            None => File::open(&self.path)?,
        };
        file.seek(SeekFrom::Start(start))?;
        Ok(file)
    }

    /// Opens the file at `start`.
    pub(crate) fn records(&self, start: FileOffset) -> Result<Records, SourceError> {
        // The names of the columns are no record.
        let names = if self.format == Format::Csv && start.bytes == 0 { self.first_line()?.len() as u64 } else { 0 };
        let place = FileOffset { bytes: start.bytes + names, ..start };
        let file = self.reader(place.bytes).map_err(|source| self.unreadable(source))?;
        Ok(Records {
            source: self.clone(),
            reader: BufReader::new(file),
            place,
            line: Vec::new(),
            room: BytesMut::new(),
        })
    }

    /// The number of the line that begins behind so many bytes. A record can have several lines.
    pub(crate) fn line_behind(&self, bytes: u64) -> Result<u64, SourceError> {
        let mut before = BufReader::new(self.reader(0).map_err(|source| self.unreadable(source))?).take(bytes);
        let mut line = 1;
        while before.skip_until(b'\n').map_err(|source| self.unreadable(source))? > 0 {
            line += 1;
        }
        Ok(line)
    }

    /// Reads the whole file, so that no line of it can be found wrong later. Returns the place of its end.
    ///
    /// # Errors
    /// [`SourceError`] for the first line that is no record.
    pub(crate) fn check(&self) -> Result<FileOffset, SourceError> {
        let mut end = FileOffset::default();
        for placed in self.records(end)? {
            end = placed?.end;
        }
        Ok(end)
    }

    fn unreadable(&self, source: io::Error) -> SourceError {
        SourceError::Read { path: self.path.clone(), source }
    }

    fn decode(&self, line: &[u8], room: &mut BytesMut) -> Result<Record, LineError> {
        let mut keep = |bytes: &[u8]| {
            if room.capacity() < bytes.len() {
                *room = BytesMut::with_capacity(bytes.len().max(ROOM_BYTES));
            }
            room.extend_from_slice(bytes);
            room.split().freeze()
        };
        let record = match self.format {
            Format::Tsv => {
                let (key, value) = tsv::decode(line)?;
                Record { bucket: None, key: keep(key.as_bytes()), values: vec![Body::Value(keep(value.as_bytes()))] }
            }
            Format::Jsonl => jsonl::decode(line)?,
            Format::Csv => {
                let (key, value) = self.columns.decode(line)?;
                Record { bucket: None, key: keep(key.as_bytes()), values: vec![Body::Value(keep(value.as_bytes()))] }
            }
        };
        checked_key(record.key.clone())?;
        for value in record.values.iter().filter_map(Body::value) {
            checked_value(value.clone())?;
        }
        Ok(record)
    }
}

impl Records {
    fn read(&mut self) -> Result<Option<Placed>, SourceError> {
        self.line.clear();
        let mut goes_on = false;
        loop {
            let (begun, left) = (self.line.len(), LINE_BYTES_MAX.saturating_sub(self.line.len() as u64));
            let read = (&mut self.reader).take(left).read_until(b'\n', &mut self.line);
            let bytes = read.map_err(|source| self.source.unreadable(source))?;
            goes_on = self.source.format == Format::Csv && csv::goes_on(&self.line[begun..], goes_on);
            if bytes == 0 || !goes_on {
                break;
            }
        }
        let bytes = self.line.len();
        if bytes == 0 {
            return Ok(None);
        }
        self.place = FileOffset { lines: self.place.lines + 1, bytes: self.place.bytes + bytes as u64 };
        let body = self.line.strip_suffix(b"\n").unwrap_or(&self.line);
        let decoded = if body.len() as u64 == LINE_BYTES_MAX {
            Err(LineError::TooLong)
        } else {
            self.source.decode(body, &mut self.room)
        };
        match decoded {
            Ok(record) => Ok(Some(Placed { end: self.place, record })),
            Err(source) => {
                let line = self.source.line_behind(self.place.bytes - bytes as u64)?;
                Err(SourceError::Line { path: self.source.path.clone(), line, source })
            }
        }
    }
}

impl Iterator for Records {
    type Item = Result<Placed, SourceError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// The file's name with `.progress` behind it.
pub(crate) fn progress_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".progress");
    name.into()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tempfile::NamedTempFile;

    use super::*;

    fn file(text: &[u8]) -> (NamedTempFile, Source) {
        let mut file = NamedTempFile::new().expect("a temporary file");
        file.write_all(text).expect("written");
        let source = Source::open(file.path(), None).expect("readable");
        (file, source)
    }

    #[test]
    fn reading_goes_on_where_it_stopped() {
        let (_file, source) = file("a\t1\nü\t2\nc\t3".as_bytes());
        let all: Vec<Placed> =
            source.records(FileOffset::default()).expect("opens").map(|placed| placed.expect("a record")).collect();
        assert_eq!(all.iter().map(|placed| placed.end.bytes).collect::<Vec<_>>(), [4, 9, 12]);
        let rest: Vec<Placed> =
            source.records(all[0].end).expect("opens").map(|placed| placed.expect("a record")).collect();
        assert_eq!(rest, all[1..]);
        assert_eq!(source.check().expect("sound"), FileOffset { lines: 3, bytes: 12 });
    }

    #[test]
    fn what_stdin_brings_is_read_twice_like_a_file() {
        let source = Source::copy_of(&b"{\"key\":\"a\",\"siblings\":[{\"value\":\"1\"}]}\n"[..], None).expect("copied");
        assert_eq!(source.check().expect("sound").lines, 1);
        let records: Vec<Placed> =
            source.records(FileOffset::default()).expect("opens").map(|placed| placed.expect("a record")).collect();
        assert_eq!((records.len(), &records[0].record.key[..]), (1, &b"a"[..]));
        let wrong = Source::copy_of(&b"a\t1\nb\n"[..], None).expect("copied").check().expect_err("no tab");
        assert_eq!(wrong.to_string(), "stdin:2: no tab between key and value");
    }

    #[test]
    fn a_wrong_line_is_named_by_its_number() {
        let refusal = |text: &[u8]| {
            let (file, source) = file(text);
            let error = source.check().expect_err("a wrong line").to_string();
            error.trim_start_matches(&file.path().display().to_string()).to_owned()
        };
        let not_utf8 = ":2: not UTF-8 at byte 1 of the line; JSON lines can carry such values as base64";
        assert_eq!(refusal(b"a\t1\nb\xff\t2\n"), not_utf8);
        assert_eq!(refusal(b"a\t1\n\n"), ":2: no tab between key and value");
        assert_eq!(refusal(b"\t1\n"), ":1: the key is empty; a key has 1 to 1024 bytes");
    }

    #[test]
    fn a_wrong_row_of_csv_is_named_by_its_first_line() {
        let (_file, source) = file(b"id,name\n1,5\" pipe\n2,\"two\nlines\"\n3,\"open\n4,four\n");
        let source = Source { format: Format::Csv, ..source }.keyed_by(None).expect("two names");
        let mut records = source.records(FileOffset::default()).expect("readable");
        assert_eq!(records.by_ref().take_while(Result::is_ok).count(), 2);
        assert!(source.check().expect_err("a quote is open").to_string().ends_with(":5: a quote does not end"));
    }

    #[test]
    fn a_missing_file_is_named() {
        let source = Source::open(Path::new("no/such.tsv"), None).expect("its name tells the format");
        assert_eq!(source.check().expect_err("there is none").to_string(), "cannot read no/such.tsv");
    }
}

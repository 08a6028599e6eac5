//! The first pass over a file of records: it finds every wrong line, and what is allowed but probably not meant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::Body;
use serde::de::IgnoredAny;

use super::Record;
use super::csv::Columns;
use super::cursor::LineError;
use super::detect::{Dialect, FileOptions, Shape, is_name_of_key};
use super::dynamodb::DynamoDbError;
use super::exports::{Base64Evidence, Export, ExportError};
use super::jsonl::{self, JsonlError};
use super::objects::Frame;
use super::pieces::Piece;
use super::repeats::{HASHES_MAX, Hashes, Repeats};
use super::source::{FileOffset, Placed, Records, Source, SourceError};
use super::tsv::{TsvError, escaped};

/// More buckets than any cluster has.
const BUCKETS_MAX: usize = 1 << 16;

/// A summary of the contents of a file.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The offset after the file's last record.
    pub(super) end: FileOffset,
    /// One warning for each kind of doubt, with the first line that raises the doubt.
    pub(super) warnings: Vec<String>,
    /// Records that replace an earlier one.
    pub(super) repeated: u64,
    /// The buckets that records name, up to [`BUCKETS_MAX`].
    buckets: BTreeSet<String>,
    has_record_without_bucket: bool,
    /// The earliest expiry of a record, in milliseconds since 1970, and the byte offset at which that record begins.
    first_expiry: Option<(u64, u64)>,
    /// When the last record expires. `u64::MAX` stands for never.
    last_expiry_ms: u64,
    /// The collections that lack pieces so far: the next offset, and the byte at which the last piece begins.
    unfinished: BTreeMap<(Option<String>, Bytes), (u64, u64)>,
    /// For each doubt, the byte at which it is first raised, and how often it is raised.
    doubts: BTreeMap<Doubt, (u64, u64)>,
    /// The byte at which the first record begins.
    first_begun: u64,
    has_value: bool,
    base64: Base64Evidence,
}

/// Why a record may not be what its author meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
enum Doubt {
    #[error("the quotes around a field are stored too, as a dump needs; --dialect spreadsheet drops them")]
    Quotes,
    #[error("a backslash was read as an escape, as a dump needs; --dialect plain keeps it, for JSON and paths")]
    Escape,
    #[error("the quotes around a field are dropped; --dialect plain stores them")]
    DroppedQuotes,
    #[error("a backslash is stored as it is; --dialect editor reads the escapes of MySQL and PostgreSQL")]
    KeptEscape,
    #[error("two backslashes are stored as two; if cqlsh wrote the file, --dialect cqlsh makes one of them")]
    DoubledBackslash,
    #[error("this looks like a header or a title, and is stored as a record; see --key-column and --skip-lines")]
    Header,
    #[error("this looks like a row of totals, and is stored as a record")]
    Total,
    #[error("the key begins or ends with a space, which is stored too")]
    Space,
    #[error("the key has a lease in etcd, and is stored without an expiry")]
    Lease,
    #[error("the key has flags in Consul, which are not stored")]
    Flags,
    #[error("every value is empty; if `etcdctl get` ran with --keys-only, export again without it")]
    KeysOnly,
    #[error("the export ends with a page that says that the store has more keys; export the rest too")]
    MorePages,
    #[error("{}", ExportError::LooksEncoded)]
    Base64,
}

impl Survey {
    /// Reads the whole file, so that no line of it can be found wrong later.
    ///
    /// # Errors
    /// The first line that is no record; or the file has content, and nothing to store.
    pub(super) fn of(source: &Source, options: &FileOptions) -> Result<Self, SourceError> {
        let (mut survey, mut hashes) = (Self::default(), Hashes::default());
        let mut records = source.records(FileOffset::default())?;
        while let Some(Placed { end, record }) = records.next().transpose()? {
            if records.kept_carriage_return && options.dialect.is_none() {
                return Err(source.wrong(records.cursor.begun, TsvError::MixedLineEnds.into()));
            }
            let is_edited = source.shape == Shape::Pairs(Dialect::Editor);
            match Doubt::of(&record, &records, &source.shape, options, end.lines == 1) {
                Some(Doubt::Quotes) if is_edited => {
                    return Err(source.wrong(records.cursor.begun, TsvError::Quotes.into()));
                }
                Some(Doubt::Escape) if is_edited => {
                    return Err(source.wrong(records.cursor.begun, TsvError::Backslash.into()));
                }
                Some(doubt) => survey.raise(doubt, records.cursor.begun),
                None => {}
            }
            if end.lines <= HASHES_MAX as u64 {
                hashes.add(&record, records.cursor.begun, (0, 1));
            }
            if end.lines == 1 {
                survey.first_begun = records.cursor.begun;
            }
            survey.has_value |= record.values.iter().filter_map(Body::value).any(|value| !value.is_empty());
            survey.base64.add(&record, matches!(source.shape, Shape::Objects(_, Some(_))));
            survey
                .follow(&record, records.cursor.begun)
                .map_err(|error| source.wrong(records.cursor.begun, error.into()))?;
            survey.end = end;
            let expiry_ms = record.values.iter().map(|body| body.expires_ms().unwrap_or(u64::MAX)).max().unwrap_or(0);
            survey.first_expiry = survey.first_expiry.into_iter().chain([(expiry_ms, records.cursor.begun)]).min();
            survey.last_expiry_ms = survey.last_expiry_ms.max(expiry_ms);
            match record.bucket {
                Some(name) => survey.buckets.extend((survey.buckets.len() < BUCKETS_MAX).then_some(name)),
                None => survey.has_record_without_bucket = true,
            }
        }
        if records.cursor.has_more_pages {
            survey.raise(Doubt::MorePages, records.cursor.begun);
        }
        let repeats = match survey.end.lines.div_ceil(HASHES_MAX as u64) {
            ..=1 => Repeats::default().and(hashes),
            shares => Repeats::in_shares(source, shares)?,
        };
        if let Some((later, earlier)) = repeats.first.filter(|_| !options.keep_last) {
            let error = match source.shape {
                Shape::Export(_, Export::DynamoDb(_)) => DynamoDbError::Repeated.into(),
                _ => LineError::Repeated { earlier: source.line_behind(earlier)? },
            };
            return Err(source.wrong(later, error));
        }
        survey.repeated = repeats.count;
        survey.conclude(source, options)?;
        Ok(survey)
    }

    fn raise(&mut self, doubt: Doubt, begun: u64) {
        self.doubts.entry(doubt).or_insert((begun, 0)).1 += 1;
    }

    /// Makes the checks that need the whole file, and turns the doubts into warnings.
    fn conclude(&mut self, source: &Source, options: &FileOptions) -> Result<(), SourceError> {
        let (path, is_empty) = (source.path.clone(), self.end.lines == 0);
        match source.shape {
            Shape::Objects(Frame::Array, _) | Shape::Export(Frame::Array, _) if is_empty => {
                return Err(SourceError::NoObjects { path });
            }
            _ if is_empty && source.scan(0, |cursor| Ok(cursor.beginning()?.is_some()))? => {
                return Err(SourceError::NoRecords { path });
            }
            Shape::Export(_, Export::Etcd) if !is_empty && !self.has_value => {
                self.raise(Doubt::KeysOnly, self.first_begun);
            }
            _ if options.from.is_some() => {}
            // Consul imports only arrays.
            Shape::Objects(Frame::Array, None) if self.base64.is_convincing() => {
                return Err(source.wrong(self.first_begun, ExportError::LooksEncoded.into()));
            }
            Shape::Jsonl | Shape::Objects(..) if self.base64.is_likely() => {
                self.raise(Doubt::Base64, self.first_begun);
            }
            _ => {}
        }
        if let Some((_, begun)) = self.unfinished.values().next() {
            return Err(source.wrong(*begun, JsonlError::Unfinished.into()));
        }
        for (doubt, (bytes, count)) in &self.doubts {
            let more = if *count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
            self.warnings.push(format!("{}:{}{more}: {doubt}", path.display(), source.line_behind(*bytes)?));
        }
        Ok(())
    }

    /// Checks that a piece of a collection begins where the previous piece ended.
    fn follow(&mut self, record: &Record, begun: u64) -> Result<(), JsonlError> {
        let Some(Piece { offset, total }) = record.piece else { return Ok(()) };
        let (name, end) = ((record.bucket.clone(), record.key.clone()), offset + jsonl::entries(&record.values));
        let expected = self.unfinished.remove(&name).map_or(0, |(next, _)| next);
        self.unfinished.extend((end < total).then_some((name, (end, begun))));
        if offset == 0 || offset == expected { Ok(()) } else { Err(JsonlError::Order) }
    }

    /// Warns if a record has expired by `now`, the cluster's time.
    ///
    /// # Errors
    /// All records have expired.
    pub(super) fn check_expiry(&mut self, source: &Source, now: SystemTime) -> Result<(), SourceError> {
        let has_passed = |at_ms| u128::from(at_ms) <= now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let Some((_, bytes)) = self.first_expiry.filter(|&(at_ms, _)| has_passed(at_ms)) else { return Ok(()) };
        if has_passed(self.last_expiry_ms) {
            return Err(SourceError::Expired { path: source.path.clone() });
        }
        self.warnings.push(format!(
            "{}:{}: the record has expired; each such record counts as stored, and its key stays as it is",
            source.path.display(),
            source.line_behind(bytes)?
        ));
        Ok(())
    }

    /// Whether `--bucket` replaces the bucket that the records name. That is so if the option would have no effect
    /// otherwise.
    ///
    /// # Errors
    /// The records name several buckets.
    pub(super) fn replaces_bucket(&self) -> Result<bool, SourceError> {
        match (self.has_record_without_bucket, self.buckets.len() > 1) {
            (true, _) => Ok(false),
            (false, true) => Err(SourceError::SeveralBuckets),
            (false, false) => Ok(true),
        }
    }

    /// Refuses a file for several buckets if one does not exist: its load would stop halfway.
    pub(super) fn check_buckets(&self, default: &str, exists: impl Fn(&str) -> bool) -> Result<(), SourceError> {
        let named = self.buckets.iter().map(String::as_str);
        let all: BTreeSet<_> = named.chain(self.has_record_without_bucket.then_some(default)).collect();
        let missing: Vec<_> =
            all.iter().filter(|name| !exists(name)).take(16).map(|name| format!("{name:?}")).collect();
        if all.len() < 2 || missing.is_empty() { Ok(()) } else { Err(SourceError::NoBuckets(missing.join(" or "))) }
    }

    /// Describes where the records go. `default` is the bucket for records that name no bucket.
    pub(super) fn destination(&self, source: &Source, default: &str) -> String {
        match self.buckets.first().filter(|_| !source.ignores_buckets) {
            None => format!("bucket {default}"),
            Some(_) if self.has_record_without_bucket => format!("the buckets that they name, else {default}"),
            Some(_) if self.buckets.len() > 1 => "the buckets that they name".to_owned(),
            Some(name) => format!("bucket {name}"),
        }
    }
}

impl Doubt {
    /// The doubt about the record that `records` has just read.
    fn of(record: &Record, records: &Records, shape: &Shape, options: &FileOptions, is_first: bool) -> Option<Self> {
        match shape {
            Shape::Jsonl | Shape::Objects(..) => None,
            Shape::Export(_, Export::Etcd) => records.dropped_metadata.then_some(Self::Lease),
            Shape::Export(..) => records.dropped_metadata.then_some(Self::Flags),
            Shape::Table(syntax, columns) => Self::of_row(record, columns, is_first && options.columns.is_empty())
                .or_else(|| {
                    if syntax.is_uncertain() {
                        return Self::of_dialect(record, records.cursor.dropped_quotes);
                    }
                    let has_two = syntax.dialect.is_none() && records.cursor.has_two_backslashes();
                    has_two.then_some(Self::DoubledBackslash)
                }),
            Shape::Pairs(_) if options.dialect.is_some() => None,
            Shape::Pairs(dialect) => Self::of_pair(record, *dialect, is_first),
        }
    }

    fn of_pair(record: &Record, dialect: Dialect, is_first: bool) -> Option<Self> {
        let mut fields = record.values.iter().filter_map(Body::value).chain([&record.key]);
        if fields.clone().any(|field| matches!(field[..], [b'"', .., b'"'])) {
            return Some(Self::Quotes);
        }
        // A dump has escapes too, so the field must look like JSON or a path as it is written.
        let is_misread = |field: &[u8]| match field {
            _ if dialect == Dialect::Editor => true,
            [b'{', .., b'}'] | [b'[', .., b']'] => serde_json::from_slice::<IgnoredAny>(&escaped(field)).is_ok(),
            _ => matches!(field, [_, b':', b'\t' | b'\n' | b'\r', ..] | [b'\\', ..]),
        };
        if fields.any(|field| field.iter().any(|byte| b"\t\n\r\\".contains(byte)) && is_misread(field)) {
            return Some(Self::Escape);
        }
        let is_title = || record.values.iter().filter_map(Body::value).all(|value| value.is_empty());
        let is_name = || is_name_of_key(&String::from_utf8_lossy(&record.key));
        (is_first && (is_title() || is_name())).then_some(Self::Header)
    }

    fn of_dialect(row: &Record, dropped_quotes: bool) -> Option<Self> {
        // JSON has each backslash twice.
        let has_escape =
            row.values[0].value()?.windows(3).any(|it| matches!(it, [b'\\', b'\\', b't' | b'n' | b'N' | b'\\']));
        dropped_quotes.then_some(Self::DroppedQuotes).or(has_escape.then_some(Self::KeptEscape))
    }

    fn of_row(record: &Record, columns: &Columns, is_first: bool) -> Option<Self> {
        let (key, name) = (String::from_utf8_lossy(&record.key), columns.key.names.first()?);
        let doubts = [
            (key == *name || (is_first && is_one_of(&record.key, &["id", "key"])), Self::Header),
            (key.trim() != key, Self::Space),
            (is_one_of(&record.key, &["total", "totals", "grand total", "sum"]), Self::Total),
        ];
        doubts.into_iter().find_map(|(is_raised, doubt)| is_raised.then_some(doubt))
    }
}

fn is_one_of(key: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| key.eq_ignore_ascii_case(word.as_bytes()))
}

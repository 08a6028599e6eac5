//! Format detection for JSON: finds where in a file the objects are, and whether they are Quorate's records, plain rows
//! or another store's export.
//!
//! - *Upon a first object that has the field of `--key-column`*: the file is a sequence of rows.
//! - *Upon a first object with an array `kvs` or `Items` whose objects are of an export*: the file is a sequence of
//!   pages of that export.
//! - *Upon a single object without the key's field*: its only array of objects holds the rows.
//! - *Upon objects of an export*: they are decoded, unless `--key-column` names a field of the encoded object, such as
//!   `id.S`.

use memchr::memmem;

use super::{FileOptions, SAMPLE_ROWS, Shape};
use crate::bulk::cursor::{Cursor, LineError, ROW_BYTES_MAX};
use crate::bulk::dynamodb::{self, DynamoDbError};
use crate::bulk::exports::{Export, ExportError, Origin};
use crate::bulk::jsonl::{JsonlError, Mistake};
use crate::bulk::key::KeyFields;
use crate::bulk::objects::{Fields, Frame};
use crate::bulk::shells;
use crate::bulk::source::{Source, SourceError};

/// A field in the header of each answer of etcd.
const ETCD_HEADER: &[u8] = b"\"raft_term\"";

/// The first objects of a file, if it is read in one frame.
struct Sample {
    frame: Frame,
    /// The sampled objects, each with the byte offset at which it begins.
    objects: Vec<(String, u64)>,
    /// The frame fits the whole file, and holds no object.
    is_empty: bool,
    /// Whether the objects stand in an answer of etcd, which shows their origin even if `jq` took their revisions out.
    is_in_etcd_page: bool,
}

/// Finds the shape of a file of JSON, and the byte at which its records begin.
pub(super) fn detect(source: &Source, start: u64, options: &FileOptions) -> Result<(Shape, u64), SourceError> {
    let first = source.scan(start, |cursor| match cursor.beginning()? {
        Some((line, _)) if is_comment(&line) => Err(JsonlError::Mistake(Mistake::Comment).into()),
        line => Ok(line.map(|(line, _)| line.trim().to_owned()).unwrap_or_default()),
    })?;
    let frame = if first.starts_with('[') { Frame::Array } else { Frame::None };
    let mut sample = Sample::of(source, start, frame.clone())?;
    let key = sample.key(options);
    // A page of DynamoDB has fields of its own, such as `Count`, which may have the name of the table's key.
    let is_page =
        sample.first().is_some_and(|fields| fields.field("ScannedCount").and(fields.field("Items")).is_some());
    if frame == Frame::None && (is_page || !key.as_ref().is_some_and(|key| sample.has(key))) {
        for field in ["kvs", "Items"].into_iter().filter(|_| options.from != Some(Origin::Plain)) {
            let pages = Sample::of(source, start, Frame::Pages(field.to_owned()))?;
            if pages.is_empty && !first.is_empty() {
                return Err(SourceError::NoObjects { path: source.path.clone() });
            }
            if let Some(export) = pages.export(source, options)?.filter(|_| !pages.objects.is_empty()) {
                return Ok((Shape::Export(pages.frame, export), start));
            }
        }
        if key.as_ref().is_some_and(|key| !sample.has(key))
            && let Some(field) = source.scan(start, Cursor::only_array)?
        {
            sample = Sample::of(source, start, Frame::Pages(field))?;
        }
    }
    if let Some(form) = sample.first().filter(|_| options.from.is_none()).and_then(|first| sample.form(&first, options))
    {
        return Err(SourceError::OtherFormat { path: source.path.clone(), kind: form });
    }
    let shape = match (sample.export(source, options)?, sample.key(options)) {
        (Some(export), _) => Shape::Export(sample.frame, export),
        (None, None) if frame == Frame::None && first != "{" => Shape::Jsonl,
        (None, key) => Shape::Objects(sample.frame, key),
    };
    Ok((shape, start))
}

/// Whether a line is a comment, or a line within a block comment.
pub(super) fn is_comment(line: &str) -> bool {
    matches!(line.trim_ascii_start().as_bytes(), [b'/', b'/' | b'*', ..] | [b'#' | b'*', ..]) && !line.contains('\t')
}

impl Sample {
    /// Samples the first objects of a file. The sample ends before an object that cannot be read, which is reported
    /// later, when the records are read.
    fn of(source: &Source, start: u64, frame: Frame) -> Result<Self, SourceError> {
        source.scan(start, |cursor| {
            let is_in_etcd_page =
                frame == Frame::Pages("kvs".into()) && memmem::find(cursor.ahead()?, ETCD_HEADER).is_some();
            let mut sample = Self { frame, objects: Vec::new(), is_empty: false, is_in_etcd_page };
            let mut bytes = 0;
            while sample.objects.len() < SAMPLE_ROWS && bytes < ROW_BYTES_MAX {
                match cursor.object(&sample.frame, ROW_BYTES_MAX).map(|object| object.map(str::to_owned)) {
                    Ok(Some(object)) => {
                        bytes += object.len();
                        sample.objects.push((object, cursor.begun));
                    }
                    end => {
                        sample.is_empty = end.is_ok() && sample.objects.is_empty();
                        break;
                    }
                }
            }
            Ok(sample)
        })
    }

    fn first(&self) -> Option<Fields<'_>> {
        Fields::of(&self.objects.first()?.0).ok()
    }

    fn has(&self, key: &KeyFields) -> bool {
        self.first().is_some_and(|fields| fields.keys(key).is_ok())
    }

    fn key(&self, options: &FileOptions) -> Option<KeyFields> {
        options.key(|name| self.first().is_some_and(|fields| fields.field(name).is_some()))
    }

    /// Names an export that is not read, unless the user has named a key that only a plain row has.
    fn form(&self, first: &Fields<'_>, options: &FileOptions) -> Option<&'static str> {
        let has_key = self.key(options).is_some_and(|key| self.has(&key));
        shells::redis_dump(first).or_else(|| dynamodb::other_form(first).filter(|_| !has_key))
    }

    /// The store that the options name, or else the objects.
    fn origin(&self, options: &FileOptions) -> Option<Origin> {
        let key = self.key(options);
        let mut objects = self.objects.iter().filter_map(|(object, _)| Fields::of(object).ok());
        let origin = objects.find_map(|fields| Origin::of(&fields, key.is_some()));
        let recognised = match origin.or(self.is_in_etcd_page.then_some(Origin::Etcd)) {
            Some(Origin::Dynamodb) if key.is_some_and(|key| self.has(&key)) => None,
            Some(Origin::Etcd | Origin::Consul) if options.has_other_key() => None,
            origin => origin,
        };
        options.from.or(recognised)
    }

    /// How the objects are decoded, if they are an export.
    fn export(&self, source: &Source, options: &FileOptions) -> Result<Option<Export>, SourceError> {
        let wrong = |error: LineError| source.wrong(self.objects.first().map_or(0, |(_, at)| *at), error);
        match self.origin(options) {
            None | Some(Origin::Plain) => Ok(None),
            Some(Origin::Etcd | Origin::Consul) if options.has_other_key() => Err(wrong(ExportError::KeyColumn.into())),
            Some(Origin::Etcd) => Ok(Some(Export::Etcd)),
            Some(Origin::Consul) => Ok(Some(Export::Consul)),
            Some(Origin::Dynamodb) => {
                let item = self.first().map(dynamodb::item).transpose().map_err(|error| wrong(error.into()))?;
                match (options.key(|name| item.as_ref().is_some_and(|item| item.field(name).is_some())), item) {
                    (Some(key), _) => Ok(Some(Export::DynamoDb(key))),
                    (None, Some(item)) => Err(wrong(DynamoDbError::NoKeyColumn(item.names).into())),
                    (None, None) => Ok(None),
                }
            }
        }
    }
}

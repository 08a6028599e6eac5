//! Streaming JSON: the cursor steps through the arrays and pages around the objects, and holds one object at a time.
//!
//! Line ends mean nothing here, so an array of any size may stand on one line. A visitor of `serde_json` could read
//! such an array too, but could not be resumed in its middle.

use std::io::{self, BufRead, Read};

use serde::de::IgnoredAny;

use super::{Cursor, LINE_BYTES_MAX, LineError};
use crate::bulk::jsonl::{JsonlError, Mistake};
use crate::bulk::objects::{Frame, ObjectError};
use crate::input::BOM;

/// How many bytes are read at first, in the hope that they hold a whole value.
const WINDOW_BYTES: usize = 512;

impl Cursor {
    /// The next JSON object.
    pub(in crate::bulk) fn object(&mut self, frame: &Frame, bytes_max: usize) -> Result<Option<&str>, LineError> {
        loop {
            if self.is_in_array && self.step(b',')? {
                break;
            }
            if std::mem::take(&mut self.is_in_array) {
                self.require(b']')?;
                if let Frame::Pages(field) = frame {
                    self.find_array(b',', field)?;
                }
            }
            if !self.is_in_array {
                match frame {
                    _ if self.peek()?.is_none() => return Ok(None),
                    Frame::None => break,
                    Frame::Array => self.require(b'[').map(|()| self.is_in_array = true)?,
                    Frame::Pages(field) => self.find_array(b'{', field)?,
                }
            }
            if self.is_in_array && self.peek()? != Some(b']') {
                break;
            }
        }
        if self.peek()? == Some(b'{') { self.value(bytes_max).map(Some) } else { Err(self.unexpected()?) }
    }

    /// If the rest of the file is one object with one array of objects, returns the name of that array. There is none
    /// if an empty array comes first, since that may be the rows.
    pub(in crate::bulk) fn only_array(&mut self) -> Result<Option<String>, LineError> {
        let (mut arrays, mut opening) = (Vec::new(), b'{');
        while let Some(name) = self.member(std::mem::replace(&mut opening, b','))? {
            match self.skip_value()? {
                Some(b'{') if arrays.len() < 2 => arrays.push(Some(name)),
                Some(b']') if arrays.is_empty() => arrays.push(None),
                _ => {}
            }
        }
        let is_only = arrays.len() == 1 && self.peek()?.is_none();
        Ok(arrays.pop().flatten().filter(|_| is_only))
    }

    /// Reads the members of a page up to its array `field`, or to the page's end. `opening` stands before the first.
    fn find_array(&mut self, mut opening: u8, field: &str) -> Result<(), LineError> {
        let (begun, is_start, mut has_header, mut has_others) = (self.next, opening == b'{', false, false);
        self.has_more_pages &= !is_start;
        while let Some(name) = self.member(std::mem::replace(&mut opening, b','))? {
            if name == field && self.step(b'[')? {
                self.is_in_array = true;
                return Ok(());
            }
            self.skip_value()?;
            has_header |= name == "header";
            has_others |= !matches!(&*name, "header" | "count" | "more");
            self.has_more_pages |= matches!(&*name, "more" | "LastEvaluatedKey" | "NextToken")
                && !matches!(&self.line[..], b"false" | b"null");
        }
        // For no keys, etcd answers with a header alone.
        if is_start && (has_others || !has_header) {
            self.begun = begun;
            return Err(ObjectError::NoPage(field.to_owned()).into());
        }
        Ok(())
    }

    /// Moves over `opening`, and over the name and colon of a member. Returns `None` at the end of the object.
    fn member(&mut self, opening: u8) -> Result<Option<String>, LineError> {
        let is_opened = self.step(opening)?;
        if is_opened == (opening == b'{') && self.step(b'}')? {
            return Ok(None);
        }
        if !is_opened || self.peek()? != Some(b'"') {
            return Err(self.unexpected()?);
        }
        let name = self.value(LINE_BYTES_MAX)?;
        let name = serde_json::from_str(name).map_err(|error| JsonlError::of(name, error))?;
        self.require(b':').map(|()| Some(name))
    }

    /// Moves over a value. An array may have any size; returns the first byte within it.
    fn skip_value(&mut self) -> Result<Option<u8>, LineError> {
        if !self.step(b'[')? {
            return self.value(LINE_BYTES_MAX).map(|_| None);
        }
        let first = self.peek()?;
        while first != Some(b']') && self.value(LINE_BYTES_MAX).map(|_| true)? && self.step(b',')? {}
        self.require(b']').map(|()| first)
    }

    /// Reads the next value, with a window that grows until the value ends in it.
    fn value(&mut self, bytes_max: usize) -> Result<&str, LineError> {
        self.peek()?;
        self.begun = self.next;
        self.line.clear();
        let mut failed_at = None;
        while self.line.len() <= bytes_max {
            let more = self.line.len().clamp(WINDOW_BYTES, (bytes_max - self.line.len()).max(WINDOW_BYTES));
            let is_last = self.reader.by_ref().take(more as u64).read_to_end(&mut self.line)? == 0;
            let mut values = serde_json::Deserializer::from_slice(&self.line).into_iter::<IgnoredAny>();
            match (values.next(), values.byte_offset()) {
                (Some(Ok(_)), bytes) if is_last || bytes < self.line.len() => {
                    self.reader.seek_relative(bytes as i64 - self.line.len() as i64)?;
                    self.next += bytes as u64;
                    self.line.truncate(bytes);
                    return self.text();
                }
                // An error that the end of the window has caused moves when the window grows.
                (Some(Err(error)), _) if !error.is_eof() => {
                    if failed_at.replace((error.line(), error.column())) == failed_at {
                        return Err(JsonlError::of(&String::from_utf8_lossy(&self.line), error).into());
                    }
                }
                _ if is_last => return Err(ObjectError::Unfinished.into()),
                _ => {}
            }
        }
        Err(LineError::TooLong { bytes_max })
    }

    fn require(&mut self, byte: u8) -> Result<(), LineError> {
        if self.step(byte)? { Ok(()) } else { Err(self.unexpected()?) }
    }

    /// Returns the error for what comes next.
    fn unexpected(&mut self) -> io::Result<LineError> {
        let byte = self.peek()?;
        let found = String::from_utf8_lossy(self.reader.fill_buf()?).chars().take(12).collect();
        let error = match byte {
            None => return Ok(ObjectError::Unfinished.into()),
            Some(b']' | b'}') if self.last_step == b',' => return Ok(JsonlError::Mistake(Mistake::Comma).into()),
            Some(b'/' | b'#') => JsonlError::Mistake(Mistake::Comment).into(),
            Some(_) => ObjectError::NoObject(found).into(),
        };
        self.begun = self.next;
        Ok(error)
    }

    /// Moves over `byte`, if it comes next.
    fn step(&mut self, byte: u8) -> io::Result<bool> {
        let is_next = self.peek()? == Some(byte);
        if is_next {
            self.advance(1);
            self.last_step = byte;
        }
        Ok(is_next)
    }

    /// Moves over white space and byte-order marks, and returns the byte behind them.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            let buffer = self.reader.fill_buf()?;
            match buffer.len() - buffer.strip_prefix(BOM.as_bytes()).unwrap_or(buffer).trim_ascii_start().len() {
                0 => return Ok(buffer.first().copied()),
                bytes => self.advance(bytes),
            }
        }
    }
}

//! Streaming JSON: the cursor finds objects by their brackets and quotes, and holds one object at a time.
//!
//! Line ends mean nothing here, so an array of any size may stand on one line.

use std::io::{self, BufRead};

use quorate_text::BOM;

use super::{Cursor, LINE_BYTES_MAX, LineError, ROW_BYTES_MAX};
use crate::bulk::jsonl::{JsonlError, Mistake};
use crate::bulk::objects::{Fields, Frame, ObjectError};

/// An error quotes at most this many bytes of the text between two objects.
const GAP_BYTES_MAX: usize = 12;

/// An object without the elements of its arrays, which may be too large to hold.
#[derive(Debug, Default)]
pub(in crate::bulk) struct Outline {
    /// The object as JSON. An array is `[{}]` if it begins with an object, else `[]` or `[0]`.
    pub(in crate::bulk) text: String,
    /// The byte at which each array begins: in `text`, and in the file.
    pub(in crate::bulk) arrays: Vec<(usize, u64)>,
}

/// Follows the brackets and quotes of an object or array whose opening bracket has been read.
struct Nesting {
    depth: usize,
    is_quoted: bool,
    is_escaped: bool,
    /// Whether to stop behind the opening bracket of an array that is a field of the object.
    stops_at_array: bool,
}

impl Nesting {
    fn new(stops_at_array: bool) -> Self {
        Self { depth: 1, is_quoted: false, is_escaped: false, stops_at_array }
    }

    /// Returns the number of bytes up to and including the bracket at which to stop, or `None` if that bracket has not
    /// come yet.
    fn end_in(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            if self.is_escaped {
                self.is_escaped = false;
            } else if self.is_quoted {
                at += memchr::memchr2(b'"', b'\\', &bytes[at..])?;
                self.is_escaped = bytes[at] == b'\\';
                self.is_quoted = self.is_escaped;
            } else {
                match byte {
                    b'"' => self.is_quoted = true,
                    b'[' if self.stops_at_array && self.depth == 1 => return Some(at + 1),
                    b'}' | b']' if self.depth == 1 => return Some(at + 1),
                    b'{' | b'[' => self.depth += 1,
                    b'}' | b']' => self.depth -= 1,
                    _ => {}
                }
            }
            at += 1;
        }
        None
    }
}

impl Cursor {
    /// The next JSON object, of which only the brackets and quotes are checked.
    pub(in crate::bulk) fn object(&mut self, frame: Frame, bytes_max: usize) -> Result<Option<&str>, LineError> {
        self.has_ended = self.has_ended || !self.open_object(frame)?;
        if self.has_ended {
            return Ok(None);
        }
        self.line.splice(.., *b"{");
        self.read_nested(Nesting::new(false), Some(bytes_max))?;
        self.text().map(Some)
    }

    /// The outline of the next object, which stands in no array.
    pub(in crate::bulk) fn outline(&mut self) -> Result<Option<Outline>, LineError> {
        if !self.open_object(Frame::None)? {
            return Ok(None);
        }
        let mut arrays = Vec::new();
        self.line.splice(.., *b"{");
        while self.open_array(LINE_BYTES_MAX)? {
            arrays.push((self.line.len() - 1, self.next - 1));
            let rest: &[u8] = match self.peek()? {
                Some(b'{') => b"{}]",
                Some(b']') => b"]",
                _ => b"0]",
            };
            self.line.extend_from_slice(rest);
            self.read_nested(Nesting::new(false), None)?;
        }
        Ok(Some(Outline { text: self.text()?.to_owned(), arrays }))
    }

    /// Moves behind the opening brace of the next object, if there is one.
    fn open_object(&mut self, frame: Frame) -> Result<bool, LineError> {
        let (mut gap, mut length, is_listed) = ([0; GAP_BYTES_MAX], 0, frame != Frame::None);
        let mut is_between_pages = false;
        loop {
            let (byte, at) = (self.peek()?, self.next);
            self.advance(usize::from(byte.is_some()));
            let seen = gap[..length].strip_prefix(BOM.as_bytes()).unwrap_or(&gap[..length]);
            match (seen, byte, frame) {
                (b"" | b"[", Some(b']'), Frame::Field) => return Ok(false),
                (b"", Some(b'{'), Frame::Pages(field)) => {
                    self.begun = at;
                    is_between_pages = !self.open_page(field)?;
                    (gap[0], length) = (b'[', usize::from(!is_between_pages));
                    continue;
                }
                (b"" | b"[", Some(b']'), Frame::Pages(_)) => {
                    self.begun = at;
                    self.close_page()?;
                    (is_between_pages, length) = (true, 0);
                    continue;
                }
                (b"", None, Frame::Pages(_)) if is_between_pages => return Ok(false),
                // Arrays may follow each other, and some may be empty.
                (b"]" | b"[]", Some(b'['), Frame::Array) => {
                    (gap[0], length) = (b'[', 1);
                    continue;
                }
                (b"", None | Some(b'{'), Frame::None) | (b"]" | b"[]", None, Frame::Array) => {}
                (b"[" | b",", Some(b'{'), _) if is_listed => {}
                (b"" | b"[" | b",", None, _) if is_listed => return Err(ObjectError::Unfinished.into()),
                (b"" | b"[" | b"," | b"]", Some(b'/' | b'#'), _) => {
                    self.begun = at;
                    return Err(JsonlError::Mistake(Mistake::Comment).into());
                }
                (b",", Some(b']'), _) if is_listed => return Err(JsonlError::Mistake(Mistake::Comma).into()),
                (_, Some(byte), _) if length < GAP_BYTES_MAX => {
                    self.begun = if length == 0 { at } else { self.begun };
                    (gap[length], length) = (byte, length + 1);
                    continue;
                }
                _ => return Err(ObjectError::NoObject(String::from_utf8_lossy(seen).into_owned()).into()),
            }
            self.begun = at;
            return Ok(byte.is_some());
        }
    }

    /// Moves from behind the opening brace of a page into its array `field`. False if the page is etcd's answer for no
    /// keys, which has only a header.
    fn open_page(&mut self, field: &'static str) -> Result<bool, LineError> {
        self.line.splice(.., *b"{");
        while self.open_array(ROW_BYTES_MAX)? {
            let name = self.line[..self.line.len() - 1].trim_ascii_end().strip_suffix(b":").unwrap_or_default();
            if name.trim_ascii_end().ends_with(format!("\"{field}\"").as_bytes()) {
                return Ok(true);
            }
            self.line.push(b']');
            self.read_nested(Nesting::new(false), None)?;
        }
        let fields = Fields::of(self.text()?)?;
        if fields.field("header").is_none() || !fields.has_only(&["header", "count", "more"]) {
            return Err(ObjectError::NoPage(field).into());
        }
        self.has_more_pages = false;
        Ok(false)
    }

    /// Moves from behind the array of a page to the page's end, and notes whether the store had more to give.
    fn close_page(&mut self) -> Result<(), LineError> {
        self.line.splice(.., *br#"{"":0"#);
        self.read_nested(Nesting::new(false), Some(ROW_BYTES_MAX))?;
        let fields = Fields::of(self.text()?).map_err(|error| match error {
            // The columns of this text are not those of the file.
            JsonlError::Json { .. } => LineError::from(ObjectError::Unfinished),
            error => error.into(),
        })?;
        let is_set = |name| fields.field(name).is_some_and(|json| !matches!(json, "false" | "null"));
        self.has_more_pages = ["more", "LastEvaluatedKey", "NextToken"].into_iter().any(is_set);
        Ok(())
    }

    /// Reads on within an object, into the next field that is an array. False at the object's end.
    fn open_array(&mut self, bytes_max: usize) -> Result<bool, LineError> {
        self.read_nested(Nesting::new(true), Some(bytes_max))?;
        Ok(self.line.ends_with(b"["))
    }

    /// Moves behind the bracket at which `nesting` stops. With a limit, the bytes are appended to the line.
    fn read_nested(&mut self, mut nesting: Nesting, bytes_max: Option<usize>) -> Result<(), LineError> {
        loop {
            let buffer = self.reader.fill_buf()?;
            if buffer.is_empty() {
                return Err(ObjectError::Unfinished.into());
            }
            let end = nesting.end_in(buffer);
            let bytes = end.unwrap_or(buffer.len());
            match bytes_max {
                Some(bytes_max) if self.line.len() + bytes > bytes_max => return Err(LineError::TooLong { bytes_max }),
                Some(_) => self.line.extend_from_slice(&buffer[..bytes]),
                None => {}
            }
            self.advance(bytes);
            if end.is_some() {
                return Ok(());
            }
        }
    }

    /// Moves over white space, and returns the byte behind it.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            let buffer = self.reader.fill_buf()?;
            let rest = buffer.trim_ascii_start();
            let (spaces, byte) = (buffer.len() - rest.len(), rest.first().copied());
            self.advance(spaces);
            if byte.is_some() || spaces == 0 {
                return Ok(byte);
            }
        }
    }

    fn advance(&mut self, bytes: usize) {
        self.reader.consume(bytes);
        self.next += bytes as u64;
    }
}

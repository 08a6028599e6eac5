//! Line reading: lines of bounded length, with any kind of line end.

use std::io::{self, BufRead, Read};

use crate::{BOM, Decoded, TextError, UTF_8};

/// How much of an input is read before the input is refused. Both limits count bytes of UTF-8.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The longest line, without its end.
    pub line_bytes_max: usize,
    /// The most bytes of all lines together.
    pub bytes_max: u64,
}

impl Limits {
    /// The limits for a configuration, a certificate or a password: far more than any of those needs.
    pub const SMALL_FILE: Self = Self { line_bytes_max: 64 << 10, bytes_max: 1 << 20 };

    /// Returns limits on the size of the whole input only.
    pub const fn in_all(bytes_max: usize) -> Self {
        Self { line_bytes_max: bytes_max, bytes_max: bytes_max as u64 }
    }

    /// Returns limits on the length of each line only.
    pub const fn per_line(line_bytes_max: usize) -> Self {
        Self { line_bytes_max, bytes_max: u64::MAX }
    }
}

/// The characters that end a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineEnd {
    /// A line feed, as on Unix.
    Lf,
    /// A carriage return and a line feed, as on Windows.
    CrLf,
    /// A carriage return, as some spreadsheets write on a Mac.
    Cr,
    /// The end of the input.
    Eof,
}

impl LineEnd {
    /// Returns the characters of this line end.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lf => "\n",
            Self::CrLf => "\r\n",
            Self::Cr => "\r",
            Self::Eof => "",
        }
    }
}

/// Appends the next line to `line`, without its end. Returns none if `line` would grow beyond `bytes_max`.
///
/// # Errors
/// Reading from `input` fails.
pub fn read_line(input: &mut impl BufRead, line: &mut Vec<u8>, bytes_max: usize) -> io::Result<Option<LineEnd>> {
    loop {
        let buffer = input.fill_buf()?;
        let bytes = memchr::memchr2(b'\n', b'\r', buffer).unwrap_or(buffer.len());
        if line.len() + bytes > bytes_max {
            return Ok(None);
        }
        line.extend_from_slice(&buffer[..bytes]);
        let end = buffer.get(bytes).copied();
        input.consume(bytes + usize::from(end.is_some()));
        return Ok(Some(match end {
            None if bytes > 0 => continue,
            None => LineEnd::Eof,
            Some(b'\n') => LineEnd::Lf,
            Some(_) if input.fill_buf()?.starts_with(b"\n") => {
                input.consume(1);
                LineEnd::CrLf
            }
            Some(_) => LineEnd::Cr,
        }));
    }
}

/// The lines of an input, without their ends. Stop at the first error.
pub struct Lines<R> {
    input: Decoded<R>,
    limits: Limits,
    line: Vec<u8>,
    number: u64,
    bytes: u64,
}

impl<R: Read> Lines<R> {
    /// Creates the line reader, without reading anything yet.
    pub fn new(input: Decoded<R>, limits: Limits) -> Self {
        Self { input, limits, line: Vec::new(), number: 0, bytes: 0 }
    }

    /// The next line, which may not be UTF-8, and its end.
    ///
    /// # Errors
    /// The input cannot be read, or exceeds a limit. If the whole input is too large, the error has the kind
    /// [`io::ErrorKind::FileTooLarge`].
    pub fn next_bytes(&mut self) -> io::Result<Option<(&[u8], LineEnd)>> {
        let Limits { line_bytes_max, bytes_max } = self.limits;
        self.line.clear();
        self.number += 1;
        let end = read_line(&mut self.input, &mut self.line, line_bytes_max)?;
        let end = end.ok_or(TextError::LongLine { line: self.number, bytes_max: line_bytes_max })?;
        let bytes = self.line.len() + end.as_str().len();
        self.bytes += bytes as u64;
        if self.bytes > bytes_max {
            return Err(TextError::Large { bytes_max }.into());
        }
        Ok((bytes > 0).then_some((&self.line, end)))
    }
}

impl<R: Read> Iterator for Lines<R> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        let malformed = TextError::Malformed { line: self.number + 1, encoding: UTF_8 };
        Some(self.next_bytes().transpose()?.and_then(|(line, _)| {
            let text = std::str::from_utf8(line).or(Err(malformed))?;
            // Files that were joined with `cat` have a mark each.
            Ok(text.strip_prefix(BOM).unwrap_or(text).to_owned())
        }))
    }
}

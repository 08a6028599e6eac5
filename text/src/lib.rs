//! Text decoding: every file that a person brings is read through this crate.
//!
//! **Promise.** A file gives the same text whether it is UTF-8 or UTF-16, has a byte-order mark or not, and ends its
//! lines with LF, CRLF or CR. No byte is replaced: what cannot be decoded is an error that names the cause. No input
//! takes more memory than the caller's [`Limits`].
//!
//! **Deliberately missing.** Guessing a legacy encoding such as Windows-1252: a wrong guess changes data silently.

mod decode;
mod lines;
mod lookalike;

use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;

pub use decode::Decoded;
pub use encoding_rs::{Encoding, UTF_8};
pub use lines::{Limits, LineEnd, Lines, read_line};
pub use lookalike::Lookalike;

/// The byte-order mark.
pub const BOM: &str = "\u{feff}";

/// Why an input cannot be read as text. Callers get it inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
enum TextError {
    #[error("it is {0}")]
    OtherKind(&'static str),
    #[error("line {line} is not {}; save the file as UTF-8", encoding.name())]
    Malformed { line: u64, encoding: &'static Encoding },
    #[error("line {line} is longer than the limit of {}", Size(*bytes_max as u64))]
    LongLine { line: u64, bytes_max: usize },
    #[error("it is larger than the limit of {}", Size(*bytes_max))]
    Large { bytes_max: u64 },
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        let is_large = matches!(error, TextError::Large { .. });
        Self::new(if is_large { io::ErrorKind::FileTooLarge } else { io::ErrorKind::InvalidData }, error)
    }
}

struct Size(u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.trailing_zeros() {
            20.. => write!(f, "{} MiB", self.0 >> 20),
            10.. => write!(f, "{} KiB", self.0 >> 10),
            _ => write!(f, "{} bytes", self.0),
        }
    }
}

/// Reads a whole file. Its lines end with LF or CRLF.
///
/// # Errors
/// The file cannot be read, is not text, or exceeds a limit.
pub fn read_to_string(path: &Path, limits: Limits) -> io::Result<String> {
    String::from_utf8(read(path, limits)?).map_err(|error| {
        let line = 1 + line_feeds(&error.as_bytes()[..error.utf8_error().valid_up_to()]);
        TextError::Malformed { line, encoding: UTF_8 }.into()
    })
}

/// Reads a whole file as bytes, for a format such as PEM, whose comments may have bytes that are not UTF-8.
///
/// # Errors
/// The file cannot be read, or exceeds a limit.
pub fn read(path: &Path, limits: Limits) -> io::Result<Vec<u8>> {
    let (mut lines, mut all) = (Lines::new(Decoded::new(File::open(path)?, None), limits), Vec::new());
    while let Some((line, end)) = lines.next_bytes()? {
        all.extend_from_slice(line);
        all.extend_from_slice(if end == LineEnd::Cr { LineEnd::Lf } else { end }.as_str().as_bytes());
    }
    Ok(all)
}

/// Shortens a message that quotes input, by leaving out the middle of a long message.
pub fn shortened(message: impl fmt::Display) -> String {
    const HALF_CHARS: usize = 150;
    let text = message.to_string();
    match (text.char_indices().nth(HALF_CHARS), text.char_indices().nth_back(HALF_CHARS)) {
        (Some((head, _)), Some((tail, _))) if head < tail => format!("{} .. {}", &text[..head], &text[tail..]),
        _ => text,
    }
}

fn line_feeds(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn lines(input: impl Read) -> Result<Vec<String>, String> {
        let lines = Lines::new(Decoded::new(input, None), Limits { line_bytes_max: 16, bytes_max: 1024 });
        lines.collect::<io::Result<_>>().map_err(|error| error.to_string())
    }

    #[test]
    fn every_spelling_gives_the_same_lines_wherever_a_read_ends() {
        let expected = ["id Zoë", "", "日本 🎨"];
        for end in ["\n", "\r\n", "\r"] {
            for text in [expected.join(end), format!("{BOM}{}{end}", expected.join(end))] {
                let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<_>>();
                for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                    for (head, tail) in (0..bytes.len()).map(|at| bytes.split_at(at)) {
                        assert_eq!(lines(head.chain(tail)).expect("text"), expected, "{head:?} {tail:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn what_is_no_text_is_named() {
        for (bytes, cause) in [
            (&b"a\nK\xf6ln\n"[..], "line 2 is not UTF-8"),
            (b"\xff\xfea\0\n\0b", "line 2 is not UTF-16LE"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"PK\x03\x04", "workbook"),
            (b"\x1f\x8b\x08", "gzip"),
        ] {
            assert!(lines(bytes).expect_err(cause).contains(cause), "{cause}");
        }
    }

    #[test]
    fn endless_input_ends_at_a_limit() {
        assert!(lines(&b"0123456789abcdef\r\n"[..]).is_ok());
        assert_eq!(lines(io::repeat(0)), Err("line 1 is longer than the limit of 16 bytes".to_owned()));
        assert_eq!(lines(io::repeat(b'\n')), Err("it is larger than the limit of 1 KiB".to_owned()));
    }
}

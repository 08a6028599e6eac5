//! Text input: reads a text file in UTF-8 or UTF-16, and shortens error messages that quote long input.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a file of at most `mebibytes_max` MiB: UTF-8, or UTF-16 with a byte-order mark. Each line end becomes a line
/// feed.
///
/// # Errors
/// The file cannot be read, is larger, or has another encoding.
pub fn read_text(path: &Path, mebibytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take((mebibytes_max << 20) + 1).read_to_end(&mut bytes)? as u64 > mebibytes_max << 20 {
        return Err(io::Error::other(format!("it is larger than the limit of {mebibytes_max} MiB")));
    }
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // UTF-16 without a byte-order mark is valid UTF-8, full of zero bytes.
    match text.lines().position(|line| line.contains('\0') || (is_malformed && line.contains('\u{fffd}'))) {
        Some(at) => {
            Err(io::Error::other(format!("line {} is not {}; save the file as UTF-8", at + 1, encoding.name())))
        }
        None => Ok(text),
    }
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

//! Text encoding: how the command line prints and parses the bytes of keys and values.
//!
//! - *Upon a key or value in an argument*: its UTF-8 bytes, or with `--key-base64`, `--value-base64` the bytes decoded.
//! - *Upon bytes in JSON*: a field `key` or `value` if they are UTF-8, else `key_base64` or `value_base64`; never both.
//! - *Upon a value for people*: control characters and bytes that are not UTF-8 are escaped, so that stored data cannot
//!   control the terminal. A file or a pipe gets a single value unchanged, see [`crate::output::print_values`].
//!
//! Sizes are checked here too, so that a wrong key costs no round trip.

use std::borrow::Cow;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use bytes::Bytes;
use quorate_protocol::api::failure::{Reason, Sized};
use quorate_protocol::api::validate::{check_key, check_length};
use quorate_protocol::limits::VALUE_BYTES_MAX;

/// The line breaks that the tool `base64` puts into longer texts.
const LINE_ENDS: [char; 2] = ['\r', '\n'];

/// A key or value that cannot be sent. Nothing was.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidInput {
    #[error(transparent)]
    Size(Box<Reason>),
    #[error("the value has more than {VALUE_BYTES_MAX} bytes, which is the most a value may have")]
    ValueNotCounted,
    #[error("the {what} is not base64")]
    NotBase64 { what: &'static str, source: base64::DecodeError },
    #[error("cannot read the value from stdin")]
    Stdin { source: io::Error },
}

/// Checks a key's length.
pub(crate) fn checked_key(key: Bytes) -> Result<Bytes, InvalidInput> {
    check_key(&key).map_err(|reason| InvalidInput::Size(Box::new(reason)))?;
    Ok(key)
}

/// Parses a key from the command line, optionally from base64.
pub(crate) fn key(text: &str, is_base64: bool) -> Result<Bytes, InvalidInput> {
    checked_key(if is_base64 { from_base64("key", text)? } else { Bytes::copy_from_slice(text.as_bytes()) })
}

/// Checks a value's length. A value may be empty.
pub(crate) fn checked_value(value: Bytes) -> Result<Bytes, InvalidInput> {
    check_value_length(value.len())?;
    Ok(value)
}

/// Refuses a value length of `bytes` if that is too long.
pub(crate) fn check_value_length(bytes: usize) -> Result<(), InvalidInput> {
    check_length(Sized::Value, bytes).map_err(|reason| InvalidInput::Size(Box::new(reason)))
}

/// Decodes base64, in the standard alphabet or that of URLs, with or without padding, in one line or in several.
pub(crate) fn from_base64(what: &'static str, text: &str) -> Result<Bytes, InvalidInput> {
    let text: Cow<'_, str> = if text.contains(LINE_ENDS) { text.replace(LINE_ENDS, "").into() } else { text.into() };
    let for_urls = text.contains(['-', '_']);
    let engine = match (for_urls, text.ends_with('=')) {
        (false, true) => STANDARD,
        (false, false) => STANDARD_NO_PAD,
        (true, true) => URL_SAFE,
        (true, false) => URL_SAFE_NO_PAD,
    };
    let decoded = engine.decode(&*text).map_err(|source| InvalidInput::NotBase64 { what, source })?;
    Ok(decoded.into())
}

/// The two ways to write bytes in JSON; exactly one is present.
pub(crate) fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

/// Displays bytes for people: text, line breaks and tabs are unchanged, and everything else is escaped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shown<'a>(pub(crate) &'a [u8]);

impl Shown<'_> {
    /// Whether people see something else than the bytes.
    pub(crate) fn is_escaped(self) -> bool {
        !std::str::from_utf8(self.0).is_ok_and(|text| !text.contains(needs_escape))
    }
}

/// Whether a character could command a terminal.
fn needs_escape(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\t')
}

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                if needs_escape(c) {
                    write!(f, "{}", c.escape_unicode())?;
                } else {
                    write!(f, "{c}")?;
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

/// Displays bytes like [`Shown`], for one entry of a list or a table: line breaks and tabs are escaped too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OneLine<'a>(pub(crate) &'a [u8]);

impl fmt::Display for OneLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Shown(self.0).to_string().replace('\n', "\\n").replace('\t', "\\t"))
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::limits::KEY_BYTES_MAX;

    use super::*;

    #[test]
    fn sizes_are_checked_at_the_limit() {
        let key = |length| checked_key(vec![b'k'; length].into());
        assert!(key(1).is_ok() && key(KEY_BYTES_MAX).is_ok());
        let empty = key(0).expect_err("no bytes");
        assert_eq!(empty.to_string(), "the key is empty; a key has 1 to 1024 bytes");
        assert!(key(KEY_BYTES_MAX + 1).is_err());
        let value = |length| checked_value(vec![0; length].into());
        assert!(value(0).is_ok() && value(VALUE_BYTES_MAX).is_ok() && value(VALUE_BYTES_MAX + 1).is_err());
    }

    #[test]
    fn base64_is_read_in_either_alphabet_and_over_several_lines() {
        for text in ["+/8=", "+/8", "-_8=", "-_8", "+/\n8=\r\n"] {
            let bytes = from_base64("key", text).expect("base64");
            assert_eq!(&bytes[..], [0xfb, 0xff], "{text}");
        }
        let refused = from_base64("key", "a b").expect_err("a blank is not base64");
        assert_eq!(refused.to_string(), "the key is not base64");
    }

    #[test]
    fn json_has_text_or_base64_and_never_both() {
        assert_eq!(text_or_base64("ü\n".as_bytes()), (Some("ü\n".to_owned()), None));
        assert_eq!(text_or_base64(&[0xfb, 0xff]), (None, Some("+/8=".to_owned())));
    }

    #[test]
    fn stored_bytes_cannot_command_the_terminal() {
        assert_eq!(Shown(b"a\tb\n\x1b[31m\xff").to_string(), "a\tb\n\\u{1b}[31m\\xff");
        assert_eq!(
            [&b"a\tb\n"[..], b"\x1b", b"\xff", b""].map(|bytes| Shown(bytes).is_escaped()),
            [false, true, true, false]
        );
    }
}

//! RESP parser: turns bytes into commands.
//!
//! **Promise.** Memory is taken only for bytes that have arrived, never for a length that is announced. A command is a
//! flat list of words, so there is no depth to limit. One that is too large is skipped, and the connection goes on.
//!
//! ```text
//!   *2 CRLF $3 CRLF GET CRLF $1 CRLF a CRLF      as clients send it
//!   GET "a" LF                                   inline, as people type it
//! ```

use bytes::{Buf, Bytes, BytesMut};
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::paxos::state::number;

/// Most memory of one command, or of all commands of a transaction.
pub(crate) const COMMAND_BYTES_MAX: usize = 16 << 20;

/// The memory overhead of a word, from its arrival to its part of the answer.
pub(crate) const WORD_BYTES: usize = 128;

/// The longest inline command, and the greatest lengths that are no protocol error. The same as in Redis.
const LINE_BYTES_MAX: usize = 64 << 10;
const ANNOUNCED_BYTES_MAX: usize = 512 << 20;
const ANNOUNCED_WORDS_MAX: i64 = i32::MAX as i64;

/// A completely received command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Parsed {
    /// A complete command: the name, then the arguments.
    Command(Vec<Bytes>),
    TooLarge,
}

/// A protocol error. The parser cannot find the start of the next command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("invalid multibulk length")]
    Count,
    #[error("invalid bulk length")]
    Length,
    #[error("expected '$', got '{0}'")]
    NoWord(char),
    #[error("too big inline request")]
    LongLine,
    #[error("unbalanced quotes in request")]
    Quotes,
    /// A web page can make a browser send commands in the body of a request.
    #[error("this port speaks the Redis protocol, not HTTP")]
    Http,
}

#[derive(Debug, Default)]
pub(crate) struct Parser {
    words: Vec<Bytes>,
    words_left: i64,
    /// The remaining bytes of the current word, with its line end.
    bytes_left: Option<usize>,
    /// Memory of `words`.
    bytes: usize,
    is_too_large: bool,
    /// How far the input was already searched for a line end.
    searched: usize,
}

impl Parser {
    /// Takes the next command from the input; nothing if more has to arrive first.
    pub(crate) fn next(&mut self, input: &mut BytesMut) -> Result<Option<Parsed>, Malformed> {
        while self.words_left <= 0 {
            let Some((line, bytes)) = self.line(input)? else { return Ok(None) };
            match line.strip_prefix(b"*") {
                Some(count) => {
                    let count = number(count).ok().filter(|count| *count <= ANNOUNCED_WORDS_MAX);
                    self.words_left = count.ok_or(Malformed::Count)?;
                }
                None => self.words = inline(line)?,
            }
            input.advance(bytes);
            if !self.words.is_empty() {
                break;
            }
        }
        while self.words_left > 0 {
            if !self.word(input)? {
                return Ok(None);
            }
            self.words_left -= 1;
        }
        let Self { words, is_too_large, .. } = std::mem::take(self);
        Ok(Some(if is_too_large { Parsed::TooLarge } else { Parsed::Command(words) }))
    }

    /// Memory of the command that has arrived in part.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_within_command(&self) -> bool {
        self.words_left > 0 || self.searched > 0
    }

    /// Parses one word of a command. Returns `false` if more input has to arrive first.
    fn word(&mut self, input: &mut BytesMut) -> Result<bool, Malformed> {
        let Some(left) = self.bytes_left.take().map_or_else(|| self.length(input), |left| Ok(Some(left)))? else {
            return Ok(false);
        };
        let taken = if self.is_too_large {
            left.min(input.len())
        } else if input.len() >= left {
            // A copy: a value that is kept must not keep the whole buffer.
            self.words.push(Bytes::copy_from_slice(&input[..left - 2]));
            self.bytes += left + WORD_BYTES;
            left
        } else {
            0
        };
        input.advance(taken);
        self.bytes_left = (taken < left).then_some(left - taken);
        Ok(taken == left)
    }

    fn length(&mut self, input: &mut BytesMut) -> Result<Option<usize>, Malformed> {
        let Some((line, bytes)) = self.line(input)? else { return Ok(None) };
        let length = line.strip_prefix(b"$").ok_or(Malformed::NoWord(input[0].into()))?;
        let length = number(length).ok().and_then(|length| usize::try_from(length).ok());
        let length = length.filter(|length| *length <= ANNOUNCED_BYTES_MAX).ok_or(Malformed::Length)?;
        input.advance(bytes);
        if length > VALUE_BYTES_MAX || self.bytes + length > COMMAND_BYTES_MAX {
            (self.words, self.bytes, self.is_too_large) = (Vec::new(), 0, true);
        }
        Ok(Some(length + 2))
    }

    /// Returns the first line without its line ending, and the line's length including the ending.
    fn line<'a>(&mut self, input: &'a [u8]) -> Result<Option<(&'a [u8], usize)>, Malformed> {
        let input = &input[..input.len().min(LINE_BYTES_MAX + 1)];
        let Some(further) = memchr::memchr(b'\n', &input[self.searched..]) else {
            self.searched = input.len();
            return if input.len() > LINE_BYTES_MAX { Err(Malformed::LongLine) } else { Ok(None) };
        };
        let line = &input[..std::mem::take(&mut self.searched) + further];
        Ok(Some((line.strip_suffix(b"\r").unwrap_or(line), line.len() + 1)))
    }
}

/// The words of a line, with quotes much as in a shell.
fn inline(mut line: &[u8]) -> Result<Vec<Bytes>, Malformed> {
    let mut words = Vec::<Bytes>::new();
    while !line.trim_ascii_start().is_empty() {
        line = line.trim_ascii_start();
        let plain = line.iter().take_while(|byte| !byte.is_ascii_whitespace() && !b"\"'".contains(byte)).count();
        let mut word = line[..plain].to_vec();
        line = match &line[plain..] {
            [quote @ (b'"' | b'\''), rest @ ..] => quoted(*quote, rest, &mut word)?,
            rest => rest,
        };
        words.push(word.into());
    }
    let is_http = |first: &Bytes| first.eq_ignore_ascii_case(b"post") || first.eq_ignore_ascii_case(b"host:");
    if words.first().is_some_and(is_http) { Err(Malformed::Http) } else { Ok(words) }
}

/// Appends the bytes before the closing quote to `word`, and returns the bytes after the quote.
fn quoted<'a>(quote: u8, mut line: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], Malformed> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map_or(0, |digit| digit as u8);
    loop {
        let (byte, rest) = match (quote, line) {
            (_, []) => return Err(Malformed::Quotes),
            (_, [byte, rest @ ..]) if *byte == quote => {
                return if rest.first().is_none_or(u8::is_ascii_whitespace) {
                    Ok(rest)
                } else {
                    Err(Malformed::Quotes)
                };
            }
            (b'"', [b'\\', b'x', high, low, rest @ ..]) if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (digit(high) * 16 + digit(low), rest)
            }
            (b'"', [b'\\', letter, rest @ ..]) => {
                let known = b"nrtba".iter().position(|known| known == letter);
                (known.map_or(*letter, |index| b"\n\r\t\x08\x07"[index]), rest)
            }
            (_, [b'\\', byte @ b'\'', rest @ ..] | [byte, rest @ ..]) => (*byte, rest),
        };
        word.push(byte);
        line = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_that_is_too_long_takes_no_memory_and_the_next_command_is_read() {
        let (mut parser, mut input) = (Parser::default(), BytesMut::from("*2\r\n$4\r\nECHO\r\n$2000000\r\n"));
        for _ in 0..2_000 {
            input.extend_from_slice(&[b'x'; 1_000]);
            assert_eq!((parser.next(&mut input), input.len(), parser.bytes()), (Ok(None), 0, 0));
        }
        input.extend_from_slice(b"\r\necho \"a\\x41\\n\" 'it\\'s'\n");
        assert_eq!(parser.next(&mut input), Ok(Some(Parsed::TooLarge)));
        let words = ["echo", "aA\n", "it's"].map(Bytes::from).into();
        assert_eq!(parser.next(&mut input), Ok(Some(Parsed::Command(words))));
    }

    #[test]
    fn lists_in_lists_and_browsers_are_refused() {
        let first = |text: &str| Parser::default().next(&mut text.into());
        assert_eq!(first("*1\r\n*1\r\n"), Err(Malformed::NoWord('*')));
        assert_eq!(first("POST / HTTP/1.1\r\n"), Err(Malformed::Http));
    }
}

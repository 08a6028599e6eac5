//! Streams of text that people bring: their encoding, their lines, and the words of a line.
//!
//! Text is UTF-8, unless a byte-order mark or an option names another encoding. Nothing is guessed, and no byte is
//! replaced: what cannot be decoded is an error that names the cause.

use std::io::{self, BufRead, BufReader, Read};

use bytesize::ByteSize;
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// The byte-order mark.
pub(crate) const BOM: &str = "\u{feff}";

/// What word processors put in place of a quote.
const TYPOGRAPHIC_QUOTES: [char; 8] = ['“', '”', '„', '‘', '’', '‚', '«', '»'];

/// An input as UTF-8, without its byte-order mark. UTF-8 passes unchecked, so that a format can say where it is wrong.
pub(crate) struct Decoded<'a> {
    input: Box<dyn Read + Send + 'a>,
    pub(crate) encoding: &'static Encoding,
    pub(crate) has_bom: bool,
}

/// Why a line cannot be split into words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WordsError {
    #[error("a quote is not closed")]
    OpenQuote,
    #[error("a word has a typographic quote or a no-break space; type it in ASCII, or put the word in plain quotes")]
    Typographic,
    #[error("JSON would lose its quotes; put it in single quotes, as in '{{\"a\":1}}'")]
    BareJson,
}

impl<'a> Decoded<'a> {
    /// Waits for the first bytes of `input`. `named` is the encoding of an input without a byte-order mark.
    pub(crate) fn new(input: impl Read + Send + 'a, named: Option<&'static Encoding>) -> io::Result<Self> {
        let mut input = BufReader::new(input);
        let (encoding, bom_bytes) = Encoding::for_bom(input.fill_buf()?).unwrap_or((named.unwrap_or(UTF_8), 0));
        input.consume(bom_bytes);
        let mut decoded = Self { encoding, has_bom: bom_bytes > 0, ..Self::verbatim(input) };
        if encoding != UTF_8 {
            decoded.input = Box::new(DecodeReaderBytesBuilder::new().encoding(Some(encoding)).build(decoded.input));
        }
        Ok(decoded)
    }

    /// Passes every byte through unchanged.
    pub(crate) fn verbatim(input: impl Read + Send + 'a) -> Self {
        Self { input: Box::new(input), encoding: UTF_8, has_bom: false }
    }
}

impl Read for Decoded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.input.read(buffer)?;
        // The decoder puts U+FFFD in place of what it cannot decode.
        if self.encoding != UTF_8 && memchr::memmem::find(&buffer[..bytes], "\u{fffd}".as_bytes()).is_some() {
            return Err(io::Error::other(format!("it is not valid {}; save it as UTF-8", self.encoding.name())));
        }
        Ok(bytes)
    }
}

/// Returns the lines of an input, each of at most `bytes_max` bytes. Stop at the first error.
pub(crate) fn lines<'a>(
    input: impl Read + Send + 'a,
    bytes_max: usize,
) -> io::Result<impl Iterator<Item = io::Result<String>> + 'a> {
    let (mut input, mut number) = (BufReader::new(Decoded::new(input, None)?), 0);
    let mut next = move || {
        let mut line = Vec::new();
        let bytes = input.by_ref().take(bytes_max as u64 + 2).read_until(b'\n', &mut line)?;
        line.pop_if(|byte| *byte == b'\n');
        line.pop_if(|byte| *byte == b'\r');
        number += 1;
        let wrong = |what| io::Error::other(format!("line {number} is {what}"));
        if line.len() > bytes_max {
            return Err(wrong(format!("longer than the limit of {}", ByteSize(bytes_max as u64))));
        }
        // UTF-16 without a byte-order mark is valid UTF-8, full of zero bytes.
        let text = String::from_utf8(line).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or_else(|| wrong("not UTF-8; save the file as UTF-8".to_owned()))?;
        // Files that were joined with `cat` have a mark each. Old Macs end a line with a carriage return.
        let lines = text.trim_start_matches(BOM).split('\r').map(str::to_owned);
        Ok((bytes > 0).then(|| lines.map(Ok).collect::<Vec<_>>()))
    };
    Ok(std::iter::from_fn(move || next().unwrap_or_else(|error| Some(vec![Err(error)]))).flatten())
}

/// Splits a line into words as a shell does, except that a backslash is an ordinary character.
pub(crate) fn words(line: &str) -> Result<Vec<String>, WordsError> {
    let words = shlex::split(&line.replace('\\', "\0")).ok_or(WordsError::OpenQuote)?;
    let words: Vec<String> = words.iter().map(|word| word.replace('\0', "\\")).collect();
    let lost_quotes = |word: &String| {
        word.starts_with(['{', '[']) && !line.contains(word) && !line.contains(&format!("'{}", &word[..1]))
    };
    if words.iter().any(lost_quotes) {
        return Err(WordsError::BareJson);
    }
    let is_typographic = |word: &&String| word.starts_with(TYPOGRAPHIC_QUOTES) || word.contains('\u{a0}');
    let is_quoted = |word: &String| ['"', '\''].iter().any(|quote| line.contains(&format!("{word}{quote}")));
    if words.iter().filter(is_typographic).all(is_quoted) { Ok(words) } else { Err(WordsError::Typographic) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: impl Read + Send) -> Result<Vec<String>, String> {
        lines(input, 32).and_then(Iterator::collect).map_err(|error| error.to_string())
    }

    #[test]
    fn every_spelling_gives_the_same_lines() {
        let expected = ["id Zoë", "", "日本 🎨"];
        for end in ["\n", "\r\n", "\r"] {
            let marked = format!("{BOM}{}{end}", expected.join(end));
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<_>>();
            let utf8 = [expected.join(end).into_bytes(), marked.clone().into_bytes()];
            for bytes in utf8.into_iter().chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]) {
                assert_eq!(read(&bytes[..]).expect("text"), expected, "{bytes:?}");
            }
        }
    }

    #[test]
    fn what_is_no_text_is_named() {
        for (bytes, cause) in [
            (&b"a\nK\xf6ln\n"[..], "line 2 is not UTF-8"),
            (b"a\0b\0\n\0", "line 1 is not UTF-8"),
            (b"\xff\xfea\0\n\0b", "not valid UTF-16LE"),
            (b"\xfe\xff\0a\xd8\0\0b", "not valid UTF-16BE"),
        ] {
            assert!(read(bytes).expect_err(cause).contains(cause), "{cause}");
        }
        assert_eq!(read(io::repeat(b'a')), Err("line 1 is longer than the limit of 32 B".to_owned()));
    }

    #[test]
    fn words_keep_their_backslashes_and_what_is_in_quotes() {
        let split = words(r#"put C:\temp 'a\b c' "“d” e\" a#b # a comment"#).expect("words");
        assert_eq!(split, ["put", r"C:\temp", r"a\b c", r"“d” e\", "a#b"]);
        assert_eq!(words("put k “two words”"), Err(WordsError::Typographic));
        assert_eq!(words("put k \u{a0}5"), Err(WordsError::Typographic));
        assert_eq!(words(r#"put {user}:7 {"a":1}"#), Err(WordsError::BareJson));
        assert_eq!(words(r#"put {user}:7 '{"a":1}' [1]"#).expect("words")[2..], [r#"{"a":1}"#, "[1]"]);
        assert_eq!(words("put k 'x"), Err(WordsError::OpenQuote));
    }
}

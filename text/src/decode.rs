//! Encoding detection, and transcoding to UTF-8.
//!
//! A byte-order mark decides; else the encoding that the user named; else the zero bytes of UTF-16; else it is UTF-8.
//! UTF-8 passes unchecked, so that a format can say in its own terms where it is wrong.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::{TextError, line_feeds};

const CHUNK_BYTES: usize = 64 << 10;

/// The number of bytes at the start of a file from which its encoding is detected.
const HEAD_BYTES: usize = 4;

/// How files begin that people take for text.
const OTHER_KINDS: [(&[u8], &str); 7] = [
    (b"\xff\xfe\0\0", "UTF-32; save it as UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32; save it as UTF-8"),
    (b"PK\x03\x04", "a ZIP archive, or a workbook such as .xlsx or .ods; unpack it, or export it as text or CSV"),
    (b"\xd0\xcf\x11\xe0", "an Office file such as .xls; export it as text or CSV"),
    (b"\x1f\x8b", "compressed with gzip; unpack it"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; unpack it"),
    (b"\xfd7zX", "compressed with xz; unpack it"),
];

/// A reader that gives an input as UTF-8, without its byte-order mark. The reader never waits for more than a line, so
/// it can read interactive input.
pub struct Decoded<R> {
    input: R,
    encoding: Option<&'static Encoding>,
    has_bom: bool,
    has_begun: bool,
    has_ended: bool,
    /// The decoder that transcodes the input. `None` for UTF-8.
    decoder: Option<Decoder>,
    /// The line that the decoder is in.
    line: u64,
    chunk: Vec<u8>,
    consumed: usize,
}

impl<R: Read> Decoded<R> {
    /// Creates the reader, without reading anything yet. `encoding` is for an input without a byte-order mark.
    pub fn new(input: R, encoding: Option<&'static Encoding>) -> Self {
        let (has_bom, has_begun, has_ended) = (false, false, false);
        Self { input, encoding, has_bom, has_begun, has_ended, decoder: None, line: 1, chunk: Vec::new(), consumed: 0 }
    }

    /// Creates a reader that passes every byte through unchanged.
    pub fn verbatim(input: R) -> Self {
        Self { has_begun: true, ..Self::new(input, None) }
    }

    /// The encoding of the input, and whether a byte-order mark says so.
    ///
    /// # Errors
    /// The beginning of the input cannot be read, or is not text.
    pub fn encoding(&mut self) -> io::Result<(&'static Encoding, bool)> {
        self.fill_buf()?;
        Ok((self.encoding.unwrap_or(UTF_8), self.has_bom))
    }

    fn read_more(&mut self) -> io::Result<()> {
        let mut buffer = [0; CHUNK_BYTES];
        match self.input.read(&mut buffer) {
            Ok(0) => self.has_ended = true,
            Ok(bytes) => self.chunk.extend_from_slice(&buffer[..bytes]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn begin(&mut self) -> io::Result<()> {
        while self.chunk.len() < HEAD_BYTES && !self.chunk.contains(&b'\n') && !self.has_ended {
            self.read_more()?;
        }
        if let Some((_, kind)) = OTHER_KINDS.iter().find(|(magic, _)| self.chunk.starts_with(magic)) {
            return Err(TextError::OtherKind(kind).into());
        }
        if let Some((encoding, bytes)) = Encoding::for_bom(&self.chunk) {
            self.chunk.drain(..bytes);
            (self.encoding, self.has_bom) = (Some(encoding), true);
        }
        self.encoding = self.encoding.or_else(|| unmarked_utf16(&self.chunk));
        self.decoder = self.encoding.filter(|it| *it != UTF_8).map(Encoding::new_decoder_without_bom_handling);
        self.has_begun = true;
        Ok(())
    }

    fn transcode(&mut self) -> io::Result<()> {
        let Some(decoder) = &mut self.decoder else { return Ok(()) };
        let room = decoder.max_utf8_buffer_length_without_replacement(self.chunk.len());
        let mut text = String::with_capacity(room.expect("a chunk is small"));
        let (result, _) = decoder.decode_to_string_without_replacement(&self.chunk, &mut text, self.has_ended);
        self.chunk = text.into_bytes();
        self.line += line_feeds(&self.chunk);
        if result != DecoderResult::InputEmpty {
            return Err(TextError::Malformed { line: self.line, encoding: decoder.encoding() }.into());
        }
        Ok(())
    }
}

impl<R: Read> BufRead for Decoded<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.chunk.len() && !self.has_ended {
            self.chunk.clear();
            self.consumed = 0;
            if self.has_begun { self.read_more() } else { self.begin() }?;
            self.transcode()?;
        }
        Ok(&self.chunk[self.consumed..])
    }

    fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(buffer)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

/// Detects UTF-16 without a byte-order mark, if the text begins with two ASCII characters. The first tab and line feed
/// must be UTF-16 too: in a dump whose keys have zero bytes they are not.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    let (units, _) = head.as_chunks::<2>();
    let fits = |low: usize| {
        let is_ascii = |unit: &[u8; 2]| unit[1 - low] == 0 && matches!(unit[low], b'\t' | b'\n' | b'\r' | b' '..=b'~');
        let is_wide = |byte: &u8| units.iter().find(|unit| unit.contains(byte)).is_none_or(is_ascii);
        // UTF-16 text does not begin with a tab, but a dump whose first key is a zero byte seems to.
        units.get(..2).is_some_and(|first| first.iter().all(is_ascii) && first[0] != [0, b'\t'])
            && b"\t\n".iter().all(is_wide)
    };
    fits(0).then_some(UTF_16LE).or_else(|| fits(1).then_some(UTF_16BE))
}

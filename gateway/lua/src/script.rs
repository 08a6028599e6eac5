//! The text of a script, with its digest and the flags of its first line.

use bytes::Bytes;

use crate::TEXT_BYTES_MAX;

/// A script that may not compile.
#[derive(Debug)]
pub struct Script {
    text: Bytes,
    sha: String,
    shebang_bytes: usize,
    is_read_only: bool,
}

/// Why a text is no script, in the words of Redis.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum InvalidScript {
    #[error("a script has at most 1 MiB")]
    TooLong,
    #[error("Invalid script shebang")]
    Shebang,
    #[error("Unexpected engine in script shebang: {word}")]
    Engine { word: String },
    #[error("Unknown lua shebang option: {word}")]
    Option { word: String },
    #[error("Unexpected flag in script shebang: {word}")]
    Flag { word: String },
    #[error("Error compiling script (new function): {message}")]
    Syntax { message: String },
}

impl Script {
    /// Creates a script from a copy of its text.
    ///
    /// # Errors
    /// The text is too long, or its shebang is wrong.
    pub fn new(text: &[u8]) -> Result<Self, InvalidScript> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(InvalidScript::TooLong);
        }
        let shebang_bytes =
            if text.starts_with(b"#!") { memchr::memchr(b'\n', text).ok_or(InvalidScript::Shebang)? } else { 0 };
        let is_read_only = forbids_writes(&String::from_utf8_lossy(&text[..shebang_bytes]))?;
        Ok(Self { text: Bytes::copy_from_slice(text), sha: sha1_hex(text), shebang_bytes, is_read_only })
    }

    /// Returns the whole text of the script.
    pub fn text(&self) -> &Bytes {
        &self.text
    }

    /// Returns the script's name, which is the [`sha1_hex`] of its text.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    /// Returns whether the script's shebang allows writes, or `None` if the script has no shebang.
    pub fn declares_writes(&self) -> Option<bool> {
        (self.shebang_bytes > 0).then_some(!self.is_read_only)
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.text[self.shebang_bytes..]
    }
}

/// The SHA-1 digest, as 40 digits in lower case.
pub fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

fn forbids_writes(shebang: &str) -> Result<bool, InvalidScript> {
    let (mut words, mut forbids) = (shebang.split_ascii_whitespace(), false);
    if let Some(word) = words.next().filter(|word| *word != "#!lua") {
        return Err(InvalidScript::Engine { word: word.into() });
    }
    for word in words {
        let flags = word.strip_prefix("flags=").ok_or_else(|| InvalidScript::Option { word: word.into() })?;
        for flag in flags.split_terminator(',') {
            match flag {
                "no-writes" => forbids = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                word => return Err(InvalidScript::Flag { word: word.into() }),
            }
        }
    }
    Ok(forbids)
}

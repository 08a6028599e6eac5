//! Where a value was written: in a file (line and column), in the environment, on the command line, or nowhere.
//!
//! Every value keeps its origin from the moment it is read, so that an error can point at the text that caused the
//! error, and `config show` can say why a setting has its value.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::error::ReadError;

/// A configuration file that has been read: its name and its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceFile {
    /// The file's name as the user gave it. Error messages repeat this name.
    pub path: PathBuf,
    /// The whole text, TOML.
    pub text: String,
}

/// A stretch of a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSpan {
    /// The file.
    pub path: PathBuf,
    /// The line of the first character, counted from 1.
    pub line: usize,
    /// The first character within its line, counted from 1, in characters and not in bytes.
    pub column: usize,
    /// The byte range in the file's text, for tools that underline it.
    pub span: Range<usize>,
}

/// The source that decided a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The value was not written anywhere, so the built-in default holds.
    Default,
    /// The configuration file.
    File(FileSpan),
    /// An environment variable.
    Environment {
        /// The name of the environment variable, with the prefix.
        variable: String,
    },
    /// A `--set` argument of the command line.
    Set {
        /// The part before the equals sign. The value stays out: it may be a secret.
        key: String,
    },
}

impl SourceFile {
    /// Reads the file at `path`. This is the only I/O of this crate.
    ///
    /// # Errors
    /// [`ReadError`] if the file cannot be read as text, or is larger than 1 MiB.
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        let text = crate::read_text(path, 1).map_err(|source| ReadError { path: path.to_owned(), source })?;
        Ok(Self { path: path.to_owned(), text })
    }

    /// Where the lines of this file end. Found once, for the places of all keys and values.
    pub(crate) fn line_ends(&self) -> Vec<usize> {
        self.text.match_indices('\n').map(|(at, _)| at).collect()
    }

    /// Returns the line and column of the bytes `span` of this file. The span may begin at the very end of the file.
    pub(crate) fn place(&self, line_ends: &[usize], span: Range<usize>) -> FileSpan {
        let lines_before = line_ends.partition_point(|end| *end < span.start);
        let line_start = line_ends[..lines_before].last().map_or(0, |end| end + 1);
        let before = self.text.get(line_start..span.start).unwrap_or_default();
        FileSpan { path: self.path.clone(), line: lines_before + 1, column: before.chars().count() + 1, span }
    }

    /// The text with the value of every `secret = ..` and `headers = ..`, and the login of every URL, overwritten by
    /// asterisks, byte for byte, so that spans still fit.
    ///
    /// Works on text that is not valid TOML too, because broken files are shown as well: whatever follows the equals
    /// sign is hidden, to the end of the line or, behind a triple quote, to the end of the file.
    pub(crate) fn masked(&self) -> String {
        let text = mask_values(&mask_values(&mask_logins(&self.text), "secret"), "header");
        // Somebody may take the headers for a table.
        let Some((open, table)) = text.split_once("headers]") else { return text };
        let (keys, rest) = table.split_at(table.find("\n[").unwrap_or(table.len()));
        format!("{open}headers]{}{rest}", asterisks(keys))
    }

    /// The place before the first character, to which errors about absent sections point.
    pub(crate) fn beginning(&self) -> FileSpan {
        self.place(&[], 0..0)
    }
}

fn asterisks(text: &str) -> String {
    text.bytes().map(|byte| if byte == b'\n' { '\n' } else { '*' }).collect()
}

/// Overwrites the `user:password` of every URL in `text` by asterisks.
pub(crate) fn mask_logins(text: &str) -> String {
    let mask = |line: &str| {
        let (scheme, rest) = line.split_once("://")?;
        let (login, host) = rest.rsplit_once('@')?;
        Some(format!("{scheme}://{}@{host}", asterisks(login)))
    };
    text.split_inclusive('\n').map(|line| mask(line).unwrap_or_else(|| line.to_owned())).collect()
}

/// Overwrites the value of every key that is named `word`.
fn mask_values(mut rest: &str, word: &str) -> String {
    let mut masked = String::with_capacity(rest.len());
    while let Some(start) = value_of(rest, word) {
        let (open, hidden) = rest.split_at(start);
        let is_open = |[begin, end]: [char; 2]| {
            hidden.trim_start().starts_with(begin) && !hidden.lines().take(1).any(|line| line.contains(end))
        };
        let multiline = [r#"""""#, "'''"].iter().any(|quotes| hidden.trim_start().starts_with(quotes))
            || [['[', ']'], ['{', '}']].into_iter().any(is_open);
        let end = if multiline { hidden.len() } else { hidden.find('\n').unwrap_or(hidden.len()) };
        masked += open;
        masked += &asterisks(&hidden[..end]);
        rest = &hidden[end..];
    }
    masked + rest
}

/// The offset right behind the equals sign of the first `word =`, if there is one.
fn value_of(text: &str, word: &str) -> Option<usize> {
    text.match_indices(word).find_map(|(at, _)| {
        let behind = text[at + word.len()..].split(word).next()?;
        // Also matches a misspelt key such as `secrets`.
        let behind_word = behind.trim_start_matches(|c: char| c.is_alphanumeric() || "_-".contains(c));
        let trimmed = behind_word.trim_start_matches(|c: char| " \t\"'".contains(c) || (c != '＝' && !c.is_ascii()));
        trimmed.strip_prefix(['=', '＝']).map(|value| at + word.len() + behind.len() - value.len())
    })
}

impl Origin {
    /// The place in the file, if the value was written there.
    pub fn place(&self) -> Option<&FileSpan> {
        match self {
            Self::File(place) => Some(place),
            Self::Default | Self::Environment { .. } | Self::Set { .. } => None,
        }
    }

    /// The order in which sources are laid over each other, and errors reported: down the file, environment, command
    /// line.
    pub(crate) fn rank(&self) -> (u8, usize) {
        match self {
            Self::Default => (0, 0),
            Self::File(place) => (1, place.span.start),
            Self::Environment { .. } => (2, 0),
            Self::Set { .. } => (3, 0),
        }
    }
}

impl fmt::Display for FileSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.path.display(), self.line, self.column)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(place) => place.fmt(f),
            Self::Environment { variable } => write!(f, "environment variable {variable}"),
            Self::Set { key } => write!(f, "--set {key}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> SourceFile {
        SourceFile { path: "q.toml".into(), text: text.to_owned() }
    }

    #[test]
    fn columns_count_characters_not_bytes() {
        let file = file("a = 1\nü = 2\n");
        let place = |span| file.place(&file.line_ends(), span).to_string();
        assert_eq!(place(0..1), "q.toml:1:1");
        let two = file.text.find('2').expect("written above");
        assert_eq!(place(two..two + 1), "q.toml:2:5");
        assert_eq!(place(file.text.len()..file.text.len()), "q.toml:3:1");
    }

    #[test]
    fn an_unreadable_file_is_named() {
        let error = SourceFile::read(Path::new("no/such/quorate.toml")).expect_err("there is none");
        assert_eq!(error.to_string(), "cannot read the configuration file no/such/quorate.toml");
    }

    #[test]
    fn masking_hides_secrets_and_keeps_every_offset() {
        let file = file(
            "[cluster]\nsecret = \"hüsh\"\nsecrets = 'a'\nid = \"a\" # the secret is above\nx = {\"secret\"='no'}\n",
        );
        let masked = file.masked();
        assert_eq!(
            masked,
            "[cluster]\nsecret =********\nsecrets =****\nid = \"a\" # the secret is above\nx = {\"secret\"=*****\n"
        );
        assert_eq!(masked.len(), file.text.len());
        let long = self::file("secret = \"\"\"one\ntwo\"\"\"\nid = 1\n").masked();
        assert!(!long.contains("two"), "{long}");
    }
}

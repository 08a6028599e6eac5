//! Key, tab, value, line feed: the bulk format for people and for the tools of Unix.
//!
//! **Promise.** What [`encode`] writes, [`decode`] reads back: any key and value that are UTF-8. A line that is not in
//! this format is refused, never guessed at.
//!
//! These characters are escaped in keys and in values, so that a record is one line and has one tab:
//!
//! ```text
//! tab  \t      line feed  \n      carriage return  \r      backslash  \\      byte-order mark  \u{feff}
//! ```
//!
//! So no data looks like the line ends or the first bytes of a file from Windows. Any other backslash is an error: a
//! file with a lone backslash was not written with these rules, and reading it by them would change its values.
//!
//! **Deliberately missing.** Buckets, siblings, and bytes that are not UTF-8: [`super::jsonl`] has them.

use std::borrow::Cow;

use crate::input::BOM;

/// The escaped characters, each with the text that follows the backslash.
const ESCAPES: [(&str, &str); 5] = [("\t", "t"), ("\n", "n"), ("\r", "r"), ("\\", "\\"), (BOM, "u{feff}")];

/// The further escapes that MySQL and PostgreSQL use. Only tables are read with these escapes.
pub(super) const OF_DATABASES: [(&str, &str); 4] = [("\0", "0"), ("\x08", "b"), ("\x0b", "v"), ("\x0c", "f")];

/// Why a line is no record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TsvError {
    #[error(
        "no tab between key and value; for commas or semicolons write --format csv, for a title --skip-lines, for line \
         breaks within quotes --dialect spreadsheet"
    )]
    NoTab,
    #[error(
        "more than one tab; a tab within a key or value is written \\t, and a table with a header needs --key-column"
    )]
    ManyTabs,
    #[error(
        "a backslash that is none of \\t, \\n, \\r and \\\\; a backslash itself is written \\\\, or kept with \
         --dialect plain"
    )]
    Escape,
    #[error("a field is in quotes; write --dialect spreadsheet to drop them, or --dialect editor to store them")]
    Quotes,
    #[error("a field has a backslash; write --dialect editor to read it as an escape, or --dialect plain to store it")]
    Backslash,
    #[error("the line ends are mixed; write --dialect editor to drop each CR, or --dialect dump to store it")]
    MixedLineEnds,
}

/// Writes one record, with its line feed, to the end of `line`.
pub(crate) fn encode(key: &str, value: &str, line: &mut String) {
    for (field, end) in [(key, "\t"), (value, "\n")] {
        line.extend([std::str::from_utf8(&escaped(field.as_bytes())).expect("escapes are ASCII"), end]);
    }
}

/// Reads one line, without its end, as key and value.
pub(crate) fn decode(line: &str) -> Result<(Cow<'_, str>, Cow<'_, str>), TsvError> {
    let (key, value) = key_and_value(line.split('\t'))?;
    Ok((unescape(key, &[])?, unescape(value, &[])?))
}

/// Returns the first two fields as key and value. A spreadsheet may add further empty fields.
pub(super) fn key_and_value<'a>(mut fields: impl Iterator<Item = &'a str>) -> Result<(&'a str, &'a str), TsvError> {
    let pair = fields.next().zip(fields.next()).ok_or(TsvError::NoTab)?;
    if fields.all(str::is_empty) { Ok(pair) } else { Err(TsvError::ManyTabs) }
}

/// A key or a value as one field. Bytes that are not UTF-8 stay as they are.
pub(crate) fn escaped(mut rest: &[u8]) -> Vec<u8> {
    let mut field = Vec::with_capacity(rest.len());
    while let Some(at) = rest.iter().position(|byte| matches!(byte, b'\t' | b'\n' | b'\r' | b'\\' | 0xef)) {
        if let Some((plain, escape)) = ESCAPES.iter().find(|(plain, _)| rest[at..].starts_with(plain.as_bytes())) {
            field.extend_from_slice(&rest[..at]);
            field.push(b'\\');
            field.extend_from_slice(escape.as_bytes());
            rest = &rest[at + plain.len()..];
        } else {
            field.extend_from_slice(&rest[..=at]);
            rest = &rest[at + 1..];
        }
    }
    field.extend_from_slice(rest);
    field
}

pub(super) fn unescape<'a>(mut rest: &'a str, more: &[(&str, &str)]) -> Result<Cow<'a, str>, TsvError> {
    let mut text = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        let (plain, escape) =
            ESCAPES.iter().chain(more).find(|(_, escape)| after.starts_with(escape)).ok_or(TsvError::Escape)?;
        text.extend([before, *plain]);
        rest = &after[escape.len()..];
    }
    Ok(if text.is_empty() { Cow::Borrowed(rest) } else { Cow::Owned(text + rest) })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_record_is_one_line_with_one_tab() {
        let mut line = String::new();
        encode("a\tb", "c\\n\nd\r", &mut line);
        assert_eq!(line, "a\\tb\tc\\\\n\\nd\\r\n");
    }

    #[test]
    fn lines_of_another_format_are_refused() {
        let refused = |line: &str| decode(line).expect_err("not a record");
        assert_eq!(refused("key value"), TsvError::NoTab);
        assert_eq!(refused("key\tvalue\tmore"), TsvError::ManyTabs);
        assert_eq!(refused("key\tC:\\dir"), TsvError::Escape);
        assert_eq!(refused("key\tends with \\"), TsvError::Escape);
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_back(
            key in "[a\\\\\t\nü]{1,8}|\\PC{1,20}",
            value in "[tn\\\\\t\n\r\u{0}]{0,12}|\\PC*",
        ) {
            let mut line = String::new();
            encode(&key, &value, &mut line);
            let body = line.strip_suffix('\n').expect("a line ends");
            prop_assert!(!body.contains('\n') && body.matches('\t').count() == 1);
            prop_assert_eq!(decode(body), Ok((key.into(), value.into())));
        }
    }
}

//! `quorate load` and `quorate dump`: many records in and out.
//!
//! **Promise.** `load` recreates what `dump` wrote at a level that sees every write. Neither command hides a loss: each
//! reports how many records succeeded, failed, or have an unknown outcome, and fails unless all succeeded.
//!
//! | format | file | carries |
//! |---|---|---|
//! | TSV | [`tsv`] | keys and values that are UTF-8, one value per key, one bucket |
//! | CSV | [`csv`] | rows with named columns, to be loaded only |
//! | JSON | [`objects`] | rows with named fields, to be loaded only |
//! | JSON of etcd, Consul or DynamoDB | [`exports`] | the keys and values of that store, to be loaded only |
//! | JSON lines | [`jsonl`] | any bytes, siblings, bucket names, when values expire, collections in [`pieces`] |

use std::path::Path;

use bytes::Bytes;
use clap::ValueEnum;
use quorate_protocol::Body;

pub(crate) mod csv;
pub(crate) mod cursor;
pub(crate) mod detect;
pub(crate) mod dump;
mod dynamodb;
mod exports;
pub(crate) mod jsonl;
mod key;
pub(crate) mod load;
mod objects;
pub(crate) mod pieces;
pub(crate) mod put;
mod repeats;
pub(crate) mod resume;
mod shells;
pub(crate) mod source;
mod survey;
pub(crate) mod tally;
pub(crate) mod tsv;
pub(crate) mod workers;

/// How records are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Key, tab, value, line feed.
    Tsv,
    /// One JSON object per line. `load` also takes an array of them.
    Jsonl,
    /// A table, separated by commas, semicolons or tabs; the first line names the columns. Only to load.
    Csv,
}

/// A key with its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// The bucket, if the record names one.
    pub(crate) bucket: Option<String>,
    /// The key.
    pub(crate) key: Bytes,
    /// The values, at least one; several are siblings. Each may expire.
    pub(crate) values: Vec<Body>,
    /// The position of the piece, if the last value is only a piece of a collection.
    pub(crate) piece: Option<pieces::Piece>,
}

impl Format {
    /// Returns the format that a file name's extension names, if any.
    pub(crate) fn of_name(path: &Path) -> Option<Self> {
        match path.extension().and_then(|extension| extension.to_str()).map(str::to_ascii_lowercase).as_deref() {
            Some("tsv") => Some(Self::Tsv),
            Some("jsonl") => Some(Self::Jsonl),
            Some("csv") => Some(Self::Csv),
            Some(_) | None => None,
        }
    }

    /// The format of records that begin with this line: one in TSV has a tab, which `dump` never writes into JSON.
    pub(crate) fn of_line(line: &[u8]) -> Self {
        if matches!(line.trim_ascii_start(), [b'{' | b'[', ..]) && !line.contains(&b'\t') {
            Self::Jsonl
        } else {
            Self::Tsv
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_tells_its_format_or_its_first_line_does() {
        assert_eq!(Format::of_name(Path::new("a/unicode.tsv")), Some(Format::Tsv));
        assert_eq!(Format::of_name(Path::new("a.tsv/b.jsonl")), Some(Format::Jsonl));
        assert_eq!([Path::new("records.json"), Path::new("tsv")].map(Format::of_name), [None, None]);
        assert_eq!(Format::of_line(br#"{"key":"a","siblings":[{"value":"b\tc"}]}"#), Format::Jsonl);
        assert_eq!([&b"a\t1"[..], b"{a}\t1", b"a", b""].map(Format::of_line), [Format::Tsv; 4]);
    }
}

//! Recognises files that `quorate load` cannot read: archives, snapshots, and the tables that database shells print for
//! people.
//!
//! Padding and line breaks make the values of such tables ambiguous. A refusal names the format, and says what to do.

use super::objects::Fields;

/// Output that is no file of records.
#[derive(Debug, thiserror::Error)]
#[error(
    "this is {0}; export CSV, TSV or JSON instead, as with `psql --csv`, `sqlite3 -csv -header` or `mysql --batch`. If \
     it is a record, name the --dialect"
)]
pub(crate) struct ShellOutput(&'static str);

/// If a file begins like a binary format, returns a text that names the format and says what to do instead.
pub(super) fn binary(head: &[u8]) -> Option<&'static str> {
    // A version follows the name, and then a byte that is not ASCII.
    let is_rdb = |name: &[u8]| {
        let version = head.get(..10).and_then(|head| head.strip_prefix(name)?.split_last());
        version.is_some_and(|(next, digits)| !next.is_ascii() && digits.iter().all(u8::is_ascii_digit))
    };
    if is_rdb(b"REDIS") || is_rdb(b"VALKEY") {
        Some("a snapshot of Redis or Valkey; start a server on it, and copy that with `quorate import redis://HOST`")
    } else if head.get(16..20) == Some(b"\xed\xda\x0c\xed") {
        Some("a bbolt database, such as a snapshot of etcd; load the output of `etcdctl get '' --prefix -w json`")
    } else if head.starts_with(b"$ion_1_0 ") {
        Some("Amazon Ion; export the table in the format DynamoDB JSON")
    } else {
        match head {
            [b'P', b'K', 3, 4, ..] => {
                Some("a ZIP archive, or a workbook such as .xlsx; unpack it, or export it as CSV")
            }
            [0xd0, 0xcf, 0x11, 0xe0, ..] => Some("an Office file such as .xls; export it as CSV"),
            [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [0xfd, b'7', b'z', b'X', ..] => {
                Some("compressed; unpack it")
            }
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Some("UTF-32; save it as UTF-8"),
            _ => None,
        }
    }
}

/// If an object is a key of Redis with its type, or a map of such keys, says what to do instead.
pub(super) fn redis_dump(fields: &Fields<'_>) -> Option<&'static str> {
    let has_type = |fields: &Fields<'_>| {
        let kind = fields.field("type").unwrap_or_default().trim_matches('"');
        matches!(kind, "string" | "hash" | "list" | "set" | "zset" | "stream")
    };
    let is_key = has_type(fields) && fields.field("key").and(fields.field("db").or(fields.field("ttl"))).is_some();
    let is_entry = |json| Fields::of(json).is_ok_and(|entry| has_type(&entry) && entry.field("value").is_some());
    (is_key || (!fields.names.is_empty() && fields.iter().all(|(_, json)| is_entry(json)))).then_some(
        "a JSON dump of Redis, whose types and expiries would be lost; restore it into a Redis server, and copy that \
         with `quorate import redis://HOST`. To store its objects as they are, write --from plain",
    )
}

/// Refuses a line that looks like the start of a database shell's output.
pub(super) fn check(line: &str) -> Result<(), ShellOutput> {
    let begins = |starts: &[&str]| starts.iter().any(|start| line.starts_with(start));
    let is_drawing = |it: char| "-+|:,; \t".contains(it) || ('─'..='╿').contains(&it);
    if line == "--" || begins(&["-- MySQL", "-- MariaDB", "INSERT INTO ", "CREATE TABLE ", "PRAGMA "]) {
        Err(ShellOutput("SQL"))
    } else if begins(&["-[ RECORD 1 ]"]) || line.contains("*** 1. row ***") {
        Err(ShellOutput("a listing with one line for each field"))
    } else if (line.contains("--") || line.contains("──")) && line.chars().all(is_drawing) {
        Err(ShellOutput("the ruled line of a table that is drawn for people"))
    } else {
        Ok(())
    }
}

/// Whether a line states the count of `rows` rows, as psql does below a table.
pub(super) fn is_footer(line: &str, rows: u64) -> bool {
    line.starts_with('(') && ["row", "rows", "rows affected"].iter().any(|word| line == format!("({rows} {word})"))
}

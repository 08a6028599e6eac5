//! What the shells of databases print for people. Padding and line breaks make its values ambiguous.

/// Output that is no file of records.
#[derive(Debug, thiserror::Error)]
#[error(
    "this is {0}; export CSV, TSV or JSON instead, as with `psql --csv`, `sqlite3 -csv -header` or `mysql --batch`. If \
     it is a record, name the --dialect"
)]
pub(crate) struct ShellOutput(&'static str);

/// Refuses a line from the top of such output.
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

/// Whether a line counts so many rows, as psql does below a table.
pub(super) fn is_footer(line: &str, rows: u64) -> bool {
    line.starts_with('(') && ["row", "rows", "rows affected"].iter().any(|word| line == format!("({rows} {word})"))
}

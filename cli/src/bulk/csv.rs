//! Comma-separated values with a line of names: what spreadsheets and databases export.
//!
//! ```text
//! id,name,city                      the key is the column `id`
//! 7,Kim,"Paris, Texas"              7  ->  {"city":"Paris, Texas","id":"7","name":"Kim"}
//! ```
//!
//! A value is a JSON object of the whole row, all of it texts. Fields in quotes may hold commas, quotes (written twice)
//! and line breaks.

use serde_json::{Map, Value};

/// Why a row is no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CsvError {
    #[error("there is no column {name:?}; there are {there}")]
    NoColumn { name: String, there: String },
    #[error("the row has {found} fields, and the first line names {named} columns")]
    Fields { found: usize, named: usize },
    #[error("a quote does not end")]
    Quote,
    #[error("not in CSV")]
    Malformed { source: csv::Error },
}

/// The columns of a file, by its first line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Columns {
    names: Vec<String>,
    key: usize,
}

impl Columns {
    /// Reads the first line. The key is in the column of this name, else in the first one.
    pub(crate) fn of(line: &[u8], key: Option<&str>) -> Result<Self, CsvError> {
        // Spreadsheets begin a file with a byte order mark.
        let names = fields(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line))?;
        let place = key.map_or(Some(0), |key| names.iter().position(|name| name == key));
        match place {
            Some(key) => Ok(Self { names, key }),
            None => Err(CsvError::NoColumn { name: key.unwrap_or_default().to_owned(), there: names.join(", ") }),
        }
    }

    /// Reads one row as key and value.
    pub(crate) fn decode(&self, row: &[u8]) -> Result<(String, String), CsvError> {
        let fields = fields(row)?;
        if fields.len() != self.names.len() {
            return Err(CsvError::Fields { found: fields.len(), named: self.names.len() });
        }
        let key = fields[self.key].clone();
        let value: Map<String, Value> = self.names.iter().cloned().zip(fields.into_iter().map(Value::String)).collect();
        Ok((key, Value::Object(value).to_string()))
    }
}

/// Whether a row goes on after this line: a field in quotes has begun and not ended. `is_quoted` says so of the line
/// before. Quotes within a field that does not begin with one are text.
pub(crate) fn goes_on(line: &[u8], mut is_quoted: bool) -> bool {
    let mut may_begin = true;
    for byte in line {
        match byte {
            // Two quotes are one of the text: the first seems to end the field, the second begins it again.
            b'"' => (is_quoted, may_begin) = (!is_quoted && may_begin, is_quoted),
            _ => may_begin = *byte == b',',
        }
    }
    is_quoted
}

fn fields(row: &[u8]) -> Result<Vec<String>, CsvError> {
    if goes_on(row, false) {
        return Err(CsvError::Quote);
    }
    let mut reader = csv::ReaderBuilder::new().has_headers(false).from_reader(row);
    let record = reader.records().next().transpose().map_err(|source| CsvError::Malformed { source })?;
    Ok(record.unwrap_or_default().iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_becomes_its_key_and_an_object_of_all_its_fields() {
        let columns = Columns::of("\u{feff}id,name,city\r".as_bytes(), Some("name")).expect("three names");
        let (key, value) = columns.decode(b"7,Kim,\"Paris, \"\"Texas\"\"\nUSA\"\r").expect("three fields");
        assert_eq!((&key[..], &value[..]), ("Kim", r#"{"city":"Paris, \"Texas\"\nUSA","id":"7","name":"Kim"}"#));
        let columns = Columns::of(b"id,name", None).expect("two names");
        assert_eq!(columns.decode(b"7,").expect("an empty name").0, "7");
        let (_, inch) = columns.decode(b"7,5\" pipe").expect("a quote within a field is text");
        assert_eq!(inch, r#"{"id":"7","name":"5\" pipe"}"#);
    }

    #[test]
    fn rows_that_fit_no_columns_are_refused() {
        let columns = Columns::of(b"id,name", None).expect("two names");
        let refused = |row: &[u8]| columns.decode(row).expect_err("no row").to_string();
        assert_eq!(refused(b"7"), "the row has 1 fields, and the first line names 2 columns");
        assert_eq!(refused(b"7,\"Kim"), "a quote does not end");
        assert_eq!(refused(b"7,\xff"), "not in CSV");
        let no_column = Columns::of(b"id,name", Some("city")).expect_err("there is none").to_string();
        assert_eq!(no_column, "there is no column \"city\"; there are id, name");
    }
}

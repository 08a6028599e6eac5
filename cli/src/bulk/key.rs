//! Composite keys: `--key-column customer,order` joins two fields of a row into the key `kim:7`.

use std::fmt;

use quorate_config::shortened;

/// Joins the fields of a key, unless `--key-separator` names another text.
const SEPARATOR: &str = ":";

/// A field holds the separator, so that `a:b` and `c` would make the same key as `a` and `b:c`.
#[derive(Debug, thiserror::Error)]
#[error(
    "the key's field {0:?} contains {SEPARATOR:?}, so two rows could get the same key; name the text that joins the \
     fields with --key-separator"
)]
pub(crate) struct AmbiguousKey(String);

/// The columns or fields that make the key of a row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyFields {
    pub(super) names: Vec<String>,
    /// The text of `--key-separator`.
    separator: Option<String>,
}

impl KeyFields {
    /// Splits the text of `--key-column` at its commas, unless a field `exists` whose name is the whole text.
    pub(super) fn of(text: &str, separator: Option<&str>, exists: impl Fn(&str) -> bool) -> Self {
        let names = if text.contains(',') && !exists(text) {
            text.split(',').map(|name| name.trim().to_owned()).collect()
        } else {
            vec![text.to_owned()]
        };
        Self { names, separator: separator.map(str::to_owned) }
    }

    /// Makes a key of the fields' values, which come in the order of their names.
    pub(super) fn join(&self, parts: &[impl AsRef<[u8]>]) -> Result<Vec<u8>, AmbiguousKey> {
        let (mut key, separator) = (Vec::new(), self.separator().as_bytes());
        for (number, part) in (1..).zip(parts.iter().map(AsRef::as_ref)) {
            key.extend_from_slice(part);
            if number == parts.len() {
                break;
            }
            if self.separator.is_none() && part.windows(separator.len()).any(|bytes| bytes == separator) {
                return Err(AmbiguousKey(shortened(String::from_utf8_lossy(part))));
            }
            key.extend_from_slice(separator);
        }
        Ok(key)
    }

    fn separator(&self) -> &str {
        self.separator.as_deref().unwrap_or(SEPARATOR)
    }
}

impl fmt::Display for KeyFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.names.iter().map(|name| format!("{:?}", shortened(name))).collect();
        write!(f, "with keys from {}", names.join(" and "))?;
        if names.len() > 1 { write!(f, ", joined by {:?}", self.separator()) } else { Ok(()) }
    }
}

//! `[log]`: what the node writes to stderr.

use std::fmt;
use std::str::FromStr;

use crate::reader::{Decoder, Subtable};

/// Logging. Section `[log]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// `log.format`: `text` for people, `json` for collectors: one object per line.
    pub format: LogFormat,
    /// `log.filter`: which events are logged: levels (`off`, `error`, `warn`, `info`, `debug`, `trace`), alone or per
    /// module. Without `tarpc=off` every call between nodes is logged.
    pub filter: LogFilter,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One line of text per event.
    Text,
    /// One JSON object per event and line.
    Json,
}

/// A filter that selects the events to log, as levels for everything and for single modules:
/// `info,quorate_server=debug`. A later rule overrides an earlier one.
///
/// *Shape.* At least one rule. `Display` writes the rules with commas between and no blanks: a text that
/// `tracing_subscriber::EnvFilter` takes with the same meaning.
///
/// *Deviation.* An `EnvFilter` takes a lone word that is no level for the name of a module, so that a misspelt level
/// silences the log; and it knows rules about spans and fields. Here the first is refused, and the second left to
/// `RUST_LOG`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFilter(String);

/// How much is logged, from nothing to everything.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

impl Log {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("log", "[log]", subtable);
        let log = Self {
            format: table.key("format").or(LogFormat::Text),
            filter: table.key("filter").or(LogFilter::default()),
        };
        table.finish();
        log
    }
}

impl FromStr for LogFormat {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(()),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

impl Default for LogFilter {
    fn default() -> Self {
        Self("info,tarpc=off".to_owned())
    }
}

impl FromStr for LogFilter {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = |rule: &str| match Vec::from_iter(rule.split('=').map(str::trim))[..] {
            [level] if LEVELS.contains(&level) => Ok(level.to_owned()),
            [module, level] if is_module(module) && LEVELS.contains(&level) => Ok(format!("{module}={level}")),
            _ => Err(()),
        };
        Ok(Self(text.split(',').map(rule).collect::<Result<Vec<_>, _>>()?.join(",")))
    }
}

impl fmt::Display for LogFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns whether `text` is the path of a module, such as `quorate_server::server`, or the beginning of such a path.
fn is_module(text: &str) -> bool {
    let inside = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | ':' | '.');
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && text.chars().all(inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_is_levels_for_everything_and_for_modules() {
        for (text, shown) in [
            ("info", "info"),
            ("off", "off"),
            ("info,tarpc=off", "info,tarpc=off"),
            (" warn , quorate_server::server = trace ", "warn,quorate_server::server=trace"),
        ] {
            let filter: LogFilter = text.parse().expect("a filter");
            assert_eq!(filter.to_string(), shown);
            assert_eq!(shown.parse(), Ok(filter), "what is shown is read back");
        }
        assert_eq!("info,tarpc=off".parse(), Ok(LogFilter::default()));
    }

    /// A misspelt level used to pass for the name of a module, and the node logged nothing at all.
    #[test]
    fn a_lone_word_is_a_level() {
        for text in [
            "inof",
            "info,inof",
            "quorate_server",
            "info,tarpc",
            "INFO",
            "3",
            "",
            "info,",
            ",",
            "a=b=c,,",
            "=info",
            "a=",
            "a b=info",
            "[span]=info",
        ] {
            assert!(text.parse::<LogFilter>().is_err(), "{text:?} must be refused");
        }
    }
}

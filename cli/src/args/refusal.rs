//! Parse errors of arguments, as text and as JSON.
//!
//! The parser writes paragraphs for a terminal: what is wrong, tips, usage, a pointer to `--help`. In JSON the first
//! paragraph is the error and the tips are its help. This module suggests the right name for a misspelt command, or for
//! a command of another store.

use std::fmt;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use crate::args::CommandLine;
use crate::args::synonyms::synonym_of;

/// Most edits between a misspelt command and the one that was meant: two letters swapped are one.
const EDITS_MAX: usize = 2;

/// Why the arguments do not parse. Nothing was done.
#[derive(Debug)]
pub(crate) struct Refusal(clap::Error);

impl Refusal {
    /// Wraps the parser's error, and adds a suggestion.
    pub(crate) fn new(mut refusal: clap::Error) -> Self {
        let names = || {
            CommandLine::command().get_subcommands().map(|command| command.get_name().to_owned()).collect::<Vec<_>>()
        };
        let meant = match refusal.get(ContextKind::InvalidSubcommand) {
            Some(ContextValue::String(word)) => match synonym_of(word).and_then(|usage| usage.split(' ').next()) {
                Some(here) => Some(here.to_owned()),
                None => nearest(word, names()),
            },
            _ => None,
        };
        if let Some(meant) = meant {
            refusal.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec![meant]));
        }
        Self(refusal)
    }

    /// Prints the parse error as text for people.
    pub(crate) fn print(&self) {
        let _unheard = self.0.print();
    }

    /// Returns the parser's tips, if there are any.
    pub(crate) fn help(&self) -> Option<String> {
        let paragraphs = self.paragraphs();
        let tips: Vec<&str> =
            paragraphs.iter().skip(1).filter_map(|paragraph| paragraph.strip_prefix("tip: ")).collect();
        (!tips.is_empty()).then(|| tips.join("; "))
    }

    /// Returns the description of the error and then the tips, each as one line.
    fn paragraphs(&self) -> Vec<String> {
        let text = self.0.render().to_string();
        let paragraphs = text
            .split("\n\n")
            .take_while(|paragraph| !paragraph.starts_with("Usage:") && !paragraph.starts_with("For more"));
        paragraphs.map(|paragraph| paragraph.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let paragraphs = self.paragraphs();
        let first = paragraphs.first().map_or("", String::as_str);
        f.write_str(first.strip_prefix("error: ").unwrap_or(first))
    }
}

impl std::error::Error for Refusal {}

/// The name closest to `word`, ignoring case, if any is close enough.
pub(crate) fn nearest<N: AsRef<str>>(word: &str, names: impl IntoIterator<Item = N>) -> Option<N> {
    let (word, edits_max) = (word.to_ascii_lowercase(), EDITS_MAX.min(word.chars().count() / 2));
    let edits = |name: &N| strsim::damerau_levenshtein(&word, name.as_ref());
    names.into_iter().min_by_key(edits).filter(|name| edits(name) <= edits_max)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn refusal(line: &str) -> Refusal {
        Refusal::new(CommandLine::try_parse_from(line.split_whitespace()).expect_err(line))
    }

    #[test]
    fn a_misspelt_command_brings_the_one_that_was_meant() {
        for (word, meant) in
            [("gte", "get"), ("pu", "put"), ("statsu", "status"), ("sibling", "siblings"), ("dmup", "dump")]
        {
            let refused = refusal(&format!("quorate {word}"));
            assert!(
                refused.help().is_some_and(|help| help.contains(&format!("'{meant}'"))),
                "{word}: {:?}",
                refused.help()
            );
        }
        assert_eq!(refusal("quorate frobnicate").help(), None);
    }

    /// `quorate set k v` once brought the tip to try `get`.
    #[test]
    fn a_command_of_another_store_brings_what_it_is_called_here() {
        for (word, here) in [("set", "put"), ("SET", "put"), ("GET", "get"), ("delete", "del"), ("DECR", "incr")] {
            let refused = refusal(&format!("quorate {word} k v"));
            assert!(
                refused.help().is_some_and(|help| help.contains(&format!("'{here}'"))),
                "{word}: {:?}",
                refused.help()
            );
        }
    }

    #[test]
    fn programs_read_what_is_wrong_and_nothing_of_the_page_around_it() {
        assert_eq!(refusal("quorate gte").to_string(), "unrecognized subcommand 'gte'");
        assert_eq!(refusal("quorate put k").to_string(), "the following required arguments were not provided: <VALUE>");
        let missing = refusal("quorate --output json").to_string();
        assert!(missing.starts_with("'quorate' requires a subcommand"), "{missing}");
        let level = refusal("quorate get k --level linear").to_string();
        assert!(level.contains("linearizable") && !level.contains("--help"), "{level}");
    }
}

//! Tab at the prompt: commands, their options, nodes, regions, levels, and the keys that were typed before.

use std::cell::Cell;
use std::collections::BTreeSet;

use clap::CommandFactory;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

use super::command::Command;

/// The candidates for completion, which come from the cluster and from earlier input.
#[derive(Debug, Default)]
pub(super) struct Offers {
    pub(super) nodes: Vec<String>,
    regions: Vec<String>,
    keys: BTreeSet<String>,
    /// Whether the line that is being edited has nothing in it.
    is_empty: Cell<bool>,
}

/// Most keys that are remembered.
const KEYS_MAX: usize = 1_000;

impl Offers {
    pub(super) fn new(regions: Vec<String>) -> Self {
        Self { regions, ..Self::default() }
    }

    /// Remembers the key of a line that was entered.
    pub(super) fn learn(&mut self, line: &str) {
        let mut words = line.trim_start_matches('!').split_whitespace();
        let takes_key = words.next().is_some_and(|name| name != "outcome" && options(name).contains(&"--via".into()));
        if let Some(key) = words.next().filter(|key| takes_key && !key.starts_with(['-', '"', '\'']))
            && self.keys.len() < KEYS_MAX
        {
            self.keys.insert(key.to_owned());
        }
    }

    /// Whether Ctrl-C had nothing to clear.
    pub(super) fn was_empty(&self) -> bool {
        self.is_empty.get()
    }

    /// Returns the words that may follow `words`.
    fn next(&self, words: &[&str]) -> Vec<String> {
        let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let Some((command, rest)) = words.split_first() else {
            return Command::command().get_subcommands().map(|command| command.get_name().to_owned()).collect();
        };
        match (*command, rest.last().copied().unwrap_or_default()) {
            ("help", "") => self.next(&[]),
            ("level", "") | (_, "--level") => {
                let named = self.regions.iter().map(|region| format!("local_quorum@{region}"));
                quorate_protocol::quorum::ladder::LEVELS
                    .map(|(_, example)| example.to_owned())
                    .into_iter()
                    .chain(named)
                    .collect()
            }
            ("region" | "cut" | "add", "") => self.regions.clone(),
            ("kill" | "restart" | "latency", "") => [&self.nodes[..], &self.regions].concat(),
            (_, "--via") => self.nodes.clone(),
            (_, "--expect") => owned(&["absent", "value:", "token:"]),
            (_, "--key" | "--after") | ("ring", "") => self.keys.iter().cloned().collect(),
            ("pause" | "resume" | "remove" | "replace" | "slow" | "skew" | "partition", "") => self.nodes.clone(),
            (command, last) => {
                let options = options(command);
                let has_key = last.is_empty() && options.contains(&"--explain".into());
                self.keys.iter().filter(|_| has_key).cloned().chain(options).collect()
            }
        }
    }
}

/// Returns the options of the command with this name.
fn options(name: &str) -> Vec<String> {
    let Ok(command) = Command::named(name) else { return Vec::new() };
    let shown = command.get_arguments().filter(|it| !it.is_hide_set());
    shown.filter_map(|it| Some(format!("--{}", it.get_long()?))).collect()
}

impl Completer for Offers {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let before = &line[..at];
        let start = before.rfind(char::is_whitespace).map_or(0, |blank| blank + 1);
        let words: Vec<&str> = before[..start].trim_start_matches('!').split_whitespace().collect();
        let typed = if words.is_empty() { before[start..].trim_start_matches('!') } else { &before[start..] };
        let fitting = self.next(&words).into_iter().filter(|offer| offer.starts_with(typed));
        let closed = |offer: String| if offer.ends_with(':') { offer } else { offer + " " };
        Ok((at - typed.len(), fitting.map(closed).collect()))
    }
}

impl Hinter for Offers {
    type Hint = String;

    /// Shows no hint. The editor passes the current line here, so this method records whether the line is empty.
    fn hint(&self, line: &str, _: usize, _: &Context<'_>) -> Option<String> {
        self.is_empty.set(line.is_empty());
        None
    }
}

impl Highlighter for Offers {}

impl Validator for Offers {}

impl Helper for Offers {}

#[cfg(test)]
mod tests {
    use rustyline::history::DefaultHistory;

    use super::*;

    fn offered(offers: &Offers, line: &str) -> String {
        let (start, found) =
            offers.complete(line, line.len(), &Context::new(&DefaultHistory::new())).expect("it never fails");
        found.iter().map(|offer| format!("{}{offer}", &line[..start])).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn tab_offers_what_may_come_next() {
        let mut offers = Offers { nodes: vec!["n1".to_owned(), "n2".to_owned()], ..Offers::new(vec!["eu".to_owned()]) };
        offers.learn("put cart:7 milk");
        offers.learn("put --concurrent k v");
        offers.learn("kill n2");
        for (line, offer) in [
            ("ge", "get "),
            ("!ge", "!get "),
            ("re", "restart |resume |remove |replace |region |release "),
            ("help si", "help siblings "),
            ("get c", "get cart:7 "),
            ("get cart:7 --l", "get cart:7 --level "),
            ("get cart:7 --level q", "get cart:7 --level quorum "),
            ("cas cart:7 --expect v", "cas cart:7 --expect value:"),
            ("kill ", "kill n1 |kill n2 |kill eu "),
            ("cut ", "cut eu "),
            ("level lo", "level local_quorum |level local_quorum@eu "),
            ("get k --via n2", "get k --via n2 "),
            ("level li", "level linearizable "),
            ("heal ", ""),
            ("frobnicate ", ""),
        ] {
            assert_eq!(offered(&offers, line), offer, "{line}");
        }
    }
}

//! Help: the overview of commands by task, their examples, and the topics that are no command.
//!
//! `examples.txt` has a paragraph for each task: its heading, then command lines. The overview shows the first line of
//! each command, and a command's own help all of them.

use std::ffi::OsString;

use clap::builder::styling::Style;
use clap::{Command, CommandFactory};

use super::CommandLine;
use crate::error::exit::Exit;
use crate::output::json;

const EXAMPLES: &str = include_str!("examples.txt");
const EXAMPLE_COLUMNS: usize = 37;
const BOLD: Style = Style::new().bold();
const HEADING: Style = BOLD.underline();

/// The parser, with the overview and the examples.
pub(crate) fn command() -> Command {
    let command = CommandLine::command();
    let overview = overview(&command);
    command.override_help(overview).mut_subcommands(|it| with_examples(it, ""))
}

/// The text of `quorate help TOPIC`, if the arguments ask for one.
pub(crate) fn topic(arguments: &[OsString]) -> Option<String> {
    match arguments {
        [_, help, topic] if help == "help" && topic == "exit-codes" => Some(exit_codes()),
        [_, help, topic] if help == "help" && topic == "json" => Some(json_fields()),
        _ => None,
    }
}

/// Returns the text of all help topics, for the manual page.
pub(super) fn topics() -> String {
    format!("{}\n\n{}", exit_codes(), json_fields())
}

fn exit_codes() -> String {
    let codes = Exit::ALL.map(|exit| format!("  {:>2}  {}", exit.code(), exit.describe()));
    format!("Exit codes:\n{}", codes.join("\n"))
}

fn json_fields() -> String {
    format!("Fields of --output json:\n  {}", json::FIELDS.trim_end().replace('\n', "\n  "))
}

fn overview(command: &Command) -> String {
    let mut text = "Quorate is a replicated key-value store. Each request chooses its consistency.\n".to_owned();
    text += &format!("{HEADING}Usage:{HEADING:#} quorate COMMAND [--cluster HOST:PORT] [--output json] [OPTIONS]\n");
    for (heading, examples) in EXAMPLES.split("\n\n").filter_map(|task| task.split_once('\n')) {
        text += &format!("\n{HEADING}{heading}:{HEADING:#}\n");
        let mut examples: Vec<_> = examples.lines().map(|line| line.split_once(' ').unwrap_or((line, ""))).collect();
        examples.dedup_by_key(|(name, _)| *name);
        for (name, rest) in examples {
            let about = command.find_subcommand(name).and_then(Command::get_about).expect("examples name commands");
            text += &format!("  {BOLD}{name}{BOLD:#} {rest:width$}{about}\n", width = EXAMPLE_COLUMNS - name.len());
        }
    }
    text + "\nOptions: quorate COMMAND --help        Version: quorate --version\n\
            Exit codes: quorate help exit-codes    JSON fields: quorate help json"
}

fn with_examples(command: Command, parents: &str) -> Command {
    let words = format!("{parents}{} ", command.get_name());
    let own = EXAMPLES.lines().filter(|line| line.starts_with(&words) || *line == words.trim_end());
    let examples: String = own.map(|line| format!("\n  quorate {line}")).collect();
    let template = "{about-with-newline}\n{usage-heading} {usage}{after-help}\n\n{all-args}";
    let command = command.after_help(format!("{HEADING}Examples:{HEADING:#}{examples}")).help_template(template);
    command.mut_subcommands(|it| with_examples(it, &words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overview_has_each_command_once_and_fits_two_screens() {
        let help = command().render_long_help().to_string();
        assert!(help.lines().count() <= 72 && help.lines().all(|line| line.len() <= 80), "{help}");
        for name in command().get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}");
        }
    }

    #[test]
    fn each_command_has_an_example() {
        let root = command();
        for command in root.get_subcommands().flat_map(|it| it.get_subcommands().chain([it])) {
            let help = command.clone().render_help().to_string();
            assert!(help.contains("Examples:\n  quorate "), "{help}");
        }
    }

    #[test]
    fn each_example_parses() {
        for line in EXAMPLES.split("\n\n").flat_map(|task| task.lines().skip(1)) {
            let line = format!("quorate {line}").replace(" ID ", &format!(" {}.0.1.1 ", "7".repeat(32)));
            let split = |(index, part)| if index % 2 == 0 { str::split_whitespace(part).collect() } else { vec![part] };
            let words = line.split('\'').enumerate().flat_map(split);
            command().try_get_matches_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}

//! What `help COMMAND` says, and what Tab offers: every command of the prompt with its arguments and options.

use std::fmt;

/// The help entry of one command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) name: &'static str,
    arguments: &'static str,
    does: &'static str,
    pub(super) options: &'static [&'static str],
}

const OF_READS: &[&str] = &["--level", "--bucket", "--explain", "--via"];
const OF_CHANGES: &[&str] = &["--bucket", "--explain", "--via", "--op-id"];
const OF_PUTS: &[&str] =
    &["--ttl", "--level", "--context", "--concurrent", "--fence", "--bucket", "--explain", "--via", "--op-id"];
const OF_WRITES: &[&str] =
    &["--level", "--context", "--concurrent", "--fence", "--bucket", "--explain", "--via", "--op-id"];

const OF_BATCHES: &[&str] = &["--level", "--bucket", "--via"];
const OF_SCANS: &[&str] = &["--prefix", "--after", "--limit", "--level", "--bucket", "--via"];

/// All commands, in the order of `help`.
pub(super) const ENTRIES: &[Entry] = &[
    entry("get", "K", "Shows the value of a key; all of them, if writes did not see each other.", OF_READS),
    entry("put", "K V", "Gives a key a value. Quotes keep blanks together: put k \"two words\"", OF_PUTS),
    entry("del", "K", "Deletes a key.", OF_WRITES),
    entry("siblings", "K", "Shows all values of a key, who wrote them, and the context that replaces them.", OF_READS),
    entry("mget", "K K ..", "Shows the values of many keys.", OF_BATCHES),
    entry("mput", "K V K V ..", "Gives many keys a value each. Some may fail while others are stored.", OF_BATCHES),
    entry(
        "cas",
        "K --expect absent|value:V|token:T --set V",
        "Sets a key, or deletes it with --delete, if it is as expected; says what is there if not.",
        &["--expect", "--set", "--delete", "--ttl", "--fence", "--bucket", "--explain", "--via", "--op-id"],
    ),
    entry(
        "incr",
        "K [NUMBER]",
        "Adds to the number that a key holds, exactly once; 1 if no number is given.",
        OF_CHANGES,
    ),
    entry("expire", "K 30s", "Has the value of a key expire after a time: the key is then as if deleted.", OF_CHANGES),
    entry("persist", "K", "Has the value of a key stay.", OF_CHANGES),
    entry("ttl", "K", "Shows how long the value of a key is still there.", OF_READS),
    entry(
        "call",
        "COMMAND K ..",
        "Runs a Redis command on one key. Those of hashes, sets, sorted sets and lists need no `call`: SADD cart milk",
        OF_BATCHES,
    ),
    entry(
        "outcome",
        "OP-ID --key K",
        "Says what became of an operation whose outcome was unknown.",
        &["--key", "--settle", "--bucket", "--via"],
    ),
    entry("scan", "", "Shows keys and values, in byte order; 20 of them if no limit is given.", OF_SCANS),
    entry("keys", "", "Shows keys alone, in byte order; 20 of them if no limit is given.", OF_SCANS),
    entry("count", "", "Counts keys.", &["--prefix", "--level", "--bucket", "--via"]),
    entry(
        "watch",
        "K",
        "Tells what a key holds, and again whenever that changes, while other commands run.",
        &["--prefix", "--level", "--bucket", "--via"],
    ),
    entry("unwatch", "", "Tells nothing more of all keys that are watched.", &[]),
    entry("lock", "NAME", "Takes a lock, and keeps it. Nobody else can take it meanwhile.", &["--ttl", "--bucket"]),
    entry("unlock", "NAME", "Lets the next one have a lock.", &[]),
    entry("level", "[L]", "Sets the level of commands that name none; alone, shows it.", &[]),
    entry("kill", "n2", "Ends a node, or all of a region, as a crash does: SIGKILL. Its data stay.", &[]),
    entry(
        "restart",
        "n2",
        "Starts a node, or all of a region, on its own data, and waits until the others see it.",
        &[],
    ),
    entry("pause", "n2", "Stops a node: it is there and says nothing (SIGSTOP).", &[]),
    entry("resume", "n2", "Lets a paused node go on.", &[]),
    entry(
        "add",
        "[n4] [REGION]",
        "Starts a new node, by default in the client's region. Keys move to it while reads and writes go on.",
        &[],
    ),
    entry("remove", "n1", "Lets a node go: its keys move to the others, then it is stopped.", &[]),
    entry("replace", "n2 [n5]", "Starts a new node, which takes the place of another one, dead or alive.", &[]),
    entry("partition", "n1|n2,n3", "Loses all messages between the sides; n1>n2 loses those from n1 to n2 only.", &[]),
    entry("slow", "n3 200ms", "Messages from a node to the others arrive so much later.", &[]),
    entry(
        "latency",
        "n1-n2 80ms",
        "A round trip between two nodes takes so much longer. Between regions (eu-us), `heal` leaves it.",
        &[],
    ),
    entry("skew", "n2 +3s", "Sets a node's wall clock wrong.", &[]),
    entry("region", "[us]", "Moves the client to a region; alone, shows where it is. Locks and watches stay.", &[]),
    entry("cut", "us", "Cuts a region off with its clients, and waits until the nodes have noticed.", &[]),
    entry("heal", "", "Mends partitions, delays and clocks. What is killed or paused stays so.", &[]),
    entry("ring", "[K]", "Shows where keys live, or where one does.", &[]),
    entry("status", "", "Shows how the nodes are.", &[]),
    entry("help", "[COMMAND]", "Shows all commands, or what there is to know of one.", &[]),
    entry("quit", "", "Stops the cluster.", &[]),
];

/// The options, each with the name of its argument and its description.
const OPTIONS: &[(&str, &str, &str)] = &[
    ("--level", "L", "any (writes only), one, within:2s, local_quorum, r2w1, quorum, each_quorum, all or linearizable"),
    ("--bucket", "B", "the bucket the key is in"),
    ("--explain", "", "tell what each replica did"),
    ("--via", "n2", "ask that node and no other"),
    ("--context", "C", "replace what this context has seen, and nothing else; `siblings K` shows it"),
    ("--concurrent", "", "replace nothing: other values stay as siblings"),
    ("--fence", "TOKEN", "do nothing if the key was written with a greater token of a lock"),
    ("--ttl", "30s", "the value is there for so long; a lock, if its holder falls silent"),
    ("--op-id", "OP-ID", "retry the operation that an error named so"),
    ("--expect", "E", "what must hold: absent, value:V (the only value), or token:T (nothing has changed since)"),
    ("--set", "V", "the value to set"),
    ("--delete", "", "delete the key"),
    ("--key", "K", "the key that the operation was about"),
    ("--prefix", "P", "only keys that begin so"),
    ("--after", "K", "only keys above this one, which need not exist"),
    ("--limit", "NUMBER", "so many keys at most"),
    ("--settle", "", "if it was not applied, see to it that it never is (linearizable operations only)"),
];

const fn entry(
    name: &'static str,
    arguments: &'static str,
    does: &'static str,
    options: &'static [&'static str],
) -> Entry {
    Entry { name, arguments, does, options }
}

/// The entry of a command.
pub(super) fn about(name: &str) -> Option<&'static Entry> {
    ENTRIES.iter().find(|entry| entry.name == name)
}

impl Entry {
    /// How the command is written.
    pub(super) fn usage(&self) -> String {
        format!("{} {}", self.name, self.arguments).trim_end().to_owned()
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n  {}", self.usage(), self.does)?;
        for (option, value, does) in OPTIONS.iter().filter(|(option, ..)| self.options.contains(option)) {
            write!(f, "\n  {:<16}{does}", format!("{option} {value}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::command::{Command, CommandError, HELP};
    use super::*;

    #[test]
    fn every_command_and_option_that_is_described_exists() {
        for entry in ENTRIES {
            assert!(HELP.contains(entry.name), "{}", entry.name);
            let alone = entry.name.parse::<Command>();
            assert!(!matches!(alone, Err(CommandError::Unknown { .. })), "{}", entry.name);
            for option in entry.options {
                assert!(OPTIONS.iter().any(|(described, ..)| described == option), "{option}");
                let refused = format!("{} {option}", entry.name).parse::<Command>();
                assert!(!matches!(refused, Err(CommandError::Option { .. })), "{} {option}", entry.name);
            }
        }
    }

    #[test]
    fn help_of_a_command_tells_its_options() {
        insta::assert_snapshot!("help", about("get").expect("described"));
        assert_eq!(about("heal").expect("described").to_string().lines().next(), Some("heal"));
    }
}

//! Retry advice for a write with an unknown outcome: the commands that retry it under its operation id, or query its
//! outcome.
//!
//! With the same id, a retry finds the value of an earlier attempt and adds no sibling.

use std::ffi::OsString;

use quorate_client::{Level, OpId, Operation, Subject};

use crate::output::text::Shown;

const OPTION: &str = "--op-id";

/// Longest command that is printed; a longer one is referred to.
const CHARS_MAX: usize = 1_000;

/// The shell command that retries the original `arguments` under `op`.
pub(crate) fn command(arguments: &[OsString], op: OpId) -> String {
    let words: Vec<String> = arguments.iter().map(|argument| quoted(&argument.to_string_lossy())).collect();
    let option = format!("{OPTION} {op}");
    if words.iter().any(|word| word == OPTION || word.starts_with("--op-id=")) {
        return words.join(" "); // it was a retry itself
    }
    let end_of_options = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let (before, behind) = words.split_at(end_of_options);
    let command = [before, std::slice::from_ref(&option), behind].concat().join(" ");
    if command.chars().count() <= CHARS_MAX { command } else { format!("the same command with {option}") }
}

/// Returns whether the operation can be resolved, which means that the key's Paxos register stops every attempt that is
/// still in flight. An eventual write bypasses that register.
pub(crate) fn can_be_settled(operation: &Operation) -> bool {
    operation.level == Some(Level::Linearizable)
}

/// The shell command that queries the outcome of an operation, and resolves it if possible. `None` unless the operation
/// has one key, in UTF-8.
pub(crate) fn asking(arguments: &[OsString], operation: &Operation, op: OpId) -> Option<String> {
    let Subject::Key(key) = &operation.subject else { return None };
    let key = std::str::from_utf8(key).ok()?;
    let program = arguments.first().map_or_else(|| "quorate".to_owned(), |program| quoted(&program.to_string_lossy()));
    let bucket = operation.bucket.as_ref().map_or_else(String::new, |bucket| format!(" --bucket {bucket}"));
    let cluster = cluster(arguments).map_or_else(String::new, |cluster| format!(" --cluster {cluster}"));
    let settle = if can_be_settled(operation) { " --settle" } else { "" };
    Some(format!("{program} outcome {} --key={}{bucket}{cluster}{settle}", op, quoted(key)))
}

/// Returns the value of `--cluster` among the arguments, if there is one.
fn cluster(arguments: &[OsString]) -> Option<String> {
    let words = || arguments.iter().map(|argument| argument.to_string_lossy());
    let behind = words().skip_while(|word| word != "--cluster").nth(1).map(|word| quoted(&word));
    behind.or_else(|| words().find_map(|word| word.strip_prefix("--cluster=").map(quoted)))
}

/// Quotes a word for a shell. Control characters are written as `ls` does, such as `$'\033'`, to be copied as text.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@%+,".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else if Shown(word.as_bytes()).is_escaped() {
        let escaped = |c: char| match c {
            '\'' | '\\' => format!("\\{c}"),
            _ if c.is_control() => {
                c.to_string().bytes().map(|byte| format!("\\{byte:03o}")).collect::<Vec<_>>().concat()
            }
            _ => c.to_string(),
        };
        format!("$'{}'", word.chars().map(escaped).collect::<String>())
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::{ClientId, Verb};

    use super::*;
    use crate::error::tests::operation;

    const OP: OpId = OpId { client: ClientId(0xfeed), lane: 0, seq: 1, issued_ms: 1_700_000_000_000 };
    const ID: &str = "0000000000000000000000000000feed.0.1.1700000000000";

    fn again(words: &[&str]) -> String {
        command(&words.iter().map(OsString::from).collect::<Vec<_>>(), OP)
    }

    #[test]
    fn the_same_is_written_again_with_the_id() {
        assert_eq!(
            again(&["quorate", "put", "cart:7", "it's", ""]),
            format!(r"quorate put cart:7 'it'\''s' '' --op-id {ID}")
        );
        assert_eq!(again(&["quorate", "put", "-", "--", "-k", "v"]), format!("quorate put - --op-id {ID} -- -k v"));
        let retry = ["quorate", "del", "k", "--op-id", ID];
        assert_eq!(again(&retry), retry.join(" "), "a retry that fails is retried as it is");
    }

    #[test]
    fn an_operation_is_asked_after_where_it_was_sent_and_settled_if_that_binds_it() {
        let asking = |words: &[&str], verb, bucket: Option<&str>, level| {
            let bucket = bucket.map(str::to_owned);
            let subject = Subject::Key("it's".into());
            let operation = Operation { verb, subject, bucket, level: Some(level), op: Some(OP), ..*operation() };
            asking(&words.iter().map(OsString::from).collect::<Vec<_>>(), &operation, OP)
        };
        let plain = asking(&["quorate", "incr", "it's"], Verb::Increment, None, Level::Linearizable);
        assert_eq!(plain, Some(format!(r"quorate outcome {ID} --key='it'\''s' --settle")));
        let put = ["./quorate", "--cluster", "db1:7400", "put", "it's", "v"];
        let full = asking(&put, Verb::Put, Some("carts"), Level::Linearizable);
        assert_eq!(
            full,
            Some(format!(r"./quorate outcome {ID} --key='it'\''s' --bucket carts --cluster db1:7400 --settle"))
        );
        let eventual = asking(&put, Verb::Put, Some("carts"), Level::Quorum);
        assert_eq!(
            eventual,
            Some(format!(r"./quorate outcome {ID} --key='it'\''s' --bucket carts --cluster db1:7400"))
        );
    }

    #[test]
    fn a_command_too_long_to_read_is_referred_to() {
        assert_eq!(again(&["quorate", "put", "k", &"x".repeat(2_000)]), format!("the same command with --op-id {ID}"));
    }
}

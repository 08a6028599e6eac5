//! The content of a write: what must be equal for a second write with the same idempotency key to be a repeat.
//!
//! The content is what the write stores. Checks, fencing tokens, expiry times and media types are left out, because a
//! true repeat may have read or computed them anew. Neither the spelling of a command matters, nor the order of the
//! entries that it puts, nor the spacing, the escapes or the order of fields in JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::Body;
use quorate_protocol::api::collection::{Command, Counter, End, Kind, score, score_text};
use quorate_protocol::client::idempotency;
use quorate_protocol::paxos::Function;
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::receipt::Content;
use quorate_protocol::transaction::votes::Update;
use serde_json::value::RawValue;

/// JSON below this depth counts by its bytes. Each level parses its text once more.
const DEPTH_MAX: usize = 32;

/// Returns the content of the update of one key.
pub(crate) fn of_update(update: &Update) -> Content {
    let value = update.body().map(Body::value).map(|value| value.map(canonical));
    let function = update.function().cloned().map(plain_function);
    idempotency::content([postcard::to_vec(&(value, function)).expect("an update can be encoded")])
}

/// Like [`of_update`], for an update that may come with a time to live. Only that tells `expire` from `persist`.
pub(crate) fn of_expiring(update: &Update, has_ttl: bool) -> Content {
    let expires = has_ttl && update.function() == Some(&Function::Expire(None));
    if expires { of_update(&Update::Modify(Function::Expire(Some(0)))) } else { of_update(update) }
}

fn plain_function(function: Function) -> Function {
    match function {
        Function::IncrementUntil(by, _) | Function::IncrementWithin(by, _) => Function::Increment(by),
        Function::AppendUntil(tail, _) => Function::Append(tail),
        Function::Log(LogChange::Push(entries)) => {
            Function::Log(LogChange::Push(entries.iter().map(canonical).collect()))
        }
        Function::Edit(commands) => match commands[..] {
            [Command::Add(Counter::Value, by)] => Function::Increment(by),
            _ => Function::Edit(commands.into_iter().map(plain_command).collect()),
        },
        function => function,
    }
}

fn plain_command(command: Command) -> Command {
    let mut command = without_spelling(command);
    match &mut command {
        Command::Put { kind, words, .. } => {
            let mut entries = Vec::from_iter(words.chunks(if *kind == Kind::Set { 1 } else { 2 }));
            entries.sort_by_key(|entry| &entry[0]);
            *words = entries.into_iter().flatten().map(canonical).collect();
        }
        Command::Remove { names, .. } => names.sort(),
        Command::Push(_, values) => values.iter_mut().for_each(|value| *value = canonical(value)),
        Command::Set(_, value) => *value = canonical(value),
        _ => {}
    }
    command
}

/// Takes out of a command what its sender has drawn at random, and gives each score one spelling.
pub(crate) fn without_spelling(mut command: Command) -> Command {
    match &mut command {
        Command::Pop { kind: Kind::Set, end, seed, .. } => (*end, *seed) = (End::Front, 0),
        Command::Pop { seed, .. } => *seed = 0,
        Command::Put { kind: Kind::SortedSet, words, .. } => {
            for text in words.iter_mut().skip(1).step_by(2) {
                *text = score(text).map(score_text).unwrap_or_default();
            }
        }
        _ => {}
    }
    command
}

/// Returns the one spelling of a JSON object or array, and any other value as it is.
fn canonical(value: &Bytes) -> Bytes {
    let is_nested = matches!(value.trim_ascii_start().first(), Some(b'{' | b'['));
    let json = is_nested.then(|| serde_json::from_slice::<&RawValue>(value).ok()).flatten();
    json.and_then(|json| spelt(json, DEPTH_MAX)).map_or_else(|| value.clone(), Bytes::from)
}

/// A number keeps its digits: as floats, two long numbers could be equal.
fn spelt(json: &RawValue, depth: usize) -> Option<String> {
    let text = json.get();
    Some(match text.as_bytes().first()? {
        b'{' if depth > 0 => {
            let field = |(name, value)| Some(format!("{}:{}", quoted(name), spelt(value, depth - 1)?));
            let fields = serde_json::from_str::<BTreeMap<String, &RawValue>>(text).ok()?;
            format!("{{{}}}", fields.into_iter().map(field).collect::<Option<Vec<_>>>()?.join(","))
        }
        b'[' if depth > 0 => {
            let items = serde_json::from_str::<Vec<&RawValue>>(text).ok()?;
            format!("[{}]", items.into_iter().map(|item| spelt(item, depth - 1)).collect::<Option<Vec<_>>>()?.join(","))
        }
        b'"' => quoted(serde_json::from_str(text).ok()?),
        _ => text.to_owned(),
    })
}

fn quoted(text: String) -> String {
    serde_json::Value::String(text).to_string()
}

#[cfg(test)]
mod tests {
    use quorate_protocol::api::collection::Only;

    use super::*;

    fn put(value: &str) -> Content {
        of_update(&Update::Write(Body::Value(value.to_owned().into())))
    }

    #[test]
    fn json_is_the_same_content_in_any_order_spacing_and_escapes() {
        let first = put(r#"{"id":7,"to":{"city":"Köln","zip":[5,0]}}"#);
        assert_eq!(first, put(" {\"to\": {\"zip\": [5, 0], \"city\": \"K\\u00f6ln\"},\n \"id\": 7}\n"));
        assert_ne!(first, put(r#"{"id":7,"to":{"city":"Köln","zip":[0,5]}}"#));
        assert_ne!(put("[90071992547409930000001]"), put("[90071992547409930000002]"));
        assert_ne!(put(r#"["a b"]"#), put(r#"["ab"]"#));
        assert_ne!(put("{no json}"), put("{no  json}"));
        assert_ne!(put(""), of_update(&Update::Write(Body::Tombstone)));
    }

    #[test]
    fn json_of_any_depth_has_a_content() {
        let nested = |inner| ["[".repeat(10_000), inner, "]".repeat(10_000)].concat();
        assert_ne!(put(&nested("1".to_owned())), put(&nested("2".to_owned())));
    }

    #[test]
    fn the_entries_of_a_command_are_the_same_content_in_any_order() {
        let edit = |command| of_update(&Update::Modify(Function::Edit(vec![command])));
        let fields = |words: [&'static str; 4]| {
            let words = words.map(Bytes::from).to_vec();
            edit(Command::Put { kind: Kind::Hash, words, only: Only::default(), counts_changed: false })
        };
        assert_eq!(fields(["a", "1", "b", "2"]), fields(["b", "2", "a", "1"]));
        assert_ne!(fields(["a", "1", "b", "2"]), fields(["a", "2", "b", "1"]));
        assert_eq!(edit(Command::Add(Counter::Value, 5)), of_update(&Update::Modify(Function::Increment(5))));
    }
}

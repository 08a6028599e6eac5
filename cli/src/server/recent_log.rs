//! The recent log lines that a node keeps for a support bundle, without any key, value or secret.
//!
//! A field with text is kept only if it is listed here. So a new field leaks nothing.

use std::fmt::{self, Write};
use std::time::SystemTime;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The fields whose text is made of names of nodes and buckets, addresses, paths, sizes and fixed words.
const HARMLESS: [&str; 28] = [
    "message",
    "address",
    "advice",
    "at",
    "block_cache",
    "bucket",
    "bug",
    "caller",
    "changed",
    "database",
    "directory",
    "disk",
    "door",
    "epoch",
    "member",
    "members",
    "memory",
    "node",
    "partition",
    "path",
    "peer",
    "protocol",
    "refusal",
    "trouble",
    "version",
    "warning",
    "why",
    "write_buffer",
];

/// Passes each line of level `info` or above to [`quorate_server::log::remember`].
pub(super) struct RecentLog;

impl<S: Subscriber> Layer<S> for RecentLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        line_of(event).into_iter().for_each(quorate_server::log::remember);
    }
}

fn line_of(event: &Event<'_>) -> Option<String> {
    let (level, target) = (*event.metadata().level(), event.metadata().target());
    if level > Level::INFO || !target.starts_with("quorate") {
        return None;
    }
    let text = format!("{} {level} {target}:", humantime::format_rfc3339_micros(SystemTime::now()));
    let mut line = Line { text, is_of_peer: event.fields().any(|field| field.name() == "peer") };
    event.record(&mut line);
    Some(line.text + "\n")
}

struct Line {
    text: String,
    is_of_peer: bool,
}

impl Line {
    fn add(&mut self, field: &Field, value: impl fmt::Display) {
        let _a_string_takes_all = match field.name() {
            "message" => write!(self.text, " {value}"),
            name => write!(self.text, " {name}={value}"),
        };
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        // The storage engine names a key as "key", and the store names a damaged one as "record". A URL may have a
        // secret in its query.
        let is_harmless = match field.name() {
            "error" => !["key", "record", "://"].iter().any(|it| text.to_lowercase().contains(it)),
            "file" => !text.contains("record"),
            // The reason for refusing a client names the client's key.
            "reason" => self.is_of_peer,
            name => HARMLESS.contains(&name),
        };
        self.add(field, if is_harmless { &text } else { "(left out)" });
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::prelude::*;

    use super::*;

    #[test]
    fn only_listed_fields_and_numbers_are_kept() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(RecentLog), || {
            tracing::error!(key = "cart:7", error = "Corruption: key 'cart:7'", peer = %"n2", n = 3, "it is bad");
            tracing::warn!(error = %"No space left on device", file = "record cart:7", "it is full");
            tracing::warn!(reason = "bo lacks the right write:default/cart:7", "request denied");
            tracing::debug!("cart:7");
        });
        let log = quorate_server::log::recent().concat();
        assert!(log.contains("it is bad key=(left out) error=(left out) peer=n2 n=3\n"), "{log}");
        assert!(log.contains("it is full error=No space left on device") && !log.contains("cart"), "{log}");
    }
}

//! Request validation: the checks that do not depend on what a key holds.
//!
//! A client checks before it sends, so that its caller need not wait for the refusal. A node checks again, because it
//! trusts no client. Both give the same reason.

use std::collections::BTreeSet;
use std::iter::once;

use bytes::Bytes;

use crate::api::collection::{Collection, Command, Kind, Outline};
use crate::api::failure::{Excess, Reason, Sized};
use crate::ids::OpId;
use crate::limits::{
    BULK_KEYS_MAX, BULK_NAMES_BYTES_MAX, COLLECTION_BYTES_MAX, COMMAND_ENTRIES_MAX, COMMANDS_MAX, KEY_BYTES_MAX,
    OPERATION_ENTRIES_MAX, TRANSACTION_KEYS_MAX, TRANSACTION_NAMES_BYTES_MAX, TRANSACTION_VALUES_BYTES_MAX,
    TRANSACTION_WORDS_MAX, TTL_MS_MAX, VALUE_BYTES_MAX,
};
use crate::paxos::Function;
use crate::paxos::operation::ISSUED_AHEAD_MS_MAX;
use crate::paxos::state::Inapplicable;
use crate::quorum::level::Level;
use crate::replica::Refusal;
use crate::replica::record::WriteMode;
use crate::transaction::log;
use crate::transaction::log::LogChange;
use crate::transaction::votes::{KeyName, Part, Update};
use crate::version::siblings::Body;

/// Refuses a key that is empty or too long.
///
/// # Errors
/// The key is empty or too long. The reason says which.
pub fn check_key(key: &[u8]) -> Result<(), Reason> {
    if key.is_empty() {
        return Err(Reason::InvalidKey { bytes_max: KEY_BYTES_MAX as u32 });
    }
    check_length(Sized::Key, key.len())
}

/// Refuses a key, a prefix or a value of too many bytes.
///
/// # Errors
/// The length is over the limit. The reason says how many bytes are allowed.
pub fn check_length(what: Sized, bytes: usize) -> Result<(), Reason> {
    let bytes_max = if what == Sized::Value { VALUE_BYTES_MAX } else { KEY_BYTES_MAX };
    if bytes > bytes_max {
        return Err(Reason::TooLarge { what, bytes: bytes as u64, bytes_max: bytes_max as u64 });
    }
    Ok(())
}

/// Refuses a time to live that is zero or too long.
///
/// # Errors
/// The time to live is zero or too long. The reason gives the longest allowed.
pub fn check_ttl(ms: u64) -> Result<u64, Reason> {
    if (1..=TTL_MS_MAX).contains(&ms) { Ok(ms) } else { Err(Reason::InvalidTtl { ms_max: TTL_MS_MAX }) }
}

/// Refuses a put or delete that its level or its bucket's write mode does not allow.
///
/// # Errors
/// The write has a context at `linearizable`, or has a weaker level in a bucket that takes only linearizable writes.
pub fn check_write(level: Level, is_blind: bool, mode: WriteMode, bucket: &str) -> Result<(), Reason> {
    match (level, mode) {
        (Level::Linearizable, _) if !is_blind => Err(Reason::ContextAtLinearizable),
        (Level::Linearizable, _) | (_, WriteMode::Mixed) => Ok(()),
        (_, WriteMode::LinOnly) => Err(Reason::LinOnlyBucket { bucket: bucket.to_owned() }),
    }
}

/// Refuses a transaction that is beyond a limit.
///
/// # Errors
/// The transaction exceeds a limit. The reason names the limit.
pub fn check_transaction(keys: &[KeyName], parts: &[Part]) -> Result<(), Reason> {
    let names: usize = keys.iter().map(|name| name.key.len()).sum();
    let values: usize = parts.iter().flat_map(Part::values).map(Bytes::len).sum();
    if !(1..=TRANSACTION_KEYS_MAX).contains(&keys.len()) || names > TRANSACTION_NAMES_BYTES_MAX {
        return Err(Reason::Excess(Excess::Keys));
    }
    let words = parts.iter().flat_map(Part::values).count();
    let each_fits = parts.iter().all(|part| fit_one_value(once(part)));
    if values > TRANSACTION_VALUES_BYTES_MAX || words > TRANSACTION_WORDS_MAX || !each_fits {
        return Err(Reason::Excess(Excess::Values));
    }
    check_parts(keys, parts, usize::MAX)
}

/// Validates the keys and parts of a [bulk transaction](crate::transaction::bulk). The gateway bounds the transaction's
/// values.
///
/// # Errors
/// The transaction exceeds a limit. The reason names the limit.
pub fn check_bulk(keys: &[KeyName], parts: &[Part]) -> Result<(), Reason> {
    let names: usize = keys.iter().map(|name| name.key.len()).sum();
    if !(1..=BULK_KEYS_MAX).contains(&keys.len()) || names > BULK_NAMES_BYTES_MAX {
        return Err(Reason::Excess(Excess::Keys));
    }
    parts.iter().flat_map(Part::values).try_for_each(|value| check_length(Sized::Value, value.len()))?;
    check_parts(keys, parts, 1)
}

/// Validates each key and part of a transaction. Every group of `together` commands must fit into one operation.
fn check_parts(keys: &[KeyName], parts: &[Part], together: usize) -> Result<(), Reason> {
    let mut seen = BTreeSet::new();
    for (name, part) in keys.iter().zip(parts) {
        check_key(&name.key)?;
        if !seen.insert(name) {
            return Err(Reason::Excess(Excess::KeyTwice));
        }
        match part.update.as_ref().and_then(Update::function) {
            Some(Function::Edit(commands)) => commands.chunks(together).try_for_each(check_commands)?,
            Some(function) => check_function(&name.key, function)?,
            None => part.update.as_ref().and_then(Update::body).map_or(Ok(()), check_body)?,
        }
    }
    Ok(())
}

/// Whether the values of these parts together are no larger than the largest value. An entry of that size still needs a
/// name, so commands get extra bytes for names.
pub(super) fn fit_one_value<'a>(parts: impl Iterator<Item = &'a Part> + Clone) -> bool {
    let edited: usize = parts.clone().flat_map(Part::commands).flat_map(Command::values).map(Bytes::len).sum();
    parts.flat_map(Part::values).map(Bytes::len).sum::<usize>() <= VALUE_BYTES_MAX + edited.min(KEY_BYTES_MAX)
}

/// Refuses a transaction id that is far ahead of the clock. A single key allows later ids if the key's horizon is
/// ahead. But a transaction would carry that horizon to its other keys, and could advance the horizon without the right
/// to write.
///
/// # Errors
/// [`Reason::OpIdTooNew`] if the id's issue time is too far ahead of `now_ms`.
pub fn check_issued(id: &OpId, now_ms: u64) -> Result<(), Reason> {
    if id.issued_ms > now_ms.saturating_add(ISSUED_AHEAD_MS_MAX) { Err(Reason::OpIdTooNew) } else { Ok(()) }
}

/// Refuses a function that no client may ask for.
///
/// # Errors
/// The function exceeds a limit of logs, or only nodes may ask for the function.
pub fn check_function(key: &[u8], function: &Function) -> Result<(), Reason> {
    let is_allowed = |entries: &[Bytes]| {
        (1..=log::PUSH_MAX).contains(&entries.len()) && entries.iter().all(|entry| entry.len() <= log::ENTRY_BYTES_MAX)
    };
    match function {
        Function::Log(_) if key.len() > log::NAME_BYTES_MAX => Err(Reason::Excess(Excess::LogName)),
        Function::Log(LogChange::Push(entries)) if !is_allowed(entries) => Err(Reason::Excess(Excess::Entries)),
        Function::Log(LogChange::Tidied { .. }) => Err(Reason::Refused { refusal: Refusal::Malformed }),
        Function::Edit(commands) => check_commands(commands),
        _ => Ok(()),
    }
}

/// Refuses the commands of one operation.
///
/// # Errors
/// The commands exceed a limit, or make no sense.
pub fn check_commands(commands: &[Command]) -> Result<(), Reason> {
    let entries = || commands.iter().map(Command::entries);
    if commands.len() > COMMANDS_MAX
        || entries().any(|entries| entries > COMMAND_ENTRIES_MAX)
        || entries().sum::<usize>() > OPERATION_ENTRIES_MAX
    {
        return Err(Reason::Excess(Excess::CommandEntries));
    }
    // A value of the largest size still needs a name.
    if commands.iter().flat_map(Command::values).map(Bytes::len).sum::<usize>() > COLLECTION_BYTES_MAX + KEY_BYTES_MAX {
        return Err(Reason::Inapplicable { why: Inapplicable::CollectionFull });
    }
    if commands.iter().all(Command::is_well_formed) { Ok(()) } else { Err(Reason::NoCollection) }
}

/// Validates a value whose media type says that the value is a collection.
///
/// # Errors
/// The value is not a valid collection, or is too large.
pub fn check_body(body: &Body) -> Result<(), Reason> {
    if Outline::is(body.media_type()) {
        return Err(Reason::NoCollection);
    }
    if Kind::of(body.media_type()).is_none() {
        return Ok(());
    }
    check_length(Sized::Value, body.value().map_or(0, Bytes::len))?;
    let is_too_large = Collection::of(body).ok_or(Reason::NoCollection)?.bytes() > COLLECTION_BYTES_MAX;
    if is_too_large { Err(Reason::Inapplicable { why: Inapplicable::CollectionFull }) } else { Ok(()) }
}

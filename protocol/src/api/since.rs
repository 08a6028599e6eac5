//! Version gates: the requests that nodes of an earlier protocol can neither decode nor apply.
//!
//! A client checks the version of its connection before it sends. A node checks the cluster version before it asks any
//! replica. Both refuse with the reason that an old node would give for the request.

use crate::ProtocolVersion;
use crate::api::collection::{Command, Kind};
use crate::api::failure::{Excess, Reason};
use crate::api::validate::fit_one_value;
use crate::limits::{V18_TRANSACTION_KEYS_MAX, V18_TRANSACTION_NAMES_BYTES_MAX};
use crate::paxos::{Change, Expect, Function};
use crate::replica::Refusal;
use crate::transaction::votes::{KeyName, Part, Update};

/// The refusal of a request that an earlier version has no form for.
pub const TOO_OLD: Reason = Reason::Refused { refusal: Refusal::Malformed };

/// Refuses a change of one key that needs a later version.
///
/// # Errors
/// The version is too old for a change that removes from a list, or that is a function with an expiry.
pub fn check_change(version: ProtocolVersion, change: &Change) -> Result<(), Reason> {
    if matches!(change.without_fence(), Change::Modify(function) if !knows(version, function)) {
        return Err(TOO_OLD);
    }
    if let Change::Cas { expect, .. } = change.without_fence() {
        check_expect(version, expect)?;
    }
    check_commands(version, change.commands())
}

/// Refuses a time to live for a transaction's update, if a node of this version would ignore it.
///
/// # Errors
/// The update is a function.
pub fn check_ttl(version: ProtocolVersion, part: &Part, ttl_ms: Option<u64>) -> Result<(), Reason> {
    let is_function = part.update.as_ref().and_then(Update::function).is_some();
    if !version.has_fences_and_expiring_functions() && ttl_ms.is_some() && is_function { Err(TOO_OLD) } else { Ok(()) }
}

fn check_expect(version: ProtocolVersion, expect: &Expect) -> Result<(), Reason> {
    if matches!(expect, Expect::Unapplied { .. }) && !version.has_receipts() { Err(TOO_OLD) } else { Ok(()) }
}

fn knows(version: ProtocolVersion, function: &Function) -> bool {
    match function {
        Function::IncrementUntil(..) | Function::AppendUntil(..) => version.has_fences_and_expiring_functions(),
        Function::IncrementWithin(..) => version.has_receipts(),
        _ => true,
    }
}

/// Refuses a transaction that needs a later version.
///
/// # Errors
/// The transaction needs a feature or a size that `version` does not allow.
pub fn check_transaction<'a>(
    version: ProtocolVersion,
    keys: impl ExactSizeIterator<Item = &'a KeyName>,
    mut parts: impl Iterator<Item = &'a Part> + Clone,
) -> Result<(), Reason> {
    let is_new = |update: &Update| {
        (matches!(update, Update::Fenced { .. }) && !version.has_fences_and_expiring_functions())
            || update.function().is_some_and(|function| !knows(version, function))
    };
    if parts.clone().filter_map(|part| part.update.as_ref()).any(is_new) {
        return Err(TOO_OLD);
    }
    if !version.has_plain_values() && parts.clone().any(|part| matches!(part.update, Some(Update::Blind(_)))) {
        return Err(TOO_OLD);
    }
    parts.clone().filter_map(|part| part.expect.as_ref()).try_for_each(|expect| check_expect(version, expect))?;
    if version.has_large_transactions() {
        return Ok(());
    }
    let (count, names) = (keys.len(), keys.map(|name| name.key.len()).sum::<usize>());
    if count > V18_TRANSACTION_KEYS_MAX || names > V18_TRANSACTION_NAMES_BYTES_MAX {
        return Err(Reason::Excess(Excess::Keys));
    }
    if !fit_one_value(parts.clone()) {
        return Err(Reason::Excess(Excess::Values));
    }
    parts.try_for_each(|part| check_commands(version, part.commands()))
}

/// Refuses commands that need a later version.
///
/// # Errors
/// A command removes from a list, and `version` is below 19.
pub fn check_commands(version: ProtocolVersion, commands: &[Command]) -> Result<(), Reason> {
    let is_new = |command: &Command| matches!(command, Command::Remove { kind: Kind::List, .. });
    if !version.has_pages() && commands.iter().any(is_new) { Err(Reason::NoCollection) } else { Ok(()) }
}

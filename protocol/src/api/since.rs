//! Version gates: the requests that nodes of protocol 18 can neither decode nor apply.
//!
//! A client checks the version of its connection before it sends. A node checks the cluster version before it asks any
//! replica. Both give the reason that an old node has for such a request.

use crate::ProtocolVersion;
use crate::api::collection::{Command, Kind};
use crate::api::failure::{Excess, Reason};
use crate::api::validate::fit_one_value;
use crate::limits::{V18_TRANSACTION_KEYS_MAX, V18_TRANSACTION_NAMES_BYTES_MAX};
use crate::transaction::votes::{KeyName, Part};

/// Refuses a transaction that needs a later version.
///
/// # Errors
/// It says what needs it.
pub fn check_transaction<'a>(
    version: ProtocolVersion,
    keys: impl ExactSizeIterator<Item = &'a KeyName>,
    mut parts: impl Iterator<Item = &'a Part> + Clone,
) -> Result<(), Reason> {
    if version >= ProtocolVersion::V19 {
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
/// One removes from a list.
pub fn check_commands(version: ProtocolVersion, commands: &[Command]) -> Result<(), Reason> {
    let is_new = |command: &Command| matches!(command, Command::Remove { kind: Kind::List, .. });
    if version < ProtocolVersion::V19 && commands.iter().any(is_new) { Err(Reason::NoCollection) } else { Ok(()) }
}

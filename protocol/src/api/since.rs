//! Version gates for requests: refuses the requests that nodes of the previous release can neither decode nor apply, as
//! during a rolling upgrade.
//!
//! A client checks the version of its connection before it sends. A node checks the cluster version before it asks any
//! replica. Both refuse with the reason that an old node would give for the request.

use crate::ProtocolVersion;
use crate::api::failure::Reason;
use crate::paxos::state::{Change, Expect, Function};
use crate::replica::Refusal;
use crate::transaction::votes::{Part, Update};

/// The refusal of a request that an earlier version has no form for.
pub const TOO_OLD: Reason = Reason::Refused { refusal: Refusal::Malformed };

/// Refuses a change of one key that needs a later version.
///
/// # Errors
/// [`TOO_OLD`].
pub fn check_change(version: ProtocolVersion, change: &Change) -> Result<(), Reason> {
    let is_known = match change.without_fence() {
        Change::Modify(function) => knows_function(version, function),
        Change::Cas { expect, .. } => knows_expect(version, expect),
        _ => true,
    };
    is_known.then_some(()).ok_or(TOO_OLD)
}

/// Refuses a transaction that needs a later version.
///
/// # Errors
/// [`TOO_OLD`].
pub fn check_transaction<'a>(
    version: ProtocolVersion,
    mut parts: impl Iterator<Item = &'a Part>,
) -> Result<(), Reason> {
    let knows_update = |update: &Update| {
        (version.has_plain_values() || !matches!(update, Update::Blind(_)))
            && update.function().is_none_or(|function| knows_function(version, function))
    };
    let is_known = |part: &Part| {
        part.update.as_ref().is_none_or(knows_update) && part.expect.as_ref().is_none_or(|it| knows_expect(version, it))
    };
    parts.all(is_known).then_some(()).ok_or(TOO_OLD)
}

fn knows_expect(version: ProtocolVersion, expect: &Expect) -> bool {
    version.has_receipts() || !matches!(expect, Expect::Unapplied { .. })
}

fn knows_function(version: ProtocolVersion, function: &Function) -> bool {
    version.has_receipts() || !matches!(function, Function::IncrementWithin(..))
}

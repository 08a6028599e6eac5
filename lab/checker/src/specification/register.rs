//! The sequential specification of a register: a key holds one value or none, and takes reads, writes, deletes and cas.

use crate::history::ValueId;
use crate::search::Specification;

/// A value, or `None` for absence.
pub type Held = Option<ValueId>;

/// An operation on a register, with its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum RegisterOperation {
    /// A read that returned this value. A failed cas that says what it observed is such a read.
    Read(Held),
    /// Put this; absence is a delete.
    Write(Held),
    /// A cas that replaced `expect` by `value`.
    Cas { expect: Held, value: Held },
    /// A failed cas that found something other than this value, and does not say what.
    Other(Held),
}

/// The specification; every key begins absent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Register;

impl Specification for Register {
    type State = Held;
    type Operation = RegisterOperation;
    type Trait = Held;

    fn initial(&self) -> Held {
        None
    }

    fn apply(&self, state: &Held, operation: &RegisterOperation) -> Option<Held> {
        match *operation {
            RegisterOperation::Read(seen) => (*state == seen).then_some(*state),
            RegisterOperation::Write(value) => Some(value),
            RegisterOperation::Cas { expect, value } => (*state == expect).then_some(value),
            RegisterOperation::Other(not) => (*state != not).then_some(*state),
        }
    }

    fn observes(&self, operation: &RegisterOperation) -> bool {
        matches!(operation, RegisterOperation::Read(_) | RegisterOperation::Other(_))
    }

    fn need(&self, operation: &RegisterOperation) -> Option<Held> {
        match *operation {
            RegisterOperation::Read(seen) | RegisterOperation::Cas { expect: seen, .. } => Some(seen),
            RegisterOperation::Write(_) | RegisterOperation::Other(_) => None,
        }
    }

    fn provides(&self, operation: &RegisterOperation) -> Option<Held> {
        match *operation {
            RegisterOperation::Write(value) | RegisterOperation::Cas { value, .. } => Some(value),
            RegisterOperation::Read(_) | RegisterOperation::Other(_) => None,
        }
    }

    fn has(&self, state: &Held) -> Option<Held> {
        Some(*state)
    }

    /// Returns whether `other` depends on the write `missing`. A write that no operation sees goes unnoticed, except by
    /// an operation that only says which value was *not* there: without the write, an older value stays, and may be
    /// just that value.
    fn notices(&self, other: &RegisterOperation, missing: &RegisterOperation) -> bool {
        let (RegisterOperation::Write(written) | RegisterOperation::Cas { value: written, .. }) = *missing else {
            return false;
        };
        match *other {
            RegisterOperation::Read(seen) | RegisterOperation::Cas { expect: seen, .. } => seen == written,
            RegisterOperation::Write(_) => false,
            RegisterOperation::Other(not) => written != not,
        }
    }
}

//! The sequential specification of a multi-value register: a key that takes both linearizable and eventual writes, and
//! so may have siblings.
//!
//! The state is the set of live values. An operation of the linearizable level treats the set as a register: a put
//! replaces the whole set, and a cas compares the whole set. An eventual put replaces the values that its context
//! covered and leaves the others as siblings.
//!
//! A value that a context covered was there before: a replaced value is never put, and never comes back, afterwards.
//! The exception is a value that was put more than once: a retried write may come back.
//!
//! A blind write that reads before each attempt may cover other values each time, and a history lists only their union.
//! Those values are *uncertain* until another write replaces them: they may show or not. [`crate::replacement`] checks
//! them.
//!
//! Of the live values of blind puts a store may show only one.
//!
//! Real time orders everything, except two eventual writes: neither coordinator need have heard of the other. And an
//! eventual write that was not acknowledged by a strict quorum has no end: nobody knows when, or whether, it arrives.

use std::collections::BTreeSet;

use crate::history::{Seen, ValueId};
use crate::search::Specification;

/// An operation on a multi-value register, with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum MultiValueOperation {
    /// A read that returned all live values.
    Read(Seen),
    /// Replaced everything; `None` is a delete.
    Put(Option<ValueId>),
    /// A cas that replaced exactly `expect`.
    Cas { expect: Seen, value: ValueId },
    /// A failed cas that found something other than exactly these values, and does not say what.
    Other(Seen),
    /// An eventual put that replaced the values that its context `covered` (ascending). A `value` of `None` is a
    /// delete. `repeated` says that the put is one of several attempts.
    EventualPut { value: Option<ValueId>, covered: Box<[ValueId]>, repeated: bool },
    /// One of several attempts of a put, which replaced any part of `covered` (ascending). A `value` of `None` is a
    /// delete.
    UncertainPut { value: Option<ValueId>, covered: Box<[ValueId]> },
}

/// The state of a multi-value register: the live values, and the values that were covered before they were put.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Siblings {
    /// The live values, ascending.
    live: Vec<ValueId>,
    /// The values that contexts have named but that were not put so far, and so may never be put. Ascending.
    gone: Vec<ValueId>,
    /// The live values that may have been replaced. Ascending.
    uncertain: Vec<ValueId>,
}

impl Siblings {
    fn replaced_by(&self, value: Option<ValueId>) -> Option<Self> {
        let live: Vec<ValueId> = value.into_iter().collect();
        self.may_put(value).then(|| Self { live, gone: self.gone.clone(), uncertain: Vec::new() })
    }

    fn joined_by(&self, value: Option<ValueId>, covered: &[ValueId]) -> Self {
        let mut after = self.clone();
        after.live.retain(|live| covered.binary_search(live).is_err());
        after.live.extend(value);
        after.uncertain.retain(|it| covered.binary_search(it).is_err() && Some(*it) != value);
        let absent = covered.iter().copied().filter(|value| self.live.binary_search(value).is_err());
        after.gone.extend(absent);
        for values in [&mut after.live, &mut after.gone] {
            values.sort_unstable();
            values.dedup();
        }
        after
    }

    fn perhaps_replaced_by(&self, value: Option<ValueId>, covered: &[ValueId]) -> Self {
        let is_uncertain = |live: &ValueId| self.uncertain.contains(live) || covered.binary_search(live).is_ok();
        Self { uncertain: self.live.iter().copied().filter(is_uncertain).collect(), ..self.clone() }
            .joined_by(value, &[])
    }

    fn may_show(&self, seen: &Seen, blind: &BTreeSet<ValueId>) -> bool {
        let shows_blind = seen.values().iter().any(|value| blind.contains(value));
        let may_lack = |live: &ValueId| self.uncertain.contains(live) || (shows_blind && blind.contains(live));
        self.live.iter().filter(|live| !may_lack(live) || seen.values().contains(live)).eq(seen.values())
    }

    fn may_put(&self, value: Option<ValueId>) -> bool {
        value.is_none_or(|value| self.gone.binary_search(&value).is_err())
    }
}

/// The specification; every key begins with nothing.
#[derive(Clone, Debug, Default)]
pub struct MultiValue {
    /// The values that were put without a context or a condition.
    pub blind: BTreeSet<ValueId>,
}

impl Specification for MultiValue {
    type State = Siblings;
    type Operation = MultiValueOperation;
    /// This specification names no trait, because a live value stays live beside others.
    type Trait = ();

    fn initial(&self) -> Siblings {
        Siblings::default()
    }

    fn apply(&self, state: &Siblings, operation: &MultiValueOperation) -> Option<Siblings> {
        match operation {
            MultiValueOperation::Read(seen) => state.may_show(seen, &self.blind).then(|| state.clone()),
            MultiValueOperation::Put(value) => state.replaced_by(*value),
            MultiValueOperation::Cas { expect, value } if state.may_show(expect, &self.blind) => {
                state.replaced_by(Some(*value))
            }
            MultiValueOperation::Cas { .. } => None,
            MultiValueOperation::Other(not) => {
                (state.live != not.values() || !state.uncertain.is_empty()).then(|| state.clone())
            }
            MultiValueOperation::UncertainPut { value, covered } => Some(state.perhaps_replaced_by(*value, covered)),
            MultiValueOperation::EventualPut { value, covered, repeated } => {
                (*repeated || state.may_put(*value)).then(|| state.joined_by(*value, covered))
            }
        }
    }

    fn observes(&self, operation: &MultiValueOperation) -> bool {
        matches!(operation, MultiValueOperation::Read(_) | MultiValueOperation::Other(_))
    }

    /// Puts whose values no operation names are noticed only by an operation that says what was *not* there. In an
    /// order of all operations, some such value is live from the first of those puts until a linearizable put replaces
    /// everything, so no operation observes the key in between.
    fn notices(&self, other: &MultiValueOperation, missing: &MultiValueOperation) -> bool {
        let put = match missing {
            MultiValueOperation::Read(_) | MultiValueOperation::Other(_) => return false,
            MultiValueOperation::Put(value)
            | MultiValueOperation::EventualPut { value, .. }
            | MultiValueOperation::UncertainPut { value, .. } => *value,
            MultiValueOperation::Cas { value, .. } => Some(*value),
        };
        let Some(put) = put else { return true };
        match other {
            MultiValueOperation::Read(seen) | MultiValueOperation::Cas { expect: seen, .. } => {
                seen.values().contains(&put)
            }
            MultiValueOperation::EventualPut { covered, .. } | MultiValueOperation::UncertainPut { covered, .. } => {
                covered.contains(&put)
            }
            MultiValueOperation::Put(_) => false,
            MultiValueOperation::Other(_) => true,
        }
    }
}

//! The results of the linearizability check: a verdict for every key, and for every violation the few operations that
//! prove it.
//!
//! [`check`] takes a history and answers with a [`Report`]. Keys are independent of one another: a history is
//! linearizable if every key's part of it is.
//!
//! - A key is judged as a register, exactly. What that leaves open, the search decides
//!   ([`crate::search`]), within [`Limits`].
//! - A read that shows siblings is no read of a register, so its key is not linearizable.
//! - With [`Scope::Promises`], a key with eventual writes is judged as a multi-value register, by search. A write is
//!   eventual if its level is below `linearizable`, or if it has none but says what it covered. An eventual write that
//!   does not say what it covered leaves the key undecided.
//! - [`Undecided`] is never a pass: [`Report::overall`] says so, and so must whoever shows it.
//!
//! A report holds positions and numbers. [`Report::explain`] adds the history's texts: in words and drawings
//! (`Display`), or as data (`Serialize`).

mod decide;
mod explain;
mod words;

use crate::history::KeyId;

pub use self::decide::{check, check_promises, check_with};
pub use self::explain::Explained;

/// How much is tried, for a key that needs the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most configurations visited before a key is undecided, on top of one for each of the key's operations. Each
    /// configuration takes about 150 bytes while its key is searched, more with many operations in flight at once.
    pub states: u64,
    /// Configurations visited on top to find few operations that prove a violation. Less only makes the proof longer.
    pub evidence_states: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { states: 1_000_000, evidence_states: 200_000 }
    }
}

/// Selects the operations that are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All operations, as if each had promised linearizability. This shows what a level does *not* give.
    Everything,
    /// Only the operations that promised linearizability. Keys without such operations are left out, and so are reads
    /// below `linearizable`. A key with writes below `linearizable` is a multi-value register, whether siblings were
    /// seen or not.
    Promises,
}

/// The method by which a key was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// The key was decided exactly, by clusters and zones.
    Exact,
    /// The key was searched as a register.
    RegisterSearch,
    /// The key was searched as a multi-value register.
    MultiValueSearch,
}

/// The linearizability verdict for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Some order explains every answer.
    Linearizable,
    /// No order explains every answer.
    Violation(Box<Violation>),
    /// The check could not decide. This is not a pass.
    Undecided(Undecided),
}

/// Why a key is undecided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Undecided {
    /// The search visited as many configurations as [`Limits::states`] allows.
    StatesExhausted,
    /// `keep_going` returned false.
    Stopped,
    /// An eventual write does not say which values it covered.
    CoversUnknown { write: usize },
    /// A context covered a value that several operations wrote, so it is unknown which of those writes was covered.
    CoversAmbiguous { write: usize },
}

/// Why a key is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key whose operations are not linearizable.
    pub key: KeyId,
    /// The rule that was broken, and the operations that broke it.
    pub rule: Rule,
    /// The puts that ended before an operation observed an absence, and so prove that it was not the initial absence.
    /// Listed only where the rule's own operations do not show that.
    pub since: Vec<usize>,
}

impl Violation {
    /// Returns the operations that prove the violation, as positions in the history, ascending. Not all need have taken
    /// effect for certain: an unknown write takes part because some operation observed its value.
    pub fn operations(&self) -> Vec<usize> {
        let mut all = self.rule.operations();
        all.extend(&self.since);
        all.sort_unstable();
        all.dedup();
        all
    }
}

/// The rule that was broken, and by whom. Operations are positions in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Rule {
    /// An operation found a value that no operation wrote.
    NeverWritten { seen_by: usize },
    /// An operation found a value whose write certainly did not take effect.
    WriteFailed { write: usize, seen_by: usize },
    /// An operation that observed a value ended before the value's write began.
    SeenBeforeWritten { write: usize, seen_by: usize },
    /// An operation found no value, although a value had been put and no delete can have come between.
    NothingThere { write: usize, seen_by: usize },
    /// Two cas replaced the same version, so one update is lost. `source` wrote that version; `None` is the initial
    /// absence.
    CasTwice { source: Option<usize>, first: usize, second: usize },
    /// The cas form a cycle: each needs the value that the one before put, and the first needs the value of the last.
    /// `seen_by` is a read that shows that the cas took effect, if their outcome is not known.
    CasRing { cas: Vec<usize>, seen_by: Option<usize> },
    /// A cas succeeded although it observed something other than it expected.
    CasAgainstObservation { cas: usize },
    /// A cas failed although it observed the value that it expected, and that value was written only once.
    CasFailedInVain { cas: usize },
    /// An operation found an older value after another operation had already found a value that was made from the older
    /// one by cas.
    Backwards { newer: usize, older: usize, links: Link },
    /// Two values (or chains of values linked by cas) each have to precede the other. Somebody met
    /// `stale` too late; `other` had to come before that, and after the begin of `stale`.
    TwoOrders { stale: Box<Order>, other: Box<Order> },
    /// The search found no order. If `least` is true, none of these operations can be left out. Otherwise `operations`
    /// are all operations up to where the search got stuck.
    NoOrder { operations: Vec<usize>, least: bool },
    /// A read showed the values of several writes.
    Siblings { writes: Vec<usize>, seen_by: usize },
}

/// A sequence of cas, each of which replaced the value that the one before put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The cas operations, in order.
    pub cas: Vec<usize>,
    /// The number of further cas operations that are left out, in the middle.
    pub left_out: usize,
}

/// Why a value has to precede another: an operation on the first value ended (`ended`) before an operation on the other
/// value began (the other's `began`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The first operation on the value to end; `None` is the beginning, before everything.
    pub ended: Option<usize>,
    /// The write of the value that `ended` found; `None` is the beginning.
    pub ended_put: Option<usize>,
    /// The last operation that began with the value.
    pub began: usize,
    /// The write of the value that `began` found; `None` is the beginning.
    pub began_put: Option<usize>,
    /// The cas that turned the one value into the other, if the two operations observed different values.
    pub links: Link,
}

impl Rule {
    /// Returns the rule's name, in words joined by hyphens. The name is stable, for reports.
    pub fn name(&self) -> &'static str {
        match self {
            Self::NeverWritten { .. } => "never-written",
            Self::WriteFailed { .. } => "write-failed",
            Self::SeenBeforeWritten { .. } => "seen-before-written",
            Self::NothingThere { .. } => "nothing-there",
            Self::CasTwice { .. } => "cas-twice",
            Self::CasRing { .. } => "cas-ring",
            Self::CasAgainstObservation { .. } => "cas-against-observation",
            Self::CasFailedInVain { .. } => "cas-failed-in-vain",
            Self::Backwards { .. } => "backwards",
            Self::TwoOrders { .. } => "two-orders",
            Self::NoOrder { .. } => "no-order",
            Self::Siblings { .. } => "siblings-shown",
        }
    }

    /// Returns the operations that the rule names, ascending.
    pub fn operations(&self) -> Vec<usize> {
        let mut all = match self {
            Self::NeverWritten { seen_by } => vec![*seen_by],
            Self::WriteFailed { write, seen_by }
            | Self::SeenBeforeWritten { write, seen_by }
            | Self::NothingThere { write, seen_by } => {
                vec![*write, *seen_by]
            }
            Self::CasTwice { source, first, second } => source.iter().chain([first, second]).copied().collect(),
            Self::CasRing { cas, seen_by } => cas.iter().chain(seen_by).copied().collect(),
            Self::CasAgainstObservation { cas } | Self::CasFailedInVain { cas } => vec![*cas],
            Self::Backwards { newer, older, links } => [newer, older].into_iter().chain(&links.cas).copied().collect(),
            Self::TwoOrders { stale, other } => stale.operations().chain(other.operations()).collect(),
            Self::NoOrder { operations, .. } => operations.clone(),
            Self::Siblings { writes, seen_by } => writes.iter().chain([seen_by]).copied().collect(),
        };
        all.sort_unstable();
        all.dedup();
        all
    }
}

impl Order {
    fn operations(&self) -> impl Iterator<Item = usize> {
        let ends = [self.ended, self.ended_put, Some(self.began), self.began_put];
        ends.into_iter().flatten().chain(self.links.cas.iter().copied())
    }
}

/// The result of the check for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVerdict {
    /// The key that this verdict is about.
    pub key: KeyId,
    /// The number of operations that were checked.
    pub operations: usize,
    /// The method by which the key was checked.
    pub method: Method,
    /// The verdict for the key.
    pub verdict: Verdict,
}

/// The result of the linearizability check for a whole history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Every key of the history that has operations, ascending.
    pub keys: Vec<KeyVerdict>,
}

/// A report in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overall {
    /// Every key is linearizable.
    Linearizable,
    /// At least one key is not linearizable.
    Violation,
    /// No key is known to have a violation, but at least one key is undecided.
    Undecided,
}

impl Report {
    /// Sums up the report in one word. A history without operations is linearizable: look at [`Report::operations`]
    /// too.
    pub fn overall(&self) -> Overall {
        if self.violations().next().is_some() {
            Overall::Violation
        } else if self.undecided().next().is_some() {
            Overall::Undecided
        } else {
            Overall::Linearizable
        }
    }

    /// Why keys are not linearizable, one for each.
    pub fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.keys.iter().filter_map(|key| match &key.verdict {
            Verdict::Violation(violation) => Some(&**violation),
            Verdict::Linearizable | Verdict::Undecided(_) => None,
        })
    }

    /// The keys of which nobody knows, each with the reason.
    pub fn undecided(&self) -> impl Iterator<Item = (KeyId, Undecided)> {
        self.keys.iter().filter_map(|key| match key.verdict {
            Verdict::Undecided(why) => Some((key.key, why)),
            Verdict::Linearizable | Verdict::Violation(_) => None,
        })
    }

    /// Returns the number of operations that were checked.
    pub fn operations(&self) -> usize {
        self.keys.iter().map(|key| key.operations).sum()
    }
}

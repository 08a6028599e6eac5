//! A history: the operations of a run and their results, on one clock.
//!
//! **Shape.** Names (keys, values, nodes, levels) are interned: an [`Operation`] holds small numbers, and [`Names`]
//! gives the text back. A million operations then take tens of megabytes, and comparing two values is comparing two
//! integers. Equal numbers of one kind mean equal names, within one history.
//!
//! **Time.** Every `call` and `end` is a nanosecond of the recorder's one monotonic clock. Two operations whose ends
//! touch (`a.end == b.call`) are concurrent: only `a.end < b.call` orders them.
//!
//! **Outcome.** `Ok`: the operation took effect. `Fail`: it certainly did not and never will. `Unknown`: it may have,
//! may yet, or never will; such an operation has no `end`. A failed cas that says what it observed is a successful read
//! of the observed values.

mod table;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::table::Table;

/// Nanoseconds on the recorder's clock.
pub type Nanos = u64;

/// A key, as its bucket and key (`bucket/key`, or the key alone in the default bucket).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyId(pub u32);

/// A value that was written or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ValueId(pub u32);

/// The id of a name that is neither a key nor a value: a node, a level, an operation id, a token, a dot or a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WordId(pub u32);

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Seen {
    /// No value.
    Absent,
    /// One value.
    One(ValueId),
    /// Siblings, two or more, ascending and distinct.
    Many(Box<[ValueId]>),
}

impl Seen {
    /// Builds a result from `values`, which may be in any order.
    pub fn of(mut values: Vec<ValueId>) -> Self {
        values.sort_unstable();
        values.dedup();
        match values.as_slice() {
            [] => Self::Absent,
            [one] => Self::One(*one),
            _ => Self::Many(values.into()),
        }
    }

    /// The values, ascending and distinct.
    pub fn values(&self) -> &[ValueId] {
        match self {
            Self::Absent => &[],
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }

    /// Returns the value that a register held; `None` is absence. The result says nothing of siblings: see
    /// [`Action::has_siblings`].
    pub fn held(&self) -> Option<ValueId> {
        self.values().first().copied()
    }
}

impl From<Option<ValueId>> for Seen {
    fn from(value: Option<ValueId>) -> Self {
        value.map_or(Self::Absent, Self::One)
    }
}

/// The action of an operation, with its arguments and result.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Action {
    /// A read that returned `seen`; `None` when it returned nothing (outcome `Fail` or `Unknown`).
    Read { seen: Option<Seen> },
    /// A write that put `value`.
    Write { value: ValueId },
    /// A delete that made the key absent.
    Delete,
    /// A compare-and-set that put `value` in place of all live values, if those were `expect`. `observed` is what the
    /// cas found, if it says so.
    Cas { expect: Seen, value: ValueId, observed: Option<Seen> },
}

impl Action {
    /// Returns the value that the action wrote, or would have written.
    pub fn written(&self) -> Option<ValueId> {
        match self {
            Self::Write { value } | Self::Cas { value, .. } => Some(*value),
            Self::Read { .. } | Self::Delete => None,
        }
    }

    /// Returns whether the operation expected or found siblings, which no register has.
    pub fn has_siblings(&self) -> bool {
        let is_many = |seen: &Seen| matches!(seen, Seen::Many(_));
        match self {
            Self::Read { seen } => seen.as_ref().is_some_and(is_many),
            Self::Cas { expect, observed, .. } => is_many(expect) || observed.as_ref().is_some_and(is_many),
            Self::Write { .. } | Self::Delete => false,
        }
    }

    /// Returns the kind of the action, without its values.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Read { .. } => Kind::Read,
            Self::Write { .. } => Kind::Write,
            Self::Delete => Kind::Delete,
            Self::Cas { .. } => Kind::Cas,
        }
    }
}

/// The kind of an operation's action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Read.
    Read,
    /// Write.
    Write,
    /// Delete.
    Delete,
    /// Compare-and-set.
    Cas,
}

/// Whether an operation took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The operation took effect.
    Ok,
    /// The operation did not take effect, and never will.
    Fail,
    /// The operation may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// The optional details that a history may give about an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Detail {
    /// The values that the context of this write covered, a blind one's effective context included; `None` when not
    /// said.
    pub covers: Option<Box<[ValueId]>>,
    /// The values shown by the answer whose context this write carried, ascending. Empty if the write was to replace
    /// nothing; `None` for a blind write, and when the history does not say.
    pub shown: Option<Box<[ValueId]>>,
    /// Whether this write was made with a context, so that it is not blind. `shown` implies a context.
    pub context: bool,
    /// The versions that this write became: several if more than one try was applied. Empty when not said.
    pub dots: Box<[WordId]>,
    /// Whether the client based this write on its last read of the key: a read-modify-write.
    pub update: bool,
    /// How often the operation was retried when an earlier attempt might have taken effect; `None` when the history
    /// does not say. Above 0 the operation may have taken effect twice.
    pub attempts: Option<u32>,
    /// The time at which the operation was due to begin, if its sender may have been late. This is at or before the
    /// call.
    pub due: Option<Nanos>,
    /// The client's name for the operation.
    pub op_id: Option<WordId>,
    /// The node that coordinated the operation.
    pub node: Option<WordId>,
    /// The replicas asked.
    pub asked: Box<[WordId]>,
    /// The replicas that were stale.
    pub stale: Box<[WordId]>,
    /// The version that resulted, or that was read.
    pub token: Option<WordId>,
    /// Whether a failed cas says nothing about the value: the cas was refused before the value was read (unavailable,
    /// overloaded), or it was by token and only the version had changed.
    pub refused: bool,
}

/// One operation of one process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The process that ran the operation. A process runs one operation at a time.
    pub process: u64,
    /// The key of the operation.
    pub key: KeyId,
    /// The action of the operation, with its arguments and result.
    pub action: Action,
    /// The time at which the operation was called.
    pub call: Nanos,
    /// The time at which the operation returned; `None` exactly when the outcome is unknown.
    pub end: Option<Nanos>,
    /// Whether the operation took effect.
    pub outcome: Outcome,
    /// The operation's level, if the history gives one.
    pub level: Option<WordId>,
    /// Further details of the operation, if the history gives any.
    pub detail: Option<Box<Detail>>,
}

/// One live version in a replica's final state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FinalVersion {
    /// The version's unique name.
    pub dot: WordId,
    /// The version's value; `None` is a tombstone.
    pub value: Option<ValueId>,
}

/// The state of one key at one replica at the end of the run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FinalState {
    /// The replica that holds this state.
    pub replica: WordId,
    /// The key that this state belongs to.
    pub key: KeyId,
    /// The live versions.
    pub versions: Vec<FinalVersion>,
    /// A digest of the whole record, causal context included.
    pub digest: Option<WordId>,
}

/// The history of a whole run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The facts that the header gives about the run (seed, levels, faults, cluster), as the JSON of each member.
    pub header: BTreeMap<String, serde_json::Value>,
    /// The operations, in no particular order.
    pub operations: Vec<Operation>,
    /// The final states, if recorded.
    pub finals: Vec<FinalState>,
    /// The text of all names.
    pub names: Names,
}

impl History {
    /// Whether the store shows only one of the values that concurrent blind puts have left.
    pub(crate) fn has_plain_values(&self) -> bool {
        self.header.get("cluster_version").and_then(serde_json::Value::as_u64).is_none_or(|version| version >= 22)
    }

    /// Whether a read may lack a live value, because a blind put has overwritten that value. A recorder that sees into
    /// the replicas can list those values too, and says so with `lists_overwritten`.
    pub(crate) fn hides_overwritten(&self) -> bool {
        self.has_plain_values() && self.header.get(LISTS_OVERWRITTEN) != Some(&true.into())
    }
}

/// The member of a header which says that reads list the values that blind puts have overwritten.
pub const LISTS_OVERWRITTEN: &str = "lists_overwritten";

/// The table of interned names: the text of each key, value and word id.
#[derive(Clone, Debug, Default)]
pub struct Names {
    keys: Table,
    values: Table,
    words: Table,
}

impl Names {
    /// Returns the id of a key, interning the text if it is new.
    pub fn key(&mut self, text: &str) -> KeyId {
        KeyId(self.keys.intern(text))
    }

    /// Returns the id of a value, interning the text if it is new.
    pub fn value(&mut self, text: &str) -> ValueId {
        ValueId(self.values.intern(text))
    }

    /// The number of any other name.
    pub fn word(&mut self, text: &str) -> WordId {
        WordId(self.words.intern(text))
    }

    /// A key's text.
    pub fn key_text(&self, key: KeyId) -> &str {
        self.keys.text(key.0)
    }

    /// A value's text.
    pub fn value_text(&self, value: ValueId) -> &str {
        self.values.text(value.0)
    }

    /// Returns the text of a name that is neither a key nor a value, such as a node or a level.
    pub fn word_text(&self, word: WordId) -> &str {
        self.words.text(word.0)
    }

    /// Returns the number of keys that have been named. Every key id is below this number.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the number of values that have been named. Every value id is below this number.
    pub fn value_count(&self) -> usize {
        self.values.len()
    }
}

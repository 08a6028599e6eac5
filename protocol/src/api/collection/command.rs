//! Collection commands: the changes of a collection or a counter, and the levels that allow them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Collection, Kind, score, score_text};
use crate::bounded::at_most;
use crate::limits::COMMAND_ENTRIES_MAX;
use crate::paxos::state::number;

const WORDS_MAX: usize = 2 * COMMAND_ENTRIES_MAX;

/// A change of a collection or a counter. Its result is a decimal number, unless it says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Puts entries into a hash, a set or a sorted set. Returns how many are new.
    Put {
        /// The kind of collection to put the entries into.
        kind: Kind,
        /// The entries, as in a [`Collection`].
        #[serde(deserialize_with = "at_most::<_, _, WORDS_MAX>")]
        words: Vec<Bytes>,
        /// The condition under which each entry is put.
        only: Only,
        /// Whether an entry whose value changes counts as new.
        counts_changed: bool,
    },
    /// Removes fields or members, and returns how many of them existed. On a list, the
    /// command removes the entries at the given decimal indexes.
    Remove {
        /// The kind of the collection.
        kind: Kind,
        /// The names of the entries to remove.
        #[serde(deserialize_with = "at_most::<_, _, COMMAND_ENTRIES_MAX>")]
        names: Vec<Bytes>,
    },
    /// Adds a whole number. Returns the sum.
    Add(Counter, i64),
    /// Adds to the score of a member. Returns the sum, or nothing if the condition `only` prevented the change.
    AddScore {
        /// The member.
        member: Bytes,
        /// The amount to add, as text.
        by: Bytes,
        /// The condition under which the score is changed.
        only: Only,
    },
    /// Pushes values onto a list, one after the other. Returns its length.
    Push(End, #[serde(deserialize_with = "at_most::<_, _, COMMAND_ENTRIES_MAX>")] Vec<Bytes>),
    /// Removes entries. Returns them as a [`Collection`], in the order of removal.
    Pop {
        /// The kind of the collection.
        kind: Kind,
        /// The end of a list or sorted set from which entries are popped.
        end: End,
        /// The most entries to remove.
        count: u64,
        /// Decides which members of a set.
        seed: u64,
    },
    /// Trims a list to the entries that [`span`](super::span) selects. Returns nothing.
    Trim(i64, i64),
    /// Replaces the value at an index of a list. Returns nothing.
    Set(i64, Bytes),
    /// Makes the key expire at this time, in milliseconds since 1970, or never. Returns whether the key exists. Below
    /// `linearizable` the key must hold a collection.
    Expire(Option<u64>),
    /// Deletes the key. Returns whether the key existed.
    Delete,
    /// Deletes a plain value. Returns it as a list of one value, or of none.
    Take,
}

/// The number that an increment changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Counter {
    /// The key's value.
    Value,
    /// A field of a hash.
    Field(Bytes),
    /// The score of a member.
    Score(Bytes),
}

/// An end of a list or sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum End {
    /// The left one, or that of the lowest score.
    Front,
    /// The end opposite the front.
    Back,
}

/// The condition under which an entry is put. By default an entry is always put.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Only {
    /// `Some(true)` puts the entry only if it exists, and `Some(false)` only if it is absent.
    pub if_present: Option<bool>,
    /// Puts the entry only if its score moves toward this end.
    pub toward: Option<End>,
}

impl Only {
    /// Whether `new` is to be put in place of `old`.
    pub(crate) fn allows(self, old: Option<&Bytes>, new: &[u8]) -> bool {
        let moves = |(end, old): (End, &Bytes)| match end {
            End::Front => score(new) < score(old),
            End::Back => score(new) > score(old),
        };
        self.if_present.is_none_or(|is_present| is_present == old.is_some()) && self.toward.zip(old).is_none_or(moves)
    }
}

impl Command {
    /// Returns a command that puts entries unconditionally.
    #[must_use]
    pub fn put(kind: Kind, words: Vec<Bytes>) -> Self {
        Self::Put { kind, words, only: Only::default(), counts_changed: false }
    }

    /// Builds the command that puts these entries, or for a list pushes them to the back.
    #[must_use]
    pub fn adding(Collection { kind, words }: Collection) -> Self {
        if kind == Kind::List { Self::Push(End::Back, words) } else { Self::put(kind, words) }
    }

    /// Returns a command that adds `by` to a member's score. A whole number is added as a counter increment.
    #[must_use]
    pub fn add_score(member: Bytes, by: f64) -> Self {
        if by.fract() == 0.0 && by.abs() < 2_f64.powi(53) {
            return Self::Add(Counter::Score(member), by as i64);
        }
        Self::AddScore { member, by: score_text(by), only: Only::default() }
    }

    /// Whether the command can run below `linearizable`. The other commands must see all earlier changes: two sides of
    /// a network partition would pop one entry twice.
    #[must_use]
    pub fn merges(&self) -> bool {
        match self {
            Self::Put { only, .. } => *only == Only::default(),
            Self::Remove { kind, .. } => *kind != Kind::List,
            Self::Add(..) | Self::Push(..) | Self::Trim(..) | Self::Expire(_) => true,
            Self::AddScore { .. } | Self::Pop { .. } | Self::Set(..) | Self::Delete | Self::Take => false,
        }
    }

    /// Whether a client may retry the command below `linearizable` after an unknown outcome.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        matches!(self, Self::Put { .. })
    }

    /// Whether the command only adds data, and so is useful on a node that does not hold the key.
    #[must_use]
    pub fn only_adds(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Add(..) | Self::Push(..))
    }

    /// Returns the kind of collection that the command needs. `None` if the command is for a plain value, or works on
    /// any kind.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        match self {
            Self::Put { kind, .. } | Self::Remove { kind, .. } | Self::Pop { kind, .. } => Some(*kind),
            Self::Add(Counter::Field(_), _) => Some(Kind::Hash),
            Self::Add(Counter::Score(_), _) | Self::AddScore { .. } => Some(Kind::SortedSet),
            Self::Push(..) | Self::Trim(..) | Self::Set(..) => Some(Kind::List),
            Self::Add(Counter::Value, _) | Self::Expire(_) | Self::Delete | Self::Take => None,
        }
    }

    /// Returns the names and values that the command carries.
    #[must_use]
    pub fn values(&self) -> &[Bytes] {
        match self {
            Self::Put { words, .. } | Self::Remove { names: words, .. } | Self::Push(_, words) => words,
            Self::Add(Counter::Field(word) | Counter::Score(word), _)
            | Self::AddScore { member: word, .. }
            | Self::Set(_, word) => std::slice::from_ref(word),
            Self::Add(Counter::Value, _)
            | Self::Pop { .. }
            | Self::Trim(..)
            | Self::Expire(_)
            | Self::Delete
            | Self::Take => &[],
        }
    }

    /// Returns the number of entries that the command names.
    pub(crate) fn entries(&self) -> usize {
        self.values().len() / if let Self::Put { kind, .. } = self { kind.width() } else { 1 }
    }

    /// Whether the command is well-formed. No correct client sends a malformed command.
    pub(crate) fn is_well_formed(&self) -> bool {
        match self {
            Self::Put { kind: Kind::List, .. } => false,
            Self::Remove { kind: Kind::List, names } => names.iter().all(|index| number(index).is_ok()),
            Self::Put { kind, words, .. } => kind.takes(words),
            Self::AddScore { by, .. } => by.len() <= 32 && score(by).is_some(),
            _ => true,
        }
    }
}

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
        /// Into what.
        kind: Kind,
        /// The entries, as in a [`Collection`].
        #[serde(deserialize_with = "at_most::<_, _, WORDS_MAX>")]
        words: Vec<Bytes>,
        /// Which of them.
        only: Only,
        /// Whether those count as new whose value changes.
        counts_changed: bool,
    },
    /// Removes fields or members. Returns how many were there. Of a list, from cluster version 19 on, it removes the
    /// entries at these decimal indexes.
    Remove {
        /// From what.
        kind: Kind,
        /// Which.
        #[serde(deserialize_with = "at_most::<_, _, COMMAND_ENTRIES_MAX>")]
        names: Vec<Bytes>,
    },
    /// Adds a whole number. Returns the sum.
    Add(Counter, i64),
    /// Adds to the score of a member. Returns the sum, or nothing if it was not to be put.
    AddScore {
        /// The member.
        member: Bytes,
        /// How much, as a text.
        by: Bytes,
        /// When.
        only: Only,
    },
    /// Pushes values onto a list, one after the other. Returns its length.
    Push(End, #[serde(deserialize_with = "at_most::<_, _, COMMAND_ENTRIES_MAX>")] Vec<Bytes>),
    /// Removes entries. Returns them as a [`Collection`], in the order of removal.
    Pop {
        /// Of what.
        kind: Kind,
        /// At which end of a list or sorted set.
        end: End,
        /// How many at most.
        count: u64,
        /// Decides which members of a set.
        seed: u64,
    },
    /// Keeps of a list what [`span`](super::span) says. Returns nothing.
    Trim(i64, i64),
    /// Replaces the value at an index of a list. Returns nothing.
    Set(i64, Bytes),
    /// Has the key expire at this time, in milliseconds since 1970, or never. Returns whether it is there. Below
    /// `linearizable` it must be a collection.
    Expire(Option<u64>),
    /// Deletes the key. Returns whether it was there.
    Delete,
    /// Deletes a plain value. Returns it as a list of one value, or of none.
    Take,
}

/// What is counted.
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
    /// The other one.
    Back,
}

/// When an entry is put. By default always.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Only {
    /// Only if it is there, or only if it is not.
    pub if_present: Option<bool>,
    /// Only if that moves its score toward this end.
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
    /// Puts entries, whatever is there.
    #[must_use]
    pub fn put(kind: Kind, words: Vec<Bytes>) -> Self {
        Self::Put { kind, words, only: Only::default(), counts_changed: false }
    }

    /// Puts these entries, or pushes them to the back.
    #[must_use]
    pub fn adding(Collection { kind, words }: Collection) -> Self {
        if kind == Kind::List { Self::Push(End::Back, words) } else { Self::put(kind, words) }
    }

    /// Adds to a score: as a count if the number is whole.
    #[must_use]
    pub fn add_score(member: Bytes, by: f64) -> Self {
        if by.fract() == 0.0 && by.abs() < 2_f64.powi(53) {
            return Self::Add(Counter::Score(member), by as i64);
        }
        Self::AddScore { member, by: score_text(by), only: Only::default() }
    }

    /// Whether it can run below `linearizable`. The others must see all that came before: two sides of a partition
    /// would pop one entry twice.
    #[must_use]
    pub fn merges(&self) -> bool {
        match self {
            Self::Put { only, .. } => *only == Only::default(),
            Self::Remove { kind, .. } => *kind != Kind::List,
            Self::Add(..) | Self::Push(..) | Self::Trim(..) | Self::Expire(_) => true,
            Self::AddScore { .. } | Self::Pop { .. } | Self::Set(..) | Self::Delete | Self::Take => false,
        }
    }

    /// Whether a client may retry it below `linearizable` after an unknown outcome.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        matches!(self, Self::Put { .. })
    }

    /// Whether it is of use on a node that does not hold the key.
    #[must_use]
    pub fn only_adds(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Add(..) | Self::Push(..))
    }

    /// The kind of collection that it is for. None for a plain value, or if any will do.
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

    /// The names and values that it brings.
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

    /// How many entries it names.
    pub(crate) fn entries(&self) -> usize {
        self.values().len() / if let Self::Put { kind, .. } = self { kind.width() } else { 1 }
    }

    /// False only for one that no honest client sends.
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

//! Test options: make the protocol code take rare but legal paths, or give it a planted bug.
//!
//! **Promise.** With [`Options::default`], which an ordinary node uses, the protocols keep all their promises. With any
//! [`Awkward`] choice they still do, but along paths that are otherwise rare. With a [`Defect`] they break exactly one
//! rule, so that a checker can show that it would notice.
//!
//! Options are values, passed with a plan or a call. There are no globals, and nothing is compiled in or out: a
//! simulated cluster and a real one run the same code.

use crate::defect::Defect;
use crate::limits::STATE_BYTES_MAX;

/// The options that change how a protocol core behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// The planted bug, if any: the one rule of the protocol to break.
    pub defect: Option<Defect>,
    /// The rare but legal choices that the core always makes.
    pub awkward: Awkward,
    /// [`STATE_BYTES_MAX`], or less where values are small, so that a simulation comes to the limit.
    pub state_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { defect: None, awkward: Awkward::default(), state_bytes_max: STATE_BYTES_MAX }
    }
}

impl Options {
    /// Whether the planted bug `defect` is switched on.
    #[must_use]
    pub fn has(self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }
}

/// Choices that the protocol allows and that a healthy cluster seldom makes. All off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Awkward {
    /// A write is sent to no more replicas than its level needs, its coordinator included; another one is tried only
    /// when one of them fails, and the rest get a hint when the hint timer goes off, at the latest at the deadline.
    pub spread_minimal: bool,
    /// A strict read asks every home replica at once.
    pub ask_all_at_once: bool,
    /// A strict read asks all replicas at once, and waits for every repair it has sent rather than for as many as its
    /// level needs.
    pub repair_all_first: bool,
    /// Nodes remember as little as they may of past operations. For example, a key remembers only one operation that
    /// its client has not confirmed, however young the others are.
    pub remember_little: bool,
    /// A chunk of a log has three entries.
    pub short_chunks: bool,
    /// Every transaction is treated as one that may take several rounds: its node records that it is running, and
    /// recovery first asks whether a node still runs it.
    pub long_transactions: bool,
    /// A collection of two entries lies in pages, and every limit on them is tiny. All nodes must agree on this.
    pub tiny_pages: bool,
    /// Neither a proposer nor a strict write makes offers.
    pub never_offers: bool,
}

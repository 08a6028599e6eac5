//! The first round of a write: a blind write at a strict level reads a majority, and announces its dot to it.
//!
//! **Promise.** An acknowledged blind write has replaced every write that was acknowledged at a strict level before it
//! began. No earlier attempt of it comes back once a later write has replaced it. It replaces no write that had seen
//! it. A command that may be retried, such as `HSET`, announces its dot too.
//!
//! **Rules.**
//! - *Upon start*: the coordinator reserves a dot, and sends an [`Announcement`].
//! - *Upon an announcement*: a replica notes the operation and the dot, in memory. It answers with what the coordinator
//!   lacks of its versions. To a retry it also names the dots of the operation's other attempts ([`Recalled`]).
//! - *Upon a majority*: the coordinator [applies](crate::replica::mint) the write, unless its start deadline has
//!   passed.
//! - *Upon a dot of another attempt that may still begin*: the retry waits until it cannot. So a write covers only dots
//!   that were applied before it or never are, and two attempts never remove each other.
//! - *Upon a replica whose notes do not reach back to the operation*: the retry waits a while for the other replicas.
//!
//! **Why.** An attempt that has stored anything was announced to a majority, so every retry learns its dot.

use std::collections::BTreeMap;

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::tally::{Progress, Tally};
use crate::replica::Retry;
use crate::version::hlc::AHEAD_MS_MAX;
use crate::{Context, Dot, OpId, Siblings, Tick};

/// What a coordinator tells the replicas before it writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Announcement {
    /// The client's operation.
    pub op: OpId,
    /// The dot that this attempt will have, if it is applied.
    pub dot: Dot,
    /// What the coordinator has seen of the key.
    pub context: Context,
    /// The attempt is applied within this time or never.
    pub begins_within_micros: u64,
    /// An earlier attempt may have been applied.
    pub is_retry: bool,
    /// The write may leave versions in place, so the coordinator needs their values.
    pub needs_values: bool,
}

impl Announcement {
    /// What a replica that holds these versions sends back.
    pub(crate) fn lacking(&self, held: &Siblings) -> Siblings {
        if self.context.includes(held.context()) && !held.known().is_ahead() {
            Siblings::empty()
        } else if held.is_plain() && !self.needs_values {
            held.outline()
        } else {
            held.clone()
        }
    }
}

/// What a replica remembers of an operation's other attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recalled {
    /// The dot of each, and for how many microseconds it may still begin.
    pub attempts: Vec<(Dot, u64)>,
    /// How long ago it last lost notes: by a restart, a move of the key, or its limit. None if it never has.
    pub forgot_micros_ago: Option<u64>,
}

/// What a retry has learnt of the other attempts so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct OtherAttempts {
    /// The dot of each, and the last tick at which it may begin.
    dots: BTreeMap<Dot, Tick>,
    /// The replicas whose notes reach back to the operation.
    complete: Tally,
}

impl OtherAttempts {
    pub(super) fn new(quorum: Tally) -> Self {
        Self { dots: BTreeMap::new(), complete: quorum }
    }

    /// Adds what a replica remembers. The operation was issued `age_ms` ago, by its id.
    pub(super) fn hear(&mut self, now: Tick, from: NodeId, recalled: &Recalled, age_ms: i64) {
        for (dot, micros) in &recalled.attempts {
            // Monotonic clocks differ in speed by less than 1%.
            let until = now.after(micros.saturating_add(micros / 50));
            self.dots.entry(*dot).and_modify(|known| *known = until.min(*known)).or_insert(until);
        }
        // The client's clock may be a little ahead. An id from further in the future says nothing of its age.
        let age_ms_max = AHEAD_MS_MAX.checked_add_signed(age_ms);
        if recalled.forgot_micros_ago.is_none_or(|ago| age_ms_max.is_some_and(|ms| ms < ago / 1_000)) {
            self.complete.yes(from);
        }
    }

    /// Whether every attempt that has stored anything is known.
    pub(super) fn is_complete(&self) -> bool {
        self.complete.progress() == Progress::Met
    }

    /// The last tick at which an attempt may begin that is not known to be over.
    pub(super) fn may_begin_until(&self, is_over: impl Fn(Dot) -> bool) -> Option<Tick> {
        self.dots.iter().filter(|(dot, _)| !is_over(**dot)).map(|(_, until)| *until).max()
    }

    pub(super) fn to_retry(&self) -> Retry {
        Retry { earlier: self.dots.keys().copied().collect(), is_complete: self.is_complete() }
    }
}

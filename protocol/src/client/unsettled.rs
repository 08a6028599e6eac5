//! Unknown outcomes: a client *settles* a linearizable write whose outcome is unknown, before it begins the next write
//! on that key.
//!
//! To settle a write is to find its outcome, and to abort the write if it is still open.
//!
//! **Promise.** No write of a client makes the outcome of another unknowable. A linearizable write that has ended as
//! unknown is never applied after one that the same client begins later on that key.
//!
//! **Rules.**
//! - *Upon a write that ends as unknown, or is cancelled*: give up its [request slot](super::op_ids), so that the key
//!   keeps its outcome. Note its id under its key.
//! - *Before a new linearizable write*: settle the key's noted ids. If that fails, the new write is not applied.
//! - *Upon an outcome*: remember it, because a busy key forgets it after seconds.
//! - *Upon the answer to a retry under a noted id*: drop the note.
//! - *Upon more than [`NOTES_MAX`] notes and outcomes*: drop the oldest, and with it the promise.

use std::collections::{BTreeMap, VecDeque};

use crate::api::failure::Reason;
use crate::api::outcome::{OutcomeReply, UnknownWhy};
use crate::{Defect, OpId, Options};

/// Most notes and outcomes of one client.
pub const NOTES_MAX: usize = 4_096;

/// The writes of one client that have ended as unknown. `K` names a key.
#[derive(Clone, Debug)]
pub struct UnknownWrites<K> {
    options: Options,
    /// The writes that may still be applied, by key.
    open: BTreeMap<K, Vec<OpId>>,
    /// All remembered writes, oldest first, each with its outcome once that is known.
    all: VecDeque<(K, OpId, Option<OutcomeReply>)>,
}

impl<K: Ord + Clone> UnknownWrites<K> {
    /// Creates an empty record of unknown writes.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options, open: BTreeMap::new(), all: VecDeque::new() }
    }

    /// Notes a write that has ended as unknown.
    pub fn note(&mut self, key: K, op: OpId) {
        if self.all.len() == NOTES_MAX
            && let Some((key, oldest, _)) = self.all.pop_front()
        {
            self.close(&key, &oldest);
        }
        self.open.entry(key.clone()).or_default().push(op);
        self.all.push_back((key, op, None));
    }

    /// Returns a write that the client must resolve before it begins another write on this key.
    #[must_use]
    pub fn to_settle(&self, key: &K) -> Option<OpId> {
        self.open.get(key)?.first().copied().filter(|_| !self.options.has(Defect::UnknownNotSettled))
    }

    /// Takes a node's answer about a write.
    pub fn learn(&mut self, key: &K, op: &OpId, reply: &OutcomeReply) {
        if *reply != OutcomeReply::Unknown(UnknownWhy::NotContained) {
            self.close(key, op);
        }
        if !matches!(reply, OutcomeReply::Unknown(_))
            && let Some(index) = self.position(key, op)
        {
            self.all[index].2 = Some(reply.clone());
        }
    }

    /// Handles a node's refusal to resolve a write. A lasting refusal would block the key for this client, so the
    /// client then stops trying to resolve the write.
    pub fn refused(&mut self, key: &K, op: &OpId, reason: &Reason) {
        if !reason.is_retryable() || *reason == Reason::OpIdTooNew {
            self.close(key, op);
        }
    }

    /// The write will not be applied from now on.
    pub fn close(&mut self, key: &K, op: &OpId) {
        let Some(open) = self.open.get_mut(key) else { return };
        open.retain(|other| other != op);
        if open.is_empty() {
            self.open.remove(key);
        }
    }

    /// The outcome of a write, if the client has learnt it.
    #[must_use]
    pub fn outcome(&self, key: &K, op: &OpId) -> Option<OutcomeReply> {
        self.all[self.position(key, op)?].2.clone()
    }

    fn position(&self, key: &K, op: &OpId) -> Option<usize> {
        self.all.iter().rposition(|(noted_key, noted, _)| noted == op && noted_key == key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientId;
    use crate::api::outcome::NotAppliedWhy;

    const SETTLED: OutcomeReply = OutcomeReply::NotApplied(NotAppliedWhy::Settled);

    fn op(seq: u64) -> OpId {
        OpId { client: ClientId(1), lane: 0, seq, issued_ms: seq }
    }

    #[test]
    fn a_note_lasts_until_its_write_cannot_be_applied_and_its_outcome_stays() {
        let mut writes = UnknownWrites::new(Options::default());
        (1..=3).for_each(|seq| writes.note("a", op(seq)));
        writes.learn(&"a", &op(1), &OutcomeReply::Unknown(UnknownWhy::NotContained));
        writes.refused(&"a", &op(1), &Reason::Overloaded);
        writes.learn(&"b", &op(1), &SETTLED);
        assert_eq!((writes.to_settle(&"a"), writes.to_settle(&"b")), (Some(op(1)), None));

        writes.learn(&"a", &op(1), &SETTLED);
        (1..=2).for_each(|seq| writes.learn(&"a", &op(seq), &OutcomeReply::Unknown(UnknownWhy::Forgotten)));
        writes.refused(&"a", &op(3), &Reason::OpIdTooNew);
        assert_eq!(writes.to_settle(&"a"), None);
        assert_eq!((writes.outcome(&"a", &op(1)), writes.outcome(&"a", &op(2))), (Some(SETTLED), None));
    }

    #[test]
    fn the_oldest_note_makes_room() {
        let mut writes = UnknownWrites::new(Options::default());
        (0..=NOTES_MAX as u64).for_each(|seq| writes.note(seq, op(seq)));
        assert_eq!((writes.to_settle(&0), writes.to_settle(&1)), (None, Some(op(1))));
    }
}

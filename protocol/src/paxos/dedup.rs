//! Deduplication: which operations a Paxos state contains, and their results.
//!
//! **Promise.** A register applies an operation at most once, however often and wherever a client sends it. The table
//! is part of the agreed state, so every proposer that extends the state knows what it contains.
//!
//! **Rules** (upon an operation that is about to be applied):
//! - *its sequence number is the recorded one of its request slot*: do not apply it; answer what is recorded, once the
//!   state is chosen.
//! - *it is lower*: [`Lookup::Superseded`]. The client has sent a later operation in the slot, and so has given this
//!   one up.
//! - *its slot is not in the table, and it was issued no later than something forgotten*: [`Lookup::TooOld`]. It may
//!   have been applied and forgotten.
//! - otherwise: apply it, and record the result.
//!
//! **Forgetting.** A proposer prunes the table before it adds operations:
//! - An operation that its client has [confirmed](super::confirmed) leaves the table without a trace: no copy of it can
//!   come any more.
//! - Of the others the oldest go as soon as there are more than [`SLOTS_KEPT`], but none that is younger than
//!   [`YOUNG_MS`]. They raise the horizon to the latest issue time ever seen in their slots. That is safe because
//!   clients make issue times strictly increasing within a slot: clocks can only cause refusals, never a second
//!   application. A refused operation that was not applied gets a new id.
//! - An operation that its caller has [named](crate::client::idempotency) goes only beyond [`NAMED_KEPT`] such entries.
//!   Its repeat has a new issue time, so the horizon does not refuse it. Clients name operations only in a cluster that
//!   has no [receipts](crate::transaction::receipt) yet.
//! - A finished transaction goes in the same way, as soon as there are more than [`TRANSACTIONS_KEPT`].
//! - A register that ends forgets all its operations, and raises the horizon likewise.
//! - If [`SLOTS_MAX`] are left, further operations are refused as overload.
//!
//! A slot's age is the distance between its recorded time and this coordinator's clock, in either direction. So an
//! entry that a wrong clock dated in the future does not stay young until then.
//!
//! Sources: Ongaro, *Consensus: Bridging Theory and Practice* (2014) §6.3; Lee et al., *RIFL* (SOSP'15).

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::confirmed::Confirmations;
use super::state::{Inapplicable, Token};
use crate::client::idempotency;
use crate::defect::Defect;
use crate::ids::{ClientId, OpId};
use crate::options::Options;
use crate::version::sorted::SortedMap;

/// Most request slots that a key remembers. It limits the unconfirmed writers within [`YOUNG_MS`].
pub const SLOTS_MAX: usize = 1_024;

/// Request slots that a key keeps up to [`AGE_MS_MAX`]. Every round carries the table, so its size limits the speed.
pub const SLOTS_KEPT: usize = 16;

/// How many operations with an idempotency key a key keeps up to [`AGE_MS_MAX`], beside the others.
pub const NAMED_KEPT: usize = 256;

/// The limit that replaces [`SLOTS_KEPT`] if the oldest entry is a finished transaction. Clients do not confirm
/// transactions, so those would always fill the table.
const TRANSACTIONS_KEPT: usize = 4;

/// Age from which a request slot is forgotten in any case, in milliseconds: longer than any client retries by itself.
pub const AGE_MS_MAX: u64 = 10 * 60 * 1000;

/// Age below which a request slot is not forgotten, in milliseconds: its client may be about to retry.
pub const YOUNG_MS: u64 = 10 * 1000;

/// The recorded result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Recorded {
    /// The operation changed the state, to the version `token`. A function's result is short, unless the function was a
    /// pop.
    Applied {
        /// The state's version right after the operation.
        token: Token,
        /// The result of the operation's function.
        result: Option<Bytes>,
    },
    /// The operation's expectation did not hold at `token`.
    CasFailed {
        /// The state's version that was compared with.
        token: Token,
    },
    /// The operation's function did not apply to the key's value.
    Inapplicable(Inapplicable),
    /// The operation was resolved as aborted, and will never be applied.
    Settled,
}

/// The last operation of one request slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Entry {
    seq: u64,
    /// Latest issue time ever seen in the slot.
    issued_ms: u64,
    recorded: Recorded,
    /// The wall clock of the coordinator that recorded the operation.
    at_ms: u64,
}

/// The result of looking up an operation in the deduplication table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Lookup {
    /// The state does not contain the operation, which must be applied.
    New,
    /// The state contains the operation, with this result.
    Known(Recorded),
    /// The request slot has a later operation: this attempt did nothing.
    Superseded,
    /// The operation is older than the table remembers: this attempt did nothing.
    TooOld,
}

/// Every request slot is too young to be forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{SLOTS_MAX} clients have changed the key within {} s and have not confirmed it", YOUNG_MS / 1000)]
pub struct TableFull;

/// How many request slots have left a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The number of pruned entries whose clients had confirmed the operation.
    pub confirmed: usize,
    /// The number of entries that were pruned for their age. The horizon has risen for these entries.
    pub forgotten: usize,
}

type Entries = SortedMap<(ClientId, u16), Entry>;
type Slot<'a> = (&'a (ClientId, u16), &'a Entry);

/// The operations that a Paxos state contains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DedupTable {
    /// Shared between the copies of a state, of which every round makes several.
    slots: Arc<Entries>,
    /// Latest issue time of anything forgotten.
    horizon_ms: u64,
}

impl DedupTable {
    /// Number of request slots remembered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether the table contains no operation.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the most bytes that the table takes on disk and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The size of one entry: a request slot with its operation, two times, a token and the length of a result.
        const SLOT_BYTES: usize = 110;
        SLOT_BYTES * (self.slots.len() + 1) + self.results().map(Bytes::len).sum::<usize>()
    }

    /// Returns the recorded results of functions.
    pub fn results(&self) -> impl Iterator<Item = &Bytes> {
        self.slots.values().filter_map(|entry| match &entry.recorded {
            Recorded::Applied { result, .. } => result.as_ref(),
            Recorded::CasFailed { .. } | Recorded::Inapplicable(_) | Recorded::Settled => None,
        })
    }

    /// Looks an operation up.
    #[must_use]
    pub fn look(&self, op: &OpId) -> Lookup {
        match self.slots.get(&(op.client, op.lane)) {
            Some(entry) if op.seq == entry.seq => Lookup::Known(entry.recorded.clone()),
            Some(entry) if op.seq < entry.seq => Lookup::Superseded,
            Some(_) => Lookup::New,
            None if op.issued_ms <= self.horizon_ms => Lookup::TooOld,
            None => Lookup::New,
        }
    }

    /// The latest issue time of anything forgotten: an operation issued later counts as new.
    #[must_use]
    pub fn horizon_ms(&self) -> u64 {
        self.horizon_ms
    }

    /// The latest issue time of anything remembered or forgotten.
    #[must_use]
    pub fn latest_ms(&self) -> u64 {
        self.slots.values().map(|entry| entry.issued_ms).fold(self.horizon_ms, u64::max)
    }

    /// Raises the horizon: the table may lack operations issued up to this time.
    pub(crate) fn may_lack(&mut self, forgotten_ms: u64) {
        self.horizon_ms = self.horizon_ms.max(forgotten_ms);
    }

    /// Returns the table that has forgotten all these operations.
    pub(super) fn forgotten(&self) -> Self {
        Self { horizon_ms: self.latest_ms(), ..Self::default() }
    }

    /// Removes the entries that are confirmed or old.
    pub fn make_room(&mut self, now_ms: u64, confirmed: &dyn Confirmations, options: Options) -> Pruned {
        let (kept, named_kept, young_ms) =
            if options.awkward.remember_little { (1, 0, 0) } else { (SLOTS_KEPT, NAMED_KEPT, YOUNG_MS) };
        let is_finished = |&(client, lane): &(ClientId, u16), entry: &Entry| {
            confirmed.is_finished(&OpId { client, lane, seq: entry.seq, issued_ms: entry.issued_ms })
        };
        let is_confirmed = |lane: &(ClientId, u16), entry: &Entry| {
            let seq = if options.has(Defect::ConfirmationTakesNewer) { 0 } else { entry.seq };
            confirmed.has(lane, seq) || (options.has(Defect::TransactionConfirmed) && is_finished(lane, entry))
        };
        // A wrong clock may have dated the entry in the future. Such an entry counts as old, too.
        let age = |entry: &Entry| now_ms.abs_diff(entry.at_ms);
        let mut left: Vec<_> = self.slots.iter().filter(|(lane, entry)| !is_confirmed(lane, entry)).collect();
        left.sort_by_key(|(_, entry)| Reverse(age(entry)));
        let confirmed = self.slots.len() - left.len();
        let is_named = |(lane, entry): &mut Slot<'_>| idempotency::may_be_named(lane.1, entry.seq);
        let mut named: Vec<_> = left.extract_if(.., is_named).collect();
        let count_old = |slots: &[Slot<'_>], kept: usize| {
            let is_old = |(rank, (lane, entry)): &(usize, &Slot<'_>)| {
                let count = slots.len() - rank;
                let is_surplus = || count > kept || (count > TRANSACTIONS_KEPT && is_finished(lane, entry));
                age(entry) > AGE_MS_MAX || (age(entry) >= young_ms && is_surplus())
            };
            slots.iter().enumerate().take_while(is_old).count()
        };
        let (old, old_named) = (count_old(&left, kept), count_old(&named, named_kept));
        let pruned = Pruned { confirmed, forgotten: old + old_named };
        if pruned == Pruned::default() {
            return pruned;
        }
        let forgotten = left.drain(..old).chain(named.drain(..old_named));
        let horizon_ms = forgotten.map(|(_, entry)| entry.issued_ms).fold(self.horizon_ms, u64::max);
        if !options.has(Defect::ForgottenWithoutHorizon) {
            self.horizon_ms = horizon_ms;
        }
        self.slots = Arc::new(left.into_iter().chain(named).map(|(lane, entry)| (*lane, entry.clone())).collect());
        pruned
    }

    /// Records an operation, which [`DedupTable::look`] must have called new.
    ///
    /// # Errors
    /// [`TableFull`] if the operation needs a new entry and the table has no room. Nothing is recorded.
    pub fn record(&mut self, op: &OpId, recorded: Recorded, now_ms: u64) -> Result<(), TableFull> {
        let lane = (op.client, op.lane);
        let last = self.slots.get(&lane).map(|entry| entry.issued_ms);
        if last.is_none() && self.slots.len() >= SLOTS_MAX {
            return Err(TableFull);
        }
        let issued_ms = op.issued_ms.max(last.unwrap_or_default());
        Arc::make_mut(&mut self.slots).insert(lane, Entry { seq: op.seq, issued_ms, recorded, at_ms: now_ms });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Confirmed;
    use crate::paxos::confirmed::Confirmation;

    fn op(client: u128, seq: u64, issued_ms: u64) -> OpId {
        OpId { client: ClientId(client), lane: 1, seq, issued_ms }
    }

    fn applied(seq: u64) -> Recorded {
        Recorded::Applied { token: Token { seq, ..Token::default() }, result: None }
    }

    #[test]
    fn a_retry_is_answered_what_was_recorded_and_an_older_one_is_superseded() {
        let mut table = DedupTable::default();
        table.record(&op(1, 5, 100), applied(1), 1_000).expect("room");
        assert_eq!(table.look(&op(1, 5, 100)), Lookup::Known(applied(1)));
        assert_eq!(table.look(&op(1, 4, 90)), Lookup::Superseded);
        assert_eq!(table.look(&op(1, 6, 110)), Lookup::New);
    }

    fn table(clients: std::ops::Range<u128>, now_ms: u64) -> DedupTable {
        let mut table = DedupTable::default();
        for client in clients {
            table.record(&op(client, 1, 100), applied(1), now_ms).expect("room");
        }
        table
    }

    fn confirmed(client: u128, seq: u64) -> Confirmed {
        let mut confirmed = Confirmed::default();
        confirmed.hear(ClientId(client), &[Confirmation { lane: 1, seq }]);
        confirmed
    }

    fn make_room(table: &mut DedupTable, now_ms: u64) {
        table.make_room(now_ms, &Confirmed::default(), Options::default());
    }

    /// Without its entry, the table cannot tell whether an operation was applied, and so refuses the operation.
    #[test]
    fn a_forgotten_operation_is_too_old_and_never_new() {
        let mut table = table(1..2, 0);
        make_room(&mut table, AGE_MS_MAX + 1);
        assert!(table.is_empty());
        assert_eq!(table.look(&op(1, 1, 100)), Lookup::TooOld);
        assert_eq!(table.look(&op(3, 1, 99)), Lookup::TooOld, "clocks cause refusals only");
        assert_eq!(table.look(&op(3, 1, table.horizon_ms() + 1)), Lookup::New);
    }

    #[test]
    fn a_confirmed_operation_leaves_the_table_and_nobody_is_refused_for_it() {
        let mut table = table(0..2, 1_000);
        table.make_room(1_000, &confirmed(1, 1), Options::default());
        assert_eq!((table.len(), table.horizon_ms()), (1, 0));
        assert_eq!(table.look(&op(0, 1, 100)), Lookup::Known(applied(1)));
        assert_eq!(table.look(&op(3, 1, 1)), Lookup::New);
    }

    /// The confirmation arrives after the client has used the slot again.
    #[test]
    fn a_late_confirmation_does_not_take_a_newer_entry() {
        let mut table = table(0..1, 1_000);
        table.record(&op(0, 2, 200), applied(2), 1_000).expect("room");
        table.make_room(1_000, &confirmed(0, 1), Options::default());
        assert_eq!(table.look(&op(0, 2, 200)), Lookup::Known(applied(2)));
    }

    #[test]
    fn of_many_lanes_the_oldest_are_forgotten_and_no_young_one() {
        let mut table = table(0..20, 0);
        for client in 100..110 {
            table.record(&op(client, 1, 300), applied(1), YOUNG_MS).expect("room");
        }
        make_room(&mut table, YOUNG_MS - 1);
        assert_eq!(table.len(), 30, "all are young");
        make_room(&mut table, YOUNG_MS);
        assert_eq!((table.len(), table.horizon_ms()), (SLOTS_KEPT, 100));
        assert_eq!(table.look(&op(100, 1, 300)), Lookup::Known(applied(1)));
        make_room(&mut table, 2 * YOUNG_MS);
        assert_eq!(table.len(), SLOTS_KEPT, "so many are kept");
    }

    /// A busy key forgot an order number after ten seconds, and applied its repeat again.
    #[test]
    fn named_operations_outlast_the_others_on_a_busy_key() {
        let order = |number: usize, now_ms| idempotency::named(&number.to_be_bytes(), [], None, now_ms);
        let mut table = table(0..100, 1_000);
        for number in 0..=NAMED_KEPT {
            table.record(&order(number, 50), applied(1), number as u64).expect("room");
        }
        make_room(&mut table, AGE_MS_MAX);
        assert_eq!(table.len(), SLOTS_KEPT + NAMED_KEPT);
        assert_eq!(table.look(&order(0, AGE_MS_MAX)), Lookup::New, "the oldest has made room");
        assert_eq!(table.look(&order(1, AGE_MS_MAX)), Lookup::Known(applied(1)));
        make_room(&mut table, 2 * AGE_MS_MAX);
        assert!(table.is_empty());
    }

    #[test]
    fn finished_transactions_are_forgotten_sooner_and_still_refused() {
        let (mut table, mut finished) = (table(0..10, 0), Confirmed::default());
        (0..10).for_each(|client| finished.finish(op(client, 1, 100)));
        table.make_room(YOUNG_MS - 1, &finished, Options::default());
        assert_eq!(table.len(), 10, "all are young");
        table.make_room(YOUNG_MS, &finished, Options::default());
        assert_eq!((table.len(), table.look(&op(0, 1, 100))), (TRANSACTIONS_KEPT, Lookup::TooOld));
    }

    /// A node whose clock was a minute ahead for a moment recorded operations that would have been young for a minute.
    #[test]
    fn lanes_recorded_in_the_future_are_old() {
        let mut table = table(0..SLOTS_MAX as u128, 61_000);
        make_room(&mut table, 1_000);
        assert_eq!(table.len(), SLOTS_KEPT);
    }

    #[test]
    fn a_table_full_of_young_lanes_takes_no_further_one() {
        let mut table = table(0..SLOTS_MAX as u128, 1_000);
        make_room(&mut table, 1_500);
        assert_eq!(table.record(&op(5_000, 1, 200), applied(2), 1_500), Err(TableFull));
        table.record(&op(0, 2, 200), applied(2), 1_500).expect("its lane is there");
        assert_eq!(table.len(), SLOTS_MAX);
    }

    /// A clock that stepped back between two operations of a slot must not lower the slot's remembered issue time.
    #[test]
    fn a_lane_remembers_its_latest_issue_time() {
        let mut table = DedupTable::default();
        table.record(&op(1, 1, 500), applied(1), 0).expect("room");
        table.record(&op(1, 2, 400), applied(2), 1).expect("room");
        make_room(&mut table, AGE_MS_MAX + 10);
        assert_eq!(table.look(&op(1, 1, 450)), Lookup::TooOld);
    }
}

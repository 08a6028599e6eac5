//! Hinted handoff: a node delivers the hints that it keeps for one replica.
//!
//! **Promise.** A hint is removed only after the replica has acknowledged it durably, or because its age allows it.
//! Delivery is in the order in which the hints were kept, a bounded number at a time, and backs off while the replica
//! does not take them; so a replica that comes back overloaded is not sent too much.
//!
//! **Rules.**
//! - *Upon the replica being up, or a hint being kept for it while it is*: load a batch, send it.
//! - *Upon every hint of a batch having been answered*: remove what was stored, load the next batch.
//! - *Upon a refusal or a lost answer*: the hint stays; after the batch wait, twice as long every time.
//! - *Upon a permanent refusal* (the target is no longer a replica of the key, or can never store the write): drop the
//!   hint, or it would block all later ones. Keep it if it may be the only copy.
//! - *Upon the replica going down*: stop. What was in flight stays kept; delivering it again changes nothing.
//!
//! ```text
//!            up            batch                 all answered
//!   Down ---------> Idle ---------> Delivering ---------------> Idle
//!     ^              | nothing left      | some not taken
//!     |              v                   v
//!     +----------- Empty <-- kept -- BackingOff --- timer ----> Idle
//! ```
//!
//! Source: Dynamo (SOSP'07) §4.6.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::{Defect, Options, Tick};

use crate::hint::Hint;

/// How hints are delivered to one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HandoffOptions {
    /// Hints in flight at a time. Larger ones deliver faster and disturb the replica more.
    pub batch_max: usize,
    /// First wait after a batch in which a hint failed, in microseconds.
    pub backoff_micros_min: u64,
    /// Longest wait, in microseconds.
    pub backoff_micros_max: u64,
    /// Age beyond which a hint is dropped instead, in milliseconds.
    pub age_ms_max: u64,
    /// The protocol options.
    pub options: Options,
}

/// An event that the driver reports to a hinted handoff.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum HandoffInput {
    /// The replica answers.
    PeerUp,
    /// The replica does not answer.
    PeerDown,
    /// A hint for the replica was kept.
    Kept,
    /// The answer to `Load`: a page of the kept hints, empty when there are no more.
    Loaded {
        /// The hints with their numbers, in the order in which they were kept.
        hints: Vec<(u64, Found)>,
        /// Wall clock, in milliseconds since 1970.
        now_ms: u64,
    },
    /// The replica answered the hint of this number, or no answer came.
    Answered {
        /// The hint's number.
        seq: u64,
        /// The replica's response.
        reply: Option<ReplicaReply>,
    },
    /// The timer went off.
    Timer,
}

/// The result of loading one stored hint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Found {
    /// The hint.
    Hint(Hint),
    /// An unreadable hint. The node drops it: the replica has other ways to catch up.
    Damaged,
}

/// Whether the refusal is permanent, so that the same request would be refused again.
fn is_permanent(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::Stranger | Refusal::Malformed | Refusal::TooLarge | Refusal::LinOnly | Refusal::Damaged => true,
        Refusal::OtherEpoch { .. }
        | Refusal::Overloaded
        | Refusal::Expired
        | Refusal::DiskFull
        | Refusal::StoreFailed
        | Refusal::Quarantined
        | Refusal::NotVouched
        | Refusal::BallotUsedTwice
        | Refusal::UnknownBucket => false,
    }
}

/// An action that a hinted handoff asks of its driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum HandoffEffect {
    /// Load the oldest hints kept for the replica.
    Load {
        /// Only hints with numbers above this one are loaded.
        after: u64,
        /// The most hints to load.
        count_max: usize,
    },
    /// Send a hint's write to the replica; `Answered` follows.
    Send {
        /// The hint's number.
        seq: u64,
        /// The hint.
        hint: Hint,
    },
    /// Delete hints, now or as soon as the store can. Until then `Load` may return them again.
    Remove {
        /// The numbers of the hints to remove.
        seqs: Vec<u64>,
        /// Why the hints are removed.
        why: Removed,
    },
    /// Give `Timer` at this tick.
    SetTimer(Tick),
}

/// Why a hint is not needed any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Removed {
    /// The replica has the hint's write.
    Delivered,
    /// The hint became too old.
    Expired,
    /// The replica refuses the hint permanently, or the hint is unreadable.
    GivenUp,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Down,
    /// Up, and nothing is known to be kept.
    Empty,
    Loading,
    Delivering {
        /// The hints that have no answer yet, and whether each may be the only copy of its write.
        waiting: BTreeMap<u64, bool>,
        delivered: Vec<u64>,
        given_up: Vec<u64>,
        failed: bool,
    },
    BackingOff,
}

/// The machine that delivers one replica's hints.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Handoff {
    options: HandoffOptions,
    phase: Phase,
    failures: u32,
    /// `Load` skips the hints up to this number. Reset when the replica comes up.
    after: u64,
    /// Removed hints that `Load` may still return.
    gone: BTreeSet<u64>,
}

impl Handoff {
    /// A handoff to a replica that is down.
    #[must_use]
    pub fn new(options: HandoffOptions) -> Self {
        Self { options, phase: Phase::Down, failures: 0, after: 0, gone: BTreeSet::new() }
    }

    /// Advances the handoff by one input; effects are appended to `out`.
    pub fn step(&mut self, now: Tick, input: HandoffInput, out: &mut Vec<HandoffEffect>, notes: &mut Notes) {
        match (input, &mut self.phase) {
            (HandoffInput::PeerUp, Phase::Down) => {
                (self.failures, self.after) = (0, 0);
                self.load(out);
            }
            (HandoffInput::Kept, Phase::Empty) => self.load(out),
            (HandoffInput::PeerDown, _) => {
                if let Phase::Delivering { delivered, given_up, .. } = std::mem::replace(&mut self.phase, Phase::Down) {
                    self.remove(delivered, Removed::Delivered, out);
                    self.remove(given_up, Removed::GivenUp, out);
                }
            }
            (HandoffInput::Loaded { hints, now_ms }, Phase::Loading) => self.loaded(hints, now_ms, out, notes),
            (HandoffInput::Answered { seq, reply }, Phase::Delivering { waiting, delivered, given_up, failed }) => {
                let Some(only_copy) = waiting.remove(&seq) else { return };
                let options = self.options.options;
                let is_stored = reply == Some(ReplicaReply::Stored) || options.has(Defect::HintDeletedBeforeAck);
                let is_hopeless = matches!(&reply, Some(ReplicaReply::Refused(refusal)) if is_permanent(refusal));
                let must_keep = (only_copy || !is_hopeless) && !options.has(Defect::OnlyCopyGivenUp);
                if is_stored {
                    notes.sometimes(Mark::HintReplayed);
                    delivered.push(seq);
                } else if must_keep {
                    *failed = true;
                } else {
                    given_up.push(seq);
                }
                self.conclude(now, out, notes);
            }
            (HandoffInput::Timer, Phase::BackingOff) => self.load(out),
            // A timer, an answer or a page that belongs to a phase already left.
            (
                HandoffInput::PeerUp
                | HandoffInput::Kept
                | HandoffInput::Loaded { .. }
                | HandoffInput::Answered { .. }
                | HandoffInput::Timer,
                _,
            ) => {}
        }
    }

    fn load(&mut self, out: &mut Vec<HandoffEffect>) {
        self.phase = Phase::Loading;
        out.push(HandoffEffect::Load { after: self.after, count_max: self.options.batch_max });
    }

    fn loaded(&mut self, hints: Vec<(u64, Found)>, now_ms: u64, out: &mut Vec<HandoffEffect>, notes: &mut Notes) {
        // Hints before this page are no longer in the store.
        self.gone = hints.first().map_or_else(BTreeSet::new, |(first, _)| self.gone.split_off(first));
        let Some(last) = hints.last().map(|(last, _)| *last) else {
            self.phase = Phase::Empty;
            return;
        };
        let (mut due, mut expired, mut damaged) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (seq, found) in hints.into_iter().filter(|(seq, _)| !self.gone.contains(seq)) {
            match found {
                Found::Hint(hint) if hint.is_expired(now_ms, self.options.age_ms_max, self.options.options) => {
                    expired.push(seq)
                }
                Found::Hint(hint) => drop(due.insert(seq, hint)),
                Found::Damaged => damaged.push(seq),
            }
        }
        if !expired.is_empty() {
            notes.sometimes(Mark::HintExpired);
        }
        self.remove(expired, Removed::Expired, out);
        self.remove(damaged, Removed::GivenUp, out);
        if due.is_empty() {
            self.after = last;
            return self.load(out);
        }
        let waiting = due.iter().map(|(seq, hint)| (*seq, hint.only_copy)).collect();
        self.phase = Phase::Delivering { waiting, delivered: Vec::new(), given_up: Vec::new(), failed: false };
        out.extend(due.into_iter().map(|(seq, hint)| HandoffEffect::Send { seq, hint }));
    }

    fn conclude(&mut self, now: Tick, out: &mut Vec<HandoffEffect>, notes: &mut Notes) {
        let Phase::Delivering { waiting, delivered, given_up, failed } = &mut self.phase else { return };
        if !waiting.is_empty() {
            return;
        }
        let (delivered, given_up, failed) = (std::mem::take(delivered), std::mem::take(given_up), *failed);
        self.remove(delivered, Removed::Delivered, out);
        self.remove(given_up, Removed::GivenUp, out);
        if failed {
            notes.sometimes(Mark::HintBackedOff);
            let doubled = self.options.backoff_micros_min.saturating_mul(1 << self.failures.min(20));
            self.failures += 1;
            self.phase = Phase::BackingOff;
            out.push(HandoffEffect::SetTimer(now.after(doubled.min(self.options.backoff_micros_max))));
        } else {
            self.failures = 0;
            self.load(out);
        }
    }

    fn remove(&mut self, mut seqs: Vec<u64>, why: Removed, out: &mut Vec<HandoffEffect>) {
        seqs.retain(|seq| self.gone.insert(*seq));
        if !seqs.is_empty() {
            out.push(HandoffEffect::Remove { seqs, why });
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use quorate_protocol::{BucketId, Siblings};
    use quorate_ring::RingEpoch;

    use super::*;

    const BATCH_MAX: usize = 3;

    fn with(options: Options) -> HandoffOptions {
        HandoffOptions {
            batch_max: BATCH_MAX,
            backoff_micros_min: 100,
            backoff_micros_max: 350,
            age_ms_max: 1_000,
            options,
        }
    }

    fn hint(kept_ms: u64, only_copy: bool) -> Hint {
        let key = Bytes::from_static(b"k");
        Hint { bucket: BucketId(0), key, delta: Siblings::empty(), epoch: RingEpoch(1), kept_ms, only_copy }
    }

    struct Keeper {
        machine: Handoff,
        kept: BTreeMap<u64, Found>,
        in_flight: Vec<u64>,
        loads: usize,
        timers: Vec<Tick>,
        removed: BTreeMap<u64, Removed>,
    }

    impl Keeper {
        fn new(hints: u64) -> Self {
            let kept = (1..=hints).map(|seq| (seq, Found::Hint(hint(0, true)))).collect();
            Self {
                machine: Handoff::new(with(Options::default())),
                kept,
                in_flight: Vec::new(),
                loads: 0,
                timers: Vec::new(),
                removed: BTreeMap::new(),
            }
        }

        fn stored(&mut self, seq: u64) {
            self.step(HandoffInput::Answered { seq, reply: Some(ReplicaReply::Stored) });
        }

        /// Steps the machine and carries out everything that takes no time; `Load` answers at once.
        fn step(&mut self, input: HandoffInput) {
            let mut inputs = vec![input];
            while let Some(input) = inputs.pop() {
                let mut out = Vec::new();
                self.machine.step(Tick(0), input, &mut out, &mut Notes::default());
                for effect in out {
                    match effect {
                        HandoffEffect::Load { after, count_max } => {
                            self.loads += 1;
                            let page = self.kept.range(after + 1..).take(count_max);
                            let hints = page.map(|(seq, hint)| (*seq, hint.clone())).collect();
                            inputs.push(HandoffInput::Loaded { hints, now_ms: 5_000 });
                        }
                        HandoffEffect::Send { seq, .. } => self.in_flight.push(seq),
                        HandoffEffect::Remove { seqs, why } => {
                            self.removed.extend(seqs.iter().map(|seq| (*seq, why)));
                            for seq in seqs {
                                assert!(self.kept.remove(&seq).is_some(), "a hint is removed once");
                            }
                        }
                        HandoffEffect::SetTimer(at) => self.timers.push(at),
                    }
                }
            }
        }
    }

    #[test]
    fn all_hints_are_delivered_in_order_and_removed() {
        let mut keeper = Keeper::new(7);
        keeper.step(HandoffInput::PeerUp);
        let mut order = Vec::new();
        while !keeper.in_flight.is_empty() {
            assert!(keeper.in_flight.len() <= BATCH_MAX);
            let seq = keeper.in_flight.remove(0);
            order.push(seq);
            keeper.stored(seq);
        }
        assert_eq!(order, (1..=7).collect::<Vec<_>>());
        assert!(keeper.kept.is_empty());
        keeper.kept.insert(8, Found::Hint(hint(0, true)));
        keeper.step(HandoffInput::Kept);
        assert_eq!(keeper.in_flight, [8], "a hint kept later is delivered too");
    }

    #[test]
    fn hints_not_taken_stay_and_the_wait_doubles_up_to_its_bound() {
        let mut keeper = Keeper::new(1);
        keeper.step(HandoffInput::PeerUp);
        for _ in 0..4 {
            assert_eq!(keeper.in_flight.split_off(0), [1]);
            keeper.step(HandoffInput::Answered { seq: 1, reply: None });
            keeper.step(HandoffInput::Timer);
        }
        assert_eq!(keeper.timers, [Tick(100), Tick(200), Tick(350), Tick(350)]);
        assert_eq!(keeper.kept.len(), 1);
    }

    #[test]
    fn old_hints_are_dropped_unless_they_are_the_only_copy() {
        let mut keeper = Keeper::new(0);
        let hints = [(1, hint(0, false)), (2, hint(0, true)), (3, hint(4_500, false))];
        keeper.kept = hints.map(|(seq, hint)| (seq, Found::Hint(hint))).into();
        keeper.step(HandoffInput::PeerUp);
        assert_eq!((keeper.in_flight.as_slice(), keeper.removed), ([2, 3].as_slice(), [(1, Removed::Expired)].into()));
    }

    /// Pages of unreadable hints, and one readable hint.
    #[test]
    fn what_cannot_be_delivered_holds_up_nothing() {
        let mut keeper = Keeper::new(0);
        keeper.kept = (1..=5).map(|seq| (seq, Found::Damaged)).collect();
        keeper.kept.insert(6, Found::Hint(hint(0, true)));
        keeper.step(HandoffInput::PeerUp);
        let given_up = (1..=5).map(|seq| (seq, Removed::GivenUp)).collect();
        assert_eq!((keeper.in_flight.as_slice(), &keeper.removed), ([6].as_slice(), &given_up));
    }

    /// Removals take effect only after the next load.
    #[test]
    fn what_was_removed_and_is_still_found_is_not_sent_again() {
        let mut machine = Handoff::new(with(Options::default()));
        let mut step = |input| {
            let mut out = Vec::new();
            machine.step(Tick(0), input, &mut out, &mut Notes::default());
            (out, machine.gone.iter().copied().collect::<Vec<_>>())
        };
        let page = |seqs: &[u64]| {
            let hints = seqs.iter().map(|seq| (*seq, Found::Hint(hint(0, true)))).collect();
            HandoffInput::Loaded { hints, now_ms: 0 }
        };
        step(HandoffInput::PeerUp);
        step(page(&[1]));
        let (out, gone) = step(HandoffInput::Answered { seq: 1, reply: Some(ReplicaReply::Stored) });
        assert_eq!((out.len(), gone), (2, vec![1]), "removed, and the next page is loaded");
        let (out, gone) = step(page(&[1, 2]));
        assert_eq!((out, gone), (vec![HandoffEffect::Send { seq: 2, hint: hint(0, true) }], vec![1]));
        step(HandoffInput::Answered { seq: 2, reply: None });
        step(HandoffInput::Timer);
        assert_eq!(step(page(&[2])).1, [], "it has left the store");
    }

    #[test]
    fn only_a_refusal_for_good_gives_up_a_hint_and_never_the_only_copy() {
        let refused = |refusal| Some(ReplicaReply::Refused(refusal));
        let stories = [
            (Some(ReplicaReply::Stored), Some(Removed::Delivered), Some(Removed::Delivered)),
            (refused(Refusal::Malformed), Some(Removed::GivenUp), None),
            (refused(Refusal::Overloaded), None, None),
            (None, None, None),
        ];
        for (reply, fate, fate_as_only_copy) in stories {
            for (only_copy, expected) in [(false, fate), (true, fate_as_only_copy)] {
                let mut keeper = Keeper::new(0);
                keeper.kept.insert(7, Found::Hint(hint(5_000, only_copy)));
                keeper.step(HandoffInput::PeerUp);
                keeper.step(HandoffInput::Answered { seq: 7, reply: reply.clone() });
                assert_eq!(keeper.removed.get(&7).copied(), expected, "{reply:?}");
            }
        }
    }

    #[test]
    fn a_hint_not_taken_is_lost_with_the_bugs_that_say_so() {
        for (defect, kept) in [(None, 1), (Some(Defect::HintDeletedBeforeAck), 0), (Some(Defect::OnlyCopyGivenUp), 0)] {
            let mut keeper = Keeper::new(1);
            keeper.machine = Handoff::new(with(Options { defect, ..Options::default() }));
            keeper.step(HandoffInput::PeerUp);
            keeper.step(HandoffInput::Answered { seq: 1, reply: None });
            assert_eq!(keeper.kept.len(), kept);
        }
    }

    proptest! {
        /// Whatever goes wrong on the way, no hint is lost without having been delivered, and a healthy replica gets
        /// all of them.
        #[test]
        fn no_hint_is_removed_undelivered(choices in prop::collection::vec((any::<u8>(), 0..10u8), 0..120)) {
            let mut keeper = Keeper::new(12);
            let mut delivered = BTreeSet::new();
            keeper.step(HandoffInput::PeerUp);
            for (choice, kind) in choices {
                match kind {
                    0 => { keeper.in_flight.clear(); keeper.step(HandoffInput::PeerDown); }
                    1 => keeper.step(HandoffInput::PeerUp),
                    2 => keeper.step(HandoffInput::Timer),
                    _ if keeper.in_flight.is_empty() => {}
                    _ => {
                        let index = usize::from(choice) % keeper.in_flight.len();
                        let seq = keeper.in_flight.swap_remove(index);
                        if kind < 8 {
                            delivered.insert(seq);
                            keeper.stored(seq);
                        } else {
                            keeper.step(HandoffInput::Answered { seq, reply: None });
                        }
                    }
                }
                prop_assert!((1..=12).all(|seq| keeper.kept.contains_key(&seq) || delivered.contains(&seq)));
            }
            keeper.in_flight.clear();
            keeper.step(HandoffInput::PeerDown);
            keeper.step(HandoffInput::PeerUp);
            while let Some(seq) = keeper.in_flight.pop() {
                keeper.stored(seq);
            }
            prop_assert!(keeper.kept.is_empty());
        }
    }
}

//! Tombstone garbage collection without a grace period.
//!
//! **Promise.** A deleted key stays deleted, however late an old value arrives, and however long its sender was
//! unreachable. This depends on no clock.
//!
//! **How.** Each write has a unique *dot*: a node, a [key epoch](quorate_protocol::KeyEpoch) and a counter. A node
//! never uses one key epoch for two keys. So a few bits per key epoch record for ever that its key was deleted, and the
//! tombstone can be *purged*, which means removed. Key epochs are consecutive, and so are most deleted keys: a hundred
//! thousand of them take some ten kilobytes.
//!
//! **Rules.**
//! - *Upon a key of which only a tombstone is left*: ask all other replicas whether they hold exactly the same
//!   (`Records::retire` in `quorate_node`). A replica ends its key epoch durably before it says yes. So it never issues
//!   another dot in it.
//! - *Upon that request after a restart*: say no until all other replicas have accepted this incarnation. From then on
//!   they refuse the writes that an earlier incarnation sent and lost.
//! - *Upon yes from all, twice* ([`Purging`]): note the key epochs, then remove the record. Each replica purges for
//!   itself. It may then tell another replica, which need not ask the unreachable ones.
//! - *Upon a value with a dot of a noted key epoch*: it was deleted. Acknowledge it, and do not store it.
//! - *Upon a session that has seen such dots*: do not wait for them.
//!
//! **Open key epochs.** Home replicas cannot end the key epoch of a former replica or a fallback. Such a key epoch is
//! *open*: it may have dots that the replicas have not seen, which are in hints, in flight, or not yet issued. The
//! replicas do not ask that key epoch's node, which may be gone for good.
//! - *Upon such a key epoch*: note only the dots that the tombstone covered. Any other dot is an ordinary write.
//! - *Upon a fallback that is now a home replica*: the key epoch stays open. Its yes covers its record, not its hints.
//! - *Upon telling another replica of a purge*: say which key epochs are open. The replicas may have changed.
//!
//! An expired value counts as deleted once it has expired by every node's clock. It stays in the record until the
//! purge. Otherwise a Paxos register that has not seen it would treat the value that it replaced as the newest.
//! But a Paxos round first removes a date that would hold for later entries or counts ([`must_expire_first`]).
//!
//! **Paxos registers.** A replica must remember a register's promises and operation ids. So the replicas first end the
//! register, in an ordinary Paxos round ([`to_end`]). Then no state continues it, and what a replica must remember fits
//! into two numbers for all keys, a [`Past`].
//! - *Upon a deleted key whose operations are too old for clients to retry*: end its register.
//! - *Upon a register that ended in the same state on all replicas*: every replica has promised at least that state's
//!   ballot. Note the past with the key epochs, then remove the record.
//! - *From then on*: promise no ballot below the noted one, for any key, and tell proposers which operations may be
//!   forgotten.
//! - *Upon a state of a purged register*: do not store it. Its final state is an exception if the key was written
//!   again: replicas that have not purged then keep their records, and all must hold the same.
//! - *Upon a purged tombstone, in a register that has no version*: store the tombstone, for the same reason.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::limits::CONTEXT_LEN_MAX;
use quorate_protocol::paxos::dedup::AGE_MS_MAX;
use quorate_protocol::paxos::{Ballot, Past, PaxosState};
pub use quorate_protocol::replica::Retired;
use quorate_protocol::{Actor, BootId, Context, Defect, Dot, KeyRecord, Options, Siblings};
use quorate_ring::{NodeId, PreferenceList};
use roaring::RoaringBitmap;

/// How many key epochs share one stored part.
const EPOCHS_PER_PART: u64 = 1 << 16;

/// The first and last number of consecutive dots.
type Span = (u64, u64);

/// The span of all dots of a key epoch that has ended.
const WHOLE: Span = (1, u64::MAX);

/// The byte that comes before each further span in a stored part. No bitmap begins with this byte.
const SPAN_FOLLOWS: u8 = 0;

/// The note that a replica keeps when it purges a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Purge {
    /// The context that the key's record held.
    pub deleted: Context,
    /// The key epochs of that context that may have more dots.
    pub open: Vec<Actor>,
}

impl Purge {
    /// The purge of a key whose key epochs have all ended.
    #[must_use]
    pub fn whole(deleted: Context) -> Self {
        Self { deleted, open: Vec::new() }
    }
}

/// Identifies a group of a node's key epochs that are stored together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct PartId {
    /// The node that gave out the dots.
    pub node: NodeId,
    /// The incarnation that began the Paxos registers of these dots; zero for eventual writes.
    pub boot: BootId,
    /// The index of the part.
    pub number: u64,
}

impl PartId {
    fn of(actor: Actor) -> (Self, u32) {
        let (node, boot, epoch) = match actor {
            Actor::Node { node, epoch } => (node, BootId(0), epoch.0),
            Actor::Chain(Ballot { node, boot, counter, .. }) => (node, boot, counter),
        };
        let bit = u32::try_from(epoch % EPOCHS_PER_PART).expect("below 2^16");
        (Self { node, boot, number: epoch / EPOCHS_PER_PART }, bit)
    }
}

/// A replica's memory of purged keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Purged {
    /// For each span of dots, the key epochs in which those dots were deleted. Most key epochs have ended or are short,
    /// so spans are few.
    epochs: BTreeMap<PartId, BTreeMap<Span, RoaringBitmap>>,
    past: Past,
}

impl Purged {
    /// Whether the key epoch of `actor` has ended, and all its dots are purged.
    #[must_use]
    pub fn has(&self, actor: Actor) -> bool {
        let (part, bit) = PartId::of(actor);
        self.epochs.get(&part).and_then(|spans| spans.get(&WHOLE)).is_some_and(|epochs| epochs.contains(bit))
    }

    /// Whether a dot is purged.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.first_left(dot) > dot.n
    }

    /// Returns the number of the actor's first dot, at or after `from`, that is not purged.
    fn first_left(&self, from: Dot) -> u64 {
        let (part, bit) = PartId::of(from.actor);
        self.epochs.get(&part).into_iter().flatten().fold(from.n, |n, (&(first, last), epochs)| {
            if (first..=last).contains(&n) && epochs.contains(bit) { last.saturating_add(1) } else { n }
        })
    }

    /// Whether a context has dots, and all are purged.
    #[must_use]
    pub fn has_all(&self, context: &Context) -> bool {
        !context.is_empty() && context.spans().all(|(first, last)| self.first_left(first) > last)
    }

    /// Whether all dots of `actor` in a context are purged.
    #[must_use]
    pub fn has_all_of(&self, actor: Actor, context: &Context) -> bool {
        context.spans().all(|(first, last)| first.actor != actor || self.first_left(first) > last)
    }

    /// A context without its purged dots. Each remaining dot of an open key epoch needs its own entry, so only the
    /// newest stay, up to the limit of a context.
    #[must_use]
    pub fn left_in(&self, context: &Context) -> Context {
        let is_noted = |actor| {
            let (part, bit) = PartId::of(actor);
            self.epochs.get(&part).is_some_and(|spans| spans.values().any(|epochs| epochs.contains(bit)))
        };
        let noted = context.spans().filter(|(first, _)| is_noted(first.actor));
        let each_max = CONTEXT_LEN_MAX.div_ceil(context.len().max(1));
        let dots = noted.flat_map(|(first, last)| {
            (self.first_left(first)..=last).rev().take(each_max).map(move |n| Dot { n, ..first })
        });
        dots.filter(|dot| !self.covers(*dot)).fold(context.without_actors(is_noted), Context::with)
    }

    /// Returns the answer for a replica that holds a key as `deleted`, if those dots were purged.
    pub fn retired(&self, deleted: &Context, options: Options) -> Option<Retired> {
        self.has_all(deleted).then(|| {
            let open: Vec<Actor> = deleted.each_actor().filter(|actor| !self.has(*actor)).collect();
            let is_whole = open.is_empty() || options.has(Defect::PurgedOpenRunUntold);
            if is_whole { Retired::Everywhere } else { Retired::EverywhereBut(open) }
        })
    }

    /// Whether one of these versions is a value that was deleted.
    #[must_use]
    pub fn has_value_of(&self, versions: &Siblings) -> bool {
        !self.epochs.is_empty() && versions.value_dots().any(|dot| self.covers(dot))
    }

    /// Whether a state belongs to a purged Paxos register, and is not its final state.
    #[must_use]
    pub fn has_state(&self, state: &PaxosState) -> bool {
        self.has(Actor::Chain(state.inc)) || self.has_value_of(&state.siblings)
    }

    /// Returns this replica's memory of purged Paxos registers.
    #[must_use]
    pub fn past(&self) -> Past {
        self.past
    }

    /// Records the bounds on a Paxos register's forgotten state. The caller must store these bounds before it removes
    /// the record.
    pub fn add_past(&mut self, past: Past) {
        self.past = self.past.and(past);
    }

    /// Incoming versions without the purged ones. None if there is nothing to remove.
    #[must_use]
    pub fn left_of(&self, versions: &Siblings) -> Option<Siblings> {
        if self.epochs.is_empty() {
            None
        } else if self.has_all(versions.context()) {
            Some(Siblings::empty())
        } else {
            self.without_values(versions)
        }
    }

    /// Incoming versions without the purged values, but with their whole context. None if there is nothing to remove.
    #[must_use]
    pub fn without_values(&self, versions: &Siblings) -> Option<Siblings> {
        let paged = versions.paged_values_in(|actor| {
            let (part, bit) = PartId::of(actor);
            self.epochs.get(&part).into_iter().flatten().filter(move |(_, it)| it.contains(bit)).map(|(span, _)| *span)
        });
        let has_purged = !paged.is_empty() || self.has_value_of(versions);
        has_purged.then(|| versions.without_values_of(|dot| self.covers(dot), &paged))
    }

    /// Whether a record must take even a context of which all dots are purged. A register without a version, such as
    /// one that has only settled an operation, keeps the other replicas from purging that context.
    #[must_use]
    pub fn takes_purged_context(&self, record: &KeyRecord) -> bool {
        let goes_on = record.paxos.accepted.as_ref().is_some_and(|last| !last.state.is_initial());
        goes_on && (record.eventual.is_empty() || self.has_all(record.eventual.context()))
    }

    /// Notes the key epochs of keys that all replicas have seen deleted. Returns the parts that the caller must store
    /// before it removes a record. They include parts noted before, since that write may have failed.
    pub fn add<'a>(&mut self, purges: impl IntoIterator<Item = &'a Purge>) -> BTreeSet<PartId> {
        let mut parts = BTreeSet::new();
        for Purge { deleted, open } in purges {
            for (first, last) in deleted.spans() {
                let (part, bit) = PartId::of(first.actor);
                let span = if open.contains(&first.actor) { (first.n, last) } else { WHOLE };
                self.epochs.entry(part).or_default().entry(span).or_default().insert(bit);
                parts.insert(part);
            }
        }
        parts
    }

    /// Merges what a peer remembers. Call it before pulling any record from that peer. Returns the parts that change.
    pub fn merge(&mut self, other: &Self) -> BTreeSet<PartId> {
        let mut changed = BTreeSet::new();
        for (part, spans) in &other.epochs {
            for (span, epochs) in spans {
                let here = self.epochs.entry(*part).or_default().entry(*span).or_default();
                changed.extend((!epochs.is_subset(here)).then_some(*part));
                *here |= epochs;
            }
        }
        self.add_past(other.past);
        changed
    }

    /// Returns the ids of all stored parts.
    pub fn parts(&self) -> impl Iterator<Item = PartId> {
        self.epochs.keys().copied()
    }

    /// Encodes a part for storage: its bitmaps, each after its span unless the span is the whole key epoch.
    #[must_use]
    pub fn part(&self, part: PartId) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (span, epochs) in self.epochs.get(&part).into_iter().flatten() {
            if *span != WHOLE {
                bytes.push(SPAN_FOLLOWS);
                bytes.extend([span.0, span.1].into_iter().flat_map(u64::to_be_bytes));
            }
            epochs.serialize_into(&mut bytes).expect("memory takes bytes");
        }
        bytes
    }

    /// Loads a stored part. False if the bytes are invalid.
    pub fn load(&mut self, part: PartId, bytes: &[u8]) -> bool {
        parse_part(bytes).is_some_and(|spans| self.epochs.insert(part, spans).is_none())
    }
}

fn parse_part(mut bytes: &[u8]) -> Option<BTreeMap<Span, RoaringBitmap>> {
    let mut spans = BTreeMap::new();
    while spans.is_empty() || !bytes.is_empty() {
        let mut span = WHOLE;
        if let [SPAN_FOLLOWS, rest @ ..] = bytes {
            let (first, rest) = rest.split_first_chunk()?;
            let (last, rest) = rest.split_first_chunk()?;
            (span, bytes) = ((u64::from_be_bytes(*first), u64::from_be_bytes(*last)), rest);
        }
        spans.insert(span, RoaringBitmap::deserialize_from(&mut bytes).ok()?);
    }
    Some(spans)
}

/// Returns the time before which all operations of a deleted key's Paxos register must have been issued, if the
/// register can end now.
#[must_use]
pub fn to_end(record: &KeyRecord, now_ms: u64, options: Options) -> Option<u64> {
    let accepted = record.paxos.accepted.as_ref().filter(|accepted| accepted.ballot == record.paxos.decided)?;
    let before_ms = end_before_ms(now_ms, options);
    let goes_on = record.is_gone(now_ms) && record.deleted(now_ms, options).is_none();
    (goes_on && accepted.state.once.latest_ms() < before_ms).then_some(before_ms)
}

/// Returns the time before which all of a register's operations must have been issued for the register to end. A
/// client's retry must not be refused because the key has forgotten the operation.
#[must_use]
pub fn end_before_ms(now_ms: u64, options: Options) -> u64 {
    if options.awkward.remember_little { u64::MAX } else { now_ms.saturating_sub(AGE_MS_MAX) }
}

/// Whether a Paxos round must remove a key's expiry date before the purge. A replica that has purged the key would take
/// a new entry or count, and on the others that date would hold for it. `may_count`: the bucket's counts merge.
#[must_use]
pub fn must_expire_first(record: &KeyRecord, may_count: bool, options: Options) -> bool {
    let is_inherited = may_count || !record.eventual.is_plain();
    is_inherited && record.eventual.expires_ms().is_some() && !options.has(Defect::PurgedWithDate)
}

/// Whether this node ends the Paxos registers of the keys with these replicas. The first replica that is up does so.
#[must_use]
pub fn ends_registers(replicas: &PreferenceList, down: &BTreeSet<NodeId>, me: NodeId) -> bool {
    replicas.iter().find(|replica| !down.contains(replica)) == Some(me)
}

/// A purge in progress: a deleted key, and the replicas that have yet to confirm its tombstone.
///
/// The node asks all replicas twice. With its first yes, each ends its key epoch. But a replica that crashed may say
/// yes although it has issued and lost another dot. The replicas that hold that dot say no the second time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Purging {
    purge: Purge,
    asked: BTreeSet<NodeId>,
    missing: BTreeSet<NodeId>,
    is_second: bool,
}

impl Purging {
    /// How often each replica is asked.
    pub const ROUNDS: usize = 2;

    /// Begins a purge that asks only the home replicas. Key epochs that they cannot end stay open.
    #[must_use]
    pub fn begin(deleted: Context, replicas: &PreferenceList, me: NodeId, options: Options) -> Self {
        let is_open = |actor: &Actor| match *actor {
            Actor::Node { node, .. } if !replicas.contains(node) => !options.has(Defect::PurgedOpenRunWhole),
            Actor::Node { epoch, .. } => epoch.is_of_fallback() && !options.has(Defect::PurgedFallbackTrusted),
            Actor::Chain(_) => false,
        };
        let purge = Purge { open: deleted.each_actor().filter(is_open).collect(), deleted };
        let replicas = replicas.iter().filter(|replica| *replica == me || !options.has(Defect::PurgedUnasked));
        let asked: BTreeSet<NodeId> = replicas.collect();
        Self { purge, missing: asked.clone(), asked, is_second: options.has(Defect::PurgedAskedOnce) }
    }

    /// Returns the context that the key's record held when the key was deleted.
    #[must_use]
    pub fn deleted(&self) -> &Context {
        &self.purge.deleted
    }

    /// Returns the note to keep, once all replicas have seen the key deleted.
    #[must_use]
    pub fn into_purge(self) -> Purge {
        self.purge
    }

    /// The replicas to ask now.
    #[must_use]
    pub fn missing(&self) -> &BTreeSet<NodeId> {
        &self.missing
    }

    /// Whether all have said yes once. Responses from the first round no longer count.
    #[must_use]
    pub fn is_second(&self) -> bool {
        self.is_second
    }

    /// Counts the response of a replica, perhaps this one, to a request of the current round.
    pub fn hear(&mut self, from: NodeId, answer: Retired) {
        match answer {
            Retired::No => {}
            Retired::Here => {
                self.missing.remove(&from);
                if self.missing.is_empty() && !self.is_second {
                    (self.missing, self.is_second) = (self.asked.clone(), true);
                }
            }
            Retired::Everywhere => (self.missing, self.purge.open) = (BTreeSet::new(), Vec::new()),
            Retired::EverywhereBut(open) => (self.missing, self.purge.open) = (BTreeSet::new(), open),
        }
    }

    /// Whether all replicas have confirmed the tombstone, so that the record may be removed.
    #[must_use]
    pub fn is_seen_by_all(&self) -> bool {
        self.missing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_protocol::pages::Pager;
    use quorate_protocol::paxos::dedup::Recorded;
    use quorate_protocol::paxos::state::Authorship;
    use quorate_protocol::paxos::{Accepted, Change};
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{Body, ClientId, KeyEpoch, OpId, Version};

    use super::*;

    fn dot(node: u64, run: u64, n: u64) -> Dot {
        Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(run) }, n }
    }

    fn written(seen: &Context, dot: Dot, body: Body) -> Siblings {
        Siblings::delta(seen.clone(), dot, Version { body, hlc: Hlc(1), op: None, is_blind: false })
    }

    fn value() -> Body {
        Body::Value(Bytes::from_static(b"v"))
    }

    #[test]
    fn an_old_value_is_not_taken_and_a_new_one_is() {
        let old = written(&Context::empty(), dot(1, 7, 1), value());
        let deleted = written(old.context(), dot(2, 70_000, 1), Body::Tombstone);
        let mut purged = Purged::default();
        assert_eq!(purged.left_of(&old), None);
        let parts = purged.add([&Purge::whole(deleted.context().clone())]);
        assert_eq!(parts.len(), 2);
        assert_eq!(
            [&old, &deleted].map(|versions| purged.left_of(versions)),
            [Some(Siblings::empty()), Some(Siblings::empty())]
        );

        let new = written(deleted.context(), dot(1, 8, 1), value());
        assert_eq!(purged.left_of(&new), None);
        let left = purged.left_of(&old.clone().merged(&written(&Context::empty(), dot(1, 8, 1), value())));
        assert_eq!(left.expect("half of it is old").live().map(|(dot, _)| dot).collect::<Vec<_>>(), [dot(1, 8, 1)]);
    }

    #[test]
    fn of_an_open_run_exactly_the_deleted_dots_are_purged() {
        let dots = |set: u8| (1..=4).filter(move |n| set >> (n - 1) & 1 == 1).map(|n| dot(1, 7, n));
        let context = |set| dots(set).fold(Context::empty(), Context::with);
        let purge = |set| Purge { deleted: context(set).with(dot(1, 8, 1)), open: vec![dot(1, 7, 1).actor] };
        for (here, there) in (0..=u8::MAX).map(|both| (both / 16, both % 16)) {
            let [mut purged, mut other, mut sent] = <[Purged; 3]>::default();
            purged.add([&purge(here)]);
            assert!(other.add([&purge(there)]).into_iter().all(|part| sent.load(part, &other.part(part))));
            purged.merge(&sent);
            assert!(purged.has(dot(1, 8, 1).actor) && !purged.has(dot(1, 7, 1).actor));
            for asked in 1..16 {
                let left = asked & !(here | there);
                assert_eq!(purged.left_in(&context(asked)), context(left));
                assert_eq!(purged.has_all(&context(asked)), left == 0);
            }
        }
    }

    /// One read with a forged context once kept a node busy for ever.
    #[test]
    fn what_is_left_of_a_long_open_run_is_bounded() {
        let mut purged = Purged::default();
        purged.add([&Purge { deleted: Context::empty().with(dot(1, 7, 1)), open: vec![dot(1, 7, 1).actor] }]);
        let left = purged.left_in(&(1..=50_000).map(|n| dot(1, 7, n)).fold(Context::empty(), Context::with));
        assert!(left.len() <= CONTEXT_LEN_MAX && left.covers(dot(1, 7, 50_000)));
    }

    #[test]
    fn what_is_stored_is_found_again_and_takes_little() {
        let mut purged = Purged::default();
        let epochs: Vec<Purge> = (1..=300_000).map(|run| Purge::whole(Context::empty().with(dot(1, run, 1)))).collect();
        let parts = purged.add(&epochs);
        assert_eq!(purged.add(&epochs), parts);
        let stored: Vec<(PartId, Vec<u8>)> = parts.into_iter().map(|part| (part, purged.part(part))).collect();
        assert!(stored.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() < 50_000);
        let mut found = Purged::default();
        assert!(stored.iter().all(|(part, bytes)| found.load(*part, bytes)));
        assert_eq!(found, purged);
        assert!(!found.load(PartId { node: NodeId(1), boot: BootId(0), number: 99 }, b"no bits"));
    }

    #[test]
    fn a_chain_ends_when_its_key_was_deleted_and_nobody_repeats_its_operations() {
        let ballot = |counter| Ballot { counter, node: NodeId(1), boot: BootId(1), ..Ballot::ZERO };
        let author = |counter| Authorship { ballot: ballot(counter), hlc: Hlc(1), op: None };
        let op = OpId { client: ClientId(1), lane: 0, seq: 1, issued_ms: 1_000 };
        let record = |state: &PaxosState| {
            let mut record = KeyRecord::default();
            let chosen = Accepted { ballot: ballot(9), state: state.clone() };
            record.paxos.learn(&chosen, &mut record.eventual).expect("one state");
            record
        };
        let options = Options::default();
        let put = PaxosState::default()
            .apply(&Change::Write(Body::Value(Bytes::from_static(b"v"))), author(1), &Pager::none())
            .0;
        let put = put.record(&op, Recorded::Settled, author(1)).expect("there is room");
        let (later, deleted) =
            (1_001 + AGE_MS_MAX, put.apply(&Change::Write(Body::Tombstone), author(2), &Pager::none()).0);
        assert_eq!(to_end(&record(&put), later, options), None, "it has a value");
        assert_eq!(to_end(&record(&deleted), later - 1, options), None, "too early");
        let before_ms = to_end(&record(&deleted), later, options).expect("it can end");
        let ended = record(&deleted.apply(&Change::End { before_ms }, author(3), &Pager::none()).0);
        assert_eq!(to_end(&ended, later, options), None, "it has ended");

        let mut purged = Purged::default();
        purged.add([&Purge::whole(ended.deleted(later, options).expect("nothing else is left"))]);
        assert!(purged.has_state(&put) && purged.has_state(&deleted));
        let new = PaxosState::default()
            .apply(&Change::Write(Body::Value(Bytes::from_static(b"w"))), author(10), &Pager::none())
            .0;
        assert!(!purged.has_state(&new));
    }

    #[test]
    fn a_record_goes_once_all_homes_have_seen_it_deleted() {
        let replicas = PreferenceList::new([1, 2, 3].map(NodeId)).expect("distinct");
        let of = |node| Context::empty().with(dot(node, 1, 1));
        let begun = |deleted| Purging::begin(deleted, &replicas, NodeId(2), Options::default());
        let mut purging = begun(of(1));
        for is_second in [false, true] {
            for replica in [1, 1, 2, 3] {
                assert!(purging.is_second() == is_second && !purging.is_seen_by_all());
                purging.hear(NodeId(3), Retired::No);
                purging.hear(NodeId(replica), Retired::Here);
            }
        }
        assert!(purging.is_seen_by_all(), "all have said so twice");
        assert_eq!(purging.into_purge(), Purge::whole(of(1)));
        let fallback = dot(1, KeyEpoch(2).of_fallback().0, 1);
        let mut purging = begun(of(4).with(fallback));
        assert!(purging.missing().iter().copied().eq(replicas.iter()));
        assert_eq!(purging.clone().into_purge().open, [fallback.actor, dot(4, 1, 1).actor]);
        purging.hear(NodeId(3), Retired::Everywhere);
        assert!(purging.is_seen_by_all(), "one that has purged it knows that all have seen it deleted");
    }
}

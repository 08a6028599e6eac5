//! Deleted keys whose records are gone.
//!
//! **Promise.** A key that was deleted stays deleted, however late an old value of it arrives, and however long its
//! sender was away. No clock is part of that.
//!
//! **How.** All dots that a node gives out for a key belong to runs of their own, which no other key has
//! ([`KeyEpoch`](quorate_protocol::KeyEpoch)). So a few bits for each run say for ever that its key was deleted, and
//! the record can go. Runs follow each other, and so do most keys that are deleted: a hundred thousand of them take
//! some ten kilobytes.
//!
//! **Rules.**
//! - *Upon a key of which nothing but its deletion is left*: ask all other home replicas whether they hold exactly the
//!   same ([`Records::retire`](quorate_node::replica::records::Records::retire)). Whoever says yes has ended its own run of dots for the key
//!   first, durably. So nobody ever gives out another dot of these runs.
//! - *Upon that question after a restart*: say no until all other home replicas have accepted this run of the node.
//!   Then they take no write any more that an earlier one sent and has lost.
//! - *Upon yes from all, twice* ([`Purging`]): note the runs, then remove the record. Each replica does so for
//!   itself. One that has may tell another one, which then need not ask those that are away.
//! - *Upon a value whose dot belongs to a noted run*: it was deleted. It is acknowledged and not taken.
//! - *Upon a session that has seen such dots*: they are not waited for.
//!
//! **Open runs.** The homes cannot end the run of a former home or of a fallback. It may have more dots than they have
//! seen: in hints, under way, or still to be given out. Its node is not asked, and may be gone for good.
//! - *Upon such a run*: note only those of its dots that the deleted record held. Any other is a write like all others.
//! - *Upon a fallback that has become a home*: the run stays open. Its yes speaks of its record, not of its hints.
//! - *Upon telling another replica that a key was purged*: say which runs are open. The homes may be others by now.
//!
//! What has expired is as good as deleted, here too, once it has by the clock of every node. Until its record goes it
//! stays as it is: without it, what it had replaced would be taken for the newest by a chain that has not seen it.
//!
//! **Keys with a chain.** A chain must be remembered: by what was promised in it, and by the operations that it
//! contains. So it is ended first, by an agreement like every other one ([`to_end`]). Then nothing continues it, and
//! what its replicas must know fits into two numbers for all keys, a [`Past`].
//! - *Upon a deleted key whose operations are all so old that nobody repeats them*: end its chain.
//! - *Upon a chain that ended at the same place on all home replicas*: they have all promised as much. Note the past
//!   with the runs, then remove the record.
//! - *From then on*: promise nothing below that, for any key, and tell proposers which operations may be forgotten.
//! - *Upon a state of a chain that was purged*: it is not taken. Its end is if the key was written anew: then those
//!   that have not removed their records keep them, and all are to hold the same.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::limits::CONTEXT_LEN_MAX;
use quorate_protocol::paxos::dedup::AGE_MS_MAX;
use quorate_protocol::paxos::{Ballot, Past, PaxosState};
pub use quorate_protocol::replica::Retired;
use quorate_protocol::{Actor, BootId, Context, Defect, Dot, KeyRecord, Options, Siblings};
use quorate_ring::{NodeId, PreferenceList};
use roaring::RoaringBitmap;

/// Runs whose bits are stored together.
const RUNS_OF_PART: u64 = 1 << 16;

/// The numbers of the first and the last of some dots that follow each other.
type Span = (u64, u64);

/// All dots of a run that has ended.
const WHOLE: Span = (1, u64::MAX);

/// Comes before each other span in a stored part. No bitmap begins with it.
const SPAN_FOLLOWS: u8 = 0;

/// What is to be noted of a key whose record goes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Purge {
    /// What the record held.
    pub deleted: Context,
    /// Those of its runs that may have more dots.
    pub open: Vec<Actor>,
}

impl Purge {
    /// Of a key whose runs have all ended.
    #[must_use]
    pub fn whole(deleted: Context) -> Self {
        Self { deleted, open: Vec::new() }
    }
}

/// Which runs of a node are stored together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartId {
    /// The node that gave out the dots.
    pub node: NodeId,
    /// The start of that node which began the chains that gave them out; zero for eventual writes.
    pub boot: BootId,
    /// Counts the parts of its runs.
    pub number: u64,
}

impl PartId {
    fn of(actor: Actor) -> (Self, u32) {
        let (node, boot, run) = match actor {
            Actor::Node { node, epoch } => (node, BootId(0), epoch.0),
            Actor::Chain(Ballot { node, boot, counter, .. }) => (node, boot, counter),
        };
        let bit = u32::try_from(run % RUNS_OF_PART).expect("below 2^16");
        (Self { node, boot, number: run / RUNS_OF_PART }, bit)
    }
}

/// What is remembered of deleted keys whose records are gone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Purged {
    /// For each span, the runs in which these dots were deleted. Most runs have ended or are short, so spans are few.
    runs: BTreeMap<PartId, BTreeMap<Span, RoaringBitmap>>,
    past: Past,
}

impl Purged {
    /// Whether the run of `actor` has ended, and all its dots belong to such a key.
    #[must_use]
    pub fn has(&self, actor: Actor) -> bool {
        let (part, bit) = PartId::of(actor);
        self.runs.get(&part).and_then(|spans| spans.get(&WHOLE)).is_some_and(|runs| runs.contains(bit))
    }

    /// Whether a dot belongs to such a key.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.first_left(dot) > dot.n
    }

    /// The number of the first dot of a run, from this one on, that does not belong to such a key.
    fn first_left(&self, from: Dot) -> u64 {
        let (part, bit) = PartId::of(from.actor);
        self.runs.get(&part).into_iter().flatten().fold(from.n, |n, (&(first, last), runs)| {
            if (first..=last).contains(&n) && runs.contains(bit) { last.saturating_add(1) } else { n }
        })
    }

    /// Whether everything in a context belongs to such a key.
    #[must_use]
    pub fn has_all(&self, context: &Context) -> bool {
        !context.is_empty() && context.spans().all(|(first, last)| self.first_left(first) > last)
    }

    /// Whether all dots of `actor` in a context do.
    #[must_use]
    pub fn has_all_of(&self, actor: Actor, context: &Context) -> bool {
        context.spans().all(|(first, last)| first.actor != actor || self.first_left(first) > last)
    }

    /// A context without the dots that do. Each that is left of an open run takes an entry of its own, so only as many
    /// of the newest stay as a context may have.
    #[must_use]
    pub fn left_in(&self, context: &Context) -> Context {
        let is_noted = |actor| {
            let (part, bit) = PartId::of(actor);
            self.runs.get(&part).is_some_and(|spans| spans.values().any(|runs| runs.contains(bit)))
        };
        let noted = context.spans().filter(|(first, _)| is_noted(first.actor));
        let each_max = CONTEXT_LEN_MAX.div_ceil(context.len().max(1));
        let dots = noted.flat_map(|(first, last)| {
            (self.first_left(first)..=last).rev().take(each_max).map(move |n| Dot { n, ..first })
        });
        dots.filter(|dot| !self.covers(*dot)).fold(context.without_actors(is_noted), Context::with)
    }

    /// What to answer a replica that holds a key as `deleted`, if that was purged.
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
        !self.runs.is_empty() && versions.value_dots().any(|dot| self.covers(dot))
    }

    /// Whether a state is one of a chain that was purged, and not its end.
    #[must_use]
    pub fn has_state(&self, state: &PaxosState) -> bool {
        self.has(Actor::Chain(state.inc)) || self.has_value_of(&state.siblings)
    }

    /// What this replica has done in the chains of these keys.
    #[must_use]
    pub fn past(&self) -> Past {
        self.past
    }

    /// Notes what it has done in a chain whose record is to go, and must store before.
    pub fn add_past(&mut self, past: Past) {
        self.past = self.past.and(past);
    }

    /// What there is to take of versions that arrive, if that is not all.
    #[must_use]
    pub fn left_of(&self, versions: &Siblings) -> Option<Siblings> {
        if self.runs.is_empty() {
            None
        } else if self.has_all(versions.context()) {
            Some(Siblings::empty())
        } else {
            self.has_value_of(versions).then(|| versions.without_values_of(|dot| self.covers(dot)))
        }
    }

    /// Notes the runs of keys that all home replicas have seen deleted. Returns the parts that must be stored before a
    /// record goes, also if they were noted before: what was to store them may have failed.
    pub fn add<'a>(&mut self, purges: impl IntoIterator<Item = &'a Purge>) -> BTreeSet<PartId> {
        let mut parts = BTreeSet::new();
        for Purge { deleted, open } in purges {
            for (first, last) in deleted.spans() {
                let (part, bit) = PartId::of(first.actor);
                let span = if open.contains(&first.actor) { (first.n, last) } else { WHOLE };
                self.runs.entry(part).or_default().entry(span).or_default().insert(bit);
                parts.insert(part);
            }
        }
        parts
    }

    /// Takes in what another replica remembers, before any record of it is taken.
    pub fn merge(&mut self, other: &Self) {
        for (part, spans) in &other.runs {
            let here = self.runs.entry(*part).or_default();
            spans.iter().for_each(|(span, runs)| *here.entry(*span).or_default() |= runs);
        }
        self.add_past(other.past);
    }

    /// All parts.
    pub fn parts(&self) -> impl Iterator<Item = PartId> {
        self.runs.keys().copied()
    }

    /// A part as it is stored: its bitmaps, each after its span unless that is the whole run.
    #[must_use]
    pub fn part(&self, part: PartId) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (span, runs) in self.runs.get(&part).into_iter().flatten() {
            if *span != WHOLE {
                bytes.push(SPAN_FOLLOWS);
                bytes.extend([span.0, span.1].into_iter().flat_map(u64::to_be_bytes));
            }
            runs.serialize_into(&mut bytes).expect("memory takes bytes");
        }
        bytes
    }

    /// Takes in a part as it was stored. False if the bytes are invalid.
    pub fn load(&mut self, part: PartId, bytes: &[u8]) -> bool {
        parse_part(bytes).is_some_and(|spans| self.runs.insert(part, spans).is_none())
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

/// The time before which all operations on a deleted key must have been issued for its chain to end now; nothing if
/// there is no chain to end.
#[must_use]
pub fn to_end(record: &KeyRecord, now_ms: u64, options: Options) -> Option<u64> {
    let accepted = record.paxos.accepted.as_ref().filter(|accepted| accepted.ballot == record.paxos.decided)?;
    // Nobody who repeats an operation is to be refused because it was forgotten.
    let before_ms = if options.awkward.remember_little { u64::MAX } else { now_ms.saturating_sub(AGE_MS_MAX) };
    let goes_on = record.is_gone(now_ms) && record.deleted(now_ms, options).is_none();
    (goes_on && accepted.state.once.latest_ms() < before_ms).then_some(before_ms)
}

/// Whether it is up to this node to end the chains of some keys: to the first of their homes that is there.
#[must_use]
pub fn ends_chains(homes: &PreferenceList, down: &BTreeSet<NodeId>, me: NodeId) -> bool {
    homes.iter().find(|home| !down.contains(home)) == Some(me)
}

/// A deleted key whose record is to go, and who has still to say that it has seen it deleted.
///
/// All home replicas are asked twice. With its first yes, each ends its run of dots for the key. But one that crashed
/// may say yes although it had given out another dot, which it has lost and others hold. They say no the second time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Purging {
    purge: Purge,
    asked: BTreeSet<NodeId>,
    missing: BTreeSet<NodeId>,
    is_second: bool,
}

impl Purging {
    /// How often each home replica is asked.
    pub const ROUNDS: usize = 2;

    /// Only the homes are asked. The runs that they cannot end stay open.
    #[must_use]
    pub fn begin(deleted: Context, homes: &PreferenceList, me: NodeId, options: Options) -> Self {
        let is_open = |actor: &Actor| match *actor {
            Actor::Node { node, .. } if !homes.contains(node) => !options.has(Defect::PurgedOpenRunWhole),
            Actor::Node { epoch, .. } => epoch.is_of_fallback() && !options.has(Defect::PurgedFallbackTrusted),
            Actor::Chain(_) => false,
        };
        let purge = Purge { open: deleted.each_actor().filter(is_open).collect(), deleted };
        let homes = homes.iter().filter(|home| *home == me || !options.has(Defect::PurgedUnasked));
        let asked: BTreeSet<NodeId> = homes.collect();
        Self { purge, missing: asked.clone(), asked, is_second: options.has(Defect::PurgedAskedOnce) }
    }

    /// What the key's record held when it was deleted.
    #[must_use]
    pub fn deleted(&self) -> &Context {
        &self.purge.deleted
    }

    /// What to note, once all have seen the key deleted.
    #[must_use]
    pub fn into_purge(self) -> Purge {
        self.purge
    }

    /// Whom to ask now.
    #[must_use]
    pub fn missing(&self) -> &BTreeSet<NodeId> {
        &self.missing
    }

    /// Whether all have said yes once. Answers to earlier questions do not count any more.
    #[must_use]
    pub fn is_second(&self) -> bool {
        self.is_second
    }

    /// A home replica, perhaps this one, says what it knows, asked in the present round.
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

    /// Whether the record may go.
    #[must_use]
    pub fn is_seen_by_all(&self) -> bool {
        self.missing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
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
        Siblings::delta(seen.clone(), dot, Version { body, hlc: Hlc(1), op: None })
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
        let runs: Vec<Purge> = (1..=300_000).map(|run| Purge::whole(Context::empty().with(dot(1, run, 1)))).collect();
        let parts = purged.add(&runs);
        assert_eq!(purged.add(&runs), parts);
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
        let put = PaxosState::default().apply(&Change::Write(Body::Value(Bytes::from_static(b"v"))), author(1)).0;
        let put = put.record(&op, Recorded::Settled, author(1)).expect("there is room");
        let (later, deleted) = (1_001 + AGE_MS_MAX, put.apply(&Change::Write(Body::Tombstone), author(2)).0);
        assert_eq!(to_end(&record(&put), later, options), None, "it has a value");
        assert_eq!(to_end(&record(&deleted), later - 1, options), None, "too early");
        let before_ms = to_end(&record(&deleted), later, options).expect("it can end");
        let ended = record(&deleted.apply(&Change::End { before_ms }, author(3)).0);
        assert_eq!(to_end(&ended, later, options), None, "it has ended");

        let mut purged = Purged::default();
        purged.add([&Purge::whole(ended.deleted(later, options).expect("nothing else is left"))]);
        assert!(purged.has_state(&put) && purged.has_state(&deleted));
        let new = PaxosState::default().apply(&Change::Write(Body::Value(Bytes::from_static(b"w"))), author(10)).0;
        assert!(!purged.has_state(&new));
    }

    #[test]
    fn a_record_goes_once_all_homes_have_seen_it_deleted() {
        let homes = PreferenceList::new([1, 2, 3].map(NodeId)).expect("distinct");
        let of = |node| Context::empty().with(dot(node, 1, 1));
        let begun = |deleted| Purging::begin(deleted, &homes, NodeId(2), Options::default());
        let mut purging = begun(of(1));
        for is_second in [false, true] {
            for home in [1, 1, 2, 3] {
                assert!(purging.is_second() == is_second && !purging.is_seen_by_all());
                purging.hear(NodeId(3), Retired::No);
                purging.hear(NodeId(home), Retired::Here);
            }
        }
        assert!(purging.is_seen_by_all(), "all have said so twice");
        assert_eq!(purging.into_purge(), Purge::whole(of(1)));
        let fallback = dot(1, KeyEpoch(2).of_fallback().0, 1);
        let mut purging = begun(of(4).with(fallback));
        assert!(purging.missing().iter().copied().eq(homes.iter()));
        assert_eq!(purging.clone().into_purge().open, [fallback.actor, dot(4, 1, 1).actor]);
        purging.hear(NodeId(3), Retired::Everywhere);
        assert!(purging.is_seen_by_all(), "one that has purged it knows that all have seen it deleted");
    }
}

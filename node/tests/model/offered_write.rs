//! Every order of an offered write and its retry, beside another write, a delete, lost notes, a move and a purge.
//!
//! The coordinators are real [`Write`] machines, and the replicas run the real [`apply`] and [`mint`]. The model keeps
//! their notes and reserved dots. A request arrives at any time or never, and its reply arrives at once or never. The
//! first attempt runs at n0. The retry runs at n1, once the start deadline has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;

use quorate_anti_entropy::tombstones::{Purge, Purged};
use quorate_node::replica::dots::leave_out_purged;
use quorate_protocol::ids::Series;
use quorate_protocol::machine::{Effect, Input, Outbox, Timer};
use quorate_protocol::notes::Notes;
use quorate_protocol::pages::WorkingSet;
use quorate_protocol::paxos::Past;
use quorate_protocol::quorum::announce::{Announcement, Recalled, StoredAttempts};
use quorate_protocol::quorum::size::WriteQuorum;
use quorate_protocol::quorum::write::{Write, WritePlan};
use quorate_protocol::replica::record::{PartitionRecord, Role, WriteMode};
use quorate_protocol::replica::{Mint, Minting, ReplicaReply, ReplicaRequest, Seen, apply, mint};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{
    Actor, Attempt, Body, ClientId, Context, Defect, Dot, KeyEpoch, KeyRecord, Level, OpId, Options, ProtocolVersion,
    Siblings, Tick, Version,
};
use quorate_ring::{NodeId, PreferenceList, RingEpoch};
use xxhash_rust::xxh3::Xxh3Builder;

const MAJORITIES: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];
const VERSION: ProtocolVersion = ProtocolVersion::NEWEST;
const EPOCH: RingEpoch = RingEpoch(1);

/// The value that was acknowledged before, that of the offered write, and that of the other write.
const OLD: u8 = 1;
const OFFERED: u8 = 2;
const OTHER: u8 = 3;

/// The start deadline of the first attempt.
const BEGIN_BY: u64 = 10;

/// What may happen beside the write and its retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Beside {
    /// A client deletes the key at `quorum`.
    Delete,
    /// The same, and any replicas restart and lose their notes.
    Restarts,
    /// The same, and the key moves from n0 to a new node, to which n0 hands over what it holds.
    Move,
    /// The same, and the replicas purge the deleted key.
    Purge,
    /// Once the first attempt has ended, n0 takes another write of the same kind, which covers an unused dot.
    NextWrite,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    is_blind: bool,
    beside: Beside,
    options: Options,
}

#[derive(Clone, Default, Hash)]
struct State {
    replicas: [Siblings; 3],
    /// The dots that each replica has noted, each with whether the replica has stored the attempt.
    notes: [BTreeMap<Dot, bool>; 3],
    has_forgotten: [bool; 3],
    attempts: [Option<Write>; 2],
    /// The requests under way, each with its attempt and its receiver.
    requests: Vec<(usize, usize, ReplicaRequest)>,
    /// The dot of the first attempt, once that attempt has ended without using it.
    unused: Option<Dot>,
    /// What the first attempt's dot has replaced, at the replica that stored it first.
    first_delta: Option<Siblings>,
    is_dot_split: bool,
    now: u64,
    is_acknowledged: bool,
    /// Whether the retry could not learn of all attempts, since the replicas had forgotten.
    is_unsure: bool,
    /// Whether the delete began after the acknowledgement, or had read the write before the retry began.
    is_deleted_for_good: bool,
    has_delete: bool,
    has_other: bool,
    has_moved: bool,
    purged: Option<Context>,
}

fn op(value: u8) -> OpId {
    OpId { client: ClientId(value.into()), lane: OpId::EVENTUAL, seq: 1, issued_ms: 0 }
}

fn dot(node: usize, series: Series, n: u64) -> Dot {
    Dot { actor: Actor::Node { node: NodeId(node as u64), epoch: KeyEpoch(9).in_series(series) }, n }
}

fn delta(seen: Context, dot: Dot, body: Body, value: u8, is_blind: bool) -> Siblings {
    Siblings::delta(seen, dot, Version { body, hlc: Hlc(value.into()), op: Some(op(value)), is_blind })
}

fn old() -> Siblings {
    delta(Context::empty(), dot(7, Series::MAJORITY, 1), Body::Value(vec![OLD].into()), OLD, true)
}

fn holds(siblings: &Siblings, value: u8) -> bool {
    siblings.live().any(|(_, version)| version.value().is_some_and(|it| it[..] == [value]))
}

impl Scenario {
    fn dot(self, attempt: usize) -> Dot {
        dot(attempt, if self.is_blind { Series::MAJORITY } else { Series::WITH_CONTEXT }, 1)
    }

    fn plan(self, attempt: usize, context: Context) -> WritePlan {
        let homes = PreferenceList::new(Vec::from([0, 1, 2].map(NodeId))).expect("three nodes");
        let (is_retry, begin_by) = (attempt > 0, [BEGIN_BY, 1_000][attempt]);
        let seen = if self.is_blind { Seen::Blind } else { Seen::Context(old().context().clone()) };
        let (body, basis, dot) = (Body::Value(vec![OFFERED].into()), Box::default(), self.dot(attempt));
        let op = op(OFFERED);
        let write = Announcement { op, dot, context, begins_within_micros: 0, is_retry, needs_values: is_retry };
        WritePlan {
            me: NodeId(attempt as u64),
            role: Role::Home,
            level: Level::Quorum,
            epoch: EPOCH,
            since: EPOCH,
            version: VERSION,
            quorum: WriteQuorum::of(Level::Quorum, homes, EPOCH, self.options).expect("a level of writes"),
            down: BTreeSet::new(),
            mint: Mint { seen, body, op: Some(op), hlc: Hlc(2), siblings_max: 8, may_count: false, edit: None, basis },
            attempt: Attempt(attempt as u32),
            announcement: Some(Box::new(write)),
            offer_to: [1, 2].map(NodeId).into_iter().filter(|_| !is_retry).collect(),
            begin_by: Some(Tick(begin_by)),
            deadline: Tick(2_000),
            hint_after_micros: 2_000,
            search_micros: None,
            options: self.options,
        }
    }
}

impl State {
    fn purged(&self) -> Purged {
        let mut purged = Purged::default();
        purged.add(self.purged.clone().map(Purge::whole).as_ref());
        purged
    }

    fn store(&mut self, at: usize, delta: &Siblings) {
        let left = self.purged().left_of(delta);
        self.replicas[at].merge(left.as_ref().unwrap_or(delta));
    }

    /// Stores what an attempt has sent or minted.
    fn store_attempt(&mut self, at: usize, delta: &Siblings, scenario: Scenario) {
        self.store(at, delta);
        let own = delta.live().filter(|(_, version)| version.op == Some(op(OFFERED)));
        self.notes[at].extend(own.map(|(dot, _)| (dot, true)));
        if delta.dot_of(&op(OFFERED)) == Some(scenario.dot(0)) && !delta.context().covers(scenario.dot(1)) {
            self.is_dot_split |= self.first_delta.get_or_insert_with(|| delta.clone()) != delta;
        }
    }

    fn serve(&mut self, at: usize, mut request: ReplicaRequest, scenario: Scenario) -> ReplicaReply {
        let recalled = request.announcement().and_then(|write| {
            self.notes[at].entry(write.dot).or_default();
            let attempts = self.notes[at].keys().filter(|it| **it != write.dot).map(|it| (*it, 0)).collect();
            let forgot_micros_ago = self.has_forgotten[at].then_some(0);
            let has_any = self.notes[at].values().any(|is_stored| *is_stored);
            let stored = StoredAttempts { micros: Some(forgot_micros_ago.unwrap_or(u64::MAX)), has_any };
            write.is_retry.then_some((Recalled { attempts, forgot_micros_ago }, stored))
        });
        if let ReplicaRequest::Offer { epoch, offer } = &request
            && offer.begin_by < self.now
            && !scenario.options.has(Defect::LateOfferStored)
        {
            request = ReplicaRequest::Announce { epoch: *epoch, write: Box::new(offer.write.clone()) };
        }
        let (role, write_mode, past) = (Role::Home, WriteMode::Mixed, Past::default());
        let partition = PartitionRecord { version: VERSION, epoch: EPOCH, since: EPOCH, role, write_mode, past };
        let mut record = KeyRecord { eventual: self.replicas[at].clone(), ..KeyRecord::default() };
        let reply = apply(&mut record, &partition, &request, scenario.options, &mut Notes::default());
        match &request {
            ReplicaRequest::Replicate { delta, .. } => self.store_attempt(at, delta, scenario),
            ReplicaRequest::Offer { offer, .. } if reply == ReplicaReply::Stored => {
                self.store_attempt(at, &offer.delta, scenario);
            }
            _ => {}
        }
        recalled.into_iter().fold(reply, |reply, (recalled, stored)| reply.recalling(recalled, stored, VERSION))
    }

    fn mint(&mut self, at: usize, write: &mut Mint, scenario: Scenario) -> Vec<Input> {
        if at == 0 && self.now > BEGIN_BY && !matches!(write.basis.minting, Minting::Accepted(_)) {
            return Vec::new();
        }
        let mut record = KeyRecord { eventual: self.replicas[at].clone(), ..KeyRecord::default() };
        let (me, options) = (NodeId(at as u64), scenario.options);
        self.is_unsure |= write.basis.retry.as_ref().is_some_and(|retry| !retry.is_complete);
        leave_out_purged(&self.purged(), &record, write, options);
        let minted = WorkingSet::new(VERSION, options)
            .run(&|_| None, |pager| mint(&mut record, me, None, write, options, &mut Notes::default(), pager));
        match minted.expect("it needs no page") {
            Ok(draft) if write.basis.minting == Minting::Draft => vec![Input::Minted(Box::new(draft))],
            Ok(minted) => {
                self.store_attempt(at, &minted.delta, scenario);
                vec![Input::Minted(Box::new(minted)), Input::Reply { from: me, reply: ReplicaReply::Stored }]
            }
            Err(refusal) => vec![Input::MintRefused(refusal)],
        }
    }

    /// Gives an attempt an input, and carries out all that follows at its own node.
    fn feed(&mut self, attempt: usize, input: Input, scenario: Scenario) {
        let Some(write) = &mut self.attempts[attempt] else { return };
        let (mut out, now) = (Outbox::default(), Tick(self.now));
        let input = write.recall(now, input);
        write.step(now, input, &mut out);
        let mut inputs = Vec::new();
        for effect in out.drain() {
            match effect {
                Effect::Send { to, request } if to.0 == attempt as u64 => {
                    inputs.push(Input::Reply { from: to, reply: self.serve(attempt, request, scenario) });
                }
                Effect::Send { to, request } => self.requests.push((attempt, to.0 as usize, request)),
                Effect::Mint { mut mint, .. } => inputs.extend(self.mint(attempt, &mut mint, scenario)),
                // Only the answer to the last attempt ends the write.
                Effect::Finish(Ok(_)) => self.is_acknowledged |= attempt == 1 || self.attempts[1].is_none(),
                _ => {}
            }
        }
        inputs.into_iter().for_each(|input| self.feed(attempt, input, scenario));
    }

    fn begin(&mut self, attempt: usize, scenario: Scenario) {
        let plan = scenario.plan(attempt, self.replicas[attempt].context().clone());
        self.attempts[attempt] = Some(Write::new(plan, Tick(self.now)));
        self.feed(attempt, Input::Start, scenario);
    }

    /// Ends the first attempt at its coordinator, which gives up a dot that no replica can have.
    fn end_first(&mut self, scenario: Scenario) {
        let Some(write) = self.attempts[0].take() else { return };
        let may_be_at_peer = write.may_be_at_peer() && !scenario.options.has(Defect::OpenOfferWithdrawn);
        if write.dot().is_none() && !may_be_at_peer {
            self.notes[0].remove(&scenario.dot(0));
            self.unused = Some(scenario.dot(0));
        }
    }

    fn read(&self, [one, other]: [usize; 2]) -> Siblings {
        self.replicas[one].clone().merged(&self.replicas[other])
    }

    fn delete(&mut self, majority: [usize; 2], scenario: Scenario) {
        let found = self.read(majority);
        // The delete follows a read at `quorum`, which repairs its majority.
        majority
            .into_iter()
            .for_each(|at| self.store_attempt(at, &found, Scenario { is_blind: !scenario.is_blind, ..scenario }));
        let tombstone = delta(found.context().clone(), dot(8, Series::MAJORITY, 1), Body::Tombstone, 9, true);
        majority.into_iter().for_each(|at| self.store(at, &tombstone));
        self.has_delete = true;
        self.is_deleted_for_good = self.is_acknowledged || (holds(&found, OFFERED) && self.attempts[1].is_none());
    }

    fn next_write(&mut self, peer: usize, scenario: Scenario) {
        let seen = if scenario.is_blind { self.read([0, peer]) } else { Siblings::empty() }.context().clone();
        let seen = self.unused.into_iter().fold(seen, Context::with);
        let dot = Dot { n: 2, ..scenario.dot(0) };
        let write = delta(seen, dot, Body::Value(vec![OTHER].into()), OTHER, scenario.is_blind);
        [0, peer].into_iter().for_each(|at| self.store(at, &write));
        self.has_other = true;
    }

    fn forget(&mut self, at: usize) {
        (self.notes[at], self.has_forgotten[at]) = (BTreeMap::new(), true);
    }

    /// A new node takes the place of n0, with all that the old replicas hold. Requests of the old layout are refused.
    fn move_key(&mut self) {
        self.replicas[0] = self.healed();
        (0..3).for_each(|at| self.forget(at));
        (self.attempts[0], self.requests, self.has_moved) = (None, Vec::new(), true);
    }

    fn healed(&self) -> Siblings {
        self.replicas.iter().fold(Siblings::empty(), Siblings::merged)
    }

    fn successors(&self, scenario: Scenario) -> Vec<Self> {
        let (mut all, beside) = (Vec::new(), scenario.beside);
        let mut step = |is_possible: bool, change: &dyn Fn(&mut Self)| {
            if is_possible {
                let mut next = self.clone();
                change(&mut next);
                all.push(next);
            }
        };
        for (index, is_answered) in (0..self.requests.len()).flat_map(|index| [(index, true), (index, false)]) {
            step(true, &|it| {
                let (attempt, at, request) = it.requests.remove(index);
                let reply = it.serve(at, request, scenario);
                if is_answered {
                    it.feed(attempt, Input::Reply { from: NodeId(at as u64), reply }, scenario);
                }
            });
        }
        let is_retried = self.attempts[1].is_some();
        step(self.now == 0, &|it| it.now = BEGIN_BY + 1);
        step(self.now > 0 && !is_retried && !self.is_acknowledged, &|it| it.begin(1, scenario));
        step(is_retried, &|it| it.feed(1, Input::Timer(Timer::Hedge), scenario));
        step(self.now > 0 && self.attempts[0].is_some(), &|it| it.end_first(scenario));
        for majority @ [one, other] in MAJORITIES {
            step(beside != Beside::NextWrite && !self.has_delete, &|it| it.delete(majority, scenario));
            let is_free = self.attempts[0].is_none() && !self.has_other && one == 0;
            step(beside == Beside::NextWrite && is_free, &|it| it.next_write(other, scenario));
        }
        let may_forget =
            |at: usize| beside == Beside::Restarts && self.now > 0 && !is_retried && !self.has_forgotten[at];
        step(may_forget(0), &|it| (it.forget(0), it.attempts[0] = None, it.requests.clear()).0);
        (1..3).for_each(|at| step(may_forget(at), &|it| it.forget(at)));
        step(beside == Beside::Move && self.now > 0 && !is_retried && !self.has_moved, &Self::move_key);
        let may_purge = self.has_delete && !self.healed().has_value() && self.attempts == [None, None];
        step(beside == Beside::Purge && may_purge && self.purged.is_none(), &|it| {
            (it.purged, it.replicas) = (Some(it.healed().context().clone()), Default::default());
        });
        all
    }

    fn broken(&self, scenario: Scenario) -> Option<&'static str> {
        let healed = self.healed();
        let has_value = holds(&healed, OLD) || holds(&healed, OFFERED) || (scenario.is_blind && holds(&healed, OTHER));
        let reads = || MAJORITIES.into_iter().map(|majority| self.read(majority));
        // A blind retry that is unsure must spare what may have been written since its first attempt.
        let has_replaced = self.is_acknowledged && !(self.is_unsure && scenario.is_blind);
        let rules = [
            (self.is_dot_split, "a dot stands for two deltas"),
            (!has_value && !self.has_delete, "a value is lost"),
            (has_replaced && reads().any(|read| holds(&read, OLD)), "the old value is not replaced"),
            (self.is_deleted_for_good && holds(&healed, OFFERED), "a deleted value is back"),
        ];
        rules.into_iter().find_map(|(is_broken, rule)| is_broken.then_some(rule))
    }
}

/// The number of states, or the first rule that one of them breaks.
fn explore(is_blind: bool, beside: Beside, defect: Option<Defect>) -> Result<usize, &'static str> {
    let scenario = Scenario { is_blind, beside, options: Options { defect, ..Options::default() } };
    let (mut visited, mut is_ever_acknowledged) = (BTreeSet::new(), false);
    let mut open = Vec::from([[0, 1], [1, 2]].map(|holders| {
        let mut state = State::default();
        holders.into_iter().for_each(|at| state.replicas[at] = old());
        state.begin(0, scenario);
        state
    }));
    while let Some(state) = open.pop() {
        if visited.insert(Xxh3Builder::new().hash_one(&state)) {
            state.broken(scenario).map_or(Ok(()), Err)?;
            is_ever_acknowledged |= state.is_acknowledged && state.attempts[1].is_some();
            open.extend(state.successors(scenario));
        }
    }
    assert!(is_ever_acknowledged, "no retry succeeds");
    Ok(visited.len())
}

#[test]
fn an_offered_write_replaces_the_old_value_and_is_not_lost_to_the_next_write() {
    assert_eq!([true, false].map(|is_blind| explore(is_blind, Beside::NextWrite, None)), [Ok(12_599), Ok(10_414)]);
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn no_attempt_returns_after_a_delete_whatever_is_forgotten_moved_or_purged() {
    let states = [Beside::Delete, Beside::Restarts, Beside::Move, Beside::Purge]
        .map(|beside| [true, false].map(|is_blind| explore(is_blind, beside, None)));
    let expected = [[69_711, 57_810], [222_203, 190_072], [71_367, 59_256], [71_120, 59_099]];
    assert_eq!(states, expected.map(|it| it.map(Ok)));
}

#[test]
#[ignore = "slow without optimisation; `make test-all` runs it"]
fn each_rule_of_offers_is_needed() {
    for (defect, is_blind, beside, rule) in [
        (Defect::WriteOfferUnchecked, true, Beside::NextWrite, "the old value is not replaced"),
        (Defect::LateOfferStored, false, Beside::Delete, "a deleted value is back"),
        (Defect::UnsureRetryGoesOn, true, Beside::Restarts, "a deleted value is back"),
        (Defect::UnusedDotTakenForReplaced, false, Beside::NextWrite, "the old value is not replaced"),
        (Defect::OpenOfferWithdrawn, false, Beside::NextWrite, "a value is lost"),
        (Defect::OpenOfferMintedAgain, true, Beside::Delete, "a dot stands for two deltas"),
    ] {
        assert_eq!(explore(is_blind, beside, Some(defect)), Err(rule), "{defect}");
    }
}

//! Every order of a blind write at `quorum` with three attempts, beside a client that reads it and writes over it.
//!
//! Attempt `i` runs at replica `i`, by that replica's own [`mint`]. A retry ends the first round of the attempt before
//! it, as the start deadline does. Deltas arrive at any time or never. Replicas forget no announcement.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use quorate_protocol::ids::Series;
use quorate_protocol::notes::Notes;
use quorate_protocol::pages::Pager;
use quorate_protocol::replica::{Basis, Mint, Retry, Seen, mint};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Actor, Body, ClientId, Defect, Dot, KeyEpoch, KeyRecord, OpId, Options, Siblings};
use quorate_ring::NodeId;
use xxhash_rust::xxh3::Xxh3Builder;

const MAJORITIES: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];

/// The value that was acknowledged before, that of the blind write, and that of the other client.
const OLD: u8 = 1;
const BLIND: u8 = 2;
const OVER: u8 = 3;

#[derive(Clone, Default, Hash)]
struct State {
    replicas: [Siblings; 3],
    announced: [BTreeSet<Dot>; 3],
    /// The delta of each attempt, and that of the other client.
    deltas: [Option<Siblings>; 4],
    attempt: usize,
    /// The first round of that attempt: who has answered, with which versions and dots.
    round: (BTreeSet<usize>, Siblings, BTreeSet<Dot>),
}

fn dot(attempt: usize) -> Dot {
    Dot { actor: Actor::Node { node: NodeId(attempt as u64), epoch: KeyEpoch(9).in_series(Series::COMMANDS) }, n: 1 }
}

fn shows(siblings: &Siblings, value: u8) -> bool {
    siblings.live().any(|(_, version)| version.value().is_some_and(|it| it[..] == [value]))
}

impl State {
    fn write(&mut self, at: usize, value: u8, seen: Seen, basis: Basis, options: Options) -> Siblings {
        let op = Some(OpId { client: ClientId(value.into()), lane: OpId::EVENTUAL, seq: 1, issued_ms: 1 });
        let (body, basis) = (Body::Value(vec![value].into()), Box::new(basis));
        let write = Mint { seen, body, op, hlc: Hlc(1), siblings_max: 8, may_count: false, edit: None, basis };
        let mut record = KeyRecord { eventual: self.replicas[at].clone(), ..KeyRecord::default() };
        let (node, fresh) = (NodeId(at as u64), Some(KeyEpoch(value.into())));
        let minted = mint(&mut record, node, fresh, &write, options, &mut Notes::default(), &Pager::none());
        self.replicas[at] = record.eventual;
        minted.expect("it has room").delta
    }

    fn successors(&self, options: Options) -> Vec<Self> {
        let (mut all, attempt) = (Vec::new(), self.attempt);
        let mut step = |is_possible: bool, change: &dyn Fn(&mut Self)| {
            if is_possible {
                let mut next = self.clone();
                change(&mut next);
                all.push(next);
            }
        };
        step(attempt < 2, &|it| (it.attempt, it.round) = (attempt + 1, Default::default()));
        step(self.round.0.len() == 2, &|it| {
            let (_, found, earlier) = std::mem::take(&mut it.round);
            let retry = (attempt > 0).then(|| Retry {
                earlier: earlier.into_iter().collect(),
                is_complete: true,
                is_applied: false,
            });
            let basis = Basis { found: Some(found), dot: Some(dot(attempt)), retry, ..Basis::default() };
            it.deltas[attempt] = Some(it.write(attempt, BLIND, Seen::Blind, basis, options));
        });
        // A coordinator's own replica answers first.
        let answers = |at| self.deltas[attempt].is_none() && self.round.0.len() == usize::from(at != attempt);
        for (at, held) in self.replicas.iter().enumerate() {
            step(answers(at), &|it| {
                it.round.0.insert(at);
                it.round.1.merge(held);
                it.round.2.extend(&self.announced[at]);
                it.announced[at].insert(dot(attempt));
            });
            step(self.deltas[3].is_none() && shows(held, BLIND), &|it| {
                it.deltas[3] =
                    Some(it.write(at, OVER, Seen::Context(held.context().clone()), Basis::default(), options));
            });
            for delta in self.deltas.iter().flatten() {
                step(!held.context().includes(delta.context()), &|it| _ = it.replicas[at].merge(delta));
            }
        }
        all
    }

    fn broken(&self, options: Options) -> Option<&'static str> {
        let healed = self.replicas.iter().fold(Siblings::empty(), Siblings::merged);
        if self.deltas[3].is_some() && !shows(&healed, OVER) {
            return Some("a write that had seen it is lost");
        }
        let first_answer = if options.has(Defect::EarlierAnswerEndsWrite) { 0 } else { self.attempt };
        let holders =
            |delta: &Siblings| self.replicas.iter().filter(|it| it.context().includes(delta.context())).count();
        self.deltas[first_answer..3].iter().flatten().find(|delta| holders(delta) >= 2)?;
        MAJORITIES.iter().find_map(|[one, other]| {
            let read = self.replicas[*one].clone().merged(&self.replicas[*other]);
            if shows(&read, OLD) || !read.has_value() {
                return Some("it has not replaced the old value");
            }
            let is_unseen = |attempt: usize| {
                !read.context().covers(dot(attempt)) && healed.value_dots().any(|it| it == dot(attempt))
            };
            (0..3).any(is_unseen).then_some("an attempt outlives the next write")
        })
    }
}

/// The number of states, or the first rule that one of them breaks.
fn explore(defect: Option<Defect>) -> Result<usize, &'static str> {
    let (options, mut visited) = (Options { defect, ..Options::default() }, BTreeSet::new());
    let mut open = Vec::from(MAJORITIES.map(|[one, other]| {
        let mut state = State::default();
        state.replicas[other] = state.write(one, OLD, Seen::Nothing, Basis::default(), options);
        state
    }));
    while let Some(state) = open.pop() {
        if visited.insert(Xxh3Builder::new().hash_one(&state)) {
            state.broken(options).map_or(Ok(()), Err)?;
            open.extend(state.successors(options));
        }
    }
    Ok(visited.len())
}

#[test]
fn an_acknowledged_blind_write_has_replaced_the_old_value_and_leaves_no_attempt_behind() {
    assert_eq!(explore(None), Ok(35_102));
}

#[test]
fn each_rule_of_retries_is_needed() {
    assert_eq!(explore(Some(Defect::EarlierAttemptNotCovered)), Err("an attempt outlives the next write"));
    assert_eq!(explore(Some(Defect::EarlierAnswerEndsWrite)), Err("an attempt outlives the next write"));
    assert_eq!(explore(Some(Defect::FoundAttemptIgnored)), Err("a write that had seen it is lost"));
}

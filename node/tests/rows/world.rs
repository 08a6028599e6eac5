//! Three replicas of one key, a random schedule, and the checks.
//!
//! Deltas arrive late, twice or never. Logs are cut, nodes crash, and rounds compete. Then one round must end although
//! a write comes before each of its steps, and at last all replicas must become equal.

use std::array::from_fn;

use crate::Bug;
use crate::replica::{CatchUp, Delta, Dots, RANGES, Replica, Rows};
use crate::round::{Acceptor, Progress, Round};

const NODES: usize = 3;
const STEPS: usize = 200;
/// Leaves enough dots for the last round.
const OPERATIONS_MAX: usize = 24;
const LAST_STEPS_MAX: usize = 90;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A row is not what the operations in its context have left there.
    WrongRows,
    /// A chosen state lacks an earlier one, or a write that a majority had when its round began.
    RoundMissesWrite,
    PoppedTwice,
    /// A view has a pop that no chosen state has.
    UndecidedShown,
    NoProgress,
}

fn demand(holds: bool, violation: Violation) -> Result<(), Violation> {
    holds.then_some(()).ok_or(violation)
}

/// All operations, by their dots. The checks use these, and no rule of merging.
#[derive(Default)]
struct History {
    /// What each has seen of the rows that it touched.
    replaced: Vec<[Dots; RANGES]>,
    puts: [Dots; RANGES],
    /// The dot of each pop, and the items that it took.
    pops: Vec<(Dots, Dots)>,
}

impl History {
    /// The delta of an operation on one row, or on all.
    fn write(&mut self, before: &Rows, row: Option<usize>, puts: bool) -> Rows {
        let dot = 1 << self.replaced.len();
        let replaced = from_fn(|at| if row.is_none_or(|row| row == at) { before.known[at] } else { 0 });
        let items = from_fn(|at| if puts && row == Some(at) { dot } else { 0 });
        self.replaced.push(replaced);
        self.puts = from_fn(|at| self.puts[at] | items[at]);
        Rows { known: replaced.map(|known| known | dot), items }
    }

    fn pop(&mut self, before: &Rows, row: usize) -> Rows {
        self.pops.push((1 << self.replaced.len(), before.items[row]));
        self.write(before, Some(row), false)
    }

    fn check(&self, rows: &Rows) -> Result<(), Violation> {
        let left = |at: usize| {
            let known = self.replaced.iter().enumerate().filter(|(dot, _)| rows.known[at] >> dot & 1 == 1);
            known.fold(self.puts[at] & rows.known[at], |left, (_, replaced)| left & !replaced[at])
        };
        demand(rows.items == from_fn(left), Violation::WrongRows)
    }
}

#[derive(Default)]
pub(crate) struct World {
    random: u64,
    bug: Option<Bug>,
    replicas: [Replica; NODES],
    acceptors: [Acceptor; NODES],
    network: Vec<Delta>,
    catch_ups: [Option<CatchUp>; 2],
    /// Each with the writes that a majority had when it began.
    rounds: [Option<(Round, Dots)>; 2],
    ballot: u32,
    chosen: Vec<(u32, Rows)>,
    history: History,
}

impl World {
    pub(crate) fn new(seed: u64, bug: Option<Bug>) -> Self {
        Self { random: seed, bug, ..Self::default() }
    }

    pub(crate) fn run(mut self) -> Result<(), Violation> {
        // Each schedule has its own mix of events.
        let events: Vec<usize> = (0..6).flat_map(|event| vec![event; [1, 3, 10][self.draw(3)]]).collect();
        for _ in 0..STEPS {
            let event = events[self.draw(events.len())];
            self.step(event)?;
            self.check_views()?;
        }
        self.last_round()?;
        for (taker, source) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            let mut catch_up = CatchUp::new(taker, source, self.replicas[source].view);
            demand((0..LAST_STEPS_MAX).any(|_| catch_up.step(&mut self.replicas, self.bug)), Violation::NoProgress)?;
        }
        self.check_views()?;
        demand(self.replicas.iter().all(|it| it.view == self.replicas[0].view), Violation::WrongRows)
    }

    /// The generator of Knuth's MMIX.
    fn draw(&mut self, below: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % below
    }

    fn two_nodes(&mut self) -> [usize; 2] {
        let first = self.draw(NODES);
        [first, (first + 1 + self.draw(NODES - 1)) % NODES]
    }

    fn step(&mut self, event: usize) -> Result<(), Violation> {
        let ([node, other], slot) = (self.two_nodes(), self.draw(2));
        let (head, may_write) = (self.replicas[other].view, self.history.replaced.len() < OPERATIONS_MAX);
        match event {
            0 if may_write => self.write(node),
            1 if !self.network.is_empty() => {
                let at = self.draw(self.network.len());
                self.replicas[node].apply(self.network[at], self.bug);
            }
            2 => self.replicas[node].drop_oldest(),
            3 => {
                self.catch_ups[slot].get_or_insert(CatchUp::new(node, other, head));
                self.catch_ups[slot].take_if(|it| it.step(&mut self.replicas, self.bug));
            }
            4 if may_write || self.rounds[slot].is_some() => self.step_round(slot)?,
            // A crash of `node`.
            5 if self.draw(4) == 0 => {
                let broken = self.catch_ups.iter_mut().flatten().filter(|it| [it.taker, it.source].contains(&node));
                broken.for_each(|it| it.resume(other, head));
                for round in &mut self.rounds {
                    let involves = |it: &CatchUp| [it.taker, it.source].contains(&node);
                    round.take_if(|(it, _)| it.proposer == node || it.catching_up.as_ref().is_some_and(involves));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn write(&mut self, node: usize) {
        let (row, puts) = ((self.draw(6) > 0).then(|| self.draw(RANGES)), self.draw(3) > 0);
        let delta = Delta { rows: self.history.write(&self.replicas[node].view, row, puts), is_delete: row.is_none() };
        self.replicas[node].apply(delta, self.bug);
        self.network.push(delta);
    }

    fn begin_round(&mut self) -> (Round, Dots) {
        self.ballot += 1;
        let (proposer, [a, b], [c, d]) = (self.draw(NODES), self.two_nodes(), self.two_nodes());
        let [x, y, z] = self.replicas.each_ref().map(|it| it.view.seen());
        (Round::new(self.ballot, proposer, [a, b, c, d]), (x & y) | (y & z) | (z & x))
    }

    fn step_round(&mut self, slot: usize) -> Result<(), Violation> {
        let (mut round, acknowledged) = self.rounds[slot].take().unwrap_or_else(|| self.begin_round());
        let pop = |before: &Rows, row| self.history.pop(before, row);
        match round.step((&mut self.replicas, &mut self.acceptors), pop, self.bug) {
            Progress::Running => self.rounds[slot] = Some((round, acknowledged)),
            Progress::Rejected => {}
            Progress::Chosen => {
                self.network.push(Delta { rows: round.patch, is_delete: false });
                self.chosen.push((round.ballot, round.state));
                self.chosen.sort_by_key(|(ballot, _)| *ballot);
                let grows = self.chosen.is_sorted_by(|(_, earlier), (_, later)| later.includes(earlier));
                demand(grows && acknowledged & !round.state.seen() == 0, Violation::RoundMissesWrite)?;
                let mut pops = self.history.pops.iter().filter(|(dot, _)| round.state.seen() & dot != 0);
                pops.try_fold(0, |all, (_, items)| {
                    demand(all & items == 0, Violation::PoppedTwice).map(|()| all | items)
                })?;
                self.history.check(&round.state)?;
            }
        }
        Ok(())
    }

    /// No delta arrives, and the writes go to the replica from which the round is catching up.
    fn last_round(&mut self) -> Result<(), Violation> {
        let (chosen, drops) = (self.chosen.len(), self.draw(3));
        self.rounds = Default::default();
        for _ in 0..LAST_STEPS_MAX {
            let source = self.rounds[0].as_ref().and_then(|(round, _)| Some(round.catching_up.as_ref()?.source));
            let node = source.unwrap_or_else(|| self.draw(NODES));
            self.write(node);
            (0..drops).for_each(|_| self.replicas[node].drop_oldest());
            self.step_round(0)?;
            if self.chosen.len() > chosen {
                return self.check_views();
            }
        }
        Err(Violation::NoProgress)
    }

    fn check_views(&self) -> Result<(), Violation> {
        let decided = self.chosen.last().map_or(0, |(_, state)| state.seen());
        let undecided = self.history.pops.iter().fold(0, |all, (dot, _)| all | dot) & !decided;
        self.replicas.iter().try_for_each(|Replica { view, .. }| {
            demand(view.known.iter().all(|known| known & undecided == 0), Violation::UndecidedShown)?;
            self.history.check(view)
        })
    }
}

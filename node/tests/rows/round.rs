//! A Paxos round that pops the first row, and sends only a patch.
//!
//! **Rules.**
//! - A promise carries the replica's head and its accepted patch. The proposer catches up with each such head.
//! - It runs the command on its view merged with the newest patch. It proposes the contexts of that moment, and both
//!   patches. It leaves out the old one if its view has it.
//! - An acceptor first catches up until view and patch contain those contexts. It may know more.
//! - A chosen patch is a delta like any other.

use std::array::from_fn;

use crate::Bug;
use crate::replica::{CatchUp, RANGES, Replica, Rows};

#[derive(Default)]
pub(crate) struct Acceptor {
    promised: u32,
    accepted: (u32, Rows),
}

pub(crate) enum Progress {
    Running,
    Rejected,
    Chosen,
}

pub(crate) struct Round {
    pub(crate) ballot: u32,
    pub(crate) proposer: usize,
    /// The replicas to ask: a majority for promises, and then one to accept.
    asked: [usize; 4],
    phase: Phase,
    pub(crate) catching_up: Option<CatchUp>,
    newest: u32,
    pub(crate) patch: Rows,
    pub(crate) state: Rows,
}

/// With an index into `asked`.
#[derive(Clone, Copy)]
enum Phase {
    Prepare(usize),
    Propose,
    Offer(usize),
    Accept(usize),
}

impl Round {
    pub(crate) fn new(ballot: u32, proposer: usize, asked: [usize; 4]) -> Self {
        let (patch, state) = Default::default();
        Self { ballot, proposer, asked, phase: Phase::Prepare(0), catching_up: None, newest: 0, patch, state }
    }

    /// `pop` makes the delta that removes one row of a state.
    pub(crate) fn step(
        &mut self,
        (replicas, acceptors): (&mut [Replica], &mut [Acceptor]),
        pop: impl FnOnce(&Rows, usize) -> Rows,
        bug: Option<Bug>,
    ) -> Progress {
        self.catching_up.take_if(|it| it.step(replicas, bug));
        self.phase = match self.phase {
            phase if self.catching_up.is_some() => phase,
            Phase::Prepare(at) | Phase::Accept(at) if acceptors[self.asked[at]].promised > self.ballot => {
                return Progress::Rejected;
            }
            Phase::Prepare(at) => {
                let node = self.asked[at];
                acceptors[node].promised = self.ballot;
                if acceptors[node].accepted.0 > self.newest {
                    (self.newest, self.patch) = acceptors[node].accepted;
                }
                let catch_up = CatchUp::new(self.proposer, node, replicas[node].view);
                self.catching_up = (bug != Some(Bug::ProposerStaysBehind)).then_some(catch_up);
                if at == 0 { Phase::Prepare(1) } else { Phase::Propose }
            }
            Phase::Propose => {
                let view = replicas[self.proposer].view;
                let before = view.merged(&self.patch);
                let popped = pop(&before, (0..RANGES).find(|at| before.items[*at] != 0).unwrap_or(0));
                let is_left_out = view.includes(&self.patch) || bug == Some(Bug::UndecidedPatchDropped);
                self.patch = if is_left_out { popped } else { self.patch.merged(&popped) };
                self.state = view.merged(&self.patch);
                Phase::Offer(2)
            }
            Phase::Offer(at) => {
                let known = from_fn(|range| self.state.known[range] & !self.patch.known[range]);
                let catch_up = CatchUp::new(self.asked[at], self.proposer, Rows { known, ..Rows::default() });
                self.catching_up = (bug != Some(Bug::AcceptorStaysBehind)).then_some(catch_up);
                Phase::Accept(at)
            }
            Phase::Accept(at) => {
                acceptors[self.asked[at]] = Acceptor { promised: self.ballot, accepted: (self.ballot, self.patch) };
                if at == 3 {
                    return Progress::Chosen;
                }
                Phase::Offer(3)
            }
        };
        Progress::Running
    }
}

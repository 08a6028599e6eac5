//! The key that holds the layout: the model's driver of `quorate_protocol::membership::register`.
//!
//! The key's replicas agree on the layout that follows theirs, and so on the key's next replicas. Nodes act by what
//! they find in the key, or hear from nodes that have read it.

use quorate_protocol::membership::layout::{Layout, Site};
use quorate_protocol::membership::register::{Step, step};
use quorate_protocol::paxos::{Change, PaxosState};
use quorate_ring::Weight;

use crate::coordinator::Move;
use crate::history::Answer;
use crate::ledger::Rule;
use crate::shared::Shared;
use crate::world::{Machine, node};

/// What a node is about to do with the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Wish {
    /// Nothing.
    Nothing,
    /// The node reads the register, and wants this layout next, if any.
    Next(Option<Shared<Layout>>),
    /// The node writes this change to the register.
    Write(Shared<Change>),
}

impl Wish {
    pub(crate) fn change(&self) -> Option<Change> {
        if let Self::Write(change) = self { Some((**change).clone()) } else { None }
    }
}

impl Move<'_> {
    /// What a node wants: the last client's to be a member, all others that the key moves on.
    pub(crate) fn wish(&self, me: usize) -> Wish {
        let known = self.world.layout(me);
        let next = if me + 1 == self.scenario.clients.len() {
            let site = Site::new(String::new(), None, Weight::default());
            known.after(|next| next.set_member(node(me), site))
        } else {
            self.world.next_layout(self.scenario, known)
        };
        Wish::Next(next.map(Shared::new))
    }

    /// A node has found the register to hold this state, or has written it.
    pub(crate) fn looked(&mut self, at: usize, held: &PaxosState) {
        let me = usize::from(self.world.history[at].expect("it has begun").client);
        let wish = self.world.operations[at].wish.clone();
        let next = if let Wish::Next(Some(next)) = &wish { Some(&**next) } else { None };
        match step(self.world.layout(me), held, next, self.scenario.options()).expect("it holds layouts") {
            Step::Write(change) if matches!(wish, Wish::Next(_)) => {
                self.world.operations[at].machine = Machine::None;
                self.world.operations[at].wish = Wish::Write(Shared::new(change));
                return self.submit(at, me, 0);
            }
            Step::Learn(found) => self.found_layout(me, found),
            Step::Write(_) | Step::Rest => {}
        }
        self.world.answered(self.scenario, at, Answer::Applied(None));
    }

    fn found_layout(&mut self, me: usize, found: Layout) {
        let known = self.world.layouts.iter().position(|layout| layout.epoch() == found.epoch());
        if known.is_some_and(|known| self.world.layouts[known] != found) {
            return self.world.judge(self.scenario, Err(Rule::OneLayoutPerEpoch));
        }
        if known.is_none() {
            self.world.agreed(found);
        }
        self.learn(me, known.unwrap_or(self.world.layouts.len() - 1));
    }
}

//! Other home replicas for the key: the model's driver of `quorate_protocol::membership::layout` and
//! `quorate_protocol::membership::rebalance`.
//!
//! **Agreeing.** Layouts follow one another as if by themselves. Each is made by `Rebalancer::next`, which knows all
//! that anybody has taken. A home that is not full yet may as well be down, so nobody waits for it.
//!
//! **Taking.** A replica takes what another one holds of the key at once, by the layout that was agreed on last. Both
//! know it from then on.

use quorate_anti_entropy::Listed;
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_anti_entropy::sync::{Taking, taking};
use quorate_node::repair::sync::scope::offered;
use quorate_protocol::ids::Tick;
use quorate_protocol::machine::{Moved, Outbox};
use quorate_protocol::membership::layout::{Group, Layout, Membership, Placed, Site};
use quorate_protocol::membership::rebalance::{Rebalancer, must_wipe, role, takes};
use quorate_protocol::quorum::route::{Route, route};
use quorate_protocol::quorum::size::WriteQuorum;
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{KeyRecord, Level};
use quorate_ring::{NodeId, PartitionId, RingEpoch, Weight};

use crate::coordinator::Move;
use crate::scenario::Scenario;
use crate::shared::Shared;
use crate::world::{EPOCH, Envelope, Machine, Stage, Step, World, index, list, nobody, node};

/// The key's.
pub(crate) const GROUP: Group = Group::keeping(3, PartitionId(0));

/// The last ring epoch: the move is over. It takes a step more to leave out an absent replica.
fn moved(scenario: &Scenario) -> RingEpoch {
    RingEpoch(3 + u64::from(scenario.absent.is_some()))
}

/// The layout that every node begins with.
pub(crate) fn first_layout(scenario: &Scenario) -> Layout {
    let mut layout = Layout::of_groups(EPOCH, [(GROUP, list(scenario.homes))]);
    if let Some(absent) = scenario.absent {
        let site = Site::new(String::new(), None, Weight::default());
        layout.set_member(node(absent), Site { membership: Membership::Drained, ..site });
    }
    layout
}

/// The ring epoch that a request is sent by.
pub(crate) fn strict_epoch(request: &ReplicaRequest) -> Option<RingEpoch> {
    match request {
        ReplicaRequest::Announce { .. } | ReplicaRequest::Offer { .. } => {
            unreachable!("no write of this model is announced")
        }
        ReplicaRequest::QuorumRead { epoch, .. } => Some(*epoch),
        ReplicaRequest::Read { strict } | ReplicaRequest::Replicate { strict, .. } => *strict,
        ReplicaRequest::Paxos { epoch, .. } => Some(*epoch),
        ReplicaRequest::SessionRead { .. } => None,
    }
}

impl World {
    /// The layout that a node acts by.
    pub(crate) fn layout(&self, at: usize) -> &Layout {
        &self.layouts[self.acts_by[at]]
    }

    /// Where the key lives, as a node knows it.
    pub(crate) fn placed(&self, at: usize) -> &Placed {
        self.layout(at).of(GROUP)
    }

    fn newest(&self) -> &Layout {
        self.layouts.last().expect("there is a first one")
    }

    /// Whether a message brings its receiver a newer layout.
    pub(crate) fn teaches(&self, message: &Envelope) -> bool {
        strict_epoch(&message.request).is_some_and(|epoch| epoch > self.layout(message.to).epoch())
    }

    /// Whether its receiver refuses a message because the key had other homes when it was sent, and always will.
    pub(crate) fn is_refused(&self, message: &Envelope) -> bool {
        let is_past = strict_epoch(&message.request).is_some_and(|epoch| epoch < self.placed(message.to).since);
        is_past && crate::world::learnt(&message.request).is_none()
    }

    /// Whether a node coordinates the eventual writes that reach it.
    pub(crate) fn coordinates_writes(&self, scenario: &Scenario, at: usize) -> bool {
        let (placed, epoch, me) = (self.placed(at), self.layout(at).epoch(), node(at));
        let quorum = WriteQuorum::of(Level::Quorum, placed.homes.clone(), epoch, scenario.options());
        let quorum = quorum.expect("a level of writes");
        route((me, role(placed, me)), false, &quorum, &nobody(), false) == Route::Here(Role::Home)
    }

    /// What may happen next of a move.
    pub(crate) fn steps_of_moves(&self, scenario: &Scenario, steps: &mut Vec<Step>) {
        if !scenario.is_register()
            && self.newest().epoch() < moved(scenario)
            && self.next_layout(scenario, self.newest()).is_some()
        {
            steps.push(Step::Move);
        }
        let newest = self.newest().of(GROUP);
        if let Some(next) = &newest.next {
            let old = newest.homes.old();
            let pairs = next.iter().flat_map(|by| old.iter().map(move |from| (by, from)));
            let is_open = |(by, from): &(NodeId, NodeId)| {
                takes(newest, *by, *from) && self.moves_after(scenario, (*by, *from)) != *self.moves
            };
            steps.extend(pairs.filter(is_open).map(|(by, from)| Step::Take { by: index(by), from: index(from) }));
        }
        let has_work = |at: &usize| {
            let mut operations = scenario.operations().zip(&self.operations);
            operations.any(|((client, _), running)| scenario.node_of(client) == *at && running.stage == Stage::Begun)
        };
        let is_behind = |at: &usize| self.acts_by[*at] + 1 < self.layouts.len();
        steps.extend((0..scenario.nodes()).filter(|at| is_behind(at) && has_work(at)).map(Step::Hear));
    }

    /// Who has taken what after one more has.
    fn moves_after(&self, scenario: &Scenario, taken: (NodeId, NodeId)) -> Rebalancer {
        let mut moves = (*self.moves).clone();
        moves.taken(self.newest(), GROUP, self.newest().epoch(), taken, scenario.options());
        moves
    }

    /// The layout after one of them, if a step is due.
    pub(crate) fn next_layout(&self, scenario: &Scenario, layout: &Layout) -> Option<Layout> {
        let (aim, has_begun) = (list(scenario.moves_to), layout.of(GROUP).next.is_some());
        self.moves.next(layout, |_| Some(&aim), |_| true, |_| !has_begun, scenario.options())
    }

    /// The next layout is agreed on.
    pub(crate) fn agree(&mut self, scenario: &Scenario) {
        let next = self.next_layout(scenario, self.newest()).expect("a step is due");
        self.agreed(next);
    }

    /// A layout was agreed on.
    pub(crate) fn agreed(&mut self, next: Layout) {
        self.ledger.moved(next.of(GROUP).homes.clone());
        self.layouts = Shared::new(self.layouts.iter().cloned().chain([next]).collect());
    }
}

impl Move<'_> {
    /// A message comes with the layout that it was sent by.
    pub(crate) fn hear_with(&mut self, message: &Envelope) {
        let epoch = strict_epoch(&message.request).expect("it has one");
        let known = self.world.layouts.iter().position(|layout| layout.epoch() == epoch);
        self.learn(message.to, known.expect("it was agreed on"));
    }

    /// A node acts by a newer layout from now on, and what it coordinates goes on by that.
    pub(crate) fn learn(&mut self, at: usize, layout: usize) {
        if layout <= self.world.acts_by[at] {
            return;
        }
        let (before, epoch) = (self.world.placed(at).clone(), self.world.layout(at).epoch());
        self.world.acts_by[at] = layout;
        let placed = self.world.placed(at).clone();
        if must_wipe(&before, &placed, node(at)) {
            self.world.records[at] = Shared::new(KeyRecord::default());
        }
        if placed.since <= epoch {
            return;
        }
        let moved = || Moved {
            homes: placed.homes.clone(),
            down: nobody(),
            epoch: self.world.layouts[layout].epoch(),
            since: placed.since,
        };
        let (to_write, to_propose) = (moved(), moved());
        if let Some(proposer) = self.world.nodes[at].proposer.clone() {
            let (mut proposer, mut out) = ((*proposer).clone(), Outbox::default());
            proposer.moved(Tick(0), to_propose, &mut out);
            self.carry_out(at, proposer, out);
        }
        let mine = |(client, _): (usize, _)| self.scenario.node_of(client) == at;
        let mine: Vec<usize> =
            self.scenario.operations().enumerate().filter(|(_, of)| mine(*of)).map(|(index, _)| index).collect();
        for index in mine {
            match self.world.operations[index].machine.clone() {
                Machine::None if self.world.operations[index].suspended.is_none() => {}
                Machine::None | Machine::LinearizableRead(_) | Machine::Read(_) => {
                    self.world.operations[index].must_wait = false;
                    self.begin_read(index);
                }
                Machine::Write(write) => {
                    let (mut write, mut out) = ((*write).clone(), Outbox::default());
                    write.moved(Tick(0), to_write.clone(), &mut out).expect("a majority is possible with any homes");
                    self.carry_out_write(index, write, out);
                }
            }
        }
    }

    /// A home replica takes what another one holds, and says so if nothing was left out.
    pub(crate) fn take_from(&mut self, by: usize, from: usize) {
        let newest = self.world.layouts.len() - 1;
        self.learn(by, newest);
        self.learn(from, newest);
        let epoch = self.world.layout(by).epoch();
        let theirs = offered(Listed::new(b"k", &self.world.records[from]), role(self.world.placed(from), node(from)));
        let mut is_whole = true;
        if theirs.print != Listed::new(b"k", &self.world.records[by]).print {
            for listed in [theirs.clone()].into_iter().chain(theirs.clone().rest()) {
                is_whole &= self.take_answer(by, from, &listed.request(epoch), epoch);
            }
        }
        if self.world.placed(by).has_newcomers() && KeyCounts::of(&[], &self.world.records[by]).undecided > 0 {
            is_whole &= self.take_answer(by, from, &Listed { has_paxos_state: false, ..theirs }.request(epoch), epoch);
        }
        if is_whole {
            self.world.moves = Shared::new(self.world.moves_after(self.scenario, (node(by), node(from))));
        }
    }

    /// False if there was nothing to take of what another replica answers.
    fn take_answer(&mut self, by: usize, from: usize, request: &ReplicaRequest, epoch: RingEpoch) -> bool {
        let mut notes = quorate_protocol::notes::Notes::default();
        let (reply, _) = self.world.served(self.scenario, from, request, &mut notes);
        let request = match taking(reply, self.world.records[by].paxos.accepted_at(), epoch, self.scenario.options()) {
            Taking::Apply(request) => request,
            Taking::Nothing => return true,
            Taking::LeftOut | Taking::Undecided => return false,
        };
        let (reply, record) = self.world.served(self.scenario, by, &request, &mut notes);
        if record != *self.world.records[by] {
            self.world.changed(self.scenario, by, record);
        }
        !matches!(reply, ReplicaReply::Refused(_))
    }
}

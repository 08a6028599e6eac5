//! One key on three nodes, its clients and the network, as a state machine over the cores that a node runs.
//!
//! **Network.** A message that was sent may arrive at any later time, any number of times, or never: there is nothing
//! to do for a loss. It leaves the network only when it cannot matter any more.
//!
//! **Answers.** A replica's answer arrives at once or never. That loses nothing: a machine only counts answers until
//! they suffice, so an answer that arrives later can as well have been given later, or, being too late, not at all. An
//! answer that would be one of several to be counted, and no more than that, is not lost either, since whoever lacks it
//! can go on as one who has it.
//!
//! **Time.** Timers go off at any time after they were set. Resending adds nothing where messages arrive repeatedly.
//!
//! **Layouts.** A message that was sent by one which its receiver does not know is heard with it. An answer brings the
//! replica's to the sender, who may as well hear of it in any other way, at any time.
//!
//! **Clocks.** A ballot's hybrid clock is its counter, everything else happens at tick 0.

use std::collections::BTreeSet;
use std::fmt;

use quorate_anti_entropy::tombstones::{Purging, to_end};
use quorate_node::replica::Terms;
use quorate_protocol::ids::{BootId, Tick};
use quorate_protocol::machine::{Input, Outbox};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::membership::rebalance::{Rebalancer, role};
use quorate_protocol::notes::Notes;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::dedup::AGE_MS_MAX;
use quorate_protocol::paxos::operation::Ticket;
use quorate_protocol::paxos::proposer::Proposer;
use quorate_protocol::paxos::read::LinearizableRead;
use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::paxos::{Ballot, Ballots, Confirmed, Past, PaxosRequest, PaxosState};
use quorate_protocol::quorum::read::Read;
use quorate_protocol::quorum::undecided::UndecidedReplies;
use quorate_protocol::quorum::write::Write;
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{Context, Defect, Dot, KeyEpoch, KeyRecord, Siblings};
use quorate_ring::{NodeId, PreferenceList, RingEpoch};

use crate::claims::Claiming;
use crate::history::{Answer, Do, Event, is_linearizable};
use crate::ledger::{Metadata, Rule, Watched, promise_rises};
use crate::moves::{GROUP, first_layout, strict_epoch};
use crate::register::Wish;
use crate::replica::{Gone, act};
use crate::scenario::{Crash, ENDED_BEFORE_MS, Scenario, op_id};
use crate::shared::Shared;

pub(crate) const EPOCH: RingEpoch = RingEpoch(1);
pub(crate) const DEADLINE: Tick = Tick(1_000_000);
/// The deadline of operations that have less time than the last client's operation.
pub(crate) const EARLY_DEADLINE: Tick = Tick(500_000);
/// Most nodes of a configuration.
pub(crate) const NODES: usize = 5;

/// Everything there is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    /// What each replica acts on.
    pub(crate) records: [Shared<KeyRecord>; NODES],
    /// What each replica has on disk; kept where somebody may crash.
    pub(crate) stored: [Shared<KeyRecord>; NODES],
    /// What each replica may have promised before its last start.
    pub(crate) floors: [Ballot; NODES],
    /// What each replica remembers of records that it has removed.
    pub(crate) gone: [Shared<Gone>; NODES],
    /// What replicas hold as deleted, and who has said so.
    pub(crate) purging: Vec<Shared<Purging>>,
    /// All that were agreed on so far.
    pub(crate) layouts: Shared<Vec<Layout>>,
    /// Which of them each node acts by.
    pub(crate) acts_by: [usize; NODES],
    /// Who has taken everything from whom. Nodes that have heard less only wait longer.
    pub(crate) moves: Shared<Rebalancer>,
    pub(crate) nodes: [Node; NODES],
    pub(crate) operations: Vec<Running>,
    /// In the order of their ranks.
    pub(crate) network: Vec<Shared<Envelope>>,
    pub(crate) history: Vec<Option<Event>>,
    pub(crate) ledger: Metadata,
    pub(crate) crashed: bool,
    /// Operations that had begun by then, one bit each; kept where records are removed.
    pub(crate) before_crash: u32,
    /// The first rule that was broken. Nothing happens after that.
    pub(crate) broken: Option<Rule>,
}

/// A node as a coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    pub(crate) ballots: Ballots,
    pub(crate) proposer: Option<Shared<Proposer>>,
    /// The ballot that its proposer speaks of at present.
    pub(crate) current: Option<Ballot>,
    pub(crate) must_wait: bool,
    pub(crate) rounds: u8,
}

/// An operation at its client and its coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Running {
    pub(crate) stage: Stage,
    pub(crate) machine: Machine,
    /// An eventual read, while a linearizable one runs in its place. Its other replies may as well come afterwards.
    pub(crate) suspended: Option<Shared<Read>>,
    pub(crate) undecided: UndecidedReplies,
    pub(crate) claiming: Option<Shared<Claiming>>,
    pub(crate) must_wait: bool,
    /// How often it was sent, and how many sendings have failed.
    pub(crate) sendings: u8,
    pub(crate) failed: u8,
    /// What all later operations must have seen: a write, or what an eventual read has shown.
    pub(crate) dots: Vec<Dot>,
    /// What the node is about to do with the layout register, if this operation agrees on the next layout.
    pub(crate) wish: Wish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    Planned,
    Begun,
    Over,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Machine {
    None,
    LinearizableRead(Shared<LinearizableRead>),
    Read(Shared<Read>),
    Write(Shared<Write>),
}

/// A request, its sender and its receiver.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Envelope {
    pub(crate) from: Origin,
    pub(crate) to: usize,
    pub(crate) request: ReplicaRequest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    Proposer(usize),
    Operation(usize),
}

/// What happens next.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    Begin(usize),
    SendAgain(usize),
    /// A request arrives, and its answer too or not.
    Arrive {
        message: Shared<Envelope>,
        answered: bool,
    },
    Retry(usize),
    ReadAgain(usize),
    /// This operation asks that replica whether it shares a claim.
    Look(usize, usize),
    Deadline(usize),
    Crash(usize),
    /// A replica says that it has seen the key deleted, and ends its run of dots.
    Retire(usize),
    /// A replica removes its record.
    Remove(usize, Context),
    /// The next layout is agreed on.
    Move,
    /// A node hears of the layout after the one that it acts by.
    Hear(usize),
    /// A home replica takes what another one holds.
    Take {
        by: usize,
        from: usize,
    },
}

impl fmt::Debug for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} -> n{}: {}", self.from, self.to + 1, self.request)
    }
}

impl World {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let idle = Running {
            stage: Stage::Planned,
            machine: Machine::None,
            suspended: None,
            undecided: UndecidedReplies::default(),
            claiming: None,
            must_wait: false,
            sendings: 0,
            failed: 0,
            dots: Vec::new(),
            wish: Wish::Nothing,
        };
        let count = scenario.operations().count();
        let layout = first_layout(scenario);
        Self {
            records: std::array::from_fn(|_| Shared::new(KeyRecord::default())),
            stored: std::array::from_fn(|_| Shared::new(KeyRecord::default())),
            floors: [Ballot::ZERO; NODES],
            gone: std::array::from_fn(|_| Shared::new(Gone::default())),
            purging: Vec::new(),
            acts_by: [0; NODES],
            moves: Shared::new(Rebalancer::default()),
            nodes: std::array::from_fn(|at| Node::new(at, BootId(1))),
            operations: vec![idle; count],
            network: Vec::new(),
            history: vec![None; count],
            ledger: Metadata::new(layout.of(GROUP).homes.clone()),
            layouts: Shared::new(vec![layout]),
            crashed: false,
            before_crash: 0,
            broken: None,
        }
    }

    /// Notes the first rule that is broken, if it is one to be judged by.
    pub(crate) fn judge(&mut self, scenario: &Scenario, verdict: Result<(), Rule>) {
        if let Err(rule) = verdict
            && self.broken.is_none()
            && scenario.rule.is_none_or(|only| only == rule)
        {
            self.broken = Some(rule);
        }
    }

    /// Everything that may happen next.
    pub(crate) fn steps(&self, scenario: &Scenario, steps: &mut Vec<Step>) {
        if self.broken.is_some() {
            return;
        }
        for (at, operation) in self.operations.iter().enumerate() {
            if self.may_begin(scenario, at) {
                steps.push(Step::Begin(at));
            }
            let what = self.history[at].map(|event| event.what);
            if scenario.retries
                && operation.stage == Stage::Begun
                && operation.sendings == 1
                && what.is_some_and(|what| what.is_change())
            {
                steps.push(Step::SendAgain(at));
            }
            steps.extend(operation.claiming.iter().flat_map(|it| &it.unasked).map(|replica| Step::Look(at, *replica)));
            if operation.must_wait && scenario.reads_try_again {
                steps.push(Step::ReadAgain(at));
            }
        }
        if !scenario.moves_to.is_empty() {
            self.steps_of_moves(scenario, steps);
        }
        for message in self.network.iter().filter(|message| !self.is_refused(message)) {
            let matters = self.waits_for_answer(scenario, message);
            if matters {
                steps.push(Step::Arrive { message: message.clone(), answered: true });
            }
            if message.request.is_mutation() && !scenario.is_mere_promise(&message.request) {
                steps.push(Step::Arrive { message: message.clone(), answered: false });
            }
        }
        for (at, node) in self.nodes.iter().enumerate().take(scenario.nodes()) {
            if node.must_wait && node.rounds < scenario.rounds_max {
                steps.push(Step::Retry(at));
            }
            if scenario.deadlines && node.proposer.as_ref().is_some_and(|proposer| !proposer.is_idle()) {
                steps.push(Step::Deadline(at));
            }
            if scenario.crash.is_some() && !self.crashed {
                steps.push(Step::Crash(at));
            }
            if scenario.purges && self.must_choose_when_to_retire(scenario, at) {
                steps.push(Step::Retire(at));
            }
            if scenario.purges
                && let Some(deleted) = self.removable(scenario, at)
            {
                steps.push(Step::Remove(at, deleted));
            }
        }
    }

    fn may_begin(&self, scenario: &Scenario, at: usize) -> bool {
        let mut operations = scenario.operations().enumerate();
        let Some((_, (client, what))) = operations.clone().find(|(other, _)| *other == at) else { return false };
        let waits_for_all = scenario.last_waits && client + 1 == scenario.clients.len();
        let others_are_over = operations.all(|(other, (owner, _))| {
            let is_over = self.operations[other].stage == Stage::Over;
            let before = owner == client && other < at;
            let elsewhere = owner != client && waits_for_all;
            is_over || (!before && !elsewhere) || (elsewhere && self.is_stuck(scenario, other, owner))
        });
        let can_end = |client| {
            let record = &self.records[scenario.node_of(client)];
            to_end(record, ENDED_BEFORE_MS + AGE_MS_MAX, scenario.options()).is_some()
        };
        let can_begin = match what {
            Do::End => can_end(client),
            Do::EventualPut(_) => self.coordinates_writes(scenario, scenario.node_of(client)),
            _ => true,
        };
        self.operations[at].stage == Stage::Planned && others_are_over && can_begin
    }

    fn is_stuck(&self, scenario: &Scenario, at: usize, client: usize) -> bool {
        let node = &self.nodes[scenario.node_of(client)];
        (node.must_wait && node.rounds >= scenario.rounds_max)
            || (self.operations[at].must_wait && !scenario.reads_try_again)
    }

    /// Whether the sender can make use of an answer.
    pub(crate) fn waits_for_answer(&self, scenario: &Scenario, message: &Envelope) -> bool {
        if self.is_refused(message) {
            // That brings a newer layout, which the sender may hear of at any time.
            return false;
        }
        match message.from {
            Origin::Operation(at) => {
                let Running { machine, suspended, .. } = &self.operations[at];
                let begins_again =
                    matches!(machine, Machine::LinearizableRead(_) | Machine::Read(_)) || suspended.is_some();
                let me = self.placed(Self::sender(scenario, message.from));
                let is_past = begins_again && strict_epoch(&message.request).is_some_and(|epoch| epoch < me.since);
                (*machine != Machine::None || suspended.is_some()) && learnt(&message.request).is_none() && !is_past
            }
            Origin::Proposer(at) => {
                let node = &self.nodes[at];
                node.proposer.is_some()
                    && learnt(&message.request).is_none()
                    && (scenario.defect == Some(Defect::LateAcceptCounts)
                        || (node.current.is_some() && node.current == ballot_of(&message.request)))
            }
        }
    }

    /// Lets a replica have a request; its answer is returned.
    pub(crate) fn arrive(&mut self, scenario: &Scenario, message: &Envelope, notes: &mut Notes) -> ReplicaReply {
        let (reply, record) = self.served(scenario, message.to, &message.request, notes);
        if record != *self.records[message.to] {
            self.changed(scenario, message.to, record);
        }
        if scenario.crash.is_some() && !self.crashed {
            self.keep(message.to, &message.request);
        }
        reply
    }

    /// What a replica answers, and its record after that.
    pub(crate) fn served(
        &self,
        scenario: &Scenario,
        at: usize,
        request: &ReplicaRequest,
        notes: &mut Notes,
    ) -> (ReplicaReply, KeyRecord) {
        let partition = PartitionRecord {
            version: scenario.version,
            epoch: self.layout(at).epoch(),
            since: self.placed(at).since,
            role: role(self.placed(at), node(at)),
            write_mode: scenario.write_mode,
            past: Past::of(self.floors[at]),
        };
        let terms = Terms { partition, syncs_weak: true, is_hint: false, options: scenario.options() };
        act(&self.records[at], &self.gone[at], KeyEpoch(0), |records, disk, key| {
            records.serve(disk, key, request, &terms, notes).reply
        })
    }

    /// Takes to the disk what a request has changed there, unless memory is enough.
    fn keep(&mut self, at: usize, request: &ReplicaRequest) {
        let may_stay =
            matches!(request, ReplicaRequest::Paxos { .. } | ReplicaRequest::QuorumRead { resolves: true, .. });
        // The ceiling is what was promised at the time of the crash: the least that is safe.
        let ceiling = self.records[at].paxos.promised;
        if !may_stay || Volatile::between(&self.stored[at], &self.records[at], ceiling).is_none() {
            self.stored[at] = self.records[at].clone();
        }
    }

    /// True when a message that arrives changes nothing, and its answer neither.
    pub(crate) fn is_in_vain(&self, scenario: &Scenario, message: &Envelope) -> bool {
        if self.teaches(message) {
            return false;
        }
        let (reply, record) = self.served(scenario, message.to, &message.request, &mut Notes::default());
        record == *self.records[message.to]
            && self.is_deaf(message.from, Input::Reply { from: node(message.to), reply })
    }

    /// The rank of what waits for answers, 0 if nothing does.
    pub(crate) fn machine_rank(&self, origin: Origin) -> u64 {
        match origin {
            Origin::Proposer(at) => self.nodes[at].proposer.as_ref().map_or(0, Shared::rank),
            Origin::Operation(at) => match &self.operations[at].machine {
                Machine::None => 0,
                Machine::LinearizableRead(machine) => machine.rank(),
                Machine::Read(machine) => machine.rank(),
                Machine::Write(machine) => machine.rank(),
            },
        }
    }

    /// True when an input changes nothing about a machine.
    fn is_deaf(&self, origin: Origin, input: Input) -> bool {
        fn stays<M: Clone + PartialEq, A>(machine: &M, step: impl FnOnce(&mut M, &mut Outbox<A>)) -> bool {
            let (mut stepped, mut out) = (machine.clone(), Outbox::default());
            step(&mut stepped, &mut out);
            out.drain().is_empty() && stepped == *machine
        }
        match origin {
            Origin::Proposer(at) => {
                let confirmed = Confirmed::default();
                self.nodes[at].proposer.as_deref().is_none_or(|machine| {
                    stays(machine, |m, out| m.step(Tick(0), input, &confirmed, out, &Pager::none()))
                })
            }
            Origin::Operation(at) => match &self.operations[at].machine {
                Machine::None => true,
                Machine::LinearizableRead(machine) => stays(&**machine, |m, out| m.step(Tick(0), input, out)),
                Machine::Read(_) if matches!(input, Input::Reply { reply: ReplicaReply::Undecided { .. }, .. }) => {
                    false
                }
                Machine::Read(machine) => stays(&**machine, |m, out| m.step(Tick(0), input, out)),
                Machine::Write(machine) => stays(&**machine, |m, out| m.step(Tick(0), input, out)),
            },
        }
    }

    /// Stores a replica's changed record, and holds the rules against it.
    pub(crate) fn changed(&mut self, scenario: &Scenario, at: usize, record: KeyRecord) {
        let before = self.records[at].clone();
        if scenario
            .crash
            .is_none_or(|crash| matches!(crash, Crash::Restart | Crash::RestartUnknown | Crash::OthersRestart))
        {
            self.judge(scenario, promise_rises(&before, &record));
        }
        if let Some(accepted) =
            record.paxos.accepted.as_ref().filter(|accepted| before.paxos.accepted_at() != accepted.ballot)
        {
            let watched = self.watched(scenario);
            let verdict = self.ledger.accepted(accepted.ballot, at, &watched);
            self.judge(scenario, verdict);
        }
        if record.eventual != before.eventual {
            let verdict = self.ledger.shown(&record.eventual);
            self.judge(scenario, verdict);
        }
        self.records[at] = Shared::new(record);
        self.judge_deleted(scenario);
    }

    /// A node stops and starts again.
    pub(crate) fn crash(&mut self, scenario: &Scenario, at: usize, crash: Crash) {
        self.crashed = true;
        let mut record = (*self.records[at]).clone();
        match crash {
            Crash::Restart | Crash::RestartUnknown => {
                self.floors[at] = record.paxos.promised;
                record = (*self.stored[at]).clone();
                self.nodes[at] = Node::new(at, BootId(2));
            }
            Crash::OthersRestart => {
                let stored = self.stored.clone();
                for other in (0..scenario.nodes()).filter(|other| *other != at) {
                    self.stored = stored.clone();
                    self.crash(scenario, other, Crash::Restart);
                }
                return;
            }
            Crash::RestartWithoutFloor => {
                record = (*self.stored[at]).clone();
                self.nodes[at] = Node::new(at, BootId(2));
            }
            Crash::RestartUnderOldBoot => self.nodes[at] = Node::new(at, BootId(1)),
            Crash::PromiseLost => record.paxos.promised = record.paxos.accepted_at(),
            Crash::RecordLost => record = KeyRecord::default(),
        }
        self.records[at] = Shared::new(record);
        if scenario.purges {
            let has_begun = |(_, running): &(usize, &Running)| running.stage != Stage::Planned;
            self.before_crash = self.operations.iter().enumerate().filter(has_begun).map(|(at, _)| 1 << at).sum();
        }
        // Nobody crashes again.
        self.stored = std::array::from_fn(|_| Shared::new(KeyRecord::default()));
        if !matches!(crash, Crash::PromiseLost | Crash::RecordLost) {
            for (index, (client, what)) in scenario.operations().enumerate() {
                let running = &mut self.operations[index];
                if client == at && running.stage == Stage::Begun && !(scenario.retries && what.is_change()) {
                    running.end();
                }
            }
        }
    }

    pub(crate) fn sender(scenario: &Scenario, origin: Origin) -> usize {
        let client = |at| scenario.operations().nth(at).map(|(client, _)| scenario.node_of(client));
        match origin {
            Origin::Proposer(node) => node,
            Origin::Operation(at) => client(at).expect("an operation of the scenario"),
        }
    }

    /// Puts a request into the network; a repeated one is there already.
    pub(crate) fn send(&mut self, from: Origin, to: NodeId, request: ReplicaRequest) {
        let message = Shared::new(Envelope { from, to: index(to), request });
        let place = self.network.partition_point(|other| other.rank() < message.rank());
        if self.network.get(place).is_none_or(|other| other.rank() != message.rank()) {
            self.network.insert(place, message);
        }
    }

    /// Takes out of the network what can change nothing any more.
    pub(crate) fn sweep(&mut self, scenario: &Scenario) {
        let network = std::mem::take(&mut self.network);
        let kept = network
            .into_iter()
            .filter(|message| {
                // Whoever removes its record may take for new what it has had.
                let is_spent = !(scenario.purges && message.request.is_mutation()) && self.is_spent(message);
                self.waits_for_answer(scenario, message) || !(is_spent || scenario.is_mere_promise(&message.request))
            })
            .collect();
        self.network = kept;
    }

    /// True when the message does not change the receiver's record, and never will unless that is removed.
    pub(crate) fn is_spent(&self, message: &Envelope) -> bool {
        if self.teaches(message) || self.is_refused(message) {
            return self.is_refused(message);
        }
        let record = &self.records[message.to];
        let floor = self.floors[message.to].max(self.gone[message.to].past().promised);
        match &message.request {
            ReplicaRequest::Announce { .. } | ReplicaRequest::Offer { .. } => {
                unreachable!("no write of this model is announced")
            }
            ReplicaRequest::Read { .. }
            | ReplicaRequest::QuorumRead { .. }
            | ReplicaRequest::SessionRead { .. }
            | ReplicaRequest::Paxos { request: PaxosRequest::Read { .. }, .. } => true,
            ReplicaRequest::Replicate { delta, .. } => !record.eventual.clone().merge(delta),
            ReplicaRequest::Paxos {
                request: PaxosRequest::Prepare { ballot, .. } | PaxosRequest::PrepareOwn { ballot, .. },
                ..
            } => *ballot <= record.paxos.promised.max(floor),
            ReplicaRequest::Paxos {
                request: PaxosRequest::Accept { proposal, next, .. } | PaxosRequest::Offer { proposal, next, .. },
                ..
            } => {
                let next = next.unwrap_or_default();
                let is_rejected = proposal.ballot < record.paxos.promised || proposal.ballot <= floor;
                (record.paxos.accepted_at() != proposal.ballot && is_rejected && next <= record.paxos.promised)
                    || (record.paxos.accepted_at() == proposal.ballot && next <= record.paxos.promised)
            }
            ReplicaRequest::Paxos { request: PaxosRequest::Learn { ballot, state }, .. } => {
                *ballot <= record.paxos.decided || (state.is_none() && *ballot < record.paxos.accepted_at())
            }
        }
    }

    /// Holds the state that an answer rests on against what its client may expect.
    pub(crate) fn rests_on(&mut self, scenario: &Scenario, at: usize, state: &PaxosState) {
        let verdict = self.ledger.answered(state, scenario.retries, &self.watched(scenario));
        let sees_all = self.sees_acknowledged(at, &state.siblings);
        self.judge(scenario, sees_all.and(verdict));
    }

    /// Whether an operation is answered from all writes that were acknowledged before it began, and from all
    /// that eventual reads had shown.
    pub(crate) fn sees_acknowledged(&self, at: usize, seen: &Siblings) -> Result<(), Rule> {
        let after = self.history[at].map_or(0, |event| event.after);
        let others = self.operations.iter().enumerate().filter(|(other, _)| after >> other & 1 == 1);
        let is_purged = |dot: Dot| self.gone.iter().any(|gone| gone.has(dot.actor));
        let sees_all =
            others.flat_map(|(_, other)| &other.dots).all(|dot| seen.context().covers(*dot) || is_purged(*dot));
        if sees_all { Ok(()) } else { Err(Rule::AcknowledgedIsSeen) }
    }

    fn watched(&self, scenario: &Scenario) -> Watched {
        let change = |(at, (client, what)): (usize, (usize, Do))| what.is_change().then(|| op_id(client, at));
        Watched { ops: scenario.operations().enumerate().filter_map(change).collect(), gone: self.gone.clone() }
    }

    /// A client has its answer.
    pub(crate) fn answered(&mut self, scenario: &Scenario, at: usize, answer: Answer) {
        self.operations[at].end();
        if let Some(event) = &mut self.history[at] {
            event.answer = answer;
        }
        if !is_linearizable(&self.history) {
            self.judge(scenario, Err(Rule::Linearizable));
        }
    }

    /// Which nodes' proposers have something to do.
    pub(crate) fn busy(&self) -> [bool; NODES] {
        std::array::from_fn(|at| self.nodes[at].proposer.as_ref().is_some_and(|proposer| !proposer.is_idle()))
    }

    /// The operations that were answered so far, as a set of indices.
    pub(crate) fn answered_so_far(&self) -> u16 {
        let answered =
            self.history.iter().enumerate().filter(|(_, event)| event.is_some_and(|event| event.is_answered()));
        answered.fold(0, |set, (at, _)| set | 1 << at)
    }
}

impl Running {
    fn end(&mut self) {
        (self.stage, self.machine, self.must_wait, self.wish) = (Stage::Over, Machine::None, false, Wish::Nothing);
        (self.suspended, self.undecided, self.claiming) = Default::default();
    }
}

impl Node {
    fn new(at: usize, boot: BootId) -> Self {
        Self { ballots: Ballots::new(node(at), boot), proposer: None, current: None, must_wait: false, rounds: 0 }
    }
}

pub(crate) fn node(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

pub(crate) fn index(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("one of few nodes")
}

/// All of these nodes in their order, beginning with `first` if it is one of them.
pub(crate) fn preferred(homes: &PreferenceList, first: NodeId) -> Vec<NodeId> {
    let mut preferred = homes.as_slice().to_vec();
    preferred.rotate_left(homes.position(first).unwrap_or(0));
    preferred
}

pub(crate) fn list(nodes: &[usize]) -> PreferenceList {
    PreferenceList::new(nodes.iter().copied().map(node).collect::<Vec<_>>()).expect("distinct nodes")
}

pub(crate) fn nobody() -> BTreeSet<NodeId> {
    BTreeSet::new()
}

/// One sending of an operation.
pub(crate) fn ticket(at: usize, sending: u8) -> Ticket {
    Ticket(at as u64 * 2 + u64::from(sending))
}

/// The ballot of what a proposer says was chosen.
pub(crate) fn learnt(request: &ReplicaRequest) -> Option<Ballot> {
    match request {
        ReplicaRequest::Paxos { request: PaxosRequest::Learn { ballot, .. }, .. } => Some(*ballot),
        _ => None,
    }
}

/// The ballot that a phase of a round is about.
pub(crate) fn ballot_of(request: &ReplicaRequest) -> Option<Ballot> {
    match request {
        ReplicaRequest::Paxos { request, .. } => request.prepared().or(request.proposal().map(|it| it.ballot)),
        _ => None,
    }
}

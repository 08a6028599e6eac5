//! What a node does for its clients: carries the effects of its machines out, and tells clients what they came to.

use quorate_protocol::api::failure::Failure;
use quorate_protocol::ids::{Attempt, KeyEpoch, Tick};
use quorate_protocol::machine::{Drawn, Effect, Input, Outbox, Timer};
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::operation::{Answer as Sent, Decision, Done, Operation};
use quorate_protocol::paxos::proposer::{Proposer, ProposerPlan};
use quorate_protocol::paxos::read::{Found, LinearizableRead};
use quorate_protocol::paxos::{Confirmed, PaxosRequest, PaxosState};
use quorate_protocol::quorum::level::Level;
use quorate_protocol::quorum::read::{Read, ReadAnswer, ReadPlan};
use quorate_protocol::quorum::size::{ReadQuorum, WriteQuorum};
use quorate_protocol::quorum::write::{Write, WriteFailure, WritePlan, Written};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Mint, Minted, ReplicaReply, ReplicaRequest, Seen, mint, needs_fresh_epoch};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::Siblings;
use quorate_protocol::{Actor, Defect, Dot, Outcome};

use crate::claims::ClaimBug;
use crate::history::{Answer, Do, Event, Values};
use crate::scenario::{Scenario, body, change, op_id};
use crate::shared::Shared;
use crate::world::{
    DEADLINE, EARLY_DEADLINE, Envelope, Machine, Origin, Running, Stage, Step, World, ballot_of, nobody, node,
    preferred, ticket,
};

/// What an eventual write comes to.
pub(crate) type WriteAnswer = Result<Written, WriteFailure>;

/// One step of a run: the world, what it is a run of, and the marks that were made.
pub(crate) struct Move<'a> {
    pub(crate) world: World,
    pub(crate) scenario: &'a Scenario,
    pub(crate) marks: Vec<Mark>,
}

impl Move<'_> {
    /// Takes the step; false if it changes nothing that the world before it could not do as well.
    pub(crate) fn take(&mut self, step: Step) -> bool {
        match step {
            Step::Begin(at) => self.begin(at),
            Step::SendAgain(at) => self.submit(at, 2, 1),
            Step::Arrive { message, answered } => return self.arrive(&message, answered),
            Step::Retry(at) => self.step_proposer(at, Tick(0), Input::Timer(Timer::Retry)),
            Step::Deadline(at) => {
                let now = if self.scenario.joins { EARLY_DEADLINE } else { DEADLINE };
                self.step_proposer(at, now, Input::Timer(Timer::Deadline));
            }
            Step::ReadAgain(at) => {
                self.world.operations[at].must_wait = false;
                self.step_operation(at, Input::Timer(Timer::Retry));
            }
            Step::Look(at, replica) => self.look(at, replica),
            Step::Crash(at) => {
                let crash = self.scenario.crash.expect("a scenario with a crash");
                self.world.crash(self.scenario, at, crash);
            }
            Step::Retire(at) => self.world.retire(self.scenario, at),
            Step::Remove(at, deleted) => {
                self.marks.push(Mark::KeyPurged);
                self.world.remove(self.scenario, at, &deleted);
            }
            Step::Move => self.world.agree(self.scenario),
            Step::Hear(at) => self.learn(at, self.world.acts_by[at] + 1),
            Step::Take { by, from } => self.take_from(by, from),
        }
        true
    }

    fn begin(&mut self, at: usize) {
        let (client, what) = self.scenario.operations().nth(at).expect("an operation of the scenario");
        let after = self.world.answered_so_far();
        let client_number = u8::try_from(client).expect("few clients");
        self.world.history[at] = Some(Event { what, client: client_number, after, replaced: 0, answer: Answer::None });
        self.world.operations[at].stage = Stage::Begun;
        match what {
            Do::Get | Do::EventualGet => return self.begin_read(at),
            Do::GetByClaim => return self.begin_claim(at, client),
            Do::Agree => {
                self.world.operations[at].wish = self.wish(client);
                return self.begin_read(at);
            }
            Do::EventualPut(value) => {
                let plan = self.write_plan(client, value);
                self.world.operations[at].machine = Machine::Write(Shared::new(Write::new(plan, Tick(0))));
            }
            Do::Put(_)
            | Do::Delete
            | Do::CasAbsent(_)
            | Do::Cas(..)
            | Do::CasUnchanged(_)
            | Do::Increment
            | Do::Vote(_)
            | Do::Commit
            | Do::End => {
                return self.submit(at, self.scenario.node_of(client), 0);
            }
        }
        self.step_operation(at, Input::Start);
    }

    /// Begins a read, or begins it again.
    pub(crate) fn begin_read(&mut self, at: usize) {
        let Event { what, client, .. } = self.world.history[at].expect("it has begun");
        let Running { suspended, undecided, .. } = &mut self.world.operations[at];
        (*suspended, *undecided) = Default::default();
        let plan = |level| self.read_plan(client.into(), level);
        self.world.operations[at].machine = if what == Do::EventualGet {
            Machine::Read(Shared::new(Read::new(plan(Level::Quorum), Tick(0))))
        } else {
            Machine::LinearizableRead(Shared::new(LinearizableRead::new(plan(Level::Linearizable), Tick(0))))
        };
        self.step_operation(at, Input::Start);
    }

    fn read_plan(&self, me: usize, level: Level) -> ReadPlan {
        let (epoch, placed) = (self.world.layout(me).epoch(), self.world.placed(me));
        let mut options = self.scenario.options();
        // Nobody has to wait for a timer then before the third replica is asked.
        options.awkward.ask_all_at_once = true;
        ReadPlan {
            me: node(me),
            level,
            epoch,
            since: placed.since,
            version: self.scenario.version,
            quorum: ReadQuorum::of(level, placed.homes.clone(), epoch, options).expect("a level of reads"),
            preferred: preferred(&placed.homes, node(me)),
            down: nobody(),
            seen: None,
            repair_behind: false,
            hedge_after_micros: 10_000,
            resend_micros: 20_000,
            now_ms: 0,
            deadline: DEADLINE,
            options,
        }
    }

    fn write_plan(&self, me: usize, value: u8) -> WritePlan {
        let (epoch, placed) = (self.world.layout(me).epoch(), self.world.placed(me));
        let options = self.scenario.options();
        WritePlan {
            me: node(me),
            role: Role::Home,
            level: Level::Quorum,
            epoch,
            since: placed.since,
            quorum: WriteQuorum::of(Level::Quorum, placed.homes.clone(), epoch, options).expect("a level of writes"),
            down: nobody(),
            mint: Mint {
                seen: Seen::Nothing,
                body: body(value),
                op: None,
                hlc: Hlc::at_ms(1),
                siblings_max: 8,
                may_count: false,
                edit: None,
                basis: Box::default(),
            },
            attempt: Attempt(0),
            deadline: DEADLINE,
            version: quorate_protocol::ProtocolVersion::NEWEST,
            announcement: None,
            offer_to: Default::default(),
            begin_by: None,
            hint_after_micros: 500_000,
            search_micros: None,
            options,
        }
    }

    /// Gives an operation to the proposer of a node.
    pub(crate) fn submit(&mut self, at: usize, me: usize, sending: u8) {
        let event = self.world.history[at].expect("it has begun");
        self.world.operations[at].sendings = sending + 1;
        let op = event.what.is_change().then(|| op_id(event.client.into(), at));
        let op = if event.what == Do::Commit { Some(op_id(event.client.into(), at - 1)) } else { op };
        let is_last = usize::from(event.client) + 1 == self.scenario.clients.len();
        let deadline = if self.scenario.joins && !is_last { EARLY_DEADLINE } else { DEADLINE };
        let change = self.world.operations[at].wish.change().unwrap_or_else(|| change(event.what));
        let operation = Operation { change, op, tainted: sending > 0, deadline };
        let mut proposer = self.world.nodes[me].proposer.as_deref().cloned().unwrap_or_else(|| self.proposer(me));
        if proposer.is_idle() {
            self.world.nodes[me].rounds = 0;
        }
        let mut out = Outbox::default();
        proposer.submit(Tick(0), ticket(at, sending), operation, nobody(), &mut out);
        self.carry_out(me, proposer, out);
    }

    fn proposer(&self, me: usize) -> Proposer {
        let plan = ProposerPlan {
            me: node(me),
            epoch: self.world.layout(me).epoch(),
            since: self.world.placed(me).since,
            homes: self.world.placed(me).homes.clone(),
            write_mode: self.scenario.write_mode,
            local: self.world.records[me].paxos.accepted.clone(),
            prepared: None,
            rtt_micros: 1_000,
            resend_micros: 20_000,
            options: self.scenario.options(),
        };
        let mut proposer = Proposer::new(plan, Tick(0));
        proposer.allow_offers(self.scenario.offers);
        proposer
    }

    fn arrive(&mut self, message: &Envelope, answered: bool) -> bool {
        let teaches = self.world.teaches(message);
        if teaches {
            self.hear_with(message);
        }
        let waits = self.world.waits_for_answer(self.scenario, message);
        let mut notes = Notes::default();
        let before = self.world.records[message.to].clone();
        let reply = self.world.arrive(self.scenario, message, &mut notes);
        self.marks.extend(notes.take());
        let changed = teaches || before != self.world.records[message.to];
        if answered {
            self.reply(message, reply);
            return true;
        }
        changed && (!waits || self.loss_matters(message, reply))
    }

    /// Whether whoever lacks this answer can do something that one who has it cannot.
    fn loss_matters(&self, message: &Envelope, reply: ReplicaReply) -> bool {
        let counts = match &reply {
            ReplicaReply::Recalled { .. }
            | ReplicaReply::RecalledStored { .. }
            | ReplicaReply::RecalledAll { .. }
            | ReplicaReply::NothingNew => {
                unreachable!("no write of this model is announced")
            }
            ReplicaReply::Same => unreachable!("no read of this model has a digest"),
            ReplicaReply::Stored => true,
            ReplicaReply::Paxos(reply) => matches!(**reply, quorate_protocol::paxos::PaxosReply::Accepted { .. }),
            ReplicaReply::State { .. } | ReplicaReply::Undecided { .. } | ReplicaReply::Refused(_) => false,
        };
        if !counts {
            return true;
        }
        let mut with = Move { world: self.world.clone(), scenario: self.scenario, marks: Vec::new() };
        with.reply(message, reply);
        let (with, without) = (&with.world, &self.world);
        with.network != without.network || with.history != without.history || with.busy() != without.busy()
    }

    fn reply(&mut self, message: &Envelope, reply: ReplicaReply) {
        let input = Input::Reply { from: node(message.to), reply };
        match message.from {
            Origin::Proposer(at) => self.step_proposer(at, Tick(0), input),
            Origin::Operation(at) => self.step_operation(at, input),
        }
    }

    fn step_proposer(&mut self, me: usize, now: Tick, input: Input) {
        if input == Input::Timer(Timer::Retry) {
            self.world.nodes[me].must_wait = false;
        }
        let mut proposer = self.world.nodes[me].proposer.as_deref().expect("it asked").clone();
        let mut out = Outbox::default();
        proposer.step(now, input, &Confirmed::default(), &mut out, &Pager::none());
        self.carry_out(me, proposer, out);
    }

    /// Carries out what a proposer asks for, and keeps it while it has something to do or to remember.
    pub(crate) fn carry_out(&mut self, me: usize, mut proposer: Proposer, mut out: Outbox<Sent>) {
        let mut answers = Vec::new();
        loop {
            let effects = out.drain();
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                match effect {
                    Effect::Send { to, request } => {
                        self.world.nodes[me].current = ballot_of(&request).or(self.world.nodes[me].current);
                        self.send(Origin::Proposer(me), to, request);
                    }
                    Effect::DrawBallot { seen } => {
                        self.world.nodes[me].rounds += 1;
                        let drawn = self.draw(me, seen);
                        proposer.step(Tick(0), Input::Drawn(drawn), &Confirmed::default(), &mut out, &Pager::none());
                    }
                    Effect::SetTimer { timer: Timer::Retry, .. } => self.world.nodes[me].must_wait = true,
                    Effect::SetTimer { .. } | Effect::KeepHint { .. } => {}
                    Effect::Finish(answer) => answers.push(answer),
                    Effect::Mint { .. } => panic!("a proposer does not ask for {effect}"),
                }
            }
        }
        self.marks.extend(out.marks());
        let slot = &mut self.world.nodes[me];
        if proposer.is_idle() {
            slot.current = None;
            slot.must_wait = false;
        }
        if slot.must_wait {
            slot.current = None;
        }
        slot.proposer = (!proposer.is_idle() || proposer.is_sticky()).then(|| Shared::new(proposer));
        for (ticket, answer) in answers {
            let (at, sending) = (usize::try_from(ticket.0 / 2).expect("few operations"), ticket.0 % 2 == 1);
            self.proposed(at, sending, answer.map(|done| *done));
        }
    }

    fn draw(&mut self, me: usize, seen: quorate_protocol::paxos::Ballot) -> Drawn {
        let epoch = self.world.layout(me).epoch();
        let ballots = &mut self.world.nodes[me].ballots;
        let (ballot, next) = ballots.fresh_two(epoch, seen).expect("few ballots");
        Drawn { ballot, next, hlc: Hlc::at_ms(ballot.counter), now_ms: 0 }
    }

    fn send(&mut self, from: Origin, to: quorate_ring::NodeId, mut request: ReplicaRequest) {
        if let ReplicaRequest::Paxos { request: PaxosRequest::Accept { clean, .. }, .. } = &mut request {
            *clean &= self.scenario.claim_bug != Some(ClaimBug::LateAcceptorUnchecked);
        }
        if let ReplicaRequest::Paxos { request, .. } = &request {
            match request {
                PaxosRequest::Accept { proposal, .. } | PaxosRequest::Offer { proposal, .. } => {
                    let verdict = self.world.ledger.proposed(proposal.ballot, &proposal.state);
                    self.world.judge(self.scenario, verdict);
                }
                PaxosRequest::Learn { .. } if !self.scenario.learns => return,
                PaxosRequest::Learn { .. }
                | PaxosRequest::Read { .. }
                | PaxosRequest::Prepare { .. }
                | PaxosRequest::PrepareOwn { .. } => {}
            }
        }
        self.world.send(from, to, request);
    }

    /// Upon a proposer's answer to one sending of an operation, `again` being the later one.
    fn proposed(&mut self, at: usize, again: bool, answer: Result<Done, Failure>) {
        let running = &self.world.operations[at];
        if running.stage == Stage::Over {
            return;
        }
        let is_latest = running.sendings < 2 || again;
        let outcome = match answer {
            Ok(done) if matches!(done.decision, Decision::TooOld { .. }) => done.outcome_of_nothing(),
            Ok(done) => {
                self.world.rests_on(self.scenario, at, &done.state);
                if self.scenario.is_register() {
                    return self.looked(at, &done.state);
                }
                return self.decided(at, is_latest, &done);
            }
            Err(Failure { outcome, .. }) => outcome,
        };
        match outcome {
            Outcome::NotApplied if is_latest => self.world.answered(self.scenario, at, Answer::Never),
            Outcome::NotApplied => {}
            Outcome::Unknown => {
                self.world.operations[at].failed += 1;
                if self.world.operations[at].failed == self.world.operations[at].sendings {
                    self.world.answered(self.scenario, at, Answer::None);
                }
            }
        }
    }

    fn decided(&mut self, at: usize, is_latest: bool, done: &Done) {
        let what = self.world.history[at].expect("it has begun").what;
        // Where nobody reads at `quorum`, the rule of linearizability says more, in fewer states.
        if let Decision::Applied { token, .. } | Decision::Voted { token, .. } = &done.decision
            && what.is_change()
            && self.scenario.operations().any(|(_, other)| other == Do::EventualGet)
        {
            self.world.operations[at].dots = vec![Dot { actor: Actor::Chain(token.inc), n: token.seq }];
        }
        let answer = match &done.decision {
            _ if what == Do::EventualGet => return self.resolved(at, &done.state),
            _ if what == Do::Get => Answer::Read(values_of(&done.state)),
            Decision::Applied { result, .. } => Answer::Applied(result.as_ref().map(|result| number(result))),
            Decision::Voted { .. } => Answer::Applied(None),
            // The client may have an answer to come that says otherwise.
            Decision::Conflict { recorded: false, .. }
                if !is_latest && self.scenario.defect != Some(Defect::UnrecordedFailureTrusted) =>
            {
                return;
            }
            Decision::Conflict { current, .. } => Answer::Failed(current.as_ref().map(|values| set(values.iter()))),
            other => panic!("{other:?} is no answer to {what:?}"),
        };
        self.world.answered(self.scenario, at, answer);
    }

    /// Steps the machine of a read, or of an eventual operation.
    fn step_operation(&mut self, at: usize, input: Input) {
        match self.world.operations[at].machine.clone() {
            Machine::LinearizableRead(read) => {
                let mut read = (*read).clone();
                let mut out = Outbox::default();
                read.step(Tick(0), input, &mut out);
                self.world.operations[at].machine = Machine::LinearizableRead(Shared::new(read));
                let found = self.carry_out_operation(at, out);
                self.found(at, found);
            }
            Machine::Read(read) => self.step_read(at, (*read).clone(), input),
            Machine::Write(write) => self.step_write(at, (*write).clone(), input),
            Machine::None => {}
        }
    }

    fn step_read(&mut self, at: usize, mut read: Read, input: Input) {
        let mut out = Outbox::default();
        if let Some(input) = self.world.operations[at].undecided.filter(input, read.needs_chosen()) {
            read.step(Tick(0), input, &mut out);
        }
        if self.world.operations[at].undecided.begins_read() {
            let client = self.world.history[at].expect("it has begun").client;
            let resolving = LinearizableRead::new(self.read_plan(client.into(), Level::Linearizable), Tick(0));
            let Running { machine, suspended, .. } = &mut self.world.operations[at];
            (*machine, *suspended) = (Machine::LinearizableRead(Shared::new(resolving)), Some(Shared::new(read)));
            return self.step_operation(at, Input::Start);
        }
        self.world.operations[at].machine = Machine::Read(Shared::new(read));
        if let Some(Ok(ReadAnswer { siblings, .. })) = self.carry_out_operation(at, out) {
            let verdict = self.world.ledger.shown(&siblings);
            let sees_all = self.world.sees_acknowledged(at, &siblings);
            self.world.judge(self.scenario, verdict.and(sees_all));
            self.world.operations[at].dots = siblings.live().map(|(dot, _)| dot).collect();
            self.world.answered(self.scenario, at, Answer::Read(values_in(&siblings)));
        }
    }

    /// Lets an eventual read go on with the chosen state, unless it has begun again meanwhile.
    fn resolved(&mut self, at: usize, state: &PaxosState) {
        let running = &mut self.world.operations[at];
        let Some(read) = running.suspended.take() else { return };
        (running.machine, running.must_wait) = (Machine::Read(read), false);
        for reply in running.undecided.resolve(Ok(state.siblings.clone())) {
            self.step_operation(at, reply);
        }
    }

    fn found(&mut self, at: usize, found: Option<Result<Found, quorate_protocol::api::failure::Failure>>) {
        match found {
            None => {}
            Some(Ok(Found::State { state, .. })) => {
                self.world.rests_on(self.scenario, at, &state);
                if self.scenario.is_register() {
                    return self.looked(at, &state);
                }
                if self.world.operations[at].suspended.is_some() {
                    return self.resolved(at, &state);
                }
                self.world.answered(self.scenario, at, Answer::Read(values_of(&state)));
            }
            Some(Ok(Found::Round)) => {
                let Running { machine, must_wait, .. } = &mut self.world.operations[at];
                (*machine, *must_wait) = (Machine::None, false);
                let client = self.world.history[at].expect("it has begun").client;
                self.submit(at, client.into(), 0);
            }
            Some(Err(_)) => self.world.answered(self.scenario, at, Answer::Never),
        }
    }

    fn step_write(&mut self, at: usize, mut write: Write, input: Input) {
        let mut out = Outbox::default();
        write.step(Tick(0), input, &mut out);
        self.carry_out_write(at, write, out);
    }

    pub(crate) fn carry_out_write(&mut self, at: usize, mut write: Write, mut out: Outbox<WriteAnswer>) {
        let mut written = None;
        loop {
            let effects = out.drain();
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                match effect {
                    Effect::Mint { mint, .. } => {
                        let minted = self.mint(at, &mint);
                        write.step(Tick(0), Input::Minted(Box::new(minted)), &mut out);
                        let me = self.world.history[at].expect("it has begun").client;
                        // Where nodes crash, the disk is too slow to count.
                        if self.scenario.crash.is_none() {
                            let reply = ReplicaReply::Stored;
                            write.step(Tick(0), Input::Reply { from: node(me.into()), reply }, &mut out);
                        }
                    }
                    Effect::Send { to, request } => self.send(Origin::Operation(at), to, request),
                    Effect::Finish(answer) => written = Some(answer),
                    Effect::SetTimer { .. } | Effect::KeepHint { .. } => {}
                    Effect::DrawBallot { .. } => panic!("an eventual write draws no ballot"),
                }
            }
        }
        self.marks.extend(out.marks());
        self.world.operations[at].machine = Machine::Write(Shared::new(write));
        if let Some(answer) = written {
            let answer = if answer.is_ok() { Answer::Applied(None) } else { Answer::None };
            self.world.answered(self.scenario, at, answer);
        }
    }

    fn mint(&mut self, at: usize, write: &Mint) -> Minted {
        let event = self.world.history[at].as_mut().expect("it has begun");
        let me = usize::from(event.client);
        let mut record = (*self.world.records[me]).clone();
        event.replaced = values_in(&record.eventual);
        // Its client has just read this replica. `announced_write` has the blind writes.
        let write = &Mint { seen: Seen::Context(record.eventual.context().clone()), ..write.clone() };
        let options = self.scenario.options();
        let next = KeyEpoch(at as u64 + 1);
        let floor = if self.world.crashed { next } else { KeyEpoch(0) };
        let fresh = needs_fresh_epoch(&record, floor, options).then_some(next);
        let mut notes = Notes::default();
        let minted =
            mint(&mut record, node(me), fresh, write, options, &mut notes, &Pager::none()).expect("few siblings");
        self.marks.extend(notes.take());
        self.world.changed(self.scenario, me, record);
        self.world.operations[at].dots = vec![minted.dot];
        minted
    }

    fn carry_out_operation<A>(&mut self, at: usize, mut out: Outbox<A>) -> Option<A> {
        let mut finished = None;
        for effect in out.drain() {
            match effect {
                Effect::Send { to, request } => self.send(Origin::Operation(at), to, request),
                Effect::SetTimer { timer: Timer::Retry, .. } => self.world.operations[at].must_wait = true,
                Effect::SetTimer { .. } => {}
                Effect::Finish(answer) => finished = Some(answer),
                Effect::Mint { .. } | Effect::KeepHint { .. } | Effect::DrawBallot { .. } => {
                    panic!("a read does not ask for {effect}")
                }
            }
        }
        self.marks.extend(out.marks());
        finished
    }
}

fn values_of(state: &PaxosState) -> Values {
    set(state.values().collect::<Vec<_>>().iter())
}

pub(crate) fn values_in(siblings: &Siblings) -> Values {
    set(siblings.live().filter_map(|(_, version)| version.value()))
}

fn set<'a>(values: impl Iterator<Item = &'a bytes::Bytes>) -> Values {
    values.fold(0, |set, value| set | 1 << number(value))
}

fn number(value: &[u8]) -> u8 {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).expect("values are small numbers")
}

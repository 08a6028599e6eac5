//! Effects: carries out what the state machine of an operation asks for.
//!
//! **Promise.** An operation gets no input from its own node that a crash can take back. The reply of the local
//! replica, and the news that a hint is kept, reach it only when their write is durable.

use std::collections::BTreeSet;

use futures::channel::oneshot;
use quorate_anti_entropy::Hint;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::machine::{Drawn, Effect, Input, Outbox, Timer};
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::PaxosRequest;
use quorate_protocol::paxos::proposer::Proposer;
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Mint, Minting, Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Defect, Siblings, Tick};
use quorate_ring::NodeId;
use smallvec::SmallVec;

use super::deferred::{Faulted, Work, defer};
use super::operation::{AfterSync, Kind, OperationId, Outgoing, Task};
use super::plan::is_withheld;
use super::shards::Forward;
use crate::admission::in_flight::Permit;
use crate::admission::memory::Reservation;
use crate::coordinator::request::Response;
use crate::env::{Disk, Event, Step};
use crate::membership::lag;
use crate::message::ReplicaCall;
use crate::replica::loading::Load;
use crate::replica::pages::fetch::Fetcher;
use crate::replica::write_queue::WriteSeq;
use crate::replica::{self, Served, dots};
use crate::{Env, Node};

/// The least time that a proposer's message gets. A `Learn` is of use after the operation's deadline too.
const PROPOSER_MICROS_MIN: u64 = 1_000_000;

/// The next inputs of an operation.
pub(super) type Ready = SmallVec<Input, 2>;

/// The timers of a shard, each with the number of its operation.
pub(super) type Timers = BTreeSet<(Tick, u64, Timer)>;

/// A task that waits for an operation.
#[derive(Debug)]
pub(super) struct Caller {
    /// The channel for the answer. An answer keeps its memory until the waiting task runs, which takes long on a busy
    /// node. So a caller must poll its request or drop it, even while its client does not read.
    pub(super) sender: oneshot::Sender<(Result<Response, Failure>, [Reservation; 2])>,
    pub(super) permit: Permit,
}

/// The effects of one step of a shard.
pub(super) struct Effects<'a, E: Env> {
    pub(super) node: &'a Node<E>,
    /// Requests that leave when the shard's lock is released.
    outgoing: &'a mut SmallVec<Outgoing, 4>,
    /// The time when the step began. The whole step uses this one reading of the clock.
    pub(super) now: Tick,
    /// Where the write that was just begun must go instead.
    pub(super) forward: Option<Forward>,
    shard: usize,
    timers: &'a mut Timers,
    /// The memory reservations that are sent along with the next answer.
    answer_memory: [Reservation; 2],
}

impl<'a, E: Env> Effects<'a, E> {
    pub(super) fn new(
        node: &'a Node<E>,
        (shard, now): (usize, Tick),
        timers: &'a mut Timers,
        outgoing: &'a mut SmallVec<Outgoing, 4>,
    ) -> Self {
        Self { node, outgoing, now, forward: None, shard, timers, answer_memory: Default::default() }
    }

    /// Carries out one effect, and adds its immediate results to `ready`. Returns the answer, if the effect is one.
    pub(super) fn apply<A>(
        &mut self,
        task: &mut Task<E::Trace>,
        ready: &mut Ready,
        proposer: Option<&Proposer>,
        effect: Effect<A>,
    ) -> Option<A> {
        let node = self.node;
        match effect {
            Effect::Send { to, request }
                if node.settings.worst_case_lag.is_some() && is_withheld(node, task, to, &request) =>
            {
                let refusal = Input::Reply { from: to, reply: ReplicaReply::Refused(Refusal::Expired) };
                ready.extend((!is_notice(&request)).then_some(refusal));
            }
            Effect::Send { to, request } => {
                self.observe(task, Step::Request(proposer, to, &request));
                if to == node.me()
                    && let Some(load) = Load::of(node, task.key.stored())
                {
                    ready.extend(self.defer(task, Work::Request(task.key.clone(), Some(load), request)));
                } else if to == node.me() {
                    ready.extend(match replica::serve_at(node, (task.key.stored(), &request), false, self.now) {
                        Served { lacks_pages: true, .. } => {
                            self.defer(task, Work::Request(task.key.clone(), None, request))
                        }
                        Served { reply, after, .. } => {
                            if let (ReplicaRequest::QuorumRead { .. }, ReplicaReply::State { siblings }) =
                                (&request, &reply)
                            {
                                // A peer may still answer `Same` to the digest of an earlier local reply.
                                task.local.get_or_insert_with(|| siblings.clone());
                            }
                            self.local_reply(task, reply, after)
                        }
                    });
                } else if node.peers.begin_request(to, (!is_notice(&request)).then_some(self.now)) {
                    self.send(task, to, request);
                } else {
                    ready.push(Input::PeerDown(to));
                }
            }
            Effect::Mint { mint, role } => self.mint(task, ready, (mint, role), Fetcher::new(node)),
            Effect::KeepHint { target, delta, only_copy } => {
                // Checked after the write: a leaving node searches for hints after it has learnt that it is leaving.
                let is_leaving = || node.layout().is_going(node.me()) && !node.options().has(Defect::LeaverCountsHints);
                match self.keep_hint(task, target, delta, only_copy).filter(|_| !(only_copy && is_leaving())) {
                    Some(seq) => ready.extend(node.env.resume_when_durable(seq, task, AfterSync::Hint(target))),
                    None => ready.push(Input::HintRefused(target)),
                }
            }
            Effect::SetTimer { timer, at } => self.set_timer(task, timer, at),
            Effect::DrawBallot { seen } => {
                let drawn = node.with_ballots(|ballots| ballots.fresh_two(task.location.partition.epoch, seen));
                ready.push(drawn.map_or(Input::BallotRefused, |(ballot, next)| {
                    let (now, clock) = (node.moment_at(self.now), node.clock());
                    Input::Drawn(Drawn { now_ms: clock.earliest_ms(now), ballot, next, hlc: clock.stamp(now) })
                }));
            }
            Effect::Finish(answer) => return Some(answer),
        }
        None
    }

    /// Gives a write its dot, now or once its pages are fetched.
    pub(super) fn mint(
        &self,
        task: &mut Task<E::Trace>,
        ready: &mut Ready,
        (mut mint, role): (Box<Mint>, Role),
        mut fetcher: Fetcher,
    ) {
        match dots::assign(self.node, &task.key, (role, task.level.base()), &mut mint, task.begin_by, &mut fetcher.set)
        {
            Ok((draft, _)) if mint.basis.minting == Minting::Draft => ready.insert(0, Input::Minted(Box::new(draft))),
            Ok((minted, after)) => {
                // A write that has read the key holds all of the key's versions, in several copies.
                task.held.bytes += minted.delta.bytes() + mint.basis.found.as_ref().map_or(0, Siblings::bytes);
                task.reserved = None;
                // The reply of the local replica comes after the dot.
                ready.insert(0, Input::Minted(Box::new(minted)));
                if after.is_some() || role == Role::Home {
                    ready.extend(self.local_reply(task, ReplicaReply::Stored, after));
                }
            }
            Err(_) if fetcher.set.fault.is_some() => self.await_pages(task, Faulted { fetcher, mint: Some(mint) }),
            Err(refusal) => ready.push(Input::MintRefused(refusal)),
        }
    }

    /// Takes a step of a proposer. If it misses pages, the proposer is resumed once they are fetched.
    pub(super) fn with_pages(&self, task: &Task<E::Trace>, mut fetcher: Fetcher, step: impl FnOnce(&Pager<'_>)) {
        if fetcher.attempt(self.node, task.key.stored(), step).is_none() {
            self.await_pages(task, Faulted { fetcher, mint: None });
        }
    }

    fn await_pages(&self, task: &Task<E::Trace>, mut faulted: Faulted) {
        if faulted.mint.is_some() && self.node.storage.pages.garbage(task.key.stored()).is_copying(task.key.stored()) {
            // Another replica takes the write sooner.
            faulted.fetcher.bytes_left = 0;
        }
        self.defer(task, Work::Pages(task.key.clone(), Box::new(faulted)));
    }

    fn defer(&self, task: &Task<E::Trace>, work: Work) -> Option<Input> {
        defer(self.node, (work, task.id, self.deadline(task)))
    }

    /// Takes a state machine's next effect, and reports its marks.
    pub(super) fn next<A>(&self, out: &mut Outbox<A>) -> Option<Effect<A>> {
        if out.has_marks() {
            self.node.observe_marks(out.marks());
        }
        out.pop()
    }

    /// Writes a hint, unless too many hints are stored for its target, or this node is outside the bucket's regions.
    pub(super) fn keep_hint(
        &self,
        task: &mut Task<E::Trace>,
        target: NodeId,
        delta: Siblings,
        only_copy: bool,
    ) -> Option<WriteSeq> {
        let (node, bucket, key) = (self.node, task.key.stored().bucket(), task.key.name().clone());
        let hint = Hint { bucket, key, delta, epoch: task.location.partition.epoch, kept_ms: node.now_ms(), only_copy };
        let fits = node.settings.hint_limits.admit(node.disk.hint_load(target), hint.bytes());
        let written =
            if fits && node.may_keep_hints(&task.key) { node.disk.write_hint(target, &hint).ok() } else { None };
        if written.is_none() {
            lag::hint_dropped(node, target);
        }
        self.observe(task, if written.is_some() { Step::HintWritten } else { Step::HintDropped(target) });
        written
    }

    /// Reports the step that leads to an answer. That answer keeps the operation's memory.
    #[inline]
    pub(super) fn prepare_answer(&mut self, task: &mut Task<E::Trace>, step: Step<'_>) {
        self.answer_memory = task.held.for_answer();
        self.observe(task, step);
    }

    pub(super) fn answer(&mut self, caller: Caller, answer: Result<Response, Failure>) {
        drop(caller.permit);
        // A client that has stopped waiting can still ask for the outcome.
        let _ = caller.sender.send((answer, std::mem::take(&mut self.answer_memory)));
    }

    /// Gives a write back to its caller, for `replica` to coordinate.
    pub(super) fn forward(&mut self, caller: Caller, replica: NodeId, needed: u8) {
        self.forward = Some(Forward { replica, needed, permit: caller.permit });
    }

    /// Cancels the timers of an operation that has ended.
    pub(super) fn end(&mut self, task: &mut Task<E::Trace>) {
        for (at, timer) in &task.timers {
            self.timers.remove(&(*at, task.id.number, *timer));
        }
        self.node.loads.note_warm(task.key.stored());
        if let Some(freshness) = task.comparison.take().and_then(|it| it.freshness()) {
            self.node.env.observe(Event::Compared(task.key.bucket().id, task.level, freshness));
        }
        self.observe(task, Step::Ended);
    }

    /// Takes the next timer that is due, with the number of its operation.
    pub(super) fn take_due(&mut self) -> Option<(u64, Timer)> {
        self.timers.first().filter(|(at, ..)| *at <= self.now)?;
        self.now = self.node.now();
        self.timers.pop_first().map(|(_, number, timer)| (number, timer))
    }

    pub(super) fn id(&self, number: u64) -> OperationId {
        OperationId { shard: self.shard, number }
    }

    #[inline(always)]
    pub(super) fn observe(&self, task: &mut Task<E::Trace>, step: Step<'_>) {
        self.node.env.observe(Event::Operation(task, step));
    }

    /// Returns the reply of the local replica as an input, unless the reply must wait until the write `after` is
    /// durable.
    fn local_reply(&self, task: &Task<E::Trace>, reply: ReplicaReply, after: Option<WriteSeq>) -> Option<Input> {
        match after {
            Some(seq) => self.node.env.resume_when_durable(seq, task, AfterSync::Reply(reply)),
            None => Some(Input::Reply { from: self.node.me(), reply }),
        }
    }

    /// Returns the time after which an operation's requests to replicas are useless.
    fn deadline(&self, task: &Task<E::Trace>) -> Tick {
        match task.kind {
            Kind::Propose => task.deadline.max(self.now.after(PROPOSER_MICROS_MIN)),
            Kind::Read | Kind::Write | Kind::LinearizableRead => task.deadline,
        }
    }

    fn send(&mut self, task: &Task<E::Trace>, to: NodeId, mut request: ReplicaRequest) {
        if let ReplicaRequest::QuorumRead { digest, .. } = &mut request {
            *digest = task.local.as_ref().and_then(Siblings::digest);
        }
        let (deadline, is_awaited) = (self.deadline(task), !is_notice(&request));
        let call =
            ReplicaCall { bucket: task.key.stored().bucket(), key: task.key.name().clone(), micros_left: 0, request };
        let is_cold = self.node.loads.was_cold(task.key.stored());
        self.outgoing.push(Outgoing { to, call, deadline, from: task.id, is_awaited, is_cold });
    }

    pub(super) fn set_timer(&mut self, task: &mut Task<E::Trace>, timer: Timer, at: Tick) {
        let number = task.id.number;
        self.timers.insert((at, number, timer));
        if task.timers.spilled() {
            // The proposer of a busy key never ends, and sets timers all the time.
            task.timers.retain(|(at, timer)| self.timers.contains(&(*at, number, *timer)));
        }
        task.timers.push((at, timer));
    }
}

/// Whether the proposer learns nothing from the reply.
pub(super) fn is_notice(request: &ReplicaRequest) -> bool {
    matches!(request, ReplicaRequest::Paxos { request: PaxosRequest::Learn { state: None, .. }, .. })
}

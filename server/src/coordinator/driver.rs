//! What the coordinator's wishes come to on this node: its store, its peers, its clock.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::tombstones::Purged;
use quorate_anti_entropy::{Hint, HintLimits, HintLoad};
use quorate_node::admission::memory::{Budget, Room};
use quorate_node::coordinator::operation::{AfterSync, Driver, Kind, Location, Outgoing, Patience, Task};
use quorate_node::coordinator::request::Good;
use quorate_node::env::{Runtime, Storage};
use quorate_node::replica::host::WriteSeq;
use quorate_node::replica::{FALLBACK_KEYS_MAX, Minter, Served};
use quorate_node::service::Forward;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::machine::{Input, MintRefusal, Timer};
use quorate_protocol::notes::Mark;
use quorate_protocol::paxos::operation::{Done, Ticket};
use quorate_protocol::paxos::proposer::{PreparedBallot, Proposer, RecoveryJob};
use quorate_protocol::paxos::{Accepted, Ballots, Confirmed};
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Mint, Minted, Refusal, ReplicaRequest};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{BucketId, Context, Options, SealedContext, Tick};
use quorate_ring::{NodeId, PreferenceList};
use smallvec::SmallVec;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::shards::{Asker, Timers};
use super::{Caller, Permit};
use crate::clock::micros;
use crate::metrics::{Dropped, Repairs};
use crate::net::links::{Queued, ReplyTo};
use crate::node::Node;
use crate::replica;
use crate::wire::ReplicaCall;

/// How long to wait for an answer before a message about a chain is sent again, in microseconds. Messages are lost with
/// their connection only, which is noticed; this is for what is lost otherwise.
const RESEND_MICROS: u64 = 250_000;

/// What is kept with an operation.
#[derive(Debug, Default)]
pub(super) struct Watch {
    repairs: Repairs,
    timers: SmallVec<[(Tick, Timer); 2]>,
    /// The node waits for it before it stops.
    behind: Option<TaskTrackerToken>,
}

/// A request that leaves when the shard's lock is free.
pub(super) struct Leaving {
    to: NodeId,
    call: ReplicaCall,
    deadline: Tick,
    /// Nobody if the request only tells something.
    asker: Option<Asker>,
}

impl Leaving {
    pub(super) fn send(self, node: &Node) {
        let Self { to, call, deadline, asker } = self;
        let reply = ReplyTo::new(to, asker);
        match node.peers.peer(to) {
            Some(peer) => peer.send(Queued { call, deadline, reply }),
            None => reply.down(),
        }
    }
}

/// Whoever works on a shard's operations.
pub(super) struct ShardDriver<'a> {
    node: &'a Node,
    shard: usize,
    timers: &'a mut Timers,
    leaving: SmallVec<[Leaving; 2]>,
    /// Goes with the next answer.
    answer_room: [Room; 2],
    /// Where the write that was just begun has to go instead.
    pub(super) forward: Option<Forward<Permit>>,
}

impl<'a> ShardDriver<'a> {
    pub(super) fn new(node: &'a Node, shard: usize, timers: &'a mut Timers) -> Self {
        Self { node, shard, timers, leaving: SmallVec::new(), answer_room: Default::default(), forward: None }
    }

    /// What is to leave now.
    pub(super) fn done(self) -> SmallVec<[Leaving; 2]> {
        self.leaving
    }

    /// The next timer that has gone off.
    pub(super) fn due(&mut self) -> Option<(u64, Timer)> {
        let now = self.node.clock.tick();
        self.timers.first().filter(|(at, ..)| *at <= now)?;
        self.timers.pop_first().map(|(_, number, timer)| (number, timer))
    }

    fn asker(&self, number: u64) -> Asker {
        Asker { node: self.node.shared(), shard: self.shard, number }
    }
}

impl Driver<Key, Caller> for ShardDriver<'_> {
    type Watch = Watch;

    fn now(&self) -> Tick {
        self.node.clock.tick()
    }

    fn now_ms(&self) -> u64 {
        self.node.clock.now_ms()
    }

    fn earliest_ms(&self) -> u64 {
        self.node.clock.earliest_ms()
    }

    fn me(&self) -> NodeId {
        self.node.me()
    }

    fn options(&self) -> Options {
        self.node.options
    }

    fn patience(&self) -> Patience {
        let coordination = &self.node.config.coordination;
        let (hedge_after, hint_after) = (micros(coordination.hedge_after), micros(coordination.hint_after));
        Patience { hedge_after, hint_after, resend_after: RESEND_MICROS }
    }

    fn memory(&self) -> &Budget {
        &self.node.memory
    }

    fn hint_load(&self, target: NodeId) -> (HintLoad, HintLimits) {
        let hints = &self.node.config.hints;
        let limits = HintLimits { count_max: hints.per_peer_max as u64, bytes_max: hints.per_peer_bytes_max.as_u64() };
        (self.node.store.hint_load(target), limits)
    }

    fn name(&self, key: &Key) -> (BucketId, Bytes) {
        (key.bucket().id, key.name().clone())
    }

    fn place(&self, key: &Key) -> Location {
        let place = self.node.placement.place_partition(key.bucket(), key.stored().partition());
        place.expect("there are groups for every possible replica count")
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.node.is_up(node)
    }

    fn add_chore(&mut self, key: &Key, chore: RecoveryJob) {
        self.node.tasks.transactions.add(key.stored(), chore);
    }

    fn is_going(&self) -> bool {
        self.node.placement.layout().is_going(self.node.me())
    }

    fn is_made_up(&self, with: NodeId) -> bool {
        self.node.is_made_up(with)
    }

    fn preferred(&mut self, homes: &PreferenceList) -> Vec<NodeId> {
        self.node.peers.preferred(self.node.me(), homes)
    }

    fn repairs_behind(&mut self) -> bool {
        let chance = self.node.config.coordination.background_repair_chance;
        chance > 0.0 && rand::random::<f64>() < chance
    }

    fn rtt_micros(&self, homes: &PreferenceList) -> u64 {
        self.node.peers.rtt_micros(homes)
    }

    fn stamp(&mut self) -> Hlc {
        self.node.clock.stamp()
    }

    fn seal(&self, key: &Key, context: &Context) -> SealedContext {
        key.seal(&self.node.seal, context)
    }

    fn purged(&self) -> impl Deref<Target = Purged> {
        self.node.store.purged()
    }

    fn confirmed(&self) -> impl Deref<Target = Confirmed> {
        self.node.tasks.confirmed()
    }

    fn accepted(&mut self, key: &Key) -> Option<Arc<Accepted>> {
        self.node.store.accepted(key.stored()).ok().flatten()
    }

    fn ballots(&mut self) -> impl DerefMut<Target = Ballots> {
        self.node.ballots.lock()
    }

    fn serve(&mut self, task: &mut Task<Key, Watch>, request: &ReplicaRequest) -> Served {
        replica::serve(self.node, task.key.stored(), request, false)
    }

    fn mint(
        &mut self,
        task: &mut Task<Key, Watch>,
        mint: &Mint,
        role: Role,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        let node = self.node;
        let (me, epoch_floor, options) = (node.me(), node.epoch_floor, node.options);
        let (level, syncs_weak) = (task.level, task.key.bucket().fsync_before_ack);
        let minter = Minter { me, role, fallback_keys_max: FALLBACK_KEYS_MAX, epoch_floor, level, syncs_weak, options };
        let (minted, after) =
            node.store.mint(task.key.stored(), minter, mint, || task.is_late(|| node.clock.tick()))?;
        node.metrics.collection_left(minted.collection_bytes);
        Ok((minted, after))
    }

    fn write_hint(&mut self, target: NodeId, hint: Hint) -> Option<WriteSeq> {
        self.node.store.write_hint(target, &hint).ok()
    }

    fn after_sync(&mut self, task: &mut Task<Key, Watch>, seq: WriteSeq, then: AfterSync) -> Option<Input> {
        let (me, mut then) = (self.node.me(), Some(then));
        let is_durable = self.node.store.listen(seq, || {
            let (asker, then) = (self.asker(task.number), then.take().expect("asked once"));
            Box::new(move |synced| asker.hear(then.input(me, synced.map_err(Refusal::from))))
        });
        then.map(|then| then.input(me, is_durable.map(drop).map_err(Refusal::from)))
    }

    fn send(&mut self, task: &mut Task<Key, Watch>, Outgoing { to, request, deadline, is_awaited }: Outgoing) {
        let asker = is_awaited.then(|| self.asker(task.number));
        let call = ReplicaCall { bucket: task.key.bucket().id, key: task.key.name().clone(), micros_left: 0, request };
        self.leaving.push(Leaving { to, call, deadline, asker });
    }

    fn wake(&mut self, task: &mut Task<Key, Watch>, timer: Timer, at: Tick) {
        self.timers.insert((at, task.number, timer));
        let (number, timers) = (task.number, &mut task.watch.timers);
        if timers.spilled() {
            // The proposer of a busy key lives for ever, and sets timers all the time.
            timers.retain(|(at, timer)| self.timers.contains(&(*at, number, *timer)));
        }
        timers.push((at, timer));
    }

    fn forward(&mut self, caller: Caller, home: NodeId, needed: u8) {
        self.forward = Some(Forward { home, needed, share: caller.share });
    }

    fn answer(&mut self, caller: Caller, answer: Result<Good, Failure>) {
        drop(caller.share);
        // Whoever has given up waiting may still ask what became of it.
        let _ = caller.told.send((answer, std::mem::take(&mut self.answer_room)));
    }

    fn mark(&mut self, mark: Mark) {
        match mark {
            Mark::RoundContended => self.node.metrics.lin_contention.inc(),
            Mark::Absorbed => self.node.metrics.lin_absorptions.inc(),
            Mark::StickyRound => self.node.metrics.lin_sticky.inc(),
            _ => 0,
        };
    }

    fn hears(&mut self, task: &mut Task<Key, Watch>, _: Option<&Proposer>, input: &Input) {
        if matches!(input, Input::BallotRefused) {
            tracing::error!("a ballot is too far ahead to be followed: a proposer is broken");
        }
        if let (Input::Reply { from, reply }, Kind::Read | Kind::Look) = (input, task.kind) {
            task.watch.repairs.replied(task.level, *from, reply, &self.node.metrics);
        }
    }

    fn asks(&mut self, task: &mut Task<Key, Watch>, _: Option<&Proposer>, to: NodeId, request: &ReplicaRequest) {
        if matches!(task.kind, Kind::Read | Kind::Look) {
            task.watch.repairs.sent(task.level, to, request, &self.node.metrics);
        }
    }

    fn hinted(&mut self, task: &Task<Key, Watch>, target: NodeId, is_written: bool) {
        if is_written {
            self.node.metrics.hint_stored(task.level);
        } else {
            self.node.hints_dropped(target, Dropped::Full, 1);
        }
    }

    fn begins(&mut self, task: &mut Task<Key, Watch>, _: &Proposer, _: Option<PreparedBallot>) {
        task.watch.behind = Some(self.node.background.token());
    }

    fn decides(&mut self, task: &mut Task<Key, Watch>, _: Ticket, answer: &Result<Done, Failure>) {
        if let Ok(done) = answer {
            self.answer_room = task.held.for_answer();
            self.node.metrics.lin_rounds.observe(f64::from(done.receipt.rounds));
        }
    }

    fn answers(&mut self, task: &mut Task<Key, Watch>) {
        task.watch.repairs.answered();
        self.answer_room = task.held.for_answer();
        // Before the answer: whoever has it may stop the node.
        task.watch.behind = Some(self.node.background.token());
    }

    fn is_cut_short(&mut self) {
        self.node.metrics.cut_short.inc();
    }

    fn ends(&mut self, task: Task<Key, Watch>) {
        for (at, timer) in &task.watch.timers {
            self.timers.remove(&(*at, task.number, *timer));
        }
    }
}

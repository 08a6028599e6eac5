//! What the coordinator's wishes come to on this node: its store, its peers, its clock.
//!
//! What replicas answer takes room in the node's memory for requests; an answer that finds none counts as refused. What
//! goes on behind an answer takes room in a part of it. Where there is none an operation ends at once, as at its
//! deadline: a write keeps its hints now rather than later, a read leaves the repair to the next one.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::{Hint, HintLimits, HintLoad};
use quorate_node::replica::{FALLBACK_KEYS_MAX, Minter, Served};
use quorate_node::runtime::Runtime;
use quorate_node::{AfterSync, Driver, Good, Kind, Location, Outgoing, Patience, Purged, Request, Task, WriteSeq};
use quorate_protocol::chain::operation::{Done, NotDone, Ticket};
use quorate_protocol::chain::proposer::Chore;
use quorate_protocol::chain::proposer::{PreparedBallot, Proposer};
use quorate_protocol::chain::{Accepted, Ballots, Confirmed};
use quorate_protocol::hlc::Hlc;
use quorate_protocol::machine::{Input, MintRefusal, Timer};
use quorate_protocol::notes::Mark;
use quorate_protocol::outcome::Failure;
use quorate_protocol::record::Role;
use quorate_protocol::replica::{Mint, Minted, Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Context, Options, SealedContext, Siblings, Tick};
use quorate_ring::{NodeId, PreferenceList};
use quorate_rpc::peer::ReplicaCall;
use smallvec::SmallVec;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::repairs::Repairs;
use super::shards::{Asker, Key, Timers};
use super::{AnswerRoom, Caller, Forward, micros};
use crate::memory::Room;
use crate::metrics::Dropped;
use crate::node::Node;
use crate::peers::{Queued, ReplyTo};
use crate::replica;

/// What an operation holds beside its values, roughly, in bytes.
const OPERATION_BYTES: usize = 4 << 10;

/// How long to wait for an answer before a proposer's message is sent again, in microseconds. Messages are lost with
/// their connection only, which is noticed; this is for what is lost otherwise.
const RESEND_MICROS: u64 = 250_000;

/// What a message and its answer take at least, in microseconds: the measure of how long beaten proposers wait.
const RTT_MICROS_MIN: u64 = 500;
const RTT_MICROS_MAX: u64 = 50_000;

/// What is kept with an operation.
#[derive(Debug, Default)]
pub(super) struct Watch {
    repairs: Repairs,
    /// Bytes of what was written or received.
    held_bytes: usize,
    /// Room for what was received.
    room: Room,
    /// Room for the state that a proposer has begun with.
    state: Room,
    timers: SmallVec<[(Tick, Timer); 2]>,
    /// The node waits for it before it stops.
    behind: Option<TaskTrackerToken>,
}

impl Watch {
    fn answer_room(&self) -> AnswerRoom {
        [self.room.clone(), self.state.clone()]
    }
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
    node: &'a Arc<Node>,
    shard: usize,
    timers: &'a mut Timers,
    leaving: SmallVec<[Leaving; 2]>,
    /// Goes with the next answer.
    answer_room: AnswerRoom,
    /// Where the write that was just begun has to go instead.
    pub(super) forward: Option<Forward>,
}

impl<'a> ShardDriver<'a> {
    pub(super) fn new(node: &'a Arc<Node>, shard: usize, timers: &'a mut Timers) -> Self {
        Self { node, shard, timers, leaving: SmallVec::new(), answer_room: AnswerRoom::default(), forward: None }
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
        Asker { node: Arc::clone(self.node), shard: self.shard, number }
    }

    fn hint(&self, task: &Task<Key, Watch>, target: NodeId, delta: Siblings, only_copy: bool) -> Option<WriteSeq> {
        let hint = Hint {
            bucket: task.key.bucket().id,
            key: task.key.key().clone(),
            delta,
            epoch: task.place.partition.epoch,
            kept_ms: self.node.clock.now_ms(),
            only_copy,
        };
        let bytes = Bytes::from(postcard::to_stdvec(&hint).expect("a hint always encodes"));
        let limits = &self.node.config.hints;
        let limits =
            HintLimits { count_max: limits.per_peer_max as u64, bytes_max: limits.per_peer_bytes_max.as_u64() };
        let stats = self.node.store.hint_stats(target);
        if !limits.admit(HintLoad { count: stats.count as u64, bytes: stats.bytes }, bytes.len() as u64) {
            return None;
        }
        self.node.store.keep_hint(target, bytes).ok()
    }
}

impl Driver<Key, Caller> for ShardDriver<'_> {
    type Watch = Watch;

    fn now(&self) -> Tick {
        self.node.clock.tick()
    }

    fn now_ms(&self) -> u64 {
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

    fn place(&self, key: &Key) -> Location {
        let place = self.node.placement.place_partition(key.bucket(), key.stored().partition());
        place.expect("there are groups for every possible replica count")
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.node.is_up(node)
    }

    fn add_chore(&mut self, key: &Key, chore: Chore) {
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
        self.node.peers.rtt_micros(homes).clamp(RTT_MICROS_MIN, RTT_MICROS_MAX)
    }

    fn stamp(&mut self) -> Hlc {
        self.node.clock.stamp()
    }

    fn seal(&self, key: &Key, context: &Context) -> SealedContext {
        key.seal(self.node, context)
    }

    fn purged(&self) -> impl Deref<Target = Purged> {
        self.node.store.purged()
    }

    fn confirmed(&self) -> impl Deref<Target = Confirmed> {
        self.node.confirmed.read()
    }

    fn accepted(&mut self, key: &Key) -> Option<Arc<Accepted>> {
        self.node.store.accepted(key.stored()).ok().flatten()
    }

    fn ballots(&mut self) -> impl DerefMut<Target = Ballots> {
        self.node.ballots.lock()
    }

    fn serve(&mut self, task: &mut Task<Key, Watch>, request: &ReplicaRequest) -> Served {
        replica::apply(self.node, task.key.stored(), request, false)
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
        // A write that has looked at the key holds all of it, in several copies.
        let found = mint.edit.as_ref().map_or(0, |edit| edit.found.bytes());
        task.watch.held_bytes += minted.delta.bytes() + found;
        node.metrics.collection_left(minted.collection_bytes);
        Ok((minted, after))
    }

    fn write_hint(
        &mut self,
        task: &mut Task<Key, Watch>,
        target: NodeId,
        delta: Siblings,
        only_copy: bool,
    ) -> Option<WriteSeq> {
        let written = self.hint(task, target, delta, only_copy);
        match written {
            Some(_) => self.node.metrics.hint_stored(task.level),
            None => self.node.hints_dropped(target, Dropped::Full, 1),
        }
        written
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
        let call = ReplicaCall { bucket: task.key.bucket().id, key: task.key.key().clone(), micros_left: 0, request };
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

    fn forward(&mut self, _: u64, caller: Caller, _: Request<Key>, home: NodeId, needed: u8) {
        self.forward = Some(Forward { home, needed, _share: caller.share });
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

    fn hears(&mut self, task: &mut Task<Key, Watch>, _: Option<&Proposer>, input: &mut Input) {
        if matches!(input, Input::BallotRefused) {
            tracing::error!("a ballot is too far ahead to be followed: a proposer is broken");
        }
        let Input::Reply { from, reply } = input else { return };
        let (requests, bytes) = (&self.node.memory.requests, reply.bytes());
        let Watch { room, held_bytes, repairs, .. } = &mut task.watch;
        let has_room = match task.kind {
            // For the key's state, as each of its homes may send it.
            Kind::Propose => room.grow_to(requests, bytes * task.place.homes.len()),
            Kind::Read | Kind::Write | Kind::Look => room.grow(requests, bytes),
        };
        if has_room {
            *held_bytes += bytes;
        } else {
            *reply = ReplicaReply::Refused(Refusal::Overloaded);
        }
        if matches!(task.kind, Kind::Read | Kind::Look) {
            repairs.replied(task.level, *from, reply, &self.node.metrics);
        }
    }

    fn asks(&mut self, task: &mut Task<Key, Watch>, _: Option<&Proposer>, to: NodeId, request: &ReplicaRequest) {
        if matches!(task.kind, Kind::Read | Kind::Look) {
            task.watch.repairs.sent(task.level, to, request, &self.node.metrics);
        }
    }

    fn has_room(&mut self, watch: &mut Watch, bytes: usize) -> bool {
        self.node.memory.for_state(bytes).map(|room| watch.state = room).is_some()
    }

    fn begins(&mut self, task: &mut Task<Key, Watch>, _: &Proposer, _: Option<PreparedBallot>) {
        task.watch.behind = Some(self.node.background.token());
    }

    fn decides(&mut self, task: &mut Task<Key, Watch>, _: Ticket, answer: &Result<Done, NotDone>) {
        if let Ok(done) = answer {
            self.answer_room = task.watch.answer_room();
            self.node.metrics.lin_rounds.observe(f64::from(done.receipt.rounds));
        }
    }

    fn answers(&mut self, task: &mut Task<Key, Watch>) {
        task.watch.repairs.answered();
        self.answer_room = task.watch.answer_room();
        // Before the answer: whoever has it may stop the node.
        task.watch.behind = Some(self.node.background.token());
    }

    fn goes_on(&mut self, task: &mut Task<Key, Watch>) -> bool {
        let Watch { room, held_bytes, .. } = &mut task.watch;
        *room = Room::default();
        let has_room = room.grow(&self.node.memory.background, OPERATION_BYTES + task.key.key().len() + *held_bytes);
        if !has_room {
            self.node.metrics.cut_short.inc();
        }
        has_room
    }

    fn ends(&mut self, task: Task<Key, Watch>) {
        for (at, timer) in &task.watch.timers {
            self.timers.remove(&(*at, task.number, *timer));
        }
    }
}

//! The driver of a simulated node: runs `quorate-node` on virtual time, network and disk, as `quorate-server` runs it
//! on real ones.
//!
//! **Promise.** The driver implements what the node asks of its surroundings, and reports what happens to the run's
//! checker.
//!
//! | here | stands in for |
//! |---|---|
//! | `executor`, `env` | tokio, under the node's tasks |
//! | `service`, `watch` | the calls of clients and peers |
//! | `disk`, `host`, `durable`, `snapshot` | RocksDB and the group commit |
//! | `peers` | connections: their hello and heartbeats |
//! | `recount` | an operator who starts scrubs and sets size quotas |
//! | `upgrade` | the binary's version, `/readyz`, and SIGTERM |
//! | `observer`, `chain` | metrics: they tell the checker what replicas and proposers do |

mod chain;
mod disk;
mod durable;
mod env;
mod executor;
mod host;
mod observer;
mod peers;
mod recount;
mod service;
mod snapshot;
mod upgrade;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use futures::channel::oneshot;
use quorate_anti_entropy::MerkleTrees;
use quorate_node::membership::clock::Moment;
use quorate_node::membership::lag;
use quorate_node::message::{NoAnswer, TaskRequest, TaskResponse};
use quorate_node::reconfiguration::layout;
use quorate_node::repair::{hints, pages, paxos, sync};
use quorate_node::replica::metadata::{Blocks, Metadata};
use quorate_node::replica::storage::{Loaded, Storage};
use quorate_node::replica::traces::{self, Earlier};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_node::replica::{disk_latency, storage};
use quorate_node::service::peer;
use quorate_node::snapshot::participant;
use quorate_node::transaction::recovery;
use quorate_node::{Boot, coordinator};
use quorate_protocol::machine::Input;
use quorate_protocol::membership::handshake::{Unwelcome, is_current, welcome};
use quorate_protocol::membership::identity::{Directory, IdentityCheck, PATIENCE_MICROS};
use quorate_protocol::membership::incarnation::{IncarnationId, Incarnations, Run, Sighting};
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::{Known, Siblings};
use quorate_protocol::{Body, Context, Dot, KeyRecord, OpId, ProtocolVersion, Tick};
use quorate_ring::{NodeId, RingEpoch};

pub(crate) use self::durable::Waiter;
use self::executor::Executor;
pub(crate) use self::executor::SimNode;
use self::peers::Link;
use self::service::Forwarded;
pub(crate) use self::watch::Watching;
use crate::by_node::ByNode;
use crate::call::Call;
use crate::census::Sight;
use crate::clock::Monotonic;
use crate::disk::{Change, Disk, NodeRecord};
use crate::judge::Violation;
use crate::message::{Address, Identity, Key, Message, Payload, Sender, Ticket};
use crate::options::Options;
use crate::random::Random;

/// The interval between two heartbeats of a node, in microseconds.
pub(crate) const HEARTBEAT_MICROS: u64 = 500_000;

/// Silence after which a peer counts as unreachable, in microseconds.
const SILENT_MICROS: u64 = 1_500_000;

/// The numbers of key epochs and promises that one synced write reserves. They are small, so that runs have to reserve
/// again.
const BLOCKS: Blocks = Blocks { epochs: 16, promises: 32 };

/// The number of changes after which the Merkle journal gets a checkpoint. It is small, so that checkpoints happen in a
/// run.
const JOURNAL_MIN: u64 = 8;

/// The number of heartbeats for which a replica keeps only in memory what it has promised or learnt about a key.
const HELD_HEARTBEATS: u32 = 3;

/// The wall clock of all nodes when a run begins, in milliseconds since 1970.
pub(crate) const WALL_BEGIN_MS: u64 = 1_700_000_000_000;

/// The ring epoch of the cluster; a node that lags acts under the one before.
pub(crate) const EPOCH: RingEpoch = RingEpoch(2);

/// An action that a node asks the simulated world to perform, or an event that the node reports.
#[derive(Debug)]
pub(crate) enum Action {
    Send(Box<Message>),
    Alarm(Tick, Alarm),
    /// A write got its dot.
    Minted(MintRecord),
    /// A write was drafted for an offer. The write counts only once a replica has stored it.
    Drafted(MintRecord),
    /// A replica has stored the offered write with this dot.
    OfferStored(Key, Dot),
    /// The retry of a blind write has found all its earlier attempts, which had these dots.
    WroteBack(Key, OpId, Vec<Dot>),
    /// No majority remembers the earlier attempts of this retry.
    RetriedUnsure(OpId),
    /// A provisional replica has answered a read from a disk that was rolled back.
    ReadRolledBack(Key),
    /// The replica's versions of a key have changed to these siblings.
    Holds(Key, Siblings),
    /// Something happened to a key's chain.
    Chain(Key, Sight),
    Mark(Mark),
    /// The record of a deleted key is gone.
    Purged(Key, Context),
    /// The record of a key that lives elsewhere is gone.
    Dropped(Key),
    /// This node durably holds all that the given node has of the keys that change replicas.
    Taken(NodeId),
    /// The node acts by this layout from now on.
    Layout(Arc<Layout>),
    /// A peer has sent a message that this node's binary does not know.
    TooNew(NodeId),
    /// The node's disk breaks an invariant.
    Broken(Violation),
}

/// The reason for which a node wants to be woken.
#[derive(Debug)]
pub(crate) enum Alarm {
    /// The time of a write that was handed on is up.
    Forwarded(Box<Call>),
    /// A task's sleep has ended.
    Task(Waker),
    /// The time for the answer to a task's question is up.
    Question,
    Heartbeat,
    /// The time is over in which all peers are waited for after a start.
    Patience,
    Synced(WriteSeq),
}

/// A question of a task that has no answer yet.
#[derive(Debug)]
struct Asked {
    ticket: Ticket,
    peer: NodeId,
    until: Tick,
    answer: oneshot::Sender<Result<TaskResponse, NoAnswer>>,
}

/// A dot that was given out, for the history.
#[derive(Clone, Debug)]
pub(crate) struct MintRecord {
    pub(crate) key: Key,
    pub(crate) dot: Dot,
    pub(crate) op: Option<OpId>,
    pub(crate) body: Body,
    /// The dots that the write replaces.
    pub(crate) covers: Context,
    /// The dots that the write's coordinator knew before, for each CRDT field.
    pub(crate) past: Known,
    /// The dots of the write's earlier attempts, which the write covers even if it has not seen them.
    pub(crate) supersedes: Vec<Dot>,
    /// Whether this is the first attempt of a blind write.
    pub(crate) is_blind: bool,
    pub(crate) hlc: Hlc,
    /// Whether the write is a command that may have been applied before.
    pub(crate) is_retry: bool,
    /// The result of the write's command.
    pub(crate) result: Option<Bytes>,
}

/// The environment with which a node acts at one moment.
pub(crate) struct Env<'a> {
    /// The reading of the node's own clock.
    pub(crate) now: Tick,
    /// How long the run has lasted.
    pub(crate) run: Tick,
    pub(crate) random: &'a mut Random,
    pub(crate) options: &'a Options,
    pub(crate) actions: &'a mut Vec<Action>,
}

/// Whether a node's process is running, paused or dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    Paused,
    Dead,
    /// The node's log is damaged, so the node refuses to start.
    Damaged,
    /// The node has not joined yet, or has left.
    Outside,
    /// The node has no data directory, and asks the other nodes what to do.
    Empty,
}

/// A node: its disk, and its process if one runs.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) state: State,
    pub(crate) disk: Disk<Waiter>,
    pub(crate) clock: Monotonic,
    pub(crate) skew_ms: i64,
    pub(crate) lags: bool,
    pub(crate) is_overloaded: bool,
    /// Whether the node runs anti-entropy syncs with its peers.
    pub(crate) compares: bool,
    /// Whether the node's disk was lost or damaged, so that the data that only this node held is gone.
    pub(crate) has_lost: bool,
    /// The version of the binary that the node's next start tries first.
    pub(crate) installed: ProtocolVersion,
    /// The layout in force, or the last one that was.
    layout: Arc<Layout>,
    process: Process,
}

/// The state of a node that is lost when its process dies.
#[derive(Debug, Default)]
struct Process {
    /// The newest protocol version that the process speaks.
    binary: ProtocolVersion,
    /// Whether the process was told to stop.
    is_stopping: bool,
    /// The process's answers to nodes that have asked to be admitted, by the numbers of their requests.
    admissions: BTreeMap<u64, Poll<Option<Arc<Layout>>>>,
    /// Replica requests without a reply yet: the number of the operation, and the peer.
    awaited: Vec<(u64, NodeId)>,
    /// The record that the replica is about to change, for the checker.
    record_before: Option<KeyRecord>,
    forwarded: BTreeMap<Call, Forwarded>,
    /// The number of calls that the process has forwarded.
    forwards: u64,
    peers: ByNode<Link>,
    executor: Option<Executor>,
    asked: Vec<Asked>,
    /// Counts the peer requests that the process's tasks have sent.
    questions: u64,
    snapshots: snapshot::Snapshots,
}

impl Node {
    /// Creates a node with a new disk, in its first incarnation. `known` are the first incarnations of the other nodes.
    pub(crate) fn new(
        id: NodeId,
        clock: Monotonic,
        first: IncarnationId,
        known: ByNode<Sighting>,
        layout: Arc<Layout>,
        (compares, options): (bool, quorate_protocol::Options),
    ) -> Self {
        let (generation, version) = (layout.generation(id), layout.version());
        let runs = Rc::new(Incarnations(vec![Run { id: first, began_at: generation.position_base() }]));
        let own = quorate_node::replica::metadata::NodeRecord::of_generation(generation, options);
        let record = NodeRecord { own, runs, is_copy: false, version, known, layout: Arc::clone(&layout) };
        Self {
            id,
            state: State::Dead,
            disk: Disk::new(record, options),
            clock,
            skew_ms: 0,
            lags: false,
            is_overloaded: false,
            compares,
            has_lost: false,
            installed: ProtocolVersion::NEWEST,
            layout,
            process: Process::default(),
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        let record = &self.disk.durable().node;
        Identity { node: self.id, boot: record.own.boot, run: record.runs.current() }
    }

    /// Returns the record on which the replica acts: the durable state of a key, plus the state that only memory holds.
    pub(crate) fn view(&self, key: Key) -> KeyRecord {
        let mut record = self.disk.durable().records.get(&key).cloned().unwrap_or_default();
        if let Some(Executor { node, .. }) = &self.process.executor {
            node.storage.records(&key.stored()).held(&key.stored()).apply(&mut record);
        }
        record
    }

    /// Returns why the node currently refuses strict requests, if it does.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.process.executor.as_ref()?.node.identity.refusal()
    }

    /// Lets a node that has lost no data skip the identity check by its peers. Stories are about other things.
    pub(crate) fn trust(&mut self) {
        if let Some(executor) = self.process.executor.as_ref().filter(|_| !self.has_lost) {
            let accepted = IdentityCheck::new(BTreeSet::new(), Directory::Known, quorate_protocol::Options::default());
            executor.node.identity.update(|check| *check = accepted);
        }
    }

    /// Returns whether the node's peers refuse its data directory, or would refuse it, because its data was lost.
    pub(crate) fn is_quarantined(&self) -> bool {
        let refusal = self.refusal();
        refusal == Some(Refusal::Quarantined) || (self.has_lost && refusal.is_some())
    }

    /// Starts the process.
    pub(crate) fn start(&mut self, env: &mut Env<'_>) {
        // The writes of the previous process are reported to nobody: a clean stop may have released what that process
        // reserved.
        self.disk.take_settled();
        let last = self.disk.durable().node.clone();
        let mut ledger = Metadata::start(&last.own, BLOCKS);
        ledger.expect_promises(last.layout.epoch(), |_| Ok::<_, Infallible>(()));
        ledger.reserved(ledger.record().reserved());
        let mut runs = Incarnations::clone(&last.runs);
        // No two processes of a node start at one time, also not on copies of a disk.
        runs.0.push(Run { id: IncarnationId(env.now.0 + 1), began_at: self.disk.position() });
        let record = NodeRecord { own: ledger.record().clone(), runs: Rc::new(runs.clone()), ..last.clone() };
        self.disk.write_synced(Change::Node(record));
        // An older binary refuses the directory, and the operator goes back to the newer one.
        let binary = self.installed.max(last.version);
        let (epoch_floor, purged) = (ledger.record().epoch_floor, self.disk.durable().purged.clone());
        let peers = last.known.keys().map(|peer| (*peer, last.known[peer])).collect();
        let loaded = Loaded {
            metadata: ledger,
            runs,
            peers,
            purged,
            copies: self.disk.durable().copies.clone(),
            journal: self.disk.durable().replay(),
            traces: Earlier::load(last.own.boot, self.disk.durable().index.range(traces::rows())),
        };
        let boot = Boot {
            began: env.now,
            layout: Arc::clone(&last.layout),
            last: &last.own,
            epoch_floor,
            storage: Arc::new(Storage::new(loaded, 1, env.options.cache(), 0, env.options.core)),
            secret: [0; 32],
            users_age: self.disk.durable().users_age,
            identity: self.vouching(env, &last),
        };
        let executor = Executor::new(self.id, binary, boot, env.options);
        let peers = executor.node.peers.all().into_iter().map(|peer| (peer.id, Link::new(peer))).collect();
        self.process = Process { binary, peers, executor: Some(executor), ..Process::default() };
        self.layout = last.layout;
        self.state = State::Running;
        self.take_stock(env, last.own.promise_floor(env.options.core));
        self.heartbeat(env);
        self.start_tasks(env.options);
    }

    fn start_tasks(&mut self, options: &Options) {
        self.spawn(async |node| coordinator::run_timers(node).await);
        self.spawn(async |node| sync::build_trees(node).await);
        self.spawn(async |node| paxos::run(node).await);
        self.spawn(async |node| recovery::run(node).await);
        for peer in self.node().peers.all() {
            self.spawn(async move |node| hints::deliver(node, &peer).await);
        }
        if options.node.has_traces {
            self.spawn(async |node| traces::run(node).await);
        }
        if options.node.has_journal {
            self.spawn(async |node| storage::keep_checkpointing(node, JOURNAL_MIN).await);
        }
        let has_pages = options.core.awkward.tiny_pages || options.traffic.has_long_collections(options.seed);
        if has_pages {
            self.spawn(async |node| pages::run(node).await);
        }
        if options.node.read_micros_max > 0 || has_pages {
            self.spawn(async |node| coordinator::run_deferred(node).await);
        }
        if options.node.read_micros_max > 0 {
            self.spawn(async |node| disk_latency::run(node).await);
        }
        if options.has_regions() {
            self.spawn(async |node| coordinator::relay::run(node).await);
            self.spawn(async |node| lag::run(node).await);
        }
        if options.judges_availability() {
            self.spawn(async |node| quorate_node::membership::impairment::run(node).await);
        }
        if options.traffic.has_feed() {
            self.spawn(async |node| quorate_node::replica::change_log::retention::run(node).await);
            self.spawn(async |node| sync::poll::schedule::run(node).await);
        }
        if options.node.recounts {
            self.start_recounts();
        }
        if options.has_backups() {
            self.spawn(async |node| participant::run(node).await);
        }
        if options.has_moves {
            self.spawn(async |node| hints::keep_readdressing(node).await);
            self.spawn(async |node| layout::run(node).await);
            self.spawn(async |node| layout::keep_dropping(node).await);
        }
        if std::mem::take(&mut self.compares) {
            self.begin_comparing();
        }
    }

    /// Starts the node's anti-entropy syncs. A real node always runs them, but here that would hide other bugs.
    pub(crate) fn begin_comparing(&mut self) {
        if !std::mem::replace(&mut self.compares, true) && self.process.executor.is_some() {
            self.spawn(async |node| sync::run(node).await);
        }
    }

    /// Runs one anti-entropy sync with one peer.
    pub(crate) fn compare_with(&mut self, peer: NodeId) {
        self.spawn(async move |node| _ = sync::with(node, peer).await);
    }

    /// An operator asks for a change.
    pub(crate) fn change_layout(&mut self, change: LayoutChange) {
        let epoch = self.layout.epoch();
        self.spawn(async move |node| {
            drop(layout::change(node, (&change, epoch), async |_, _| true, async |_| ()).await)
        });
    }

    /// Applies the layout of a member, as a start with `--join` does.
    pub(crate) fn learn(&mut self, newer: Arc<Layout>) {
        self.spawn(async move |node| drop(layout::learn(node, &newer).await));
    }

    /// Proposes `next` as the next layout.
    pub(crate) fn want(&mut self, next: Layout) {
        self.spawn(async move |node| drop(layout::agree(node, Some(&next)).await));
    }

    pub(crate) fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// Returns whether the node's Merkle trees, index and prefix counters reflect all of the node's writes.
    pub(crate) fn has_true_trees(&self, options: &Options) -> bool {
        let mut counted = MerkleTrees::default();
        Key::all(options).for_each(|key| self.disk.current().count(key, &mut counted));
        self.node().storage.with_trees(|trees| counted == *trees)
            && self.has_true_prefix_counts(options)
            && (!options.node.has_index || self.disk.current().has_true_index())
    }

    /// Starts the identity check that a new process must pass before it serves. `last` is the metadata that the process
    /// found on its disk.
    fn vouching(&self, env: &mut Env<'_>, last: &NodeRecord) -> IdentityCheck {
        env.actions.push(Action::Alarm(env.now.after(PATIENCE_MICROS), Alarm::Patience));
        // The founders of a cluster have met before a run begins.
        let has_met = last.known.keys().next().is_some();
        let is_first = last.own.boot.0 == 0 && !self.has_lost && last.layout.epoch() == EPOCH && has_met;
        let others = if is_first { BTreeSet::new() } else { self.others(&last.layout, env.options) };
        IdentityCheck::new(others, last.own.directory(last.is_copy), env.options.core)
    }

    /// The other members. Without a ring all nodes of the run count as members.
    fn others(&self, layout: &Layout, options: &Options) -> BTreeSet<NodeId> {
        let all = (1..=u64::from(options.nodes)).map(NodeId).filter(|node| *node != self.id);
        if options.has_ring { layout.active_others(self.id) } else { all.collect() }
    }

    /// Stops the process cleanly: syncs everything, and records the clean stop. If the disk is full, the stop is like a
    /// crash.
    pub(crate) fn stop(&mut self, env: &mut Env<'_>) {
        if self.has_room() {
            self.write_back_all(env);
            self.disk.synced(self.disk.queue().last());
        }
        if self.disk.queue().is_written() && !self.disk.is_full {
            let own = self.node().storage.stop(true);
            self.disk.mark(NodeRecord { own, ..self.disk.durable().node.clone() });
        }
        if self.disk.has_unsynced() {
            self.disk.crash(env.random);
        }
        self.state = State::Dead;
        self.process = Process::default();
    }

    /// Kills the process. Returns how many unsynced changes were lost.
    pub(crate) fn crash(&mut self, random: &mut Random) -> usize {
        self.state = State::Dead;
        self.process = Process::default();
        self.disk.crash(random)
    }

    /// The wall clock of this node.
    fn wall_ms(&self, env: &Env<'_>) -> u64 {
        crate::clock::wall_ms(env.run, self.skew_ms)
    }

    /// Returns the bounds of the cluster time that the node's process tells a client at this tick of the run.
    pub(crate) fn time_bounds(&self, run: Tick) -> Option<(u64, u64)> {
        let now = Moment { tick: self.clock.shows(run), wall_micros: crate::clock::wall_ms(run, self.skew_ms) * 1_000 };
        self.process.executor.as_ref()?.node.time_bounds_at(now)
    }

    /// Returns the readings of the node's monotonic clock and wall clock.
    fn moment(&self, env: &Env<'_>) -> Moment {
        Moment { tick: env.now, wall_micros: self.wall_ms(env) * 1_000 }
    }

    fn send(&self, env: &mut Env<'_>, to: Address, payload: Payload) {
        let sender = if let Address::Node(peer) = to { Some(self.introduction(peer)) } else { None };
        let message = Message { from: Address::Node(self.id), to, sender, payload };
        env.actions.push(Action::Send(Box::new(message)));
    }

    /// Returns the description of itself that the node sends to `peer`.
    pub(crate) fn introduction(&self, peer: NodeId) -> Sender {
        let record = &self.disk.durable().node;
        let remembers = record.known.get(&peer).map(|known| known.run);
        Sender {
            identity: self.identity(),
            runs: Rc::clone(&record.runs),
            position: self.disk.position(),
            remembers,
            layout: Arc::clone(&self.layout),
            binary: self.binary(),
            knows_binary: self.process.peers.get(&peer).map(|link| link.peer.version()).unwrap_or_default(),
        }
    }

    /// Handles a message that has arrived at this node.
    pub(crate) fn receive(&mut self, env: &mut Env<'_>, message: Box<Message>) {
        let (Address::Node(from), Some(sender)) = (message.from, &message.sender) else {
            return self.dispatch(env, message, None);
        };
        let is_greeted = !matches!(message.payload, Payload::Broken | Payload::NotYou { .. });
        // A forwarded write and its answer carry no layout and no position.
        let has_header = is_greeted && !matches!(message.payload, Payload::Call { .. } | Payload::Answer { .. });
        if is_greeted {
            if !self.understands(env, sender, &message.payload) {
                return;
            }
            // Without a ring all nodes of the run count as members.
            let welcomed = env
                .options
                .has_ring
                .then(|| welcome(&self.layout, (self.id, from), sender.layout.origin(), sender.position));
            // The connections of a former member stay open for a moment.
            let welcomed = welcomed.filter(|welcomed| *welcomed != Err(Unwelcome::Former) || env.random.chance(200));
            let welcomed = welcomed.unwrap_or(Ok(())).and_then(|()| is_current(&self.layout, from, sender.position));
            match welcomed.and_then(|()| self.accept(env, sender, has_header)) {
                Ok(()) => self.hear_vouch(env, sender),
                Err(why) if Unwelcome::QUARANTINING.contains(&why) => return self.quarantine(env, sender.identity),
                Err(_) => return,
            }
        }
        self.heard(env, sender, &message.payload);
        if !has_header || sender.layout.epoch() <= self.node().placement.announced() {
            return self.dispatch(env, message, None);
        }
        let layout = Arc::clone(&sender.layout);
        self.spawn(async move |node| {
            let refusal = peer::hear(node, from, &layout).await.err();
            node.env.with(|node, env| node.dispatch(env, message, refusal));
        });
    }

    /// Passes a message to its handler. A peer request in the message may be refused, because of `refusal` or full
    /// queues.
    fn dispatch(&mut self, env: &mut Env<'_>, message: Box<Message>, refusal: Option<Refusal>) {
        let refusal = refusal.or(self.is_overloaded.then_some(Refusal::Overloaded));
        match message.payload {
            Payload::Call { call, request } => self.call(call, request),
            Payload::Confirmed { client, confirmed } => self.node().confirm(client, &confirmed),
            Payload::Answer { call, answer } => self.forward_ended(call, Ok(*answer)),
            Payload::NobodyThere { call } => self.forward_ended(call, Err(NoAnswer::Unreachable)),
            Payload::CallLost { call } => self.forward_ended(call, Err(NoAnswer::Broken)),
            Payload::Replica { ticket, key, deadline, request } => match refusal {
                Some(it) => self.send(env, message.from, Payload::Reply { ticket, reply: ReplicaReply::Refused(it) }),
                None => self.replica(env, message.from, ticket, key, deadline, request),
            },
            Payload::Reply { ticket, reply } => {
                let Address::Node(from) = message.from else { return };
                if ticket.is_awaited && ticket.boot == self.identity().boot {
                    let awaited = &mut self.process.awaited;
                    awaited.iter().position(|it| *it == (ticket.number, from)).map(|index| awaited.remove(index));
                    self.deliver(ticket.number, Input::Reply { from, reply });
                }
            }
            Payload::NotYou { yours } if yours == self.identity() => {
                let Address::Node(from) = message.from else { return };
                self.change_vouching(env, |vouching| vouching.heard(from, false));
                let _it_is_refused_again = self.access(env, |storage, disk| storage.mark_refused(disk));
            }
            Payload::AskTime(sent) => self
                .time_bounds(env.run)
                .into_iter()
                .for_each(|it| self.send(env, message.from, Payload::Time(sent, it))),
            Payload::NotYou { .. } | Payload::Time(..) => {}
            Payload::Question(ticket, question) => match refusal {
                Some(refusal) => {
                    self.send(env, message.from, Payload::Response(ticket, TaskResponse::Refused(refusal)))
                }
                None => self.answer(message.from, ticket, question),
            },
            Payload::Response(ticket, answer) => {
                if let Some(at) = self.process.asked.iter().position(|asked| asked.ticket == ticket) {
                    // A scan may have ended without this response.
                    let _ = self.process.asked.remove(at).answer.send(Ok(answer));
                }
            }
            Payload::Watching(Watching::Ask(number, ask, key)) => {
                self.asked_for_news(message.from, number, ask, key);
            }
            Payload::Broken | Payload::Heartbeat { .. } | Payload::Vouch | Payload::Watching(Watching::News(..)) => {}
        }
    }

    fn answer(&mut self, to: Address, ticket: Ticket, question: TaskRequest) {
        let Address::Node(peer) = to else { return };
        self.spawn(async move |node| {
            let calls = if let TaskRequest::Relay(relay) = &question { &relay.calls.0[..] } else { &[] };
            let keys = Vec::from_iter(calls.iter().map(|call| Key::named(&call.key).within(call.bucket)));
            let answer = node.env.leaving(peer::answer(node, peer, question).await, TaskResponse::shed);
            node.env.with(|node, env| {
                if let TaskResponse::Relayed(relayed) = &answer {
                    let own = relayed.iter().filter(|it| it.replica == node.id).flat_map(|it| &it.replies);
                    keys.into_iter().zip(own).for_each(|(key, reply)| observer::say(env, key, reply));
                }
                node.send(env, to, Payload::Response(ticket, answer));
            });
        });
    }

    /// Tells tasks that the peer requests which `which` selects will get no response.
    fn give_up(&mut self, why: NoAnswer, which: impl Fn(&Asked) -> bool) {
        self.process.asked.extract_if(.., |asked| which(asked)).for_each(|asked| _ = asked.answer.send(Err(why)));
    }

    /// Something that this node wanted to be woken for.
    pub(crate) fn wake(&mut self, env: &mut Env<'_>, alarm: Alarm) {
        match alarm {
            Alarm::Forwarded(call) => self.forward_ended(*call, Err(NoAnswer::TimedOut)),
            Alarm::Task(waker) => waker.wake(),
            Alarm::Question => self.give_up(NoAnswer::TimedOut, |asked| asked.until <= env.now),
            Alarm::Heartbeat => self.heartbeat(env),
            Alarm::Patience => {
                self.change_vouching(env, IdentityCheck::time_out);
                self.node().serve_alone();
            }
            Alarm::Synced(seq) if !self.process.snapshots.frozen.is_empty() => self.process.snapshots.held.push(seq),
            Alarm::Synced(seq) if self.disk.is_full && self.disk.takes_writes() => {
                env.actions.push(Action::Mark(Mark::WritesHeldBack));
                let (told, settled) = self.disk.hold_back(seq);
                self.tell(env, told, settled);
            }
            Alarm::Synced(_) if !self.disk.takes_writes() => {}
            Alarm::Synced(seq) => {
                let (told, more) = self.disk.synced(seq);
                if more {
                    self.schedule_sync(env);
                }
                self.after_sync(env, told);
            }
        }
    }

    /// Whether something can be written and synced now.
    fn has_room(&self) -> bool {
        self.disk.takes_writes() && !self.disk.is_full
    }

    /// Returns whether the node is working on an operation, or has writes that are not yet synced.
    pub(crate) fn is_busy(&self) -> bool {
        let works = self.process.executor.as_ref().is_some_and(|executor| !executor.node.shards.is_idle());
        self.disk.has_unsynced() || works || !self.process.forwarded.is_empty()
    }
}

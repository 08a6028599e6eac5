//! One simulated node: the driver of the cores under virtual time, network and disk.
//!
//! **Promise.** What decides about operations is the code that a real node runs: the read and write machines, the
//! replica's transitions, the handoff, who accepts whose data directory. This driver does what the real one does
//! between them, and no more: it loads, applies, persists and only then lets a reply out, and it feeds machines what
//! comes back.
//!
//! **Rules.**
//! - *Upon start*: count the boot, reserve key epochs, synced, before anything is sent.
//! - *Upon a message of a node whose data directory lacks what it had*: refuse it; whoever is refused so serves nobody
//!   any more.
//! - *Upon a start*: serve nobody before enough peers accept the data directory.
//! - *Upon a sync that finds the disk full*: refuse all that waits for it, and every write until there is room.
//! - *Upon a peer's silence, or a broken connection*: tell every machine that waits for it.

mod answer;
mod chain;
mod coordinator;
mod durable;
mod forward;
mod ground;
mod handoff;
mod layout;
mod peers;
mod pull;
mod purge;
mod range;
mod replica;
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

use quorate_anti_entropy::{Handoff, HandoffInput, Trees};
use quorate_node::coordinator::NoAnswer;
use quorate_node::layout::Layout;
use quorate_node::ledger::Blocks;
use quorate_node::purged::Purging;
use quorate_node::range::ScanInput;
use quorate_node::watch::Watched;
use quorate_node::{Clock, Ledger, Moment, Moves, Records, Undecided, WriteSeq};
use quorate_protocol::chain::message::ChainReply;
use quorate_protocol::chain::{Ballot, Ballots, Confirmed, Past};
use quorate_protocol::machine::{Input, Timer};
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::record::PartitionRecord;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_protocol::runs::{Position, Run, RunId, Runs, Sighting};
use quorate_protocol::vouching::{Directory, PATIENCE_MICROS, Vouching};
use quorate_protocol::{Body, Context, Dot, KeyRecord, OpId, Tick};
use quorate_ring::{NodeId, RingEpoch};

use self::coordinator::Operations;
pub(crate) use self::durable::Waiter;
use self::forward::Forwarded;
use self::layout::Agreed;
use self::peers::Peer;
use self::pull::Pulling;
pub(crate) use self::range::Ranging;
use self::range::Scans;
use self::watch::Listener;
pub(crate) use self::watch::Watching;
use crate::census::Sight;
use crate::clock::Monotonic;
use crate::disk::{Change, Disk, NodeRecord};
use crate::message::{Address, Identity, Key, Message, Payload, Sender, Ticket};
use crate::options::Options;
use crate::random::Random;

/// How often nodes tell each other that they live, in microseconds.
pub(crate) const HEARTBEAT_MICROS: u64 = 500_000;

/// Silence after which a peer counts as unreachable, in microseconds.
const SILENT_MICROS: u64 = 1_500_000;

/// What one synced write reserves: little, so that it happens.
const BLOCKS: Blocks = Blocks { epochs: 16, promises: 32 };

/// Heartbeats for which only memory holds what a replica has promised or learnt of a key.
const HELD_HEARTBEATS: u32 = 3;

/// The wall clock of all nodes when a run begins, in milliseconds since 1970.
pub(crate) const WALL_BEGIN_MS: u64 = 1_700_000_000_000;

/// The ring epoch of the cluster; a node that lags acts under the one before.
pub(crate) const EPOCH: RingEpoch = RingEpoch(2);

/// What a node wants from the world.
#[derive(Debug)]
pub(crate) enum Action {
    Send(Box<Message>),
    Alarm(Tick, Alarm),
    /// A write got its dot.
    Minted(MintRecord),
    /// Something happened to a key's chain.
    Chain(Key, Sight),
    Mark(Mark),
    /// The record of a deleted key is gone.
    Purged(Key, Context),
    /// The record of a key that lives elsewhere is gone.
    Dropped(Key),
    /// All that another node holds of what changes hands is here, durably.
    Taken(NodeId),
    /// The node acts by this layout from now on.
    Layout(Arc<Layout>),
}

/// What a node wants to be woken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Alarm {
    Operation {
        number: u64,
        timer: Timer,
    },
    /// The time of a write that was handed on is up.
    Forwarded(u64),
    /// The time of a page has come.
    Scan {
        number: u64,
        timer: Timer,
    },
    Heartbeat,
    /// The time is over in which all peers are waited for after a start.
    Patience,
    Synced(WriteSeq),
    Handoff(NodeId),
    HintSilent {
        target: NodeId,
        seq: u64,
    },
}

/// A dot that was given out, for the history.
#[derive(Clone, Debug)]
pub(crate) struct MintRecord {
    pub(crate) key: Key,
    pub(crate) dot: Dot,
    pub(crate) op: Option<OpId>,
    pub(crate) body: Body,
    /// What the write replaces.
    pub(crate) covers: Context,
}

/// What a node acts with at one moment.
pub(crate) struct Env<'a> {
    /// What the node's own clock shows.
    pub(crate) now: Tick,
    /// How long the run has lasted.
    pub(crate) run: Tick,
    pub(crate) random: &'a mut Random,
    pub(crate) options: &'a Options,
    pub(crate) actions: &'a mut Vec<Action>,
}

/// Whether a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    Paused,
    Dead,
    /// Its log is damaged: it refuses to start.
    Damaged,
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
    /// It compares what it holds with its peers.
    pub(crate) compares: bool,
    /// Its disk was lost or damaged: what it alone held is gone.
    pub(crate) has_lost: bool,
    process: Process,
}

/// What dies with a process.
#[derive(Debug, Default)]
struct Process {
    clock: Clock,
    records: Records,
    ledger: Ledger,
    /// Away while it does something.
    coordinator: Option<Operations>,
    /// What operations are to hear then.
    inbox: VecDeque<(u64, Input)>,
    forwarded: BTreeMap<u64, Forwarded>,
    scans: Scans,
    ballots: Option<Ballots>,
    /// Operations that their clients have confirmed.
    confirmed: Confirmed,
    /// Up to this ballot the process before may have promised, for any key.
    promise_floor: Ballot,
    undecided: Undecided,
    peers: BTreeMap<NodeId, Peer>,
    handoffs: BTreeMap<NodeId, Handoff>,
    trees: Trees,
    pulls: BTreeMap<NodeId, Pulling>,
    /// Counts comparisons.
    rounds: u64,
    moves: Moves,
    /// Who follows keys.
    watched: Watched<Listener>,
    /// It looks at the register, or writes it.
    is_agreeing: bool,
    /// What came of that.
    agreed: VecDeque<Agreed>,
    purging: BTreeMap<Key, Purging>,
    /// Hints that are to be removed when there is room on the disk.
    removals: Vec<(NodeId, u64)>,
    /// The last change that waited for room on the disk, until it is durable.
    resumed_at: Option<WriteSeq>,
    /// What peers say of its data directory; nothing while no process runs.
    words: Option<Vouching>,
}

impl Node {
    /// A node whose disk was just made, in its first run. `known` are the first runs of the others.
    pub(crate) fn new(
        id: NodeId,
        clock: Monotonic,
        first: RunId,
        known: BTreeMap<NodeId, Sighting>,
        layout: Arc<Layout>,
        (compares, options): (bool, quorate_protocol::Options),
    ) -> Self {
        let runs = Arc::new(Runs(vec![Run { id: first, began_at: Position::default() }]));
        let record = NodeRecord { runs, known, layout, ..NodeRecord::default() };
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
            process: Process::default(),
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        let record = &self.disk.durable().node;
        Identity { node: self.id, boot: record.own.boot, run: record.runs.current() }
    }

    /// What its replica acts on: what is durable of a key, with what only memory holds of it.
    pub(crate) fn view(&self, key: Key) -> KeyRecord {
        let mut record = self.disk.durable().records.get(&key).cloned().unwrap_or_default();
        self.process.records.held(&key.stored()).apply(&mut record);
        record
    }

    /// Why it serves nobody at present, if so.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.process.words.as_ref().and_then(Vouching::refusal)
    }

    /// Spares a node that has lost nothing the wait for the word of its peers. Stories tell of other things.
    pub(crate) fn trust(&mut self) {
        if !self.has_lost {
            self.process.words =
                Some(Vouching::new(BTreeSet::new(), Directory::Known, quorate_protocol::Options::default()));
        }
    }

    /// Whether its peers refuse its data directory, or would: it was lost.
    pub(crate) fn is_quarantined(&self) -> bool {
        let refusal = self.refusal();
        refusal == Some(Refusal::Quarantined) || (self.has_lost && refusal.is_some())
    }

    /// Starts the process.
    pub(crate) fn start(&mut self, env: &mut Env<'_>) {
        // What the process before this one wrote is told to nobody: a clean stop may have taken back what it reserved.
        self.disk.take_settled();
        let last = self.disk.durable().node.clone();
        let mut ledger = Ledger::start(&last.own, BLOCKS);
        ledger.expect_promises(EPOCH, |_| Ok::<_, Infallible>(()));
        ledger.reserved(ledger.record().reserved());
        let mut runs = Runs::clone(&last.runs);
        // No two processes of a node start at one time, also not on copies of a disk.
        runs.0.push(Run { id: RunId(env.now.0 + 1), began_at: self.disk.position() });
        let record = NodeRecord { own: ledger.record().clone(), runs: Arc::new(runs), ..last.clone() };
        self.disk.write_synced(Change::Node(record));
        let peers = (1..=env.options.nodes).map(|number| NodeId(u64::from(number))).filter(|node| *node != self.id);
        let peers: BTreeMap<NodeId, Peer> = peers.map(|node| (node, Peer::default())).collect();
        self.process = Process {
            clock: Clock::new(env.options.core),
            coordinator: Some(Operations::default()),
            ledger,
            ballots: Some(last.own.ballots(self.id, env.options.core)),
            promise_floor: last.own.promise_floor(env.options.core),
            words: Some(self.words(env, &last, peers.keys().copied().collect())),
            handoffs: peers.keys().map(|node| (*node, handoff::fresh(env.options))).collect(),
            peers,
            watched: Watched::new(self.identity().run.0, env.options.core),
            ..Process::default()
        };
        self.count(env);
        self.state = State::Running;
        self.take_stock(env);
        self.heartbeat(env);
    }

    /// What peers have to say before a process serves, which has found `last`.
    fn words(&self, env: &mut Env<'_>, last: &NodeRecord, others: BTreeSet<NodeId>) -> Vouching {
        env.actions.push(Action::Alarm(env.now.after(PATIENCE_MICROS), Alarm::Patience));
        // The nodes of a cluster have met before a run begins.
        let is_first = last.own.boot.0 == 0 && !self.has_lost;
        Vouching::new(
            if is_first { BTreeSet::new() } else { others },
            last.own.directory(last.is_copy),
            env.options.core,
        )
    }

    /// Stops the process in an orderly way: everything is synced, and that is written down. If the disk is full, it is
    /// as if it had died.
    pub(crate) fn stop(&mut self, env: &mut Env<'_>) {
        if self.has_room() {
            self.write_back_all(env);
            self.disk.synced(self.disk.queue().last());
        }
        if self.disk.queue().is_written() && !self.disk.is_full {
            let own = self.process.ledger.stopped(true);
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
        (WALL_BEGIN_MS + env.run.0 / 1_000).saturating_add_signed(self.skew_ms)
    }

    /// The time of day, by the clocks of most nodes.
    fn now_ms(&self, env: &Env<'_>) -> u64 {
        self.process.clock.now_ms(self.moment(env))
    }

    /// The earliest that it can be.
    fn earliest_ms(&self, env: &Env<'_>) -> u64 {
        self.process.clock.earliest_ms(self.moment(env))
    }

    /// What its clocks show.
    fn moment(&self, env: &Env<'_>) -> Moment {
        Moment { tick: env.now, wall_ms: self.wall_ms(env) }
    }

    fn partition(&self, env: &Env<'_>, key: Key) -> PartitionRecord {
        PartitionRecord {
            epoch: self.epoch(),
            since: self.placed(key).since.min(self.epoch()),
            role: self.role(key),
            write_mode: env.options.write_mode(key),
            past: Past::of(self.process.promise_floor),
        }
    }

    fn send(&self, env: &mut Env<'_>, to: Address, payload: Payload) {
        let sender = if let Address::Node(peer) = to { Some(self.introduction(peer)) } else { None };
        let message = Message { from: Address::Node(self.id), to, sender, payload };
        env.actions.push(Action::Send(Box::new(message)));
    }

    /// What it says of itself to a peer.
    pub(crate) fn introduction(&self, peer: NodeId) -> Sender {
        let record = &self.disk.durable().node;
        let remembers = record.known.get(&peer).map(|known| known.run);
        Sender {
            identity: self.identity(),
            runs: Arc::clone(&record.runs),
            position: self.disk.position(),
            remembers,
            layout: Arc::clone(&record.layout),
        }
    }

    /// A message has arrived.
    pub(crate) fn receive(&mut self, env: &mut Env<'_>, message: Message) {
        if let (Address::Node(from), Some(sender)) = (message.from, &message.sender) {
            if !matches!(message.payload, Payload::Broken | Payload::NotYou { .. }) {
                if !self.accepts(env, sender) {
                    return self.send(env, message.from, Payload::NotYou { yours: sender.identity });
                }
                self.hear_word(env, sender);
                if !self.learn_layout(env, &sender.layout) {
                    return;
                }
            }
            self.heard(env, from, &message.payload);
        }
        match message.payload {
            Payload::Call { call, request } => self.call(env, call, request, matches!(message.from, Address::Node(_))),
            Payload::Confirmed { client, confirmed } => self.process.confirmed.hear(client, &confirmed),
            Payload::Answer { call, answer } => self.forward_answered(env, call, Ok(answer)),
            Payload::NobodyThere { call } => self.forward_answered(env, call, Err(NoAnswer::NobodyThere)),
            Payload::CallLost { call } => self.forward_answered(env, call, Err(NoAnswer::Broken)),
            Payload::Replica { ticket, key, deadline, request } => {
                self.replica(env, message.from, ticket, key, deadline, &request)
            }
            Payload::Reply { ticket, reply } => {
                let Address::Node(from) = message.from else { return };
                match ticket {
                    Ticket::Operation { boot, number } if boot == self.identity().boot => {
                        self.feed(env, number, Input::Reply { from, reply });
                    }
                    Ticket::Hint { boot, seq } if boot == self.identity().boot => {
                        self.hand_off(env, from, HandoffInput::Answered { seq, reply: Some(reply) });
                    }
                    Ticket::Pull { boot, number, key } if boot == self.identity().boot => {
                        self.pulled(env, from, (number, key), reply);
                    }
                    Ticket::Operation { .. } | Ticket::Hint { .. } | Ticket::Pull { .. } => {}
                }
            }
            Payload::NotYou { yours } if yours == self.identity() => {
                let Address::Node(from) = message.from else { return };
                self.change_words(env, |words| words.heard(from, false));
            }
            Payload::NotYou { .. } => {}
            Payload::Compare { round, ask, wants_purged } => {
                self.compared(env, message.from, round, &ask, wants_purged)
            }
            Payload::Sums { round, sums, purged } => self.heard_sums(env, (message.from, round), &sums, purged),
            Payload::Keys { round, keys } => self.heard_keys(env, (message.from, round), keys),
            Payload::Taken { groups, from, epoch } => {
                self.heard_taken(env, message.from, &groups, from, epoch);
            }
            Payload::Retire { boot, key, deleted, again } => {
                self.asked_to_retire(env, message.from, (boot, key, again), deleted);
            }
            Payload::Retired { boot, key, deleted, again, retired } if boot == self.identity().boot => {
                self.heard_retired(env, message.from, (key, &deleted, again), retired);
            }
            Payload::Retired { .. } => {}
            Payload::Range(said) => self.hear_of_range(env, message.from, *said),
            Payload::Watching(Watching::Ask(number, since)) => {
                self.asked_for_news(env, message.from, number, since);
            }
            Payload::Watching(Watching::News(..)) => {}
            Payload::Broken | Payload::Heartbeat { .. } | Payload::Word => {}
        }
    }

    /// Something that this node wanted to be woken for.
    pub(crate) fn wake(&mut self, env: &mut Env<'_>, alarm: Alarm) {
        match alarm {
            Alarm::Operation { number, timer } => self.feed(env, number, Input::Timer(timer)),
            Alarm::Forwarded(number) => self.forward_ended(env, number, Err(NoAnswer::TimedOut)),
            Alarm::Scan { number, timer } => self.scan_on(env, number, ScanInput::Timer(timer)),
            Alarm::Heartbeat => self.heartbeat(env),
            Alarm::Patience => self.change_words(env, Vouching::patience_is_over),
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
                self.settle(env, told);
            }
            Alarm::Handoff(peer) => self.hand_off(env, peer, HandoffInput::Timer),
            Alarm::HintSilent { target, seq } => {
                self.hand_off(env, target, HandoffInput::Answered { seq, reply: None })
            }
        }
    }

    /// Whether something can be written and synced now.
    fn has_room(&self) -> bool {
        self.disk.takes_writes() && !self.disk.is_full
    }

    /// Whether it works on an operation, or something it wrote is not yet synced.
    pub(crate) fn is_busy(&self) -> bool {
        let works = self.process.coordinator.iter().any(|coordinator| coordinator.tasks().next().is_some());
        self.disk.has_unsynced() || works || !self.process.forwarded.is_empty()
    }
}

/// Notes what a replica says of a chain when it says it.
fn say(env: &mut Env<'_>, key: Key, reply: &ReplicaReply) {
    let ReplicaReply::Chain(reply) = reply else { return };
    let sight = match &**reply {
        ChainReply::Accepted { ballot } => Sight::Voted(*ballot),
        ChainReply::Promised { ballot, .. } => Sight::Promised(*ballot),
        ChainReply::View(_) | ChainReply::Rejected(_) | ChainReply::Dirty { .. } | ChainReply::Learned => return,
    };
    env.actions.push(Action::Chain(key, sight));
}

fn mark(env: &mut Env<'_>, mut notes: Notes) {
    env.actions.extend(notes.take().into_iter().map(Action::Mark));
}

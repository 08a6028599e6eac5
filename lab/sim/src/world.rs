//! The simulated world and its event loop: a whole cluster with its clients, network and disks, in one thread.
//!
//! **Promise.** Everything that happens is an event at a tick; events of one tick happen in the order in which they
//! were scheduled. Nothing reads a clock or draws from anywhere but the seed, so the same options give the same trace.
//!
//! ```text
//!   queue --event--> node | client | fault --actions--> network, alarms, recorder --events--> queue
//! ```

mod agenda;
pub(crate) mod availability;
mod bootstrap;
#[cfg(test)]
mod clear;
mod cluster_time;
mod crash_point;
mod epilogue;
mod fault;
mod feed;
mod healing;
mod moves;
mod operator;
mod recovery;
mod regions;
mod scans;
mod tellers;
mod upgrade;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_anti_entropy::tombstones::Purge;
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::client::retry::{Sending, Trouble};
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Sighting};
use quorate_protocol::membership::layout::{Group, Layout, Membership, Site};
use quorate_protocol::membership::register;
use quorate_protocol::membership::remote_clock::RemoteClock;
use quorate_protocol::notes::Notes;
use quorate_protocol::paxos::{Ballot, Token};
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{BucketProperties, Context, Dot, Level, ProtocolVersion, Tick};
use quorate_ring::{Member, NodeId, Partitions, PlacementTable, PreferenceList, RingEpoch, RingSpec, Weight};

use self::agenda::Agenda;
use self::crash_point::CrashPoint;
use self::recovery::Disaster;
use self::scans::Scans;
use self::tellers::Tellers;
use self::watch::Follower;
use crate::by_node::ByNode;
use crate::call::{Call, Caller, Request};
use crate::campaign::Tally;
use crate::census::{Census, Sight};
use crate::client::{Client, ClientAction, ClientAlarm, ClientEnv, Ended, Intent};
use crate::clock::Monotonic;
use crate::disk::Disk;
use crate::driver::{Action, Alarm, EPOCH, Env, MintRecord, Node, State, Waiter};
use crate::fault::{ActiveFault, Episode, FaultKind, Strike, off_ms};
use crate::judge::Violation;
use crate::judge::expiry::EXPIRY_OFF_MS;
use crate::message::{Address, BUCKET, Identity, Key, Message, Payload};
use crate::network::Network;
use crate::options::{Beginning, Options, Traffic};
use crate::random::Random;
use crate::recorder::Recorder;
use crate::trace::Trace;

/// The number of partitions in a simulated ring: enough to tell keys apart.
const PARTITIONS: u16 = 16;

/// An event of the simulation, which is scheduled for a tick.
#[derive(Debug)]
enum Event {
    Arrive(Box<Message>),
    /// An alarm for the process of this identity alone. A successor, on the same disk or an empty one, sets its own
    /// alarms.
    Node {
        identity: Identity,
        alarm: Alarm,
    },
    Client {
        client: u8,
        alarm: ClientAlarm,
    },
    Fault(FaultKind, Strike),
    /// Somebody wants keys to live elsewhere.
    Move,
    /// The operator starts nodes that have joined, and stops those that have left.
    Members,
    /// Several nodes are lost for good.
    Disaster,
    /// The operator looks whether the cluster needs a recovery.
    Recover,
    /// Where values are stored is checked against the regions.
    CheckRegions,
    /// The operator upgrades.
    Upgrade(upgrade::Act),
    /// The process of a node without a data directory asks the other nodes again, if the process still runs.
    Bootstrap {
        node: NodeId,
        claim: u64,
    },
    /// A scanner goes on with its scan, if `asked` is still its last request.
    Scan {
        scanner: usize,
        asked: u64,
    },
    /// The client that follows keys asks a node again, unless the node has answered.
    Follow {
        node: NodeId,
        question: u64,
    },
    /// The client that follows keys reads a key again.
    ReadFollowed,
    /// The client that follows keys begins to list them.
    ListFollowed,
    /// The clients of a run with a change feed take a step.
    Feed,
    /// A transaction client's wait has timed out, if the client is still in that wait.
    Teller((u8, u64)),
}

/// A cluster under simulation.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) now: Tick,
    queue: Agenda<Event>,
    /// A reusable buffer for the actions of a node in one step.
    actions: Vec<Action>,
    pub(crate) nodes: ByNode<Box<Node>>,
    pub(crate) clients: BTreeMap<u8, Client>,
    /// The replicas of each key, as all nodes will eventually know them.
    pub(crate) homes: Vec<PreferenceList>,
    /// All layouts that were chosen.
    pub(crate) layouts: BTreeMap<RingEpoch, Arc<Layout>>,
    network: Network,
    /// The episodes that keep each fault active.
    active_faults: BTreeMap<ActiveFault, BTreeSet<Episode>>,
    /// The nodes that crash the next time they reach a crash point.
    crash_points: BTreeMap<NodeId, (Episode, CrashPoint)>,
    /// Nodes whose connections break upon the next eventual write.
    shaky: BTreeMap<NodeId, Episode>,
    /// Clients that reach one node only.
    isolated: BTreeMap<u8, (Episode, NodeId)>,
    /// The events that wait for each paused node.
    held: BTreeMap<NodeId, Vec<Event>>,
    /// Copies that were made of disks.
    copies: BTreeMap<NodeId, Disk<Waiter>>,
    /// Nodes that have no data directory.
    empty: BTreeMap<NodeId, bootstrap::Empty>,
    /// The outstanding calls of clients, by node. A broken connection ends these calls.
    calls: BTreeMap<NodeId, BTreeSet<(u8, Call)>>,
    /// The bounds on the clock of the node at the other end of each connection.
    far_clocks: BTreeMap<(Address, NodeId), RemoteClock>,
    /// The offered writes that no replica has stored.
    drafts: BTreeMap<(Key, Dot), MintRecord>,
    clock_random: Random,
    node_random: ByNode<Random>,
    /// For each node, the random stream that decides the effects of faults.
    fault_random: ByNode<Random>,
    pub(crate) recorder: Recorder,
    pub(crate) census: Census,
    pub(crate) tally: Tally,
    disaster: Disaster,
    /// The members that are down for so long that self-healing may drain them.
    may_be_drained: BTreeSet<NodeId>,
    /// The times in which no request may fail.
    promises: Vec<availability::Promise>,
    scans: Scans,
    follower: Follower,
    tellers: Tellers,
    feed: Option<Box<feed::FeedRun>>,
    /// In a run with a feed, the context of each chosen state.
    chosen_states: BTreeMap<(Key, Token), Context>,
    pub(crate) trace: Trace,
    /// The operations that have ended since this list was last cleared: the client, and whether the operation
    /// succeeded.
    pub(crate) done: Vec<(u8, bool)>,
    /// The number of operations left, and the tick at which the workload ends. Clients go on until either limit is
    /// reached.
    pub(crate) workload: Option<(u32, Tick)>,
}

impl World {
    /// A cluster that is about to start.
    pub(crate) fn new(options: Options, keeps_trace: bool) -> Self {
        let names: Vec<NodeId> = (1..=u64::from(options.nodes)).map(NodeId).collect();
        let founders = &names[..operator::founders(&options)];
        let sighting = |node| Sighting { run: first_run(node), position: Position::default() };
        let known =
            |me: NodeId| founders.iter().filter(|node| **node != me).map(|node| (*node, sighting(*node))).collect();
        let mut clock_random = options.random_of("clocks", 0);
        let version =
            if options.beginning() == Beginning::Old { ProtocolVersion::OLDEST } else { ProtocolVersion::NEWEST };
        let version = options.version.unwrap_or(version);
        let layout = Arc::new(first_layout(&options, founders).founded_at(version));
        let homes = Key::all(&options).map(|key| key.placed(&layout).homes.clone()).collect();
        let mut clock = || Monotonic::draw(&mut clock_random, options.node.drift_ppm_max);
        let nodes = names.iter().map(|node| {
            let behaviour = (options.node.compares, options.core);
            (*node, Box::new(Node::new(*node, clock(), first_run(*node), known(*node), Arc::clone(&layout), behaviour)))
        });
        let nodes = nodes.collect();
        // One looks after the run itself, and one follows keys.
        let clients = (1..=options.clients + 2).map(|client| (client, Client::new(client, &options))).collect();
        let mut world = Self {
            now: Tick(0),
            queue: Agenda::default(),
            actions: Vec::new(),
            nodes,
            clients,
            homes,
            layouts: BTreeMap::from([(EPOCH, layout)]),
            network: Network::new(&options),
            active_faults: BTreeMap::new(),
            crash_points: BTreeMap::new(),
            shaky: BTreeMap::new(),
            isolated: BTreeMap::new(),
            held: BTreeMap::new(),
            copies: BTreeMap::new(),
            empty: BTreeMap::new(),
            calls: BTreeMap::new(),
            far_clocks: BTreeMap::new(),
            drafts: BTreeMap::new(),
            clock_random,
            node_random: names.iter().map(|node| (*node, options.random_of("node", node.0))).collect(),
            fault_random: names.iter().map(|node| (*node, options.random_of("crash", node.0))).collect(),
            recorder: Recorder::default(),
            census: Census::default(),
            tally: Tally::default(),
            disaster: Disaster::default(),
            may_be_drained: BTreeSet::new(),
            promises: Vec::new(),
            scans: Scans::default(),
            follower: Follower::default(),
            tellers: Tellers::default(),
            feed: None,
            chosen_states: BTreeMap::new(),
            trace: Trace::new(keeps_trace),
            done: Vec::new(),
            workload: None,
            options,
        };
        names.iter().for_each(|node| world.first_start(*node, founders.contains(node)));
        world
    }

    fn first_start(&mut self, node: NodeId, is_founder: bool) {
        if self.options.faults.contains(&FaultKind::Skew) {
            self.skew(node);
        }
        match self.options.beginning() {
            _ if !is_founder => self.node(node).state = State::Outside,
            Beginning::Newest => self.with_node(node, Node::start),
            Beginning::Old => {
                let binaries = [ProtocolVersion::OLDEST, ProtocolVersion::NEWEST];
                self.node(node).installed = self.chance(node).pick(&binaries);
                self.with_node(node, Node::start);
            }
            Beginning::Empty => {
                self.empty(node);
                self.start_empty(node);
            }
        }
    }

    /// A wall clock that is off from the beginning to the heal.
    fn skew(&mut self, node: NodeId) {
        let mut ms = off_ms(&mut self.options.random_of("skew", node.0));
        if self.options.traffic == Traffic::Expiry {
            ms %= EXPIRY_OFF_MS;
        }
        self.nodes.value_mut(&node).expect("nodes stay").skew_ms = ms;
        self.trace.say(self.now, format_args!("clock of {node} is off by {ms}ms"));
        *self.tally.faults.entry(FaultKind::Skew).or_default() += 1;
    }

    fn schedule(&mut self, at: Tick, event: Event) {
        self.queue.add(at.max(self.now), event);
    }

    /// Schedules a fault.
    pub(crate) fn plan(&mut self, at: Tick, kind: FaultKind, mut strike: Strike) {
        self.spare_right_clocks(&mut strike.fault);
        self.schedule(at, Event::Fault(kind, strike));
    }

    /// Runs all events up to the tick `end`.
    pub(crate) fn run_until(&mut self, end: Tick) {
        while let Some((at, event)) = self.queue.next_until(end) {
            self.now = at;
            self.tally.events += 1;
            self.happen(event);
        }
        self.now = end;
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive(message) => self.arrive(message),
            Event::Node { identity, alarm } => match self.nodes[&identity.node].state {
                State::Paused => self.hold(identity.node, Event::Node { identity, alarm }),
                State::Running if self.nodes[&identity.node].identity() == identity => {
                    self.with_node(identity.node, |machine, env| machine.wake(env, alarm));
                }
                State::Running | State::Dead | State::Damaged | State::Outside | State::Empty => {}
            },
            Event::Client { client, alarm } => self.client_alarm(client, alarm),
            Event::Fault(kind, strike) => self.strike(kind, &strike),
            Event::Move => self.move_some_keys(),
            Event::Members => self.start_and_stop_nodes(),
            Event::Disaster => self.destroy_nodes(),
            Event::Recover => self.recover(),
            Event::CheckRegions => self.check_regions(),
            Event::Upgrade(act) => self.act(act),
            Event::Bootstrap { node, claim } => self.bootstrap(node, claim),
            Event::Scan { scanner, asked } => self.scan_on(scanner, asked),
            Event::Follow { node, question } => self.ask_for_news_again(node, question),
            Event::ReadFollowed => self.read_followed(),
            Event::ListFollowed => self.list_followed(),
            Event::Feed => self.step_feed(),
            Event::Teller(call) => self.tell(call, None),
        }
    }

    fn hold(&mut self, node: NodeId, event: Event) {
        self.held.entry(node).or_default().push(event);
    }

    fn arrive(&mut self, mut message: Box<Message>) {
        match message.to {
            Address::Client(client) => {
                self.trace.say(self.now, &message);
                self.reach_client(client, *message);
            }
            Address::Node(node) => match self.nodes[&node].state {
                State::Running if self.shaky.contains_key(&node) && message.payload.begin_by().is_some() => {
                    self.shake(node, message)
                }
                State::Running => {
                    let now = self.clock_of(message.to, self.now);
                    if let Some(deadline) = message.payload.deadline() {
                        *deadline = now.after(deadline.0);
                    }
                    if message.payload.repeats_itself() {
                        self.trace.count(self.now);
                    } else {
                        self.trace.say(self.now, &message);
                    }
                    self.with_node(node, |machine, env| machine.receive(env, message));
                }
                State::Paused => self.hold(node, Event::Arrive(message)),
                State::Dead | State::Damaged | State::Outside | State::Empty => self.refuse(*message),
            },
        }
    }

    /// Reports to the sender of a message that nobody listens at the destination.
    fn refuse(&mut self, message: Message) {
        let payload = match message.payload {
            Payload::Call { call: call @ Call { by: Caller::Client | Caller::Node(_), .. }, .. } => {
                Payload::NobodyThere { call }
            }
            Payload::Replica { .. } => Payload::Broken,
            _ => return,
        };
        self.post(Message { from: message.to, to: message.from, sender: None, payload });
    }

    fn reach_client(&mut self, client: u8, message: Message) {
        if let Payload::Answer { answer, .. } = &message.payload
            && let Err(failure) = &**answer
        {
            self.judge_availability(message.from, failure);
        }
        let (call, brought) = match message.payload {
            Payload::Answer { call, answer } => match call.by {
                Caller::Teller => return self.tell((client, call.operation), Some(*answer)),
                Caller::Scanner(scanner) => return self.has_page((scanner, call.operation), *answer),
                Caller::Client | Caller::Node(_) => {
                    (call, answer.inspect_err(|it| self.check_refusal(message.from, it)).map_err(Trouble::Failed))
                }
            },
            Payload::NobodyThere { call } => (call, Err(Trouble::NotSent)),
            Payload::CallLost { call } => (call, Err(Trouble::Lost)),
            Payload::Time(sent, bounds) => return self.hear_time(client, sent, bounds),
            Payload::Watching(said) => return self.hear_news(message.from, said),
            _ => return,
        };
        if let Address::Node(node) = message.from
            && let Some(calls) = self.calls.get_mut(&node)
        {
            calls.remove(&(client, call));
        }
        self.with_client(client, Vec::new(), |machine, env| machine.answered(env, call, brought));
    }

    fn client_alarm(&mut self, client: u8, alarm: ClientAlarm) {
        match alarm {
            ClientAlarm::Timer { operation, timer } => {
                self.with_client(client, Vec::new(), |machine, env| machine.timer(env, operation, timer));
            }
            ClientAlarm::Confirm(node) => {
                self.with_client(client, Vec::new(), |machine, env| machine.confirm(env, node))
            }
            ClientAlarm::Alone => self.with_client(client, Vec::new(), Client::go_on_alone),
            ClientAlarm::Next => {
                let Some((left, end)) = &mut self.workload else { return };
                if *left == 0 || self.now > *end || !self.clients[&client].is_idle() {
                    return;
                }
                *left -= 1;
                let done = self.options.operations.saturating_sub(*left + 1);
                let intent = self.clients.get_mut(&client).expect("clients stay").draw(&self.options, done);
                let via: Vec<NodeId> = self.isolated.get(&client).map(|(_, node)| *node).into_iter().collect();
                let via = if via.is_empty() { self.joined(client, &intent) } else { via };
                self.begin(client, via, intent);
            }
        }
    }

    /// Returns the coordinator for an operation that is to join a round under way, or an empty list if the operation is
    /// not to join one. Chance alone seldom brings an operation to a round whose promises are old.
    fn joined(&mut self, client: u8, intent: &Intent) -> Vec<NodeId> {
        let key = usize::from(intent.key.0);
        if intent.level != Level::Linearizable || self.options.keys[key].write_mode != WriteMode::LinOnly {
            return Vec::new();
        }
        self.clients.get_mut(&client).expect("clients stay").hurry(&self.options);
        let Some(node) = self.nodes.values().find(|node| node.is_preparing(intent.key)).map(|node| node.id) else {
            return Vec::new();
        };
        if !self.clients.get_mut(&client).expect("clients stay").is_to_join(&self.options) {
            return Vec::new();
        }
        std::iter::once(node).chain(self.homes[key].iter().filter(|home| *home != node)).collect()
    }

    /// Lets a client begin an operation, at the coordinators `via` if any are named.
    pub(crate) fn begin(&mut self, client: u8, via: Vec<NodeId>, intent: Intent) {
        if self.options.traffic == Traffic::Clock {
            self.read_time(client);
        }
        self.with_client(client, via, |machine, env| machine.begin(env, intent));
    }

    /// Lets all clients go on with their workload.
    pub(crate) fn work(&mut self, operations: u32, end: Tick) {
        self.workload = Some((operations, end));
        for client in 1..=self.options.clients {
            self.with_client(client, Vec::new(), Client::think);
        }
    }

    fn with_node(&mut self, node: NodeId, act: impl FnOnce(&mut Node, &mut Env<'_>)) {
        let mut actions = std::mem::take(&mut self.actions);
        let machine = self.nodes.value_mut(&node).expect("nodes stay");
        let random = self.node_random.value_mut(&node).expect("nodes stay");
        let clock = machine.clock;
        let mut env =
            Env { now: clock.shows(self.now), run: self.now, random, options: &self.options, actions: &mut actions };
        act(machine, &mut env);
        let identity = machine.identity();
        if machine.has_woken() && machine.state == State::Running {
            let machine = self.nodes.remove(&node).expect("nodes stay");
            self.nodes.insert(node, machine.poll(&mut env));
        }
        self.notice_recovery(self.nodes[&node].layout().epoch());
        let reached = self.reached_crash_point(node, &mut actions);
        for action in actions.drain(..) {
            match action {
                Action::Send(message) => self.send(message),
                Action::Alarm(at, alarm) => self.schedule(clock.when(at), Event::Node { identity, alarm }),
                Action::Minted(minted) => {
                    self.trace.say(self.now, format_args!("{node} gives {} to {}", minted.dot, minted.key));
                    self.minted(node, minted);
                }
                Action::Drafted(draft) => _ = self.drafts.insert((draft.key, draft.dot), draft),
                Action::OfferStored(key, dot) => {
                    self.drafts.remove(&(key, dot)).into_iter().for_each(|draft| self.minted(node, draft));
                }
                Action::WroteBack(key, op, earlier) => self.recorder.wrote_back(key, &op, &earlier),
                Action::ReadRolledBack(key) => self.recorder.read_rolled_back(key),
                Action::RetriedUnsure(op) => self.recorder.retried_unsure(&op),
                Action::Holds(key, held) => self.tellers.books.borrow_mut().types.held(node, key, held, self.now),
                Action::Purged(key, deleted) => {
                    self.trace.say(self.now, format_args!("{node} purges {key}, deleted {deleted}"));
                    self.tellers.books.borrow_mut().types.purged.push((self.now, deleted.clone()));
                    // Only the dots that were seen deleted are excused, whatever the node has noted.
                    self.recorder.purged.add([&Purge { open: deleted.each_actor().collect(), deleted }]);
                }
                Action::Dropped(key) => {
                    self.trace.say(self.now, format_args!("{node} drops {key}"));
                    self.census.forget_key(node, key);
                    if key.placed(self.nodes[&node].layout()).refilling.contains(&node) {
                        self.excuse_lost(node, key);
                    }
                }
                Action::Taken(from) => self.trace.say(self.now, format_args!("{node} has taken what {from} holds")),
                Action::Layout(layout) => self.acts_by(node, &layout),
                Action::TooNew(from) => {
                    let words = format!("{from} sends {node} a message that its binary does not know");
                    self.census.violations.push(Violation::new("version-too-new", words));
                }
                Action::Broken(violation) if self.census.violations.is_empty() => {
                    self.trace.say(self.now, format_args!("{node} breaks {violation}"));
                    self.census.violations.push(violation);
                }
                Action::Broken(_) => {}
                Action::Chain(key, sight) => self.witness(node, key, sight),
                Action::Mark(mark) => {
                    self.trace.say(self.now, format_args!("{node} marks {mark}"));
                    *self.tally.marks.entry(mark).or_default() += 1;
                }
            }
        }
        self.actions = actions;
        if let Some((episode, crash_point)) = reached {
            self.die(node, episode, crash_point);
        }
    }

    /// Something happened to a key's chain at a node.
    fn witness(&mut self, node: NodeId, key: Key, sight: Sight) {
        if matches!(sight, Sight::Found(_)) {
            // A replica's answers from before the key's replicas changed do not count.
            self.census.forget_before(node, key, key.placed(self.nodes[&node].layout()).since);
        }
        let layouts = &self.layouts;
        // The proposer of a ballot has counted the replicas of the ballot's ring epoch.
        let is_majority = |ballot: Ballot, votes: &BTreeSet<NodeId>| {
            // A node that lags acts by the first layout, under an epoch that is older than that layout's.
            let layout = layouts.range(..=ballot.epoch).next_back().or_else(|| layouts.first_key_value());
            let (_, layout) = layout.expect("there is a first one");
            let homes = &key.placed(layout).homes;
            Needed::majority(homes).is_met(homes, |home| votes.contains(&home))
        };
        if let Some(chosen) = self.census.note(node, key, &is_majority, sight) {
            self.trace.say(self.now, format_args!("{key} version {} is chosen", chosen.token()));
            self.check_next_dots(key, &chosen);
            if key == Key::REGISTER {
                return self.chosen(&chosen);
            }
            if self.options.traffic.has_feed() {
                self.chosen_states.entry((key, chosen.token())).or_insert_with(|| chosen.siblings.context().clone());
            } else if !self.options.traffic.has_tellers() {
                self.census.violations.extend(self.recorder.chosen(key, &chosen));
            } else {
                self.tellers.books.borrow_mut().accounts.chosen(key, &chosen, self.now);
            }
        }
    }

    fn with_client(&mut self, client: u8, via: Vec<NodeId>, act: impl FnOnce(&mut Client, &mut ClientEnv<'_>)) {
        let (mut actions, mut notes) = (Vec::new(), Notes::default());
        let machine = self.clients.get_mut(&client).expect("clients stay");
        let mut env = ClientEnv {
            now: self.now,
            options: &self.options,
            homes: &self.homes,
            recorder: &mut self.recorder,
            notes: &mut notes,
            actions: &mut actions,
            via,
        };
        act(machine, &mut env);
        for mark in notes.take() {
            self.trace.say(self.now, format_args!("c{client} marks {mark}"));
            *self.tally.marks.entry(mark).or_default() += 1;
        }
        for action in actions {
            match action {
                ClientAction::Send(to, call, request) => {
                    self.calls.entry(to).or_default().insert((client, call));
                    self.call(to, call, request);
                }
                ClientAction::Confirm(to, of, confirmed) => {
                    let payload = Payload::Confirmed { client: of, confirmed };
                    self.post(Message { from: Address::Client(client), to: Address::Node(to), sender: None, payload });
                }
                ClientAction::Alarm(at, alarm) => self.schedule(at, Event::Client { client, alarm }),
                ClientAction::Done(ended) => {
                    self.trace.say(self.now, format_args!("c{client} {ended}"));
                    if client == self.follower() {
                        self.has_read_followed(ended);
                        continue;
                    }
                    self.check_regions();
                    self.done.push((client, matches!(ended, Ended::Succeeded | Ended::Conflicted)));
                    if self.workload.is_some() {
                        self.with_client(client, Vec::new(), Client::think);
                    }
                }
            }
        }
    }

    /// Records a write that a node has stored first.
    fn minted(&mut self, node: NodeId, minted: MintRecord) {
        self.recorder.minted(&minted);
        minted.op.filter(|_| self.nodes[&node].is_quarantined()).inspect(|op| self.recorder.may_vanish(op));
        if self.options.traffic == Traffic::Types {
            self.tellers.books.borrow_mut().types.minted.push(minted);
        }
    }

    fn call(&mut self, to: NodeId, call: Call, request: Box<Request>) {
        let payload = Payload::Call { call, request };
        self.send(Message { from: call.issuer, to: Address::Node(to), sender: None, payload });
    }

    /// Sends the request of a transaction client or a scanner to a node. The client gets an answer or nothing.
    fn ask(&mut self, (client, by): (u8, Caller), operation: u64, to: NodeId, request: Request) {
        self.call(to, Call { issuer: Address::Client(client), by, operation, sending: Sending(0) }, Box::new(request));
    }

    /// Returns the reading of a node's clock, or of a client's clock, which is the clock of the run.
    fn clock_of(&self, address: Address, at: Tick) -> Tick {
        if let Address::Node(node) = address { self.nodes[&node].clock.shows(at) } else { at }
    }

    /// Sends a message whose times are by the sender's own clock.
    fn send(&mut self, message: impl Into<Box<Message>>) {
        let mut message: Box<Message> = message.into();
        let now = self.clock_of(message.from, self.now);
        if let Some(deadline) = message.payload.deadline() {
            *deadline = Tick(deadline.since(now));
        }
        if let (Address::Node(to), Some(begin_by)) = (message.to, message.payload.begin_by()) {
            *begin_by = self.translated(message.from, to, Tick(*begin_by)).0;
        }
        self.post(message);
    }

    /// A moment by the sender's clock as one by the receiver's, for which the sender may have to ask.
    fn translated(&mut self, from: Address, to: NodeId, at: Tick) -> Tick {
        let now = self.clock_of(from, self.now);
        let known = self.far_clocks.get(&(from, to)).copied();
        let clock = known.filter(|clock| !clock.is_too_old_for(at, now)).unwrap_or_else(|| {
            let way = self.clock_random.below(self.options.network.delay_micros_max);
            let shown = self.clock_of(Address::Node(to), Tick(self.now.0.saturating_sub(way)));
            RemoteClock::new(shown, now)
        });
        self.far_clocks.insert((from, to), clock);
        clock.at_least(at)
    }

    /// Makes a node run one anti-entropy sync with another node.
    pub(crate) fn compare(&mut self, node: NodeId, with: NodeId) {
        self.with_node(node, |node, _| node.compare_with(with));
    }

    /// Makes a link keep all messages that are sent from now on.
    pub(crate) fn hold_back(&mut self, from: Address, to: Address) {
        self.network.hold(from, to);
    }

    /// Delivers the messages that a held link has kept, and releases the link. Returns `false` if the link was not
    /// held.
    pub(crate) fn deliver(&mut self, from: Address, to: Address) -> bool {
        let Some(kept) = self.network.release(from, to) else { return false };
        for message in kept {
            self.post(message);
        }
        true
    }

    fn post(&mut self, message: impl Into<Box<Message>>) {
        let mut message: Box<Message> = message.into();
        if self.network.keep(&message) {
            return self.trace.say(self.now, format_args!("held: {message}"));
        }
        let arrivals = self.network.carry(self.now, &mut message);
        if arrivals.is_empty() && !message.payload.is_routine() {
            self.trace.say(self.now, format_args!("lost: {message}"));
        }
        let Some((last, others)) = arrivals.split_last() else { return };
        for at in others {
            self.schedule(*at, Event::Arrive(message.clone()));
        }
        self.schedule(*last, Event::Arrive(message));
    }

    /// Returns whether nothing is under way except heartbeats and held messages: no other message, no sync, and no
    /// operation of a client or a node.
    pub(crate) fn is_quiet(&self) -> bool {
        let is_under_way = |event: &Event| match event {
            Event::Arrive(message) => !message.payload.is_routine(),
            Event::Fault(..) | Event::Move | Event::Members | Event::Upgrade(_) | Event::Bootstrap { .. } => true,
            Event::Node { .. }
            | Event::Client { .. }
            | Event::Scan { .. }
            | Event::Follow { .. }
            | Event::Disaster
            | Event::Recover
            | Event::CheckRegions
            | Event::Feed
            | Event::Teller(_)
            | Event::ListFollowed
            | Event::ReadFollowed => false,
        };
        let is_busy = |node: &Node| node.state == State::Running && node.is_busy();
        self.clients.values().all(Client::is_idle)
            && !self.nodes.values().any(|node| is_busy(node))
            && !self.queue.iter().any(is_under_way)
    }

    /// Returns the nodes that no longer take part: nodes whose log is damaged, that their peers refuse, that are no
    /// members, or that have no data directory and were given up.
    pub(crate) fn away(&self) -> BTreeSet<NodeId> {
        let is_away = |node: &Node| match self.empty.contains_key(&node.id) {
            true => self.layout().is_given_up(node.id),
            false => matches!(node.state, State::Damaged | State::Outside) || node.is_quarantined(),
        };
        self.nodes.values().filter(|node| is_away(node)).map(|node| node.id).collect()
    }
}

fn first_run(node: NodeId) -> IncarnationId {
    IncarnationId(node.0.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Returns the layout's entry for a member of a simulated cluster.
pub(crate) fn site(membership: Membership) -> Site {
    Site { membership, ..Site::new(String::new(), None, Weight::default()) }
}

/// The layout that a run begins with: a real ring places its keys.
fn first_layout(options: &Options, nodes: &[NodeId]) -> Layout {
    let (name, replicas) = (BucketName::default_bucket(), options.replicas);
    let bucket = match options.traffic.has_feed() {
        // After a clear, the bucket's keys have no rules of their own.
        true => BucketProperties::new(name, replicas, WriteMode::Mixed),
        false => BucketProperties { id: BUCKET, name, replicas, ..register::bucket() },
    };
    let count = if options.has_ring { u16::try_from(options.keys.len()).expect("few keys") } else { PARTITIONS };
    let partitions = Partitions::new(count).expect("a power of two");
    let spec = RingSpec::new(EPOCH, partitions, nodes.iter().map(|node| Member::new(*node)).collect());
    if options.has_ring {
        let layout = Layout::found(spec, [], [bucket]).expect("there are nodes");
        return if options.has_regions() { layout.founded_in(regions::first(options, nodes)) } else { layout };
    }
    let table = PlacementTable::compute(&spec, replicas).expect("there are as many nodes as replicas");
    let placed = |key: Key| {
        let group = if key == Key::REGISTER { Group::OF_LAYOUT } else { Group::keeping(replicas, key.partition()) };
        (group, table.preference_list(partitions.of_key(key.to_string().as_bytes())).clone())
    };
    let mut layout = Layout::of_groups(EPOCH, Key::all(options).map(placed));
    if options.has_moves {
        // Elsewhere there is no register, and so nobody to agree on anything.
        nodes.iter().for_each(|node| _ = layout.set_member(*node, site(Membership::Stays)));
    }
    layout.with_bucket(bucket)
}

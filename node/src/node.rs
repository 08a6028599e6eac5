//! The node: the state that its mechanisms share. It dies with the process; what survives is behind [`Env::Disk`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use quorate_anti_entropy::{HandoffOptions, HintLimits};
use quorate_protocol::admission::quota::Meters;
use quorate_protocol::membership::identity::IdentityCheck;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::membership::rebalance::Rebalancer;
use quorate_protocol::notes::Mark;
use quorate_protocol::paxos::{Ballot, Ballots, Confirmation};
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{BootId, ClientId, KeyEpoch, OpId, Options, ProtocolVersion, Tick};
use quorate_ring::{NodeId, PlacementError};

use crate::admission::auth::Logins;
use crate::admission::in_flight::InFlight;
use crate::admission::memory::Budget;
use crate::admission::quota;
use crate::coordinator::confirmed::SharedConfirmed;
use crate::coordinator::deferred::Deferred;
use crate::coordinator::relay;
use crate::coordinator::shards::Shards;
use crate::env::{Disk, Env, Event, UsersAge};
use crate::membership::clock::ClusterClock;
use crate::membership::identity::{Identity, neighbours};
use crate::membership::lag::Lags;
use crate::membership::peers::Peers;
use crate::membership::placement::{Overrides, Placement};
use crate::membership::readiness::Readiness;
use crate::membership::trust::Trust;
use crate::message::GatewayInbox;
use crate::message::PurgedMark;
use crate::repair::scrub::Scrub;
use crate::repair::sync::copy::Copier;
use crate::replica::announcements::Announcements;
use crate::replica::disk_latency::DiskLatency;
use crate::replica::dots::ProvisionalEpochs;
use crate::replica::loading::Loads;
use crate::replica::metadata::NodeRecord;
use crate::replica::storage::Storage;
use crate::replica::undecided::Undecided;
use crate::replica::worst_case::Recent;
use crate::snapshot::Snapshots;
use crate::task::{ClientLoad, Signal, lock, update};
use crate::transaction::recovery::Transactions;

/// The notes of announced dots may take an eighth as much memory as requests, and at least this.
const NOTE_BYTES_MIN: usize = 1 << 20;

/// One process of a node. Its tasks share it by reference.
pub struct Node<E: Env> {
    /// Clock, network and observer.
    pub env: E,
    /// The disk.
    pub disk: E::Disk,
    pub(crate) settings: Settings,

    /// Where keys live.
    pub placement: Placement,
    /// The other members, each with its failure detector.
    pub peers: Peers,
    /// Whether the peers accept this data directory.
    pub identity: Identity,
    pub(crate) clock: ClusterClock,
    pub(crate) readiness: Mutex<Readiness>,
    pub(crate) trust: Trust,

    /// The replica's in-memory state about its disk. The disk reports each commit to this storage.
    pub storage: Arc<Storage>,
    pub(crate) loads: Arc<Loads>,
    pub(crate) disk_latency: DiskLatency,
    pub(crate) deferred: Deferred,
    pub(crate) relays: relay::Queue,
    pub(crate) lags: Mutex<Lags>,
    /// The lowest key epoch that the replica continues.
    pub(crate) epoch_floor: KeyEpoch,
    pub(crate) provisional_epochs: ProvisionalEpochs,
    pub(crate) announcements: Announcements,
    undecided: Undecided,
    pub(crate) recent: Recent,

    logins: Mutex<Logins>,
    /// The client requests in flight.
    pub in_flight: InFlight,
    /// The memory budget of the requests in flight.
    pub memory: Budget,
    /// How much of their rates users and buckets have used.
    pub(crate) meters: Mutex<Meters>,
    /// The usage of users and buckets that have a size quota, as of the last count.
    pub(crate) usage: Mutex<quota::Counts>,
    pub(crate) client_load: ClientLoad,
    /// Takes the messages of other gateways.
    pub gateway: Mutex<Option<Weak<dyn GatewayInbox>>>,

    /// The operations that this node coordinates.
    pub shards: Shards<E>,
    /// The source of ballots as it was at the start, and the last ballot counter used since then.
    ballots: (Ballots, AtomicU64),
    pub(crate) confirmed: SharedConfirmed,
    pub(crate) transactions: Transactions,
    pub(crate) snapshots: Snapshots,

    /// Starts an anti-entropy sync: with all peers if they are few, otherwise with the peers whose sync is awaited.
    pub sync_now: Signal,
    /// Whether the next sync that `sync_now` starts is with all peers in any case.
    pub(crate) wants_full_sync: AtomicBool,
    /// The bulk copy of partitions that move here.
    pub copier: Copier,
    /// How far this process has pulled the purge summary of each peer.
    pub(crate) purged_marks: Mutex<BTreeMap<NodeId, PurgedMark>>,
    /// The search for damaged files.
    pub scrub: Scrub,
    /// The node has tried to build every Merkle tree.
    pub(crate) is_counted: AtomicBool,
    /// Starts a search for hints whose targets are no replicas any more.
    pub(crate) readdress_now: Signal,

    pub(crate) rebalancer: Mutex<Rebalancer>,
    /// Starts a search for records that live elsewhere now.
    pub(crate) drop_now: Signal,
}

/// The settings that a node is started with.
pub struct Settings {
    /// The node's id.
    pub id: NodeId,
    /// The newest protocol version that the node's binary speaks.
    pub binary: ProtocolVersion,
    /// Planted bugs, and unusual but legal behaviour.
    pub options: Options,
    /// Intervals and time-outs.
    pub timing: Timing,
    /// The cluster's key for contexts.
    pub seal: ContextSeal,
    /// For how many microseconds after a majority has confirmed its layout the node trusts its list of users. `None`
    /// on a node that has no users.
    pub trust_period: Option<u64>,
    /// Most client requests in flight.
    pub requests_max: usize,
    /// The bytes of memory for requests in flight, see [`Budget`].
    pub request_memory: usize,
    /// The limits on the hints that the node stores for one peer.
    pub hint_limits: HintLimits,
    /// How likely a weak read checks the other replicas after its answer.
    pub read_repair_chance: f64,
    /// The maximum number of keys, per table of records, for which a fallback remembers its dots.
    pub fallback_keys_max: usize,
    /// The number of shards, each with a lock, over which the coordinator spreads its operations; a power of two.
    pub shards: usize,
    /// The lag in microseconds, if the node plays the [worst case](crate::replica::worst_case).
    pub worst_case_lag: Option<u64>,
    /// Whether the node reports [`Event::Recorded`].
    pub records: bool,
    /// Overrides of key placement and bucket settings. Only the simulator sets them.
    pub overrides: Option<Arc<Overrides>>,
}

/// The state that a process finds in its data directory when it starts.
#[derive(Debug)]
pub struct Boot<'a> {
    /// The newest layout that was stored.
    pub layout: Arc<Layout>,
    /// The node metadata as the previous process left it.
    pub last: &'a NodeRecord,
    /// The current reading of the monotonic clock.
    pub began: Tick,
    /// The lowest key epoch that this process may continue.
    pub epoch_floor: KeyEpoch,
    /// The replica's state.
    pub storage: Arc<Storage>,
    /// A random key of this process, for the passwords that it remembers.
    pub secret: [u8; 32],
    /// The identity check, which says which peers must accept the data directory.
    pub identity: IdentityCheck,
    /// The last [`Write::UsersAge`](crate::env::Write::UsersAge) that is durable.
    pub users_age: Option<UsersAge>,
}

/// How often tasks work and how long they wait, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Between two anti-entropy syncs with the same peer.
    pub compare_every: u64,
    /// Between two checks whether rebalancing can advance, and between two urgent syncs.
    pub step_every: u64,
    /// The delay from a start until the node first ends the Paxos register of a deleted key. These registers aged while
    /// the cluster was down. A client that returns with the token of such a key still finds the register during this
    /// time.
    pub end_registers_after: u64,
    /// The time-out for a response that takes work.
    pub answer_within: u64,
    /// The time-out for a read or a write of the layout register.
    pub agree_within: u64,
    /// The time-out for a peer to acknowledge a notification.
    pub note_within: u64,
    /// How long a read waits for a replica's reply before it asks a further replica.
    pub hedge_after: u64,
    /// How long a peer may give no answer at all before requests avoid that peer. With `None`, requests rely on the
    /// failure detector alone, and the hedges of reads have no budget.
    pub stall_after: Option<u64>,
    /// The longest time until a client is answered, whatever deadline the client asks for.
    pub deadline_max: u64,
    /// How long the coordinator waits for a replica to store a write before it keeps a hint.
    pub hint_after: u64,
    /// The shortest wait for the reply to a Paxos message before the message is sent again.
    pub resend_after: u64,
    /// The interval between two heartbeats.
    pub heartbeat_every: u64,
    /// How long a peer may give no sign of life before it counts as down.
    pub heartbeat_timeout: u64,
    /// How long a bulk copy runs before a sync starts beside it. With 0, anti-entropy alone fills a new replica.
    pub copy_for: u64,
    /// The most peers that count as few. A node with more peers does not sync with all of them upon each event, and at
    /// first reports a pull to only this many.
    pub few_peers: usize,
    /// Most parts of the purge summary in one message.
    pub purged_parts_max: usize,
    /// How hints are delivered.
    pub handoff: HandoffOptions,
}

impl<E: Env> Node<E> {
    /// Makes a node, and calls nothing of its environment. The caller then connects to [`Node::peers`], and spawns
    /// [`run_timers`](crate::coordinator::run_timers) and the other background tasks.
    ///
    /// # Errors
    /// The layout has too few members for its replicas.
    pub fn new(env: E, disk: E::Disk, settings: Settings, boot: Boot<'_>) -> Result<Self, PlacementError> {
        let Settings { id, options, .. } = settings;
        let peers = Peers::default();
        peers.set(&boot.layout, &settings);
        boot.storage.follow(&boot.layout);
        let mut identity = boot.identity;
        identity.region(neighbours(&boot.layout, id));
        let note_bytes =
            if options.awkward.remember_little { 0 } else { NOTE_BYTES_MIN.max(settings.request_memory / 8) };
        let restarted_at = (boot.last.boot != BootId(0)).then_some(boot.began);
        let announcements = Announcements::new(boot.layout.epoch(), restarted_at, note_bytes);
        Ok(Self {
            env,
            disk,
            placement: Placement::new(boot.layout, boot.last.promise_floor(options), &settings)?,
            peers,
            identity: Identity::new(identity, boot.last.is_refused()),
            provisional_epochs: ProvisionalEpochs::new(boot.storage.incarnation),
            clock: ClusterClock::new(options),
            readiness: Readiness::new(restarted_at.is_some()).into(),
            trust: Trust::new(settings.trust_period, boot.users_age, boot.began),
            storage: boot.storage,
            loads: Arc::default(),
            disk_latency: DiskLatency::default(),
            deferred: Deferred::default(),
            relays: relay::Queue::default(),
            lags: Mutex::default(),
            logins: Logins::new(boot.secret).into(),
            epoch_floor: boot.epoch_floor,
            announcements,
            undecided: Undecided::default(),
            recent: Recent::default(),
            in_flight: InFlight::new(settings.requests_max),
            memory: Budget::new(settings.request_memory),
            meters: Mutex::default(),
            usage: Mutex::default(),
            client_load: ClientLoad::default(),
            gateway: Mutex::default(),
            shards: Shards::new(settings.shards),
            ballots: (boot.last.ballots(id, options), 0.into()),
            confirmed: SharedConfirmed::default(),
            transactions: Transactions::default(),
            snapshots: Snapshots::default(),
            sync_now: Signal::default(),
            wants_full_sync: AtomicBool::new(false),
            copier: Copier::default(),
            purged_marks: Mutex::default(),
            scrub: Scrub::default(),
            is_counted: AtomicBool::new(false),
            readdress_now: Signal::default(),
            rebalancer: Mutex::default(),
            drop_now: Signal::default(),
            settings,
        })
    }

    /// This node's id.
    pub fn me(&self) -> NodeId {
        self.settings.id
    }

    /// Planted bugs, and unusual but legal behaviour.
    pub fn options(&self) -> Options {
        self.settings.options
    }

    /// The monotonic clock.
    pub fn now(&self) -> Tick {
        self.env.now()
    }

    /// The versions of this node's binary and data directory.
    pub fn versions(&self) -> Versions {
        Versions { binary: self.settings.binary, directory: self.disk.directory_version() }
    }

    /// Keys for which the replica has accepted a Paxos state without knowing that it is chosen.
    pub fn undecided(&self) -> &Undecided {
        &self.undecided
    }

    /// Draws or follows ballots. `change` may be called again.
    pub(crate) fn with_ballots<T>(&self, change: impl Fn(&mut Ballots) -> T) -> T {
        update(&self.ballots.1, |counter| {
            let mut ballots = self.ballots.0.clone().above(Ballot { counter, ..Ballot::ZERO });
            (change(&mut ballots), ballots.last())
        })
    }

    /// Verified passwords, and failed logins.
    pub fn logins(&self) -> MutexGuard<'_, Logins> {
        lock(&self.logins)
    }

    /// Notes that a client has the answers to some operations, so that keys may forget them.
    pub fn confirm(&self, client: ClientId, confirmations: &[Confirmation]) {
        self.confirmed.hear(client, confirmations);
    }

    /// Notes that all keys of some transactions have the outcome.
    pub(crate) fn finished(&self, transactions: &[OpId]) {
        transactions.iter().for_each(|transaction| self.confirmed.finish(*transaction));
    }

    /// Reports the branches that a state machine has taken.
    pub(crate) fn observe_marks(&self, marks: Vec<Mark>) {
        marks.into_iter().for_each(|mark| self.env.observe(Event::Mark(mark)));
    }
}

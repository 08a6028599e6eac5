//! The options of a run: everything that the run's seed decides before the first event.
//!
//! **Promise.** [`Options::draw`] is a function of the seed and the [`Limits`] alone. Limits only ever take something
//! away, and the rest is drawn as it would have been without the limits. So a failing run can be made smaller and still
//! be named in one line.

mod keys;
mod variant;

use std::collections::BTreeSet;
use std::fmt;

use quorate_node::replica::records::CacheSizes;
use quorate_protocol::Defect;
use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::options::{Awkward, Options as CoreOptions};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{Level, ProtocolVersion};
use quorate_ring::Region;

pub use self::keys::Traffic;
pub(crate) use self::keys::{KeyOptions, LevelMix, MIXED_OPERATIONS, Workload};
use self::variant::Variant;
use crate::fault::FaultKind;
use crate::message::Key;
use crate::random::Random;

/// Longest sync of a slow disk, in microseconds.
const SLOW_SYNC_MICROS: u64 = 200_000;

/// How many of 1,000 runs in which keys move have a ring.
const RING_PERMILLE: u32 = 400;

/// Operations of a run unless limits say less.
pub const OPERATIONS: u32 = 300;

/// The upper limits of a run. `None`, or an empty set, takes nothing away.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Nodes; never fewer than a key has replicas.
    pub nodes: Option<u8>,
    /// The most operations during the chaos phase.
    pub operations: Option<u32>,
    /// The most keys in the run.
    pub keys: Option<u8>,
    /// The most clients in the run.
    pub clients: Option<u8>,
    /// Kinds of fault to leave out.
    pub without: BTreeSet<FaultKind>,
    /// A planted defect.
    pub defect: Option<Defect>,
    /// The kinds of key to use, instead of those that the seed draws.
    pub traffic: Option<Traffic>,
}

/// How the network treats messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NetworkOptions {
    pub(crate) delay_micros_min: u64,
    pub(crate) delay_micros_max: u64,
    pub(crate) loss_permille: u32,
    pub(crate) duplicate_permille: u32,
    /// Messages of 1000 that take up to `tail_micros`.
    pub(crate) tail_permille: u32,
    pub(crate) tail_micros: u64,
    /// Most bytes of a replica's request or answer. A longer one does not arrive.
    pub(crate) answer_bytes_max: usize,
}

/// How nodes are configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeOptions {
    pub(crate) sync_micros_max: u64,
    pub(crate) hedge_after_micros: u64,
    pub(crate) hint_after_micros: u64,
    pub(crate) hints_max: u64,
    pub(crate) hint_batch_max: usize,
    pub(crate) hint_age_ms_max: u64,
    pub(crate) siblings_max: usize,
    /// Reads of 1000 at levels that are not strict that repair everybody behind the answer.
    pub(crate) background_repair_permille: u32,
    /// The most keys for which a fallback remembers the dots that it has issued.
    pub(crate) fallback_keys_max: usize,
    /// Wait before a proposer sends a message again, in microseconds.
    pub(crate) resend_micros: u64,
    /// How long after its deadline a Paxos message is still accepted, in microseconds. This bounds how late a paused
    /// coordinator may be.
    pub(crate) late_micros: u64,
    /// The largest drift of a node's clock, in parts per million. With 0, all nodes have the same clock.
    pub(crate) drift_ppm_max: u64,
    /// Whether nodes run anti-entropy syncs all the time, and not only after all faults are healed.
    pub(crate) compares: bool,
    /// The window for large requests is so small that ordinary ones take turns.
    pub(crate) takes_turns: bool,
    /// Whether disks keep the Merkle journal. A disk with the journal has an index too.
    pub(crate) has_journal: bool,
    /// Disks have an index.
    pub(crate) has_index: bool,
    /// Disks keep the traces of blind writes.
    pub(crate) has_traces: bool,
    /// Nodes scrub and count prefixes while clients write, and the index of a part is at times incomplete.
    pub(crate) recounts: bool,
    /// The longest read of a record that is not in memory. With 0, all are in memory.
    pub(crate) read_micros_max: u64,
    /// Whether nodes act like the nodes of a large cluster with much data.
    pub(crate) is_large: bool,
    /// Nodes avoid stalled peers, and clients hedge.
    pub(crate) hedges: bool,
}

/// How clients behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientOptions {
    pub(crate) deadline_micros: u64,
    /// Silence after which a further coordinator is asked, in microseconds.
    pub(crate) silence_micros: u64,
    /// Operations of 1000 that follow the one before at once.
    pub(crate) burst_permille: u32,
    /// Operations of 1000 that go to a node that is no home of the key first.
    pub(crate) stranger_permille: u32,
    pub(crate) session_permille: u32,
    /// Every second client asks one node first, wherever the key lives.
    pub(crate) stay: bool,
    /// Linearizable operations of 1000 that do not go to the first home replica first.
    pub(crate) wander_permille: u32,
    /// How many of every 1000 linearizable operations join a round under way, in buckets that allow it.
    pub(crate) join_permille: u32,
    /// Linearizable changes of unknown outcome, of 1000, that are settled as never to be applied.
    pub(crate) settle_permille: u32,
}

/// How a cluster begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Beginning {
    /// The cluster was founded at the newest version.
    Newest,
    /// The cluster was founded at the oldest version, and some nodes still run that binary.
    Old,
    /// The cluster's founders start with empty data directories.
    Empty,
}

/// Everything that a seed decides before the first event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The seed from which the run is drawn.
    pub seed: u64,
    /// The limits that were applied to the run.
    pub limits: Limits,
    /// Whether keys get other replicas during the run.
    pub(crate) has_moves: bool,
    /// Whether keys move because an operator changes the members, and the nodes move the keys to where the ring says.
    /// Otherwise the run moves single keys to arbitrary nodes.
    pub(crate) has_ring: bool,
    /// The number of nodes.
    pub nodes: u8,
    /// The number of replicas of each key.
    pub(crate) replicas: u8,
    /// The kinds of key that the run has.
    pub(crate) traffic: Traffic,
    pub(crate) keys: Vec<KeyOptions>,
    pub(crate) clients: u8,
    /// The number of operations during the chaos phase.
    pub operations: u32,
    /// Length of the chaos, in microseconds.
    pub(crate) chaos_micros: u64,
    /// The kinds of fault that the run injects.
    pub faults: BTreeSet<FaultKind>,
    pub(crate) network: NetworkOptions,
    pub(crate) node: NodeOptions,
    pub(crate) client: ClientOptions,
    /// The options that every protocol core gets.
    pub core: CoreOptions,
    /// Whether the run leaves nothing to chance: every draw during the run takes the lowest number.
    pub(crate) is_scripted: bool,
    /// The lag in microseconds, if the nodes play the worst case. No seed draws one.
    pub(crate) worst_case_lag: Option<u64>,
    /// The cluster version of a script, if that is not the newest.
    pub(crate) version: Option<ProtocolVersion>,
}

impl Options {
    /// Draws the options of a run from `seed`, within `limits`.
    pub fn draw(seed: u64, limits: Limits) -> Self {
        let mut random = Random::of(seed, "cluster");
        let replicas = if random.chance(200) { 5 } else { 3 };
        let nodes = u8::try_from(random.between(u64::from(replicas), 7)).expect("at most 7");
        let nodes = nodes.min(limits.nodes.unwrap_or(7)).max(replicas);
        let clients = u8::try_from(random.between(3, 6)).expect("at most 6");
        let traffic = limits.traffic.unwrap_or_else(|| Traffic::draw(seed));
        let (nodes, replicas) = if traffic == Traffic::Clock { (3, 3) } else { (nodes, replicas) };
        let has_regions = traffic == Traffic::Regions;
        let (nodes, replicas) = if has_regions { (random.pick(&[6, 7, 8]), 3) } else { (nodes, replicas) };
        let heals = traffic == Traffic::Healing;
        let (nodes, replicas) = if heals { (limits.nodes.unwrap_or(12).clamp(5, 12), 3) } else { (nodes, replicas) };
        let variant = Variant::draw(seed, limits.traffic);
        let replicas = if let Variant::Copies(copies) = variant { copies } else { replicas };
        let traffic = traffic.of_keys(seed);
        let mut awkward = awkward(seed, traffic, &mut random);
        awkward.tiny_pages |= limits.traffic == Some(Traffic::Backup) && seed.is_multiple_of(3);
        let keys = variant.with_levels(keys::draw(seed, traffic, replicas), traffic.has_moves(seed));
        let keys_max = usize::from(limits.keys.unwrap_or(u8::MAX)).max(1);
        let mut faults = faults(seed, replicas, &limits.without);
        let has_moves = traffic.has_moves(seed);
        let has_ring = has_regions
            || heals
            || traffic.has_upgrade(seed)
            || traffic == Traffic::Recovery
            || (has_moves && Random::of(seed, "has ring").chance(RING_PERMILLE));
        // Each key has its own partition, and the number of partitions in a ring is a power of two.
        let keys_max = if has_ring { 1 << keys_max.min(keys.len()).ilog2() } else { keys_max };
        if has_moves {
            // There are layouts of which nodes have truly not heard.
            faults.remove(&FaultKind::EpochLag);
        }
        if replicas < 3 || traffic.has_upgrade(seed) || matches!(traffic, Traffic::Recovery | Traffic::Clock) {
            // Upgrades and recoveries lose disks by plans of their own. A run about clocks needs all three of its
            // nodes.
            faults.retain(|kind| !matches!(kind, FaultKind::FlippedBits | FaultKind::DiskLoss | FaultKind::OldCopy));
        }
        if traffic == Traffic::Expiry || traffic.expires_collections(seed) {
            // Nobody can say when a value expires on a clock that jumps by seconds.
            faults.remove(&FaultKind::ClockJump);
        }
        if traffic == Traffic::Clock || traffic.expires_collections(seed) {
            // The workload `clock` sets its clocks wrong by itself.
            faults.remove(&FaultKind::Skew);
        }
        if heals {
            // The workload plans its own outages, so that its judge knows which members may be drained.
            faults.retain(|kind| matches!(kind, FaultKind::Loss | FaultKind::Duplicate | FaultKind::Skew));
        }
        if traffic.only_counts(seed) {
            let racing = [FaultKind::Crash, FaultKind::Loss, FaultKind::Delay, FaultKind::Reset];
            faults.extend(racing.into_iter().filter(|kind| !limits.without.contains(kind)));
        }
        let node = variant.with_disks(node(seed, traffic));
        let options = Self {
            seed,
            nodes,
            replicas,
            traffic,
            has_moves,
            has_ring,
            operations: traffic.operations(seed, keys.len()).min(limits.operations.unwrap_or(u32::MAX)),
            keys: keys.into_iter().take(keys_max).collect(),
            clients: clients.min(limits.clients.unwrap_or(u8::MAX)).max(1),
            chaos_micros: traffic.chaos_micros(),
            network: network(seed, &faults),
            node,
            client: ClientOptions { stay: variant == Variant::Edges, ..client(seed, traffic, &node) },
            core: CoreOptions { defect: limits.defect, awkward, ..CoreOptions::default() },
            is_scripted: false,
            worst_case_lag: None,
            version: None,
            faults,
            limits,
        };
        if options.judges_availability() { options.otherwise_healthy() } else { options }
    }

    /// Takes away everything that may fail a request, except the faults of the workload `availability`.
    fn otherwise_healthy(mut self) -> Self {
        (self.nodes, self.replicas, self.has_moves, self.has_ring) = (5, 3, false, false);
        (self.faults, self.chaos_micros) = (BTreeSet::new(), crate::world::availability::CHAOS_MICROS);
        self.network =
            NetworkOptions { delay_micros_min: 200, delay_micros_max: 1_000, ..network(self.seed, &self.faults) };
        self.node = NodeOptions {
            sync_micros_max: 2_000,
            read_micros_max: 0,
            hedge_after_micros: 30_000,
            hedges: true,
            ..self.node
        };
        self.client.deadline_micros = quorate_protocol::client::deadlines::DEFAULT_MICROS;
        // Half of the requests go to a node that must forward them, as those of gateways do.
        (self.client.stranger_permille, self.client.burst_permille, self.operations) = (500, 0, OPERATIONS);
        self.core.awkward = Awkward::default();
        for KeyOptions { workload, levels: LevelMix { reads, writes }, .. } in &mut self.keys {
            // A counter needs reads and writes that overlap.
            let is_replaced = |level: &&mut Level| match level {
                Level::All | Level::Counts { .. } => true,
                Level::Any | Level::One => *workload == Workload::Counter,
                _ => false,
            };
            reads.iter_mut().chain(writes).filter(is_replaced).for_each(|level| *level = Level::Quorum);
        }
        self
    }

    /// Whether a request that fails beside a healthy majority is a violation.
    pub(crate) fn judges_availability(&self) -> bool {
        self.limits.traffic == Some(Traffic::Availability)
    }

    /// Whether the first teller makes backups.
    pub(crate) fn has_backups(&self) -> bool {
        self.limits.traffic == Some(Traffic::Backup)
    }

    /// Whether writes come with fencing tokens.
    pub(crate) fn has_fences(&self) -> bool {
        self.limits.traffic == Some(Traffic::Lock)
    }

    /// Whether nodes die, and the cluster must replace them.
    pub(crate) fn heals(&self) -> bool {
        self.limits.traffic == Some(Traffic::Healing)
    }

    /// Whether nodes and clients have regions.
    pub(crate) fn has_regions(&self) -> bool {
        self.limits.traffic == Some(Traffic::Regions)
    }

    /// Where the node or the client with this number is, in a run with regions. A run has two or three.
    pub(crate) fn region(&self, number: u64) -> Region {
        let index = usize::try_from(number % (2 + self.seed % 2)).expect("below 3");
        ["ap", "eu", "us"][index].parse().expect("a name")
    }

    /// Returns the extra delay of a message between two regions. The delay is capped so that a transaction fits into a
    /// deadline.
    pub(crate) fn far_micros(&self) -> u64 {
        self.random_of("distance", 0).pick(&[0, 5_000, 20_000, 60_000]).min(self.client.deadline_micros / 60)
    }

    /// Makes the nodes play the worst case. As on real nodes, syncs then run all the time: they alone bring a chosen
    /// state to a proposer that has refused its own proposal.
    pub fn play_worst_case(&mut self, lag_micros: u64) {
        (self.worst_case_lag, self.node.compares) = (Some(lag_micros), true);
    }

    /// Returns the deadline of a client's operations. The run's own clients judge liveness, so their deadline is never
    /// shorter than the longest way of a write in a healthy cluster.
    pub(crate) fn deadline_micros_of(&self, client: u8) -> u64 {
        // To a node that has left, to a stranger, to a replica, its announcement, a relay and its region, and back.
        const HOPS_MAX: u64 = 12;
        let longest_way = HOPS_MAX * (self.network.delay_micros_max + self.far_micros());
        self.client.deadline_micros.max(if client > self.clients { longest_way } else { 0 })
    }

    /// How the cluster of the run begins.
    pub(crate) fn beginning(&self) -> Beginning {
        if self.traffic != Traffic::Upgrade {
            return if self.traffic.has_upgrade(self.seed) { Beginning::Old } else { Beginning::Newest };
        }
        self.random_of("beginning", 0).pick(&[Beginning::Old, Beginning::Old, Beginning::Newest, Beginning::Empty])
    }

    /// Whether a fault may restart a node. The node then goes by its own clock until it has heard two peers.
    pub(crate) fn has_restarts(&self) -> bool {
        let restarting =
            [FaultKind::Crash, FaultKind::Blackout, FaultKind::LoneRestart, FaultKind::Restart, FaultKind::DiskFull];
        restarting.iter().any(|kind| self.faults.contains(kind))
    }

    /// Returns the memory that a node has for its caches.
    pub(crate) fn cache(&self) -> CacheSizes {
        let has_pages = self.core.awkward.tiny_pages;
        CacheSizes {
            decoded: if has_pages { self.random_of("cache", 0).pick(&[0, 32 << 10, 4 << 20]) } else { 0 },
            encoded: self.random_of("encoded records", 0).pick(&[0, 0, 1 << 10, 1 << 20]),
        }
    }

    /// Whether clients let values expire.
    pub(crate) fn has_expiry(&self) -> bool {
        self.traffic == Traffic::Expiry || (self.traffic == Traffic::Clock && !self.has_restarts())
    }

    /// The randomness of one of several that share a purpose.
    pub(crate) fn random_of(&self, purpose: &str, number: u64) -> Random {
        if self.is_scripted { Random::lowest() } else { Random::numbered(self.seed, purpose, number) }
    }

    /// Returns the write mode of a key's bucket.
    pub(crate) fn write_mode(&self, key: Key) -> WriteMode {
        self.keys.get(usize::from(key.0)).map_or(WriteMode::LinOnly, |key| key.write_mode)
    }

    /// Returns whether the bucket of a key syncs a write below `quorum` before acknowledging the write.
    pub(crate) fn syncs_weak(&self, key: Key) -> bool {
        self.keys.get(usize::from(key.0)).is_none_or(|key| key.syncs_weak)
    }

    /// Whether a key is changed by consensus.
    pub(crate) fn is_linearizable(&self, key: Key) -> bool {
        self.keys.get(usize::from(key.0)).is_none_or(|key| key.workload.is_linearizable())
    }
}

fn awkward(seed: u64, traffic: Traffic, random: &mut Random) -> Awkward {
    let [spread_minimal, ask_all_at_once, repair_all_first] =
        [random.chance(150), random.chance(300), random.chance(150)];
    Awkward {
        spread_minimal,
        ask_all_at_once,
        repair_all_first,
        remember_little: Random::of(seed, "memory of keys").chance(250),
        tiny_pages: traffic.has_long_collections(seed) && Random::of(seed, "tiny pages").chance(900),
        never_offers: Random::of(seed, "offers").chance(300),
        short_chunks: traffic == Traffic::Log,
        long_transactions: traffic == Traffic::Transactions && Random::of(seed, "long transactions").chance(250),
    }
}

fn faults(seed: u64, replicas: u8, without: &BTreeSet<FaultKind>) -> BTreeSet<FaultKind> {
    let mut random = Random::of(seed, "fault kinds");
    // One run in sixteen has no faults: a property that holds only under faults does not hold.
    let share = if random.below(16) == 0 { 0 } else { random.pick(&[150, 300, 500]) };
    let mut kinds: BTreeSet<FaultKind> = FaultKind::ALL.iter().copied().filter(|_| random.chance(share)).collect();
    // A majority of three homes survives one lost disk, one of five two.
    let lost = [FaultKind::FlippedBits, FaultKind::DiskLoss, FaultKind::OldCopy]
        .into_iter()
        .filter(|kind| kinds.contains(kind));
    for too_many in lost.skip(usize::from(replicas / 2).max(1)).collect::<Vec<_>>() {
        kinds.remove(&too_many);
    }
    kinds.retain(|kind| !without.contains(kind));
    kinds
}

fn network(seed: u64, faults: &BTreeSet<FaultKind>) -> NetworkOptions {
    let mut random = Random::of(seed, "network options");
    let delay_micros_min = random.between(50, 1_000);
    let spread = random.pick(&[500, 3_000, 30_000]);
    let (loss, duplicate, tail) = (random.between(5, 120), random.between(5, 150), random.between(5, 100));
    let tail_micros = random.pick(&[100_000, 1_000_000, 5_000_000]);
    let permille =
        |kind, drawn: u64| if faults.contains(&kind) { u32::try_from(drawn).expect("below 1000") } else { 0 };
    NetworkOptions {
        delay_micros_min,
        delay_micros_max: delay_micros_min + spread,
        loss_permille: permille(FaultKind::Loss, loss),
        duplicate_permille: permille(FaultKind::Duplicate, duplicate),
        tail_permille: permille(FaultKind::Delay, tail),
        tail_micros,
        answer_bytes_max: ANSWER_BYTES_MAX,
    }
}

/// Two clocks that are both as wrong as this differ by less than [`quorate_protocol::membership::remote_clock`] allows.
const DRIFT_PPM_MAX: u64 = 4_900;

fn node(seed: u64, traffic: Traffic) -> NodeOptions {
    let mut random = Random::of(seed, "node options");
    let sync_micros_max = random.pick(&[500, 5_000, 50_000, SLOW_SYNC_MICROS]);
    NodeOptions {
        sync_micros_max,
        hedge_after_micros: random.pick(&[500, 2_000, 20_000, 200_000]),
        hint_after_micros: random.pick(&[50_000, 300_000, 1_000_000]),
        hints_max: if traffic == Traffic::Repair || (traffic.has_feed() && seed.is_multiple_of(2)) {
            0
        } else {
            random.pick(&[4, 10_000, 10_000])
        },
        hint_batch_max: random.pick(&[1, 4, 64]),
        hint_age_ms_max: random.pick(&[1_000, 3_600_000, 3_600_000]),
        siblings_max: random.pick(&[3, 8, 16]),
        background_repair_permille: random.pick(&[0, 100, 1_000]),
        fallback_keys_max: random.pick(&[0, 1, 100]),
        // Far sooner than a disk can answer, a run is about nothing else.
        resend_micros: random.pick(&[5_000, 50_000, 300_000]).max(sync_micros_max / 4),
        late_micros: random.pick(&[0, 20_000_000]),
        drift_ppm_max: Random::of(seed, "drift").pick(&[20, 1_000, DRIFT_PPM_MAX]),
        compares: matches!(traffic, Traffic::Repair | Traffic::Expiry | Traffic::Clock)
            || traffic.has_moves(seed)
            || Random::of(seed, "comparison").chance(500),
        takes_turns: Random::of(seed, "turns").chance(50),
        has_journal: Random::of(seed, "index").chance(500),
        hedges: Random::of(seed, "hedges").chance(400),
        is_large: Random::of(seed, "large").chance(400),
        has_index: Random::of(seed, "index").chance(750) || traffic.has_feed(),
        has_traces: false,
        recounts: Random::of(seed, "recounts").chance(150),
        read_micros_max: [500, 5_000, 50_000].get(Random::of(seed, "slow reads").index(12)).copied().unwrap_or(0),
    }
}

fn client(seed: u64, traffic: Traffic, node: &NodeOptions) -> ClientOptions {
    let mut random = Random::of(seed, "client options");
    let deadline_micros = random.pick(&[300_000, 2_000_000, 2_000_000]);
    // A write takes up to two syncs, a strict read may repair before; a round of consensus takes two, and may follow
    // upon another.
    let syncs = if traffic == Traffic::Eventual { 5 } else { 8 };
    let silence_micros = random.pick(&[60_000, 700_000]);
    // Asking further coordinators before a round can end makes the coordinators compete.
    let is_patient = traffic != Traffic::Eventual && !Random::of(seed, "impatience").chance(150);
    ClientOptions {
        deadline_micros: deadline_micros.max(node.sync_micros_max * syncs),
        silence_micros: if is_patient { silence_micros.max(node.sync_micros_max * 3) } else { silence_micros },
        // Without bursts the operations last until a recovery is over, or clients have asked for the time again.
        burst_permille: random.pick(if matches!(traffic, Traffic::Recovery | Traffic::Clock) {
            &[0, 0, 300]
        } else {
            &[300, 600, 900]
        }),
        session_permille: random.pick(&[0, 500, 1_000]),
        stranger_permille: random.pick(&[50, 150, 500]),
        stay: false,
        wander_permille: random.pick(&[50, 300, 1_000]),
        settle_permille: random.pick(&[0, 300]),
        join_permille: random.pick(&[0, 300, 1_000]),
    }
}

impl fmt::Display for Limits {
    /// Formats the limits as arguments of the command that repeats a run.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(defect) = self.defect {
            write!(f, " --bug {defect}")?;
        }
        if let Some(traffic) = self.traffic {
            write!(f, " --workload {traffic}")?;
        }
        for (name, limit) in [("nodes", self.nodes), ("keys", self.keys), ("clients", self.clients)] {
            if let Some(limit) = limit {
                write!(f, " --{name} {limit}")?;
            }
        }
        if let Some(operations) = self.operations {
            write!(f, " --operations {operations}")?;
        }
        if !self.without.is_empty() {
            write!(f, " --without {}", join(self.without.iter()))?;
        }
        Ok(())
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, nodes, replicas, clients, operations, network, node, client, .. } = self;
        writeln!(
            f,
            "seed {seed}: {nodes} nodes, {replicas} replicas, {clients} clients, {operations} operations, {} traffic",
            self.traffic
        )?;
        for (number, key) in self.keys.iter().enumerate() {
            let LevelMix { reads, writes } = &key.levels;
            let (workload, mode) = (key.workload, key.write_mode);
            let levels = format!("read at {}, written at {}", join(reads.iter()), join(writes.iter()));
            let syncs = if key.syncs_weak { "" } else { ", weak writes acknowledged unsynced" };
            writeln!(f, "  key k{number}: {workload:?} in a bucket {mode:?}, {levels}{syncs}")?;
        }
        if self.has_ring {
            writeln!(f, "  an operator changes the members")?;
        }
        let faults = if self.faults.is_empty() { "none".to_owned() } else { join(self.faults.iter()) };
        writeln!(f, "  faults: {faults}")?;
        writeln!(f, "  {network:?}")?;
        writeln!(f, "  {node:?}")?;
        writeln!(f, "  {client:?}")?;
        let defect = self.core.defect.map_or_else(|| "none".to_owned(), |defect| defect.to_string());
        writeln!(f, "  {:?}, defect: {defect}", self.core.awkward)
    }
}

fn join<T: fmt::Display>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_draws_the_same_run() {
        assert_eq!(Options::draw(42, Limits::default()), Options::draw(42, Limits::default()));
        assert_ne!(Options::draw(42, Limits::default()).to_string(), Options::draw(43, Limits::default()).to_string());
    }

    #[test]
    fn limits_take_away_and_change_nothing_else() {
        let whole = Options::draw(7, Limits::default());
        let limits = Limits {
            operations: Some(10),
            without: whole.faults.iter().copied().take(1).collect(),
            ..Limits::default()
        };
        let less = Options::draw(7, limits.clone());
        assert_eq!(less.operations, 10);
        assert_eq!(less.faults, whole.faults.iter().copied().skip(1).collect());
        assert_eq!((&less.keys, less.nodes, less.node), (&whole.keys, whole.nodes, whole.node));
    }
}

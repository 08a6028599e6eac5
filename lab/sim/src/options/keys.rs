//! The workloads of a run's keys: who writes each key, how, and at which levels.

use std::fmt;

use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{Defect, Level};
use serde::Serialize;

use crate::random::Random;

/// Which kinds of key a run has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Traffic {
    /// Keys without linearizable operations.
    Eventual,
    /// Registers with linearizable operations only.
    Linearizable,
    /// Keys with both eventual and linearizable operations. Each key has few operations, so that a search can check
    /// them.
    Mixed,
    /// Counters, which reveal an operation that was applied twice.
    Once,
    /// Keys of every kind, and no node keeps a hint: a replica gets the writes that it has missed by anti-entropy sync,
    /// or not at all.
    Repair,
    /// Keys of every kind, whose replicas change while clients use them.
    Membership,
    /// As `Membership`, and a client scans the keys all the time.
    Scan,
    /// Keys of every kind, most of whose values expire, on nodes whose clocks differ a little.
    Expiry,
    /// Keys with linearizable operations, which carry versions of the first key as fencing tokens; the keys' replicas
    /// change. In some runs transactions carry those tokens.
    Lock,
    /// Keys of every kind whose replicas change, while a client watches all keys, or one.
    Watch,
    /// Keys that are read and changed together, and by themselves.
    Transactions,
    /// A log with its chunks, and a consumer.
    Log,
    /// Hashes, sets, sorted sets, lists and counters, changed at all levels.
    Types,
    /// As `Eventual`, but each write is part of a batch, so its failure arrives within a successful answer.
    Batch,
    /// As `Membership`, while nodes of two releases restart, the upgrade is finalised, and nodes with empty data
    /// directories found, join and are rebuilt.
    Upgrade,
    /// As `Membership`, until several nodes are lost for good and the operator runs `quorate node recover`.
    Recovery,
    /// Keys of every kind on three nodes. One node and all clients have wrong clocks; clients use the cluster time.
    Clock,
    /// Transactions or a log, while a client makes backups.
    Backup,
    /// Keys of every kind or transactions, with copies by region. Clients use local levels, and regions change.
    Regions,
    /// Writes of every kind, moves and clears, while a consumer keeps a copy by the change feed.
    Feed,
    /// As `Feed`, and clients read at `within:T`.
    Staleness,
    /// Keys of every kind on twelve nodes, which die one after the other until four are left. No operator replaces
    /// them.
    Healing,
    /// Keys of every kind or transactions, beside one node that is dead, paused, slow or half connected. No request may
    /// fail.
    Availability,
}

impl Traffic {
    /// All kinds of traffic.
    pub const ALL: &[Self] = &[
        Self::Eventual,
        Self::Linearizable,
        Self::Mixed,
        Self::Once,
        Self::Repair,
        Self::Membership,
        Self::Scan,
        Self::Expiry,
        Self::Lock,
        Self::Watch,
        Self::Transactions,
        Self::Log,
        Self::Types,
        Self::Batch,
        Self::Upgrade,
        Self::Recovery,
        Self::Clock,
        Self::Backup,
        Self::Regions,
        Self::Feed,
        Self::Staleness,
        Self::Healing,
        Self::Availability,
    ];

    /// Draws the traffic of a run. The kinds from `Repair` on are never drawn, and have to be asked for.
    pub(super) fn draw(seed: u64) -> Self {
        Random::of(seed, "traffic").pick(&[Self::Eventual, Self::Eventual, Self::Linearizable, Self::Mixed, Self::Once])
    }

    /// The traffic whose keys a run has. Only clients or the operator tell the two apart.
    pub(super) fn of_keys(self, seed: u64) -> Self {
        match self {
            Self::Batch => Self::Eventual,
            Self::Healing => Self::Membership,
            Self::Availability => {
                Random::of(seed, "available kinds").pick(&[Self::Eventual, Self::Linearizable, Self::Transactions])
            }
            Self::Backup if Random::of(seed, "backups").chance(300) => Self::Log,
            Self::Backup => Self::Transactions,
            Self::Lock if Random::of(seed, "fenced transactions").chance(400) => Self::Transactions,
            Self::Regions if Self::Transactions.has_moves(seed) && seed.is_multiple_of(3) => Self::Transactions,
            Self::Regions if Random::of(seed, "all kinds").chance(400) => Self::Membership,
            other => other,
        }
    }

    /// Returns whether keys move in the run of a seed. Keys move in some runs of every kind but `Clock`.
    pub(crate) fn has_moves(self, seed: u64) -> bool {
        if self == Self::Clock {
            return false;
        }
        matches!(
            self,
            Self::Membership | Self::Scan | Self::Lock | Self::Watch | Self::Upgrade | Self::Recovery | Self::Regions
        ) || self.has_feed()
            || Random::of(seed, "has moves").chance(if self.has_tellers() { 300 } else { MOVES_PERMILLE })
    }

    /// Whether a run has only counters, changed at `one`, while nodes crash and messages are late: resets race there.
    pub(crate) fn only_counts(self, seed: u64) -> bool {
        self == Self::Types && Random::of(seed, "only counts").chance(300)
    }

    /// Whether collections have many entries, expire, and are trimmed and queried.
    pub(crate) fn has_long_collections(self, seed: u64) -> bool {
        self == Self::Types && !self.only_counts(seed) && Random::of(seed, "long collections").chance(850)
    }

    /// Returns whether the run's collections expire. If they do, all clocks are right.
    pub(crate) fn expires_collections(self, seed: u64) -> bool {
        self.has_long_collections(seed) && Random::of(seed, "collections expire").chance(300)
    }

    /// Whether the operator upgrades the cluster.
    pub(crate) fn has_upgrade(self, seed: u64) -> bool {
        let has_old_records = || self.has_long_collections(seed) && Random::of(seed, "old records").chance(350);
        self == Self::Upgrade || (has_old_records() && self.has_moves(seed))
    }

    /// Whether [tellers](crate::teller) do the work, in place of the usual clients.
    pub(crate) fn has_tellers(self) -> bool {
        matches!(self, Self::Transactions | Self::Log | Self::Types)
    }

    /// Returns whether the bucket has a change feed. A run with a feed has its own kind of clients.
    pub(crate) fn has_feed(self) -> bool {
        matches!(self, Self::Feed | Self::Staleness)
    }

    /// Under which traffic a planted bug shows; `None` if none is better than all in turn.
    pub fn showing(bug: Defect) -> Option<Self> {
        if matches!(bug, Defect::PagesUnitedTooFar | Defect::DisagreementNotRead) {
            return Some(Self::Scan);
        }
        if (Defect::LeftoverTakenForChosen..=Defect::NewerLayoutIgnored).contains(&bug)
            || matches!(bug, Defect::NodeTwiceOnPreferenceList | Defect::StaleRecordCached)
        {
            return Some(Self::Membership);
        }
        if matches!(
            bug,
            Defect::ExpiredRevived | Defect::ExpiredKept | Defect::ExpiryNotAgreed | Defect::RenewalStampedAnew
        ) {
            return Some(Self::Expiry);
        }
        if (Defect::OneViewDrains..=Defect::ReturnUndoesDrain).contains(&bug) {
            return Some(Self::Healing);
        }
        if bug == Defect::ImpairedNotAvoided {
            return Some(Self::Availability);
        }
        if matches!(bug, Defect::WriteMissesChosen | Defect::OfferIgnoresEventual) {
            return Some(Self::Mixed);
        }
        if bug == Defect::UnknownNotSettled {
            return Some(Self::Once);
        }
        if (Defect::FenceIgnored..=Defect::TransactionFenceForgotten).contains(&bug) {
            return Some(Self::Lock);
        }
        if (Defect::ChangeToldEarly..=Defect::NewReplicaNotAnnounced).contains(&bug) {
            return Some(Self::Watch);
        }
        if (Defect::ReadKeyNotHeld..=Defect::SnapshotReadOnce).contains(&bug) {
            return Some(Self::Transactions);
        }
        if (Defect::LogCutBeforeCopied..=Defect::OffsetNotCompared).contains(&bug) {
            return Some(Self::Log);
        }
        if (Defect::RemovalWithoutDot..=Defect::PagedCountsDropped).contains(&bug) {
            return Some(Self::Types);
        }
        if matches!(bug, Defect::BatchForgetsSending | Defect::BatchRenamesWrite) {
            return Some(Self::Batch);
        }
        if (Defect::FinalizedUnmarked..=Defect::ReadyBeforeUsed).contains(&bug) {
            return Some(Self::Upgrade);
        }
        if (Defect::BackupNotFrozen..=Defect::BackupIgnoresVotes).contains(&bug) {
            return Some(Self::Backup);
        }
        if (Defect::LocalIsCoordinators..=Defect::RelayAcksForRegion).contains(&bug) {
            return Some(Self::Regions);
        }
        if (Defect::LearntNotLogged..=Defect::TrimUnnoticed).contains(&bug) && bug != Defect::HeadAfterSync {
            return Some(Self::Feed);
        }
        if (Defect::LearntNotLogged..=Defect::UndecidedAnsweredAlone).contains(&bug) {
            return Some(Self::Staleness);
        }
        if (Defect::FormerReplicaNotTold..=Defect::EmptyReplicaServes).contains(&bug) {
            return Some(Self::Membership);
        }
        let is_of_consensus = (Defect::CleanJudgedByReplier..=Defect::PromiseNotSynced).contains(&bug);
        (!is_of_consensus).then_some(Self::Eventual)
    }

    /// Length of the chaos, in microseconds: about as long as the operations take.
    pub(super) fn chaos_micros(self) -> u64 {
        match self {
            Self::Eventual => 40_000_000,
            Self::Linearizable | Self::Once | Self::Upgrade | Self::Recovery | Self::Clock => 24_000_000,
            _ => 12_000_000,
        }
    }

    /// Returns the number of operations in a run with `keys` keys, unless the limits allow fewer.
    pub(super) fn operations(self, seed: u64, keys: usize) -> u32 {
        match self {
            Self::Eventual | Self::Linearizable | Self::Once | Self::Regions => super::OPERATIONS,
            Self::Transactions | Self::Log => 70,
            Self::Types if self.only_counts(seed) => super::OPERATIONS,
            Self::Types | Self::Recovery | Self::Feed | Self::Staleness => 120,
            _ => MIXED_OPERATIONS * u32::try_from(keys).expect("few keys"),
        }
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The number of operations on a key that takes both eventual and linearizable ones. Each operation makes the checker's
/// search longer.
pub(crate) const MIXED_OPERATIONS: u32 = 12;

/// Keys move in this many of 1,000 runs whose workload is not about rebalancing.
const MOVES_PERMILLE: u32 = 50;

/// How many of 1,000 keys lie in buckets that acknowledge weak writes before they are synced.
const UNSYNCED_PERMILLE: u32 = 200;

/// The operations that clients run on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// Reads, blind puts, puts with the context last read, deletes of either kind.
    Register,
    /// Reads, and puts and deletes with the context of a read just before.
    Resolved,
    /// Reads, and puts that keep every other version as a sibling.
    Siblings,
    /// A set of elements: read, merge the siblings, add one, write with the context.
    Set,
    /// A counter per client, read and written like the set.
    Counter,
    /// Linearizable reads, puts, deletes and compare-and-sets of every kind, and some weaker reads.
    Chain,
    /// As `Chain`, with eventual writes between the linearizable operations.
    Mixed,
    /// Linearizable increments, by function and by compare-and-set, and reads.
    Increment,
}

impl Workload {
    /// Returns whether the workload includes operations at `linearizable`.
    pub(crate) fn is_linearizable(self) -> bool {
        matches!(self, Self::Chain | Self::Mixed | Self::Increment)
    }
}

/// The levels at which a key is read and written below `linearizable`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LevelMix {
    pub(crate) reads: Vec<Level>,
    pub(crate) writes: Vec<Level>,
}

/// The options of one key of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyOptions {
    pub(crate) workload: Workload,
    pub(crate) levels: LevelMix,
    /// The write mode of the key's bucket.
    pub(crate) write_mode: WriteMode,
    /// Whether the key's bucket syncs a write below `quorum` before the write is acknowledged.
    pub(crate) syncs_weak: bool,
}

/// Draws the keys of a run.
pub(super) fn draw(seed: u64, traffic: Traffic, replicas: u8) -> Vec<KeyOptions> {
    let mut random = Random::of(seed, "keys");
    let counts: &[u64] = match traffic {
        Traffic::Eventual => &[1, 1, 2, 3, 5],
        Traffic::Linearizable | Traffic::Once => &[1, 1, 2, 3],
        Traffic::Transactions => &[2, 2, 3, 4, 4, 6],
        Traffic::Log => &[8, 8, 8, 16],
        Traffic::Recovery | Traffic::Regions => &[1, 2, 4, 8],
        Traffic::Types => &[1, 1, 2],
        Traffic::Feed | Traffic::Staleness => &[2],
        _ => &[4, 6, 8, 10],
    };
    let count = random.pick(counts);
    let mut syncs = Random::of(seed, "syncs");
    // Some runs have keys that can all be scanned at linearizable.
    let is_scanned_so = traffic == Traffic::Scan && Random::of(seed, "scans").chance(300);
    let kind = if is_scanned_so { Traffic::Mixed } else { traffic };
    (0..count)
        .map(|_| {
            let key = key(&mut random, kind, replicas, traffic.has_moves(seed));
            // A counter's increments that were acknowledged at overlapping levels must all be counted, so they must not
            // be lost.
            let may_lose = traffic == Traffic::Eventual && key.workload != Workload::Counter;
            KeyOptions { syncs_weak: !may_lose || !syncs.chance(UNSYNCED_PERMILLE), ..key }
        })
        .collect()
}

fn key(random: &mut Random, traffic: Traffic, replicas: u8, has_moves: bool) -> KeyOptions {
    const EVENTUAL: [Workload; 6] = [
        Workload::Register,
        Workload::Register,
        Workload::Resolved,
        Workload::Siblings,
        Workload::Set,
        Workload::Counter,
    ];
    let workload = match traffic {
        Traffic::Eventual | Traffic::Batch => random.pick(&EVENTUAL),
        Traffic::Linearizable | Traffic::Log | Traffic::Backup => Workload::Chain,
        Traffic::Transactions => random.pick(&[Workload::Chain, Workload::Increment, Workload::Mixed]),
        Traffic::Types | Traffic::Feed | Traffic::Staleness => Workload::Mixed,
        Traffic::Lock => random.pick(&[Workload::Chain, Workload::Chain, Workload::Mixed]),
        Traffic::Mixed => random.pick(&[Workload::Mixed, Workload::Mixed, Workload::Mixed, Workload::Chain]),
        Traffic::Once => random.pick(&[Workload::Increment, Workload::Increment, Workload::Chain]),
        Traffic::Scan | Traffic::Regions => random.pick(&[Workload::Register, Workload::Resolved, Workload::Siblings]),
        Traffic::Repair
        | Traffic::Membership
        | Traffic::Expiry
        | Traffic::Watch
        | Traffic::Upgrade
        | Traffic::Recovery
        | Traffic::Healing
        | Traffic::Availability
        | Traffic::Clock => random.pick(&[Workload::Register, Workload::Resolved, Workload::Mixed, Workload::Chain]),
    };
    let levels = match workload {
        // A write that fewer than a majority have acknowledged may be missed for a while after a move.
        Workload::Counter if has_moves => LevelMix { reads: vec![Level::Quorum], writes: vec![Level::Quorum] },
        _ if has_moves => beside(random),
        Workload::Counter => overlapping(random, replicas),
        Workload::Chain | Workload::Mixed | Workload::Increment => beside(random),
        Workload::Register | Workload::Resolved | Workload::Siblings | Workload::Set => levels(random, replicas),
    };
    let lin_only = matches!(workload, Workload::Chain | Workload::Increment) && random.chance(400);
    let write_mode = if lin_only { WriteMode::LinOnly } else { WriteMode::Mixed };
    KeyOptions { workload, levels, write_mode, syncs_weak: true }
}

/// Draws the eventual levels that a key uses beside `linearizable`.
fn beside(random: &mut Random) -> LevelMix {
    let of = |reads: &[Level], writes: &[Level]| LevelMix { reads: reads.to_vec(), writes: writes.to_vec() };
    match random.below(3) {
        0 => of(&[Level::Quorum], &[Level::Quorum]),
        1 => of(&[Level::One, Level::Quorum], &[Level::One, Level::Quorum]),
        _ => of(&[Level::One, Level::All], &[Level::Any, Level::Quorum]),
    }
}

/// Levels of which every read meets every write.
fn overlapping(random: &mut Random, replicas: u8) -> LevelMix {
    let of = |reads: &[Level], writes: &[Level]| LevelMix { reads: reads.to_vec(), writes: writes.to_vec() };
    match random.below(4) {
        0 => {
            let r = u8::try_from(random.between(1, u64::from(replicas))).expect("at most 5");
            let level = Level::Counts { r, w: replicas + 1 - r };
            of(&[level], &[level])
        }
        1 => of(&[Level::Quorum, Level::All], &[Level::Quorum]),
        _ => of(&[Level::Quorum], &[Level::Quorum]),
    }
}

fn levels(random: &mut Random, replicas: u8) -> LevelMix {
    let of = |reads: &[Level], writes: &[Level]| LevelMix { reads: reads.to_vec(), writes: writes.to_vec() };
    match random.below(8) {
        0 => of(&[Level::One], &[Level::One]),
        1 => of(&[Level::One], &[Level::Any, Level::One]),
        2 => of(&[Level::One, Level::Quorum], &[Level::Any, Level::Quorum]),
        3 => of(&[Level::One, Level::Quorum, Level::All], &[Level::Any, Level::One, Level::Quorum, Level::All]),
        4 if replicas > 1 => {
            of(&[Level::Counts { r: 1, w: 1 }, Level::Counts { r: 2, w: 1 }], &[Level::Counts { r: 1, w: 2 }])
        }
        _ => overlapping(random, replicas),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_without_eventual_writes_lie_in_buckets_that_refuse_them() {
        let keys = |traffic| (0..200).flat_map(move |seed| draw(seed, traffic, 3));
        for traffic in Traffic::ALL {
            let modes = keys(*traffic).filter(|key| key.write_mode == WriteMode::LinOnly);
            assert!(modes.clone().all(|key| matches!(key.workload, Workload::Chain | Workload::Increment)));
            let is_eventual = matches!(traffic, Traffic::Eventual | Traffic::Batch | Traffic::Types | Traffic::Regions);
            assert_eq!(modes.count() > 0, !is_eventual && !traffic.has_feed());
        }
    }
}

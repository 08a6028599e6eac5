//! The plan of a comparison: the workload, the faults, and the cluster to run on.

use std::sync::Arc;
use std::time::Duration;

use super::schedule::Planned;
use crate::cluster::ClusterSpec;
use crate::workload::{Distribution, KeyNumber, Mix, Operation, Workload, Writer};

/// With inserts, one blind write out of this many is an insert.
const INSERT_EVERY: u64 = 4;
/// The most inserts at one level. Long runs make inserts rarer.
const INSERTS_MAX: u64 = 20_000;

/// The plan of one comparison, which is the same for every level.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed of all random choices: operations, faults and predictions.
    pub seed: u64,
    /// The length of the window in which operations are due.
    pub window: Duration,
    /// The number of clients, each with one operation at a time. The clients are placed beside the nodes, in turn.
    pub clients: u16,
    /// Number of keys.
    pub keys: u64,
    /// The distribution that decides which keys are popular.
    pub distribution: Distribution,
    /// Reads, blind writes, and updates: a read, and a write that replaces what was read and nothing else. An update's
    /// write is a compare-and-set where writes are linearizable, elsewhere a put with the read's context.
    pub mix: Mix,
    /// Whether updates below `linearizable` put blindly, as programs do that know no contexts.
    pub blind_updates: bool,
    /// Operations that are due a second, of all clients together. An update is one.
    pub rate: f64,
    /// The total deadline of each operation.
    pub deadline: Duration,
    /// The faults, in order of their beginnings.
    pub schedule: Vec<Planned>,
    /// Whether some blind writes go to new keys that nobody overwrites. Other stores do not say what a write replaced,
    /// so on a shared key the next write hides a lost one.
    pub inserts: bool,
    /// Whether an operation is refused if its client cannot begin the operation within the deadline. Otherwise a store
    /// that hangs during a fault answers the backlog afterwards, and looks more available than a store that refuses at
    /// once.
    pub drops_late: bool,
    /// The prefix of all keys that are used in a store that already runs.
    pub prefix: String,
    /// Makes and mends the faults of another store that already runs.
    pub fault_command: Option<String>,
}

/// The cluster on which the levels are compared.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum WhichCluster {
    /// A new cluster of local processes for each level, whose nodes take faults.
    Own(Box<ClusterSpec>),
    /// A cluster that is already running, at these addresses. All levels use this cluster, each with its own keys.
    Running { seeds: String },
}

impl Plan {
    /// Returns a new key prefix for one level. An earlier comparison may have written the same values to the store.
    pub(super) fn unused_prefix(&self) -> String {
        format!("{}{:08x}:", self.prefix, rand::random::<u32>())
    }

    /// Returns the names of the shared keys, followed by the names of the keys for inserts.
    pub(super) fn key_names(&self, prefix: &str) -> Arc<[String]> {
        let width = self.keys.saturating_sub(1).to_string().len();
        let new = (0..self.inserts_max()).map(|key| format!("{prefix}new{key}"));
        (0..self.keys).map(|key| format!("{prefix}k{key:0width$}")).chain(new).collect()
    }

    /// The operations of one client, without end.
    pub(super) fn operations(&self, process: u16) -> impl Iterator<Item = (Operation, KeyNumber)> + use<> {
        let every = INSERT_EVERY.max((self.rate * self.window.as_secs_f64()) as u64 / INSERTS_MAX);
        let mut new = (self.keys + u64::from(process)..self.keys + self.inserts_max()).step_by(self.clients.into());
        let mut puts = 0_u64;
        self.workload().operations(Writer(process)).map(move |(operation, key)| {
            puts += u64::from(operation == Operation::Put);
            let is_insert = operation == Operation::Put && puts.is_multiple_of(every);
            (operation, if is_insert { new.next().map_or(key, KeyNumber) } else { key })
        })
    }

    fn inserts_max(&self) -> u64 {
        if self.inserts { INSERTS_MAX } else { 0 }
    }

    /// Returns the workload that the clients run.
    pub(super) fn workload(&self) -> Workload {
        let Self { seed, keys, distribution, mix, .. } = *self;
        Workload { seed, keys, distribution, mix, value_bytes: crate::workload::VALUE_BYTES_MIN }
    }
}

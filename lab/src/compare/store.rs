//! Other stores under the same load and faults: Valkey, Redis, etcd, and any store with an adapter.
//!
//! **Promise.** A store is held only to what its [`Mode`] promises; the rest is measured. No process that is started
//! here outlives this one. A store that already runs gets only keys under the plan's prefix, and faults only from its
//! owner's command.
//!
//! | idea | file |
//! |---|---|
//! | what people write after `--store` | `request.rs` |
//! | how each store is started and asked | `valkey.rs`, `etcd.rs`, `adapter.rs` |
//! | one client: failover, deadlines, outcomes | `session.rs` |
//! | its processes, and the network between them | `local.rs`, `group.rs`, `proxy.rs`, `owner.rs` |
//! | making faults, and proving that they took effect | `deployment.rs`, `canary.rs` |
//! | one mode from start to end | `run.rs` |
//!
//! **Deliberately missing.** TLS, Redis Cluster, wrong clocks, regions.

mod adapter;
mod canary;
mod deployment;
mod error;
mod etcd;
mod group;
mod local;
mod owner;
mod proxy;
mod request;
mod run;
mod session;
mod valkey;

use std::sync::Arc;
use std::time::Duration;

use quorate_checker::measure::LevelName;
use quorate_ring::NodeId;
use serde::Deserialize;

pub(super) use deployment::Deployment;
pub use error::{CallError, InvalidStore, StoreError};
pub use request::{Choice, StoreRequest};
pub use run::{SETTLED, run};

use super::FaultKind;
use adapter::Adapter;
use request::Kind;

/// Deadline of calls that are not measured.
const PATIENCE: Duration = Duration::from_secs(10);
/// The most nodes of one store. The cost of the canaries grows with the square of this number.
const NODES_MAX: usize = 9;
/// Longest reply that is read.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// The promise that a mode is checked against. Each promise includes the promises before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Promise {
    /// Reads return only values that were written, and none whose write was refused.
    WrittenValues,
    /// No acknowledged write is lost.
    Durable,
    /// Writes are linearizable. Reads may be stale.
    LinearizableWrites,
    /// Reads are linearizable too.
    Linearizable,
}

impl Promise {
    /// Returns the promise's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::WrittenValues => "written-values",
            Self::Durable => "durable",
            Self::LinearizableWrites => "linearizable-writes",
            Self::Linearizable => "linearizable",
        }
    }
}

/// One way to use another store. A mode is to that store what a level is to Quorate.
#[derive(Clone, Debug, Deserialize)]
pub struct Mode {
    /// The mode's name, as it stands after the colon of `--store`.
    pub name: String,
    /// The promise that the mode is checked against.
    pub promise: Promise,
}

/// A store whose binary was found, or whose nodes answered.
#[derive(Debug)]
pub struct Store {
    /// The store's name: `valkey`, `redis`, `etcd`, or the name that an adapter gives.
    pub name: String,
    /// The version that the store reports.
    pub version: Option<String>,
    /// The modes to compare, in order.
    pub modes: Vec<Mode>,
    /// The number of the store's nodes.
    pub nodes: usize,
    /// The addresses of the store's nodes, without logins, if the store already runs.
    pub running: Option<Vec<String>>,
    driver: Driver,
}

/// The state that the clients of one store share.
#[derive(Clone, Debug)]
enum Driver {
    Valkey(Arc<valkey::Topology>),
    Etcd(Arc<etcd::Members>),
    Adapter(Arc<Adapter>),
}

impl Store {
    /// Looks for a store, and writes nothing to it. A store that does not run yet will have `nodes` nodes.
    ///
    /// # Errors
    /// [`StoreError`] if the store's binary is missing, a node does not answer, or the store has no such mode.
    pub async fn find(request: &StoreRequest, nodes: usize) -> Result<Self, StoreError> {
        let mut store = match &request.kind {
            Kind::Valkey(endpoints) => valkey::find(&request.name, endpoints, nodes).await?,
            Kind::Etcd(endpoints) => etcd::find(endpoints, nodes).await?,
            Kind::Adapter(command) => adapter::find(command, nodes).await?,
        };
        if !(1..=NODES_MAX).contains(&store.nodes) {
            return Err(InvalidStore::Nodes { nodes: store.nodes }.into());
        }
        if !request.modes.is_empty() {
            store.modes = request.modes.iter().map(|name| store.mode(name)).collect::<Result<_, _>>()?;
        }
        Ok(store)
    }

    /// Refuses a kind of fault that cannot be injected into this store.
    pub fn permits(&self, kind: FaultKind, has_command: bool) -> Result<(), InvalidStore> {
        let store = self.name.clone();
        match (&self.running, kind) {
            (None, FaultKind::Skew | FaultKind::Cut) => Err(InvalidStore::Fault { store, kind }),
            (None, _) => Ok(()),
            (Some(_), FaultKind::Kill | FaultKind::Pause | FaultKind::Partition) if has_command => Ok(()),
            (Some(_), _) => Err(InvalidStore::NotOurs { store }),
        }
    }

    /// Returns the name of a mode in histories and their files. The name is no level of Quorate, so the checker derives
    /// no promise from it.
    pub fn level(&self, mode: &Mode) -> LevelName {
        let name = format!("{}-{}", self.name, mode.name);
        LevelName { read: name.clone(), write: name, session: false }
    }

    fn mode(&self, name: &str) -> Result<Mode, InvalidStore> {
        self.modes.iter().find(|mode| mode.name == name).cloned().ok_or_else(|| InvalidStore::Mode {
            mode: name.to_owned(),
            known: self.modes.iter().map(|mode| mode.name.clone()).collect(),
        })
    }
}

/// The node at a position in a list of all nodes.
fn node_at(position: usize) -> NodeId {
    NodeId(position as u64 + 1)
}

fn position(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("nodes are few")
}

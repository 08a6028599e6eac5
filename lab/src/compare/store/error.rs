//! Why another store could not be compared. No message holds a password.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use quorate_ring::NodeId;

use super::NODES_MAX;
use crate::compare::FaultKind;

/// The error for a store that cannot be compared as requested. Nothing was written.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum InvalidStore {
    #[error("there is no store {name:?}; write quorate, valkey, redis, etcd or adapter=COMMAND")]
    Name { name: String },
    #[error("an address follows the store's name, as in --store valkey=HOST:PORT")]
    Unnamed,
    #[error("quorate takes its levels from --levels, and its addresses from --against")]
    Quorate,
    #[error("an adapter needs its command, as in --store 'adapter=python3 adapter.py'")]
    NoCommand,
    #[error("{address:?} is no address; write HOST:PORT or {scheme}://USER:PASSWORD@HOST:PORT")]
    Address { address: String, scheme: &'static str },
    #[error("TLS to other stores is not supported; use a plain port, a tunnel or an adapter")]
    Tls,
    #[error("it has no mode {mode:?} with these nodes; it has {}", known.join(", "))]
    Mode { mode: String, known: Vec<String> },
    #[error("it can have 1 to {NODES_MAX} nodes, not {nodes}")]
    Nodes { nodes: usize },
    #[error("{kind} cannot be done to {store}; ask for kill, pause, partition, one-way or slow")]
    Fault { store: String, kind: FaultKind },
    #[error(
        "{store} is already running, so it takes only kill, pause and partition, and only from a --fault-command; \
         give one, or leave out --faults"
    )]
    NotOurs { store: String },
    #[error("{primaries} of these servers are primaries; name one primary and its replicas, or their Sentinels")]
    Primaries { primaries: usize },
    #[error("the Sentinel watches [{}]; name one of them, as in HOST:PORT/NAME", known.join(", "))]
    Service { known: Vec<String> },
    #[error("{address} is in cluster mode, which needs an adapter")]
    Sharded { address: String },
}

/// A store could not be found, started or healed. The store's processes end when the store is dropped.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum StoreError {
    #[error(transparent)]
    Invalid(#[from] InvalidStore),
    #[error("{binary} is not on PATH; install it, or name a running store: --store {store}=HOST:PORT")]
    NoBinary { store: String, binary: String },
    #[error("cannot run {program}")]
    Spawn { program: String, source: io::Error },
    #[error("cannot set up its files, ports or processes")]
    Machine(#[from] io::Error),
    #[error("cannot use {address}")]
    Connect { address: String, source: CallError },
    #[error("cannot write {key}")]
    Write { key: String, source: CallError },
    #[error("cannot compare-and-set; --blind-updates does without")]
    Cas { source: CallError },
    #[error("the adapter gave no valid answer to {op:?}")]
    Adapter { op: &'static str, source: CallError },
    #[error("cannot go on with the adapter: {last}")]
    AdapterBroken { last: CallError },
    #[error("{node} ended by itself ({status}); its log ends:\n{log}")]
    Ended { node: NodeId, status: ExitStatus, log: String },
    #[error("its nodes did not agree within {within:?}: {last}")]
    Unsettled { within: Duration, last: CallError },
    #[error("the fault command failed at `{arguments}` ({status})")]
    Command { arguments: String, status: ExitStatus },
    #[error("the fault command did not finish `{arguments}` within {within:?}")]
    CommandHangs { arguments: String, within: Duration },
}

/// The error of one failed call.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum CallError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no answer in time")]
    Timeout,
    /// The store refused the call, which was not applied.
    #[error("it refused: {words}")]
    Refused { words: String },
    /// The store refused the login, so the call was not applied.
    #[error("it refused the login: {words}; write USER:PASSWORD@HOST:PORT, or set {variable}")]
    Login { words: String, variable: &'static str },
    /// The call failed, and may have been applied.
    #[error("it failed: {words}")]
    Failed { words: String },
    #[error("its answer is not {expected}")]
    Protocol { expected: &'static str },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{node} lags behind the others")]
    Behind { node: NodeId },
}

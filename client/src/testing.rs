//! A throwaway cluster for tests: real nodes on loopback, which a test can kill, pause and cut off.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::testing::Cluster;
//!
//! let cluster = Cluster::start().await?;
//! let kv = cluster.client().await?;
//! kv.put("cart:7", "milk").await?;
//! cluster.kill("n2").await?;
//! assert!(kv.get("cart:7").await?.single()?.is_some());
//! # Ok(())
//! # }
//! ```
//!
//! This module needs the feature `testing`, and the binary `quorate`: on `PATH`, or named by the variable `QUORATE`.
//!
//! **Promise.** The nodes end, and their data is removed, when the [`Cluster`] is dropped or the test's process dies.
//! No call blocks the runtime, so the other tasks of a test go on while a node restarts.

mod demo;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use parking_lot::Mutex;
use serde::Deserialize;

use self::demo::Demo;
use crate::{Bucket, Client, ClientBuilder, ConnectError};

/// A test cluster of nodes `n1`, `n2` and so on, with their data in a temporary directory. Tasks can share a cluster in
/// an `Arc`.
#[derive(Debug)]
pub struct Cluster {
    demo: Demo,
    binary: PathBuf,
    members: Arc<Mutex<Members>>,
}

/// Settings for a new [`Cluster`].
#[derive(Clone, Debug, Default)]
#[must_use = "no node runs before `start`"]
pub struct ClusterBuilder {
    binary: Option<PathBuf>,
    options: Vec<OsString>,
}

/// The ports of a node's gateways, on 127.0.0.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Ports {
    /// The port for HTTP and the console.
    pub http: u16,
    /// The port for Redis clients that names no level: `linearizable`, unless the bucket's level is below `quorum`.
    pub redis: u16,
    /// The port for Redis clients, at `one`.
    pub redis_one: u16,
    /// The port for Redis clients, at `linearizable`.
    pub redis_linearizable: u16,
}

/// The cluster did not start, or refused a command.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// The binary could not be run.
    #[error("cannot run {}: {source}; put `quorate` on PATH, or its path into QUORATE", binary.display())]
    NoBinary {
        /// The name or path of the binary.
        binary: PathBuf,
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// The nodes did not start, or have been stopped.
    #[error("the cluster has ended: {log}")]
    Ended {
        /// The error of `quorate demo`, and its output on stderr.
        log: String,
    },
    /// A command failed, as `kill n9` does. The cluster goes on.
    #[error("`{command}` failed: {answer}")]
    Refused {
        /// The command that was refused.
        command: String,
        /// The demo's answer, which says why the command failed.
        answer: String,
    },
}

/// The nodes, as the demo prints them at its start and whenever members change.
#[derive(Debug, Default)]
struct Members {
    seeds: String,
    ports: BTreeMap<String, Ports>,
}

impl ClusterBuilder {
    /// Adds options of `quorate demo`, as in `["--nodes", "5"]`.
    pub fn options(mut self, options: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.options.extend(options.into_iter().map(Into::into));
        self
    }

    /// Makes the nodes give the oldest answer that each level allows, so that a read that can be stale is stale. A
    /// write reaches the replicas that its level does not need after two seconds or more, or upon [`Cluster::sync`].
    pub fn worst_case(self) -> Self {
        self.options(["--worst-case"])
    }

    /// Sets the path of the `quorate` binary. The default is the value of the variable `QUORATE`, or else `quorate` on
    /// `PATH`.
    pub fn binary(mut self, path: impl Into<PathBuf>) -> Self {
        self.binary = Some(path.into());
        self
    }

    /// Starts the nodes, and waits until they reach each other.
    ///
    /// # Errors
    /// The binary is not there, or an option is wrong.
    pub async fn start(self) -> Result<Cluster, ClusterError> {
        let named = || env::var_os("QUORATE").filter(|name| !name.is_empty()).map(PathBuf::from);
        let binary = self.binary.or_else(named).unwrap_or_else(|| "quorate".into());
        let mut command = command(&binary);
        command.args(["demo", "--output", "json"]).args(self.options);
        let members = Arc::default();
        let demo = Demo::start(command, Arc::clone(&members)).await?;
        Ok(Cluster { demo, binary, members })
    }
}

impl Cluster {
    /// Starts three nodes.
    ///
    /// # Errors
    /// As [`ClusterBuilder::start`].
    pub async fn start() -> Result<Self, ClusterError> {
        Self::builder().start().await
    }

    /// A cluster with other settings, as in `Cluster::builder().options(["--nodes", "5"]).start()`.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::default()
    }

    /// The addresses of the nodes, separated by commas.
    #[must_use]
    pub fn seeds(&self) -> String {
        self.members.lock().seeds.clone()
    }

    /// The ports of a node's gateways. None if there is no such node.
    #[must_use]
    pub fn ports(&self, node: &str) -> Option<Ports> {
        self.members.lock().ports.get(node).copied()
    }

    /// A new client with the default settings.
    ///
    /// # Errors
    /// No node answers.
    pub async fn client(&self) -> Result<Client, ConnectError> {
        self.client_builder().connect().await
    }

    /// The default bucket of a new client that asks only this node, as a program beside that node would.
    ///
    /// # Errors
    /// There is no such node, or no node answers.
    pub async fn client_at(&self, node: &str) -> Result<Bucket, ClusterError> {
        let refused = |answer| ClusterError::Refused { command: format!("client_at {node}"), answer };
        let id = self.ports(node).and_then(|_| node.parse().ok()).ok_or_else(|| refused("no such node".into()))?;
        Ok(self.client().await.map_err(|error| refused(error.to_string()))?.default_bucket().via(id))
    }

    /// The settings of a new client, with the seeds of this cluster.
    #[must_use]
    pub fn client_builder(&self) -> ClientBuilder {
        Client::builder().seeds(&self.seeds())
    }

    /// Ends a node with SIGKILL. Fails as [`Cluster::prompt`] does, and so do the other faults.
    pub async fn kill(&self, node: &str) -> Result<(), ClusterError> {
        self.prompt(&format!("kill {node}")).await.map(drop)
    }

    /// Starts a node again on its existing data, and waits until the node is back.
    pub async fn restart(&self, node: &str) -> Result<(), ClusterError> {
        self.prompt(&format!("restart {node}")).await.map(drop)
    }

    /// Stops a node with SIGSTOP: the node keeps its connections, but answers nothing.
    pub async fn pause(&self, node: &str) -> Result<(), ClusterError> {
        self.prompt(&format!("pause {node}")).await.map(drop)
    }

    /// Lets a paused node go on.
    pub async fn resume(&self, node: &str) -> Result<(), ClusterError> {
        self.prompt(&format!("resume {node}")).await.map(drop)
    }

    /// Loses all messages between the sides, as in `partition(&["n1", "n2,n3"])`. Clients still reach every node.
    pub async fn partition(&self, sides: &[&str]) -> Result<(), ClusterError> {
        self.prompt(&format!("partition {}", sides.join("|"))).await.map(drop)
    }

    /// Delays a node's messages to other nodes.
    pub async fn slow(&self, node: &str, delay: Duration) -> Result<(), ClusterError> {
        self.prompt(&format!("slow {node} {}ms", delay.as_millis())).await.map(drop)
    }

    /// Applies the next write of a key with this prefix, and loses its answer: the write's outcome is unknown.
    pub async fn lose_answer(&self, prefix: &str) -> Result<(), ClusterError> {
        self.prompt(&format!("lose {}", quoted(prefix))).await.map(drop)
    }

    /// Holds back the next write of a key with this prefix, until [`Cluster::release`]. Later writes overtake it.
    pub async fn hold_write(&self, prefix: &str) -> Result<(), ClusterError> {
        self.prompt(&format!("hold {}", quoted(prefix))).await.map(drop)
    }

    /// Waits until a write is held, at most ten seconds.
    pub async fn wait_until_held(&self) -> Result<(), ClusterError> {
        self.prompt("held").await.map(drop)
    }

    /// Lets the held writes go on.
    pub async fn release(&self) -> Result<(), ClusterError> {
        self.prompt("release").await.map(drop)
    }

    /// Ends all partitions and delays, and releases the held writes.
    pub async fn heal(&self) -> Result<(), ClusterError> {
        self.prompt("heal").await.map(drop)
    }

    /// Brings every acknowledged write to all its replicas that run.
    pub async fn sync(&self) -> Result<(), ClusterError> {
        self.prompt("sync").await.map(drop)
    }

    /// Types any command of the demo's prompt, such as `skew n2 +3s`, and returns the answer. Commands run one after
    /// the other. A command whose call is cancelled still runs.
    ///
    /// # Errors
    /// The line is not exactly one command, that command failed, or the cluster has ended.
    pub async fn prompt(&self, line: &str) -> Result<String, ClusterError> {
        // The demo would not answer an empty command, and would answer several lines more than once.
        if line.contains('\n') || line.split('#').next().is_none_or(|command| command.trim().is_empty()) {
            return Err(ClusterError::Refused { command: line.to_owned(), answer: "pass exactly one command".into() });
        }
        self.demo.ask(line).await
    }

    /// Runs the command line against this cluster, as in `run(&["bucket", "list"])`, and returns its output.
    ///
    /// # Errors
    /// The command ends with another code than 0.
    pub async fn run(&self, words: &[&str]) -> Result<String, ClusterError> {
        let mut command = command(&self.binary);
        command.args(["--cluster", &self.seeds()]).args(words).stdin(Stdio::null());
        let ran = demo::on_thread(move || command.output()).await;
        let ran = ran.map_err(|source| ClusterError::NoBinary { binary: self.binary.clone(), source })?;
        let [stdout, stderr] = [ran.stdout, ran.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if ran.status.success() {
            return Ok(stdout);
        }
        Err(ClusterError::Refused { command: words.join(" "), answer: if stderr.is_empty() { stdout } else { stderr } })
    }

    /// Stops the nodes, and waits until they have ended and their data is removed. Dropping the cluster does not wait.
    pub async fn close(self) {
        self.demo.close().await;
    }
}

/// A text as one word of the demo's prompt.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\"'\"'"))
}

/// A command that does not get the address or the login of another cluster from the environment.
fn command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"QUORATE_")) {
        command.env_remove(name);
    }
    command
}

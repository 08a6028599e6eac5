//! One node of a local cluster: its name, its files, its process.

use std::path::{Path, PathBuf};

use quorate_ring::NodeId;
use quorate_rpc::admin::Faults;

use super::doors::Doors;
use super::error::ClusterError;
use super::process::{Files, Life, Process};

/// One node of the cluster.
#[derive(Debug)]
pub struct Node {
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) doors: Option<Doors>,
    pub(super) files: Files,
    pub(super) process: Option<Process>,
    /// The node's current faults: those that it was started with, or was told later.
    pub(super) told: Faults,
}

impl Node {
    /// A node without an address or a process, with its files in this directory.
    pub(super) fn new(id: NodeId, directory: PathBuf) -> Self {
        let files = Files::within(&directory);
        Self { id, address: String::new(), doors: None, files, process: None, told: Faults::default() }
    }

    /// Returns the node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the address on which the node listens, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the ports on which the node listens for Redis clients and HTTP, if it does.
    pub fn doors(&self) -> Option<Doors> {
        self.doors
    }

    /// Returns all addresses on which the node listens.
    pub(super) fn addresses(&self) -> impl Iterator<Item = String> {
        self.doors.into_iter().flat_map(Doors::addresses).chain([self.address.clone()])
    }

    /// Returns the state of the node's process. A process that ended by itself counts as running until
    /// [`Cluster::check`](super::Cluster::check) finds out.
    pub fn life(&self) -> Life {
        self.process.as_ref().map_or(Life::Dead, Process::life)
    }

    /// Returns the id of the node's process, if there is one.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Returns the node's data directory.
    pub fn data_dir(&self) -> &Path {
        &self.files.data
    }

    /// Returns the path of the file with the node's stderr, over all its starts.
    pub fn log(&self) -> &Path {
        &self.files.log
    }

    /// Returns the path of the node's configuration file.
    pub fn config(&self) -> &Path {
        &self.files.config
    }

    /// Returns the node's process, so that it can be signalled.
    pub(super) fn process(&mut self) -> Result<&mut Process, ClusterError> {
        let node = self.id;
        self.process.as_mut().ok_or(ClusterError::NotRunning { node })
    }

    /// Returns a function that turns an I/O error about the node's process into a `ClusterError`.
    pub(super) fn failed(&self) -> impl Fn(std::io::Error) -> ClusterError + use<> {
        let node = self.id;
        move |source| ClusterError::Process { node, source }
    }
}

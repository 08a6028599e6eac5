//! The processes of a store that is started here, with their ports, proxy and temporary directory.

use std::fs::{self, OpenOptions};
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;

use quorate_ring::NodeId;
use serde::Serialize;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::group::Group;
use super::proxy::Proxy;
use super::{PATIENCE, StoreError, node_at, position};
use crate::cluster::{Ports, Reservation};

/// Lines of a log that an error quotes.
const LOG_LINES_MAX: usize = 8;

/// The directory and the ports of one node. Adapters receive this structure as it is.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Place {
    pub(super) dir: PathBuf,
    /// The ports on which the node may listen. Clients use the first.
    pub(super) ports: [u16; 2],
    /// The proxy ports through which other nodes reach `ports`.
    pub(super) proxies: [u16; 2],
}

/// A program with its arguments, and the position of its node.
pub(super) type Launch = (usize, Vec<String>);

/// The local processes of a store. Dropping this value ends the processes, and then removes their files.
#[derive(Debug)]
pub(super) struct Local {
    /// The server of each node, in order; then other processes, which get no signals. `None` is dead.
    processes: Vec<(Launch, Option<Group>)>,
    pub(super) places: Vec<Place>,
    pub(super) proxy: Arc<Proxy>,
    _listeners: JoinSet<()>,
    _ports: Reservation,
    _dir: TempDir,
}

impl Local {
    /// Prepares a directory and ports for each of `nodes` nodes, and starts the proxy.
    pub(super) async fn prepare(nodes: usize) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("quorate-store-").tempdir()?;
        let mut reserved = Reservation::take(Ports::Free, u16::try_from(2 * nodes).expect("nodes are few"))?;
        let (proxy, mut listeners, mut places) = (Arc::new(Proxy::default()), JoinSet::new(), Vec::new());
        for (at, ports) in reserved.ports().as_chunks().0.iter().enumerate() {
            let mut place = Place { dir: dir.path().join(node_at(at).to_string()), ports: *ports, proxies: [0; 2] };
            fs::create_dir(&place.dir)?;
            for (port, proxied) in ports.iter().zip(&mut place.proxies) {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
                *proxied = listener.local_addr()?.port();
                listeners.spawn(Arc::clone(&proxy).serve(listener, node_at(at), *port));
            }
            places.push(place);
        }
        reserved.hand_over();
        Ok(Self { processes: Vec::new(), places, proxy, _listeners: listeners, _ports: reserved, _dir: dir })
    }

    pub(super) fn start(&mut self, launch: Launch) -> Result<(), StoreError> {
        let group = self.spawn(&launch)?;
        self.processes.push((launch, Some(group)));
        Ok(())
    }

    pub(super) fn kill(&mut self, node: NodeId) -> Result<(), StoreError> {
        self.check()?;
        self.processes[position(node)].1 = None;
        Ok(())
    }

    pub(super) fn pause(&self, node: NodeId) -> Result<(), StoreError> {
        Ok(self.processes[position(node)].1.iter().try_for_each(Group::pause)?)
    }

    /// Resumes a node's server, or starts the server again on its data.
    pub(super) fn revive(&mut self, node: NodeId) -> Result<(), StoreError> {
        match &self.processes[position(node)] {
            (_, Some(group)) => group.resume()?,
            (launch, None) => self.processes[position(node)].1 = Some(self.spawn(launch)?),
        }
        Ok(())
    }

    /// Fails if a process has ended by itself.
    pub(super) fn check(&mut self) -> Result<(), StoreError> {
        for ((at, _), group) in &mut self.processes {
            if let Some(group) = group
                && let Some(status) = group.child.try_wait()?
            {
                let log = String::from_utf8_lossy(&fs::read(self.places[*at].dir.join("log"))?).into_owned();
                let lines = Vec::from_iter(log.lines());
                let log = lines[lines.len().saturating_sub(LOG_LINES_MAX)..].join("\n");
                return Err(StoreError::Ended { node: node_at(*at), status, log });
            }
        }
        Ok(())
    }

    fn spawn(&self, (at, words): &Launch) -> Result<Group, StoreError> {
        let log = OpenOptions::new().create(true).append(true).open(self.places[*at].dir.join("log"))?;
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // `ETCD_` variables are meant for the user's own etcd, and may name that etcd's data.
        let is_setting = |name: &str| name.starts_with("ETCD_") && name != "ETCD_UNSUPPORTED_ARCH";
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(&name.to_string_lossy())) {
            command.env_remove(name);
        }
        // Take the lock first: the proxy must know the group before the group's first connection.
        let mut groups = self.proxy.groups.lock();
        let group = Group::spawn(&mut command)?;
        groups.insert(group.id(), node_at(*at));
        Ok(group)
    }
}

/// Asks a store's binary on PATH for its version.
pub(super) async fn version(store: &str, binary: &str) -> Result<Option<String>, StoreError> {
    let asking = tokio::process::Command::new(binary).arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(PATIENCE, asking).await.unwrap_or_else(|late| Err(late.into()));
    let output = output.map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => StoreError::NoBinary { store: store.to_owned(), binary: binary.to_owned() },
        _ => StoreError::Spawn { program: binary.to_owned(), source },
    })?;
    let is_number = |word: &&str| word.starts_with(|first: char| first.is_ascii_digit());
    Ok(String::from_utf8_lossy(&output.stdout).split([' ', '=', '\n']).find(is_number).map(str::to_owned))
}

//! A cluster of real node processes on this machine, and the faults that can be injected into it.
//!
//! **Promise.** A [`Cluster`] that exists was up: every node served and saw all others. However the cluster ends, by
//! [`Cluster::shutdown`], by drop, by a panic, or because this process is killed, no node process stays. A temporary
//! directory is removed with the cluster unless this process is killed.
//!
//! **Who takes part.** The nodes are processes of the `quorate` binary. Their status is read over the ordinary client
//! service, and faults are injected over the admin service; nothing is shared with the nodes but their configuration
//! files.
//!
//! **Rules**
//! - *Upon start*: take ports, write a configuration per node, start all, wait until each answers, set the cluster's
//!   latencies, wait until all see each other.
//! - *Upon a node that finds its port taken during the first start*: stop all, take other ports, start over, a few
//!   times at most. Another process may take a port between its release here and the moment the node listens.
//! - *Upon kill, pause, resume*: signal the process, return when the kernel has done it.
//! - *Upon a restart*: start the node on its own data and with its faults. Wait until it answers, and until it and all
//!   nodes that can reach it see each other.
//! - *Upon a start without waiting*: start the node in the same way, and return at once.
//! - *Upon a node that joins*: give it a directory, a port and a configuration of its own, and a member that lets it
//!   in.
//! - *Upon a node that has left*: stop it, and forget its faults. Its name is not used again.
//! - *Upon a fault*: change the [`FaultState`], and tell all running nodes. A paused node is told when it resumes, and
//!   a dead node when it is started.
//! - *Upon the end*: a temporary directory is left alone if a process that is not ours uses a node's data in it, such
//!   as a node that somebody has started again by hand.
//!
//! **Invariants**
//! - No process outlives the cluster, and only its own processes are signalled ([`process`](self)).
//! - Every wait polls until a deadline. If a node has exited by itself, the wait fails at once, with the end of that
//!   node's log.
//!
//! **Deliberately missing.** Nodes on other machines.

mod delay;
mod doors;
mod error;
mod faults;
mod feed;
mod home;
mod node;
mod ports;
mod process;
mod regions;
mod sides;
mod spec;
mod traps;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Client, ClientBuilder};
use quorate_ring::{NodeId, Region};
use quorate_rpc::admin::Faults;
use quorate_rpc::kv::Status;
pub(crate) use quorate_rpc::link;
use quorate_rpc::net::Tcp;

pub use doors::Doors;
pub use error::{ClusterError, LogTail};
pub use faults::{FaultState, InvalidFault, Pair, read_signed_ms, read_time};
pub use feed::until_local;
pub use home::{Stranger, kept};
pub use link::LinkError;
pub use node::Node;
pub use ports::Ports;
pub(crate) use ports::Reservation;
pub use process::Life;
pub use regions::{RegionError, RegionSpec};
pub use sides::Sides;
pub use spec::{BucketSpec, ClusterSpec, Dir, Facts};

use home::Home;
use process::{Launch, Process};

/// The most nodes of a local cluster. Each node is a process with its own store and threads.
const NODES_MAX: u16 = 32;
/// How often the start of a new cluster is tried if another process takes the cluster's ports.
const STARTS_MAX: usize = 4;
/// Longest that a graceful shutdown of the whole cluster may take before the nodes are killed.
const SHUTDOWN_MAX: Duration = Duration::from_secs(5);

/// How long a client in a region waits for a connection: three of the longest round trips.
pub(crate) const CONNECT_MAX: Duration = Duration::from_millis(1_500);

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    spec: ClusterSpec,
    facts: Facts,
    nodes: BTreeMap<NodeId, Node>,
    faults: FaultState,
    sides: Sides,
    ports: Reservation,
    door_ports: Reservation,
    /// The cluster's directory. It is dropped after the nodes, which write into it.
    home: Home,
}

impl Cluster {
    /// Starts all nodes, and returns when the nodes see each other.
    ///
    /// # Errors
    /// [`ClusterError`] when a node does not come up. No process remains then, nor a temporary directory.
    pub async fn start(spec: ClusterSpec) -> Result<Self, ClusterError> {
        if spec.nodes == 0 || spec.nodes > NODES_MAX {
            return Err(ClusterError::NodeCount { nodes: spec.nodes, nodes_max: NODES_MAX });
        }
        let replicas = spec.replicas();
        if replicas == 0 || u16::from(replicas) > spec.nodes {
            return Err(ClusterError::ReplicaCount { replicas, nodes: spec.nodes });
        }
        if !spec.latency.is_empty() && !spec.enable_faults {
            return Err(ClusterError::FaultsDisabled);
        }
        if let Some(node) =
            spec.latency.iter().flat_map(|(pair, _)| pair.nodes()).find(|node| !spec.node_ids().any(|id| id == *node))
        {
            return Err(ClusterError::UnknownNode { node, nodes: spec.node_ids().collect() });
        }
        spec.latency.iter().try_for_each(|(_, round_trip)| faults::check_delay(*round_trip))?;
        let mut cluster = Self::prepare(spec)?;
        let is_new = cluster.nodes().all(|node| node.files.is_fresh());
        for _ in 1..STARTS_MAX {
            match cluster.bring_up().await {
                Err(ClusterError::Exited { node, log, .. })
                    if is_new && cluster.node(node)?.addresses().any(|address| log.says_port_is_taken(&address)) =>
                {
                    cluster.move_away()?;
                }
                brought_up => return brought_up.map(|()| cluster),
            }
        }
        cluster.bring_up().await.map(|()| cluster)
    }

    /// Starts all nodes, and waits until they see each other. In a new cluster each node then coordinates all writes
    /// that it is asked for; nodes with data need some time until they do.
    async fn bring_up(&mut self) -> Result<(), ClusterError> {
        let is_new = self.nodes().all(|node| node.files.is_fresh());
        self.ports.hand_over();
        for id in self.ids() {
            let init = self.node(id)?.files.is_fresh();
            self.open_doors(id)?;
            self.spawn(id, init, None)?;
        }
        self.wait_until_all_answer().await?;
        self.wait_until_connected().await?;
        if is_new { self.wait_until_compared().await } else { Ok(()) }
    }

    /// Stops all nodes of a new cluster, deletes the data that they have begun to store, and takes other ports.
    fn move_away(&mut self) -> Result<(), ClusterError> {
        for node in self.nodes.values_mut() {
            node.process = None;
            if node.files.data.exists() {
                std::fs::remove_dir_all(&node.files.data).map_err(home::failed("remove", &node.files.data))?;
            }
        }
        let count = self.spec.nodes;
        // The lost ports stay reserved until the new ports are reserved, so that the lost ports are not chosen again.
        self.ports = Reservation::take(Ports::Free, count).map_err(|source| ClusterError::Ports { count, source })?;
        self.configure()
    }

    /// Prepares everything that a cluster needs, except its processes.
    fn prepare(spec: ClusterSpec) -> Result<Self, ClusterError> {
        let home = Home::open(&spec.dir)?;
        let facts = home.agree(&spec)?;
        let (ids, ports) = if facts.members.is_empty() {
            (spec.node_ids().collect(), Reservation::take(spec.ports, spec.nodes))
        } else {
            let ports = facts.members.values().map(SocketAddr::port).collect();
            (facts.members.keys().copied().collect::<Vec<_>>(), Reservation::again(ports))
        };
        let count = u16::try_from(ids.len()).unwrap_or(u16::MAX);
        let ports = ports.map_err(|source| ClusterError::Ports { count, source })?;
        let nodes = ids.into_iter().map(|id| Ok((id, Node::new(id, home.directory_of(id)?))));
        let nodes = nodes.collect::<Result<BTreeMap<_, _>, ClusterError>>()?;
        let mut faults = FaultState::new(spec.latency.iter().copied().collect());
        faults.regions = spec.regions.clone();
        faults.regions.nodes.clone_from(&facts.regions.nodes);
        let (sides, door_ports) = (Sides::new([]), Reservation::default());
        let mut cluster = Self { spec, facts, nodes, faults, sides, ports, door_ports, home };
        cluster.configure()?;
        if cluster.facts.members.is_empty() {
            cluster.write_members()?;
        }
        Ok(cluster)
    }

    /// Gives every node its port, and writes the configurations, each of which lists all nodes. If the members have
    /// changed, the configurations are left as they are: each names the members that there were when its node was new.
    fn configure(&mut self) -> Result<(), ClusterError> {
        for (node, port) in self.nodes.values_mut().zip(self.ports.ports()) {
            node.address = format!("127.0.0.1:{port}");
        }
        self.tell_clients();
        if self.facts.has_changed { Ok(()) } else { self.nodes.values().try_for_each(|node| self.write_config(node)) }
    }

    fn write_config(&self, node: &Node) -> Result<(), ClusterError> {
        let members = self.nodes().map(|node| (node.id, node.address()));
        let config = spec::config_text(&self.spec, &self.facts, members, node.id, &node.files.data);
        std::fs::write(&node.files.config, config).map_err(home::failed("write", &node.files.config))
    }

    /// Gives a node ports for its gateways, if it is to have gateways. The well-known ports go to the cluster that got
    /// its preferred node ports.
    fn open_doors(&mut self, id: NodeId) -> Result<(), ClusterError> {
        let Some(node) = self.nodes.get_mut(&id).filter(|_| self.spec.doors) else { return Ok(()) };
        let offset = match self.spec.ports {
            Ports::PreferredBase(base) => {
                (0..NODES_MAX).find(|more| node.address.ends_with(&format!(":{}", base + more)))
            }
            Ports::Free => None,
        };
        let doors =
            Doors::take(offset, &mut self.door_ports).map_err(|source| ClusterError::Ports { count: 1, source })?;
        self.door_ports.hand_over();
        node.doors = Some(doors);
        let file = &node.files.config;
        let config = std::fs::read_to_string(file).map_err(home::failed("read", file))?;
        std::fs::write(file, doors.written_into(&config)).map_err(home::failed("write", file))
    }

    /// The first name that no node has had.
    pub fn free_name(&self) -> NodeId {
        NodeId(self.home.names().max().map_or(1, |last| last.0 + 1))
    }

    /// Lets a new node join the running cluster. Returns when the node answers and sees the others; rebalancing to the
    /// node is still going on then.
    ///
    /// # Errors
    /// [`ClusterError`] when a node has or had this name, no node runs, there are too many nodes, or the new node does
    /// not come up.
    pub async fn join(&mut self, id: NodeId) -> Result<(), ClusterError> {
        self.join_in(id, None).await
    }

    /// Adds a node as [`Cluster::join`] does, into one of the cluster's regions if one is given.
    pub async fn join_in(&mut self, id: NodeId, region: Option<Region>) -> Result<(), ClusterError> {
        region.map_or(Ok(()), |region| self.regions().check(region))?;
        if self.home.names().any(|name| name == id) {
            return Err(ClusterError::Taken { node: id, free: self.free_name() });
        }
        let count = u16::try_from(self.nodes.len() + 1).unwrap_or(u16::MAX);
        if count > NODES_MAX {
            return Err(ClusterError::NodeCount { nodes: count, nodes_max: NODES_MAX });
        }
        let running = self.nodes().find(|node| node.life() == Life::Running);
        let member = running.ok_or(ClusterError::NobodyRuns { node: id })?.address.clone();
        let wish = match self.spec.ports {
            Ports::PreferredBase(_) => Ports::PreferredBase(self.ports.next()),
            Ports::Free => Ports::Free,
        };
        let mut port = Reservation::take(wish, 1).map_err(|source| ClusterError::Ports { count: 1, source })?;
        let address = format!("127.0.0.1:{}", port.ports()[0]);
        self.nodes.insert(id, Node { address, ..Node::new(id, self.home.directory_of(id)?) });
        if let Some(region) = region {
            self.facts.regions.nodes.insert(id, region);
            self.faults.regions.nodes.insert(id, region);
            self.tell_faults().await?;
        }
        self.write_config(&self.nodes[&id])?;
        port.hand_over();
        self.ports.add(port);
        self.open_doors(id)?;
        self.spawn(id, true, Some(&member))?;
        let came_up = self.wait_until_all_answer().await;
        if self.node(id)?.life() == Life::Dead {
            self.nodes.remove(&id);
            self.faults.forget(id);
        }
        came_up?;
        self.facts.has_changed = true;
        self.write_members()?;
        self.wait_until_connected_to(id).await
    }

    /// Forgets a node that is no longer a member, and stops the node if it runs. The node's directory stays as long as
    /// the cluster's.
    pub async fn retire(&mut self, id: NodeId) -> Result<(), ClusterError> {
        if self.node(id)?.life() != Life::Dead {
            self.terminate(id).await?;
        }
        self.nodes.remove(&id);
        self.faults.forget(id);
        self.facts.has_changed = true;
        self.write_members()
    }

    /// Writes down who is to be started the next time, and where.
    fn write_members(&mut self) -> Result<(), ClusterError> {
        let members = self.nodes().map(|node| (node.id, node.address.parse().expect("an address of this machine")));
        self.facts.members = members.collect();
        self.facts.regions = self.regions().clone();
        self.home.describe(&self.facts)
    }

    /// The nodes, in order of their ids.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.values()
    }

    /// Returns the node with this id.
    pub fn node(&self, id: NodeId) -> Result<&Node, ClusterError> {
        self.nodes.get(&id).ok_or(ClusterError::UnknownNode { node: id, nodes: self.ids() })
    }

    fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the addresses of all nodes, separated by commas, as clients and `QUORATE_CLUSTER` take them.
    pub fn seeds(&self) -> String {
        let addresses: Vec<&str> = self.nodes().map(Node::address).collect();
        addresses.join(",")
    }

    /// The directory that holds a directory per node.
    pub fn dir(&self) -> &Path {
        self.home.path()
    }

    /// The cluster's name.
    pub fn id(&self) -> &str {
        &self.facts.cluster
    }

    /// Returns the specification from which the cluster was started.
    pub fn spec(&self) -> &ClusterSpec {
        &self.spec
    }

    /// Returns the cluster's current regions.
    pub fn regions(&self) -> &RegionSpec {
        &self.faults.regions
    }

    /// Returns the network that the cluster's clients use.
    pub(crate) fn sides(&self) -> &Sides {
        &self.sides
    }

    /// Returns a builder for a client of the cluster. A client in a region is as far from other regions as that
    /// region's nodes, and is cut off together with those nodes.
    pub fn client_in(&self, region: Option<Region>) -> ClientBuilder {
        let client = Client::builder().seeds(&self.seeds());
        let Some(region) = region else { return client };
        client.region(region).network(self.sides.network_in(region)).connect_timeout(CONNECT_MAX)
    }

    /// The faults that have been made.
    pub fn faults(&self) -> &FaultState {
        &self.faults
    }

    /// Asks a node for its status, over a new connection.
    ///
    /// # Errors
    /// [`ClusterError::Silent`] if the node does not answer at once.
    pub async fn status(&self, id: NodeId) -> Result<Status, ClusterError> {
        let node = self.node(id)?;
        link::status(&Tcp, &node.address, &self.facts.cluster).await.map_err(|source| ClusterError::Silent {
            node: id,
            within: Duration::ZERO,
            source,
            log: LogTail::read(&node.files.log),
        })
    }

    /// Kills a node with SIGKILL. Returns when its process is gone; the other nodes may not have noticed yet.
    pub fn kill(&mut self, id: NodeId) -> Result<ExitStatus, ClusterError> {
        let node = self.node_mut(id)?;
        let process = node.process.take().ok_or(ClusterError::NotRunning { node: id })?;
        process.kill().map_err(node.failed())
    }

    /// Pauses a node with SIGSTOP: the node's connections stay open, and it sends nothing. Returns when none of its
    /// threads runs any more; the other nodes notice by time-out.
    ///
    /// # Errors
    /// [`ClusterError::NotRunning`], [`ClusterError::UnknownNode`]; [`ClusterError::NotPaused`] when pausing takes
    /// longer than the specification's time-out, `patience`.
    pub async fn pause(&mut self, id: NodeId) -> Result<(), ClusterError> {
        let within = self.spec.patience;
        let node = self.node_mut(id)?;
        let failed = node.failed();
        let has_stopped = node.process()?.pause(within).await.map_err(failed)?;
        if has_stopped { Ok(()) } else { Err(ClusterError::NotPaused { node: id, within }) }
    }

    /// Resumes a paused node, and sends the node the faults that were injected during the pause.
    ///
    /// # Errors
    /// As [`Cluster::pause`], and [`ClusterError::Faults`].
    pub async fn resume(&mut self, id: NodeId) -> Result<(), ClusterError> {
        let node = self.node_mut(id)?;
        let failed = node.failed();
        node.process()?.resume().map_err(failed)?;
        self.tell_faults().await
    }

    /// Stops a node with SIGTERM, even a paused node, and waits until its process has ended.
    ///
    /// # Errors
    /// [`ClusterError::NotStopped`] when stopping takes longer than the specification's time-out, `patience`. The node
    /// keeps running then.
    pub async fn terminate(&mut self, id: NodeId) -> Result<ExitStatus, ClusterError> {
        let within = self.spec.patience;
        let node = self.node_mut(id)?;
        let failed = node.failed();
        let ended = node.process()?.terminate(within).await.map_err(failed)?;
        let status = ended.ok_or(ClusterError::NotStopped { node: id, within })?;
        node.process = None;
        Ok(status)
    }

    /// Restarts a node on its own data, never as a new node. A node that still runs is first stopped by SIGTERM.
    /// Returns when the node answers, and when it and every running node that can reach it see each other as up.
    ///
    /// # Errors
    /// [`ClusterError`] when the node does not come back. If its process still runs then, the node may come back later.
    pub async fn restart(&mut self, id: NodeId) -> Result<(), ClusterError> {
        if self.node(id)?.life() != Life::Dead {
            self.terminate(id).await?;
        }
        self.wait_until_noticed_dead(id).await?;
        self.spawn(id, false, None)?;
        self.wait_until_all_answer().await?;
        self.wait_until_connected_to(id).await
    }

    /// Starts a dead node again on its own data, never as a new node, and does not wait: the node may not serve for a
    /// while. A node that is not dead is left alone.
    pub fn start_again(&mut self, id: NodeId) -> Result<(), ClusterError> {
        if self.node(id)?.life() == Life::Dead { self.spawn(id, false, None) } else { Ok(()) }
    }

    /// Cuts every link between nodes of different groups, and heals all other cuts. A node in no group keeps its links.
    ///
    /// # Errors
    /// As [`Cluster::change_faults`], like all that follow.
    pub async fn partition(&mut self, groups: &[BTreeSet<NodeId>]) -> Result<(), ClusterError> {
        self.change_faults(|faults| faults.partition(groups)).await
    }

    /// Cuts a region off from the others, with its clients. Returns when all running nodes have noticed.
    pub async fn cut_off(&mut self, region: Region) -> Result<(), ClusterError> {
        self.change_faults(|faults| faults.cut_off(region)).await?;
        self.wait_until_noticed_cut(region).await
    }

    /// Sets the round trip between two regions, written `eu-us`. Healing does not undo this setting.
    pub async fn set_round_trip(&mut self, pair: &str, round_trip: Duration) -> Result<(), ClusterError> {
        self.change_faults(|faults| Ok(faults.regions.set_round_trip(pair, round_trip)?)).await
    }

    /// Loses every message from one node to another.
    pub async fn one_way(&mut self, from: NodeId, to: NodeId) -> Result<(), ClusterError> {
        self.change_faults(|faults| faults.one_way(from, to)).await
    }

    /// Delays every message that a node sends to other nodes by `delay`. A delay of zero ends the fault.
    pub async fn slow(&mut self, node: NodeId, delay: Duration) -> Result<(), ClusterError> {
        self.node(node)?;
        self.change_faults(|faults| faults.slow(node, delay)).await
    }

    /// Sets the round trip between two nodes. Each direction takes half of the time.
    pub async fn latency(&mut self, pair: Pair, round_trip: Duration) -> Result<(), ClusterError> {
        self.change_faults(|faults| faults.latency(pair, round_trip)).await
    }

    /// Makes a node's wall clock wrong by `skew_ms` milliseconds. Zero ends the skew.
    pub async fn skew(&mut self, node: NodeId, skew_ms: i64) -> Result<(), ClusterError> {
        self.node(node)?;
        self.change_faults(|faults| faults.skew(node, skew_ms)).await
    }

    /// Mends every fault but the latencies that the cluster was started with. Paused and dead nodes stay so.
    pub async fn heal(&mut self) -> Result<(), ClusterError> {
        self.change_faults(|faults| {
            faults.heal();
            Ok(())
        })
        .await?;
        self.release().await
    }

    /// Stops all nodes, by SIGTERM as far as they obey within a few seconds, and removes a temporary directory. If
    /// other processes use the data of nodes in that directory, the directory stays and those processes are returned.
    ///
    /// # Errors
    /// [`ClusterError::File`] if the directory cannot be removed. None of our processes is left in any case.
    pub async fn shutdown(mut self) -> Result<Vec<Stranger>, ClusterError> {
        let processes = self.nodes.values_mut().filter_map(|node| node.process.as_mut());
        // The drop below kills nodes that do not stop or cannot be signalled.
        join_all(processes.map(|process| process.terminate(SHUTDOWN_MAX))).await;
        let Self { nodes, home, .. } = self;
        drop(nodes);
        home.close()
    }

    /// Changes the faults between the nodes, and tells the nodes.
    ///
    /// # Errors
    /// [`ClusterError`] if faults are not enabled, a node is unknown, the fault makes no sense, or a node cannot be
    /// told.
    pub(crate) async fn change_faults(
        &mut self,
        change: impl FnOnce(&mut FaultState) -> Result<(), InvalidFault>,
    ) -> Result<(), ClusterError> {
        if !self.spec.enable_faults {
            return Err(ClusterError::FaultsDisabled);
        }
        let mut faults = self.faults.clone();
        change(&mut faults)?;
        faults.nodes().try_for_each(|node| self.node(node).map(drop))?;
        self.faults = faults;
        self.tell_faults().await
    }

    fn tell_clients(&self) {
        self.sides.follow(self.nodes().map(|node| (node.address.clone(), node.id)).collect(), self.faults.clone());
    }

    /// Sends every running node its faults, unless the node has them already.
    async fn tell_faults(&mut self) -> Result<(), ClusterError> {
        if !self.spec.enable_faults {
            return Ok(());
        }
        self.tell_clients();
        let (cluster, faults, ids) = (&self.facts.cluster, &self.faults, self.ids());
        let running = self.nodes.values_mut().filter(|node| node.life() == Life::Running);
        let telling = running.map(async |node| {
            let wanted = faults.of(node.id, ids.iter().copied());
            // In the console anybody may have set others.
            if node.told == wanted && node.doors.is_none() {
                return Ok(());
            }
            let told = link::set_faults(&Tcp, &node.address, cluster, wanted.clone()).await;
            told.map_err(|source| ClusterError::Faults { node: node.id, source })?;
            node.told = wanted;
            Ok(())
        });
        join_all(telling).await.into_iter().collect()
    }

    /// Starts a node's process. With `init` the node starts as a new node, which cannot have lost any data because it
    /// never had any.
    fn spawn(&mut self, id: NodeId, init: bool, join: Option<&str>) -> Result<(), ClusterError> {
        let ids = self.ids();
        let Self { spec, nodes, faults, .. } = self;
        let node = nodes.get_mut(&id).expect("only known nodes are started");
        let faults = if spec.enable_faults { faults.of(id, ids) } else { Faults::default() };
        let launch = Launch {
            binary: &spec.binary,
            config: &node.files.config,
            log: &node.files.log,
            settings: &spec.settings,
            enable_faults: spec.enable_faults,
            faults: &faults,
            worst_case_lag: spec.worst_case_lag,
            recordings: spec.recordings.as_deref(),
            bug: spec.bug,
            init,
            join,
        };
        let spawned = Process::spawn(&launch);
        let process =
            spawned.map_err(|source| ClusterError::Spawn { node: id, binary: spec.binary.clone(), source })?;
        node.process = Some(process);
        node.told = faults;
        Ok(())
    }

    fn node_mut(&mut self, id: NodeId) -> Result<&mut Node, ClusterError> {
        let unknown = ClusterError::UnknownNode { node: id, nodes: self.ids() };
        self.nodes.get_mut(&id).ok_or(unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_binary_that_ends_at_once_is_reported_with_its_last_words() {
        let spec = ClusterSpec { patience: Duration::from_secs(20), ..ClusterSpec::new("/bin/false", 3) };
        let started = Cluster::start(spec).await;
        assert!(
            matches!(&started, Err(ClusterError::Exited { status, .. }) if status.code() == Some(1)),
            "{started:?}"
        );
        let missing = Cluster::start(ClusterSpec::new("/nonexistent/quorate", 1)).await;
        assert!(matches!(missing, Err(ClusterError::Spawn { node: NodeId(1), .. })));
    }

    #[tokio::test]
    async fn impossible_clusters_are_refused_before_anything_is_started() {
        let none = Cluster::start(ClusterSpec::new("/bin/false", 0)).await;
        assert!(matches!(none, Err(ClusterError::NodeCount { nodes: 0, .. })));
        let pair = |a, b| Pair::new(NodeId(a), NodeId(b)).expect("two nodes");
        let far = vec![(pair(1, 2), Duration::from_millis(80))];
        let without_faults = Cluster::start(ClusterSpec { latency: far, ..ClusterSpec::new("/bin/false", 3) }).await;
        assert!(matches!(without_faults, Err(ClusterError::FaultsDisabled)));
        let beyond = vec![(pair(1, 4), Duration::from_millis(80))];
        let spec = ClusterSpec { latency: beyond, enable_faults: true, ..ClusterSpec::new("/bin/false", 3) };
        let unknown = Cluster::start(spec).await;
        assert!(matches!(unknown, Err(ClusterError::UnknownNode { node: NodeId(4), .. })));
    }

    /// A binary whose nodes always find their port taken, and a directory.
    fn latecomer() -> (tempfile::TempDir, ClusterSpec) {
        let dir = tempfile::tempdir().expect("a directory");
        let binary = dir.path().join("quorate");
        let script = r#"address=$(sed -n 's/^address = "\(.*\)"/\1/p' "$3")
            echo "error: cannot listen on $address; is another process using it?" >&2; exit 1"#;
        std::fs::write(&binary, format!("#!/bin/sh\n{script}\n")).expect("written");
        std::fs::set_permissions(&binary, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("executable");
        let spec = ClusterSpec { dir: Dir::Kept(dir.path().join("kept")), ..ClusterSpec::new(binary, 1) };
        (dir, spec)
    }

    /// Returns the lines that the nodes of [`latecomer`] logged, start by start.
    fn starts(dir: &tempfile::TempDir) -> Vec<String> {
        let log = std::fs::read_to_string(dir.path().join("kept/n1/log")).expect("a log");
        log.lines().map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn a_new_cluster_whose_ports_are_taken_tries_others_a_few_times() {
        let (dir, spec) = latecomer();
        let started = Cluster::start(spec).await;
        assert!(matches!(started, Err(ClusterError::Exited { node: NodeId(1), .. })), "{started:?}");
        let tried: BTreeSet<String> = starts(&dir).into_iter().collect();
        assert_eq!(tried.len(), STARTS_MAX, "each time another port: {tried:?}");
    }

    #[tokio::test]
    async fn a_cluster_that_has_data_is_not_started_over() {
        let (dir, spec) = latecomer();
        let data = dir.path().join("kept/n1/data");
        std::fs::create_dir_all(&data).expect("made");
        std::fs::write(data.join("identity"), "n1").expect("written");
        let started = Cluster::start(spec).await;
        assert!(matches!(started, Err(ClusterError::Exited { node: NodeId(1), .. })), "{started:?}");
        assert_eq!((starts(&dir).len(), data.join("identity").exists()), (1, true));
    }

    #[tokio::test]
    async fn a_kept_directory_refuses_another_shape() {
        let dir = tempfile::tempdir().expect("a directory");
        let spec =
            |nodes| ClusterSpec { dir: Dir::Kept(dir.path().to_owned()), ..ClusterSpec::new("/bin/false", nodes) };
        assert!(matches!(Cluster::start(spec(3)).await, Err(ClusterError::Exited { .. })));
        assert!(matches!(Cluster::start(spec(5)).await, Err(ClusterError::OtherShape { .. })));
        assert!(dir.path().join("n3/quorate.toml").exists(), "what was kept is still there");
    }
}

//! Waiting for a state of the nodes: polls them until the state is reached or the time-out ends.

use std::time::Duration;

use futures::future::join_all;
use quorate_ring::{NodeId, Region};
use quorate_rpc::kv::Status;
use quorate_rpc::net::Tcp;
use tokio::time::{Instant, sleep};

use super::error::{ClusterError, LogTail};
use super::link::{self, LinkError};
use super::process::{Life, Process};
use super::{Cluster, Node};

/// The pause between two polls of the cluster. A poll costs each node a connection.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Two nodes and how one should see the other.
struct Expected {
    observer: NodeId,
    peer: NodeId,
    up: bool,
}

impl Cluster {
    /// Waits until all running nodes serve, and every two nodes that no fault separates see each other as up.
    ///
    /// # Errors
    /// [`ClusterError`] when the specification's time-out, `patience`, has passed, or a process ended by itself.
    pub async fn wait_until_connected(&mut self) -> Result<(), ClusterError> {
        self.retire_departed().await?;
        let running = self.running();
        let pairs = running.iter().flat_map(|a| running.iter().map(|b| (*a, *b)));
        let expected = pairs.filter(|(a, b)| a != b && self.faults.connects(*a, *b));
        let expected = expected.map(|(observer, peer)| Expected { observer, peer, up: true }).collect();
        self.wait_for_views(expected).await
    }

    /// Waits until each running node has finished an anti-entropy sync with every peer that it sees as up, or until the
    /// time-out has passed.
    pub(super) async fn wait_until_compared(&mut self) -> Result<(), ClusterError> {
        let until = Instant::now() + self.spec.patience;
        let has_compared = |status: Status| status.peers.iter().all(|peer| !peer.up || peer.compared_ms.is_some());
        while !self.look(&self.running()).await?.into_iter().all(|(_, answer)| answer.is_ok_and(has_compared)) {
            if Instant::now() >= until {
                // The time-out is no error. The cluster works without the sync, at the cost of one more message for
                // each write, and the cause of the delay may be worth observing.
                return Ok(());
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Retires the running nodes that somebody has removed from the cluster: no node will see them as up.
    async fn retire_departed(&mut self) -> Result<(), ClusterError> {
        let running = self.running();
        let cluster = &self.facts.cluster;
        let told = running.iter().map(async |id| link::members(&Tcp, &self.nodes[id].address, cluster).await.ok());
        let newest = join_all(told).await.into_iter().flatten().max_by_key(|(epoch, _)| *epoch);
        let Some((_, members)) = newest else { return Ok(()) };
        for departed in running.into_iter().filter(|id| !members.contains(id)) {
            self.retire(departed).await?;
        }
        Ok(())
    }

    /// Waits until a node and all running nodes that no fault separates from it see each other up.
    pub async fn wait_until_connected_to(&mut self, id: NodeId) -> Result<(), ClusterError> {
        self.retire_departed().await?;
        self.node(id)?;
        let others = self.running().into_iter().filter(|other| *other != id && self.faults.connects(id, *other));
        let both_ways = others.flat_map(|other| [(id, other), (other, id)]);
        let expected = both_ways.map(|(observer, peer)| Expected { observer, peer, up: true }).collect();
        self.wait_for_views(expected).await
    }

    /// Waits until no running node sees a dead one up any more.
    pub async fn wait_until_noticed_dead(&mut self, id: NodeId) -> Result<(), ClusterError> {
        let expected = self.running().into_iter().filter(|other| *other != id);
        let expected = expected.map(|observer| Expected { observer, peer: id, up: false }).collect();
        self.wait_for_views(expected).await
    }

    /// Waits until the running nodes of a region, and those that are cut off from it, see each other down.
    pub(super) async fn wait_until_noticed_cut(&mut self, region: Region) -> Result<(), ClusterError> {
        let (inside, outside): (Vec<_>, Vec<_>) =
            self.running().into_iter().partition(|id| self.regions().of(*id) == Some(region));
        let links = inside.iter().flat_map(|a| outside.iter().flat_map(|b| [(*a, *b), (*b, *a)]));
        let expected = links.map(|(observer, peer)| Expected { observer, peer, up: false }).collect();
        self.wait_for_views(expected).await
    }

    /// Waits until every running node answers.
    pub async fn wait_until_all_answer(&mut self) -> Result<(), ClusterError> {
        let until = Instant::now() + self.spec.patience;
        loop {
            let silent =
                self.look(&self.running()).await?.into_iter().find_map(|(node, answer)| Some((node, answer.err()?)));
            match silent {
                None => return Ok(()),
                Some((node, source)) if Instant::now() >= until => return Err(self.silent(node, source)),
                Some(_) => sleep(LOOK_EVERY).await,
            }
        }
    }

    async fn wait_for_views(&mut self, mut expected: Vec<Expected>) -> Result<(), ClusterError> {
        let until = Instant::now() + self.spec.patience;
        loop {
            let mut observers: Vec<NodeId> = expected.iter().map(|view| view.observer).collect();
            observers.sort_unstable();
            observers.dedup();
            let mut silence = None;
            for (observer, answer) in self.look(&observers).await? {
                match answer {
                    Ok(status) => expected.retain(|view| view.observer != observer || !view.fits(&status)),
                    Err(source) => silence = Some((observer, source)),
                }
            }
            let Some(view) = expected.first() else { return Ok(()) };
            if Instant::now() >= until {
                let (observer, peer, up) = (view.observer, view.peer, !view.up);
                return Err(match silence {
                    Some((node, source)) => self.silent(node, source),
                    None => ClusterError::PeerView { observer, peer, up, within: self.spec.patience },
                });
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Asks the nodes for their status, all at once.
    async fn look(&mut self, ids: &[NodeId]) -> Result<Vec<(NodeId, Result<Status, LinkError>)>, ClusterError> {
        self.check()?;
        let nodes = ids.iter().filter_map(|id| self.nodes.get(id));
        let cluster = &self.facts.cluster;
        Ok(join_all(nodes.map(async |node| (node.id, link::status(&Tcp, &node.address, cluster).await))).await)
    }

    /// Finds out whether a process has ended without being told to. That process's node counts as dead from then on.
    ///
    /// # Errors
    /// [`ClusterError::Exited`], once for each process that has ended by itself; [`ClusterError::Process`] if the state
    /// of a process cannot be read.
    pub fn check(&mut self) -> Result<(), ClusterError> {
        for node in self.nodes.values_mut() {
            let ended = node.process.as_mut().map(Process::ended).transpose().map_err(node.failed())?;
            if let Some(status) = ended.flatten() {
                node.process = None;
                return Err(ClusterError::Exited { node: node.id, status, log: LogTail::read(&node.files.log) });
            }
        }
        Ok(())
    }

    fn running(&self) -> Vec<NodeId> {
        self.nodes().filter(|node| node.life() == Life::Running).map(Node::id).collect()
    }

    fn silent(&self, node: NodeId, source: LinkError) -> ClusterError {
        let log = LogTail::read(&self.nodes[&node].files.log);
        ClusterError::Silent { node, within: self.spec.patience, source, log }
    }
}

impl Expected {
    /// Returns whether the observer's status is as expected. An observer that is to see its peer as up must also be
    /// serving.
    fn fits(&self, status: &Status) -> bool {
        let sees_up = status.peers.iter().any(|view| view.node == self.peer && view.up);
        let serves = status.refusal.is_none();
        if self.up { sees_up && serves } else { !sees_up }
    }
}

//! Injects faults while a workload runs, and proves that the faults took effect.
//!
//! **Promise.** The faults of a schedule are injected at their times, as far as possible, and [`Made`] says of each
//! fault when it was really injected and healed, and what evidence showed its effect. A fault that could not be
//! injected or healed, or that nobody noticed, is never claimed to have taken effect; the other faults are injected
//! nevertheless.
//!
//! **Who takes part.** Either a [`Cluster`] of our own processes, which can take every fault, or a [`Running`] cluster,
//! whose links and clocks can be broken if its nodes accept faults. Clients follow a partition by their [`Sides`].
//! Another store keeps the same schedule, with faults and evidence of its own ([`super::store`]).
//!
//! **Rules**
//! - *Upon the time of a fault*: record how the nodes see each other, then inject the fault. Skip the fault if another
//!   one took so long that its time is over.
//! - *While the fault lasts, until its effect has shown*: ask all nodes how they see each other, ten times a second.
//! - *Upon the fault's end*: ask the nodes once more, then heal the fault. A killed process is started again, and its
//!   fault ends when it serves and another node sees it.
//! - *Upon a node that ends by itself*: go on; [`Stage::mend`] reports the node.
//! - *Upon that call*: resume paused nodes, heal all links, start dead nodes, and wait until all see each other.
//!
//! **Invariants.** The sides of the clients are separated no later than those of the nodes, and joined no sooner: a
//! client never sees more than the node that it lives beside. No partition outlives [`Stage::play`] for clients.
//!
//! **Deliberately missing.** Undoing the injected faults when [`Stage::play`] is dropped half-way. The caller must then
//! heal the faults and join the sides.

mod act;
mod clock;
mod error;
mod evidence;
mod running;
mod view;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_ring::NodeId;
use tokio::time::sleep_until;

pub use error::StageError;
pub(super) use evidence::{across, told};
pub use running::Running;

use super::schedule::{FaultKind, Planned, Target};
use super::store::Deployment;
use crate::cluster::{Cluster, FaultState, InvalidFault, Life, Node, Sides};
use act::Act;
use view::View;

/// Pause between two looks at the cluster, while one looks for signs of a fault.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long a running cluster may take until all nodes see each other again.
const MENDED_WITHIN: Duration = Duration::from_secs(30);

/// The outcome of one planned fault.
#[derive(Debug, Default)]
pub struct Made {
    /// The time at which the fault was actually injected.
    pub begin: Option<Instant>,
    /// The time at which the fault was actually healed.
    pub end: Option<Instant>,
    /// Whether the fault was injected, had a visible effect, and was healed.
    pub took_effect: bool,
    /// The evidence of the fault's effect, as a sentence with the figure. Absent unless the fault took effect.
    pub effect: Option<String>,
    /// Why the fault was not injected or not healed, if so.
    pub trouble: Option<StageError>,
}

/// A cluster to which faults are done.
#[derive(Debug)]
pub struct Stage<'a> {
    ground: Ground<'a>,
    /// The first node that ended by itself.
    loss: Option<StageError>,
}

#[derive(Debug)]
enum Ground<'a> {
    Own(&'a mut Cluster),
    Running(Box<Running>),
    Other(&'a mut Deployment),
}

impl<'a> Stage<'a> {
    /// A cluster of our own processes.
    pub fn own(cluster: &'a mut Cluster) -> Self {
        Self { ground: Ground::Own(cluster), loss: None }
    }

    /// Creates a stage on a cluster that is already running.
    pub fn running(running: Running) -> Self {
        Self { ground: Ground::Running(Box::new(running)), loss: None }
    }

    /// Creates a stage on another store. [`super::store::Store::permits`] says which faults that store accepts.
    pub(super) fn other(store: &'a mut Deployment) -> Self {
        Self { ground: Ground::Other(store), loss: None }
    }

    /// Checks that faults of these kinds can be injected here. Call this before anything begins.
    pub fn permits(&self, kinds: impl IntoIterator<Item = FaultKind>) -> Result<(), StageError> {
        kinds.into_iter().try_for_each(|kind| match &self.ground {
            Ground::Running(_) if kind.needs_process() => Err(StageError::NotOurProcess { kind }),
            Ground::Running(running) => {
                running.without_faults().map_or(Ok(()), |node| Err(StageError::FaultsDisabled { node }))
            }
            Ground::Own(cluster) if kind.needs_process() || cluster.spec().enable_faults => Ok(()),
            Ground::Own(_) => Err(crate::cluster::ClusterError::FaultsDisabled.into()),
            Ground::Other(_) => Ok(()),
        })
    }

    /// Injects and heals the faults at their times after `begin`. When the last fault is healed, returns the outcome of
    /// each fault, in the order of the schedule.
    pub async fn play(&mut self, schedule: &[Planned], begin: Instant, sides: &Sides) -> Vec<Made> {
        let mut acts: Vec<Act> = schedule.iter().map(|planned| Act::new(planned, begin)).collect();
        while let Some(next) = acts.iter().filter_map(|act| act.next(Instant::now())).min() {
            sleep_until(next.into()).await;
            let view = self.look().await;
            for act in &mut acts {
                act.step(self, &view, sides).await;
            }
        }
        acts.into_iter().map(Act::made).collect()
    }

    /// Mends everything that was made here, and waits until all nodes see each other.
    ///
    /// # Errors
    /// [`StageError`] if something cannot be mended; or if a node has ended by itself since the last mending, though
    /// everything is mended then.
    pub async fn mend(&mut self) -> Result<(), StageError> {
        self.notice_losses();
        match &mut self.ground {
            Ground::Own(cluster) => mend_own(cluster).await?,
            Ground::Running(running) => mend_running(running).await?,
            Ground::Other(store) => store.mend().await?,
        }
        self.loss.take().map_or(Ok(()), Err)
    }

    /// Injects a fault. After an error the fault may be in effect in part.
    async fn make(&mut self, target: &Target) -> Result<(), StageError> {
        match (&mut self.ground, target) {
            (Ground::Own(cluster), Target::Kill(node)) => Ok(cluster.kill(*node).map(drop)?),
            (Ground::Own(cluster), Target::Pause(node)) => Ok(cluster.pause(*node).await?),
            (Ground::Other(store), _) => store.make(target).await,
            _ => self.change(target, |faults| target.add_to(faults)).await,
        }
    }

    /// Heals one fault. A process that was killed may not serve for a while.
    async fn undo(&mut self, target: &Target) -> Result<(), StageError> {
        match (&mut self.ground, target) {
            (Ground::Own(cluster), Target::Kill(node)) => Ok(cluster.start_again(*node)?),
            (Ground::Own(cluster), Target::Pause(node)) => Ok(cluster.resume(*node).await?),
            (Ground::Other(store), _) => store.undo(target).await,
            _ => {
                self.change(target, |faults| match target {
                    Target::Kill(_) | Target::Pause(_) => Ok(()),
                    Target::Partition(_) | Target::Cut { .. } | Target::OneWay { .. } => {
                        faults.mend_cuts();
                        Ok(())
                    }
                    Target::Slow { node, .. } => faults.slow(*node, Duration::ZERO),
                    Target::Skew { node, .. } => faults.skew(*node, 0),
                })
                .await
            }
        }
    }

    /// Changes the faults between the nodes, for a fault that does not target a process.
    async fn change(
        &mut self,
        target: &Target,
        change: impl FnOnce(&mut FaultState) -> Result<(), InvalidFault>,
    ) -> Result<(), StageError> {
        match &mut self.ground {
            Ground::Own(cluster) => Ok(cluster.change_faults(change).await?),
            Ground::Running(_) if target.kind().needs_process() => {
                Err(StageError::NotOurProcess { kind: target.kind() })
            }
            Ground::Running(running) => running.change(change).await,
            Ground::Other(_) => unreachable!("another store makes its own faults"),
        }
    }

    /// How all running nodes see each other.
    async fn look(&mut self) -> View {
        self.notice_losses();
        View::of(self.cluster(), &self.addresses()).await
    }

    /// Records that a process has ended by itself, and counts all such nodes as dead.
    fn notice_losses(&mut self) {
        let Ground::Own(cluster) = &mut self.ground else { return };
        let nodes = cluster.nodes().len();
        for _ in 0..nodes {
            let Err(lost) = cluster.check() else { return };
            tracing::warn!(error = %lost, "a node ended by itself");
            self.loss.get_or_insert(lost.into());
        }
    }

    /// How far off a node's clock is.
    async fn offset(&self, node: NodeId) -> Option<clock::Offset> {
        clock::offset(self.cluster(), self.addresses().get(&node)?).await
    }

    fn cluster(&self) -> &str {
        match &self.ground {
            Ground::Own(cluster) => cluster.id(),
            Ground::Running(running) => running.cluster(),
            Ground::Other(_) => "",
        }
    }

    /// Returns the addresses of the Quorate nodes that are running.
    fn addresses(&self) -> BTreeMap<NodeId, String> {
        match &self.ground {
            Ground::Own(cluster) => {
                let running = cluster.nodes().filter(|node| node.life() == Life::Running);
                running.map(|node| (node.id(), node.address().to_owned())).collect()
            }
            Ground::Running(running) => running.addresses().clone(),
            Ground::Other(_) => BTreeMap::new(),
        }
    }
}

async fn mend_own(cluster: &mut Cluster) -> Result<(), StageError> {
    let living =
        |cluster: &Cluster, life| cluster.nodes().filter(|node| node.life() == life).map(Node::id).collect::<Vec<_>>();
    for node in living(cluster, Life::Paused) {
        cluster.resume(node).await?;
    }
    if !cluster.faults().is_healed() {
        cluster.heal().await?;
    }
    for node in living(cluster, Life::Dead) {
        cluster.restart(node).await?;
    }
    Ok(cluster.wait_until_connected().await?)
}

async fn mend_running(running: &mut Running) -> Result<(), StageError> {
    if running.is_healed() {
        return Ok(()); // if nodes do not see each other, our faults are not the cause
    }
    running
        .change(|faults| {
            faults.heal();
            Ok(())
        })
        .await?;
    let until = Instant::now() + MENDED_WITHIN;
    loop {
        let view = View::of(running.cluster(), running.addresses()).await;
        match view.first_apart(running.addresses().keys().copied()) {
            None => return Ok(()),
            Some((observer, peer)) if Instant::now() >= until => {
                return Err(StageError::StillApart { observer, peer, within: MENDED_WITHIN });
            }
            Some(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}

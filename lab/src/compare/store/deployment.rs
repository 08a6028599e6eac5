//! Another store, running in one mode. Faults are injected from outside, and their effect must show from outside.
//!
//! | fault | made by | has shown when |
//! |---|---|---|
//! | kill, pause | a signal | the node answered before, and no longer does |
//! | partition | the proxy | it held traffic back; writes crossed between the sides before, and no longer do |
//! | one-way, slow | the proxy | it held back or delayed the store's own traffic on that link |
//!
//! For a store that is already running, the owner's fault command takes the place of signals and proxy. Nobody knows
//! what that command does, so "before" then means just before.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_ring::NodeId;
use quorate_rpc::net::Tcp;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::canary::{Canaries, Seen};
use super::local::Local;
use super::proxy::Link;
use super::request::Endpoint;
use super::session::{Access, Op, Reply, Route, Session, patiently};
use super::{CallError, Driver, InvalidStore, Mode, PATIENCE, Store, StoreError, etcd, node_at, valkey};
use crate::cluster::{FaultState, Sides};
use crate::compare::Plan;
use crate::compare::schedule::Target;
use crate::compare::stage::{StageError, across, told};

/// How long nodes may take to agree, after their start and after the faults.
const SETTLED_WITHIN: Duration = Duration::from_mins(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Looks for one write at one node, before another write is tried.
const LOOKS_MAX: usize = 20;
/// Deadline of the calls that find out whether nodes agree.
const LOOK_MAX: Duration = Duration::from_secs(2);
/// How long the owner's command may take.
const COMMAND_MAX: Duration = Duration::from_mins(1);
/// A partition counts as effective once no write has crossed it for this long.
const APART_MIN: Duration = Duration::from_millis(800);
/// The longest time before a fault that still counts as "just before".
const RECENT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(in crate::compare) struct Deployment {
    name: String,
    pub(super) access: Access,
    /// The prefix of all keys.
    pub(super) prefix: String,
    canaries: Canaries,
    /// `None` if the store was already running.
    local: Option<Local>,
    command: Option<String>,
    /// The faults that are not healed yet, each with when it was asked for and what the canaries had shown by then.
    active: Vec<(Target, Instant, Seen)>,
}

impl Deployment {
    /// Starts the store unless it already runs, and waits until its nodes agree.
    pub(super) async fn open(store: &Store, mode: &Mode, plan: &Plan) -> Result<Self, StoreError> {
        let (local, driver, addresses, prefix) = match &store.running {
            Some(addresses) => (None, store.driver.clone(), addresses.clone(), plan.unused_prefix()),
            None => {
                let (local, driver) = start(store, mode).await?;
                let addresses = local.places.iter().map(|place| Endpoint::local(place.ports[0]).address).collect();
                (Some(local), driver, addresses, String::new())
            }
        };
        let sides = Sides::new((1..).map(NodeId).zip(addresses.clone()));
        let access = Access { driver, mode: mode.name.clone(), addresses, sides };
        let (name, command) = (store.name.clone(), plan.fault_command.clone());
        let mut this = Self { name, access, prefix, canaries: Canaries::default(), local, command, active: Vec::new() };
        if this.is_running() {
            this.check_rights(plan).await?;
        }
        if !plan.schedule.is_empty() {
            this.canaries = Canaries::start(&this.access, &this.prefix);
        }
        this.settle().await?;
        let until = Instant::now() + PATIENCE;
        while !plan.schedule.is_empty() && !this.has_baseline() && Instant::now() < until {
            sleep(LOOK_EVERY).await;
        }
        Ok(this)
    }

    pub(super) fn is_running(&self) -> bool {
        self.local.is_none()
    }

    pub(super) fn has_cas(&self) -> bool {
        !matches!(&self.access.driver, Driver::Adapter(adapter) if !adapter.has_cas)
    }

    pub(in crate::compare) async fn make(&mut self, target: &Target) -> Result<(), StageError> {
        self.active.push((target.clone(), Instant::now(), self.canaries.seen()));
        match (&mut self.local, target) {
            (None, _) => Ok(self.tell("make", target).await?),
            (Some(local), Target::Kill(node)) => Ok(local.kill(*node)?),
            (Some(local), Target::Pause(node)) => Ok(local.pause(*node)?),
            (Some(_), _) => self.set_links(),
        }
    }

    pub(in crate::compare) async fn undo(&mut self, target: &Target) -> Result<(), StageError> {
        match (&mut self.local, target) {
            (None, _) => self.tell("mend", target).await?,
            (Some(local), Target::Kill(node) | Target::Pause(node)) => local.revive(*node)?,
            (Some(_), _) => {}
        }
        self.active.retain(|(active, ..)| active != target);
        self.set_links()
    }

    /// Heals all faults, even if healing one of them fails.
    pub(super) async fn undo_all(&mut self) -> Result<(), StageError> {
        self.access.sides.join();
        let mut result = Ok(());
        for (target, ..) in self.active.clone() {
            result = result.and(self.undo(&target).await);
        }
        result
    }

    pub(in crate::compare) async fn mend(&mut self) -> Result<(), StageError> {
        self.undo_all().await?;
        Ok(self.settle().await?)
    }

    /// Describes the visible effect of a fault that was injected at `begin`, if the fault has had one.
    pub(in crate::compare) fn effect(&self, target: &Target, begin: Instant) -> Option<String> {
        let (_, asked, before) = self.active.iter().find(|(active, ..)| active == target)?;
        let now = self.canaries.seen();
        let was = |at: Option<&Instant>| at.is_some_and(|at| !self.is_running() || *at + RECENT >= *asked);
        let hindered: Vec<Link> = self.local.iter().flat_map(|it| it.proxy.hindered_since((*asked).into())).collect();
        match target {
            Target::Kill(node) | Target::Pause(node) => {
                let is_silent = now.silent.get(node) > Some(&begin) && !self.answers_since(*node, begin);
                (was(before.answered.get(node)) && is_silent).then(|| format!("{node} stopped answering"))
            }
            Target::Partition(sides) => {
                let (links, enough) = (across(sides), begin + APART_MIN);
                let has_looked = |node| now.answered.get(node).max(now.silent.get(node)) > Some(&enough);
                let has_parted = links.iter().any(|link| was(before.arrived.get(link)))
                    && links.iter().all(|link| has_looked(&link.1) && now.arrived.get(link) < Some(&begin))
                    && (self.is_running() || links.iter().any(|link| hindered.contains(link)));
                has_parted.then(|| format!("no write crossed {target} in the first {}", told(begin.elapsed())))
            }
            Target::OneWay { from, to } => {
                hindered.contains(&(*from, *to)).then(|| format!("the proxy held back what {from} sent to {to}"))
            }
            Target::Slow { node, delay } => {
                let (_, to) = hindered.iter().find(|(from, _)| from == node)?;
                Some(format!("the proxy delayed what {node} sent to {to} by {}", told(*delay)))
            }
            Target::Skew { .. } | Target::Cut { .. } => None,
        }
    }

    pub(in crate::compare) fn answers_since(&self, node: NodeId, since: Instant) -> bool {
        self.canaries.seen().answered.get(&node) > Some(&since)
    }

    /// Whether each node has shown a canary to another one, or from another one.
    fn has_baseline(&self) -> bool {
        let Seen { arrived, answered, .. } = self.canaries.seen();
        let is_linked = |node| arrived.keys().any(|(from, to)| from != to && [*from, *to].contains(&node));
        (0..self.access.addresses.len()).map(node_at).all(|node| answered.contains_key(&node) && is_linked(node))
    }

    fn set_links(&self) -> Result<(), StageError> {
        let mut faults = FaultState::default();
        self.active.iter().try_for_each(|(target, ..)| target.add_to(&mut faults))?;
        if let Some(local) = &self.local {
            local.proxy.faults.send_replace(faults);
        }
        Ok(())
    }

    /// Runs the owner's fault command. A process that the command starts may keep running, because it can be a node of
    /// the store.
    async fn tell(&self, verb: &str, target: &Target) -> Result<(), StoreError> {
        let command = self.command.as_ref().ok_or_else(|| InvalidStore::NotOurs { store: self.name.clone() })?;
        let words = [verb.to_owned(), target.kind().to_string(), target.to_string(), self.name.clone()];
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &format!("exec {command} \"$@\""), "sh"]).args(&words);
        shell.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).kill_on_drop(true);
        let arguments = words.join(" ");
        match timeout(COMMAND_MAX, shell.status()).await.ok().transpose()? {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(StoreError::Command { arguments, status }),
            None => Err(StoreError::CommandHangs { arguments, within: COMMAND_MAX }),
        }
    }

    /// A missing right must be an error, and not look like an unavailable store.
    async fn check_rights(&self, plan: &Plan) -> Result<(), StoreError> {
        let (mut session, key) = (Session::new(&self.access, 0, PATIENCE), format!("{}canary", self.prefix));
        let written = session.call(Op::Write { value: "0" }, &key, Route::Latest).await;
        written.map_err(|failure| StoreError::Write { key: key.clone(), source: failure.error })?;
        if self.has_cas() && !plan.blind_updates {
            let swapped = session.call(Op::Cas { expect: Some("0"), value: "1" }, &key, Route::Latest).await;
            swapped.map_err(|failure| StoreError::Cas { source: failure.error })?;
        }
        Ok(())
    }

    /// Waits until a new write reaches every node.
    async fn settle(&mut self) -> Result<(), StoreError> {
        let until = Instant::now() + SETTLED_WITHIN;
        loop {
            self.local.iter_mut().try_for_each(Local::check)?;
            if let Driver::Adapter(adapter) = &self.access.driver {
                adapter.check().map_err(|last| StoreError::AdapterBroken { last })?;
            }
            match self.agree().await {
                Ok(()) => return Ok(()),
                Err(last) if Instant::now() >= until => {
                    return Err(StoreError::Unsettled { within: SETTLED_WITHIN, last });
                }
                Err(_) => sleep(LOOK_EVERY).await,
            }
        }
    }

    async fn agree(&self) -> Result<(), CallError> {
        if let Driver::Valkey(topology) = &self.access.driver {
            patiently(valkey::Client::new(Arc::clone(topology), Arc::new(Tcp)).check_sentinels()).await?;
        }
        let (key, value) = (format!("{}canary", self.prefix), rand::random::<u64>().to_string());
        let beside = |at| Session::new(&self.access, at, LOOK_MAX);
        beside(0).call(Op::Write { value: &value }, &key, Route::Latest).await.map_err(|it| it.error)?;
        let wanted = Reply::Ok(Some(value));
        for at in 0..self.access.addresses.len() {
            let (mut session, mut looks) = (beside(at), 0..LOOKS_MAX);
            while session.call(Op::Read, &key, Route::Local).await.map_err(|it| it.error)? != wanted {
                looks.next().ok_or(CallError::Behind { node: node_at(at) })?;
                sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }
}

async fn start(store: &Store, mode: &Mode) -> Result<(Local, Driver), StoreError> {
    let mut local = Local::prepare(store.nodes).await?;
    let (driver, launches) = match &store.driver {
        Driver::Valkey(_) => {
            let (topology, launches) = valkey::launch(&store.name, &mode.name, &local.places)?;
            (Driver::Valkey(Arc::new(topology)), launches)
        }
        Driver::Etcd(_) => (store.driver.clone(), etcd::launch(&local.places)),
        Driver::Adapter(adapter) => (store.driver.clone(), adapter.launch(&mode.name, &local.places).await?),
    };
    launches.into_iter().try_for_each(|launch| local.start(launch))?;
    Ok((local, driver))
}

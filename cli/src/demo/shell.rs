//! Runs the prompt's commands: requests go through the client, and all other commands act on the processes.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::CommandFactory;
use futures::future::join_all;
use quorate_client::{Bucket, Cas, Change, Changed, Client, ConnectError, Error, LockError, OpId, Receipt};
use quorate_gateway::CallError;
use quorate_lab::cluster::{Cluster, ClusterError, Life, Node, Pair};
use quorate_protocol::{Access, Level};
use quorate_ring::{NodeId, Region};
use quorate_rpc::admin::WriteFault;

use super::answer::{self, list};
use super::command::{self, Between, Command, Place, Range, Route, Sides, Target, Words};
use super::held::Held;
use super::view;
use crate::kv::{FateInWords, Wanted, WriteOptions, expires_in};
use crate::membership::layout::LayoutError;
use crate::output::explain;
use crate::output::explain::Request;
use crate::output::text::Shown;

/// Everything that the prompt's commands work on.
pub(super) struct Shell {
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    /// Where the client is, if the cluster has regions.
    pub(super) region: Option<Region>,
    /// The client's deadline, unless it is the default.
    pub(super) timeout: Option<Duration>,
    pub(super) held: Held,
    level: Option<Level>,
}

/// The result of a command.
pub(super) struct Reply {
    /// The trace of what each replica did, if the user asked for it.
    pub(super) story: Option<String>,
    pub(super) result: Result<String, Failure>,
}

/// Selects what a scan shows of the keys that it finds.
#[derive(Clone, Copy)]
enum Shows {
    Values,
    Keys,
    Count,
}

/// A command could not be done.
#[derive(Debug)]
pub(super) enum Failure {
    /// The arguments make no sense. Nothing was sent.
    Usage(String),
    Operation {
        error: Box<Error>,
        access: Access,
        mending: Vec<String>,
    },
    /// A compare-and-set or a command found something other than it expected. The text says what was found.
    Conflict(String),
    /// Some keys of a batch failed. The lines give the outcome of each key.
    Batch(Vec<String>),
    Cluster(Box<ClusterError>),
    /// Keys cannot move between nodes that do not reach each other. The variant lists the commands that reconnect the
    /// nodes.
    Apart {
        mending: Vec<String>,
    },
    /// The nodes could not be brought up to date.
    Sync(String),
    Members(Box<LayoutError>),
    Lock(LockError),
    NotHeld(Bytes),
    /// No node answers a client in the region to which it was to move.
    NotMoved(Box<ConnectError>),
}

impl From<LayoutError> for Failure {
    fn from(error: LayoutError) -> Self {
        Self::Members(Box::new(error))
    }
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        Self::Cluster(Box::new(error))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operation { error, access, mending } => f.write_str(&answer::failure(error, *access, mending)),
            Self::Usage(text) | Self::Conflict(text) | Self::Sync(text) => f.write_str(text),
            Self::Batch(lines) => f.write_str(&lines.join("\n")),
            Self::Members(error) => error.fmt(f),
            Self::NotMoved(error) => write!(f, "the client stays where it is: {error}"),
            Self::Lock(error) => error.fmt(f),
            Self::NotHeld(name) => write!(f, "this prompt does not hold the lock {}", Shown(name)),
            Self::Apart { mending } => {
                let first = mending.iter().map(|command| match command.strip_prefix("restart ") {
                    Some(dead) => format!("`{command}`, or `replace {dead}` if it is gone for good"),
                    None => format!("`{command}`"),
                });
                let first = first.collect::<Vec<_>>().join("; then ");
                write!(f, "nothing was changed: keys move only between nodes that reach each other\n  first {first}")
            }
            Self::Cluster(error) => {
                let causes = std::iter::successors(Some(&**error as &dyn std::error::Error), |error| error.source());
                f.write_str(&Vec::from_iter(causes.map(ToString::to_string)).join("\n  because: "))
            }
        }
    }
}

fn help(word: Option<&String>) -> Result<String, Failure> {
    let command = word.map_or_else(|| Ok(Command::command()), |word| Command::named(word));
    let mut command = command.map_err(|unknown| Failure::Usage(unknown.to_string()))?;
    Ok(command.render_help().to_string().trim_end().to_owned())
}

impl Shell {
    pub(super) fn new(cluster: Cluster, client: Client, region: Option<Region>, timeout: Option<Duration>) -> Self {
        Self { cluster, client, region, timeout, held: Held::default(), level: None }
    }

    /// The cluster, to be stopped.
    pub(super) fn into_cluster(self) -> Cluster {
        self.cluster
    }

    /// Processes that have ended by themselves, each told once.
    pub(super) fn ended(&mut self) -> Vec<ClusterError> {
        let most = self.cluster_size();
        std::iter::from_fn(|| self.cluster.check().err()).take(most).collect()
    }

    fn cluster_size(&self) -> usize {
        self.cluster.nodes().len()
    }

    fn ring(&self, key: Option<&Bytes>) -> Reply {
        Reply::said(view::ring(&self.client.ring(), &self.client.topology(), &self.client.regions(), key))
    }

    /// Runs a command. The caller handles `quit`.
    pub(super) async fn run(&mut self, command: Command) -> Reply {
        if let Some(Err(unknown)) = command.region().map(|region| self.cluster.regions().check(region)) {
            return Err(ClusterError::from(unknown)).into();
        }
        match command {
            Command::Get(target) => self.read("get", &target, answer::read).await,
            Command::Siblings(target) => self.read("siblings", &target, answer::siblings).await,
            Command::Put { target, value, ttl, options } => {
                self.write(&target, Some(value.into()), &WriteOptions { ttl, ..options }).await
            }
            Command::Del { target, options } => self.write(&target, None, &options).await,
            Command::Mget(Words { words, route }) => self.mget(&route, &words).await,
            Command::Mput(Words { words, route }) => self.mput(&route, &words).await,
            Command::Cas(cas) => self.cas(cas).await,
            Command::Incr { change, by } => self.incr(&change, by).await,
            Command::Expire { change, ttl } => self.expire(&change, Some(ttl)).await,
            Command::Persist(change) => self.expire(&change, None).await,
            Command::Ttl(target) => self.read("ttl", &target, answer::ttl).await,
            Command::Call(Words { words, route }) => self.call(&route, words).await.into(),
            Command::Outcome { op, key, settle, route } => self.outcome(&route, &key, op, settle).await,
            Command::Scan(range) => self.scan(range, Shows::Values).await.into(),
            Command::Keys(range) => self.scan(range, Shows::Keys).await.into(),
            Command::Count(range) => self.scan(range, Shows::Count).await.into(),
            Command::Watch { key, prefix, route } => self.watch(&route, key, prefix),
            Command::Unwatch if self.held.unfollow() => Reply::said("nothing is watched any more".to_owned()),
            Command::Unwatch => Reply::said("nothing was watched".to_owned()),
            Command::Lock { name, ttl, route } => {
                let bucket = self.bucket(&route);
                self.held.lock(&bucket, &name.into(), ttl).await.map_err(Failure::Lock).into()
            }
            Command::Unlock { name } => self.unlock(&name.into()).await.into(),
            Command::Level { level } => self.set_level(level),
            Command::Ring { key } => self.ring(key.map(Bytes::from).as_ref()),
            Command::Status => Reply::said(view::status(&self.cluster, self.level, self.region).await),
            Command::Help { command } => help(command.first()).into(),
            Command::Quit => Reply::said(String::new()),
            Command::Kill { node: Place::Node(node) } => self.kill(node).await.into(),
            Command::Kill { node: Place::Region(region) } => self.kill_region(region).await.into(),
            Command::Pause { node } => self.pause(node).await.into(),
            Command::Resume { node } => self.resume(node).await.into(),
            Command::Restart { node: Place::Node(node) } => self.restart(node).await.into(),
            Command::Restart { node: Place::Region(region) } => self.restart_region(region).await.into(),
            Command::Add { node, .. } => {
                let name = if let Some(Place::Node(name)) = node { Some(name) } else { None };
                self.change_members(Some(name), None, command.region().or(self.region)).await.into()
            }
            Command::Remove { node } => self.change_members(None, Some(node), None).await.into(),
            Command::Replace { node, with } => {
                self.change_members(Some(with), Some(node), self.cluster.regions().of(node)).await.into()
            }
            Command::Partition { sides: Sides::Groups(groups) } => self.partition(&groups).await.into(),
            Command::Partition { sides: Sides::OneWay { from, to } } => self.one_way(from, to).await.into(),
            Command::Slow { node, delay } => self.slow(node, delay).await.into(),
            Command::Latency { pair: Between::Regions(pair), round_trip } => {
                self.set_round_trip(&pair, round_trip).await.into()
            }
            Command::Latency { pair: Between::Nodes(pair), round_trip } => self.latency(pair, round_trip).await.into(),
            Command::Skew { node, skew_ms } => self.skew(node, skew_ms).await.into(),
            Command::Region { region } => self.move_client(region).await.into(),
            Command::Cut { region } => self.cut_off(region).await.into(),
            Command::Lose { prefix } => self.set_trap(prefix, WriteFault::LoseAnswer).await.into(),
            Command::Hold { prefix } => self.set_trap(prefix, WriteFault::Hold).await.into(),
            Command::Held => self.wait_until_held().await.into(),
            Command::Release => self.release().await.into(),
            Command::Heal => self.heal().await.into(),
            Command::Sync => self.sync().await.into(),
        }
    }

    async fn read(&self, operation: &'static str, target: &Target, tell: fn(&quorate_client::Read) -> String) -> Reply {
        let bucket = self.bucket(&target.route);
        let mut read = bucket.get(&target.key).await;
        if let Ok(found) = &read
            && (found.staleness(), bucket.name()) == (Some(quorate_client::Staleness::NoFeed), "default")
            && self.cluster.enable_feed().await.is_ok()
        {
            crate::output::note("within:T needs a change feed: the demo has turned it on for the bucket default");
            quorate_lab::cluster::until_local(&self.client, found.level(), target.key.as_bytes()).await;
            read = bucket.get(&target.key).await;
        }
        let story = self.story(operation, Access::Read, target, read.as_ref().map(quorate_client::Read::receipt));
        Reply {
            story,
            result: read
                .map(|read| tell(&read) + &self.detour(read.receipt()))
                .map_err(|error| self.failed(error, Access::Read, Some(&target.route))),
        }
    }

    async fn write(&self, target: &Target, value: Option<Bytes>, options: &WriteOptions) -> Reply {
        let bucket = self.bucket(&target.route);
        let (operation, done, write) = match value {
            Some(value) => ("put", "stored", bucket.put(&target.key, value)),
            None => ("del", "deleted", bucket.delete(&target.key)),
        };
        let written = options.applied_to(write).await;
        let story =
            self.story(operation, Access::Write, target, written.as_ref().map(quorate_client::Written::receipt));
        Reply {
            story,
            result: written
                .map(|written| answer::written(done, &written) + &self.detour(written.receipt()))
                .map_err(|error| self.failed(error, Access::Write, Some(&target.route))),
        }
    }

    async fn mget(&self, route: &Route, keys: &[String]) -> Reply {
        let line = |read: quorate_client::Read| match read.siblings() {
            [] => format!("{} has no value", Shown(read.key())),
            _ => answer::line(&read).1,
        };
        Reply::of_each(self.bucket(route).read_many(keys).await.into_iter().map(|read| read.map(line)).collect())
    }

    async fn mput(&self, route: &Route, words: &[String]) -> Reply {
        let (pairs, []) = words.as_chunks::<2>() else {
            return Err(Failure::Usage("the last key has no value; write mput KEY VALUE KEY VALUE ..".into())).into();
        };
        let written = self.bucket(route).write_many(pairs.iter().map(|[key, value]| (key, value.clone()))).await;
        let lines = pairs.iter().zip(written).map(|([key, _], written)| written.map(|_| format!("{key}    stored")));
        Reply::of_each(lines.collect())
    }

    async fn cas(&self, cas: command::Cas) -> Reply {
        let command::Change { target, repeat } = &cas.change;
        let expect = match cas.expect.expect(false) {
            Ok(expect) => expect,
            Err(error) => return Err(Failure::Usage(error.to_string())).into(),
        };
        let expecting = self.bucket(&target.route).cas(&target.key).expect(expect);
        let (done, change) = match cas.set {
            Some(value) => ("set", expecting.set(value)),
            None => ("deleted", expecting.delete()),
        };
        let change = cas.ttl.into_iter().fold(change, Change::ttl);
        let change = cas.fence.into_iter().fold(change, Change::fence);
        let changed = repeat.applied_to(change).in_full().await;
        let story = self.story("cas", Access::Write, target, changed.as_ref().map(Changed::receipt));
        let result = match changed {
            Ok(changed) => match &changed.value {
                Cas::Applied { .. } => Ok(answer::changed(done, &changed)),
                Cas::Conflict { current } => Err(Failure::Conflict(answer::conflict(target.key.as_bytes(), current))),
            },
            Err(error) => Err(self.failed(error, Access::Write, Some(&target.route))),
        };
        Reply { story, result }
    }

    async fn call(&self, route: &Route, words: Vec<String>) -> Result<String, Failure> {
        match quorate_gateway::call(&self.bucket(route), words.into_iter().map(Bytes::from).collect()).await {
            Ok(said) => Ok(Some(crate::kv::said_lines(&said))
                .filter(|it| !it.is_empty())
                .map_or("nothing".into(), |it| it.join("\n"))),
            Err(CallError::Refused(why) | CallError::Conflict(why)) => Err(Failure::Conflict(why)),
            Err(refused @ (CallError::Fenced | CallError::Siblings | CallError::OldNodes)) => {
                Err(Failure::Conflict(refused.to_string()))
            }
            Err(CallError::Failed(error)) => {
                let access = if error.operation().verb.is_mutation() { Access::Write } else { Access::Read };
                Err(self.failed(error, access, Some(route)))
            }
        }
    }

    async fn incr(&self, command::Change { target, repeat }: &command::Change, by: i64) -> Reply {
        let changed = repeat.applied_to(self.bucket(&target.route).incr(&target.key, by)).in_full().await;
        let story = self.story("incr", Access::Write, target, changed.as_ref().map(Changed::receipt));
        let tell = |changed: Changed<i64>| answer::changed(&changed.value.to_string(), &changed);
        Reply {
            story,
            result: changed.map(tell).map_err(|error| self.failed(error, Access::Write, Some(&target.route))),
        }
    }

    async fn expire(&self, command::Change { target, repeat }: &command::Change, ttl: Option<Duration>) -> Reply {
        let bucket = self.bucket(&target.route);
        let (operation, change, done) = match ttl {
            Some(ttl) => ("expire", bucket.expire(&target.key, ttl), expires_in(ttl)),
            None => ("persist", bucket.persist(&target.key), "it stays".to_owned()),
        };
        let changed = repeat.applied_to(change).in_full().await;
        let story = self.story(operation, Access::Write, target, changed.as_ref().map(Changed::receipt));
        let tell = |changed: Changed<bool>| {
            answer::changed(if changed.value { &done } else { "the key has no value" }, &changed)
        };
        Reply {
            story,
            result: changed.map(tell).map_err(|error| self.failed(error, Access::Write, Some(&target.route))),
        }
    }

    async fn outcome(&self, route: &Route, key: &str, op: OpId, settle: bool) -> Reply {
        let ask = self.bucket(route).outcome(key, op);
        let fate = if settle { ask.settle().await } else { ask.await };
        let result = fate.map(|fate| FateInWords(&fate).to_string());
        result.map_err(|error| self.failed(error, Access::Read, Some(route))).into()
    }

    async fn scan(&self, Range { prefix, after, limit, route }: Range, shows: Shows) -> Result<String, Failure> {
        let (bucket, mut wanted) = (self.bucket(&route), Wanted { limit, ..Wanted::default() });
        (wanted.range.prefix, wanted.range.after) = (prefix.unwrap_or_default().into(), after.map(Bytes::from));
        let wanted = &wanted.checked().map_err(|reason| Failure::Usage(reason.to_string()))?;
        let found = match shows {
            Shows::Values => answer::scanned(wanted, wanted.of(bucket.scan()).stream(), answer::line).await,
            Shows::Keys => answer::scanned(wanted, wanted.of(bucket.keys()).stream(), answer::key).await,
            Shows::Count => wanted.of(bucket.keys()).count().await.map(|count| count.to_string()),
        };
        found.map_err(|error| self.failed(error, Access::Read, Some(&route)))
    }

    fn watch(&mut self, route: &Route, key: Option<String>, prefix: Option<String>) -> Reply {
        let (watch, what) = match key {
            Some(key) => (self.bucket(route).watch(key), "the key is watched"),
            None => (self.bucket(route).watch_prefix(prefix.unwrap_or_default()), "keys that begin so are watched"),
        };
        self.held.follow(watch);
        Reply::said(format!("{what}, until `unwatch`"))
    }

    async fn unlock(&mut self, name: &Bytes) -> Result<String, Failure> {
        let released = self.held.unlock(name).await.ok_or_else(|| Failure::NotHeld(name.clone()))?;
        released.map_err(|error| self.failed(error, Access::Write, None))?;
        Ok(format!("the next one can have {}", Shown(name)))
    }

    fn bucket(&self, route: &Route) -> Bucket {
        let bucket = match &route.bucket {
            Some(name) => self.client.bucket(name.as_str()),
            None => self.client.default_bucket(),
        };
        let bucket = route.via.into_iter().fold(bucket, Bucket::via);
        route.level.or(self.level).into_iter().fold(bucket, Bucket::at_level)
    }

    fn story(
        &self,
        operation: &'static str,
        access: Access,
        target: &Target,
        result: Result<&Receipt, &Error>,
    ) -> Option<String> {
        let partitions = self.client.topology().ring.partitions;
        let bucket = target.route.bucket.as_ref().map_or("default", |name| name.as_str());
        let regions = self.client.regions();
        let level = target.route.level.or(self.level).map(|level| self.bucket(&target.route).scoped(level));
        let request = Request { operation, access, bucket, key: target.key.as_bytes(), partitions };
        target.explain.then(|| match result {
            Ok(receipt) => explain::answered(&regions, &request, receipt),
            Err(error) => explain::failed(&regions, &request, level, error),
        })
    }

    /// The failure, with the commands that would bring back the replicas that did not answer; any node if none is
    /// known, or the one that was asked for.
    fn failed(&self, error: Error, access: Access, route: Option<&Route>) -> Failure {
        let via = route.and_then(|route| route.via);
        let missing = answer::missing(error.replicas());
        let is_missing = |node: &Node| match (missing.as_slice(), via) {
            ([], None) => true,
            ([], Some(via)) => node.id() == via,
            (missing, _) => missing.contains(&node.id()),
        };
        let faults = self.cluster.faults();
        let is_cut =
            |node: &Node| faults.cuts_off(node.id()) || node.life() == Life::Running && faults.delays(node.id());
        let mending = self.mending(is_missing, is_cut);
        Failure::Operation { error: Box::new(error), access, mending }
    }

    /// The commands that bring back some nodes, and the links of those that are cut off.
    pub(super) fn mending(&self, is_meant: impl Fn(&Node) -> bool, is_cut: impl Fn(&Node) -> bool) -> Vec<String> {
        let nodes = || self.cluster.nodes().filter(|node| is_meant(node));
        let back = nodes().filter_map(|node| match node.life() {
            Life::Running => None,
            Life::Paused => Some(format!("resume {}", node.id())),
            Life::Dead => Some(match self.cluster.regions().of(node.id()).filter(|region| self.is_dead(*region)) {
                Some(region) => format!("restart {region}"),
                None => format!("restart {}", node.id()),
            }),
        });
        let mut commands = Vec::from_iter(back.chain(nodes().any(is_cut).then(|| "heal".to_owned())));
        commands.dedup();
        commands
    }

    fn set_level(&mut self, level: Option<Level>) -> Reply {
        self.level = level.or(self.level);
        Reply::said(match self.level {
            Some(level) => format!("{level}: {}", level.describe(self.cluster.spec().replicas())),
            None => {
                "each bucket's own level; of the bucket default it is quorum unless configured otherwise".to_owned()
            }
        })
    }

    async fn kill(&mut self, id: NodeId) -> Result<String, ClusterError> {
        self.cluster.kill(id)?;
        self.cluster.wait_until_noticed_dead(id).await?;
        let others = self.running_beside(id);
        let noticed = if others.is_empty() { String::new() } else { format!("; seen by {}", list(&others)) };
        Ok(format!("{id} is dead{noticed}\n  writes keep hints for it; `restart {id}` brings it back on its own data"))
    }

    async fn pause(&mut self, id: NodeId) -> Result<String, ClusterError> {
        let before = self.life(id)?;
        self.cluster.pause(id).await?;
        let already = if before == Life::Paused { ", as it was before" } else { "" };
        Ok(format!(
            "{id} is stopped{already}: its connections stay open and it says nothing\n  the others notice by its \
             silence, after 1.5s; `resume {id}` lets it go on"
        ))
    }

    async fn resume(&mut self, id: NodeId) -> Result<String, ClusterError> {
        let before = self.life(id)?;
        self.cluster.resume(id).await?;
        self.cluster.wait_until_connected_to(id).await?;
        let goes_on = if before == Life::Paused { "goes on" } else { "was not paused" };
        Ok(format!("{id} {goes_on}{}", self.connected_with(id)))
    }

    async fn restart(&mut self, id: NodeId) -> Result<String, ClusterError> {
        let (before, hints_before) = (self.life(id)?, self.hints_for(id).await);
        let began = Instant::now();
        self.cluster.restart(id).await?;
        let boot = self.cluster.status(id).await?.boot;
        let took = Duration::from_millis(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX));
        let stopped = match before {
            Life::Dead => "",
            Life::Running => " was running and was stopped first; it",
            Life::Paused => " was paused and was stopped first; it",
        };
        let (took, connected) = (humantime::format_duration(took), self.connected_with(id));
        let hints = answer::hints(hints_before, self.hints_for(id).await);
        Ok(format!("{id}{stopped} is back after {took}, boot {boot}{connected}\n  {hints}"))
    }

    pub(super) fn life(&self, id: NodeId) -> Result<Life, ClusterError> {
        self.cluster.node(id).map(Node::life)
    }

    /// Returns how many hints the other nodes keep for a node, counting the nodes that answer.
    async fn hints_for(&self, id: NodeId) -> u64 {
        let others = self.running_beside(id);
        let asked = join_all(others.into_iter().map(|other| self.cluster.status(other))).await;
        let views = asked.iter().flatten().flat_map(|status| &status.peers);
        views.filter(|peer| peer.node == id).map(|peer| peer.hints).sum()
    }

    async fn partition(&mut self, groups: &[BTreeSet<NodeId>]) -> Result<String, ClusterError> {
        self.cluster.partition(groups).await?;
        let sides: Vec<String> = groups.iter().map(|group| list(&group.iter().copied().collect::<Vec<_>>())).collect();
        Ok(format!(
            "messages between {} are lost\n  each side notices by silence, after 1.5s; `get K --via n1` asks n1's \
             side; `heal` mends it",
            sides.join(" | ")
        ))
    }

    async fn one_way(&mut self, from: NodeId, to: NodeId) -> Result<String, ClusterError> {
        self.cluster.one_way(from, to).await?;
        Ok(format!("messages from {from} to {to} are lost, answers too; those from {to} to {from} arrive"))
    }

    async fn slow(&mut self, node: NodeId, delay: Duration) -> Result<String, ClusterError> {
        self.cluster.slow(node, delay).await?;
        Ok(format!("messages from {node} to other nodes arrive {} later", humantime::format_duration(delay)))
    }

    async fn latency(&mut self, pair: Pair, round_trip: Duration) -> Result<String, ClusterError> {
        self.cluster.latency(pair, round_trip).await?;
        let [a, b] = pair.nodes();
        Ok(format!("a round trip between {a} and {b} takes {} more", humantime::format_duration(round_trip)))
    }

    async fn skew(&mut self, node: NodeId, skew_ms: i64) -> Result<String, ClusterError> {
        self.cluster.skew(node, skew_ms).await?;
        Ok(format!("the wall clock of {node} is wrong by {skew_ms:+}ms"))
    }

    async fn heal(&mut self) -> Result<String, ClusterError> {
        self.cluster.heal().await?;
        self.cluster.wait_until_connected().await?;
        Ok("no faults; all running nodes see each other".to_owned())
    }

    fn connected_with(&self, id: NodeId) -> String {
        let others = self.running_beside(id);
        let (seen, cut): (Vec<NodeId>, Vec<NodeId>) =
            others.into_iter().partition(|other| self.cluster.faults().connects(id, *other));
        let seen = if seen.is_empty() { String::new() } else { format!("; connected with {}", list(&seen)) };
        let cut = if cut.is_empty() { String::new() } else { format!("; still separated from {}", list(&cut)) };
        seen + &cut
    }

    fn running_beside(&self, id: NodeId) -> Vec<NodeId> {
        self.cluster
            .nodes()
            .filter(|node| node.id() != id && node.life() == Life::Running)
            .map(|node| node.id())
            .collect()
    }
}

impl Reply {
    /// Builds a reply with a line for each key of a batch. The reply is a failure if any key has failed.
    fn of_each(results: Vec<Result<String, Error>>) -> Self {
        let is_whole = results.iter().all(Result::is_ok);
        let lines: Vec<String> =
            results.into_iter().map(|line| line.unwrap_or_else(|error| error.to_string())).collect();
        Self { story: None, result: if is_whole { Ok(lines.join("\n")) } else { Err(Failure::Batch(lines)) } }
    }

    fn said(text: String) -> Self {
        Self { story: None, result: Ok(text) }
    }
}

impl<E: Into<Failure>> From<Result<String, E>> for Reply {
    fn from(result: Result<String, E>) -> Self {
        Self { story: None, result: result.map_err(Into::into) }
    }
}

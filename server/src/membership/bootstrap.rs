//! Bootstrap of a node whose data directory is empty. [`quorate_protocol::membership::bootstrap`] decides; this module
//! asks the other nodes, and answers those that are empty too, `quorate init` and `quorate support-bundle`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use quorate_config::Config;
use quorate_node::service::guard::{NodeCall, needs_secret};
use quorate_protocol::Options;
use quorate_protocol::admission::users::Principal;
use quorate_protocol::membership::bootstrap;
use quorate_protocol::membership::bootstrap::{Calls, Presence, Step};
use quorate_protocol::membership::layout::{Layout, Site};
use quorate_ring::NodeId;
use quorate_rpc::hello::waiting::{Answer, Request, receive_request, reply};
use quorate_rpc::hello::{Caller, Class, Hello, HelloError, HelloRefusal, HelloReply, answer, discover, receive_hello};
use quorate_rpc::kv::{Diagnostics, NotChanged};
use quorate_rpc::login::LoginRefusal;
use quorate_rpc::net::{Listener, Network, Stream};
use quorate_rpc::proof::PeerKey;
use quorate_rpc::tls::{Accepted, Tls};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::membership::join;
use crate::membership::join::JoinError;
use crate::net::accept::{ACCEPT_PAUSE, HELLO_TIMEOUT, is_for_this_node};

/// Pause between two rounds of discovery.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// How long `--init` waits for founders that are started at about the same time, and how often it asks them.
const FOUNDERS_WITHIN: Duration = Duration::from_millis(200);
const ASK_FOUNDERS_EVERY: Duration = Duration::from_millis(10);

/// How often the log repeats why the node waits.
const LOG_EVERY: Duration = Duration::from_secs(30);

/// The advice for an operator when the members cannot admit a node.
const NEEDS_MAJORITY: &str = "most members must be up with their data: start every node that has its disk; only for \
    disks that are gone for good, see `quorate node recover` and its --lost";

/// The advice for an operator when no node of the configuration has data.
const NEEDS_INIT: &str = "no node of the configuration has data. If a cluster has run, mount the disks or give --join; \
    to found a new, empty cluster, run `quorate init`";

/// Callers that are greeted at a time. Further ones wait.
const CALLERS_MAX: usize = 64;

/// The end of one round of questions.
enum Round {
    /// The node founds the cluster with this layout.
    Founds(Layout),
    /// The node joins, or is rebuilt, with this layout.
    Admitted(Layout),
    /// The node knows of no cluster, and waits for this reason.
    Alone(String),
    /// There is a cluster, and the node waits for this reason.
    Outside(String),
}

/// A node without a data directory.
pub(crate) struct Bootstrap<'a> {
    pub(crate) config: &'a Config,
    /// The layout with which this node's configuration would found a cluster.
    pub(crate) first: &'a Layout,
    pub(crate) network: &'a dyn Network,
    pub(crate) listener: &'a dyn Listener,
    pub(crate) tls: Option<&'a Tls>,
    pub(crate) options: Options,
    pub(crate) calls: Mutex<Calls>,
}

impl Bootstrap<'_> {
    /// Returns the first layout for `--init`, at a cluster version that all founders who answer can take part in.
    pub(crate) async fn found(&self) -> Layout {
        let ask = async {
            let until = Instant::now() + FOUNDERS_WITHIN;
            let mut answers = BTreeMap::new();
            loop {
                answers.append(&mut self.ask_all().await.0);
                if answers.len() + 1 == self.first.members().len() || Instant::now() >= until {
                    return bootstrap::founded_with(self.first, &answers);
                }
                sleep(ASK_FOUNDERS_EVERY).await;
            }
        };
        self.answering(ask, None).await
    }

    /// Waits until a node started with `--auto` may make its data directory, and returns the layout to begin with. With
    /// a `seed`, the node never founds a cluster. The reason for the wait is published in `waiting`.
    ///
    /// # Errors
    /// The cluster refuses the node for good.
    pub(crate) async fn run(&self, seed: Option<&str>, waiting: &watch::Sender<String>) -> Result<Layout, JoinError> {
        let (tell, mut told) = mpsc::channel(1);
        let ask = async {
            let (claim, mut logged, mut teller) = (rand::random(), Instant::now(), None);
            // A member may be in a call that will time out. Earlier releases pause up to twice `reconnect_max`.
            let peer = &self.config.peer;
            let listened = Instant::now() + peer.reconnect_max + peer.reconnect_max.max(peer.connect_timeout);
            loop {
                self.calls.lock().has_listened = Instant::now() > listened;
                let (round, is_told) = (self.round(seed, claim, teller.is_some()).await?, teller.is_some());
                if let Some(stream) = teller {
                    let _may_have_left = timeout(HELLO_TIMEOUT, reply(stream, &self.answer_to_init(&round))).await;
                }
                let why = match round {
                    Round::Founds(layout) | Round::Admitted(layout) => return Ok(layout),
                    Round::Alone(why) | Round::Outside(why) => why,
                };
                if !is_told && (waiting.send_replace(why.clone()) != why || logged.elapsed() >= LOG_EVERY) {
                    logged = Instant::now();
                    tracing::info!(node = %self.config.node.id, why, "the data directory is empty: waiting");
                }
                teller = timeout(ASK_EVERY, told.recv()).await.ok().flatten();
            }
        };
        self.answering(ask, Some(&tell)).await
    }

    fn answer_to_init(&self, round: &Round) -> Answer {
        let me = self.config.node.id;
        match round {
            Round::Founds(_) => Answer::Founded(self.config.cluster.id.to_string()),
            Round::Admitted(_) => Answer::KnowsCluster(format!("{me} has just joined it")),
            Round::Alone(why) => Answer::Waits(why.clone()),
            Round::Outside(why) => Answer::KnowsCluster(format!("{me} waits to join it ({why})")),
        }
    }

    async fn round(&self, seed: Option<&str>, claim: u64, is_told: bool) -> Result<Round, JoinError> {
        let me = self.config.node.id;
        let (answers, troubles) = self.ask_all().await;
        let mut calls = *self.calls.lock();
        calls.is_told |= is_told;
        let mut members: Vec<&str> = match bootstrap::step(self.first, me, &answers, calls, self.options) {
            Step::Ask(members) => members.iter().map(|node| self.first.members()[node].address.as_str()).collect(),
            _ if seed.is_some() => Vec::new(),
            Step::Called(member) => {
                return Ok(Round::Outside(format!(
                    "{member} calls this node as a member of its cluster, and the configuration does not list it. \
                     Mount the disk, or start this node with --join and the address of {member} to have it rebuilt"
                )));
            }
            Step::Found(first) => {
                tracing::info!(node = %me, "founding the cluster");
                return Ok(Round::Founds(*first));
            }
            Step::Wait { silent, differing } if silent.is_empty() && differing.is_empty() => {
                let why =
                    if calls.is_told { "listening briefly for members of an existing cluster" } else { NEEDS_INIT };
                return Ok(Round::Alone(why.to_owned()));
            }
            Step::Wait { silent, differing } => {
                return Ok(Round::Alone(why_not_founded(self.first, &silent, &differing, &troubles)));
            }
        };
        members.extend(seed);
        let (site, mut why) = (&self.first.members()[&me], String::new());
        let request = |known: &Layout| {
            Ok(bootstrap::request(known, me, Site::clone(site), claim).in_region(self.config.node.region))
        };
        for member in members {
            match join::ask(self.network, self.config, member, request).await {
                Ok(layout) if layout.admits(me, claim) => {
                    let is_rebuilt = layout.is_refilling(me);
                    let how = if is_rebuilt { "rebuilding this node from the others" } else { "joining the cluster" };
                    tracing::info!(node = %me, member, "{how}");
                    return Ok(Round::Admitted(Arc::unwrap_or_clone(layout)));
                }
                Ok(_) => why = format!("{me} has had another data directory: asking for a new one"),
                Err(error) if error.is_final() => return Err(error),
                Err(error @ JoinError::Refused(NotChanged::Disagreed { .. })) => {
                    why = format!("{}; {NEEDS_MAJORITY}", error.in_full());
                }
                Err(error) => why = error.in_full(),
            }
        }
        Ok(Round::Outside(why))
    }

    /// Asks the other nodes of the configuration. Returns their answers, and the errors of the nodes that gave none.
    async fn ask_all(&self) -> (BTreeMap<NodeId, Presence>, BTreeMap<NodeId, HelloError>) {
        let within = self.config.peer.connect_timeout;
        let others = self.first.members().iter().filter(|(node, _)| **node != self.config.node.id);
        let asked = others.map(|(node, site)| async move {
            let late = |_| HelloError::Io(std::io::ErrorKind::TimedOut.into());
            (*node, timeout(within, self.ask(*node, &site.address)).await.map_err(late).flatten())
        });
        let (mut answers, mut troubles) = (BTreeMap::new(), BTreeMap::new());
        for (node, answer) in join_all(asked).await {
            match answer {
                Ok(presence) => _ = answers.insert(node, presence),
                Err(trouble) => _ = troubles.insert(node, trouble),
            }
        }
        (answers, troubles)
    }

    async fn ask(&self, to: NodeId, address: &str) -> Result<Presence, HelloError> {
        let from = Some(Caller { node: self.config.node.id, to, remembers: None });
        let hello = Hello { from, ..Hello::of_client(Some(self.config.cluster.id.as_str()), Class::Discovery) };
        discover(&mut self.network.connect(address).await?, &hello).await
    }

    /// Answers other empty nodes and operators while `work` runs, and notes the calls of members. The connection of an
    /// operator who says to found the cluster goes to `tell`.
    async fn answering<T>(&self, work: impl Future<Output = T>, tell: Option<&mpsc::Sender<Stream>>) -> T {
        let answer_all = async {
            let callers = stream::repeat(()).then(|()| self.listener.accept());
            let greet = |accepted| async move {
                match accepted {
                    Ok((stream, _)) => drop(timeout(HELLO_TIMEOUT, self.greet(stream, tell)).await),
                    Err(_no_descriptor) => sleep(ACCEPT_PAUSE).await,
                }
            };
            callers.for_each_concurrent(CALLERS_MAX, greet).await;
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            biased;
            done = work => done,
            never = answer_all => match never {},
        }
    }

    async fn greet(&self, stream: Stream, tell: Option<&mpsc::Sender<Stream>>) -> Result<(), HelloError> {
        let (mut stream, shown) = match self.tls {
            Some(tls) => match tls.accept(stream).await? {
                Accepted::Encrypted(stream, shown) => (stream, shown),
                Accepted::Plain(mut stream) => {
                    let (_, version) = receive_hello(&mut stream).await?;
                    let refusal = HelloReply::Refused(HelloRefusal::Login(LoginRefusal::NoTls));
                    return answer(&mut stream, version, &refusal).await;
                }
            },
            None => (stream, Principal::Anybody),
        };
        let (hello, version) = receive_hello(&mut stream).await?;
        if let (Class::Waiting, Some(tell)) = (hello.class, tell) {
            return self.attend(stream, &shown, tell).await;
        }
        let Some(from) = hello.from else { return Ok(()) };
        let is_that_node = [Principal::Anybody, Principal::Node(from.node)].contains(&shown);
        let reply = match is_for_this_node(self.config, &hello) {
            Ok(()) if hello.class == Class::Peer && is_that_node => {
                self.calls.lock().hear(self.first, from.node);
                return Ok(());
            }
            _ if hello.class != Class::Discovery => return Ok(()),
            Ok(()) if !is_that_node => HelloReply::Refused(HelloRefusal::Login(LoginRefusal::NotThatNode)),
            Ok(()) => HelloReply::Presence(Presence::empty(self.first)),
            Err(refusal) => HelloReply::Refused(refusal),
        };
        answer(&mut stream, version, &reply).await
    }

    /// Serves an operator. The node has no users yet, so only the certificates of `admin` and of nodes count.
    async fn attend(
        &self,
        mut stream: Stream,
        shown: &Principal,
        tell: &mpsc::Sender<Stream>,
    ) -> Result<(), HelloError> {
        let cluster = &self.config.cluster;
        let key = cluster.secret.as_ref().map(|secret| PeerKey::new(cluster.id.as_str(), secret.expose()));
        let (request, is_proven) = receive_request(&mut stream, rand::random(), key.as_ref()).await?;
        let now_s = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs());
        let answer = match (NodeCall::Users.check(shown, self.first, now_s), request) {
            (Err(_), _) => {
                Answer::Denied("a node without data accepts only the certificate of admin or of a node".into())
            }
            (Ok(()), Request::Diagnostics) => {
                let diagnostics =
                    Diagnostics { settings: self.config.render(), reloaded: None, log: crate::log::recent() };
                Answer::Diagnostics(self.config.node.id, diagnostics)
            }
            (Ok(()), Request::Found) if needs_secret(shown) && !is_proven => {
                Answer::Denied(NotChanged::NotProven.to_string())
            }
            (Ok(()), Request::Found) => {
                let _has_begun_meanwhile = tell.send(stream).await;
                return Ok(());
            }
        };
        reply(stream, &answer).await
    }
}

fn why_not_founded(
    first: &Layout,
    silent: &[NodeId],
    differing: &[NodeId],
    troubles: &BTreeMap<NodeId, HelloError>,
) -> String {
    let silent = silent.iter().map(|node| match troubles.get(node) {
        Some(HelloError::Io(error)) if quorate_rpc::net::UnknownHost::is_cause_of(error) => format!("{node}: {error}"),
        Some(HelloError::Io(_)) | None => format!("{node} does not answer at {}", first.members()[node].address),
        Some(trouble) => format!("{node}: {trouble}"),
    });
    let regions = if first.regions().is_empty() { "" } else { " (each founder must list the regions of all)" };
    let differing = differing.iter().map(|node| format!("{node} has other [cluster] or [[bucket]] sections{regions}"));
    let reasons: Vec<String> = silent.chain(differing).collect();
    format!("`quorate init` founds a cluster only when all its nodes answer and agree; {}", reasons.join("; "))
}

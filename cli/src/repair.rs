//! Repair commands: `quorate sync` and `quorate scrub` start an anti-entropy sync or a scrub on all nodes, and wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate_client::{Client, Error};
use quorate_protocol::membership::layout::Layout;
use quorate_ring::NodeId;
use quorate_rpc::kv::{PeerStatus, Status};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::args::globals::{Globals, Output, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{DamageWatch, LayoutError, newest};
use crate::output;
use crate::output::progress::Display;

/// The pause between status polls.
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Run anti-entropy now (alias: repair).
///
/// It waits until every acknowledged write is on all of its replicas that are up.
///
/// Nodes regularly compare their Merkle trees, and pull what they lack. This command starts that now, and reports when
/// each node is done. A node that is down does it when it is back. Stop the command whenever you like: the nodes go on.
#[derive(Clone, Debug, Args)]
pub(crate) struct SyncCommand {}

/// Find and repair damaged files.
///
/// Every node reads all its data, as it does once a week anyway. It restores the keys of a damaged file from the other
/// replicas while it runs. The command waits for that, too. Stop it whenever you like: the nodes go on.
#[derive(Clone, Debug, Args)]
pub(crate) struct ScrubCommand {}

/// The repair that the nodes are asked to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Anti-entropy sync: each node pulls what it lacks.
    Sync,
    /// Scrub: each node reads all its files, to find damage.
    Scrub,
}

impl Job {
    async fn ask(self, client: &Client, node: NodeId) -> Result<(), Error> {
        match self {
            Self::Sync => client.compare(node).await,
            Self::Scrub => client.scrub(node).await,
        }
    }

    /// Returns the nodes that have missed the request, unless all have.
    async fn ask_all(self, client: &Client, all: &[NodeId]) -> Result<Vec<NodeId>, Error> {
        let asked = join_all(all.iter().map(|node| self.ask(client, *node))).await;
        let missed = Vec::from_iter(all.iter().zip(&asked).filter(|(_, it)| it.is_err()).map(|(node, _)| *node));
        asked.into_iter().find_map(Result::err).filter(|_| missed.len() == all.len()).map_or(Ok(missed), Err)
    }

    /// Returns whether the node has done the job since the command began. `asked` and `answered` count from that
    /// beginning to this poll.
    fn is_done(
        self,
        status: &Status,
        all: &[NodeId],
        down: &[NodeId],
        (asked, answered): (Duration, Duration),
    ) -> bool {
        match self {
            Self::Sync => is_synced(status, all, down, asked),
            // The scrub began at once and is not requested again, so use the wider bound.
            Self::Scrub => status.damaged_files.is_empty() && is_since(status.scrubbed_ms, answered),
        }
    }

    fn done(self) -> &'static str {
        match self {
            Self::Sync => "has everything",
            Self::Scrub => "can read all that it holds",
        }
    }

    fn later(self) -> &'static str {
        match self {
            Self::Sync => "it takes what it lacks when it is back",
            Self::Scrub => "run the command again when it is back",
        }
    }
}

#[derive(Serialize)]
struct SyncFields {
    outcome: &'static str,
    nodes: Vec<SyncedNode>,
    /// Nodes that did not answer.
    down: Vec<String>,
}

#[derive(Serialize)]
struct SyncedNode {
    node: String,
    seconds: f64,
}

/// Shows how many nodes are done, and how many records they have pulled meanwhile.
struct Progress {
    display: Option<Display>,
    /// Each node's count of pulled records, at its first answer and at its last.
    pulled: BTreeMap<NodeId, (u64, u64)>,
}

impl Progress {
    fn new(nodes: usize, is_shown: bool) -> Self {
        Self { display: is_shown.then(|| Display::new("nodes are done", Some(nodes as u64))), pulled: BTreeMap::new() }
    }

    fn note(&self, text: std::fmt::Arguments<'_>) {
        self.display.iter().for_each(|display| display.note(text));
    }

    fn show<'a>(&mut self, done: usize, answers: impl Iterator<Item = &'a Status>) {
        for status in answers {
            let pulled = status.peers.iter().map(|peer| peer.pulled).sum();
            self.pulled.entry(status.node).or_insert((pulled, pulled)).1 = pulled;
        }
        let taken = self.pulled.values().map(|(first, last)| last.saturating_sub(*first)).sum();
        let taken = format!("{} taken", output::Count(taken, "record"));
        self.display.iter_mut().for_each(|display| display.at(done as u64, &taken));
    }
}

/// Runs one of the commands.
///
/// # Errors
/// Exit 6 if no node answers, or damage cannot heal; [`CliError::Stdout`].
pub(crate) async fn run(job: Job, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let Done { synced, down, damage } = until_done(job, &client, true).await?;
    if job == Job::Scrub && down.is_empty() {
        until_refilled(&client, damage).await?;
    }
    if globals.output == Output::Json {
        let nodes =
            synced.iter().map(|(node, took)| SyncedNode { node: node.to_string(), seconds: took.as_secs_f64() });
        let down = down.iter().map(ToString::to_string).collect();
        output::print_json(&SyncFields { outcome: "ok", nodes: nodes.collect(), down })?;
    }
    Ok(Exit::Ok)
}

/// The nodes at the end of a job.
pub(crate) struct Done {
    /// The nodes that have done the job, each with the time that it took.
    synced: BTreeMap<NodeId, Duration>,
    down: Vec<NodeId>,
    damage: DamageWatch,
}

/// Asks all nodes for a job, and waits until those that answer have done it. With `is_shown`, stderr gets the progress.
pub(crate) async fn until_done(job: Job, client: &Client, is_shown: bool) -> Result<Done, CliError> {
    let begun = Instant::now();
    let all: Vec<NodeId> = client.topology().addresses.iter().map(|(node, _)| *node).collect();
    let mut synced = BTreeMap::new();
    let mut down: Vec<NodeId> = Vec::new();
    let (mut damaged, mut blocked) = (BTreeSet::new(), BTreeSet::new());
    let mut unasked = job.ask_all(client, &all).await?;
    let (mut progress, mut damage) = (Progress::new(all.len(), is_shown), DamageWatch::new());
    while synced.len() + down.len() < all.len() {
        damage.check(client).await?;
        let waiting: Vec<NodeId> =
            all.iter().copied().filter(|node| !synced.contains_key(node) && !down.contains(node)).collect();
        let polled = begun.elapsed();
        let answers = join_all(waiting.iter().map(|node| client.status_of(*node))).await;
        let times = (polled, begun.elapsed());
        progress.show(synced.len() + down.len(), answers.iter().flatten());
        for (node, answer) in waiting.into_iter().zip(answers) {
            match answer {
                Err(_) => {
                    progress.note(format_args!("{node} does not answer: {}", job.later()));
                    down.push(node);
                }
                // The node has started since the first request.
                Ok(_) if unasked.contains(&node) && job.ask(client, node).await.is_ok() => {
                    unasked.retain(|it| *it != node)
                }
                Ok(status) if job.is_done(&status, &all, &down, times) => {
                    let took = begun.elapsed();
                    progress.note(format_args!("{node} {} after {:.1} s", job.done(), took.as_secs_f64()));
                    synced.insert(node, took);
                }
                Ok(status) => {
                    let is_cut_off =
                        |peer: &&PeerStatus| !peer.up && all.contains(&peer.node) && !down.contains(&peer.node);
                    if let Some(peer) = status.peers.iter().find(is_cut_off).filter(|_| job == Job::Sync) {
                        // The node syncs by itself as soon as it reaches the peer.
                        if polled > POLL_EVERY && blocked.insert(node) {
                            progress.note(format_args!("{node} waits for {}, which it does not reach", peer.node));
                        }
                    } else if job == Job::Sync {
                        // A sync that began right at the start may seem too old, and the next is not due soon.
                        let _unanswered = job.ask(client, node).await;
                    }
                    for file in status.damaged_files.into_iter().filter(|_| job == Job::Scrub) {
                        if damaged.insert((node, file.clone())) {
                            progress.note(format_args!(
                                "{node}: {file} is damaged; what it held is taken from the other replicas"
                            ));
                        }
                    }
                }
            }
        }
        sleep(POLL_EVERY).await;
    }
    progress.display.into_iter().for_each(Display::end);
    Ok(Done { synced, down, damage })
}

/// Waits until all nodes have restored what damaged files held. Only then is damage on another node safe.
async fn until_refilled(client: &Client, mut damage: DamageWatch) -> Result<(), LayoutError> {
    let mut is_noted = false;
    let refills = |layout: &Layout| layout.iter().any(|(_, placed)| !placed.refilling.is_empty());
    while newest(client).await.is_ok_and(|(_, layout)| refills(&layout)) {
        if !std::mem::replace(&mut is_noted, true) {
            output::note("what was lost is taken from the other replicas");
        }
        damage.check(client).await?;
        sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Returns whether the node has synced with every peer that is not `down` since the command began, and has no hints for
/// those peers. The command began `began_before` ahead of this poll. Returns `false` if the node cannot reach such a
/// peer.
fn is_synced(status: &Status, all: &[NodeId], down: &[NodeId], began_before: Duration) -> bool {
    let is_recent = |peer: &PeerStatus| peer.hints == 0 && is_since(peer.compared_ms, began_before);
    status.peers.iter().filter(|peer| all.contains(&peer.node) && !down.contains(&peer.node)).all(is_recent)
}

fn is_since(ago_ms: Option<u64>, began_before: Duration) -> bool {
    ago_ms.is_some_and(|ago| u128::from(ago) < began_before.as_millis())
}

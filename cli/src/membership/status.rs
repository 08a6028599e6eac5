//! `quorate status`: what each node reports about itself and its peers.
//!
//! A node that does not answer is a line of the answer, not a failure of the command, unless it was asked for by name.
//!
//! A node's number of records is the storage engine's estimate, and is labelled as such. The estimate counts
//! overwritten versions too until they are compacted, so replicas with the same records show different numbers.

pub(super) mod healing;
pub(crate) mod links;
mod moves;
mod outgrown;
mod partitions;
mod safety;
mod warnings;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures::future::{join, join_all};
use quorate_client::{Client, Error};
use quorate_gateway::{RegionLink, SafetyFields, region_links};
use quorate_protocol::api::failure::Micros;
use quorate_ring::NodeId;
use quorate_rpc::kv::{PeerStatus, Status};
use serde::Serialize;

use self::healing::HealingFields;
use self::moves::RebalanceFields;
use self::safety::FailOn;
use crate::args::globals::{Globals, Output, client};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout;
use crate::output::{self, Columns};

/// Show the health of the nodes.
///
/// The first line says whether all keys can be served, and how many more nodes may fail. A node that does not answer is
/// a line of the table. The exit code is 6 if some keys cannot be served at quorum, if the node of --node does not
/// answer, or if a bucket of an earlier release keeps fewer than three copies that nobody has confirmed.
///
/// The number of records is the storage engine's estimate: it counts overwritten versions until they are compacted, so
/// replicas that hold the same may show different numbers.
///
/// With regions, a second table has the round trip and the lag of each pair. Lag is the age of the oldest write that is
/// not known to have arrived.
#[derive(Clone, Debug, Args)]
pub(crate) struct StatusCommand {
    /// Only this node.
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,

    /// Print the nodes' metrics instead, in Prometheus' text format.
    #[arg(long)]
    metrics: bool,

    /// Show each node's partitions instead: their last anti-entropy sync, what differed, and which replicas hold up the
    /// purge of tombstones.
    #[arg(long, conflicts_with = "metrics")]
    partitions: bool,

    /// End with 6 if the cluster is in this state, or in a worse one.
    #[arg(long, value_name = "STATE", default_value = "unavailable", conflicts_with_all = ["metrics", "partitions"])]
    fail_on: FailOn,
}

#[derive(Serialize)]
struct StatusFields {
    outcome: &'static str,
    cluster: String,
    epoch: u64,
    /// `None` if no node tells where keys live.
    safety: Option<SafetyFields>,
    #[serde(flatten)]
    moves: RebalanceFields,
    /// What the cluster does about nodes that are down, and the disks that need a person.
    healing: Vec<HealingFields>,
    nodes: Vec<NodeAnswer<NodeFields>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    region_links: Vec<RegionLink>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct AnswersFields<T> {
    outcome: &'static str,
    nodes: Vec<NodeAnswer<T>>,
}

/// One node's answer, or why there is none.
#[derive(Serialize)]
struct NodeAnswer<T> {
    node: String,
    address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten)]
    answer: Option<T>,
}

#[derive(Serialize)]
struct MetricsText {
    text: String,
}

#[derive(Serialize)]
struct NodeFields {
    version: String,
    boot: u32,
    uptime_seconds: u64,
    writable: bool,
    faults_enabled: bool,
    partitions: u64,
    /// The number of records, as the storage engine estimates it.
    records_estimated: u64,
    /// The number of tombstones. A tombstone is purged once all replicas have seen the delete.
    records_deleted: u64,
    disk_bytes: u64,
    requests_in_flight: u64,
    /// The reason why the node serves no requests, if that is the case.
    refusal: Option<String>,
    /// Whether the node serves the eventual levels despite the refusal.
    provisional: bool,
    peers: Vec<PeerFields>,
    /// The planted bug with which the node runs, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    bug: Option<String>,
    /// The table files that the node found damaged. Their keys are left to the other replicas.
    damaged_files: Vec<String>,
}

#[derive(Serialize)]
struct PeerFields {
    node: String,
    address: String,
    up: bool,
    trouble: Option<String>,
    rtt_micros: Option<u64>,
    hints: u64,
    hint_bytes: u64,
    /// The age of the oldest hint.
    hint_ms: Option<u64>,
    /// Milliseconds since the node last held all that this peer held. `None` before the first anti-entropy sync since
    /// it started.
    compared_ms: Option<u64>,
    /// Records that the node has pulled from this peer since it started.
    pulled: u64,
    pulled_bytes: u64,
    /// Milliseconds since a hint for this peer was last dropped.
    hint_dropped_ms: Option<u64>,
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for a node that is no member, 6 if no node answers, or not the one asked for; [`CliError::Stdout`].
pub(crate) async fn run(command: &StatusCommand, globals: &Globals) -> Result<Exit, CliError> {
    let connected = client(globals)?.operator().connect().await;
    let client = connected.map_err(CliError::from)?;
    let topology = client.topology();
    let asked: Vec<NodeId> = match command.node {
        Some(node) => vec![node],
        None => topology.addresses.iter().map(|(node, _)| *node).collect(),
    };
    let must_answer = command.node.is_some();
    if command.metrics {
        let answers = join_all(asked.iter().map(|node| client.metrics_of(*node))).await;
        let nodes = collect(&client, &asked, answers, must_answer, |text| MetricsText { text })?;
        print_metrics(nodes, globals.output)?;
    } else if command.partitions {
        let answers = join_all(asked.iter().map(|node| client.partitions_of(*node))).await;
        partitions::print(collect(&client, &asked, answers, must_answer, partitions::fields)?, globals.output)?;
    } else {
        return show_health(&client, asked, command, globals.output).await;
    }
    Ok(Exit::Ok)
}

/// Returns what `quorate status --output json` prints.
pub(crate) async fn as_json(client: &Client) -> Result<serde_json::Value, CliError> {
    let command = StatusCommand { node: None, metrics: false, partitions: false, fail_on: FailOn::Unavailable };
    let (fields, _) = health(client, client.nodes(), &command).await?;
    Ok(serde_json::to_value(fields).expect("the fields are plain data"))
}

async fn show_health(
    client: &Client,
    asked: Vec<NodeId>,
    command: &StatusCommand,
    output: Output,
) -> Result<Exit, CliError> {
    let (fields, exit) = health(client, asked, command).await?;
    let printed = match output {
        Output::Json => output::print_json(&fields),
        Output::Table | Output::Raw => print_health(fields),
    };
    // `status --fail-on degraded | head -1` must keep its exit code.
    printed.or_else(|error| if error.is_closed_pipe() { Ok(()) } else { Err(error) }).map(|()| exit)
}

async fn health(
    client: &Client,
    asked: Vec<NodeId>,
    command: &StatusCommand,
) -> Result<(StatusFields, Exit), CliError> {
    let answers = join_all(asked.iter().map(|node| client.status_of(*node))).await;
    let statuses = Vec::from_iter(answers.iter().flatten().cloned());
    let pace = statuses.iter().map(|status| (status.moved, status.moved_in_ms)).max().unwrap_or_default();
    let silent: Vec<_> = asked.iter().zip(&answers).filter(|(_, it)| it.is_err()).map(|(node, _)| *node).collect();
    let mut region_links = region_links(client, &statuses).await;
    region_links
        .retain(|link| asked.iter().any(|node| client.regions().of(*node).is_some_and(|it| it.to_string() == link.to)));
    let mut nodes = collect(client, &asked, answers, command.node.is_some(), NodeFields::from)?;
    let layout = layout::newest(client).await.ok().map(|(_, layout)| layout);
    let (safety, moves, healing) = match &layout {
        Some(layout) => {
            let (moves, healing) =
                join(RebalanceFields::ask(client, layout, pace, &silent), healing::ask(client, layout, &silent)).await;
            (safety::of(layout, &statuses, &silent), moves, healing)
        }
        None => Default::default(),
    };
    let answering = asked.into_iter().filter(|node| !silent.contains(node));
    let mut warnings =
        <[_; 2]>::from(join(warnings::ask(client, answering.clone()), links::warnings(client, answering)).await)
            .concat();
    let (ring, regions, topology) = (client.ring(), client.regions(), client.topology());
    let table = topology.buckets.iter().max_by_key(|it| it.replicas).and_then(|bucket| regions.table(&ring, bucket));
    warnings.extend(table.and_then(|table| outgrown::warning(&ring, &regions, table)));
    warnings.extend(table.into_iter().flat_map(|table| outgrown::small_zones(&ring, &regions, table)));
    warnings.extend(layout.iter().flat_map(|layout| safety::copies(layout)));
    for NodeAnswer { node, answer, .. } in &mut nodes {
        let is_provisional = warnings.contains(&format!("{node} {}", warnings::PROVISIONAL));
        answer.iter_mut().for_each(|answer| answer.provisional = is_provisional);
    }
    let fails = command.fail_on.is_met(safety) || layout.is_some_and(|it| it.unconfirmed_copies().next().is_some());
    let (outcome, exit) = if fails { ("failed", Exit::Unavailable) } else { ("ok", Exit::Ok) };
    let (cluster, epoch) = (topology.cluster.clone(), topology.ring.epoch.0);
    let fields = StatusFields {
        outcome,
        cluster,
        epoch,
        safety: safety.map(Into::into),
        moves,
        healing,
        nodes,
        region_links,
        warnings,
    };
    Ok((fields, exit))
}

fn collect<A, T>(
    client: &Client,
    asked: &[NodeId],
    answers: Vec<Result<A, Error>>,
    must_answer: bool,
    fields: impl Fn(A) -> T,
) -> Result<Vec<NodeAnswer<T>>, CliError> {
    let topology = client.topology();
    let address =
        |node| topology.addresses.iter().find(|(member, _)| *member == node).map(|(_, address)| address.clone());
    let answer = |(node, answer): (&NodeId, Result<A, Error>)| {
        let region = client.regions().of(*node).map(String::from);
        let (node, address) = (node.to_string(), address(*node).unwrap_or_default());
        match answer {
            Ok(answer) => Ok(NodeAnswer { node, address, region, up: true, error: None, answer: Some(fields(answer)) }),
            Err(error) if must_answer => Err(CliError::from(error)),
            Err(error) => {
                Ok(NodeAnswer { node, address, region, up: false, error: Some(error.to_string()), answer: None })
            }
        }
    };
    asked.iter().zip(answers).map(answer).collect()
}

impl From<Status> for NodeFields {
    fn from(status: Status) -> Self {
        Self {
            version: status.version,
            boot: status.boot,
            uptime_seconds: status.uptime_seconds,
            writable: status.writable,
            faults_enabled: status.faults_enabled,
            partitions: status.partitions,
            records_estimated: status.records,
            records_deleted: status.records_deleted,
            disk_bytes: status.disk_bytes,
            requests_in_flight: status.requests_in_flight,
            provisional: false,
            refusal: status.refusal.map(|refusal| refusal.to_string()),
            peers: status.peers.into_iter().map(PeerFields::from).collect(),
            bug: status.bug,
            damaged_files: status.damaged_files,
        }
    }
}

impl From<PeerStatus> for PeerFields {
    fn from(peer: PeerStatus) -> Self {
        Self {
            node: peer.node.to_string(),
            address: peer.address,
            up: peer.up,
            trouble: peer.trouble.map(|trouble| trouble.to_string()),
            rtt_micros: peer.rtt_micros,
            hints: peer.hints,
            hint_bytes: peer.hint_bytes,
            hint_ms: peer.hint_ms,
            compared_ms: peer.compared_ms,
            pulled: peer.pulled,
            pulled_bytes: peer.pulled_bytes,
            hint_dropped_ms: peer.hint_dropped_ms,
        }
    }
}

fn print_metrics(nodes: Vec<NodeAnswer<MetricsText>>, output: Output) -> Result<(), CliError> {
    if output == Output::Json {
        return output::print_json(&AnswersFields { outcome: "ok", nodes });
    }
    let several = nodes.len() > 1;
    for node in nodes {
        match (node.answer, node.error) {
            (Some(metrics), _) if several => {
                output::print(format_args!("# node {}\n{}", node.node, metrics.text.trim_end()))?
            }
            (Some(metrics), _) => output::print(metrics.text.trim_end())?,
            (None, error) => output::note(error.unwrap_or_default()),
        }
    }
    Ok(())
}

fn print_health(fields: StatusFields) -> Result<(), CliError> {
    let StatusFields { cluster, epoch, safety, moves, healing, nodes, region_links, warnings, .. } = fields;
    output::print(safety.map_or_else(|| "No node says whether all keys can be served.".to_owned(), |it| it.summary))?;
    output::print(format_args!("cluster {cluster}, epoch e{epoch}\n\n{}", status_table(&nodes)))?;
    if !region_links.is_empty() {
        output::print(format_args!("\n{}", links_table(region_links)))?;
    }
    warnings.iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    awaited(&nodes).into_iter().chain(out_of_hints(&nodes)).for_each(output::note);
    healing.into_iter().for_each(|it| output::note(it.message));
    if moves.partitions_moving > 0 {
        output::note(moves.describe());
    }
    for NodeAnswer { node, error, answer, .. } in nodes {
        if let Some(error) = error {
            output::note(error);
        }
        let Some(NodeFields { refusal, bug, damaged_files, .. }) = answer else { continue };
        if !damaged_files.is_empty() {
            output::note(format_args!(
                "{node} cannot read {}; `quorate scrub` waits until that has healed, or says why it cannot",
                damaged_files.join(", ")
            ));
        }
        if let Some(refusal) = refusal {
            output::note(format_args!("{node} {refusal}"));
        }
        if let Some(bug) = bug {
            output::note(format_args!("{node} has the planted bug {bug}: it breaks its promises on purpose"));
        }
    }
    Ok(())
}

/// A line for each member that is down: the hints and tombstones kept for it.
fn awaited(nodes: &[NodeAnswer<NodeFields>]) -> Vec<String> {
    let answers = nodes.iter().filter_map(|node| node.answer.as_ref());
    let mut waiting = BTreeMap::<&str, Vec<(&NodeFields, &PeerFields)>>::new();
    for (answer, peer) in answers.flat_map(|answer| answer.peers.iter().map(move |peer| (answer, peer))) {
        // A node that has left the cluster has no address, and does not come back.
        if !peer.up && !peer.address.is_empty() {
            waiting.entry(&peer.node).or_default().push((answer, peer));
        }
    }
    let line = |(down, seen): (&str, Vec<(&NodeFields, &PeerFields)>)| {
        let hints: u64 = seen.iter().map(|(_, peer)| peer.hints).sum();
        let oldest = Duration::from_secs(seen.iter().filter_map(|(_, peer)| peer.hint_ms).max().unwrap_or(0) / 1_000);
        let deleted = seen.iter().map(|(answer, _)| answer.records_deleted).max().unwrap_or(0);
        let hints =
            (hints > 0).then(|| format!("hints: {hints} (the oldest for {})", humantime::format_duration(oldest)));
        let deleted = (deleted > 0).then(|| format!("records of deleted keys: {deleted}"));
        let kept: Vec<String> = hints.into_iter().chain(deleted).collect();
        let kept = if kept.is_empty() { "nothing".to_owned() } else { kept.join(", ") };
        if nodes.iter().any(|it| it.node == down && it.up) {
            let misses = |it: &&NodeAnswer<NodeFields>| {
                it.answer.iter().flat_map(|it| &it.peers).any(|it| it.node == down && !it.up)
            };
            let from = Vec::from_iter(nodes.iter().filter(misses).map(|it| it.node.as_str())).join(", ");
            return format!("{down} runs, but is cut off from {from}; kept for it: {kept}");
        }
        format!(
            "{down} is down or cut off; kept for it: {kept}. When it is back, it gets what else it lacks by comparing"
        )
    };
    waiting.into_iter().map(line).collect()
}

/// A line for each node whose hints were dropped, unless it has synced with all live peers since.
fn out_of_hints(nodes: &[NodeAnswer<NodeFields>]) -> Vec<String> {
    let answers = || nodes.iter().filter_map(|node| Some((&node.node, node.answer.as_ref()?)));
    let line = |keeper: &String, peer: &PeerFields| {
        let (target, dropped_ms) = (&peer.node, peer.hint_dropped_ms?);
        let is_since = |other: &PeerFields| !other.up || other.compared_ms.is_some_and(|ms| ms < dropped_ms);
        let is_healed = peer.up && answers().any(|(node, its)| node == target && its.peers.iter().all(is_since));
        let when = ago(dropped_ms);
        (!is_healed).then(|| format!("hints for {target} ran out at {keeper} {when}: comparing takes over"))
    };
    answers().flat_map(|(keeper, answer)| answer.peers.iter().filter_map(move |peer| line(keeper, peer))).collect()
}

fn ago(ms: u64) -> String {
    format!("{} ago", humantime::format_duration(Duration::from_secs(ms / 1_000)))
}

fn status_table(nodes: &[NodeAnswer<NodeFields>]) -> Columns {
    const HEADINGS: [&str; 13] = [
        "node",
        "address",
        "region",
        "state",
        "#boot",
        "up for",
        "#partitions",
        "#records (estimate)",
        "#disk",
        "#in flight",
        "#hints",
        "compared",
        "peers down",
    ];
    let mut columns = Columns::new(&HEADINGS);
    for NodeAnswer { node, address, region, answer, .. } in nodes {
        let region = region.clone().unwrap_or_default();
        let Some(fields) = answer else {
            let unknown = HEADINGS.iter().skip(4).map(|_| String::new());
            columns.row([node.clone(), address.clone(), region, "no answer".to_owned()].into_iter().chain(unknown));
            continue;
        };
        let down: Vec<String> = fields.peers.iter().filter(|peer| !peer.up).map(PeerFields::describe).collect();
        columns.row([
            node.clone(),
            address.clone(),
            region,
            fields.state().to_owned(),
            fields.boot.to_string(),
            humantime::format_duration(Duration::from_secs(fields.uptime_seconds)).to_string(),
            fields.partitions.to_string(),
            fields.records_estimated.to_string(),
            quorate_config::ByteSize(fields.disk_bytes).to_string(),
            fields.requests_in_flight.to_string(),
            fields.peers.iter().map(|peer| peer.hints).sum::<u64>().to_string(),
            fields.compared(),
            down.join(", "),
        ]);
    }
    columns.hide_if_empty(2);
    columns
}

fn links_table(links: Vec<RegionLink>) -> Columns {
    let mut columns = Columns::new(&["from", "to", "#round trip", "#lag"]);
    for RegionLink { from, to, rtt_micros, lag_ms } in links {
        let round_trip = rtt_micros.map_or("no contact".to_owned(), |micros| Micros(micros).to_string());
        let lag = lag_ms.map(|ms| humantime::format_duration(Duration::from_millis(ms)).to_string());
        columns.row([from, to, round_trip, lag.unwrap_or("unknown".to_owned())]);
    }
    columns
}

impl NodeFields {
    /// Says how long ago the node last had everything that its live peers held.
    fn compared(&self) -> String {
        let up = self.peers.iter().filter(|peer| peer.up);
        match up.map(|peer| peer.compared_ms).collect::<Option<Vec<u64>>>() {
            Some(ago) => ago.into_iter().max().map_or_else(String::new, |oldest| format!("{}s ago", oldest / 1_000)),
            None => "not yet".to_owned(),
        }
    }

    fn state(&self) -> &'static str {
        match (&self.refusal, self.writable) {
            (Some(_), _) if self.provisional => "weak levels only",
            (Some(_), _) => "serves nothing",
            (None, false) => "no new values, disk full",
            (None, true) if !self.damaged_files.is_empty() => "up, disk damaged",
            (None, true) => "up",
        }
    }
}

impl PeerFields {
    fn describe(&self) -> String {
        match &self.trouble {
            Some(trouble) => format!("{} ({trouble})", self.node),
            None => self.node.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields() -> NodeFields {
        let peer = |node: &str, up, hints, compared_ms| PeerFields {
            node: node.to_owned(),
            address: "127.0.0.1:7402".to_owned(),
            up,
            trouble: (!up).then(|| "unreachable".to_owned()),
            rtt_micros: None,
            hints,
            hint_bytes: 150 * hints,
            hint_ms: (hints > 0).then_some(65_000),
            compared_ms,
            pulled: 0,
            pulled_bytes: 0,
            hint_dropped_ms: None,
        };
        NodeFields {
            provisional: false,
            version: "0.1.0".to_owned(),
            boot: 2,
            uptime_seconds: 3_700,
            writable: true,
            faults_enabled: false,
            partitions: 256,
            records_estimated: 34_924,
            records_deleted: 40,
            disk_bytes: 5_242_880,
            requests_in_flight: 1,
            refusal: None,
            peers: vec![peer("n3", false, 12, None), peer("n2", true, 0, Some(31_400))],
            bug: None,
            damaged_files: Vec::new(),
        }
    }

    fn nodes() -> Vec<NodeAnswer<NodeFields>> {
        let answer = |node: &str, answer: Option<NodeFields>, error: Option<&str>| NodeAnswer {
            node: node.to_owned(),
            address: "127.0.0.1:7400".to_owned(),
            region: None,
            up: answer.is_some(),
            error: error.map(str::to_owned),
            answer,
        };
        vec![answer("n1", Some(fields()), None), answer("n3", None, Some("status n3: no answer within 2s"))]
    }

    #[test]
    fn a_node_that_does_not_answer_is_a_line_of_the_table() {
        insta::assert_snapshot!("table", status_table(&nodes()));
    }

    #[test]
    fn what_is_kept_for_a_node_that_is_down_is_told() {
        let end = "When it is back, it gets what else it lacks by comparing";
        let kept = "hints: 12 (the oldest for 1m 5s), records of deleted keys: 40";
        assert_eq!(awaited(&nodes()), [format!("n3 is down or cut off; kept for it: {kept}. {end}")]);
        let mut none = nodes();
        let answer = none[0].answer.as_mut().expect("n1 answers");
        answer.records_deleted = 0;
        (answer.peers[0].hints, answer.peers[0].hint_ms) = (0, None);
        assert_eq!(awaited(&none), [format!("n3 is down or cut off; kept for it: nothing. {end}")]);
        none[0].answer.as_mut().expect("n1 answers").peers[0].address.clear();
        assert!(awaited(&none).is_empty(), "it has left the cluster");
    }

    #[test]
    fn a_node_that_answers_and_serves_nothing_is_not_up() {
        let refusal = Some("has started and waits for its peers to accept its data directory".to_owned());
        assert_eq!(NodeFields { refusal, ..fields() }.state(), "serves nothing");
        assert_eq!(
            (fields().state(), NodeFields { writable: false, ..fields() }.state()),
            ("up", "no new values, disk full")
        );
        assert_eq!(NodeFields { damaged_files: vec!["000012.sst".to_owned()], ..fields() }.state(), "up, disk damaged");
    }

    #[test]
    fn a_node_that_does_not_answer_has_an_error_and_nothing_behind_it() {
        let json = serde_json::to_value(nodes()).expect("serialises");
        let silent = serde_json::json!({
            "node": "n3", "address": "127.0.0.1:7400", "up": false, "error": "status n3: no answer within 2s"
        });
        assert_eq!(json[1], silent);
        assert_eq!((&json[0]["records_estimated"], &json[0]["peers"][0]["hints"]), (&34_924.into(), &12.into()));
    }
}

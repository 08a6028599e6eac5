//! `quorate init`: tells nodes that wait with empty data directories to found a cluster.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate_client::ConnectError;
use quorate_config::Address;
use quorate_rpc::hello::waiting::{Answer, Request, Waiting};
use quorate_rpc::hello::{HelloError, HelloRefusal};
use quorate_rpc::net::Network;
use quorate_rpc::proof::PeerKey;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::args::globals::{Globals, Output, network, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{self, Secret};
use crate::output;

/// How long the command waits for the nodes, unless `--timeout` is given.
const WAIT: Duration = Duration::from_secs(60);

/// How long a node may take to greet, and to ask the other nodes.
const GREET_WITHIN: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

const ASK_EVERY: Duration = Duration::from_millis(200);

/// Found a new, empty cluster, once.
///
/// Start every node with `quorate server --auto`, and give the address of any of them as --cluster. The nodes found the
/// cluster of their configuration if all of them answer that they have none. The command waits for that, and until all
/// nodes serve: for a minute, or for --timeout. With TLS it needs the certificate of admin or of a node.
///
/// Do not run it at each start. Nodes whose disks are not mounted also have no cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct InitCommand {
    #[command(flatten)]
    secret: Secret,
}

#[derive(Debug, thiserror::Error)]
enum InitError {
    #[error("nothing was founded, because there is a cluster already: {0}")]
    Exists(String),
    #[error("nothing was founded: {0}")]
    NotFounded(String),
    #[error("{0} did not answer, and may have founded the cluster: see `quorate status`, or run this command again")]
    Unanswered(String),
    #[error("cluster {0} was founded, but not all its nodes serve yet: see `quorate status` and their logs")]
    NotServing(String),
}

/// Runs the command.
///
/// # Errors
/// Exit 2 if there is a cluster, 6 if some node does not answer or serve, 7 if the answer is lost, 10 if denied.
pub(crate) async fn run(command: &InitCommand, globals: &Globals) -> Result<Exit, CliError> {
    if let Some(text) = globals.cluster.iter().find(|seed| seed.parse::<Address>().is_err()) {
        return Err(ConnectError::InvalidSeed { text: text.clone() }.into());
    }
    let (network, key) = (network(globals)?, command.secret.key()?);
    let until = Instant::now() + globals.timeout.unwrap_or(WAIT);
    let mut said = String::new();
    let cluster = loop {
        match found(&network, &globals.cluster, key.as_ref()).await? {
            Ok(cluster) => break cluster,
            Err(why) if Instant::now() >= until => {
                return Err(CliError::new(Exit::Unavailable, InitError::NotFounded(why)));
            }
            Err(why) if why != said => {
                output::note(format_args!("waiting: {why}"));
                said = why;
            }
            Err(_) => {}
        }
        sleep(ASK_EVERY).await;
    };
    let until = Instant::now() + globals.timeout.unwrap_or(WAIT);
    let nodes = loop {
        match serving(globals).await {
            Some(nodes) => break nodes,
            None if Instant::now() >= until => {
                return Err(CliError::new(Exit::Unavailable, InitError::NotServing(cluster)));
            }
            None => sleep(ASK_EVERY).await,
        }
    };
    match globals.output {
        Output::Json => output::print_json(&json!({ "outcome": "ok", "cluster": cluster, "nodes": nodes }))?,
        Output::Table | Output::Raw => output::print(format_args!("founded cluster {cluster}: {}", nodes.join(", ")))?,
    }
    Ok(Exit::Ok)
}

/// Greets the node at an address. Returns `None` if the node has a data directory.
pub(crate) async fn greet(network: &Arc<dyn Network>, address: &str) -> Result<Option<Waiting>, HelloError> {
    let greeted = timeout(GREET_WITHIN, async { Waiting::greet(network.connect(address).await?).await });
    greeted.await.map_err(std::io::Error::from)?
}

/// Asks the first seed that waits, unless any seed has a cluster. Returns the cluster's name, or why to try again.
async fn found(
    network: &Arc<dyn Network>,
    seeds: &[String],
    key: Option<&PeerKey>,
) -> Result<Result<String, String>, CliError> {
    let (mut waiting, mut troubles) = (Vec::new(), Vec::new());
    for (seed, greeted) in seeds.iter().zip(join_all(seeds.iter().map(|seed| greet(network, seed))).await) {
        match greeted {
            Ok(Some(node)) => waiting.push((seed, node)),
            Ok(None) => return Err(CliError::usage(InitError::Exists(format!("the node at {seed} has data")))),
            Err(HelloError::Io(error)) => troubles.push(format!("no node answers at {seed}: {error}")),
            Err(error) => {
                let is_denied = matches!(error, HelloError::Tls(_) | HelloError::Refused(HelloRefusal::Login(_)));
                let exit = if is_denied { Exit::Denied } else { Exit::Usage };
                return Err(CliError::new(exit, InitError::NotFounded(format!("{seed}: {error}"))));
            }
        }
    }
    let Some((seed, node)) = waiting.into_iter().next() else { return Ok(Err(troubles.join("; "))) };
    match timeout(ANSWER_WITHIN, node.ask(Request::Found, key)).await {
        Ok(Ok(Answer::Founded(cluster))) => Ok(Ok(cluster)),
        Ok(Ok(Answer::Waits(why))) => Ok(Err(why)),
        Ok(Ok(Answer::KnowsCluster(how))) => Err(CliError::usage(InitError::Exists(how))),
        Ok(Ok(Answer::Denied(why))) => Err(CliError::new(Exit::Denied, InitError::NotFounded(why))),
        Ok(Ok(Answer::Diagnostics(..)) | Err(_)) | Err(_) => {
            Err(CliError::new(Exit::Unknown, InitError::Unanswered(seed.clone())))
        }
    }
}

/// Returns the members, once each of them serves and reaches all others.
async fn serving(globals: &Globals) -> Option<Vec<String>> {
    let client = operator(globals).await.ok()?;
    let members = Vec::from_iter(layout::newest(&client).await.ok()?.1.members().keys().copied());
    let statuses = join_all(members.iter().map(|node| client.status_of(*node))).await;
    let serve = statuses.iter().flatten().filter(|it| it.refusal.is_none() && it.peers.iter().all(|peer| peer.up));
    (serve.count() == members.len()).then(|| output::json::nodes(members))
}

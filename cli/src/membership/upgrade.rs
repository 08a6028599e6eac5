//! `quorate upgrade`: how far a rolling upgrade has come, and finalising it.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use futures::future::join_all;
use quorate_client::Client;
use quorate_protocol::ProtocolVersion;
use quorate_protocol::membership::layout::{Layout, LayoutChange, UpgradeBlocker};
use quorate_protocol::membership::protocol_version::Versions;
use quorate_ring::NodeId;
use quorate_server::store::format_of;
use serde::Serialize;

use crate::args::globals::{Globals, Output, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout;
use crate::membership::layout::{Secret, newest};
use crate::output::{self, Columns};

/// Show or finalise a rolling upgrade.
///
/// Restart the nodes with the new binary, one after the other. Until `quorate upgrade finalize`, each can go back to
/// the old one.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpgradeCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Shows the cluster version, the version of each node, and what blocks the next step.
    Status,
    /// Raises the cluster version to the newest that this binary knows. Older binaries cannot come back afterwards;
    /// older clients are still served. It can be repeated.
    #[command(alias = "finalise")]
    Finalize {
        #[command(flatten)]
        secret: Secret,
    },
}

/// The error for an upgrade that cannot be finalised. The cluster version is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("the upgrade is not finalised: {}", words(.0).join("; "))]
struct Blocked(Vec<UpgradeBlocker>);

/// The versions that the members report.
struct Progress {
    cluster: ProtocolVersion,
    /// The release and the versions of each member; none if it does not answer.
    nodes: BTreeMap<NodeId, Option<(String, Versions)>>,
    blockers: Vec<UpgradeBlocker>,
}

#[derive(Serialize)]
struct StatusFields {
    outcome: &'static str,
    cluster_version: ProtocolVersion,
    target_version: ProtocolVersion,
    finalized: bool,
    can_go_back: bool,
    blockers: Vec<String>,
    nodes: Vec<NodeFields>,
}

#[derive(Serialize)]
struct NodeFields {
    node: String,
    up: bool,
    release: Option<String>,
    protocol: Option<ProtocolVersion>,
    data_format: Option<u32>,
}

const TARGET: ProtocolVersion = ProtocolVersion::NEWEST;

/// Runs the command.
///
/// # Errors
/// Exit 6 if no node answers, or if something blocks finalising; [`CliError::Stdout`].
pub(crate) async fn run(command: &UpgradeCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let mut progress = Progress::of(&client, &newest(&client).await?.1).await;
    if let Action::Finalize { secret } = &command.action
        && progress.cluster < TARGET
    {
        if !progress.blockers.is_empty() {
            return Err(CliError::new(Exit::Unavailable, Blocked(progress.blockers)));
        }
        let layout = layout::change(&client, secret.key()?.as_ref(), |_| Ok(LayoutChange::Finalize(TARGET))).await?;
        progress = Progress::of(&client, &layout).await;
    }
    progress.print(globals.output)?;
    Ok(Exit::Ok)
}

impl Progress {
    async fn of(client: &Client, layout: &Layout) -> Self {
        let ask = async |node| {
            let (status, versions) = futures::join!(client.status_of(node), client.versions_of(node));
            (node, status.ok().map(|status| status.version).zip(versions.ok()))
        };
        let nodes: BTreeMap<_, _> = join_all(layout.members_to_upgrade().map(ask)).await.into_iter().collect();
        let speaks = |node| nodes[&node].as_ref().map(|(_, versions)| versions.binary);
        let mut blockers = layout.upgrade_blockers(TARGET, speaks);
        // Once finalised, only a node that was started with an old binary has to do anything.
        blockers.retain(|blocker| layout.version() < TARGET || matches!(blocker, UpgradeBlocker::OldBinary { .. }));
        Self { cluster: layout.version(), nodes, blockers }
    }

    /// Whether no data directory is known to refuse a binary of the cluster version's release.
    fn can_go_back(&self) -> bool {
        self.cluster < TARGET && self.nodes.values().flatten().all(|(_, versions)| versions.directory <= self.cluster)
    }

    fn fields(&self) -> StatusFields {
        let node = |(node, reported): (&NodeId, &Option<(String, Versions)>)| NodeFields {
            node: node.to_string(),
            up: reported.is_some(),
            release: reported.as_ref().map(|(release, _)| release.clone()),
            protocol: reported.as_ref().map(|(_, versions)| versions.binary),
            data_format: reported.as_ref().and_then(|(_, versions)| format_of(versions.directory)),
        };
        StatusFields {
            outcome: "ok",
            cluster_version: self.cluster,
            target_version: TARGET,
            finalized: self.cluster >= TARGET,
            can_go_back: self.can_go_back(),
            blockers: words(&self.blockers),
            nodes: self.nodes.iter().map(node).collect(),
        }
    }

    fn print(&self, output: Output) -> Result<(), CliError> {
        let fields = self.fields();
        if output == Output::Json {
            return output::print_json(&fields);
        }
        let mut table = Columns::new(&["node", "state", "release", "#protocol", "#data format"]);
        for NodeFields { node, up, release, protocol, data_format } in fields.nodes {
            let state = if up { "up" } else { "down" }.to_owned();
            let numbers = [protocol.map(|it| it.to_string()), data_format.map(|it| it.to_string())];
            table.row(
                [node, state].into_iter().chain([release].into_iter().chain(numbers).map(Option::unwrap_or_default)),
            );
        }
        output::print(table)?;
        output::print(self.advice())
    }

    fn advice(&self) -> String {
        let state = match (self.cluster < TARGET, self.can_go_back()) {
            (false, _) => {
                let refused: String = self.blockers.iter().map(|blocker| format!("\n  {blocker}")).collect();
                return format!("cluster version {}: finalised; older binaries are refused{refused}", self.cluster);
            }
            (true, true) => "not finalised; each node can go back to the old binary",
            (true, false) => "finalising has begun; nodes with the new data format cannot go back",
        };
        let next = match words(&self.blockers).as_slice() {
            [] => format!("next: `quorate upgrade finalize` raises it to {TARGET}"),
            blockers => {
                format!("before `quorate upgrade finalize` raises it to {TARGET}:\n  {}", blockers.join("\n  "))
            }
        };
        format!("cluster version {}: {state}\n{next}", self.cluster)
    }
}

fn words(blockers: &[UpgradeBlocker]) -> Vec<String> {
    blockers.iter().map(ToString::to_string).collect()
}

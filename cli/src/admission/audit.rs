//! `quorate audit`: the audit logs of all nodes, as one.

use clap::Args;
use futures::future::join_all;
use quorate_rpc::kv::Act;
use serde_json::json;

use crate::args::globals::{Globals, Output, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::text::OneLine;
use crate::output::{self, Columns};

/// Show the audit log.
///
/// The log says who changed nodes, buckets, users and quotas, who made or restored a backup, and when. Needs the
/// right admin:*.
///
/// Each node logs the changes requested through it in audit.jsonl of its data directory. This shows the last megabyte
/// of each.
#[derive(Clone, Debug, Args)]
pub(crate) struct AuditCommand {}

/// Runs the command.
///
/// # Errors
/// Exit 10 without the right; 6 if a node does not answer, after printing the entries of the others.
pub(crate) async fn run(globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let (nodes, mut acts, mut exit) = (client.nodes(), Vec::<(String, Act)>::new(), Exit::Ok);
    for (node, response) in nodes.iter().zip(join_all(nodes.iter().map(|node| client.audit_of(*node))).await) {
        let trouble = match response {
            Ok(Ok(lines)) => {
                acts.extend(lines.into_iter().map(|act| (node.to_string(), act)));
                continue;
            }
            Ok(Err(failure)) if failure.reason.is_denial() => return Err(CliError::new(Exit::Denied, failure.reason)),
            Ok(Err(failure)) => failure.to_string(),
            Err(error) => error.to_string(),
        };
        output::error(format_args!("the acts at {node} are missing: {trouble}"));
        exit = Exit::Unavailable;
    }
    // Each action is logged twice. Keep the later line.
    acts.reverse();
    let name = |(node, act): &(String, Act)| (act.at.clone(), node.clone(), act.from.clone(), act.what.clone());
    acts.sort_by_cached_key(name);
    acts.dedup_by_key(|act| name(act));
    if globals.output == Output::Json {
        let fields = |(node, Act { at, who, from, what, outcome })| {
            json!({
                "at": at, "node": node, "who": who, "from": from, "what": what, "outcome": outcome,
            })
        };
        let (acts, outcome) =
            (Vec::from_iter(acts.into_iter().map(fields)), if exit == Exit::Ok { "ok" } else { "not_applied" });
        output::print_json(&json!({ "outcome": outcome, "acts": acts }))?;
        return Ok(exit);
    }
    let mut table = Columns::new(&["at", "node", "who", "from", "outcome", "what"]);
    for (node, Act { at, who, from, what, outcome }) in acts {
        table.row([at, node, who, from, outcome, OneLine(what.as_bytes()).to_string()]);
    }
    output::print(table)?;
    Ok(exit)
}

//! `quorate region`: lists, adds and removes regions while the cluster runs.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use quorate_protocol::BucketName;
use quorate_protocol::membership::layout::{Layout, LayoutChange, Outage, RegionChange};
use quorate_ring::{NodeId, Region};
use serde::Serialize;

use crate::args::globals::{Globals, Output, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{newest, note_left};
use crate::membership::node::{How, carry_out, plan_of};
use crate::output::{self, Columns};

/// List, add and remove regions.
///
/// A region is a data centre. `quorate bucket set NAME --replicas eu=3,us=3` places a bucket by region. Reads and
/// writes of every level go on while keys move.
#[derive(Clone, Debug, Args)]
pub(crate) struct RegionCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Shows each region with its nodes and copies, what stops without it, and what is fragile.
    List,
    /// Puts members into a region, new or not. They join first, with `quorate server --join`.
    Add {
        /// The region: 1 to 24 of a-z 0-9 _ -
        name: Region,
        /// The members.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<NodeId>,
        /// Keep this many copies of each key there. The bucket must be placed by region already.
        #[arg(long, value_name = "COUNT")]
        copies: Option<u8>,
        /// The bucket that gets these copies; may be given several times.
        #[arg(long, value_name = "NAME", default_value = BucketName::DEFAULT, requires = "copies")]
        bucket: Vec<BucketName>,
        #[command(flatten)]
        how: How,
    },
    /// Removes a region, with its copies and its members. Stop them when this is done.
    Remove {
        /// The region.
        name: Region,
        /// It is gone for good. What it alone held is lost: its last writes at `any`, `one` and `local_quorum`.
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        how: How,
    },
}

#[derive(Serialize)]
struct ListFields {
    outcome: &'static str,
    epoch: u64,
    without_region: Vec<String>,
    regions: Vec<RegionFields>,
    outages: Vec<Outage>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct RegionFields {
    name: Region,
    nodes: Vec<String>,
    copies: BTreeMap<BucketName, u8>,
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for a refused change, 6 if no node answers; [`CliError::Stdout`].
pub(crate) async fn run(command: &RegionCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let wanted = match &command.action {
        Action::List => None,
        Action::Add { name, nodes, copies, bucket, how } => {
            let copies = bucket.iter().filter_map(|bucket| Some((bucket.clone(), (*copies)?))).collect();
            Some((RegionChange::Add { region: *name, nodes: nodes.iter().copied().collect(), copies }, how))
        }
        Action::Remove { name, lost, how } => Some((RegionChange::Remove { region: *name, is_lost: *lost }, how)),
    };
    if let Some((change, how)) = wanted {
        if how.dry_run {
            return output::dry_run(&plan_of(&client, &LayoutChange::Region(change)).await?, globals.output);
        }
        carry_out(&client, LayoutChange::Region(change), how).await?;
    }
    print_list(&newest(&client).await?.1, globals.output)?;
    Ok(Exit::Ok)
}

fn print_list(layout: &Layout, output: Output) -> Result<(), CliError> {
    let all = layout.regions();
    let nodes =
        |region| Vec::from_iter(layout.members().keys().filter(|it| all.of(**it) == region).map(NodeId::to_string));
    let fields = |name| {
        let copies =
            layout.buckets().values().filter_map(|it| Some((it.name.clone(), all.copies.get(&it.id)?.of(name))));
        RegionFields { name, nodes: nodes(Some(name)), copies: copies.filter(|(_, count)| *count > 0).collect() }
    };
    // After a recovery, a bucket may name a region that has no nodes.
    let of_buckets = all.copies.values().flat_map(|copies| copies.iter().map(|(region, _)| region));
    let names = BTreeSet::from_iter(all.nodes.values().copied().chain(of_buckets));
    let (regions, without_region) = (Vec::from_iter(names.into_iter().map(fields)), nodes(None));
    let (outages, warnings) =
        (layout.outages(), Vec::from_iter(layout.region_warnings().iter().map(ToString::to_string)));
    if output == Output::Json {
        return output::print_json(&ListFields {
            outcome: "ok",
            epoch: layout.epoch().0,
            without_region,
            regions,
            outages,
            warnings,
        });
    }
    let mut table = Columns::new(&["region", "nodes", "copies"]);
    for RegionFields { name, nodes, copies } in regions {
        let copies = Vec::from_iter(copies.iter().map(|(bucket, count)| format!("{count} of {bucket}")));
        table.row([name.to_string(), nodes.join(" "), copies.join(", ")]);
    }
    if !without_region.is_empty() {
        table.row(["(none)".to_owned(), without_region.join(" "), String::new()]);
    }
    output::print(table)?;
    outages.iter().try_for_each(|outage| output::print(format_args!("\n{outage}")))?;
    warnings.iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    note_left(layout);
    Ok(())
}

//! `quorate node`: lists, changes and removes members. A new node joins with `quorate server --join`.
//!
//! Each change shows its plan and asks for confirmation. The nodes then rebalance; the command only watches.

mod heal_after;
mod ok_to_stop;
mod plan;
mod rate;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use futures::future::join_all;
use quorate_client::{Client, ClientBuilder};
use quorate_config::{Address, Config};
use quorate_protocol::membership::layout::{
    Layout, LayoutChange, MemberChange, MemberRefusal, Membership, RECOVERY_JUMP_MIN, Rebuild, Site,
};
use quorate_protocol::replica::Refusal;
use quorate_ring::{NodeId, Weight, Zone};
use quorate_rpc::kv::NotChanged;
use quorate_rpc::tls::Files;
use serde::Serialize;

use crate::args::globals::{Globals, Output, operator};
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout;
use crate::membership::layout::{LayoutError, Secret, holds_keys, newest, until_rebalanced};
use crate::membership::status::healing::still_needed;
use crate::output::{self, Columns};

/// List, remove and replace nodes.
///
/// A new node joins with `quorate server --join HOST:PORT`. Keys then move to where they belong, while reads and writes
/// of every level go on.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Lists the members, and the progress of rebalancing.
    List,
    /// Says whether every partition keeps its majority without a member. Exits with 0 if so, and with 6 if not.
    OkToStop {
        /// The member.
        node: NodeId,
    },
    /// Removes a member, and moves its keys to the others. Stop it when this is done.
    Remove {
        /// The member.
        node: NodeId,
        /// It is gone for good, with its disk. What it alone held is lost: writes at `any` and `one` of the last
        /// moments before. It can come back only with an empty data directory.
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        how: How,
    },
    /// Lets the id of a removed node join again, on an empty data directory. Only a cluster with TLS needs this.
    ///
    /// All certificates of that id become valid again. If one may have been stolen, use another id.
    Readmit {
        /// The former member.
        node: NodeId,
        #[command(flatten)]
        secret: Secret,
    },
    /// Replaces a member with a new node, which must have joined already.
    Replace {
        /// The member to remove. If it does not answer, it is given up as lost.
        node: NodeId,
        /// The new member.
        #[arg(long, value_name = "NODE")]
        with: NodeId,
        #[command(flatten)]
        how: How,
    },
    /// Recovers a cluster that has lost most copies of some keys. Says what may be lost, and asks for the
    /// cluster's name.
    ///
    /// Use it only if the lost nodes cannot come back with their disks. If some can, start them: then nothing is lost.
    /// Never start a node on a disk that was declared lost: it would serve its old keys beside the cluster.
    Recover {
        /// A member that is gone for good; may be given several times [default: all that do not answer]
        #[arg(long, value_name = "NODE")]
        lost: Vec<NodeId>,
        /// You know that acknowledged writes may be lost.
        #[arg(long, required_unless_present = "dry_run")]
        accept_data_loss: bool,
        /// Say what would be lost, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// The cluster's name, to skip the prompt.
        #[arg(long, value_name = "CLUSTER")]
        confirm: Option<String>,
        #[command(flatten)]
        secret: Secret,
    },
    /// Moves all keys off a member, for work on its disk or machine. It stays a member, and takes
    /// requests. `keep` gives it its share again.
    Drain {
        /// The member.
        node: NodeId,
        #[command(flatten)]
        how: How,
    },
    /// Cancels the removal or drain of a member. It gets its share of the keys again.
    Keep {
        /// The member.
        node: NodeId,
        #[command(flatten)]
        how: How,
    },
    /// Changes a member's address, zone or weight. This overrides its configuration file.
    #[group(id = "changed", required = true, multiple = true, args = ["address", "zone", "no_zone", "weight"])]
    Set {
        /// The member.
        node: NodeId,
        /// Host and port where others reach it from now on. It must run there already.
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<Address>,
        /// Its failure domain, such as a rack. Copies of a key are spread over as many zones as there are.
        #[arg(long)]
        zone: Option<Zone>,
        /// It has no zone from now on.
        #[arg(long, conflicts_with = "zone")]
        no_zone: bool,
        /// Its relative share of the keys, 1 to 1000: one with 200 holds twice as much as one with 100, the default.
        #[arg(long)]
        weight: Option<Weight>,
        #[command(flatten)]
        how: How,
    },
    /// Puts a member into another zone: short for `set NODE --zone ZONE`.
    MoveZone {
        /// The member.
        node: NodeId,
        /// Its new failure domain, such as a rack.
        zone: Zone,
        #[command(flatten)]
        how: How,
    },
    /// Undoes all membership changes that are still rebalancing. Keys then move back, also after `pause`.
    ///
    /// Nodes that have joined leave again, removals are cancelled, and zones and weights are as before. A node that
    /// was given up as lost does not come back.
    Abort {
        #[command(flatten)]
        how: How,
    },
    /// Pauses rebalancing until `resume`. Moves that have begun are completed.
    Pause {
        #[command(flatten)]
        secret: Secret,
    },
    /// Resumes rebalancing.
    Resume {
        #[command(flatten)]
        secret: Secret,
    },
    /// Shows or sets how long a node may be down before the other nodes make new copies of its keys.
    ///
    /// The cluster then drains the node, and undoes that when the node is back. It never gives a node up. `quorate
    /// status` says what the cluster is doing, or why it waits.
    HealAfter {
        /// A time such as 30m, which new clusters begin with, or `off`.
        #[arg(value_name = "TIME", value_parser = heal_after::parse)]
        after: Option<Duration>,
        #[command(flatten)]
        secret: Secret,
    },
    /// Shows or sets how fast a node copies the partitions that move to it. A new rate holds at once.
    Rate {
        /// Bytes a second at each node, such as 100MiB; 0 for no limit.
        #[arg(value_name = "SIZE", value_parser = numbers::rate)]
        rate: Option<bytesize::ByteSize>,
        #[command(flatten)]
        secret: Secret,
    },
}

#[derive(Clone, Debug, Args)]
pub(super) struct How {
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// Do not wait until the keys have moved.
    #[arg(long)]
    no_wait: bool,
    /// Show the plan, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    secret: Secret,
}

#[derive(Serialize)]
struct ListFields {
    outcome: &'static str,
    epoch: u64,
    paused: bool,
    nodes: Vec<MemberFields>,
}

#[derive(Serialize)]
struct MemberFields {
    node: String,
    address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    zone: Option<String>,
    weight: u16,
    membership: &'static str,
    /// The number of partitions of which the member holds a copy, over all replica counts that buckets have.
    partitions: usize,
    /// The number of partitions that the member will hold after rebalancing.
    partitions_in_the_end: usize,
    /// Whether keys are still moving since the member joined. Its `membership` is `stays` meanwhile.
    joining: bool,
    /// Whether the cluster has drained the member because it was down, and will undo that when the member is back.
    drained_by_healing: bool,
}

/// The reason why a membership change was not made.
#[derive(Debug, thiserror::Error)]
enum NotMade {
    #[error("{node} has not joined: start it with `quorate server --join`")]
    NotJoined { node: NodeId },
    #[error("{node} cannot take its own place: name the node that has joined for it")]
    SameNode { node: NodeId },
    #[error("nothing was changed: answer with y, or give --yes")]
    NotConfirmed,
    #[error("nothing was changed: this cluster is called {cluster:?}; type that name, or give it as --confirm")]
    OtherName { cluster: String },
    #[error("{node} keeps its keys: somebody has undone this change. Do not stop it; see `quorate node list`")]
    Undone { node: NodeId },
    #[error("{node} is down, so the cluster has drained it again. Start it; it then gets its share by itself")]
    DrainedAgain { node: NodeId },
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for a refused change, 6 if no node answers; [`CliError::Stdout`].
pub(crate) async fn run(command: &NodeCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let goes = |node, is_lost| if is_lost { MemberChange::Lose { node } } else { MemberChange::Leave { node } };
    let (wanted, how) = match &command.action {
        Action::List => {
            let (_, layout) = newest(&client).await?;
            print_list(&layout, globals.output)?;
            if globals.output != Output::Json {
                layout::note_unreached(&client, &layout).await;
            }
            return Ok(Exit::Ok);
        }
        Action::OkToStop { node } => return ok_to_stop::run(&client, *node, globals.output).await,
        Action::Recover { lost, confirm, secret, dry_run, .. } => {
            return recover(&client, lost, (confirm.as_deref(), *dry_run), secret, globals).await;
        }
        Action::Pause { secret } | Action::Resume { secret } => {
            let pause = LayoutChange::Pause(matches!(command.action, Action::Pause { .. }));
            let layout = layout::change(&client, secret.key()?.as_ref(), |_| Ok(pause.clone())).await?;
            print_list(&layout, globals.output)?;
            return Ok(Exit::Ok);
        }
        Action::Readmit { node, secret } => return readmit(&client, *node, secret, globals.output).await,
        Action::Rate { rate, secret } => return rate::run(&client, *rate, secret, globals.output).await,
        Action::HealAfter { after, secret } => return heal_after::run(&client, *after, secret, globals.output).await,
        Action::Abort { how } => return change(&client, LayoutChange::Abort, how, globals).await,
        Action::Drain { node, how } => (MemberChange::Drain { node: *node }, how),
        Action::Keep { node, how } => (MemberChange::Stay { node: *node }, how),
        Action::MoveZone { node, zone, how } => {
            (MemberChange::Set { node: *node, address: None, zone: Some(Some(zone.clone())), weight: None }, how)
        }
        Action::Set { node, address, zone, no_zone, weight, how } => {
            let address = address.as_ref().map(Address::to_string);
            let zone = if *no_zone { Some(None) } else { zone.clone().map(Some) };
            (MemberChange::Set { node: *node, address, zone, weight: *weight }, how)
        }
        Action::Remove { node, lost, how } => (goes(*node, *lost), how),
        Action::Replace { node, with, how } => {
            let (_, layout) = newest(&client).await?;
            if with == node {
                return Err(CliError::usage(NotMade::SameNode { node: *node }));
            }
            if layout.members().get(with).is_none_or(|site| site.membership != Membership::Stays) {
                return Err(CliError::usage(NotMade::NotJoined { node: *with }));
            }
            (goes(*node, client.status_of(*node).await.is_err()), how)
        }
    };
    change(&client, LayoutChange::Member(wanted), how, globals).await
}

async fn change(client: &Client, wanted: LayoutChange, how: &How, globals: &Globals) -> Result<Exit, CliError> {
    if how.dry_run {
        return output::dry_run(&plan_of(client, &wanted).await?, globals.output);
    }
    carry_out(client, wanted, how).await?;
    if globals.output == Output::Json {
        print_list(&newest(client).await?.1, globals.output)?;
    }
    Ok(Exit::Ok)
}

async fn readmit(client: &Client, node: NodeId, secret: &Secret, output: Output) -> Result<Exit, CliError> {
    let rebuild = |layout: &Layout| {
        let address = layout.members().get(&node).map(|site| site.address.clone()).unwrap_or_default();
        match layout.is_going(node) && layout.is_given_up(node) {
            true => Ok(LayoutChange::Rebuild(Rebuild { node, address, claim: rand::random() })),
            false if layout.is_given_up(node) && layout.generation(node) == Default::default() => {
                Err(MemberRefusal::NoMember { node }.into())
            }
            // The node needs no readmission, so this change has no effect.
            false => Ok(LayoutChange::Pause(layout.is_paused())),
        }
    };
    let layout = layout::change(client, secret.key()?.as_ref(), rebuild).await?;
    output::note(format_args!("{node} may take part: `quorate server --auto` starts it, also with no data"));
    print_list(&layout, output).map(|()| Exit::Ok)
}

/// Describes in words what a layout change would do.
pub(super) async fn plan_of(client: &Client, wanted: &LayoutChange) -> Result<String, LayoutError> {
    let (_, layout) = newest(client).await?;
    Ok(plan::describe(client, &layout, &layout.changed(wanted)?).await)
}

/// Shows the plan of a change, asks for confirmation, makes the change, and waits until the keys have moved.
pub(super) async fn carry_out(client: &Client, wanted: LayoutChange, how: &How) -> Result<(), CliError> {
    output::note(plan_of(client, &wanted).await?);
    if !how.yes {
        confirm()?;
    }
    layout::change(client, how.secret.key()?.as_ref(), |_| Ok(wanted.clone())).await?;
    if !how.no_wait {
        let begun = Instant::now();
        until_rebalanced(client).await?;
        let (_, layout) = newest(client).await?;
        if let LayoutChange::Member(MemberChange::Stay { node }) = wanted
            && layout.is_drained_by_healing(node)
        {
            return Err(CliError::new(Exit::Failure, NotMade::DrainedAgain { node }));
        }
        if let LayoutChange::Member(MemberChange::Leave { node } | MemberChange::Drain { node }) = wanted
            && layout.members().get(&node).is_some_and(|site| site.membership == Membership::Stays)
        {
            return Err(CliError::new(Exit::Failure, NotMade::Undone { node }));
        }
        output::note(format_args!("all keys have moved after {:.1} s", begun.elapsed().as_secs_f64()));
        for node in layout.awaited_former_replicas() {
            output::note(format_args!("{node} is drained, and does not answer. {}", still_needed(&layout, node)));
        }
    }
    Ok(())
}

/// Describes the plan for this node to join the cluster of `member`. Returns `None` if this node is a member already.
pub(crate) async fn plan_of_join(config: &Config, member: &str) -> Result<Option<String>, CliError> {
    let own = config.tls.directory.iter().filter_map(|directory| Files::of_node(directory, config.node.id).certificate);
    let client = own.fold(Client::builder(), ClientBuilder::certificate);
    let client = client.seeds(member).cluster(config.cluster.id.as_str()).operator().connect().await?;
    let (_, layout) = newest(&client).await?;
    let returns = LayoutChange::Rebuild(Rebuild { node: config.node.id, address: String::new(), claim: 0 });
    let readmitted = layout.changed(&returns).ok().filter(|_| layout.is_former_member(config.node.id));
    let next =
        readmitted.as_ref().unwrap_or(&layout).changed(&quorate_server::joining(config)).map_err(LayoutError::from)?;
    Ok(if next == *layout { None } else { Some(plan::describe(&client, &layout, &next).await) })
}

/// Makes the surviving nodes continue without the lost ones.
async fn recover(
    client: &Client,
    lost: &[NodeId],
    (confirm, is_dry_run): (Option<&str>, bool),
    secret: &Secret,
    globals: &Globals,
) -> Result<Exit, CliError> {
    let (_, layout) = newest(client).await?;
    let members: Vec<NodeId> = layout.members().keys().copied().collect();
    let answers = join_all(members.iter().map(|node| client.status_of(*node))).await;
    let silent = members.into_iter().zip(answers).filter(|(_, answer)| answer.is_err()).map(|(node, _)| node);
    let silent: BTreeSet<NodeId> = silent.collect();
    let gone = if lost.is_empty() { silent.clone() } else { lost.iter().copied().collect() };
    // The node that is asked may be cut off from one that this command reaches.
    if let Some(node) = gone.iter().copied().find(|node| layout.members().contains_key(node) && !silent.contains(node))
    {
        return Err(LayoutError::from(NotChanged::Answers { node }).into());
    }
    let wanted = LayoutChange::Recover { lost: gone.clone(), jump: RECOVERY_JUMP_MIN.max(rand::random()) };
    layout.changed(&wanted).map_err(LayoutError::from)?;
    let plan = plan::of_recovery(&layout, &gone);
    if is_dry_run {
        return output::dry_run(&plan, globals.output);
    }
    output::note(plan);
    let cluster = client.topology().cluster.clone();
    if confirm.map_or_else(|| prompt("Type the cluster's name to go on: "), |name| Some(name.to_owned())).as_ref()
        != Some(&cluster)
    {
        return Err(CliError::usage(NotMade::OtherName { cluster }));
    }
    let after = layout::change(client, secret.key()?.as_ref(), |_| Ok(wanted.clone())).await?;
    output::note("the nodes that are left serve all keys; `quorate server --join` adds others, which then take copies");
    note_uninformed(client, &after).await;
    note_quarantined(client, &after).await;
    print_list(&after, globals.output)?;
    Ok(Exit::Ok)
}

/// Prints a note for each surviving member that is quarantined, and so serves nothing. A lost peer may have refused
/// that member because the member was leaving the cluster, although that removal is undone now.
async fn note_quarantined(client: &Client, recovered: &Layout) {
    for node in recovered.members().keys().copied().filter(|node| !recovered.is_given_up(*node)) {
        if client.status_of(node).await.is_ok_and(|status| status.refusal == Some(Refusal::Quarantined)) {
            output::note(format_args!(
                "{node} is quarantined, so its keys may wait. Restart it: a lost node may have refused it"
            ));
        }
    }
}

/// Names the surviving members that still have an older layout. A member refuses nodes whose join it has missed. If
/// only such nodes are left beside that member, the member never hears of the recovery.
async fn note_uninformed(client: &Client, recovered: &Layout) {
    for node in recovered.members().keys().copied().filter(|node| !recovered.is_given_up(*node)) {
        if matches!(client.layout_of(node).await, Ok(Some(known)) if known.epoch() < recovered.epoch()) {
            output::note(format_args!(
                "{node} has not heard of the recovery yet, so its keys may wait. If that lasts, restart it with \
                 `--join` and the address of another member"
            ));
        }
    }
}

/// Prompts the user for a line. `None` without a terminal.
fn prompt(question: &str) -> Option<String> {
    if !io::stdin().is_terminal() {
        return None;
    }
    eprint!("{question}");
    let mut answer = String::new();
    io::stderr().flush().and_then(|()| io::stdin().read_line(&mut answer)).ok()?;
    Some(answer.trim().to_owned())
}

/// Asks whether to go on. Anything but yes is an error.
pub(crate) fn confirm() -> Result<(), CliError> {
    let is_yes = prompt("Go on? [y/N] ").is_some_and(|answer| matches!(answer.as_str(), "y" | "Y" | "yes"));
    if is_yes { Ok(()) } else { Err(CliError::usage(NotMade::NotConfirmed)) }
}

fn print_list(layout: &Layout, output: Output) -> Result<(), CliError> {
    let ring = layout.placement().ok();
    let groups = || layout.iter().filter(|(group, _)| holds_keys(layout, *group));
    let fields = |(node, site): (&NodeId, &Site)| MemberFields {
        node: node.to_string(),
        address: site.address.clone(),
        region: layout.regions().of(*node).map(String::from),
        zone: site.zone.as_ref().map(ToString::to_string),
        weight: site.weight.get(),
        membership: match site.membership {
            Membership::Stays => "stays",
            Membership::Drained => "drained",
            Membership::Leaves => "leaves",
            Membership::Lost => "lost",
        },
        partitions: groups().filter(|(_, placed)| placed.homes.contains(*node)).count(),
        partitions_in_the_end: groups()
            .filter(|(group, placed)| {
                ring.as_ref().and_then(|ring| layout.aim(*group, ring)).unwrap_or(&placed.homes).contains(*node)
            })
            .count(),
        joining: layout.is_joining(*node),
        drained_by_healing: layout.is_drained_by_healing(*node),
    };
    let nodes: Vec<MemberFields> = layout.members().iter().map(fields).collect();
    if output == Output::Json {
        return output::print_json(&ListFields {
            outcome: "ok",
            epoch: layout.epoch().0,
            paused: layout.is_paused(),
            nodes,
        });
    }
    let mut table =
        Columns::new(&["node", "address", "region", "zone", "#weight", "membership", "#partitions", "#in the end"]);
    for node in nodes {
        let (region, zone) = (node.region.unwrap_or_default(), node.zone.unwrap_or_default());
        let (now, then) = (node.partitions.to_string(), node.partitions_in_the_end.to_string());
        let membership = match (node.joining, node.drained_by_healing) {
            (true, _) => "joins",
            (_, true) => "drained by healing",
            _ => node.membership,
        };
        table.row([node.node, node.address, region, zone, node.weight.to_string(), membership.to_owned(), now, then]);
    }
    table.hide_if_empty(2);
    output::print(table)?;
    layout::note_left(layout);
    Ok(())
}

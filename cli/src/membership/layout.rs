//! Layout changes: reading the layout, changing it, and waiting for rebalancing. Several commands share this.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate_client::Client;
use quorate_protocol::BucketName;
use quorate_protocol::membership::layout::{
    ClearRefusal, Group, Layout, LayoutChange, LayoutRefusal, Membership, UpgradeBlocker,
};
use quorate_ring::{Copies, NodeId, PartitionId};
use quorate_rpc::kv::{LayoutRequest, NotChanged};
use quorate_rpc::proof::PeerKey;
use tokio::time::{Instant, sleep};

use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::output::json;
use crate::output::progress::Display;
use crate::server::settings::Settings;

/// The pause between polls of rebalancing, and between retries.
const POLL_EVERY: Duration = Duration::from_millis(300);
/// After this time without progress, the command checks for nodes that are down.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// How long to retry after a concurrent layout change, or when the members did not agree.
const AGREE_WITHIN: Duration = Duration::from_secs(20);

/// The way to prove that who asks may change the cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct Secret {
    /// The configuration of any node. Needed if the cluster has a secret and no TLS.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The --set options of that node, such as --set node.id=n1.
    #[arg(long = "set", value_name = "KEY=VALUE", requires = "config")]
    overrides: Vec<String>,
}

/// The layout is unknown, a change was refused, or rebalancing or repair is stuck.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LayoutError {
    #[error(transparent)]
    Refused(#[from] NotChanged),
    #[error(transparent)]
    Unanswered(#[from] quorate_client::Error),
    #[error(
        "{left} partitions wait for {down}, which does not answer; they move on when it is back, or once it is given \
         up: `quorate node remove {down} --lost`"
    )]
    Waits { left: usize, down: NodeId },
    #[error(
        "{node} is still a member: it may keep writes that nobody else has, as hints, and {down} does not answer. It \
         leaves when {down} is back, or given up: `quorate node remove {down} --lost`"
    )]
    Stays { node: NodeId, down: NodeId },
    #[error("{left} partitions wait until `quorate node resume` lets them move")]
    Paused { left: usize },
    #[error(
        "too many copies of partitions {partitions} are damaged, on {}: they cannot heal, and a write that only these \
         nodes hold may be lost. To go on from the other copies, stop these nodes, run `quorate node recover \
         --accept-data-loss`, and let new nodes join",
        json::nodes(nodes.iter().copied()).join(", ")
    )]
    Damaged { partitions: String, nodes: BTreeSet<NodeId> },
    #[error("damaged copies of partitions {partitions} heal once {down} is back, which does not answer")]
    HealingWaits { partitions: String, down: NodeId },
    #[error("no node tells where keys live")]
    Untold,
}

impl From<LayoutRefusal> for LayoutError {
    fn from(refusal: LayoutRefusal) -> Self {
        NotChanged::from(refusal).into()
    }
}

impl From<LayoutError> for CliError {
    fn from(error: LayoutError) -> Self {
        match error {
            LayoutError::Refused(NotChanged::Denied(_)) => Self::new(Exit::Denied, error),
            LayoutError::Refused(NotChanged::Refused(LayoutRefusal::Upgrade(_))) => Self::new(Exit::Unavailable, error),
            LayoutError::Refused(NotChanged::Refused(LayoutRefusal::Clear(
                ClearRefusal::NotBegun { .. } | ClearRefusal::NotConfirmed { .. } | ClearRefusal::StillServed { .. },
            ))) => Self::new(Exit::Unavailable, error),
            LayoutError::Refused(_) => Self::usage(error),
            LayoutError::Unanswered(error) => error.into(),
            LayoutError::Waits { .. }
            | LayoutError::Stays { .. }
            | LayoutError::Damaged { .. }
            | LayoutError::HealingWaits { .. }
            | LayoutError::Paused { .. }
            | LayoutError::Untold => Self::new(Exit::Unavailable, error),
        }
    }
}

impl Secret {
    pub(crate) fn key(&self) -> Result<Option<PeerKey>, CliError> {
        let Some(config) = &self.config else { return Ok(None) };
        let cluster =
            Settings { config: Some(config.clone()), node: None, set: self.overrides.clone() }.read()?.cluster;
        Ok(cluster.secret.map(|known| PeerKey::new(cluster.id.as_str(), known.expose())))
    }
}

/// The newest layout that any node reports, and that node.
pub(crate) async fn newest(client: &Client) -> Result<(NodeId, Arc<Layout>), LayoutError> {
    newest_but(client, &[]).await
}

/// The same, but of the nodes with the newest layout, the one that stands in `failed` least often.
async fn newest_but(client: &Client, failed: &[NodeId]) -> Result<(NodeId, Arc<Layout>), LayoutError> {
    let nodes: Vec<NodeId> = client.topology().addresses.iter().map(|(node, _)| *node).collect();
    let reported = join_all(nodes.iter().map(|node| client.layout_of(*node))).await;
    let newest = nodes.into_iter().zip(reported).filter_map(|(node, reported)| Some((node, reported.ok()??)));
    let failures = |node: &NodeId| failed.iter().filter(|it| *it == node).count();
    newest.max_by_key(|(node, layout)| (layout.epoch(), Reverse(failures(node)))).ok_or(LayoutError::Untold)
}

/// The members that do not answer, or serve no strict level.
pub(crate) async fn not_serving(client: &Client, layout: &Layout) -> BTreeSet<NodeId> {
    let if_down = async |node| (!client.status_of(node).await.is_ok_and(|it| it.refusal.is_none())).then_some(node);
    join_all(layout.members().keys().copied().map(if_down)).await.into_iter().flatten().collect()
}

/// Has all nodes agree on a change of the newest layout, and returns the layout after it. No key has moved yet.
pub(crate) async fn change(
    client: &Client,
    key: Option<&PeerKey>,
    wanted: impl Fn(&Layout) -> Result<LayoutChange, LayoutRefusal>,
) -> Result<Arc<Layout>, LayoutError> {
    // A node that this command reaches may be cut off from its peers.
    let (until, mut failed) = (Instant::now() + AGREE_WITHIN, Vec::new());
    loop {
        let (node, layout) = newest_but(client, &failed).await?;
        let request = LayoutRequest::new(wanted(&layout)?, layout.epoch(), key);
        // A clear takes several steps, and may outlast one call. Asking again does no harm.
        let is_clear = matches!(request.change, LayoutChange::Clear(_));
        let answer = client.change_layout(node, request).await;
        if is_clear && answer.is_err() && Instant::now() < until {
            sleep(POLL_EVERY).await;
            continue;
        }
        let refusal = match answer? {
            Ok(layout) => return Ok(layout),
            Err(refusal) => refusal,
        };
        failed.extend(matches!(refusal, NotChanged::Disagreed { .. }).then_some(node));
        let may_change = match refusal {
            NotChanged::Changed | NotChanged::Disagreed { .. } => true,
            // The node's peers may not have noticed yet that it is down.
            NotChanged::Answers { node } => client.status_of(node).await.is_err(),
            // A node that was just restarted answers this command before its peers see it up.
            NotChanged::Refused(
                LayoutRefusal::Upgrade(UpgradeBlocker::Down { node })
                | LayoutRefusal::Clear(ClearRefusal::NotBegun { node } | ClearRefusal::NotConfirmed { node }),
            ) => client.status_of(node).await.is_ok(),
            NotChanged::Refused(_) | NotChanged::NotProven | NotChanged::NotThere { .. } | NotChanged::Denied(_) => {
                false
            }
        };
        if !may_change || Instant::now() >= until {
            return Err(refusal.into());
        }
        sleep(POLL_EVERY).await;
    }
}

/// Makes a change, unless the layout `known` has it already. Returns the layout after it.
pub(crate) async fn change_if_needed(
    client: &Client,
    key: Option<&PeerKey>,
    known: Arc<Layout>,
    wanted: LayoutChange,
) -> Result<Arc<Layout>, LayoutError> {
    match known.changed(&wanted).as_ref() == Ok(&known) {
        true => Ok(known),
        false => change(client, key, |_| Ok(wanted.clone())).await,
    }
}

/// Shows the progress of rebalancing, until it is done and no node is still leaving. A drained node that is down is not
/// waited for.
pub(crate) async fn until_rebalanced(client: &Client) -> Result<(), LayoutError> {
    let all = left(&newest(client).await?.1);
    let mut display = Display::new("partitions have moved", Some(all as u64));
    let (mut least, mut since, mut damage) = (all, Instant::now(), DamageWatch::new());
    loop {
        damage.check(client).await?;
        let (_, layout) = newest(client).await?;
        let left = left(&layout);
        let last = match (left, layout.members().keys().find(|node| layout.is_going(**node))) {
            (0, None) if !hands_over(client, &layout).await && is_known_to_majority(client, &layout).await => {
                display.end();
                return Ok(());
            }
            (0, going) => going.copied(),
            _ if layout.is_paused() => return Err(LayoutError::Paused { left }),
            _ => None,
        };
        let hints = last.map_or(String::new(), |node| format!("{node} hands over its hints"));
        display.at(all.saturating_sub(left) as u64, &hints);
        if left < least {
            (least, since) = (left, Instant::now());
        } else if since.elapsed() >= STALLED_AFTER
            && let Some((down, _)) = first_down(client, &layout).await
        {
            return Err(last.map_or(LayoutError::Waits { left, down }, |node| LayoutError::Stays { node, down }));
        }
        sleep(POLL_EVERY).await;
    }
}

/// Returns whether a drained member that serves still hands over its keys.
async fn hands_over(client: &Client, layout: &Layout) -> bool {
    let serves = async |node| client.status_of(node).await.is_ok_and(|status| status.refusal.is_none());
    join_all(layout.awaited_former_replicas().map(serves)).await.contains(&true)
}

/// Returns whether a majority knows `layout`. Until then a removed node must keep running, because a member that starts
/// with an older layout waits for that node's identity check.
async fn is_known_to_majority(client: &Client, layout: &Layout) -> bool {
    // A member may have a new address.
    client.refresh().await;
    let reported = join_all(layout.active_members().map(|node| client.layout_of(node))).await;
    2 * reported.iter().flatten().flatten().filter(|known| known.epoch() >= layout.epoch()).count() > reported.len()
}

/// Detects that waiting is futile, because too many copies of some keys are damaged.
pub(crate) struct DamageWatch {
    checked_at: Instant,
    /// The groups that were stuck at the last check. One check is not enough: a group seems unreadable while
    /// its node hashes it.
    found: BTreeSet<Group>,
}

impl DamageWatch {
    pub(crate) fn new() -> Self {
        Self { checked_at: Instant::now(), found: BTreeSet::new() }
    }

    /// Asks the nodes now and then.
    pub(crate) async fn check(&mut self, client: &Client) -> Result<(), LayoutError> {
        if self.checked_at.elapsed() < STALLED_AFTER {
            return Ok(());
        }
        let (_, layout) = newest(client).await?;
        let answers = join_all(layout.members().keys().map(|node| client.status_of(*node))).await;
        let is_unreadable = |node, group| {
            answers.iter().flatten().any(|status| status.node == node && status.unreadable.contains(&group))
        };
        let is_silent = |node| !answers.iter().flatten().any(|status| status.node == node);
        let is_damaged = |group| layout.members().keys().any(|node| is_unreadable(*node, group));
        let mut stuck =
            layout.beyond_healing(|node, group| is_unreadable(node, group) || (is_silent(node) && is_damaged(group)));
        let before =
            std::mem::replace(self, Self { checked_at: Instant::now(), found: stuck.keys().copied().collect() });
        stuck.retain(|group, _| before.found.contains(group));
        if stuck.is_empty() {
            return Ok(());
        }
        let partitions = ranges(stuck.keys().map(|group| group.partition));
        let is_lost = |node: &NodeId| layout.members().get(node).is_none_or(|site| site.membership == Membership::Lost);
        let nodes: BTreeSet<NodeId> = stuck.into_values().flatten().filter(|node| !is_lost(node)).collect();
        Err(match nodes.iter().copied().find(|node| is_silent(*node)) {
            Some(down) => LayoutError::HealingWaits { partitions, down },
            None => LayoutError::Damaged { partitions, nodes },
        })
    }
}

/// Formats partitions as ranges, such as `1-3 7`.
pub(crate) fn ranges(partitions: impl IntoIterator<Item = PartitionId>) -> String {
    let numbers: BTreeSet<u16> = partitions.into_iter().map(|partition| partition.0).collect();
    let range = |run: &[u16]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    Vec::from_iter(numbers).chunk_by(|one, next| one + 1 == *next).map(range).collect::<Vec<_>>().join(" ")
}

/// An unreachable member that rebalancing may wait for, and the node that reports it. The copies of a drained member
/// that does not serve are taken from the other replicas, if those are a majority.
async fn first_down(client: &Client, layout: &Layout) -> Option<(NodeId, NodeId)> {
    let answers = join_all(layout.members().keys().map(|node| client.status_of(*node))).await;
    let peers = answers.iter().flatten().flat_map(|status| status.peers.iter().map(|peer| (peer, status.node)));
    let is_spared = |node| {
        let has_leavers = layout.members().keys().any(|member| layout.is_going(*member));
        !has_leavers
            && !answers.iter().flatten().any(|status| status.node == node && status.refusal.is_none())
            && layout.has_membership(node, Membership::Drained)
            && layout.safety(|it| it != node).unavailable == 0
    };
    let mut down = peers.filter(|(peer, _)| !peer.up && !layout.is_given_up(peer.node) && !is_spared(peer.node));
    down.next().map(|(peer, by)| (peer.node, by))
}

/// Prints a note if a member is unreachable during rebalancing.
pub(crate) async fn note_unreached(client: &Client, layout: &Layout) {
    if left(layout) > 0
        && let Some((node, by)) = first_down(client, layout).await
    {
        let address = &layout.members()[&node].address;
        output::note(format_args!(
            "keys that move to or from {node} may wait until {by} reaches it at {address}. Start it, open the \
             firewall, or correct the address: `quorate node set {node} --address HOST:PORT`. \
             `quorate node abort` undoes a change of members"
        ));
    }
}

/// Whether a group is of a bucket that clients can use.
pub(crate) fn holds_keys(layout: &Layout, group: Group) -> bool {
    group != Group::OF_LAYOUT && layout.is_used(group)
}

/// The number of groups that still have to move.
pub(crate) fn left(layout: &Layout) -> usize {
    let ring = layout.placement().ok();
    layout.misplaced(|group| layout.aim(group, ring.as_ref()?)).filter(|group| *group != Group::OF_LAYOUT).count()
}

/// Prints how many groups still have to move, if any, and which buckets have nowhere to go.
pub(crate) fn note_left(layout: &Layout) {
    let left = left(layout);
    if left > 0 {
        let paused = if layout.is_paused() { "; they wait for `quorate node resume`" } else { "" };
        output::note(format_args!("{left} partitions are on their way{paused}"));
    }
    let Ok(ring) = layout.placement() else { return };
    for bucket in layout.buckets().values() {
        if let Some(copies) = layout.regions().copies.get(&bucket.id).filter(|it| ring.regional_table(it).is_none()) {
            output::note(TooFewNodes { bucket: bucket.name.clone(), copies: copies.clone() });
        }
    }
}

/// A recovery has left a region with fewer nodes than copies.
#[derive(Debug, thiserror::Error)]
#[error(
    "too few nodes are left for the copies {copies} of bucket {bucket}, so its keys stay where they are: add nodes \
     with `quorate region add`, or change its --replicas"
)]
pub(crate) struct TooFewNodes {
    pub(crate) bucket: BucketName,
    pub(crate) copies: Copies,
}

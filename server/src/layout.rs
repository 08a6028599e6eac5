//! Who is home to what, and which buckets there are, while the node runs: hearing of newer layouts, telling others, and
//! taking the next step.
//!
//! **Rules.**
//! - *Upon a message from a node that acts by a newer layout*: it comes with that layout. Learn it before anything else
//!   of the message.
//! - *Upon a newer layout in the register*: have all that are up store it, synced. Then act by it, and tell them.
//! - *Upon a newer layout*: store it, synced, unless that was done. Put it in force, and wait for those who still act
//!   by the one before. Then let operations under way go on by it.
//! - *Upon a damaged table file*: have it agreed on that this node begins anew with what the file held.
//! - *Meanwhile*: whoever is first of the members that are up takes the steps that are due
//!   ([`Moves::next`](quorate_node::Moves::next)), by the register ([`quorate_node::register`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_anti_entropy::Part;
use quorate_config::Origin;
use quorate_node::layout::{Damage, Group, Layout, LayoutChange, Objection};
use quorate_node::moves::begins_anew;
use quorate_node::register::{self, Step};
use quorate_node::{Moves, Request};
use quorate_protocol::BucketProperties;
use quorate_protocol::outcome::{Failure, Reason};
use quorate_ring::{NodeId, PlacementError, RingEpoch};
use quorate_rpc::hello::{Class, Hello, introduce};
use quorate_rpc::kv::{LayoutRequest, NotChanged};
use quorate_rpc::peer::{Parts, Taken, Word};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{sleep, timeout};

use crate::coordinator::{self, Key, Shards};
use crate::handoff;
use crate::node::Node;
use crate::peers::{Peers, context};
use crate::pull::DEADLINE;
use crate::store::{StoreError, StoredPart};
use crate::topology::Map;

/// How often to look for steps that are due.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Of how many turns one looks at the register although nothing is due.
const IDLE_TURNS: u64 = 32;

/// Longest wait for the register, in microseconds.
const REGISTER_MICROS: u64 = 5_000_000;

/// Pause before looking again whether anybody acts by an earlier layout. They take microseconds.
const GRACE: Duration = Duration::from_micros(50);

/// Keys that change hands, as far as one node takes part in it.
#[derive(Default)]
pub(crate) struct Moving {
    /// Who has taken what.
    pub(crate) moves: parking_lot::Mutex<Moves>,
    /// Whose turn it is to put a newer layout in force, and the ring epoch of the last one that was stored.
    turn: Mutex<RingEpoch>,
    /// Tells whenever one is.
    learnt: watch::Sender<()>,
}

impl Moving {
    /// Whoever holds it keeps newer layouts from being put in force.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, RingEpoch> {
        self.turn.lock().await
    }

    /// Tells whenever a newer layout is in force.
    pub(crate) fn layouts(&self) -> watch::Receiver<()> {
        self.learnt.subscribe()
    }
}

/// Why a layout could not be put in force.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LearnError {
    #[error("it could not be stored")]
    Store(#[from] StoreError),
    #[error("keys cannot be placed by it")]
    Placement(#[from] PlacementError),
}

/// What this node says of itself to another one, which knows no later layout than that of `known`.
pub(crate) fn word(node: &Node, known: RingEpoch) -> Word {
    let layout = node.placement.layout_after(known);
    Word { position: node.store.position(), epoch: node.placement.acts_by(), layout }
}

/// Puts a layout in force, if it is newer than the one that is. Goes on to do so if nobody waits for it any more.
///
/// # Errors
/// The node goes on by the one that it has.
pub(crate) async fn learn(node: &Arc<Node>, layout: &Arc<Layout>) -> Result<(), LearnError> {
    if layout.epoch() <= node.placement.acts_by() || layout.origin() != node.placement.origin() {
        return Ok(());
    }
    let (node, layout) = (Arc::clone(node), Arc::clone(layout));
    match tokio::spawn(async move { put_in_force(&node, &layout).await }).await {
        Ok(learnt) => learnt,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
}

async fn put_in_force(node: &Arc<Node>, layout: &Layout) -> Result<(), LearnError> {
    let mut stored = node.moving.turn().await;
    if layout.epoch() <= node.placement.epoch() {
        return Ok(());
    }
    let map = node.placement.map().next(layout.clone())?;
    let (back, dropping) = anew(node, &map);
    if *stored != layout.epoch() {
        store(node, layout, &back).await?;
        *stored = layout.epoch();
    }
    let before = node.placement.set(Map { dropping: dropping.clone(), ..map.clone() });
    tracing::debug!(epoch = %layout.epoch(), "keys live by another layout now");
    if before.layout.members() != layout.members() {
        let members = layout.members().iter().map(|(member, site)| format!("{member} at {}", site.address));
        tracing::info!(members = members.collect::<Vec<_>>().join(", "), "members have changed");
        if !layout.members().contains_key(&node.me()) {
            tracing::warn!("this node is no member any more, and holds nothing that others lack: stop it");
        }
    }
    while Arc::strong_count(&before) > 1 {
        sleep(GRACE).await;
    }
    if !dropping.is_empty() {
        tracing::warn!(
            partitions = dropping.len(),
            "begins anew with what a damaged file held, and takes it from others"
        );
        if let Err(error) = drop_parts(node, &Vec::from_iter(dropping)).await {
            // What is still there is found damaged again.
            tracing::warn!(%error, "what a damaged file held is not dropped yet");
        }
        node.placement.set(map);
    }
    node.store.expect_promises(layout.epoch());
    node.vouching.members(layout.others(node.me()));
    node.peers.set(node.me(), layout.members(), &node.memory);
    let newcomers = Peers::start(node);
    handoff::begin(node, newcomers);
    Shards::moved(node);
    node.placement.settled(layout.epoch());
    node.store.homes_have_moved();
    node.healing.placed(&node.placement.map(), node.clock.tick());
    node.compare_now.notify_one();
    node.moving.learnt.send_replace(());
    Ok(())
}

/// Stores a layout that was agreed on and that nobody acts by yet, so that nobody has to wait for the disk once
/// somebody does. A node that has missed the one before puts both in force in one go, later.
pub(crate) async fn ready(node: &Arc<Node>, layout: &Layout) {
    let mut stored = node.moving.turn().await;
    let is_next = layout.epoch().0 == node.placement.epoch().0 + 1 && layout.epoch() != *stored;
    if !is_next || layout.origin() != node.placement.origin() {
        return;
    }
    let stores = async {
        let map = node.placement.map().next(layout.clone())?;
        let (back, _) = anew(node, &map);
        Ok::<_, LearnError>(store(node, layout, &back).await?)
    };
    match stores.await {
        Ok(()) => *stored = layout.epoch(),
        Err(error) => tracing::debug!(epoch = %layout.epoch(), %error, "the next layout is not stored yet"),
    }
}

/// What this node begins anew with by a newer layout: what it comes back to, and what it has lost.
fn anew(node: &Node, next: &Map) -> (Vec<StoredPart>, BTreeSet<StoredPart>) {
    let (known, me) = (node.placement.map(), node.me());
    let (mut back, mut lost) = (Vec::new(), BTreeSet::new());
    for (bucket, partition) in node.placement.parts() {
        // How many copies a bucket keeps may have changed.
        let placed = |map: &Map| map.layout.get(map.layout.group(map.buckets.get(&bucket)?, partition)).cloned();
        let Some((before, after)) = placed(&known).zip(placed(next)) else { continue };
        if begins_anew(&before, &after, me) {
            if after.refilling.contains(&me) {
                lost.insert((bucket, partition));
            } else {
                back.push((bucket, partition));
            }
        }
    }
    (back, lost)
}

/// Stores a layout, durably. Nobody asks this node for what it comes `back` to. Of what it has lost somebody may, until
/// all know that it has.
async fn store(node: &Node, layout: &Layout, back: &[StoredPart]) -> Result<(), StoreError> {
    drop_parts(node, back).await?;
    node.store.keep_layout(layout)?.await
}

/// Drops some parts of partitions, and damaged files that hold nothing else. Nobody else may look at them meanwhile.
pub(crate) async fn drop_parts(node: &Node, parts: &[StoredPart]) -> Result<(), StoreError> {
    if !parts.is_empty() {
        node.store.begin_anew(parts)?.await?;
        node.undecided.lock().dropped(parts);
        node.store.remove_damaged(&node.placement.parts())?.await?;
    }
    Ok(())
}

/// The layout in which this node begins anew with what damaged files held, as far as [`Damage`] allows it.
async fn without_damaged(node: &Node) -> Option<Layout> {
    if !node.store.has_damage() {
        return None;
    }
    let layout = node.placement.layout();
    let is_damaged = |group: Group| {
        node.placement.parts_of(group).into_iter().any(|(bucket, partition)| node.store.is_damaged(bucket, partition))
    };
    let mut damage = Damage::new(&layout, node.me(), is_damaged);
    for peer in node.peers.all() {
        let shared = damage.shared_with(peer.node);
        let parts: Vec<(Group, StoredPart)> = shared
            .flat_map(|group| node.placement.parts_of(group).into_iter().map(move |part| (group, part)))
            .collect();
        let asked = Parts(parts.iter().map(|(_, (bucket, partition))| Part::whole(*bucket, *partition)).collect());
        let sums = match peer.connection().filter(|_| peer.is_up() && !parts.is_empty()) {
            Some(connection) => connection.calls.sums(context(DEADLINE), asked).await.unwrap_or_default(),
            None => Vec::new(),
        };
        damage.shown(parts.iter().map(|(group, _)| *group), &sums);
    }
    damage.next()
}

/// Hears what a peer says of the layout. False if it has a newer one that cannot be put in force: then nothing that it
/// asks is to be answered.
pub(crate) async fn hear(node: &Arc<Node>, peer: NodeId, word: &Word) -> bool {
    if let Some(peer) = node.peers.peer(peer) {
        peer.acts_by(word.epoch);
    }
    let Some(layout) = &word.layout else { return true };
    // Seldom, and every message would have room for it.
    let learnt = Box::pin(learn(node, layout)).await;
    if let Err(error) = &learnt {
        tracing::warn!(%peer, epoch = %layout.epoch(), %error, "a newer layout is not in force here");
    }
    learnt.is_ok()
}

/// Why another layout did not come about.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("the nodes that keep the layout did not agree: {0}")]
    Failed(Reason),
    #[error("the layout that they keep cannot be read")]
    Unreadable(#[from] postcard::Error),
    #[error(transparent)]
    NotLearnt(#[from] LearnError),
}

impl From<Failure> for ChangeError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure.reason)
    }
}

/// Looks at the register. If this node wants another layout, all are to agree on it. What came of it is in force then.
///
/// # Errors
/// It may yet come about.
pub(crate) async fn agree(node: &Arc<Node>, next: Option<&Layout>) -> Result<(), ChangeError> {
    let bucket = node.placement.bucket(register::BUCKET).expect("every node has the register's bucket");
    let key = Key::new(node, bucket, Bytes::from_static(register::KEY));
    let deadline = || node.clock.tick().after(REGISTER_MICROS);
    let held = coordinator::state(node, Request::look(key.clone(), deadline())).await?;
    let mut step = register::step(&node.placement.layout(), &held, next, node.options)?;
    if let Step::Write(change) = step {
        if let Some(next) = next {
            // Nobody could put it in force, and nothing could follow it.
            node.placement.map().next(next.clone()).map_err(LearnError::from)?;
        }
        let written = coordinator::state(node, Request::own(key, deadline(), change)).await?;
        step = register::step(&node.placement.layout(), &written, None, node.options)?;
    }
    if let Step::Learn(newer) = step {
        let newer = Arc::new(newer);
        let deadline = node.config.peer.connect_timeout;
        let connections = node.peers.all().into_iter().filter_map(|peer| peer.connection());
        let others = connections.map(async |peer| peer.calls.ready(context(deadline), Arc::clone(&newer)).await);
        // Whoever does not answer stores it when it hears of it.
        join_all(others).await;
        learn(node, &newer).await?;
        tell(node).await;
    }
    Ok(())
}

/// Somebody wants a member to come or go, or a bucket to be made or changed. Keys begin to move by themselves. Returns
/// when all members that are up know it.
pub(crate) async fn change(node: &Arc<Node>, request: LayoutRequest) -> Result<Arc<Layout>, NotChanged> {
    if !request.is_proven(node.peer_key.as_ref()) {
        return Err(NotChanged::NotProven);
    }
    let layout = node.placement.layout();
    let is_up = |other| other == node.me() || node.peers.peer(other).is_some_and(|peer| peer.is_up());
    match request.change.objection(request.epoch, &layout, is_up) {
        Some(Objection::Outdated) => return Err(NotChanged::Changed),
        Some(Objection::Answers(node)) => return Err(NotChanged::Answers { node }),
        None => {}
    }
    if let Some((member, address)) = request.change.address_to_check()
        && !is_at(node, member, address).await
    {
        return Err(NotChanged::NotThere { node: member, address: address.to_owned() });
    }
    let next = layout.changed(&request.change)?;
    if !request.change.needs_agreement() {
        tracing::warn!(epoch = %next.epoch(), "an operator has the cluster go on without most copies of some keys");
        let learnt = learn(node, &Arc::new(next.clone())).await;
        learnt.map_err(|error| NotChanged::Disagreed { why: error.to_string() })?;
        if let Err(error) = agree(node, None).await {
            tracing::info!(%error, "the register will hold the new layout as soon as it can be written");
        }
        tell(node).await;
        return Ok(node.placement.layout());
    }
    if next != *layout {
        agree(node, Some(&next)).await.map_err(|error| NotChanged::Disagreed { why: error.to_string() })?;
        if *node.placement.layout() != next {
            return Err(NotChanged::Changed);
        }
    }
    tell(node).await;
    Ok(node.placement.layout())
}

/// Whether a member answers at an address. With a wrong one it is cut off, and those who would have to agree on the
/// right one may be cut off like it.
async fn is_at(node: &Node, member: NodeId, address: &str) -> bool {
    let cluster = Some(node.config.cluster.id.to_string());
    let hello = Hello { cluster, class: Class::Client, from: None, topology: 0 };
    let greet = async { introduce(&mut node.network.connect(address).await?, &hello).await };
    let welcome = timeout(node.config.peer.connect_timeout, greet).await;
    welcome.is_ok_and(|welcome| welcome.is_ok_and(|welcome| welcome.node == member))
}

/// Tells the layout in force to all members that are up, and waits until they act by it.
async fn tell(node: &Arc<Node>) {
    let told = node.peers.all().into_iter().map(async |peer| {
        let Some(connection) = peer.connection() else { return };
        // Whoever does not answer hears of it with the next message.
        if let Ok(pong) = connection.calls.ping(context(node.config.peer.connect_timeout), peer.word(node)).await {
            hear(node, peer.node, &pong.word).await;
        }
    });
    join_all(told).await;
}

/// Says what the configuration file has otherwise than the cluster, which does not go by it any more.
pub(crate) fn compare_file(node: &Node) {
    let layout = node.placement.layout();
    let (configured, fixed) = (node.config.cluster.partitions, layout.ring().partitions);
    let is_written = node.config.origin("cluster.partitions").is_some_and(|origin| *origin != Origin::Default);
    if is_written && configured != fixed {
        tracing::warn!(%configured, %fixed, "the number of partitions was fixed when the cluster was founded");
    }
    for bucket in node.config.declared_buckets() {
        let known = layout.buckets().get(&bucket.id);
        if known == Some(bucket) {
            continue;
        }
        let (verb, change) = match known {
            None => ("create", LayoutChange::CreateBucket(bucket.clone())),
            Some(_) => ("set", LayoutChange::SetBucket(bucket.clone())),
        };
        let advice = match layout.changed(&change) {
            Ok(_) => format!("quorate bucket {verb} {}{}", bucket.name, options(bucket, known)),
            Err(refusal) => refusal.to_string(),
        };
        tracing::warn!(
            bucket = %bucket.name,
            advice,
            "the cluster has this bucket otherwise than the configuration file, or not at all; the file counts only \
             when a cluster is founded"
        );
    }
}

/// The options of `quorate bucket` that make a bucket of `known`, or of none.
fn options(bucket: &BucketProperties, known: Option<&BucketProperties>) -> String {
    let all = |bucket: &BucketProperties| {
        [
            format!(" --replicas {}", bucket.replicas),
            format!(" --write-mode {}", bucket.write_mode),
            format!(" --level {}", bucket.level),
            format!(" --siblings-max {}", bucket.siblings_max),
            format!(" --blind-writes {}", bucket.blind_writes),
            format!(" --fsync-before-ack {}", bucket.fsync_before_ack),
            format!(" --show-newest {}", bucket.show_newest),
        ]
    };
    let known = known.map(all);
    all(bucket).into_iter().filter(|option| known.as_ref().is_none_or(|known| !known.contains(option))).collect()
}

/// Takes the steps that are due, until the node stops.
pub(crate) async fn keep_moving(node: Arc<Node>) {
    for turn in 0.. {
        tokio::select! {
            () = sleep(LOOK_EVERY) => {}
            () = node.stopping.cancelled() => return,
        }
        if node.refusal().is_some() {
            continue;
        }
        let mut next = without_damaged(&node).await;
        if next.is_none() {
            let is_up = |other| other == node.me() || node.peers.peer(other).is_some_and(|peer| peer.is_up());
            let map = node.placement.map();
            if !register::is_to_propose(&map.layout, node.me(), is_up, turn) {
                continue;
            }
            let (aim, is_used) = (|group| map.layout.aim(group, &map.ring), |group| map.layout.is_used(group));
            next = node.moving.moves.lock().next(&map.layout, aim, is_used, is_up, node.options);
        }
        if next.is_none() && turn % IDLE_TURNS != 0 {
            continue;
        }
        if let Err(error) = agree(&node, next.as_ref()).await {
            tracing::debug!(%error, "the register of layouts could not be read or written");
        }
    }
}

/// This node has taken what another one holds of some groups that change hands: tells everybody.
pub(crate) async fn tell_taken(node: &Arc<Node>, taken: Taken) {
    heard_taken(node, node.me(), &taken);
    for peer in node.peers.all() {
        if let Some(connection) = peer.connection() {
            // Whoever does not hear it hears the next one.
            let _ = connection.calls.taken(context(node.config.peer.connect_timeout), taken.clone()).await;
        }
    }
}

/// A node says what it has taken.
pub(crate) fn heard_taken(node: &Node, by: NodeId, Taken { from, groups, epoch }: &Taken) {
    let map = node.placement.map();
    let mut moves = node.moving.moves.lock();
    groups.iter().for_each(|group| moves.taken(&map.layout, *group, *epoch, (by, *from), node.options));
}

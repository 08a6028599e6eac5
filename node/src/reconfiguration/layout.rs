//! Layout changes: a node agrees on the next layout, applies it, and drops the records that live elsewhere.
//!
//! **Rules.**
//! - *Upon a message from a node with a newer layout*: the message carries that layout. [`learn`] it first.
//! - *Upon a newer layout in the register*: ask all peers that are up to store it, synced. Then apply and broadcast it.
//! - *Upon a newer layout*: store it, synced, unless that was done. Switch to it, and wait until no code holds the old
//!   one. Then move the operations in flight to it.
//! - *Upon an unreadable part*: propose a layout in which this node wipes and rebuilds it.
//! - *Periodically*: the first member that is up proposes the rebalancing steps that are due
//!   ([`Rebalancer::next`](quorate_protocol::membership::rebalance::Rebalancer::next)) to the [`register`], after
//!   any step of [`healing`]. A leaving member proposes its last step itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_anti_entropy::Part;
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::api::message::NotChanged;
use quorate_protocol::membership::layout::{
    Buckets, Damage, Group, Layout, LayoutChange, LayoutRefusal, Objection, Placed, RECOVERY_JUMP_MIN,
};
use quorate_protocol::membership::rebalance::{MOVING_MAX, RECORD_BYTES_MIN, moving_max, must_wipe, role, without};
use quorate_protocol::membership::register;
use quorate_protocol::membership::register::Step;
use quorate_protocol::paxos::PaxosState;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::Role;
use quorate_protocol::{Defect, Tick};
use quorate_ring::{NodeId, PlacementError, RingEpoch};

use super::glance::Glance;
use super::{clear, healing, reachability, upgrade};
use crate::coordinator::request::{Request, Response};
use crate::env::{Disk, Event};
use crate::membership::identity::neighbours;
use crate::message::TaskRequest;
use crate::repair::sync::{AGAIN, ask_sums, is_unreadable};
use crate::replica::sum;
use crate::task::{Signal, lock, notify_all, wait};
use crate::{Env, Node, coordinator};

/// The longest pause between two looks for records that live elsewhere, in microseconds.
const DROP_PAUSE_MAX: u64 = 64 * AGAIN;

/// Why a layout could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum LearnError {
    /// The disk refused to store the layout.
    #[error("it could not be stored: this node {0}")]
    Store(Refusal),
    /// The layout has too few members.
    #[error("keys cannot be placed by it")]
    Placement(#[from] PlacementError),
    /// The node was rebuilt, and this process runs on the node's earlier data directory.
    #[error("this node was rebuilt on another data directory: stop it, and start it on that one")]
    Replaced,
}

/// Why agreement on a layout failed. The layout may still be chosen.
#[derive(Debug, thiserror::Error)]
pub enum AgreeError {
    /// The register could not be read or written.
    #[error("{0}")]
    Failed(Reason),
    /// The register holds a layout that this build cannot decode.
    #[error("the layout that they keep cannot be read")]
    Unreadable(#[from] quorate_protocol::encoding::DecodeError),
    /// This node cannot apply the layout.
    #[error(transparent)]
    NotLearnt(#[from] LearnError),
}

/// The progress of an operator's request, for the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The request is about to be carried out.
    Begun,
    /// The request was carried out.
    Done,
    /// The request may have been carried out, or may still be.
    Unknown,
}

/// Proposes the layouts that are due, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let (mut began, mut glance) = (node.now(), Glance::default());
    let mut rest = Rest { heal_at: node.now(), moves: None, epochs: VecDeque::new() };
    let mut absences = healing::StoredAbsences::recall(node);
    for round in 1..=u64::MAX {
        node.count_trust();
        node.env.sleep_until(began.after(node.settings.timing.step_every)).await;
        began = node.now();
        absences.count(node);
        rest.note_epoch(began, node.epoch());
        if node.serves().is_err() {
            continue;
        }
        let next = match without_damaged(node).await {
            None => next_step(node, round, &mut rest).await,
            refilling => refilling,
        };
        let agreed = match next {
            Some(next) => agree(node, Some(&next)).await.map(drop),
            None if register::is_to_read(&node.layout(), node.me(), round) || node.is_trust_due() => {
                glance.read_if_changed(node).await
            }
            None => Ok(()),
        };
        if let Err(error) = agreed {
            tracing::debug!(%error, "the register of layouts could not be read or written");
            let pause = register::backoff_micros(&node.layout(), node.me(), (began, node.now()));
            if pause > 0 {
                node.env.sleep_until(node.now().after(pause)).await;
            }
        }
    }
}

/// What a node need not look at for now.
struct Rest {
    /// The next time to look for a step of healing.
    heal_at: Tick,
    /// A ring epoch in which all groups are at rest where they belong.
    moves: Option<RingEpoch>,
    /// The ring epoch of [`FEED_REST_MICROS`] ago and the later ones, each with the time since this node has it.
    epochs: VecDeque<(Tick, RingEpoch)>,
}

/// How long a group with a feed rests between two moves. Meanwhile its replicas sync, and the consumers that are up to
/// date get their positions at the new replicas.
const FEED_REST_MICROS: u64 = 10_000_000;

impl Rest {
    fn note_epoch(&mut self, now: Tick, epoch: RingEpoch) {
        if self.epochs.back().is_none_or(|(_, last)| *last != epoch) {
            self.epochs.push_back((now, epoch));
        }
        while self.epochs.get(1).is_some_and(|(at, _)| now.since(*at) >= FEED_REST_MICROS) {
            self.epochs.pop_front();
        }
    }

    /// Whether a group must not begin to move yet, for the sake of its feed.
    fn holds_back(&self, layout: &Layout, group: Group) -> bool {
        layout.has_feed_in(group) && self.epochs.front().is_some_and(|(_, epoch)| layout.of(group).since > *epoch)
    }
}

/// The layout after all rebalancing steps that are due, if this node is the one to propose them.
async fn next_step(node: &Node<impl Env>, round: u64, rest: &mut Rest) -> Option<Layout> {
    let (layout, is_up) = (node.layout(), |other| node.is_up(other));
    let gone = without(&layout, node.me(), || !node.disk.hint_targets().is_empty(), node.options());
    if gone.is_some() || !register::is_to_propose(&layout, node.me(), is_up, round) {
        return gone;
    }
    if let evened @ Some(_) = upgrade::next_step(node, &layout) {
        return evened;
    }
    if let healed @ Some(_) = healing::next_step(node, &layout, &mut rest.heal_at).await {
        return healed;
    }
    if rest.moves == Some(layout.epoch()) {
        return None;
    }
    let ring = Some(node.placement.map()).filter(|map| map.layout.epoch() == layout.epoch())?.ring.clone();
    let aim = |group| layout.aim(group, ring.as_deref()?);
    let limits = move_limits(node, &layout);
    let next = |may_take: &dyn Fn(NodeId) -> bool| {
        lock(&node.rebalancer).next_among(
            &layout,
            aim,
            |group| layout.is_used(group),
            (is_up, |group, member| may_take(member) && !rest.holds_back(&layout, group)),
            |buckets| limits.get(&buckets).copied().unwrap_or(MOVING_MAX),
            node.options(),
        )
    };
    let Some(wanted) = next(&is_up) else {
        let rests =
            |(group, placed): (Group, &Placed)| placed.is_settled() && aim(group).is_none_or(|it| *it == placed.homes);
        rest.moves = layout.iter().all(rests).then(|| layout.epoch());
        return None;
    };
    let begins = wanted.iter().any(|(_, placed)| placed.next.is_some() && placed.since == wanted.epoch());
    if !begins || node.options().has(Defect::MovedToUnreached) {
        return Some(wanted);
    }
    let reached = reachability::reached(node, &layout).await;
    next(&|member| reached.contains(&member))
}

/// Returns how many groups of some buckets may move at a time. This node's own groups stand for the size of all.
fn move_limits(node: &Node<impl Env>, layout: &Layout) -> BTreeMap<Buckets, usize> {
    let mut held = BTreeMap::<Buckets, (u64, u64)>::new();
    for (group, _) in layout.iter().filter(|(_, placed)| placed.is_intact(node.me())) {
        let counts = |(bucket, partition)| node.storage.with_trees(|trees| trees.counts(bucket, partition));
        let bytes = |it: KeyCounts| it.live_bytes.max((it.live + it.deleted).saturating_mul(RECORD_BYTES_MIN));
        let (groups, all_bytes) = held.entry(group.buckets).or_default();
        *groups += 1;
        *all_bytes = layout.parts_of(group).into_iter().map(counts).map(bytes).fold(*all_bytes, u64::saturating_add);
    }
    held.retain(|_, _| node.is_counted.load(Ordering::Relaxed));
    held.into_iter().map(|(buckets, (groups, bytes))| (buckets, moving_max(layout, bytes / groups))).collect()
}

/// Returns a layout in which this node wipes and rebuilds its unreadable parts, as far as [`Damage`] allows.
async fn without_damaged(node: &Node<impl Env>) -> Option<Layout> {
    if !node.disk.has_damage() {
        return None;
    }
    let layout = node.layout();
    let mut damaged = layout.parts();
    damaged.retain(|part| is_unreadable(node, *part));
    let is_damaged = |group| layout.parts_of(group).iter().any(|part| damaged.contains(part));
    let mut damage = Damage::new(&layout, node.me(), is_damaged);
    for peer in node.peer_ids() {
        let wholes = |group| layout.parts_of(group).into_iter().map(move |part| (group, Part::whole(part.0, part.1)));
        let (groups, parts): (Vec<Group>, Vec<Part>) = damage.shared_with(peer).flat_map(wholes).unzip();
        if !parts.is_empty() {
            damage.shown(peer, groups, &ask_sums(node, peer, parts).await.unwrap_or_default());
        }
    }
    damage.next()
}

/// Reads the layout register, proposes `next` if given, and applies the chosen layout. Returns whether this node has
/// tried to write the register.
///
/// # Errors
/// The read or the proposal has failed. `next` may still be chosen.
pub async fn agree(node: &Node<impl Env>, next: Option<&Layout>) -> Result<bool, AgreeError> {
    let key = node.locate(register::BUCKET, register::KEY);
    let deadline = || node.now().after(node.agree_within());
    let asked = node.moment();
    let held = chosen(node, Request::linearizable_read(key.clone(), deadline())).await?;
    let mut step = register::step(&node.layout(), &held, next, node.options())?;
    if !matches!(step, Step::Learn(_)) {
        node.renew_trust(asked);
    }
    let has_proposed = matches!(step, Step::Write(_));
    if let Step::Write(change) = step {
        // A layout that no node can apply would block all later ones.
        next.map_or(Ok(None), |next| node.placement.map().ring_of(next)).map_err(LearnError::from)?;
        let written = chosen(node, Request::own(key, deadline(), change)).await?;
        step = register::step(&node.layout(), &written, None, node.options())?;
    }
    if let Step::Learn(newer) = step {
        let newer = Arc::new(newer);
        notify_all(node, TaskRequest::Store(Arc::clone(&newer))).await;
        learn(node, &newer).await?;
        node.renew_trust(asked);
        tell(node).await;
    }
    Ok(has_proposed)
}

async fn chosen(node: &Node<impl Env>, request: Request<StorageKey>) -> Result<PaxosState, AgreeError> {
    coordinator::run_own(node, request)
        .await
        .map(Response::into_state)
        .map_err(|failure| AgreeError::Failed(failure.reason))
}

/// Makes an operator's change to the layout of `epoch`. Returns when all members that are up know of it.
///
/// `is_at` checks that a member answers at an address. A wrong address cuts the member off, and the members that must
/// agree on a correction may be cut off too. `audit` writes a line of the audit log.
///
/// # Errors
/// The change was not made, or its outcome is unknown. The error says why.
pub async fn change<A: Future<Output = bool>, B: Future<Output = ()>>(
    node: &Node<impl Env>,
    (change, epoch): (&LayoutChange, RingEpoch),
    is_at: impl FnOnce(NodeId, String) -> A,
    audit: impl Fn(Stage) -> B,
) -> Result<(), NotChanged> {
    let layout = node.layout();
    match change.objection(epoch, &layout, |other| node.is_up(other)) {
        Some(Objection::Outdated) => return Err(NotChanged::Changed),
        Some(Objection::Answers(node)) => return Err(NotChanged::Answers { node }),
        None => {}
    }
    if let Some((member, address)) = change.address_to_check()
        && !is_at(member, address.to_owned()).await
    {
        return Err(NotChanged::NotThere { node: member, address: address.to_owned() });
    }
    let next = layout.changed_by(change, node.options())?;
    if let LayoutChange::Clear(clear) = change {
        audit(Stage::Begun).await;
        let cleared = Box::pin(clear::run(node, clear, &next)).await;
        audit(if node.layout().is_retired(clear.keyspace) { Stage::Done } else { Stage::Unknown }).await;
        cleared?;
    } else if next != *layout {
        clear::check_created(node, &layout, &next).await.map_err(LayoutRefusal::from)?;
        if next.version() > layout.version() {
            upgrade::prepare_all(node, &layout, next.version()).await.map_err(LayoutRefusal::from)?;
        }
        audit(Stage::Begun).await;
        // If an earlier request has made this join, the joining node may have asked since to be rebuilt. The rebuild
        // would replace the directory that the joining node creates upon this answer.
        let is_join = change.is_join();
        let is_made = |has_proposed: bool| *node.layout() == next && (has_proposed || !is_join);
        let made = match change.needs_agreement() {
            true => agree(node, Some(&next)).await.map(is_made),
            false => recover(node, next).await.map(|()| true),
        };
        audit(if matches!(made, Ok(true)) { Stage::Done } else { Stage::Unknown }).await;
        if !made.map_err(|error| NotChanged::Disagreed { why: error.to_string() })? {
            return Err(NotChanged::Changed);
        }
    }
    tell(node).await;
    Ok(())
}

/// Applies a layout that the register has not chosen, because most of the register's replicas may be lost.
async fn recover(node: &Node<impl Env>, layout: Layout) -> Result<(), AgreeError> {
    tracing::warn!(epoch = %layout.epoch(), "recovery requested: most copies of some keys are declared lost");
    learn(node, &Arc::new(layout)).await?;
    if let Err(error) = agree(node, None).await {
        tracing::debug!(%error, "the register will hold the new layout as soon as it can be written");
    }
    Ok(())
}

/// Sends the current layout to all members that are up, and waits until they have applied it.
pub async fn tell(node: &Node<impl Env>) {
    notify_all(node, TaskRequest::Ping).await;
}

/// Applies a layout, if it is a newer layout of this cluster. The future must not be dropped while the node runs: a
/// layout that is half applied stays half applied. The same holds for [`agree`] and [`change`], which call this
/// function.
///
/// # Errors
/// The layout cannot be applied. The node keeps its own layout, and must not answer a peer that uses the newer one.
pub async fn learn(node: &Node<impl Env>, layout: &Arc<Layout>) -> Result<(), LearnError> {
    if layout.epoch() <= node.epoch() || layout.origin() != node.layout().origin() {
        return Ok(());
    }
    node.placement.hear(layout);
    Box::pin(apply(node, Arc::clone(layout))).await
}

/// The steps of [`learn`]. They must not be cancelled.
async fn apply(node: &Node<impl Env>, layout: Arc<Layout>) -> Result<(), LearnError> {
    let mut stored = node.placement.lock().await;
    if layout.epoch() <= node.layout().epoch() {
        return Ok(());
    }
    if is_replaced(node, &layout) {
        return Err(LearnError::Replaced);
    }
    if *stored != layout.epoch() {
        node.placement.map().ring_of(&layout)?;
        store(node, &layout).await.map_err(LearnError::Store)?;
        *stored = layout.epoch();
    }
    healing::log_steps(&node.layout(), &layout);
    // Requests can reach the damaged parts until the switch, so the node wipes those parts after the switch.
    let lost = parts_to_wipe(node, &layout, Role::Refilling);
    let is_recovery = layout.epoch().0 - node.layout().epoch().0 >= u64::from(RECOVERY_JUMP_MIN);
    node.switch(&layout, &lost).await;
    if !lost.is_empty() {
        if let Err(refusal) = drop_parts(node, &lost).await {
            tracing::debug!(%refusal, "damaged parts are not dropped yet, and will be found damaged again");
        }
        node.switch(&layout, &[]).await;
    }
    node.env.observe(Event::LayoutApplied(&layout));
    node.expect_promises();
    // Operations may need new members. Peers may rely on this node only once no operation uses an older layout.
    node.identity.update(|check| {
        check.region(neighbours(&layout, node.me()));
        check.members(layout.active_others(node.me()));
    });
    node.clock().forget(|peer| (layout.is_going(peer) && layout.is_given_up(peer)) || layout.is_replaced(peer));
    node.peers.set(&layout, &node.settings);
    node.env.connect(&node.peers.all());
    coordinator::move_operations(node);
    node.placement.announce(layout.epoch());
    node.env.observe(Event::LayoutAnnounced);
    node.storage.watchers.wake_all(is_recovery || !lost.is_empty());
    [&node.sync_now, &node.drop_now, &node.readdress_now].into_iter().for_each(Signal::raise);
    Ok(())
}

/// Stores the next layout before any node uses it, so that no request waits for the disk at the switch. A node that has
/// missed the previous layout catches up later, in one step.
pub(crate) async fn store_ahead(node: &Node<impl Env>, layout: &Arc<Layout>) -> Result<(), Refusal> {
    let mut stored = node.placement.lock().await;
    let known = node.layout();
    let is_next = layout.epoch() == known.next_epoch() && layout.origin() == known.origin();
    if is_next
        && layout.epoch() != *stored
        && !is_replaced(node, layout)
        && node.placement.map().ring_of(layout).is_ok()
    {
        store(node, layout).await?;
        *stored = layout.epoch();
    }
    Ok(())
}

/// Whether a newer layout has this node rebuilt on another data directory.
fn is_replaced(node: &Node<impl Env>, newer: &Layout) -> bool {
    let me = node.me();
    newer.generation(me) != node.layout().generation(me) && !node.options().has(Defect::ReplacedDirectoryServes)
}

/// Stores a layout, durably. First wipes the parts that this node replicates again; no request reads them yet.
async fn store(node: &Node<impl Env>, layout: &Arc<Layout>) -> Result<(), Refusal> {
    upgrade::mark(node, layout.version()).await?;
    drop_parts(node, &parts_to_wipe(node, layout, Role::Home)).await?;
    for (keyspace, _) in node.layout().groups_by_bucket().filter(|(keyspace, _)| layout.is_retired(*keyspace)) {
        node.disk.access(|disk| node.storage.note_keyspace(disk, keyspace))?;
    }
    if must_store(node, layout) {
        node.disk.write_layout(layout)?;
    }
    node.disk.sync().await
}

/// Whether the node must store a layout. A node stores every layout, even one that takes groups away from the node.
/// Otherwise the node would replicate those groups again after a restart.
fn must_store(node: &Node<impl Env>, layout: &Layout) -> bool {
    let (options, me) = (node.options(), node.me());
    let foreign = || layout.iter().filter(|(_, it)| !it.next.as_ref().unwrap_or(&it.homes).contains(me));
    !options.has(Defect::LayoutNotStored)
        && (!options.has(Defect::LayoutDroppedWithRecords) || foreign().all(|(group, _)| group == Group::OF_LAYOUT))
        && (register::remembers_move(options) || foreign().all(|(group, _)| group != Group::OF_LAYOUT))
}

/// Returns the parts that this node must wipe for a newer layout, and in which the node then has the role `wanted`.
fn parts_to_wipe(node: &Node<impl Env>, next: &Layout, wanted: Role) -> Vec<StoredPart> {
    let (known, me) = (node.layout(), node.me());
    let is_new = |part: &StoredPart| {
        let placed = known.of_part(*part).zip(next.of_part(*part));
        placed.is_some_and(|(before, after)| role(after, me) == wanted && must_wipe(before, after, me))
    };
    known.parts().into_iter().filter(is_new).collect()
}

/// Drops the records of keys that live elsewhere, as long as the node runs: once no peer can need the records, or once
/// they are unreadable. Also drops the records of cleared buckets.
pub async fn keep_dropping(node: &Node<impl Env>) {
    let mut pause = AGAIN;
    loop {
        let mut is_done = node.is_counted.load(Ordering::Relaxed) && !node.disk.has_damage();
        let layout = {
            // The lock delays a layout that makes this node a replica again.
            let _layout_stays = node.placement.lock().await;
            let parts = left_behind(node);
            is_done &= parts.is_empty();
            if let Err(refusal) = drop_parts(node, &parts).await {
                tracing::debug!(%refusal, "records of keys that live elsewhere are not dropped yet");
            }
            node.layout()
        };
        if let Err(refusal) = clear::drop_retired(node, &layout).await {
            tracing::debug!(%refusal, "records of a cleared bucket are not dropped yet");
            is_done = false;
        }
        // A look costs time for each part, and little but a layout or damage leaves anything behind.
        pause = if is_done { DROP_PAUSE_MAX.min(2 * pause) } else { AGAIN };
        for _ in 0..pause / AGAIN {
            if wait(node, node.drop_now.raised(), node.now().after(AGAIN)).await || node.disk.has_damage() {
                pause = AGAIN / 2;
                break;
            }
        }
    }
}

fn left_behind(node: &Node<impl Env>) -> Vec<StoredPart> {
    let (layout, is_counted) = (node.layout(), node.is_counted.load(Ordering::Relaxed));
    let is_left = |part: &StoredPart| match layout.of_part(*part).map(|placed| role(placed, node.me())) {
        Some(Role::Stranger) if sum(node, *part).map_or(is_counted, |sum| sum != 0) => true,
        Some(Role::Stranger | Role::Leaving) => is_unreadable(node, *part),
        Some(Role::Home | Role::Refilling) | None => false,
    };
    layout.parts().into_iter().filter(is_left).collect()
}

/// The caller must keep other tasks from using the parts meanwhile.
pub(super) async fn drop_parts(node: &Node<impl Env>, parts: &[StoredPart]) -> Result<(), Refusal> {
    if !parts.is_empty() {
        node.snapshots.forget(parts);
        node.undecided().dropped(parts);
        let held: Vec<_> =
            node.storage.with_trees(|trees| parts.iter().map(|it| trees.counted_keys(it.0, it.1)).collect());
        node.disk.durable(node.disk.access(|disk| node.storage.wipe(disk, parts))?).await?;
        parts.iter().zip(held).for_each(|(part, held)| node.disk.reclaim_space(*part, held));
        node.disk.remove_damaged_files(&node.layout().parts()).await?;
    }
    Ok(())
}

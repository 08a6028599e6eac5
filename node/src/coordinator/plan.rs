//! Request planning: which node coordinates a request, and with which state machine.

use std::sync::atomic::Ordering;

use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::ids::Series;
use quorate_protocol::membership::register;
use quorate_protocol::paxos::read::LinearizableRead;
use quorate_protocol::quorum::announce::Announcement;
use quorate_protocol::quorum::read::{Read, ReadPlan};
use quorate_protocol::quorum::route::{Route, route};
use quorate_protocol::quorum::size::{ReadQuorum, WriteQuorum};
use quorate_protocol::quorum::tally::{Needed, Nodes};
use quorate_protocol::quorum::write::{Write, WritePlan};
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Edit, Mint, Refusal, ReplicaRequest, Seen};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Access, Body, Context, Defect, Level, Tick};
use quorate_ring::{NodeId, PreferenceList, Region};

use super::Origin;
use super::forwarding::without_coordinator;
use crate::coordinator::operation::{Kind, Task};
use crate::coordinator::request::{Operation, Request};
use crate::membership::failure_detector::{may_lack_writes, round_trip};
use crate::membership::placement::Location;
use crate::membership::{impairment, stalls};
use crate::replica::dots::Reserved;
use crate::replica::loading::is_in_memory;
use crate::replica::{disk_latency, dots, worst_case};
use crate::{Env, Node};

/// The round trip from which a write is offered. The syncs of the peer and of the coordinator then follow each other.
/// Between nearer nodes that takes longer than a first round, which needs no sync.
pub const OFFER_FROM_MICROS: u64 = 4_000;

/// The largest value that is offered. A declined value travels twice, and a larger one may miss its start deadline.
const OFFER_BYTES_MAX: usize = 64 << 10;

/// How a request is served.
pub(super) enum Plan {
    Read(Box<Read>),
    Write(Box<Write>),
    Linearizable(Box<LinearizableRead>),
    Forward(NodeId, u8),
}

/// Decides who serves a request, and how.
pub(super) fn plan(
    node: &Node<impl Env>,
    request: &Request<Key>,
    location: &Location,
    origin: Origin<'_>,
    now: Tick,
) -> Result<Plan, Failure> {
    match &request.operation {
        Operation::Change { .. } | Operation::Own(_) => unreachable!("a change goes to its key's proposer"),
        Operation::Read { seen } => read(node, request, location, seen.as_ref(), now),
        Operation::Write { .. } | Operation::Edit { .. } => write(node, request, location, origin, now),
    }
}

fn read(
    node: &Node<impl Env>,
    request: &Request<Key>,
    location: &Location,
    seen: Option<&Context>,
    now: Tick,
) -> Result<Plan, Failure> {
    let (me, options, epoch, timing) = (node.me(), node.options(), location.partition.epoch, &node.settings.timing);
    let quorum = ReadQuorum::of(level_of(node, request), location.homes.clone(), epoch, options)
        .map_err(Reason::InvalidLevel)?;
    let is_linearizable = request.level == Level::Linearizable;
    let mut preferred = disk_latency::preferred(node, &location.homes, now);
    let plays_worst_case = node.settings.worst_case_lag.is_some();
    if plays_worst_case && is_linearizable && !worst_case::has_recent_write(node, request.key.stored()) {
        // Paxos repair must see a state that only this replica has accepted.
        preferred.sort_by_key(|replica| *replica != me);
    }
    if quorum.needed().is_local(&location.homes) {
        preferred.sort_by_key(|replica| !quorum.needed().includes(&location.homes, *replica));
    }
    let spares_some = !request.level.is_strict() && usize::from(quorum.needed().count()) < location.homes.len();
    let to_quorum = node.nearest_quorum(&location.homes, quorum.needed());
    let moment = node.moment_at(now);
    let now_ms = node.clock().earliest_ms(moment);
    let plan = ReadPlan {
        me,
        level: request.level.base(),
        epoch,
        since: location.partition.since,
        version: location.partition.version,
        quorum,
        preferred,
        down: node.down(&location.homes),
        seen: seen.cloned(),
        repair_behind: !is_linearizable && spares_some && node.env.chance(node.settings.read_repair_chance),
        hedge_after_micros: timing.hedge_after + to_quorum,
        resend_micros: timing.resend_after + 2 * node.farthest(&location.homes),
        now_ms,
        deadline: request.deadline,
        options,
    };
    Ok(if is_linearizable {
        Plan::Linearizable(Box::new(LinearizableRead::new(plan, now)))
    } else {
        Plan::Read(Box::new(Read::new(plan, now)))
    })
}

fn write(
    node: &Node<impl Env>,
    request: &Request<Key>,
    location: &Location,
    origin: Origin<'_>,
    now: Tick,
) -> Result<Plan, Failure> {
    let (me, options, epoch, timing) = (node.me(), node.options(), location.partition.epoch, &node.settings.timing);
    let quorum = WriteQuorum::of(level_of(node, request), location.homes.clone(), epoch, options)
        .map_err(Reason::InvalidLevel)?;
    let down = node.down(&location.homes);
    // At a strict level a put reads what it lacks. A command would have to fetch the pages too.
    let is_blind = match &request.operation {
        Operation::Write { seen, .. } => *seen == Seen::Blind && !request.level.is_strict(),
        _ => true,
    };
    let is_sync_off = node.settings.overrides.as_ref().is_some_and(|it| it.is_sync_off.load(Ordering::Relaxed));
    let has_caught_up = |replica| is_sync_off || node.peers.has_caught_up_with(replica);
    let nearby = nearby(node, request.level.region(), &location.homes);
    let is_local = !request.level.is_strict() || quorum.needed().is_local(&location.homes);
    let peers = nearby.as_ref().filter(|_| is_local).unwrap_or(&location.homes);
    let lacks_writes = is_blind && may_lack_writes(me, peers, has_caught_up);
    let may_keep_hints = || node.may_keep_hints(&request.key);
    // Without the key's record a node has seen nothing to remove.
    let needs_record = matches!(&request.operation, Operation::Edit { command, .. } if !command.only_adds());
    let (is_slow, was_forwarded) = (matches!(origin, Origin::SlowDisk), matches!(origin, Origin::Forwarded));
    if !was_forwarded && let Some(replica) = worst_coordinator(node, &request.key, &quorum) {
        return Ok(Plan::Forward(replica, quorum.needed().count()));
    }
    // The worst case must not forward a write to the replica that is to miss it.
    let prefers_others = (lacks_writes || is_slow) && node.settings.worst_case_lag.is_none();
    match route((me, location.partition.role), prefers_others, &quorum, &down, was_forwarded) {
        Route::Here(role) if role == Role::Home || (!needs_record && may_keep_hints()) => {
            let mut plan = WritePlan {
                me,
                role,
                level: request.level.base(),
                epoch,
                since: location.partition.since,
                down,
                quorum,
                mint: mint(node, &request.operation, location),
                attempt: request.operation.attempt(),
                version: location.partition.version,
                announcement: None,
                offer_to: Nodes::new(),
                begin_by: request.operation.begin_by(),
                deadline: request.deadline,
                hint_after_micros: timing.hint_after + 2 * node.farthest(&location.homes),
                search_micros: timing.stall_after,
                options,
            };
            announce(node, &request.key, &mut plan, now)?;
            Ok(Plan::Write(Box::new(Write::new(plan, now))))
        }
        Route::Forward(replica) => {
            Ok(Plan::Forward(responsive(node, &request.key, nearby.as_ref(), replica), quorum.needed().count()))
        }
        Route::Here(_) | Route::Nowhere => Err(without_coordinator(me, &quorum, &down)),
    }
}

/// In the [worst case](worst_case), returns the replica that coordinates a write of which this node is no recipient.
fn worst_coordinator(node: &Node<impl Env>, key: &Key, quorum: &WriteQuorum) -> Option<NodeId> {
    node.settings.worst_case_lag?;
    let recipients = worst_case::recipients(node, key.stored(), quorum.homes(), quorum.needed());
    // A new replica may still lack what a blind write must replace.
    let can_coordinate = |replica: &NodeId| quorum.homes().old().contains(*replica) && node.is_up(*replica);
    recipients.iter().copied().find(can_coordinate).filter(|_| !recipients.contains(&node.me()))
}

/// Whether the [worst case](worst_case) keeps an operation's request from a replica.
#[cold]
pub(super) fn is_withheld<E: Env>(node: &Node<E>, task: &Task<E::Trace>, to: NodeId, request: &ReplicaRequest) -> bool {
    let (key, homes) = (task.key.stored(), &task.location.homes);
    let needed = match (task.kind, request) {
        _ if key.bucket() == register::BUCKET || !request.is_mutation() => return false,
        (_, ReplicaRequest::Paxos { request, .. }) => {
            return !worst_case::acceptors(node, key, homes, request).contains(&to);
        }
        (Kind::Read, _) if !task.level.is_strict() => return true,
        (Kind::Read, _) => Needed::at(task.level, Access::Read, homes),
        (Kind::Write, _) => Needed::at(task.level, Access::Write, homes),
        (Kind::LinearizableRead | Kind::Propose, _) => Ok(Needed::majority(homes)),
    };
    needed.is_ok_and(|needed| !worst_case::recipients(node, key, homes, needed).contains(&to))
}

/// Reserves the dot of a write that announces its dot, unless too few replicas are up. The write's operation must then
/// start.
fn announce(node: &Node<impl Env>, key: &Key, plan: &mut WritePlan, now: Tick) -> Result<(), Failure> {
    let WritePlan { mint, level, quorum, down, .. } = &*plan;
    let is_reachable = || quorum.needed().is_met(quorum.homes(), |replica| !down.contains(&replica));
    let Some(op) = mint.op.filter(|_| dots::announces(mint, *level, plan.version, plan.options) && is_reachable())
    else {
        return Ok(());
    };
    let (is_retry, is_command) = (plan.attempt.is_retry(), mint.edit.is_some());
    let series = match mint.seen {
        _ if is_command => Series::COMMANDS,
        Seen::Blind => quorum.series(*level),
        Seen::Context(_) | Seen::Partial(_) | Seen::Nothing => Series::WITH_CONTEXT,
    };
    let Reserved { dot, context, may_offer } =
        dots::reserve(node, key, *level, series).map_err(|refusal| match refusal {
            Refusal::Overloaded => Reason::Overloaded,
            refusal => Reason::Refused { refusal },
        })?;
    let begin_by = plan.begin_by.map_or(plan.deadline, |at| at.min(plan.deadline));
    let (begins_within_micros, needs_values) = (begin_by.since(now), is_retry || is_command);
    let announcement = Announcement { op, dot, context, begins_within_micros, is_retry, needs_values };
    if may_offer && !is_retry && !is_command {
        plan.offer_to = peers_for_offer(node, plan, now);
    }
    (plan.announcement, plan.begin_by) = (Some(Box::new(announcement)), Some(begin_by));
    Ok(())
}

/// Returns the peers to which a put or delete is offered. None if the write gains nothing from an offer, or a majority
/// needs more than one peer.
fn peers_for_offer(node: &Node<impl Env>, plan: &WritePlan, now: Tick) -> Nodes {
    let WritePlan { me, mint, level, quorum, down, version, begin_by, options, .. } = plan;
    let is_small = mint.body.value().is_none_or(|value| value.len() <= OFFER_BYTES_MAX);
    // A client that names no start deadline does not retry, and an offer may end with an unknown outcome.
    let may_offer = version.announces_all() && begin_by.is_some() && !matches!(mint.seen, Seen::Partial(_));
    if !may_offer || !is_small || options.awkward.never_offers {
        return Nodes::new();
    }
    let (homes, needed) = (quorum.homes(), quorum.needed_to_read(*level));
    let peers = || homes.iter().filter(|peer| peer != me && needed.includes(homes, *peer));
    let gains = |peer| node.peers.round_trip_to(peer) >= OFFER_FROM_MICROS;
    let suffices = |peer| needed.is_met(homes, |it| it == *me || it == peer);
    if !needed.includes(homes, *me) || !peers().all(|peer| (gains(peer) || down.contains(&peer)) && suffices(peer)) {
        return Nodes::new();
    }
    peers().filter(|peer| !down.contains(peer) && !stalls::is_late(node, *peer, now)).collect()
}

/// Returns the level of a request. The region that the level names holds at every coordinator.
fn level_of(node: &Node<impl Env>, request: &Request<Key>) -> Level {
    let keeps_region = !node.options().has(Defect::LocalIsCoordinators) || request.level.region().is_none();
    let other = if keeps_region { None } else { node.region_of(node.me()) };
    other.map_or(request.level, Level::LocalQuorumIn)
}

/// Estimates the length of a Paxos round with these replicas.
pub(super) fn round_micros(node: &Node<impl Env>, homes: &PreferenceList) -> u64 {
    round_trip(node.env.rtt_micros(homes)).max(2 * node.nearest_quorum(homes, Needed::majority(homes)))
}

/// Whether a proposer should offer its states. With one peer, the peer's sync and the own one follow each other. That
/// is slower than a first phase, unless the peer is far.
pub(super) fn gains_from_offer(node: &Node<impl Env>, key: &Key, location: &Location, now: Tick) -> bool {
    let Location { homes, partition, .. } = location;
    let is_prompt = |peer: &NodeId| *peer != node.me() && node.is_up(*peer) && !stalls::is_late(node, *peer, now);
    let peers_min = if node.nearest_quorum(homes, Needed::majority(homes)) > 0 { 1 } else { 2 };
    partition.role == Role::Home
        && !node.options().awkward.never_offers
        && homes.iter().filter(is_prompt).count() >= peers_min
        && is_in_memory(node, key.stored())
}

/// The acceptors of a key: all its replicas, in whichever region the proposer is.
pub(super) fn acceptors(node: &Node<impl Env>, homes: &PreferenceList) -> PreferenceList {
    let spans_regions = !node.options().has(Defect::LocalConsensus);
    let local = if spans_regions { None } else { nearby(node, None, homes) };
    local.unwrap_or_else(|| homes.clone())
}

/// The old replicas in the region of the request, or else in that of this node.
fn nearby(node: &Node<impl Env>, named: Option<Region>, homes: &PreferenceList) -> Option<PreferenceList> {
    let region = homes.has_regions().then(|| named.or_else(|| node.region_of(node.me())))??;
    let [old, _] = homes.in_region(region);
    PreferenceList::new(Vec::from_iter(homes.at(old))).ok()
}

/// Chooses the replica to which a write of `key` is forwarded: a fit replica, if possible among `nearby`, and else
/// `first`. Of the fit replicas, one that misses the fewest peers is chosen. A silent or slow replica is unfit, and so
/// is a refilling one, which has no record to assign a dot from.
fn responsive(node: &Node<impl Env>, key: &Key, nearby: Option<&PreferenceList>, first: NodeId) -> NodeId {
    let layout = node.layout();
    let placed = layout.of(layout.group(key.bucket(), key.stored().partition()));
    let is_fit = |replica: &NodeId| {
        *replica != node.me() && stalls::is_responsive(node, *replica) && !placed.refilling.contains(replica)
    };
    let missed = |replica: &NodeId| impairment::missed_by(node, *replica);
    let other = || std::iter::once(first).chain(&placed.homes.old()).filter(is_fit).min_by_key(missed);
    nearby.into_iter().flatten().filter(is_fit).min_by_key(missed).or_else(other).unwrap_or(first)
}

/// Builds the request that assigns a write its dot.
fn mint(node: &Node<impl Env>, operation: &Operation, &Location { siblings_max, may_count, .. }: &Location) -> Mint {
    let (hlc, op) = (node.stamp(), operation.op());
    let mut blind = Mint {
        seen: Seen::Blind,
        body: Body::Tombstone,
        op,
        hlc,
        siblings_max,
        may_count,
        edit: None,
        basis: Box::default(),
    };
    match operation {
        Operation::Write { seen, session, body, .. } => {
            // A replica must have a count to record how much of it a write removes.
            let follows_session = !may_count && !node.options().has(Defect::SessionNotReplaced);
            if follows_session {
                blind.basis.session.clone_from(session);
            }
            Mint { seen: seen.clone(), body: body.clone(), ..blind }
        }
        Operation::Edit { attempt, command, age_ms, .. } => {
            // Two clocks have rounded their milliseconds down.
            let first_try = Hlc::at_ms(hlc.ms().saturating_sub(*age_ms) + 2).min(hlc);
            let edit = Edit {
                command: command.clone(),
                first_try: attempt.is_retry().then_some(first_try),
                now_ms: node.earliest_ms(),
            };
            Mint { edit: Some(Box::new(edit)), ..blind }
        }
        Operation::Read { .. } | Operation::Change { .. } | Operation::Own(_) => {
            unreachable!("only writes get a dot here")
        }
    }
}

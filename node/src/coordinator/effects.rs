//! Has a driver carry out what an operation's machine asks for.
//!
//! **Promise.** An operation hears nothing of its own node that a crash can take away: an answer of the replica, and
//! that a hint is kept, reach it only when their write is durable.

use std::collections::BTreeSet;

use quorate_anti_entropy::Hint;
use quorate_protocol::machine::{Drawn, Effect, Input};
use quorate_protocol::paxos::proposer::Proposer;
use quorate_protocol::paxos::{Ballot, PaxosRequest};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{Defect, Siblings};
use quorate_ring::{NodeId, PreferenceList, RingEpoch};
use smallvec::SmallVec;

use crate::coordinator::operation::{AfterSync, Driver, Kind, Outgoing, Task};
use crate::membership::failure_detector;
use crate::replica::Served;
use crate::replica::host::WriteSeq;

/// How long a proposer's message may take at least, in microseconds. The one that tells replicas what was chosen is of
/// use after the operation's deadline too.
const PROPOSER_MICROS_MIN: u64 = 1_000_000;

/// What an operation hears next.
pub(super) type Ready = SmallVec<[Input; 2]>;

/// Has one effect carried out. What comes of it at once is what the machine hears next. Returns its answer, if the
/// effect is one.
pub(super) fn ask<K, C, D: Driver<K, C>, A>(
    driver: &mut D,
    task: &mut Task<K, D::Watch>,
    ready: &mut Ready,
    proposer: Option<&Proposer>,
    effect: Effect<A>,
) -> Option<A> {
    match effect {
        Effect::Send { to, request } => {
            driver.asks(task, proposer, to, &request);
            if to == driver.me() {
                let Served { reply, after, .. } = driver.serve(task, &request);
                ready.extend(own_reply(driver, task, reply, after));
            } else if driver.is_up(to) {
                send(driver, task, to, request);
            } else {
                ready.push(Input::PeerDown(to));
            }
        }
        Effect::Mint { mint, role } => match driver.mint(task, &mint, role) {
            Ok((minted, after)) => {
                // A write that has looked at the key holds all of it, in several copies.
                task.held.bytes += minted.delta.bytes() + mint.edit.as_ref().map_or(0, |edit| edit.found.bytes());
                // Whatever the store answers comes after the dot.
                ready.insert(0, Input::Minted(minted));
                if after.is_some() || role == Role::Home {
                    ready.extend(own_reply(driver, task, ReplicaReply::Stored, after));
                }
            }
            Err(refusal) => ready.push(Input::MintRefused(refusal)),
        },
        Effect::KeepHint { target, delta, only_copy } => match keep_hint(driver, task, target, delta, only_copy) {
            // In this order: a node that leaves looks for hints after it has heard of that.
            Some(_) if only_copy && driver.is_going() && !driver.options().has(Defect::LeaverCountsHints) => {
                ready.push(Input::HintRefused(target));
            }
            Some(seq) => ready.extend(driver.after_sync(task, seq, AfterSync::Hint(target))),
            None => ready.push(Input::HintRefused(target)),
        },
        Effect::SetTimer { timer, at } => driver.wake(task, timer, at),
        Effect::DrawBallot { seen } => ready.push(drawn(driver, task.place.partition.epoch, seen)),
        Effect::Finish(answer) => return Some(answer),
    }
    None
}

/// Writes a hint, unless too much is kept for its target.
pub(super) fn keep_hint<K, C, D: Driver<K, C>>(
    driver: &mut D,
    task: &Task<K, D::Watch>,
    target: NodeId,
    delta: Siblings,
    only_copy: bool,
) -> Option<WriteSeq> {
    let (bucket, key) = driver.name(&task.key);
    let hint = Hint { bucket, key, delta, epoch: task.place.partition.epoch, kept_ms: driver.now_ms(), only_copy };
    let (load, limits) = driver.hint_load(target);
    let written = if limits.admit(load, hint.bytes()) { driver.write_hint(target, hint) } else { None };
    driver.hinted(task, target, written.is_some());
    written
}

/// Those of a key's homes that cannot be reached.
pub(super) fn down<K, C>(driver: &impl Driver<K, C>, homes: &PreferenceList) -> BTreeSet<NodeId> {
    failure_detector::down(homes.iter(), |node| driver.is_up(node))
}

/// What this node's replica has answered, unless that has to wait for the write `after`.
fn own_reply<K, C, D: Driver<K, C>>(
    driver: &mut D,
    task: &mut Task<K, D::Watch>,
    reply: ReplicaReply,
    after: Option<WriteSeq>,
) -> Option<Input> {
    match after {
        Some(seq) => driver.after_sync(task, seq, AfterSync::Reply(reply)),
        None => Some(Input::Reply { from: driver.me(), reply }),
    }
}

fn send<K, C, D: Driver<K, C>>(driver: &mut D, task: &mut Task<K, D::Watch>, to: NodeId, request: ReplicaRequest) {
    // The answer to this says nothing that its sender does not know.
    let is_news = matches!(request, ReplicaRequest::Paxos { request: PaxosRequest::Learn { state: None, .. }, .. });
    let deadline = match task.kind {
        Kind::Propose => task.deadline.max(driver.now().after(PROPOSER_MICROS_MIN)),
        Kind::Read | Kind::Write | Kind::Look => task.deadline,
    };
    driver.send(task, Outgoing { to, request, deadline, is_awaited: !is_news });
}

fn drawn<K, C, D: Driver<K, C>>(driver: &mut D, epoch: RingEpoch, seen: Ballot) -> Input {
    let drawn = driver.ballots().fresh_two(epoch, seen);
    drawn.map_or(Input::BallotRefused, |(ballot, next)| {
        Input::Drawn(Drawn { now_ms: driver.earliest_ms(), ballot, next, hlc: driver.stamp() })
    })
}

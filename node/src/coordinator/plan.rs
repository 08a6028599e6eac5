//! Who serves a request, and with which machine.

use std::sync::atomic::Ordering;

use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::quorum::read::ReadPlan;
use quorate_protocol::quorum::route::{Route, route};
use quorate_protocol::quorum::size::{ReadQuorum, WriteQuorum};
use quorate_protocol::quorum::write::WritePlan;
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Edit, Mint, Seen};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Body, Level, Siblings};
use quorate_ring::NodeId;

use super::nobody_there;
use crate::coordinator::request::{Request, What};
use crate::membership::failure_detector::may_lack_writes;
use crate::membership::placement::Location;
use crate::{Env, Node};

/// How a request is served.
pub(super) enum Plan {
    Read(ReadPlan),
    Write(WritePlan),
    Look(ReadPlan),
    Forward(NodeId, u8),
}

/// Decides who serves a request, and how.
pub(super) fn plan(
    node: &Node<impl Env>,
    request: &Request<Key>,
    place: &Location,
    was_forwarded: bool,
) -> Result<Plan, Failure> {
    let (me, options, epoch, timing) = (node.me(), node.options(), place.partition.epoch, &node.settings.timing);
    let invalid = |invalid| Failure::refused(Reason::InvalidLevel(invalid));
    match &request.what {
        What::Change { .. } | What::Own(_) => unreachable!("a change goes to its key's proposer"),
        What::Read { seen } => {
            let quorum = ReadQuorum::of(request.level, place.homes.clone(), epoch, options).map_err(invalid)?;
            let is_linearizable = request.level == Level::Linearizable;
            let preferred = node.preferred(&place.homes);
            let spares_some = !request.level.is_strict() && usize::from(quorum.needed().count()) < place.homes.len();
            let plan = ReadPlan {
                me,
                level: request.level,
                epoch,
                since: place.partition.since,
                quorum,
                preferred,
                down: node.down(&place.homes),
                seen: seen.clone(),
                repair_behind: !is_linearizable && spares_some && node.env.chance(node.settings.read_repair_chance),
                hedge_after_micros: timing.hedge_after,
                resend_micros: timing.resend_after,
                now_ms: node.earliest_ms(),
                deadline: request.deadline,
                options,
            };
            Ok(if is_linearizable { Plan::Look(plan) } else { Plan::Read(plan) })
        }
        What::Write { .. } | What::Edit { .. } => {
            let quorum = WriteQuorum::of(request.level, place.homes.clone(), epoch, options).map_err(invalid)?;
            let down = node.down(&place.homes);
            let is_blind = matches!(request.what, What::Write { seen: Seen::Blind, .. } | What::Edit { .. });
            let is_sync_off = node.settings.overrides.as_ref().is_some_and(|it| it.is_sync_off.load(Ordering::Relaxed));
            let has_caught_up = |replica| is_sync_off || node.peers.has_caught_up_with(replica);
            let lacks_writes = is_blind && may_lack_writes(me, &place.homes, has_caught_up);
            // Without the key's record a node has seen nothing to remove.
            let needs_record = matches!(&request.what, What::Edit { command, .. } if !command.only_adds());
            match route((me, place.partition.role), lacks_writes, &quorum, &down, was_forwarded) {
                Route::Here(role) if role == Role::Home || !needs_record => Ok(Plan::Write(WritePlan {
                    me,
                    role,
                    level: request.level,
                    epoch,
                    since: place.partition.since,
                    down,
                    quorum,
                    mint: mint(node, &request.what, place),
                    attempt: request.what.attempt(),
                    deadline: request.deadline,
                    hint_after_micros: timing.hint_after,
                    options,
                })),
                Route::Forward(home) => Ok(Plan::Forward(home, quorum.needed().count())),
                Route::Here(_) | Route::Nowhere => Err(nobody_there(&quorum, &down)),
            }
        }
    }
}

/// A write, as it is given its dot.
fn mint(node: &Node<impl Env>, what: &What, &Location { siblings_max, may_count, .. }: &Location) -> Mint {
    let (hlc, op) = (node.stamp(), what.op());
    let blind = Mint { seen: Seen::Blind, body: Body::Tombstone, op, hlc, siblings_max, may_count, edit: None };
    match what {
        What::Write { seen, body, .. } => Mint { seen: seen.clone(), body: body.clone(), ..blind },
        What::Edit { attempt, command, age_ms, .. } => {
            let (is_retry, now_ms) = (attempt.is_retry(), node.earliest_ms());
            // Two clocks have rounded their milliseconds down.
            let first_try = Hlc::at_ms(hlc.ms().saturating_sub(*age_ms) + 2).min(hlc);
            let edit = Edit { command: command.clone(), is_retry, now_ms, found: Siblings::empty() };
            Mint { hlc: if is_retry { first_try } else { hlc }, edit: Some(Box::new(edit)), ..blind }
        }
        What::Read { .. } | What::Change { .. } | What::Own(_) => unreachable!("only writes get a dot here"),
    }
}

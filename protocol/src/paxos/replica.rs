//! Paxos on a replica: applies a request to the key's record, and builds the reply.
//!
//! **Promise.** [`apply`] is a function of the record and the request alone. The driver makes the record durable before
//! the reply leaves. Two changes may stay in memory: a `Learn`, which a later read can repeat, and a promise below the
//! ceiling ([`super::volatile`]).
//!
//! The rules are those of [`super::acceptor`]. This module puts the rules into messages, and leaves out of a reply any
//! state that the sender has already.

use std::sync::Arc;

use super::acceptor::{Accepted, BallotUsedTwice, Past};
use super::ballot::Ballot;
use super::message::{OfferBasis, PaxosReply, PaxosRequest, Promise, View};
use super::state::PaxosState;
use crate::defect::Defect;
use crate::notes::{Mark, Notes};
use crate::options::Options;
use crate::replica::record::KeyRecord;
use crate::version::siblings::Known;

/// Applies one request to one key's record. `past` bounds what this replica has forgotten, for any key.
///
/// # Errors
/// [`BallotUsedTwice`] if the request has another state for a ballot that is already accepted. The record is unchanged.
pub fn apply(
    record: &mut KeyRecord,
    past: Past,
    request: &PaxosRequest,
    options: Options,
    notes: &mut Notes,
) -> Result<PaxosReply, BallotUsedTwice> {
    match request {
        PaxosRequest::Read { full } => Ok(PaxosReply::View(view(record, *full, options))),
        PaxosRequest::Prepare { ballot, known } => Ok(match record.paxos.prepare(*ballot, past.promised) {
            Ok(()) => PaxosReply::Promised { ballot: *ballot, promise: promise(record, *known, past) },
            Err(rejected) => {
                notes.sometimes(Mark::PrepareRejected);
                PaxosReply::Rejected(rejected)
            }
        }),
        PaxosRequest::Accept { proposal, next, clean } => {
            accept(record, past.promised, proposal, (*next, *clean), options, notes)
        }
        PaxosRequest::Learn { ballot, state } => learn(record, *ballot, state.as_deref(), options),
        PaxosRequest::PrepareOwn { ballot, known } => {
            let (mut acceptor, keeps_promise) = (record.paxos.clone(), !options.has(Defect::OfferWithoutPromise));
            let promised =
                if keeps_promise { &mut record.paxos } else { &mut acceptor }.prepare(*ballot, past.promised);
            Ok(promised.map_or_else(PaxosReply::Rejected, |()| PaxosReply::PromisedOwn {
                ballot: *ballot,
                promise: promise(record, *known, past),
            }))
        }
        PaxosRequest::Offer { proposal, next, basis } => {
            // `accept` rejects an offer that comes too late, and acknowledges one that it has accepted before.
            if is_acceptable(record, past.promised, proposal.ballot) && knows_more(record, past, basis, options) {
                notes.sometimes(Mark::OfferRefused);
                return Ok(PaxosReply::Dirty { ballot: proposal.ballot });
            }
            accept(record, past.promised, proposal, (*next, false), options, notes)
        }
    }
}

/// Whether this replica's promise would have told the proposer of an offer something new.
fn knows_more(record: &KeyRecord, past: Past, basis: &OfferBasis, options: Options) -> bool {
    (record.paxos.accepted_at() > basis.accepted && !options.has(Defect::OfferIgnoresAccepted))
        || (!basis.known.includes(record.eventual.known()) && !options.has(Defect::OfferIgnoresEventual))
        || past.forgotten_ms > basis.horizon_ms
}

/// Whether the acceptor has not accepted at this ballot yet, and no promise forbids that.
fn is_acceptable(record: &KeyRecord, floor: Ballot, ballot: Ballot) -> bool {
    record.paxos.accepted_at() != ballot && ballot >= record.paxos.promised && ballot > floor
}

fn accept(
    record: &mut KeyRecord,
    floor: Ballot,
    proposal: &Arc<Accepted>,
    (next, clean): (Option<Ballot>, bool),
    options: Options,
    notes: &mut Notes,
) -> Result<PaxosReply, BallotUsedTwice> {
    let is_in_time = is_acceptable(record, floor, proposal.ballot);
    let is_over = || proposal.state.is_over(&record.eventual);
    if is_in_time && (is_over() || (clean && proposal.state.lacks(&record.eventual))) {
        notes.sometimes(Mark::AcceptDirty);
        return Ok(PaxosReply::Dirty { ballot: proposal.ballot });
    }
    Ok(match record.paxos.accept(proposal, next, floor, options)? {
        Ok(()) => PaxosReply::Accepted { ballot: proposal.ballot },
        Err(rejected) => {
            notes.sometimes(Mark::AcceptRejected);
            PaxosReply::Rejected(rejected)
        }
    })
}

fn learn(
    record: &mut KeyRecord,
    ballot: Ballot,
    state: Option<&PaxosState>,
    options: Options,
) -> Result<PaxosReply, BallotUsedTwice> {
    let is_chosen = |at: Ballot| at == ballot || options.has(Defect::UndecidedShown);
    let held = || {
        record
            .paxos
            .accepted
            .as_ref()
            .filter(|accepted| is_chosen(accepted.ballot))
            .map(|accepted| accepted.state.clone())
    };
    // Without the state, and with something else accepted meanwhile, there is nothing to learn from.
    if let Some(state) = state.cloned().or_else(held) {
        record.paxos.learn(&Accepted { ballot, state }, &mut record.eventual)?;
    }
    Ok(PaxosReply::Learned)
}

fn view(record: &KeyRecord, full: bool, options: Options) -> View {
    let accepted = record.paxos.accepted.as_ref();
    let reports_absorbed = !options.has(Defect::CleanJudgedByReplier);
    let reports_removals = !options.has(Defect::CleanJudgedByLiveItems);
    let is_new = |dot| accepted.is_none_or(|it| !it.state.siblings.context().covers(dot));
    let is_reported = (reports_absorbed || accepted.is_none_or(|it| it.state.lacks(&record.eventual)))
        && (reports_removals || record.eventual.value_dots().any(is_new));
    let known = if is_reported { record.eventual.known().clone() } else { Known::default() };
    View {
        accepted: record.paxos.accepted_at(),
        decided: record.paxos.decided,
        known,
        state: accepted.filter(|_| full).map(|accepted| accepted.state.clone()),
    }
}

fn promise(record: &KeyRecord, known: Ballot, past: Past) -> Promise {
    let accepted = record.paxos.accepted.as_ref();
    let is_same = match accepted {
        Some(accepted) => record.eventual == accepted.state.siblings,
        None => record.eventual.is_empty(),
    };
    Promise {
        accepted: record.paxos.accepted_at(),
        decided: record.paxos.decided,
        state: accepted.filter(|accepted| accepted.ballot != known).map(|accepted| accepted.state.clone()),
        eventual: (!is_same).then(|| record.eventual.clone()),
        forgotten_ms: past.forgotten_ms,
    }
}

//! Paxos offers: both phases of a round in one round trip, without a leader or a lease. An *offer* is one message that
//! acts as both `Prepare` and `Accept`.
//!
//! With three replicas, the proposer's own acceptor and any one peer are a majority. So that peer can finish the first
//! phase itself. A peer that accepts an offer has taken part in an ordinary round, in which the `Accept` came right
//! after the peer's promise.
//!
//! **Rules.**
//! - *Upon a round that may offer*: ask only the own acceptor to promise. Build the next state from that promise, and
//!   send the state to the peers in an [`Offer`](PaxosRequest::Offer).
//! - A peer accepts an offer only if the proposer would have built the same state with that peer's promise
//!   ([`OfferBasis`]).
//! - *Upon the first peer's acceptance*: the offer becomes an ordinary `Accept`. Only now may the own acceptor accept.
//! - *Upon refusals*: the round is lost, like any other. The next rounds have a first phase.
//! - *Upon a round that may need no second phase*, a missing page, or no own promise: send no offer, and ask all
//!   replicas to promise the same ballot. The own acceptor's first answer does not count then: it waited for no disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_ring::NodeId;

use super::promises::Extension;
use super::{Accepting, Out, Phase, Promises, Proposer};
use crate::defect::Defect;
use crate::ids::Tick;
use crate::notes::Mark;
use crate::pages::Pager;
use crate::paxos::acceptor::Accepted;
use crate::paxos::ballot::Ballot;
use crate::paxos::confirmed::Confirmations;
use crate::paxos::message::{OfferBasis, PaxosRequest, Promise};
use crate::quorum::tally::Needed;

/// The number of rounds without an offer after a lost round. Offers of competing proposers mostly fail.
const ROUNDS_AFTER_DEFEAT: u8 = 8;

/// Whether a proposer makes offers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Offers {
    is_allowed: bool,
    /// How many rounds must succeed before the next offer.
    rounds_to_wait: u8,
}

impl Offers {
    pub(super) fn note_defeat(&mut self) {
        self.rounds_to_wait = if self.is_allowed { ROUNDS_AFTER_DEFEAT } else { 0 };
    }

    pub(super) fn note_success(&mut self) {
        self.rounds_to_wait = self.rounds_to_wait.saturating_sub(1);
    }
}

impl Proposer {
    /// Allows or forbids offers from the next round on. Every replica must know the message.
    pub fn allow_offers(&mut self, is_allowed: bool) {
        self.offers.is_allowed = is_allowed;
    }

    /// Whether the next round offers its state. The own acceptor must form a majority with each of the peers.
    pub(super) fn may_offer(&self) -> bool {
        let (me, homes) = (self.plan.me, &self.plan.homes);
        let suffices = |peer| Needed::majority(homes).is_met(homes, |node| node == me || node == peer);
        self.offers == Offers { is_allowed: true, rounds_to_wait: 0 }
            && homes.len() > 1
            && homes.contains(me)
            && homes.iter().filter(|node| *node != me).all(suffices)
    }

    /// Whether the round has asked only the own acceptor so far.
    pub(super) fn prepares_offer(&self) -> bool {
        matches!(self.phase, Phase::Preparing { is_for_offer: true, .. })
    }

    /// Begins the ordinary first phase, at the ballot of the present round. No offer has carried that ballot.
    pub(super) fn prepare_all(&mut self, out: &mut Out) {
        let Phase::Preparing { drawn, is_for_offer, .. } = &mut self.phase else { return };
        *is_for_offer = false;
        let ballot = drawn.ballot;
        self.send_to_all(&self.prepare(ballot), out);
    }

    /// The own acceptor has promised: offers the next state, if that state needs a second phase.
    pub(super) fn promised_own(
        &mut self,
        now: Tick,
        ballot: Ballot,
        promise: Promise,
        confirmed: &dyn Confirmations,
        out: &mut Out,
        pager: &Pager<'_>,
    ) {
        let Phase::Preparing { drawn, is_for_offer: true, .. } = self.phase else { return };
        if drawn.ballot != ballot {
            return;
        }
        let promises = Promises::from([(self.plan.me, Box::new(promise))]);
        // After a disaster recovery, a round depends on more than an offer can check.
        let extension = self.extend(drawn, &promises, confirmed, out, pager).ok().filter(|it| !it.follows_recovery);
        let needs_second_phase = |it: &Extension| it.state != it.base && !self.is_lone_failure(it);
        let Some(extension) = extension.filter(needs_second_phase) else { return self.prepare_all(out) };
        let Extension { state, steps, base, known, found, is_chosen, .. } = extension;
        out.sometimes(Mark::Offered);
        let basis = OfferBasis { accepted: found.ballot, known, horizon_ms: base.once.horizon_ms() };
        let accepting = Accepting {
            next: self.prepares_next(&state).then_some(drawn.next),
            keeps_chosen_versions: is_chosen && state.seq == found.state.seq,
            proposal: Arc::new(Accepted { ballot, state }),
            sticky: false,
            offer: Some(Arc::new(basis)),
            tally: self.tally(now),
            rejected: BTreeSet::new(),
            steps,
        };
        self.accept(now, accepting, &promises, out);
    }

    /// Returns the present second phase's request for a replica. The own acceptor gets none while that is an offer.
    pub(super) fn second_phase_request(
        &self,
        accepting: &Accepting,
        to: NodeId,
        is_used: bool,
    ) -> Option<PaxosRequest> {
        let (proposal, next) = (accepting.proposal.clone(), accepting.next);
        let awaits_peer = !self.plan.options.has(Defect::OfferAcceptedAtOnce);
        match accepting.offer.clone() {
            Some(basis) if to != self.plan.me => Some(PaxosRequest::Offer { proposal, next, basis }),
            Some(_) if awaits_peer => None,
            _ => Some(PaxosRequest::Accept {
                proposal,
                next,
                clean: !is_used && (accepting.sticky || !self.is_lin_only()),
            }),
        }
    }

    /// A peer has accepted the present proposal. If that was an offer, the own acceptor may accept it too.
    pub(super) fn release_offer(&mut self, out: &mut Out) {
        if let Phase::Accepting(accepting) = &mut self.phase
            && accepting.offer.take().is_some()
        {
            self.ask_to_accept([self.plan.me], |_| true, out);
        }
    }
}

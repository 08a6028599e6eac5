//! Offers: a put or delete at a strict level takes one round trip, if the coordinator and any one peer are a majority.
//!
//! Such a write otherwise takes two rounds: the coordinator announces the write's dot to a majority, and then
//! replicates the write. An [`Offer`] joins both rounds in one message.
//!
//! **Rules.**
//! - *Upon start*: the coordinator announces the write to its own replica only. It *drafts* the write from what that
//!   replica holds, and stores nothing. It sends the draft to the peers that are up and have not stalled.
//! - *Upon an offer*: a replica notes the announcement. It stores the draft, unless the start deadline has passed, or
//!   the write is blind and the replica may hold something that the draft does not replace. Otherwise it *declines*,
//!   and answers as to an announcement.
//! - *Upon the first peer that has stored the draft*: a majority has noted the dot, and has nothing more to replace.
//!   The coordinator stores the same draft, and replicates it like any other write.
//! - *Upon all peers declining*: the draft is stored nowhere. Their answers are the first round, and the write goes on
//!   under the same dot.
//! - *Upon a peer that may have stored the draft, while no other has*: the outcome is unknown. The client's retry takes
//!   two rounds and a new dot.
//!
//! **Invariant.** A dot stands for one delta. If a dot could replace more at one replica than at another, two puts
//! could replace each other.

use quorate_ring::NodeId;

use super::{Out, Phase, Write, WriteFailureCause};
use crate::api::failure::{Outcome, Reason};
use crate::machine::{Effect, Timer};
use crate::notes::Mark;
use crate::quorum::announce::Offer;
use crate::quorum::tally::{Nodes, Progress};
use crate::replica::{Mint, Minted, Minting, Refusal, ReplicaReply, ReplicaRequest, Seen};
use crate::{Defect, Tick};

/// Where the offer of a write stands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Offering {
    /// The write makes no offer, or its offer is stored nowhere.
    #[default]
    None,
    /// The write waits for its own replica's answer to the announcement.
    Planned,
    /// The write waits for its draft.
    Drafting,
    /// No peer is known to have stored the draft.
    Sent {
        draft: Box<Minted>,
        /// The peers that have not answered.
        awaited: Nodes,
        /// Whether a peer has failed that may have stored the draft.
        is_in_doubt: bool,
    },
    /// A peer has stored the draft.
    Accepted {
        /// The peers that have not answered.
        awaited: Nodes,
        /// Whether the answer still waits for this node's own copy, which is stored last.
        awaits_own: bool,
    },
}

impl Write {
    /// Whether a peer may hold the write, even if this node does not. The dot must then not be treated as unused.
    #[must_use]
    pub fn may_be_at_peer(&self) -> bool {
        match &self.offering {
            Offering::None | Offering::Planned | Offering::Drafting => false,
            Offering::Sent { awaited, is_in_doubt, .. } => *is_in_doubt || !awaited.is_empty(),
            Offering::Accepted { .. } => true,
        }
    }

    /// Advances the offer during the first round. Returns true if the first round must not go on by itself.
    pub(super) fn follow_offer(&mut self, now: Tick, out: &mut Out) -> bool {
        let Phase::Reading(round) = &self.phase else { return false };
        let (me, is_late) = (self.plan.me, self.plan.begin_by.is_some_and(|begin_by| begin_by < now));
        let has_majority = round.tally.progress() == Progress::Met;
        let waits_for_all = !(has_majority && self.plan.options.has(Defect::OpenOfferMintedAgain));
        match &self.offering {
            Offering::None | Offering::Accepted { .. } => return false,
            Offering::Planned if round.tally.has(me) => {
                let mut mint = self.mint_as(Minting::Draft);
                mint.basis.found = self.found_so_far();
                self.offering = Offering::Drafting;
                out.push(Effect::Mint { mint, role: self.plan.role });
            }
            Offering::Planned if is_late || !self.reports.is_waiting(me) => self.withdraw_offer(now, out),
            Offering::Planned | Offering::Drafting => {}
            Offering::Sent { awaited, .. } if !awaited.is_empty() && waits_for_all => {
                // One peer has declined, and another is silent. A retry can do without the silent one.
                if is_late && has_majority && !self.answered {
                    self.fail(
                        WriteFailureCause::Reason(Reason::Refused { refusal: Refusal::Expired }),
                        Outcome::Unknown,
                        out,
                    );
                }
            }
            Offering::Sent { is_in_doubt: true, .. } => self.refuse(self.too_few_have_read(), out),
            Offering::Sent { .. } => {
                out.sometimes(Mark::WriteOfferDeclined);
                self.withdraw_offer(now, out);
            }
        }
        true
    }

    /// Goes on in two rounds, since the draft is stored nowhere.
    fn withdraw_offer(&mut self, now: Tick, out: &mut Out) {
        self.offering = Offering::None;
        if self.answered {
            self.over = true;
        } else if std::mem::take(&mut self.plan.offer_to).is_empty() {
            // The key has moved since the offer was planned.
            self.read_first(now, out);
        } else {
            self.ask_unasked(out);
            self.after_read(now, out);
        }
    }

    /// Sends the draft to the peers.
    pub(super) fn drafted(&mut self, now: Tick, draft: Minted, out: &mut Out) {
        let (awaited, plan) = (self.plan.offer_to.clone(), &self.plan);
        let Some((write, begin_by)) = plan.announcement.as_deref().zip(plan.begin_by) else { return };
        if awaited.is_empty() || !draft.delta.is_plain() {
            return self.withdraw_offer(now, out);
        }
        out.sometimes(Mark::WriteOffered);
        let (write, delta, is_blind) = (write.clone(), draft.delta.clone(), plan.mint.seen == Seen::Blind);
        let (offer, epoch) = (Offer { write, delta, is_blind, begin_by: begin_by.0 }, plan.epoch);
        for to in awaited.iter().copied() {
            self.reports.asked(to);
            out.push(Effect::Send { to, request: ReplicaRequest::Offer { epoch, offer: Box::new(offer.clone()) } });
        }
        self.offering = Offering::Sent { draft: Box::new(draft), awaited, is_in_doubt: false };
    }

    /// Handles a peer's answer to the offer. `None` stands for a broken connection. Returns true if the answer needs no
    /// further handling.
    pub(super) fn offer_answered(
        &mut self,
        now: Tick,
        from: NodeId,
        reply: Option<&ReplicaReply>,
        out: &mut Out,
    ) -> bool {
        let (Offering::Sent { awaited, .. } | Offering::Accepted { awaited, .. }) = &mut self.offering else {
            return false;
        };
        let Some(index) = awaited.iter().position(|node| *node == from) else { return false };
        awaited.swap_remove(index);
        match (&mut self.offering, reply) {
            (Offering::Sent { .. }, Some(ReplicaReply::Stored)) => self.accepted(now, from, out),
            (Offering::Sent { is_in_doubt, .. }, reply) => {
                *is_in_doubt |= reply.is_none_or(may_have_stored);
                return false;
            }
            (_, None | Some(ReplicaReply::Stored)) => return false,
            (_, Some(_)) => self.send_delta(from, out),
        }
        true
    }

    /// Stores the draft here, and replicates it to the replicas that have declined it or were not asked.
    fn accepted(&mut self, now: Tick, by: NodeId, out: &mut Out) {
        let Offering::Sent { draft, mut awaited, .. } = std::mem::take(&mut self.offering) else { return };
        if self.plan.offer_to.is_empty() {
            // The key has moved, so the answers to the offer do not count.
            awaited.clear();
        } else {
            self.acks.yes(by);
            self.reports.answered(by, now);
        }
        out.push(Effect::Mint { mint: self.mint_as(Minting::Accepted(draft.clone())), role: self.plan.role });
        if let Some(micros) = self.plan.search_micros {
            out.push(Effect::SetTimer { timer: Timer::Hedge, at: now.after(micros) });
        }
        self.offering = Offering::Accepted { awaited, awaits_own: self.plan.search_micros.is_some() };
        self.phase = Phase::Minting;
        self.minted(now, *draft, out);
    }

    /// Whether a peer has yet to answer the offer, and so needs no further copy of the write.
    pub(super) fn is_offered_to(&self, node: NodeId) -> bool {
        matches!(&self.offering, Offering::Accepted { awaited, .. } if awaited.contains(&node))
    }

    /// Whether the answer waits a moment for this node's sync, although the peers meet the level. The client's next
    /// read probably comes to this node.
    pub(super) fn awaits_own_copy(&self) -> bool {
        matches!(self.offering, Offering::Accepted { awaits_own: true, .. }) && self.reports.is_waiting(self.plan.me)
    }

    fn mint_as(&self, minting: Minting) -> Box<Mint> {
        let mut mint = Box::new(self.plan.mint.clone());
        (mint.basis.dot, mint.basis.minting) = (self.plan.announcement.as_ref().map(|it| it.dot), minting);
        mint
    }
}

/// Whether a replica that has given this answer may hold the write. A sync may fail after its bytes have reached the
/// disk, and a connection gives up a message that takes too long.
fn may_have_stored(reply: &ReplicaReply) -> bool {
    matches!(reply, ReplicaReply::Refused(Refusal::DiskFull | Refusal::StoreFailed | Refusal::Overloaded))
}

//! The end of a proposer's first phase: from a majority of promises to the next state.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_ring::NodeId;

use super::{Accepting, Out, Phase, Promises, Proposer};
use crate::defect::Defect;
use crate::ids::Tick;
use crate::machine::Drawn;
use crate::notes::Mark;
use crate::pages::Pager;
use crate::paxos::acceptor::Accepted;
use crate::paxos::ballot::{Ballot, highest, is_proof};
use crate::paxos::confirmed::Confirmations;
use crate::paxos::message::Promise;
use crate::paxos::operation::{Step, Ticket};
use crate::paxos::state::{Authorship, PaxosState};
use crate::quorum::tally::{Needed, Progress};
use crate::version::siblings::{Known, Siblings};

/// The next state of a key, and how the round has come to it.
pub(super) struct Extension {
    /// The highest state among the promises.
    pub(super) found: Accepted,
    /// Whether `base` is known to be chosen.
    pub(super) is_chosen: bool,
    /// Whether `base` differs from `found` because of a disaster recovery.
    pub(super) follows_recovery: bool,
    /// The state that the round extends.
    pub(super) base: PaxosState,
    /// Whether eventual versions or an expiry have changed `base` before the operations.
    has_absorbed: bool,
    /// The writes that `base` and the promises have seen.
    pub(super) known: Known,
    pub(super) state: PaxosState,
    pub(super) steps: Vec<(Ticket, Step)>,
}

/// What a proposer lacks to build the next state.
pub(super) enum Lack {
    /// A replica has left out a state that this node does not have.
    State,
    PagesToAbsorb,
    PagesToApply(Vec<(Ticket, Step)>),
}

impl Proposer {
    pub(super) fn promised(
        &mut self,
        now: Tick,
        (from, ballot, promise): (NodeId, Ballot, Promise),
        confirmed: &dyn Confirmations,
        out: &mut Out,
        pager: &Pager<'_>,
    ) {
        let Phase::Preparing { drawn, promises, tally, .. } = &mut self.phase else { return };
        if drawn.ballot != ballot || tally.progress() == Progress::Met {
            return;
        }
        self.reports.answered(from, now);
        promises.insert(from, Box::new(promise));
        tally.yes(from);
        if tally.progress() == Progress::Met {
            let (drawn, promises) = (*drawn, std::mem::take(promises));
            self.propose(now, drawn, promises, confirmed, out, pager);
        }
    }

    /// Builds the next state from promises: absorbs their eventual versions, and applies the round's operations.
    pub(super) fn extend(
        &mut self,
        drawn: Drawn,
        promises: &Promises,
        confirmed: &dyn Confirmations,
        out: &mut Out,
        pager: &Pager<'_>,
    ) -> Result<Extension, Lack> {
        let highest = highest(promises.values().map(|promise| promise.accepted), self.plan.options);
        let holds = |node| promises.get(&node).is_some_and(|promise| promise.accepted == highest);
        let is_held = is_proof(highest, self.plan.since, self.plan.options)
            && Needed::majority(&self.plan.homes).is_met(&self.plan.homes, holds);
        let decided = promises.values().any(|promise| promise.decided == highest);
        let chosen = highest.is_zero() || decided || is_held;
        self.versions = promises.values().map(|promise| promise.accepted).collect::<BTreeSet<_>>().len();
        let eventual: Vec<_> = promises.values().map(|promise| self.eventual_of(promise)).collect();
        let found = self.base(promises, highest).ok_or(Lack::State)?;
        let mut base = found.or_new_register(&eventual, drawn.ballot, chosen);
        // With reserved dots it is a new state, which no answer may rest on before it is accepted.
        let has_reserved = base.reserve_lost_dots(highest, drawn.ballot);
        let (is_chosen, follows_recovery) = (chosen && !has_reserved, has_reserved || base.inc != found.inc);
        // A forgotten operation must not count as new. Raising the horizon alone needs no second phase.
        base.once.may_lack(promises.values().map(|promise| promise.forgotten_ms).max().unwrap_or_default());
        if !is_chosen {
            out.sometimes(Mark::UndecidedAdopted);
        }
        let (author, options) = (Authorship { ballot: drawn.ballot, hlc: drawn.hlc, op: None }, self.plan.options);
        let views = eventual.iter().flatten().filter(|view| self.absorbs(&base, view));
        let mut merged = views.fold(base.clone(), |state, view| state.absorb(view, drawn.ballot));
        merged.siblings.join_layers(pager);
        if pager.has_failed() {
            return Err(Lack::PagesToAbsorb);
        }
        let fresh = merged.expire(self.expiry_ms(&merged, drawn.now_ms), drawn.ballot, options, pager);
        let (absorbed, is_behind) = self.newest(&base, &fresh);
        let has_absorbed = *absorbed != base;
        if has_absorbed {
            out.sometimes(if base.siblings.has_expired(drawn.now_ms) { Mark::Expired } else { Mark::Absorbed });
        }
        let (state, steps) = self.evaluate((absorbed, is_behind), (author, drawn.now_ms), confirmed, out, pager);
        if pager.has_failed() {
            return Err(Lack::PagesToApply(steps));
        }
        if steps.len() > 1 {
            out.sometimes(Mark::RoundShared);
        }
        let (found, known) = (Accepted { ballot: highest, state: found }, merged.siblings.known().clone());
        Ok(Extension { found, is_chosen, follows_recovery, base, has_absorbed, known, state, steps })
    }

    /// A majority has promised: proposes the next state, or answers without a second phase.
    pub(super) fn propose(
        &mut self,
        now: Tick,
        drawn: Drawn,
        promises: Promises,
        confirmed: &dyn Confirmations,
        out: &mut Out,
        pager: &Pager<'_>,
    ) {
        let extension = match self.extend(drawn, &promises, confirmed, out, pager) {
            Ok(extension) => extension,
            Err(Lack::State) => return self.back_off(now, out),
            Err(Lack::PagesToAbsorb) => return self.await_pages(promises),
            Err(Lack::PagesToApply(steps)) => return self.refuse_or_await_pages(now, promises, &steps, out, pager),
        };
        let is_lone_failure = self.is_lone_failure(&extension);
        let Extension { found, is_chosen, base, state, steps, .. } = extension;
        // An operation that joined after the promises is answered once a majority has accepted.
        let is_joined = self.queue.iter().any(|waiting| waiting.rounds == 0 && self.takes(waiting))
            && !self.plan.options.has(Defect::JoinedAnsweredEarly);
        if is_chosen && state == base && !is_joined && (base == found.state || !self.refuses_for_ever(&steps)) {
            out.sometimes(Mark::RoundSkippedAccept);
            self.remember(Arc::new(found));
            return self.conclude(now, steps, out);
        }
        if is_lone_failure && !is_joined && (is_chosen || self.plan.options.has(Defect::UndecidedLeft)) {
            out.sometimes(Mark::CasFailureUnrecorded);
            let (ticket, step) = &steps[0];
            let decision = step.decision.clone().unrecorded().at(base.token());
            let context = base.siblings.context().clone();
            let step = Step { decision, next: base, context, is_failure: true, is_found: false };
            return self.conclude(now, vec![(*ticket, step)], out);
        }
        let accepting = Accepting {
            next: self.prepares_next(&state).then_some(drawn.next),
            keeps_chosen_versions: is_chosen && state.seq == found.state.seq,
            proposal: Arc::new(Accepted { ballot: drawn.ballot, state }),
            sticky: false,
            offer: None,
            tally: self.tally(now),
            rejected: BTreeSet::new(),
            steps,
        };
        self.accept(now, accepting, &promises, out);
    }

    /// Whether the round has only the first attempt of an operation that has failed. That failure needs no record.
    pub(super) fn is_lone_failure(&self, extension: &Extension) -> bool {
        let [(ticket, step)] = extension.steps.as_slice() else { return false };
        step.is_failure
            && !extension.has_absorbed
            && self.queue.iter().any(|waiting| waiting.ticket == *ticket && !waiting.operation.tainted && !waiting.sent)
    }

    /// The eventual view of the replica that promised. A promise omits the view if it equals the siblings of the
    /// accepted state.
    fn eventual_of(&self, promise: &Promise) -> Option<Siblings> {
        let same = || {
            let state = promise.state.as_ref().or(self
                .known
                .as_ref()
                .filter(|known| known.ballot == promise.accepted)
                .map(|known| &known.state));
            state.map(|state| state.siblings.clone())
        };
        promise.eventual.clone().or_else(same)
    }

    /// The state to extend; `None` if a replica left out one that this node does not have.
    fn base(&self, promises: &Promises, highest: Ballot) -> Option<PaxosState> {
        if highest.is_zero() {
            return Some(PaxosState::default());
        }
        let is_highest = |ballot| ballot == highest || self.plan.options.has(Defect::HighestAcceptedIgnored);
        let sent = promises.values().filter(|it| is_highest(it.accepted)).find_map(|it| it.state.as_ref());
        let known = self.known.as_ref().filter(|known| known.ballot == highest).map(|known| &known.state);
        sent.or(known).cloned()
    }
}

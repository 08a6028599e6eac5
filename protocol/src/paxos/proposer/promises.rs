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
use crate::paxos::confirmed::Confirmed;
use crate::paxos::message::Promise;
use crate::paxos::operation::Step;
use crate::paxos::state::{Authorship, PaxosState};
use crate::quorum::tally::{Needed, Progress};

impl Proposer {
    pub(super) fn promised(
        &mut self,
        now: Tick,
        (from, ballot, promise): (NodeId, Ballot, Promise),
        confirmed: &Confirmed,
        out: &mut Out,
        pager: &Pager<'_>,
    ) {
        let Phase::Preparing { drawn, promises, tally } = &mut self.phase else { return };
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

    /// A majority has promised: builds the next state from their promises.
    pub(super) fn propose(
        &mut self,
        now: Tick,
        drawn: Drawn,
        mut promises: Promises,
        confirmed: &Confirmed,
        out: &mut Out,
        pager: &Pager<'_>,
    ) {
        let highest = highest(promises.values().map(|promise| promise.accepted), self.plan.options);
        let holds = |node| promises.get(&node).is_some_and(|promise| promise.accepted == highest);
        let is_held = is_proof(highest, self.plan.since, self.plan.options)
            && Needed::majority(&self.plan.homes).is_met(&self.plan.homes, holds);
        let decided = promises.values().any(|promise| promise.decided == highest);
        let chosen = highest.is_zero() || decided || is_held;
        self.versions = promises.values().map(|promise| promise.accepted).collect::<BTreeSet<_>>().len();
        let eventual: Vec<_> = promises.values_mut().map(|promise| self.eventual_of(promise)).collect();
        let Some(found) = self.base(&promises, highest) else { return self.back_off(now, out) };
        let mut base = found.or_new_register(&eventual, drawn.ballot, chosen);
        // With reserved dots it is a new state, which no answer may rest on before it is accepted.
        let chosen = !base.reserve_lost_dots(highest, drawn.ballot) && chosen;
        // A forgotten operation must not count as new. Raising the horizon alone needs no second phase.
        base.once.may_lack(promises.values().map(|promise| promise.forgotten_ms).max().unwrap_or_default());
        if !chosen {
            out.sometimes(Mark::UndecidedAdopted);
        }
        let (author, options) = (Authorship { ballot: drawn.ballot, hlc: drawn.hlc, op: None }, self.plan.options);
        let views = eventual.iter().flatten().filter(|view| self.absorbs(&base, view));
        let mut merged = views.fold(base.clone(), |state, view| state.absorb(view, drawn.ballot));
        merged.siblings.join_layers(pager);
        if pager.has_failed() {
            return self.await_pages(promises);
        }
        let fresh = merged.expire(self.expiry_ms(&merged, drawn.now_ms), drawn.ballot, options, pager);
        let (absorbed, is_behind) = self.newest(&base, &fresh);
        let has_absorbed = *absorbed != base;
        if has_absorbed {
            out.sometimes(if base.siblings.has_expired(drawn.now_ms) { Mark::Expired } else { Mark::Absorbed });
        }
        let (state, steps) = self.evaluate((absorbed, is_behind), (author, drawn.now_ms), confirmed, out, pager);
        if pager.has_failed() {
            return self.refuse_or_await_pages(now, promises, &steps, out, pager);
        }
        if steps.len() > 1 {
            out.sometimes(Mark::RoundShared);
        }
        // An operation that joined after the promises is answered once a majority has accepted.
        let is_joined = self.queue.iter().any(|waiting| waiting.rounds == 0 && self.takes(waiting))
            && !self.plan.options.has(Defect::JoinedAnsweredEarly);
        if chosen && state == base && !is_joined && (base == found || !self.refuses_for_ever(&steps)) {
            out.sometimes(Mark::RoundSkippedAccept);
            self.remember(Arc::new(Accepted { ballot: highest, state: found }));
            return self.conclude(now, steps, out);
        }
        if let [(ticket, step)] = steps.as_slice()
            && step.is_failure
            && !is_joined
            && (chosen || self.plan.options.has(Defect::UndecidedLeft))
            && !has_absorbed
            && self.queue.iter().any(|waiting| waiting.ticket == *ticket && !waiting.operation.tainted && !waiting.sent)
        {
            out.sometimes(Mark::CasFailureUnrecorded);
            let decision = step.decision.clone().unrecorded().at(base.token());
            let context = base.siblings.context().clone();
            let step = Step { decision, next: base, context, is_failure: true, is_found: false };
            let ticket = *ticket;
            return self.conclude(now, vec![(ticket, step)], out);
        }
        let next = self.prepares_next(&state).then_some(drawn.next);
        let proposal = Arc::new(Accepted { ballot: drawn.ballot, state });
        let tally = self.tally(now);
        self.accept(now, Accepting { proposal, next, sticky: false, tally, rejected: BTreeSet::new(), steps }, out);
    }

    /// The eventual view of the replica that promised. A promise omits the view if it equals the siblings of the
    /// accepted state.
    fn eventual_of(&self, promise: &mut Promise) -> Option<crate::version::siblings::Siblings> {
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

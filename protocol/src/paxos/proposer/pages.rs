//! Page faults in a proposer: the next state of a large collection may need pages that are not in memory. The round
//! then pauses while the node fetches them.
//!
//! **Rules.**
//! - *Upon a missing page*: send and answer nothing, and keep the promises. That is safe: to Paxos it is as if the
//!   promises had arrived later.
//! - *Upon the fetched pages*: build the next state again. If the node could not get them, begin a new round.
//! - *Upon operations that need more pages than memory allows*: refuse them.

use super::{Out, Phase, Promises, Proposer};
use crate::ids::Tick;
use crate::pages::{Fault, Pager, WORKING_SET_BYTES_MAX};
use crate::paxos::confirmed::Confirmations;
use crate::paxos::operation::{Step, Ticket};
use crate::quorum::tally::Progress;

impl Proposer {
    /// Resumes the round after a step whose pager has failed. `has_pages` is false if the node could not fetch the
    /// missing pages.
    pub fn resume(
        &mut self,
        now: Tick,
        has_pages: bool,
        confirmed: &dyn Confirmations,
        out: &mut Out,
        pager: &Pager<'_>,
    ) {
        let Phase::Preparing { drawn, promises, tally, .. } = &mut self.phase else { return };
        if tally.progress() == Progress::Met {
            let (drawn, promises) = (*drawn, std::mem::take(promises));
            if has_pages { self.propose(now, drawn, promises, confirmed, out, pager) } else { self.back_off(now, out) }
        }
    }

    /// Whether the proposer has enough promises and waits only for pages. It then takes no further promise.
    #[must_use]
    pub fn awaits_pages(&self) -> bool {
        matches!(&self.phase, Phase::Preparing { tally, .. } if tally.progress() == Progress::Met)
    }

    pub(super) fn await_pages(&mut self, kept: Promises) {
        if let Phase::Preparing { promises, .. } = &mut self.phase {
            *promises = kept;
        }
    }

    pub(super) fn refuse_or_await_pages(
        &mut self,
        now: Tick,
        promises: Promises,
        steps: &[(Ticket, Step)],
        out: &mut Out,
        pager: &Pager<'_>,
    ) {
        if !self.only_ends_transactions() && pager.recover(&Fault::TooLarge) {
            return self.refuse_too_large(now, WORKING_SET_BYTES_MAX, steps, out);
        }
        self.await_pages(promises);
    }
}

//! Paxos proposer's timers: its operations and rounds share one pending timer of each kind.
//!
//! A timer cannot be cancelled, so one that was set for a round may fire in a later one. The proposer sets it again if
//! it fired early.

use crate::ids::Tick;
use crate::machine::{Effect, Outbox, Timer};

/// The due times, and the pending timers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Timers {
    /// When the current round must be sent again.
    resend_due: Tick,
    resend_armed: bool,
    /// The earliest deadline timer under way.
    deadline_armed: Option<Tick>,
    /// When to stop waiting for a held key or a batch, and the earliest pending timer for that.
    wake_due: Tick,
    wake_armed: Option<Tick>,
}

impl Timers {
    /// Schedules a resend of the present round at `at`, unless the round is over by then.
    pub(super) fn resend_at<A>(&mut self, at: Tick, out: &mut Outbox<A>) {
        self.resend_due = at;
        if !self.resend_armed {
            self.resend_armed = true;
            out.push(Effect::SetTimer { timer: Timer::Resend, at });
        }
    }

    /// Handles the resend timer. Returns whether a resend is due. If not, sets the timer again.
    pub(super) fn resend_fired<A>(&mut self, now: Tick, out: &mut Outbox<A>) -> bool {
        self.resend_armed = false;
        if now < self.resend_due {
            self.resend_at(self.resend_due, out);
            return false;
        }
        true
    }

    /// Wakes the proposer at `at`, unless a round begins before.
    pub(super) fn wake_at<A>(&mut self, at: Tick, out: &mut Outbox<A>) {
        self.wake_due = at;
        if self.wake_armed.is_none_or(|armed| at < armed) {
            self.wake_armed = Some(at);
            out.push(Effect::SetTimer { timer: Timer::Hedge, at });
        }
    }

    /// Handles the timer of a wait for a held key or a batch. Returns whether the wait is over. If not, sets the timer
    /// again.
    pub(super) fn wake_fired<A>(&mut self, now: Tick, out: &mut Outbox<A>) -> bool {
        self.wake_armed = self.wake_armed.filter(|armed| now < *armed);
        if now < self.wake_due {
            self.wake_at(self.wake_due, out);
        }
        now >= self.wake_due
    }

    /// Arms the deadline timer, because some operation must be answered by `at`.
    pub(super) fn deadline_at<A>(&mut self, at: Tick, out: &mut Outbox<A>) {
        if self.deadline_armed.is_none_or(|armed| at < armed) {
            self.deadline_armed = Some(at);
            out.push(Effect::SetTimer { timer: Timer::Deadline, at });
        }
    }

    /// Handles the deadline timer.
    pub(super) fn deadline_fired(&mut self, now: Tick) {
        self.deadline_armed = self.deadline_armed.filter(|armed| now < *armed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(out: &mut Outbox<()>) -> Vec<Tick> {
        out.drain()
            .into_iter()
            .filter_map(|effect| if let Effect::SetTimer { at, .. } = effect { Some(at) } else { None })
            .collect()
    }

    #[test]
    fn rounds_that_follow_each_other_share_one_resend_timer() {
        let (mut timers, mut out) = (Timers::default(), Outbox::default());
        (10..20).for_each(|at| timers.resend_at(Tick(at), &mut out));
        assert_eq!(set(&mut out), [Tick(10)]);
        assert!(!timers.resend_fired(Tick(10), &mut out), "it was set for a round that is over");
        assert_eq!(set(&mut out), [Tick(19)]);
        assert!(timers.resend_fired(Tick(19), &mut out));
    }

    #[test]
    fn only_an_earlier_deadline_needs_a_timer_of_its_own() {
        let (mut timers, mut out) = (Timers::default(), Outbox::default());
        [30, 40, 20].into_iter().for_each(|at| timers.deadline_at(Tick(at), &mut out));
        assert_eq!(set(&mut out), [Tick(30), Tick(20)]);
        timers.deadline_fired(Tick(20));
        timers.deadline_at(Tick(40), &mut out);
        assert_eq!(set(&mut out), [Tick(40)]);
    }
}

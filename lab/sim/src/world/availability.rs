//! Availability: the workload `availability`.
//!
//! One node of five is broken in one way after the other: dead, paused, slow, cut one way, or cut from one peer. Every
//! key keeps a healthy majority, and no client uses a level that needs more.
//!
//! **Check.** Once the nodes have had time to notice the fault, no healthy node fails a request for lack of replicas or
//! of time. Each attempt counts, so a client's retry hides nothing.

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_protocol::Tick;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_ring::NodeId;

use super::World;
use crate::fault::{Episode, Fault, FaultKind, Strike};
use crate::judge::Violation;
use crate::message::Address;

/// The time in which the nodes notice a fault, or its end.
const NOTICE_MICROS: u64 = 3_000_000;

/// The time from one fault to the next. Each lasts for three quarters of it.
const PERIOD_MICROS: u64 = 12_000_000;

/// The length of a run's chaos.
pub(crate) const CHAOS_MICROS: u64 = 2 * PERIOD_MICROS;

/// A time in which requests must not fail, except at the impaired nodes.
#[derive(Debug)]
pub(super) struct Promise {
    during: Range<Tick>,
    impaired: BTreeSet<NodeId>,
}

impl World {
    /// Draws the faults of the run.
    pub(crate) fn plan_impairments(&mut self, begin: Tick) {
        let mut random = self.options.random_of("impairments", 0);
        let mut nodes = Vec::from_iter(self.nodes.keys().copied());
        for number in 0..CHAOS_MICROS / PERIOD_MICROS {
            random.shuffle(&mut nodes);
            let (node, other, at) = (nodes[0], nodes[1], begin.after(number * PERIOD_MICROS));
            let all_but = |left_out| nodes.iter().copied().filter(|it| *it != left_out).collect();
            let slow = |micros| Fault::Slow { node, micros };
            let (kind, fault, mend) = match random.below(6) {
                0 => (FaultKind::Crash, Fault::Crash(node), Fault::Start(node)),
                1 => (FaultKind::Pause, Fault::Pause(node), Fault::Resume(node)),
                2 => (FaultKind::OneWay, Fault::Cut { from: node, to: other }, Fault::Mend),
                3 => (FaultKind::Bridge, Fault::Partition(vec![all_but(node), all_but(other)]), Fault::Mend),
                _ => (FaultKind::Slow, slow(random.between(200_000, 900_000)), slow(0)),
            };
            let (end, episode) = (at.after(PERIOD_MICROS / 4 * 3), Episode(u32::try_from(number).expect("few faults")));
            self.plan(at, kind, Strike { episode, fault });
            self.plan(end, kind, Strike { episode, fault: mend });
            // Both ends of a broken link still have a majority for every key.
            let impaired =
                if matches!(kind, FaultKind::OneWay | FaultKind::Bridge) { [].into() } else { [node].into() };
            let judged_from = at.after(NOTICE_MICROS + self.options.client.deadline_micros);
            self.promises.push(Promise { during: judged_from..end, impaired });
        }
    }

    /// Checks a failure that a client has got from a node.
    pub(super) fn judge_availability(&mut self, from: Address, failure: &Failure) {
        let Address::Node(node) = from else { return };
        let is_promised = self.promises.iter().any(|it| it.during.contains(&self.now) && !it.impaired.contains(&node));
        let lacks_replicas =
            matches!(failure.reason, Reason::TimedOut { .. } | Reason::Unavailable { .. } | Reason::Unreachable { .. });
        if is_promised && lacks_replicas {
            let words =
                format!("at {} ms {node} fails a request beside a healthy majority: {failure}", self.now.0 / 1_000);
            self.census.violations.push(Violation::new("unavailable", words));
        }
    }
}

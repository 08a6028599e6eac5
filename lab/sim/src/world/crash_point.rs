//! Crash points: processes that die in the middle of an action.

use quorate_ring::NodeId;

use super::World;
use crate::census::Sight;
use crate::driver::Action;
use crate::fault::{Episode, Fault, FaultKind, Strike};

/// The action after which a process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrashPoint {
    /// Right after a write, which is not synced yet.
    Write,
    /// The process dies while it sends a Paxos state to be accepted.
    Proposal,
}

/// Processes of 1000 that died upon something and come back late.
const LATE_PERMILLE: u32 = 500;

/// How soon the others come back, in microseconds.
const BACK_MICROS_MAX: u64 = 30_000;

impl World {
    /// Returns the crash point and its episode, if the process dies of the `actions` that it has just taken. Removes
    /// the messages that the process no longer gets to send.
    pub(super) fn reached_crash_point(
        &mut self,
        node: NodeId,
        actions: &mut Vec<Action>,
    ) -> Option<(Episode, CrashPoint)> {
        let (_, crash_point) = self.crash_points.get(&node)?;
        let is_due = match crash_point {
            CrashPoint::Write => self.nodes[&node].disk.has_unsynced(),
            CrashPoint::Proposal => {
                actions.iter().any(|action| matches!(action, Action::Chain(_, Sight::Proposed(..))))
            }
        };
        if !is_due {
            return None;
        }
        let (episode, crash_point) = self.crash_points.remove(&node)?;
        if crash_point == CrashPoint::Proposal {
            self.cut_short(node, actions);
        }
        Some((episode, crash_point))
    }

    /// Drops the last of the messages in `actions`, as if the process died before it had sent them all.
    fn cut_short(&mut self, node: NodeId, actions: &mut Vec<Action>) {
        let sent = actions.iter().filter(|action| matches!(action, Action::Send(_))).count();
        let mut left = self.chance(node).index(sent + 1) + 1;
        actions.retain(|action| match action {
            Action::Send(_) => {
                left = left.saturating_sub(1);
                left > 0
            }
            _ => true,
        });
    }

    pub(super) fn die(&mut self, node: NodeId, episode: Episode, crash_point: CrashPoint) {
        // The messages that the process sends until then are under way: a crash between a promise and its durability.
        let most = if crash_point == CrashPoint::Write { self.options.node.sync_micros_max / 2 } else { 1 };
        let dies = self.now.after(self.chance(node).below(most));
        self.plan(dies, FaultKind::Crash, Strike { episode, fault: Fault::Crash(node) });
        // The process is back before any other node has finished its work, so the process may repeat its last action.
        if !self.chance(node).chance(LATE_PERMILLE) {
            let back = dies.after(self.chance(node).below(BACK_MICROS_MAX));
            self.plan(back, FaultKind::Crash, Strike { episode, fault: Fault::Start(node) });
        }
    }
}

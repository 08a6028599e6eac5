//! Replica reports: how each replica responded to one operation, and when.

use quorate_ring::{NodeId, PreferenceList};

use crate::api::failure::{ReplicaReport, ReplicaStatus};
use crate::ids::Tick;
use crate::replica::Refusal;

/// One report per replica, kept up to date while the operation runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reports {
    homes: PreferenceList,
    /// Includes the replicas from before a layout change.
    all: Vec<ReplicaReport>,
    started: Tick,
}

impl Reports {
    /// No replica has been asked yet.
    #[must_use]
    pub fn new(homes: PreferenceList, started: Tick) -> Self {
        let all = homes.iter().map(ReplicaReport::not_asked).collect();
        Self { homes, all, started }
    }

    /// Records that the key has new replicas.
    pub fn moved(&mut self, homes: PreferenceList) {
        for node in &homes {
            if self.of(node).is_none() {
                self.all.push(ReplicaReport::not_asked(node));
            }
        }
        self.homes = homes;
    }

    /// Microseconds since the operation began.
    #[must_use]
    pub fn elapsed(&self, now: Tick) -> u64 {
        now.since(self.started)
    }

    /// The replica was sent a request.
    pub fn asked(&mut self, node: NodeId) {
        self.change(node, |report| {
            if report.status != ReplicaStatus::Answered {
                report.status = ReplicaStatus::Waiting;
            }
        });
    }

    /// The replica has answered the read before a write, but has not been sent the write.
    pub fn not_asked(&mut self, node: NodeId) {
        self.change(node, |report| report.status = ReplicaStatus::NotAsked);
    }

    /// Records that a replica has answered or stored the write. Later answers of the same replica keep the time of the
    /// first.
    pub fn answered(&mut self, node: NodeId, now: Tick) {
        self.set_status(node, ReplicaStatus::Answered, now);
    }

    /// Records that a replica has accepted a proposal. The proposer waits for acceptance, so the time of acceptance
    /// replaces the time of the promise.
    pub fn accepted(&mut self, node: NodeId, now: Tick) {
        let micros = self.elapsed(now);
        self.change(node, |report| (report.status, report.micros) = (ReplicaStatus::Answered, micros));
    }

    /// Records that a replica cannot be reached.
    pub fn down(&mut self, node: NodeId, now: Tick) {
        self.set_status(node, ReplicaStatus::Down, now);
    }

    /// The replica did nothing and said why.
    pub fn refused(&mut self, node: NodeId, refusal: Refusal, now: Tick) {
        self.set_status(node, ReplicaStatus::Refused(refusal), now);
    }

    /// Marks all unanswered requests as timed out.
    pub fn deadline(&mut self, now: Tick) {
        for node in self.homes.clone().iter() {
            if self.status(node) == Some(&ReplicaStatus::Waiting) {
                self.set_status(node, ReplicaStatus::TimedOut, now);
            }
        }
    }

    /// The replica answered a read with less than others.
    pub fn stale(&mut self, node: NodeId) {
        self.change(node, |report| report.stale = true);
    }

    /// Records that the replica now holds the versions that it lacked.
    pub fn repaired(&mut self, node: NodeId) {
        self.change(node, |report| report.repaired = true);
    }

    /// A hint is kept for the replica.
    pub fn hinted(&mut self, node: NodeId) {
        self.change(node, |report| report.hinted = true);
    }

    /// Returns a replica's status so far.
    #[must_use]
    pub fn status(&self, node: NodeId) -> Option<&ReplicaStatus> {
        self.of(node).map(|report| &report.status)
    }

    /// Whether the replica has answered in the instant in which the operation began.
    #[must_use]
    pub fn has_answered_at_once(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|report| report.status == ReplicaStatus::Answered && report.micros == 0)
    }

    /// Whether a request to the replica is unanswered.
    #[must_use]
    pub fn is_waiting(&self, node: NodeId) -> bool {
        self.status(node) == Some(&ReplicaStatus::Waiting)
    }

    /// Whether the request to some replica is unanswered.
    #[must_use]
    pub fn any_waiting(&self) -> bool {
        self.all.iter().any(|report| report.status == ReplicaStatus::Waiting)
    }

    /// Returns all reports, in ring order.
    #[must_use]
    pub fn list(&self) -> Vec<ReplicaReport> {
        let mut list = Vec::with_capacity(self.homes.len());
        list.extend(self.homes.iter().filter_map(|node| self.of(node).cloned()));
        list
    }

    fn of(&self, node: NodeId) -> Option<&ReplicaReport> {
        self.all.iter().find(|report| report.node == node)
    }

    fn set_status(&mut self, node: NodeId, status: ReplicaStatus, now: Tick) {
        let micros = self.elapsed(now);
        self.change(node, |report| {
            // A full replica answers the first phase, and refuses the second. The refusal explains the failure.
            if report.status != ReplicaStatus::Answered || status == ReplicaStatus::Refused(Refusal::DiskFull) {
                report.status = status;
                report.micros = micros;
            }
        });
    }

    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut ReplicaReport)) {
        if let Some(report) = self.all.iter_mut().find(|report| report.node == node) {
            change(report);
        }
    }
}

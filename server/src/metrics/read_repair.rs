//! Read repair metrics: stale replicas and completed repairs, counted when they happen and not when they are planned.
//!
//! A read sends a replica the merged state exactly when the replica's answer lacked something, so each repair sent
//! counts one stale answer. The repair is complete once the replica says that it stored the merged state. A
//! linearizable read sends the accepted state instead.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::Level;
use quorate_protocol::paxos::{PaxosReply, PaxosRequest};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_ring::NodeId;

use super::{Metrics, RepairKind};

/// The repairs of one read.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    answered: bool,
    stale: BTreeSet<NodeId>,
    under_way: BTreeMap<NodeId, RepairKind>,
}

impl Repairs {
    /// The read has answered; further repairs count as background repairs.
    pub(crate) fn answered(&mut self) {
        self.answered = true;
    }

    /// Notes a request that the read sends. A repair counts its receiver as stale.
    pub(crate) fn sent(&mut self, level: Level, to: NodeId, request: &ReplicaRequest, metrics: &Metrics) {
        let (ReplicaRequest::Replicate { .. } | ReplicaRequest::Paxos { request: PaxosRequest::Accept { .. }, .. }) =
            request
        else {
            return;
        };
        if self.stale.insert(to) {
            metrics.stale(level);
        }
        self.under_way.insert(to, if self.answered { RepairKind::Background } else { RepairKind::Blocking });
    }

    /// Notes a replica's reply, which may complete a repair.
    pub(crate) fn replied(&mut self, level: Level, from: NodeId, reply: &ReplicaReply, metrics: &Metrics) {
        let has_it = match reply {
            ReplicaReply::Stored => true,
            ReplicaReply::Paxos(reply) => matches!(**reply, PaxosReply::Accepted { .. }),
            ReplicaReply::State { .. }
            | ReplicaReply::Undecided { .. }
            | ReplicaReply::Same
            | ReplicaReply::NothingNew
            | ReplicaReply::Recalled { .. }
            | ReplicaReply::RecalledStored { .. }
            | ReplicaReply::RecalledAll { .. }
            | ReplicaReply::Refused(_) => false,
        };
        if has_it && let Some(kind) = self.under_way.remove(&from) {
            metrics.repaired(level, kind);
        }
    }
}

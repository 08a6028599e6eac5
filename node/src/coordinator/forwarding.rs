//! Forwarding: the failure of a write that no replica has coordinated for this node.

use std::collections::BTreeSet;

use quorate_protocol::api::failure::{Failure, Outcome, Reason, ReplicaReport, ReplicaStatus};
use quorate_protocol::quorum::size::WriteQuorum;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Defect, Options};
use quorate_ring::{NodeId, PreferenceList};

use crate::message::NoAnswer;

/// The failure of a write that can reach no replica. Nothing was sent.
#[must_use]
pub fn no_replica_reachable(quorum: &WriteQuorum, down: &BTreeSet<NodeId>) -> Failure {
    let status = |replica| if down.contains(&replica) { ReplicaStatus::Down } else { ReplicaStatus::NotAsked };
    let replicas = quorum
        .homes()
        .iter()
        .map(|replica| ReplicaReport { status: status(replica), ..ReplicaReport::not_asked(replica) });
    Failure {
        reason: Reason::Unreachable { needed: quorum.needed().count(), alive: 0 },
        outcome: Outcome::NotApplied,
        replicas: replicas.collect(),
    }
}

/// The failure of a forwarded write that has no answer after `micros`. Its level needs `needed` replicas. Once the
/// write is sent, only its receiver knows the outcome.
#[must_use]
pub fn unanswered(
    no_answer: NoAnswer,
    is_retry: bool,
    (replica, needed): (NodeId, u8),
    homes: &PreferenceList,
    micros: u64,
    options: Options,
) -> Failure {
    let answered = 0;
    let (status, reason, outcome) = match no_answer {
        NoAnswer::Unreachable => (ReplicaStatus::Down, Reason::Unreachable { needed, alive: 0 }, Outcome::NotApplied),
        NoAnswer::Overloaded => (ReplicaStatus::Refused(Refusal::Overloaded), Reason::Overloaded, Outcome::NotApplied),
        NoAnswer::Broken => (ReplicaStatus::Down, Reason::Unavailable { needed, answered }, Outcome::Unknown),
        NoAnswer::TimedOut => (ReplicaStatus::TimedOut, Reason::TimedOut { needed, answered }, Outcome::Unknown),
    };
    // A retry that was not sent on says nothing about the attempts before it.
    let is_in_doubt = (is_retry || outcome == Outcome::Unknown) && !options.has(Defect::DefiniteFailureAfterForward);
    let outcome = if is_in_doubt { Outcome::Unknown } else { Outcome::NotApplied };
    let replicas = homes.iter().map(|node| match node == replica {
        true => ReplicaReport { micros, status: status.clone(), ..ReplicaReport::not_asked(node) },
        false => ReplicaReport::not_asked(node),
    });
    Failure { reason, outcome, replicas: replicas.collect() }
}

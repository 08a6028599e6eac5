//! Forwarding failures: the error that a client gets when this node should forward its write to a replica, but no
//! replica is available, or the chosen replica fails or does not answer.

use std::collections::BTreeSet;

use quorate_protocol::api::failure::{Failure, Outcome, Reason, ReplicaReport, ReplicaStatus};
use quorate_protocol::quorum::size::WriteQuorum;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Defect, Options};
use quorate_ring::{NodeId, PreferenceList};

use crate::message::NoAnswer;

/// The failure of a write that the node `me` can neither coordinate nor forward. Nothing was sent.
///
/// A node with an older layout may forward a write to a former or a refilling replica, which never forwards a second
/// time. That failure ends as soon as the layouts agree. So it must not be `Unreachable`, at which a client gives up.
#[must_use]
pub fn without_coordinator(me: NodeId, quorum: &WriteQuorum, down: &BTreeSet<NodeId>) -> Failure {
    if quorum.homes().iter().any(|replica| replica != me && !down.contains(&replica)) {
        return if quorum.homes().contains(me) { Refusal::Damaged } else { Refusal::Stranger }.into();
    }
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

/// Returns the failure of a forwarded write that has no answer after `micros`. The write's level needs `needed`
/// replicas. Once the write is sent, only its receiver knows the outcome.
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
    // A retry that was not forwarded says nothing about the attempts before it.
    let is_in_doubt = (is_retry || outcome == Outcome::Unknown) && !options.has(Defect::DefiniteFailureAfterForward);
    let outcome = if is_in_doubt { Outcome::Unknown } else { Outcome::NotApplied };
    let replicas = homes.iter().map(|node| match node == replica {
        true => ReplicaReport { micros, status: status.clone(), ..ReplicaReport::not_asked(node) },
        false => ReplicaReport::not_asked(node),
    });
    Failure { reason, outcome, replicas: replicas.collect() }
}

/// Returns the failure of a forwarded write as the client should see it. `is_reachable` says whether the forwarding
/// node reaches enough replicas. If so, only the chosen replica is cut off, so the failure must not be `Unreachable`,
/// at which a client gives up. The client takes a replica that is down for one that the forwarding node cannot reach,
/// so a replica that `is_up` here counts as not asked.
#[must_use]
pub fn passed_on(mut failure: Failure, is_reachable: impl FnOnce() -> bool, is_up: impl Fn(NodeId) -> bool) -> Failure {
    let cut_off = failure.replicas.iter_mut().filter(|it| it.status == ReplicaStatus::Down && is_up(it.node));
    cut_off.for_each(|report| report.status = ReplicaStatus::NotAsked);
    match failure.reason {
        Reason::Unreachable { needed, alive } if is_reachable() => {
            Failure { reason: Reason::Unavailable { needed, answered: alive }, ..failure }
        }
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::Level;
    use quorate_ring::RingEpoch;

    use super::*;

    #[test]
    fn a_write_forwarded_to_a_replica_that_is_cut_off_is_worth_another_attempt() {
        let failure = Failure::refused(Reason::Unreachable { needed: 2, alive: 1 });
        assert_eq!(
            passed_on(failure.clone(), || true, |_| true).reason,
            Reason::Unavailable { needed: 2, answered: 1 }
        );
        assert_eq!(passed_on(failure.clone(), || false, |_| true), failure);
    }

    #[test]
    fn the_failure_of_a_forwarded_write_blames_no_link_of_the_forwarding_node_that_works() {
        let down = |node| ReplicaReport { status: ReplicaStatus::Down, ..ReplicaReport::not_asked(NodeId(node)) };
        let failure = Failure::refused(Reason::Unreachable { needed: 2, alive: 1 });
        let failure = passed_on(Failure { replicas: vec![down(3), down(5)], ..failure }, || true, |it| it.0 == 3);
        assert_eq!(failure.replicas, [ReplicaReport::not_asked(NodeId(3)), down(5)]);
    }

    /// At the end of a move, a Redis client was told "0 of 2 needed replicas are reachable" while all nodes were up.
    #[test]
    fn a_write_forwarded_to_a_former_replica_is_worth_another_attempt() {
        let replicas = [1, 2, 3].map(NodeId);
        let homes = PreferenceList::new(replicas.to_vec()).expect("distinct");
        let quorum = WriteQuorum::of(Level::Quorum, homes, RingEpoch(1), Options::default()).expect("a write level");
        let reason = |down: &[NodeId]| without_coordinator(NodeId(9), &quorum, &down.iter().copied().collect()).reason;
        assert_eq!(reason(&[]), Reason::Refused { refusal: Refusal::Stranger });
        assert_eq!(reason(&replicas), Reason::Unreachable { needed: 2, alive: 0 });
    }
}

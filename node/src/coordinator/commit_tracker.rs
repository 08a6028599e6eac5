//! Commit tracker: which replicas still lack a proposer's chosen state.
//!
//! **Promise.** Every other replica accepts the latest chosen state or gets a hint with it, unless the proposer's
//! process dies first. Without a hint, weak reads there would go on showing the old value.
//!
//! A proposer waits for a majority only. The tracker follows the other replicas by watching the proposer's requests and
//! replies. A state that the proposer abandons, and that another proposer finds chosen, reaches only a majority.

use quorate_protocol::Siblings;
use quorate_protocol::machine::{Input, Timer};
use quorate_protocol::paxos::{Ballot, PaxosReply, PaxosRequest};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_ring::NodeId;

/// The reply that would prove that a replica holds the latest state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    Nothing,
    Accepted,
    /// The proposer has sent the replica a `Learn` with the state.
    Learned,
}

/// The replicas that are not known to hold the latest proposed state.
#[derive(Debug)]
pub(crate) struct CommitTracker {
    /// The key's replicas on other nodes.
    others: Vec<NodeId>,
    latest: Ballot,
    versions: Option<Siblings>,
    is_chosen: bool,
    lacking: Vec<(NodeId, Awaited)>,
}

impl CommitTracker {
    pub(crate) fn new(others: impl Iterator<Item = NodeId>) -> Self {
        let (latest, lacking) = (Ballot::ZERO, Vec::new());
        Self { others: others.collect(), latest, versions: None, is_chosen: false, lacking }
    }

    /// Notes that the key has moved. Later states are owed to these replicas.
    pub(crate) fn on_move(&mut self, others: impl Iterator<Item = NodeId>) {
        self.others = others.collect();
    }

    fn awaits(&mut self, node: NodeId, answer: Awaited) {
        self.lacking.iter_mut().filter(|(other, _)| *other == node).for_each(|(_, awaited)| *awaited = answer);
    }

    /// Notes a request to a replica.
    pub(crate) fn on_request(&mut self, to: NodeId, request: &ReplicaRequest) {
        let ReplicaRequest::Paxos { request, .. } = request else { return };
        match request {
            PaxosRequest::Accept { proposal, .. } | PaxosRequest::Offer { proposal, .. } => {
                if proposal.ballot != self.latest {
                    (self.latest, self.is_chosen) = (proposal.ballot, false);
                    self.versions = Some(proposal.state.siblings.clone());
                    self.lacking.clear();
                    self.lacking.extend(self.others.iter().map(|node| (*node, Awaited::Nothing)));
                }
                self.awaits(to, Awaited::Accepted);
            }
            PaxosRequest::Learn { ballot, state } if *ballot == self.latest => {
                self.is_chosen = true;
                if state.is_some() {
                    self.awaits(to, Awaited::Learned);
                }
            }
            _ => {}
        }
    }

    /// Notes that the proposer answers from a chosen state with these versions. If the proposer was pre-empted and then
    /// found its own state chosen, it has sent no `Learn`.
    pub(crate) fn on_answer(&mut self, chosen: &Siblings) {
        if !self.is_chosen && self.versions.as_ref() == Some(chosen) {
            self.is_chosen = true;
            self.lacking.iter_mut().for_each(|(_, awaited)| *awaited = Awaited::Nothing);
        }
    }

    /// Notes an input of the proposer.
    pub(crate) fn on_input(&mut self, input: &Input) {
        match input {
            Input::Reply { from, reply: ReplicaReply::Paxos(reply) } => match &**reply {
                PaxosReply::Accepted { ballot } if *ballot == self.latest => {
                    self.lacking.retain(|(other, _)| other != from);
                }
                PaxosReply::Learned => self.lacking.retain(|lacking| *lacking != (*from, Awaited::Learned)),
                _ => {}
            },
            Input::Reply { from, reply: ReplicaReply::Refused(_) } | Input::PeerDown(from) => {
                self.awaits(*from, Awaited::Nothing);
            }
            Input::Timer(Timer::Deadline) => {
                self.lacking.iter_mut().for_each(|(_, awaited)| *awaited = Awaited::Nothing)
            }
            _ => {}
        }
    }

    /// Takes the next replica that needs a hint, with the versions for it.
    pub(crate) fn take_hint(&mut self) -> Option<(NodeId, Siblings)> {
        let versions = self.versions.as_ref().filter(|_| self.is_chosen)?;
        let at = self.lacking.iter().position(|(_, awaited)| *awaited == Awaited::Nothing)?;
        // A replica that was unreachable needs more pages than the pages of the last round.
        let mut versions = versions.clone();
        versions.carry(Vec::new());
        Some((self.lacking.swap_remove(at).0, versions))
    }

    /// Whether no replica is still owed a chosen state.
    pub(crate) fn is_done(&self) -> bool {
        !self.is_chosen || self.lacking.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::BootId;
    use quorate_protocol::paxos::{Accepted, PaxosState};
    use quorate_protocol::replica::Refusal;
    use quorate_ring::RingEpoch;

    use super::*;

    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);

    fn ballot(counter: u64) -> Ballot {
        Ballot { epoch: RingEpoch(1), counter, node: NodeId(1), boot: BootId(1) }
    }

    fn paxos(request: PaxosRequest) -> ReplicaRequest {
        ReplicaRequest::Paxos { epoch: RingEpoch(1), request }
    }

    fn accept(counter: u64) -> ReplicaRequest {
        let proposal = Accepted { ballot: ballot(counter), state: PaxosState::default() };
        paxos(PaxosRequest::Accept { proposal: proposal.into(), next: None, clean: false })
    }

    fn accepted(from: NodeId, counter: u64) -> Input {
        let reply = ReplicaReply::Paxos(Box::new(PaxosReply::Accepted { ballot: ballot(counter) }));
        Input::Reply { from, reply }
    }

    /// The state is chosen with N2; N3 has not accepted it.
    fn chosen() -> CommitTracker {
        let mut tracker = CommitTracker::new([N2, N3].into_iter());
        [N2, N3].into_iter().for_each(|node| tracker.on_request(node, &accept(1)));
        tracker.on_input(&accepted(N2, 1));
        assert!(tracker.is_done(), "nothing is owed for a state that is not chosen");
        tracker.on_request(N2, &paxos(PaxosRequest::Learn { ballot: ballot(1), state: None }));
        let learned = Input::Reply { from: N3, reply: ReplicaReply::Paxos(Box::new(PaxosReply::Learned)) };
        tracker.on_input(&learned);
        assert!(
            !tracker.is_done() && tracker.take_hint().is_none(),
            "N3 may accept yet; news without the state is none"
        );
        tracker
    }

    #[test]
    fn after_a_move_the_new_replica_gets_a_hint_and_the_former_one_none() {
        let mut tracker = CommitTracker::new([N2].into_iter());
        tracker.on_move([N3].into_iter());
        tracker.on_request(N3, &accept(1));
        tracker.on_answer(&Siblings::empty());
        assert_eq!(tracker.take_hint(), Some((N3, Siblings::empty())));
        assert!(tracker.is_done());
    }

    #[test]
    fn who_answers_late_needs_no_hint() {
        let mut tracker = chosen();
        tracker.on_input(&accepted(N3, 1));
        assert!(tracker.is_done() && tracker.take_hint().is_none());
    }

    #[test]
    fn who_refuses_vanishes_or_stays_silent_is_kept_a_hint() {
        let refused = Input::Reply { from: N3, reply: ReplicaReply::Refused(Refusal::DiskFull) };
        for input in [refused, Input::PeerDown(N3), Input::Timer(Timer::Deadline)] {
            let mut tracker = chosen();
            tracker.on_input(&input);
            assert_eq!(tracker.take_hint().map(|(target, _)| target), Some(N3), "{input:?}");
            assert!(tracker.is_done() && tracker.take_hint().is_none(), "once");
        }
    }

    #[test]
    fn who_was_not_asked_is_kept_a_hint_and_only_for_the_latest_state() {
        let mut tracker = chosen();
        tracker.on_request(N2, &accept(2));
        tracker.on_input(&accepted(N3, 1));
        tracker.on_input(&accepted(N2, 2));
        tracker.on_request(N2, &paxos(PaxosRequest::Learn { ballot: ballot(2), state: None }));
        assert_eq!(tracker.take_hint().map(|(target, _)| target), Some(N3));
        assert!(tracker.is_done());
    }
}

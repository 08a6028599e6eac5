//! Observes the Paxos registers on a node for the run's checker: what is proposed, promised and accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_protocol::OpId;
use quorate_protocol::machine::Input;
use quorate_protocol::paxos::message::{PaxosReply, PaxosRequest};
use quorate_protocol::paxos::operation::{Decision, Ticket};
use quorate_protocol::paxos::proposer::{PreparedBallot, Proposer};
use quorate_protocol::paxos::{Accepted, Ballot};
use quorate_protocol::replica::{ReplicaReply, key};
use quorate_ring::NodeId;

use super::{Action, Env, Node, State};
use crate::census::{Applied, Growth, Sight};
use crate::message::Key;

impl Node {
    /// Whether a round of the key waits for promises here.
    pub(crate) fn is_preparing(&self, key: Key) -> bool {
        let is_it = |of: &key::Key, proposer: &Proposer| Key::of(of.stored()) == key && proposer.preparing().is_some();
        self.state == State::Running && self.node().shards.any_proposer(is_it)
    }

    /// Reports to the checker what a newly started process has accepted and promised.
    pub(super) fn take_stock(&mut self, env: &mut Env<'_>, promise_floor: Ballot) {
        let records: Vec<_> =
            self.disk.durable().records.iter().map(|(key, record)| (*key, record.paxos.clone())).collect();
        for (key, mut chain) in records {
            // The node acts as if it had promised these ballots for every key.
            let purged = self.disk.durable().purged.past();
            chain.promised = chain.promised.max(promise_floor).max(purged.promised);
            env.actions.push(Action::Chain(key, Sight::Found(Box::new(chain))));
        }
    }
}

/// Tracks which state a proposer's proposals extend, from the replies that the proposer receives.
#[derive(Debug, Default)]
pub(crate) struct Basis {
    /// The highest ballot that was promised to the proposer.
    ballot: Ballot,
    /// The accepted ballot of each acceptor that has promised.
    accepted: BTreeMap<NodeId, Ballot>,
    /// The proposer's last proposal. Without promises, the proposer extends this proposal.
    last: Option<Arc<Accepted>>,
    /// The ballot that the proposer extends without promises, as long as it has proposed nothing: the prepared ballot
    /// of the previous proposer.
    chosen: Ballot,
    /// The ballot of the own promise before an offer, and the accepted ballot that the promise has reported. A round
    /// that asks all replicas after all does not count that promise.
    own: Option<(Ballot, Ballot)>,
    /// The operations that arrived while the proposer waited for the promises of the current round.
    joined: BTreeSet<Ticket>,
    /// The ballot of the current round.
    round: Ballot,
    /// The operations that had joined the round when the proposer received its last input.
    had_joined: BTreeSet<Ticket>,
}

impl Basis {
    pub(super) fn of(proposer: &Proposer, prepared: Option<PreparedBallot>) -> Self {
        Self {
            chosen: prepared.filter(|_| proposer.is_sticky()).map_or(Ballot::ZERO, |at| at.chosen),
            ..Self::default()
        }
    }

    pub(super) fn take(&mut self, proposer: &Proposer, ticket: Ticket) {
        if let Some(ballot) = proposer.preparing() {
            if ballot != self.round {
                (self.round, self.joined) = (ballot, BTreeSet::new());
            }
            self.joined.insert(ticket);
        }
    }

    pub(super) fn hear(&mut self, proposer: &Proposer, input: &Input) {
        let joined = std::mem::take(&mut self.joined);
        self.had_joined = if proposer.preparing() == Some(self.round) { joined } else { BTreeSet::new() };
        let Input::Reply { from, reply: ReplicaReply::Paxos(reply) } = input else { return };
        if let PaxosReply::PromisedOwn { ballot, promise } = &**reply
            && self.own.is_none_or(|(latest, _)| latest < *ballot)
        {
            self.own = Some((*ballot, promise.accepted));
        }
        let PaxosReply::Promised { ballot, promise } = &**reply else { return };
        if *ballot > self.ballot {
            (self.ballot, self.accepted) = (*ballot, BTreeMap::new());
        }
        if *ballot == self.ballot && !proposer.awaits_pages() {
            self.accepted.insert(*from, promise.accepted);
        }
    }

    pub(super) fn has_joined(&self, ticket: Ticket) -> bool {
        self.had_joined.contains(&ticket)
    }

    pub(super) fn rest(&mut self, proposer: &Proposer) {
        let had_joined = std::mem::take(&mut self.had_joined);
        if proposer.preparing() == Some(self.round) {
            self.joined.extend(had_joined);
        }
    }

    /// Notes that a proposed state leaves the node. The state's own proposer knows what was added to it; a node that
    /// only passes the state on to further replicas does not.
    pub(super) fn proposed(&mut self, proposer: Option<&Proposer>, request: &PaxosRequest) -> Option<Sight> {
        let proposal = request.proposal()?;
        let Some(proposer) = proposer else { return Some(Sight::Proposed(Accepted::clone(proposal), None)) };
        if self.last.as_ref() == Some(proposal) {
            return None;
        }
        let base = self.under(proposal.ballot);
        self.last = Some(proposal.clone());
        let applied = |(op, decision): (OpId, &Decision)| match decision {
            Decision::Applied { token, result } => Some((op, Applied { token: *token, result: result.clone() })),
            _ => None,
        };
        Some(Sight::Proposed(
            Accepted::clone(proposal),
            Some(Growth { base, added: proposer.underway().filter_map(applied).collect() }),
        ))
    }

    /// The ballot of the state that the one at `ballot` extends.
    fn under(&self, ballot: Ballot) -> Ballot {
        let promised = || self.accepted.values().max().copied().unwrap_or_default();
        let last = || self.last.as_ref().map_or(self.chosen, |last| last.ballot);
        let offered = || self.own.filter(|(own, _)| *own == ballot).map(|(_, accepted)| accepted);
        if self.ballot == ballot { promised() } else { offered().unwrap_or_else(last) }
    }
}

//! The Paxos invariant checker. It keeps a *census* of every key's register: which node proposed, promised and accepted
//! what. Only the simulator sees the census.
//!
//! **Promise.** The invariants of Paxos are checked directly, at every step of every node, and not only through the
//! answers that clients get. Nothing here is known to any node.
//!
//! - One state per ballot. Checked for every proposal that is sent, whoever sends it.
//! - A replica's promised and accepted ballots only grow, and the promised one is never lower. Checked at every change
//!   of its record, and when it starts again.
//! - Chosen states form one sequence: versions, contexts and operations only grow. Checked when a majority has durably
//!   accepted a state.
//! - An operation makes one version. Checked then too, with the rounds that made the chosen state.
//! - Eventual reads see versions of chosen states only. Checked when a version from Paxos appears in the part of a
//!   record that those reads use.
//!
//! **Terms.** A *vote* is a durable acceptance. A state is *chosen* when a majority of the key's replicas have voted
//! for its ballot.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::paxos::{Accepted, Ballot, PaxosRecord, PaxosState, Token};
use quorate_protocol::{Actor, Dot, OpId, Version};
use quorate_ring::{NodeId, RingEpoch};

use crate::judge::Violation;
use crate::message::Key;

/// The most violations kept for one run. One is enough, and a broken rule shows itself thousands of times.
const VIOLATIONS_MAX: usize = 16;

/// Something that happened to a key's chain.
#[derive(Clone, Debug)]
pub(crate) enum Sight {
    /// A state was sent to be accepted.
    Proposed(Accepted, Option<Growth>),
    /// The node reports that its acceptance of this ballot is durable.
    Voted(Ballot),
    /// The node reports the ballot that it has promised.
    Promised(Ballot),
    /// This node's part in the chain changed.
    Moved { before: ChainPosition, after: ChainPosition },
    /// Versions of the chain appeared in this node's eventual view.
    Shown(Vec<(Dot, Version)>),
    /// A process starts and finds this.
    Found(Box<PaxosRecord>),
    /// Two states came to this node with one ballot.
    BallotTwice,
    /// The node's proposer has answered an operation that joined a round, from the promises of that round.
    AnsweredEarly,
}

/// How a state came to be.
#[derive(Clone, Debug, Default)]
pub(crate) struct Growth {
    /// The ballot of the state that the proposal extends.
    pub(crate) base: Ballot,
    /// The operations that the proposal contains beside those of its base.
    pub(crate) added: Vec<(OpId, Applied)>,
}

/// An operation that changed a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    /// The version that the operation made.
    pub(crate) token: Token,
    /// The value that the operation's function returned.
    pub(crate) result: Option<Bytes>,
}

/// The ballots that a replica has promised and accepted for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChainPosition {
    pub(crate) promised: Ballot,
    pub(crate) accepted: Ballot,
    pub(crate) decided: Ballot,
}

impl ChainPosition {
    pub(crate) fn of(record: &PaxosRecord) -> Self {
        Self { promised: record.promised, accepted: record.accepted_at(), decided: record.decided }
    }

    fn is_before(self, after: Self) -> bool {
        self.promised <= after.promised && self.accepted <= after.accepted && self.decided <= after.decided
    }
}

/// One proposed Paxos state.
#[derive(Debug)]
struct Proposal {
    state: PaxosState,
    growth: Growth,
    votes: BTreeSet<NodeId>,
    is_chosen: bool,
}

#[derive(Debug, Default)]
struct Chain {
    proposals: BTreeMap<Ballot, Proposal>,
    /// Versions of chosen states, by dot.
    versions: BTreeMap<Dot, Version>,
    /// The operations of the chosen states, and of the states that those were built on. A state's own table forgets
    /// operations, because within one round a client may go on in its request slot.
    contained: BTreeMap<OpId, Applied>,
    /// For each operation in a chosen state, the ballot of the state that the operation was added to.
    added_at: BTreeMap<OpId, Ballot>,
    /// The ballot of the newest chosen state whose operations are in `contained`.
    gathered: Ballot,
    /// The ballot that each node has reported as durable.
    said: BTreeMap<NodeId, Ballot>,
}

/// The simulator's record of the Paxos registers of all keys.
#[derive(Debug, Default)]
pub(crate) struct Census {
    chains: BTreeMap<Key, Chain>,
    /// Keys that have lost a majority of their replicas. A recovery may undo their chosen states.
    pub(crate) damaged: BTreeSet<Key>,
    pub(crate) violations: Vec<Violation>,
}

/// Tells whether a set of votes is enough to choose the proposal of a ballot.
type IsMajority<'a> = dyn Fn(Ballot, &BTreeSet<NodeId>) -> bool + 'a;

impl Census {
    /// Records an event at a node, and returns the state that this event made chosen, if any.
    pub(crate) fn note(
        &mut self,
        node: NodeId,
        key: Key,
        is_majority: &IsMajority<'_>,
        sight: Sight,
    ) -> Option<PaxosState> {
        let chain = self.chains.entry(key).or_default();
        let broken = match sight {
            Sight::Proposed(proposal, growth) => chain.proposed(proposal, growth),
            Sight::Voted(ballot) => return self.voted(node, key, is_majority, ballot),
            Sight::Promised(ballot) => {
                chain.say(node, ballot);
                None
            }
            Sight::Moved { before, after } if before.is_before(after) && after.accepted <= after.promised => None,
            Sight::Moved { before, after } => {
                Some(wrong(WENT_BACK, format!("{node} went from {before:?} to {after:?}")))
            }
            Sight::Shown(versions) => chain.shown(node, &versions),
            Sight::Found(record) => return self.found(node, key, is_majority, &record),
            Sight::BallotTwice => Some(wrong(BALLOT_TWICE, format!("{node} was sent two states at one ballot"))),
            Sight::AnsweredEarly => Some(wrong(
                ANSWERED_EARLY,
                format!("{node} answered from promises that may be older than the operation"),
            )),
        };
        self.blame(key, broken);
        None
    }

    /// A node has dropped its record of a key that lives elsewhere.
    pub(crate) fn forget_key(&mut self, node: NodeId, key: Key) {
        self.chains.entry(key).or_default().said.remove(&node);
    }

    /// Forgets the ballot that a node reported for a key before the ring epoch `since`, because nobody relies on it any
    /// more.
    pub(crate) fn forget_before(&mut self, node: NodeId, key: Key, since: RingEpoch) {
        let said = &mut self.chains.entry(key).or_default().said;
        if said.get(&node).is_some_and(|ballot| ballot.epoch < since) {
            said.remove(&node);
        }
    }

    /// Forgets what a node has promised and accepted, because the node has lost its disk.
    pub(crate) fn forget(&mut self, node: NodeId) {
        for chain in self.chains.values_mut() {
            chain.said.remove(&node);
        }
    }

    fn blame(&mut self, key: Key, wrong: Option<Wrong>) {
        let is_local = |wrong: &Wrong| [BALLOT_TWICE, WENT_BACK, FORGOTTEN, ANSWERED_EARLY].contains(&wrong.kind);
        let wrong = wrong.filter(|wrong| is_local(wrong) || !self.damaged.contains(&key));
        if let Some(Wrong { kind, words }) = wrong.filter(|_| self.violations.len() < VIOLATIONS_MAX) {
            self.violations.push(Violation::new(kind, format_args!("key {key}: {words}")));
        }
    }

    fn voted(&mut self, node: NodeId, key: Key, is_majority: &IsMajority<'_>, ballot: Ballot) -> Option<PaxosState> {
        let chain = self.chains.entry(key).or_default();
        chain.say(node, ballot);
        let proposal = chain.proposals.get_mut(&ballot)?;
        proposal.votes.insert(node);
        if proposal.is_chosen || !is_majority(ballot, &proposal.votes) {
            return None;
        }
        proposal.is_chosen = true;
        let state = proposal.state.clone();
        let broken = chain.chosen(ballot, &state);
        self.blame(key, broken);
        Some(state)
    }

    /// Checks the Paxos record that a starting process finds on its disk. Nothing that the node promised or accepted
    /// before may be missing.
    fn found(
        &mut self,
        node: NodeId,
        key: Key,
        is_majority: &IsMajority<'_>,
        record: &PaxosRecord,
    ) -> Option<PaxosState> {
        let chain = self.chains.entry(key).or_default();
        let said = chain.said.get(&node).copied().unwrap_or_default();
        let forgot = said > record.promised;
        let words = || format!("{node} had promised or accepted {said}, and starts with {}", record.promised);
        let broken = forgot.then(|| wrong(FORGOTTEN, words()));
        self.blame(key, broken);
        let accepted = record.accepted.as_ref()?;
        self.voted(node, key, is_majority, accepted.ballot)
    }

    /// Returns the result of an operation, if a chosen state contains the operation or was built on a state that does.
    pub(crate) fn contained(&self, key: Key, op: &OpId) -> Option<&Applied> {
        self.chains.get(&key)?.contained.get(op)
    }

    /// Returns the state at the end of the round that applied the operation `op`.
    pub(crate) fn state_with(&self, key: Key, op: &OpId) -> Option<&PaxosState> {
        let chain = self.chains.get(&key)?;
        Some(&chain.proposals[chain.added_at.get(op)?].state)
    }

    /// Returns the key's version before the round that applied the operation `op`.
    pub(crate) fn version_before(&self, key: Key, op: &OpId) -> Option<Token> {
        let Chain { proposals, added_at, .. } = self.chains.get(&key)?;
        Some(proposals.get(&proposals[added_at.get(op)?].growth.base)?.state.token())
    }

    /// Returns the chosen states and the states that they were built on, each with the first dot of its round.
    pub(crate) fn rounds(&self, key: Key) -> Vec<(Dot, &PaxosState)> {
        let Some(Chain { proposals, .. }) = self.chains.get(&key) else { return Vec::new() };
        let (mut bases, mut rounds) = (BTreeSet::new(), Vec::new());
        for (ballot, Proposal { state, growth, is_chosen, .. }) in proposals.iter().rev() {
            if *is_chosen || bases.contains(ballot) {
                bases.insert(growth.base);
                let base = proposals.get(&growth.base).map(|it| &it.state).filter(|it| !it.is_initial());
                // The round may have begun or ended the register.
                let base = base.filter(|base| state.is_initial() || base.inc == state.inc);
                let (inc, seq) = base.map_or((*ballot, 0), |base| (base.inc, base.seq));
                let dot = Dot { actor: Actor::Chain(inc), n: seq + 1 };
                rounds.extend(state.siblings.context().covers(dot).then_some((dot, state)));
            }
        }
        rounds
    }

    /// Returns the number of states that were chosen.
    pub(crate) fn chosen_count(&self) -> u64 {
        self.chains.values().flat_map(|chain| chain.proposals.values()).filter(|proposal| proposal.is_chosen).count()
            as u64
    }
}

/// Kinds of violation that are told here.
pub(crate) const KINDS: [&str; 8] = [
    BALLOT_TWICE,
    WENT_BACK,
    FORGOTTEN,
    ANSWERED_EARLY,
    "chosen-states-diverge",
    CONTAINED_TWICE,
    "unchosen-version-shown",
    "version-with-two-bodies",
];

const BALLOT_TWICE: &str = "ballot-used-twice";
const WENT_BACK: &str = "acceptor-went-back";
const FORGOTTEN: &str = "promise-forgotten";
const ANSWERED_EARLY: &str = "answered-early";
const CONTAINED_TWICE: &str = "operation-contained-twice";

/// An invariant that does not hold.
struct Wrong {
    kind: &'static str,
    words: String,
}

fn wrong(kind: &'static str, words: String) -> Wrong {
    assert!(KINDS.contains(&kind), "kinds are listed");
    Wrong { kind, words }
}

impl Chain {
    fn say(&mut self, node: NodeId, ballot: Ballot) {
        let said = self.said.entry(node).or_default();
        *said = ballot.max(*said);
    }

    fn proposed(&mut self, Accepted { ballot, state }: Accepted, growth: Option<Growth>) -> Option<Wrong> {
        match self.proposals.get(&ballot) {
            Some(known) if known.state == state => None,
            Some(_) => Some(wrong(BALLOT_TWICE, format!("two states were proposed at ballot {ballot}"))),
            None => {
                let growth = growth.unwrap_or_default();
                self.proposals.insert(ballot, Proposal { state, growth, votes: BTreeSet::new(), is_chosen: false });
                None
            }
        }
    }

    /// Gathers the operations of a chosen state and of all the states that it was derived from.
    fn gather(&mut self, chosen: Ballot) -> Option<Wrong> {
        let mut broken = None;
        let mut at = chosen;
        while at > self.gathered {
            let Some(proposal) = self.proposals.get(&at) else { break };
            for (op, applied) in &proposal.growth.added {
                self.added_at.entry(*op).and_modify(|first| *first = at.min(*first)).or_insert(at);
                let known = self.contained.entry(*op).or_insert_with(|| applied.clone());
                if known.token != applied.token {
                    let words = || format!("{op} made version {} and version {}", known.token, applied.token);
                    broken = broken.or_else(|| Some(wrong(CONTAINED_TWICE, words())));
                }
            }
            at = proposal.growth.base;
        }
        self.gathered = self.gathered.max(chosen);
        broken
    }

    fn chosen(&mut self, ballot: Ballot, state: &PaxosState) -> Option<Wrong> {
        let is_chosen = |(_, proposal): &(&Ballot, &Proposal)| proposal.is_chosen;
        let before = self.proposals.range(..ballot).rfind(is_chosen);
        let after = self.proposals.range(ballot..).filter(|(other, _)| **other > ballot).find(is_chosen);
        let mut broken = before.and_then(|(other, earlier)| diverge(*other, &earlier.state, ballot, state));
        broken = broken.or_else(|| after.and_then(|(other, later)| diverge(ballot, state, *other, &later.state)));
        broken = broken.or(self.gather(ballot));
        for (dot, version) in state.siblings.live().filter(|(dot, _)| matches!(dot.actor, Actor::Chain(_))) {
            let known = self.versions.entry(dot).or_insert_with(|| version.clone());
            if known != version {
                let words = || format!("{dot} stands for two versions in chosen states");
                broken = broken.or_else(|| Some(wrong("version-with-two-bodies", words())));
            }
        }
        broken
    }

    fn shown(&self, node: NodeId, versions: &[(Dot, Version)]) -> Option<Wrong> {
        let unchosen = versions.iter().find(|(dot, version)| self.versions.get(dot) != Some(version));
        let words = |dot| format!("{node} shows {dot}, which no chosen state has, to eventual reads");
        unchosen.map(|(dot, _)| wrong("unchosen-version-shown", words(dot)))
    }
}

/// Whether two chosen states are not one chain. One that has ended needs not be remembered, and the end has no version.
fn diverge(lower: Ballot, earlier: &PaxosState, higher: Ballot, later: &PaxosState) -> Option<Wrong> {
    let grows = earlier.is_initial()
        || ((later.is_initial() || earlier.token() <= later.token())
            && later.siblings.context().includes(earlier.siblings.context()));
    (!grows).then(|| {
        wrong("chosen-states-diverge", format!("what was chosen at {higher} has not seen what was chosen at {lower}"))
    })
}

#[cfg(test)]
mod tests {
    use quorate_protocol::pages::Pager;
    use quorate_protocol::paxos::dedup::{Lookup, Recorded};
    use quorate_protocol::paxos::state::{Authorship, Change, Effect, Function};
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{BootId, ClientId};
    use quorate_ring::RingEpoch;

    use super::*;

    const KEY: Key = Key(0);

    fn ballot(counter: u64) -> Ballot {
        Ballot { epoch: RingEpoch(1), counter, node: NodeId(1), boot: BootId(1) }
    }

    /// An operation of one client, which has one lane.
    fn op(seq: u64) -> OpId {
        OpId { client: ClientId(1), lane: 0, seq, issued_ms: seq }
    }

    /// A round that increments `base` once for each operation.
    fn round(counter: u64, base: (u64, &PaxosState), ops: &[OpId]) -> (Accepted, Growth) {
        let mut growth = Growth { base: if base.0 == 0 { Ballot::ZERO } else { ballot(base.0) }, added: Vec::new() };
        let mut state = base.1.clone();
        for op in ops {
            let author = Authorship { ballot: ballot(counter), hlc: Hlc(1), op: Some(*op) };
            let (next, effect) =
                state.begun(author.ballot).apply(&Change::Modify(Function::Increment(1)), author, &Pager::none());
            let Effect::Applied(result) = effect else { panic!("a number can be incremented: {effect:?}") };
            let (token, recorded) = (next.token(), Recorded::Applied { token: next.token(), result: result.clone() });
            growth.added.push((*op, Applied { token, result }));
            state = next.record(op, recorded, author).expect("room");
        }
        (Accepted { ballot: ballot(counter), state }, growth)
    }

    fn two(_: Ballot, votes: &BTreeSet<NodeId>) -> bool {
        votes.len() >= 2
    }

    fn propose(census: &mut Census, (proposal, growth): (Accepted, Growth), voters: &[u64]) {
        let at = proposal.ballot;
        census.note(NodeId(1), KEY, &two, Sight::Proposed(proposal, Some(growth)));
        for voter in voters {
            census.note(NodeId(*voter), KEY, &two, Sight::Voted(at));
        }
    }

    fn result(census: &Census, op: OpId) -> Option<&[u8]> {
        census.contained(KEY, &op).map(|applied| applied.result.as_deref().expect("a number"))
    }

    /// Both operations of a client are in one round: the state's table keeps only the last of a request slot, yet the
    /// first was applied too. The round was lost at first, and became part of the Paxos register because the next round
    /// was built on it.
    #[test]
    fn operations_that_no_table_names_any_more_are_found_in_the_rounds_of_the_chain() {
        let mut census = Census::default();
        let (nothing, others) = (PaxosState::default(), OpId { client: ClientId(2), ..op(1) });
        propose(&mut census, round(1, (0, &nothing), &[op(2), op(1)]), &[3]);
        let adopted = round(2, (0, &nothing), &[op(1), op(2)]);
        let state = adopted.0.state.clone();
        assert!(
            matches!(state.once.look(&op(1)), Lookup::Superseded),
            "its table says only that the client has gone on"
        );
        propose(&mut census, adopted, &[1]);
        assert_eq!(census.contained(KEY, &op(1)), None, "nothing is chosen");
        propose(&mut census, round(3, (2, &state), &[others]), &[1, 2]);
        assert_eq!(result(&census, op(1)), Some(&b"1"[..]));
        assert_eq!(result(&census, op(2)), Some(&b"2"[..]));
        assert_eq!(result(&census, others), Some(&b"3"[..]));
        assert_eq!(census.violations, []);
    }

    #[test]
    fn an_operation_that_makes_two_versions_is_found() {
        let mut census = Census::default();
        let first = round(1, (0, &PaxosState::default()), &[op(1), op(2)]);
        let state = first.0.state.clone();
        propose(&mut census, first, &[1, 2]);
        propose(&mut census, round(2, (1, &state), &[op(1)]), &[1, 2]);
        assert_eq!(census.violations.iter().map(|violation| violation.kind).collect::<Vec<_>>(), [CONTAINED_TWICE]);
    }
}

//! What is explored: who does what, and what may go wrong.

use quorate_protocol::ids::{BucketId, ClientId, OpId};
use quorate_protocol::paxos::state::{Change, Expect, Function};
use quorate_protocol::replica::ReplicaRequest;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::transaction::votes::{KeyName, Part, Transaction, Update};
use quorate_protocol::version::siblings::Body;
use quorate_protocol::{Defect, Options, ProtocolVersion};

use crate::claims::ClaimBug;
use crate::history::Do;
use crate::ledger::Rule;

/// What a node may do at any moment, once in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    /// The node stops and starts again: its record is as it was on disk, what it had promised in memory is its floor,
    /// its proposer is gone, and its ballots carry a new boot.
    Restart,
    /// So, and it says that it has seen the key deleted before all others have accepted its new process: an eventual
    /// write that it had sent may still be taken after that.
    RestartUnknown,
    /// All other nodes restart at once.
    OthersRestart,
    /// The node restarts, but has no floor.
    RestartWithoutFloor,
    /// So, and it proposes under its old boot.
    RestartUnderOldBoot,
    /// The node's replica forgets the promises since it last accepted.
    PromiseLost,
    /// The node's replica forgets everything, and takes part as before.
    RecordLost,
}

/// One configuration. Client `i` sends to node `i`, unless it [joins](Scenario::joins) the first one.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// One list of operations for each client, done one after the other.
    pub(crate) clients: &'static [&'static [Do]],
    /// The key's home replicas.
    pub(crate) homes: &'static [usize],
    /// The replicas that the key moves to. Empty if the key stays where it is.
    pub(crate) moves_to: &'static [usize],
    /// A drained replica that whoever makes the layouts takes to be down. It may answer all the same.
    pub(crate) absent: Option<usize>,
    /// The last client begins when all others are done, or can do nothing more.
    pub(crate) last_waits: bool,
    pub(crate) write_mode: WriteMode,
    /// The cluster version. At 18 a read at `quorum` resolves no undecided state, and may miss a linearizable write.
    pub(crate) version: ProtocolVersion,
    /// Most rounds of one operation at one proposer.
    pub(crate) rounds_max: u8,
    /// A read may be told to begin again after a rejected repair.
    pub(crate) reads_try_again: bool,
    /// Replicas may be told what was chosen.
    pub(crate) learns: bool,
    /// A client may send a change again, through the third node, while it has no answer.
    pub(crate) retries: bool,
    /// A proposer may run out of time.
    pub(crate) deadlines: bool,
    /// The last client sends its changes to the first node too, and has more time than the others.
    pub(crate) joins: bool,
    /// Replicas may remove their records of the key once it is deleted.
    pub(crate) purges: bool,
    /// Proposers make offers where the replicas allow that.
    pub(crate) offers: bool,
    pub(crate) crash: Option<Crash>,
    pub(crate) defect: Option<Defect>,
    pub(crate) claim_bug: Option<ClaimBug>,
    /// The one rule to be judged by; all if none.
    pub(crate) rule: Option<Rule>,
    /// What happens first. The exploration begins after it.
    pub(crate) prelude: &'static [Cue],
}

/// A step of a prelude.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cue {
    /// The operation begins.
    Begin(usize),
    /// The operation's client sends the operation again.
    SendAgain(usize),
    /// The `Prepare` of this node's proposer arrives at that node, and is answered.
    Prepare(usize, usize),
    /// The `Accept` of this node's proposer arrives at that node, and is answered.
    Accept(usize, usize),
    /// The `Offer` of this node's proposer arrives at that node, and is answered.
    Offer(usize, usize),
    /// The news that the first node's proposer has had a state chosen arrives at the second node.
    Learn(usize, usize),
    /// The operation begins. All nodes take part in its round, and learn what was chosen, unless that is a vote.
    Done(usize),
    /// What an operation has sent without a proposer arrives at that node, and is answered.
    Ask(usize, usize),
    /// This node's proposer runs out of time.
    GiveUp(usize),
    /// The scenario's crash happens at this node.
    Crash(usize),
    /// This node removes its record.
    Remove(usize),
    /// The next step of the key's move is agreed on.
    Move,
    /// This node hears of the next layout.
    Hear(usize),
    /// This node takes what that one holds.
    Take(usize, usize),
}

impl Scenario {
    pub(crate) fn new(clients: &'static [&'static [Do]]) -> Self {
        Self {
            clients,
            homes: &[0, 1, 2],
            moves_to: &[],
            absent: None,
            last_waits: false,
            write_mode: WriteMode::Mixed,
            version: ProtocolVersion::NEWEST,
            rounds_max: 1,
            reads_try_again: false,
            learns: false,
            retries: false,
            deadlines: false,
            joins: false,
            purges: false,
            offers: false,
            crash: None,
            defect: None,
            claim_bug: None,
            rule: None,
            prelude: &[],
        }
    }

    pub(crate) fn options(&self) -> Options {
        Options { defect: self.defect, ..Options::default() }
    }

    /// Whether the key holds the layout, so that its homes agree on those who follow them.
    pub(crate) fn is_register(&self) -> bool {
        self.operations().any(|(_, what)| what == Do::Agree)
    }

    /// How many nodes there are.
    pub(crate) fn nodes(&self) -> usize {
        let last_home = self.homes.iter().chain(self.moves_to).max();
        last_home.map_or(0, |last| last + 1).max(self.clients.len())
    }

    /// Whether a request can only have a replica promise something, and no promise is given where nobody hears of it.
    pub(crate) fn is_mere_promise(&self, request: &ReplicaRequest) -> bool {
        let is_prepare = matches!(request, ReplicaRequest::Paxos { request, .. } if request.prepared().is_some());
        is_prepare && !self.moves_to.is_empty()
    }

    /// The node that a client sends to.
    pub(crate) fn node_of(&self, client: usize) -> usize {
        if self.joins && client + 1 == self.clients.len() { 0 } else { client }
    }

    /// All operations, client by client, with their clients.
    pub(crate) fn operations(&self) -> impl Iterator<Item = (usize, Do)> + Clone {
        self.clients.iter().enumerate().flat_map(|(client, ops)| ops.iter().map(move |what| (client, *what)))
    }
}

/// All operations were issued before this.
pub(crate) const ENDED_BEFORE_MS: u64 = 100;

/// The name under which the client of the operation at `at` sends it.
pub(crate) fn op_id(client: usize, at: usize) -> OpId {
    let seq = at as u64 + 1;
    OpId { client: ClientId(client as u128 + 1), lane: 0, seq, issued_ms: seq }
}

/// A change, as the chain knows it.
pub(crate) fn change(what: Do) -> Change {
    let cas = |expect, new| Change::Cas { expect, body: body(new) };
    match what {
        Do::Put(value) => Change::Write(Body::Value(bytes(value))),
        Do::Delete => Change::Write(Body::Tombstone),
        Do::CasAbsent(value) => cas(Expect::Absent, value),
        Do::Cas(expected, value) => cas(Expect::Value(bytes(expected)), value),
        Do::CasUnchanged(value) => cas(Expect::Token(quorate_protocol::paxos::Token::default()), value),
        Do::Increment => Change::Modify(Function::Increment(1)),
        Do::End => Change::End { before_ms: ENDED_BEFORE_MS },
        Do::Vote(value) => {
            let keys =
                ["here", "elsewhere"].map(|key| KeyName { bucket: BucketId(0), key: key.into() }).into_iter().collect();
            let part = Part { expect: None, update: Some(Update::Write(body(value))) };
            Change::Vote(Transaction { id: op_id(0, 0), since_ms: 0, keys }.into(), part)
        }
        Do::Commit => Change::Outcome { is_committed: true },
        Do::Get | Do::GetByClaim | Do::EventualPut(_) | Do::EventualGet | Do::Agree => Change::Identity,
    }
}

/// A value as bytes.
pub(crate) fn bytes(value: u8) -> bytes::Bytes {
    bytes::Bytes::from(value.to_string())
}

/// A value as a version's body.
pub(crate) fn body(value: u8) -> Body {
    Body::Value(bytes(value))
}

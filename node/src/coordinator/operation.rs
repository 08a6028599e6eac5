//! What a coordinator asks of whoever runs it: the server, or the simulator.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::tombstones::Purged;
use quorate_anti_entropy::{Hint, HintLimits, HintLoad};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::machine::{Input, MintRefusal, Timer};
use quorate_protocol::notes::Mark;
use quorate_protocol::paxos::operation::{Done, Ticket};
use quorate_protocol::paxos::proposer::{PreparedBallot, Proposer, RecoveryJob};
use quorate_protocol::paxos::{Accepted, Ballots, Confirmed};
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::replica::{Mint, Minted, Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{BucketId, Context, Level, Options, SealedContext, Tick};
use quorate_ring::{NodeId, PreferenceList};

use crate::admission::memory::{Budget, Held};
use crate::coordinator::request::Good;
use crate::replica::Served;
use crate::replica::host::WriteSeq;

/// Where a key lives, and what its bucket allows.
#[derive(Clone, Debug)]
pub struct Location {
    /// Its home replicas.
    pub homes: PreferenceList,
    /// What this node is to its partition.
    pub partition: PartitionRecord,
    /// Most live versions.
    pub siblings_max: usize,
    /// Whether counts merge in its bucket.
    pub may_count: bool,
}

/// How long a coordinator waits for others, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// For a replica's answer to a read, before it asks a further one.
    pub hedge_after: u64,
    /// For a replica to store a write, before it keeps a hint.
    pub hint_after: u64,
    /// At least, for an answer about a key's chain, before the message is sent again.
    pub resend_after: u64,
}

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It reads below linearizable.
    Read,
    /// It writes below linearizable.
    Write,
    /// It reads at linearizable.
    Look,
    /// It is the proposer of its key, which takes one change after the other.
    Propose,
}

/// One operation, for whoever carries out what it asks.
#[derive(Debug)]
pub struct Task<K, W> {
    /// Its number: what comes back is told to [`Coordinator::hear`](crate::coordinator::Coordinator::hear) under it.
    pub number: u64,
    /// What it does.
    pub kind: Kind,
    /// The key.
    pub key: K,
    /// Where that lived when it began.
    pub place: Location,
    /// The level.
    pub level: Level,
    /// When it is over at the latest.
    pub deadline: Tick,
    /// When an eventual write must have begun.
    pub begin_by: Option<Tick>,
    /// Its memory.
    pub held: Held,
    /// Whatever its driver keeps with it.
    pub watch: W,
}

impl<K, W> Task<K, W> {
    /// Whether it is too late for the write to begin.
    pub fn is_late(&self, now: impl FnOnce() -> Tick) -> bool {
        self.begin_by.is_some_and(|begin_by| begin_by < now())
    }
}

/// What an operation hears once a write of this node is durable.
#[derive(Debug)]
pub enum AfterSync {
    /// The answer of this node's replica.
    Reply(ReplicaReply),
    /// That a hint for this node is kept.
    Hint(NodeId),
}

impl AfterSync {
    /// What the operation hears on the node `me`, now that the write is durable or is known not to be.
    #[must_use]
    pub fn input(self, me: NodeId, synced: Result<(), Refusal>) -> Input {
        match (self, synced) {
            (Self::Reply(reply), Ok(())) => Input::Reply { from: me, reply },
            (Self::Reply(_), Err(refusal)) => Input::Reply { from: me, reply: ReplicaReply::Refused(refusal) },
            (Self::Hint(target), Ok(())) => Input::HintKept(target),
            (Self::Hint(target), Err(_)) => Input::HintRefused(target),
        }
    }
}

/// A request to the replica of another node.
#[derive(Debug)]
pub struct Outgoing {
    /// The node.
    pub to: NodeId,
    /// What it is asked.
    pub request: ReplicaRequest,
    /// When serving it is of no use any more.
    pub deadline: Tick,
    /// Whether the operation is to hear the answer, or that there will be none.
    pub is_awaited: bool,
}

/// Carries out what a coordinator of keys `K` asks, for callers `C`.
///
/// None of its methods may call the coordinator: what comes of them later is told to it later.
pub trait Driver<K, C> {
    /// What it keeps with each operation.
    type Watch: Default;

    /// The current tick.
    fn now(&self) -> Tick;
    /// The time of day, in milliseconds since 1970.
    fn now_ms(&self) -> u64;
    /// The earliest that it can be.
    fn earliest_ms(&self) -> u64;
    /// This node.
    fn me(&self) -> NodeId;
    /// How to behave.
    fn options(&self) -> Options;
    /// How long to wait.
    fn patience(&self) -> Patience;
    /// Memory for requests.
    fn memory(&self) -> &Budget;
    /// How much is kept in hints for a node, and how much may be.
    fn hint_load(&self, target: NodeId) -> (HintLoad, HintLimits);
    /// The bucket and the name of a key.
    fn name(&self, key: &K) -> (BucketId, Bytes);
    /// Where a key lives.
    fn place(&self, key: &K) -> Location;
    /// Whether a node answers. This one always does.
    fn is_up(&self, node: NodeId) -> bool;
    /// See [`Layout::is_going`](quorate_protocol::membership::layout::Layout::is_going), of this node and the layout in force right now.
    fn is_going(&self) -> bool;
    /// Whether this node has all that another one was told while they had no contact, see [`contact`](crate::membership::failure_detector).
    fn is_made_up(&self, with: NodeId) -> bool;
    /// A key's homes in the order in which to ask them.
    fn preferred(&mut self, homes: &PreferenceList) -> Vec<NodeId>;
    /// Whether a read that could leave some replicas alone is to check them after its answer.
    fn repairs_behind(&mut self) -> bool;
    /// About what a message to the slowest home and its answer take, in microseconds.
    fn rtt_micros(&self, homes: &PreferenceList) -> u64;
    /// The next stamp of the node's clock.
    fn stamp(&mut self) -> Hlc;
    /// A context as clients are given it.
    fn seal(&self, key: &K, context: &Context) -> SealedContext;
    /// Deleted keys whose records are gone.
    fn purged(&self) -> impl Deref<Target = Purged>;
    /// What clients have confirmed to this node.
    fn confirmed(&self) -> impl Deref<Target = Confirmed>;
    /// What this node has accepted of a key whose home it is.
    fn accepted(&mut self, key: &K) -> Option<Arc<Accepted>>;
    /// The ballots of this process.
    fn ballots(&mut self) -> impl DerefMut<Target = Ballots>;

    /// Asks this node's own replica.
    fn serve(&mut self, task: &mut Task<K, Self::Watch>, request: &ReplicaRequest) -> Served;
    /// Gives a write its dot, see [`Records::mint`](crate::replica::records::Records::mint).
    ///
    /// # Errors
    /// It got no dot.
    fn mint(
        &mut self,
        task: &mut Task<K, Self::Watch>,
        mint: &Mint,
        role: Role,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal>;
    /// Writes a hint. Nothing if the disk does not take it.
    fn write_hint(&mut self, target: NodeId, hint: Hint) -> Option<WriteSeq>;
    /// Tells the operation what becomes of a write. If that is known already, it may be returned instead.
    fn after_sync(&mut self, task: &mut Task<K, Self::Watch>, seq: WriteSeq, then: AfterSync) -> Option<Input>;
    /// Sends a request to a node that is up.
    fn send(&mut self, task: &mut Task<K, Self::Watch>, outgoing: Outgoing);
    /// Wakes the operation at this tick.
    fn wake(&mut self, task: &mut Task<K, Self::Watch>, timer: Timer, at: Tick);
    /// Gives a write back to its caller: `home` is to coordinate it. The level needs so many replicas.
    fn forward(&mut self, caller: C, home: NodeId, needed: u8);
    /// Hands a chore of a key's proposer to [`Transactions::add`](crate::transaction::recovery::Transactions::add).
    fn add_chore(&mut self, key: &K, chore: RecoveryJob);
    /// Answers a caller.
    fn answer(&mut self, caller: C, answer: Result<Good, Failure>);

    /// A branch was taken.
    fn mark(&mut self, _: Mark) {}
    /// An operation is about to hear something.
    fn hears(&mut self, _: &mut Task<K, Self::Watch>, _: Option<&Proposer>, _: &Input) {}
    /// An operation is about to ask a replica.
    fn asks(&mut self, _: &mut Task<K, Self::Watch>, _: Option<&Proposer>, _: NodeId, _: &ReplicaRequest) {}
    /// A hint for a node was written, or found no room.
    fn hinted(&mut self, _: &Task<K, Self::Watch>, _: NodeId, _is_written: bool) {}
    /// A proposer begins to serve a key, from where the one before it has left off.
    fn begins(&mut self, _: &mut Task<K, Self::Watch>, _: &Proposer, _: Option<PreparedBallot>) {}
    /// A proposer was given an operation.
    fn takes(&mut self, _: &mut Task<K, Self::Watch>, _: &Proposer, _: Ticket) {}
    /// A proposer has answered an operation.
    fn decides(&mut self, _: &mut Task<K, Self::Watch>, _: Ticket, _: &Result<Done, Failure>) {}
    /// A proposer has done what there was to do for now.
    fn rests(&mut self, _: &mut Task<K, Self::Watch>, _: &Proposer) {}
    /// An operation is about to answer its caller.
    fn answers(&mut self, _: &mut Task<K, Self::Watch>) {}
    /// An operation has answered, and has no room for what is left to do.
    fn is_cut_short(&mut self) {}
    /// An operation has nothing left to do.
    fn ends(&mut self, _: Task<K, Self::Watch>) {}
}

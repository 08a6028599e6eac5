//! What a coordinator asks of whoever runs it: the server, or the simulator.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use quorate_protocol::chain::operation::{Done, NotDone, Ticket};
use quorate_protocol::chain::proposer::{PreparedBallot, Proposer};
use quorate_protocol::chain::{Accepted, Ballots, Confirmed};
use quorate_protocol::hlc::Hlc;
use quorate_protocol::machine::{Input, MintRefusal, Timer};
use quorate_protocol::notes::Mark;
use quorate_protocol::outcome::Failure;
use quorate_protocol::record::{PartitionRecord, Role};
use quorate_protocol::replica::{Mint, Minted, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Context, Level, Options, SealedContext, Siblings, Tick};
use quorate_ring::{NodeId, PreferenceList};

use crate::purged::Purged;
use crate::request::{Good, Request};

/// Where a key lives, and what its bucket allows.
#[derive(Clone, Debug)]
pub struct Place {
    /// Its home replicas.
    pub homes: PreferenceList,
    /// What this node is to its partition.
    pub partition: PartitionRecord,
    /// Most live versions.
    pub siblings_max: usize,
}

/// How long a coordinator waits for others, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// For a replica's answer to a read, before it asks a further one.
    pub hedge_after: u64,
    /// For a replica to store a write, before it keeps a hint.
    pub hint_after: u64,
    /// For an answer to a proposer, before the message is sent again.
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
    /// Its number: what comes back is told to [`Coordinator::hear`](crate::Coordinator::hear) under it.
    pub number: u64,
    /// What it does.
    pub kind: Kind,
    /// The key.
    pub key: K,
    /// Where that lived when it began.
    pub place: Place,
    /// The level.
    pub level: Level,
    /// When it is over at the latest.
    pub deadline: Tick,
    /// When an eventual write must have begun.
    pub begin_by: Option<Tick>,
    /// Whatever its driver keeps with it.
    pub watch: W,
}

/// Carries out what a coordinator of keys `K` asks, for callers `C`.
///
/// None of its methods may call the coordinator: what comes of them later is told to it later.
pub trait Driver<K, C> {
    /// What it keeps with each operation.
    type Watch: Default;

    /// The current tick.
    fn now(&self) -> Tick;
    /// The earliest that the time of day can be, in milliseconds since 1970.
    fn now_ms(&self) -> u64;
    /// This node.
    fn me(&self) -> NodeId;
    /// How to behave.
    fn options(&self) -> Options;
    /// How long to wait.
    fn patience(&self) -> Patience;
    /// Where a key lives.
    fn place(&self, key: &K) -> Place;
    /// Those of a key's homes that cannot be reached.
    fn down(&self, homes: &PreferenceList) -> BTreeSet<NodeId>;
    /// Whether this node has all that another one was told while they had no contact, see [`contact`](crate::contact).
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
    fn accepted(&mut self, key: &K) -> Option<Accepted>;
    /// The ballots of this process.
    fn ballots(&mut self) -> impl DerefMut<Target = Ballots>;

    /// Asks this node's own replica. Nothing if the answer has to wait for the disk.
    fn serve(&mut self, task: &mut Task<K, Self::Watch>, request: &ReplicaRequest) -> Option<ReplicaReply>;
    /// Gives a write its dot. As a home replica, *stored* from this node follows when the write is durable; true if it
    /// is at once.
    ///
    /// # Errors
    /// It got no dot.
    fn mint(&mut self, task: &mut Task<K, Self::Watch>, mint: &Mint, role: Role)
    -> Result<(Minted, bool), MintRefusal>;
    /// Asks another node's replica. False if it cannot be reached.
    fn send(&mut self, task: &mut Task<K, Self::Watch>, to: NodeId, request: ReplicaRequest) -> bool;
    /// Keeps a hint. What came of it, unless that has to wait for the disk.
    fn keep_hint(
        &mut self,
        task: &mut Task<K, Self::Watch>,
        target: NodeId,
        delta: Siblings,
        only_copy: bool,
    ) -> Option<Input>;
    /// Wakes the operation at this tick.
    fn wake(&mut self, task: &mut Task<K, Self::Watch>, timer: Timer, at: Tick);
    /// Has a home replica coordinate a write, and answers the caller with what that says. `number` is for this;
    /// `needed` are the replicas that the level needs.
    fn forward(&mut self, number: u64, caller: C, request: Request<K>, home: NodeId, needed: u8);
    /// Answers a caller.
    fn answer(&mut self, caller: C, answer: Result<Good, Failure>);

    /// A branch was taken.
    fn mark(&mut self, _: Mark) {}
    /// An operation is about to hear something.
    fn hears(&mut self, _: &mut Task<K, Self::Watch>, _: Option<&Proposer>, _: &mut Input) {}
    /// An operation is about to ask a replica.
    fn asks(&mut self, _: &mut Task<K, Self::Watch>, _: Option<&Proposer>, _: NodeId, _: &ReplicaRequest) {}
    /// A proposer begins to serve a key, from where the one before it has left off.
    fn begins(&mut self, _: &mut Task<K, Self::Watch>, _: &Proposer, _: Option<PreparedBallot>) {}
    /// A proposer was given an operation.
    fn takes(&mut self, _: &mut Task<K, Self::Watch>, _: &Proposer, _: Ticket) {}
    /// A proposer has answered an operation.
    fn decides(&mut self, _: &mut Task<K, Self::Watch>, _: Ticket, _: &Result<Done, NotDone>) {}
    /// A proposer has done what there was to do for now.
    fn rests(&mut self, _: &mut Task<K, Self::Watch>, _: &Proposer) {}
    /// An operation is about to answer its caller.
    fn answers(&mut self, _: &mut Task<K, Self::Watch>) {}
    /// An operation has answered and has more to do. False if it is to end now, as at its deadline.
    fn goes_on(&mut self, _: &mut Task<K, Self::Watch>) -> bool {
        true
    }
    /// An operation has nothing left to do.
    fn ends(&mut self, _: Task<K, Self::Watch>) {}
}

//! State machines of operations: inputs in, effects out.
//!
//! A machine is stepped with the current tick and one [`Input`]; it puts [`Effect`]s into an [`Outbox`], which the
//! driver drains and carries out. The machine never waits: whatever it waits for comes back as an input. Extra, late
//! and repeated inputs are harmless.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;

use quorate_ring::{NodeId, PreferenceList, RingEpoch};

use crate::ids::Tick;
use crate::notes::{Mark, Notes};
use crate::paxos::Ballot;
use crate::replica::record::Role;
use crate::replica::{Mint, Minted, Refusal, ReplicaReply, ReplicaRequest, TooManySiblings};
use crate::version::hlc::Hlc;
use crate::version::siblings::Siblings;

/// A key's new replicas, after a layout change during an operation.
#[derive(Clone, Debug)]
pub struct Moved {
    /// The replicas that count from now on.
    pub homes: PreferenceList,
    /// The replicas among `homes` that cannot be reached.
    pub down: BTreeSet<NodeId>,
    /// The ring epoch this node acts under now.
    pub epoch: RingEpoch,
    /// The ring epoch at which these nodes became the key's replicas.
    pub since: RingEpoch,
}

impl Moved {
    /// Whether a refusal answers a request from before the replicas changed. The machine ignores such a refusal.
    pub(crate) fn is_past(since: RingEpoch, epoch: RingEpoch, refusal: &Refusal) -> bool {
        matches!(refusal, Refusal::OtherEpoch { here } if (since..=epoch).contains(here))
    }
}

/// Identifies one of a machine's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Timer {
    /// The operation's deadline: answer now, with what there is.
    Deadline,
    /// A replica is slow: ask further ones.
    Hedge,
    /// A replica has not acknowledged for long: keep a hint for it.
    Hint,
    /// A message may have been lost: send it again.
    Resend,
    /// The backoff after a rejection is over: try again.
    Retry,
}

/// An event that a driver reports to a machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Starts the machine. This input is given once, before any other.
    Start,
    /// The answer to `Mint`: the write has its dot. The write's durability follows as a `Reply` from this node.
    Minted(Box<Minted>),
    /// The answer to `Mint`: the write got no dot and changed nothing.
    MintRefused(MintRefusal),
    /// A replica answered; from this node itself, the local store did.
    Reply {
        /// The replica.
        from: NodeId,
        /// The replica's answer.
        reply: ReplicaReply,
    },
    /// A request to this replica will not be answered: it is known to be unreachable.
    PeerDown(NodeId),
    /// A hint for this replica is durable here.
    HintKept(NodeId),
    /// No hint could be kept for this replica.
    HintRefused(NodeId),
    /// The answer to `DrawBallot`: a ballot was drawn.
    Drawn(Drawn),
    /// The answer to `DrawBallot`: the ballot that the machine has seen is too far ahead.
    BallotRefused,
    /// A timer that the machine had set went off.
    Timer(Timer),
}

/// The fresh ballots and the time that a proposer needs for one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Drawn {
    /// The earliest that the time of day can be, in milliseconds since 1970.
    pub now_ms: u64,
    /// A ballot above what the machine had seen.
    pub ballot: Ballot,
    /// A ballot higher than `ballot`.
    pub next: Ballot,
    /// The node's clock.
    pub hlc: Hlc,
}

/// Why the coordinator's own replica gave a write no dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MintRefusal {
    /// The key has too many live versions.
    TooManySiblings(Box<TooManySiblings>),
    /// The write's context would have more than [`CONTEXT_LEN_MAX`](crate::limits::CONTEXT_LEN_MAX) entries.
    ContextTooLong,
    /// The key's versions together would have more bytes than [`Options`](crate::Options) allow.
    TooLarge {
        /// The size that the key's versions would have together, in bytes.
        bytes: usize,
    },
    /// The command does not apply to the key's value.
    Inapplicable(crate::paxos::state::Inapplicable),
    /// The write must replace counts that may not have arrived at this node.
    Behind,
    /// The write is a retried delete that cannot tell whether the values came after its first attempt.
    NotDeleted,
    /// A retried put cannot tell whether it was applied, and the key was deleted after the put had been issued.
    MayBeDeleted {
        /// When the key was deleted, in milliseconds since 1970.
        deleted_ms: u64,
    },
    /// The local store cannot take the write.
    Store(Refusal),
}

/// An action that a machine asks of its driver; `A` is the machine's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect<A> {
    /// Send a request to a replica, this node included; answer with `Reply` or `PeerDown`.
    Send {
        /// The replica.
        to: NodeId,
        /// The request to send.
        request: ReplicaRequest,
    },
    /// Give the write a dot. A home replica stores the write in its record; a fallback keeps no record.
    Mint {
        /// The write.
        mint: Box<Mint>,
        /// This node's role for the key.
        role: Role,
    },
    /// Keep a durable hint here for a replica that may lack `delta`; answer with `HintKept` or `HintRefused`.
    KeepHint {
        /// The replica.
        target: NodeId,
        /// The versions that the replica may lack.
        delta: Siblings,
        /// Whether the hint may be the only copy: the hint may count for the write, and no home replica has
        /// acknowledged the write.
        only_copy: bool,
    },
    /// Draw ballots for a round, above `seen`; answer with `Drawn` or `BallotRefused`.
    DrawBallot {
        /// The highest ballot that the machine has seen.
        seen: Ballot,
    },
    /// Give a `Timer` input at a tick. Timers do not replace each other; one that is no longer wanted is ignored.
    SetTimer {
        /// The timer to set.
        timer: Timer,
        /// When the timer fires.
        at: Tick,
    },
    /// An operation's answer, given exactly once for each operation. The machine may have work left.
    Finish(A),
}

impl<A> fmt::Display for Effect<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send { to, request } => write!(f, "-> {to} {request}"),
            Self::Mint { role, .. } => write!(f, "mint as {role:?}"),
            Self::KeepHint { target, .. } => write!(f, "keep hint for {target}"),
            Self::DrawBallot { seen } => write!(f, "draw a ballot above {seen}"),
            Self::SetTimer { timer, at } => write!(f, "timer {timer:?} at {}us", at.0),
            Self::Finish(_) => f.write_str("finish"),
        }
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("start"),
            Self::Minted(minted) => write!(f, "minted {}", minted.dot),
            Self::MintRefused(_) => f.write_str("mint refused"),
            Self::Reply { from, reply } => write!(f, "<- {from} {reply}"),
            Self::PeerDown(node) => write!(f, "{node} down"),
            Self::HintKept(node) => write!(f, "hint for {node} kept"),
            Self::HintRefused(node) => write!(f, "hint for {node} refused"),
            Self::Drawn(drawn) => write!(f, "ballot {}", drawn.ballot),
            Self::BallotRefused => f.write_str("ballot refused"),
            Self::Timer(timer) => write!(f, "timer {timer:?}"),
        }
    }
}

/// The capacity that an empty outbox keeps.
const EFFECTS_KEPT: usize = 128;

/// The queue in which a machine puts its effects and marks. The driver drains the queue after every step.
#[derive(Clone, Debug)]
pub struct Outbox<A> {
    effects: VecDeque<Effect<A>>,
    notes: Notes,
}

impl<A> Default for Outbox<A> {
    fn default() -> Self {
        Self { effects: VecDeque::new(), notes: Notes::default() }
    }
}

impl<A> Outbox<A> {
    /// Adds an effect.
    pub fn push(&mut self, effect: Effect<A>) {
        self.effects.push_back(effect);
    }

    /// Records that a branch was taken.
    pub fn sometimes(&mut self, mark: Mark) {
        self.notes.sometimes(mark);
    }

    /// Takes the effects in the order they were put in.
    pub fn drain(&mut self) -> Vec<Effect<A>> {
        std::mem::take(&mut self.effects).into()
    }

    /// Takes the first effect. The outbox keeps some capacity for the next step.
    pub fn pop(&mut self) -> Option<Effect<A>> {
        if self.effects.is_empty() {
            self.effects.shrink_to(EFFECTS_KEPT);
            // Clearing puts the next effects at the front of the buffer, which the processor has in its cache.
            self.effects.clear();
        }
        self.effects.pop_front()
    }

    /// Drops the effects.
    pub fn clear(&mut self) {
        self.effects.clear();
    }

    /// Whether a branch was recorded.
    #[must_use]
    pub fn has_marks(&self) -> bool {
        self.notes != Notes::default()
    }

    /// Takes the marks.
    pub fn marks(&mut self) -> Vec<Mark> {
        self.notes.take()
    }
}

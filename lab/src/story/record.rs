//! The record of a story's run: its operations, its faults and the values that each replica held, all on one clock.
//!
//! The record has no verdicts. An [`Operation`] has the answer that its client got. The checker finds out whether a
//! read was stale, from the record as a history.

use std::time::Duration;

use quorate_client::{Level, NodeId, ReplicaStatus};

pub use crate::answer::{Answer, Ending};

/// One schedule, played once at one level.
#[derive(Clone, Debug)]
pub struct Run {
    /// The level that the schedule was played at.
    pub level: Level,
    /// The clients, in the order in which they are drawn. An operation names its client by the position here.
    pub clients: Vec<String>,
    /// What they did, by call. Those that ended before [`Run::begin`] prepared the scene.
    pub operations: Vec<Operation>,
    /// When clients did nothing, and why.
    pub pauses: Vec<Pause>,
    /// What was broken meanwhile.
    pub faults: Vec<Fault>,
    /// What each replica held, as far as somebody looked.
    pub copies: Vec<Copies>,
    /// When the scene was set, on the clock of all moments here.
    pub begin: Duration,
    /// When it was over.
    pub end: Duration,
    /// What the story says of the run.
    pub claims: Vec<Claim>,
    /// The stamps of writes, if the story is about them.
    pub stamps: Vec<Stamps>,
}

/// Three ways to order one write among others.
#[derive(Clone, Debug)]
pub struct Stamps {
    /// What was written.
    pub value: String,
    /// Its coordinator's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Its Lamport timestamp: a counter, and the coordinator to break ties.
    pub lamport: (u64, NodeId),
    /// The version vector that the store gave it, as text.
    pub vector: String,
}

/// What one client asked, and what it was told.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Position of the client in [`Run::clients`].
    pub client: usize,
    /// As histories name it: `bucket/key`, or the key alone in the default bucket.
    pub key: String,
    /// The level that was asked for.
    pub level: Level,
    /// The only node that was asked, if one was named.
    pub via: Option<NodeId>,
    /// What it was to do.
    pub act: Act,
    /// When it was called.
    pub call: Duration,
    /// When it returned, also if its outcome is unknown.
    pub end: Duration,
    /// What its client was told.
    pub answer: Answer,
    /// What its client was told if it failed.
    pub error: Option<String>,
}

/// What an operation was to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Act {
    /// Read a key.
    Read,
    /// Put a value. `shown`: what the read had shown whose context went along; a blind write has none.
    Write { value: String, shown: Option<Vec<String>> },
    /// Put a value if the key held another; `expect`: none is absence.
    Cas { expect: Option<String>, value: String },
    /// Add to a number.
    Increment { by: i64 },
    /// Ask what became of an operation. No history has it.
    Ask,
    /// Wait for a lock and take it. No history has it.
    Lock,
    /// Something that no history of single keys can say, in words.
    Other(&'static str),
}

/// A time in which a client did nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// Position of the client.
    pub client: usize,
    /// From then on.
    pub begin: Duration,
    /// Until then.
    pub end: Duration,
    /// Why, in a word or two.
    pub why: String,
}

/// A fault while it lasted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// `kill`, `partition`, `cut`, `one-way`, `slow`, `skew`, `distance`.
    pub kind: &'static str,
    /// Whom it hits, for people: `n1>n2`, `n1 +700ms`.
    pub target: String,
    /// When it was made.
    pub begin: Duration,
    /// When it was mended; `None` if the run ended before.
    pub end: Option<Duration>,
}

/// What one replica held over time, by reads at `one` that asked it alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copies {
    /// The replica.
    pub node: NodeId,
    /// Since when it was seen to hold which values; ascending, neighbours differ.
    pub seen: Vec<(Duration, Vec<String>)>,
}

impl Copies {
    /// What it was last seen to hold.
    pub fn last(&self) -> Option<&[String]> {
        self.seen.last().map(|(_, values)| values.as_slice())
    }
}

/// What a story says of a run. Whether it is so is for a checker to find out; only of single operations the record
/// itself tells.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Claim {
    /// All operations together are linearizable, or are not.
    Linearizable(bool),
    /// Some read misses an acknowledged write, or none does.
    Stale(bool),
    /// Some acknowledged update was replaced by a client that had not seen it, or none was.
    LostUpdate(bool),
    /// Some read shows siblings, or none does.
    Siblings(bool),
    /// The operation at this position ends so.
    Ends { at: usize, ending: Ending },
    /// The operation at this position is answered with these values, sorted.
    Shows { at: usize, values: Vec<String> },
    /// The operation at this position is answered, after this time or later.
    Waits { at: usize, least: Duration },
    /// The operation at this position needs no replica but its coordinator.
    Local { at: usize },
}

impl Run {
    /// Whether the record itself bears a claim out; `None` if only a checker can tell.
    pub fn tells(&self, claim: &Claim) -> Option<bool> {
        match claim {
            Claim::Ends { at, ending } => {
                Some(self.operations.get(*at).is_some_and(|operation| operation.answer.ending == *ending))
            }
            Claim::Shows { at, values } => Some(self.operations.get(*at).is_some_and(|operation| {
                let mut shown = operation.answer.texts();
                shown.sort_unstable();
                operation.answer.ending == Ending::Ok && shown == *values
            })),
            Claim::Waits { at, least } => Some(self.operations.get(*at).is_some_and(|operation| {
                operation.answer.ending == Ending::Ok && operation.end - operation.call >= *least
            })),
            Claim::Local { at } => Some(self.operations.get(*at).is_some_and(|Operation { answer, .. }| {
                answer.needed == Some(1)
                    && answer.replicas.iter().any(|report| {
                        Some(report.node) == answer.coordinator && report.status == ReplicaStatus::Answered
                    })
            })),
            Claim::Linearizable(_) | Claim::Stale(_) | Claim::LostUpdate(_) | Claim::Siblings(_) => None,
        }
    }
}

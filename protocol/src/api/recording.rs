//! Recordings: what the nodes of a test cluster note of each request, so that `quorate compare --run` can judge a
//! program that it does not know.
//!
//! A recording has keys and contexts, and no values. A read is stale if its context lacks that of a write that was
//! acknowledged before the read began. So values need not be unique, and collections need no rule of their own.
//!
//! The file of a node is a sequence of [`Line`]s in postcard. Only the binary that wrote it reads it.

use bytes::Bytes;
use quorate_ring::PartitionId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::collection::{Command, Kind, Only};
use crate::paxos::state::{Change, Function, Token};
use crate::transaction::votes::{Part, Update};
use crate::{Body, BucketId, Context, Level, Siblings};

/// The extension that a node gives its file if it could not record everything.
pub const INCOMPLETE: &str = "incomplete";

/// One event at one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The machine's clock, in microseconds since 1970. For a request, this is the time of its answer.
    pub at_micros: u64,
    /// The name of the key's bucket.
    pub bucket: String,
    /// The key's keyspace. A bucket that is cleared gets a new one.
    pub keyspace: BucketId,
    /// The key, or the prefix of a scan.
    pub key: Bytes,
    /// What happened.
    pub event: Recorded,
}

/// What a node records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recorded {
    /// A Redis connection, named by its port, has sent a command that only reads the key.
    ReadCommand(u16),
    /// A Redis connection has sent a command that may write the key. The node's own requests do not tell a `SET` from a
    /// command that the gateway has made atomic.
    WriteCommand(u16, Option<Overwrite>),
    /// A read has found this state, and this number of values.
    Read(Timing, State, usize),
    /// A write was acknowledged.
    Write(Timing, PartitionId, Made, Option<Overwrite>),
    /// A page of a scan was answered.
    Scan(Timing, Page),
    /// A request has failed.
    Failure,
    /// Paxos has chosen this state.
    Chosen(Token, State),
    /// The key's tombstone was purged, so later reads have an empty context.
    Purge,
}

/// The level and the duration of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The request's level.
    pub level: Level,
    /// The time from the request's arrival to its answer.
    pub micros: u64,
    /// `micros` without the detours of a worst-case cluster, which asks other replicas than the nearest.
    pub latency_micros: u64,
}

/// A key's state, without its values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The writes that the state contains.
    pub context: Context,
    /// Whether the key has a value, if that is known.
    pub has_value: Option<bool>,
    /// When that value expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Made {
    /// A state that every fresh read contains.
    State(State),
    /// The key's token after a transaction, whose answer has no contexts. A [`Recorded::Chosen`] has the state.
    Token(Token),
}

/// What a write replaces without any condition. After a read, such a write can lose another client's update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overwrite {
    /// The key's value.
    Value,
    /// These fields of a hash, or the scores of these members, by the hashes of their names.
    Entries(Vec<u64>),
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The page covers the keys from this one on.
    pub from: Vec<u8>,
    /// The page covers only keys below this one.
    pub until: Option<Vec<u8>>,
    /// The page covers only these partitions.
    pub partitions: Vec<PartitionId>,
    /// The keys that were listed. A context is empty if only keys were wanted.
    pub keys: Vec<(Bytes, Context)>,
}

impl Line {
    /// The line's bytes in a file.
    #[must_use]
    pub fn encoded(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a line has plain values")
    }

    /// The complete lines of a file.
    pub fn all_of(mut file: &[u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (line, rest) = postcard::take_from_bytes(file).ok()?;
            file = rest;
            Some(line)
        })
    }
}

impl State {
    /// The state of a key that holds these versions.
    #[must_use]
    pub fn of(siblings: &Siblings) -> Self {
        Self {
            context: siblings.context().clone(),
            has_value: Some(siblings.has_value()),
            expires_ms: siblings.expires_ms(),
        }
    }

    /// Whether the key has a value at a time, in microseconds since 1970, if that is known.
    #[must_use]
    pub fn has_value_at(&self, micros: u64) -> Option<bool> {
        if self.expires_ms.is_some_and(|ms| ms <= micros / 1_000) { Some(false) } else { self.has_value }
    }
}

impl Overwrite {
    /// What a put without a context or a condition overwrites. A delete is not computed from a read.
    #[must_use]
    pub fn of_body(body: &Body) -> Option<Self> {
        body.value().map(|_| Self::Value)
    }

    /// What commands on a collection overwrite.
    #[must_use]
    pub fn of_commands(commands: &[Command]) -> Option<Self> {
        let mut names = Vec::new();
        for command in commands {
            if let Command::Put { kind: Kind::Hash | Kind::SortedSet, words, only, .. } = command
                && matches!(only, Only { if_present: None | Some(true), toward: None })
            {
                names.extend(words.iter().step_by(2).map(|name| xxh3_64(name)));
            }
        }
        (!names.is_empty()).then_some(Self::Entries(names))
    }

    /// What a linearizable change overwrites.
    #[must_use]
    pub fn of_change(change: &Change) -> Option<Self> {
        match change {
            Change::Write(body) => Self::of_body(body),
            Change::Modify(Function::Edit(commands)) => Self::of_commands(commands),
            _ => None,
        }
    }

    /// What a transaction overwrites at one key.
    #[must_use]
    pub fn of_part(part: &Part) -> Option<Self> {
        match part.update.as_ref().filter(|_| part.expect.is_none())? {
            Update::Write(body) | Update::Blind(body) => Self::of_body(body),
            Update::Modify(_) => Self::of_commands(part.commands()),
            Update::Fenced { .. } => None,
        }
    }

    /// Whether this write undoes an earlier write, which had overwritten `other`.
    #[must_use]
    pub fn undoes(&self, other: Option<&Self>) -> bool {
        match (self, other) {
            (Self::Value, _) => true,
            (Self::Entries(own), Some(Self::Entries(others))) => own.iter().any(|name| others.contains(name)),
            (Self::Entries(_), _) => false,
        }
    }
}

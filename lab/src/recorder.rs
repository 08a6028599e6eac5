//! Records the requests of clients in a history in memory, for a checker that runs in the same process.
//!
//! An operation enters the history when it ends, so a request that is cancelled is missing.

use std::cell::{Ref, RefCell};
use std::fmt::Display;

use bytes::Bytes;
use quorate_checker::history::{Action, Detail, History, Nanos, Operation, Outcome, Seen, ValueId, WordId};
use quorate_client::{Error, Get, Read, Write, Written};
use quorate_ring::NodeId;
use tokio::time::Instant;

use crate::history::nanos;

/// A history that grows, and its clock.
#[derive(Debug)]
pub struct Recorder {
    begin: Instant,
    history: RefCell<History>,
}

/// An operation that has begun.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The client, which runs one operation at a time.
    pub process: u64,
    /// The key's name in the history.
    pub key: &'a str,
    /// The level's name in the history.
    pub level: &'a str,
    /// The coordinator, if the client has named one.
    pub node: Option<NodeId>,
    /// When the operation began, by [`Recorder::now`].
    pub at: Nanos,
}

impl Default for Recorder {
    fn default() -> Self {
        Self { begin: Instant::now(), history: RefCell::default() }
    }
}

impl Recorder {
    /// The time since the history began.
    pub fn now(&self) -> Nanos {
        nanos(self.begin.elapsed())
    }

    /// The operations that have ended, in the order in which they began.
    pub fn history(&self) -> Ref<'_, History> {
        self.history.borrow_mut().operations.sort_by_key(|operation| operation.call);
        self.history.borrow()
    }

    /// Sends and records a read.
    ///
    /// # Errors
    /// The read's error.
    pub async fn read(&self, call: Call<'_>, get: Get) -> Result<Read, Error> {
        let answer = get.await;
        let read = answer.as_ref().ok();
        // The token of an absent key goes back when its record is purged.
        let token = read.filter(|read| !read.siblings().is_empty()).and_then(Read::token);
        let detail = Detail { token: token.map(|token| self.word(token)), ..Detail::default() };
        self.record(call, Action::Read { seen: read.map(|read| self.seen(read.values())) }, outcome(&answer), detail);
        answer
    }

    /// Sends and records a put of `value` that replaces what `read` has shown.
    ///
    /// # Errors
    /// The put's error.
    pub async fn replace(&self, call: Call<'_>, put: Write, value: &str, read: &Read) -> Result<Written, Error> {
        let answer = put.context(read.context()).await;
        let shown = Some(self.seen(read.values()).values().into());
        let detail = Detail { covers: shown.clone(), shown, ..Detail::default() };
        self.record(call, Action::Write { value: self.value(value.as_bytes()) }, outcome(&answer), detail);
        answer
    }

    /// Records an operation that has just ended.
    pub fn record(&self, call: Call<'_>, action: Action, outcome: Outcome, detail: Detail) {
        let detail = Some(Box::new(Detail { node: call.node.map(|node| self.word(node)), ..detail }));
        let (level, end) = (Some(self.word(call.level)), (outcome != Outcome::Unknown).then(|| self.now()));
        let History { names, operations, .. } = &mut *self.history.borrow_mut();
        let key = names.key(call.key);
        operations.push(Operation { process: call.process, key, action, call: call.at, end, outcome, level, detail });
    }

    /// The history's form of the values that a read has shown.
    pub fn seen<'v>(&self, values: impl Iterator<Item = &'v Bytes>) -> Seen {
        Seen::of(values.map(|value| self.value(value)).collect())
    }

    /// The history's name of a value.
    pub fn value(&self, value: &[u8]) -> ValueId {
        self.history.borrow_mut().names.value(&value.escape_ascii().to_string())
    }

    /// The history's name of a token, a node or a level.
    pub fn word(&self, word: impl Display) -> WordId {
        self.history.borrow_mut().names.word(&word.to_string())
    }
}

/// The history's outcome of a request.
pub fn outcome<T>(answer: &Result<T, Error>) -> Outcome {
    match answer.as_ref().map_err(Error::outcome) {
        Ok(_) => Outcome::Ok,
        Err(quorate_client::Outcome::NotApplied) => Outcome::Fail,
        Err(quorate_client::Outcome::Unknown) => Outcome::Unknown,
    }
}

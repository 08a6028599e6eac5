//! One key as a command sees it.
//!
//! What a command does to a key is written once, as a pure function of a [`Cell`]. The cell notes whether the function
//! looked at what was there and whether it changed it. That tells which request the command needs.

use bytes::Bytes;
use quorate_client::Body;

use super::reply::Answer;

/// What a command does to a key, given its arguments behind the key. If it fails, it has changed nothing.
pub(super) type Step = fn(&mut Cell, &[Bytes]) -> Answer;

#[derive(Clone, Debug)]
pub(super) struct Cell {
    body: Body,
    /// In milliseconds since 1970.
    pub(super) now_ms: i64,
    pub(super) was_read: bool,
    pub(super) was_written: bool,
}

impl Cell {
    pub(super) fn new(body: Body, now_ms: u64) -> Self {
        Self { body, now_ms: signed(now_ms), was_read: false, was_written: false }
    }

    pub(super) fn value(&mut self) -> Option<Bytes> {
        self.read().value().cloned()
    }

    pub(super) fn expires_ms(&mut self) -> Option<i64> {
        self.read().expires_ms().map(signed)
    }

    /// Puts a value in place of all that is there.
    pub(super) fn set(&mut self, value: Bytes, expires_ms: Option<i64>) {
        self.write_until(&Body::Value(value), expires_ms);
    }

    /// Puts a value that expires when the one before it does.
    pub(super) fn modify(&mut self, value: impl Into<Bytes>) {
        (self.body, self.was_written) = (self.read().holding(value.into()), true);
    }

    pub(super) fn expire(&mut self, at_ms: Option<i64>) {
        let body = self.read().clone();
        self.write_until(&body, at_ms);
    }

    /// Deletes the value, if there is one.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        self.value().inspect(|_| self.write_until(&Body::Tombstone, None))
    }

    pub(super) fn into_body(self) -> Body {
        self.body
    }

    fn read(&mut self) -> &Body {
        self.was_read = true;
        &self.body
    }

    fn write_until(&mut self, body: &Body, at_ms: Option<i64>) {
        let is_over = at_ms.is_some_and(|at_ms| at_ms <= self.now_ms);
        self.body = if is_over { Body::Tombstone } else { body.expiring(at_ms.map(i64::unsigned_abs)) };
        self.was_written = true;
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

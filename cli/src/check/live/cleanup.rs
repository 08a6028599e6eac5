//! Deleting the keys of past rounds.
//!
//! A write can arrive after the delete: its outcome was unknown, or its replica was cut off. So a key is forgotten only
//! when a later sweep finds it empty on all replicas. What remains after all expires.

use std::collections::VecDeque;

use futures::future::join_all;
use quorate_checker::history::Outcome;
use quorate_client::{Bucket, Error};
use quorate_protocol::Level;

use super::workload::Recorded;
use crate::output::{self, Count};

/// Keys that are remembered during an outage. Older ones are left to expire.
const KEYS_MAX: usize = 4096;
/// Keys that are deleted at once.
const BATCH_KEYS_MAX: usize = 32;

/// The keys that may still have a value.
pub(super) struct Cleanup {
    bucket: Bucket,
    keys: VecDeque<Key>,
}

struct Key {
    name: String,
    is_linearizable: bool,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Written,
    Deleted,
    /// After the delete, all replicas had nothing of the key.
    Gone,
}

impl Cleanup {
    pub(super) fn new(bucket: Bucket) -> Self {
        Self { bucket, keys: VecDeque::new() }
    }

    /// Remembers the key of a round, if a write may have been applied.
    pub(super) fn add(&mut self, Recorded { key, level, history, .. }: &Recorded) {
        if history.operations.iter().any(|it| it.action.written().is_some() && it.outcome != Outcome::Fail) {
            let is_linearizable = level.write == Level::Linearizable;
            self.keys.push_front(Key { name: key.clone(), is_linearizable, state: State::Written });
            self.keys.truncate(KEYS_MAX);
        }
    }

    /// Takes each key one step further, the newest first. Ends at a batch with a failure, so an outage costs little.
    pub(super) async fn sweep(&mut self, are_all_up: bool) {
        let mut due: Vec<_> = self.keys.iter_mut().filter(|key| are_all_up || key.state == State::Written).collect();
        for batch in due.chunks_mut(BATCH_KEYS_MAX) {
            if join_all(batch.iter_mut().map(|key| key.sweep(&self.bucket))).await.iter().any(Result::is_err) {
                break;
            }
        }
        self.keys.retain(|key| key.state != State::Gone);
    }

    /// Sweeps three times: deletes the keys, deletes writes that came late, and checks again. Reports keys that may be
    /// left.
    pub(super) async fn finish(mut self, are_all_up: bool) {
        for _ in 0..3 {
            self.sweep(are_all_up).await;
        }
        if !self.keys.is_empty() {
            let keys = Count(self.keys.len() as u64, "key");
            output::note(format_args!("not all replicas confirmed the deletion of {keys}; values expire within a day"));
        }
    }
}

impl Key {
    async fn sweep(&mut self, bucket: &Bucket) -> Result<(), Error> {
        if self.state == State::Deleted && bucket.get(&self.name).at_level(Level::All).await?.siblings().is_empty() {
            self.state = State::Gone;
            return Ok(());
        }
        // A read at `all` has repaired the replicas, so a majority now has what that read found.
        let level = if self.is_linearizable { Level::Linearizable } else { Level::Quorum };
        let read = bucket.get(&self.name).at_level(level).await?;
        match read.token() {
            _ if read.siblings().is_empty() => {}
            Some(token) if self.is_linearizable => drop(bucket.cas(&self.name).expect(token).delete().await?),
            _ => drop(bucket.delete(&self.name).context(read.context()).at_level(level).await?),
        }
        self.state = State::Deleted;
        Ok(())
    }
}

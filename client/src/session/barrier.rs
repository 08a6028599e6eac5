//! The causal barrier of a session. After the barrier, readers at a level such as `local_quorum` see all that the
//! session has written or read.
//!
//! The barrier reads each key that is new in the session since the last barrier. It reads at `each_quorum` or `all`,
//! whose replicas overlap with those of every such reader. That read repairs stale replicas before it answers.
//!
//! The barrier's read is satisfied by a replica that has only accepted a linearizable write, but a local read does not
//! show a write that is only accepted. So for a key with a linearizable write, the barrier then asks the replicas as
//! local readers would.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{Actor, Level, SealedContext};
use tokio::time::{Instant, sleep};

use super::Session;
use crate::bucket::at_once;
use crate::operation::clock::Budget;
use crate::{Bucket, Error, Reason, ReplicaStatus};

/// The time for a read repair, before the barrier looks again.
const REPAIR_PAUSE: Duration = Duration::from_millis(5);

/// The level of a causal barrier, which decides for which readers the barrier holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Barrier {
    /// The barrier holds for readers at `local_quorum`, and needs a majority in each region.
    EachQuorum,
    /// The barrier holds for readers at any level, and needs every replica.
    #[default]
    All,
}

/// The text names no level of a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a session publishes at all, or at each_quorum for readers at local_quorum")]
pub struct InvalidBarrier;

impl FromStr for Barrier {
    type Err = InvalidBarrier;

    fn from_str(text: &str) -> Result<Self, InvalidBarrier> {
        match text {
            "all" => Ok(Self::All),
            "each_quorum" => Ok(Self::EachQuorum),
            _ => Err(InvalidBarrier),
        }
    }
}

impl Session {
    /// Runs a causal barrier: a client that reads a write made after the barrier then sees all that this session had
    /// written or read.
    ///
    /// The barrier covers the session's keys of all buckets. `through` gives only the client and the deadline of each
    /// read.
    ///
    /// # Errors
    /// A key has not reached enough replicas. The next barrier retries that key.
    pub async fn publish(&self, through: &Bucket, barrier: Barrier) -> Result<(), Error> {
        let mut due = Vec::new();
        for (name, keys) in &self.memory.lock().keys {
            for (key, entry) in keys.iter().filter(|(_, entry)| entry.published < Some(barrier)) {
                let bucket = Bucket { name: Arc::clone(name), ..through.clone() };
                due.extend(entry.seen.clone().map(|seen| self.clone().publish_key(bucket, key.clone(), seen, barrier)));
            }
        }
        // No reader can miss a key of a bucket that was removed.
        let counts = |error: &Error| !matches!(error.reason(), Some(Reason::UnknownBucket { .. }));
        at_once(due.into_iter()).await.into_iter().filter_map(Result::err).find(counts).map_or(Ok(()), Err)
    }

    async fn publish_key(self, bucket: Bucket, key: Bytes, seen: SealedContext, barrier: Barrier) -> Result<(), Error> {
        // Read in a copy of the session: the program has not seen the values that these reads find, so its next write
        // must not replace them.
        let read = |level| {
            let copy = Self::new();
            copy.remember(&bucket.name, &key, seen.clone(), true).expect("it is empty");
            bucket.get(&key).session(&copy).at_level(level)
        };
        let found = read(if barrier == Barrier::All { Level::All } else { Level::EachQuorum }).await?;
        let is_linearizable =
            seen.peek().is_none_or(|it| it.each_actor().any(|actor| matches!(actor, Actor::Chain(_))));
        let snapshot = bucket.inner.snapshot.load_full();
        let mut behind =
            BTreeSet::from_iter(found.receipt().replicas.iter().filter(|_| is_linearizable).map(|it| it.node));
        if barrier == Barrier::EachQuorum {
            let regions =
                BTreeSet::from_iter(std::mem::take(&mut behind).into_iter().filter_map(|it| snapshot.regions.of(it)));
            for region in regions {
                read(Level::LocalQuorumIn(region)).await?;
            }
        }
        let (r, begun) = (snapshot.bucket(&bucket.name).map_or(1, |it| it.replicas), Instant::now());
        while !behind.is_empty() {
            let left = bucket.time_allowed().saturating_sub(begun.elapsed());
            let found = read(Level::Counts { r, w: 1 }).deadline(left).await?;
            behind.retain(|node| found.receipt().replicas.iter().any(|it| it.node == *node && it.stale));
            if !behind.is_empty() {
                sleep(REPAIR_PAUSE).await;
            }
        }
        if let Some(entry) = self.memory.lock().entry(&bucket.name, &key).filter(|it| it.seen == Some(seen)) {
            entry.published = entry.published.max(Some(barrier));
        }
        Ok(())
    }
}

/// Waits until the replicas that a write at `level` needs show the last linearizable write of a key.
pub(crate) async fn until_shown(bucket: Bucket, key: &[u8], level: Level, budget: Budget) -> Result<(), Error> {
    let (session, in_time) = (Session::new(), || bucket.clone().deadline(budget.total_left()));
    let read = |level: Level| in_time().get(key).session(&session).at_level(level);
    read(Level::Quorum).await?;
    match level {
        Level::All => session.publish(&in_time(), Barrier::All).await,
        Level::EachQuorum => session.publish(&in_time(), Barrier::EachQuorum).await,
        Level::Counts { w, .. } => {
            let mut showing = BTreeSet::new();
            loop {
                let found = read(Level::Counts { r: w, w: 1 }).await?;
                let replicas = found.receipt().replicas.iter();
                showing
                    .extend(replicas.filter(|it| it.status == ReplicaStatus::Answered && !it.stale).map(|it| it.node));
                if showing.len() >= w.into() {
                    return Ok(());
                }
                sleep(REPAIR_PAUSE).await;
            }
        }
        _ => read(level).await.map(drop),
    }
}

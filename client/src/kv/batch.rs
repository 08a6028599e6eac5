//! Batched writes: many eventual writes in one call.
//!
//! **Promise.** Each write of a batch has the same operation id, outcome and guarantees as a write that is sent alone.
//!
//! **Rules.**
//! - Writes whose keys have the same first replica share a call. [`Attempts`] treats that call as one eventual write:
//!   it begins in time or not at all, and is retried as a whole if no answer comes.
//! - *Upon a failed write in an answered call*: retry it alone, if that may help. If it may have been applied, keep its
//!   operation id, and wait until no attempt of the call can begin any more.
//! - These writes are sent alone: those of a session, linearizable ones, and invalid ones.
//!
//! [`Attempts`]: quorate_protocol::client::retry::Attempts

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{StreamExt, iter};
use quorate_protocol::api::failure::{Failure, Receipt};
use quorate_protocol::api::validate::{check_key, check_write};
use quorate_protocol::client::retry::{Alone, Nature};
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::{Access, Attempt, Body, BucketProperties, Level};
use quorate_ring::NodeId;
use quorate_rpc::kv::{WRITES_MAX, WriteContext, WriteReply, WriteRequest, Writes};
use tarpc::client::RpcError;
use tokio::time::sleep_until;

use crate::bucket::{Bucket, at_once};
use crate::error::{Error, Verb};
use crate::kv::write::{Write, Written};
use crate::net::link::{Channel, call_context};
use crate::net::topology::Snapshot;
use crate::operation::clock::Budget;
use crate::operation::driver::Request;
use crate::operation::ttl_ms;

/// Most bytes of the values of one call. A larger value goes alone.
const CALL_BYTES_MAX: usize = VALUE_BYTES_MAX / 4;

/// Calls that are under way at a time.
const CALLS_MAX: usize = 4;

/// Keys with their values.
type Pairs = [(Bytes, Body)];

/// The index of a pair, and its outcome.
type Indexed = (usize, Result<Written, Error>);

/// Writes all pairs, and returns their outcomes in the same order. Each value expires after `ttl`.
pub(crate) async fn write_many(
    bucket: Bucket,
    pairs: Vec<(Bytes, Body)>,
    ttl: Option<Duration>,
) -> Vec<Result<Written, Error>> {
    let bucket = &bucket;
    let Some((first, _)) = pairs.first() else { return Vec::new() };
    let (target, pairs) = (bucket.target_of(first.clone()), &pairs[..]);
    let prepared = target.prepare(Verb::Put, Access::Write, bucket.inner.budget(bucket.settings.deadline)).await;
    let mut results: Vec<Option<Result<Written, Error>>> = pairs.iter().map(|_| None).collect();
    if let Ok((snapshot, info)) = &prepared
        && let level = target.level(info)
        && level != Level::Linearizable
        && bucket.settings.session.is_none()
        && bucket.settings.fence.is_none()
        && let Ok(ttl_ms) = ttl.map(ttl_ms).transpose()
        && check_write(level, true, info.write_mode, info.name.as_str()).is_ok()
    {
        let batch = &Batch { bucket, snapshot, info, level: bucket.scoped(level), pairs, ttl_ms };
        let mut calls = iter(batch.calls()).map(|indexes| batch.send(indexes)).buffer_unordered(CALLS_MAX);
        while let Some(outcomes) = calls.next().await {
            outcomes.into_iter().for_each(|(index, result)| results[index] = Some(result));
        }
    }
    let alone: Vec<usize> = (0..pairs.len()).filter(|index| results[*index].is_none()).collect();
    let mut alone = at_once(alone.into_iter().map(|index| put(bucket, &pairs[index], ttl))).await.into_iter();
    results.into_iter().filter_map(|result| result.or_else(|| alone.next())).collect()
}

fn put(bucket: &Bucket, (key, body): &(Bytes, Body), ttl: Option<Duration>) -> Write {
    ttl.into_iter().fold(bucket.write(key, body.clone()), Write::ttl)
}

/// Writes that may share calls.
struct Batch<'a> {
    bucket: &'a Bucket,
    snapshot: &'a Snapshot,
    info: &'a BucketProperties,
    level: Level,
    pairs: &'a Pairs,
    ttl_ms: Option<u64>,
}

impl Batch<'_> {
    /// Groups the indexes of the pairs into calls.
    fn calls(&self) -> Vec<Vec<usize>> {
        let (mut calls, mut open) = (Vec::new(), BTreeMap::<NodeId, (Vec<usize>, usize)>::new());
        let now = self.bucket.inner.clock.now();
        for (index, (key, body)) in self.pairs.iter().enumerate() {
            let value_bytes = body.value().map_or(0, Bytes::len);
            if check_key(key).is_err() || value_bytes > CALL_BYTES_MAX {
                continue;
            }
            let partition = self.snapshot.ring.partitions().of_key(key);
            let (replicas, _) = self.snapshot.placed(self.info, partition, self.level.region());
            let first = replicas.iter().find(|link| link.health.standing(now).answers()).unwrap_or(&replicas[0]);
            let (indexes, bytes) = open.entry(first.node).or_default();
            if indexes.len() == WRITES_MAX || *bytes + value_bytes > CALL_BYTES_MAX {
                calls.push(std::mem::take(indexes));
                *bytes = 0;
            }
            indexes.push(index);
            *bytes += value_bytes;
        }
        calls.extend(open.into_values().map(|(indexes, _)| indexes));
        calls
    }

    async fn send(&self, indexes: Vec<usize>) -> Vec<Indexed> {
        let Bucket { inner, settings, .. } = self.bucket;
        let (budget, writes) = (inner.budget(settings.deadline), self.requests(&indexes));
        let partition = self.snapshot.ring.partitions().of_key(&writes.0[0].key);
        let driven = inner.send(&writes, (self.snapshot, self.info), partition, settings.via, budget).await;
        let operation = |write: &WriteRequest| {
            self.bucket.target_of(write.key.clone()).operation(Verb::Put, Some(self.info), Some(write.op))
        };
        let writes = indexes.into_iter().zip(&writes.0);
        let answers = match driven.result {
            Ok(answers) => answers,
            Err(ended) => {
                return writes
                    .map(|(index, write)| (index, Err(ended.clone().into_error(operation(write), budget))))
                    .collect();
            }
        };
        let coordinator = driven.answered_by.expect("somebody has answered");
        let (mut outcomes, mut failed) = (Vec::with_capacity(answers.len()), Vec::new());
        for ((index, write), answer) in writes.zip(answers) {
            match answer {
                Ok(reply) => outcomes.push((index, Ok(Written::new(write.op, self.level, reply, driven.sendings)))),
                Err(failure) => {
                    let alone = driven.leftover.alone(failure.outcome);
                    let outcome = alone.outcome();
                    let error =
                        Error::Failed { operation: operation(write), coordinator, failure: Box::new(failure), outcome };
                    failed.push(self.retry_alone(index, error, alone, budget));
                }
            }
        }
        outcomes.extend(join_all(failed).await);
        outcomes
    }

    /// Builds the requests for the pairs at `indexes`, each with its own operation id.
    fn requests(&self, indexes: &[usize]) -> Writes {
        let (now_ms, mut lanes) = (self.bucket.inner.now_ms(), self.bucket.inner.lanes.lock());
        let write = |(key, body): &(Bytes, Body)| WriteRequest {
            bucket: self.info.id,
            key: key.clone(),
            body: body.clone(),
            ttl_ms: self.ttl_ms,
            fence: None,
            context: WriteContext::Blind,
            level: Some(self.level),
            op: lanes.issue_eventual(now_ms),
            attempt: Attempt(0),
            session: None,
            micros_left: 0,
            begin_by: None,
            edit: None,
            confirmed: None,
        };
        Writes(indexes.iter().map(|index| &self.pairs[*index]).map(write).collect())
    }

    /// Retries alone a write that failed in its batch, if that may help.
    async fn retry_alone(&self, index: usize, error: Error, alone: Alone, budget: Budget) -> Indexed {
        let mut put = put(self.bucket, &self.pairs[index], self.ttl_ms.map(Duration::from_millis));
        if let (Alone::Again(from), Some(op)) = (alone, error.op()) {
            sleep_until(budget.clock.instant(from)).await;
            put = put.after_batch(op, budget.started);
        }
        let may_help = error.is_retryable() && error.retry_after().is_none() && budget.micros_left() > 0;
        (index, if may_help { put.deadline(budget.total_left()).await } else { Err(error) })
    }
}

impl Request for Writes {
    type Reply = Vec<Result<WriteReply, Failure>>;

    fn level(&self) -> Option<quorate_protocol::Level> {
        self.0.first()?.level
    }

    fn nature(&self) -> Nature {
        self.0.first().map_or(Nature::Write, Nature::of_write)
    }

    fn sent_as(&self, attempt: Attempt, begin_by: Option<u64>, micros_left: u64) -> Self {
        Self(self.0.iter().map(|write| write.sent_as(attempt, begin_by, micros_left)).collect())
    }

    async fn call(self, channel: &Channel, left: Duration) -> Result<Result<Self::Reply, Failure>, RpcError> {
        let count = self.0.len();
        match channel.calls.write_many(call_context(left), self).await? {
            // The number of answers is wrong, so the client cannot match the answers to the writes.
            Ok(answers) if answers.len() != count => Err(RpcError::Shutdown),
            answers => Ok(answers),
        }
    }

    fn receipt(answers: &Self::Reply) -> Option<&Receipt> {
        answers.iter().flatten().map(|reply| &reply.receipt).next()
    }

    /// The keys of a batch may share only their first replica.
    fn wants_ring_order(&self) -> bool {
        true
    }
}

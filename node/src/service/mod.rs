//! Request handling: from a client's request in the [`api`](quorate_protocol::api::message) to its reply.
//!
//! ```text
//!   request ──> guard: rights, quotas ──> check, unseal, reserve memory, queue ──> coordinator, or a task
//!   reply <─────────────────────────────────────────────────────── seal, count <──────────┘
//! ```
//!
//! **Promise.** The node checks a request completely before it asks any replica. An operation that has begun goes on
//! even if its client leaves.
//!
//! The functions of this module run in their caller's task. [`peer`] serves the requests of other nodes.

pub mod bounded;
mod draft;
pub mod feed;
mod former_replicas;
pub mod guard;
pub mod peer;
mod query;
mod read;
pub mod read_many;
mod recording;
pub(crate) mod relay;
pub mod scan;
mod transaction;
mod watch;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::validate::check_key;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::Key;
use quorate_protocol::{BucketId, BucketProperties, Context, Level, OpId, SealedContext, Tick};

pub use self::draft::Draft;
pub use self::query::query;
pub use self::read::{Newest, copy, count, read, read_newest, read_observed, scan};
pub use self::transaction::{Checked, check_commit, commit, settle};
pub use self::watch::follow;
pub use self::write::{change, check_batch, forwarded, outcome, write, write_many};
use crate::admission::large_requests;
use crate::admission::large_requests::QueueEntry;
use crate::coordinator::request::{Operation, Request};
use crate::{Env, Node};

/// Looks up a bucket that clients can use. A node that was down when the bucket was created learns of the bucket with a
/// peer's next message.
fn bucket(node: &Node<impl Env>, id: BucketId) -> Result<Arc<BucketProperties>, Failure> {
    node.placement.bucket(id).ok_or_else(|| unknown(node, id))
}

/// The keyspace of a bucket that a client names.
fn keyspace(node: &Node<impl Env>, id: BucketId) -> Result<BucketId, Failure> {
    node.placement.map().layout.keyspace(id).ok_or_else(|| unknown(node, id))
}

/// Returns the failure for an unknown bucket. Unless the bucket was removed, the client asks another node.
fn unknown(node: &Node<impl Env>, id: BucketId) -> Failure {
    match node.layout().removed_name(id) {
        Some(name) => Reason::UnknownBucket { bucket: name.to_string() }.into(),
        None => Refusal::UnknownBucket.into(),
    }
}

/// Refuses an operation that may have been applied before its bucket was cleared, because the new keyspace does not
/// remember the operation. If the operation was not applied, the client repeats it under a newer id. Call this after
/// the key's keyspace was looked up.
fn check_horizon(node: &Node<impl Env>, id: BucketId, op: OpId, margin_ms: u64) -> Result<(), Failure> {
    match node.placement.map().layout.horizon_ms(id) {
        Some(horizon_ms) if op.issued_ms <= horizon_ms + margin_ms => Err(Reason::OpIdTooOld { horizon_ms }.into()),
        _ => Ok(()),
    }
}

/// A key that a client names.
fn locate(node: &Node<impl Env>, id: BucketId, name: &Bytes) -> Result<Key, Failure> {
    check_key(name)?;
    let map = node.placement.map();
    let keyspace = map.layout.keyspace(id).ok_or_else(|| unknown(node, id))?;
    node.placement.key(&map, keyspace, name.clone()).ok_or_else(|| Refusal::UnknownBucket.into())
}

/// The tick by which a request must be answered.
fn deadline(node: &Node<impl Env>, begun: Tick, micros_left: u64) -> Tick {
    begun.after(micros_left.min(node.settings.timing.deadline_max))
}

/// Opens a context that a client has sent back. A context from before a clear counts as empty: it has seen none of the
/// bucket's current writes.
fn open(node: &Node<impl Env>, key: &Key, sealed: &SealedContext) -> Result<Context, Failure> {
    match node.settings.seal.open_with_keyspace(key.bucket().id, key.name(), sealed) {
        Ok((context, keyspace)) if keyspace == key.stored().bucket() => Ok(context),
        Ok((_, keyspace)) if node.layout().is_retired(keyspace) => Ok(Context::empty()),
        // The client has seen a clear that this node has not heard of.
        Ok(_) => Err(Refusal::UnknownBucket.into()),
        Err(_unsealed) if *sealed == SealedContext::empty() => Ok(Context::empty()),
        Err(_invalid) => Err(Reason::InvalidContext.into()),
    }
}

/// Lets a large request wait in the admission queue. A read at `one` does not wait, because it rarely needs another
/// node. Nor does an eventual write, which must begin before its client retries it.
async fn queue_if_large(
    node: &Node<impl Env>,
    request: &Request<Key>,
    now: Tick,
) -> Result<Option<QueueEntry>, Failure> {
    let Request { key, level, deadline, operation } = request;
    if !large_requests::is_busy(node)
        || *level == Level::One
        || matches!(operation, Operation::Write { .. } | Operation::Edit { .. })
    {
        return Ok(None);
    }
    let own = operation.values().map(Bytes::len).sum();
    let entry = large_requests::of_key(node, key, own, operation.op().is_some(), (now, *deadline)).await;
    entry.map_err(|failure| failure.of(operation.attempt()))
}

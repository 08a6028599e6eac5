//! Serving clients: from a request of the [`api`](quorate_protocol::api::message) to its reply.
//!
//! ```text
//!   request ──> guard: rights, quotas ──> check, unseal, take memory and a turn ──> Coordinator, or a task
//!   reply <─────────────────────────────────────────────────────── seal, count <──────────┘
//! ```
//!
//! **Promise.** A request is checked completely before any replica is asked. Once it is begun, it goes on whether or
//! not anybody waits for it.
//!
//! These functions run in the task of whoever has brought the request. They need none of their own.

pub mod guard;
pub mod peer;
mod read;
pub mod scan;
mod transaction;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::message::{WriteReply, WriteRequest};
use quorate_protocol::api::validate::check_key;
use quorate_protocol::membership::register;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::Key;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{BucketId, BucketProperties, Context, Level, SealedContext, Tick};
use quorate_ring::NodeId;

pub use self::read::{copy, patience_for_news, read, read_observed, scan};
pub use self::transaction::{Checked, check_commit, commit, settle};
pub use self::write::{change, check_batch, forwarded, outcome, write, write_many};
use crate::admission::large_requests::Turn;
pub use crate::admission::large_requests::Turns;
use crate::admission::memory::{Budget, Room};
use crate::coordinator::NoAnswer;
use crate::coordinator::request::{Good, Request};
use crate::env::Runtime;

/// What serving clients needs of whoever runs the node, beside a [`Runtime`].
pub trait Service: Runtime {
    /// A place among the requests in flight. It is free again when it is dropped.
    type Permit;
    /// What the coordinator will say.
    type Answer: Future<Output = Result<Good, Failure>> + Unpin;

    /// Takes a place.
    ///
    /// # Errors
    /// None is free, or the process is about to stop.
    fn permit(&self) -> Result<Self::Permit, Reason>;
    /// Memory for requests.
    fn memory(&self) -> &Budget;
    /// The cluster's key for contexts.
    fn seal(&self) -> &ContextSeal;
    /// The bucket of a key, if there is such a bucket.
    fn bucket(&self, id: BucketId, key: &[u8]) -> Option<Arc<BucketProperties>>;
    /// Hands a request to the [`Coordinator`](crate::coordinator::Coordinator), and holds its `share` until it is answered.
    ///
    /// # Errors
    /// The coordinator wants it forwarded.
    fn begin(
        &self,
        request: Request<Key>,
        share: Share<Self::Permit>,
        origin: Origin<'_>,
    ) -> Result<Self::Answer, Forward<Self::Permit>>;
    /// Sends a write to another node's [`forwarded`], with `begin_by` by that node's clock.
    fn forward(
        &self,
        home: NodeId,
        request: WriteRequest,
    ) -> impl Future<Output = Result<Result<WriteReply, Failure>, NoAnswer>>;
    /// Tells the metrics.
    fn measure(&self, _: Measure<'_>) {}
}

/// How a request has come.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// By itself, from a client or a task.
    Direct,
    /// From another node, which has not coordinated it.
    Forwarded,
    /// In a batch of writes that began with this key.
    Batch(&'a Key),
}

/// What a request takes of the node's limits until it is answered.
#[derive(Debug)]
pub struct Share<P> {
    _permit: Option<P>,
    /// For the values that it brings.
    _room: Room,
    turn: Option<Turn>,
}

impl<P> Default for Share<P> {
    /// Nothing: the request is the node's own.
    fn default() -> Self {
        Self { _permit: None, _room: Room::default(), turn: None }
    }
}

/// A home replica is to coordinate a write.
#[derive(Debug)]
pub struct Forward<P> {
    /// That replica.
    pub home: NodeId,
    /// How many replicas the level needs.
    pub needed: u8,
    /// The write's share, given back.
    pub share: Share<P>,
}

/// What metrics count.
#[derive(Clone, Copy, Debug)]
pub enum Measure<'a> {
    /// A request that came at this tick has ended.
    Answered(Op, Level, Tick, Ending<'a>),
    /// A request found no memory, or got no turn.
    NoRoom,
    /// A client was shown several siblings of a key.
    Siblings(Level),
    /// A page of a scan has so many keys.
    Scanned(Level, usize),
    /// A linearizable write has left a collection of so many bytes.
    Collection(usize),
}

/// What kind of request it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "these are the verbs of the command line")]
pub enum Op {
    Get,
    Put,
    Delete,
    Scan,
    Cas,
    Modify,
    Commit,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug)]
pub enum Ending<'a> {
    /// It was served.
    Ok,
    /// The expectation of a compare-and-set did not hold, or a transaction was aborted.
    Conflict,
    /// It has failed.
    Failed(&'a Failure),
}

impl<'a> Ending<'a> {
    fn of<T>(answer: &'a Result<T, Failure>) -> Self {
        answer.as_ref().map_or_else(Self::Failed, |_| Self::Ok)
    }
}

/// Has the coordinator serve a read, or a change by consensus.
///
/// # Panics
/// If it is an eventual write that has to be forwarded.
pub fn coordinate<S: Service>(node: &S, request: Request<Key>, share: Share<S::Permit>) -> S::Answer {
    node.begin(request, share, Origin::Direct).unwrap_or_else(|_| panic!("only eventual writes are forwarded"))
}

/// Lets a request in, or refuses it at once.
fn admit<S: Service>(node: &S) -> Result<S::Permit, Failure> {
    node.serves()?;
    let permit = node.permit()?;
    node.tasks().client_came();
    Ok(permit)
}

/// Takes memory for a request, or refuses it at once.
fn room(node: &impl Service, bytes: usize) -> Result<Room, Failure> {
    node.memory().requests.take(bytes).ok_or_else(|| {
        node.measure(Measure::NoRoom);
        Reason::Overloaded.into()
    })
}

fn share<S: Service>(node: &S, permit: S::Permit, bytes: usize) -> Result<Share<S::Permit>, Failure> {
    Ok(Share { _permit: Some(permit), _room: room(node, bytes)?, turn: None })
}

/// A bucket that clients can use. Whoever made it told this node, if it was up. Otherwise the node hears of it with the
/// next message from another one.
fn bucket(node: &impl Service, id: BucketId, key: &[u8]) -> Result<Arc<BucketProperties>, Failure> {
    node.bucket(id, key).filter(|_| id != register::BUCKET).ok_or_else(|| Refusal::UnknownBucket.into())
}

/// A key that a client names.
fn locate(node: &impl Service, id: BucketId, name: &Bytes) -> Result<Key, Failure> {
    check_key(name)?;
    Ok(Key::new(bucket(node, id, name)?, name.clone(), node.locate(id, name)))
}

/// The tick by which a request must be answered.
fn deadline(node: &impl Service, begun: Tick, micros_left: u64) -> Tick {
    begun.after(micros_left.min(node.tasks().timing.deadline_max))
}

/// Opens a context that a client has sent back.
fn open(node: &impl Service, key: &Key, sealed: &SealedContext) -> Result<Context, Failure> {
    node.seal().open(key.bucket().id, key.name(), sealed).map_err(|_invalid| Reason::InvalidContext.into())
}

//! What clients ask, on its way to this node's [`Coordinator`](quorate_node::Coordinator) and back.
//!
//! ```text
//!   read, write, change, outcome: check, unseal ──> shards ──> Coordinator ──> driver: replica, peers, store, timers
//!                  seal, count <── answer ─────────────────────────┘
//! ```
//!
//! A request is checked completely before any replica is asked. What is decided then is decided in `quorate_node`.

mod change;
mod commit;
mod driver;
mod outcome;
mod read;
mod repairs;
mod scan;
mod shards;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use quorate_node::{Extras, Good, Request, Takes, What};
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_protocol::validate::check_key;
use quorate_protocol::{BucketId, Context, Level, SealedContext, Tick};
use quorate_ring::NodeId;
use tokio::sync::oneshot;

pub(crate) use change::change;
pub(crate) use commit::{commit, settle};
pub(crate) use outcome::outcome;
pub(crate) use read::{copy, read};
pub(crate) use scan::scan;
pub(crate) use shards::{Asker, Key, Shards};
pub(crate) use write::{forwarded, write, write_many};

use crate::clock::micros;
use crate::memory::Room;
use crate::node::{Admitted, Node};

/// A key, and until when an operation on it is of use.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) key: Key,
    pub(crate) deadline: Tick,
}

/// Who waits for a coordinator.
#[derive(Debug)]
pub(crate) struct Caller {
    told: oneshot::Sender<(Result<Good, Failure>, AnswerRoom)>,
    share: Share,
}

/// An operation's room for replies and for the key's state. An answer keeps it until the caller's task has its turn,
/// which takes long on a busy node. So a caller must poll its request or drop it, even while its client does not read.
type AnswerRoom = [Room; 2];

/// What a request takes of the node's limits until it is answered, whether or not anybody still waits for that.
#[derive(Debug, Default)]
pub(crate) struct Share {
    _admitted: Option<Admitted>,
    /// For the value that it brings.
    _room: Room,
}

impl Share {
    fn new(admitted: Admitted, room: Room) -> Self {
        Self { _admitted: Some(admitted), _room: room }
    }
}

/// A home replica is to coordinate a write.
#[derive(Debug)]
struct Forward {
    home: NodeId,
    /// How many replicas the level needs.
    needed: u8,
    _share: Share,
}

/// Has a request served that has passed all checks. Dropping the wait changes nothing about it.
///
/// What is linearizable must go to the shard of its key, which has the key's proposer. Anything else may go to any.
fn coordinate_or_forward(
    node: &Arc<Node>,
    shard: usize,
    request: Request<Key>,
    share: Share,
    was_forwarded: bool,
) -> Result<impl Future<Output = Result<Good, Failure>> + Unpin + use<>, Forward> {
    let ((told, answer), mut forward) = (oneshot::channel(), None);
    Shards::with(node, shard, |coordinator, driver| {
        coordinator.begin(driver, request, Caller { told, share }, was_forwarded);
        forward = driver.forward.take();
    });
    let gone =
        |_the_node_has_stopped| Err(Failure { outcome: Outcome::Unknown, ..Failure::refused(Reason::ShuttingDown) });
    forward.map_or(Ok(answer.map(move |told| told.map_or_else(gone, |(answer, _room)| answer))), Err)
}

/// The same for a read or a change.
pub(crate) fn coordinate(
    node: &Arc<Node>,
    request: Request<Key>,
    share: Share,
) -> impl Future<Output = Result<Good, Failure>> + use<> {
    coordinate_or_forward(node, request.key.shard(), request, share, false).expect("only eventual writes are forwarded")
}

/// Serves a read, or a change that a task of the node asks for.
pub(crate) async fn own(node: &Arc<Node>, request: Request<Key>) -> Result<Good, Failure> {
    coordinate(node, request, Share::default()).await
}

/// What every request about one key says of it, and of the session that it belongs to.
struct Address<'a> {
    bucket: BucketId,
    key: &'a Bytes,
    session: Option<&'a SealedContext>,
    micros_left: u64,
}

impl Address<'_> {
    /// The key, and what the session has seen of it.
    fn check(&self, node: &Node, now: Tick) -> Result<(Target, Option<Context>), Failure> {
        check_key(self.key).map_err(Failure::refused)?;
        let key = Key::new(node, node.bucket(self.bucket)?, self.key.clone());
        let session = self.session.map(|sealed| open(node, &key, sealed)).transpose()?;
        Ok((Target { key, deadline: deadline(node, now, self.micros_left) }, session))
    }
}

/// Checks what a client wants, and takes memory for the values that it brings.
fn admit(node: &Node, target: &Target, level: Level, what: What, extras: Extras) -> Result<(What, Room), Failure> {
    let what = what.admit(level, extras, Takes::of(target.key.bucket()), || node.clock.latest_ms());
    let what = what.map_err(Failure::refused)?;
    let room = node.room(what.values().map(Bytes::len).sum())?;
    Ok((what, room))
}

/// Opens a context that a client sent back.
fn open(node: &Node, key: &Key, sealed: &SealedContext) -> Result<Context, Failure> {
    node.seal.open(key.bucket().id, key.key(), sealed).map_err(|_invalid| Failure::refused(Reason::InvalidContext))
}

/// The tick by which a request must be answered.
fn deadline(node: &Node, now: Tick, micros_left: u64) -> Tick {
    now.after(micros_left.min(micros(node.config.coordination.deadline_max)))
}

/// What the client may be told to have seen, and what its session has seen then.
fn seal(node: &Node, key: &Key, context: &Context, session: Option<Context>) -> (SealedContext, Option<SealedContext>) {
    let session = session.map(|mut seen| {
        seen.merge(context);
        key.seal(node, &seen)
    });
    (key.seal(node, context), session)
}

//! Runs the node's [`service`] and its [`Coordinator`](quorate_node::coordinator::Coordinator) on tokio.
//!
//! ```text
//!   service ──> shards ──> Coordinator ──> driver: replica, peers, store, timers
//!      └────── answer <─────────┘
//! ```

mod driver;
mod shards;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::Map;
use prometheus_client::metrics::gauge::Gauge;
use quorate_node::admission::memory::{Budget, Room};
use quorate_node::coordinator::NoAnswer;
use quorate_node::coordinator::request::{Good, Request};
use quorate_node::service::{self, Forward, Measure, Origin, Service, Share};
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::replica::key::Key;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{BucketId, BucketProperties, Level, Tick};
use quorate_ring::NodeId;
use quorate_rpc::kv::{CommitReply, CommitRequest, WriteReply, WriteRequest};
pub(crate) use shards::{Asker, Shards};
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::net::links::context;
use crate::node::Node;

/// Who waits for a coordinator.
#[derive(Debug)]
pub(crate) struct Caller {
    told: oneshot::Sender<Told>,
    share: Share<Permit>,
}

/// An answer keeps its room until the caller's task has its turn, which takes long on a busy node. So a caller must
/// poll its request or drop it, even while its client does not read.
type Told = (Result<Good, Failure>, [Room; 2]);

/// A place among the requests in flight.
#[derive(Debug)]
pub(crate) struct Permit {
    in_flight: Gauge,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.in_flight.dec();
    }
}

impl Service for Node {
    type Permit = Permit;
    type Answer = Map<oneshot::Receiver<Told>, fn(Result<Told, RecvError>) -> Result<Good, Failure>>;

    fn permit(&self) -> Result<Permit, Reason> {
        if self.draining.load(Ordering::Relaxed) {
            return Err(Reason::ShuttingDown);
        }
        let Ok(permit) = Arc::clone(&self.admission).try_acquire_owned() else {
            self.metrics.overloaded.inc();
            return Err(Reason::Overloaded);
        };
        self.metrics.in_flight.inc();
        Ok(Permit { in_flight: self.metrics.in_flight.clone(), _permit: permit })
    }

    fn memory(&self) -> &Budget {
        &self.memory
    }

    fn seal(&self) -> &ContextSeal {
        &self.seal
    }

    fn bucket(&self, id: BucketId, _: &[u8]) -> Option<Arc<BucketProperties>> {
        self.placement.bucket(id)
    }

    fn begin(
        &self,
        request: Request<Key>,
        share: Share<Permit>,
        origin: Origin<'_>,
    ) -> Result<Self::Answer, Forward<Permit>> {
        // Eventual writes need no proposer. Those of a batch share a shard, which then stays in the processor's cache.
        let shard = match origin {
            Origin::Batch(first) if request.level != Level::Linearizable => shards::of(first),
            _ => shards::of(&request.key),
        };
        let ((told, answer), mut forward) = (oneshot::channel(), None);
        Shards::with(self, shard, |coordinator, driver| {
            coordinator.begin(driver, request, Caller { told, share }, matches!(origin, Origin::Forwarded));
            forward = driver.forward.take();
        });
        let answer: Self::Answer = answer.map(|told| told.map_err(stopped)?.0);
        forward.map_or(Ok(answer), Err)
    }

    async fn forward(&self, home: NodeId, mut request: WriteRequest) -> Result<Result<WriteReply, Failure>, NoAnswer> {
        let peer = self.peers.peer(home).ok_or(NoAnswer::NobodyThere)?;
        let connection = peer.connection().ok_or(NoAnswer::NobodyThere)?;
        // If it has passed meanwhile, it has passed there too.
        request.begin_by = request.begin_by.map(|begin_by| connection.tick_at(Tick(begin_by)));
        peer.answer(connection.calls.forward(context(Duration::from_micros(request.micros_left)), request)).await
    }

    fn measure(&self, measure: Measure<'_>) {
        match measure {
            Measure::Answered(op, level, begun, ending) => {
                self.metrics.answered(op, level, ending, Duration::from_micros(self.clock.tick().since(begun)));
            }
            Measure::NoRoom => _ = self.metrics.overloaded.inc(),
            Measure::Siblings(level) => self.metrics.conflict(level),
            Measure::Scanned(level, keys) => self.metrics.scanned(level, keys),
            Measure::Collection(bytes) => self.metrics.collection_left(bytes),
        }
    }
}

/// Commits a transaction in a task of its own, which goes on if the client leaves.
pub(crate) async fn commit(node: &Node, request: CommitRequest) -> Result<CommitReply, Failure> {
    let (checked, (tell, told)) = (service::check_commit(node, request)?, oneshot::channel());
    node.spawn(move |node| async move { service::commit(&*node, checked, |reply| drop(tell.send(reply))).await });
    told.await.map_err(stopped)?
}

/// The node has stopped before it answered.
fn stopped(_: RecvError) -> Failure {
    Failure { outcome: Outcome::Unknown, ..Reason::ShuttingDown.into() }
}

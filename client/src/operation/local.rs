//! The first attempt at the local node: a gateway's read or plain put goes straight to the node in its process.
//!
//! The local node answers by the deadline, so the attempt needs no routing and no timers. If the attempt fails, the
//! [driver](super::driver) goes on as if the driver had sent the attempt itself.

use std::sync::Arc;

use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::{Attempt, BucketProperties};
use quorate_ring::NodeId;
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse};

use super::clock::Budget;
use super::driver::{Ended, Request};
use crate::client::Inner;
use crate::net::topology::Snapshot;

/// A request about one key that needs no request slot: a read, or a plain put.
pub(crate) trait KeyRequest: Request {
    fn key(&self) -> &[u8];

    fn message(self) -> KeyValueRequest;

    /// Extracts the reply from a response. Returns `None` if the response belongs to another kind of call.
    fn answer(response: KeyValueResponse) -> Option<Result<Self::Reply, Failure>>;
}

impl Inner {
    /// Runs a request like [`Self::run`], but tries the node in this process first if `via` names that node. Returns
    /// the reply, and the node that has answered.
    pub(crate) async fn run_local_first<R: KeyRequest>(
        self: &Arc<Self>,
        request: &R,
        snapshot: &Snapshot,
        info: &BucketProperties,
        via: Option<NodeId>,
        budget: Budget,
    ) -> Result<(R::Reply, Option<NodeId>), Ended> {
        let mut first_failure = None;
        if let Some(node) = self.link_settings.local.as_ref().filter(|node| Some(node.id()) == via) {
            // The node's clock first: the attempt must begin no later than the driver assumes.
            let tick = request.nature().has_start_deadline().then(|| node.tick());
            let (elapsed, micros_left) = budget.elapsed_and_left();
            let begin_by = tick.map(|tick| tick + self.options.begin_micros.saturating_sub(elapsed).min(micros_left));
            let response = node.call(request.sent_as(Attempt(0), begin_by, micros_left).message()).await;
            match response.ok().and_then(R::answer) {
                Some(Ok(reply)) => {
                    if R::receipt(&reply).is_some_and(|receipt| receipt.epoch > snapshot.ring.epoch()) {
                        self.refresh_soon();
                    }
                    return Ok((reply, via));
                }
                Some(Err(failure)) => first_failure = Some(Box::new(failure)),
                None => first_failure = Some(Box::new(Failure::refused(Reason::Overloaded))),
            }
        }
        let partition = snapshot.ring.partitions().of_key(request.key());
        let driven = Box::pin(self.send_after(first_failure, request, (snapshot, info), partition, via, budget)).await;
        driven.result.map(|reply| (reply, driven.answered_by))
    }
}

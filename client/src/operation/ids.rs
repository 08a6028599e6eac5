//! Operation ids: issuing the id of a write, ending its request slot, and
//! [resolving](quorate_protocol::client::unsettled) an unknown outcome.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt};
use quorate_protocol::client::op_ids::{CONFIRM_MICROS, LanesExhausted};
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::{BucketProperties, Level, OpId};
use quorate_ring::NodeId;
use quorate_rpc::kv::{NotAppliedWhy, OutcomeReply, OutcomeRequest};
use tokio::time::{sleep, timeout_at};

use crate::client::Inner;
use crate::net::topology::Snapshot;
use crate::operation::clock::Budget;
use crate::operation::driver::{Driven, Ended, Request};

/// The operation id of a write that is in flight.
#[derive(Debug)]
pub(crate) struct Issued<'a> {
    inner: &'a Arc<Inner>,
    key: &'a KeyName,
    pub(crate) op: OpId,
    end: SlotEnd,
}

/// How a request slot is ended when nobody waits for its write any more.
#[derive(Clone, Copy, Debug)]
enum SlotEnd {
    /// There is no slot to end: an eventual write has none, and a caller that supplies the id has its own slot.
    NotOurs,
    /// The write was not applied.
    Released,
    /// The write may still be applied.
    Unknown,
    /// The write was answered, but another attempt is outstanding.
    Abandoned,
    /// This node has answered the last attempt of the write.
    Confirmed(NodeId),
}

impl<'a> Issued<'a> {
    /// A new id, issued after `after_ms`.
    pub(crate) fn new(
        inner: &'a Arc<Inner>,
        key: &'a KeyName,
        level: Level,
        after_ms: u64,
    ) -> Result<Self, LanesExhausted> {
        let now_ms = inner.now_ms().max(after_ms.saturating_add(1));
        let mut slots = inner.lanes.lock();
        let (op, end) = match level {
            Level::Linearizable => (slots.issue(&key.key, now_ms)?, SlotEnd::Unknown),
            _ => (slots.issue_eventual(now_ms), SlotEnd::NotOurs),
        };
        Ok(Self { inner, key, op, end })
    }

    /// An id that the caller has given.
    pub(crate) fn given(inner: &'a Arc<Inner>, key: &'a KeyName, op: OpId) -> Self {
        Self { inner, key, op, end: SlotEnd::NotOurs }
    }

    /// Records how the write has ended, which decides how its request slot ends.
    pub(crate) fn end<A>(mut self, driven: &Driven<A>) {
        if matches!(self.end, SlotEnd::Unknown) && !driven.is_unknown() {
            let answered = driven.answered_by.map_or(SlotEnd::Released, SlotEnd::Confirmed);
            self.end = if driven.leftover.has_outstanding { SlotEnd::Abandoned } else { answered };
        }
    }
}

impl Drop for Issued<'_> {
    fn drop(&mut self) {
        let slots = &self.inner.lanes;
        match self.end {
            SlotEnd::NotOurs => {}
            SlotEnd::Released => slots.lock().release(&self.op),
            SlotEnd::Abandoned => slots.lock().abandon(&self.op),
            SlotEnd::Unknown => {
                slots.lock().give_up(&self.op);
                self.inner.unknown_writes.lock().note(self.key.clone(), self.op);
            }
            SlotEnd::Confirmed(node) => {
                if slots.lock().confirm(&self.op, node) {
                    let inner = Arc::clone(self.inner);
                    tokio::spawn(async move {
                        sleep(Duration::from_micros(CONFIRM_MICROS)).await;
                        inner.confirm(node).await;
                    });
                }
            }
        }
    }
}

impl Inner {
    /// A write that must be settled before the next linearizable one of this key.
    pub(crate) fn to_settle(&self, key: &KeyName) -> Option<OpId> {
        self.unknown_writes.lock().to_settle(key)
    }

    /// Settles all earlier writes of `key` that must be settled before a new write. An error is reported as the failure
    /// of the new write, which was not sent.
    pub(crate) async fn settle_first(
        self: &Arc<Self>,
        key: &KeyName,
        bucket: (&Snapshot, &BucketProperties),
        via: Option<NodeId>,
        budget: Budget,
    ) -> Result<(), Ended> {
        // Taking turns only avoids duplicate calls, so a thread that does not get its turn continues anyway.
        let _turn = timeout_at(budget.end(), self.settling.turn(&bucket.1.name.as_str().into(), &key.key)).await;
        while let Some(op) = self.to_settle(key) {
            let Err(mut ended) = self.outcome(key, (op, true), bucket, via, budget).await else {
                self.unknown_writes.lock().close(key, &op);
                continue;
            };
            if let Some((_, failure)) = &mut ended.failure {
                self.unknown_writes.lock().refused(key, &op, &failure.reason);
                failure.outcome = Outcome::NotApplied;
            }
            if self.to_settle(key) == Some(op) {
                return Err(Ended { outcome: Outcome::NotApplied, ..ended });
            }
        }
        Ok(())
    }

    /// The outcome of a write, from memory or from a node.
    pub(crate) async fn outcome(
        self: &Arc<Self>,
        key: &KeyName,
        (op, settle): (OpId, bool),
        (snapshot, info): (&Snapshot, &BucketProperties),
        via: Option<NodeId>,
        budget: Budget,
    ) -> Result<OutcomeReply, Ended> {
        let remembered = || self.unknown_writes.lock().outcome(key, &op);
        if let Some(reply) = remembered() {
            return Ok(reply);
        }
        let request = OutcomeRequest { bucket: key.bucket, key: key.key.clone(), op, settle, micros_left: 0 };
        let reply =
            self.run(&request, (snapshot, info), snapshot.ring.partitions().of_key(&key.key), via, budget).await?;
        self.unknown_writes.lock().learn(key, &op, &reply);
        // Another thread may have learnt the outcome meanwhile.
        Ok(remembered().unwrap_or(reply))
    }

    /// Finishes a retry under an earlier id: closes the record of the unknown write, or fills in an outcome that only
    /// this client still knows.
    pub(crate) fn end_retry<R: Request>(&self, key: &KeyName, op: &OpId, driven: &mut Driven<R::Reply>) {
        let mut writes = self.unknown_writes.lock();
        if !driven.is_unknown() {
            return writes.close(key, op);
        }
        let (Some(outcome), Err(ended)) = (writes.outcome(key, op), &mut driven.result) else { return };
        let asked = ended.failure.iter().map(|(node, _)| *node).chain(ended.silent.iter().copied());
        let Some(coordinator) = asked.chain(ended.unreached.iter().map(|it| it.node)).next() else { return };
        let reason = match outcome {
            OutcomeReply::NotApplied(NotAppliedWhy::Inapplicable(why)) => Reason::Inapplicable { why },
            OutcomeReply::NotApplied(_) => Reason::Settled,
            OutcomeReply::Applied { token: Some(token), result } => {
                let (level, epoch) = (Level::Linearizable, self.snapshot.load().ring.epoch());
                let (needed, replicas, versions, micros, hint_only, rounds) = Default::default();
                let receipt =
                    Receipt { level, coordinator, epoch, needed, replicas, versions, micros, hint_only, rounds };
                if let Some(reply) = R::applied_earlier(token, result, receipt) {
                    driven.result = Ok(reply);
                }
                return;
            }
            OutcomeReply::Applied { .. } | OutcomeReply::Unknown(_) => return,
        };
        (ended.outcome, ended.failure) = (Outcome::NotApplied, Some((coordinator, Failure::refused(reason))));
    }
}

//! Operations: the settings, checks, routing and errors that all requests share.
//!
//! `driver` sends the attempts, `local` tries the node in this process first, `clock` keeps the deadline, `ids` issues
//! operation ids, and `cluster_time` gives the ids their issue time.

pub(crate) mod clock;
pub(crate) mod cluster_time;
pub(crate) mod driver;
mod ids;
pub(crate) mod local;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Reason, Sized};
use quorate_protocol::api::validate::{check_key, check_length, check_ttl};
use quorate_protocol::client::idempotency;
use quorate_protocol::client::retry::Nature;
use quorate_protocol::membership::layout::Regions;
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::{Access, Attempt, BucketProperties, ClientId, Level, OpId, SealedContext};
use quorate_ring::{NodeId, PartitionId};
use tokio::time::timeout_at;

use crate::bucket::Bucket;
use crate::client::Inner;
use crate::error::{Error, Operation, Subject, Verb};
use crate::kv::resolver::Resolver;
use crate::kv::token::Token;
use crate::net::conditions::Limit;
use crate::net::routing;
use crate::net::topology::Snapshot;
use crate::operation::clock::Budget;
use crate::operation::driver::{Driven, Ended, Request, drive};
use crate::operation::ids::Issued;
use crate::session::{Full, Session, Turn, barrier};
use crate::transaction::drafts::Drafts;
use crate::transaction::receipt::Named;

/// The bucket that every cluster has.
pub(crate) const DEFAULT_BUCKET: &str = "default";

/// How an operation is to be done.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The bucket's own level if absent.
    pub(crate) level: Option<Level>,
    /// The level that was set before an option made the write linearizable, if that level needs more than consensus
    /// gives.
    pub(crate) raised_from: Option<Level>,
    pub(crate) deadline: Limit,
    pub(crate) session: Option<Session>,
    /// The only node that is asked, if one was named.
    pub(crate) via: Option<NodeId>,
    /// The fencing token that writes come with.
    pub(crate) fence: Option<Token>,
    /// An id that the caller has made for its one write, and has never sent.
    pub(crate) new_op: Option<Arc<OpId>>,
    /// The owner of the receipt of the caller's one write. The write's operation id is then its id without a receipt.
    pub(crate) receipt_owner: Option<Arc<ClientId>>,
    /// Commands and queries of collections belong to this transaction.
    pub(crate) drafts: Option<Arc<Drafts>>,
    /// Makes one value of siblings.
    pub(crate) resolver: Option<Resolver>,
}

impl Settings {
    /// Settings that name nothing but a deadline.
    pub(crate) fn new(deadline: Limit) -> Self {
        Self {
            level: None,
            raised_from: None,
            deadline,
            session: None,
            via: None,
            fence: None,
            new_op: None,
            receipt_owner: None,
            drafts: None,
            resolver: None,
        }
    }

    /// Returns the settings for the linearizable steps of an operation that has these settings.
    pub(crate) fn linearizable(&self, budget: Budget) -> Self {
        Self { level: Some(Level::Linearizable), via: self.via, ..Self::new(Limit::Given(budget.total_left())) }
    }

    /// Returns the settings for the steps of an operation that run at the operation's own level.
    pub(crate) fn at_own_level(&self, budget: Budget) -> Self {
        Self { level: self.level, ..self.linearizable(budget) }
    }

    /// Sets the deadline that the caller has given.
    pub(crate) fn set_deadline(&mut self, deadline: Duration) {
        self.deadline = Limit::Given(deadline);
    }

    /// Sets the level.
    pub(crate) fn set_level(&mut self, level: Level) {
        (self.level, self.raised_from) = (Some(level), None);
    }

    /// Makes writes linearizable without lowering the level that was named. Consensus waits only for a majority, so a
    /// write at a level such as `all` then also waits until the replicas of that level show it.
    pub(crate) fn raise(&mut self) {
        self.raised_from = self.level.filter(|named| named.needs_more_than_consensus()).or(self.raised_from);
        self.level = Some(Level::Linearizable);
    }

    /// The level of a command on a collection: `linearizable`, unless the command can merge, and either the caller has
    /// named a level or the bucket's own is weak or local.
    pub(crate) fn level_of_commands(&self, info: &BucketProperties, regions: &Regions) -> Level {
        self.level
            .unwrap_or_else(|| if regions.level(info).is_weak_or_local() { info.level } else { Level::Linearizable })
    }

    /// Returns the level of these settings, or else of the bucket, if `level` has the same [base](Level::base).
    /// Otherwise returns the base of `level`. `local_quorum` gets the client's region, if the client has one.
    pub(crate) fn scoped(&self, level: Level, info: Option<&BucketProperties>, inner: &Inner) -> Level {
        let region = || inner.link_settings.region();
        level.base().refined(match (self.level, info) {
            (Some(named), _) => named.in_region(region),
            (None, Some(info)) => inner.snapshot.load().regions.level_for(info, region),
            (None, None) => level,
        })
    }

    /// The level to put in a read. None leaves it to the node, which does not know the client's region.
    pub(crate) fn level_sent(&self, info: &BucketProperties, inner: &Inner) -> Option<Level> {
        let level = self.scoped(self.level.unwrap_or(info.level), Some(info), inner);
        (self.level.is_some() || level != level.base()).then_some(level)
    }

    /// Attaches a fencing token to writes. Only linearizable writes check it, so this raises the level.
    pub(crate) fn fence(&mut self, fence: Token) {
        self.fence = Some(fence);
        self.raise();
    }
}

/// A mutation that was answered.
pub(crate) struct Mutated<A> {
    /// The operation id under which the mutation succeeded.
    pub(crate) op: OpId,
    pub(crate) reply: A,
    pub(crate) sendings: u32,
}

/// One key of one bucket, with the settings for operations on that key.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) inner: Arc<Inner>,
    pub(crate) bucket: Arc<str>,
    pub(crate) key: Bytes,
    pub(crate) settings: Settings,
    /// The operation id of an earlier call that this one retries or asks about.
    pub(crate) sent_before: Option<OpId>,
    /// The caller's own name for its write.
    pub(crate) idempotency_key: Option<Bytes>,
}

impl Target {
    /// The operation for an error's text; made only when there is one.
    pub(crate) fn operation(&self, verb: Verb, info: Option<&BucketProperties>, op: Option<OpId>) -> Box<Operation> {
        let subject = Subject::Key(self.key.clone());
        let level = self.settings.level.or(info.map(|info| info.level));
        let operation =
            operation(verb, subject, &self.bucket, level.map(|it| self.settings.scoped(it, info, &self.inner)));
        Box::new(Operation { op: op.or(self.sent_before), was_sent_before: self.sent_before.is_some(), ..operation })
    }

    /// The error for an operation that the client itself refuses.
    pub(crate) fn invalid(&self, verb: Verb, info: Option<&BucketProperties>, reason: Reason) -> Error {
        Error::Invalid { operation: self.operation(verb, info, None), reason: Box::new(reason) }
    }

    /// The error for an option that the operation cannot apply, such as "expiry".
    pub(crate) fn unsupported(&self, verb: Verb, option: &'static str) -> Error {
        Error::Unsupported { operation: self.operation(verb, None, None), option }
    }

    /// Whether the write has an idempotency key, or retries a write that had one.
    pub(crate) fn is_named(&self) -> bool {
        self.idempotency_key.is_some()
            || self.settings.receipt_owner.is_some()
            || self.sent_before.as_ref().is_some_and(idempotency::has_receipt)
    }

    /// Gives the write the id that its idempotency key names. Another process may have sent that id, so the write
    /// counts as a retry. A write with a `context` stays eventual; any other becomes linearizable. Returns the
    /// idempotency key if the write stores a receipt.
    pub(crate) async fn name(
        &mut self,
        verb: Verb,
        (content, context): (Option<&[u8]>, Option<&SealedContext>),
        budget: Budget,
    ) -> Result<Option<Named>, Error> {
        let retried = self.sent_before.filter(idempotency::has_receipt);
        let named = match (&self.idempotency_key, &self.settings.receipt_owner, retried) {
            (Some(text), ..) if text.is_empty() => return Err(self.unsupported(verb, "empty idempotency key")),
            (Some(text), ..) => {
                let (user, context_bytes) = (self.inner.user.as_ref(), context.map(|it| &it.as_bytes()[..]));
                let op = idempotency::named(text, content.into_iter().chain(context_bytes), user, self.inner.now_ms());
                let op = if context.is_some() { OpId { lane: OpId::EVENTUAL, issued_ms: 0, ..op } } else { op };
                let owner = idempotency::owner(text, user);
                if self.sent_before.is_some_and(|given| ![op.client, owner].contains(&given.client)) {
                    return Err(self.unsupported(verb, "idempotency key beside another operation id"));
                }
                self.sent_before.get_or_insert(op);
                Named { owner, id_without_receipt: Some(op) }
            }
            (None, Some(owner), _) => Named {
                owner: **owner,
                id_without_receipt: self.sent_before.or(self.settings.new_op.as_deref().copied()),
            },
            (None, None, Some(op)) => Named { owner: op.client, id_without_receipt: None },
            (None, None, None) => return Ok(None),
        };
        if context.is_none() {
            self.settings.raise();
        }
        if retried.is_some() {
            return Ok(Some(named));
        }
        // The id without a receipt would lead a retry past the receipt.
        let operation = Operation { op: None, ..*self.operation(verb, None, None) };
        let has_receipts =
            self.has_receipts(budget).await.map_err(|error| error.into_failure_of(Box::new(operation)))?;
        Ok(has_receipts.then_some(named))
    }

    /// The [base](Level::base) of the operation's level, or of the bucket's.
    pub(crate) fn level(&self, info: &BucketProperties) -> Level {
        self.settings.level.map_or(info.level, Level::base)
    }

    /// The level to put in a request. `linearizable` is always explicit, because retries depend on it.
    pub(crate) fn level_sent(&self, info: &BucketProperties) -> Option<Level> {
        let is_linearizable = self.level(info) == Level::Linearizable;
        if is_linearizable { Some(Level::Linearizable) } else { self.settings.level_sent(info, &self.inner) }
    }

    /// Sends a mutation under a new operation id, or retries the mutation under the id of an earlier call. If the key
    /// refuses a new id as too old and has not applied the mutation, the mutation gets a later id.
    pub(crate) async fn mutate<R: Request>(
        &self,
        verb: Verb,
        (snapshot, info): (&Snapshot, &BucketProperties),
        budget: Budget,
        request: impl Fn(OpId, Attempt) -> R,
    ) -> Result<Mutated<R::Reply>, Error> {
        let partition = snapshot.ring.partitions().of_key(&self.key);
        let (given, mut after_ms) = (self.sent_before.or(self.settings.new_op.as_deref().copied()), 0);
        let (inner, key) = (&self.inner, &KeyName { bucket: info.id, key: self.key.clone() });
        if self.sent_before.is_none() && self.level(info) == Level::Linearizable && inner.to_settle(key).is_some() {
            let settled = Box::pin(inner.settle_first(key, (snapshot, info), self.settings.via, budget)).await;
            settled.map_err(|ended| ended.into_error(self.operation(verb, Some(info), given), budget))?;
        }
        loop {
            let (name, attempt) = match given {
                Some(op) => (Issued::given(inner, key, op), Attempt(self.sent_before.is_some().into())),
                None => match Issued::new(inner, key, self.level(info), after_ms) {
                    Ok(name) => (name, Attempt(0)),
                    Err(source) => {
                        return Err(Error::TooManyWrites { operation: self.operation(verb, Some(info), None), source });
                    }
                },
            };
            let op = name.op;
            let mut driven =
                inner.send(&request(op, attempt), (snapshot, info), partition, self.settings.via, budget).await;
            if self.sent_before.is_some() {
                inner.end_retry::<R>(key, &op, &mut driven);
            }
            // The key remembers an operation id until its request slot has ended, so a retry after a failed wait is not
            // applied again.
            if let (Some(level), Ok(_)) = (self.settings.raised_from, &driven.result) {
                Box::pin(self.wait_for_replicas(level, (verb, Some(op)), budget)).await?;
            }
            name.end(&driven);
            match driven.result {
                Ok(reply) => return Ok(Mutated { op, reply, sendings: driven.sendings }),
                Err(Ended { forgotten_until_ms: Some(until_ms), .. }) if given.is_none() => after_ms = until_ms,
                Err(ended) => return Err(ended.into_error(self.operation(verb, Some(info), Some(op)), budget)),
            }
        }
    }

    /// Waits until the replicas that a write at `level` needs show a linearizable write that was chosen.
    pub(crate) async fn wait_for_replicas(
        &self,
        level: Level,
        (verb, op): (Verb, Option<OpId>),
        budget: Budget,
    ) -> Result<(), Error> {
        let settings = Settings { via: self.settings.via, ..Settings::new(Limit::Given(budget.total_left())) };
        let bucket = Bucket { inner: Arc::clone(&self.inner), name: Arc::clone(&self.bucket), settings };
        barrier::until_shown(bucket, &self.key, level, budget).await.map_err(|error| {
            let write = Operation { level: Some(level), was_sent_before: true, ..*self.operation(verb, None, op) };
            error.into_unknown_outcome_of(Box::new(write))
        })
    }

    /// Looks up the bucket, and refuses a key or level that the bucket cannot serve.
    pub(crate) async fn prepare(
        &self,
        verb: Verb,
        access: Access,
        budget: Budget,
    ) -> Result<(Arc<Snapshot>, Arc<BucketProperties>), Error> {
        check_key(&self.key).map_err(|reason| self.invalid(verb, None, reason))?;
        let (snapshot, info) =
            self.inner.bucket(&self.bucket, budget).await.map_err(|reason| self.invalid(verb, None, reason))?;
        let named = self.settings.raised_from.or(self.settings.level);
        check_level(named, access, &info).map_err(|reason| self.invalid(verb, Some(&info), reason))?;
        if self.settings.via.is_some_and(|via| !snapshot.links.contains_key(&via)) {
            return Err(Error::UnknownNode { operation: self.operation(verb, Some(&info), None) });
        }
        Ok((snapshot, info))
    }

    /// Takes the session's lock on the key, if there is a session.
    pub(crate) async fn turn(
        &self,
        verb: Verb,
        info: &BucketProperties,
        budget: Budget,
    ) -> Result<Option<Turn>, Error> {
        let Some(session) = &self.settings.session else { return Ok(None) };
        let operation = || self.operation(verb, Some(info), None);
        match timeout_at(budget.end(), session.turn(&self.bucket, &self.key)).await {
            Ok(Ok(turn)) => Ok(Some(turn)),
            Ok(Err(Full)) => Err(Error::SessionFull { operation: operation() }),
            Err(_elapsed) => {
                let (operation, micros) = (operation(), budget.elapsed_micros());
                Err(Error::TimedOut { outcome: operation.outcome_unsent(), operation, asked: Vec::new(), micros })
            }
        }
    }
}

pub(crate) fn operation(verb: Verb, subject: Subject, bucket: &str, level: Option<Level>) -> Operation {
    let bucket = (bucket != DEFAULT_BUCKET).then(|| bucket.to_owned());
    Operation { verb, subject, bucket, level, op: None, was_sent_before: false }
}

pub(crate) fn check_value(value: &Bytes) -> Result<(), Reason> {
    check_length(Sized::Value, value.len())
}

/// A time to live in milliseconds.
pub(crate) fn ttl_ms(ttl: Duration) -> Result<u64, Reason> {
    check_ttl(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}

/// Refuses a level that the bucket has too few replicas for, or that does not fit the access.
pub(crate) fn check_level(level: Option<Level>, access: Access, info: &BucketProperties) -> Result<(), Reason> {
    let level = level.unwrap_or(info.level);
    level.needed(access, info.replicas).map(drop).map_err(Reason::InvalidLevel)
}

impl Inner {
    /// Begins an operation with this deadline.
    pub(crate) fn budget(&self, deadline: Limit) -> Budget {
        self.clock.budget(self.link_settings.time_for(deadline))
    }

    /// Routes and runs one request about a partition. If `via` names a node, the request goes to that node alone.
    ///
    /// # Panics
    /// If the cluster has no node `via`.
    pub(crate) async fn run<R: Request>(
        self: &Arc<Self>,
        request: &R,
        (snapshot, info): (&Snapshot, &BucketProperties),
        partition: PartitionId,
        via: Option<NodeId>,
        budget: Budget,
    ) -> Result<R::Reply, Ended> {
        self.send(request, (snapshot, info), partition, via, budget).await.result
    }

    /// Like [`Self::run`], and also reports on the attempts.
    ///
    /// # Panics
    /// If the cluster has no node `via`.
    pub(crate) async fn send<R: Request>(
        self: &Arc<Self>,
        request: &R,
        (snapshot, info): (&Snapshot, &BucketProperties),
        partition: PartitionId,
        via: Option<NodeId>,
        budget: Budget,
    ) -> Driven<R::Reply> {
        self.send_after(None, request, (snapshot, info), partition, via, budget).await
    }

    /// Like [`Self::send`]. With a `first_failure`, the node `via` has had the first attempt.
    async fn send_after<R: Request>(
        self: &Arc<Self>,
        first_failure: Option<Box<Failure>>,
        request: &R,
        (snapshot, info): (&Snapshot, &BucketProperties),
        partition: PartitionId,
        via: Option<NodeId>,
        budget: Budget,
    ) -> Driven<R::Reply> {
        self.check_links_soon(budget.started);
        let (draw, level) = (rand::random(), request.level().unwrap_or(info.level));
        let mut candidates = via.map(|node| vec![snapshot.link(node)]).unwrap_or_else(|| {
            let (replicas, others) = snapshot.placed(info, partition, level.region());
            let now = budget.clock.now();
            if request.wants_ring_order() {
                routing::in_ring_order(&replicas, others, |link| link.health.standing(now))
            } else {
                let seed = self.link_settings.affinity.filter(|_| request.nature() == Nature::Read);
                let nodes = replicas.iter().map(|link| link.node);
                let draw = seed.map_or(draw, |seed| routing::with_affinity(draw, nodes, seed, now.0));
                let mut candidates = routing::order(&replicas, others, |link| link.health.standing(now), draw);
                if !snapshot.in_zone.is_empty() {
                    let is_near = |node| snapshot.in_zone.contains(&node) && replicas.iter().any(|it| it.node == node);
                    candidates.sort_by_key(|link| !(is_near(link.node) && link.health.standing(now).answers()));
                }
                candidates
            }
        });
        if let Some(region) = level.region() {
            // A remote coordinator needs the local replicas too, even the replicas that failed lately.
            candidates.sort_by_key(|link| snapshot.regions.of(link.node) != Some(region));
        }
        let is_far = snapshot.is_far(candidates[0].node, level)
            || (snapshot.regions.is_empty() && self.link_settings.round_trip_micros() > 0);
        let driven = drive((request, info.level, is_far), &candidates, self, budget, draw, first_failure).await;
        let receipt = driven.result.as_ref().ok().and_then(R::receipt);
        // A failure carries no ring epoch, and a stale ring may have caused it.
        let has_failed = driven
            .result
            .as_ref()
            .is_err_and(|ended| ended.failure.as_ref().is_some_and(|(_, failure)| failure.reason.is_retryable()));
        if driven.had_link_trouble || has_failed || receipt.is_some_and(|receipt| receipt.epoch > snapshot.ring.epoch())
        {
            self.refresh_soon();
        }
        driven
    }
}

impl Ended {
    /// Converts the failure into the caller's error.
    pub(crate) fn into_error(self, operation: Box<Operation>, budget: Budget) -> Error {
        let Self { outcome, failure, unreached, silent, timed_out, .. } = self;
        if let Some((coordinator, failure)) = failure {
            return Error::Failed { operation, coordinator, failure: Box::new(failure), outcome };
        }
        if outcome == operation.outcome_unsent() && silent.is_empty() && !unreached.is_empty() {
            return Error::Unreachable { operation, nodes: unreached };
        }
        if timed_out {
            return Error::TimedOut { operation, asked: silent, micros: budget.elapsed_micros(), outcome };
        }
        Error::Lost { operation, asked: silent, outcome }
    }
}

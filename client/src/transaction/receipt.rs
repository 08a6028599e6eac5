//! Writes with an idempotency key. Each write stores a [receipt], a hidden key that holds the write's answer. A repeat
//! of the write is answered from the receipt.
//!
//! Every interface reaches this module, since the gateways are clients too.
//!
//! **Rules** for a write of one key:
//! - Commit the write together with its receipt, which must be absent.
//! - *Upon an abort*: read the receipt. If it belongs to a write with the same content, give its answer. Otherwise
//!   refuse.
//! - *Upon a refusal, such as a failed condition, while there is no receipt*: store the refusal as the receipt, so that
//!   no late copy of the write is applied. A write with other content, or with another condition, may replace that
//!   receipt.
//! - *Upon a key that remembers the write from before there were receipts*: give that answer.
//! - A write with a context is eventual, and cannot be part of a transaction. It reads its receipt first, and stores it
//!   afterwards, both at its own level. In between, its operation id tells a retry from a new write.
//! - At a strict level, such a write first stores when it has *begun*. Every attempt can then state its age. Without an
//!   age, replicas that have ever restarted could not rule out an attempt that they have forgotten.
//!
//! A transaction of the caller adds its receipt in `commit::named`.

pub(crate) mod content;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt};
use quorate_protocol::client::idempotency::{self, visible_receipt};
use quorate_protocol::client::retry::Nature;
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::paxos::{Expect, Token};
use quorate_protocol::transaction::receipt::{self, Answer, Content, Stored};
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::version::hlc::AHEAD_MS_MAX;
use quorate_protocol::{Attempt, Body, ClientId, Level, OpId, ProtocolVersion, SealedContext};
use quorate_rpc::kv::{ChangeReply, Changed, KeyReply, NotAppliedWhy, UnknownWhy, WriteReply};

use super::commit::Commit;
use super::outcome::TransactionError;
use super::updates::Expiry;
use crate::bucket::Bucket;
use crate::error::{Error, Operation, Verb};
use crate::kv::context::Context;
use crate::kv::fate::Fate;
use crate::kv::get::Read;
use crate::net::link::{Channel, call_context};
use crate::operation::clock::Budget;
use crate::operation::driver::{CallResult, Request};
use crate::operation::{Mutated, Target};

/// The longest context that a receipt keeps. A repeat gets an empty context in place of a longer one.
const CONTEXT_BYTES_MAX: usize = receipt::GIVEN_BYTES_MAX / 2;

/// The idempotency key of a write of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Named {
    pub(crate) owner: ClientId,
    /// The id that the write has in a cluster without receipts. `None` for a retry that has only the id of an error.
    pub(crate) id_without_receipt: Option<OpId>,
}

/// A linearizable write of one key.
pub(crate) struct Wanted {
    pub(crate) expect: Option<Expect>,
    pub(crate) update: Update,
    pub(crate) ttl: Option<Duration>,
    /// Whether the caller sees the context of the answer, which costs a read.
    pub(crate) needs_context: bool,
}

/// One call that works on the receipt of a write of one key.
pub(crate) struct Once<'a> {
    target: &'a Target,
    verb: Verb,
    named: Named,
    /// The key of the receipt.
    name: Bytes,
    content: Content,
    /// The id that the errors of this call give.
    pub(crate) op: OpId,
    budget: Budget,
}

impl<'a> Once<'a> {
    pub(crate) fn new(target: &'a Target, verb: Verb, named: Named, content: Content, budget: Budget) -> Self {
        let op = idempotency::of_receipt(named.owner, &content, target.inner.now_ms());
        let op =
            target.sent_before.filter(|given| idempotency::has_receipt(given) || given.is_eventual()).unwrap_or(op);
        Self { target, verb, named, name: receipt::name(named.owner, Some(&target.key)), content, op, budget }
    }

    /// Applies a linearizable write, unless it has a receipt.
    pub(crate) async fn change(&self, wanted: Wanted) -> Result<ChangeReply, Error> {
        let (answer, is_first) = self.decide(&wanted).await?;
        let (token, result) = match answer {
            Answer::Applied { token, result } => (token, result),
            Answer::Conflict(token) => return self.conflict(token, is_first).await,
            other => return Err(self.error_of(&other)),
        };
        if let Some(level) = self.target.settings.raised_from {
            Box::pin(self.target.wait_for_replicas(level, (self.verb, Some(self.op)), self.budget)).await?;
        }
        let read = match (self.target.settings.session.is_some(), wanted.needs_context && is_first) {
            (true, _) => Some(self.read_key().await.map_err(|error| self.unknown(error))?),
            (false, true) => self.read_key().await.ok(),
            (false, false) => None,
        };
        // The context of a later version covers writes that the caller has never seen.
        let read = read.filter(|read| is_first && read.token() == Some(token.into()));
        Ok(self.reply(Changed::Applied { result }, token, read.as_ref()))
    }

    /// Returns the answer to the write, and whether this call has made that answer.
    async fn decide(&self, wanted: &Wanted) -> Result<(Answer, bool), Error> {
        let condition = postcard::to_vec(&(&wanted.expect, self.target.settings.fence.map(Token::from)));
        let as_refused = idempotency::content([&self.content[..], &condition.expect("it can be encoded")]);
        let mut held = None;
        loop {
            let refusal = match self.commit(wanted, held.as_ref()).await? {
                Ok(answer) => return Ok((answer, true)),
                Err(refusal) => refusal,
            };
            let found = self.stored(&self.bucket()).await?.1;
            match &found {
                Some(stored) if stored.is_refusal() && stored.content != as_refused => {}
                Some(stored) if stored.is_refusal() => return Ok((stored.answer.clone(), false)),
                Some(stored) => return Ok((self.repeated(stored)?, false)),
                None => {}
            }
            if let Some(answer) = self.answer_without_receipt().await? {
                return Ok((answer, false));
            }
            if let Some(answer) = self.as_answer(refusal, wanted).await?
                && self.store(Stored { content: as_refused, answer: answer.clone() }, found.as_ref()).await?
            {
                return Ok((answer, true));
            }
            held = found;
        }
    }

    /// Commits the write with its receipt, which must still be as it was `held`. The inner error is an abort.
    async fn commit(&self, wanted: &Wanted, held: Option<&Stored>) -> Result<Result<Answer, TransactionError>, Error> {
        let Wanted { expect, update, ttl, .. } = wanted;
        let unapplied = |op| Expect::Unapplied { op, and: expect.clone().map(Box::new) };
        let expect = self.named.id_without_receipt.map(unapplied).or_else(|| expect.clone());
        let commit = self.storing(&Stored { content: self.content, answer: Answer::Awaited }, held);
        let mut commit = commit.until_written().with_plain_puts(true);
        let part = (Part { expect, update: Some(update.clone()) }, ttl.map_or(Expiry::OfUpdate, Expiry::After));
        commit.parts.insert(commit.name(&self.target.key), part);
        commit.bucket.settings.fence = self.target.settings.fence;
        match commit.commit(self.budget).await {
            Ok(committed) => {
                let answer = |it: &KeyReply| Answer::Applied { token: it.token, result: it.result.clone() };
                // A key that has forgotten the transaction gives no answer. The receipt has it.
                Ok(committed.reply(&self.target.key).map(answer).ok_or(TransactionError::Aborted))
            }
            Err(TransactionError::Failed { error, .. }) => Err(self.failed(error)),
            Err(abort) => Ok(Err(abort)),
        }
    }

    /// Returns the refusal to store for an abort. `None` if the write is to be tried again.
    async fn as_answer(&self, abort: TransactionError, wanted: &Wanted) -> Result<Option<Answer>, Error> {
        match (abort, &wanted.expect) {
            (TransactionError::Inapplicable { why: why @ Inapplicable::LogFull, .. }, _) => {
                Err(self.error_of(&Answer::Inapplicable(why)))
            }
            (TransactionError::Inapplicable { why, .. }, _) => Ok(Some(Answer::Inapplicable(why))),
            (TransactionError::Conflict { key }, Some(_)) if key == self.target.key => {
                let read = self.read_key().await.map_err(|error| self.failed(error))?;
                Ok(Some(Answer::Conflict(read.token().map(Token::from).unwrap_or_default())))
            }
            _ => Ok(None),
        }
    }

    /// Returns the answer that the key remembers, if it has applied the write without a receipt.
    async fn answer_without_receipt(&self) -> Result<Option<Answer>, Error> {
        let Some(op) = self.named.id_without_receipt else { return Ok(None) };
        Ok(match self.bucket().outcome(&self.target.key, op).await.map_err(|error| self.failed(error))? {
            Fate::Applied { token: Some(token), result } => Some(Answer::Applied { token: token.into(), result }),
            _ => None,
        })
    }

    /// Builds the reply to a compare-and-set that did not hold. A repeat gets no values: they may have changed since.
    async fn conflict(&self, token: Token, is_first: bool) -> Result<ChangeReply, Error> {
        let read = self.read_key().await.map_err(|error| self.failed(error))?;
        let read = is_first.then_some(&read);
        let token = read.and_then(Read::token).map_or(token, Token::from);
        let current = read.map(|read| read.values().cloned().collect());
        Ok(self.reply(Changed::Conflict { current, recorded: true }, token, read))
    }

    /// Applies an eventual write by `send`, unless it has a receipt.
    pub(crate) async fn write<F: Future<Output = Result<Mutated<WriteReply>, Error>>>(
        &self,
        level: Level,
        send: impl FnOnce(Budget) -> F,
    ) -> Result<Mutated<WriteReply>, Error> {
        let bucket = || Bucket { settings: self.target.settings.at_own_level(self.budget), ..self.bucket() };
        let store = |answer, seen: &Context| {
            let stored = Stored { content: self.content, answer };
            bucket().put(&self.name, stored.value()).context(seen).ttl(receipt::TTL)
        };
        let reader = if level == Level::Any { bucket().at_level(Level::One) } else { bucket() };
        let (mut budget, now_ms) = (self.budget, self.target.inner.now_ms());
        let (read, found) = self.stored(&reader).await?;
        if let Some(stored) = found.as_ref().filter(|stored| !stored.is_refusal()) {
            let (dot, context) = match self.repeated(stored)? {
                Answer::Written { dot, context } => (dot, context),
                Answer::Applied { .. } => (None, SealedContext::empty()),
                other => return Err(self.error_of(&other)),
            };
            let receipt = read.receipt().clone();
            if let Some(session) = &self.target.settings.session {
                reader.get(&self.target.key).session(session).await.map_err(|error| self.unknown(error))?;
            }
            let reply = WriteReply { dot, context, session: None, result: None, token: None, receipt };
            return Ok(Mutated { op: self.op, reply, sendings: 1 });
        }
        let mut seen = read.context().clone();
        if let Some(Stored { answer: Answer::Begun(at_ms), .. }) = found {
            budget.first_sent = Some((budget.started, (now_ms + AHEAD_MS_MAX).saturating_sub(at_ms) * 1_000));
        } else if level.is_strict() {
            // Whoever has sent the write had stored this receipt first, and so has begun after the read.
            budget.first_sent = Some((budget.started, 0));
            seen = store(Answer::Begun(now_ms), &seen).await.map_err(|error| self.failed(error))?.context().clone();
        }
        let sent = send(budget).await?;
        let reply = &sent.reply;
        let context = Some(reply.context.clone()).filter(|it| it.as_bytes().len() <= CONTEXT_BYTES_MAX);
        let answer = Answer::Written { dot: reply.dot, context: context.unwrap_or_else(SealedContext::empty) };
        store(answer, &seen).await.map_err(|error| self.unknown(error))?;
        Ok(sent)
    }

    /// Returns the outcome of the write whose error gave `op`. To settle the write, stores a receipt that says so.
    pub(crate) async fn outcome(target: &Target, op: OpId, settles: bool, budget: Budget) -> Result<Fate, Error> {
        let named = Named { owner: op.client, id_without_receipt: None };
        let once = Once::new(target, if settles { Verb::Settle } else { Verb::Outcome }, named, [0; _], budget);
        loop {
            let found = once.stored(&once.bucket()).await?.1;
            if let Some(Stored { content, answer }) = found.clone().filter(|stored| !stored.is_refusal()) {
                let is_same = idempotency::of_receipt(op.client, &content, op.issued_ms) == op;
                return Ok(match answer {
                    _ if !is_same => Fate::NotApplied(NotAppliedWhy::Settled),
                    Answer::Applied { token, result } => Fate::Applied { token: Some(token.into()), result },
                    Answer::Settled => Fate::NotApplied(NotAppliedWhy::Settled),
                    _ => Fate::Applied { token: None, result: None },
                });
            }
            if u128::from(target.inner.now_ms().saturating_sub(op.issued_ms)) >= receipt::TTL.as_millis() {
                return Ok(Fate::Unknown(UnknownWhy::Forgotten));
            }
            if !settles {
                return Ok(Fate::Unknown(UnknownWhy::NotContained));
            }
            if once.store(Stored { content: once.content, answer: Answer::Settled }, found.as_ref()).await? {
                return Ok(Fate::NotApplied(NotAppliedWhy::Settled));
            }
        }
    }

    /// Returns the answer of a receipt, unless that is of a write with other content.
    fn repeated(&self, stored: &Stored) -> Result<Answer, Error> {
        if stored.content == self.content || stored.answer == Answer::Settled {
            return Ok(stored.answer.clone());
        }
        let operation = Operation { op: None, was_sent_before: false, ..*self.operation() };
        Err(Error::IdempotencyKeyReused { operation: Box::new(operation) })
    }

    /// Reads the receipt. Concurrent eventual writes leave several, of which one with this content counts.
    async fn stored(&self, through: &Bucket) -> Result<(Read, Option<Stored>), Error> {
        let read = through.get(&self.name).await.map_err(|error| self.failed(error))?;
        let all = read.values().filter_map(|value| Stored::of(value));
        let stored = all.max_by_key(|stored| (!stored.is_refusal(), stored.content == self.content));
        Ok((read, stored))
    }

    /// Stores a receipt alone. Returns false if the receipt is no longer as it was `held`.
    async fn store(&self, stored: Stored, held: Option<&Stored>) -> Result<bool, Error> {
        match self.storing(&stored, held).commit(self.budget).await {
            Err(TransactionError::Failed { error, .. }) => Err(self.failed(error)),
            ended => Ok(ended.is_ok()),
        }
    }

    fn storing(&self, stored: &Stored, held: Option<&Stored>) -> Commit {
        let mut commit = self.bucket().commit();
        let expect = held.map_or(Expect::Absent, |held| Expect::Value(held.value()));
        commit.parts.insert(commit.name(&self.name), part(expect, stored.value()));
        commit
    }

    /// Reads the written key, which also enters the write into the session.
    async fn read_key(&self) -> Result<Read, Error> {
        let mut bucket = self.bucket();
        bucket.settings.session.clone_from(&self.target.settings.session);
        bucket.get(&self.target.key).await
    }

    fn bucket(&self) -> Bucket {
        let Target { inner, bucket, settings, .. } = self.target;
        Bucket { inner: Arc::clone(inner), name: Arc::clone(bucket), settings: settings.linearizable(self.budget) }
    }

    fn reply(&self, changed: Changed, token: Token, read: Option<&Read>) -> ChangeReply {
        let context = read.map_or_else(SealedContext::empty, |read| read.context().sealed().clone());
        let receipt = read.map_or_else(|| self.without_replicas(), |read| read.receipt().clone());
        ChangeReply { changed, token, context, session: None, receipt }
    }

    /// The answer to a transaction has no report on replicas, and does not name its coordinator.
    fn without_replicas(&self) -> Receipt {
        let Target { inner, bucket, key, settings, .. } = self.target;
        let snapshot = inner.snapshot.load();
        let first_replica = || {
            let (info, partition) = (snapshot.bucket(bucket)?, snapshot.ring.partitions().of_key(key));
            Some(snapshot.placed(&info, partition, None).0.first()?.node)
        };
        let coordinator = settings.via.or_else(first_replica).unwrap_or(snapshot.ring.members()[0].id);
        let (level, epoch, micros) = (Level::Linearizable, snapshot.ring.epoch(), self.budget.elapsed_micros());
        let (needed, replicas, versions, hint_only, rounds) = Default::default();
        Receipt { level, coordinator, epoch, needed, replicas, versions, micros, hint_only, rounds }
    }

    fn error_of(&self, answer: &Answer) -> Error {
        let (operation, coordinator) = (self.operation(), self.without_replicas().coordinator);
        let reason = match *answer {
            Answer::Inapplicable(why) => Reason::Inapplicable { why },
            Answer::Settled => Reason::Settled,
            _ => return Error::Unreadable { operation, coordinator },
        };
        Error::Failed {
            operation,
            coordinator,
            failure: Box::new(Failure::refused(reason)),
            outcome: Outcome::NotApplied,
        }
    }

    fn operation(&self) -> Box<Operation> {
        self.target.operation(self.verb, None, Some(self.op))
    }

    /// Turns the failure of a step into that of the write.
    fn failed(&self, error: Error) -> Error {
        error.into_failure_of(self.operation())
    }

    /// Turns the failure of a step that follows the write into its unknown outcome.
    fn unknown(&self, error: Error) -> Error {
        error.into_failure_of(Box::new(Operation { was_sent_before: true, ..*self.operation() }))
    }
}

/// Returns the part of a transaction that stores a receipt.
pub(super) fn part(expect: Expect, value: Bytes) -> (Part, Expiry) {
    (Part { expect: Some(expect), update: Some(Update::Write(Body::Value(value))) }, Expiry::After(receipt::TTL))
}

impl Bucket {
    /// For gateways: returns the key of the receipt of a transaction with this idempotency key. That is a visible key
    /// if the cluster has no hidden receipts yet, or if such a key exists.
    ///
    /// # Errors
    /// The cluster has not answered.
    #[doc(hidden)]
    pub async fn receipt_key(&self, text: &[u8]) -> Result<Bytes, Error> {
        let budget = self.inner.budget(self.settings.deadline);
        let (visible, hidden) = (visible_receipt(text), self.hidden_receipt(text));
        if !self.target_of(hidden.clone()).has_receipts(budget).await? {
            return Ok(visible);
        }
        match (Self { settings: self.settings.linearizable(budget), ..self.clone() }).get(&visible).await {
            Ok(read) => Ok(if read.siblings().is_empty() { hidden } else { visible }),
            // No transaction of this user, or with so long a text, can have had a visible receipt.
            Err(error) if matches!(error.reason(), Some(Reason::Denied { .. } | Reason::TooLarge { .. })) => Ok(hidden),
            Err(error) => Err(error),
        }
    }

    pub(super) fn hidden_receipt(&self, text: &[u8]) -> Bytes {
        receipt::name(idempotency::owner(text, self.inner.user.as_ref()), None)
    }
}

impl Target {
    /// Whether the cluster has receipts. Until it has, each call asks: another client may store receipts by now.
    pub(crate) async fn has_receipts(&self, budget: Budget) -> Result<bool, Error> {
        let (inner, verb) = (&self.inner, Verb::Status);
        if inner.has_receipts.load(Ordering::Relaxed) {
            return Ok(true);
        }
        let found = inner.bucket(&self.bucket, budget).await;
        let (snapshot, info) = found.map_err(|reason| self.invalid(verb, None, reason))?;
        let partition = snapshot.ring.partitions().of_key(&self.key);
        let via = self.settings.via.filter(|via| snapshot.links.contains_key(via));
        let version = inner.run(&ClusterVersion, (&snapshot, &info), partition, via, budget).await;
        let version = version.map_err(|ended| ended.into_error(self.operation(verb, None, None), budget))?;
        Ok(inner.has_receipts.fetch_or(version.has_receipts(), Ordering::Relaxed) || version.has_receipts())
    }
}

/// The question for the cluster version.
#[derive(Clone)]
struct ClusterVersion;

impl Request for ClusterVersion {
    type Reply = ProtocolVersion;

    fn nature(&self) -> Nature {
        Nature::Read
    }

    fn sent_as(&self, _: Attempt, _: Option<u64>, _: u64) -> Self {
        Self
    }

    /// A node that cannot be asked is of an earlier release, and no cluster is ahead of a member.
    async fn call(self, channel: &Channel, left: Duration) -> CallResult<ProtocolVersion> {
        if !channel.version.has_receipts() {
            return Ok(Ok(channel.version));
        }
        match channel.calls.cluster_version(call_context(left)).await {
            Err(tarpc::client::RpcError::Server(refusal)) => Ok(Err(quorate_rpc::kv::reason_of(&refusal).into())),
            answer => answer.map(Ok),
        }
    }

    fn receipt(_: &ProtocolVersion) -> Option<&Receipt> {
        None
    }
}

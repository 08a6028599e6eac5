//! Writes: putting and deleting one key.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::api::collection::{Command, Counter};
use quorate_protocol::api::failure::{Outcome, Reason, Receipt};
use quorate_protocol::api::validate::{check_commands, check_write};
use quorate_protocol::client::idempotency;
use quorate_protocol::paxos::Function;
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::transaction::votes::Update;
use quorate_protocol::{Access, Body, BucketProperties, Dot, Level, OpId, Tick};
use quorate_rpc::kv::{ChangeReply, Changed as Became, Edit, WriteContext, WriteReply, WriteRequest};
use serde::Serialize;

use crate::error::{Error, Verb};
use crate::kv::change::Changed;
use crate::kv::context::Context;
use crate::kv::json::{self, Unencodable};
use crate::kv::token::Token;
use crate::net::topology::Snapshot;
use crate::operation::clock::Budget;
use crate::operation::{Mutated, Target, check_value, ttl_ms};
use crate::session::Session;
use crate::transaction::receipt::{Named, Once, Wanted, content};

/// A put or delete to be sent by `.await`. A delete writes a tombstone.
#[derive(Clone, Debug)]
#[must_use = "a write is sent by `.await`"]
pub struct Write {
    target: Target,
    verb: Verb,
    body: Body,
    ttl: Option<Duration>,
    context: WriteContext,
    /// An edit to apply instead of writing `body`.
    command: Option<Command>,
    batch_sent_at: Option<Tick>,
    removes_expired: bool,
    /// A command that can merge does so at the bucket's own level too.
    is_merging: bool,
    unencodable: Unencodable,
}

impl Write {
    pub(crate) fn new(target: Target, body: Body) -> Self {
        let verb = if body.value().is_some() { Verb::Put } else { Verb::Delete };
        Self {
            target,
            verb,
            body,
            ttl: None,
            context: WriteContext::Blind,
            command: None,
            batch_sent_at: None,
            removes_expired: true,
            is_merging: false,
            unencodable: None,
        }
    }

    pub(crate) fn json(target: Target, value: &(impl Serialize + ?Sized)) -> Self {
        let (body, unencodable) = json::body(value);
        Self { unencodable, ..Self::new(target, body) }
    }

    pub(crate) fn edit(target: Target, command: Command) -> Self {
        Self { verb: Verb::Edit, command: Some(command), ..Self::new(target, Body::Tombstone) }
    }

    /// The level, instead of the client's or the bucket's: `Level::One`, `Level::LOCAL_QUORUM`, `Level::within(..)`.
    pub fn at_level(mut self, level: Level) -> Self {
        self.target.settings.set_level(level);
        self
    }

    /// The total deadline, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.target.settings.set_deadline(deadline);
        self
    }

    /// The value expires after this time, from a millisecond to a hundred years. The key then counts as deleted. The
    /// nodes' clocks decide, not the client's. A later put replaces both the value and its time to live. A
    /// delete and a command refuse an expiry.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Does nothing if the key was changed with a greater fencing token: this holder has lost the lock, and a later
    /// holder has written. The write is linearizable. Guard a key by one lock: only tokens of the same one compare.
    ///
    /// A level that was set earlier, such as `all`, still holds: the write also waits until the replicas of that level
    /// show the write.
    pub fn fence(mut self, fence: impl Into<Token>) -> Self {
        self.target.settings.fence(fence.into());
        self
    }

    /// Makes the write replace the values that this context has seen, and nothing else. Do not use a context at
    /// `linearizable`, where a write replaces all that was ordered before it: there, use [`crate::Bucket::cas`] with a
    /// token.
    pub fn context(mut self, context: &Context) -> Self {
        self.context = WriteContext::Seen(context.sealed().clone());
        self
    }

    /// Makes the write replace nothing: every other value stays as a sibling, up to the bucket's limit. This is the raw
    /// behaviour of Dynamo.
    pub fn concurrent(mut self) -> Self {
        self.context = WriteContext::Concurrent;
        self
    }

    /// Makes an eventual command on an expired collection fail with [`Inapplicable::Expired`]. Without this option, the
    /// client repeats the command at `linearizable`.
    pub fn unless_expired(mut self) -> Self {
        self.removes_expired = false;
        self
    }

    /// For Redis listeners: makes a command merge at the bucket's own level, as if the caller had named that level.
    #[doc(hidden)]
    pub fn merging(mut self) -> Self {
        self.is_merging = true;
        self
    }

    /// Makes the session see this write.
    pub fn session(mut self, session: &Session) -> Self {
        self.target.settings.session = Some(session.clone());
        self
    }

    /// Retries an earlier call under its operation id ([`Error::op`]). Pass the same value, context and level. The
    /// write takes effect now, unless it already has.
    ///
    /// Even the first attempt counts as a retry: the coordinator searches for the operation before it writes. The
    /// client sends it at once, because a call fails only when none of its attempts can begin any more.
    pub fn op_id(mut self, op: OpId) -> Self {
        self.target.sent_before = Some(op);
        self
    }

    /// Names the write by the caller's own text, such as an order number. The write is applied once, whichever process
    /// of this user repeats it within 24 hours: a repeat gets the first answer. The same text with another value for
    /// this key fails with [`Error::IdempotencyKeyReused`].
    ///
    /// With a context, the write keeps its level. Without one it is linearizable, and a level such as `all` still
    /// holds, as beside a [fence](Self::fence).
    pub fn idempotency_key(mut self, text: impl AsRef<[u8]>) -> Self {
        self.target.idempotency_key = Some(Bytes::copy_from_slice(text.as_ref()));
        self
    }

    /// Retries a write that may have been applied in a batch.
    pub(crate) fn after_batch(self, op: OpId, sent_at: Tick) -> Self {
        Self { batch_sent_at: Some(sent_at), ..self.op_id(op) }
    }

    async fn send_and_expire(mut self) -> Result<Written, Error> {
        let sent = Box::pin(self.clone().send()).await;
        // Only Paxos may expire a collection: the coordinator may have missed a later expiry.
        let has_expired = |error: &Error| {
            error.outcome() == Outcome::NotApplied
                && error.reason() == Some(&Reason::Inapplicable { why: Inapplicable::Expired })
        };
        if sent.as_ref().is_err_and(has_expired) {
            self.target.settings.raise();
            Box::pin(self.send()).await
        } else {
            sent
        }
    }

    /// Refuses the options that the write cannot apply.
    fn check_options(&self) -> Result<(), Error> {
        if let Some(problem) = self.unencodable.clone() {
            return Err(Error::Json { operation: self.target.operation(self.verb, None, None), problem });
        }
        if self.ttl.is_some() && self.verb != Verb::Put {
            return Err(self.target.unsupported(self.verb, "expiry"));
        }
        if self.command.is_some() && self.context != WriteContext::Blind {
            return Err(self.target.unsupported(self.verb, "context"));
        }
        Ok(())
    }

    async fn send(mut self) -> Result<Written, Error> {
        self.check_options()?;
        let Self { ref mut target, verb, ref body, ttl, ref context, ref command, .. } = self;
        let mut budget = target.inner.budget(target.settings.deadline);
        budget.first_sent = self.batch_sent_at.map(|at| (at, 0));
        let checked = body.value().map_or(Ok(()), check_value).and_then(|()| ttl.map(ttl_ms).transpose());
        let checked = check_commands(command.as_slice()).and(checked);
        let ttl_ms = checked.map_err(|reason| target.invalid(verb, None, reason))?;
        let (snapshot, info) = target.prepare(verb, Access::Write, budget).await?;
        if let Some(command) = command {
            let is_exact_count = matches!(command, Command::Add(..)) && info.counts == Counts::Linearizable;
            let by_default = target.settings.level_of_commands(&info, &snapshot.regions);
            if is_exact_count || !command.merges() {
                target.settings.set_level(Level::Linearizable);
            } else if by_default == Level::Linearizable && !self.is_merging {
                target.settings.level = Some(Level::Linearizable);
            }
        }
        let mut named = None;
        if target.is_named() {
            let content =
                command.as_ref().map(|it| content_of_command(&target.key, it)).or_else(|| body.value().cloned());
            let seen = if let WriteContext::Seen(seen) = context { Some(seen) } else { None };
            named = Box::pin(target.name(verb, (content.as_deref(), seen), budget)).await?;
        }
        check_write(target.level(&info), *context == WriteContext::Blind, info.write_mode, info.name.as_str())
            .map_err(|reason| target.invalid(verb, Some(&info), reason))?;
        let level = target.settings.scoped(target.level(&info), Some(&info), &target.inner);
        let send = |budget| self.send_checked((&snapshot, &info), (level, ttl_ms), budget);
        let Mutated { op, reply, sendings } = match named {
            Some(named) => Box::pin(self.with_receipt((named, level.base()), budget, send)).await?,
            None => send(budget).await?,
        };
        Ok(Written::new(op, level, reply, sendings))
    }

    async fn send_checked(
        &self,
        (snapshot, info): (&Snapshot, &BucketProperties),
        (level, ttl_ms): (Level, Option<u64>),
        budget: Budget,
    ) -> Result<Mutated<WriteReply>, Error> {
        let Self { target, verb, body, context, command, .. } = self;
        let guard = target.turn(*verb, info, budget).await?;
        let session = guard.as_ref().and_then(|guard| guard.seen());
        let request = |op, attempt| WriteRequest {
            bucket: info.id,
            key: target.key.clone(),
            body: body.clone(),
            ttl_ms,
            fence: target.settings.fence.map(Token::into),
            context: context.clone(),
            // Always sent: the level decides whether nodes remember the operation id.
            level: Some(level),
            op,
            attempt,
            session: session.clone(),
            micros_left: 0,
            begin_by: None,
            edit: command.clone().map(|command| Box::new(Edit { command, age_ms: 0 })),
            confirmed: None,
        };
        let mutated = target.mutate(*verb, (snapshot, info), budget, request).await?;
        let reply = &mutated.reply;
        if let Some(guard) = guard {
            let seen = reply.session.clone().unwrap_or_else(|| reply.context.clone());
            guard.remember(seen, body.value().is_some() || command.is_some());
        }
        Ok(mutated)
    }

    /// Applies the write unless it has a receipt. Only a write with a context is applied by `send`.
    async fn with_receipt<F: Future<Output = Result<Mutated<WriteReply>, Error>>>(
        &self,
        (named, level): (Named, Level),
        budget: Budget,
        send: impl FnOnce(Budget) -> F,
    ) -> Result<Mutated<WriteReply>, Error> {
        let edit = |command| Update::Modify(Function::Edit(vec![command]));
        let update = self.command.clone().map_or_else(|| Update::Write(self.body.clone()), edit);
        let once = Once::new(&self.target, self.verb, named, content::of_update(&update), budget);
        if self.context != WriteContext::Blind {
            return once.write(level, send).await;
        }
        let wanted = Wanted { expect: None, update, ttl: self.ttl, needs_context: self.command.is_none() };
        let ChangeReply { changed, token, context, session, receipt } = once.change(wanted).await?;
        let result = if let Became::Applied { result } = changed { result } else { None };
        let reply = WriteReply { dot: None, context, session, result, token: Some(token), receipt };
        Ok(Mutated { op: once.op, reply, sendings: 1 })
    }
}

/// Returns the bytes that distinguish one command from another in an operation id that an idempotency key names. The
/// gateway uses this function too, so neither the client nor the spelling of a command matters.
#[must_use]
pub fn content_of_command(key: &[u8], command: &Command) -> Bytes {
    if let Command::Add(Counter::Value, by) = command {
        return idempotency::words([&b"INCRBY"[..], key, by.to_string().as_bytes()]);
    }
    let command = content::without_spelling(command.clone());
    postcard::to_vec(&command).expect("a command can be encoded").into()
}

impl IntoFuture for Write {
    type Output = Result<Written, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        if self.command.is_some() && self.removes_expired {
            self.send_and_expire().boxed()
        } else {
            self.send().boxed()
        }
    }
}

/// The result of a write.
#[derive(Clone, Debug)]
pub struct Written {
    op: OpId,
    dot: Option<Dot>,
    context: Context,
    token: Option<Token>,
    result: Option<Bytes>,
    receipt: Receipt,
    sendings: u32,
}

impl Written {
    pub(crate) fn new(op: OpId, asked: Level, mut reply: WriteReply, sendings: u32) -> Self {
        reply.receipt.level = reply.receipt.level.refined(asked);
        let token = reply.token.map(Token::from);
        let WriteReply { dot, context, result, receipt, .. } = reply;
        Self { op, dot, context: context.into(), token, result, receipt, sendings }
    }

    /// The result of a change that set a value.
    pub(crate) fn by_change<T>(changed: &Changed<T>) -> Self {
        let (context, receipt) = (changed.context().clone(), changed.receipt().clone());
        Self { op: changed.op(), dot: None, context, token: Some(changed.token()), result: None, receipt, sendings: 1 }
    }

    /// The operation id, the same in every attempt. Do not retry with it: nodes forget the id of an answered
    /// linearizable write, and would apply the write again.
    pub fn op(&self) -> OpId {
        self.op
    }

    /// The level that was reached.
    pub fn level(&self) -> Level {
        self.receipt.level
    }

    /// The write's dot, which readers see as [`Sibling::dot`](crate::Sibling::dot). Absent at `linearizable`, which has
    /// a token instead.
    pub fn dot(&self) -> Option<Dot> {
        self.dot
    }

    /// Returns a context that covers this write and the writes that it had seen, but no other sibling. Pass the context
    /// to the write that replaces this one.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns the key's new version after a write at `linearizable`, which serves as a fencing token. Writes at other
    /// levels have no token.
    pub fn token(&self) -> Option<Token> {
        self.token
    }

    /// Returns the result of the write's [`Command`].
    pub fn result(&self) -> Option<&Bytes> {
        self.result.as_ref()
    }

    /// Returns the receipt of the write: the level and replicas that it reached, its hints and its times.
    pub fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// How many attempts this call made, over all nodes. At a weak level or with a context, several may have been
    /// applied: each is then a version with the same value.
    pub fn sendings(&self) -> u32 {
        self.sendings
    }
}

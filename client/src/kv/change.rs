//! Compare-and-set and built-in functions: atomic changes of one key that depend on its value.
//!
//! All these changes are linearizable and take no other level. **Promise.** Each change is applied at most once,
//! despite retries and faults: the nodes remember the operation id and the result.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::api::failure::Receipt;
use quorate_protocol::client::idempotency;
use quorate_protocol::paxos::Function;
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::votes::Update;
use quorate_protocol::{Access, Body, Level, OpId, paxos};
use quorate_rpc::kv::{ChangeReply, ChangeRequest, Changed as Became};
use serde::Serialize;

use crate::error::{Error, Verb};
use crate::kv::context::Context;
use crate::kv::json::{self, Unencodable};
use crate::kv::token::Token;
use crate::kv::value::IntoBytes;
use crate::operation::clock::Budget;
use crate::operation::{Mutated, Target, check_value, ttl_ms};
use crate::session::Session;
use crate::transaction::receipt::{Named, Once, Wanted, content};

/// The state that a compare-and-set expects the key to be in.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Expect {
    /// The key has not changed since the answer that returned this token.
    Token(Token),
    /// The key is absent or deleted.
    Absent,
    /// The key has exactly one value, which equals these bytes, or siblings of which the resolver makes these bytes.
    Value(Bytes),
}

impl Expect {
    /// Expects that the key has exactly this one value.
    pub fn value(value: impl IntoBytes) -> Self {
        Self::Value(value.into_bytes())
    }
}

impl From<Token> for Expect {
    fn from(token: Token) -> Self {
        Self::Token(token)
    }
}

impl From<Expect> for paxos::Expect {
    fn from(expect: Expect) -> Self {
        match expect {
            Expect::Token(token) => Self::Token(token.into()),
            Expect::Absent => Self::Absent,
            Expect::Value(value) => Self::Value(value),
        }
    }
}

/// The result of a compare-and-set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Cas<V = Bytes> {
    /// The key was as expected, and the value was set.
    Applied {
        /// The key's new version. It can serve as a fencing token, for example of a lock.
        token: Token,
    },
    /// The key was not as expected. Nothing was changed, and nothing will be.
    Conflict {
        /// The state that the key was in instead.
        current: Current<V>,
    },
}

/// The state of a key that a compare-and-set found in place of the expected state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Current<V = Bytes> {
    /// The values; empty if the key is absent. `None` if a retry found the recorded conflict of an earlier attempt: the
    /// values may have changed since.
    pub values: Option<Vec<V>>,
    /// The version that was compared with. A further compare-and-set may expect it.
    pub token: Token,
}

impl<V> Cas<V> {
    /// Whether the compare-and-set was applied.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Applied { .. })
    }
}

impl<V> Current<V> {
    /// The only value, if the values are known and there is exactly one.
    pub fn single(&self) -> Option<&V> {
        match self.values.as_deref() {
            Some([only]) => Some(only),
            _ => None,
        }
    }
}

/// A compare-and-set under construction, which still needs its expectation.
#[derive(Clone, Debug)]
#[must_use = "say what it expects"]
pub struct Compare {
    target: Target,
}

impl Compare {
    pub(crate) fn new(target: Target) -> Self {
        Self { target }
    }

    /// Sets the condition that must hold for the value to be set.
    pub fn expect(self, expect: impl Into<Expect>) -> Expecting {
        Expecting { target: self.target, expect: expect.into() }
    }
}

/// A compare-and-set under construction, which has its expectation and still needs the new value or a delete.
#[derive(Clone, Debug)]
#[must_use = "say what is set"]
pub struct Expecting {
    target: Target,
    expect: Expect,
}

impl Expecting {
    /// Sets this value, in place of all that is there.
    pub fn set(self, value: impl IntoBytes) -> Change<Cas> {
        self.write(Body::Value(value.into_bytes()))
    }

    /// Sets this value as JSON.
    pub fn set_json(self, value: &(impl Serialize + ?Sized)) -> Change<Cas> {
        let (body, unencodable) = json::body(value);
        Change { unencodable, ..self.write(body) }
    }

    /// Deletes all values of the key.
    pub fn delete(self) -> Change<Cas> {
        self.write(Body::Tombstone)
    }

    /// Sets a value with its expiry and media type, or deletes.
    pub fn write(self, body: Body) -> Change<Cas> {
        let change = paxos::Change::Cas { expect: self.expect.into(), body };
        Change::new(self.target, Verb::Cas, change, |reply| {
            let token = reply.token.into();
            Some(match &reply.changed {
                Became::Applied { .. } => Cas::Applied { token },
                Became::Conflict { current, .. } => {
                    Cas::Conflict { current: Current { values: current.clone(), token } }
                }
            })
        })
    }
}

/// A change to be sent by `.await`, which returns its result. [`Change::in_full`] adds the details.
#[derive(Clone, Debug)]
#[must_use = "a change is sent by `.await`"]
pub struct Change<T> {
    target: Target,
    verb: Verb,
    change: paxos::Change,
    ttl: Option<Duration>,
    read: fn(&ChangeReply) -> Option<T>,
    unencodable: Unencodable,
}

impl<T> Change<T> {
    fn new(mut target: Target, verb: Verb, change: paxos::Change, read: fn(&ChangeReply) -> Option<T>) -> Self {
        target.settings.set_level(Level::Linearizable);
        Self { target, verb, change, ttl: None, read, unencodable: None }
    }

    /// The value expires after this time, see [`Write::ttl`](crate::Write::ttl). An increment sets the expiry only
    /// if the key has none, so it counts within a fixed window. An append sets the expiry anew. Without this option,
    /// both keep the key's expiry. Changes that store no value refuse an expiry, and so does `set_if_greater`.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// The total deadline, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.target.settings.set_deadline(deadline);
        self
    }

    /// Does nothing if the key was changed with a greater fencing token, see [`Write::fence`](crate::Write::fence).
    pub fn fence(mut self, fence: impl Into<Token>) -> Self {
        self.target.settings.fence(fence.into());
        self
    }

    /// Makes the session see this change.
    pub fn session(mut self, session: &Session) -> Self {
        self.target.settings.session = Some(session.clone());
        self
    }

    /// Retries an earlier call whose outcome is unknown, under its operation id ([`Error::op`]). If the change was
    /// already applied, the node returns the original result. Otherwise it applies the change now.
    pub fn op_id(mut self, op: OpId) -> Self {
        self.target.sent_before = Some(op);
        self
    }

    /// Names the change by the caller's own text, such as an order number. The change is applied once, whichever
    /// process of this user repeats it within 24 hours: a repeat gets the first answer. The same text with another
    /// change of this key fails with [`Error::IdempotencyKeyReused`].
    pub fn idempotency_key(mut self, text: impl AsRef<[u8]>) -> Self {
        self.target.idempotency_key = Some(Bytes::copy_from_slice(text.as_ref()));
        self
    }

    /// Makes the change return its receipt, operation id, token and context too.
    pub fn in_full(self) -> InFull<T> {
        InFull { change: self }
    }

    /// Returns the change in the form that can carry its time to live.
    fn expiring(&self) -> Result<paxos::Change, Error> {
        let expiring = match self.change.clone() {
            change if self.ttl.is_none() || self.verb == Verb::Expire => Some(change),
            paxos::Change::Cas { body: Body::Tombstone, .. } | paxos::Change::Modify(Function::Expire(_)) => None,
            paxos::Change::Modify(function) => function.until(None).map(paxos::Change::Modify),
            change => Some(change),
        };
        expiring.ok_or_else(|| self.target.unsupported(self.verb, "expiry"))
    }

    /// Returns the bytes that distinguish this change from another in an operation id that an idempotency key names:
    /// the value, or the words of the command as HTTP takes them.
    fn content(&self) -> Option<Bytes> {
        let function = match &self.change {
            paxos::Change::Cas { body, .. } => return body.value().cloned(),
            paxos::Change::Modify(function) => function,
            _ => return None,
        };
        let text = |number: &dyn ToString| vec![Bytes::from(number.to_string())];
        let (name, arguments) = match function {
            Function::Increment(by) => ("INCRBY", text(by)),
            Function::Append(tail) => ("append", vec![tail.clone()]),
            Function::SetIfGreater(number) => ("set_if_greater", text(number)),
            Function::Log(LogChange::Push(entries)) => ("push", entries.clone()),
            _ => self.ttl.map_or(("persist", Vec::new()), |ttl| ("expire", text(&format!("{}ms", ttl.as_millis())))),
        };
        Some(idempotency::words([name.into(), self.target.key.clone()].into_iter().chain(arguments)))
    }

    /// A node compares with one value only. If it finds siblings that the resolver makes the expected value of, the
    /// compare-and-set is sent again, with the token of those siblings.
    async fn run(mut self, needs_context: bool) -> Result<Changed<T>, Error> {
        let budget = self.target.inner.budget(self.target.settings.deadline);
        let resolver = self.target.settings.resolver.clone();
        if let (Some(resolver), paxos::Change::Cas { expect, .. }) = (resolver, &self.change)
            && let paxos::Expect::Value(expected) = expect.clone()
        {
            let (first, found) = Box::pin(self.copy().send(needs_context, budget)).await?;
            if !found.is_some_and(|values| resolver.gives(&values, &expected)) {
                return Ok(first);
            }
            if let paxos::Change::Cas { expect, .. } = &mut self.change {
                *expect = paxos::Expect::Token(first.token.into());
            }
            self.target.sent_before = None;
        }
        Ok(self.send(needs_context, budget).await?.0)
    }

    /// A clone, whatever the type of the result.
    fn copy(&self) -> Self {
        Self {
            target: self.target.clone(),
            change: self.change.clone(),
            unencodable: self.unencodable.clone(),
            ..*self
        }
    }

    /// After a conflict, this also returns the values that the key has.
    async fn send(self, needs_context: bool, budget: Budget) -> Result<(Changed<T>, Option<Vec<Bytes>>), Error> {
        let (mut change, content) =
            (self.expiring()?, self.target.idempotency_key.as_ref().and_then(|_| self.content()));
        let Self { mut target, verb, ttl, read, unencodable, .. } = self;
        if let Some(problem) = unencodable {
            return Err(Error::Json { operation: target.operation(verb, None, None), problem });
        }
        let ttl_ms = change
            .values()
            .try_for_each(check_value)
            .and_then(|()| ttl.map(ttl_ms).transpose())
            .map_err(|reason| target.invalid(verb, None, reason))?;
        let (snapshot, info) = target.prepare(verb, Access::Write, budget).await?;
        if let paxos::Change::Modify(Function::IncrementUntil(by, None)) = change
            && Box::pin(target.has_receipts(budget))
                .await
                .map_err(|it| it.into_failure_of(target.operation(verb, None, None)))?
        {
            change = paxos::Change::Modify(Function::IncrementWithin(by, None));
        }
        let named = match target.is_named() {
            true => Box::pin(target.name(verb, (content.as_deref(), None), budget)).await?,
            false => None,
        };
        // A change with a receipt enters the session by a read.
        let guard = if named.is_none() { target.turn(verb, &info, budget).await? } else { None };
        let session = guard.as_ref().and_then(|guard| guard.seen());
        let request = |op, attempt| ChangeRequest {
            bucket: info.id,
            key: target.key.clone(),
            change: change.clone(),
            ttl_ms,
            fence: target.settings.fence.map(Token::into),
            op,
            attempt,
            session: session.clone(),
            micros_left: 0,
            confirmed: None,
        };
        let mutated = match named {
            Some(named) => Box::pin(with_receipt((&target, verb, named), (&change, ttl), needs_context, budget)).await,
            None => target.mutate(verb, (&snapshot, &info), budget, request).await,
        };
        let Mutated { op, reply, .. } = mutated.map_err(Error::or_needs_upgrade)?;
        let value = read(&reply).ok_or_else(|| {
            let operation = target.operation(verb, Some(&info), Some(op));
            Error::Unreadable { operation, coordinator: reply.receipt.coordinator }
        })?;
        if let Some(guard) = guard {
            guard.remember(reply.session.unwrap_or_else(|| reply.context.clone()), true);
        }
        let found = if let Became::Conflict { current, .. } = reply.changed { current } else { None };
        let (token, context) = (reply.token.into(), reply.context.into());
        Ok((Changed { value, op, token, context, receipt: reply.receipt }, found))
    }
}

/// Applies a change unless it has a receipt.
async fn with_receipt(
    (target, verb, named): (&Target, Verb, Named),
    (change, ttl): (&paxos::Change, Option<Duration>),
    needs_context: bool,
    budget: Budget,
) -> Result<Mutated<ChangeReply>, Error> {
    let (expect, update) = match change.clone() {
        paxos::Change::Cas { expect, body } => (Some(expect), Update::Write(body)),
        paxos::Change::Modify(function) => (None, Update::Modify(function)),
        _ => unreachable!("a change compares and sets, or applies a function"),
    };
    let once = Once::new(target, verb, named, content::of_expiring(&update, ttl.is_some()), budget);
    let reply = once.change(Wanted { expect, update, ttl, needs_context }).await?;
    Ok(Mutated { op: once.op, reply, sendings: 1 })
}

impl Change<bool> {
    /// Changes when the value of a key expires. Returns whether the key has a value.
    pub(crate) fn expire(target: Target, ttl: Option<Duration>) -> Self {
        let verb = if ttl.is_some() { Verb::Expire } else { Verb::Persist };
        let change = paxos::Change::Modify(Function::Expire(None));
        let had_value = |reply: &ChangeReply| match &reply.changed {
            Became::Applied { result } => Some(result.is_some()),
            Became::Conflict { .. } => None,
        };
        Self { ttl, ..Self::new(target, verb, change, had_value) }
    }
}

impl Change<i64> {
    /// Adds to a decimal number; no value counts as 0.
    pub(crate) fn increment(target: Target, by: i64) -> Self {
        Self::new(target, Verb::Increment, paxos::Change::Modify(Function::Increment(by)), number)
    }

    /// Builds a change that stores a decimal number if that number is greater than the key's value.
    pub(crate) fn set_if_greater(target: Target, than: i64) -> Self {
        Self::new(target, Verb::SetIfGreater, paxos::Change::Modify(Function::SetIfGreater(than)), number)
    }
}

impl Change<u64> {
    pub(crate) fn of_log(target: Target, change: LogChange) -> Self {
        let verb = if matches!(change, LogChange::Push(_)) { Verb::Push } else { Verb::Trim };
        // A log that is not there has nothing to trim.
        let read =
            |reply: &ChangeReply| number(reply).or((reply.changed == Became::Applied { result: None }).then_some(0));
        Self::new(target, verb, paxos::Change::Modify(Function::Log(change)), read)
    }

    /// Appends bytes; no value counts as empty.
    pub(crate) fn append(target: Target, tail: Bytes) -> Self {
        Self::new(target, Verb::Append, paxos::Change::Modify(Function::Append(tail)), number)
    }
}

/// The number that a function returned.
fn number<N: std::str::FromStr>(reply: &ChangeReply) -> Option<N> {
    let Became::Applied { result: Some(result) } = &reply.changed else { return None };
    std::str::from_utf8(result).ok()?.parse().ok()
}

impl<T: Send + 'static> IntoFuture for Change<T> {
    type Output = Result<T, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.run(false).map(|changed| changed.map(|changed| changed.value)).boxed()
    }
}

/// A change to be sent by `.await`, which returns its result with all details.
#[derive(Clone, Debug)]
#[must_use = "a change is sent by `.await`"]
pub struct InFull<T> {
    change: Change<T>,
}

impl<T: Send + 'static> IntoFuture for InFull<T> {
    type Output = Result<Changed<T>, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.change.run(true).boxed()
    }
}

/// The result of a change, with its details.
#[derive(Clone, Debug)]
pub struct Changed<T> {
    /// The result of the change.
    pub value: T,
    op: OpId,
    token: Token,
    context: Context,
    receipt: Receipt,
}

impl<T> Changed<T> {
    /// The operation id, the same in every attempt. Do not retry with it: nodes forget the id of an answered change,
    /// and would apply the change again.
    pub fn op(&self) -> OpId {
        self.op
    }

    /// The key's version right after the change. After a conflict, the version that was checked.
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns a context that covers the change and all writes that the change had seen. The context covers nothing if
    /// an earlier attempt had applied the change.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns the receipt of the change: the replicas that it reached, its rounds and its times.
    pub fn receipt(&self) -> &Receipt {
        &self.receipt
    }
}

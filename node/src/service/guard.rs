//! Authorisation and quotas: checked for each call of a client before it begins.
//!
//! What a right allows and when a quota is reached is in [`quorate_protocol::admission::users`].

use std::ops::Range;

use bytes::Bytes;
use quorate_protocol::admission::quota::{Cost, Payer, Quota, Rates};
use quorate_protocol::admission::users::{Principal, Right, User};
use quorate_protocol::api::collection::{Command, Counter};
use quorate_protocol::api::failure::Reason;
use quorate_protocol::api::message::{
    ChangeRequest, CommitRequest, KeyPart, OutcomeRequest, Paging, QueryRequest, ReadRequest, SettleRequest, Sibling,
    WriteContext, WriteRequest,
};
use quorate_protocol::api::range::Followed;
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use quorate_protocol::paxos::Change;
use quorate_protocol::paxos::state::Function;
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::receipt;
use quorate_protocol::transaction::votes::{KeyName, Update};
use quorate_protocol::{Body, BucketId, ClientId, Level};
use smallvec::SmallVec;

use super::read;
use crate::task::lock;
use crate::{Env, Node};

/// How long a refusal for a quota is held back, in milliseconds. A client that tries again at once then costs little.
/// The time is random: refusals that leave together come back together, and others would wait behind that burst.
const REFUSAL_PAUSE_MS: Range<u64> = 50..250;

/// The number of keys of a scan that cost as much as one operation.
const KEYS_PER_OPERATION: u64 = 10;

/// Time-out for reading a key when a size quota is reached, in microseconds.
const READ_MICROS: u64 = 100_000;

/// The payers of a call, each with its rates.
pub type Payers = SmallVec<(Payer, Rates), 2>;

/// The rights and quotas that a call needs.
#[derive(Debug)]
pub enum Need<'a> {
    /// The need of a call to the node itself.
    Node(NodeCall<'a>),
    /// The caller must be the user that owns this client id.
    Client(ClientId),
    /// A right to some keys.
    Keys(Keys<'a>),
    /// A transaction.
    Several(Vec<Keys<'a>>),
}

/// A call that is about no key.
#[derive(Clone, Copy, Debug)]
pub enum NodeCall<'a> {
    /// A call that keeps the connection, or sends a batch. Each write of a batch is checked separately.
    Connect,
    /// A call that shows the node's status, or where keys live.
    Status,
    /// A call that shows the layout, or brings a change of it. The users in it and the change are checked separately.
    Layout,
    /// A call that shows users, their usage, or what they have done.
    Users,
    /// A call that starts an anti-entropy sync or a scrub.
    Heal,
    /// A call that reads a snapshot of all keys and users.
    Backup,
    /// A call that records a restore in the audit log.
    Restore,
    /// A call that injects faults.
    Faults,
    /// A call that changes the layout.
    Change(&'a LayoutChange),
}

impl NodeCall<'_> {
    /// Checks a call like [`NodeCall::check`], and that the node still trusts its list of users. Connections and
    /// status go on without that trust: clients find other nodes by them, and monitoring sees the outage.
    ///
    /// # Errors
    /// The principal may not make the call, or the list has expired.
    pub fn check_at(
        self,
        node: &Node<impl Env>,
        principal: &Principal,
        layout: &Layout,
        now_s: u64,
    ) -> Result<(), Reason> {
        if !matches!(self, Self::Connect | Self::Status) {
            node.check_trust(principal)?;
        }
        self.check(principal, layout, now_s)
    }

    /// Checks that `principal` may make this call at `now_s`.
    ///
    /// # Errors
    /// The principal's login is not valid, or the principal lacks a right.
    pub fn check(self, principal: &Principal, layout: &Layout, now_s: u64) -> Result<(), Reason> {
        let administers = |bucket| principal.may(layout, now_s, (Right::Admin, bucket, b""));
        match self {
            Self::Connect | Self::Status | Self::Layout => principal.logged_in(layout, now_s).map(drop),
            Self::Backup => principal.may(layout, now_s, (Right::Backup, None, b"")),
            Self::Users | Self::Heal | Self::Restore | Self::Faults => administers(None),
            Self::Change(change) => administers(change.bucket()),
        }
    }
}

/// An answer that is about to leave.
#[derive(Clone, Copy, Debug)]
pub enum Leaving<'a> {
    /// The reply to a watch on these keys. The request may be minutes old.
    News(&'a Followed),
    /// The reply to a read: its bytes, and its number of keys if it is a scan.
    Read(usize, usize),
    /// Any other reply, with its size in bytes. The call may have changed data, so the guard never withholds the reply.
    Other(usize),
}

/// A call about a key or a prefix.
#[derive(Debug)]
pub struct Keys<'a> {
    right: Right,
    bucket: BucketId,
    key: &'a Bytes,
    /// The client id in the call's operation id.
    client: Option<ClientId>,
    /// Whether the call counts against quotas.
    is_metered: bool,
    value: Option<Value<'a>>,
    /// The owner of the key, if the call reads a receipt or stores a proper one.
    receipt: Option<ClientId>,
}

/// The value of a write.
#[derive(Clone, Copy, Debug)]
struct Value<'a> {
    bytes: usize,
    /// The key's values that this value replaces. `None` if the call stores nothing.
    replaces: Option<&'a WriteContext>,
    /// Whether the value is pushed to a log, whose entries end up in further keys.
    is_pushed: bool,
}

impl<'a> Need<'a> {
    /// Returns the need of a read of a key or a prefix.
    #[must_use]
    pub fn read(bucket: BucketId, key: &'a Bytes) -> Self {
        Self::Keys(Keys::read(bucket, key))
    }

    /// Returns the need of a query, whose commands change nothing. The release of a pin is free.
    #[must_use]
    pub fn query(QueryRequest { read, steps, paging }: &'a QueryRequest) -> Self {
        let is_release = steps.is_empty() && matches!(paging, Paging::Next(_));
        Self::Keys(Keys { is_metered: !is_release, ..Keys::read(read.bucket, &read.key) })
    }

    /// Returns the need of a watch.
    #[must_use]
    pub fn follow(followed: &'a Followed) -> Self {
        Self::Keys(Keys { is_metered: false, ..Keys::read(followed.bucket, &followed.name) })
    }

    /// Returns the need of a write.
    #[must_use]
    pub fn write(request: &'a WriteRequest) -> Self {
        let value = match &request.edit {
            Some(edit) => Some(edited(std::slice::from_ref(&edit.command))),
            None => put(&request.body, &request.context),
        };
        let keys = Keys::written(request.bucket, &request.key, request.op.client, value);
        Self::Keys(keys.storing(request.edit.is_none().then_some(&request.body), request.ttl_ms))
    }

    /// Returns the need of a linearizable change.
    #[must_use]
    pub fn change(request: &'a ChangeRequest) -> Self {
        let value = match &request.change {
            Change::Write(body) | Change::Cas { body, .. } => put(body, &WriteContext::Blind),
            Change::Modify(function) => computed(function),
            // Clients may not make any other change.
            _ => None,
        };
        Self::Keys(Keys::written(request.bucket, &request.key, request.op.client, value))
    }

    /// Returns the need of a query for an operation's outcome.
    #[must_use]
    pub fn outcome(request: &'a OutcomeRequest) -> Self {
        Self::Keys(Keys::written(request.bucket, &request.key, request.op.client, None))
    }

    /// Returns the need of a transaction.
    #[must_use]
    pub fn commit(request: &'a CommitRequest) -> Self {
        let of_part = |KeyPart { key, part, ttl_ms }: &'a KeyPart| {
            let Some(update) = &part.update else {
                return Keys { client: Some(request.id.client), ..Keys::read(key.bucket, &key.key) };
            };
            let stored = update.body().and_then(|body| put(body, &WriteContext::Blind));
            let value = stored.or_else(|| computed(update.function()?));
            let body = if let Update::Write(body) | Update::Blind(body) = update { Some(body) } else { None };
            let keys = Keys::written(key.bucket, &key.key, request.id.client, value).storing(body, *ttl_ms);
            // A write and its receipt count as one operation.
            let is_beside_other = || request.parts.iter().any(|it| !receipt::is_receipt(&it.key.key));
            Keys { is_metered: !(keys.receipt.is_some() && is_beside_other()), ..keys }
        };
        Self::Several(request.parts.iter().map(of_part).collect())
    }

    /// Returns the need of a query for a transaction's outcome.
    #[must_use]
    pub fn settle(request: &'a SettleRequest) -> Self {
        let of_key = |key: &'a KeyName| Keys { client: Some(request.id.client), ..Keys::read(key.bucket, &key.key) };
        Self::Several(request.keys.iter().map(of_key).collect())
    }
}

impl<'a> Keys<'a> {
    fn read(bucket: BucketId, key: &'a Bytes) -> Self {
        Self {
            right: Right::Read,
            bucket,
            key,
            client: None,
            is_metered: true,
            value: None,
            receipt: receipt::owner(key),
        }
    }

    fn written(bucket: BucketId, key: &'a Bytes, client: ClientId, value: Option<Value<'a>>) -> Self {
        Self { right: Right::Write, client: Some(client), value, receipt: None, ..Self::read(bucket, key) }
    }

    /// Notes what a put stores. A proper receipt is short, and expires within a day.
    fn storing(self, body: Option<&Body>, ttl_ms: Option<u64>) -> Self {
        let is_proper = |_: &ClientId| {
            matches!(body, Some(Body::Value(value)) if value.len() <= receipt::GIVEN_BYTES_MAX)
                && ttl_ms.is_some_and(|ms| u128::from(ms) <= receipt::TTL.as_millis())
        };
        Self { receipt: receipt::owner(self.key).filter(is_proper), ..self }
    }
}

impl<'a> Value<'a> {
    fn new(bytes: usize, replaces: Option<&'a WriteContext>) -> Self {
        Self { bytes, replaces, is_pushed: false }
    }
}

/// Describes the value that a put stores, if any.
fn put<'a>(body: &Body, replaces: &'a WriteContext) -> Option<Value<'a>> {
    body.value().map(|value| Value::new(value.len(), Some(replaces)))
}

/// Describes the value that a function stores, if any.
fn computed(function: &Function) -> Option<Value<'static>> {
    let bytes = function.values().map(Bytes::len).sum();
    match function {
        Function::Append(_) | Function::AppendUntil(..) => Some(Value::new(bytes, Some(&WriteContext::Concurrent))),
        Function::Log(LogChange::Push(_)) => {
            Some(Value { is_pushed: true, ..Value::new(bytes, Some(&WriteContext::Concurrent)) })
        }
        Function::Increment(_)
        | Function::IncrementUntil(..)
        | Function::IncrementWithin(..)
        | Function::SetIfGreater(_) => Some(Value::new(bytes, Some(&WriteContext::Blind))),
        Function::Expire(_) | Function::Log(_) => None,
        Function::Edit(commands) => Some(edited(commands)),
    }
}

/// Describes the value that commands store. The value counts as growth even if it replaces entries; a plain counter
/// does not.
fn edited(commands: &[Command]) -> Value<'static> {
    let stores =
        |command: &Command| command.only_adds() || matches!(command, Command::AddScore { .. } | Command::Set(..));
    let bytes = commands.iter().map(|command| command.values().iter().map(Bytes::len).sum::<usize>()).sum();
    let is_counter = matches!(commands, [Command::Add(Counter::Value, _)]);
    let replaces = if is_counter { &WriteContext::Blind } else { &WriteContext::Concurrent };
    Value::new(bytes, commands.iter().any(stores).then_some(replaces))
}

/// Whether there is nothing to check for a caller.
#[must_use]
pub fn is_free(principal: &Principal, layout: &Layout) -> bool {
    *principal == Principal::Anybody && layout.access().quotas.is_empty()
}

/// Whether a caller must prove the cluster's secret to change the layout. A logged-in caller need not.
#[must_use]
pub fn needs_secret(principal: &Principal) -> bool {
    *principal == Principal::Anybody
}

/// Delays the refusal of a call that is over its quota, for a time that is `drawn` at random. The client then has that
/// much less to wait.
pub async fn hold_back(node: &Node<impl Env>, retry_after_ms: &mut u64, drawn: impl FnOnce(Range<u64>) -> u64) {
    let pause_ms = drawn(REFUSAL_PAUSE_MS);
    node.env.sleep_until(node.now().after(pause_ms * 1_000)).await;
    *retry_after_ms = retry_after_ms.saturating_sub(pause_ms).max(1);
}

/// Checks the calls of one caller.
pub struct Guard<'a, E: Env> {
    /// The node.
    pub node: &'a Node<E>,
    /// The caller.
    pub principal: &'a Principal,
    /// Seconds since 1970, by the clock that certificates are checked with.
    pub now_s: u64,
}

impl<E: Env> Guard<'_, E> {
    /// Waits until a call may begin. Returns who pays for its answer.
    ///
    /// # Errors
    /// The caller lacks a right or is beyond a quota, or the list of users has expired.
    pub async fn admit(&self, need: Need<'_>) -> Result<Payers, Reason> {
        let (layout, principal, now_s) = (self.node.layout(), self.principal, self.now_s);
        principal.logged_in(&layout, now_s)?;
        match need {
            Need::Node(call) => call.check_at(self.node, principal, &layout, now_s).map(|()| Payers::new()),
            Need::Client(client) => self.owns(client).then(Payers::new).ok_or(Reason::ForeignOperation),
            Need::Keys(keys) => self.admit_keys(&layout, keys).await,
            Need::Several(several) => {
                let mut payers = Payers::new();
                for keys in several {
                    let mut more = Box::pin(self.admit_keys(&layout, keys)).await?;
                    more.retain(|payer| !payers.contains(payer));
                    payers.extend(more);
                }
                Ok(payers)
            }
        }
    }

    /// Lets an answer leave the node, and charges the payers for the answer.
    ///
    /// # Errors
    /// The answer is withheld: the caller has lost its right, or the payers owe too much.
    pub async fn release(&self, payers: &Payers, answer: Leaving<'_>) -> Result<(), Reason> {
        let cost = |bytes, keys| Cost { operations: keys as u64 / KEYS_PER_OPERATION, bytes: bytes as u64 };
        match answer {
            Leaving::News(followed) => self.admit(Need::follow(followed)).await.map(drop),
            _ if payers.is_empty() => Ok(()),
            Leaving::Read(bytes, keys) => lock(&self.node.meters).hand_out(self.node.now(), payers, cost(bytes, keys)),
            Leaving::Other(bytes) => {
                lock(&self.node.meters).charge(self.node.now(), payers, cost(bytes, 0));
                Ok(())
            }
        }
    }

    /// Whether the operations of a client are the caller's.
    fn owns(&self, client: ClientId) -> bool {
        self.principal.user_name().is_none_or(|name| name.client(client) == client)
    }

    /// Whether a call is about a receipt of the caller. The caller may read it, and store it if it may write any key.
    fn is_own_receipt(&self, layout: &Layout, user: Option<&User>, keys: &Keys<'_>) -> bool {
        let writes = |user: &User| layout.buckets().values().any(|bucket| !user.writable(&bucket.name).is_empty());
        keys.receipt.is_some_and(|owner| self.owns(owner)) && (keys.right == Right::Read || user.is_none_or(writes))
    }

    async fn admit_keys(&self, layout: &Layout, keys: Keys<'_>) -> Result<Payers, Reason> {
        let (principal, now_s) = (self.principal, self.now_s);
        self.node.check_trust(principal)?;
        let user = principal.logged_in(layout, now_s)?;
        let bucket = layout.buckets().get(&keys.bucket).map(|bucket| &bucket.name);
        let is_own_receipt = self.is_own_receipt(layout, user, &keys);
        if !is_own_receipt {
            principal.may(layout, now_s, (keys.right, bucket, keys.key))?;
        }
        if !keys.client.is_none_or(|client| self.owns(client)) {
            return Err(Reason::ForeignOperation);
        }
        let of_user = principal.user_name().zip(user).filter(|(_, user)| user.quota != Quota::default());
        let of_bucket = bucket.and_then(|bucket| layout.access().quotas.get_key_value(bucket));
        let quotas = of_user.map(|(name, user)| (Payer::User(name.clone()), user.quota)).into_iter();
        let quotas: SmallVec<_, 2> =
            quotas.chain(of_bucket.map(|(name, quota)| (Payer::Bucket(name.clone()), *quota))).collect();
        let limited = quotas.iter().filter(|(_, quota)| keys.is_metered && quota.rates != Rates::default());
        let payers: Payers = limited.map(|(payer, quota)| (payer.clone(), quota.rates)).collect();
        if !payers.is_empty() {
            let cost =
                Cost { operations: 1, bytes: (keys.key.len() + keys.value.map_or(0, |value| value.bytes)) as u64 };
            let wait = lock(&self.node.meters).admit(self.node.now(), &payers, cost)?;
            if wait > 0 {
                self.node.env.sleep_until(self.node.now().after(wait)).await;
            }
        }
        if let Some(Value { bytes, replaces: Some(replaces), .. }) = keys.value.filter(|_| !is_own_receipt) {
            for (payer, quota) in quotas.iter().filter(|(_, quota)| quota.limits_size()) {
                self.check_size(&keys, (payer, quota), (bytes, replaces)).await?;
            }
        }
        Ok(payers)
    }

    /// Checks a size quota. A payer at its limit may still write what adds nothing; only then is the key read.
    async fn check_size(
        &self,
        keys: &Keys<'_>,
        (payer, quota): (&Payer, &Quota),
        (bytes, replaces): (usize, &WriteContext),
    ) -> Result<(), Reason> {
        let held = lock(&self.node.usage).of(payer);
        let Err(full) = quota.takes(payer, held, (true, true)) else { return Ok(()) };
        let (bucket, key) = (keys.bucket, keys.key.clone());
        // Replicas show a linearizable write a moment after it was acknowledged; two of them do so sooner than one.
        let request = ReadRequest {
            bucket,
            key,
            level: Some(Level::Quorum),
            seen: None,
            micros_left: READ_MICROS,
            shows_newest: false,
        };
        let Ok(found) = Box::pin(read(self.node, request)).await else { return Err(full) };
        let is_replaced = |sibling: &&Sibling| match replaces {
            WriteContext::Seen(sealed) => {
                self.node.settings.seal.open(bucket, keys.key, sealed).is_ok_and(|seen| seen.covers(sibling.dot))
            }
            WriteContext::Blind => true,
            WriteContext::Concurrent => false,
        };
        let size = |it: &Sibling| it.outline().map_or(it.value.len(), |outline| outline.bytes as usize);
        let freed = found.siblings.iter().filter(is_replaced).map(size).reduce(usize::saturating_add);
        let adds_key = found.siblings.is_empty() || keys.value.is_some_and(|value| value.is_pushed);
        quota.takes(payer, held, (adds_key, freed.is_none_or(|freed| bytes > freed)))
    }
}

//! Buckets: a bucket is a named key space, with default settings for the operations on its keys.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{StreamExt, iter};
use quorate_protocol::api::collection::Command;
use quorate_protocol::api::collection::query::{Query, Step};
use quorate_protocol::{Body, Level, OpId};
use quorate_ring::NodeId;
use serde::Serialize;

use crate::client::Inner;
use crate::error::Error;
use crate::kv::batch;
use crate::kv::change::{Change, Compare};
use crate::kv::fate::AskFate;
use crate::kv::feed::Feed;
use crate::kv::get::{Get, Read};
use crate::kv::query::{Ask, Entries};
use crate::kv::resolver::Resolver;
use crate::kv::scan::Scan;
use crate::kv::token::Token;
use crate::kv::value::IntoBytes;
use crate::kv::watch::Watch;
use crate::kv::write::{Write, Written};
use crate::operation::{Settings, Target};
use crate::session::Session;
use crate::transaction::commit::Commit;
use crate::transaction::log::Log;
use crate::transaction::outcome::TransactionError;
use crate::transaction::{Transaction, Tries};
use crate::types::collection::{Hash, List, Set, SortedSet};
use crate::types::lock::Lock;
use crate::types::typed::JsonBucket;

/// Operations of one call that are under way at a time.
const AT_ONCE_MAX: usize = 256;

/// Sends operations at once, as many as a node likes to have from one client.
pub(crate) async fn at_once<F: IntoFuture>(operations: impl Iterator<Item = F>) -> Vec<F::Output> {
    iter(operations.map(IntoFuture::into_future)).buffered(AT_ONCE_MAX).collect().await
}

/// Copies a key into owned bytes, so that a future which holds the key can be spawned.
fn copied(key: &impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

/// A handle to one bucket of the cluster. Cheap to clone.
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let carts = kv.bucket("carts").at_level(quorate_client::Level::One);
/// carts.put("7", "milk").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(crate) inner: Arc<Inner>,
    pub(crate) name: Arc<str>,
    pub(crate) settings: Settings,
}

impl Bucket {
    /// Returns the cluster time, by which values expire: the time of most nodes' clocks, to about half a second,
    /// whatever this machine's clock shows. The call waits for no node.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.inner.now_ms())
    }

    /// The bucket's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The level of operations made through this value that name none.
    #[must_use]
    pub fn at_level(mut self, level: Level) -> Self {
        self.settings.set_level(level);
        self
    }

    /// For gateways: returns the level of this handle if `level` is its [base](Level::base), and otherwise `level`.
    #[doc(hidden)]
    #[must_use]
    pub fn scoped(&self, level: Level) -> Level {
        let snapshot = self.inner.snapshot.load();
        let info = if snapshot.regions.scopes.is_empty() { None } else { snapshot.bucket(&self.name) };
        self.settings.scoped(level, info.as_deref(), &self.inner)
    }

    /// The total deadline of operations made through this value that name none.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.settings.set_deadline(deadline);
        self
    }

    /// Returns the time that an operation gets if it begins now.
    pub(crate) fn time_allowed(&self) -> Duration {
        self.inner.link_settings.time_for(self.settings.deadline)
    }

    /// For gateways: see [`Client::stretched`](crate::Client::stretched).
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn stretched(&self, wait: Duration) -> Duration {
        self.inner.link_settings.time_for(crate::net::conditions::Limit::Default(wait))
    }

    /// Every read through this value makes one value of siblings so: gets, batches, scans, watches, the feed and
    /// transactions. Without a resolver, [`Read::single`] fails on siblings.
    #[must_use]
    pub fn resolver(mut self, resolver: Resolver) -> Self {
        self.settings.resolver = Some(resolver);
        self
    }

    /// The session of operations made through this value.
    #[must_use]
    pub fn session(mut self, session: &Session) -> Self {
        self.settings.session = Some(session.clone());
        self
    }

    /// Sends all reads and writes of this handle to `node` only, whichever nodes own the key. That node coordinates, or
    /// forwards a write to a home replica that it can reach. Use this to look at a cluster from one side: by default
    /// the client goes to any node that answers.
    #[must_use]
    pub fn via(mut self, node: NodeId) -> Self {
        self.settings.via = Some(node);
        self
    }

    /// For gateways: gives the one write through this handle an operation id that the gateway's client has made, and
    /// marks the write as the first attempt of that operation.
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn first_attempt(mut self, op: OpId) -> Self {
        self.settings.new_op = Some(Arc::new(op));
        self
    }

    /// For gateways: gives the one write through this handle an idempotency key, by the owner of its receipt. The
    /// write's operation id must be the one that the idempotency key names in a cluster without receipts.
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn with_receipt(mut self, owner: quorate_protocol::ClientId) -> Self {
        self.settings.receipt_owner = Some(Arc::new(owner));
        self
    }

    /// For gateways: returns the level of operations through this handle: its own, or else the bucket's.
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    pub async fn level_in_force(&self, key: &[u8]) -> Result<Level, Error> {
        let found = self.inner.bucket(&self.name, self.inner.budget(self.settings.deadline)).await;
        let (_, info) = found.map_err(|reason| self.target(key).invalid(crate::Verb::Edit, None, reason))?;
        Ok(self.settings.scoped(self.settings.level.unwrap_or(info.level), Some(&info), &self.inner))
    }

    /// For gateways: waits until the replicas that `level` needs show the linearizable writes of `key`. An error has an
    /// unknown outcome, as has any write that has reached too few replicas.
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    pub async fn wait_until_shown(&self, key: &[u8], level: Level) -> Result<(), Error> {
        let budget = self.inner.budget(self.settings.deadline);
        self.target(key).wait_for_replicas(level, (crate::Verb::Edit, None), budget).await
    }

    /// For gateways: makes writes linearizable as an idempotency key does, so that a level such as `all` still holds.
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn raised(mut self) -> Self {
        self.settings.raise();
        self
    }

    /// Attaches a fencing token to all writes and transactions through this handle, see [`Write::fence`]. All
    /// operations of the handle are then linearizable.
    #[must_use]
    pub fn fence(mut self, fence: impl Into<Token>) -> Self {
        self.settings.fence(fence.into());
        self
    }

    /// Reads a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Get {
        Get::new(self.target(key))
    }

    /// Reads a key at `quorum` in place of `within:T`, for a caller that was notified of a change. A stale read could
    /// lose the change, because no node might report it again.
    pub(crate) fn read_without_bound(&self, key: &[u8]) -> Get {
        let get = self.get(key);
        if self.scoped(Level::Quorum).bound().is_some() { get.at_level(Level::Quorum) } else { get }
    }

    /// For gateways: reads a key, and applies `steps` to a copy of its value.
    #[doc(hidden)]
    pub fn query(&self, key: impl AsRef<[u8]>, steps: Vec<Step>) -> Ask {
        Ask { target: self.target(key), steps }
    }

    /// For gateways: reads the whole answer to a query, in pages that all come from one version of the key.
    #[doc(hidden)]
    pub fn entries(&self, key: impl AsRef<[u8]>, query: Query) -> Entries {
        Entries::new(self.target(key), query)
    }

    /// Writes a key. Without a context it replaces the earlier values.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl IntoBytes) -> Write {
        self.write(key, Body::Value(value.into_bytes()))
    }

    /// Writes a value as JSON. [`Read::json`] decodes it.
    pub fn put_json(&self, key: impl AsRef<[u8]>, value: &(impl Serialize + ?Sized)) -> Write {
        Write::json(self.target(key), value)
    }

    /// Deletes a key. Without a context it deletes the earlier values.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Write {
        self.write(key, Body::Tombstone)
    }

    /// Puts a value with its expiry and media type, or deletes the key, as `body` says.
    pub fn write(&self, key: impl AsRef<[u8]>, body: Body) -> Write {
        Write::new(self.target(key), body)
    }

    /// Reads many keys at once. Each has an outcome of its own, in the order of the keys.
    pub fn read_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> BoxFuture<'static, Vec<Result<Read, Error>>> {
        let (bucket, keys) = (self.clone(), Vec::from_iter(keys.into_iter().map(|key| copied(&key))));
        async move { at_once(keys.into_iter().map(|key| Get::new(bucket.target_of(key)))).await }.boxed()
    }

    /// Writes many keys at once. Each write has its own outcome, in the order of the pairs: this is not a transaction.
    /// If a key appears twice, either value may win, or both may stay. Below `linearizable` and without a session, the
    /// writes that go to one node share a call, which costs less than a call for each.
    pub fn write_many(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl IntoBytes)>,
    ) -> BoxFuture<'static, Vec<Result<Written, Error>>> {
        self.write_bodies(pairs.into_iter().map(|(key, value)| (key, Body::Value(value.into_bytes()))), None)
    }

    /// Writes several keys like [`write_many`](Self::write_many), and lets each value expire after `ttl`.
    pub fn write_many_for(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl IntoBytes)>,
        ttl: Duration,
    ) -> BoxFuture<'static, Vec<Result<Written, Error>>> {
        self.write_bodies(pairs.into_iter().map(|(key, value)| (key, Body::Value(value.into_bytes()))), Some(ttl))
    }

    /// Writes many values that may have a media type and an expiry.
    #[doc(hidden)]
    pub fn write_bodies(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, Body)>,
        ttl: Option<Duration>,
    ) -> BoxFuture<'static, Vec<Result<Written, Error>>> {
        let pairs = pairs.into_iter().map(|(key, body)| (copied(&key), body)).collect();
        batch::write_many(self.clone(), pairs, ttl).boxed()
    }

    /// Starts a compare-and-set, which sets or deletes a key only if the key is in the expected state. The operation is
    /// linearizable, whatever the level of this handle.
    pub fn cas(&self, key: impl AsRef<[u8]>) -> Compare {
        Compare::new(self.target(key))
    }

    /// Adds to the decimal number that a key holds, an absent one counting as 0, and gives the sum. Linearizable, and
    /// applied once.
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Change<i64> {
        Change::increment(self.target(key), by)
    }

    /// Appends to the value of a key and gives its new length in bytes. Linearizable, and applied once.
    pub fn append(&self, key: impl AsRef<[u8]>, tail: impl IntoBytes) -> Change<u64> {
        Change::append(self.target(key), tail.into_bytes())
    }

    /// Stores `number` in decimal if the key holds a lower number or none, and returns the number that the key holds
    /// afterwards. The operation is linearizable, and is applied once.
    pub fn set_if_greater(&self, key: impl AsRef<[u8]>, number: i64) -> Change<i64> {
        Change::set_if_greater(self.target(key), number)
    }

    /// Has the value of a key expire after this time, whatever was said before, and gives whether there is a value.
    /// Linearizable, and applied once.
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Change<bool> {
        Change::expire(self.target(key), Some(ttl))
    }

    /// Has the value of a key stay, and gives whether there is a value. Linearizable, and applied once.
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Change<bool> {
        Change::expire(self.target(key), None)
    }

    /// Returns a handle to the hash stored under a key.
    pub fn hash(&self, key: impl AsRef<[u8]>) -> Hash {
        Hash(self.target(key))
    }

    /// Returns a handle to the set stored under a key.
    pub fn set(&self, key: impl AsRef<[u8]>) -> Set {
        Set(self.target(key))
    }

    /// The sorted set under a key.
    pub fn sorted_set(&self, key: impl AsRef<[u8]>) -> SortedSet {
        SortedSet(self.target(key))
    }

    /// Returns a handle to the list stored under a key.
    pub fn list(&self, key: impl AsRef<[u8]>) -> List {
        List(self.target(key))
    }

    /// For gateways: returns whether a command that [can merge](Command::merges) is run as a merging, eventual write
    /// through this handle.
    #[cfg(feature = "internal")]
    #[doc(hidden)]
    pub async fn merges_commands(&self) -> Result<bool, Error> {
        let found = self.inner.bucket(&self.name, self.inner.budget(self.settings.deadline)).await;
        let (snapshot, info) = found.map_err(|reason| self.target("").invalid(crate::Verb::Edit, None, reason))?;
        Ok(self.settings.level_of_commands(&info, &snapshot.regions) != Level::Linearizable)
    }

    /// Runs any command on a collection or a counter, see [`Written::result`]. The command is linearizable, unless it
    /// [can merge](Command::merges), and either a weaker level is named or the bucket's own is weak or local. Adding a
    /// number merges only in a bucket with `counts = "merge"`.
    pub fn edit(&self, key: impl AsRef<[u8]>, command: Command) -> Write {
        Write::edit(self.target(key), command)
    }

    /// Acquires the lock `name`. While somebody holds the lock, it is stored as a key of this bucket.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock::new(self.clone(), Bytes::copy_from_slice(name.as_ref()))
    }

    /// Starts a transaction that is sent in one request. Either all checks hold and all changes are applied, or no
    /// change is applied.
    pub fn commit(&self) -> Commit {
        Commit::new(self.clone())
    }

    /// Runs `decide` as a transaction, and commits its writes if none of the keys that it read has changed. If a key
    /// has changed, runs a fresh clone of `decide`, within the deadline. So `decide` should have no other effects. No
    /// key is locked while `decide` runs.
    ///
    /// ```no_run
    /// # use quorate_client::{Client, TransactionError};
    /// async fn pay(kv: &Client, customer: &str) -> Result<bool, TransactionError> {
    ///     kv.transact(async |t| {
    ///         let can_pay = t.number(customer).await? >= 10;
    ///         if can_pay {
    ///             t.incr(customer, -10).incr("shop", 10);
    ///         }
    ///         Ok(can_pay)
    ///     })
    ///     .await
    /// }
    /// ```
    ///
    /// # Errors
    /// What `decide` returns, or [`TransactionError`]. Nothing was applied then, unless the error says otherwise.
    pub async fn transact<T, E: From<TransactionError>>(
        &self,
        decide: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let mut tries = Tries::new(self);
        loop {
            let mut transaction = tries.begin();
            let decided = decide.clone()(&mut transaction).await;
            if tries.end(transaction, decided.is_ok()).await?.is_break() {
                return decided;
            }
        }
    }

    /// Reads several keys as of one moment. The snapshot writes nothing, unless the keys keep changing: then it locks
    /// them for that moment. No lock stops an eventual write, so the snapshot fails if those never pause.
    pub fn snapshot(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Commit {
        keys.into_iter().fold(self.commit(), Commit::get)
    }

    /// Returns a handle to the log `name`. A log is created by its first entry.
    pub fn log(&self, name: impl AsRef<[u8]>) -> Log {
        Log::new(self.clone(), Bytes::copy_from_slice(name.as_ref()))
    }

    /// Asks what became of an operation on a key ([`crate::Error::op`]).
    pub fn outcome(&self, key: impl AsRef<[u8]>, op: OpId) -> AskFate {
        AskFate::new(self.target(key), op)
    }

    /// The bucket with JSON values of one type.
    pub fn json<T>(self) -> JsonBucket<T> {
        JsonBucket::new(self)
    }

    /// Lists the bucket's keys in byte order, without their values.
    pub fn keys(&self) -> Scan<Bytes> {
        Scan::of_keys(self.clone())
    }

    /// Reads the bucket's keys in byte order.
    pub fn scan(&self) -> Scan<Read> {
        Scan::of_values(self.clone())
    }

    /// Watches a key: reports the key's current state, and then the new state whenever the key changes.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Watch {
        Watch::new(self.clone(), Bytes::copy_from_slice(key.as_ref()), true)
    }

    /// Follows all keys that begin so.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Watch {
        Watch::new(self.clone(), Bytes::copy_from_slice(prefix.as_ref()), false)
    }

    pub(crate) fn target(&self, key: impl AsRef<[u8]>) -> Target {
        self.target_of(copied(&key))
    }

    /// The bucket's change feed.
    pub fn feed(&self) -> Feed {
        Feed::new(self.clone())
    }

    pub(crate) fn target_of(&self, key: Bytes) -> Target {
        let (inner, bucket) = (Arc::clone(&self.inner), Arc::clone(&self.name));
        Target { inner, bucket, key, settings: self.settings.clone(), sent_before: None, idempotency_key: None }
    }
}

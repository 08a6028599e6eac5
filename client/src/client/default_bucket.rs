//! The default bucket: a [`Client`] offers all that its bucket `default` does.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Serialize;

#[cfg(doc)]
use crate::Bucket;
use crate::{
    AskFate, Body, Change, Client, Command, Commit, Compare, Error, Feed, Get, Hash, IntoBytes, JsonBucket, Level,
    List, Lock, Log, NodeId, OpId, Read, Resolver, Scan, Session, Set, SortedSet, Token, Transaction, TransactionError,
    Watch, Write, Written,
};

impl Client {
    /// A client whose operations and buckets have this level. See [`Bucket::at_level`].
    #[must_use]
    pub fn at_level(&self, level: Level) -> Self {
        Self { settings: self.default_bucket().at_level(level).settings, ..self.clone() }
    }

    /// A client whose operations and buckets have this deadline. See [`Bucket::deadline`].
    #[must_use]
    pub fn deadline(&self, deadline: Duration) -> Self {
        Self { settings: self.default_bucket().deadline(deadline).settings, ..self.clone() }
    }

    /// A client whose operations and buckets have this resolver. See [`Bucket::resolver`].
    #[must_use]
    pub fn resolver(&self, resolver: Resolver) -> Self {
        Self { settings: self.default_bucket().resolver(resolver).settings, ..self.clone() }
    }

    /// A client whose operations and buckets have this fencing token. See [`Bucket::fence`].
    #[must_use]
    pub fn fence(&self, fence: impl Into<Token>) -> Self {
        Self { settings: self.default_bucket().fence(fence).settings, ..self.clone() }
    }

    /// Returns a client whose operations and buckets use only this node. See [`Bucket::via`].
    #[must_use]
    pub fn via(&self, node: NodeId) -> Self {
        Self { settings: self.default_bucket().via(node).settings, ..self.clone() }
    }

    /// A client whose operations and buckets belong to this session. See [`Bucket::session`].
    #[must_use]
    pub fn in_session(&self, session: &Session) -> Self {
        Self { settings: self.default_bucket().session(session).settings, ..self.clone() }
    }

    /// Reads a key of the bucket `default`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Get {
        self.default_bucket().get(key)
    }

    /// Writes a key of the bucket `default`. Without a context it replaces the earlier values.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl IntoBytes) -> Write {
        self.default_bucket().put(key, value)
    }

    /// Deletes a key of the bucket `default`.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Write {
        self.default_bucket().delete(key)
    }

    /// Starts a compare-and-set in the bucket `default`, which sets or deletes a key only if the key is in the expected
    /// state.
    ///
    /// ```no_run
    /// # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::{Cas, Expect};
    ///
    /// match kv.cas("user:kim").expect(Expect::Absent).set("account:17").await? {
    ///     Cas::Applied { token } => println!("ours, with the fencing token {token}"),
    ///     Cas::Conflict { current } => println!("{:?} is there, at {}", current.values, current.token),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn cas(&self, key: impl AsRef<[u8]>) -> Compare {
        self.default_bucket().cas(key)
    }

    /// Adds `by` to the number in a key of the bucket `default`. See [`Bucket::incr`].
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Change<i64> {
        self.default_bucket().incr(key, by)
    }

    /// Appends `tail` to the value of a key of the bucket `default`. See [`Bucket::append`].
    pub fn append(&self, key: impl AsRef<[u8]>, tail: impl IntoBytes) -> Change<u64> {
        self.default_bucket().append(key, tail)
    }

    /// Stores `number` in a key of the bucket `default`, if the key holds a lower number or none. See
    /// [`Bucket::set_if_greater`].
    pub fn set_if_greater(&self, key: impl AsRef<[u8]>, number: i64) -> Change<i64> {
        self.default_bucket().set_if_greater(key, number)
    }

    /// Returns a handle to the hash at a key of the bucket `default`. See [`Bucket::hash`].
    pub fn hash(&self, key: impl AsRef<[u8]>) -> Hash {
        self.default_bucket().hash(key)
    }

    /// Returns a handle to the set at a key of the bucket `default`. See [`Bucket::set`].
    pub fn set(&self, key: impl AsRef<[u8]>) -> Set {
        self.default_bucket().set(key)
    }

    /// Returns a handle to the sorted set at a key of the bucket `default`. See [`Bucket::sorted_set`].
    pub fn sorted_set(&self, key: impl AsRef<[u8]>) -> SortedSet {
        self.default_bucket().sorted_set(key)
    }

    /// Returns a handle to the list at a key of the bucket `default`. See [`Bucket::list`].
    pub fn list(&self, key: impl AsRef<[u8]>) -> List {
        self.default_bucket().list(key)
    }

    /// Asks for the outcome of the operation `op` on a key of the bucket `default`. See [`Bucket::outcome`].
    pub fn outcome(&self, key: impl AsRef<[u8]>, op: OpId) -> AskFate {
        self.default_bucket().outcome(key, op)
    }

    /// Watches a key of the bucket `default` for changes. See [`Bucket::watch`].
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Watch {
        self.default_bucket().watch(key)
    }

    /// Acquires the lock `name` in the bucket `default`. See [`Bucket::lock`].
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        self.default_bucket().lock(name)
    }

    /// A transaction in one request, see [`Bucket::commit`].
    pub fn commit(&self) -> Commit {
        self.default_bucket().commit()
    }

    /// Several keys as of one moment, see [`Bucket::snapshot`].
    pub fn snapshot(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Commit {
        self.default_bucket().snapshot(keys)
    }

    /// A log in the bucket `default`, see [`Bucket::log`].
    pub fn log(&self, name: impl AsRef<[u8]>) -> Log {
        self.default_bucket().log(name)
    }

    /// Writes a value as JSON to a key of the bucket `default`. See [`Bucket::put_json`].
    pub fn put_json(&self, key: impl AsRef<[u8]>, value: &(impl Serialize + ?Sized)) -> Write {
        self.default_bucket().put_json(key, value)
    }

    /// Writes `body` to a key of the bucket `default`. See [`Bucket::write`].
    pub fn write(&self, key: impl AsRef<[u8]>, body: Body) -> Write {
        self.default_bucket().write(key, body)
    }

    /// Applies `command` to a key of the bucket `default`. See [`Bucket::edit`].
    pub fn edit(&self, key: impl AsRef<[u8]>, command: Command) -> Write {
        self.default_bucket().edit(key, command)
    }

    /// Lets a key of the bucket `default` expire after `ttl`. See [`Bucket::expire`].
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Change<bool> {
        self.default_bucket().expire(key, ttl)
    }

    /// Removes the expiry of a key of the bucket `default`. See [`Bucket::persist`].
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Change<bool> {
        self.default_bucket().persist(key)
    }

    /// Reads several keys of the bucket `default`. See [`Bucket::read_many`].
    pub fn read_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> BoxFuture<'static, Vec<Result<Read, Error>>> {
        self.default_bucket().read_many(keys)
    }

    /// Writes several keys of the bucket `default`. See [`Bucket::write_many`].
    pub fn write_many(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl IntoBytes)>,
    ) -> BoxFuture<'static, Vec<Result<Written, Error>>> {
        self.default_bucket().write_many(pairs)
    }

    /// Writes several keys of the bucket `default`, which expire after `ttl`. See [`Bucket::write_many_for`].
    pub fn write_many_for(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl IntoBytes)>,
        ttl: Duration,
    ) -> BoxFuture<'static, Vec<Result<Written, Error>>> {
        self.default_bucket().write_many_for(pairs, ttl)
    }

    /// Scans the keys of the bucket `default`, with their values. See [`Bucket::scan`].
    pub fn scan(&self) -> Scan<Read> {
        self.default_bucket().scan()
    }

    /// Lists the keys of the bucket `default`, without their values. See [`Bucket::keys`].
    pub fn keys(&self) -> Scan<Bytes> {
        self.default_bucket().keys()
    }

    /// Watches the keys of the bucket `default` that begin with `prefix`. See [`Bucket::watch_prefix`].
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Watch {
        self.default_bucket().watch_prefix(prefix)
    }

    /// Reads the change feed of the bucket `default`. See [`Bucket::feed`].
    pub fn feed(&self) -> Feed {
        self.default_bucket().feed()
    }

    /// Returns a handle to the bucket `default` whose values are `T`, stored as JSON. See [`Bucket::json`].
    pub fn json<T>(&self) -> JsonBucket<T> {
        self.default_bucket().json::<T>()
    }

    /// Pins a key of the bucket `default`, and returns the key's token. See [`Bucket::pin`].
    ///
    /// # Errors
    /// The same errors as `Bucket::pin`.
    pub async fn pin(&self, key: impl AsRef<[u8]>) -> Result<Token, Error> {
        self.default_bucket().pin(key).await
    }

    /// Returns the token of a key of the bucket `default`. See [`Bucket::token`].
    ///
    /// # Errors
    /// The same errors as `Bucket::token`.
    pub async fn token(&self, key: impl AsRef<[u8]>) -> Result<Token, Error> {
        self.default_bucket().token(key).await
    }

    /// Runs `decide` as a transaction in the bucket `default`. See [`Bucket::transact`].
    ///
    /// # Errors
    /// The same errors as `Bucket::transact`.
    pub async fn transact<T, E: From<TransactionError>>(
        &self,
        decide: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        self.default_bucket().transact(decide).await
    }
}

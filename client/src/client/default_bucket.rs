//! The default bucket: a [`Client`] offers all that its bucket `default` does.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Serialize;

#[cfg(doc)]
use crate::Bucket;
use crate::{
    AskFate, Body, Change, Client, Command, Commit, Compare, Error, Feed, Get, Hash, IntoBytes, JsonBucket, List, Lock,
    Log, NodeId, OpId, Read, Resolver, Scan, ScopedLevel, Session, Set, SortedSet, Token, Transaction,
    TransactionError, Watch, Write, Written,
};

impl Client {
    /// A client whose operations and buckets have this level. See [`Bucket::at_level`].
    #[must_use]
    pub fn at_level(&self, level: impl Into<ScopedLevel>) -> Self {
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

    /// A client whose operations and buckets have this node as their only one. See [`Bucket::via`].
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

    /// Sets or deletes a key of the bucket `default` if it is as expected.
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

    /// As [`Bucket::incr`], in the bucket `default`.
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Change<i64> {
        self.default_bucket().incr(key, by)
    }

    /// As [`Bucket::append`], in the bucket `default`.
    pub fn append(&self, key: impl AsRef<[u8]>, tail: impl IntoBytes) -> Change<u64> {
        self.default_bucket().append(key, tail)
    }

    /// As [`Bucket::set_if_greater`], in the bucket `default`.
    pub fn set_if_greater(&self, key: impl AsRef<[u8]>, number: i64) -> Change<i64> {
        self.default_bucket().set_if_greater(key, number)
    }

    /// As [`Bucket::hash`], in the bucket `default`.
    pub fn hash(&self, key: impl AsRef<[u8]>) -> Hash {
        self.default_bucket().hash(key)
    }

    /// As [`Bucket::set`], in the bucket `default`.
    pub fn set(&self, key: impl AsRef<[u8]>) -> Set {
        self.default_bucket().set(key)
    }

    /// As [`Bucket::sorted_set`], in the bucket `default`.
    pub fn sorted_set(&self, key: impl AsRef<[u8]>) -> SortedSet {
        self.default_bucket().sorted_set(key)
    }

    /// As [`Bucket::list`], in the bucket `default`.
    pub fn list(&self, key: impl AsRef<[u8]>) -> List {
        self.default_bucket().list(key)
    }

    /// As [`Bucket::outcome`], in the bucket `default`.
    pub fn outcome(&self, key: impl AsRef<[u8]>, op: OpId) -> AskFate {
        self.default_bucket().outcome(key, op)
    }

    /// As [`Bucket::watch`], in the bucket `default`.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Watch {
        self.default_bucket().watch(key)
    }

    /// As [`Bucket::lock`], in the bucket `default`.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        self.default_bucket().lock(name)
    }

    /// A transaction in one request, see [`Bucket::commit`].
    pub fn commit(&self) -> Commit {
        self.default_bucket().commit()
    }

    /// Reads, decides and writes as one transaction, see [`Bucket::transaction`].
    ///
    /// # Errors
    /// As there.
    pub async fn transaction<T, E: From<TransactionError>>(
        &self,
        decide: impl AsyncFnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.default_bucket().transaction(decide).await
    }

    /// Several keys as of one moment, see [`Bucket::snapshot`].
    pub fn snapshot(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Commit {
        self.default_bucket().snapshot(keys)
    }

    /// A log in the bucket `default`, see [`Bucket::log`].
    pub fn log(&self, name: impl AsRef<[u8]>) -> Log {
        self.default_bucket().log(name)
    }

    /// As [`Bucket::put_json`], in the bucket `default`.
    pub fn put_json(&self, key: impl AsRef<[u8]>, value: &(impl Serialize + ?Sized)) -> Write {
        self.default_bucket().put_json(key, value)
    }

    /// As [`Bucket::write`], in the bucket `default`.
    pub fn write(&self, key: impl AsRef<[u8]>, body: Body) -> Write {
        self.default_bucket().write(key, body)
    }

    /// As [`Bucket::edit`], in the bucket `default`.
    pub fn edit(&self, key: impl AsRef<[u8]>, command: Command) -> Write {
        self.default_bucket().edit(key, command)
    }

    /// As [`Bucket::expire`], in the bucket `default`.
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Change<bool> {
        self.default_bucket().expire(key, ttl)
    }

    /// As [`Bucket::persist`], in the bucket `default`.
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Change<bool> {
        self.default_bucket().persist(key)
    }

    /// As [`Bucket::read_many`], in the bucket `default`.
    pub fn read_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> BoxFuture<'static, Vec<Result<Read, Error>>> {
        self.default_bucket().read_many(keys)
    }

    /// As [`Bucket::write_many`], in the bucket `default`.
    pub fn write_many(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl IntoBytes)>,
    ) -> BoxFuture<'static, Vec<Result<Written, Error>>> {
        self.default_bucket().write_many(pairs)
    }

    /// As [`Bucket::write_many_for`], in the bucket `default`.
    pub fn write_many_for(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl IntoBytes)>,
        ttl: Duration,
    ) -> BoxFuture<'static, Vec<Result<Written, Error>>> {
        self.default_bucket().write_many_for(pairs, ttl)
    }

    /// As [`Bucket::scan`], in the bucket `default`.
    pub fn scan(&self) -> Scan<Read> {
        self.default_bucket().scan()
    }

    /// As [`Bucket::keys`], in the bucket `default`.
    pub fn keys(&self) -> Scan<Bytes> {
        self.default_bucket().keys()
    }

    /// As [`Bucket::watch_prefix`], in the bucket `default`.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Watch {
        self.default_bucket().watch_prefix(prefix)
    }

    /// As [`Bucket::feed`], in the bucket `default`.
    pub fn feed(&self) -> Feed {
        self.default_bucket().feed()
    }

    /// As [`Bucket::json`], in the bucket `default`.
    pub fn json<T>(&self) -> JsonBucket<T> {
        self.default_bucket().json::<T>()
    }

    /// As [`Bucket::pin`], in the bucket `default`.
    ///
    /// # Errors
    /// As there.
    pub async fn pin(&self, key: impl AsRef<[u8]>) -> Result<Token, Error> {
        self.default_bucket().pin(key).await
    }

    /// As [`Bucket::token`], in the bucket `default`.
    ///
    /// # Errors
    /// As there.
    pub async fn token(&self, key: impl AsRef<[u8]>) -> Result<Token, Error> {
        self.default_bucket().token(key).await
    }

    /// As [`Bucket::transact`], in the bucket `default`.
    ///
    /// # Errors
    /// As there.
    pub async fn transact<T, E: From<TransactionError>>(
        &self,
        decide: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        self.default_bucket().transact(decide).await
    }
}

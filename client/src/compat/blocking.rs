//! The client without async of the first release, 24db7df. Each type wraps the async one of its name, and [`Wait`]s.
//!
//! ```no_run
//! # fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::{Level, blocking::Client};
//!
//! let kv = Client::connect("127.0.0.1:7400,127.0.0.1:7401")?;
//! kv.put("cart:7", "milk").level(Level::Quorum).send()?;
//! let cart = kv.get("cart:7").send()?.single()?;
//! # Ok(())
//! # }
//! ```
//!
//! Several threads may share a client. Whatever waits panics when called from within an async task.
//!
//! **Deliberately missing.** All that the client has learnt since. [`Wait`] serves that without wrappers.

use std::future::IntoFuture;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{Level, OpId};
use quorate_ring::NodeId;
use quorate_rpc::kv::{Status, Topology};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Keys;
use crate::blocking::{Wait, runtime};
use crate::error::{ConnectError, Error};
use crate::kv::change::{Cas, Change, Compare, Expect, Expecting, InFull};
use crate::kv::context::Context;
use crate::kv::fate::AskFate;
use crate::kv::get::{Get, Read};
use crate::kv::scan::{Items, Scan};
use crate::kv::write::{Write, Written};
use crate::session::Session;
use crate::types::typed::{TypedError, TypedRead, Updated};

/// A client was not made.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The system has no room for the thread or the open files of the runtime.
    #[error("the runtime did not start")]
    Runtime {
        /// What the system says.
        source: io::Error,
    },
    /// No node could be reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

/// [`crate::Client`] without async.
#[derive(Clone, Debug)]
pub struct Client {
    client: crate::Client,
}

impl Client {
    /// As [`crate::Client::connect`].
    ///
    /// # Errors
    /// [`StartError`] when an address is invalid, or no node answers.
    pub fn connect(seeds: &str) -> Result<Self, StartError> {
        Self::from_builder(crate::Client::builder().seeds(seeds))
    }

    /// As [`crate::ClientBuilder::connect`].
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn from_builder(builder: crate::ClientBuilder) -> Result<Self, StartError> {
        runtime().map_err(|source| StartError::Runtime { source })?;
        Ok(Self { client: builder.connect().wait()? })
    }

    /// As [`crate::Client::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Call<Get> {
        Call(self.client.get(key))
    }

    /// As [`crate::Client::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Call<Write> {
        Call(self.client.put(key, value.into()))
    }

    /// As [`crate::Client::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Call<Write> {
        Call(self.client.delete(key))
    }

    /// As [`crate::Client::cas`].
    pub fn cas(&self, key: impl AsRef<[u8]>) -> Call<Compare> {
        Call(self.client.cas(key))
    }

    /// As [`crate::Client::incr`].
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Call<Change<i64>> {
        Call(self.client.incr(key, by))
    }

    /// As [`crate::Client::append`].
    pub fn append(&self, key: impl AsRef<[u8]>, tail: impl Into<Bytes>) -> Call<Change<u64>> {
        Call(self.client.append(key, tail.into()))
    }

    /// As [`crate::Client::set_if_greater`].
    pub fn set_if_greater(&self, key: impl AsRef<[u8]>, number: i64) -> Call<Change<i64>> {
        Call(self.client.set_if_greater(key, number))
    }

    /// As [`crate::Client::outcome`].
    pub fn outcome(&self, key: impl AsRef<[u8]>, op: OpId) -> Call<AskFate> {
        Call(self.client.outcome(key, op))
    }

    /// As [`crate::Client::bucket`].
    #[must_use]
    pub fn bucket(&self, name: &str) -> Bucket {
        Bucket { bucket: self.client.bucket(name) }
    }

    /// As [`crate::Client::session`].
    #[must_use]
    pub fn session(&self) -> Session {
        self.client.session()
    }

    /// As [`crate::Client::topology`].
    #[must_use]
    pub fn topology(&self) -> Arc<Topology> {
        self.client.topology()
    }

    /// As [`crate::Client::nodes`].
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.client.nodes()
    }

    /// As [`crate::Client::status_of`].
    ///
    /// # Errors
    /// As there.
    pub fn status_of(&self, node: NodeId) -> Result<Status, Error> {
        self.client.status_of(node).wait()
    }

    /// As [`crate::Client::metrics_of`].
    ///
    /// # Errors
    /// As there.
    pub fn metrics_of(&self, node: NodeId) -> Result<String, Error> {
        self.client.metrics_of(node).wait()
    }
}

/// [`crate::Bucket`] without async.
#[derive(Clone, Debug)]
pub struct Bucket {
    bucket: crate::Bucket,
}

impl Bucket {
    /// As [`crate::Bucket::level`].
    #[must_use]
    pub fn level(self, level: Level) -> Self {
        Self { bucket: self.bucket.level(level) }
    }

    /// As [`crate::Bucket::deadline`].
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { bucket: self.bucket.deadline(deadline) }
    }

    /// As [`crate::Bucket::session`].
    #[must_use]
    pub fn session(self, session: &Session) -> Self {
        Self { bucket: self.bucket.session(session) }
    }

    /// As [`crate::Bucket::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Call<Get> {
        Call(self.bucket.get(key))
    }

    /// As [`crate::Bucket::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Call<Write> {
        Call(self.bucket.put(key, value.into()))
    }

    /// As [`crate::Bucket::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Call<Write> {
        Call(self.bucket.delete(key))
    }

    /// As [`crate::Bucket::cas`].
    pub fn cas(&self, key: impl AsRef<[u8]>) -> Call<Compare> {
        Call(self.bucket.cas(key))
    }

    /// As [`crate::Bucket::incr`].
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Call<Change<i64>> {
        Call(self.bucket.incr(key, by))
    }

    /// As [`crate::Bucket::append`].
    pub fn append(&self, key: impl AsRef<[u8]>, tail: impl Into<Bytes>) -> Call<Change<u64>> {
        Call(self.bucket.append(key, tail.into()))
    }

    /// As [`crate::Bucket::set_if_greater`].
    pub fn set_if_greater(&self, key: impl AsRef<[u8]>, number: i64) -> Call<Change<i64>> {
        Call(self.bucket.set_if_greater(key, number))
    }

    /// As [`crate::Bucket::outcome`].
    pub fn outcome(&self, key: impl AsRef<[u8]>, op: OpId) -> Call<AskFate> {
        Call(self.bucket.outcome(key, op))
    }

    /// The bucket with JSON values of one type; `typed` sets how siblings are merged.
    pub fn json<T>(self, typed: impl FnOnce(crate::JsonBucket<T>) -> crate::JsonBucket<T>) -> JsonBucket<T> {
        JsonBucket { bucket: typed(self.bucket.json()) }
    }

    /// Lists keys as `keys` says.
    pub fn keys(&self, keys: impl FnOnce(Keys) -> Keys) -> Iter<Bytes> {
        Iter { items: keys(self.bucket.keys()).stream() }
    }

    /// Reads every key as `scan` says.
    pub fn scan(&self, scan: impl FnOnce(Scan) -> Scan) -> Iter<Read> {
        Iter { items: scan(self.bucket.scan()).stream() }
    }
}

/// An operation to be sent by [`Call::send`].
#[derive(Debug)]
#[must_use = "an operation is sent by `send`"]
pub struct Call<B>(B);

impl<B: IntoFuture> Call<B> {
    /// Sends the operation and waits for its end.
    pub fn send(self) -> B::Output {
        self.0.wait()
    }
}

impl Call<Get> {
    /// As [`Get::level`].
    pub fn level(self, level: Level) -> Self {
        Call(self.0.level(level))
    }

    /// As [`Get::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        Call(self.0.deadline(deadline))
    }

    /// As [`Get::session`].
    pub fn session(self, session: &Session) -> Self {
        Call(self.0.session(session))
    }
}

impl Call<Write> {
    /// As [`Write::level`].
    pub fn level(self, level: Level) -> Self {
        Call(self.0.level(level))
    }

    /// As [`Write::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        Call(self.0.deadline(deadline))
    }

    /// As [`Write::session`].
    pub fn session(self, session: &Session) -> Self {
        Call(self.0.session(session))
    }

    /// As [`Write::context`].
    pub fn context(self, context: &Context) -> Self {
        Call(self.0.context(context))
    }

    /// As [`Write::concurrent`].
    pub fn concurrent(self) -> Self {
        Call(self.0.concurrent())
    }

    /// As [`Write::op_id`].
    pub fn op_id(self, op: OpId) -> Self {
        Call(self.0.op_id(op))
    }
}

impl Call<Compare> {
    /// As [`Compare::expect`].
    pub fn expect(self, expect: impl Into<Expect>) -> Call<Expecting> {
        Call(self.0.expect(expect))
    }
}

impl Call<Expecting> {
    /// As [`Expecting::set`].
    pub fn set(self, value: impl Into<Bytes>) -> Call<Change<Cas>> {
        Call(self.0.set(value.into()))
    }

    /// As [`Expecting::delete`].
    pub fn delete(self) -> Call<Change<Cas>> {
        Call(self.0.delete())
    }
}

impl<T> Call<Change<T>> {
    /// As [`Change::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        Call(self.0.deadline(deadline))
    }

    /// As [`Change::session`].
    pub fn session(self, session: &Session) -> Self {
        Call(self.0.session(session))
    }

    /// As [`Change::op_id`].
    pub fn op_id(self, op: OpId) -> Self {
        Call(self.0.op_id(op))
    }

    /// As [`Change::in_full`].
    pub fn in_full(self) -> Call<InFull<T>> {
        Call(self.0.in_full())
    }
}

impl Call<AskFate> {
    /// As [`AskFate::settle`].
    pub fn settle(self) -> Self {
        Call(self.0.settle())
    }

    /// As [`AskFate::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        Call(self.0.deadline(deadline))
    }
}

/// [`crate::JsonBucket`] without async.
#[derive(Debug)]
pub struct JsonBucket<T> {
    bucket: crate::JsonBucket<T>,
}

impl<T: Serialize + DeserializeOwned> JsonBucket<T> {
    /// As [`crate::JsonBucket::get`].
    ///
    /// # Errors
    /// As there.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, TypedError> {
        self.bucket.get(key).wait()
    }

    /// As [`crate::JsonBucket::read`].
    ///
    /// # Errors
    /// As there.
    pub fn read(&self, key: impl AsRef<[u8]>) -> Result<TypedRead<T>, TypedError> {
        self.bucket.read(key).wait()
    }

    /// As [`crate::JsonBucket::put`].
    ///
    /// # Errors
    /// As there.
    pub fn put(&self, key: impl AsRef<[u8]>, value: &T, context: Option<&Context>) -> Result<Written, TypedError> {
        self.bucket.put(key, value, context).wait()
    }

    /// As [`crate::JsonBucket::cas`].
    ///
    /// # Errors
    /// As there.
    pub fn cas(
        &self,
        key: impl AsRef<[u8]>,
        expect: impl Into<Expect>,
        value: Option<&T>,
    ) -> Result<Cas<T>, TypedError> {
        self.bucket.cas(key, expect, value).wait()
    }

    /// As [`crate::JsonBucket::expect_value`].
    ///
    /// # Errors
    /// As there.
    pub fn expect_value(&self, value: &T) -> Result<Expect, TypedError> {
        self.bucket.expect_value(value)
    }

    /// As [`crate::JsonBucket::update`].
    ///
    /// # Errors
    /// As there.
    pub fn update(&self, key: impl AsRef<[u8]>, change: impl FnMut(Option<T>) -> T) -> Result<Updated<T>, TypedError> {
        self.bucket.update(key, change).wait()
    }
}

/// Keys or reads, one by one.
#[derive(Debug)]
#[must_use = "nothing happens until it is asked for items"]
pub struct Iter<T> {
    items: Items<T>,
}

impl<T> Iterator for Iter<T> {
    type Item = Result<T, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.items.next().wait()
    }
}

//! The blocking client of the first release, 24db7df. Each type wraps the async type of the same name, and [`Wait`]s
//! for its operations.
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

/// Why a blocking client could not be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The system has no room for the thread or the open files of the runtime.
    #[error("the runtime did not start")]
    Runtime {
        /// The error that the operating system reported.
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
    /// Connects to a cluster through `seeds`. The blocking form of [`crate::Client::connect`].
    ///
    /// # Errors
    /// [`StartError`] when an address is invalid, or no node answers.
    pub fn connect(seeds: &str) -> Result<Self, StartError> {
        Self::from_builder(crate::Client::builder().seeds(seeds))
    }

    /// Connects with the settings of `builder`. The blocking form of [`crate::ClientBuilder::connect`].
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn from_builder(builder: crate::ClientBuilder) -> Result<Self, StartError> {
        runtime().map_err(|source| StartError::Runtime { source })?;
        Ok(Self { client: builder.connect().wait()? })
    }

    /// Reads a key. The blocking form of [`crate::Client::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Call<Get> {
        Call(self.client.get(key))
    }

    /// Writes a value to a key. The blocking form of [`crate::Client::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Call<Write> {
        Call(self.client.put(key, value.into()))
    }

    /// Deletes a key. The blocking form of [`crate::Client::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Call<Write> {
        Call(self.client.delete(key))
    }

    /// Starts a compare-and-set. The blocking form of [`crate::Client::cas`].
    pub fn cas(&self, key: impl AsRef<[u8]>) -> Call<Compare> {
        Call(self.client.cas(key))
    }

    /// Adds `by` to the number in a key. The blocking form of [`crate::Client::incr`].
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Call<Change<i64>> {
        Call(self.client.incr(key, by))
    }

    /// Appends `tail` to a key's value. The blocking form of [`crate::Client::append`].
    pub fn append(&self, key: impl AsRef<[u8]>, tail: impl Into<Bytes>) -> Call<Change<u64>> {
        Call(self.client.append(key, tail.into()))
    }

    /// Stores `number` if the key holds a lower one or none. The blocking form of [`crate::Client::set_if_greater`].
    pub fn set_if_greater(&self, key: impl AsRef<[u8]>, number: i64) -> Call<Change<i64>> {
        Call(self.client.set_if_greater(key, number))
    }

    /// Asks for the outcome of an operation. The blocking form of [`crate::Client::outcome`].
    pub fn outcome(&self, key: impl AsRef<[u8]>, op: OpId) -> Call<AskFate> {
        Call(self.client.outcome(key, op))
    }

    /// Returns a handle to the bucket `name`, like [`crate::Client::bucket`].
    #[must_use]
    pub fn bucket(&self, name: &str) -> Bucket {
        Bucket { bucket: self.client.bucket(name) }
    }

    /// Starts a new session, like [`crate::Client::session`].
    #[must_use]
    pub fn session(&self) -> Session {
        self.client.session()
    }

    /// Returns the topology that the client knows, like [`crate::Client::topology`].
    #[must_use]
    pub fn topology(&self) -> Arc<Topology> {
        self.client.topology()
    }

    /// Returns the ids of the cluster's nodes, like [`crate::Client::nodes`].
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.client.nodes()
    }

    /// Asks one node for its status. The blocking form of [`crate::Client::status_of`].
    ///
    /// # Errors
    /// The same errors as the async `Client::status_of`.
    pub fn status_of(&self, node: NodeId) -> Result<Status, Error> {
        self.client.status_of(node).wait()
    }

    /// Asks one node for its metrics. The blocking form of [`crate::Client::metrics_of`].
    ///
    /// # Errors
    /// The same errors as the async `Client::metrics_of`.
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
    /// Sets the consistency level of this handle, like [`crate::Bucket::level`].
    #[must_use]
    pub fn level(self, level: Level) -> Self {
        Self { bucket: self.bucket.level(level) }
    }

    /// Sets the deadline of this handle's operations, like [`crate::Bucket::deadline`].
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { bucket: self.bucket.deadline(deadline) }
    }

    /// Runs this handle's operations in `session`, like [`crate::Bucket::session`].
    #[must_use]
    pub fn session(self, session: &Session) -> Self {
        Self { bucket: self.bucket.session(session) }
    }

    /// Reads a key. The blocking form of [`crate::Bucket::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Call<Get> {
        Call(self.bucket.get(key))
    }

    /// Writes a value to a key. The blocking form of [`crate::Bucket::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Call<Write> {
        Call(self.bucket.put(key, value.into()))
    }

    /// Deletes a key. The blocking form of [`crate::Bucket::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Call<Write> {
        Call(self.bucket.delete(key))
    }

    /// Starts a compare-and-set. The blocking form of [`crate::Bucket::cas`].
    pub fn cas(&self, key: impl AsRef<[u8]>) -> Call<Compare> {
        Call(self.bucket.cas(key))
    }

    /// Adds `by` to the number in a key. The blocking form of [`crate::Bucket::incr`].
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Call<Change<i64>> {
        Call(self.bucket.incr(key, by))
    }

    /// Appends `tail` to a key's value. The blocking form of [`crate::Bucket::append`].
    pub fn append(&self, key: impl AsRef<[u8]>, tail: impl Into<Bytes>) -> Call<Change<u64>> {
        Call(self.bucket.append(key, tail.into()))
    }

    /// Stores `number` if the key holds a lower one or none. The blocking form of [`crate::Bucket::set_if_greater`].
    pub fn set_if_greater(&self, key: impl AsRef<[u8]>, number: i64) -> Call<Change<i64>> {
        Call(self.bucket.set_if_greater(key, number))
    }

    /// Asks for the outcome of an operation. The blocking form of [`crate::Bucket::outcome`].
    pub fn outcome(&self, key: impl AsRef<[u8]>, op: OpId) -> Call<AskFate> {
        Call(self.bucket.outcome(key, op))
    }

    /// The bucket with JSON values of one type; `typed` sets how siblings are merged.
    pub fn json<T>(self, typed: impl FnOnce(crate::JsonBucket<T>) -> crate::JsonBucket<T>) -> JsonBucket<T> {
        JsonBucket { bucket: typed(self.bucket.json()) }
    }

    /// Lists the bucket's keys. The closure `keys` sets the options of the scan.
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
    /// Sets the consistency level of the read, like [`Get::level`].
    pub fn level(self, level: Level) -> Self {
        Call(self.0.level(level))
    }

    /// Sets the deadline of the read, like [`Get::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        Call(self.0.deadline(deadline))
    }

    /// Runs the read in `session`, like [`Get::session`].
    pub fn session(self, session: &Session) -> Self {
        Call(self.0.session(session))
    }
}

impl Call<Write> {
    /// Sets the consistency level of the write, like [`Write::level`].
    pub fn level(self, level: Level) -> Self {
        Call(self.0.level(level))
    }

    /// Sets the deadline of the write, like [`Write::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        Call(self.0.deadline(deadline))
    }

    /// Runs the write in `session`, like [`Write::session`].
    pub fn session(self, session: &Session) -> Self {
        Call(self.0.session(session))
    }

    /// Makes the write replace the values that `context` covers, like [`Write::context`].
    pub fn context(self, context: &Context) -> Self {
        Call(self.0.context(context))
    }

    /// Makes the write concurrent with the key's existing values, like [`Write::concurrent`].
    pub fn concurrent(self) -> Self {
        Call(self.0.concurrent())
    }

    /// Sends the write under the operation id `op`, like [`Write::op_id`].
    pub fn op_id(self, op: OpId) -> Self {
        Call(self.0.op_id(op))
    }
}

impl Call<Compare> {
    /// Sets the state that the key must be in, like [`Compare::expect`].
    pub fn expect(self, expect: impl Into<Expect>) -> Call<Expecting> {
        Call(self.0.expect(expect))
    }
}

impl Call<Expecting> {
    /// Sets the key to `value` if the expectation holds, like [`Expecting::set`].
    pub fn set(self, value: impl Into<Bytes>) -> Call<Change<Cas>> {
        Call(self.0.set(value.into()))
    }

    /// Deletes the key if the expectation holds, like [`Expecting::delete`].
    pub fn delete(self) -> Call<Change<Cas>> {
        Call(self.0.delete())
    }
}

impl<T> Call<Change<T>> {
    /// Sets the deadline of the change, like [`Change::deadline`].
    pub fn deadline(self, deadline: Duration) -> Self {
        Call(self.0.deadline(deadline))
    }

    /// Runs the change in `session`, like [`Change::session`].
    pub fn session(self, session: &Session) -> Self {
        Call(self.0.session(session))
    }

    /// Sends the change under the operation id `op`, like [`Change::op_id`].
    pub fn op_id(self, op: OpId) -> Self {
        Call(self.0.op_id(op))
    }

    /// Makes the change return its receipt, operation id, token and context too, like [`Change::in_full`].
    pub fn in_full(self) -> Call<InFull<T>> {
        Call(self.0.in_full())
    }
}

impl Call<AskFate> {
    /// Aborts the operation if it has not been applied so far, like [`AskFate::settle`].
    pub fn settle(self) -> Self {
        Call(self.0.settle())
    }

    /// Sets the deadline of the outcome query, like [`AskFate::deadline`].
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
    /// Reads and decodes a key's value. The blocking form of [`crate::JsonBucket::get`].
    ///
    /// # Errors
    /// The same errors as the async `JsonBucket::get`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, TypedError> {
        self.bucket.get(key).wait()
    }

    /// Reads a key and decodes its siblings. The blocking form of [`crate::JsonBucket::read`].
    ///
    /// # Errors
    /// The same errors as the async `JsonBucket::read`.
    pub fn read(&self, key: impl AsRef<[u8]>) -> Result<TypedRead<T>, TypedError> {
        self.bucket.read(key).wait()
    }

    /// Writes a value as JSON. The blocking form of [`crate::JsonBucket::put`].
    ///
    /// # Errors
    /// The same errors as the async `JsonBucket::put`.
    pub fn put(&self, key: impl AsRef<[u8]>, value: &T, context: Option<&Context>) -> Result<Written, TypedError> {
        self.bucket.put(key, value, context).wait()
    }

    /// Runs a compare-and-set with a JSON value. The blocking form of [`crate::JsonBucket::cas`].
    ///
    /// # Errors
    /// The same errors as the async `JsonBucket::cas`.
    pub fn cas(
        &self,
        key: impl AsRef<[u8]>,
        expect: impl Into<Expect>,
        value: Option<&T>,
    ) -> Result<Cas<T>, TypedError> {
        self.bucket.cas(key, expect, value).wait()
    }

    /// Builds the expectation that a key holds `value`, like [`crate::JsonBucket::expect_value`].
    ///
    /// # Errors
    /// The same errors as the async `JsonBucket::expect_value`.
    pub fn expect_value(&self, value: &T) -> Result<Expect, TypedError> {
        self.bucket.expect_value(value)
    }

    /// Reads a key, applies `change`, and writes the result. The blocking form of [`crate::JsonBucket::update`].
    ///
    /// # Errors
    /// The same errors as the async `JsonBucket::update`.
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

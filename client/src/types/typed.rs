//! Typed buckets: JSON values of one type, with one resolver for siblings.
//!
//! **Promise.** A program gets back the value that it stored, or a typed error. The bucket's resolver merges siblings:
//! a `get` merges them in memory, and an `update` stores the merged value.
//!
//! **`update` is a transaction on its key**: it reads, changes, and writes by compare-and-set. After a conflict it
//! backs off, and retries with the new value until its deadline. Among concurrent tries one always succeeds. The
//! updates of one client wait for each other.
//!
//! That needs a majority. If the caller names a level below `linearizable`, or the bucket's level is weak or local,
//! `update` instead writes with the context of its read, so the write replaces only the values that were read. Two
//! concurrent updates leave two siblings, which the next update merges. Choose a resolver that loses nothing then: a
//! union, a maximum, or a sum of separate parts; not "the later one".

pub(crate) mod streams;

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::{Body, Level, MediaType, Outcome};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep, timeout_at};

use crate::bucket::Bucket;
use crate::error::Error;
use crate::kv::change::{Cas, Change, Current, Expect};
use crate::kv::context::Context;
use crate::kv::get::{Conflict, Read};
use crate::kv::json::decode;
use crate::kv::key_text::KeyText;
use crate::kv::token::Token;
use crate::kv::write::{Write, Written};
use crate::net::conditions::Limit;
use crate::operation::clock::Budget;

/// The most times that an update below `linearizable` reads and writes before giving up. Each write already retries by
/// itself until its deadline.
pub const UPDATE_TRIES_MAX: u32 = 8;

/// How long a linearizable update tries if the caller has given no deadline. It may have to wait for many others.
const UPDATE_DEADLINE: Limit = Limit::Default(Duration::from_secs(10));

/// The pause after a conflict doubles so often. It begins at about the time that a try takes.
const DOUBLINGS_MAX: u32 = 4;

type Resolver<T> = dyn Fn(Vec<T>) -> T + Send + Sync;

/// A bucket whose values are JSON of one type.
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::TypedError> {
/// use std::collections::BTreeSet;
///
/// let carts = kv.bucket("carts").json::<BTreeSet<String>>().resolve_with(|a, b| &a | &b);
/// carts.update("7", |cart| {
///     let mut cart = cart.unwrap_or_default();
///     cart.insert("milk".to_owned());
///     cart
/// }).await?;
/// # Ok(())
/// # }
/// ```
pub struct JsonBucket<T> {
    bucket: Bucket,
    resolver: Option<Arc<Resolver<T>>>,
    ttl: Option<Duration>,
    values: PhantomData<fn() -> T>,
}

impl<T> Clone for JsonBucket<T> {
    fn clone(&self) -> Self {
        Self { bucket: self.bucket.clone(), resolver: self.resolver.clone(), ttl: self.ttl, values: PhantomData }
    }
}

impl<T> fmt::Debug for JsonBucket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JsonBucket").field("bucket", &self.bucket).field("resolves", &self.resolver.is_some()).finish()
    }
}

/// A typed operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TypedError {
    /// The operation on the store failed.
    #[error(transparent)]
    Operation(#[from] Error),
    /// The key has siblings, and there is no resolver to merge them. Nothing was written.
    #[error(transparent)]
    Conflict(#[from] Box<Conflict>),
    /// A linearizable update lost to other updates, or waited for them, until its deadline. Nothing was written.
    #[error("others were updating {} until the deadline; nothing was written, after {tries} tries", KeyText(key))]
    Overtaken {
        /// The key that was not updated.
        key: Bytes,
        /// How often the update was tried.
        tries: u32,
    },
    /// A stored value is not JSON of the type. Nothing was written.
    #[error("the value of {} is not of the expected type", KeyText(key))]
    Decode {
        /// The key whose value could not be decoded.
        key: Bytes,
        /// Where and why the decoding failed.
        source: serde_json::Error,
    },
    /// The value cannot be written as JSON. Nothing was written.
    #[error("the new value of {} cannot be written as JSON", KeyText(key))]
    Encode {
        /// The key whose value could not be encoded.
        key: Bytes,
        /// Why the encoding failed.
        source: serde_json::Error,
    },
}

impl TypedError {
    /// Whether the operation may have been applied.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Operation(error) => error.outcome(),
            Self::Conflict(_) | Self::Overtaken { .. } | Self::Decode { .. } | Self::Encode { .. } => {
                Outcome::NotApplied
            }
        }
    }
}

/// The result of a typed read: the decoded value, with its context and token.
#[derive(Clone, Debug)]
pub struct TypedRead<T> {
    /// The value, merged if there were several; none if the key is absent or deleted.
    pub value: Option<T>,
    /// The number of siblings that the read found.
    pub siblings: usize,
    /// The context of the read, for the write that replaces the value.
    pub context: Context,
    /// The version that was read. Only a read at `linearizable` has one.
    pub token: Option<Token>,
}

/// The result of an update.
#[derive(Clone, Debug)]
pub struct Updated<T> {
    /// The new value.
    pub value: T,
    /// The result of the write that stored the value.
    pub written: Written,
}

impl<T> JsonBucket<T> {
    pub(crate) fn new(bucket: Bucket) -> Self {
        Self { bucket, resolver: None, ttl: None, values: PhantomData }
    }

    /// Makes every value that is written through this handle expire after `ttl`. Each write sets the expiry anew.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Merges siblings two by two, beginning with the oldest.
    ///
    /// The result should not depend on the order: clocks decide it, and clocks differ.
    #[must_use]
    pub fn resolve_with(self, merge: impl Fn(T, T) -> T + Send + Sync + 'static) -> Self {
        self.resolve_all_with(move |siblings| siblings.into_iter().reduce(&merge).expect("there are siblings to merge"))
    }

    /// Sets a resolver that merges all siblings at once. `merge` gets at least two siblings, oldest first.
    #[must_use]
    pub fn resolve_all_with(mut self, merge: impl Fn(Vec<T>) -> T + Send + Sync + 'static) -> Self {
        self.resolver = Some(Arc::new(merge));
        self
    }
}

impl<T: Serialize + DeserializeOwned> JsonBucket<T> {
    /// The value of a key, merged if there are several; the merger is not written back.
    ///
    /// # Errors
    /// [`TypedError`]: a failed read, siblings without a resolver, or a value of another type.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, TypedError> {
        self.decode(&self.bucket.get(key).await?)
    }

    /// Reads a key like [`JsonBucket::get`], and also returns the context for a later write.
    ///
    /// # Errors
    /// As [`JsonBucket::get`].
    pub async fn read(&self, key: impl AsRef<[u8]>) -> Result<TypedRead<T>, TypedError> {
        let read = self.bucket.get(key).await?;
        let value = self.decode(&read)?;
        Ok(TypedRead { value, siblings: read.siblings().len(), context: read.context().clone(), token: read.token() })
    }

    /// Writes a value. The write takes every option, as in `orders.set("7", &order).ttl(day).await?`.
    pub fn set(&self, key: impl AsRef<[u8]>, value: &T) -> Write {
        self.ttl.into_iter().fold(self.bucket.put_json(key, value), Write::ttl)
    }

    /// Deletes a key.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Write {
        self.bucket.delete(key)
    }

    /// Writes a value like [`JsonBucket::set`]. With a context, the write replaces the values that the context has
    /// seen; without one, it replaces the earlier values.
    ///
    /// # Errors
    /// [`TypedError`] if the write failed. The error's outcome says whether the write may have been applied.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
        context: Option<&Context>,
    ) -> Result<Written, TypedError> {
        let (key, body) = (key.as_ref(), typed(Body::Value(encode(key.as_ref(), value)?)));
        Ok(context.into_iter().fold(self.write(key, body), Write::context).await?)
    }

    /// Sets a value, or deletes the key, if the key is in the expected state.
    ///
    /// # Errors
    /// [`TypedError`] if the operation failed. The error's outcome says whether it may have been applied. A conflict is
    /// an error only if the value found is of another type.
    pub async fn cas(
        &self,
        key: impl AsRef<[u8]>,
        expect: impl Into<Expect>,
        value: Option<&T>,
    ) -> Result<Cas<T>, TypedError> {
        let key = key.as_ref();
        let body = typed(value.map(|value| encode(key, value)).transpose()?.map_or(Body::Tombstone, Body::Value));
        let expect = expect.into();
        let mut outcome = self.compare(key, expect.clone(), body.clone()).await?;
        if let (Some(resolver), Expect::Value(expected), Cas::Conflict { current }) = (&self.resolver, expect, &outcome)
            && let Some(values @ [_, _, ..]) = current.values.as_deref()
            && let Ok(values) = values.iter().map(|value| decode(key, value)).collect()
            && encode(key, &resolver(values))? == expected
        {
            outcome = self.compare(key, current.token.into(), body).await?;
        }
        match outcome {
            Cas::Applied { token } => Ok(Cas::Applied { token }),
            Cas::Conflict { current: Current { values, token } } => {
                let values = values.filter(|values| !values.iter().any(|value| may_be_outline(value)));
                let values =
                    values.map(|values| values.iter().map(|value| decode(key, value)).collect()).transpose()?;
                Ok(Cas::Conflict { current: Current { values, token } })
            }
        }
    }

    /// Builds the expectation of a compare-and-set that the key holds exactly one value, equal to `value` as this
    /// program encodes it.
    ///
    /// # Errors
    /// [`TypedError::Encode`] if `value` cannot be encoded as JSON.
    pub fn expect_value(&self, value: &T) -> Result<Expect, TypedError> {
        Ok(Expect::value(encode(&[], value)?))
    }

    /// Updates a key: reads it, merges the siblings, applies `change`, and sets the result if the key has not changed
    /// since the read. So no concurrent update is lost. The key keeps its expiry, unless this handle has a
    /// [`ttl`](Self::ttl).
    ///
    /// `change` gets `None` for an absent key. It runs again after each conflict, until the deadline: 10 seconds,
    /// unless the caller has given one. One deadline covers all tries.
    ///
    /// If the handle names a level below `linearizable`, or the bucket's level is weak or local, the update writes with
    /// the context of its read, and concurrent updates leave siblings. `change` then runs again only if the write was
    /// refused and a new read may help, up to [`UPDATE_TRIES_MAX`] times.
    ///
    /// # Errors
    /// [`TypedError`]. If the outcome of a write is unknown, the update returns that error and does not retry.
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<Updated<T>, TypedError> {
        let key = key.as_ref();
        let budget = self.bucket.inner.budget(self.bucket.settings.deadline);
        if self.is_linearizable(budget).await {
            let is_given = matches!(self.bucket.settings.deadline, Limit::Given(_));
            let budget = if is_given { budget } else { self.bucket.inner.budget(UPDATE_DEADLINE) };
            return self.update_by_cas(key, budget, change).await;
        }
        let mut tries = 1;
        loop {
            let read = self.bucket.get(key).deadline(budget.total_left()).await?;
            let (value, body) = self.changed(&read, &mut change)?;
            match self.write(key, body).context(read.context()).deadline(budget.total_left()).await {
                Ok(written) => return Ok(Updated { value, written }),
                Err(error) if tries < UPDATE_TRIES_MAX && a_new_read_may_help(&error) => tries += 1,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads, changes, and sets if the token of the read still holds.
    async fn update_by_cas(
        &self,
        key: &[u8],
        budget: Budget,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<Updated<T>, TypedError> {
        let name = Bytes::copy_from_slice(key);
        let Ok(_guard) = timeout_at(budget.end(), self.bucket.inner.updates.turn(&self.bucket.name, &name)).await
        else {
            return Err(TypedError::Overtaken { key: name, tries: 0 });
        };
        // A longer time for all tries does not make one request wait longer.
        let left = || budget.total_left().min(self.bucket.inner.link_settings.time_for(self.bucket.settings.deadline));
        let mut tries = 0;
        loop {
            let begun = Instant::now();
            // The values in a conflict would save this read, but they lack the expiry.
            let read = self.bucket.get(key).at_level(Level::Linearizable).deadline(left()).await?;
            let (value, body) = self.changed(&read, &mut change)?;
            let token = read.token().expect("a linearizable read tells the token");
            let compared = self.compare(key, token.into(), body).deadline(left()).in_full().await?;
            tries += 1;
            if compared.value.is_applied() {
                return Ok(Updated { value, written: Written::by_change(&compared) });
            }
            // A try that the deadline interrupts would have an unknown outcome.
            let took = begun.elapsed();
            let Some(spare) = budget.total_left().checked_sub(2 * took) else {
                return Err(TypedError::Overtaken { key: name, tries });
            };
            sleep((took * (1 << tries.min(DOUBLINGS_MAX))).min(spare / 2).mul_f64(rand::random())).await;
        }
    }

    /// Applies `change` to the value of a read. Returns the new value, and the body that stores it.
    fn changed(&self, read: &Read, change: &mut impl FnMut(Option<T>) -> T) -> Result<(T, Body), TypedError> {
        let value = change(self.decode(read)?);
        let body = typed(read.replacement(encode(read.key(), &value)?));
        Ok((value, body))
    }

    fn write(&self, key: &[u8], body: Body) -> Write {
        self.ttl.into_iter().fold(self.bucket.write(key, body), Write::ttl)
    }

    fn compare(&self, key: &[u8], expect: Expect, body: Body) -> Change<Cas> {
        let ttl = self.ttl.filter(|_| body != Body::Tombstone);
        ttl.into_iter().fold(self.bucket.cas(key).expect(expect).write(body), Change::ttl)
    }

    /// Whether updates are linearizable. They follow the rule of commands on collections. The update's read reports an
    /// unknown bucket.
    async fn is_linearizable(&self, budget: Budget) -> bool {
        let Bucket { inner, name, settings } = &self.bucket;
        let found = inner.bucket(name, budget).await;
        let level = found.map(|(snapshot, info)| settings.level_of_commands(&info, &snapshot.regions));
        level.ok().or(settings.level).is_none_or(|level| level == Level::Linearizable)
    }

    /// Decodes the value of a read. The resolver of this typed handle takes precedence over the bucket's resolver.
    fn decode(&self, read: &Read) -> Result<Option<T>, TypedError> {
        match &self.resolver {
            Some(resolver) if read.siblings().len() > 1 && read.outline().is_none() => {
                Ok(Some(resolver(read.values().map(|value| decode(read.key(), value)).collect::<Result<_, _>>()?)))
            }
            _ => read.json(),
        }
    }
}

fn encode<T: Serialize>(key: &[u8], value: &T) -> Result<Bytes, TypedError> {
    let json =
        serde_json::to_vec(value).map_err(|source| TypedError::Encode { key: Bytes::copy_from_slice(key), source })?;
    Ok(json.into())
}

/// Gives a body the media type of JSON, unless the body already has a media type.
fn typed(body: Body) -> Body {
    if body.media_type().is_some() { body } else { body.typed(Some(MediaType::json())) }
}

/// Whether a value looks like the outline of a collection. A conflict has values without their media types, so only a
/// read can tell whether such a value is ordinary data.
fn may_be_outline(value: &[u8]) -> bool {
    let fields = || serde_json::from_slice::<BTreeMap<&str, IgnoredAny>>(value);
    value.starts_with(br#"{"type":"#)
        && fields().is_ok_and(|it| it.into_keys().eq(["bytes", "digest", "entries", "type"]))
}

/// Whether the failed write was certainly not applied, and other clients have written since the update's read.
fn a_new_read_may_help(error: &Error) -> bool {
    let too_many = matches!(error.reason(), Some(Reason::TooManySiblings { .. }));
    error.outcome() == Outcome::NotApplied && (too_many || error.is_retryable())
}

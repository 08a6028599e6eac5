//! Many typed values: batches, scans, watches and the feed of a [`JsonBucket`].
//!
//! A value of another type is an error for that key only. The stream continues.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use quorate_protocol::Body;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{JsonBucket, TypedError, encode, typed};
use crate::{Cursor, Error, Feed, FeedEvent, FeedPage, Items, PartitionId, Scan, Update, Watch, Written};

/// An update that a typed watch reports. See [`Update`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypedUpdate<T> {
    /// A key and its current value; `None` if the key was deleted or has expired.
    Key(Bytes, Option<T>),
    /// The watch has caught up.
    UpToDate,
}

/// One page of events from a typed feed. See [`FeedPage`].
#[derive(Debug)]
#[non_exhaustive]
pub struct TypedPage<T> {
    /// The events. There may be none, and the cursor still moves.
    pub events: Vec<TypedEvent<T>>,
    /// The cursor from which the next page continues.
    pub cursor: Cursor,
    /// See [`FeedPage::is_up_to_date`].
    pub is_up_to_date: bool,
    /// See [`FeedPage::behind`].
    pub behind: Option<std::time::Duration>,
    /// Why some partition has made no progress. Later pages retry that partition.
    pub stalled: Option<Error>,
}

/// An event of a typed feed. Each event names its partition. See [`FeedEvent`].
#[derive(Debug)]
#[non_exhaustive]
pub enum TypedEvent<T> {
    /// A key and its current value; `None` if the key was deleted.
    Key(PartitionId, Bytes, Result<Option<T>, TypedError>),
    /// Changes may be missing: all keys of the partition follow.
    Reset(PartitionId),
    /// The feed has listed all keys of the partition. Drop the partition's keys that were not reported since its last
    /// reset.
    Listed(PartitionId),
    /// The siblings of this key are too large for any read.
    TooLarge(PartitionId, Bytes),
}

impl<T: Serialize + DeserializeOwned + Send + 'static> JsonBucket<T> {
    /// The values of many keys, in their order. See [`Bucket::read_many`](crate::Bucket::read_many).
    pub fn read_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> BoxFuture<'static, Vec<Result<Option<T>, TypedError>>> {
        let this = self.clone();
        self.bucket.read_many(keys).map(move |all| all.into_iter().map(|read| this.decode(&read?)).collect()).boxed()
    }

    /// Writes many values, each with an outcome of its own. See [`Bucket::write_many`](crate::Bucket::write_many).
    pub fn set_many<'a>(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, &'a T)>,
    ) -> BoxFuture<'static, Vec<Result<Written, TypedError>>> {
        let (mut bodies, mut unencodable) = (Vec::new(), Vec::new());
        for (key, value) in pairs {
            unencodable
                .push(encode(key.as_ref(), value).map(|json| bodies.push((key, typed(Body::Value(json))))).err());
        }
        let in_order = |written: Vec<Result<Written, Error>>| {
            let mut written = written.into_iter().map(|written| written.map_err(TypedError::from));
            unencodable.into_iter().filter_map(|error| error.map(Err).or_else(|| written.next())).collect()
        };
        self.bucket.write_bodies(bodies, self.ttl).map(in_order).boxed()
    }

    /// Scans keys with their values, in byte order. `range` chooses the keys, as in `orders.scan(|all|
    /// all.prefix("kim:"))`.
    pub fn scan(&self, range: impl FnOnce(Scan) -> Scan) -> Items<(Bytes, T), TypedError> {
        let this = self.clone();
        let entry = move |read: Result<_, Error>| {
            let read = read?;
            Ok(this.decode(&read)?.map(|value| (read.key().clone(), value)))
        };
        let entries = range(self.bucket.scan()).stream().map(entry);
        Items::new(entries.filter_map(|entry| std::future::ready(entry.transpose())).boxed())
    }

    /// Watches a key: reports the key's current value, and then the new value whenever the key changes.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Items<TypedUpdate<T>, TypedError> {
        self.updates(self.bucket.watch(key))
    }

    /// Watches all keys that begin with `prefix`: reports their current values, and then each change.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Items<TypedUpdate<T>, TypedError> {
        self.updates(self.bucket.watch_prefix(prefix))
    }

    /// The pages of the bucket's change feed. `options` chooses them, as in `orders.feed(|all| all.after(cursor))`.
    pub fn feed(&self, options: impl FnOnce(Feed) -> Feed) -> Items<TypedPage<T>> {
        let this = self.clone();
        Items::new(options(self.bucket.feed()).pages().map(move |page| Ok(this.page(page?))).boxed())
    }

    fn updates(&self, watch: Watch) -> Items<TypedUpdate<T>, TypedError> {
        let this = self.clone();
        let typed = move |update: Result<Update, Error>| match update? {
            Update::Key(read) => Ok(TypedUpdate::Key(read.key().clone(), this.decode(&read)?)),
            Update::UpToDate => Ok(TypedUpdate::UpToDate),
        };
        Items::new(watch.stream().map(typed).boxed())
    }

    fn page(&self, FeedPage { events, cursor, is_up_to_date, behind, stalled }: FeedPage) -> TypedPage<T> {
        let events = events.into_iter().map(|event| match event {
            FeedEvent::Key(partition, read) => TypedEvent::Key(partition, read.key().clone(), self.decode(&read)),
            FeedEvent::Reset(partition) => TypedEvent::Reset(partition),
            FeedEvent::Listed(partition) => TypedEvent::Listed(partition),
            FeedEvent::TooLarge(partition, key) => TypedEvent::TooLarge(partition, key),
        });
        TypedPage { events: events.collect(), cursor, is_up_to_date, behind, stalled }
    }
}

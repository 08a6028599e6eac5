//! Scans: reading the keys of a bucket in byte order.
//!
//! **Promise.** A scan returns every key that exists throughout, once and in order. It is not a snapshot: each key
//! shows what a read at the same level would find when its page is built. A key that is written or deleted meanwhile
//! may or may not appear.
//!
//! **Rules.**
//! - *Page by page*: each is an operation of its own with its own deadline, sent to any node. No node remembers a scan.
//! - *To go on later*, or with another client: begin [`after`](Scan::after) the last key. That works across restarts,
//!   failures and changes of members.
//! - *Upon a key that cannot be read*: the error is an item like any other, and the scan goes on.
//! - *In a session*: read each key of the page's range that the session knows once more, in the session. So the scan
//!   shows the session's writes and deletes. Other keys do not enter the session, which could not hold a bucket.
//! - *Upon a page that cannot be read*: the error is the last item.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use quorate_protocol::api::failure::{Outcome, Reason, Receipt};
use quorate_protocol::api::range::{Order, Range};
use quorate_protocol::client::retry::Nature;
use quorate_protocol::{Access, Attempt, Level, ProtocolVersion};
use quorate_ring::PartitionId;
use quorate_rpc::kv::{
    CountReply, KeyValueRequest, KeyValueResponse, ScanReply, ScanRequest, ScannedKey, ScannedValue,
};
use tarpc::client::RpcError;

use crate::bucket::Bucket;
use crate::error::{Error, Subject, Verb};
use crate::kv::get::Read;
use crate::kv::resolver::Resolver;
use crate::net::link::Channel;
use crate::operation::driver::{CallResult, Request};
use crate::operation::{check_level, operation};
use crate::session::{Session, detached};

/// Default number of keys in a page.
const PAGE_KEYS: u32 = 1_000;

/// A page of one partition asks about this many replicas.
const REPLICAS_ASKED: u64 = 2;

/// The partitions that are counted at a time.
const COUNTED_AT_ONCE: usize = 8;

/// A scan builder. The scan returns keys with their values ([`Read`]), or keys alone ([`Bytes`]).
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let mut carts = kv.bucket("carts").scan().prefix("cart:").limit(100).stream();
/// while let Some(read) = carts.next().await {
///     let read = read?;
///     println!("{:?} has {} values", read.key(), read.siblings().len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "keys are found by the scan's stream"]
pub struct Scan<T = Read> {
    bucket: Bucket,
    range: Range,
    partitions: Option<RangeInclusive<PartitionId>>,
    limit: Option<u64>,
    page_keys: u32,
    with_values: bool,
    finishes: bool,
    item: fn(Found<'_>) -> T,
}

/// A key that a scan has found.
enum Found<'a> {
    /// The key was found on a page of the scan, and comes with the page's receipt.
    Scanned(Bytes, ScannedValue, (&'a Receipt, Level), Option<&'a Resolver>),
    /// The key was found by a read in the session.
    Read(Read),
}

/// A key of a page, and its item.
type Keyed<T> = (Bytes, Result<T, Error>);

impl Scan<Read> {
    pub(crate) fn of_values(bucket: Bucket) -> Self {
        Self::new(bucket, true, |found| match found {
            Found::Scanned(key, value, page, resolver) => Read::scanned(key, value, page).resolved_by(resolver),
            Found::Read(read) => read,
        })
    }

    /// Makes the scan read undecided keys at `linearizable`, and repair no other keys. At `quorum` or `all` the scan
    /// then finds every acknowledged linearizable write. This costs far less than a
    /// scan at `linearizable`.
    pub fn finishing(mut self) -> Self {
        self.finishes = true;
        self
    }
}

impl Scan<Bytes> {
    pub(crate) fn of_keys(bucket: Bucket) -> Self {
        Self::new(bucket, false, |found| match found {
            Found::Scanned(key, ..) => key,
            Found::Read(read) => read.key().clone(),
        })
    }

    /// Counts the keys. A count of a whole bucket reads only the partitions whose keys change.
    ///
    /// # Errors
    /// Some keys could not be read, so the count is unknown.
    pub async fn count(self) -> Result<u64, Error> {
        let counted = self.count_at_once().await?;
        self.count_rest(counted).await
    }

    /// Completes a count by a scan of what `count_at_once` has left.
    #[doc(hidden)]
    pub async fn count_rest(mut self, counted: Option<CountReply>) -> Result<u64, Error> {
        if self.bucket.settings.level == Some(Level::Linearizable) {
            // Such a scan finds the same keys. Only tokens would need a read of each key.
            self = self.at_level(Level::Quorum);
        }
        match counted {
            Some(counted) if counted.keys > 0 || counted.left.is_empty() => {
                self.count_each(counted.keys, counted.left).await
            }
            _ => self.count_by_scan().await,
        }
    }

    /// Has a node count the keys in one request, as far as it can. `None` if the scan is not of a whole bucket, has a
    /// session, or has reached a node of an earlier release.
    #[doc(hidden)]
    pub async fn count_at_once(&self) -> Result<Option<CountReply>, Error> {
        let is_whole = self.range == Range::default() && self.partitions.is_none() && self.limit.is_none();
        if is_whole && self.bucket.settings.session.is_none() { self.send(Count).await } else { Ok(None) }
    }

    /// Counts the keys by reading their names.
    async fn count_by_scan(self) -> Result<u64, Error> {
        let (partitions, nodes) = {
            let ring = &self.bucket.inner.snapshot.load().ring;
            (self.range.partitions(ring.partitions()), ring.members().len() as u64)
        };
        let is_divisible = self.limit.is_none() && self.partitions.is_none() && partitions.len() > 1;
        // An ordered page asks every node, but a count needs no order. So the count goes on partition by partition,
        // once its pages have asked as many nodes as one page of each partition will.
        let pages = (REPLICAS_ASKED * partitions.len() as u64).div_ceil(nodes.max(1));
        let (count, rest) = self.count_pages(if is_divisible { pages } else { u64::MAX }).await?;
        let Some(rest) = rest else { return Ok(count) };
        rest.count_each(count, partitions).await
    }

    /// Adds the keys of some partitions to a count.
    async fn count_each(self, count: u64, partitions: Vec<PartitionId>) -> Result<u64, Error> {
        let counts =
            stream::iter(partitions).map(move |partition| self.clone().partition(partition).count_pages(u64::MAX));
        counts.buffer_unordered(COUNTED_AT_ONCE).try_fold(count, async |sum, (more, _)| Ok(sum + more)).await
    }

    /// Counts the keys of at most `pages` pages. Returns the rest of the scan too.
    async fn count_pages(self, pages: u64) -> Result<(u64, Option<Self>), Error> {
        let (mut count, mut rest) = (0, Some(self));
        for _ in 0..pages {
            let Some(scan) = rest else { break };
            let page;
            (page, rest) = scan.next().await;
            count += page.into_iter().try_fold(0, |count, key| key.map(|_| count + 1))?;
        }
        Ok((count, rest))
    }
}

impl<T: Send + 'static> Scan<T> {
    fn new(bucket: Bucket, with_values: bool, item: fn(Found<'_>) -> T) -> Self {
        let (range, partitions, limit) = (Range::default(), None, None);
        Self { bucket, range, partitions, limit, page_keys: PAGE_KEYS, with_values, finishes: false, item }
    }

    /// Limits the scan to the keys with this prefix. If the prefix contains a whole `{tag}`, all those keys live in one
    /// partition, and only that partition's replicas are asked.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.range.prefix = Bytes::copy_from_slice(prefix.as_ref());
        self
    }

    /// Limits the scan to the keys above `key`, in byte order. `key` need not exist.
    pub fn after(mut self, key: impl AsRef<[u8]>) -> Self {
        self.range.after = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Limits the scan to the keys below `key`, in byte order. `key` need not exist.
    pub fn before(mut self, key: impl AsRef<[u8]>) -> Self {
        self.range.end.before = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Scans in descending order, the greatest key first. To resume later, begin [`before`](Self::before) the last key.
    pub fn reverse(mut self) -> Self {
        self.range.end.order = Order::Descending;
        self
    }

    /// Limits the scan to at most `keys` keys. The limit must be at least one.
    pub fn limit(mut self, keys: u64) -> Self {
        self.limit = Some(keys);
        self
    }

    /// Limits the scan to the keys of one partition. This works even while other partitions cannot be read.
    pub fn partition(self, partition: PartitionId) -> Self {
        self.partitions(partition..=partition)
    }

    /// Limits the scan to some partitions. Only a client in a node's process may name more than one.
    #[doc(hidden)]
    pub fn partitions(mut self, partitions: RangeInclusive<PartitionId>) -> Self {
        self.partitions = Some(partitions);
        self
    }

    /// The level at which each key is read, instead of the bucket's.
    pub fn at_level(mut self, level: Level) -> Self {
        self.bucket.settings.set_level(level);
        self
    }

    /// The deadline of each page, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.bucket.settings.set_deadline(deadline);
        self
    }

    /// Most keys of a page, at least one; 1000 by default.
    pub fn page_keys(mut self, count: u32) -> Self {
        self.page_keys = count.max(1);
        self
    }

    /// Returns the scan as a stream, which begins to scan when it is polled.
    pub fn stream(self) -> Items<T> {
        Items::new(self.pages().flat_map(stream::iter).boxed())
    }

    pub(crate) fn pages(self) -> impl Stream<Item = Vec<Result<T, Error>>> {
        stream::unfold(Some(self), |scan| async { Some(scan?.next().await) })
    }

    /// The next page, and the rest of the scan.
    async fn next(mut self) -> (Vec<Result<T, Error>>, Option<Self>) {
        let ScanReply { keys, next, receipt } = match self.send(std::convert::identity).await {
            Ok(page) => page,
            Err(error) => return (vec![Err(error)], None),
        };
        let mut items: Vec<_> = match &self.bucket.settings.session {
            None => keys.into_iter().map(|key| self.item(key, &receipt)).collect(),
            Some(session) => {
                let scanned = keys.into_iter().map(|it| (it.key.clone(), self.item(it, &receipt))).collect();
                Box::pin(self.with_session(session, scanned, next.as_ref())).await
            }
        };
        if let Some(left) = &mut self.limit {
            items.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= items.len() as u64;
        }
        let goes_on = next.is_some() && self.limit != Some(0);
        next.into_iter().for_each(|last| self.range.resume(last));
        (items, goes_on.then_some(self))
    }

    /// Corrects a page that ends with the key `last`: each key that the session knows is shown as a read in the session
    /// finds it.
    async fn with_session(
        &self,
        session: &Session,
        page: Vec<Keyed<T>>,
        last: Option<&Bytes>,
    ) -> Vec<Result<T, Error>> {
        let ((first, end), order) = (self.range.bounds(), self.range.end.order);
        let partitions = self.bucket.inner.snapshot.load().ring.partitions();
        let is_on_page = |key: &Bytes| {
            first[..] <= key[..]
                && end.as_ref().is_none_or(|end| key[..] < end[..])
                && last.is_none_or(|last| order.of(key, last).is_le())
                && self.partitions.as_ref().is_none_or(|only| only.contains(&partitions.of_key(key)))
        };
        let known: Vec<Bytes> =
            session.keys(&self.bucket.name).into_iter().map(|(key, _)| key).filter(is_on_page).collect();
        let mut page = BTreeMap::from_iter(page);
        let reads = detached(true, self.bucket.read_many(&known)).await;
        for (key, read) in known.into_iter().zip(reads) {
            match read {
                Ok(read) if read.siblings().is_empty() => page.remove(&key),
                read => page.insert(key, read.map(|read| (self.item)(Found::Read(read)))),
            };
        }
        std::iter::from_fn(|| order.pop(&mut page)).map(|(_, item)| item).collect()
    }

    fn item(&self, ScannedKey { key, found }: ScannedKey, receipt: &Receipt) -> Result<T, Error> {
        let (level, resolver) = (self.bucket.scoped(receipt.level), self.bucket.settings.resolver.as_ref());
        let item = |value| (self.item)(Found::Scanned(key.clone(), value, (receipt, level), resolver));
        found.map(item).map_err(|failure| Error::Failed {
            operation: Box::new(operation(Verb::Get, Subject::Key(key), &self.bucket.name, Some(level))),
            coordinator: receipt.coordinator,
            failure: Box::new(failure),
            outcome: Outcome::NotApplied,
        })
    }

    /// Sends the request for the next page, or a request that is made of it.
    async fn send<R: Request>(&self, wrap: fn(ScanRequest) -> R) -> Result<R::Reply, Error> {
        let Bucket { inner, name, settings } = &self.bucket;
        let budget = inner.budget(settings.deadline);
        let (first, last) = self.partitions.clone().map(RangeInclusive::into_inner).unzip();
        let subject = || match first.filter(|_| first == last) {
            Some(partition) => Subject::Partition(partition),
            None => Subject::Keys(self.range.prefix.clone()),
        };
        let operation = |level| Box::new(operation(Verb::Scan, subject(), name, level));
        let invalid = |level, reason| Error::Invalid { operation: operation(level), reason: Box::new(reason) };
        self.range.check().map_err(|reason| invalid(settings.level, reason))?;
        if self.limit == Some(0) {
            return Err(invalid(settings.level, Reason::LimitOfZero));
        }
        let (snapshot, info) = inner.bucket(name, budget).await.map_err(|reason| invalid(settings.level, reason))?;
        let level = Some(settings.scoped(settings.level.unwrap_or(info.level), Some(&info), inner));
        check_level(settings.level, Access::Read, &info).map_err(|reason| invalid(level, reason))?;
        if settings.via.is_some_and(|via| !snapshot.links.contains_key(&via)) {
            return Err(Error::UnknownNode { operation: operation(level) });
        }
        let wanted = self.limit.map_or(self.page_keys, |limit| u32::try_from(limit).unwrap_or(u32::MAX));
        let request = ScanRequest {
            bucket: info.id,
            range: self.range.clone(),
            partition: first,
            further_partitions: first.zip(last).map_or(0, |(first, last)| last.0.saturating_sub(first.0)),
            with_values: self.with_values,
            keys_max: wanted.min(self.page_keys),
            level: settings.level_sent(&info, inner),
            finishes: self.finishes,
            micros_left: 0,
            shows_newest: false,
        };
        // A scan of one partition goes to its replicas. Other scans spread their pages over the nodes.
        let partitions = snapshot.ring.partitions();
        let from = self.range.after.as_ref().unwrap_or(&self.range.prefix);
        let of_one = first.or_else(|| partitions.of_prefix(&self.range.prefix));
        let partition = of_one.unwrap_or_else(|| partitions.of_key(from));
        let page = inner.run(&wrap(request), (&snapshot, &info), partition, settings.via, budget).await;
        page.map_err(|ended| ended.into_error(operation(level), budget))
    }
}

/// The items of a scan, a watch or a collection, one by one. It is also a [`Stream`].
#[must_use = "nothing happens until it is polled"]
pub struct Items<T, E = Error>(BoxStream<'static, Result<T, E>>);

impl<T, E> Items<T, E> {
    pub(crate) fn new(items: BoxStream<'static, Result<T, E>>) -> Self {
        Self(items)
    }

    /// The next item; `None` at the end.
    pub async fn next(&mut self) -> Option<Result<T, E>> {
        self.0.next().await
    }
}

impl<T, E> Stream for Items<T, E> {
    type Item = Result<T, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl<T, E> std::fmt::Debug for Items<T, E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Items")
    }
}

impl Request for ScanRequest {
    type Reply = ScanReply;

    fn level(&self) -> Option<Level> {
        self.level
    }

    fn nature(&self) -> Nature {
        Nature::Read
    }

    fn sent_as(&self, _: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self { micros_left, ..self.clone() }
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<ScanReply>> + Send {
        let request = match self.range.has_end() {
            true => KeyValueRequest::ScanTo { end: self.range.end.clone(), request: self },
            false => KeyValueRequest::Scan { request: self },
        };
        channel.direct.send(left, request).map(|answer| match answer? {
            KeyValueResponse::Scan(answer) | KeyValueResponse::ScanTo(answer) => Ok(answer),
            _ => Err(RpcError::Shutdown),
        })
    }

    fn receipt(reply: &ScanReply) -> Option<&Receipt> {
        Some(&reply.receipt)
    }
}

/// The request to count the keys of a scan.
#[derive(Clone)]
struct Count(ScanRequest);

impl Request for Count {
    type Reply = Option<CountReply>;

    fn level(&self) -> Option<Level> {
        self.0.level
    }

    fn nature(&self) -> Nature {
        Nature::Read
    }

    fn sent_as(&self, attempt: Attempt, begin_by: Option<u64>, micros_left: u64) -> Self {
        Self(self.0.sent_as(attempt, begin_by, micros_left))
    }

    async fn call(self, channel: &Channel, left: Duration) -> CallResult<Self::Reply> {
        if channel.version < ProtocolVersion::V22 {
            return Ok(Ok(None));
        }
        match channel.direct.send(left, KeyValueRequest::Count { request: self.0 }).await? {
            KeyValueResponse::Count(answer) => Ok(answer.map(Some)),
            _ => Err(RpcError::Shutdown),
        }
    }

    fn receipt(_: &Self::Reply) -> Option<&Receipt> {
        None
    }
}

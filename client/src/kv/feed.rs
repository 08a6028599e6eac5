//! Change feed: pages of the keys that have changed, each with the cursor for the next page.
//!
//! Any node builds a page, and keeps nothing of the consumer. A consumer that is up to date waits as a
//! [watch](crate::Watch::changes) does.

pub(crate) mod cursor;

use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use quorate_protocol::api::failure::{Outcome, Receipt};
use quorate_protocol::api::feed::{
    FeedItem, FeedReply, FeedRequest, Freshness, PAGE_KEYS, PartitionProgress, Progress, Share, Stall,
};
use quorate_protocol::api::range::Range;
use quorate_protocol::client::retry::Nature;
use quorate_protocol::{Attempt, Level};
use quorate_ring::PartitionId;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::cursor::{Cursor, FeedProblem, Source};
use super::watch::outage::OUTAGE_AFTER;
use super::watch::pause_after;
use crate::error::{Error, Operation, Subject, Verb};
use crate::net::link::{Channel, call_context};
use crate::operation::driver::{CallResult, Request};
use crate::operation::operation;
use crate::session::detached;
use crate::{Bucket, Items, Read};

/// How often a consumer asks for a page while no change is reported. Each page updates the cursor's positions at other
/// replicas.
const IDLE_PAUSE: Duration = Duration::from_secs(2);

/// The shortest time between two requests of a consumer that is up to date, so that steady writes share pages.
const PAGE_EVERY_MIN: Duration = Duration::from_millis(50);

/// How long the cursor of an idle feed stays the same. After that the cursor takes the current time, from which the
/// next lag is counted.
const IDLE_CURSOR_MS: u64 = 10_000;

/// The change feed of a bucket: the last state of every key that changes, at least once, and never an older state after
/// a newer one. States in between may be skipped. A feed has no level. In a session it shows no state older than the
/// session has seen.
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client, saved: &str) -> Result<(), Box<dyn std::error::Error>> {
/// let mut pages = kv.bucket("users").feed().after(saved.parse()?).pages();
/// while let Some(page) = pages.next().await.transpose()? {
///     page.events.iter().for_each(|event| println!("{event:?}"));
///     std::fs::write("users.cursor", page.cursor.to_string())?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "changes are read by its pages"]
pub struct Feed {
    bucket: Bucket,
    prefix: Bytes,
    share: Share,
    cursor: Option<Cursor>,
    from_now: bool,
    reports_outages: bool,
}

/// One page of events from a change feed. Save the page's cursor after you have processed its events, and before you
/// process the next page.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FeedPage {
    /// The events. There may be none, and the cursor still moves.
    pub events: Vec<FeedEvent>,
    /// The cursor from which the next page continues.
    pub cursor: Cursor,
    /// The consumer now has every write that was acknowledged at `quorum` or above before this page was asked for.
    pub is_up_to_date: bool,
    /// How far the consumer lags: it has every write that was acknowledged at `quorum` or above at least this long
    /// before the page was requested. `None` until the consumer has been up to date in every partition, and until an
    /// upgrade of the cluster is finalised.
    pub behind: Option<Duration>,
    /// Why some partition has made no progress. Later pages retry that partition.
    pub stalled: Option<Error>,
}

/// An event of a change feed. Each event names its partition.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all events are keys")]
pub enum FeedEvent {
    /// The current state of a key. The read has no value if the key was deleted.
    Key(PartitionId, Read),
    /// Changes may be missing: all keys of the partition follow.
    Reset(PartitionId),
    /// The feed has listed all keys of the partition. Drop the partition's keys that were not reported since its last
    /// reset.
    Listed(PartitionId),
    /// The siblings of this key are too large for any read. The feed reports the key again once a write replaces them.
    TooLarge(PartitionId, Bytes),
}

impl Feed {
    pub(crate) fn new(bucket: Bucket) -> Self {
        Self { bucket, prefix: Bytes::new(), share: Share::ALL, cursor: None, from_now: false, reports_outages: false }
    }

    /// Limits the feed to the keys with this prefix.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        Self { prefix: Bytes::copy_from_slice(prefix.as_ref()), ..self }
    }

    /// Limits the feed to a share of the partitions.
    pub fn share(self, share: Share) -> Self {
        Self { share, ..self }
    }

    /// Goes on behind the cursor of an earlier page, which had the same prefix and share.
    pub fn after(self, cursor: Cursor) -> Self {
        Self { cursor: Some(cursor), ..self }
    }

    /// Makes a feed without a cursor skip the existing keys, and report only the changes after the first page.
    pub fn skip_existing(self) -> Self {
        Self { from_now: true, ..self }
    }

    /// Makes the stream yield an error once some partition has stalled for five seconds. The error is
    /// [retryable](Error::is_retryable), and the stream continues.
    pub fn report_outages(self) -> Self {
        Self { reports_outages: true, ..self }
    }

    /// Returns a stream of pages that follows the changes as they come. The stream ends only after an error that a
    /// retry cannot fix.
    pub fn pages(self) -> Items<FeedPage> {
        let changes = self.bucket.watch_prefix(&self.prefix).changes().fuse();
        let (due, failing_since) = (Instant::now(), None);
        let consumer = Consumer { feed: self, changes, is_up_to_date: false, due, failing_since, has_reported: false };
        let next = |consumer: Option<Consumer>| async {
            let mut consumer = consumer?;
            let page = consumer.next().await;
            let goes_on = page.as_ref().err().is_none_or(Error::is_retryable);
            Some((page, goes_on.then_some(consumer)))
        };
        Items::new(stream::unfold(Some(consumer), next).boxed())
    }

    /// Fetches one page, without waiting for a change.
    ///
    /// # Errors
    /// [`Error::Feed`], or as for a scan.
    pub async fn page(&self) -> Result<FeedPage, Error> {
        let Bucket { inner, name, settings } = &self.bucket;
        let (budget, prefix) = (inner.budget(settings.deadline), self.prefix.clone());
        let operation = || self.operation(Subject::Keys(self.prefix.clone()));
        let invalid = |reason| Error::Invalid { operation: operation(), reason: Box::new(reason) };
        let refused = |problem| Error::Feed { operation: operation(), problem };
        let range = Range { prefix: prefix.clone(), ..Range::default() };
        range.check().map_err(invalid)?;
        let (snapshot, info) = inner.bucket(name, budget).await.map_err(invalid)?;
        if settings.via.is_some_and(|via| !snapshot.links.contains_key(&via)) {
            return Err(Error::UnknownNode { operation: operation() });
        }
        let (all, cluster, share) = (snapshot.ring.partitions(), snapshot.topology.cluster.clone(), self.share);
        let source =
            Source { cluster, partitions: all.iter().count(), bucket: name.to_string(), prefix: prefix.clone(), share };
        let progress = match &self.cursor {
            Some(cursor) => cursor.source.check(&source).map(|()| cursor.progress.clone()).map_err(refused)?,
            None => {
                let partitions = range.partitions(all).into_iter().filter(|it| share.has(*it));
                Progress { partitions: partitions.map(PartitionProgress::new).collect(), ..Progress::default() }
            }
        };
        // Route by a random partition each time, so that a node that is cut off from some partitions does not hold them
        // up.
        let near = progress.partitions.get(rand::random_range(0..progress.partitions.len().max(1)));
        let near =
            near.map(|it| it.partition).filter(|it| usize::from(it.0) < source.partitions).unwrap_or(PartitionId(0));
        let from_now = self.from_now && self.cursor.is_none();
        let request = FeedRequest { bucket: info.id, prefix, progress, from_now, keys_max: PAGE_KEYS, micros_left: 0 };
        let request = NextPage(request, self.cursor.as_ref().map(|it| it.freshness.clone()).unwrap_or_default());
        let reply = Box::pin(inner.run(&request, (&snapshot, &info), near, settings.via, budget)).await;
        let reply = reply.map_err(|ended| ended.into_error(operation(), budget))?;
        let mut page =
            self.page_of(source, reply.ok_or_else(|| refused(FeedProblem::Off { bucket: name.to_string() }))?);
        // The followed replica may be behind what the session has seen.
        let is_known = |key: &Bytes| settings.session.as_ref().is_some_and(|it| it.knows(&(name.clone(), key.clone())));
        for event in &mut page.events {
            if let FeedEvent::Key(_, read) = event
                && is_known(read.key())
            {
                *read = detached(true, self.bucket.read_without_bound(read.key()).into_future()).await?;
            }
        }
        Ok(page)
    }

    fn page_of(&self, source: Source, (reply, freshness): (FeedReply, Freshness)) -> FeedPage {
        let FeedReply { events, progress, is_up_to_date, stall } = reply;
        let behind = freshness.behind_ms().map(Duration::from_millis);
        let is_idle = |last: &&Cursor| {
            last.progress == progress
                && last.freshness.older == freshness.older
                && freshness.at_ms.abs_diff(last.freshness.at_ms) < IDLE_CURSOR_MS
        };
        let cursor = self.cursor.as_ref().filter(is_idle).cloned().unwrap_or(Cursor { source, progress, freshness });
        let resolver = self.bucket.settings.resolver.as_ref();
        let events = events.into_iter().map(|(partition, item)| match item {
            FeedItem::Key(key, read) => FeedEvent::Key(partition, Read::new(key, None, *read).resolved_by(resolver)),
            FeedItem::TooLarge(key) => FeedEvent::TooLarge(partition, key),
            FeedItem::Reset => FeedEvent::Reset(partition),
            FeedItem::Listed => FeedEvent::Listed(partition),
        });
        let stalled = stall.map(|Stall { coordinator, partition, key, failure }| Error::Failed {
            operation: self.operation(key.map_or(Subject::Partition(partition), Subject::Key)),
            coordinator,
            failure: Box::new(failure),
            outcome: Outcome::NotApplied,
        });
        FeedPage { events: events.collect(), cursor, is_up_to_date, behind, stalled }
    }

    fn operation(&self, subject: Subject) -> Box<Operation> {
        Box::new(operation(Verb::Watch, subject, &self.bucket.name, None))
    }
}

/// The state of [`Feed::pages`].
struct Consumer {
    feed: Feed,
    changes: stream::Fuse<Items<Option<Vec<Bytes>>>>,
    is_up_to_date: bool,
    /// The earliest time of the consumer's next request.
    due: Instant,
    failing_since: Option<Instant>,
    has_reported: bool,
}

impl Consumer {
    async fn next(&mut self) -> Result<FeedPage, Error> {
        loop {
            self.wait().await;
            let (asked, page) = (Instant::now(), self.feed.page().await);
            let was_up_to_date = std::mem::take(&mut self.is_up_to_date);
            match &page {
                Err(error) if !error.is_retryable() => return page,
                Err(error) => self.has_failed(error, true)?,
                Ok(FeedPage { stalled: Some(error), events, .. }) => self.has_failed(error, events.is_empty())?,
                Ok(_) => (self.failing_since, self.has_reported) = (None, false),
            }
            let Ok(page) = page else { continue };
            if page.is_up_to_date {
                (self.is_up_to_date, self.due) = (true, asked + PAGE_EVERY_MIN);
            }
            let has_moved = self.feed.cursor.replace(page.cursor.clone()).as_ref() != Some(&page.cursor);
            if has_moved || !page.events.is_empty() || page.is_up_to_date != was_up_to_date {
                return Ok(page);
            }
        }
    }

    async fn wait(&mut self) {
        if self.is_up_to_date
            && let Ok(None | Some(Err(_))) = timeout(IDLE_PAUSE, self.changes.next()).await
        {
            // The client has too many watches.
            sleep(IDLE_PAUSE).await;
        }
        sleep_until(self.due).await;
        // The next page covers the changes that the other replicas have reported so far.
        for _ in self.feed.bucket.inner.members().iter().filter(|_| self.is_up_to_date) {
            self.changes.next().now_or_never();
        }
    }

    /// Records a failed request, and returns the error if the caller must be told.
    fn has_failed(&mut self, error: &Error, pauses: bool) -> Result<(), Error> {
        if pauses {
            self.due = Instant::now() + pause_after(error);
        }
        let is_outage = self.failing_since.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_AFTER;
        if is_outage && !std::mem::replace(&mut self.has_reported, true) {
            if self.feed.reports_outages || !error.is_retryable() {
                return Err(error.clone());
            }
            tracing::warn!(%error, "a change feed has stalled; it keeps trying");
        }
        Ok(())
    }
}

/// The request for a page, with the consumer's freshness before that page.
#[derive(Clone, Debug)]
struct NextPage(FeedRequest, Freshness);

impl Request for NextPage {
    type Reply = Option<(FeedReply, Freshness)>;

    fn level(&self) -> Option<Level> {
        Some(Level::Quorum)
    }

    fn nature(&self) -> Nature {
        Nature::Read
    }

    fn timeouts(&self) -> usize {
        2
    }

    fn sent_as(&self, _: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self(FeedRequest { micros_left, ..self.0.clone() }, self.1.clone())
    }

    async fn call(self, channel: &Channel, left: Duration) -> CallResult<Self::Reply> {
        channel.calls.feed_dated(call_context(left), self.0, self.1).await
    }

    fn receipt(_: &Self::Reply) -> Option<&Receipt> {
        None
    }
}

//! Bucket administration: a program creates a bucket, or turns on its change feed.
//!
//! **Promise.** Both requests describe a state, so repeating one does no harm, and any number of programs may send the
//! same one at once. When a request succeeds, all nodes that are up know the bucket.
//!
//! **Rights.** The client sends the same requests as `quorate bucket`, over the same kind of connection. So the node
//! checks the right `admin:BUCKET` or the cluster's secret, and writes the audit log, as it does for the command line.
//!
//! **Rules.** A request takes up to three layout changes: the bucket, its wanted copies, and its feed.
//! - *For each change*: read the newest layout, work out the change from that layout, and send it with the layout's
//!   epoch. A node refuses a change for another epoch, so a late copy of a request does nothing.
//! - *Upon a concurrent change, or silence*: begin that change again, until the deadline.
//! - *If the layout is already as wanted*: send the change all the same. The node checks the right, and tells peers.

mod error;

use std::cmp::Reverse;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quorate_protocol::api::failure::Outcome;
use quorate_protocol::membership::layout::{BucketSpec, Feed, FeedChange, Layout, LayoutChange, LayoutRefusal};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{BucketName, Level};
use quorate_ring::NodeId;
use quorate_rpc::hello::Class;
use quorate_rpc::kv::{LayoutRequest, NotChanged};
use quorate_rpc::proof::PeerKey;
use tokio::time::{Instant, sleep, timeout_at};

pub use self::error::{BucketError, BucketProblem};
use crate::bucket::Bucket;
use crate::client::Client;
use crate::error::Error;
use crate::net::conditions::Limit;
use crate::net::topology::{LinkSettings, Snapshot};
use crate::operation::Settings;
use crate::operation::clock::DEADLINE_MAX;

/// The default deadline of a request. A change competes with the changes of other programs, and with rebalancing steps.
const AGREE_WITHIN: Duration = Duration::from_secs(15);

/// How long one node may take to answer, before the request goes on at another one.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The longest pause before a retry. Each pause is drawn at random, so that competing programs take turns.
const PAUSE_MAX: Duration = Duration::from_millis(300);

impl Client {
    /// Creates a bucket, and returns its handle. The bucket can be used at once.
    ///
    /// ```no_run
    /// # async fn example(kv: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use quorate_client::Level;
    ///
    /// let orders = kv.create_bucket("orders").level(Level::Linearizable).feed(Duration::from_hours(1)).await?;
    /// orders.put("order:1", "paid").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A program may call this at each start: the call also succeeds if the bucket exists with the settings that the
    /// call names. With TLS it needs the right `admin:orders`.
    pub fn create_bucket(&self, name: &str) -> CreateBucket {
        CreateBucket { request: Request::new(self, name), wanted: Wanted::default() }
    }

    /// Turns on the change feed of a bucket, or sets for how long the feed keeps its entries: a second to 366 days.
    /// With TLS it needs the right `admin:BUCKET`.
    pub fn enable_feed(&self, bucket: &str, keep: Duration) -> EnableFeed {
        EnableFeed { request: Request::new(self, bucket), keep }
    }
}

/// A request to create a bucket, see [`Client::create_bucket`].
#[derive(Clone, Debug)]
#[must_use = "nothing is sent before `.await`"]
pub struct CreateBucket {
    request: Request,
    wanted: Wanted,
}

impl CreateBucket {
    /// The level of operations that name none, `quorum` by default.
    pub fn level(mut self, level: Level) -> Self {
        self.wanted.level = Some(level);
        self
    }

    /// How many nodes keep a copy of each key, in any region. By default the copies are as in the bucket `default`.
    pub fn replicas(mut self, count: u8) -> Self {
        self.wanted.replicas = Some(count);
        self
    }

    /// Gives the bucket a change feed that keeps its entries for the duration `keep`. A bucket that already exists
    /// without a feed gets one too.
    pub fn feed(mut self, keep: Duration) -> Self {
        self.wanted.feed = Some(keep);
        self
    }

    /// How long the request may take. By default 15 s, or the client's deadline if that is longer.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.request.deadline = deadline;
        self
    }

    /// The cluster's `cluster.secret`, which a cluster with a secret and without TLS demands. Only a proof is sent.
    pub fn secret(mut self, secret: &str) -> Self {
        self.request.prove(secret);
        self
    }
}

impl IntoFuture for CreateBucket {
    type Output = Result<Bucket, BucketError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { request, wanted } = self;
        async move {
            let mut operator = Operator::begin(&request)?;
            let before = operator.change(|layout, name| wanted.creation(layout, name)).await?;
            // A bucket with as many copies as `default` has inherited the wanted copies of that one.
            let bucket = operator.name.clone();
            let named = wanted.replicas.map(|copies| LayoutChange::WantCopies { bucket, copies });
            if let Some(named) = named.filter(|it| before.changed(it).as_ref() != Ok(&before)) {
                operator.change(|_, _| Ok(named.clone())).await?;
            }
            if let Some(keep) = wanted.feed.filter(|_| before.feed(operator.name.id()).is_none()) {
                let feed = |layout: &Layout, name: &BucketName| {
                    wanted.check_feed(layout, name)?;
                    feed_change(name, keep)
                };
                operator.change(feed).await?;
            }
            operator.finish().await;
            Ok(request.client.bucket(&request.bucket))
        }
        .boxed()
    }
}

/// A request to turn on a change feed, see [`Client::enable_feed`].
#[derive(Clone, Debug)]
#[must_use = "nothing is sent before `.await`"]
pub struct EnableFeed {
    request: Request,
    keep: Duration,
}

impl EnableFeed {
    /// Sets the deadline of this request, like [`CreateBucket::deadline`].
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.request.deadline = deadline;
        self
    }

    /// Authorises this request with the cluster's secret, like [`CreateBucket::secret`].
    pub fn secret(mut self, secret: &str) -> Self {
        self.request.prove(secret);
        self
    }
}

impl IntoFuture for EnableFeed {
    type Output = Result<(), BucketError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { request, keep } = self;
        async move {
            let mut operator = Operator::begin(&request)?;
            operator.change(|_, name| feed_change(name, keep)).await?;
            operator.finish().await;
            Ok(())
        }
        .boxed()
    }
}

/// The settings that `CreateBucket` and `EnableFeed` have in common.
#[derive(Clone, Debug)]
struct Request {
    client: Client,
    bucket: String,
    deadline: Duration,
    key: Option<PeerKey>,
}

impl Request {
    fn new(client: &Client, bucket: &str) -> Self {
        let deadline = client.default_bucket().settings.deadline.map(|it| it.max(AGREE_WITHIN));
        let deadline = client.inner.link_settings.time_for(deadline);
        Self { client: client.clone(), bucket: bucket.to_owned(), deadline, key: None }
    }

    fn prove(&mut self, secret: &str) {
        self.key = Some(PeerKey::new(&self.client.topology().cluster, secret));
    }

    fn failed(&self, problem: BucketProblem, outcome: Outcome) -> BucketError {
        BucketError { bucket: self.bucket.clone(), problem: Box::new(problem), outcome }
    }
}

/// The bucket settings that a request names. The request ignores all other settings, which an operator may have
/// changed.
#[derive(Clone, Copy, Debug, Default)]
struct Wanted {
    level: Option<Level>,
    replicas: Option<u8>,
    feed: Option<Duration>,
}

impl Wanted {
    /// The change that creates the bucket. If the bucket exists with other settings, the node refuses that change.
    fn creation(&self, layout: &Layout, name: &BucketName) -> Result<LayoutChange, BucketProblem> {
        let known = layout.buckets().get(&name.id()).filter(|known| known.name == *name);
        let new = || BucketSpec::new(layout, name.clone(), WriteMode::default());
        let mut spec = known.map_or_else(new, |known| layout.regions().spec(known));
        if let Some(level) = self.level {
            spec.set_level(level);
        }
        if let Some(count) = self.replicas {
            (spec.properties.replicas, spec.copies) = (count, None);
        }
        let change = spec.change(layout, true);
        if let Some(keep) = self.feed {
            // No bucket is created if its feed would be refused.
            self.check_feed(layout, name)?;
            layout.changed(&change)?.changed(&feed_change(name, keep)?)?;
        }
        Ok(change)
    }

    /// Refuses to change the retention of a feed that is already on, because consumers may count on the feed's entries.
    fn check_feed(&self, layout: &Layout, name: &BucketName) -> Result<(), BucketProblem> {
        match self.feed.zip(layout.feed(name.id())) {
            Some((keep, feed)) if keep.as_millis() != u128::from(feed.keep_ms) => Err(BucketProblem::Exists),
            _ => Ok(()),
        }
    }
}

/// The change that turns a feed on. A time of zero is refused here, because a node would turn the feed off.
fn feed_change(bucket: &BucketName, keep: Duration) -> Result<LayoutChange, BucketProblem> {
    let keep_ms = u64::try_from(keep.as_millis()).ok().filter(|ms| Feed::KEEP_MS.contains(ms));
    let keep_ms = keep_ms.ok_or(LayoutRefusal::FeedRetention)?;
    Ok(LayoutChange::Feed(FeedChange { bucket: bucket.clone(), keep_ms, nonce: rand::random() }))
}

/// A bucket administration request that is in progress.
struct Operator<'a> {
    request: &'a Request,
    name: BucketName,
    /// Has the login of the request's client, and operator connections that end with the request.
    client: Client,
    until: Instant,
    /// Unknown once a change, or a part of the request, may have been applied.
    outcome: Outcome,
    /// The nodes that failed to finish an attempt, listed once for each attempt. These nodes may be cut off from their
    /// peers.
    failed: Vec<NodeId>,
}

impl<'a> Operator<'a> {
    fn begin(request: &'a Request) -> Result<Self, BucketError> {
        let invalid = |source| request.failed(BucketProblem::InvalidName { source }, Outcome::NotApplied);
        let name = request.bucket.parse().map_err(invalid)?;
        let inner = &request.client.inner;
        let (known, settings) =
            (inner.snapshot.load(), LinkSettings { class: Class::Operator, ..inner.link_settings.clone() });
        let snapshot = Snapshot::new(((*known.topology).clone(), (*known.regions).clone()), &settings, None)
            .expect("the client routes by the same topology");
        let client =
            Client::new(snapshot, (inner.options, settings), None, Settings::new(Limit::Default(ANSWER_WITHIN)));
        let until = Instant::now() + request.deadline.min(DEADLINE_MAX);
        Ok(Self { request, name, client, until, outcome: Outcome::NotApplied, failed: Vec::new() })
    }

    /// Has the nodes agree on a change of the newest layout. Returns the layout after the change.
    async fn change(
        &mut self,
        wanted: impl Fn(&Layout, &BucketName) -> Result<LayoutChange, BucketProblem> + Sync,
    ) -> Result<Arc<Layout>, BucketError> {
        let (until, before, mut problem) = (self.until, self.outcome, BucketProblem::TimedOut);
        let attempts = async {
            loop {
                match self.attempt(&wanted).await {
                    Ok(layout) => return Some(layout),
                    Err(found) => problem = found,
                }
                if !problem.is_transient() {
                    return None;
                }
                sleep(PAUSE_MAX.mul_f64(rand::random())).await;
                self.client.refresh().await;
            }
        };
        let layout = timeout_at(until, attempts).await.ok().flatten();
        // Other settings rule out that an earlier attempt has made this change, or will.
        let outcome = if matches!(problem, BucketProblem::Exists) { before } else { self.outcome };
        layout.ok_or_else(|| self.request.failed(problem, outcome))
    }

    async fn attempt(
        &mut self,
        wanted: &(impl Fn(&Layout, &BucketName) -> Result<LayoutChange, BucketProblem> + Sync),
    ) -> Result<Arc<Layout>, BucketProblem> {
        let (node, layout) = self.newest().await?;
        let request = LayoutRequest::new(wanted(&layout, &self.name)?, layout.epoch(), self.request.key.as_ref());
        // The deadline may end this future while the node works.
        let before = std::mem::replace(&mut self.outcome, Outcome::Unknown);
        let answer = self.client.change_layout(node, request).await;
        let has_no_effect = match &answer {
            Ok(Ok(next)) => next.epoch() == layout.epoch(),
            // `Changed` is also the answer if the change was made, and another one right after it.
            Ok(Err(refusal)) => !matches!(refusal, NotChanged::Changed | NotChanged::Disagreed { .. }),
            Err(error) => !matches!(error, Error::TimedOut { .. } | Error::Lost { .. }),
        };
        if has_no_effect {
            self.outcome = before;
        }
        if matches!(answer, Err(_) | Ok(Err(NotChanged::Disagreed { .. }))) {
            self.failed.push(node);
        }
        Ok(answer??)
    }

    /// Returns the newest layout, and a node that has that layout. All programs prefer the same node, which applies
    /// their changes in turn; several nodes would compete for each epoch.
    async fn newest(&self) -> Result<(NodeId, Arc<Layout>), BucketProblem> {
        let own = self.client.inner.link_settings.local.as_ref().map(|node| vec![node.id()]);
        let mut nodes = own.unwrap_or_else(|| self.client.nodes());
        nodes.sort_by_key(|node| Reverse(self.failed.iter().filter(|failed| *failed == node).count()));
        let answers = join_all(nodes.iter().map(|node| self.client.layout_of(*node))).await;
        let known = nodes.iter().zip(&answers).filter_map(|(node, answer)| Some((*node, answer.clone().ok()??)));
        known.max_by_key(|(_, layout)| layout.epoch()).ok_or_else(|| {
            let problems = answers.into_iter().filter_map(Result::err).map(BucketProblem::from);
            problems.min_by_key(BucketProblem::is_transient).unwrap_or(BucketProblem::TimedOut)
        })
    }

    /// Refreshes the topology of the request's client, which may remember a removed bucket of the same name.
    async fn finish(self) {
        let _an_operation_asks_again = timeout_at(self.until, self.request.client.refresh()).await;
    }
}

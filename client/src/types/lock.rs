//! Locks: leases on keys, each held by one program for as long as that program renews it.
//!
//! **Promise.** At most one program holds a lock by the cluster's clocks. A program that was paused may go on as if it
//! held a lock that it has lost: no lock can prevent that. So each holder has a greater *fencing token* than the one
//! before, and a write that comes with the token ([`crate::Write::fence`]) is refused once a later holder has written
//! the key.
//!
//! ```no_run
//! # async fn example(kv: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! let lease = kv.lock("report").ttl(Duration::from_secs(10)).await?; // waits until the lock is free
//! kv.put("report:today", "..").fence(&lease).await?; // refused if a later holder has written
//! lease.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! **How.** A compare-and-set creates the lock's key if the key is absent. The key names its holder, and expires unless
//! the holder renews it. For leader election, candidates take the lock, and other programs read the key to find the
//! leader.
//!
//! **Cancelling.** The nodes may grant a lock to a caller that no longer waits, or that never gets the answer. So the
//! client finishes such an attempt in the background, and releases what it has taken. It retries a failed release too.
//!
//! Sources: Burrows, *Chubby* (OSDI'06) §2.4 (sequencers); DDIA chapter 8, "fencing tokens".

use std::convert::Infallible;
use std::future::IntoFuture;
use std::num::NonZeroU16;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::{Level, OpId, Outcome};
use rand::RngExt;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::bucket::Bucket;
use crate::error::Error;
use crate::kv::change::{Cas, Expect};
use crate::kv::fate::Fate;
use crate::kv::key_text::KeyText;
use crate::kv::token::Token;
use crate::kv::value::IntoBytes;
use crate::kv::watch::outage::OUTAGE_AFTER;

/// How long a lock is held without renewal, by default.
const TTL: Duration = Duration::from_secs(10);

/// The shortest and the longest pause between polls of a held lock.
const POLL_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The pause before a failed release is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How long a caller waits for a lock while the cluster does not answer.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// A request for a lock. `.await` waits until the lock is free, and then takes it.
#[derive(Clone, Debug)]
#[must_use = "a lock is taken by `.await`"]
pub struct Lock {
    bucket: Bucket,
    name: Bytes,
    permits: Option<NonZeroU16>,
    holder: Bytes,
    ttl: Duration,
    wait: Option<Duration>,
    on_outage: fn(&Error),
    _alive: Option<mpsc::Sender<Infallible>>,
}

/// Why a lock was not acquired.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// An operation on the store failed. If its outcome is unknown, the lock may be taken; the client then releases it
    /// as soon as the cluster answers.
    #[error(transparent)]
    Operation(#[from] Error),
    /// Another holder still has the lock.
    #[error("{} is held by {}", KeyText(name), KeyText(holder))]
    Taken {
        /// The name of the lock.
        name: Bytes,
        /// The holder's name, see [`Lock::holder`].
        holder: Bytes,
    },
    /// The key holds ordinary data, not a lock.
    #[error("{} is no lock: its value does not expire; choose another name, or delete the key", KeyText(name))]
    NoLock {
        /// The key that holds the data.
        name: Bytes,
    },
}

impl Lock {
    pub(crate) fn new(bucket: Bucket, name: Bytes) -> Self {
        let holder = Bytes::from(bucket.inner.client().to_string());
        let on_outage = |error: &Error| tracing::warn!(%error, "cannot know whether a lock is free; still waiting");
        Self {
            bucket: bucket.at_level(Level::Linearizable),
            name,
            permits: None,
            holder,
            ttl: TTL,
            wait: None,
            on_outage,
            _alive: None,
        }
    }

    /// Sets how long the lock lasts without renewal, and so how long a dead holder can block others. The holder renews
    /// the lock three times in this period.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Names the holder to readers of the lock's key: for example, the address of an elected leader.
    pub fn holder(mut self, holder: impl IntoBytes) -> Self {
        self.holder = holder.into_bytes();
        self
    }

    /// Sets how long to wait for the lock before giving up. By default, the call waits until the lock is free.
    pub fn wait_at_most(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Makes the lock a semaphore with this many holders. Each has one of the keys `NAME/1`, `NAME/2` and so on. A
    /// token orders only the holders of the same key.
    pub fn permits(mut self, permits: NonZeroU16) -> Self {
        self.permits = Some(permits);
        self
    }

    /// Is called once the lock could not be read for five seconds. After thirty the wait fails.
    pub fn on_outage(mut self, report: fn(&Error)) -> Self {
        self.on_outage = report;
        self
    }

    /// For language bindings: the channel closes once no attempt, renewal or release of this lock is under way.
    #[doc(hidden)]
    pub fn holding(self, alive: mpsc::Sender<Infallible>) -> Self {
        Self { _alive: Some(alive), ..self }
    }

    async fn run(self) -> Result<Lease, LockError> {
        let names = self.names();
        let end = self.wait.and_then(|wait| Instant::now().checked_add(wait));
        let mut pause = POLL_PAUSE.0;
        // When a node last answered.
        let (mut heard, mut reported) = (None, None);
        loop {
            let first = rand::rng().random_range(0..names.len());
            let (mut taken, mut left) = (None, POLL_PAUSE.1);
            for name in names[first..].iter().chain(&names[..first]) {
                let acquired = match self.acquire(name).await {
                    Err(LockError::Operation(error))
                        if error.is_retryable()
                            && error.outcome() == Outcome::NotApplied
                            && heard.is_some_and(|heard: Instant| heard.elapsed() < SILENT_MAX)
                            && end.is_none_or(|end| Instant::now() < end) =>
                    {
                        if reported != heard && heard.is_some_and(|heard| heard.elapsed() >= OUTAGE_AFTER) {
                            reported = heard;
                            (self.on_outage)(&error);
                        }
                        continue;
                    }
                    acquired => acquired?,
                };
                heard = Some(Instant::now());
                match acquired {
                    Ok(lease) => return Ok(lease),
                    Err(held) => {
                        left = left.min(held.left);
                        taken = Some(LockError::Taken { name: name.clone(), holder: held.by });
                    }
                }
            }
            let pause_now = pause.mul_f64(rand::rng().random_range(0.5..1.0)).min(left);
            pause = (pause * 2).min(POLL_PAUSE.1);
            if let (Some(taken), true) = (taken, end.is_some_and(|end| Instant::now() + pause_now > end)) {
                return Err(taken);
            }
            sleep(pause_now).await;
        }
    }

    fn names(&self) -> Vec<Bytes> {
        let numbered = |permits: NonZeroU16| {
            (1..=permits.get()).map(|number| [&self.name, format!("/{number}").as_bytes()].concat().into()).collect()
        };
        self.permits.map_or_else(|| vec![self.name.clone()], numbered)
    }

    /// Acquires the lock key `name`, if that key is free.
    async fn acquire(&self, name: &Bytes) -> Result<Result<Lease, Held>, LockError> {
        let read = self.bucket.get(name).await?;
        if let Some(by) = read.values().next().cloned() {
            let left = read.ttl().ok_or_else(|| LockError::NoLock { name: name.clone() })?;
            return Ok(Err(Held { by, left }));
        }
        let expect = read.token().map_or(Expect::Absent, Expect::Token);
        Ok(Finishing::new(self.clone().take(name.clone(), expect)).await?)
    }

    /// Creates the key of a lock that was free. A lease that nobody takes from this future is dropped, and so released.
    async fn take(self, name: Bytes, expect: Expect) -> Result<Result<Lease, Held>, Error> {
        let asked = Instant::now();
        let acquire = || self.bucket.cas(&name).expect(expect.clone()).set(self.holder.clone()).ttl(self.ttl);
        let acquired = match acquire().await {
            // The attempt may have succeeded. A retry under the same id finds out.
            Err(error) if error.outcome() == Outcome::Unknown => match error.op() {
                Some(op) => acquire().op_id(op).await,
                None => Err(error),
            },
            acquired => acquired,
        };
        if let Some(op) = acquired.as_ref().err().and_then(unknown) {
            tokio::spawn(self.clone().undo(name.clone(), op));
        }
        match acquired? {
            Cas::Applied { token } => Ok(Ok(Lease::new(&self, &name, token, asked))),
            // Another client was faster, and may have released the lock already.
            Cas::Conflict { current } => {
                Ok(Err(Held { by: current.single().cloned().unwrap_or_default(), left: POLL_PAUSE.0 }))
            }
        }
    }

    /// Resolves an attempt to take the lock, and releases the lock if the attempt succeeded.
    async fn undo(self, name: Bytes, op: OpId) {
        let end = Instant::now() + self.ttl;
        while Instant::now() < end {
            match self.bucket.outcome(&name, op).settle().await {
                Ok(Fate::Applied { token: Some(version), .. }) => {
                    return Release { lock: self, name, version, sent: None, held_until: None }.retry(end).await;
                }
                Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                _ => return,
            }
        }
    }
}

/// The id of a write that may have been applied.
fn unknown(error: &Error) -> Option<OpId> {
    error.op().filter(|_| error.outcome() == Outcome::Unknown)
}

/// A future that a background task runs to its end if the caller drops the future.
struct Finishing<T: Send + 'static> {
    rest: Option<BoxFuture<'static, T>>,
    runtime: Handle,
}

impl<T: Send + 'static> Finishing<T> {
    fn new(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self { rest: Some(work.boxed()), runtime: Handle::current() }
    }
}

impl<T: Send + 'static> Future for Finishing<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let result = ready!(self.rest.as_mut().expect("it is not polled after its end").poll_unpin(context));
        self.rest = None;
        Poll::Ready(result)
    }
}

impl<T: Send + 'static> Drop for Finishing<T> {
    fn drop(&mut self) {
        if let Some(rest) = self.rest.take() {
            self.runtime.spawn(rest.map(drop));
        }
    }
}

impl IntoFuture for Lock {
    type Output = Result<Lease, LockError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.run().boxed()
    }
}

/// The current holder of a lock, and its remaining time.
struct Held {
    by: Bytes,
    left: Duration,
}

/// A lock that this program holds. The lease is renewed in the background until it is released or dropped.
#[derive(Debug)]
pub struct Lease {
    name: Bytes,
    token: Token,
    until: watch::Receiver<Instant>,
    renewal: JoinHandle<Result<(), Error>>,
    /// Dropping this ends the renewal and releases the lock.
    _kept: oneshot::Sender<Infallible>,
}

impl Lease {
    fn new(lock: &Lock, name: &Bytes, token: Token, asked: Instant) -> Self {
        let (until, watched) = watch::channel(asked + lock.ttl);
        let (kept, dropped) = oneshot::channel();
        let renewal = Renewal { lock: lock.clone(), name: name.clone(), version: token, until };
        let renewal = tokio::spawn(renewal.run(dropped));
        Self { name: name.clone(), token, until: watched, renewal, _kept: kept }
    }

    /// The key that stands for the lock.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// Returns the fencing token, which is greater than the token of each earlier holder. Pass it to
    /// [`crate::Write::fence`], or to other systems that remember the greatest token.
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns how much longer the lock is certainly held, by this program's clock. Zero once the lock is lost.
    pub fn left(&self) -> Duration {
        self.until.borrow().saturating_duration_since(Instant::now())
    }

    /// Waits until the lock is lost: another client has changed or deleted its key, or renewal failed for too long.
    pub async fn lost(&self) {
        self.ends_within(Duration::ZERO).await;
    }

    /// Waits until at most `left` remains of the lease, so that the holder can stop in an orderly way. A late renewal
    /// may still succeed. Renewal begins when two thirds of the time are left.
    pub async fn ends_within(&self, left: Duration) {
        let mut until = self.until.clone();
        loop {
            let now = Instant::now();
            let Some(soon) = until.borrow_and_update().checked_sub(left).filter(|soon| *soon > now) else { return };
            if let Ok(Err(_ended)) = timeout_at(soon, until.changed()).await {
                return sleep_until(soon).await;
            }
        }
    }

    /// Releases the lock. Does nothing to a lock that was lost.
    ///
    /// # Errors
    /// [`Error`] if the release failed. The client then retries it in the background, until the lock has expired.
    pub async fn release(self) -> Result<(), Error> {
        let Self { renewal, _kept, .. } = self;
        drop(_kept);
        renewal.await.unwrap_or(Ok(()))
    }
}

impl From<&Lease> for Token {
    fn from(lease: &Lease) -> Self {
        lease.token
    }
}

/// Renews a lease until that is dropped, then releases the lock.
struct Renewal {
    lock: Lock,
    name: Bytes,
    /// The token of the lock's key after the last renewal.
    version: Token,
    until: watch::Sender<Instant>,
}

impl Renewal {
    async fn run(mut self, mut dropped: oneshot::Receiver<Infallible>) -> Result<(), Error> {
        loop {
            let pause = self.lock.ttl / 3;
            tokio::select! {
                () = sleep(pause) => {}
                _ = &mut dropped => return self.release().await,
            }
            let is_renewed = tokio::select! {
                is_renewed = self.renew() => is_renewed,
                _ = &mut dropped => return self.release().await,
            };
            if !is_renewed {
                self.until.send_replace(Instant::now());
                return Ok(());
            }
        }
    }

    /// Rewrites the lock's key, so that the key expires later. Tries until the lease is over, and returns false if the
    /// lock is lost.
    async fn renew(&mut self) -> bool {
        let (asked, end) = (Instant::now(), *self.until.borrow());
        let mut sent = None;
        while Instant::now() < end {
            let (lock, left) = (&self.lock, end.saturating_duration_since(Instant::now()));
            let renewal = lock.bucket.cas(&self.name).expect(self.version).set(lock.holder.clone()).ttl(lock.ttl);
            let renewal = renewal.deadline(left.min(lock.bucket.time_allowed()));
            match sent.into_iter().fold(renewal, crate::Change::op_id).await {
                Ok(Cas::Applied { token }) => {
                    self.version = token;
                    self.until.send_replace(asked + self.lock.ttl);
                    return true;
                }
                Ok(Cas::Conflict { .. }) => return false,
                Err(error) => {
                    // Retry under the same id: the renewal applies once, and counts from the first attempt.
                    sent = unknown(&error);
                    sleep(POLL_PAUSE.0).await;
                }
            }
        }
        false
    }

    async fn release(self) -> Result<(), Error> {
        let Self { lock, name, version, until } = self;
        // A renewal that was under way may have prolonged the key.
        let (end, held_until) = (Instant::now() + lock.ttl, Some(*until.borrow()));
        let mut release = Release { lock, name, version, sent: None, held_until };
        let released = release.once().await;
        if released.as_ref().is_err_and(Error::is_transient) {
            tokio::spawn(release.retry(end));
        }
        released
    }
}

/// Deletes the key of a lock, and never that of a later holder.
struct Release {
    lock: Lock,
    name: Bytes,
    /// The token of the lock's key, as far as its holder knows.
    version: Token,
    /// The id of a delete that may have been applied. Only the answer to that delete tells whether the key is still
    /// this holder's.
    sent: Option<OpId>,
    /// The time until which only this holder's renewal can have changed the key.
    held_until: Option<Instant>,
}

impl Release {
    async fn once(&mut self) -> Result<(), Error> {
        loop {
            let delete = self.lock.bucket.cas(&self.name).expect(self.version).delete();
            let deleted = self.sent.into_iter().fold(delete, crate::Change::op_id).await;
            self.sent = deleted.as_ref().err().and_then(unknown);
            if deleted?.is_applied() || !self.is_held() {
                return Ok(());
            }
            let read = self.lock.bucket.get(&self.name).await?;
            match read.token().filter(|_| self.is_held() && read.values().eq([&self.lock.holder])) {
                Some(renewed) => self.version = renewed,
                None => return Ok(()),
            }
        }
    }

    fn is_held(&self) -> bool {
        self.held_until.is_some_and(|until| until > Instant::now())
    }

    async fn retry(mut self, end: Instant) {
        while self.once().await.is_err_and(|error| error.is_transient()) && Instant::now() < end {
            sleep(RETRY_PAUSE).await;
        }
    }
}

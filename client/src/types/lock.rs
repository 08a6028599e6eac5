//! Locks: keys that one program at a time holds, for as long as it shows that it lives.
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
//! let lease = kv.lock("report").ttl(Duration::from_secs(10)).await?; // waits until nobody else has it
//! kv.put("report:today", "..").fence(&lease).await?; // refused if somebody else has taken the lock and written
//! lease.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! **How.** The lock is a key that is set by compare-and-set if it is absent, and expires unless its holder renews it.
//! So its value says who holds it, and the key is there as long as its holder lives: to elect a leader is to take a
//! lock, and to find the leader is to read it.
//!
//! Sources: Burrows, *Chubby* (OSDI'06) §2.4 (sequencers); DDIA chapter 8, "fencing tokens".

use std::convert::Infallible;
use std::future::IntoFuture;
use std::num::NonZeroU16;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::{Level, Outcome};
use rand::Rng;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::bucket::Bucket;
use crate::error::Error;
use crate::kv::change::{Cas, Expect};
use crate::kv::key_text::KeyText;
use crate::kv::token::Token;
use crate::kv::value::IntoBytes;

/// How long a lock is held without renewal, by default.
const TTL: Duration = Duration::from_secs(10);

/// The shortest and the longest wait before a lock that somebody else holds is looked at again.
const LOOK_AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How long a caller waits for a lock while the cluster does not answer.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// A lock to be taken by `.await`, which waits while somebody else holds it.
#[derive(Clone, Debug)]
#[must_use = "a lock is taken by `.await`"]
pub struct Lock {
    bucket: Bucket,
    name: Bytes,
    permits: Option<NonZeroU16>,
    holder: Bytes,
    ttl: Duration,
    wait: Option<Duration>,
}

/// A lock was not taken.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// An operation on the store failed. If its outcome is unknown, the lock may be taken, for as long as it would have
    /// been held without renewal.
    #[error(transparent)]
    Operation(#[from] Error),
    /// Somebody else still holds it.
    #[error("{} is held by {}", KeyText(name), KeyText(holder))]
    Taken {
        /// The lock.
        name: Bytes,
        /// Who holds it, in the holder's own words.
        holder: Bytes,
    },
    /// The key holds data.
    #[error("{} is no lock: its value does not expire; choose another name, or delete the key", KeyText(name))]
    NoLock {
        /// The key.
        name: Bytes,
    },
}

impl Lock {
    pub(crate) fn new(bucket: Bucket, name: Bytes) -> Self {
        let holder = Bytes::from(bucket.inner.client().to_string());
        Self { bucket: bucket.level(Level::Linearizable), name, permits: None, holder, ttl: TTL, wait: None }
    }

    /// How long the lock is held without renewal by its holder, which renews it three times as often: for so long
    /// nobody can take it after its holder has died.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Says who holds the lock, to whoever reads its key: an address, say, if a leader is elected.
    pub fn holder(mut self, holder: impl IntoBytes) -> Self {
        self.holder = holder.into_bytes();
        self
    }

    /// Gives up after this time. Without it, waits until nobody else holds the lock.
    pub fn wait_at_most(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Lets so many hold the lock at the same time: a semaphore. Each has one of the keys `NAME/1`, `NAME/2` and so on,
    /// and its token orders only those who have had the same one.
    pub fn permits(mut self, permits: NonZeroU16) -> Self {
        self.permits = Some(permits);
        self
    }

    async fn run(self) -> Result<Lease, LockError> {
        let names = self.names();
        let end = self.wait.and_then(|wait| Instant::now().checked_add(wait));
        let mut pause = LOOK_AGAIN.0;
        // When a node was heard last.
        let mut heard = None;
        loop {
            let first = rand::rng().random_range(0..names.len());
            let (mut taken, mut left) = (None, LOOK_AGAIN.1);
            for name in names[first..].iter().chain(&names[..first]) {
                let took = match self.take(name).await {
                    Err(LockError::Operation(error))
                        if error.is_retryable()
                            && error.outcome() == Outcome::NotApplied
                            && heard.is_some_and(|heard: Instant| heard.elapsed() < SILENT_MAX) =>
                    {
                        continue;
                    }
                    took => took?,
                };
                heard = Some(Instant::now());
                match took {
                    Ok(lease) => return Ok(lease),
                    Err(held) => {
                        left = left.min(held.left);
                        taken = Some(LockError::Taken { name: name.clone(), holder: held.by });
                    }
                }
            }
            let pause_now = pause.mul_f64(rand::rng().random_range(0.5..1.0)).min(left);
            pause = (pause * 2).min(LOOK_AGAIN.1);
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

    /// Takes one key, if nobody holds it.
    async fn take(&self, name: &Bytes) -> Result<Result<Lease, Held>, LockError> {
        let read = self.bucket.get(name).await?;
        if let Some(by) = read.values().next().cloned() {
            let left = read.ttl().ok_or_else(|| LockError::NoLock { name: name.clone() })?;
            return Ok(Err(Held { by, left }));
        }
        let asked = Instant::now();
        let expect = read.token().map_or(Expect::Absent, Expect::Token);
        let take = || self.bucket.cas(name).expect(expect.clone()).set(self.holder.clone()).ttl(self.ttl);
        let took = match take().await {
            // It may be taken by now: the same operation again says so.
            Err(error) if error.outcome() == Outcome::Unknown => match error.op() {
                Some(op) => take().op_id(op).await,
                None => Err(error),
            },
            took => took,
        };
        match took? {
            Cas::Applied { token } => Ok(Ok(Lease::new(self, name, token, asked))),
            // Somebody was faster, and may be gone again.
            Cas::Conflict { current } => {
                Ok(Err(Held { by: current.single().cloned().unwrap_or_default(), left: LOOK_AGAIN.0 }))
            }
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

/// What is known of a lock that somebody else holds.
struct Held {
    by: Bytes,
    left: Duration,
}

/// A lock that was taken. It is renewed in the background until it is released or dropped.
#[derive(Debug)]
pub struct Lease {
    name: Bytes,
    token: Token,
    until: watch::Receiver<Instant>,
    renewal: JoinHandle<Result<(), Error>>,
    /// The renewal ends, and the lock is released, when this goes.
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

    /// The fencing token: greater than that of each earlier holder. For [`crate::Write::fence`], and for other systems
    /// that remember the greatest one.
    pub fn token(&self) -> Token {
        self.token
    }

    /// How long the lock is surely held by this program's clock. Zero once it is lost.
    pub fn left(&self) -> Duration {
        self.until.borrow().saturating_duration_since(Instant::now())
    }

    /// Waits until the lock is lost: somebody has taken or deleted its key, or it could not be renewed in time.
    pub async fn lost(&self) {
        self.ends_within(Duration::ZERO).await;
    }

    /// Waits until the lock would be lost after this time at the latest, unless it can be renewed after all: time to
    /// stop in an orderly way. It is renewed when two thirds of its time are left.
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

    /// Lets the next one have the lock. Does nothing to a lock that was lost.
    ///
    /// # Errors
    /// [`Error`] if that could not be told: the lock then ends by itself.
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
    /// That of the lock's key after the last renewal.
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

    /// Sets the key anew, so that it expires later. Tries until the lease is over; false if it is lost.
    async fn renew(&mut self) -> bool {
        let (asked, end) = (Instant::now(), *self.until.borrow());
        let mut sent = None;
        while Instant::now() < end {
            let (lock, left) = (&self.lock, end.saturating_duration_since(Instant::now()));
            let renewal = lock.bucket.cas(&self.name).expect(self.version).set(lock.holder.clone()).ttl(lock.ttl);
            let renewal = renewal.deadline(left.min(lock.bucket.settings.deadline));
            match sent.into_iter().fold(renewal, crate::Change::op_id).await {
                Ok(Cas::Applied { token }) => {
                    self.version = token;
                    self.until.send_replace(asked + self.lock.ttl);
                    return true;
                }
                Ok(Cas::Conflict { .. }) => return false,
                Err(error) => {
                    // It goes on under its name: it is done once, and its time counts from the first sending.
                    sent = error.op().filter(|_| error.outcome() == Outcome::Unknown);
                    sleep(LOOK_AGAIN.0).await;
                }
            }
        }
        false
    }

    async fn release(self) -> Result<(), Error> {
        let release = |version: Token| self.lock.bucket.cas(&self.name).expect(version).delete();
        match release(self.version).await? {
            // A renewal was under way: while the lease lasts, only this holder can have changed the key so.
            Cas::Conflict { current }
                if current.single() == Some(&self.lock.holder) && *self.until.borrow() > Instant::now() =>
            {
                release(current.token).await.map(drop)
            }
            _ => Ok(()),
        }
    }
}

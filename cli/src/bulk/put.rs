//! The puts of a load: each record is retried until it is stored or it is time to give up.
//!
//! - *Upon a failure that may pass* (a node that is down, a full queue): wait, longer each time, and put again.
//! - *Upon an unknown outcome*: keep the operation id from then on, so that a retry finds the earlier write instead of
//!   making another. Whatever a later attempt says of itself, the outcome stays unknown until one succeeds.
//! - *Upon a value that has expired since it was dumped*: it is not put.
//! - *Upon a record with siblings*: the first value replaces what is there, the others are put beside it.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::join_all;
use quorate_client::{Bucket, Client, Error, OpId, Reason, Write, Written};
use quorate_protocol::{Body, Level, Outcome};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Record;
use super::pieces::MISPLACED;
use crate::error::exit::Exit;
use crate::error::{CliError, exit_of};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Puts records.
#[derive(Clone, Debug)]
pub(crate) struct Putter {
    /// The client that sends the puts to the cluster.
    pub(crate) client: Client,
    /// The bucket of records that name none.
    pub(crate) bucket: Arc<str>,
    /// The level; the bucket's own if absent.
    pub(crate) level: Option<Level>,
    /// How long one value is put again.
    pub(crate) give_up_after: Duration,
    /// Once this token is cancelled, no put is retried.
    pub(crate) stop: CancellationToken,
}

/// How often the values of a stored record had to be put again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retries(pub u32);

/// A record that could not be stored.
#[derive(Debug, thiserror::Error)]
pub(crate) struct Failed {
    /// The combined outcome of all attempts. The error describes only the last attempt.
    pub(crate) outcome: Outcome,
    /// Why the last attempt failed.
    pub(crate) error: Error,
    /// When the first attempt began.
    pub(crate) began: Instant,
}

impl Putter {
    /// Puts records with different keys, and returns the outcome of each. Records with one plain value that does not
    /// expire are batched.
    pub(crate) async fn store_all(&self, records: &[Record]) -> Vec<Result<Retries, Failed>> {
        let Some(first) = records.first() else { return Vec::new() };
        let (bucket, began) = (self.bucket_of(first), Instant::now());
        let plain = |record: &Record| match &record.values[..] {
            [Body::Value(value)] if record.bucket == first.bucket => Some(value.clone()),
            _ => None,
        };
        let pairs: Vec<_> = records.iter().filter_map(|record| Some((record.key.clone(), plain(record)?))).collect();
        let mut written = bucket.write_many(pairs).await.into_iter();
        let (mut places, mut alone) = (Vec::new(), Vec::new());
        for (place, record) in records.iter().enumerate() {
            alone.push(match plain(record).and_then(|_| written.next()) {
                Some(Ok(_)) => continue,
                Some(Err(error)) => {
                    self.put(&bucket, (&record.key, &record.values[0], false), began, Some(error)).boxed()
                }
                None => self.store(record).boxed(),
            });
            places.push(place);
        }
        let mut results: Vec<_> = records.iter().map(|_| Ok(Retries::default())).collect();
        places.into_iter().zip(join_all(alone).await).for_each(|(place, result)| results[place] = result);
        results
    }

    fn bucket_of(&self, record: &Record) -> Bucket {
        let bucket = self.client.bucket(record.bucket.as_deref().unwrap_or(&self.bucket));
        match self.level {
            Some(level) => bucket.at_level(level),
            None => bucket,
        }
    }

    /// Puts all values of a record. Fails at the first value that could not be stored; the values before that one are
    /// stored.
    async fn store(&self, record: &Record) -> Result<Retries, Failed> {
        let bucket = self.bucket_of(record);
        let mut retries = Retries::default();
        let now = bucket.now();
        // Skip expired values, which would replace the key's contents by nothing.
        let is_there = |body: &&Body| !has_expired(body, now);
        for (place, body) in record.values.iter().filter(is_there).enumerate() {
            let value = (&record.key[..], body, place > 0);
            retries.0 += match record.piece {
                Some(piece) => Box::pin(self.store_piece(&bucket, value, piece.offset)).await?.0,
                None => self.put(&bucket, value, Instant::now(), None).await?.0,
            };
        }
        Ok(retries)
    }

    /// Puts one value. `failed` is the error of the first attempt, if that attempt was made in a batch.
    pub(super) async fn put(
        &self,
        bucket: &Bucket,
        (key, body, beside): (&[u8], &Body, bool),
        began: Instant,
        failed: Option<Error>,
    ) -> Result<Retries, Failed> {
        let put = bucket.write(key, body.clone());
        Ok(self.write(if beside { put.concurrent() } else { put }, began, failed).await?.1)
    }

    pub(crate) async fn write(
        &self,
        write: Write,
        began: Instant,
        failed: Option<Error>,
    ) -> Result<(Written, Retries), Failed> {
        self.repeat(|unknown| unknown.into_iter().fold(write.clone(), Write::op_id).into_future(), began, failed).await
    }

    /// Retries a call. `call` gets the operation id of an earlier attempt whose outcome is unknown.
    pub(crate) async fn repeat<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(Option<OpId>) -> F,
        began: Instant,
        mut failed: Option<Error>,
    ) -> Result<(T, Retries), Failed> {
        let mut retries = Retries::default();
        let mut unknown: Option<OpId> = None;
        loop {
            let result = match failed.take() {
                Some(error) => Err(error),
                None => call(unknown).await,
            };
            let error = match result {
                Ok(answer) => return Ok((answer, retries)),
                Err(error) => error,
            };
            if error.outcome() == Outcome::Unknown {
                unknown = unknown.or(error.op());
            }
            let wait = backoff(retries).max(error.retry_after().unwrap_or_default());
            let too_late = self.stop.is_cancelled() || began.elapsed() + wait >= self.give_up_after;
            if too_late || !error.is_transient() {
                let outcome = if unknown.is_some() { Outcome::Unknown } else { error.outcome() };
                return Err(Failed { outcome, error, began });
            }
            retries.0 += 1;
            sleep(wait).await;
        }
    }
}

/// Returns whether a value has expired, so that it is too late to put it.
pub(crate) fn has_expired(body: &Body, now: SystemTime) -> bool {
    moment(body).is_some_and(|at| at <= now)
}

/// Returns the time at which a value expires, if it has an expiry.
fn moment(body: &Body) -> Option<SystemTime> {
    body.expires_ms().map(|at_ms| UNIX_EPOCH + Duration::from_millis(at_ms))
}

/// Returns the pause before a retry, which doubles with every retry.
fn backoff(retries: Retries) -> Duration {
    BACKOFF_MIN.saturating_mul(1 << retries.0.min(16)).min(BACKOFF_MAX)
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.error.reason() != Some(&MISPLACED) {
            return self.error.fmt(f);
        }
        let operation = self.error.operation();
        write!(f, "{operation}: the list does not end with the piece before; write it anew while no client changes it")
    }
}

impl From<Failed> for CliError {
    fn from(failed: Failed) -> Self {
        Self::new(failed.exit(), failed)
    }
}

impl Failed {
    /// How a command ends for which this is the worst that happened.
    pub(crate) fn exit(&self) -> Exit {
        match self.outcome {
            Outcome::Unknown => Exit::Unknown,
            Outcome::NotApplied => exit_of(&self.error),
        }
    }

    /// Returns whether the refusal is not specific to this record, so that all other records would be refused too.
    pub(crate) fn concerns_all(&self) -> bool {
        matches!(
            self.error.reason(),
            Some(
                Reason::UnknownBucket { .. }
                    | Reason::BlindWriteRefused { .. }
                    | Reason::InvalidLevel(_)
                    | Reason::NotLoggedIn
            )
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_between_retries_grow_and_end() {
        assert_eq!(backoff(Retries(0)), BACKOFF_MIN);
        assert_eq!(backoff(Retries(2)), BACKOFF_MIN * 4);
        assert_eq!(backoff(Retries(u32::MAX)), BACKOFF_MAX);
    }
}

//! Logs: entries in one order that all readers see. The rules are in [`quorate_protocol::transaction::log`].

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::Level;
use quorate_protocol::api::failure::{Outcome, Reason};
use quorate_protocol::api::validate::check_function;
use quorate_protocol::paxos::Function;
use quorate_protocol::paxos::state::{Inapplicable, number};
use quorate_protocol::transaction::log;
use quorate_protocol::transaction::log::{LogChange, Page, Unreadable};
use tokio::time::{Instant, sleep};

use crate::bucket::Bucket;
use crate::error::{Error, Verb};
use crate::kv::change::Change;
use crate::kv::key_text::KeyText;
use crate::kv::scan::Items;
use crate::kv::value::IntoBytes;
use crate::kv::watch::Update;
use crate::kv::watch::outage::OUTAGE_AFTER;
use crate::transaction::Transaction;
use crate::transaction::outcome::TransactionError;

/// Pause before retrying a push to a full tail, and between polls for the deletion of trimmed chunks.
const PAUSE: Duration = Duration::from_millis(5);

/// Pause of a reader after the cluster has not answered.
const AFTER_FAILURE: Duration = Duration::from_millis(200);

/// A handle to a log: a sequence of entries in one order that all readers see.
#[derive(Clone, Debug)]
#[must_use]
pub struct Log {
    bucket: Bucket,
    name: Bytes,
    idempotency_key: Option<Bytes>,
}

/// An entry of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's index in the log, from 0.
    pub position: u64,
    /// The value that was pushed.
    pub value: Bytes,
}

/// Why a log was not read or consumed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The requested entries cannot be read from the log.
    #[error("log {}: {why}", KeyText(log))]
    Unreadable {
        /// The name of the log.
        log: Bytes,
        /// Why the entries cannot be read.
        why: Unreadable,
    },
    /// A key could not be read.
    #[error(transparent)]
    Failed(#[from] Error),
    /// A consumer could not commit.
    #[error(transparent)]
    NotCommitted(#[from] TransactionError),
}

impl LogError {
    /// Whether a later retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Failed(error) | Self::NotCommitted(TransactionError::Failed { error, .. }) => {
                error.is_retryable() || error.outcome() == Outcome::Unknown
            }
            Self::NotCommitted(error) => matches!(error, TransactionError::Conflict { .. }) || error.is_retryable(),
            Self::Unreadable { .. } => false,
        }
    }
}

impl Log {
    pub(crate) fn new(bucket: Bucket, name: Bytes) -> Self {
        Self { bucket, name, idempotency_key: None }
    }

    /// Sets the level at which the log's end is read, instead of `linearizable`. Below `quorum` the log may seem
    /// shorter.
    pub fn at_level(mut self, level: Level) -> Self {
        self.bucket.settings.set_level(level);
        self
    }

    /// Names each push through this value by the caller's own text, see [`Change::idempotency_key`]. Reads and trims
    /// refuse that text.
    pub fn idempotency_key(mut self, text: impl AsRef<[u8]>) -> Self {
        self.idempotency_key = Some(Bytes::copy_from_slice(text.as_ref()));
        self
    }

    /// Appends an entry to the log, exactly once, and returns the entry's position.
    ///
    /// # Errors
    /// The push failed, as any linearizable change can.
    pub async fn push(&self, entry: impl IntoBytes) -> Result<u64, Error> {
        self.push_all([entry]).await
    }

    /// Adds up to [`PUSH_MAX`](log::PUSH_MAX) entries in a row, all or none, and gives the position of the first.
    ///
    /// # Errors
    /// The push failed, as any linearizable change can.
    pub fn push_all(
        &self,
        entries: impl IntoIterator<Item = impl IntoBytes>,
    ) -> BoxFuture<'static, Result<u64, Error>> {
        self.clone().push_until_there_is_room(entries.into_iter().map(IntoBytes::into_bytes).collect()).boxed()
    }

    /// In a cluster without receipts, a key records a full tail under the id of an idempotency key, and would repeat
    /// that answer. So the next try takes the next of a row of names. A repeat walks the same row, up to the name that
    /// has pushed.
    async fn push_until_there_is_room(self, entries: Vec<Bytes>) -> Result<u64, Error> {
        let mut name = self.idempotency_key.as_ref().map(|text| text.to_vec());
        let end = Instant::now() + self.bucket.time_allowed();
        let is_full = |error: &Error| error.reason() == Some(&Reason::Inapplicable { why: Inapplicable::LogFull });
        loop {
            let push = name.iter().fold(self.push_once(entries.clone())?, Change::idempotency_key);
            match push.await {
                Err(error) if is_full(&error) && Instant::now() < end => sleep(PAUSE).await,
                pushed => return pushed,
            }
            if !self.bucket.inner.has_receipts.load(Ordering::Relaxed) {
                name.iter_mut().for_each(|name| name.push(0));
            }
        }
    }

    /// Builds one attempt to push entries, for a gateway whose caller has the operation id.
    #[doc(hidden)]
    pub fn push_once(&self, entries: Vec<Bytes>) -> Result<Change<u64>, Error> {
        let (target, push) = (self.bucket.target_of(self.name.clone()), LogChange::Push(entries));
        let checked = check_function(&self.name, &Function::Log(push.clone()));
        checked.map_err(|reason| target.invalid(Verb::Push, None, reason))?;
        Ok(Change::of_log(target, push))
    }

    /// Removes the entries before a position, and waits until their space is given back.
    ///
    /// # Errors
    /// A [`Consumer`] has not processed those entries, or the trim failed as any linearizable change can. The call can
    /// be repeated.
    pub async fn trim(&self, before: u64) -> Result<(), Error> {
        self.refuse_idempotency_key(Verb::Trim)?;
        self.force_trim(self.check_trim(before).await?).await
    }

    /// Checks that a trim removes no entry that a [`Consumer`] still needs. Returns `before`, or the end of the log if
    /// the slowest consumer is there.
    ///
    /// # Errors
    /// A consumer is behind, or the positions of the consumers cannot be read.
    pub async fn check_trim(&self, before: u64) -> Result<u64, Error> {
        let consumers = self.bucket.scan().prefix(self.consumer("").key).at_level(Level::Quorum);
        let (mut consumers, mut slowest) = (consumers.stream(), None);
        while let Some(read) = consumers.next().await.transpose()? {
            let positions = read.values().filter_map(|text| number(text).ok()?.try_into().ok());
            slowest = positions.map(|at: u64| (at, read.key().clone())).chain(slowest).min();
        }
        let Some((position, key)) = slowest.filter(|(position, _)| *position < before) else { return Ok(before) };
        match self.clone().at_level(Level::Linearizable).read(position).await {
            Ok(entries) if entries.is_empty() => Ok(position),
            Err(LogError::Unreadable { why: Unreadable::Trimmed { first }, .. }) if before <= first => Ok(before),
            Err(LogError::Failed(error)) => Err(error),
            _ => {
                let reason = Reason::Unprocessed { consumer: KeyText(&key).to_string(), position };
                Err(self.bucket.target_of(self.name.clone()).invalid(Verb::Trim, None, reason))
            }
        }
    }

    /// Like [`trim`](Self::trim), but also removes entries that a consumer has not processed.
    ///
    /// # Errors
    /// The trim failed, as any linearizable change can. The call can be repeated.
    pub async fn force_trim(&self, before: u64) -> Result<(), Error> {
        self.refuse_idempotency_key(Verb::Trim)?;
        let trim = |before| Change::of_log(self.bucket.target_of(self.name.clone()), LogChange::Trim(before));
        let (mut left, mut since) = (trim(before).await?, Instant::now());
        // Each request deletes some chunks. If that stalls, the next push or trim continues.
        while left > 0 && since.elapsed() < self.bucket.time_allowed() {
            sleep(PAUSE).await;
            let now_left = trim(0).await?;
            since = if now_left < left { Instant::now() } else { since };
            left = now_left;
        }
        Ok(())
    }

    /// Reads a batch of entries, starting at the position `from`. The batch is empty only at the end of the log.
    ///
    /// # Errors
    /// [`LogError`]: it is trimmed, or could not be read.
    pub async fn read(&self, from: u64) -> Result<Vec<Entry>, LogError> {
        self.refuse_idempotency_key(Verb::Get)?;
        let own = self.bucket.settings.level.unwrap_or(Level::Linearizable);
        // A read at `within:T` could miss the entries of which a watch has told.
        let own = if own.is_regional() { own } else { own.base() };
        let get = |key: Bytes, level: Level| async move {
            Ok::<_, Error>(self.bucket.get(&key).at_level(level.refined(own)).await?.values().cloned().collect())
        };
        let page = log::read(get, &self.name, (from, own.base()), self.bucket.inner.options.options).await?;
        let Page { entries, .. } = page.map_err(|why| LogError::Unreadable { log: self.name.clone(), why })?;
        Ok((from..).zip(entries).map(|(position, value)| Entry { position, value }).collect())
    }

    /// Follows the log: returns all entries from the position `from` on, including those that are pushed later.
    pub fn follow(&self, from: u64) -> Follow {
        Follow { log: self.clone(), next: from, entries: VecDeque::new(), changes: None, reports_outages: false }
    }

    /// Returns the log's consumer with this name. The consumer's position is stored in the key `<log>/consumer/<name>`,
    /// and begins at 0.
    pub fn consumer(&self, name: impl AsRef<[u8]>) -> Consumer {
        let key = [&self.name[..], b"/consumer/", name.as_ref()].concat().into();
        Consumer { log: self.clone(), key, batch: 1 }
    }

    /// Refuses the operation if this handle has an idempotency key, which only a push can take.
    fn refuse_idempotency_key(&self, verb: Verb) -> Result<(), Error> {
        let refusal = |_| Err(self.bucket.target_of(self.name.clone()).unsupported(verb, "idempotency key"));
        self.idempotency_key.as_ref().map_or(Ok(()), refusal)
    }

    /// Waits until the log may have grown since the last call, or since the first, which does not wait.
    async fn changed(&self, changes: &mut Option<Items<Update>>, reports_outages: bool) -> Result<(), Error> {
        let level = self.bucket.scoped(self.bucket.settings.level.unwrap_or(Level::Linearizable));
        let watch = || self.bucket.watch(&self.name).at_level(level);
        let begin = || if reports_outages { watch().report_outages().stream() } else { watch().stream() };
        changes.get_or_insert_with(begin).next().await.transpose().map(drop)
    }
}

/// The entries of a log, one by one and without end.
#[derive(Debug)]
#[must_use = "nothing happens until it is asked"]
pub struct Follow {
    log: Log,
    /// The position of the next entry to read.
    next: u64,
    entries: VecDeque<Entry>,
    changes: Option<Items<Update>>,
    reports_outages: bool,
}

impl Follow {
    /// Makes [`next`](Self::next) fail once the log could not be read for five seconds. The error is
    /// [transient](LogError::is_transient), and the next call continues.
    pub fn report_outages(mut self) -> Self {
        self.reports_outages = true;
        self
    }

    /// Returns the next entry. Waits until there is one, and keeps waiting while the cluster does not answer.
    ///
    /// # Errors
    /// The entry is trimmed, or the key is no log.
    pub async fn next(&mut self) -> Result<Entry, LogError> {
        let mut since = Instant::now();
        loop {
            if let Some(entry) = self.entries.pop_front() {
                return Ok(entry);
            }
            match self.log.read(self.next).await {
                Ok(entries) if entries.is_empty() => {
                    self.log.changed(&mut self.changes, self.reports_outages).await?;
                    since = Instant::now();
                }
                Ok(entries) => (self.next, self.entries) = (self.next + entries.len() as u64, entries.into()),
                Err(error) if self.reports_outages && since.elapsed() >= OUTAGE_AFTER => return Err(error),
                Err(error) if error.is_transient() => sleep(AFTER_FAILURE).await,
                Err(error) => return Err(error),
            }
        }
    }
}

/// Processes each entry of a log exactly once: one transaction applies the effects and advances the position. A
/// consumer may be killed at any moment, and several with one name may run.
#[derive(Clone, Debug)]
#[must_use]
pub struct Consumer {
    log: Log,
    key: Bytes,
    batch: usize,
}

impl Consumer {
    /// Sets the most entries that one transaction processes; the default is one. The effects of a whole batch must fit
    /// into one transaction.
    pub fn batch(mut self, entries: usize) -> Self {
        self.batch = entries.max(1);
        self
    }

    /// Processes entries for ever. Clones of `effect` may run several times for an entry; one of their transactions is
    /// committed.
    ///
    /// # Errors
    /// An error of `effect`, or a failure that a retry cannot fix.
    pub async fn run<E: From<LogError> + From<TransactionError>>(
        &self,
        effect: impl AsyncFnOnce(&mut Transaction, &Entry) -> Result<(), E> + Clone,
    ) -> Result<Infallible, E> {
        let mut changes = None;
        loop {
            self.catch_up(effect.clone()).await?;
            self.log.changed(&mut changes, false).await.map_err(LogError::from)?;
        }
    }

    /// Processes entries up to the end of the log, and returns the position of the end.
    ///
    /// # Errors
    /// As for [`Consumer::run`].
    pub async fn catch_up<E: From<LogError> + From<TransactionError>>(
        &self,
        effect: impl AsyncFnOnce(&mut Transaction, &Entry) -> Result<(), E> + Clone,
    ) -> Result<u64, E> {
        loop {
            let effect = effect.clone();
            let step = async move |transaction: &mut Transaction| {
                let (entries, position) = self.next_entries(transaction).await.map_err(Stop::Log)?;
                for entry in &entries {
                    effect.clone()(transaction, entry).await.map_err(Stop::Effect)?;
                }
                Ok(entries.is_empty().then_some(position))
            };
            if let Some(end) = end_after(self.log.bucket.transact(step).await).await? {
                return Ok(end);
            }
        }
    }

    /// Returns the next entries, and the consumer's position before them. The transaction moves the position past these
    /// entries.
    async fn next_entries(&self, transaction: &mut Transaction) -> Result<(Vec<Entry>, u64), LogError> {
        let read =
            self.log.bucket.get(&self.key).at_level(Level::Linearizable).await.map_err(TransactionError::from)?;
        let text = read.single().map_err(TransactionError::from)?;
        let position = text.map_or(Some(0), |text| u64::try_from(number(&text).ok()?).ok());
        let no_number = || TransactionError::Inapplicable { key: self.key.clone(), why: Inapplicable::NotANumber };
        let position = position.ok_or_else(no_number)?;
        let mut entries = self.log.read(position).await?;
        entries.truncate(self.batch);
        if let Some(last) = entries.last() {
            let token = read.token().expect("a linearizable read has a token").into();
            let part = log::consumed(token, last.position + 1, self.log.bucket.inner.options.options);
            let key = transaction.commit.name(&self.key);
            transaction.commit.parts.insert(key, (part, Default::default()));
        }
        Ok((entries, position))
    }
}

/// Returns the position of the log's end, if a consumer's transaction has reached the end. Pauses after a transient
/// failure.
async fn end_after<E: From<LogError>>(step: Result<Option<u64>, Stop<E>>) -> Result<Option<u64>, E> {
    match step {
        Ok(end) => return Ok(end),
        // If the transaction was committed after all, the stored position shows that.
        Err(Stop::Log(error)) if error.is_transient() => {}
        Err(Stop::Log(error)) => return Err(error.into()),
        Err(Stop::Effect(error)) => return Err(error),
    }
    sleep(AFTER_FAILURE).await;
    Ok(None)
}

enum Stop<E> {
    Log(LogError),
    Effect(E),
}

impl<E> From<TransactionError> for Stop<E> {
    fn from(error: TransactionError) -> Self {
        Self::Log(error.into())
    }
}

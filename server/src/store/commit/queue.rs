//! The commit queue: a bounded queue of writes, and the callers that wait for their sync.
//!
//! **Promise.** If a [`Commit`] succeeds, its write and every write queued before that write are synced.
//! [`quorate_node::replica::write_queue`] decides the order of writes, and how a full disk affects them.
//!
//! **Rules.**
//! - *Upon a write beyond a limit*: refused at once, without effect.
//! - *Upon a peer's incarnation, while the disk is full*: queue it anyway, and report that it is not durable.
//! - *Upon closing*: nothing is taken any more; what is queued is still written, unless the disk is full.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_anti_entropy::Difference;
use quorate_anti_entropy::change_log::LogWrite;
use quorate_anti_entropy::tombstones::PartId;
use quorate_node::env::History;
use quorate_node::replica::metadata::Reserved;
use quorate_node::replica::write_queue::{Full, Subject, WriteSeq};
use quorate_protocol::replica::key::StorageKey;
use quorate_ring::NodeId;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;

use crate::store::error::StoreError;
use crate::store::options::StoreOptions;
use crate::store::records::names::Swept;
use crate::store::records::pages::PageChange;
use crate::store::records::values::Values;
use crate::store::repair::index::Pass;
use crate::store::repair::{copy, rewrite, tombstones};
use crate::store::{StoredPart, engine};
use crate::wakeups::postpone;

/// Memory that a queued write takes beside its key and value, roughly.
const OVERHEAD_BYTES: usize = 128;

/// Peer incarnations that the queue takes beyond its limits. A full disk may keep it at those limits, and a peer cannot
/// connect unless its incarnation is queued.
const PEER_STARTS_MAX: usize = 4_096;

/// The durability that a caller waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The commit resolves once the state is synced.
    Synced,
    /// The commit is ready as soon as the write is queued, so a crash may lose the write. The write is still synced
    /// with its batch, and reads show it only then. This is for buckets that gave up `fsync_before_ack`, and never for
    /// strict levels.
    Buffered,
}

/// The moment from which a write is durable: await it, or [`wait`](Commit::wait) for it on a thread of one's own.
///
/// Dropping a `Commit` does not affect the write.
///
/// # Errors
/// [`StoreError::DiskFull`] if the write waits for space, [`StoreError::Closed`] if the store closed first. In both
/// cases nothing shows the write yet, and it may be found later: its outcome is unknown.
#[derive(Debug)]
#[must_use = "the write is not durable before its commit has resolved"]
pub struct Commit(Waiting);

#[derive(Debug)]
enum Waiting {
    Durable,
    For(oneshot::Receiver<Synced>),
}

/// A callback that learns, once, whether a write is durable.
pub type Listener = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// The result of all writes up to an awaited one.
type Synced = Result<(), Full>;

impl Commit {
    pub(crate) fn durable() -> Self {
        Self(Waiting::Durable)
    }

    /// Returns whether the write is already known to be durable, so that there is nothing to wait for.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        matches!(self.0, Waiting::Durable)
    }

    /// Blocks the thread until the write is durable.
    ///
    /// # Errors
    /// The same errors as from awaiting the commit: `DiskFull` or `Closed`. The write's outcome is unknown.
    ///
    /// # Panics
    /// On a thread that runs async tasks.
    pub fn wait(self) -> Result<(), StoreError> {
        match self.0 {
            Waiting::Durable => Ok(()),
            Waiting::For(verdict) => commit_result(verdict.blocking_recv()),
        }
    }
}

impl Future for Commit {
    type Output = Result<(), StoreError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Waiting::Durable => Poll::Ready(Ok(())),
            Waiting::For(verdict) => Pin::new(verdict).poll(cx).map(commit_result),
        }
    }
}

fn commit_result(received: Result<Synced, oneshot::error::RecvError>) -> Result<(), StoreError> {
    match received {
        Ok(Ok(())) => Ok(()),
        Ok(Err(Full)) => Err(StoreError::DiskFull),
        Err(_) => Err(StoreError::Closed),
    }
}

/// The amount of writes that are queued or being synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    /// Number of writes.
    pub writes: usize,
    /// The bytes of the pending writes' keys and values, with a small allowance for each write.
    pub bytes: usize,
}

/// One change of the database.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all changes are records")]
pub(crate) enum Change {
    /// A key's record is replaced, or removed. The `entries` go into the Merkle journal with it.
    Record {
        key: StorageKey,
        value: Option<Vec<u8>>,
        /// The record's large values. `None` if neither it nor the record before it has any.
        values: Option<Values>,
        /// See [`super::garbage::freed_bytes`].
        freed_bytes: u64,
        difference: Option<Difference>,
        entries: Vec<u8>,
        history: History,
        pages: PageChange,
    },
    /// Pages of a key change without its record.
    Pages { key: StorageKey, pages: PageChange },
    /// A change log begins, ends or is trimmed.
    Log { part: StoredPart, write: LogWrite },
    /// A key goes into its change log without a change of its record.
    Logged(StorageKey),
    /// The traces of blind writes are marked or trimmed.
    Traces(LogWrite),
    /// An entry of the Merkle journal.
    Tree(Vec<u8>),
    /// The entries of that journal before this write are removed.
    Checkpoint(WriteSeq),
    /// The next page of records is added to the index, which is created if it is missing.
    FillIndex(Pass),
    /// Names that a wipe has left are deleted.
    SweepNames(Swept),
    /// The index and the journal are emptied, to be built again.
    ClearIndex,
    /// An entry of the table `meta` whose loss costs only time, such as the progress of the scrub.
    Note { key: &'static [u8], value: Bytes },
    /// The cursor of a bulk copy is replaced.
    Copy { part: StoredPart, value: Bytes },
    /// A hint is kept.
    Hint { target: NodeId, seq: u64, value: Bytes },
    /// A hint is no longer needed.
    HintGone { target: NodeId, seq: u64 },
    /// The node record is replaced. Once the record is durable, the numbers that it reserves may be used.
    Node { value: Bytes, reserved: Reserved },
    /// The stored incarnation of a peer is replaced.
    Peer { node: NodeId, value: Bytes },
    /// A newer layout is known.
    Layout { value: Bytes },
    /// One part of the set of purged tombstones is replaced. Without a part, the history of the purged keys' Paxos
    /// registers is replaced.
    Purged { part: Option<PartId>, value: Bytes },
    /// All records of these parts are removed. `since` are the damaged table files that were known before.
    Wipe { parts: Vec<StoredPart>, since: Vec<String> },
    /// Some records are written once more, unchanged.
    Rewrite(Arc<rewrite::Page>),
    /// Damaged table files are removed from the database. If the files hold hints, some hints up to `last_hint` may be
    /// lost with them.
    FilesGone { files: Vec<String>, last_hint: Option<u64> },
    /// The database reopens after this batch, and compacts unless a file is damaged.
    Reopen,
}

impl Change {
    pub(crate) fn subject(&self) -> Subject {
        if matches!(self, Self::Peer { .. }) { Subject::Peer } else { Subject::Own }
    }

    /// Returns the key and the change to its pages, if this change affects pages.
    pub(crate) fn pages(&self) -> Option<(&StorageKey, &PageChange)> {
        let (Self::Record { key, pages, .. } | Self::Pages { key, pages }) = self else { return None };
        (!pages.is_empty()).then_some((key, pages))
    }

    /// Whether the change may add a row to the table of pages, or delete one.
    pub(crate) fn has_rows(&self) -> bool {
        self.pages().is_some() || matches!(self, Self::Record { values: Some(_), .. })
    }

    /// Returns the change's key and value in the table `meta`, if the change is to node metadata.
    pub(crate) fn own(&self) -> Option<(Vec<u8>, &Bytes)> {
        match self {
            Self::Node { value, .. } => Some((engine::NODE_KEY.to_vec(), value)),
            Self::Peer { node, value } => Some((engine::peer_key(*node).to_vec(), value)),
            Self::Note { key, value } => Some((key.to_vec(), value)),
            Self::Copy { part, value } => Some((copy::key(*part), value)),
            Self::Layout { value } => Some((engine::LAYOUT_KEY.to_vec(), value)),
            Self::Purged { part, value } => Some((
                part.map_or_else(|| engine::PURGED_PREFIX.to_vec(), |part| tombstones::part_key(part).to_vec()),
                value,
            )),
            Self::Record { .. }
            | Self::Pages { .. }
            | Self::Log { .. }
            | Self::Logged(_)
            | Self::Traces(_)
            | Self::Tree(_)
            | Self::Checkpoint(_)
            | Self::FillIndex(_)
            | Self::SweepNames(_)
            | Self::ClearIndex
            | Self::Hint { .. }
            | Self::HintGone { .. }
            | Self::Wipe { .. }
            | Self::Rewrite(_)
            | Self::Reopen
            | Self::FilesGone { .. } => None,
        }
    }

    fn size_bytes(&self) -> usize {
        let payload = match self {
            Self::Logged(key) => key.as_bytes().len(),
            Self::Log { write, .. } | Self::Traces(write) => write.put.as_ref().map_or(0, |(_, value)| value.len()),
            Self::Tree(entry) => entry.len(),
            Self::Checkpoint(_) | Self::FillIndex(_) | Self::SweepNames(_) | Self::ClearIndex => 0,
            Self::Record { key, value, values, pages, .. } => {
                let rows = value.iter().chain(values.iter().flat_map(Values::values));
                rows.map(|row| key.as_bytes().len() + row.len()).sum::<usize>().max(key.as_bytes().len())
                    + pages.size_bytes(key)
            }
            Self::Pages { key, pages } => key.as_bytes().len() + pages.size_bytes(key),
            Self::Hint { value, .. }
            | Self::Node { value, .. }
            | Self::Peer { value, .. }
            | Self::Layout { value }
            | Self::Note { value, .. }
            | Self::Copy { value, .. }
            | Self::Purged { value, .. } => value.len(),
            Self::Wipe { parts, .. } => size_of_val(parts.as_slice()),
            Self::HintGone { .. } | Self::Rewrite(_) | Self::Reopen | Self::FilesGone { .. } => 0,
        };
        payload + OVERHEAD_BYTES
    }
}

/// A change that waits in the commit queue.
pub(crate) struct Write {
    pub(crate) change: Change,
    /// The time when the write was queued.
    pub(crate) entered: Instant,
}

/// A write with its number.
pub(crate) type Entry = (WriteSeq, Write);

/// The writes that go to the disk with one log write and one sync.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) writes: Vec<Entry>,
    pub(crate) size_bytes: usize,
    /// The number of waiters when the batch was taken from the queue.
    pub(crate) waiters: usize,
    /// Whether this batch begins with an earlier batch that found the disk full. The log may already hold part of that
    /// earlier batch.
    pub(crate) is_repeated: bool,
}

/// A caller that waits for a write.
pub(crate) enum Waiter {
    Awaits(oneshot::Sender<Synced>),
    Listens(Listener, Handle),
}

/// Notifies waiters. Listeners do much work, so one task runs them all, off the committing thread.
pub(crate) fn tell(waiters: Vec<Waiter>, verdict: Synced) {
    let (mut listeners, mut runtime) = (Vec::new(), None);
    for waiter in waiters {
        match waiter {
            // The caller may have dropped its commit.
            Waiter::Awaits(sender) => drop(sender.send(verdict)),
            Waiter::Listens(listener, handle) => {
                listeners.push(listener);
                runtime = Some(handle);
            }
        }
    }
    if let Some(runtime) = runtime {
        runtime.spawn(async move {
            for listener in listeners {
                consume_budget().await;
                listener(commit_result(Ok(verdict)));
            }
        });
    }
}

pub(crate) struct Queue {
    state: Mutex<State>,
    work: Arc<Work>,
    /// Signals `work`.
    waker: Waker,
    /// Set soon after the queue begins to refuse writes. `push` checks the state itself.
    refusing: AtomicBool,
    pending_writes_max: usize,
    pending_bytes_max: usize,
    batch_writes_max: usize,
    batch_bytes_max: usize,
}

/// The signal for which the committing thread waits.
#[derive(Default)]
struct Work(Condvar);

impl Wake for Work {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

struct State {
    queue: quorate_node::replica::write_queue::Queue<Write, Waiter>,
    is_closed: bool,
    pending: Pending,
    /// Whether the committing thread sleeps.
    idle: bool,
    has_held_back: bool,
}

impl State {
    fn admit(&self, subject: Subject) -> Result<(), StoreError> {
        match (self.queue.takes(subject), self.is_closed) {
            (false, _) => Err(StoreError::DiskFull),
            (true, true) => Err(StoreError::Closed),
            (true, false) => Ok(()),
        }
    }

    fn wait_for(&mut self, seq: WriteSeq) -> Commit {
        let (sender, receiver) = oneshot::channel();
        let mut sender = Some(sender);
        let mut take = || sender.take().expect("asked once");
        match self.queue.wait(seq, || Waiter::Awaits(take())) {
            Ok(true) => return Commit::durable(),
            Ok(false) => {}
            // The send cannot fail, because the receiver is still in this function.
            Err(full) => drop(take().send(Err(full))),
        }
        Commit(Waiting::For(receiver))
    }
}

impl Queue {
    pub(crate) fn new(options: &StoreOptions) -> Self {
        let queue = quorate_node::replica::write_queue::Queue::new(options.rules);
        let work = Arc::new(Work::default());
        Self {
            state: Mutex::new(State {
                queue,
                is_closed: false,
                pending: Pending::default(),
                idle: false,
                has_held_back: false,
            }),
            waker: Arc::clone(&work).into(),
            work,
            refusing: AtomicBool::new(false),
            pending_writes_max: options.pending_writes_max,
            pending_bytes_max: options.pending_bytes_max,
            batch_writes_max: options.batch_writes_max,
            batch_bytes_max: options.batch_bytes_max,
        }
    }

    /// Queues a change.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull` or `Closed`, without effect.
    pub(crate) fn push(&self, change: Change, durability: Durability) -> Result<(WriteSeq, Commit), StoreError> {
        let (size_bytes, entered) = (change.size_bytes(), Instant::now());
        let mut state = self.state.lock();
        state.admit(change.subject())?;
        let is_at_limit = if change.subject() == Subject::Peer && durability == Durability::Synced {
            state.pending.writes >= self.pending_writes_max.saturating_add(PEER_STARTS_MAX)
        } else {
            state.pending.writes >= self.pending_writes_max || state.pending.bytes >= self.pending_bytes_max
        };
        if is_at_limit {
            return Err(StoreError::Overloaded { pending: state.pending.writes });
        }
        state.pending.writes += 1;
        state.pending.bytes += size_bytes;
        let seq = state.queue.push(Write { change, entered });
        let commit = match durability {
            Durability::Synced => state.wait_for(seq),
            Durability::Buffered => Commit::durable(),
        };
        let must_wake = state.idle && !postpone(&self.waker);
        state.idle &= !must_wake;
        drop(state);
        if must_wake {
            self.work.0.notify_one();
        }
        Ok((seq, commit))
    }

    /// The last write that was queued.
    pub(crate) fn last(&self) -> WriteSeq {
        self.state.lock().queue.last()
    }

    /// Returns a commit that resolves when the write `seq` is durable.
    pub(crate) fn after(&self, seq: WriteSeq) -> Commit {
        self.state.lock().wait_for(seq)
    }

    /// Calls the listener once the write `seq` is durable. If the write is durable already, returns true instead.
    pub(crate) fn listen(&self, seq: WriteSeq, listener: impl FnOnce() -> Listener) -> Result<bool, StoreError> {
        let waiter = || Waiter::Listens(listener(), Handle::current());
        self.state.lock().queue.wait(seq, waiter).map_err(|Full| StoreError::DiskFull)
    }

    /// Checks that the queue accepts writes. Takes no lock while the queue accepts them.
    ///
    /// # Errors
    /// `DiskFull` or `Closed` if the queue refuses writes.
    pub(crate) fn admit(&self) -> Result<(), StoreError> {
        if self.refusing.load(Ordering::Relaxed) { self.state.lock().admit(Subject::Own) } else { Ok(()) }
    }

    pub(crate) fn pending(&self) -> Pending {
        self.state.lock().pending
    }

    /// Whether the committing thread sleeps.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.state.lock().idle
    }

    /// Whether a process that stops now leaves nothing unwritten.
    pub(crate) fn is_written(&self) -> bool {
        self.state.lock().queue.is_written()
    }

    /// Closes the queue to new writes. [`Queue::take_batch`] still returns the writes that are queued.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        self.refusing.store(true, Ordering::Relaxed);
        drop(state);
        self.work.0.notify_one();
    }

    /// Waits for work, then until `gather_until` unless a whole batch is there, and takes all that is queued, up to a
    /// batch's limits; `None` once closed and empty.
    pub(crate) fn take_batch(&self, gather_until: Instant) -> Option<Batch> {
        let mut state = self.state.lock();
        while state.queue.is_empty() {
            if state.is_closed {
                return None;
            }
            state.idle = true;
            self.work.0.wait(&mut state);
        }
        state.idle = false;
        let is_whole = state.queue.len() >= self.batch_writes_max || state.pending.bytes >= self.batch_bytes_max;
        let gather = gather_until.saturating_duration_since(Instant::now());
        if !is_whole && !gather.is_zero() {
            MutexGuard::unlocked(&mut state, || thread::sleep(gather));
        }
        Some(self.take(&mut state))
    }

    /// Takes all that is queued, up to a batch's limits, without waiting; `None` if nothing is.
    pub(crate) fn take_queued(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        (!state.queue.is_empty()).then(|| self.take(&mut state))
    }

    fn take(&self, state: &mut State) -> Batch {
        let (mut size_bytes, mut count) = (0, 0);
        for (_, write) in state.queue.writes().take(self.batch_writes_max) {
            size_bytes += write.change.size_bytes();
            count += 1;
            if size_bytes >= self.batch_bytes_max {
                break;
            }
        }
        let is_repeated = std::mem::take(&mut state.has_held_back);
        Batch { size_bytes, is_repeated, waiters: state.queue.waiters(), writes: state.queue.take(count).collect() }
    }

    /// Records that `batch` is synced. Returns its waiters.
    pub(crate) fn synced(&self, batch: &Batch) -> Vec<Waiter> {
        let mut state = self.state.lock();
        state.pending.writes -= batch.writes.len();
        state.pending.bytes -= batch.size_bytes;
        batch.writes.last().map_or_else(Vec::new, |(last, _)| state.queue.synced(*last))
    }

    /// Puts `batch` back at the front, and refuses further writes. Notifies the waiters that nothing of it is durable.
    pub(crate) fn hold_back(&self, batch: Batch) {
        let mut state = self.state.lock();
        state.has_held_back = true;
        let (waiters, verdict) = state.queue.hold_back(batch.writes.into_iter());
        self.refusing.store(true, Ordering::Relaxed);
        drop(state);
        tell(waiters, verdict);
    }

    /// Waits for a while, or until the queue is closed: then false.
    pub(crate) fn rest(&self, pause: Duration) -> bool {
        let mut state = self.state.lock();
        if !state.is_closed {
            self.work.0.wait_for(&mut state, pause);
        }
        !state.is_closed
    }

    /// The disk has space again: retries the held writes first, and accepts new ones.
    pub(crate) fn resume(&self) {
        let mut state = self.state.lock();
        state.queue.resume();
        self.refusing.store(state.is_closed, Ordering::Relaxed);
    }
}

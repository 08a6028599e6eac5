//! The log queue: one thread writes the log to stderr, so that a reader who stops reading stops no node.
//!
//! **Promise.** [`write()`] never waits for stderr. Lines come out whole and in order. Lines beyond [`LINES_MAX`] are
//! dropped and counted, and the log says how many once its reader is back.
//!
//! A process has one stderr, and so one queue. Call [`flush`] before the process ends, or the last lines are lost.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// The most lines that wait for stderr.
const LINES_MAX: usize = 20_000;

/// How long a process that ends waits for a stderr that takes no line.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// The number of lines that are kept for a support bundle, and the most characters of each.
const RECENT_MAX: usize = 1_000;
const RECENT_CHARS_MAX: usize = 1_000;

/// The guard is never dropped: that would end the queue for good, and may wait for stdout.
static QUEUE: LazyLock<(NonBlocking, WorkerGuard)> = LazyLock::new(|| {
    NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).thread_name("log").finish(Stderr::default())
});

/// The numbers of lines that were given to the queue, that stderr has taken, and that stderr has refused.
static OFFERED: AtomicU64 = AtomicU64::new(0);
static WRITTEN: AtomicU64 = AtomicU64::new(0);
static REFUSED: AtomicU64 = AtomicU64::new(0);

static RECENT: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// The writer for a `tracing` subscriber, which passes each line in one call.
#[derive(Clone, Copy, Debug)]
pub struct Writer;

/// The far end of the queue.
#[derive(Default)]
struct Stderr {
    has_taken_last_line: bool,
    /// How many of the dropped lines the log has reported.
    reported: u64,
}

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.has_taken_last_line = io::stderr().write_all(line).is_ok();
        if self.has_taken_last_line { &WRITTEN } else { &REFUSED }.fetch_add(1, SeqCst);
        Ok(line.len())
    }

    /// The queue calls this when it is empty. A report to a broken stderr would be dropped too, and so on for ever.
    fn flush(&mut self) -> io::Result<()> {
        let lines = lines_dropped() - self.reported;
        if lines > 0 && self.has_taken_last_line {
            self.reported += lines;
            tracing::warn!(lines, "log lines were dropped, because stderr took none for a while");
        }
        Ok(())
    }
}

/// Queues a line, with its line feed, for stderr.
pub fn write(line: &[u8]) {
    OFFERED.fetch_add(1, SeqCst);
    let _never_fails = QUEUE.0.clone().write(line);
}

/// Waits until the queued lines are written. Returns false if stderr has not taken them within two seconds.
pub fn flush() -> bool {
    let is_empty = || WRITTEN.load(SeqCst) + lines_dropped() >= OFFERED.load(SeqCst);
    let deadline = Instant::now() + FLUSH_WITHIN;
    while !is_empty() {
        if Instant::now() > deadline {
            return false;
        }
        // waits for: the thread of the queue, which gives no signal
        std::thread::sleep(Duration::from_millis(1));
    }
    true
}

/// Keeps a line, with its line feed, for a support bundle. The line must hold no secret, key or value.
pub fn remember(mut line: String) {
    if let Some((end, _)) = line.char_indices().nth(RECENT_CHARS_MAX) {
        line.replace_range(end.., "\n");
    }
    let mut recent = RECENT.lock();
    if recent.len() == RECENT_MAX {
        recent.pop_front();
    }
    recent.push_back(line);
}

/// Returns the last lines that were given to [`remember`], the oldest first.
pub fn recent() -> Vec<String> {
    RECENT.lock().iter().cloned().collect()
}

/// The number of lines that were lost since the process started.
pub(crate) fn lines_dropped() -> u64 {
    QUEUE.0.error_counter().dropped_lines() as u64 + REFUSED.load(SeqCst)
}

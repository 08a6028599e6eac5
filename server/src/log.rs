//! The log queue: one thread writes the log to stderr, so that a reader who stops reading stops no node.
//!
//! **Promise.** [`write()`] never waits for stderr. Lines come out whole and in order. Lines beyond [`BYTES_MAX`] are
//! dropped and counted, and the log says how many once its reader is back.
//!
//! A process has one stderr, and so one queue. Call [`flush`] before the process ends, or the last lines are lost.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Once;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The most bytes that wait for stderr: about 20,000 lines.
const BYTES_MAX: usize = 4 << 20;

/// How long a process that ends waits for a stderr that takes no line.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// The number of lines that are kept for a support bundle, and the most characters of each.
const RECENT_MAX: usize = 1_000;
const RECENT_CHARS_MAX: usize = 1_000;

static QUEUE: Queue = Queue::new();
static RECENT: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// The writer for a `tracing` subscriber, which passes each line in one call.
#[derive(Clone, Copy, Debug)]
pub struct Writer;

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Queues a line, with its line feed, for stderr.
pub fn write(line: Vec<u8>) {
    static WRITER: Once = Once::new();
    WRITER.call_once(|| {
        let run = || {
            loop {
                if let lines @ 1.. = QUEUE.write_next(&mut io::stderr()) {
                    tracing::warn!(lines, "log lines were dropped, because stderr took none for a while");
                }
            }
        };
        // Without the thread the queue fills, and the lines count as dropped.
        let _detached_or_refused = thread::Builder::new().name("log".to_owned()).spawn(run);
    });
    QUEUE.push(line);
}

/// Waits until the queued lines are written. Returns false if stderr has not taken them within two seconds.
pub fn flush() -> bool {
    QUEUE.flush(FLUSH_WITHIN)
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
    QUEUE.state.lock().dropped
}

struct Queue {
    state: Mutex<State>,
    /// Notified when a line is queued, and when the last line is written.
    changed: Condvar,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    /// The bytes of `lines`, and of the line that is being written.
    bytes: usize,
    dropped: u64,
    /// How many of the dropped lines the log has reported.
    reported: u64,
}

impl Queue {
    const fn new() -> Self {
        let state = State { lines: VecDeque::new(), bytes: 0, dropped: 0, reported: 0 };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    fn push(&self, line: Vec<u8>) {
        let mut state = self.state.lock();
        if state.bytes + line.len() > BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.changed.notify_all();
    }

    /// Waits for a line, and writes it. Returns the number of dropped lines to report, once `out` has caught up.
    fn write_next(&self, out: &mut impl Write) -> u64 {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.lines.is_empty());
        let line = state.lines.pop_front().expect("the wait has ended");
        drop(state);
        let is_written = out.write_all(&line).is_ok();
        let mut state = self.state.lock();
        state.bytes -= line.len();
        state.dropped += u64::from(!is_written);
        if state.bytes > 0 {
            return 0;
        }
        self.changed.notify_all();
        // A report to a broken stderr would be dropped too, and be reported for ever.
        let unreported = if is_written { state.dropped - state.reported } else { 0 };
        state.reported += unreported;
        unreported
    }

    fn flush(&self, within: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| state.bytes > 0, within);
        state.bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_do_not_fit_are_dropped_and_reported_once_the_reader_is_back() {
        let (queue, mut out) = (Queue::new(), Vec::new());
        for letter in *b"abcde" {
            queue.push(vec![letter; BYTES_MAX / 2]);
        }
        assert!(!queue.flush(Duration::ZERO));
        assert_eq!([queue.write_next(&mut out), queue.write_next(&mut out)], [0, 3]);
        assert!(queue.flush(Duration::ZERO));
        queue.push(b"f".to_vec());
        assert_eq!(queue.write_next(&mut out), 0);
        out.dedup();
        assert_eq!((out, queue.state.lock().dropped), (b"abf".to_vec(), 3));
    }

    #[test]
    fn a_line_that_cannot_be_written_is_reported_after_the_next_one_that_can() {
        let (queue, mut full) = (Queue::new(), [0; 0].as_mut_slice());
        queue.push(b"lost".to_vec());
        assert_eq!(queue.write_next(&mut full), 0);
        queue.push(b"written".to_vec());
        assert_eq!(queue.write_next(&mut Vec::new()), 1);
    }
}

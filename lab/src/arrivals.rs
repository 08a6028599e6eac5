//! The arrival schedule of an open-loop load: each client's operations are due at random times, like the calls of
//! independent users, and do not wait for earlier operations.
//!
//! **Promise.** The times follow from the seed. The rate gives their number, and they lie anywhere in the measured
//! window, so that operations meet by chance as they do in a Poisson process. Every client has its own schedule. A
//! client that is held up catches up as fast as it can, and a client that fails fast takes no work from the others. So
//! the success rates are those that callers would have seen.
//!
//! The runtime's timers are too coarse to begin an operation of less than a millisecond on time, so a separate thread
//! signals when an operation is due.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;

/// The shortest sleep of the scheduling thread. An operation begins at most about this much late, and its latency
/// includes that delay.
const NAP: Duration = Duration::from_micros(200);

/// The schedule of all clients.
#[derive(Debug)]
pub(crate) struct Arrivals {
    due: Vec<Arc<Semaphore>>,
    schedule: Schedule,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// The due times of all operations. Operation `k` is due `offsets[k]` after `begin`, and belongs to client `k` modulo
/// the number of clients.
#[derive(Clone, Debug)]
struct Schedule {
    begin: Instant,
    /// The time from `begin` to each operation, ascending.
    offsets: Arc<[Duration]>,
    clients: usize,
}

/// The times at which operations are due, counted from the beginning of the run.
#[derive(Clone, Debug)]
pub(crate) struct Times(Arc<[Duration]>);

impl Times {
    /// Draws `rate` times for each second of the window. That can take a while, so do it before the window begins.
    pub(crate) fn draw(window: Duration, rate: f64, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut offsets: Vec<Duration> =
            (0..count(window.as_secs_f64() * rate)).map(|_| window.mul_f64(random.random::<f64>())).collect();
        offsets.sort_unstable();
        Self(offsets.into())
    }
}

/// One client's part of the schedule.
#[derive(Debug)]
pub(crate) struct Turns {
    due: Arc<Semaphore>,
    schedule: Schedule,
    next: usize,
}

impl Arrivals {
    /// Operations of all `clients` together, from `begin` on.
    pub(crate) fn start(begin: Instant, Times(offsets): Times, clients: u16) -> Self {
        let schedule = Schedule { begin, offsets, clients: usize::from(clients) };
        let due: Vec<Arc<Semaphore>> = (0..clients).map(|_| Arc::new(Semaphore::new(0))).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let (schedule, due, stop) = (schedule.clone(), due.clone(), Arc::clone(&stop));
            move || schedule.announce(&due, &stop)
        });
        Self { due, schedule, stop, thread: Some(thread) }
    }

    /// Operations that are due in the whole window.
    pub(crate) fn total(&self) -> u64 {
        self.schedule.offsets.len() as u64
    }

    /// The schedules of the clients, in order.
    pub(crate) fn turns(&self) -> impl Iterator<Item = Turns> {
        self.due.iter().zip(0..).map(|(due, next)| Turns {
            due: Arc::clone(due),
            schedule: self.schedule.clone(),
            next,
        })
    }
}

impl Drop for Arrivals {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the schedule's thread does not panic");
        }
    }
}

impl Turns {
    /// Waits until the next operation is due, and says since when; `None` when there is no further one.
    pub(crate) async fn next(&mut self) -> Option<Instant> {
        let due = self.schedule.begin + *self.schedule.offsets.get(self.next)?;
        self.due.acquire().await.expect("nobody closes it").forget();
        self.next += self.schedule.clients;
        Some(due)
    }
}

impl Schedule {
    fn announce(&self, due: &[Arc<Semaphore>], stop: &AtomicBool) {
        for (offset, client) in self.offsets.iter().zip((0..due.len()).cycle()) {
            let at = self.begin + *offset;
            while let Some(left) = at.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                // In short pieces, so that nobody waits long for the thread's end.
                std::thread::sleep(left.clamp(NAP, Duration::from_millis(50)));
            }
            due[client].add_permits(1);
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate and a window are positive, and their product far below 2^53"
)]
fn count(operations: f64) -> usize {
    operations as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_client_gets_every_operation_that_is_its_own_and_in_time() {
        let (begin, window) = (Instant::now(), Duration::from_millis(50));
        let arrivals = Arrivals::start(begin, Times::draw(window, 1000.0, 7), 4);
        assert_eq!(arrivals.total(), 50);
        let mut all = Vec::new();
        for mut turns in arrivals.turns() {
            while let Some(due) = turns.next().await {
                assert!(Instant::now() >= due && due >= begin && due < begin + window);
                all.push(due - begin);
            }
        }
        all.sort_unstable();
        assert_eq!(all, arrivals.schedule.offsets.to_vec());
        let gaps: Vec<Duration> = all.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(
            gaps.iter().any(|gap| *gap < Duration::from_micros(300))
                && gaps.iter().any(|gap| *gap > Duration::from_millis(2)),
            "{gaps:?}"
        );
        let again = Arrivals::start(begin, Times::draw(window, 1000.0, 7), 4);
        assert_eq!(again.schedule.offsets, arrivals.schedule.offsets, "the seed decides");
    }

    #[tokio::test]
    async fn a_schedule_that_is_dropped_ends_its_thread_at_once() {
        let arrivals =
            Arrivals::start(Instant::now() + Duration::from_hours(1), Times::draw(Duration::from_secs(1), 10.0, 7), 1);
        let begin = Instant::now();
        drop(arrivals);
        assert!(begin.elapsed() < Duration::from_secs(10));
    }
}

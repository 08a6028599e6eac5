//! Running one measurement: workers, each with one operation at a time.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::Expect;
use tokio::sync::Barrier;

use super::history::{History, Recorder, name};
use super::known::Known;
use super::plan::{Pace, Plan, Sharing};
use super::tally::{ReadCheck, Tally};
use super::target::Target;
use super::verify::{Judge, Ledger};
use crate::answer::{Answer, Ending};
use crate::arrivals::{Arrivals, Times, Turns};
use crate::history::Action;
use crate::level::Levels;
use crate::workload::{KeyNumber, Operation, Stamp, Writer};

/// The results of one measurement.
#[derive(Clone, Debug)]
pub struct Report {
    /// The level of all operations.
    pub level: Levels,
    /// Workers, each with one operation at a time.
    pub clients: usize,
    /// The length of the time in which operations were counted.
    pub duration: Duration,
    /// The results for each kind of operation in the mix.
    pub operations: Vec<(Operation, Tally)>,
    /// The result of checking the reads.
    pub verdict: ReadCheck,
    /// Operations of an open loop that were due and had not begun when the measurement ended: the store is slower than
    /// the rate.
    pub missed: u64,
    /// The longest time that any worker was without an answer, over as many operations as failed meanwhile.
    pub longest_wait: Duration,
}

impl Report {
    /// Returns the answered operations per second.
    pub fn per_second(&self, tally: &Tally) -> f64 {
        let answered = u32::try_from(tally.ok).map_or(f64::from(u32::MAX), f64::from);
        answered / self.duration.as_secs_f64()
    }
}

/// Some keys could not be written before the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{failed} of {keys} keys could not be written before the measurement")]
pub struct LoadError {
    /// The number of keys whose write failed.
    pub failed: u64,
    /// The number of all keys.
    pub keys: u64,
}

/// Writes every key once. The targets share the work, and are the writers `0..targets` of the `Ledger`.
///
/// # Errors
/// [`LoadError`] if a write failed; the others were done nevertheless.
pub async fn load<T: Target>(
    plan: &Plan,
    replicas: u8,
    targets: Vec<T>,
    ledger: &Arc<Ledger>,
    history: Option<&History>,
) -> Result<(), LoadError> {
    let step = targets.len();
    let workers = targets.into_iter().enumerate().map(|(index, target)| {
        let writer = Writer(u16::try_from(index).expect("fewer workers than writers"));
        let mut worker = Worker::new(plan, replicas, writer, target, ledger, history);
        async move {
            let mut failed = 0;
            for key in (index as u64..plan.workload.keys).step_by(step).map(KeyNumber) {
                let done = worker.put(key).await;
                failed += u64::from(done.ending != Ending::Ok);
            }
            failed
        }
    });
    match join_all(workers).await.into_iter().sum() {
        0 => Ok(()),
        failed => Err(LoadError { failed, keys: plan.workload.keys }),
    }
}

/// Runs one measurement. Each target is one worker, in a task of its own.
pub async fn run<T: Target>(
    plan: &Plan,
    replicas: u8,
    targets: Vec<T>,
    ledger: &Arc<Ledger>,
    history: Option<&Arc<History>>,
) -> Report {
    let clients = targets.len();
    let start = Arc::new(Start { ready: Barrier::new(clients), begun: OnceLock::new() });
    let mut tasks = tokio::task::JoinSet::new();
    for (index, target) in targets.into_iter().enumerate() {
        let (plan, ledger, history, start) = (plan.clone(), Arc::clone(ledger), history.cloned(), Arc::clone(&start));
        tasks.spawn(async move {
            let writer = ledger.active(index);
            let part =
                Part { sharing: plan.sharing, index: index as u64, of: clients as u64, keys: plan.workload.keys };
            let mut worker = Worker::new(&plan, replicas, writer, target, &ledger, history.as_deref());
            if plan.sharing == Sharing::Apart && worker.known.is_some() {
                // Read the keys first, so that a compare-and-set need not look up its expected state during the
                // measurement.
                for key in part.all() {
                    worker.get(key).await;
                }
            }
            let begun = start.together(&plan, clients).await;
            let turns = begun.arrivals.as_ref().and_then(|arrivals| arrivals.turns().nth(index));
            let operations = plan.workload.operations(writer).map(|(operation, key)| (operation, part.own(key)));
            worker.work(begun, turns, operations).await;
            worker.found
        });
    }
    let mut all = Found::default();
    while let Some(found) = tasks.join_next().await {
        all.add(found.expect("workers do not panic"));
    }
    let Found { tallies, verdict, longest_wait, begun } = all;
    let operations = plan.workload.mix.operations();
    let operations =
        operations.map(|operation| (operation, tallies.get(&operation).cloned().unwrap_or_default())).collect();
    let due = start.begun.get().and_then(|all| all.arrivals.as_ref()).map_or(0, Arrivals::total);
    Report {
        level: plan.level,
        clients,
        duration: plan.duration,
        operations,
        verdict,
        missed: due.saturating_sub(begun),
        longest_wait,
    }
}

/// Reads the runtime's clock, which a test can pause.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Where the workers wait for each other before the clock runs.
struct Start {
    ready: Barrier,
    begun: OnceLock<Begun>,
}

/// The times of a measurement.
struct Begun {
    /// The time from which operations are counted.
    counted: Instant,
    /// The time from which no operation begins.
    end: Instant,
    /// The arrival schedule of the operations, in an open loop.
    arrivals: Option<Arrivals>,
}

impl Start {
    async fn together(&self, plan: &Plan, clients: usize) -> &Begun {
        self.ready.wait().await;
        self.begun.get_or_init(|| {
            let (whole, clients) = (plan.warm_up + plan.duration, u16::try_from(clients).unwrap_or(u16::MAX));
            let times = match plan.pace {
                Pace::Closed => None,
                Pace::Open { rate } => Some(Times::draw(whole, rate, plan.workload.seed)),
            };
            let start = now();
            let arrivals = times.map(|times| Arrivals::start(start, times, clients));
            Begun { counted: start + plan.warm_up, end: start + whole, arrivals }
        })
    }
}

#[derive(Debug, Default)]
struct Found {
    begun: u64,
    tallies: BTreeMap<Operation, Tally>,
    verdict: ReadCheck,
    longest_wait: Duration,
}

impl Found {
    fn add(&mut self, other: Self) {
        for (operation, tally) in &other.tallies {
            self.tallies.entry(*operation).or_default().add(tally);
        }
        self.verdict.add(other.verdict);
        self.longest_wait = self.longest_wait.max(other.longest_wait);
        self.begun += other.begun;
    }
}

/// The keys of one worker.
#[derive(Clone, Copy)]
struct Part {
    sharing: Sharing,
    index: u64,
    of: u64,
    keys: u64,
}

impl Part {
    /// The worker's own key in place of one that was drawn from all.
    fn own(self, drawn: KeyNumber) -> KeyNumber {
        let Self { sharing, index, of, keys } = self;
        match sharing {
            Sharing::Shared => drawn,
            Sharing::Apart if keys < of => KeyNumber(index % keys),
            Sharing::Apart => KeyNumber(drawn.0 / of % (keys / of) * of + index),
        }
    }

    /// Every key that is the worker's own.
    fn all(self) -> impl Iterator<Item = KeyNumber> {
        let Self { index, of, keys, .. } = self;
        (0..(keys / of).max(1)).map(move |row| KeyNumber((row * of + index) % keys))
    }
}

/// An operation that has ended.
struct Done {
    ending: Ending,
    returned: Instant,
}

impl Done {
    fn is_answered(&self) -> bool {
        matches!(self.ending, Ending::Ok | Ending::Conflict)
    }
}

struct Worker<'a, T> {
    target: T,
    writer: Writer,
    value_bytes: usize,
    ledger: &'a Ledger,
    judge: Judge,
    recorder: Option<Recorder<'a>>,
    /// The last known state of each key. Kept only if compare-and-sets need it.
    known: Option<HashMap<KeyNumber, Known>>,
    found: Found,
}

impl<'a, T: Target> Worker<'a, T> {
    fn new(
        plan: &Plan,
        replicas: u8,
        writer: Writer,
        target: T,
        ledger: &'a Ledger,
        history: Option<&'a History>,
    ) -> Self {
        let recorder = history.map(|history| Recorder::new(history, writer, plan.level));
        let judge = Judge::new(plan.level, replicas);
        let known = plan.workload.mix.has(Operation::Cas).then(HashMap::new);
        Self {
            target,
            writer,
            value_bytes: plan.workload.value_bytes,
            ledger,
            judge,
            recorder,
            known,
            found: Found::default(),
        }
    }

    async fn work(
        &mut self,
        Begun { counted, end, .. }: &Begun,
        mut turns: Option<Turns>,
        mut operations: impl Iterator<Item = (Operation, KeyNumber)>,
    ) {
        // Since when an answer was wanted.
        let mut wanted: Option<Instant> = None;
        loop {
            let intended = match &mut turns {
                None => now(),
                Some(turns) => match turns.next().await {
                    Some(due) => due,
                    None => return,
                },
            };
            if now() >= *end {
                return;
            }
            self.found.begun += 1;
            let (operation, key) = operations.next().expect("operations are endless");
            let done = match operation {
                Operation::Get => self.get(key).await,
                Operation::Put => self.put(key).await,
                Operation::Cas => self.cas(key).await,
                Operation::Modify => match self.get(key).await {
                    read if read.is_answered() => self.put(key).await,
                    failed => failed,
                },
            };
            if intended >= *counted {
                let micros = done.returned.saturating_duration_since(intended).as_micros();
                let tally = self.found.tallies.entry(operation).or_default();
                tally.count(done.ending, u64::try_from(micros).unwrap_or(u64::MAX));
                let wait = done.returned.saturating_duration_since(*wanted.get_or_insert(intended));
                self.found.longest_wait = self.found.longest_wait.max(wait);
                wanted = wanted.filter(|_| !done.is_answered());
            }
        }
    }

    async fn get(&mut self, key: KeyNumber) -> Done {
        let expected = self.judge.expect(self.ledger, key);
        let called = now();
        let answer = self.target.get(key.to_key()).await;
        let returned = now();
        if answer.ending == Ending::Ok {
            self.found.verdict.count(expected.check(self.ledger, &answer.values));
            self.learn(key, Known::found(&answer));
        }
        self.finish(key, called..returned, &answer, || Action::Read)
    }

    async fn put(&mut self, key: KeyNumber) -> Done {
        let stamp = self.ledger.next(self.writer, key);
        let value = stamp.to_value(self.value_bytes);
        let called = now();
        let answer = self.target.put(key.to_key(), value.clone()).await;
        let returned = now();
        self.wrote(&stamp, value, &answer);
        self.finish(key, called..returned, &answer, || Action::Write { value: stamp.to_string(), shown: None })
    }

    async fn cas(&mut self, key: KeyNumber) -> Done {
        let known = |worker: &Self| worker.known.as_ref().and_then(|known| known.get(&key).cloned());
        if known(self).is_none() {
            self.get(key).await;
        }
        let known = known(self).unwrap_or_default();
        let stamp = self.ledger.next(self.writer, key);
        let value = stamp.to_value(self.value_bytes);
        let expect = known.expect(stamp.sequence);
        let by_token = matches!(expect, Expect::Token(_));
        let called = now();
        let answer = self.target.cas(key.to_key(), expect, value.clone()).await;
        let returned = now();
        self.wrote(&stamp, value, &answer);
        self.finish(key, called..returned, &answer, || {
            let expect = known.value().map(name).into_iter().collect();
            Action::Cas { value: stamp.to_string(), expect, by_token }
        })
    }

    /// Records the outcome of a write.
    fn wrote(&mut self, stamp: &Stamp, value: Bytes, answer: &Answer) {
        match answer.ending {
            Ending::Ok => self.judge.acknowledged(self.ledger, stamp),
            Ending::Conflict | Ending::NotApplied => {}
            Ending::Unknown => self.judge.doubted(self.ledger, stamp),
        }
        match answer.ending {
            Ending::Ok => self.learn(stamp.key, Known::written(answer, value)),
            Ending::Conflict => self.learn(stamp.key, Known::found(answer)),
            Ending::NotApplied => {}
            Ending::Unknown => self.learn(stamp.key, None),
        }
    }

    fn learn(&mut self, key: KeyNumber, news: Option<Known>) {
        let Some(known) = &mut self.known else { return };
        match news {
            Some(news) => drop(known.insert(key, news)),
            None => drop(known.remove(&key)),
        }
    }

    /// Ends an operation. `action` is called only if a history is written.
    fn finish(
        &mut self,
        key: KeyNumber,
        times: Range<Instant>,
        answer: &Answer,
        action: impl FnOnce() -> Action,
    ) -> Done {
        if let Some(recorder) = &mut self.recorder {
            recorder.record(key, action(), times.clone(), answer);
        }
        Done { ending: answer.ending, returned: times.end }
    }
}

//! The workload of one round at one level: a few clients on one new key, and their history.
//!
//! The clients begin each turn together, so that operations overlap even at a low rate. In a turn a client reads, then
//! writes or reads, [pauses](Schedule::pause), and reads again. Mostly one client writes, sometimes all do. Each
//! operation names its coordinator: a client that chose its own would avoid the nodes that are cut off, whose answers
//! matter most.
//!
//! No write is blind. A put has the context of the preceding read, and a linearizable write is a cas. So every bucket
//! accepts the writes, and the history says what each write replaced. Values are unique: `c2.7` is the value of client
//! 2 in turn 7.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use quorate_checker::history::{Action, Detail, History, Operation, Outcome, ValueId};
use quorate_client::{Bucket, Cas, Error, Expect, Read, Receipt, Session};
use quorate_lab::level::Levels;
use quorate_lab::recorder::{Call, Recorder, outcome};
use quorate_protocol::{Access, Dot, Level};
use quorate_ring::{NodeId, RingEpoch};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};
use tokio_util::sync::CancellationToken;

use super::TTL;
use crate::error::exit::Exit;
use crate::error::exit_of;

const CLIENTS: u64 = 3;
const OPERATIONS_PER_TURN: u64 = 3;
/// All clients write at once in one turn out of this many.
const RACE_EVERY: u64 = 4;
/// The lengths of pauses, and the number of last reads after which they repeat. That number shares no factor with the
/// turns of the writers, so each pause follows each kind of turn.
const PAUSES: u32 = 10;
const PAUSE_STEPS: u64 = 13;

/// The start times of the turns of a round.
pub(super) struct Schedule {
    begin: Instant,
    period: Duration,
    end: Instant,
    stop: CancellationToken,
}

impl Schedule {
    /// A round that begins now. It lasts whole turns, so that short rounds do not raise the rate, but at most `left`.
    pub(super) fn new(rate: u32, round: Duration, left: Duration, stop: CancellationToken) -> Self {
        let (begin, period) = (Instant::now(), Duration::from_secs(CLIENTS * OPERATIONS_PER_TURN) / rate);
        let length = period.mul_f64(round.div_duration_f64(period).ceil());
        Self { begin, period, end: begin + length.min(left), stop }
    }

    /// The pause before the last read of a client's turn. Only a read that comes late shows how long replicas lag. So
    /// the pauses halve from most of a turn down to about a millisecond, and then some are left out.
    fn pause(&self, process: u64, turn: u64) -> Duration {
        let step = u32::try_from((turn * CLIENTS + process) % PAUSE_STEPS).expect("few steps");
        if step < PAUSES { self.period * 3 / (4 << step) } else { Duration::ZERO }
    }
}

/// The recorded operations of the clients of one key.
pub(super) struct Recorded {
    pub(super) key: String,
    /// The key's name in the history. The history is empty if the round was stopped at once.
    pub(super) name: String,
    pub(super) level: Levels,
    pub(super) history: History,
    /// The ring epochs under which coordinators answered.
    pub(super) epochs: BTreeSet<RingEpoch>,
    /// A denial, or else the last error.
    pub(super) error: Option<Error>,
    /// The versions as which reads showed each value.
    dots: BTreeMap<ValueId, BTreeSet<Dot>>,
}

impl Recorded {
    /// The positions of puts that were applied more than once, as a retry may be. Only versions that were read matter.
    pub(super) fn repeated(&self) -> BTreeSet<usize> {
        let is_repeated = |operation: &Operation| match operation.action {
            Action::Write { value } => self.dots.get(&value).is_some_and(|dots| dots.len() > 1),
            Action::Read { .. } | Action::Delete | Action::Cas { .. } => false,
        };
        (0..).zip(&self.history.operations).filter(|(_, it)| is_repeated(it)).map(|(index, _)| index).collect()
    }

    /// Whether a node has refused the user.
    pub(super) fn is_denied(&self) -> bool {
        self.error.as_ref().is_some_and(|error| exit_of(error) == Exit::Denied)
    }
}

/// The clients of one key.
pub(super) struct Workload<'a> {
    bucket: &'a Bucket,
    key: String,
    /// The key's name in the history.
    name: String,
    level: Levels,
    /// The names of the levels of reads and of writes.
    level_names: [String; 2],
    recorder: Recorder,
    /// Operations under way at each node. The least busy one is asked, so a silent node holds up only one client.
    in_flight: RefCell<BTreeMap<NodeId, u32>>,
    recorded: RefCell<Recorded>,
}

impl<'a> Workload<'a> {
    pub(super) fn new(bucket: &'a Bucket, key: String, level: Levels, nodes: Vec<NodeId>) -> Self {
        let name = if bucket.name() == "default" { key.clone() } else { format!("{}/{key}", bucket.name()) };
        let level_names = [Access::Read, Access::Write].map(|access| level.name_of(access).to_string());
        let (history, epochs, dots) = (History::default(), BTreeSet::new(), BTreeMap::new());
        let recorded =
            RefCell::new(Recorded { key: key.clone(), name: name.clone(), level, history, epochs, error: None, dots });
        let in_flight = RefCell::new(nodes.into_iter().map(|node| (node, 0)).collect());
        Self { bucket, key, name, level, level_names, recorder: Recorder::default(), in_flight, recorded }
    }

    /// Returns when every operation has ended: one that was cancelled would be missing from the history.
    pub(super) async fn run(self, schedule: &Schedule, stops_if_denied: bool) -> Recorded {
        join_all((0..CLIENTS).map(|process| self.client(process, schedule, stops_if_denied))).await;
        Recorded { history: self.recorder.history().clone(), ..self.recorded.into_inner() }
    }

    async fn client(&self, process: u64, schedule: &Schedule, stops_if_denied: bool) {
        let bucket = self.bucket.clone();
        let bucket = if self.level.session { bucket.session(&Session::new()) } else { bucket };
        let mut turns = interval_at(schedule.begin, schedule.period);
        turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for turn in 1_u64.. {
            tokio::select! {
                biased;
                () = schedule.stop.cancelled() => return,
                () = sleep_until(schedule.end) => return,
                _ = turns.tick() => {}
            }
            let (writes, value) = (turn % CLIENTS == process || turn % RACE_EVERY == 0, format!("c{process}.{turn}"));
            match self.read(process, &bucket).await.filter(|_| writes) {
                Some(read) if self.level.write == Level::Linearizable => self.cas(process, &bucket, &read, value).await,
                Some(read) => self.put(process, &bucket, &read, value).await,
                None => drop(self.read(process, &bucket).await),
            }
            let due = schedule.end.min(Instant::now() + schedule.pause(process, turn));
            schedule.stop.run_until_cancelled(sleep_until(due)).await;
            self.read(process, &bucket).await;
            if stops_if_denied && self.recorded.borrow().is_denied() {
                schedule.stop.cancel();
            }
        }
    }

    async fn read(&self, process: u64, bucket: &Bucket) -> Option<Read> {
        let (call, node) = self.call(process, Access::Read);
        let answer = self.recorder.read(call, bucket.clone().via(node).at_level(self.level.read).get(&self.key)).await;
        self.ended(node, answer.as_ref().map(Read::receipt));
        for sibling in answer.iter().flat_map(Read::siblings) {
            let value = self.recorder.value(&sibling.value);
            self.recorded.borrow_mut().dots.entry(value).or_default().insert(sibling.dot);
        }
        answer.ok()
    }

    async fn put(&self, process: u64, bucket: &Bucket, read: &Read, value: String) {
        let (call, node) = self.call(process, Access::Write);
        let put = bucket.clone().via(node).at_level(self.level.write).put(&self.key, value.clone()).ttl(TTL);
        let answer = self.recorder.replace(call, put, &value, read).await;
        self.ended(node, answer.as_ref().map(|written| written.receipt()));
    }

    async fn cas(&self, process: u64, bucket: &Bucket, read: &Read, value: String) {
        let (Ok(old), recorder) = (read.single(), &self.recorder) else { return };
        let (new, (call, node)) = (recorder.value(value.as_bytes()), self.call(process, Access::Write));
        let cas = bucket.clone().via(node).cas(&self.key).expect(old.map_or(Expect::Absent, Expect::Value));
        let answer = cas.set(value).ttl(TTL).in_full().await;
        self.ended(node, answer.as_ref().map(|changed| changed.receipt()));
        let outcome = outcome(&answer);
        let (outcome, token, found) = match answer.map(|changed| changed.value) {
            Ok(Cas::Applied { token }) => (outcome, Some(recorder.word(token)), None),
            // The checker treats the value that a conflict found as a read, so the value counts only where reads are
            // linearizable too.
            Ok(Cas::Conflict { current }) => {
                (Outcome::Fail, None, current.values.filter(|_| self.level.read == Level::Linearizable))
            }
            Err(_) => (outcome, None, None),
        };
        let detail = Detail { token, refused: outcome == Outcome::Fail && found.is_none(), ..Detail::default() };
        let observed = found.map(|values| recorder.seen(values.iter()));
        recorder.record(
            call,
            Action::Cas { expect: recorder.seen(read.values()), value: new, observed },
            outcome,
            detail,
        );
    }

    /// Begins an operation, and chooses its coordinator.
    fn call(&self, process: u64, access: Access) -> (Call<'_>, NodeId) {
        let mut in_flight = self.in_flight.borrow_mut();
        let least_busy = in_flight.iter_mut().min_by_key(|(_, count)| (**count, rand::random::<u32>()));
        let (node, count) = least_busy.expect("a cluster has a node");
        *count += 1;
        let level = &self.level_names[usize::from(access == Access::Write)];
        (Call { process, key: &self.name, level, node: Some(*node), at: self.recorder.now() }, *node)
    }

    /// Notes the epoch or the error of an answer.
    fn ended(&self, node: NodeId, answer: Result<&Receipt, &Error>) {
        self.in_flight.borrow_mut().entry(node).and_modify(|count| *count -= 1);
        let mut recorded = self.recorded.borrow_mut();
        recorded.epochs.extend(answer.map(|receipt| receipt.epoch));
        if let (Err(error), false) = (answer, recorded.is_denied()) {
            recorded.error = Some(error.clone());
        }
    }
}

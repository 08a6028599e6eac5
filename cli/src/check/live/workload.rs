//! The workload of one round at one level: a few clients on one new key, and their history.
//!
//! The clients begin each turn together, so that operations overlap even at a low rate. In a turn a client reads, then
//! writes or reads, and reads again. Mostly one client writes, sometimes all do. Each operation names its coordinator:
//! a client that chose its own would avoid the nodes that are cut off, whose answers matter most.
//!
//! No write is blind. A put has the context of the preceding read, and a linearizable write is a cas. So every bucket
//! accepts the writes, and the history says what each write replaced. Values are unique: `c2.7` is the value of client
//! 2 in turn 7.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_checker::history::{Action, Detail, History, KeyId, Nanos, Operation, Outcome, Seen, ValueId, WordId};
use quorate_client::{Bucket, Cas, Error, Expect, Read, Receipt, Session};
use quorate_lab::level::Levels;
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
}

/// The recorded operations of the clients of one key.
pub(super) struct Recorded {
    pub(super) key: String,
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
    key_id: KeyId,
    level: Levels,
    begin: Instant,
    /// Operations under way at each node. The least busy one is asked, so a silent node holds up only one client.
    in_flight: RefCell<BTreeMap<NodeId, u32>>,
    recorded: RefCell<Recorded>,
}

/// An operation under way.
#[derive(Clone, Copy)]
struct Call {
    process: u64,
    node: NodeId,
    at: Nanos,
}

impl<'a> Workload<'a> {
    pub(super) fn new(bucket: &'a Bucket, key: String, level: Levels, nodes: Vec<NodeId>) -> Self {
        let mut history = History::default();
        let name = if bucket.name() == "default" { key.clone() } else { format!("{}/{key}", bucket.name()) };
        let key_id = history.names.key(&name);
        let (epochs, dots) = (BTreeSet::new(), BTreeMap::new());
        let recorded = RefCell::new(Recorded { key: key.clone(), level, history, epochs, error: None, dots });
        let in_flight = RefCell::new(nodes.into_iter().map(|node| (node, 0)).collect());
        Self { bucket, key, key_id, level, begin: Instant::now(), in_flight, recorded }
    }

    /// Returns when every operation has ended: one that was cancelled would be missing from the history.
    pub(super) async fn run(self, schedule: &Schedule, stops_if_denied: bool) -> Recorded {
        join_all((0..CLIENTS).map(|process| self.client(process, schedule, stops_if_denied))).await;
        let mut recorded = self.recorded.into_inner();
        recorded.history.operations.sort_by_key(|operation| operation.call);
        recorded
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
            self.read(process, &bucket).await;
            if stops_if_denied && self.recorded.borrow().is_denied() {
                schedule.stop.cancel();
            }
        }
    }

    async fn read(&self, process: u64, bucket: &Bucket) -> Option<Read> {
        let call = self.call(process);
        let answer = bucket.clone().via(call.node).at_level(self.level.read).get(&self.key).await;
        let read = answer.as_ref().ok();
        for sibling in read.into_iter().flat_map(Read::siblings) {
            let value = self.value(&sibling.value);
            self.recorded.borrow_mut().dots.entry(value).or_default().insert(sibling.dot);
        }
        // The token of an absent key goes back when its record is purged.
        let token = read.filter(|read| !read.siblings().is_empty()).and_then(Read::token);
        let detail = Detail { token: token.map(|token| self.word(token)), ..Detail::default() };
        let action = Action::Read { seen: read.map(|read| self.seen(read.values())) };
        self.record(call, action, self.outcome(answer.as_ref().map(Read::receipt)), detail);
        answer.ok()
    }

    async fn put(&self, process: u64, bucket: &Bucket, read: &Read, value: String) {
        let (action, call) = (Action::Write { value: self.value(value.as_bytes()) }, self.call(process));
        let put = bucket.clone().via(call.node).at_level(self.level.write).put(&self.key, value);
        let answer = put.context(read.context()).ttl(TTL).await;
        let shown = Some(self.seen(read.values()).values().into());
        let detail = Detail { covers: shown.clone(), shown, ..Detail::default() };
        self.record(call, action, self.outcome(answer.as_ref().map(|written| written.receipt())), detail);
    }

    async fn cas(&self, process: u64, bucket: &Bucket, read: &Read, value: String) {
        let Ok(old) = read.single() else { return };
        let (new, call) = (self.value(value.as_bytes()), self.call(process));
        let cas = bucket.clone().via(call.node).cas(&self.key).expect(old.map_or(Expect::Absent, Expect::Value));
        let answer = cas.set(value).ttl(TTL).in_full().await;
        let outcome = self.outcome(answer.as_ref().map(|changed| changed.receipt()));
        let (outcome, token, found) = match answer.map(|changed| changed.value) {
            Ok(Cas::Applied { token }) => (outcome, Some(self.word(token)), None),
            // The checker treats the value that a conflict found as a read, so the value counts only where reads are
            // linearizable too.
            Ok(Cas::Conflict { current }) => {
                (Outcome::Fail, None, current.values.filter(|_| self.level.read == Level::Linearizable))
            }
            Err(_) => (outcome, None, None),
        };
        let detail = Detail { token, refused: outcome == Outcome::Fail && found.is_none(), ..Detail::default() };
        let observed = found.map(|values| self.seen(values.iter()));
        self.record(call, Action::Cas { expect: self.seen(read.values()), value: new, observed }, outcome, detail);
    }

    fn call(&self, process: u64) -> Call {
        let mut in_flight = self.in_flight.borrow_mut();
        let least_busy = in_flight.iter_mut().min_by_key(|(_, count)| (**count, rand::random::<u32>()));
        let (node, count) = least_busy.expect("a cluster has a node");
        *count += 1;
        Call { process, node: *node, at: self.now() }
    }

    /// The outcome of an answer. Notes its epoch or its error.
    fn outcome(&self, answer: Result<&Receipt, &Error>) -> Outcome {
        let mut recorded = self.recorded.borrow_mut();
        recorded.epochs.extend(answer.map(|receipt| receipt.epoch));
        let Err(error) = answer else { return Outcome::Ok };
        if !recorded.is_denied() {
            recorded.error = Some(error.clone());
        }
        match error.outcome() {
            quorate_client::Outcome::NotApplied => Outcome::Fail,
            quorate_client::Outcome::Unknown => Outcome::Unknown,
        }
    }

    fn record(&self, Call { process, node, at }: Call, action: Action, outcome: Outcome, detail: Detail) {
        self.in_flight.borrow_mut().entry(node).and_modify(|count| *count -= 1);
        let access = if action.written().is_some() { Access::Write } else { Access::Read };
        let operation = Operation {
            process,
            key: self.key_id,
            action,
            call: at,
            end: (outcome != Outcome::Unknown).then(|| self.now()),
            outcome,
            level: Some(self.word(self.level.name_of(access))),
            detail: Some(Box::new(Detail { node: Some(self.word(node)), ..detail })),
        };
        self.recorded.borrow_mut().history.operations.push(operation);
    }

    fn now(&self) -> Nanos {
        Nanos::try_from(self.begin.elapsed().as_nanos()).unwrap_or(Nanos::MAX)
    }

    fn seen<'v>(&self, values: impl Iterator<Item = &'v Bytes>) -> Seen {
        Seen::of(values.map(|value| self.value(value)).collect())
    }

    fn value(&self, value: &[u8]) -> ValueId {
        self.recorded.borrow_mut().history.names.value(&value.escape_ascii().to_string())
    }

    fn word(&self, word: impl std::fmt::Display) -> WordId {
        self.recorded.borrow_mut().history.names.word(&word.to_string())
    }
}

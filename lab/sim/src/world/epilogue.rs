//! Epilogues: fixed scenarios at the end of some runs, which random faults seldom produce.
//!
//! One epilogue crashes all nodes, and then checks retried puts. The others move a key, and then check a former replica
//! that was cut off, or a new replica that was down.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use quorate_node::service;
use quorate_protocol::api::message::{ScanRequest, WriteContext};
use quorate_protocol::api::range::Range;
use quorate_protocol::{Attempt, Body, ClientId, Level, OpId};
use quorate_ring::{NodeId, PreferenceList};

use super::World;
use crate::call::{Mutation, Request, values};
use crate::driver::{SimNode, WALL_BEGIN_MS};
use crate::fault::{Episode, Fault};
use crate::judge::Violation;
use crate::message::{BUCKET, Key};
use crate::options::Traffic;

const KEY: Key = Key(0);
const DEADLINE_MICROS: u64 = 3_000_000;

/// A wait that is longer than a node needs until its traces are complete, in microseconds. That takes two windows if
/// the node was behind the ring epoch when the first window began.
const WARM_UP_MICROS: u64 = 62_000_000;

/// A wait that is long enough for a key to move, in microseconds.
const MOVE_MICROS: u64 = 10_000_000;

impl World {
    pub(crate) fn judge_epilogue(&mut self) -> Option<Violation> {
        let options = &self.options;
        let keeps_traces = options.node.has_traces && options.node.has_index && !options.core.awkward.remember_little;
        if keeps_traces && options.traffic == Traffic::Eventual && !options.has_moves {
            return self.judge_retries_after_restart();
        }
        if !options.client.stay || options.has_ring || !self.away().is_empty() {
            return None;
        }
        let homes = self.placed(KEY).homes.clone();
        let (former, spare) = (homes.as_slice()[0], self.up().find(|node| !homes.contains(*node))?);
        let to = PreferenceList::new(Vec::from_iter(homes.iter().skip(1).chain([spare]))).expect("they differ");
        if options.seed.is_multiple_of(2) {
            self.judge_former_replica(former, &to)
        } else {
            self.judge_added_replica(spare, &to)
        }
    }

    /// Crashes all nodes, and then checks the retries of two puts. One put was stored and replaced, and its retry must
    /// spare its successor. The other was never stored, and its retry must replace the key's value.
    fn judge_retries_after_restart(&mut self) -> Option<Violation> {
        self.run_until(self.now.after(WARM_UP_MICROS));
        let (node, [replaced, successor, lost]) =
            (self.placed(KEY).homes.as_slice()[0], [1, 2, 3].map(|seq| self.op(seq)));
        self.put(node, (replaced, Attempt(0)), Level::All)?;
        let successor = self.put(node, (successor, Attempt(0)), Level::All)?;
        for fault in [Fault::Crash, Fault::Start] {
            for node in Vec::from_iter(self.nodes.keys().copied()) {
                self.inflict(Episode::default(), &fault(node));
            }
        }
        self.run_until(self.now.after(DEADLINE_MICROS));
        self.put(node, (replaced, Attempt(1)), Level::All)?;
        if !self.get(node, Level::All)?.contains(&successor) {
            let words = format!("a retry has replaced {successor:?}, which had seen it");
            return Some(Violation::new("retry-replaced-successor", words));
        }
        self.put(node, (lost, Attempt(1)), Level::All)?;
        let after = self.get(node, Level::All)?;
        (after.len() > 1).then(|| Violation::new("retry-left-sibling", format!("{KEY} holds {after:?} after a put")))
    }

    /// The key moves away from a replica that is cut off from its peers, and a client stays with that replica.
    fn judge_former_replica(&mut self, former: NodeId, to: &PreferenceList) -> Option<Violation> {
        for peer in Vec::from_iter(self.nodes.keys().copied().filter(|peer| *peer != former)) {
            self.separate(former, peer);
        }
        let stayer = self.move_key(to);
        let at_all = self.put(stayer, (self.op(1), Attempt(0)), Level::All);
        at_all.and_then(|value| self.missed(&value, former, Level::One)).or_else(|| {
            let value = self.put(former, (self.op(2), Attempt(0)), Level::One)?;
            self.missed_by_scan(&value, stayer).or_else(|| self.missed(&value, stayer, Level::All))
        })
    }

    /// The key moves to a node that is down. A client asks that node as soon as it is back.
    fn judge_added_replica(&mut self, added: NodeId, to: &PreferenceList) -> Option<Violation> {
        let value = self.put(to.as_slice()[0], (self.op(1), Attempt(0)), Level::All)?;
        self.inflict(Episode::default(), &Fault::Crash(added));
        self.move_key(to);
        self.inflict(Episode::default(), &Fault::Start(added));
        (0..500).find_map(|_| {
            self.run_until(self.now.after(1_000));
            self.missed(&value, added, Level::One)
        })
    }

    /// Moves the key to the replicas `to`. Returns a replica that stays.
    fn move_key(&mut self, to: &PreferenceList) -> NodeId {
        let (stayer, group) = (to.as_slice()[0], KEY.group(self.layout()));
        self.run_until(self.now.after(DEADLINE_MICROS));
        self.ask_for(stayer, |next| next.begin(group, to));
        self.run_until(self.now.after(MOVE_MICROS));
        stayer
    }

    fn missed(&mut self, value: &Bytes, node: NodeId, level: Level) -> Option<Violation> {
        let found = self.get(node, level).filter(|found| !found.contains(value))?;
        let words = format!("after a move, a read at {level} through {node} shows {found:?}, and not {value:?}");
        Some(Violation::new("acknowledged-write-not-seen", words))
    }

    fn missed_by_scan(&mut self, value: &Bytes, node: NodeId) -> Option<Violation> {
        let scan = ScanRequest {
            further_partitions: 0,
            bucket: BUCKET,
            range: Range::default(),
            partition: None,
            with_values: true,
            keys_max: 100,
            level: Some(Level::All),
            finishes: false,
            micros_left: DEADLINE_MICROS,
            shows_newest: false,
        };
        let page = self.run_task(node, async move |node| service::scan(node, scan).await.ok())?;
        let found = page.keys.into_iter().find(|it| it.key == KEY.name()).map(|it| it.found).transpose().ok()?;
        let found = found.map(|it| values(&it.siblings)).unwrap_or_default();
        let words = format!("after a move, a scan at all through {node} shows {found:?}, and not {value:?}");
        (!found.contains(value)).then(|| Violation::new("acknowledged-write-not-seen", words))
    }

    fn op(&self, seq: u64) -> OpId {
        OpId { client: ClientId(u128::MAX), lane: OpId::EVENTUAL, seq, issued_ms: WALL_BEGIN_MS + self.now.0 / 1_000 }
    }

    /// Puts a unique value, and returns the value if the put was acknowledged.
    fn put(&mut self, node: NodeId, (op, attempt): (OpId, Attempt), level: Level) -> Option<Bytes> {
        let value = Bytes::from(format!("last{}", op.seq));
        let put = Mutation { key: KEY, op, attempt, session: None, micros_left: DEADLINE_MICROS, confirmed: None };
        let mut put = put.write(level, Body::Value(value.clone()), WriteContext::Blind);
        self.run_task(node, async move |node| {
            put.begin_by = Some(node.now().after(DEADLINE_MICROS).0);
            service::write(node, put).await.ok().map(|_| value)
        })
    }

    fn get(&mut self, node: NodeId, level: Level) -> Option<BTreeSet<Bytes>> {
        let Request::Read(read) = Request::read(KEY, level, None, DEADLINE_MICROS) else {
            unreachable!("it is a read")
        };
        self.run_task(node, async move |node| {
            Some(values(&service::read(node, read).await.ok()?.siblings).into_iter().collect())
        })
    }

    /// Runs the world until a task of a node has ended.
    fn run_task<T: 'static>(
        &mut self,
        node: NodeId,
        task: impl AsyncFnOnce(&SimNode) -> Option<T> + 'static,
    ) -> Option<T> {
        let (result, end) = (Rc::new(RefCell::new(None)), self.now.after(2 * DEADLINE_MICROS));
        let answer = Rc::clone(&result);
        self.spawn(node, async move |node| _ = answer.replace(Some(task(node).await)));
        while result.borrow().is_none() && self.now < end {
            self.run_until(self.now.after(1_000));
        }
        result.take().flatten()
    }
}

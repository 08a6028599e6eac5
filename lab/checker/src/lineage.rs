//! The lineage of one key: which writes may have replaced which. Several checkers use it.
//!
//! A write *covers* the values that it has replaced, which are those in its context. A read that lacks a write is
//! *excused* if a later write or delete may have replaced that write.
//!
//! **Promise.** [`Lineage::excused`] returns true whenever a correct store could have answered the read without the
//! given write. So false proves that the read missed something newer, and no checker built on `excused` raises a false
//! alarm.
//!
//! **Models.** How much can be proved depends on what the history says:
//!
//! - [`Model::Listed`]: every write and delete says what it covered. Then the causal order is known. A result may lack
//!   `v` only if `v` is covered, directly or through others, by a value in the result or by a delete called before the
//!   read ended. (Only the context of a later version hides a version. The later version is itself live, deleted, or
//!   hidden by a third.) A result with the value of a blind put may also lack every blind put that has not covered that
//!   value, and what such a put covered: clocks choose among blind puts.
//! - [`Model::Open`]: siblings occur, but some write does not say what it covered. It may have covered everything that
//!   was called before it returned. So a result may lack `v` unless every value in it, and every delete called before
//!   the read ended, returned before `v` was called.
//! - [`Model::Register`]: nobody ever saw siblings and nobody says what was covered: a plain register. As `Open`, but a
//!   delete explains only an absent result.
//!
//! **Invariants.**
//! - Writes that failed take no part. A write of unknown outcome takes part only if its value shows up anywhere (a
//!   read, a final state, a `covers`, an `expect`). If the write had hidden a value, the write would be visible itself,
//!   or be covered by a visible write.
//! - A value written by several operations proves nothing: a result that contains it excuses everything.
//! - Questions that take more than `WALK_MAX` steps are answered "excused".
//!
//! An unknown delete with no `covers` makes its key `Open` and excuses every later absence. A recorder that knows
//! better should say `covers: []` for a delete or a write that never reached a coordinator.

mod build;
mod graph;

use std::collections::BTreeSet;
use std::ops::Range;

use self::build::Writers;
use self::graph::Ragged;
pub(crate) use self::graph::{Coverers, Walker};
use crate::by_key::KeyHistory;
use crate::history::{Action, KeyId, Nanos, Outcome, ValueId};

/// The end of an operation that has none.
pub(crate) const NEVER: Nanos = Nanos::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Model {
    Register,
    Listed,
    Open,
}

/// A write, delete or successful cas that took effect or may have.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) op: usize,
    pub(crate) call: Nanos,
    /// The time at which the write returned, or [`NEVER`] if its outcome is unknown.
    pub(crate) end: Nanos,
    /// The value written, or `None` for a delete.
    pub(crate) value: Option<ValueId>,
    /// Whether the write's outcome is `Ok`.
    pub(crate) acked: bool,
    /// Whether other operations wrote the same value.
    pub(crate) twin: bool,
    /// Whether the write is a blind put whose value a read may lack beside that of another blind put.
    is_blind: bool,
}

/// A read with a result. On a register, a failed cas that says what it saw counts as a read.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    pub(crate) op: usize,
    pub(crate) call: Nanos,
    pub(crate) end: Nanos,
    /// Whether the result names a value whose write is not known. The read then proves nothing.
    pub(crate) opaque: bool,
    shown: Range<usize>,
}

/// The operation that wrote a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    Node(u32),
    /// Only operations that certainly failed wrote the value. This is the first of them.
    Failed(usize),
    /// Several operations wrote the value.
    Many,
    /// No operation wrote the value.
    Nobody,
}

#[derive(Debug)]
pub(crate) struct Lineage {
    pub(crate) key: KeyId,
    pub(crate) model: Model,
    /// The writes, ordered by call time. A node's number is its index here.
    pub(crate) writes: Vec<Node>,
    /// The reads, ordered by call time.
    pub(crate) reads: Vec<Reading>,
    shown: Vec<u32>,
    covers: Ragged,
    coverers: Coverers,
    writers: Vec<(ValueId, Writer)>,
    /// For each node, in the model `Listed`: the call time of the first delete that may have removed the node's value.
    removed: Vec<Nanos>,
    /// The `(call, end)` times of the deletes, ordered by call time. `end` is the latest end so far.
    removals: Vec<(Nanos, Nanos)>,
}

impl Lineage {
    pub(crate) fn new(key: &KeyHistory<'_>) -> Self {
        let mut writers = Writers::collect(key);
        writers.mark_shown(key);
        let writes = build::nodes(key, &mut writers);
        let model = build::model(key, &writes);
        let covers = build::edges(key, &writes, &writers);
        let mut lineage = Lineage {
            key: key.key,
            model,
            removed: Vec::new(),
            removals: Vec::new(),
            writes,
            reads: Vec::new(),
            shown: Vec::new(),
            coverers: Coverers(covers.inverse()),
            covers,
            writers: writers.entries.iter().map(|entry| (entry.value, entry.writer)).collect(),
        };
        lineage.take_reads(key);
        lineage.take_deletes();
        lineage
    }

    pub(crate) fn writer(&self, value: ValueId) -> Writer {
        self.writers.binary_search_by_key(&value, |entry| entry.0).map_or(Writer::Nobody, |i| self.writers[i].1)
    }

    pub(crate) fn node(&self, node: u32) -> &Node {
        &self.writes[node as usize]
    }

    pub(crate) fn nodes(&self) -> Range<u32> {
        0..u32::try_from(self.writes.len()).expect("node numbers fit")
    }

    /// The writes whose values a read returned, ascending.
    pub(crate) fn shown(&self, read: &Reading) -> &[u32] {
        &self.shown[read.shown.clone()]
    }

    /// Returns the writes that a write is known to have covered, in ascending order.
    pub(crate) fn covers(&self, node: u32) -> &[u32] {
        self.covers.row(node)
    }

    /// The writes that the values of a set belong to, ascending; and whether one of the values has no known write.
    pub(crate) fn resolve(&self, values: &[ValueId]) -> (Vec<u32>, bool) {
        let (mut found, mut opaque) = (Vec::with_capacity(values.len()), false);
        for value in values {
            match self.writer(*value) {
                Writer::Node(node) => found.push(node),
                Writer::Failed(_) | Writer::Many | Writer::Nobody => opaque = true,
            }
        }
        found.sort_unstable();
        (found, opaque)
    }

    fn take_reads(&mut self, key: &KeyHistory<'_>) {
        for (op, operation) in key.operations() {
            let Some(end) = operation.end else { continue };
            let seen = match (&operation.action, operation.outcome) {
                (Action::Cas { observed, .. }, Outcome::Fail) if self.model == Model::Register => observed.as_ref(),
                _ => KeyHistory::seen(operation),
            };
            let Some(seen) = seen else { continue };
            let start = self.shown.len();
            let (nodes, opaque) = self.resolve(seen.values());
            self.shown.extend(nodes);
            self.reads.push(Reading { op, call: operation.call, end, opaque, shown: start..self.shown.len() });
        }
    }

    fn take_deletes(&mut self) {
        let mut latest = 0;
        for delete in self.writes.iter().filter(|node| node.value.is_none()) {
            latest = latest.max(delete.end);
            self.removals.push((delete.call, latest));
        }
        if self.model != Model::Listed {
            return;
        }
        self.removed = vec![NEVER; self.writes.len()];
        let mut stack = Vec::new();
        for delete in self.nodes() {
            let Node { value: None, call, .. } = *self.node(delete) else { continue };
            stack.push(delete);
            while let Some(node) = stack.pop() {
                for below in self.covers.row(node) {
                    if self.removed[*below as usize] == NEVER {
                        self.removed[*below as usize] = call;
                        stack.push(*below);
                    }
                }
            }
        }
    }

    /// Returns whether a correct store could have given the result of `read` without the value of `node`.
    pub(crate) fn excused(&self, walker: &mut Walker, read: &Reading, node: u32) -> bool {
        let shown = self.shown(read);
        if read.opaque || shown.binary_search(&node).is_ok() || self.node(node).twin {
            return true;
        }
        match self.model {
            Model::Listed => {
                self.removed_by(node, read.end)
                    || walker.reaches(self, shown, node)
                    || self.may_be_overwritten(walker, (shown, read.end), node)
            }
            Model::Register | Model::Open => Some(self.node(node).call) <= self.horizon(read),
        }
    }

    /// Whether a blind put among `shown` may have overwritten `node`, or a write that had covered `node` by `time`.
    pub(crate) fn may_be_overwritten(&self, walker: &mut Walker, (shown, time): (&[u32], Nanos), node: u32) -> bool {
        let Some(winner) = shown.iter().copied().find(|it| self.node(*it).is_blind) else { return false };
        let (mut stack, mut met) = (vec![node], BTreeSet::new());
        while let Some(node) = stack.pop() {
            if self.node(node).call > time || !met.insert(node) || walker.reaches(self, &[node], winner) {
                continue;
            }
            if self.node(node).is_blind {
                return true;
            }
            stack.extend(self.coverers.of(node));
        }
        false
    }

    /// Whether a delete called by `time` may have removed `node`, in the model `Listed`.
    pub(crate) fn removed_by(&self, node: u32, time: Nanos) -> bool {
        self.removed[node as usize] <= time
    }

    /// Returns a read's horizon in the models `Register` and `Open`: the result may lack exactly the writes that were
    /// called by this time. `None` is before everything.
    pub(crate) fn horizon(&self, read: &Reading) -> Option<Nanos> {
        let shown = self.shown(read);
        if read.opaque {
            return Some(NEVER);
        }
        let newest = shown.iter().map(|node| self.node(*node).end).max();
        if self.model == Model::Register && !shown.is_empty() {
            newest
        } else {
            newest.max(self.latest_removal(read.end))
        }
    }

    /// The latest end of the deletes called by `time`.
    pub(crate) fn latest_removal(&self, time: Nanos) -> Option<Nanos> {
        let before = self.removals.partition_point(|(call, _)| *call <= time);
        before.checked_sub(1).map(|last| self.removals[last].1)
    }

    /// Marks the writes that a set of live values and all deletes may have replaced. If `live` is the result of a read,
    /// that includes the writes that it may have overwritten.
    pub(crate) fn replaceable(&self, live: &[u32], is_read: bool, vanished: &dyn Fn(usize) -> bool) -> Vec<bool> {
        let root = |node: &u32| {
            self.node(*node).value.is_none() || vanished(self.node(*node).op) || live.binary_search(node).is_ok()
        };
        let roots = self.nodes().filter(root);
        if self.model == Model::Listed {
            let mut marked = vec![false; self.writes.len()];
            self.descend(roots, |node| !std::mem::replace(&mut marked[node as usize], true));
            let mut walker = Walker::new(self);
            for (node, is_marked) in self.nodes().zip(&mut marked).filter(|_| is_read) {
                *is_marked = *is_marked || self.may_be_overwritten(&mut walker, (live, NEVER), node);
            }
            return marked;
        }
        let horizon = roots.map(|root| self.node(root).end).max();
        self.writes.iter().map(|node| Some(node.call) <= horizon).collect()
    }

    /// Visits the writes that the roots cover, directly or through others. `enter` says whether to go on below a write.
    pub(crate) fn descend(&self, roots: impl Iterator<Item = u32>, mut enter: impl FnMut(u32) -> bool) {
        let mut stack: Vec<u32> = roots.collect();
        while let Some(node) = stack.pop() {
            stack.extend(self.covers.row(node).iter().copied().filter(|below| enter(*below)));
        }
    }

    /// Returns the inverse of the covers relation: for each write, the writes that covered it.
    pub(crate) fn coverers(&self) -> &Coverers {
        &self.coverers
    }
}

#[cfg(test)]
mod tests;

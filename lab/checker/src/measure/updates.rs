//! Lost updates: counts how often a client read a key, wrote it back, and so overwrote a change that another client had
//! made in between.
//!
//! **What is counted.** A *read-modify-write* is a compare-and-set that was applied, or an acknowledged write of a
//! client whose own previous operation on that key was a read with a result. If the history marks the
//! read-modify-writes (`update`, or `updates` in its header), only the marked ones count. The *base* of a
//! read-modify-write is the value that it expected, or that was read. A read-modify-write loses an update if it
//! replaced another client's acknowledged write that is provably newer than the base: one client was told that its
//! write was done, and the other client never saw that write.
//!
//! **What proves it.**
//! - Where the history lists the values that each write replaced (*covered*): this write directly covered the update.
//!   The update is not in the base, and no value of the base had replaced or overwritten the update.
//! - On a plain register: the update was called after all of the base had returned, and returned before this write was
//!   called. The same holds for a blind write on a key whose writes are all at `quorum`, `each_quorum` or `all`.
//! - Elsewhere (siblings, and nobody says what was covered) nothing is judged: the write may stand beside the update.
//!
//! A history cannot show that a client wrote *because* of what it read. So without `update`, the count includes writes
//! that were meant to overwrite any value. A delete takes part as an update, not as a read-modify-write.

use super::Measured;
use super::report::Rate;
use crate::by_key::ByKey;
use crate::history::{Action, History, Nanos, ValueId};
use crate::level::Promise;
use crate::lineage::{Lineage, Model, Reading, Walker};
use crate::replacement::replaces_all;
use crate::staleness::NEWER_MAX;

/// Returns the rate of the measured read-modify-writes that lost another client's update.
pub(super) fn lost(measured: Measured<'_>) -> Rate {
    let (mut judged, mut lost) = (0, 0);
    let is_update =
        |index: usize| measured.history.operations[index].detail.as_ref().is_some_and(|detail| detail.update);
    let is_said =
        measured.history.header.contains_key("updates") || (0..measured.history.operations.len()).any(is_update);
    ByKey::new(measured.history).for_each(|key| {
        let lineage = Lineage::new(key);
        let (history, is_open) = (measured.history, lineage.model == Model::Open);
        if is_open
            && lineage.writes.iter().any(|it| Promise::of(history, &history.operations[it.op]) != Promise::Strict)
        {
            return;
        }
        let mut judge = Judge { history: measured.history, lineage: &lineage, walker: Walker::new(&lineage) };
        let previous = previous_reads(measured.history, &lineage);
        for (write, read) in lineage.nodes().zip(previous) {
            let node = lineage.node(write);
            if !node.acked
                || node.value.is_none()
                || (node.twin && lineage.model == Model::Listed)
                || (is_open && !replaces_all(history, &history.operations[node.op]))
                || !measured.has(node.op)
                || (is_said && !is_update(node.op))
            {
                continue;
            }
            if let Some(base) = judge.base(write, read) {
                judged += 1;
                lost += u64::from(judge.loses(write, &base));
            }
        }
    });
    Rate::of(lost, judged)
}

/// Returns, for each write, its client's previous operation on the key, if that operation was a read.
fn previous_reads<'a>(history: &History, lineage: &'a Lineage) -> Vec<Option<&'a Reading>> {
    enum Step<'a> {
        Read(&'a Reading),
        Write(u32),
    }
    let process = |op: usize| history.operations[op].process;
    let reads = lineage.reads.iter().map(|read| ((process(read.op), read.call, read.op), Step::Read(read)));
    let writes = lineage.nodes().map(|node| (lineage.node(node), node));
    let writes = writes.map(|(write, node)| ((process(write.op), write.call, write.op), Step::Write(node)));
    let mut steps: Vec<((u64, Nanos, usize), Step<'_>)> = reads.chain(writes).collect();
    steps.sort_unstable_by_key(|step| step.0);
    let mut previous = vec![None; lineage.writes.len()];
    for pair in steps.windows(2) {
        if let [((one, ..), Step::Read(read)), ((same, call, _), Step::Write(node))] = pair
            && one == same
            && read.end < *call
        {
            previous[*node as usize] = Some(*read);
        }
    }
    previous
}

/// The state from which a read-modify-write started.
struct Base {
    /// The writes that were shown, ascending. An empty list means that the key was absent.
    shown: Vec<u32>,
    /// The latest time at which the key can have had that state.
    end: Nanos,
}

struct Judge<'a> {
    history: &'a History,
    lineage: &'a Lineage,
    walker: Walker,
}

impl Judge<'_> {
    /// `None` if the write started from nothing that is known.
    fn base(&self, write: u32, read: Option<&Reading>) -> Option<Base> {
        let node = self.lineage.node(write);
        let expected = |values: &[ValueId]| {
            let (shown, opaque) = self.lineage.resolve(values);
            (!opaque).then_some(Base { shown, end: node.end })
        };
        match &self.history.operations[node.op].action {
            Action::Cas { expect, .. } => expected(expect.values()),
            Action::Write { .. } | Action::Delete | Action::Read { .. } => {
                let read = read.filter(|read| !read.opaque)?;
                Some(Base { shown: self.lineage.shown(read).to_vec(), end: read.end })
            }
        }
    }

    fn loses(&mut self, write: u32, base: &Base) -> bool {
        let lineage = self.lineage;
        let process = |node: u32| self.history.operations[lineage.node(node).op].process;
        let update = |node: u32| lineage.node(node).acked && process(node) != process(write);
        if lineage.model == Model::Listed {
            let seen = |walker: &mut Walker, node: u32| {
                base.shown.binary_search(&node).is_ok()
                    || lineage.removed_by(node, base.end)
                    || walker.reaches(lineage, &base.shown, node)
                    || lineage.may_be_overwritten(walker, (&base.shown, base.end), node)
            };
            let mut covered =
                lineage.covers(write).iter().copied().filter(|node| update(*node) && !lineage.node(*node).twin);
            return covered.any(|node| !seen(&mut self.walker, node));
        }
        let newest = base.shown.iter().map(|node| lineage.node(*node).end).max();
        let horizon = if base.shown.is_empty() { lineage.latest_removal(base.end) } else { newest };
        let first = lineage.writes.partition_point(|other| Some(other.call) <= horizon);
        let call = lineage.node(write).call;
        let mut later = lineage.nodes().skip(first).take(NEWER_MAX).take_while(|node| lineage.node(*node).call < call);
        later.any(|node| lineage.node(node).end < call && update(node))
    }
}

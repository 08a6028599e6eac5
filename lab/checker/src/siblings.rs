//! Sibling check: no value is lost, resurrected or invented.
//!
//! A write *covers* the values that it has replaced, which are those in its context.
//!
//! **Promise checked.** A put made with the context of a read overwrites exactly what that read returned. So, after
//! heal and quiescence, every replica holds exactly the maximal elements: each acknowledged write that no other
//! replaced, and no write that was replaced. And at any time a read shows only values that were written, by operations
//! that did not definitely fail.
//!
//! **Views.** The check looks at *views* of a key's end state. Each replica's final state is a view. So is each read
//! called at or after `quiet` (a time when all faults were healed and repairs done), if every acknowledged change of
//! its key had returned by then. Views with the same live values are judged once.
//!
//! **Rules.** For each view:
//! - *Lost*: an acknowledged value is not live, and cannot be reached over covers from the live values, from a delete
//!   that did not fail or from a write that may have vanished. This is a proof, because a replica drops a version only
//!   if the context of a later version covers it. The later version is itself live there, is a delete, or was dropped
//!   in the same way. So the covers lead from a live value, or from a delete, to every version that was rightly
//!   dropped. In particular an unknown write that left no trace replaced nothing.
//! - *Resurrected*: a value is live although a write that certainly took effect covered it, directly or through others.
//!   Certain are acknowledged writes and deletes, and whatever a read or the view itself shows.
//!
//! For each result and view, at any time:
//! - *Invented*: nobody wrote the value; or it was read before its write was called.
//! - *FailedButApplied*: only operations that definitely failed wrote it.
//!
//! **Allowances.** A write that may have vanished is neither required nor relied on, unless the write is live. A write
//! applied by two attempts may come back after it was replaced, and what it covered is not certain.
//!
//! **Without `covers`** a value is lost only if it was called after everything live, and every delete, had returned;
//! nothing but a cas (which replaces what it expects) can prove a resurrection.
//!
//! A *case* is a view's value or missing write, or a value of a result. O(n log n), times the distinct views of a key.

use std::collections::BTreeSet;

use crate::by_key::{ByKey, KeyHistory};
use crate::finding::{Allowances, Judgement, Violation, op};
use crate::history::{History, Nanos, ValueId, WordId};
use crate::lineage::{Lineage, Writer};

/// Where a value was seen.
#[derive(Clone, Copy)]
enum SeenAt {
    /// The value was seen in the final state of this replica.
    Replica(WordId),
    /// The value was seen in the result of this operation.
    Read(usize),
}

impl SeenAt {
    /// Returns `operations`, followed by the read if the value was seen in a read.
    fn after<const N: usize>(self, operations: [usize; N]) -> Vec<usize> {
        operations.into_iter().chain(if let Self::Read(read) = self { Some(read) } else { None }).collect()
    }

    fn words(self, history: &History) -> String {
        match self {
            Self::Replica(replica) => format!("at the end, {} holds", history.names.word_text(replica)),
            Self::Read(read) => format!("{} has", op(history, read)),
        }
    }

    /// A violation that this read shows by not having a write.
    fn missing(self, violation: Violation, write: usize) -> Violation {
        if let Self::Read(read) = self { violation.missing(read, write) } else { violation }
    }
}

/// Judges every result, every final state, and the reads called at or after `quiet` as final states.
pub fn check(history: &History, quiet: Option<Nanos>, allow: &Allowances<'_>) -> Judgement {
    let mut judgement = Judgement::default();
    ByKey::new(history).for_each(|key| {
        let lineage = Lineage::new(key);
        check_origins(key, &lineage, &mut judgement);
        let views = views(key, quiet);
        if !views.is_empty() {
            let shown = shown(&lineage);
            for view in &views {
                check_view(history, &lineage, view, &shown, allow, &mut judgement);
            }
        }
    });
    judgement
}

/// Checks that every value that was seen has a write that can have produced it. Each wrong value, including a value
/// that was written after it was read, is reported once, where it was first seen.
fn check_origins(key: &KeyHistory<'_>, lineage: &Lineage, judgement: &mut Judgement) {
    let mut reported: BTreeSet<ValueId> = BTreeSet::new();
    let mut check = |value: ValueId, place: SeenAt, end: Nanos| {
        judgement.judged += 1;
        let (kind, write) = match lineage.writer(value) {
            Writer::Failed(write) => ("failed-but-applied", Some(write)),
            Writer::Nobody => ("invented", None),
            Writer::Node(node) if end < lineage.node(node).call => ("invented", Some(lineage.node(node).op)),
            Writer::Node(_) | Writer::Many => return,
        };
        if reported.insert(value) {
            let (has, history) = (place.words(key.history), key.history);
            let (words, operations) = match write.map(|write| (write, op(history, write))) {
                None => (format!("{has} {}, which nobody wrote", history.names.value_text(value)), place.after([])),
                Some((write, told)) if kind == "invented" => {
                    (format!("{has} it already; only then {told}"), place.after([write]))
                }
                Some((write, told)) => (format!("{told}; {has} its value"), place.after([write])),
            };
            judgement.violations.push(Violation::new(kind, key.key, operations, words));
        }
    };
    for (index, operation) in key.operations() {
        if let (Some(seen), Some(end)) = (KeyHistory::seen(operation), operation.end) {
            seen.values().iter().for_each(|value| check(*value, SeenAt::Read(index), end));
        }
    }
    for state in key.finals() {
        let live = state.versions.iter().filter_map(|version| version.value);
        live.for_each(|value| check(value, SeenAt::Replica(state.replica), Nanos::MAX));
    }
}

/// A state at the end: the live values, ascending, and the first place where those values were seen.
struct View {
    live: Vec<ValueId>,
    place: SeenAt,
}

fn views(key: &KeyHistory<'_>, quiet: Option<Nanos>) -> Vec<View> {
    let mut views: Vec<View> = Vec::new();
    for state in key.finals() {
        let live = state.versions.iter().filter_map(|version| version.value).collect();
        views.push(View { live, place: SeenAt::Replica(state.replica) });
    }
    for (index, seen) in key.last_reads(quiet) {
        views.push(View { live: seen.values().to_vec(), place: SeenAt::Read(index) });
    }
    for view in &mut views {
        view.live.sort_unstable();
        view.live.dedup();
    }
    views.sort_by(|a, b| a.live.cmp(&b.live));
    views.dedup_by(|b, a| a.live == b.live);
    views
}

/// Whether each write's value was ever shown by a read.
fn shown(lineage: &Lineage) -> Vec<bool> {
    let mut shown = vec![false; lineage.writes.len()];
    for read in &lineage.reads {
        lineage.shown(read).iter().for_each(|node| shown[*node as usize] = true);
    }
    shown
}

fn check_view(
    history: &History,
    lineage: &Lineage,
    view: &View,
    shown: &[bool],
    allow: &Allowances<'_>,
    judgement: &mut Judgement,
) {
    let (live, opaque) = lineage.resolve(&view.live);
    let is_live = |node: u32| live.binary_search(&node).is_ok();
    let replaceable = lineage.replaceable(&live, matches!(view.place, SeenAt::Read(_)), allow.vanished);
    let replaced = replaced(lineage, shown, &live, allow);
    for node in lineage.nodes() {
        let write = lineage.node(node);
        if write.value.is_none() || write.twin {
            continue;
        }
        if is_live(node) {
            judgement.judged += 1;
            if let Some(by) = replaced[node as usize].filter(|_| !(allow.repeated)(write.op)) {
                let by = lineage.node(by).op;
                let (old, newer) = (op(history, write.op), op(history, by));
                let words = format!("{old}; {newer} replaced it; {} it again", view.place.words(history));
                let violation = Violation::new("resurrected", lineage.key, view.place.after([write.op, by]), words);
                judgement.violations.push(view.place.missing(violation, by));
            }
        } else if write.acked && !(allow.vanished)(write.op) {
            judgement.judged += 1;
            if !replaceable[node as usize] && !opaque {
                let place = match view.place {
                    SeenAt::Replica(replica) => {
                        format!("at the end, {} does not hold it, nor", history.names.word_text(replica))
                    }
                    SeenAt::Read(read) => {
                        format!("after all was quiet, {}, which has neither it nor", op(history, read))
                    }
                };
                let words = format!("{}; {place} anything that replaced it", op(history, write.op));
                let violation = Violation::new("lost-write", lineage.key, view.place.after([write.op]), words);
                judgement.violations.push(view.place.missing(violation, write.op));
            }
        }
    }
}

/// Returns, for each write, a write that covered it and certainly took effect.
fn replaced(lineage: &Lineage, shown: &[bool], live: &[u32], allow: &Allowances<'_>) -> Vec<Option<u32>> {
    let mut replaced: Vec<Option<u32>> = vec![None; lineage.writes.len()];
    let trusted = |node: u32| !lineage.node(node).twin && !(allow.repeated)(lineage.node(node).op);
    let certain = |node: u32| {
        let write = lineage.node(node);
        live.binary_search(&node).is_ok() || ((write.acked || shown[node as usize]) && !(allow.vanished)(write.op))
    };
    let mut stack: Vec<u32> = lineage.nodes().filter(|node| certain(*node)).collect();
    while let Some(node) = stack.pop() {
        if !trusted(node) {
            continue;
        }
        for below in lineage.covers(node) {
            if replaced[*below as usize].is_none() {
                replaced[*below as usize] = Some(node);
                stack.push(*below);
            }
        }
    }
    replaced
}

#[cfg(test)]
mod tests;

//! Quorum overlap check: reads see acknowledged writes if X + Y > N, and monotonic reads never go back.
//!
//! **Promise checked.** A read that asks Y replicas, begun after a write was acknowledged by X of the N, shows that
//! write, or a write that replaced it, or both as siblings, whenever X + Y > N. And among levels that promise monotonic
//! reads across clients, a read begun after another returned shows every value that the other showed, or a value that
//! replaced it. Such a read also shows every linearizable write that was acknowledged before the read, and no value
//! that one of those writes has replaced.
//!
//! **Terms.** A read *owes* a write if the read must show that write or a successor. A write *covers* the values in its
//! context. For a read that owes a write, the values that the write covered, directly or through others, are
//! *replaced*: owing the newer write includes the older ones.
//!
//! **Rules.** Once X replicas have acknowledged a write, later reads that overlap with any X replicas owe the write.
//! Once a monotonic read has returned, later monotonic reads owe every value that it showed. A read can have two
//! violations:
//! - *Missed*: the result lacks a value that is owed and not replaced. No value in the result, and no delete called
//!   before the read ended, can have covered that value (`lineage`). The violation is *WentBack* if the value is owed
//!   only because an earlier read showed it.
//! - *ShowsReplaced* (or *WentBack*): the result has a value that was replaced.
//!
//! The promise holds because one of the replicas asked has the write in its context. Merged results show every version
//! of that context that is not covered, and no version that is covered.
//!
//! At most one violation of each kind is reported per read, for the newest write. A *case* is a read that could owe
//! something. Each write has a bit for each number of copies, which says whether reads that overlap with that many
//! copies owe the write. So weak and strong levels can be mixed on one key.
//!
//! **Complexity.** O(n log n), plus for each read the unreplaced writes (few, where siblings get merged) and the writes
//! in flight.
//!
//! **Without `covers`** a read misses a write only if the writes of all values that the read shows, and every delete,
//! returned before the missed write was called.

use std::collections::{BTreeSet, VecDeque};

use crate::by_key::ByKey;
use crate::finding::{Allowances, Judgement, Violation, op};
use crate::history::{History, Nanos, Operation};
use crate::lineage::{Lineage, Model, Reading, Walker};

/// The promise of an operation's level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// Replicas that hold an acknowledged write (X), or that a read asks (Y); 0 promises nothing.
    pub copies: u32,
    /// For a read: whether reads are monotonic across clients, among the reads that promise this.
    pub monotonic: bool,
    /// For a write: whether consensus chose the write. Monotonic reads owe such a write, and it replaces all earlier
    /// chosen writes. For a read: whether the read owes chosen writes without being monotonic.
    pub chosen: bool,
}

/// Checks every read against the writes and reads that its quorum had to overlap. `replicas` is N (at most 62);
/// `promise` says what the operation with a given index promises.
///
/// # Panics
/// If `replicas` is above 62, or a promise has more copies than that.
pub fn check(
    history: &History,
    replicas: u32,
    promise: &dyn Fn(usize, &Operation) -> Promise,
    allow: &Allowances<'_>,
) -> Judgement {
    check_within(history, (replicas, 0), promise, allow)
}

/// Checks the overlap of reads and writes, for reads that owe only the writes that were acknowledged more than `bound`
/// before the read began.
pub(crate) fn check_within(
    history: &History,
    (replicas, bound): (u32, Nanos),
    promise: &dyn Fn(usize, &Operation) -> Promise,
    allow: &Allowances<'_>,
) -> Judgement {
    assert!(replicas <= COPIES_MAX, "a debt has a bit for each number of copies");
    let mut judgement = Judgement::default();
    ByKey::new(history).for_each(|key| {
        let lineage = Lineage::new(key);
        let promise_of = |index: usize| promise(index, &history.operations[index]);
        Sweep::new(history, &lineage, allow).run((replicas, bound), &promise_of, &mut judgement);
    });
    judgement
}

const COPIES_MAX: u32 = 62;

/// The set of reads that must see a write, as bits: bit `i` stands for reads that overlap any `i + 1` copies, the last
/// two bits for monotonic reads.
type Debts = u64;

const CHOSEN: Debts = 1 << 62;
const MONOTONIC: Debts = 1 << 63;

fn owed_by_copies(copies: u32) -> Debts {
    assert!(copies <= COPIES_MAX, "a debt has a bit for each number of copies");
    (1 << copies) - 1
}

/// The debts that a read must pay.
fn debts(promise: Promise, replicas: u32) -> Debts {
    let met = if promise.copies == 0 { 0 } else { 1 << replicas.saturating_sub(promise.copies) };
    met | if promise.monotonic { MONOTONIC | CHOSEN } else { 0 } | if promise.chosen { CHOSEN } else { 0 }
}

/// The reason why later reads must see a value: a write was acknowledged, or a read showed values.
enum Cause {
    Acknowledged { node: u32, debts: Debts },
    Shown { read: usize },
}

/// The debts that reads have regarding one write.
#[derive(Clone, Copy, Default)]
struct Due {
    owed: Debts,
    replaced: Debts,
    /// The first monotonic read that showed the write.
    shown: Option<usize>,
    /// The write that covered this write, once that write (or one that replaced it) was acknowledged or shown.
    covered: Option<u32>,
    /// The write that covered this write, once a monotonic read has shown that write; and that read.
    covered_shown: Option<(u32, usize)>,
}

struct Sweep<'a> {
    history: &'a History,
    lineage: &'a Lineage,
    allow: &'a Allowances<'a>,
    walker: Walker,
    dues: Vec<Due>,
    /// Values with a debt that was not replaced; numbers are in order of call.
    open: BTreeSet<u32>,
    /// Chosen writes that no other is known to have replaced, in order of acknowledgement.
    chosen: VecDeque<u32>,
}

impl<'a> Sweep<'a> {
    fn new(history: &'a History, lineage: &'a Lineage, allow: &'a Allowances<'a>) -> Self {
        let dues = vec![Due::default(); lineage.writes.len()];
        Sweep {
            history,
            lineage,
            allow,
            walker: Walker::new(lineage),
            dues,
            open: BTreeSet::new(),
            chosen: VecDeque::new(),
        }
    }

    fn run(mut self, (replicas, bound): (u32, Nanos), promise: &dyn Fn(usize) -> Promise, judgement: &mut Judgement) {
        let lineage = self.lineage;
        let mut causes: Vec<(Nanos, Cause)> = Vec::new();
        for node in lineage.nodes().filter(|node| lineage.node(*node).acked) {
            let Promise { copies, chosen, .. } = promise(lineage.node(node).op);
            let debts = owed_by_copies(copies) | if chosen { CHOSEN } else { 0 };
            causes.push((lineage.node(node).end, Cause::Acknowledged { node, debts }));
        }
        for (number, read) in lineage.reads.iter().enumerate() {
            if promise(read.op).monotonic {
                causes.push((read.end, Cause::Shown { read: number }));
            }
        }
        causes.sort_by_key(|cause| cause.0);
        let mut causes = causes.into_iter().peekable();
        for read in &lineage.reads {
            while let Some((_, cause)) = causes.next_if(|cause| cause.0 < read.call.saturating_sub(bound)) {
                self.take(&cause);
            }
            let debts = debts(promise(read.op), replicas);
            if debts != 0 && !read.opaque {
                judgement.judged += 1;
                judgement.violations.extend(self.came_back(read, debts));
                judgement.violations.extend(self.missed(read, debts));
            }
        }
    }

    fn take(&mut self, cause: &Cause) {
        match cause {
            Cause::Acknowledged { node, debts } => self.owe(*node, *debts, None),
            Cause::Shown { read } => {
                let read = &self.lineage.reads[*read];
                for node in self.lineage.shown(read) {
                    self.dues[*node as usize].shown.get_or_insert(read.op);
                    self.owe(*node, MONOTONIC, Some(read.op));
                }
            }
        }
    }

    fn owe(&mut self, node: u32, debts: Debts, shown: Option<usize>) {
        let write = self.lineage.node(node);
        let due = &mut self.dues[node as usize];
        if debts & !due.owed == 0 || write.twin || (self.allow.vanished)(write.op) {
            return;
        }
        due.owed |= debts;
        self.keep(node);
        self.replace_below(node, debts, shown);
        if debts & CHOSEN != 0 {
            self.replace_chosen_before(node);
        }
    }

    /// Marks the chosen writes that were acknowledged before the call of `node` as replaced. A chosen write replaces
    /// them even if it does not say so.
    fn replace_chosen_before(&mut self, node: u32) {
        while let Some(&earlier) = self.chosen.front()
            && self.lineage.node(earlier).end < self.lineage.node(node).call
        {
            self.chosen.pop_front();
            let due = &mut self.dues[earlier as usize];
            due.replaced |= CHOSEN;
            due.covered.get_or_insert(node);
            self.keep(earlier);
        }
        self.chosen.push_back(node);
    }

    /// Keeps or drops a write among the open ones.
    fn keep(&mut self, node: u32) {
        let due = &self.dues[node as usize];
        if due.owed & !due.replaced != 0 && self.lineage.node(node).value.is_some() {
            self.open.insert(node);
        } else {
            self.open.remove(&node);
        }
    }

    /// Marks the writes that `node` covered as replaced, for every read that owes `node`.
    fn replace_below(&mut self, node: u32, debts: Debts, shown: Option<usize>) {
        let lineage = self.lineage;
        let mut stack = vec![(node, debts)];
        while let Some((node, debts)) = stack.pop() {
            if lineage.node(node).twin || (self.allow.repeated)(lineage.node(node).op) {
                continue; // what it covered is not certain
            }
            for below in lineage.covers(node) {
                let due = &mut self.dues[*below as usize];
                let new = debts & !due.replaced;
                if new == 0 {
                    continue;
                }
                due.replaced |= new;
                match shown {
                    None => _ = due.covered.get_or_insert(node),
                    Some(read) => _ = due.covered_shown.get_or_insert((node, read)),
                }
                self.keep(*below);
                stack.push((*below, new));
            }
        }
    }

    /// A value in the result that was replaced.
    fn came_back(&self, read: &Reading, debts: Debts) -> Option<Violation> {
        let lineage = self.lineage;
        let back = |node: &&u32| {
            let write = lineage.node(**node);
            self.dues[**node as usize].replaced & debts != 0 && !write.twin && !(self.allow.repeated)(write.op)
        };
        let node = *lineage.shown(read).iter().rev().find(back)?;
        let (due, write) = (&self.dues[node as usize], lineage.node(node).op);
        let op = |index| op(self.history, index);
        if due.replaced & debts & !MONOTONIC != 0 {
            let by = lineage.node(due.covered.expect("an acknowledgement replaced it")).op;
            let words = format!("{}; {} replaced it; then {}", op(write), op(by), op(read.op));
            let violation = Violation::new("replaced-value-shown", lineage.key, [write, by, read.op], words);
            return Some(violation.missing(read.op, by));
        }
        let (by, ahead) = due.covered_shown.expect("a read replaced it");
        let by = lineage.node(by).op;
        let words = format!("{}; {} replaced it; {} after that; then {}", op(write), op(by), op(ahead), op(read.op));
        let violation = Violation::new("read-went-back", lineage.key, [write, by, ahead, read.op], words);
        Some(violation.missing(read.op, by))
    }

    /// A value owed that the result has not.
    fn missed(&mut self, read: &Reading, debts: Debts) -> Option<Violation> {
        let lineage = self.lineage;
        let horizon = if lineage.model == Model::Listed { None } else { lineage.horizon(read) };
        for node in self.open.iter().rev().copied() {
            let (due, write) = (&self.dues[node as usize], lineage.node(node));
            if Some(write.call) <= horizon {
                return None; // and so are all that were called earlier
            }
            let owed = due.owed & !due.replaced & debts;
            if owed == 0 || lineage.excused(&mut self.walker, read, node) {
                continue;
            }
            let (write, op) = (write.op, |index| op(self.history, index));
            let violation = if owed & !MONOTONIC != 0 {
                let words =
                    format!("{}; then {}, which has neither it nor anything that replaced it", op(write), op(read.op));
                Violation::new("acknowledged-write-missed", lineage.key, [write, read.op], words)
            } else {
                let ahead = due.shown.expect("a read owes it");
                let words = format!("{}; {}; then {}, which has it no more", op(write), op(ahead), op(read.op));
                Violation::new("read-went-back", lineage.key, [write, ahead, read.op], words)
            };
            return Some(violation.missing(read.op, write));
        }
        None
    }
}

#[cfg(test)]
mod tests;

//! Causal order across keys: a read has seen every write of its key that happened before the read.
//!
//! A write *happens before* an operation if the operation's process had the write acknowledged or had read it, or
//! through a chain of such steps over any keys and processes. Each process has a vector clock: the last write of every
//! process that this process knows. Of the writes that a read must see, [`Lineage`] is asked about the last.
//!
//! A read that finds nothing does not say which delete it has seen, so no causal chain goes through that read.
//!
//! Source: Lamport, *Time, Clocks, and the Ordering of Events in a Distributed System* (1978).

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::by_key::ByKey;
use crate::finding::{Allowances, Judgement, Violation, op};
use crate::history::{History, KeyId, Nanos, Operation, Outcome};
use crate::lineage::{Lineage, Walker};

/// The largest product of operations and processes that is checked. A larger history is not checked.
const WORK_MAX: usize = 64 << 20;

/// A vector clock: for each process, the number of a write in the order of calls. 0 means no write.
type Clock = Rc<Vec<u32>>;

/// A write that has begun.
struct Write {
    op: usize,
    node: u32,
    process: usize,
    /// The vector clock of the write's process, before the write.
    clock: Clock,
}

struct Key {
    lineage: Lineage,
    walker: Walker,
    /// The number of each write of the lineage.
    numbers: Vec<u32>,
    /// The acknowledged writes of each process, with their end times.
    acknowledged: BTreeMap<usize, Vec<(Nanos, u32)>>,
}

/// A call or an end of an operation. At equal times, calls sort before ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    WriteBegins(u32),
    ReadBegins(usize),
    WriteEnds(u32),
    ReadEnds(usize),
}

/// Checks the causal order of the operations that `takes_part` selects. Causal chains go only through those operations.
pub(crate) fn check(history: &History, takes_part: &dyn Fn(&Operation) -> bool, allow: &Allowances<'_>) -> Judgement {
    let (operations, mut judgement) = (&history.operations, Judgement::default());
    let mut processes = BTreeMap::from_iter(operations.iter().filter(|it| takes_part(it)).map(|it| (it.process, 0)));
    processes.values_mut().enumerate().for_each(|(number, it)| *it = number);
    if !(1..=WORK_MAX).contains(&(processes.len() * operations.len())) {
        return judgement;
    }
    let (mut keys, events) = events(history, takes_part);
    let (mut clocks, mut writes) = (vec![Clock::new(vec![0; processes.len()]); processes.len()], Vec::<Write>::new());
    for (_, event, at) in events {
        let (process, key) =
            (processes[&operations[at].process], keys.get_mut(&operations[at].key).expect("it has one"));
        let clock = &mut clocks[process];
        match event {
            Event::WriteBegins(node) => {
                writes.push(Write { op: at, node, process, clock: Rc::clone(clock) });
                key.numbers[node as usize] = writes.len() as u32;
            }
            Event::WriteEnds(node) => {
                key.acknowledged.entry(process).or_default().push((key.lineage.node(node).end, node));
                learn(clock, &writes, key.numbers[node as usize]);
            }
            Event::ReadEnds(read) => {
                let shown = key.lineage.shown(&key.lineage.reads[read]);
                shown.iter().for_each(|node| learn(clock, &writes, key.numbers[*node as usize]));
            }
            Event::ReadBegins(read) => {
                judgement.judged += 1;
                let known = clock.iter().filter_map(|number| writes.get((*number as usize).checked_sub(1)?));
                judgement.violations.extend(key.missed(history, read, known, allow));
            }
        }
    }
    judgement
}

type Events = Vec<(Nanos, Event, usize)>;

fn events(history: &History, takes_part: &dyn Fn(&Operation) -> bool) -> (BTreeMap<KeyId, Key>, Events) {
    let (mut keys, mut events) = (BTreeMap::new(), Vec::new());
    ByKey::new(history).for_each(|key| {
        let lineage = Lineage::new(key);
        for (node, write) in lineage.nodes().zip(&lineage.writes) {
            events.push((write.call, Event::WriteBegins(node), write.op));
            events.extend(write.acked.then_some((write.end, Event::WriteEnds(node), write.op)));
        }
        for (number, read) in lineage.reads.iter().enumerate() {
            if history.operations[read.op].outcome == Outcome::Ok {
                events.extend([
                    (read.call, Event::ReadBegins(number), read.op),
                    (read.end, Event::ReadEnds(number), read.op),
                ]);
            }
        }
        let (walker, numbers) = (Walker::new(&lineage), vec![0; lineage.writes.len()]);
        keys.insert(key.key, Key { lineage, walker, numbers, acknowledged: BTreeMap::new() });
    });
    events.retain(|(.., at)| takes_part(&history.operations[*at]));
    events.sort_unstable();
    (keys, events)
}

/// Adds a write and its past to a clock.
fn learn(clock: &mut Clock, writes: &[Write], number: u32) {
    if let Some(write) =
        number.checked_sub(1).map(|index| &writes[index as usize]).filter(|it| clock[it.process] < number)
    {
        let clock = Rc::make_mut(clock);
        clock.iter_mut().zip(write.clock.iter()).for_each(|(own, its)| *own = (*own).max(*its));
        clock[write.process] = number;
    }
}

impl Key {
    /// Checks a read whose process knows the writes `known`, and therefore also the earlier acknowledged writes of
    /// their processes.
    fn missed<'a>(
        &mut self,
        history: &History,
        read: usize,
        known: impl Iterator<Item = &'a Write>,
        allow: &Allowances<'_>,
    ) -> Option<Violation> {
        let Self { lineage, walker, acknowledged, .. } = self;
        let owed = known.filter_map(|effect| {
            let operation = &history.operations[effect.op];
            if operation.key == lineage.key {
                return Some((effect.node, effect.op));
            }
            let earlier = acknowledged.get(&effect.process)?;
            Some((earlier[..earlier.partition_point(|(end, _)| *end < operation.call)].last()?.1, effect.op))
        });
        let (node, effect) = owed.filter(|(node, _)| !(allow.vanished)(lineage.node(*node).op)).max()?;
        let (read, cause) = (&lineage.reads[read], lineage.node(node));
        let is_certain = |node: u32| !lineage.node(node).twin && !(allow.repeated)(lineage.node(node).op);
        let has_missed = match cause.value {
            Some(_) => !lineage.excused(walker, read, node),
            None => {
                is_certain(node)
                    && lineage.shown(read).iter().any(|it| is_certain(*it) && lineage.covers(node).contains(it))
            }
        };
        has_missed.then(|| {
            let (cause, other) = (cause.op, history.names.key_text(history.operations[effect].key));
            let link =
                if effect == cause { String::new() } else { format!("; then on key {other}, {}", op(history, effect)) };
            let words = format!(
                "{}{link}; that happened before {}, which has missed it",
                op(history, cause),
                op(history, read.op)
            );
            Violation::new("cause-missed", lineage.key, [cause, read.op], words).missing(read.op, cause)
        })
    }
}

#[cfg(test)]
mod tests;

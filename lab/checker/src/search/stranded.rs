//! Pruning by stranded tasks: finds the operations that the linearizability search could never place if it left the
//! current state.
//!
//! A *trait* is a property of a state, such as holding a certain value. An unplaced task that needs a trait is stranded
//! when the state loses the trait and no remaining task provides it. With unique values this rule says at once that a
//! value must not be overwritten while it has readers left; without the rule the search would find out only after
//! trying everything that could come in between.

use super::{Specification, Task};
use crate::history::Nanos;

const NONE: u32 = u32::MAX;

/// Counts, for each trait, the unplaced tasks that need the trait and those that provide it.
#[derive(Debug)]
pub(super) struct Stranded<T> {
    /// All traits that some task needs, ascending.
    traits: Vec<T>,
    /// For every trait: the tasks that need the trait and have an end, ordered by end; and how many of them are not
    /// placed.
    needed_by: Vec<Vec<(Nanos, u32)>>,
    needed: Vec<u32>,
    /// For every trait: the number of unplaced tasks that provide the trait.
    provided: Vec<u32>,
    /// For every task, the index of its trait in `traits`. [`NONE`] if no task needs the trait or, for the task's own
    /// need, if the task has no end.
    need: Vec<u32>,
    provides: Vec<u32>,
    is_placed: Vec<bool>,
}

impl<T: Ord> Stranded<T> {
    pub(super) fn new<S: Specification<Trait = T>>(specification: &S, tasks: &[Task<S::Operation>]) -> Self {
        let mut traits: Vec<T> = tasks.iter().filter_map(|task| specification.need(&task.operation)).collect();
        traits.sort_unstable();
        traits.dedup();
        let number = |of: Option<T>| {
            let found = of.and_then(|of| traits.binary_search(&of).ok());
            found.map_or(NONE, |found| u32::try_from(found).expect("not more traits than tasks"))
        };
        let required = tasks.iter().map(|task| task.end.and_then(|_| specification.need(&task.operation)));
        let need: Vec<u32> = required.map(number).collect();
        let provides: Vec<u32> = tasks.iter().map(|task| number(specification.provides(&task.operation))).collect();
        let mut needed_by = vec![Vec::new(); traits.len()];
        for (at, (task, &need)) in (0..).zip(tasks.iter().zip(&need)) {
            if let (Some(end), Some(needed_by)) = (task.end, needed_by.get_mut(need as usize)) {
                needed_by.push((end, at));
            }
        }
        needed_by.iter_mut().for_each(|tasks| tasks.sort_unstable());
        let count =
            |tasks: &Vec<(Nanos, u32)>| u32::try_from(tasks.len()).expect("fewer than 2^32 operations on a key");
        let needed = needed_by.iter().map(count).collect();
        let mut provided = vec![0; traits.len()];
        provides.iter().filter(|number| **number != NONE).for_each(|number| provided[*number as usize] += 1);
        Self { traits, needed_by, needed, provided, need, provides, is_placed: vec![false; tasks.len()] }
    }

    pub(super) fn place(&mut self, at: u32) {
        self.is_placed[at as usize] = true;
        if let Some(provided) = self.provided.get_mut(self.provides[at as usize] as usize) {
            *provided -= 1;
        }
        if let Some(needed) = self.needed.get_mut(self.need[at as usize] as usize) {
            *needed -= 1;
        }
    }

    pub(super) fn take_back(&mut self, at: u32) {
        self.is_placed[at as usize] = false;
        if let Some(provided) = self.provided.get_mut(self.provides[at as usize] as usize) {
            *provided += 1;
        }
        if let Some(needed) = self.needed.get_mut(self.need[at as usize] as usize) {
            *needed += 1;
        }
    }

    /// Returns the earliest end of the tasks that are stranded if no state has the trait `left` any more; `None` if no
    /// task is stranded.
    pub(super) fn by_leaving(&self, left: &T) -> Option<Nanos> {
        let number = self.traits.binary_search(left).ok()?;
        if self.needed[number] == 0 || self.provided[number] > 0 {
            return None;
        }
        self.needed_by[number].iter().find(|(_, at)| !self.is_placed[*at as usize]).map(|(end, _)| *end)
    }
}

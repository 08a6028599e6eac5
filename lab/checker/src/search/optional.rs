//! Pruning of optional tasks: finds the operations of unknown outcome that the linearizability search need not try.
//!
//! A search tries optional tasks in every combination, so a few dozen that nobody saw, or that are all alike, would
//! cost more than all the rest.
//!
//! - *Unnoticed tasks* are left out. A task is unnoticed if no answer depends on it, directly or through other tasks.
//!   If an order with that task explains the history, so does an order without it.
//! - *Equal tasks* are tried in the order of their calls. The task that was called first fits wherever a later one
//!   fits, and fewer tasks have to precede it.

use super::{Specification, Task};

/// The number of earlier optional tasks that are searched for an equal task.
const ELDERS_MAX: usize = 64;

/// Returns, for every optional task, an equal task that was called earlier. `optional` is ordered by call time.
pub(super) fn elders<O: PartialEq>(tasks: &[Task<O>], optional: &[u32]) -> Vec<Option<u32>> {
    let mut elders = vec![None; tasks.len()];
    for (position, &at) in optional.iter().enumerate() {
        let task = &tasks[at as usize];
        let equals = |other: &&u32| {
            let other = &tasks[**other as usize];
            other.operation == task.operation && other.unordered == task.unordered
        };
        elders[at as usize] =
            optional[position.saturating_sub(ELDERS_MAX)..position].iter().rev().find(equals).copied();
    }
    elders
}

/// Returns the positions of the tasks that matter: the tasks with an end, and the tasks that those notice, directly or
/// through others ([`Specification::notices`]).
pub(crate) fn noticed<S: Specification>(specification: &S, tasks: &[Task<S::Operation>]) -> Vec<usize> {
    let (mut stays, mut others): (Vec<usize>, Vec<usize>) = (0..tasks.len()).partition(|&at| tasks[at].end.is_some());
    let mut asked = 0;
    while let Some(&other) = stays.get(asked) {
        asked += 1;
        stays.extend(others.extract_if(.., |at| specification.notices(&tasks[other].operation, &tasks[*at].operation)));
    }
    stays.sort_unstable();
    stays
}

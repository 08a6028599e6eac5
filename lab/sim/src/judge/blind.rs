//! Checks reads that find several live values. A read shows at most one value of blind puts, and every value that was
//! written with a context.

use quorate_checker::history::{Action, Operation, ValueId};
use quorate_checker::level::Promise;
use quorate_checker::promises::Facts;

use super::Violation;
use crate::recorder::{Index, Recorder};

/// Checks each read that has found several live values.
pub(super) fn judge(recorder: &Recorder, facts: &Facts) -> Option<Violation> {
    let history = &recorder.history;
    recorder.chosen.iter().find_map(|(index, shown)| {
        let read @ Operation { action: Action::Read { seen: Some(kept) }, .. } = &history.operations[*index] else {
            return None;
        };
        let writer = |value: &ValueId| -> Option<Index> {
            history.operations.iter().position(|it| it.key == read.key && it.action.written() == Some(*value))
        };
        let has_context = |value: &&ValueId| writer(value).is_some_and(|it| recorder.not_blind.contains(&it));
        let is_blind = |write: &Index| {
            let is_eventual = Promise::of(history, &history.operations[*write]) != Promise::Linearizable;
            is_eventual && !recorder.not_blind.contains(write) && !recorder.unsure.contains(write)
        };
        if let Some(value) = kept.values().iter().filter(|it| !shown.contains(it)).find(has_context) {
            let words = format!("read #{index} hides {}, which has a context", history.names.value_text(*value));
            return Some(Violation::new("context-write-hidden", words));
        }
        let blind = Vec::from_iter(shown.iter().filter_map(writer).filter(is_blind));
        let words = || format!("read #{index} shows the values of the blind puts {blind:?}");
        (blind.len() > 1 && facts.cluster_version.is_none()).then(|| Violation::new("blind-puts-conflict", words()))
    })
}

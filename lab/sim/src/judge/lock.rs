//! Checks writes with a fencing token. A client that has lost a lock changes no key that a later holder has written,
//! and a write is refused only after a write with a greater token.

use quorate_checker::history::KeyId;
use quorate_protocol::paxos::Token;

use super::Violation;
use crate::recorder::{Guarded, Index, Recorder};

/// Looks at every key whose writes came with fencing tokens.
pub(super) fn judge(recorder: &Recorder) -> Vec<Violation> {
    let history = &recorder.history;
    let key = |index: Index| history.operations[index].key;
    let mut written: Vec<(KeyId, Token, Token, Index)> = recorder
        .guarded
        .iter()
        .filter_map(|(index, guarded)| Some((key(*index), guarded.version?, guarded.fence, *index)))
        .collect();
    written.sort_unstable();
    let late = written.windows(2).filter_map(|pair| {
        let [(key, _, greater, before), (of, _, fence, after)] = pair else { return None };
        (key == of && fence < greater).then(|| {
            let words = format!(
                "#{after} changed {} with the fencing token {fence}, after #{before} had with {greater}",
                history.names.key_text(*key)
            );
            let operations = vec![*before, *after];
            Violation { operations, ..Violation::new("late-holder-wrote", words) }
        })
    });
    let turned_away =
        recorder.guarded.iter().filter(|(_, guarded)| guarded.is_refused).filter_map(|(index, refused)| {
            let has_reason = |(other, guarded): (&Index, &Guarded)| {
                let begun = history.operations[*other].call;
                key(*other) == key(*index)
                    && guarded.fence > refused.fence
                    && history.operations[*index].end.is_none_or(|end| begun < end)
            };
            (!recorder.guarded.iter().any(has_reason)).then(|| {
                let words =
                    format!("#{index} was refused, and nobody has written with a greater token than {}", refused.fence);
                Violation { operations: vec![*index], ..Violation::new("holder-refused", words) }
            })
        });
    late.chain(turned_away).collect()
}

//! Disk reserve: which changes a replica refuses on a nearly full disk, so that deletes still fit.

use quorate_protocol::api::collection::Outline;
use quorate_protocol::membership::register;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::transaction::votes::Stage;
use quorate_protocol::{KeyRecord, Siblings};

/// Whether this change of a key's record is refused. Layouts are not: a full cluster must be able to grow.
#[must_use]
pub fn refuses_change(key: &StorageKey, before: &KeyRecord, after: &KeyRecord) -> bool {
    key.bucket() != register::BUCKET && adds_values(before, after)
}

/// Whether a hint with this write is refused.
#[must_use]
pub fn refuses_hint(delta: &Siblings) -> bool {
    delta.has_value()
}

/// Returns whether a record's values grow beyond the size to which the accepted Paxos state has already committed the
/// record.
fn adds_values(before: &KeyRecord, after: &KeyRecord) -> bool {
    let accepted = before.paxos.accepted.as_ref().map(|accepted| &accepted.state);
    // A transaction that holds the key must be able to end, but not to stage more.
    if accepted.is_some_and(|state| state.votes.has_writer()) {
        return staged_bytes(after) > staged_bytes(before).max(value_bytes(&before.eventual));
    }
    let learnt = accepted.map_or(0, |state| value_bytes(&before.eventual.clone().merged(&state.siblings)));
    record_bytes(after) > record_bytes(before).max(learnt)
}

fn record_bytes(record: &KeyRecord) -> usize {
    let accepted = record.paxos.accepted.as_ref().map_or(0, |accepted| {
        let voted = accepted.state.votes.iter().map(|vote| match &vote.stage {
            Stage::Writes(update) => update.values().map(|value| value.len() + 1).sum(),
            Stage::Staged { .. } => staged_bytes(record),
            Stage::Reads | Stage::Committed => 0,
        });
        value_bytes(&accepted.state.siblings) + voted.sum::<usize>()
    });
    value_bytes(&record.eventual).max(accepted)
}

fn staged_bytes(record: &KeyRecord) -> usize {
    record.paxos.accepted.as_ref().and_then(|accepted| accepted.state.votes.staged()).map_or(0, value_bytes)
}

/// The bytes that a reader gets. Removal markers do not count; an empty value does.
fn value_bytes(siblings: &Siblings) -> usize {
    let siblings = &siblings.with_overwritten();
    let plain = siblings.shown(true).into_iter().filter(|(_, version)| !Outline::is(version.body.media_type()));
    plain.filter_map(|(_, version)| Some(version.value()?.len() + 1)).sum::<usize>() + siblings.entry_bytes()
}

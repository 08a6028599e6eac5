//! The updates of a transaction. Each key gets one update, so the client combines a program's changes of the same key.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::paxos::Function;
use quorate_protocol::paxos::state::number;
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::votes::Update;

/// When a key expires after the transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// The key's update decides: a put replaces the expiry, and a function keeps the expiry.
    #[default]
    OfUpdate,
    After(Duration),
    /// Like `After`, but an increment keeps the expiry that its key has.
    AfterFirstCount(Duration),
    Never,
}

/// The update of a key of which only the [`Expiry`] changes.
pub(super) const ONLY_EXPIRY: Update = Update::Modify(Function::Expire(None));

/// Returns one update with the same effect as `earlier` followed by `later`, if such an update exists.
pub(super) fn combined(earlier: Update, later: Update) -> Option<Update> {
    use Function as F;
    use Update::{Modify, Write};
    Some(match (earlier, later) {
        (_, Write(body)) => Write(body),
        (Modify(F::Expire(_)), later) => later,
        (Modify(F::Increment(first)), Modify(F::Increment(second))) => Modify(F::Increment(first.checked_add(second)?)),
        (Write(body), Modify(F::Increment(by))) => Write(body.holding(incremented(body.value(), by)?)),
        (Modify(F::Append(head)), Modify(F::Append(tail))) => {
            Modify(F::Append(joined(head.into(), tail.into()).into()))
        }
        (Write(mut body), Modify(F::Append(tail))) => {
            let head = body.value().cloned().unwrap_or_default();
            // Bytes that have one owner grow in place.
            body = body.holding(Bytes::new());
            Write(body.holding(joined(head.into(), tail.into()).into()))
        }
        (Modify(F::Log(LogChange::Push(first))), Modify(F::Log(LogChange::Push(second)))) => {
            Modify(F::Log(LogChange::Push(joined(first, second))))
        }
        (Modify(F::Edit(first)), Modify(F::Edit(second))) => Modify(F::Edit(joined(first, second))),
        _ => return None,
    })
}

/// Appends `tail` to `head` without copying `head`: with a copy, many steps on one key would take quadratic time.
fn joined<T>(mut head: Vec<T>, tail: Vec<T>) -> Vec<T> {
    head.extend(tail);
    head
}

pub(super) fn incremented(value: Option<&Bytes>, by: i64) -> Option<Bytes> {
    Some(value.map_or(Ok(0), |value| number(value)).ok()?.checked_add(by)?.to_string().into())
}

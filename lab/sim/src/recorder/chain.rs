//! Records linearizable operations and their results in the history.
//!
//! A compare-and-set by version is recorded with the values that were read with the version. An increment is recorded
//! as the compare-and-set that it amounts to: from the answer, or, if there was no answer, from the Paxos state at the
//! end. An increment that no chosen state ever contained is recorded as a read without a result.

use bytes::Bytes;
use quorate_checker::history::{Action, Outcome, Seen};
use quorate_protocol::api::message::Changed;
use quorate_protocol::paxos::state::Expect;
use quorate_protocol::paxos::{Change, Function, PaxosState, Token};
use quorate_protocol::{Actor, Body, Context, OpId, Tick};

use super::{Given, Index, Recorder};
use crate::call::ShortId;
use crate::census::Census;
use crate::judge::Violation;
use crate::message::Key;

impl Recorder {
    /// Returns the history's action for a change that begins.
    pub(super) fn action(&mut self, index: Index, key: Key, op: OpId, change: &Change, expected: &[Bytes]) -> Action {
        match change.without_fence() {
            Change::Write(body) => self.written(body),
            Change::Cas { expect, body: body @ (Body::Value(_) | Body::Expiring { .. } | Body::Typed(_)) } => {
                let value = self.value(body.value().expect("it is no tombstone"));
                if matches!(expect, Expect::Token(_)) {
                    self.by_version.insert(index);
                }
                let expect = match expect {
                    Expect::Unapplied { .. } => unreachable!("only a transaction expects that"),
                    Expect::Absent => Seen::Absent,
                    Expect::Value(value) => Seen::One(self.value(value)),
                    Expect::Token(_) => Seen::of(expected.iter().map(|value| self.value(value)).collect()),
                };
                Action::Cas { expect, value, observed: None }
            }
            Change::Modify(Function::Expire(_)) => Action::Read { seen: None },
            Change::Modify(_) => {
                self.increments.insert(index, (key, op));
                Action::Read { seen: None }
            }
            _ => Action::Read { seen: None },
        }
    }

    /// Records the result of a successful read.
    pub(crate) fn read(&mut self, now: Tick, index: Index, values: &[Bytes], token: Option<Token>, context: Context) {
        self.end(now, index, Outcome::Ok);
        let seen = self.seen(values);
        if let Action::Read { seen: read } = &mut self.history.operations[index].action {
            *read = Some(seen);
        }
        if let Some(token) = token {
            self.tell_token(index, token);
        }
        self.answered.push((index, context));
    }

    /// Records the outcome of a change that Paxos has decided.
    pub(crate) fn changed(&mut self, now: Tick, index: Index, changed: &Changed, token: Token) {
        match changed {
            Changed::Applied { result } => {
                if let Some(guarded) = self.guarded.get_mut(&index) {
                    guarded.version = Some(token);
                }
                // A client that changes a value's expiry is not told which value that was.
                let says_nothing = self.expiries.iter().any(|(expiry, _)| *expiry == index)
                    && matches!(self.history.operations[index].action, Action::Read { .. });
                self.end(now, index, if says_nothing { Outcome::Fail } else { Outcome::Ok });
                self.tell_token(index, token);
                self.amounts_to(index, result.as_ref());
            }
            Changed::Conflict { current, .. } => {
                self.end(now, index, Outcome::Fail);
                self.tell_token(index, token);
                self.observed(index, current.as_deref());
                // The version may differ while the values are the same: the key was deleted twice, or gained a
                // tombstone.
                let says_nothing = self.by_version.contains(&index) && !self.tells_apart(index);
                if let Some(detail) = &mut self.history.operations[index].detail {
                    detail.refused = says_nothing;
                }
            }
        }
    }

    /// A key without a chain has no version to tell.
    fn tell_token(&mut self, index: Index, token: Token) {
        if token.inc.is_zero() {
            return;
        }
        let token = self.history.names.word(&token.to_string());
        self.history.operations[index].detail.get_or_insert_default().token = Some(token);
    }

    /// Records the values that a failed compare-and-set found.
    fn observed(&mut self, index: Index, current: Option<&[Bytes]>) {
        let Some(current) = current else { return };
        let found = Seen::of(current.iter().map(|value| self.value(value)).collect());
        if let Action::Cas { observed, .. } = &mut self.history.operations[index].action {
            *observed = Some(found);
        }
    }

    /// Returns whether a failed compare-and-set met other values than it expected. If not, removes the observed values
    /// from the history.
    fn tells_apart(&mut self, index: Index) -> bool {
        let Action::Cas { expect, observed, .. } = &mut self.history.operations[index].action else { return true };
        *observed = observed.take().filter(|observed| observed != expect);
        observed.is_some()
    }

    /// Rewrites an increment as the compare-and-set that gives `result`.
    fn amounts_to(&mut self, index: Index, result: Option<&Bytes>) {
        let Some(result) = result.filter(|_| self.increments.remove(&index).is_some()) else { return };
        let text = std::str::from_utf8(result).expect("numbers are text");
        let before = text.parse::<i64>().expect("an increment gives a number") - 1;
        let expect = if before == 0 { Seen::Absent } else { Seen::One(self.history.names.value(&before.to_string())) };
        let value = self.history.names.value(text);
        self.history.operations[index].action = Action::Cas { expect, value, observed: None };
    }

    /// Fills in the results of the increments of unknown outcome that were applied.
    pub(crate) fn resolve_increments(&mut self, census: &Census) {
        for (index, (key, op)) in self.increments.clone() {
            if let Some(applied) = census.contained(key, &op) {
                self.amounts_to(index, applied.result.as_ref());
            }
        }
    }

    /// Records that a state was chosen: from now on the state's version has a name. A version that only renews an
    /// expiry must not be newer.
    pub(crate) fn chosen(&mut self, key: Key, state: &PaxosState) -> Option<Violation> {
        let mut violation = None;
        for (dot, version) in state.siblings.live().filter(|(dot, _)| matches!(dot.actor, Actor::Chain(_))) {
            let dots = self.dots.entry(key).or_default();
            if dots.iter().any(|given| given.dot == dot) {
                continue;
            }
            let index = version.op.and_then(|op| self.by_op.get(&op).copied());
            let value = version.value().cloned().map(|value| self.value(&value));
            let dots = self.dots.entry(key).or_default();
            // Only numbers are written twice.
            let is_unique = version.value().is_some_and(|value| !value.iter().all(u8::is_ascii_digit));
            let renews = is_unique && index.is_some_and(|it| self.history.operations[it].action.written().is_none());
            let first = dots.iter().filter(|given| renews && given.value == value).map(|given| given.hlc).max();
            if first.is_some_and(|first| first < version.hlc) {
                violation = Some(Violation::new("stamp-wrong", format!("a new expiry has made {dot} of {key} newer")));
            }
            dots.push(Given { dot, value, index, covers: None, context: Context::empty(), hlc: version.hlc });
            let word = self.history.names.word(&dot.to_string());
            if let Some(detail) = index.and_then(|index| self.history.operations[index].detail.as_mut()) {
                detail.dots = detail.dots.iter().copied().chain([word]).collect();
            }
        }
        violation
    }

    /// Finds a change of unknown outcome that was applied after a later change of the same client.
    pub(crate) fn out_of_order(&self, census: &Census) -> Option<Violation> {
        let (key, unknown, later) = self.in_order.iter().find(|(key, unknown, later)| {
            census.contained(*key, unknown).zip(census.contained(*key, later)).is_some_and(|(a, b)| a.token > b.token)
        })?;
        let words =
            format!("key {key}: {} has ended as unknown, and was applied after {}", ShortId(*unknown), ShortId(*later));
        Some(Violation::new("applied-out-of-order", words))
    }
}

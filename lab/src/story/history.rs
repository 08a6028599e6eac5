//! Converts the record of a story's run into a history for the checker.
//!
//! - Each operation becomes a line, except asking for an outcome, taking a lock, and others that the format lacks.
//! - An increment becomes a compare-and-set from the old number to the new one. If the increment was not answered, a
//!   later answer under the same operation id gives the number. Without such an answer the increment is left out.
//! - It is unknown which values a blind write replaced (*covered*). Only the first write of a key is known to cover
//!   nothing. The history says so if other writes of the key list what they replace. Otherwise the key is judged as a
//!   plain register.

use quorate_checker::format::{OperationLine, Values};

use super::record::{Act, Operation, Run};
use crate::answer::text;
use crate::history::{Action, append, header_line};

impl Run {
    /// The history as text. Its processes are the clients, counted from 1.
    pub fn history(&self, replicas: u8) -> Vec<u8> {
        let mut history = header_line(&serde_json::json!({ "replicas": replicas }));
        for (at, operation) in self.operations.iter().enumerate() {
            let Some(action) = self.action(operation) else { continue };
            let Operation { client, key, level, call, end, answer, .. } = operation;
            let line = OperationLine {
                level: Some(level.to_string().into()),
                covers: self.covers(at).map(Values::list),
                ..action.line(*client as u64 + 1, key, *call..*end, answer, text)
            };
            append(&mut history, &line);
        }
        history
    }

    fn action(&self, operation: &Operation) -> Option<Action> {
        Some(match operation.act.clone() {
            Act::Ask | Act::Lock | Act::Other(_) => return None,
            Act::Read => Action::Read,
            Act::Write { value, shown } => Action::Write { value, shown },
            Act::Cas { expect, value } => Action::Cas { value, expect: Vec::from_iter(expect), by_token: false },
            Act::Increment { by } => {
                let mut same = self.operations.iter().filter(|other| other.answer.op == operation.answer.op);
                let sum: i64 = text(same.find_map(|other| other.answer.values.first())?).parse().ok()?;
                Action::Cas { value: sum.to_string(), expect: vec![(sum - by).to_string()], by_token: false }
            }
        })
    }

    /// The values that the write at this position replaced, if known.
    fn covers(&self, at: usize) -> Option<Vec<String>> {
        let Operation { key, act: Act::Write { shown, .. }, .. } = &self.operations[at] else { return None };
        let writes = |other: &Operation| {
            other.key == *key && !matches!(other.act, Act::Read | Act::Ask | Act::Lock | Act::Other(_))
        };
        let replaces = |other: &Operation| other.key == *key && matches!(other.act, Act::Write { shown: Some(_), .. });
        let covers_nothing = !self.operations[..at].iter().any(writes) && self.operations.iter().any(replaces);
        shown.clone().or_else(|| covers_nothing.then(Vec::new))
    }
}

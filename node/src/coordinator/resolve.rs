//! Resolving undecided Paxos state: runs a linearizable read on behalf of a quorum read or write.
//!
//! A replica answers `Undecided` if it cannot tell whether a linearizable write has taken effect. The linearizable read
//! finds that out, and the quorum operation goes on with the result. [`quorate_protocol::quorum::undecided`] has the
//! rule.

use std::collections::VecDeque;

use quorate_protocol::api::failure::Failure;
use quorate_protocol::paxos::operation::Done;
use quorate_protocol::paxos::proposer::Proposer;
use quorate_protocol::{Level, Siblings, Tick};

use super::effects::{Caller, Effects};
use super::plan::{Plan, plan};
use super::{Coordinator, Machine, Origin, PendingRead, Waiter};
use crate::Env;
use crate::coordinator::operation::Task;
use crate::coordinator::request::{Request, Response};

/// The caller or operation that waits for a linearizable read.
#[derive(Debug)]
pub(super) enum Reader {
    Caller(Caller),
    /// The operation of this number, which has undecided replies.
    Operation(u64),
}

/// A queue of results of linearizable reads that their operations have not received yet. The queue is empty between two
/// steps.
pub(super) type Resolved = VecDeque<(u64, Result<Siblings, Failure>)>;

impl Reader {
    pub(super) fn answer<E: Env>(
        self,
        effects: &mut Effects<'_, E>,
        resolved: &mut Resolved,
        answer: Result<Response, Failure>,
    ) {
        match self {
            Self::Caller(caller) => effects.answer(caller, answer),
            Self::Operation(number) => {
                resolved.push_back((number, answer.map(|response| response.into_state().siblings)))
            }
        }
    }
}

impl Waiter {
    /// Returns the result that this waiter is shown. A read that shares its round may be shown a state between two
    /// changes. A quorum operation gets the state at the end of the round instead: the operation may send that state to
    /// replicas, which hold versions of chosen states only.
    pub(super) fn shown(&self, done: Box<Done>, proposer: &Proposer) -> Box<Done> {
        let is_operation = matches!(self, Self::Read(read) if matches!(read.reader, Reader::Operation(_)));
        match proposer.chosen() {
            Some(chosen) if is_operation && !done.state.siblings.is_empty() => {
                Box::new(Done { state: chosen.clone(), ..*done })
            }
            _ => done,
        }
    }
}

impl<E: Env> Coordinator<E> {
    /// Begins the linearizable read for an operation.
    pub(super) fn resolve(&mut self, effects: &mut Effects<'_, E>, task: &Task<E::Trace>) {
        // The linearizable read times out first, so that the operation can say what it was waiting for.
        let deadline = Tick(task.deadline.0.saturating_sub(1));
        let request = Request::linearizable_read(task.key.clone(), deadline);
        let Ok(Plan::Linearizable(machine)) = plan(effects.node, &request, &task.location, Origin::Direct, effects.now)
        else {
            unreachable!("any key can be read at linearizable")
        };
        let began = effects.now;
        let read = PendingRead { reader: Reader::Operation(task.id.number), seen: None, began, rounds: 0 };
        let machine = Machine::Linearizable(machine, Some(read));
        self.start(effects, request.key, (task.location.clone(), Level::Linearizable, deadline), machine);
    }

    /// Lets the operations go on whose linearizable reads have ended.
    pub(super) fn resume(&mut self, effects: &mut Effects<'_, E>) {
        while let Some((number, chosen)) = self.resolved.pop_front() {
            let Some(mut operation) = self.operations.remove(&number) else { continue };
            for reply in operation.undecided.resolve(chosen) {
                operation.feed(effects, reply, &mut self.out);
            }
            self.run(effects, operation);
        }
    }
}

//! Runs one mode of another store in a comparison: supplies the clients and faults that `trial.rs` needs.
//!
//! The history tells the checker what was promised: an operation has the level `linearizable` only if the mode promises
//! linearizability for that operation, and the header has `quiet` only if writes must be durable. So `quorate check`
//! comes to the same verdict.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_checker::measure::Subject;
use quorate_protocol::Access;
use tokio_util::sync::CancellationToken;

use super::session::{Failure, Op, Reply, Route, Session};
use super::{CallError, Deployment, Mode, PATIENCE, Promise, Store, StoreError};
use crate::answer::{Answer, Ending};
use crate::compare::meters::Meters;
use crate::compare::note::Note;
use crate::compare::stage::{Made, Stage};
use crate::compare::trial::{self, About, Actor, Testbed};
use crate::compare::{CompareError, Phase, Plan, Planned, Progress};
use crate::history::Action;

/// The member that a history's header has in place of `quiet`, if the store may lose writes.
pub const SETTLED: &str = "settled";

/// Runs one mode, and writes its history to `file`. Returns what the checker needs beside that history.
///
/// # Errors
/// Fails in the same cases as [`crate::compare::run()`].
pub async fn run(
    plan: &Plan,
    (store, mode): (&Store, &Mode),
    file: &Path,
    progress: &Arc<Progress>,
    stop: &CancellationToken,
) -> Result<Subject, CompareError> {
    progress.enter(Phase::Starting);
    let deployment =
        stop.run_until_cancelled(Deployment::open(store, mode, plan)).await.ok_or(CompareError::Stopped)??;
    let keys = plan.key_names(&deployment.prefix);
    trial::run(Setup { store, mode, deployment, keys }, plan, file, progress, stop).await
}

struct Setup<'a> {
    store: &'a Store,
    mode: &'a Mode,
    deployment: Deployment,
    keys: Arc<[String]>,
}

impl Setup<'_> {
    fn client(&self, plan: &Plan, process: u16, route: Route, deadline: Duration) -> Worker {
        let level = |needed| match self.mode.promise >= needed {
            true => "linearizable".into(),
            false => self.store.level(self.mode).to_string().into(),
        };
        let is_blind = plan.blind_updates && self.mode.promise < Promise::LinearizableWrites;
        Worker {
            process: process.into(),
            session: Session::new(&self.deployment.access, usize::from(process) % self.store.nodes, deadline),
            route,
            levels: [Promise::Linearizable, Promise::LinearizableWrites].map(level),
            uses_cas: self.deployment.has_cas() && !is_blind,
            keys: Arc::clone(&self.keys),
            written: 0,
            notes: Vec::new(),
        }
    }
}

impl Testbed for Setup<'_> {
    type Actor = Worker;

    fn about(&self, _: &Plan) -> About {
        About {
            level: self.store.level(self.mode),
            cluster: self.store.name.clone(),
            replicas: u8::try_from(self.store.nodes).expect("nodes are few"),
            regions: Vec::new(),
            keys: Arc::clone(&self.keys),
            is_durable: self.mode.promise >= Promise::Durable,
            has_unplanned_changes: false,
            cluster_version: None,
        }
    }

    fn worker(&self, plan: &Plan, process: u16) -> Worker {
        self.client(plan, process, Route::Mode, plan.deadline)
    }

    fn loader(&self, plan: &Plan) -> Worker {
        self.client(plan, plan.clients, Route::Latest, PATIENCE)
    }

    fn meters(&self) -> Option<Meters> {
        None
    }

    async fn play(&mut self, schedule: &[Planned], begin: Instant) -> Vec<Made> {
        let sides = self.deployment.access.sides.clone();
        Stage::other(&mut self.deployment).play(schedule, begin, &sides).await
    }

    async fn stopped(&mut self) -> CompareError {
        let mended = if self.deployment.is_running() { self.deployment.undo_all().await } else { Ok(()) };
        mended.map_or_else(CompareError::from, |()| CompareError::Stopped)
    }

    async fn mend(&mut self) -> Option<String> {
        self.deployment.mend().await.err().map(|error| format!("not all could be mended: {error}"))
    }
}

/// A client that notes what it did and saw.
struct Worker {
    process: u64,
    session: Session,
    route: Route,
    /// The levels of reads and of writes.
    levels: [Arc<str>; 2],
    uses_cas: bool,
    keys: Arc<[String]>,
    written: u64,
    notes: Vec<Note>,
}

impl Worker {
    fn next_value(&mut self) -> String {
        self.written += 1;
        format!("c{}.{}", self.process, self.written)
    }

    async fn call(&mut self, op: Op<'_>, key: usize, due: Option<Instant>, update: bool) -> Result<Reply, CallError> {
        let called = Instant::now();
        let result = self.session.call(op, &self.keys[key], self.route).await;
        let (ending, found) = match &result {
            Ok(Reply::Ok(found)) => (Ending::Ok, found.clone()),
            Ok(Reply::Conflict(found)) => (Ending::Conflict, found.clone()),
            Err(Failure { ending, .. }) => (*ending, None),
        };
        let answer = Answer::new(ending, Vec::from_iter(found.map(Into::into)));
        self.notes.push(Note { update, ..self.note(op, key, due, called, answer) });
        result.map_err(|failure| failure.error)
    }

    /// The note of an operation that has just returned.
    fn note(&self, op: Op<'_>, key: usize, due: Option<Instant>, called: Instant, answer: Answer) -> Note {
        let action = match op {
            Op::Read => Action::Read,
            Op::Write { value } => Action::Write { value: value.to_owned(), shown: None },
            Op::Cas { expect, value } => Action::Cas {
                value: value.to_owned(),
                expect: Vec::from_iter(expect.map(str::to_owned)),
                by_token: false,
            },
        };
        Note {
            process: self.process,
            key,
            level: Arc::clone(&self.levels[usize::from(op != Op::Read)]),
            action,
            update: false,
            due,
            called,
            returned: Instant::now(),
            answer,
            dots: Vec::new(),
            seen: None,
            sendings: 1,
        }
    }
}

impl Actor for Worker {
    async fn get(&mut self, key: usize, due: Option<Instant>) -> bool {
        self.call(Op::Read, key, due, false).await.is_ok()
    }

    async fn set(&mut self, key: usize, due: Option<Instant>) -> Result<(), CompareError> {
        let value = self.next_value();
        let written = self.call(Op::Write { value: &value }, key, due, false).await;
        written.map(drop).map_err(|source| StoreError::Write { key: self.keys[key].clone(), source }.into())
    }

    async fn update(&mut self, key: usize, due: Instant) {
        let called = Instant::now();
        let Ok(Reply::Ok(found)) = self.call(Op::Read, key, Some(due), false).await else { return };
        let value = &self.next_value();
        let op = if self.uses_cas { Op::Cas { expect: found.as_deref(), value } } else { Op::Write { value } };
        // The write is recorded, whatever its outcome.
        let _ = self.call(op, key, Some(due + called.elapsed()), true).await;
    }

    fn give_up(&mut self, access: Access, key: usize, due: Instant) {
        let value = (access == Access::Write).then(|| self.next_value());
        let op = value.as_deref().map_or(Op::Read, |value| Op::Write { value });
        self.notes.push(self.note(op, key, Some(due), Instant::now(), Answer::new(Ending::NotApplied, Vec::new())));
    }

    fn into_notes(self) -> Vec<Note> {
        self.notes
    }
}

//! Trials: how a Redis command uses a large collection, whose entries are stored in pages and are not in the gateway's
//! memory.
//!
//! The command asks for *steps*: queries, and changes that only its later steps see. In a transaction, each step runs
//! at once on a [`PagedCopy`].
//!
//! A command that only [peeks](peek) needs no transaction, since none of its steps depends on another. It runs twice.
//! The first run notes the steps and guesses their answers. A node then answers all steps in one request, and the
//! second run gets the node's answers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::{Body, Bucket, Command, Error as ClientError, Inapplicable, Read, Sibling};
use quorate_protocol::api::collection::query::{Answer, Found, Query, Step};

use super::Cell;
use super::pages::PagedCopy;
use crate::redis::resp::{Error, Reply};

pub(crate) type Tried = Result<Answer, Inapplicable>;

/// The steps of one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trial {
    /// The draft of the collection. With a draft, the trial takes every step at once and guesses nothing.
    pub(crate) draft: Option<Arc<Mutex<PagedCopy>>>,
    /// The answers of a node that this run has not used yet.
    answers: HashMap<Step, VecDeque<Tried>>,
    pub(crate) steps: Vec<Step>,
    /// Commands that need no answer. They become steps only if another step follows.
    pub(crate) deferred: Vec<Command>,
}

impl Trial {
    pub(crate) fn on(draft: PagedCopy) -> Box<Self> {
        Box::new(Self { draft: Some(Arc::new(Mutex::new(draft))), ..Self::default() })
    }

    fn learn(&mut self, steps: &[Step], answers: Vec<Tried>) {
        for (step, answer) in steps.iter().zip(answers) {
            self.answers.entry(step.clone()).or_default().push_back(answer);
        }
    }

    pub(crate) fn take(&mut self, step: Step) -> Tried {
        for command in std::mem::take(&mut self.deferred) {
            drop(self.take(Step::Command(command)));
        }
        if let Some(draft) = &self.draft {
            return draft.lock().take(&step);
        }
        let known = self.answers.get_mut(&step).and_then(VecDeque::pop_front);
        let answer = known.unwrap_or(Ok(match step {
            Step::Query(_) => Answer::Found(Found { len: 1, ..Found::default() }),
            Step::Command(_) => Answer::Edited { result: Bytes::new(), has_changed: true },
        }));
        self.steps.push(step);
        answer
    }
}

/// Runs a command that reads a key, and at most entries that depend on no others. `cell` takes what a read has found.
pub(crate) async fn peek(
    bucket: &Bucket,
    key: &[u8],
    cell: impl Fn(&[Sibling]) -> Result<Cell, Error>,
    run: impl Fn(&mut Cell) -> Result<Reply, Error>,
) -> Result<Reply, Error> {
    let read = bucket.query(key, Vec::new()).await?.read;
    let mut first = cell(read.siblings())?;
    let answer = run(&mut first);
    let Some(trial) = first.trial else { return answer };
    let (read, answers) = Box::pin(send(bucket, key, trial.steps.clone())).await?;
    let mut second = cell(read.siblings())?;
    second.trial.get_or_insert_default().learn(&trial.steps, answers);
    run(&mut second)
}

/// Has a node take steps, which may read as much as a transaction.
pub(crate) async fn send(bucket: &Bucket, key: &[u8], mut steps: Vec<Step>) -> Result<(Read, Vec<Tried>), ClientError> {
    // A single step is cut earlier, perhaps after one entry.
    if let [Step::Query(only)] = &steps[..] {
        steps.push(Step::Query(Query::all(only.kind).counting()));
    }
    bucket.query(key, steps).await.map(|answered| (answered.read, answered.answers))
}

/// The answer to a step that is a query.
pub(crate) fn found(tried: Tried) -> Result<Found, Inapplicable> {
    if let Answer::Found(found) = tried? { Ok(found) } else { Err(Inapplicable::WrongType) }
}

pub(crate) fn newest(siblings: &[Sibling]) -> Body {
    siblings.last().map_or(Body::Tombstone, Sibling::body)
}

//! Speculative execution: commands that read and write a collection whose entries are not at hand.
//!
//! A workspace takes each step on its [`Draft`]. Only a direct call, which may have no node in its process, guesses the
//! answers.
//!
//! **Promise.** The replies and changes of a confirmed run are those of one version of the key. The write checks that
//! version's token.
//!
//! **Rules.**
//! - *Upon a query or command in a run*: note it as a step, and guess its answer.
//! - *After a run that has guessed*: a node tries all its steps on a copy of the key. Then run again with its answers.
//!   That confirms the run, unless a step depends on an earlier answer, as in `HINCRBYFLOAT`.
//! - *Upon a run beyond a limit*: if the collection fits into a value, run on all of it in memory. Otherwise refuse.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::{Body, Bucket, Command, Error as ClientError, Inapplicable, Outline, Read, Sibling, Token};
use quorate_protocol::api::collection::query::{Answer, Found, Query, Step};
use quorate_protocol::api::validate::check_commands;
use quorate_protocol::limits::STEPS_MAX;

use super::Cell;
use super::changes::TOO_MUCH;
use super::draft::Draft;
use crate::redis::resp::{Error, Reply};

/// Most requests for the steps of one run.
const ROUNDS_MAX: usize = 32;

const TOO_DEPENDENT: Error =
    Error::invalid("the command takes too many steps here; not applied: send it with a Redis client");

pub(crate) type Tried = Result<Answer, Inapplicable>;

/// The steps of one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trial {
    /// The draft of the collection. With a draft, the trial takes every step at once and guesses nothing.
    pub(crate) draft: Option<Arc<Mutex<Draft>>>,
    /// The steps that a node has tried, and the answers that this run has not used yet.
    tried: Arc<[Step]>,
    answers: HashMap<Step, VecDeque<Tried>>,
    pub(crate) steps: Vec<Step>,
    /// Commands that need no answer. They become steps only if another step follows.
    pub(crate) deferred: Vec<Command>,
    has_guessed: bool,
    /// Every run must draw the same members.
    seed: u64,
}

impl Trial {
    pub(crate) fn on(draft: Draft) -> Box<Self> {
        Box::new(Self { draft: Some(Arc::new(Mutex::new(draft))), seed: rand::random(), ..Self::default() })
    }

    fn learn(&mut self, steps: &[Step], answers: Vec<Tried>) {
        (self.tried, self.answers) = (steps.into(), HashMap::new());
        for (step, answer) in steps.iter().zip(answers) {
            self.answers.entry(step.clone()).or_default().push_back(answer);
        }
    }

    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.seed
    }

    pub(crate) fn take(&mut self, step: Step) -> Tried {
        for command in std::mem::take(&mut self.deferred) {
            drop(self.take(Step::Command(command)));
        }
        if let Some(draft) = &self.draft {
            return draft.lock().take(&step);
        }
        self.has_guessed |= self.tried.get(self.steps.len()) != Some(&step);
        let known = self.answers.get_mut(&step).and_then(VecDeque::pop_front);
        let answer = known.unwrap_or(Ok(match step {
            Step::Query(_) => Answer::Found(Found { len: 1, ..Found::default() }),
            Step::Command(_) => Answer::Edited { result: Bytes::new(), has_changed: true },
        }));
        self.steps.push(step);
        answer
    }

    fn fits_a_request(&self) -> bool {
        let commands = self.steps.iter().filter_map(|step| if let Step::Command(it) = step { Some(it) } else { None });
        self.steps.len() <= STEPS_MAX && commands.map(std::slice::from_ref).all(|it| check_commands(it).is_ok())
    }
}

/// Runs a command on one version of a key, without a node in the process. Returns what is to be committed.
pub(crate) async fn run_remotely(
    bucket: &Bucket,
    key: &[u8],
    now_ms: u64,
    run: impl Fn(&mut Cell) -> Result<Reply, Error>,
) -> Result<(Result<Reply, Error>, Token, Cell), Error> {
    let run_on = |read: &Read, trial| {
        let mut cell = Cell::new(newest(read.siblings()), now_ms);
        (cell.is_hidden, cell.siblings, cell.trial) = (read.is_hidden(), read.siblings().len(), trial);
        (run(&mut cell), read.token().expect("a linearizable read has a token"), cell)
    };
    let (mut read, mut rounds) = (bucket.query(key, Vec::new()).await?.read, 0..ROUNDS_MAX);
    let mut known = Box::new(Trial { seed: rand::random(), ..Trial::default() });
    let excess = loop {
        let (answer, token, cell) = run_on(&read, Some(known.clone()));
        match (cell.trial.as_ref().filter(|trial| trial.has_guessed), cell.excess()) {
            (Some(_), _) if rounds.next().is_none() => break TOO_DEPENDENT,
            (Some(trial), _) if !trial.fits_a_request() => break TOO_MUCH,
            (Some(trial), _) => {
                let (latest, answers) = send(bucket, key, trial.steps.clone()).await?;
                known.learn(&trial.steps, answers);
                read = if latest.token() == Some(token) { read } else { latest };
            }
            (None, Some(excess)) => break excess,
            (None, None) => return Ok((answer, token, cell)),
        }
    };
    let whole = Some(bucket.get(key).await?).filter(|read| Outline::of(&newest(read.siblings())).is_none());
    whole.map(|read| run_on(&read, None)).filter(|(.., cell)| cell.excess().is_none()).ok_or(excess)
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

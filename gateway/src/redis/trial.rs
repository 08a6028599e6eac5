//! Speculative execution: commands that read and write a collection whose entries the gateway does not have.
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
use quorate_client::{Body, Bucket, Command, Error as ClientError, Inapplicable, Level, Read, Sibling, Token};
use quorate_protocol::api::collection::query::{Answer, Found, Query, Step};
use quorate_protocol::api::validate::check_commands;
use quorate_protocol::limits::STEPS_MAX;

use super::cell::Cell;
use super::changes::TOO_MUCH;
use super::draft::Draft;
use super::reply::{Error, Reply};

/// Most requests for the steps of one run.
const ROUNDS_MAX: usize = 32;

const TOO_DEPENDENT: Error =
    Error::invalid("the command takes too many steps here; not applied: send it with a Redis client");

pub(super) type Tried = Result<Answer, Inapplicable>;

/// The steps of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct Trial {
    /// With it, every step is taken at once, and nothing is guessed.
    pub(super) draft: Option<Arc<Mutex<Draft>>>,
    /// The steps that a node has tried, and the answers that this run has not used yet.
    tried: Arc<[Step]>,
    answers: HashMap<Step, VecDeque<Tried>>,
    pub(super) steps: Vec<Step>,
    /// Commands that need no answer. They become steps only if another step follows.
    pub(super) deferred: Vec<Command>,
    has_guessed: bool,
    /// Every run must draw the same members.
    seed: u64,
}

impl Trial {
    pub(super) fn on(draft: Draft) -> Box<Self> {
        Box::new(Self { draft: Some(Arc::new(Mutex::new(draft))), seed: rand::random(), ..Self::default() })
    }

    fn learn(&mut self, steps: &[Step], answers: Vec<Tried>) {
        (self.tried, self.answers) = (steps.into(), HashMap::new());
        for (step, answer) in steps.iter().zip(answers) {
            self.answers.entry(step.clone()).or_default().push_back(answer);
        }
    }

    pub(super) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.seed
    }

    pub(super) fn take(&mut self, step: Step) -> Tried {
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

/// The version of a key on which commands run. It is that of the latest request.
pub(super) struct Version {
    pub(super) token: Token,
    /// How many values it has.
    pub(super) siblings: usize,
    body: Body,
    is_hidden: bool,
    /// None if all runs in memory.
    trial: Option<Box<Trial>>,
    rounds: usize,
    /// Why a trial was given up.
    excess: Option<Error>,
}

impl Version {
    pub(super) async fn read(bucket: &Bucket, key: &[u8], has_pages: bool) -> Result<Self, ClientError> {
        let read = bucket.query(key, Vec::new()).level(Level::Linearizable).await?.read;
        let trial = has_pages.then(|| Box::new(Trial { seed: rand::random(), ..Trial::default() }));
        let (siblings, body, is_hidden) = (read.siblings().len(), newest(read.siblings()), read.is_hidden());
        Ok(Self { token: token(&read), siblings, body, is_hidden, trial, rounds: 0, excess: None })
    }

    /// The cell for the next run.
    pub(super) fn cell(&self, now_ms: u64) -> Cell {
        let mut cell = Cell::new(self.body.clone(), now_ms);
        cell.is_hidden = self.is_hidden;
        cell.trial.clone_from(&self.trial);
        cell
    }

    /// Whether the run that has left this cell holds. If not, the caller runs again.
    pub(super) async fn confirms(&mut self, bucket: &Bucket, key: &[u8], cell: &Cell) -> Result<bool, Error> {
        let excess = match cell.trial.as_ref().filter(|trial| trial.has_guessed) {
            Some(_) if self.rounds == ROUNDS_MAX => Some(TOO_DEPENDENT),
            Some(trial) if !trial.fits_a_request() => Some(TOO_MUCH),
            Some(trial) => {
                Box::pin(self.try_out(bucket, key, &trial.steps)).await?;
                return Ok(false);
            }
            None => cell.excess(),
        };
        let Some(excess) = excess else { return Ok(true) };
        let excess = self.excess.get_or_insert(excess).clone();
        if self.trial.take().is_some() {
            self.move_to(&bucket.get(key).level(Level::Linearizable).await?);
            if !self.cell(0).is_paged() {
                return Ok(false);
            }
        }
        Err(excess)
    }

    async fn try_out(&mut self, bucket: &Bucket, key: &[u8], steps: &[Step]) -> Result<(), ClientError> {
        let (read, answers) = send(&bucket.clone().level(Level::Linearizable), key, steps.to_vec()).await?;
        if token(&read) != self.token {
            self.move_to(&read);
        }
        self.trial.get_or_insert_default().learn(steps, answers);
        self.rounds += 1;
        Ok(())
    }

    fn move_to(&mut self, read: &Read) {
        self.is_hidden = read.is_hidden();
        (self.token, self.siblings, self.body) = (token(read), read.siblings().len(), newest(read.siblings()));
    }
}

/// Runs a command that reads a key, and at most entries that depend on no others. `cell` takes what a read has found.
pub(super) async fn peek(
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
pub(super) async fn send(bucket: &Bucket, key: &[u8], mut steps: Vec<Step>) -> Result<(Read, Vec<Tried>), ClientError> {
    // A single step is cut earlier, perhaps after one entry.
    if let [Step::Query(only)] = &steps[..] {
        steps.push(Step::Query(Query::all(only.kind).counting()));
    }
    bucket.query(key, steps).await.map(|answered| (answered.read, answered.answers))
}

/// The answer to a step that is a query.
pub(super) fn found(tried: Tried) -> Result<Found, Inapplicable> {
    if let Answer::Found(found) = tried? { Ok(found) } else { Err(Inapplicable::WrongType) }
}

pub(super) fn newest(siblings: &[Sibling]) -> Body {
    siblings.last().map_or(Body::Tombstone, Sibling::body)
}

fn token(read: &Read) -> Token {
    read.token().expect("a linearizable read has a token")
}

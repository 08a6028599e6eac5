//! Pipelines: commands that would wait for each other share a request.
//!
//! **Promise.** The commands of one key run in their order, and at `linearizable` all commands do. Each command gets
//! the answer that it would get alone. A command that is refused, or whose key has no majority, spares the others.
//!
//! **Rules.**
//! - *Upon consecutive `SET`s, `INCR`s or pushes of one key*: *fold* them into one command, at any level.
//! - *Upon several reads*, at `linearizable`: answer them from one read of all their keys, if that is possible.
//! - *Upon several other commands*, at `linearizable`, or at `quorum` on one key: run them in one transaction.
//! - *Upon a fold that is refused, or a transaction that is not applied*: run those commands one by one.
//! - *Upon an unknown outcome*: each command that would change its key reports the operation id of the shared request.
//!   The other commands report that they have changed nothing.
//! - *Upon an answer that is too large for the [`Window`]*: begin no further command, until the connection has chosen a
//!   narrower window. A read that is not next in line drops that answer, and runs again later.
//! - *Upon an overloaded node*: the commands beside it may be the cause. The command runs once more, alone.
//! - Nothing is shared under a quota, which counts requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::iter;
use parking_lot::Mutex;
use quorate_client::Level;
use quorate_protocol::limits::{COMMAND_ENTRIES_MAX, SMALL_TRANSACTION_KEYS_MAX, VALUE_BYTES_MAX};
use quorate_server::Unread;
use tokio::time::Instant;

use super::one_key::{Done, Method, OnKeys};
use crate::failure::Kind::{Overloaded, Unavailable};
use crate::redis::commands::data::strings::{add, amount};
use crate::redis::commands::table::Command;
use crate::redis::engine::{AT_ONCE_MAX, Caller, JobKind, Workspace};
use crate::redis::resp::{Answer, Error, Reply, TOO_LONG};

/// The most commands of a batch. The keys of a batch fit into a plain transaction.
const BATCH_MAX: usize = SMALL_TRANSACTION_KEYS_MAX;

/// The fewest commands for which a transaction is faster than one command after the other.
const SHARED_MIN: usize = 3;

/// The memory for the answers of the commands that run together.
const ANSWERS_BYTES_MAX: usize = 8 << 20;

const UNCHANGED: Error = Error::new(
    Unavailable,
    "the command shared a commit whose outcome is unknown, but would have changed nothing; not applied",
);

/// Flow control for answers: how many commands of a pipeline run together. Nobody knows the size of an answer before
/// its command has run, so the window follows the last answers.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    /// The part of [`ANSWERS_BYTES_MAX`] that each command has for its answer.
    answer_bytes: usize,
}

impl Window {
    /// Returns the widest window for answers of these sizes.
    pub(crate) fn fitting(answer_bytes: impl IntoIterator<Item = usize>) -> Self {
        Self {
            answer_bytes: answer_bytes.into_iter().fold(ANSWERS_BYTES_MAX / BATCH_MAX, usize::max).next_power_of_two(),
        }
    }

    /// The number of commands: at least one, and at most [`BATCH_MAX`].
    pub(crate) fn commands(self) -> usize {
        (ANSWERS_BYTES_MAX / self.answer_bytes).max(1)
    }
}

/// A command on one key that runs beside others, or waits in a batch.
pub(crate) struct Piped {
    command: &'static Command,
    on_keys: OnKeys,
    /// The key, and the further arguments.
    args: Vec<Bytes>,
    begun: Instant,
    may_fold: bool,
    may_share: bool,
    /// Whether all earlier commands have their answers.
    pub(crate) is_next: bool,
    /// The answer, once the command has run.
    pub(crate) done: Option<Done>,
    /// The size of the command's answer, or the part of a window that the command needs for its next run.
    pub(crate) answer_bytes: usize,
    _held: Unread,
}

impl Piped {
    pub(crate) fn new(
        command: &'static Command,
        on_keys: OnKeys,
        args: Vec<Bytes>,
        begun: Instant,
        held: Unread,
    ) -> Self {
        // A cursor and a command with a second form mean something else within a transaction.
        let may_share = command.within.is_none() && !matches!(on_keys.method, Method::Scan(_));
        Self {
            command,
            on_keys,
            args,
            begun,
            may_fold: true,
            may_share,
            is_next: false,
            done: None,
            answer_bytes: 0,
            _held: held,
        }
    }

    /// Says how the command can be folded with its neighbours.
    fn fold(&self, now_ms: u64) -> Option<Fold> {
        let args = &self.args[1..];
        Some(match self.on_keys.method {
            _ if !self.may_fold => return None,
            Method::Add(sign) => Fold::Add(amount(sign, args).ok()?),
            Method::Edit(_) if matches!(self.command.name, "lpush" | "rpush") => {
                Fold::Push(self.command.name, args.len())
            }
            _ if self.on_keys.is_blind(args, now_ms) => Fold::Overwrite,
            _ => return None,
        })
    }
}

/// One or more commands of a kind, as one.
#[derive(Clone, Copy)]
enum Fold {
    /// Blind writes, of which only the last matters.
    Overwrite,
    /// Additions or subtractions, with their sum.
    Add(i64),
    /// Pushes by the named command, with their number of values.
    Push(&'static str, usize),
}

impl Fold {
    /// Returns both as one. Additions and subtractions are not mixed, so that no command overflows unless the sum does.
    fn and(self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Overwrite, Self::Overwrite) => Some(self),
            (Self::Add(sum), Self::Add(more)) if sum.signum() == more.signum() => sum.checked_add(more).map(Self::Add),
            (Self::Push(name, count), Self::Push(same, more))
                if name == same && count + more <= COMMAND_ENTRIES_MAX =>
            {
                Some(Self::Push(name, count + more))
            }
            _ => None,
        }
    }

    /// How much the commands add to the number that they answer.
    fn growth(self) -> i64 {
        match self {
            Self::Overwrite => 0,
            Self::Add(sum) => sum,
            Self::Push(_, count) => count as i64,
        }
    }
}

/// The requests that the commands of a batch may share.
#[derive(Clone, Copy)]
struct Sharing {
    folds: bool,
    transactions: bool,
    is_linearizable: bool,
    now_ms: u64,
    window: Window,
}

impl Sharing {
    /// Returns the fold of the first command, that of the first two, and so on, as far as the commands can be folded.
    fn folds(self, commands: &[&mut Piped]) -> Vec<Fold> {
        let mut folds: Vec<Fold> = Vec::new();
        for piped in commands.iter().take_while(|piped| self.folds && piped.args[0] == commands[0].args[0]) {
            let own = piped.fold(self.now_ms);
            let Some(fold) = folds.last().map_or(own, |earlier| earlier.and(own?)) else { break };
            folds.push(fold);
        }
        folds
    }

    /// Returns how many of the first commands fit into one transaction, and whether that transaction pays. Below
    /// `linearizable`, only writes are worth one.
    fn transaction(self, commands: &[&mut Piped]) -> (usize, bool) {
        let mut bytes = 0;
        let fits = |piped: &&&mut Piped| {
            bytes += piped.args.iter().map(Bytes::len).sum::<usize>();
            self.transactions && piped.may_share && bytes <= VALUE_BYTES_MAX
        };
        let count = commands.iter().take_while(fits).count();
        let gaining = commands[..count].iter().filter(|piped| self.is_linearizable || piped.on_keys.method.writes());
        (count, gaining.count() >= SHARED_MIN)
    }
}

impl Caller {
    /// Runs the commands of a batch that lie in the window and have no answer yet. Large answers end the run early. In
    /// a window of one command, that command always gets its answer.
    pub(crate) async fn run_batch(self: &Arc<Self>, batch: &mut [Piped], window: Window) {
        batch[0].is_next = true;
        let (is_linearizable, folds) = (self.is_linearizable(), !self.has_quota());
        let transactions =
            folds && (is_linearizable || self.scoped_level() == Some(Level::Quorum)) && self.takes_blind_writes();
        let sharing = Sharing { folds, transactions, is_linearizable, now_ms: self.gateway.node.now_ms(), window };
        let mut sequences = BTreeMap::<_, Vec<_>>::new();
        for piped in batch.iter_mut().take(window.commands()).filter(|piped| piped.done.is_none()) {
            sequences.entry((!is_linearizable).then(|| piped.args[0].clone())).or_default().push(piped);
        }
        let (is_paused, mut runs) = (AtomicBool::new(false), Vec::new());
        for sequence in sequences.into_values() {
            runs.push(self.run_in_order(sequence, sharing, &is_paused));
        }
        iter(runs).buffer_unordered(2 * AT_ONCE_MAX).collect().await
    }

    async fn run_in_order(self: &Arc<Self>, mut commands: Vec<&mut Piped>, sharing: Sharing, is_paused: &AtomicBool) {
        while commands.first().is_some_and(|first| first.is_next || !is_paused.load(Ordering::Relaxed)) {
            let count = if let Some(answers) = Box::pin(self.run_together(&mut commands, sharing)).await {
                let count = answers.len();
                commands.iter_mut().zip(answers).for_each(|(piped, it)| self.keep(piped, self.done(it, None)));
                count
            } else {
                self.run_piped(commands[0], sharing.window).await;
                1
            };
            let largest = commands.drain(..count).map(|piped| piped.answer_bytes).max();
            is_paused.fetch_or(largest > Some(sharing.window.answer_bytes), Ordering::Relaxed);
        }
    }

    /// Runs a command in a request of its own. The command stays without an answer if it must run again in a narrower
    /// window.
    pub(crate) async fn run_piped(self: &Arc<Self>, piped: &mut Piped, window: Window) {
        let done = self.run_one(piped.on_keys, &piped.args).await;
        let is_overloaded = done.answer.as_ref().is_err_and(|error| error.kind() == Overloaded);
        if is_overloaded && window.commands() > 1 && !self.has_quota() {
            piped.answer_bytes = ANSWERS_BYTES_MAX;
        } else if done.bytes > window.answer_bytes && !piped.is_next && !piped.on_keys.method.writes() {
            piped.answer_bytes = done.bytes;
        } else {
            self.keep(piped, done);
        }
    }

    fn keep(&self, piped: &mut Piped, done: Done) {
        self.ended((piped.command, piped.begun), &piped.args, &done.answer, None);
        (piped.answer_bytes, piped.done) = (done.bytes, Some(done));
    }

    /// Runs the first commands in one request. Returns `None`, with nothing applied, if the first one must run alone.
    async fn run_together(self: &Arc<Self>, commands: &mut [&mut Piped], sharing: Sharing) -> Option<Vec<Answer>> {
        let (folds, (count, pays)) = (sharing.folds(commands), sharing.transaction(commands));
        if count > folds.len() {
            let reads = Vec::from_iter(commands[..count].iter().map(|piped| (piped.on_keys, &piped.args[..])));
            if count > 1
                && sharing.is_linearizable
                && let Some(answers) = self.read_together(reads, ANSWERS_BYTES_MAX).await
            {
                return Some(answers);
            }
            if pays && let Some(answers) = self.run_shared(&mut commands[..count], sharing.now_ms).await {
                return Some(answers);
            }
            commands[..count].iter_mut().for_each(|piped| piped.may_share = false);
        }
        if folds.len() > 1 {
            if let Some(answers) = self.run_folded(&mut commands[..folds.len()], &folds).await {
                return Some(answers);
            }
            commands[..folds.len()].iter_mut().for_each(|piped| (piped.may_fold, piped.may_share) = (false, false));
        }
        None
    }

    /// Runs commands as one command. Returns `None` if that command is refused.
    async fn run_folded(self: &Arc<Self>, commands: &mut [&mut Piped], folds: &[Fold]) -> Option<Vec<Answer>> {
        let (last, whole) = (commands.last()?, *folds.last()?);
        let key = last.args[0].clone();
        let (on_keys, args) = match whole {
            Fold::Overwrite => (last.on_keys, last.args.clone()),
            Fold::Add(sum) => {
                (OnKeys { step: add::<1>, method: Method::Add(1), ..last.on_keys }, vec![key, sum.to_string().into()])
            }
            Fold::Push(..) => {
                let values = commands.iter().flat_map(|piped| &piped.args[1..]).cloned();
                (last.on_keys, std::iter::once(key).chain(values).collect())
            }
        };
        let answer = self.run_one(on_keys, &args).await.answer;
        if answer.as_ref().is_err_and(Error::is_refusal) {
            return None;
        }
        self.gateway.count_shared(self.db, &args[0], commands.len());
        let answer_after = |fold: &Fold| match answer {
            Ok(Reply::Integer(number)) => Ok(Reply::Integer(number.saturating_sub(whole.growth() - fold.growth()))),
            _ => answer.clone(),
        };
        Some(folds.iter().map(answer_after).collect())
    }

    /// Runs commands as one transaction. Returns `None` if the transaction is not applied.
    async fn run_shared(self: &Arc<Self>, commands: &mut [&mut Piped], now_ms: u64) -> Option<Vec<Answer>> {
        let mut names = BTreeMap::new();
        for Piped { on_keys, args, .. } in commands.iter().map(|piped| &**piped) {
            names.entry((self.db, args[0].clone())).or_insert_with(|| !on_keys.is_blind(&args[1..], now_ms));
        }
        let steps = Vec::from_iter(commands.iter().map(|piped| (piped.on_keys, piped.args.clone())));
        let changes = Arc::new(Mutex::new(vec![true; commands.len()]));
        let of_last_run = Arc::clone(&changes);
        let run = move |space: &mut Workspace| run_steps(space, &steps, &mut of_last_run.lock());
        match self.transact(JobKind::Pipeline, names.into_iter().collect(), run).await {
            Ok(Reply::Array(replies)) => Some(
                replies.into_iter().map(|it| if let Reply::Error(error) = it { Err(error) } else { Ok(it) }).collect(),
            ),
            Ok(_) => unreachable!("the steps answer with a list"),
            Err(error) if error.is_unknown() => {
                let unknown = error.naming_operation();
                Some(
                    changes
                        .lock()
                        .iter()
                        .map(|changes| Err(if *changes { unknown.clone() } else { UNCHANGED }))
                        .collect(),
                )
            }
            Err(_) => None,
        }
    }
}

/// Runs commands in a workspace, and notes in `changes` which of them change their keys.
fn run_steps(space: &mut Workspace, steps: &[(OnKeys, Vec<Bytes>)], changes: &mut [bool]) -> Answer {
    let (mut replies, mut bytes) = (Vec::with_capacity(steps.len()), 0);
    for ((on_keys, args), changes) in steps.iter().zip(changes) {
        let answer = space.checked(|space| {
            let cell = space.cell_for(&args[0], |now_ms| on_keys.is_blind(&args[1..], now_ms))?;
            let was_written = std::mem::take(&mut cell.was_written);
            let answer = (on_keys.step)(cell, &args[1..]);
            *changes = cell.was_written;
            cell.was_written |= was_written;
            answer
        });
        let reply = answer.unwrap_or_else(Reply::Error);
        bytes += reply.bytes();
        if bytes > ANSWERS_BYTES_MAX {
            space.abort(TOO_LONG);
        }
        space.check()?;
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

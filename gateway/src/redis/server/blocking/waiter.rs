//! Waiter: one blocking command, and its attempts.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use quorate_client::{End, Inapplicable, Kind};
use tokio::sync::oneshot::{Receiver, Sender};
use tokio::sync::{Mutex, MutexGuard, oneshot};
use tokio::time::{Instant, timeout_at};

use super::redelivery::Pending;
use super::{Waiters, redelivery};
use crate::Bug;
use crate::redis::commands::data::streams;
use crate::redis::commands::dispatch::across::{Across, KeySpec};
use crate::redis::commands::table::{Command, Run};
use crate::redis::engine::{Caller, JobKind, Name, Workspace};
use crate::redis::resp::{Answer, Error, Reply};

/// The result of a first attempt that has left an entry to older commands. No client gets it.
pub(super) const DEFERRED: Reply = Reply::Status("deferred");

pub(super) struct Waiter {
    pub(super) waiters: Arc<Waiters>,
    pub(super) caller: Arc<Caller>,
    pub(super) wants: Wants,
    /// Locked during an attempt. None once the command is answered or has timed out.
    pub(super) answer: Mutex<Option<Sender<Answer>>>,
    command: &'static Command,
    args: Vec<Bytes>,
    /// The range of the arguments that are the keys for which the command waits.
    sources: Range<usize>,
    /// Where the command's last run has kept the entry, if the entry may be delivered again.
    pub(super) pending: parking_lot::Mutex<Option<Pending>>,
}

/// The type that a command waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wants {
    List,
    SortedSet,
    Stream,
}

/// The result of an attempt, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attempt {
    /// The command waits no longer.
    Over,
    Nil,
    Failed,
}

impl Wants {
    pub(super) const ALL: [Self; 3] = [Self::List, Self::SortedSet, Self::Stream];
}

pub(super) fn is_nil(answer: &Answer) -> bool {
    matches!(answer, Ok(Reply::Nil | Reply::NilArray))
}

impl Waiter {
    pub(super) async fn new(
        (waiters, caller): (Arc<Waiters>, &Arc<Caller>),
        command: &'static Command,
        mut args: Vec<Bytes>,
    ) -> Result<(Self, Receiver<Answer>), Error> {
        let (count, end) = (command.keys(&args).len(), args.len());
        let popped = if command.name.starts_with("bz") { Wants::SortedSet } else { Wants::List };
        let (wants, sources) = match command.run {
            Run::Across(Across { keys: KeySpec::Streams, .. }) => (Wants::Stream, end - 2 * count..end - count),
            Run::Across(Across { keys: KeySpec::Counted(at), .. }) => (popped, at + 1..at + 1 + count),
            Run::Across(Across { keys: KeySpec::FirstTwo, .. }) => (popped, 0..1),
            _ => (popped, 0..count),
        };
        if wants == Wants::Stream && args[sources.end..].iter().any(|id| id == "$") {
            let _permit = waiters.arrivals.acquire().await;
            let (names, given) = (caller.declared(command, &args), args.clone());
            let ids = caller.transact(JobKind::Commands, names, move |space| streams::fixed_ids(space, &given));
            for (id, fixed) in args[sources.end..].iter_mut().zip(ids.await?.items()) {
                if let Reply::Bulk(fixed) = fixed {
                    id.clone_from(fixed);
                }
            }
        }
        let (answer, answered) = oneshot::channel();
        let (caller, answer, pending) = (Arc::clone(caller), Some(answer).into(), None.into());
        Ok((Self { waiters, caller, wants, answer, command, args, sources, pending }, answered))
    }

    /// Returns the keys for which the command waits.
    pub(super) fn names(&self) -> impl Iterator<Item = Name> {
        self.args[self.sources.clone()].iter().map(|key| (self.caller.db, key.clone()))
    }

    pub(super) async fn try_first(self: &Arc<Self>, joined_at: u64) -> Answer {
        let _permit = self.waiters.arrivals.acquire().await;
        let attempt = move |waiter: &Self, space: &mut Workspace| match waiter.first_filled(space)? {
            Some(key) if waiter.waiters.wake_older(&(space.db, key.clone()), waiter.wants, joined_at) => Ok(DEFERRED),
            _ => space.run(waiter.command, &waiter.args),
        };
        self.transact(attempt).await
    }

    async fn transact(
        self: &Arc<Self>,
        attempt: impl Fn(&Self, &mut Workspace) -> Answer + Send + Sync + 'static,
    ) -> Answer {
        let (mut names, waiter) = (self.caller.declared(self.command, &self.args), Arc::clone(self));
        let end = match self.command.name {
            "blpop" => End::Front,
            "brpop" => End::Back,
            _ => return self.caller.transact(JobKind::Commands, names, move |space| attempt(&waiter, space)).await,
        };
        names.extend(self.names().filter_map(|(db, key)| Some(((db, self.caller.gateway.pending_hash(&key)?), true))));
        let run = move |space: &mut Workspace| {
            let lists = (&waiter.args[waiter.sources.clone()], end);
            let (reply, pending) = redelivery::around(space, lists, |space| attempt(&waiter, space))?;
            *waiter.pending.lock() = pending;
            Ok(reply)
        };
        self.caller.transact(JobKind::Commands, names, run).await
    }

    /// Waits until an attempt answers, or until the deadline has passed and none is under way.
    pub(super) async fn wait(&self, mut answered: Receiver<Answer>, deadline: Option<Instant>) -> Answer {
        if let Some(deadline) = deadline {
            if let Ok(answer) = timeout_at(deadline, &mut answered).await {
                return answer.expect("an attempt that takes the sender answers");
            }
            if self.caller.gateway.has(Bug::TimeoutAbandonsPop) {
                return Ok(Reply::NilArray);
            }
            self.answer.lock().await.take();
        }
        answered.await.unwrap_or(Ok(Reply::NilArray))
    }

    /// Runs the blocking command again. The command's transaction is queued at the first poll of the future.
    pub(super) async fn try_again(
        self: &Arc<Self>,
        mut locked: MutexGuard<'_, Option<Sender<Answer>>>,
        may_retry: bool,
    ) -> Attempt {
        let Some(sender) = locked.as_mut().filter(|sender| !sender.is_closed()) else { return Attempt::Over };
        let answer = match select(pin!(self.transact(Self::run_again)), pin!(sender.closed())).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => return Attempt::Over,
        };
        match answer {
            Err(error) if may_retry && error.is_transient() => Attempt::Failed,
            answer if is_nil(&answer) => Attempt::Nil,
            answer => {
                let _may_have_left = locked.take().map(|sender| sender.send(answer));
                Attempt::Over
            }
        }
    }

    /// Returns the first of the command's keys that has an entry to pop.
    fn first_filled(&self, space: &mut Workspace) -> Result<Option<&Bytes>, Error> {
        let kind = if self.wants == Wants::List { Kind::List } else { Kind::SortedSet };
        for key in self.args[self.sources.clone()].iter().filter(|_| self.wants != Wants::Stream) {
            if space.cell(key)?.holds(kind) == Ok(true) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Runs the command on the first of its keys that is not empty. As in Redis, a key that has got another type
    /// meanwhile counts as empty.
    fn run_again(&self, space: &mut Workspace) -> Answer {
        let Some(key) = self.first_filled(space)? else {
            return if self.wants == Wants::Stream { self.read_again(space) } else { Ok(Reply::NilArray) };
        };
        let mut args = self.args.clone();
        args[self.sources.clone()].fill(key.clone());
        space.run(self.command, &args)
    }

    fn read_again(&self, space: &mut Workspace) -> Answer {
        let (options, mut found) = (&self.args[..self.sources.start], Vec::new());
        for (key, id) in self.args[self.sources.clone()].iter().zip(&self.args[self.sources.end..]) {
            match space.run(self.command, &[options, &[key.clone(), id.clone()]].concat()) {
                Ok(Reply::Named(entries)) => found.extend(entries),
                Err(error) if error != Inapplicable::WrongType.into() => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(if found.is_empty() { Reply::NilArray } else { Reply::Named(found) })
    }
}

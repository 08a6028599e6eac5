//! Commands that do the same to each of several keys: `MSET`, `MGET`, `DEL` and `EXISTS`.
//!
//! **Promise.** At `linearizable` each is atomic, with as many keys as a command can name. There is one exception: a
//! full disk may accept single deletes, but not the votes of a transaction.
//!
//! A command that only reads first tries one read of all its keys. Otherwise a command with few keys runs as a
//! transaction in a shared `Workspace`, the gateway's working copy of the keys. A command with more keys needs no
//! workspace: its writes are blind, and its reads keep only their replies.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::iter;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use quorate_client::Command;
use quorate_protocol::api::validate::check_key;
use quorate_protocol::limits::TRANSACTION_KEYS_MAX;
use quorate_protocol::paxos::Token;
use quorate_protocol::transaction::bulk::Bulk;
use quorate_server::{Newest, Useful, each_poll_together};
use tokio::sync::SetOnce;

use super::one_key::{Method, OnKeys, Shape};
use crate::failure::Kind::Invalid;
use crate::redis::engine::{AT_ONCE_MAX, CONFLICTS_MIN, Caller, Cell, Lock, in_bulk, read_version};
use crate::redis::resp::{Answer, Error, OK, REPLY_BYTES_MAX, Reply, TOO_LONG};

/// The state of a key that a read has found.
struct Version {
    token: Token,
    exists: bool,
    expires_ms: Option<i64>,
}

impl Version {
    /// Whether the key is unchanged since the `earlier` version, or has merely expired. Among many keys, some key has
    /// always expired.
    fn follows(&self, earlier: &Self, now_ms: u64) -> bool {
        let has_expired = !self.exists && earlier.expires_ms.is_some_and(|at_ms| at_ms <= now_ms.cast_signed());
        self.token == earlier.token
            || (has_expired && self.token == Token { seq: earlier.token.seq + 1, ..earlier.token })
    }
}

impl Caller {
    /// Runs a command with several keys.
    pub(crate) async fn run_many(self: &Arc<Self>, command: OnKeys, args: &[Bytes]) -> Answer {
        command.shape.check(args)?;
        let mut keys = command.shape.split(args).map(|part| &part[0]);
        let (count, is_refused) = (keys.len(), command.shape == Shape::Pairs && !self.takes_blind_writes());
        keys.try_for_each(|key| check_key(key)).map_err(|why| format!("{why}; not applied"))?;
        if count == 1 || !self.is_linearizable() || is_refused {
            return self.run_key_by_key(command, args).await;
        }
        if !command.method.writes()
            && let Some(answers) = self
                .read_together(args.iter().map(|key| (command, std::slice::from_ref(key))).collect(), REPLY_BYTES_MAX)
                .await
        {
            return Ok(command.shape.join(answers.into_iter().collect::<Result<_, _>>()?));
        }
        let is_full = |error: &Error| command.shape == Shape::Sum && command.method.writes() && error.is_disk_full();
        if count <= TRANSACTION_KEYS_MAX {
            match self.run_atomically(command, args.to_vec()).await {
                Err(error) if is_full(&error) => return self.run_key_by_key(command, args).await,
                Err(error) if error.kind() == Invalid || error == Error::Contended => {}
                answer => return answer,
            }
        }
        if !command.method.writes() {
            return self.read_until_stable(command, args).await;
        }
        match self.gateway.after_holders(|| self.write_in_bulk(command.shape, args)).await {
            Err(error) if is_full(&error) => {}
            answer => return answer,
        }
        self.run_key_by_key(command, args).await
    }

    /// Answers commands that each read one key, from one snapshot of their keys. Returns `None` if some key needs a
    /// read of its own, or if the values have more than `bytes_max`.
    pub(super) async fn read_together(
        &self,
        commands: Vec<(OnKeys, &[Bytes])>,
        bytes_max: usize,
    ) -> Option<Vec<Answer>> {
        let key = |(command, args): (OnKeys, &[Bytes])| {
            matches!(command.method, Method::Read | Method::Peek).then(|| args[0].clone())
        };
        let keys: Vec<_> = commands.iter().copied().map(key).collect::<Option<_>>()?;
        let found = self.read_many(self.db, &keys, Useful::All).await;
        let (now_ms, mut bytes) = (self.gateway.node.now_ms(), 0);
        let answer = |((command, args), found): ((OnKeys, &[Bytes]), Option<Newest>)| {
            let mut cell = Cell::new(found.filter(|it| it.values <= 1)?.body, now_ms);
            let answer = (command.step)(&mut cell, &args[1..]);
            bytes += answer.as_ref().map_or(0, Reply::bytes);
            // With a trial, the command has asked for entries that were not read.
            (cell.trial.is_none() && bytes <= bytes_max).then_some(answer)
        };
        commands.into_iter().zip(found).map(answer).collect()
    }

    /// Sets the given pairs of key and value, or deletes the given keys, in one commit.
    async fn write_in_bulk(&self, shape: Shape, args: &[Bytes]) -> Answer {
        let (mut commit, mut deleted) = (self.commit(), BTreeSet::new());
        for part in shape.split(args) {
            commit = match part {
                [key, value] => commit.put(key, value.clone()),
                [key] if deleted.insert(key) => commit.edit(key, Command::Delete),
                _ => commit,
            };
        }
        let committed = in_bulk(commit, Bulk::default(), shape.split(args).len(), 0).await?;
        let existed = deleted.iter().filter(|key| committed.number(key) == Some(1));
        Ok(if shape == Shape::Pairs { OK } else { Reply::count(existed.count()) })
    }

    /// Reads all keys until none has changed since the time before. That is a snapshot.
    async fn read_until_stable(&self, command: OnKeys, keys: &[Bytes]) -> Answer {
        let (mut before, mut lock) = (Vec::new(), None);
        for _ in 0..CONFLICTS_MIN {
            let read = |index: usize| async move { read_version(self, &(self.db, keys[index].clone())).await };
            let mut reads = iter(0..keys.len()).map(read).buffered(AT_ONCE_MAX);
            let mut is_stable = !before.is_empty();
            let (mut versions, mut replies, mut held) = (Vec::new(), Vec::new(), self.slot.hold(0));
            while let Some((mut cell, token)) = reads.try_next().await? {
                let reply = (command.step)(&mut cell, &[])?;
                if held.grow(reply.bytes()) > REPLY_BYTES_MAX {
                    return Err(TOO_LONG);
                }
                let version = Version {
                    token: token.map(Into::into).unwrap_or_default(),
                    exists: cell.exists(),
                    expires_ms: cell.expires_ms(),
                };
                is_stable &=
                    before.get(versions.len()).is_some_and(|it| version.follows(it, self.gateway.node.now_ms()));
                versions.push(version);
                replies.push(reply);
            }
            if is_stable {
                return Ok(command.shape.join(replies));
            }
            if !std::mem::replace(&mut before, versions).is_empty() && lock.is_none() {
                let targets = self.lock_targets(keys.iter().map(|key| (self.db, key)), &BTreeSet::new());
                lock.insert(Lock::new(&self.gateway)).take(&targets).await;
            }
        }
        Err(Error::Contended)
    }

    async fn run_key_by_key(self: &Arc<Self>, command: OnKeys, args: &[Bytes]) -> Answer {
        let mut parts: Vec<&[Bytes]> = command.shape.split(args).collect();
        if command.method.writes() {
            // If a key is named twice, the last occurrence counts.
            parts.reverse();
            parts.sort_by_key(|part| &part[0]);
            parts.dedup_by_key(|part| &part[0]);
        }
        let run = |index: usize| self.run_one(command, parts[index]);
        if command.method.writes() && parts.len() > 1 {
            let writes = iter(0..parts.len()).map(|index| run(index).map(|done| done.answer)).boxed();
            let existed = each_poll_together(pin!(write_each(writes))).await?;
            return Ok(if command.shape == Shape::Pairs { OK } else { Reply::count(existed) });
        }
        let mut answers = iter(0..parts.len()).map(run).buffered(AT_ONCE_MAX);
        let (mut replies, mut held) = (Vec::new(), self.slot.hold(0));
        while let Some(reply) = answers.next().await.map(|done| done.answer).transpose()? {
            if held.grow(reply.bytes()) > REPLY_BYTES_MAX {
                return Err(TOO_LONG);
            }
            replies.push(reply);
        }
        Ok(command.shape.join(replies))
    }
}

/// Runs writes concurrently, and counts the writes that answer 1. After a failure no further write begins.
pub(crate) async fn write_each(writes: impl Stream<Item: Future<Output = Answer>> + Unpin) -> Result<usize, Error> {
    let (failure, mut may_be_partial, mut count) = (SetOnce::new(), false, 0);
    let mut answers = writes.take_until(Box::pin(failure.wait())).buffer_unordered(AT_ONCE_MAX);
    while let Some(answer) = answers.next().await {
        may_be_partial |= answer.as_ref().err().is_none_or(Error::is_unknown);
        match answer {
            Ok(reply) => count += usize::from(reply == Reply::Integer(1)),
            Err(error) => _ = failure.set(error),
        }
    }
    failure.get().cloned().map_or(Ok(count), |it| Err(if may_be_partial { Error::Partial(Box::new(it)) } else { it }))
}

//! Key commands: each runs as a read, as a write, or linearizably if it is both.

use std::borrow::Cow;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::{
    Body, Bucket, BucketProperties, Client, ClientId, Command, Counter, Error as ClientError, Inapplicable, Kind,
    Level, OpId, Reason, ScopedLevel, Sibling, Write, Written,
};
use quorate_protocol::ProtocolVersion;
use quorate_protocol::admission::users::Principal;
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::api::failure::Excess;
use quorate_protocol::api::validate::check_commands;
use quorate_server::{ConnectionSlot, Reservation, Unread};

use super::cell::{Cell, Edit, Step};
use super::collections::{Planned, number};
use super::reads::{Asked, Rest};
use super::reply::{Answer, Error, NO_INTEGER, OK, Reply};
use super::shared::Blind;
use super::strings::amount;
use super::trial::{newest, peek};
use super::{Gateway, locks};
use crate::failure::Kind::{Conflict, Overloaded};

/// Keys of one command that are worked on at a time.
pub(super) const AT_ONCE_MAX: usize = 32;

/// A command that does the same to each of its keys.
#[derive(Clone, Copy)]
pub(super) struct OnKeys {
    pub(super) step: Step,
    pub(super) does: Does,
    pub(super) shape: Shape,
}

#[derive(Clone, Copy)]
pub(super) enum Does {
    Read,
    /// Reads a key of any type, but no entries.
    Peek,
    /// Reads entries, or counts them.
    Query(fn(&[Bytes]) -> Asked),
    Scan(Kind),
    Write,
    /// Adds its argument times this. Nodes can do that in one request.
    Add(i64),
    /// Appends its argument. Nodes can do that too.
    Append,
    /// Changes a collection, which nodes do at any level. If the arguments make no such change, it only reads.
    Edit(fn(&[Bytes]) -> Planned),
    /// Deletes, or changes the expiry. That may need [no consensus](super::eventual).
    Merge,
    /// Reads entries in steps that depend on each other. That is a transaction.
    Search,
    /// The same, and changes them.
    Rewrite,
}

impl Does {
    pub(super) fn writes(self) -> bool {
        !matches!(self, Self::Read | Self::Peek | Self::Query(_) | Self::Scan(_) | Self::Search)
    }
}

/// Which arguments are keys, and how their answers become one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// The first.
    One,
    /// All; the answer is a list.
    List,
    /// All; the answer is a sum.
    Sum,
    /// Every other argument; the answer is OK.
    Pairs,
}

impl Shape {
    /// Each key, followed by its arguments.
    pub(super) fn split(self, args: &[Bytes]) -> std::slice::Chunks<'_, Bytes> {
        args.chunks(match self {
            Self::One => args.len(),
            Self::List | Self::Sum => 1,
            Self::Pairs => 2,
        })
    }

    pub(super) fn check(self, args: &[Bytes]) -> Result<(), Error> {
        if self == Self::Pairs && args.len() % 2 == 1 { Err(Error::Arity("mset")) } else { Ok(()) }
    }

    pub(super) fn join(self, mut replies: Vec<Reply>) -> Reply {
        match self {
            Self::One => replies.remove(0),
            Self::List => Reply::Array(replies),
            Self::Sum => Reply::count(replies.iter().filter(|reply| **reply == Reply::Integer(1)).count()),
            Self::Pairs => OK,
        }
    }
}

impl OnKeys {
    /// Whether it replaces a key with these arguments, whatever the key holds.
    pub(super) fn is_blind(self, args: &[Bytes], now_ms: u64) -> bool {
        let mut cell = Cell::new(Body::Tombstone, now_ms);
        matches!(self.does, Does::Write) && (self.step)(&mut cell, args).is_ok() && cell.was_written && !cell.was_read
    }

    /// Applies a command, by doing `step` to each key with its arguments.
    pub(super) fn apply(self, args: &[Bytes], mut step: impl FnMut(&Bytes, &[Bytes]) -> Answer) -> Answer {
        self.shape.check(args)?;
        let replies = self.shape.split(args).map(|part| step(&part[0], &part[1..]));
        Ok(self.shape.join(replies.collect::<Result<_, _>>()?))
    }
}

/// The answer to a command on one key.
pub(super) struct Done {
    pub(super) answer: Answer,
    pub(super) rest: Option<Rest>,
    _held: Unread,
}

/// A connection's current bucket, level and login.
pub(super) struct Keys {
    pub(super) gateway: Arc<Gateway>,
    /// The level in force; that of the bucket if absent.
    pub(super) level: Option<ScopedLevel>,
    /// The client behind `bucket`. Each login has its own.
    pub(super) client: ClientId,
    pub(super) login: Client,
    /// The [queue](super::group_commit) that has its unanswered transactions, if it has any.
    pub(super) queue: Mutex<Weak<u64>>,
    /// The index of the bucket in `redis.buckets`.
    pub(super) db: usize,
    pub(super) principal: Principal,
    /// At that level.
    pub(super) bucket: Bucket,
    pub(super) visit: Arc<ConnectionSlot>,
}

impl Keys {
    pub(super) fn is_linearizable(&self) -> bool {
        self.level.map(ScopedLevel::base).or_else(|| self.gateway.rule(self.bucket.name(), |rules| rules.level))
            == Some(Level::Linearizable)
    }

    pub(super) fn takes_blind_writes(&self) -> bool {
        self.gateway.rule(self.bucket.name(), |rules| rules.blind_writes) != Some(false)
    }

    /// One of `redis.buckets`, with the same rights.
    pub(super) fn bucket_in(&self, db: usize) -> Cow<'_, Bucket> {
        if db == self.db {
            Cow::Borrowed(&self.bucket)
        } else {
            Cow::Owned(self.login.bucket(self.gateway.bucket_name(db)))
        }
    }

    /// Runs a command on one key. Its answer counts as the connection's memory while it waits for earlier ones.
    pub(super) async fn run_held(self: &Arc<Self>, command: OnKeys, args: &[Bytes]) -> Done {
        let mut rest = None;
        let mut answer = self.run(command, &args[0], &args[1..], &mut rest).await;
        if let Err(Error::Request(_, scope)) = &mut answer {
            *scope = self.bucket.scoped(Level::Quorum).scope();
        }
        let held = self.visit.hold(answer.as_ref().map_or(0, Reply::bytes));
        Done { answer, rest, _held: held }
    }

    /// The bucket, at the level for reading `key` now, or all keys if None. See [`super::recent`].
    pub(super) fn bucket_for(&self, key: Option<&[u8]>) -> Cow<'_, Bucket> {
        let is_raised = self.level.is_none_or(|level| level == Level::Quorum)
            && self.gateway.recent.has(key)
            && self.gateway.node.layout().version() < ProtocolVersion::V19
            && self.level.map(ScopedLevel::base).or_else(|| self.gateway.rule(self.bucket.name(), |rules| rules.level))
                == Some(Level::Quorum);
        if is_raised { Cow::Owned(self.bucket.clone().level(Level::Linearizable)) } else { Cow::Borrowed(&self.bucket) }
    }

    async fn run(
        self: &Arc<Self>,
        command @ OnKeys { step, does, .. }: OnKeys,
        key: &Bytes,
        args: &[Bytes],
        rest: &mut Option<Rest>,
    ) -> Answer {
        let atomically = || Box::pin(self.run_atomically(command, [std::slice::from_ref(key), args].concat()));
        if !matches!(does, Does::Rewrite) && self.gateway.locks.may_have_any() {
            let bucket = self.bucket.name();
            Box::pin(self.gateway.locks.pass(if does.writes() {
                locks::hash(bucket, key)
            } else {
                locks::reads(bucket)
            }))
            .await;
        }
        let by_node = match does {
            Does::Search | Does::Rewrite => return atomically().await,
            Does::Read => return self.read(step, key, args).await,
            Does::Peek => return self.peek(step, key, args).await,
            Does::Query(plan) => return Box::pin(self.query(plan(args), key, args, rest)).await,
            Does::Scan(kind) => return Box::pin(self.scan_entries(kind, key, args)).await,
            Does::Edit(plan) => {
                let Ok(edit) = plan(args) else { return self.peek(step, key, args).await };
                if check_commands(std::slice::from_ref(&edit.0)) == Err(Reason::Excess(Excess::CommandEntries)) {
                    return atomically().await;
                }
                return Box::pin(self.edit(key, edit)).await;
            }
            Does::Merge => Box::pin(self.merge(step, key, args)).await?,
            Does::Add(sign) if self.merges_counts() => return Box::pin(self.edit(key, counted(sign, args)?)).await,
            Does::Add(sign) => self.change_blindly(key, Blind::Add(amount(sign, args)?)).await?.map(Reply::Integer),
            Does::Append => match self.bucket.append(key, args[0].clone()).await {
                Err(error) if is_inapplicable(&error) => None,
                length => Some(Reply::count(length.inspect(|_| self.gateway.recent.note(key))?)),
            },
            Does::Write => {
                // A dry run shows whether the command depends on the current value.
                let mut trial = Cell::new(Body::Tombstone, self.gateway.node.now_ms());
                let answer = step(&mut trial, args);
                if !trial.was_read {
                    if trial.was_written {
                        self.change_blindly(key, Blind::Write(trial.into_body())).await?;
                    }
                    return answer;
                }
                None
            }
        };
        if let Some(reply) = by_node {
            return Ok(reply);
        }
        // The step deals with siblings, and knows the errors of Redis.
        let by_node = {
            // The cell may become large, so drop it before the command waits.
            let mut trial = Cell::new(Body::Tombstone, self.gateway.node.now_ms());
            step(&mut trial, args).ok().and(trial.by_node)
        };
        let args = args.to_vec();
        let answer = Box::pin(self.update(key, Box::new(move |cell| step(cell, &args)), by_node)).await;
        if answer == Err(Error::Contended) { atomically().await } else { answer }
    }

    async fn read(&self, step: Step, key: &Bytes, args: &[Bytes]) -> Answer {
        let read = self.bucket_for(Some(key)).get(key).await?;
        step(&mut self.gateway.cell(self.bucket.name(), read.siblings())?, args)
    }

    async fn peek(&self, step: Step, key: &Bytes, args: &[Bytes]) -> Answer {
        let cell = |siblings: &[Sibling]| self.gateway.cell(self.bucket.name(), siblings);
        peek(&self.bucket_for(Some(key)), key, cell, |cell| step(cell, args)).await
    }

    /// Sets `rest` if the reply is only the first page.
    async fn query(&self, asked: Asked, key: &Bytes, args: &[Bytes], rest: &mut Option<Rest>) -> Answer {
        let begun = asked?.begin(&self.bucket_for(Some(key)), key).await?;
        self.gateway.check_siblings(self.bucket.name(), begun.siblings())?;
        let mut held = Vec::new();
        let (reply, more) = begun.streamed(args, |bytes| held.push(self.visit.hold(bytes))).await?;
        *rest = more;
        Ok(reply)
    }

    async fn edit(&self, key: &Bytes, edit: Edit) -> Answer {
        if self.has_eventual_deletes()
            && let Some(reply) = Box::pin(self.edit_eventually(key, &edit)).await?
        {
            return Ok(reply);
        }
        let (answer, is_linearizable) = send(&self.bucket_for(Some(key)), key, edit).await?;
        if is_linearizable {
            self.gateway.recent.note(key);
        }
        answer
    }

    pub(super) fn merges_counts(&self) -> bool {
        self.gateway.rule(self.bucket.name(), |rules| rules.counts) == Some(Counts::Merge)
    }
}

/// `INCR` and its like, as nodes run them at any level.
pub(super) fn counted(sign: i64, args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Add(Counter::Value, amount(sign, args)?), number))
}

/// Has a node run a command. Returns its answer, and whether it has changed the key linearizably.
pub(super) async fn send(bucket: &Bucket, key: &[u8], edit: Edit) -> Result<(Answer, bool), ClientError> {
    send_as(bucket, key, edit, None).await
}

/// The same, perhaps as the retry of an operation.
pub(super) async fn send_as(
    bucket: &Bucket,
    key: &[u8],
    Edit(command, reply): Edit,
    retried: Option<OpId>,
) -> Result<(Answer, bool), ClientError> {
    answer_of(command.kind(), reply, retried.into_iter().fold(bucket.edit(key, command), Write::op_id).await)
}

/// What [`send`] returns for a command on this kind of collection.
pub(super) fn answer_of(
    kind: Option<Kind>,
    reply: fn(Bytes) -> Reply,
    written: Result<Written, ClientError>,
) -> Result<(Answer, bool), ClientError> {
    let error = match written {
        Ok(written) => {
            return Ok((Ok(reply(written.result().cloned().unwrap_or_default())), written.token().is_some()));
        }
        Err(error) => error,
    };
    match error.reason().filter(|_| is_inapplicable(&error)) {
        Some(Reason::Inapplicable { why: Inapplicable::NotANumber }) if kind.is_none() => Ok((Err(NO_INTEGER), false)),
        Some(Reason::Inapplicable { why }) => Ok((Err((*why).into()), false)),
        _ => Err(error),
    }
}

pub(super) fn is_inapplicable(error: &ClientError) -> bool {
    matches!(error.reason(), Some(Reason::Inapplicable { .. }))
        && error.outcome() == quorate_client::Outcome::NotApplied
}

impl Gateway {
    pub(super) fn bucket_name(&self, db: usize) -> &str {
        self.node.config().redis.buckets[db].as_str()
    }

    /// A property of a bucket. None if there is no such bucket.
    pub(super) fn rule<T>(&self, bucket: &str, rule: impl FnOnce(&BucketProperties) -> T) -> Option<T> {
        self.node.layout().buckets().values().find(|rules| rules.name.as_str() == bucket).map(rule)
    }

    /// Reserves memory for cells and replies during their write. A command of a few bytes can make a large value.
    pub(super) fn reserve_memory(&self, bytes: usize) -> Result<Reservation, Error> {
        self.node
            .room(bytes)
            .ok_or(Error::new(Overloaded, "too many large values are being changed; not applied, try again"))
    }

    /// What a read found, as one value.
    pub(super) fn cell(&self, bucket: &str, siblings: &[Sibling]) -> Result<Cell, Error> {
        self.check_siblings(bucket, siblings.len())?;
        Ok(Cell::new(newest(siblings), self.node.now_ms()))
    }

    /// Refuses a key with several values, unless its bucket shows the newest.
    pub(super) fn check_siblings(&self, bucket: &str, siblings: usize) -> Result<(), Error> {
        if siblings > 1 && self.rule(bucket, |rules| rules.show_newest) == Some(false) {
            return Err(Error::new(
                Conflict,
                "the key has several values: QUORATE SIBLINGS shows them, QUORATE PUT with that context \
                 replaces them",
            ));
        }
        Ok(())
    }

    /// Whether the cluster keeps large collections in pages.
    pub(super) fn has_pages(&self) -> bool {
        self.node.layout().version() >= ProtocolVersion::V19
    }
}

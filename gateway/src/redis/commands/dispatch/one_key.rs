//! Commands on one key. A command that only reads or only writes runs at the connection's level. A command that reads
//! and then writes runs linearizably, unless its changes merge.

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{
    Body, Bucket, Command, Counter, Error as ClientError, Inapplicable, Kind, Level, Reason, Sibling, Write, Written,
};
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::api::failure::Excess;
use quorate_protocol::api::validate::check_commands;
use quorate_server::Unread;

use crate::idempotency::IdempotencyKey;
use crate::redis::commands::data::collections::{Planned, number};
use crate::redis::commands::data::reads::Asked;
use crate::redis::commands::data::strings::amount;
use crate::redis::engine::{Blind, Caller, Cell, Edit, JobKind, Step, Target, peek};
use crate::redis::resp::{Answer, Error, NO_INTEGER, OK, Reply, Rest, SIBLINGS, is_inapplicable};

/// A command that does the same to each of its keys.
#[derive(Clone, Copy)]
pub(crate) struct OnKeys {
    pub(crate) step: Step,
    pub(crate) method: Method,
    pub(crate) shape: Shape,
}

/// How a command reaches its key outside a transaction.
#[derive(Clone, Copy)]
pub(crate) enum Method {
    Read,
    /// Reads a key of any type, but no entries.
    Peek,
    /// The command reads entries of a collection, or counts them.
    Query(fn(&[Bytes]) -> Asked),
    Scan(Kind),
    Write,
    /// The command adds its argument times this factor. Nodes can do that in one request.
    Add(i64),
    /// The command appends its argument. Nodes can do that in one request.
    Append,
    /// The command changes a collection, which nodes do at any level. If the arguments make no such change, the command
    /// only reads.
    Edit(fn(&[Bytes]) -> Planned),
    /// The command deletes the key or changes its expiry, which may need [no consensus](super::eventual).
    Merge,
    /// Reads entries in steps that depend on each other. That is a transaction.
    Search,
    /// The command reads entries in steps that depend on each other, and changes them. It runs as a transaction.
    Rewrite,
}

impl Method {
    pub(crate) fn writes(self) -> bool {
        !matches!(self, Self::Read | Self::Peek | Self::Query(_) | Self::Scan(_) | Self::Search)
    }
}

/// Says which arguments are keys, and how the answers for the keys are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Only the first argument is a key.
    One,
    /// All arguments are keys, and the answer is a list.
    List,
    /// All arguments are keys, and the answer is a sum.
    Sum,
    /// Every other argument; the answer is OK.
    Pairs,
}

impl Shape {
    /// Splits `args` into chunks, each a key followed by its own arguments.
    pub(crate) fn split(self, args: &[Bytes]) -> std::slice::Chunks<'_, Bytes> {
        args.chunks(match self {
            Self::One => args.len(),
            Self::List | Self::Sum => 1,
            Self::Pairs => 2,
        })
    }

    pub(crate) fn check(self, args: &[Bytes]) -> Result<(), Error> {
        if self == Self::Pairs && args.len() % 2 == 1 { Err(Error::Arity("mset")) } else { Ok(()) }
    }

    pub(crate) fn join(self, mut replies: Vec<Reply>) -> Reply {
        match self {
            Self::One => replies.remove(0),
            Self::List => Reply::Array(replies),
            Self::Sum => Reply::count(replies.iter().filter(|reply| **reply == Reply::Integer(1)).count()),
            Self::Pairs => OK,
        }
    }
}

impl OnKeys {
    /// Returns whether the command, with these arguments, replaces a key regardless of the key's current value.
    pub(crate) fn is_blind(self, args: &[Bytes], now_ms: u64) -> bool {
        let mut cell = Cell::new(Body::Tombstone, now_ms);
        matches!(self.method, Method::Write)
            && (self.step)(&mut cell, args).is_ok()
            && cell.was_written
            && !cell.was_read
    }

    /// Applies a command, by doing `step` to each key with its arguments.
    pub(crate) fn apply(self, args: &[Bytes], mut step: impl FnMut(&Bytes, &[Bytes]) -> Answer) -> Answer {
        self.shape.check(args)?;
        let replies = self.shape.split(args).map(|part| step(&part[0], &part[1..]));
        Ok(self.shape.join(replies.collect::<Result<_, _>>()?))
    }
}

/// The answer to a command on one key.
pub(crate) struct Done {
    pub(crate) answer: Answer,
    pub(crate) rest: Option<Rest>,
    /// The size of the answer in memory.
    pub(crate) bytes: usize,
    _held: Unread,
}

impl Caller {
    /// Runs a command on one key.
    pub(crate) async fn run_one(self: &Arc<Self>, command: OnKeys, args: &[Bytes]) -> Done {
        let (mut rest, mut held_since) = (None, None);
        let answer = loop {
            match self.run(command, &args[0], &args[1..], &mut rest).await {
                Err(error) if self.waits_for_holder(&error, &mut held_since) => {}
                answer => break answer,
            }
        };
        self.done(answer, rest)
    }

    /// Wraps an answer, which counts as the connection's memory while it waits for earlier ones.
    pub(super) fn done(&self, answer: Answer, rest: Option<Rest>) -> Done {
        let bytes = answer.as_ref().map_or(0, Reply::bytes);
        Done { answer, rest, bytes, _held: self.slot.hold(bytes) }
    }

    async fn run(
        self: &Arc<Self>,
        command @ OnKeys { step, method, .. }: OnKeys,
        key: &Bytes,
        args: &[Bytes],
        rest: &mut Option<Rest>,
    ) -> Answer {
        let atomically = || Box::pin(self.run_atomically(command, [std::slice::from_ref(key), args].concat()));
        if !matches!(method, Method::Rewrite) && self.gateway.locks.may_have_any() && !self.is_direct() {
            let bucket = self.bucket.name();
            let target = if method.writes() { Target::key(bucket, key) } else { Target::reads(bucket) };
            Box::pin(self.gateway.wait_for_locks(None, &[target])).await;
        }
        let reply = match method {
            Method::Search | Method::Rewrite => return atomically().await,
            Method::Read => return self.read(step, key, args).await,
            Method::Peek => return Box::pin(self.peek(step, key, args)).await,
            Method::Query(plan) => return Box::pin(self.query(plan(args), key, args, rest)).await,
            Method::Scan(kind) => return Box::pin(self.scan_entries(kind, key, args)).await,
            Method::Edit(plan) => {
                let Ok(edit) = plan(args) else { return Box::pin(self.peek(step, key, args)).await };
                let is_large =
                    check_commands(std::slice::from_ref(&edit.0)) == Err(Reason::Excess(Excess::CommandEntries));
                if is_large && !self.is_direct() {
                    return atomically().await;
                }
                return Box::pin(self.edit(key, edit)).await;
            }
            Method::Merge => Box::pin(self.merge(step, key, args)).await?,
            Method::Add(sign) if self.merges_counts() || self.is_direct() => {
                return Box::pin(self.edit(key, counted(sign, args)?)).await;
            }
            Method::Add(sign) => self.change_blindly(key, Blind::Add(amount(sign, args)?)).await?.map(Reply::Integer),
            Method::Append => match self.bucket.append(key, args[0].clone()).await {
                Err(error) if is_inapplicable(&error) => None,
                length => Some(Reply::count(length?)),
            },
            Method::Write => {
                // A dry run shows whether the command depends on the current value.
                let mut trial = Cell::new(Body::Tombstone, self.gateway.node.now_ms());
                let answer = step(&mut trial, args);
                // A bucket that refuses blind writes takes a direct call's write as a compare-and-set.
                if !trial.was_read && (!self.is_direct() || self.takes_blind_writes()) {
                    if trial.was_written {
                        self.change_blindly(key, Blind::Write(trial.into_body())).await?;
                    }
                    return answer;
                }
                None
            }
        };
        if let Some(reply) = reply {
            return Ok(reply);
        }
        Box::pin(self.update(step, key, args)).await
    }

    /// Reads and writes a key, as a transaction. A node's own operation takes over where that cannot succeed, and where
    /// the transaction's read would need a round of its own. Of a key with siblings, a node runs only a delete.
    async fn update(self: &Arc<Self>, step: Step, key: &Bytes, args: &[Bytes]) -> Answer {
        let native = {
            // The cell may become large, so drop it before the command waits.
            let mut trial = Cell::new(Body::Tombstone, self.gateway.node.now_ms());
            step(&mut trial, args).ok().and(trial.native)
        };
        let run_natively = async |edit| self.send(&self.bucket.clone().at_level(Level::Linearizable), key, edit).await;
        let transact = |has_fallback| {
            let (name, args) = ((self.db, key.clone()), args.to_vec());
            Box::pin(self.transact(JobKind::Update { has_fallback }, vec![(name.clone(), true)], move |space| {
                let cell = space.cell_in(name.clone())?;
                // A compare-and-set that fails would load the entries.
                if has_fallback && cell.is_paged() { Err(Error::Contended) } else { step(cell, &args) }
            }))
        };
        let Some(edit) = native else { return transact(false).await };
        if !self.has_eventual_value(key) {
            match transact(true).await {
                Err(error) if error == Error::Contended || error == SIBLINGS || error.is_disk_full() => {}
                answer => return answer,
            }
        }
        match Box::pin(run_natively(edit)).await {
            Err(error) if error == SIBLINGS && self.shows_newest() => transact(false).await,
            answer => answer,
        }
    }

    async fn read(&self, step: Step, key: &Bytes, args: &[Bytes]) -> Answer {
        if !self.is_direct()
            && let Some(found) = self.direct_read(self.db, key).run(&self.gateway.node).await?
        {
            self.check_siblings(self.db, found.values)?;
            let now_ms = found.body.expires_ms().map_or(0, |_| self.gateway.node.now_ms());
            return step(&mut Cell::new(found.body, now_ms), args);
        }
        let read = self.bucket.get(key).await?;
        step(&mut self.cell(read.siblings())?, args)
    }

    async fn peek(&self, step: Step, key: &Bytes, args: &[Bytes]) -> Answer {
        let cell = |siblings: &[Sibling]| self.cell(siblings);
        peek(&self.bucket, key, cell, |cell| step(cell, args)).await
    }

    /// Sets `rest` if the reply is only the first page.
    async fn query(&self, asked: Asked, key: &Bytes, args: &[Bytes], rest: &mut Option<Rest>) -> Answer {
        let begun = asked?.begin(&self.bucket, key).await?;
        self.check_siblings(self.db, begun.siblings())?;
        let mut held = Vec::new();
        let hold = |bytes| held.push(self.slot.hold(bytes));
        if self.is_direct() {
            return begun.whole(args, hold).await;
        }
        let (reply, more) = begun.streamed(args, hold).await?;
        *rest = more;
        Ok(reply)
    }

    async fn edit(&self, key: &Bytes, edit: Edit) -> Answer {
        if self.has_eventual_deletes()
            && let Some(reply) = Box::pin(self.edit_eventually(key, &edit)).await?
        {
            return Ok(reply);
        }
        self.send(&self.bucket, key, edit).await
    }

    /// Has a node run a command. A direct call's command merges only where that of a client does.
    async fn send(&self, bucket: &Bucket, key: &Bytes, edit: Edit) -> Answer {
        let (answer, write) = (edit.answer(), bucket.edit(key, edit.0));
        let written = match &self.direct {
            Some(direct) => direct.name.and_then(IdempotencyKey::retried).into_iter().fold(write, Write::op_id),
            None => write.merging(),
        }
        .await;
        answer(written.inspect(|written| self.note_level(written.level())))
    }

    pub(crate) fn merges_counts(&self) -> bool {
        self.gateway.property(self.bucket.name(), |rules| rules.counts) == Some(Counts::Merge)
    }
}

/// Plans `INCR` or a similar command as an edit that nodes run at any level.
pub(crate) fn counted(sign: i64, args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Add(Counter::Value, amount(sign, args)?), number))
}

impl Edit {
    /// Returns the function that turns a node's result into the answer of Redis.
    pub(crate) fn answer(&self) -> impl FnOnce(Result<Written, ClientError>) -> Answer + use<> {
        let (is_string, reply) = (self.0.kind().is_none(), self.1);
        move |written| match written {
            Ok(written) => Ok(reply(written.result().cloned().unwrap_or_default())),
            Err(error) => Err(match error.reason().filter(|_| is_inapplicable(&error)) {
                Some(Reason::Inapplicable { why: Inapplicable::NotANumber }) if is_string => NO_INTEGER,
                Some(Reason::Inapplicable { why }) => (*why).into(),
                _ => error.into(),
            }),
        }
    }
}

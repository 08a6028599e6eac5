//! The calls of clients: the requests and replies of [`quorate_protocol::api::message`], and how a trace shows them.

use std::fmt;

use bytes::Bytes;
use quorate_protocol::api::message::{
    ChangeReply, ChangeRequest, Changed, CommitReply, CommitRequest, CountReply, KeyPart, OutcomeReply, OutcomeRequest,
    QueryReply, QueryRequest, ReadReply, ReadRequest, ScanReply, ScanRequest, SettleRequest, Sibling, WriteContext,
    WriteReply, WriteRequest,
};
use quorate_protocol::api::snapshot::{SnapshotId, SnapshotReply, SnapshotRequest};
use quorate_protocol::client::retry::Sending;
use quorate_protocol::paxos::operation::Decision;
use quorate_protocol::paxos::{Change, Confirmation, Expect, Function, Token};
use quorate_protocol::transaction::bulk::Source;
use quorate_protocol::transaction::listing::{KeyRange, Listing};
use quorate_protocol::{Attempt, Body, BootId, Context, Level, OpId, SealedContext, Siblings};

use crate::message::{Address, BUCKET, Key, or};

/// The id of a call, by which its issuer matches an answer to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Call {
    pub(crate) issuer: Address,
    pub(crate) by: Caller,
    pub(crate) operation: u64,
    pub(crate) sending: Sending,
}

/// The kind of caller at the issuer's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Caller {
    Client,
    Teller,
    Scanner(usize),
    /// A process of a node that forwards.
    Node(BootId),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Request {
    Read(ReadRequest),
    Query(QueryRequest),
    /// A gateway's read of the last chosen state from the replica in its own process.
    LastChosen(Bytes),
    /// A gateway lists all keys for a transaction.
    List(KeyRange),
    Write(WriteRequest),
    Change(ChangeRequest),
    Outcome(OutcomeRequest),
    Scan(ScanRequest),
    Count(ScanRequest),
    Commit(CommitRequest),
    Settle(SettleRequest),
    Snapshot(SnapshotId, SnapshotRequest),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    /// The reply to a read, with the siblings from which it was made, for the checkers.
    Read(ReadReply, Siblings),
    Query(QueryReply),
    LastChosen(Option<(Token, Vec<Sibling>, Source)>),
    List(Listing),
    Write(WriteReply),
    Change(ChangeReply),
    Outcome(OutcomeReply),
    Scan(ScanReply),
    Count(CountReply),
    Commit(CommitReply),
    Snapshot(SnapshotReply),
}

/// The fields that every write and change has.
#[derive(Clone, Debug)]
pub(crate) struct Mutation {
    pub(crate) key: Key,
    pub(crate) op: OpId,
    pub(crate) attempt: Attempt,
    pub(crate) session: Option<SealedContext>,
    pub(crate) micros_left: u64,
    pub(crate) confirmed: Option<Confirmation>,
}

impl Mutation {
    pub(crate) fn write(self, level: Level, body: Body, context: WriteContext) -> WriteRequest {
        let Self { key, op, attempt, session, micros_left, confirmed } = self;
        let (ttl_ms, fence, begin_by, edit) = Default::default();
        WriteRequest {
            bucket: BUCKET,
            key: key.name(),
            body,
            ttl_ms,
            fence,
            context,
            level: Some(level),
            op,
            attempt,
            session,
            micros_left,
            begin_by,
            edit,
            confirmed,
        }
    }

    /// Builds the request for a change as the real client does: a put becomes a write, and a fencing token goes into
    /// its own field.
    pub(crate) fn change(self, change: &Change) -> Request {
        let fence = if let Change::Fenced { fence, .. } = change { Some(*fence) } else { None };
        let (bucket, change, ttl_ms) = (BUCKET, change.without_fence().clone(), None);
        if let Change::Write(body) = change {
            return Request::Write(WriteRequest {
                fence,
                ..self.write(Level::Linearizable, body, WriteContext::Blind)
            });
        }
        let (key, Self { op, attempt, session, micros_left, confirmed, .. }) = (self.key.name(), self);
        let request =
            ChangeRequest { bucket, key, change, ttl_ms, fence, op, attempt, session, micros_left, confirmed };
        Request::Change(request)
    }
}

impl Request {
    pub(crate) fn read(key: Key, level: Level, seen: Option<SealedContext>, micros_left: u64) -> Self {
        Self::Read(ReadRequest {
            bucket: BUCKET,
            key: key.name(),
            level: Some(level),
            seen,
            micros_left,
            shows_newest: false,
        })
    }

    /// Returns the request's key, if the request is about one key.
    pub(crate) fn key(&self) -> Option<Key> {
        match self {
            Self::Read(ReadRequest { key, .. })
            | Self::LastChosen(key)
            | Self::Query(QueryRequest { read: ReadRequest { key, .. }, .. })
            | Self::Write(WriteRequest { key, .. })
            | Self::Change(ChangeRequest { key, .. })
            | Self::Outcome(OutcomeRequest { key, .. }) => Some(Key::named(key)),
            Self::List(_) | Self::Scan(_) | Self::Count(_) | Self::Commit(_) | Self::Settle(_) | Self::Snapshot(..) => {
                None
            }
        }
    }
}

pub(crate) fn values(siblings: &[Sibling]) -> Vec<Bytes> {
    siblings.iter().map(|sibling| sibling.value.clone()).collect()
}

/// Opens a context that a node has sealed.
pub(crate) fn opened(sealed: &SealedContext) -> Context {
    sealed.peek().expect("nobody forges a context here")
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.by {
            Caller::Client | Caller::Node(_) => write!(f, " ({}#{}.{})", self.issuer, self.operation, self.sending.0),
            Caller::Teller | Caller::Scanner(_) => Ok(()),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, at) =
            (self.key().unwrap_or(Key(0)), |level: &Option<Level>| level.expect("clients name their level"));
        if let Self::Write(WriteRequest { confirmed, fence, .. })
        | Self::Change(ChangeRequest { confirmed, fence, .. }) = self
        {
            confirmed.map_or(Ok(()), |it| write!(f, "confirmed {}.{}, ", it.lane, it.seq))?;
            fence.map_or(Ok(()), |fence| write!(f, "under {fence}, "))?;
        }
        match self {
            Self::Read(read) => write!(f, "get {key} at {}", at(&read.level)),
            Self::List(_) => f.write_str("list the keys"),
            Self::LastChosen(_) => write!(f, "get the last chosen version of {key}"),
            Self::Query(it) => write!(f, "query {key} at {}, {:?}", at(&it.read.level), it.paging),
            Self::Write(WriteRequest { edit: Some(edit), level, attempt, .. }) => {
                write!(f, "{:?} {key} at {}{}", edit.command, at(level), Retry(*attempt))
            }
            Self::Write(WriteRequest { body, level, attempt, .. }) if at(level) == Level::Linearizable => {
                write!(f, "{} {key} at linearizable{}", Doing(&Change::Write(body.clone())), Retry(*attempt))
            }
            Self::Write(WriteRequest { body, context, level, attempt, .. }) => {
                match body {
                    Body::Tombstone => write!(f, "delete {key} at {}{}", at(level), Retry(*attempt))?,
                    body => write!(f, "put {key} {} at {}{}", Putting(body), at(level), Retry(*attempt))?,
                }
                match context {
                    WriteContext::Seen(context) => write!(f, " having seen {}", opened(context)),
                    WriteContext::Blind => f.write_str(" blindly"),
                    WriteContext::Concurrent => f.write_str(" beside all others"),
                }
            }
            Self::Change(it) => write!(f, "{} {key} at linearizable{}", Doing(&it.change), Retry(it.attempt)),
            Self::Outcome(it) => write!(f, "{} {key}", if it.settle { "settle" } else { "outcome of" }),
            Self::Scan(it) => {
                write!(f, "scan from {} at {}", or(it.range.after.as_deref(), "the start"), at(&it.level))
            }
            Self::Count(it) => write!(f, "count of k{} at {}", it.partition.map_or(0, |it| it.0), at(&it.level)),
            Self::Commit(commit) => {
                write!(f, "commit {} try {}:", ShortId(commit.id), commit.attempt.0)?;
                commit.parts.iter().try_for_each(|KeyPart { key, part, .. }| {
                    let does = match (&part.expect, &part.update) {
                        (None, None) => "get",
                        (Some(_), None) => "check",
                        (None, Some(_)) => "change",
                        (Some(_), Some(_)) => "check and change",
                    };
                    write!(f, " {} {does}", Key::named(&key.key))
                })
            }
            Self::Snapshot(id, request) => write!(f, "snapshot {:x}: {request:?}", id.0),
            Self::Settle(transaction) => write!(f, "settle {}", ShortId(transaction.id)),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.clone() {
            Self::Read(ReadReply { siblings, context, token, .. }, _) => {
                f.write_str(if siblings.is_empty() { "holds nothing" } else { "holds" })?;
                siblings.iter().try_for_each(|it| write!(f, " {} ({})", it.value.escape_ascii(), it.dot))?;
                write!(f, " {}", opened(&context))?;
                token.map_or(Ok(()), |token| write!(f, " version {token}"))
            }
            Self::Write(WriteReply { token: Some(token), result, .. })
            | Self::Change(ChangeReply { changed: Changed::Applied { result }, token, .. })
            | Self::Outcome(OutcomeReply::Applied { token: Some(token), result }) => {
                Shown(&Decision::Applied { token, result }).fmt(f)
            }
            Self::List(it) => write!(f, "lists {} keys", it.existing().count()),
            Self::LastChosen(it) => write!(f, "knows {:?}", it.as_ref().map(|(token, ..)| token.to_string())),
            Self::Query(it) => write!(f, "answers {:?} {}", it.answers, opened(&it.read.context)),
            Self::Write(written) => write!(f, "written {}", opened(&written.context)),
            Self::Change(ChangeReply { changed: Changed::Conflict { current, recorded }, token, .. }) => {
                Shown(&Decision::Conflict { token, current, recorded }).fmt(f)
            }
            Self::Outcome(OutcomeReply::Applied { .. }) => f.write_str("applied"),
            Self::Outcome(OutcomeReply::NotApplied(why)) => write!(f, "not applied: {why}"),
            Self::Outcome(OutcomeReply::Unknown(why)) => write!(f, "unknown: {why}"),
            Self::Scan(page) => {
                f.write_str("page")?;
                page.keys.iter().try_for_each(|it| write!(f, " {}", Key::named(&it.key)))?;
                page.next.map_or(Ok(()), |next| write!(f, ", go on behind {}", Key::named(&next)))
            }
            Self::Count(it) => write!(f, "{} keys, {} partitions left", it.keys, it.left.len()),
            Self::Snapshot(SnapshotReply::Begun { directories, .. }) => write!(f, "snapshot of {directories:?}"),
            Self::Snapshot(reply) => write!(f, "{reply:?}"),
            Self::Commit(CommitReply::Committed(_)) => f.write_str("committed"),
            Self::Commit(CommitReply::Aborted(why)) => write!(f, "aborted: {why:?}"),
        }
    }
}

/// Shows a transaction's id in a trace: the transaction client, its request slot, and the sequence number in that slot.
pub(crate) struct ShortId(pub(crate) OpId);

impl fmt::Display for ShortId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}.{}.{}", self.0.client.0 % 1_000, self.0.lane, self.0.seq)
    }
}

/// Displays a value, and whether the value expires.
struct Putting<'a>(&'a Body);

impl fmt::Display for Putting<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.value().map_or(&[][..], |value| value).escape_ascii())?;
        if self.0.expires_ms().is_some() { f.write_str(" for a while") } else { Ok(()) }
    }
}

pub(crate) struct Doing<'a>(pub(crate) &'a Change);

impl fmt::Display for Doing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Change::Identity => f.write_str("settle what there is of"),
            Change::Settle => f.write_str("settle"),
            Change::Vote(..) => f.write_str("vote"),
            Change::Piece { number, .. } => write!(f, "piece {number}"),
            Change::Poll => f.write_str("poll"),
            Change::Outcome { is_committed } => f.write_str(if *is_committed { "commit" } else { "abort" }),
            Change::Modify(Function::Log(change)) => write!(f, "{change:?}"),
            Change::Modify(Function::Edit(commands)) => write!(f, "{commands:?}"),
            Change::Fenced { fence, change } => write!(f, "{} under {fence}", Self(change)),
            Change::End { .. } => f.write_str("end the chain of"),
            Change::Write(Body::Tombstone) => f.write_str("delete"),
            Change::Write(body) => write!(f, "put {}", Putting(body)),
            Change::Cas { expect, body } => {
                match expect {
                    Expect::Token(token) => write!(f, "cas {token}")?,
                    Expect::Absent => f.write_str("cas absent")?,
                    Expect::Unapplied { op, .. } => write!(f, "cas without {op}")?,
                    Expect::Value(value) => write!(f, "cas {}", value.escape_ascii())?,
                }
                match body {
                    body @ (Body::Value(_) | Body::Expiring { .. } | Body::Typed(_)) => {
                        write!(f, " to {}", Putting(body))
                    }
                    Body::Tombstone => f.write_str(" to absent"),
                }
            }
            Change::Modify(Function::Increment(by)) => write!(f, "increment by {by}"),
            Change::Modify(Function::Append(tail)) => write!(f, "append {}", tail.escape_ascii()),
            Change::Modify(Function::IncrementUntil(by, _) | Function::IncrementWithin(by, _)) => {
                write!(f, "increment by {by}, and expire")
            }
            Change::Modify(Function::AppendUntil(tail, _)) => write!(f, "append {}, and expire", tail.escape_ascii()),
            Change::Modify(Function::SetIfGreater(than)) => write!(f, "set if greater {than}"),
            Change::Modify(Function::Expire(None)) => f.write_str("persist"),
            Change::Modify(Function::Expire(Some(_))) => f.write_str("expire"),
        }
    }
}

struct Retry(Attempt);

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_retry() { write!(f, ", attempt {}", self.0.number().0) } else { Ok(()) }
    }
}

pub(crate) struct Shown<'a>(pub(crate) &'a Decision);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Decision::Voted { token, .. } => write!(f, "yes, for version {token}"),
            Decision::Applied { token, result } => {
                write!(f, "applied, version {token}")?;
                result.as_ref().map_or(Ok(()), |result| write!(f, ", result {}", result.escape_ascii()))
            }
            Decision::Conflict { token, current, recorded } => {
                write!(f, "conflict{} at version {token}", if *recorded { "" } else { ", unrecorded," })?;
                let current = current.as_deref().unwrap_or_default();
                current.iter().try_for_each(|value| write!(f, " {}", value.escape_ascii()))
            }
            Decision::Inapplicable { why, .. } => why.fmt(f),
            Decision::Settled => f.write_str("settled"),
            Decision::Superseded => f.write_str("superseded"),
            Decision::TooOld { .. } => f.write_str("too old"),
            Decision::TooNew => f.write_str("too new"),
            Decision::Crowded => f.write_str("crowded"),
        }
    }
}

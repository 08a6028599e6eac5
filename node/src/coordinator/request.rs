//! Coordinator requests: their operations, validation and responses.

use bytes::Bytes;
use quorate_protocol::api::collection::Command;
use quorate_protocol::api::failure::{Reason, Receipt, Sized};
use quorate_protocol::api::validate::{
    check_body, check_commands, check_function, check_length, check_ttl, check_write,
};
use quorate_protocol::paxos::PaxosState;
use quorate_protocol::paxos::operation::Done;
use quorate_protocol::paxos::state::{Function, Token};
use quorate_protocol::quorum::read::ReadAnswer;
use quorate_protocol::quorum::write::Written;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::replica::{Refusal, Seen};
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::{Attempt, Body, BucketProperties, Context, Level, OpId, Tick, paxos};

/// The refusal of a time to live for a function that cannot set one. Clients refuse that themselves, with a reason.
const NO_EXPIRY: Reason = Reason::Refused { refusal: Refusal::Malformed };

/// A client's request about the key `K`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<K> {
    /// The key that the request reads or writes.
    pub key: K,
    /// The consistency level of the request.
    pub level: Level,
    /// The latest time at which to answer.
    pub deadline: Tick,
    /// The operation.
    pub operation: Operation,
}

/// The operation that a request performs on its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads the key. The answer covers the context `seen`.
    Read {
        /// The context that the reader's session has seen, if that session has seen the key.
        seen: Option<Context>,
    },
    /// Put or delete below linearizable.
    Write {
        /// The operation id.
        op: OpId,
        /// Whether an earlier attempt may have had an effect.
        attempt: Attempt,
        /// The last tick at which the write may begin, that is, read the versions that it replaces.
        begin_by: Option<Tick>,
        /// The versions that the write replaces.
        seen: Seen,
        /// The context that the writer's session has seen, if a blind write can replace those versions.
        session: Context,
        /// The content that the write stores.
        body: Body,
    },
    /// Change a collection or a counter below linearizable.
    Edit {
        /// The operation id.
        op: OpId,
        /// Whether an earlier attempt may have had an effect.
        attempt: Attempt,
        /// The last tick at which the edit may begin.
        begin_by: Option<Tick>,
        /// The command that changes the collection or counter.
        command: Command,
        /// The number of milliseconds since the edit was first sent.
        age_ms: u64,
    },
    /// Change the key by consensus.
    Change {
        /// The operation id.
        op: OpId,
        /// Whether an earlier attempt may have had an effect.
        attempt: Attempt,
        /// The change to apply.
        change: paxos::Change,
    },
    /// A node's own change by consensus. It is idempotent, so it has no operation id.
    Own(paxos::Change),
}

impl<K> Request<K> {
    /// Reads the key's newest chosen state, and resolves any undecided one.
    pub fn linearizable_read(key: K, deadline: Tick) -> Self {
        Self { key, level: Level::Linearizable, deadline, operation: Operation::Read { seen: None } }
    }

    /// Ends a deleted key's Paxos register, see [`to_end`](quorate_anti_entropy::tombstones::to_end).
    pub fn end(key: K, deadline: Tick, before_ms: u64) -> Self {
        Self::own(key, deadline, paxos::Change::End { before_ms })
    }

    /// A change that this node itself wants, see [`Operation::Own`].
    pub fn own(key: K, deadline: Tick, change: paxos::Change) -> Self {
        Self { key, level: Level::Linearizable, deadline, operation: Operation::Own(change) }
    }
}

impl Operation {
    /// A change that a client asks for.
    ///
    /// # Errors
    /// Only a node may ask for this change, the change has a call or a field of its own, or it breaks a limit of logs.
    pub fn of_client(key: &[u8], op: OpId, attempt: Attempt, change: paxos::Change) -> Result<Self, Reason> {
        if let paxos::Change::Modify(function) = &change {
            check_function(key, function)?;
        }
        match change {
            paxos::Change::Identity
            | paxos::Change::Settle
            | paxos::Change::End { .. }
            | paxos::Change::Vote(..)
            | paxos::Change::Poll
            | paxos::Change::Piece { .. }
            | paxos::Change::Outcome { .. }
            | paxos::Change::Fenced { .. } => Err(Reason::Refused { refusal: Refusal::Malformed }),
            paxos::Change::Write(_) | paxos::Change::Cas { .. } | paxos::Change::Modify(_) => {
                Ok(Self::Change { op, attempt, change })
            }
        }
    }

    /// The operation id of a client's mutation.
    #[must_use]
    pub fn op(&self) -> Option<OpId> {
        match self {
            Self::Read { .. } | Self::Own(_) => None,
            Self::Write { op, .. } | Self::Edit { op, .. } | Self::Change { op, .. } => Some(*op),
        }
    }

    /// Returns which attempt of the operation this is.
    #[must_use]
    pub fn attempt(&self) -> Attempt {
        match self {
            Self::Read { .. } | Self::Own(_) => Attempt(0),
            Self::Write { attempt, .. } | Self::Edit { attempt, .. } | Self::Change { attempt, .. } => *attempt,
        }
    }

    /// The last tick at which an eventual write may begin.
    #[must_use]
    pub fn begin_by(&self) -> Option<Tick> {
        if let Self::Write { begin_by, .. } | Self::Edit { begin_by, .. } = self { *begin_by } else { None }
    }

    /// Validates an operation, and applies its level and extras. Every client write and change of one key passes here.
    ///
    /// # Errors
    /// A value is too long, a time to live is invalid, or the level or the bucket does not allow the operation.
    pub fn admit(
        self,
        level: Level,
        extras: Extras,
        bucket: WritePolicy<'_>,
        now_ms: impl Fn() -> u64,
    ) -> Result<Self, Reason> {
        self.expiring(extras.ttl_ms, now_ms)?.at(level, bucket)?.fenced(extras.fence)
    }

    /// Checks that the operation is valid at `level`. At `linearizable`, a put, delete or command becomes a change by
    /// consensus.
    fn at(self, level: Level, bucket: WritePolicy<'_>) -> Result<Self, Reason> {
        for value in self.values() {
            check_length(Sized::Value, value.len())?;
        }
        match &self {
            Self::Write { body, .. } => check_body(body)?,
            Self::Change { change, .. } => {
                if let paxos::Change::Write(body) | paxos::Change::Cas { body, .. } = change.without_fence() {
                    check_body(body)?;
                }
            }
            Self::Edit { op, attempt, command, .. } => {
                check_commands(std::slice::from_ref(command))?;
                check_write(level, true, bucket.write_mode, bucket.name)?;
                if level == Level::Linearizable {
                    let change = paxos::Change::Modify(Function::Edit(vec![command.clone()]));
                    return Ok(Self::Change { op: *op, attempt: *attempt, change });
                }
                if !command.merges() || (attempt.is_retry() && !command.is_repeatable()) {
                    return Err(Reason::NeedsConsensus);
                }
            }
            Self::Read { .. } | Self::Own(_) => {}
        }
        let Self::Write { op, attempt, begin_by, seen, session, body } = self else { return Ok(self) };
        check_write(level, seen == Seen::Blind, bucket.write_mode, bucket.name)?;
        bucket.check_blind(seen == Seen::Blind)?;
        if level != Level::Linearizable {
            return Ok(Self::Write { op, attempt, begin_by, seen, session, body });
        }
        Ok(Self::Change { op, attempt, change: paxos::Change::Write(body) })
    }

    /// Makes the operation's value expire after `ttl_ms`, if that is given.
    fn expiring(mut self, ttl_ms: Option<u64>, now_ms: impl Fn() -> u64) -> Result<Self, Reason> {
        let Some(ttl_ms) = ttl_ms else { return Ok(self) };
        let at_ms = expiry_ms(ttl_ms, now_ms())?;
        match &mut self {
            Self::Write { body, .. }
            | Self::Change { change: paxos::Change::Write(body) | paxos::Change::Cas { body, .. }, .. } => {
                *body = body.expiring(Some(at_ms));
            }
            Self::Change { change: paxos::Change::Modify(function), .. } => {
                *function = function.clone().until(Some(at_ms)).ok_or(NO_EXPIRY)?;
            }
            Self::Read { .. } | Self::Edit { .. } | Self::Change { .. } | Self::Own(_) => {}
        }
        Ok(self)
    }

    /// Makes the operation apply only if the key was not changed with a greater fencing token.
    fn fenced(self, fence: Option<Token>) -> Result<Self, Reason> {
        let Some(fence) = fence else { return Ok(self) };
        let Self::Change { op, attempt, change } = self else { return Err(Reason::FencedBelowLinearizable) };
        Ok(Self::Change { op, attempt, change: paxos::Change::Fenced { fence, change: Box::new(change) } })
    }

    /// Returns the values that the operation carries.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        let (put, change): (&[Bytes], _) = match self {
            Self::Read { .. } => (&[], None),
            Self::Write { body, .. } => (body.value().map_or(&[], std::slice::from_ref), None),
            Self::Edit { command, .. } => (command.values(), None),
            Self::Change { change, .. } | Self::Own(change) => (&[], Some(change)),
        };
        put.iter().chain(change.into_iter().flat_map(paxos::Change::values))
    }
}

fn expiry_ms(ttl_ms: u64, now_ms: u64) -> Result<u64, Reason> {
    Ok(now_ms.saturating_add(check_ttl(ttl_ms)?))
}

/// The options that a client may add to a write or a change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extras {
    /// The time to live of the written value, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// A fencing token: the write is applied only if the key was not changed with a greater token.
    pub fence: Option<Token>,
}

/// The write policy of a bucket.
#[derive(Clone, Copy, Debug)]
pub struct WritePolicy<'a> {
    /// The bucket's name, for error messages.
    pub name: &'a str,
    /// Whether the bucket accepts writes below linearizable.
    pub write_mode: WriteMode,
    /// Whether the bucket accepts writes without a context.
    pub blind_writes: bool,
}

impl<'a> WritePolicy<'a> {
    /// The policy of a bucket.
    #[must_use]
    pub fn of(bucket: &'a BucketProperties) -> Self {
        Self { name: bucket.name.as_str(), write_mode: bucket.write_mode, blind_writes: bucket.blind_writes }
    }

    /// Validates one key's part of a transaction, and applies its time to live.
    ///
    /// # Errors
    /// The bucket does not allow this kind of write, or the time to live is invalid.
    pub fn admit(self, mut part: Part, ttl_ms: Option<u64>, now_ms: u64) -> Result<Part, Reason> {
        if part.update.as_ref().and_then(Update::body).is_some() {
            self.check_blind(part.expect.as_ref().and_then(paxos::Expect::of_values).is_none())?;
        }
        if let Some(ttl_ms) = ttl_ms {
            let at_ms = expiry_ms(ttl_ms, now_ms)?;
            part.update = Some(part.update.and_then(|update| update.until(Some(at_ms))).ok_or(NO_EXPIRY)?);
        }
        Ok(part)
    }

    fn check_blind(self, is_blind: bool) -> Result<(), Reason> {
        if is_blind && !self.blind_writes {
            return Err(Reason::BlindWriteRefused { bucket: self.name.to_owned() });
        }
        Ok(())
    }
}

/// The response to a request that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The response to a read.
    Read(ReadAnswer),
    /// The response to a read at linearizable: the newest chosen state.
    State {
        /// The Paxos state of the key.
        state: PaxosState,
        /// The level that the read reached, and what each replica did.
        receipt: Receipt,
    },
    /// The response to a write.
    Written(Written),
    /// The response to a change, which was decided but not necessarily applied.
    Decided(Box<Done>),
}

impl Response {
    /// Returns the outcome of a change.
    ///
    /// # Panics
    /// If the request was no change.
    #[must_use]
    pub fn into_done(self) -> Done {
        let Self::Decided(done) = self else { unreachable!("a change is decided") };
        *done
    }

    /// The key's newest chosen state: what a linearizable read has found, or a change has left behind.
    ///
    /// # Panics
    /// If the request was at a weaker level.
    #[must_use]
    pub fn into_state(self) -> PaxosState {
        match self {
            Self::State { state, .. } => state,
            Self::Decided(done) => done.state,
            Self::Read(_) | Self::Written(_) => unreachable!("a linearizable operation finds a state"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::ClientId;
    use quorate_protocol::limits::TTL_MS_MAX;

    use super::*;

    #[test]
    fn a_time_to_live_becomes_a_moment_and_nothing_that_is_no_time_does() {
        let op = OpId { client: ClientId(1), lane: 0, seq: 1, issued_ms: 1 };
        let value = Bytes::from_static(b"v");
        let put = |body| Operation::Write {
            session: Context::empty(),
            op,
            attempt: Attempt(0),
            begin_by: None,
            seen: Seen::Blind,
            body,
        };
        let expiring = |operation: Operation, ttl_ms| operation.expiring(ttl_ms, || 1_000);
        let plain = put(Body::Value(value.clone()));
        assert_eq!(expiring(plain.clone(), None), Ok(plain.clone()));
        assert_eq!(expiring(plain.clone(), Some(5)), Ok(put(Body::Expiring { value, at_ms: 1_005 })));
        assert_eq!(expiring(put(Body::Tombstone), Some(5)), Ok(put(Body::Tombstone)));
        for ttl_ms in [0, TTL_MS_MAX + 1, u64::MAX] {
            assert_eq!(expiring(plain.clone(), Some(ttl_ms)), Err(Reason::InvalidTtl { ms_max: TTL_MS_MAX }));
        }
        let expire = |at_ms| Operation::Change {
            op,
            attempt: Attempt(0),
            change: paxos::Change::Modify(Function::Expire(at_ms)),
        };
        assert_eq!(expiring(expire(None), Some(5)), Ok(expire(Some(1_005))));
        assert_eq!(expiring(expire(None), None), Ok(expire(None)), "it stays");
    }
}

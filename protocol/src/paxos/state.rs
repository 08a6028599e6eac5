//! Paxos state: what the replicas of a key agree on, and how operations change it.
//!
//! **Promise.** Every function here is pure: a state, an operation and a ballot give the next state. The context of a
//! state only grows from state to state, so what was replaced is never live again; the token only grows, so it can
//! serve as a fencing token.
//!
//! **Rules.**
//! - *Absorb*: eventual versions that a majority of replicas hold enter the state before the operation is applied,
//!   which then has seen them. The sequence number grows exactly if that changed anything.
//! - *Expire*: values whose time is over leave the state before the operation is applied, by the proposer's clock. The
//!   sequence number grows if there were any. So two clients whose nodes' clocks differ see one order.
//! - *Put, delete*: the one live version is the new one; all others were seen, and are replaced.
//! - *Compare-and-set*: as a put, if what it expects holds; tombstones do not count as live values.
//! - *A function*: as a put of what it makes of the one live value, or of none. The value expires when it did before,
//!   unless the function is to change just that.
//! - *Commands on a collection*: they change the fields that they name. If that is none, the version stays.
//! - *With a fencing token*: as the change, unless the key was changed with a greater token before; then nothing. The
//!   greatest is part of the state. A delete without a token forgets it.
//! - *End*: if no value is live and no fencing token or vote is remembered, the register has no version any more. Its
//!   replicas may then remove their records, see [`KeyRecord::deleted`](crate::KeyRecord::deleted). A replica that has
//!   seen the end accepts no further state of this register.
//!
//! The ballot of a register's first state is its *incarnation*. A register that begins again, after the key was
//! forgotten, has a higher incarnation and different dots.
//!
//! Sources: *CASPaxos* §2.2 (change functions); Burrows, *Chubby* (OSDI'06) §2.4 (sequencers, here tokens).

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ballot::Ballot;
use super::dedup::{DedupTable, Recorded};
use crate::api::collection::{Command, Kind, Outline};
use crate::bounded::at_most;
use crate::defect::Defect;
use crate::ids::OpId;
use crate::limits::COMMANDS_MAX;
use crate::options::Options;
use crate::pages::Pager;
use crate::transaction::log::LogChange;
use crate::transaction::votes::{Part, Transaction, Update, Votes};
use crate::version::context::{Actor, Dot};
use crate::version::hlc::Hlc;
use crate::version::siblings::{Body, Siblings, Writer};

/// A Paxos state's version. Grows with every change of the key, also across delete and re-creation: a fencing token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Token {
    /// The ballot at which the register began.
    pub inc: Ballot,
    /// Changes since then.
    pub seq: u64,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.inc, self.seq)
    }
}

/// What a compare-and-set expects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Expect {
    /// The key has this version: nothing was ordered since.
    Token(Token),
    /// No value is live.
    Absent,
    /// Exactly one value is live, and it is this.
    Value(Bytes),
}

/// A read-modify-write that every node knows and computes alike.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Function {
    /// Adds to a decimal number; no value counts as 0.
    Increment(i64),
    /// Appends bytes; no value counts as empty. Its result is the new length in bytes.
    Append(Bytes),
    /// Puts a decimal number if it is greater than the value, or there is none.
    SetIfGreater(i64),
    /// Has the value expire at this time, in milliseconds since 1970, or never. Without a value it does nothing.
    Expire(Option<u64>),
    /// Changes the tail of a [log](crate::transaction::log).
    Log(LogChange),
    /// Applies all of these commands to a [collection](crate::api::collection), or none. Returns the last one's result.
    Edit(#[serde(deserialize_with = "at_most::<_, _, COMMANDS_MAX>")] Vec<Command>),
}

/// What a linearizable operation does to the key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Nothing: brings undecided and eventual versions into the register.
    Identity,
    /// Puts a value, or deletes.
    Write(Body),
    /// Puts a value, or deletes, if an expectation holds.
    Cas {
        /// What must hold.
        expect: Expect,
        /// What is put.
        body: Body,
    },
    /// Puts what a function makes of the value.
    Modify(Function),
    /// Resolves an operation: unless the state contains it, it will never be applied.
    Settle,
    /// Ends the register, if no value is live, no fencing token is remembered, and no operation that it remembers was
    /// issued at this time or later.
    End {
        /// In milliseconds since 1970.
        before_ms: u64,
    },
    /// Votes on a transaction, see [`votes`](crate::transaction::votes).
    Vote(Arc<Transaction>, Part),
    /// Returns the vote on a transaction to which another key has said yes. If there is none, it is no.
    Poll,
    /// Ends a transaction at this key.
    Outcome {
        /// Whether all its keys have voted yes.
        is_committed: bool,
    },
    /// Does this, unless the key was changed with a greater fencing token. It is never sent: nested a million times, it
    /// would overflow the decoder's stack. Serde skips it, so it must stay the last variant.
    #[serde(skip)]
    Fenced {
        /// The version of a lock at which its holder took it.
        fence: Token,
        /// What is to happen.
        change: Box<Change>,
    },
}

impl Change {
    /// The change that is applied if the fencing check passes.
    #[must_use]
    pub fn without_fence(&self) -> &Self {
        if let Self::Fenced { change, .. } = self { change } else { self }
    }

    /// Whether it ends a transaction. Such a change reads no value, and must never wait.
    #[must_use]
    pub fn ends_transaction(&self) -> bool {
        matches!(self, Self::Poll | Self::Outcome { .. })
    }

    /// The values that it carries.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        let (expect, body, function) = match self.without_fence() {
            Self::Write(body) => (None, Some(body), None),
            Self::Cas { expect, body } => (Some(expect), Some(body), None),
            Self::Modify(function) => (None, None, Some(function)),
            Self::Vote(_, Part { expect, update }) => {
                (expect.as_ref(), update.as_ref().and_then(Update::body), update.as_ref().and_then(Update::function))
            }
            _ => (None, None, None),
        };
        let expected = if let Some(Expect::Value(value)) = expect { Some(value) } else { None };
        expected.into_iter().chain(body.and_then(Body::value)).chain(function.into_iter().flat_map(Function::values))
    }
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// It changed the state, or had nothing to change; a function's result with it.
    Applied(Option<Bytes>),
    /// Its expectation did not hold.
    CasFailed,
    /// The function does not apply to what is there (several siblings, not a number, out of range). Nothing was
    /// changed.
    Inapplicable(Inapplicable),
}

/// Why a function does not apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Inapplicable {
    /// The key has siblings.
    #[error("the key has siblings; read it, merge them and compare-and-set with the token")]
    Siblings,
    /// The value is no decimal number that fits into 64 bits, or the result would not.
    #[error("the value is not a number that fits, or the result would not be")]
    NotANumber,
    /// The result would be longer than a value may be.
    #[error("the result would be longer than a value may be")]
    TooLong,
    /// The key was changed with a greater fencing token.
    #[error("a later holder of the lock has changed the key: this one has lost the lock")]
    LockLost,
    /// The key holds something else than a log.
    #[error("the key holds no log")]
    NotALog,
    /// The tail of a log is full.
    #[error("the log is full until its newest entries are copied; try again a little later")]
    LogFull,
    /// The key holds another type than the command is for.
    #[error("the key holds another type of value than the command is for")]
    WrongType,
    /// The command, or the collection after it, would be beyond a limit.
    #[error(
        "a command carries up to 1 MiB and rewrites up to 12 MiB; a collection holds 32 million entries and 4 GiB, \
         or 1 MiB until an upgrade is finalised; send fewer entries at once, or spread them over keys"
    )]
    CollectionFull,
    /// A sum or a count would be out of range.
    #[error("the sum would be out of range")]
    Overflow,
    /// Infinity and its opposite were added.
    #[error("the score would not be a number")]
    NoScore,
    /// There is no list to set a value in.
    #[error("there is no such list")]
    NoSuchKey,
    /// The list is shorter.
    #[error("the list has no such index")]
    NoSuchIndex,
    /// The context of a write has seen a part of a count.
    #[error("the key was counted since this context was read; read it again, or write without a context")]
    Counted,
    /// A command below `linearizable` has met entries or counts that have expired, or too many counts that merge.
    #[error("the key has expired, as far as this node knows; send the command at linearizable")]
    Expired,
}

/// One state of a key's register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PaxosState {
    /// The ballot at which this register began; zero before its first state.
    pub inc: Ballot,
    /// Changes since then.
    pub seq: u64,
    /// The versions; at most one of them was made by this register.
    pub siblings: Siblings,
    /// The operations it contains.
    pub once: DedupTable,
    /// The greatest fencing token with which the key was changed.
    pub fence: Option<Token>,
    /// Its votes on transactions.
    pub votes: Votes,
}

/// Who writes, when, under which ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Authorship {
    /// The ballot of the proposal.
    pub ballot: Ballot,
    /// The coordinator's clock, for display order.
    pub hlc: Hlc,
    /// The client's operation.
    pub op: Option<OpId>,
}

impl PaxosState {
    /// The version of this state.
    #[must_use]
    pub fn token(&self) -> Token {
        Token { inc: self.inc, seq: self.seq }
    }

    /// Most bytes that it takes on disk and wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// A ballot and the number of changes since.
        const TOKEN_BYTES: usize = 45;
        2 * TOKEN_BYTES + self.siblings.bytes() + self.once.bytes() + self.votes.bytes()
    }

    /// True before the first state of a register, and once it is ended.
    #[must_use]
    pub fn is_initial(&self) -> bool {
        self.inc.is_zero()
    }

    /// The values that a read shows. One that a retried put left under two dots is one value.
    pub fn values(&self) -> impl Iterator<Item = Bytes> {
        self.siblings.visible().into_iter().filter_map(|(_, version)| version.value().cloned())
    }

    /// The same with the entries of a paged collection, if they fit into a value.
    pub(super) fn whole_values(&self, pager: &Pager<'_>) -> Vec<Bytes> {
        self.siblings.whole(pager).visible().iter().filter_map(|(_, version)| version.value().cloned()).collect()
    }

    /// Whether a replica's eventual view knows of a write that this state has not seen. A removal leaves nothing live.
    #[must_use]
    pub fn lacks(&self, eventual: &Siblings) -> bool {
        !self.siblings.known().includes(eventual.known())
    }

    /// Merges eventual versions into the state, so that the next operation sees them.
    #[must_use]
    pub fn absorb(&self, eventual: &Siblings, ballot: Ballot) -> Self {
        let mut next = self.clone();
        if next.siblings.merge(eventual) {
            next.grow(ballot);
        }
        next
    }

    /// Takes out the values that have expired. The next operation then finds none.
    #[must_use]
    pub fn expire(&self, now_ms: u64, ballot: Ballot, options: Options, pager: &Pager<'_>) -> Cow<'_, Self> {
        if !self.siblings.has_expired(now_ms) || options.has(Defect::ExpiredKept) {
            return Cow::Borrowed(self);
        }
        let mut next = self.clone();
        next.grow(ballot);
        next.siblings.expire_as(now_ms, Dot { actor: Actor::Chain(next.inc), n: next.seq }, pager);
        Cow::Owned(next)
    }

    /// Applies an operation. The caller has absorbed the eventual versions first.
    #[must_use]
    pub fn apply(&self, change: &Change, author: Authorship, pager: &Pager<'_>) -> (Self, Effect) {
        let write = |body: &Body| (self.with(body, author, pager), Effect::Applied(None));
        match change {
            // The steps of a transaction have an operation id, and `votes` applies them.
            Change::Identity | Change::Settle | Change::Vote(..) | Change::Poll | Change::Outcome { .. } => {
                (self.clone(), Effect::Applied(None))
            }
            Change::End { before_ms } => (self.ended(*before_ms, author.ballot), Effect::Applied(None)),
            Change::Write(body) => write(body),
            Change::Cas { expect, body } if self.meets(expect, pager) => write(body),
            Change::Cas { .. } => (self.clone(), Effect::CasFailed),
            Change::Fenced { fence, .. } if self.fence.is_some_and(|greatest| *fence < greatest) => {
                (self.clone(), Effect::Inapplicable(Inapplicable::LockLost))
            }
            Change::Fenced { fence, change } => match self.apply(change, author, pager) {
                (next, effect @ Effect::Applied(_)) => (Self { fence: Some(*fence), ..next }, effect),
                unchanged => unchanged,
            },
            Change::Modify(function) => match self.modified(function, author, pager) {
                Ok((next, result)) => (next, Effect::Applied(result)),
                Err(inapplicable) => (self.clone(), Effect::Inapplicable(inapplicable)),
            },
        }
    }

    /// The same state. If its register has not begun, it begins at `ballot`.
    #[must_use]
    pub fn begun(&self, ballot: Ballot) -> Self {
        let inc = if self.is_initial() { ballot } else { self.inc };
        Self { inc, ..self.clone() }
    }

    /// Records an operation's result. Any operation begins the register, if that has not begun.
    ///
    /// # Errors
    /// [`TableFull`](super::dedup::TableFull) if the table is full; the state must not be proposed.
    pub fn record(
        mut self,
        op: &OpId,
        recorded: Recorded,
        author: Authorship,
    ) -> Result<Self, super::dedup::TableFull> {
        if self.is_initial() {
            self.inc = author.ballot;
        }
        self.once.record(op, recorded, author.hlc.ms())?;
        Ok(self)
    }

    /// Ends the register, and keeps its versions and operations. The next change begins a new one. The end has a dot of
    /// its own, which tells a replica that the register has ended.
    fn ended(&self, before_ms: u64, ballot: Ballot) -> Self {
        let mut ended = self.clone();
        let is_needed = self.siblings.has_value() || self.outlives_values() || self.once.latest_ms() >= before_ms;
        if !(self.is_initial() || is_needed) {
            (ended.inc, ended.seq) = (Ballot::ZERO, 0);
            ended.siblings.cover(Dot { actor: Actor::Chain(ballot), n: 1 });
        }
        ended
    }

    /// Whether it has something that must stay although the key has no value: a fencing token, or a vote.
    #[must_use]
    pub fn outlives_values(&self) -> bool {
        self.fence.is_some() || !self.votes.is_empty()
    }

    /// Whether a replica with this eventual view knows that the state's register has ended.
    #[must_use]
    pub fn is_over(&self, eventual: &Siblings) -> bool {
        let is_later = |actor| matches!(actor, Actor::Chain(began) if began > self.inc);
        !self.is_initial() && eventual.context().each_actor().any(is_later)
    }

    /// Whether what a compare-and-set expects holds.
    #[must_use]
    pub fn meets(&self, expect: &Expect, pager: &Pager<'_>) -> bool {
        match expect {
            // Before the first change there is no version to know: a register may have begun meanwhile, to remember a
            // failure.
            Expect::Token(token) => *token == self.token() || (*token == Token::default() && self.seq == 0),
            Expect::Absent => self.values().next().is_none(),
            Expect::Value(value) => {
                let mut values = self.whole_values(pager).into_iter();
                values.next().as_ref() == Some(value) && values.next().is_none()
            }
        }
    }

    /// The next version. Its dot is in the context whether or not a version has it, so that the register's dots stay
    /// contiguous.
    fn grow(&mut self, ballot: Ballot) {
        if self.is_initial() {
            self.inc = ballot;
        }
        if let Cow::Owned(skipped) = self.past_lost_dots(ballot) {
            *self = skipped;
        }
        self.seq += 1;
        self.siblings.cover(Dot { actor: Actor::Chain(self.inc), n: self.seq });
    }

    /// The operation that makes the next version.
    fn writer(&self, author: Authorship) -> Writer {
        let inc = if self.is_initial() { author.ballot } else { self.inc };
        Writer::new(Dot { actor: Actor::Chain(inc), n: self.seq + 1 }, author.hlc, author.op)
    }

    /// The next version, which holds this.
    fn next(&self, siblings: Siblings, author: Authorship) -> Self {
        let inc = if self.is_initial() { author.ballot } else { self.inc };
        let fence = self.fence.filter(|_| siblings.has_value());
        Self { inc, seq: self.seq + 1, siblings, once: self.once.clone(), fence, votes: self.votes.clone() }
    }

    /// One new version in place of all that is there.
    fn with(&self, body: &Body, author: Authorship, pager: &Pager<'_>) -> Self {
        let base = self.past_lost_dots(author.ballot);
        base.next(base.siblings.for_replacing(pager).replaced(body, base.writer(author)), author)
    }

    /// The state after a function, and its result.
    fn modified(
        &self,
        function: &Function,
        author: Authorship,
        pager: &Pager<'_>,
    ) -> Result<(Self, Option<Bytes>), Inapplicable> {
        let edit = |commands: &[Command]| {
            let base = self.past_lost_dots(author.ballot);
            // What has expired was taken out before.
            let edited = base.siblings.edited(commands, base.writer(author), 0, pager)?;
            Ok((if edited.has_changed() { base.next(edited.after, author) } else { self.clone() }, Some(edited.result)))
        };
        if let Function::Edit(commands) = function {
            return edit(commands);
        }
        let versions = self.siblings.visible();
        let body = versions.last().map_or(&Body::Tombstone, |(_, version)| &version.body);
        match (function, Kind::of(body.media_type()).or_else(|| Some(Outline::of(body)?.kind))) {
            (Function::Expire(at_ms), Some(_)) => edit(&[Command::Expire(*at_ms)]),
            (_, Some(_)) => Err(Inapplicable::WrongType),
            _ if versions.len() > 1 => Err(Inapplicable::Siblings),
            _ => {
                let made = self.compute(function, body)?;
                let result = made.as_ref().unwrap_or(body).value().map(|value| function.result(value));
                Ok((made.map_or_else(|| self.clone(), |body| self.with(&body, author, pager)), result))
            }
        }
    }

    /// The value after a function; `None` if it is unchanged.
    fn compute(&self, function: &Function, body: &Body) -> Result<Option<Body>, Inapplicable> {
        let value = body.value();
        let number = || value.map_or(Ok(None), |value| number(value).map(Some));
        match function {
            Function::Increment(by) => {
                let sum = number()?.unwrap_or(0).checked_add(*by).ok_or(Inapplicable::NotANumber)?;
                Ok(Some(body.holding(Bytes::from(sum.to_string()))))
            }
            Function::SetIfGreater(than) => {
                let stays = number()?.is_some_and(|current| current >= *than);
                Ok((!stays).then(|| body.holding(Bytes::from(than.to_string()))))
            }
            Function::Append(tail) => {
                let head = value.map_or(&[][..], |value| value);
                if head.len() + tail.len() > crate::limits::VALUE_BYTES_MAX {
                    return Err(Inapplicable::TooLong);
                }
                Ok(Some(body.holding(Bytes::from([head, tail].concat()))))
            }
            Function::Expire(at_ms) => {
                Ok((value.is_some() && body.expires_ms() != *at_ms).then(|| body.expiring(*at_ms)))
            }
            Function::Log(change) => Ok(change.applied(value, self.token())?.map(|tail| body.holding(tail))),
            Function::Edit(_) => unreachable!("commands are applied to places"),
        }
    }
}

impl Function {
    /// The values that it carries.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        let (values, commands): (&[Bytes], &[Command]) = match self {
            Self::Append(tail) => (std::slice::from_ref(tail), &[]),
            Self::Log(LogChange::Push(entries)) => (entries, &[]),
            Self::Edit(commands) => (&[], commands),
            Self::Increment(_) | Self::SetIfGreater(_) | Self::Expire(_) | Self::Log(_) => (&[], &[]),
        };
        values.iter().chain(commands.iter().flat_map(Command::values))
    }

    /// The result when the function has made or left `value`: short, because it is remembered for retries.
    fn result(&self, value: &Bytes) -> Bytes {
        let length_or_number = match self {
            Self::Increment(_) | Self::SetIfGreater(_) => {
                number(value).expect("a function of numbers leaves a number").to_string()
            }
            Self::Append(_) => value.len().to_string(),
            // Says that a value existed.
            Self::Expire(_) => "1".to_owned(),
            Self::Log(change) => change.result(value).to_string(),
            Self::Edit(_) => unreachable!("commands tell their results themselves"),
        };
        Bytes::from(length_or_number)
    }
}

/// The number that a value is. Each number has one spelling, as in Redis: `007`, `+7` and `-0` are text.
///
/// # Errors
/// It is none, or does not fit.
pub fn number(value: &[u8]) -> Result<i64, Inapplicable> {
    let is_plain = matches!(value, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    let text = std::str::from_utf8(value).ok().filter(|_| is_plain);
    text.and_then(|text| text.parse().ok()).ok_or(Inapplicable::NotANumber)
}

#[cfg(test)]
mod tests {
    use quorate_ring::{NodeId, RingEpoch};

    use super::*;
    use crate::ids::{BootId, ClientId, KeyEpoch};
    use crate::version::context::{Context, DOT_MAX};
    use crate::version::siblings::Version;

    fn author(counter: u64) -> Authorship {
        let ballot = Ballot { epoch: RingEpoch(1), counter, node: NodeId(1), boot: BootId(1) };
        Authorship { ballot, hlc: Hlc::at_ms(counter), op: None }
    }

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn applied(state: &PaxosState, change: &Change, counter: u64) -> PaxosState {
        let (next, effect) = state.apply(change, author(counter), &Pager::none());
        assert!(matches!(effect, Effect::Applied(_)), "{effect:?}");
        next
    }

    fn eventual(n: u64, value: &'static str) -> Siblings {
        let dot = Dot { actor: Actor::Node { node: NodeId(2), epoch: KeyEpoch(1) }, n };
        let version = Version { body: Body::Value(bytes(value)), hlc: Hlc(1), op: None };
        Siblings::delta(Context::empty(), dot, version)
    }

    fn shown(state: &PaxosState) -> Vec<&'static [u8]> {
        state.values().map(|value| &*value.to_vec().leak()).collect()
    }

    /// A million zeros before a number were once returned, and remembered for every client that had asked.
    #[test]
    fn what_a_function_returns_is_short_however_long_its_value_is() {
        let long = Bytes::from(format!("{}5", "0".repeat(10_000)));
        let state = applied(&PaxosState::default(), &Change::Write(Body::Value(long)), 1);
        for function in [Function::SetIfGreater(1), Function::Increment(1)] {
            let (_, effect) = state.apply(&Change::Modify(function), author(2), &Pager::none());
            assert_eq!(effect, Effect::Inapplicable(Inapplicable::NotANumber));
        }
        let (_, appended) = state.apply(&Change::Modify(Function::Append(bytes("1"))), author(2), &Pager::none());
        assert_eq!(appended, Effect::Applied(Some(bytes("10002"))));
    }

    #[test]
    fn a_function_keeps_the_media_type_and_a_put_replaces_it() {
        let typed = |text, at_ms| Body::until(bytes(text), at_ms).typed("text/plain".to_owned().try_into().ok());
        let body = |state: &PaxosState| state.siblings.visible()[0].1.body.clone();
        let mut state = applied(&PaxosState::default(), &Change::Write(typed("1", None)), 1);
        for function in [Function::Expire(Some(9)), Function::Increment(1), Function::Append(bytes("0"))] {
            state = applied(&state, &Change::Modify(function), 2);
        }
        assert_eq!(body(&state), typed("20", Some(9)));
        assert_eq!(body(&applied(&state, &Change::Write(Body::Value(bytes("a"))), 3)).media_type(), None);
    }

    /// Every number as long as numbers get on the wire.
    #[test]
    fn no_state_takes_more_bytes_than_it_says() {
        let ballot =
            Ballot { epoch: RingEpoch(u64::MAX), counter: u64::MAX, node: NodeId(u64::MAX), boot: BootId(u32::MAX) };
        let op = |client| OpId { client: ClientId(client), lane: u16::MAX, seq: u64::MAX, issued_ms: u64::MAX };
        let author = Authorship { ballot, hlc: Hlc(u64::MAX), op: Some(op(u128::MAX)) };
        let mut state = PaxosState { inc: ballot, seq: DOT_MAX - 1, ..PaxosState::default() };
        let is_true = |state: &PaxosState| {
            let encoded = postcard::to_stdvec(state).expect("encodes").len();
            assert!(encoded <= state.bytes(), "{encoded} bytes, said to be {}", state.bytes());
            assert!(state.bytes() < 2 * encoded + 200, "{encoded} bytes, said to be {}", state.bytes());
        };
        is_true(&state);
        state = state.apply(&Change::Write(Body::Value(Bytes::from(vec![7; 300]))), author, &Pager::none()).0;
        is_true(&state);
        for n in 0..20 {
            let dot =
                |n| Dot { actor: Actor::Node { node: NodeId(u64::MAX - n), epoch: KeyEpoch(u64::MAX) }, n: DOT_MAX };
            let version = Version { body: Body::Value(Bytes::from(vec![7; 200])), hlc: Hlc(u64::MAX), op: author.op };
            state.siblings.merge(&Siblings::delta(Context::empty().with(dot(100 + n)), dot(n), version));
            let recorded = Recorded::Applied { token: state.token(), result: Some(Bytes::from(vec![7; 20])) };
            state = state
                .record(
                    &op(u128::MAX - u128::from(n)),
                    recorded,
                    Authorship { hlc: Hlc::at_ms(u64::MAX >> 20), ..author },
                )
                .expect("room");
            is_true(&state);
        }
    }

    fn expiring(value: &'static str, at_ms: u64) -> Change {
        Change::Write(Body::Expiring { value: bytes(value), at_ms })
    }

    #[test]
    fn what_has_expired_leaves_the_state_before_the_next_operation() {
        let options = Options::default();
        let put = applied(&PaxosState::default(), &expiring("a", 5), 1);
        assert!(
            matches!(put.expire(4, author(4).ballot, options, &Pager::none()), Cow::Borrowed(_)),
            "it has a millisecond left"
        );
        let expired = put.expire(5, author(5).ballot, options, &Pager::none()).into_owned();
        assert!(shown(&expired).is_empty() && expired.token() > put.token());
        assert!(expired.siblings.context().includes(put.siblings.context()));
        let both = put.siblings.clone().merged(&expired.siblings);
        assert!(both.visible().is_empty(), "whoever has the value still loses it");
        let again = applied(&expired, &Change::Cas { expect: Expect::Absent, body: Body::Value(bytes("b")) }, 6);
        assert_eq!(shown(&again), [b"b"]);
    }

    /// A client that has lost a lock may go on as if it held it.
    #[test]
    fn only_greater_fencing_tokens_change_a_key_until_somebody_deletes_it_without_one() {
        let fence = |counter| Token { inc: author(counter).ballot, seq: 1 };
        let fenced = |counter, change| Change::Fenced { fence: fence(counter), change: Box::new(change) };
        let put = |value| Change::Write(Body::Value(bytes(value)));
        let second = applied(&applied(&PaxosState::default(), &put("a"), 1), &fenced(7, put("b")), 2);
        assert_eq!((shown(&second), second.fence), (vec![&b"b"[..]], Some(fence(7))));
        let lost = Effect::Inapplicable(Inapplicable::LockLost);
        assert_eq!(second.apply(&fenced(6, put("late")), author(3), &Pager::none()), (second.clone(), lost.clone()));
        let again = applied(&second, &fenced(7, put("c")), 3);
        let failed = Change::Cas { expect: Expect::Absent, body: Body::Value(bytes("d")) };
        assert_eq!(again.apply(&fenced(8, failed), author(4), &Pager::none()), (again.clone(), Effect::CasFailed));

        let deleted = applied(&again, &fenced(7, Change::Write(Body::Tombstone)), 4);
        assert_eq!(applied(&deleted, &Change::End { before_ms: u64::MAX }, 5), deleted, "it is still to be remembered");
        assert_eq!(deleted.apply(&fenced(6, put("late")), author(5), &Pager::none()).1, lost);
        let forgotten = applied(&deleted, &Change::Write(Body::Tombstone), 5);
        assert_eq!(shown(&applied(&forgotten, &fenced(6, put("another lock")), 6)), [b"another lock"]);
    }

    #[test]
    fn functions_keep_the_time_at_which_a_value_expires_but_for_the_one_that_changes_it() {
        let expires = |state: &PaxosState| state.siblings.expires_ms();
        let modify = |state: &PaxosState, function, counter| applied(state, &Change::Modify(function), counter);
        let counter = modify(&applied(&PaxosState::default(), &expiring("1", 50), 1), Function::Increment(1), 2);
        assert_eq!((shown(&counter), expires(&counter)), (vec![&b"2"[..]], Some(50)));
        let later = modify(&counter, Function::Expire(Some(90)), 3);
        assert_eq!((shown(&later), expires(&later)), (vec![&b"2"[..]], Some(90)));
        let stays = modify(&later, Function::Expire(None), 4);
        assert_eq!((shown(&stays), expires(&stays)), (vec![&b"2"[..]], None));
        assert_eq!(modify(&stays, Function::Expire(None), 5), stays, "nothing to change");
        let said =
            |state: &PaxosState| state.apply(&Change::Modify(Function::Expire(Some(9))), author(6), &Pager::none()).1;
        assert_eq!(said(&stays), Effect::Applied(Some(bytes("1"))));
        assert_eq!(said(&PaxosState::default()), Effect::Applied(None), "there is no value");
    }

    #[test]
    fn the_first_change_begins_an_incarnation_and_tokens_grow_through_a_delete() {
        let first = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 3);
        assert_eq!(first.token(), Token { inc: author(3).ballot, seq: 1 });
        let deleted = applied(&first, &Change::Write(Body::Tombstone), 4);
        let again = applied(&deleted, &Change::Cas { expect: Expect::Absent, body: Body::Value(bytes("b")) }, 5);
        assert!(first.token() < deleted.token() && deleted.token() < again.token());
        assert_eq!((shown(&deleted), shown(&again)), (vec![], vec![&b"b"[..]]));
    }

    #[test]
    fn compare_and_set_by_token_by_value_and_by_absence() {
        let state = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
        let cas =
            |expect| state.apply(&Change::Cas { expect, body: Body::Value(bytes("b")) }, author(2), &Pager::none()).1;
        assert_eq!(cas(Expect::Token(state.token())), Effect::Applied(None));
        assert_eq!(cas(Expect::Token(Token::default())), Effect::CasFailed);
        assert_eq!(cas(Expect::Value(bytes("a"))), Effect::Applied(None));
        assert_eq!(cas(Expect::Value(bytes("x"))), Effect::CasFailed);
        assert_eq!(cas(Expect::Absent), Effect::CasFailed);
    }

    /// Found by a model: a register went on after its end, because two replicas did not tell a proposer of it. One had
    /// answered before it learnt the end, the other after it had removed its record. That replica then took no value of
    /// the key any more.
    #[test]
    fn a_chain_is_over_for_whoever_has_seen_its_end() {
        let end = Change::End { before_ms: 1 };
        let deleted = applied(
            &applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1),
            &Change::Write(Body::Tombstone),
            2,
        );
        let ended = applied(&deleted, &end, 3);
        let anew = applied(&ended, &Change::Write(Body::Value(bytes("b"))), 4);
        assert!(!deleted.is_over(&deleted.siblings));
        assert!(deleted.is_over(&ended.siblings) && deleted.is_over(&anew.siblings));
        assert!(!ended.is_over(&ended.siblings) && !anew.is_over(&ended.siblings) && !anew.is_over(&anew.siblings));
        assert_eq!(
            (applied(&ended, &end, 5), applied(&PaxosState::default(), &end, 5)),
            (ended, PaxosState::default())
        );
    }

    /// After a disaster recovery a replica showed later versions than it had accepted, and dropped the next write.
    #[test]
    fn a_write_after_a_recovery_does_not_reuse_the_dot_of_a_lost_state() {
        let put = |value| Change::Write(Body::Value(bytes(value)));
        let stale = applied(&PaxosState::default(), &put("old"), 1);
        let mut view = (2..6).fold(stale.clone(), |it, counter| applied(&it, &put("lost"), counter)).siblings;
        let absorbed = stale.absorb(&view, Ballot { epoch: RingEpoch(9_000), ..author(6).ballot });
        view.merge(&applied(&absorbed, &put("new"), 6).siblings);
        assert_eq!(shown(&PaxosState { siblings: view, ..stale }), [b"new"]);
    }

    /// An eventual write beside a register version makes siblings; the old token fails, the new one resolves them.
    #[test]
    fn absorbed_versions_change_the_token_and_are_replaced_by_what_comes_after() {
        let first = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
        assert!(first.lacks(&eventual(1, "e")));
        let both = first.absorb(&eventual(1, "e"), author(2).ballot);
        assert_eq!(shown(&both).len(), 2);
        assert!(!both.lacks(&eventual(1, "e")) && !both.meets(&Expect::Token(first.token()), &Pager::none()));
        assert!(!both.meets(&Expect::Value(bytes("a")), &Pager::none()), "not the only one");
        let resolved =
            applied(&both, &Change::Cas { expect: Expect::Token(both.token()), body: Body::Value(bytes("m")) }, 3);
        assert_eq!(shown(&resolved), vec![&b"m"[..]]);
        assert_eq!(
            resolved.absorb(&eventual(1, "e"), author(4).ballot),
            resolved,
            "a version that was replaced does not come back"
        );
    }

    /// A put below the linearizable level that its client sends again stands under two dots until a write replaces it.
    /// Reads showed one value; a compare-and-set that expected it got a conflict, and an increment failed on siblings.
    #[test]
    fn a_value_that_a_retried_put_left_under_two_dots_is_one_value() {
        let op = OpId { client: ClientId(1), lane: 0, seq: 1, issued_ms: 1 };
        let sent_through = |node| {
            let dot = Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n: 1 };
            Siblings::delta(
                Context::empty(),
                dot,
                Version { body: Body::Value(bytes("7")), hlc: Hlc(node), op: Some(op) },
            )
        };
        let state =
            PaxosState::default().absorb(&sent_through(1), author(1).ballot).absorb(&sent_through(2), author(1).ballot);
        assert_eq!((state.siblings.live_count(), shown(&state)), (2, vec![&b"7"[..]]));
        let cas = Change::Cas { expect: Expect::Value(bytes("7")), body: Body::Value(bytes("8")) };
        for change in [cas, Change::Modify(Function::Increment(1))] {
            let next = applied(&state, &change, 2);
            assert_eq!((next.siblings.live_count(), shown(&next)), (1, vec![&b"8"[..]]));
        }
    }

    /// However often eventual versions come in between, a context has one entry for the register.
    #[test]
    fn the_dots_of_a_chain_are_contiguous() {
        let first = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
        let both = first.absorb(&eventual(1, "e"), author(2).ballot);
        let last = applied(&both, &Change::Write(Body::Value(bytes("b"))), 3);
        assert_eq!((last.seq, last.siblings.context().len()), (3, 2), "{}", last.siblings.context());
    }

    #[test]
    fn absorbing_nothing_new_changes_nothing() {
        let state = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
        assert_eq!(state.absorb(&Siblings::empty(), author(2).ballot), state);
        assert_eq!(state.apply(&Change::Identity, author(2), &Pager::none()).0, state);
    }

    #[test]
    fn functions_compute_or_say_why_not() {
        let modify = |state: &PaxosState, function| state.apply(&Change::Modify(function), author(9), &Pager::none());
        let (one, effect) = modify(&PaxosState::default(), Function::Increment(1));
        assert_eq!((shown(&one), effect), (vec![&b"1"[..]], Effect::Applied(Some(bytes("1")))));
        assert_eq!(shown(&modify(&one, Function::Increment(-3)).0), vec![&b"-2"[..]]);
        assert_eq!(modify(&one, Function::Increment(i64::MAX)).1, Effect::Inapplicable(Inapplicable::NotANumber));
        assert_eq!(shown(&modify(&one, Function::Append(bytes("x"))).0), vec![&b"1x"[..]]);
        assert_eq!(shown(&modify(&one, Function::SetIfGreater(5)).0), vec![&b"5"[..]]);
        assert_eq!(modify(&one, Function::SetIfGreater(1)), (one.clone(), Effect::Applied(Some(bytes("1")))));
        let both = one.absorb(&eventual(1, "e"), author(2).ballot);
        assert_eq!(modify(&both, Function::Increment(1)), (both.clone(), Effect::Inapplicable(Inapplicable::Siblings)));
    }
}

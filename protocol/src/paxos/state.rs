//! Paxos state: what the replicas of a key agree on, and how operations change it.
//!
//! **Promise.** Every function here is pure: a state, an operation and a ballot give the next state. The context of a
//! state only grows from state to state, so what was replaced is never live again; the token only grows, so it can
//! serve as a fencing token.
//!
//! **Rules.**
//! - *Absorb*: eventual versions that a majority of replicas hold enter the state before the operation is applied,
//!   which then has seen them. The sequence number grows if that changed the values, or anything in a key that has
//!   none.
//! - *Expire*: values whose time is over leave the state before the operation is applied, by the proposer's clock. The
//!   sequence number grows if there were any. So two clients whose nodes' clocks differ see one order.
//! - *Put, delete*: the one live version is the new one; all others were seen, and are replaced. Only a put without a
//!   condition or a fencing token is [blind](crate::Version::is_blind).
//! - *Compare-and-set*: as a put, if what it expects holds; tombstones do not count as live values.
//! - *A function*: as a put of what it makes of the one live value, or of none. The value expires when it did before,
//!   unless the function names an expiry.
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
use std::convert::identity;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};

use super::ballot::Ballot;
use super::dedup::{DedupTable, Lookup, Recorded};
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
    /// The number of changes since the register began.
    pub seq: u64,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.inc, self.seq)
    }
}

/// The state that a compare-and-set expects the key to be in.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Expect {
    /// The key has this version: nothing was ordered since.
    Token(Token),
    /// No value is live.
    Absent,
    /// Exactly one value is live, and it equals these bytes.
    Value(Bytes),
    /// The key does not remember that it has applied an operation. So a write with a receipt recognises a first try
    /// that had no receipt. Since version 22.
    Unapplied {
        /// The operation.
        op: OpId,
        /// What must hold besides. This inner expectation names no operation.
        #[serde(deserialize_with = "of_values")]
        and: Option<Box<Expect>>,
    },
}

/// Decodes an expectation that names no operation. Nested a million times, it would overflow the decoder's stack.
fn of_values<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<Expect>>, D::Error> {
    #[derive(Deserialize)]
    enum OfValues {
        Token(Token),
        Absent,
        Value(Bytes),
    }
    Ok(Option::deserialize(deserializer)?.map(|expect| match expect {
        OfValues::Token(token) => Box::new(Expect::Token(token)),
        OfValues::Absent => Box::new(Expect::Absent),
        OfValues::Value(value) => Box::new(Expect::Value(value)),
    }))
}

impl Expect {
    /// Returns what is expected of the key's values or version, if anything.
    #[must_use]
    pub fn of_values(&self) -> Option<&Self> {
        if let Self::Unapplied { and, .. } = self { and.as_deref() } else { Some(self) }
    }

    /// Returns the value that the expectation carries.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        if let Self::Value(value) = self.of_values()? { Some(value) } else { None }
    }
}

/// A read-modify-write that every node knows and computes alike.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Function {
    /// Adds to a decimal number; no value counts as 0.
    Increment(i64),
    /// Appends bytes; no value counts as empty. Its result is the new length in bytes.
    Append(Bytes),
    /// Puts a decimal number if the number is greater than the value, or the key has no value.
    SetIfGreater(i64),
    /// Makes the value expire at this time, in milliseconds since 1970, or never. Does nothing if the key has no value.
    Expire(Option<u64>),
    /// Changes the tail of a [log](crate::transaction::log).
    Log(LogChange),
    /// Applies all of these commands to a [collection](crate::api::collection), or none. Returns the last one's result.
    Edit(#[serde(deserialize_with = "at_most::<_, _, COMMANDS_MAX>")] Vec<Command>),
    /// [`Increment`](Self::Increment) and [`Expire`](Self::Expire) in one step.
    IncrementUntil(i64, Option<u64>),
    /// [`Append`](Self::Append) and [`Expire`](Self::Expire) in one step.
    AppendUntil(Bytes, Option<u64>),
    /// [`Increment`](Self::Increment), which also makes the key expire at this time, unless it has an expiry. So a
    /// counter counts within a fixed window. Since version 22.
    IncrementWithin(i64, Option<u64>),
}

/// The change that a linearizable operation makes to a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Changes no value, but brings undecided and eventual versions into the register.
    Identity,
    /// Puts a value, or deletes.
    Write(Body),
    /// Puts a value, or deletes, if an expectation holds.
    Cas {
        /// The condition that must hold.
        expect: Expect,
        /// The value or tombstone to put.
        body: Body,
    },
    /// Applies a function to the value, and stores the result.
    Modify(Function),
    /// Resolves an operation: unless the state already contains the operation, the operation will never be applied.
    Settle,
    /// Ends the register, if no value is live, no fencing token is remembered, and no operation that it remembers was
    /// issued at this time or later.
    End {
        /// The time before which all remembered operations must have been issued, in milliseconds since 1970.
        before_ms: u64,
    },
    /// Votes on a transaction, see [`votes`](crate::transaction::votes).
    Vote(Arc<Transaction>, Part),
    /// Returns the key's vote on a transaction for which another key has voted yes. If the key has not voted, its vote
    /// is no.
    Poll,
    /// Ends a transaction at this key.
    Outcome {
        /// Whether all keys of the transaction have voted yes.
        is_committed: bool,
    },
    /// Applies commands to the version that a bulk transaction stages at this key.
    Piece {
        /// How many pieces came before.
        number: u32,
        /// The commands.
        #[serde(deserialize_with = "at_most::<_, _, COMMANDS_MAX>")]
        commands: Vec<Command>,
    },
    /// Applies the inner change, unless the key was changed with a greater fencing token. This variant is never sent:
    /// nested a million times, it would overflow the decoder's stack. Serde skips it, so it must stay the last variant.
    #[serde(skip)]
    Fenced {
        /// The fencing token: the version of a lock at which its holder took it.
        fence: Token,
        /// The change that the fencing token guards.
        change: Box<Change>,
    },
}

impl Change {
    /// The change that is applied if the fencing check passes.
    #[must_use]
    pub fn without_fence(&self) -> &Self {
        if let Self::Fenced { change, .. } = self { change } else { self }
    }

    /// Whether the change ends a transaction. Such a change reads no value, and must never wait.
    #[must_use]
    pub fn ends_transaction(&self) -> bool {
        matches!(self, Self::Poll | Self::Outcome { .. })
    }

    /// Returns the values that the change carries.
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
        let piece = if let Self::Piece { commands, .. } = self { &commands[..] } else { &[] };
        expect
            .and_then(Expect::value)
            .into_iter()
            .chain(body.and_then(Body::value))
            .chain(piece.iter().flat_map(Command::values))
            .chain(function.into_iter().flat_map(Function::values))
    }

    /// Returns the change's commands, if the change edits a collection outside a transaction.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        if let Self::Modify(Function::Edit(commands)) = self.without_fence() { commands } else { &[] }
    }
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// The operation changed the state, or had nothing to change. The field is the result of a function.
    Applied(Option<Bytes>),
    /// The operation's expectation did not hold.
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
    /// The command adds infinity and negative infinity, so the score would not be a number.
    #[error("the score would not be a number")]
    NoScore,
    /// There is no list to set a value in.
    #[error("there is no such list")]
    NoSuchKey,
    /// The index is outside the list.
    #[error("the list has no such index")]
    NoSuchIndex,
    /// The context of a write has seen a part of a count.
    #[error("the key was counted since this context was read; read it again, or write without a context")]
    Counted,
    /// A command below `linearizable` has met entries or counts that have expired, or too many counts that merge.
    #[error("the key has expired, as far as this node knows; send the command at linearizable")]
    Expired,
}

/// One state of a key's Paxos register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PaxosState {
    /// The ballot at which this register began; zero before its first state.
    pub inc: Ballot,
    /// The number of changes since the register began.
    pub seq: u64,
    /// The versions; at most one value among them was made by this register.
    pub siblings: Siblings,
    /// The operations that the state contains.
    pub once: DedupTable,
    /// The greatest fencing token with which the key was changed.
    pub fence: Option<Token>,
    /// The key's votes on transactions.
    pub votes: Votes,
}

/// The author of a write: who writes, when, and under which ballot.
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

    /// Returns the most bytes that the state takes on disk and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// A ballot and the number of changes since.
        const TOKEN_BYTES: usize = 45;
        2 * TOKEN_BYTES + self.siblings.bytes() + self.once.bytes() + self.votes.bytes()
    }

    /// Returns the sibling sets whose pages the state needs: its own set, and a staged one.
    pub fn versions(&self) -> impl Iterator<Item = &Siblings> {
        std::iter::once(&self.siblings).chain(self.votes.staged())
    }

    /// Returns the state's own and staged sibling sets mutably, to change which pages they carry.
    pub fn versions_mut(&mut self) -> impl Iterator<Item = &mut Siblings> {
        std::iter::once(&mut self.siblings).chain(self.votes.staged_mut())
    }

    /// Whether the register has not begun: true before its first state, and again once the register has ended.
    #[must_use]
    pub fn is_initial(&self) -> bool {
        self.inc.is_zero()
    }

    /// The values that a read shows. One that a retried put left under two dots is one value.
    pub fn values(&self) -> impl Iterator<Item = Bytes> {
        self.siblings.visible().into_iter().filter_map(|(_, version)| version.value().cloned())
    }

    /// Returns the values that a read shows, with the entries of a paged collection if those fit into a value.
    pub(super) fn whole_values(&self, pager: &Pager<'_>) -> Vec<Bytes> {
        self.siblings.whole(pager).visible().iter().filter_map(|(_, version)| version.value().cloned()).collect()
    }

    /// Whether a replica's eventual view knows of a write that this state has not seen. A removal leaves nothing live.
    #[must_use]
    pub fn lacks(&self, eventual: &Siblings) -> bool {
        !self.siblings.known().includes(eventual.known())
    }

    /// Merges eventual versions into the state, so that the next operation sees them.
    ///
    /// A key whose values stay as they are keeps its version. Otherwise an old tombstone, which only some replicas have
    /// purged, would make a compare-and-set fail although nobody has written the key. A key without a value gets a new
    /// version: only that tells a pinned token of a put that was deleted since.
    #[must_use]
    pub fn absorb(&self, eventual: &Siblings, ballot: Ballot) -> Self {
        let mut next = self.clone();
        if next.siblings.merge(eventual) && !(self.siblings.has_value() && self.siblings.has_values_of(&next.siblings))
        {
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
        match change {
            // The steps of a transaction have an operation id, and `votes` applies them.
            Change::Identity
            | Change::Settle
            | Change::Vote(..)
            | Change::Piece { .. }
            | Change::Poll
            | Change::Outcome { .. } => (self.clone(), Effect::Applied(None)),
            Change::End { before_ms } => (self.ended(*before_ms, author.ballot), Effect::Applied(None)),
            Change::Write(body) => {
                let is_blind = pager.version().has_plain_values();
                (self.with(body, author, |writer| Writer { is_blind, ..writer }, pager), Effect::Applied(None))
            }
            Change::Cas { expect, body } if self.meets(expect, pager) => {
                (self.updated(body, author, pager), Effect::Applied(None))
            }
            Change::Cas { .. } => (self.clone(), Effect::CasFailed),
            Change::Fenced { fence, change } => self.fenced(*fence, || match &**change {
                Change::Write(body) => (self.with(body, author, identity, pager), Effect::Applied(None)),
                change => self.apply(change, author, pager),
            }),
            Change::Modify(function) => match self.modified(function, author, pager) {
                Ok((next, result)) => (next, Effect::Applied(result)),
                Err(inapplicable) => (self.clone(), Effect::Inapplicable(inapplicable)),
            },
        }
    }

    /// Runs `apply` and remembers the fencing token, unless the key was changed with a greater token.
    pub(crate) fn fenced(&self, fence: Token, apply: impl FnOnce() -> (Self, Effect)) -> (Self, Effect) {
        if self.fence.is_some_and(|greatest| fence < greatest) {
            return (self.clone(), Effect::Inapplicable(Inapplicable::LockLost));
        }
        match apply() {
            (next, effect @ Effect::Applied(_)) => (Self { fence: Some(fence), ..next }, effect),
            unchanged => unchanged,
        }
    }

    /// Returns a copy of the state. If the register has not begun, it begins at `ballot`.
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

    /// Ends the register, keeps its versions, and forgets its operations with their results. The next change begins a
    /// new register. The end has a dot of its own, which tells a replica that the register has ended.
    fn ended(&self, before_ms: u64, ballot: Ballot) -> Self {
        let mut ended = self.clone();
        let is_needed = self.siblings.has_value() || self.outlives_values() || self.once.latest_ms() >= before_ms;
        if !(self.is_initial() || is_needed) {
            (ended.inc, ended.seq, ended.once) = (Ballot::ZERO, 0, self.once.forgotten());
            ended.siblings.cover(Dot { actor: Actor::Chain(ballot), n: 1 });
        }
        ended
    }

    /// Whether the state holds something that must stay although the key has no value: a fencing token, or a vote.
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

    /// Whether the state meets the expectation of a compare-and-set.
    #[must_use]
    pub fn meets(&self, expect: &Expect, pager: &Pager<'_>) -> bool {
        match expect {
            // Before the first change there is no version to know: a register may have begun meanwhile, to remember a
            // failure.
            Expect::Token(token) => *token == self.token() || (*token == Token::default() && self.seq == 0),
            Expect::Unapplied { op, and } => {
                !matches!(self.once.look(op), Lookup::Known(Recorded::Applied { .. }))
                    && and.as_ref().is_none_or(|expect| self.meets(expect, pager))
            }
            Expect::Absent => self.values().next().is_none(),
            Expect::Value(value) => {
                let mut values = self.whole_values(pager).into_iter();
                values.next().as_ref() == Some(value) && values.next().is_none()
            }
        }
    }

    /// Advances the state to its next version. The new dot enters the context whether or not a version has that dot, so
    /// that the register's dots stay contiguous.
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
        let hlc = self.siblings.stamp_after(author.hlc, Options::default());
        Writer::new(Dot { actor: Actor::Chain(inc), n: self.seq + 1 }, hlc, author.op)
    }

    /// The next version, which holds this.
    fn next(&self, siblings: Siblings, author: Authorship) -> Self {
        let inc = if self.is_initial() { author.ballot } else { self.inc };
        let fence = self.fence.filter(|_| siblings.has_value());
        Self { inc, seq: self.seq + 1, siblings, once: self.once.clone(), fence, votes: self.votes.clone() }
    }

    /// Returns the state with one new version in place of all existing versions. `adjust` may change the new stamp,
    /// or make the version blind.
    fn with(&self, body: &Body, author: Authorship, adjust: impl FnOnce(Writer) -> Writer, pager: &Pager<'_>) -> Self {
        let base = self.past_lost_dots(author.ballot);
        let writer = adjust(base.writer(author));
        base.next(base.siblings.for_replacing(pager).replaced(body, writer), author)
    }

    /// Returns the state after a write that may depend on the value, with one version in place of all others. If the
    /// write only renews the expiry, the value keeps its stamp and stays blind: an eventual put that this state has not
    /// seen must still overwrite it.
    pub(crate) fn updated(&self, body: &Body, author: Authorship, pager: &Pager<'_>) -> Self {
        let has_expiry = body.expires_ms().or(self.siblings.expires_ms()).is_some();
        let may_renew = has_expiry && !self.siblings.is_hidden() && !pager.options().has(Defect::RenewalStampedAnew);
        let newest = may_renew.then(|| self.siblings.shown(true).pop()).flatten();
        let kept = newest.filter(|(_, old)| old.body.expiring(body.expires_ms()) == *body);
        let renewed =
            |writer| kept.map_or(writer, |(_, old)| Writer { hlc: old.hlc, is_blind: old.is_blind, ..writer });
        self.with(body, author, renewed, pager)
    }

    /// The staged version after further commands, and their result. All pieces have the dot of the next version.
    pub(crate) fn staged(
        &self,
        earlier: Option<&Siblings>,
        commands: &[Command],
        author: Authorship,
        pager: &Pager<'_>,
    ) -> Result<(Option<Siblings>, Bytes), Inapplicable> {
        let base = self.past_lost_dots(author.ballot);
        let mut edited = earlier.unwrap_or(&base.siblings).edited(commands, base.writer(author), 0, pager)?;
        edited.after.settle(pager);
        Ok(((earlier.is_some() || edited.has_changed()).then_some(edited.after), edited.result))
    }

    /// The state whose next version is a staged one.
    pub(crate) fn installed(&self, mut staged: Siblings, author: Authorship) -> Self {
        let base = self.past_lost_dots(author.ballot);
        // A disaster recovery may have reserved dots since the first piece.
        staged.cover_up_to(base.writer(author).dot);
        base.next(staged, author)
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
            // Expired data was removed before this point.
            let edited = base.siblings.edited(commands, base.writer(author), 0, pager)?;
            Ok((if edited.has_changed() { base.next(edited.after, author) } else { self.clone() }, Some(edited.result)))
        };
        if let Function::Edit(commands) = function {
            return edit(commands);
        }
        let versions = self.siblings.visible();
        let body = versions.last().map_or(&Body::Tombstone, |(_, version)| &version.body);
        match (function, Kind::of(body.media_type()).or_else(|| Some(Outline::of(body)?.kind))) {
            _ if self.siblings.is_hidden() => Err(Inapplicable::Siblings),
            (Function::Expire(at_ms), Some(_)) => edit(&[Command::Expire(*at_ms)]),
            (_, Some(_)) => Err(Inapplicable::WrongType),
            _ if versions.len() > 1 => Err(Inapplicable::Siblings),
            _ => {
                let made = self.compute(function, body)?;
                let result = made.as_ref().unwrap_or(body).value().map(|value| function.result(value));
                Ok((made.map_or_else(|| self.clone(), |body| self.updated(&body, author, pager)), result))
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
            Function::IncrementUntil(by, at_ms) => {
                Ok(self.compute(&Function::Increment(*by), body)?.map(|sum| sum.expiring(*at_ms)))
            }
            Function::IncrementWithin(by, at_ms) => {
                self.compute(&Function::IncrementUntil(*by, body.expires_ms().or(*at_ms)), body)
            }
            Function::AppendUntil(tail, at_ms) => {
                Ok(self.compute(&Function::Append(tail.clone()), body)?.map(|whole| whole.expiring(*at_ms)))
            }
            Function::Log(change) => Ok(change.applied(value, self.token())?.map(|tail| body.holding(tail))),
            Function::Edit(_) => unreachable!("commands are applied to places"),
        }
    }
}

impl Function {
    /// Returns the values that the function carries.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        let (values, commands): (&[Bytes], &[Command]) = match self {
            Self::Append(tail) | Self::AppendUntil(tail, _) => (std::slice::from_ref(tail), &[]),
            Self::Log(LogChange::Push(entries)) => (entries, &[]),
            Self::Edit(commands) => (&[], commands),
            Self::Increment(_)
            | Self::IncrementUntil(..)
            | Self::IncrementWithin(..)
            | Self::SetIfGreater(_)
            | Self::Expire(_)
            | Self::Log(_) => (&[], &[]),
        };
        values.iter().chain(commands.iter().flat_map(Command::values))
    }

    /// Returns a function that does the same, and also makes the key expire at `at_ms`, or never. `None` if no function
    /// does both.
    #[must_use]
    pub fn until(self, at_ms: Option<u64>) -> Option<Self> {
        Some(match self {
            Self::Increment(by) | Self::IncrementUntil(by, _) => Self::IncrementUntil(by, at_ms),
            Self::IncrementWithin(by, _) => Self::IncrementWithin(by, at_ms),
            Self::Append(tail) | Self::AppendUntil(tail, _) => Self::AppendUntil(tail, at_ms),
            Self::Expire(_) => Self::Expire(at_ms),
            Self::Edit(mut commands) => {
                commands.pop_if(|last| matches!(last, Command::Expire(_)));
                commands.push(Command::Expire(at_ms));
                Self::Edit(commands)
            }
            Self::SetIfGreater(_) | Self::Log(_) => return None,
        })
    }

    /// Returns the function's result, given the `value` that it made or left. The result is short, because it is
    /// remembered for retries.
    fn result(&self, value: &Bytes) -> Bytes {
        let length_or_number = match self {
            Self::Increment(_) | Self::IncrementUntil(..) | Self::IncrementWithin(..) | Self::SetIfGreater(_) => {
                number(value).expect("a function of numbers leaves a number").to_string()
            }
            Self::Append(_) | Self::AppendUntil(..) => value.len().to_string(),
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
/// The value is not a number in that spelling, or does not fit into an `i64`.
pub fn number(value: &[u8]) -> Result<i64, Inapplicable> {
    let is_plain = matches!(value, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    let text = std::str::from_utf8(value).ok().filter(|_| is_plain);
    text.and_then(|text| text.parse().ok()).ok_or(Inapplicable::NotANumber)
}

#[cfg(test)]
mod tests;

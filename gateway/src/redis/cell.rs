//! Cell: an in-memory copy of one key, on which commands run.
//!
//! Each command is written once, as a pure function of a [`Cell`]. The cell records whether the function read it and
//! whether it wrote it. That decides which request the command needs.

use bytes::Bytes;
use quorate_client::{Body, Collection, Command, Commit, Inapplicable, Kind};
use quorate_protocol::api::validate::check_commands;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::Writer;
use quorate_protocol::{Actor, Dot, Siblings};

use super::reply::{Answer, Refusal, Reply};

/// Most bytes of a collection that one cell's edits may process. They block the thread meanwhile.
const WORK_BYTES_MAX: usize = 32 << 20;

/// The cost of one entry, counted in bytes.
const ENTRY_WORK_BYTES: usize = 256;

/// What a command does to a key, given its arguments behind the key. If it fails, it has changed nothing.
pub(super) type Step = fn(&mut Cell, &[Bytes]) -> Answer;

/// A command that a node can run itself, and the function that turns its result into a reply.
#[derive(Clone, Debug)]
pub(super) struct Edit(pub(super) Command, pub(super) fn(Bytes) -> Reply);

#[derive(Clone, Debug)]
pub(super) struct Cell {
    body: Body,
    /// The commands that have changed it. None if something else has.
    commands: Option<Vec<Command>>,
    /// The bytes that its edits have processed.
    pub(super) work: usize,
    /// An edit that a node can run instead of the last step, whatever the key holds.
    pub(super) by_node: Option<Edit>,
    /// In milliseconds since 1970.
    pub(super) now_ms: i64,
    pub(super) was_read: bool,
    pub(super) was_written: bool,
}

impl Cell {
    pub(super) fn new(body: Body, now_ms: u64) -> Self {
        Self {
            body,
            commands: Some(Vec::new()),
            work: 0,
            by_node: None,
            now_ms: signed(now_ms),
            was_read: false,
            was_written: false,
        }
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        self.body.value().map_or(0, Bytes::len)
    }

    pub(super) fn exists(&mut self) -> bool {
        self.read().value().is_some()
    }

    /// None for a string, and if there is nothing.
    pub(super) fn kind(&mut self) -> Option<Kind> {
        Kind::of(self.read().media_type())
    }

    /// Its string.
    pub(super) fn value(&mut self) -> Result<Option<Bytes>, Refusal> {
        if self.kind().is_some() { Err(Inapplicable::WrongType.into()) } else { Ok(self.body.value().cloned()) }
    }

    /// Its collection, which is empty if there is nothing.
    pub(super) fn collection(&mut self, kind: Kind) -> Result<Collection, Refusal> {
        if !self.exists() {
            return Ok(Collection { kind, words: Vec::new() });
        }
        Collection::of(&self.body).filter(|found| found.kind == kind).ok_or(Inapplicable::WrongType.into())
    }

    pub(super) fn expires_ms(&mut self) -> Option<i64> {
        self.read().expires_ms().map(signed)
    }

    /// Replaces the value and its expiry.
    pub(super) fn set(&mut self, value: Bytes, expires_ms: Option<i64>) {
        self.write_until(&Body::Value(value), expires_ms);
    }

    /// Replaces the value and keeps its expiry.
    pub(super) fn modify(&mut self, value: impl Into<Bytes>) {
        (self.body, self.commands, self.was_written) = (self.read().holding(value.into()), None, true);
    }

    pub(super) fn expire(&mut self, at_ms: Option<i64>) {
        let (body, commands) = (self.read().clone(), self.commands.take());
        self.write_until(&body, at_ms);
        if self.kind().is_some() {
            self.commands = commands.map(|earlier| [earlier, vec![Command::Expire(self.body.expires_ms())]].concat());
        }
    }

    /// Deletes the value. False if there is none.
    pub(super) fn delete(&mut self) -> bool {
        let exists = self.exists();
        if exists {
            self.write_until(&Body::Tombstone, None);
        }
        exists
    }

    /// Does what a node does at `linearizable`.
    pub(super) fn edit(&mut self, Edit(command, reply): Edit) -> Answer {
        let entries = Collection::of(self.read()).map_or(0, |found| found.entries().len());
        self.work += self.bytes() + entries * ENTRY_WORK_BYTES + 1;
        if self.work > WORK_BYTES_MAX {
            return Err(Refusal::new("ERR too many changes of a large collection in one transaction"));
        }
        let writer = |n| Writer::new(Dot { actor: Actor::Chain(Ballot::ZERO), n }, Hlc(n), None);
        let before = Siblings::empty().replaced(&self.body, writer(1));
        let edited = before.edited(std::slice::from_ref(&command), writer(2), 0, &Pager::none())?;
        if edited.has_changed() {
            self.body = edited.after.visible().pop().map_or(Body::Tombstone, |(_, version)| version.into_owned().body);
            self.commands.iter_mut().for_each(|commands| commands.push(command.clone()));
            self.was_written = true;
        }
        Ok(reply(edited.result))
    }

    /// The commands that have changed the cell, if they fit into one operation. Unlike a write of the whole body, they
    /// preserve concurrent eventual changes.
    pub(super) fn commands(&self) -> Option<&[Command]> {
        self.commands.as_deref().filter(|commands| check_commands(commands).is_ok())
    }

    /// Adds the cell's changes to a transaction.
    pub(super) fn write(self, commit: Commit, key: &[u8]) -> Commit {
        match self.commands() {
            Some(commands) => commands.iter().fold(commit, |commit, command| commit.edit(key, command.clone())),
            None => commit.write(key, self.body),
        }
    }

    pub(super) fn into_body(self) -> Body {
        self.body
    }

    fn read(&mut self) -> &Body {
        self.was_read = true;
        &self.body
    }

    fn write_until(&mut self, body: &Body, at_ms: Option<i64>) {
        let is_over = at_ms.is_some_and(|at_ms| at_ms <= self.now_ms);
        self.body = if is_over { Body::Tombstone } else { body.expiring(at_ms.map(i64::unsigned_abs)) };
        (self.commands, self.was_written) = (None, true);
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

//! Cell: an in-memory copy of one key, on which commands run.
//!
//! Each command is written once, as a pure function of a [`Cell`]. The cell records whether the function read it and
//! whether it wrote it. That decides which request the command needs.
//!
//! A large collection is stored in pages. Its cell holds only the kind and the expiry, and gets entries through a
//! [`Trial`].

pub(crate) mod changes;
mod list_diff;
pub(crate) mod pages;
pub(crate) mod trial;

use bytes::Bytes;
use quorate_client::{Body, Collection, Command, Commit, Inapplicable, Kind, Outline};
use quorate_protocol::api::collection::query::{self, Found, Query};
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::transaction::bulk::Source;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::Writer;
use quorate_protocol::{Actor, Dot, Siblings};

use self::changes::{Changes, pieces};
use self::trial::{Trial, found};
use crate::redis::resp::{Answer, Error, REPLY_BYTES_MAX, Reply, TOO_LONG, WORD_BYTES, integer};

/// Most bytes of a collection that one cell's edits may process. They block the thread meanwhile.
const WORK_BYTES_MAX: usize = 32 << 20;

/// The bytes of work, and the copied bytes, after which a cell leaves its collection to the trial.
const WORK_BYTES_BEFORE_TRIAL: usize = 512 << 10;
const COPIED_BYTES_BEFORE_TRIAL: usize = 16 << 20;

const READS_TOO_MUCH: Error =
    Error::invalid("a command pops at most 1 MiB and reads at most 4 MiB at once; not applied: ask for less at a time");

/// The cost of one entry, counted in bytes.
const ENTRY_WORK_BYTES: usize = 256;

/// The function that runs a command on a key, given the arguments after the key. A step that fails has changed nothing.
pub(crate) type Step = fn(&mut Cell, &[Bytes]) -> Answer;

/// A command that a node can run itself, and the function that turns its result into a reply.
#[derive(Clone, Debug)]
pub(crate) struct Edit(pub(crate) Command, pub(crate) fn(Bytes) -> Reply);

#[derive(Clone, Debug)]
pub(crate) struct Cell {
    body: Body,
    /// The commands that have changed the cell. `None` if something else has changed it.
    changes: Option<Changes>,
    /// Whether the body lacks the entries of its collection, which lie in pages.
    is_paged: bool,
    /// The size of the paged collection when it was read.
    paged_bytes: u64,
    /// The key has older siblings of an expired value. Only other clients see them, but a delete must remove them.
    pub(crate) is_hidden: bool,
    pub(crate) trial: Option<Box<Trial>>,
    /// The first limit that a command has exceeded. Then nothing may be written.
    pub(crate) exceeded: Option<Error>,
    /// The memory of the commands that the cell has logged, in bytes.
    pub(crate) logged: usize,
    /// The approximate number of entries that the cell's commit copies or names.
    pub(crate) staged_entries: u64,
    /// The bytes that the cell's queries and its changes of a string have processed.
    pub(crate) copied: usize,
    /// The bytes that the cell's edits have processed.
    work: usize,
    /// An edit that a node can run instead of the last step, whatever the key holds.
    pub(crate) native: Option<Edit>,
    /// The current time, in milliseconds since 1970.
    pub(crate) now_ms: i64,
    pub(crate) was_read: bool,
    pub(crate) was_written: bool,
}

impl Cell {
    pub(crate) fn new(body: Body, now_ms: u64) -> Self {
        let outline = Outline::of(&body);
        let inline_list =
            || Kind::of(body.media_type()).filter(|it| *it == Kind::List).and_then(|_| Collection::of(&body));
        let list_len =
            outline.map_or_else(|| inline_list().map_or(0, |list| list.words.len()), |it| it.entries as usize);
        Self {
            body: outline.map(|it| without_entries(it.kind, &body)).unwrap_or(body),
            changes: Some(Changes::new(list_len)),
            is_paged: outline.is_some(),
            paged_bytes: outline.map_or(0, |it| it.bytes),
            is_hidden: false,
            trial: None,
            exceeded: None,
            logged: 0,
            staged_entries: 0,
            copied: 0,
            work: 0,
            native: None,
            now_ms: signed(now_ms),
            was_read: false,
            was_written: false,
        }
    }

    /// Returns the approximate size of the cell in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.body.value().map_or(0, Bytes::len)
    }

    /// Returns the size in bytes of the key's value, also if that is a paged collection.
    pub(crate) fn size(&self) -> u64 {
        if self.is_paged { self.paged_bytes } else { self.bytes() as u64 }
    }

    pub(crate) fn exists(&mut self) -> bool {
        self.read().value().is_some()
    }

    /// Returns the kind of the key's collection, or `None` if the key holds a string or nothing.
    pub(crate) fn kind(&mut self) -> Option<Kind> {
        Kind::of(self.read().media_type())
    }

    /// Returns the key's string value. A collection is a type error.
    pub(crate) fn value(&mut self) -> Result<Option<Bytes>, Error> {
        if self.kind().is_some() { Err(Inapplicable::WrongType.into()) } else { Ok(self.body.value().cloned()) }
    }

    pub(crate) fn is_paged(&self) -> bool {
        self.is_paged
    }

    /// Returns whether the key holds a collection of this kind. A value of another type is an error.
    pub(crate) fn holds(&mut self, kind: Kind) -> Result<bool, Error> {
        if self.exists() && self.kind() != Some(kind) { Err(Inapplicable::WrongType.into()) } else { Ok(self.exists()) }
    }

    pub(crate) fn query(&mut self, query: Query) -> Result<Found, Error> {
        let mut found = self.query_some(query.clone())?;
        self.read_rest(query, &mut found).map(|()| found)
    }

    /// Completes an answer that was cut.
    pub(crate) fn read_rest(&mut self, query: Query, found: &mut Found) -> Result<(), Error> {
        if let Some((skip, count)) = found.rest.take() {
            found.words.extend(self.words(Query { skip, count, ..query })?);
        }
        Ok(())
    }

    /// Runs a query on the key's collection. The answer may be truncated.
    pub(crate) fn query_some(&mut self, query: Query) -> Result<Found, Error> {
        let is_costly = self.holds(query.kind)? && self.copied > COPIED_BYTES_BEFORE_TRIAL;
        if self.is_paged || (is_costly && self.trial.is_some()) {
            let tried = self.trial.get_or_insert_default().take(query::Step::Query(query));
            return found(tried).map_err(|why| self.refusal(why));
        }
        self.copied += self.bytes();
        Ok(query.of(&Collection::of(&self.body).unwrap_or(Collection { kind: query.kind, words: Vec::new() })))
    }

    /// The words of all entries that a query selects, in as many steps as that takes.
    pub(crate) fn words(&mut self, mut query: Query) -> Result<Vec<Bytes>, Error> {
        let (mut words, mut bytes) = (Vec::new(), 0);
        loop {
            let found = self.query_some(query.clone())?;
            bytes += found.words.iter().map(|word| word.len() + WORD_BYTES / 2).sum::<usize>();
            words.extend(found.words);
            match found.rest {
                None => return Ok(words),
                Some(_) if bytes > REPLY_BYTES_MAX => return Err(self.exceed(TOO_LONG)),
                Some(rest) => (query.skip, query.count) = rest,
            }
        }
    }

    pub(crate) fn len(&mut self, kind: Kind) -> Result<u64, Error> {
        Ok(self.query(Query::all(kind).counting())?.len)
    }

    /// Returns a copy of the cell with all its contents, for [`Self::replace`]. Copying reads no entries.
    pub(crate) fn fork(&mut self) -> Result<Self, Error> {
        let mut fork = Self::new(self.read().clone(), 0);
        if let Some(kind) = self.kind().filter(|_| self.is_paged) {
            // This also has the draft read its version.
            fork.staged_entries = self.len(kind)?;
            fork.trial = self.trial.as_ref().and_then(|trial| Some(Trial::on(trial.draft.as_ref()?.lock().fork())));
            (fork.changes, fork.is_paged, fork.logged) =
                (self.changes.as_ref().map(Changes::for_copy), true, self.logged);
        }
        Ok(fork)
    }

    /// Replaces the whole content of the cell with that of `fork`.
    pub(crate) fn replace(&mut self, fork: Self) -> Result<(), Error> {
        let Self { body, changes, is_paged, trial, logged, staged_entries, .. } = fork;
        let expires_ms = body.expires_ms().map(signed);
        match Collection::of(&body) {
            None => self.write_until(&body, expires_ms),
            Some(collection) => {
                if is_paged {
                    (self.body, self.changes, self.trial, self.is_paged, self.was_written) =
                        (body, changes, trial, true, true);
                    (self.logged, self.staged_entries) = (self.logged + logged, staged_entries);
                } else {
                    self.fill(collection)?;
                }
                expires_ms.inspect(|_| self.expire(expires_ms));
            }
        }
        Ok(())
    }

    /// Replaces the cell's content with a collection that does not expire. The collection may be empty.
    pub(crate) fn fill(&mut self, whole: Collection) -> Result<(), Error> {
        self.delete();
        if whole.bytes() > WORK_BYTES_BEFORE_TRIAL && self.trial.is_some() {
            (self.body, self.is_paged) = (without_entries(whole.kind, &Body::Tombstone), true);
        }
        if whole.words.is_empty() { Ok(()) } else { self.apply(Command::adding(whole)) }
    }

    pub(crate) fn expires_ms(&mut self) -> Option<i64> {
        self.read().expires_ms().map(signed)
    }

    /// Replaces the value and its expiry.
    pub(crate) fn set(&mut self, value: Bytes, expires_ms: Option<i64>) {
        self.write_until(&Body::Value(value), expires_ms);
    }

    /// Replaces the value and keeps its expiry.
    pub(crate) fn modify(&mut self, value: impl Into<Bytes>) {
        (self.body, self.changes, self.was_written) = (self.read().holding(value.into()), None, true);
        self.copied += self.bytes();
    }

    pub(crate) fn expire(&mut self, at_ms: Option<i64>) {
        let (body, changes, is_paged) = (self.read().clone(), self.changes.take(), self.is_paged);
        self.write_until(&body, at_ms);
        if self.kind().is_some() {
            (self.changes, self.is_paged) = (changes, is_paged);
            self.log(Command::Expire(self.body.expires_ms()), Bytes::new());
        }
    }

    /// Deletes the value. False if there is none.
    pub(crate) fn delete(&mut self) -> bool {
        let exists = self.exists();
        if exists || self.is_hidden {
            self.write_until(&Body::Tombstone, None);
        }
        exists
    }

    /// Applies an edit to the cell's collection, as a node does at `linearizable`.
    pub(crate) fn edit(&mut self, Edit(command, reply): Edit) -> Answer {
        let kind = command.kind().expect("steps edit only collections");
        self.holds(kind)?;
        let brought: usize = command.values().iter().map(Bytes::len).sum();
        let is_costly = self.work + self.bytes() + brought > WORK_BYTES_BEFORE_TRIAL;
        if !(self.is_paged || (is_costly && self.trial.is_some())) {
            return self.edit_in_memory(command).map(reply);
        }
        let is_sum = matches!(command, Command::Put { .. } | Command::Remove { .. });
        let results: Result<Vec<_>, _> = pieces(command).into_iter().map(|it| self.edit_in_trial(kind, it)).collect();
        Ok(reply(match is_sum {
            true => results?.iter().flat_map(|count| integer(count)).sum::<i64>().to_string().into(),
            false => results?.pop().unwrap_or_default(),
        }))
    }

    /// Applies a command that is known to change the collection and to leave an entry. That needs no trial.
    pub(crate) fn apply(&mut self, command: Command) -> Result<(), Error> {
        if !self.is_paged {
            return self.edit(Edit(command, Reply::Bulk)).map(drop);
        }
        self.defer(&command);
        self.log(command, Bytes::new());
        Ok(())
    }

    fn edit_in_memory(&mut self, command: Command) -> Result<Bytes, Error> {
        let entries = || Collection::of(&self.body).map_or(0, |found| found.entries().len());
        if self.work <= WORK_BYTES_MAX {
            self.work += self.bytes() + entries() * ENTRY_WORK_BYTES + 1;
        }
        if self.work > WORK_BYTES_MAX {
            return Err(self.exceed(Error::invalid("too many changes of a large collection in one transaction")));
        }
        let writer = |n| Writer::new(Dot { actor: Actor::Chain(Ballot::ZERO), n }, Hlc(n), None);
        let before = Siblings::empty().replaced(&self.body, writer(1));
        let edited = before.edited(std::slice::from_ref(&command), writer(2), 0, &Pager::none());
        let edited = edited.map_err(|why| self.refusal(why))?;
        if edited.has_changed() {
            self.defer(&command);
            self.log(command, edited.result.clone());
            match edited.after.visible().pop() {
                Some((_, version)) => self.body = version.into_owned().body,
                None => self.note_empty(),
            }
        }
        Ok(edited.result)
    }

    fn edit_in_trial(&mut self, kind: Kind, command: Command) -> Result<Bytes, Error> {
        let tried = self.trial.get_or_insert_default().take(query::Step::Command(command.clone()));
        let query::Answer::Edited { result, has_changed } = tried.map_err(|why| self.refusal(why))? else {
            return Err(Inapplicable::WrongType.into());
        };
        if has_changed {
            let removes = matches!(command, Command::Remove { .. } | Command::Pop { .. } | Command::Trim(..));
            let may_be_empty = removes || !self.exists();
            (self.body, self.is_paged) = (without_entries(kind, &self.body), true);
            self.log(command, result.clone());
            if may_be_empty && self.len(kind)? == 0 {
                self.note_empty();
            }
        }
        Ok(result)
    }

    fn defer(&mut self, command: &Command) {
        if let Some(trial) = &mut self.trial {
            trial.deferred.extend(pieces(command.clone()));
        }
    }

    fn log(&mut self, command: Command, result: Bytes) {
        self.logged += command.values().iter().chain([&result]).map(|it| it.len() + WORD_BYTES / 2).sum::<usize>();
        self.staged_entries += command.values().len() as u64;
        self.changes.as_mut().expect("only commands change a collection").push(command, result);
        self.was_written = true;
    }

    fn note_empty(&mut self) {
        (self.body, self.is_paged) = (Body::Tombstone, false);
        self.changes.iter_mut().for_each(Changes::note_empty);
    }

    fn refusal(&mut self, why: Inapplicable) -> Error {
        match why {
            Inapplicable::TooLong => self.exceed(READS_TOO_MUCH),
            Inapplicable::CollectionFull => self.exceed(why.into()),
            _ => why.into(),
        }
    }

    /// Notes that a command is beyond a limit.
    pub(crate) fn exceed(&mut self, excess: Error) -> Error {
        self.exceeded.get_or_insert(excess).clone()
    }

    /// Returns whether only a bulk transaction can write the cell.
    pub(crate) fn needs_bulk(&self) -> bool {
        self.is_paged && self.commands().is_none()
    }

    /// Returns the collection that the cell's commit must copy first, if any.
    pub(crate) fn source(&self) -> Option<Source> {
        self.changes.as_ref().filter(|changes| changes.is_copy)?;
        Some(self.trial.as_ref()?.draft.as_ref()?.lock().copy.as_ref()?.source(Kind::of(self.body.media_type())?))
    }

    /// The commands that have changed the cell, if they fit into one operation. Unlike a write of the whole body, they
    /// preserve concurrent eventual changes.
    pub(crate) fn commands(&self) -> Option<Vec<Command>> {
        let changes = self.changes.as_ref().filter(|changes| self.is_paged || !changes.begins_with_delete())?;
        // A cluster without pages knows no removal from a list.
        let is_known = |it: &Command| self.trial.is_some() || !matches!(it, Command::Remove { kind: Kind::List, .. });
        changes.commands().filter(|commands| commands.iter().all(is_known))
    }

    /// Adds the cell's changes to a transaction.
    pub(crate) fn write(self, commit: Commit, key: &[u8]) -> Commit {
        let commands = match self.commands() {
            Some(commands) => commands,
            None if self.is_paged => {
                // A command that adds nothing makes a copy an edit, and one that quotas take for growth.
                let copy =
                    self.source().map(|Source { kind, .. }| Command::adding(Collection { kind, words: Vec::new() }));
                copy.into_iter().chain(self.changes.unwrap_or_default().into_all()).collect()
            }
            None => return commit.write(key, self.into_body()),
        };
        commands.into_iter().fold(commit, |commit, command| commit.edit(key, command))
    }

    pub(crate) fn into_body(self) -> Body {
        assert!(!self.is_paged, "only commands write a paged collection");
        self.body
    }

    fn read(&mut self) -> &Body {
        self.was_read = true;
        &self.body
    }

    fn write_until(&mut self, body: &Body, at_ms: Option<i64>) {
        let is_over = at_ms.is_some_and(|at_ms| at_ms <= self.now_ms);
        self.body = if is_over { Body::Tombstone } else { body.expiring(at_ms.map(i64::unsigned_abs)) };
        (self.changes, self.is_paged, self.was_written) = (None, false, true);
        if self.body.value().is_none() {
            self.changes = Some(Changes::deleted());
            self.defer(&Command::Delete);
        }
    }
}

fn without_entries(kind: Kind, body: &Body) -> Body {
    Collection { kind, words: Vec::new() }.body().expiring(body.expires_ms())
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

//! Redis transactions: `WATCH`, `MULTI` and `EXEC`.
//!
//! **Promise.** The commands between `MULTI` and `EXEC` are applied together or not at all, at one moment. They are one
//! job of a group commit, which starts over if an unwatched key changes.
//!
//! While a key is watched, the connection works at `linearizable`. A read at a lower level could be older than the
//! version that is watched, and `EXEC` would then write what was computed from an old value.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::Token;
use quorate_protocol::admission::users::Right;

use super::session::Session;
use super::table::Command;
use crate::redis::engine::{ADVICE, Caller, JobKind, KEYS_MAX, Name, Workspace};
use crate::redis::resp::{Answer, COMMAND_BYTES_MAX, Error, OK, REPLY_BYTES_MAX, Reply, TOO_LONG, WORD_BYTES};

/// Most commands of a transaction.
const COMMANDS_MAX: usize = 10_000;

type Queued = Vec<(&'static Command, Vec<Bytes>)>;

#[derive(Default)]
pub(crate) struct Transaction {
    /// The transaction's keys. A watched key has the version that it had at `WATCH`.
    keys: BTreeMap<Name, Option<Token>>,
    /// The commands since `MULTI`, if that was sent.
    queued: Option<Queued>,
    /// The memory of the transaction's commands and keys, in bytes.
    pub(crate) bytes: usize,
    /// The database of the transaction's last `SELECT`.
    pub(crate) selected: Option<usize>,
    is_spoiled: bool,
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    pub(crate) fn is_watching(&self) -> bool {
        self.keys.values().any(Option::is_some)
    }

    /// Marks an open transaction as failed after a refused command: `EXEC` will do nothing.
    pub(crate) fn spoil(&mut self) {
        self.is_spoiled |= self.is_open();
    }

    pub(crate) fn queue(&mut self, caller: &Caller, command: &'static Command, args: Vec<Bytes>) -> Answer {
        if !command.runs_within() {
            return Err(Error::invalid("Command not allowed inside a transaction"));
        }
        command.keys(&args).into_iter().try_for_each(|key| self.name(caller.db, key).map(drop))?;
        let bytes = self.bytes + args.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
        let queued = self.queued.get_or_insert_default();
        if queued.len() == COMMANDS_MAX || bytes > COMMAND_BYTES_MAX {
            return Err(format!("a transaction has at most {COMMANDS_MAX} commands and 16 MiB; {ADVICE}").into());
        }
        if command.name == "select" {
            self.selected = caller.gateway.database(&args[0]).ok().or(self.selected);
        }
        queued.push((command, args));
        self.bytes = bytes;
        Ok(Reply::Status("QUEUED"))
    }

    /// Adds a key to the transaction. Returns the version at which it is watched.
    fn name(&mut self, db: usize, key: &Bytes) -> Result<&mut Option<Token>, Error> {
        let name = (db, key.clone());
        if !self.keys.contains_key(&name) {
            if self.keys.len() == KEYS_MAX {
                return Err(format!("a transaction has at most {KEYS_MAX} keys; {ADVICE}").into());
            }
            self.bytes += key.len();
        }
        Ok(self.keys.entry(name).or_default())
    }
}

pub(crate) async fn watch(session: &mut Session, keys: &[Bytes]) -> Answer {
    let transaction = &mut session.transaction;
    if transaction.is_open() {
        return Err(Error::invalid("WATCH inside MULTI is not allowed"));
    }
    if !transaction.is_watching() {
        // An earlier `WATCH` may have failed, and clients send no `UNWATCH` then.
        *transaction = Transaction::default();
    }
    // A client that has sent its transaction without waiting for this answer must not have it applied unwatched.
    let was_spoiled = std::mem::replace(&mut transaction.is_spoiled, true);
    let mut watched =
        Transaction { keys: transaction.keys.clone(), bytes: transaction.bytes, ..Transaction::default() };
    for key in keys {
        let version = watched.name(session.db, key)?;
        if version.is_none() {
            let caller @ Caller { gateway, bucket, db, .. } = &*session.caller;
            // Only a pinned token shows that an absent key was written and removed again.
            let pins = caller.may(Right::Write, *db, key).is_ok();
            let read = || async { if pins { bucket.pin(key).await } else { bucket.token(key).await } };
            *version = Some(gateway.after_holders(read).await?);
        }
    }
    *transaction = Transaction { is_spoiled: was_spoiled, ..watched };
    session.renew_caller();
    Ok(OK)
}

pub(crate) fn unwatch(session: &mut Session, _: &[Bytes]) -> Answer {
    end(session);
    Ok(OK)
}

pub(crate) fn multi(session: &mut Session, _: &[Bytes]) -> Answer {
    if session.transaction.is_open() {
        return Err(Error::invalid("MULTI calls can not be nested"));
    }
    session.transaction.queued = Some(Vec::new());
    Ok(OK)
}

pub(crate) fn discard(session: &mut Session, args: &[Bytes]) -> Answer {
    if session.transaction.is_open() { unwatch(session, args) } else { Err(Error::invalid("DISCARD without MULTI")) }
}

pub(crate) async fn exec(session: &mut Session, args: &[Bytes]) -> Answer {
    if !args.is_empty() {
        end(session);
        return Err(Error::verbatim(
            "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
        ));
    }
    let queued = session.transaction.queued.take().ok_or(Error::invalid("EXEC without MULTI"))?;
    let Transaction { keys, is_spoiled, selected, .. } = end(session);
    if is_spoiled {
        return Err(Error::verbatim("EXECABORT Transaction discarded because of previous errors."));
    }
    let watched: Vec<_> = keys.into_iter().filter_map(|(name, token)| Some((name, token?))).collect();
    let mut names: BTreeMap<_, _> = watched.iter().map(|(name, _)| (name.clone(), true)).collect();
    for (name, reads) in queued.iter().flat_map(|(command, args)| session.caller.declared(command, args)) {
        names.entry(name).or_insert(reads);
    }
    let kind = if queued.iter().any(|(command, _)| command.is_script()) { JobKind::Script } else { JobKind::Commands };
    let reply =
        session.caller.transact(kind, Vec::from_iter(names), move |space| apply(space, &watched, &queued)).await?;
    if let Some(db) = selected.filter(|_| reply != Reply::NilArray) {
        session.db = db;
        session.renew_caller();
    }
    Ok(reply)
}

fn end(session: &mut Session) -> Transaction {
    let ended = std::mem::take(&mut session.transaction);
    session.renew_caller();
    ended
}

fn apply(space: &mut Workspace, watched: &[(Name, Token)], queued: &Queued) -> Answer {
    for (name, token) in watched {
        if !space.is_unchanged(name, *token)? {
            return Ok(Reply::NilArray);
        }
    }
    let (mut replies, mut bytes) = (Vec::new(), 0);
    for (command, args) in queued {
        let reply = space.run(command, args).unwrap_or_else(Reply::Error);
        bytes += reply.bytes();
        if bytes > REPLY_BYTES_MAX {
            space.abort(TOO_LONG);
        }
        space.check()?;
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

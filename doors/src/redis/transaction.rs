//! `WATCH`, `MULTI` and `EXEC`, on one key.
//!
//! **Promise.** The commands between `MULTI` and `EXEC` are applied together or not at all, as one linearizable update.
//! A transaction that names a second key is refused, and nothing of it is applied.
//!
//! While a key is watched, the connection works at `linearizable`. A read at a lower level could be older than the
//! version that is watched, and `EXEC` would then write what was computed from an old value.

use bytes::Bytes;
use quorate_client::{Body, Level, Token};

use super::cell::Cell;
use super::parser::{COMMAND_BYTES_MAX, WORD_BYTES};
use super::reply::{Answer, OK, REPLY_BYTES_MAX, Refusal, Reply, TOO_LONG};
use super::session::Session;
use super::table::{Command, Run};

/// Most commands of a transaction. Each may copy the largest value, and nothing else runs on that thread meanwhile.
const COMMANDS_MAX: usize = 256;

const SECOND_KEY: Refusal = Refusal::new(
    "ERR a transaction works on one key only; to send commands for several keys together, use a pipeline without MULTI",
);

#[derive(Default)]
pub(super) struct Transaction {
    /// Its key, with the number of the bucket.
    key: Option<(usize, Bytes)>,
    pub(super) watched: Option<Token>,
    /// The commands since `MULTI`, if that was sent.
    queued: Option<Vec<(&'static Command, Vec<Bytes>)>>,
    /// Their memory.
    pub(super) bytes: usize,
    is_spoiled: bool,
}

impl Transaction {
    pub(super) fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    /// A command was refused: `EXEC` will do nothing.
    pub(super) fn spoil(&mut self) {
        self.is_spoiled |= self.is_open();
    }

    pub(super) fn queue(&mut self, db: usize, command: &'static Command, args: Vec<Bytes>) -> Answer {
        match command.run {
            Run::Keys(on_keys) => on_keys.shape.split(&args).try_for_each(|part| self.name(db, &part[0]))?,
            Run::Plain(_) => {}
            _ if command.name == "unwatch" => {}
            _ => return Err(Refusal::new("ERR Command not allowed inside a transaction")),
        }
        let bytes = self.bytes + args.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
        let queued = self.queued.get_or_insert_default();
        if queued.len() == COMMANDS_MAX || bytes > COMMAND_BYTES_MAX {
            return Err(format!("ERR a transaction has at most {COMMANDS_MAX} commands and 16 MiB").into());
        }
        queued.push((command, args));
        self.bytes = bytes;
        Ok(Reply::Status("QUEUED"))
    }

    fn name(&mut self, db: usize, key: &Bytes) -> Result<(), Refusal> {
        let named = (db, key.clone());
        if *self.key.get_or_insert_with(|| named.clone()) == named { Ok(()) } else { Err(SECOND_KEY) }
    }
}

pub(super) async fn watch(session: &mut Session, keys: &[Bytes]) -> Answer {
    let transaction = &mut session.transaction;
    if transaction.is_open() {
        return Err(Refusal::new("ERR WATCH inside MULTI is not allowed"));
    }
    if transaction.watched.is_none() {
        // An earlier `WATCH` may have failed, and clients send no `UNWATCH` then.
        *transaction = Transaction::default();
    }
    // A client that has sent its transaction without waiting for this answer must not have it applied unwatched.
    let was_spoiled = std::mem::replace(&mut transaction.is_spoiled, true);
    keys.iter().try_for_each(|key| transaction.name(session.db, key))?;
    if transaction.watched.is_none() {
        transaction.watched = session.keys.bucket.get(&keys[0]).level(Level::Linearizable).await?.token();
    }
    transaction.is_spoiled = was_spoiled;
    session.renew_keys();
    Ok(OK)
}

pub(super) fn unwatch(session: &mut Session, _: &[Bytes]) -> Answer {
    end(session);
    Ok(OK)
}

pub(super) fn multi(session: &mut Session, _: &[Bytes]) -> Answer {
    if session.transaction.is_open() {
        return Err(Refusal::new("ERR MULTI calls can not be nested"));
    }
    session.transaction.queued = Some(Vec::new());
    Ok(OK)
}

pub(super) fn discard(session: &mut Session, args: &[Bytes]) -> Answer {
    if session.transaction.is_open() { unwatch(session, args) } else { Err(Refusal::new("ERR DISCARD without MULTI")) }
}

pub(super) async fn exec(session: &mut Session, args: &[Bytes]) -> Answer {
    if !args.is_empty() {
        end(session);
        return Err(Refusal::new(
            "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
        ));
    }
    let queued = session.transaction.queued.take().ok_or(Refusal::new("ERR EXEC without MULTI"))?;
    let Transaction { key, watched, is_spoiled, .. } = end(session);
    if is_spoiled {
        return Err(Refusal::new("EXECABORT Transaction discarded because of previous errors."));
    }
    match key {
        Some((db, _)) if db != session.db => Err(SECOND_KEY),
        Some((_, key)) => session.keys.update(&key, watched, Box::new(move |cell| apply(&queued, cell))).await,
        None => apply(&queued, &mut Cell::new(Body::Tombstone, 0)),
    }
}

fn end(session: &mut Session) -> Transaction {
    let ended = std::mem::take(&mut session.transaction);
    session.renew_keys();
    ended
}

fn apply(queued: &[(&'static Command, Vec<Bytes>)], cell: &mut Cell) -> Answer {
    let (mut draft, mut replies, mut bytes) = (cell.clone(), Vec::new(), 0);
    for (command, args) in queued {
        let answer = match command.run {
            Run::Keys(on_keys) => on_keys.apply(&mut draft, args),
            Run::Plain(plain) => plain(args),
            // Only `UNWATCH` is queued of these. `EXEC` does its work.
            Run::Session(_) | Run::Waits(_) => Ok(OK),
        };
        let reply = answer.unwrap_or_else(Reply::Error);
        bytes += reply.bytes();
        if bytes > REPLY_BYTES_MAX {
            return Err(TOO_LONG);
        }
        replies.push(reply);
    }
    *cell = draft;
    Ok(Reply::Array(replies))
}

//! Redis transactions: `WATCH`, `MULTI` and `EXEC`.
//!
//! **Promise.** The commands between `MULTI` and `EXEC` are applied together or not at all, at one moment. On one key
//! that is one linearizable update. Several keys are read as a snapshot, and a transaction writes them if none has
//! changed. If an unwatched key has changed, the gateway starts over.
//!
//! A snapshot loads collections of up to 1 MiB. So the keys are read one by one if a command edits a collection, or if
//! the snapshot is too large. A check of their tokens then shows that all versions held at one moment.
//!
//! While a key is watched, the connection works at `linearizable`. A read at a lower level could be older than the
//! version that is watched, and `EXEC` would then write what was computed from an old value.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::stream::iter;
use futures::{StreamExt, TryStreamExt};
use quorate_client::{Commit, Error, Reason, Token, TransactionError};
use quorate_protocol::api::failure::Excess;
use quorate_protocol::limits::{TRANSACTION_KEYS_MAX, TRANSACTION_READ_BYTES_MAX};
use quorate_server::Reservation;
use tokio::time::{Instant, sleep};

use super::cell::Cell;
use super::keys::{AT_ONCE_MAX, Does, Keys, OnKeys};
use super::parser::{COMMAND_BYTES_MAX, WORD_BYTES};
use super::reply::{Answer, OK, REPLY_BYTES_MAX, Refusal, Reply, TOO_LONG};
use super::session::Session;
use super::table::{Command, Run};
use super::trial::Version;
use super::updates::{CONTENDED, RETRY_TIMEOUT};
use crate::pace::yield_if_due;

/// Most commands of a transaction. Each may take two steps of a [trial](super::trial).
const COMMANDS_MAX: usize = 2_000;

/// Most bytes that they copy. Nothing else runs on that thread meanwhile.
const COPIED_BYTES_MAX: usize = 256 << 20;

const ADVICE: &str = "to send more commands together, use a pipeline without MULTI";

/// The number of a bucket, and a key.
type Name = (usize, Bytes);

type Queued = Vec<(&'static Command, Vec<Bytes>)>;

#[derive(Default)]
pub(super) struct Transaction {
    /// Its keys. Those that are watched have the version that they had then.
    keys: BTreeMap<Name, Option<Token>>,
    /// The commands since `MULTI`, if that was sent.
    queued: Option<Queued>,
    /// The memory of both.
    pub(super) bytes: usize,
    is_spoiled: bool,
}

impl Transaction {
    pub(super) fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    pub(super) fn is_watching(&self) -> bool {
        self.keys.values().any(Option::is_some)
    }

    /// A command was refused: `EXEC` will do nothing.
    pub(super) fn spoil(&mut self) {
        self.is_spoiled |= self.is_open();
    }

    pub(super) fn queue(&mut self, db: usize, command: &'static Command, args: Vec<Bytes>) -> Answer {
        match command.run {
            Run::Keys(on_keys) => on_keys.shape.split(&args).try_for_each(|part| self.name(db, &part[0]).map(drop))?,
            Run::Plain(_) => {}
            _ if command.name == "unwatch" => {}
            _ => return Err(Refusal::new("ERR Command not allowed inside a transaction")),
        }
        let bytes = self.bytes + args.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
        let queued = self.queued.get_or_insert_default();
        if queued.len() == COMMANDS_MAX || bytes > COMMAND_BYTES_MAX {
            return Err(format!("ERR a transaction has at most {COMMANDS_MAX} commands and 16 MiB; {ADVICE}").into());
        }
        queued.push((command, args));
        self.bytes = bytes;
        Ok(Reply::Status("QUEUED"))
    }

    /// Adds a key to the transaction. Returns the version at which it is watched.
    fn name(&mut self, db: usize, key: &Bytes) -> Result<&mut Option<Token>, Refusal> {
        let name = (db, key.clone());
        if !self.keys.contains_key(&name) {
            if self.keys.len() == TRANSACTION_KEYS_MAX {
                return Err(format!("ERR a transaction has at most {TRANSACTION_KEYS_MAX} keys; {ADVICE}").into());
            }
            self.bytes += key.len();
        }
        Ok(self.keys.entry(name).or_default())
    }
}

pub(super) async fn watch(session: &mut Session, keys: &[Bytes]) -> Answer {
    let transaction = &mut session.transaction;
    if transaction.is_open() {
        return Err(Refusal::new("ERR WATCH inside MULTI is not allowed"));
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
            *version = Some(Version::read(&session.keys.bucket, key, false).await?.token);
        }
    }
    *transaction = Transaction { is_spoiled: was_spoiled, ..watched };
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
    let (Transaction { keys, is_spoiled, .. }, db) = (end(session), session.db);
    if is_spoiled {
        return Err(Refusal::new("EXECABORT Transaction discarded because of previous errors."));
    }
    match keys.first_key_value() {
        None => apply(&queued, db, &mut BTreeMap::new()),
        Some((name, watched)) if keys.len() == 1 && name.0 == db => {
            let only = name.clone();
            let change = move |cell: &mut Cell| {
                let mut cells = BTreeMap::from([(only.clone(), cell.clone())]);
                apply(&queued, db, &mut cells).inspect(|_| *cell = cells[&only].clone())
            };
            session.keys.update(&name.1, *watched, Box::new(change), None).await
        }
        Some(_) => Box::pin(session.keys.transact(&keys, db, &queued)).await,
    }
}

fn end(session: &mut Session) -> Transaction {
    let ended = std::mem::take(&mut session.transaction);
    session.renew_keys();
    ended
}

impl Keys {
    async fn transact(&self, keys: &BTreeMap<Name, Option<Token>>, db: usize, queued: &Queued) -> Answer {
        let (since, mut longest) = (Instant::now(), 1.0);
        loop {
            let begun = Instant::now();
            if let Some(reply) = self.try_once(keys, db, queued).await? {
                return Ok(reply);
            }
            if since.elapsed() > RETRY_TIMEOUT {
                return Err(CONTENDED);
            }
            sleep(begun.elapsed().mul_f64(longest * rand::random::<f64>()).min(RETRY_TIMEOUT / 20)).await;
            longest = f64::min(2.0 * longest, 32.0);
        }
    }

    /// None if a key has changed meanwhile.
    async fn try_once(
        &self,
        keys: &BTreeMap<Name, Option<Token>>,
        db: usize,
        queued: &Queued,
    ) -> Result<Option<Reply>, Refusal> {
        let bucket = |db: usize| self.gateway.node.config().redis.buckets[db].as_str();
        let snapshot = self.snapshot(keys, db, queued).await?;
        let tokens: Vec<_> = snapshot.iter().flatten().map(|version| version.token).collect();
        let mut versions = match snapshot {
            Some(versions) => versions,
            None => self.read_each(keys.keys().collect()).await?,
        };
        let Some((reply, mut cells, _reservation)) = self.confirmed(keys, &mut versions, db, queued).await? else {
            return Ok(Some(Reply::NilArray));
        };
        cells.retain(|_, cell| cell.was_written);
        // A trial may have found a later version than the snapshot.
        let moved: Vec<_> =
            (0..keys.len()).filter(|index| tokens.get(*index) != Some(&versions[*index].token)).collect();
        let mut checks: Vec<_> = keys.keys().zip(versions.into_iter().map(|version| version.token)).collect();
        match moved[..] {
            [] if cells.is_empty() => return Ok(Some(reply)),
            // All was read at the moment of that trial, if the other keys are still as in the snapshot.
            [only] if cells.is_empty() && checks.len() > 1 => _ = checks.remove(only),
            _ => {}
        }
        if cells.is_empty() && keys.keys().all(|name| name.0 == db) {
            // A transaction that only checks would load the keys, as a snapshot does.
            let again = self.read_each(checks.iter().map(|(name, _)| *name).collect()).await?;
            return Ok(again.iter().zip(checks).all(|(version, (_, token))| version.token == token).then_some(reply));
        }
        let check = |commit: Commit, ((db, key), token): (&Name, Token)| commit.bucket(bucket(*db)).check(key, token);
        let commit = checks.into_iter().fold(self.bucket.commit().until_written(), check);
        let write = |commit: Commit, ((db, key), cell): (Name, Cell)| cell.write(commit.bucket(bucket(db)), &key);
        match cells.into_iter().fold(commit, write).await {
            Ok(_) => keys.keys().for_each(|(_, key)| self.gateway.recent.note(key)),
            Err(TransactionError::Conflict { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        Ok(Some(reply))
    }

    /// None if the keys are to be read one by one.
    async fn snapshot(
        &self,
        keys: &BTreeMap<Name, Option<Token>>,
        db: usize,
        queued: &Queued,
    ) -> Result<Option<Vec<Version>>, Refusal> {
        let bucket = |db: usize| self.gateway.node.config().redis.buckets[db].as_str();
        let may_read_each = self.gateway.has_pages() && keys.keys().all(|name| name.0 == db);
        let edits = |run: Run| matches!(run, Run::Keys(OnKeys { does: Does::Edit(_), .. }));
        if may_read_each && queued.iter().any(|(command, _)| edits(command.run)) {
            return Ok(None);
        }
        let get = |commit: Commit, (db, key): &Name| commit.bucket(bucket(*db)).get(key);
        let is_too_large = |error: &Error| error.reason() == Some(&Reason::Excess(Excess::Read));
        let mut found = match keys.keys().fold(self.bucket.commit(), get).await {
            Err(TransactionError::Failed { error, .. }) if may_read_each && is_too_large(&error) => return Ok(None),
            found => found?,
        };
        let mut versions = Vec::new();
        for (db, key) in keys.keys() {
            found = found.bucket(bucket(*db));
            let (token, siblings) = found.token(key).zip(found.siblings(key)).expect("a snapshot has all its keys");
            versions.push(Version::new(token, siblings, self.gateway.has_pages()));
        }
        Ok(Some(versions))
    }

    async fn read_each(&self, keys: Vec<&Name>) -> Result<Vec<Version>, Refusal> {
        let reads: Vec<_> = keys.into_iter().map(|(_, key)| Version::read(&self.bucket, key, true)).collect();
        let (mut reads, mut versions, mut held) = (iter(reads).buffered(AT_ONCE_MAX), Vec::new(), self.visit.hold(0));
        while let Some(version) = reads.try_next().await? {
            if held.grow(version.bytes()) > TRANSACTION_READ_BYTES_MAX {
                return Err(format!("ERR {}; not applied", Excess::Read).into());
            }
            versions.push(version);
        }
        Ok(versions)
    }

    /// Runs the commands until each version confirms its cell. None if a watched key has changed.
    async fn confirmed(
        &self,
        keys: &BTreeMap<Name, Option<Token>>,
        versions: &mut [Version],
        db: usize,
        queued: &Queued,
    ) -> Result<Option<(Reply, BTreeMap<Name, Cell>, Reservation)>, Refusal> {
        let now_ms = self.gateway.node.now_ms();
        loop {
            let (begun, mut cells) = (Instant::now(), BTreeMap::new());
            for ((name, watched), version) in keys.iter().zip(&*versions) {
                if watched.is_some_and(|watched| watched != version.token) {
                    return Ok(None);
                }
                self.gateway
                    .check_siblings(self.gateway.node.config().redis.buckets[name.0].as_str(), version.siblings)?;
                cells.insert(name.clone(), version.cell(now_ms));
            }
            let reply = apply(queued, db, &mut cells)?;
            let written: usize = cells.values().filter(|cell| cell.was_written).map(Cell::bytes).sum();
            let reservation = self.gateway.reserve_memory(reply.bytes() + written)?;
            yield_if_due(begun).await;
            if self.confirm_all(versions, &cells).await? {
                return Ok(Some((reply, cells, reservation)));
            }
        }
    }

    /// Keys of other buckets are only watched, so they need no request.
    async fn confirm_all(&self, versions: &mut [Version], cells: &BTreeMap<Name, Cell>) -> Result<bool, Refusal> {
        let mut asked = Vec::new();
        for (version, ((_, key), cell)) in versions.iter_mut().zip(cells) {
            asked.push(async move { version.confirms(&self.bucket, key, cell).await.map(|it| (it, version.bytes())) });
        }
        let (mut asked, mut all_hold, mut held) = (iter(asked).buffer_unordered(AT_ONCE_MAX), true, self.visit.hold(0));
        while let Some((holds, bytes)) = asked.try_next().await? {
            if held.grow(bytes) > REPLY_BYTES_MAX {
                return Err(TOO_LONG);
            }
            all_hold &= holds;
        }
        Ok(all_hold)
    }
}

/// Runs the queued commands. After an error the caller must discard the cells.
fn apply(queued: &Queued, db: usize, cells: &mut BTreeMap<Name, Cell>) -> Answer {
    let (mut replies, mut bytes) = (Vec::new(), 0);
    cells.values_mut().for_each(|cell| cell.copied = 0);
    for (command, args) in queued {
        let answer = match command.run {
            Run::Keys(on_keys) => on_keys.apply(args, |key, args| {
                (on_keys.step)(cells.get_mut(&(db, key.clone())).expect("it was named when it was queued"), args)
            }),
            Run::Plain(plain) => plain(args),
            // Only `UNWATCH` is queued of these. `EXEC` does its work.
            Run::Session(_) | Run::Waits(_) => Ok(OK),
        };
        let reply = answer.unwrap_or_else(Reply::Error);
        bytes += reply.bytes();
        if bytes > REPLY_BYTES_MAX {
            return Err(TOO_LONG);
        }
        // No node would take them.
        if cells.values().map(Cell::bytes).sum::<usize>() > COMMAND_BYTES_MAX {
            return Err(format!("ERR {}; not applied", Excess::Values).into());
        }
        if cells.values().map(|cell| cell.copied).sum::<usize>() > COPIED_BYTES_MAX {
            return Err(format!("ERR a transaction copies at most 256 MiB; not applied: {ADVICE}").into());
        }
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

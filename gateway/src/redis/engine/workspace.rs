//! Workspace: the private copies of the keys that a transaction uses, as in optimistic concurrency control.
//!
//! **Promise.** A workspace's commit applies all its writes at one moment at which all its reads held, or applies none.
//!
//! **Rules.**
//! - *Upon the first use of a key*: read it, unless the command replaces it unseen. A first run takes what the local
//!   replica knows to be chosen. Otherwise read at `linearizable`.
//! - *Upon a limit, or a read that fails*: the run is aborted. Every further command fails.
//! - *Upon the commit*: check the token of each key that was used and each range that was listed, and
//!   write the changed ones.
//!
//! Commands run on a thread that may block. So a script can name a key at any time.

pub(crate) mod commit;
mod listings;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::iter;
use quorate_client::{Answered, Commit, Level, Sibling, Token, TransactionError};
use quorate_protocol::admission::users::Right;
use quorate_protocol::paxos;
use quorate_protocol::transaction::listing::Listing;
use quorate_server::{Auditor, Reservation};
use tokio::time::timeout;

use super::AT_ONCE_MAX;
use super::caller::Caller;
use super::cell::Cell;
use super::cell::changes::TOO_MUCH;
use super::cell::pages::PagedCopy;
use super::cell::trial::{Trial, newest};
use super::queue::RETRY_TIMEOUT;
use crate::Bug;
use crate::redis::resp::{Answer, Error, REPLY_BYTES_MAX};

/// Most keys of a transaction, and about the memory that each takes.
pub(crate) const KEYS_MAX: usize = 32_768;
const KEY_BYTES: usize = 1_024;

/// The maximum memory of a workspace's commands on collections, in bytes.
const LOGGED_BYTES_MAX: usize = 64 << 20;

/// Most bytes that the commands of a transaction copy.
const COPIED_BYTES_MAX: usize = 256 << 20;

/// Memory is reserved in steps of this size.
const RESERVED_BYTES: usize = 64 << 10;

pub(crate) const ADVICE: &str = "to send more commands together, use a pipeline without MULTI";

const HOLDS_TOO_MUCH: Error =
    Error::invalid("a transaction holds at most 32 MiB of values; not applied: use fewer keys at a time");

/// The number of a bucket, and a key.
pub(crate) type Name = (usize, Bytes);

#[derive(Default)]
pub(crate) struct Workspace {
    /// The caller. Without one, as in fuzzing, every key is absent at first.
    caller: Option<Arc<Caller>>,
    /// The bucket of the commands.
    pub(crate) db: usize,
    /// The time of all commands, in milliseconds since 1970.
    pub(crate) now_ms: u64,
    /// The time that `TIME` answers to the running transaction or script.
    pub(crate) time_micros: Option<u64>,
    /// The transaction's flushes for the audit log, by client and databases.
    pub(crate) acts: BTreeMap<(SocketAddr, Vec<usize>), Auditor>,
    /// The actions that run after the commit and before the answer, in this order.
    pub(crate) after_commit: Vec<BoxFuture<'static, ()>>,
    /// Keys that were read ahead, and are not used yet.
    unused: BTreeMap<Name, Result<Copy, Error>>,
    copies: BTreeMap<Name, Copy>,
    /// The key ranges that were listed, each with the number of its bucket.
    listings: Vec<(usize, Arc<Listing>)>,
    /// Whether a key has contradicted the listings. The run goes on, so that the next run knows its keys.
    has_phantom: bool,
    /// Whether the workspace reads from the local replica, so that its reads may be stale.
    pub(crate) reads_locally: bool,
    /// Whether the workspace only joins commands that can also run one by one.
    pub(crate) is_separable: bool,
    /// Whether all keys were read at one moment.
    is_snapshot: bool,
    /// The keys of the running command.
    touched: Vec<Name>,
    /// The memory of the workspace's cells and replies, in bytes.
    bytes: usize,
    /// The memory of the workspace's commands on collections, in bytes.
    logged: usize,
    /// All the memory that the workspace has reserved.
    reserved_bytes: usize,
    reserved: Vec<Reservation>,
    copied: usize,
    abort: Option<Error>,
}

struct Copy {
    cell: Cell,
    /// The version that was read. `None` if the key was replaced without a read.
    token: Option<Token>,
    /// Whether the copy comes from the local replica alone.
    may_be_stale: bool,
    charged: Usage,
}

/// The resource usage that the workspace has counted for a cell.
#[derive(Default)]
struct Usage {
    peak_bytes: usize,
    copied_bytes: usize,
    logged_bytes: usize,
}

impl Workspace {
    /// Begins the next transaction of a group. The callers of a group have one login, but each has its own connection.
    pub(crate) fn begin(&mut self, caller: &Arc<Caller>) {
        (self.caller, self.db, self.time_micros) = (Some(Arc::clone(caller)), caller.db, None);
    }

    pub(crate) fn time(&mut self) -> Result<u64, Error> {
        self.caller().map(|caller| *self.time_micros.get_or_insert_with(|| caller.gateway.unique_micros()))
    }

    pub(crate) fn caller(&self) -> Result<Arc<Caller>, Error> {
        self.caller.clone().ok_or(Error::invalid("this command needs a node"))
    }

    /// Returns the cell of a key. The key is not read if the command `is_blind`, that is, replaces whatever the key
    /// holds.
    pub(crate) fn cell_for(&mut self, key: &Bytes, is_blind: impl FnOnce(u64) -> bool) -> Result<&mut Cell, Error> {
        let (name, caller) = ((self.db, key.clone()), self.caller.as_deref());
        let is_new = !self.copies.contains_key(&name) && self.listings.is_empty();
        if is_new && is_blind(self.now_ms) && caller.is_none_or(Caller::takes_blind_writes) {
            self.unused.insert(name.clone(), Ok(copy(caller, &name, None, &[])));
        }
        self.cell_in(name)
    }

    /// Does work on cells, and checks the limits afterwards.
    pub(crate) fn checked(&mut self, work: impl FnOnce(&mut Self) -> Answer) -> Answer {
        let answer = self.check().and_then(|()| work(self));
        if let Err(error) = self.count_touched() {
            self.abort(error);
        }
        self.check().and(answer)
    }

    /// Fails if the run is aborted. A script must then end, also within `pcall`.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.abort.clone().map_or(Ok(()), Err)
    }

    /// Lets nothing of this run be applied. Returns the error of the first reason.
    pub(crate) fn abort(&mut self, error: Error) -> Error {
        self.abort.get_or_insert(error).clone()
    }

    /// Blocks the thread until the work is done.
    pub(crate) fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.caller()?.gateway.block_on(work).map_err(|error| self.abort(error))
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.gateway.has(bug))
    }

    pub(crate) fn cell(&mut self, key: &Bytes) -> Result<&mut Cell, Error> {
        self.cell_in((self.db, key.clone()))
    }

    pub(crate) fn cell_in(&mut self, name: Name) -> Result<&mut Cell, Error> {
        if !self.copies.contains_key(&name) {
            let mut copy = self.load(&name).map_err(|error| self.abort(error))?;
            copy.cell.now_ms = self.now_ms.cast_signed();
            self.has_phantom |= !self.agrees_with_listings(&name, copy.cell.exists());
            self.copies.insert(name.clone(), copy);
        }
        self.touched.push(name.clone());
        Ok(&mut self.copies.get_mut(&name).expect("it is loaded").cell)
    }

    /// Whether a watched key still has this version.
    pub(crate) fn is_unchanged(&mut self, name: &Name, token: Token) -> Result<bool, Error> {
        let is_written = self.cell_in(name.clone())?.was_written && !self.has(Bug::WatchIgnoresGroup);
        Ok(!is_written && self.copies[name].token.is_some_and(|now| is_same_version(token, now)))
    }

    /// The keys that were used.
    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &Name> {
        self.copies.keys()
    }

    pub(crate) fn has_written(&self) -> bool {
        self.copies.values().any(|copy| copy.cell.was_written)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.logged
    }

    /// Reserves memory until the workspace is dropped.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        self.reserve(bytes)
    }

    /// Reserves memory of the node for data that has a limit of its own.
    fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        let steps = (self.reserved_bytes + bytes) / RESERVED_BYTES - self.reserved_bytes / RESERVED_BYTES;
        self.reserved_bytes += bytes;
        if let Some(caller) = self.caller.as_ref().filter(|_| steps > 0) {
            let reserved = caller.gateway.reserve_memory(steps * RESERVED_BYTES).map_err(|it| self.abort(it))?;
            self.reserved.push(reserved);
        }
        Ok(())
    }

    /// Reads keys concurrently, before they are used.
    pub(crate) async fn read_ahead(&mut self, names: Vec<Name>) -> Result<(), Error> {
        let (caller, locally) = (&self.caller()?, self.reads_locally);
        let mut reads = iter(names)
            .map(|name| async move { (read(caller, &name, locally).await, name) })
            .buffer_unordered(AT_ONCE_MAX);
        while let Some((copy, name)) = reads.next().await {
            if let Err(error) = &copy
                && !error.is_refusal()
            {
                return Err(error.clone());
            }
            self.hold_value(copy.as_ref().map_or(0, |copy| copy.cell.bytes()))?;
            self.unused.insert(name, copy);
        }
        Ok(())
    }

    /// Reads keys before they are used, if possible as a snapshot. If necessary, a snapshot holds up all writers, also
    /// those that use no gateway.
    pub(crate) async fn read_snapshot(&mut self, names: Vec<Name>) -> Result<(), Error> {
        let caller = self.caller()?;
        let get = |commit: Commit, (db, key): &Name| commit.bucket(caller.bucket_name(*db).as_str()).get(key);
        let snapshot = caller.bucket.commit().deadline(caller.bucket.stretched(RETRY_TIMEOUT));
        let mut found = match names.iter().fold(snapshot, get).await {
            Ok(found) => found,
            Err(TransactionError::Aborted) => return Err(Error::Contended),
            Err(_) => return self.read_ahead(names).await,
        };
        let mut hidden = Vec::new();
        for name in names {
            found = found.bucket(caller.bucket_name(name.0).as_str());
            let Some(siblings) = found.siblings(&name.1) else {
                hidden.push(name);
                continue;
            };
            let copy = checked_copy(&caller, &name, found.token(&name.1), siblings);
            self.hold_value(copy.as_ref().map_or(0, |copy| copy.cell.bytes()))?;
            self.unused.insert(name, copy);
        }
        self.is_snapshot = hidden.is_empty();
        self.read_ahead(hidden).await
    }

    fn load(&mut self, name: &Name) -> Result<Copy, Error> {
        if self.copies.len() == KEYS_MAX {
            return Err(format!("a transaction has at most {KEYS_MAX} keys; not applied").into());
        }
        self.reserve(KEY_BYTES + name.1.len())?;
        if let Some(copy) = self.unused.remove(name) {
            return copy;
        }
        let Some(caller) = &self.caller else { return Ok(copy(None, name, None, &[])) };
        let copy = caller.gateway.block_on(read(caller, name, self.reads_locally))??;
        self.is_snapshot = false;
        self.hold_value(copy.cell.bytes())?;
        Ok(copy)
    }

    fn hold_value(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > 0 && self.bytes + bytes > REPLY_BYTES_MAX { Err(HOLDS_TOO_MUCH) } else { self.hold(bytes) }
    }

    fn count_touched(&mut self) -> Result<(), Error> {
        while let Some(Copy { cell, charged, .. }) = self.touched.pop().and_then(|name| self.copies.get_mut(&name)) {
            check_cell(cell)?;
            let (grown, logged) = (cell.bytes().saturating_sub(charged.peak_bytes), cell.logged - charged.logged_bytes);
            self.copied += cell.copied - charged.copied_bytes;
            *charged =
                Usage { peak_bytes: charged.peak_bytes + grown, copied_bytes: cell.copied, logged_bytes: cell.logged };
            self.hold_value(grown)?;
            self.logged += logged;
            if self.logged > LOGGED_BYTES_MAX {
                return Err(TOO_MUCH);
            }
            self.reserve(logged)?;
        }
        if self.copied > COPIED_BYTES_MAX {
            return Err(format!("a transaction copies at most 256 MiB; not applied: {ADVICE}").into());
        }
        Ok(())
    }
}

/// A Paxos register may begin without a write, to remember an operation that changed nothing.
fn is_same_version(read: Token, now: Token) -> bool {
    read == now || (read == paxos::Token::default().into() && paxos::Token::from(now).seq == 0)
}

fn check_cell(cell: &Cell) -> Result<(), Error> {
    let failure = cell.trial.as_ref().and_then(|trial| trial.draft.as_ref()?.lock().failure.clone());
    failure.or_else(|| cell.exceeded.clone()).map_or(Ok(()), Err)
}

/// Reads a key at `linearizable`, outside any workspace.
pub(crate) async fn read_version(caller: &Caller, name: &Name) -> Result<(Cell, Option<Token>), Error> {
    read(caller, name, false).await.map(|copy| (copy.cell, copy.token))
}

async fn read(caller: &Caller, name: &Name, locally: bool) -> Result<Copy, Error> {
    if locally && let Some(copy) = read_locally(caller, name).await {
        return Ok(copy);
    }
    let query = || caller.bucket_in(name.0).query(&name.1, Vec::new()).at_level(Level::Linearizable);
    let Answered { read, .. } =
        if caller.is_direct() { query().await? } else { Box::pin(caller.gateway.after_holders(query)).await? };
    let mut copy = checked_copy(caller, name, read.token(), read.siblings())?;
    copy.cell.is_hidden = read.is_hidden();
    Ok(copy)
}

/// Reads a key from the local replica. Returns `None` upon any refusal or a slow disk, which leaves the key to a
/// linearizable read.
async fn read_locally(caller @ Caller { gateway, .. }: &Caller, name @ (db, key): &Name) -> Option<Copy> {
    caller.may(Right::Read, *db, key).ok()?;
    let (bucket, patience) = (caller.bucket_id(*db), gateway.node.config().coordination.hedge_after);
    let (version, siblings) = timeout(patience, gateway.node.last_chosen(bucket, key.clone())).await.ok()??;
    let copy = checked_copy(caller, name, version.token.map(Token::from), &siblings).ok()?;
    if copy.cell.is_paged() {
        copy.cell.trial.as_ref()?.draft.as_ref()?.lock().copy = Some(version);
    }
    Some(Copy { may_be_stale: true, ..copy })
}

fn checked_copy(caller: &Caller, name: &Name, token: Option<Token>, siblings: &[Sibling]) -> Result<Copy, Error> {
    caller.check_siblings(name.0, siblings.len())?;
    Ok(copy(Some(caller), name, token, siblings))
}

fn copy(caller: Option<&Caller>, name: &Name, token: Option<Token>, siblings: &[Sibling]) -> Copy {
    let mut cell = Cell::new(newest(siblings), 0);
    let draft =
        |it: &Caller| PagedCopy::new(&it.gateway, (it.bucket_id(name.0), name.1.clone()), token, it.shows_newest());
    cell.trial = caller.map(draft).map(Trial::on);
    Copy { charged: Usage { peak_bytes: cell.bytes(), ..Usage::default() }, cell, token, may_be_stale: false }
}

//! The commit of a workspace: a second read if the workspace has only read, a compare-and-set for one key, or else a
//! transaction.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::iter;
use futures::{StreamExt, TryStreamExt};
use quorate_client::{Bucket, Commit, Level, Reason, Token, TransactionError};
use quorate_protocol::limits::{SMALL_TRANSACTION_KEYS_MAX, TRANSACTION_VALUES_BYTES_MAX};
use quorate_protocol::paxos;
use quorate_protocol::transaction::bulk::{Bulk, PIECE_ENTRIES_MAX};
use quorate_protocol::transaction::votes::KeyName;
use quorate_server::Useful;

use super::{Copy, Name, Workspace, read};
use crate::Bug;
use crate::direct::DirectRead;
use crate::failure::Kind::Unavailable;
use crate::redis::engine::AT_ONCE_MAX;
use crate::redis::engine::caller::Caller;
use crate::redis::engine::cell::Cell;
use crate::redis::resp::Error;

/// The deadline of a transaction whose keys are not all asked at once.
const LARGE_DEADLINE: Duration = Duration::from_secs(30);

/// The most keys of a plain transaction. A transaction of more keys is a bulk transaction, whose extra round costs less
/// than all names in each vote.
const PLAIN_KEYS_MAX: usize = SMALL_TRANSACTION_KEYS_MAX;

/// The most keys whose second read shares one request.
const CHECKED_MAX: usize = 2_048;

/// The time that the deadline of a bulk transaction allows for each key and for each entry.
const KEY_MS: u64 = 10;
const ENTRY_MS: u64 = 1;

const LATE_VOTE: Error = Error::new(Unavailable, "a key of a shared commit has not voted in time; not applied");

/// Makes a commit a bulk transaction, with a deadline that grows with its numbers of keys and entries.
pub(crate) fn in_bulk(commit: Commit, bulk: Bulk, keys: usize, entries: u64) -> Commit {
    commit.bulk(bulk).deadline(LARGE_DEADLINE + Duration::from_millis(keys as u64 * KEY_MS + entries * ENTRY_MS))
}

impl Workspace {
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        let caller = self.caller()?;
        self.unused.clear();
        if self.has(Bug::ListingNotChecked) {
            self.listings.clear();
        }
        if self.has_phantom {
            return Err(Error::Contended);
        }
        // Among many keys, a second read would always find one that has expired. Votes do not.
        let holds_reads = self.copies.len() > PLAIN_KEYS_MAX && !self.reads_locally;
        if self.has_written() || holds_reads {
            Box::pin(self.write(&caller)).await?;
        } else if (self.copies.len() > 1 && !self.is_snapshot)
            || (self.copies.values().any(|copy| copy.may_be_stale) && !self.has(Bug::LocalReadTrusted))
            || !self.listings.is_empty()
        {
            self.validate().await?;
        }
        for work in std::mem::take(&mut self.after_commit) {
            work.await;
        }
        Ok(())
    }

    /// Checks that the workspace's keys and ranges are still as they were read. The workspace is empty afterwards.
    pub(crate) async fn validate(&mut self) -> Result<(), Error> {
        let (caller, copies) = (&self.caller()?, std::mem::take(&mut self.copies));
        let read = Vec::from_iter(copies.iter().filter_map(|(name, copy)| Some((name, copy.token?))));
        let mut checks = Vec::new();
        for of_bucket in read.chunk_by(|(one, _), (other, _)| one.0 == other.0).flat_map(|it| it.chunks(CHECKED_MAX)) {
            let keys = Vec::from_iter(of_bucket.iter().map(|((_, key), _)| key.clone()));
            let found =
                if read.len() > 1 { caller.read_many(of_bucket[0].0.0, &keys, Useful::Each).await } else { vec![None] };
            for ((name, token), found) in of_bucket.iter().zip(found) {
                match found {
                    Some(found) if found.token.map(Token::from) != Some(*token) => return Err(Error::Contended),
                    Some(_) => {}
                    None => checks.push(check(caller, name, *token)),
                }
            }
        }
        match checks.len() {
            1 => checks.remove(0).await?,
            _ => iter(checks).buffer_unordered(AT_ONCE_MAX).try_collect().await?,
        }
        for (_, listing) in std::mem::take(&mut self.listings) {
            caller.gateway.node.still_holds(&listing).await.then_some(()).ok_or(Error::Contended)?;
        }
        Ok(())
    }

    /// Returns the settings of a bulk transaction, or `None` if a plain transaction is enough.
    fn bulk(&self) -> Option<Bulk> {
        // One round may not be able to rewrite the pages of many entries.
        let is_large = |Copy { cell, .. }: &Copy| {
            (cell.is_paged() && cell.staged_entries > PIECE_ENTRIES_MAX as u64) || cell.needs_bulk()
        };
        let is_needed = self.copies.len() > PLAIN_KEYS_MAX
            || self.bytes() > TRANSACTION_VALUES_BYTES_MAX
            || !self.listings.is_empty()
            || self.copies.values().any(is_large);
        let listings = self.listings.iter().map(|(_, listing)| Arc::clone(listing)).collect();
        is_needed.then_some(Bulk { listings, ..Bulk::default() })
    }

    /// Takes out the keys that were only read, if a second read of them is cheaper than their votes. A second read adds
    /// round trips, but holds up no writer. So it is used for a first run, within one region. A quota counts the keys
    /// that vote.
    fn take_reads(&mut self, caller @ Caller { gateway, .. }: &Caller) -> Vec<(KeyName, paxos::Token)> {
        let reads = self.copies.values().filter(|copy| !copy.cell.was_written).count();
        let is_cheaper = 3 * reads >= self.copies.len() && self.reads_locally;
        if !is_cheaper || caller.has_quota() || !gateway.node.layout().regions().is_empty() {
            return Vec::new();
        }
        let (mut taken, is_checked) = (Vec::new(), !self.has(Bug::ReadNotChecked));
        self.copies.retain(|(db, key), Copy { cell, token, .. }| {
            let name = || KeyName { bucket: caller.bucket_id(*db), key: key.clone() };
            taken.extend(token.filter(|_| !cell.was_written && is_checked).map(|token| (name(), token.into())));
            cell.was_written
        });
        taken
    }

    /// Whether some keys can lose their majority while others keep theirs, and a bulk transaction can spare those.
    fn spans_replicas(&self, caller @ Caller { gateway, .. }: &Caller) -> bool {
        let layout = gateway.node.layout();
        let replicas = |(db, key): &Name| {
            let bucket = layout.buckets().get(&caller.bucket_id(*db))?;
            Some(&layout.get(layout.group(bucket, gateway.partitions.of_key(key)))?.homes)
        };
        let mut all = self.names().filter_map(replicas);
        let Some(first) = all.next() else { return false };
        all.any(|other| other.len() != first.len() || other.iter().any(|node| !first.contains(node)))
    }

    async fn write(&mut self, caller: &Caller) -> Result<(), Error> {
        let (mut commit, count) = (caller.commit(), self.copies.len());
        let (mut bulk, mut entries) = (self.bulk(), 0);
        let reads = if bulk.is_none() { self.take_reads(caller) } else { Vec::new() };
        if !reads.is_empty() {
            bulk = Some(Bulk { reads, ..Bulk::default() });
        }
        let is_separable = self.is_separable && self.spans_replicas(caller);
        if is_separable {
            bulk.get_or_insert_default().is_separable = true;
        }
        for ((db, key), Copy { cell, token, .. }) in std::mem::take(&mut self.copies) {
            entries += cell.staged_entries;
            if let Some((bulk, source)) = bulk.as_mut().zip(cell.source()) {
                bulk.copies.push((KeyName { bucket: caller.bucket_id(db), key: key.clone() }, source));
            }
            if let (1, Some(token), None) = (count, token, &bulk) {
                return write_back(&caller.bucket_in(db), &key, token, cell).await;
            }
            commit = token
                .filter(|_| cell.was_written || !self.has(Bug::ReadNotChecked))
                .into_iter()
                .fold(commit.bucket(caller.bucket_name(db).as_str()), |it, token| it.check(&key, token));
            if cell.was_written {
                commit = cell.write(commit, &key);
            }
        }
        let is_alone = count == 1 && bulk.is_none();
        let commit = match bulk {
            Some(bulk) => in_bulk(commit, bulk, count, entries),
            None if count > AT_ONCE_MAX => commit.deadline(LARGE_DEADLINE),
            None => commit,
        };
        commit.await.map(drop).map_err(|failure| match &failure {
            TransactionError::Failed { error, id: None }
                if is_separable && error.reason() == Some(&Reason::Settled) =>
            {
                LATE_VOTE
            }
            _ if is_alone => of_one_key(failure),
            _ => failure.into(),
        })
    }
}

/// Checks that a key still has the token.
async fn check(caller: &Caller, name: &Name, token: Token) -> Result<(), Error> {
    let level = Some(Level::Linearizable);
    let direct = DirectRead { level, outlines: true, ..caller.direct_read(name.0, &name.1) };
    let now = match direct.run(&caller.gateway.node).await {
        Ok(Some(found)) => found.token.map(Token::from),
        _ => Box::pin(read(caller, name, false)).await?.token,
    };
    (now == Some(token)).then_some(()).ok_or(Error::Contended)
}

/// Writes the cell's changes, if the key still has the token.
async fn write_back(bucket: &Bucket, key: &[u8], token: Token, cell: Cell) -> Result<(), Error> {
    if !cell.was_written {
        return Ok(());
    }
    if cell.commands().is_none() {
        let cas = bucket.cas(key).expect(token).write(cell.into_body()).await?;
        return cas.is_applied().then_some(()).ok_or(Error::Contended);
    }
    cell.write(bucket.commit().check(key, token), key).await.map(drop).map_err(of_one_key)
}

/// Names the operation, and not the transaction: `QUORATE SETTLE` takes that.
fn of_one_key(failure: TransactionError) -> Error {
    if let TransactionError::Failed { error, .. } = failure { error.into() } else { failure.into() }
}

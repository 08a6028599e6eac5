//! Flush: `FLUSHDB` and `FLUSHALL`.
//!
//! | keys | how they go |
//! |---|---|
//! | few | in one transaction, which checks that none was created meanwhile |
//! | many, or contended | their bucket is cleared, while the gateways hold back its commands |
//! | on a full disk, or before an upgrade is finalised | one by one |
//!
//! A clear takes the same time for any number of keys. But it changes the layout, which a test suite should not do
//! before each test.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use quorate_client::Level;
use quorate_protocol::membership::layout::{Clear, LayoutChange};
use quorate_ring::SLOTS;
use tokio::sync::SetOnce;

use super::data::strings::del;
use super::dispatch::one_key::{Method, OnKeys, Shape};
use super::session::Session;
use crate::failure::Kind::Unknown;
use crate::redis::engine::locks::Lock;
use crate::redis::engine::workspace::KEYS_MAX;
use crate::redis::engine::{AT_ONCE_MAX, Caller, JobKind, Workspace, locks};
use crate::redis::resp::{Answer, Error, OK, SYNTAX, option};

/// More keys take longer to delete than their bucket takes to clear.
const FEW_KEYS: u64 = 1_024;

pub(crate) async fn flushdb(session: &mut Session, args: &[Bytes]) -> Answer {
    flush(session, &[session.db], args).await
}

pub(crate) async fn flushall(session: &mut Session, args: &[Bytes]) -> Answer {
    flush(session, &all_buckets(&session.caller), args).await
}

pub(crate) fn flushdb_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    flush_within(space, &[space.db], args)
}

pub(crate) fn flushall_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    flush_within(space, &all_buckets(&*space.caller()?), args)
}

/// Those of `redis.buckets` that exist.
fn all_buckets(Caller { gateway, .. }: &Caller) -> Vec<usize> {
    let exists = |db: &usize| gateway.property(gateway.bucket_name(*db), |_| ()).is_some();
    (0..gateway.node.config().redis.buckets.len()).filter(exists).collect()
}

fn check(args: &[Bytes]) -> Result<(), Error> {
    match args {
        [] => Ok(()),
        [mode] if matches!(option(mode).as_str(), "sync" | "async") => Ok(()),
        _ => Err(SYNTAX),
    }
}

async fn flush(Session { caller, .. }: &Session, dbs: &[usize], args: &[Bytes]) -> Answer {
    check(args)?;
    dbs.iter().try_for_each(|db| caller.may_write_all(*db, "a flush"))?;
    if !caller.gateway.has_pages() {
        return delete_key_by_key(caller, dbs).await;
    }
    if count(caller, dbs, FEW_KEYS + 1).await? <= FEW_KEYS {
        let all = dbs.to_vec();
        match caller.transact(JobKind::Commands, Vec::new(), move |space| flush_within(space, &all, &[])).await {
            Err(refusal) if refusal.is_disk_full() => return delete_key_by_key(caller, dbs).await,
            Err(refusal) if refusal.is_refusal() => {}
            answer => return answer,
        }
    }
    clear(caller, dbs).await
}

fn flush_within(space: &mut Workspace, dbs: &[usize], args: &[Bytes]) -> Answer {
    check(args)?;
    for &db in dbs {
        space.caller()?.may_write_all(db, "a flush").map_err(|refusal| space.abort(refusal))?;
        let mut keys = space.list(db, 0..SLOTS, b"")?;
        keys.extend(space.hidden(db));
        if keys.len() > KEYS_MAX {
            return Err(space.abort(Error::from(format!(
                "a transaction has at most {KEYS_MAX} keys; not applied: flush outside MULTI and scripts"
            ))));
        }
        for key in keys {
            space.cell_in((db, key))?.delete();
        }
    }
    Ok(OK)
}

/// The caller in a database, at `quorum`. It also finds the keys whose values are hidden from Redis clients.
fn with_hidden(caller: &Caller, db: usize) -> Arc<Caller> {
    caller.at_quorum(caller.gateway.clients_with_hidden.of(&caller.principal), db)
}

/// Counts up to so many keys of each database.
async fn count(caller: &Caller, dbs: &[usize], limit: u64) -> Result<u64, Error> {
    let mut count = 0;
    for &db in dbs {
        count += with_hidden(caller, db).bucket.keys().limit(limit).count().await?;
    }
    Ok(count)
}

/// The nodes learn of a clear one after the other. The lock hides that from Redis clients.
async fn clear(caller @ Caller { gateway, .. }: &Caller, dbs: &[usize]) -> Answer {
    let (lock, names) = (Lock::new(gateway), Vec::from_iter(dbs.iter().map(|db| gateway.bucket_name(*db))));
    let locked = Vec::from_iter(names.into_iter().flat_map(|name| [locks::whole(name), locks::reads(name)]));
    lock.take(&locked).await;
    let mut used = Vec::new();
    for &db in dbs {
        used.extend((count(caller, &[db], 1).await? > 0).then_some(db));
    }
    for db in used {
        let bucket = &gateway.node.config().redis.buckets[db];
        let Some(keyspace) = gateway.node.layout().keyspace(bucket.id()) else { continue };
        let clear = LayoutChange::Clear(Clear { bucket: bucket.clone(), keyspace, removes: false });
        let cleared = gateway.change_layout(|_| Some(clear.clone())).await;
        cleared.map_err(|why| {
            Error::Gateway(Unknown, format!("the flush stopped at the bucket {bucket}; send it again: {why}").into())
        })?;
    }
    Ok(OK)
}

async fn delete_key_by_key(caller: &Caller, dbs: &[usize]) -> Answer {
    let (failure, mut may_be_partial) = (SetOnce::new(), false);
    for &db in dbs {
        let caller = &with_hidden(caller, db);
        // After a failure no delete begins. Those that have begun decide whether anything was written.
        let keys = caller.bucket_for(None).keys().stream().take_until(Box::pin(failure.wait()));
        let mut deletes = keys.map(|key| async move { delete_key(caller, key?).await }).buffer_unordered(AT_ONCE_MAX);
        while let Some(deleted) = deletes.next().await {
            may_be_partial |= deleted.as_ref().err().is_none_or(Error::is_unknown);
            if let Err(refusal) = deleted {
                let _first_counts = failure.set(refusal);
            }
        }
    }
    failure
        .into_inner()
        .map_or(Ok(OK), |refusal| Err(if may_be_partial { Error::Partial(Box::new(refusal)) } else { refusal }))
}

async fn delete_key(caller: &Arc<Caller>, key: Bytes) -> Answer {
    if !caller.takes_blind_writes() {
        return caller.run_held(OnKeys { step: del, method: Method::Merge, shape: Shape::One }, &[key]).await.answer;
    }
    caller.bucket.delete(&key).level(Level::Linearizable).await?;
    caller.gateway.recent.note(&key);
    Ok(OK)
}

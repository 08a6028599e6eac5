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
use futures::stream::iter;
use quorate_client::{Error as ClientError, Level};
use quorate_protocol::membership::layout::{Clear, LayoutChange};
use quorate_ring::SLOTS;
use quorate_server::Auditor;

use super::data::strings::del;
use super::dispatch::many_keys::write_each;
use super::dispatch::one_key::{Method, OnKeys, Shape};
use super::session::Session;
use crate::failure::Kind::{Denied, Unknown};
use crate::redis::engine::{Caller, JobKind, KEYS_MAX, Lock, Target, Workspace, audited};
use crate::redis::resp::{Answer, Error, OK, SYNTAX, option};

/// The most keys that are deleted in a transaction. More keys take longer to delete than their bucket takes to clear.
const FEW_KEYS: u64 = 1_024;

pub(crate) async fn flushdb(session: &mut Session, args: &[Bytes]) -> Answer {
    flush(&session.caller, &[session.db], args).await
}

pub(crate) async fn flushall(session: &mut Session, args: &[Bytes]) -> Answer {
    flush(&session.caller, &session.caller.gateway.databases(), args).await
}

pub(crate) fn flushdb_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    flush_within(space, &[space.db], args)
}

pub(crate) fn flushall_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    flush_within(space, &space.caller()?.gateway.databases(), args)
}

/// Checks the arguments, and returns what the audit log is to say.
fn act(caller: &Caller, dbs: &[usize], args: &[Bytes]) -> Result<Auditor, Error> {
    if args.len() > 1 || args.iter().any(|mode| !matches!(option(mode).as_str(), "sync" | "async")) {
        return Err(SYNTAX);
    }
    let buckets = Vec::from_iter(dbs.iter().map(|db| caller.gateway.bucket_name(*db)));
    Ok(caller.node().auditor(format!("flush bucket {}", buckets.join(", "))))
}

async fn flush(caller: &Arc<Caller>, dbs: &[usize], args: &[Bytes]) -> Answer {
    audited(vec![act(caller, dbs, args)?], caller.gateway.after_holders(|| remove_all(caller, dbs))).await
}

fn flush_within(space: &mut Workspace, dbs: &[usize], args: &[Bytes]) -> Answer {
    space.acts.insert((space.caller()?.slot.caller(), dbs.to_vec()), act(&*space.caller()?, dbs, args)?);
    delete_listed(space, dbs)
}

async fn remove_all(caller: &Arc<Caller>, dbs: &[usize]) -> Answer {
    if count(caller, dbs, FEW_KEYS + 1).await? <= FEW_KEYS {
        let all = dbs.to_vec();
        match caller.transact(JobKind::Commands, Vec::new(), move |space| delete_listed(space, &all)).await {
            Err(error) if error.is_disk_full() => return delete_key_by_key(caller, dbs).await,
            Err(error) if error.is_refusal() && error.kind() != Denied => {}
            answer => return answer,
        }
    }
    clear(caller, dbs).await
}

fn delete_listed(space: &mut Workspace, dbs: &[usize]) -> Answer {
    for &db in dbs {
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

/// Counts the keys of the databases `dbs`, up to `limit` keys of each.
async fn count(caller: &Caller, dbs: &[usize], limit: u64) -> Result<u64, Error> {
    let mut count = 0;
    for &db in dbs {
        count += with_hidden(caller, db).bucket.keys().limit(limit).count().await?;
    }
    Ok(count)
}

/// The nodes learn of a clear one after the other. The lock hides that from Redis clients.
async fn clear(caller @ Caller { gateway, .. }: &Caller, dbs: &[usize]) -> Answer {
    let (lock, names) = (Lock::new(gateway), dbs.iter().map(|db| gateway.bucket_name(*db)));
    let locked = Vec::from_iter(names.flat_map(|name| [Target::prefix(name, &Bytes::new()), Target::reads(name)]));
    lock.take(&locked).await;
    let mut used = Vec::new();
    for &db in dbs {
        used.extend((count(caller, &[db], 1).await? > 0).then_some(db));
    }
    for db in used {
        let bucket = &gateway.buckets()[db];
        let Some(keyspace) = gateway.node.layout().keyspace(bucket.id()) else { continue };
        let clear = LayoutChange::Clear(Clear { bucket: bucket.clone(), keyspace, removes: false });
        let cleared = gateway.change_layout(&caller.node(), |_| Some(clear.clone())).await;
        cleared.map_err(|why| {
            Error::Gateway(Unknown, format!("the flush stopped at the bucket {bucket}; send it again: {why}").into())
        })?;
    }
    Ok(OK)
}

async fn delete_key_by_key(caller: &Caller, dbs: &[usize]) -> Answer {
    let callers = Vec::from_iter(dbs.iter().map(|db| with_hidden(caller, *db)));
    let deletes = |caller: Arc<Caller>| {
        let keys = caller.bucket_for_scans().keys().stream();
        keys.map(move |key| delete_key(Arc::clone(&caller), key))
    };
    write_each(iter(callers).flat_map(deletes).boxed()).await.map(|_| OK)
}

async fn delete_key(caller: Arc<Caller>, key: Result<Bytes, ClientError>) -> Answer {
    let key = key?;
    if !caller.takes_blind_writes() {
        return caller.run_one(OnKeys { step: del, method: Method::Merge, shape: Shape::One }, &[key]).await.answer;
    }
    caller.bucket.delete(&key).at_level(Level::Linearizable).await?;
    Ok(OK)
}

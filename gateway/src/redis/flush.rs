//! Flush: `FLUSHDB` and `FLUSHALL` list the keys, and delete them with the caller's rights.
//!
//! **Promise.** After `OK`, every value is gone that a majority had acknowledged before the command. A key that is
//! created meanwhile may stay.
//!
//! `quorate bucket clear` takes the same time for any number of keys. But it changes the layout, which only an
//! administrator may do, and which a test suite should not do before each test.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use quorate_client::Level;
use quorate_protocol::limits::TRANSACTION_KEYS_MAX;
use quorate_protocol::replica::Refusal::DiskFull;
use tokio::sync::SetOnce;

use super::group_commit::Job;
use super::keys::{AT_ONCE_MAX, Does, Keys, OnKeys, Shape};
use super::reply::{Answer, OK, Refusal, SYNTAX, option};
use super::session::Session;
use super::strings::del;
use super::workspace::{Name, Workspace};

pub(super) async fn flushdb(session: &mut Session, args: &[Bytes]) -> Answer {
    flush(session, &[session.db], args).await
}

pub(super) async fn flushall(session: &mut Session, args: &[Bytes]) -> Answer {
    flush(session, &all_buckets(&session.keys), args).await
}

pub(super) fn flushdb_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    flush_within(space, &[space.db], args)
}

pub(super) fn flushall_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    flush_within(space, &all_buckets(&*space.caller()?), args)
}

/// Those of `redis.buckets` that exist.
fn all_buckets(Keys { gateway, .. }: &Keys) -> Vec<usize> {
    let exists = |db: &usize| gateway.rule(gateway.bucket_name(*db), |_| ()).is_some();
    (0..gateway.node.config().redis.buckets.len()).filter(exists).collect()
}

fn check(args: &[Bytes]) -> Result<(), Refusal> {
    match args {
        [] => Ok(()),
        [mode] if matches!(option(mode).as_str(), "sync" | "async") => Ok(()),
        _ => Err(SYNTAX),
    }
}

async fn flush(Session { keys: caller, .. }: &Session, dbs: &[usize], args: &[Bytes]) -> Answer {
    check(args)?;
    let first = first_keys(caller, dbs).await?;
    if first.is_empty() {
        return Ok(OK);
    }
    if first.len() <= TRANSACTION_KEYS_MAX && caller.is_linearizable() {
        let names = first.iter().map(|name| (name.clone(), true)).collect();
        // Plain deletes have no limits, replace siblings, and work on a full disk.
        let needs_deletes = |text: String| text.starts_with("CONFLICT") || text.contains(&DiskFull.to_string());
        let job = Job { run: Box::new(move |space| delete(space, &first)), names, has_script: false };
        match caller.transact(job).await {
            Err(refusal) if refusal.is_invalid() || needs_deletes(refusal.to_string()) => {}
            answer => return answer,
        }
    }
    delete_key_by_key(caller, dbs).await
}

fn flush_within(space: &mut Workspace, dbs: &[usize], args: &[Bytes]) -> Answer {
    check(args)?;
    let mut names = space.list(async |caller| first_keys(caller, dbs).await)?;
    if names.len() > TRANSACTION_KEYS_MAX {
        return Err(space.abort(Refusal::from(format!(
            "ERR a transaction has at most {TRANSACTION_KEYS_MAX} keys; not applied: flush outside MULTI and scripts"
        ))));
    }
    names.extend(space.names().filter(|(db, _)| dbs.contains(db)).cloned());
    delete(space, &names)
}

/// All keys, or more than a transaction takes. It also checks that the caller may read each bucket.
async fn first_keys(caller: &Keys, dbs: &[usize]) -> Result<Vec<Name>, Refusal> {
    let mut names = Vec::new();
    for &db in dbs {
        let limit = TRANSACTION_KEYS_MAX.saturating_sub(names.len()) as u64 + 1;
        let mut keys = caller.at_quorum_in(db).bucket_for(None).keys().limit(limit).stream();
        while let Some(key) = keys.try_next().await? {
            names.push((db, key));
        }
    }
    Ok(names)
}

fn delete(space: &mut Workspace, names: &[Name]) -> Answer {
    for name in names {
        space.cell_in(name.clone())?.delete();
    }
    Ok(OK)
}

async fn delete_key_by_key(caller: &Keys, dbs: &[usize]) -> Answer {
    let (failure, mut may_be_partial) = (SetOnce::new(), false);
    for &db in dbs {
        let caller = &Arc::new(caller.at_quorum_in(db));
        // After a failure no delete begins. Those that have begun decide whether anything was written.
        let keys = caller.bucket_for(None).keys().stream().take_until(Box::pin(failure.wait()));
        let mut deletes = keys.map(|key| async move { delete_key(caller, key?).await }).buffer_unordered(AT_ONCE_MAX);
        while let Some(deleted) = deletes.next().await {
            may_be_partial |= deleted.as_ref().err().is_none_or(Refusal::is_unknown);
            if let Err(refusal) = deleted {
                let _first_counts = failure.set(refusal);
            }
        }
    }
    failure.into_inner().map_or(Ok(OK), |refusal| Err(if may_be_partial { refusal.of_one_key() } else { refusal }))
}

async fn delete_key(caller: &Arc<Keys>, key: Bytes) -> Answer {
    if !caller.takes_blind_writes() {
        return caller.run_held(OnKeys { step: del, does: Does::Merge, shape: Shape::One }, &[key]).await.answer;
    }
    caller.bucket.delete(&key).level(Level::Linearizable).await?;
    caller.gateway.recent.note(&key);
    Ok(OK)
}

//! Script store: a set-associative table of texts, in a bucket that the first script creates.
//!
//! The first three digits of a digest name one of 4,096 sets. So the number of keys is bounded, and nobody counts them.
//!
//! ```text
//!   3fa/0 .. 3fa/7   texts of SCRIPT LOAD, each in the first free key; they stay until SCRIPT FLUSH
//!   3fa/eval         the newest text of EVAL; it expires
//! ```
//!
//! The node reads and writes with its own rights, linearizably. It uses a text only under that text's digest, so
//! whoever may write to the bucket cannot change what a script does.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::TryStreamExt;
use quorate_client::{Bucket, BucketProperties, Cas, Expect, Level};
use quorate_lua::Script;
use quorate_protocol::BucketName;
use quorate_protocol::membership::layout::BucketSpec;
use quorate_protocol::replica::record::WriteMode;
use tokio::time::sleep;

use super::Known;
use crate::redis::engine::{AT_ONCE_MAX, Gateway};
use crate::redis::resp::Error;

const BUCKET: &str = "redis-scripts";

/// The keys for loaded texts in each set.
const WAYS: usize = 8;
const EVAL_WAY: &str = "eval";
const EVAL_TTL: Duration = Duration::from_hours(30 * 24);

/// The maximum number of writes in the background. A text that finds no free writer, or whose write fails, is stored
/// upon a later use.
pub(super) const WRITERS: u32 = 64;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);

pub(crate) async fn keep(gateway: &Gateway, script: &Script) -> Result<(), Error> {
    let bucket = created(gateway).await?;
    for way in 0..WAYS {
        match bucket.cas(key(script.sha(), way)).expect(Expect::Absent).set(script.text().clone()).await? {
            Cas::Conflict { current } if current.single() != Some(script.text()) => {}
            _ => return Ok(()),
        }
    }
    Err(Error::invalid("too many scripts are loaded: run SCRIPT FLUSH, and pass what varies as arguments"))
}

pub(crate) fn keep_in_background(gateway: &Arc<Gateway>, known: Arc<Known>) {
    if known.is_stored.swap(true, Relaxed) {
        return;
    }
    let Ok(writer) = Arc::clone(&gateway.scripts.writers).try_acquire_owned() else {
        return known.is_stored.store(false, Relaxed);
    };
    let (node, gateway) = (gateway.node.clone(), Arc::clone(gateway));
    let keep = async move {
        let (key, text) = (key(known.script.sha(), EVAL_WAY), known.script.text().clone());
        let put = async { created(&gateway).await?.put(key, text).ttl(EVAL_TTL).await.map_err(Error::from) };
        if let Err(error) = put.await {
            tracing::debug!(target: "quorate_gateway::redis::scripts::store", %error, "script could not be stored");
            sleep(PAUSE_AFTER_FAILURE).await;
            known.is_stored.store(false, Relaxed);
        }
        drop(writer);
    };
    tokio::spawn(async move { node.until_stopped(Box::pin(keep)).await });
}

pub(crate) async fn find(gateway: &Gateway, sha: &str) -> Result<Option<Script>, Error> {
    let Some(bucket) = existing(gateway) else { return Ok(None) };
    let script = |text: &bytes::Bytes| Script::new(text).ok().filter(|script| script.sha() == sha);
    for way in 0..WAYS {
        let read = bucket.get(key(sha, way)).await?;
        if read.values().len() == 0 {
            break;
        } else if let Some(script) = read.values().find_map(script) {
            return Ok(Some(script));
        }
    }
    Ok(bucket.get(key(sha, EVAL_WAY)).await?.values().find_map(script))
}

pub(crate) async fn clear(gateway: &Gateway) -> Result<(), Error> {
    let _earlier_writes_have_ended = gateway.scripts.writers.acquire_many(WRITERS).await;
    let Some(bucket) = &existing(gateway) else { return Ok(()) };
    let delete = |key| async move { bucket.delete(key).await.map(drop) };
    Ok(bucket.keys().at_level(Level::Quorum).stream().try_for_each_concurrent(AT_ONCE_MAX, delete).await?)
}

fn key(sha: &str, way: impl std::fmt::Display) -> String {
    format!("{}/{way}", &sha[..3])
}

fn existing(gateway: &Gateway) -> Option<Bucket> {
    gateway.property(BUCKET, |_| gateway.client.bucket(BUCKET).at_level(Level::Linearizable))
}

/// Returns the script bucket, and creates it if needed. The bucket has the replicas of database 0, in the same regions.
async fn created(gateway: &Gateway) -> Result<Bucket, Error> {
    let name: BucketName = BUCKET.parse().expect("it is a name");
    let settings = |first: BucketSpec| {
        let properties = BucketProperties::new(name.clone(), first.properties.replicas, WriteMode::Mixed);
        BucketSpec { properties, copies: first.copies, scope: Default::default() }
    };
    gateway.create_bucket(&gateway.node, &name, settings).await?;
    Ok(gateway.client.bucket(BUCKET).at_level(Level::Linearizable))
}

//! The watches that wake blocking commands: one for each key, and one for the whole bucket if there are many keys.
//!
//! The watches have the rights of the node, and read no value. A new watch first reports that all its keys may have
//! changed. So a watch may begin after a command has found its key empty.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::repeat_with;
use parking_lot::Mutex;
use quorate_client::WATCHES_MAX;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{Waiters, changed};
use crate::redis::engine::Name;

/// Most watches of single keys. Each keeps a request open at the key's replicas.
const KEYS_MAX: usize = WATCHES_MAX / 2;

const TICK: Duration = Duration::from_secs(1);

/// The number of ticks for which an unused watch stays, because a worker soon waits again.
const UNUSED_TICKS_MAX: usize = 5;

/// The target of a watch: a bucket, and one of its keys or `None` for all keys.
type Watched = (usize, Option<Bytes>);

/// Keeps a watch running.
pub(super) type Use = Arc<()>;

/// The active watches, each with the number of ticks since its last use.
#[derive(Default)]
pub(super) struct Watches(Mutex<HashMap<Watched, (Use, usize)>>);

pub(super) fn watch(waiters: &Arc<Waiters>, (db, key): &Name) -> Use {
    let (mut all, own) = (waiters.watches.0.lock(), (*db, Some(key.clone())));
    let is_shared = !all.contains_key(&own) && all.len() >= KEYS_MAX;
    let (used, unused_ticks) = all.entry(if is_shared { (*db, None) } else { own }).or_insert_with_key(|watched| {
        let (waiters, watched) = (Arc::clone(waiters), watched.clone());
        tokio::spawn(async move { waiters.gateway.node.until_stopped(follow(&waiters, &watched)).await });
        Default::default()
    });
    *unused_ticks = 0;
    Arc::clone(used)
}

async fn follow(waiters: &Arc<Waiters>, watched @ (db, key): &Watched) {
    let gateway = &waiters.gateway;
    let bucket = gateway.client.bucket(gateway.bucket_name(*db));
    let watch = key.as_ref().map_or_else(|| bucket.watch_prefix(""), |key| bucket.watch(key));
    let begin = || watch.clone().changes();
    let mut changes = repeat_with(begin).flatten();
    let all_changed = || changed(waiters, *db, key.clone().map(|key| vec![key]));
    let (mut ticks, mut peers) = (interval(TICK), gateway.node.gateway_peers());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            change = changes.next() => match change {
                Some(Ok(keys @ Some(_))) => changed(waiters, *db, keys),
                Some(Ok(None)) => all_changed(),
                // The bucket may be gone. The commands find that out themselves.
                Some(Err(_)) | None => {
                    all_changed();
                    sleep(TICK).await;
                }
            },
            _ = ticks.tick() => {
                if waiters.watches.end_if_unused(watched) {
                    return;
                }
                // No change tells that a pending entry is overdue.
                let lists = gateway.redelivered_lists().filter(|list| key.as_ref().is_none_or(|key| key == list));
                changed(waiters, *db, Some(lists.map(Bytes::copy_from_slice).collect()));
                // The request to a node that has gone silent stays open, and may never tell its last change.
                if std::mem::replace(&mut peers, gateway.node.gateway_peers()) != peers {
                    changes = repeat_with(begin).flatten();
                }
            }
        }
    }
}

impl Watches {
    fn end_if_unused(&self, watched: &Watched) -> bool {
        let mut all = self.0.lock();
        let (used, unused_ticks) = all.get_mut(watched).expect("only its task removes a watch");
        *unused_ticks += usize::from(Arc::strong_count(used) == 1);
        *unused_ticks > UNUSED_TICKS_MAX && all.remove(watched).is_some()
    }
}

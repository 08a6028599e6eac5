//! Retention: removes old entries of the change logs, and the logs that no consumer can read.
//!
//! On a disk that is short of space, the oldest entries go early, until there is space or only a minute is left.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use quorate_anti_entropy::change_log::{self as rows, Extent, LogWrite};
use quorate_protocol::BucketName;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_ring::PartitionId;

use super::{BucketLogs, WriteSeq, read_rows, write_rows};
use crate::env::Disk;
use crate::task::lock;
use crate::{Env, Node};

/// The longest pause between two rounds, in microseconds.
const PAUSE_MAX: u64 = 10_000_000;

/// How long log entries are kept on a disk that is short of space. Consumers that keep up need no more.
const SHORT_KEEP_MS: u64 = 60_000;

/// The logs of one bucket at this node, as of the last round.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogSize {
    /// The size of the logs in bytes, before compression.
    pub bytes: u64,
    /// The age of the oldest entry.
    pub age_ms: u64,
}

/// The size of each feed at this node.
pub fn sizes(node: &Node<impl Env>) -> Vec<(BucketName, LogSize)> {
    let (layout, all) = (node.layout(), node.storage.logs.all());
    all.values().filter_map(|logs| Some((layout.bucket_in(logs.keyspace)?.name.clone(), *lock(&logs.size)))).collect()
}

/// Trims logs, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let mut removed = BTreeSet::new();
    loop {
        let (layout, mut pause) = (node.layout(), PAUSE_MAX);
        removed.retain(|id| layout.feeds().any(|(_, feed)| feed.id == *id));
        for (keyspace, feed) in layout.feeds() {
            if let Ok(logs) = node.storage.logs.of(keyspace, feed.id) {
                pause = pause.min(feed.keep_ms * 1_000 / 2);
                let keep_ms =
                    if node.disk.state().is_short_of_space { SHORT_KEEP_MS.min(feed.keep_ms) } else { feed.keep_ms };
                trim_all(node, &logs, keep_ms).await;
            } else if feed.keep_ms == 0 && !removed.contains(&feed.id) {
                let mut is_whole = true;
                for partition in layout.partitions().iter() {
                    is_whole &= remove(node, (keyspace, partition), feed.id).await.is_ok();
                }
                removed.extend(is_whole.then_some(feed.id));
            }
        }
        // The next round reads what this one has written.
        while node.disk.sync().await.is_err() {
            node.env.sleep_until(node.now().after(pause)).await;
        }
        node.env.sleep_until(node.now().after(pause)).await;
    }
}

async fn trim_all(node: &Node<impl Env>, logs: &BucketLogs, keep_ms: u64) {
    let mut size = LogSize::default();
    for partition in node.layout().partitions().iter() {
        match trim(node, logs, partition, keep_ms).await {
            Ok(Some(extent)) => {
                size.bytes += extent.bytes();
                size.age_ms = size.age_ms.max(extent.oldest_ms().map_or(0, |ms| node.now_ms().saturating_sub(ms)));
            }
            Ok(None) => {}
            Err(refusal) => tracing::debug!(%partition, %refusal, "a change log is not trimmed yet"),
        }
    }
    *lock(&logs.size) = size;
}

/// Trims a part's change log, and returns the extent that is left.
async fn trim(
    node: &Node<impl Env>,
    logs: &BucketLogs,
    partition: PartitionId,
    keep_ms: u64,
) -> Result<Option<Extent>, Refusal> {
    let (log, part) = (logs.part(partition), (logs.keyspace, partition));
    let is_intact = || node.layout().of_part(part).is_some_and(|placed| placed.is_intact(node.me()));
    if is_intact() {
        logs.open(node, partition).await?;
    }
    let _alone = log.upkeep.lock().await;
    if !is_intact() {
        log.exists.store(false, Ordering::Release);
        log.fresh_bytes.store(0, Ordering::Relaxed);
        remove(node, part, logs.feed).await?.inspect(|seq| log.advance(*seq));
        return Ok(None);
    }
    // A log may have begun just now.
    node.disk.durable(WriteSeq(logs.head(partition).write)).await?;
    let found = Extent::read(part, &read_rows(node, part, vec![rows::header(part)], 2).await?);
    let Some((_, before)) = found.filter(|(feed, _)| *feed == logs.feed) else {
        log.exists.store(false, Ordering::Release);
        return Ok(None);
    };
    let (mut extent, bytes) = (before.clone(), log.fresh_bytes.swap(0, Ordering::Relaxed));
    extent.grow(logs.head(partition), bytes, node.now_ms(), keep_ms);
    let write = extent.trim(part, node.now_ms().saturating_sub(keep_ms));
    if extent != before {
        write_rows(node, part, logs.feed, &write)?;
    }
    Ok(Some(extent))
}

/// Removes whatever is left of a part's log.
async fn remove(node: &Node<impl Env>, part: StoredPart, feed: u64) -> Result<Option<WriteSeq>, Refusal> {
    let found = read_rows(node, part, vec![rows::all(part)], 2).await?;
    let write = LogWrite::replace(part, None, Extent::read(part, &found).map_or(0, |(_, extent)| extent.bytes()));
    (!found.is_empty()).then(|| write_rows(node, part, feed, &write)).transpose()
}

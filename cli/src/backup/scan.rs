//! All keys of a cluster, in the order of a backup: by bucket, by partition, by key.
//!
//! No key is left out. A failed read is tried again from the last key on, and ends the scan if the retries do not help.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use quorate_backup::layers::Entry;
use quorate_client::{Client, Error, Read, Scan, Sibling};
use quorate_protocol::{BucketId, BucketProperties, Level};
use quorate_ring::PartitionId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::error::CliError;

/// Partitions that are read at a time.
const AT_ONCE: usize = 4;
/// Keys of a partition that are read before their turn.
const AHEAD: usize = 64;
/// How long a failed scan is retried, and the shortest pause before a retry.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

pub(super) fn all(
    client: &Client,
    buckets: &[BucketProperties],
    prefix: &[u8],
    level: Level,
) -> impl Stream<Item = Result<Entry, CliError>> + Unpin + use<> {
    let partitions = client.ring().partitions();
    let mut scans: Vec<_> =
        buckets.iter().map(|it| (it.id, client.bucket(it.name.as_str()).scan().prefix(prefix))).collect();
    scans.sort_by_key(|(bucket, _)| *bucket);
    let of_bucket = move |(bucket, scan): (BucketId, Scan<Read>)| {
        let scan = scan.at_level(level).finishing();
        partitions.iter().map(move |partition| ((bucket, partition), scan.clone().partition(partition)))
    };
    let begin = |(part, scan)| {
        let (found, mut waiting) = mpsc::channel(AHEAD);
        tokio::spawn(of_partition(part, scan, found));
        std::future::ready(stream::poll_fn(move |cx| waiting.poll_recv(cx)))
    };
    stream::iter(scans.into_iter().flat_map(of_bucket)).map(begin).buffered(AT_ONCE).flatten().map(|found| Ok(found?))
}

async fn of_partition(part: (BucketId, PartitionId), scan: Scan<Read>, found: mpsc::Sender<Result<Entry, Error>>) {
    let (mut reads, mut last, mut failing) = (scan.clone().stream(), None::<Bytes>, None);
    while let Some(read) = reads.next().await {
        let entry = match read {
            Ok(read) => {
                (last, failing) = (Some(read.key().clone()), None);
                let values = read.siblings().iter().map(Sibling::body).collect();
                Ok(Entry { name: (part.0, part.1, read.key().clone()), values })
            }
            Err(error)
                if error.is_retryable()
                    && (error.retry_after().is_some()
                        || failing.get_or_insert_with(Instant::now).elapsed() < PATIENCE) =>
            {
                sleep(error.retry_after().unwrap_or(PAUSE)).await;
                reads = last.iter().fold(scan.clone(), Scan::after).stream();
                continue;
            }
            Err(error) => Err(error),
        };
        if found.send(entry).await.is_err() {
            return;
        }
    }
}

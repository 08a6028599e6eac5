//! Walking over the keys of many partitions in one order.
//!
//! **Promise.** As for one partition ([`super::scan`]): durable state only, every key that was there all the time,
//! once.
//!
//! Each partition has its own keys in order, so there is one walk for each, and the next key is the least of those at
//! which they stand.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use quorate_node::key::{PREFIX_BYTES, prefix};
use quorate_node::range::{HeldKey, HeldPage};
use quorate_protocol::BucketId;
use quorate_protocol::replica::Refusal;
use quorate_ring::PartitionId;
use quorate_rpc::peer::RangeRequest;

use super::database::Database;
use super::error::StoreError;

/// Most partitions that are walked over at a time: a walk holds on to a block of each table file that it is in.
const WALKS_MAX: usize = 256;

/// The first keys of a range in these partitions. One that is damaged is refused.
pub(super) fn range(
    database: &Database,
    partitions: &[PartitionId],
    request: &RangeRequest,
    now_ms: u64,
) -> Result<HeldPage, StoreError> {
    let mut page = HeldPage::default();
    for some in partitions.chunks(WALKS_MAX) {
        let more = first_of(database, some, (request, now_ms), page.until.as_ref())?;
        page = page.joined(more, request.keys_max);
    }
    Ok(page)
}

/// The same of few partitions, up to a key.
fn first_of(
    database: &Database,
    partitions: &[PartitionId],
    (request, now_ms): (&RangeRequest, u64),
    until: Option<&Bytes>,
) -> Result<HeldPage, StoreError> {
    let engine = database.open()?;
    let (mut page, mut walks, mut next) = (HeldPage::default(), Vec::new(), BinaryHeap::new());
    let (first, end) = request.range.bounds();
    for partition in partitions.iter().copied() {
        if database.open_part((request.bucket, partition)).is_err() {
            page.refused.push((partition, Refusal::Damaged));
            continue;
        }
        let walk = engine
            .records_sharing_blocks(&at(partition, request.bucket, &first), upper(partition, request.bucket, &end));
        next.extend(walk.key().map(|key| Reverse((Bytes::copy_from_slice(&key[PREFIX_BYTES..]), walks.len()))));
        walks.push((partition, walk));
    }
    let mut bytes = 0;
    while let Some(Reverse((key, place))) = next.pop() {
        if until.is_some_and(|until| key > *until) {
            break;
        }
        let (partition, walk) = &mut walks[place];
        let record = database.decode(walk.key().unwrap_or_default(), walk.value().unwrap_or_default())?;
        let goes_on =
            page.push(HeldKey::new(*partition, key, record, request.with_values, now_ms), &mut bytes, request.keys_max);
        walk.next();
        next.extend(walk.key().map(|key| Reverse((Bytes::copy_from_slice(&key[PREFIX_BYTES..]), place))));
        if !goes_on {
            if !next.is_empty() {
                page.cut();
            }
            break;
        }
    }
    for (partition, walk) in &walks {
        if let Err(error) = walk.status().map_err(|error| database.failed(&engine, error)) {
            tracing::warn!(%partition, %error, "a partition could not be read for a scan");
            page.refuse(*partition, error.refusal());
        }
    }
    Ok(page)
}

/// Where a key lies, or would.
fn at(partition: PartitionId, bucket: BucketId, key: &[u8]) -> Vec<u8> {
    [&prefix(partition, bucket)[..], key].concat()
}

/// Up to where the keys lie that are below `end`, if there is one.
fn upper(partition: PartitionId, bucket: BucketId, end: &Option<Vec<u8>>) -> Option<Vec<u8>> {
    match end {
        Some(end) => Some(at(partition, bucket, end)),
        None => quorate_node::key::after_prefix(&prefix(partition, bucket)),
    }
}

//! Range scan: the keys of many partitions in one order.
//!
//! **Promise.** As for one partition ([`super::scan`]): durable state only, every key that was there all the time,
//! once.
//!
//! The scan is a k-way merge: each partition has an iterator, and the first of the iterators' current keys comes next.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::service::scan::page::{Fill, HeldKey, HeldPage};
use quorate_protocol::BucketId;
use quorate_protocol::api::range::Order;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{PREFIX_BYTES, prefix};
use quorate_ring::PartitionId;
use rocksdb::DBRawIterator;

use crate::store::engine::database::Database;
use crate::store::error::StoreError;
use crate::wire::RangeRequest;

/// Most partitions that are merged at a time: an iterator pins a block of each table file that it reads.
const WALKS_MAX: usize = 256;

/// An iterator at a larger record is dropped, to free its blocks. The merge seeks again when it reaches that key.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The iterators of the merge, by their current key.
#[derive(Default)]
struct Walks<'a> {
    by_key: BTreeMap<(Bytes, PartitionId), Option<DBRawIterator<'a>>>,
    failed: Vec<(PartitionId, rocksdb::Error)>,
}

impl<'a> Walks<'a> {
    fn add(&mut self, partition: PartitionId, walk: DBRawIterator<'a>) {
        let Some((key, value)) = walk.item() else {
            return self.failed.extend(walk.status().err().map(|error| (partition, error)));
        };
        let (key, is_kept) = (Bytes::copy_from_slice(&key[PREFIX_BYTES..]), value.len() <= KEPT_BYTES_MAX);
        self.by_key.insert((key, partition), is_kept.then_some(walk));
    }
}

/// Returns the first keys of a range in these partitions. A damaged partition is refused.
pub(crate) fn range(
    database: &Database,
    partitions: &[PartitionId],
    request: &RangeRequest,
    now_ms: u64,
) -> Result<HeldPage, StoreError> {
    let mut page = HeldPage::default();
    for some in partitions.chunks(WALKS_MAX) {
        let more = first_of(database, some, (request, now_ms), page.until.as_ref())?;
        page = page.joined(more, request.keys_max, request.range.end.order);
    }
    Ok(page)
}

/// Returns the first keys of a range in a few partitions, up to the key `until`.
fn first_of(
    database: &Database,
    partitions: &[PartitionId],
    (request, now_ms): (&RangeRequest, u64),
    until: Option<&Bytes>,
) -> Result<HeldPage, StoreError> {
    let engine = database.open()?;
    let (mut page, mut walks) = (HeldPage::default(), Walks::default());
    let ((first, end), order) = (request.range.bounds(), request.range.end.order);
    if end.as_ref().is_some_and(|end| *end <= first) {
        return Ok(page);
    }
    let begin = |partition, from: &[u8], end: &Option<Vec<u8>>| {
        engine.records_sharing_blocks(
            &at(partition, request.bucket, from),
            upper(partition, request.bucket, end),
            order,
        )
    };
    for partition in partitions.iter().copied() {
        if database.open_part((request.bucket, partition)).is_err() {
            page.refused.push((partition, Refusal::Damaged));
            continue;
        }
        walks.add(partition, begin(partition, &first, &end));
    }
    let (mut fill, mut goes_on) = (Fill::default(), true);
    while goes_on && let Some(((key, partition), walk)) = order.pop(&mut walks.by_key) {
        if until.is_some_and(|until| order.of(&key, until).is_gt()) {
            break;
        }
        let mut walk = walk.unwrap_or_else(|| match order {
            Order::Ascending => begin(partition, &key, &end),
            Order::Descending => begin(partition, &first, &Some([&key, &[0][..]].concat())),
        });
        // After a new seek the record may be gone.
        if let Some((stored, value)) = walk.item().filter(|(stored, _)| stored[PREFIX_BYTES..] == key) {
            let held = HeldKey::new(partition, key, database.decode(stored, value)?, request.with_values, now_ms);
            goes_on = page.push(held, &mut fill, request.keys_max);
            if order == Order::Ascending { walk.next() } else { walk.prev() }
        }
        walks.add(partition, walk);
    }
    if !goes_on && !walks.by_key.is_empty() {
        page.cut();
    }
    for (partition, error) in walks.failed {
        let error = database.failed(&engine, error);
        tracing::warn!(%partition, %error, "a partition could not be read for a scan");
        page.refuse(partition, error.refusal());
    }
    Ok(page)
}

/// The stored form of a key.
fn at(partition: PartitionId, bucket: BucketId, key: &[u8]) -> Vec<u8> {
    [&prefix(partition, bucket)[..], key].concat()
}

/// The exclusive upper bound in stored form: `end`, or else the end of the part.
fn upper(partition: PartitionId, bucket: BucketId, end: &Option<Vec<u8>>) -> Option<Vec<u8>> {
    match end {
        Some(end) => Some(at(partition, bucket, end)),
        None => quorate_protocol::replica::key::after_prefix(&prefix(partition, bucket)),
    }
}

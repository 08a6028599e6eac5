//! Range scan: the keys of many partitions in one order.
//!
//! **Promise.** As for one partition ([`super::scan`]): durable state only, every key that was there all the time,
//! once.
//!
//! A page with fewer keys than partitions looks up the records that the [name index](super::names) lists. Any other
//! page is a k-way merge: each partition has an iterator, and the first of the iterators' current keys comes next. An
//! iterator costs about as much as a lookup, and its further keys cost far less.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_node::service::scan::held::{Fill, HeldKey, HeldPage};
use quorate_protocol::BucketId;
use quorate_protocol::api::range::Order;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{PREFIX_BYTES, prefix};
use quorate_protocol::transaction::receipt;
use quorate_ring::PartitionId;
use rocksdb::DBRawIterator;

use super::names::Names;
use super::values::Reading;
use crate::store::Shared;
use crate::store::engine::database::Database;
use crate::store::error::StoreError;
use crate::wire::RangeRequest;

/// Most partitions that are merged at a time: an iterator pins a block of each table file that it reads.
const WALKS_MAX: usize = 256;

/// An iterator at a larger record is dropped, to free its blocks. The merge seeks again when it reaches that key.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The names that a page may pass over for each partition that it is about. Names of other partitions cost little.
const NAMES_FOR_EACH_PARTITION: usize = 16;

/// A partition's current key, and its iterator unless that was dropped.
type Walk<'a> = ((Bytes, PartitionId), Option<DBRawIterator<'a>>);

/// The iterators of the merge, by their current key.
#[derive(Default)]
struct Walks<'a> {
    by_key: BTreeMap<(Bytes, PartitionId), Option<DBRawIterator<'a>>>,
    /// The only iterator, if there is no other. Most scans by Redis clients are of one partition.
    only: Option<Walk<'a>>,
    failed: Vec<(PartitionId, rocksdb::Error)>,
}

impl<'a> Walks<'a> {
    fn add(&mut self, partition: PartitionId, walk: DBRawIterator<'a>) {
        let Some((key, value)) = walk.item() else {
            return self.failed.extend(walk.status().err().map(|error| (partition, error)));
        };
        let (key, is_kept) = (Bytes::copy_from_slice(&key[PREFIX_BYTES..]), value.len() <= KEPT_BYTES_MAX);
        let walk = ((key, partition), is_kept.then_some(walk));
        if self.is_empty() {
            self.only = Some(walk);
        } else {
            self.by_key.extend(self.only.take().into_iter().chain([walk]));
        }
    }

    fn pop(&mut self, order: Order) -> Option<Walk<'a>> {
        self.only.take().or_else(|| order.pop(&mut self.by_key))
    }

    fn is_empty(&self) -> bool {
        self.only.is_none() && self.by_key.is_empty()
    }
}

/// Returns the first keys of a range in these partitions, without receipts. A damaged partition is refused.
pub(crate) fn range(
    shared: &Shared,
    partitions: &[PartitionId],
    request: &RangeRequest,
    now_ms: u64,
) -> Result<HeldPage, StoreError> {
    let Some([first, second]) = receipt::ranges_around(&request.range) else {
        return whole_range(shared, partitions, request, now_ms);
    };
    let read = |range| whole_range(shared, partitions, &RangeRequest { range, ..request.clone() }, now_ms);
    let mut page = read(first)?;
    if page.until.is_some() {
        return Ok(page);
    }
    let mut more = read(second)?;
    let refused = BTreeMap::from_iter(page.refused.drain(..).chain(more.refused.drain(..)));
    let mut page = page.joined(more, request.limit(), request.range.end.order);
    refused.into_iter().for_each(|(partition, why)| page.refuse(partition, why));
    Ok(page)
}

fn whole_range(
    shared @ Shared { database, .. }: &Shared,
    partitions: &[PartitionId],
    request: &RangeRequest,
    now_ms: u64,
) -> Result<HeldPage, StoreError> {
    if request.range.is_empty() {
        return Ok(HeldPage::default());
    }
    // A few partitions have few of the names, and their merge takes few seeks.
    let is_few = partitions.len() <= NAMES_FOR_EACH_PARTITION && request.keys_max as usize > partitions.len();
    if !is_few && let Some(page) = by_names(shared, partitions, request, now_ms) {
        return Ok(page);
    }
    let mut page = HeldPage::default();
    for some in partitions.chunks(WALKS_MAX) {
        let more = first_of(database, some, (request, now_ms), page.until.as_ref())?;
        page = page.joined(more, request.limit(), request.range.end.order);
    }
    Ok(page)
}

/// Returns a short page. None if the page is long, the index is incomplete, or anything is damaged: the merge finds out
/// what.
pub(crate) fn by_names(
    shared @ Shared { database, .. }: &Shared,
    partitions: &[PartitionId],
    request: &RangeRequest,
    now_ms: u64,
) -> Option<HeldPage> {
    let engine = database.open().ok().filter(|_| partitions.len() > 1 && database.damages.is_empty())?;
    let mut partitions = partitions.to_vec();
    partitions.sort_unstable();
    let names = Names::of(shared, &engine, request.bucket, &request.range)?;
    let (mut names, mut passed) = (names.map(|name| name.map_err(|error| database.failed(&engine, error))), 0);
    let mut next = || loop {
        let Some(key) = names.next().transpose().ok()? else { return Some(None) };
        passed += 1;
        (passed <= NAMES_FOR_EACH_PARTITION * partitions.len()).then_some(())?;
        if partitions.binary_search(&key.partition()).is_ok() {
            return Some(Some(key));
        }
    };
    // The names come first, so that a long page wastes no lookups.
    let mut keys = VecDeque::new();
    while keys.len() <= partitions.len().min(request.keys_max as usize)
        && let Some(key) = next()?
    {
        keys.push_back(key);
    }
    (keys.len() <= partitions.len() || request.keys_max as usize <= partitions.len()).then_some(())?;
    let (mut page, mut fill) = (HeldPage::default(), Fill::default());
    for _lookup in 0..=partitions.len() {
        let Some(key) = keys.pop_front() else { return Some(page) };
        let stored = engine.record(key.as_bytes()).map_err(|error| database.failed(&engine, error)).ok()?;
        let record = stored
            .map(|value| database.decode((&engine, Reading::ForRequest), key.as_bytes(), &value))
            .transpose()
            .ok()?;
        let name = Bytes::copy_from_slice(key.key());
        let held = record.map(|(record, _)| HeldKey::new(key.partition(), name, record, request.wanted, now_ms));
        if keys.is_empty() {
            keys.extend(next()?);
        }
        if held.is_some_and(|held| !page.push(held, &mut fill, request.limit())) {
            if !keys.is_empty() {
                page.cut();
            }
            return Some(page);
        }
    }
    None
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
    let records = engine.records();
    let begin = |partition, from: &[u8], end: &Option<Vec<u8>>| {
        engine.sharing_blocks(
            &records,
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
    while goes_on && let Some(((key, partition), walk)) = walks.pop(order) {
        if until.is_some_and(|until| order.of(&key, until).is_gt()) {
            break;
        }
        let mut walk = walk.unwrap_or_else(|| match order {
            Order::Ascending => begin(partition, &key, &end),
            Order::Descending => begin(partition, &first, &Some([&key, &[0][..]].concat())),
        });
        // After a new seek the record may be gone.
        if let Some((stored, value)) = walk.item().filter(|(stored, _)| stored[PREFIX_BYTES..] == key) {
            let (record, _) = database.decode((&engine, Reading::ForRequest), stored, value)?;
            let held = HeldKey::new(partition, key, record, request.wanted, now_ms);
            goes_on = page.push(held, &mut fill, request.limit());
            if order == Order::Ascending { walk.next() } else { walk.prev() }
        }
        walks.add(partition, walk);
    }
    if !goes_on && !walks.is_empty() {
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

//! Range listing: collects the keys of a range with their versions, by a scan at `quorum`. A transaction compares two
//! such [listings](quorate_protocol::transaction::listing) to detect phantoms.
//!
//! The scan waits for a transaction that holds a key in order to change the key. Two transactions that list each
//! other's keys would wait for ever, so a transaction that holds keys soon gives up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::Level;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::range::Range;
use quorate_protocol::replica::Refusal;
use quorate_protocol::transaction::listing::{KeyRange, Listed, Listing};

use super::held::{KEYS_MAX, Wanted};
use super::page::{ScanPlan, has_moved};
use super::{attempt, plan};
use crate::admission::in_flight::reserve;
use crate::message::RangeRequest;
use crate::{Env, Node};

/// The maximum memory of a listing, in bytes.
const BYTES_MAX: usize = 32 << 20;

/// How long a transaction that holds keys waits for another key, beside some round trips, in microseconds.
const READ_MICROS: u64 = 300_000;
const READ_ROUND_TRIPS: u64 = 8;

/// Returns how long a scan may take to read one key, if the scan is for a transaction that holds keys.
pub(super) fn read_micros(node: &Node<impl Env>, plan: &ScanPlan) -> Option<u64> {
    plan.listing_skips
        .as_ref()
        .filter(|held| !held.is_empty())
        .map(|_| READ_MICROS + READ_ROUND_TRIPS * node.farthest(node.peer_ids()))
}

/// Lists a range. The caller checks rights.
///
/// # Errors
/// The range has too many keys, a key could not be read, or keys have moved.
pub async fn list(node: &Node<impl Env>, range: KeyRange) -> Result<Listing, Failure> {
    list_without(node, range, &Arc::default()).await
}

/// Whether a new listing confirms `listing`, except for the keys that the transaction holds. False if the new listing
/// cannot be made.
pub async fn still_holds(node: &Node<impl Env>, listing: &Listing, held: BTreeSet<Bytes>) -> bool {
    let held = Arc::new(held);
    list_without(node, listing.range.clone(), &held).await.is_ok_and(|now| now.confirms(listing, &held))
}

async fn list_without(
    node: &Node<impl Env>,
    range: KeyRange,
    skipped: &Arc<BTreeSet<Bytes>>,
) -> Result<Listing, Failure> {
    node.serves()?;
    let hides = node.layout().bucket_in(range.bucket).is_some_and(|bucket| bucket.show_newest);
    let (mut keys, mut after, mut bytes, mut memory) = (BTreeMap::new(), None, 0, Vec::new());
    loop {
        let (epoch, KeyRange { bucket, partitions, prefix }) = (node.epoch(), range.clone());
        let rest = Range { prefix, after, ..Range::default() };
        let request = RangeRequest {
            epoch,
            bucket,
            partitions,
            range: rest,
            wanted: Wanted::Outlines,
            keys_max: KEYS_MAX,
            bytes_max: None,
        };
        let plan = plan(node, &request, Level::Quorum, node.now().after(node.agree_within()))?;
        let plan = ScanPlan { listing_skips: Some(Arc::clone(skipped)), ..plan };
        let page = attempt(node, &request, plan, &|bytes| reserve(node, bytes)).await;
        let page = page.map_err(|failure| if has_moved(&failure) { Refusal::Stranger.into() } else { failure })?;
        let more = page.keys.iter().map(|(key, _)| key.len() + Listed::BYTES).sum();
        bytes += more;
        if bytes > BYTES_MAX {
            return Err(Refusal::TooLarge.into());
        }
        memory.push(reserve(node, more)?);
        for (key, found) in page.keys {
            let listed = found.map(|found| {
                let is_hidden = hides && found.is_hidden;
                let mut listed = Listed::new(&found.siblings.known().anywhere(), found.has_value && !is_hidden);
                listed.is_hidden = is_hidden;
                listed
            })?;
            // The key is copied, because a reference to it would keep its whole page in memory.
            keys.insert(Bytes::copy_from_slice(&key), listed);
        }
        after = page.next;
        if after.is_none() {
            return Ok(Listing { range, keys });
        }
    }
}

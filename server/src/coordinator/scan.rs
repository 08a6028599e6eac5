//! A page of a client's scan, from its request to its reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::question::RangeRequest;
use quorate_node::range::{Found, ScanPage};
use quorate_node::tasks::scan::page;
use quorate_protocol::bucket::BucketProperties;
use quorate_protocol::outcome::{Failure, Reason};
use quorate_protocol::replica::Refusal;
use quorate_rpc::kv::{ScanReply, ScanRequest, ScannedKey, ScannedValue};

use super::deadline;
use super::read::shown;
use crate::metrics::{Ended, Op};
use crate::node::Node;

/// Reads a page of keys for a client.
pub(crate) async fn scan(node: &Arc<Node>, request: ScanRequest) -> Result<ScanReply, Failure> {
    let begun = node.clock.tick();
    let _admitted = node.admit()?;
    let ScanRequest { range, with_values, keys_max, partition: only, finishes, .. } = request;
    let (bucket, all) = (node.bucket(request.bucket)?, node.placement.map().ring.partitions());
    if only.is_some_and(|only| !all.contains(only)) {
        return Err(Failure::refused(Reason::Refused { refusal: Refusal::Malformed }));
    }
    let mut partitions = range.partitions(all);
    partitions.retain(|partition| only.is_none_or(|only| *partition == only));
    let (level, deadline) = (request.level.unwrap_or(bucket.level), deadline(node, begun, request.micros_left));
    let epoch = node.placement.acts_by();
    let request = RangeRequest { epoch, bucket: bucket.id, partitions, range, with_values, keys_max };
    let page = page(&**node, request, (level, finishes && with_values), deadline, |bytes| node.room(bytes)).await;
    let took = Duration::from_micros(node.clock.tick().since(begun));
    node.metrics.answered(Op::Scan, level, if page.is_ok() { Ended::Ok } else { Ended::NotApplied }, took);
    page.map(|page| told(node, &bucket, with_values, page))
}

/// A page as its client is told it.
fn told(node: &Arc<Node>, bucket: &Arc<BucketProperties>, with_values: bool, page: ScanPage) -> ScanReply {
    let level = page.receipt.level;
    node.metrics.scanned(level, page.keys.len());
    let value = |key: &Bytes, Found { siblings, state, .. }: Found| {
        if !with_values {
            return ScannedValue { siblings: Vec::new(), context: None, token: state };
        }
        let context = node.seal.seal(bucket.id, key, siblings.context());
        ScannedValue { siblings: shown(node, level, &siblings), context: Some(context), token: state }
    };
    let keys =
        page.keys.into_iter().map(|(key, found)| ScannedKey { found: found.map(|found| value(&key, found)), key });
    ScanReply { keys: keys.collect(), next: page.next, receipt: page.receipt }
}

//! The messages of traces, of the slow log, and of scans with an end.

use quorate_node::message::{RangeRequest, TaskRequest};
use quorate_node::service::scan::held::Wanted;
use quorate_protocol::BucketId;
use quorate_protocol::api::range::{Order, Range, RangeEnd};
use quorate_ring::RingEpoch;
use quorate_rpc::activity::{Activity, ShownKey, SlowRequest};
use quorate_rpc::trace::TraceParent;

use super::{KeyValueRequest, KeyValueResponse, bucket, failure, key, line, read};

pub(super) fn messages(lines: &mut String) {
    let (epoch, range) = (RingEpoch(7), Range::default());
    let request = RangeRequest {
        epoch,
        bucket: BucketId(1),
        partitions: vec![],
        range,
        wanted: Wanted::Values,
        keys_max: 9,
        bytes_max: None,
    };
    line(
        lines,
        "range to",
        &TaskRequest::RangeTo(RangeEnd { before: Some(key()), order: Order::Descending }, request.into()),
    );
    line(lines, "scanned to", &KeyValueResponse::ScanTo(Err(failure())));
    line(
        lines,
        "traced",
        &KeyValueRequest::Read { request: read() }.traced(TraceParent { trace: 1, span: 2, is_sampled: true }),
    );
    let key = ShownKey { bucket: bucket().name, name: Some(key()) };
    let [hot, contended, large, siblings] = [1.0, 2.0, 3.0, 4.0].map(|figure| vec![(key.clone(), figure)]);
    let ([request, level, outcome, phases], user) = (["r", "l", "o", "p"].map(String::from), Some("u".into()));
    let slow = vec![SlowRequest {
        id: 1,
        at_ms: 2,
        micros: 3,
        request,
        key,
        user,
        from: None,
        level,
        outcome,
        phases,
        trace: Some(4),
    }];
    let activity =
        Activity { slow, slow_after: 5, hot, contended, large, siblings, sync_micros: Some(6), read_micros: 7 };
    line(lines, "activity", &KeyValueResponse::Activity(Ok(activity)));
}

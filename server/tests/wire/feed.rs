//! The messages of change feeds and of bounded staleness.

use quorate_node::message::{TaskRequest, TaskResponse};
use quorate_node::repair::sync::poll::{PollRequest, Polled};
use quorate_node::service::feed::replica::{ChangedKey, ChangedKeys, ChangesRequest};
use quorate_protocol::api::feed::{FeedItem, FeedReply, FeedRequest, LogPosition, PartitionProgress, Progress, Stall};
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Sighting};
use quorate_protocol::membership::layout::{FeedChange, Layout, LayoutChange};
use quorate_protocol::{BootId, BucketId, Context, Level};
use quorate_ring::{NodeId, PartitionId, RingEpoch};

use super::{KeyValueRequest, bucket, dot, failure, key, line, read};

pub(super) fn messages(lines: &mut String, layout: &Layout) {
    let change = LayoutChange::Feed(FeedChange { bucket: bucket().name, keep_ms: 3_000, nonce: 7 });
    line(lines, "turn a feed on", &change);
    let layout = layout.clone().with_bucket(bucket());
    line(lines, "layout with a feed", &layout.changed(&change).expect("it may be"));
    let (keyspace, partition, at) = (BucketId(1), PartitionId(2), LogPosition { boot: BootId(3), write: 300 });
    let positions = vec![(NodeId(4), at)];
    let partitions =
        vec![PartitionProgress { partition, positions: positions.clone(), listing: Some(key()), failures: 5 }];
    let directories = vec![(NodeId(2), Sighting { run: IncarnationId(6), position: Position(7) })];
    let (progress, from_now, keys_max) = (Progress { feed: 6, partitions: partitions.clone(), directories }, true, 8);
    let request =
        FeedRequest { bucket: keyspace, prefix: key(), progress: progress.clone(), from_now, keys_max, micros_left: 9 };
    line(lines, "feed", &request);
    let events =
        vec![(partition, FeedItem::Reset), (partition, FeedItem::Listed), (partition, FeedItem::TooLarge(key()))];
    let stall = Some(Stall { coordinator: NodeId(4), partition, key: Some(key()), failure: failure() });
    line(lines, "page", &FeedReply { events, progress, is_up_to_date: true, stall });
    let request = ChangesRequest { keyspace, feed: 6, prefix: key(), from_now, keys_max, partitions };
    line(lines, "changes", &TaskRequest::Changes(Box::new(request)));
    let keys = vec![ChangedKey { key: key(), seen: Context::from_iter([dot()]), bytes: 9, position: Some(at) }];
    let changed = ChangedKeys { keys, more: true, end: Some(at), checkpoints: positions };
    line(lines, "changed keys", &TaskResponse::Changes(vec![Ok(changed)]));
    let request = PollRequest { keyspace, feed: 6, epoch: RingEpoch(7), from: vec![(partition, Some(at))] };
    line(lines, "poll", &TaskRequest::Poll(request));
    let polled =
        vec![Polled::Skipped, Polled::Gone, Polled::Unchanged, Polled::Some(at, vec![]), Polled::All(at, vec![])];
    line(lines, "polled", &TaskResponse::Poll(polled));
    line(lines, "within", &"within:2s".parse::<Level>().expect("a level"));
    line(lines, "bounded read", &KeyValueRequest::ReadBounded { request: read() });
    let answers = [Staleness::Local { behind_micros: 300 }, Staleness::Behind { micros: Some(9) }, Staleness::Session];
    line(lines, "staleness", &answers);
}

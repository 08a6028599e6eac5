//! A cluster snapshot, read through the node that coordinates it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::pass::Source;
use quorate_client::{Client, Error};
use quorate_protocol::api::snapshot::{KeyPage, Query, Selection, SnapshotId, SnapshotReply, SnapshotRequest, Sums};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{Body, BucketId, BucketName, Level};
use quorate_ring::NodeId;
use tokio::time::{Instant, sleep_until, timeout};

/// How long to wait for the release of a snapshot. The nodes release it anyway when its lease ends.
const END_WITHIN: Duration = Duration::from_secs(2);

const OTHER_REPLY: &str = "the client checks the kind of a reply";

pub(super) struct Snapshot {
    client: Client,
    node: NodeId,
    id: SnapshotId,
    pub(super) layout: Arc<Layout>,
    /// The number under which nodes store the keys of each bucket.
    stored_as: BTreeMap<BucketId, BucketId>,
    directories: Vec<u64>,
    bytes_per_second: Option<NonZeroU64>,
    /// The time at which the rate limit allows the next page.
    next_page: Cell<Instant>,
}

impl Snapshot {
    pub(super) async fn begin(
        client: &Client,
        node: NodeId,
        (level, hold_micros): (Level, u64),
        left_out: &[BucketName],
        bytes_per_second: Option<NonZeroU64>,
    ) -> Result<Self, Error> {
        let (client, id) = (client.clone(), SnapshotId(rand::random()));
        let buckets = Vec::from_iter(left_out.iter().map(BucketName::id));
        let request = match left_out {
            [] => SnapshotRequest::Begin { level, hold_micros },
            _ => SnapshotRequest::BeginWithout { level, hold_micros, buckets: buckets.clone() },
        };
        let reply = client.cluster_snapshot(node, id, request).await?;
        let SnapshotReply::Begun { layout, directories } = reply else { unreachable!("{OTHER_REPLY}") };
        let kept = layout.buckets().values().filter(|it| !buckets.contains(&it.id));
        let stored_as = kept.map(|it| (it.id, layout.keyspace_of(it))).collect();
        Ok(Self {
            client,
            node,
            id,
            layout,
            stored_as,
            directories,
            bytes_per_second,
            next_page: Instant::now().into(),
        })
    }

    /// Translates a bucket and partition to the id under which the bucket is stored. Returns `None` if the bucket is
    /// gone.
    fn stored(&self, (bucket, partition): StoredPart) -> Option<StoredPart> {
        Some((*self.stored_as.get(&bucket)?, partition))
    }

    pub(super) async fn end(self) {
        let _lease_ends = timeout(END_WITHIN, self.call(SnapshotRequest::End)).await;
    }

    async fn call(&self, request: SnapshotRequest) -> Result<SnapshotReply, Error> {
        self.client.cluster_snapshot(self.node, self.id, request).await
    }
}

impl Source for Snapshot {
    type Error = Error;

    fn directories(&self) -> &[u64] {
        &self.directories
    }

    async fn sums(&self, part: StoredPart, known: Option<u64>) -> Result<Sums, Error> {
        let Some(part) = self.stored(part) else { return Ok(Sums::Unknown) };
        let reply = self.call(SnapshotRequest::Read(part, Query::Sums(known))).await?;
        if let SnapshotReply::Sums(sums) = reply { Ok(sums) } else { unreachable!("{OTHER_REPLY}") }
    }

    async fn page(&self, part: StoredPart, selection: Selection) -> Result<KeyPage<Vec<Body>>, Error> {
        let Some(part) = self.stored(part) else { return Ok(KeyPage::default()) };
        let (asked, reply) = (Instant::now(), self.call(SnapshotRequest::Read(part, Query::Page(selection))).await?);
        if let Some(rate) = self.bytes_per_second {
            let takes = Duration::from_micros(reply.bytes() as u64 * 1_000_000 / rate);
            self.next_page.set(self.next_page.get().max(asked) + takes);
            sleep_until(self.next_page.get()).await;
        }
        if let SnapshotReply::Page(page) = reply { Ok(page) } else { unreachable!("{OTHER_REPLY}") }
    }

    fn parts(&self) -> impl Iterator<Item = StoredPart> {
        self.stored_as.keys().flat_map(|bucket| self.layout.partitions().iter().map(|partition| (*bucket, partition)))
    }
}

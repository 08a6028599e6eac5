//! Size [quotas](quorate_protocol::admission::quota): counts what buckets and users hold in the whole cluster.
//!
//! While any bucket or user has a size quota, each node polls all others.
//!
//! **Rules.**
//! - A partition counts as much as its fullest replica reports. If no replica answers, its last count stays.
//! - A user holds all keys that it may write, even those that another user wrote.
//! - Merkle trees do not count by prefix. So a replica reads a prefix again when its partition has changed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{join, join_all};
use quorate_anti_entropy::merkle::KeyCounts;
use quorate_protocol::{BucketId, BucketName};
use quorate_protocol::admission::quota::{Payer, Usage};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_ring::PartitionId;

use crate::env::{Disk, PageLimit, Walk};
use crate::message::{TaskRequest, TaskResponse};
use crate::task::{Signal, lock, walk};
use crate::{Env, Node, replica};

/// How often to count, and how long to wait for a node, in microseconds.
const EVERY: u64 = 500_000;

const PAGE: PageLimit = PageLimit { count: 512, bytes: 1 << 20 };

/// A bucket and a prefix.
type Keys = (BucketId, Bytes);

/// What is held of some keys, by partition.
pub type Held = BTreeMap<Keys, BTreeMap<PartitionId, Usage>>;

/// The last counts.
#[derive(Debug, Default)]
pub struct Counts {
    /// In the whole cluster, for payers with a size quota.
    all: BTreeMap<Payer, Usage>,
    /// At this node, under the prefixes of those users.
    read: Held,
}

impl Counts {
    /// What a payer with a size quota holds.
    #[must_use]
    pub fn of(&self, payer: &Payer) -> Usage {
        self.all.get(payer).copied().unwrap_or_default()
    }
}

/// Counts, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let (mut held, due) = (Held::new(), Signal::default());
    let everywhere = async {
        loop {
            let (began, limited) = (node.now(), limited(&node.layout()));
            let wanted: BTreeSet<&Keys> = limited.iter().map(|(_, keys)| keys).collect();
            held.retain(|keys, _| wanted.contains(keys));
            lock(&node.usage).read.retain(|keys, _| wanted.contains(keys));
            if !limited.is_empty() {
                due.raise();
                for (keys, parts) in gather(node, &limited).await {
                    held.entry(keys).or_default().extend(parts);
                }
            }
            lock(&node.usage).all = sums(limited, &held);
            node.env.sleep_until(began.after(EVERY)).await;
        }
    };
    let here = async {
        let mut trees = TreeSums::new();
        loop {
            due.raised().await;
            trees = read_prefixes(node, &trees).await;
        }
    };
    join(everywhere, here).await;
}

/// Counts all buckets, and all users with a size quota, at the nodes that answer.
pub async fn count(node: &Node<impl Env>) -> BTreeMap<Payer, Usage> {
    let layout = node.layout();
    let mut wanted = limited(&layout);
    wanted.extend(layout.buckets().values().map(|it| (Payer::Bucket(it.name.clone()), (it.id, Bytes::new()))));
    let held = gather(node, &wanted).await;
    sums(wanted, &held)
}

/// The keys of a bucket, by the counts of its replicas. None unless some replica has counted each partition.
pub async fn estimate_keys(node: &Node<impl Env>, name: BucketName) -> Option<u64> {
    let keys = (name.id(), Bytes::new());
    let parts = gather(node, &[(Payer::Bucket(name), keys.clone())].into()).await.remove(&keys)?;
    let is_whole = parts.len() == usize::from(node.layout().partitions().count());
    is_whole.then(|| parts.values().map(|usage| usage.keys).sum())
}

/// The payers with a size quota, and the prefixes that count for each.
fn limited(layout: &Layout) -> BTreeSet<(Payer, Keys)> {
    let buckets = layout.access().quotas.iter().filter(|(_, quota)| quota.limits_size());
    let mut all: BTreeSet<_> =
        buckets.map(|(name, _)| (Payer::Bucket(name.clone()), (name.id(), Bytes::new()))).collect();
    for (name, user) in layout.access().users.iter().filter(|(_, user)| user.quota.limits_size()) {
        for bucket in layout.buckets().values() {
            let prefixes = user.writable(&bucket.name).into_iter().map(Bytes::copy_from_slice);
            all.extend(prefixes.map(|prefix| (Payer::User(name.clone()), (bucket.id, prefix))));
        }
    }
    all
}

fn sums(wanted: BTreeSet<(Payer, Keys)>, held: &Held) -> BTreeMap<Payer, Usage> {
    let mut sums = BTreeMap::<Payer, Usage>::new();
    for (payer, keys) in wanted {
        let sum = sums.entry(payer).or_default();
        *sum = held.get(&keys).into_iter().flat_map(BTreeMap::values).copied().fold(*sum, Usage::and);
    }
    sums
}

async fn gather(node: &Node<impl Env>, wanted: &BTreeSet<(Payer, Keys)>) -> Held {
    let whole = wanted.iter().filter(|(_, (_, prefix))| prefix.is_empty()).map(|(_, (bucket, _))| *bucket);
    let buckets = Vec::from_iter(whole.collect::<BTreeSet<_>>());
    let ask = |peer| node.env.ask(peer, TaskRequest::Usage(buckets.clone()), EVERY);
    let answers = join_all(node.peer_ids().into_iter().filter(|peer| node.is_up(*peer)).map(ask)).await;
    let reported =
        answers.into_iter().filter_map(|answer| if let Ok(TaskResponse::Usage(it)) = answer { Some(it) } else { None });
    let mut all = held(node, &buckets);
    for (keys, parts) in reported.flatten() {
        let known = all.entry(keys).or_default();
        for (partition, usage) in parts {
            let most = known.entry(partition).or_default();
            *most = Usage { keys: most.keys.max(usage.keys), bytes: most.bytes.max(usage.bytes) };
        }
    }
    all
}

/// What this node holds of some buckets and under all prefixes, in the partitions that it owns and has counted.
pub(crate) fn held(node: &Node<impl Env>, buckets: &[BucketId]) -> Held {
    let mut held = lock(&node.usage).read.clone();
    for (bucket, partition) in own_parts(node, buckets) {
        let counts = node.storage.with_trees(|trees| trees.counted_keys(bucket, partition));
        held.entry((bucket, Bytes::new())).or_default().extend(counts.map(|counts| (partition, usage(counts))));
    }
    held
}

fn own_parts(node: &Node<impl Env>, buckets: &[BucketId]) -> Vec<StoredPart> {
    let mut parts = node.layout().parts();
    let is_replica = |part: &StoredPart| node.partition(*part).is_some_and(|partition| partition.role.is_listed());
    parts.retain(|part| buckets.contains(&part.0) && is_replica(part));
    parts
}

fn usage(counts: KeyCounts) -> Usage {
    Usage { keys: counts.live, bytes: counts.live_bytes }
}

/// For each partition: its Merkle hash before the last count, and that count.
type TreeSums = BTreeMap<Keys, BTreeMap<PartitionId, (u64, Usage)>>;

/// Counts the keys under each prefix of a user with a size quota. Leaves unreadable partitions to other replicas.
async fn read_prefixes(node: &Node<impl Env>, before: &TreeSums) -> TreeSums {
    let wanted: BTreeSet<Keys> = limited(&node.layout()).into_iter().map(|(_, keys)| keys).collect();
    let mut after = TreeSums::new();
    for keys in wanted.into_iter().filter(|(_, prefix)| !prefix.is_empty()) {
        let found = after.entry(keys.clone()).or_default();
        for part in own_parts(node, &[keys.0]) {
            let Some(sum) = replica::sum(node, part) else { continue };
            let usage = match before.get(&keys).and_then(|parts| parts.get(&part.1)) {
                Some((sum_before, usage)) if *sum_before == sum => Ok(*usage),
                _ => read_all(node, Walk { prefix: keys.1.clone(), ..Walk::over(part, PAGE) }).await,
            };
            found.extend(usage.map(|usage| (part.1, (sum, usage))));
        }
        let found = found.iter().map(|(partition, (_, usage))| (*partition, *usage)).collect();
        lock(&node.usage).read.insert(keys, found);
        node.env.yield_now().await;
    }
    after
}

async fn read_all(node: &Node<impl Env>, mut from: Walk) -> Result<Usage, Refusal> {
    // Trees follow a write at once, and a walk shows it when it is durable.
    node.disk.sync().await?;
    let mut sum = Usage::default();
    loop {
        let mut page = walk(node, from.clone(), |key, record| {
            let counts = KeyCounts::of(key, &record);
            Some(((Bytes::copy_from_slice(key), usage(counts)), usize::try_from(counts.live_bytes).ok()?))
        })
        .await?;
        sum = page.entries.iter().fold(sum, |sum, (_, usage)| sum.and(*usage));
        let Some((last, _)) = page.entries.pop().filter(|_| page.more) else { return Ok(sum) };
        from.after = Some(last);
    }
}

//! Size [quotas](quorate_protocol::admission::quota): counts what buckets and users hold in the whole cluster.
//!
//! While any bucket or user has a size quota, each node polls all others.
//!
//! **Rules.**
//! - A partition counts as much as its fullest replica reports. If no replica answers, its last count stays.
//! - A user holds all keys that it may write, even those that another user wrote.
//! - Merkle trees do not count by prefix. A replica reads a prefix once, and then counts each write under it.
//! - A replica subtracts the keys that have expired. It reports no partition until it has counted those.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{join_all, join3};
use quorate_protocol::admission::quota::{Payer, Usage};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{BucketId, BucketName};
use quorate_ring::PartitionId;

use crate::env::Disk;
use crate::message::{TaskRequest, TaskResponse};
use crate::replica::storage::{count_prefix, keep_counting_expired};
use crate::task::{Signal, lock};
use crate::{Env, Node, replica};

/// How often to count, and how long to wait for a node, in microseconds.
const EVERY: u64 = 500_000;

/// Peers that a node asks in that time, on average. A larger cluster counts less often.
const PEERS_MAX: usize = 16;

/// A bucket and a prefix.
type Keys = (BucketId, Bytes);

/// The usage of each set of keys (a bucket or a prefix), by partition.
pub type Held = BTreeMap<Keys, BTreeMap<PartitionId, Usage>>;

/// The most recent usage counts.
#[derive(Debug, Default)]
pub struct Counts {
    /// The usage in the whole cluster of each payer that has a size quota.
    all: BTreeMap<Payer, Usage>,
}

impl Counts {
    /// Returns the usage of a payer that has a size quota.
    #[must_use]
    pub fn of(&self, payer: &Payer) -> Usage {
        self.all.get(payer).copied().unwrap_or_default()
    }
}

/// Counts, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let (mut held, due) = (Held::new(), Signal::default());
    let everywhere = async {
        let mut before = None;
        loop {
            let (began, limited) = (node.now(), limited(&node.layout()));
            let wanted: BTreeSet<&Keys> = limited.iter().map(|(_, keys)| keys).collect();
            held.retain(|keys, _| wanted.contains(keys));
            let is_wanted = |part: StoredPart, prefix: &Bytes| wanted.contains(&(part.0, prefix.clone()));
            if before.as_ref() != Some(&limited)
                && node.disk.access(|disk| node.storage.retain_prefixes(disk, is_wanted)).is_ok()
            {
                before = Some(limited.clone());
            }
            if !limited.is_empty() {
                due.raise();
                for (keys, parts) in gather(node, &limited).await {
                    held.entry(keys).or_default().extend(parts);
                }
            }
            lock(&node.usage).all = sums(limited, &held);
            node.env.sleep_until(began.after(EVERY * node.peer_ids().len().div_ceil(PEERS_MAX).max(1) as u64)).await;
        }
    };
    let here = async {
        loop {
            due.raised().await;
            count_prefixes(node).await;
        }
    };
    join3(everywhere, here, keep_counting_expired(node)).await;
}

/// Counts all buckets, and all users with a size quota, at the nodes that answer.
pub async fn count(node: &Node<impl Env>) -> BTreeMap<Payer, Usage> {
    let layout = node.layout();
    let mut wanted = limited(&layout);
    wanted.extend(
        layout.buckets().values().map(|it| (Payer::Bucket(it.name.clone()), (layout.keyspace_of(it), Bytes::new()))),
    );
    let held = gather(node, &wanted).await;
    sums(wanted, &held)
}

/// Estimates the number of keys in a bucket. A partition has the median of its replicas' counts, so one of three may
/// lag. None unless each partition was counted by some replica.
pub async fn estimate_keys(node: &Node<impl Env>, name: BucketName) -> Option<u64> {
    let keys = (node.layout().keyspace(name.id())?, Bytes::new());
    let mut counts = BTreeMap::<PartitionId, Vec<u64>>::new();
    for (partition, usage) in reports(node, vec![keys.0]).await.filter_map(|mut held| held.remove(&keys)).flatten() {
        counts.entry(partition).or_default().push(usage.keys);
    }
    let is_whole = counts.len() == usize::from(node.layout().partitions().count());
    let median = |mut counts: Vec<u64>| {
        counts.sort_unstable();
        counts[counts.len() / 2]
    };
    is_whole.then(|| counts.into_values().map(median).sum())
}

/// The payers with a size quota, and the prefixes that count for each.
fn limited(layout: &Layout) -> BTreeSet<(Payer, Keys)> {
    let buckets = layout.access().quotas.iter().filter(|(_, quota)| quota.limits_size());
    let mut all: BTreeSet<_> = buckets
        .filter_map(|(name, _)| Some((Payer::Bucket(name.clone()), (layout.keyspace(name.id())?, Bytes::new()))))
        .collect();
    for (name, user) in layout.access().users.iter().filter(|(_, user)| user.quota.limits_size()) {
        for bucket in layout.buckets().values() {
            let prefixes = user.writable(&bucket.name).into_iter().map(Bytes::copy_from_slice);
            all.extend(prefixes.map(|prefix| (Payer::User(name.clone()), (layout.keyspace_of(bucket), prefix))));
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

/// What this node holds, and each peer that answers.
async fn reports(node: &Node<impl Env>, buckets: Vec<BucketId>) -> impl Iterator<Item = Held> {
    let ask = |peer| node.env.ask(peer, TaskRequest::Usage(buckets.clone()), EVERY);
    let answers = join_all(node.peer_ids().into_iter().filter(|peer| node.is_up(*peer)).map(ask)).await;
    let reported =
        answers.into_iter().filter_map(|answer| if let Ok(TaskResponse::Usage(it)) = answer { Some(it) } else { None });
    reported.chain([held(node, &buckets)])
}

async fn gather(node: &Node<impl Env>, wanted: &BTreeSet<(Payer, Keys)>) -> Held {
    let whole = wanted.iter().filter(|(_, (_, prefix))| prefix.is_empty()).map(|(_, (bucket, _))| *bucket);
    let mut all = Held::new();
    for (keys, parts) in reports(node, Vec::from_iter(whole.collect::<BTreeSet<_>>())).await.flatten() {
        let known = all.entry(keys).or_default();
        for (partition, usage) in parts {
            let most = known.entry(partition).or_default();
            *most = Usage { keys: most.keys.max(usage.keys), bytes: most.bytes.max(usage.bytes) };
        }
    }
    all
}

/// Returns this node's usage for `buckets` and for all prefixes, in the partitions that the node owns and has counted.
pub(crate) fn held(node: &Node<impl Env>, buckets: &[BucketId]) -> Held {
    let mut held = Held::new();
    for part @ (bucket, partition) in own_parts(node) {
        let whole = buckets.contains(&bucket).then(|| node.storage.with_trees(|it| it.counted_keys(bucket, partition)));
        let whole = whole.flatten().map(|counts| (Bytes::new(), counts.usage()));
        for (prefix, mut usage) in node.storage.prefixes.of(part).into_iter().chain(whole) {
            let Some(expired) = node.storage.expired.of(part, &prefix) else { continue };
            usage.change([expired, Usage::default()]);
            held.entry((bucket, prefix)).or_default().insert(partition, usage);
        }
    }
    held
}

fn own_parts(node: &Node<impl Env>) -> Vec<StoredPart> {
    let layout = node.layout();
    let own = layout.iter().filter(|(_, placed)| placed.homes.contains(node.me()));
    own.flat_map(|(group, _)| layout.parts_of(group)).collect()
}

/// Completes the counters of all prefixes with a size quota. Leaves unreadable partitions to other replicas.
async fn count_prefixes(node: &Node<impl Env>) {
    let wanted: BTreeSet<Keys> = limited(&node.layout()).into_iter().map(|(_, keys)| keys).collect();
    let own = own_parts(node);
    for (bucket, prefix) in wanted.into_iter().filter(|(_, prefix)| !prefix.is_empty()) {
        for part in &own {
            if part.0 == bucket && replica::sum(node, *part).is_some() {
                count_prefix(node, *part, &prefix).await;
            }
        }
        node.env.yield_now().await;
    }
}

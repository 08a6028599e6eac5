//! Placement: which nodes replicate a key, by the newest layout that this node has applied.
//!
//! Code that looks up a key and acts on the result at once holds the [`Map`] meanwhile. A switch to the next layout
//! waits until no code holds the old one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use futures::lock::MutexGuard;
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::api::failure::{Failure, Reason, ReplicaReport, ReplicaStatus};
use quorate_protocol::membership::layout::{Layout, Placed};
use quorate_protocol::membership::rebalance::partition_record;
use quorate_protocol::membership::register;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::replica::key::{Key, StorageKey, StoredPart};
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::{BucketId, BucketProperties, Defect};
use quorate_ring::{NodeId, PartitionId, PlacementError, PreferenceList, Ring, RingEpoch, RingSpec};

use crate::env::Event;
use crate::task::FairMutex;
use crate::{Env, Node, Settings};

/// The pause between two checks whether any code still holds the old map. Code holds a map only for microseconds.
const SWITCH_PAUSE_MICROS: u64 = 50;

/// The current layout of a node.
pub struct Placement {
    me: NodeId,
    /// An earlier process may have promised up to this ballot, for any key.
    promise_floor: Ballot,
    overrides: Option<Arc<Overrides>>,
    map: ArcSwap<Map>,
    /// The ring epoch that all operations in flight use.
    announced: AtomicU64,
    /// The ring epoch of the last layout that was stored.
    stored: FairMutex<RingEpoch>,
    /// The newest layout that the node has heard of. A full disk may keep it from being applied.
    heard: ArcSwap<Layout>,
}

/// A layout, with the placement data that is derived from it.
#[derive(Debug)]
pub struct Map {
    /// Where keys live.
    pub layout: Arc<Layout>,
    /// The ring, which says where keys should live. Only [`Overrides`] can leave the ring out; then no rebalancing
    /// begins by itself.
    pub ring: Option<Arc<Ring>>,
    /// The layout's buckets, and the one that holds the layout register, by keyspace.
    buckets: BTreeMap<BucketId, Arc<BucketProperties>>,
    overridden: BTreeMap<StoredPart, Arc<BucketProperties>>,
    /// The parts that this node is about to wipe. Meanwhile the node is not a replica of these parts.
    dropping: BTreeSet<StoredPart>,
}

/// Where a key lives, and what its bucket allows.
#[derive(Clone, Debug)]
pub struct Location {
    /// The key's replicas.
    pub homes: PreferenceList,
    /// This node's role in the key's partition.
    pub partition: PartitionRecord,
    /// The maximum number of siblings that the key may have.
    pub siblings_max: usize,
    /// Whether counts merge in the key's bucket.
    pub may_count: bool,
}

/// The simulator's replacements for the layout's placement, so that a few keys stand for many partitions and buckets.
#[derive(Debug)]
pub struct Overrides {
    /// Gives each key a partition of its own.
    pub locate: fn(BucketId, &[u8]) -> StorageKey,
    /// The bucket settings of each part. A part's name and replica count stay those of its bucket.
    pub rules: BTreeMap<StoredPart, BucketProperties>,
    /// All simulated nodes, including those that are not members.
    pub nodes: Vec<NodeId>,
    /// Whether a ring places the keys.
    pub has_ring: bool,
    /// An injected fault: the node uses the ring epoch before the epoch of its layout.
    pub lags: AtomicBool,
    /// Whether anti-entropy is turned off, because it would hide other bugs. Blind writes then do not wait for
    /// anti-entropy.
    pub is_sync_off: AtomicBool,
}

impl Map {
    fn new(layout: Arc<Layout>, ring: Option<Arc<Ring>>, overrides: Option<&Overrides>) -> Self {
        let buckets = layout.buckets().values().cloned().chain([register::bucket()]);
        let buckets: BTreeMap<_, _> = buckets.map(|bucket| (layout.keyspace_of(&bucket), Arc::new(bucket))).collect();
        let overridden = overrides.iter().flat_map(|overrides| &overrides.rules).filter_map(|(part, rules)| {
            let BucketProperties { id, ref name, replicas, .. } = **buckets.get(&part.0)?;
            Some((*part, Arc::new(BucketProperties { id, name: name.clone(), replicas, ..rules.clone() })))
        });
        Self { overridden: overridden.collect(), layout, ring, buckets, dropping: BTreeSet::new() }
    }

    /// The bucket of a part.
    #[inline]
    pub(crate) fn bucket(&self, part: StoredPart) -> Option<&Arc<BucketProperties>> {
        self.overridden.get(&part).or_else(|| self.buckets.get(&part.0))
    }

    /// Returns the ring of a later layout. The steps of a rebalancing do not change the ring; changes of members and
    /// regions do.
    ///
    /// # Errors
    /// Too few members stay in the layout.
    pub(crate) fn ring_of(&self, layout: &Layout) -> Result<Option<Arc<Ring>>, PlacementError> {
        let Some(ring) = &self.ring else { return Ok(None) };
        let is_same = RingSpec { epoch: ring.epoch(), ..layout.ring() } == *ring.spec()
            && layout.regions() == self.layout.regions();
        Ok(Some(if is_same { Arc::clone(ring) } else { Arc::new(layout.placement()?) }))
    }
}

impl Placement {
    pub(crate) fn new(layout: Arc<Layout>, promise_floor: Ballot, settings: &Settings) -> Result<Self, PlacementError> {
        let overrides = settings.overrides.clone();
        let has_ring = overrides.as_ref().is_none_or(|overrides| overrides.has_ring);
        let ring = has_ring.then(|| layout.placement().map(Arc::new)).transpose()?;
        Ok(Self {
            me: settings.id,
            promise_floor,
            announced: layout.epoch().0.into(),
            heard: ArcSwap::new(Arc::clone(&layout)),
            map: ArcSwap::from_pointee(Map::new(layout, ring, overrides.as_deref())),
            overrides,
            stored: FairMutex::default(),
        })
    }

    /// The current map. Holding it delays a switch to the next layout.
    #[inline]
    pub fn map(&self) -> Guard<Arc<Map>> {
        self.map.load()
    }

    /// The level of a request that names none. Such a request names no region either.
    pub fn default_level(&self, bucket: &BucketProperties) -> quorate_protocol::Level {
        self.map().layout.regions().level_for(bucket, || None)
    }

    /// The properties of the bucket that clients know by this number.
    pub fn bucket(&self, id: BucketId) -> Option<Arc<BucketProperties>> {
        let map = self.map();
        map.buckets.get(&map.layout.keyspace(id)?).cloned()
    }

    /// The ring epoch that all operations in flight use. Peers may rely on it.
    #[inline]
    pub fn announced(&self) -> RingEpoch {
        RingEpoch(self.announced.load(Ordering::Acquire))
    }

    /// Notes that no operation uses an earlier layout any more.
    pub(crate) fn announce(&self, epoch: RingEpoch) {
        self.announced.store(epoch.0, Ordering::Release);
    }

    /// Returns the current layout, if it is newer than `known`. Requests name the layout's epoch before the layout is
    /// announced, so the layout must travel with those requests from the start.
    pub fn layout_after(&self, known: RingEpoch) -> Option<Arc<Layout>> {
        let map = self.map();
        (known < map.layout.epoch()).then(|| Arc::clone(&map.layout))
    }

    /// Notes an agreed layout, before it is stored.
    pub(crate) fn hear(&self, layout: &Arc<Layout>) {
        self.heard.rcu(|known| Arc::clone(if known.epoch() < layout.epoch() { layout } else { known }));
    }

    /// The newest layout that the node has heard of, applied or not.
    pub(crate) fn heard(&self) -> Arc<Layout> {
        self.heard.load_full()
    }

    /// Keeps other tasks from storing or applying a layout. The guard has the ring epoch that was stored last.
    pub(crate) async fn lock(&self) -> MutexGuard<'_, RingEpoch> {
        self.stored.lock().await
    }

    /// Returns where a key lives now. The key's bucket may have changed since the request arrived.
    pub(crate) fn location(&self, key: &Key) -> Location {
        let (map, part) = (self.map(), key.stored().part());
        let bucket = map.bucket(part).map_or(key.bucket(), Arc::as_ref);
        let placed = map.layout.of(map.layout.group(bucket, part.1));
        Location {
            homes: placed.homes.clone(),
            partition: self.record(&map, bucket, part, placed),
            siblings_max: bucket.siblings_max,
            may_count: bucket.counts == Counts::Merge,
        }
    }

    /// This node's role in a partition of a bucket. None if there is no such partition.
    pub(crate) fn partition(&self, map: &Map, bucket: &BucketProperties, id: PartitionId) -> Option<PartitionRecord> {
        let part = (map.layout.keyspace_of(bucket), id);
        Some(self.record(map, bucket, part, map.layout.get(map.layout.group(bucket, id))?))
    }

    fn record(&self, map: &Map, bucket: &BucketProperties, part: StoredPart, placed: &Placed) -> PartitionRecord {
        let placed = (placed, self.epoch(map), map.layout.version());
        partition_record(placed, (self.me, self.promise_floor), bucket.write_mode, map.dropping.contains(&part))
    }

    fn epoch(&self, map: &Map) -> RingEpoch {
        let lags = self.overrides.as_ref().is_some_and(|overrides| overrides.lags.load(Ordering::Relaxed));
        RingEpoch(map.layout.epoch().0 - u64::from(lags))
    }

    /// See [`Node::key`].
    pub(crate) fn key(&self, map: &Map, bucket: BucketId, name: Bytes) -> Option<Key> {
        let stored = self.locate(map, bucket, &name);
        Some(Key::new(Arc::clone(map.bucket(stored.part())?), name, stored))
    }

    #[inline]
    fn locate(&self, map: &Map, bucket: BucketId, key: &[u8]) -> StorageKey {
        match &self.overrides {
            None => StorageKey::new(map.layout.partitions().of_key(key), bucket, key),
            Some(overrides) => (overrides.locate)(bucket, key),
        }
    }
}

/// The failure of a request for which one former replica is missing.
pub(crate) fn former_missing(placed: &Placed, former: NodeId, status: ReplicaStatus) -> Failure {
    let answered = u8::try_from(placed.homes.len()).unwrap_or(u8::MAX);
    let reason = match status {
        ReplicaStatus::Down => Reason::Unreachable { needed: answered.saturating_add(1), alive: answered },
        _ => Reason::Unavailable { needed: answered.saturating_add(1), answered },
    };
    Failure { replicas: vec![ReplicaReport { status, ..ReplicaReport::not_asked(former) }], ..reason.into() }
}

impl<E: Env> Node<E> {
    /// The current layout.
    pub fn layout(&self) -> Arc<Layout> {
        Arc::clone(&self.placement.map().layout)
    }

    /// The ring epoch that background tasks and scans name.
    pub fn epoch(&self) -> RingEpoch {
        self.placement.announced().min(self.placement.epoch(&self.placement.map()))
    }

    /// Where the record of a key is stored. Here and between nodes, a bucket is named by its keyspace.
    pub fn locate(&self, bucket: BucketId, key: &[u8]) -> StorageKey {
        self.placement.locate(&self.placement.map(), bucket, key)
    }

    /// A key with its bucket, if that exists.
    pub fn key(&self, bucket: BucketId, name: Bytes) -> Option<Key> {
        self.placement.key(&self.placement.map(), bucket, name)
    }

    /// Whether this node may store hints of a key. The values of a bucket stay in its regions.
    pub(crate) fn may_keep_hints(&self, key: &Key) -> bool {
        self.placement.map().layout.regions().may_store(self.me(), key.bucket().id)
            || self.options().has(Defect::FallbackOutsideRegions)
    }

    /// This node's role in a part, if that exists.
    pub(crate) fn partition(&self, part: StoredPart) -> Option<PartitionRecord> {
        let map = self.placement.map();
        self.placement.partition(&map, map.bucket(part)?, part.1)
    }

    /// Places keys by `layout`, and waits until no code holds the old map. The node is no replica of the parts that it
    /// is `dropping`.
    ///
    /// # Panics
    /// If no ring fits the layout.
    pub async fn switch(&self, layout: &Arc<Layout>, dropping: &[StoredPart]) {
        let ring = self.placement.map().ring_of(layout).expect("the layout was checked");
        let map = Map::new(Arc::clone(layout), ring, self.placement.overrides.as_deref());
        self.announcements.switched(layout.epoch(), self.now());
        if self.placement.map().layout.version() < layout.version() {
            self.announcements.forgot(self.now());
        }
        self.storage.follow(layout);
        self.storage.watchers.before_switch(self.me(), &self.layout(), layout);
        let before = self.placement.map.swap(Arc::new(Map { dropping: dropping.iter().copied().collect(), ..map }));
        self.env.observe(Event::LayoutSwitched(&before.layout, layout, dropping));
        while Arc::strong_count(&before) > 1 {
            self.env.sleep_until(self.now().after(SWITCH_PAUSE_MICROS)).await;
        }
    }
}

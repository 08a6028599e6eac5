//! Whole backups on an object store in memory, against a map.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use object_store::memory::InMemory;
use quorate_protocol::api::snapshot::{KeyPage, Selection, SnapshotKey, Sums};
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{Body, BucketId};
use quorate_ring::{PartitionId, Partitions, RingEpoch};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::layers::{self, Reader};
use crate::pass::{self, Interrupted, Source};
use crate::place::Place;
use crate::prune::{Pruner, Rule};
use crate::{Archive, ArchiveError, FORMAT, Identities, Manifest, compaction};

pub(crate) fn in_memory(identity: &str) -> Archive {
    Archive::new(Place::new(InMemory::new(), |_| ()).into(), identity.parse().unwrap_or_default())
}

/// A key is a number, and a value is made from its fingerprint.
#[derive(Clone, Default)]
struct Cluster {
    keys: BTreeMap<u16, u64>,
    pages_until_failure: Cell<Option<u32>>,
}

fn value(print: u64) -> Vec<Body> {
    let mut bytes =
        *b"secret..........................................................................................";
    SmallRng::seed_from_u64(print).fill(&mut bytes[6..]);
    vec![Body::Value(Bytes::copy_from_slice(&bytes))]
}

impl Cluster {
    fn change(&mut self, count: usize, random: &mut SmallRng) {
        for _ in 0..count {
            let key = random.random();
            match self.keys.range(key..).next().filter(|_| random.random_bool(0.2)) {
                Some((&next, _)) => self.keys.remove(&next),
                None => self.keys.insert(key, random.random()),
            };
        }
    }

    fn of(&self, (_, PartitionId(part)): StoredPart) -> impl Iterator<Item = ([u8; 2], u16, u64)> {
        self.keys.range(part << 13..=part << 13 | 0x1fff).map(|(key, print)| (key.to_be_bytes(), key % 256, *print))
    }
}

impl Source for Cluster {
    type Error = ();

    fn directories(&self) -> &[u64] {
        &[1]
    }

    fn parts(&self) -> impl Iterator<Item = StoredPart> {
        (0..8).map(|part| (BucketId(1), PartitionId(part)))
    }

    async fn sums(&self, part: StoredPart, known: Option<u64>) -> Result<Sums, ()> {
        if known == Some(self.of(part).fold(0, |sum, (.., print)| print.wrapping_add(sum))) {
            return Ok(Sums::Unchanged);
        }
        let mut sums = [0; 256];
        self.of(part)
            .for_each(|(_, leaf, print)| sums[usize::from(leaf)] = print.wrapping_add(sums[usize::from(leaf)]));
        Ok(Sums::Leaves((0..).zip(sums.map(Some)).collect()))
    }

    async fn page(&self, part: StoredPart, selection: Selection) -> Result<KeyPage<Vec<Body>>, ()> {
        if let Some(left) = self.pages_until_failure.take() {
            self.pages_until_failure.set(Some(left.checked_sub(1).ok_or(())?));
        }
        let found = self.of(part).filter(|(key, leaf, _)| match &selection {
            Selection::Keys(keys) => keys.iter().any(|it| *it == key[..]),
            Selection::Leaves { leaves, .. } => leaves.contains(leaf),
            _ => true,
        });
        let keys = found.map(|(key, leaf, print)| SnapshotKey {
            key: key.to_vec().into(),
            leaf,
            print: Some(print),
            content: value(print),
        });
        Ok(KeyPage { keys: keys.collect(), more: false })
    }
}

/// Makes the next backup, a minute after the last.
async fn back_up(archive: &Archive, cluster: &Cluster) -> Result<Manifest, Interrupted<()>> {
    let number = archive.last().await?.unwrap_or(0) + 1;
    let mut manifest = Manifest {
        format: FORMAT,
        number,
        cluster: "secret".into(),
        begun: String::new(),
        begun_ms: Some(u64::from(number) * 60_000),
        epoch: RingEpoch(1),
        partitions: Partitions::new(8).expect("a power of two"),
        buckets: Vec::new(),
        regions: Default::default(),
        feeds: Vec::new(),
        access: Default::default(),
        backup_users: Vec::new(),
        sum: Default::default(),
        layers: Vec::new(),
        index: None,
        fetched_keys: 0,
        missing: Vec::new(),
        recipient: archive.recipient(),
    };
    if let Some(draft) = archive.draft(number).await? {
        manifest = draft;
    } else if number > 1 {
        let mut base = archive.manifest(number - 1).await?;
        assert!(compaction::is_worth_keeping(&base.layers));
        compaction::run(archive, &mut base, number).await?;
        (manifest.sum, manifest.layers, manifest.index) = (base.sum, base.layers, base.index);
    }
    pass::run(archive, cluster, &mut manifest, &mut None, &mut drop).await?;
    archive.add(&manifest).await?;
    archive.remove_draft(number).await;
    Ok(manifest)
}

async fn assert_holds(archive: &Archive, number: u32, cluster: &Cluster) {
    let manifest = archive.manifest(number).await.expect("listed");
    layers::verify(archive, &manifest, &mut drop).await.and(archive.check_index(&manifest).await).expect("whole");
    let mut reader = Reader::new(archive, &manifest.layers);
    for (key, print) in &cluster.keys {
        let entry = reader.next().await.expect("whole").expect("a key");
        assert_eq!((&entry.name.2[..], entry.values), (&key.to_be_bytes()[..], value(*print)), "backup {number}");
    }
    assert_eq!(manifest.sum.keys, cluster.keys.len() as u64);
}

#[tokio::test]
async fn a_thousand_backups_cost_what_has_changed() {
    let (archive, mut cluster, mut random) = (in_memory(""), Cluster::default(), SmallRng::seed_from_u64(1));
    let mut pruner = Pruner::new(&archive, Rule { hourly: NonZeroU32::new(3), ..Rule::default() });
    cluster.change(5_000, &mut random);
    back_up(&archive, &cluster).await.expect("made");
    let mut written = Vec::new();
    for _ in 0..1_000 {
        cluster.change(2, &mut random);
        let made = back_up(&archive, &cluster).await.expect("made");
        assert!(made.fetched_keys <= 2 && made.needs().len() < 16 && made.packs().count() <= 32);
        written.push(made.own_bytes().0 + made.own_bytes().1);
        pruner.run(None, false, &mut drop).await.expect("pruned");
    }
    let mean = |bytes: &[u64]| bytes.iter().sum::<u64>() / bytes.len() as u64;
    assert!(mean(&written[500..]) < 3 * mean(&written[..10]), "{written:?}");
    let left = archive.numbers().await.expect("listed");
    assert!(left.len() < 64 && left.contains(&899) && left.contains(&959), "{left:?}");
    assert_holds(&archive, 1_001, &cluster).await;
}

#[tokio::test]
async fn listed_backups_stay_whole_through_interruptions_and_pruning() {
    for identity in [String::new(), Identities::generate()] {
        let (archive, mut cluster, mut random) = (in_memory(&identity), Cluster::default(), SmallRng::seed_from_u64(2));
        let mut pruner = Pruner::new(&archive, Rule { last: NonZeroU32::new(5), ..Rule::default() });
        let (mut states, mut interruptions) = (BTreeMap::new(), 0);
        cluster.change(2_000, &mut random);
        while states.len() < 40 {
            cluster.change(random.random_range(0..6), &mut random);
            cluster.pages_until_failure.set(Some(random.random_range(0..16)));
            match back_up(&archive, &cluster).await {
                Ok(made) => _ = states.insert(made.number, cluster.clone()),
                Err(Interrupted::Cluster(())) => interruptions += 1,
                Err(Interrupted::Archive(error)) => panic!("{error}"),
            }
            pruner.run(None, false, &mut drop).await.expect("pruned");
        }
        let left = archive.numbers().await.expect("listed");
        assert!(interruptions > 5 && left.len() < 30);
        for number in left {
            assert_holds(&archive, number, &states[&number]).await;
        }
        for (ms, number) in [(39 * 60_000, Some(39)), (39 * 60_000 - 1, Some(38)), (0, None)] {
            let found = archive.last_before(UNIX_EPOCH + Duration::from_millis(ms)).await.expect("read");
            assert_eq!(found.map(|it| it.number), number);
        }
    }
}

#[tokio::test]
async fn any_range_of_an_encrypted_pack_is_read() {
    let (archive, mut random) = (in_memory(&Identities::generate()), SmallRng::seed_from_u64(3));
    for length in [1, 65_535, 65_536, 65_537, 4 * 65_536, 300_000] {
        let plain = Vec::from_iter((0..length).map(|_| random.random::<u8>()));
        let pack = archive.add_pack(1, plain.clone()).await.expect("stored");
        for range in [length - 1..length, length / 2..length, length / 3..length / 3 + 1, 0..length] {
            let read = archive.pack_range(&pack, range.start as u64..range.end as u64).await.expect("read");
            assert!(read == plain[range], "of {length} bytes");
        }
    }
}

#[tokio::test]
async fn an_encrypted_backup_shows_nothing_and_opens_only_unchanged_and_with_its_key() {
    let (key, other) = (Identities::generate(), Identities::generate());
    let (archive, cluster) = (in_memory(&key), Cluster { keys: [(1, 2)].into(), ..Cluster::default() });
    back_up(&archive, &cluster).await.expect("made");
    let (place, with) =
        (&archive.place, |keys: &str| Archive::new(archive.place.clone(), keys.parse().unwrap_or_default()));
    assert!(matches!(with("").manifest(1).await, Err(ArchiveError::Encrypted(_))));
    assert!(matches!(with(&other).manifest(1).await, Err(ArchiveError::WrongKey(_))));
    assert_holds(&with(&format!("# new\r\n{other}\n{key}")), 1, &cluster).await;
    let files = place.list_in("000001").await.expect("listed").into_keys().map(|name| format!("000001/{name}"));
    for file in files.chain(["000001.json".to_owned()]) {
        let bytes = place.read(&file, u64::MAX).await.expect("read").expect("listed");
        assert!(!String::from_utf8_lossy(&bytes).contains("secret"), "{file}");
        place.write("000002.json", &bytes).await.expect("copied");
        assert!(matches!(archive.manifest(2).await, Err(ArchiveError::Damaged { .. })), "{file}");
    }
}

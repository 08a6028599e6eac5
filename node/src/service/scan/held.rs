//! The replica's side of a range scan: lists the first keys of a range that the replica holds. Also decides how many
//! keys a coordinator asks each replica for.

use bytes::Bytes;
use quorate_protocol::api::range::Order;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::{KeyRecord, Siblings};
use quorate_ring::{PartitionId, RingEpoch};
use serde::ser::Error;
use serde::{Deserialize, Serialize, Serializer};

/// Most keys of one page.
pub const KEYS_MAX: u32 = 4_096;

/// The size at which a page ends, in bytes of keys and versions. The key that reaches this size is the page's last.
pub const PAGE_BYTES: usize = 1 << 20;

/// The smallest share of [`PAGE_BYTES`].
const SHARE_BYTES_MIN: usize = 16 << 10;

/// The most bytes that a key of a [`DigestPage`] takes beside its name.
const DIGEST_BYTES: usize = 17;

/// One replica's copy of a key, as a scan sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldKey {
    /// The partition that the key belongs to.
    pub partition: PartitionId,
    /// The key.
    pub key: Bytes,
    /// The key's versions, in as much detail as the request has asked for.
    pub versions: Versions,
    /// Whether one of the versions is a value.
    pub has_value: bool,
    /// Whether the replica knows the outcome of its last accepted Paxos state, and of any transaction that writes the
    /// key. False if it holds a collection that has expired, or hidden values.
    pub is_decided: bool,
}

/// The versions of a key in a replica's page. Only a [`DigestPage`] carries digests between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(from = "Siblings")]
pub enum Versions {
    /// The versions, or their outline.
    Siblings(Siblings),
    /// The digest of the outline, which shows only whether replicas agree.
    Digest(u64),
}

impl Versions {
    /// Returns the versions or their outline, unless there is only a digest.
    #[must_use]
    pub fn siblings(&self) -> Option<&Siblings> {
        if let Self::Siblings(siblings) = self { Some(siblings) } else { None }
    }
}

impl From<Siblings> for Versions {
    fn from(siblings: Siblings) -> Self {
        Self::Siblings(siblings)
    }
}

impl Serialize for Versions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.siblings().ok_or_else(|| S::Error::custom("a digest needs a page of digests"))?.serialize(serializer)
    }
}

/// How much a scan wants to know of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wanted {
    /// The versions without their values.
    Outlines,
    /// The versions with their values.
    Values,
    /// Only a digest of each outline.
    Digests,
}

impl HeldKey {
    /// Builds a replica's copy of a key from what its record shows at the time `now_ms`.
    #[must_use]
    pub fn new(partition: PartitionId, key: Bytes, mut record: KeyRecord, wanted: Wanted, now_ms: u64) -> Self {
        // Another replica may know a later expiry for the same entries. Merged with this expired version, it would lose
        // the entries.
        let is_in_doubt = !record.eventual.is_plain() && record.eventual.has_expired(now_ms);
        record.eventual.expire(now_ms);
        let is_in_doubt = is_in_doubt || record.eventual.is_hidden();
        let accepted = record.paxos.accepted.as_ref();
        let is_decided = accepted.is_none_or(|it| it.ballot == record.paxos.decided && !it.state.votes.has_writer());
        let has_value = record.eventual.has_value();
        let versions = match wanted {
            Wanted::Outlines => record.eventual.outline().into(),
            Wanted::Values => record.eventual.into(),
            Wanted::Digests => Versions::Digest(record.eventual.outline_digest()),
        };
        Self { partition, key, versions, has_value, is_decided: is_decided && !is_in_doubt }
    }

    /// Returns the approximate size of the key and its versions, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Some(siblings) = self.versions.siblings() else { return self.key.len() + DIGEST_BYTES };
        // The coordinator loads a paged collection if it fits into a value.
        let paged = siblings.is_paged().then(|| siblings.collection_bytes().min(PAGE_BYTES));
        self.key.len() + siblings.bytes() + paged.unwrap_or(0)
    }
}

/// A node's answer for some partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldPage {
    /// The first keys of the range in all of these partitions, in the range's order. Deleted keys are included.
    pub keys: Vec<HeldKey>,
    /// The last key that the page covers; `None` if it covers the whole range.
    pub until: Option<Bytes>,
    /// The partitions for which the replica does not answer, each with the reason.
    pub refused: Vec<(PartitionId, Refusal)>,
}

/// A [`HeldPage`] on the wire, if the scan wants [digests](Wanted::Digests).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestPage {
    keys: Vec<DigestKey>,
    until: Option<Bytes>,
    refused: Vec<(PartitionId, Refusal)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DigestKey {
    partition: PartitionId,
    key: Bytes,
    digest: [u8; 8],
    has_value: bool,
    is_decided: bool,
}

impl DigestPage {
    /// Returns the approximate size of the page, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.keys.iter().map(|it| it.key.len() + DIGEST_BYTES).sum()
    }
}

impl From<HeldPage> for DigestPage {
    fn from(HeldPage { keys, until, refused }: HeldPage) -> Self {
        let digested = |HeldKey { partition, key, versions, has_value, is_decided }| {
            let digest = match versions {
                Versions::Siblings(siblings) => siblings.outline_digest(),
                Versions::Digest(digest) => digest,
            };
            DigestKey { partition, key, digest: digest.to_le_bytes(), has_value, is_decided }
        };
        Self { keys: keys.into_iter().map(digested).collect(), until, refused }
    }
}

impl From<DigestPage> for HeldPage {
    fn from(DigestPage { keys, until, refused }: DigestPage) -> Self {
        let held = |DigestKey { partition, key, digest, has_value, is_decided }| HeldKey {
            partition,
            key,
            versions: Versions::Digest(u64::from_le_bytes(digest)),
            has_value,
            is_decided,
        };
        Self { keys: keys.into_iter().map(held).collect(), until, refused }
    }
}

/// The size at which a page ends. The key that reaches either number is the page's last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The number of keys with a value. Deleted and expired keys do not count: a small limit would then take a round
    /// trip for each of them.
    pub keys: u32,
    /// The bytes of keys and versions.
    pub bytes: usize,
}

impl Limit {
    /// The limit of a whole page of `keys` keys.
    #[must_use]
    pub fn of_page(keys: u32) -> Self {
        Self { keys, bytes: PAGE_BYTES }
    }

    /// The share of a node that is asked for `asked` of `all` partitions. Keys are spread by their hash, so the node
    /// expects a proportional number *s* of the page's keys. Three standard deviations more, 3 √*s*, are nearly always
    /// enough.
    #[must_use]
    pub fn share(self, asked: usize, all: usize) -> Self {
        let expected = (self.keys as usize * asked).div_ceil(all.max(1));
        let keys = u32::try_from(expected + (9 * expected).isqrt() + 4).unwrap_or(u32::MAX);
        let bytes = (self.bytes / all.max(1) * asked).saturating_mul(3) / 2;
        Self { keys: keys.min(self.keys), bytes: bytes.max(SHARE_BYTES_MIN).min(self.bytes) }
    }
}

/// How full a page is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fill {
    keys: u32,
    with_value: u32,
    bytes: usize,
}

impl Fill {
    pub(super) fn add(&mut self, has_value: bool, bytes: usize) {
        *self =
            Self { keys: self.keys + 1, with_value: self.with_value + u32::from(has_value), bytes: self.bytes + bytes };
    }

    pub(super) fn is_full(self, limit: Limit) -> bool {
        self.percent(limit) >= 100
    }

    pub(super) fn percent(self, limit: Limit) -> usize {
        let keys = (100 * self.with_value / limit.keys.max(1)).max(100 * self.keys / KEYS_MAX);
        (keys as usize).max(100 * self.bytes / limit.bytes.max(1))
    }
}

impl HeldPage {
    /// Adds the next key. Returns false if the page ends with this key.
    pub fn push(&mut self, key: HeldKey, fill: &mut Fill, limit: Limit) -> bool {
        fill.add(key.has_value, key.bytes());
        self.keys.push(key);
        !fill.is_full(limit)
    }

    /// Notes that more keys may follow the last one.
    pub fn cut(&mut self) {
        self.until = self.keys.last().map(|last| last.key.clone());
    }

    /// Refuses a partition, and drops its keys from the page.
    pub fn refuse(&mut self, partition: PartitionId, why: Refusal) {
        self.keys.retain(|key| key.partition != partition);
        self.refused.push((partition, why));
    }

    /// Merges two pages of different partitions, and keeps the first keys.
    #[must_use]
    pub fn joined(mut self, other: Self, limit: Limit, order: Order) -> Self {
        if self == Self::default() {
            return other;
        }
        self.refused.extend(other.refused);
        let until = [self.until, other.until].into_iter().flatten().min_by(|a, b| order.of(a, b));
        let mut keys = self.keys;
        keys.extend(other.keys);
        keys.retain(|key| until.as_ref().is_none_or(|until| order.of(&key.key, until).is_le()));
        keys.sort_by(|a, b| order.of(&a.key, &b.key));
        let (mut joined, mut fill) = (Self { keys: Vec::new(), until, refused: self.refused }, Fill::default());
        let mut keys = keys.into_iter().peekable();
        while let Some(key) = keys.next() {
            if !joined.push(key, &mut fill, limit) {
                if keys.peek().is_some() {
                    joined.cut();
                }
                break;
            }
        }
        joined
    }
}

/// Checks that a replica may list a partition for a coordinator at `epoch`.
///
/// # Errors
/// The replica does not own the partition at that epoch, or is repairing the partition.
pub fn may_list(partition: &PartitionRecord, epoch: RingEpoch) -> Result<(), Refusal> {
    match partition.role {
        Role::Home | Role::Leaving if epoch < partition.since || epoch > partition.epoch => {
            Err(Refusal::OtherEpoch { here: partition.epoch })
        }
        // A coordinator at such an epoch knows of the move, and asks a former replica only for what it alone may hold.
        Role::Home | Role::Leaving => Ok(()),
        Role::Refilling => Err(Refusal::Damaged),
        Role::Stranger => Err(Refusal::Stranger),
    }
}

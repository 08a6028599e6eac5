//! The manifest of a backup: what it holds, and in which files.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_protocol::admission::users::{Access, Grant, UserName};
use quorate_protocol::membership::layout::Regions;
use quorate_protocol::{BucketId, BucketName, BucketProperties};
use quorate_ring::{Partitions, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::layers::Sum;
use crate::{ArchiveError, Identities, Index};

/// The format number of backup files. Every change that an earlier version would misread raises the number.
pub const FORMAT: u32 = 3;

/// The oldest format that is read. It has neither encryption nor [large collections](super::collections).
const FORMAT_MIN: u32 = 1;

/// The description of one backup.
#[derive(Clone, Serialize, Deserialize)]
pub struct Manifest {
    /// The backup's format number, which is at most [`FORMAT`].
    pub format: u32,
    /// Counted from 1 in each place.
    pub number: u32,
    /// The name of the cluster.
    pub cluster: String,
    /// The time when the backup began, in RFC 3339.
    pub begun: String,
    /// The cluster's ring epoch.
    pub epoch: RingEpoch,
    /// The partitioning of the keys, by which the records are sorted.
    pub partitions: Partitions,
    /// The cluster's buckets, each with the copies that it wants.
    pub buckets: Vec<BucketProperties>,
    /// The copies by region and the scopes of those buckets.
    #[serde(default, skip_serializing_if = "Regions::is_empty")]
    pub regions: Regions,
    /// For each bucket with a change feed, how many milliseconds the bucket keeps the feed's entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub feeds: Vec<(quorate_protocol::BucketName, u64)>,
    /// Users and quotas, without the right `backup:*`, for which earlier releases would refuse the manifest.
    pub access: Access,
    /// The users that have that right.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backup_users: Vec<UserName>,
    /// The sum of all records that the backup holds.
    pub sum: Sum,
    /// The backup's layers: those of a full backup first, and this backup's own layers last.
    pub layers: Vec<Layer>,
    /// The backup's index. Only a backup of one instant has an index.
    #[serde(default)]
    pub index: Option<Index>,
    /// The number of keys that the backup has read from the cluster with their values.
    #[serde(default)]
    pub fetched_keys: u64,
    /// The buckets that could not be read. The backup has their settings, but none of their keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<BucketName>,
    /// `begun` in milliseconds since 1970, rounded up.
    #[serde(default)]
    pub begun_ms: Option<u64>,
    /// The public key with which all files of the backup are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recipient: Option<String>,
}

/// The fields that a manifest file has in every format.
#[derive(Serialize, Deserialize)]
struct Envelope {
    format: u32,
    /// The encrypted manifest, in base64.
    age: Option<String>,
    /// The hash of the public key that encrypted the manifest, for a reader that has no secret key.
    key: Option<String>,
}

/// A manifest without its lists of files, so that thousands fit into memory.
pub struct Summary {
    /// The number of the backup.
    pub number: u32,
    /// The name of its cluster.
    pub cluster: String,
    /// The number of keys in the backup.
    pub keys: u64,
    pub(crate) instant: SystemTime,
    pub(crate) needs: BTreeSet<u32>,
    pub(crate) missing: Vec<BucketName>,
    pub(crate) directories: Option<BTreeSet<u64>>,
}

impl Summary {
    /// Whether one cluster has made both. A cluster that was founded again has the old name, and none of the old data
    /// directories.
    pub fn is_of_same_cluster(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && match (&self.directories, &other.directories) {
                (Some(one), Some(other)) => !one.is_disjoint(other),
                (one, other) => one.is_none() && other.is_none(),
            }
    }
}

impl From<Manifest> for Summary {
    fn from(manifest: Manifest) -> Self {
        let (instant, needs) = (manifest.instant(), manifest.needs());
        let Manifest { number, cluster, sum, missing, index, .. } = manifest;
        Self { number, cluster, keys: sum.keys, instant, needs, missing, directories: index.map(|it| it.directories) }
    }
}

/// The pages that one pass of a backup has stored.
#[derive(Clone, Serialize, Deserialize)]
pub struct Layer {
    pub(crate) backup: u32,
    pub(crate) pages: Vec<Page>,
    /// The pages of large collections, to which the layer's records refer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) collections: Vec<Page>,
}

/// A file with records.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Page {
    pub(crate) hash: String,
    pub(crate) bytes: u64,
    /// The buckets of the page's first and last record. Release 0.1.0 did not record them.
    #[serde(default)]
    pub(crate) buckets: Option<(BucketId, BucketId)>,
}

/// A file of the index.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Pack {
    pub(crate) backup: u32,
    pub(crate) hash: String,
    pub(crate) bytes: u64,
}

impl Manifest {
    /// Returns a message that names the buckets missing from the backup, if any are missing.
    pub fn lack(&self) -> Option<String> {
        let names = Vec::from_iter(self.missing.iter().map(BucketName::as_str)).join(", ");
        (!names.is_empty())
            .then(|| format!("backup {} has no keys of: {names}. Too few of their replicas were up", self.number))
    }

    /// Users and quotas, with all rights.
    pub fn whole_access(&self) -> Access {
        let mut access = self.access.clone();
        let holders = access.users.iter_mut().filter(|(name, _)| self.backup_users.contains(name));
        holders.for_each(|(_, user)| user.grants.push(Grant::BACKUP));
        access
    }

    /// Returns the earlier backups whose files this backup uses.
    pub fn needs(&self) -> BTreeSet<u32> {
        self.layers.iter().map(|layer| layer.backup).filter(|backup| *backup != self.number).collect()
    }

    /// Returns the bytes of the pages, and of the packs, that this backup has written itself.
    pub fn own_bytes(&self) -> (u64, u64) {
        let pages = self.layers.iter().filter(|layer| layer.backup == self.number).map(Layer::bytes);
        (pages.sum(), self.packs().filter(|pack| pack.backup == self.number).map(|pack| pack.bytes).sum())
    }

    /// Returns each page that the backup needs, with the number of the backup that wrote the page.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (u32, &Page)> {
        self.layers.iter().flat_map(|it| it.pages.iter().chain(&it.collections).map(|page| (it.backup, page)))
    }

    pub(crate) fn packs(&self) -> impl Iterator<Item = &Pack> {
        self.index.iter().flat_map(|index| &index.packs)
    }

    /// Returns the earliest time that is certainly after the backup's snapshot.
    pub fn instant(&self) -> SystemTime {
        let next_second = || humantime::parse_rfc3339(&self.begun).unwrap_or(UNIX_EPOCH) + Duration::from_secs(1);
        self.begun_ms.map_or_else(next_second, |ms| UNIX_EPOCH + Duration::from_millis(ms))
    }

    pub(crate) fn encode(&self, identities: &Identities) -> Bytes {
        let mut json = serde_json::to_string(self).expect("its keys are texts");
        if !identities.is_empty() {
            let age = Some(BASE64_STANDARD.encode(identities.encrypt(json.into_bytes())));
            json = serde_json::to_string(&Envelope { format: FORMAT, age, key: identities.fingerprint() })
                .expect("its keys are texts");
        }
        format!("{json}\n\"{}\"\n", hash(json.as_bytes())).into()
    }

    pub(crate) fn decode(file: &str, bytes: &[u8], identities: &Identities) -> Result<Self, ArchiveError> {
        let damaged = || ArchiveError::Damaged { file: file.to_owned(), what: "damaged" };
        let parts = std::str::from_utf8(bytes).ok().and_then(|text| text.trim_end().rsplit_once('\n'));
        let (json, _) =
            parts.filter(|(json, sum)| hash(json.as_bytes()) == sum.trim_matches('"')).ok_or_else(damaged)?;
        let Envelope { format, age, key } = serde_json::from_str(json).ok().ok_or_else(damaged)?;
        if !(FORMAT_MIN..=FORMAT).contains(&format) {
            return Err(ArchiveError::OtherFormat { file: file.to_owned(), found: format });
        }
        if identities.is_write_only() && key.is_some() && key != identities.fingerprint() {
            return Err(ArchiveError::OtherPublicKey(file.to_owned()));
        }
        let decrypt = |text| identities.decrypt(file, &BASE64_STANDARD.decode(text).ok().ok_or_else(damaged)?);
        let plain = age.map(decrypt).transpose()?;
        // No plain manifest may pass for an encrypted one, and no encrypted one for that of another backup.
        let is_genuine = |it: &Self| match plain {
            Some(_) => file.starts_with(&format!("{:06}.", it.number)),
            None => it.recipient.is_none(),
        };
        let manifest = serde_json::from_slice(plain.as_deref().unwrap_or(json.as_bytes())).ok();
        manifest.filter(is_genuine).filter(|it| !it.layers.is_empty()).ok_or_else(damaged)
    }
}

impl Pack {
    pub(crate) fn file(&self) -> String {
        format!("{:06}/{}.index", self.backup, self.hash)
    }

    pub(crate) fn damaged(&self, what: &'static str) -> ArchiveError {
        ArchiveError::DamagedIndex { file: self.file(), what }
    }
}

impl Layer {
    /// Returns the layer with only the pages that may have records of `bucket`.
    pub fn of_bucket(&self, bucket: BucketId) -> Self {
        let may_have = |page: &&Page| page.buckets.is_none_or(|(first, last)| (first..=last).contains(&bucket));
        let [pages, collections] =
            [&self.pages, &self.collections].map(|all| all.iter().filter(may_have).cloned().collect());
        Self { backup: self.backup, pages, collections }
    }

    /// The stored size of all pages of the layer.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pages.iter().chain(&self.collections).map(|page| page.bytes).sum()
    }
}

pub(crate) fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_string()
}

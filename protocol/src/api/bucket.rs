//! Buckets: named key spaces with their own replicas, default level and rules.
//!
//! There is always a bucket `default`, number 0. A bucket's number follows from its name alone, so every node
//! computes the same one. Storage keys have its [keyspace](crate::membership::layout::Layout::keyspace), which is that
//! number until a bucket is cleared or removed:
//!
//! ```text
//! number("default") = 0
//! number(name)      = first 4 bytes, big-endian, of BLAKE3 derive_key("quorate bucket number v1", name)
//! ```

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::BucketId;
use crate::limits;
use crate::quorum::level::{Access, InvalidLevel, Level};
use crate::replica::record::WriteMode;

/// The rules of one bucket, the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BucketProperties {
    /// The bucket's number, which follows from its name.
    pub id: BucketId,
    /// The bucket's name. A renamed bucket is another, empty bucket.
    pub name: BucketName,
    /// Nodes that keep a copy of each key.
    pub replicas: u8,
    /// Which writes the bucket takes. Fixed for the life of the bucket.
    pub write_mode: WriteMode,
    /// The level of requests that name none. It must serve reads and writes.
    #[serde(deserialize_with = "base_level")]
    pub level: Level,
    /// Concurrent values that one key may hold; a write beyond is answered `TooManySiblings`.
    pub siblings_max: usize,
    /// Whether a write without a context is allowed.
    pub blind_writes: bool,
    /// Whether a replica syncs a write below `quorum` to disk before acknowledging the write. If not, a power failure
    /// may undo the write, and a read may miss the write until the next sync.
    pub fsync_before_ack: bool,
    /// Whether a Redis client, which expects one value, is shown the newest of several siblings. If not, it gets an
    /// error.
    pub show_newest: bool,
    /// How counters are added to below `linearizable`.
    #[serde(default)]
    pub counts: Counts,
}

/// How whole numbers are added to a counter, a field or a score below `linearizable`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Counts {
    /// Increments run as at `linearizable`: no sum is returned twice, so sums can serve as ids.
    #[default]
    Linearizable,
    /// Each node counts by itself, and the counts are added up.
    Merge,
}

/// The text names no way to count.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a counter mode; write linearizable or merge")]
pub struct InvalidCounts(String);

impl FromStr for Counts {
    type Err = InvalidCounts;

    fn from_str(text: &str) -> Result<Self, InvalidCounts> {
        let all = [Self::Linearizable, Self::Merge];
        all.into_iter().find(|counts| counts.to_string() == text).ok_or_else(|| InvalidCounts(text.to_owned()))
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The name of a bucket: 1 to 64 of `a-z 0-9 _ -`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BucketName(String);

/// The text cannot name a bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} cannot name a bucket; write 1 to {} lower-case letters, digits, hyphens or underscores, no hyphen first",
    BucketName::BYTES_MAX
)]
pub struct InvalidBucketName {
    /// The text that was given as a bucket name.
    pub text: String,
}

/// Why a bucket's properties are invalid.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum InvalidBucket {
    /// A default level that requests could not use.
    #[error("bucket {bucket}: {error}")]
    ImpossibleLevel {
        /// The bucket.
        bucket: BucketName,
        /// Why requests could not use the level.
        error: InvalidLevel,
    },
    /// A default level at which writes are refused.
    #[error("bucket {bucket}: writes at its level {level} would be refused, because write_mode is \"lin_only\"")]
    EventualLevelInLinOnly {
        /// The bucket.
        bucket: BucketName,
        /// The level.
        level: Level,
    },
    /// The bucket's `siblings_max` is outside its allowed range.
    #[error("bucket {bucket}: siblings_max cannot be {siblings_max}; write a value from 1 to {}", limits::SIBLINGS_MAX)]
    SiblingsMax {
        /// The bucket.
        bucket: BucketName,
        /// The limit that was given.
        siblings_max: usize,
    },
}

/// Decodes a level that is its own [base](Level::base). A node of version 21 could not decode a layout with another.
fn base_level<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Level, D::Error> {
    let level = Level::deserialize(deserializer)?;
    let refused = || serde::de::Error::invalid_value(serde::de::Unexpected::Other("level"), &"a base level");
    (level == level.base()).then_some(level).ok_or_else(refused)
}

impl BucketProperties {
    const SIBLINGS_MAX: usize = 16;

    /// A bucket with the defaults of all that is not named.
    #[must_use]
    pub fn new(name: BucketName, replicas: u8, write_mode: WriteMode) -> Self {
        let level = match write_mode {
            WriteMode::Mixed => Level::Quorum,
            WriteMode::LinOnly => Level::Linearizable,
        };
        Self {
            id: name.id(),
            name,
            replicas,
            write_mode,
            level,
            siblings_max: Self::SIBLINGS_MAX,
            blind_writes: true,
            fsync_before_ack: true,
            show_newest: true,
            counts: Counts::default(),
        }
    }

    /// The options of `quorate bucket` that make a bucket like this.
    #[must_use]
    pub fn options(&self) -> [String; 8] {
        [
            format!("--replicas {}", self.replicas),
            format!("--write-mode {}", self.write_mode),
            format!("--level {}", self.level),
            format!("--siblings-max {}", self.siblings_max),
            format!("--blind-writes {}", self.blind_writes),
            format!("--fsync-before-ack {}", self.fsync_before_ack),
            format!("--show-newest {}", self.show_newest),
            format!("--counts {}", self.counts),
        ]
    }

    /// Refuses properties that contradict each other or a limit. It does not check that there are enough nodes.
    ///
    /// # Errors
    /// The properties contradict each other or a limit; [`InvalidBucket`] says how.
    pub fn check(&self) -> Result<(), InvalidBucket> {
        let (bucket, level) = (|| self.name.clone(), self.level);
        let needed = |access| level.needed(access, self.replicas);
        if let Err(error) = needed(Access::Read).and(needed(Access::Write)) {
            return Err(InvalidBucket::ImpossibleLevel { bucket: bucket(), error });
        }
        if self.write_mode == WriteMode::LinOnly && level != Level::Linearizable {
            return Err(InvalidBucket::EventualLevelInLinOnly { bucket: bucket(), level });
        }
        if !(1..=limits::SIBLINGS_MAX).contains(&self.siblings_max) {
            return Err(InvalidBucket::SiblingsMax { bucket: bucket(), siblings_max: self.siblings_max });
        }
        Ok(())
    }
}

impl BucketName {
    /// Bytes of the longest name.
    pub const BYTES_MAX: usize = 64;
    /// The name of the bucket that always exists.
    pub const DEFAULT: &str = "default";
    const NUMBER_CONTEXT: &str = "quorate bucket number v1";

    /// The name of the bucket that always exists.
    pub fn default_bucket() -> Self {
        Self(Self::DEFAULT.to_owned())
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The number that this name stands for in storage keys and messages.
    pub fn id(&self) -> BucketId {
        if self.0 == Self::DEFAULT {
            return BucketId(0);
        }
        let digest = blake3::derive_key(Self::NUMBER_CONTEXT, self.0.as_bytes());
        let (first, _) = digest.split_first_chunk().expect("a digest has 32 bytes");
        BucketId(u32::from_be_bytes(*first))
    }
}

impl FromStr for BucketName {
    type Err = InvalidBucketName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.to_owned().try_into()
    }
}

impl TryFrom<String> for BucketName {
    type Error = InvalidBucketName;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let plain =
            text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte));
        // Commands would mistake a name that begins with `-` for an option.
        let plain = plain && !text.starts_with('-');
        if plain && (1..=Self::BYTES_MAX).contains(&text.len()) {
            Ok(Self(text))
        } else {
            Err(InvalidBucketName { text })
        }
    }
}

impl From<BucketName> for String {
    fn from(name: BucketName) -> Self {
        name.0
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_numbers_never_change() {
        let id = |name: &str| name.parse::<BucketName>().expect("a name").id().to_string();
        let ids = [id("default"), id("carts"), id("users"), id("a")].join(" ");
        insta::assert_snapshot!(ids, @"b00000000 bc4c8332b b006bc707 bfaf95c5c");
    }

    #[test]
    fn bucket_names_are_short_plain_and_lower_case() {
        let longest = "x".repeat(BucketName::BYTES_MAX);
        for name in ["a", "carts-2026", "user_names", longest.as_str()] {
            assert_eq!(name.parse::<BucketName>().expect("a name").as_str(), name);
        }
        let too_long = "x".repeat(BucketName::BYTES_MAX + 1);
        for name in ["", "Carts", "ca rts", "ca.rts", "käse", too_long.as_str()] {
            assert!(name.parse::<BucketName>().is_err(), "{name:?} must be refused");
        }
    }
}

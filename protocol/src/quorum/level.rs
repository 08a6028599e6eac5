//! Consistency levels: their names for users, and the number of replicas that each needs.
//!
//! **Promise.** A level means the same and is spelled the same everywhere: here, on the command line, in the
//! configuration, in metrics and in reports. A level is never silently lowered; what cannot be reached is refused.
//!
//! | level | read | write |
//! |---|---|---|
//! | `any` | - | 1 durable copy; hints on a fallback node count, if they are for a majority of the home replicas |
//! | `one` | 1 home replica | 1 home replica |
//! | `quorum` | majority of home replicas | majority of home replicas |
//! | `local_quorum` | majority of the home replicas in one region | the same |
//! | `each_quorum` | majority of the home replicas in each region | the same |
//! | `within:T` | one home replica that lags at most T, or else a majority | majority of home replicas |
//! | `all` | every home replica | every home replica |
//! | `rXwY` | X home replicas | Y home replicas |
//! | `linearizable` | majority of home replicas, by consensus | majority of home replicas, by consensus |
//!
//! All levels but `any`, `one` and `rXwY` are *strict*: their replicas answer only at the current ring epoch, hints
//! never count, and a read repairs before it answers. `rXwY` is never strict, whatever X and Y are: it is the plain
//! Dynamo quorum of DDIA's figure 9-6, kept so that people can watch what it does not give.
//!
//! A request at `local_quorum` names its region, so a failover never changes what its level means. There is no local
//! `linearizable`: two regions could each give out one lock.
//!
//! Sources: Dynamo (SOSP'07) §4.5; DDIA chapters 5 and 9.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_ring::Region;
use serde::{Deserialize, Serialize};

use super::ladder::AllLevels;
use crate::api::staleness::StalenessBound;

/// How many replicas must take part before an operation is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Level {
    /// Writes only: one durable copy anywhere, a hint on a fallback node included.
    Any,
    /// One home replica must answer.
    One,
    /// A majority of the home replicas.
    Quorum,
    /// A majority of the replicas in the client's region: `local_quorum`. In a bucket without regions, a majority of
    /// all replicas.
    LocalQuorum,
    /// A majority of the replicas in this region, or of all replicas if the region has none: `local_quorum@eu`.
    LocalQuorumIn(Region),
    /// A majority of the replicas in each region: `each_quorum`.
    EachQuorum,
    /// As `quorum`, but a read may rely on the replicas' state as of this long ago: `within:2s`.
    Within(StalenessBound),
    /// Every home replica.
    All,
    /// Explicit counts of home replicas: `r` for reads, `w` for writes.
    Counts {
        /// Home replicas that must answer a read.
        r: u8,
        /// Home replicas that must store a write.
        w: u8,
    },
    /// Operations take effect in one order that all replicas agree on and that agrees with real time.
    Linearizable,
}

/// Whether an operation reads or writes; some levels exist for one of them only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// The operation returns what replicas hold.
    Read,
    /// The operation makes replicas hold something new.
    Write,
}

/// Why a level cannot be used for an operation on a bucket. Nothing was sent to any replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum InvalidLevel {
    /// The text names no level.
    #[error("{text:?} is not a level; {}", advice(text))]
    Unknown {
        /// The text that was given as a level.
        text: String,
    },
    /// `any` was asked of a read.
    #[error("level any is for writes only: a hint answers no read; read at one")]
    WriteOnly,
    /// An explicit count is zero or above the number of home replicas.
    #[error(
        "level {level} is impossible: each of its counts is from 1 to {replicas}, the home replicas per key in the \
         bucket"
    )]
    Impossible {
        /// The level that was asked for.
        level: Level,
        /// Home replicas per key in the bucket.
        replicas: u8,
    },
    /// `local_quorum` in a bucket with regions, from a client that has none.
    #[error("level local_quorum needs a region: give the client one, or name it as in local_quorum@eu")]
    NoRegion,
}

fn advice(text: &str) -> String {
    if text.starts_with("within") {
        "write within:T with a whole number of ms, s, min or h, from 1ms to 24h, such as within:2s".to_owned()
    } else {
        format!("write {AllLevels}")
    }
}

impl Level {
    /// `local_quorum`: a majority of the replicas in the client's region.
    pub const LOCAL_QUORUM: Self = Self::LocalQuorum;

    /// `each_quorum`: a majority of the replicas in each region.
    pub const EACH_QUORUM: Self = Self::EachQuorum;

    /// `within:2s`: a read may miss the writes of this last stretch of time. A bound above a day counts as a day, and
    /// one below a millisecond gives `quorum`. Both promise more than was asked for.
    #[must_use]
    pub fn within(bound: Duration) -> Self {
        let bound = StalenessBound::new(bound.min(Duration::from_micros(StalenessBound::MAX.micros())));
        bound.map_or(Self::Quorum, Self::Within)
    }

    /// Returns `quorum` for `local_quorum`, `each_quorum` and `within:T`, and any other level as it is. A node's
    /// receipt and a bucket's properties name this base level.
    #[inline]
    #[must_use]
    pub fn base(self) -> Self {
        if self.is_regional() || self.bound().is_some() { Self::Quorum } else { self }
    }

    /// Returns `asked` if this level is its [base](Self::base), and otherwise this level. So a receipt that says
    /// `quorum` becomes the `local_quorum` of its request.
    #[inline]
    #[must_use]
    pub fn refined(self, asked: Self) -> Self {
        if self == asked.base() { asked } else { self }
    }

    /// Returns `local_quorum@REGION` for `local_quorum` if a region is given, and any other level as it is.
    #[inline]
    #[must_use]
    pub fn in_region(self, region: impl FnOnce() -> Option<Region>) -> Self {
        if self == Self::LocalQuorum { region().map_or(self, Self::LocalQuorumIn) } else { self }
    }

    /// Returns the region, if the level names one.
    #[inline]
    #[must_use]
    pub fn region(self) -> Option<Region> {
        if let Self::LocalQuorumIn(region) = self { Some(region) } else { None }
    }

    /// Returns the staleness bound, if the level names one.
    #[inline]
    #[must_use]
    pub fn bound(self) -> Option<StalenessBound> {
        if let Self::Within(bound) = self { Some(bound) } else { None }
    }

    /// Whether the level is `local_quorum`, with or without the name of a region.
    #[inline]
    #[must_use]
    pub fn is_local(self) -> bool {
        matches!(self, Self::LocalQuorum | Self::LocalQuorumIn(_))
    }

    /// Whether the level counts replicas by region.
    #[inline]
    #[must_use]
    pub fn is_regional(self) -> bool {
        self.is_local() || matches!(self, Self::EachQuorum)
    }

    /// Whether the replicas in one region can meet the level alone.
    #[must_use]
    pub fn is_local_in(self, region: Option<Region>) -> bool {
        matches!(self, Self::One | Self::Any) || region.map(Self::LocalQuorumIn) == Some(self)
    }

    /// Whether a bucket with this default level prefers availability to exact answers. Commands on that bucket's
    /// collections then merge. In other buckets they are linearizable, unless their caller names a level.
    #[must_use]
    pub fn is_weak_or_local(self) -> bool {
        !self.is_strict() || self.is_local()
    }

    /// Whether a write at this level promises that certain replicas show it. Consensus waits for any majority, and its
    /// replicas show a write only a moment later.
    #[must_use]
    pub fn needs_more_than_consensus(self) -> bool {
        matches!(self, Self::All | Self::Counts { w: 2.., .. }) || self.is_regional()
    }

    /// Whether the level also needs the nodes from which a key has just moved, until they have handed the key over.
    /// A level needs them if its partner level takes less than a majority. Of two replicas, `quorum` takes all.
    #[inline]
    #[must_use]
    pub fn needs_former_replicas(self, access: Access, replicas: u8) -> bool {
        match self {
            Self::All | Self::Counts { .. } => self.needed(access, replicas).is_ok_and(|it| it > replicas.div_ceil(2)),
            Self::Quorum | Self::Within(_) => replicas == 2,
            _ => false,
        }
    }

    /// Whether the level is strict: its replicas answer only at the current ring epoch, and its reads repair before
    /// they answer.
    #[inline]
    pub fn is_strict(self) -> bool {
        !matches!(self, Self::Any | Self::One | Self::Counts { .. })
    }

    /// Number of distinct home replicas that `access` needs, out of `replicas`.
    ///
    /// For `any` the number is 1: one home replica, or a durable hint instead. A level that counts by region gets
    /// the number of `quorum`; [`Needed`](super::tally::Needed) knows the regions.
    ///
    /// # Errors
    /// [`InvalidLevel`] when the level does not exist for this access or this number of replicas.
    pub fn needed(self, access: Access, replicas: u8) -> Result<u8, InvalidLevel> {
        let count = match (self, access) {
            (Self::Any, Access::Read) => return Err(InvalidLevel::WriteOnly),
            (Self::Any | Self::One, _) => 1,
            (Self::All, _) => replicas,
            (Self::Counts { r, .. }, Access::Read) => r,
            (Self::Counts { w, .. }, Access::Write) => w,
            _ => majority(replicas),
        };
        if count == 0 || count > replicas {
            return Err(InvalidLevel::Impossible { level: self, replicas });
        }
        Ok(count)
    }

    /// The sentence that help, docs and reports print for this level, with `replicas` home replicas per key.
    pub fn describe(self, replicas: u8) -> String {
        let majority = majority(replicas);
        match self {
            Self::Any => "a write is acknowledged once one node has a durable copy, even a hint on a node that does \
                not own the key; a read at any level may miss it until the hint is delivered"
                .to_owned(),
            Self::One => format!(
                "1 of {replicas} home replicas answers: reads may be stale and may go backwards, \
                 a write survives only as long as that one replica until it has spread"
            ),
            Self::Quorum => format!(
                "{majority} of {replicas} home replicas answer: a read sees every write acknowledged at quorum or \
                 above, or what replaced it, and repairs before it answers, so reads never go backwards; a write \
                 replaces the earlier ones, and concurrent writes with a context are kept as siblings"
            ),
            Self::LocalQuorum | Self::LocalQuorumIn(_) => "a majority of the replicas in the client's region answers, \
                or of all if it has none: a read sees the writes at local_quorum in that region, at each_quorum and at \
                all, and may miss any other"
                .to_owned(),
            Self::Within(bound) => format!(
                "a read sees every write acknowledged at quorum or above more than {bound} before: one replica answers \
                 if it can prove that, which needs a change feed; other reads, and all writes, run at quorum"
            ),
            Self::EachQuorum => "a majority of the replicas in each region answers: as quorum, and it meets \
                local_quorum in every region; one unreachable region makes the operation fail"
                .to_owned(),
            Self::All => format!(
                "all {replicas} home replicas answer: as quorum, and every replica holds the write when it is \
                 acknowledged; one unreachable replica makes the operation fail"
            ),
            Self::Linearizable => format!(
                "{majority} of {replicas} home replicas agree by consensus: all linearizable operations on a key \
                 happen in one order that keeps to real time, as if there were one copy; eventual writes enter it at \
                 one point each and are never lost silently"
            ),
            Self::Counts { r, w } => format!(
                "{r} of {replicas} home replicas answer a read and {w} a write, repaired behind the answer: {}",
                if u16::from(r) + u16::from(w) > u16::from(replicas) {
                    "a read that begins after an acknowledgement sees that write or what replaced it, but two reads \
                     may still disagree in order"
                } else {
                    "a read may miss an acknowledged write"
                }
            ),
        }
    }
}

/// The least number of replicas of which any two sets overlap: floor(n / 2) + 1.
pub fn majority(replicas: u8) -> u8 {
    replicas / 2 + 1
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("any"),
            Self::One => f.write_str("one"),
            Self::Quorum => f.write_str("quorum"),
            Self::LocalQuorum => f.write_str("local_quorum"),
            Self::LocalQuorumIn(region) => write!(f, "local_quorum@{region}"),
            Self::EachQuorum => f.write_str("each_quorum"),
            Self::Within(bound) => write!(f, "within:{bound}"),
            Self::All => f.write_str("all"),
            Self::Counts { r, w } => write!(f, "r{r}w{w}"),
            Self::Linearizable => f.write_str("linearizable"),
        }
    }
}

impl FromStr for Level {
    type Err = InvalidLevel;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let counts = || {
            let (r, w) = text.strip_prefix('r')?.split_once('w')?;
            Some(Self::Counts { r: count(r)?, w: count(w)? })
        };
        let bounded = || StalenessBound::parse(text.strip_prefix("within:")?).map(Self::Within);
        let in_region = || text.strip_prefix("local_quorum@")?.parse().ok().map(Self::LocalQuorumIn);
        let level = match text {
            "any" => Some(Self::Any),
            "one" => Some(Self::One),
            "quorum" => Some(Self::Quorum),
            "local_quorum" => Some(Self::LocalQuorum),
            "each_quorum" => Some(Self::EachQuorum),
            "all" => Some(Self::All),
            "linearizable" => Some(Self::Linearizable),
            _ => counts().or_else(bounded).or_else(in_region),
        };
        level.ok_or_else(|| InvalidLevel::Unknown { text: text.to_owned() })
    }
}

/// Parses a count as `rXwY` spells it: decimal digits only, no sign, no leading zero, so that a level has one spelling.
fn count(digits: &str) -> Option<u8> {
    let plain = digits.bytes().all(|b| b.is_ascii_digit()) && (digits.len() == 1 || !digits.starts_with('0'));
    if plain { digits.parse().ok() } else { None }
}

impl Serialize for Level {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Level {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_level_is_spelled_one_way() {
        for text in ["any", "one", "quorum", "all", "linearizable", "r1w1", "r2w1", "r10w255"].into_iter().chain([
            "local_quorum",
            "local_quorum@eu-1",
            "each_quorum",
            "within:2s",
        ]) {
            let level: Level = text.parse().expect("a level");
            assert_eq!(level.to_string(), text);
        }
        for text in ["", "Quorum", "two", "r2", "w1", "r2w", "rw", "r2w-1", "r+2w1", "r02w1", "r2w256", "r2w1 "]
            .into_iter()
            .chain(["local_quorum@", "each_quorum@eu", "linearizable@eu", "within:"])
        {
            assert!(text.parse::<Level>().is_err(), "{text:?} must be refused");
        }
    }

    #[test]
    fn only_quorum_is_refined() {
        assert_eq!(Level::Quorum.refined(Level::EachQuorum), Level::EachQuorum);
        assert_eq!(Level::Linearizable.refined(Level::LocalQuorum), Level::Linearizable);
        assert_eq!(Level::Quorum.refined(Level::One), Level::Quorum);
    }

    #[test]
    fn counts_follow_the_table() {
        assert_eq!(Level::Quorum.needed(Access::Write, 3), Ok(2));
        assert_eq!(Level::Quorum.needed(Access::Write, 4), Ok(3));
        assert_eq!(Level::All.needed(Access::Read, 5), Ok(5));
        assert_eq!(Level::Any.needed(Access::Read, 3), Err(InvalidLevel::WriteOnly));
        let level = Level::Counts { r: 5, w: 5 };
        assert_eq!(level.needed(Access::Read, 3), Err(InvalidLevel::Impossible { level, replicas: 3 }));
        let level = Level::Counts { r: 0, w: 1 };
        assert!(level.needed(Access::Read, 3).is_err() && level.needed(Access::Write, 3).is_ok());
    }

    #[test]
    fn explicit_counts_are_never_strict() {
        assert!(Level::Quorum.is_strict() && Level::All.is_strict());
        assert!(!Level::Counts { r: 3, w: 3 }.is_strict() && !Level::One.is_strict() && !Level::Any.is_strict());
    }

    #[test]
    fn two_majorities_overlap() {
        for n in 1..=254u8 {
            assert!(u16::from(majority(n)) * 2 > u16::from(n));
        }
    }
}

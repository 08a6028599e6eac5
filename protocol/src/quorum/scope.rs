//! Scopes: among which replicas `quorum` needs its majority, when a bucket keeps its copies by region.
//!
//! | level | needs a majority of | a read sees the acknowledged writes at |
//! |---|---|---|
//! | `local_quorum` in R | the replicas in R, or all if R has none | `local_quorum` in R, `each_quorum`, `all` |
//! | `quorum` | all replicas | `quorum`, `each_quorum`, `all`, `linearizable` |
//! | `each_quorum` | the replicas in each region | all of these |
//! | `within:T` | all replicas, up to T earlier | those of `quorum`, if they are older than T |
//!
//! The request names its region, so a failover never changes what its level means. No other level has a scope: with
//! local consensus, two regions could each give out one lock.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_ring::Region;
use serde::{Deserialize, Serialize};

use crate::api::staleness::StalenessBound;
use crate::{Access, InvalidLevel, Level, ProtocolVersion};

/// Among which replicas [`Level::Quorum`] needs a majority. Other levels ignore it. In a bucket without regions, only
/// `Within` differs from `Cluster`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Scope {
    /// A majority of all replicas: `quorum`.
    #[default]
    Cluster,
    /// A majority of the replicas in the client's region: `local_quorum`.
    Local,
    /// A majority of the replicas in this region: `local_quorum@eu`.
    Region(Region),
    /// A majority of the replicas in each region: `each_quorum`.
    Each,
    /// A majority of all replicas, but a read may rely on their state as of this long ago: `within:2s`. Since version
    /// 20.
    Within(StalenessBound),
}

impl Scope {
    /// The scope that is written as this level, unless that is a plain one.
    pub(crate) fn named(text: &str) -> Option<Self> {
        match text {
            "local_quorum" => Some(Self::Local),
            "each_quorum" => Some(Self::Each),
            _ if text.starts_with("within:") => StalenessBound::parse(&text["within:".len()..]).map(Self::Within),
            _ => text.strip_prefix("local_quorum@")?.parse().ok().map(Self::Region),
        }
    }

    /// The text of a failed operation, with this scope in the name of its level. Errors themselves have no scope.
    #[must_use]
    pub fn named_in(self, error: &impl ToString) -> String {
        let text = error.to_string();
        // The last one: a key comes before the level.
        let Some((operation, why)) = text.rsplit_once(" at quorum: ") else { return text };
        format!("{operation} at {}: {why}", ScopedLevel::new(Level::Quorum, self))
    }

    /// Returns the staleness bound, if the scope names one.
    #[must_use]
    pub fn bound(self) -> Option<StalenessBound> {
        if let Self::Within(bound) = self { Some(bound) } else { None }
    }

    /// Whether the scope counts replicas by region.
    #[must_use]
    pub fn is_regional(self) -> bool {
        matches!(self, Self::Local | Self::Region(_) | Self::Each)
    }

    /// Returns the first protocol version that has this scope.
    #[must_use]
    pub fn since(self) -> ProtocolVersion {
        match self {
            Self::Cluster => ProtocolVersion::V18,
            Self::Local | Self::Region(_) | Self::Each => ProtocolVersion::V19,
            Self::Within(_) => ProtocolVersion::V20,
        }
    }

    /// Returns the region, if the scope names one.
    #[must_use]
    pub fn region(self) -> Option<Region> {
        if let Self::Region(region) = self { Some(region) } else { None }
    }
}

/// A level with its scope, written as one word. Without a scope it has the text and the bytes of its [`Level`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ScopedLevel {
    level: Level,
    scope: Scope,
}

impl ScopedLevel {
    /// Drops the scope unless the level is `quorum`.
    #[must_use]
    pub fn new(level: Level, scope: Scope) -> Self {
        Self { level, scope: if level == Level::Quorum { scope } else { Scope::Cluster } }
    }

    /// Whether the level also needs the nodes from which a key has just moved, until they have handed the key over.
    /// A level needs them if its partner level takes less than a majority. Of two replicas, `quorum` takes all.
    #[inline]
    #[must_use]
    pub fn needs_former_replicas(self, access: Access, replicas: u8) -> bool {
        match self.level {
            Level::All | Level::Counts { .. } => {
                self.level.needed(access, replicas).is_ok_and(|it| it > replicas.div_ceil(2))
            }
            Level::Quorum => replicas == 2 && !self.scope.is_regional(),
            Level::Any | Level::One | Level::Linearizable => false,
        }
    }

    /// The level without its scope.
    #[must_use]
    pub fn base(self) -> Level {
        self.level
    }

    /// The scope.
    #[must_use]
    pub fn scope(self) -> Scope {
        self.scope
    }

    /// Whether the replicas in one region can meet the level alone.
    #[must_use]
    pub fn is_local_in(self, region: Option<Region>) -> bool {
        matches!(self.level, Level::One | Level::Any) || region.map(Scope::Region) == Some(self.scope)
    }

    /// Whether a bucket with this default level prefers availability to exact answers. Commands on that bucket's
    /// collections then merge. In other buckets they are linearizable, unless their caller names a level.
    #[must_use]
    pub fn is_weak_or_local(self) -> bool {
        !self.level.is_strict() || matches!(self.scope, Scope::Local | Scope::Region(_))
    }

    /// Returns the level without any scope that a node of `version` does not know. A cluster with a node of version 18
    /// has no regions, so no guarantee is lowered.
    #[must_use]
    pub fn for_version(self, version: ProtocolVersion) -> Self {
        if version < self.scope.since() { self.level.into() } else { self }
    }

    /// Describes in words what the level promises, like [`Level::describe`].
    #[must_use]
    pub fn describe(self, replicas: u8) -> String {
        match self.scope {
            Scope::Cluster => self.level.describe(replicas),
            Scope::Local | Scope::Region(_) => "a majority of the replicas in the client's region answers, or of all \
                if it has none: a read sees the writes at local_quorum in that region, at each_quorum and at all, and \
                may miss any other"
                .to_owned(),
            Scope::Within(bound) => format!(
                "a read sees every write acknowledged at quorum or above more than {bound} before: one replica answers \
                 if it can prove that, which needs a change feed; other reads, and all writes, run at quorum"
            ),
            Scope::Each => "a majority of the replicas in each region answers: as quorum, and it meets local_quorum \
                in every region; one unreachable region makes the operation fail"
                .to_owned(),
        }
    }
}

/// The levels that have a scope.
impl Level {
    /// `local_quorum`: a majority of the replicas in the client's region.
    pub const LOCAL_QUORUM: ScopedLevel = ScopedLevel { level: Self::Quorum, scope: Scope::Local };

    /// `each_quorum`: a majority of the replicas in each region.
    pub const EACH_QUORUM: ScopedLevel = ScopedLevel { level: Self::Quorum, scope: Scope::Each };

    /// `local_quorum@eu`: a majority of the replicas in this region.
    #[must_use]
    pub fn local_quorum_in(region: Region) -> ScopedLevel {
        ScopedLevel::new(Self::Quorum, Scope::Region(region))
    }

    /// `within:2s`: a read may miss the writes of this last stretch of time. A bound above a day counts as a day, and
    /// one below a millisecond gives `quorum`. Both promise more than was asked for.
    #[must_use]
    pub fn within(bound: Duration) -> ScopedLevel {
        let bound = StalenessBound::new(bound.min(Duration::from_micros(StalenessBound::MAX.micros())));
        ScopedLevel::new(Self::Quorum, bound.map_or(Scope::Cluster, Scope::Within))
    }
}

impl From<Level> for ScopedLevel {
    fn from(level: Level) -> Self {
        Self { level, scope: Scope::Cluster }
    }
}

impl PartialEq<Level> for ScopedLevel {
    fn eq(&self, level: &Level) -> bool {
        self.level == *level && self.scope == Scope::Cluster
    }
}

impl fmt::Display for ScopedLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scope {
            Scope::Cluster => self.level.fmt(f),
            Scope::Local => f.write_str("local_quorum"),
            Scope::Region(region) => write!(f, "local_quorum@{region}"),
            Scope::Within(bound) => write!(f, "within:{bound}"),
            Scope::Each => f.write_str("each_quorum"),
        }
    }
}

impl FromStr for ScopedLevel {
    type Err = InvalidLevel;

    fn from_str(text: &str) -> Result<Self, InvalidLevel> {
        match Scope::named(text) {
            Some(scope) => Ok(Self::new(Level::Quorum, scope)),
            None => text.parse::<Level>().map(Self::from),
        }
    }
}

impl Serialize for ScopedLevel {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ScopedLevel {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_is_one_word_and_only_quorum_has_one() {
        for word in ["one", "quorum", "local_quorum", "local_quorum@eu-1", "each_quorum"] {
            assert_eq!(word.parse::<ScopedLevel>().expect("a level").to_string(), word);
        }
        for word in ["local_quorum@", "each_quorum@eu", "linearizable@eu"] {
            assert!(word.parse::<ScopedLevel>().is_err(), "{word}");
        }
        assert!(matches!("each_quorum".parse::<Level>(), Err(InvalidLevel::Scoped { .. })));
        assert_eq!(ScopedLevel::new(Level::Linearizable, Scope::Local), Level::Linearizable);
        assert_eq!(ScopedLevel::new(Level::Quorum, Scope::Each).for_version(ProtocolVersion::V18), Level::Quorum);
    }
}

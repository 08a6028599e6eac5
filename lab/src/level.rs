//! The levels of a measuring client: the level of reads, the level of writes, and whether the client has a session.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use quorate_checker::level::split_session;
use quorate_checker::measure::LevelName;
use quorate_protocol::{Access, InvalidLevel, Level};
use quorate_ring::{NodeId, Region};

use crate::cluster::RegionError;

/// Written `quorum`, `one/quorum` for reads and writes, and `+session` behind either.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Levels {
    /// The level of reads.
    pub read: Level,
    /// The level of writes.
    pub write: Level,
    /// Whether each client has a session, which promises that the client reads its own writes and never sees older data
    /// than before.
    pub session: bool,
}

const SESSION: &str = "+session";

impl Levels {
    /// Parses one level that applies to both reads and writes.
    ///
    /// # Errors
    /// [`InvalidLevel`] if the text is no level, or names two levels.
    pub fn same(text: &str) -> Result<Self, InvalidLevel> {
        let (level, session) = split_session(text);
        Ok(Self { session, ..level.parse::<Level>()?.into() })
    }

    /// Refuses a level that reads or writes cannot have, or that is impossible with `replicas` replicas.
    pub fn check(self, replicas: u8) -> Result<(), InvalidLevel> {
        self.read.needed(Access::Read, replicas)?;
        self.write.needed(Access::Write, replicas).map(drop)
    }

    /// Refuses a level that names a region which contains none of `nodes`.
    pub fn check_regions(self, nodes: &BTreeMap<NodeId, Region>) -> Result<(), RegionError> {
        let mut named = [self.read, self.write].into_iter().filter_map(|level| level.region());
        named.try_for_each(|region| RegionError::check(region, nodes))
    }

    /// Returns the levels of a client in `region`. `local_quorum` then names the region, as the checker needs.
    #[must_use]
    pub fn in_region(self, region: Option<Region>) -> Self {
        let [read, write] = [self.read, self.write].map(|level| level.in_region(|| region));
        Self { read, write, ..self }
    }

    /// Returns the level at which keys are written before the measurement: the level of writes, or `quorum` if that
    /// level is weaker, so that all levels begin with keys that everybody has.
    pub fn for_loading(self, replicas: u8) -> Level {
        let needed = |level: Level| level.needed(Access::Write, replicas).unwrap_or(0);
        if needed(self.write.base()) >= needed(Level::Quorum) { self.write } else { Level::Quorum }
    }

    /// Returns whether, with `replicas` replicas, the quorums overlap, so that a read that begins after an acknowledged
    /// write must show the write.
    pub fn overlaps(self, replicas: u8) -> bool {
        if self.read.bound().is_some() {
            return self.write == Level::All;
        }
        let both = [self.read, self.write];
        if both.iter().any(|level| level.is_local()) {
            let is_one_region = self.read == self.write && self.read.region().is_some();
            return is_one_region || both.iter().any(|level| *level == Level::All || *level == Level::EachQuorum);
        }
        // A hint counts for a write at `any`, and overlaps with nothing.
        let write = self.write.needed(Access::Write, replicas).ok().filter(|_| self.write != Level::Any);
        let read = self.read.needed(Access::Read, replicas).ok();
        read.zip(write).is_some_and(|(read, write)| u16::from(read) + u16::from(write) > u16::from(replicas))
    }

    /// The level of the last reads, which must see every write: `all`, or `linearizable` if writes are.
    pub fn for_last_reads(self) -> Level {
        if self.write == Level::Linearizable { Level::Linearizable } else { Level::All }
    }

    /// How the history names the level of an operation.
    pub fn name_of(self, access: Access) -> String {
        let level = match access {
            Access::Read => self.read,
            Access::Write if self.write.bound().is_some() => Level::Quorum,
            Access::Write => self.write,
        };
        format!("{level}{}", if self.session { SESSION } else { "" })
    }
}

impl From<Level> for Levels {
    fn from(level: Level) -> Self {
        Self { read: level, write: level, session: false }
    }
}

impl From<Levels> for LevelName {
    fn from(Levels { read, write, session }: Levels) -> Self {
        Self { read: read.to_string(), write: write.to_string(), session }
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        LevelName::from(*self).fmt(f)
    }
}

impl FromStr for Levels {
    type Err = InvalidLevel;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (levels, session) = split_session(text);
        let (read, write) = levels.split_once('/').unwrap_or((levels, levels));
        Ok(Self { read: read.parse()?, write: write.parse()?, session })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(text: &str) -> Levels {
        text.parse().expect(text)
    }

    #[test]
    fn a_level_is_written_as_it_is_read() {
        for text in ["one", "r2w2", "one/quorum", "linearizable", "quorum+session", "one/r1w3+session"] {
            assert_eq!(level(text).to_string(), text);
        }
        assert_eq!(level("quorum/quorum").to_string(), "quorum");
        for text in ["", "/", "one/", "/one", "one/two", "one+sessions", "one/quorum/all", "+session"] {
            assert!(text.parse::<Levels>().is_err(), "{text}");
        }
        assert_eq!(level("one/quorum+session").name_of(Access::Write), "quorum+session");
    }

    #[test]
    fn levels_that_cannot_be_are_refused() {
        for (text, possible) in
            [("any", false), ("one/any", true), ("r4w1", false), ("r2w2/r9w3", true), ("r2w2/r1w9", false)]
        {
            assert_eq!(level(text).check(3).is_ok(), possible, "{text}");
        }
    }

    #[test]
    fn keys_are_loaded_for_everybody_and_read_at_last_from_everybody() {
        let levels = |text: &str| (level(text).for_loading(3).to_string(), level(text).for_last_reads().to_string());
        let table = [("one", "quorum", "all"), ("quorum/one", "quorum", "all"), ("all", "all", "all")];
        for (text, loading, last) in table {
            assert_eq!(levels(text), (loading.to_owned(), last.to_owned()), "{text}");
        }
        assert_eq!(levels("one/linearizable"), ("linearizable".to_owned(), "linearizable".to_owned()));
    }

    #[test]
    fn quorums_overlap_when_they_are_together_more_than_all() {
        let overlaps = |text: &str, replicas| Levels::same(text).expect("a level").overlaps(replicas);
        for text in ["quorum", "all", "r2w2", "r1w3", "r3w1"] {
            assert!(overlaps(text, 3), "{text}");
        }
        for text in ["any", "one", "r1w2", "r2w1", "r4w4"] {
            assert!(!overlaps(text, 3), "{text}");
        }
        assert!(overlaps("one", 1) && overlaps("quorum", 5) && !overlaps("r2w2", 5) && !overlaps("any", 1));
    }

    #[test]
    fn a_local_quorum_overlaps_only_within_its_region() {
        let in_eu = |text| level(text).in_region("eu".parse().ok());
        assert_eq!(in_eu("local_quorum/local_quorum@us").to_string(), "local_quorum@eu/local_quorum@us");
        for text in ["local_quorum", "local_quorum/each_quorum", "all/local_quorum", "quorum/each_quorum"] {
            assert!(in_eu(text).overlaps(7), "{text}");
        }
        for text in ["local_quorum/quorum", "linearizable/local_quorum", "local_quorum/local_quorum@us"] {
            assert!(!in_eu(text).overlaps(7), "{text}");
        }
    }

    #[test]
    fn one_level_is_not_two() {
        assert!(Levels::same("one/quorum").is_err());
        assert_eq!(Levels::same("one+session").expect("a level").to_string(), "one+session");
    }
}

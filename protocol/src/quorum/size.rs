//! Quorum sizes: which replicas must take part, as types that prove what they promise.
//!
//! - [`StrictQuorum`]: a majority or all of the replicas, at one ring epoch. Any two of one level overlap.
//! - [`PlainQuorum`]: a number of replicas, whatever their epoch. Two need not overlap.
//! - [`SloppyQuorum`]: one durable copy anywhere, a hint included. It overlaps with nothing.
//!
//! Code that rests on overlap takes a `StrictQuorum`; passing one of the others does not compile:
//!
//! ```compile_fail
//! # use quorate_protocol::quorum::size::{SloppyQuorum, StrictQuorum};
//! fn rests_on_overlap(quorum: StrictQuorum) {}
//! fn sloppy(quorum: SloppyQuorum) {
//!     rests_on_overlap(quorum);
//! }
//! ```
//!
//! Sources: Dynamo (SOSP'07) §4.5 and §4.6; Gifford, *Weighted Voting for Replicated Data* (1979).

use quorate_ring::{NodeId, PreferenceList, RingEpoch};

use crate::Defect;
use crate::ids::Series;
use crate::options::Options;
use crate::quorum::level::{Access, InvalidLevel, Level};
use crate::quorum::tally::{Needed, Tally};

/// A majority or all of the replicas, each acting at one ring epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StrictQuorum {
    homes: PreferenceList,
    needed: Needed,
    /// The level, if it counts by region.
    regional: Option<Level>,
    epoch: RingEpoch,
}

impl StrictQuorum {
    /// More than half of the replicas.
    #[must_use]
    pub fn majority(homes: PreferenceList, epoch: RingEpoch, options: Options) -> Self {
        let exceeds_half = !options.has(Defect::MajorityRoundedDown);
        let needed = Needed::by(&homes, |replicas| (replicas / 2 + u8::from(exceeds_half)).max(1));
        Self { homes, needed, regional: None, epoch }
    }

    /// The majority of a level: of all replicas, or by region.
    fn at(level: Level, homes: PreferenceList, epoch: RingEpoch, options: Options) -> Result<Self, InvalidLevel> {
        if !level.is_regional() {
            return Ok(Self::majority(homes, epoch, options));
        }
        Ok(Self { needed: Needed::by_region(level, &homes, options)?, homes, regional: Some(level), epoch })
    }

    /// Returns the quorum that needs every replica.
    #[must_use]
    pub fn all(homes: PreferenceList, epoch: RingEpoch) -> Self {
        let needed = Needed::all(&homes);
        Self { homes, needed, regional: None, epoch }
    }
}

/// A quorum that needs a plain number of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PlainQuorum {
    homes: PreferenceList,
    needed: Needed,
}

/// A sloppy quorum: one durable copy on any node, kept by a home replica or as a hint for one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SloppyQuorum {
    homes: PreferenceList,
    needed: Needed,
}

/// The replicas that must answer a read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReadQuorum {
    /// The quorum of a read at `quorum`, `all` or `linearizable`.
    Strict(StrictQuorum),
    /// The quorum of a read at `one` or `rXwY`.
    Plain(PlainQuorum),
}

/// The replicas that must store a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WriteQuorum {
    /// The quorum of a write at `quorum`, `all` or `linearizable`.
    Strict(StrictQuorum),
    /// The quorum of a write at `one` or `rXwY`.
    Plain(PlainQuorum),
    /// The quorum of a write at `any`.
    Sloppy(SloppyQuorum),
}

impl ReadQuorum {
    /// The quorum of a read at `level`.
    ///
    /// # Errors
    /// [`InvalidLevel`] if the level does not exist for reads or for this many replicas.
    pub fn of(level: Level, homes: PreferenceList, epoch: RingEpoch, options: Options) -> Result<Self, InvalidLevel> {
        let needed = Needed::of(level, Access::Read, &homes)?;
        Ok(match level {
            Level::All => Self::Strict(StrictQuorum::all(homes, epoch)),
            Level::Any | Level::One | Level::Counts { .. } => Self::Plain(PlainQuorum { homes, needed }),
            _ => Self::Strict(StrictQuorum::at(level, homes, epoch, options)?),
        })
    }

    /// Distinct replicas that must answer.
    #[must_use]
    pub fn needed(&self) -> Needed {
        match self {
            Self::Strict(quorum) => quorum.needed,
            Self::Plain(quorum) => quorum.needed,
        }
    }

    /// Starts a tally of the replicas that answer the read.
    #[must_use]
    pub fn tally(&self, options: Options) -> Tally {
        Tally::new(self.homes().clone(), self.needed(), options)
    }

    /// The length of the shortest prefix of `preferred` that is a quorum; its whole length if none is.
    #[must_use]
    pub fn fewest(&self, preferred: &[NodeId]) -> usize {
        let is_enough = |count: &usize| self.needed().is_met(self.homes(), |node| preferred[..*count].contains(&node));
        (usize::from(self.needed().count()).max(1)..preferred.len()).find(is_enough).unwrap_or(preferred.len())
    }

    /// The replicas, in ring order.
    #[must_use]
    pub fn homes(&self) -> &PreferenceList {
        match self {
            Self::Strict(quorum) => &quorum.homes,
            Self::Plain(quorum) => &quorum.homes,
        }
    }

    /// The ring epoch that replicas must act at, if the quorum is strict.
    #[must_use]
    pub fn strict_epoch(&self) -> Option<RingEpoch> {
        match self {
            Self::Strict(quorum) => Some(quorum.epoch),
            Self::Plain(_) => None,
        }
    }
}

impl WriteQuorum {
    /// The quorum of a write at `level`.
    ///
    /// # Errors
    /// [`InvalidLevel`] if the level does not exist for this many replicas.
    pub fn of(level: Level, homes: PreferenceList, epoch: RingEpoch, options: Options) -> Result<Self, InvalidLevel> {
        let needed = Needed::of(level, Access::Write, &homes)?;
        Ok(match level {
            Level::All => Self::Strict(StrictQuorum::all(homes, epoch)),
            Level::One | Level::Counts { .. } => Self::Plain(PlainQuorum { homes, needed }),
            Level::Any => Self::Sloppy(SloppyQuorum { homes, needed }),
            _ => Self::Strict(StrictQuorum::at(level, homes, epoch, options)?),
        })
    }

    /// Distinct copies that must be durable.
    #[must_use]
    pub fn needed(&self) -> Needed {
        match self {
            Self::Strict(quorum) => quorum.needed,
            Self::Plain(quorum) => quorum.needed,
            Self::Sloppy(quorum) => quorum.needed,
        }
    }

    /// Starts a tally of the replicas that store the write.
    #[must_use]
    pub fn tally(&self, options: Options) -> Tally {
        Tally::new(self.homes().clone(), self.needed(), options)
    }

    /// The replicas, in ring order.
    #[must_use]
    pub fn homes(&self) -> &PreferenceList {
        match self {
            Self::Strict(quorum) => &quorum.homes,
            Self::Plain(quorum) => &quorum.homes,
            Self::Sloppy(quorum) => &quorum.homes,
        }
    }

    /// The ring epoch that replicas must act at, if the quorum is strict.
    #[must_use]
    pub fn strict_epoch(&self) -> Option<RingEpoch> {
        match self {
            Self::Strict(quorum) => Some(quorum.epoch),
            Self::Plain(_) | Self::Sloppy(_) => None,
        }
    }

    /// Returns the quorum's level, if the quorum is counted by region.
    #[must_use]
    pub fn regional(&self) -> Option<Level> {
        if let Self::Strict(quorum) = self { quorum.regional } else { None }
    }

    /// The replicas that a write at `level` reads first: a majority that meets all writes which a read at that level
    /// sees.
    #[must_use]
    pub fn needed_to_read(&self, level: Level) -> Needed {
        let homes = self.homes();
        match self.regional() {
            None if level == Level::All => {
                Needed::by_region(Level::EachQuorum, homes, Options::default()).expect("it names no region")
            }
            None => Needed::majority(homes),
            Some(_) => self.needed(),
        }
    }

    /// Returns the series of dots for a blind put or delete at `level`. The series depends on which replicas the write
    /// reads first.
    #[must_use]
    pub fn series(&self, level: Level) -> Series {
        let (homes, regional) = (self.homes(), self.regional());
        if homes.has_regions() && (regional == Some(Level::EachQuorum) || level == Level::All) {
            return Series::EACH_REGION;
        }
        let local =
            regional.and_then(Level::region).and_then(|local| (0..).zip(homes.regions()).find(|(_, it)| *it == local));
        local.map_or(Series::MAJORITY, |(index, _)| Series::of_region(index))
    }

    /// Whether a durable hint counts toward the quorum, which is true only at `any`.
    #[must_use]
    pub fn counts_hints(&self) -> bool {
        matches!(self, Self::Sloppy(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::defect::Defect;

    #[test]
    fn two_quorums_need_not_overlap_with_the_bug_majority_rounded_down() {
        for n in 1..=7u8 {
            let homes = PreferenceList::new((1..=n).map(|node| NodeId(node.into())).collect::<Vec<_>>())
                .expect("distinct nodes");
            let needed = |defect| {
                let options = Options { defect, ..Options::default() };
                ReadQuorum::of(Level::Quorum, homes.clone(), RingEpoch(1), options)
                    .expect("a read level")
                    .needed()
                    .count()
            };
            assert!(2 * needed(None) > n);
            assert!(n == 1 || 2 * needed(Some(Defect::MajorityRoundedDown)) <= n);
        }
    }
}

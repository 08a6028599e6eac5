//! Generations: how often a node was rebuilt under its name, on an empty data directory.
//!
//! **Promise.** A rebuilt node repeats no dot and no ballot of its lost directories, although it has forgotten them.
//!
//! The cluster grants each generation to one data directory. The generation is stored in the high bits of the node's
//! counters. So a generation owns a range of each counter, above the ranges of all earlier generations, and no stored
//! form and no message needs a further field.
//!
//! | counter | bits below the generation |
//! |---|--:|
//! | [`BootId`] | 22 |
//! | [`KeyEpoch`] | 42 |
//! | [`Position`] | 52 |

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{BootId, KeyEpoch};
use crate::membership::incarnation::Position;

const BOOT_BITS: u32 = 22;
const KEY_EPOCH_BITS: u32 = 42;
const POSITION_BITS: u32 = 52;

/// How often a node was rebuilt: 0 for its first data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Generation(u16);

impl Generation {
    /// The last one that fits into the counters.
    pub const MAX: Self = Self(1_023);

    /// The one after this, unless this is the last.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        (self < Self::MAX).then(|| Self(self.0 + 1))
    }

    /// Returns the generation of the data directory on which the start `boot` was counted.
    #[must_use]
    pub fn of_boot(boot: BootId) -> Self {
        Self(u16::try_from(boot.0 >> BOOT_BITS).expect("ten bits are left"))
    }

    /// Returns the generation of the data directory that states `position`.
    #[must_use]
    pub fn of_position(position: Position) -> Self {
        Self(u16::try_from(position.0 >> POSITION_BITS).expect("twelve bits are left"))
    }

    /// Returns the boot id from which this generation's starts are counted.
    #[must_use]
    pub fn boot_base(self) -> BootId {
        BootId(u32::from(self.0) << BOOT_BITS)
    }

    /// Returns the lower bound of this generation's key epochs: all of them are above it.
    #[must_use]
    pub fn key_epoch_base(self) -> KeyEpoch {
        KeyEpoch(u64::from(self.0) << KEY_EPOCH_BITS)
    }

    /// Returns the lower bound of this generation's positions: all of them are above it.
    #[must_use]
    pub fn position_base(self) -> Position {
        Position(u64::from(self.0) << POSITION_BITS)
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_generation_has_ranges_of_its_own() {
        let all: Vec<_> = std::iter::successors(Some(Generation::default()), |it| it.next()).collect();
        assert_eq!(all.last(), Some(&Generation::MAX));
        for pair in all.windows(2) {
            let (before, after) = (pair[0], pair[1]);
            assert_eq!(Generation::of_boot(BootId(after.boot_base().0 - 1)), before);
            assert_eq!(Generation::of_boot(after.boot_base()), after);
            assert_eq!(Generation::of_position(Position(after.position_base().0 - 1)), before);
            assert_eq!(Generation::of_position(after.position_base()), after);
            assert!(before.key_epoch_base() < after.key_epoch_base() && !after.key_epoch_base().is_of_fallback());
        }
    }
}

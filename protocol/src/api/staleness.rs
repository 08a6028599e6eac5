//! Bounded staleness: the bound of a read at `within:T`, and how the read was answered.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::failure::Micros;

/// Milliseconds of each unit, the largest first.
const UNITS: [(&str, u32); 5] = [("h", 3_600_000), ("min", 60_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The T of `within:T`: whole milliseconds, from one up to a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StalenessBound(u32);

impl StalenessBound {
    /// The longest bound: one day.
    pub const MAX: Self = Self(86_400_000);

    /// Returns `time` as a bound, rounded down to whole milliseconds, or `None` if `time` is outside the allowed range.
    #[must_use]
    pub fn new(time: Duration) -> Option<Self> {
        u32::try_from(time.as_millis()).ok().filter(|ms| (1..=Self::MAX.0).contains(ms)).map(Self)
    }

    /// Parses a whole number with its unit, such as `500ms`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (digits, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
        let (_, ms) = UNITS.iter().find(|(name, _)| *name == unit)?;
        Self::new(Duration::from_millis(digits.parse::<u32>().ok()?.checked_mul(*ms)?.into()))
    }

    /// Returns the bound in microseconds.
    #[must_use]
    pub fn micros(self) -> u64 {
        u64::from(self.0) * 1_000
    }
}

impl fmt::Display for StalenessBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, ms) = UNITS.iter().find(|(_, ms)| self.0.is_multiple_of(*ms)).expect("the last unit is 1");
        write!(f, "{}{unit}", self.0 / ms)
    }
}

/// How a read at `within:T` was answered. Every variant but the first says why the read ran at `quorum`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Staleness {
    /// One replica has answered alone.
    Local {
        /// How far the replica can be behind: it had every write that a majority had acknowledged this many
        /// microseconds earlier.
        behind_micros: u64,
    },
    /// The bucket has no change feed.
    NoFeed,
    /// The node is no intact replica of the key.
    NoReplica,
    /// The key's partition is moving.
    Moving,
    /// The replica's last sync with a majority is too old.
    Behind {
        /// The age of the replica's last sync with a majority, if there was one.
        micros: Option<u64>,
    },
    /// A linearizable write or a transaction is under way.
    Undecided,
    /// The session has seen more than the replica.
    Session,
}

impl Staleness {
    /// How far behind a local answer can be, rounded up. None if the read ran at `quorum`.
    #[must_use]
    pub fn behind_ms(self) -> Option<u64> {
        if let Self::Local { behind_micros } = self { Some(behind_micros.div_ceil(1_000)) } else { None }
    }

    /// Returns the word that stands for this case in metrics and in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Local { .. } => "local",
            Self::NoFeed => "no_feed",
            Self::NoReplica => "no_replica",
            Self::Moving => "moving",
            Self::Behind { .. } => "behind",
            Self::Undecided => "undecided",
            Self::Session => "session",
        }
    }
}

impl fmt::Display for Staleness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match *self {
            Self::Local { behind_micros } => {
                return write!(f, "answered alone, at most {}ms behind", behind_micros.div_ceil(1_000));
            }
            Self::NoFeed => "the bucket has no change feed; `quorate bucket set NAME --feed 1h` turns it on",
            Self::NoReplica => "the node is no intact replica of the key",
            Self::Moving => "the key's partition is moving",
            Self::Behind { micros: None } => "the replica has not synced with a majority yet",
            Self::Behind { micros: Some(age) } => {
                &format!("the replica last synced with a majority {} ago", Micros(age))
            }
            Self::Undecided => "a linearizable write of the key is under way",
            Self::Session => "the session has seen more than the replica",
        };
        write!(f, "read at quorum: {why}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_a_whole_number_with_a_unit_and_has_one_spelling() {
        let shown = |text| StalenessBound::parse(text).map(|it| it.to_string());
        for (text, spelling) in [("2000ms", "2s"), ("1500ms", "1500ms"), ("5m", "5min"), ("24h", "24h")] {
            assert_eq!(shown(text).as_deref(), Some(spelling));
        }
        for text in ["", "2", "s", "0s", "-1s", "1.5s", "25h", "2 s", "4294967295h"] {
            assert_eq!(shown(text), None, "{text}");
        }
    }
}

//! Regions: the names of data centres, and how many copies of a key each one keeps.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::preference_list::REPLICAS_MAX;

/// The longest name of a region. Requests carry it without an allocation.
const NAME_BYTES_MAX: usize = 24;

/// The name of a region, such as `eu-west`. Zones lie within a region.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Region([u8; NAME_BYTES_MAX]);

/// A text that cannot name a region.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} cannot name a region; write 1 to {NAME_BYTES_MAX} of a-z 0-9 _ -, with a letter first")]
pub struct InvalidRegion(String);

impl FromStr for Region {
    type Err = InvalidRegion;

    fn from_str(text: &str) -> Result<Self, InvalidRegion> {
        let is_plain = text.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || b"_-".contains(&it));
        if !is_plain || !text.starts_with(char::is_alphabetic) || text.len() > NAME_BYTES_MAX {
            return Err(InvalidRegion(text.to_owned()));
        }
        let mut name = [0; NAME_BYTES_MAX];
        name[..text.len()].copy_from_slice(text.as_bytes());
        Ok(Self(name))
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(String::from_utf8_lossy(&self.0).trim_end_matches('\0'))
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl TryFrom<String> for Region {
    type Error = InvalidRegion;

    fn try_from(text: String) -> Result<Self, InvalidRegion> {
        text.parse()
    }
}

impl From<Region> for String {
    fn from(region: Region) -> Self {
        region.to_string()
    }
}

/// How many copies of a key each region keeps. Written `eu=3,us=3,ap=1`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<(Region, u8)>")]
pub struct Copies(Vec<(Region, u8)>);

/// Why regions cannot keep these copies.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidCopies {
    /// A part is not `REGION=COUNT`.
    #[error("write a number of copies, or one for each region as in eu=3,us=3,ap=1")]
    Syntax,
    /// The name of a region is invalid.
    #[error(transparent)]
    Name(#[from] InvalidRegion),
    /// A region comes twice.
    #[error("region {0} is named twice")]
    Twice(Region),
    /// There are too few or too many.
    #[error("each region that is named keeps a copy, and all together keep 1 to {REPLICAS_MAX}")]
    Count,
}

impl Copies {
    /// The regions with their counts, in the order of preference lists: the highest count first, then by name.
    pub fn iter(&self) -> impl Iterator<Item = (Region, u8)> {
        self.0.iter().copied()
    }

    /// The copies of all regions together.
    pub fn total(&self) -> u8 {
        self.iter().map(|(_, count)| count).sum()
    }

    /// The copies of one region.
    pub fn of(&self, region: Region) -> u8 {
        self.iter().find(|(name, _)| *name == region).map_or(0, |(_, count)| count)
    }

    /// Returns the copies with another count for one region. With 0 the region keeps no copy.
    ///
    /// # Errors
    /// No copy would be left, or too many.
    pub fn with(&self, region: Region, count: u8) -> Result<Self, InvalidCopies> {
        let others = self.iter().filter(|(name, _)| *name != region);
        Vec::from_iter(others.chain((count > 0).then_some((region, count)))).try_into()
    }
}

impl TryFrom<Vec<(Region, u8)>> for Copies {
    type Error = InvalidCopies;

    fn try_from(mut counts: Vec<(Region, u8)>) -> Result<Self, InvalidCopies> {
        counts.sort_unstable();
        if let Some([(region, _), _]) = counts.array_windows().find(|[one, next]| one.0 == next.0) {
            return Err(InvalidCopies::Twice(*region));
        }
        let total: usize = counts.iter().map(|(_, count)| usize::from(*count)).sum();
        if counts.iter().any(|(_, count)| *count == 0) || !(1..=REPLICAS_MAX.into()).contains(&total) {
            return Err(InvalidCopies::Count);
        }
        counts.sort_by_key(|(_, count)| Reverse(*count));
        Ok(Self(counts))
    }
}

impl FromStr for Copies {
    type Err = InvalidCopies;

    fn from_str(text: &str) -> Result<Self, InvalidCopies> {
        let part = |part: &str| -> Result<(Region, u8), InvalidCopies> {
            let (name, count) = part.split_once('=').ok_or(InvalidCopies::Syntax)?;
            Ok((name.trim().parse()?, count.trim().parse().or(Err(InvalidCopies::Syntax))?))
        };
        text.split(',').map(part).collect::<Result<Vec<_>, _>>()?.try_into()
    }
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(|(region, count)| format!("{region}={count}"))).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_have_one_spelling() {
        let copies: Copies = "ap=1, us = 3,eu=3".parse().expect("seven copies");
        assert_eq!((copies.to_string().as_str(), copies.total()), ("eu=3,us=3,ap=1", 7));
        for wrong in ["", "eu", "eu=", "eu=0", "eu=1,eu=2", "eu=4,us=4", "eu=255,us=2", "EU=1", "1=1", "eu=1,"] {
            assert!(wrong.parse::<Copies>().is_err(), "{wrong}");
        }
        assert!("a".repeat(24).parse::<Region>().is_ok() && "a".repeat(25).parse::<Region>().is_err());
    }
}

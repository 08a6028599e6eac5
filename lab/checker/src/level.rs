//! What an operation's level promises.
//!
//! A level is a text in the history. A suffix after `+` (`quorum+session`) adds promises of other kinds:
//! [`split_session`] removes the suffix. A level that Quorate does not have counts no copies and promises nothing.

use crate::history::{Action, History, Nanos, Operation};

/// The promise of a level, as far as linearizability is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// No promise about linearizability: any level that is not named below.
    Weak,
    /// `quorum`, `each_quorum`, `all`: an acknowledged write is at a majority of the owners.
    Strict,
    /// `linearizable`, and an operation without a level: a history that names no levels is checked for linearizability
    /// as a whole.
    Linearizable,
}

impl Promise {
    /// Returns the promise of the level with this name.
    pub fn of_level(level: &str) -> Self {
        match level.split('+').next() {
            Some("linearizable") => Self::Linearizable,
            Some("quorum" | "each_quorum" | "all") => Self::Strict,
            _ => Self::Weak,
        }
    }

    /// Returns the promise of an operation's level.
    pub fn of(history: &History, operation: &Operation) -> Self {
        let level = operation.level.map(|level| history.names.word_text(level));
        level.map_or(Self::Linearizable, |level| Self::of_level(counted_as(level, Access::of(operation))))
    }
}

/// Whether an operation reads or writes; a level may count differently for the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The operation returns values that replicas hold.
    Read,
    /// The operation changes what replicas hold, or would if it succeeded.
    Write,
}

impl Access {
    /// Returns whether an operation reads or writes.
    pub fn of(operation: &Operation) -> Self {
        match operation.action {
            Action::Read { .. } => Self::Read,
            Action::Write { .. } | Action::Delete | Action::Cas { .. } => Self::Write,
        }
    }
}

/// Returns a level's name without `+session`, and whether the name had that suffix.
pub fn split_session(level: &str) -> (&str, bool) {
    level.strip_suffix("+session").map_or((level, false), |level| (level, true))
}

/// Returns how many of the `replicas` home replicas a level, without `+session`, counts for an access. Returns `None`
/// if Quorate has no such level, or the level is impossible with that many replicas. A hint counts at `any`, and
/// answers no read, so a write at `any` is not certain to be at any home replica.
pub fn copies(level: &str, access: Access, replicas: u8) -> Option<u8> {
    let copies = match counted_as(level, access) {
        "any" => return None,
        "one" => 1,
        "quorum" | "each_quorum" | "linearizable" => majority(replicas),
        "all" => replicas,
        other => {
            let (reads, writes) = counts(other)?;
            if access == Access::Read { reads } else { writes }
        }
    };
    (1..=replicas).contains(&copies).then_some(copies)
}

/// Whether a blind write at a level, without `+session`, reads a majority before it writes.
pub(crate) fn reads_before_writing(level: &str) -> bool {
    Promise::of_level(counted_as(level, Access::Write)) == Promise::Strict || level.starts_with("local_quorum")
}

/// The level whose copies count: `within:T` writes as `quorum` does, and may read as `one` does.
pub(crate) fn counted_as(level: &str, access: Access) -> &str {
    match access {
        _ if !level.starts_with("within:") => level,
        Access::Read => "one",
        Access::Write => "quorum",
    }
}

/// Returns the staleness bound T of the level `within:T`.
#[must_use]
pub fn bound(level: &str) -> Option<Nanos> {
    let time = level.strip_prefix("within:")?;
    let units = [("ms", 1), ("s", 1_000), ("min", 60_000), ("m", 60_000), ("h", 3_600_000)];
    units.iter().find_map(|(unit, ms)| time.strip_suffix(unit)?.parse::<Nanos>().ok()?.checked_mul(ms * 1_000_000))
}

/// The region of a level such as `local_quorum@eu`, without `+session`.
pub fn region(level: &str) -> Option<&str> {
    level.strip_prefix("local_quorum@")
}

/// Returns whether a level, without `+session`, is an explicit count (`r2w1`). The promise of a count depends on the
/// number of home replicas.
pub fn is_count(level: &str) -> bool {
    counts(level).is_some()
}

/// The counts of `rXwY`, for reads and for writes.
fn counts(level: &str) -> Option<(u8, u8)> {
    let (reads, writes) = level.strip_prefix('r')?.split_once('w')?;
    Some((count(reads)?, count(writes)?))
}

/// The least number of replicas of which any two sets overlap.
fn majority(replicas: u8) -> u8 {
    replicas / 2 + 1
}

/// Decimal digits without sign and leading zero: a level has one spelling.
fn count(digits: &str) -> Option<u8> {
    let plain = digits.bytes().all(|byte| byte.is_ascii_digit()) && (digits.len() == 1 || !digits.starts_with('0'));
    if plain { digits.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_count_as_their_names_say() {
        let table = [
            ("any", None, None),
            ("one", Some(1), Some(1)),
            ("quorum", Some(2), Some(2)),
            ("all", Some(3), Some(3)),
            ("linearizable", Some(2), Some(2)),
            ("r1w3", Some(1), Some(3)),
            ("r4w0", None, None),
            ("r01w1", None, None),
            ("r+1w1", None, None),
            ("rw", None, None),
            ("eventual", None, None),
        ];
        for (level, read, write) in table {
            assert_eq!((copies(level, Access::Read, 3), copies(level, Access::Write, 3)), (read, write), "{level}");
        }
        assert_eq!(["r2w2", "one", "any", "eventual"].map(is_count), [true, false, false, false]);
        assert_eq!((split_session("one+session"), split_session("one")), (("one", true), ("one", false)));
    }
}

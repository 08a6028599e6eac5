//! Names of things: clients, operations, boots, buckets, and the points of virtual or monotonic time.
//!
//! Every id has a short `Display`, because traces, logs and errors are read by people.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A point of a monotonic clock, in microseconds since an arbitrary start that all inputs of one machine share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tick(pub u64);

impl Tick {
    /// The tick `micros` microseconds later, or the last tick there is.
    #[must_use]
    pub fn after(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }

    /// Microseconds from `earlier` to this tick, zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The number of a bucket, part of every storage key. The bucket `default` is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BucketId(pub u32);

impl fmt::Display for BucketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b{:08x}", self.0)
    }
}

/// How often a node has been started: synced, and one higher, before each start serves anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootId(pub u32);

impl fmt::Display for BootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "boot {}", self.0)
    }
}

/// A key epoch: a number from a node's durable counter, drawn for one key whenever the node cannot prove which dots it
/// has issued for that key.
///
/// A dot's actor is a node *and* such a number, so that a node which forgot its past (dropped the record, lost the end
/// of its log) can never give one dot to two writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyEpoch(pub u64);

impl KeyEpoch {
    /// The bit that marks the key epochs of fallbacks. No node's counter reaches this value.
    const FALLBACK: u64 = 1 << 52;
    /// The bit that marks the key epochs of a [provisional](crate::membership::identity) node, which are not from the
    /// node's counter.
    const PROVISIONAL: u64 = 1 << 63;

    /// The bits from this one on hold the key epoch's [`Series`].
    const SERIES_SHIFT: u32 = 53;

    /// The key epoch under which its node issues the dots of a series.
    #[must_use]
    pub fn in_series(self, series: Series) -> Self {
        Self(self.base().0 | u64::from(series.0) << Self::SERIES_SHIFT)
    }

    /// Returns the key epoch's series, or `None` if the epoch's dots are not announced.
    #[must_use]
    pub fn series(self) -> Option<Series> {
        Some(Series((self.0 >> Self::SERIES_SHIFT) as u8)).filter(|series| series.0 > 0)
    }

    /// Returns the key epoch without its series.
    #[must_use]
    pub fn base(self) -> Self {
        Self(self.0 & ((1 << Self::SERIES_SHIFT) - 1))
    }

    /// Returns the key epoch, marked as that of a fallback: a node that is not a home replica of the key.
    #[must_use]
    pub fn of_fallback(self) -> Self {
        Self(self.0 | Self::FALLBACK)
    }

    /// Returns the first key epoch of a provisional process, which counts on from there. A purge treats these epochs as
    /// a fallback's.
    #[must_use]
    pub fn provisional(random: u64) -> Self {
        Self(Self::PROVISIONAL | (random % (Self::FALLBACK / 2))).of_fallback()
    }

    /// Whether a provisional process drew this key epoch.
    #[must_use]
    #[inline]
    pub fn is_provisional(self) -> bool {
        self.0 & Self::PROVISIONAL != 0
    }

    /// Whether a node began this key epoch as a fallback. No record of that node tells how far the epoch's dots go.
    #[must_use]
    pub fn is_of_fallback(self) -> bool {
        self.0 & Self::FALLBACK != 0
    }
}

impl fmt::Display for KeyEpoch {
    /// `7`, or `f7` of a fallback or a provisional node, or `7a` in the first series.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_of_fallback() { "f" } else { "" }, self.base().0 & !Self::FALLBACK)?;
        self.series().map_or(Ok(()), |Series(number)| write!(f, "{}", char::from(b'a' + (number - 1) % 26)))
    }
}

/// One of a key epoch's sequences of [announced](crate::quorum::announce) dots. Each series counts from 1.
///
/// A write covers the unused dots of its series, and a blind retry treats a covered dot as replaced. So all blind puts
/// and deletes of one series must read the same kind of quorum, and other writes must not share that series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Series(u8);

impl Series {
    /// Puts and deletes that read a majority of all replicas.
    pub const MAJORITY: Self = Self(1);
    /// The series for commands on a collection.
    pub const COMMANDS: Self = Self(2);
    /// Puts and deletes that read a majority in each region.
    pub const EACH_REGION: Self = Self(3);
    /// Puts and deletes with a context. The dots are shown with the letter z.
    pub const WITH_CONTEXT: Self = Self(26);

    /// Puts and deletes that read a majority in the key's region with this index.
    #[must_use]
    pub fn of_region(index: u8) -> Self {
        Self(Self::EACH_REGION.0 + 1 + index)
    }
}

/// A client's random name, drawn once per client instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClientId(pub u128);

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The name of one mutation, chosen by the client and kept by every retry of it.
///
/// A client has at most one operation in flight per lane, and both `seq` and `issued_ms` grow strictly along a lane.
///
/// The text of an operation id can be parsed again, so that another process can retry the operation:
///
/// ```text
/// 0000000000000000000000000000feed.3.9.1700000000000
/// the client, in hexadecimal       |  |  when it was issued, in milliseconds since 1970
///                                  |  place on the lane
///                                  lane
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OpId {
    /// The client that issued the operation.
    pub client: ClientId,
    /// The client's request slot in which the operation runs, or [`OpId::EVENTUAL`].
    pub lane: u16,
    /// The operation's sequence number in its request slot.
    pub seq: u64,
    /// The client's wall clock when the id was issued, in milliseconds since 1970.
    pub issued_ms: u64,
}

impl OpId {
    /// The request slot in the ids of eventual writes. A key keeps these ids only in its versions, so they need no real
    /// slot.
    pub const EVENTUAL: u16 = u16::MAX;

    /// Whether this is the id of an eventual write. Such a write cannot be cancelled once it is sent.
    #[must_use]
    pub fn is_eventual(&self) -> bool {
        self.lane == Self::EVENTUAL
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.{}", self.client, self.lane, self.seq, self.issued_ms)
    }
}

/// The text is no operation id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is no operation id; write the one that an error or --output json gave, in its four parts")]
pub struct OpIdTextError {
    /// The text that was given as an operation id.
    pub text: String,
}

impl FromStr for OpId {
    type Err = OpIdTextError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_op_id(text).ok_or_else(|| OpIdTextError { text: text.to_owned() })
    }
}

/// Digits of a client in the text of an operation id.
const CLIENT_DIGITS: usize = 32;

fn parse_op_id(text: &str) -> Option<OpId> {
    let parts: Vec<&str> = text.split('.').collect();
    let [client, lane, seq, issued_ms] = parts[..] else { return None };
    let is_hexadecimal = client.len() == CLIENT_DIGITS && client.bytes().all(|digit| digit.is_ascii_hexdigit());
    let are_decimal = [lane, seq, issued_ms].iter().all(|number| number.bytes().all(|digit| digit.is_ascii_digit()));
    if !is_hexadecimal || !are_decimal {
        return None;
    }
    let client = ClientId(u128::from_str_radix(client, 16).ok()?);
    Some(OpId { client, lane: lane.parse().ok()?, seq: seq.parse().ok()?, issued_ms: issued_ms.parse().ok()? })
}

/// How often the client has sent an operation before, when an earlier sending may have taken effect: 0 for the first.
///
/// The upper bits may hold [the operation's age](Self::aged).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Attempt(pub u32);

impl Attempt {
    /// How many low bits hold the attempt's number. The bits above hold its age.
    const NUMBER_BITS: u32 = 12;
    const NUMBER_MAX: u32 = (1 << Self::NUMBER_BITS) - 1;

    /// Adds an age to a retry: its start deadline lies `micros` after the first attempt, by the client's monotonic
    /// clock. An age above 17 minutes is left out.
    #[must_use]
    pub fn aged(self, micros: u64) -> Self {
        let age = u32::try_from(micros / 1_000 + 1).ok().and_then(|ms| ms.checked_mul(1 << Self::NUMBER_BITS));
        Self(self.0 | age.filter(|_| self.is_retry()).unwrap_or(0))
    }

    /// Returns the operation's age, rounded up, if the client has sent one.
    #[must_use]
    pub fn age_micros(self) -> Option<u64> {
        Some(u64::from(self.0 >> Self::NUMBER_BITS) * 1_000).filter(|micros| *micros > 0)
    }

    /// The attempt without its age.
    #[must_use]
    pub fn number(self) -> Self {
        Self(self.0 & Self::NUMBER_MAX)
    }

    /// Whether an earlier attempt of the same operation may have been applied somewhere.
    #[must_use]
    pub fn is_retry(self) -> bool {
        self.0 > 0
    }

    /// The attempt after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self((self.number().0 + 1).min(Self::NUMBER_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_of_an_operation_id_is_read_back() {
        let op = OpId { client: ClientId(0xfeed), lane: 3, seq: 9, issued_ms: 1_700_000_000_000 };
        assert_eq!(op.to_string(), "0000000000000000000000000000feed.3.9.1700000000000");
        let last = OpId { client: ClientId(u128::MAX), lane: u16::MAX, seq: u64::MAX, issued_ms: u64::MAX };
        for op in [op, last, OpId { client: ClientId(0), lane: 0, seq: 0, issued_ms: 0 }] {
            assert_eq!(op.to_string().parse(), Ok(op));
        }
    }

    #[test]
    fn other_texts_are_no_operation_ids() {
        let client = "0000000000000000000000000000feed";
        for text in
            ["", "a", &format!("{client}.3.9"), &format!("{client}.3.9.1.2"), &format!("{client}.3.+9.1"), "feed.3.9.1"]
        {
            let refused = text.parse::<OpId>().expect_err(text);
            assert!(refused.to_string().ends_with("in its four parts"), "{refused}");
        }
        assert!(format!("{client}.65536.9.1").parse::<OpId>().is_err(), "there are fewer lanes");
        assert!(format!("{client}.3..1").parse::<OpId>().is_err());
    }
}

//! Quotas: how much a user or a bucket may ask of one node in a second, and how much it may hold.
//!
//! **Promise.** Over any time, a node begins no more than the rate allows for that time and one second more, plus one
//! request. What is over a quota is not applied.
//!
//! **Rules.**
//! - *Upon a request that is a little early*: delay it. So a client at its limit is served evenly.
//! - *Upon one that would wait longer*: refuse it, and say when to try again. It costs nothing.
//! - A request may cost more than is left. Those after it pay for that.
//! - *Upon the answer to a read, while more than a second of bytes is owed*: refuse it. Many reads may begin at once,
//!   before the size of any is known.
//!
//! Sources: the generic cell rate algorithm, ITU-T I.371.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::users::UserName;
use crate::api::failure::{Limit, Reason};
use crate::{BucketName, Tick};

const SECOND_NANOS: u64 = 1_000_000_000;

/// Longest delay of a request, in microseconds: well below the time within which a write must begin.
const WAIT_MICROS_MAX: u64 = 50_000;

/// When to retry after a size limit was reached, in milliseconds: nodes recount sizes within that time.
const RECOUNTED_MS: u64 = 1_000;

/// How much one node does in a second. None stands for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rates {
    /// The most operations per second.
    pub operations: Option<NonZeroU64>,
    /// Bytes of keys and values, written and read.
    pub bytes: Option<NonZeroU64>,
}

/// The quota of a bucket or of a user. A user holds the keys that it may write. None stands for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Quota {
    /// The rate limits. A bucket's limits hold for all its users together.
    pub rates: Rates,
    /// Keys with a value, in the whole cluster.
    pub keys: Option<NonZeroU64>,
    /// The most bytes of keys and values. Copies on other replicas do not count.
    pub bytes: Option<NonZeroU64>,
}

/// The keys and bytes that a bucket or a user holds, in total or in part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Keys with a value.
    pub keys: u64,
    /// The bytes of those keys and of their values.
    pub bytes: u64,
}

/// The user or bucket to which a quota belongs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Payer {
    /// The quota of this user.
    User(UserName),
    /// The quota of this bucket.
    Bucket(BucketName),
}

/// The cost of a request, as quotas count it.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The number of operations.
    pub operations: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// How much of their rates users and buckets have used at this node.
#[derive(Debug, Default)]
pub struct Meters(BTreeMap<Payer, Meter>);

#[derive(Debug, Default)]
struct Meter {
    /// The rate limits in force. The meter is reset when they change.
    rates: Rates,
    /// The time up to which each rate (operations, bytes) is used up, in nanoseconds of the node's clock.
    used_until: [u64; 2],
}

impl Meters {
    /// Admits a request and charges its payers. Returns for how many microseconds it must wait.
    ///
    /// # Errors
    /// The request is over a quota. No payer is charged.
    pub fn admit(&mut self, now: Tick, payers: &[(Payer, Rates)], cost: Cost) -> Result<u64, Reason> {
        let mut wait = 0;
        for (payer, rates) in payers {
            let Some(meter) = self.0.get(payer).filter(|meter| meter.rates == *rates) else { continue };
            let limits = [rates.operations.map(Limit::OperationsPerSecond), rates.bytes.map(Limit::BytesPerSecond)];
            for (limit, until) in limits.into_iter().zip(meter.used_until) {
                let early = (until.saturating_sub(SECOND_NANOS) / 1_000).saturating_sub(now.0);
                if let Some(limit) = limit.filter(|_| early > WAIT_MICROS_MAX) {
                    return Err(Reason::OverQuota {
                        of: payer.to_string(),
                        limit,
                        retry_after_ms: early.div_ceil(1_000),
                    });
                }
                wait = wait.max(early);
            }
        }
        self.charge(now, payers, cost);
        Ok(wait)
    }

    /// Charges the payers for the answer to a read.
    ///
    /// # Errors
    /// A payer owes too many bytes. No payer is charged.
    pub fn hand_out(&mut self, now: Tick, payers: &[(Payer, Rates)], cost: Cost) -> Result<(), Reason> {
        for (payer, rates) in payers {
            let Some(meter) = self.0.get(payer).filter(|meter| meter.rates == *rates) else { continue };
            let owed = meter.used_until[1].saturating_sub(SECOND_NANOS + now.0 * 1_000);
            if let Some(limit) = rates.bytes.map(Limit::BytesPerSecond).filter(|_| owed > SECOND_NANOS) {
                return Err(Reason::OverQuota {
                    of: payer.to_string(),
                    limit,
                    retry_after_ms: owed.div_ceil(1_000_000),
                });
            }
        }
        self.charge(now, payers, cost);
        Ok(())
    }

    /// Charges the payers without checking their limits.
    pub fn charge(&mut self, now: Tick, payers: &[(Payer, Rates)], cost: Cost) {
        for (payer, rates) in payers {
            let meter = self.0.entry(payer.clone()).or_default();
            if meter.rates != *rates {
                *meter = Meter { rates: *rates, ..Meter::default() };
            }
            let parts = [(rates.operations, cost.operations), (rates.bytes, cost.bytes)];
            for ((rate, amount), until) in parts.into_iter().zip(&mut meter.used_until) {
                let nanos = rate.map_or(0, |rate| amount.saturating_mul(SECOND_NANOS) / rate);
                *until = (*until).max(now.0 * 1_000).saturating_add(nanos);
            }
        }
    }
}

impl Usage {
    /// Updates the usage for a write, given the usage of the written key before and after the write.
    pub fn change(&mut self, [before, after]: [Self; 2]) {
        let Self { keys, bytes } = self.and(after);
        *self = Self { keys: keys.saturating_sub(before.keys), bytes: bytes.saturating_sub(before.bytes) };
    }

    /// Returns the sum of two usages.
    #[must_use]
    pub fn and(self, more: Self) -> Self {
        Self { keys: self.keys.saturating_add(more.keys), bytes: self.bytes.saturating_add(more.bytes) }
    }
}

impl Quota {
    /// Whether the quota limits the number of keys or bytes that are stored.
    #[must_use]
    pub fn limits_size(&self) -> bool {
        self.keys.is_some() || self.bytes.is_some()
    }

    /// Checks that a payer with this usage may add a key, or bytes.
    ///
    /// # Errors
    /// The payer has reached a size limit.
    pub fn takes(&self, payer: &Payer, held: Usage, (adds_key, adds_bytes): (bool, bool)) -> Result<(), Reason> {
        let keys = self.keys.filter(|most| adds_key && held.keys >= most.get()).map(Limit::Keys);
        let bytes = self.bytes.filter(|most| adds_bytes && held.bytes >= most.get()).map(Limit::Bytes);
        let full = |limit| Reason::OverQuota { of: payer.to_string(), limit, retry_after_ms: RECOUNTED_MS };
        keys.or(bytes).map(full).map_or(Ok(()), Err)
    }
}

impl fmt::Display for Payer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Bucket(name) => write!(f, "bucket {name}"),
        }
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limits = [
            self.rates.operations.map(Limit::OperationsPerSecond),
            self.rates.bytes.map(Limit::BytesPerSecond),
            self.keys.map(Limit::Keys),
            self.bytes.map(Limit::Bytes),
        ];
        let limits: Vec<String> = limits.iter().flatten().map(Limit::to_string).collect();
        if limits.is_empty() { f.write_str("no limit") } else { f.write_str(&limits.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Cost = Cost { operations: 1, bytes: 10 };

    fn payer(name: &str, operations: u64, bytes: u64) -> (Payer, Rates) {
        let rates = Rates { operations: NonZeroU64::new(operations), bytes: NonZeroU64::new(bytes) };
        (Payer::User(name.parse().expect("a name")), rates)
    }

    #[test]
    fn of_many_large_reads_at_once_one_is_answered() {
        let (mut meters, payers) = (Meters::default(), [payer("kim", 0, 1_000)]);
        assert!((0..32).all(|_| meters.admit(Tick(0), &payers, ONE).is_ok()));
        let large = Cost { operations: 0, bytes: 500_000 };
        assert_eq!((0..32).filter(|_| meters.hand_out(Tick(0), &payers, large).is_ok()).count(), 1);
    }

    #[test]
    fn a_flood_gets_its_rate_and_one_second_more() {
        for (payer, expected) in [(payer("kim", 100, 0), 1_100), (payer("kim", 100, 200), 220)] {
            let (mut meters, payers) = (Meters::default(), [payer]);
            let begun = (0..100_000).filter_map(|at| Some(at * 100 + meters.admit(Tick(at * 100), &payers, ONE).ok()?));
            let count = begun.filter(|at| *at < 10_000_000).count();
            assert!(count.abs_diff(expected) <= 1, "{count}");
        }
    }

    #[test]
    fn who_comes_again_when_told_is_served_at_once() {
        let (mut meters, payers) = (Meters::default(), [payer("kim", 0, 1_000)]);
        assert_eq!(meters.admit(Tick(0), &payers, Cost { operations: 1, bytes: 5_000 }), Ok(0));
        let refused = meters.admit(Tick(0), &payers, ONE);
        assert!(matches!(refused, Err(Reason::OverQuota { retry_after_ms: 4_000, .. })), "{refused:?}");
        assert_eq!(meters.admit(Tick(4_000_000), &payers, ONE), Ok(0));
    }

    #[test]
    fn a_refusal_costs_nobody_anything_and_a_new_quota_forgives_debts() {
        let (mut meters, both) = (Meters::default(), [payer("all", 10, 0), payer("kim", 1, 0)]);
        assert_eq!((0..100).filter(|_| meters.admit(Tick(0), &both, ONE).is_ok()).count(), 2);
        assert_eq!((0..100).filter(|_| meters.admit(Tick(0), &both[..1], ONE).is_ok()).count(), 9);
        assert_eq!(meters.admit(Tick(0), &[payer("kim", 2, 0)], ONE), Ok(0));
    }

    #[test]
    fn a_full_bucket_takes_what_adds_nothing() {
        let quota = Quota { keys: NonZeroU64::new(2), bytes: NonZeroU64::new(100), ..Quota::default() };
        let bucket = Payer::Bucket(BucketName::default_bucket());
        let takes = |keys, bytes, adds| quota.takes(&bucket, Usage { keys, bytes }, adds).is_ok();
        assert!(takes(1, 99, (true, true)) && takes(2, 99, (false, true)) && takes(2, 100, (false, false)));
        assert!(!takes(2, 99, (true, true)) && !takes(1, 100, (false, true)));
    }
}

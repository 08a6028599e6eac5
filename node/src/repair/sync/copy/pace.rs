//! Pacing of the bulk copy: a token bucket for its rate, and the speed that it reaches.

use std::num::NonZeroU64;

use quorate_protocol::Tick;

const SECOND: u64 = 1_000_000;
/// The time for which tokens accumulate, in microseconds. The burst compensates for timers that fire late.
const BURST: u64 = 10_000;
/// The window over which the speed is measured, in microseconds. A longer pause begins a new measurement.
const WINDOW: u64 = 4 * SECOND;

/// A token bucket for the bytes that may be copied. The bucket counts bytes and not time, so a new rate also applies to
/// its debt.
#[derive(Debug, Default)]
pub(super) struct TokenBucket {
    /// The balance of the bucket, in millionths of a byte.
    balance: i128,
    at: Tick,
}

impl TokenBucket {
    /// Takes `bytes` unless there is a debt. Otherwise returns the microseconds until that is paid.
    pub(super) fn take(&mut self, bytes: u64, rate: Option<NonZeroU64>, now: Tick) -> Result<(), u64> {
        let rate = i128::from(rate.map_or(u64::MAX, u64::from));
        let earned = rate.saturating_mul(now.since(std::mem::replace(&mut self.at, now)).into());
        self.balance = self.balance.saturating_add(earned).min(rate * i128::from(BURST));
        if self.balance < 0 {
            return Err(u64::try_from(1 - self.balance / rate).unwrap_or(u64::MAX));
        }
        self.correct(0, bytes);
        Ok(())
    }

    /// Notes that `used` bytes were copied in place of those that were `taken`.
    pub(super) fn correct(&mut self, taken: u64, used: u64) {
        self.balance += (i128::from(taken) - i128::from(used)) * i128::from(SECOND);
    }
}

/// The speed in the last complete window.
#[derive(Debug, Default)]
pub(super) struct Speed {
    pub(super) bytes_per_second: u64,
    began: Tick,
    bytes: u64,
    last: Option<Tick>,
}

impl Speed {
    /// Notes that the node begins to copy, or goes on.
    pub(super) fn resume(&mut self, now: Tick) {
        if self.last.is_none_or(|last| now.since(last) > WINDOW) {
            (self.began, self.bytes) = (now, 0);
        }
    }

    /// Notes that the node has copied until now.
    pub(super) fn add(&mut self, bytes: u64, now: Tick) {
        (self.bytes, self.last) = (self.bytes + bytes, Some(now));
        if bytes > 0 && now.since(self.began) >= WINDOW {
            self.bytes_per_second = self.bytes.saturating_mul(SECOND) / now.since(self.began);
            (self.began, self.bytes) = (now, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_holds_and_a_new_one_applies_to_the_debt() {
        let (mut tokens, rate) = (TokenBucket::default(), NonZeroU64::new);
        let taken = (0..10_000).filter(|ms| tokens.take(100, rate(1_000), Tick(ms * 1_000)).is_ok());
        assert_eq!(taken.count(), 100);
        tokens.correct(100, 1_000_100);
        assert_eq!(tokens.take(100, rate(1_000), Tick(10 * SECOND)), Err(1_000 * SECOND + 1));
        assert_eq!(tokens.take(100, rate(1_000_000), Tick(11 * SECOND)), Ok(()));
        assert_eq!(tokens.take(100, None, Tick(11 * SECOND + 1)), Ok(()));
    }
}

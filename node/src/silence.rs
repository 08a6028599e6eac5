//! How long a peer has been silent.
//!
//! **Rule.** Upon each heartbeat that is due, look whether there was a sign of life since the last one. So many looks
//! in a row without any as the time-out has intervals, and the peer counts as down. Looks are counted, not time: while
//! this process does not run it cannot see a sign either.

/// Silence, in time-outs, after which a connection is given up and made anew. When a partition ends, TCP may stay
/// silent for as long again as the partition has lasted, since it tries ever more seldom; a new connection does not.
/// Short ones are not worth one.
const TIMEOUTS_MAX: u64 = 4;

/// What is known of one peer's silence.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    every_micros: u64,
    timeout_micros: u64,
    /// Looks since the last sign.
    looks: u64,
}

impl Silence {
    /// Of a peer that has just given a sign, and is looked at every so often.
    #[must_use]
    pub fn new(every_micros: u64, timeout_micros: u64) -> Self {
        Self { every_micros, timeout_micros, looks: 0 }
    }

    /// A heartbeat is due; the peer has given a sign since the last one, or not.
    pub fn look(&mut self, had_sign: bool) {
        self.looks = if had_sign { 0 } else { self.looks.saturating_add(1) };
    }

    /// True when the peer counts as down.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.every_micros.saturating_mul(self.looks) >= self.timeout_micros
    }

    /// True when the peer has been silent for so long that a new connection is worth trying.
    #[must_use]
    pub fn is_in_vain(&self) -> bool {
        self.every_micros.saturating_mul(self.looks) >= self.timeout_micros.saturating_mul(TIMEOUTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_down_after_as_many_looks_as_the_time_out_has_intervals_and_up_again_with_the_next_sign() {
        let mut silence = Silence::new(100, 250);
        let mut look = |had_sign| {
            silence.look(had_sign);
            (silence.is_long(), silence.is_in_vain())
        };
        assert_eq!([false, false, false].map(&mut look), [(false, false), (false, false), (true, false)]);
        assert_eq!([true, false].map(&mut look), [(false, false), (false, false)]);
        assert_eq!([false; 9].map(&mut look).last(), Some(&(true, true)));
    }
}

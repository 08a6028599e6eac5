//! Default deadlines: the defaults suit a network with short round trips, and are stretched when the round trip between
//! nodes is long.
//!
//! A deadline that a caller has given stays as it is.

/// The deadline of an operation that names none, in a near network, in microseconds.
pub const DEFAULT_MICROS: u64 = 2_000_000;

/// The longest round trip of a near network. Sixteen of them fit into the default deadline; a transaction takes six.
const NEAR_MICROS_MAX: u64 = DEFAULT_MICROS / 16;

/// Limits the default deadline to 30 seconds, which is what a node grants by default.
const FACTOR_MAX: u64 = 15;

/// Returns the length of a default wait of `micros` in a cluster with this round trip. For example, with 600 ms between
/// nodes, 2 seconds become 9.6.
#[must_use]
pub fn stretched(micros: u64, round_trip_micros: u64) -> u64 {
    match round_trip_micros.min(FACTOR_MAX * NEAR_MICROS_MAX) {
        ..=NEAR_MICROS_MAX => micros,
        far => (micros.saturating_mul(far) / NEAR_MICROS_MAX).max(micros),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_grows_with_a_far_network_up_to_a_limit() {
        let deadlines = [0, 125_000, 600_000, u64::MAX].map(|round_trip| stretched(DEFAULT_MICROS, round_trip));
        assert_eq!(deadlines, [2_000_000, 2_000_000, 9_600_000, 30_000_000]);
        assert_eq!(stretched(u64::MAX, 600_000), u64::MAX);
    }
}

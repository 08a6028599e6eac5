//! Predicts how likely a read is to show the last write, from the delays of messages alone.
//!
//! **Model** (PBS, the four delays called WARS). A write goes to all N home replicas and is acknowledged once W
//! replicas have answered. A read begins a time `t` after that acknowledgement and asks R replicas. The read is fresh
//! if its request reached one of the R replicas after the write had.
//!
//! ```text
//!                     commit      + t
//! writer    |------------|----------------------------------->
//!            \  write   / ack
//! replica     o--------o---------o----------------------o---->
//!                               / read                   \ reply
//! reader                       |--------------------------|-->
//! ```
//!
//! One node coordinates the write and one the read, each a home replica, drawn evenly and independently. A coordinator
//! reaches itself at once; it asks itself first, and then others at random.
//!
//! **How.** Monte Carlo from a seed. Each trial draws every delay from the samples and gives the least `t` with which
//! the read is fresh:
//!
//! ```text
//! needed = min over the R asked i of (write[i] - read[i]) - commit,   at least 0
//! ```
//!
//! P(fresh | t) is the share of trials with `needed <= t`. So one pass gives the whole curve, and it never falls. Its
//! standard error is at most `1 / (2 sqrt(trials))`: 0.16 percentage points with [`TRIALS`].
//!
//! **Limits of the model.**
//! - Delays are independent of each other and of the time. Really slow replicas are slow again and again.
//! - No message is lost and nobody is down; nothing is repaired, hinted or hedged. Faults make reads staler than
//!   predicted, repairs fresher.
//! - Samples should hold all that passes between sending and having: if a replica writes to its disk before it
//!   acknowledges, that is part of its `ack`. What is not in the samples is not in the curve.
//! - The read before a blind strict write delays its sending and its acknowledgement alike, so the curve is the same.
//! - There is one write. With another before it, a read that misses both counts once.
//!
//! Source: Bailis et al., Probabilistically Bounded Staleness for Practical Partial Quorums (VLDB 2012), sections 4 and
//! 5.

pub(crate) mod regions;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use crate::history::Nanos;

/// Trials that give a curve no eye can tell from the true one.
pub(crate) const TRIALS: u32 = 100_000;

/// The quorum sizes: how many replicas a key has, and how many a read and a write wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quorums {
    /// Home replicas (N).
    pub(crate) n: u8,
    /// Replicas that a read asks and waits for, from 1 to N.
    pub(crate) r: u8,
    /// Acknowledgements that a write waits for, from 1 to N.
    pub(crate) w: u8,
}

/// The measured one-way delays between nodes. The four lists may be the same. If one of them is empty, nothing is
/// predicted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delays {
    /// The times from the coordinator's sending of a write until the replica has the write.
    pub write: Vec<Nanos>,
    /// The times from a replica's having a write until the coordinator has the acknowledgement.
    pub ack: Vec<Nanos>,
    /// The times from the coordinator's sending of a read until the replica reads the key.
    pub read: Vec<Nanos>,
    /// The times from a replica's reading of the key until the coordinator has the reply.
    pub reply: Vec<Nanos>,
}

/// A predicted curve of P(fresh | t).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Prediction {
    /// For each trial, the least time after the acknowledgement at which a read is fresh. Ascending, and not empty.
    needed: Vec<Nanos>,
}

/// Predicts from delays; `None` if one of the four has no samples. The same seed gives the same prediction.
pub(crate) fn predict(delays: &Delays, quorums: Quorums, seed: u64) -> Option<Prediction> {
    let Quorums { n, r, w } = quorums;
    assert!((1..=n).contains(&w) && (1..=n).contains(&r), "quorums within their bounds");
    if [&delays.write, &delays.ack, &delays.read, &delays.reply].iter().any(|samples| samples.is_empty()) {
        return None;
    }
    let mut trial = Trial { draws: Draws(SplitMix64::seed_from_u64(seed)), arrivals: Vec::new(), acks: Vec::new() };
    let mut needed: Vec<Nanos> = (0..TRIALS).map(|_| trial.run(delays, quorums)).collect();
    needed.sort_unstable();
    Some(Prediction { needed })
}

impl Prediction {
    /// P(fresh | t), from 0 to 1.
    #[expect(clippy::cast_precision_loss, reason = "a rate for reports")]
    pub(crate) fn fresh_at(&self, t: Nanos) -> f64 {
        self.needed.partition_point(|needed| *needed <= t) as f64 / self.needed.len() as f64
    }

    /// Returns at most `steps + 2` points `(t, P(fresh | t))` that draw the curve with straight lines. The points
    /// ascend in both coordinates. The first is at time 0, and the last at the time from which every trial was fresh.
    pub(crate) fn points(&self, steps: usize) -> Vec<(Nanos, f64)> {
        let late = &self.needed[self.needed.partition_point(|needed| *needed == 0)..];
        let places = (1..=steps).map(|step| (late.len() * step / steps.max(1)).saturating_sub(1));
        let mut times: Vec<Nanos> =
            std::iter::once(0).chain(places.filter_map(|place| late.get(place).copied())).collect();
        times.extend(late.last());
        times.dedup();
        times.into_iter().map(|t| (t, self.fresh_at(t))).collect()
    }
}

/// A trial of one write and one read, with buffers that the next trial reuses.
struct Trial {
    draws: Draws,
    /// The time at which the write arrives at each replica.
    arrivals: Vec<Nanos>,
    acks: Vec<Nanos>,
}

impl Trial {
    fn run(&mut self, delays: &Delays, Quorums { n, r, w }: Quorums) -> Nanos {
        let (writer, reader) = (self.draws.below(n.into()), self.draws.below(n.into()));
        self.arrivals.clear();
        self.acks.clear();
        for replica in 0..u64::from(n) {
            let (arrival, ack) =
                if replica == writer { (0, 0) } else { (self.draws.of(&delays.write), self.draws.of(&delays.ack)) };
            self.arrivals.push(arrival);
            self.acks.push(arrival.saturating_add(ack));
        }
        let commit = *self.acks.select_nth_unstable(usize::from(w) - 1).1;
        let (mut needed, mut wanted, mut left) = (Nanos::MAX, u64::from(r) - 1, u64::from(n) - 1);
        for (replica, arrival) in (0..).zip(&self.arrivals) {
            let read = if replica == reader {
                0
            } else {
                // Every set of other replicas is equally likely: a replica is taken with the probability wanted / left.
                let is_asked = self.draws.below(left) < wanted;
                left -= 1;
                if !is_asked {
                    continue;
                }
                wanted -= 1;
                self.draws.of(&delays.read)
            };
            needed = needed.min(arrival.saturating_sub(read).saturating_sub(commit));
        }
        needed
    }
}

/// Random numbers from a seed.
struct Draws(SplitMix64);

impl Draws {
    /// A number below `bound`. Its bias is too small to show in a report.
    fn below(&mut self, bound: u64) -> u64 {
        let wide = u128::from(self.0.next_u64()) * u128::from(bound);
        u64::try_from(wide >> 64).expect("less than the bound")
    }

    fn of(&mut self, samples: &[Nanos]) -> Nanos {
        let place = self.below(samples.len() as u64);
        samples[usize::try_from(place).expect("less than a length")]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn same(samples: &[Nanos]) -> Delays {
        let [write, ack, read, reply] = std::array::from_fn(|_| samples.to_vec());
        Delays { write, ack, read, reply }
    }

    fn predicted(delays: &Delays, (n, r, w): (u8, u8, u8)) -> Prediction {
        predict(delays, Quorums { n, r, w }, 7).expect("there are samples")
    }

    /// With N = 3, R = W = 1 and a delay of 10 for every message, the reader is the writer in a third of the trials,
    /// and the read is fresh at once. Otherwise the read must wait for the write to arrive.
    #[test]
    fn a_read_elsewhere_waits_for_the_write() {
        let curve = predicted(&same(&[10]), (3, 1, 1));
        let third = curve.fresh_at(0);
        assert!((third - 1.0 / 3.0).abs() < 0.02, "{third}");
        assert_eq!((curve.fresh_at(9).to_bits(), curve.fresh_at(10).to_bits()), (third.to_bits(), 1.0_f64.to_bits()));
        assert_eq!(curve.points(8), [(0, third), (10, 1.0)]);
    }

    /// N = 2, W = 1, R = 1, acks and reads at once; the write takes 0 or 100. Stale at 50: the reader is not the writer
    /// (1/2) and the write is slow (1/2).
    #[test]
    fn slow_writes_are_as_likely_as_their_samples() {
        let delays = Delays { write: vec![0, 100], ..same(&[0]) };
        let curve = predicted(&delays, (2, 1, 1));
        assert!((curve.fresh_at(50) - 0.75).abs() < 0.02, "{}", curve.fresh_at(50));
        assert_eq!(curve.fresh_at(100).to_bits(), 1.0_f64.to_bits());
    }

    #[test]
    fn without_samples_nothing_is_predicted() {
        assert_eq!(predict(&Delays { read: Vec::new(), ..same(&[1]) }, Quorums { n: 3, r: 1, w: 1 }, 1), None);
    }

    proptest! {
        #[test]
        fn overlapping_quorums_are_always_fresh(
            samples in prop::collection::vec(0_u64..1_000, 1..20), n in 1_u8..6, r in 1_u8..6, w in 1_u8..6, seed: u64,
        ) {
            let (r, w) = (r.min(n), w.min(n));
            let curve = predict(&same(&samples), Quorums { n, r, w }, seed).expect("there are samples");
            if r + w > n {
                prop_assert_eq!(curve.fresh_at(0).to_bits(), 1.0_f64.to_bits());
            }
            let points = curve.points(10);
            prop_assert!(points.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1), "{:?}", points);
            prop_assert!(points.len() <= 12 && points[0].0 == 0);
            prop_assert_eq!(points.last().expect("the first").1.to_bits(), 1.0_f64.to_bits());
        }

        /// More replies and more acknowledgements do no harm.
        #[test]
        fn stricter_quorums_are_not_staler(samples in prop::collection::vec(0_u64..1_000, 1..20), t in 0_u64..1_000) {
            let at = |r, w| predicted(&same(&samples), (4, r, w)).fresh_at(t);
            prop_assert!(at(2, 1) >= at(1, 1) - 0.02);
            prop_assert!(at(1, 2) >= at(1, 1) - 0.02);
        }
    }
}

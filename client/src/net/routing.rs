//! Routing: which coordinators an operation tries, in which order.
//!
//! **Promise.** Every replica of the key is a candidate. So are a few other nodes, because any node can coordinate. A
//! node that failed lately comes last, but stays a candidate. With regions, only the local replicas count as replicas
//! here. Far ones come first among the other nodes, so some may be left out.
//!
//! **Rules.**
//! - *Among replicas that answer*: draw two, and ask the clearly faster one first. If they are about equally fast, the
//!   draw decides. Once in a while the draw alone decides, so that a node that was slow once is measured again.
//! - *For a client that knows its zone*: the replicas in that zone come first, if they answer.
//! - *For reads with affinity*, as in the Python package: the first of the two is the same node for a short while.
//! - *For linearizable operations* instead: the replicas that answer, in ring order. All clients then use the same
//!   coordinator, which batches the operations on a key. Two proposers would compete. Any other node works too, only
//!   slower.
//! - *Then* other nodes that answer, in ring order.
//! - *Then* replicas that failed lately, then other nodes that did.
//!
//! Sources: Mitzenmacher, *The Power of Two Choices in Randomized Load Balancing* (2001).

use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_ring::NodeId;
use smallvec::SmallVec;

/// The maximum number of candidate coordinators that are not replicas. These nodes only forward, so a few are enough.
const OTHERS_MAX: usize = 4;

/// How many times slower a node must be to be passed over.
const CLEARLY_SLOWER: u64 = 2;

/// Routing ignores the known latencies for one operation in this many.
const EXPLORE_ONE_IN: u64 = 64;

/// How long a client with affinity keeps its preferred coordinators.
const AFFINITY_MICROS: u64 = 10_000;

/// The health of a node, as routing sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The node answers. `micros` is its usual latency in microseconds, zero while unknown.
    Answers { micros: u64 },
    /// The node failed lately.
    Failing,
}

impl Standing {
    pub(crate) fn answers(self) -> bool {
        matches!(self, Self::Answers { .. })
    }

    fn is_clearly_slower_than(self, other: Self) -> bool {
        match (self, other) {
            (Self::Answers { micros }, Self::Answers { micros: others }) => {
                micros > others.saturating_mul(CLEARLY_SLOWER)
            }
            (Self::Failing, _) | (_, Self::Failing) => false,
        }
    }
}

/// Replicas with their health. Other operations may change a node's health at any time, so routing reads the health
/// only once.
type Seen<T> = SmallVec<(T, Standing), 4>;

/// Orders the candidates of one operation; `draw` is a fresh random number.
pub(crate) fn order<T: Copy>(
    replicas: &[T],
    others: impl IntoIterator<Item = T>,
    standing: impl Fn(T) -> Standing,
    draw: u64,
) -> Vec<T> {
    let (spread, explore) = (draw >> 32, draw & 0xffff_ffff);
    let start = usize::try_from(spread % replicas.len().max(1) as u64).expect("less than the number of homes");
    let (mut answering, failing) = replicas_from(start, replicas, &standing);
    if let [(_, first), (_, second), ..] = answering[..]
        && first.is_clearly_slower_than(second)
        && !explore.is_multiple_of(EXPLORE_ONE_IN)
    {
        answering.swap(0, 1);
    }
    ranked(answering, failing, others, standing)
}

/// Changes a random draw so that routing begins with the current favourite replica, chosen by rendezvous hashing.
pub(crate) fn with_affinity(draw: u64, replicas: impl Iterator<Item = NodeId>, seed: u64, now_micros: u64) -> u64 {
    let favourite = replicas.zip(0_u64..).max_by_key(|(node, _)| {
        let mut hasher = DefaultHasher::new();
        (seed, now_micros / AFFINITY_MICROS, node).hash(&mut hasher);
        hasher.finish()
    });
    favourite.map_or(draw, |(_, index)| index << 32 | draw & 0xffff_ffff)
}

/// Orders the candidates of one linearizable operation.
pub(crate) fn in_ring_order<T: Copy>(
    replicas: &[T],
    others: impl IntoIterator<Item = T>,
    standing: impl Fn(T) -> Standing,
) -> Vec<T> {
    let (answering, failing) = replicas_from(0, replicas, &standing);
    ranked(answering, failing, others, standing)
}

/// Splits the replicas, rotated to begin at `start`, into those that answer and those that failed lately.
fn replicas_from<T: Copy>(start: usize, replicas: &[T], standing: impl Fn(T) -> Standing) -> (Seen<T>, Seen<T>) {
    let drawn = replicas[start..].iter().chain(&replicas[..start]);
    drawn.map(|node| (*node, standing(*node))).partition(|(_, standing)| standing.answers())
}

/// Orders replicas and other nodes. Those that failed lately come last.
fn ranked<T: Copy>(
    answering: Seen<T>,
    failing: Seen<T>,
    others: impl IntoIterator<Item = T>,
    standing: impl Fn(T) -> Standing,
) -> Vec<T> {
    let (others_answering, others_failing): (Vec<T>, Vec<T>) =
        others.into_iter().partition(|node| standing(*node).answers());
    let others_left = OTHERS_MAX - others_answering.len().min(OTHERS_MAX);
    let nodes = |seen: Seen<T>| seen.into_iter().map(|(node, _)| node);
    let first = nodes(answering).chain(others_answering.into_iter().take(OTHERS_MAX));
    first.chain(nodes(failing)).chain(others_failing.into_iter().take(others_left)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOMES: [u8; 3] = [1, 2, 3];

    fn even(_: u8) -> Standing {
        Standing::Answers { micros: 500 }
    }

    /// How often each replica comes first, over draws that cover every start, with and without exploring.
    fn firsts(standing: impl Fn(u8) -> Standing) -> [usize; 4] {
        let mut counts = [0; 4];
        for spread in 0..30u64 {
            for explore in 0..EXPLORE_ONE_IN {
                counts[usize::from(order(&HOMES, [], &standing, spread << 32 | explore)[0])] += 1;
            }
        }
        counts
    }

    #[test]
    fn affinity_keeps_one_node_for_all_keys_and_then_moves_on() {
        let first = |replicas: [u64; 3], now| {
            let draw = with_affinity(rand::random(), replicas.into_iter().map(NodeId), 7, now);
            order(&replicas, [], |_| Standing::Answers { micros: 0 }, draw)[0]
        };
        let moments = || (0..100).map(|period| period * AFFINITY_MICROS);
        assert!(moments().all(|now| first([1, 2, 3], now) == first([3, 1, 2], now + AFFINITY_MICROS - 1)));
        assert!((1..=3).all(|node| moments().any(|now| first([1, 2, 3], now) == node)));
    }

    #[test]
    fn equals_share_the_load() {
        let [_, a, b, c] = firsts(even);
        assert!(a == b && b == c, "{a} {b} {c}");
    }

    /// Other operations change a node's health while the router reads it. That once caused a panic.
    #[test]
    fn every_home_is_a_candidate_once_however_nodes_stand_from_look_to_look() {
        for pattern in 0..1_u32 << 12 {
            let looks = std::cell::Cell::new(0);
            let flickering = |_: u8| {
                let look = looks.replace(looks.get() + 1);
                if pattern >> (look % 12) & 1 == 0 {
                    Standing::Failing
                } else {
                    Standing::Answers { micros: 1 << look }
                }
            };
            for draw in [1, 1 << 32 | 1, 2 << 32 | 1] {
                let mut ordered = order(&HOMES, [], flickering, draw);
                ordered.sort_unstable();
                assert_eq!(ordered, HOMES, "pattern {pattern:b}, draw {draw:x}");
            }
            let mut ordered = in_ring_order(&HOMES, [], flickering);
            ordered.sort_unstable();
            assert_eq!(ordered, HOMES, "pattern {pattern:b}");
        }
    }

    #[test]
    fn linearizable_operations_go_to_the_first_home_that_answers() {
        assert_eq!(in_ring_order(&HOMES, [7], even), [1, 2, 3, 7]);
        let slow = |node| Standing::Answers { micros: if node == 1 { 5_000 } else { 500 } };
        assert_eq!(in_ring_order(&HOMES, [7], slow)[0], 1, "clients that disagree on who is fast would compete");
        assert_eq!(
            in_ring_order(&HOMES, [7], |node| if node == 1 { Standing::Failing } else { even(node) }),
            [2, 3, 7, 1]
        );
    }

    #[test]
    fn a_slow_home_is_passed_over_but_not_forgotten() {
        let [_, _, slow, _] = firsts(|node| Standing::Answers { micros: if node == 2 { 5_000 } else { 500 } });
        assert_eq!(slow, 30 / 3, "only when exploring");
    }

    #[test]
    fn a_node_that_was_never_measured_counts_as_fast() {
        let [_, _, unknown, _] = firsts(|node| Standing::Answers { micros: if node == 2 { 0 } else { 500 } });
        assert!(unknown > 30 * 64 / 2);
    }

    #[test]
    fn a_failing_home_comes_after_other_nodes_and_is_still_tried() {
        let failing = |node| if node == 2 { Standing::Failing } else { even(node) };
        for spread in 0..6u64 {
            let ordered = order(&HOMES, [7, 8], failing, spread << 32 | 1);
            assert_eq!(ordered.len(), 5);
            assert_eq!(ordered[2..], [7, 8, 2]);
        }
    }

    #[test]
    fn other_nodes_are_few() {
        assert_eq!(order(&HOMES, [10, 11, 12, 13, 14, 15, 16], even, 1).len(), HOMES.len() + OTHERS_MAX);
    }

    #[test]
    fn somebody_is_asked_even_if_everybody_fails() {
        assert_eq!(order(&HOMES, [7], |_| Standing::Failing, 1 << 32), [2, 3, 1, 7]);
    }
}

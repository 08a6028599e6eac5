//! Node capacity: how many copies of partitions a node may take, and how the copies spread over zones.
//!
//! A node's *share* is the number of copies that it would hold in a perfectly balanced ring. Its *capacity* is a limit
//! a little above the share.
//!
//! **Promise.** Without zones no node holds more than ceil(1.1 x its share) copies, and two more beyond 16
//! nodes: there a node has so few copies that a tight capacity would move too many. Shares are proportional to weights,
//! but no node can hold a partition twice. With zones the same holds among the nodes of a zone, and among the nodes of
//! all zones that are free to take their proportional share.
//!
//! **Rules.** A partition with N copies in a ring of Z zones lies in min(N, Z) of them.
//! - Without any zone configured every node is a zone of its own, and the rule says no more than *distinct nodes*.
//! - A zone's share is proportional to the weight of its nodes, except where the rule forces another: with Z >= N a
//!   zone takes at most one copy of each partition, with Z < N at least one, and never more than it has nodes. What
//!   such a zone takes less or more, the others share in proportion.
//! - The nodes of a zone divide its share in the same way: each takes at most one copy of a partition.
//! - A node's capacity is ceil(1.1 x its share + its slack). The factor is that of the ring's [`Headroom`].
//!
//! An [even](Headroom::is_even) ring has two more rules:
//! - No zone takes more copies of a partition than the fullest zone must. Five copies in three zones lie 2+2+1.
//! - Beyond 50 nodes, a node holds at most 1.15 times its share, or its share rounded up if that is more.
//!
//! **Invariant.** If every node takes its share, fractions of copies keep all capacities and the zone rule; then, by
//! the integrality theorem for network flows, whole copies can keep them too.
//!
//! Sources: Mirrokni, Thorup, Zadimoghaddam 2018 (consistent hashing with bounded loads).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::node::{Member, Weight, Zone};

/// The headroom: how much a node may hold beyond its share, in thousandths of that share. The headroom is 100 unless
/// that would have moved too many copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Headroom {
    /// The thousandths, plus [`EVEN`] in an even ring.
    code: u8,
    /// Whether members get no slack. This flag is never stored or sent, so a ring that was decoded has slack.
    #[serde(skip)]
    is_without_slack: bool,
}

/// What the code of an even ring's headroom has more. Every release can decode such a ring.
const EVEN: u8 = 101;

/// The least and the most headroom, in thousandths.
const PERMILLE: RangeInclusive<u8> = 50..=150;

/// Up to this many members, each has so many copies that it needs no slack.
const FEW_MEMBERS: usize = 16;

/// Up to this many members, an even ring keeps its slack, without which a join can move over 1.5 times the ideal.
const MANY_MEMBERS: usize = 50;

impl Default for Headroom {
    fn default() -> Self {
        Self::of(100)
    }
}

impl Headroom {
    /// The usual one, without the slack that members have beyond 16. Data directories of format 1 were placed so.
    pub const WITHOUT_SLACK: Self = Self { code: 100, is_without_slack: true };

    fn of(permille: u8) -> Self {
        Self { code: permille, is_without_slack: false }
    }

    /// Whether the ring spreads copies evenly over zones and nodes. Rings of 0.1.3 and before do not.
    pub fn is_even(self) -> bool {
        self.code > *PERMILLE.end()
    }

    /// Returns the same headroom for a ring that is even, or is not.
    #[must_use]
    pub fn evened(self, is_even: bool) -> Self {
        Self { code: self.permille().saturating_add(if is_even { EVEN } else { 0 }), ..self }
    }

    /// Returns the usual headroom for a ring of the same kind.
    pub(crate) fn usual(self) -> Self {
        Self::default().evened(self.is_even())
    }

    fn permille(self) -> u8 {
        if self.is_even() { self.code - EVEN } else { self.code }
    }

    /// Returns all headrooms for a ring of the same kind: the usual one, then whole percents by their distance from the
    /// usual one, then the values in between.
    pub(crate) fn alternatives(self) -> impl Iterator<Item = Self> {
        let mut all: Vec<u8> = PERMILLE.collect();
        all.sort_by_key(|headroom| (headroom % 10 != 0, headroom.abs_diff(100)));
        all.into_iter().map(move |permille| Self::of(permille).evened(self.is_even()))
    }
}

/// The number of parts into which a copy is divided when slack is counted.
const SLACK_PARTS: u64 = 1 << 10;

/// Returns the slack that a member may take beyond its share and headroom, in parts of a copy: none up to 16 members,
/// one to two copies from 40 on. The slack differs by id, so that a join does not lower the capacity of all members at
/// once.
fn slack(member: &Member, members: usize) -> u64 {
    let own = member.id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLACK_PARTS.ilog2());
    (SLACK_PARTS + own) * members.saturating_sub(FEW_MEMBERS).min(24) as u64 / 24
}

/// The zones of a membership, numbered.
pub(crate) struct Zones {
    /// Zone of each member.
    of: Vec<usize>,
    /// Number of members in each zone.
    sizes: Vec<usize>,
    /// Weight of each member.
    weights: Vec<Weight>,
    /// The [`slack`] of each member.
    slacks: Vec<u64>,
    headroom: Headroom,
}

/// How many copies of each partition somebody takes, on average: a fraction.
#[derive(Clone, Copy, PartialEq)]
struct Share {
    copies: u64,
    of: u64,
}

/// A zone or node that takes a share by weight, within bounds.
struct Taker {
    weight: u64,
    least: u64,
    most: u64,
}

impl Zones {
    /// Numbers the zones. If no member names a zone, every member is its own zone. Otherwise the members that name none
    /// share one zone.
    pub(crate) fn new(members: &[Member], headroom: Headroom) -> Self {
        let weights = members.iter().map(|member| member.weight).collect();
        let slack = |member| if headroom.is_without_slack { 0 } else { slack(member, members.len()) };
        let slacks = members.iter().map(slack).collect();
        if members.iter().all(|member| member.zone.is_none()) {
            return Zones {
                of: (0..members.len()).collect(),
                sizes: vec![1; members.len()],
                weights,
                slacks,
                headroom,
            };
        }
        let mut sizes_by_zone: BTreeMap<Option<&Zone>, usize> = BTreeMap::new();
        for member in members {
            *sizes_by_zone.entry(member.zone.as_ref()).or_default() += 1;
        }
        let names: Vec<Option<&Zone>> = sizes_by_zone.keys().copied().collect();
        let of = members
            .iter()
            .map(|member| names.binary_search(&member.zone.as_ref()).expect("every zone was counted"))
            .collect();
        Zones { of, sizes: sizes_by_zone.into_values().collect(), weights, slacks, headroom }
    }

    /// Returns the number of zones in which a partition with `replicas` copies lies.
    pub(crate) fn spread(&self, replicas: usize) -> usize {
        replicas.min(self.sizes.len())
    }

    /// Returns the most copies of a partition that one zone may take.
    pub(crate) fn most_in_one(&self, replicas: usize) -> usize {
        let suffices = |most: &usize| self.sizes.iter().map(|size| size.min(most)).sum::<usize>() >= replicas;
        (1..replicas).find(suffices).filter(|_| self.headroom.is_even()).unwrap_or(usize::MAX)
    }

    /// How many of these members are in the zone of `member`.
    pub(crate) fn beside(&self, member: usize, members: impl Iterator<Item = usize>) -> usize {
        members.filter(|other| self.of[*other] == self.of[member]).count()
    }

    /// How many different zones these members are in.
    pub(crate) fn distinct(&self, members: impl Iterator<Item = usize> + Clone) -> usize {
        let seen_before =
            |at, member: usize| members.clone().take(at).any(|earlier| self.of[earlier] == self.of[member]);
        members.clone().enumerate().filter(|&(at, member)| !seen_before(at, member)).count()
    }

    /// Weight of each member.
    pub(crate) fn weights(&self) -> &[Weight] {
        &self.weights
    }

    /// The most copies that each member may take.
    pub(crate) fn capacities(&self, partitions: usize, replicas: usize) -> Vec<usize> {
        let weight = |member: usize| u64::from(self.weights[member].get());
        let members: Vec<Vec<usize>> = {
            let mut members = vec![Vec::new(); self.sizes.len()];
            self.of.iter().enumerate().for_each(|(member, &zone)| members[zone].push(member));
            members
        };
        let (zones_suffice, most_in_one) = (self.sizes.len() >= replicas, self.most_in_one(replicas));
        let zone = |members: &Vec<usize>| Taker {
            weight: members.iter().copied().map(weight).sum(),
            least: u64::from(!zones_suffice),
            most: if zones_suffice { 1 } else { members.len().min(most_in_one) as u64 },
        };
        let shares = divide(Share { copies: replicas as u64, of: 1 }, members.iter().map(zone).collect());
        let mut capacities = vec![0; self.of.len()];
        for (members, share) in members.iter().zip(shares) {
            let takers = members.iter().map(|&member| Taker { weight: weight(member), least: 0, most: 1 });
            for (&member, share) in members.iter().zip(divide(share, takers.collect())) {
                capacities[member] = self.capacity(member, share, partitions);
            }
        }
        capacities
    }

    fn capacity(&self, member: usize, Share { copies, of }: Share, partitions: usize) -> usize {
        let whole = u128::from(SLACK_PARTS);
        let parts = |permille: u8| {
            let parts = (1_000 + u128::from(permille)) * partitions as u128 * u128::from(copies) * whole;
            parts.div_ceil(1_000 * u128::from(of))
        };
        let mut capacity = (parts(self.headroom.permille()) + u128::from(self.slacks[member])).div_ceil(whole);
        if self.headroom.is_even() && self.of.len() > MANY_MEMBERS {
            capacity = capacity.min(parts(*PERMILLE.end()) / whole).max(parts(0).div_ceil(whole));
        }
        usize::try_from(capacity).expect("little more than there are partitions")
    }
}

/// Divides a share by weight. A taker whose part is out of bounds gets its bound, and the others divide the
/// rest. The bounds admit a division.
fn divide(Share { mut copies, of }: Share, takers: Vec<Taker>) -> Vec<Share> {
    let mut shares = vec![None; takers.len()];
    while shares.contains(&None) {
        let free = || takers.iter().enumerate().filter(|(at, _)| shares[*at].is_none());
        let total: u64 = free().map(|(_, taker)| taker.weight).sum();
        // What a bound adds to the share by weight, in parts of `of * total`.
        let added = |taker: &Taker| {
            let by_weight = copies * taker.weight;
            by_weight.clamp(taker.least * of * total, taker.most * of * total).cast_signed() - by_weight.cast_signed()
        };
        // If the bounds add more than they take away, only the takers that would get too little are sure to end at
        // their bound. If the bounds take away more, only the takers that would get too much are.
        let sum: i64 = free().map(|(_, taker)| added(taker)).sum();
        let is_sure = |taker: &Taker| sum == 0 || added(taker).signum() == sum.signum();
        let settled: Vec<(usize, Share)> = free()
            .filter(|(_, taker)| is_sure(taker))
            .map(|(at, taker)| match added(taker) {
                0 => (at, Share { copies: copies * taker.weight, of: of * total }),
                1.. => (at, Share { copies: taker.least, of: 1 }),
                _ => (at, Share { copies: taker.most, of: 1 }),
            })
            .collect();
        if sum != 0 {
            copies -= settled.iter().map(|(_, share)| share.copies * of).sum::<u64>();
        }
        settled.into_iter().for_each(|(at, share)| shares[at] = Some(share));
    }
    shares.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::NodeId;

    /// Builds zones with one member for each letter. The letter is the member's zone, and a dot means no zone.
    fn zones(letters: &str) -> Zones {
        let zone = |letter: char| (letter != '.').then(|| Zone::new(letter).expect("one byte"));
        let members: Vec<Member> = letters
            .chars()
            .zip(0..)
            .map(|(letter, id)| Member { zone: zone(letter), ..Member::new(NodeId(id)) })
            .collect();
        Zones::new(&members, crate::Headroom::default())
    }

    fn weighed(letters: &str, weights: &[u16]) -> Zones {
        let weights = weights.iter().map(|&weight| Weight::new(weight).expect("in range")).collect();
        Zones { weights, ..zones(letters) }
    }

    #[test]
    fn copies_go_by_weight_as_far_as_a_node_can_hold_them() {
        // Shares of 1 copy: 1/4, 1/4, 1/2.
        assert_eq!(weighed("...", &[100, 100, 200]).capacities(100, 1), [28, 28, 55]);
        // n3 would hold each partition 1.5 times; what it cannot take, the others share.
        assert_eq!(weighed("...", &[100, 100, 600]).capacities(100, 2), [55, 55, 110]);
        // Within zones: each holds every partition once.
        assert_eq!(weighed("aabb", &[100, 300, 1, 1]).capacities(100, 2), [28, 83, 55, 55]);
        // Two zones, three copies. One node cannot take two of them, however heavy it is.
        assert_eq!(weighed("abb", &[1_000, 1, 1]).capacities(100, 3), [110, 110, 110]);
        assert_eq!(weighed("aabbb", &[1_000, 1_000, 1, 1, 1]).capacities(100, 4), [110, 110, 74, 74, 74]);
    }

    #[test]
    fn without_zones_capacity_is_a_tenth_above_the_mean_rounded_up() {
        assert_eq!(zones(".....").capacities(64, 3), [43; 5]); // mean 38.4
        assert_eq!(zones("....").capacities(40, 1), [11; 4]); // mean 10: exactly 11, no float rounds it to 12
        assert_eq!(zones("...").capacities(1, 1), [1; 3]);
    }

    #[test]
    fn equal_zones_have_the_capacity_of_no_zones() {
        assert_eq!(zones("aabbcc").capacities(256, 3), zones("......").capacities(256, 3));
        assert_eq!(zones("aabb").capacities(256, 3), zones("....").capacities(256, 3));
    }

    #[test]
    fn lone_node_of_a_zone_has_room_for_every_partition() {
        // Three copies in three zones: each zone holds every partition once.
        assert_eq!(zones("abbccc").capacities(100, 3), [110, 55, 55, 37, 37, 37]);
    }

    #[test]
    fn zone_takes_at_most_one_copy_while_there_are_zones_enough() {
        // Two copies, zones of 5, 1 and 1: half of a proportional share is all that `a` may take; b and c share the
        // rest.
        assert_eq!(zones("aaaaabc").capacities(100, 2), [22, 22, 22, 22, 22, 55, 55]);
    }

    #[test]
    fn zone_takes_at_least_one_copy_when_zones_are_few() {
        // Three copies, zones of 5 and 1: b is forced to one, a takes two.
        assert_eq!(zones("aaaaab").capacities(100, 3), [44, 44, 44, 44, 44, 110]);
    }

    #[test]
    fn members_without_a_zone_share_one_if_others_have_one() {
        assert_eq!(zones("a..").distinct([0, 1, 2].into_iter()), 2);
        assert_eq!(zones("...").distinct([0, 1, 2].into_iter()), 3);
        assert_eq!(zones("aab").distinct([0, 1].into_iter()), 1);
        assert_eq!(zones("aab").spread(3), 2);
        assert_eq!(zones("...").spread(2), 2);
    }

    #[test]
    fn capacities_have_room_for_every_copy() {
        for letters in ["a", "ab", "aab", "aaab", "abbcccc", "aaaaabbbccd", "..ab", "abcdefg", "aaaaaaab"] {
            for replicas in 1..=letters.len().min(7) {
                for partitions in [1, 2, 64, 256] {
                    let capacities = zones(letters).capacities(partitions, replicas);
                    let room: usize = capacities.iter().map(|&capacity| capacity.min(partitions)).sum();
                    assert!(room >= partitions * replicas, "{letters} {replicas} {partitions}: {capacities:?}");
                }
            }
        }
    }
}

//! Quorum tally: counts the answers of replicas, with a three-valued result.
//!
//! A replica counts once, however often it answers. Other nodes do not count. During rebalancing, the old and the new
//! preference list each need a quorum.
//!
//! Source: etcd's raft quorum package takes the same shape: pending, won or lost.

use quorate_ring::{NodeId, Places, PreferenceList};
use smallvec::SmallVec;

use crate::defect::Defect;
use crate::options::Options;
use crate::quorum::level::{Access, InvalidLevel, Level, majority};

/// A list of some replicas of a key, which usually needs no allocation.
pub type Nodes = SmallVec<NodeId, 4>;

/// How many replicas must take part: of the old and of the new preference list, which are usually the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Needed {
    counts: [u8; 2],
    /// The replicas that count in each list.
    among: [Places; 2],
    /// Whether each region needs a majority too.
    in_each_region: bool,
}

impl Needed {
    /// Returns the requirement of more than half of the replicas.
    #[must_use]
    pub fn majority(homes: &PreferenceList) -> Self {
        Self::by(homes, |replicas| replicas / 2 + 1)
    }

    /// Requires the number of replicas that `rule` gives for the length of each preference list.
    pub(crate) fn by(homes: &PreferenceList, rule: impl Fn(u8) -> u8) -> Self {
        Self { counts: homes.halves().map(Places::count).map(rule), among: homes.halves(), in_each_region: false }
    }

    /// Returns the replicas that a level needs, in each region if the level counts by region.
    ///
    /// # Errors
    /// The level is invalid for these replicas, as in [`Needed::of`] and [`Needed::by_region`].
    pub fn at(level: Level, access: Access, homes: &PreferenceList) -> Result<Self, InvalidLevel> {
        if level.is_regional() {
            Self::by_region(level, homes, Options::default())
        } else {
            Self::of(level, access, homes)
        }
    }

    /// The majorities of a level that counts by region. For any other level, a majority of all replicas.
    ///
    /// # Errors
    /// [`InvalidLevel::NoRegion`] for `local_quorum` without a region, if the replicas are placed by region.
    pub fn by_region(level: Level, homes: &PreferenceList, options: Options) -> Result<Self, InvalidLevel> {
        let most = |places: Places| majority(places.count()).min(places.count());
        let of_all = Self::majority(homes);
        match level {
            Level::LocalQuorum if homes.has_regions() => Err(InvalidLevel::NoRegion),
            Level::LocalQuorumIn(region) => {
                let needs_both = !options.has(Defect::EmptyHalfIsMet) || homes.regions().all(|it| it != region);
                let among = if needs_both { homes.local(region) } else { homes.in_region(region) };
                Ok(Self { counts: among.map(most), among, in_each_region: false })
            }
            Level::EachQuorum => {
                let counts = [0, 1].map(|half| homes.regions().map(|it| most(homes.in_region(it)[half])).sum());
                Ok(Self { counts, in_each_region: !options.has(Defect::EachQuorumBySum), ..of_all }.max(of_all))
            }
            _ => Ok(of_all),
        }
    }

    /// Whether some replicas do not count. Such a quorum need not overlap a majority of all replicas.
    #[must_use]
    pub fn is_local(self, homes: &PreferenceList) -> bool {
        self.among != homes.halves()
    }

    /// Whether a replica counts.
    #[must_use]
    pub fn includes(self, homes: &PreferenceList, node: NodeId) -> bool {
        homes.position(node).is_some_and(|place| self.among.iter().any(|among| among.contains(place)))
    }

    /// How many replicas take part and count, as shown to users: of the old or the new list, whichever are fewer.
    pub fn shown_count(self, homes: &PreferenceList, takes_part: impl Fn(NodeId) -> bool) -> usize {
        let [old, new] = self.counted(homes, indexes(homes, takes_part));
        old.min(new).into()
    }

    /// How many of these replicas count in each list. A region cannot make up for another that needs a majority.
    fn counted(self, homes: &PreferenceList, places: Places) -> [u8; 2] {
        [0, 1].map(|half| {
            let surplus = |region| {
                let own: Places = homes.in_region(region)[half];
                places.and(own).count().saturating_sub(majority(own.count()))
            };
            let surplus: u8 = if self.in_each_region { homes.regions().map(surplus).sum() } else { 0 };
            places.and(self.among[half]).count() - surplus
        })
    }

    /// Requires all replicas.
    #[must_use]
    pub fn all(homes: &PreferenceList) -> Self {
        Self::by(homes, |replicas| replicas)
    }

    /// Requires the number of replicas that `level` needs for `access`.
    ///
    /// # Errors
    /// [`InvalidLevel`] if the level does not exist for this access or this many replicas.
    pub fn of(level: Level, access: Access, homes: &PreferenceList) -> Result<Self, InvalidLevel> {
        let [old, new] = homes.halves().map(|half| level.needed(access, half.count()));
        Ok(Self { counts: [old?, new?], among: homes.halves(), in_each_region: false })
    }

    /// Returns the stricter of two requirements, for each preference list.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self { counts: [0, 1].map(|half| self.counts[half].max(other.counts[half])), ..self }
    }

    /// Returns the number of needed replicas that users are shown.
    #[must_use]
    pub fn count(self) -> u8 {
        self.counts[0].max(self.counts[1])
    }

    /// Whether the replicas for which `takes_part` is true are enough for the quorum.
    pub fn is_met(self, homes: &PreferenceList, takes_part: impl Fn(NodeId) -> bool) -> bool {
        self.is_met_by(homes, indexes(homes, takes_part))
    }

    fn is_met_by(self, homes: &PreferenceList, places: Places) -> bool {
        let [old, new] = self.counted(homes, places);
        old >= self.counts[0] && new >= self.counts[1]
    }
}

fn indexes(homes: &PreferenceList, takes_part: impl Fn(NodeId) -> bool) -> Places {
    let mut indexes = Places::default();
    homes.iter().enumerate().filter(|(_, node)| takes_part(*node)).for_each(|(index, _)| {
        indexes.insert(index);
    });
    indexes
}

/// How many replicas take part, as shown to users: of the old or of the new preference list, whichever are fewer.
#[must_use]
pub fn shown_count(homes: &PreferenceList, takes_part: impl Fn(NodeId) -> bool) -> usize {
    Needed::all(homes).shown_count(homes, takes_part)
}

/// Whether a quorum is reached, out of reach, or still pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Progress {
    /// Neither reached nor out of reach.
    Pending,
    /// Enough replicas said yes.
    Met,
    /// Too few replicas are left that could still say yes.
    Lost,
}

/// A count of the replicas of a key that have said yes, and of those that never will.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tally {
    homes: PreferenceList,
    needed: Needed,
    yes: Places,
    no: Places,
    /// The yeses from the old and from the new preference list.
    counts: [u8; 2],
    options: Options,
}

impl Tally {
    /// Starts a count that `needed` of `homes` must meet.
    #[must_use]
    pub fn new(homes: PreferenceList, needed: Needed, options: Options) -> Self {
        Self { homes, needed, yes: Places::default(), no: Places::default(), counts: [0; 2], options }
    }

    /// Counts a yes. A yes overrides an earlier no of the same replica; other nodes do not count.
    pub fn yes(&mut self, node: NodeId) {
        let Some(index) = self.homes.position(node) else { return };
        self.no.remove(index);
        let is_repeat = !self.yes.insert(index);
        if is_repeat && !self.options.has(Defect::QuorumCountedByMessages) {
            return;
        }
        if self.needed.in_each_region {
            self.counts = self.needed.counted(&self.homes, self.yes);
            return;
        }
        let counts_once = !self.options.has(Defect::NodeTwiceOnPreferenceList);
        for (count, half) in self.counts.iter_mut().zip(self.needed.among) {
            *count = count.saturating_add(u8::from(half.contains(index) || !counts_once));
        }
    }

    /// Takes back a replica's yes.
    pub fn retract(&mut self, node: NodeId) {
        let others = Nodes::from_iter(self.homes.iter().filter(|it| *it != node && self.has(*it)));
        (self.yes, self.counts) = Default::default();
        others.into_iter().for_each(|it| self.yes(it));
    }

    /// Counts a no, unless the replica has said yes.
    pub fn no(&mut self, node: NodeId) {
        if let Some(index) = self.homes.position(node).filter(|index| !self.yes.contains(*index)) {
            self.no.insert(index);
        }
    }

    /// Whether the replica has said yes.
    #[must_use]
    pub fn has(&self, node: NodeId) -> bool {
        self.homes.position(node).is_some_and(|index| self.yes.contains(index))
    }

    /// Returns the replicas that have said neither yes nor no.
    pub fn open(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_open = |index: usize| !self.yes.contains(index) && !self.no.contains(index);
        self.homes.iter().enumerate().filter(move |(index, _)| is_open(*index)).map(|(_, node)| node)
    }

    /// Number of replicas that said yes, as shown to users.
    #[must_use]
    pub fn count(&self) -> usize {
        usize::from(self.counts[0].min(self.counts[1]))
    }

    /// Whether no replica has said yes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.yes == Places::default()
    }

    /// Returns whether the quorum is reached, out of reach, or still pending.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let has_old_quorum = self.counts[0] >= self.needed.counts[0] || self.options.has(Defect::NewMajorityCounts);
        let has_new_quorum = self.counts[1] >= self.needed.counts[1] || self.options.has(Defect::OldMajorityCounts);
        let one_list_suffices = !protects_weak_writes(self.options) && self.needed.count() == 1;
        if (has_old_quorum && has_new_quorum) || (one_list_suffices && !self.is_empty()) {
            Progress::Met
        } else if !self.needed.is_met_by(&self.homes, self.no.others()) {
            Progress::Lost
        } else {
            Progress::Pending
        }
    }
}

/// Whether a move protects writes at `one`. They need a replica of each preference list, and the new replicas pull
/// from the old ones again after the move.
pub(crate) fn protects_weak_writes(options: Options) -> bool {
    !options.has(Defect::LeftDuringMove)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a tally that `needed` of the replicas `homes` must meet.
    fn tally(homes: PreferenceList, needed: u8, options: Options) -> Tally {
        let level = Level::Counts { r: needed, w: needed };
        let needed = Needed::of(level, Access::Read, &homes).expect("a possible level");
        Tally::new(homes, needed, options)
    }

    fn homes(n: u64) -> PreferenceList {
        PreferenceList::new((1..=n).map(NodeId).collect::<Vec<_>>()).expect("distinct nodes")
    }

    #[test]
    fn a_replica_counts_once_and_a_stranger_never() {
        let mut tally = tally(homes(3), 2, Options::default());
        tally.yes(NodeId(1));
        tally.yes(NodeId(1));
        tally.yes(NodeId(9));
        assert_eq!((tally.count(), tally.progress()), (1, Progress::Pending));
        tally.no(NodeId(1));
        tally.yes(NodeId(3));
        assert_eq!(tally.progress(), Progress::Met);
    }

    #[test]
    fn one_replica_is_two_votes_with_the_bug_that_counts_it_twice() {
        let votes = |defect, nodes: &[u64]| {
            let mut tally = tally(homes(3), 2, Options { defect, ..Options::default() });
            nodes.iter().for_each(|node| tally.yes(NodeId(*node)));
            tally.progress()
        };
        assert_eq!(votes(None, &[1, 1]), Progress::Pending);
        assert_eq!(votes(Some(Defect::QuorumCountedByMessages), &[2, 2]), Progress::Met);
    }

    /// While a key moves, a majority of one list alone proves nothing.
    #[test]
    fn a_key_that_moves_needs_a_majority_of_both_lists() {
        let list = |nodes: [u64; 3]| PreferenceList::new(nodes.map(NodeId)).expect("distinct");
        let homes = list([1, 2, 3]).joined(&list([3, 4, 5]));
        let verdict = |yes: &[u64], no: &[u64]| {
            let mut tally = Tally::new(homes.clone(), Needed::majority(&homes), Options::default());
            yes.iter().for_each(|node| tally.yes(NodeId(*node)));
            no.iter().for_each(|node| tally.no(NodeId(*node)));
            tally.progress()
        };
        assert_eq!(verdict(&[1, 2], &[]), Progress::Pending);
        assert_eq!(verdict(&[3, 4, 5], &[]), Progress::Pending);
        assert_eq!(verdict(&[1, 3, 4], &[]), Progress::Met);
        assert_eq!(verdict(&[1, 2, 3], &[4, 5]), Progress::Lost);
        assert_eq!(verdict(&[], &[1, 5]), Progress::Pending);
    }

    /// Once a client read "2 of 2 needed replicas answered" of an operation that had failed.
    #[test]
    fn of_a_key_that_moves_people_are_told_how_many_the_shorter_count_has() {
        let list = |nodes: [u64; 3]| PreferenceList::new(nodes.map(NodeId)).expect("distinct");
        let homes = list([1, 2, 3]).joined(&list([3, 4, 5]));
        let mut tally = Tally::new(homes.clone(), Needed::majority(&homes), Options::default());
        assert!(tally.is_empty());
        [1, 2].map(NodeId).into_iter().for_each(|node| tally.yes(node));
        assert_eq!((tally.count(), tally.is_empty()), (0, false));
        tally.yes(NodeId(3));
        assert_eq!((tally.count(), shown_count(&homes, |node| tally.has(node))), (1, 1));
    }

    proptest! {
        /// The reference model remembers, for each replica, whether a yes ever came, else whether a no did.
        #[test]
        fn verdict_follows_the_last_word_of_each_replica(
            needed in 1..=5u8,
            votes in prop::collection::vec((1..=6u64, any::<bool>()), 0..20),
        ) {
            let mut tally = tally(homes(5), needed, Options::default());
            for (node, yes) in &votes {
                if *yes { tally.yes(NodeId(*node)) } else { tally.no(NodeId(*node)) }
            }
            let said_yes = (1..=5).filter(|n| votes.contains(&(*n, true))).count();
            let said_no = (1..=5).filter(|n| votes.contains(&(*n, false)) && !votes.contains(&(*n, true))).count();
            let expected = if said_yes >= usize::from(needed) {
                Progress::Met
            } else if 5 - said_no < usize::from(needed) {
                Progress::Lost
            } else {
                Progress::Pending
            };
            prop_assert_eq!(tally.progress(), expected);
        }
    }
}

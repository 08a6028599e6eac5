//! The fault schedule of a comparison: which faults are injected when. Every level gets the same schedule.
//!
//! **Promise.** A schedule is a function of the requested faults, the nodes, the window and a seed. Nothing reads a
//! clock or draws randomness of its own. Every fault in a schedule can be injected, and ends within the window.
//!
//! | idea | file |
//! |---|---|
//! | what a fault is done to | `target.rs` |
//! | what people write | `request.rs` |
//! | filling a window with faults | `steady.rs` |
//!
//! **Rules**
//! - *Upon faults without times*: they follow each other with pauses, never two at once, and the measured window begins
//!   and ends without a fault. A window is refused if it cannot hold each fault once, for long enough to be noticed.
//! - *Upon stated times*: they are taken as they are, however short. Several faults may last at the same time, also so
//!   many that no majority is left, but two such faults may not use the same process, or both cut links.

mod request;
mod steady;
mod target;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use quorate_ring::{NodeId, Region};
use rand::SeedableRng;
use rand::rngs::StdRng;

pub use request::{DELAY_USUAL, FaultRequest, Faults, InvalidRequest, SKEW_USUAL_MS, Wish};
pub use target::{FaultKind, Target, UnknownKind};

use steady::Turns;
use target::short;

use crate::cluster::RegionError;

/// The nodes to which faults are done.
#[derive(Clone, Copy, Debug)]
pub struct Nodes<'a> {
    /// All nodes.
    pub all: &'a [NodeId],
    /// The region of each node that has one.
    pub regions: &'a BTreeMap<NodeId, Region>,
}

impl<'a> Nodes<'a> {
    /// Nodes without regions.
    pub fn plain(all: &'a [NodeId]) -> Self {
        Self { all, regions: const { &BTreeMap::new() } }
    }

    fn cut(self, region: Region) -> Target {
        let (inside, outside) = self.all.iter().partition(|node| self.regions.get(node) == Some(&region));
        Target::Cut { region, sides: vec![inside, outside] }
    }
}

/// A fault with its times, which count from the window's begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The fault and its target.
    pub target: Target,
    /// The time at which the fault is injected.
    pub from: Duration,
    /// The time at which the fault is healed.
    pub until: Duration,
}

impl Planned {
    /// The kind of fault.
    pub fn kind(&self) -> FaultKind {
        self.target.kind()
    }

    /// Whether there is a moment at which both would last and cannot.
    fn prevents(&self, other: &Self) -> bool {
        self.from < other.until && other.from < self.until && self.target.excludes(&other.target)
    }
}

impl fmt::Display for Planned {
    /// `partition n1|n2,n3 from 1s until 3s500ms`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} from {} until {}", self.kind(), self.target, short(self.from), short(self.until))
    }
}

/// An invalid schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum ScheduleError {
    #[error("{kind} names {node}, which is none of the {nodes} nodes")]
    UnknownNode { kind: FaultKind, node: NodeId, nodes: usize },
    #[error("faults need two nodes or more: another one has to notice; ask for more nodes, or for no faults")]
    TooFewNodes,
    #[error("cut needs two regions or more, as with --regions eu,us")]
    TooFewRegions,
    #[error(transparent)]
    Region(#[from] RegionError),
    #[error("{} cannot hold each of these faults once for long enough to be noticed; give --seconds {} or more, or \
        ask for fewer faults", short(*window), window_min.as_millis().div_ceil(1_000))]
    TooShort { window: Duration, window_min: Duration },
    #[error("{planned} ends after the measurement, which lasts {}; end it earlier, or measure for \
        longer", short(*window))]
    Beyond { planned: Planned, window: Duration },
    #[error("{} and {} cannot last at the same time: they {}; give one of them other \
        times", pair[0], pair[1], shared(&pair[0].target))]
    AtOnce { pair: Box<[Planned; 2]> },
}

/// Returns the words for the resource that a fault uses, and that another fault cannot use at the same time.
fn shared(target: &Target) -> &'static str {
    match target {
        Target::Kill(_) | Target::Pause(_) | Target::Slow { .. } | Target::Skew { .. } => "use the same process",
        Target::Partition(_) | Target::OneWay { .. } | Target::Cut { .. } => "both decide which links are cut",
    }
}

/// Decides which fault is injected when. Returns the faults in the order in which they begin.
///
/// # Errors
/// [`ScheduleError`] if the faults cannot be made to these nodes within the window.
pub fn plan(faults: &Faults, nodes: Nodes<'_>, window: Duration, seed: u64) -> Result<Vec<Planned>, ScheduleError> {
    if faults.is_none() {
        return Ok(Vec::new());
    }
    if nodes.all.len() < 2 {
        return Err(ScheduleError::TooFewNodes);
    }
    for request in faults.iter() {
        if request.wish.kind() == FaultKind::Cut && nodes.regions.values().min() == nodes.regions.values().max() {
            return Err(ScheduleError::TooFewRegions);
        }
        if let Wish::Cut(region) = request.wish {
            RegionError::check(region, nodes.regions)?;
        }
        if let Wish::To(target) = &request.wish
            && let Some(node) = target.nodes().into_iter().find(|node| !nodes.all.contains(node))
        {
            return Err(ScheduleError::UnknownNode { kind: target.kind(), node, nodes: nodes.all.len() });
        }
    }
    let (timed, steady): (Vec<_>, Vec<_>) = faults.iter().partition(|request| request.times.is_some());
    if timed.is_empty() { steady::fill(&steady, nodes, window, seed) } else { stated(&timed, nodes, window, seed) }
}

/// Plans faults whose requests state their times, and takes those times unchanged.
fn stated(
    requests: &[&FaultRequest],
    nodes: Nodes<'_>,
    window: Duration,
    seed: u64,
) -> Result<Vec<Planned>, ScheduleError> {
    let mut random = StdRng::seed_from_u64(seed);
    let (named, open): (Vec<&FaultRequest>, Vec<&FaultRequest>) =
        requests.iter().copied().partition(|request| !matches!(request.wish, Wish::Any(_)));
    let mut planned: Vec<Planned> = Vec::new();
    // Faults with a named target come first: the rest get other targets.
    for request in named.into_iter().chain(open) {
        let Some(Range { start: from, end: until }) = request.times.clone() else { continue };
        let mut turns = Turns::new(nodes, &mut random);
        let mut next = || Planned { target: turns.target(&request.wish, &mut random), from, until };
        let mut drawn = next();
        for _ in 1..nodes.all.len() {
            if planned.iter().any(|other| other.prevents(&drawn)) {
                drawn = next();
            }
        }
        planned.push(drawn);
    }
    planned.sort_by_key(|planned| (planned.from, planned.until));
    if let Some(beyond) = planned.iter().find(|planned| planned.until > window) {
        return Err(ScheduleError::Beyond { planned: beyond.clone(), window });
    }
    for (index, first) in planned.iter().enumerate() {
        if let Some(second) = planned[index + 1..].iter().find(|second| first.prevents(second)) {
            return Err(ScheduleError::AtOnce { pair: Box::new([first.clone(), second.clone()]) });
        }
    }
    Ok(planned)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn nodes(count: u64) -> Vec<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    fn faults(text: &str) -> Faults {
        text.parse().expect(text)
    }

    fn planned(text: &str, seconds: u32, seed: u64) -> Vec<Planned> {
        plan(&faults(text), Nodes::plain(&nodes(3)), SECOND * seconds, seed).expect("it fits")
    }

    fn refused(text: &str, count: u64, seconds: u32) -> String {
        plan(&faults(text), Nodes::plain(&nodes(count)), SECOND * seconds, 7).expect_err(text).to_string()
    }

    /// The schedule is frozen, because a changed schedule silently makes old seeds mean something else.
    #[test]
    fn the_schedule_of_a_seed_is_frozen() {
        let shown: Vec<String> = planned("partition,kill,slow", 20, 7).iter().map(Planned::to_string).collect();
        insta::assert_snapshot!(shown.join("\n"), @"
        partition n2|n1,n3 from 500ms until 3s300ms
        slow n3 200ms from 5s400ms until 6s650ms
        kill n3 from 7s400ms until 8s650ms
        slow n2 200ms from 10s200ms until 11s500ms
        kill n1 from 12s200ms until 13s500ms
        partition n3|n1,n2 from 15s until 17s800ms
        ");
        assert_eq!(planned("partition,kill,slow", 20, 7), planned("partition,kill,slow", 20, 7));
        assert_ne!(planned("partition,kill,slow", 20, 7), planned("partition,kill,slow", 20, 8));
    }

    #[test]
    fn a_steady_schedule_is_calm_at_both_ends_and_has_one_fault_at_a_time() {
        for (text, seconds) in
            [("kill", 4), ("partition,kill,slow", 20), ("kill,pause,partition,one-way,slow,skew", 25), ("pause", 90)]
        {
            for seed in 0..50 {
                let schedule = planned(text, seconds, seed);
                let kinds: BTreeSet<FaultKind> = schedule.iter().map(Planned::kind).collect();
                assert_eq!(kinds, faults(text).iter().map(|request| request.wish.kind()).collect(), "each kind occurs");
                let (first, last) = (&schedule[0], &schedule[schedule.len() - 1]);
                assert!(
                    first.from >= SECOND / 2 && last.until + Duration::from_millis(700) <= SECOND * seconds,
                    "{schedule:?}"
                );
                for pair in schedule.windows(2) {
                    let calm_ms = match pair[0].kind() {
                        FaultKind::Pause | FaultKind::Partition | FaultKind::OneWay | FaultKind::Cut => 2_000,
                        FaultKind::Kill => 1_500,
                        FaultKind::Slow | FaultKind::Skew => 700,
                    };
                    assert!(
                        pair[0].until + Duration::from_millis(calm_ms) <= pair[1].from,
                        "{} then {}",
                        pair[0],
                        pair[1]
                    );
                }
            }
        }
        let twice = planned("partition,kill,slow", 20, 7);
        assert!(
            FaultKind::ALL
                .iter()
                .all(|kind| [0, 2].contains(&twice.iter().filter(|planned| planned.kind() == *kind).count()))
        );
    }

    #[test]
    fn nodes_take_turns_and_a_partition_leaves_a_majority() {
        for seed in 0..50 {
            let killed: BTreeSet<NodeId> =
                planned("kill", 10, seed).iter().flat_map(|planned| planned.target.nodes()).collect();
            assert_eq!(killed.len(), 3, "three kills, three nodes");
            for planned in plan(&faults("partition"), Nodes::plain(&nodes(5)), SECOND * 60, seed).expect("it fits") {
                let Target::Partition(sides) = &planned.target else { panic!("{planned}") };
                assert!(matches!((sides[0].len(), sides[1].len()), (1, 4) | (2, 3)), "{planned}");
            }
        }
    }

    #[test]
    fn regions_are_cut_off_in_turn_and_for_longer_than_nodes() {
        let regions: crate::cluster::RegionSpec = "eu,us,ap".parse().expect("regions");
        for seed in 0..20 {
            let nodes = Nodes { all: &nodes(7), regions: regions.nodes() };
            let mut hit = BTreeSet::new();
            for planned in plan(&faults("cut"), nodes, SECOND * 30, seed).expect("it fits") {
                let Target::Cut { region, sides } = &planned.target else { panic!("{planned}") };
                assert!(regions.members(*region).eq(sides[0].iter().copied()) && planned.target.nodes().len() == 7);
                assert!(hit.insert(*region) && planned.until - planned.from > SECOND * 4, "{planned}");
            }
            assert_eq!(hit.len(), 3);
        }
    }

    #[test]
    fn stated_times_are_taken_as_they_are() {
        let schedule = planned("slow:n3=50ms@9s-10s,kill:n1@1s-4s,kill:n2@2s-3s,partition@2s-2s50ms", 10, 7);
        let shown: Vec<String> = schedule.iter().map(Planned::to_string).collect();
        assert_eq!(
            (&shown[0], &shown[3]),
            (&"kill n1 from 1s until 4s".to_owned(), &"slow n3 50ms from 9s until 10s".to_owned())
        );
        assert!(shown[1].ends_with("from 2s until 2s50ms") && shown[2] == "kill n2 from 2s until 3s", "{shown:?}");
        assert_eq!(planned("none", 1, 7), []);
    }

    #[test]
    fn whoever_is_not_named_is_somebody_else_than_those_who_are() {
        for seed in 0..50 {
            let schedule = planned("kill@1s-4s,pause@2s-3s,kill:n2@2s-3s", 10, seed);
            let hit: BTreeSet<NodeId> = schedule.iter().flat_map(|planned| planned.target.nodes()).collect();
            assert_eq!(hit.len(), 3, "{schedule:?}");
        }
    }

    #[test]
    fn impossible_schedules_are_refused_in_a_sentence() {
        let shown = [
            refused("kill", 1, 20),
            refused("kill:n4", 3, 20),
            refused("partition:n1|n9", 3, 20),
            refused("partition,kill,slow", 3, 9),
            refused("kill@5s-21s", 3, 20),
            refused("kill:n2@5s-9s,pause:n2@8s-12s", 3, 20),
            refused("partition@5s-9s,one-way@8s-12s", 3, 20),
        ];
        insta::assert_snapshot!("refusals", shown.join("\n"));
    }
}

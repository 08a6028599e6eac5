//! The fault schedule: when each fault begins and ends during a run's chaos phase.

use std::collections::BTreeSet;

use quorate_protocol::membership::identity::PATIENCE_MICROS;
use quorate_ring::NodeId;

use super::{Episode, Fault, FaultKind, Strike};
use crate::random::Random;

/// A fault, with the time at which it strikes.
pub(crate) type Scheduled = (u64, FaultKind, Strike);

/// Longest that a fault stays, in microseconds.
const STAY_MICROS_MAX: u64 = 9_000_000;

/// The most episodes of one kind of fault in a run.
const EPISODES_MAX: u32 = 1_000;

/// Farthest that a wall clock is off, in milliseconds.
const OFF_MS_MAX: i64 = 10_000;

/// How much farther wall clocks jump: by seconds, an hour or some days.
const JUMPS: [i64; 3] = [1, 360, 100_000];

/// How far a wall clock is off, in milliseconds.
pub(crate) fn off_ms(random: &mut Random) -> i64 {
    let span = u64::try_from(2 * OFF_MS_MAX).expect("a positive number");
    i64::try_from(random.below(span)).expect("a small number") - OFF_MS_MAX
}

/// Draws the times at which faults begin and end during the chaos phase. Every kind of fault draws from its own random
/// stream.
pub(crate) fn schedule(seed: u64, nodes: &[NodeId], kinds: &BTreeSet<FaultKind>, chaos_micros: u64) -> Vec<Scheduled> {
    let mut faults = Vec::new();
    let first = (0..).step_by(EPISODES_MAX as usize);
    for (kind, first) in FaultKind::ALL.iter().zip(first).filter(|(kind, _)| kinds.contains(kind)) {
        let mut random = Random::of(seed, &kind.to_string());
        for number in 0..times(*kind, &mut random) {
            // Most workloads are done before the chaos is over.
            let span = random.pick(&[chaos_micros / 4, chaos_micros / 2, chaos_micros]);
            let begin = random.below(span);
            let end = begin + random.between(1_000, STAY_MICROS_MAX.min(chaos_micros));
            let strike = |(at, fault)| (at, *kind, Strike { episode: Episode(first + number), fault });
            faults.extend(episode(*kind, nodes, &mut random, begin, end).into_iter().map(strike));
        }
    }
    faults.sort_by_key(|(at, ..)| *at);
    faults
}

/// How many episodes of a kind there are.
fn times(kind: FaultKind, random: &mut Random) -> u32 {
    let times = match kind {
        // These faults are active all the time.
        FaultKind::Loss | FaultKind::Delay | FaultKind::Duplicate | FaultKind::Skew => 0,
        // A fault that loses data for good happens only once, so that a key never loses a majority of its replicas.
        // Whether a run with three replicas has two of these faults is decided where the run's kinds of fault are
        // drawn.
        FaultKind::FlippedBits | FaultKind::DiskLoss | FaultKind::OldCopy => 1,
        FaultKind::Crash => random.between(2, 10),
        FaultKind::Reset => random.between(5, 40),
        FaultKind::Restart | FaultKind::DiskFull | FaultKind::EpochLag | FaultKind::Overload => random.between(1, 3),
        FaultKind::Partition
        | FaultKind::OneWay
        | FaultKind::Bridge
        | FaultKind::Isolation
        | FaultKind::Blackout
        | FaultKind::LoneRestart
        | FaultKind::Pause
        | FaultKind::Slow
        | FaultKind::ClockJump => random.between(1, 5),
    };
    u32::try_from(times).expect("a small number")
}

/// Returns the faults of one episode, each with its time.
fn episode(kind: FaultKind, nodes: &[NodeId], random: &mut Random, begin: u64, end: u64) -> Vec<(u64, Fault)> {
    let node = random.pick(nodes);
    let pair = |come: Fault, go: Fault| vec![(begin, come), (end, go)];
    match kind {
        FaultKind::Loss | FaultKind::Delay | FaultKind::Duplicate | FaultKind::Skew => Vec::new(),
        FaultKind::Partition => pair(Fault::Partition(halves(nodes, random, None)), Fault::Mend),
        FaultKind::Bridge => pair(Fault::Partition(halves(nodes, random, Some(node))), Fault::Mend),
        FaultKind::Isolation => pair(Fault::Isolate { node, client: 1 + random.pick(&[0, 1, 2]) }, Fault::Mend),
        FaultKind::OneWay => {
            let others: Vec<NodeId> = nodes.iter().copied().filter(|other| *other != node).collect();
            pair(Fault::Cut { from: node, to: random.pick(&others) }, Fault::Mend)
        }
        FaultKind::Crash if random.chance(300) => pair(Fault::Crash(node), Fault::Start(node)),
        FaultKind::Crash if random.chance(300) => pair(Fault::CrashOnProposal(node), Fault::Start(node)),
        FaultKind::Crash if random.chance(500) => pair(Fault::CrashOnWrite(node), Fault::Start(node)),
        // The node is cut off first, so no other node has heard of its last writes.
        FaultKind::Crash => {
            let (alone, others) = nodes.iter().copied().partition(|other| *other == node);
            let begins = [(begin, Fault::Partition(vec![alone, others])), (begin, Fault::CrashOnWrite(node))];
            begins.into_iter().chain([(end, Fault::Mend), (end, Fault::Start(node))]).collect()
        }
        FaultKind::Reset if random.chance(500) => vec![(begin, Fault::ResetOnWrite(node))],
        FaultKind::Reset => vec![(begin, Fault::Reset(node))],
        FaultKind::Blackout => {
            let others = nodes.iter().copied().filter(|other| *other != node);
            let one = |node| {
                let fails = begin + random.below(300_000);
                [(fails, Fault::Crash(node)), (end.max(fails) + random.below(2_000_000), Fault::Start(node))]
            };
            others.flat_map(one).collect()
        }
        FaultKind::Restart => pair(Fault::Stop(node), Fault::Start(node)),
        FaultKind::Pause => pair(Fault::Pause(node), Fault::Resume(node)),
        FaultKind::Slow => {
            pair(Fault::Slow { node, micros: random.between(20_000, 900_000) }, Fault::Slow { node, micros: 0 })
        }
        FaultKind::ClockJump => {
            let ms = off_ms(random) * random.pick(&JUMPS);
            let client = random.chance(300).then(|| 1 + random.pick(&[0, 1, 2]));
            let jump = |ms| client.map_or(Fault::Jump { node, ms }, |client| Fault::JumpOfClient { client, ms });
            if random.chance(800) { pair(jump(ms), jump(-ms)) } else { vec![(begin, jump(ms))] }
        }
        FaultKind::DiskFull => {
            let stops = end + random.below(2_000_000);
            let restarted = [(stops, Fault::Stop(node)), (stops + random.below(500_000), Fault::Start(node))];
            // The node recovers by itself, but an operator may restart it sooner.
            let restarted = restarted.into_iter().filter(|_| stops.is_multiple_of(2));
            pair(Fault::DiskFull(node, true), Fault::DiskFull(node, false)).into_iter().chain(restarted).collect()
        }
        FaultKind::FlippedBits => pair(Fault::FlipBits(node), Fault::Start(node)),
        FaultKind::DiskLoss => pair(Fault::LoseDisk(node), Fault::Start(node)),
        FaultKind::OldCopy => {
            let starts = end + random.below(1_000_000);
            if random.chance(500) {
                return rolled_back(node, random, begin, end);
            }
            vec![(begin, Fault::CopyDisk(node)), (end, Fault::RestoreDisk(node)), (starts, Fault::Start(node))]
        }
        FaultKind::LoneRestart => restarted_alone(node, random, begin),
        FaultKind::EpochLag => pair(Fault::EpochLag(node, true), Fault::EpochLag(node, false)),
        FaultKind::Overload => pair(Fault::Overload(node, true), Fault::Overload(node, false)),
    }
}

/// A node is cut off with a client, goes down, and serves alone. Also returns when that ends.
fn alone(node: NodeId, random: &mut Random, at: u64, down: Fault) -> (Vec<(u64, Fault)>, u64) {
    let (client, starts) = (1 + random.pick(&[0, 1, 2]), at + random.below(300_000));
    let end = starts + PATIENCE_MICROS + random.below(3_000_000);
    (vec![(at, Fault::Isolate { node, client }), (at, down), (starts, Fault::Start(node)), (end, Fault::Mend)], end)
}

fn restarted_alone(node: NodeId, random: &mut Random, begin: u64) -> Vec<(u64, Fault)> {
    let down = if random.chance(500) { Fault::Stop(node) } else { Fault::Crash(node) };
    let (mut faults, end) = alone(node, random, begin, down);
    if random.chance(500) {
        faults.extend([(end - random.below(PATIENCE_MICROS), Fault::CrashOnWrite(node)), (end, Fault::Start(node))]);
    }
    faults
}

/// Schedules a rollback: a snapshot of the disk is taken, perhaps of a stopped node. Later the node starts from that
/// snapshot, cut off from its peers.
fn rolled_back(node: NodeId, random: &mut Random, begin: u64, end: u64) -> Vec<(u64, Fault)> {
    let stop = random.chance(500).then_some(Fault::Stop(node));
    let snapshot = stop.into_iter().chain([Fault::CopyDisk(node), Fault::Start(node)]).map(|fault| (begin, fault));
    snapshot.chain(alone(node, random, end, Fault::RollBack(node)).0).collect()
}

/// Two groups, overlapping in `bridge` if there is one.
fn halves(nodes: &[NodeId], random: &mut Random, bridge: Option<NodeId>) -> Vec<BTreeSet<NodeId>> {
    let mut shuffled = nodes.to_vec();
    random.shuffle(&mut shuffled);
    let cut = 1 + random.index(nodes.len() - 1);
    let (left, right) = shuffled.split_at(cut);
    [left, right].into_iter().map(|half| half.iter().copied().chain(bridge).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaving_one_kind_out_leaves_the_others_as_they_were() {
        let nodes: Vec<NodeId> = (1..=5).map(NodeId).collect();
        let all: BTreeSet<FaultKind> = FaultKind::ALL.iter().copied().collect();
        let fewer: BTreeSet<FaultKind> = all.iter().copied().filter(|kind| *kind != FaultKind::Crash).collect();
        let without = |faults: Vec<Scheduled>| {
            faults.into_iter().filter(|(_, kind, _)| *kind != FaultKind::Crash).collect::<Vec<_>>()
        };
        assert_eq!(without(schedule(3, &nodes, &all, 1_000_000)), schedule(3, &nodes, &fewer, 1_000_000));
    }
}

//! One simulated run, phase by phase: clients work under faults, the faults are healed, and then liveness, durability,
//! convergence and the history are checked.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_anti_entropy::merkle::print;
use quorate_anti_entropy::tombstones::to_end;
use quorate_checker::history::History;
use quorate_checker::promises::Facts;
use quorate_protocol::membership::layout::Placed;
use quorate_protocol::notes::Mark;
use quorate_protocol::paxos::Ballot;
use quorate_protocol::{Dot, KeyRecord, Level, Tick};
use quorate_ring::{NodeId, Ring};

use crate::campaign::Tally;
use crate::client::{Doing, Intent};
use crate::driver::{HEARTBEAT_MICROS, WALL_BEGIN_MS};
use crate::fault::{self, FaultKind};
use crate::judge::{Violation, judge};
use crate::message::Key;
use crate::options::{Options, Traffic};
use crate::world::World;

/// Time for nodes to find each other after their start and after the heal, in microseconds.
const SETTLE_MICROS: u64 = 6_000_000;

/// Longest time for hints to be delivered after the heal, in microseconds.
const DRAIN_MICROS_MAX: u64 = 180_000_000;

/// Age of hints that no run reaches, in milliseconds.
const HINT_AGE_MS_SAFE: u64 = 1_000_000;

/// The time within which every accepted state is decided, in microseconds: a replica's longest wait, plus the recovery
/// that follows.
const FINISH_MICROS: u64 = 12_000_000;

/// Time within which anti-entropy syncs make the replicas equal, in microseconds: a few rounds, plus the time to finish
/// undecided Paxos states in between.
const HEAL_MICROS: u64 = 80 * HEARTBEAT_MICROS;

/// Time within which pins end and the last garbage is swept, in microseconds.
const SWEEP_MICROS: u64 = 120_000_000;

/// How often an operation may fail in a healthy cluster before that counts as broken.
const TRIES: u32 = 6;

/// The report of one run: its events and its result.
#[derive(Clone, Debug)]
pub struct Report {
    /// The options of the run.
    pub options: Options,
    /// The counts of what happened in the run.
    pub tally: Tally,
    /// A digest of the whole trace.
    pub trace_hash: u64,
    /// The trace, if it was kept.
    pub trace: Vec<String>,
    /// The history of the clients' operations and the replicas' final states.
    pub history: History,
    /// The facts about the history that a checker needs.
    pub facts: Facts,
    /// The promises broken, first the gravest.
    pub violations: Vec<Violation>,
}

impl Report {
    /// How many operations clients have done.
    pub fn operations(&self) -> usize {
        usize::try_from(self.tally.operations.values().sum::<u64>()).unwrap_or(usize::MAX)
    }
}

/// Simulates the run that `options` describe, to its end.
pub fn simulate(options: &Options, keeps_trace: bool) -> Report {
    let mut world = World::new(options.clone(), keeps_trace);
    let mut violations = Vec::new();
    let mut facts = Facts::default();
    let ended = catch_unwind(AssertUnwindSafe(|| play(&mut world, &mut violations, &mut facts)));
    if let Err(panic) = ended {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default();
        violations.push(Violation::new("invariant-broken", text));
    }
    violations.append(&mut world.census.violations);
    let mut tally = world.tally;
    for operation in &world.recorder.history.operations {
        *tally.operations.entry(operation.outcome).or_default() += 1;
    }
    tally.virtual_micros = world.now.0;
    Report {
        options: options.clone(),
        tally,
        trace_hash: world.trace.digest(),
        trace: world.trace.take().iter().map(ToString::to_string).collect(),
        facts,
        history: world.recorder.history,
        violations,
    }
}

fn play(world: &mut World, violations: &mut Vec<Violation>, facts: &mut Facts) {
    if world.options.heals() {
        world.run_until(Tick(SETTLE_MICROS / 3));
        violations.extend(world.lose_node_after_node());
    } else {
        chaos(world);
    }
    world.heal();
    world.run_until(world.now.after(SETTLE_MICROS));
    if world.options.traffic.has_upgrade(world.options.seed) {
        violations.extend(world.complete_upgrade());
    }
    violations.extend(moved(world));
    if world.options.traffic.has_feed() {
        return violations.extend(world.judge_feed());
    }
    if world.options.traffic.has_tellers() {
        if world.options.traffic == Traffic::Types {
            // The last read must also find the writes that only one replica has acknowledged.
            world.until_tellers_rest();
            violations.extend(healed(world));
        }
        violations.extend(world.judge_tellers(keys(world).all(|key| has_majority(world, key))));
        violations.extend(healed(world));
        violations.extend(swept(world));
        world.tally.chosen = world.census.chosen_count();
        return;
    }
    violations.extend(drain(world));
    finish(world);
    violations.extend(drain(world));
    world.end_scans();
    violations.extend(handed_off(world));
    violations.extend(healed(world));
    if world.options.traffic == Traffic::Recovery {
        violations.extend(world.check_recovery());
    }
    violations.extend(liveness(world));
    violations.extend(served_everywhere(world));
    violations.extend(drain(world));
    finish(world);
    violations.extend(scan(world));
    world.run_until(world.now.after(SETTLE_MICROS / 2));
    let quiet = world.now.0 * 1_000;
    violations.extend(scan(world));
    world.run_until(world.now.after(SETTLE_MICROS / 2));
    violations.extend(decided(world));
    record_finals(world);
    world.recorder.resolve_increments(&world.census);
    violations.extend(world.recorder.replaced_successor());
    violations.extend(world.recorder.out_of_order(&world.census));
    violations.extend(world.check_and_forget_damaged_keys());
    let options = world.options.clone();
    let judged = judge(&options, &mut world.recorder, quiet);
    *facts = judged.facts;
    (world.tally.keys_decided, world.tally.keys_undecided) = (judged.decided, judged.undecided);
    world.tally.chosen = world.census.chosen_count();
    violations.extend(world.judge_scans(keys(world).all(|key| has_majority(world, key))));
    if world.options.traffic == Traffic::Watch {
        let keys: Vec<Key> = keys(world).filter(|key| has_majority(world, *key)).collect();
        violations.extend(world.judge_follower(&keys));
    }
    violations.splice(0..0, judged.violations);
    if violations.is_empty() {
        violations.extend(world.judge_epilogue());
    }
}

fn chaos(world: &mut World) {
    world.run_until(Tick(SETTLE_MICROS / 3));
    if world.options.traffic == Traffic::Clock {
        world.set_clocks_wrong();
    }
    let begin = world.now;
    let (chaos_micros, operations) = (world.options.chaos_micros, world.options.operations);
    let nodes: Vec<NodeId> = world.nodes.keys().copied().collect();
    for (at, kind, fault) in fault::schedule(world.options.seed, &nodes, &world.options.faults, chaos_micros) {
        world.plan(begin.after(at), kind, fault);
    }
    if world.options.has_moves && !world.options.traffic.has_feed() {
        world.plan_moves(begin, chaos_micros);
    }
    if world.options.traffic.has_upgrade(world.options.seed) {
        world.plan_upgrade(begin, chaos_micros);
    }
    if world.options.judges_availability() {
        world.plan_impairments(begin);
    }
    if world.options.has_regions() {
        world.plan_regions(begin, chaos_micros);
    }
    let end = begin.after(chaos_micros);
    if world.options.traffic.has_tellers() {
        world.open_desks(operations, end);
    } else if world.options.traffic.has_feed() {
        world.begin_feed(operations, end);
    } else {
        world.work(operations, end);
    }
    match world.options.traffic {
        Traffic::Scan => world.scan_until(end),
        Traffic::Watch => world.follow(),
        Traffic::Recovery => world.plan_disaster(begin, chaos_micros),
        _ => {}
    }
    world.run_until(end);
    world.workload = None;
    // Every operation under way ends by its deadline.
    world.run_until(end.after(world.options.client.deadline_micros));
}

/// The home replicas of a key that still take part.
fn alive(world: &World, key: Key) -> Vec<NodeId> {
    let away = world.away();
    world.placed(key).homes.iter().filter(|home| !away.contains(home)).collect()
}

/// Whether a majority of a key's home replicas still takes part.
fn has_majority(world: &World, key: Key) -> bool {
    2 * alive(world, key).len() > world.placed(key).homes.len()
}

/// The keys that clients use.
fn keys(world: &World) -> impl Iterator<Item = Key> + use<> {
    Key::of_clients(&world.options)
}

/// Operations must succeed again once nothing is wrong.
fn liveness(world: &mut World) -> Vec<Violation> {
    let mut violations = Vec::new();
    for key in keys(world) {
        if !has_majority(world, key) {
            continue;
        }
        violations.extend(read_and_written(world, key));
    }
    violations
}

/// Reads a key and overwrites the values read, retrying until both succeed. A key with a linearizable workload is
/// changed by consensus here too.
fn read_and_written(world: &mut World, key: Key) -> Option<Violation> {
    let workload = world.options.keys[usize::from(key.0)].workload;
    let level = if workload.is_linearizable() { Level::Linearizable } else { Level::Quorum };
    let scanner = scanner(world);
    for _ in 0..TRIES {
        if !try_once(world, scanner, Vec::new(), Intent { key, level, what: Doing::Read }) {
            continue;
        }
        let update = world.clients.get_mut(&scanner).expect("clients stay").update(key, workload);
        if try_once(world, scanner, Vec::new(), update) {
            return None;
        }
    }
    Some(stuck("liveness", key, "read and written", level))
}

/// Every node changes keys by consensus again, for every client: nothing remembers that a clock was wrong.
fn served_everywhere(world: &mut World) -> Vec<Violation> {
    let keys: Vec<Key> =
        keys(world).filter(|key| world.options.is_linearizable(*key)).filter(|key| has_majority(world, *key)).collect();
    let away = world.away();
    let nodes: Vec<NodeId> = world.nodes.keys().copied().filter(|node| !away.contains(node)).collect();
    if keys.is_empty() {
        return Vec::new();
    }
    let clients = usize::from(scanner(world));
    let mut violations = Vec::new();
    for turn in 0..nodes.len().max(clients) {
        let (key, node) = (keys[turn % keys.len()], nodes[turn % nodes.len()]);
        let client = u8::try_from(turn % clients + 1).expect("few clients");
        let workload = world.options.keys[usize::from(key.0)].workload;
        let is_served = (0..TRIES).any(|_| {
            let change = world.clients.get_mut(&client).expect("clients stay").overwrite(key, workload);
            try_once(world, client, vec![node], change)
        });
        if !is_served {
            let words = format!(
                "{node} changes {key} for c{client} in none of {TRIES} tries although nothing is wrong any more"
            );
            violations.push(Violation::new("not-served", words));
        }
    }
    violations
}

/// Returns the client that does the run's own housekeeping.
fn scanner(world: &World) -> u8 {
    world.options.clients + 1
}

/// Lets a client do one operation, at the coordinators `via` if any are named. Returns true if the operation succeeds,
/// and waits a little if it fails.
fn try_once(world: &mut World, client: u8, via: Vec<NodeId>, intent: Intent) -> bool {
    world.done.clear();
    world.begin(client, via, intent);
    let deadline = world.now.after(world.options.deadline_micros_of(client) + 1);
    while world.done.is_empty() && world.now < deadline {
        world.run_until(world.now.after(10_000).min(deadline));
    }
    let succeeded = world.done.contains(&(client, true));
    if !succeeded {
        world.run_until(world.now.after(1_000_000));
    }
    succeeded
}

fn stuck(kind: &'static str, key: Key, what: &str, level: Level) -> Violation {
    let words = format!("{key} could not be {what} at {level} in {TRIES} tries although nothing is wrong any more");
    Violation::new(kind, words)
}

/// Checks that all hints reach the replicas for which they are kept.
fn drain(world: &mut World) -> Option<Violation> {
    // A request that may still store a hint has stored it by the request's deadline.
    world.run_until(world.now.after(world.options.client.deadline_micros + SETTLE_MICROS / 6));
    let end = world.now.after(DRAIN_MICROS_MAX);
    loop {
        let away = world.away();
        let keepers = world.nodes.values().filter(|node| !away.contains(&node.id));
        let left = keepers
            .flat_map(|node| node.disk.current().hints.keys())
            .filter(|(target, _)| !away.contains(target))
            .count();
        if left == 0 {
            return None;
        }
        if world.now >= end {
            let words = format!("{left} hints are still kept {}s after the heal", DRAIN_MICROS_MAX / 1_000_000);
            return Some(Violation::new("hints-left", words));
        }
        world.run_until(world.now.after(500_000));
    }
}

/// Where no process died, no disk was full and no hint was refused or dropped, hints alone bring every home replica up
/// to date. Several clocks that jump at once make hints old.
fn handed_off(world: &World) -> Option<Violation> {
    const MAY_LOSE_HINTS: [FaultKind; 10] = [
        FaultKind::ClockJump,
        FaultKind::Crash,
        FaultKind::Blackout,
        FaultKind::LoneRestart,
        FaultKind::Restart,
        FaultKind::DiskFull,
        FaultKind::FlippedBits,
        FaultKind::DiskLoss,
        FaultKind::OldCopy,
        FaultKind::Overload,
    ];
    if world.options.has_moves {
        // A hint for a node that is home no more is given up.
        return None;
    }
    let refused = world.tally.marks.contains_key(&Mark::HintRefused);
    let expires = world.options.node.hint_age_ms_max < HINT_AGE_MS_SAFE;
    if refused || expires || MAY_LOSE_HINTS.iter().any(|kind| world.options.faults.contains(kind)) {
        return None;
    }
    // The remains of a purged key do not matter beside a new key of the same name.
    let purged = &world.recorder.purged;
    let record = |home: &NodeId, key: &Key| {
        let held = world.nodes[home].view(*key).eventual;
        let live: Vec<Dot> = held.live().map(|(dot, _)| dot).filter(|dot| !purged.covers(*dot)).collect();
        (live, purged.left_in(held.context()))
    };
    // A state that its proposer gave up on, and that others found to be chosen, has reached only a majority. And a node
    // that falls behind the ring epoch, or plays the worst case, refuses its own proposals: they get no hint.
    let refuses_own = world.options.faults.contains(&FaultKind::EpochLag) || world.options.worst_case_lag.is_some();
    let may_miss_chosen = refuses_own || world.tally.marks.contains_key(&Mark::OutcomeUnknown);
    for key in keys(world).filter(|key| !(may_miss_chosen && world.options.is_linearizable(*key))) {
        let homes: Vec<NodeId> = world.homes[usize::from(key.0)].iter().collect();
        if let Some(home) = homes.iter().find(|home| record(home, &key) != record(&homes[0], &key)) {
            let words =
                format!("{home} and {} hold different versions of {key} although every hint was delivered", homes[0]);
            return Some(Violation::new("handoff-incomplete", words));
        }
    }
    None
}

/// Checks that rebalancing ends once all faults are healed, and that former replicas have dropped their data.
fn moved(world: &mut World) -> Option<Violation> {
    let end = world.now.after(HEAL_MICROS);
    loop {
        let is_over = !world.strike_off();
        let (layout, away) = (Arc::clone(world.layout()), world.away());
        let is_known = world.nodes.values().all(|node| away.contains(&node.id) || node.layout() == &layout);
        let ring = world.options.has_ring.then(|| layout.placement().ok()).flatten();
        let moving = layout.misplaced(|group| layout.aim(group, ring.as_ref()?)).next();
        let hands_over =
            |(_, placed): &(_, &Placed)| layout.awaited_former_replicas().any(|it| placed.leaving.contains(&it));
        let moving = moving.or_else(|| Some(layout.iter().find(hands_over)?.0));
        let moving = moving.map(|group| (group, layout.of(group)));
        // The run gives up nodes also if too few stay then.
        let are_enough = |ring: &Ring| layout.aim(Key(0).group(&layout), ring).is_some();
        let going =
            layout.members().keys().find(|node| ring.as_ref().is_some_and(are_enough) && layout.is_going(**node));
        if is_over && is_known && moving.is_none() && going.is_none() {
            return None;
        }
        if world.now >= end {
            let words = match (moving, going) {
                (Some((group, placed)), _) => format!("k{} still moves: {placed:?}", group.partition.0),
                (None, Some(node)) => format!("{node} has not left"),
                (None, None) => "not all nodes know the newest layout".to_owned(),
            };
            let words = format!("{} s after the heal {words}", HEAL_MICROS / 1_000_000);
            return Some(Violation::new("not-moved", words));
        }
        world.run_until(world.now.after(HEARTBEAT_MICROS));
    }
}

/// Checks that anti-entropy syncs bring every replica up to date, whatever went wrong before.
fn healed(world: &mut World) -> Option<Violation> {
    world.nodes.values_mut().for_each(|node| node.begin_comparing());
    let end = world.now.after(HEAL_MICROS);
    loop {
        let differing = Key::all(&world.options).find(|key| {
            let key = *key;
            let mut prints =
                alive(world, key).into_iter().map(|home| print(key.stored().key(), &world.nodes[&home].view(key)));
            let first = prints.next();
            prints.any(|print| Some(print) != first)
        });
        let Some(key) = differing else { break };
        if world.now >= end {
            let words = format!(
                "the home replicas of {key} differ after {} s in which nodes compared what they hold",
                HEAL_MICROS / 1_000_000
            );
            return Some(Violation::new("not-healed", words));
        }
        world.run_until(world.now.after(HEARTBEAT_MICROS));
    }
    if let Some((home, key)) = not_purged(world, end) {
        let words = format!("{home} still has a record of {key}, which all its homes have seen deleted");
        return Some(Violation::new("not-purged", words));
    }
    let away = world.away();
    let mut left = world.nodes.values().filter(|node| !away.contains(&node.id));
    let wrong = left.find(|node| !node.has_true_trees(&world.options))?;
    let words = format!("the hash trees of {} are not those of what it holds", wrong.id);
    Some(Violation::new("tree-wrong", words))
}

/// Checks that in the end no disk has a page that no record needs.
fn swept(world: &mut World) -> Option<Violation> {
    let end = world.now.after(SWEEP_MICROS);
    loop {
        let away = world.away();
        let nodes = world.nodes.values().filter(|node| !away.contains(&node.id));
        let mut marked = nodes.flat_map(|node| node.disk.current().marked.iter().map(|key| (node.id, *key)));
        let (node, key) = marked.find(|(_, key)| has_majority(world, *key))?;
        drop(marked);
        if world.now >= end {
            return Some(Violation::new("pages-leaked", format!("{node} has not swept the pages of {key}")));
        }
        world.run_until(world.now.after(HEARTBEAT_MICROS));
    }
}

/// Finds a replica that still keeps its record of a deleted key at `end`, although all replicas could purge theirs.
fn not_purged(world: &mut World, end: Tick) -> Option<(NodeId, Key)> {
    loop {
        let is_kept = |key: &Key, home: &NodeId| {
            let (records, homes) = (|home| world.nodes[&home].view(*key), &world.placed(*key).homes);
            let (record, left) = (records(*home), alive(world, *key));
            let (options, now_ms) = (world.options.core, WALL_BEGIN_MS + world.now.0 / 1_000);
            // A Paxos register with operations that a client may repeat is kept, and so are the records of all its
            // replicas.
            let is_over = |record: &KeyRecord| {
                record.deleted(now_ms, options).is_some() || to_end(record, WALL_BEGIN_MS, options).is_some()
            };
            let is_seen = |home| records(home) == KeyRecord::default() || is_over(&records(home));
            is_over(&record) && left.len() == homes.len() && left.into_iter().all(is_seen)
        };
        let of_key = |key: Key| alive(world, key).into_iter().map(move |home| (home, key));
        let kept = Key::all(&world.options).flat_map(of_key).find(|(home, key)| is_kept(key, home));
        if kept.is_none() || world.now >= end {
            return kept;
        }
        world.run_until(world.now.after(HEARTBEAT_MICROS));
    }
}

/// Gives the nodes time to decide the Paxos states that they have accepted.
fn finish(world: &mut World) {
    let end = world.now.after(FINISH_MICROS);
    while world.now < end && !decided(world).is_empty() {
        world.run_until(world.now.after(FINISH_MICROS / 24));
    }
}

/// Checks that no state that a replica has accepted is still undecided, and that a majority knows the newest state. A
/// replica that heard of none of these states may lag until its next anti-entropy sync.
pub(crate) fn decided(world: &World) -> Vec<Violation> {
    let mut violations = Vec::new();
    for key in Key::all(&world.options).filter(|key| world.options.is_linearizable(*key)) {
        let homes = alive(world, key);
        let majority = world.placed(key).homes.len() / 2 + 1;
        let chain = |home: &NodeId| Some(world.nodes[home].view(key).paxos);
        let places: Vec<(Ballot, Ballot)> =
            homes.iter().filter_map(chain).map(|chain| (chain.accepted_at(), chain.decided)).collect();
        let newest = places.iter().map(|(accepted, _)| *accepted).max().unwrap_or_default();
        let is_undecided = places.iter().any(|(accepted, decided)| accepted != decided);
        let is_lonely =
            !newest.is_zero() && places.iter().filter(|(accepted, _)| *accepted == newest).count() < majority;
        if homes.len() >= majority && (is_undecided || is_lonely) {
            let list: Vec<String> =
                places.iter().map(|(accepted, decided)| format!("{accepted} and {decided}")).collect();
            let words = format!("{key}: its replicas have accepted, and know to be chosen, {}", list.join("; "));
            violations.push(Violation::new("undecided", words));
        }
    }
    violations
}

/// Reads every key from every home replica that is left.
fn scan(world: &mut World) -> Vec<Violation> {
    let mut violations = Vec::new();
    for key in keys(world) {
        let homes = alive(world, key).len();
        let level = match u8::try_from(homes).expect("few replicas") {
            0 => continue,
            _ if homes == world.placed(key).homes.len() => Level::All,
            some => Level::Counts { r: some, w: 1 },
        };
        let scanner = scanner(world);
        if !(0..TRIES).any(|_| try_once(world, scanner, Vec::new(), Intent { key, level, what: Doing::Read })) {
            violations.push(stuck("scan", key, "read", level));
        }
    }
    violations
}

fn record_finals(world: &mut World) {
    for key in keys(world) {
        for home in alive(world, key) {
            let mut held = world.nodes[&home].view(key).eventual;
            // Paxos may have removed an expired value, and not all replicas need to have heard of that.
            held.expire(u64::MAX);
            world.recorder.hold(&home.to_string(), key, &held);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::paxos::{Accepted, PaxosRecord, PaxosState};
    use quorate_ring::RingEpoch;

    use super::*;
    use crate::disk::{Change, PageChange};
    use crate::options::Limits;

    fn ballot(counter: u64) -> Ballot {
        Ballot { epoch: RingEpoch(1), counter, node: NodeId(1), boot: quorate_protocol::BootId(1) }
    }

    /// Returns the violations that are found for an idle key. For each replica, `places` has the ballot counters of the
    /// state that it has accepted and of the state that it knows to be chosen.
    fn said(places: &[(u64, u64)]) -> Vec<&'static str> {
        let limits = Limits { traffic: Some(Traffic::Linearizable), keys: Some(1), ..Limits::default() };
        let mut world = World::new(Options::draw(1, limits), false);
        let homes = alive(&world, Key(0));
        assert_eq!(homes.len(), places.len(), "seed 1 has three replicas");
        for (home, (accepted, decided)) in homes.into_iter().zip(places).filter(|(_, (accepted, _))| *accepted > 0) {
            let state = PaxosState { inc: ballot(1), seq: *accepted, ..PaxosState::default() };
            let chain = PaxosRecord {
                promised: ballot(*accepted),
                accepted: Some(Accepted { ballot: ballot(*accepted), state }.into()),
                decided: if *decided > 0 { ballot(*decided) } else { Ballot::ZERO },
            };
            let record = KeyRecord { paxos: chain, ..KeyRecord::default() };
            world.nodes.value_mut(&home).expect("nodes stay").disk.write_synced(Change::Record(
                Key(0),
                Box::new(record),
                None,
                Default::default(),
                PageChange::default(),
            ));
        }
        decided(&world).iter().map(|violation| violation.kind).collect()
    }

    #[test]
    fn a_replica_may_lag_at_rest_but_nothing_is_undecided_or_held_by_too_few() {
        assert_eq!(said(&[(0, 0), (0, 0), (0, 0)]), [""; 0]);
        assert_eq!(said(&[(5, 5), (5, 5), (5, 5)]), [""; 0]);
        assert_eq!(said(&[(5, 5), (5, 5), (0, 0)]), [""; 0], "nobody told the third");
        assert_eq!(said(&[(5, 5), (5, 5), (3, 3)]), [""; 0], "nor that something came after");
        assert_eq!(said(&[(5, 5), (5, 5), (5, 3)]), ["undecided"], "one has accepted it and never finds out");
        assert_eq!(said(&[(5, 5), (3, 3), (3, 3)]), ["undecided"], "what one knows to be chosen, no majority has");
        assert_eq!(said(&[(5, 3), (3, 3), (3, 3)]), ["undecided"], "nobody decides it");
    }
}

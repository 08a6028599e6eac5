//! Recordings of one key, with the findings that they must give.

use quorate_protocol::{Actor, Dot, KeyEpoch};
use quorate_ring::NodeId;

use super::*;

/// The state after the first `count` writes.
fn after(count: u64, has_value: bool) -> State {
    let dot = |n| Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch::default() }, n };
    State { context: (1..=count).map(dot).collect(), has_value: Some(has_value), expires_ms: None }
}

fn timing(micros: u64) -> Timing {
    Timing { level: Level::One, micros, latency_micros: micros }
}

fn read(count: u64) -> Recorded {
    Recorded::Read(timing(5), after(count, count > 0), 1)
}

fn write(count: u64, overwrite: Option<Overwrite>) -> Recorded {
    Recorded::Write(timing(5), PartitionId(7), Made::State(after(count, true)), overwrite)
}

fn put(count: u64) -> Recorded {
    write(count, Some(Overwrite::Value))
}

fn scan(partition: u16, lists_key: bool) -> Recorded {
    let keys = Vec::from_iter(lists_key.then(|| (Bytes::from("k"), Context::empty())));
    Recorded::Scan(timing(5), Page { from: Vec::new(), until: None, partitions: vec![PartitionId(partition)], keys })
}

/// Judges events that end 10 microseconds apart.
fn findings(events: impl IntoIterator<Item = Recorded>) -> Findings {
    let line = |(at_micros, event)| Line {
        at_micros,
        bucket: "default".into(),
        keyspace: BucketId(1),
        key: "k".into(),
        event,
    };
    let groups = judge((10..).step_by(10).zip(events).map(line).collect(), |_, _| String::new());
    groups[""].clone()
}

/// Returns reads, stale reads, risky writes and lost updates.
fn judged(events: impl IntoIterator<Item = Recorded>) -> [u64; 4] {
    let found = findings(events);
    [found.reads, found.stale, found.risky, found.lost_updates]
}

#[test]
fn a_read_is_stale_if_it_lacks_a_write_that_was_acknowledged_before_it_began() {
    assert_eq!(judged([put(1), put(2), read(0), read(1), read(2)]), [3, 2, 0, 0]);
    assert_eq!(judged([put(1), Recorded::Read(timing(11), after(0, false), 0)]), [1, 0, 0, 0]);
}

#[test]
fn a_read_that_rightly_finds_nothing_is_fresh() {
    let delete = Recorded::Write(timing(5), PartitionId(7), Made::State(after(2, false)), None);
    assert_eq!(judged([put(1), delete, read(0), read(1)]), [2, 1, 0, 0]);
    assert_eq!(judged([put(1), Recorded::Purge, read(0)]), [1, 0, 0, 0]);
    let until = |ms| Made::State(State { expires_ms: Some(ms), ..after(1, true) });
    let stale =
        |ms| findings([Recorded::Write(timing(5), PartitionId(7), until(ms), None), read(0), scan(7, false)]).stale;
    assert_eq!([stale(0), stale(1)], [0, 2]);
}

#[test]
fn a_transaction_counts_from_its_answer_although_its_state_is_written_later() {
    let token = Token { seq: 1, ..Token::default() };
    let commit = Recorded::Write(timing(5), PartitionId(7), Made::Token(token), None);
    assert_eq!(judged([commit, read(0), Recorded::Chosen(token, after(1, true)), read(1)]), [2, 1, 0, 0]);
}

#[test]
fn a_plain_write_after_a_read_is_risky_and_loses_what_the_read_lacked() {
    assert_eq!(judged([put(1), read(1), put(2), put(3)]), [1, 0, 1, 0]);
    assert_eq!(judged([put(1), read(0), put(2)]), [1, 1, 1, 1]);
    assert_eq!(judged([put(1), read(0), write(2, None)]), [1, 1, 0, 0]);
}

#[test]
fn two_connections_that_read_before_either_writes_lose_one_update() {
    let reads = |connection| [Recorded::ReadCommand(connection), read(1)];
    let sets = |connection, count| [Recorded::WriteCommand(connection, Some(Overwrite::Value)), write(count, None)];
    assert_eq!(judged([sets(1, 1), reads(1), reads(2), sets(1, 2), sets(2, 3)].concat()), [2, 0, 2, 1]);
    assert_eq!(judged([sets(1, 1), reads(2), sets(1, 2)].concat()), [1, 0, 0, 0]);
}

#[test]
fn the_gateways_read_for_a_command_can_be_stale_but_begins_no_update() {
    assert_eq!(judged([put(1), Recorded::WriteCommand(1, None), read(0), put(2), put(3)]), [1, 1, 0, 0]);
}

#[test]
fn a_linearizable_change_is_exposed_only_after_a_weak_write() {
    let at = |level| Recorded::Write(Timing { level, ..timing(5) }, PartitionId(7), Made::State(after(1, true)), None);
    let exposed = |first| findings([at(first), at(Level::Linearizable)]).exposed;
    assert_eq!([Level::One, Level::Quorum, Level::Linearizable].map(exposed), [1, 0, 0]);
}

#[test]
fn a_field_loses_only_an_update_of_the_same_field() {
    let set = |count, field| write(count, Some(Overwrite::Entries(vec![field])));
    assert_eq!(judged([set(1, 7), read(0), set(2, 8)]), [1, 1, 1, 0]);
    assert_eq!(judged([set(1, 7), read(0), set(2, 7)]), [1, 1, 1, 1]);
}

#[test]
fn a_scan_is_stale_if_it_omits_a_key_that_it_covers() {
    assert_eq!(judged([put(1), scan(7, false), scan(7, true), scan(8, false)]), [2, 1, 0, 0]);
}

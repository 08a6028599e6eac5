//! Linearizable read: tests of when one round trip is enough, and of what happens otherwise.

use bytes::Bytes;

use super::*;
use crate::options::Options;
use crate::pages::Pager;
use crate::paxos::state::{Authorship, Change};
use crate::paxos::testing::{Cluster, change, put, shown};
use crate::version::siblings::Body;

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// Lets only `node` accept a further put, as if its proposer had died then.
fn accept_at(cluster: &mut Cluster, node: u64, value: &'static str) -> Accepted {
    let base = cluster.records[&NodeId(node)]
        .paxos
        .accepted
        .clone()
        .map(|accepted| accepted.state.clone())
        .unwrap_or_default();
    let drawn = cluster.draw(NodeId(3), cluster.records[&NodeId(node)].paxos.promised);
    let author = Authorship { ballot: drawn.ballot, hlc: drawn.hlc, op: None };
    let proposal = Accepted {
        ballot: drawn.ballot,
        state: base.apply(&Change::Write(Body::Value(bytes(value))), author, &Pager::none()).0,
    };
    cluster
        .record(node)
        .paxos
        .accept(&proposal.clone().into(), None, Ballot::ZERO, Options::default())
        .expect("one state")
        .expect("nothing higher");
    proposal
}

#[test]
fn a_missing_key_is_read_in_one_round_trip_and_nothing_is_written() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.values(1), Vec::<String>::new());
    assert!(cluster.records.values().all(|record| *record == crate::replica::record::KeyRecord::default()));
    assert_eq!(cluster.sent.len(), 2, "a majority was asked, and told nothing");
}

#[test]
fn only_one_replica_sends_its_state() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "a")).expect("a majority");
    cluster.sent.clear();
    assert_eq!(cluster.values(2), ["a"]);
    let full: Vec<_> =
        cluster.sent.iter().filter(|(_, request)| matches!(request, PaxosRequest::Read { full: true })).collect();
    assert_eq!((full.len(), cluster.sent.len()), (1, 2));
}

/// The first read that meets the undecided state decides it; from then on every read returns it.
#[test]
fn an_undecided_state_is_brought_to_a_majority_before_it_is_returned() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "old")).expect("a majority");
    accept_at(&mut cluster, 1, "new");
    assert_eq!(cluster.values(2), ["old"], "a majority without it");
    assert_eq!(cluster.values(1), ["new"]);
    assert!(cluster.marks.contains(&Mark::ChainReadRepaired));
    assert_eq!(cluster.values(2), ["new"]);
    assert_eq!(cluster.values(3), ["new"]);
}

#[test]
fn without_the_repair_two_readers_disagree_in_order() {
    let mut cluster = Cluster::new();
    cluster.options.defect = Some(Defect::ChainReadUnrepaired);
    cluster.run(1, put(1, 1, "old")).expect("a majority");
    accept_at(&mut cluster, 1, "new");
    assert_eq!((cluster.values(1), cluster.values(2)), (vec!["new".to_owned()], vec!["old".to_owned()]));
}

/// The repair is too late; the read takes part in deciding instead.
#[test]
fn a_read_whose_repair_is_rejected_gives_way_to_a_round() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "old")).expect("a majority");
    let half = accept_at(&mut cluster, 1, "new");
    let higher = cluster.draw(NodeId(3), half.ballot);
    for node in [2, 3] {
        cluster.record(node).paxos.prepare(higher.ballot, Ballot::ZERO).expect("higher");
    }
    assert_eq!(cluster.read(1), Ok(Found::Round));
    assert!(cluster.marks.contains(&Mark::ChainReadContended));
}

/// n2 rejects the repair, and n3 never answers. The read has asked n3 before, so no hedge is left from its start.
#[test]
fn a_read_whose_repair_is_rejected_does_not_wait_for_a_silent_replica() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "old")).expect("a majority");
    let half = accept_at(&mut cluster, 1, "new");
    let higher = cluster.draw(NodeId(3), half.ballot);
    cluster.record(2).paxos.prepare(higher.ballot, Ballot::ZERO).expect("higher");
    let (mut reader, mut out) = (cluster.reader(1, Options::default()), Outbox::default());
    let hedge_after = reader.plan.hedge_after_micros;
    let mut now = Tick(0).after(hedge_after);
    reader.step(Tick(0), Input::Start, &mut out);
    reader.step(now, Input::Timer(Timer::Hedge), &mut out);
    let (mut timers, rejected_at) = (Vec::new(), now);
    let found = loop {
        match out.pop() {
            Some(Effect::Send { to, request }) if to != NodeId(3) => {
                reader.step(now, cluster.ask(to, &request), &mut out);
            }
            Some(Effect::SetTimer { timer, at }) if at > now => timers.push((at, timer)),
            Some(Effect::Finish(found)) => break found,
            Some(_) => {}
            None => {
                let timer = Cluster::next_timer(&mut timers, &mut now);
                reader.step(now, timer, &mut out);
            }
        }
    };
    assert_eq!((found, now), (Ok(Found::Round), rejected_at.after(hedge_after)));
}

#[test]
fn one_replica_that_knows_it_is_chosen_is_enough() {
    let mut cluster = Cluster::new();
    let half = accept_at(&mut cluster, 1, "a");
    let record = cluster.record(1);
    record.paxos.learn(&half, &mut record.eventual).expect("one state");
    cluster.sent.clear();
    assert_eq!(cluster.values(1), ["a"]);
    assert!(cluster.sent.iter().all(|(_, request)| !matches!(request, PaxosRequest::Accept { .. })));
    assert_eq!(cluster.record(2).paxos.decided, half.ballot, "and the other is told");
}

/// The replica's own accepted state has seen the version, but that state lost.
#[test]
fn what_is_missing_is_judged_against_the_newest_state_not_the_repliers_own() {
    let judge = |defect| {
        let mut cluster = Cluster::new();
        cluster.options.defect = defect;
        cluster.write_eventually(1, 1, "e");
        // Only this replica accepted a state that had absorbed the version.
        let drawn = cluster.draw(NodeId(2), Ballot::ZERO);
        let author = Authorship { ballot: drawn.ballot, hlc: drawn.hlc, op: None };
        let absorbed = PaxosState::default().absorb(&cluster.records[&NodeId(1)].eventual, drawn.ballot);
        let lost = Accepted {
            ballot: drawn.ballot,
            state: absorbed.apply(&Change::Write(Body::Value(bytes("lost"))), author, &Pager::none()).0,
        };
        cluster
            .record(1)
            .paxos
            .accept(&lost.clone().into(), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing higher");
        // Another state won elsewhere, without it.
        cluster.down.insert(NodeId(1));
        cluster.run(3, put(1, 1, "won")).expect("a majority");
        cluster.down.clear();
        cluster.read(1)
    };
    assert_eq!(judge(None), Ok(Found::Round));
    assert!(matches!(judge(Some(Defect::CleanJudgedByReplier)), Ok(Found::State { .. })), "the planted bug is one");
}

#[test]
fn a_session_is_answered_only_with_what_it_has_seen() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "a")).expect("a majority");
    cluster.write_eventually(3, 1, "mine");
    let seen = cluster.records[&NodeId(3)].eventual.context().clone();
    let mut reader = LinearizableRead {
        plan: ReadPlan { seen: Some(seen), ..cluster.reader(1, Options::default()).plan },
        ..cluster.reader(1, Options::default())
    };
    let mut out = Outbox::default();
    reader.step(Tick(0), Input::Start, &mut out);
    let mut found = None;
    let mut queue: std::collections::VecDeque<_> = out.drain().into();
    while let Some(effect) = queue.pop_front() {
        match effect {
            Effect::Send { to, request } => {
                let input = cluster.ask(to, &request);
                reader.step(Tick(0), input, &mut out);
                queue.extend(out.drain());
            }
            Effect::Finish(answer) => found = Some(answer),
            _ => {}
        }
    }
    assert_eq!(found, Some(Ok(Found::Round)), "the third replica has it, and it must enter the chain");
}

#[test]
fn a_minority_answers_nothing() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "a")).expect("a majority");
    cluster.down.extend([NodeId(2), NodeId(3)]);
    let failure = cluster.read(1).expect_err("no majority");
    assert_eq!(failure.reason, Reason::Unavailable { needed: 2, answered: 1 });
}

#[test]
fn a_deleted_key_is_absent_and_its_token_grows() {
    let mut cluster = Cluster::new();
    let before = cluster.run(1, put(1, 1, "a")).expect("a majority").state.token();
    cluster.run(2, change(1, 2, Change::Write(Body::Tombstone))).expect("a majority");
    let Ok(Found::State { state, .. }) = cluster.read(3) else { panic!("no round is needed") };
    assert!(shown(&state).is_empty() && state.token() > before);
}

/// What a read at n1 sends to the others until its deadline, if none of them answers.
fn sent_in_vain(cluster: &mut Cluster) -> Vec<PaxosRequest> {
    let (mut reader, mut out, mut sent) = (cluster.reader(1, Options::default()), Outbox::default(), Vec::new());
    let (mut timers, mut now) = (Vec::new(), Tick(0));
    reader.step(now, Input::Start, &mut out);
    while !reader.is_done() {
        match out.pop() {
            Some(Effect::Send { to: to @ NodeId(1), request }) => reader.step(now, cluster.ask(to, &request), &mut out),
            Some(Effect::Send { request: ReplicaRequest::Paxos { request, .. }, .. }) => sent.push(request),
            Some(Effect::SetTimer { timer, at }) => timers.push((at, timer)),
            _ => {
                let timer = Cluster::next_timer(&mut timers, &mut now);
                reader.step(now, timer, &mut out);
            }
        }
    }
    sent
}

/// Slow replicas were asked for the whole state again and again. That kept them slow as long as the load lasted.
#[test]
fn slow_replicas_are_not_asked_for_a_state_that_the_reader_has_and_less_often_for_a_large_key() {
    let asked = [1, 1 << 20].map(|bytes| {
        let mut cluster = Cluster::new();
        cluster.run(1, change(1, 1, Change::Write(Body::Value(vec![0; bytes].into())))).expect("a majority");
        let sent = sent_in_vain(&mut cluster);
        assert!(sent.iter().all(|request| *request == PaxosRequest::Read { full: false }), "{sent:?}");
        sent.len() / 2
    });
    assert_eq!(asked, [6, 3]);
}

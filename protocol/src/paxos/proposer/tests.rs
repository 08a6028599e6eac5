//! Paxos proposer: tests of each rule of a round.

use bytes::Bytes;

use super::*;
use crate::api::failure::ReplicaStatus;
use crate::ids::OpId;
use crate::pages::Pager;
use crate::paxos::confirmed::{Confirmation, Confirmed};
use crate::paxos::dedup::{DedupTable, Lookup, Recorded};
use crate::paxos::state::{Change, Expect, Function};
use crate::paxos::testing::{Cluster, change, identity, op, put, shown};
use crate::version::siblings::Body;

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn cas(client: u128, seq: u64, expect: &'static str, value: &'static str) -> Operation {
    change(client, seq, Change::Cas { expect: Expect::Value(bytes(expect)), body: Body::Value(bytes(value)) })
}

fn increment(client: u128) -> Operation {
    change(client, 1, Change::Modify(Function::Increment(1)))
}

fn retried(operation: Operation) -> Operation {
    Operation { tainted: true, ..operation }
}

fn is_applied(answer: &Result<Done, Failure>) -> bool {
    matches!(answer, Ok(Done { decision: Decision::Applied { .. }, .. }))
}

#[test]
fn a_put_is_chosen_learnt_and_read_back_from_any_majority() {
    let mut cluster = Cluster::new();
    let done = cluster.run(1, put(1, 1, "a")).expect("a majority");
    assert_eq!((shown(&done.state), done.receipt.rounds), (vec!["a".to_owned()], 1));
    assert_eq!(done.decision, Decision::Applied { token: done.state.token(), result: None });
    for me in 1..=3 {
        assert_eq!(cluster.values(me), ["a"]);
        assert_eq!(cluster.record(me).eventual.live_count(), 1, "eventual reads see what was chosen");
    }
}

#[test]
fn one_replica_of_three_may_be_away_and_two_may_not() {
    let mut cluster = Cluster::new();
    cluster.down.insert(NodeId(3));
    assert!(is_applied(&cluster.run(1, put(1, 1, "a"))));
    cluster.down.insert(NodeId(2));
    let failure = cluster.run(1, put(1, 2, "b")).expect_err("no majority");
    assert_eq!(
        (failure.outcome, &failure.reason),
        (Outcome::NotApplied, &Reason::Unavailable { needed: 2, answered: 1 })
    );
    assert!(failure.replicas.iter().any(|report| report.status == ReplicaStatus::Down));
    let failure = cluster.run(1, retried(put(1, 2, "b"))).expect_err("no majority");
    assert_eq!(failure.outcome, Outcome::Unknown, "an earlier sending may have been applied");
}

#[test]
fn an_operation_that_too_few_replicas_can_take_is_refused_at_once_and_says_by_whom() {
    let (mut proposer, mut out) = (Cluster::new().proposer(1), Outbox::default());
    proposer.submit(Tick(7), Ticket(0), put(1, 1, "a"), [NodeId(2), NodeId(3)].into(), &mut out);
    let effects = out.drain();
    let [Effect::SetTimer { .. }, Effect::Finish((Ticket(0), Err(failure)))] = &effects[..] else {
        panic!("nothing is sent: {effects:?}")
    };
    assert_eq!((failure.outcome, &failure.reason), (Outcome::NotApplied, &Reason::Unreachable { needed: 2, alive: 1 }));
    let told = failure.replicas.iter().map(|report| (report.node, report.status.clone())).collect::<Vec<_>>();
    let (down, alive) = (ReplicaStatus::Down, ReplicaStatus::NotAsked);
    assert_eq!(told, [(NodeId(1), alive), (NodeId(2), down.clone()), (NodeId(3), down)]);
}

#[test]
fn a_rejected_round_waits_for_a_silent_replica_only_as_long_as_its_patience() {
    let (mut proposer, mut out) = (Cluster::new().proposer(1), Outbox::default());
    let at = |counter| Ballot { counter, ..Ballot::ZERO };
    proposer.set_patience(Some(500));
    proposer.submit(Tick(0), Ticket(0), put(1, 1, "a"), BTreeSet::new(), &mut out);
    let drawn = Drawn { now_ms: 0, ballot: at(1), next: at(2), hlc: crate::version::hlc::Hlc(1) };
    let reply = ReplicaReply::Paxos(Box::new(PaxosReply::Rejected(Rejected { ballot: at(1), limit: at(9) })));
    for input in [Input::Drawn(drawn), Input::Reply { from: NodeId(2), reply }, Input::Timer(Timer::Hedge)] {
        proposer.step(Tick(0), input, &Confirmed::default(), &mut out, &Pager::none());
    }
    assert_eq!(proposer.preparing(), Some(at(1)));
    proposer.step(
        Tick(500 + proposer.plan.rtt_micros),
        Input::Timer(Timer::Hedge),
        &Confirmed::default(),
        &mut out,
        &Pager::none(),
    );
    assert_eq!((&proposer.phase, proposer.seen()), (&Phase::BackingOff, at(9)));
}

#[test]
fn operations_that_wait_together_share_a_round_and_see_each_other() {
    let mut cluster = Cluster::new();
    let mut proposer = cluster.proposer(1);
    let answers = cluster.run_all(&mut proposer, 1, (1..=5).map(increment).collect());
    let results: Vec<_> = answers.values().map(|answer| answer.as_ref().expect("applied").decision.clone()).collect();
    let counts: BTreeSet<_> = results
        .iter()
        .map(|decision| match decision {
            Decision::Applied { result: Some(result), .. } => result.clone(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(counts, ["1", "2", "3", "4", "5"].map(bytes).into());
    assert_eq!(cluster.values(2), ["5"]);
    assert!(cluster.marks.contains(&Mark::RoundShared));
}

#[test]
fn after_many_callers_a_round_waits_until_they_are_back_but_not_for_long() {
    let mut cluster = Cluster::new();
    let mut proposer = cluster.proposer(1);
    let answers = cluster.run_all(&mut proposer, 1, (1..=20).map(increment).collect());
    let counts = answers.values().map(|answer| shown(&answer.as_ref().expect("applied").state).concat());
    assert!(counts.eq((1..=20).map(|count: u32| count.to_string())));
    assert!(!proposer.is_idle());
    let begins = |out: &mut Out| out.drain().iter().any(|effect| matches!(effect, Effect::DrawBallot { .. }));
    let submit = |proposer: &mut Proposer, client: u64| {
        let mut out = Out::default();
        proposer.submit(Tick(0), Ticket(client), increment(client.into()), BTreeSet::new(), &mut out);
        begins(&mut out)
    };
    let time_is_over = |mut proposer: Proposer| {
        let mut out = Out::default();
        proposer.step(Tick(10_000), Input::Timer(Timer::Hedge), &Confirmed::default(), &mut out, &Pager::none());
        (begins(&mut out), proposer.is_idle())
    };
    assert_eq!(time_is_over(proposer.clone()), (false, true), "nobody has come back");
    assert!(!(21..40).any(|client| submit(&mut proposer, client)));
    assert_eq!(time_is_over(proposer.clone()), (true, false), "one has not come back");
    assert!(submit(&mut proposer, 40), "all have");

    let mut proposer = cluster.proposer(1);
    cluster.run_all(&mut proposer, 1, (41..50).map(increment).collect());
    assert!(proposer.is_idle(), "few are not waited for");
}

/// At a fixed rate of requests every round waited in vain, which doubled the latency.
#[test]
fn few_rounds_wait_while_many_callers_come_during_each() {
    let mut proposer = Cluster::new().proposer(1);
    for client in 1..=10 {
        proposer.submit(Tick(0), Ticket(client), increment(client.into()), BTreeSet::new(), &mut Out::default());
    }
    let mut waits_after = |answered| {
        proposer.schedule_next_round(Tick(0), (answered, 1_000), &mut Out::default());
        matches!(proposer.phase, Phase::Gathering(_))
    };
    assert!(waits_after(20), "the callers may be two groups that take turns");
    let waited = (0..1_000).filter(|_| waits_after(20)).count();
    assert!((10..50).contains(&waited), "{waited}");
    assert!(waits_after(100), "few have come during this one");
}

/// Found by the simulator: a register ended and another one began in the same round. The new register's first value had
/// the dot of the end, and so counted as replaced.
#[test]
fn a_chain_that_somebody_uses_in_the_same_round_does_not_end() {
    // There, a later operation joins the round.
    let mut cluster = Cluster::new();
    cluster.write_mode = WriteMode::LinOnly;
    cluster.run(1, put(1, 1, "a")).expect("applied");
    cluster.run(1, change(1, 2, Change::Write(Body::Tombstone))).expect("applied");
    let mut proposer = cluster.proposer(1);
    let end = Operation { change: Change::End { before_ms: u64::MAX }, ..identity() };
    cluster.run_all(&mut proposer, 1, vec![end.clone(), retried(cas(2, 1, "x", "y"))]);
    cluster.run(1, put(1, 3, "b")).expect("applied");
    assert!(is_applied(&cluster.run(2, cas(3, 1, "b", "c"))), "the value is there for others, too");
    cluster.run(1, change(1, 4, Change::Write(Body::Tombstone))).expect("applied");
    assert!(cluster.run(1, end).expect("alone").state.is_initial());
}

/// The result of a pop is as large as its entry, and once stayed until the purge.
#[test]
fn a_register_that_ends_keeps_no_result_and_applies_no_operation_again() {
    let mut cluster = Cluster::new();
    cluster.run(1, increment(1)).expect("applied");
    cluster.run(1, change(2, 1, Change::Write(Body::Tombstone))).expect("applied");
    cluster.run(1, Operation { change: Change::End { before_ms: u64::MAX }, ..identity() }).expect("alone");
    for me in 1..=3 {
        assert!(cluster.record(me).paxos.accepted.as_ref().is_some_and(|it| it.state.once.is_empty()));
    }
    let again = cluster.run(2, retried(increment(1))).expect("answered");
    assert!(matches!(again.decision, Decision::TooOld { .. }), "{again:?}");
}

#[test]
fn a_failed_compare_and_set_shows_what_is_there_and_leaves_no_record() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "a")).expect("a majority");
    let before = cluster.record(1).paxos.accepted.clone();
    let done = cluster.run(1, cas(2, 1, "x", "b")).expect("answered");
    let token = before.as_ref().expect("accepted").state.token();
    assert_eq!(done.decision, Decision::Conflict { token, current: Some(vec![bytes("a")]), recorded: false });
    assert_eq!(cluster.record(1).paxos.accepted, before);
}

/// A retry's failure is final, and so is recorded.
#[test]
fn a_retried_compare_and_set_that_fails_is_recorded_and_answered_the_same_ever_after() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "a")).expect("a majority");
    let done = cluster.run(1, retried(cas(2, 1, "x", "b"))).expect("answered");
    assert!(matches!(done.decision, Decision::Conflict { recorded: true, .. }));
    cluster.run(1, put(1, 2, "x")).expect("a majority");
    let again = cluster.run(2, retried(cas(2, 1, "x", "b"))).expect("answered");
    assert!(matches!(again.decision, Decision::Conflict { recorded: true, current: None, .. }), "{:?}", again.decision);
    assert_eq!(cluster.values(3), ["x"]);
}

/// The reply was lost and another client wrote. The retry gets the first answer and changes nothing.
#[test]
fn a_retry_is_applied_once_and_answered_with_its_own_token() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "1")).expect("a majority");
    let first = cluster.run(1, cas(2, 1, "1", "4")).expect("applied");
    cluster.run(2, cas(3, 1, "4", "2")).expect("applied");
    let retry = cluster.run(3, retried(cas(2, 1, "1", "4"))).expect("found");
    assert_eq!(retry.decision, first.decision);
    assert!(retry.context.is_empty(), "a later state's context would cover what this client never saw");
    assert_eq!(cluster.values(1), ["2"]);
    assert!(cluster.marks.contains(&Mark::OnceFound));
}

/// A late copy arrives after the next operation of its request slot.
#[test]
fn an_operation_behind_its_lane_is_superseded() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 2, "later")).expect("a majority");
    let zombie = cluster.run(2, put(1, 1, "earlier")).expect("answered");
    assert_eq!(zombie.decision, Decision::Superseded);
    assert_eq!(zombie.outcome_of_nothing(), Outcome::NotApplied, "it was never sent before, and did nothing now");
    let retry = cluster.run(2, retried(put(1, 1, "earlier"))).expect("answered");
    assert_eq!((&retry.decision, retry.outcome_of_nothing()), (&Decision::Superseded, Outcome::Unknown));
    assert_eq!(cluster.values(3), ["later"]);
}

/// Resolving answers "never" only after it has blocked the operation.
#[test]
fn a_settled_operation_is_never_applied() {
    let mut cluster = Cluster::new();
    let fenced = cluster.run(1, change(1, 1, Change::Settle)).expect("a majority");
    assert_eq!(fenced.decision, Decision::Settled);
    assert_eq!(cluster.run(2, retried(put(1, 1, "late"))).expect("answered").decision, Decision::Settled);
    assert_eq!(cluster.values(3), Vec::<String>::new());
    cluster.run(1, put(2, 1, "a")).expect("a majority");
    let known = cluster.run(3, change(2, 1, Change::Settle)).expect("a majority");
    assert!(matches!(known.decision, Decision::Applied { .. }), "it had happened already");
}

#[test]
fn an_operation_from_the_far_future_is_refused() {
    let mut cluster = Cluster::new();
    let mut early = put(1, 1, "a");
    early.op = early.op.map(|op| crate::ids::OpId { issued_ms: u64::MAX, ..op });
    assert_eq!(cluster.run(1, early).expect("answered").decision, Decision::TooNew);
}

/// One key could once grow until every answer about it broke a connection between nodes: the proposer did not measure
/// the absorbed versions.
#[test]
fn siblings_that_no_answer_could_carry_are_not_taken_in_until_a_write_replaces_them() {
    let mut cluster = Cluster::new();
    cluster.options.state_bytes_max = 900;
    let small = cluster.run(1, put(1, 1, "a")).expect("a majority").state;
    (1..=9).for_each(|n| cluster.write_eventually(2, n, "e"));
    let cas = cas(2, 1, "a", "b");
    for operation in [identity(), cas.clone(), increment(3)] {
        let refused = cluster.run(1, operation).expect_err("too large");
        assert!(
            matches!(refused.reason, Reason::StateTooLarge { bytes: 901.., bytes_max: 900 }),
            "{:?}",
            refused.reason
        );
        assert_eq!(refused.outcome, Outcome::NotApplied);
    }
    assert_eq!(cluster.run(1, retried(cas)).expect_err("too large").outcome, Outcome::Unknown);
    assert_eq!(
        cluster.record(1).paxos.accepted.as_ref().map(|accepted| &accepted.state),
        Some(&small),
        "nobody was asked to accept it"
    );
    assert!(is_applied(&cluster.run(1, put(4, 1, "c"))));
    assert_eq!(cluster.values(3), ["c"]);
}

#[test]
fn what_came_while_a_round_was_under_way_is_not_refused_with_it() {
    let mut cluster = Cluster::new();
    cluster.options.state_bytes_max = 900;
    (1..=9).for_each(|n| cluster.write_eventually(2, n, "e"));
    let (mut proposer, mut out) = (cluster.proposer(1), Outbox::default());
    proposer.submit(Tick(0), Ticket(0), identity(), BTreeSet::new(), &mut out);
    proposer.step(
        Tick(0),
        Input::Drawn(cluster.draw(NodeId(1), Ballot::ZERO)),
        &Confirmed::default(),
        &mut out,
        &Pager::none(),
    );
    let prepares = out.drain();
    proposer.submit(Tick(0), Ticket(1), put(1, 1, "a"), BTreeSet::new(), &mut out);
    for effect in prepares {
        if let Effect::Send { to, request } = effect {
            proposer.step(Tick(0), cluster.ask(to, &request), &Confirmed::default(), &mut out, &Pager::none());
        }
    }
    let is_refused = |effect: &Effect<Answer>| {
        matches!(effect, Effect::Finish((Ticket(0), Err(Failure { reason: Reason::StateTooLarge { .. }, .. }))))
    };
    assert!(out.drain().iter().any(is_refused) && !proposer.is_idle(), "the put waits for the next round");
}

/// A proposer died after one replica had accepted. The next proposer finishes its operation.
#[test]
fn an_undecided_state_is_extended_if_the_majority_shows_it() {
    let mut cluster = Cluster::new();
    let chosen = cluster.run(1, put(1, 1, "a")).expect("a majority").state;
    let drawn = cluster.draw(NodeId(2), cluster.records[&NodeId(1)].paxos.promised);
    let author = Authorship { ballot: drawn.ballot, hlc: drawn.hlc, op: None };
    let (state, _) = chosen.apply(&Change::Write(Body::Value(bytes("half"))), author, &Pager::none());
    let proposal = Accepted { ballot: drawn.ballot, state };
    cluster
        .record(1)
        .paxos
        .accept(&proposal.clone().into(), None, Ballot::ZERO, Options::default())
        .expect("one state")
        .expect("nothing higher");
    let done = cluster.run(1, identity()).expect("a majority");
    assert_eq!(shown(&done.state), ["half"]);
    assert!(cluster.marks.contains(&Mark::UndecidedAdopted));
    assert_eq!(cluster.values(3), ["half"]);
}

/// An acknowledged eventual write is ordered before what comes after it, and is not lost silently.
#[test]
fn eventual_versions_enter_the_chain_before_the_operation() {
    let mut cluster = Cluster::new();
    let first = cluster.run(1, put(1, 1, "a")).expect("a majority");
    cluster.write_eventually(2, 1, "e");
    let both = cluster.run(1, identity()).expect("a majority");
    assert_eq!(shown(&both.state).len(), 2);
    let token = |state: &PaxosState| Expect::Token(state.token());
    let stale = change(2, 1, Change::Cas { expect: token(&first.state), body: Body::Value(bytes("x")) });
    assert!(matches!(cluster.run(1, stale).expect("answered").decision, Decision::Conflict { .. }));
    let merged = change(2, 2, Change::Cas { expect: token(&both.state), body: Body::Value(bytes("m")) });
    assert!(is_applied(&cluster.run(1, merged)));
    assert_eq!(cluster.values(2), ["m"]);
    cluster.write_eventually(3, 1, "late copy of another");
    cluster.run(2, change(3, 1, Change::Write(Body::Tombstone))).expect("a majority");
    assert_eq!(cluster.run(3, identity()).map(|done| shown(&done.state)).expect("a majority"), Vec::<String>::new());
}

#[test]
fn a_steady_writer_of_a_linearizable_only_bucket_needs_one_round_trip() {
    let mut cluster = Cluster::new();
    cluster.write_mode = WriteMode::LinOnly;
    let mut proposer = cluster.proposer(1);
    cluster.run_at(&mut proposer, 1, put(1, 1, "a")).expect("a majority");
    assert!(proposer.is_sticky());
    cluster.sent.clear();
    cluster.run_at(&mut proposer, 1, put(1, 2, "b")).expect("a majority");
    assert!(cluster.sent.iter().all(|(_, request)| !matches!(request, PaxosRequest::Prepare { .. })));
    assert_eq!(cluster.values(2), ["b"]);
    // Another proposer comes in between: the promise is gone, and the full round follows.
    cluster.run(2, put(2, 1, "c")).expect("a majority");
    cluster.run_at(&mut proposer, 1, put(1, 3, "d")).expect("a majority");
    assert_eq!(cluster.values(3), ["d"]);
}

/// Returns the requests that n1 has sent to n2 for a put, without the news of what was chosen.
fn asked_of_a_peer(cluster: &mut Cluster, operation: Operation) -> Vec<&'static str> {
    let mut proposer = cluster.proposer(1);
    proposer.allow_offers(true);
    cluster.sent.clear();
    assert!(is_applied(&cluster.run_at(&mut proposer, 1, operation)));
    let name = |request: &PaxosRequest| match request {
        PaxosRequest::Prepare { .. } => Some("prepare"),
        PaxosRequest::Accept { .. } => Some("accept"),
        PaxosRequest::Offer { .. } => Some("offer"),
        _ => None,
    };
    cluster.sent.iter().filter(|(to, _)| *to == NodeId(2)).filter_map(|(_, request)| name(request)).collect()
}

#[test]
fn a_write_with_three_replicas_needs_one_round_trip() {
    let mut cluster = Cluster::new();
    cluster.run(2, put(2, 1, "a")).expect("a majority");
    assert_eq!(asked_of_a_peer(&mut cluster, put(1, 1, "b")), ["offer"]);
    assert_eq!([1, 2, 3].map(|node| cluster.values(node)), [["b"]; 3]);
}

#[test]
fn a_proposer_whose_replica_is_behind_falls_back_to_two_phases() {
    let mut cluster = Cluster::new();
    cluster.down.insert(NodeId(1));
    cluster.run(2, increment(2)).expect("a majority");
    cluster.down.clear();
    assert_eq!(asked_of_a_peer(&mut cluster, increment(1)), ["offer", "prepare", "accept"]);
    assert_eq!(cluster.values(1), ["2"]);
}

/// An idle proposer is dropped. Its successor uses its prepared ballot, unless another proposer came in between.
#[test]
fn a_later_proposer_goes_on_in_one_round_trip() {
    let mut cluster = Cluster::new();
    cluster.write_mode = WriteMode::LinOnly;
    let mut first = cluster.proposer(1);
    cluster.run_at(&mut first, 1, put(1, 1, "a")).expect("a majority");
    let prepared = first.prepared();
    let later = |cluster: &Cluster| Proposer::new(ProposerPlan { prepared, ..cluster.plan(1) }, Tick(0));
    let mut second = later(&cluster);
    assert!(prepared.is_some() && second.is_sticky());
    cluster.sent.clear();
    cluster.run_at(&mut second, 1, put(1, 2, "b")).expect("a majority");
    assert!(cluster.sent.iter().all(|(_, request)| !matches!(request, PaxosRequest::Prepare { .. })));
    assert_eq!(cluster.values(2), ["b"]);
    assert!(!later(&cluster).is_sticky(), "it was used");
}

/// Without this refusal a delete that one replica accepts could be followed by a version it never saw.
#[test]
fn a_one_round_trip_write_is_refused_where_an_eventual_version_came_in_between() {
    let mut cluster = Cluster::new();
    cluster.write_mode = WriteMode::LinOnly;
    let mut proposer = cluster.proposer(1);
    cluster.run_at(&mut proposer, 1, put(1, 1, "a")).expect("a majority");
    for node in [1, 2] {
        let dot = crate::version::context::Dot {
            actor: crate::version::context::Actor::Node { node: NodeId(9), epoch: crate::ids::KeyEpoch(1) },
            n: 1,
        };
        let version = crate::version::siblings::Version {
            body: Body::Value(bytes("e")),
            hlc: crate::version::hlc::Hlc(1),
            op: None,
            is_blind: false,
        };
        let delta = crate::version::siblings::Siblings::delta(crate::version::context::Context::empty(), dot, version);
        cluster.record(node).eventual.merge(&delta);
    }
    let done = cluster.run_at(&mut proposer, 1, change(1, 2, Change::Write(Body::Tombstone))).expect("a majority");
    assert!(cluster.marks.contains(&Mark::AcceptDirty));
    assert_eq!(shown(&done.state), Vec::<String>::new());
    assert!(!done.state.lacks(&cluster.records[&NodeId(1)].eventual), "it was taken in before the delete");
}

/// Two proposers compete; both end, and nothing is lost.
#[test]
fn a_beaten_proposer_waits_and_draws_a_higher_ballot() {
    let mut cluster = Cluster::new();
    let high = cluster.draw(
        NodeId(3),
        Ballot { epoch: crate::paxos::testing::EPOCH, counter: 100, node: NodeId(3), boot: crate::ids::BootId(1) },
    );
    for node in 1..=3 {
        cluster.record(node).paxos.prepare(high.ballot, Ballot::ZERO).expect("higher");
    }
    let done = cluster.run(1, put(1, 1, "a")).expect("a majority");
    assert_eq!(done.receipt.rounds, 2);
    assert!(cluster.marks.contains(&Mark::RoundContended) && cluster.record(1).paxos.promised > high.ballot);
}

/// Found by an attack: one busy client on another node made all writes of the key here time out.
#[test]
fn a_rival_that_goes_on_during_each_wait_does_not_starve_a_proposer() {
    let mut cluster = Cluster::new();
    let (mut proposer, mut out, mut waits) = (cluster.proposer(1), Out::default(), 0);
    let mut clients = 2..;
    let mut rival_goes_on = |cluster: &mut Cluster| {
        clients.by_ref().take(20).for_each(|client| assert!(is_applied(&cluster.run(3, increment(client)))));
    };
    rival_goes_on(&mut cluster);
    proposer.submit(Tick(0), Ticket(0), increment(1), BTreeSet::new(), &mut out);
    let mut effects = VecDeque::from(out.drain());
    loop {
        let input = match effects.pop_front().expect("it is not answered yet") {
            Effect::Finish((_, answer)) => return assert!(is_applied(&answer.map(|done| *done))),
            Effect::DrawBallot { seen } => Input::Drawn(cluster.draw(NodeId(1), seen)),
            Effect::Send { to, request } => cluster.ask(to, &request),
            Effect::SetTimer { timer: Timer::Retry, .. } => {
                waits += 1;
                assert!(waits <= 4, "it starves");
                rival_goes_on(&mut cluster);
                Input::Timer(Timer::Retry)
            }
            _ => continue,
        };
        proposer.step(Tick(0), input, &Confirmed::default(), &mut out, &Pager::none());
        effects.extend(out.drain());
    }
}

/// Whether a state with the operation left this node decides between "not applied" and "unknown".
#[test]
fn what_is_given_up_before_the_second_phase_is_not_applied_and_never_will_be() {
    let mut cluster = Cluster::new();
    let mut proposer = cluster.proposer(1);
    let mut out = Outbox::default();
    proposer.submit(Tick(0), Ticket(0), put(1, 1, "a"), BTreeSet::new(), &mut out);
    let drawn = cluster.draw(NodeId(1), Ballot::ZERO);
    proposer.step(Tick(0), Input::Drawn(drawn), &Confirmed::default(), &mut out, &Pager::none());
    let prepares: Vec<_> = out.drain();
    proposer.step(
        crate::paxos::testing::DEADLINE,
        Input::Timer(Timer::Deadline),
        &Confirmed::default(),
        &mut out,
        &Pager::none(),
    );
    let given_up = out.drain();
    assert!(
        matches!(&given_up[..], [Effect::Finish((Ticket(0), Err(Failure { outcome: Outcome::NotApplied, .. })))]),
        "{given_up:?}"
    );
    for effect in prepares {
        if let Effect::Send { to, request } = effect {
            let late = cluster.ask(to, &request);
            proposer.step(crate::paxos::testing::DEADLINE, late, &Confirmed::default(), &mut out, &Pager::none());
        }
    }
    assert!(out.drain().is_empty() && cluster.values(1).is_empty());
}

/// Promises that are older than an operation may not have seen what was acknowledged before it was called.
#[test]
fn a_late_compare_and_set_is_not_answered_from_promises_older_than_itself() {
    let mut cluster = Cluster::new();
    cluster.write_mode = WriteMode::LinOnly;
    cluster.run(2, put(1, 1, "old")).expect("a majority");
    let (mut slow, mut out) = (cluster.proposer(1), Outbox::default());
    let impatient = Operation { deadline: Tick(10), ..put(2, 1, "impatient") };
    slow.submit(Tick(0), Ticket(0), impatient, BTreeSet::new(), &mut out);
    let seen = cluster.record(1).paxos.promised;
    let drawn = cluster.draw(NodeId(1), seen);
    out.drain();
    slow.step(Tick(0), Input::Drawn(drawn), &Confirmed::default(), &mut out, &Pager::none());
    let mut prepares: BTreeMap<NodeId, ReplicaRequest> = out
        .drain()
        .into_iter()
        .filter_map(|effect| if let Effect::Send { to, request } = effect { Some((to, request)) } else { None })
        .collect();
    let here = cluster.ask(NodeId(1), &prepares.remove(&NodeId(1)).expect("sent"));
    slow.step(Tick(0), here, &Confirmed::default(), &mut out, &Pager::none());
    // Meanwhile another coordinator writes, by the other majority, and is answered.
    cluster.down.insert(NodeId(2));
    assert!(is_applied(&cluster.run(3, put(3, 1, "new"))));
    cluster.down.clear();
    // Only now the compare-and-set is called.
    slow.submit(Tick(5), Ticket(1), cas(4, 1, "new", "newer"), BTreeSet::new(), &mut out);
    slow.step(Tick(10), Input::Timer(Timer::Deadline), &Confirmed::default(), &mut out, &Pager::none());
    let late = cluster.ask(NodeId(2), &prepares.remove(&NodeId(2)).expect("sent"));
    slow.step(Tick(20), late, &Confirmed::default(), &mut out, &Pager::none());
    for effect in out.drain() {
        if let Effect::Finish((Ticket(1), answer)) = effect {
            panic!("answered from what was there before it was called: {:?}", answer.map(|done| done.decision));
        }
    }
}

/// The table of the key's newest state.
fn table(cluster: &mut Cluster) -> DedupTable {
    cluster.record(1).paxos.accepted.as_ref().expect("it was changed").state.once.clone()
}

/// The next change removes a confirmed operation from the table. No round runs only for that.
#[test]
fn a_confirmed_operation_leaves_the_table_with_the_next_change() {
    let mut cluster = Cluster::new();
    assert!(is_applied(&cluster.run(1, increment(1))));
    cluster.confirmed.hear(op(1, 1).client, &[Confirmation { lane: 0, seq: 1 }]);
    let sent = cluster.sent.len();
    assert!(is_applied(&cluster.run(1, identity())));
    assert!(
        cluster.sent[sent..].iter().all(|(_, request)| matches!(request, PaxosRequest::Prepare { .. })),
        "{:?}",
        cluster.sent
    );
    assert_eq!(table(&mut cluster).len(), 1);
    assert!(is_applied(&cluster.run(1, increment(2))));
    let table = table(&mut cluster);
    assert_eq!((table.len(), table.horizon_ms()), (1, 0));
    assert!(matches!(table.look(&op(2, 1)), Lookup::Known(Recorded::Applied { .. })));
    assert!(cluster.marks.contains(&Mark::OnceConfirmed));
}

/// A client never resends a confirmed operation. If one does, a node that has the confirmation does not apply it twice.
#[test]
fn an_operation_that_comes_after_its_confirmation_is_superseded() {
    let mut cluster = Cluster::new();
    assert!(is_applied(&cluster.run(1, increment(1))));
    cluster.confirmed.hear(op(1, 1).client, &[Confirmation { lane: 0, seq: 1 }]);
    assert!(is_applied(&cluster.run(1, increment(2))));
    let again = cluster.run(1, retried(increment(1))).expect("answered");
    assert_eq!((again.decision.clone(), again.outcome_of_nothing()), (Decision::Superseded, Outcome::Unknown));
}

/// A wrong clock has raised the horizon far into the future. An operation issued right after it is still served.
#[test]
fn an_operation_issued_right_after_the_horizon_is_new_however_late_that_is() {
    let mut cluster = Cluster::new();
    cluster.options.awkward.remember_little = true;
    let hour = 3_600_000;
    let mut ahead = PaxosState::default();
    for client in [8, 9] {
        let author = Authorship {
            ballot: Ballot { counter: 1, ..Ballot::ZERO },
            hlc: crate::version::hlc::Hlc::at_ms(hour),
            op: None,
        };
        let op = OpId { issued_ms: hour, ..op(client, 1) };
        ahead = ahead.begun(author.ballot).record(&op, Recorded::Settled, author).expect("room");
    }
    let proposal = Accepted { ballot: ahead.inc, state: ahead };
    for node in 1..=3 {
        cluster
            .record(node)
            .paxos
            .accept(&proposal.clone().into(), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("nothing higher");
    }
    let refused = cluster.run(1, increment(1)).expect("answered");
    assert_eq!(
        (refused.decision.clone(), refused.outcome_of_nothing()),
        (Decision::TooOld { horizon_ms: hour }, Outcome::NotApplied)
    );
    let later = Operation { op: Some(OpId { issued_ms: hour + 1, ..op(1, 2) }), ..increment(1) };
    assert!(is_applied(&cluster.run(1, later)));
}

/// Otherwise the transaction is aborted at its other keys, and a proposer that forgets less lets it vote yes here.
#[test]
fn a_key_that_has_forgotten_a_transaction_writes_the_horizon_that_says_so() {
    let mut cluster = Cluster::new();
    cluster.run(1, put(1, 1, "a")).expect("a majority");
    let later = OpId { issued_ms: op(3, 1).issued_ms + 1, ..op(2, 1) };
    for node in 1..=3 {
        let once = &mut Arc::make_mut(cluster.record(node).paxos.accepted.as_mut().expect("it has the put")).state.once;
        once.record(&later, Recorded::Settled, u64::MAX).expect("there is room");
    }
    let done = cluster.run(2, change(3, 1, Change::Poll)).expect("a majority");
    assert_eq!(done.decision, Decision::TooOld { horizon_ms: later.issued_ms });
    let once = &cluster.record(2).paxos.accepted.as_ref().expect("it has the put").state.once;
    assert_eq!(once.look(&op(3, 1)), Lookup::TooOld);
}

/// Only the state that a proposer had begun with counted, so the first value of a key was sent again too soon.
#[test]
fn a_large_state_is_sent_again_later_than_a_small_one() {
    let resent_at = [1, 1 << 20].map(|bytes| {
        let mut cluster = Cluster::new();
        let (mut proposer, mut out, mut timers, mut now) =
            (cluster.proposer(1), Outbox::default(), Vec::new(), Tick(0));
        let write = change(1, 1, Change::Write(Body::Value(vec![0; bytes].into())));
        proposer.submit(now, Ticket(0), write, BTreeSet::new(), &mut out);
        while !out.marks().contains(&Mark::RoundResent) {
            let input = match out.pop() {
                Some(Effect::DrawBallot { seen }) => Input::Drawn(cluster.draw(NodeId(1), seen)),
                Some(Effect::Send { to, request }) if proposer.preparing().is_some() => cluster.ask(to, &request),
                Some(Effect::SetTimer { timer, at }) => {
                    timers.push((at, timer));
                    continue;
                }
                Some(_) => continue,
                None => Cluster::next_timer(&mut timers, &mut now),
            };
            proposer.step(now, input, &cluster.confirmed, &mut out, &Pager::none());
        }
        now
    });
    assert_eq!(resent_at, [Tick(20_000), Tick(180_000)]);
}

//! The linearizable mode, across nodes: every node may coordinate, and all agree.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::repair::paxos;
use quorate_node::service;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::state::{Authorship, Expect, Function};
use quorate_protocol::paxos::{Accepted, Ballot, Change, PaxosRequest, PaxosState};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Attempt, Body, BootId, BucketId, ClientId, Level, OpId};
use quorate_ring::RingEpoch;
use quorate_rpc::kv::{
    ChangeRequest, Changed, NotAppliedWhy, OutcomeReply, OutcomeRequest, UnknownWhy, WriteContext, WriteRequest,
};

use super::{N1, N2, N3, TestCluster, TestNode, put, read};
use crate::node::Server;
use crate::wire::ReplicaCall;

/// Three nodes that see each other.
pub(crate) async fn three(settings: &[&str]) -> [TestNode; 3] {
    let mut cluster = TestCluster::of(3, settings).await;
    let nodes = [N1, N2, N3].map(|node| cluster.start(node));
    nodes.iter().for_each(TestNode::connect);
    for node in &nodes {
        for peer in [N1, N2, N3].into_iter().filter(|peer| *peer != node.server.node.me()) {
            node.until_up(peer).await;
        }
    }
    nodes
}

/// Two of three nodes; the third never answers.
async fn two() -> [TestNode; 2] {
    let mut cluster = TestCluster::of(3, &[]).await;
    let nodes = [N1, N2].map(|node| cluster.start(node));
    nodes.iter().for_each(TestNode::connect);
    nodes[0].until_up(N2).await;
    nodes[1].until_up(N1).await;
    nodes
}

fn op(seq: u64) -> OpId {
    OpId { client: ClientId(7), lane: 0, seq, issued_ms: seq }
}

async fn lin_put(node: &TestNode, key: &'static str, value: &str, seq: u64) -> quorate_rpc::kv::WriteReply {
    let request = WriteRequest { op: op(seq), ..put(key, value, Level::Linearizable) };
    service::write(&node.server.node, request).await.expect("a majority is there")
}

/// The values and the token that a linearizable read shows.
async fn lin_get(node: &TestNode, key: &'static str) -> (Vec<Bytes>, quorate_protocol::paxos::Token) {
    let reply = service::read(&node.server.node, read(key, Level::Linearizable)).await.expect("a majority is there");
    (reply.siblings.into_iter().map(|sibling| sibling.value).collect(), reply.token.expect("linearizable"))
}

fn change(key: &'static str, change: Change, op: OpId, attempt: u32) -> ChangeRequest {
    let attempt = Attempt(attempt);
    ChangeRequest {
        bucket: BucketId(0),
        key: key.into(),
        change,
        ttl_ms: None,
        fence: None,
        op,
        attempt,
        session: None,
        micros_left: 20_000_000,
        confirmed: None,
    }
}

fn cas(expect: Expect, value: &'static str) -> Change {
    Change::Cas { expect, body: Body::Value(Bytes::from_static(value.as_bytes())) }
}

fn bytes(value: &'static str) -> Bytes {
    Bytes::from_static(value.as_bytes())
}

fn ask(key: &'static str, op: OpId, settle: bool) -> OutcomeRequest {
    OutcomeRequest { bucket: BucketId(0), key: key.into(), op, settle, micros_left: 20_000_000 }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_one_node_writes_every_node_reads_and_compares_with() {
    let [n1, n2, n3] = three(&[]).await;
    assert_eq!(lin_get(&n1, "k").await.0, Vec::<Bytes>::new());
    let written = lin_put(&n1, "k", "a", 1).await;
    let (values, token) = lin_get(&n2, "k").await;
    assert_eq!((values, Some(token)), (vec![bytes("a")], written.token));
    let request = change("k", cas(Expect::Token(token), "b"), op(2), 0);
    let reply = service::change(&n3.server.node, request.clone()).await.expect("a majority is there");
    assert_eq!(reply.changed, Changed::Applied { result: None });
    assert!(reply.token > token, "tokens grow");
    let beaten =
        service::change(&n1.server.node, ChangeRequest { op: op(3), ..request }).await.expect("a majority is there");
    // The conflict is recorded if n1 has not heard yet that the state was chosen.
    let found = [false, true].map(|recorded| Changed::Conflict { current: Some(vec![bytes("b")]), recorded });
    assert!(found.contains(&beaten.changed) && beaten.token == reply.token, "{beaten:?}");
    for (node, sum) in [(&n1, "5"), (&n2, "10"), (&n3, "15")] {
        let op = OpId { client: ClientId(8), ..op(sum.parse().expect("a number")) };
        let reply = service::change(&node.server.node, change("n", Change::Modify(Function::Increment(5)), op, 0))
            .await
            .expect("there");
        assert_eq!(reply.changed, Changed::Applied { result: Some(bytes(sum)) });
    }
    let deleted = WriteRequest { op: op(4), body: Body::Tombstone, ..put("k", "", Level::Linearizable) };
    let deleted = service::write(&n2.server.node, deleted).await.expect("a majority is there");
    assert_eq!(lin_get(&n3, "k").await, (vec![], deleted.token.expect("linearizable")));
    assert!(deleted.token > Some(reply.token));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_a_missing_key_writes_nothing() {
    let [n1, n2, n3] = three(&[]).await;
    lin_get(&n1, "k").await;
    for node in [&n1, &n2, &n3] {
        assert_eq!(record(&node.server, "k"), None);
    }
}

fn storage_key(server: &Server, key: &str) -> StorageKey {
    StorageKey::new(server.node.layout().partitions().of_key(key.as_bytes()), BucketId(0), key.as_bytes())
}

fn record(server: &Server, key: &str) -> Option<quorate_protocol::KeyRecord> {
    Some(server.store.view(&storage_key(server, key)).expect("readable"))
        .filter(|record| *record != quorate_protocol::KeyRecord::default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_through_another_node_gets_the_first_answer_and_is_applied_once() {
    let [n1, n2, n3] = three(&[]).await;
    lin_put(&n1, "k", "1", 1).await;
    let own = OpId { client: ClientId(9), ..op(1) };
    let request = |attempt| change("k", cas(Expect::Value(bytes("1")), "4"), own, attempt);
    let first = service::change(&n1.server.node, request(0)).await.expect("a majority is there");
    let other = change("k", cas(Expect::Value(bytes("4")), "2"), op(2), 0);
    assert_eq!(
        service::change(&n2.server.node, other).await.expect("there").changed,
        Changed::Applied { result: None }
    );
    let again = service::change(&n3.server.node, request(1)).await.expect("a majority is there");
    let (session, own) = (again.session.as_ref().and_then(|it| it.peek()), first.context.peek().expect("sealed"));
    assert!(session.is_some_and(|seen| seen.includes(&own)), "its session sees the change");
    assert_eq!((again.changed, again.token), (first.changed, first.token));
    assert_eq!(lin_get(&n1, "k").await.0, [bytes("2")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eventual_writes_of_the_same_key_enter_the_chain_once_and_lose_nothing() {
    let [n1, n2, n3] = three(&[]).await;
    let chained = lin_put(&n1, "k", "chain", 1).await;
    let beside = WriteRequest { context: WriteContext::Concurrent, op: op(2), ..put("k", "beside", Level::Quorum) };
    service::write(&n2.server.node, beside).await.expect("a majority is there");
    let (values, token) = lin_get(&n3, "k").await;
    assert_eq!(values.len(), 2);
    assert!(Some(token) > chained.token, "the eventual write was ordered after it");
    assert_eq!(n3.server.metrics.lin_absorptions.get(), 1);
    assert_eq!(lin_get(&n1, "k").await, (values, token), "once");
    let merged = change("k", cas(Expect::Token(token), "both"), op(3), 0);
    assert_eq!(
        service::change(&n1.server.node, merged).await.expect("there").changed,
        Changed::Applied { result: None }
    );
    // The news that it was chosen may reach the slowest replica before the state does. That one then finds out itself.
    for node in [&n1, &n2, &n3] {
        node.server.spawn(|server| async move { quorate_node::repair::paxos::run(&server.node).await });
    }
    super::eventually("every replica has learned what was chosen", || {
        [&n1, &n2, &n3]
            .iter()
            .all(|node| record(&node.server, "k").is_some_and(|record| record.eventual.live_count() == 1))
    })
    .await;
    let strict = service::read(&n2.server.node, read("k", Level::All)).await.expect("all are there");
    let shown: Vec<Bytes> = strict.siblings.into_iter().map(|sibling| sibling.value).collect();
    assert_eq!((shown, strict.token), (vec![bytes("both")], None), "eventual reads see it then");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_nodes_are_enough_and_one_is_not() {
    let [n1, n2] = two().await;
    lin_put(&n1, "k", "a", 1).await;
    assert_eq!(lin_get(&n2, "k").await.0, [bytes("a")]);
    let mut cluster = TestCluster::of(3, &[]).await;
    let alone = cluster.start(N1);
    let refused =
        service::write(&alone.server.node, put("k", "v", Level::Linearizable)).await.expect_err("one of three");
    assert_eq!((refused.reason, refused.outcome), (Reason::Unreachable { needed: 2, alive: 1 }, Outcome::NotApplied));
    let retry = WriteRequest { attempt: Attempt(1), ..put("k", "v", Level::Linearizable) };
    assert_eq!(service::write(&alone.server.node, retry).await.expect_err("one of three").outcome, Outcome::Unknown);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_of_linearizable_writes_refuses_all_others_everywhere() {
    let [n1, n2, n3] = three(&["bucket=[{name='locks', write_mode='lin_only'}]"]).await;
    let locks = n1.server.config.bucket("locks").expect("declared").id;
    let eventual = WriteRequest { bucket: locks, ..put("k", "v", Level::One) };
    let refused = service::write(&n1.server.node, eventual).await.err();
    assert_eq!(refused, Some(Failure::refused(Reason::LinOnlyBucket { bucket: "locks".to_owned() })));
    let delta = quorate_protocol::Siblings::delta(
        quorate_protocol::Context::empty(),
        quorate_protocol::Dot {
            actor: quorate_protocol::Actor::Node { node: N2, epoch: quorate_protocol::KeyEpoch(1) },
            n: 1,
        },
        quorate_protocol::Version { body: Body::Value(bytes("v")), hlc: Hlc(1), op: None, is_blind: false },
    );
    for is_hint in [false, true] {
        let request = ReplicaRequest::Replicate { strict: None, delta: delta.clone() };
        let call = ReplicaCall { bucket: locks, key: bytes("k"), micros_left: 0, request };
        let reply = super::serve_one(&n3.server, &call, is_hint).await;
        assert_eq!(reply, ReplicaReply::Refused(Refusal::LinOnly));
    }
    for seq in 1..=5 {
        // At the bucket's own level.
        let request = WriteRequest { bucket: locks, level: None, op: op(seq), ..put("k", "v", Level::One) };
        service::write(&n2.server.node, request).await.expect("a majority is there");
    }
    assert_eq!(n2.server.metrics.lin_sticky.get(), 4, "all but the first took one round trip");
    let eventual = quorate_rpc::kv::ReadRequest { bucket: locks, ..read("k", Level::All) };
    let shown =
        async || service::read(&n1.server.node, eventual.clone()).await.expect("reads may be eventual").siblings;
    // A replica shows a state once it knows that it was chosen and holds it durably, which may be after the answer.
    let is_shown = async { while shown().await.len() != 1 {} };
    tokio::time::timeout(crate::tests::PATIENCE, is_shown).await.expect("in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linearizable_write_takes_no_context() {
    let [n1, _n2, _n3] = three(&[]).await;
    let seen = lin_put(&n1, "k", "a", 1).await.context;
    for context in [WriteContext::Seen(seen), WriteContext::Concurrent] {
        let request = WriteRequest { context, op: op(2), ..put("k", "b", Level::Linearizable) };
        let refused = service::write(&n1.server.node, request).await.err();
        assert_eq!(refused, Some(Failure::refused(Reason::ContextAtLinearizable)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_outcome_of_an_operation_can_be_asked_for_and_settled() {
    let [n1, n2, n3] = three(&[]).await;
    let written = lin_put(&n1, "k", "a", 1).await;
    let told = service::outcome(&n2.server.node, ask("k", op(1), false)).await;
    assert_eq!(told, Ok(OutcomeReply::Applied { token: written.token, result: None }));
    let lost = OpId { client: ClientId(9), ..op(5) };
    let told = service::outcome(&n2.server.node, ask("k", lost, false)).await;
    assert_eq!(told, Ok(OutcomeReply::Unknown(UnknownWhy::NotContained)));
    let told = service::outcome(&n3.server.node, ask("k", lost, true)).await;
    assert_eq!(told, Ok(OutcomeReply::NotApplied(NotAppliedWhy::Settled)));
    let late = WriteRequest { op: lost, attempt: Attempt(1), ..put("k", "late", Level::Linearizable) };
    let refused = service::write(&n1.server.node, late).await.expect_err("it was settled");
    assert_eq!((refused.reason, refused.outcome), (Reason::Settled, Outcome::NotApplied));
    let eventual = OpId { client: ClientId(10), lane: OpId::EVENTUAL, ..op(1) };
    let beside = WriteRequest { op: eventual, context: WriteContext::Concurrent, ..put("k", "e", Level::Quorum) };
    service::write(&n1.server.node, beside).await.expect("a majority is there");
    let told = service::outcome(&n2.server.node, ask("k", eventual, true)).await;
    assert_eq!(told, Ok(OutcomeReply::Applied { token: None, result: None }));
    lin_put(&n1, "k", "over it", 2).await;
    let told = service::outcome(&n2.server.node, ask("k", eventual, true)).await;
    assert_eq!(told, Ok(OutcomeReply::Unknown(UnknownWhy::Eventual)), "it was applied, read and replaced");
}

/// A state at a ballot of a node that is no longer there, accepted by `nodes`.
pub(super) async fn left_behind(nodes: &[&TestNode], key: &'static str, value: &'static str) -> Accepted {
    let ballot = Ballot { epoch: RingEpoch(1), counter: 1_000, node: N3, boot: BootId(9) };
    let author = Authorship { ballot, hlc: Hlc(1), op: None };
    let (state, _) = PaxosState::default().apply(&Change::Write(Body::Value(bytes(value))), author, &Pager::none());
    let proposal = Accepted { ballot, state };
    for node in nodes {
        let request = PaxosRequest::Accept { proposal: proposal.clone().into(), next: None, clean: false };
        let request = ReplicaRequest::Paxos { epoch: node.server.node.layout().epoch(), request };
        let call = ReplicaCall { bucket: BucketId(0), key: key.into(), micros_left: 0, request };
        let reply = super::serve_one(&node.server, &call, false).await;
        assert!(matches!(reply, ReplicaReply::Paxos(_)), "{reply:?}");
    }
    proposal
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_dies_after_accept_leaves_nothing_undecided_for_long() {
    let [n1, n2] = two().await;
    let left = left_behind(&[&n1], "k", "orphan").await;
    assert_eq!(n1.server.node.undecided().len(), 1);
    paxos::finish_due(&n1.server.node, n1.server.node.now()).await;
    assert_eq!(n1.server.node.undecided().len(), 1, "its coordinator still has time");
    paxos::finish_due(&n1.server.node, n1.server.node.now().after(10_000_000)).await;
    assert_eq!((n1.server.node.undecided().len(), n1.server.metrics.lin_finished.get()), (0, 1));
    super::eventually("both replicas know that it is chosen", || {
        [&n1, &n2]
            .iter()
            .all(|node| record(&node.server, "k").is_some_and(|record| record.paxos.decided == left.ballot))
    })
    .await;
    let shown = service::read(&n2.server.node, read("k", Level::One)).await.expect("n2 answers");
    assert_eq!(shown.siblings.len(), 1, "eventual reads see it now");
}

/// After a restart nobody remembers which keys are undecided.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undecided_keys_are_found_again_by_walking() {
    let mut cluster = TestCluster::of(1, &[]).await;
    let n1 = cluster.start(N1);
    let left = left_behind(&[&n1], "k", "orphan").await;
    left_behind(&[&n1], "other", "orphan").await;
    for key in ["k", "other"] {
        n1.server.node.undecided().note(
            &storage_key(&n1.server, key),
            quorate_node::replica::undecided::Left::Nothing,
            n1.server.node.now(),
        );
    }
    let decide = |record: &mut quorate_protocol::KeyRecord| record.paxos.decided = left.ballot;
    let ((), commit) = n1
        .server
        .store
        .update(&storage_key(&n1.server, "other"), crate::store::Durability::Synced, decide)
        .expect("open");
    commit.await.expect("synced");
    for part in n1.server.node.layout().parts() {
        paxos::find(&n1.server.node, part).await.expect("readable");
    }
    assert_eq!(n1.server.node.undecided().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promise_is_kept_and_an_acceptance_is_on_disk() {
    let mut cluster = TestCluster::of(1, &[]).await;
    let n1 = cluster.start(N1);
    let left = left_behind(&[&n1], "k", "orphan").await;
    let ballot = Ballot { counter: 2_000, ..left.ballot };
    let request = PaxosRequest::Prepare { ballot, known: Ballot::ZERO };
    let request = ReplicaRequest::Paxos { epoch: n1.server.node.layout().epoch(), request };
    let call = ReplicaCall { bucket: BucketId(0), key: bytes("k"), micros_left: 0, request };
    let reply = super::serve_one(&n1.server, &call, false).await;
    assert!(matches!(reply, ReplicaReply::Paxos(_)), "{reply:?}");
    let held = record(&n1.server, "k").expect("there");
    assert_eq!((held.paxos.promised, held.paxos.accepted), (ballot, Some(left.into())));
    let commits = n1.server.store.counters().writes;
    assert_eq!(super::serve_one(&n1.server, &call, false).await, reply, "said again");
    let lower = PaxosRequest::Prepare { ballot: Ballot { counter: 1_500, ..ballot }, known: Ballot::ZERO };
    let request = ReplicaRequest::Paxos { epoch: n1.server.node.layout().epoch(), request: lower };
    super::serve_one(&n1.server, &ReplicaCall { request, ..call }, false).await;
    assert_eq!(n1.server.store.counters().writes, commits, "neither changes anything");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operation_is_decided_although_nobody_waits_for_it_any_more() {
    let [n1, _n2, _n3] = three(&[]).await;
    let server = Arc::clone(&n1.server);
    let request = put("k", "dropped", Level::Linearizable);
    // On a busy machine it may be answered before anybody can turn away.
    if let Ok(answer) =
        tokio::time::timeout(std::time::Duration::ZERO, async { service::write(&server.node, request).await }).await
    {
        answer.expect("all nodes are up");
    }
    super::eventually("its proposer has left", || !n1.server.node.shards.any_proposer(|_, _| true)).await;
    assert_eq!(lin_get(&n1, "k").await.0, [bytes("dropped")]);
}

/// 64 writers of one key, on all nodes: all are served, each increment once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_writers_of_one_key_are_all_served() {
    let nodes = three(&[]).await;
    let tasks = (0..63_u64).map(|client| {
        let server = Arc::clone(&nodes[usize::try_from(client % 3).expect("small")].server);
        tokio::spawn(async move {
            let op = OpId { client: ClientId(100 + u128::from(client)), ..op(1) };
            service::change(&server.node, change("n", Change::Modify(Function::Increment(1)), op, 0)).await
        })
    });
    for reply in futures::future::join_all(tasks).await {
        reply.expect("no panic").expect("a majority is there");
    }
    assert_eq!(lin_get(&nodes[0], "n").await.0, [bytes("63")]);
}

/// A proposer leaves when it has nothing to do, and the next one goes on from where it stood.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_proposer_of_the_same_key_needs_one_round_trip() {
    let mut cluster = TestCluster::of(1, &["bucket=[{name='default', write_mode='lin_only'}]"]).await;
    let n1 = cluster.start(N1);
    n1.accept();
    for seq in 1..=3 {
        lin_put(&n1, "k", "v", seq).await;
        super::eventually("its proposer has left", || !n1.server.node.shards.any_proposer(|_, _| true)).await;
    }
    assert_eq!(n1.server.metrics.lin_sticky.get(), 2);
}

/// Ten small transactions over keys of a megabyte once took 1.6 GiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_state_is_worked_on_only_while_there_is_memory_for_it() {
    let [n1, _n2, _n3] = three(&[]).await;
    lin_put(&n1, "large", &"x".repeat(100_000), 1).await;
    let is_at_rest = || !n1.server.node.shards.any_proposer(|_, _| true);
    super::eventually("the write has reached all", is_at_rest).await;
    let all = n1.server.node.memory.for_state(1 << 30).expect("the largest state fits if it is alone");
    let append = |seq| change("large", Change::Modify(Function::Append(bytes("y"))), op(seq), 0);
    let refused = service::change(&n1.server.node, append(2)).await.expect_err("others have the memory");
    assert_eq!((refused.reason, refused.outcome), (Reason::Overloaded, Outcome::NotApplied));
    lin_put(&n1, "small", "x", 3).await;
    drop(all);
    service::change(&n1.server.node, append(4)).await.expect("there is room again");
    assert_eq!(lin_get(&n1, "large").await.0[0].len(), 100_001);
}

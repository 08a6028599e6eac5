//! An eventual write begins in time, or not at all.

use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use quorate_node::service::{self, write, write_many};
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{Attempt, BucketId, KeyRecord, Level, OpId, SealedContext};
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse, WriteContext, WriteRequest};
use quorate_rpc::tarpc::{ClientMessage, Request, Response};
use quorate_rpc::transport::{Transport, framed};

use super::{N1, N2, TestCluster, TestNode, put};

/// Far more than a write takes to begin.
const LONG: Duration = Duration::from_secs(3_600);

/// A write that must have begun when the node's clock showed so much less, or will have shown so much more.
fn due(node: &TestNode, request: WriteRequest, micros: i64) -> WriteRequest {
    let begin_by = node.server.node.now().0.saturating_add_signed(micros);
    WriteRequest { begin_by: Some(begin_by), ..request }
}

fn record(node: &TestNode, key: &'static str) -> Option<KeyRecord> {
    node.server
        .store
        .read(&StorageKey::new(
            node.server.node.layout().partitions().of_key(key.as_bytes()),
            BucketId(0),
            key.as_bytes(),
        ))
        .expect("readable")
}

fn too_late() -> Failure {
    let failure = Failure::refused(Reason::Refused { refusal: Refusal::Expired });
    assert_eq!(failure.outcome, Outcome::NotApplied);
    failure
}

fn told(failure: Failure) -> Failure {
    Failure { replicas: Vec::new(), ..failure }
}

#[tokio::test]
async fn a_blind_write_that_comes_too_late_is_refused_and_leaves_the_record_as_it_was() {
    let mut cluster = TestCluster::of(1, &[]).await;
    let n1 = cluster.start(N1);
    write(&n1.server.node, due(&n1, put("k", "acknowledged", Level::One), 20_000_000)).await.expect("in time");
    let before = record(&n1, "k");
    let refused = write(&n1.server.node, due(&n1, put("k", "late", Level::One), -1)).await.map_err(told);
    assert_eq!(refused.err(), Some(too_late()));
    assert_eq!(record(&n1, "k"), before, "no dot was given out either");
    assert_eq!(
        write(&n1.server.node, due(&n1, put("absent", "late", Level::One), -1)).await.map_err(told).err(),
        Some(too_late())
    );
    assert_eq!(record(&n1, "absent"), None);
}

/// Retries and writes with a context replace nothing that they have not seen, but could bring back what was deleted
/// since.
#[tokio::test]
async fn retries_and_writes_with_a_context_can_come_too_late_as_well() {
    let mut cluster = TestCluster::of(1, &[]).await;
    let n1 = cluster.start(N1);
    let seen: SealedContext = write(&n1.server.node, put("k", "v", Level::One)).await.expect("written").context;
    let unheard = OpId { seq: 9, ..put("k", "again", Level::One).op };
    for request in [
        WriteRequest { context: WriteContext::Seen(seen), ..put("k", "seen", Level::One) },
        WriteRequest { context: WriteContext::Concurrent, ..put("k", "beside", Level::One) },
        WriteRequest { attempt: Attempt(1), op: unheard, ..put("k", "again", Level::One) },
    ] {
        let before = record(&n1, "k");
        let refused = write(&n1.server.node, due(&n1, request.clone(), -1)).await.map_err(told);
        assert_eq!(refused.err().map(|failure| failure.reason), Some(too_late().reason));
        assert_eq!(record(&n1, "k"), before);
        write(&n1.server.node, due(&n1, request, 20_000_000)).await.expect("in time");
    }
}

/// A node that is no home replica of `key`, and a request for it. Three of four nodes are.
fn key_away_from(node: &TestNode) -> Bytes {
    let mut keys = (0..).map(|number| Bytes::from(format!("key{number}")));
    let part = |key: &Bytes| node.server.node.locate(node.server.config.buckets[0].id, key).part();
    keys.find(|key| {
        node.server.node.layout().of_part(part(key)).is_some_and(|it| !it.homes.contains(node.server.node.me()))
    })
    .expect("most nodes are home to most keys")
}

#[tokio::test]
async fn a_fallback_refuses_a_blind_write_that_comes_too_late() {
    let mut cluster = TestCluster::of(4, &[]).await;
    let n1 = cluster.start(N1);
    let request = WriteRequest { key: key_away_from(&n1), ..put("k", "v", Level::Any) };
    let refused = write(&n1.server.node, due(&n1, request.clone(), -1)).await.map_err(told);
    assert_eq!(refused.err(), Some(too_late()));
    assert!(n1.server.store.hint_loads().is_empty(), "nothing is kept of it");
    write(&n1.server.node, due(&n1, request, 20_000_000)).await.expect("three hints hold it");
}

/// n1 forwards to one of the others, whose clocks are an hour ahead of its own, or behind.
#[tokio::test]
async fn a_forwarded_blind_write_must_begin_in_time_by_the_home_replicas_clock() {
    for others_ahead in [true, false] {
        let mut cluster = TestCluster::of(4, &[]).await;
        let mut start = |node, ahead: bool| {
            let started = cluster.start_changed(node, None, |server| {
                server.node.env.clock.set_ahead(if ahead { LONG } else { Duration::ZERO })
            });
            started.accept();
            started
        };
        let n1 = start(N1, !others_ahead);
        let others: Vec<TestNode> = (2..=4).map(|number| start(quorate_ring::NodeId(number), others_ahead)).collect();
        n1.connect();
        n1.until_up(N2).await;
        for other in &others {
            other.connect();
            n1.until_up(other.server.node.me()).await;
        }
        let request = WriteRequest { key: key_away_from(&n1), ..put("k", "v", Level::One) };
        write(&n1.server.node, due(&n1, request.clone(), 20_000_000)).await.expect("in time by any clock");
        let refused = write(&n1.server.node, due(&n1, request, -1_000_000)).await.map_err(told);
        assert_eq!(refused.err(), Some(too_late()), "others ahead: {others_ahead}");
    }
}

#[tokio::test]
async fn each_write_of_a_call_has_its_own_answer_whether_it_is_forwarded_late_or_refused() {
    let mut cluster = TestCluster::of(4, &[]).await;
    let nodes: Vec<TestNode> = (1..=4).map(|number| cluster.start(quorate_ring::NodeId(number))).collect();
    nodes.iter().for_each(TestNode::connect);
    let n1 = &nodes[0];
    for other in &nodes[1..] {
        n1.until_up(other.server.node.me()).await;
    }
    let key = |place: usize| Bytes::from(if place % 7 == 3 { String::new() } else { format!("k{place}") });
    let is_late = |place: usize| place % 5 == 1;
    let request = |place| {
        let request = WriteRequest { key: key(place), context: WriteContext::Concurrent, ..put("k", "v", Level::One) };
        due(n1, request, if is_late(place) { -1_000_000 } else { 20_000_000 })
    };
    let answers = write_many(&n1.server.node, (0..100).map(request).collect()).await;
    assert_eq!(answers.len(), 100);
    for (place, answer) in answers.iter().enumerate() {
        assert_eq!(answer.is_err(), is_late(place) || key(place).is_empty(), "{place}: {answer:?}");
        assert!(
            answer
                .iter()
                .all(|reply| ContextSeal::new("test", None).open(BucketId(0), &key(place), &reply.context).is_ok())
        );
    }
    let forwarded = answers.iter().flatten().filter(|reply| reply.receipt.coordinator != N1).count();
    assert!((1..50).contains(&forwarded), "{forwarded}");
}

/// Writes that their clients had given up during a partition were all applied when it healed.
#[tokio::test]
async fn a_write_that_arrives_with_its_cancellation_is_not_begun() {
    let n1 = TestCluster::of(1, &[]).await.start(N1);
    let mut wire: Transport<Response<KeyValueResponse>, _, _> = framed(n1.greeted().await);
    let call = |id, key| {
        let message = KeyValueRequest::Write { request: put(key, "v", Level::One) };
        ClientMessage::Request(Request { context: super::envelope(), id, message })
    };
    wire.feed(call(1, "given up")).await.expect("connected");
    wire.feed(ClientMessage::Cancel { trace_context: Default::default(), request_id: 1 }).await.expect("connected");
    wire.send(call(2, "wanted")).await.expect("connected");
    assert_eq!(wire.next().await.expect("an answer").expect("readable").request_id, 2);
    let found = service::read(&n1.server.node, super::read("given up", Level::One)).await.expect("read");
    assert!(found.siblings.is_empty());
}

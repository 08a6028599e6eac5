//! Connections that do not finish what they send, or do not read what they asked for.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, maybe_done};
use quorate_node::admission::in_flight::Permit;
use quorate_node::service;
use quorate_protocol::api::failure::{Outcome, Reason};
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::replica::key::Key;
use quorate_protocol::{BucketId, Level};
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse, ReadRequest, WriteRequest};
use quorate_rpc::tarpc::{ClientMessage, Request, Response};
use quorate_rpc::transport::{CLIENT_FRAME_BYTES_MAX, Transport, framed};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{N1, TestCluster, TestNode, count, envelope, put, read};
use crate::admission::audit::Asker;
use crate::net::KvService;

const MIB: usize = 1 << 20;

/// The least that can be configured; half of it is for connections.
const MEMORY: &str = "node.request_memory=128 MiB";
const CONNECTIONS_BYTES_MAX: usize = 64 * MIB;

/// Others are served, and those who held too much are gone.
async fn assert_relieved(n1: &TestNode) {
    let is_relieved = || n1.server.connections.bytes() <= CONNECTIONS_BYTES_MAX + CLIENT_FRAME_BYTES_MAX;
    super::eventually("whoever had to go is gone", is_relieved).await;
    assert!(count(n1, "quorate_connections_closed_total{reason=\"memory\"}") > 0);
    let client = n1.client().await;
    client
        .write(envelope(), put("k", vec![b'v'; VALUE_BYTES_MAX], Level::One))
        .await
        .expect("an answer")
        .expect("written");
    let reply = client.read(envelope(), read("k", Level::One)).await.expect("an answer").expect("read");
    assert_eq!(reply.siblings[0].value.len(), VALUE_BYTES_MAX);
}

/// 200 unfinished requests once cost 1.3 GB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_requests_cost_no_more_than_allowed() {
    const COUNT: usize = 40;
    let n1 = TestCluster::of(1, &[MEMORY]).await.start(N1);
    let mut unfinished = Vec::new();
    let length = u32::try_from(CLIENT_FRAME_BYTES_MAX).expect("4 MiB").to_be_bytes();
    let part = [&length[..], &vec![0; CLIENT_FRAME_BYTES_MAX - 1]].concat();
    for _ in 0..COUNT {
        let mut stream = n1.greeted().await;
        // The node may close it meanwhile.
        let _ = stream.write_all(&part).await;
        unfinished.push(stream);
    }
    assert!(COUNT * part.len() > 2 * CONNECTIONS_BYTES_MAX);
    super::eventually("somebody had to go", || count(&n1, "quorate_connections_closed_total{reason=\"memory\"}") > 0)
        .await;
    assert_relieved(&n1).await;
}

/// 24 clients that did not read their answers once cost 3.5 GB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_that_nobody_reads_cost_no_more_than_allowed() {
    let n1 = TestCluster::of(1, &[MEMORY]).await.start(N1);
    let client = n1.client().await;
    client
        .write(envelope(), put("k", vec![b'v'; VALUE_BYTES_MAX], Level::One))
        .await
        .expect("an answer")
        .expect("written");
    let mut asking = JoinSet::new();
    for _ in 0..8 {
        let stream = n1.greeted().await;
        asking.spawn(async move {
            let mut slow: Transport<Response<KeyValueResponse>, ClientMessage<KeyValueRequest>, TcpStream> =
                framed(stream);
            for id in 0..40 {
                let message = KeyValueRequest::Read { request: read("k", Level::One) };
                // The node may close it meanwhile.
                let _ = futures::SinkExt::send(
                    &mut slow,
                    ClientMessage::Request(Request { context: envelope(), id, message }),
                )
                .await;
            }
            slow
        });
    }
    let slow = timeout(Duration::from_secs(60), asking.join_all()).await.expect("the node reads, or closes");
    super::eventually("somebody had to go", || count(&n1, "quorate_connections_closed_total{reason=\"memory\"}") > 0)
        .await;
    assert_relieved(&n1).await;
    drop(slow);
}

/// 900 reads of a large key once took 1.7 GB: answers counted nowhere while their tasks waited for a turn.
#[tokio::test]
async fn an_answer_counts_until_its_caller_takes_it() {
    let n1 = TestCluster::of(1, &[]).await.start(N1);
    let (node, held) = (&n1.server.node, || n1.server.node.memory.requests.held());
    service::write(node, put("k", vec![b'v'; MIB], Level::One)).await.expect("written");
    let id = read("k", Level::One).bucket;
    let key = Key::new(node.placement.bucket(id).expect("it exists"), "k".into(), node.locate(id, b"k"));
    // The first linearizable read needs a proposer, and the second does not.
    for level in [Level::One, Level::Linearizable, Level::Linearizable] {
        super::eventually("nothing is held", || held() == 0).await;
        let request =
            quorate_node::coordinator::request::Request::linearizable_read(key.clone(), node.now().after(60_000_000));
        let answer = quorate_node::coordinator::run(
            node,
            quorate_node::coordinator::request::Request { level, ..request },
            Permit::default(),
        );
        super::eventually("the operation has ended", || node.env.background.is_empty()).await;
        assert!(held() >= MIB, "at {level}");
        answer.await.expect("read");
    }
    super::eventually("nothing is held", || held() == 0).await;
}

/// A node began as many as fitted into its memory, and finished hardly any in time.
#[tokio::test]
async fn large_requests_take_turns_and_a_small_one_passes_them() {
    // It owns the directory, in which so much data needs further files. No read waits for them.
    let mut cluster = TestCluster::of(1, &[MEMORY, "store.write_buffer=256 MiB"]).await;
    let n1 = cluster.start(N1);
    let (node, keys) = (&n1.server.node, (0..40_u8).map(|key| Bytes::from(vec![key])));
    for key in keys.clone() {
        service::write(node, WriteRequest { key, ..put("", vec![b'v'; MIB], Level::One) }).await.expect("written");
    }
    let look =
        |key, micros_left| service::read(node, ReadRequest { key, micros_left, ..read("", Level::Linearizable) });
    service::write(node, put("small", vec![b'v'; MIB], Level::One)).await.expect("written");
    look("small".into(), u64::MAX).await.expect("it is still large");
    let mut shrink = put("small", "v", Level::One);
    shrink.op.seq += 1;
    service::write(node, shrink).await.expect("written");
    look("small".into(), u64::MAX).await.expect("it has become small");
    let mut large: Vec<_> = keys.map(|key| Box::pin(maybe_done(look(key, u64::MAX)))).collect();
    large.iter_mut().for_each(|read| _ = read.now_or_never());
    assert!(node.memory.requests.held() < 20 * MIB);
    look("small".into(), u64::MAX).await.expect("it needs no turn");
    let hurried = look(vec![0].into(), 10_000).await.expect_err("the others are first");
    assert_eq!((hurried.reason, hurried.outcome), (Reason::Overloaded, Outcome::NotApplied));
    join_all(&mut large).await;
    for mut read in large {
        read.as_mut().take_output().expect("it has ended").expect("its turn has come");
    }
}

/// Questions for metrics that were cancelled at once took 500 threads and 1.5 GB.
#[tokio::test]
async fn a_look_at_the_node_keeps_its_turn_when_nobody_waits_for_it() {
    let n1 = TestCluster::of(1, &[]).await.start(N1);
    let (end, ended) = std::sync::mpsc::channel::<()>();
    assert!(n1.server.inspect(false, move |_| ended.recv()).now_or_never().is_none());
    assert!(timeout(Duration::from_millis(100), n1.server.inspect(false, |_| ())).await.is_err());
    drop(end);
    n1.server.inspect(false, |_| ()).await;
}

/// A call once kept refused values while another of its writes waited, and cancelled writes counted toward no limit.
#[tokio::test]
async fn a_write_takes_its_share_as_long_as_it_is_worked_on_and_no_longer() {
    let n1 = TestCluster::of(1, &[]).await.start(N1);
    let asker = Asker { principal: quorate_protocol::admission::users::Principal::Anybody, from: None }.into();
    let service = KvService {
        server: std::sync::Arc::clone(&n1.server),
        is_operators: false,
        asker,
        version: quorate_protocol::ProtocolVersion::NEWEST,
        slot: None,
    };
    // The disk may be so fast that nothing waits.
    for _ in 0..100 {
        let value = Bytes::from(vec![0; MIB]);
        let refused = WriteRequest { bucket: BucketId(99), ..put("refused", value.clone(), Level::One) };
        let writes = quorate_rpc::kv::Writes(vec![put("waits", "v", Level::One), refused]);
        let mut call = service.begin(KeyValueRequest::WriteMany { writes });
        if (&mut call).now_or_never().is_none() {
            assert!(value.is_unique());
            drop(call);
            assert_eq!(n1.server.node.in_flight.count(), 1);
            return super::eventually("it has ended", || n1.server.node.in_flight.count() == 0).await;
        }
    }
    panic!("no write waited for the disk");
}

//! Links whose far end is the test.

use futures::{SinkExt, StreamExt};
use quorate_node::message::TaskRequest;
use quorate_node::service;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::replica::ReplicaRequest;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Actor, Body, BucketId, Context, Dot, KeyEpoch, Level, Siblings, Version};
use quorate_rpc::tarpc::{ClientMessage, Response};
use quorate_rpc::transport::{Transport, framed};
use tokio::io::{AsyncReadExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::tests::chain::three;
use crate::tests::{N1, N2, TestCluster, put};
use crate::wire::{PeerRequest, PeerResponse, Pong, ReplicaCall};

const PIECE_BYTES: usize = 64 << 10;
const SECOND: Duration = Duration::from_secs(1);

type Far = Transport<ClientMessage<PeerRequest>, Response<PeerResponse>, DuplexStream>;

/// A write of one of the largest values.
fn large(server: &Server) -> Queued {
    let dot = Dot { actor: Actor::Node { node: N1, epoch: KeyEpoch(1) }, n: 1 };
    let version =
        Version { body: Body::Value(vec![0; VALUE_BYTES_MAX].into()), hlc: Hlc(1), op: None, is_blind: false };
    let request = ReplicaRequest::Replicate { strict: None, delta: Siblings::delta(Context::empty(), dot, version) };
    let call = ReplicaCall { bucket: BucketId(0), key: "k".into(), micros_left: 0, request };
    Queued {
        call,
        deadline: server.node.now().after(60_000_000),
        reply: ReplyTo::new(N2, None),
        is_cold: false,
        span: None,
    }
}

/// A link that is up, and the far end of each socket.
fn connect<const SOCKETS: usize>(server: &Arc<Server>) -> (Arc<Link>, Connection, [DuplexStream; SOCKETS]) {
    let (link, incarnation) = (server.links.peer(N2).expect("a member"), IncarnationId(1));
    link.answered(incarnation, &server.node.sync_now);
    let mut sockets = Vec::new();
    let far = [(); SOCKETS].map(|()| {
        let (near, far) = duplex(PIECE_BYTES);
        sockets.push(pump::start(Arc::clone(server), Arc::clone(&link), incarnation, Box::new(near)));
        far
    });
    let clock = RemoteClock::new(Tick(0), server.node.now()).into();
    (link, Connection { sockets, incarnation, version: ProtocolVersion::NEWEST, clock, bulk: None.into() }, far)
}

impl Link {
    /// Gives it a connection whose requests wait for ever.
    pub(crate) fn connect_to_nothing(&self) {
        let (sockets, clock) = (vec![Socket::new(64).into()], RemoteClock::new(Tick(0), Tick(0)).into());
        let (incarnation, version) = (IncarnationId(1), ProtocolVersion::NEWEST);
        self.connection.store(Some(Connection { sockets, incarnation, version, clock, bulk: None.into() }.into()));
    }
}

/// The slow peer's answer to the heartbeat is still to come, behind the large values.
#[tokio::test(start_paused = true)]
async fn a_peer_that_reads_large_messages_slowly_is_up_and_one_that_stops_is_down_in_time() {
    let mut cluster = TestCluster::of(2, &[]).await;
    let server = &cluster.start(N1).server;
    let (link, connection, [mut far]) = connect(server);
    (0..8).for_each(|_| connection.socket().send(large(server)));
    let slow_reader = async {
        let mut piece = vec![0; PIECE_BYTES];
        for _ in 0..50 {
            far.read_exact(&mut piece).await.expect("there is more");
            assert!(link.is_up());
            // waits for: its next read, less than a heartbeat later
            sleep(server.config.peer.heartbeat_interval * 4 / 5).await;
        }
        let stopped = Instant::now();
        link.watch().wait_for(|up| !up).await.expect("the node runs");
        stopped.elapsed()
    };
    let noticed_after = tokio::select! {
        after = slow_reader => after,
        trouble = heartbeat::run(server, &link, &connection) => panic!("{trouble}"),
    };
    let config = &server.config.peer;
    assert!(noticed_after <= config.heartbeat_timeout + config.heartbeat_interval, "{noticed_after:?}");
}

#[tokio::test(start_paused = true)]
async fn one_socket_that_is_silent_or_broken_ends_the_connection() {
    let mut cluster = TestCluster::of(2, &[]).await;
    let server = &cluster.start(N1).server;
    for expected in [PeerTrouble::Silent, PeerTrouble::Broken] {
        let (link, connection, [healthy, other]) = connect(server);
        let (mut healthy, _open): (Far, _) = (framed(healthy), (expected == PeerTrouble::Silent).then_some(other));
        tokio::spawn(async move {
            while let Some(Ok(ClientMessage::Request(request))) = healthy.next().await {
                let PeerRequest::Ping { header } = request.message else { continue };
                let message = Ok(PeerResponse::Ping(Pong { wall_ms: 0, tick: 0, header }));
                drop(healthy.send(Response { request_id: request.id, message }).await);
            }
        });
        assert_eq!(timeout(120 * SECOND, heartbeat::run(server, &link, &connection)).await, Ok(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_is_cancelled_and_one_that_timed_out_behind_a_full_socket_never_leaves() {
    let mut cluster = TestCluster::of(2, &[]).await;
    let server = &cluster.start(N1).server;
    let (link, connection, [far]) = connect(server);
    let (socket, far): (_, Far) = (connection.socket(), framed(far));
    let ask = |within| socket.ask(TaskRequest::Ping, link.header(server), within);
    socket.send(large(server));
    assert!(timeout(SECOND, ask(2 * SECOND)).await.is_err());
    assert_eq!(ask(SECOND).await.err(), Some(NoAnswer::TimedOut));

    let id = |message| match message {
        Ok(ClientMessage::Request(request)) => Ok(request.id),
        Ok(ClientMessage::Cancel { request_id, .. }) => Err(request_id),
        _ => panic!("no message"),
    };
    // waits for: all that is sent
    assert_eq!(far.take_until(sleep(SECOND)).map(id).collect::<Vec<_>>().await, [Ok(0), Ok(1), Err(0)]);
    assert_eq!(ask(SECOND).await.err(), Some(NoAnswer::Broken));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_many_cores_writes_over_several_sockets() {
    let nodes = three(&["node.worker_threads=16"]).await;
    let server = &nodes[0].server;
    let connection = server.links.peer(N2).and_then(|link| link.connection()).expect("it is up");
    for key in 0..64 {
        service::write(&server.node, put(key.to_string().leak(), "v", Level::All)).await.expect("all are there");
    }
    assert_eq!(connection.sockets.iter().filter(|socket| !socket.ended.is_cancelled()).count(), 8);
}

//! Peer connections: dialling, the handshake, and reconnecting with backoff.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use futures::FutureExt;
use futures::future::try_join_all;
use quorate_node::admission::connections::sockets;
use quorate_node::membership::failure_detector::FailureDetector;
use quorate_node::message::{NoAnswer, TaskRequest, TaskResponse};
use quorate_node::snapshot::message::Request;
use quorate_protocol::membership::handshake::Unwelcome;
use quorate_protocol::membership::remote_clock::RemoteClock;
use quorate_protocol::{ProtocolVersion, Tick};
use quorate_ring::NodeId;
use quorate_rpc::hello::{Caller, Class, Hello, HelloError, HelloRefusal, Host, NotWelcome, introduce_node, negotiate};
use quorate_rpc::kv::PeerTrouble;
use quorate_rpc::net::{Stream, UnknownHost};
use tokio::time::timeout;

use super::{Connection, Link, heartbeat, pump};
use crate::clock::micros;
use crate::membership::{handshake, identity, layout, split_brain};
use crate::node::Server;
use crate::sizes::cores;

/// How often to ask a peer that could not remember this process.
const GREET_EVERY: Duration = Duration::from_secs(2);

/// The factor by which the connect time-out grows for a peer in another region. A handshake takes several round trips,
/// and comes before the round trips are measured.
const FAR_CONNECT_FACTOR: u32 = 3;

/// Keeps a peer connected until the node stops.
pub(super) async fn keep(server: Arc<Server>, link: Arc<Link>) {
    while !link.ended.is_cancelled() {
        let connection = tokio::select! {
            connection = dial_until_welcome(&server, &link) => Arc::new(connection),
            () = link.ended.cancelled() => return,
        };
        link.member.set_version(connection.version);
        link.connection.store(Some(Arc::clone(&connection)));
        let trouble = tokio::select! {
            trouble = heartbeat::run(&server, &link, &connection) => trouble,
            never = greet_until_remembered(&server, &link) => match never {},
            () = handshake::replaced(&server, link.member.id, connection.incarnation) => PeerTrouble::Broken,
            () = link.ended.cancelled() => {
                if server.stopping.is_cancelled() { PeerTrouble::Broken } else { PeerTrouble::NoMember }
            }
        };
        link.connection.store(None);
        connection.close();
        link.went_down(trouble, server.node.now());
    }
}

/// Repeats the handshake until the peer has stored this incarnation. The peer cannot do so while its disk is full.
async fn greet_until_remembered(server: &Server, link: &Link) -> Infallible {
    while !server.node.identity.is_accepted_by([link.member.id]) {
        tokio::time::sleep(GREET_EVERY).await;
        drop(dial(server, link.member.id, &link.member.address, Class::Bulk).await);
    }
    std::future::pending().await
}

/// Opens the connection for requests, with all its sockets.
async fn dial_sockets(server: &Server, link: &Link) -> Result<Connection, PeerTrouble> {
    let dial = || dial(server, link.member.id, &link.member.address, Class::Peer);
    let mut first = dial().await?;
    let peers = server.links.by_node.load().len();
    let count = sockets(cores(&server.config), peers);
    for mut further in try_join_all((1..count).map(|_| dial())).await? {
        if further.incarnation != first.incarnation {
            return Err(PeerTrouble::Broken);
        }
        first.sockets.append(&mut further.sockets);
    }
    Ok(first)
}

async fn dial_until_welcome(server: &Server, link: &Link) -> Connection {
    let config = &server.config.peer;
    let builder = ExponentialBuilder::default()
        .with_min_delay(config.reconnect_min)
        .with_max_delay(config.reconnect_max)
        .without_max_times()
        .with_jitter();
    let mut waits = builder.build();
    loop {
        match dial_sockets(server, link).await {
            Ok(connection) => return connection,
            Err(trouble) => {
                if link.trouble().as_ref() != Some(&trouble) {
                    match &trouble {
                        PeerTrouble::Refused(_) | PeerTrouble::Tls(_) => {
                            tracing::error!(peer = %link.member.id, reason = %trouble, "peer refused")
                        }
                        PeerTrouble::UnknownHost => {
                            let (peer, address) = (link.member.id, &link.member.address);
                            tracing::error!(%peer, address, "cannot resolve the peer's host name")
                        }
                        _ => {}
                    }
                }
                link.went_down(trouble, server.node.now());
            }
        }
        // A peer that starts dials this node. That peer is not ready before this node has dialled back.
        let (wait, mut met) = (waits.next().unwrap_or(Duration::MAX).min(config.reconnect_max), link.meetings());
        tokio::time::sleep(config.reconnect_min).await;
        let _either = timeout(wait.saturating_sub(config.reconnect_min), met.changed()).await;
    }
}

/// Opens a connection of the given class to another node.
///
/// # Errors
/// The reason why no connection could be opened.
pub(crate) async fn dial(server: &Server, to: NodeId, address: &str, class: Class) -> Result<Connection, PeerTrouble> {
    if server.faults.is_cut(to) {
        return Err(PeerTrouble::Unreachable);
    }
    let remembers = server.node.storage.peers.incarnation(to);
    let hello = Hello {
        cluster: Some(server.config.cluster.id.to_string()),
        class,
        from: Some(Caller { node: server.node.me(), to, remembers }),
        topology: server.node.layout().origin(),
        login: None,
    };
    let link = server.links.peer(to).ok_or(PeerTrouble::NoMember)?;
    // A peer that was never reached has no measured distance. So after a time-out, the next dial is a patient one.
    let is_far = link.member.distance.micros() > 0 || link.dial_timed_out.swap(false, Ordering::Relaxed);
    let within = server.config.peer.connect_timeout * if is_far { FAR_CONNECT_FACTOR } else { 1 };
    let began = server.node.now();
    let greeted = greet(server, address, &hello, within).await.map_err(|error| trouble(server, to, error));
    let timed_out = greeted.is_err() && server.node.now().since(began) >= micros(within);
    link.dial_timed_out.store(timed_out && !is_far, Ordering::Relaxed);
    if let Err(PeerTrouble::Refused(refusal)) = &greeted {
        split_brain::note_refusal(server, to, refusal, remembers.is_some());
    }
    let ((stream, Host { standing, tick, remembers: is_remembered }), version) = greeted?;
    let heard = server.node.now();
    handshake::accept(server, to, remembers, standing).await.map_err(PeerTrouble::Refused)?;
    // Record the handshake before this node may serve: its readiness waits for every peer that has answered.
    link.member.update(FailureDetector::greeted);
    let (incarnation, clock) = (standing.run, RemoteClock::new(Tick(tick), heard).into());
    let sockets = vec![pump::start(server.node.env.server(), link, incarnation, stream)];
    let connection = Connection { sockets, incarnation, version, clock, bulk: None.into() };
    if is_remembered {
        catch_up(server, to, &connection, within).await;
        server.node.identity.update(|check| check.heard(to, true));
    }
    Ok(connection)
}

/// Learns a peer's layout before that peer's acceptance lets this node serve. A bucket may have been cleared while this
/// node was down, and a read at `one` asks no peer.
async fn catch_up(server: &Server, peer: NodeId, connection: &Connection, within: Duration) {
    if server.node.identity.refusal().is_none() {
        return;
    }
    let header = layout::header(server, server.node.epoch());
    if let Ok((_, header)) = connection.socket().ask(TaskRequest::Ping, header, within).await {
        let _a_full_disk_still_serves_reads = layout::hear(&server.node.env.server(), peer, &header).await;
    }
}

/// Why a peer is down that has not welcomed this node. Some refusals put this node in quarantine.
fn trouble(server: &Server, peer: NodeId, error: NotWelcome) -> PeerTrouble {
    match error {
        NotWelcome::Refused(refusal) => {
            if Unwelcome::QUARANTINING.map(|why| HelloRefusal::of(server.node.me(), why)).contains(&refusal) {
                identity::refused_by(server, peer, &refusal);
            }
            PeerTrouble::Refused(refusal)
        }
        NotWelcome::Trouble(HelloError::Refused(refusal)) => PeerTrouble::Refused(refusal),
        NotWelcome::Trouble(HelloError::OtherVersion { theirs }) => {
            PeerTrouble::Refused(HelloRefusal::Version { theirs })
        }
        NotWelcome::Trouble(HelloError::Io(error)) if UnknownHost::is_cause_of(&error) => PeerTrouble::UnknownHost,
        NotWelcome::Trouble(HelloError::Tls(trouble)) => PeerTrouble::Tls(trouble),
        NotWelcome::Trouble(_) => PeerTrouble::Unreachable,
    }
}

/// Greets a peer in the newest version that both speak, unless that is below the cluster version.
async fn greet(
    server: &Server,
    address: &str,
    hello: &Hello,
    within: Duration,
) -> Result<((Stream, Host), ProtocolVersion), NotWelcome> {
    let dial = |version| async move {
        let mut stream = server.network.connect(address).await.map_err(HelloError::from)?;
        let standing = |remembered| handshake::standing(server, remembered);
        let host = introduce_node(&mut stream, hello, &handshake::speaker(server, version), standing).await?;
        Ok((stream, host))
    };
    let late = |_| Err(HelloError::Io(std::io::ErrorKind::TimedOut.into()).into());
    let dial = |version| timeout(within, dial(version)).map(move |it| it.unwrap_or_else(late));
    let trouble: fn(&NotWelcome) -> Option<&HelloError> =
        |error| if let NotWelcome::Trouble(trouble) = error { Some(trouble) } else { None };
    negotiate(server.node.layout().version(), dial, trouble).await
}

/// Sends a task's request to a peer. Bulk traffic has its own connection, so that it does not delay other requests.
pub(crate) async fn ask(
    server: &Arc<Server>,
    to: NodeId,
    request: TaskRequest,
    within: Duration,
) -> Result<TaskResponse, NoAnswer> {
    let link = server.links.peer(to).ok_or(NoAnswer::Unreachable)?;
    let main = link.connection().ok_or(NoAnswer::Unreachable)?;
    let is_short =
        matches!(request, TaskRequest::Ping | TaskRequest::Taken(_) | TaskRequest::Store(_) | TaskRequest::Usage(_));
    let is_of_clients = matches!(
        request,
        TaskRequest::Range(_)
            | TaskRequest::RangeTo(..)
            | TaskRequest::RangeUnless(_)
            | TaskRequest::Census(_)
            | TaskRequest::RangeShare(..)
            | TaskRequest::ReadWithin(_)
            | TaskRequest::Quiet(_)
            | TaskRequest::ReadMany(..)
            | TaskRequest::Propose(_)
            | TaskRequest::Finished(_)
            | TaskRequest::Runs(_)
            | TaskRequest::Gateway(_)
    );
    let is_of_members = matches!(
        request,
        TaskRequest::MarkDirectory(_)
            | TaskRequest::Stopping(_)
            | TaskRequest::Reached
            | TaskRequest::DiskLatency(_)
            | TaskRequest::View
            | TaskRequest::Misses(..)
    );
    let holds_commits = matches!(&request, TaskRequest::Snapshot(_, step) if !matches!(step, Request::Read(..)));
    let is_of_regions = matches!(request, TaskRequest::Relay(_) | TaskRequest::Backlog);
    let is_bulk = !holds_commits && !is_of_regions && !is_short && !is_of_clients && !is_of_members;
    let connection = if is_bulk { bulk(server, &link, &main).await? } else { Arc::clone(&main) };
    if request.since() > connection.version {
        // The peer has restarted with an older binary since the task checked its version.
        return Err(NoAnswer::Unreachable);
    }
    let socket = if matches!(request, TaskRequest::Propose(_)) { connection.any_socket() } else { connection.socket() };
    let answered = link.answer(socket.ask(request, link.header(server), within)).await;
    if is_bulk && answered.is_err() {
        main.bulk.lock().await.take_if(|bulk| Arc::ptr_eq(bulk, &connection));
    }
    let (answer, header) = answered?;
    server.node.storage.peers.note_position(to, connection.incarnation, header.position);
    let _answers_count = layout::hear(server, to, &header).await;
    Ok(answer)
}

/// Returns the connection to a peer for bulk traffic. The connection is opened once, however many tasks want it.
async fn bulk(server: &Server, link: &Link, main: &Connection) -> Result<Arc<Connection>, NoAnswer> {
    let mut bulk = main.bulk.lock().await;
    if bulk.is_none() {
        *bulk = dial(server, link.member.id, &link.member.address, Class::Bulk).await.ok().map(Arc::new);
    }
    bulk.clone().ok_or(NoAnswer::Unreachable)
}

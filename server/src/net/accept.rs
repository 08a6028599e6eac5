//! The accept loop: one task for each connection, the hello within a time-out, then the service of its class.
//! [`quorate_node::admission::connections`] decides which connections get a slot.
//!
//! **Promise.** A caller that speaks another protocol, is slow, floods or lies costs a bounded number of connections,
//! requests and bytes, and a few log lines per second at most; it never stops the loop or disturbs the other
//! connections.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select;
use quorate_config::Config;
use quorate_node::admission::connections::{CallerKind, Full};
use quorate_node::service::guard::NodeCall;
use quorate_protocol::ProtocolVersion;
use quorate_protocol::admission::users::{Credential, Principal};
use quorate_protocol::membership::bootstrap::Presence;
use quorate_protocol::membership::incarnation::{IncarnationId, Position};
use quorate_protocol::membership::layout::Layout;
use quorate_ring::NodeId;
use quorate_rpc::admin::Admin;
use quorate_rpc::hello::{
    Class, Hello, HelloError, HelloRefusal, HelloReply, Host, PROTOCOL_VERSION, Welcome, answer, answer_node,
    challenge_node, receive_hello,
};
use quorate_rpc::kv;
use quorate_rpc::login::LoginRefusal;
use quorate_rpc::net::{Listener, Stream as Connection};
use quorate_rpc::tarpc::Request;
use quorate_rpc::tarpc::server::Serve;
use quorate_rpc::tls::Accepted;
use quorate_rpc::transport::{framed_for_client, framed_under};
use tokio::time::timeout;

use crate::admission::audit::Asker;
use crate::admission::connections::{ConnectionSlot, Permit};
use crate::membership::{handshake, identity, split_brain};
use crate::metrics::WhyClosed;
use crate::net::counted::Sent;
use crate::net::faults::Faulty;
use crate::net::{AdminService, KvService, PeerService, serve_calls};
use crate::node::Server;
use crate::until::run_until;
use crate::wire;

/// How long a caller may take to introduce itself.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause after the listener itself failed, which it does when the process has no file descriptors left.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long a connection stays open after its login has ended. No new request is served meanwhile.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

/// Requests under way on one connection that injects faults. Tests and demonstrations send one after the other.
const ADMIN_IN_FLIGHT_MAX: usize = 16;

/// Accepts connections until the node stops.
pub(crate) async fn run(server: Arc<Server>, listener: Box<dyn Listener>) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = server.stopping.cancelled() => return,
        };
        match accepted {
            Ok((stream, caller)) => {
                let permit = server.connections.enter(CallerKind::Newcomer, caller).await;
                tokio::spawn(connection(Arc::clone(&server), stream, caller, permit));
            }
            Err(error) => {
                tracing::warn!(%error, "connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(server: Arc<Server>, stream: Connection, caller: SocketAddr, permit: Permit) {
    let slot = Arc::clone(permit.slot());
    slot.until_evicted(&server.stopping, pin!(attend(&server, stream, caller, permit))).await;
}

async fn attend(server: &Arc<Server>, stream: Connection, caller: SocketAddr, mut permit: Permit) {
    let mut claims = None;
    let greeted = async {
        let (mut stream, shown) = match server.encrypt(stream, permit.slot()).await {
            Some(Accepted::Encrypted(stream, shown)) => (stream, shown),
            Some(Accepted::Plain(mut stream)) => {
                let (_, version) = receive_hello(&mut stream).await?;
                return refuse(&mut stream, version, HelloRefusal::Login(LoginRefusal::NoTls)).await.map(|()| None);
            }
            None => return Ok(None),
        };
        Ok(greet(server, &mut stream, (&mut permit, shown), &mut claims).await?.map(|served| (stream, served)))
    };
    match timeout(HELLO_TIMEOUT, greeted).await {
        Ok(Ok(Some((stream, served)))) => serve(server, stream, served, permit.slot()).await,
        // A fault cuts this caller off, the caller has its answer, or the refusal is logged already.
        Ok(Ok(None) | Err(HelloError::Refused(HelloRefusal::Login(_)))) => {}
        Ok(Err(HelloError::Io(_))) => tracing::debug!(%caller, "caller left before its hello"),
        Ok(Err(error)) => {
            if let Some(untold) = server.refusals.admit() {
                let peer = claims.map(tracing::field::display);
                tracing::warn!(peer, %caller, %error, untold, "connection refused");
            }
        }
        Err(_elapsed) => {
            if let Some(untold) = server.refusals.admit() {
                tracing::warn!(%caller, untold, "connection refused: no hello in time");
            }
        }
    }
}

async fn refuse(stream: &mut Connection, version: ProtocolVersion, refusal: HelloRefusal) -> Result<(), HelloError> {
    answer(stream, version, &HelloReply::Refused(refusal)).await
}

/// The party that a connection serves.
enum Served {
    Caller {
        class: Class,
        principal: Principal,
        /// The node that has connected, perhaps on behalf of a user.
        by: Option<NodeId>,
        version: ProtocolVersion,
    },
    Node {
        node: NodeId,
        incarnation: IncarnationId,
        version: ProtocolVersion,
    },
}

/// Reads and answers the hello, and notes which node the caller `claims` to be. Returns `None` when a fault cuts the
/// link to the caller, or the caller wanted only that answer.
async fn greet(
    server: &Server,
    stream: &mut Connection,
    (permit, shown): (&mut Permit, Principal),
    claims: &mut Option<NodeId>,
) -> Result<Option<Served>, HelloError> {
    let (hello, version) = receive_hello(stream).await?;
    *claims = hello.from.map(|caller| caller.node);
    if hello.from.is_some_and(|from| server.faults.is_cut(from.node)) {
        return Ok(None);
    }
    let by = if let Principal::Node(by) = shown { Some(by) } else { None };
    let checked = identify(server, &hello, shown, permit.slot()).await.map_err(HelloRefusal::Login);
    let (principal, from) = match checked.and_then(|principal| Ok((principal, check(server, &hello, version)?))) {
        Ok(checked) => checked,
        Err(refusal) => {
            if let Some(from) = hello.from {
                split_brain::note_refusal(server, from.node, &refusal, from.remembers.is_some());
            }
            refuse(stream, version, refusal.clone()).await?;
            return Err(match refusal {
                HelloRefusal::Version { .. } => HelloError::OtherVersion { theirs: version.0 },
                refusal => HelloError::Refused(refusal),
            });
        }
    };
    if matches!(hello.class, Class::Discovery | Class::Waiting) {
        let has_met = from.is_some_and(|from| server.node.storage.peers.incarnation(from).is_some());
        let presence = Presence::of(&server.node.layout(), identity::has_served(server), has_met);
        return answer(stream, version, &HelloReply::Presence(presence)).await.map(|()| None);
    }
    if let Some(from) = from {
        let incarnation = greet_node(server, (&hello, version), from, stream, permit).await?;
        return Ok(Some(Served::Node { node: from, incarnation, version }));
    }
    let kind = if hello.class == Class::Client { CallerKind::Client } else { CallerKind::Operator };
    if let Err(refusal) = take_permit(server, kind, permit) {
        refuse(stream, version, refusal.clone()).await?;
        return Err(HelloError::Refused(refusal));
    }
    let (cluster, user) = (server.config.cluster.id.to_string(), principal.user_name().cloned());
    let welcome = Welcome { cluster, node: server.node.me(), tick: server.node.now().0, user };
    answer(stream, version, &HelloReply::Welcome(welcome)).await?;
    Ok(Some(Served::Caller { class: hello.class, principal, by, version }))
}

/// Authenticates the sender of a hello. A former member is refused later, with a proof.
async fn identify(
    server: &Server,
    hello: &Hello,
    shown: Principal,
    slot: &ConnectionSlot,
) -> Result<Principal, LoginRefusal> {
    if let Some(from) = hello.from {
        let is_that_node = shown == Principal::Anybody || shown == Principal::Node(from.node);
        return if is_that_node { Ok(shown) } else { Err(server.refuse_login(LoginRefusal::NotThatNode, slot, None)) };
    }
    let principal = server.log_in(&shown, hello.login.as_ref(), slot).await?;
    if may_stay(server, hello.class, &principal) {
        Ok(principal)
    } else {
        Err(server.refuse_login(LoginRefusal::NoAdmin, slot, principal.user_name()))
    }
}

/// Whether `principal` may have a connection of this class now.
fn may_stay(server: &Server, class: Class, principal: &Principal) -> bool {
    let call = if class == Class::Admin { NodeCall::Faults } else { NodeCall::Connect };
    call.check(principal, &server.node.layout(), server.now_s()).is_ok()
}

/// Waits until a login is no longer valid. Its client then reconnects, perhaps with a newer certificate.
async fn logged_out(server: &Server, class: Class, principal: &Principal) {
    let mut layouts = server.layout_changed.subscribe();
    while may_stay(server, class, principal) {
        match principal {
            Principal::Anybody => std::future::pending().await,
            Principal::User(_, Credential::Certificate { expires_s, .. }) => {
                let left = Duration::from_secs(expires_s.saturating_sub(server.now_s()).min(3_600) + 1);
                let _either = timeout(left, layouts.changed()).await;
            }
            _ => drop(layouts.changed().await),
        }
    }
    // Time for the answers that are on their way: the caller may have ended its own login.
    tokio::time::sleep(LAST_ANSWERS).await;
}

/// Waits until a peer is no longer a member, or its connection is below the cluster version. The peer learns the reason
/// when it reconnects.
async fn has_left(server: &Server, other: NodeId, version: ProtocolVersion) {
    let mut layouts = server.layout_changed.subscribe();
    let takes_part = |layout: Arc<Layout>| !layout.is_former_member(other) && version >= layout.version();
    while takes_part(server.node.layout()) {
        drop(layouts.changed().await);
    }
    tokio::time::sleep(LAST_ANSWERS).await;
}

/// Gives a caller a connection slot of its kind.
pub(crate) fn take_permit(server: &Server, kind: CallerKind, permit: &mut Permit) -> Result<(), HelloRefusal> {
    permit.assign(kind).map_err(|Full| {
        server.metrics.connection_closed(WhyClosed::Full);
        HelloRefusal::TooManyConnections
    })
}

/// Accepts a peer, and returns its incarnation. If the cluster has a secret, the node stores nothing about a peer that
/// does not prove its identity.
async fn greet_node(
    server: &Server,
    (hello, version): (&Hello, ProtocolVersion),
    from: NodeId,
    stream: &mut Connection,
    permit: &mut Permit,
) -> Result<IncarnationId, HelloError> {
    let speaker = handshake::speaker(server, version);
    let asked = server.node.storage.peers.incarnation(from);
    let response = challenge_node(stream, hello, &speaker, asked).await?;
    let welcomed = welcome(server, hello, from, response.standing.position);
    let accepted = match welcomed.and_then(|()| take_permit(server, CallerKind::Node(from), permit)) {
        Ok(()) => handshake::accept(server, from, asked, response.standing).await,
        Err(refusal) => Err(refusal),
    };
    let remembered = hello.from.and_then(|caller| caller.remembers);
    let host =
        |remembers| Host { standing: handshake::standing(server, remembered), tick: server.node.now().0, remembers };
    answer_node(stream, hello, &speaker, &response, accepted.clone().map(host)).await?;
    accepted.map(|_| response.standing.run).map_err(HelloError::Refused)
}

fn welcome(server: &Server, hello: &Hello, from: NodeId, position: Position) -> Result<(), HelloRefusal> {
    let (layout, me) = (server.node.layout(), server.node.me());
    quorate_protocol::membership::handshake::welcome(&layout, (me, from), hello.topology, position)
        .map_err(|why| HelloRefusal::of(from, why))
}

/// Refuses a hello that is meant for another cluster or another node.
pub(crate) fn is_for_this_node(config: &Config, hello: &Hello) -> Result<(), HelloRefusal> {
    let ours = config.cluster.id.to_string();
    if hello.cluster.as_ref().is_some_and(|theirs| *theirs != ours) {
        return Err(HelloRefusal::OtherCluster { theirs: ours });
    }
    let is_of_nodes = matches!(hello.class, Class::Peer | Class::Bulk | Class::Discovery);
    if is_of_nodes && hello.from.is_some_and(|from| from.to != config.node.id) {
        return Err(HelloRefusal::OtherNode { node: config.node.id });
    }
    Ok(())
}

/// Validates a hello, and returns the node that the hello claims to be from, if any.
fn check(server: &Server, hello: &Hello, version: ProtocolVersion) -> Result<Option<NodeId>, HelloRefusal> {
    is_for_this_node(&server.config, hello)?;
    match (hello.class, hello.from) {
        (Class::Client | Class::Operator | Class::Waiting, None) => Ok(None),
        (Class::Admin, None) if server.faults_enabled => Ok(None),
        (Class::Admin, None) => Err(HelloRefusal::FaultsDisabled),
        (Class::Discovery, Some(from)) => Ok(Some(from.node)),
        (Class::Peer | Class::Bulk, Some(_)) if version < server.node.layout().version() => {
            Err(HelloRefusal::Version { theirs: PROTOCOL_VERSION })
        }
        (Class::Peer | Class::Bulk, Some(from)) => match welcome(server, hello, from.node, Position::default()) {
            // The layout that adds this peer is only partly applied.
            Ok(()) if server.links.peer(from.node).is_none() => Err(HelloRefusal::UnknownNode { node: from.node }),
            // A former member is refused later, with a proof, because that refusal stops it from serving.
            Ok(()) | Err(HelloRefusal::FormerMember { .. }) => Ok(Some(from.node)),
            Err(refusal) => Err(refusal),
        },
        (Class::Client | Class::Admin | Class::Operator | Class::Waiting, Some(_))
        | (Class::Peer | Class::Bulk | Class::Discovery, None) => Err(HelloRefusal::Malformed),
    }
}

async fn serve(server: &Arc<Server>, stream: Connection, served: Served, slot: &Arc<ConnectionSlot>) {
    match served {
        Served::Node { node: from, incarnation, version } => {
            let transport = framed_under(stream, Arc::clone(slot));
            let transport = Faulty::new(transport, server.faults.link(from), Sent::new(&server.metrics));
            let service =
                PeerService { server: Arc::clone(server), from, incarnation, has_answered_ping: Arc::default() };
            // The node must not serve further requests of a replaced incarnation.
            let (replaced, left) = (handshake::replaced(server, from, incarnation), has_left(server, from, version));
            let calls = pin!(serve_calls(transport, slot, wire::IN_FLIGHT_MAX, |request| service.begin(request)));
            run_until(select(pin!(replaced), pin!(left)), calls).await;
        }
        Served::Caller { class, principal, by, version } => {
            let asker = Arc::new(Asker { principal, from: Some(slot.caller()) });
            let connected = by.map_or(Principal::Anybody, Principal::Node);
            let [user, node] = [&asker.principal, &connected].map(|it| logged_out(server, class, it));
            let calls = pin!(serve_caller(server, stream, (class, version), Arc::clone(&asker), slot));
            run_until(select(pin!(user), pin!(node)), calls).await;
        }
    }
}

async fn serve_caller(
    server: &Arc<Server>,
    stream: Connection,
    (class, version): (Class, ProtocolVersion),
    asker: Arc<Asker>,
    slot: &Arc<ConnectionSlot>,
) {
    if class == Class::Admin {
        let service = AdminService(Arc::clone(server)).serve();
        let begin = |request: Request<_>| service.clone().serve(request.context, request.message).boxed();
        return serve_calls(framed_for_client(stream, Arc::clone(slot)), slot, ADMIN_IN_FLIGHT_MAX, begin).await;
    }
    let transport = framed_for_client(stream, Arc::clone(slot));
    let service = KvService {
        server: Arc::clone(server),
        is_operators: class == Class::Operator,
        asker,
        version,
        slot: Some(Arc::clone(slot)),
    };
    serve_calls(transport, slot, kv::IN_FLIGHT_MAX, |request| service.begin(request.message)).await;
}

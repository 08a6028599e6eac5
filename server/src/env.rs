//! The node's [`Env`] on tokio and tarpc. Its disk is in `store/disk.rs`, its observer in `metrics/events.rs`.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use quorate_node::coordinator;
use quorate_node::coordinator::operation::{AfterSync, Outgoing, Task};
use quorate_node::env::{Clock, Env, Network};
use quorate_node::membership::peers::Peer;
use quorate_node::message::{NoAnswer, TaskRequest, TaskResponse};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::Tick;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::{WriteReply, WriteRequest};
use quorate_protocol::machine::Input;
use quorate_protocol::replica::Refusal;
use quorate_ring::{NodeId, PreferenceList};
use tokio_util::task::TaskTracker;

use crate::clock;
use crate::metrics::Metrics;
use crate::metrics::events::Trace;
use crate::monitor::Monitor;
use crate::net::links::{self, Links, Queued, ReplyTo};
use crate::node::Server;
use crate::recorder::Recorder;
use crate::store::SharedStore;
use crate::trace::{Kind, Tracer};
use crate::wire::{PeerRequest, PeerResponse};

/// The environment of a real node.
pub(crate) struct TokioEnv {
    pub(crate) me: NodeId,
    pub(crate) monitor: Monitor,
    pub(crate) tracer: Tracer,
    pub(crate) recorder: Option<Recorder>,
    pub(crate) clock: clock::Clock,
    pub(crate) metrics: Arc<Metrics>,
    /// Work after an answer: late acknowledgements, hints, repairs. The process waits for it before it stops.
    pub(crate) background: TaskTracker,
    links: Arc<Links>,
    server: OnceLock<Weak<Server>>,
}

impl TokioEnv {
    pub(crate) fn new(
        me: NodeId,
        clock: clock::Clock,
        links: Arc<Links>,
        metrics: Arc<Metrics>,
        recorder: Option<Recorder>,
    ) -> Self {
        let (monitor, tracer, background, server) = Default::default();
        Self { me, monitor, tracer, recorder, clock, metrics, background, links, server }
    }

    /// Names the server that owns the node, before anything runs.
    pub(crate) fn attach(&self, server: &Arc<Server>) {
        self.server.set(Arc::downgrade(server)).expect("a node has one server");
    }

    pub(crate) fn server(&self) -> Arc<Server> {
        self.server.get().and_then(Weak::upgrade).expect("the caller holds the server")
    }
}

impl Env for TokioEnv {
    type Disk = SharedStore;

    fn resume_when_durable(&self, seq: WriteSeq, task: &Task<Trace>, then: AfterSync) -> Option<Input> {
        let (server, operation, mut then) = (self.server(), task.id, Some(then));
        let me = server.node.me();
        let is_durable = server.store.listen(seq, || {
            let (server, then) = (Arc::clone(&server), then.take().expect("asked once"));
            let span =
                task.trace.spans.as_ref().and_then(|it| it.at(me)).map(|it| it.child("disk sync", Kind::Internal));
            Box::new(move |synced| {
                drop(span);
                coordinator::deliver(&server.node, operation, then.input(me, synced.map_err(Refusal::from)));
            })
        });
        then.map(|then| then.input(me, is_durable.map(drop).map_err(Refusal::from)))
    }
}

impl Clock for TokioEnv {
    fn now(&self) -> Tick {
        self.clock.tick()
    }

    fn wall_micros(&self) -> u64 {
        self.clock.wall_micros()
    }

    async fn sleep_until(&self, at: Tick) {
        tokio::time::sleep_until(self.clock.instant(at)).await;
    }

    async fn yield_now(&self) {
        tokio::task::yield_now().await;
    }

    fn chance(&self, probability: f64) -> bool {
        probability > 0.0 && rand::random::<f64>() < probability
    }
}

impl Network for TokioEnv {
    fn connect(&self, peers: &[Arc<Peer>]) {
        let server = self.server();
        Links::set(&server, peers);
        Links::start(&server);
    }

    fn send(&self, Outgoing { to, call, deadline, from, is_awaited, is_cold }: Outgoing) {
        let reply = ReplyTo::new(to, is_awaited.then(|| (self.server(), from)));
        let span = self.tracer.is_on().then(|| self.tracer.outgoing.take(from, to, &call.request)).flatten();
        self.links.send(to, from.shard, Queued { call, deadline, reply, is_cold, span });
    }

    async fn ask(&self, peer: NodeId, request: TaskRequest, micros: u64) -> Result<TaskResponse, NoAnswer> {
        // Boxed: the future takes kilobytes, which would enlarge every task.
        Box::pin(links::ask(&self.server(), peer, request, Duration::from_micros(micros))).await
    }

    async fn forward(
        &self,
        replica: NodeId,
        mut request: WriteRequest,
    ) -> Result<Result<WriteReply, Failure>, NoAnswer> {
        let link = self.links.peer(replica).ok_or(NoAnswer::Unreachable)?;
        let connection = link.connection().ok_or(NoAnswer::Unreachable)?;
        // A deadline that has passed here has passed on the replica's clock too.
        request.begin_by = request.begin_by.map(|begin_by| connection.tick_at(Tick(begin_by)));
        let within = Duration::from_micros(request.micros_left);
        match link.answer(connection.any_socket().call(PeerRequest::Forward { request }, within)).await? {
            PeerResponse::Forward(answer) => Ok(answer),
            _ => Err(NoAnswer::Broken),
        }
    }

    fn sort_by_distance(&self, nodes: &mut [NodeId]) {
        self.links.sort_by_distance(nodes);
    }

    fn rtt_micros(&self, replicas: &PreferenceList) -> u64 {
        self.links.rtt_micros(replicas)
    }
}

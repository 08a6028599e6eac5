//! Operations in flight when the layout changes, or one of them panics. The node's peers never reply by themselves.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_node::admission::in_flight::Permit;
use quorate_node::coordinator::operation::{AfterSync, Outgoing, Task};
use quorate_node::coordinator::request::Request;
use quorate_node::coordinator::{self, deliver};
use quorate_node::env::{Clock, Event, Network, Observer, Step};
use quorate_node::membership::peers::Peer;
use quorate_node::message::{NoAnswer, TaskRequest, TaskResponse};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_node::{Boot, Env, Node, Settings};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::{WriteReply, WriteRequest};
use quorate_protocol::machine::{Input, Timer};
use quorate_protocol::membership::identity::{Directory, IdentityCheck};
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use quorate_protocol::paxos::acceptor::Rejected;
use quorate_protocol::paxos::{Ballot, Change, PaxosReply, PaxosRequest};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BootId, BucketId, BucketProperties, Options, Tick};
use quorate_ring::{NodeId, PreferenceList, RingEpoch, RingSpec};

use super::{N1, TestCluster};
use crate::membership::layout::founding;
use crate::server::settings;
use crate::store::{MemoryDisk, SharedStore, Store, StoreOptions};

/// Keeps what the node sends. Panics at the first request for the key `panic`.
#[derive(Default)]
struct Recorder(RefCell<Vec<Outgoing>>);

impl Env for Recorder {
    type Disk = SharedStore;

    fn resume_when_durable(&self, _: WriteSeq, _: &Task<()>, _: AfterSync) -> Option<Input> {
        None
    }
}

impl Clock for Recorder {
    fn now(&self) -> Tick {
        Tick(1)
    }
    fn wall_micros(&self) -> u64 {
        1_000
    }
    async fn sleep_until(&self, _: Tick) {}
    async fn yield_now(&self) {}
    fn chance(&self, _: f64) -> bool {
        false
    }
}

impl Network for Recorder {
    fn connect(&self, _: &[Arc<Peer>]) {}
    fn send(&self, request: Outgoing) {
        self.0.borrow_mut().push(request);
    }
    async fn ask(&self, _: NodeId, _: TaskRequest, _: u64) -> Result<TaskResponse, NoAnswer> {
        Err(NoAnswer::Unreachable)
    }
    async fn forward(&self, _: NodeId, _: WriteRequest) -> Result<Result<WriteReply, Failure>, NoAnswer> {
        Err(NoAnswer::Unreachable)
    }
    fn sort_by_distance(&self, _: &mut [NodeId]) {}
    fn rtt_micros(&self, _: &PreferenceList) -> u64 {
        1_000
    }
}

impl Observer for Recorder {
    type Trace = ();

    fn observe(&self, event: Event<'_, ()>) {
        assert!(!matches!(event, Event::Operation(task, Step::Request(..)) if task.key.name() == "panic"));
    }
}

/// A coordinator outside a cluster of five, whose keys have three replicas.
async fn node() -> Node<Recorder> {
    let (config, options) = (TestCluster::of(5, &[]).await.config(N1), Options::default());
    let (store, opened) = Store::open_in_memory(&MemoryDisk::default(), &StoreOptions::default()).expect("it is new");
    let boot = Boot {
        began: Default::default(),
        layout: founding(&config).expect("enough members").into(),
        last: &opened.last,
        epoch_floor: opened.epoch_floor,
        storage: opened.storage,
        secret: [0; 32],
        users_age: None,
        identity: IdentityCheck::new([].into(), Directory::Known, options),
    };
    let settings = Settings { id: NodeId(9), shards: 1, ..settings(&config, options) };
    let node = Node::new(Recorder::default(), SharedStore(store.into()), settings, boot).expect("enough members");
    for peer in node.peers.all() {
        peer.update(|detector| detector.answered(IncarnationId(1), &node.sync_now));
    }
    node
}

fn propose(node: &Node<Recorder>, key: &'static str) {
    let key = node.key(BucketId(0), key.into()).expect("the default bucket");
    drop(coordinator::run(node, Request::own(key, Tick(1_000_000), Change::Identity), Permit::default()));
}

async fn switch(node: &Node<Recorder>, layout: Layout) {
    node.switch(&layout.into(), &[]).await;
    coordinator::move_operations(node);
}

fn ballot(sent: &Outgoing) -> Ballot {
    let ReplicaRequest::Paxos { request: PaxosRequest::Prepare { ballot, .. }, .. } = sent.call.request else {
        panic!("{sent:?} is no prepare")
    };
    ballot
}

/// Otherwise all its ballots are below those of nodes that have proposed since.
#[tokio::test]
async fn a_proposer_under_way_draws_its_ballots_of_the_newest_ring_epoch() {
    let node = node().await;
    propose(&node, "k");
    switch(&node, node.layout().changed(&LayoutChange::Pause(true)).expect("moves can be paused")).await;
    let sent = node.env.0.take();
    assert_eq!(sent.len(), 3, "its key has not moved, so it goes on");

    let limit = Ballot { epoch: node.layout().epoch(), counter: 5, node: N1, boot: BootId(1) };
    for request in &sent[..2] {
        let reply = ReplicaReply::Paxos(Box::new(PaxosReply::Rejected(Rejected { ballot: ballot(request), limit })));
        deliver(&node, request.from, Input::Reply { from: request.to, reply });
    }
    deliver(&node, sent[0].from, Input::Timer(Timer::Retry));
    assert!(ballot(&node.env.0.take()[0]) > limit);
}

/// The proposer of a busy key never ends. Two of its three old replicas are no majority of five.
#[tokio::test]
async fn a_proposer_under_way_follows_the_replica_count_of_its_bucket() {
    let node = node().await;
    propose(&node, "k");
    assert_eq!(node.env.0.take().len(), 3);
    let bucket = BucketProperties { replicas: 5, ..node.layout().buckets()[&BucketId(0)].clone() };
    let ring = RingSpec { epoch: RingEpoch(9), ..node.layout().ring() };
    switch(&node, Layout::found(ring, [], [bucket]).expect("enough members")).await;
    assert_eq!(node.env.0.take().len(), 5);
}

/// A server outlives the panic of a task.
#[tokio::test]
async fn what_an_operation_that_panicked_had_still_to_send_is_not_sent_for_another_key() {
    let node = node().await;
    assert!(catch_unwind(AssertUnwindSafe(|| propose(&node, "panic"))).is_err());
    propose(&node, "k");
    assert_eq!(node.env.0.take().len(), 3);
}

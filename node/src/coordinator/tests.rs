//! What becomes of operations under way when a newer layout comes, or one of them panics.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::tombstones::Purged;
use quorate_anti_entropy::{Hint, HintLimits, HintLoad};
use quorate_protocol::machine::MintRefusal;
use quorate_protocol::paxos::acceptor::Rejected;
use quorate_protocol::paxos::message::{PaxosReply, PaxosRequest};
use quorate_protocol::paxos::{Accepted, Ballot, Ballots, Change, Confirmed, Past};
use quorate_protocol::replica::record::{PartitionRecord, Role, WriteMode};
use quorate_protocol::replica::{Mint, Minted, ReplicaRequest};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{BootId, BucketId, SealedContext};
use quorate_ring::RingEpoch;

use super::*;
use crate::admission::memory::Budget;
use crate::coordinator::operation::{AfterSync, Outgoing, Patience};
use crate::replica::host::WriteSeq;

const KEY: u8 = 7;

/// A node of three that is no home of the key, and notes which ballots it asks for.
struct Stub {
    epoch: RingEpoch,
    ballots: Ballots,
    memory: Budget,
    purged: Purged,
    confirmed: Confirmed,
    prepared: Vec<Ballot>,
}

fn stub() -> Stub {
    let (purged, confirmed, prepared) = Default::default();
    Stub {
        epoch: RingEpoch(1),
        ballots: Ballots::new(NodeId(9), BootId(1)),
        memory: Budget::new(1 << 30),
        purged,
        confirmed,
        prepared,
    }
}

impl Driver<u8, ()> for Stub {
    type Watch = ();

    fn now(&self) -> Tick {
        Tick(1)
    }
    fn now_ms(&self) -> u64 {
        1
    }
    fn earliest_ms(&self) -> u64 {
        1
    }
    fn hint_load(&self, _: NodeId) -> (HintLoad, HintLimits) {
        (HintLoad::default(), HintLimits { count_max: 0, bytes_max: 0 })
    }
    fn name(&self, key: &u8) -> (BucketId, Bytes) {
        (BucketId(0), vec![*key].into())
    }
    fn me(&self) -> NodeId {
        NodeId(9)
    }
    fn options(&self) -> Options {
        Options::default()
    }
    fn patience(&self) -> Patience {
        Patience { hedge_after: 1_000, hint_after: 1_000, resend_after: 1_000 }
    }
    fn place(&self, _: &u8) -> Location {
        let homes = PreferenceList::new([1, 2, 3].map(NodeId).to_vec()).expect("distinct");
        let partition = PartitionRecord {
            version: quorate_protocol::ProtocolVersion::NEWEST,
            epoch: self.epoch,
            since: RingEpoch(1),
            role: Role::Stranger,
            write_mode: WriteMode::Mixed,
            past: Past::default(),
        };
        Location { homes, partition, siblings_max: 8, may_count: false }
    }
    fn memory(&self) -> &Budget {
        &self.memory
    }
    fn is_up(&self, _: NodeId) -> bool {
        true
    }
    fn add_chore(&mut self, _: &u8, _: quorate_protocol::paxos::proposer::RecoveryJob) {}
    fn is_going(&self) -> bool {
        false
    }
    fn is_made_up(&self, _: NodeId) -> bool {
        true
    }
    fn preferred(&mut self, homes: &PreferenceList) -> Vec<NodeId> {
        homes.iter().collect()
    }
    fn repairs_behind(&mut self) -> bool {
        false
    }
    fn rtt_micros(&self, _: &PreferenceList) -> u64 {
        1_000
    }
    fn stamp(&mut self) -> Hlc {
        Hlc(1)
    }
    fn seal(&self, _: &u8, _: &Context) -> SealedContext {
        unreachable!("nobody is refused for siblings")
    }
    fn purged(&self) -> impl Deref<Target = Purged> {
        &self.purged
    }
    fn confirmed(&self) -> impl Deref<Target = Confirmed> {
        &self.confirmed
    }
    fn accepted(&mut self, _: &u8) -> Option<Arc<Accepted>> {
        None
    }
    fn ballots(&mut self) -> impl DerefMut<Target = Ballots> {
        &mut self.ballots
    }
    fn serve(&mut self, _: &mut Task<u8, ()>, _: &ReplicaRequest) -> Served {
        unreachable!("it is no home")
    }
    fn mint(&mut self, _: &mut Task<u8, ()>, _: &Mint, _: Role) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        unreachable!("a chain makes its dots itself")
    }
    fn send(&mut self, task: &mut Task<u8, ()>, outgoing: Outgoing) {
        assert_eq!(task.key, KEY, "it knows no other key");
        if let ReplicaRequest::Paxos { request: PaxosRequest::Prepare { ballot, .. }, .. } = outgoing.request {
            self.prepared.push(ballot);
        }
    }
    fn write_hint(&mut self, _: NodeId, _: Hint) -> Option<WriteSeq> {
        None
    }
    fn after_sync(&mut self, _: &mut Task<u8, ()>, _: WriteSeq, _: AfterSync) -> Option<Input> {
        unreachable!("it writes nothing")
    }
    fn wake(&mut self, _: &mut Task<u8, ()>, _: Timer, _: Tick) {}
    fn forward(&mut self, (): (), _: NodeId, _: u8) {}
    fn answer(&mut self, (): (), _: Result<Good, Failure>) {}
}

/// The layout changed, and the key did not move. A proposer with work to do kept its ring epoch for ever, and all its
/// ballots were below those of nodes that had proposed since.
#[test]
fn a_proposer_under_way_draws_its_ballots_of_the_newest_ring_epoch() {
    let mut driver = stub();
    let mut coordinator = Coordinator::default();
    coordinator.begin(&mut driver, Request::own(KEY, Tick(1_000_000), Change::Identity), (), false);
    let (ballot, number) = (driver.prepared[0], coordinator.tasks().next().expect("it is under way").number);
    driver.epoch = RingEpoch(2);
    coordinator.moved(&mut driver);
    assert_eq!(driver.prepared, [ballot; 3], "it goes on as it is");
    let limit = Ballot { epoch: RingEpoch(2), counter: 5, node: NodeId(1), boot: BootId(1) };
    for from in [1, 2].map(NodeId) {
        let reply = ReplicaReply::Paxos(Box::new(PaxosReply::Rejected(Rejected { ballot, limit })));
        coordinator.hear(&mut driver, number, Input::Reply { from, reply });
    }
    coordinator.hear(&mut driver, number, Input::Timer(Timer::Retry));
    assert!(driver.prepared[3] > limit, "{} is not above {limit}", driver.prepared[3]);
}

/// A server outlives the panic of a task.
#[test]
fn what_an_operation_that_panicked_had_still_to_send_is_not_sent_for_another_key() {
    let (mut driver, mut coordinator) = (stub(), Coordinator::default());
    let mut begin = |key| coordinator.begin(&mut driver, Request::own(key, Tick(9), Change::Identity), (), false);
    assert!(catch_unwind(AssertUnwindSafe(|| begin(KEY + 1))).is_err());
    begin(KEY);
    assert_eq!(driver.prepared.len(), 3);
}

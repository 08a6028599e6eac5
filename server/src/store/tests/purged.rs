//! Deleted keys whose records are gone.

use quorate_anti_entropy::tombstones::{Purge, Retired};
use quorate_node::repair::tombstones::remove;
use quorate_node::replica::{Served, Terms};
use quorate_protocol::notes::Notes;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::acceptor::Rejected;
use quorate_protocol::paxos::dedup::Recorded;
use quorate_protocol::paxos::state::Authorship;
use quorate_protocol::paxos::{Accepted, Ballot, Change, Past, PaxosReply, PaxosRequest, PaxosState};
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BootId, ClientId, OpId};
use quorate_ring::RingEpoch;

use super::*;
use crate::store::SharedStore;

const PLACE: (BucketId, PartitionId) = (BucketId(0), PartitionId(7));

fn key() -> StorageKey {
    StorageKey::new(PLACE.1, PLACE.0, b"k")
}

/// A write of another node, which has seen its earlier ones.
fn write(n: u64, body: Body) -> Siblings {
    let dot = |n| Dot { actor: Actor::Node { node: NodeId(9), epoch: KeyEpoch(3) }, n };
    let seen = (1..n).map(dot).fold(Context::empty(), Context::with);
    Siblings::delta(seen, dot(n), Version { body, hlc: Hlc(n), op: None, is_blind: false })
}

fn terms() -> Terms {
    let partition = PartitionRecord {
        version: quorate_protocol::ProtocolVersion::NEWEST,
        epoch: RingEpoch(1),
        since: RingEpoch(1),
        role: Role::Home,
        write_mode: WriteMode::Mixed,
        past: Past::default(),
    };
    Terms { partition, syncs_weak: true, is_hint: false, options: Options::default() }
}

fn serve(store: &Store, request: &ReplicaRequest) -> Served {
    store.with(&key(), |records, host| records.serve(host, &key(), request, &terms(), &mut Notes::default()))
}

fn take(store: &Store, delta: Siblings) {
    let served = serve(store, &ReplicaRequest::Replicate { strict: None, delta });
    assert_eq!(served.reply, ReplicaReply::Stored);
    served.after.map_or(Ok(()), |seq| store.after(seq).wait()).expect("the disk has space");
}

fn purge(store: &SharedStore, deleted: Context) {
    let (keys, mut gone) = ([(key(), Purge::whole(deleted))], Vec::new());
    remove((&store.shared.storage, store), &keys, 0, Options::default(), |_, _, is_gone| gone.push(is_gone))
        .expect("the store takes writes");
    assert_eq!(gone, [true]);
}

#[test]
fn an_old_value_of_a_purged_key_is_not_taken_after_a_crash_either() {
    let place = TestStore::new();
    let store = SharedStore(place.init().into());
    let (old, deleted) = (write(1, Body::Value("old".into())), write(2, Body::Tombstone));
    take(&store, old.clone());
    let retire = |is_known| {
        let (key, deleted) = (key(), (deleted.context(), 0));
        let retired =
            store.with(&key, |records, host| records.retire(host, &key, deleted, is_known, Options::default()));
        retired.expect("readable").0
    };
    assert_eq!(retire(true), Retired::No, "it holds a value");

    take(&store, deleted.clone());
    assert_eq!(retire(false), Retired::No, "somebody may take what an earlier process sent");
    assert_eq!(retire(true), Retired::Here);
    purge(&store, deleted.context().clone());
    assert_eq!(retire(true), Retired::Everywhere);
    // Whoever waits for a later write waits for all before it.
    store.put_hint(NodeId(9), "hint".into()).expect("the store takes writes").wait().expect("the disk has space");

    let (killed, _) = place.as_killed().reopen();
    for store in [&**store, &killed] {
        for late in [&old, &deleted] {
            take(store, late.clone());
            assert_eq!(store.read(&key()).expect("readable"), None);
        }
    }
    take(
        &killed,
        write(1, Body::Value("old".into())).merged(&Siblings::delta(
            deleted.context().clone(),
            Dot { actor: Actor::Node { node: NodeId(9), epoch: KeyEpoch(4) }, n: 1 },
            Version { body: Body::Value("new".into()), hlc: Hlc(3), op: None, is_blind: false },
        )),
    );
    let values = killed.read(&key()).expect("readable").expect("it was written anew").eventual;
    assert_eq!(values.visible().len(), 1);
}

#[test]
fn what_was_done_in_a_purged_chain_is_remembered_after_a_crash() {
    let ballot = |counter| Ballot { epoch: RingEpoch(1), counter, node: NodeId(1), boot: BootId(1) };
    let author = |counter| Authorship { ballot: ballot(counter), hlc: Hlc(1), op: None };
    let op = OpId { client: ClientId(1), lane: 0, seq: 1, issued_ms: 700 };
    let deleted = PaxosState::default().apply(&Change::Write(Body::Tombstone), author(1), &Pager::none()).0;
    let deleted = deleted.record(&op, Recorded::Settled, author(1)).expect("there is room");
    let ended = deleted.apply(&Change::End { before_ms: 701 }, author(3), &Pager::none()).0;
    let hold = |store: &Store, state: &PaxosState| {
        let chosen = Accepted { ballot: ballot(3), state: state.clone() };
        let learn = |record: &mut KeyRecord| record.paxos.learn(&chosen, &mut record.eventual).expect("one state");
        store.update(&key(), Durability::Synced, learn).expect("open").1.wait().expect("the disk has space");
        store.read(&key()).expect("readable").expect("written").deleted(0, Options::default())
    };
    let place = TestStore::new();
    assert_eq!(hold(&place.init(), &deleted), None, "its chain goes on");
    let place = TestStore::new();
    let store = SharedStore(place.init().into());
    let context = hold(&store, &ended).expect("its chain has ended");
    purge(&store, context);
    store.put_hint(NodeId(9), "hint".into()).expect("the store takes writes").wait().expect("the disk has space");

    let (killed, _) = place.as_killed().reopen();
    assert_eq!(killed.read(&key()).expect("readable"), None);
    let prepare = |counter| {
        let request = PaxosRequest::Prepare { ballot: ballot(counter), known: Ballot::ZERO };
        serve(&killed, &ReplicaRequest::Paxos { epoch: RingEpoch(1), request }).reply
    };
    let rejected = Rejected { ballot: ballot(3), limit: ballot(3) };
    assert_eq!(prepare(3), ReplicaReply::Paxos(Box::new(PaxosReply::Rejected(rejected))));
    let ReplicaReply::Paxos(promised) = prepare(4) else { panic!("it takes part in chains") };
    assert!(matches!(*promised, PaxosReply::Promised { promise, .. } if promise.forgotten_ms == 700));
}

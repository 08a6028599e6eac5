//! What version 21 adds: fences in transactions, functions with an expiry, witnesses of the feed, traces, offers,
//! packed key names, and digests in scans.

use quorate_node::message::{RangeRequest, TaskRequest, TaskResponse};
use quorate_node::service::bounded::BoundedRead;
use quorate_node::service::feed::replica::ChangesRequest;
use quorate_node::service::scan::held::{HeldKey, HeldPage, Wanted};
use quorate_protocol::api::feed::{FeedRequest, Freshness, Progress};
use quorate_protocol::api::range::{Followed, Range, RangeEnd};
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::client::watch;
use quorate_protocol::client::watch::polls::{Replicas, Since};
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Sighting};
use quorate_protocol::membership::layout::{Contact, DiskState, Group, LayoutChange, View};
use quorate_protocol::paxos::message::{OfferBasis, Promise};
use quorate_protocol::paxos::{Ballot, Change, Function, PaxosReply, PaxosRequest};
use quorate_protocol::quorum::announce::{Recalled, StoredAttempts};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::transaction::key_names::{KeyNames, Role};
use quorate_protocol::transaction::votes::{KeyName, Stage, Update};
use quorate_protocol::{Body, BucketId, Context, KeyRecord, Level, ProtocolVersion, Siblings};
use quorate_ring::{NodeId, PartitionId, RingEpoch};
use quorate_rpc::kv::{Diagnostics, FollowRequest, KeyValueResponse, LinkReport};

use super::{KeyValueRequest, ballot, compare, delta, dot, key, layout, line, proposal, token};

#[test]
fn the_bytes_of_version_21_are_frozen() {
    let lines = &mut String::new();
    let finalized = layout().after(|_| true).expect("the next ring epoch");
    line(lines, "layout", &finalized);
    let count = Function::IncrementUntil(-3, Some(300));
    line(lines, "increment until", &Change::Modify(count.clone()));
    line(lines, "append until", &Change::Modify(Function::AppendUntil(key(), None)));
    let updates = [
        ("fenced put", Update::Write(Body::Value(key()))),
        ("fenced delete", Update::Write(Body::Tombstone)),
        ("fenced function", Update::Modify(count)),
    ];
    for (name, update) in updates {
        // A vote stores its stage, so these bytes are also on disks of format 15.
        let stage = Stage::Writes(update.fenced(token()));
        line(lines, name, &stage);
        let bytes = postcard::to_vec(&stage).expect("it encodes");
        assert_eq!(quorate_rpc::codec::decode::<Stage>(&bytes).expect("it decodes"), stage);
    }
    messages(lines);
    offers(lines);
    packed_names(lines);
    compare(lines, include_str!("../golden/wire-21.txt"));
}

fn messages(lines: &mut String) {
    let (bucket, from_now, keys_max) = (BucketId(1), true, 8);
    let request =
        FeedRequest { bucket, prefix: key(), progress: Progress::default(), from_now, keys_max, micros_left: 9 };
    let freshness = Freshness { at_ms: 300, older: vec![(PartitionId(2), 7)] };
    line(lines, "dated feed", &KeyValueRequest::FeedDated { request, freshness });
    let request =
        ChangesRequest { keyspace: bucket, feed: 6, prefix: key(), from_now, keys_max, partitions: Vec::new() };
    line(lines, "audit a restore", &KeyValueRequest::AuditRestore { what: "backup 1".to_owned(), is_done: true });
    line(lines, "witness", &TaskRequest::Witness(Box::new(request)));
    line(lines, "holds", &TaskRequest::Holds(Sighting { run: IncarnationId(6), position: Position(7) }));
    line(lines, "held", &TaskResponse::Holds(true));
    let reply = ReplicaReply::State { siblings: Siblings::empty() }.recalling(
        Recalled::default(),
        StoredAttempts { micros: Some(300), has_any: true },
        ProtocolVersion::V21,
    );
    line(lines, "recalled with traces", &reply);
    line(lines, "heal after", &LayoutChange::HealAfter(300));
    line(lines, "view", &TaskRequest::View);
    let view = View {
        serves: true,
        contacts: [(NodeId(2), Contact { is_up: false, micros: 300 })].into(),
        held: [(Group::keeping(3, PartitionId(2)), 7)].into(),
        disk: DiskState { room_bytes: Some(300), is_short_of_space: true, times_damaged: 3 },
    };
    line(lines, "viewed", &TaskResponse::View(Box::new(view.clone())));
    line(lines, "view for a client", &KeyValueResponse::View(Some(view)));
    line(lines, "misses", &TaskRequest::Misses(vec![NodeId(2)], 1));
    let report = LinkReport { round_trip_micros: 300, slow: vec![(NodeId(2), 300)], half_connected: vec![NodeId(3)] };
    line(lines, "links", &KeyValueResponse::Links(report));
    let diagnostics = Diagnostics { settings: "a".into(), reloaded: Some("b".into()), log: vec!["c".into()] };
    line(lines, "diagnostics", &KeyValueResponse::Diagnostics(Ok(diagnostics)));
    line(lines, "token that expires", &quorate_protocol::admission::users::token::stored("t", Some(300)));
    line(lines, "read of a session", &ReplicaRequest::SessionRead { seen: [dot()].into_iter().collect() });
    large_clusters(lines);
}

fn offers(lines: &mut String) {
    line(lines, "prepare own", &PaxosRequest::PrepareOwn { ballot: ballot(), known: Ballot::ZERO });
    let promise = Promise { accepted: ballot(), decided: ballot(), state: None, eventual: None, forgotten_ms: 7 };
    line(lines, "promised own", &PaxosReply::PromisedOwn { ballot: ballot(), promise });
    let basis = OfferBasis { accepted: ballot(), known: Context::empty().with(dot()).into(), horizon_ms: 7 }.into();
    line(lines, "offer", &PaxosRequest::Offer { proposal: proposal().into(), next: Some(ballot()), basis });
}

/// A vote stores the names, so these bytes are also on disks of format 15.
fn packed_names(lines: &mut String) {
    let name = |(bucket, key): (u32, &'static str)| KeyName { bucket: BucketId(bucket), key: key.into() };
    let names = KeyNames::from_iter([(7, "cart:1"), (7, "cart:2"), (300, "c")].map(name));
    for (of, role) in
        [("peer", Role::Peer), ("primary", Role::Primary), ("secondary", Role::Secondary(vec![BucketId(7)]))]
    {
        line(lines, &format!("packed names of a {of}"), &names.clone().kept_by(role).packed());
    }
}

fn large_clusters(lines: &mut String) {
    let (epoch, bucket, range) = (RingEpoch(300), BucketId(1), Range::default());
    let request =
        RangeRequest { epoch, bucket, partitions: vec![], range, wanted: Wanted::Values, keys_max: 9, bytes_max: None };
    line(lines, "range of digests", &TaskRequest::Range(RangeRequest { wanted: Wanted::Digests, ..request.clone() }));
    let record = KeyRecord { eventual: delta(), ..KeyRecord::default() };
    let keys = vec![HeldKey::new(PartitionId(9), key(), record, Wanted::Digests, 0)];
    line(lines, "digests", &TaskResponse::Digests(HeldPage { keys, until: Some(key()), refused: Vec::new() }.into()));
    line(lines, "range share", &TaskRequest::RangeShare(300, RangeEnd::default(), request.into()));
    let bound = "within:2s".parse::<Level>().ok().and_then(|level| level.bound()).expect("a bound");
    let read = BoundedRead { bucket, key: key(), bound, seen: None };
    line(lines, "read within", &TaskRequest::ReadWithin(read.into()));
    let within = TaskResponse::ReadWithin(Staleness::Local { behind_micros: 300 }, Some(Siblings::empty()));
    line(lines, "read within reply", &within);
    let (prefix, partitions) = (key(), Vec::new());
    let quiet = ChangesRequest { keyspace: bucket, feed: 7, prefix, from_now: false, keys_max: 9, partitions };
    line(lines, "quiet", &TaskRequest::Quiet(quiet.into()));
    line(lines, "quiet reply", &TaskResponse::Quiet(vec![PartitionId(300)]));
    let (followed, position) =
        (Followed { bucket, name: key(), is_key: true }, watch::Position { run: 3, changes: 300 });
    for (name, since) in [("now", Since::Now), ("as a replica", Since::Replica), ("on", Since::Position(position))] {
        let request = FollowRequest { followed: followed.clone(), since, epoch, micros_left: 5 };
        line(lines, &format!("follow {name}"), &KeyValueRequest::Follow { request });
    }
    let replicas = Replicas { epoch, nodes: vec![NodeId(2)], same_until: RingEpoch(7) };
    let news = watch::News { position, keys: vec![key()], is_all: true };
    line(lines, "follow reply", &KeyValueResponse::Follow(Ok((news, replicas))));
}

//! What version 22 adds: blind versions, offered writes, and the attempts that a replica has stored.

use quorate_node::message::{RangeRequest, TaskRequest, TaskResponse};
use quorate_node::replica::storage::Census;
use quorate_node::service::read_many::replica::{Question, Terms};
use quorate_node::service::scan::equal::{Differences, Others, RangeUnless};
use quorate_node::service::scan::held::{HeldPage, Wanted};
use quorate_protocol::api::range::{Range, RangeEnd};
use quorate_protocol::ids::Series;
use quorate_protocol::membership::layout::LayoutChange;
use quorate_protocol::paxos::claim::Claim;
use quorate_protocol::paxos::message::View;
use quorate_protocol::paxos::{Ballot, Expect, Function};
use quorate_protocol::quorum::announce::{Announcement, Offer, Recalled, StoredAttempts};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Actor, Body, BucketId, Context, Dot, KeyEpoch, Options, ProtocolVersion, Siblings, Version};
use quorate_ring::{NodeId, PartitionId, RingEpoch};
use quorate_rpc::kv::{CountReply, KeyValueResponse};

use super::{compare, key, layout, line, op};

#[test]
fn the_bytes_of_version_22_are_frozen() {
    let lines = &mut String::new();
    let finalized = layout().changed(&LayoutChange::Finalize(ProtocolVersion::V22)).expect("it may be");
    line(lines, "layout", &finalized);
    line(lines, "layout for a client of 21", &finalized.for_client_of(ProtocolVersion::V21));
    let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(7).in_series(Series::WITH_CONTEXT) }, n: 3 };
    // Records store these bytes too, from format 16 on.
    let blind = |op| Version { body: Body::Value(key()), hlc: Hlc(77), op, is_blind: true };
    for (name, version) in [("blind version", blind(Some(op()))), ("blind version without an id", blind(None))] {
        line(lines, name, &version);
        let bytes = postcard::to_vec(&version).expect("it encodes");
        assert_eq!(quorate_rpc::codec::decode::<Version>(&bytes).expect("it decodes"), version);
    }
    let (context, delta) = (Context::empty(), Siblings::delta(Context::empty(), dot, blind(Some(op()))));
    let write =
        Announcement { op: op(), dot, context, begins_within_micros: 300, is_retry: false, needs_values: false };
    let offer = Box::new(Offer { write, delta, is_blind: true, begin_by: 400 });
    line(lines, "offer", &ReplicaRequest::Offer { epoch: RingEpoch(1), offer });
    let recalled = Recalled { attempts: vec![(dot, 300)], forgot_micros_ago: Some(400) };
    let stored = StoredAttempts { micros: Some(500), has_any: true };
    let reply = ReplicaReply::State { siblings: Siblings::empty() }.recalling(recalled, stored, ProtocolVersion::V22);
    line(lines, "recalled all", &reply);
    let expect = Some(Expect::Unapplied { op: op(), and: None });
    line(lines, "put with a receipt", &Part { expect, update: Some(Update::Blind(Body::Value(key()))) });
    line(lines, "count within a window", &Function::IncrementWithin(-3, Some(7)));
    let view = View { accepted: Ballot::default(), decided: Ballot::default(), known: Default::default(), state: None };
    let claims = Vec::from_iter(Claim::of(key(), view, Options::default()).map(|(claim, _)| claim));
    let asked = |question| {
        TaskRequest::ReadMany(Terms { keyspace: BucketId(2), epoch: RingEpoch(7), micros_left: 9 }, question)
    };
    line(lines, "states of many keys", &asked(Question::States(vec![key()])));
    line(
        lines,
        "claims",
        &[Question::Share, Question::Confirm, Question::ConfirmAtSource].map(|it| asked(it(claims.clone()))),
    );
    line(lines, "confirmed", &TaskResponse::Confirmed(vec![true, false]));
    scans(lines);
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/wire-22.txt");
    if std::env::var_os("QUORATE_WRITE_GOLDEN").is_some() {
        std::fs::write(path, &lines).expect("the golden file can be written");
    }
    compare(lines, &std::fs::read_to_string(path).expect("the golden file is there"));
}

fn scans(lines: &mut String) {
    let (partition, range) = (PartitionId(3), Range { prefix: key(), ..Range::default() });
    let request = RangeRequest {
        epoch: RingEpoch(7),
        bucket: BucketId(2),
        partitions: vec![partition],
        range,
        wanted: Wanted::Digests,
        keys_max: 9,
        bytes_max: None,
    };
    line(lines, "census asked", &TaskRequest::Census(request.clone()));
    line(lines, "census", &TaskResponse::Census(vec![Census { hash: Some(300), keys: Some(5), is_exact: true }]));
    let unless =
        RangeUnless { request, end: RangeEnd::default(), bytes_max: Some(400), hashes: vec![(partition, 300)] };
    line(lines, "range unless", &TaskRequest::RangeUnless(unless.into()));
    let page = HeldPage { until: Some(key()), ..HeldPage::default() };
    for (name, others) in
        [("differences", Others::Held(page.clone())), ("differences of digests", Others::Digests(page.into()))]
    {
        line(lines, name, &TaskResponse::Differences(Differences { equal: vec![partition], others }));
    }
    line(lines, "counted", &KeyValueResponse::Count(Ok(CountReply { keys: 300, left: vec![partition], keys_read: 4 })));
}

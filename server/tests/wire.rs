//! The bytes of every kind of message, frozen.
//!
//! A difference here is a change of the wire. `golden/wire.txt` to `golden/wire-21.txt` have the messages of version
//! 21, by the version that added them. They are released, and never change. Nor does `golden/old-layouts.txt`, with the
//! layouts that earlier releases have stored. What version 22 adds is in `golden/wire-22*.txt`;
//! `QUORATE_WRITE_GOLDEN=1` writes `wire-22.txt` anew.

#[path = "wire/activity.rs"]
mod activity;
#[path = "wire/feed.rs"]
mod feed;
#[path = "wire/receipts.rs"]
mod receipts;
#[path = "wire/version_21.rs"]
mod version_21;
#[path = "wire/version_22.rs"]
mod version_22;

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::{Leaves, Listed, Part};
use quorate_node::env::Page;
use quorate_node::message::{KeysRequest, PurgedKeys, Taken, TaskRequest, TaskResponse};
use quorate_node::service::scan::held::{HeldKey, HeldPage, Wanted};
use quorate_protocol::admission::users::{AccessChange, User};
use quorate_protocol::api::collection::{Command, Counter, Kind};
use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::api::range::{Followed, Range};
use quorate_protocol::client::watch;
use quorate_protocol::client::watch::News;
use quorate_protocol::membership::bootstrap::Presence;
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Since};
use quorate_protocol::membership::layout::Scope;
use quorate_protocol::membership::layout::{
    Clear, ClearRefusal, Group, Layout, LayoutChange, LayoutRefusal, MemberChange, Membership, Rebuild, RebuildRefusal,
    Site, UpgradeBlocker,
};
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::acceptor::Rejected;
use quorate_protocol::paxos::dedup::Recorded;
use quorate_protocol::paxos::message::{Promise, View};
use quorate_protocol::paxos::state::{Authorship, Inapplicable};
use quorate_protocol::paxos::{
    Accepted, Ballot, Change, Confirmation, Expect, Function, Past, PaxosReply, PaxosRequest, PaxosState, Token,
};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest, Retired};
use quorate_protocol::transaction::votes;
use quorate_protocol::transaction::votes::{KeyName, Update};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::Writer;
use quorate_protocol::{
    Actor, Attempt, Body, BootId, BucketId, BucketProperties, ClientId, Context, Dot, KeyEpoch, KeyRecord, Level, OpId,
    ProtocolVersion, SealedContext, Siblings, Version,
};
use quorate_ring::{NodeId, PartitionId, PreferenceList, RingEpoch, Weight};
use quorate_rpc::admin::{Faults, LinkFault};
use quorate_rpc::hello::{
    self, Caller, Challenge, Class, Hello, HelloRefusal, HelloReply, Host, NodeWelcome, Standing, Welcome,
};
use quorate_rpc::kv::{
    Aborted, ChangeReply, ChangeRequest, Changed, CommitReply, CommitRequest, ConfirmRequest, Edit, Expiry, KeyPart,
    KeyReply, KeyValueRequest, KeyValueResponse, LayoutRequest, NotAppliedWhy, NotChanged, OutcomeReply,
    OutcomeRequest, ReadReply, ReadRequest, ScanReply, ScanRequest, ScannedKey, ScannedValue, SettleRequest, Sibling,
    UnknownWhy, WriteContext, WriteReply, WriteRequest,
};
use quorate_rpc::proof::{PeerKey, Side};
use quorate_server::wire::{Calls, Header, PeerRequest, PeerResponse, Pong, RangeRequest, ReplicaCall, Replies};
use serde::Serialize;

fn key() -> Bytes {
    Bytes::from_static(b"cart:7")
}

fn sealed() -> SealedContext {
    SealedContext::from_bytes(Bytes::from_static(b"\x01sealed"))
}

fn dot() -> Dot {
    Dot { actor: Actor::Node { node: NodeId(2), epoch: KeyEpoch(300) }, n: 7 }
}

fn op() -> OpId {
    OpId { client: ClientId(0xfeed), lane: 3, seq: 9, issued_ms: 1_700_000_000_000 }
}

fn header() -> Header {
    Header { position: Position(6), epoch: RingEpoch(1), layout: None }
}

fn layout() -> Layout {
    let list = |nodes: &[u64]| PreferenceList::new(nodes.iter().copied().map(NodeId).collect::<Vec<_>>());
    let group = Group::keeping(3, PartitionId(0));
    let layout = Layout::of_groups(RingEpoch(1), [(group, list(&[1, 2, 3]).expect("distinct"))]);
    let site = Site { membership: Membership::Leaves, ..Site::new("a:7400".to_owned(), None, Weight::default()) };
    let to = list(&[2, 3, 4]).expect("distinct");
    layout.after(|next| next.set_member(NodeId(1), site) && next.begin(group, &to)).expect("it changes")
}

fn bucket() -> BucketProperties {
    BucketProperties::new("carts".parse().expect("a name"), 3, WriteMode::LinOnly)
}

fn delta() -> Siblings {
    Siblings::delta(
        Context::empty(),
        dot(),
        Version { body: Body::Value(Bytes::from_static(b"milk")), hlc: Hlc(77), op: Some(op()), is_blind: false },
    )
}

fn receipt() -> Receipt {
    Receipt {
        level: Level::Quorum,
        coordinator: NodeId(1),
        epoch: RingEpoch(1),
        needed: 2,
        replicas: vec![ReplicaReport {
            status: ReplicaStatus::Answered,
            micros: 40,
            stale: true,
            ..ReplicaReport::not_asked(NodeId(1))
        }],
        versions: 2,
        micros: 55,
        hint_only: false,
        rounds: 1,
    }
}

fn write_request() -> WriteRequest {
    WriteRequest {
        bucket: BucketId(0),
        key: key(),
        body: Body::Tombstone,
        ttl_ms: None,
        fence: Some(token()),
        context: WriteContext::Seen(sealed()),
        level: Some(Level::Counts { r: 2, w: 1 }),
        op: op(),
        attempt: Attempt(1),
        session: None,
        micros_left: 2_000_000,
        begin_by: Some(300),
        confirmed: None,
        edit: None,
    }
}

/// A command, and a hash with a field, the note of a removed count, a count and a date.
fn collections(lines: &mut String) {
    let count = Command::Add(Counter::Field(key()), 7);
    let edit = Some(Box::new(Edit { command: count.clone(), age_ms: 3 }));
    line(lines, "command", &PeerRequest::Forward { request: WriteRequest { edit, ..write_request() } });
    let commands = [count.clone(), Command::put(Kind::Hash, vec![key(), "1".into()]), count, Command::Expire(Some(9))];
    let hash = (1..).zip(commands).fold(Siblings::empty(), |hash, (node, command)| {
        let dot = Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n: 1 };
        hash.edited(&[command], Writer::new(dot, Hlc(node), None), 0, &Pager::none()).expect("it applies").after
    });
    line(lines, "hash", &ReplicaReply::State { siblings: hash });
}

fn failure() -> Failure {
    let down =
        ReplicaReport { status: ReplicaStatus::Refused(Refusal::DiskFull), ..ReplicaReport::not_asked(NodeId(3)) };
    Failure { reason: Reason::Unavailable { needed: 2, answered: 1 }, outcome: Outcome::Unknown, replicas: vec![down] }
}

fn ballot() -> Ballot {
    Ballot { epoch: RingEpoch(1), counter: 300, node: NodeId(2), boot: BootId(3) }
}

fn token() -> Token {
    Token { inc: ballot(), seq: 7 }
}

/// A state with a value, and with the operation that put it.
fn proposal() -> Accepted {
    let author = Authorship { ballot: ballot(), hlc: Hlc(77), op: Some(op()) };
    let (state, _) =
        PaxosState::default().apply(&Change::Write(Body::Value(Bytes::from_static(b"milk"))), author, &Pager::none());
    let recorded = Recorded::Applied { token: state.token(), result: None };
    Accepted { ballot: ballot(), state: state.record(&op(), recorded, author).expect("room for one") }
}

fn change(change: Change) -> KeyValueRequest {
    let (attempt, session) = (Attempt(1), Some(sealed()));
    let confirmed = Some(Confirmation { lane: 2, seq: 8 });
    let request = ChangeRequest {
        bucket: BucketId(0),
        key: key(),
        change,
        ttl_ms: None,
        fence: None,
        op: op(),
        attempt,
        session,
        micros_left: 5,
        confirmed,
    };
    KeyValueRequest::Change { request }
}

fn changed(changed: Changed) -> KeyValueResponse {
    let (context, session) = (sealed(), Some(sealed()));
    KeyValueResponse::Change(Ok(ChangeReply { changed, token: token(), context, session, receipt: receipt() }))
}

fn consensus_of_clients(lines: &mut String) {
    let expect = [Expect::Token(token()), Expect::Absent, Expect::Value(Bytes::from_static(b"milk"))];
    for (name, expect) in ["cas token", "cas absent", "cas value"].into_iter().zip(expect) {
        line(lines, name, &change(Change::Cas { expect, body: Body::Value(Bytes::from_static(b"oats")) }));
    }
    let functions = [Function::Increment(-3), Function::Append(Bytes::from_static(b"!")), Function::SetIfGreater(9)];
    for (name, function) in ["increment", "append", "set if greater"].into_iter().zip(functions) {
        line(lines, name, &change(Change::Modify(function)));
    }
    line(lines, "applied", &changed(Changed::Applied { result: Some(Bytes::from_static(b"4")) }));
    let current = Some(vec![Bytes::from_static(b"oats")]);
    line(lines, "conflict", &changed(Changed::Conflict { current, recorded: false }));
    let failure = Failure { reason: Reason::Inapplicable { why: Inapplicable::NotANumber }, ..failure() };
    line(lines, "inapplicable", &KeyValueResponse::Change(Err(failure)));
    let outcome = OutcomeRequest { bucket: BucketId(0), key: key(), op: op(), settle: true, micros_left: 5 };
    line(lines, "outcome", &KeyValueRequest::Outcome { request: outcome });
    let replies = [
        OutcomeReply::Applied { token: Some(token()), result: None },
        OutcomeReply::NotApplied(NotAppliedWhy::Settled),
        OutcomeReply::Unknown(UnknownWhy::NotContained),
        OutcomeReply::Unknown(UnknownWhy::Eventual),
    ];
    for reply in replies {
        line(lines, "outcome reply", &KeyValueResponse::Outcome(Ok(reply)));
    }
}

fn transactions(lines: &mut String) {
    let name = KeyName { bucket: BucketId(0), key: key() };
    let part =
        votes::Part { expect: Some(Expect::Token(token())), update: Some(Update::Modify(Function::Increment(1))) };
    let parts = vec![KeyPart { key: name.clone(), part, ttl_ms: Some(9) }];
    let request = CommitRequest {
        id: op(),
        attempt: Attempt(1),
        since_ms: 7,
        parts,
        until_written: true,
        micros_left: 5,
        bulk: None,
        shows_newest: false,
    };
    line(lines, "commit", &KeyValueRequest::Commit { request });
    let reply = KeyReply { token: token(), result: Some(Bytes::from_static(b"4")), siblings: None };
    line(lines, "committed", &KeyValueResponse::Commit(Ok(CommitReply::Committed(vec![Some(reply), None]))));
    line(lines, "aborted", &KeyValueResponse::Commit(Ok(CommitReply::Aborted(Aborted::Conflict(1)))));
    let request = SettleRequest { id: op(), keys: vec![name], micros_left: 5 };
    line(lines, "settle", &KeyValueRequest::Settle { request });
}

fn asked(question: TaskRequest) -> PeerRequest {
    PeerRequest::Ask { question, header: header() }
}

fn told(answer: TaskResponse) -> PeerResponse {
    PeerResponse::Ask((answer, header()))
}

fn replica(replies: Vec<ReplicaReply>) -> PeerResponse {
    PeerResponse::Replica(Replies { replies, header: header() })
}

fn consensus_of_nodes(lines: &mut String) {
    let call = |request| {
        let request = ReplicaRequest::Paxos { epoch: RingEpoch(1), request };
        let call = ReplicaCall { bucket: BucketId(0), key: key(), micros_left: 5, request };
        PeerRequest::Replica { calls: Calls(vec![call]), header: header() }
    };
    line(lines, "chain read", &call(PaxosRequest::Read { full: true }));
    line(lines, "prepare", &call(PaxosRequest::Prepare { ballot: ballot(), known: Ballot::ZERO }));
    line(
        lines,
        "accept",
        &call(PaxosRequest::Accept { proposal: proposal().into(), next: Some(ballot()), clean: true }),
    );
    line(lines, "learn", &call(PaxosRequest::Learn { ballot: ballot(), state: None }));
    let view = View {
        accepted: ballot(),
        decided: Ballot::ZERO,
        known: Context::empty().with(dot()).into(),
        state: Some(proposal().state),
    };
    let promise =
        Promise { accepted: ballot(), decided: ballot(), state: None, eventual: Some(delta()), forgotten_ms: 7 };
    let replies = [
        ("view", PaxosReply::View(view)),
        ("promised", PaxosReply::Promised { ballot: ballot(), promise }),
        ("rejected", PaxosReply::Rejected(Rejected { ballot: ballot(), limit: ballot() })),
        ("accepted", PaxosReply::Accepted { ballot: ballot() }),
        ("dirty", PaxosReply::Dirty { ballot: ballot() }),
        ("learned", PaxosReply::Learned),
    ];
    for (name, reply) in replies {
        line(lines, name, &replica(vec![ReplicaReply::Paxos(Box::new(reply))]));
    }
}

fn introductions(lines: &mut String) {
    let from = Caller { node: NodeId(2), to: NodeId(1), remembers: Some(IncarnationId(300)) };
    let hello =
        Hello { cluster: Some("shop".to_owned()), class: Class::Peer, from: Some(from), topology: 99, login: None };
    let proof = Some(PeerKey::new("shop", "secret").prove(Side::Caller, &hello));
    line(lines, "hello", &hello);
    line(lines, "challenge", &HelloReply::Challenge(Challenge { once: [7; 16], remembers: None }));
    let standing =
        Standing { run: IncarnationId(301), since: Since::NextBeganAt(Position(302)), position: Position(303) };
    line(lines, "response", &hello::Response { once: [8; 16], standing, proof });
    line(lines, "verdict", &NodeWelcome { answer: Ok(Host { standing, tick: 300, remembers: true }), proof });
    line(
        lines,
        "refusing verdict",
        &NodeWelcome { answer: Err(HelloRefusal::Copied { node: NodeId(2) }), proof: None },
    );
    line(
        lines,
        "welcome",
        &HelloReply::Welcome(Welcome { cluster: "shop".to_owned(), node: NodeId(1), tick: 300, user: None }),
    );
    line(lines, "refused", &HelloReply::Refused(HelloRefusal::NotRemembered));
    let login = Some(quorate_rpc::login::Login::Secret { user: "kim".to_owned(), secret: "a password".to_owned() });
    line(lines, "hello of a user", &Hello { login, ..Hello::of_client(None, Class::Client) });
    let grants = vec!["write:carts/kim:".parse().expect("a grant")];
    let user = User { grants, password: Some("$argon2id$".to_owned()), ..User::default() };
    line(lines, "user set", &LayoutChange::Access(AccessChange::SetUser("kim".parse().expect("a name"), user)));
}

fn read() -> ReadRequest {
    ReadRequest {
        bucket: BucketId(7),
        key: key(),
        level: None,
        seen: Some(sealed()),
        micros_left: 5,
        shows_newest: false,
    }
}

fn empty_read() -> ReadReply {
    let (siblings, context) = (Vec::new(), SealedContext::from_bytes(key()));
    ReadReply { siblings, context, token: None, unseen: 0, is_hidden: false, staleness: None, receipt: receipt() }
}

fn client_messages(lines: &mut String) {
    line(lines, "read", &KeyValueRequest::Read { request: read() });
    let expiry = Some(Expiry { at_ms: 1_700_000_030_000, left_ms: 30_000 });
    let sibling = Sibling {
        value: Bytes::from_static(b"milk"),
        dot: dot(),
        hlc: Hlc(77),
        op: Some(op()),
        expiry,
        media_type: "text/plain".to_owned().try_into().ok(),
    };
    let (siblings, token) = (vec![sibling.clone()], Some(token()));
    let reply = ReadReply { siblings, context: sealed(), token, unseen: 2, ..empty_read() };
    line(lines, "read reply", &KeyValueResponse::Read(Ok(reply)));
    line(lines, "write", &KeyValueRequest::Write { request: write_request() });
    let reply = WriteReply {
        dot: Some(dot()),
        context: sealed(),
        session: Some(sealed()),
        token: None,
        receipt: receipt(),
        result: None,
    };
    line(lines, "write reply", &KeyValueResponse::Write(Ok(reply)));
    line(lines, "write failure", &KeyValueResponse::Write(Err(failure())));
    let range = Range { prefix: key(), ..Range::default() };
    let scan = ScanRequest {
        further_partitions: 0,
        finishes: false,
        bucket: BucketId(0),
        range,
        partition: Some(PartitionId(9)),
        with_values: true,
        keys_max: 300,
        level: None,
        micros_left: 5,
        shows_newest: false,
    };
    line(lines, "scan", &KeyValueRequest::Scan { request: scan });
    let value = ScannedValue { siblings: vec![sibling], context: Some(sealed()), token: None };
    let keys = vec![ScannedKey { key: key(), found: Ok(value) }];
    let page = ScanReply { keys, next: Some(key()), receipt: receipt() };
    line(lines, "scan reply", &KeyValueResponse::Scan(Ok(page)));
    let since = Some(watch::Position { run: 300, changes: 9 });
    let followed = Followed { bucket: BucketId(0), name: key(), is_key: false };
    line(lines, "news", &(followed, since));
    let news = News { position: watch::Position { run: 300, changes: 10 }, keys: vec![key()], is_all: true };
    line(lines, "news reply", &news);
    line(lines, "topology", &KeyValueRequest::Topology {});
    line(lines, "status", &KeyValueRequest::Status {});
    line(lines, "compare", &KeyValueRequest::Compare {});
    line(lines, "partitions", &KeyValueRequest::Partitions {});
    line(lines, "layout", &KeyValueRequest::Layout {});
    let key = PeerKey::new("shop", "a secret of the cluster");
    let changes = [
        ("member change", LayoutChange::Member(MemberChange::Leave { node: NodeId(2) })),
        ("abort", LayoutChange::Abort),
        ("bucket created", LayoutChange::CreateBucket(bucket())),
        ("bucket set", LayoutChange::SetBucket(bucket())),
    ];
    for (name, change) in changes {
        let request = LayoutRequest::new(change, RingEpoch(300), Some(&key));
        line(lines, name, &KeyValueRequest::ChangeLayout { request });
    }
    line(lines, "layout not changed", &KeyValueResponse::ChangeLayout(Err(NotChanged::Answers { node: NodeId(2) })));
    line(lines, "metrics", &KeyValueRequest::Metrics {});
    line(lines, "tick", &KeyValueRequest::Tick {});
    line(lines, "tick reply", &KeyValueResponse::Tick(300));
    let confirmed = vec![Confirmation { lane: 2, seq: 8 }, Confirmation { lane: 300, seq: 1 }];
    line(lines, "confirm", &KeyValueRequest::Confirm { request: ConfirmRequest { client: op().client, confirmed } });
    line(lines, "confirm reply", &KeyValueResponse::Confirm(()));
}

fn peer_messages(lines: &mut String) {
    let call = |request| ReplicaCall { bucket: BucketId(0), key: key(), micros_left: 5, request };
    let read = call(ReplicaRequest::Read { strict: Some(RingEpoch(1)) });
    let replicate = call(ReplicaRequest::Replicate { strict: None, delta: delta() });
    line(lines, "replica", &PeerRequest::Replica { calls: Calls(vec![read, replicate]), header: header() });
    let refused = [Refusal::OtherEpoch { here: RingEpoch(4) }, Refusal::NotVouched].map(ReplicaReply::Refused);
    let replies =
        [ReplicaReply::State { siblings: delta() }, ReplicaReply::Stored].into_iter().chain(refused).collect();
    line(lines, "replica reply", &replica(replies));
    line(lines, "forward", &PeerRequest::Forward { request: write_request() });
    collections(lines);
    let range = RangeRequest {
        epoch: RingEpoch(300),
        bucket: BucketId(0),
        partitions: vec![PartitionId(9), PartitionId(300)],
        range: Range { prefix: Bytes::new(), after: Some(key()), ..Range::default() },
        wanted: Wanted::Outlines,
        keys_max: 300,
        bytes_max: None,
    };
    line(lines, "range", &asked(TaskRequest::Range(range)));
    let held =
        HeldKey::new(PartitionId(9), key(), KeyRecord { eventual: delta(), ..KeyRecord::default() }, Wanted::Values, 0);
    let refused = vec![(PartitionId(300), Refusal::NotVouched)];
    let page = HeldPage { keys: vec![held], until: Some(key()), refused };
    line(lines, "range reply", &told(TaskResponse::Range(page)));
    let part = Part::Partition { bucket: BucketId(7), partition: PartitionId(9), depth: 3, index: 300 };
    line(lines, "sums", &asked(TaskRequest::Sums(vec![Part::Bucket(BucketId(7)), part])));
    line(lines, "sums reply", &told(TaskResponse::Sums(vec![Some(300), None])));
    let leaves = Leaves { bucket: BucketId(7), partition: PartitionId(9), leaves: vec![300] };
    line(lines, "leaves", &asked(TaskRequest::Keys(KeysRequest { leaves, after: Some(key()), with_versions: true })));
    let keys = vec![(Listed { key: key(), print: 300, has_paxos_state: true, bytes: 9 }, Some(Siblings::empty()))];
    line(lines, "leaves reply", &told(TaskResponse::Keys(Page { entries: keys, more: false })));
    let deleted = vec![(key(), delta().context().clone())];
    line(lines, "retire", &asked(TaskRequest::Retire(BucketId(7), deleted)));
    line(lines, "retire reply", &told(TaskResponse::Retire(vec![Retired::No, Retired::Here, Retired::Everywhere])));
    line(lines, "retire reply, open run", &told(TaskResponse::Retire(vec![Retired::EverywhereBut(vec![dot().actor])])));
    line(lines, "ping", &PeerRequest::Ping { header: Header { layout: Some(Arc::new(layout())), ..header() } });
    line(lines, "pong", &PeerResponse::Ping(Pong { wall_ms: 77, tick: 300, header: header() }));
    let groups = vec![Group::keeping(3, PartitionId(9))];
    line(lines, "taken", &asked(TaskRequest::Taken(Taken { from: NodeId(2), groups, epoch: RingEpoch(300) })));
    line(lines, "ready", &asked(TaskRequest::Store(Arc::new(layout()))));
    line(lines, "purged", &asked(TaskRequest::Purged));
    let purged = PurgedKeys { past: Past::default(), parts: vec![(NodeId(2), BootId(3), 300, key())] };
    line(lines, "purged reply", &told(TaskResponse::Purged(purged)));
}

fn line(lines: &mut String, name: &str, message: &impl Serialize) {
    let bytes = postcard::to_vec(message).expect("a message always encodes");
    let hex: String = bytes.iter().fold(String::new(), |hex, byte| hex + &format!("{byte:02x}"));
    writeln!(lines, "{name}: {hex}").expect("writing to a string");
}

#[test]
fn the_bytes_of_every_message_are_frozen() {
    let mut lines = String::new();
    introductions(&mut lines);
    client_messages(&mut lines);
    peer_messages(&mut lines);
    consensus_of_clients(&mut lines);
    transactions(&mut lines);
    consensus_of_nodes(&mut lines);
    let faults = Faults { links: [(NodeId(2), LinkFault { cut: true, delay_micros: 5 })].into(), skew_ms: -3 };
    line(&mut lines, "faults", &faults);
    compare(&lines, include_str!("golden/wire.txt"));
}

#[test]
fn the_bytes_of_version_19_are_frozen() {
    let (lines, version) = (&mut String::new(), ProtocolVersion(19));
    let finalized = layout();
    let rebuild = LayoutChange::Rebuild(Rebuild { node: NodeId(1), address: "a:7400".to_owned(), claim: 300 });
    let rebuilt = finalized.changed(&rebuild).expect("it holds no keys");
    line(lines, "layout", &rebuilt);
    line(lines, "finalize", &LayoutChange::Finalize(version));
    line(lines, "rebuild", &rebuild);
    line(lines, "not finalized", &LayoutRefusal::from(UpgradeBlocker::Down { node: NodeId(2) }));
    line(
        lines,
        "not rebuilt",
        &LayoutRefusal::from(RebuildRefusal::NotFinalized { node: NodeId(1), version: ProtocolVersion(18) }),
    );
    let clear = Clear { bucket: "default".parse().expect("a name"), keyspace: BucketId(0), removes: false };
    let default = BucketProperties::new(clear.bucket.clone(), 1, WriteMode::Mixed);
    let closed = finalized.clone().with_bucket(default).changed(&LayoutChange::Clear(clear.clone()));
    line(lines, "cleared layout", &closed.expect("it exists").cleared(&clear, 300, [].into()).expect("it is closing"));
    line(lines, "clear", &LayoutChange::Clear(clear));
    line(lines, "not cleared", &LayoutRefusal::from(ClearRefusal::NotBegun { node: NodeId(2) }));
    line(lines, "release", &asked(TaskRequest::Release(BucketId(300))));
    line(lines, "discovery", &Hello::of_client(Some("shop"), Class::Discovery));
    line(lines, "presence", &HelloReply::Presence(Presence::of(&finalized, true, false)));
    line(lines, "time", &KeyValueRequest::Time {});
    let bounds = quorate_rpc::kv::TimeBounds { earliest_ms: 7, latest_ms: 300 };
    line(lines, "time reply", &KeyValueResponse::Time(Some(bounds)));
    line(lines, "versions", &KeyValueRequest::Versions {});
    let versions = Versions { binary: version, directory: ProtocolVersion(18) };
    line(lines, "versions reply", &KeyValueResponse::Versions(versions));
    line(lines, "mark directory", &asked(TaskRequest::MarkDirectory(version)));
    line(lines, "stopping", &asked(TaskRequest::Stopping(IncarnationId(300))));
    line(lines, "undecided", &ReplicaReply::Undecided { siblings: delta() });
    let leaves = Leaves { bucket: BucketId(1), partition: PartitionId(2), leaves: vec![3, 300] };
    line(lines, "prints", &asked(TaskRequest::Prints(leaves, Some("a".into()))));
    let entries = vec![Listed { key: "b".into(), print: 300, has_paxos_state: true, bytes: 64 }];
    line(lines, "prints reply", &TaskResponse::Prints(Some(Page { entries, more: true })));
    line(lines, "disk latency", &asked(TaskRequest::DiskLatency(300)));
    line(lines, "reached", &asked(TaskRequest::Reached));
    line(lines, "reached reply", &TaskResponse::Reached(vec![NodeId(2), NodeId(300)]));
    moves(lines, &finalized);
    regions(lines, &finalized);
    snapshots(lines);
    wide_area(lines);
    pages(lines);
    queries(lines);
    compare(lines, include_str!("golden/wire-19.txt"));
    for layout in [layout(), finalized, rebuilt] {
        let bytes = postcard::to_vec(&layout).expect("it encodes");
        assert_eq!(quorate_rpc::codec::decode::<Layout>(&bytes).expect("it decodes"), layout);
    }
}

#[test]
fn the_bytes_of_version_20_are_frozen() {
    use quorate_protocol::api::snapshot::SnapshotRequest;
    use quorate_protocol::ids::Series;
    use quorate_protocol::quorum::announce::{Announcement, Recalled};

    let lines = &mut String::new();
    let finalized = layout();
    line(lines, "layout", &finalized);
    let dots = [Series::MAJORITY, Series::COMMANDS, Series::EACH_REGION, Series::of_region(2)]
        .map(|series| Dot { actor: Actor::Node { node: NodeId(2), epoch: KeyEpoch(300).in_series(series) }, n: 7 });
    line(lines, "dots of each series", &dots);
    line(lines, "provisional key epoch", &KeyEpoch::provisional(300));
    line(lines, "still served", &ClearRefusal::StillServed { node: NodeId(2) });
    let buckets = vec![BucketId(300)];
    line(lines, "resolve", &TaskRequest::Resolve((BucketId(1), PartitionId(2)), buckets.clone()));
    line(lines, "snapshot without", &SnapshotRequest::BeginWithout { level: Level::All, hold_micros: 300, buckets });
    let (op, dot, context) = (op(), dots[0], Context::from_iter([dot(), dots[1]]));
    let write = Announcement { op, dot, context, begins_within_micros: 300, is_retry: true, needs_values: false };
    line(lines, "announce", &ReplicaRequest::Announce { epoch: RingEpoch(1), write: Box::new(write) });
    let recalled = Box::new(Recalled { attempts: vec![(dot, 300)], forgot_micros_ago: Some(9) });
    line(lines, "recalled", &ReplicaReply::Recalled { siblings: delta(), is_undecided: true, recalled });
    line(
        lines,
        "digest read",
        &ReplicaRequest::QuorumRead { epoch: RingEpoch(1), resolves: true, digest: delta().digest() },
    );
    line(lines, "same", &ReplicaReply::Same);
    line(lines, "nothing new", &ReplicaReply::NothingNew);
    let add = [Command::put(Kind::Set, vec!["m".into()])];
    let added = Siblings::empty().edited(&add, Writer::new(dots[1], Hlc(5), None), 0, &Pager::none());
    line(lines, "an entry that was counted as new", &added.expect("it applies").after);
    feed::messages(lines, &finalized);
    activity::messages(lines);
    compare(lines, include_str!("golden/wire-20.txt"));
}

fn regions(lines: &mut String, finalized: &Layout) {
    use quorate_protocol::membership::layout::{RegionChange, RegionRefusal, Regions};
    use quorate_protocol::{InvalidLevel, Level};

    let (region, copies) = ("eu".parse().expect("a name"), "eu=1".parse().expect("copies"));
    let (bucket, nodes) = (bucket(), [(NodeId(2), region)].into());
    let mut layout = finalized.clone().with_bucket(bucket.clone());
    layout.set_member(NodeId(2), Site::new("b:7400".to_owned(), None, Weight::default()));
    let (copies, scopes) = ([(bucket.id, copies)].into(), [(bucket.id, Scope::Local)].into());
    let regions = Regions { nodes, copies, scopes };
    let place = RegionChange::Place { bucket: regions.spec(&bucket), is_new: true };
    let join = RegionChange::Join { node: NodeId(2), site: layout.members()[&NodeId(2)].clone(), region };
    line(lines, "regions", &KeyValueRequest::Regions {});
    line(lines, "regions reply", &KeyValueResponse::Regions(regions.clone()));
    line(lines, "layout with regions", &layout.founded_in(regions));
    let add = RegionChange::Add { region, nodes: [NodeId(2)].into(), copies: [(bucket.name.clone(), 3)].into() };
    let changes = [add, RegionChange::Remove { region, is_lost: true }, place, join];
    line(lines, "region changes", &changes.map(LayoutChange::Region));
    line(lines, "region refusals", &(LayoutRefusal::from(RegionRefusal::Unknown(region)), InvalidLevel::NoRegion));
    let scopes = [Level::LocalQuorum, Level::LocalQuorumIn(region), Level::EachQuorum];
    line(lines, "scoped levels", &scopes);
}

fn wide_area(lines: &mut String) {
    use quorate_node::message::{Backlog, Relay, Relayed};

    let (replica, incarnation) = (NodeId(2), IncarnationId(300));
    let relay = Relay { origin: (NodeId(1), incarnation), calls: Calls(Vec::new()), others: vec![replica] };
    line(lines, "relay", &[TaskRequest::Relay(relay), TaskRequest::Backlog]);
    line(
        lines,
        "relayed",
        &TaskResponse::Relayed(vec![Relayed { replica, incarnation, replies: vec![ReplicaReply::Stored] }]),
    );
    line(lines, "gateway", &(TaskRequest::Gateway("a".into()), TaskResponse::Gateway("b".into())));
    line(lines, "runs", &(TaskRequest::Runs(op()), TaskResponse::Runs(true)));
    line(lines, "backlog", &TaskResponse::Backlog(Backlog { oldest_micros: 7, complete_micros: 300 }));
    line(
        lines,
        "lag",
        &(KeyValueRequest::Lag {}, KeyValueResponse::Lag([("eu".parse().expect("a name"), 300)].into())),
    );
}

fn pages(lines: &mut String) {
    use quorate_node::message::PagesRequest;
    use quorate_protocol::pages::WorkingSet;
    use quorate_protocol::{Awkward, Options};

    let options = Options { awkward: Awkward { tiny_pages: true, ..Awkward::default() }, ..Options::default() };
    let paged = |node| {
        let dot = Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n: 1 };
        let put = [Command::put(Kind::SortedSet, (0..12).map(|n| n.to_string().into()).collect())];
        let work = |pager: &Pager<'_>| {
            let edited = Siblings::empty().edited(&put, Writer::new(dot, Hlc(node), None), 0, pager);
            let mut set = edited.expect("it applies").after;
            set.settle(pager);
            set.carry_new(pager);
            set
        };
        WorkingSet::new(ProtocolVersion::NEWEST, options).run(&|_| None, work).expect("it reads no page")
    };
    let (mut set, mut layers) = (paged(1), paged(1).merged(&paged(2)));
    let page = set.carried()[0].clone();
    line(lines, "paged sorted set", &set);
    set.carry(Vec::new());
    layers.carry(Vec::new());
    line(lines, "paged layers", &layers);
    let fetch = PagesRequest::Fetch { ids: vec![page.id()], seen: Some(set.context().clone()), pin: Some((300, set)) };
    let requests = [fetch, PagesRequest::Unpin(300), PagesRequest::CatchUp];
    line(lines, "pages", &requests.map(|request| TaskRequest::Pages(BucketId(1), key(), request.into())));
    line(lines, "pages reply", &TaskResponse::Pages(vec![page]));
}

fn queries(lines: &mut String) {
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use quorate_protocol::api::collection::query::{Answer, Found, Query, Select, Step};
    use quorate_rpc::kv::{Paging, QueryReply, QueryRequest};

    let read =
        ReadRequest { bucket: BucketId(1), key: key(), level: None, seen: None, micros_left: 300, shows_newest: false };
    let steps = vec![Step::Query(Query { skip: 7, ..Query::all(Kind::List) }), Step::Command(Command::Trim(1, 2))];
    line(lines, "query", &KeyValueRequest::Query { request: QueryRequest { read, steps, paging: Paging::Next(9) } });
    line(lines, "piece", &Change::Piece { number: 3, commands: vec![Command::Delete] });
    let staged = quorate_protocol::transaction::votes::Stage::Staged {
        pieces: 3,
        version: Some(quorate_protocol::Siblings::empty()),
    };
    line(lines, "staged", &staged);
    line(lines, "paging", &[Paging::Once, Paging::First]);
    let (scores, names) = (Select::Scores(Included("1".into()), Unbounded), Select::Names(Unbounded, Excluded(key())));
    line(lines, "selections", &[Select::Named(vec![key()]), scores, names, Select::Member(key()), Select::Cursor(300)]);
    line(lines, "lexical", &Select::Lexical(Unbounded, Excluded(key())));
    let found =
        Answer::Found(Found { len: 300, ranks: 2..7, words: vec![key()], rest: Some((1, 4)), is_stream: false });
    let answers = vec![Ok(found), Ok(Answer::Edited { result: key(), has_changed: true }), Err(Inapplicable::TooLong)];
    let read = empty_read();
    line(lines, "query reply", &KeyValueResponse::Query(Ok(QueryReply { read, answers, pin: Some(9) })));
}

fn moves(lines: &mut String, finalized: &Layout) {
    use quorate_node::env::Page;
    use quorate_node::message::{Copied, PurgedMark, PurgedPage};

    let rate = LayoutChange::MoveRate(300);
    line(lines, "move rate", &rate);
    line(lines, "layout with a move rate", &finalized.changed(&rate).expect("it is finalised"));
    line(lines, "no move rate", &LayoutRefusal::NoMoveRate);
    line(lines, "move progress", &KeyValueRequest::MoveProgress {});
    let held = [(Group::keeping(3, PartitionId(7)), 300)].into();
    let progress = quorate_rpc::kv::MoveProgress { held, bytes_per_second: 9 };
    line(lines, "move progress reply", &KeyValueResponse::MoveProgress(progress));
    line(lines, "copy", &asked(TaskRequest::Copy((BucketId(1), PartitionId(7)), Some(key()))));
    let entries = vec![Copied { key: key(), chosen: None, versions: Some(delta()) }];
    line(lines, "copy reply", &TaskResponse::Copy(Page { entries, more: true }));
    let mark = PurgedMark { incarnation: IncarnationId(300), changes: 7 };
    let after = quorate_anti_entropy::tombstones::PartId { node: NodeId(2), boot: BootId(3), number: 4 };
    line(lines, "purged page", &asked(TaskRequest::PurgedPage(Some(mark), Some(after))));
    let keys = PurgedKeys { past: Past::default(), parts: vec![(NodeId(2), BootId(3), 300, key())] };
    line(lines, "purged page reply", &TaskResponse::PurgedPage(PurgedPage { keys, more: true, mark }));
}

fn snapshots(lines: &mut String) {
    use quorate_node::snapshot::message::{Frozen, FrozenAt, Request, Response, Stored};
    use quorate_protocol::api::snapshot::{
        KeyPage, Query, Selection, SnapshotId, SnapshotKey, SnapshotReply, SnapshotRequest, Sums,
    };

    fn page<T>(content: T) -> KeyPage<T> {
        KeyPage { keys: vec![SnapshotKey { key: "k".into(), leaf: 300, print: Some(7), content }], more: true }
    }
    let (id, at, part) = (SnapshotId(300), FrozenAt(7), (BucketId(1), PartitionId(2)));
    let leaves = Selection::Leaves { leaves: vec![300], after: None };
    let pages = [Selection::After(Some("k".into())), Selection::Keys(vec!["k".into()]), leaves];
    line(lines, "snapshot", &KeyValueRequest::Snapshot { id, request: SnapshotRequest::End });
    line(lines, "snapshot begin", &SnapshotRequest::Begin { level: Level::All, hold_micros: 300 });
    line(lines, "snapshot reads", &pages.map(|it| SnapshotRequest::Read(part, Query::Page(it))));
    line(lines, "snapshot reply", &KeyValueResponse::Snapshot(Ok(SnapshotReply::Ended)));
    line(lines, "snapshot begun", &SnapshotReply::Begun { layout: layout().into(), directories: vec![300] });
    let sums = [Sums::Unchanged, Sums::Unknown, Sums::Leaves(vec![(300, Some(7))])];
    line(lines, "snapshot sums", &sums.map(SnapshotReply::Sums));
    line(lines, "snapshot page", &SnapshotReply::Page(page(vec![Body::Value("v".into())])));
    line(lines, "freeze", &TaskRequest::Snapshot(id, Request::Freeze { epoch: RingEpoch(2), hold_micros: 300 }));
    let read = Request::Read(at, part, Query::Sums(Some(9)));
    line(lines, "snapshot steps", &[Request::Thaw(at), read, Request::Renew, Request::Release]);
    line(lines, "frozen", &TaskResponse::Snapshot(Response::Frozen(Frozen { at, directory: 300, parts: vec![part] })));
    let stored = Response::Page(page(Stored { eventual: Some(delta()), accepted: None }));
    line(lines, "snapshot responses", &[Response::Done, Response::Sums(Sums::Unknown), stored]);
    let pieces = Selection::Pieces { key: "k".into(), kind: quorate_protocol::api::collection::Kind::Set, after: None };
    line(lines, "snapshot of pages", &[Query::Page(pieces), Query::Pages("k".into(), vec![[7; 16].into()])]);
    line(lines, "snapshot pages", &Response::Pages(Vec::new()));
}

fn compare(lines: &str, golden: &str) {
    for (now, frozen) in lines.lines().zip(golden.lines()) {
        assert_eq!(now, frozen);
    }
    assert_eq!(lines.lines().count(), golden.lines().count(), "messages without frozen bytes");
}

/// A member once took the layout of whoever answered at the address behind `--join`.
#[test]
fn a_layout_counts_only_with_the_proof_of_a_member() {
    use quorate_protocol::membership::layout::Layout;
    use quorate_rpc::kv::LayoutReply;

    let (ours, theirs) = (PeerKey::new("shop", "the secret"), PeerKey::new("shop", "a guess"));
    let told = |key| LayoutReply::new(Layout::default().into(), key);
    assert!(told(Some(&ours)).proven(Some(&ours)).is_some() && told(None).proven(None).is_some());
    assert!(told(Some(&theirs)).proven(Some(&ours)).is_none() && told(None).proven(Some(&ours)).is_none());
    let other = Layout::default().after(|_| true).expect("another one").into();
    assert!(LayoutReply { layout: other, ..told(Some(&ours)) }.proven(Some(&ours)).is_none());
}

#[test]
fn a_layout_of_an_earlier_release_is_migrated_and_keeps_its_replicas() {
    for line in include_str!("golden/old-layouts.txt").lines() {
        let (name, hex) = line.rsplit_once(": ").expect("a name and bytes");
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
        let old: Layout = postcard::from_bytes(&Vec::from_iter((0..hex.len()).step_by(2).map(byte))).expect(name);
        assert_eq!((old.version(), old.heal_after_micros().is_some()), (ProtocolVersion::NEWEST, true), "{name}");
        let group = Group::keeping(3, PartitionId(0));
        assert_eq!(old.of(group).homes, layout().of(group).homes, "{name}");
        assert_eq!(postcard::from_bytes::<Layout>(&postcard::to_vec(&old).expect("it encodes")).as_ref(), Ok(&old));
        assert_eq!(old.evened().map(|even| even.evened()), Some(None), "{name}");
    }
}

#[test]
fn a_refusal_of_an_unfinalised_cluster_of_the_last_release_says_what_to_do() {
    assert!(LayoutRefusal::NoFeeds.to_string().ends_with("restart all nodes at once, with this release"));
}

//! The stored forms of formats 12 and 13 are on disks, so their bytes never change.
//!
//! Whoever needs other bytes adds a format, and keeps reading `golden/format-12.txt`. Plain records, the node record
//! and the identity are frozen beside their code. `golden/format-13.txt` has what that format adds.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::Hint;
use quorate_anti_entropy::tombstones::{Purge, Purged};
use quorate_protocol::api::collection::{Command, Counter, End, Kind, Only};
use quorate_protocol::membership::incarnation::Run;
use quorate_protocol::pages::{PageId, Pager, WorkingSet};
use quorate_protocol::paxos::dedup::Recorded;
use quorate_protocol::paxos::state::{Authorship, Inapplicable};
use quorate_protocol::paxos::{Accepted, Ballot, Function, Past, PaxosRecord, PaxosState, Token};
use quorate_protocol::transaction::votes::{KeyName, Stage, Transaction, Update, Vote};
use quorate_protocol::version::siblings::Writer;
use quorate_protocol::{BootId, ClientId, MediaType, OpId};
use quorate_ring::RingEpoch;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::store::engine;
use crate::store::records::{encoding, pages};
use crate::store::repair::{hints, tombstones};

const BALLOT: Ballot = Ballot { epoch: RingEpoch(1), counter: 300, node: NodeId(2), boot: BootId(3) };
const TOKEN: Token = Token { inc: BALLOT, seq: 4 };
const OP: OpId = OpId { client: ClientId(0x0102), lane: 1, seq: 9, issued_ms: 1_000 };

fn dot(node: u64, n: u64) -> Dot {
    Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(300) }, n }
}

fn written(body: Body) -> Siblings {
    Siblings::delta(Context::empty(), dot(1, 1), Version { body, hlc: Hlc(77), op: Some(OP), is_blind: false })
}

/// A key after commands, each from a node of its own.
fn edited(commands: &[Command]) -> Siblings {
    commands.iter().zip(1..).fold(Siblings::empty(), |before, (command, node)| {
        let writer = Writer::new(dot(node, 1), Hlc(77 + node), None);
        before.edited(std::slice::from_ref(command), writer, 0, &Pager::none()).expect("it applies").after
    })
}

fn eventual_records() -> Vec<(&'static str, KeyRecord)> {
    let put = |kind, words: &[&'static str]| {
        let words = words.iter().copied().map(Bytes::from).collect();
        Command::Put { kind, words, only: Only::default(), counts_changed: false }
    };
    let text = MediaType::try_from("text/plain".to_owned()).expect("a media type");
    let counted = edited(&[Command::Add(Counter::Value, -21)]);
    let views = [
        ("record, expiring", written(Body::until("v".into(), Some(5_000)))),
        ("record, typed", written(Body::until("v".into(), Some(5_000)).typed(Some(text)))),
        ("record, hash", edited(&[put(Kind::Hash, &["f", "v"]), Command::Expire(Some(5_000))])),
        ("record, set", edited(&[put(Kind::Set, &["a", "b"])])),
        ("record, sorted set", edited(&[put(Kind::SortedSet, &["a", "1.5"])])),
        (
            "record, list",
            edited(&[Command::Push(End::Back, vec!["a".into()]), Command::Push(End::Front, vec!["b".into()])]),
        ),
        ("record, count removed", counted.replaced(&Body::Tombstone, Writer::new(dot(2, 1), Hlc(80), None))),
        ("record, count", counted),
    ];
    views.into_iter().map(|(name, eventual)| (name, KeyRecord { eventual, ..KeyRecord::default() })).collect()
}

/// Accepted and not decided, with a fencing token, each kind of answer, and each stage of a vote.
fn undecided_record() -> KeyRecord {
    let keys = [KeyName { bucket: BucketId(7), key: "k".into() }].into_iter().collect();
    let transaction = Arc::new(Transaction { id: OP, since_ms: 900, keys });
    let vote = |stage| Vote { transaction: Arc::clone(&transaction), hlc: Hlc(78), token: TOKEN, result: None, stage };
    let writes = [Update::Write(Body::Tombstone), Update::Modify(Function::Increment(-1))].map(Stage::Writes);
    let votes: Vec<Vote> = [Stage::Reads, Stage::Committed].into_iter().chain(writes).map(vote).collect();
    let votes = postcard::from_bytes(&postcard::to_vec(&votes).expect("encodes")).expect("decodes");
    let siblings = written(Body::Value("v".into()));
    let state = PaxosState { inc: BALLOT, seq: 4, siblings, fence: Some(TOKEN), votes, ..PaxosState::default() };
    let answers =
        [Recorded::CasFailed { token: TOKEN }, Recorded::Inapplicable(Inapplicable::Expired), Recorded::Settled];
    let state = answers.into_iter().zip(0..).fold(state, |state, (answer, lane)| {
        let author = Authorship { ballot: BALLOT, hlc: Hlc::at_ms(5), op: None };
        state.record(&OpId { lane, ..OP }, answer, author).expect("there is room")
    });
    let accepted = Some(Arc::new(Accepted { ballot: BALLOT, state }));
    KeyRecord { paxos: PaxosRecord { promised: BALLOT, accepted, decided: Ballot::ZERO }, ..KeyRecord::default() }
}

fn plain<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> Vec<u8> {
    let bytes = postcard::to_vec(value).expect("encodes");
    assert_eq!(postcard::from_bytes::<T>(&bytes).as_ref(), Ok(value));
    bytes
}

/// The keys and values of one run that has ended, and of one that is open.
fn purged_parts() -> Vec<(&'static str, Vec<u8>)> {
    let mut noted = Purged::default();
    let deleted = Context::empty().with(dot(1, 1)).with(dot(2, 1));
    let parts = noted.add([&Purge { deleted, open: vec![dot(2, 1).actor] }]);
    let entry = |part| {
        assert!(Purged::default().load(part, &noted.part(part)));
        [("key of purged runs", tombstones::part_key(part).to_vec()), ("purged runs", noted.part(part))]
    };
    parts.into_iter().flat_map(entry).collect()
}

#[test]
fn the_bytes_of_format_12_are_frozen() {
    let records = eventual_records().into_iter().chain([("record, undecided", undecided_record())]);
    let records = records.map(|(name, record)| {
        let bytes = encoding::encode(&record);
        assert_eq!(encoding::decode(&bytes), Ok(record));
        (name, bytes)
    });
    let delta = written(Body::Value("v".into()));
    let hint = Hint { bucket: BucketId(7), key: "k".into(), delta, epoch: RingEpoch(2), kept_ms: 900, only_copy: true };
    let others = [
        ("key of a record", StorageKey::new(PartitionId(258), BucketId(7), b"k").as_bytes().to_vec()),
        ("key of a hint", hints::entry_key(NodeId(2), 300).to_vec()),
        ("hint", plain(&hint)),
        ("key of a peer", engine::peer_key(NodeId(2)).to_vec()),
        ("peer", plain(&Sighting { run: IncarnationId(300), position: Position(5) })),
        ("start", plain(&Run { id: IncarnationId(300), began_at: Position(5) })),
        ("past of purged chains", plain(&Past { promised: BALLOT, forgotten_ms: 900 })),
    ];
    let text: String = records.chain(others).chain(purged_parts()).map(line).collect();
    assert!(text == include_str!("golden/format-12.txt"), "the bytes have changed to:\n{text}");
}

/// A record names its roots by their hashes. So it freezes all pages, and where they end.
#[test]
fn the_bytes_of_paged_collections_are_frozen() {
    let key = StorageKey::new(PartitionId(258), BucketId(7), b"k");
    let mut text = line(("key of a page", pages::Rows::of(&key).row(PageId(300)).to_vec()));
    text += &line(("key of a mark", pages::mark_row(&key)));
    for kind in Kind::ALL {
        let words = (0..300).map(|it| Bytes::from(it.to_string())).collect();
        let command = if kind == Kind::List { Command::Push(End::Back, words) } else { Command::put(kind, words) };
        let mut record = KeyRecord { eventual: edited(&[command]), ..KeyRecord::default() };
        let made =
            WorkingSet::new(quorate_protocol::ProtocolVersion::NEWEST, Options::default()).run(&|_| None, |pager| {
                record.eventual.settle(pager);
                pager.made_under(record.roots().map(|root| root.id))
            });
        let smallest = made.into_iter().flatten().min_by_key(|page| (page.bytes().len(), page.id())).expect("paged");
        let bytes = encoding::encode(&record);
        assert_eq!(encoding::decode(&bytes), Ok(record));
        text += &line((&format!("record, {}", kind.name()), bytes));
        text += &line((&format!("page, {}", kind.name()), smallest.bytes().to_vec()));
    }
    assert!(text == include_str!("golden/format-13.txt"), "the bytes have changed to:\n{text}");
}

fn line((name, bytes): (&str, Vec<u8>)) -> String {
    format!("{name}: {}\n", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

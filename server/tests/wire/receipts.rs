//! What receipts add to version 22. Their names and values are on disks and in backups, and every client must compute
//! the same ones.

use quorate_protocol::client::idempotency;
use quorate_protocol::paxos::Expect;
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::transaction::receipt::{self, Answer, Stored};
use quorate_protocol::{ProtocolVersion, SealedContext};
use quorate_rpc::kv::{CommandRequest, KeyValueResponse};

use super::{KeyValueRequest, compare, dot, key, line, token};

#[test]
fn the_bytes_of_receipts_are_frozen() {
    let lines = &mut String::new();
    line(lines, "cluster version", &KeyValueRequest::ClusterVersion {});
    line(lines, "cluster version answered", &KeyValueResponse::ClusterVersion(ProtocolVersion::V22));
    let command =
        CommandRequest { bucket: "b".parse().expect("a name"), level: None, words: vec![key()], micros_left: 9 };
    line(lines, "command", &KeyValueRequest::Command { request: command });
    line(lines, "command answered", &KeyValueResponse::Command(Ok(key())));
    let (owner, content) = (idempotency::owner(b"order 17", None), idempotency::content(["a", "b"]));
    let op = idempotency::of_receipt(owner, &content, 300);
    line(lines, "id", &op);
    for and in [None, Some(Expect::Token(token())), Some(Expect::Absent), Some(Expect::Value(key()))] {
        let expect = Expect::Unapplied { op, and: and.map(Box::new) };
        line(lines, "unapplied", &expect);
        let bytes = postcard::to_vec(&expect).expect("it encodes");
        assert_eq!(quorate_rpc::codec::decode::<Expect>(&bytes).expect("it decodes"), expect);
    }
    line(lines, "name of a write", &receipt::name(owner, Some(&key())));
    line(lines, "name of a transaction", &receipt::name(owner, None));
    let answers = [
        Answer::Awaited,
        Answer::Applied { token: token(), result: Some(key()) },
        Answer::TooLong,
        Answer::Committed,
        Answer::Written { dot: Some(dot()), context: SealedContext::empty() },
        Answer::Conflict(token()),
        Answer::Inapplicable(Inapplicable::WrongType),
        Answer::Settled,
        Answer::Begun(77),
    ];
    for answer in answers {
        line(lines, "receipt", &Stored { content, answer }.value());
    }
    compare(lines, include_str!("../golden/wire-22-receipts.txt"));
}

//! The limits of a transaction: in its checks, in each protocol version, and on the wire.

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use quorate_protocol::api::collection::{Command, Kind};
use quorate_protocol::api::failure::{Excess, Reason};
use quorate_protocol::api::validate;
use quorate_protocol::paxos::Function;
use quorate_protocol::transaction::key_names::{KeyNames, Role};
use quorate_protocol::transaction::votes::{KeyName, Part, Update};
use quorate_protocol::{Attempt, Body, BucketId, ClientId, OpId};
use quorate_rpc::kv::{CommitRequest, KeyPart, KeyValueRequest};
use quorate_rpc::transport::{framed, framed_for_client};
use tarpc::{ClientMessage, Request, context};

const MIB: usize = 1 << 20;

fn keys(count: u32, bytes: usize) -> Vec<KeyName> {
    (0..count).map(|it| KeyName { bucket: BucketId(it), key: format!("{it:0bytes$}").into() }).collect()
}

fn put(bytes: usize) -> Part {
    Part { expect: None, update: Some(Update::Write(Body::Value(vec![0; bytes].into()))) }
}

#[test]
fn a_transaction_is_taken_up_to_its_limits() {
    let removal = Command::Remove { kind: Kind::List, names: vec!["0".into()] };
    assert!(!removal.merges(), "it runs only at linearizable");
    let removal = Part { expect: None, update: Some(Update::Modify(Function::Edit(vec![removal]))) };
    let [many, much] = [Excess::Keys, Excess::Values].map(|excess| Err(Reason::Excess(excess)));
    for (keys, part, expected) in [
        (keys(128, 256), put(MIB / 128), &Ok(())),
        (keys(129, 4), put(1), &Ok(())),
        (keys(128, 257), put(1), &Ok(())),
        (keys(1_024, 128), put(MIB / 64), &Ok(())),
        (keys(1_025, 4), put(1), &many),
        (keys(1_024, 129), put(1), &many),
        (keys(16, 4), put(MIB), &Ok(())),
        (keys(17, 4), put(MIB), &much),
        (keys(1, 4), put(MIB + 1), &much),
        (keys(1, 4), removal, &Ok(())),
    ] {
        let parts = vec![part; keys.len()];
        assert_eq!(&validate::check_transaction(&keys, &parts), expected, "{} keys", keys.len());
    }
}

#[test]
fn key_names_are_encoded_like_a_list() {
    for (count, bytes) in [(0, 0), (1, 1_024), (1_024, 1), (1_025, 1)] {
        let list = keys(count, bytes);
        let encoded = postcard::to_vec(&list).expect("it encodes");
        assert_eq!(postcard::to_vec(&KeyNames::from_iter(list.clone())).as_ref(), Ok(&encoded));
        let decoded = postcard::from_bytes::<KeyNames>(&encoded).ok();
        assert_eq!(decoded.map(|names| names.to_vec()), (count <= 1_024).then_some(list));
    }
}

#[test]
fn the_roles_in_a_bulk_transaction_are_stored_as_empty_names() {
    let names = KeyNames::from_iter(["p", "s"].map(|key| KeyName { bucket: BucketId(7), key: key.into() }));
    let secondary = Role::Secondary(vec![BucketId(7), BucketId(9)]);
    for (role, stored) in
        [(Role::Primary, &b"\x03\0\0\x07\x01p\x07\x01s"[..]), (secondary, b"\x04\x07\x01p\x07\x01s\x07\0\x09\0")]
    {
        let names = names.clone().kept_by(role);
        assert_eq!(postcard::to_vec(&names).as_deref(), Ok(stored));
        assert_eq!(postcard::from_bytes(stored), Ok(names));
    }
}

async fn arrives(message: KeyValueRequest) -> bool {
    let (near, far) = tokio::io::duplex(32 * MIB);
    let request = ClientMessage::Request(Request { context: context::current(), id: 1, message });
    framed::<(), _, _>(near).send(request).await.expect("it fits into the pipe");
    framed_for_client::<ClientMessage<KeyValueRequest>, (), _, _>(far, ()).next().await.is_some_and(|it| it.is_ok())
}

#[tokio::test]
async fn only_a_transaction_may_have_a_long_frame() {
    let commit = |count, part: Part| {
        let parts = keys(count, 128).into_iter().map(|key| KeyPart { key, part: part.clone(), ttl_ms: None }).collect();
        let (id, attempt) = (OpId { client: ClientId(1), lane: 0, seq: 1, issued_ms: 1 }, Attempt(0));
        let request = CommitRequest {
            id,
            attempt,
            since_ms: 1,
            parts,
            until_written: false,
            micros_left: 1,
            bulk: None,
            shows_newest: false,
        };
        KeyValueRequest::Commit { request }
    };
    assert!(arrives(commit(1_024, put(MIB / 64))).await);
    assert!(!arrives(commit(24, put(MIB))).await);
    assert!(!arrives(KeyValueRequest::Copy { bucket: BucketId(0), key: vec![0; 5 * MIB].into() }).await);
    let empty_words = Function::Edit(vec![Command::put(Kind::Set, vec![Bytes::new(); 1_000]); 3]);
    assert!(!arrives(commit(1_000, Part { expect: None, update: Some(Update::Modify(empty_words)) })).await);
}

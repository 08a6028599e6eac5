//! Any bytes as every message of the native protocol. What decodes must be written as it is. A change of the layout is
//! also applied: what an administrator sends must not end a node.

#![no_main]

use quorate_protocol::membership::layout::{Layout, LayoutChange, possible};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{BucketName, BucketProperties};
use quorate_ring::{Member, NodeId, Partitions, RingEpoch, RingSpec};
use quorate_rpc::codec::decode;
use quorate_rpc::hello::{Hello, HelloReply, NodeWelcome, Response};
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse};
use quorate_server::wire::{PeerRequest, PeerResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn read<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (message, _) = postcard::take_from_bytes::<T>(bytes).ok()?;
    let written = postcard::to_vec(&message).expect("what was read can be written");
    let again: T = decode(&written).expect("what was written can be read");
    assert_eq!(postcard::to_vec(&again).ok(), Some(written));
    Some(message)
}

fn apply(change: LayoutChange) {
    let members = (1..=4).map(|id| Member::new(NodeId(id))).collect();
    let spec = RingSpec::new(RingEpoch(1), Partitions::new(2).expect("a power of two"), members);
    let bucket = BucketProperties::new(BucketName::default_bucket(), 3, WriteMode::Mixed);
    let layout = Layout::found(spec, [], [bucket]).expect("a ring");
    assert!(!change.to_string().is_empty());
    if let Ok(next) = layout.changed(&change) {
        assert!(next.epoch() >= layout.epoch() && possible(next.ring()).is_ok());
        assert_eq!(decode::<Layout>(&postcard::to_vec(&next).expect("a layout can be written")).ok(), Some(next));
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = (read::<Hello>(bytes), read::<HelloReply>(bytes), read::<Response>(bytes), read::<NodeWelcome>(bytes));
    let _ = (read::<KeyValueRequest>(bytes), read::<KeyValueResponse>(bytes));
    let _ = (read::<PeerRequest>(bytes), read::<PeerResponse>(bytes));
    read(bytes).map(apply);
});

//! What version 21 adds: fences in transactions, and functions with an expiry.

use quorate_protocol::membership::layout::LayoutChange;
use quorate_protocol::paxos::{Change, Function};
use quorate_protocol::transaction::votes::{Stage, Update};
use quorate_protocol::{Body, ProtocolVersion};

use super::{compare, key, layout, line, token};

#[test]
fn the_bytes_of_version_21_are_frozen() {
    let lines = &mut String::new();
    let finalized = layout().changed(&LayoutChange::Finalize(ProtocolVersion::V21)).expect("it may be");
    line(lines, "layout", &finalized);
    line(lines, "layout for a client of 20", &finalized.for_client_of(ProtocolVersion::V20));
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
        let bytes = postcard::to_stdvec(&stage).expect("it encodes");
        assert_eq!(quorate_rpc::codec::decode::<Stage>(&bytes).expect("it decodes"), stage);
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/wire-21.txt");
    if std::env::var_os("QUORATE_WRITE_GOLDEN").is_some() {
        std::fs::write(path, &lines).expect("the golden file can be written");
    }
    compare(lines, &std::fs::read_to_string(path).expect("the golden file is there"));
}

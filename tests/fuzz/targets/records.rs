//! Any bytes as what a node reads from its disk: a key's record, a hint, a layout, purged runs of dots.

#![no_main]

use quorate_anti_entropy::Hint;
use quorate_anti_entropy::tombstones::{PartId, Purged};
use quorate_protocol::BootId;
use quorate_protocol::membership::layout::Layout;
use quorate_ring::NodeId;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_server::store::read_any_record(bytes);
    let _ = (postcard::from_bytes::<Hint>(bytes), postcard::from_bytes::<Layout>(bytes));
    let (mut purged, part) = (Purged::default(), PartId { node: NodeId(1), boot: BootId(1), number: 0 });
    if purged.load(part, bytes) {
        purged.part(part);
    }
});

//! Bulk copy cursors: stores how far this node has copied each *part* (one bucket in one partition) that has ever moved
//! to it. So a copy continues after a restart.

use std::collections::BTreeMap;

use quorate_node::env::CopyCursor;
use quorate_protocol::replica::key::{StoredPart, after_prefix, prefix};

use crate::store::engine::Engine;

const PREFIX: &[u8] = b"copy";

/// The table `meta`'s key for a part. Its value is the part and its cursor.
pub(crate) fn key((bucket, partition): StoredPart) -> Vec<u8> {
    [PREFIX, &prefix(partition, bucket)].concat()
}

/// Reads the cursors of the bulk copies. If a cursor is missing, its copy merely begins again.
pub(crate) fn load(engine: &Engine) -> BTreeMap<StoredPart, CopyCursor> {
    let (mut walk, mut cursors) =
        (engine.entries_between(&engine.meta(), PREFIX, after_prefix(PREFIX)), BTreeMap::new());
    while let Some((_, value)) = walk.item() {
        cursors.extend(postcard::from_bytes::<(StoredPart, CopyCursor)>(value));
        walk.next();
    }
    cursors
}

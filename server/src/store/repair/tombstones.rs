//! Tombstone garbage collection: stores which tombstones were purged. [`quorate_anti_entropy::tombstones`] purges one
//! once all replicas have seen it.

use quorate_anti_entropy::tombstones::{PartId, Purged};
use quorate_protocol::BootId;
use quorate_protocol::replica::key::after_prefix;
use quorate_ring::NodeId;

use crate::store::engine::{Engine, PURGED_PREFIX};

/// The table `meta`'s key for a part.
pub(crate) fn part_key(part: PartId) -> [u8; 24] {
    let mut key = [0; 24];
    key[..4].copy_from_slice(PURGED_PREFIX);
    key[4..12].copy_from_slice(&part.node.0.to_be_bytes());
    key[12..16].copy_from_slice(&part.boot.0.to_be_bytes());
    key[16..].copy_from_slice(&part.number.to_be_bytes());
    key
}

fn parse_part_key(key: &[u8]) -> Option<PartId> {
    let (node, rest) = key.strip_prefix(PURGED_PREFIX)?.split_first_chunk::<8>()?;
    let (boot, number) = rest.split_first_chunk::<4>()?;
    let number = u64::from_be_bytes(number.try_into().ok()?);
    Some(PartId { node: NodeId(u64::from_be_bytes(*node)), boot: BootId(u32::from_be_bytes(*boot)), number })
}

/// Reads which tombstones were purged; `None` if an entry does not decode.
pub(crate) fn load(engine: &Engine) -> Result<Option<Purged>, rocksdb::Error> {
    let mut purged = Purged::default();
    let mut walk = engine.entries_between(&engine.meta(), PURGED_PREFIX, after_prefix(PURGED_PREFIX));
    while let Some((key, value)) = walk.item() {
        let is_known = if key == PURGED_PREFIX {
            postcard::from_bytes(value).map(|past| purged.add_past(past)).is_ok()
        } else {
            parse_part_key(key).is_some_and(|part| purged.load(part, value))
        };
        if !is_known {
            return Ok(None);
        }
        walk.next();
    }
    walk.status()?;
    Ok(Some(purged))
}

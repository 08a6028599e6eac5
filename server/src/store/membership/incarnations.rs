//! Incarnations on disk: stores one entry for each start of the node on this data directory. Peers use this history to
//! tell the directory from an old copy.
//!
//! [`quorate_protocol::membership::incarnation`] has the rules.

use quorate_protocol::BootId;
use quorate_protocol::membership::incarnation::{Incarnations, Run};
use quorate_protocol::replica::key::after_prefix;
use rocksdb::WriteBatch;

use crate::store::engine::{Engine, INCARNATION_PREFIX};

/// The maximum number of incarnations that are kept. A peer that has missed more treats the directory as a different
/// one.
const INCARNATIONS_MAX: usize = 65_536;

/// An incarnation's key in the table `meta`. The keys sort by boot id.
fn incarnation_key(boot: BootId) -> [u8; 7] {
    let mut key = [0; 7];
    key[..3].copy_from_slice(INCARNATION_PREFIX);
    key[3..].copy_from_slice(&boot.0.to_be_bytes());
    key
}

/// Reads all incarnations; `None` if an entry does not decode.
pub(crate) fn load(engine: &Engine) -> Result<Option<Incarnations>, rocksdb::Error> {
    let mut history = Vec::new();
    let mut walk = engine.entries_between(&engine.meta(), INCARNATION_PREFIX, after_prefix(INCARNATION_PREFIX));
    while let Some(value) = walk.value() {
        let Ok(incarnation) = postcard::from_bytes::<Run>(value) else { return Ok(None) };
        history.push(incarnation);
        walk.next();
    }
    walk.status()?;
    Ok(Some(Incarnations(history)))
}

/// Adds an incarnation to `history`, and to `changes`, which the caller writes. Drops the oldest if there are too many.
pub(crate) fn begin(
    history: &mut Incarnations,
    boot: BootId,
    incarnation: Run,
    engine: &Engine,
    changes: &mut WriteBatch,
) {
    changes.put_cf(
        &engine.meta(),
        incarnation_key(boot),
        postcard::to_vec(&incarnation).expect("a run has no sequences"),
    );
    history.0.push(incarnation);
    if history.0.len() > INCARNATIONS_MAX {
        history.0.remove(0);
        // Boot ids have no gaps.
        let oldest = boot.0 - u32::try_from(history.0.len()).expect("few are remembered");
        changes.delete_cf(&engine.meta(), incarnation_key(BootId(oldest)));
    }
}

//! The starts of this data directory, each an entry beside the node record; see [`quorate_protocol::membership::incarnation`].

use quorate_protocol::BootId;
use quorate_protocol::membership::incarnation::{Incarnations, Run};
use quorate_protocol::replica::key::after_prefix;
use rocksdb::WriteBatch;

use crate::store::engine::{Engine, RUN_PREFIX};

/// Most starts that are remembered. A peer that was away for longer takes the directory for another one.
const RUNS_MAX: usize = 65_536;

/// The table `meta`'s key for a start; keys sort as starts follow each other.
fn run_key(boot: BootId) -> [u8; 7] {
    let mut key = [0; 7];
    key[..3].copy_from_slice(RUN_PREFIX);
    key[3..].copy_from_slice(&boot.0.to_be_bytes());
    key
}

/// Reads all starts; `None` if an entry does not decode.
pub(crate) fn load(engine: &Engine) -> Result<Option<Incarnations>, rocksdb::Error> {
    let mut runs = Vec::new();
    let mut walk = engine.entries_between(engine.meta(), RUN_PREFIX, after_prefix(RUN_PREFIX));
    while let Some(value) = walk.value() {
        let Ok(run) = postcard::from_bytes::<Run>(value) else { return Ok(None) };
        runs.push(run);
        walk.next();
    }
    walk.status()?;
    Ok(Some(Incarnations(runs)))
}

/// Adds the start `boot` to `runs`, and to `changes`, which the caller writes. The oldest start goes when there are too
/// many.
pub(crate) fn begin(runs: &mut Incarnations, boot: BootId, run: Run, engine: &Engine, changes: &mut WriteBatch) {
    changes.put_cf(engine.meta(), run_key(boot), postcard::to_stdvec(&run).expect("a run has no sequences"));
    runs.0.push(run);
    if runs.0.len() > RUNS_MAX {
        runs.0.remove(0);
        // Starts are counted without gaps.
        let oldest = boot.0 - u32::try_from(runs.0.len()).expect("few are remembered");
        changes.delete_cf(engine.meta(), run_key(BootId(oldest)));
    }
}

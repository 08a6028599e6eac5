//! In-memory disk, for nodes in a simulated network.
//!
//! **Promise.** The in-memory disk keeps its contents from one store to the next, as a real disk does from one process
//! to the next, for as long as a clone of it exists. It never touches the file system, and a sync costs nothing.
//!
//! The database is RocksDB all the same, on its own environment in memory: everything above it is what runs on a real
//! disk. But callers commit their own writes ([`crate::store::Store::open_in_memory`]), since threads do not follow a
//! simulation's clock.
//!
//! **Deliberately missing.** Damage, or a crash that loses what was not synced: see the tests on real
//! directories, and the simulator.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rocksdb::Env;

use super::Engine;
use crate::store::directory::fresh_nonce;
use crate::store::membership::metadata::NodeRecord;
use crate::store::options::StoreOptions;
use crate::store::repair::index;

/// Where the database is on a disk in memory.
pub(crate) const PATH: &str = "/memory";

/// A disk in memory. Clones are the same disk.
#[derive(Clone)]
pub struct MemoryDisk {
    env: Env,
    pub(crate) is_full: Arc<AtomicBool>,
}

impl MemoryDisk {
    /// An empty disk.
    ///
    /// # Panics
    /// If RocksDB was built without its environment in memory.
    #[must_use]
    pub fn new() -> Self {
        Self { env: Env::mem_env().expect("RocksDB has an environment in memory"), is_full: Arc::default() }
    }

    /// Fills the disk up to the store's reserve, or frees that space.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Opens the database, with the node record as the store before left it, or that of a new node.
    pub(crate) fn open(&self, options: &StoreOptions) -> Result<(Engine, NodeRecord), rocksdb::Error> {
        let engine = Engine::open_or_create_in(&self.env, Path::new(PATH), options)?;
        if engine.index().is_none() {
            index::create_empty(&engine, options)?;
        }
        let last = NodeRecord::load(&engine)?.unwrap_or_else(|| NodeRecord::new(fresh_nonce()));
        Ok((engine, last))
    }
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self::new()
    }
}

//! What the scripts of a node share: their texts, and the sandboxes in which they run.

pub(crate) mod limits;
pub(crate) mod store;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorate_lua::{Sandbox, Script};
use tokio::sync::Semaphore;

use super::cache::Cache;
use crate::redis::resp::{Answer, Error};

/// Most sandboxes that wait for a script.
const IDLE_MAX: usize = 16;

/// Most threads that compile for `SCRIPT LOAD`.
const COMPILERS: usize = 2;

/// The size of a generation of the cache, and what an entry takes beside its text.
const CACHE_BYTES: usize = 8 << 20;
const ENTRY_BYTES: usize = 256;

pub(crate) struct Scripts {
    /// The known scripts, by digest.
    pub(crate) cache: Cache<String, Arc<Known>, CACHE_BYTES>,
    writers: Arc<Semaphore>,
    running: limits::Running,
    idle: Mutex<Vec<Sandbox>>,
    pub(crate) compilers: Arc<Semaphore>,
}

pub(crate) struct Known {
    pub(crate) script: Script,
    /// Whether the script is in the script store, or is being stored.
    pub(crate) is_stored: AtomicBool,
}

impl Known {
    pub(crate) fn new(text: &[u8], is_stored: bool) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self { script: Script::new(text).map_err(|why| why.to_string())?, is_stored: is_stored.into() }))
    }
}

impl Scripts {
    pub(crate) fn new() -> Self {
        let [writers, compilers] = [store::WRITERS as usize, COMPILERS].map(Semaphore::new).map(Arc::new);
        Self { cache: Cache::new(), writers, running: Default::default(), idle: Mutex::default(), compilers }
    }

    /// Notes a use in the cache. Returns the entry, which may be an earlier one.
    pub(crate) fn remember(&self, known: &Arc<Known>) -> Arc<Known> {
        let sha = known.script.sha().to_owned();
        let known = self.cache.get(&sha).unwrap_or_else(|| Arc::clone(known));
        self.cache.insert(sha, Arc::clone(&known), ENTRY_BYTES + known.script.text().len());
        known
    }

    /// Lends a sandbox that has compiled the script. It blocks the thread.
    pub(crate) fn with_sandbox(&self, script: &Script, work: impl FnOnce(&mut Sandbox) -> Answer) -> Answer {
        let idle = self.idle.lock().pop();
        let mut sandbox = idle.unwrap_or_default();
        let answer = sandbox.compile(script).map_err(|why| why.to_string().into()).and_then(|()| work(&mut sandbox));
        let (recycled, mut idle) = (sandbox.recycled(), self.idle.lock());
        if idle.len() < IDLE_MAX {
            idle.extend(recycled);
        }
        answer
    }
}

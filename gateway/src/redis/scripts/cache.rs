//! Script cache, in two generations. When the young one is full, the scripts that only the old one has are dropped.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_lua::Script;

const GENERATION_BYTES: usize = 8 << 20;

/// About what an entry takes beside its text.
const ENTRY_BYTES: usize = 256;

pub(super) struct Known {
    pub(super) script: Script,
    /// Also while it is being stored.
    pub(super) is_stored: AtomicBool,
}

#[derive(Default)]
pub(super) struct Cache {
    young: HashMap<String, Arc<Known>>,
    old: HashMap<String, Arc<Known>>,
    young_bytes: usize,
}

impl Known {
    pub(super) fn new(script: Script, is_stored: bool) -> Arc<Self> {
        Arc::new(Self { script, is_stored: is_stored.into() })
    }
}

impl Cache {
    pub(super) fn find(&self, sha: &str) -> Option<Arc<Known>> {
        self.young.get(sha).or_else(|| self.old.get(sha)).cloned()
    }

    /// Notes a use. Returns the entry, which may be an earlier one.
    pub(super) fn insert(&mut self, known: &Arc<Known>) -> Arc<Known> {
        let sha = known.script.sha();
        if let Some(known) = self.young.get(sha) {
            return Arc::clone(known);
        }
        let known = self.old.remove(sha).unwrap_or_else(|| Arc::clone(known));
        if self.young_bytes > GENERATION_BYTES {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += ENTRY_BYTES + known.script.text().len();
        self.young.insert(sha.into(), Arc::clone(&known));
        known
    }
}

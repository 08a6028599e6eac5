//! Reading everything again, so that a damaged file is found while other replicas are whole.
//!
//! *Once a week, and when an operator asks*: forget the blocks that memory holds, and count all records anew, a
//! partition at a time. That reads their table files. Then try whether the store would open again. Whoever meets a
//! damaged file notes it.
//!
//! *Upon a damaged file*: write anew each part that it concerns and that can still be read. Only the others have to
//! come from other nodes. The store itself replaces a file of what the node knows of itself.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_protocol::Tick;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;

use super::sync;
use crate::env::{Runtime, Storage};
use crate::task::{Signal, rest, wait};

/// How often everything is read unless somebody asks, in microseconds. A start does so, too.
const EVERY: u64 = 7 * 24 * 60 * 60 * 1_000_000;

/// How often to look whether a damaged file was found, in microseconds.
const MEND_EVERY: u64 = 250_000;

/// Pause after a check that could not be made, in microseconds. The scrub has not ended until it is made.
const RETRY_AFTER: u64 = 5_000_000;

/// A node that keeps its records in files. A simulated one has none.
pub trait Files: Runtime {
    /// Forgets what memory holds of the files, so that they are read again.
    fn forget_blocks(&self) -> impl Future<Output = ()>;
    /// Tries whether all files would open at the next start, and replaces damaged ones that hold no records.
    /// False if it could not be tried.
    fn prepare_next_start(&self) -> impl Future<Output = bool>;
    /// Whether a file of records is known to be damaged.
    fn has_damage(&self) -> bool;
    /// Writes all records of a part anew.
    fn rewrite(&self, part: StoredPart) -> impl Future<Output = Result<(), Refusal>>;
    /// Removes the damaged files that no part needs any more.
    fn remove_damaged(&self) -> impl Future<Output = Result<(), Refusal>>;
}

/// When this node reads everything.
#[derive(Debug, Default)]
pub struct Scrub {
    /// Has it begin at once.
    pub now: Signal,
    /// [`Scrub::began`] plus one, or 0.
    began: AtomicU64,
}

impl Scrub {
    /// When it began to, the last time that it came to the end.
    pub fn began(&self) -> Option<Tick> {
        self.began.load(Ordering::Relaxed).checked_sub(1).map(Tick)
    }
}

/// Reads everything now and then, as long as the node runs.
pub async fn run(node: &impl Files) {
    let scrub = &node.tasks().scrub;
    loop {
        wait(node, scrub.now.raised(), node.now().after(EVERY)).await;
        let began = node.now();
        node.forget_blocks().await;
        for part in node.layout().parts() {
            let began = node.now();
            sync::count(node, part).await;
            rest(node, node.now().since(began)).await;
        }
        while !node.prepare_next_start().await {
            node.sleep_until(node.now().after(RETRY_AFTER)).await;
        }
        scrub.began.store(began.0 + 1, Ordering::Relaxed);
    }
}

/// Keeps what can still be read of damaged files, and removes them once nothing needs them, as long as the node runs.
/// What cannot be read is left without a sum, and the node has it refilled.
pub async fn mend(node: &impl Files) {
    loop {
        node.sleep_until(node.now().after(MEND_EVERY)).await;
        if node.has_damage()
            && let Err(refusal) = rewrite_readable(node).await
        {
            tracing::debug!(%refusal, "a damaged file stays for now");
        }
    }
}

async fn rewrite_readable(node: &impl Files) -> Result<(), Refusal> {
    for part in node.layout().parts() {
        if !node.storage().is_part_damaged(part) || sync::sum(node, part).is_none() {
            continue;
        }
        let began = node.now();
        match node.rewrite(part).await {
            Err(Refusal::Damaged) => sync::count(node, part).await,
            rewritten => rewritten?,
        }
        rest(node, node.now().since(began)).await;
    }
    node.remove_damaged().await
}

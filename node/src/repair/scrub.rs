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

use super::sync;
use crate::env::Disk;
use crate::task::{Signal, rest, wait};
use crate::{Env, Node, replica};

/// How often everything is read unless somebody asks, in microseconds. A start does so, too.
const EVERY: u64 = 7 * 24 * 60 * 60 * 1_000_000;

/// How often to look whether a damaged file was found, in microseconds.
const MEND_EVERY: u64 = 250_000;

/// Pause after a check that could not be made, in microseconds. The scrub has not ended until it is made.
const RETRY_AFTER: u64 = 5_000_000;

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
pub async fn run(node: &Node<impl Env>) {
    let scrub = &node.scrub;
    loop {
        wait(node, scrub.now.raised(), node.now().after(EVERY)).await;
        let began = node.now();
        node.disk.clear_cache().await;
        for part in node.layout().parts() {
            let began = node.now();
            sync::count(node, part).await;
            rest(node, node.now().since(began)).await;
        }
        while !node.disk.check_files().await {
            node.env.sleep_until(node.now().after(RETRY_AFTER)).await;
        }
        scrub.began.store(began.0 + 1, Ordering::Relaxed);
    }
}

/// Keeps what can still be read of damaged files, and removes them once nothing needs them, as long as the node runs.
/// What cannot be read is left without a sum, and the node has it refilled.
pub async fn mend(node: &Node<impl Env>) {
    loop {
        node.env.sleep_until(node.now().after(MEND_EVERY)).await;
        if node.disk.has_damage()
            && let Err(refusal) = rewrite_readable(node).await
        {
            tracing::debug!(%refusal, "a damaged file stays for now");
        }
    }
}

async fn rewrite_readable(node: &Node<impl Env>) -> Result<(), Refusal> {
    for part in node.layout().parts() {
        if !node.disk.is_part_damaged(part) || replica::sum(node, part).is_none() {
            continue;
        }
        let began = node.now();
        match node.disk.rewrite_part(part).await {
            Err(Refusal::Damaged) => sync::count(node, part).await,
            rewritten => rewritten?,
        }
        rest(node, node.now().since(began)).await;
    }
    node.disk.remove_damaged_files(&node.layout().parts()).await
}

//! Scrub: reads all data again, to find a damaged file while the other replicas are intact.
//!
//! *Once a week, and when an operator asks*: clear the block cache and rebuild the Merkle trees, a partition at a time.
//! That reads the table files. Then check that the store would open again. The disk notes each damaged file it meets.
//!
//! *Upon a damaged file*: rewrite each affected part that is still readable. Only the other parts must come from peers.
//! The store itself replaces a file of node metadata.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_protocol::Tick;
use quorate_protocol::replica::Refusal;

use super::sync;
use crate::env::Disk;
use crate::task::{Signal, rest, wait};
use crate::{Env, Node, replica};

/// The interval between scrubs, in microseconds. A start reads all records too.
const EVERY: u64 = 7 * 24 * 60 * 60 * 1_000_000;

/// How often to check whether a damaged file was found, in microseconds.
const REPAIR_EVERY: u64 = 250_000;

/// Pause after a check that could not be made, in microseconds. The scrub has not ended until it is made.
const RETRY_AFTER: u64 = 5_000_000;

/// The trigger and the progress of the scrub.
#[derive(Debug, Default)]
pub struct Scrub {
    /// Starts a scrub at once.
    pub now: Signal,
    /// [`Scrub::began`] plus one, or 0.
    began: AtomicU64,
}

impl Scrub {
    /// When the last completed scrub began.
    pub fn began(&self) -> Option<Tick> {
        self.began.load(Ordering::Relaxed).checked_sub(1).map(Tick)
    }
}

/// Scrubs periodically, as long as the node runs.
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

/// Rewrites the readable parts of damaged files, and removes the files once no part needs them, as long as the node
/// runs. An unreadable part is left without a Merkle hash, and the node has it refilled.
pub async fn repair_damage(node: &Node<impl Env>) {
    loop {
        node.env.sleep_until(node.now().after(REPAIR_EVERY)).await;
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

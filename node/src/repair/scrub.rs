//! Scrub: reads all data again, to find a damaged file while the other replicas are intact.
//!
//! *Once a week, and when an operator asks*: clear the block cache and check the Merkle trees, a partition at a time.
//! That reads the table files. Sweep the pages of each large collection, which restores any that are lost. Then check
//! that the store would open again. The disk notes each damaged file it meets.
//! The schedule and the next part are stored, so a restart neither postpones a scrub nor repeats one.
//!
//! *Upon a damaged file*: rewrite each affected part that is still readable. Only the other parts must come from peers.
//! The store itself replaces a file of node metadata.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_protocol::Tick;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;

use super::sync;
use crate::env::{Disk, ScrubCursor, Tables, Write};
use crate::task::{Signal, rest, wait};
use crate::{Env, Node, replica};

/// The interval between scrubs, in microseconds.
const EVERY: u64 = 7 * 24 * 60 * 60 * 1_000_000;

/// How often to check whether a damaged file was found, in microseconds.
const REPAIR_EVERY: u64 = 250_000;

/// The pause after a check that could not run, in microseconds. The scrub does not end until the check has run.
const RETRY_AFTER: u64 = 5_000_000;

/// How often a scrub stores its progress, in microseconds.
const STORE_EVERY: u64 = 5_000_000;

/// The trigger and the progress of the scrub.
#[derive(Debug, Default)]
pub struct Scrub {
    /// Starts a scrub at once.
    pub now: Signal,
    /// [`Scrub::began`] plus one, or 0.
    began: AtomicU64,
}

impl Scrub {
    /// Returns the time when the last completed scrub began.
    pub fn began(&self) -> Option<Tick> {
        self.began.load(Ordering::Relaxed).checked_sub(1).map(Tick)
    }
}

/// Scrubs periodically, as long as the node runs. `stored` is where the last process was.
pub async fn run(node: &Node<impl Env>, stored: Option<ScrubCursor>) {
    let mut cursor = stored.unwrap_or_else(|| store(node, node.moment().wall_ms(), None));
    loop {
        let is_resumed = cursor.next.is_some();
        if !is_resumed {
            // A time in the future was read from a wrong clock, and must not postpone the scrub.
            let passed = node.moment().wall_ms().abs_diff(cursor.began_ms).saturating_mul(1_000);
            wait(node, node.scrub.now.raised(), node.now().after(EVERY.saturating_sub(passed))).await;
            cursor.began_ms = node.moment().wall_ms();
        }
        let (began, mut stored_at, mut parts) = (node.now(), None, node.layout().parts());
        parts.retain(|part| Some(*part) >= cursor.next);
        parts.sort_unstable();
        node.disk.clear_cache().await;
        for part in parts {
            if stored_at.is_none_or(|at| node.now().since(at) >= STORE_EVERY) {
                (cursor, stored_at) = (store(node, cursor.began_ms, Some(part)), Some(node.now()));
            }
            sync::count(node, part).await;
        }
        super::pages::sweep::each_key(node, false).await;
        while !node.disk.check_files().await {
            node.env.sleep_until(node.now().after(RETRY_AFTER)).await;
        }
        cursor = store(node, cursor.began_ms, None);
        if !is_resumed {
            node.scrub.began.store(began.0 + 1, Ordering::Relaxed);
        }
    }
}

fn store(node: &Node<impl Env>, began_ms: u64, next: Option<StoredPart>) -> ScrubCursor {
    let cursor = ScrubCursor { began_ms, next };
    let _a_restart_repeats_some_parts = node.disk.access(|disk| disk.write(Write::Scrub(cursor)));
    cursor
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

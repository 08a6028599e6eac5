//! Reading everything again, so that a damaged file is found while other replicas are whole.
//!
//! *Once a week, and when an operator asks*: forget the blocks that memory holds, and count all records anew, a
//! partition at a time. That reads their table files. Then try whether the store would open again. Whoever meets a
//! damaged file notes it.
//!
//! *Upon a damaged file*: write anew each part that it concerns and that can still be read. Only the others have to
//! come from other nodes. The store itself replaces a file of what the node knows of itself.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::tasks::{compare, rest};
use quorate_protocol::replica::Refusal;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::store::{Store, StoreError};

/// How often everything is read unless somebody asks. A start does so, too.
const EVERY: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// How often to look whether a damaged file was found.
const MEND_EVERY: Duration = Duration::from_millis(250);

/// When this node reads everything.
#[derive(Default)]
pub(crate) struct Scrub {
    /// Somebody wants it to.
    now: Notify,
    /// When it began to, the last time that it came to the end.
    began: Mutex<Option<Instant>>,
}

impl Scrub {
    /// Has the node read everything at once.
    pub(crate) fn begin(&self) {
        self.now.notify_one();
    }

    /// How long ago it began to, the last time that it came to the end.
    pub(crate) fn ago(&self) -> Option<Duration> {
        self.began.lock().map(|began| began.elapsed())
    }
}

/// Reads everything now and then, as long as the node runs.
pub(crate) async fn run(node: Arc<Node>) {
    loop {
        tokio::select! {
            () = sleep(EVERY) => {}
            () = node.scrub.now.notified() => {}
        }
        let began = Instant::now();
        node.store.forget_blocks();
        for part in node.placement.layout().parts() {
            let began = node.clock.tick();
            compare::count(&*node, part).await;
            rest(&*node, node.clock.tick().since(began)).await;
        }
        match node.blocking(Store::prepare_next_start).await {
            Ok(commit) => drop(commit.await),
            Err(error) => tracing::warn!(%error, "a damaged file is not replaced yet"),
        }
        *node.scrub.began.lock() = Some(began);
    }
}

/// Keeps what can still be read of damaged files, and removes them once nothing needs them, as long as the node runs.
/// What cannot be read is left without a sum, and the node has it refilled.
pub(crate) async fn mend(node: Arc<Node>) {
    loop {
        sleep(MEND_EVERY).await;
        if node.store.has_damage()
            && let Err(error) = rewrite_readable(&node).await
        {
            tracing::debug!(%error, "a damaged file stays for now");
        }
    }
}

async fn rewrite_readable(node: &Node) -> Result<(), StoreError> {
    for part @ (bucket, partition) in node.placement.layout().parts() {
        if !node.store.is_damaged(bucket, partition) || compare::sum(node, part).is_none() {
            continue;
        }
        let began = node.clock.tick();
        match node.blocking(move |store| store.rewrite(part)).await {
            Err(error) if error.refusal() == Refusal::Damaged => compare::count(node, part).await,
            rewritten => rewritten?,
        }
        rest(node, node.clock.tick().since(began)).await;
    }
    node.store.remove_damaged(&node.placement.layout().parts())?.await
}

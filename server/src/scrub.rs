//! Reading everything again, so that a damaged file is found while other replicas are whole.
//!
//! *Once a week, and when an operator asks*: forget the blocks that memory holds, and count all records anew, a
//! partition at a time. That reads their table files. Then try whether the store would open again. Whoever meets a
//! damaged file notes it, and the node has it replaced, or the store itself if the file holds what the node knows of
//! itself.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::tasks::{compare, rest};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::store::Store;

/// How often everything is read unless somebody asks. A start does so, too.
const EVERY: Duration = Duration::from_secs(7 * 24 * 60 * 60);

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

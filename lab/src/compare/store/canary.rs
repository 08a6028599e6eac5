//! Canary keys, which show from outside which nodes answer, and between which nodes writes travel.
//!
//! Each node has a canary key. A client beside the node writes the time into that key, and reads the node's own copy of
//! the other keys. These operations are not in the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_ring::NodeId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::node_at;
use super::proxy::Link;
use super::session::{Access, Op, Reply, Route, Session};
use crate::history::nanos;

/// Pause between two rounds of one client.
const ROUND_EVERY: Duration = Duration::from_millis(150);
/// A node that takes longer does not answer.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// The observations of the canaries so far. Each time is the beginning of a call.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    /// The last read that each node answered.
    pub(super) answered: BTreeMap<NodeId, Instant>,
    /// The last read that each node did not answer.
    pub(super) silent: BTreeMap<NodeId, Instant>,
    /// The last write at one node that another one has shown.
    pub(super) arrived: BTreeMap<Link, Instant>,
    /// Nodes that have acknowledged a write. Only their keys are read.
    writers: BTreeSet<NodeId>,
}

/// The clients work until this is dropped.
#[derive(Debug, Default)]
pub(super) struct Canaries {
    seen: Arc<Mutex<Seen>>,
    clients: JoinSet<()>,
}

impl Canaries {
    pub(super) fn start(access: &Access, prefix: &str) -> Self {
        let (mut canaries, zero) = (Self::default(), Instant::now());
        for at in 0..access.addresses.len() {
            let session = Session::new(access, at, ANSWER_MAX);
            canaries.clients.spawn(probe(session, node_at(at), prefix.to_owned(), zero, Arc::clone(&canaries.seen)));
        }
        canaries
    }

    pub(super) fn seen(&self) -> Seen {
        self.seen.lock().clone()
    }
}

async fn probe(mut session: Session, node: NodeId, prefix: String, zero: Instant, seen: Arc<Mutex<Seen>>) {
    let key = |node: NodeId| format!("{prefix}canary-{node}");
    loop {
        let value = nanos(zero.elapsed()).to_string();
        if session.call(Op::Write { value: &value }, &key(node), Route::Local).await.is_ok() {
            seen.lock().writers.insert(node);
        }
        let (begin, writers) = (Instant::now(), seen.lock().writers.clone());
        let mut answers = !writers.is_empty();
        for writer in writers {
            let Ok(Reply::Ok(value)) = session.call(Op::Read, &key(writer), Route::Local).await else {
                seen.lock().silent.insert(node, begin);
                answers = false;
                break;
            };
            if let Some(written) = value.and_then(|value| value.parse().ok()) {
                seen.lock().arrived.insert((writer, node), zero + Duration::from_nanos(written));
            }
        }
        if answers {
            seen.lock().answered.insert(node, begin);
        }
        sleep(ROUND_EVERY).await;
    }
}

//! Deferred requests: a queue for the coordinator's requests to its own replica that must wait for the disk.
//!
//! Such a request waits until its key's [record](crate::replica::loading) is loaded. To the operation that looks like a
//! delayed message, so the operation asks other replicas meanwhile. A step of an operation also waits here while the
//! [pages](crate::replica::pages) of a large collection are fetched.

use std::sync::Mutex;

use futures::StreamExt;
use futures::channel::mpsc;
use quorate_protocol::Tick;
use quorate_protocol::machine::Input;
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{Mint, Refusal, ReplicaReply, ReplicaRequest};

use super::operation::{AfterSync, OperationId};
use super::shards::{deliver, resume};
use crate::env::Disk;
use crate::replica::loading::Load;
use crate::replica::pages::fetch::Fetcher;
use crate::replica::{self, Served};
use crate::task::{lock, wait};
use crate::{Env, Node};

/// Requests that wait for records, beyond which the coordinator adds none.
const WAITING_MAX: usize = 65_536;

type Waiting = (Work, OperationId, Tick);

/// The deferred work that an operation waits for.
#[derive(Debug)]
pub(super) enum Work {
    /// A request to the local replica, perhaps after its record is loaded.
    Request(Key, Option<Load>, ReplicaRequest),
    /// A step that waits for its pages to be fetched. Each operation has at most a few such steps.
    Pages(Key, Box<Faulted>),
}

/// A step that has missed pages.
#[derive(Debug)]
pub(super) struct Faulted {
    pub(super) fetcher: Fetcher,
    /// The write that was about to get a dot. `None` means that the interrupted step was a proposer's.
    pub(super) mint: Option<Box<Mint>>,
}

/// The queue to the task that serves deferred requests.
#[derive(Debug)]
pub(crate) struct Deferred(mpsc::UnboundedSender<Waiting>, Mutex<Option<mpsc::UnboundedReceiver<Waiting>>>);

impl Default for Deferred {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded();
        Self(sender, Mutex::new(Some(receiver)))
    }
}

/// Defers a request, at most until a deadline. If the request is refused, returns the refusal as an input for the
/// operation.
pub(super) fn defer(node: &Node<impl Env>, waiting: Waiting) -> Option<Input> {
    let is_taken = (node.loads.count() <= WAITING_MAX || matches!(waiting.0, Work::Pages(..)))
        && node.deferred.0.unbounded_send(waiting).is_ok();
    (!is_taken).then(|| Input::Reply { from: node.me(), reply: ReplicaReply::Refused(Refusal::Overloaded) })
}

/// Serves deferred requests, as long as the node runs.
pub async fn run_deferred(node: &Node<impl Env>) {
    let Some(queue) = lock(&node.deferred.1).take() else { return };
    queue.for_each_concurrent(None, |waiting| serve(node, waiting)).await;
}

async fn serve(node: &Node<impl Env>, (work, operation, deadline): Waiting) {
    let (key, mut load, request) = match work {
        Work::Request(key, load, request) => (key, load, request),
        Work::Pages(key, mut faulted) => {
            let fetched = Box::pin(faulted.fetcher.fetch_until(node, key.stored(), deadline)).await;
            return resume(node, operation, *faulted, fetched);
        }
    };
    let is_loaded = if let Some(load) = &mut load { wait(node, load.wait(node), deadline).await } else { true };
    let mut served =
        if is_loaded { replica::serve(node, key.stored(), &request, false) } else { Served::refused(Refusal::Expired) };
    drop(load);
    if served.lacks_pages {
        served = Box::pin(replica::serve_fetching(node, (key.stored(), &request), false, deadline)).await;
    }
    let Served { reply, after, .. } = served;
    let synced = if let Some(seq) = after { node.disk.durable(seq).await } else { Ok(()) };
    if !super::effects::is_notice(&request) {
        deliver(node, operation, AfterSync::Reply(reply).input(node.me(), synced));
    }
}

//! Deferred requests: those of this node's coordinator to its own replica that wait for a
//! [record](crate::replica::loading). To the operation that is a delayed message, so it asks other replicas meanwhile.

use std::sync::Mutex;

use futures::StreamExt;
use futures::channel::mpsc;
use quorate_protocol::Tick;
use quorate_protocol::machine::Input;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};

use super::deliver;
use super::operation::{AfterSync, OperationId};
use crate::env::Disk;
use crate::replica::loading::Load;
use crate::replica::{self, Served};
use crate::task::{lock, wait};
use crate::{Env, Node};

/// Requests that wait for records, beyond which the coordinator adds none.
const WAITING_MAX: usize = 65_536;

type Waiting = (Load, ReplicaRequest, OperationId, Tick);

/// The queue to the task that serves them.
#[derive(Debug)]
pub(crate) struct Deferred(mpsc::UnboundedSender<Waiting>, Mutex<Option<mpsc::UnboundedReceiver<Waiting>>>);

impl Default for Deferred {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded();
        Self(sender, Mutex::new(Some(receiver)))
    }
}

/// Defers a request, at most until a deadline. Returns the operation's input if it is refused.
pub(super) fn defer(node: &Node<impl Env>, waiting: Waiting) -> Option<Input> {
    let is_taken = node.loads.count() <= WAITING_MAX && node.deferred.0.unbounded_send(waiting).is_ok();
    (!is_taken).then(|| Input::Reply { from: node.me(), reply: ReplicaReply::Refused(Refusal::Overloaded) })
}

/// Serves deferred requests, as long as the node runs.
pub async fn run_deferred(node: &Node<impl Env>) {
    let Some(queue) = lock(&node.deferred.1).take() else { return };
    queue.for_each_concurrent(None, |waiting| serve(node, waiting)).await;
}

async fn serve(node: &Node<impl Env>, (mut load, request, operation, deadline): Waiting) {
    let Served { reply, after, .. } = match wait(node, load.wait(node), deadline).await {
        true => replica::serve(node, &load.key, &request, false),
        false => Served::refused(Refusal::Expired),
    };
    drop(load);
    let synced = if let Some(seq) = after { node.disk.durable(seq).await } else { Ok(()) };
    if !super::effects::is_notice(&request) {
        deliver(node, operation, AfterSync::Reply(reply).input(node.me(), synced));
    }
}

//! Best-effort FIFO broadcast of published messages.
//!
//! **Rules.**
//! - Each peer has an outbox, with one batch under way. No batch is sent twice.
//! - *Upon a batch with a lower number than the last*: drop it. It has timed out, and a later one has overtaken it.
//! - A publisher waits for the answers, which is its backpressure. It does not wait for a peer that has owed an answer
//!   for [`PATIENCE`]. The messages for that peer are dropped once its outbox is full.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Message;
use super::channels::Publication;
use crate::redis::engine::Gateway;

const PATIENCE: Duration = Duration::from_secs(1);

/// The time after which the sending of a batch is given up.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A batch of this size takes no further message.
const BATCH_BYTES: usize = 256 << 10;

/// Most bytes that wait for a stalled peer. For any other, the publishers wait and hold that memory.
const OUTBOX_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Links {
    /// Distinguishes this process from the earlier processes of its node.
    run: u64,
    outboxes: Mutex<HashMap<NodeId, Outbox>>,
    /// The run and the number of each peer's last batch.
    received: Mutex<HashMap<NodeId, (u64, u64)>>,
}

#[derive(Default)]
struct Outbox {
    /// The queued publications, each with the publisher that waits for its count of subscribers.
    queued: VecDeque<(Publication, Option<oneshot::Sender<u64>>)>,
    bytes: usize,
    batches: u64,
    /// Whether a task is emptying the outbox.
    is_sending: bool,
    is_stalled: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch {
    run: u64,
    number: u64,
    publications: Vec<Publication>,
}

impl Default for Links {
    fn default() -> Self {
        Self { run: rand::random(), outboxes: Mutex::default(), received: Mutex::default() }
    }
}

/// Sends a publication at once. The returned future counts the receivers.
pub(crate) fn send(gateway: &Arc<Gateway>, publication: &Publication) -> impl Future<Output = u64> + use<> {
    let (mut count, mut answers) = (publication.deliver(gateway), Vec::new());
    for peer in gateway.node.gateway_peers() {
        let mut outboxes = gateway.channels.links.outboxes.lock();
        let (outbox, (answer, answered)) = (outboxes.entry(peer).or_default(), oneshot::channel());
        if outbox.is_stalled && outbox.bytes >= OUTBOX_BYTES_MAX {
            continue;
        }
        outbox.bytes += publication.bytes();
        outbox.queued.push_back((publication.clone(), (!outbox.is_stalled).then_some(answer)));
        answers.push(answered);
        if !std::mem::replace(&mut outbox.is_sending, true) {
            let gateway = Arc::clone(gateway);
            tokio::spawn(async move { gateway.node.until_stopped(empty_outbox(&gateway, peer)).await });
        }
    }
    async move {
        for answered in answers {
            count += answered.await.unwrap_or(0);
        }
        count
    }
}

/// Sends, and waits only if the outboxes fill up.
pub(crate) async fn send_unanswered(gateway: &Arc<Gateway>, publication: &Publication) {
    let sent = send(gateway, publication);
    if gateway.channels.links.outboxes.lock().values().any(|outbox| outbox.bytes > BATCH_BYTES) {
        sent.await;
    }
}

async fn empty_outbox(gateway: &Gateway, peer: NodeId) {
    let links = &gateway.channels.links;
    while let Some((batch, mut publishers)) = links.next_batch(peer) {
        let mut asked = gateway.node.ask_gateway(peer, Message::Publish(batch).encoded(), TIMEOUT);
        let answer = match timeout(PATIENCE, &mut asked).await {
            Ok(answer) => answer,
            Err(_) => {
                links.set_stalled(peer, true);
                publishers.clear();
                asked.await
            }
        };
        let Some(answer) = answer else { continue };
        links.set_stalled(peer, false);
        for (publisher, count) in
            publishers.into_iter().zip(postcard::from_bytes::<Vec<u64>>(&answer).unwrap_or_default())
        {
            let _may_have_left = publisher.map(|publisher| publisher.send(count));
        }
    }
}

impl Links {
    /// Takes the next batch from the outbox for `peer`. If there is none, the task of the outbox must end.
    fn next_batch(&self, peer: NodeId) -> Option<(Batch, Vec<Option<oneshot::Sender<u64>>>)> {
        let mut outboxes = self.outboxes.lock();
        let (outbox, mut bytes, mut count) = (outboxes.get_mut(&peer)?, 0, 0);
        while let Some((publication, _)) = outbox.queued.get(count).filter(|_| bytes < BATCH_BYTES) {
            (bytes, count) = (bytes + publication.bytes(), count + 1);
        }
        let (publications, publishers) = outbox.queued.drain(..count).unzip();
        outbox.bytes -= bytes;
        outbox.batches += 1;
        outbox.is_sending = count > 0;
        // An idle outbox would not learn that its peer is back.
        outbox.is_stalled &= count > 0;
        (count > 0).then_some((Batch { run: self.run, number: outbox.batches, publications }, publishers))
    }

    fn set_stalled(&self, peer: NodeId, is_stalled: bool) {
        let mut outboxes = self.outboxes.lock();
        let outbox = outboxes.entry(peer).or_default();
        outbox.is_stalled = is_stalled;
        if is_stalled {
            outbox.queued.iter_mut().for_each(|(_, publisher)| *publisher = None);
        }
    }
}

impl Batch {
    /// Returns the number of receivers of each message.
    pub(crate) fn deliver(&self, gateway: &Gateway, from: NodeId) -> Vec<u64> {
        let mut received = gateway.channels.links.received.lock();
        if received.get(&from).is_some_and(|(run, number)| *run == self.run && *number >= self.number) {
            return Vec::new();
        }
        received.insert(from, (self.run, self.number));
        self.publications.iter().map(|publication| publication.deliver(gateway)).collect()
    }
}

//! Request batching: moves requests from a link's queue onto its connection, and delivers the answers.
//!
//! A message costs both sides more than its requests do. So the task yields before it sends one, up to [`YIELDS_MAX`]
//! times, as long as each yield brings more requests. On an idle node no other task is ready, and a request leaves at
//! once. The busier the node, the longer a yield takes, and the more requests share a message. Answers and heartbeats
//! end a yield early, and are handled after it. While yields bring nothing, the task skips most of them: the next round
//! of a busy key must not wait until the answers of the last one are written.
//!
//! A notification needs no answer. It goes with the next message, or alone after [`NOTIFY_WITHIN`].
//! Requests whose answers wait for the disk go in other messages than those whose answers do not.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::Tick;
use quorate_protocol::membership::incarnation::Position;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_rpc::delay::{Exchange, Ways};
use quorate_rpc::kv::PeerTrouble;
use quorate_rpc::tarpc::client::RpcError;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::connection::context;
use super::heartbeat::{Beat, Heartbeat, beat};
use super::{Connection, Link, Queued, ReplyTo};
use crate::membership::layout;
use crate::node::Server;
use crate::wire::{CALLS_MAX, Calls, PeerChannel, PeerRequest, PeerResponse, Pong, ReplicaCall};

/// How much longer a message may take than the operations in it: their own deadlines come first, and say that a silent
/// peer timed out rather than that it is down.
const MESSAGE_SLACK: Duration = Duration::from_millis(200);

/// Most bytes of keys and values in one message; a single request may be larger. Far below the frame limit, so that no
/// message is refused for its length, and small enough that reads behind it do not wait long.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Most messages under way to one peer. Beyond, requests wait in the queue, whose end says `Overloaded`.
const MESSAGES_MAX: usize = 256;

/// Most yields before a message is sent.
const YIELDS_MAX: usize = 3;

/// After so many messages in a row for which yielding brought nothing, only one in [`TRY_AGAIN_EVERY`] waits.
const IN_VAIN_MAX: u64 = 8;
const TRY_AGAIN_EVERY: u64 = 16;

/// Longest delay of a notification that a state was chosen, which eventual reads then show.
const NOTIFY_WITHIN: Duration = Duration::from_millis(2);

/// What became of one message.
enum Sent {
    /// It was answered, by a replica whose data directory holds this much.
    Answered(Position),
    /// It timed out or was refused. The connection still works.
    Failed,
    /// The connection is gone.
    Broken,
}

/// Serves a connection until it breaks; returns why. Requests in flight then are answered with `PeerDown`.
pub(super) async fn run(
    server: &Arc<Server>,
    link: &Link,
    connection: &Connection,
    queue: &mut mpsc::Receiver<Queued>,
) -> PeerTrouble {
    let config = &server.config.peer;
    let mut heartbeat = Heartbeat::new(config.heartbeat_interval, Arc::clone(&connection.signs));
    let timeout = || Duration::from_micros(link.member.detector().timeout_micros());
    let mut pings = FuturesUnordered::new();
    let mut ways = Ways::new(Instant::now());
    let mut messages = FuturesUnordered::new();
    let mut waiting = Vec::with_capacity(config.batch_max);
    let (mut notifications, mut yields) = (Notifications::default(), Yields::default());
    let mut layouts = server.layout_changed.subscribe();
    let begin = |batch: Batch| {
        server.metrics.messages.inc();
        server.metrics.replica_requests.inc_by(batch.calls.len() as u64);
        send(server, link, &connection.channel, batch)
    };
    loop {
        let has_capacity = messages.len() < MESSAGES_MAX;
        tokio::select! {
            received = queue.recv_many(&mut waiting, config.batch_max), if has_capacity => {
                if received == 0 {
                    return PeerTrouble::Broken;
                }
                yields.gather(queue, &mut waiting, config.batch_max).await;
                if !link.is_up() {
                    // Their operations saw the peer up a moment ago. Dropping them delivers `PeerDown`.
                    waiting.clear();
                }
                notifications.set_aside(&mut waiting, config.batch_max);
                messages.extend(batches(&mut waiting, server.node.now()).into_iter().map(begin));
            }
            () = sleep_until(notifications.due), if has_capacity && !notifications.requests.is_empty() => {
                messages.extend(batches(&mut notifications.requests, server.node.now()).into_iter().map(begin));
            }
            Some(sent) = messages.next() => match sent {
                Sent::Answered(position) => {
                    heartbeat.heard();
                    server.node.storage.peers.note_position(link.member.id, connection.incarnation, position);
                }
                Sent::Failed => {}
                Sent::Broken => return PeerTrouble::Broken,
            },
            had_sign = heartbeat.due() => {
                let (now, sync_now) = (server.node.now(), &server.node.sync_now);
                let detector = link.change(Some(PeerTrouble::Silent), |it| it.beat(now, had_sign, sync_now));
                if detector.is_silent() {
                    messages.clear();
                }
                if detector.needs_new_connection() {
                    return PeerTrouble::Silent;
                }
                if pings.is_empty() {
                    pings.push(beat(connection.calls.clone(), link.heartbeat_header(server), timeout()));
                }
            }
            Ok(()) = layouts.changed() => if link.is_successor(server) {
                // Send the layout at once. Until the peer has it, it accepts stale requests and has its own refused.
                pings.push(beat(connection.calls.clone(), link.header(server), timeout()));
            },
            Some(outcome) = pings.next() => match outcome {
                Beat::Heard(pong, exchange) => {
                    heartbeat.heard();
                    server.metrics.peer_delays(link.member.id, ways.measure(&exchange));
                    hear_beat(server, link, connection, &pong, &exchange).await;
                }
                Beat::Missed => {}
                Beat::Broken => return PeerTrouble::Broken,
            },
        }
    }
}

/// A peer has answered a heartbeat.
async fn hear_beat(server: &Arc<Server>, link: &Link, connection: &Connection, pong: &Pong, exchange: &Exchange) {
    link.rtt_micros.store(exchange.round_trip_micros(), Ordering::Relaxed);
    link.member.measured(exchange.round_trip_micros());
    server.node.storage.peers.note_position(link.member.id, connection.incarnation, pong.header.position);
    let _answers_count = layout::hear(server, link.member.id, &pong.header).await;
    connection.clock.lock().hear(Tick(pong.tick), server.node.now());
    let ahead_ms =
        server.node.clock().hear(link.member.id, pong.wall_ms, exchange.round_trip_micros(), server.node.moment());
    if let Some(ahead_ms) = ahead_ms {
        tracing::warn!(
            ahead_ms,
            "the clock of this machine disagrees with those of most nodes, whose time is used: set it"
        );
    }
    link.answered(connection.incarnation, &server.node.sync_now);
}

#[derive(Default)]
struct Yields {
    /// Messages since a yield has brought a request.
    in_vain: u64,
}

impl Yields {
    /// Yields, and collects the requests that arrive meanwhile.
    async fn gather<T>(&mut self, queue: &mut mpsc::Receiver<T>, waiting: &mut Vec<T>, count_max: usize) {
        self.in_vain += 1;
        if self.in_vain > IN_VAIN_MAX && !self.in_vain.is_multiple_of(TRY_AGAIN_EVERY) {
            return;
        }
        for _ in 0..YIELDS_MAX {
            let before = waiting.len();
            if before >= count_max {
                return;
            }
            yield_now().await;
            while waiting.len() < count_max
                && let Ok(more) = queue.try_recv()
            {
                waiting.push(more);
            }
            if waiting.len() == before {
                return;
            }
            self.in_vain = 0;
        }
    }
}

/// Notifications waiting for a message.
struct Notifications {
    requests: Vec<Queued>,
    /// When the first of them must go.
    due: Instant,
}

impl Default for Notifications {
    fn default() -> Self {
        Self { requests: Vec::new(), due: Instant::now() }
    }
}

impl Notifications {
    /// Takes notifications out of `waiting`. Puts them back if it holds another kind of request, or if there are
    /// `count_max` of them.
    fn set_aside(&mut self, waiting: &mut Vec<Queued>, count_max: usize) {
        let has_company = waiting.iter().any(|outgoing| outgoing.reply.is_awaited());
        if has_company || waiting.len() + self.requests.len() >= count_max {
            // Ahead of the others: a read that comes after a write finds it chosen.
            waiting.splice(..0, self.requests.drain(..));
        } else if !waiting.is_empty() {
            if self.requests.is_empty() {
                self.due = Instant::now() + NOTIFY_WITHIN;
            }
            self.requests.append(waiting);
        }
    }
}

/// The requests of one message.
#[derive(Default)]
struct Batch {
    calls: Vec<ReplicaCall>,
    replies: Vec<ReplyTo>,
    bytes: usize,
}

/// Splits what waits into messages of requests that wait for nothing, for a disk read and for a sync, none above
/// [`MESSAGE_BYTES_MAX`] unless it holds one request.
fn batches(waiting: &mut Vec<Queued>, now: Tick) -> Vec<Batch> {
    let (mut batches, mut quick_and_slow) = (Vec::new(), <[Batch; 3]>::default());
    let count = waiting.len();
    for (index, Queued { mut call, deadline, reply, is_cold }) in waiting.drain(..).enumerate() {
        let (batch, more) =
            (&mut quick_and_slow[if call.request.is_slow() { 2 } else { usize::from(is_cold) }], call.bytes());
        if !batch.calls.is_empty() && (batch.bytes + more > MESSAGE_BYTES_MAX || batch.calls.len() == CALLS_MAX) {
            batches.push(std::mem::take(batch));
        }
        call.micros_left = deadline.since(now);
        batch.calls.reserve_exact(count - index);
        batch.replies.reserve_exact(count - index);
        batch.calls.push(call);
        batch.replies.push(reply);
        batch.bytes += more;
    }
    batches.extend(quick_and_slow.into_iter().filter(|batch| !batch.calls.is_empty()));
    batches.sort_by_key(|batch| batch.calls[0].request.is_slow());
    batches
}

async fn send(server: &Arc<Server>, link: &Link, channel: &PeerChannel, Batch { calls, replies, .. }: Batch) -> Sent {
    let within = Duration::from_micros(calls.iter().map(|call| call.micros_left).max().unwrap_or(0)) + MESSAGE_SLACK;
    match channel.call(context(within), PeerRequest::Replica { calls: Calls(calls), header: link.header(server) }).await
    {
        Ok(PeerResponse::Replica(answers)) => {
            // Before the answers: they may be refusals of what was asked by an earlier layout.
            let _answers_count = layout::hear(server, link.member.id, &answers.header).await;
            for (reply, answer) in replies.into_iter().zip(answers.replies) {
                reply.answer(answer);
            }
            Sent::Answered(answers.header.position)
        }
        // No answer to what was asked.
        Ok(_) => Sent::Broken,
        // Their operations have ended already.
        Err(RpcError::DeadlineExceeded) => Sent::Failed,
        // The peer has too many calls of this connection: this message's trouble, not the connection's.
        Err(RpcError::Server(_)) => {
            replies.into_iter().for_each(ReplyTo::overloaded);
            Sent::Failed
        }
        // Too long for a frame.
        Err(RpcError::Send(_)) => {
            for reply in replies {
                reply.answer(ReplicaReply::Refused(Refusal::TooLarge));
            }
            Sent::Failed
        }
        Err(RpcError::Shutdown | RpcError::Channel(_)) => Sent::Broken,
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::limits::VALUE_BYTES_MAX;
    use quorate_protocol::membership::incarnation::IncarnationId;
    use quorate_protocol::membership::remote_clock::RemoteClock;
    use quorate_protocol::replica::ReplicaRequest;
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{Actor, Body, BucketId, Context, Dot, KeyEpoch, Siblings, Version};
    use tokio::io::{AsyncReadExt, duplex};
    use tokio::time::sleep;

    use super::*;
    use crate::net::links::connection::connection;
    use crate::tests::{N1, N2, TestCluster};

    /// A write of one of the largest values.
    fn large(server: &Server) -> Queued {
        let dot = Dot { actor: Actor::Node { node: N1, epoch: KeyEpoch(1) }, n: 1 };
        let version = Version { body: Body::Value(vec![0; VALUE_BYTES_MAX].into()), hlc: Hlc(1), op: None };
        let request =
            ReplicaRequest::Replicate { strict: None, delta: Siblings::delta(Context::empty(), dot, version) };
        let call = ReplicaCall { bucket: BucketId(0), key: "k".into(), micros_left: 0, request };
        Queued { call, deadline: server.node.now().after(60_000_000), reply: ReplyTo::new(N2, None), is_cold: false }
    }

    /// A read once overtook the news that the write before it was chosen.
    #[tokio::test]
    async fn what_was_set_aside_goes_first() {
        let n1 = TestCluster::of(1, &[]).await.start(N1);
        let (mut notifications, mut waiting) = (Notifications::default(), Vec::new());
        for deadline in [Tick(1), Tick(2)] {
            waiting.push(Queued { deadline, ..large(&n1.server) });
            notifications.set_aside(&mut waiting, 2);
        }
        assert!(waiting.iter().map(|outgoing| outgoing.deadline).eq([Tick(1), Tick(2)]));
    }

    /// Large values once kept a healthy peer busy for longer than the time-out. Its answer to the heartbeat was still
    /// to come, behind them, and it was declared down.
    #[tokio::test(start_paused = true)]
    async fn a_peer_that_reads_large_messages_slowly_is_up_and_one_that_stops_is_down_in_time() {
        const PIECE_BYTES: usize = 64 << 10;
        let mut cluster = TestCluster::of(2, &[]).await;
        let n1 = cluster.start(N1);
        let server = &n1.server;
        let link = server.links.peer(N2).expect("a member");
        link.answered(IncarnationId(1), &server.node.sync_now);
        let (near, mut far) = duplex(PIECE_BYTES);
        let connection = connection(
            server,
            N2,
            (IncarnationId(1), quorate_protocol::ProtocolVersion::NEWEST),
            Box::new(near),
            RemoteClock::new(Tick(0), server.node.now()),
        );
        let (sender, mut queue) = mpsc::channel(8);
        (0..8).for_each(|_| sender.try_send(large(server)).unwrap_or_else(|_| panic!("room")));
        let slow_reader = async {
            let mut piece = vec![0; PIECE_BYTES];
            for _ in 0..50 {
                far.read_exact(&mut piece).await.expect("there is more");
                assert!(link.is_up());
                // waits for: its next read, less than a heartbeat later
                sleep(server.config.peer.heartbeat_interval * 4 / 5).await;
            }
            let stopped = Instant::now();
            link.watch().wait_for(|up| !up).await.expect("the node runs");
            stopped.elapsed()
        };
        let noticed_after = tokio::select! {
            after = slow_reader => after,
            trouble = run(server, &link, &connection, &mut queue) => panic!("{trouble}"),
        };
        let config = &server.config.peer;
        assert!(noticed_after <= config.heartbeat_timeout + config.heartbeat_interval, "{noticed_after:?}");
    }

    #[tokio::test]
    async fn a_message_waits_for_company_a_few_turns_and_takes_no_more_than_fits() {
        let (sender, mut queue) = mpsc::channel(64);
        let (mut waiting, mut yields) = (vec![0], Yields::default());
        yields.gather(&mut queue, &mut waiting, 64).await;
        assert_eq!(waiting, [0], "nobody else is ready");

        let producer = sender.clone();
        tokio::spawn(async move {
            for n in 1..=10 {
                producer.try_send(n).expect("room");
                yield_now().await;
            }
        });
        yields.gather(&mut queue, &mut waiting, 64).await;
        assert_eq!(waiting.len(), 1 + YIELDS_MAX, "one a turn");

        while queue.recv().await != Some(10) {}
        (1..=3).for_each(|n| sender.try_send(n).expect("room"));
        let mut waiting = vec![0];
        yields.gather(&mut queue, &mut waiting, 2).await;
        assert_eq!((waiting, queue.len()), (vec![0, 1], 2));
    }

    #[tokio::test]
    async fn messages_stop_waiting_while_nobody_comes_and_wait_again_once_somebody_does() {
        let ((sender, mut queue), mut yields) = (mpsc::channel(1), Yields::default());
        for _ in 0..IN_VAIN_MAX {
            yields.gather(&mut queue, &mut vec![()], 64).await;
        }
        let mut shared = Vec::new();
        for _ in IN_VAIN_MAX..TRY_AGAIN_EVERY + 2 {
            let (_one_may_wait_already, mut waiting) = (sender.try_send(()), vec![()]);
            yields.gather(&mut queue, &mut waiting, 64).await;
            shared.push(waiting.len() > 1);
        }
        assert_eq!(shared, [false, false, false, false, false, false, false, true, true, true]);
    }
}

//! The pump: the task that owns the stream of a [`Socket`]. It sends what is queued there, and delivers the answers.
//!
//! **Promise.** Each request is answered once: by the peer, or by a failure when it expires or the pump ends. The pump
//! reads answers also while the socket is full. A message that is given up before it is written never leaves.
//!
//! The messages are tarpc's, but tarpc's client is not used: it would add a second task, and a span, a timer and two
//! channels to each message.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use foldhash::HashMap;
use futures::{SinkExt, StreamExt};
use quorate_node::message::NoAnswer;
use quorate_protocol::Tick;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use quorate_rpc::net::Stream;
use quorate_rpc::tarpc::{ClientMessage, Response};
use quorate_rpc::transport::{Transport, framed_under};
use tokio::sync::oneshot;

use super::batching::{Batch, Notifications, Yields, batches};
use super::heartbeat::Signs;
use super::socket::{Answer, Job, MESSAGES_MAX, Queued, Socket};
use super::{Link, ReplyTo};
use crate::membership::layout;
use crate::net::counted::Sent;
use crate::net::faults::Faulty;
use crate::node::Server;
use crate::wire::{Calls, PeerRequest, PeerResponse, Replies};

/// How much longer a message may take than the operations in it: their own deadlines come first, and say that a silent
/// peer timed out rather than that it is down.
const SLACK_MICROS: u64 = 200_000;

type Message = ClientMessage<PeerRequest>;

struct Pump {
    server: Arc<Server>,
    link: Arc<Link>,
    incarnation: IncarnationId,
    socket: Arc<Socket>,
    stream: Faulty<Transport<Response<PeerResponse>, Message, Stream, Arc<Signs>>, Message>,
    /// The requests of the next messages.
    taken: Vec<Queued>,
    notifications: Notifications,
    unsent: VecDeque<Message>,
    /// Messages with replica requests, by id, each with the time at which it expires.
    batches: VecDeque<(u64, Tick, Vec<ReplyTo>)>,
    calls: HashMap<u64, oneshot::Sender<Answer>>,
}

/// Starts a pump on a stream whose handshake is done. The pump runs until the stream breaks, or the socket is closed.
pub(super) fn start(server: Arc<Server>, link: Arc<Link>, incarnation: IncarnationId, stream: Stream) -> Arc<Socket> {
    let socket = Arc::new(Socket::new(server.config.peer.queue_max));
    let stream = framed_under(stream, Arc::clone(&socket.signs));
    let stream = Faulty::new(stream, server.faults.link(link.member.id), Sent::new(&server.metrics));
    let (taken, notifications, unsent, batches, calls) = Default::default();
    let pump = Pump {
        server,
        link,
        incarnation,
        socket: Arc::clone(&socket),
        stream,
        taken,
        notifications,
        unsent,
        batches,
        calls,
    };
    tokio::spawn(pump.run());
    socket
}

impl Drop for Pump {
    fn drop(&mut self) {
        self.socket.close();
        self.socket.take_jobs();
        self.socket.take_requests(&mut self.taken, usize::MAX);
        self.socket.ended.cancel();
    }
}

impl Pump {
    async fn run(mut self) {
        let (socket, mut yields, batch_max) =
            (Arc::clone(&self.socket), Yields::default(), self.server.config.peer.batch_max);
        loop {
            if let Err(error) = poll_fn(|cx| self.poll(cx)).await {
                return tracing::debug!(peer = %self.link.member.id, %error, "connection ended");
            }
            yields.gather(|| socket.waiting(), batch_max).await;
            socket.take_requests(&mut self.taken, batch_max);
            if !self.link.is_up() {
                // The operations of these requests saw the peer up a moment ago. Dropping the requests delivers
                // `PeerDown`.
                self.taken.clear();
            }
            self.notifications.set_aside(&mut self.taken, batch_max);
        }
    }

    /// Works on the socket until there are further replica requests.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (jobs, false) = self.socket.take_jobs() else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        jobs.into_iter().for_each(|job| self.run_job(job));
        self.notifications.take_due(cx, &mut self.taken);
        if !self.taken.is_empty() {
            let now = self.server.node.now();
            batches(&mut self.taken, now).into_iter().for_each(|batch| self.begin(batch, now));
        }
        self.write(cx)?;
        while let Poll::Ready(response) = self.stream.poll_next_unpin(cx) {
            self.receive(response.ok_or(io::ErrorKind::UnexpectedEof)??)?;
        }
        self.socket.poll_requests(cx, self.batches.len() < MESSAGES_MAX).map(Ok)
    }

    fn run_job(&mut self, job: Job) {
        match job {
            Job::Call(request, caller) => {
                self.calls.insert(request.id, caller);
                self.unsent.push_back(Message::Request(*request));
            }
            Job::Forget { id, is_cancelled } => _ = self.calls.remove(&id).inspect(|_| self.withdraw(id, is_cancelled)),
            Job::Expire(by) => {
                while let Some(&(id, ..)) = self.batches.iter().find(|(_, expires, _)| *expires <= by) {
                    self.withdraw(id, true);
                    self.take_batch(id);
                }
            }
        }
    }

    fn withdraw(&mut self, id: u64, is_cancelled: bool) {
        if let Some(index) = self.unsent.iter().position(|message| id_of(message) == Some(id)) {
            self.unsent.remove(index);
        } else if is_cancelled {
            self.unsent.push_back(Message::Cancel { trace_context: Default::default(), request_id: id });
        }
    }

    fn begin(&mut self, Batch { calls, replies, span, .. }: Batch, now: Tick) {
        self.server.metrics.messages.inc();
        self.server.metrics.replica_requests.inc_by(calls.len() as u64);
        let micros = calls.iter().map(|call| call.micros_left).max().unwrap_or(0).saturating_add(SLACK_MICROS);
        let message = PeerRequest::Replica { calls: Calls(calls), header: self.link.header(&self.server) };
        let mut request = self.socket.request(message, Duration::from_micros(micros));
        span.inspect(|span| request.context.trace_context = span.context());
        self.batches.push_back((request.id, now.after(micros), replies));
        self.unsent.push_back(Message::Request(request));
    }

    fn take_batch(&mut self, id: u64) -> Option<Vec<ReplyTo>> {
        let index = self.batches.binary_search_by_key(&id, |(id, ..)| *id).ok()?;
        self.batches.remove(index).map(|(.., replies)| replies)
    }

    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.unsent.is_empty() && self.stream.poll_ready_unpin(cx)?.is_ready() {
            let message = self.unsent.pop_front().expect("there is one");
            if let (Some(id), Err(_too_long_for_a_frame)) = (id_of(&message), self.stream.start_send_unpin(message)) {
                self.refuse(id, &Refusal::TooLarge);
            }
        }
        let _it_wakes_the_task = self.stream.poll_flush_unpin(cx)?;
        Ok(())
    }

    /// Fails a message that the peer has not served. The connection still works.
    fn refuse(&mut self, id: u64, refusal: &Refusal) {
        if let Some(caller) = self.calls.remove(&id) {
            let _it_may_have_left = caller.send(Err(NoAnswer::Overloaded));
        }
        self.take_batch(id).into_iter().flatten().for_each(|to| to.answer(ReplicaReply::Refused(refusal.clone())));
    }

    fn receive(&mut self, Response { request_id: id, message }: Response<PeerResponse>) -> io::Result<()> {
        let Ok(answer) = message else {
            self.refuse(id, &Refusal::Overloaded);
            return Ok(());
        };
        if let Some(waiting) = self.take_batch(id) {
            let PeerResponse::Replica(replies) = answer else { return Err(io::ErrorKind::InvalidData.into()) };
            self.socket.signs.note();
            self.deliver(waiting, replies);
        } else if let Some(caller) = self.calls.remove(&id) {
            self.socket.signs.note();
            let _it_may_have_left = caller.send(Ok(answer));
        }
        Ok(())
    }

    fn deliver(&self, waiting: Vec<ReplyTo>, Replies { replies, header }: Replies) {
        let peer = self.link.member.id;
        self.server.node.storage.peers.note_position(peer, self.incarnation, header.position);
        self.link.acts_by(header.epoch);
        if header.layout.is_none() {
            return ReplyTo::answer_all(&self.server, peer, waiting, replies);
        }
        let server = Arc::clone(&self.server);
        tokio::spawn(async move {
            // Apply the header before the answers, which may refuse requests that were made under an earlier layout.
            let _answers_count = layout::hear(&server, peer, &header).await;
            ReplyTo::answer_all(&server, peer, waiting, replies);
        });
    }
}

fn id_of(message: &Message) -> Option<u64> {
    if let Message::Request(request) = message { Some(request.id) } else { None }
}

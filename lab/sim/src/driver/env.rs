//! The node's environment under simulation: virtual time, and the simulated network.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures::channel::oneshot;
use quorate_node::coordinator::operation::{AfterSync, Outgoing, Task};
use quorate_node::env::{Clock, Network};
use quorate_node::membership::failure_detector;
use quorate_node::membership::peers::Peer;
use quorate_node::message::{NoAnswer, TaskRequest, TaskResponse};
use quorate_node::replica::write_queue::WriteSeq;
use quorate_protocol::Tick;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::{WriteReply, WriteRequest};
use quorate_protocol::client::retry::Sending;
use quorate_protocol::machine::Input;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::ReplicaRequest;
use quorate_ring::{NodeId, PreferenceList};

use super::chain::Basis;
use super::executor::Handle;
use super::{Action, Alarm, Asked, Waiter};
use crate::call::{Call, Caller, Reply, Request};
use crate::message::{Address, Key, Payload, Ticket};

/// The `expect` message for a task that waits on a channel. The channel's other end dies only together with the task.
pub(super) const SAME_PROCESS: &str = "the process answers its own tasks";

impl quorate_node::Env for Handle {
    type Disk = Self;

    fn resume_when_durable(&self, seq: WriteSeq, task: &Task<Basis>, then: AfterSync) -> Option<Input> {
        let waiter = Waiter::Operation { number: task.id.number, key: Key::of(task.key.stored()), then };
        self.with(|node, env| node.when_durable(env, seq, waiter));
        None
    }
}

impl Clock for Handle {
    fn now(&self) -> Tick {
        self.now.get()
    }

    fn sleep_until(&self, at: Tick) -> impl Future<Output = ()> {
        let mut is_set = false;
        poll_fn(move |context| {
            self.with(|_, env| {
                if env.now < at && !std::mem::replace(&mut is_set, true) {
                    env.actions.push(Action::Alarm(at, Alarm::Task(context.waker().clone())));
                }
                if env.now < at { Poll::Pending } else { Poll::Ready(()) }
            })
        })
    }

    fn wall_micros(&self) -> u64 {
        self.with(|node, env| node.wall_ms(env) * 1_000)
    }

    async fn yield_now(&self) {}

    fn chance(&self, probability: f64) -> bool {
        self.with(|_, env| env.random.chance((probability * 1_000.0).round() as u32))
    }
}

impl Network for Handle {
    /// Opens no connections, because all machines of a run exchange heartbeats anyway. Re-evaluates the identity check,
    /// which a change of members may have ended.
    fn connect(&self, _: &[Arc<Peer>]) {
        self.with(|node, env| node.change_vouching(env, |_| ()));
    }

    fn send(&self, Outgoing { to, call, deadline, from, is_awaited, .. }: Outgoing) {
        let (key, request) = (Key::named(&call.key).within(call.bucket), call.request);
        // A deadline travels as the time that is left, so a delayed message is served however late.
        let is_paxos = matches!(request, ReplicaRequest::Paxos { .. });
        let deadline = if is_paxos { deadline.after(self.options.node.late_micros) } else { deadline };
        self.with(|node, env| {
            node.process.awaited.extend(is_awaited.then_some((from.number, to)));
            let ticket = Ticket { boot: node.identity().boot, number: from.number, is_awaited };
            node.send(env, Address::Node(to), Payload::Replica { ticket, key, deadline, request });
        });
    }

    async fn ask(&self, peer: NodeId, question: TaskRequest, micros: u64) -> Result<TaskResponse, NoAnswer> {
        // A script has nodes compare right after a heal, without a wait for the next heartbeat.
        if !self.with(|node, _| node.is_up(peer)) && !self.options.is_scripted {
            return Err(NoAnswer::Unreachable);
        }
        let (answer, answered) = oneshot::channel();
        self.with(|node, env| {
            node.process.questions += 1;
            let (ticket, until) = (
                Ticket { boot: node.identity().boot, number: node.process.questions, is_awaited: true },
                env.now.after(micros),
            );
            node.process.asked.push(Asked { ticket, peer, until, answer });
            // Longer waits end with a heartbeat.
            env.actions.extend((micros < super::HEARTBEAT_MICROS).then_some(Action::Alarm(until, Alarm::Question)));
            node.send(env, Address::Node(peer), Payload::Question(ticket, question));
        });
        answered.await.expect(SAME_PROCESS)
    }

    async fn forward(&self, home: NodeId, request: WriteRequest) -> Result<Result<WriteReply, Failure>, NoAnswer> {
        let (waiting, answer) = oneshot::channel();
        self.with(|node, env| {
            node.process.forwards += 1;
            let (by, operation) = (Caller::Node(node.identity().boot), node.process.forwards);
            let call = Call { issuer: Address::Node(node.id), by, operation, sending: Sending(0) };
            node.process.forwarded.insert(call, (home, waiting));
            env.actions.push(Action::Mark(Mark::Forwarded));
            env.actions.push(Action::Alarm(env.now.after(request.micros_left), Alarm::Forwarded(Box::new(call))));
            node.send(env, Address::Node(home), Payload::Call { call, request: Box::new(Request::Write(request)) });
        });
        let written = |reply| if let Reply::Write(reply) = reply { reply } else { unreachable!("it was a write") };
        Ok(answer.await.expect(SAME_PROCESS)?.map(written))
    }

    /// Puts this node first, and shuffles the peers. All peers are equally far, apart from their regions, which the
    /// node knows.
    fn sort_by_distance(&self, nodes: &mut [NodeId]) {
        self.with(|node, env| {
            env.random.shuffle(nodes);
            nodes.sort_by_key(|other| failure_detector::distance((*other != node.id).then_some(0)));
        });
    }

    fn rtt_micros(&self, _: &PreferenceList) -> u64 {
        self.options.network.delay_micros_max * 2 + self.options.node.sync_micros_max / 2
    }
}

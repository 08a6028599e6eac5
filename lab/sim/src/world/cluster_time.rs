//! Cluster time under wrong clocks: the workload `clock`.
//!
//! One node of three has a wrong wall clock, which may also jump. The first client is that node's gateway: it shares
//! the node's clock, and reads the node's bounds directly. The other clients have wrong clocks too, and ask over the
//! network.
//!
//! **Checks**, beside those of every run:
//! - Every client dates its operations near the true time.
//! - No node refuses an operation id as too new, and values expire on time. Only runs without restarts check these two,
//!   because a node goes by its own clock until it has heard two peers.

use quorate_protocol::Tick;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::paxos::operation::ISSUED_AHEAD_MS_MAX;
use quorate_protocol::version::hlc::AHEAD_MS_MAX;
use quorate_ring::NodeId;

use super::World;
use crate::clock::wall_ms;
use crate::driver::{HEARTBEAT_MICROS, Node};
use crate::fault::{Fault, FaultKind};
use crate::judge::Violation;
use crate::message::{Address, Message, Payload};
use crate::options::Traffic;

/// The client that runs inside the node with the wrong clock.
const GATEWAY: u8 = 1;

/// How far a wrong clock is ahead or behind: seconds, five minutes, or a day.
const WRONG_MS: [i64; 6] = [4_000, -4_000, 300_000, -300_000, 86_400_000, -86_400_000];

/// Most heartbeats until every node has heard both peers.
const HEARTBEATS_MAX: usize = 100;

/// Faults that delay clock readings. A node ignores a late reading, and may then go by its own clock.
const DELAYING: [FaultKind; 4] = [FaultKind::Delay, FaultKind::Slow, FaultKind::Pause, FaultKind::Reset];

impl World {
    fn wrong_node(&self) -> NodeId {
        NodeId(self.options.random_of("wrong node", 0).between(1, self.options.nodes.into()))
    }

    /// Sets the clocks wrong. Clients connect once every node has heard both peers.
    pub(crate) fn set_clocks_wrong(&mut self) {
        let mut random = self.options.random_of("wrong clocks", 0);
        let (node, ms) = (self.wrong_node(), random.pick(&WRONG_MS));
        self.node(node).skew_ms = ms;
        self.trace.say(self.now, format_args!("clock of {node} is off by {ms}ms"));
        for _ in 0..HEARTBEATS_MAX {
            self.run_until(self.now.after(HEARTBEAT_MICROS));
            let knows = |node: &Node| node.time_bounds(self.now).is_some_and(|(early, late)| early == late);
            if self.nodes.values().all(|node| knows(node)) {
                break;
            }
        }
        let bounds = self.nodes[&node].time_bounds(self.now).expect("it has heard its peers");
        for (id, client) in &mut self.clients {
            client.skew_ms = if *id == GATEWAY { ms } else { random.pick(&WRONG_MS) };
            client.time.hear(bounds, [self.now; 2]);
            self.trace.say(self.now, format_args!("clock of c{id} is off by {}ms", client.skew_ms));
        }
    }

    /// Redirects the jump of a node's clock to the clock that is wrong already.
    pub(super) fn spare_right_clocks(&self, fault: &mut Fault) {
        if let (Traffic::Clock, Fault::Jump { node, .. }) = (self.options.traffic, fault) {
            *node = self.wrong_node();
        }
    }

    /// A client reads the time for its next operation.
    pub(super) fn read_time(&mut self, id: u8) {
        let (now, local, up) = (self.now, &self.nodes[&self.wrong_node()], Vec::from_iter(self.up()));
        let client = self.clients.get_mut(&id).expect("clients stay");
        if id == GATEWAY {
            client.skew_ms = local.skew_ms;
            local.time_bounds(now).into_iter().for_each(|bounds| client.time.hear(bounds, [now; 2]));
        }
        let off_ms = client.now_ms(now).abs_diff(wall_ms(now, 0));
        if id != GATEWAY && client.time.claim_refresh(now) && !up.is_empty() {
            let to = Address::Node(self.clock_random.pick(&up));
            self.post(Message { from: Address::Client(id), to, sender: None, payload: Payload::AskTime(now) });
        }
        let is_delayed = DELAYING.iter().any(|kind| self.options.faults.contains(kind));
        if off_ms > if is_delayed { ISSUED_AHEAD_MS_MAX / 2 } else { 2 * AHEAD_MS_MAX } {
            let words = format!("c{id} dates an operation {off_ms} ms from the true time");
            self.census.violations.push(Violation::new("wrong-time", words));
        }
    }

    /// A node has answered a client's request for the time.
    pub(super) fn hear_time(&mut self, client: u8, sent: Tick, bounds: (u64, u64)) {
        self.clients.get_mut(&client).expect("clients stay").time.hear(bounds, [sent, self.now]);
    }

    /// Checks that no wrong clock has caused a failure.
    pub(super) fn check_refusal(&mut self, by: Address, failure: &Failure) {
        if self.options.traffic == Traffic::Clock
            && failure.reason == Reason::OpIdTooNew
            && !self.options.has_restarts()
        {
            let words = format!("{by} refuses an operation id as too new, although most nodes' clocks are right");
            self.census.violations.push(Violation::new("wrong-time", words));
        }
    }
}

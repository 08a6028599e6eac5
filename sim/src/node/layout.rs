//! Where keys live, as a node has heard, and how it gets there.

use std::sync::Arc;

use quorate_node::layout::{Group, Layout, Placed};
use quorate_node::records::Keeping;
use quorate_node::register::{self, Step};
use quorate_node::undecided::FINISH_MICROS;
use quorate_node::{Good, Request, moves};
use quorate_protocol::KeyRecord;
use quorate_protocol::outcome::Failure;
use quorate_protocol::record::Role;
use quorate_ring::{NodeId, RingEpoch};

use super::coordinator::Caller;
use super::{Action, Env, HEARTBEAT_MICROS, Node};
use crate::disk::{Change, NodeRecord};
use crate::message::{Address, Key, Payload};

/// All that another node holds of some groups is here, as of a layout that both knew when the comparison began.
#[derive(Clone, Debug)]
pub(crate) struct Taken {
    pub(super) from: NodeId,
    pub(super) groups: Vec<Group>,
    pub(super) epoch: RingEpoch,
}

/// What the register has answered, and the layout that the node wants next.
pub(super) type Agreed = (Option<Box<Layout>>, Result<Good, Failure>);

impl Node {
    /// The newest layout that it has heard of.
    pub(crate) fn layout(&self) -> &Arc<Layout> {
        &self.disk.current().node.layout
    }

    pub(super) fn epoch(&self) -> RingEpoch {
        let RingEpoch(epoch) = self.layout().epoch();
        RingEpoch(if self.lags { epoch - 1 } else { epoch })
    }

    /// Where a key lives.
    pub(super) fn placed(&self, key: Key) -> &Placed {
        self.layout().of(key.group())
    }

    /// What this node is to a key.
    pub(super) fn role(&self, key: Key) -> Role {
        moves::role(self.placed(key), self.id)
    }

    /// Somebody acts by this layout. A newer one is taken over, durably, before anything is answered. False if it
    /// cannot be.
    pub(crate) fn learn_layout(&mut self, env: &mut Env<'_>, layout: &Arc<Layout>) -> bool {
        if layout.epoch() <= self.layout().epoch() {
            return true;
        }
        if !self.has_room() {
            return false;
        }
        let begins_anew = |key: &Key| moves::begins_anew(self.placed(*key), layout.of(key.group()), self.id);
        let anew = Key::all(env.options).filter(begins_anew).collect();
        let dropped = self.drop_records(env, anew);
        let record = NodeRecord { layout: Arc::clone(layout), ..self.disk.current().node.clone() };
        let told = self.disk.write_synced(Change::Node(record));
        self.settle(env, told);
        env.actions.extend(dropped.into_iter().map(Action::Dropped));
        env.actions.push(Action::Layout(Arc::clone(layout)));
        let others = layout.others(self.id);
        self.change_words(env, |words| words.members(others));
        self.coordinate(env, |coordinator, hands| coordinator.moved(hands));
        self.homes_have_moved(env);
        true
    }

    /// Drops the records of keys that live elsewhere, once nobody can need them.
    pub(super) fn drop_strange(&mut self, env: &mut Env<'_>) {
        // Whoever still waits for an answer about them gets it first.
        if !self.disk.takes_writes() || self.disk.has_unsynced() {
            return;
        }
        let strange = Key::all(env.options).filter(|key| self.role(*key) == Role::Stranger).collect();
        let dropped = self.drop_records(env, strange);
        env.actions.extend(dropped.into_iter().map(Action::Dropped));
    }

    /// Drops the records of these keys. Returns those that had one.
    fn drop_records(&mut self, env: &mut Env<'_>, mut keys: Vec<Key>) -> Vec<Key> {
        keys.retain(|key| {
            if self.latest(env, *key) == KeyRecord::default() {
                return false;
            }
            let (stored, options) = (key.stored(), env.options.core);
            let dropped = self.with_records(env, |records, ground| {
                records.change(ground, &stored, Keeping::OnDisk, options, |record, _| *record = KeyRecord::default())
            });
            if dropped.is_ok() {
                self.process.undecided.dropped(&[(stored.bucket(), stored.partition())]);
            }
            dropped.is_ok()
        });
        keys
    }

    /// What this node has taken from another one is durable: tells everybody.
    pub(super) fn say_taken(&mut self, env: &mut Env<'_>, taken: Taken) {
        let Taken { from, groups, epoch } = taken;
        env.actions.push(Action::Taken(from));
        self.heard_taken(env, Address::Node(self.id), &groups, from, epoch);
        for peer in self.process.peers.keys().copied().collect::<Vec<_>>() {
            let groups = groups.clone();
            self.send(env, Address::Node(peer), Payload::Taken { groups, from, epoch });
        }
    }

    pub(super) fn heard_taken(&mut self, env: &Env<'_>, by: Address, groups: &[Group], from: NodeId, epoch: RingEpoch) {
        let Address::Node(by) = by else { return };
        let layout = Arc::clone(self.layout());
        groups.iter().for_each(|group| self.process.moves.taken(&layout, *group, epoch, (by, from), env.options.core));
    }

    /// Has the next step of a move taken if that is due and up to this node.
    pub(super) fn move_on(&mut self, env: &mut Env<'_>) {
        let is_up = |node| self.is_up(node);
        let turn = env.now.0 / HEARTBEAT_MICROS;
        if !self.process.is_agreeing && register::is_to_propose(self.layout(), self.id, is_up, turn) {
            let next = self.process.moves.next(self.layout(), |_| None, |_| true, is_up, env.options.core);
            self.agree(env, next);
        }
    }

    /// Looks at the register. If this node wants another layout, all are to agree on it.
    pub(crate) fn agree(&mut self, env: &mut Env<'_>, next: Option<Layout>) {
        if self.refusal().is_none() {
            self.process.is_agreeing = true;
            let request = Request::look(Key::REGISTER, env.now.after(FINISH_MICROS));
            self.ask_register(env, request, next.map(Box::new));
        }
    }

    fn ask_register(&mut self, env: &mut Env<'_>, request: Request<Key>, next: Option<Box<Layout>>) {
        self.coordinate(env, |coordinator, hands| coordinator.begin(hands, request, Caller::Register(next), false));
    }

    /// What the register held when this node looked or had written it.
    pub(super) fn hear_register(&mut self, env: &mut Env<'_>, (next, answer): Agreed) {
        self.process.is_agreeing = false;
        let state = match answer {
            Ok(Good::State { state, .. }) => state,
            Ok(Good::Decided(done)) => done.state,
            Ok(Good::Read(_) | Good::Written(_)) | Err(_) => return,
        };
        let step = register::step(self.layout(), &state, next.as_deref(), env.options.core);
        match step.expect("all nodes are of one build") {
            Step::Learn(layout) => _ = self.learn_layout(env, &Arc::new(layout)),
            Step::Write(change) => {
                self.process.is_agreeing = true;
                self.ask_register(env, Request::own(Key::REGISTER, env.now.after(FINISH_MICROS), change), None);
            }
            Step::Rest => {}
        }
    }
}

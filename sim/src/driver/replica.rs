//! The node's own replica: requests of other nodes, and dots for its own writes.

use quorate_node::coordinator::operation::Task;
use quorate_node::message::ReplicaCall;
use quorate_node::replica::host::WriteSeq;
use quorate_node::replica::records::{Keeping, Rest};
use quorate_node::replica::{self, Minter, Replica, Served, Terms};
use quorate_node::service::peer;
use quorate_node::task::Tasks;
use quorate_protocol::machine::MintRefusal;
use quorate_protocol::notes::Notes;
use quorate_protocol::paxos::message::{PaxosReply, PaxosRequest};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::record::{KeyRecord, Role};
use quorate_protocol::replica::{Mint, Minted, Refusal, ReplicaReply, ReplicaRequest, Seen, apply};
use quorate_protocol::{Actor, Siblings, Tick};

use super::coordinator::{SimDriver, Watch};
use super::{Action, Env, MintRecord, Node, mark, say};
use crate::census::{ChainPosition, Sight};
use crate::message::{Address, Key, Payload, Ticket};
use crate::options::Traffic;

impl Replica for SimDriver<'_, '_> {
    fn serves(&self) -> Result<(), Refusal> {
        self.node.refusal().map_or(Ok(()), Err)
    }

    fn now(&self) -> Tick {
        self.env.now
    }

    fn tasks(&self) -> &Tasks {
        &self.node.handle().tasks
    }

    fn follow(&mut self, sent: &Siblings) {
        let now = self.node.moment(self.env);
        self.node.process.clock.follow(sent, now);
    }

    fn apply(&mut self, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served {
        self.node.apply(self.env, Key::of(key), request, is_hint)
    }
}

impl Node {
    /// A request of another node.
    pub(super) fn replica(
        &mut self,
        env: &mut Env<'_>,
        to: Address,
        ticket: Ticket,
        key: Key,
        deadline: Tick,
        request: ReplicaRequest,
    ) {
        let (stored, micros_left) = (key.stored(), deadline.since(env.now));
        let calls = [ReplicaCall { bucket: stored.bucket(), key: stored.key().to_vec().into(), micros_left, request }];
        self.spawn(async move |node| {
            let reply = peer::replica(node, &calls, false).await.remove(0);
            node.with(|node, env| {
                say(env, key, &reply);
                node.send(env, to, Payload::Reply { ticket, reply });
            });
        });
    }

    pub(super) fn serve(&mut self, env: &mut Env<'_>, key: Key, request: &ReplicaRequest, is_hint: bool) -> Served {
        replica::serve(SimDriver { node: self, env }, &key.stored(), request, is_hint)
    }

    /// Applies a request to a record, and tells the judge what has changed.
    fn apply(&mut self, env: &mut Env<'_>, key: Key, request: &ReplicaRequest, is_hint: bool) -> Served {
        let only_reads = matches!(
            request,
            ReplicaRequest::Read { .. } | ReplicaRequest::Paxos { request: PaxosRequest::Read { .. }, .. }
        );
        let before = (!only_reads).then(|| self.latest(env, key));
        let syncs_weak = env.options.syncs_weak(key);
        let terms = Terms { partition: self.partition(env, key), syncs_weak, is_hint, options: env.options.core };
        let mut notes = Notes::default();
        let served =
            self.with_records(env, |records, host| records.serve(host, &key.stored(), request, &terms, &mut notes));
        mark(env, notes);
        let Some(before) = before else { return served };
        let after = self.latest(env, key);
        if let ReplicaRequest::Paxos { request: PaxosRequest::Learn { state: None, .. }, .. } = request
            && served.reply == ReplicaReply::Paxos(Box::new(PaxosReply::Learned))
        {
            let mut long = before.clone();
            apply(&mut long, &terms.partition, request, terms.options, &mut Notes::default());
            assert_eq!(after, long, "the short way of a Learn leads where the long one does");
        }
        if served.reply == ReplicaReply::Refused(Refusal::BallotUsedTwice) {
            env.actions.push(Action::Chain(key, Sight::BallotTwice));
        }
        if after != before {
            note_change(env, key, &before, &after);
        }
        served
    }

    pub(super) fn latest(&mut self, env: &mut Env<'_>, key: Key) -> KeyRecord {
        let latest = self.with_records(env, |records, host| records.latest(host, &key.stored()));
        latest.expect("a simulated disk can be read")
    }

    /// Writes what only memory has held of keys for so many heartbeats.
    pub(super) fn write_back(&mut self, env: &mut Env<'_>, heartbeats: u32) {
        let held = self.process.records.sweep(Rest::new(heartbeats, self.disk.queue().len()), usize::MAX);
        self.write_held(env, &held);
    }

    /// Writes all that only memory holds, and leaves nothing more to it.
    pub(super) fn write_back_all(&mut self, env: &mut Env<'_>) {
        let held = self.process.records.close();
        self.write_held(env, &held);
    }

    fn write_held(&mut self, env: &mut Env<'_>, held: &[StorageKey]) {
        for key in held {
            let options = env.options.core;
            // Without room memory goes on to hold it.
            let _ =
                self.with_records(env, |records, host| records.change(host, key, Keeping::OnDisk, options, |_, _| ()));
        }
    }

    /// Gives a write its dot, see [`Records::mint`](quorate_node::replica::records::Records::mint).
    pub(super) fn mint(
        &mut self,
        env: &mut Env<'_>,
        task: &Task<Key, Watch>,
        write: &Mint,
        role: Role,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        let (key, level) = (task.key, task.level);
        let (me, epoch_floor, options) = (self.id, self.disk.durable().node.own.epoch_floor, env.options.core);
        let fallback_keys_max = env.options.node.fallback_keys_max;
        let syncs_weak = env.options.syncs_weak(key);
        let minter = Minter { me, role, fallback_keys_max, epoch_floor, level, syncs_weak, options };
        let is_late = task.is_late(|| env.now);
        let before =
            (role == Role::Home && env.options.traffic == Traffic::Types).then(|| self.latest(env, key).eventual);
        let mut notes = Notes::default();
        let minted = self.with_records(env, |records, host| {
            records.mint(host, &key.stored(), minter, write, || is_late, &mut notes)
        });
        mark(env, notes);
        let (minted, after) = minted?;
        let covers = minted.delta.context().clone();
        let past = match (before, &write.seen, &write.edit) {
            (Some(before), _, Some(edit)) => before.merged(&edit.found),
            (Some(before), Seen::Blind, None) => before,
            _ => minted.delta.clone(),
        };
        env.actions.push(Action::Minted(MintRecord {
            key,
            dot: minted.dot,
            op: write.op,
            body: write.body.clone(),
            covers,
            past: past.known().clone(),
            hlc: write.hlc,
            is_retry: write.edit.as_ref().is_some_and(|edit| edit.is_retry),
        }));
        Ok((minted, after))
    }
}

/// Notes how a record changed, as far as its chain is concerned.
fn note_change(env: &mut Env<'_>, key: Key, before: &KeyRecord, after: &KeyRecord) {
    let (from, to) = (ChainPosition::of(&before.paxos), ChainPosition::of(&after.paxos));
    if from != to {
        env.actions.push(Action::Chain(key, Sight::Moved { before: from, after: to }));
    }
    if env.options.traffic == Traffic::Types && key != Key::REGISTER && before.eventual != after.eventual {
        env.actions.push(Action::Holds(key, after.eventual.clone()));
    }
    let known: Vec<_> = before.eventual.live().map(|(dot, _)| dot).collect();
    let is_new = |dot| matches!(dot, quorate_protocol::Dot { actor: Actor::Chain(_), .. }) && !known.contains(&dot);
    let shown: Vec<_> =
        after.eventual.live().filter(|(dot, _)| is_new(*dot)).map(|(dot, version)| (dot, version.clone())).collect();
    if !shown.is_empty() {
        env.actions.push(Action::Chain(key, Sight::Shown(shown)));
    }
}

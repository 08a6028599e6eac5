//! A node's writes to its disk, and the waiters that are told when a write is durable.

use futures::channel::oneshot;
use quorate_node::coordinator::operation::AfterSync;
use quorate_node::replica::write_queue::{Full, WriteSeq};
use quorate_protocol::machine::Input;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::Refusal;

use super::observer::say;
use super::{Action, Alarm, Env, Node};
use crate::census::Sight;
use crate::disk::Change;
use crate::message::Key;

/// A party that waits for a write to become durable.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// An operation that this node coordinates.
    Operation {
        number: u64,
        key: Key,
        then: AfterSync,
    },
    Task(oneshot::Sender<Result<(), Full>>),
}

impl Node {
    pub(super) fn schedule_sync(&self, env: &mut Env<'_>) {
        let took = env.random.between(env.options.node.sync_micros_max / 10, env.options.node.sync_micros_max);
        env.actions.push(Action::Alarm(env.now.after(took), Alarm::Synced(self.disk.queue().last())));
    }

    /// Writes a change.
    pub(super) fn write(&mut self, env: &mut Env<'_>, change: Change) {
        if self.disk.write(change) {
            self.schedule_sync(env);
        }
    }

    /// Tells the waiter the outcome of a write: at once if the outcome is known, otherwise later.
    pub(super) fn when_durable(&mut self, env: &mut Env<'_>, seq: WriteSeq, waiter: Waiter) {
        let mut waiter = Some(waiter);
        let settled = self.disk.wait(seq, || waiter.take().expect("there is one"));
        self.tell(env, waiter.into_iter().collect(), settled.map(drop));
    }

    /// Notifies the waiters whose writes a sync has made durable.
    pub(super) fn after_sync(&mut self, env: &mut Env<'_>, told: Vec<Waiter>) {
        self.process.snapshots.synced();
        for (seq, change) in self.disk.take_settled() {
            match change {
                Change::Record(key, record, ..) => {
                    // The node's own coordinator can find the state chosen before the reply has left, if a reply ever
                    // does.
                    if record.paxos.accepted_at() > record.paxos.decided {
                        env.actions.push(Action::Chain(key, Sight::Voted(record.paxos.accepted_at())));
                    }
                    self.node().storage.synced(&key.stored(), seq);
                }
                Change::Wipe(_) => self.node().storage.wiped(seq),
                Change::Node(node) => self.node().storage.reserved(node.own.reserved()),
                Change::Hint(target, ..) => self.process.peers[&target].peer.handoff_now.raise(),
                Change::HintGone(..)
                | Change::Peer(..)
                | Change::Pages(..)
                | Change::Purged(_)
                | Change::Copy(..)
                | Change::Log(_)
                | Change::Logged(..)
                | Change::Scrub(_)
                | Change::Absences(_)
                | Change::UsersAge(_)
                | Change::Tree(..)
                | Change::Checkpoint(_) => {}
            }
        }
        self.tell(env, told, Ok(()));
    }

    /// Tells the waiters whether their writes became durable.
    pub(super) fn tell(&mut self, env: &mut Env<'_>, told: Vec<Waiter>, settled: Result<(), Full>) {
        for waiter in told {
            match waiter {
                Waiter::Operation { number, key, then } => {
                    let input = then.input(self.id, settled.map_err(|Full| Refusal::DiskFull));
                    match &input {
                        Input::Reply { reply, .. } => say(env, key, reply),
                        Input::HintRefused(_) => env.actions.push(Action::Mark(Mark::HintRefused)),
                        _ => {}
                    }
                    self.deliver(number, input);
                }
                Waiter::Task(task) => _ = task.send(settled),
            }
        }
    }

    /// Accepts writes again if the disk has space for the writes that were held back.
    pub(super) fn look_for_room(&mut self, env: &mut Env<'_>) {
        if self.disk.takes_writes() || self.disk.is_full {
            return;
        }
        env.actions.push(Action::Mark(Mark::WritesResumed));
        if self.disk.resume() {
            self.schedule_sync(env);
        }
        self.node().peers.all().iter().for_each(|peer| peer.handoff_now.raise());
    }
}

//! Delivering hints: the driver of `quorate_anti_entropy::handoff`.

use quorate_anti_entropy::{Found, Handoff, HandoffEffect, HandoffInput, HandoffOptions, Hint, HintLimits};
use quorate_node::moves::heirs;
use quorate_protocol::Siblings;
use quorate_protocol::machine::Input;
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_ring::NodeId;

use super::{Action, Alarm, Env, Node, Waiter, mark};
use crate::disk::Change;
use crate::message::{Address, Key, Payload, Ticket};
use crate::options::Options;

/// Longest wait for a hint to be acknowledged, in microseconds.
const DELIVERY_MICROS: u64 = 3_000_000;

/// The number of no operation.
const NOBODY: u64 = 0;

pub(super) fn fresh(options: &Options) -> Handoff {
    Handoff::new(HandoffOptions {
        batch_max: options.node.hint_batch_max,
        backoff_micros_min: 100_000,
        backoff_micros_max: 5_000_000,
        age_ms_max: options.node.hint_age_ms_max,
        options: options.core,
    })
}

impl Node {
    /// Keeps a hint; `HintKept` follows when it is durable. The input says at once that none can be kept.
    pub(super) fn keep_hint(
        &mut self,
        env: &mut Env<'_>,
        (number, key): (u64, Key),
        target: NodeId,
        delta: Siblings,
        only_copy: bool,
    ) -> Option<Input> {
        // Only their number is bounded here: all hints of a run are small.
        let limits = HintLimits { count_max: env.options.node.hints_max, bytes_max: u64::MAX };
        if !self.disk.takes_writes() || !limits.admit(self.disk.current().hint_load(target), 0) {
            // Noted here: the operation may be over before it hears.
            env.actions.push(Action::Mark(Mark::HintRefused));
            return Some(Input::HintRefused(target));
        }
        let stored = key.stored();
        let hint = Hint {
            bucket: stored.bucket(),
            key: stored.key().to_vec().into(),
            delta,
            epoch: self.epoch(),
            kept_ms: self.now_ms(env),
            only_copy,
        };
        let seq = self.disk.number_hint();
        self.write(env, Change::Hint(target, seq, hint), Some(Waiter::Hint { number, target }));
        None
    }

    pub(super) fn hand_off(&mut self, env: &mut Env<'_>, peer: NodeId, input: HandoffInput) {
        let Some(machine) = self.process.handoffs.get_mut(&peer) else { return };
        let (mut effects, mut notes) = (Vec::new(), Notes::default());
        machine.step(env.now, input, &mut effects, &mut notes);
        mark(env, notes);
        for effect in effects {
            match effect {
                HandoffEffect::Load { after, count_max } => {
                    let kept = self.disk.durable().hints.range((peer, after + 1)..=(peer, u64::MAX)).take(count_max);
                    let hints = kept.map(|((_, seq), hint)| (*seq, Found::Hint(hint.clone()))).collect();
                    let loaded = HandoffInput::Loaded { hints, now_ms: self.now_ms(env) };
                    self.hand_off(env, peer, loaded);
                }
                HandoffEffect::Send { seq, hint } => self.deliver(env, peer, seq, hint),
                HandoffEffect::Remove { seqs, .. } => {
                    self.process.removals.extend(seqs.into_iter().map(|seq| (peer, seq)));
                    self.remove_hints(env);
                }
                HandoffEffect::SetTimer(at) => env.actions.push(Action::Alarm(at, Alarm::Handoff(peer))),
            }
        }
    }

    /// Keeps hints for others whose targets are no homes of their keys any more.
    pub(super) fn readdress_hints(&mut self, env: &mut Env<'_>) {
        if !self.disk.takes_writes() || self.refusal().is_some() {
            return;
        }
        'hints: for ((target, seq), hint) in self.disk.durable().hints.clone() {
            let key = Key::named(&hint.key);
            let Some(heirs) = heirs(self.placed(key), target, &hint, &self.disk.current().purged) else { continue };
            for heir in heirs {
                if heir == self.id {
                    let request = ReplicaRequest::Replicate { strict: None, delta: hint.delta.clone() };
                    if let ReplicaReply::Refused(_) = self.serve(env, key, &request, true).reply {
                        continue 'hints;
                    }
                } else {
                    let seq = self.disk.number_hint();
                    let waiter = Waiter::Hint { number: NOBODY, target: heir };
                    self.write(env, Change::Hint(heir, seq, hint.clone()), Some(waiter));
                }
            }
            self.write(env, Change::HintGone(target, seq), None);
        }
    }

    /// On a full disk they stay until there is room.
    pub(super) fn remove_hints(&mut self, env: &mut Env<'_>) {
        while self.disk.takes_writes()
            && let Some((peer, seq)) = self.process.removals.pop()
        {
            self.write(env, Change::HintGone(peer, seq), None);
        }
    }

    fn deliver(&self, env: &mut Env<'_>, target: NodeId, seq: u64, hint: Hint) {
        let ticket = Ticket::Hint { boot: self.identity().boot, seq };
        let deadline = env.now.after(DELIVERY_MICROS);
        let (key, request) = (Key::named(&hint.key), ReplicaRequest::Replicate { strict: None, delta: hint.delta });
        self.send(env, Address::Node(target), Payload::Replica { ticket, key, deadline, request });
        env.actions.push(Action::Alarm(deadline, Alarm::HintSilent { target, seq }));
    }
}

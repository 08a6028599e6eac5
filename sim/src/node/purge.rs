//! Removing the records of deleted keys: the driver of `quorate_node::purged`.

use quorate_node::Request;
use quorate_node::moves::may_purge;
use quorate_node::purged::{Purging, Retired, ends_chains, to_end};
use quorate_node::undecided::FINISH_MICROS;
use quorate_protocol::notes::Mark;
use quorate_protocol::{Actor, BootId, Context, KeyRecord};

use super::coordinator::Caller;
use super::{Action, Env, Node, Waiter};
use crate::disk::Change;
use crate::message::{Address, Key, Payload};

impl Node {
    /// Asks about every deleted key, with every heartbeat.
    pub(super) fn purge(&mut self, env: &mut Env<'_>) {
        if !self.compares || self.refusal().is_some() {
            return;
        }
        let now_ms = self.earliest_ms(env);
        for key in Key::all(env.options) {
            let (record, placed) = (self.latest(env, key), self.placed(key).clone());
            if !may_purge(&placed, self.id) {
                self.process.purging.remove(&key);
                continue;
            }
            self.end_chain(env, key, &record);
            let Some(deleted) = record.deleted(now_ms, env.options.core) else { continue };
            self.process.purging.insert(key, Purging::begin(deleted, &placed.homes, self.id, env.options.core));
            self.ask_about(env, key);
        }
    }

    /// Ends the chain of a deleted key if that is up to this node.
    fn end_chain(&mut self, env: &mut Env<'_>, key: Key, record: &KeyRecord) {
        let homes = &self.placed(key).homes;
        let is_busy = self.process.coordinator.as_ref().is_some_and(|coordinator| coordinator.proposer(&key).is_some());
        let Some(before_ms) = to_end(record, self.earliest_ms(env), env.options.core) else { return };
        if is_busy || !ends_chains(homes, &self.down(homes), self.id) {
            return;
        }
        let request = Request::end(key, env.now.after(FINISH_MICROS), before_ms);
        self.coordinate(env, |coordinator, hands| coordinator.begin(hands, request, Caller::Nobody, false));
    }

    /// Asks those that have not said yet that they have seen a key deleted, itself among them.
    fn ask_about(&mut self, env: &mut Env<'_>, key: Key) {
        let Some(purging) = self.process.purging.get(&key) else { return };
        let (deleted, again, missing) = (purging.deleted().clone(), purging.is_second(), purging.missing().clone());
        for node in missing.iter().filter(|node| **node != self.id) {
            let boot = self.identity().boot;
            self.send(env, Address::Node(*node), Payload::Retire { boot, key, deleted: deleted.clone(), again });
        }
        if missing.contains(&self.id) {
            self.asked_to_retire(env, Address::Node(self.id), (self.identity().boot, key, again), deleted);
        }
    }

    /// A peer, or this node itself, wants to know whether this node has seen a key deleted. The answer is durable.
    pub(super) fn asked_to_retire(
        &mut self,
        env: &mut Env<'_>,
        to: Address,
        (boot, key, again): (BootId, Key, bool),
        deleted: Context,
    ) {
        let (options, now_ms) = (env.options.core, self.earliest_ms(env));
        if self.refusal().is_some() || !may_purge(self.placed(key), self.id) {
            return;
        }
        let (stored, me) = (key.stored(), self.id);
        let others = self.placed(key).homes.iter().filter(|home| *home != me);
        let is_known = self.process.words.as_ref().is_none_or(|words| words.is_accepted_by(others));
        let retired = self.with_records(env, |records, ground| {
            records.retire(ground, &stored, (&deleted, now_ms), is_known, options)
        });
        if let Ok((retired, after)) = retired {
            let answer = Payload::Retired { boot, key, deleted, again, retired };
            match after {
                Some(seq) => self.when_durable(env, seq, Waiter::Retired { to, answer: Box::new(answer) }),
                None => self.say_retired(env, to, answer),
            }
        }
    }

    pub(super) fn say_retired(&mut self, env: &mut Env<'_>, to: Address, answer: Payload) {
        match answer {
            Payload::Retired { key, deleted, again, retired, .. } if to == Address::Node(self.id) => {
                self.heard_retired(env, to, (key, &deleted, again), retired);
            }
            answer => self.send(env, to, answer),
        }
    }

    /// A peer says what it knows.
    pub(super) fn heard_retired(
        &mut self,
        env: &mut Env<'_>,
        from: Address,
        (key, deleted, again): (Key, &Context, bool),
        retired: Retired,
    ) {
        let is_asked = |purging: &&mut Purging| purging.deleted() == deleted && purging.is_second() == again;
        let Address::Node(peer) = from else { return };
        let Some(purging) = self.process.purging.get_mut(&key).filter(is_asked) else { return };
        purging.hear(peer, retired);
        if purging.is_second() && !again {
            self.ask_about(env, key);
        }
        self.purge_seen_by_all(env, key);
    }

    fn purge_seen_by_all(&mut self, env: &mut Env<'_>, key: Key) {
        if !self.process.purging.get(&key).is_some_and(Purging::is_seen_by_all) || !self.disk.takes_writes() {
            return;
        }
        let Some(purge) = self.process.purging.remove(&key).map(Purging::into_purge) else { return };
        let deleted = purge.deleted.clone();
        if !may_purge(self.placed(key), self.id) {
            return;
        }
        let (options, now_ms) = (env.options.core, self.earliest_ms(env));
        let past = self.with_records(env, |records, ground| records.past(ground, &key.stored(), options));
        self.write(env, Change::Purged(purge, past.expect("a simulated disk can be read")), None);
        let purged =
            self.with_records(env, |records, ground| records.purge(ground, &key.stored(), (&deleted, now_ms), options));
        if matches!(purged, Ok(true)) {
            env.actions.push(Action::Mark(Mark::KeyPurged));
            if deleted.each_actor().any(|actor| matches!(actor, Actor::Chain(_))) {
                env.actions.push(Action::Mark(Mark::ChainPurged));
            }
        }
        env.actions.push(Action::Purged(key, deleted));
    }
}

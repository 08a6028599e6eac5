//! Comparing with peers what this node holds, and taking what it lacks: the driver of `quorate_node::comparison`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_anti_entropy::tree::{ToGo, leaf, print};
use quorate_anti_entropy::{Ask, Leaves, Listed, Trees};
use quorate_node::comparison::{Compared, Comparison, Fetched, Scope, offered};
use quorate_node::{Purged, register};
use quorate_protocol::Tick;
use quorate_protocol::notes::Mark;
use quorate_protocol::record::PartitionRecord;
use quorate_protocol::replica::ReplicaReply;
use quorate_ring::{NodeId, RingEpoch};

use super::layout::Taken;
use super::{Action, Env, Node, Waiter};
use crate::disk::Change;
use crate::message::{Address, BUCKET, Key, Payload, Round, Ticket};
use crate::options::Options;

/// Longest wait for a record, in microseconds.
const PULL_MICROS: u64 = 3_000_000;

/// A pull from one peer.
#[derive(Debug)]
pub(super) struct Pulling {
    round: Round,
    began: Tick,
    /// The layout that both went by when it began.
    epoch: RingEpoch,
    comparison: Comparison,
    /// Keys whose records were asked for, with their partitions at that time.
    asked: BTreeMap<Key, (Listed, PartitionRecord)>,
    /// Nothing more is to be compared.
    is_compared: bool,
}

impl Node {
    /// Counts what is on the disk, into the trees of a process that starts.
    pub(super) fn count(&mut self, env: &Env<'_>) {
        self.process.trees = self.counted(env.options);
    }

    /// The trees of what it has written, counted anew.
    pub(crate) fn counted(&self, options: &Options) -> Trees {
        let mut trees = Trees::default();
        for key in Key::all(options) {
            let record = self.disk.current().records.get(&key).cloned().unwrap_or_default();
            let stored = key.stored();
            let place = (stored.bucket(), stored.partition());
            trees.begin(place.0, place.1);
            let prints = [(leaf(stored.key()), print(stored.key(), &record))].into_iter();
            trees.counted(place, prints, ToGo::of(&record));
        }
        trees
    }

    /// The trees as they have followed what was written.
    pub(crate) fn trees(&self) -> &Trees {
        &self.process.trees
    }

    /// Begins to compare with everybody, with every heartbeat.
    pub(super) fn compare(&mut self, env: &mut Env<'_>) {
        if !self.compares || self.refusal().is_some() {
            return;
        }
        let is_at_work = |pulling: &Pulling| env.now < pulling.began.after(PULL_MICROS);
        let is_free = |peer: &NodeId| !self.process.pulls.get(peer).is_some_and(is_at_work);
        let up: Vec<NodeId> =
            self.process.peers.keys().copied().filter(|peer| self.is_up(*peer) && is_free(peer)).collect();
        for peer in up {
            self.compare_with(env, peer);
        }
    }

    /// Begins to compare with one peer.
    pub(crate) fn compare_with(&mut self, env: &mut Env<'_>, peer: NodeId) {
        self.process.rounds += 1;
        let round = Round { boot: self.identity().boot, number: self.process.rounds, question: 0 };
        let (comparison, ask) = Comparison::begin(self.scope(self.id, peer), env.options.core);
        let (began, epoch) = (env.now, self.epoch());
        let pulling = Pulling { round, began, epoch, comparison, asked: BTreeMap::new(), is_compared: false };
        self.process.pulls.insert(peer, pulling);
        self.go_on(env, peer, |_, _| ask);
    }

    /// What one node is to take from another one.
    fn scope(&self, by: NodeId, from: NodeId) -> Scope {
        let buckets = vec![(BUCKET, Key(0).group().buckets), (register::BUCKET, Key::REGISTER.group().buckets)];
        Scope::new(Arc::clone(self.layout()), buckets, by, from)
    }

    /// Asks a peer what there is to ask next. When there is nothing more, all that it holds is here.
    fn go_on(&mut self, env: &mut Env<'_>, peer: NodeId, next: impl FnOnce(&mut Comparison, &Trees) -> Ask) {
        let (trees, pulls) = (&self.process.trees, &mut self.process.pulls);
        let Some(pulling) = pulls.get_mut(&peer) else { return };
        pulling.round.question += 1;
        let (ask, round) = (next(&mut pulling.comparison, trees), pulling.round);
        if ask != Ask::Nothing {
            let wants_purged = round.question == 1 && pulling.comparison.needs_purged();
            return self.send(env, Address::Node(peer), Payload::Compare { round, ask, wants_purged });
        }
        pulling.is_compared = true;
        self.end_pull(env, peer);
    }

    /// Ends a comparison if it waits for nothing more.
    fn end_pull(&mut self, env: &mut Env<'_>, peer: NodeId) {
        if !self.process.pulls.get(&peer).is_some_and(|pulling| pulling.is_compared && pulling.asked.is_empty()) {
            return;
        }
        let Some(Pulling { began, epoch, comparison, .. }) = self.process.pulls.remove(&peer) else { return };
        let (Compared { is_whole, taken, to_clean, needs_sync, .. }, options) = (comparison.end(), env.options.core);
        for key in Key::all(env.options).filter(|key| to_clean.contains(&key.group())) {
            if self.with_records(env, |records, ground| records.drop_purged(ground, &key.stored(), options)).is_err() {
                return;
            }
        }
        if is_whole && let Some(peer) = self.process.peers.get_mut(&peer) {
            peer.contact.compared(began);
        }
        if !taken.is_empty() {
            let taken = Taken { from: peer, groups: taken, epoch };
            if needs_sync {
                self.when_durable(env, self.disk.queue().last(), Waiter::Taken(taken));
            } else {
                self.say_taken(env, taken);
            }
        }
    }

    /// A peer compares.
    pub(super) fn compared(&mut self, env: &mut Env<'_>, from: Address, round: Round, ask: &Ask, wants_purged: bool) {
        let Address::Node(peer) = from else { return };
        if self.refusal().is_some() {
            return;
        }
        match ask {
            Ask::Sums(parts) => {
                let scope = self.scope(peer, self.id);
                let sums = parts.iter().map(|part| scope.sum(*part, &self.process.trees)).collect();
                let purged = wants_purged.then(|| Box::new(self.disk.current().purged.clone()));
                self.send(env, from, Payload::Sums { round, sums, purged });
            }
            Ask::Keys(leaves) => {
                let answer = Box::new(Payload::Keys { round, keys: self.keys_in(env, leaves) });
                self.when_durable(env, self.disk.queue().last(), Waiter::Listed { to: from, answer });
            }
            Ask::Nothing => {}
        }
    }

    fn keys_in(&mut self, env: &mut Env<'_>, leaves: &Leaves) -> Vec<Listed> {
        let is_in = |key: &Key| {
            let stored = key.stored();
            (stored.bucket(), stored.partition()) == (leaves.bucket, leaves.partition)
                && leaves.leaves.binary_search(&leaf(stored.key())).is_ok()
        };
        Key::all(env.options).filter(is_in).map(|key| self.listed(env, key)).collect()
    }

    fn listed(&mut self, env: &mut Env<'_>, key: Key) -> Listed {
        offered(Listed::new(key.stored().key(), &self.latest(env, key)), self.role(key))
    }

    /// Whether an answer is to the last question that a peer was asked.
    fn is_awaited(&self, peer: NodeId, round: Round) -> bool {
        self.process.pulls.get(&peer).is_some_and(|pulling| pulling.round == round)
    }

    pub(super) fn heard_sums(
        &mut self,
        env: &mut Env<'_>,
        (from, round): (Address, Round),
        sums: &[Option<u64>],
        purged: Option<Box<Purged>>,
    ) {
        let Address::Node(peer) = from else { return };
        if !self.is_awaited(peer, round) || !self.disk.takes_writes() {
            return;
        }
        if let Some(purged) = purged {
            // Before any record: what was deleted there is not to come back here.
            self.write(env, Change::PurgedElsewhere(purged), None);
        }
        self.go_on(env, peer, |comparison, trees| comparison.after_sums(sums, trees));
    }

    pub(super) fn heard_keys(&mut self, env: &mut Env<'_>, (from, round): (Address, Round), keys: Vec<Listed>) {
        let Address::Node(peer) = from else { return };
        if !self.is_awaited(peer, round) {
            return;
        }
        for listed in keys {
            self.fetch(env, peer, listed);
        }
        self.go_on(env, peer, |comparison, _| comparison.after_keys());
    }

    /// Asks for the record of a key, unless this node holds the same.
    fn fetch(&mut self, env: &mut Env<'_>, peer: NodeId, listed: Listed) {
        let key = Key::named(&listed.key);
        if self.listed(env, key).print == listed.print {
            return;
        }
        let (deadline, partition) = (env.now.after(PULL_MICROS), self.partition(env, key));
        let Some(Pulling { asked, round, .. }) = self.process.pulls.get_mut(&peer) else { return };
        let ticket = Ticket::Pull { boot: round.boot, number: round.number, key };
        let request = listed.request(partition.epoch);
        asked.insert(key, (listed, partition));
        self.send(env, Address::Node(peer), Payload::Replica { ticket, key, deadline, request });
    }

    /// A peer has shown what it holds of a key.
    pub(super) fn pulled(&mut self, env: &mut Env<'_>, peer: NodeId, (number, key): (u64, Key), reply: ReplicaReply) {
        let (accepted, now) = (self.latest(env, key).chain.accepted_at(), self.partition(env, key));
        let pulling = self.process.pulls.get_mut(&peer).filter(|pulling| pulling.round.number == number);
        let Some(pulling) = pulling else { return };
        let Some((listed, asked)) = pulling.asked.remove(&key) else { return };
        if let Some(request) = pulling.comparison.take(&key.stored(), Fetched { reply, accepted, asked, now }) {
            env.actions.push(Action::Mark(Mark::Pulled));
            if let ReplicaReply::Refused(_) = self.serve(env, key, &request, true).reply {
                self.process.pulls.remove(&peer);
                return;
            }
        }
        if let Some(rest) = listed.rest() {
            self.fetch(env, peer, rest);
        }
        self.end_pull(env, peer);
    }
}

//! A client that watches all keys, or one. In the end the client must have been told what each key holds.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_protocol::client::watch::polls::Ask;
use quorate_protocol::client::watch::{News, Watch, WatchEffect};
use quorate_protocol::{Level, Siblings};
use quorate_ring::NodeId;

use super::{Event, World};
use crate::client::{Doing, Ended, Intent};
use crate::driver::Watching;
use crate::judge::Violation;
use crate::message::{Address, Key, Message, Payload};

/// How long the client waits for a node before it asks the node again, in microseconds.
const PATIENCE_MICROS: u64 = 4_000_000;

/// Pause after a read that failed, in microseconds.
const RETRY_MICROS: u64 = 100_000;

/// The time within which every change is reported once all faults have healed, in microseconds. It is longer than a
/// lost request and its answer can take.
const LAST_NEWS_MICROS: u64 = 3 * PATIENCE_MICROS;

const BEGUN: &str = "only a client that has begun to follow keys has events";

/// The client that follows keys.
#[derive(Debug, Default)]
pub(super) struct Follower {
    machine: Option<Watch<Key, Vec<Bytes>>>,
    /// The one key that it follows, unless it follows all.
    key: Option<Key>,
    level: Option<Level>,
    /// The outstanding request to each node.
    asked: BTreeMap<NodeId, u64>,
    questions: u64,
    to_read: VecDeque<Key>,
    /// Whether all faults are healed. From then on, a write that no replica has seen went with a lost disk.
    is_over: bool,
    /// The values that were last reported for each key.
    told: BTreeMap<Key, Vec<Bytes>>,
}

impl World {
    /// The client that reads for whoever follows keys.
    pub(super) fn follower(&self) -> u8 {
        self.options.clients + 2
    }

    /// Begins to follow keys.
    pub(crate) fn follow(&mut self) {
        let mut random = self.options.random_of("follower", 0);
        let level = random.pick(&[Level::One, Level::Quorum, Level::Linearizable]);
        let key = random.pick(&Vec::from_iter(Key::of_clients(&self.options)));
        let key = random.chance(400).then_some(key);
        let (members, mut effects) = (BTreeSet::from_iter(self.nodes.keys().copied()), Vec::new());
        let machine = Some(Watch::begin([], &members, self.options.core, &mut effects));
        self.follower = Follower { machine, key, level: Some(level), ..Follower::default() };
        let follower = self.follower();
        self.clients.get_mut(&follower).expect("clients stay").keep_session();
        self.follow_on(|_, out| *out = effects);
    }

    fn followed(&self) -> Vec<Key> {
        Key::of_clients(&self.options).filter(|key| self.follower.key.is_none_or(|only| only == *key)).collect()
    }

    fn follow_on(&mut self, act: impl FnOnce(&mut Watch<Key, Vec<Bytes>>, &mut Vec<WatchEffect<Key>>)) {
        let mut effects = Vec::new();
        act(self.follower.machine.as_mut().expect(BEGUN), &mut effects);
        while let Some(effect) = effects.pop() {
            match effect {
                WatchEffect::Ask(ask @ Ask { node, .. }) => {
                    self.follower.questions += 1;
                    let question = self.follower.questions;
                    self.follower.asked.insert(node, question);
                    let payload = Payload::Watching(Watching::Ask(question, ask, self.follower.key));
                    let (from, to) = (Address::Client(self.follower()), Address::Node(node));
                    self.schedule(self.now.after(PATIENCE_MICROS), Event::Follow { node, question });
                    self.post(Message { from, to, sender: None, payload });
                }
                WatchEffect::Read(key) => {
                    self.follower.to_read.push_back(key);
                    self.read_followed();
                }
                WatchEffect::PauseBeforeList { .. } => self.schedule(self.now.after(RETRY_MICROS), Event::ListFollowed),
                WatchEffect::List => {
                    let (keys, machine) = (self.followed(), self.follower.machine.as_mut().expect(BEGUN));
                    machine.has_listed(true, &mut effects);
                    keys.into_iter().for_each(|key| machine.read(key, &mut effects));
                }
            }
        }
    }

    /// The pause before a list is over.
    pub(super) fn list_followed(&mut self) {
        self.follow_on(Watch::begin_list);
    }

    /// A node has not answered for long.
    pub(super) fn ask_for_news_again(&mut self, node: NodeId, question: u64) {
        if self.follower.asked.get(&node) == Some(&question) {
            self.follower.asked.remove(&node);
            self.follow_on(|machine, out| machine.failed(node, out));
        }
    }

    pub(super) fn hear_news(&mut self, from: Address, said: Watching) {
        let (Address::Node(node), Watching::News(question, news, replicas)) = (from, said) else { return };
        if self.follower.asked.get(&node) != Some(&question) {
            return;
        }
        self.follower.asked.remove(&node);
        let News { position, keys, is_all } = news;
        let news = News { position, keys: keys.iter().map(|key| Key::named(key)).collect(), is_all };
        self.follow_on(|machine, out| machine.heard(node, news, &replicas, out));
    }

    /// Reads the next key that has changed.
    pub(super) fn read_followed(&mut self) {
        let client = self.follower();
        if !self.clients[&client].is_idle() {
            return;
        }
        if let (Some(key), Some(level)) = (self.follower.to_read.front().copied(), self.follower.level) {
            let level = if self.options.is_linearizable(key) || level == Level::One { level } else { Level::Quorum };
            self.begin(client, Vec::new(), Intent { key, level, what: Doing::Read });
        }
    }

    /// Handles the end of the watching client's read of a changed key.
    pub(super) fn has_read_followed(&mut self, ended: Ended) {
        if ended != Ended::Succeeded {
            let (client, key) = (self.follower(), self.follower.to_read.front().copied());
            if let (Some(key), true) = (key, self.follower.is_over) {
                self.clients.get_mut(&client).expect("clients stay").forget_seen(key);
            }
            return self.schedule(self.now.after(RETRY_MICROS), Event::ReadFollowed);
        }
        let Some(key) = self.follower.to_read.pop_front() else { return };
        let values = self.clients[&self.follower()].last_values(key);
        self.follower.told.insert(key, values.clone());
        self.follow_on(|machine, out| _ = machine.has_read(key, values.clone(), !values.is_empty(), out));
        self.read_followed();
    }

    /// Compares what the watching client was told last with what the replicas hold in the end.
    pub(crate) fn judge_follower(&mut self, keys: &[Key]) -> Vec<Violation> {
        self.follower.is_over = true;
        self.run_until(self.now.after(LAST_NEWS_MICROS));
        let away = self.away();
        let followed = self.followed();
        let missed = keys.iter().filter(|key| followed.contains(key)).filter_map(|key| {
            let homes = self.placed(*key).homes.clone();
            let held =
                homes.iter().filter(|home| !away.contains(home)).map(|home| self.nodes[&home].view(*key).eventual);
            let held = held.fold(Siblings::empty(), |all, of_one| all.merged(&of_one));
            let mut held: Vec<Bytes> =
                held.visible().into_iter().filter_map(|(_, version)| version.value().cloned()).collect();
            let mut told = self.follower.told.get(key).cloned().unwrap_or_default();
            held.sort_unstable();
            told.sort_unstable();
            let words =
                |values: &[Bytes]| values.iter().map(|value| value.escape_ascii().to_string()).collect::<Vec<_>>();
            (held != told).then(|| {
                let (told, held) = (words(&told).join(" "), words(&held).join(" "));
                Violation::new("watch-missed", format!("{key} was told last to hold [{told}], and holds [{held}]"))
            })
        });
        missed.collect()
    }
}

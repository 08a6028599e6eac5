//! Watches: how a client follows keys, and which states it reports to its program.
//!
//! **Promise.** The client reports the last state of every key. It may skip states in between. It reads within one
//! session, so it never reports a state after a newer one.
//!
//! **How.** Nodes say only *that* a key has changed. The client then reads the key, at the level that it wants. So a
//! failed node or connection loses nothing, and no node keeps a log of states.
//!
//! **Rules.**
//! - The client [`polls`] the replicas of its keys: which keys have changed since the last request? A replica answers
//!   when some have. One reachable replica of a key is enough.
//! - *Upon a key that has changed*: read it, and report it if the answer has seen more than the session had.
//! - *Upon an answer that may lack changes*, as the first one, or one of a node that has restarted: list all keys. Read
//!   each that differs from what was reported.
//! - The first listing waits a moment for the first answers of all replicas. A later one waits for a random time, so
//!   that the restart of a node does not make all clients list at once.
//! - *Upon a list*: report a new key as listed, unless it was read since the list began, or is being read.

pub mod polls;

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use self::polls::{Ask, Polls, Replicas};
use crate::Options;

/// A position in a node's sequence of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The incarnation of the node that counts the changes.
    pub run: u64,
    /// The number of changes up to this position.
    pub changes: u64,
}

/// A node's response to a watch: the keys that have changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct News<K> {
    /// The position for the next request.
    pub position: Position,
    /// Keys that have changed.
    pub keys: Vec<K>,
    /// Whether `keys` holds all keys that have changed since the requested position.
    pub is_all: bool,
}

/// An action that a watch asks of its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEffect<K> {
    /// Ask a node for news.
    Ask(Ask),
    /// Read a key, until that succeeds.
    Read(K),
    /// Call [`Watch::begin_list`] after a pause.
    PauseBeforeList {
        /// The first pause is as long as a replica may take to answer. A later one is random.
        is_first: bool,
    },
    /// List all keys with their values, and retry until the listing succeeds.
    List,
}

/// A client's watch on keys `K`, which have states `S`.
#[derive(Clone, Debug)]
pub struct Watch<K, S> {
    polls: Polls,
    /// The state of each key at its last read, if known, and whether the key had a value.
    known: BTreeMap<K, (Option<S>, bool)>,
    /// Keys that are being read, and whether they have changed again meanwhile.
    reads: BTreeMap<K, bool>,
    list: Option<List<K>>,
    /// Whether a listing must begin, after the one under way.
    is_list_due: bool,
    has_begun_list: bool,
}

/// A listing of the watched keys that is under way.
#[derive(Clone, Debug)]
struct List<K> {
    /// The keys that were read since the listing began.
    read: BTreeSet<K>,
    /// The keys that the listing has found.
    found: BTreeSet<K>,
}

type Out<K> = Vec<WatchEffect<K>>;

impl<K: Clone + Ord, S: PartialEq> Watch<K, S> {
    /// Begins to ask the nodes that seem to be replicas. A resumed watch has `seen` some keys: the flag says whether a
    /// key had a value then.
    pub fn begin(
        seen: impl IntoIterator<Item = (K, bool)>,
        nodes: &BTreeSet<NodeId>,
        options: Options,
        out: &mut Out<K>,
    ) -> Self {
        let mut asks = Vec::new();
        let polls = Polls::begin(nodes, options, &mut asks);
        out.extend(asks.into_iter().map(WatchEffect::Ask));
        let known = seen.into_iter().map(|(key, is_there)| (key, (None, is_there))).collect();
        Self { polls, known, reads: BTreeMap::new(), list: None, is_list_due: false, has_begun_list: false }
    }

    /// Handles a node's answer about which keys have changed.
    pub fn heard(&mut self, node: NodeId, news: News<K>, replicas: &Replicas, out: &mut Out<K>) {
        let mut asks = Vec::new();
        let has_missed = self.polls.heard(node, &news, replicas, &mut asks);
        news.keys.into_iter().for_each(|key| self.read(key, out));
        self.after_poll(has_missed, asks, out);
    }

    /// A node has not answered, and some time has passed.
    pub fn failed(&mut self, node: NodeId, out: &mut Out<K>) {
        let mut asks = Vec::new();
        let has_missed = self.polls.failed(node, &mut asks);
        self.after_poll(has_missed, asks, out);
    }

    fn after_poll(&mut self, has_missed: bool, asks: Vec<Ask>, out: &mut Out<K>) {
        if has_missed {
            self.list(out);
        }
        if !self.has_begun_list && self.polls.have_begun() {
            self.begin_list(out);
        }
        out.extend(asks.into_iter().map(WatchEffect::Ask));
    }

    /// A key may show something else now.
    pub fn read(&mut self, key: K, out: &mut Out<K>) {
        if let Some(again) = self.reads.get_mut(&key) {
            *again = true;
        } else {
            self.reads.insert(key.clone(), false);
            out.push(WatchEffect::Read(key));
        }
    }

    /// Records that a key was read; `is_there` says whether the key has a value. Returns whether the key had a value
    /// before.
    pub fn has_read(&mut self, key: K, state: S, is_there: bool, out: &mut Out<K>) -> bool {
        if let Some(list) = &mut self.list {
            list.read.insert(key.clone());
        }
        if self.reads.remove(&key) == Some(true) {
            self.read(key.clone(), out);
        }
        self.known.insert(key, (Some(state), is_there)).is_some_and(|(_, was_there)| was_there)
    }

    /// Asks for a listing of all keys, because any key may have changed.
    pub fn list(&mut self, out: &mut Out<K>) {
        if !std::mem::replace(&mut self.is_list_due, true) && self.list.is_none() {
            out.push(WatchEffect::PauseBeforeList { is_first: !self.has_begun_list });
        }
    }

    /// Ends the pause before a listing.
    pub fn begin_list(&mut self, out: &mut Out<K>) {
        if self.is_list_due && self.list.is_none() {
            (self.is_list_due, self.has_begun_list) = (false, true);
            self.list = Some(List { read: BTreeSet::new(), found: BTreeSet::new() });
            out.push(WatchEffect::List);
        }
    }

    /// Handles a key that the listing has found. Returns whether the caller must report the key as listed.
    pub fn found(&mut self, key: K, state: S, out: &mut Out<K>) -> bool {
        let Some(list) = &mut self.list else { return false };
        list.found.insert(key.clone());
        match self.known.get(&key) {
            Some((Some(known), _)) if *known == state => false,
            None if !list.read.contains(&key) && !self.reads.contains_key(&key) => {
                self.known.insert(key, (Some(state), true));
                true
            }
            Some(_) | None => {
                self.read(key, out);
                false
            }
        }
    }

    /// Handles the end of a listing. If the listing has failed, all keys are listed again.
    pub fn has_listed(&mut self, is_whole: bool, out: &mut Out<K>) {
        let Some(List { found, .. }) = self.list.take() else { return };
        let missing: Vec<K> = self.known.keys().filter(|key| is_whole && !found.contains(key)).cloned().collect();
        for key in missing {
            // The watch need not remember for ever that a key is gone.
            if self.is_there(&key) {
                self.read(key, out);
            } else {
                self.known.remove(&key);
            }
        }
        if std::mem::take(&mut self.is_list_due) || !is_whole {
            self.list(out);
        }
    }

    /// Whether a key had a value when it was read last.
    pub fn is_there(&self, key: &K) -> bool {
        self.known.get(key).is_some_and(|(_, is_there)| *is_there)
    }

    /// Whether all that there was when the last list began has been read.
    pub fn is_up_to_date(&self) -> bool {
        self.has_begun_list && !self.is_list_due && self.list.is_none() && self.reads.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingEpoch;

    use super::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);

    /// What a node says whose layout is no newer than the client's.
    const SAME: Replicas = Replicas { epoch: RingEpoch(0), nodes: Vec::new(), same_until: RingEpoch(0) };

    fn news(changes: u64, keys: &[&'static str], is_all: bool) -> News<&'static str> {
        News { position: Position { run: 1, changes }, keys: keys.to_vec(), is_all }
    }

    /// Lists these keys. Returns those to report as listed.
    fn listed(
        watch: &mut Watch<&'static str, u32>,
        found: &[(&'static str, u32)],
        out: &mut Out<&'static str>,
    ) -> Vec<&'static str> {
        let new = found.iter().filter(|(key, state)| watch.found(key, *state, out)).map(|(key, _)| *key).collect();
        watch.has_listed(true, out);
        new
    }

    fn effects<T>(act: impl FnOnce(&mut Out<&'static str>) -> T) -> (T, Out<&'static str>) {
        let mut out = Vec::new();
        let result = act(&mut out);
        (result, out)
    }

    /// Begins a watch of a session, and returns the effects of the first answer of its only node.
    fn begun(seen: &[(&'static str, bool)]) -> (Watch<&'static str, u32>, Out<&'static str>) {
        let mut watch = Watch::begin(seen.iter().copied(), &[N1].into(), Options::default(), &mut Vec::new());
        let ((), asked) = effects(|out| watch.heard(N1, news(0, &[], false), &SAME, out));
        (watch, asked)
    }

    /// Returns a watch that has listed `a`, shown as 1, and waits for news.
    fn following() -> Watch<&'static str, u32> {
        let (mut watch, asked) = begun(&[]);
        assert!(asked.contains(&WatchEffect::List) && !watch.is_up_to_date());
        assert_eq!(effects(|out| listed(&mut watch, &[("a", 1)], out)), (vec!["a"], vec![]));
        assert!(watch.is_up_to_date());
        watch
    }

    #[test]
    fn the_first_list_waits_for_the_first_answers_of_all_nodes() {
        let mut watch = Watch::<_, u32>::begin([], &[N1, N2].into(), Options::default(), &mut Vec::new());
        let ((), first) = effects(|out| watch.heard(N1, news(0, &[], false), &SAME, out));
        assert!(matches!(first[..], [WatchEffect::PauseBeforeList { is_first: true }, WatchEffect::Ask(_)]));
        assert_eq!(effects(|out| watch.heard(N2, news(0, &[], false), &SAME, out)).1[0], WatchEffect::List);
        assert_eq!(effects(|out| (listed(&mut watch, &[], out), watch.begin_list(out))).1, [], "one list is enough");
        assert!(watch.is_up_to_date());
    }

    /// The list and the read once both reported the key: the same state twice, or the older state last.
    #[test]
    fn a_list_does_not_tell_a_key_that_is_being_read() {
        let (mut watch, mut out) = begun(&[]);
        watch.read("a", &mut out);
        assert!(!watch.found("a", 2, &mut out));
        out.clear();
        watch.has_read("a", 1, true, &mut out);
        assert_eq!(out, [WatchEffect::Read("a")], "the list may have found a newer state");
    }

    #[test]
    fn a_key_that_has_changed_is_read_and_again_if_it_has_changed_meanwhile() {
        let mut watch = following();
        let ((), asked) = effects(|out| watch.heard(N1, news(2, &["a", "a"], true), &SAME, out));
        assert!(matches!(asked[..], [WatchEffect::Read("a"), WatchEffect::Ask(_)]), "one read at a time");
        assert_eq!(effects(|out| watch.has_read("a", 2, true, out)).1, [WatchEffect::Read("a")]);
        assert_eq!(effects(|out| watch.has_read("a", 2, true, out)).1, []);
    }

    /// A restarted node does not know which keys have changed meanwhile.
    #[test]
    fn all_keys_are_listed_once_somebody_does_not_know_all_changes() {
        let mut watch = following();
        let pause = WatchEffect::PauseBeforeList { is_first: false };
        assert_eq!(effects(|out| watch.heard(N1, news(0, &[], false), &SAME, out)).1[0], pause);
        assert_eq!(effects(|out| watch.begin_list(out)).1, [WatchEffect::List]);
        // Another incomplete answer arrives while the listing is under way: the listing may have begun too early.
        assert_eq!(effects(|out| watch.heard(N1, news(0, &["b"], false), &SAME, out)).1.len(), 2);
        assert_eq!(effects(|out| watch.has_read("b", 5, true, out)).1, []);
        let (new, again) = effects(|out| listed(&mut watch, &[("b", 4), ("c", 1)], out));
        assert_eq!(new, ["c"]);
        assert_eq!(
            again,
            [WatchEffect::Read("b"), WatchEffect::Read("a"), pause.clone()],
            "a is gone, b was read later"
        );
        for (key, is_there) in [("a", false), ("b", true)] {
            assert_eq!(effects(|out| watch.has_read(key, 5, is_there, out)).1, []);
        }
        effects(|out| watch.begin_list(out));
        assert_eq!(effects(|out| watch.has_listed(false, out)).1, [pause], "it has failed");
        effects(|out| watch.begin_list(out));
        let all = [("b", 5), ("c", 1)];
        assert_eq!(effects(|out| listed(&mut watch, &all, out)), (vec![], vec![]), "all of it is known");
        assert!(watch.is_up_to_date() && !watch.known.contains_key("a"));
    }

    /// A resumed watch does not know which states its program has seen.
    #[test]
    fn who_goes_on_with_a_session_reads_all_that_it_has_seen() {
        let (mut watch, _) = begun(&[("a", true), ("b", true), ("gone", false)]);
        let (new, reads) = effects(|out| listed(&mut watch, &[("b", 1), ("c", 1)], out));
        assert_eq!((new, reads), (vec!["c"], vec![WatchEffect::Read("b"), WatchEffect::Read("a")]));
    }
}

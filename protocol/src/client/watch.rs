//! Watches: how a client follows keys, and which states it reports to its program.
//!
//! **Promise.** The client reports the last state of every key. It may skip states in between. It reads within one
//! session, so it never reports a state after a newer one.
//!
//! **How.** Nodes say only *that* a key has changed. The client then reads the key, at the level that it wants. So a
//! failed node or connection loses nothing, and no node keeps a log of states.
//!
//! **Rules.**
//! - The client asks every member which of its keys have changed since the last request. The member answers when some
//!   have. One reachable replica of a key is enough.
//! - *Upon a key that has changed*: read it, and report it if the answer has seen more than the session had.
//! - *Upon an answer that may lack changes*, because it is the node's first, the node has restarted, or partitions have
//!   moved: list all keys. Read each that differs from what was reported.
//! - *Upon a list*: report a new key as listed, unless it was read since the list began, or is being read.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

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
    Ask(NodeId, Option<Position>),
    /// Read a key, until that succeeds.
    Read(K),
    /// List all keys with their values, and retry until the listing succeeds.
    List,
}

/// A client's watch on keys `K`, which have states `S`.
#[derive(Clone, Debug)]
pub struct Watch<K, S> {
    nodes: BTreeMap<NodeId, Option<Position>>,
    /// The state of each key at its last read, if known, and whether the key had a value.
    known: BTreeMap<K, (Option<S>, bool)>,
    /// Keys that are being read, and whether they have changed again meanwhile.
    reads: BTreeMap<K, bool>,
    list: Option<List<K>>,
}

/// A listing of the watched keys that is under way.
#[derive(Clone, Debug)]
struct List<K> {
    /// The keys that were read since the listing began.
    read: BTreeSet<K>,
    /// The keys that the listing has found.
    found: BTreeSet<K>,
    /// Whether the listing must be made again.
    again: bool,
}

type Out<K> = Vec<WatchEffect<K>>;

impl<K: Clone + Ord, S: PartialEq> Default for Watch<K, S> {
    fn default() -> Self {
        Self { nodes: BTreeMap::new(), known: BTreeMap::new(), reads: BTreeMap::new(), list: None }
    }
}

impl<K: Clone + Ord, S: PartialEq> Watch<K, S> {
    /// Resumes the watch of a session that has seen these keys. The flag says whether a key had a value then.
    pub fn of(seen: impl IntoIterator<Item = (K, bool)>) -> Self {
        Self { known: seen.into_iter().map(|(key, is_there)| (key, (None, is_there))).collect(), ..Self::default() }
    }

    /// Sets the current members of the cluster, and asks each new member for news.
    pub fn members(&mut self, members: &BTreeSet<NodeId>, out: &mut Out<K>) {
        self.nodes.retain(|node, _| members.contains(node));
        for node in members {
            if !self.nodes.contains_key(node) {
                self.nodes.insert(*node, None);
                out.push(WatchEffect::Ask(*node, None));
            }
        }
    }

    /// Handles a node's answer about which keys have changed.
    pub fn heard(&mut self, node: NodeId, news: News<K>, out: &mut Out<K>) {
        let Some(position) = self.nodes.get_mut(&node) else { return };
        *position = Some(news.position);
        if !news.is_all {
            self.list(out);
        }
        for key in news.keys {
            self.read(key, out);
        }
        out.push(WatchEffect::Ask(node, Some(news.position)));
    }

    /// A node has not answered, and some time has passed.
    pub fn ask_again(&self, node: NodeId, out: &mut Out<K>) {
        out.extend(self.nodes.get(&node).map(|position| WatchEffect::Ask(node, *position)));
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

    /// Starts a listing of all keys, because any key may have changed.
    pub fn list(&mut self, out: &mut Out<K>) {
        if let Some(list) = &mut self.list {
            list.again = true;
        } else {
            self.list = Some(List { read: BTreeSet::new(), found: BTreeSet::new(), again: false });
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
        let Some(List { found, again, .. }) = self.list.take() else { return };
        let missing: Vec<K> = self.known.keys().filter(|key| is_whole && !found.contains(key)).cloned().collect();
        for key in missing {
            // The watch need not remember for ever that a key is gone.
            if self.is_there(&key) {
                self.read(key, out);
            } else {
                self.known.remove(&key);
            }
        }
        if again || !is_whole {
            self.list(out);
        }
    }

    /// Whether a key had a value when it was read last.
    pub fn is_there(&self, key: &K) -> bool {
        self.known.get(key).is_some_and(|(_, is_there)| *is_there)
    }

    /// Whether all that there was when the last list began has been read.
    pub fn is_up_to_date(&self) -> bool {
        self.list.is_none() && self.reads.is_empty() && self.nodes.values().any(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);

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

    /// Returns a watch that has listed `a`, shown as 1, and waits for news.
    fn following() -> Watch<&'static str, u32> {
        let mut watch = Watch::default();
        let ((), asked) = effects(|out| watch.members(&BTreeSet::from([N1]), out));
        assert_eq!(asked, [WatchEffect::Ask(N1, None)]);
        let ((), asked) = effects(|out| watch.heard(N1, news(0, &[], false), out));
        assert!(asked.contains(&WatchEffect::List) && !watch.is_up_to_date());
        assert_eq!(effects(|out| listed(&mut watch, &[("a", 1)], out)), (vec!["a"], vec![]));
        assert!(watch.is_up_to_date());
        watch
    }

    /// The list and the read once both reported the key: the same state twice, or the older state last.
    #[test]
    fn a_list_does_not_tell_a_key_that_is_being_read() {
        let (mut watch, mut out) = (Watch::<u8, u8>::default(), Vec::new());
        watch.list(&mut out);
        watch.read(7, &mut out);
        assert!(!watch.found(7, 2, &mut out));
        out.clear();
        watch.has_read(7, 1, true, &mut out);
        assert_eq!(out, [WatchEffect::Read(7)], "the list may have found a newer state");
    }

    #[test]
    fn a_key_that_has_changed_is_read_and_again_if_it_has_changed_meanwhile() {
        let mut watch = following();
        let ((), asked) = effects(|out| watch.heard(N1, news(2, &["a", "a"], true), out));
        let on = WatchEffect::Ask(N1, Some(Position { run: 1, changes: 2 }));
        assert_eq!(asked, [WatchEffect::Read("a"), on], "one read at a time");
        assert_eq!(effects(|out| watch.has_read("a", 2, true, out)).1, [WatchEffect::Read("a")]);
        assert_eq!(effects(|out| watch.has_read("a", 2, true, out)).1, []);
    }

    /// A restarted node does not know which keys have changed meanwhile; nor does a new member.
    #[test]
    fn all_keys_are_listed_once_somebody_does_not_know_all_changes() {
        let mut watch = following();
        assert_eq!(effects(|out| watch.members(&BTreeSet::from([N1, N2]), out)).1, [WatchEffect::Ask(N2, None)]);
        let ((), first) = effects(|out| watch.heard(N2, news(0, &[], false), out));
        assert_eq!(first[0], WatchEffect::List);
        // Another incomplete answer arrives while the listing is under way: the listing may have begun too early.
        assert_eq!(effects(|out| watch.heard(N1, news(0, &["b"], false), out)).1.len(), 2);
        assert_eq!(effects(|out| watch.has_read("b", 5, true, out)).1, []);
        let (new, again) = effects(|out| listed(&mut watch, &[("b", 4), ("c", 1)], out));
        assert_eq!(new, ["c"]);
        assert_eq!(
            again,
            [WatchEffect::Read("b"), WatchEffect::Read("a"), WatchEffect::List],
            "a is gone, b was read later"
        );
        for (key, is_there) in [("a", false), ("b", true)] {
            assert_eq!(effects(|out| watch.has_read(key, 5, is_there, out)).1, []);
        }
        assert_eq!(effects(|out| watch.has_listed(false, out)).1, [WatchEffect::List], "it has failed");
        let all = [("b", 5), ("c", 1)];
        assert_eq!(effects(|out| listed(&mut watch, &all, out)), (vec![], vec![]), "all of it is known");
        assert!(watch.is_up_to_date() && !watch.known.contains_key("a"));
    }

    /// A resumed watch does not know which states its program has seen.
    #[test]
    fn who_goes_on_with_a_session_reads_all_that_it_has_seen() {
        let mut watch = Watch::<_, u32>::of([("a", true), ("b", true), ("gone", false)]);
        effects(|out| watch.members(&BTreeSet::from([N1]), out));
        effects(|out| watch.heard(N1, news(0, &[], false), out));
        let (new, reads) = effects(|out| listed(&mut watch, &[("b", 1), ("c", 1)], out));
        assert_eq!((new, reads), (vec!["c"], vec![WatchEffect::Read("b"), WatchEffect::Read("a")]));
    }

    #[test]
    fn a_member_that_has_left_is_asked_no_more() {
        let mut watch = following();
        assert_eq!(effects(|out| watch.members(&BTreeSet::from([N2]), out)).1, [WatchEffect::Ask(N2, None)]);
        assert_eq!(effects(|out| watch.heard(N1, news(9, &["a"], true), out)).1, []);
        assert_eq!(effects(|out| watch.ask_again(N1, out)).1, []);
        assert_eq!(effects(|out| watch.ask_again(N2, out)).1, [WatchEffect::Ask(N2, None)]);
    }
}

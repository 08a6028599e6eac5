//! Watches: the keys that have recently changed at a replica, and the clients that wait for changes.
//!
//! **Promise.** A watch gets every key that may have changed for readers since its position, or learns that the list is
//! incomplete. It may also get keys that have not changed.
//!
//! **Rules.**
//! - *Upon a change that readers can see*: note the key, and answer all watches of it.
//! - *Upon a new watch*: answer at once if one of its keys has changed, or if its position is too old or from another
//!   process. Otherwise answer at the next change.
//! - *Upon becoming a replica*: note the position. A watch that comes because of the move begins there.
//! - *Upon a new layout*: wake all watches, with no keys. The [service](crate::service::follow) decides whose client
//!   must know.
//! - *Upon lost data*, as in a recovery: no position is valid any more. Keys may have gone back without a change.
//!
//! Before its first watch, the node notes changes only for a while after it has become a replica.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use futures::channel::oneshot;
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::{News, Position};
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::transaction::receipt::is_receipt;
use quorate_protocol::{BucketId, Defect, Options};
use quorate_ring::{NodeId, PartitionId};

use crate::task::lock;

/// Changes kept for clients that are between two requests: one megabyte, or eight if all keys are long.
const RECENT_MAX: usize = 8_192;

/// Most keys that one answer names.
const KEYS_MAX: usize = 256;

/// Identifies a waiting watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchId(u64);

/// One partition of a keyspace, or any of its partitions.
pub type Within = (BucketId, Option<PartitionId>);

/// Recent changes and waiting watches. `W` is the handle that answers a watch.
#[derive(Debug)]
pub struct Watched<W> {
    incarnation: u64,
    changes: u64,
    recent: VecDeque<StorageKey>,
    waiting: BTreeMap<Followed, BTreeMap<WatchId, W>>,
    /// The number of waiting watches for each prefix length.
    lengths: BTreeMap<usize, usize>,
    asked: u64,
    /// The number of changes at which this process last became a replica.
    replica_since: BTreeMap<Within, u64>,
    /// The number of changes up to which they are noted even if no watch has begun.
    noted_until: u64,
    options: Options,
}

impl<W> Default for Watched<W> {
    fn default() -> Self {
        Self::new(0, Options::default())
    }
}

impl<W> Watched<W> {
    /// An empty table. `incarnation` must differ from that of every other process of the node.
    #[must_use]
    pub fn new(incarnation: u64, options: Options) -> Self {
        let (recent, waiting, lengths) = (VecDeque::new(), BTreeMap::new(), BTreeMap::new());
        Self {
            incarnation,
            changes: 0,
            recent,
            waiting,
            lengths,
            asked: 0,
            replica_since: BTreeMap::new(),
            noted_until: 0,
            options,
        }
    }

    /// Notes that readers may see a change of a key. Returns the watches to wake, with their responses.
    #[must_use]
    pub fn changed(&mut self, key: &StorageKey) -> Vec<(W, News<Bytes>)> {
        if !self.notes_changes() {
            self.replica_since.clear();
            return Vec::new();
        }
        self.changes += 1;
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(key.clone());
        let (bucket, name) = (key.bucket(), key.key());
        let followed = |name: &[u8], is_key| Followed { bucket, name: Bytes::copy_from_slice(name), is_key };
        let prefixes = self.lengths.range(..=name.len()).map(|(length, _)| followed(&name[..*length], false));
        let all: Vec<Followed> = prefixes.chain([followed(name, true)]).collect();
        let waiting: Vec<W> = all.iter().flat_map(|followed| self.take(followed)).collect();
        let news = News { position: self.position(), keys: vec![Bytes::copy_from_slice(name)], is_all: true };
        waiting.into_iter().map(|watcher| (watcher, news.clone())).collect()
    }

    fn notes_changes(&self) -> bool {
        self.asked > 0 || self.changes < self.noted_until
    }

    /// Notes that the node is about to become a replica.
    pub fn becomes_replica(&mut self, of: Within) {
        self.replica_since.insert(of, self.changes);
        self.noted_until = self.changes + RECENT_MAX as u64;
    }

    /// The position at which this process last became a replica.
    #[must_use]
    pub fn replica_since(&self, of: Within) -> Option<Position> {
        self.replica_since.get(&of).map(|changes| Position { changes: *changes, ..self.position() })
    }

    /// Returns all watches, with empty responses. If data `is_lost`, no earlier position is valid from now on.
    #[must_use]
    pub fn wake_all(&mut self, is_lost: bool) -> Vec<(W, News<Bytes>)> {
        if is_lost {
            self.incarnation = self.incarnation.wrapping_add(1);
            self.replica_since.clear();
        }
        let news = News { is_all: !is_lost, ..self.nothing() };
        self.lengths.clear();
        let waiting = std::mem::take(&mut self.waiting).into_values().flatten();
        waiting.map(|(_, watcher)| (watcher, news.clone())).collect()
    }

    /// Registers a watch, and returns its id.
    ///
    /// # Errors
    /// The response, if there is one already. The watch is then not registered.
    pub fn ask(&mut self, followed: Followed, since: Option<Position>, watcher: W) -> Result<WatchId, News<Bytes>> {
        self.asked += 1;
        if let Some(news) = self.since(&followed, since) {
            return Err(news);
        }
        let id = WatchId(self.asked);
        if !followed.is_key {
            *self.lengths.entry(followed.name.len()).or_default() += 1;
        }
        self.waiting.entry(followed).or_default().insert(id, watcher);
        Ok(id)
    }

    /// Cancels a watch. Returns an empty response at the current position, unless the watch was answered already.
    pub fn give_up(&mut self, followed: &Followed, id: WatchId) -> Option<News<Bytes>> {
        let waiting = self.waiting.get_mut(followed)?;
        waiting.remove(&id)?;
        if waiting.is_empty() {
            self.waiting.remove(followed);
        }
        self.shorten(followed, 1);
        Some(self.nothing())
    }

    /// How many watches wait.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.values().map(BTreeMap::len).sum()
    }

    fn take(&mut self, followed: &Followed) -> Vec<W> {
        let Some(waiting) = self.waiting.remove(followed) else { return Vec::new() };
        self.shorten(followed, waiting.len());
        waiting.into_values().collect()
    }

    fn shorten(&mut self, followed: &Followed, count: usize) {
        if !followed.is_key
            && let Some(left) = self.lengths.get_mut(&followed.name.len())
        {
            *left -= count;
            if *left == 0 {
                self.lengths.remove(&followed.name.len());
            }
        }
    }

    /// Notes all changes from now on. Returns the position behind the last change.
    pub fn begin(&mut self) -> Position {
        self.asked += 1;
        self.position()
    }

    fn position(&self) -> Position {
        Position { run: self.incarnation, changes: self.changes }
    }

    fn nothing(&self) -> News<Bytes> {
        News { position: self.position(), keys: Vec::new(), is_all: true }
    }

    /// The changes since a position, if there are any.
    fn since(&self, followed: &Followed, since: Option<Position>) -> Option<News<Bytes>> {
        let known = since
            .filter(|since| since.run == self.incarnation)
            .and_then(|since| self.changes.checked_sub(since.changes));
        let missed =
            known.and_then(|missed| usize::try_from(missed).ok()).filter(|missed| *missed <= self.recent.len());
        let Some(missed) = missed else { return Some(News { is_all: false, ..self.nothing() }) };
        let replays_missed = !self.options.has(Defect::ChangeBetweenForgotten);
        let (mut keys, mut position) = (BTreeSet::new(), self.position());
        for (at, key) in self.recent.iter().enumerate().skip(self.recent.len() - missed) {
            if keys.len() == KEYS_MAX {
                position.changes -= (self.recent.len() - at) as u64;
                break;
            }
            if replays_missed && followed.has(key) {
                keys.insert(Bytes::copy_from_slice(key.key()));
            }
        }
        (!keys.is_empty()).then(|| News { position, keys: keys.into_iter().collect(), is_all: true })
    }
}

type Listener = oneshot::Sender<News<Bytes>>;

/// The watches of a node, shared between its tasks and the thread that commits.
#[derive(Debug)]
pub struct Watchers {
    watched: Mutex<Watched<Listener>>,
    /// Whether changes are noted. Until then they take no lock here. The client of the first watch reads the keys
    /// afterwards, under the keys' locks.
    is_used: AtomicBool,
}

impl Watchers {
    pub(crate) fn new(incarnation: IncarnationId, options: Options) -> Self {
        Self { watched: Watched::new(incarnation.0, options).into(), is_used: false.into() }
    }

    /// Locks the table for a watch.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Watched<Listener>> {
        let watched = lock(&self.watched);
        self.is_used.store(true, Ordering::SeqCst);
        watched
    }

    /// Wakes the watches of a key that readers may find changed.
    pub fn changed(&self, key: &StorageKey) {
        if self.is_used.load(Ordering::SeqCst) && !is_receipt(key.key()) {
            self.notify(|watched| {
                if !watched.notes_changes() {
                    self.is_used.store(false, Ordering::SeqCst);
                }
                watched.changed(key)
            });
        }
    }

    /// Notes of which keys the node `me` becomes a replica. The caller has yet to switch to the layout `after`.
    pub(crate) fn before_switch(&self, me: NodeId, before: &Layout, after: &Layout) {
        for (keyspace, _) in after.groups_by_bucket() {
            let [before, after] =
                [before, after].map(|it| it.of_keyspace(keyspace).iter().map(|it| it.homes.contains(me)));
            let mut had_none = before.clone().all(|was| !was);
            for (partition, _) in (0..).map(PartitionId).zip(before.zip(after)).filter(|(_, (was, is))| *is && !was) {
                let mut watched = self.lock();
                watched.becomes_replica((keyspace, Some(partition)));
                if std::mem::take(&mut had_none) {
                    watched.becomes_replica((keyspace, None));
                }
            }
        }
    }

    /// See [`Watched::wake_all`].
    pub(crate) fn wake_all(&self, is_lost: bool) {
        self.notify(|watched| watched.wake_all(is_lost));
    }

    /// How many watches wait.
    pub fn waiting(&self) -> usize {
        lock(&self.watched).waiting()
    }

    fn notify(&self, change: impl FnOnce(&mut Watched<Listener>) -> Vec<(Listener, News<Bytes>)>) {
        let woken = change(&mut lock(&self.watched));
        // A client that has left asks another node, or does not care.
        woken.into_iter().for_each(|(listener, news)| _ = listener.send(news));
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::BucketId;
    use quorate_ring::PartitionId;

    use super::*;

    fn key(name: &str) -> StorageKey {
        StorageKey::new(PartitionId(3), BucketId(0), name.as_bytes())
    }

    fn followed(name: &'static str, is_key: bool) -> Followed {
        Followed { bucket: BucketId(0), name: Bytes::from_static(name.as_bytes()), is_key }
    }

    fn names(news: &News<Bytes>) -> Vec<&str> {
        news.keys.iter().map(|key| std::str::from_utf8(key).expect("text")).collect()
    }

    #[test]
    fn who_waits_is_told_of_its_keys_alone_and_who_is_on_the_way_misses_nothing() {
        let mut watched = Watched::new(7, Options::default());
        assert_eq!(watched.changed(&key("a")).len(), 0, "nobody has ever asked");
        let first = watched.ask(followed("user:", false), None, "prefix").expect_err("it knows no position");
        assert!(!first.is_all && first.keys.is_empty());
        let since = Some(first.position);
        watched.ask(followed("user:", false), since, "prefix").expect("nothing has changed");
        watched.ask(followed("user:1", true), since, "key").expect("nothing has changed");
        watched.ask(followed("", false), since, "all").expect("nothing has changed");
        let notified: BTreeSet<&str> =
            watched.changed(&key("user:12")).into_iter().map(|(watcher, _)| watcher).collect();
        assert_eq!(notified, BTreeSet::from(["all", "prefix"]));
        assert_eq!(
            watched.changed(&key("user:1")).into_iter().map(|(watcher, _)| watcher).collect::<Vec<_>>(),
            ["key"]
        );
        assert_eq!((watched.waiting(), watched.lengths.len()), (0, 0));
        let missed = watched.ask(followed("user:", false), since, "prefix").expect_err("both have changed");
        assert!(missed.is_all && names(&missed) == ["user:1", "user:12"]);
        let id = watched.ask(followed("user:", false), Some(missed.position), "prefix").expect("it knows all");
        assert_eq!(watched.give_up(&followed("user:", false), id), Some(News { keys: vec![], ..missed }));
        assert_eq!((watched.waiting(), watched.lengths.len()), (0, 0));
    }

    #[test]
    fn a_position_of_another_process_or_of_too_long_ago_is_worth_nothing() {
        let mut watched = Watched::new(7, Options::default());
        let all = || followed("", false);
        let since = watched.ask(all(), None, ()).expect_err("it knows no position").position;
        let other = Position { run: 6, ..since };
        assert!(!watched.ask(all(), Some(other), ()).expect_err("another process").is_all);
        for number in 0..=RECENT_MAX {
            assert!(watched.changed(&key(&number.to_string())).is_empty());
        }
        assert!(!watched.ask(all(), Some(since), ()).expect_err("too long ago").is_all);
        let later = Position { changes: since.changes + 1, ..since };
        let mut news = watched.ask(all(), Some(later), ()).expect_err("much has changed");
        let mut notified = BTreeSet::new();
        while notified.len() < RECENT_MAX {
            assert!(news.is_all && news.keys.len() <= KEYS_MAX);
            notified.extend(news.keys);
            match watched.ask(all(), Some(news.position), ()) {
                Ok(_waits) => break,
                Err(more) => news = more,
            }
        }
        assert_eq!(notified.len(), RECENT_MAX);
        assert!(watched.wake_all(false).into_iter().all(|((), news)| news.is_all));
        watched.ask(all(), Some(news.position), ()).expect("a new layout changes no key");
        assert!(watched.wake_all(true).into_iter().all(|((), news)| !news.is_all));
        assert!(!watched.ask(all(), Some(news.position), ()).expect_err("data is lost").is_all);
    }

    #[test]
    fn a_new_replica_notes_changes_before_its_first_watch_but_not_for_ever() {
        let (part, all) = ((BucketId(0), Some(PartitionId(3))), || followed("", false));
        for (changes, is_known) in [(1, true), (RECENT_MAX, true), (RECENT_MAX + 1, false)] {
            let mut watched = Watched::new(7, Options::default());
            watched.becomes_replica(part);
            (0..changes).for_each(|_| assert!(watched.changed(&key("a")).is_empty()));
            let news = watched.ask(all(), watched.replica_since(part), ()).expect_err("a key has changed");
            assert_eq!((news.is_all, news.keys.len()), (is_known, usize::from(is_known)));
        }
    }
}

//! Subscriber: the subscriptions of a connection, and the mailbox of what is pushed to it.
//!
//! Confirmations pass through the mailbox too. So no message comes before that of its subscription, or after that of
//! its end.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_protocol::admission::users::Right;
use quorate_server::{ConnectionSlot, Unread};

use super::{ENTRY_BYTES, Kind, Party};
use crate::redis::Gateway;
use crate::redis::reply::{Answer, Reply};
use crate::redis::session::Session;

/// The answer of a command that has put its replies into the mailbox.
pub(in crate::redis) const NO_REPLY: Reply = Reply::Push(Vec::new());

/// A subscriber that is further behind loses its connection, as in Redis.
const MAILBOX_BYTES_MAX: usize = 32 << 20;

/// Most different patterns of a node. Every message is compared with each.
const PATTERNS_MAX: usize = 16_384;

/// Dropping it ends its subscriptions.
pub(in crate::redis) struct Subscriber {
    gateway: Arc<Gateway>,
    id: i64,
    /// For each [`Kind`], with their memory.
    names: [BTreeMap<Bytes, Unread>; 3],
    mailbox: Arc<Mailbox>,
    /// While it has subscriptions, the node does not evict the connection as idle.
    busy: Option<Arc<()>>,
}

pub(super) struct Mailbox {
    /// None once it is closed.
    pushes: Mutex<Option<Pushes>>,
    visit: Arc<ConnectionSlot>,
    reader: AtomicWaker,
}

#[derive(Default)]
struct Pushes {
    queued: VecDeque<(Reply, Unread)>,
    bytes: usize,
}

impl Mailbox {
    pub(super) fn push(&self, words: Vec<Reply>) {
        let (push, mut pushes) = (Reply::Push(words), self.pushes.lock());
        let bytes = push.bytes();
        pushes.take_if(|pushes| pushes.bytes + bytes > MAILBOX_BYTES_MAX);
        if let Some(pushes) = &mut *pushes {
            pushes.bytes += bytes;
            pushes.queued.push_back((push, self.visit.hold(bytes)));
        }
        self.reader.wake();
    }

    /// Ends the connection.
    pub(super) fn close(&self) {
        *self.pushes.lock() = None;
        self.reader.wake();
    }
}

impl Subscriber {
    fn of(session: &mut Session) -> &mut Self {
        session.subscriber.get_or_insert_with(|| {
            let (pushes, visit) = (Some(Pushes::default()).into(), Arc::clone(&session.keys.visit));
            let mailbox = Arc::new(Mailbox { pushes, visit, reader: AtomicWaker::new() });
            let (gateway, id) = (Arc::clone(&session.keys.gateway), session.listed.id);
            Self { gateway, id, names: Default::default(), mailbox, busy: None }
        })
    }

    pub(in crate::redis) fn is_subscribed(&self) -> bool {
        self.busy.is_some()
    }

    /// Wakes a task at the next push. Fails if the connection must end.
    pub(in crate::redis) fn register(&self, waker: &Waker) -> io::Result<()> {
        self.mailbox.reader.register(waker);
        self.mailbox.pushes.lock().as_ref().map(drop).ok_or(io::ErrorKind::ConnectionAborted.into())
    }

    /// Takes the oldest pushes, until they have so many bytes.
    pub(in crate::redis) fn take(&self, bytes: usize) -> Vec<Reply> {
        let (mut pushes, mut taken) = (self.mailbox.pushes.lock(), Vec::new());
        let Some(pushes) = &mut *pushes else { return taken };
        let left = pushes.bytes.saturating_sub(bytes);
        while pushes.bytes > left
            && let Some((push, _held)) = pushes.queued.pop_front()
        {
            pushes.bytes -= push.bytes();
            taken.push(push);
        }
        if !taken.is_empty() {
            // When memory is scarce, the node first evicts those that have been quiet for long.
            drop(self.mailbox.visit.asks());
        }
        if pushes.queued.is_empty() {
            pushes.queued.shrink_to_fit();
        }
        taken
    }

    fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeMap::len)
    }

    fn confirm(&self, kind: Kind, words: [&'static str; 3], name: Option<Bytes>) {
        let [channels, patterns, shards] = self.counts();
        let count = if kind == Kind::Shard { shards } else { channels + patterns };
        self.mailbox.push(vec![kind.word(words), Reply::value(name), Reply::count(count)]);
    }

    fn leave(&self, kind: Kind, name: &Bytes) {
        let all = &mut self.gateway.channels.subscriptions.lock()[kind as usize];
        if all.get_mut(name).is_some_and(|found| found.remove(&self.id).is_some() && found.is_empty()) {
            all.remove(name);
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
            self.names[kind as usize].keys().for_each(|name| self.leave(kind, name));
        }
    }
}

pub(in crate::redis) fn subscribe(session: &mut Session, kind: Kind, names: &[Bytes]) -> Answer {
    let (gateway, party) = (Arc::clone(&session.keys.gateway), Arc::new(Party::of(&session.keys)));
    names.iter().try_for_each(|name| party.check(&gateway, Right::Read, kind, name))?;
    let all = &mut gateway.channels.subscriptions.lock()[kind as usize];
    if kind == Kind::Pattern && all.len() + names.iter().filter(|it| !all.contains_key(*it)).count() > PATTERNS_MAX {
        return Err(format!("the subscribers of a node have at most {PATTERNS_MAX} different patterns").into());
    }
    let own = Subscriber::of(session);
    for name in names {
        all.entry(name.clone()).or_default().insert(own.id, (Arc::clone(&party), Arc::clone(&own.mailbox)));
        own.names[kind as usize].insert(name.clone(), own.mailbox.visit.hold(ENTRY_BYTES + name.len()));
        own.confirm(kind, ["subscribe", "psubscribe", "ssubscribe"], Some(name.clone()));
    }
    Ok(note_counts(session))
}

/// Without names, ends all subscriptions of the kind.
pub(in crate::redis) fn unsubscribe(session: &mut Session, kind: Kind, names: &[Bytes]) -> Answer {
    const WORDS: [&str; 3] = ["unsubscribe", "punsubscribe", "sunsubscribe"];
    let own = Subscriber::of(session);
    let names = if names.is_empty() { own.names[kind as usize].keys().cloned().collect() } else { names.to_vec() };
    if names.is_empty() {
        own.confirm(kind, WORDS, None);
    }
    for name in names {
        own.leave(kind, &name);
        own.names[kind as usize].remove(&name);
        own.confirm(kind, WORDS, Some(name));
    }
    Ok(note_counts(session))
}

fn note_counts(session: &mut Session) -> Reply {
    let own = Subscriber::of(session);
    let counts = own.counts();
    own.busy = (counts != [0; 3]).then(|| own.mailbox.visit.asks().0);
    session.listed.details.lock().subscriptions = counts;
    NO_REPLY
}

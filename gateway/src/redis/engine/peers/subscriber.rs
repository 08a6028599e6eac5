//! Subscriber: the subscriptions of a connection, and the mailbox of what is pushed to it.
//!
//! Confirmations pass through the mailbox too. So no message comes before the confirmation of its subscription, or
//! after the confirmation of the subscription's end.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_protocol::admission::users::Right;
use quorate_server::{ConnectionSlot, Unread};

use super::channels::{ENTRY_BYTES, Kind, Party, check_length};
use super::connections::Listed;
use crate::redis::engine::caller::Caller;
use crate::redis::resp::{Answer, Reply};

/// The answer of a command that has put its replies into the mailbox.
pub(crate) const NO_REPLY: Reply = Reply::Push(Vec::new());

/// The maximum bytes in a mailbox. A subscriber that is further behind loses its connection, as in Redis.
const MAILBOX_BYTES_MAX: usize = 32 << 20;

/// Most different patterns of a node. Every message is compared with each.
const PATTERNS_MAX: usize = 16_384;

/// The subscriptions of one connection. Dropping the subscriber ends them.
pub(crate) struct Subscriber {
    listed: Arc<Listed>,
    /// The subscribed names of each [`Kind`], with their memory reservations.
    names: [BTreeMap<Bytes, Unread>; 3],
    mailbox: Arc<Mailbox>,
    /// Held while the connection has subscriptions, so that the node does not evict the connection as idle.
    busy: Option<Arc<()>>,
}

pub(crate) struct Mailbox {
    /// The pushes that wait to be sent. `None` once the mailbox is closed.
    pushes: Mutex<Option<Pushes>>,
    slot: Arc<ConnectionSlot>,
    reader: AtomicWaker,
}

#[derive(Default)]
struct Pushes {
    queued: VecDeque<(Reply, Unread)>,
    bytes: usize,
}

impl Mailbox {
    pub(crate) fn push(&self, words: Vec<Reply>) {
        let (push, mut pushes) = (Reply::Push(words), self.pushes.lock());
        let bytes = push.bytes();
        pushes.take_if(|pushes| pushes.bytes + bytes > MAILBOX_BYTES_MAX);
        if let Some(pushes) = &mut *pushes {
            pushes.bytes += bytes;
            pushes.queued.push_back((push, self.slot.hold(bytes)));
        }
        self.reader.wake();
    }

    /// Ends the connection.
    pub(crate) fn close(&self) {
        *self.pushes.lock() = None;
        self.reader.wake();
    }
}

impl Subscriber {
    pub(crate) fn new(caller: &Caller, listed: &Arc<Listed>) -> Self {
        let (pushes, slot) = (Some(Pushes::default()).into(), Arc::clone(&caller.slot));
        let mailbox = Arc::new(Mailbox { pushes, slot, reader: AtomicWaker::new() });
        Self { listed: Arc::clone(listed), names: Default::default(), mailbox, busy: None }
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.busy.is_some()
    }

    /// Wakes a task at the next push. Fails if the connection must end.
    pub(crate) fn register(&self, waker: &Waker) -> io::Result<()> {
        self.mailbox.reader.register(waker);
        self.mailbox.pushes.lock().as_ref().map(drop).ok_or(io::ErrorKind::ConnectionAborted.into())
    }

    /// Takes the oldest pushes from the mailbox, until their total size reaches `bytes`.
    pub(crate) fn take(&self, bytes: usize) -> Vec<Reply> {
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
            // When memory is scarce, the node first evicts connections that have been quiet for long.
            drop(self.mailbox.slot.asks());
        }
        if pushes.queued.is_empty() {
            pushes.queued.shrink_to_fit();
        }
        taken
    }

    pub(crate) fn subscribe(&mut self, caller: &Caller, kind: Kind, names: &[Bytes]) -> Answer {
        let (gateway, party) = (&caller.gateway, Arc::new(Party::of(caller)));
        names
            .iter()
            .try_for_each(|name| check_length(name).and(caller.require(Right::Read, caller.db, kind.prefix(name))))?;
        let all = &mut gateway.channels.subscriptions.lock()[kind as usize];
        if kind == Kind::Pattern && all.len() + names.iter().filter(|it| !all.contains_key(*it)).count() > PATTERNS_MAX
        {
            return Err(format!("the subscribers of a node have at most {PATTERNS_MAX} different patterns").into());
        }
        for name in names {
            all.entry(name.clone())
                .or_default()
                .insert(self.listed.id, (Arc::clone(&party), Arc::clone(&self.mailbox)));
            self.names[kind as usize].insert(name.clone(), self.mailbox.slot.hold(ENTRY_BYTES + name.len()));
            self.confirm(kind, ["subscribe", "psubscribe", "ssubscribe"], Some(name.clone()));
        }
        Ok(self.note_counts())
    }

    /// Ends the subscriptions to `names`, or all subscriptions of the kind if `names` is empty.
    pub(crate) fn unsubscribe(&mut self, kind: Kind, names: &[Bytes]) -> Answer {
        const WORDS: [&str; 3] = ["unsubscribe", "punsubscribe", "sunsubscribe"];
        let names = if names.is_empty() { self.names[kind as usize].keys().cloned().collect() } else { names.to_vec() };
        if names.is_empty() {
            self.confirm(kind, WORDS, None);
        }
        for name in names {
            self.leave(kind, &name);
            self.names[kind as usize].remove(&name);
            self.confirm(kind, WORDS, Some(name));
        }
        Ok(self.note_counts())
    }

    fn note_counts(&mut self) -> Reply {
        let counts = self.counts();
        self.busy = (counts != [0; 3]).then(|| self.mailbox.slot.asks().0);
        self.listed.details.lock().subscriptions = counts;
        NO_REPLY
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
        let all = &mut self.listed.gateway.channels.subscriptions.lock()[kind as usize];
        if all.get_mut(name).is_some_and(|found| found.remove(&self.listed.id).is_some() && found.is_empty()) {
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

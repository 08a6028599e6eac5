//! Telling those who follow keys that some have changed, see [`quorate_node::replica::watchers`].

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::replica::watchers::{Question, Watched};
use quorate_protocol::Options;
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::{News, Position};
use quorate_protocol::replica::key::StorageKey;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Shared, Store};

type Listener = oneshot::Sender<News<Bytes>>;

/// Everybody who follows keys.
pub(super) type Listeners = Mutex<Watched<Listener>>;

/// Nobody yet, in a process with a name of its own.
pub(super) fn listeners(options: Options) -> Listeners {
    Mutex::new(Watched::new(rand::random(), options))
}

fn tell(told: Vec<(Listener, News<Bytes>)>) {
    for (listener, news) in told {
        // A watcher that has left asks another node, or does not care.
        let _ = listener.send(news);
    }
}

impl Shared {
    /// Readers may find something new of a key.
    pub(super) fn tell_of(&self, key: &StorageKey) {
        let told = self.watched.lock().changed(key);
        tell(told);
    }
}

/// A question that waits. It is forgotten once nobody waits for the answer any more.
struct Waiting<'a> {
    listeners: &'a Listeners,
    followed: Followed,
    question: Question,
}

impl Waiting<'_> {
    fn give_up(&self) -> Option<News<Bytes>> {
        self.listeners.lock().give_up(&self.followed, self.question)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.give_up();
    }
}

impl Store {
    /// Which of some keys have changed here since a position: answers once there are any, or after `patience`.
    pub async fn news(&self, followed: Followed, since: Option<Position>, patience: Duration) -> News<Bytes> {
        let listeners = &self.shared.watched;
        let (listener, mut news) = oneshot::channel();
        let asked = listeners.lock().ask(followed.clone(), since, listener);
        let question = match asked {
            Ok(question) => question,
            Err(news) => return news,
        };
        let waiting = Waiting { listeners, followed, question };
        let in_time = timeout(patience, &mut news).await;
        match in_time.map_err(|_elapsed| waiting.give_up()) {
            Err(Some(nothing)) => nothing,
            // It was answered at the last moment.
            Err(None) => news.await.expect("whoever is taken off the list is told"),
            Ok(news) => news.expect("whoever is taken off the list is told"),
        }
    }

    /// Other nodes may have seen changes that this one has not: keys have other homes.
    pub fn homes_have_moved(&self) {
        let told = self.shared.watched.lock().moved();
        tell(told);
    }

    /// How many wait for keys to change.
    #[must_use]
    pub fn followers(&self) -> usize {
        self.shared.watched.lock().waiting()
    }
}

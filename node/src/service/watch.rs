//! Watches: a client's long poll for the keys that have changed at this replica.

use std::pin::pin;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, select};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::NewsRequest;
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::News;

use super::keyspace;
use crate::admission::in_flight::admit_weak;
use crate::replica::watchers::{WatchId, Watchers};
use crate::{Env, Node};

/// The longest poll, whatever the client asks for: a day.
const WAIT_MICROS_MAX: u64 = 24 * 60 * 60 * 1_000_000;

/// Answers a watch when some of its keys have changed, or with no keys shortly before the deadline. The waiting request
/// holds no permit.
///
/// # Errors
/// The request is refused.
pub async fn watch(node: &Node<impl Env>, request: NewsRequest) -> Result<News<Bytes>, Failure> {
    let NewsRequest { followed, since, micros_left } = request;
    admit_weak(node)?;
    let followed = Followed { bucket: keyspace(node, followed.bucket)?, ..followed };
    let (listener, news) = oneshot::channel();
    let asked = node.storage.watchers.lock().ask(followed.clone(), since, listener);
    let waiting = match asked {
        Ok(id) => Waiting { watchers: &node.storage.watchers, followed, id },
        Err(news) => return Ok(news),
    };
    let until = node.now().after(micros_left.min(WAIT_MICROS_MAX) * 9 / 10);
    let news = match select(news, pin!(node.env.sleep_until(until))).await {
        Either::Left((news, _)) => news,
        Either::Right(((), news)) => match waiting.give_up() {
            Some(nothing) => Ok(nothing),
            // A key has changed at the last moment.
            None => news.await,
        },
    };
    Ok(news.expect("a watch that leaves the table is answered"))
}

/// Removes a watch from the table when its client leaves.
struct Waiting<'a> {
    watchers: &'a Watchers,
    followed: Followed,
    id: WatchId,
}

impl Waiting<'_> {
    fn give_up(&self) -> Option<News<Bytes>> {
        self.watchers.lock().give_up(&self.followed, self.id)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.give_up();
    }
}

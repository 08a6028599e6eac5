//! Telling a client that follows all keys which of them have changed.

use bytes::Bytes;
use quorate_node::service;
use quorate_protocol::api::message::NewsRequest;
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::{News, Position};
use quorate_protocol::replica::key::StorageKey;

use super::{Env, Node};
use crate::message::{Address, BUCKET, Payload};

/// What a client that follows keys and nodes say to each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Watching {
    /// What has changed since?
    Ask(u64, Option<Position>),
    /// The answer to this question.
    News(u64, News<Bytes>),
}

/// Whom to tell, and in answer to which question.
pub(super) type Listener = (Address, u64);

impl Node {
    pub(super) fn asked_for_news(&mut self, from: Address, number: u64, since: Option<Position>) {
        let followed = Followed { bucket: BUCKET, name: Bytes::new(), is_key: false };
        let request = NewsRequest { followed, since, micros_left: u64::MAX };
        self.spawn(async move |node| {
            if service::patience_for_news(node, &request).is_ok()
                && let Err(news) =
                    node.with(|node, _| node.process.watched.ask(request.followed, since, (from, number)))
            {
                node.with(|node, env| node.tell_news(env, vec![((from, number), news)]));
            }
        });
    }

    /// Readers may find something new of these keys.
    pub(super) fn shows(&mut self, env: &mut Env<'_>, keys: Vec<StorageKey>) {
        for key in keys {
            let told = self.process.watched.changed(&key);
            self.tell_news(env, told);
        }
    }

    /// Keys have other homes, which may have seen other changes.
    pub(super) fn homes_have_moved(&mut self, env: &mut Env<'_>) {
        let told = self.process.watched.moved();
        self.tell_news(env, told);
    }

    fn tell_news(&self, env: &mut Env<'_>, told: Vec<(Listener, News<Bytes>)>) {
        for ((to, number), news) in told {
            self.send(env, to, Payload::Watching(Watching::News(number, news)));
        }
    }
}

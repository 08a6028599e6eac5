//! Watches under simulation: tells a client that follows keys which keys have changed.

use bytes::Bytes;
use quorate_node::service;
use quorate_protocol::api::message::{FollowRequest, NewsRequest};
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::News;
use quorate_protocol::client::watch::polls::{Ask, Replicas};

use super::Node;
use crate::message::{Address, BUCKET, Key, Payload};

/// The messages between nodes and a client that follows keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Watching {
    /// The client asks whether one key has changed, or which of all keys have.
    Ask(u64, Ask, Option<Key>),
    /// The answer to the request with this number.
    News(u64, News<Bytes>, Option<Replicas>),
}

impl Node {
    pub(super) fn asked_for_news(&mut self, from: Address, number: u64, ask: Ask, key: Option<Key>) {
        let followed = Followed { bucket: BUCKET, name: key.map(Key::name).unwrap_or_default(), is_key: key.is_some() };
        let (since, micros_left) = (ask.since, if ask.waits { u64::MAX } else { 0 });
        self.spawn(async move |node| {
            let answer = match ask.epoch {
                Some(epoch) => service::follow(node, FollowRequest { followed, since, epoch, micros_left })
                    .await
                    .map(|(news, replicas)| Watching::News(number, news, Some(replicas))),
                None => service::watch(node, NewsRequest { followed, since: since.position(), micros_left })
                    .await
                    .map(|news| Watching::News(number, news, None)),
            };
            if let Ok(answer) = answer {
                node.env.with(|node, env| node.send(env, from, Payload::Watching(answer)));
            }
        });
    }
}

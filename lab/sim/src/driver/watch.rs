//! Watches under simulation: tells a client that follows keys which keys have changed.

use bytes::Bytes;
use quorate_node::service;
use quorate_protocol::api::message::FollowRequest;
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
    News(u64, News<Bytes>, Replicas),
}

impl Node {
    pub(super) fn asked_for_news(&mut self, from: Address, number: u64, ask: Ask, key: Option<Key>) {
        let followed = Followed { bucket: BUCKET, name: key.map(Key::name).unwrap_or_default(), is_key: key.is_some() };
        let (since, micros_left) = (ask.since, if ask.waits { u64::MAX } else { 0 });
        self.spawn(async move |node| {
            let request = FollowRequest { followed, since, epoch: ask.epoch, micros_left };
            if let Ok((news, replicas)) = service::follow(node, request).await {
                let answer = Watching::News(number, news, replicas);
                node.env.with(|node, env| node.send(env, from, Payload::Watching(answer)));
            }
        });
    }
}

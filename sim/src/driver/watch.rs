//! Watches under simulation: tells a client that follows all keys which keys have changed.

use bytes::Bytes;
use quorate_node::service;
use quorate_protocol::api::message::NewsRequest;
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::{News, Position};

use super::Node;
use crate::message::{Address, BUCKET, Payload};

/// The messages between nodes and a client that follows keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Watching {
    /// The client asks which keys have changed since this position.
    Ask(u64, Option<Position>),
    /// The answer to the request with this number.
    News(u64, News<Bytes>),
}

impl Node {
    pub(super) fn asked_for_news(&mut self, from: Address, number: u64, since: Option<Position>) {
        let followed = Followed { bucket: BUCKET, name: Bytes::new(), is_key: false };
        let request = NewsRequest { followed, since, micros_left: u64::MAX };
        self.spawn(async move |node| {
            if let Ok(news) = service::watch(node, request).await {
                node.env.with(|node, env| node.send(env, from, Payload::Watching(Watching::News(number, news))));
            }
        });
    }
}

//! Messages between the Redis gateways of a cluster. They travel on the links of the nodes, at most once.
//!
//! The encoding of the messages is part of the protocol: add variants at the end. A gateway ignores a message that it
//! cannot decode.

mod broadcast;
pub(crate) mod channels;
pub(crate) mod connections;
pub(crate) mod members;
pub(crate) mod subscriber;

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use quorate_client::NodeId;
use quorate_protocol::admission::users::Principal;
use quorate_rpc::kv::Local;
use quorate_server::GatewayInbox;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::broadcast::Batch;
use self::channels::Kind;
use self::connections::Filter;
use super::Gateway;
use super::locks::{Target, Ticket};
use crate::redis::resp::{Error, REPLY_BYTES_MAX, TOO_LONG};

/// How long a gateway waits for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Takes or renews an [advisory lock](super::locks) on the keys with these hashes.
    Lock(Ticket, Vec<u64>),
    Unlock(Ticket),
    /// Asks for the number of receivers of each message.
    Publish(Batch),
    /// Asks for the names that have subscribers and match a pattern, on behalf of a login.
    Channels(Principal, Kind, Option<Bytes>),
    /// Asks for the number of subscribers of each name.
    Subscribers(Principal, Kind, Vec<Bytes>),
    /// Asks for the lines of `CLIENT LIST`.
    Connections(Principal, Filter),
    /// Empties the cache of scripts.
    FlushScripts,
    /// A `Lock` message that also has prefixes.
    LockPrefixes(Ticket, Vec<u64>, Vec<Target>),
}

impl Message {
    pub(crate) fn encoded(&self) -> Bytes {
        encode(self)
    }
}

/// Encodes a reply. A reply that is too long is truncated, so that it fits a frame and the asker sees that it is too
/// long.
fn encode(value: &impl Serialize) -> Bytes {
    let mut encoded = postcard::to_vec(value).expect("numbers and bytes can be encoded");
    encoded.truncate(REPLY_BYTES_MAX + 1);
    encoded.into()
}

impl GatewayInbox for Gateway {
    fn receive(&self, from: NodeId, message: &[u8]) -> Bytes {
        let stretched = |wait| self.node.stretched(wait);
        match postcard::from_bytes(message) {
            Ok(Message::Lock(ticket, keys)) => self.locks.note(ticket, keys, Vec::new(), stretched),
            Ok(Message::LockPrefixes(ticket, keys, prefixes)) => self.locks.note(ticket, keys, prefixes, stretched),
            Ok(Message::Unlock(ticket)) => self.locks.forget(ticket),
            Ok(Message::Publish(batch)) => return encode(&batch.deliver(self, from)),
            Ok(Message::Channels(asker, kind, pattern)) => {
                return encode(&self.subscribed_names(&asker, kind, pattern.as_deref()));
            }
            Ok(Message::Subscribers(asker, kind, names)) => {
                return encode(&Vec::from_iter(names.iter().map(|name| self.subscribers(&asker, kind, name))));
            }
            Ok(Message::Connections(asker, filter)) => return encode(&self.connection_lines(&asker, &filter)),
            Ok(Message::FlushScripts) => self.scripts.cache.clear(),
            Err(_) => {}
        }
        Bytes::new()
    }
}

impl Gateway {
    /// Sends a message to any gateway, also this one, and waits briefly for it to arrive.
    pub(crate) async fn tell(&self, node: NodeId, message: Bytes) {
        match node == self.node.id() {
            true => _ = self.receive(node, &message),
            false => _ = self.node.ask_gateway(node, message, TIMEOUT).await,
        }
    }

    /// Asks all gateways, and returns their lists, this gateway's first. A peer that does not answer gives an empty
    /// list.
    pub(crate) async fn ask_all<T: DeserializeOwned>(&self, message: &Message) -> Result<Vec<Vec<T>>, Error> {
        let (message, mut lists, mut bytes) = (message.encoded(), Vec::new(), 0);
        let ask = |peer| self.node.ask_gateway(peer, message.clone(), LIST_TIMEOUT);
        let mut answers: FuturesOrdered<_> = self.node.gateway_peers().into_iter().map(ask).collect();
        answers.push_front(Box::pin(async { Some(self.receive(self.node.id(), &message)) }));
        while let Some(answer) = answers.next().await.map(Option::unwrap_or_default) {
            bytes += answer.len();
            if bytes > REPLY_BYTES_MAX {
                return Err(TOO_LONG);
            }
            lists.push(postcard::from_bytes(&answer).unwrap_or_default());
        }
        Ok(lists)
    }
}

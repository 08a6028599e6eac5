//! Messages between the Redis gateways of a cluster. They travel on the links of the nodes, at most once.
//!
//! Their encoding is part of the protocol: add variants at the end. A gateway ignores what it cannot decode.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::NodeId;
use quorate_server::GatewayInbox;
use serde::{Deserialize, Serialize};

use super::Gateway;
use super::locks::Ticket;

/// How long a gateway waits for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Message {
    /// Takes or renews an [advisory lock](super::locks) on the keys with these hashes.
    Lock(Ticket, Vec<u64>),
    Unlock(Ticket),
}

impl GatewayInbox for Gateway {
    fn receive(&self, _from: NodeId, message: &[u8]) -> Bytes {
        match postcard::from_bytes(message) {
            Ok(Message::Lock(ticket, keys)) => self.locks.note(ticket, keys),
            Ok(Message::Unlock(ticket)) => self.locks.forget(ticket),
            Err(_) => {}
        }
        Bytes::new()
    }
}

impl Gateway {
    /// Returns the peer's answer, if one comes.
    pub(super) async fn ask(&self, peer: NodeId, message: &Message) -> Option<Bytes> {
        let encoded = postcard::to_stdvec(message).expect("numbers and bytes can be encoded");
        self.node.ask_gateway(peer, encoded.into(), TIMEOUT).await
    }
}

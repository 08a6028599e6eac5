//! Calls of an operator to a node that waits with an empty data directory.
//!
//! ```text
//! operator                      waiting node
//!   | Hello, of Class::Waiting -----> |
//!   | <------------------- Challenge  |   a member sends its Presence instead, and closes
//!   | Request, Proof ---------------> |
//!   | <---------------------- Answer  |   until the end of the stream
//! ```

use quorate_protocol::ProtocolVersion;
use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Challenge, Class, Hello, HelloError, HelloReply, Once, UNPROVEN, ask, receive, send};
use crate::codec::{self, CodecError};
use crate::kv::Diagnostics;
use crate::net::Stream;
use crate::proof::{PeerKey, Proof, Side};

/// The version in which these calls are made: the first that has them.
const VERSION: ProtocolVersion = ProtocolVersion::V22;

/// The longest answer, in bytes. It holds the settings and the recent lines of a log.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// What an operator wants of a waiting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Found the cluster of the configuration now, if all its nodes answer that they have none. A node that cannot do
    /// so at once forgets the request.
    Found,
    /// Send what a support bundle needs.
    Diagnostics,
}

/// A waiting node's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The node founds the cluster with this name. The other nodes follow by themselves.
    Founded(String),
    /// The node cannot found the cluster yet, for this reason.
    Waits(String),
    /// The node knows of a cluster, and says how.
    KnowsCluster(String),
    /// The caller is no administrator, for this reason.
    Denied(String),
    /// The answer to [`Request::Diagnostics`].
    Diagnostics(NodeId, Diagnostics),
}

/// A connection to a waiting node, on which one request can be made.
pub struct Waiting {
    stream: Stream,
    once: Once,
}

impl Waiting {
    /// Greets a node. Returns `None` if the node has a data directory.
    ///
    /// # Errors
    /// The hello fails. Only the caller's own time-out bounds the call.
    pub async fn greet(mut stream: Stream) -> Result<Option<Self>, HelloError> {
        match ask(&mut stream, VERSION, &Hello::of_client(None, Class::Waiting)).await? {
            HelloReply::Challenge(Challenge { once, .. }) => Ok(Some(Self { stream, once })),
            HelloReply::Presence(_) => Ok(None),
            HelloReply::Welcome(_) | HelloReply::Refused(_) => Err(UNPROVEN),
        }
    }

    /// Makes a request. `key` is needed to found a cluster that has a secret and no TLS.
    ///
    /// # Errors
    /// The connection has failed. The node may have carried out the request.
    pub async fn ask(mut self, request: Request, key: Option<&PeerKey>) -> Result<Answer, HelloError> {
        let proof = key.map(|key| key.prove(Side::Caller, &(request, self.once)));
        send(&mut self.stream, VERSION, &(request, proof)).await?;
        let mut answer = Vec::new();
        self.stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
        Ok(codec::decode(&answer)?)
    }
}

/// Reads the request that follows a hello of [`Class::Waiting`], and says whether the caller has proven `key`.
///
/// # Errors
/// The connection has failed, or the bytes are no request.
pub async fn receive_request(
    stream: &mut Stream,
    once: Once,
    key: Option<&PeerKey>,
) -> Result<(Request, bool), HelloError> {
    send(stream, VERSION, &HelloReply::Challenge(Challenge { once, remembers: None })).await?;
    let (request, proof): (Request, Option<Proof>) = receive(stream, VERSION).await?;
    Ok((request, key.is_none_or(|key| proof.is_some_and(|proof| key.accepts(proof, Side::Caller, &(request, once))))))
}

/// Answers a request, and ends the stream.
///
/// # Errors
/// The connection has failed.
pub async fn reply(mut stream: Stream, answer: &Answer) -> Result<(), HelloError> {
    stream.write_all(&postcard::to_vec(answer).map_err(CodecError::Encode)?).await?;
    Ok(stream.shutdown().await?)
}

//! Version negotiation, on the caller's side: it dials in its newest version, and again in that of an older listener.

use std::io;
use std::time::Duration;

use futures::FutureExt;
use quorate_protocol::ProtocolVersion;
use tokio::time::timeout;

use super::{Hello, HelloError, Welcome, introduce_in};
use crate::net::{Network, Stream};

impl HelloError {
    /// The version in which to dial again, if the listener speaks only one below `offered` and not below `oldest`.
    fn fallback(&self, offered: ProtocolVersion, oldest: ProtocolVersion) -> Option<ProtocolVersion> {
        let Self::OtherVersion { theirs } = self else { return None };
        Some(ProtocolVersion(*theirs)).filter(|theirs| (oldest..offered).contains(theirs))
    }
}

/// Has `dial` make a connection in the newest version that both sides speak, but in none below `oldest`.
///
/// # Errors
/// The error of the last dial. `trouble` extracts the part of an error that may be a refusal of the version.
pub async fn negotiate<T, E, F: Future<Output = Result<T, E>>>(
    oldest: ProtocolVersion,
    dial: impl Fn(ProtocolVersion) -> F,
    trouble: fn(&E) -> Option<&HelloError>,
) -> Result<(T, ProtocolVersion), E> {
    let mut version = ProtocolVersion::NEWEST;
    loop {
        match dial(version).await {
            Ok(connection) => return Ok((connection, version)),
            Err(error) => version = trouble(&error).and_then(|it| it.fallback(version, oldest)).ok_or(error)?,
        }
    }
}

/// A connection of a caller that is no node, after its hello.
pub struct Welcomed {
    /// The connection.
    pub stream: Stream,
    /// The listener's description of itself.
    pub welcome: Welcome,
    /// The protocol version that both sides speak on this connection.
    pub version: ProtocolVersion,
}

/// Why a caller has no connection.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// Nothing accepts connections at the address.
    #[error(transparent)]
    Connect(io::Error),
    /// The hello has failed.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// There was no welcome in time.
    #[error("no answer in time")]
    TimedOut,
}

/// Connects a caller that is no node, in the newest version that both sides speak. Each dial may take `within`, so a
/// time-out that is enough for a node of this release is enough for an older one.
///
/// # Errors
/// [`DialError`] if the connection or the hello fails.
pub async fn connect(
    network: &dyn Network,
    address: &str,
    hello: &Hello,
    within: Duration,
) -> Result<Welcomed, DialError> {
    let dial = |version| async move {
        let mut stream = network.connect(address).await.map_err(DialError::Connect)?;
        let welcome = introduce_in(&mut stream, version, hello).await?;
        Ok((stream, welcome))
    };
    let dial = |version| timeout(within, dial(version)).map(|dialled| dialled.unwrap_or(Err(DialError::TimedOut)));
    let trouble: fn(&DialError) -> Option<&HelloError> =
        |error| if let DialError::Hello(trouble) = error { Some(trouble) } else { None };
    let ((stream, welcome), version) = negotiate(ProtocolVersion::OLDEST, dial, trouble).await?;
    Ok(Welcomed { stream, welcome, version })
}

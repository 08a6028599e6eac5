//! The network interface of nodes and clients: streams of bytes between addresses.
//!
//! **Promise.** Nodes and clients connect only through a [`Network`], so the same code runs over TCP and over a
//! simulated network.
//!
//! Streams are boxed. Compared with a message's encoding, and the system call that sends it, an indirect call is cheap.
//!
//! **Deliberately missing.** Datagrams, half-closed streams, a choice of socket options: no caller needs them. Metrics
//! over HTTP are not part of the protocol and have a socket of their own.

use std::fmt;
use std::io;
use std::net::SocketAddr;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, lookup_host};

use crate::transport::prepare;

/// A two-way stream of ordered bytes: what one side writes the other reads, unless the connection breaks.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// One side of a connection.
pub type Stream = Box<dyn Duplex>;

/// A network on which a process connects and listens.
pub trait Network: fmt::Debug + Send + Sync {
    /// Connects to an address, `host:port`. How long that may take is the caller's to limit.
    ///
    /// # Errors
    /// When nobody accepts connections there.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// Waits until new connections would have another certificate than those that are made now.
    fn renewed(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// Begins to accept connections at an address.
    ///
    /// # Errors
    /// When the address is not this machine's, or in use.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
}

/// A listener, which accepts connections at an address until it is dropped.
pub trait Listener: Send + Sync {
    /// Waits for the next connection, and says where it comes from.
    ///
    /// # Errors
    /// When this machine can take none for the moment.
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>>;

    /// Returns the address at which the listener really listens, for when the system has chosen the port.
    ///
    /// # Errors
    /// When the system does not say.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// This machine's TCP. Small messages leave at once, and a far side that vanished silently breaks its connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Network for Tcp {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { Ok(Box::new(dial(address).await?) as Stream) })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(TcpListener::bind(address).await?) as Box<dyn Listener>) })
    }
}

impl Listener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, caller) = take_call(self).await?;
            Ok((Box::new(stream) as Stream, caller))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

/// The host name cannot be resolved. Carried by an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("the name {host:?} is not known")]
pub struct UnknownHost {
    host: String,
    source: io::Error,
}

impl UnknownHost {
    /// Whether this is why a connection was not made.
    #[must_use]
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

async fn dial(address: &str) -> io::Result<TcpStream> {
    let found = lookup_host(address).await.map_err(|source| {
        let host = address.rsplit_once(':').map_or(address, |(host, _port)| host).to_owned();
        io::Error::new(io::ErrorKind::NotFound, UnknownHost { host, source })
    })?;
    let stream = TcpStream::connect(found.collect::<Vec<_>>().as_slice()).await?;
    prepare(&stream)?;
    Ok(stream)
}

async fn take_call(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, caller) = listener.accept().await?;
    // A connection that is already closed is no error of this listener: its first read reports the failure.
    let _ = prepare(&stream);
    Ok((stream, caller))
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;

    use super::*;
    use crate::transport::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_PROBES};

    /// The system has no error kind for an unknown host, so the error was once reported as an "uncategorized error".
    #[tokio::test]
    async fn a_name_that_nobody_knows_is_told() {
        let error = dial("no-such-host.invalid:7400").await.expect_err("that name is reserved for this");
        assert!(UnknownHost::is_cause_of(&error));
        assert_eq!(error.to_string(), "the name \"no-such-host.invalid\" is not known");
    }

    /// A far side that lost its power sends nothing, and must not keep its connection.
    #[tokio::test]
    async fn both_sides_of_a_connection_ask_whether_the_other_is_still_there() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let (dialled, taken) = tokio::join!(dial(&address), take_call(&listener));
        for stream in [dialled.expect("it listens"), taken.expect("it was called").0] {
            assert!(stream.nodelay().expect("open"));
            let socket = SockRef::from(&stream);
            assert!(socket.keepalive().expect("open"));
            assert_eq!(socket.tcp_keepalive_time().expect("open"), KEEPALIVE_IDLE);
            assert_eq!(socket.tcp_keepalive_interval().expect("open"), KEEPALIVE_INTERVAL);
            assert_eq!(socket.tcp_keepalive_retries().expect("open"), KEEPALIVE_PROBES);
        }
    }
}

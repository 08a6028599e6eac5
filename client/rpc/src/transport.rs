//! A socket, after the hello, as a stream and sink of messages.

use std::io;
use std::time::Duration;

use quorate_protocol::limits::{
    FRAME_BYTES_MAX, KEY_BYTES_MAX, TRANSACTION_VALUES_BYTES_MAX, TRANSACTION_WORDS_MAX, VALUE_BYTES_MAX,
};
use socket2::{SockRef, TcpKeepalive};
use tarpc::{ClientMessage, Request};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::codec::Postcard;
use crate::frame::{Frames, Limits, Watch};
use crate::net::Stream;
use crate::shared_flush::SharedFlush;

/// Longest message of a client, in bytes: the largest value and key, and as much again for contexts, which are far
/// smaller. A client is not trusted; only nodes send each other several values at a time.
pub const CLIENT_FRAME_BYTES_MAX: usize = 4 << 20;

const _: () = assert!(
    CLIENT_FRAME_BYTES_MAX >= 2 * (VALUE_BYTES_MAX + KEY_BYTES_MAX),
    "every valid write fits, and some that are too large"
);

/// Longest transaction, in bytes: its values, their lengths, and room for its keys and commands.
const COMMIT_FRAME_BYTES_MAX: usize = TRANSACTION_VALUES_BYTES_MAX + TRANSACTION_WORDS_MAX + CLIENT_FRAME_BYTES_MAX;

/// The number of [`KeyValue::commit`](crate::kv::KeyValue::commit) on the wire.
const COMMIT_METHOD: u32 = 21;

/// Messages over a stream of bytes: receives `In`, sends `Out`, observed by `W`.
pub type Transport<In, Out, S = Stream, W = ()> =
    SharedFlush<tokio_serde::Framed<Frames<S, W>, In, Out, Postcard<In, Out>>>;

/// How long a connection is idle before the system asks the far side whether it is still there. A peer that vanished
/// silently (a machine that lost its power, a cut cable) would otherwise keep one of a node's connections for
/// ever.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);

/// How long the system waits for the answer to a keepalive probe before it sends another.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// How many keepalive probes the kernel sends before it breaks the connection, which is 30 s after the last sign of
/// life. The kernel also answers for a stopped process. Data that was sent and never acknowledged has a separate limit,
/// set by the system.
pub const KEEPALIVE_PROBES: u32 = 3;

/// Prepares a TCP socket for either side: small messages leave at once, and a far side that vanished is noticed.
///
/// # Errors
/// When the socket is already closed.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL).with_retries(KEEPALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Turns a greeted socket into a transport. Frames above [`FRAME_BYTES_MAX`] end the connection.
pub fn framed<In, Out, S: AsyncRead + AsyncWrite>(stream: S) -> Transport<In, Out, S> {
    framed_under(stream, ())
}

/// Wraps a stream as a transport of messages, and reports on the connection to `watch`.
pub fn framed_under<In, Out, S: AsyncRead + AsyncWrite, W: Watch>(stream: S, watch: W) -> Transport<In, Out, S, W> {
    over(Frames::new(stream, Limits::both(FRAME_BYTES_MAX), watch))
}

/// A node's side of a client's connection: requests above [`CLIENT_FRAME_BYTES_MAX`] end it, except transactions.
/// Answers may have [`FRAME_BYTES_MAX`].
pub fn framed_for_client<In, Out, S: AsyncRead + AsyncWrite, W: Watch>(
    stream: S,
    watch: W,
) -> Transport<In, Out, S, W> {
    let limits = Limits { received_max: CLIENT_FRAME_BYTES_MAX, sent_max: FRAME_BYTES_MAX, is_exempt: may_be_commit };
    over(Frames::new(stream, limits, watch))
}

/// Whether an overlong frame may be the commit of a transaction, the only call that may be longer. For other calls, the
/// frame's length bounds their memory once decoded.
fn may_be_commit(bytes: usize, arrived: &[u8]) -> bool {
    let is_commit = || match postcard::from_bytes::<ClientMessage<u32>>(arrived) {
        Ok(message) => matches!(message, ClientMessage::Request(Request { message: COMMIT_METHOD, .. })),
        Err(error) => matches!(error, postcard::DeserializerError::Decode(postcard::DecodeError::Pop(_))),
    };
    // An impossible deadline makes tarpc panic, as in the codec.
    bytes <= COMMIT_FRAME_BYTES_MAX && std::panic::catch_unwind(is_commit).unwrap_or(false)
}

fn over<In, Out, S, W>(frames: Frames<S, W>) -> Transport<In, Out, S, W> {
    SharedFlush::new(tokio_serde::Framed::new(frames, Postcard::default()))
}

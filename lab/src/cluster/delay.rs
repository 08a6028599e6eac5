//! A delay line: a stream whose bytes arrive late, in both directions and in order.

use std::io;
use std::time::Duration;

use quorate_rpc::net::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// Most bytes that are read at once.
const PIECE_BYTES_MAX: usize = 16 * 1024;
/// The most pieces in flight in one direction. Beyond that the sender waits, as for a full TCP window.
const PIECES_MAX: usize = 1_024;

/// Wraps a stream so that each piece is delayed by the time that `one_way` returns when the piece is sent. If one end
/// closes, so does the other.
pub(super) fn delayed(far: Stream, one_way: impl Fn() -> Duration + Send + Sync + 'static) -> Stream {
    let (near, line) = duplex(PIECE_BYTES_MAX);
    tokio::spawn(async move {
        let ((from_near, to_near), (from_far, to_far)) = (split(line), split(far));
        tokio::select! {
            ended = carry(from_near, to_far, &one_way) => ended,
            ended = carry(from_far, to_near, &one_way) => ended,
        }
    });
    Box::new(near)
}

/// Forwards one direction of the stream, until that direction has ended and all its bytes have arrived.
async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    one_way: impl Fn() -> Duration,
) -> io::Result<()> {
    let (sent, mut under_way) = mpsc::channel(PIECES_MAX);
    let send = async move {
        let mut piece = vec![0; PIECE_BYTES_MAX];
        while let Ok(length @ 1..) = from.read(&mut piece).await {
            sent.send((Instant::now() + one_way(), piece[..length].to_vec())).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let deliver = async move {
        while let Some((due, piece)) = under_way.recv().await {
            sleep_until(due).await;
            to.write_all(&piece).await?;
        }
        Ok(())
    };
    tokio::try_join!(send, deliver).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_message_and_its_answer_take_one_round_trip() {
        let (stream, mut far) = duplex(PIECE_BYTES_MAX);
        let mut near = delayed(Box::new(stream), || Duration::from_millis(20));
        let (began, message) = (Instant::now(), Vec::from_iter((0..251).cycle().take(5 * PIECE_BYTES_MAX)));
        near.write_all(&message).await.expect("sent");
        let mut arrived = vec![0; message.len()];
        far.read_exact(&mut arrived).await.expect("it arrives");
        assert_eq!((arrived, began.elapsed().as_millis()), (message, 20));

        far.write_all(b"bye").await.expect("sent");
        drop(far);
        let mut answer = String::new();
        near.read_to_string(&mut answer).await.expect("it arrives before the end");
        assert_eq!((answer.as_str(), began.elapsed().as_millis()), ("bye", 40));
    }
}

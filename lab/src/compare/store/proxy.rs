//! A TCP proxy between the processes of one store.
//!
//! **Promise.** Bytes keep their order. On a cut link the bytes wait until the link is healed, as with TCP's
//! retransmission.
//!
//! - *Upon a new connection over a cut link*: pass nothing, and close it when the link is mended.
//! - *Upon a connection that no node owns*: close it. It could carry bytes across a cut.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::Pid;
use parking_lot::Mutex;
use quorate_ring::NodeId;
use quorate_rpc::admin::LinkFault;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use super::owner;
use crate::cluster::FaultState;

const CHUNK_BYTES_MAX: usize = 16 * 1024;
/// The most chunks in flight in one direction of a connection. Beyond this limit the sender waits.
const CHUNKS_MAX: usize = 1_024;
/// The most connections to one port. Further connections are closed at once.
const CONNECTIONS_MAX: usize = 256;
/// Pause after a failed accept.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A directed link: the sender and the receiver.
pub(super) type Link = (NodeId, NodeId);

/// The links between all nodes.
#[derive(Debug, Default)]
pub(super) struct Proxy {
    pub(super) faults: watch::Sender<FaultState>,
    /// The node of each process group.
    pub(super) groups: Mutex<BTreeMap<Pid, NodeId>>,
    /// The time at which each link last held back or delayed data.
    hindered: Mutex<BTreeMap<Link, Instant>>,
}

impl Proxy {
    /// Forwards connections to a port of a node, until the future is dropped.
    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener, node: NodeId, port: u16) {
        let mut connections = JoinSet::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_AGAIN_AFTER).await;
                continue;
            };
            while connections.try_join_next().is_some() {}
            if connections.len() < CONNECTIONS_MAX {
                connections.spawn(Arc::clone(&self).forward(stream, node, port));
            }
        }
    }

    /// The links on which a fault has met traffic since then.
    pub(super) fn hindered_since(&self, since: Instant) -> Vec<Link> {
        self.hindered.lock().iter().filter(|(_, at)| **at >= since).map(|(link, _)| *link).collect()
    }

    async fn forward(self: Arc<Self>, mut caller: TcpStream, to: NodeId, port: u16) -> io::Result<()> {
        let mut callee = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        let (source, own, groups) =
            (caller.peer_addr()?.port(), caller.local_addr()?.port(), self.groups.lock().clone());
        let ids = Vec::from_iter(groups.keys().copied());
        let Some(group) = spawn_blocking(move || owner::of(source, own, &ids)).await? else { return Ok(()) };
        let from = groups[&group];
        if self.meet((from, to)).cut {
            drop(callee);
            self.until_open((from, to)).await;
            return Ok(());
        }
        caller.set_nodelay(true)?;
        callee.set_nodelay(true)?;
        let ((requests, back), (replies, forth)) = (caller.split(), callee.split());
        tokio::try_join!(self.pump(requests, forth, (from, to)), self.pump(replies, back, (to, from))).map(drop)
    }

    /// Copies one direction. Reading goes on while a chunk waits, so delays do not add up.
    async fn pump(&self, mut reader: ReadHalf<'_>, mut writer: WriteHalf<'_>, link: Link) -> io::Result<()> {
        let (queue, mut queued) = mpsc::channel(CHUNKS_MAX);
        let reading = async move {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                let due = Instant::now() + Duration::from_micros(self.meet(link).delay_micros);
                queue.send((due, buffer[..length].to_vec())).await.map_err(io::Error::other)?;
            }
            Ok(())
        };
        let writing = async {
            while let Some((due, chunk)) = queued.recv().await {
                // A timer would round up to the next millisecond.
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                self.until_open(link).await;
                writer.write_all(&chunk).await?;
            }
            self.until_open(link).await;
            writer.shutdown().await
        };
        tokio::try_join!(biased; reading, writing).map(drop)
    }

    /// Returns the fault that traffic on this link meets now. If there is a fault, records that it has hindered
    /// traffic.
    fn meet(&self, link: Link) -> LinkFault {
        let fault = fault(&self.faults.borrow(), link);
        if fault != LinkFault::default() {
            self.hindered.lock().insert(link, Instant::now());
        }
        fault
    }

    async fn until_open(&self, link: Link) {
        self.faults.subscribe().wait_for(|faults| !fault(faults, link).cut).await.expect("the sender is in self");
    }
}

fn fault(faults: &FaultState, (from, to): Link) -> LinkFault {
    faults.of(from, std::iter::once(to)).links.remove(&to).unwrap_or_default()
}

//! Short calls to one node that do not go through the client: its status, and reading or setting faults.
//!
//! Each call has a connection of its own, which shows that the node accepts connections now, and leaves nothing behind.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::OpId;
use quorate_ring::{NodeId, RingEpoch};
use tarpc::{client, context};
use tokio::time::timeout;

use crate::admin::{AdminClient, Faults, Trap, WriteFault};
use crate::hello::{Class, DialError, Hello, HelloError, connect};
use crate::kv::{KeyValueClient, Status};
use crate::net::{Network, Stream};
use crate::transport;

/// Longest that one call may take, connecting included. A node on a busy machine may be slow, and must not count as
/// down.
const CALL_MAX: Duration = Duration::from_secs(5);

/// Why a short call to a node failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum LinkError {
    #[error("cannot connect to {address}")]
    Connect { address: String, source: io::Error },
    #[error("{address} did not welcome the connection")]
    Hello { address: String, source: HelloError },
    #[error("{address} did not answer")]
    Call { address: String, source: client::RpcError },
    #[error("{address} did not answer within {CALL_MAX:?}")]
    TimedOut { address: String },
}

/// The status of the node at `address`.
pub async fn status(network: &dyn Network, address: &str, cluster: &str) -> Result<Status, LinkError> {
    ask(network, address, cluster, Class::Operator, async |stream| key_value(stream).status(context::current()).await)
        .await
}

/// Returns the ring epoch and the members of the cluster, as far as the node at `address` knows them.
pub async fn members(
    network: &dyn Network,
    address: &str,
    cluster: &str,
) -> Result<(RingEpoch, BTreeSet<NodeId>), LinkError> {
    let layout = ask(network, address, cluster, Class::Operator, async |stream| {
        key_value(stream).layout(context::current()).await
    })
    .await?;
    Ok(layout.map(|layout| (layout.epoch(), layout.members().keys().copied().collect())).unwrap_or_default())
}

/// Replaces the faults of the node at `address`; they are in force when this returns.
pub async fn set_faults(network: &dyn Network, address: &str, cluster: &str, faults: Faults) -> Result<(), LinkError> {
    ask(network, address, cluster, Class::Admin, async |stream| {
        admin(stream).set_faults(context::current(), faults).await
    })
    .await
}

/// The faults in force at the node at `address`.
pub async fn faults(network: &dyn Network, address: &str, cluster: &str) -> Result<Faults, LinkError> {
    ask(network, address, cluster, Class::Admin, async |stream| admin(stream).faults(context::current()).await).await
}

/// The faults that the node at `address` was started with.
pub async fn initial_faults(network: &dyn Network, address: &str, cluster: &str) -> Result<Faults, LinkError> {
    ask(network, address, cluster, Class::Admin, async |stream| admin(stream).initial_faults(context::current()).await)
        .await
}

/// Pauses the node at `address` for `ms` milliseconds.
pub async fn pause(network: &dyn Network, address: &str, cluster: &str, ms: u64) -> Result<(), LinkError> {
    ask(network, address, cluster, Class::Admin, async |stream| admin(stream).pause(context::current(), ms).await).await
}

/// Sets a trap at the node at `address`. Returns false if the node has too many.
pub async fn set_trap(network: &dyn Network, address: &str, cluster: &str, trap: Trap) -> Result<bool, LinkError> {
    ask(network, address, cluster, Class::Admin, async |it| admin(it).set_trap(context::current(), trap).await).await
}

/// Offers a write to the traps of the node at `address`.
pub async fn spring_trap(
    network: &dyn Network,
    address: &str,
    cluster: &str,
    keys: Vec<Bytes>,
    op: OpId,
) -> Result<Option<WriteFault>, LinkError> {
    let spring = async |stream| admin(stream).spring_trap(context::current(), keys, op).await;
    ask(network, address, cluster, Class::Admin, spring).await
}

/// The number of writes that the node at `address` holds.
pub async fn held(network: &dyn Network, address: &str, cluster: &str) -> Result<usize, LinkError> {
    ask(network, address, cluster, Class::Admin, async |stream| admin(stream).held(context::current()).await).await
}

/// Ends the fault of one operation at the node at `address`, or else all its traps.
pub async fn release(network: &dyn Network, address: &str, cluster: &str, op: Option<OpId>) -> Result<(), LinkError> {
    ask(network, address, cluster, Class::Admin, async |it| admin(it).release(context::current(), op).await).await
}

/// A connection after its hello. The wrapper exists because the compiler cannot tell that a closure over a bare
/// [`Stream`] may change threads.
struct Greeted(Stream);

fn key_value(Greeted(stream): Greeted) -> KeyValueClient {
    calls_over(stream)
}

/// Starts the client's side of a connection whose hello was welcomed.
#[must_use]
pub fn calls_over(stream: Stream) -> KeyValueClient {
    KeyValueClient::new(client::Config::default(), transport::framed(stream)).spawn()
}

fn admin(Greeted(stream): Greeted) -> AdminClient {
    AdminClient::new(client::Config::default(), transport::framed(stream)).spawn()
}

/// Makes one call over a new connection.
async fn ask<T>(
    network: &dyn Network,
    address: &str,
    cluster: &str,
    class: Class,
    call: impl AsyncFnOnce(Greeted) -> Result<T, client::RpcError>,
) -> Result<T, LinkError> {
    let asked = timeout(CALL_MAX, async {
        let stream = greeted(network, address, cluster, class).await?;
        call(stream).await.map_err(|source| LinkError::Call { address: address.to_owned(), source })
    });
    asked.await.unwrap_or_else(|_elapsed| Err(LinkError::TimedOut { address: address.to_owned() }))
}

async fn greeted(network: &dyn Network, address: &str, cluster: &str, class: Class) -> Result<Greeted, LinkError> {
    match connect(network, address, &Hello::of_client(Some(cluster), class), CALL_MAX).await {
        Err(DialError::TimedOut) => Err(LinkError::TimedOut { address: address.to_owned() }),
        Ok(welcomed) => Ok(Greeted(welcomed.stream)),
        Err(DialError::Connect(source)) => Err(LinkError::Connect { address: address.to_owned(), source }),
        Err(DialError::Hello(source)) => Err(LinkError::Hello { address: address.to_owned(), source }),
    }
}

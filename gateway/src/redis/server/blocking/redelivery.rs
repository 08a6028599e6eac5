//! At-least-once delivery, for `BLPOP` and `BRPOP` on the lists of `redis.redeliver`.
//!
//! **Promise.** An entry leaves the store only after its client's connection has outlived the answer.
//!
//! **Rules.**
//! - *Upon a pop*: the same transaction puts the entry into the list's *pending hash*.
//! - *Upon further input from the client*, or [`ACKNOWLEDGED_AFTER`] with its connection open: remove it there.
//! - *Upon a pop that finds an entry pending for* [`VISIBILITY_TIMEOUT`]: push that one back first.
//!
//! A field of the hash is the time of the pop in 20 digits, a hyphen and a random number. This is stored data.

use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::Kind::{Hash, List};
use quorate_client::{Command, End};
use quorate_protocol::api::collection::query::{Query, Select};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::Bug;
use crate::redis::commands::data::collections::{push, remove};
use crate::redis::engine::{Caller, Gateway, JobKind, Workspace};
use crate::redis::resp::{Answer, Error, Reply};

const ACKNOWLEDGED_AFTER: Duration = Duration::from_secs(10);
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(30);

/// Acknowledges a popped entry. The connection sends the acknowledgement upon further input. If the sender is dropped,
/// the entry is delivered again.
pub(crate) type Acknowledgement = oneshot::Sender<()>;

/// Where a popped entry is kept.
pub(super) struct Pending {
    hash: Bytes,
    field: Bytes,
}

impl Gateway {
    pub(super) fn redelivered_lists(&self) -> impl Iterator<Item = &[u8]> {
        self.node.config().redis.redeliver.iter().map(String::as_bytes)
    }

    /// Returns the key of the hash that holds a list's unacknowledged entries, or `None` for an ordinary key.
    pub(super) fn pending_hash(&self, list: &[u8]) -> Option<Bytes> {
        self.redelivered_lists().any(|it| it == list).then(|| [list, b":quorate-pending"].concat().into())
    }
}

/// Runs a pop from one end of some lists.
pub(super) fn around(
    space: &mut Workspace,
    (lists, end): (&[Bytes], End),
    pop: impl FnOnce(&mut Workspace) -> Answer,
) -> Result<(Reply, Option<Pending>), Error> {
    let gateway = &space.caller()?.gateway;
    for (list, hash) in lists.iter().filter_map(|list| Some((list, gateway.pending_hash(list)?))) {
        let latest_ms = space.now_ms.saturating_sub(VISIBILITY_TIMEOUT.as_millis() as u64);
        let overdue = Query::new(Hash, Select::Names(Unbounded, Excluded(format!("{latest_ms:020}").into())));
        let oldest = space.cell(&hash)?.query(Query { count: 1, ..overdue })?.words;
        if !oldest.is_empty() && space.cell(list)?.holds(List).is_ok() {
            space.cell(list)?.edit(push(end, &oldest[1..])?)?;
            space.cell(&hash)?.edit(remove(Hash, &oldest[..1])?)?;
            let node = gateway.node.clone();
            space.after_commit.push(Box::pin(async move { node.redis_metrics().redelivery() }));
        }
    }
    let reply = pop(space)?;
    let [Reply::Bulk(list), Reply::Bulk(entry)] = reply.items() else { return Ok((reply, None)) };
    let Some(hash) = gateway.pending_hash(list) else { return Ok((reply, None)) };
    let field = Bytes::from(format!("{:020}-{:016x}", space.now_ms, rand::random::<u64>()));
    let kept = space.cell(&hash)?.apply(Command::put(Hash, vec![field.clone(), entry.clone()]));
    kept.map_err(|error| space.abort(error))?;
    Ok((reply, Some(Pending { hash, field })))
}

impl Pending {
    /// The client is given the entry.
    pub(super) fn deliver(self, caller: &Caller) -> Acknowledgement {
        let (Self { hash, field }, (acknowledgement, acknowledged)) = (self, oneshot::channel());
        let caller = caller.at_quorum(caller.client.clone(), caller.db);
        let names = vec![((caller.db, hash.clone()), true)];
        let run = move |space: &mut Workspace| space.cell(&hash)?.edit(remove(Hash, std::slice::from_ref(&field))?);
        tokio::spawn(async move {
            let is_closed = matches!(timeout(ACKNOWLEDGED_AFTER, acknowledged).await, Ok(Err(_)));
            if !is_closed || caller.gateway.has(Bug::CloseAcknowledges) {
                let _or_comes_again = caller.transact(JobKind::Commands, names, run).await;
            }
        });
        acknowledgement
    }
}

//! A client's transaction, from its request to its reply. [`quorate_node::tasks::commit`] decides.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::Takes;
use quorate_node::tasks::commit::{Commit, KeyAnswer, Resolution};
use quorate_node::tasks::transactions;
use quorate_protocol::Level;
use quorate_protocol::chain::votes::{Part, Transaction};
use quorate_protocol::limits::TRANSACTION_READ_BYTES_MAX;
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_rpc::kv::OutcomeReply;
use quorate_rpc::transaction::{CommitReply, CommitRequest, KeyPart, KeyReply, SettleRequest};
use tokio::sync::oneshot;

use super::read::shown;
use super::{Share, deadline};
use crate::memory::PROPOSER_BYTES;
use crate::metrics::{Ended, Op};
use crate::node::Node;

/// Memory that is set aside for each key whose values are read, up to what a transaction may read.
const READ_BYTES: usize = 64 * 1024;

/// Commits a transaction for a client. It goes on to its end if the client leaves.
pub(crate) async fn commit(node: &Arc<Node>, request: CommitRequest) -> Result<CommitReply, Failure> {
    let (begun, attempt, until_written) = (node.clock.tick(), request.attempt, request.until_written);
    let deadline = deadline(node, begun, request.micros_left);
    let (commit, share) = admit(node, request).map_err(|failure| failure.of(attempt))?;
    let (tell, told) = oneshot::channel();
    node.spawn(move |node| async move {
        // Its client may have left.
        transactions::commit(&*node, &commit, deadline, until_written, |resolution| drop(tell.send(resolution))).await;
        drop(share);
    });
    let gone = Failure { outcome: Outcome::Unknown, ..Failure::refused(Reason::ShuttingDown) };
    let resolution = told.await.unwrap_or(Err(gone));
    let ended = match &resolution {
        Ok(Resolution::Committed(_)) => Ended::Ok,
        Ok(Resolution::Aborted(_)) => Ended::Conflict,
        Err(failure) => node.metrics.write_failed(failure),
    };
    let took = Duration::from_micros(node.clock.tick().since(begun));
    node.metrics.answered(Op::Commit, Level::Linearizable, ended, took);
    let reply = |KeyAnswer { token, result, siblings }| KeyReply {
        token,
        result,
        siblings: siblings.map(|siblings| shown(node, Level::Linearizable, &siblings)),
    };
    Ok(match resolution? {
        Resolution::Committed(keys) => CommitReply::Committed(keys.into_iter().map(|key| key.map(reply)).collect()),
        Resolution::Aborted(why) => CommitReply::Aborted(why),
    })
}

/// Checks a transaction, and takes memory for it.
fn admit(node: &Node, request: CommitRequest) -> Result<(Commit, Share), Failure> {
    let admitted = node.admit()?;
    let CommitRequest { id, attempt, since_ms, parts, .. } = request;
    let keys: Vec<_> = parts.iter().map(|part| part.key.clone()).collect();
    let now_ms = node.clock.latest_ms();
    let admit = |KeyPart { key, part, ttl_ms }| {
        Takes::of(&*node.bucket(key.bucket)?).admit(part, ttl_ms, now_ms).map_err(Failure::refused)
    };
    let parts = parts.into_iter().map(admit).collect::<Result<Vec<_>, _>>()?;
    transactions::check(node, id, &keys, &parts)?;
    let only_reads = parts.iter().all(|part| part.update.is_none());
    let reads = parts.iter().filter(|part| only_reads || part.is_get()).count();
    // Each key's vote has the names of all.
    let names = keys.len() * keys.iter().map(|name| name.key.len()).sum::<usize>();
    let values: usize = parts.iter().flat_map(Part::values).map(Bytes::len).sum();
    let proposers = keys.len() * PROPOSER_BYTES;
    let room = node.room(names + values + proposers + TRANSACTION_READ_BYTES_MAX.min(reads * READ_BYTES))?;
    let transaction = Arc::new(Transaction { id, since_ms, keys });
    Ok((Commit { transaction, parts, attempt }, Share::new(admitted, room)))
}

/// Says what became of a transaction, and ends it if that was open.
pub(crate) async fn settle(node: &Arc<Node>, request: SettleRequest) -> Result<OutcomeReply, Failure> {
    let _admitted = node.admit()?;
    let SettleRequest { id, keys, micros_left } = request;
    keys.iter().try_for_each(|key| node.bucket(key.bucket).map(drop))?;
    transactions::outcome(&**node, (id, &keys), deadline(node, node.clock.tick(), micros_left)).await
}

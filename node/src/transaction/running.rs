//! Running transactions: a table of the long transactions that this node is committing or recovering now.
//!
//! Recovery *polls* the keys of a transaction for their votes, and a poll aborts a transaction whose keys have not all
//! voted. With many keys, voting takes seconds, so a time-out cannot tell a running transaction from one whose
//! coordinator has died. Recovery therefore first asks the nodes whether one of them still runs the transaction. This
//! only ensures progress: any node may poll at any time.

use std::sync::Mutex;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_protocol::transaction::votes::Transaction;
use quorate_protocol::{OpId, Options};

use super::commit::is_long;
use crate::message::{TaskRequest, TaskResponse};
use crate::task::{lock, note_within};
use crate::{Env, Node};

/// The ids of the running transactions, one for each request or recovery job. The limits on requests and jobs bound the
/// list.
#[derive(Debug, Default)]
pub(crate) struct Running(Mutex<Vec<OpId>>);

/// Counts a transaction as running, until this is dropped.
pub(super) struct Entry<'a>(&'a Running, OpId);

impl Running {
    pub(crate) fn has(&self, id: OpId) -> bool {
        lock(&self.0).contains(&id)
    }

    pub(super) fn enter(&self, id: OpId) -> Entry<'_> {
        lock(&self.0).push(id);
        Entry(self, id)
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut ids = lock(&self.0.0);
        let index = ids.iter().position(|id| *id == self.1).expect("it was entered");
        ids.swap_remove(index);
    }
}

/// Returns whether nodes record that they are running this transaction.
pub(super) fn is_tracked(transaction: &Transaction, options: Options) -> bool {
    is_long(transaction) || options.awkward.long_transactions
}

/// Whether this node runs a transaction, or a peer says in time that it does.
pub(super) async fn is_anywhere(node: &Node<impl Env>, id: OpId) -> bool {
    let (here, request) = (&node.transactions.running, TaskRequest::Runs(id));
    if here.has(id) {
        return true;
    }
    let mut answers = FuturesUnordered::new();
    for peer in node.layout().others(node.me()) {
        if node.version_with(peer) >= Some(request.since()) {
            answers.push(node.env.ask(peer, request.clone(), note_within(node, peer)));
        }
    }
    while let Some(answer) = answers.next().await {
        if matches!(answer, Ok(TaskResponse::Runs(true))) {
            return true;
        }
    }
    // Another key of the transaction may have begun the recovery meanwhile.
    here.has(id)
}

//! Staging: a [bulk transaction](super::bulk) may change a key by more commands than one Paxos round can carry. So it
//! sends them in numbered *pieces*, while it holds the key.
//!
//! The key applies the pieces to a *staged* version, which the commit installs. Each attempt makes the same pieces, and
//! a key applies each piece once.

use bytes::Bytes;
use quorate_protocol::api::collection::Command;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::paxos::{Change, Function};
use quorate_protocol::transaction::bulk::{Bulk, Source, pieces};
use quorate_protocol::transaction::votes::{KeyName, Part, Transaction, Update};
use quorate_protocol::{OpId, Options};

use super::bulk::{Objection, yes};
use super::commit::Registers;
use super::coordinator::Cluster;
use crate::replica::pages::fetch::Fetcher;
use crate::{Env, Node};

/// The large changes that one bulk transaction has to stage.
#[derive(Debug)]
pub(crate) struct Staging {
    changes: Vec<LargeChange>,
}

#[derive(Debug)]
struct LargeChange {
    /// The index of the change's key in the transaction.
    index: usize,
    source: Option<Source>,
    commands: Vec<Command>,
}

impl Staging {
    /// Takes the large changes out of the parts. `named` has the parts' keys as the client named them. The votes of
    /// those parts then only hold their keys.
    pub(crate) fn take(bulk: &Bulk, named: &[KeyName], parts: &mut [Part], options: Options) -> Self {
        let mut changes = Vec::new();
        for (index, part) in parts.iter_mut().enumerate() {
            let source = bulk.copies.iter().find(|(key, _)| *key == named[index]).map(|(_, source)| source.clone());
            if let Some(Update::Modify(Function::Edit(commands))) = &mut part.update
                && (source.is_some() || pieces(commands, options).nth(1).is_some())
            {
                changes.push(LargeChange { index, source, commands: std::mem::take(commands) });
            }
        }
        Self { changes }
    }

    /// The indexes of the keys whose votes do not tell their next versions.
    pub(super) fn indexes(&self) -> impl Iterator<Item = usize> {
        self.changes.iter().map(|change| change.index)
    }

    pub(super) async fn run(&self, node: &Node<impl Env>, transaction: &Transaction) -> Result<(), Objection> {
        let keys = transaction.keys.to_vec();
        for change in &self.changes {
            change.stage(node, &keys[change.index], transaction.id).await?;
        }
        Ok(())
    }
}

impl LargeChange {
    async fn stage(&self, node: &Node<impl Env>, key: &KeyName, id: OpId) -> Result<(), Objection> {
        let (cluster, mut numbers) = (Cluster::own(node), 0..);
        let mut send = |commands| {
            let number = numbers.next().expect("they do not end");
            cluster.change(key, Some(id), Change::Piece { number, commands })
        };
        if let Some(Source { key: from, kind, version }) = &self.source {
            let (from, mut after) = (node.locate(from.bucket, &from.key), None::<Bytes>);
            yes(self.index, send(vec![Command::Delete]).await?)?;
            loop {
                let mut fetcher = Fetcher::unlimited(node);
                let read = fetcher.run(node, &from, |pager| version.piece(*kind, after.as_deref(), pager));
                let (entries, next) = read.await.map_err(Failure::from)?;
                yes(self.index, send(vec![Command::adding(entries)]).await?)?;
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        for piece in Vec::from_iter(pieces(&self.commands, node.options())) {
            yes(self.index, send(piece.to_vec()).await?)?;
        }
        Ok(())
    }
}

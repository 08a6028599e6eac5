//! Drafts: a private copy of a collection, on which a gateway in the node's process takes one step at a time.
//!
//! It shares the pages of the version that was read, so a step costs what it touches. Nothing of it is stored.

use quorate_protocol::Siblings;
use quorate_protocol::api::collection::query::{Answer, Step};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::ReadRequest;
use quorate_protocol::limits::TRANSACTION_READ_BYTES_MAX;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::Token;
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::Key;

use super::read::find;
use crate::replica::pages::fetch::{Fetcher, settled};
use crate::{Env, Node};

/// A copy of one version of a key.
#[derive(Debug)]
pub struct Draft {
    /// That of the version, if it was read at `linearizable`.
    pub token: Option<Token>,
    key: Key,
    copy: Siblings,
    fetcher: Fetcher,
}

impl Draft {
    /// Reads a key. The caller checks rights.
    ///
    /// # Errors
    /// As for any read.
    pub async fn read(node: &Node<impl Env>, request: ReadRequest) -> Result<Self, Failure> {
        let found = find(node, request).await?;
        Ok(Self { token: found.token, key: found.key, copy: found.siblings, fetcher: Fetcher::unlimited(node) })
    }

    /// Takes a step.
    ///
    /// # Errors
    /// The version is gone, or the draft is too large.
    pub async fn take(&mut self, node: &Node<impl Env>, step: &Step) -> Result<Result<Answer, Inapplicable>, Refusal> {
        let work = |pager: &Pager<'_>| {
            let mut copy = settled(node, &self.copy, pager);
            (copy.take(step, TRANSACTION_READ_BYTES_MAX, pager), copy)
        };
        let (answer, copy) = self.fetcher.run(node, self.key.stored(), work).await?;
        self.copy = copy;
        self.fetcher.set.keep_made(self.copy.roots().map(|root| root.id));
        Ok(answer)
    }

    /// The memory of the pages that its commands have made.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.fetcher.set.bytes()
    }
}

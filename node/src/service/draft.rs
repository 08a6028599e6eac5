//! Drafts: a private copy of a collection, on which a gateway tries out the queries and commands of a transaction one
//! at a time. Only a gateway in the node's process can have a draft.
//!
//! A draft shares the pages of the version that was read, so a query or command costs only as much as the pages that it
//! touches. Nothing of a draft is stored. An optimistic transaction also reads any key of the local replica here
//! ([`Draft::last_chosen`]).

use bytes::Bytes;
use quorate_protocol::api::collection::Kind;
use quorate_protocol::api::collection::query::{Answer, Step};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::message::{ReadRequest, Sibling};
use quorate_protocol::limits::TRANSACTION_READ_BYTES_MAX;
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::Token;
use quorate_protocol::paxos::message::{PaxosReply, PaxosRequest, View};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::transaction::bulk::Source;
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::{BucketId, Defect, Level, Siblings};

use super::read::{find, shown};
use super::{locate, peer};
use crate::admission::in_flight::admit;
use crate::message::ReplicaCall;
use crate::replica::loading::is_in_memory;
use crate::replica::pages::fetch::{Fetcher, settled};
use crate::{Env, Node};

/// A copy of one version of a key.
#[derive(Debug)]
pub struct Draft {
    /// The token of the version, if the version was read at `linearizable`.
    pub token: Option<Token>,
    key: Key,
    /// The version that was read.
    version: Siblings,
    copy: Siblings,
    fetcher: Fetcher,
}

impl Draft {
    /// Reads a key. The caller checks rights.
    ///
    /// # Errors
    /// The read has failed, as any read can.
    pub async fn read(node: &Node<impl Env>, request: ReadRequest) -> Result<Self, Failure> {
        let found = find(node, request).await?;
        Ok(Self {
            token: found.token,
            key: found.key,
            version: found.siblings.clone(),
            copy: found.siblings,
            fetcher: Fetcher::unlimited(node),
        })
    }

    /// Returns the last version that this node's replica knows to be chosen, with its values. The call sends no
    /// message, but the version may be stale: the caller checks the version's token later, and checks rights now.
    ///
    /// None if the node is no replica, or already knows that the key changes.
    pub async fn last_chosen(node: &Node<impl Env>, bucket: BucketId, name: Bytes) -> Option<(Self, Vec<Sibling>)> {
        let (_permit, key) = (admit(node).ok()?, locate(node, bucket, &name).ok()?);
        let epoch = node.layout().epoch();
        let request = ReplicaRequest::Paxos { epoch, request: PaxosRequest::Read { full: true } };
        let call = ReplicaCall { bucket: key.stored().bucket(), key: name, request, micros_left: u64::MAX };
        let ReplicaReply::Paxos(reply) = peer::replica(node, &[call], false).await.pop()? else { return None };
        let PaxosReply::View(View { accepted, decided, known, state }) = *reply else { return None };
        let state = state.unwrap_or_default();
        // A state that loses can have the token of the one that wins.
        let is_chosen = accepted == decided || node.options().has(Defect::UnchosenVersionRead);
        let (token, is_held, copy) = (Some(state.token()), state.votes.has_writer(), state.siblings);
        let is_outdated = is_held || !copy.known().includes(&known) || copy.has_expired(node.latest_ms());
        (is_chosen && !is_outdated && !copy.is_hidden()).then(|| {
            let values = shown(node, Level::Linearizable, &copy);
            (Self { token, key, version: copy.clone(), copy, fetcher: Fetcher::unlimited(node) }, values)
        })
    }

    /// Whether this node's replica holds one plain value for a key, which an eventual write has put there. A
    /// linearizable read of such a key usually needs a round, to take the value in.
    pub fn has_eventual_value(node: &Node<impl Env>, bucket: BucketId, name: &Bytes) -> bool {
        let Ok(key) = locate(node, bucket, name) else { return false };
        let is_eventual_value = |view: &Siblings| {
            view.is_plain() && view.live_count() == 1 && !view.is_written_by_paxos() && view.has_value()
        };
        is_in_memory(node, key.stored())
            && node
                .with_record(key.stored(), |records, store| records.latest(store, key.stored()))
                .is_ok_and(|record| is_eventual_value(&record.eventual))
    }

    /// Applies one step to the draft, and returns the step's answer.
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

    /// A second draft, with the steps that this one has taken.
    #[must_use]
    pub fn fork(&self, node: &Node<impl Env>) -> Self {
        let mut fetcher = Fetcher::unlimited(node);
        fetcher.set = self.fetcher.set.clone();
        Self {
            token: self.token,
            key: self.key.clone(),
            version: self.version.clone(),
            copy: self.copy.clone(),
            fetcher,
        }
    }

    /// The version that was read, for a transaction that copies it.
    #[must_use]
    pub fn source(&self, kind: Kind) -> Source {
        let key = KeyName { bucket: self.key.stored().bucket(), key: self.key.name().clone() };
        Source { key, kind, version: self.version.clone() }
    }

    /// Returns the memory in bytes of the pages that the draft's commands have made.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.fetcher.set.bytes()
    }
}

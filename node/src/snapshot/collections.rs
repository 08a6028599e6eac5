//! Large collections in a snapshot: the coordinator fetches their pages from the snapshots of the replicas.
//!
//! Each replica's snapshot has all pages of its own record. Page ids are hashes, so it does not matter which replica
//! sends a page. No state is kept between two calls: each call recovers the key again, with the same result.

use bytes::Bytes;
use quorate_protocol::api::collection::Kind;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::snapshot::{KeyPage, QUERY_LEN_MAX, Query, SnapshotKey};
use quorate_protocol::pages::{Fault, Pager, Shape, WorkingSet};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::{Body, Siblings};

use super::message::{Request, Response};
use super::{Cut, ask};
use crate::{Env, Node};

/// Most pieces of one reply.
const PIECES_MAX: usize = 16;

/// Reads the pages of one key.
pub(super) struct Reader<'a, E: Env> {
    node: &'a Node<E>,
    cut: &'a Cut,
    part: StoredPart,
    key: &'a Bytes,
    set: WorkingSet,
}

impl<'a, E: Env> Reader<'a, E> {
    pub(super) fn new(node: &'a Node<E>, cut: &'a Cut, part: StoredPart, key: &'a Bytes) -> Self {
        Self { node, cut, part, key, set: WorkingSet::new(quorate_protocol::ProtocolVersion::NEWEST, node.options()) }
    }

    /// The values that a read would show. Replicas that are too far apart for one merge give an outline too.
    pub(super) async fn values(mut self, mut versions: Siblings) -> Result<Vec<Body>, Failure> {
        if versions.is_paged() {
            versions = self.run(|pager| versions.whole(pager)).await?.unwrap_or(versions);
        }
        versions.expire(self.cut.at_ms);
        let bodies = versions.visible().into_iter().map(|(_, version)| version.body.clone());
        Ok(bodies.filter(|body| body.expires_ms().is_none_or(|at_ms| at_ms > self.cut.at_ms)).collect())
    }

    /// The next pieces of a collection, each under the position at which it ends.
    pub(super) async fn pieces(
        mut self,
        versions: &Siblings,
        kind: Kind,
        mut after: Option<Bytes>,
    ) -> Result<KeyPage<Vec<Body>>, Failure> {
        let (mut page, mut bytes) = (KeyPage { keys: Vec::new(), more: true }, 0);
        let Shape { answer_bytes, fetch_bytes, .. } = *Shape::of(self.node.options());
        while page.more && page.keys.len() < PIECES_MAX && bytes < answer_bytes && self.set.bytes() < fetch_bytes {
            let read = self.run(|pager| versions.piece(kind, after.as_deref(), pager)).await?;
            let (piece, end) = read.ok_or(Refusal::TooLarge)?;
            let key = end.clone().unwrap_or_default();
            page.keys.push(SnapshotKey { key, leaf: 0, print: None, content: vec![piece.body()] });
            (page.more, bytes, after) = (end.is_some(), bytes + piece.bytes(), end);
        }
        Ok(page)
    }

    /// Repeats `work`, fetching the missing pages each time, until an attempt misses no page. Returns `None` if the
    /// work needs too many pages.
    pub(super) async fn run<T>(&mut self, work: impl Fn(&Pager<'_>) -> T) -> Result<Option<T>, Failure> {
        loop {
            if let Some(result) = self.set.run(&|_| None, &work) {
                return Ok(Some(result));
            }
            let mut missing = match self.set.fault.take() {
                Some(Fault::Missing(ids)) => ids,
                Some(Fault::Diverged | Fault::TooLarge) => return Ok(None),
                Some(Fault::Malformed) | None => return Err(Refusal::Damaged.into()),
            };
            let Self { node, cut, part, .. } = *self;
            let (mut readers, wanted) = (cut.readers[&part].clone(), missing.len());
            readers.sort_by_key(|reader| *reader != node.me());
            for reader in readers {
                if missing.is_empty() {
                    break;
                }
                let query = Query::Pages(self.key.clone(), missing.iter().copied().take(QUERY_LEN_MAX).collect());
                let request = Request::Read(cut.nodes[&reader], part, query);
                let response = ask(node, reader, cut.id, request, node.settings.timing.answer_within).await?;
                let Response::Pages(pages) = response else { return Err(Refusal::Malformed.into()) };
                pages.into_iter().filter(|page| missing.remove(&page.id())).for_each(|page| self.set.insert(page));
            }
            if missing.len() == wanted {
                return Err(Refusal::Damaged.into());
            }
        }
    }
}

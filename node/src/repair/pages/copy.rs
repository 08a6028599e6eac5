//! Tree copy: fetches the page tree of a large collection from a peer, and stores it batch by batch. The key's record
//! points to the tree only afterwards, so the tree may have any size.
//!
//! **Promise.** A crash leaves the record as it was, and the copied pages as garbage. The next copy finds those pages
//! on the disk.
//!
//! **Rules.**
//! - *Upon the beginning*: end any garbage collection (*sweep*) of the key. None of the key's pages is deleted until
//!   the copy ends.
//! - A copy skips the subtrees that the record has. So it takes time in proportion to what the replica has missed.
//! - *Upon the last page*: note the root. When the record later adopts that root, it writes only the pages that the
//!   copy lacks.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_protocol::Siblings;
use quorate_protocol::notes::Mark;
use quorate_protocol::pages::{Page, Pager, Shape, Trees};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::version::siblings::{Join, Joined};
use quorate_ring::NodeId;

use super::{PAUSE, latest};
use crate::env::{Disk, Event};
use crate::replica::pages::fetch::Fetcher;
use crate::replica::pages::garbage::{Copies, Freed, with_garbage};
use crate::{Env, Node};

/// The maximum number of roots that are kept for a key: the roots of four versions.
const ROOTS_MAX: usize = 24;

/// How long an unfinished copy stays, and one that is made for Paxos, in microseconds.
const KEPT: u64 = 10_000_000;

/// The one running copy of a key.
pub(super) struct Copy<'a, E: Env> {
    node: &'a Node<E>,
    key: &'a StorageKey,
    job: u64,
}

impl<'a, E: Env> Copy<'a, E> {
    /// Waits for any other copy of the key, and begins.
    pub(super) async fn begin(node: &'a Node<E>, key: &'a StorageKey) -> Result<Self, Refusal> {
        let begin = || {
            // The map is held, so that no page is written after the wipe of its part.
            let _layout_stays = node.placement.map();
            node.partition(key.part()).filter(|it| it.role.is_listed()).ok_or(Refusal::Stranger)?;
            with_garbage(node, key, |garbage, _, _| {
                if garbage.is_copying(key) {
                    return Ok(None);
                }
                garbage.last_job += 1;
                let of_key = garbage.keys.entry(key.clone()).or_default();
                of_key.leak(0);
                (of_key.sweep, of_key.copies.get_or_insert_default().job) = (None, Some(garbage.last_job));
                Ok(Some(garbage.last_job))
            })
        };
        loop {
            match begin()? {
                Some(job) => return Ok(Self { node, key, job }),
                None => node.env.sleep_until(node.now().after(PAUSE)).await,
            }
        }
    }

    /// Stores all pages of a version. The node `source` pins the version under the number `pin`.
    pub(super) async fn tree(&self, version: &Siblings, source: Option<NodeId>, pin: u64) -> Result<(), Refusal> {
        let Self { node, key, .. } = *self;
        let mut stored: Vec<_> = latest(node, key)?.roots().cloned().collect();
        self.change(|copies| stored.extend(copies.roots.iter().cloned()))?;
        let mut left: Vec<_> = version.roots().filter(|root| !stored.contains(root)).map(|root| root.id).collect();
        let mut fetcher = Fetcher::unlimited(node);
        (fetcher.source, fetcher.pin) = (source, Some((pin, version.clone())));
        while !left.is_empty() {
            let first = left.len().saturating_sub(Shape::of(node.options()).batch);
            let (mut batch, before) = (BTreeSet::from_iter(left.drain(first..)), fetcher.bytes_left);
            let pages = fetcher.some_of(node, key, &mut batch).await;
            let pages = pages.inspect_err(|_| _ = self.change(|it| it.until = Some(node.now().after(KEPT))))?;
            let bytes = (before - fetcher.bytes_left) as u64;
            source.inspect(|peer| node.env.observe(Event::PagesPulled(*peer, key.partition(), bytes)));
            let lacked = |pager: &Pager<'_>| {
                let stored = Trees::new(&stored, pager);
                Vec::from_iter(pages.iter().flat_map(|page| stored.lacked_children(page)))
            };
            left.extend(batch);
            left.extend(Fetcher::unlimited(node).run(node, key, lacked).await?);
            self.store(&pages).await?;
        }
        node.env.observe(Event::Mark(Mark::TreeCopied));
        self.note_stored(version)
    }

    /// Merges a stored version with the replica's view, and stores the result.
    pub(super) async fn merge_with_view(&self, version: &Siblings) -> Result<Joined, Refusal> {
        let Self { node, key, .. } = *self;
        let view = latest(node, key)?.eventual;
        let (merged, mut join) = (version.clone().merged(&view), None::<Join>);
        if merged.is_settled() {
            return Ok(Joined { version: version.clone(), view, result: merged });
        }
        loop {
            let step = |pager: &Pager<'_>| {
                let mut join = join.clone().unwrap_or_else(|| Join::begin(version, &view, pager));
                let is_done = join.step((4 + 2 * pager.shape().change_rows) * pager.shape().batch, pager);
                (pager.made_under(join.roots().map(|root| root.id)), join, is_done)
            };
            let (made, next, is_done) = Fetcher::unlimited(node).run(node, key, step).await?;
            self.store(&made).await?;
            if is_done {
                let merged = next.finish(&merged);
                node.env.observe(Event::Mark(Mark::TreesJoined));
                return self.note_stored(&merged).map(|()| Joined { version: version.clone(), view, result: merged });
            }
            join = Some(next);
        }
    }

    /// Keeps the stored trees for a while after the copy, with the merge of a Paxos state and the view.
    pub(super) fn keep(&self, joined: Joined) -> Result<(), Refusal> {
        let until = self.node.now().after(KEPT);
        self.change(|copies| (copies.merged, copies.until) = (Some(Arc::new(joined)), Some(until)))
    }

    fn note_stored(&self, version: &Siblings) -> Result<(), Refusal> {
        self.change(|copies| {
            copies.roots.splice(..0, version.roots().cloned());
            copies.roots.truncate(ROOTS_MAX);
        })
    }

    /// Applies `change` to the state of this copy. Fails if the part was wiped since the copy began.
    fn change(&self, change: impl FnOnce(&mut Copies)) -> Result<(), Refusal> {
        let mut garbage = self.node.storage.pages.garbage(self.key);
        let copies = garbage.keys.get_mut(self.key).and_then(|it| it.copies.as_mut());
        copies.filter(|copies| copies.job == Some(self.job)).map(change).ok_or(Refusal::Stranger)
    }

    async fn store(&self, pages: &[Arc<Page>]) -> Result<(), Refusal> {
        let Self { node, key, job } = *self;
        if !pages.is_empty() {
            let written = with_garbage(node, key, |garbage, _, write| {
                garbage.copies(key).filter(|copies| copies.job == Some(job)).ok_or(Refusal::Stranger)?;
                // About as many bytes become garbage as this write adds.
                garbage.write(key, (pages, Freed::Bytes(pages.iter().map(|it| it.bytes().len()).sum()), false), write)
            });
            node.disk.durable(written?).await?;
        }
        node.env.yield_now().await;
        Ok(())
    }
}

impl<E: Env> Drop for Copy<'_, E> {
    fn drop(&mut self) {
        let _wiped = self.change(|copies| copies.job = None);
        self.node.storage.pages.collect_now.raise();
    }
}

//! Snapshot recovery: merges the records of a majority, as Paxos would after a power failure. It writes nothing.
//!
//! A key has the state with the highest ballot, merged with all eventual views. That state contains every chosen one.
//! If it was not chosen itself, no client had its answer yet, and a proposer could still have chosen it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_protocol::Siblings;
use quorate_protocol::api::snapshot::{KeyPage, SnapshotKey, Sums};
use quorate_protocol::pages::Pager;
use quorate_protocol::paxos::Accepted;
use quorate_protocol::transaction::votes::{Transaction, Vote};

use super::message::Stored;

/// The state of one key, merged from its replicas.
#[derive(Clone, Debug, Default)]
pub(super) struct Recovered {
    versions: Option<Siblings>,
    highest: Option<Arc<Accepted>>,
    replicas: usize,
}

impl Recovered {
    fn add(&mut self, Stored { eventual, accepted }: Stored) {
        if let Some(view) = eventual.or_else(|| Some(accepted.as_ref()?.state.siblings.clone())) {
            self.absorb(view);
        }
        self.highest = self.highest.take().into_iter().chain(accepted).max_by_key(|it| it.ballot);
        self.replicas += 1;
    }

    fn absorb(&mut self, view: Siblings) {
        self.versions = self.versions.take().map(|all| all.merged(&view)).or(Some(view));
    }

    fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.highest.iter().flat_map(|accepted| accepted.state.votes.iter())
    }

    /// The key's yes to a transaction.
    pub(super) fn vote(&self, transaction: &Transaction) -> Option<&Vote> {
        self.votes().find(|vote| vote.transaction.id == transaction.id)
    }

    /// Returns the transaction that holds the key in order to change it.
    pub(super) fn writer(&self) -> Option<Arc<Transaction>> {
        self.votes().find(|vote| vote.writes()).map(|vote| Arc::clone(&vote.transaction))
    }

    /// Applies the update of that transaction.
    pub(super) fn committed(mut self, pager: &Pager<'_>) -> Self {
        let Some(accepted) = self.highest.clone() else { return self };
        for vote in accepted.state.votes.iter().filter(|vote| vote.writes()) {
            let mut changed = vote.applied(&accepted.state, accepted.ballot, pager).siblings;
            changed.carry_new(pager);
            self.absorb(changed);
        }
        self
    }

    /// Returns all versions of the key. The versions may not be settled.
    pub(super) fn versions(mut self) -> Siblings {
        if let Some(accepted) = self.highest.take() {
            self.absorb(accepted.state.siblings.clone());
        }
        self.versions.unwrap_or_else(Siblings::empty)
    }
}

/// Merges the pages of replicas, up to where the shortest ends.
pub(super) fn merge(pages: Vec<KeyPage<Stored>>, is_by_leaf: bool) -> KeyPage<Recovered> {
    let position = |it: &SnapshotKey<Stored>| (is_by_leaf.then_some(it.leaf), it.key.clone());
    let end = pages.iter().filter(|page| page.more).filter_map(|page| page.keys.last()).map(position).min();
    let (replicas, mut merged) = (pages.len(), BTreeMap::new());
    for copy in pages.into_iter().flat_map(|page| page.keys) {
        let (at, SnapshotKey { key, leaf, print, content }) = (position(&copy), copy);
        if end.as_ref().is_none_or(|end| at <= *end) {
            let all = merged.entry(at).or_insert(SnapshotKey { key, leaf, print, content: Recovered::default() });
            all.print = all.print.filter(|_| all.print == print);
            all.content.add(content);
        }
    }
    merged.values_mut().filter(|key| key.content.replicas < replicas).for_each(|key| key.print = None);
    KeyPage { keys: merged.into_values().collect(), more: end.is_some() }
}

/// Merges the Merkle leaves of several replicas. A leaf has a sum only if all replicas have the same sum for it.
pub(super) fn agreed_sums(trees: Vec<Vec<(u16, Option<u64>)>>) -> Sums {
    let (replicas, mut merged) = (trees.len(), BTreeMap::new());
    for (leaf, sum) in trees.into_iter().flatten() {
        let (first, agreeing) = merged.entry(leaf).or_insert((sum, 0));
        *agreeing += usize::from(*first == sum);
    }
    Sums::Leaves(merged.into_iter().map(|(leaf, (sum, count))| (leaf, sum.filter(|_| count == replicas))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_page_ends_with_the_shortest_and_has_only_agreed_fingerprints() {
        let key = |&(key, print): &(u8, u64)| SnapshotKey {
            key: vec![key].into(),
            leaf: 0,
            print: Some(print),
            content: Stored::default(),
        };
        let page = |keys: &[(u8, u64)], more| KeyPage { keys: keys.iter().map(key).collect(), more };
        let merged = merge(vec![page(&[(1, 7), (2, 7), (3, 7)], true), page(&[(1, 7), (3, 8), (4, 7)], false)], false);
        let prints: Vec<_> = merged.keys.iter().map(|it| (it.key[0], it.print)).collect();
        assert_eq!((prints, merged.more), (vec![(1, Some(7)), (2, None), (3, None)], true));
    }
}

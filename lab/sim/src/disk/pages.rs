//! The invariants of stored pages. A crash may leave any prefix of the writes, so the invariants must hold after each
//! write.

use std::collections::BTreeSet;

use quorate_protocol::pages::{Pager, WorkingSet};
use quorate_protocol::{Options, Siblings};

use super::Image;
use crate::judge::Violation;
use crate::message::Key;

impl Image {
    /// Works on the pages of a key. None if one is missing.
    pub(crate) fn with_pages<T>(&self, key: Key, options: Options, work: impl FnOnce(&Pager<'_>) -> T) -> Option<T> {
        WorkingSet::new(quorate_protocol::ProtocolVersion::NEWEST, Options { defect: None, ..options })
            .run(&|id| self.pages.get(&(key, id)).cloned(), work)
    }

    /// Checks that a key has the pages that its record needs, and other pages only if the key is marked.
    pub(crate) fn check_pages(&self, key: Key) -> Option<Violation> {
        let roots = self.records.get(&key).into_iter().flat_map(|record| record.roots());
        let (mut left, mut needed) = (Vec::from_iter(roots.map(|root| root.id)), BTreeSet::new());
        while let Some(id) = left.pop() {
            let Some(page) = self.pages.get(&(key, id)) else {
                return Some(Violation::new(
                    "page-missing",
                    format!("a record of {key} is stored without page {id:?}"),
                ));
            };
            if needed.insert(id) {
                left.extend(page.children());
            }
        }
        let unused = self.page_ids(key).find(|id| !needed.contains(id)).filter(|_| !self.marked.contains(&key))?;
        Some(Violation::new("pages-leaked", format!("{key} does not need page {unused:?}, and is not marked")))
    }

    /// Checks that a stored version is settled, carries no page, and has the trees that its entries give.
    pub(crate) fn check_trees(&self, key: Key, version: &Siblings, options: Options) -> Option<Violation> {
        let rebuilt = self.with_pages(key, options, |pager| {
            let mut rebuilt = version.inline(pager);
            rebuilt.settle(pager);
            rebuilt
        })?;
        let words = || format!("the trees of {key} {} are not those of its entries", version.context());
        (rebuilt != *version || !version.carried().is_empty()).then(|| Violation::new("pages-wrong", words()))
    }
}

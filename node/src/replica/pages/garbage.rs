//! Page garbage: tracks the stored pages of large collections that no record needs, but that a write could not delete
//! at once.
//!
//! A key is *pinned* while a reader uses an earlier version of it. A *sweep* is a mark-and-sweep collection of one
//! key's pages, and a *copy* fetches a whole tree from a peer.
//!
//! **Rules.**
//! - *Upon pages freed while the key is pinned or swept*: defer their deletion. A page that is written again is no
//!   longer garbage.
//! - *Upon pages freed during a copy*, or too many to list: they are *leaked*. A sweep finds them.
//! - *Upon the first garbage of a key*: mark the key on the disk, in the same batch. A start sweeps the marked keys.
//!
//! A key's entry changes only under the key's lock, so the disk's queue has the order of these decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_protocol::pages::{Page, PageId, Root};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::version::siblings::Joined;
use quorate_protocol::{Defect, KeyRecord, Options, Tick};

use super::pins::Pins;
use crate::env::{Disk, PageWrite, Tables, Write};
use crate::replica::write_queue::WriteSeq;
use crate::{Env, Node};

/// Most deferred pages of a key.
const DEFERRED_MAX: usize = 1 << 17;

/// The size assumed for a page whose size is unknown.
const PAGE_BYTES: usize = 1_024;

/// The pages that a change of a record frees.
#[derive(Debug)]
pub(crate) enum Freed {
    Pages(Vec<PageId>),
    /// Unknown pages of about this size.
    Bytes(usize),
}

/// The garbage of some keys, and the pins that keep it from being deleted.
#[derive(Debug, Default)]
pub(crate) struct Garbage {
    pub(crate) keys: BTreeMap<StorageKey, KeyGarbage>,
    pub(crate) pins: Pins,
    /// The number of the last copy or sweep.
    pub(crate) last_job: u64,
    pub(super) options: Options,
}

/// The garbage of one key.
#[derive(Debug, Default)]
pub(crate) struct KeyGarbage {
    is_marked: bool,
    pub(crate) deferred: BTreeSet<PageId>,
    /// About how many bytes are leaked, if any page may be.
    pub(crate) leaked: Option<usize>,
    /// The latest time at which to sweep the key.
    pub(crate) sweep_at: Option<Tick>,
    /// The running sweep, and the pages that were written since it began.
    pub(crate) sweep: Option<(u64, BTreeSet<PageId>)>,
    pub(crate) copies: Option<Copies>,
}

/// Trees that are stored ahead of a record that needs them.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The running copy.
    pub(crate) job: Option<u64>,
    /// The trees whose pages are all stored.
    pub(crate) roots: Vec<Root>,
    /// See [`WorkingSet::merged`](quorate_protocol::pages::WorkingSet::merged).
    pub(crate) merged: Option<Arc<Joined>>,
    /// The time until which the copied pages stay after the copy has ended.
    pub(crate) until: Option<Tick>,
}

impl KeyGarbage {
    /// Leaves this number of `bytes`, and all deferred pages, to a sweep.
    pub(crate) fn leak(&mut self, bytes: usize) {
        *self.leaked.get_or_insert(0) += bytes + std::mem::take(&mut self.deferred).len() * PAGE_BYTES;
    }
}

impl Garbage {
    pub(crate) fn copies(&self, key: &StorageKey) -> Option<&Copies> {
        self.keys.get(key)?.copies.as_ref()
    }

    pub(super) fn copied_roots(&self, key: &StorageKey) -> Vec<Root> {
        self.copies(key).map_or(Vec::new(), |copies| copies.roots.clone())
    }

    pub(crate) fn is_copying(&self, key: &StorageKey) -> bool {
        self.copies(key).is_some_and(|copies| copies.job.is_some())
    }

    /// Whether no page of a key may be deleted now.
    pub(crate) fn keeps(&self, key: &StorageKey) -> bool {
        let has_job = self.keys.get(key).is_some_and(|it| it.sweep.is_some() || it.copies.is_some());
        has_job || self.pins.of(key).next().is_some()
    }

    /// Calls `write` to store new pages, and to delete freed pages where that is allowed. With `is_noted`, the key is
    /// marked in any case.
    pub(crate) fn write<T, E>(
        &mut self,
        key: &StorageKey,
        (put, freed, is_noted): (&[Arc<Page>], Freed, bool),
        write: impl FnOnce(PageWrite<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let (delete, left) = match freed {
            Freed::Pages(ids) if ids.is_empty() || !self.keeps(key) => (ids, None),
            left => (Vec::new(), Some(left)),
        };
        let marks = (left.is_some() || is_noted) && !self.keys.get(key).is_some_and(|it| it.is_marked);
        let mark = (marks && !self.options.has(Defect::GarbageNotMarked)).then_some(true);
        let written = write(PageWrite { put, delete: &delete, mark })?;
        if marks {
            self.keys.entry(key.clone()).or_default().is_marked = true;
        }
        let Some(garbage) = self.keys.get_mut(key) else { return Ok(written) };
        for page in put {
            if !self.options.has(Defect::RewrittenPageFreed) {
                garbage.deferred.remove(&page.id());
            }
            garbage.sweep.iter_mut().for_each(|(_, written)| _ = written.insert(page.id()));
        }
        match left {
            None => {}
            // A copied tree may need such a page again without writing it.
            Some(Freed::Pages(ids)) if garbage.copies.is_some() || garbage.deferred.len() > DEFERRED_MAX => {
                garbage.leak(ids.len() * PAGE_BYTES);
            }
            Some(Freed::Pages(ids)) => garbage.deferred.extend(ids),
            Some(Freed::Bytes(bytes)) => garbage.leak(bytes),
        }
        Ok(written)
    }

    /// Forgets the keys of a part that the disk drops. That ends their copies and sweeps.
    pub(crate) fn wipe(&mut self, part: StoredPart) {
        self.keys.retain(|key, _| key.part() != part);
    }
}

/// Queues a write of one key's pages.
pub(crate) type Writer<'a> = &'a mut dyn FnMut(PageWrite<'_>) -> Result<WriteSeq, Refusal>;

/// Runs `work` on the garbage under a key's lock, with the key's written record. A crash brings back the view in that
/// record, which volatile state may have replaced.
pub(crate) fn with_garbage<T>(
    node: &Node<impl Env>,
    key: &StorageKey,
    work: impl FnOnce(&mut Garbage, &KeyRecord, Writer<'_>) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    node.disk.access(|disk| {
        node.storage.with_record(disk, key, |records, store| {
            let record = records.written(store, key)?;
            let mut write = |pages: PageWrite<'_>| store.disk.write(Write::Pages(key, pages)).map_err(Into::into);
            Ok(work(&mut node.storage.pages.garbage(key), &record, &mut write))
        })
    })?
}

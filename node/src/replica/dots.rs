//! Dots: the coordinating replica gives each eventual write a dot that was never used before.

use quorate_anti_entropy::tombstones::Purged;
use quorate_protocol::machine::MintRefusal;
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::pages::WorkingSet;
use quorate_protocol::replica::key::{Key, StorageKey};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Edit, Mint, Minted, Refusal, Seen, mint, needs_fresh_epoch};
use quorate_protocol::{Context, Defect, KeyEpoch, KeyRecord, Level, Options, Tick};
use quorate_ring::NodeId;

use super::acknowledgement::stored_waits;
use crate::env::Event;
use crate::replica::records::{Keeping, RecordStore, Records};
use crate::replica::write_queue::WriteSeq;
use crate::{Env, Node};

/// Keys of which a fallback remembers the dots that it gave out. The server has 256 of these tables: a few megabytes
/// over all of them.
pub const FALLBACK_KEYS_MAX: usize = 40;

/// What a node needs to assign a dot.
#[derive(Clone, Copy, Debug)]
pub struct Minter {
    /// This node.
    pub me: NodeId,
    /// Its role for the key. A [`Role::Stranger`] acts as a fallback: it keeps no record.
    pub role: Role,
    /// Most keys of which a fallback remembers its dots.
    pub fallback_keys_max: usize,
    /// The node continues no key epoch below this one.
    pub epoch_floor: KeyEpoch,
    /// The write's level.
    pub level: Level,
    /// As in [`Terms`](super::Terms).
    pub syncs_weak: bool,
    /// Planted bugs, and unusual but legal behaviour.
    pub options: Options,
}

impl Minter {
    /// Gives a write its dot in a record that has just been loaded.
    ///
    /// The write must begin in time. Later, a retry may have succeeded elsewhere, and other writes may have replaced
    /// it. This attempt must not bring it back or, if it is blind, replace them. So `is_late` reads the clock after the
    /// load and before any change. If the process pauses before that check, the write is refused. A pause after it is
    /// harmless, because what the write replaces is fixed. Never move the check ahead of the load.
    ///
    /// # Errors
    /// The record is unchanged, and no dot was given out.
    pub fn mint<S: RecordStore>(
        self,
        store: &mut S,
        (key, record): (&StorageKey, &mut KeyRecord),
        write: &Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<Minted, MintRefusal> {
        if is_late() && !self.options.has(Defect::WriteBeginsLate) {
            notes.sometimes(Mark::BeganTooLate);
            return Err(MintRefusal::Store(Refusal::Expired));
        }
        let fresh = if needs_fresh_epoch(record, self.epoch_floor, self.options) {
            let epoch = store.key_epoch().map_err(|error| MintRefusal::Store(error.into()))?;
            let is_unique = self.role != Role::Stranger || !self.options.has(Defect::FallbackRepeatsDots);
            let epoch = if is_unique { epoch } else { KeyEpoch(0) };
            Some(if self.role == Role::Stranger { epoch.of_fallback() } else { epoch })
        } else {
            None
        };
        let mut attempt = |store: &mut S, record: &mut KeyRecord, write: &Mint| {
            // After a missing page the changed record means nothing.
            let mut changed = record.clone();
            let minted =
                store.with_pages(key, |pager| mint(&mut changed, self.me, fresh, write, self.options, notes, pager));
            minted.map_err(|error| MintRefusal::Store(error.into()))?.inspect(|_| *record = changed)
        };
        let found = write.edit.as_ref().and_then(|edit| Some((edit, store.purged().left_of(&edit.found)?)));
        if let Some((edit, found)) = found {
            let write = Mint { edit: Some(Box::new(Edit { found, ..Edit::clone(edit) })), ..write.clone() };
            return attempt(store, record, &write);
        }
        let seen = without_purged(&store.purged(), record, &write.seen, self.options);
        let seen = seen.map(if matches!(write.seen, Seen::Partial(_)) { Seen::Partial } else { Seen::Context });
        let shorter = seen.map(|seen| Mint { seen, ..write.clone() });
        attempt(store, record, shorter.as_ref().unwrap_or(write))
    }
}

/// A client's context without the purged actors that have no version in the record. None if it has no such actor.
/// Otherwise a client that reuses the context of its last write would collect ever more of them.
fn without_purged(purged: &Purged, record: &KeyRecord, seen: &Seen, options: Options) -> Option<Context> {
    let (Seen::Context(seen) | Seen::Partial(seen)) = seen else { return None };
    let is_purged = |actor| purged.has_all_of(actor, seen) || options.has(Defect::MergeDropsActor);
    let is_gone = |actor| is_purged(actor) && record.eventual.live().all(|(dot, _)| dot.actor != actor);
    seen.each_actor().any(is_gone).then(|| seen.without_actors(is_gone))
}

impl Records {
    /// Gives a write its dot. Also returns the disk write that this replica's acknowledgement waits for, if any.
    ///
    /// # Errors
    /// The record is unchanged.
    pub fn mint<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        minter: Minter,
        write: &Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        let options = minter.options;
        if minter.role == Role::Stranger {
            return self.mint_as_fallback(store, key, minter, write, is_late, notes).map(|minted| (minted, None));
        }
        let waits = stored_waits(minter.level.is_strict(), minter.syncs_weak, options);
        let transition =
            |record: &mut KeyRecord, store: &mut S| minter.mint(store, (key, record), write, is_late, notes);
        match self.change(store, key, Keeping::OnDisk, options, transition) {
            Ok((minted, after)) => Ok((minted?, after.filter(|_| waits))),
            Err(error) => Err(MintRefusal::Store(error.into())),
        }
    }

    fn mint_as_fallback<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        minter: Minter,
        write: &Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<Minted, MintRefusal> {
        let minted = self.fallback.change(key, minter.fallback_keys_max, |record| {
            // The delta of a command may repeat versions, and their values are not remembered.
            if write.edit.is_some() && record.eventual.live_count() > 0 {
                *record = KeyRecord::default();
            }
            minter.mint(store, (key, record), write, is_late, notes)
        })?;
        notes.sometimes(Mark::FallbackMinted);
        Ok(minted)
    }
}

/// Runs [`Records::mint`] on this node, which has `role` for the key. A write is refused after `begin_by`.
pub(crate) fn assign(
    node: &Node<impl Env>,
    key: &Key,
    (role, level): (Role, Level),
    write: &Mint,
    begin_by: Option<Tick>,
    set: &mut WorkingSet,
) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
    let crate::Settings { id: me, fallback_keys_max, options, .. } = node.settings;
    let (key, syncs_weak, mut notes) = (key.stored(), key.bucket().fsync_before_ack, Notes::default());
    let minter = Minter { me, role, fallback_keys_max, epoch_floor: node.epoch_floor, level, syncs_weak, options };
    let is_late = || begin_by.is_some_and(|begin_by| begin_by < node.now());
    // Held, so that no record is written behind the wipe of its keyspace.
    let map = node.placement.map();
    if map.layout.is_retired(key.bucket()) {
        return Err(MintRefusal::Store(Refusal::UnknownBucket));
    }
    node.env.observe(Event::Minting(key, role));
    let minted = node.with_record_and_pages(key, set, |records, store| {
        Ok(records.mint(store, key, minter, write, is_late, &mut notes))
    });
    node.observe_marks(notes.take());
    minted.map_err(MintRefusal::Store)?.inspect(|(minted, _)| node.env.observe(Event::Minted(key, write, minted)))
}

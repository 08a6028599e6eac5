//! Dots: the coordinating replica gives each eventual write a dot that was never used before.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_anti_entropy::tombstones::Purged;
use quorate_protocol::ids::Series;
use quorate_protocol::machine::MintRefusal;
use quorate_protocol::membership::identity::Verdict;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::pages::WorkingSet;
use quorate_protocol::replica::key::{Key, StorageKey};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Basis, Mint, Minted, Minting, Refusal, Seen, mint, needs_fresh_epoch};
use quorate_protocol::{Context, Defect, Dot, KeyEpoch, KeyRecord, Level, OpId, Options, ProtocolVersion, Tick};
use quorate_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use super::acknowledgement::stored_waits;
use crate::env::Event;
use crate::replica::records::{Keeping, RecordStore, Records};
use crate::replica::write_queue::WriteSeq;
use crate::{Env, Node};

/// The most keys for which a fallback remembers the dots that it gave out. The server has 256 of these tables, which
/// take a few megabytes in total.
pub const FALLBACK_KEYS_MAX: usize = 40;

/// The key epochs of a provisional process. Its disk may have been rolled back, so it trusts no stored counter.
#[derive(Debug)]
pub(crate) struct ProvisionalEpochs {
    first: KeyEpoch,
    next: AtomicU64,
}

impl ProvisionalEpochs {
    pub(crate) fn new(incarnation: IncarnationId) -> Self {
        let first = KeyEpoch::provisional(xxh3_64(&incarnation.0.to_le_bytes()));
        Self { first, next: first.0.into() }
    }

    pub(super) fn has_drawn(&self, epoch: KeyEpoch) -> bool {
        (self.first.0..self.next.load(Ordering::Relaxed)).contains(&epoch.0)
    }

    fn draw(&self) -> KeyEpoch {
        KeyEpoch(self.next.fetch_add(1, Ordering::Relaxed))
    }
}

/// The inputs that a node needs to assign a dot.
#[derive(Clone, Copy, Debug)]
pub struct Minter<'a> {
    /// This node.
    pub me: NodeId,
    /// This node's role for the key. A [`Role::Stranger`] acts as a fallback: it keeps no record.
    pub role: Role,
    /// The maximum number of keys for which a fallback remembers its dots.
    pub fallback_keys_max: usize,
    /// The lowest key epoch that the node continues.
    pub epoch_floor: KeyEpoch,
    /// Set while the node is provisional.
    provisional: Option<&'a ProvisionalEpochs>,
    /// The write's level.
    pub level: Level,
    /// As in [`Terms`](super::Terms).
    pub syncs_weak: bool,
    /// Planted bugs, and unusual but legal behaviour.
    pub options: Options,
}

impl Minter<'_> {
    fn needs_fresh_epoch(self, record: &KeyRecord) -> bool {
        match self.provisional.filter(|_| !self.options.has(Defect::ProvisionalKeepsEpoch)) {
            Some(epochs) => !record.own.is_some_and(|own| epochs.has_drawn(own.epoch)),
            None => needs_fresh_epoch(record, self.epoch_floor, self.options),
        }
    }

    /// Gives a write its dot in a record that has just been loaded.
    ///
    /// The write must begin in time. Later, a retry may have succeeded elsewhere, and other writes may have replaced
    /// the value. This attempt must not bring the value back or, if the attempt is blind, replace those writes. So
    /// `is_late` reads the clock after the load and before any change. If the process pauses before that check, the
    /// write is refused. A pause after the check is harmless, because what the write replaces is fixed. Never move the
    /// check ahead of the load.
    ///
    /// # Errors
    /// The record is unchanged, and no dot was given out.
    pub fn mint<S: RecordStore>(
        self,
        store: &mut S,
        (key, record): (&StorageKey, &mut KeyRecord),
        write: &mut Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<Minted, MintRefusal> {
        let has_begun = matches!(write.basis.minting, Minting::Accepted(_));
        if !has_begun && is_late() && !self.options.has(Defect::WriteBeginsLate) {
            notes.sometimes(Mark::BeganTooLate);
            return Err(MintRefusal::Store(Refusal::Expired));
        }
        let fresh = if write.basis.dot.is_none() && self.needs_fresh_epoch(record) {
            let epoch = match self.provisional.filter(|_| !self.options.has(Defect::ProvisionalCountsEpochs)) {
                Some(epochs) => epochs.draw(),
                None => store.key_epoch().map_err(|error| MintRefusal::Store(error.into()))?,
            };
            let is_unique = self.role != Role::Stranger || !self.options.has(Defect::FallbackRepeatsDots);
            let epoch = if is_unique { epoch } else { KeyEpoch(0) };
            Some(if self.role == Role::Stranger { epoch.of_fallback() } else { epoch })
        } else {
            None
        };
        leave_out_purged(&store.purged(), record, write, self.options);
        // After a missing page the changed record means nothing.
        let mut changed = record.clone();
        let minted =
            store.with_pages(key, |pager| mint(&mut changed, self.me, fresh, write, self.options, notes, pager));
        minted.map_err(|error| MintRefusal::Store(error.into()))?.inspect(|_| *record = changed)
    }
}

/// Takes out of a write what this replica has purged.
pub fn leave_out_purged(purged: &Purged, record: &KeyRecord, write: &mut Mint, options: Options) {
    let Basis { found, session, retry, .. } = &mut *write.basis;
    if let Some(left) = found.as_ref().and_then(|found| purged.left_of(found)) {
        *found = Some(left);
    }
    if let Some(retry) = retry.as_mut().filter(|retry| retry.earlier.iter().any(|dot| purged.covers(*dot))) {
        // An attempt with a purged dot was deleted, or was never applied and its key epoch has ended.
        retry.earlier.retain(|dot| !purged.covers(*dot));
        retry.is_complete = false;
    }
    let seen = if let Seen::Context(seen) | Seen::Partial(seen) = &mut write.seen { seen } else { session };
    // A client that reuses the context of its last write would collect ever more purged actors.
    let is_purged = |actor| purged.has_all_of(actor, seen) || options.has(Defect::MergeDropsActor);
    let is_gone = |actor| is_purged(actor) && record.eventual.live().all(|(dot, _)| dot.actor != actor);
    if seen.each_actor().any(is_gone) {
        *seen = seen.without_actors(is_gone);
    }
}

/// A dot for a write that will announce it.
#[derive(Debug)]
pub struct Reserved {
    /// The dot.
    pub dot: Dot,
    /// The context that this replica has seen of the key.
    pub context: Context,
    /// Whether the write may be offered: the key holds no collection or count, and no other write of it waits here.
    pub may_offer: bool,
}

impl Records {
    /// Reserves a dot for a write that will announce the dot.
    ///
    /// # Errors
    /// Nothing was reserved.
    pub fn reserve<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        minter: Minter<'_>,
        series: Series,
    ) -> Result<Reserved, Refusal> {
        if self.is_closed {
            return Err(Refusal::Overloaded);
        }
        let record = store.admit().and_then(|()| self.latest(store, key)).map_err(Into::into)?;
        let Minter { me, epoch_floor, options, .. } = minter;
        let dot = self.reservations.reserve((key, &record), (me, series), (epoch_floor, options), || store.key_epoch());
        let may_offer = record.eventual.is_plain() && self.reservations.is_alone(key);
        Ok(Reserved { dot: dot.map_err(Into::into)?, context: record.eventual.context().clone(), may_offer })
    }

    /// Gives a write its dot. Also returns the disk write that this replica's acknowledgement waits for, if any.
    ///
    /// # Errors
    /// The record is unchanged.
    pub fn mint<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        minter: Minter<'_>,
        write: &mut Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        let options = minter.options;
        if minter.role == Role::Stranger {
            return self.mint_as_fallback(store, key, minter, write, is_late, notes).map(|minted| (minted, None));
        }
        let waits = stored_waits(minter.level.is_strict(), minter.syncs_weak, options);
        let claim = |dot| self.reservations.claim(key, dot, minter.epoch_floor).ok_or(Refusal::Expired);
        let claim = write.basis.dot.map(claim).transpose().map_err(MintRefusal::Store)?;
        let is_draft = write.basis.minting == Minting::Draft;
        let transition = |record: &mut KeyRecord, store: &mut S| {
            write.basis.unused = claim.as_ref().map_or(Vec::new(), |claim| claim.unused(record.eventual.context()));
            let minted = minter.mint(store, (key, record), write, is_late, notes)?;
            claim.filter(|_| !is_draft).inspect(|claim| claim.adopt(record, options));
            Ok::<_, MintRefusal>((minted, record.own.map(|own| own.epoch)))
        };
        let changed = self.change(store, key, Keeping::OnDisk, options, transition);
        let (minted, after) = changed.map_err(|error| MintRefusal::Store(error.into()))?;
        if write.basis.retry.as_ref().is_some_and(|retry| !retry.is_complete) {
            notes.sometimes(Mark::AttemptsForgotten);
        }
        let (minted, own) = minted?;
        match write.basis.dot {
            Some(dot) if is_draft => self.reservations.offer(key, dot),
            Some(dot) => self.reservations.used(key, dot, own),
            None => {}
        }
        Ok((minted, after.filter(|_| waits)))
    }

    fn mint_as_fallback<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        minter: Minter<'_>,
        write: &mut Mint,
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

/// Whether a write announces its dot, in a cluster of this version.
pub(crate) fn announces(write: &Mint, level: Level, version: ProtocolVersion, options: Options) -> bool {
    let announces_contexts = version.announces_all() && !options.has(Defect::ContextWriteUnannounced);
    let is_repeatable = write.edit.as_ref().is_none_or(|edit| edit.command.is_repeatable());
    level.is_strict() && (write.seen == Seen::Blind || announces_contexts) && is_repeatable
}

fn minter<'a>(node: &'a Node<impl Env>, key: &Key, (role, level): (Role, Level)) -> Result<Minter<'a>, Refusal> {
    let crate::Settings { id: me, fallback_keys_max, options, .. } = node.settings;
    let syncs_weak = key.bucket().fsync_before_ack;
    let provisional = (node.identity.verdict()? == Verdict::Provisional).then_some(&node.provisional_epochs);
    Ok(Minter { me, role, fallback_keys_max, epoch_floor: node.epoch_floor, provisional, level, syncs_weak, options })
}

/// Runs [`Records::reserve`] on this node, which is a replica of the key.
pub(crate) fn reserve(node: &Node<impl Env>, key: &Key, level: Level, series: Series) -> Result<Reserved, Refusal> {
    let (minter, key) = (minter(node, key, (Role::Home, level))?, key.stored());
    node.with_record(key, |records, store| Ok(records.reserve(store, key, minter, series)))?
}

/// Gives up the dot of an attempt that this node has not stored. Unless a peer may hold it, it was not applied.
pub(crate) fn release(node: &Node<impl Env>, key: &StorageKey, (op, dot): (OpId, Dot), may_be_at_peer: bool) {
    let may_be_at_peer = may_be_at_peer && !node.options().has(Defect::OpenOfferWithdrawn);
    node.storage.records(key).reservations.release(key, dot, may_be_at_peer, node.options());
    if !may_be_at_peer {
        node.announcements.withdraw(key, &op, dot);
    }
}

/// Runs [`Records::mint`] on this node, which has `role` for the key. A write is refused after `begin_by`.
pub(crate) fn assign(
    node: &Node<impl Env>,
    key: &Key,
    (role, level): (Role, Level),
    write: &mut Mint,
    begin_by: Option<Tick>,
    set: &mut WorkingSet,
) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
    let minter = minter(node, key, (role, level)).map_err(MintRefusal::Store)?;
    let (key, mut notes) = (key.stored(), Notes::default());
    let is_late = || begin_by.is_some_and(|begin_by| begin_by < node.now());
    // The map is held, so that no record is written after the wipe of its keyspace.
    let map = node.placement.map();
    if map.layout.is_retired(key.bucket()) {
        return Err(MintRefusal::Store(Refusal::UnknownBucket));
    }
    if write.basis.dot.is_none() && announces(write, level, map.layout.version(), node.options()) {
        // The upgrade was finalised during the write's read. A retry now relies on an announcement.
        return Err(MintRefusal::Store(Refusal::Expired));
    }
    node.env.observe(Event::Minting(key, role));
    super::worst_case::note_write(node, key);
    if matches!(level, Level::Any | Level::One | Level::Counts { w: 1, .. }) {
        super::worst_case::note_ahead(node, key, node.me());
    }
    let minted = node.with_record_and_pages(key, set, |records, store| {
        Ok(records.mint(store, key, minter, write, is_late, &mut notes))
    });
    node.observe_marks(notes.take());
    let (minted, after) = minted.map_err(MintRefusal::Store)??;
    if write.basis.dot.is_some() && write.basis.minting != Minting::Draft {
        node.announcements.note_stored(key, &minted.delta, true, node.now());
    }
    node.env.observe(Event::Minted(key, write, &minted));
    Ok((minted, after))
}

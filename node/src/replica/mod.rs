//! The replica: applies a coordinator's request to the record of one key.
//!
//! [`serve`] finds the node's role, and [`Records::serve`] runs the transition of `quorate_protocol` under the key's
//! lock. `acknowledgement` says which reply then waits for the disk.

pub(crate) mod acknowledgement;
pub mod announcements;
pub mod change_log;
pub mod disk_latency;
pub mod dots;
pub(crate) mod fallback;
pub(crate) mod index;
pub(crate) mod loading;
pub mod metadata;
pub mod pages;
pub mod records;
mod reservations;
pub mod reserve;
pub mod storage;
pub mod traces;
pub mod undecided;
pub mod watchers;
pub mod worst_case;
pub mod write_queue;

use quorate_anti_entropy::Part;
use quorate_protocol::api::validate::check_key;
use quorate_protocol::membership::register;
use quorate_protocol::notes::Notes;
use quorate_protocol::pages::{Fault, Shape, WorkingSet};
use quorate_protocol::paxos::volatile::Volatile;
use quorate_protocol::paxos::{Ballot, Past, PaxosReply, PaxosRequest, PaxosState};
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest, apply};
use quorate_protocol::{Actor, Context, Defect, KeyRecord, Options, Siblings, Tick};

use self::acknowledgement::waits;
use crate::env::Event;
use crate::replica::pages::fetch::Fetcher;
use crate::replica::records::{Keeping, RecordStore, Records};
use crate::replica::undecided::Left;
use crate::replica::write_queue::WriteSeq;
use crate::task::lock;
use crate::{Env, Node};

/// Serves one request, of this node's own coordinator or of a peer. A switch to a newer layout waits meanwhile.
pub fn serve(node: &Node<impl Env>, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served {
    serve_at(node, (key, request), is_hint, node.now())
}

/// Serves one request like `serve`, for a caller that has already read the clock since the request arrived.
pub(crate) fn serve_at(
    node: &Node<impl Env>,
    (key, request): (&StorageKey, &ReplicaRequest),
    is_hint: bool,
    now: Tick,
) -> Served {
    if node.settings.worst_case_lag.is_some()
        && let Some(served) = worst_case::delay_notice(node, key, request)
    {
        return served;
    }
    if delta_of_command(request).is_some() && node.storage.pages.is_far_behind(key, Shape::of(node.options())) {
        return Served::refused(Refusal::Overloaded);
    }
    let mut set = WorkingSet::new(quorate_protocol::ProtocolVersion::OLDEST, node.options());
    set.fails_fast = all_brought(request).any(Siblings::is_paged) && node.storage.pages.is_catching_up(key);
    serve_with(node, key, request, is_hint, &mut set, now)
}

/// Serves a request that [lacked pages](Served::lacks_pages), and fetches them until a deadline.
pub(crate) async fn serve_fetching(
    node: &Node<impl Env>,
    (key, request): (&StorageKey, &ReplicaRequest),
    is_hint: bool,
    deadline: Tick,
) -> Served {
    let (pages, is_state) = (&node.storage.pages, all_brought(request).any(Siblings::is_paged));
    // The next states need these pages too, and may be served first.
    all_brought(request).flat_map(Siblings::carried).for_each(|page| pages.cache.insert(page));
    let is_catching_up =
        if is_hint { lock(&pages.behind).contains_key(key) } else { pages.garbage(key).is_copying(key) };
    let mut fetcher = if is_catching_up { Fetcher::local(node) } else { Fetcher::new(node) };
    loop {
        fetcher.set.fails_fast = is_state && pages.is_catching_up(key);
        let served = serve_with(node, key, request, is_hint, &mut fetcher.set, node.now());
        if !served.lacks_pages {
            return served;
        }
        // This asks for no further catch-up. So the first request after this one has the whole limits again.
        if fetcher.set.fails_fast && fetcher.set.fault == Some(Fault::Diverged) {
            return Served::refused(Refusal::Overloaded);
        }
        if fetcher.fetch_until(node, key, deadline).await.is_err() {
            // The pages of an old state may be gone everywhere. Catching up replaces the hint with that state.
            return Served::refused(if is_hint && is_state { Refusal::TooLarge } else { Refusal::Overloaded });
        }
    }
}

fn delta_of_command(request: &ReplicaRequest) -> Option<&Siblings> {
    let ReplicaRequest::Replicate { delta, .. } = request else { return None };
    (!delta.is_plain() && !delta.is_paged()).then_some(delta)
}

/// Makes one attempt to serve a request, with the pages of earlier ones.
pub(crate) fn serve_with(
    node: &Node<impl Env>,
    key: &StorageKey,
    request: &ReplicaRequest,
    is_hint: bool,
    set: &mut WorkingSet,
    now: Tick,
) -> Served {
    // A hint does not count as weak: its sender would delete what may be the only copy of the write.
    let is_weak = || (request.is_weak() && !is_hint) || node.options().has(Defect::ProvisionalReplicaVotes);
    if let Err(refusal) = node.serves_if(is_weak).and(check_key(key.key()).or(Err(Refusal::Malformed))) {
        return Served::refused(refusal);
    }
    if !is_storable(request) {
        return Served::refused(Refusal::Malformed);
    }
    if let Some(sent) = brought(request) {
        node.clock().follow(sent, || node.moment());
        if !is_hint {
            worst_case::note_write(node, key);
        }
    }
    let map = node.placement.map();
    let Some(bucket) = map.bucket(key.part()) else { return Served::refused(Refusal::UnknownBucket) };
    let Some(partition) = node.placement.partition(&map, bucket, key.partition()) else {
        return Served::refused(Refusal::Malformed);
    };
    let terms = Terms { partition, syncs_weak: bucket.fsync_before_ack, is_hint, options: node.options() };
    let recalled = request.announcement().and_then(|write| {
        let recalled = node.announcements.note(key, write, partition.since, now)?;
        Some((recalled, announcements::stored_attempts(node, (key, &write.op), (&map.layout, partition), now)))
    });
    let (late, mut notes) = (announcement_if_late(node, request), Notes::default());
    let request = late.as_ref().unwrap_or(request);
    node.env.observe(Event::Serving(key, request));
    set.version = partition.version;
    let may_be_ahead = delta_of_command(request).is_some();
    let served = node.with_record_and_pages(key, set, |records, store| {
        let served = records.serve(store, key, request, &terms, &mut notes);
        let view = may_be_ahead.then(|| records.latest(store, key).ok()).flatten().map(|record| record.eventual);
        Ok((served, view.map_or(0, |view| view.known().bytes() - view.context().bytes())))
    });
    let (mut served, ahead_bytes) = served.unwrap_or_else(|refusal| (Served::refused(refusal), 0));
    served.lacks_pages = set.fault.is_some() && matches!(served.reply, ReplicaReply::Refused(_));
    if let Some((recalled, stored)) = recalled {
        served.reply = served.reply.recalling(recalled, stored, partition.version);
    }
    match request {
        _ if served.reply == ReplicaReply::Stored => {
            brought(request).inspect(|delta| node.announcements.note_stored(key, delta, is_hint, now));
        }
        ReplicaRequest::SessionRead { seen } if may_revive(node, seen, &served.reply) => {
            served.reply = ReplicaReply::Refused(Refusal::NotVouched);
        }
        _ => {}
    }
    if ahead_bytes > Shape::of(terms.options).context_bytes {
        node.storage.pages.catch_up(key, ahead_bytes);
    }
    node.observe_marks(notes.take());
    node.env.observe(Event::Served(key, request, &terms, &served.reply));
    if let Some(left) = served.left {
        node.undecided().note(key, left, now);
    }
    if !is_hint && key.bucket() != register::BUCKET {
        node.client_load.note();
    }
    served
}

/// Returns the bare announcement of an offer whose start deadline has passed. The clock must be read after the
/// announcement was noted: a retry then either finds that note, or has waited for this deadline.
fn announcement_if_late(node: &Node<impl Env>, request: &ReplicaRequest) -> Option<ReplicaRequest> {
    let ReplicaRequest::Offer { epoch, offer } = request else { return None };
    let is_late = Tick(offer.begin_by) < node.now() && !node.options().has(Defect::LateOfferStored);
    is_late.then(|| ReplicaRequest::Announce { epoch: *epoch, write: Box::new(offer.write.clone()) })
}

/// Whether a reply may show a session versions that were deleted before the session's last read.
///
/// The disk of a provisional node may be an old snapshot. A purge leaves nothing of a key's epochs in the session's
/// context, so the context cannot show that the snapshot is behind. A key epoch is safe if the session has seen a dot
/// of that epoch, or if this process has drawn the epoch.
fn may_revive(node: &Node<impl Env>, seen: &Context, reply: &ReplicaReply) -> bool {
    let ReplicaReply::State { siblings } = reply else { return false };
    let is_new = |actor| match actor {
        Actor::Node { node: by, epoch } => by == node.me() && node.provisional_epochs.has_drawn(epoch),
        Actor::Chain(_) => false,
    };
    node.identity.is_provisional()
        && !node.options().has(Defect::ProvisionalRevives)
        && siblings.context().each_actor().any(|actor| seen.highest(actor) == 0 && !is_new(actor))
}

/// The state of a Paxos request must be one that can be stored.
fn is_storable(request: &ReplicaRequest) -> bool {
    matches!(request, ReplicaRequest::Replicate { .. }) || brought(request).is_none_or(Siblings::is_settled)
}

/// The Merkle hash of a part. None if its tree is not built.
pub fn sum(node: &Node<impl Env>, (bucket, partition): StoredPart) -> Option<u64> {
    node.storage.with_trees(|trees| trees.sum(Part::whole(bucket, partition), &[]))
}

/// Under which conditions a replica serves a request.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The node's role in the key's partition.
    pub partition: PartitionRecord,
    /// Whether the bucket acknowledges even a write below `quorum` only when it is durable.
    pub syncs_weak: bool,
    /// Whether the request comes from repair, not from a client. The sender of a hint deletes the hint after the reply.
    pub is_hint: bool,
    /// Planted bugs, and unusual but legal behaviour.
    pub options: Options,
}

impl Terms {
    /// Adds the Paxos history of the records that the replica has purged.
    fn with(self, past: Past) -> Self {
        let partition = PartitionRecord { past: self.partition.past.and(past), ..self.partition };
        Self { partition, ..self }
    }
}

/// A replica's reply, and what the reply must wait for before it is sent.
#[derive(Clone, Debug)]
pub struct Served {
    /// The reply.
    pub reply: ReplicaReply,
    /// The write that must be durable before the reply leaves.
    pub after: Option<WriteSeq>,
    /// The work that is left for Paxos repair to finish. Set when a replica of the key serves a prepare, accept or
    /// learn.
    pub left: Option<Left>,
    /// Whether the request was refused only because a page of its collection was not available.
    pub lacks_pages: bool,
}

impl Served {
    /// Returns the reply to a refused request, which has changed nothing.
    #[must_use]
    pub fn refused(refusal: Refusal) -> Self {
        Self::now(ReplicaReply::Refused(refusal))
    }

    fn now(reply: ReplicaReply) -> Self {
        Self { reply, after: None, left: None, lacks_pages: false }
    }
}

impl Records {
    /// Serves a request about a key, of this node's own coordinator or of another node's.
    pub fn serve<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        notes: &mut Notes,
    ) -> Served {
        let checks_purged = records::checks_purged(terms.options);
        let is_paxos = matches!(request, ReplicaRequest::Paxos { .. });
        let terms = if is_paxos { &terms.with(store.purged().past()) } else { terms };
        let served = match request {
            ReplicaRequest::Read { .. } | ReplicaRequest::QuorumRead { .. } | ReplicaRequest::SessionRead { .. } => {
                self.serve_read(store, key, request, terms, notes)
            }
            // No client is shown this reply, and a write may cover what a crash takes back. So the reply waits for no
            // sync.
            ReplicaRequest::Announce { .. } => self
                .latest(store, key)
                .map(|mut it| Served::now(apply(&mut it, &terms.partition, request, terms.options, notes))),
            ReplicaRequest::Offer { epoch, offer } => {
                let tried = self.latest(store, key);
                match tried.map(|mut it| apply(&mut it, &terms.partition, request, terms.options, notes)) {
                    Ok(ReplicaReply::Stored) => {
                        let write = ReplicaRequest::Replicate { strict: Some(*epoch), delta: offer.delta.clone() };
                        return self.serve(store, key, &write, terms, notes);
                    }
                    declined => declined.map(Served::now),
                }
            }
            ReplicaRequest::Replicate { strict, delta } => {
                let left = if checks_purged { self.without_purged(store, key, delta) } else { None };
                let left = left.map(|delta| ReplicaRequest::Replicate { strict: *strict, delta });
                self.apply_request(store, key, left.as_ref().unwrap_or(request), terms, Keeping::OnDisk, notes)
            }
            // The state was chosen before the key was deleted.
            ReplicaRequest::Paxos { request: PaxosRequest::Learn { ballot, state: Some(state) }, .. }
                if checks_purged && self.is_purged_state(store, key, *ballot, state) =>
            {
                Ok(Served::now(ReplicaReply::Paxos(Box::new(PaxosReply::Learned))))
            }
            // The proposer does not know that the key was purged. If it still runs, it starts over.
            ReplicaRequest::Paxos {
                request: PaxosRequest::Accept { proposal, .. } | PaxosRequest::Offer { proposal, .. },
                ..
            } if checks_purged && store.purged().has_state(&proposal.state) => {
                Ok(Served::now(ReplicaReply::Paxos(Box::new(PaxosReply::Dirty { ballot: proposal.ballot }))))
            }
            ReplicaRequest::Paxos { request: paxos, .. } => {
                self.serve_paxos(store, key, (request, paxos), terms, notes)
            }
        };
        let mut served = served.unwrap_or_else(|error| Served::refused(error.into()));
        if !waits(&served.reply, request, terms) {
            served.after = None;
        }
        served
    }

    /// The part of a delta that a key's record takes. None if the record takes the whole delta.
    fn without_purged<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        delta: &Siblings,
    ) -> Option<Siblings> {
        let left = store.purged().left_of(delta)?;
        if left.is_empty() && self.latest(store, key).is_ok_and(|record| store.purged().takes_purged_context(&record)) {
            return store.purged().without_values(delta);
        }
        Some(left)
    }

    /// Whether a state that was chosen at `ballot` belongs to a key that was purged since.
    fn is_purged_state<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        ballot: Ballot,
        state: &PaxosState,
    ) -> bool {
        let is_end = store.purged().has(Actor::Chain(ballot));
        let was_rewritten = |record: KeyRecord| !record.eventual.is_empty();
        store.purged().has_state(state) || (is_end && !self.latest(store, key).is_ok_and(was_rewritten))
    }

    /// The record that a read starts from: the durable one.
    fn readable<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        terms: &Terms,
    ) -> Result<KeyRecord, S::Error> {
        let must_be_durable = !terms.options.has(Defect::UnsyncedStateShown);
        if must_be_durable { self.durable(store, key) } else { self.latest(store, key) }
    }

    /// Adds to a durable record the state that the replica knows to be chosen, for a read of a majority. That state may
    /// still be on its way to this disk, as it is after most offers. Other replicas have it on theirs.
    fn add_chosen<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        held: Volatile,
        durable: &mut KeyRecord,
    ) -> Result<(), S::Error> {
        if held.decided > durable.paxos.accepted_at()
            && let Some(chosen) = self.accepted(store, key)?.filter(|last| last.ballot == held.decided)
            && durable.eventual.merges_at_once(&chosen.state.siblings)
        {
            durable.paxos.accepted = Some(chosen);
        }
        held.apply(durable);
        Ok(())
    }

    /// The record that a linearizable read sees.
    pub(crate) fn for_majority<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
    ) -> Result<KeyRecord, S::Error> {
        let mut record = self.durable(store, key)?;
        self.add_chosen(store, key, self.held(key), &mut record).map(|()| record)
    }

    fn serve_read<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        notes: &mut Notes,
    ) -> Result<Served, S::Error> {
        let mut durable = self.readable(store, key, terms)?;
        let held = self.held(key);
        if matches!(request, ReplicaRequest::QuorumRead { resolves: true, .. }) {
            self.add_chosen(store, key, held, &mut durable)?;
        } else if held.shows_more_than(&durable) {
            // The read returns a chosen Paxos state, so that state must survive a crash from now on. If the write
            // fails, the read returns the durable record.
            let written = self.apply_request(store, key, request, terms, Keeping::OnDisk, notes);
            if written.is_ok() {
                return written;
            }
        }
        Ok(Served::now(apply(&mut durable, &terms.partition, request, terms.options, notes)))
    }

    /// Acts as the key's Paxos acceptor. Promises, and that a state was chosen, stay in memory if that is safe.
    fn serve_paxos<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        (request, paxos): (&ReplicaRequest, &PaxosRequest),
        terms: &Terms,
        notes: &mut Notes,
    ) -> Result<Served, S::Error> {
        let is_replica = terms.partition.role.is_listed();
        match paxos {
            PaxosRequest::Read { .. } => {
                let mut record = self.readable(store, key, terms)?;
                self.add_chosen(store, key, self.held(key), &mut record)?;
                Ok(Served::now(apply(&mut record, &terms.partition, request, terms.options, notes)))
            }
            PaxosRequest::PrepareOwn { ballot, .. } => {
                let served = self.apply_request(store, key, request, terms, Keeping::InMemoryIfSafe, notes)?;
                // After a crash the floor keeps the promise. Waiting would cost a busy key a second sync in each round.
                let after = served.after.filter(|_| *ballot > store.promise_ceiling(*ballot));
                Ok(Served { after, left: served.left.filter(|_| is_replica), ..served })
            }
            PaxosRequest::Prepare { .. }
            | PaxosRequest::Accept { .. }
            | PaxosRequest::Offer { .. }
            | PaxosRequest::Learn { .. } => {
                if let (PaxosRequest::Learn { ballot, state: None }, true) = (paxos, is_replica)
                    && let Some(has_open_votes) = self.learn(store, key, *ballot)?
                {
                    let reply = ReplicaReply::Paxos(Box::new(PaxosReply::Learned));
                    return Ok(Served { left: Some(Left::after(paxos, has_open_votes)), ..Served::now(reply) });
                }
                let served = self.apply_request(store, key, request, terms, Keeping::InMemoryIfSafe, notes)?;
                Ok(Served { left: served.left.filter(|_| is_replica), ..served })
            }
        }
    }

    /// Changes the key's record as the request says.
    fn apply_request<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        keeping: Keeping,
        notes: &mut Notes,
    ) -> Result<Served, S::Error> {
        let transition = |record: &mut KeyRecord, _: &mut S| {
            let reply = apply(record, &terms.partition, request, terms.options, notes);
            (reply, record.is_unfinished())
        };
        let ((reply, is_unfinished), after) = self.change(store, key, keeping, terms.options, transition)?;
        let paxos = if let ReplicaRequest::Paxos { request, .. } = request { Some(request) } else { None };
        Ok(Served { reply, after, left: paxos.map(|paxos| Left::after(paxos, is_unfinished)), lacks_pages: false })
    }
}

/// The versions that a request carries. The hybrid clock observes their stamps.
pub(crate) fn brought(request: &ReplicaRequest) -> Option<&Siblings> {
    match request {
        ReplicaRequest::Replicate { delta, .. } => Some(delta),
        ReplicaRequest::Offer { offer, .. } => Some(&offer.delta),
        ReplicaRequest::Paxos { request: PaxosRequest::Learn { state, .. }, .. } => {
            state.as_ref().map(|state| &state.siblings)
        }
        ReplicaRequest::Paxos { request, .. } => request.proposal().map(|proposal| &proposal.state.siblings),
        ReplicaRequest::Read { .. }
        | ReplicaRequest::QuorumRead { .. }
        | ReplicaRequest::SessionRead { .. }
        | ReplicaRequest::Announce { .. } => None,
    }
}

/// Returns all versions that a request carries, including the version that a proposal stages.
fn all_brought(request: &ReplicaRequest) -> impl Iterator<Item = &Siblings> {
    brought(request).into_iter().chain(match request {
        ReplicaRequest::Paxos { request, .. } => request.proposal().and_then(|it| it.state.votes.staged()),
        _ => None,
    })
}

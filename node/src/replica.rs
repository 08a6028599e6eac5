//! How a replica answers, and gives writes their dots.
//!
//! **Promise.** An answer never speaks of something that a crash can take away: it comes with the write that it waits
//! for. This file knows which answer waits for which write; [`Records::retire`] says it of its own.
//!
//! | answer | waits for |
//! |---|---|
//! | a state, shown to an eventual read | nothing: it is durable. If more was learnt since, the write of that |
//! | *stored* | the write, unless the bucket gave that up for its weak levels; a hint waits in any bucket |
//! | *promised*, *accepted* | the key's last write: the answer shows it |
//! | a view, a rejection, *learned* | nothing: nobody counts on them |

pub(crate) mod fallback;
pub mod host;
pub mod metadata;
pub mod records;
pub mod reserve;
pub mod undecided;
pub mod watchers;
pub mod write_queue;

use quorate_anti_entropy::tombstones::Purged;
use quorate_protocol::api::validate::check_key;
use quorate_protocol::machine::MintRefusal;
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::paxos::{Ballot, Past, PaxosReply, PaxosRequest, PaxosState};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::replica::{
    Edit, Mint, Minted, Refusal, ReplicaReply, ReplicaRequest, Seen, apply, mint, needs_fresh_epoch,
};
use quorate_protocol::{Actor, Context, Defect, KeyEpoch, KeyRecord, Level, Options, Siblings, Tick};
use quorate_ring::NodeId;

use crate::replica::host::{Host, WriteSeq};
use crate::replica::records::{Keeping, Records};
use crate::replica::undecided::Left;
use crate::task::Tasks;

/// A node's replica, as whoever runs the node has it at hand.
pub trait Replica {
    /// See [`Runtime::serves`](crate::env::Runtime::serves).
    ///
    /// # Errors
    /// As there.
    fn serves(&self) -> Result<(), Refusal>;
    /// The current tick.
    fn now(&self) -> Tick;
    /// What the node's tasks share.
    fn tasks(&self) -> &Tasks;
    /// See [`Clock::follow`](crate::membership::clock::Clock::follow).
    fn follow(&mut self, sent: &Siblings);
    /// Runs [`Records::serve`] under the terms of the layout in force.
    fn apply(&mut self, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served;
}

/// Serves one request, of this node's own coordinator or of another node.
pub fn serve(mut replica: impl Replica, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served {
    if let Err(refusal) = replica.serves().and(check_key(key.key()).or(Err(Refusal::Malformed))) {
        return Served::refused(refusal);
    }
    if let Some(sent) = brought(request) {
        replica.follow(sent);
    }
    let served = replica.apply(key, request, is_hint);
    replica.tasks().served(key, &served, is_hint, || replica.now());
    served
}

/// Under which conditions a replica serves a request.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// What the node is to the key's partition.
    pub partition: PartitionRecord,
    /// Whether the bucket acknowledges also a write below `quorum` only when it is durable.
    pub syncs_weak: bool,
    /// A delivered hint: its keeper forgets it upon the answer.
    pub is_hint: bool,
    /// How to behave.
    pub options: Options,
}

impl Terms {
    /// The same, of a replica that has removed records with this past.
    fn with(self, past: Past) -> Self {
        let partition = PartitionRecord { past: self.partition.past.and(past), ..self.partition };
        Self { partition, ..self }
    }
}

/// A replica's answer.
#[derive(Clone, Debug)]
pub struct Served {
    /// What it says.
    pub reply: ReplicaReply,
    /// The write that must be durable before the answer leaves.
    pub after: Option<WriteSeq>,
    /// Of a home replica whose part in the key's chain was looked at: what is left to finish.
    pub left: Option<Left>,
}

impl Served {
    /// Nothing was done.
    #[must_use]
    pub fn refused(refusal: Refusal) -> Self {
        Self::now(ReplicaReply::Refused(refusal))
    }

    fn now(reply: ReplicaReply) -> Self {
        Self { reply, after: None, left: None }
    }
}

/// Keys of which a fallback remembers the dots that it gave out. The server has 256 of these tables: a few megabytes
/// over all of them.
pub const FALLBACK_KEYS_MAX: usize = 40;

/// Who gives out dots.
#[derive(Clone, Copy, Debug)]
pub struct Minter {
    /// This node.
    pub me: NodeId,
    /// What it is to the key. A stranger acts as a fallback: it keeps no record.
    pub role: Role,
    /// Most keys of which a fallback remembers its dots.
    pub fallback_keys_max: usize,
    /// No run of dots older than this is continued.
    pub epoch_floor: KeyEpoch,
    /// The write's level.
    pub level: Level,
    /// As in [`Terms`].
    pub syncs_weak: bool,
    /// How to behave.
    pub options: Options,
}

impl Minter {
    /// Gives a write its dot in a record that has just been loaded.
    ///
    /// The write must have begun in time: after that its client may have sent it again elsewhere and been answered, and
    /// others may have replaced it. This sending must not bring it back, nor, if it is blind, replace in turn what the
    /// record holds. So `is_late` looks at the clock here, when the record is loaded and nothing is changed yet. A
    /// pause of the process before this look refuses the write; one after it changes nothing, because what the write
    /// replaces is settled. The look must never move ahead of the load.
    ///
    /// # Errors
    /// The record is unchanged, and no dot was given out.
    pub fn mint<H: Host>(
        self,
        host: &mut H,
        record: &mut KeyRecord,
        write: &Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<Minted, MintRefusal> {
        if is_late() && !self.options.has(Defect::WriteBeginsLate) {
            notes.sometimes(Mark::BeganTooLate);
            return Err(MintRefusal::Store(Refusal::Expired));
        }
        let fresh = if needs_fresh_epoch(record, self.epoch_floor, self.options) {
            let epoch = host.key_epoch().map_err(|error| MintRefusal::Store(H::refusal(&error)))?;
            Some(if self.role == Role::Stranger { epoch.of_fallback() } else { epoch })
        } else {
            None
        };
        let found = write.edit.as_ref().and_then(|edit| Some((edit, host.purged().left_of(&edit.found)?)));
        if let Some((edit, found)) = found {
            let write = Mint { edit: Some(Box::new(Edit { found, ..Edit::clone(edit) })), ..write.clone() };
            return mint(record, self.me, fresh, &write, self.options, notes);
        }
        let seen = left_to_replace(&host.purged(), record, &write.seen);
        let shorter = seen.map(|seen| Mint { seen: Seen::Context(seen), ..write.clone() });
        mint(record, self.me, fresh, shorter.as_ref().unwrap_or(write), self.options, notes)
    }
}

/// What a client has seen, without the runs of dots that are purged and of which the record holds nothing, if there are
/// any. A client that goes on with the context of its last write would carry ever more of them along.
fn left_to_replace(purged: &Purged, record: &KeyRecord, seen: &Seen) -> Option<Context> {
    let Seen::Context(seen) = seen else { return None };
    let is_gone = |actor| purged.has_all_of(actor, seen) && record.eventual.live().all(|(dot, _)| dot.actor != actor);
    seen.each_actor().any(is_gone).then(|| seen.without_actors(is_gone))
}

impl Records {
    /// Serves a request about a key, of this node's own coordinator or of another node's.
    pub fn serve<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        notes: &mut Notes,
    ) -> Served {
        let takes_all = terms.options.has(Defect::PurgedValueTaken);
        let terms = &terms.with(host.purged().past());
        let served = match request {
            ReplicaRequest::Read { .. } => self.show(host, key, request, terms, notes),
            ReplicaRequest::Replicate { strict, delta } => {
                let left = if takes_all { None } else { host.purged().left_of(delta) };
                let left = left.map(|delta| ReplicaRequest::Replicate { strict: *strict, delta });
                self.act(host, key, left.as_ref().unwrap_or(request), terms, Keeping::OnDisk, notes)
            }
            // It was chosen before the key was deleted.
            ReplicaRequest::Paxos { request: PaxosRequest::Learn { ballot, state: Some(state) }, .. }
                if !takes_all && self.is_left_behind(host, key, *ballot, state) =>
            {
                Ok(Served::now(ReplicaReply::Paxos(Box::new(PaxosReply::Learned))))
            }
            // Its proposer does not know that the key was purged. Whoever is still there begins again.
            ReplicaRequest::Paxos { request: PaxosRequest::Accept { proposal, .. }, .. }
                if !takes_all && host.purged().has_state(&proposal.state) =>
            {
                Ok(Served::now(ReplicaReply::Paxos(Box::new(PaxosReply::Dirty { ballot: proposal.ballot }))))
            }
            ReplicaRequest::Paxos { request: chain, .. } => self.take_part(host, key, (request, chain), terms, notes),
        };
        let mut served = match served {
            Ok(served) => served,
            Err(error) => self.refuse(host, key, request, terms, H::refusal(&error)),
        };
        if !waits(&served.reply, request, terms) {
            served.after = None;
        }
        served
    }

    /// Whether a state that was chosen at `ballot` is one that a purged key has left behind.
    fn is_left_behind<H: Host>(&mut self, host: &mut H, key: &StorageKey, ballot: Ballot, state: &PaxosState) -> bool {
        let is_end = host.purged().has(Actor::Chain(ballot));
        let was_written_anew = |record: KeyRecord| !record.eventual.is_empty();
        host.purged().has_state(state) || (is_end && !self.latest(host, key).is_ok_and(was_written_anew))
    }

    fn show<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        notes: &mut Notes,
    ) -> Result<Served, H::Error> {
        if terms.options.has(Defect::UnsyncedStateShown) {
            let mut latest = self.latest(host, key)?;
            return Ok(Served::now(apply(&mut latest, &terms.partition, request, terms.options, notes)));
        }
        let mut durable = self.durable(host, key)?;
        if self.held(key).shows_more_than(&durable) {
            // What was learnt of the key's chain is shown, and so must survive a crash from now on. What cannot be
            // written is not shown.
            let written = self.act(host, key, request, terms, Keeping::OnDisk, notes);
            if written.is_ok() {
                return written;
            }
        }
        Ok(Served::now(apply(&mut durable, &terms.partition, request, terms.options, notes)))
    }

    /// Takes part in a key's chain. Promises, and that a state was chosen, are left to memory if that is safe.
    fn take_part<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        (request, chain): (&ReplicaRequest, &PaxosRequest),
        terms: &Terms,
        notes: &mut Notes,
    ) -> Result<Served, H::Error> {
        let is_home = terms.partition.role.is_listed();
        match chain {
            PaxosRequest::Read { .. } => {
                let mut record = if terms.options.has(Defect::UnsyncedStateShown) {
                    self.latest(host, key)?
                } else {
                    let mut durable = self.durable(host, key)?;
                    self.held(key).apply(&mut durable);
                    durable
                };
                Ok(Served::now(apply(&mut record, &terms.partition, request, terms.options, notes)))
            }
            PaxosRequest::Prepare { .. } | PaxosRequest::Accept { .. } | PaxosRequest::Learn { .. } => {
                if let (PaxosRequest::Learn { ballot, state: None }, true) = (chain, is_home)
                    && let Some(has_open_votes) = self.learn(host, key, *ballot)?
                {
                    let reply = ReplicaReply::Paxos(Box::new(PaxosReply::Learned));
                    return Ok(Served { left: Some(Left::after(chain, has_open_votes)), ..Served::now(reply) });
                }
                let served = self.act(host, key, request, terms, Keeping::InMemoryIfSafe, notes)?;
                Ok(Served { left: served.left.filter(|_| is_home), ..served })
            }
        }
    }

    /// Changes the key's record as the request says.
    fn act<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        keeping: Keeping,
        notes: &mut Notes,
    ) -> Result<Served, H::Error> {
        let transition = |record: &mut KeyRecord, _: &mut H| {
            let reply = apply(record, &terms.partition, request, terms.options, notes);
            (reply, record.is_unfinished())
        };
        let ((reply, is_unfinished), after) = self.change(host, key, keeping, terms.options, transition)?;
        let chain = if let ReplicaRequest::Paxos { request, .. } = request { Some(request) } else { None };
        Ok(Served { reply, after, left: chain.map(|chain| Left::after(chain, is_unfinished)) })
    }

    fn refuse<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        refusal: Refusal,
    ) -> Served {
        if refusal == Refusal::DiskFull
            && terms.options.has(Defect::FullDiskAcknowledged)
            && let Ok(mut record) = self.latest(host, key)
        {
            return Served::now(apply(&mut record, &terms.partition, request, terms.options, &mut Notes::default()));
        }
        Served::refused(refusal)
    }

    /// Gives a write its dot. Returns the write after which this replica, if it is a home of the key, holds it durably:
    /// none if it does already.
    ///
    /// # Errors
    /// The record is unchanged.
    pub fn mint<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        minter: Minter,
        write: &Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        let options = minter.options;
        if minter.role == Role::Stranger {
            return self.mint_as_fallback(host, key, minter, write, is_late, notes).map(|minted| (minted, None));
        }
        let waits = stored_waits(minter.level.is_strict(), minter.syncs_weak, options);
        let transition = |record: &mut KeyRecord, host: &mut H| minter.mint(host, record, write, is_late, notes);
        match self.change(host, key, Keeping::OnDisk, options, transition) {
            Ok((minted, after)) => Ok((minted?, after.filter(|_| waits))),
            Err(error) => self.mint_in_vain(host, key, minter, write, H::refusal(&error)),
        }
    }

    fn mint_as_fallback<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        minter: Minter,
        write: &Mint,
        is_late: impl FnOnce() -> bool,
        notes: &mut Notes,
    ) -> Result<Minted, MintRefusal> {
        if minter.options.has(Defect::FallbackRepeatsDots) {
            return mint(&mut KeyRecord::default(), minter.me, Some(KeyEpoch(1)), write, minter.options, notes);
        }
        let minted = self.fallback.change(key, minter.fallback_keys_max, |record| {
            // The delta of a command may repeat versions, and their values are not remembered.
            if write.edit.is_some() && record.eventual.live_count() > 0 {
                *record = KeyRecord::default();
            }
            minter.mint(host, record, write, is_late, notes)
        })?;
        notes.sometimes(Mark::FallbackMinted);
        Ok(minted)
    }

    fn mint_in_vain<H: Host>(
        &mut self,
        host: &mut H,
        key: &StorageKey,
        minter: Minter,
        write: &Mint,
        refusal: Refusal,
    ) -> Result<(Minted, Option<WriteSeq>), MintRefusal> {
        if refusal == Refusal::DiskFull
            && minter.options.has(Defect::FullDiskAcknowledged)
            && let Ok(mut record) = self.latest(host, key)
        {
            return minter.mint(host, &mut record, write, || false, &mut Notes::default()).map(|minted| (minted, None));
        }
        Err(MintRefusal::Store(refusal))
    }
}

/// The versions that a request brings: their clocks are followed.
pub(crate) fn brought(request: &ReplicaRequest) -> Option<&Siblings> {
    match request {
        ReplicaRequest::Replicate { delta, .. } => Some(delta),
        ReplicaRequest::Paxos { request: PaxosRequest::Accept { proposal, .. }, .. } => Some(&proposal.state.siblings),
        ReplicaRequest::Paxos { request: PaxosRequest::Learn { state, .. }, .. } => {
            state.as_ref().map(|state| &state.siblings)
        }
        ReplicaRequest::Read { .. } | ReplicaRequest::Paxos { .. } => None,
    }
}

/// Whether *stored* waits for its write, at the coordinator and at any other replica.
fn stored_waits(is_strict: bool, syncs_weak: bool, options: Options) -> bool {
    (is_strict || syncs_weak) && !options.has(Defect::UnsyncedWriteAcknowledged)
}

/// Whether a reply says something that must be durable.
fn waits(reply: &ReplicaReply, request: &ReplicaRequest, terms: &Terms) -> bool {
    let says_so = match reply {
        ReplicaReply::State { .. } | ReplicaReply::Undecided { .. } => true,
        ReplicaReply::Stored => {
            let is_strict = matches!(request, ReplicaRequest::Replicate { strict: Some(_), .. });
            return stored_waits(is_strict || terms.is_hint, terms.syncs_weak, terms.options);
        }
        ReplicaReply::Paxos(reply) => match **reply {
            PaxosReply::Accepted { .. } => true,
            PaxosReply::Promised { .. } => !terms.options.has(Defect::PromiseNotSynced),
            PaxosReply::View(_) | PaxosReply::Rejected(_) | PaxosReply::Dirty { .. } | PaxosReply::Learned => false,
        },
        ReplicaReply::Refused(_) => false,
    };
    says_so && !terms.options.has(Defect::UnsyncedWriteAcknowledged)
}

//! The replica: applies a coordinator's request to the record of one key.
//!
//! [`serve`] finds the node's role, and [`Records::serve`] runs the transition of `quorate_protocol` under the key's
//! lock. [`acknowledgement`] says which reply then waits for the disk.

pub(crate) mod acknowledgement;
pub mod dots;
pub(crate) mod fallback;
pub mod metadata;
pub mod records;
pub mod reserve;
pub mod undecided;
pub mod watchers;
pub mod write_queue;

use quorate_anti_entropy::Part;
use quorate_protocol::api::validate::check_key;
use quorate_protocol::membership::register;
use quorate_protocol::notes::Notes;
use quorate_protocol::paxos::{Ballot, Past, PaxosReply, PaxosRequest, PaxosState};
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest, apply};
use quorate_protocol::{Actor, Defect, KeyRecord, Options, Siblings};

use self::acknowledgement::waits;
use crate::env::{Disk, Event, RecordStore};
use crate::replica::records::{Keeping, Records};
use crate::replica::undecided::Left;
use crate::replica::write_queue::WriteSeq;
use crate::{Env, Node};

/// Serves one request, of this node's own coordinator or of a peer. A switch to a newer layout waits meanwhile.
pub fn serve(node: &Node<impl Env>, key: &StorageKey, request: &ReplicaRequest, is_hint: bool) -> Served {
    if let Err(refusal) = node.serves().and(check_key(key.key()).or(Err(Refusal::Malformed))) {
        return Served::refused(refusal);
    }
    if let Some(sent) = brought(request) {
        node.clock().follow(sent, node.moment());
    }
    let map = node.placement.map();
    let Some(bucket) = map.bucket(key.part()) else { return Served::refused(Refusal::UnknownBucket) };
    let Some(partition) = node.placement.partition(&map, bucket, key.partition()) else {
        return Served::refused(Refusal::Malformed);
    };
    let terms = Terms { partition, syncs_weak: bucket.fsync_before_ack, is_hint, options: node.options() };
    let mut notes = Notes::default();
    node.env.observe(Event::Serving(key, request));
    let served =
        node.disk.with_record(key, |records, store| Ok(records.serve(store, key, request, &terms, &mut notes)));
    let served = served.unwrap_or_else(Served::refused);
    node.observe_marks(notes.take());
    node.env.observe(Event::Served(key, request, &terms, &served.reply));
    if let Some(left) = served.left {
        node.undecided().note(key, left, node.now());
    }
    if !is_hint && key.bucket() != register::BUCKET {
        node.client_load.note();
    }
    served
}

/// The sum of all that a part holds; none if it is not counted yet.
pub fn sum(node: &Node<impl Env>, (bucket, partition): StoredPart) -> Option<u64> {
    node.disk.with_trees(|trees| trees.sum(Part::whole(bucket, partition), &[]))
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
        let takes_all = terms.options.has(Defect::PurgedValueTaken);
        let terms = &terms.with(store.purged().past());
        let served = match request {
            ReplicaRequest::Read { .. } => self.show(store, key, request, terms, notes),
            ReplicaRequest::Replicate { strict, delta } => {
                let left = if takes_all { None } else { store.purged().left_of(delta) };
                let left = left.map(|delta| ReplicaRequest::Replicate { strict: *strict, delta });
                self.act(store, key, left.as_ref().unwrap_or(request), terms, Keeping::OnDisk, notes)
            }
            // It was chosen before the key was deleted.
            ReplicaRequest::Paxos { request: PaxosRequest::Learn { ballot, state: Some(state) }, .. }
                if !takes_all && self.is_left_behind(store, key, *ballot, state) =>
            {
                Ok(Served::now(ReplicaReply::Paxos(Box::new(PaxosReply::Learned))))
            }
            // Its proposer does not know that the key was purged. Whoever is still there begins again.
            ReplicaRequest::Paxos { request: PaxosRequest::Accept { proposal, .. }, .. }
                if !takes_all && store.purged().has_state(&proposal.state) =>
            {
                Ok(Served::now(ReplicaReply::Paxos(Box::new(PaxosReply::Dirty { ballot: proposal.ballot }))))
            }
            ReplicaRequest::Paxos { request: chain, .. } => self.take_part(store, key, (request, chain), terms, notes),
        };
        let mut served = match served {
            Ok(served) => served,
            Err(error) => self.refuse(store, key, request, terms, error.into()),
        };
        if !waits(&served.reply, request, terms) {
            served.after = None;
        }
        served
    }

    /// Whether a state that was chosen at `ballot` is one that a purged key has left behind.
    fn is_left_behind<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        ballot: Ballot,
        state: &PaxosState,
    ) -> bool {
        let is_end = store.purged().has(Actor::Chain(ballot));
        let was_written_anew = |record: KeyRecord| !record.eventual.is_empty();
        store.purged().has_state(state) || (is_end && !self.latest(store, key).is_ok_and(was_written_anew))
    }

    fn show<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        notes: &mut Notes,
    ) -> Result<Served, S::Error> {
        if terms.options.has(Defect::UnsyncedStateShown) {
            let mut latest = self.latest(store, key)?;
            return Ok(Served::now(apply(&mut latest, &terms.partition, request, terms.options, notes)));
        }
        let mut durable = self.durable(store, key)?;
        if self.held(key).shows_more_than(&durable) {
            // What was learnt of the key's chain is shown, and so must survive a crash from now on. What cannot be
            // written is not shown.
            let written = self.act(store, key, request, terms, Keeping::OnDisk, notes);
            if written.is_ok() {
                return written;
            }
        }
        Ok(Served::now(apply(&mut durable, &terms.partition, request, terms.options, notes)))
    }

    /// Takes part in a key's chain. Promises, and that a state was chosen, are left to memory if that is safe.
    fn take_part<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        (request, chain): (&ReplicaRequest, &PaxosRequest),
        terms: &Terms,
        notes: &mut Notes,
    ) -> Result<Served, S::Error> {
        let is_home = terms.partition.role.is_listed();
        match chain {
            PaxosRequest::Read { .. } => {
                let mut record = if terms.options.has(Defect::UnsyncedStateShown) {
                    self.latest(store, key)?
                } else {
                    let mut durable = self.durable(store, key)?;
                    self.held(key).apply(&mut durable);
                    durable
                };
                Ok(Served::now(apply(&mut record, &terms.partition, request, terms.options, notes)))
            }
            PaxosRequest::Prepare { .. } | PaxosRequest::Accept { .. } | PaxosRequest::Learn { .. } => {
                if let (PaxosRequest::Learn { ballot, state: None }, true) = (chain, is_home)
                    && let Some(has_open_votes) = self.learn(store, key, *ballot)?
                {
                    let reply = ReplicaReply::Paxos(Box::new(PaxosReply::Learned));
                    return Ok(Served { left: Some(Left::after(chain, has_open_votes)), ..Served::now(reply) });
                }
                let served = self.act(store, key, request, terms, Keeping::InMemoryIfSafe, notes)?;
                Ok(Served { left: served.left.filter(|_| is_home), ..served })
            }
        }
    }

    /// Changes the key's record as the request says.
    fn act<S: RecordStore>(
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
        let chain = if let ReplicaRequest::Paxos { request, .. } = request { Some(request) } else { None };
        Ok(Served { reply, after, left: chain.map(|chain| Left::after(chain, is_unfinished)) })
    }

    fn refuse<S: RecordStore>(
        &mut self,
        store: &mut S,
        key: &StorageKey,
        request: &ReplicaRequest,
        terms: &Terms,
        refusal: Refusal,
    ) -> Served {
        if refusal == Refusal::DiskFull
            && terms.options.has(Defect::FullDiskAcknowledged)
            && let Ok(mut record) = self.latest(store, key)
        {
            return Served::now(apply(&mut record, &terms.partition, request, terms.options, &mut Notes::default()));
        }
        Served::refused(refusal)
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

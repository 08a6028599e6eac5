//! Minting: a coordinator gives a write its dot, decides what it replaces, and merges it into its own record.
//!
//! A *dot* is the unique name of a write. A *blind* write has no context. An *attempt* is one try of a client to send a
//! write. A *stamp* is a reading of the hybrid logical clock.
//!
//! **Rules.**
//! - *A blind write* replaces what its coordinator holds, what its [first round](crate::quorum::announce) has found,
//!   what its session has seen, and its own earlier attempts. Any other write replaces its context, and its own earlier
//!   attempts.
//! - *Upon a retry that finds all its earlier attempts*: write back what was found. Others may have seen the write.
//! - *Upon a retry that finds only some*: replace only those attempts, and the write's context. A missing attempt may
//!   have replaced all that was found.
//! - *Upon a retry that may not know all its attempts*: do the same. Only clocks could tell what had seen them. So the
//!   value is not [blind](crate::Version::is_blind), and hides no other. If the key was deleted meanwhile, refuse.
//! - *The stamp* of a write is above that of every version which its coordinator holds or has found. But a blind retry
//!   that leaves versions in place is stamped as of its first attempt, so that it overwrites no later put.
//! - *Upon too many live versions, too many bytes or too long a context*: refuse. A merge is never refused: what
//!   several coordinators have taken at the same time may together have more bytes than can be read, until a write
//!   replaces it.
//!
//! **Dots are never given out twice.** `n` counts up within the record's key epoch. A fresh key epoch begins if the
//! record has none, or one below `epoch_floor`. That is the first key epoch after an unclean stop: the stopped process
//! may have sent a dot that was not yet durable (riak_kv#679). An announced write brings its dot along.

use bytes::Bytes;
use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::Refusal;
use super::record::{KeyRecord, OwnDots};
use crate::api::collection::Command;
use crate::limits::CONTEXT_LEN_MAX;
use crate::machine::MintRefusal;
use crate::notes::{Mark, Notes};
use crate::pages::Pager;
use crate::version::hlc::{AHEAD_MS_MAX, Hlc};
use crate::version::siblings::Writer;
use crate::{Actor, Body, Context, Defect, Dot, KeyEpoch, OpId, Options, Siblings};

/// The versions that a write has seen, and so replaces.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Seen {
    /// The write has seen the context that the client read.
    Context(Context),
    /// The client gave no context: the write replaces whatever the coordinating replica has seen or found.
    Blind,
    /// The write has seen nothing, on purpose: every other version stays as a sibling.
    Nothing,
    /// A context that may have the dot of a removal from a collection, without the dots that were removed. A replica
    /// must not take the removal's dot without the removed dots. So the coordinator must have seen the whole context,
    /// and sends its whole state.
    Partial(Context),
}

impl Seen {
    /// Whether the context that the client of such a write gets is [partial](Seen::Partial).
    pub(crate) fn leaves_partial(&self, delta: &Siblings, context: &Context) -> bool {
        let lacks_replaced = || context.dots() + (delta.concurrent_with(context) as u64) < delta.context().dots();
        match self {
            Self::Partial(_) => true,
            Self::Blind => delta.known().is_ahead() || lacks_replaced(),
            Self::Context(_) | Self::Nothing => false,
        }
    }
}

/// A write that still lacks its dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mint {
    /// The versions that the write replaces.
    pub seen: Seen,
    /// The value or tombstone that the write puts.
    pub body: Body,
    /// The client's operation.
    pub op: Option<OpId>,
    /// The coordinator's clock.
    pub hlc: Hlc,
    /// Most live versions the key may have afterwards.
    pub siblings_max: usize,
    /// The key may hold counts that merge.
    pub may_count: bool,
    /// An edit that the write applies in place of putting `body`.
    pub edit: Option<Box<Edit>>,
    /// The coordinator's knowledge for this write, beside its own record.
    pub basis: Box<Basis>,
}

/// A coordinator's knowledge for a write, beside its own record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Basis {
    /// The versions that the read before the write has found on the replicas.
    pub found: Option<Siblings>,
    /// The context that the session of a blind write has seen.
    pub session: Context,
    /// The dot that was announced for the write.
    pub dot: Option<Dot>,
    /// Earlier dots of the same series that no write has used. Left as gaps, they would make contexts grow.
    pub unused: Vec<Dot>,
    /// What is known of the earlier attempts. Set only for an announced retry.
    pub retry: Option<Retry>,
    /// Whether the write is the retry of a blind write that announces nothing. Such a retry replaces only what its
    /// session has seen.
    pub was_blind: bool,
    /// Whether the write is drafted, stored, or both.
    pub minting: Minting,
}

/// The steps of minting. An [offered](crate::quorum::announce::Offer) write takes them one after the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Minting {
    /// Draft the write, and store it.
    #[default]
    Whole,
    /// Only draft the write. The record stays as it is.
    Draft,
    /// Store this draft, which a peer has accepted.
    Accepted(Box<Minted>),
}

/// The replicas' information about the other attempts of a retried write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Retry {
    /// The dots that were announced for other attempts. None of them can begin any more.
    pub earlier: Vec<Dot>,
    /// Whether `earlier` includes every attempt that has stored anything.
    pub is_complete: bool,
    /// Whether a replica that has answered has stored an attempt.
    pub is_applied: bool,
}

impl Basis {
    /// The dots of earlier attempts, which the write supersedes.
    fn earlier(&self) -> impl Iterator<Item = Dot> {
        self.retry.iter().flat_map(|retry| retry.earlier.iter().copied())
    }

    /// The dots that the write covers without having seen them.
    fn unseen(&self, options: Options) -> Context {
        let covers_earlier = !options.has(Defect::EarlierAttemptNotCovered);
        self.earlier().filter(|_| covers_earlier).chain(self.unused.iter().copied()).collect()
    }
}

/// A change of a collection or a counter that still lacks its dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Edit {
    /// The change.
    pub command: Command,
    /// When the edit was first sent, if an earlier attempt may have been applied.
    pub first_try: Option<Hlc>,
    /// The current time, in milliseconds since 1970. Data that has expired by this time is removed first.
    pub now_ms: u64,
}

/// A write that has its dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Minted {
    /// The new version's name.
    pub dot: Dot,
    /// The write's stamp. `None` for a retry that only writes back the versions that it has found.
    pub hlc: Option<Hlc>,
    /// Whether the write is a retried command that has spared the data that is newer than its first attempt.
    pub is_retry: bool,
    /// The write, in the form in which every replica merges it.
    pub delta: Siblings,
    /// The context for the write's client: what the write had seen, and the write's own dot.
    pub context: Context,
    /// Live versions, this one included, that the coordinator holds afterwards.
    pub live: usize,
    /// The result of the write's command, if the write had one.
    pub result: Option<Bytes>,
    /// The size of the key's collection afterwards.
    pub collection_bytes: usize,
}

/// A write was refused before it got a dot: the key would have had more live versions than its bucket allows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TooManySiblings {
    /// Most live versions the bucket allows.
    pub siblings_max: usize,
    /// The context that a write needs to replace all existing versions.
    pub context: Context,
    /// Whether the context is partial: see [`Seen::Partial`].
    pub is_partial: bool,
}

/// Whether [`mint`] will need a fresh key epoch for this record, at a node that its peers have accepted.
#[must_use]
pub fn needs_fresh_epoch(record: &KeyRecord, epoch_floor: KeyEpoch, options: Options) -> bool {
    match record.own {
        None => true,
        Some(own) if own.epoch.is_provisional() => !options.has(Defect::ProvisionalEpochContinued),
        Some(own) => own.epoch < epoch_floor && !options.has(Defect::DotReusedAfterCrash),
    }
}

/// Gives a write its dot and merges it into the coordinator's record.
///
/// `fresh` must be a key epoch that this node has never used for anything, and is consumed when [`needs_fresh_epoch`]
/// holds for a write that was not announced.
///
/// # Errors
/// The write exceeds a limit, or does not apply to what the key holds. The record is unchanged and no dot is given out.
///
/// # Panics
/// If a fresh epoch is needed and none is given.
pub fn mint(
    record: &mut KeyRecord,
    node: NodeId,
    fresh: Option<KeyEpoch>,
    mint: &Mint,
    options: Options,
    notes: &mut Notes,
    pager: &Pager<'_>,
) -> Result<Minted, MintRefusal> {
    if let Minting::Accepted(draft) = &mint.basis.minting {
        record.eventual.merge(&draft.delta);
        record.eventual.join_layers(pager);
        return Ok(Minted::clone(draft));
    }
    let changes_epoch = !options.has(Defect::DotFromContext);
    let (dot, own) = mint.basis.dot.map(|dot| (dot, record.own)).unwrap_or_else(|| {
        let own = next_own(record.own, fresh.map(|epoch| if changes_epoch { epoch } else { KeyEpoch(0) }));
        (Dot { actor: Actor::Node { node, epoch: own.epoch }, n: own.n }, Some(own))
    });
    let mut held = mint.basis.found.iter().fold(record.eventual.clone(), Siblings::merged);
    if dot.is_announced() && held.context().covers(dot) {
        // A retry has superseded this attempt.
        return Err(MintRefusal::Store(Refusal::Expired));
    }
    held.join_layers(pager);
    let has_no_context = mint.seen == Seen::Blind || options.has(Defect::ContextWriteOverwritten);
    let is_blind =
        (has_no_context || mint.basis.was_blind) && mint.edit.is_none() && pager.version().has_plain_values();
    let writer = Writer { is_blind, options, ..Writer::new(dot, held.stamp_after(mint.hlc, options), mint.op) };
    let work = Work { stored: &record.eventual, held, mint, writer, pager };
    let (after, minted) = match (&mint.edit, &mint.basis.retry) {
        (Some(edit), _) => work.edit(edit),
        (None, Some(retry)) => work.retry(retry, notes),
        (None, None) if mint.basis.was_blind => work.backdated().put(notes),
        (None, None) => work.put(notes),
    }?;
    if mint.basis.minting == Minting::Whole {
        (record.own, record.eventual) = (own, after);
    }
    Ok(minted)
}

/// The state of one write while its coordinator mints it.
struct Work<'a> {
    /// The versions in the coordinator's record.
    stored: &'a Siblings,
    /// The stored versions, merged with those that the first round found. Values may be missing if the write replaces
    /// them all.
    held: Siblings,
    mint: &'a Mint,
    writer: Writer,
    pager: &'a Pager<'a>,
}

/// The coordinator's versions after a write, and the write.
type Applied = Result<(Siblings, Minted), MintRefusal>;

impl Work<'_> {
    fn has(&self, defect: Defect) -> bool {
        self.writer.options.has(defect)
    }

    fn put(&self, notes: &mut Notes) -> Applied {
        let Mint { seen, body, basis, .. } = self.mint;
        let replaces_all = *seen == Seen::Blind || (*seen == Seen::Nothing && self.has(Defect::BlindPutCoversUnseen));
        let context = if replaces_all { self.held.context().clone().merged(&basis.session) } else { self.named()? };
        let context = context.merged(&basis.unseen(self.writer.options));
        let covers_fields = !self.held.is_plain() && !self.has(Defect::DeleteDropsAhead);
        if *seen == Seen::Blind && covers_fields {
            let mut delta = self.held.for_replacing(self.pager).replaced(body, self.writer);
            delta.cover_all(&context);
            return self.store(delta, false, notes);
        }
        self.replace(context, matches!(seen, Seen::Partial(_)), notes)
    }

    /// Returns the context that the client has named, which is empty for a blind write.
    fn named(&self) -> Result<Context, MintRefusal> {
        let (context, must_have_seen) = match &self.mint.seen {
            // A replica must have a count to record how much of it a write removes.
            Seen::Context(context) => (context, self.mint.may_count),
            Seen::Partial(context) => (context, !self.has(Defect::PartialContextUnseen)),
            Seen::Blind | Seen::Nothing => return Ok(Context::empty()),
        };
        let is_behind = must_have_seen && !self.held.context().includes(context);
        if is_behind { Err(MintRefusal::Behind) } else { Ok(context.clone()) }
    }

    /// Applies the announced retry of a put or delete.
    fn retry(mut self, retry: &Retry, notes: &mut Notes) -> Applied {
        let (live, is_blind) = (self.mint.op.and_then(|op| self.held.dot_of(&op)), self.mint.seen == Seen::Blind);
        let earlier: Context = self.mint.basis.earlier().chain(live).collect();
        let covered_is_replaced = is_blind || self.has(Defect::UnusedDotTakenForReplaced);
        let is_replaced = covered_is_replaced && self.held.context().meets(&earlier);
        let is_found = (live.is_some() || retry.is_applied || is_replaced) && !self.has(Defect::FoundAttemptIgnored);
        if is_found && self.held.context().includes(&earlier) {
            notes.sometimes(Mark::RetryFound);
            return Ok(self.write_back(live, earlier));
        }
        notes.sometimes(Mark::RetryReapplied);
        if !is_found && retry.is_complete {
            return self.put(notes);
        }
        if !is_found {
            self.check_unsure()?;
            self.writer.is_blind = false;
        }
        let seen = earlier.merged(&self.named()?);
        self.backdated().replace(seen, true, notes)
    }

    /// Refuses a retry that does not know whether it was applied, if the retry could undo a later write.
    fn check_unsure(&self) -> Result<(), MintRefusal> {
        let Mint { seen, body, op, hlc, .. } = self.mint;
        let has_value = self.held.has_value_at(hlc.ms());
        if *body == Body::Tombstone {
            return if *seen == Seen::Blind && has_value { Err(MintRefusal::NotDeleted) } else { Ok(()) };
        }
        let deleted_ms = self.held.stamps().max().filter(|_| !self.held.has_value()).map(Hlc::ms);
        let may_be_later = |ms: &u64| op.is_some_and(|op| op.issued_ms <= ms + AHEAD_MS_MAX);
        match deleted_ms.filter(may_be_later).filter(|_| self.pager.version().announces_all()) {
            Some(deleted_ms) => Err(MintRefusal::MayBeDeleted { deleted_ms }),
            None => Ok(()),
        }
    }

    /// Stamps a blind retry that leaves versions in place. It overwrites the puts that were issued before it, and no
    /// later ones, which may have seen its first attempt.
    fn backdated(mut self) -> Self {
        // The newest stamp says which type a key has.
        self.writer.is_blind &= self.held.is_plain();
        if let Some(op) = self.mint.op.filter(|_| self.writer.is_blind) {
            let earlier = self.held.live().filter(|(_, it)| it.op.is_none_or(|it| it.issued_ms <= op.issued_ms));
            let issued = Hlc::at_ms(op.issued_ms.min(self.mint.hlc.ms()));
            self.writer.hlc = earlier.map(|(_, it)| Hlc(it.hlc.0.saturating_add(1))).fold(issued, Hlc::max);
        }
        self
    }

    /// Sends on what was found, and covers the new dot so that a further retry finds this attempt too.
    fn write_back(&self, live: Option<Dot>, earlier: Context) -> (Siblings, Minted) {
        let (mut after, dot) = (self.held.clone(), live.unwrap_or(self.writer.dot));
        after.cover(self.writer.dot);
        after.carry_new(self.pager);
        let context = match &self.mint.seen {
            Seen::Blind => after.context_of(dot),
            Seen::Context(seen) | Seen::Partial(seen) => earlier.merged(seen).with(dot),
            Seen::Nothing => earlier.with(dot),
        };
        let minted = Minted { dot, hlc: None, ..self.minted(&after, after.clone(), context) };
        (after, minted)
    }

    /// Replaces what a context covers. With `sends_all`, the delta is the whole state afterwards.
    fn replace(&self, seen: Context, sends_all: bool, notes: &mut Notes) -> Applied {
        let Mint { body, hlc, siblings_max, .. } = self.mint;
        assert!(
            self.writer.options.defect.is_some() || !seen.covers(self.writer.dot),
            "a new dot is in no context yet"
        );
        // Expired versions do not count as siblings.
        let mut beside = self.held.clone();
        beside.expire(hlc.ms());
        let beside = beside.concurrent_with(&seen);
        if beside + 1 > *siblings_max {
            notes.sometimes(Mark::SiblingLimitReached);
            let (context, is_partial) = (self.held.context().clone(), self.held.known().is_ahead());
            return Err(MintRefusal::TooManySiblings(Box::new(TooManySiblings {
                siblings_max: *siblings_max,
                context,
                is_partial,
            })));
        }
        let delta = self.held.for_replacing(self.pager).replacing(seen, body, self.writer);
        let applied = self.store(delta.map_err(MintRefusal::Inapplicable)?, sends_all, notes)?;
        if beside > 0 {
            notes.sometimes(Mark::SiblingCreated);
        }
        Ok(applied)
    }

    /// Merges the delta of a put or delete, if the limits allow it.
    fn store(&self, delta: Siblings, sends_all: bool, notes: &mut Notes) -> Applied {
        if delta.context().len() > CONTEXT_LEN_MAX {
            return Err(MintRefusal::ContextTooLong);
        }
        let before = if sends_all { &self.held } else { self.stored };
        let mut after = before.clone().merged(&delta);
        if sends_all {
            after.join_layers(self.pager);
            after.carry_new(self.pager);
        }
        self.check_size(&after, before).inspect_err(|_| notes.sometimes(Mark::StateTooLarge))?;
        let context = if self.has(Defect::WriteContextCoversUnseen) { &after } else { &delta }.context().clone();
        let minted = self.minted(&after, if sends_all { after.clone() } else { delta }, context);
        Ok((after, minted))
    }

    /// A write that does not enlarge the key is allowed even above the limit.
    fn check_size(&self, after: &Siblings, before: &Siblings) -> Result<(), MintRefusal> {
        let bytes = after.bytes();
        let is_too_large = bytes > self.writer.options.state_bytes_max && bytes > before.bytes();
        if is_too_large { Err(MintRefusal::TooLarge { bytes }) } else { Ok(()) }
    }

    /// Applies a command. A retry that others may have seen takes the time of its first attempt, and spares newer
    /// writes.
    fn edit(mut self, edit: &Edit) -> Applied {
        let (basis, options) = (&self.mint.basis, self.writer.options);
        let is_unseen = |retry: &Retry| {
            let known = self.held.known().anywhere();
            retry.is_complete && !retry.earlier.iter().any(|dot| known.covers(*dot))
        };
        if let Some(hlc) = edit.first_try.filter(|_| !basis.retry.as_ref().is_some_and(is_unseen)) {
            self.writer = Writer { hlc, is_retry: true, ..self.writer };
        }
        let (earlier, commands) = (Vec::from_iter(basis.earlier()), std::slice::from_ref(&edit.command));
        let edited = self.held.edited_after(&earlier, commands, self.writer, edit.now_ms, self.pager);
        let edited = edited.map_err(MintRefusal::Inapplicable)?;
        self.check_size(&edited.after, &self.held)?;
        let (delta, mut after) = (edited.delta(self.writer), edited.after);
        // Each field of a delta has a context. With long ones the whole key is shorter.
        let mut delta = if delta.bytes() > options.state_bytes_max { after.clone() } else { delta };
        let unseen = basis.unseen(options);
        after.cover_all(&unseen);
        delta.cover_all(&unseen);
        delta.carry_new(self.pager);
        let minted = self.minted(&after, delta, Context::empty().with(self.writer.dot));
        Ok((after, Minted { result: Some(edited.result), ..minted }))
    }

    fn minted(&self, after: &Siblings, delta: Siblings, context: Context) -> Minted {
        let (live, collection_bytes) = (after.live_count(), after.collection_bytes());
        let Writer { dot, hlc, is_retry, .. } = self.writer;
        Minted { dot, hlc: Some(hlc), is_retry, delta, context, live, result: None, collection_bytes }
    }
}

fn next_own(own: Option<OwnDots>, fresh: Option<KeyEpoch>) -> OwnDots {
    match (fresh, own) {
        (Some(epoch), _) => OwnDots { epoch, n: 1 },
        (None, Some(own)) => OwnDots { n: own.n + 1, ..own },
        (None, None) => panic!("a record without own dots is given a fresh key epoch"),
    }
}

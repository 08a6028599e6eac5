//! The versions of one key that nobody has replaced: a dotted version vector set.
//!
//! **Promise.** [`Siblings`] is a join semilattice: [`Siblings::merge`] is idempotent, commutative and associative, so
//! replicas that have merged the same writes hold the same value in whatever order they came. A version disappears only
//! because a write that had seen it came after; concurrent versions stay side by side.
//!
//! **Rules.**
//! - *Upon a write with context `c` and new dot `d`*: everything in `c` is replaced, `d` becomes live. As a delta:
//!   `context = c + d`, `live = {d}`.
//! - *Upon merging `a` and `b`*: the contexts are united; a dot stays live if it is live in both, or live in one and
//!   not covered by the other's context.
//!
//! **Invariants.** Every live dot is covered by the context. A tombstone is a live version whose body is absent: it
//! must travel like any other write, or a deleted value would come back from a replica that missed the delete. A value
//! that has expired needs no tombstone: it stays in the context, and whoever has missed it takes it from there.
//!
//! **Deviation from the source.** The literal DVVSet triple `{id, counter, [values]}` assumes that whoever holds `(i,
//! 5)` also knows `(i, 1..4)`; it can never ship a delta, and a coordinator that forgot its past silently deletes data.
//! Dots with a causal context and a cloud of exceptions carry the same meaning without that assumption.
//!
//! Two live versions with one operation id are one write, applied twice by a retry. They are *shown* as one
//! ([`Siblings::visible`]) but stored as two: dropping one inside `merge` would break associativity.
//!
//! Sources: Almeida, Baquero, Gonçalves, Preguiça, Fonte, *Scalable and Accurate Causality Tracking for Eventually
//! Consistent Stores* (DAIS'14); Almeida, Shoker, Baquero, *Delta State Replicated Data Types* (2018).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::context::{Actor, Context, DOT_BYTES, Dot};
use crate::hlc::Hlc;
use crate::ids::OpId;
use crate::limits::CONTEXT_LEN_MAX;
use crate::media_type::MediaType;
use crate::sorted::SortedMap;

/// What a write put there.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// The value's bytes.
    Value(Bytes),
    /// The key was deleted.
    Tombstone,
    /// A value that is there for a while only.
    Expiring {
        /// The value's bytes.
        value: Bytes,
        /// When it expires, in milliseconds since 1970. The same on all replicas.
        at_ms: u64,
    },
    /// A value whose writer said what kind it is.
    Typed(Box<Typed>),
}

/// A value with its media type.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Typed {
    value: Bytes,
    expires_ms: Option<u64>,
    media_type: MediaType,
}

impl Body {
    /// A value that expires at some time, or never.
    #[must_use]
    pub fn until(value: Bytes, at_ms: Option<u64>) -> Self {
        match at_ms {
            Some(at_ms) => Self::Expiring { value, at_ms },
            None => Self::Value(value),
        }
    }

    /// The same value with this media type, or with none.
    #[must_use]
    pub fn typed(self, media_type: Option<MediaType>) -> Self {
        let (Some(value), expires_ms) = (self.value().cloned(), self.expires_ms()) else { return self };
        match media_type {
            Some(media_type) => Self::Typed(Box::new(Typed { value, expires_ms, media_type })),
            None => Self::until(value, expires_ms),
        }
    }

    /// The same value, expiring at this time, or never.
    #[must_use]
    pub fn expiring(&self, at_ms: Option<u64>) -> Self {
        let body = self.value().map_or(Self::Tombstone, |value| Self::until(value.clone(), at_ms));
        body.typed(self.media_type().cloned())
    }

    /// Another value, which keeps the expiry and the media type of this one.
    #[must_use]
    pub fn holding(&self, value: Bytes) -> Self {
        Self::until(value, self.expires_ms()).typed(self.media_type().cloned())
    }

    /// What kind the value is, if its writer said so.
    #[must_use]
    pub fn media_type(&self) -> Option<&MediaType> {
        if let Self::Typed(typed) = self { Some(&typed.media_type) } else { None }
    }

    /// The value's bytes, or `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value(value) | Self::Expiring { value, .. } => Some(value),
            Self::Typed(typed) => Some(&typed.value),
            Self::Tombstone => None,
        }
    }

    /// When the value expires, in milliseconds since 1970, if it does.
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        match self {
            Self::Expiring { at_ms, .. } => Some(*at_ms),
            Self::Typed(typed) => typed.expires_ms,
            Self::Value(_) | Self::Tombstone => None,
        }
    }
}

/// One write's result: what it put, when, and for which operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The value, or that there is none.
    pub body: Body,
    /// The coordinator's hybrid clock, for display order only.
    pub hlc: Hlc,
    /// The client's operation, by which a retry finds its own write.
    pub op: Option<OpId>,
}

impl Version {
    /// The value's bytes, or `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        self.body.value()
    }

    /// Whether it is a tombstone, or expires.
    pub(crate) fn is_to_go(&self) -> bool {
        self.value().is_none() || self.body.expires_ms().is_some()
    }
}

/// The set of concurrent versions of a key, with the context of everything ever merged into it.
///
/// Copies share their memory until one of them changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Content")]
pub struct Siblings(Arc<Content>);

/// What a sibling set holds, possibly not yet validated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Content {
    context: Context,
    live: SortedMap<Dot, Version>,
}

/// A decoded set has a live version that its context does not cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a live version is not in the context")]
pub struct NotWellFormed;

impl TryFrom<Content> for Siblings {
    type Error = NotWellFormed;

    fn try_from(claimed: Content) -> Result<Self, NotWellFormed> {
        let siblings = Self(Arc::new(claimed));
        if siblings.is_well_formed() { Ok(siblings) } else { Err(NotWellFormed) }
    }
}

impl Siblings {
    /// The state of a key that was never written.
    #[must_use]
    pub fn empty() -> Self {
        Self::default()
    }

    /// The delta of one write: it replaces what `context` covers and adds `version` under `dot`, which `context` must
    /// not cover: a dot that was seen cannot be new.
    #[must_use]
    pub fn delta(context: Context, dot: Dot, version: Version) -> Self {
        Self::holding(context.with(dot), SortedMap::of(dot, version))
    }

    /// The versions of a key, put together again from its context and all that is live. None if they do not fit.
    #[must_use]
    pub fn of(context: Context, live: impl IntoIterator<Item = (Dot, Version)>) -> Option<Self> {
        Some(Self::holding(context, live.into_iter().collect())).filter(Self::is_well_formed)
    }

    fn holding(context: Context, live: SortedMap<Dot, Version>) -> Self {
        Self(Arc::new(Content { context, live }))
    }

    /// All dots ever merged in.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.0.context
    }

    /// Live versions by dot, tombstones included.
    pub fn live(&self) -> impl Iterator<Item = (Dot, &Version)> {
        self.0.live.iter().map(|(dot, version)| (*dot, version))
    }

    /// Number of live versions, tombstones included.
    #[must_use]
    pub fn live_count(&self) -> usize {
        self.0.live.len()
    }

    /// Most bytes that it takes on disk and wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// A dot, a stamp, an operation id, the length of a value and when it expires.
        const VERSION_BYTES: usize = DOT_BYTES + 70;
        let values = self.0.live.values().map(|version| {
            let media_type = version.body.media_type().map_or(0, |_| MediaType::BYTES_MAX + 2);
            VERSION_BYTES + version.value().map_or(0, Bytes::len) + media_type
        });
        values.sum::<usize>() + self.0.context.bytes()
    }

    /// The same dots and context without any value: what a writer needs to count on, not what a reader is shown.
    #[must_use]
    pub fn outline(&self) -> Self {
        let bare = |version: &Version| Version { body: Body::Tombstone, op: None, ..version.clone() };
        Self::holding(self.0.context.clone(), self.live().map(|(dot, version)| (dot, bare(version))).collect())
    }

    /// The same context without the values under some dots.
    #[must_use]
    pub fn without_values_of(&self, left_out: impl Fn(Dot) -> bool) -> Self {
        let stays = |(dot, version): &(Dot, &Version)| version.value().is_none() || !left_out(*dot);
        let live = self.live().filter(stays).map(|(dot, version)| (dot, version.clone()));
        Self::holding(self.0.context.clone(), live.collect())
    }

    /// The same with values that never expire. Only a planted bug wants that.
    pub(crate) fn without_expiry(&self) -> Self {
        let body = |version: &Version| version.value().cloned().map_or(Body::Tombstone, Body::Value);
        let live = self.live().map(|(dot, version)| (dot, Version { body: body(version), ..version.clone() }));
        Self::holding(self.0.context.clone(), live.collect())
    }

    /// Whether a value is live.
    #[must_use]
    pub fn has_value(&self) -> bool {
        self.live().any(|(_, version)| version.value().is_some())
    }

    /// When the first of its values expires, in milliseconds since 1970.
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        self.live().filter_map(|(_, version)| version.body.expires_ms()).min()
    }

    /// Whether a value has expired at this time.
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Takes out the values that have expired, as if something had replaced them: whoever merges this loses them too,
    /// and nothing that they had replaced comes back.
    pub fn expire(&mut self, now_ms: u64) {
        if self.has_expired(now_ms) {
            let is_there = |version: &Version| version.body.expires_ms().is_none_or(|at_ms| at_ms > now_ms);
            Arc::make_mut(&mut self.0).live.retain(|_, version| is_there(version));
        }
    }

    /// True when nothing was ever written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.context.is_empty()
    }

    /// Number of live versions that a write with `context` would leave beside itself.
    #[must_use]
    pub fn concurrent_with(&self, context: &Context) -> usize {
        self.0.live.keys().filter(|dot| !context.covers(**dot)).count()
    }

    /// True when every live version was made by a chain.
    #[must_use]
    pub fn is_of_chain(&self) -> bool {
        self.0.live.keys().all(|dot| matches!(dot.actor, Actor::Chain(_)))
    }

    /// The lowest live dot that carries operation `op`.
    #[must_use]
    pub fn dot_of(&self, op: &OpId) -> Option<Dot> {
        self.live().find(|(_, version)| version.op.as_ref() == Some(op)).map(|(dot, _)| dot)
    }

    /// The context for the client of the write with the live dot `dot`: everything but the other live
    /// versions.
    ///
    /// The result is causally closed: a dot whose write had seen one of the removed versions would have replaced it.
    /// But if that took more than [`CONTEXT_LEN_MAX`] entries, it is `dot` alone. A replica that missed this write and
    /// takes the next one of its client then shows what both have replaced, until it gets this one too.
    #[must_use]
    pub fn context_of(&self, dot: Dot) -> Context {
        let mut others = self.0.live.keys().filter(|other| **other != dot);
        let told = others.try_fold(self.0.context.clone(), |context, other| {
            let exceptions = context.highest(other.actor) - other.n;
            let is_short = exceptions.saturating_add(context.len() as u64) <= CONTEXT_LEN_MAX as u64;
            is_short.then(|| context.without(*other))
        });
        told.unwrap_or_else(|| Context::empty().with(dot))
    }

    /// The values to show, in the order of their clocks: tombstones hidden, one version per operation (its lowest dot).
    #[must_use]
    pub fn visible(&self) -> Vec<(Dot, &Version)> {
        let mut seen = BTreeSet::new();
        let mut shown: Vec<_> = self
            .live()
            .filter(|(_, version)| version.value().is_some())
            .filter(|(_, version)| self.live_count() == 1 || version.op.is_none_or(|op| seen.insert(op)))
            .collect();
        shown.sort_by_key(|(dot, version)| (version.hlc, *dot));
        shown
    }

    /// Adds a dot that no version has: seen, and replaced already.
    pub(crate) fn cover(&mut self, dot: Dot) {
        Arc::make_mut(&mut self.0).context.insert(dot);
    }

    /// The same live versions with a context that knows nothing of `actor`, of which none may be live.
    pub(crate) fn forgetting(&self, actor: Actor) -> Self {
        Self::holding(self.0.context.clone().forgetting(actor), self.0.live.clone())
    }

    /// Merges `other` in; returns true when that changed anything.
    pub fn merge(&mut self, other: &Self) -> bool {
        if Arc::ptr_eq(&self.0, &other.0) || self.0.contains(&other.0) {
            return false;
        }
        if self.0.is_replaced_by(&other.0) {
            *self = other.clone();
        } else {
            Arc::make_mut(&mut self.0).merge(&other.0);
        }
        assert!(self.0.live.keys().all(|dot| self.0.context.covers(*dot)), "a live dot is in the context");
        true
    }

    /// The merge of two states.
    #[must_use]
    pub fn merged(mut self, other: &Self) -> Self {
        self.merge(other);
        self
    }

    /// Whether every live dot is covered by the context: false only for a state that no honest replica can send.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        self.0.live.keys().all(|dot| dot.n > 0 && self.0.context.covers(*dot))
    }
}

impl Content {
    /// Whether merging `other` in changes nothing.
    fn contains(&self, other: &Self) -> bool {
        self.context.includes(&other.context) && self.live.keys().all(|dot| !other.has_replaced(dot))
    }

    /// Whether merging `other` in leaves what `other` holds and nothing else, with every version of it new here.
    fn is_replaced_by(&self, other: &Self) -> bool {
        other.context.includes(&self.context) && other.live.keys().all(|dot| !self.context.covers(*dot))
    }

    /// Whether a version was seen and is live no more.
    fn has_replaced(&self, dot: &Dot) -> bool {
        self.context.covers(*dot) && self.live.get(dot).is_none()
    }

    fn merge(&mut self, other: &Self) {
        self.live.retain(|dot, _| !other.has_replaced(dot));
        for (dot, version) in other.live.iter() {
            if !self.context.covers(*dot) {
                self.live.insert(*dot, version.clone());
            }
        }
        self.context.merge(&other.context);
    }
}

#[cfg(test)]
mod tests;

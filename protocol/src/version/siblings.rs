//! Siblings: the versions of one key that no write has replaced, as a dotted version vector set.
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
//! must travel like any other write, or a deleted value would come back from a replica that missed the delete. An
//! expired value needs no tombstone: its dot stays in the context, from which other replicas learn that it is gone.
//!
//! **Deviation from the source.** The literal DVVSet triple `{id, counter, [values]}` assumes that a node with `(i, 5)`
//! also knows `(i, 1..4)`; it can never ship a delta, and a coordinator that forgot its past silently deletes data.
//! Dots with a causal context and a cloud of exceptions carry the same meaning without that assumption.
//!
//! Hashes, sets, sorted sets, lists and counters lie beside the versions, under the same context: `crdt.rs` says how
//! they merge, `edit.rs` how they change. A reader sees each as one more version. The entries of a large one lie in
//! pages: see `paged.rs`.
//!
//! Of the values that blind puts have left, readers get only the newest: see `blind.rs`.
//!
//! Two live versions with one operation id are one write, applied twice by a retry. They are *shown* as one
//! ([`Siblings::visible`]) but stored as two: dropping one inside `merge` would break associativity.
//!
//! Sources: Almeida, Baquero, Gonçalves, Preguiça, Fonte, *Scalable and Accurate Causality Tracking for Eventually
//! Consistent Stores* (DAIS'14); Almeida, Shoker, Baquero, *Delta State Replicated Data Types* (2018).

mod blind;
mod crdt;
mod digest;
mod edit;
mod encoding;
mod forest;
mod hidden;
mod join;
mod paged;
mod read;
mod summary;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

pub use self::crdt::{Known, Place};
use self::crdt::{Places, Stamp, collection};
pub use self::edit::{Edited, Writer};
pub use self::join::{Join, Joined};
use self::paged::Paged;
use crate::api::collection::{Kind, Outline};
use crate::api::media_type::MediaType;
use crate::ids::OpId;
use crate::limits::CONTEXT_LEN_MAX;
use crate::pages::DotRole;
use crate::version::context::{Actor, Context, DOT_BYTES, Dot};
use crate::version::hlc::Hlc;
use crate::version::sorted::SortedMap;
use crate::{Defect, Options};

/// The content of a version: a value or a tombstone.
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
        /// When the value expires, in milliseconds since 1970. This time is the same on all replicas.
        at_ms: u64,
    },
    /// A value with a media type.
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

    /// Returns the body with this media type, or with none.
    #[must_use]
    pub fn typed(self, media_type: Option<MediaType>) -> Self {
        let (Some(value), expires_ms) = (self.value().cloned(), self.expires_ms()) else { return self };
        match media_type {
            Some(media_type) => Self::Typed(Box::new(Typed { value, expires_ms, media_type })),
            None => Self::until(value, expires_ms),
        }
    }

    /// Returns the body with its expiry set to `at_ms`, or to never.
    #[must_use]
    pub fn expiring(&self, at_ms: Option<u64>) -> Self {
        let body = self.value().map_or(Self::Tombstone, |value| Self::until(value.clone(), at_ms));
        body.typed(self.media_type().cloned())
    }

    /// Returns a body with another value, and with the expiry and the media type of this body.
    #[must_use]
    pub fn holding(&self, value: Bytes) -> Self {
        Self::until(value, self.expires_ms()).typed(self.media_type().cloned())
    }

    /// Returns the value's media type, if the writer gave one.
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

    /// Returns when the value expires, in milliseconds since 1970, if it expires.
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        match self {
            Self::Expiring { at_ms, .. } => Some(*at_ms),
            Self::Typed(typed) => typed.expires_ms,
            Self::Value(_) | Self::Tombstone => None,
        }
    }
}

/// The version that one write created: its body, its time, and its operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(from = "encoding::DecodedVersion")]
pub struct Version {
    /// The value, or that there is none.
    pub body: Body,
    /// The coordinator's hybrid clock. It orders siblings, and chooses among the values of blind puts.
    pub hlc: Hlc,
    /// The client's operation, by which a retry finds its own write.
    pub op: Option<OpId>,
    /// Whether a put without a context wrote the version, so that a newer such put overwrites it. Since cluster version
    /// 22.
    pub is_blind: bool,
}

impl Version {
    /// The value's bytes, or `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        self.body.value()
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        self.body.expires_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }
}

/// The set of concurrent versions of a key, with the context of everything ever merged into it.
///
/// Clones of a sibling set share their memory until one clone changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Content")]
pub struct Siblings(Arc<Content>);

/// The content of a sibling set, possibly not yet validated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(from = "encoding::Decoded")]
struct Content {
    known: Known,
    live: SortedMap<Dot, Version>,
    places: Places,
    /// The collection entries that lie in pages. If this is set, `places` has no entries of collections.
    paged: Option<Box<Paged>>,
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
        let (known, live) = (context.with(dot).into(), SortedMap::of(dot, version));
        Self(Arc::new(Content { known, live, ..Content::default() }))
    }

    /// Returns the set without its versions. Never merge the result: it says that the versions were replaced.
    #[must_use]
    pub fn without_versions(&self) -> Self {
        self.with_live([])
    }

    /// Reassembles a set that [`Siblings::without_versions`] has taken apart. Returns `None` if the versions do not fit
    /// the set.
    #[must_use]
    pub fn with_versions(&self, live: impl IntoIterator<Item = (Dot, Version)>) -> Option<Self> {
        Some(self.with_live(live)).filter(Self::is_well_formed)
    }

    fn with_live(&self, live: impl IntoIterator<Item = (Dot, Version)>) -> Self {
        let Content { known, places, paged, .. } = &*self.0;
        Self(Arc::new(Content {
            known: known.clone(),
            live: live.into_iter().collect(),
            places: places.clone(),
            paged: paged.clone(),
        }))
    }

    /// Returns the context: all dots ever merged into the set.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.0.known.seen
    }

    /// Returns the context, and the dots that single CRDT fields have seen beyond the context.
    #[must_use]
    pub fn known(&self) -> &Known {
        &self.0.known
    }

    /// Whether the set has nothing but versions: no entry of a collection, no count, and no trace of either.
    #[must_use]
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.0.places.is_empty() && self.0.known.ahead.is_empty() && self.0.paged.is_none()
    }

    /// Returns the dots of the entries and counts that the set holds beside versions. For entries in pages, only the
    /// first and the last dot of each actor are returned.
    pub fn item_dots(&self) -> impl Iterator<Item = Dot> {
        self.0.places.iter().map(|(_, (dot, _), _)| *dot).chain(self.paged_dots(|_| true))
    }

    fn paged_dots(&self, has: fn(DotRole) -> bool) -> impl Iterator<Item = Dot> {
        let ranges =
            self.0.paged.as_ref().map_or(Vec::new(), |paged| paged.dot_ranges().filter(|it| has(it.role)).collect());
        ranges.into_iter().flat_map(|it| [it.first, it.last].map(|n| Dot { actor: it.actor, n }))
    }

    /// Returns the dots of the set's values, entries, counts and expiry dates: of everything except removals. For
    /// entries in pages, only the first and the last dot of each actor are returned.
    pub fn value_dots(&self) -> impl Iterator<Item = Dot> {
        let versions = self.live().filter(|(_, version)| version.value().is_some()).map(|(dot, _)| dot);
        versions
            .chain(self.0.places.iter().filter_map(|(_, (dot, _), item)| item.hlc().map(|_| *dot)))
            .chain(self.paged_dots(|role| role == DotRole::Value))
    }

    /// Returns the stamps of the set's versions, and of its newest entry or count.
    pub fn stamps(&self) -> impl Iterator<Item = Hlc> {
        let of_items = if self.is_plain() { None } else { self.0.shown().map(|(_, (hlc, _))| hlc).max() };
        self.live().map(|(_, version)| version.hlc).chain(of_items)
    }

    /// Returns the stamp for a write that comes after everything in this set, when the coordinator's clock shows `hlc`.
    #[must_use]
    pub fn stamp_after(&self, hlc: Hlc, options: Options) -> Hlc {
        let follows_versions = !options.has(Defect::StampedByClockAlone);
        self.stamps().filter(|_| follows_versions).map(|it| Hlc(it.0.saturating_add(1))).fold(hlc, Hlc::max)
    }

    /// Returns the size of the set's collection in bytes, including the notes of removed counts.
    #[must_use]
    pub fn collection_bytes(&self) -> usize {
        if self.is_plain() {
            return 0;
        }
        self.0.places.size().saturating_add(self.0.paged.as_ref().map_or(0, |paged| paged.collection_bytes() as usize))
    }

    /// Returns the size of the collection's entries in bytes. The size is the same inline and in pages, except that the
    /// notes of removed counts count only in pages.
    #[must_use]
    pub fn entry_bytes(&self) -> usize {
        let inline = self.0.places.iter().filter(|(place, _, item)| place.kind().is_some() && item.hlc().is_some());
        let paged = self.0.paged.as_ref().map_or(0, |paged| paged.collection_bytes() as usize);
        inline.map(|(place, _, item)| place.size_with(b"") + item.text_bytes()).fold(paged, usize::saturating_add)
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

    /// The number of its live versions and inline fields.
    #[must_use]
    pub fn items(&self) -> usize {
        self.0.live.len() + self.0.places.0.len() + self.0.known.ahead.len()
    }

    /// Returns the most bytes that the set takes on disk and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The overhead of one version: a dot, a stamp, an operation id, the length of the value and its expiry.
        const VERSION_BYTES: usize = DOT_BYTES + 71;
        let values = self.0.live.values().map(|version| {
            let media_type = version.body.media_type().map_or(0, |_| MediaType::BYTES_MAX + 2);
            VERSION_BYTES + version.value().map_or(0, Bytes::len) + media_type
        });
        let paged = || self.0.paged.as_ref().map_or(0, |paged| paged.bytes() + self.carried_bytes());
        let rest = if self.is_plain() {
            self.context().bytes()
        } else {
            paged() + self.0.known.bytes() + self.0.places.bytes()
        };
        values.sum::<usize>() + rest + 6
    }

    /// Returns the set's dots and context without any value. A writer needs this outline to go on counting; it is not
    /// for showing to a reader.
    #[must_use]
    pub fn outline(&self) -> Self {
        let bare = |version: &Version| Version { body: Body::Tombstone, op: None, ..version.clone() };
        let live = self.live().map(|(dot, version)| (dot, bare(version))).collect();
        Self(Arc::new(Content { known: self.0.known.clone(), live, ..Content::default() }))
    }

    /// Returns the set with the same context, but without the values whose dots are `left_out`. `paged` has the dots of
    /// the values to drop from pages.
    #[must_use]
    pub fn without_values_of(&self, left_out: impl Fn(Dot) -> bool, paged: &Context) -> Self {
        let stays = |(dot, version): &(Dot, &Version)| version.value().is_none() || !left_out(*dot);
        let mut left = self.with_live(self.live().filter(stays).map(|(dot, version)| (dot, version.clone())));
        Arc::make_mut(&mut left.0).places.retain(|_, (dot, _), item| item.hlc().is_none() || !left_out(*dot));
        Arc::make_mut(&mut left.0).drop_paged(paged);
        left
    }

    /// Whether a value is live that has not expired at this time.
    #[must_use]
    pub fn has_value_at(&self, now_ms: u64) -> bool {
        let has_item = || {
            let has_expired = self.0.expired(now_ms);
            self.0.shown().any(|(kind, _)| !has_expired(&Place::expiring_with(kind)))
        };
        self.0.values().any(|(_, version)| !version.has_expired(now_ms)) || has_item()
    }

    /// Whether a value is live.
    #[must_use]
    pub fn has_value(&self) -> bool {
        self.live().any(|(_, version)| version.value().is_some()) || self.0.shown().next().is_some()
    }

    /// Whether two sets have the same values, entries and counts. Their tombstones and contexts may differ.
    pub(crate) fn has_values_of(&self, other: &Self) -> bool {
        self.value_dots().eq(other.value_dots()) && self.0.places == other.0.places && self.0.paged == other.0.paged
    }

    /// Returns when the first of the set's values expires, in milliseconds since 1970.
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        self.live().filter_map(|(_, version)| version.body.expires_ms()).chain(self.0.collection_expires_ms()).min()
    }

    /// Returns the latest expiry among the set's values that expire at all, and are not overwritten.
    #[must_use]
    pub fn last_expires_ms(&self) -> Option<u64> {
        self.0.values().filter_map(|(_, version)| version.body.expires_ms()).chain(self.0.collection_expires_ms()).max()
    }

    /// Whether a value has expired at this time.
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Removes expired values as if a write had replaced them. A replica that merges this state drops them too, and
    /// nothing that they had replaced comes back. A set that is not settled stays as it is.
    pub fn expire(&mut self, now_ms: u64) {
        if self.has_expired(now_ms) && self.is_settled() {
            let (has_expired, content) = (self.0.expired(now_ms), Arc::make_mut(&mut self.0));
            let newest = content.newest_value();
            content.places.retain(|place, _, _| !has_expired(place));
            content.paged.take_if(|_| has_expired(&Place::Expiry));
            content.drop_expired_values(now_ms);
            if let Some((_, stamp @ (_, dot))) = newest.filter(|(_, (_, dot))| content.knows(dot)) {
                content.keep_hidden(stamp, dot);
            }
        }
    }

    /// Whether nothing was ever written to the key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.context().is_empty()
    }

    /// Number of live versions that a write with `context` would leave beside itself.
    #[must_use]
    pub fn concurrent_with(&self, context: &Context) -> usize {
        self.0.live.keys().filter(|dot| !context.covers(**dot)).count()
    }

    /// Whether Paxos wrote all live versions and items.
    #[must_use]
    pub fn is_written_by_paxos(&self) -> bool {
        self.0.live.keys().copied().chain(self.item_dots()).all(|dot| matches!(dot.actor, Actor::Chain(_)))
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
    /// But if that took more than [`CONTEXT_LEN_MAX`] entries, or the key is not plain, it is `dot` alone. A replica
    /// that missed this write and takes the next one of its client then shows what both have replaced, until it gets
    /// this one too.
    #[must_use]
    pub fn context_of(&self, dot: Dot) -> Context {
        let mut others = self.0.live.keys().filter(|other| **other != dot);
        let without_others = others.try_fold(self.context().clone(), |context, other| {
            let exceptions = context.highest(other.actor).saturating_sub(other.n);
            let is_short = exceptions.saturating_add(context.len() as u64) <= CONTEXT_LEN_MAX as u64;
            is_short.then(|| context.without(*other))
        });
        without_others.filter(|_| self.is_plain()).unwrap_or_else(|| Context::empty().with(dot))
    }

    /// The values to show, in the order of their clocks: no tombstones, one version per operation (its lowest dot), and
    /// only the newest blind put.
    /// Counts are added to the newest. A collection is one value, with the dot and time of its newest entry.
    /// One in pages is its outline; [`Siblings::whole`] loads it.
    #[must_use]
    pub fn visible(&self) -> SmallVec<(Dot, Cow<'_, Version>), 1> {
        self.shown(false)
    }

    /// Returns the values to show, like `visible`. With `outlines`, an inline collection is shown as its outline too.
    #[must_use]
    pub fn shown(&self, outlines: bool) -> SmallVec<(Dot, Cow<'_, Version>), 1> {
        if let Some((dot, version)) = self.only_value() {
            return SmallVec::from([(dot, Cow::Borrowed(version))]);
        }
        let mut shown: SmallVec<_, 1> =
            self.0.versions().into_iter().map(|(dot, it)| (dot, Cow::Borrowed(it))).collect();
        let places = &self.0.places;
        for (kind, mut stamp) in self.0.newest() {
            let body = match kind {
                Some(kind) => self.0.collection(kind, outlines).expiring(self.0.collection_expires_ms()),
                // The counter comes first, so `shown` holds only plain versions so far.
                None => {
                    let newest = shown.pop().inspect(|(dot, version)| stamp = stamp.max((version.hlc, *dot)));
                    let body = newest.as_ref().map_or(&Body::Tombstone, |(_, version)| &version.body);
                    body.holding(places.text(&Place::Value, body.value()).unwrap_or_default())
                }
            };
            shown.push((stamp.1, Cow::Owned(Version { body, hlc: stamp.0, op: None, is_blind: false })));
        }
        shown.sort_by_key(|(dot, version)| (version.hlc, *dot));
        shown
    }

    /// Returns the last of the visible values, or a tombstone if there is none, and the number of visible values.
    #[must_use]
    pub fn newest(&self, outlines: bool) -> (Body, usize) {
        if let Some((_, version)) = self.only_value() {
            return (version.body.clone(), 1);
        }
        let shown = self.shown(outlines);
        (shown.last().map_or(Body::Tombstone, |(_, version)| version.body.clone()), shown.len())
    }

    /// Returns the set's value, if the set holds one value and nothing else.
    fn only_value(&self) -> Option<(Dot, &Version)> {
        self.live().next().filter(|(_, version)| self.live_count() == 1 && self.is_plain() && version.value().is_some())
    }

    /// Adds a dot that no version has: seen, and replaced already.
    pub(crate) fn cover(&mut self, dot: Dot) {
        Arc::make_mut(&mut self.0).known.insert(dot);
    }

    /// Adds all dots of a context as seen. Versions that the set holds stay.
    pub(crate) fn cover_all(&mut self, dots: &Context) {
        if !self.context().includes(dots) {
            Arc::make_mut(&mut self.0).known.merge(&dots.clone().into());
        }
    }

    /// Adds a dot and all earlier dots of the same actor as seen. Versions that the set holds stay.
    pub(crate) fn cover_up_to(&mut self, dot: Dot) {
        let known = &mut Arc::make_mut(&mut self.0).known;
        known.seen.insert_up_to(dot);
        known.normalize();
    }

    /// Merges `other` in; returns true when that changed anything.
    pub fn merge(&mut self, other: &Self) -> bool {
        if self.is_paged() || other.is_paged() {
            return self != other && self.merge_paged(other);
        }
        if self.is_plain() && other.is_plain() && self.0.is_overwritten_by(&other.0) {
            *self = other.clone();
            return true;
        }
        if Arc::ptr_eq(&self.0, &other.0) || self.0.contains(&other.0) {
            return false;
        }
        if self.0.is_replaced_by(&other.0) {
            *self = other.clone();
        } else {
            Arc::make_mut(&mut self.0).merge(&other.0);
        }
        assert!(self.0.live.keys().all(|dot| self.0.knows(dot)), "a live dot is in the context");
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
        let Content { known, live, places, paged } = &*self.0;
        live.keys().all(|dot| dot.n > 0 && self.0.knows(dot))
            && paged.as_ref().is_none_or(|it| it.is_well_formed() && places.0.keys().all(|it| it.kind().is_none()))
            && places.0.values().all(|items| !items.is_empty())
            && places.iter().all(|(place, (dot, _), _)| dot.n > 0 && known.covers(place, *dot))
    }
}

impl Content {
    /// Whether a version was seen.
    fn knows(&self, dot: &Dot) -> bool {
        self.known.covers(&Place::Value, *dot)
    }

    /// Whether a version was seen and is live no more.
    fn has_replaced(&self, dot: &Dot) -> bool {
        self.knows(dot) && self.live.get(dot).is_none()
    }

    /// Whether this content has seen an item of `other`, and no longer holds that item.
    fn has_removed_of(&self, other: &Self) -> bool {
        !other.places.is_empty()
            && other.places.not_in(&self.places).any(|(place, (dot, _), _)| self.known.covers(place, *dot))
    }

    /// Whether merging `other` in changes nothing.
    fn contains(&self, other: &Self) -> bool {
        self.known.includes(&other.known)
            && self.live.keys().all(|dot| !other.has_replaced(dot))
            && !other.has_removed_of(self)
    }

    /// Whether merging `other` in leaves what `other` holds and nothing else.
    fn is_replaced_by(&self, other: &Self) -> bool {
        let is_taken = |(dot, version)| !self.knows(dot) || self.live.get(dot) == Some(version);
        other.known.includes(&self.known) && other.live.iter().all(is_taken) && !self.has_removed_of(other)
    }

    /// The usual case of that, between plain sets: `other` is one new write, which has seen all of this.
    fn is_overwritten_by(&self, other: &Self) -> bool {
        other.live.len() == 1
            && other.live.keys().all(|dot| !self.known.seen.covers(*dot))
            && other.known.seen.includes(&self.known.seen)
    }

    fn merge(&mut self, other: &Self) {
        self.live.retain(|dot, _| !other.has_replaced(dot));
        for (dot, version) in other.live.iter() {
            if !self.knows(dot) {
                self.live.insert(*dot, version.clone());
            }
        }
        self.places.merge(&self.known, (&other.places, &other.known));
        self.known.merge(&other.known);
    }

    /// The [values](Self::values), oldest first, one per operation.
    fn versions(&self) -> SmallVec<(Dot, &Version), 1> {
        let mut seen = BTreeSet::new();
        let mut versions: SmallVec<_, 1> = (self.values())
            .filter(|(_, version)| self.live.len() == 1 || version.op.is_none_or(|op| seen.insert(op)))
            .collect();
        versions.sort_by_key(|(dot, version)| (version.hlc, *dot));
        versions
    }

    /// Items that make up values, among them the newest of the counter and of each kind of collection.
    fn shown(&self) -> impl Iterator<Item = (Option<Kind>, Stamp)> {
        self.places.shown().chain(self.paged.as_ref().map_or(Vec::new(), |paged| paged.shown().collect()))
    }

    /// The newest item of the counter, and then that of each kind of collection.
    fn newest(&self) -> Vec<(Option<Kind>, Stamp)> {
        let mut newest: Vec<(Option<Kind>, Stamp)> = Vec::new();
        for (kind, stamp) in self.shown() {
            match newest.iter_mut().find(|(other, _)| *other == kind) {
                Some((_, latest)) => *latest = stamp.max(*latest),
                None => newest.push((kind, stamp)),
            }
        }
        newest
    }

    /// A collection as one value.
    fn collection(&self, kind: Kind, is_outline: bool) -> Body {
        if is_outline && self.paged.is_none() {
            let (entries, bytes) = (self.places.count(kind), self.places.size());
            return Outline { kind, entries: entries as u64, bytes: bytes as u64, digest: self.known.seen.dots() }
                .body();
        }
        let Some(paged) = &self.paged else { return collection(kind, self.places.entries(kind)).body() };
        let root = paged.forests().flat_map(|forest| &forest.0).find(|root| root.tree == kind as u8);
        let (entries, bytes, digest) =
            root.map_or((0, 0, 0), |it| (it.summary.count, it.summary.bytes, it.id.0 as u64));
        Outline { kind, entries, bytes, digest }.body()
    }

    /// Returns the kind of the newest value, if there is a value: a collection of some kind, or plain.
    fn kind(&self) -> Option<Option<Kind>> {
        self.newest_value().filter(|_| !self.is_hidden()).map(|(kind, _)| kind)
    }

    /// The kind and the stamp of the newest value, hidden or not.
    fn newest_value(&self) -> Option<(Option<Kind>, Stamp)> {
        let plain = self.versions().pop().map(|(dot, version)| (None, (version.hlc, dot)));
        self.shown().chain(plain).max_by_key(|(_, stamp)| *stamp)
    }

    /// Returns when the collection expires. An expiry time does not hold if the key was replaced after the time was
    /// set, and has received entries since.
    #[inline]
    fn collection_expires_ms(&self) -> Option<u64> {
        self.places.0.get(&Place::Expiry)?;
        let is_followed = |hlc: &Hlc| self.shown().any(|(_, (written, _))| written >= *hlc);
        self.places
            .expires_ms(self.live.values().map(|version| version.hlc).filter(is_followed).max().unwrap_or(Hlc(0)))
    }

    /// Returns a test for the fields whose items have expired. Counts expire with the value that they are added to.
    fn expired(&self, now_ms: u64) -> impl Fn(&Place) -> bool + use<> {
        let is_counted = self.places.0.contains_key(&Place::Value);
        let counter = is_counted && self.versions().pop().is_some_and(|(_, newest)| newest.has_expired(now_ms));
        let collection = self.collection_expires_ms().is_some_and(|at_ms| at_ms <= now_ms);
        move |place| if *place == Place::Value { counter } else { collection }
    }
}

#[cfg(test)]
mod tests;

//! Paged collections: the sibling set of a large collection holds only the roots of page trees. The entries lie in the
//! pages of those trees, the [forest](super::forest).
//!
//! Merging two such sets may need pages that are not in memory. So a merge can be left unfinished, and is completed
//! (*settled*) later.
//!
//! **Promise.** Such a set is a value like any other: replicas compare, merge, propose and store it by the same rules.
//!
//! **Rules.**
//! - *Upon merging* with a version that has seen strictly more: take its entries. Every removal has a dot, so that
//!   version has all removals. A put with a [partial](crate::replica::Seen::Partial) context keeps that true. Purges
//!   take no dot, so the merge also checks the dot ranges of both versions.
//! - *Upon any other merge*: keep both versions as *layers*. That reads no page, and so cannot fail or wait.
//! - *Upon settling*: [join](super::join) the layers. Then the entries lie inline if they are few, and otherwise in
//!   pages. So equal entries have one form. A node settles a set before it stores, edits or shows it.
//!
//! The sizes and times of a set that is not settled are upper bounds.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::crdt::{Known, Places, Stamp};
use super::forest::Forest;
use super::join::{join, join_since};
use super::{Content, Siblings};
use crate::api::collection::Kind;
use crate::defect::Defect;
use crate::limits::COLLECTION_BYTES_MAX;
use crate::pages::{DotRange, DotRole, Page, PageId, Pager, Root, Shape};
use crate::version::context::{Actor, Context, DOT_BYTES, Dot};

/// The entries of a sibling set that has none inline.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub(super) struct Paged {
    pub(super) form: Form,
    /// New pages that travel with the sibling set, so that the receiver need not fetch them. These pages are no part of
    /// the set's value.
    carried: Vec<Arc<Page>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Form {
    Settled(Forest),
    /// The merge of these layers, without the values whose dots are in the context.
    Layers(Vec<Layer>, Context),
}

/// The entries of one settled version, inline or in pages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Layer {
    pub(super) known: Known,
    /// The dots of its plain versions.
    pub(super) versions: Vec<Dot>,
    pub(super) inline: Places,
    pub(super) paged: Forest,
}

impl PartialEq for Paged {
    fn eq(&self, other: &Self) -> bool {
        self.form == other.form
    }
}

impl Hash for Paged {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.form.hash(hasher);
    }
}

impl Layer {
    pub(super) fn forest(&self, pager: &Pager<'_>) -> Forest {
        if self.inline.is_empty() { self.paged.clone() } else { Forest::of(&self.inline, pager) }
    }

    /// Returns the number of the layer's entries, and their bytes.
    pub(super) fn size(&self) -> (u64, u64) {
        self.paged.size().max(self.inline.entries_size())
    }

    /// Whether merging `other` into this layer leaves the layer's entries as they are.
    fn contains(&self, other: &Self) -> bool {
        // A replica that has not written a record since its upgrade holds the same entries inline.
        let is_same = || (self.paged == other.paged || other.paged.0.is_empty()) && self.size() == other.size();
        self.known.includes(&other.known) && (self.known != other.known || is_same()) && !other.has_removed_of(self)
    }

    /// Whether this layer has seen a value in the pages of `other`, and the dot ranges show that the layer no longer
    /// holds that value.
    fn has_removed_of(&self, other: &Self) -> bool {
        let values = |it: &&DotRange| it.role == DotRole::Value;
        let may_hold =
            |dot: Dot| self.dot_ranges().any(|it| it.actor == dot.actor && (it.first..=it.last).contains(&dot.n));
        let mut ends = other
            .paged
            .dot_ranges()
            .filter(values)
            .flat_map(|it| [it.first, it.last].map(|n| Dot { actor: it.actor, n }));
        ends.any(|dot| self.known.seen.covers(dot) && !may_hold(dot))
    }

    fn dot_ranges(&self) -> impl Iterator<Item = DotRange> {
        let inline = self.inline.iter().map(|(_, (dot, _), item)| {
            let role = if item.hlc().is_some() { DotRole::Value } else { DotRole::Removal };
            DotRange { role, actor: dot.actor, first: dot.n, last: dot.n }
        });
        self.paged.dot_ranges().copied().chain(inline)
    }
}

impl Paged {
    pub(super) fn of(form: Form) -> Option<Box<Self>> {
        Some(Box::new(Self { form, carried: Vec::new() }))
    }

    fn layers(&self) -> &[Layer] {
        if let Form::Layers(layers, _) = &self.form { layers } else { &[] }
    }

    pub(super) fn forest(&self) -> Option<&Forest> {
        if let Form::Settled(forest) = &self.form { Some(forest) } else { None }
    }

    pub(super) fn forests(&self) -> impl Iterator<Item = &Forest> {
        self.forest().into_iter().chain(self.layers().iter().map(|layer| &layer.paged))
    }

    /// Returns some items that readers see, among them the newest item of each kind.
    pub(super) fn shown(&self) -> impl Iterator<Item = (Option<Kind>, Stamp)> {
        let newest = self.forests().flat_map(Forest::kinds).filter_map(|(kind, it)| Some((Some(kind), it.newest?)));
        newest.chain(self.layers().iter().flat_map(|layer| layer.inline.shown()))
    }

    pub(super) fn dot_ranges(&self) -> impl Iterator<Item = DotRange> {
        let settled = self.forest().into_iter().flat_map(Forest::dot_ranges).copied();
        settled.chain(self.layers().iter().flat_map(Layer::dot_ranges))
    }

    pub(super) fn collection_bytes(&self) -> u64 {
        let sizes = self.forest().map(Forest::size).into_iter().chain(self.layers().iter().map(Layer::size));
        sizes.map(|(_, bytes)| bytes).fold(0, u64::saturating_add)
    }

    /// Returns the most bytes that the paged part takes on disk and on the wire, without the carried pages.
    pub(super) fn bytes(&self) -> usize {
        let roots = self.forests().flat_map(|it| &it.0).map(|root| PageId::BYTES + root.summary.encoded_bytes());
        let layers =
            self.layers().iter().map(|it| it.known.bytes() + it.inline.bytes() + it.versions.len() * DOT_BYTES);
        roots.chain(layers).sum::<usize>() + self.dropped().bytes()
    }

    fn dropped(&self) -> Context {
        if let Form::Layers(_, dropped) = &self.form { dropped.clone() } else { Context::empty() }
    }

    pub(super) fn is_well_formed(&self) -> bool {
        let is_range = |it: DotRange| 0 < it.first && it.first <= it.last;
        self.forests().next().is_some() && self.dot_ranges().all(is_range)
    }
}

impl Content {
    pub(super) fn forest(&self) -> Option<&Forest> {
        self.paged.as_ref().map(|paged| paged.forest().expect("the caller has settled it"))
    }

    pub(super) fn layers(&self) -> Vec<Layer> {
        let paged = match self.paged.as_ref().map(|paged| &paged.form) {
            Some(Form::Layers(layers, _)) => return layers.clone(),
            Some(Form::Settled(forest)) => forest.clone(),
            None => Forest::default(),
        };
        let (known, versions) = (self.known.clone(), self.live.keys().copied().collect());
        vec![Layer { known, versions, inline: self.places.only(true), paged }]
    }

    /// Returns the content without the entries of collections.
    fn head(&self) -> Self {
        Self { known: self.known.clone(), live: self.live.clone(), places: self.places.only(false), paged: None }
    }

    /// Takes out the paged values under some dots.
    pub(super) fn drop_paged(&mut self, dots: &Context) {
        let Some(paged) = &self.paged else { return };
        let (dropped, carried) = (paged.dropped().merged(dots), paged.carried.clone());
        self.paged = Some(Box::new(Paged { form: Form::Layers(self.layers(), dropped), carried }));
    }
}

impl Siblings {
    /// Whether the set's entries lie in pages.
    #[must_use]
    pub fn is_paged(&self) -> bool {
        self.0.paged.is_some()
    }

    /// Whether the set is settled. False for a merge whose entries are not joined yet.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.0.paged.as_ref().is_none_or(|paged| paged.forest().is_some())
    }

    /// Whether a merge with `other` needs no pages.
    #[must_use]
    pub fn merges_at_once(&self, other: &Self) -> bool {
        !(self.is_paged() || other.is_paged()) || self.clone().merged(other).is_settled()
    }

    /// Returns the dots that paged values may have, within the first and last numbers that `spans` gives for each
    /// actor.
    pub fn paged_values_in<I: Iterator<Item = (u64, u64)>>(&self, spans: impl Fn(Actor) -> I) -> Context {
        let mut dots = Context::empty();
        for held in self.0.paged.iter().flat_map(|it| it.dot_ranges()).filter(|it| it.role == DotRole::Value) {
            let dot = |n| Dot { actor: held.actor, n };
            for (first, last) in spans(held.actor).filter(|(_, last)| *last >= held.first) {
                match first {
                    ..=1 => dots.insert_up_to(dot(last.min(held.last))),
                    _ => (first.max(held.first)..=last.min(held.last)).for_each(|n| dots.insert(dot(n))),
                }
            }
        }
        dots
    }

    /// Returns the roots of all trees that the set needs.
    pub fn roots(&self) -> impl Iterator<Item = &Root> {
        self.0.paged.iter().flat_map(|paged| paged.forests()).flat_map(|forest| &forest.0)
    }

    /// Returns the pages that travel with the set.
    #[must_use]
    pub fn carried(&self) -> &[Arc<Page>] {
        self.0.paged.as_ref().map_or(&[], |paged| &paged.carried)
    }

    /// Returns the bytes that the carried pages take on the wire.
    #[must_use]
    pub fn carried_bytes(&self) -> usize {
        self.carried().iter().map(|page| page.bytes().len() + 5).sum()
    }

    /// Makes exactly these pages travel with the set.
    pub fn carry(&mut self, pages: Vec<Arc<Page>>) {
        if self.carried() != pages
            && let Some(paged) = &mut Arc::make_mut(&mut self.0).paged
        {
            paged.carried = pages;
        }
    }

    /// Makes those pages travel with the set that the set needs and that this work has made.
    pub fn carry_new(&mut self, pager: &Pager<'_>) {
        if self.is_paged() {
            self.carry(pager.made_under(self.roots().map(|root| root.id)));
        }
    }

    /// Does the work of [`Siblings::merge`] if either set is paged.
    pub(super) fn merge_paged(&mut self, other: &Self) -> bool {
        let (mut merged, mut layers) = (self.0.head(), self.0.layers());
        merged.merge(&other.0.head());
        let mut has_changed = merged != self.0.head();
        for layer in other.0.layers() {
            if !layers.iter().any(|known| known.contains(&layer)) {
                layers.retain(|known| !layer.contains(known));
                has_changed |= !layers.is_empty();
                layers.push(layer);
            }
        }
        let both = || self.0.paged.iter().chain(&other.0.paged);
        let dropped = both().fold(Context::empty(), |all, paged| all.merged(&paged.dropped()));
        match layers.len() == 1 && dropped.is_empty() {
            true if layers[0].paged.0.is_empty() => merged.places.0.append(&mut layers[0].inline.0),
            true => merged.paged = Paged::of(Form::Settled(layers.swap_remove(0).paged)),
            false => merged.paged = Paged::of(Form::Layers(layers, dropped)),
        }
        if merged != *self.0 {
            let carried = both().flat_map(|paged| paged.carried.iter().cloned()).collect();
            self.0 = Arc::new(merged);
            self.carry(carried);
        }
        has_changed
    }

    /// Whether [`Siblings::settle`] may have anything to do.
    #[must_use]
    pub fn may_need_pages(&self, shape: &Shape) -> bool {
        self.is_paged() || !(self.0.places.is_empty() || is_small(self.0.places.entries_size(), shape))
    }

    /// Joins the set's layers, and puts the entries inline or into pages, as their size calls for.
    pub fn settle(&mut self, pager: &Pager<'_>) {
        if self.is_paged() {
            self.join_layers(pager);
        } else if self.may_need_pages(pager.shape()) {
            *self = self.with_forest(Forest::of(&self.0.places, pager));
        }
    }

    /// Joins the set's layers like `settle`, but inline entries stay inline.
    pub fn join_layers(&mut self, pager: &Pager<'_>) {
        let Some(paged) = &self.0.paged else { return };
        pager.offer(&paged.carried);
        if paged.forest().is_none() {
            let mut layers = paged.layers().to_vec();
            let joins_trees = !pager.options().has(Defect::ConcurrentTreeDropped);
            layers.dedup_by(|one, other| !(joins_trees || one.paged.0.is_empty() || other.paged.0.is_empty()));
            let mut ancestor = None;
            if let Some(joined) = pager.merged().filter(|it| self.known().includes(it.result.known()))
                && let [version, view, result] =
                    [&joined.version, &joined.view, &joined.result].map(|it| it.0.layers().remove(0))
                && layers.contains(&version)
            {
                layers.retain(|layer| !result.contains(layer));
                layers.insert(0, result);
                ancestor = Some(view);
            }
            let dropped = Some(paged.dropped()).filter(|dropped| !dropped.is_empty());
            layers.extend(dropped.map(|dropped| Layer { known: dropped.into(), ..Layer::default() }));
            let joined = layers.into_iter().reduce(|mut all, next| {
                all.paged = match &ancestor {
                    Some(ancestor) => join_since(&all, ancestor, &next, pager),
                    None => join(&all, &next, pager),
                };
                all.inline = Places::default();
                all.known.merge(&next.known);
                all.versions.extend(next.versions);
                all
            });
            *self = self.with_forest(joined.unwrap_or_default().forest(pager));
        }
        if let Some(forest) = self.0.forest().filter(|forest| is_small(forest.size(), pager.shape())) {
            *self = self.with_entries(forest.entries(pager));
        }
    }

    /// The set as a reader of whole values needs it: settled, and inline if its entries fit into a value.
    #[must_use]
    pub fn whole(&self, pager: &Pager<'_>) -> Self {
        self.whole_within(COLLECTION_BYTES_MAX, pager)
    }

    /// Returns the set for a reader of whole values: settled, and inline if its entries fit into `bytes_max` bytes.
    #[must_use]
    pub fn whole_within(&self, bytes_max: usize, pager: &Pager<'_>) -> Self {
        let mut settled = self.clone();
        settled.join_layers(pager);
        let fits = |forest: &&Forest| forest.fits(bytes_max);
        settled.0.forest().filter(fits).map(|forest| settled.with_entries(forest.entries(pager))).unwrap_or(settled)
    }

    /// The set with all entries inline, however many they are.
    #[must_use]
    pub fn inline(&self, pager: &Pager<'_>) -> Self {
        let whole = self.whole(pager);
        whole.0.forest().map(|forest| whole.with_entries(forest.entries(pager))).unwrap_or(whole)
    }

    /// Returns the parts of a settled set that a put or delete needs. Of paged entries, these are only the counts.
    #[must_use]
    pub(crate) fn for_replacing(&self, pager: &Pager<'_>) -> Self {
        pager.offer(self.carried());
        let reads_counts = !pager.options().has(Defect::PagedCountsDropped);
        let counts = |forest: &Forest| if reads_counts { forest.counts(pager) } else { Places::default() };
        self.0.forest().map_or_else(|| self.clone(), |forest| self.with_entries(counts(forest)))
    }

    pub(super) fn with_forest(&self, forest: Forest) -> Self {
        Self(Arc::new(Content { paged: Paged::of(Form::Settled(forest)), ..self.0.head() }))
    }

    fn with_entries(&self, mut entries: Places) -> Self {
        let mut content = self.0.head();
        content.places.0.append(&mut entries.0);
        Self(Arc::new(content))
    }
}

fn is_small((count, bytes): (u64, u64), shape: &Shape) -> bool {
    count <= shape.inline_entries && bytes <= shape.inline_bytes
}

#[cfg(test)]
mod tests;

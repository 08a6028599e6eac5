//! Join: merges two versions of a large collection by the rule of [`crdt`](super::crdt), and reads only the subtrees of
//! their page trees that can affect the result.
//!
//! **Rules.** The result is one version, the *base*, with changes at three kinds of fields.
//! - Fields that are *ahead* in either version: their own context has dots that the key's context lacks.
//! - *Additions*: fields of the other version, but not in subtrees whose dots the base has all seen.
//! - *Removals*: fields of the base, but only in subtrees with a dot that both have seen.
//!
//! Subtrees that both versions share are skipped. So the cost of merging a delta follows the number of its fields, and
//! the cost of merging a delete follows the number of adds that the delete has not seen.
//!
//! Writes go on during a long join. To merge them into its result, the removals are searched among the differences
//! between the replica's version at the start of the join and its newer version: a three-way merge.

use std::collections::BTreeSet;

use super::Siblings;
use super::crdt::{Items, Known, Place, merged_items};
use super::forest::{Forest, Replaced, row};
use super::paged::Layer;
use crate::api::collection::Kind;
use crate::defect::Defect;
use crate::pages::{Fault, Link, Pager, Root, Summary};
use crate::version::context::Dot;

/// The number of passes over trees: additions, removals, and removals since the ancestor, for each kind.
const PASSES: usize = 3 * Kind::ALL.len();

/// A finished join.
#[derive(Debug)]
pub struct Joined {
    /// The version that the result can stand in for.
    pub version: Siblings,
    /// The replica's view when the join began.
    pub view: Siblings,
    /// The merge of `version` and `view`.
    pub result: Siblings,
}

/// A merge that can be done in steps.
#[derive(Clone, Debug)]
pub struct Join {
    /// The base, and the other version.
    sides: [(Known, Forest); 2],
    /// Spans that have all dots which both have seen, and the ancestor has not.
    common: Vec<(Dot, u64)>,
    /// A version that was merged into the base, or none.
    ancestor: Forest,
    merged: Forest,
    pass: usize,
    /// The last row of this pass so far.
    after: Option<Vec<u8>>,
}

impl Join {
    /// Begins to merge two settled versions.
    #[must_use]
    pub fn begin(one: &Siblings, other: &Siblings, pager: &Pager<'_>) -> Self {
        let [one, other] = [one, other].map(|it| {
            pager.offer(it.carried());
            it.0.layers().swap_remove(0)
        });
        Self::new(base_first(&one, &other), pager)
    }

    fn new(layers: [&Layer; 2], pager: &Pager<'_>) -> Self {
        let sides = layers.map(|layer| (layer.known.clone(), layer.forest(pager)));
        let (merged, ancestor) = (sides[0].1.clone(), Forest::default());
        let mut join = Self { merged, ancestor, common: common(layers), sides, pass: 0, after: None };
        let [base, other] = layers.map(|layer| &layer.known.ahead);
        // Only a version that is no delta can have seen what the base has in such a field.
        let seen_elsewhere = |place: &&Place| !other.contains_key(place) && base[place].meets(&layers[1].known.seen);
        if !pager.options().has(Defect::JoinSkipsAhead) {
            join.merge_fields(other.keys().chain(base.keys().filter(seen_elsewhere)).cloned(), pager);
        }
        join
    }

    /// The trees that later steps read.
    pub fn roots(&self) -> impl Iterator<Item = &Root> {
        self.sides.iter().flat_map(|(_, forest)| &forest.0).chain(&self.merged.0)
    }

    /// Compares about `rows_left` rows, and returns whether the merge is complete.
    pub fn step(&mut self, mut rows_left: usize, pager: &Pager<'_>) -> bool {
        while self.pass < PASSES {
            let (fields, last) = self.search(&mut rows_left, pager);
            self.merge_fields(fields.into_iter(), pager);
            self.after = last;
            if self.after.is_some() {
                return false;
            }
            self.pass += 1;
        }
        true
    }

    /// Completes the merge if that takes comparing at most `rows_left` rows. Builds no page before knowing that the
    /// limit holds.
    fn complete(&mut self, mut rows_left: usize, pager: &Pager<'_>) -> bool {
        let mut fields = BTreeSet::new();
        while self.pass < PASSES {
            let (found, None) = self.search(&mut rows_left, pager) else { return false };
            fields.extend(found);
            self.pass += 1;
        }
        self.merge_fields(fields.into_iter(), pager);
        true
    }

    /// The result, given the merge of the two versions.
    #[must_use]
    pub fn finish(self, merged: &Siblings) -> Siblings {
        merged.with_forest(self.merged)
    }

    /// The next fields of this pass that may change, and the last row if more follow.
    fn search(&self, rows_left: &mut usize, pager: &Pager<'_>) -> (Vec<Place>, Option<Vec<u8>>) {
        let (kind, adds) = (Kind::ALL[self.pass / 3], self.pass.is_multiple_of(3));
        let [(_, walked), (known, compared)] = [adds, !adds].map(|side| &self.sides[usize::from(side)]);
        let is_ancestor = self.pass % 3 == 2;
        let walked = if is_ancestor { &self.ancestor } else { walked };
        let [walked, compared] = [walked, compared].map(|forest| forest.tree(kind, pager));
        let matters = |rows: &Summary| {
            if adds { !rows.is_covered_by(&known.seen) } else { is_ancestor || rows.may_have(&self.common) }
        };
        let (mut fields, mut last) = (Vec::new(), None);
        let is_skipped = pager.options().has(if adds { Defect::JoinSkipsAdditions } else { Defect::JoinSkipsRemovals });
        if walked.summary().is_some_and(matters) && !is_skipped {
            let enters = |link: Link<'_>| {
                let misses = pager.misses();
                matters(&link.summary(pager)) && !compared.shares(link) && pager.misses() == misses
            };
            walked.walk(self.after.as_deref(), &enters, &mut |key, value| {
                if compared.get(key, |theirs| theirs == value) != Some(true)
                    && let Some((place, items)) = pager.decoded(row(kind as u8, key, value))
                    && !self.sides[1].0.ahead.contains_key(&place)
                    && items.keys().any(|(dot, _)| known.covers(&place, *dot) != adds)
                {
                    fields.push(place);
                    *rows_left = rows_left.saturating_sub(pager.shape().change_rows);
                }
                // A large row counts as several.
                *rows_left = rows_left.saturating_sub(1 + value.len() / 512);
                last = (*rows_left == 0).then(|| key.to_vec());
                last.is_none()
            });
        }
        (fields, last)
    }

    fn merge_fields(&mut self, places: impl Iterator<Item = Place>, pager: &Pager<'_>) {
        let fields: Vec<Replaced> = {
            let [(ours, base), (theirs, other)] = &self.sides;
            let [base, other, so_far] = [base, other, &self.merged].map(|forest| forest.reader(pager));
            let merged = |place: &Place| -> Items { merged_items(place, (base(place), ours), (&other(place), theirs)) };
            places.map(|place| (place.clone(), so_far(&place), merged(&place))).collect()
        };
        self.merged.replace(fields, pager);
    }
}

/// Merges two versions at once, unless they differ too much.
pub(super) fn join(one: &Layer, other: &Layer, pager: &Pager<'_>) -> Forest {
    let [base, other] = base_first(one, other);
    // What a message or a record holds inline is bounded, and so never too much.
    let inline_rows =
        [base, other].map(|it| it.inline.0.len() * (1 + pager.shape().change_rows) + it.inline.bytes() / 512);
    for layers in [[base, other], [other, base]] {
        let mut join = Join::new(layers, pager);
        if join.complete(pager.share_of(pager.shape().join_rows) + inline_rows[0] + inline_rows[1], pager)
            || pager.has_failed()
        {
            return join.merged;
        }
    }
    pager.fail(Fault::Diverged);
    Forest::default()
}

/// Joins two layers, where `ancestor` was already merged into `base`. The cost depends on how much `other` differs from
/// `ancestor`.
pub(super) fn join_since(base: &Layer, ancestor: &Layer, other: &Layer, pager: &Pager<'_>) -> Forest {
    let mut since = Join { ancestor: ancestor.forest(pager), ..Join::new([base, other], pager) };
    since.common = since.common.into_iter().filter_map(|span| ancestor.known.seen.rest_of(span)).collect();
    if since.complete(pager.shape().join_rows, pager) || pager.has_failed() {
        since.merged
    } else {
        join(base, other, pager)
    }
}

/// The version that is probably nearer to the result: one that has replaced the key, or else knows more.
fn base_first<'a>(one: &'a Layer, other: &'a Layer) -> [&'a Layer; 2] {
    let is_related = !common([one, other]).is_empty();
    let weight = |it: &Layer, beside: &Layer| {
        let has_replaced = it.versions.iter().any(|dot| !beside.known.covers(&Place::Value, *dot));
        (is_related.then(|| (has_replaced, it.known.seen.dots())), it.size())
    };
    if weight(one, other) >= weight(other, one) { [one, other] } else { [other, one] }
}

fn common([one, other]: [&Layer; 2]) -> Vec<(Dot, u64)> {
    one.known.seen.common_spans(&other.known.seen).collect()
}

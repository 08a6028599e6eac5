//! Wanted copies: the number of copies that a bucket should have. A cluster with too few nodes keeps fewer, and adds
//! copies as nodes join.
//!
//! **Rules.** A change of the copies is the same move as after `quorate bucket set --replicas`.
//! - *Upon a bucket that is created with as many copies as `default` keeps*: it wants as many as `default` wants.
//! - *Upon a member that joins or is no longer drained*: each bucket grows toward its wanted copies.
//! - *Upon a join that is taken back*: each bucket shrinks to the members that stay.
//! - *When self-healing drains a member*: each bucket shrinks likewise, but not below three, and only if that lets
//!   another bucket heal.
//!
//! A bucket from before version 22 has no wanted copies until somebody names them. Copies by region never change here.

use std::collections::BTreeMap;

use quorate_ring::{PlacementTable, Ring};

use super::{BucketRefusal, Group, Layout, LayoutRefusal, Membership, digest, possible};
use crate::{BucketId, BucketName, BucketProperties};

/// The copies that a bucket wants unless somebody names a number: the fewest that serve `quorum` with one node down.
pub const COPIES_DEFAULT: u8 = 3;

/// Returns how many copies the layout itself has on a ring, if no bucket keeps more than `most`.
pub(super) fn of_layout(ring: &Ring, most: u8) -> Option<u8> {
    let survives = |table: &PlacementTable| ring.survives_zone(table.preference_list(Group::OF_LAYOUT.partition));
    let [three_survive, five_survive] = [3, 5].map(|copies| ring.table(copies).is_some_and(survives));
    Some(match ring.members().len() {
        0..=2 => ring.tables().last()?.replicas(),
        3 | 4 => 3,
        // As in zones of three nodes, one and one. A bucket with more copies must survive any two nodes instead.
        _ if ring.spec().headroom.is_even() && most <= 3 && three_survive && !five_survive => 3,
        _ => 5,
    })
}

impl Layout {
    /// Returns this first layout with the copies that its buckets want. The origin differs if some bucket keeps fewer,
    /// so founders who disagree refuse each other.
    #[must_use]
    pub fn wanting(mut self, wanted: BTreeMap<BucketId, u8>) -> Self {
        self.origin = self.origin.wrapping_sub(self.digest_of_shortfalls());
        self.wanted = if self.version.has_wanted_copies() { wanted } else { BTreeMap::new() };
        self.origin = self.origin.wrapping_add(self.digest_of_shortfalls());
        self
    }

    fn digest_of_shortfalls(&self) -> u64 {
        let shortfalls = Vec::from_iter(self.shortfalls().map(|(bucket, wanted)| (bucket.id, wanted)));
        if shortfalls.is_empty() { 0 } else { digest(&shortfalls) }
    }

    /// Returns the copies that a bucket wants. If nobody has said, these are the copies that it keeps.
    pub fn wanted_copies(&self, bucket: &BucketProperties) -> u8 {
        let wanted = self.wanted.get(&bucket.id).filter(|_| !self.regions.copies.contains_key(&bucket.id));
        wanted.map_or(bucket.replicas, |wanted| bucket.replicas.max(*wanted))
    }

    /// Returns the buckets that keep fewer copies than they want, each with the number that it wants.
    pub fn shortfalls(&self) -> impl Iterator<Item = (&BucketProperties, u8)> {
        let all = self.buckets.values().map(|bucket| (bucket, self.wanted_copies(bucket)));
        all.filter(|(bucket, wanted)| bucket.replicas < *wanted)
    }

    /// Returns the buckets that have the nodes for [`COPIES_DEFAULT`] and keep fewer, perhaps only because they were
    /// created on fewer nodes by an earlier release.
    pub fn unconfirmed_copies(&self) -> impl Iterator<Item = &BucketProperties> {
        let could_grow = self.version.has_wanted_copies() && self.staying() >= COPIES_DEFAULT;
        let is_named = |id| self.wanted.contains_key(id) || self.regions.copies.contains_key(id);
        self.buckets.values().filter(move |it| could_grow && it.replicas < COPIES_DEFAULT && !is_named(&it.id))
    }

    /// Returns the layout in which a bucket wants `copies`, and has grown toward them. No copy is dropped.
    pub(super) fn with_wanted_copies(&self, name: &BucketName, copies: u8) -> Result<Self, LayoutRefusal> {
        let known = self.buckets.get(&name.id()).filter(|known| known.name == *name);
        let known = known.ok_or_else(|| BucketRefusal::NoBucket { bucket: name.clone() })?;
        BucketProperties { replicas: copies, ..known.clone() }.check().map_err(BucketRefusal::from)?;
        let want = |next: &mut Self| {
            let copies = copies.max(known.replicas);
            let differs = self.version.has_wanted_copies() && next.wanted.insert(known.id, copies) != Some(copies);
            next.grow();
            differs
        };
        Ok(self.after(want).unwrap_or_else(|| self.clone()))
    }

    /// Notes the copies of a bucket that is new, or whose copies an operator has changed.
    pub(super) fn note_copies(&mut self, bucket: &BucketProperties, is_new: bool) {
        let (id, default) = (bucket.name.id(), self.buckets.get(&BucketId(0)));
        let wanted = match default.filter(|default| is_new && default.replicas == bucket.replicas) {
            Some(default) => self.wanted.get(&default.id).copied(),
            None => Some(bucket.replicas),
        };
        self.wanted.extend(wanted.filter(|_| self.version.has_wanted_copies()).map(|wanted| (id, wanted)));
    }

    /// Gives each bucket the most copies that it wants and can have.
    pub(super) fn grow(&mut self) {
        let staying = self.staying();
        for (bucket, wanted) in Vec::from_iter(self.shortfalls().map(|(it, wanted)| (it.clone(), wanted))) {
            let _some_count_is_valid =
                (bucket.replicas + 1..=wanted.min(staying)).rev().any(|it| self.keep(&bucket, it));
        }
    }

    /// Lowers the copies of each bucket to `most`, if its settings allow that. The bucket goes on wanting them.
    pub(super) fn shrink(&mut self, most: u8) {
        let may_shrink = |bucket: &&BucketProperties| {
            self.version.has_wanted_copies() && bucket.replicas > most && !self.regions.copies.contains_key(&bucket.id)
        };
        for bucket in Vec::from_iter(self.buckets.values().filter(may_shrink).cloned()) {
            let wanted = self.wanted_copies(&bucket);
            if self.keep(&bucket, most) {
                self.wanted.insert(bucket.id, wanted);
            }
        }
    }

    /// Makes a bucket keep `replicas` copies. Returns false if its settings or the members do not allow that.
    fn keep(&mut self, bucket: &BucketProperties, replicas: u8) -> bool {
        let changed = BucketProperties { replicas, ..bucket.clone() };
        let (Ok(()), Ok(ring)) = (changed.check(), possible(self.ring())) else { return false };
        let before = Vec::from_iter(self.groups.keys().copied());
        self.add_groups(&ring);
        self.set_apart(bucket);
        self.buckets.insert(bucket.id, changed);
        // Operations under way may still look up the groups of the earlier count.
        self.drop_unused_groups(|buckets| before.contains(buckets));
        true
    }

    /// Returns the number of members that take their share of the keys, up to 255.
    pub(super) fn staying(&self) -> u8 {
        let staying = self.members.values().filter(|site| site.membership == Membership::Stays);
        u8::try_from(staying.count()).unwrap_or(u8::MAX)
    }
}

#[cfg(test)]
mod tests;

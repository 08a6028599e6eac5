//! Listings: the keys of a range with their versions, by which a transaction detects phantoms.
//!
//! **Promise.** If a later listing confirms an earlier one, no key of the range was created or deleted between them.
//! A key that only expires is no change.
//!
//! Deleted keys are listed too. Otherwise a value that is renamed back and forth could be missing from both listings.
//!
//! Source: Tu et al., *Silo* (SOSP'13) §4.6, which also validates ranges once the written keys are locked.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_ring::PartitionId;

use crate::{Actor, BucketId, Context};

/// The keys that begin with a prefix, in some partitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The keyspace.
    pub bucket: BucketId,
    /// The partitions.
    pub partitions: Vec<PartitionId>,
    /// The prefix.
    pub prefix: Bytes,
}

/// The keys of a range, as a majority of the replicas has shown them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Listing {
    /// The range.
    pub range: KeyRange,
    /// The keys of the range that have a record.
    pub keys: BTreeMap<Bytes, Listed>,
}

/// The version of a key, in short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Listed {
    /// Whether the key has a value.
    pub exists: bool,
    /// Whether the key has only [hidden](crate::Siblings::is_hidden) values, and so counts as absent.
    pub is_hidden: bool,
    /// Whether the key's newest Paxos register has at most one dot, as after its end. If so, the key was not created
    /// and then deleted in that register.
    is_idle: bool,
    /// The digests of the key's dots: one of the dots that nodes issued, and one of the dots that Paxos issued.
    eventual: u64,
    paxos: u64,
}

impl Listed {
    /// The approximate memory that one key takes in a listing, without the key's own bytes.
    pub const BYTES: usize = 96;

    /// Summarises a key from its version vector.
    #[must_use]
    pub fn new(context: &Context, exists: bool) -> Self {
        let (mut listed, mut newest) = (Self { exists, ..Self::default() }, None);
        for actor in context.each_actor() {
            let highest = context.highest(actor);
            let digest = blake3::hash(&postcard::to_vec(&(actor, highest)).expect("numbers can be encoded"));
            let digest = u64::from_le_bytes(*digest.as_bytes().first_chunk().expect("a digest has 32 bytes"));
            if let Actor::Chain(began) = actor {
                (listed.paxos, newest) = (listed.paxos.wrapping_add(digest), newest.max(Some((began, highest))));
            } else {
                listed.eventual = listed.eventual.wrapping_add(digest);
            }
        }
        Self { is_idle: newest.is_none_or(|(_, highest)| highest == 1), ..listed }
    }

    /// Garbage collection ends the registers of deleted keys at any time. That must not starve a transaction.
    fn confirms(self, earlier: Self) -> bool {
        let stays_deleted = !earlier.exists && !self.exists && self.is_idle;
        let has_appeared = self.exists && !earlier.exists;
        self.eventual == earlier.eventual && (self.paxos == earlier.paxos || stays_deleted) && !has_appeared
    }
}

impl Listing {
    /// Whether nothing was created or deleted since an `earlier` listing of the range. `skipped` holds the keys that
    /// this listing left out.
    #[must_use]
    pub fn confirms(&self, earlier: &Self, skipped: &BTreeSet<Bytes>) -> bool {
        earlier.existing().all(|key| self.keys.contains_key(key) || skipped.contains(key))
            && self.keys.iter().all(|(key, now)| now.confirms(earlier.keys.get(key).copied().unwrap_or_default()))
    }

    /// The keys that have a value.
    pub fn existing(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().filter(|(_, listed)| listed.exists).map(|(key, _)| key)
    }

    /// Returns about how much memory the listing takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.keys.keys().map(|key| key.len() + Listed::BYTES).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Dot;
    use crate::paxos::Ballot;

    /// Returns a listing of one key, given the number of changes in each of the key's registers.
    fn listing(changes: &[u64], exists: bool) -> Listing {
        let mut context = Context::empty();
        for (counter, n) in (1..).zip(changes) {
            context.insert_up_to(Dot { actor: Actor::Chain(Ballot { counter, ..Ballot::ZERO }), n: *n });
        }
        let range = KeyRange { bucket: BucketId(0), partitions: Vec::new(), prefix: Bytes::new() };
        Listing { range, keys: changes.iter().map(|_| ("k".into(), Listed::new(&context, exists))).collect() }
    }

    #[test]
    fn garbage_collection_is_no_change_but_a_key_that_came_and_went_is() {
        for (what, earlier, later, holds) in [
            ("unchanged", listing(&[3], true), listing(&[3], true), true),
            ("expired", listing(&[3], true), listing(&[3], false), true),
            ("ended", listing(&[2], false), listing(&[2, 1], false), true),
            ("purged", listing(&[2, 1], false), listing(&[], false), true),
            ("created", listing(&[], false), listing(&[1], true), false),
            ("deleted", listing(&[1], true), listing(&[2], false), false),
            ("deleted and purged", listing(&[1], true), listing(&[], false), false),
            ("created and deleted", listing(&[], false), listing(&[2], false), false),
            ("deleted and created", listing(&[1], true), listing(&[3], true), false),
        ] {
            assert_eq!(later.confirms(&earlier, &BTreeSet::new()), holds, "{what}");
        }
    }
}

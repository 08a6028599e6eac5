//! The key ranges that a workspace has listed. Its commit lists them again, so a transaction meets no phantoms.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_client::Reason;
use quorate_protocol::admission::users::Right;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::replica::Refusal::TooLarge;
use quorate_protocol::transaction::listing::{KeyRange, Listing};
use quorate_ring::PartitionId;

use super::{Name, Workspace};
use crate::failure::Kind::{Overloaded, Unavailable};
use crate::redis::engine::caller::Caller;
use crate::redis::resp::Error;

const TOO_MANY: Error = Error::invalid(
    "a transaction lists at most 32 MiB of keys, with those deleted lately; not applied: give the pattern a longer \
     prefix, or list outside MULTI and scripts",
);

impl Workspace {
    /// Returns the keys with `prefix` that exist for the transaction, in those of `partitions` that exist.
    pub(crate) fn list(&mut self, db: usize, partitions: Range<u16>, prefix: &[u8]) -> Result<BTreeSet<Bytes>, Error> {
        let caller = self.caller()?;
        let listing = self.listing(&caller, db, &partitions, prefix).map_err(|error| self.abort(error))?;
        let (mut keys, all) =
            (BTreeSet::from_iter(listing.existing().cloned()), caller.gateway.node.layout().partitions());
        for ((its_db, key), copy) in &mut self.copies {
            if *its_db == db && key.starts_with(prefix) && partitions.contains(&all.of_key(key).0) {
                if copy.cell.exists() {
                    keys.insert(key.clone())
                } else {
                    keys.remove(key)
                };
            }
        }
        Ok(keys)
    }

    /// Returns the keys that the workspace's listings of a bucket have left out, because their values are hidden.
    pub(crate) fn hidden(&self, db: usize) -> impl Iterator<Item = Bytes> {
        let keys = self.listings.iter().filter(move |(its_db, _)| *its_db == db).flat_map(|(_, it)| &it.keys);
        keys.filter(|(_, listed)| listed.is_hidden).map(|(key, _)| key.clone())
    }

    /// Returns the prefixes that the workspace has listed.
    pub(crate) fn listed(&self) -> impl Iterator<Item = Name> {
        self.listings.iter().map(|(db, listing)| (*db, listing.range.prefix.clone()))
    }

    fn listing(
        &mut self,
        caller @ Caller { gateway, .. }: &Caller,
        db: usize,
        wanted: &Range<u16>,
        prefix: &[u8],
    ) -> Result<Arc<Listing>, Error> {
        let (layout, name) = (gateway.node.layout(), &gateway.buckets()[db]);
        caller.require(Right::Read, db, prefix)?;
        let bucket = layout.keyspace(name.id()).ok_or_else(|| Error::from(format!("there is no bucket {name}")))?;
        let only = layout.partitions().of_prefix(prefix);
        let is_wanted = |it: &PartitionId| wanted.contains(&it.0) && only.is_none_or(|only| only == *it);
        let partitions = layout.partitions().iter().filter(is_wanted).collect();
        let range = KeyRange { bucket, partitions, prefix: Bytes::copy_from_slice(prefix) };
        if let Some((_, known)) = self.listings.iter().find(|(_, it)| it.range == range) {
            return Ok(Arc::clone(known));
        }
        let listing = Arc::new(gateway.block_on(gateway.node.list(range))?.map_err(not_listed)?);
        self.hold_value(listing.bytes())?;
        self.listings.push((db, Arc::clone(&listing)));
        Ok(listing)
    }

    /// Whether the earlier listings agree that a key `exists` or not. The commit checks a used key by its token alone,
    /// so earlier listings must agree with that version.
    pub(crate) fn agrees_with_listings(&self, (db, key): &Name, exists: bool) -> bool {
        let Some(caller) = self.caller.as_ref().filter(|_| !self.listings.is_empty()) else { return true };
        let partition = caller.gateway.node.layout().partitions().of_key(key);
        let has = |range: &KeyRange| key.starts_with(&range.prefix) && range.partitions.contains(&partition);
        let mut its = self.listings.iter().filter(|(its_db, listing)| its_db == db && has(&listing.range));
        its.all(|(_, listing)| exists == listing.keys.get(key).is_some_and(|listed| listed.exists))
    }
}

fn not_listed(failure: Failure) -> Error {
    match &failure.reason {
        Reason::Refused { refusal: TooLarge } => TOO_MANY,
        // A transaction holds a key, or the layout has changed.
        Reason::Held | Reason::TimedOut { .. } | Reason::Refused { .. } => Error::Contended,
        Reason::Overloaded => Error::Gateway(Overloaded, format!("{}; not applied", failure.reason).into()),
        reason => Error::Gateway(Unavailable, format!("the keys could not be listed: {reason}; not applied").into()),
    }
}

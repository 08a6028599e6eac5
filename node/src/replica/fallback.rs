//! Fallback dots: the dots that a node has assigned at level `any` for keys that it does not replicate.
//!
//! A fallback keeps no record of such keys, only hints. Without any memory, each of its writes would be a sibling of
//! the write before, under an actor of its own. So the fallback remembers its own dots, for a bounded number of keys
//! and until it stops: a blind write then replaces the fallback's earlier writes, and the sibling limit holds.
//! Forgetting costs a fresh key epoch, never a repeated dot.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::KeyRecord;
use quorate_protocol::machine::MintRefusal;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;

/// The maximum size in bytes of the counts and entries that a fallback remembers for a key. The fallback must know a
/// count to add to it. Beyond this size the fallback refuses a write: if it forgot the counts and entries, nothing
/// would limit the size of the key.
const ITEMS_BYTES_MAX: usize = 4_096;

/// The dots of a fallback, without their plain values.
#[derive(Debug, Default)]
pub(crate) struct Fallback {
    records: BTreeMap<StorageKey, KeyRecord>,
    /// The remembered keys, in the order in which they were added.
    order: VecDeque<StorageKey>,
}

impl Fallback {
    /// Applies a transition to what is remembered of a key. Beyond `keys_max` keys the oldest are forgotten.
    pub(crate) fn change<T>(
        &mut self,
        key: &StorageKey,
        keys_max: usize,
        transition: impl FnOnce(&mut KeyRecord) -> Result<T, MintRefusal>,
    ) -> Result<T, MintRefusal> {
        let known = self.records.get(key).cloned();
        let is_new = known.is_none();
        let mut record = known.unwrap_or_default();
        let result = transition(&mut record)?;
        if record.eventual.is_plain() {
            record.eventual = record.eventual.outline();
        } else if record.eventual.bytes() > ITEMS_BYTES_MAX {
            return Err(MintRefusal::Store(Refusal::Stranger));
        }
        self.records.insert(key.clone(), record);
        if is_new {
            self.order.push_back(key.clone());
        }
        while self.order.len() > keys_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.records.remove(&oldest);
        }
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_protocol::api::collection::{Collection, Kind};
    use quorate_protocol::notes::Notes;
    use quorate_protocol::pages::Pager;
    use quorate_protocol::replica::{Mint, Minted, Seen, mint};
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::version::siblings::Writer;
    use quorate_protocol::{Actor, Body, BucketId, Dot, KeyEpoch, Options, Siblings};
    use quorate_ring::{NodeId, PartitionId};

    use super::*;

    fn put(fallback: &mut Fallback, key: &str, fresh: u64) -> Minted {
        let write = Mint {
            seen: Seen::Blind,
            body: Body::Value(Bytes::from_static(b"v")),
            op: None,
            hlc: Hlc(1),
            siblings_max: 4,
            may_count: false,
            edit: None,
            basis: Box::default(),
        };
        let key = StorageKey::new(PartitionId(0), BucketId(0), key.as_bytes());
        fallback
            .change(&key, 1, |record| {
                let fresh = record.own.is_none().then_some(KeyEpoch(fresh));
                mint(record, NodeId(9), fresh, &write, Options::default(), &mut Notes::default(), &Pager::none())
            })
            .expect("below the limit")
    }

    #[test]
    fn a_second_blind_write_of_one_fallback_replaces_its_first() {
        let mut fallback = Fallback::default();
        let (first, second) = (put(&mut fallback, "k", 1), put(&mut fallback, "k", 2));
        assert_eq!(first.dot.actor, second.dot.actor);
        assert_eq!(first.delta.merged(&second.delta).live_count(), 1);
    }

    #[test]
    fn entries_that_it_cannot_remember_are_refused() {
        let (mut fallback, key) = (Fallback::default(), StorageKey::new(PartitionId(0), BucketId(0), b"k"));
        let mut hold = |bytes| {
            let hash = Collection { kind: Kind::Hash, words: vec!["f".into(), vec![0; bytes].into()] };
            let writer =
                Writer::new(Dot { actor: Actor::Node { node: NodeId(9), epoch: KeyEpoch(1) }, n: 1 }, Hlc(1), None);
            fallback.change(&key, 1, |record| {
                let before = std::mem::replace(&mut record.eventual, Siblings::empty().replaced(&hash.body(), writer));
                Ok(before.collection_bytes())
            })
        };
        assert_eq!((hold(10), hold(ITEMS_BYTES_MAX)), (Ok(0), Err(MintRefusal::Store(Refusal::Stranger))));
        assert_eq!(hold(10), Ok(27));
    }

    #[test]
    fn what_is_forgotten_comes_back_under_a_fresh_epoch() {
        let mut fallback = Fallback::default();
        let first = put(&mut fallback, "k", 1);
        put(&mut fallback, "another", 2);
        assert_ne!(put(&mut fallback, "k", 3).dot.actor, first.dot.actor);
        assert_eq!((fallback.records.len(), fallback.order.len()), (1, 1));
    }
}

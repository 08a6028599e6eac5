//! Pins: versions of keys whose pages stay while a client streams them, or a peer copies them.
//!
//! A pin only helps its reader to finish. A reader that misses a page fails, and never sees other entries.

use std::collections::BTreeMap;

use quorate_protocol::api::message::ReadReply;
use quorate_protocol::pages::Trees;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{Siblings, Tick};

use super::fetch::Fetcher;
use crate::{Env, Node};

/// How long a pin stays without being used, in microseconds.
const LEASE: u64 = 30_000_000;

/// Most pins of a node, and most bytes that they hold in memory.
const PINS_MAX: usize = 1_024;
const BYTES_MAX: usize = 64 << 20;

/// The pins of some keys, by key and number.
#[derive(Debug, Default)]
pub(crate) struct Pins(BTreeMap<(StorageKey, u64), Pin>);

#[derive(Clone, Debug)]
pub(crate) struct Pin {
    /// The pinned version. It carries the pages that the key's record no longer needed when the version was pinned.
    pub(crate) version: Siblings,
    /// The reply that the pin's client was given.
    pub(crate) reply: Option<ReadReply>,
    until: Tick,
}

impl Pins {
    pub(crate) fn of(&self, key: &StorageKey) -> impl Iterator<Item = &Siblings> {
        self.0.range((key.clone(), 0)..=(key.clone(), u64::MAX)).map(|(_, pin)| &pin.version)
    }

    /// Drops the pins whose lease has expired. Returns true if no pin is left.
    pub(crate) fn expire(&mut self, now: Tick) -> bool {
        self.0.retain(|_, pin| now < pin.until);
        self.0.is_empty()
    }
}

/// Pins a settled version under a number.
pub(crate) async fn pin(
    node: &Node<impl Env>,
    (key, number): (&StorageKey, u64),
    mut version: Siblings,
    reply: Option<ReadReply>,
) -> Result<Pin, Refusal> {
    let insert = |version: &Siblings| {
        let (mut count, mut bytes) = (0, 0);
        for garbage in node.storage.pages.all_garbage() {
            count += garbage.pins.0.len();
            bytes += garbage.pins.0.values().map(|pin| pin.version.bytes()).sum::<usize>();
        }
        if count >= PINS_MAX || bytes > BYTES_MAX {
            return Err(Refusal::Overloaded);
        }
        let pin = Pin { version: version.clone(), reply: reply.clone(), until: node.now().after(LEASE) };
        node.storage.pages.garbage(key).pins.0.insert((key.clone(), number), pin.clone());
        node.storage.pages.collect_now.raise();
        Ok(pin)
    };
    let first = insert(&version)?;
    let record = node.with_record(key, |records, store| records.latest(store, key))?;
    let mut fetcher = Fetcher::local(node);
    let deleted = fetcher.run(node, key, |pager| {
        pager.offer(version.carried());
        Trees::new(record.roots(), pager).lacked(version.roots(), pager.shape().fetch_bytes)
    });
    let Ok(deleted) = deleted.await else { return Ok(first) };
    version.carry(deleted);
    insert(&version).or(Ok(first))
}

/// Renews a pin.
pub(crate) fn renew(node: &Node<impl Env>, key: &StorageKey, number: u64) -> Option<Pin> {
    let pins = &mut node.storage.pages.garbage(key).pins.0;
    let pin = pins.get_mut(&(key.clone(), number))?;
    pin.until = node.now().after(LEASE);
    Some(pin.clone())
}

pub(crate) fn unpin(node: &Node<impl Env>, key: &StorageKey, number: u64) {
    node.storage.pages.garbage(key).pins.0.remove(&(key.clone(), number));
}

/// A number that no other pin has, on any node.
pub(crate) fn number(node: &Node<impl Env>) -> u64 {
    let mut garbage = node.storage.pages.all_garbage().next().expect("there are shards");
    garbage.last_job += 1;
    xxhash_rust::xxh3::xxh3_64(format!("{:?}", (node.me(), node.storage.incarnation, garbage.last_job)).as_bytes())
}

//! The worst case: a fault of test clusters, in which each read is as stale as its level allows.
//!
//! **Promise.** While the replicas of a key stay up, a read misses every write younger than the *lag* that its level
//! allows it to miss. No promise of a level is broken: each rule below only chooses among replicas, refuses a request,
//! or delays a message, as a real network or disk may.
//!
//! **Rules.** The replicas of a key are ordered by their ids.
//! - *Upon a write, a Paxos round or a repair*: only the first replicas that the level needs are its [`recipients`].
//!   One of them coordinates an eventual write. The others count as having refused, and so get a hint.
//! - *Upon a read*: ask the last replicas first.
//! - *Upon a hint, or a peer that pulls a record*: wait until the lag has passed since the write.
//! - *Upon an operator's sync*: stop waiting for the writes so far.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quorate_protocol::Tick;
use quorate_protocol::quorum::tally::{Needed, Nodes};
use quorate_protocol::replica::key::StorageKey;
use quorate_ring::{NodeId, PreferenceList};

use crate::task::lock;
use crate::{Env, Node};

/// How often a delayed message looks whether an operator has asked for a sync, in microseconds.
const LOOK_EVERY: u64 = 20_000;

/// The recent writes of a replica. Empty unless the node plays the worst case.
#[derive(Debug, Default)]
pub(crate) struct Recent(Mutex<Writes>);

#[derive(Debug, Default)]
struct Writes {
    /// When each key was last written here. An entry is dropped after one to two lags.
    written: BTreeMap<StorageKey, Tick>,
    swept: Tick,
    /// The last time that an operator asked for a sync.
    synced: Tick,
}

/// Returns the first replicas of a key that are up and meet the level, or all replicas if too few are up.
pub(crate) fn recipients(node: &Node<impl Env>, key: &StorageKey, homes: &PreferenceList, needed: Needed) -> Nodes {
    let layout = node.layout();
    let is_refilling = |replica| layout.of_part(key.part()).is_some_and(|placed| placed.refilling.contains(&replica));
    let mut chosen = Nodes::from_iter(homes.iter().filter(|it| node.is_up(*it) && !is_refilling(*it)));
    if !needed.is_met(homes, |it| chosen.contains(&it)) {
        return homes.iter().collect();
    }
    chosen.sort_unstable();
    for index in (0..chosen.len()).rev() {
        if needed.is_met(homes, |it| it != chosen[index] && chosen.contains(&it)) {
            chosen.remove(index);
        }
    }
    chosen
}

/// Sorts replicas so that those come first which get writes last.
pub(crate) fn sort_oldest_first(replicas: &mut [NodeId]) {
    replicas.sort_unstable_by(|a, b| b.cmp(a));
}

/// Notes that a client's write has reached this replica.
#[inline]
pub(crate) fn note_write(node: &Node<impl Env>, key: &StorageKey) {
    let Some(lag) = node.settings.worst_case_lag else { return };
    let (now, mut writes) = (node.now(), lock(&node.recent.0));
    if now.since(writes.swept) > lag {
        writes.written.retain(|_, at| now.since(*at) < lag);
        writes.swept = now;
    }
    writes.written.insert(key.clone(), now);
}

/// Waits until the lag has passed since this replica last got a write of one of these keys.
pub(crate) async fn delay_keys(node: &Node<impl Env>, keys: impl Iterator<Item = StorageKey>) {
    if node.settings.worst_case_lag.is_none() {
        return;
    }
    let newest = keys.filter_map(|key| lock(&node.recent.0).written.get(&key).copied()).max();
    if let Some(written) = newest {
        delay(node, written).await;
    }
}

/// Waits until the lag has passed since a write, or an operator has asked for a sync since.
pub(crate) async fn delay(node: &Node<impl Env>, written: Tick) {
    let Some(due) = node.settings.worst_case_lag.map(|lag| written.after(lag)) else { return };
    while node.now() < due && lock(&node.recent.0).synced <= written {
        node.env.sleep_until(due.min(node.now().after(LOOK_EVERY))).await;
    }
}

/// Ends the lag of all writes so far.
pub fn end_lag(node: &Node<impl Env>) {
    lock(&node.recent.0).synced = node.now();
}

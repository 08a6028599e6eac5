//! Worst-case mode: a fault for test clusters, in which each read is as stale as its consistency level allows.
//!
//! The *lag* is the time for which this mode keeps a write from the replicas that the write's level does not need.
//!
//! **Promise.** While the replicas of a key stay up, a read misses every write younger than the *lag* that its level
//! allows it to miss. No promise of a level is broken: each rule below only chooses among replicas, refuses a request,
//! or delays a message, as a real network or disk may.
//!
//! **Rules.** The replicas of a key are ordered by their ids.
//! - *Upon a write, a Paxos round or a repair*: only the first replicas that the level needs are its [`recipients`].
//!   One of them coordinates an eventual write. The others count as having refused, and so get a hint.
//! - *Upon a read, or the first phase of Paxos*: ask the last replicas first.
//! - *Upon a Paxos round, while a replica has a weak write that the others may lack*: that replica comes last, so the
//!   round misses the write. The proposer learns of such a write when the replica refuses a state that lacks it.
//! - *Upon the notice that a Paxos state is chosen*: the recipients after the first put the notice aside until the next
//!   request that is not weak, or for the lag. So a weak read misses the state, and no other request takes longer.
//! - *Upon a replica that cannot serve*, as with a full disk: for a while, the next replica takes its place.
//! - *Upon a hint, or a peer that pulls a record*: wait until the lag has passed since the write.
//! - *Upon an operator's sync*: stop waiting for the writes so far.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;

use quorate_protocol::membership::register;
use quorate_protocol::pages::WorkingSet;
use quorate_protocol::paxos::{PaxosReply, PaxosRequest};
use quorate_protocol::quorum::tally::{Needed, Nodes};
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{ProtocolVersion, Tick};
use quorate_ring::{NodeId, PreferenceList};

use super::Served;
use crate::task::lock;
use crate::{Env, Node};

/// How often a delayed message looks whether an operator has asked for a sync, in microseconds.
const LOOK_EVERY: u64 = 20_000;

/// How long a replica that could not serve is passed over, in microseconds: longer than a client waits to retry.
const PASS_OVER_FOR: u64 = 2_000_000;

/// The recent writes of a replica. Empty unless the node plays the worst case.
#[derive(Debug, Default)]
pub(crate) struct Recent(Mutex<Writes>);

#[derive(Debug, Default)]
struct Writes {
    /// When each key was last written here. An entry is dropped after one to two lags.
    written: BTreeMap<StorageKey, Tick>,
    /// When this node last learnt that a replica has a weak write of a key which the other replicas may lack.
    ahead: BTreeMap<(StorageKey, NodeId), Tick>,
    /// The notices that were put aside, and when.
    notices: BTreeMap<StorageKey, (ReplicaRequest, Tick)>,
    /// When each replica last said that it cannot serve.
    unable: BTreeMap<NodeId, Tick>,
    swept: Tick,
    /// The last time that an operator asked for a sync.
    synced: Tick,
}

impl Writes {
    fn sweep(&mut self, now: Tick, lag: u64) {
        if now.since(self.swept) > lag {
            self.written.retain(|_, at| now.since(*at) < lag);
            self.ahead.retain(|_, at| now.since(*at) < lag);
            self.swept = now;
        }
    }
}

/// Returns the first replicas of a key that are up and meet the level, or all replicas if too few are up.
pub(crate) fn recipients(node: &Node<impl Env>, key: &StorageKey, homes: &PreferenceList, needed: Needed) -> Nodes {
    fewest(node, key, homes, needed, |replica| replica)
}

/// Returns the replicas that get a Paxos request.
pub(crate) fn acceptors(node: &Node<impl Env>, key: &StorageKey, homes: &PreferenceList, sent: &PaxosRequest) -> Nodes {
    // If a majority needs replicas that are ahead, both phases take the same ones, so the state has their writes.
    let (ahead, majority) = (|replica| is_ahead(node, key, replica).then_some(replica), Needed::majority(homes));
    if matches!(sent, PaxosRequest::Prepare { .. }) {
        // Without its own promise, a proposer would never finish a state that only its own replica has accepted.
        return fewest(node, key, homes, majority, |replica| (ahead(replica), replica != node.me(), Reverse(replica)));
    }
    fewest(node, key, homes, majority, |replica| (ahead(replica), replica))
}

/// Serves the key's delayed notice if this request is to follow it. Returns the reply to a notice that is delayed now.
#[cold]
pub(super) fn delay_notice(node: &Node<impl Env>, key: &StorageKey, request: &ReplicaRequest) -> Option<Served> {
    let lags = has_recent_write(node, key);
    let is_weak_read = request.is_weak() && !request.is_mutation();
    let delayed = if lags && is_weak_read { None } else { lock(&node.recent.0).notices.remove(key) };
    if let Some((notice, _)) = delayed {
        serve_notice(node, key, &notice);
    }
    let is_notice = matches!(request, ReplicaRequest::Paxos { request: PaxosRequest::Learn { state: None, .. }, .. });
    let layout = node.layout();
    let homes = &layout.of_part(key.part()).filter(|_| lags && is_notice && key.bucket() != register::BUCKET)?.homes;
    recipients(node, key, homes, Needed::majority(homes)).iter().skip(1).find(|replica| **replica == node.me())?;
    lock(&node.recent.0).notices.insert(key.clone(), (request.clone(), node.now()));
    Some(Served::now(ReplicaReply::Paxos(Box::new(PaxosReply::Learned))))
}

/// Serves the notices that have waited for the lag at `now`.
pub(crate) fn serve_due_notices(node: &Node<impl Env>, now: Tick) {
    let Some(lag) = node.settings.worst_case_lag else { return };
    let due = Vec::from_iter(lock(&node.recent.0).notices.extract_if(.., |_, (_, at)| at.after(lag) <= now));
    due.iter().for_each(|(key, (notice, _))| serve_notice(node, key, notice));
}

fn serve_notice(node: &Node<impl Env>, key: &StorageKey, notice: &ReplicaRequest) {
    let mut pages = WorkingSet::new(ProtocolVersion::OLDEST, node.options());
    super::serve_with(node, key, notice, false, &mut pages, node.now());
}

/// Returns the replicas of the lowest rank that are up and meet the level, or all replicas if too few are up.
fn fewest<Rank: Ord>(
    node: &Node<impl Env>,
    key: &StorageKey,
    homes: &PreferenceList,
    needed: Needed,
    rank: impl Fn(NodeId) -> Rank,
) -> Nodes {
    let layout = node.layout();
    let is_refilling = |replica| layout.of_part(key.part()).is_some_and(|placed| placed.refilling.contains(&replica));
    let is_unable = |it| lock(&node.recent.0).unable.get(&it).is_some_and(|at| node.now().since(*at) < PASS_OVER_FOR);
    let mut chosen =
        Nodes::from_iter(homes.iter().filter(|it| node.is_up(*it) && !is_refilling(*it) && !is_unable(*it)));
    if !needed.is_met(homes, |it| chosen.contains(&it)) {
        return homes.iter().collect();
    }
    chosen.sort_unstable_by_key(|replica| rank(*replica));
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
    writes.sweep(now, lag);
    writes.written.insert(key.clone(), now);
}

/// Notes that a replica has a weak write which the other replicas may lack.
#[inline]
pub(crate) fn note_ahead(node: &Node<impl Env>, key: &StorageKey, replica: NodeId) {
    let Some(lag) = node.settings.worst_case_lag else { return };
    let (now, mut writes) = (node.now(), lock(&node.recent.0));
    writes.sweep(now, lag);
    writes.ahead.insert((key.clone(), replica), now);
}

/// Notes what a replica's reply says about the choice of recipients.
#[cold]
pub(crate) fn note_reply(node: &Node<impl Env>, key: &StorageKey, from: NodeId, reply: &ReplicaReply) {
    use Refusal::{Damaged, DiskFull, NotVouched, Quarantined, StoreFailed};
    match reply {
        ReplicaReply::Paxos(reply) if matches!(**reply, PaxosReply::Dirty { .. }) => note_ahead(node, key, from),
        ReplicaReply::Refused(Damaged | DiskFull | NotVouched | Quarantined | StoreFailed) => {
            lock(&node.recent.0).unable.insert(from, node.now());
        }
        _ => {}
    }
}

/// Whether a replica is known to have a recent weak write which the other replicas may lack.
fn is_ahead(node: &Node<impl Env>, key: &StorageKey, replica: NodeId) -> bool {
    let noted = lock(&node.recent.0).ahead.get(&(key.clone(), replica)).copied();
    noted.is_some_and(|noted| is_recent(node, noted))
}

/// Whether this replica has got a write of the key that other replicas may still have to miss.
pub(crate) fn has_recent_write(node: &Node<impl Env>, key: &StorageKey) -> bool {
    let written = lock(&node.recent.0).written.get(key).copied();
    written.is_some_and(|written| is_recent(node, written))
}

/// Whether neither the lag nor an operator's sync has passed since a time.
fn is_recent(node: &Node<impl Env>, time: Tick) -> bool {
    node.settings.worst_case_lag.is_some_and(|lag| node.now() < time.after(lag)) && lock(&node.recent.0).synced <= time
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
    while is_recent(node, written) {
        node.env.sleep_until(due.min(node.now().after(LOOK_EVERY))).await;
    }
}

/// Ends the lag of all writes so far.
pub fn end_lag(node: &Node<impl Env>) {
    lock(&node.recent.0).synced = node.now();
}

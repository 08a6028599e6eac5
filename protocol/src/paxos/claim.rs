//! Claims: the fast path of a [linearizable read](super::read), split so that many keys can share one message.
//!
//! A reader takes a chosen state from one replica, the *source*, and *claims* that the state is the newest. The claim
//! holds if a majority of the key's replicas confirms it. That is the case in which a read needs no repair.
//!
//! **Promise.** If a majority has confirmed a claim after some moment, and the state was read before that moment, then
//! the state was the newest one at that moment. So keys that were all read before the first confirmation are a
//! snapshot.
//!
//! **Rules.**
//! - *Upon the source's view*: claim its state if the state is known to be chosen, has absorbed the replica's
//!   eventual writes, and no transaction holds it.
//! - *Upon a claim at another replica*: confirm it unless the replica has accepted a higher ballot, or has an eventual
//!   write that the state has not seen.
//! - *Upon a claim at its source*: it must still have accepted that very ballot. A lower one would mean
//!   that the key was deleted and purged meanwhile.
//!
//! **Eventual writes.** A Paxos round *absorbs* eventual writes into its state. A reader that needs no version token
//! may also claim the chosen state together with the eventual writes that the state has not absorbed. Before that claim
//! is confirmed, *all* replicas must share it: they have accepted that very ballot, have promised no higher one, and
//! hold those very writes. Then no replica ever accepts a later state that lacks the writes:
//! - A promise from now on reports them.
//! - A replica rejects the ballot of an earlier promise that a crash or a purge has hidden.
//! - A replica whose promise the proposer has not used [checks](super::proposer) the state.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::acceptor::Accepted;
use super::ballot::Ballot;
use super::message::View;
use super::state::PaxosState;
use crate::version::siblings::Known;
use crate::{KeyRecord, Options};

/// Says that no state of a key is newer than the one that was chosen at a ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The key.
    pub key: Bytes,
    chosen: Ballot,
    /// The writes that the answer has seen.
    known: Known,
}

impl Claim {
    /// Returns the state of a full view with its claim, or `None` if the key needs a read of its own.
    #[must_use]
    pub fn of(key: Bytes, view: View, options: Options) -> Option<(Self, PaxosState)> {
        let state = view.state.unwrap_or_default();
        let known = state.siblings.known();
        let is_settled = view.accepted == view.decided && known.includes(&view.known);
        let claim = Self { key, chosen: view.accepted, known: known.clone() };
        (is_settled && !state.votes.blocks_reads(options)).then_some((claim, state))
    }

    /// Returns the claim of a record's eventual view, or `None` if the key needs a read of its own.
    #[must_use]
    pub fn of_eventual(key: Bytes, record @ KeyRecord { eventual, paxos, .. }: &KeyRecord) -> Option<Self> {
        let is_shown = |Accepted { ballot, state }: &Accepted| {
            *ballot == paxos.decided && eventual.known().includes(state.siblings.known()) && !state.votes.is_held()
        };
        let claim = Self { key, chosen: paxos.accepted_at(), known: eventual.known().clone() };
        (eventual.is_plain() && paxos.accepted.as_deref().is_none_or(is_shown) && claim.is_shared_by(record))
            .then_some(claim)
    }

    /// Whether a replica with this record shares the claim of an eventual view.
    #[must_use]
    pub fn is_shared_by(&self, KeyRecord { eventual, paxos, .. }: &KeyRecord) -> bool {
        paxos.accepted_at() == self.chosen && paxos.promised <= self.chosen && *eventual.known() == self.known
    }

    /// Whether a replica with this view confirms the claim. `is_source` says that the claim came from this replica.
    #[must_use]
    pub fn holds_at(&self, view: &View, is_source: bool) -> bool {
        let is_newest = if is_source { view.accepted == self.chosen } else { view.accepted <= self.chosen };
        is_newest && self.known.includes(&view.known)
    }

    /// Returns the approximate size of the claim on the wire, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + size_of::<Ballot>() + self.known.bytes()
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::NodeId;

    use super::*;
    use crate::machine::Input;
    use crate::paxos::testing::{Cluster, EPOCH, put, shown};
    use crate::paxos::{PaxosReply, PaxosRequest};
    use crate::replica::{ReplicaReply, ReplicaRequest};

    const OWN: u64 = 1;

    /// The reader's steps, each with a key and a replica: it reads both keys, asks a peer, and asks itself again.
    const STEPS: [(usize, u64); 6] = [(0, OWN), (1, OWN), (0, 2), (1, 2), (0, OWN), (1, OWN)];

    /// A write that completes before a step of the reader, and reaches all replicas but one.
    #[derive(Clone, Copy, Debug)]
    struct Write {
        before: usize,
        key: usize,
        misses: u64,
        is_eventual: bool,
    }

    fn view(cluster: &mut Cluster, node: u64) -> View {
        let request = ReplicaRequest::Paxos { epoch: EPOCH, request: PaxosRequest::Read { full: true } };
        let Input::Reply { reply: ReplicaReply::Paxos(reply), .. } = cluster.ask(NodeId(node), &request) else {
            panic!()
        };
        if let PaxosReply::View(view) = *reply { view } else { panic!("{reply}") }
    }

    fn write(cluster: &mut Cluster, Write { misses, is_eventual, .. }: Write, number: u64, value: &'static str) {
        let reached = Vec::from_iter((1..=3).filter(|node| *node != misses));
        if is_eventual {
            return reached.iter().for_each(|node| cluster.write_eventually(*node, number, value));
        }
        cluster.down.insert(NodeId(misses));
        cluster.run(reached[0], put(number.into(), 1, value)).expect("a majority is up");
        cluster.down.clear();
    }

    /// Whether the keys once had the answers together. `None` if the reader leaves a key to a read of its own.
    fn is_snapshot(writes: [Write; 2], skipped: &[usize]) -> Option<bool> {
        let (mut keys, mut claims, mut answers) = ([Cluster::new(), Cluster::new()], Vec::new(), Vec::new());
        let (mut newest, mut moments) = (vec![String::new(); 2], Vec::new());
        for (step, (key, node)) in STEPS.into_iter().enumerate() {
            for ((it, number), value) in
                writes.into_iter().zip(1..).zip(["a", "b"]).filter(|((it, _), _)| it.before == step)
            {
                write(&mut keys[it.key], it, number, value);
                newest[it.key] = value.to_owned();
            }
            moments.push(newest.clone());
            let view = view(&mut keys[key], node);
            if step < keys.len() {
                let (claim, state) = Claim::of(Bytes::new(), view, Options::default())?;
                claims.push(claim);
                answers.push(shown(&state).concat());
            } else if !skipped.contains(&step) {
                claims[key].holds_at(&view, node == OWN).then_some(())?;
            }
        }
        Some(moments.contains(&answers))
    }

    /// The results of all runs with two writes.
    fn all_runs(skipped: &[usize]) -> impl Iterator<Item = bool> {
        let write =
            |n: usize| Write { before: n / 12, key: n % 2, misses: n as u64 / 2 % 3 + 1, is_eventual: n / 6 % 2 == 1 };
        let from = move |step: usize| (12 * step..12 * STEPS.len()).map(write);
        from(0)
            .flat_map(move |first| from(first.before).filter_map(move |second| is_snapshot([first, second], skipped)))
    }

    #[test]
    fn confirmed_claims_are_a_snapshot_in_every_order_with_two_writes() {
        let runs = Vec::from_iter(all_runs(&[]));
        assert!(runs.len() > 100 && runs.iter().all(|is_snapshot| *is_snapshot));
    }

    #[test]
    fn without_the_peer_or_without_the_second_look_they_are_not() {
        assert!(all_runs(&[2, 3]).any(|is_snapshot| !is_snapshot));
        assert!(all_runs(&[4, 5]).any(|is_snapshot| !is_snapshot));
    }

    #[test]
    fn the_own_replica_does_not_confirm_a_key_that_was_purged() {
        let mut cluster = Cluster::new();
        cluster.run(OWN, put(1, 1, "a")).expect("all are up");
        let (claim, _) = Claim::of(Bytes::new(), view(&mut cluster, OWN), Options::default()).expect("it is chosen");
        assert!(!claim.holds_at(&view(&mut Cluster::new(), OWN), true));
    }
}

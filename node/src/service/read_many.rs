//! A linearizable read of many keys, with one message to each peer that is asked.
//!
//! **Promise.** The keys that get an answer held those values at one moment during the call. Any other key is left to
//! the caller, which reads it [alone](super::read()).
//!
//! **Rules.**
//! - *Upon start*: take each key's chosen state from the own replica, with a [`Claim`].
//! - *Upon all states*: send the claims to the nearest peers that complete a majority, and then check them at the
//!   own replica again.
//! - *Upon a replica that is slow, refuses or disagrees*: its keys get no answer. Nothing is asked twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use quorate_protocol::bounded::at_most;
use quorate_protocol::paxos::claim::Claim;
use quorate_protocol::paxos::message::View;
use quorate_protocol::paxos::{PaxosReply, PaxosRequest, PaxosState};
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BucketId, Level, ProtocolVersion, Tick};
use quorate_ring::{NodeId, PreferenceList, RingEpoch};
use serde::{Deserialize, Serialize};

use super::{Newest, peer};
use crate::admission::in_flight::{admit, admit_level, reserve};
use crate::env::{Detail, Ending, Event, Op};
use crate::message::{CALLS_MAX, ReplicaCall, TaskRequest, TaskResponse};
use crate::replica::disk_latency::preferred;
use crate::task::wait;
use crate::{Env, Node};

/// The time that a replica gets for each key, beyond that of a single read. The key may have to come from the disk.
const KEY_MICROS: u64 = 100;

/// The most bytes of the claims of one read.
const CLAIMS_BYTES_MAX: usize = 2 << 20;

/// Claims about keys of one keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The keys' keyspace.
    pub keyspace: BucketId,
    /// Answer for a key only if it had the same replicas at this ring epoch.
    pub epoch: RingEpoch,
    /// Microseconds until the answer is of no use.
    pub micros_left: u64,
    /// The claims.
    #[serde(deserialize_with = "at_most::<_, _, CALLS_MAX>")]
    pub claims: Vec<Claim>,
}

/// What a reader of many keys can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Useful {
    /// The answer for any key.
    Each,
    /// Only the answers for all keys. So no peer is asked if some key cannot get one.
    All,
}

/// Reads keys at `linearizable`, without the entries of collections. The caller checks rights.
pub async fn read_many(
    node: &Node<impl Env>,
    bucket: BucketId,
    names: &[Bytes],
    useful: Useful,
) -> Vec<Option<Newest>> {
    let mut found = Vec::from_iter(names.iter().map(|_| None));
    if names.len() <= CALLS_MAX {
        let _the_others_are_read_alone = read(node, bucket, names, useful, &mut found).await;
    }
    found
}

async fn read(
    node: &Node<impl Env>,
    bucket: BucketId,
    names: &[Bytes],
    useful: Useful,
    found: &mut [Option<Newest>],
) -> Option<()> {
    let (begun, _permit, layout) = (node.now(), admit(node).ok()?, node.layout());
    admit_level(node, Level::Linearizable).ok()?;
    let (keyspace, epoch, rules) = (layout.keyspace(bucket)?, layout.epoch(), layout.buckets().get(&bucket)?);
    let micros_left = node.settings.timing.hedge_after + KEY_MICROS * names.len() as u64;
    let request = |claims| Claims { keyspace, epoch, micros_left, claims };
    let own = views(node, &request(Vec::new()), names.iter(), true).await;
    let (mut read, mut claims, mut asked) = (Vec::new(), Vec::new(), Asked::default());
    for ((index, name), view) in names.iter().enumerate().zip(own) {
        let homes = &layout.of(layout.group(rules, node.locate(keyspace, name).partition())).homes;
        let claimed = view.and_then(|view| Claim::of(name.clone(), view, node.options()));
        if let Some((claim, state)) = claimed.filter(|(_, state)| is_shown_as_it_is(node, state))
            && asked.add(node, homes, claims.len(), begun).is_some()
        {
            read.push((index, state));
            claims.push(claim);
        } else if useful == Useful::All {
            return None;
        }
    }
    (claims.iter().map(Claim::bytes).sum::<usize>() <= CLAIMS_BYTES_MAX && !claims.is_empty()).then_some(())?;
    let _memory = reserve(node, read.iter().map(|(_, state)| state.siblings.bytes()).sum()).ok()?;
    let all = request(claims);
    let ask = async |(peer, places): (&NodeId, &Vec<usize>)| {
        let question = request(places.iter().map(|place| all.claims[*place].clone()).collect());
        let (micros, mut answers) = (micros_left + node.peers.distance(*peer), Vec::new());
        let asking = async {
            if let Ok(TaskResponse::Confirmed(said)) = node.env.ask(*peer, TaskRequest::Confirm(question), micros).await
            {
                answers = said;
            }
        };
        wait(node, asking, node.now().after(micros)).await;
        answers
    };
    let answers = join_all(asked.places.iter().map(ask)).await;
    // The own replica comes last: if it is unchanged, no peer can have purged a newer state meanwhile.
    let mut holds = confirm(node, &all, true).await;
    for (places, answers) in asked.places.values().zip(answers) {
        places.iter().enumerate().for_each(|(at, place)| holds[*place] &= answers.get(at) == Some(&true));
    }
    let now_ms = node.latest_ms();
    for ((index, state), _) in
        read.into_iter().zip(holds).filter(|((_, it), holds)| *holds && !it.siblings.has_expired(now_ms))
    {
        let detail = Detail { found: Some(&state.siblings), ..Detail::new(keyspace, &names[index], None) };
        node.env.observe(Event::Answered(Op::Get, Level::Linearizable, begun, Ending::Ok, &detail));
        let (body, values) = state.siblings.newest(true);
        found[index] = Some(Newest { body, values, token: Some(state.token()) });
    }
    Some(())
}

/// Whether every reader is shown the same of a state, without a round that ends an expired value.
fn is_shown_as_it_is(node: &Node<impl Env>, PaxosState { siblings, .. }: &PaxosState) -> bool {
    !siblings.is_hidden() && !siblings.has_expired(node.latest_ms())
}

/// Which peers are asked about which claims.
#[derive(Default)]
struct Asked<'a> {
    /// The peers that complete a majority with this node, for each preference list so far.
    peers: Vec<(&'a PreferenceList, Option<Vec<NodeId>>)>,
    /// For each peer, the positions of its claims.
    places: BTreeMap<NodeId, Vec<usize>>,
}

impl<'a> Asked<'a> {
    /// Gives a claim to enough of its key's replicas. Returns `None` if too few of them can be asked.
    fn add(&mut self, node: &Node<impl Env>, homes: &'a PreferenceList, place: usize, now: Tick) -> Option<()> {
        let known = self.peers.iter().position(|(list, _)| *list == homes).unwrap_or_else(|| {
            self.peers.push((homes, majority_with(node, homes, now)));
            self.peers.len() - 1
        });
        self.peers[known].1.as_ref()?.iter().for_each(|peer| self.places.entry(*peer).or_default().push(place));
        Some(())
    }
}

/// The nearest peers that make a majority of `homes` with this node.
fn majority_with(node: &Node<impl Env>, homes: &PreferenceList, now: Tick) -> Option<Vec<NodeId>> {
    let (me, needed) = (node.me(), Needed::majority(homes));
    let takes_claims = |peer: &NodeId| *peer != me && node.version_with(*peer) >= Some(ProtocolVersion::V22);
    let mut peers = preferred(node, homes.iter().filter(takes_claims), now);
    let suffices = |count: &usize| needed.is_met(homes, |it| it == me || peers[..*count].contains(&it));
    peers.truncate((0..=peers.len()).find(suffices)?);
    Some(peers)
}

/// Says of each claim whether this node's replica confirms it.
pub(super) async fn confirm(node: &Node<impl Env>, request: &Claims, is_own: bool) -> Vec<bool> {
    let views = views(node, request, request.claims.iter().map(|claim| &claim.key), false).await;
    let holds = |(claim, view): (&Claim, Option<View>)| view.is_some_and(|view| claim.holds_at(&view, is_own));
    request.claims.iter().zip(views).map(holds).collect()
}

/// Returns the views of this node's replica. A key has none if the replica refuses it, or is too slow.
async fn views(
    node: &Node<impl Env>,
    terms: &Claims,
    names: impl Iterator<Item = &Bytes>,
    full: bool,
) -> Vec<Option<View>> {
    let &Claims { keyspace: bucket, epoch, micros_left, .. } = terms;
    let request = ReplicaRequest::Paxos { epoch, request: PaxosRequest::Read { full } };
    let call = |key: &Bytes| ReplicaCall { bucket, key: key.clone(), micros_left, request: request.clone() };
    let view = |reply| match reply {
        ReplicaReply::Paxos(reply) => {
            if let PaxosReply::View(view) = *reply {
                Some(view)
            } else {
                None
            }
        }
        _ => None,
    };
    peer::replica(node, &Vec::from_iter(names.map(call)), false).await.into_iter().map(view).collect()
}

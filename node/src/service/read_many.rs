//! A linearizable read of many keys, with one message to each node that a step asks.
//!
//! The reader takes each key's Paxos state from one replica, and *claims* that this state is the newest. A majority of
//! the key's replicas must confirm the claim.
//!
//! **Promise.** The keys that get an answer held those values at one moment during the call. Any other key is left to
//! the caller, which reads it [alone](super::read()).
//!
//! **Rules.**
//! - *Upon start*: take each key's chosen state from its *source*, with a [`Claim`]. The source is this node if it is a
//!   replica of the key, and otherwise the nearest replica.
//! - *Upon keys of the local replica with eventual writes that their Paxos states lack*: claim those writes too, if the
//!   caller needs no version token. Ask all other replicas of those keys whether they share the claims.
//! - *Upon all states*: send the claims to the nearest replicas that complete a majority, and then check them at their
//!   sources again.
//! - *Upon a replica that is slow, refuses or disagrees*: its keys get no answer. Nothing is asked twice.

pub mod replica;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use quorate_protocol::paxos::Token;
use quorate_protocol::paxos::claim::Claim;
use quorate_protocol::paxos::message::View;
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::{BucketId, Level, ProtocolVersion, Siblings, Tick};
use quorate_ring::{NodeId, PreferenceList};

use self::replica::{Question, Terms, view_in};
use super::Newest;
use crate::admission::in_flight::{admit, admit_level, reserve};
use crate::env::{Detail, Ending, Event, Op};
use crate::message::{CALLS_MAX, TaskRequest, TaskResponse};
use crate::replica::disk_latency::preferred;
use crate::task::wait;
use crate::{Env, Node};

/// The time that a replica gets for each key, beyond that of a single read. The key may have to come from the disk.
const KEY_MICROS: u64 = 100;

/// The most bytes of the claims of one read.
const CLAIMS_BYTES_MAX: usize = 2 << 20;

/// What a reader of many keys can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Useful {
    /// The answer for any key, with its token.
    Each,
    /// Only the answers for all keys, which may lack tokens. So the read ends once some key cannot get one.
    All,
}

/// A key on its way to an answer.
struct Claimed {
    claim: Claim,
    siblings: Siblings,
    /// An eventual view has none.
    token: Option<Token>,
}

/// For each node, the positions of the keys that it is asked about.
type Places = BTreeMap<NodeId, Vec<usize>>;

/// Whom to ask about which claims, and how.
type Check = (Places, fn(Vec<Claim>) -> Question);

/// Reads keys at `linearizable`, without the entries of collections. The caller checks rights.
pub async fn read_many(
    node: &Node<impl Env>,
    bucket: BucketId,
    names: &[Bytes],
    useful: Useful,
) -> Vec<Option<Newest>> {
    let found = if names.len() <= CALLS_MAX { read(node, bucket, names, useful).await } else { None };
    found.unwrap_or_else(|| names.iter().map(|_| None).collect())
}

async fn read(node: &Node<impl Env>, bucket: BucketId, names: &[Bytes], useful: Useful) -> Option<Vec<Option<Newest>>> {
    let (begun, _permit, layout) = (node.now(), admit(node).ok()?, node.layout());
    admit_level(node, Level::Linearizable).ok()?;
    let (keyspace, epoch, rules) = (layout.keyspace(bucket)?, layout.epoch(), layout.buckets().get(&bucket)?);
    let micros_left = node.settings.timing.hedge_after + KEY_MICROS * names.len() as u64;
    let terms = Terms { keyspace, epoch, micros_left };
    let homes_of = |name: &Bytes| &layout.of(layout.group(rules, node.locate(keyspace, name).partition())).homes;
    let (mut sources, confirmers) = majorities(node, names.iter().map(homes_of), begun);
    let goes_on = |keys: &[Option<Claimed>]| (useful == Useful::Each || keys.iter().all(Option::is_some)).then_some(());
    let takes_eventual = useful == Useful::All && layout.version().checks_late_acceptors();

    let mut keys = Vec::from_iter(names.iter().map(|_| None));
    let states = |places: &[usize]| Question::States(places.iter().map(|place| names[*place].clone()).collect());
    for (source, places, response) in ask(node, terms, &sources, states).await {
        let Some(TaskResponse::Replica(replies)) = response else { continue };
        for (place, view) in places.iter().zip(replies.into_iter().map(view_in)) {
            keys[*place] =
                view.and_then(|it| claim(node, terms, &names[*place], it, takes_eventual && source == node.me()));
        }
    }
    goes_on(&keys)?;
    (keys.iter().flatten().map(|key| key.claim.bytes()).sum::<usize>() <= CLAIMS_BYTES_MAX).then_some(())?;
    let _memory = reserve(node, keys.iter().flatten().map(|key| key.siblings.bytes()).sum()).ok()?;

    let is_eventual = |place: &mut usize| keys[*place].as_ref().is_some_and(|key| key.token.is_none());
    let eventual =
        Vec::from_iter(sources.get_mut(&node.me()).into_iter().flat_map(|it| it.extract_if(.., is_eventual)));
    let mut sharers = Places::new();
    for place in &eventual {
        let peers = homes_of(&names[*place]).iter().filter(|peer| *peer != node.me());
        peers.for_each(|peer| sharers.entry(peer).or_default().push(*place));
    }
    // A round absorbs the writes for good. That is better than a far replica in every read.
    sharers.keys().all(|peer| node.is_up(*peer) && node.peers.distance(*peer) < micros_left).then_some(())?;
    // The sources come last: if a source is unchanged, no other replica can have purged a newer state meanwhile.
    let steps: [Check; 4] = [
        (sharers, Question::Share),
        (confirmers, Question::Confirm),
        (sources, Question::ConfirmAtSource),
        (Places::from([(node.me(), eventual)]), Question::Share),
    ];
    for (places, question) in steps {
        check(node, terms, (places, question), &mut keys).await;
        goes_on(&keys)?;
    }

    let now_ms = node.latest_ms();
    let answer = |(key, name): (Option<Claimed>, &Bytes)| {
        let Claimed { siblings, token, .. } = key.filter(|key| !key.siblings.has_expired(now_ms))?;
        let detail = Detail { found: Some(&siblings), ..Detail::new(keyspace, name, None) };
        node.env.observe(Event::Answered(Op::Get, Level::Linearizable, begun, Ending::Ok, &detail));
        let (body, values) = siblings.newest(true);
        Some(Newest { body, values, token })
    };
    Some(keys.into_iter().zip(names).map(answer).collect())
}

/// Makes the claim that follows from the view of a key's source. `takes_eventual` needs this node to be the source.
fn claim(node: &Node<impl Env>, terms: Terms, name: &Bytes, view: View, takes_eventual: bool) -> Option<Claimed> {
    let claimed = match Claim::of(name.clone(), view, node.options()) {
        Some((claim, state)) => Claimed { claim, token: Some(state.token()), siblings: state.siblings },
        None => {
            let record = takes_eventual.then(|| replica::record(node, terms, name))??;
            Claimed { claim: Claim::of_eventual(name.clone(), &record)?, siblings: record.eventual, token: None }
        }
    };
    // Every reader must be shown the same, without a round that ends an expired value.
    (!claimed.siblings.is_hidden() && !claimed.siblings.has_expired(node.latest_ms())).then_some(claimed)
}

/// Asks nodes about the claims of their keys. Drops each key to whose claim one of them does not agree in time.
async fn check(node: &Node<impl Env>, terms: Terms, (mut places, question): Check, keys: &mut [Option<Claimed>]) {
    places.values_mut().for_each(|places| places.retain(|place| keys[*place].is_some()));
    places.retain(|_, places| !places.is_empty());
    let claims =
        |places: &[usize]| places.iter().flat_map(|place| &keys[*place]).map(|key| key.claim.clone()).collect();
    for (_, places, response) in ask(node, terms, &places, |places| question(claims(places))).await {
        let said = if let Some(TaskResponse::Confirmed(said)) = response { said } else { Vec::new() };
        for (_, place) in places.iter().enumerate().filter(|(at, _)| said.get(*at) != Some(&true)) {
            keys[*place] = None;
        }
    }
}

/// Asks nodes about their keys, all at once. A node that is slow has no response.
async fn ask<'a>(
    node: &Node<impl Env>,
    terms: Terms,
    places: &'a Places,
    question: impl Fn(&[usize]) -> Question,
) -> Vec<(NodeId, &'a [usize], Option<TaskResponse>)> {
    let ask = |(&to, places): (&NodeId, &'a Vec<usize>)| {
        let question = question(places);
        async move {
            if to == node.me() {
                return (to, &places[..], Some(replica::answer(node, terms, &question, usize::MAX).await));
            }
            let (micros, mut response) = (terms.micros_left + node.peers.distance(to), None);
            let asking =
                async { response = node.env.ask(to, TaskRequest::ReadMany(terms, question), micros).await.ok() };
            wait(node, asking, node.now().after(micros)).await;
            (to, &places[..], response)
        }
    };
    let asked = Vec::from_iter(places.iter().map(ask));
    join_all(asked).await
}

/// Chooses a majority for each key. Returns the keys of each source, and of each node that completes a majority. A key
/// of whose replicas too few can be asked is in neither.
fn majorities<'a>(
    node: &Node<impl Env>,
    keys: impl Iterator<Item = &'a PreferenceList>,
    now: Tick,
) -> (Places, Places) {
    let (mut known, mut sources, mut confirmers) = (BTreeMap::new(), Places::new(), Places::new());
    for (place, homes) in keys.enumerate() {
        if let [source, others @ ..] = &known.entry(homes).or_insert_with(|| majority(node, homes, now))[..] {
            sources.entry(*source).or_default().push(place);
            others.iter().for_each(|other| confirmers.entry(*other).or_default().push(place));
        }
    }
    (sources, confirmers)
}

/// The nearest replicas that make a majority, this node first. Empty if too few can be asked.
fn majority(node: &Node<impl Env>, homes: &PreferenceList, now: Tick) -> Vec<NodeId> {
    let (me, needed) = (node.me(), Needed::majority(homes));
    let takes_claims = |peer: &NodeId| *peer != me && node.version_with(*peer) >= Some(ProtocolVersion::V22);
    let mut replicas = Vec::from_iter(homes.contains(me).then_some(me));
    replicas.extend(preferred(node, homes.iter().filter(takes_claims), now));
    let suffices = |count: &usize| needed.is_met(homes, |it| replicas[..*count].contains(&it));
    replicas.truncate((1..=replicas.len()).find(suffices).unwrap_or(0));
    replicas
}

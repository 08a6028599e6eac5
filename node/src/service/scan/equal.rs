//! Scan shortcut for equal partitions: a peer does not list the keys of a partition in which it agrees with the
//! coordinator's local replica. Merkle hashes show which partitions agree.
//!
//! **Promise.** The scan gets the page that the peer would have sent. Equal [Merkle hashes] mean equal keys.
//!
//! **Rules.**
//! - *Upon start*: read the local replica first. Take the hashes of the partitions that were not written meanwhile.
//! - *Upon the local page, or when the hedge timer fires*: ask the peers, with those hashes.
//! - *At a peer*: name the partitions whose durable keys have the same hash, and list the others.
//! - *Upon a peer's response*: add the local keys of the equal partitions.
//!
//! [Merkle hashes]: quorate_anti_entropy::merkle

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_protocol::api::failure::ReplicaStatus;
use quorate_protocol::api::range::RangeEnd;
use quorate_protocol::bounded::at_most;
use quorate_protocol::machine::Timer;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BucketId, ProtocolVersion, Tick};
use quorate_ring::{NodeId, PartitionId, SLOTS};
use serde::{Deserialize, Serialize};

use super::held::{DigestPage, HeldKey, HeldPage, Wanted};
use super::page::{ScanEffect, ScanInput};
use crate::message::{RangeRequest, TaskRequest, TaskResponse};
use crate::replica::write_queue::WriteSeq;
use crate::{Env, Node};

/// A request for the first keys of a range, without the partitions that have these hashes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeUnless {
    /// The range in all partitions.
    pub request: RangeRequest,
    /// The end of the range.
    pub end: RangeEnd,
    /// See [`RangeRequest::bytes_max`].
    pub bytes_max: Option<u32>,
    /// The coordinator's hashes of some of the partitions.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub hashes: Vec<(PartitionId, u64)>,
}

/// The response to [`RangeUnless`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Differences {
    /// The partitions that have the coordinator's hash, in order.
    #[serde(deserialize_with = "at_most::<_, _, { SLOTS as usize }>")]
    pub equal: Vec<PartitionId>,
    /// The first keys of the other partitions.
    pub others: Others,
}

/// A page in the form that the request wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Others {
    /// Keys with their versions or outlines.
    Held(HeldPage),
    /// Keys with digests.
    Digests(DigestPage),
}

impl Differences {
    /// Returns the approximate size of the response, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match &self.others {
            Others::Held(page) => page.keys.iter().map(HeldKey::bytes).sum(),
            Others::Digests(page) => page.bytes(),
        }
    }
}

/// The own replica's page, and the hashes that its partitions had while the page was read.
#[derive(Debug)]
pub(super) struct OwnPage {
    page: HeldPage,
    hashes: BTreeMap<PartitionId, u64>,
}

/// Holds back a page's first requests to peers until the own replica has answered.
#[derive(Debug, Default)]
pub(super) struct OwnFirst {
    /// The own request with its partitions, and the last write that was durable before that request.
    asked: Option<(usize, Vec<PartitionId>, WriteSeq)>,
    waiting: Vec<ScanEffect>,
    pub(super) own: Option<Arc<OwnPage>>,
}

impl OwnFirst {
    /// Takes the requests that can wait out of a scan's first effects.
    pub(super) fn new(node: &Node<impl Env>, effects: &mut Vec<ScanEffect>) -> Self {
        let asked = effects.iter().find_map(|effect| match effect {
            ScanEffect::Ask { question, to, partitions, .. } if *to == node.me() => {
                Some((*question, partitions.clone(), node.storage.last_durable()))
            }
            _ => None,
        });
        let waits = |to| asked.is_some() && compares(node, to);
        let waits = |effect: &mut ScanEffect| matches!(effect, ScanEffect::Ask { to, .. } if waits(*to));
        let waiting: Vec<_> = effects.extract_if(.., waits).collect();
        Self { asked: asked.filter(|_| !waiting.is_empty()), waiting, own: None }
    }

    /// Looks at an input before the scan does. Adds the requests that wait no longer to `effects`.
    pub(super) fn hear(
        &mut self,
        node: &Node<impl Env>,
        bucket: BucketId,
        input: &ScanInput,
        effects: &mut Vec<ScanEffect>,
    ) {
        let is_own = |(own, ..): &mut (usize, _, _)| matches!(input, ScanInput::Held(question, _) if question == own);
        let Some((_, mut partitions, durable)) = self.asked.take_if(is_own) else {
            if matches!(input, ScanInput::Timer(Timer::Hedge)) {
                effects.append(&mut self.waiting);
            }
            return;
        };
        if let ScanInput::Held(_, Ok(page)) = input {
            partitions.retain(|partition| page.refused.iter().all(|(refused, _)| refused != partition));
            node.storage.let_writes_end();
            let census = node.storage.census(bucket, &partitions, durable, 0);
            let hashes = partitions.into_iter().zip(census).filter_map(|(it, census)| Some((it, census.hash?)));
            self.own = Some(Arc::new(OwnPage { page: page.clone(), hashes: hashes.collect() }));
        }
        effects.append(&mut self.waiting);
    }
}

/// Whether a node is a peer that compares hashes.
pub(super) fn compares(node: &Node<impl Env>, peer: NodeId) -> bool {
    peer != node.me() && node.version_with(peer) >= Some(ProtocolVersion::V22)
}

/// Asks a peer for a page that begins where the own page does.
pub(super) async fn ask(
    node: &Node<impl Env>,
    (to, own): (NodeId, &OwnPage),
    request: RangeRequest,
    deadline: Tick,
) -> Result<HeldPage, ReplicaStatus> {
    let hashes = request.partitions.iter().filter_map(|it| Some((*it, *own.hashes.get(it)?))).collect();
    let (limit, end, bytes_max) = (request.limit(), request.range.end.clone(), request.bytes_max);
    let order = end.order;
    let question = TaskRequest::RangeUnless(Box::new(RangeUnless { request, end, bytes_max, hashes }));
    let Differences { equal, others } = match node.env.ask(to, question, deadline.since(node.now())).await {
        Ok(TaskResponse::Differences(differences)) => differences,
        other => return Err(super::status_of(other)),
    };
    let others = match others {
        Others::Held(page) => page,
        Others::Digests(page) => page.into(),
    };
    if equal.is_empty() {
        return Ok(others);
    }
    let keys = own.page.keys.iter().filter(|held| equal.binary_search(&held.partition).is_ok()).cloned().collect();
    Ok(others.joined(HeldPage { keys, until: own.page.until.clone(), refused: Vec::new() }, limit, order))
}

/// Answers a peer's request.
pub(in crate::service) async fn answer(node: &Node<impl Env>, asked: RangeUnless) -> Result<Differences, Refusal> {
    let RangeUnless { request, end, bytes_max, hashes } = asked;
    let mut request = request.with(end, bytes_max);
    let (partitions, theirs): (Vec<_>, Vec<_>) = hashes.into_iter().unzip();
    let ours = super::census(node, &request, &partitions, 0)?;
    let is_equal = |at: &usize| ours[*at].hash == Some(theirs[*at]);
    let mut equal = Vec::from_iter((0..partitions.len()).filter(is_equal).map(|at| partitions[at]));
    equal.sort_unstable();
    let all = request.partitions.len();
    request.partitions.retain(|partition| equal.binary_search(partition).is_err());
    if !equal.is_empty() {
        // The coordinator's page ends with its own keys. So the other partitions need only their share.
        let limit = request.limit().share(request.partitions.len(), all);
        (request.keys_max, request.bytes_max) = (limit.keys, u32::try_from(limit.bytes).ok());
    }
    let wanted = request.wanted;
    let page = if request.partitions.is_empty() { HeldPage::default() } else { super::held(node, request).await? };
    let others = if wanted == Wanted::Digests { Others::Digests(page.into()) } else { Others::Held(page) };
    Ok(Differences { equal, others })
}

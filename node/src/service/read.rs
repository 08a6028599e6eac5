//! Client reads: one key, the local copy of a key, or a page of keys.

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt};
use quorate_protocol::api::message::{
    CountReply, Expiry, ReadReply, ReadRequest, ScanReply, ScanRequest, ScannedKey, ScannedValue, Sibling,
};
use quorate_protocol::api::range::Range;
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::limits::ANSWER_BYTES_MAX;
use quorate_protocol::paxos::Token;
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::{Refusal, ReplicaReply, ReplicaRequest};
use quorate_protocol::{Access, Body, BucketId, Context, Defect, Level, Siblings, Tick};

use super::{bounded, bucket, deadline, former_replicas, keyspace, locate, open};
use crate::admission::in_flight::{Permit, admit_level, admit_weak, reserve};
use crate::coordinator::request::{Operation, Request, Response};
use crate::env::{Detail, Ending, Event, Op};
use crate::message::{RangeRequest, ReplicaCall};
use crate::replica::pages::fetch::whole;
use crate::service::peer;
use crate::service::scan::held::Wanted;
use crate::service::scan::page;
use crate::service::scan::page::Found;
use crate::{Env, Node, coordinator};

/// Reads one key.
pub fn read(node: &Node<impl Env>, request: ReadRequest) -> impl Future<Output = Result<ReadReply, Failure>> {
    read_observed(node, request, |_| ())
}

/// Like [`read`]. `observe` gets the siblings from which the reply is built.
///
/// # Errors
/// The request is refused, or its level was not reached.
pub async fn read_observed(
    node: &Node<impl Env>,
    request: ReadRequest,
    observe: impl FnOnce(&Siblings),
) -> Result<ReadReply, Failure> {
    let mut found = find(node, request).await?;
    found.siblings = whole(node, found.key.stored(), found.siblings, found.deadline).await?;
    observe(&found.siblings);
    found.reply(node, false)
}

/// The result of a read for a reader that needs no context.
#[derive(Debug)]
pub struct Newest {
    /// The newest value, or a tombstone.
    pub body: Body,
    /// How many values the key has.
    pub values: usize,
    /// The key's token, if the read was at `linearizable`.
    pub token: Option<Token>,
}

/// Like [`read`], for a gateway. With `outlines`, it reads no entries of collections.
///
/// # Errors
/// As for [`read_observed`].
pub async fn read_newest(node: &Node<impl Env>, request: ReadRequest, outlines: bool) -> Result<Newest, Failure> {
    let mut found = find(node, request).await?;
    if found.siblings.is_paged() && !outlines {
        found.siblings = whole(node, found.key.stored(), found.siblings, found.deadline).await?;
    }
    found.check_size(node)?;
    let (body, values) = found.siblings.newest(outlines);
    if values > 1 {
        node.env.observe(Event::Siblings(found.level));
    }
    Ok(Newest { body, values, token: found.token })
}

/// The version that a read has found, before any of its pages is read.
pub(super) struct Version {
    pub(super) key: Key,
    pub(super) siblings: Siblings,
    pub(super) deadline: Tick,
    level: Level,
    begun: Tick,
    seen: Context,
    is_hidden: bool,
    pub(super) token: Option<Token>,
    receipt: Receipt,
    staleness: Option<Staleness>,
}

/// Reads a key at its level.
pub(super) async fn find(node: &Node<impl Env>, request: ReadRequest) -> Result<Version, Failure> {
    let (begun, permit) = (node.now(), admit_weak(node)?);
    let key = locate(node, request.bucket, &request.key)?;
    let hides = request.shows_newest && key.bucket().show_newest;
    let seen = request.seen.as_ref().map(|sealed| open(node, &key, sealed)).transpose()?;
    let level = request.level.unwrap_or_else(|| node.placement.default_level(key.bucket()));
    let deadline = deadline(node, begun, request.micros_left);
    let (mut permit, _counted) = (permit.with_memory(node, 0)?, node.memory.large_requests.reading());
    let mut staleness = None;
    let answer = 'answer: {
        if let Some(bound) = level.bound() {
            let (how, local) = Box::pin(bounded::read(node, (&key, seen.as_ref()), bound, (begun, deadline))).await;
            node.env.observe(Event::Bounded(*staleness.insert(how)));
            if let Some(answer) = local {
                break 'answer Ok(Response::Read(answer));
            }
        }
        admit_level(node, level)?;
        let request = Request { key: key.clone(), level, deadline, operation: Operation::Read { seen: seen.clone() } };
        permit.queue_entry = super::queue_if_large(node, &request, begun).await?;
        if former_replicas::count_for(&key, level, Access::Read) {
            break 'answer Box::pin(former_replicas::read(node, request, permit)).await;
        }
        coordinator::run(node, request, permit).await
    };
    let answer = answer.map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure });
    let about = |receipt| Detail::new(key.stored().bucket(), key.name(), receipt);
    let failed =
        |failure: &_| node.env.observe(Event::Answered(Op::Get, level, begun, Ending::Failed(failure), &about(None)));
    let (siblings, token, receipt) = match answer.inspect_err(failed)? {
        Response::Read(answer) => (answer.siblings, None, answer.receipt),
        Response::State { state, receipt } => (state.siblings.clone(), Some(state.token()), receipt),
        Response::Written(_) | Response::Decided(_) => unreachable!("a read finds something"),
    };
    let detail = Detail { found: Some(&siblings), ..about(Some(&receipt)) };
    node.env.observe(Event::Answered(Op::Get, level, begun, Ending::Ok, &detail));
    let is_hidden = hides && siblings.is_hidden();
    let siblings = if is_hidden { siblings.without_hidden() } else { siblings };
    let seen = seen.unwrap_or_else(Context::empty);
    Ok(Version { key, siblings, deadline, level, begun, seen, is_hidden, token, receipt, staleness })
}

/// Reads a key at `quorum` for a request that was admitted already. The answer covers what was `seen`.
pub(super) async fn at_quorum(
    node: &Node<impl Env>,
    key: Key,
    seen: Context,
    deadline: Tick,
) -> Result<ReadReply, Failure> {
    let (level, begun) = (Level::Quorum, node.now());
    let request = Request { key: key.clone(), level, deadline, operation: Operation::Read { seen: Some(seen) } };
    let Response::Read(answer) = coordinator::run(node, request, Permit::default()).await? else {
        unreachable!("a quorum read finds siblings")
    };
    let (siblings, receipt) = (whole(node, key.stored(), answer.siblings, deadline).await?, answer.receipt);
    let (seen, is_hidden, token, staleness) = (siblings.context().clone(), false, None, None);
    Version { key, siblings, deadline, level, begun, seen, is_hidden, token, receipt, staleness }.reply(node, false)
}

impl Version {
    /// Checks that the version fits into an answer, and tells admission control the version's size.
    fn check_size(&self, node: &Node<impl Env>) -> Result<(), Failure> {
        if self.siblings.bytes() > ANSWER_BYTES_MAX {
            let reason = Reason::state_too_large(self.siblings.bytes(), ANSWER_BYTES_MAX);
            return Err(Failure { reason, outcome: Outcome::NotApplied, replicas: self.receipt.replicas.clone() });
        }
        node.memory.large_requests.answered(&self.key, &self.siblings, self.begun);
        Ok(())
    }

    /// Builds the reply to the read. With `outlines`, the reply has no entries of collections.
    pub(super) fn reply(self, node: &Node<impl Env>, outlines: bool) -> Result<ReadReply, Failure> {
        self.check_size(node)?;
        let Self { key, siblings, level, seen, is_hidden, token, receipt, staleness, .. } = self;
        let is_partial = siblings.known().is_ahead() && !node.options().has(Defect::ReadContextNotPartial);
        let context = key.seal(&node.settings.seal, siblings.context(), is_partial);
        let unseen = unseen(&siblings, &seen);
        Ok(ReadReply {
            siblings: shown_as(node, level, &siblings, outlines),
            context,
            token,
            unseen,
            is_hidden,
            staleness,
            receipt,
        })
    }
}

/// Returns the versions of a key that this node's own replica holds, the overwritten ones too.
///
/// # Errors
/// The node or its replica refuses.
pub async fn copy(node: &Node<impl Env>, id: BucketId, key: Bytes) -> Result<Vec<Sibling>, Failure> {
    let _permit = admit_weak(node)?;
    let bucket = keyspace(node, id)?;
    let (stored, deadline) = (node.locate(bucket, &key), deadline(node, node.now(), u64::MAX));
    let call = ReplicaCall { bucket, key, request: ReplicaRequest::Read { strict: None }, micros_left: u64::MAX };
    match peer::replica(node, &[call], false).await.pop() {
        Some(ReplicaReply::State { siblings }) => {
            Ok(shown(node, Level::One, &whole(node, &stored, siblings, deadline).await?.with_overwritten()))
        }
        Some(ReplicaReply::Refused(refusal)) => Err(refusal.into()),
        _ => unreachable!("a read is answered with a state"),
    }
}

/// Reads a page of keys.
///
/// # Errors
/// The request is refused, or its level was not reached for some partition.
pub async fn scan(node: &Node<impl Env>, request: ScanRequest) -> Result<ScanReply, Failure> {
    let (begun, _permit) = (node.now(), admit_weak(node)?);
    let ScanRequest { with_values, finishes, shows_newest, .. } = request;
    let (bucket, deadline) = (bucket(node, request.bucket)?, deadline(node, begun, request.micros_left));
    let level = request.level.unwrap_or_else(|| node.placement.default_level(&bucket));
    let request = range_request(node, request)?;
    let (keyspace, prefix) = (request.bucket, request.range.prefix.clone());
    let recorded = node.settings.records.then(|| Box::new(request.clone()));
    let page = page(node, request, (level, finishes && with_values), deadline, |bytes| reserve(node, bytes)).await;
    let detail = Detail::new(keyspace, &prefix, page.as_ref().ok().map(|page| &page.receipt));
    node.env.observe(Event::Answered(Op::Scan, level, begun, Ending::of(&page), &detail));
    let mut page = page?;
    recorded.into_iter().for_each(|request| super::recording::scan(node, *request, (level, begun), &page));
    if shows_newest && bucket.show_newest {
        page.keys.retain(|(_, found)| !found.as_ref().is_ok_and(|found| found.is_hidden));
    }
    if node.layout().is_retired(keyspace) {
        // Single keys may have failed because the bucket was cleared. The client asks for the page again.
        return Err(Refusal::UnknownBucket.into());
    }
    node.env.observe(Event::Scanned(level, page.keys.len()));
    let value = |key: &Bytes, Found { siblings, state, .. }| ScannedValue {
        siblings: if with_values { shown(node, level, &siblings) } else { Vec::new() },
        context: with_values.then(|| {
            node.settings.seal.seal_in((bucket.id, keyspace), key, siblings.context(), siblings.known().is_ahead())
        }),
        token: state,
    };
    let keys = page.keys.into_iter().map(|(key, found)| ScannedKey { found: found.map(|it| value(&key, it)), key });
    Ok(ScanReply { keys: keys.collect(), next: page.next, receipt: page.receipt })
}

/// Counts the keys of a bucket, as far as one request can.
///
/// # Errors
/// As for [`scan`]. A range that is not the whole bucket is refused.
pub async fn count(node: &Node<impl Env>, request: ScanRequest) -> Result<CountReply, Failure> {
    let (begun, _permit) = (node.now(), admit_weak(node)?);
    if request.range != Range::default() || request.with_values {
        return Err(Refusal::Malformed.into());
    }
    let (bucket, deadline) = (bucket(node, request.bucket)?, deadline(node, begun, request.micros_left));
    let level = request.level.unwrap_or_else(|| node.placement.default_level(&bucket));
    let hides = request.shows_newest && bucket.show_newest;
    let request = range_request(node, request)?;
    let keyspace = request.bucket;
    let counted = super::scan::count::count(node, request, (level, hides), deadline).await;
    node.env.observe(Event::Answered(
        Op::Scan,
        level,
        begun,
        Ending::of(&counted),
        &Detail::new(keyspace, &Bytes::new(), None),
    ));
    if node.layout().is_retired(keyspace) {
        return Err(Refusal::UnknownBucket.into());
    }
    counted
}

/// What the replicas are asked for a client's scan.
fn range_request(node: &Node<impl Env>, request: ScanRequest) -> Result<RangeRequest, Refusal> {
    let (only, layout) = (request.partitions(), node.layout());
    let ScanRequest { bucket, range, with_values, keys_max, .. } = request;
    let keyspace = layout.keyspace(bucket).ok_or(Refusal::UnknownBucket)?;
    let exists = |partition| layout.of_part((keyspace, partition)).is_some();
    if !only.as_ref().is_none_or(|only| exists(*only.end())) {
        return Err(Refusal::Malformed);
    }
    let mut partitions = range.partitions(layout.partitions());
    partitions.retain(|partition| only.as_ref().map_or_else(|| exists(*partition), |only| only.contains(partition)));
    let wanted = if with_values { Wanted::Values } else { Wanted::Digests };
    Ok(RangeRequest { epoch: node.epoch(), bucket: keyspace, partitions, range, wanted, keys_max, bytes_max: None })
}

/// Estimates how many changes of a key a client with this context has missed. Zero if it has seen all live values.
fn unseen(siblings: &Siblings, had_seen: &Context) -> u64 {
    let mut values = siblings.live().filter(|(_, version)| version.value().is_some()).peekable();
    let has_seen_all = siblings.is_plain() && values.peek().is_some() && values.all(|(dot, _)| had_seen.covers(dot));
    if has_seen_all { 0 } else { siblings.context().dots().saturating_sub(had_seen.dots()) }
}

/// The values that a client is shown, oldest first.
pub(super) fn shown(node: &Node<impl Env>, level: Level, siblings: &Siblings) -> Vec<Sibling> {
    shown_as(node, level, siblings, false)
}

fn shown_as(node: &Node<impl Env>, level: Level, siblings: &Siblings, outlines: bool) -> Vec<Sibling> {
    let versions = siblings.shown(outlines).into_iter();
    let expiry = |at_ms: u64| Expiry { at_ms, left_ms: at_ms.saturating_sub(node.earliest_ms()) };
    let shown: Vec<Sibling> = versions
        .filter_map(|(dot, version)| {
            let value = version.value()?.clone();
            let expiry = version.body.expires_ms().map(expiry);
            Some(Sibling {
                value,
                dot,
                hlc: version.hlc,
                op: version.op,
                expiry,
                media_type: version.body.media_type().cloned(),
            })
        })
        .collect();
    if shown.len() > 1 {
        node.env.observe(Event::Siblings(level));
    }
    shown
}

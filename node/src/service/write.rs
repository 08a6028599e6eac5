//! Client writes: eventual writes and linearizable changes of one key, and queries for their outcome.

use std::pin::pin;

use futures::FutureExt;
use futures::future::{Either, join, join_all};
use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt};
use quorate_protocol::api::message::{
    ChangeReply, ChangeRequest, Changed, Edit, OutcomeReply, OutcomeRequest, WriteContext, WriteReply, WriteRequest,
};
use quorate_protocol::api::outcome::UnknownWhy;
use quorate_protocol::api::recording::{Made, State};
use quorate_protocol::api::since;
use quorate_protocol::client::hedging::gains_from_hedge;
use quorate_protocol::paxos::operation::{Decision, Done};
use quorate_protocol::paxos::{Change, Confirmation};
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::key::Key;
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Refusal, Seen};
use quorate_protocol::{Access, Attempt, Body, Context, Defect, Level, OpId, SealedContext, Tick};

use super::recording::{self, Intent};
use super::{check_horizon, deadline, former_replicas, locate, open};
use crate::admission::in_flight::{Permit, admit, admit_level, admit_weak};
use crate::coordinator::forwarding::{passed_on, unanswered};
use crate::coordinator::request::{Extras, Operation, Request, Response, WritePolicy};
use crate::coordinator::{Forward, Origin};
use crate::env::{Detail, Ending, Event, Op};
use crate::membership::stalls;
use crate::replica::disk_latency;
use crate::replica::loading::Load;
use crate::task::wait;
use crate::{Env, Node, coordinator};

type Answer = Result<WriteReply, Failure>;

/// A write or a change that has passed all checks.
struct Checked {
    request: Request<Key>,
    permit: Permit,
    pending: Pending,
}

/// The parts of a request that the service keeps until it replies.
struct Pending {
    key: Key,
    /// The context that the client's session has seen.
    session: Option<Context>,
    /// See [`Seen::Partial`].
    is_session_partial: bool,
    op: Op,
    level: Level,
    begun: Tick,
    /// See [`Detail::bytes`].
    bytes: usize,
    /// Set if the node records.
    intent: Option<Box<Intent>>,
}

/// Puts or deletes one key, or applies a command to it.
///
/// # Errors
/// The write has failed. The failure says whether the write may have been applied.
pub async fn write(node: &Node<impl Env>, request: WriteRequest) -> Answer {
    let begun = {
        let mut checked = check_write(node, &request)?;
        checked.permit.queue_entry = super::queue_if_large(node, &checked.request, checked.pending.begun).await?;
        begin(node, checked, request, Origin::Direct)
    };
    begun.await
}

/// Like [`write()`], for a write that another node has forwarded.
///
/// # Errors
/// As for [`write()`].
pub async fn forwarded(node: &Node<impl Env>, request: WriteRequest) -> Answer {
    let begun = begin(node, check_write(node, &request)?, request, Origin::Forwarded);
    begun.await
}

/// Checks a batch as a whole. Returns true if the batch may go to [`write_many`]. The answer to a linearizable write
/// holds its key's state, and so must not wait there for other answers.
///
/// # Errors
/// The batch is refused, and none of its writes is begun.
pub fn check_batch(node: &Node<impl Env>, writes: &[WriteRequest]) -> Result<bool, Failure> {
    admit_weak(node)?;
    // The results of commands might not fit into one reply.
    if writes.iter().any(|write| write.edit.is_some()) {
        return Err(Refusal::Malformed.into());
    }
    Ok(writes.iter().all(|write| write.level.is_some_and(|level| level != Level::Linearizable)))
}

/// Writes many keys. Writes that this node coordinates need no polling, so it awaits their answers one by one.
pub async fn write_many(node: &Node<impl Env>, requests: Vec<WriteRequest>) -> Vec<Answer> {
    let (mut here, mut elsewhere, mut first) = (Vec::with_capacity(requests.len()), Vec::new(), None);
    for (index, request) in requests.into_iter().enumerate() {
        let begun = check_write(node, &request).map(|checked| {
            let first = first.get_or_insert_with(|| checked.request.key.clone());
            begin(node, checked, request, Origin::Batch(first))
        });
        match begun {
            Ok(Either::Left(answer)) => here.push(Ok(answer)),
            Ok(Either::Right(answer)) => elsewhere.push(answer.map(move |answer| (index, answer))),
            Err(failure) => here.push(Err(failure)),
        }
    }
    let in_order = async {
        let mut answers = Vec::with_capacity(here.capacity());
        for begun in here {
            answers.push(async { begun?.await }.await);
        }
        answers
    };
    let (mut answers, others) = join(in_order, join_all(elsewhere)).await;
    others.into_iter().for_each(|(index, answer)| answers.insert(index, answer));
    answers
}

/// Changes one key by consensus.
///
/// # Errors
/// The change has failed. The failure says whether the change may have been applied.
pub async fn change(node: &Node<impl Env>, request: ChangeRequest) -> Result<ChangeReply, Failure> {
    let Checked { request, mut permit, mut pending } = check_change(node, request)?;
    permit.queue_entry = super::queue_if_large(node, &request, pending.begun).await?;
    let reply =
        coordinator::run(node, request, permit).await.and_then(|response| pending.changed(node, response.into_done()));
    let is_conflict = matches!(reply, Ok(ChangeReply { changed: Changed::Conflict { .. }, .. }));
    pending.ended(
        node,
        if is_conflict { Ending::Conflict } else { Ending::of(&reply) },
        reply.as_ref().ok().map(|it| &it.receipt),
    );
    reply
}

/// Returns an operation's outcome, and resolves it if the client asks. See [`quorate_protocol::api::outcome`].
///
/// # Errors
/// The outcome cannot be determined now. That says nothing about the operation.
pub async fn outcome(node: &Node<impl Env>, request: OutcomeRequest) -> Result<OutcomeReply, Failure> {
    let (op, permit) = (request.op, admit(node)?);
    let (key, deadline) =
        (locate(node, request.bucket, &request.key)?, deadline(node, node.now(), request.micros_left));
    if check_horizon(node, request.bucket, op, 0).is_err() {
        return Ok(OutcomeReply::Unknown(UnknownWhy::Forgotten));
    }
    let state = coordinator::run(node, Request::linearizable_read(key.clone(), deadline), Permit::default())
        .await?
        .into_state();
    let found = OutcomeReply::found(&state, &op, &node.confirmed);
    if !request.settle || !found.can_be_settled() {
        return Ok(found);
    }
    let (operation, permit) =
        (Operation::Change { op, attempt: Attempt(1), change: Change::Settle }, permit.with_memory(node, 0)?);
    let done = coordinator::run(node, Request { key, level: Level::Linearizable, deadline, operation }, permit).await;
    let done = done.map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })?.into_done();
    OutcomeReply::settled(&done, &op).map_err(|reason| Failure { replicas: done.receipt.replicas, ..reason.into() })
}

/// Begins a write here and now (left), or returns the work that is left for that (right).
fn begin<'a, E: Env>(
    node: &'a Node<E>,
    checked: Checked,
    asked: WriteRequest,
    origin: Origin<'_>,
) -> Either<impl Future<Output = Answer> + use<'a, E>, impl Future<Output = Answer> + use<'a, E>> {
    // A dot comes from the key's record.
    let (key, needs_dot) = (checked.request.key.stored(), checked.request.level != Level::Linearizable);
    let is_replica = |_: &Load| node.partition(key.part()).is_some_and(|it| it.role == Role::Home);
    if needs_dot && let Some(load) = Load::of(node, key).filter(is_replica) {
        let origin = if matches!(origin, Origin::Forwarded) { Origin::Forwarded } else { Origin::Direct };
        return Either::Right(Either::Left(Box::pin(load_and_write(node, load, checked, asked, origin))));
    }
    match begin_loaded(node, checked, asked, origin) {
        Either::Left(here) => Either::Left(here),
        Either::Right(elsewhere) => Either::Right(Either::Right(elsewhere)),
    }
}

/// Waits for the record of a write. Leaves the write to another replica if this node's disk is the slow one.
async fn load_and_write<E: Env>(
    node: &Node<E>,
    mut load: Load,
    checked: Checked,
    asked: WriteRequest,
    mut origin: Origin<'static>,
) -> Answer {
    let (deadline, replicas) = (checked.request.deadline, node.placement.location(&checked.request.key).homes);
    {
        let mut loaded = pin!(load.wait(node));
        loop {
            if matches!(origin, Origin::Direct) && disk_latency::slow(node, replicas.as_slice()) == Some(node.me()) {
                origin = Origin::SlowDisk;
                break;
            }
            if wait(node, &mut loaded, deadline.min(node.now().after(disk_latency::STALL / 4))).await {
                break;
            }
            if node.now() >= deadline {
                let failure = Failure::refused(Reason::Overloaded).of(asked.attempt);
                checked.pending.ended(node, Ending::Failed(&failure), None);
                return Err(failure);
            }
        }
    }
    let begun = begin_loaded(node, checked, asked, origin);
    drop(load);
    begun.await
}

/// Begins a write here (left), or returns the work of forwarding it (right).
fn begin_loaded<'a, E: Env>(
    node: &'a Node<E>,
    Checked { request, permit, mut pending }: Checked,
    asked: WriteRequest,
    origin: Origin<'_>,
) -> Either<impl Future<Output = Answer> + use<'a, E>, impl Future<Output = Answer> + use<'a, E>> {
    let deadline = request.deadline;
    match coordinator::begin(node, request, permit, origin) {
        // These two futures are boxed: they are rare, and would enlarge every write.
        Ok(answer) if former_replicas::count_for(&pending.key, pending.level, Access::Write) => {
            Either::Right(Either::Left(Box::pin(async move {
                let answer = match answer.await {
                    Ok(response) => former_replicas::tell(node, &pending.key, deadline).await.map(|()| response),
                    failed => failed,
                };
                reply(node, &mut pending, answer)
            })))
        }
        Err(to) => Either::Right(Either::Right(Box::pin(forward(node, to, asked, deadline, pending)))),
        Ok(answer) => Either::Left(answer.map(move |answer| reply(node, &mut pending, answer))),
    }
}

/// Ends a write that this node has coordinated.
fn reply(node: &Node<impl Env>, pending: &mut Pending, answer: Result<Response, Failure>) -> Answer {
    let reply = answer.and_then(|response| pending.written(node, response));
    pending.ended(node, Ending::of(&reply), reply.as_ref().ok().map(|it| &it.receipt));
    reply
}

/// Forwards a write to a replica. If the replica answers, it has counted the write in its own metrics.
async fn forward<E: Env>(
    node: &Node<E>,
    Forward { replica, needed, permit: _permit }: Forward,
    request: WriteRequest,
    deadline: Tick,
    pending: Pending,
) -> Answer {
    let is_retry = request.attempt.is_retry();
    // Do not give up on the replica before `begin_by`: the client cannot retry the write sooner.
    let give_up_from = request.begin_by.filter(|_| gains_from_hedge(&request, pending.level.base())).map(Tick);
    let call = node.env.forward(replica, WriteRequest { micros_left: deadline.since(node.now()), ..request });
    let report = |answer: &Answer| {
        let receipt = answer.as_ref().ok().map(|it| &it.receipt);
        let detail = Detail { forwarded_to: Some(replica), ..pending.detail(receipt) };
        node.env.observe(Event::Forwarded(pending.op, pending.level, pending.begun, Ending::of(answer), &detail));
    };
    let answer =
        stalls::forwarded(node, replica, give_up_from, call).await.inspect(report).unwrap_or_else(|no_answer| {
            let (layout, took) = (node.layout(), node.now().since(pending.begun));
            let homes = &layout.of(layout.group(pending.key.bucket(), pending.key.stored().partition())).homes;
            let failure = unanswered(no_answer, is_retry, (replica, needed), homes, took, node.options());
            let detail = Detail { forwarded_to: Some(replica), ..pending.detail(None) };
            node.env.observe(Event::Answered(
                pending.op,
                pending.level,
                pending.begun,
                Ending::Failed(&failure),
                &detail,
            ));
            Err(failure)
        });
    let is_reachable = || {
        let homes = node.placement.location(&pending.key).homes;
        Needed::at(pending.level, Access::Write, &homes).is_ok_and(|it| it.is_met(&homes, |it| node.is_up(it)))
    };
    answer.map_err(|failure| passed_on(failure, is_reachable, |replica| node.is_up(replica)))
}

fn check_write<E: Env>(node: &Node<E>, request: &WriteRequest) -> Result<Checked, Failure> {
    let &WriteRequest { op, attempt, ttl_ms, fence, micros_left, .. } = request;
    let check = || {
        let permit = admit_confirming(node, op, request.confirmed)?;
        let (key, begin_by) = (locate(node, request.bucket, &request.key)?, request.begin_by.map(Tick));
        let seen = match &request.context {
            WriteContext::Seen(sealed) if sealed.is_partial() => Seen::Partial(open(node, &key, sealed)?),
            WriteContext::Seen(sealed) => Seen::Context(open(node, &key, sealed)?),
            WriteContext::Blind => Seen::Blind,
            WriteContext::Concurrent => Seen::Nothing,
        };
        let operation = match request.edit.as_deref().cloned() {
            Some(Edit { command, age_ms }) => Operation::Edit { op, attempt, begin_by, command, age_ms },
            None => {
                Operation::Write { op, attempt, begin_by, seen, session: Context::empty(), body: request.body.clone() }
            }
        };
        let level = request.level.unwrap_or_else(|| node.placement.default_level(key.bucket()));
        if former_replicas::count_for(&key, level, Access::Write) {
            former_replicas::check_reachable(node, &key)?;
        }
        check(node, permit, (key, level, operation), Extras { ttl_ms, fence }, request.session.as_ref(), micros_left)
    };
    check().map_err(|failure| failure.of(attempt))
}

fn check_change<E: Env>(node: &Node<E>, request: ChangeRequest) -> Result<Checked, Failure> {
    let ChangeRequest { bucket, key, change, ttl_ms, fence, op, attempt, session, micros_left, confirmed } = request;
    let check = || {
        let permit = admit_confirming(node, op, confirmed)?;
        let asked =
            (locate(node, bucket, &key)?, Level::Linearizable, Operation::of_client(&key, op, attempt, change)?);
        check(node, permit, asked, Extras { ttl_ms, fence }, session.as_ref(), micros_left)
    };
    check().map_err(|failure| failure.of(attempt))
}

/// Admits a request. Its confirmation counts even if the request is refused.
fn admit_confirming<E: Env>(node: &Node<E>, op: OpId, confirmed: Option<Confirmation>) -> Result<Permit, Failure> {
    if let Some(confirmation) = confirmed {
        node.confirm(op.client, &[confirmation]);
    }
    admit_weak(node)
}

/// Checks an operation, and reserves memory for its values.
fn check<E: Env>(
    node: &Node<E>,
    permit: Permit,
    (key, level, mut operation): (Key, Level, Operation),
    extras: Extras,
    session: Option<&SealedContext>,
    micros_left: u64,
) -> Result<Checked, Failure> {
    let is_session_partial = session.is_some_and(SealedContext::is_partial);
    let (begun, session) = (node.now(), session.map(|sealed| open(node, &key, sealed)).transpose()?);
    if let Operation::Write { seen: Seen::Blind, session: replaced, .. } = &mut operation
        && let Some(seen) = session.as_ref().filter(|_| !is_session_partial)
    {
        replaced.clone_from(seen);
    }
    let op = match &operation {
        Operation::Write { body, .. } | Operation::Change { change: Change::Write(body), .. } => {
            if matches!(body, Body::Tombstone) { Op::Delete } else { Op::Put }
        }
        Operation::Change { change: Change::Cas { .. }, .. } => Op::Cas,
        _ => Op::Modify,
    };
    let attempt = operation.attempt();
    let refused = |failure: Failure| {
        let failure = failure.of(attempt);
        node.env.observe(Event::Answered(
            op,
            level,
            begun,
            Ending::Failed(&failure),
            &Detail::new(key.stored().bucket(), key.name(), None),
        ));
        failure
    };
    let operation = operation.admit(level.base(), extras, WritePolicy::of(key.bucket()), || node.latest_ms());
    let operation = operation.map_err(|reason| refused(reason.into()))?;
    if let Operation::Change { op, change, .. } = &operation {
        check_horizon(node, key.bucket().id, *op, 0).map_err(refused)?;
        since::check_change(node.layout().version(), change).map_err(|reason| refused(reason.into()))?;
    }
    admit_level(node, level).map_err(refused)?;
    let bytes = operation.values().map(|value| value.len()).sum();
    let permit = permit.with_memory(node, bytes).map_err(refused)?;
    let intent = node.settings.records.then(|| Intent::of(&operation));
    let request = Request { key: key.clone(), level, deadline: deadline(node, begun, micros_left), operation };
    let pending = Pending { key, session, is_session_partial, op, level, begun, bytes, intent };
    Ok(Checked { request, permit, pending })
}

impl Pending {
    fn written(&mut self, node: &Node<impl Env>, response: Response) -> Answer {
        if let Response::Written(written) = response {
            self.record(node, |intent| intent.state(&written.context));
            let (context, session) = self.seal(node, &written.context, written.is_partial);
            let (dot, result, receipt) = (Some(written.dot), written.result, written.receipt);
            return Ok(WriteReply { dot, context, session, result, token: None, receipt });
        }
        let done = response.into_done();
        let bytes = done.state.siblings.collection_bytes();
        self.bytes = self.bytes.max(bytes);
        let ChangeReply { changed, token, context, session, receipt } = self.changed(node, done)?;
        let Changed::Applied { result } = changed else {
            // The client has used this operation id before, for a compare-and-set.
            return Err(Failure { replicas: receipt.replicas, ..Reason::Superseded.into() });
        };
        node.env.observe(Event::Collection(bytes));
        Ok(WriteReply { dot: None, context, session, result, token: Some(token), receipt })
    }

    fn changed(&mut self, node: &Node<impl Env>, done: Done) -> Result<ChangeReply, Failure> {
        node.memory.large_requests.answered(&self.key, &done.state.siblings, self.begun);
        let (changed, token) = match done.decision {
            Decision::Applied { token, result } => (Changed::Applied { result }, token),
            Decision::Conflict { token, current, recorded } => (Changed::Conflict { current, recorded }, token),
            _ => return Err(done.failure().expect("it was not applied, and met no conflict")),
        };
        if matches!(changed, Changed::Applied { .. }) {
            self.record(node, |_| State::of(&done.state.siblings));
        }
        // A repeated answer has an empty context, but its session must see the change
        // (`docs/internals/design/paxos.md`).
        let is_repeated = done.context.is_empty();
        if is_repeated && !node.options().has(Defect::RepeatedAnswerNotInSession) {
            self.session.get_or_insert_default().merge(done.state.siblings.context());
        }
        let (context, session) = self.seal(node, &done.context, done.state.siblings.known().is_ahead());
        Ok(ChangeReply { changed, token, context, session, receipt: done.receipt })
    }

    /// Records the write with the state that it has left, if the node records.
    #[inline]
    fn record(&mut self, node: &Node<impl Env>, state: impl FnOnce(&Intent) -> State) {
        if let Some(intent) = self.intent.take() {
            let made = Made::State(state(&intent));
            recording::write(node, self.key.stored(), (self.level, self.begun), made, intent.overwrite);
        }
    }

    /// Seals the context of the reply, and the session's context merged with it.
    fn seal(
        &mut self,
        node: &Node<impl Env>,
        context: &Context,
        is_partial: bool,
    ) -> (SealedContext, Option<SealedContext>) {
        let session = self.session.as_mut().map(|seen| {
            let is_partial = is_partial || (self.is_session_partial && !context.includes(seen));
            seen.merge(context);
            self.key.seal(&node.settings.seal, seen, is_partial)
        });
        (self.key.seal(&node.settings.seal, context, is_partial), session)
    }

    fn ended(&self, node: &Node<impl Env>, ending: Ending<'_>, receipt: Option<&Receipt>) {
        node.env.observe(Event::Answered(self.op, self.level, self.begun, ending, &self.detail(receipt)));
    }

    fn detail<'a>(&'a self, receipt: Option<&'a Receipt>) -> Detail<'a> {
        Detail { bytes: self.bytes, ..Detail::new(self.key.stored().bucket(), self.key.name(), receipt) }
    }
}

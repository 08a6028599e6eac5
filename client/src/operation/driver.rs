//! Retry driver: sends the requests and runs the timers that the machine [`Attempts`] asks for.
//!
//! **Promise.** The operation ends by its deadline. The machine alone decides when it is sent, and with which attempt
//! number. The driver reports each failure as exactly as it can: *not sent*, *lost*, or the coordinator's error.
//!
//! **Rules.**
//! - *Upon `Send`*: connect if need be, and call. If too little time is left for an answer, report *not sent*. Convert
//!   the time by which an eventual write must begin to the node's clock.
//! - *Upon an answer*: measure its node. *Upon silence, a broken connection or a failed connect*: suspect its node.
//! - *Upon `Check`*: tell the machine what the node has answered lately, and probe or avoid it by the verdict.
//! - *Upon the end*: drop the calls that are still out, which cancels them as far as that is possible.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaStatus};
use quorate_protocol::api::since;
use quorate_protocol::client::deadlines::stretched;
use quorate_protocol::client::hedging::{Verdict, gains_from_hedge};
use quorate_protocol::client::op_ids::RequestSlots;
use quorate_protocol::client::retry::{
    AttemptOptions, Attempts, ClientEffect, ClientInput, ClientTimer, GaveUp, Leftover, Nature, Sending, Trouble,
};
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::notes::Notes;
use quorate_protocol::paxos::Token;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Attempt, Level, ProtocolVersion, SealedContext, Tick};
use quorate_ring::NodeId;
use quorate_rpc::kv::{
    ChangeReply, ChangeRequest, Changed, CommitReply, CommitRequest, KeyValueRequest, KeyValueResponse, OutcomeReply,
    OutcomeRequest, ReadReply, ReadRequest, SettleRequest, WriteReply, WriteRequest,
};
use smallvec::SmallVec;
use tarpc::client::RpcError;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use crate::client::Inner;
use crate::error::Unreached;
use crate::net::link::{Channel, Link, LinkError, call_context};
use crate::operation::clock::{Budget, micros};
use crate::operation::local::KeyRequest;

/// The number of keys of a transaction for which an attempt gets one time-out.
const KEYS_PER_TIMEOUT: usize = 128;

/// The coordinator's reply or failure, unless the call itself failed.
pub(crate) type CallResult<R> = Result<Result<R, Failure>, RpcError>;

/// A request that the driver can send.
pub(crate) trait Request: Clone + Send + Sync {
    type Reply: Send;
    /// Returns the kind of the operation, which decides when the request may be sent again.
    fn nature(&self) -> Nature;

    /// Returns the number of the request's first attempt.
    fn first_attempt(&self) -> Attempt {
        Attempt(0)
    }

    /// A copy of the request for one attempt. `begin_by` is in the ticks of the receiving node.
    fn sent_as(&self, attempt: Attempt, begin_by: Option<u64>, micros_left: u64) -> Self;

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<Self::Reply>> + Send;

    fn receipt(reply: &Self::Reply) -> Option<&Receipt>;

    /// Refuses the request if a node of this protocol version could not read or apply it.
    fn check_version(&self, _: ProtocolVersion) -> Result<(), Reason> {
        Ok(())
    }

    /// How many attempt time-outs a healthy coordinator may need. A second one would only double the work.
    fn timeouts(&self) -> usize {
        1
    }

    /// Returns the request's level, or `None` if the request uses the bucket's level.
    fn level(&self) -> Option<Level> {
        Some(Level::Linearizable)
    }

    /// Whether all clients should ask the same coordinator first.
    fn wants_ring_order(&self) -> bool {
        false
    }

    /// Whether a second coordinator can help, in a bucket with this level.
    fn may_hedge(&self, _: Level) -> bool {
        false
    }

    /// Adds the age of the operation id to the request, if the node needs the age.
    fn with_age(self, _: &Inner) -> Self {
        self
    }

    /// Piggybacks the confirmation of an earlier operation, if one is due for this node.
    fn with_confirmation(self, _: &Mutex<RequestSlots>, _: NodeId) -> Self {
        self
    }

    /// Builds the reply to a retry whose outcome only the client remembers. The reply has no context.
    fn applied_earlier(_: Token, _: Option<Bytes>, _: Receipt) -> Option<Self::Reply> {
        None
    }

    /// Whether the reply is valid only if no other attempt gets a different reply.
    fn is_provisional(_: &Self::Reply) -> bool {
        false
    }
}

impl KeyRequest for ReadRequest {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn message(self) -> KeyValueRequest {
        match self.level.and_then(|level| level.bound()) {
            Some(_) => KeyValueRequest::ReadBounded { request: self },
            None => KeyValueRequest::Read { request: self },
        }
    }

    fn answer(response: KeyValueResponse) -> Option<Result<ReadReply, Failure>> {
        match response {
            KeyValueResponse::Read(answer) => Some(answer),
            KeyValueResponse::ReadBounded(answer) => {
                Some(answer.map(|(reply, staleness)| ReadReply { staleness, ..reply }))
            }
            _ => None,
        }
    }
}

impl Request for ReadRequest {
    type Reply = ReadReply;

    fn level(&self) -> Option<Level> {
        self.level
    }

    fn nature(&self) -> Nature {
        Nature::Read
    }

    fn sent_as(&self, _: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self { micros_left, ..self.clone() }
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<ReadReply>> + Send {
        channel.direct.send(left, self.message()).map(|answer| Self::answer(answer?).ok_or(RpcError::Shutdown))
    }

    fn may_hedge(&self, level: Level) -> bool {
        self.level.unwrap_or(level) != Level::All
    }

    fn receipt(reply: &ReadReply) -> Option<&Receipt> {
        Some(&reply.receipt)
    }

    fn wants_ring_order(&self) -> bool {
        self.level == Some(Level::Linearizable)
    }
}

impl KeyRequest for WriteRequest {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn message(self) -> KeyValueRequest {
        KeyValueRequest::Write { request: self }
    }

    fn answer(response: KeyValueResponse) -> Option<Result<WriteReply, Failure>> {
        if let KeyValueResponse::Write(answer) = response { Some(answer) } else { None }
    }
}

impl Request for WriteRequest {
    type Reply = WriteReply;

    fn level(&self) -> Option<Level> {
        self.level
    }

    fn nature(&self) -> Nature {
        Nature::of_write(self)
    }

    fn applied_earlier(token: Token, result: Option<Bytes>, receipt: Receipt) -> Option<WriteReply> {
        let context = SealedContext::from_bytes(Bytes::new());
        Some(WriteReply { dot: None, context, session: None, result, token: Some(token), receipt })
    }

    /// A write that reuses an operation id begins as a retry.
    fn first_attempt(&self) -> Attempt {
        self.attempt
    }

    fn sent_as(&self, attempt: Attempt, begin_by: Option<u64>, micros_left: u64) -> Self {
        Self { attempt, begin_by, micros_left, ..self.clone() }
    }

    fn with_age(mut self, inner: &Inner) -> Self {
        if let Some(edit) = &mut self.edit {
            edit.age_ms = inner.now_ms().saturating_sub(self.op.issued_ms);
        }
        self
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<WriteReply>> + Send {
        channel.direct.send(left, self.message()).map(|answer| Self::answer(answer?).ok_or(RpcError::Shutdown))
    }

    fn may_hedge(&self, level: Level) -> bool {
        gains_from_hedge(self, level)
    }

    fn receipt(reply: &WriteReply) -> Option<&Receipt> {
        Some(&reply.receipt)
    }

    fn with_confirmation(self, slots: &Mutex<RequestSlots>, node: NodeId) -> Self {
        let confirmed = slots.lock().next_confirmation(&self.op, node);
        Self { confirmed, ..self }
    }

    fn wants_ring_order(&self) -> bool {
        self.level == Some(Level::Linearizable)
    }
}

impl Request for ChangeRequest {
    type Reply = ChangeReply;

    fn check_version(&self, version: ProtocolVersion) -> Result<(), Reason> {
        since::check_change(version, &self.change)
    }

    fn nature(&self) -> Nature {
        Nature::Change
    }

    fn first_attempt(&self) -> Attempt {
        self.attempt
    }

    fn sent_as(&self, attempt: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self { attempt, micros_left, ..self.clone() }
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<ChangeReply>> + Send {
        channel.direct.send(left, KeyValueRequest::Change { request: self }).map(|answer| match answer? {
            KeyValueResponse::Change(answer) => Ok(answer),
            _ => Err(RpcError::Shutdown),
        })
    }

    fn may_hedge(&self, _: Level) -> bool {
        true
    }

    fn receipt(reply: &ChangeReply) -> Option<&Receipt> {
        Some(&reply.receipt)
    }

    fn with_confirmation(self, slots: &Mutex<RequestSlots>, node: NodeId) -> Self {
        let confirmed = slots.lock().next_confirmation(&self.op, node);
        Self { confirmed, ..self }
    }

    fn wants_ring_order(&self) -> bool {
        true
    }

    fn applied_earlier(token: Token, result: Option<Bytes>, receipt: Receipt) -> Option<ChangeReply> {
        let context = SealedContext::from_bytes(Bytes::new());
        Some(ChangeReply { changed: Changed::Applied { result }, token, context, session: None, receipt })
    }

    fn is_provisional(reply: &ChangeReply) -> bool {
        matches!(reply.changed, Changed::Conflict { recorded: false, .. })
    }
}

impl Request for OutcomeRequest {
    type Reply = OutcomeReply;

    /// An outcome query counts as a change: if the query fails, the outcome of the write stays unknown.
    fn nature(&self) -> Nature {
        Nature::Change
    }

    fn first_attempt(&self) -> Attempt {
        Attempt(1)
    }

    fn sent_as(&self, _: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self { micros_left, ..self.clone() }
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<OutcomeReply>> + Send {
        channel.calls.outcome(call_context(left), self)
    }

    fn receipt(_: &OutcomeReply) -> Option<&Receipt> {
        None
    }

    fn wants_ring_order(&self) -> bool {
        true
    }
}

impl Request for CommitRequest {
    type Reply = CommitReply;

    fn check_version(&self, version: ProtocolVersion) -> Result<(), Reason> {
        since::check_transaction(version, self.parts.iter().map(|it| &it.part))
    }

    fn timeouts(&self) -> usize {
        if self.bulk.is_some() {
            // The node of a bulk transaction is in this process, so only the deadline ends the wait.
            return u32::MAX as usize;
        }
        let bytes: usize = self.parts.iter().flat_map(|it| it.part.values()).map(|value| value.len()).sum();
        self.parts.len().div_ceil(KEYS_PER_TIMEOUT) + bytes / (2 * VALUE_BYTES_MAX)
    }

    fn nature(&self) -> Nature {
        if self.parts.iter().all(|part| part.part.update.is_none()) { Nature::Read } else { Nature::Change }
    }

    fn first_attempt(&self) -> Attempt {
        self.attempt
    }

    fn sent_as(&self, attempt: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self { attempt, micros_left, ..self.clone() }
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<CommitReply>> + Send {
        channel.calls.commit(call_context(left), self)
    }

    fn may_hedge(&self, _: Level) -> bool {
        self.timeouts() == 1
    }

    fn receipt(_: &CommitReply) -> Option<&Receipt> {
        None
    }

    fn wants_ring_order(&self) -> bool {
        true
    }
}

impl Request for SettleRequest {
    type Reply = OutcomeReply;

    fn timeouts(&self) -> usize {
        self.keys.len().div_ceil(KEYS_PER_TIMEOUT)
    }

    fn nature(&self) -> Nature {
        Nature::Change
    }

    fn first_attempt(&self) -> Attempt {
        Attempt(1)
    }

    fn sent_as(&self, _: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self { micros_left, ..self.clone() }
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<OutcomeReply>> + Send {
        channel.calls.settle(call_context(left), self)
    }

    fn receipt(_: &OutcomeReply) -> Option<&Receipt> {
        None
    }
}

/// How an operation failed, over all its attempts.
#[derive(Clone, Debug)]
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    /// The last failure from a coordinator. An earlier failure stays if it is more informative.
    pub(crate) failure: Option<(NodeId, Failure)>,
    pub(crate) unreached: Vec<Unreached>,
    /// The nodes that were sent the request and did not answer.
    pub(crate) silent: Vec<NodeId>,
    pub(crate) timed_out: bool,
    /// The key refuses operation ids issued up to this time as too old. Nothing was applied; a later id helps.
    pub(crate) forgotten_until_ms: Option<u64>,
}

/// The result of one attempt.
enum SendResult<R> {
    Answer(R),
    Failure(Failure),
    Unreached(Arc<LinkError>),
    TooLate,
    Lost,
}

/// The result of an operation, and how its attempts went.
pub(crate) struct Driven<R> {
    pub(crate) result: Result<R, Ended>,
    /// Whether some node could not be reached or broke off, even if another one answered.
    pub(crate) had_link_trouble: bool,
    /// The number of attempts, including those that could not connect.
    pub(crate) sendings: u32,
    /// The node that answered with success.
    pub(crate) answered_by: Option<NodeId>,
    pub(crate) leftover: Leftover,
}

impl<R> Driven<R> {
    pub(crate) fn is_unknown(&self) -> bool {
        self.result.as_ref().is_err_and(|ended| ended.outcome == Outcome::Unknown)
    }
}

/// Sends `request` to the candidates, in order and as often as needed. Ends by the budget's deadline. `is_far` says
/// that the request may wait for another region. With a `first_failure`, the caller has made the first attempt itself.
///
/// # Panics
/// If there is no candidate.
pub(crate) async fn drive<R: Request>(
    (request, bucket_level, is_far): (&R, Level, bool),
    candidates: &[&Arc<Link>],
    inner: &Inner,
    budget: Budget,
    seed: u64,
    mut first_failure: Option<Box<Failure>>,
) -> Driven<R::Reply> {
    let nodes = candidates.iter().map(|link| link.node).collect();
    let options = attempt_options(request, inner, (candidates[0], is_far));
    let mut machine = Attempts::new(options, nodes, request.nature(), request.first_attempt(), budget.deadline, seed);
    if let Some((at, earlier_micros)) = budget.first_sent {
        machine.follow(at, earlier_micros);
    }
    // A write that must connect first would miss a short start deadline.
    let is_ready = || !request.nature().has_start_deadline() || candidates[0].live().is_some();
    let is_hedged = inner.link_settings.hedges && candidates.len() > 1 && request.may_hedge(bucket_level) && is_ready();
    if is_hedged {
        inner.hedge_budget.lock().earn();
        machine = machine.hedged(candidates[0].health.latency(is_far).lock().interval_micros());
    }
    let mut now = if is_hedged { budget.clock.now() } else { budget.started };
    let (mut notes, mut effects) = (Notes::default(), Vec::with_capacity(4));
    let mut timers = Timers::new(budget);
    let mut in_flight = SmallVec::new();
    let mut log = AttemptLog { is_far, ..AttemptLog::default() };
    let sleep = sleep_until(budget.end());
    tokio::pin!(sleep);
    machine.step(now, ClientInput::Start, &mut effects, &mut notes);
    loop {
        for effect in effects.drain(..) {
            match effect {
                ClientEffect::Send { sending, to, attempt, begin_by } => {
                    let link =
                        *candidates.iter().find(|link| link.node == to).expect("the machine sends to candidates");
                    log.sent.push(Sent { link, at: now, is_in_flight: true });
                    let sent = Box::pin(send(link, request, inner, (attempt, begin_by), budget, first_failure.take()));
                    in_flight.push(sent.map(move |result| (sending, result)));
                }
                ClientEffect::SetTimer(timer, at) => timers.set(timer, at),
                ClientEffect::Finish(end) => {
                    return Driven {
                        had_link_trouble: log.had_link_trouble(),
                        sendings: u32::try_from(log.sent.len()).unwrap_or(u32::MAX),
                        answered_by: log.answered_by.filter(|_| end.is_ok()),
                        leftover: machine.leftover(),
                        result: end.map_err(|gave_up| log.ended(gave_up)),
                    };
                }
            }
        }
        timers.arm(sleep.as_mut());
        let input = tokio::select! {
            biased;
            (sending, result) = first(&mut in_flight) => log.input::<R>(sending, result, budget),
            () = sleep.as_mut() => ClientInput::Timer(timers.due()),
        };
        now = budget.clock.now();
        match input {
            ClientInput::Timer(ClientTimer::Silence(sending)) => log.silence(sending),
            ClientInput::Timer(ClientTimer::Check(sending)) => {
                let link = log.sent[sending.0 as usize].link;
                let signs = (sending, *link.health.heard.lock());
                let verdict = machine.check(now, signs, &mut inner.hedge_budget.lock(), &mut effects, &mut notes);
                link.follow(if is_far && verdict == Verdict::Stuck { Verdict::Probe } else { verdict }, now);
            }
            ClientInput::Answered(sending, _)
            | ClientInput::Provisional(sending, _)
            | ClientInput::Troubled(sending, Trouble::Failed(_)) => log.answered(sending, now, is_hedged),
            _ => {}
        }
        machine.step(now, input, &mut effects, &mut notes);
    }
}

/// Returns the time-outs of a request whose first attempt goes to `first`.
fn attempt_options(request: &impl Request, inner: &Inner, (first, is_far): (&Link, bool)) -> AttemptOptions {
    let AttemptOptions { silence_micros, begin_micros, .. } = inner.options;
    let has_defaults = silence_micros == AttemptOptions::default().silence_micros;
    let round_trip = if is_far && has_defaults { inner.link_settings.round_trip_micros() } else { 0 };
    let first_round = if request.nature() == Nature::Announced { first.health.slow_micros(is_far) } else { 0 };
    AttemptOptions {
        silence_micros: stretched(silence_micros, round_trip).saturating_mul(request.timeouts() as u64),
        // A write may have to be forwarded and announced before it begins.
        begin_micros: begin_micros.max(first_round).max(2 * round_trip),
        ..inner.options
    }
}

/// Waits until one of the attempts ends, and removes that attempt. `FuturesUnordered` is not used, because it would
/// wake its task at once. A caller that joins many operations would then yield, and its requests would leave two by
/// two.
async fn first<F: Future + Unpin>(in_flight: &mut SmallVec<F, 1>) -> F::Output {
    poll_fn(|cx| {
        for index in 0..in_flight.len() {
            if let Poll::Ready(result) = in_flight[index].poll_unpin(cx) {
                in_flight.remove(index);
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    })
    .await
}

/// Makes one attempt on one node, connecting if need be. Rare paths are boxed to keep the future small.
async fn send<R: Request>(
    link: &Arc<Link>,
    request: &R,
    inner: &Inner,
    (attempt, begin_by): (Attempt, Option<Tick>),
    budget: Budget,
    known_failure: Option<Box<Failure>>,
) -> SendResult<R::Reply> {
    if let Some(failure) = known_failure {
        return SendResult::Failure(*failure);
    }
    let channel = match link.live() {
        Some(channel) => channel,
        None if budget.micros_left() == 0 => return SendResult::TooLate,
        None => match Box::pin(timeout(budget.time_left(), link.channel())).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return SendResult::Unreached(error),
            Err(_elapsed) => return SendResult::TooLate,
        },
    };
    if let Err(reason) = request.check_version(channel.version) {
        return SendResult::Failure(Failure::refused(reason).of(attempt));
    }
    let begin_by = match begin_by {
        Some(tick) => match channel.tick_at(tick, budget.time_left()).await {
            Ok(tick) => Some(tick),
            // Only the clock request was sent, not the operation.
            Err(RpcError::Server(_)) => return SendResult::Failure(Failure::refused(Reason::Overloaded)),
            Err(RpcError::Send(_) | RpcError::Shutdown | RpcError::Channel(_) | RpcError::DeadlineExceeded) => {
                return SendResult::Unreached(Arc::new(LinkError::Broken));
            }
        },
        None => None,
    };
    let micros_left = budget.micros_left();
    if micros_left == 0 {
        return SendResult::TooLate;
    }
    let started = Instant::now();
    let left = Duration::from_micros(micros_left);
    let sent =
        || request.sent_as(attempt, begin_by, micros_left).with_age(inner).with_confirmation(&inner.lanes, link.node);
    match sent().call(&channel, left).await {
        Ok(Ok(reply)) => {
            link.health.succeeded(micros(started.elapsed()));
            SendResult::Answer(reply)
        }
        Ok(Err(failure)) => {
            if failure.reason == (Reason::Refused { refusal: Refusal::Expired }) {
                channel.came_late();
            }
            SendResult::Failure(failure)
        }
        // The connection has too many requests in flight. The node refused this one before handling it.
        Err(RpcError::Server(_)) => SendResult::Failure(Failure::refused(Reason::Overloaded)),
        // The frame was never begun.
        Err(RpcError::Send(_)) => SendResult::Unreached(Arc::new(LinkError::Broken)),
        Err(RpcError::Shutdown | RpcError::Channel(_) | RpcError::DeadlineExceeded) => SendResult::Lost,
    }
}

struct Sent<'a> {
    link: &'a Arc<Link>,
    at: Tick,
    is_in_flight: bool,
}

/// The results of the attempts so far, for the error text and node health. The machine does not use them.
#[derive(Default)]
struct AttemptLog<'a> {
    sent: SmallVec<Sent<'a>, 1>,
    /// Whether the operation waits for another region. If such an operation fails, its coordinator is still the best
    /// one for local operations.
    is_far: bool,
    /// The last node that answered with success.
    answered_by: Option<NodeId>,
    failure: Option<(NodeId, Failure)>,
    unreached: Vec<Unreached>,
    silent: Vec<NodeId>,
}

impl AttemptLog<'_> {
    fn input<R: Request>(
        &mut self,
        sending: Sending,
        result: SendResult<R::Reply>,
        budget: Budget,
    ) -> ClientInput<R::Reply> {
        let sent = &mut self.sent[sending.0 as usize];
        sent.is_in_flight = false;
        let (link, node) = (sent.link, sent.link.node);
        let trouble = match result {
            SendResult::Answer(reply) => {
                self.answered_by = Some(node);
                let is_provisional = R::is_provisional(&reply);
                return if is_provisional {
                    ClientInput::Provisional(sending, reply)
                } else {
                    ClientInput::Answered(sending, reply)
                };
            }
            SendResult::Failure(failure) => {
                link.health.trust();
                let lacks_replicas = matches!(
                    failure.reason,
                    Reason::Unreachable { .. } | Reason::Unavailable { .. } | Reason::TimedOut { .. }
                );
                if failure.reason.is_retryable()
                    && !(self.is_far && lacks_replicas)
                    && !matches!(failure.reason, Reason::Behind | Reason::Held | Reason::OverQuota { .. })
                    && failure.reason != (Reason::Refused { refusal: Refusal::Expired })
                {
                    link.health.avoid(budget.clock.now());
                }
                if self.failure.as_ref().is_none_or(|(_, earlier)| !is_more_informative(earlier, &failure)) {
                    self.failure = Some((node, failure.clone()));
                }
                Trouble::Failed(failure)
            }
            SendResult::Unreached(error) => {
                self.unreached.retain(|unreached| unreached.node != node);
                self.unreached.push(Unreached { node, error });
                Trouble::NotSent
            }
            SendResult::TooLate => Trouble::NotSent,
            SendResult::Lost => {
                link.suspect(Arc::new(LinkError::Broken));
                self.silence_of(node);
                Trouble::Lost
            }
        };
        ClientInput::Troubled(sending, trouble)
    }

    /// Notes a sign of life, and the latency that sets the interval of later checks.
    fn answered(&self, sending: Sending, now: Tick, is_hedged: bool) {
        let Sent { link, at, .. } = &self.sent[sending.0 as usize];
        link.health.answered(now);
        if is_hedged {
            link.health.latency(self.is_far).lock().record(now.since(*at));
        }
    }

    /// Suspects the node of an attempt that is still unanswered.
    fn silence(&mut self, sending: Sending) {
        let sent = &self.sent[sending.0 as usize];
        if sent.is_in_flight && !(self.is_far && sent.link.health.heard.lock().probe > sent.at) {
            sent.link.suspect(Arc::new(LinkError::Silent));
        }
    }

    fn had_link_trouble(&self) -> bool {
        !self.unreached.is_empty() || !self.silent.is_empty()
    }

    fn silence_of(&mut self, node: NodeId) {
        if !self.silent.contains(&node) {
            self.silent.push(node);
        }
    }

    fn ended(mut self, gave_up: GaveUp) -> Ended {
        let in_flight: Vec<NodeId> =
            self.sent.iter().filter(|sent| sent.is_in_flight).map(|sent| sent.link.node).collect();
        for node in in_flight {
            self.silence_of(node);
        }
        let Self { failure, unreached, silent, .. } = self;
        let forgotten_until_ms = gave_up.forgotten_until_ms();
        Ended { outcome: gave_up.outcome, failure, unreached, silent, timed_out: gave_up.timed_out, forgotten_until_ms }
    }
}

/// Whether the earlier failure tells more than the later one. That is so if only the earlier failure names replicas
/// that hold the write, as when a retry reached no replica. It is also so if the earlier failure names a full disk, and
/// the deadline cut the later attempt short.
fn is_more_informative(earlier: &Failure, later: &Failure) -> bool {
    let is_unknown = earlier.outcome == Outcome::Unknown;
    let is_full = earlier.replicas.iter().any(|it| it.status == ReplicaStatus::Refused(Refusal::DiskFull));
    let is_cut_short = matches!(later.reason, Reason::TimedOut { .. }) && earlier.outcome == later.outcome;
    (is_unknown && earlier.answered().next().is_some() && later.answered().next().is_none())
        || (is_full && is_cut_short)
}

/// The operation's timers, behind one sleeper.
struct Timers {
    budget: Budget,
    set: SmallVec<(Tick, ClientTimer), 3>,
}

impl Timers {
    fn new(budget: Budget) -> Self {
        Self { budget, set: SmallVec::new() }
    }

    fn set(&mut self, timer: ClientTimer, at: Tick) {
        self.set.push((at, timer));
    }

    fn arm(&self, mut sleep: std::pin::Pin<&mut Sleep>) {
        let next = self.set.iter().map(|(at, _)| *at).min().unwrap_or(self.budget.deadline);
        let at = self.budget.clock.instant(next);
        if sleep.deadline() != at {
            sleep.as_mut().reset(at);
        }
    }

    /// Takes the timer that has gone off.
    fn due(&mut self) -> ClientTimer {
        let first = (0..self.set.len()).min_by_key(|index| self.set[*index].0);
        first.map_or(ClientTimer::Deadline, |index| self.set.swap_remove(index).1)
    }
}

//! At-most-once delivery: a runtime or a proxy may send a request twice, and the client sees only one of the answers.
//!
//! **Promise.** Of all copies of a request with `Quorate-Delivery`, at most one runs, whichever nodes they reach and
//! however late. Each copy gets the answer of the one that ran, or the outcome *unknown*.
//!
//! A client first gets a *ticket* from one node's process, the *addressee*, which alone may run requests with that
//! ticket. The header is `TICKET.SLOT.SEQUENCE`. A slot has one request at a time, so the addressee remembers only the
//! last request of each slot.
//!
//! **Rules.**
//! - *Upon a request for another node*: run nothing, and answer *misdirected*.
//! - *Upon a greater sequence number than the slot's last*: run the request, and keep its answer.
//! - *Upon a copy of the slot's last request*: wait for the answer of the first copy, and repeat that answer. If the
//!   first copy was cancelled, or its answer was too large to keep, the outcome is unknown.
//! - *Upon an older request, or a ticket of an earlier process*: run nothing. The outcome is unknown.
//! - *Upon [`SLOTS_MAX`] slots*: forget the half with the oldest tickets. No new slot of those tickets runs.
//!
//! A first attempt without the header is remembered by its operation id, which has a slot and a sequence number too.
//! That protects a client only from copies that reach the same process, and only until the slot is forgotten.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use axum::body::{Body, HttpBody};
use axum::http::header::CONNECTION;
use axum::http::{HeaderName, HeaderValue, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use quorate_client::{ClientId, OpId};
use quorate_protocol::admission::users::UserName;
use quorate_ring::NodeId;
use tokio::time::timeout;

use super::connection::TRANSFER_MAX;
use super::problem::Problem;
use super::request::{header, parsed};

/// Most slots that a process remembers. Each takes a few hundred bytes beside its answer.
const SLOTS_MAX: usize = 16_384;

/// Most bytes of an answer that is kept, with its headers.
const ANSWER_BYTES_MAX: usize = 2 << 10;

/// The requests that this process has begun.
pub(super) struct Deliveries {
    node: NodeId,
    /// A random id of this process, so that a restarted node accepts no ticket of its earlier process.
    process: u64,
    memory: Mutex<Memory>,
}

/// Names a process, and one client of that process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    node: NodeId,
    process: u64,
    number: u64,
}

/// The header `Quorate-Delivery`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    ticket: Ticket,
    slot: u16,
    sequence: u64,
}

#[derive(Default)]
struct Memory {
    /// The number of the last ticket.
    issued: u64,
    /// Slots of the tickets up to this number may have been forgotten.
    forgotten: u64,
    slots: HashMap<Slot, Last>,
}

/// Identifies a request slot. Users share no slots, so no user gets another user's answer.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Slot {
    user: Option<UserName>,
    sender: Sender,
    number: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Sender {
    Ticket(u64),
    Client(ClientId),
}

/// The last request of a slot.
struct Last {
    sequence: u64,
    /// A digest of the path and the query. A caller that reuses a number must not get the answer for another key.
    target: blake3::Hash,
    /// The number of the request's ticket, or else of the last ticket at the time of the request.
    age: u64,
    answer: Shared<oneshot::Receiver<Kept>>,
}

#[derive(Clone)]
struct Kept {
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Bytes,
}

/// The decision on how to handle one copy of a request.
enum Verdict {
    Run(oneshot::Sender<Kept>),
    Repeat(Shared<oneshot::Receiver<Kept>>),
    Unknown,
    Misdirected,
}

impl Deliveries {
    pub(super) fn new(node: NodeId) -> Self {
        Self { node, process: rand::random(), memory: Mutex::default() }
    }

    pub(super) fn ticket(&self) -> Ticket {
        let mut memory = self.memory.lock();
        memory.issued += 1;
        Ticket { node: self.node, process: self.process, number: memory.issued }
    }

    /// Answers a request by `run`, unless another copy of the request runs or may have run.
    pub(super) async fn once<B: HttpBody + Unpin, F: Future<Output = Response>>(
        &self,
        request: Request<B>,
        user: Option<&UserName>,
        run: impl FnOnce(Request<B>) -> F,
    ) -> Result<Response, Problem> {
        let answer = match self.judge(&request, user)? {
            None => return Ok(run(request).await),
            Some(Verdict::Run(copies)) => return Ok(keep(run(request).await, copies).await),
            Some(Verdict::Repeat(first)) => first.await.map_or_else(|_cancelled| unknown(), Kept::into_response),
            Some(Verdict::Unknown) => unknown(),
            Some(Verdict::Misdirected) => misdirected(),
        };
        // A client that is still sending would see a broken connection in place of the answer.
        let mut body = request.into_body();
        let _late = timeout(TRANSFER_MAX, async { while body.frame().await.is_some_and(|it| it.is_ok()) {} }).await;
        Ok(answer)
    }

    /// Decides how to handle this copy of a request. Returns `None` if the request has no id by which its copies can be
    /// recognised.
    fn judge<B>(&self, request: &Request<B>, user: Option<&UserName>) -> Result<Option<Verdict>, Problem> {
        let value = |name| header(request.headers(), name).map(HeaderValue::as_bytes);
        let (sender, number, sequence) = if request.method().is_safe() {
            return Ok(None);
        } else if let Some(given) = value("quorate-delivery") {
            let Delivery { ticket, slot, sequence } = parsed("Quorate-Delivery", given)?;
            if ticket.process != self.process {
                return Ok(Some(if ticket.node == self.node { Verdict::Unknown } else { Verdict::Misdirected }));
            }
            (Sender::Ticket(ticket.number), slot, sequence)
        } else if value("quorate-attempt") == Some(b"1")
            && let Some(op) = value("idempotency-key")
                .and_then(|it| crate::idempotency::unquoted(str::from_utf8(it).ok()?).parse::<OpId>().ok())
            && !op.is_eventual()
        {
            (Sender::Client(op.client), op.lane, op.seq)
        } else {
            return Ok(None);
        };
        let target = blake3::hash(request.uri().path_and_query().map_or("", |it| it.as_str()).as_bytes());
        Ok(Some(self.memory.lock().admit(Slot { user: user.cloned(), sender, number }, sequence, target)))
    }
}

impl Memory {
    fn admit(&mut self, slot: Slot, sequence: u64, target: blake3::Hash) -> Verdict {
        let age = match (self.slots.get(&slot), slot.sender) {
            (Some(last), _) if (last.sequence, last.target) == (sequence, target) => {
                return Verdict::Repeat(last.answer.clone());
            }
            (Some(last), _) if last.sequence >= sequence => return Verdict::Unknown,
            (None, Sender::Ticket(number)) if number <= self.forgotten || number > self.issued => {
                return Verdict::Unknown;
            }
            (_, Sender::Ticket(number)) => number,
            (_, Sender::Client(_)) => self.issued,
        };
        if self.slots.len() >= SLOTS_MAX {
            self.forget_half();
        }
        let (copies, answer) = oneshot::channel();
        self.slots.insert(slot, Last { sequence, target, age, answer: answer.shared() });
        Verdict::Run(copies)
    }

    fn forget_half(&mut self) {
        let mut ages: Vec<u64> = self.slots.values().map(|last| last.age).collect();
        let median = *ages.select_nth_unstable(self.slots.len() / 2).1;
        self.forgotten = self.forgotten.max(median);
        self.slots.retain(|_, last| last.age > median);
    }
}

/// Returns `response`. If the response is small, also shares it with the other copies of its request.
async fn keep(response: Response, copies: oneshot::Sender<Kept>) -> Response {
    let head_bytes: usize = response.headers().values().map(HeaderValue::len).sum();
    if response.body().size_hint().exact().is_none_or(|bytes| bytes as usize + head_bytes > ANSWER_BYTES_MAX) {
        return response;
    }
    let (head, body) = response.into_parts();
    let body = body.collect().await.expect("a body of known length is in memory").to_bytes();
    let headers = head.headers.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    let _forgotten = copies.send(Kept { status: head.status, headers, body: body.clone() });
    Response::from_parts(head, body.into())
}

impl Kept {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.body));
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.headers);
        response
    }
}

fn unknown() -> Response {
    let detail = "this copy of the request was not run, and the node does not know what became of other copies";
    in_doubt(StatusCode::GATEWAY_TIMEOUT, detail).into_response()
}

/// The status is not 421, upon which some runtimes send the request again by themselves. The connection is closed, so
/// that a balancer of connections chooses anew, until all connections of the client lead to the addressee.
fn misdirected() -> Response {
    let detail = "this copy of the request was not run: Quorate-Delivery names another node";
    ([(CONNECTION, "close")], in_doubt(StatusCode::GONE, detail)).into_response()
}

fn in_doubt(status: StatusCode, detail: &str) -> Problem {
    let mut problem = Problem::new(status, detail);
    (problem.0.outcome, problem.0.retryable) = ("unknown", Some(true));
    problem
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}-{}", self.node, self.process, self.number)
    }
}

impl FromStr for Delivery {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = || {
            let mut parts = text.split(['-', '.']);
            let (node, process) = (parts.next()?.parse().ok()?, u64::from_str_radix(parts.next()?, 16).ok()?);
            let ticket = Ticket { node, process, number: parts.next()?.parse().ok()? };
            let (slot, sequence) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
            parts.next().is_none().then_some(Self { ticket, slot, sequence })
        };
        read().ok_or("give TICKET.SLOT.SEQUENCE, with a ticket of POST /v1/clients")
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    fn request(ticket: Ticket, slot: usize, sequence: u64) -> Request<Body> {
        let delivery = format!("{ticket}.{slot}.{sequence}");
        Request::put("/v1/kv/default/a")
            .header("quorate-delivery", delivery)
            .body(Body::empty())
            .expect("it is well formed")
    }

    /// The status that the caller gets, if the request would be answered with `status`.
    async fn answer(deliveries: &Deliveries, request: Request<Body>, status: u16) -> u16 {
        let run = |_| ready(StatusCode::from_u16(status).expect("it is well formed").into_response());
        deliveries.once(request, None, run).await.expect("it is well formed").status().as_u16()
    }

    #[tokio::test]
    async fn only_the_first_copy_at_the_addressee_runs() {
        let [addressee, restarted, other] = [1, 1, 2].map(|node| Deliveries::new(NodeId(node)));
        let ticket = addressee.ticket();
        assert_eq!(answer(&addressee, request(ticket, 0, 1), 204).await, 204);
        assert_eq!(answer(&addressee, request(ticket, 0, 1), 412).await, 204);
        assert_eq!(answer(&restarted, request(ticket, 0, 1), 412).await, 504);
        assert_eq!(answer(&other, request(ticket, 0, 1), 412).await, 410);
        assert_eq!(answer(&addressee, request(ticket, 0, 2), 200).await, 200);
        assert_eq!(answer(&addressee, request(ticket, 0, 1), 412).await, 504);
    }

    #[tokio::test]
    async fn the_copy_of_a_cancelled_request_is_unknown() {
        let deliveries = Deliveries::new(NodeId(1));
        let ticket = deliveries.ticket();
        assert!(deliveries.once(request(ticket, 0, 1), None, |_| pending()).now_or_never().is_none());
        assert_eq!(answer(&deliveries, request(ticket, 0, 1), 204).await, 504);
    }

    #[tokio::test]
    async fn a_full_memory_runs_no_forgotten_request_again() {
        let deliveries = Deliveries::new(NodeId(1));
        let tickets: Vec<Ticket> = (0..=SLOTS_MAX).map(|_| deliveries.ticket()).collect();
        for ticket in &tickets {
            assert_eq!(answer(&deliveries, request(*ticket, 0, 1), 204).await, 204);
        }
        assert!(deliveries.memory.lock().slots.len() <= SLOTS_MAX / 2);
        assert_eq!(answer(&deliveries, request(tickets[0], 0, 1), 412).await, 504);
        assert_eq!(answer(&deliveries, request(tickets[SLOTS_MAX - 1], 0, 1), 412).await, 204);
    }

    #[tokio::test]
    async fn a_user_gets_no_answer_that_was_for_another() {
        let deliveries = Deliveries::new(NodeId(1));
        let (ticket, kim) = (deliveries.ticket(), UserName::try_from("kim".to_owned()).expect("it is well formed"));
        let run = |_| ready(StatusCode::NO_CONTENT.into_response());
        deliveries.once(request(ticket, 0, 1), Some(&kim), run).await.expect("it is well formed");
        assert_eq!(answer(&deliveries, request(ticket, 0, 1), 403).await, 403);
    }
}

//! Collection queries: reads whose cost depends only on the part of the collection that they touch.
//!
//! **Rules.**
//! - *Upon a query*: route, retry and hedge it as a read.
//! - *Upon an answer that has only the first page*: ask the same node for the rest. That node keeps (*pins*) the
//!   version that it has read.
//! - *Upon dropping the pages*: release the pin. If that request is lost, the pin expires.

use std::future::IntoFuture;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::api::collection::query::{Answer, Found, Query, Select, Step};
use quorate_protocol::api::failure::{Excess, Failure, Reason, Receipt};
use quorate_protocol::api::validate::check_commands;
use quorate_protocol::client::retry::Nature;
use quorate_protocol::limits::{QUERY_NAMES_MAX, STEPS_MAX};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Access, Attempt, Level};
use quorate_ring::NodeId;
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse, Paging, QueryReply, QueryRequest, ReadRequest};
use tarpc::client::RpcError;
use tokio::task::AbortHandle;

use crate::error::{Error, Verb};
use crate::kv::get::Read;
use crate::net::link::Channel;
use crate::operation::Target;
use crate::operation::driver::{CallResult, Request};
use crate::operation::local::KeyRequest;
use crate::session::Session;

/// How often a pin is renewed for a slow reader. A node drops it after 30 seconds.
const RENEWAL: Duration = Duration::from_secs(8);

/// Steps on one version of a key, to be sent by `.await`.
#[derive(Clone, Debug)]
#[must_use = "a query is sent by `.await`"]
pub struct Ask {
    pub(crate) target: Target,
    pub(crate) steps: Vec<Step>,
}

/// The result of a query's steps.
#[derive(Clone, Debug)]
pub struct Answered {
    /// The key before the steps. A collection may be shown as its outline.
    pub read: Read,
    /// The answer to each step.
    pub answers: Vec<Result<Answer, Inapplicable>>,
}

impl Ask {
    /// The level, instead of the client's or the bucket's.
    pub fn at_level(mut self, level: Level) -> Self {
        self.target.settings.level = Some(level);
        self
    }

    /// The total deadline, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.target.settings.set_deadline(deadline);
        self
    }

    /// Runs the query in `session`: the query sees at least what the session has seen, and the session remembers the
    /// result.
    pub fn session(mut self, session: &Session) -> Self {
        self.target.settings.session = Some(session.clone());
        self
    }
}

impl IntoFuture for Ask {
    type Output = Result<Answered, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move { Ok(self.target.ask(self.steps, Paging::Once).await?.0) }.boxed()
    }
}

/// The answer to a query, in pages of one version of the key. Each page has the whole deadline.
#[derive(Debug)]
pub struct Entries {
    target: Target,
    /// The query for the next page.
    rest: Option<Query>,
    /// The id of the pinned version of the collection. `target` then names the node that holds the pin.
    pin: Option<u64>,
    read: Option<Read>,
    renewing: Option<AbortHandle>,
}

impl Entries {
    pub(crate) fn new(target: Target, query: Query) -> Self {
        Self { target, rest: Some(query), pin: None, read: None, renewing: None }
    }

    /// Returns the next page of entries. There is at least one page, and none after an error.
    pub async fn next(&mut self) -> Option<Result<Found, Error>> {
        let page = self.page(self.rest.clone()?).await;
        let rest = page.as_ref().ok().and_then(|found| found.rest);
        self.rest = self.rest.take().zip(rest).map(|(query, (skip, count))| Query { skip, count, ..query });
        Some(page)
    }

    /// The version that is read, once the first page has come.
    pub fn read(&self) -> Option<&Read> {
        self.read.as_ref()
    }

    /// Renews the pin, if there is one, until this is dropped.
    pub(crate) fn keep_pinned(&mut self) {
        let (Some(number), Some(rest), None) = (self.pin, &self.rest, &self.renewing) else { return };
        let (target, count) = (self.target.clone(), Step::Query(Query::all(rest.kind).counting()));
        let renewing = tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEWAL).await;
                if let Err(Error::VersionGone { .. }) = target.ask(vec![count.clone()], Paging::Next(number)).await {
                    return;
                }
            }
        });
        self.renewing = Some(renewing.abort_handle());
    }

    async fn page(&mut self, query: Query) -> Result<Found, Error> {
        let paging = self.pin.map_or(Paging::First, Paging::Next);
        let (answered, pin) = self.target.ask(vec![Step::Query(query)], paging).await?;
        if let Some((node, number)) = pin {
            (self.target.settings.via, self.target.settings.session) = (Some(node), None);
            self.pin = Some(number);
        }
        let (read, found) = self.target.found(answered)?;
        self.read = Some(read);
        Ok(found)
    }
}

impl Drop for Entries {
    fn drop(&mut self) {
        self.renewing.iter().for_each(AbortHandle::abort);
        if let Some(number) = self.pin
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let target = self.target.clone();
            runtime.spawn(async move { drop(target.ask(Vec::new(), Paging::Next(number)).await) });
        }
    }
}

impl Target {
    /// Sends steps. Also returns the pin, if the node keeps one.
    pub(crate) fn ask(
        &self,
        steps: Vec<Step>,
        paging: Paging,
    ) -> impl Future<Output = Result<(Answered, Option<(NodeId, u64)>), Error>> {
        match self.settings.drafts.as_ref().filter(|_| !steps.is_empty()) {
            Some(drafts) => Box::pin(drafts.ask(self, steps, paging)).left_future(),
            None => self.send_steps(steps, paging).right_future(),
        }
    }

    pub(crate) async fn send_steps(
        &self,
        steps: Vec<Step>,
        paging: Paging,
    ) -> Result<(Answered, Option<(NodeId, u64)>), Error> {
        if self.idempotency_key.is_some() {
            return Err(self.unsupported(Verb::Get, "idempotency key"));
        }
        check_steps(&steps).map_err(|reason| self.invalid(Verb::Get, None, reason))?;
        let (budget, via) = (self.inner.budget(self.settings.deadline), self.settings.via);
        let (snapshot, info) = self.prepare(Verb::Get, Access::Read, budget).await?;
        let guard = self.turn(Verb::Get, &info, budget).await?;
        let (level, seen) = (self.level_sent(&info), guard.as_ref().and_then(|guard| guard.seen()));
        let read =
            ReadRequest { bucket: info.id, key: self.key.clone(), level, seen, micros_left: 0, shows_newest: false };
        let request = QueryRequest { read, steps, paging };
        let result = match paging {
            // Only the driver knows what it means that a pinned version has expired.
            Paging::Next(_) => {
                let partition = snapshot.ring.partitions().of_key(&self.key);
                let driven = Box::pin(self.inner.send(&request, (&snapshot, &info), partition, via, budget)).await;
                driven.result.map(|reply| (reply, driven.answered_by))
            }
            _ => self.inner.run_local_first(&request, &snapshot, &info, via, budget).await,
        };
        let operation = || self.operation(Verb::Get, Some(&info), None);
        let (reply, node) = result.map_err(|ended| ended.into_error(operation(), budget))?;
        let QueryReply { read, answers, pin } = reply.ok_or_else(|| Error::VersionGone { operation: operation() })?;
        if let Some(guard) = guard {
            guard.remember(read.context.clone(), !read.siblings.is_empty());
        }
        let read = Read::new(self.key.clone(), level, read);
        Ok((Answered { read, answers }, node.zip(pin)))
    }

    /// The answer to a single query.
    pub(crate) fn found(&self, Answered { read, mut answers }: Answered) -> Result<(Read, Found), Error> {
        match answers.pop() {
            Some(Ok(Answer::Found(found))) => Ok((read, found)),
            Some(Err(why)) => Err(self.invalid(Verb::Get, None, Reason::Inapplicable { why })),
            _ => Err(Error::Unreadable {
                operation: self.operation(Verb::Get, None, None),
                coordinator: read.receipt().coordinator,
            }),
        }
    }
}

/// Refuses what a node would refuse, or could not decode.
fn check_steps(steps: &[Step]) -> Result<(), Reason> {
    let too_many = Err(Reason::Excess(Excess::CommandEntries));
    if steps.len() > STEPS_MAX {
        return too_many;
    }
    steps.iter().try_for_each(|step| match step {
        Step::Command(command) => check_commands(std::slice::from_ref(command)),
        Step::Query(Query { select: Select::Named(names), .. }) if names.len() > QUERY_NAMES_MAX => too_many.clone(),
        Step::Query(query) => query.is_well_formed().then_some(()).ok_or(Reason::NoCollection),
    })
}

impl Request for QueryRequest {
    /// The reply is `None` if the pinned version is gone. That counts as an answer, because no retry helps.
    type Reply = Option<QueryReply>;

    fn level(&self) -> Option<Level> {
        self.read.level
    }

    fn nature(&self) -> Nature {
        Nature::Read
    }

    fn sent_as(&self, attempt: Attempt, begin_by: Option<u64>, micros_left: u64) -> Self {
        Self { read: self.read.sent_as(attempt, begin_by, micros_left), steps: self.steps.clone(), paging: self.paging }
    }

    async fn call(self, channel: &Channel, left: Duration) -> CallResult<Self::Reply> {
        let is_pinned = matches!(self.paging, Paging::Next(_));
        match Self::answer(channel.direct.send(left, self.message()).await?).ok_or(RpcError::Shutdown)? {
            Err(failure) if is_pinned && failure.reason == (Reason::Refused { refusal: Refusal::Expired }) => {
                Ok(Ok(None))
            }
            answer => Ok(answer),
        }
    }

    fn may_hedge(&self, level: Level) -> bool {
        self.read.may_hedge(level)
    }

    fn receipt(reply: &Self::Reply) -> Option<&Receipt> {
        reply.as_ref().map(|reply| &reply.read.receipt)
    }

    fn wants_ring_order(&self) -> bool {
        self.read.wants_ring_order()
    }
}

impl KeyRequest for QueryRequest {
    fn key(&self) -> &[u8] {
        &self.read.key
    }

    fn message(self) -> KeyValueRequest {
        KeyValueRequest::Query { request: self }
    }

    fn answer(response: KeyValueResponse) -> Option<Result<Self::Reply, Failure>> {
        if let KeyValueResponse::Query(answer) = response { Some(answer.map(Some)) } else { None }
    }
}

//! Collection queries: serves a client's request for a part of a collection, such as one field of a hash. The node
//! reads the key at the request's level, and answers from the version that it finds.

use quorate_protocol::api::collection::query::{Answer, Step};
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::message::{Paging, QueryReply, QueryRequest};
use quorate_protocol::api::validate::check_commands;
use quorate_protocol::pages::{Pager, Shape};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::replica::Refusal;
use quorate_protocol::{Siblings, limits};

use super::read::find;
use super::{deadline, locate};
use crate::admission::in_flight::admit_weak;
use crate::replica::pages::fetch::{Fetcher, settled};
use crate::replica::pages::pins::{self, Pin};
use crate::{Env, Node};

type Answers = Vec<Result<Answer, Inapplicable>>;

/// Reads parts of a collection.
///
/// # Errors
/// The request is refused, or its level was not reached.
pub async fn query(node: &Node<impl Env>, request: QueryRequest) -> Result<QueryReply, Failure> {
    request.steps.iter().try_for_each(|step| match step {
        Step::Command(command) => check_commands(std::slice::from_ref(command)),
        Step::Query(query) => query.is_well_formed().then_some(()).ok_or(Reason::NoCollection),
    })?;
    if let Paging::Next(number) = request.paging {
        return Box::pin(next(node, request, number)).await;
    }
    let QueryRequest { read, steps, paging } = request;
    let mut found = find(node, read).await?;
    let (key, mut fetcher) = (found.key.clone(), Fetcher::unlimited(node));
    fetcher.prefetches = !found.siblings.is_settled();
    let work = |pager: &Pager<'_>| {
        let mut version = settled(node, &found.siblings, pager);
        let answers = answers(&version, &steps, pager);
        if !found.siblings.is_settled() {
            version.carry_new(pager);
        }
        (version, answers)
    };
    let (version, answers) = fetcher.run_until(node, (key.stored(), found.deadline), work).await?;
    found.siblings = version.clone();
    let read = found.reply(node, !steps.is_empty())?;
    let pin = (paging == Paging::First && is_cut(&answers)).then(|| pins::number(node));
    if let Some(number) = pin {
        Box::pin(pins::pin(node, (key.stored(), number), version, Some(read.clone()))).await?;
    }
    Ok(QueryReply { read, answers, pin })
}

/// Answers from a pinned version.
async fn next(node: &Node<impl Env>, request: QueryRequest, number: u64) -> Result<QueryReply, Failure> {
    let (_permit, key) = (admit_weak(node)?, locate(node, request.read.bucket, &request.read.key)?);
    let Some(Pin { version, reply: Some(read), .. }) = pins::renew(node, key.stored(), number) else {
        return Err(Refusal::Expired.into());
    };
    let (deadline, mut fetcher) = (deadline(node, node.now(), request.read.micros_left), Fetcher::unlimited(node));
    fetcher.pin = Some((number, version.clone()));
    let work = |pager: &Pager<'_>| answers(&version, &request.steps, pager);
    let answers = fetcher.run_until(node, (key.stored(), deadline), work).await?;
    // The last page does not release the pin: a quota may withhold that page, and the client then asks again.
    if request.steps.is_empty() {
        pins::unpin(node, key.stored(), number);
    }
    Ok(QueryReply { read, pin: is_cut(&answers).then_some(number), answers })
}

/// Answers the steps of a query from a version. Several steps come from a transaction, and may read as much as a
/// transaction may.
fn answers(version: &Siblings, steps: &[Step], pager: &Pager<'_>) -> Answers {
    let Shape { answer_bytes, .. } = *pager.shape();
    version.try_out(steps, if steps.len() > 1 { limits::TRANSACTION_READ_BYTES_MAX } else { answer_bytes }, pager)
}

fn is_cut(answers: &Answers) -> bool {
    answers.iter().any(|answer| matches!(answer, Ok(Answer::Found(found)) if found.rest.is_some()))
}

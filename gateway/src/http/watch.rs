//! Watches, as server-sent events.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::Arc;

use axum::response::Response;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{iter, unfold};
use quorate_client::{Client, Error, SESSION_KEYS_MAX, Update, Watch, WatchHost};
use quorate_server::ConnectionSlot;

use super::json::{Item, event, events};
use super::problem::Problem;
use super::request::{ApiRequest, Decoded, LEVEL, Named};
use crate::pace::Pace;

/// The memory that a watch needs for each reported key, beside some copies of the key.
const KEY_BYTES: usize = 512;

/// Paces a watch with the gateway's other tasks, and counts its memory as its connection's.
#[derive(Debug)]
struct Host {
    pace: Arc<Pace>,
    visit: Arc<ConnectionSlot>,
}

impl WatchHost for Host {
    fn spawn(&self, request: BoxFuture<'static, ()>) {
        tokio::spawn(Arc::clone(&self.pace).run(request));
    }

    fn hold(&self, bytes: usize) -> Box<dyn Send> {
        Box::new(self.visit.hold(bytes))
    }
}

/// Follow a key or a prefix
///
/// An event `key` tells what a key holds, first for all that are there and then whenever one changes. The last state
/// is never missed. `up-to-date` says that all that was there has been told. `problem` ends the stream. After a broken
/// connection everything is told anew: a key that is not told before `up-to-date` is gone.
#[utoipa::path(get, path = "/v1/watch", tag = "Keys",
    params(
        ("bucket" = Option<String>, Query, example = "default"),
        ("key" = Option<String>, Query, description = "The key to follow."),
        ("prefix" = Option<String>, Query, description = "Follow all keys that begin so.", example = "cart:"),
        Named, Decoded,
    ),
    responses((status = 200, description = "The data of `key` is an Item.", content_type = "text/event-stream")),
)]
pub(super) async fn watch(request: ApiRequest) -> Result<Response, Problem> {
    request.head.takes(&["bucket", "key", "prefix", "json", LEVEL])?;
    let wants_json = request.head.wants_json()?;
    let mut full_clients = 0;
    let (first, updates) = loop {
        let client = request.gateway().clients.nth_of(&request.caller.principal, full_clients);
        let mut updates = wanted(&request, &client)?.stream();
        match updates.next().await.transpose() {
            Err(Error::TooManyWatches { .. }) => full_clients += 1,
            first => break (first?, updates),
        }
    };
    // An outage ends the stream too: the client can turn to another node, and this node cannot do that for the client.
    let updates = unfold(Some(updates), |updates| async {
        let mut updates = updates?;
        let update = updates.next().await?;
        let rest = update.is_ok().then_some(updates);
        Some((update, rest))
    });
    let (mut reported, mut held, mut is_up_to_date) = (HashSet::new(), request.caller.visit.hold(0), false);
    Ok(events(iter(first.map(Ok)).chain(updates).map(move |update| match update {
        Ok(Update::Key(read)) => {
            if reported.len() < SESSION_KEYS_MAX && reported.insert(reported.hasher().hash_one(read.key())) {
                held.grow(KEY_BYTES + 2 * read.key().len());
            }
            let mut item = Item::from(&read).decoded(wants_json);
            item.skipped = Some(read.unseen().saturating_sub(1)).filter(|skipped| is_up_to_date && *skipped > 0);
            event("key", item)
        }
        Ok(Update::UpToDate) => {
            is_up_to_date = true;
            event("up-to-date", true)
        }
        Err(error) => event("problem", Problem::from(error)),
    })))
}

fn wanted(request: &ApiRequest, client: &Client) -> Result<Watch, Problem> {
    let bucket = request.bucket_of(client, &request.bucket_name()?)?;
    let watch = match (request.head.query_bytes("key"), request.head.query_bytes("prefix")) {
        (Some(key), None) => bucket.watch(key),
        (None, Some(prefix)) => bucket.watch_prefix(prefix),
        _ => return Err(Problem::invalid("give exactly one of key and prefix")),
    };
    let host = Host { pace: Arc::clone(&request.gateway().pace), visit: Arc::clone(&request.caller.visit) };
    Ok(watch.host(host).report_outages())
}

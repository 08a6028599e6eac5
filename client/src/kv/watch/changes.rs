//! Change notifications: a watch that tells only that keys may have changed, and reads none.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use futures::stream::{FuturesUnordered, StreamExt, try_unfold};
use quorate_protocol::Options;
use quorate_protocol::client::watch::polls::{Ask, Polls};
use quorate_ring::NodeId;
use tokio::sync::OwnedSemaphorePermit;

use super::Watch;
use super::poll::{Heard, first_nodes, long_poll};
use crate::error::Error;
use crate::kv::scan::Items;

/// The result of a long poll: the node, and its answer.
type Polled = (NodeId, Result<Option<Heard>, Error>);

struct Changes {
    watch: Watch,
    polls: Polls,
    /// The polls that have yet to begin.
    asks: Vec<Ask>,
    running: FuturesUnordered<BoxFuture<'static, Polled>>,
    _permit: OwnedSemaphorePermit,
}

impl Watch {
    /// Returns a stream of the keys that may have changed, without reading them. `None` stands for all keys: it comes
    /// first, and whenever a node may have missed changes. A write is usually reported several times, and an expiry is
    /// not reported.
    pub fn changes(self) -> Items<Option<Vec<Bytes>>> {
        let changes = match self.permit() {
            Ok(permit) => {
                let mut asks = Vec::new();
                let polls = Polls::begin(&first_nodes(&self), Options::default(), &mut asks);
                Changes { watch: self, polls, asks, running: FuturesUnordered::new(), _permit: permit }
            }
            Err(error) => return Items::new(ready(Err(error)).into_stream().boxed()),
        };
        Items::new(try_unfold(changes, |mut changes| async { Ok(Some((changes.next().await?, changes))) }).boxed())
    }
}

impl Changes {
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let Self { watch, polls, asks, running, .. } = self;
        loop {
            let begin = |ask: Ask| long_poll(watch.clone(), ask).map(move |heard| (ask.node, heard)).boxed();
            running.extend(asks.drain(..).map(begin));
            let (node, heard) = running.next().await.expect("keys have a replica");
            let Some((news, replicas)) = heard? else {
                // A node that has just failed may have completed a write quorum before it could report the change.
                let has_just_failed = polls.has_heard(node);
                if polls.failed(node, asks) || has_just_failed {
                    return Ok(None);
                }
                continue;
            };
            let has_missed = polls.heard(node, &news, &replicas, asks);
            if has_missed || !news.keys.is_empty() {
                return Ok((!has_missed).then_some(news.keys));
            }
        }
    }
}

//! Change notifications: a watch that tells only that keys may have changed, and reads none.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use futures::stream::{FuturesUnordered, StreamExt, try_unfold};
use quorate_protocol::client::watch::{News, Position};
use quorate_ring::NodeId;
use tokio::sync::OwnedSemaphorePermit;

use super::{Watch, long_poll};
use crate::error::Error;
use crate::kv::scan::Items;

/// The result of a long poll: the node, the position from which the node was asked, and its answer.
type Polled = (NodeId, Option<Position>, Result<Option<News<Bytes>>, Error>);

struct Changes {
    watch: Watch,
    /// The nodes that have a poll under way.
    asked: BTreeSet<NodeId>,
    polls: FuturesUnordered<BoxFuture<'static, Polled>>,
    _permit: OwnedSemaphorePermit,
}

impl Watch {
    /// Returns a stream of the keys that may have changed, without reading them. `None` stands for all keys: it comes
    /// first, and whenever a node may have missed changes. A write is usually reported several times, and an expiry is
    /// not reported.
    pub fn changes(self) -> Items<Option<Vec<Bytes>>> {
        let changes = match self.permit() {
            Ok(permit) => {
                Changes { watch: self, asked: BTreeSet::new(), polls: FuturesUnordered::new(), _permit: permit }
            }
            Err(error) => return Items::new(ready(Err(error)).into_stream().boxed()),
        };
        Items::new(try_unfold(changes, |mut changes| async { Ok(Some((changes.next().await?, changes))) }).boxed())
    }
}

impl Changes {
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        loop {
            let members = self.watch.bucket.inner.members();
            members.iter().for_each(|node| self.ask(*node, None));
            let (node, since, news) = self.polls.next().await.expect("a cluster has a node that can be asked");
            let news = news?;
            self.asked.remove(&node);
            if members.contains(&node) {
                self.ask(node, news.as_ref().map(|news| news.position));
            }
            match news {
                Some(News { is_all: true, keys, .. }) if keys.is_empty() => {}
                Some(News { is_all: true, keys, .. }) => return Ok(Some(keys)),
                None if since.is_none() => {}
                // A node that has just failed may have completed a write quorum before it could report the change.
                None | Some(_) => {
                    self.watch.bucket.inner.refresh().await;
                    return Ok(None);
                }
            }
        }
    }

    fn ask(&mut self, node: NodeId, since: Option<Position>) {
        if self.asked.insert(node) {
            self.polls.push(long_poll(self.watch.clone(), node, since).map(move |news| (node, since, news)).boxed());
        }
    }
}

//! One long poll of a watch.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::range::Followed;
use quorate_protocol::client::watch::News;
use quorate_protocol::client::watch::polls::{Ask, Replicas};
use quorate_ring::NodeId;
use quorate_rpc::kv::FollowRequest;
use tokio::time::sleep;

use super::{RETRY_PAUSE, Watch};
use crate::bucket::Bucket;
use crate::error::{Error, Verb};
use crate::net::link::call_context;
use crate::operation::clock::micros;
use crate::operation::operation;

/// How long a node may hold a long poll.
const LONG_POLL_TIMEOUT: Duration = Duration::from_mins(5);

/// A node's answer.
pub(super) type Heard = (News<Bytes>, Replicas);

/// The nodes that the client's topology has as replicas of the watched keys. The first answer corrects them.
pub(super) fn first_nodes(watch: &Watch) -> BTreeSet<NodeId> {
    let Bucket { inner, name, .. } = &watch.bucket;
    let snapshot = inner.snapshot.load();
    let partitions = snapshot.ring.partitions();
    let replicas = || {
        let partition =
            if watch.is_key { partitions.of_key(&watch.name) } else { partitions.of_prefix(&watch.name)? };
        let table = snapshot.regions.table(&snapshot.ring, &*snapshot.bucket(name)?)?;
        Some(table.preference_list(partition).iter().collect())
    };
    replicas().unwrap_or_else(|| inner.members())
}

/// Long-polls a node for changed keys. If that fails, pauses and returns `None`.
pub(super) async fn long_poll(watch: Watch, Ask { node, since, epoch, waits }: Ask) -> Result<Option<Heard>, Error> {
    let Bucket { inner, name, settings } = &watch.bucket;
    inner.learn_of(node).await;
    let bucket = inner.bucket(name, inner.budget(settings.deadline)).await;
    let (snapshot, info) = bucket.map_err(|reason| Error::Invalid {
        operation: Box::new(operation(Verb::Watch, watch.subject(), name, settings.level)),
        reason: Box::new(reason),
    })?;
    let link = snapshot.links.get(&node).cloned();
    drop(snapshot);
    let heard = async {
        let link = link?;
        let channel = link.channel().await.ok()?;
        let followed = Followed { bucket: info.id, name: watch.name.clone(), is_key: watch.is_key };
        let (context, micros_left) =
            (call_context(LONG_POLL_TIMEOUT), if waits { micros(LONG_POLL_TIMEOUT) } else { 0 });
        let call = channel.calls.follow(context, FollowRequest { followed, since, epoch, micros_left });
        tokio::select! {
            biased;
            heard = call => heard.ok(),
            () = link.until_silent(&channel) => None,
        }
    };
    match heard.await {
        Some(Ok(heard)) => Ok(Some(heard)),
        Some(Err(failure)) if failure.reason.is_denial() => Err(Error::Failed {
            operation: Box::new(operation(Verb::Watch, watch.subject(), name, settings.level)),
            coordinator: node,
            outcome: failure.outcome,
            failure: Box::new(failure),
        }),
        _ => {
            // The node may have another address, or the bucket may be gone.
            inner.refresh_soon();
            sleep(RETRY_PAUSE).await;
            Ok(None)
        }
    }
}

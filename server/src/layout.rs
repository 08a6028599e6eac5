//! Layouts on the wire: what peers say of theirs, and what operators ask for. How one follows the other is in
//! [`quorate_node::tasks::layouts`].

use std::sync::Arc;

use quorate_config::Origin;
use quorate_node::access::Principal;
use quorate_node::layout::{Layout, LayoutChange, Objection};
use quorate_node::runtime::{Runtime, StoredPart};
use quorate_node::tasks::layouts::{AgreeError, agree, learn, recover, tell};
use quorate_protocol::BucketProperties;
use quorate_ring::{NodeId, RingEpoch};
use quorate_rpc::hello::{Class, Hello, introduce};
use quorate_rpc::kv::{LayoutRequest, NotChanged};
use quorate_rpc::peer::Header;
use tokio::time::timeout;

use crate::audit::Asker;
use crate::node::Node;

/// What this node says of itself to another one, which knows no later layout than that of `known`.
pub(crate) fn header(node: &Node, known: RingEpoch) -> Header {
    let layout = node.placement.layout_after(known);
    Header { position: node.store.position(), epoch: node.placement.acts_by(), layout }
}

/// Tells the operator what a newer layout means to this node.
pub(crate) fn log_change(me: NodeId, before: &Layout, layout: &Layout, dropping: &[StoredPart]) {
    tracing::debug!(epoch = %layout.epoch(), "keys live by another layout now");
    if before.members() != layout.members() {
        let members = layout.members().iter().map(|(member, site)| format!("{member} at {}", site.address));
        tracing::info!(members = members.collect::<Vec<_>>().join(", "), "members have changed");
        if !layout.members().contains_key(&me) {
            tracing::warn!("this node is no member any more, and holds nothing that others lack: stop it");
        }
    }
    if let partitions @ 1.. = dropping.len() {
        tracing::warn!(partitions, "begins anew with what a damaged file held, and takes it from others");
    }
}

/// Hears what a peer says of the layout. False if it has a newer one that cannot be put in force: then nothing that it
/// asks is to be answered.
pub(crate) async fn hear(node: &Node, peer: NodeId, header: &Header) -> bool {
    if let Some(peer) = node.peers.peer(peer) {
        peer.acts_by(header.epoch);
    }
    let Some(layout) = &header.layout else { return true };
    // Boxed: it is rare, and would enlarge every call.
    let learnt = Box::pin(learn(node, layout)).await;
    if let Err(error) = &learnt {
        tracing::warn!(%peer, epoch = %layout.epoch(), %error, "a newer layout is not in force here");
    }
    learnt.is_ok()
}

/// Somebody wants a member to come or go, or a bucket to be made or changed. Keys begin to move by themselves. Returns
/// when all members that are up know it.
pub(crate) async fn change(node: &Node, asker: &Asker, request: LayoutRequest) -> Result<Arc<Layout>, NotChanged> {
    // Whoever has logged in needs no secret.
    if asker.principal == Principal::Anybody && !request.is_proven(node.peer_key.as_ref()) {
        return Err(NotChanged::NotProven);
    }
    let layout = node.placement.layout();
    match request.change.objection(request.epoch, &layout, |other| node.is_up(other)) {
        Some(Objection::Outdated) => return Err(NotChanged::Changed),
        Some(Objection::Answers(node)) => return Err(NotChanged::Answers { node }),
        None => {}
    }
    if let Some((member, address)) = request.change.address_to_check()
        && !is_at(node, member, address).await
    {
        return Err(NotChanged::NotThere { node: member, address: address.to_owned() });
    }
    let next = layout.changed(&request.change)?;
    let disagreed = |error: AgreeError| NotChanged::Disagreed { why: error.to_string() };
    if !request.change.needs_agreement() {
        tracing::warn!(epoch = %next.epoch(), "an operator has the cluster go on without most copies of some keys");
        node.audited(asker, &request.change, recover(node, next)).await.map_err(disagreed)?;
    } else if next != *layout {
        let agreed = async {
            agree(node, Some(&next)).await.map_err(disagreed)?;
            if *node.placement.layout() == next { Ok(()) } else { Err(NotChanged::Changed) }
        };
        node.audited(asker, &request.change, agreed).await?;
    }
    tell(node).await;
    Ok(node.placement.layout())
}

/// Whether a member answers at an address. With a wrong one it is cut off, and those who would have to agree on the
/// right one may be cut off like it.
async fn is_at(node: &Node, member: NodeId, address: &str) -> bool {
    let hello = Hello::of_client(Some(node.config.cluster.id.as_str()), Class::Client);
    let greet = async { introduce(&mut node.network.connect(address).await?, &hello).await };
    let welcome = timeout(node.config.peer.connect_timeout, greet).await;
    welcome.is_ok_and(|welcome| welcome.is_ok_and(|welcome| welcome.node == member))
}

/// Logs where the configuration file differs from the cluster, which no longer follows it.
pub(crate) fn compare_file(node: &Node) {
    let layout = node.placement.layout();
    let (configured, fixed) = (node.config.cluster.partitions, layout.ring().partitions);
    let is_written = node.config.origin("cluster.partitions").is_some_and(|origin| *origin != Origin::Default);
    if is_written && configured != fixed {
        tracing::warn!(%configured, %fixed, "the number of partitions was fixed when the cluster was founded");
    }
    for bucket in node.config.declared_buckets() {
        let known = layout.buckets().get(&bucket.id);
        if known == Some(bucket) {
            continue;
        }
        let (verb, change) = match known {
            None => ("create", LayoutChange::CreateBucket(bucket.clone())),
            Some(_) => ("set", LayoutChange::SetBucket(bucket.clone())),
        };
        let advice = match layout.changed(&change) {
            Ok(_) => format!("quorate bucket {verb} {}{}", bucket.name, options(bucket, known)),
            Err(refusal) => refusal.to_string(),
        };
        tracing::warn!(
            bucket = %bucket.name,
            advice,
            "the cluster has this bucket otherwise than the configuration file, or not at all; the file counts only \
             when a cluster is founded"
        );
    }
}

/// The options of `quorate bucket` that make a bucket of `known`, or of none.
fn options(bucket: &BucketProperties, known: Option<&BucketProperties>) -> String {
    let known = known.map(BucketProperties::options);
    let is_new = |option: &String| known.as_ref().is_none_or(|known| !known.contains(option));
    bucket.options().into_iter().filter(is_new).map(|option| format!(" {option}")).collect()
}

//! Layout exchange: sends and receives newer cluster layouts in the headers of peer messages, and serves the layout
//! changes that operators request.
//!
//! [`quorate_node::reconfiguration::layout`] agrees on layouts and applies them.

use std::sync::Arc;

use quorate_config::{Config, Origin};
use quorate_node::reconfiguration::layout;
use quorate_node::service::guard::needs_secret;
use quorate_node::service::peer;
use quorate_protocol::ProtocolVersion;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::membership::layout::{BucketSpec, Layout, possible};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_ring::{NodeId, PlacementError, RingEpoch};
use quorate_rpc::hello::{Class, Hello, connect};
use quorate_rpc::kv::{LayoutRequest, NotChanged, Topology};

use crate::admission::audit::Asker;
use crate::node::Server;
use crate::wire::Header;

/// The header for a peer that is at the ring epoch `known`.
pub(crate) fn header(server: &Server, known: RingEpoch) -> Header {
    let layout = server.node.placement.layout_after(known);
    Header { position: server.store.position(), epoch: server.node.placement.announced(), layout }
}

/// Logs what a newer layout means to this node.
pub(crate) fn log_change(me: NodeId, before: &Layout, layout: &Layout, dropping: &[StoredPart]) {
    tracing::debug!(epoch = %layout.epoch(), "keys live by another layout now");
    if before.members() != layout.members() {
        let members = layout.members().iter().map(|(member, site)| format!("{member} at {}", site.address));
        tracing::info!(members = members.collect::<Vec<_>>().join(", "), "members have changed");
        if !layout.members().contains_key(&me) {
            tracing::warn!("this node is no member any more, and holds nothing that others lack: stop it");
        }
    }
    if before.version() != layout.version() {
        tracing::info!(version = %layout.version(), "the upgrade is finalised: the cluster version has risen");
    }
    if let partitions @ 1.. = dropping.len() {
        tracing::warn!(partitions, "rebuilding the keys of a damaged file from other replicas");
    }
}

/// Applies a newer layout in a peer's header ([`peer::hear`]). The work runs in a detached task, because it must not
/// stop half way.
pub(crate) async fn hear(server: &Arc<Server>, peer: NodeId, header: &Header) -> Result<(), Refusal> {
    if let Some(link) = server.links.peer(peer) {
        link.acts_by(header.epoch);
    }
    let Some(layout) = header.layout.clone().filter(|layout| layout.epoch() > server.node.epoch()) else {
        return Ok(());
    };
    let heard = server.detach(move |server| async move { peer::hear(&server.node, peer, &layout).await });
    heard.await.unwrap_or(Err(Refusal::StoreFailed))
}

/// Changes the layout, even if the caller leaves. Rebalancing follows by itself. Returns when all members that are up
/// know the new layout.
pub(crate) async fn change(
    server: &Arc<Server>,
    (asker, version): (Arc<Asker>, ProtocolVersion),
    request: LayoutRequest,
) -> Result<Arc<Layout>, NotChanged> {
    if needs_secret(&asker.principal) && !request.is_proven(server.peer_key.as_ref()) {
        return Err(NotChanged::NotProven);
    }
    // A node that joins asks for itself. The change follows this layout or none, see `LayoutRequest::epoch`.
    let needed = server.node.layout().version();
    if version < needed && request.change.is_join() {
        let why = format!("the cluster is at version {needed}, and this node speaks {version}: give it a newer binary");
        return Err(NotChanged::Disagreed { why });
    }
    let permit = Arc::clone(&server.layout_changes).acquire_owned().await;
    let changed = server.detach(|server| async move {
        let _permit = permit;
        let audit = server.auditor(&asker, request.change.to_string());
        layout::change(&server.node, (&request.change, request.epoch), |member, at| is_at(&server, member, at), audit)
            .await?;
        Ok(server.node.layout())
    });
    changed.await.unwrap_or_else(|| Err(NotChanged::Disagreed { why: Reason::ShuttingDown.to_string() }))
}

/// Whether a member answers at an address.
async fn is_at(server: &Server, member: NodeId, address: String) -> bool {
    let hello = Hello::of_client(Some(server.config.cluster.id.as_str()), Class::Client);
    let dialled = connect(&*server.network, &address, &hello, server.config.peer.connect_timeout).await;
    dialled.is_ok_and(|welcomed| welcomed.welcome.node == member)
}

/// Logs where the configuration file differs from the cluster's layout, which no longer follows the file.
pub(crate) fn compare_file(server: &Server) {
    let layout = server.node.layout();
    let (configured, fixed) = (server.config.cluster.partitions, layout.ring().partitions);
    let is_written = server.config.origin("cluster.partitions").is_some_and(|origin| *origin != Origin::Default);
    if is_written && configured != fixed {
        tracing::warn!(%configured, %fixed, "the number of partitions was fixed when the cluster was founded");
    }
    let me = server.config.node.id;
    if let Some(region) = server.config.node.region.filter(|region| layout.regions().of(me) != Some(*region)) {
        tracing::warn!(
            advice = format!("quorate region add {region} {me}"),
            "this node is not in the region of its configuration, which counts only when it founds or joins a cluster"
        );
    }
    for bucket in server.config.declared_buckets() {
        let mut wanted = server.config.regions.spec(bucket);
        let known = layout.buckets().get(&bucket.id).map(|known| layout.regions().spec(known));
        // The file may be from when the cluster was smaller. The advice must not drop copies.
        if let Some(known) = &known
            && wanted.copies.is_none()
            && wanted.properties.replicas <= layout.wanted_copies(&known.properties)
        {
            (wanted.properties.replicas, wanted.copies) = (known.properties.replicas, known.copies.clone());
        }
        if known.as_ref() == Some(&wanted) {
            continue;
        }
        let verb = if known.is_none() { "create" } else { "set" };
        let change = wanted.clone().change(&layout, known.is_none());
        let advice = match layout.changed(&change) {
            Ok(_) => format!("quorate bucket {verb} {}{}", bucket.name, options(&wanted, known.as_ref())),
            Err(refusal) => refusal.to_string(),
        };
        tracing::warn!(
            bucket = %bucket.name,
            advice,
            "this bucket of the configuration file is missing or different in the cluster; the file counts only \
             when a cluster is founded"
        );
    }
}

/// The options of `quorate bucket` that make a bucket of `known`, or of none.
fn options(bucket: &BucketSpec, known: Option<&BucketSpec>) -> String {
    let known = known.map(BucketSpec::options);
    let is_new = |option: &String| known.as_ref().is_none_or(|known| !known.contains(option));
    bucket.options().into_iter().filter(is_new).map(|option| format!(" {option}")).collect()
}

/// The layout of a cluster that is founded with this configuration.
///
/// # Errors
/// The members cannot carry the replica counts.
pub(crate) fn founding(config: &Config) -> Result<Layout, PlacementError> {
    let addresses = config.cluster.nodes.iter().map(|it| (it.id, it.address.to_string()));
    let layout = Layout::found(config.ring_spec(), addresses, config.buckets.iter().cloned())?;
    possible(layout.ring()).map(|_| layout)
}

/// Returns the topology that clients need to route their requests.
pub(crate) fn topology(server: &Server) -> Topology {
    let layout = server.node.layout();
    Topology {
        cluster: server.config.cluster.id.to_string(),
        ring: layout.ring(),
        addresses: layout.members().iter().map(|(id, site)| (*id, site.address.clone())).collect(),
        buckets: layout.buckets().values().cloned().collect(),
    }
}

//! The slot map for Redis Cluster clients: the node that was asked is the master of all slots.
//!
//! Any node serves any key, and answers `KEYS`, `SCAN` and `DBSIZE` for the whole cluster. A cluster client adds up the
//! answers of all masters, and a node cannot tell its connections from others. So the map has one master. The other
//! nodes that answer are shown as its replicas, and the client turns to them when the master fails. With regions, only
//! the nodes of the master's region are shown, unless it has no other.
//!
//! A node that is cut off names a node out of its reach as the master: see [`redirect`].

pub(crate) mod redirect;

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{Level, NodeId};
use quorate_ring::{PartitionId, SLOTS, slot_of};
use quorate_rpc::kv::{Doors, Local};

use self::redirect::CUT_OFF;
use super::session::Session;
use crate::cached::with_timeout;
use crate::redis::engine::Gateway;
use crate::redis::resp::{Answer, Error, Reply};

/// A node's Redis listener.
pub(crate) struct Endpoint {
    node: NodeId,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Endpoint {
    /// Returns `None` if the node has no listener with this level: routing must not change a client's level.
    pub(crate) fn new(node: NodeId, listeners: &Doors, listener_level: Option<Level>) -> Option<Self> {
        let (_, address) = listeners.redis.iter().find(|(level, _)| *level == listener_level)?;
        let (host, port) = address.rsplit_once(':')?;
        Some(Self { node, host: host.trim_matches(['[', ']']).to_owned(), port: port.parse().ok()? })
    }
}

async fn addresses(gateway: &Gateway) -> Vec<(NodeId, Doors)> {
    gateway.client.refresh().await;
    let ask = |node| async move { Some((node, with_timeout(&gateway.client, gateway.client.doors_of(node)).await?)) };
    let asked: Vec<_> =
        gateway.client.nodes().into_iter().filter(|node| gateway.node.reaches(*node)).map(ask).collect();
    let addresses: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    gateway.members.addresses.lock().extend(addresses.clone());
    addresses
}

/// The nodes that listen at the level of this connection's listener: first the master, and then its replicas.
async fn endpoints(session: &Session) -> Result<Vec<Endpoint>, Error> {
    let gateway = &session.caller.gateway;
    let (addresses, me) = (gateway.addresses.or(addresses(gateway)).await, gateway.node.id());
    if gateway.is_cut_off() && gateway.partitions.iter().any(|partition| session.cannot_serve(partition)) {
        return session.out_of_reach();
    }
    let (regions, reached) = (gateway.client.regions(), addresses.iter().filter(|(it, _)| gateway.node.reaches(*it)));
    let mut all = Vec::from_iter(reached.filter_map(|(node, it)| Endpoint::new(*node, it, session.listener_level)));
    let is_near = |endpoint: &Endpoint| regions.of(endpoint.node) == gateway.node.region();
    if all.iter().filter(|it| is_near(it)).count() > 1 {
        all.retain(is_near);
    }
    all.sort_by_key(|endpoint| (endpoint.node != me, !is_near(endpoint)));
    if all.is_empty() { Err(Error::verbatim("CLUSTERDOWN this node is no member")) } else { Ok(all) }
}

/// Returns a node's Redis Cluster id: forty hexadecimal digits. Tools show the first eight.
fn id(node: NodeId) -> String {
    format!("{:08x}{:032x}", node.0 as u32, node.0)
}

pub(crate) async fn slots(session: &mut Session, _: &[Bytes]) -> Answer {
    session.note_map();
    let describe = |Endpoint { node, host, port }| {
        Reply::Array(vec![Reply::bulk(host), Reply::count(port), Reply::bulk(id(node))])
    };
    let all = [0, SLOTS - 1].map(Reply::count).into_iter().chain(endpoints(session).await?.into_iter().map(describe));
    Ok(Reply::Array(vec![Reply::Array(all.collect())]))
}

pub(crate) async fn shards(session: &mut Session, _: &[Bytes]) -> Answer {
    session.note_map();
    let describe = |(at, Endpoint { node, host, port })| {
        Reply::Map(vec![
            ("id", Reply::bulk(id(node))),
            ("port", Reply::count(port)),
            ("ip", Reply::bulk(&host)),
            ("endpoint", Reply::bulk(&host)),
            ("role", Reply::bulk(if at == 0 { "master" } else { "replica" })),
            ("replication-offset", Reply::Integer(0)),
            ("health", Reply::bulk("online")),
        ])
    };
    let nodes = Reply::Array(endpoints(session).await?.into_iter().enumerate().map(describe).collect());
    let slots = Reply::Array([0, SLOTS - 1].map(Reply::count).into());
    Ok(Reply::Array(vec![Reply::Map(vec![("slots", slots), ("nodes", nodes)])]))
}

pub(crate) async fn nodes(session: &mut Session, _: &[Bytes]) -> Answer {
    session.note_map();
    let all = endpoints(session).await?;
    let line = |Endpoint { node, host, port }: &Endpoint| {
        let (myself, master) = (if *node == session.caller.gateway.node.id() { "myself," } else { "" }, all[0].node);
        let (role, slots) = match *node == master {
            true => ("master -".to_owned(), format!(" 0-{}", SLOTS - 1)),
            false => (format!("slave {}", id(master)), String::new()),
        };
        format!("{} {host}:{port}@0 {myself}{role} 0 0 1 connected{slots}\n", id(*node))
    };
    Ok(Reply::Text(all.iter().map(line).collect()))
}

pub(crate) async fn info(session: &mut Session, _: &[Bytes]) -> Answer {
    let gateway = &session.caller.gateway;
    let count = match endpoints(session).await {
        Err(error) if error == CUT_OFF => gateway.client.nodes().len(),
        endpoints => endpoints?.len(),
    };
    let (epoch, is_cut_off) = (gateway.client.ring().epoch().0, gateway.is_cut_off());
    let fails = |partition: &PartitionId| is_cut_off && session.cannot_serve(*partition);
    let failed: usize = gateway.partitions.iter().filter(fails).map(|it| gateway.partitions.slots(it).len()).sum();
    let (state, served) = (if failed == 0 { "ok" } else { "fail" }, usize::from(SLOTS) - failed);
    Ok(Reply::Text(format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\n\
         cluster_slots_pfail:{failed}\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{count}\r\n\
         cluster_size:1\r\ncluster_current_epoch:{epoch}\r\n"
    )))
}

pub(crate) fn my_id(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::bulk(id(session.caller.gateway.node.id())))
}

pub(crate) fn keyslot(args: &[Bytes]) -> Answer {
    Ok(Reply::count(slot_of(&args[0]).number()))
}

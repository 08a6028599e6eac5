//! Redis Cluster slot map, derived from the ring.
//!
//! Quorate has the same slots. Every node that answers is shown as a master, with the slots of which it is the first
//! replica that answers. The Rust client sends its linearizable operations there too. Any node serves any key, so a
//! client with an old map is only slower. With regions, the replicas in the region of the asked node come first, and
//! nodes of other regions are shown only if they get slots: a client may ask any node of its map for the next map.
//!
//! A node that is cut off gives the slots that it cannot serve to the nodes out of its reach: see [`redirect`].

pub(crate) mod redirect;

use std::fmt::Write;

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{NodeId, ScopedLevel};
use quorate_ring::{PartitionId, PlacementTable, Region, SLOTS, slot_of};
use quorate_rpc::kv::{Local, ScopedDoors};

use self::redirect::CUT_OFF;
use super::session::Session;
use crate::cached::with_timeout;
use crate::redis::engine::Gateway;
use crate::redis::resp::{Answer, Error, Reply};

pub(crate) struct Master {
    node: NodeId,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The first and the last slot of each range.
    slots: Vec<[u16; 2]>,
}

impl Master {
    /// Creates a master that has no slots yet. Returns `None` if the node has no listener with this level: routing must
    /// not change a client's level.
    pub(crate) fn new(node: NodeId, listeners: &ScopedDoors, listener_level: Option<ScopedLevel>) -> Option<Self> {
        let (_, address) = listeners.redis.iter().find(|(level, _)| *level == listener_level)?;
        let (host, port) = address.rsplit_once(':')?;
        Some(Self { node, host: host.trim_matches(['[', ']']).to_owned(), port: port.parse().ok()?, slots: Vec::new() })
    }
}

/// All nodes, in the order in which they become the master of a partition: first the replicas in `region`.
pub(crate) fn in_order(
    table: &PlacementTable,
    partition: PartitionId,
    region: Option<Region>,
) -> impl Iterator<Item = NodeId> {
    let replicas = table.preference_list(partition);
    let [near, _] = region.map_or(replicas.halves(), |region| replicas.local(region));
    let far = replicas.iter().enumerate().filter(move |(place, _)| !near.contains(*place)).map(|(_, node)| node);
    replicas.at(near).chain(far).chain(table.walk(partition).iter().copied())
}

async fn addresses(gateway: &Gateway) -> Vec<(NodeId, ScopedDoors)> {
    gateway.client.refresh().await;
    let ask =
        |node| async move { Some((node, with_timeout(&gateway.client, gateway.client.scoped_doors_of(node)).await?)) };
    let asked: Vec<_> =
        gateway.client.nodes().into_iter().filter(|node| gateway.node.reaches(*node)).map(ask).collect();
    let addresses: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    gateway.members.addresses.lock().extend(addresses.clone());
    addresses
}

/// The nodes that listen at the level of this connection's listener.
async fn masters(session: &Session) -> Result<Vec<Master>, Error> {
    let gateway = &session.caller.gateway;
    let addresses = gateway.addresses.or(addresses(gateway)).await;
    let reached = addresses.iter().filter(|(node, _)| gateway.node.reaches(*node));
    let mut masters: Vec<Master> =
        reached.filter_map(|(node, listeners)| Master::new(*node, listeners, session.listener_level)).collect();
    let (reached, is_cut_off) = (masters.len(), gateway.is_cut_off());
    let (ring, regions) = (gateway.client.ring(), gateway.client.regions());
    let table = gateway.property(session.caller.bucket.name(), |rules| regions.table(&ring, rules));
    let table = table.flatten().filter(|_| !masters.is_empty());
    let table = table.ok_or(Error::verbatim("CLUSTERDOWN this node is no member, or the bucket does not exist"))?;
    for partition in ring.partitions().iter() {
        let index_of = |masters: &[Master], node| masters.iter().position(|master| master.node == node);
        let first = if is_cut_off && let Some(other) = session.other_master(partition)? {
            index_of(&masters, other.node).unwrap_or_else(|| {
                masters.push(other);
                masters.len() - 1
            })
        } else {
            in_order(table, partition, gateway.node.region())
                .find_map(|node| index_of(&masters[..reached], node))
                .unwrap_or(0)
        };
        let (ranges, slots) = (&mut masters[first].slots, ring.partitions().slots(partition));
        match ranges.last_mut() {
            Some([_, last]) if *last + 1 == slots.start => *last = slots.end - 1,
            _ => ranges.push([slots.start, slots.end - 1]),
        }
    }
    masters.retain(|master| !master.slots.is_empty() || regions.of(master.node) == gateway.node.region());
    Ok(masters)
}

/// Returns a node's Redis Cluster id: forty hexadecimal digits. Tools show the first eight.
fn id(node: NodeId) -> String {
    format!("{:08x}{:032x}", node.0 as u32, node.0)
}

pub(crate) async fn slots(session: &mut Session, _: &[Bytes]) -> Answer {
    session.routing.has_map = true;
    let masters = masters(session).await?;
    let mut ranges: Vec<_> =
        masters.iter().flat_map(|master| master.slots.iter().map(move |range| (*range, master))).collect();
    ranges.sort_by_key(|(range, _)| *range);
    let describe = |([first, last], master): ([u16; 2], &Master)| {
        let master = vec![Reply::bulk(&master.host), Reply::count(master.port), Reply::bulk(id(master.node))];
        Reply::Array(vec![Reply::count(first), Reply::count(last), Reply::Array(master)])
    };
    Ok(Reply::Array(ranges.into_iter().map(describe).collect()))
}

pub(crate) async fn shards(session: &mut Session, _: &[Bytes]) -> Answer {
    session.routing.has_map = true;
    let describe = |Master { node, host, port, slots }| {
        let node = Reply::Map(vec![
            ("id", Reply::bulk(id(node))),
            ("port", Reply::count(port)),
            ("ip", Reply::bulk(&host)),
            ("endpoint", Reply::bulk(&host)),
            ("role", Reply::bulk("master")),
            ("replication-offset", Reply::Integer(0)),
            ("health", Reply::bulk("online")),
        ]);
        let slots = Reply::Array(slots.into_iter().flatten().map(Reply::count).collect());
        Reply::Map(vec![("slots", slots), ("nodes", Reply::Array(vec![node]))])
    };
    Ok(Reply::Array(masters(session).await?.into_iter().map(describe).collect()))
}

pub(crate) async fn nodes(session: &mut Session, _: &[Bytes]) -> Answer {
    let mut text = String::new();
    for Master { node, host, port, slots } in masters(session).await? {
        let myself = if node == session.caller.gateway.node.id() { "myself," } else { "" };
        let slots: String = slots.iter().map(|[first, last]| format!(" {first}-{last}")).collect();
        writeln!(text, "{} {host}:{port}@0 {myself}master - 0 0 {} connected{slots}", id(node), node.0)
            .expect("a string takes everything");
    }
    Ok(Reply::Text(text))
}

pub(crate) async fn info(session: &mut Session, _: &[Bytes]) -> Answer {
    let gateway = &session.caller.gateway;
    let count = match masters(session).await {
        Err(error) if error == CUT_OFF => gateway.client.nodes().len(),
        masters => masters?.len(),
    };
    let (epoch, is_cut_off) = (gateway.client.ring().epoch().0, gateway.is_cut_off());
    let fails = |partition: &PartitionId| is_cut_off && !matches!(session.other_master(*partition), Ok(None));
    let failed: usize = gateway.partitions.iter().filter(fails).map(|it| gateway.partitions.slots(it).len()).sum();
    let (state, served) = (if failed == 0 { "ok" } else { "fail" }, usize::from(SLOTS) - failed);
    Ok(Reply::Text(format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\n\
         cluster_slots_pfail:{failed}\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{count}\r\n\
         cluster_size:{count}\r\ncluster_current_epoch:{epoch}\r\n"
    )))
}

pub(crate) fn my_id(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::bulk(id(session.caller.gateway.node.id())))
}

pub(crate) fn keyslot(args: &[Bytes]) -> Answer {
    Ok(Reply::count(slot_of(&args[0]).number()))
}

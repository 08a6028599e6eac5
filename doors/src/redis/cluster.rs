//! The ring as Redis Cluster clients read it.
//!
//! Our slots are theirs. Every node that answers is shown as a master, with the slots of which it is the first home
//! replica that answers. The Rust client sends its linearizable operations there too. Any node serves any key, so a
//! client with an old map is only slower, and `MOVED` is never sent.

use std::fmt::Write;

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{Doors, NodeId};
use quorate_ring::{SLOTS, slot_of};
use quorate_rpc::kv::Local;

use super::Door;
use super::reply::{Answer, Refusal, Reply};
use super::session::Session;
use crate::cached::soon;

struct Master {
    node: NodeId,
    host: String,
    port: u16,
    /// The first and the last slot of each range.
    slots: Vec<[u16; 2]>,
}

async fn addresses(door: &Door) -> Vec<(NodeId, Doors)> {
    door.client.refresh().await;
    let ask = |node| async move { Some((node, soon(door.client.doors_of(node)).await?)) };
    let asked: Vec<_> = door.client.nodes().into_iter().filter(|node| door.node.reaches(*node)).map(ask).collect();
    join_all(asked).await.into_iter().flatten().collect()
}

/// The nodes that listen at the level of this connection's listener: a client must not change its level by routing.
async fn masters(session: &Session) -> Result<Vec<Master>, Refusal> {
    let door = &session.keys.door;
    let addresses = door.addresses.or(addresses(door)).await;
    let master = |(node, doors): &(NodeId, Doors)| {
        let (_, address) = doors.redis.iter().find(|(level, _)| *level == session.listener_level)?;
        let (host, port) = address.rsplit_once(':').filter(|_| door.node.reaches(*node))?;
        let host = host.trim_matches(['[', ']']).to_owned();
        Some(Master { node: *node, host, port: port.parse().ok()?, slots: Vec::new() })
    };
    let mut masters: Vec<Master> = addresses.iter().filter_map(master).collect();
    let (ring, replicas) = (door.client.ring(), door.rule(session.keys.bucket.name(), |rules| rules.replicas));
    let table = replicas.and_then(|replicas| ring.nearest_table(replicas)).filter(|_| !masters.is_empty());
    let table = table.ok_or(Refusal::new("CLUSTERDOWN this node is no member, or the bucket does not exist"))?;
    for partition in ring.partitions().iter() {
        let mut order = table.preference_list(partition).as_slice().iter().chain(table.walk(partition));
        let first = order.find_map(|node| masters.iter().position(|master| master.node == *node));
        let (ranges, slots) = (&mut masters[first.unwrap_or(0)].slots, ring.partitions().slots(partition));
        match ranges.last_mut() {
            Some([_, last]) if *last + 1 == slots.start => *last = slots.end - 1,
            _ => ranges.push([slots.start, slots.end - 1]),
        }
    }
    Ok(masters)
}

/// Forty hexadecimal digits. Tools show the first eight.
fn id(node: NodeId) -> String {
    format!("{:08x}{:032x}", node.0 as u32, node.0)
}

pub(super) async fn slots(session: &mut Session, _: &[Bytes]) -> Answer {
    let masters = masters(session).await?;
    let mut ranges: Vec<_> =
        masters.iter().flat_map(|master| master.slots.iter().map(move |range| (*range, master))).collect();
    ranges.sort_by_key(|(range, _)| *range);
    let told = |([first, last], master): ([u16; 2], &Master)| {
        let master = vec![Reply::bulk(&master.host), Reply::count(master.port), Reply::bulk(id(master.node))];
        Reply::Array(vec![Reply::count(first), Reply::count(last), Reply::Array(master)])
    };
    Ok(Reply::Array(ranges.into_iter().map(told).collect()))
}

pub(super) async fn shards(session: &mut Session, _: &[Bytes]) -> Answer {
    let told = |Master { node, host, port, slots }| {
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
    Ok(Reply::Array(masters(session).await?.into_iter().map(told).collect()))
}

pub(super) async fn nodes(session: &mut Session, _: &[Bytes]) -> Answer {
    let mut text = String::new();
    for Master { node, host, port, slots } in masters(session).await? {
        let myself = if node == session.keys.door.node.id() { "myself," } else { "" };
        let slots: String = slots.iter().map(|[first, last]| format!(" {first}-{last}")).collect();
        writeln!(text, "{} {host}:{port}@0 {myself}master - 0 0 {} connected{slots}", id(node), node.0)
            .expect("a string takes everything");
    }
    Ok(Reply::Text(text))
}

pub(super) async fn info(session: &mut Session, _: &[Bytes]) -> Answer {
    let (count, epoch) = (masters(session).await?.len(), session.keys.door.client.ring().epoch().0);
    Ok(Reply::Text(format!(
        "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\n\
         cluster_slots_fail:0\r\ncluster_known_nodes:{count}\r\ncluster_size:{count}\r\n\
         cluster_current_epoch:{epoch}\r\n"
    )))
}

pub(super) fn my_id(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::bulk(id(session.keys.door.node.id())))
}

pub(super) fn keyslot(args: &[Bytes]) -> Answer {
    Ok(Reply::count(slot_of(&args[0]).number()))
}

//! `quorate ring`: where a key lives, or where all keys live.
//!
//! The command computes this from the cluster's ring description, with the same function as the nodes: a key's slot,
//! the slot's partition, the partition's preference list.

use std::collections::BTreeMap;

use clap::Args;
use quorate_protocol::BucketProperties;
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::membership::layout::Regions;
use quorate_ring::{PartitionId, PlacementTable, Region, Ring, SLOTS, slot_of};
use quorate_rpc::kv::Topology;
use serde::Serialize;

use crate::args::globals::{Globals, Output, connect};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{TooFewNodes, newest, note_left};
use crate::output::json::{KeyFields, nodes};
use crate::output::{self, Columns, text};

/// Show which nodes hold which keys.
#[derive(Clone, Debug, Args)]
pub(crate) struct RingCommand {
    /// The key to look up; without one the whole table is shown.
    #[arg(long, value_name = "KEY")]
    key: Option<String>,

    /// The key is given as base64.
    #[arg(long, requires = "key")]
    key_base64: bool,

    /// The bucket whose number of replicas counts.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,
}

/// The cluster has no such bucket.
#[derive(Debug, thiserror::Error)]
#[error("no bucket is called {bucket:?}; the cluster has {}", known.join(", "))]
struct UnknownBucket {
    bucket: String,
    known: Vec<String>,
}

/// The JSON fields with which both forms of the answer begin.
#[derive(Serialize)]
struct RingFields {
    outcome: &'static str,
    cluster: String,
    epoch: u64,
    bucket: String,
    replicas: u8,
}

#[derive(Serialize)]
struct KeyPlacement {
    #[serde(flatten)]
    ring: RingFields,
    #[serde(flatten)]
    key: KeyFields,
    slot: u16,
    partition: u16,
    preference_list: Vec<String>,
    /// The region of each node of the preference list that has a region.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    regions: BTreeMap<String, Region>,
}

#[derive(Serialize)]
struct WholeRing {
    #[serde(flatten)]
    ring: RingFields,
    slots: u16,
    partitions: u16,
    nodes: Vec<NodeFields>,
    table: Vec<PartitionFields>,
}

#[derive(Serialize)]
struct NodeFields {
    node: String,
    address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    zone: Option<String>,
    partitions: usize,
}

#[derive(Serialize)]
struct PartitionFields {
    partition: u16,
    slot_first: u16,
    slot_last: u16,
    preference_list: Vec<String>,
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for a wrong key or bucket, 6 if no node answers; [`CliError::Stdout`].
pub(crate) async fn run(command: &RingCommand, globals: &Globals) -> Result<Exit, CliError> {
    let key = command.key.as_deref().map(|key| text::key(key, command.key_base64));
    let key = key.transpose().map_err(CliError::usage)?;
    let client = connect(globals, None).await?;
    let topology = client.topology();
    let info = bucket(&topology, &command.bucket)?;
    let ring = client.ring();
    if let Some(copies) = client.regions().copies.get(&info.id).filter(|it| ring.regional_table(it).is_none()) {
        return Err(CliError::new(Exit::Failure, TooFewNodes { bucket: info.name.clone(), copies: copies.clone() }));
    }
    let table = client.regions().table(&ring, info).expect("the client's ring has a table for every bucket");
    let fields = RingFields {
        outcome: "ok",
        cluster: topology.cluster.clone(),
        epoch: ring.epoch().0,
        bucket: info.name.to_string(),
        replicas: info.replicas,
    };
    // The ring gives the target placement. During rebalancing, the layout gives the current one.
    let layout = newest(&client).await.ok().map(|(_, layout)| layout);
    match key {
        Some(key) => {
            print_placement(fields, table, &client.regions(), &key, globals.output)?;
            let partition = table.partitions().of(slot_of(&key));
            let placed = layout.as_ref().and_then(|layout| layout.get(layout.group(info, partition)));
            if let Some(placed) = placed.filter(|placed| placed.homes != *table.preference_list(partition)) {
                output::note(format_args!("it is on its way there from {}", nodes(&placed.homes.old()).join(" ")));
            }
        }
        None => {
            print_ring(whole(fields, &topology, &client.regions(), &ring, table), globals.output)?;
            if let Some(layout) = layout {
                note_left(&layout);
            }
        }
    }
    Ok(Exit::Ok)
}

fn bucket<'a>(topology: &'a Topology, name: &BucketName) -> Result<&'a BucketProperties, CliError> {
    topology.buckets.iter().find(|bucket| bucket.name == *name).ok_or_else(|| {
        let known = topology.buckets.iter().map(|bucket| bucket.name.to_string()).collect();
        CliError::usage(UnknownBucket { bucket: name.to_string(), known })
    })
}

fn print_placement(
    ring: RingFields,
    table: &PlacementTable,
    regions: &Regions,
    key: &[u8],
    output: Output,
) -> Result<(), CliError> {
    let slot = slot_of(key);
    let partition = table.partitions().of(slot);
    let preference_list = nodes(table.preference_list(partition));
    let regions = table.preference_list(partition).iter().filter_map(|it| Some((it.to_string(), regions.of(it)?)));
    let regions = BTreeMap::from_iter(regions);
    match output {
        Output::Json => output::print_json(&KeyPlacement {
            ring,
            key: KeyFields::new(key),
            slot: slot.number(),
            partition: partition.0,
            preference_list,
            regions,
        }),
        Output::Table | Output::Raw => {
            let named = |node: &String| regions.get(node).map_or(node.clone(), |region| format!("{node} ({region})"));
            let mut columns = Columns::new(&["#slot", "partition", "home replicas", "epoch"]);
            columns.row([
                slot.to_string(),
                partition.to_string(),
                Vec::from_iter(preference_list.iter().map(named)).join(" "),
                format!("e{}", ring.epoch),
            ]);
            output::print(columns)
        }
    }
}

fn whole(
    ring: RingFields,
    topology: &Topology,
    regions: &Regions,
    computed: &Ring,
    table: &PlacementTable,
) -> WholeRing {
    let address =
        |node| topology.addresses.iter().find(|(member, _)| *member == node).map(|(_, address)| address.clone());
    let member_fields = |member: &quorate_ring::Member| NodeFields {
        node: member.id.to_string(),
        address: address(member.id).unwrap_or_default(),
        region: regions.of(member.id).map(String::from),
        zone: member.zone.as_ref().map(ToString::to_string),
        partitions: table.load(member.id),
    };
    WholeRing {
        ring,
        slots: SLOTS,
        partitions: table.partitions().count(),
        nodes: computed.members().iter().map(member_fields).collect(),
        table: table.partitions().iter().map(|partition| PartitionFields::new(table, partition)).collect(),
    }
}

impl PartitionFields {
    fn new(table: &PlacementTable, partition: PartitionId) -> Self {
        let slots = table.partitions().slots(partition);
        Self {
            partition: partition.0,
            slot_first: slots.start,
            slot_last: slots.end - 1,
            preference_list: nodes(table.preference_list(partition)),
        }
    }
}

fn print_ring(whole: WholeRing, output: Output) -> Result<(), CliError> {
    if output == Output::Json {
        return output::print_json(&whole);
    }
    let RingFields { cluster, epoch, bucket, replicas, .. } = &whole.ring;
    output::print(format_args!(
        "cluster {cluster}, epoch e{epoch}, bucket {bucket} with {replicas} home replicas per key\n"
    ))?;
    let mut members = Columns::new(&["node", "address", "region", "zone", "#partitions"]);
    for member in whole.nodes {
        let (region, zone) = (member.region.unwrap_or_default(), member.zone.unwrap_or_default());
        members.row([member.node, member.address, region, zone, member.partitions.to_string()]);
    }
    members.hide_if_empty(2);
    output::print(format_args!("{members}\n"))?;
    let mut table = Columns::new(&["partition", "slots", "home replicas"]);
    for line in whole.table {
        let slots = format!("{} to {}", line.slot_first, line.slot_last);
        table.row([PartitionId(line.partition).to_string(), slots, line.preference_list.join(" ")]);
    }
    output::print(table)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::replica::record::WriteMode;
    use quorate_ring::{Member, NodeId, Partitions, RingEpoch, RingSpec};

    use super::*;

    fn topology() -> Topology {
        let members = [1, 2, 3].map(|id| Member::new(NodeId(id))).to_vec();
        let partitions = Partitions::new(2).expect("a power of two");
        Topology {
            cluster: "shop".to_owned(),
            ring: RingSpec::new(RingEpoch(1), partitions, members),
            addresses: [1, 2, 3].map(|id| (NodeId(id), format!("127.0.0.1:740{}", id - 1))).to_vec(),
            buckets: vec![BucketProperties::new(BucketName::default_bucket(), 3, WriteMode::Mixed)],
        }
    }

    fn fields() -> RingFields {
        RingFields { outcome: "ok", cluster: "shop".to_owned(), epoch: 1, bucket: "default".to_owned(), replicas: 3 }
    }

    #[test]
    fn the_whole_ring_has_the_documented_fields() {
        let topology = topology();
        let ring = Ring::new(topology.ring.clone(), [3]).expect("three members");
        let table = ring.table(3).expect("made for three");
        let json =
            serde_json::to_value(whole(fields(), &topology, &Regions::default(), &ring, table)).expect("serialises");
        assert_eq!(json["outcome"], "ok");
        assert_eq!((&json["slots"], &json["partitions"], &json["replicas"]), (&16384.into(), &2.into(), &3.into()));
        let first = serde_json::json!({"node": "n1", "address": "127.0.0.1:7400", "zone": null, "partitions": 2});
        assert_eq!(json["nodes"][0], first);
        assert_eq!((&json["table"][1]["slot_first"], &json["table"][1]["slot_last"]), (&8192.into(), &16383.into()));
        assert_eq!(json["table"][1]["preference_list"].as_array().map(Vec::len), Some(3));
    }

    #[test]
    fn an_unknown_bucket_is_refused_with_those_there_are() {
        let name: BucketName = "carts".parse().expect("a name");
        let refused = bucket(&topology(), &name).expect_err("not declared");
        assert_eq!(
            (refused.exit(), refused.to_string()),
            (Exit::Usage, "no bucket is called \"carts\"; the cluster has default".to_owned())
        );
    }
}

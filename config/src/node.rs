//! `[node]`: what belongs to one node alone.

use std::path::PathBuf;

use bytesize::ByteSize;
use quorate_ring::{NodeId, Region};

use crate::address::Address;
use crate::cluster::{Cluster, check_port};
use crate::error::Problem;
use crate::reader::{Decoder, Subtable};

/// The description of a size that is not set.
pub(crate) const BY_MEMORY: &str = "follows node.memory";

/// This node. Section `[node]`; different on every node.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// `node.id`: which of the cluster's nodes this one is. Required, here or as `--set node.id=n1`, so that all nodes
    /// can share one file.
    pub id: NodeId,
    /// `node.region`: the region in which this node joins a cluster. Default: its region in `[[cluster.node]]`.
    pub region: Option<Region>,
    /// `node.listen`: host and port to listen on. Default: the node's address in `[[cluster.node]]`. Set it when the
    /// address that others use is not one of this machine, such as behind NAT or in a container: `0.0.0.0:7400`.
    pub listen: Address,
    /// `node.data_dir`: the directory of this node's data; relative paths begin where the server was started. Required.
    /// Every node needs a directory of its own, on a disk that keeps its promise when it syncs.
    pub data_dir: PathBuf,
    /// `node.metrics_address`: host and port that serve `/metrics`, `/healthz` (the process runs) and `/readyz` (this
    /// node takes requests; whether a quorum of others is in reach it does not say) over HTTP. Default: none are
    /// served. Port 0 lets the system choose. It never has TLS or a login: keep it on loopback.
    pub metrics_address: Option<Address>,
    /// `node.worker_threads`: threads that run requests. Default: one per core. Fewer leave room for other programs, as
    /// when several nodes share one machine; more bring nothing.
    pub worker_threads: Option<usize>,
    /// `node.requests_in_flight_max`: client requests that this node coordinates at once; further ones are answered
    /// `Overloaded`. Latency under overload grows with it; 64 per core is enough to keep a node busy.
    pub requests_in_flight_max: usize,
    /// `node.connections_max`: the maximum number of clients connected at once. For a further client, the client that
    /// has been idle for longest is disconnected; if all are busy, the further client is refused. Other nodes and
    /// operators have connection slots of their own. Each client takes an open file; the node raises the process's
    /// limit as far as it may. Default: 10,000, or fewer with little memory or few open files.
    pub connections_max: Option<usize>,
    /// `node.memory`: the memory that this node plans with. Default: half of the machine's or of its cgroup's limit.
    /// Caches, buffers, open files and compaction threads follow from it, unless they have a setting that is set.
    pub memory: Option<ByteSize>,
    /// `node.request_memory`: memory for requests: half for the values of requests in flight, half for requests that
    /// have not arrived whole and answers that wait for their reader. Beyond this memory, requests are answered
    /// `Overloaded`, and connections that do not finish requests or read answers are closed. A request takes up to 1
    /// MiB for each copy of its value.
    pub request_memory: Option<ByteSize>,
    /// `node.serve_alone`: whether the node serves the weak levels after a restart, while most members are out of
    /// reach.
    pub serve_alone: bool,
}

impl Node {
    /// The least `node.memory`.
    pub const MEMORY_MIN: ByteSize = ByteSize::mib(256);

    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable, cluster: &Cluster) -> Self {
        let mut table = decoder.table("node", "[node]", subtable);
        let id = table.key("id").required(NodeId(0));
        let own = cluster.node(id).map_or_else(Address::stand_in, |node| node.address.clone());
        let listed = cluster.node(id).and_then(|node| node.region);
        let agrees = |region: &Region| match listed {
            Some(listed) if listed != *region => Err(Problem::TwoRegions { id, region: *region, listed }),
            _ => Ok(()),
        };
        let node = Self {
            id,
            region: table.key("region").check(agrees).or_unset("that in [[cluster.node]]").or(listed),
            listen: table.key("listen").or(own),
            data_dir: table.key("data_dir").required(PathBuf::new()),
            metrics_address: table.key("metrics_address").or_unset("no metrics are served"),
            worker_threads: table.key("worker_threads").within(1, 1024).or_unset("one per core"),
            requests_in_flight_max: table.key("requests_in_flight_max").within(1, 1_000_000).or(1024),
            connections_max: table.key("connections_max").within(1, 1_000_000).or_unset("up to 10000"),
            memory: table.key("memory").within(Self::MEMORY_MIN, ByteSize::tib(16)).or_unset("half of what there is"),
            request_memory: table
                .key("request_memory")
                .within(ByteSize::mib(128), ByteSize::tib(1))
                .or_unset(BY_MEMORY),
            serve_alone: table.key("serve_alone").or(true),
        };
        table.finish();
        node.check(decoder, cluster);
        node
    }

    fn check(&self, decoder: &mut Decoder, cluster: &Cluster) {
        check_port(decoder, "node.listen", &self.listen);
        if self.metrics_address.as_ref() == Some(&self.listen) && decoder.sound(&["node.listen"]) {
            decoder
                .refuse(decoder.origin("node.metrics_address"), Problem::AddressTaken { address: self.listen.clone() });
        }
        let members: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let ids_known = (0..members.len()).all(|index| decoder.sound(&[&format!("cluster.node[{index}].id")]));
        let checkable = ids_known && !members.is_empty() && decoder.sound(&["node.id", "cluster.node"]);
        if checkable && !members.contains(&self.id) {
            decoder.refuse(decoder.origin("node.id"), Problem::NotAMember { id: self.id, members });
        }
    }
}

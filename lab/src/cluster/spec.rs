//! The specification of a cluster to start, and the configuration files that follow from it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{Defect, Level};
use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::faults::Pair;
use super::ports::Ports;
use super::regions::RegionSpec;

/// Few, so that a join ends soon: each batch of partitions that moves takes several agreements across regions.
const PARTITIONS_IN_REGIONS: u16 = 32;

/// Where the nodes keep their data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dir {
    /// The data is in a new directory, which is removed with the cluster.
    Temporary,
    /// The data is in this directory, which stays. If the directory holds a cluster of the same shape, that cluster is
    /// started again.
    Kept(PathBuf),
}

/// A bucket to declare. A field that is `None` keeps the default of the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BucketSpec {
    /// The bucket's name.
    pub name: String,
    /// Home replicas per key.
    pub replicas: Option<u8>,
    /// The level of requests that name none.
    pub level: Option<Level>,
    /// Most live versions of a key.
    pub siblings_max: Option<u32>,
    /// Whether writes may have seen nothing.
    pub blind_writes: Option<bool>,
    /// Whether a replica syncs a write before acknowledging the write.
    pub fsync_before_ack: Option<bool>,
    /// The kinds of write that the bucket accepts.
    pub write_mode: Option<WriteMode>,
}

impl BucketSpec {
    /// A bucket with the defaults.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// A cluster of node processes on this machine.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    /// The `quorate` binary.
    pub binary: PathBuf,
    /// How many nodes, named `n1` and so on.
    pub nodes: u16,
    /// The directory in which the nodes keep their data.
    pub dir: Dir,
    /// The ports on which the nodes listen.
    pub ports: Ports,
    /// Whether the nodes also listen for Redis clients and HTTP.
    pub doors: bool,
    /// Whether faults can be injected. Latencies need this setting too.
    pub enable_faults: bool,
    /// The lag, if the nodes give the oldest answers that each level allows. Needs `enable_faults`.
    pub worst_case_lag: Option<Duration>,
    /// A directory in which the nodes record their requests. Needs `enable_faults`.
    pub recordings: Option<PathBuf>,
    /// The planted bug that every node has. The binary must have been built with the feature `planted-bugs`.
    pub bug: Option<Defect>,
    /// Home replicas per key; 3, or the number of nodes if there are fewer.
    pub replicas: Option<u8>,
    /// Partitions; the configuration's default if absent.
    pub partitions: Option<u16>,
    /// Buckets beside, or instead of, the default one.
    pub buckets: Vec<BucketSpec>,
    /// Further settings for every node, each `section.key=value`.
    pub settings: Vec<String>,
    /// Round trips between nodes, which stay when faults are healed.
    pub latency: Vec<(Pair, Duration)>,
    /// The cluster's regions, as [`ClusterSpec::in_regions`] sets them.
    pub regions: RegionSpec,
    /// The time-out for starting, connecting and stopping.
    pub patience: Duration,
}

impl ClusterSpec {
    /// A cluster in a temporary directory on free ports, without faults.
    pub fn new(binary: impl Into<PathBuf>, nodes: u16) -> Self {
        Self {
            binary: binary.into(),
            nodes,
            dir: Dir::Temporary,
            ports: Ports::Free,
            doors: false,
            enable_faults: false,
            worst_case_lag: None,
            recordings: None,
            bug: None,
            replicas: None,
            partitions: None,
            buckets: Vec::new(),
            settings: Vec::new(),
            latency: Vec::new(),
            regions: RegionSpec::default(),
            patience: Duration::from_secs(30),
        }
    }

    /// Returns the specification with these regions, if there are any. The regions decide the numbers of nodes and
    /// replicas.
    #[must_use]
    pub fn in_regions(self, regions: RegionSpec) -> Self {
        match regions.total() {
            0 => self,
            total => Self {
                nodes: total.into(),
                replicas: Some(total),
                partitions: self.partitions.or(Some(PARTITIONS_IN_REGIONS)),
                enable_faults: true,
                regions,
                ..self
            },
        }
    }

    /// Returns the number of replicas per key. The default is 3, or the number of nodes if there are fewer.
    pub fn replicas(&self) -> u8 {
        let by_default = u8::try_from(self.nodes.min(3)).expect("at most 3");
        self.replicas.unwrap_or(by_default)
    }

    pub(crate) fn node_ids(&self) -> impl Iterator<Item = NodeId> + Clone + use<> {
        (1..=u64::from(self.nodes)).map(NodeId)
    }
}

/// The description of the cluster in a kept directory. A cluster with other facts cannot be started in that directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// The cluster's name.
    pub cluster: String,
    /// The number of nodes with which the cluster was founded.
    pub nodes: u16,
    /// Home replicas per key.
    pub replicas: u8,
    /// Number of partitions, if it was not the default.
    pub partitions: Option<u16>,
    /// The nodes and their addresses; empty before the first start. The nodes must listen at the same addresses again,
    /// because they know each other by these addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub members: BTreeMap<NodeId, SocketAddr>,
    /// Whether nodes have joined or left since the founding.
    #[serde(default)]
    pub has_changed: bool,
    /// The cluster's regions, with their current nodes.
    #[serde(default, skip_serializing_if = "RegionSpec::is_empty")]
    pub regions: RegionSpec,
}

impl Facts {
    /// Returns the facts of a new cluster. The cluster gets a random name, so that stray clients of another cluster are
    /// turned away.
    pub(crate) fn of(spec: &ClusterSpec) -> Self {
        let cluster = format!("local-{:08x}", rand::random::<u32>());
        let (members, has_changed) = (BTreeMap::new(), false);
        Self {
            cluster,
            nodes: spec.nodes,
            replicas: spec.replicas(),
            partitions: spec.partitions,
            members,
            has_changed,
            regions: spec.regions.clone(),
        }
    }

    /// Returns whether both clusters were founded with the same shape, under whatever name.
    pub(crate) fn same_shape(&self, other: &Self) -> bool {
        let shape = |facts: &Self| (facts.nodes, facts.replicas, facts.partitions, facts.regions.to_string());
        shape(self) == shape(other)
    }
}

impl std::fmt::Display for Facts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} nodes, {} replicas", self.nodes, self.replicas)?;
        if !self.regions.is_empty() {
            write!(f, ", regions {}", self.regions)?;
        }
        match self.partitions {
            Some(partitions) => write!(f, ", {partitions} partitions"),
            None => Ok(()),
        }
    }
}

/// The configuration file of one node, in which all `members` stand.
pub(crate) fn config_text<'a>(
    spec: &ClusterSpec,
    facts: &Facts,
    members: impl IntoIterator<Item = (NodeId, &'a str)>,
    node: NodeId,
    data_dir: &Path,
) -> String {
    let mut text = String::new();
    let mut line = |args: std::fmt::Arguments<'_>| writeln!(text, "{args}").expect("a string takes everything");
    let region = |id| facts.regions.of(id).map_or_else(String::new, |region| format!("\nregion = \"{region}\""));
    let replicas =
        if facts.regions.is_empty() { facts.replicas.to_string() } else { quoted(&facts.regions.to_string()) };
    line(format_args!("[cluster]\nid = {}\nreplicas = {replicas}", quoted(&facts.cluster)));
    if let Some(partitions) = facts.partitions {
        line(format_args!("partitions = {partitions}"));
    }
    for (id, address) in members {
        line(format_args!("\n[[cluster.node]]\nid = \"{id}\"\naddress = {}{}", quoted(address), region(id)));
    }
    line(format_args!("\n[node]\nid = \"{node}\"\ndata_dir = {}{}", quoted(&data_dir.to_string_lossy()), region(node)));
    line(format_args!("# The nodes share this machine's cores and memory."));
    line(format_args!("memory = \"1536 MiB\""));
    line(format_args!("worker_threads = {}", worker_threads(spec.nodes)));
    line(format_args!("\n# On one machine reconnecting costs nothing, and whoever restarts a node is waiting for it."));
    line(format_args!("[peer]\nreconnect_max = \"200ms\""));
    for bucket in &spec.buckets {
        line(format_args!("\n[[bucket]]\n{}", toml::to_string(bucket).expect("a bucket has plain values")));
    }
    text
}

/// Returns the number of worker threads for each of `nodes` nodes. With more threads than cores, the threads would
/// spend much of their time waking each other.
fn worker_threads(nodes: u16) -> usize {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    (cores / usize::from(nodes)).max(1)
}

/// The text as a TOML string.
fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use quorate_config::{Config, SourceFile, Sources};

    use super::*;

    fn read(spec: &ClusterSpec, node: u64) -> Config {
        let addresses: Vec<String> = (0..spec.nodes).map(|index| format!("127.0.0.1:{}", 7400 + index)).collect();
        let members = spec.node_ids().zip(addresses.iter().map(String::as_str));
        let text = config_text(spec, &Facts::of(spec), members, NodeId(node), Path::new("/tmp/a \"b\"\\c"));
        let file = SourceFile { path: "test.toml".into(), text };
        Config::from_sources(Sources { file: Some(file), ..Sources::default() }).expect("a valid configuration")
    }

    #[test]
    fn the_configuration_says_what_the_specification_says() {
        let bucket = BucketSpec { level: Some(Level::One), siblings_max: Some(4), ..BucketSpec::new("carts") };
        let locks = BucketSpec { write_mode: Some(WriteMode::LinOnly), ..BucketSpec::new("locks") };
        let spec = ClusterSpec { partitions: Some(64), buckets: vec![bucket, locks], ..ClusterSpec::new("quorate", 5) };
        let config = read(&spec, 4);
        assert_eq!((config.node.id, config.cluster.nodes.len(), config.cluster.replicas), (NodeId(4), 5, 3));
        assert_eq!(config.node.data_dir, Path::new("/tmp/a \"b\"\\c"));
        assert_eq!((config.node.listen.port(), config.cluster.partitions.count()), (7403, 64));
        let carts = config.bucket("carts").expect("declared");
        assert_eq!((carts.level, carts.siblings_max, carts.replicas), (Level::One, 4, 3));
        let locks = config.bucket("locks").expect("declared");
        assert_eq!((locks.write_mode, locks.level), (WriteMode::LinOnly, Level::Linearizable));
    }

    #[test]
    fn a_small_cluster_has_as_many_replicas_as_nodes() {
        assert_eq!(read(&ClusterSpec::new("quorate", 1), 1).cluster.replicas, 1);
    }

    #[test]
    fn a_kept_directory_is_of_the_same_shape_whatever_its_name() {
        let spec = ClusterSpec::new("quorate", 3);
        let (first, second) = (Facts::of(&spec), Facts::of(&spec));
        assert_ne!(first, second);
        assert!(first.same_shape(&second));
        assert!(!first.same_shape(&Facts { nodes: 5, ..second }));
    }
}

//! The whole configuration of a node: reads all sections, checks them against each other, and answers queries.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::membership::layout::{Layout, Regions};
use quorate_protocol::{BucketId, BucketProperties};
use quorate_ring::{Member, RingEpoch, RingSpec};

use crate::address::Address;
use crate::cluster::{Cluster, ClusterNode};
use crate::coordination::Coordination;
use crate::doors::{Http, Redis};
use crate::effective::EffectiveTable;
use crate::error::{ConfigError, ConfigErrors, Problem};
use crate::hints::Hints;
use crate::layer::{Sources, merge_sources};
use crate::log::Log;
use crate::monitor::{Monitor, Trace};
use crate::node::Node;
use crate::origin::Origin;
use crate::peer::Peer;
use crate::reader::{Decoder, Subtable};
use crate::store::Store;
use crate::tls::Tls;
use crate::{bucket, replicas};

/// The configuration of one node, complete and consistent.
#[derive(Clone, Debug)]
pub struct Config {
    /// `[cluster]`: what all nodes agree on.
    pub cluster: Cluster,
    /// `[node]`: this node.
    pub node: Node,
    /// `[tls]`: encryption, and with it users.
    pub tls: Tls,
    /// `[store]`: the storage engine.
    pub store: Store,
    /// `[peer]`: connections to other nodes.
    pub peer: Peer,
    /// `[coordination]`: how the node coordinates requests.
    pub coordination: Coordination,
    /// `[hints]`: hinted handoff.
    pub hints: Hints,
    /// `[redis]`: the gateway for Redis clients.
    pub redis: Redis,
    /// `[http]`: the HTTP gateway, with the console.
    pub http: Http,
    /// `[log]`: logging.
    pub log: Log,
    /// `[monitor]`: the slow log, and metrics by bucket.
    pub monitor: Monitor,
    /// `[trace]`: distributed tracing.
    pub trace: Trace,
    /// `[[bucket]]`: the buckets, `default` first, then in the order declared. No two have the same number or name.
    pub buckets: Vec<BucketProperties>,
    /// The regions of nodes and buckets, with which a cluster is founded.
    pub regions: Regions,
    /// The copies that each bucket is to have when the cluster has the nodes for them.
    pub wanted_copies: BTreeMap<BucketId, u8>,
    effective: Vec<EffectiveTable>,
}

impl Config {
    /// Reads the configuration from its sources. The environment overrides the file, and the command line overrides
    /// both.
    ///
    /// # Errors
    /// [`ConfigErrors`] with everything that is wrong. If the file is not TOML at all, only that is reported.
    pub fn from_sources(sources: Sources) -> Result<Self, ConfigErrors> {
        let mut errors = Vec::new();
        let root = merge_sources(&sources, &mut errors);
        let Sources { file, .. } = sources;
        if errors.iter().any(|error| matches!(error.problem, Problem::Syntax { .. } | Problem::NotAscii(_))) {
            return Err(ConfigErrors::new(errors, file));
        }
        let origin = file.as_ref().map_or(Origin::Default, |file| Origin::File(file.beginning()));
        Self::read(Subtable { origin, table: root }, Decoder::new(errors))
            .map_err(|errors| ConfigErrors::new(errors, file))
    }

    fn read(root: Subtable, mut decoder: Decoder) -> Result<Self, Vec<ConfigError>> {
        let mut table = decoder.table("", "", root);
        let [cluster, node, tls, store, peer] =
            ["cluster", "node", "tls", "store", "peer"].map(|name| table.subtable(name));
        let [coordination, hints, redis, http, log, monitor, trace] =
            ["coordination", "hints", "redis", "http", "log", "monitor", "trace"].map(|name| table.subtable(name));
        let buckets = table.subtables("bucket");
        table.finish();

        let decoder_ref = &mut decoder;
        let cluster = Cluster::read(decoder_ref, cluster);
        let node = Node::read(decoder_ref, node, &cluster);
        let nodes = cluster.nodes.iter().map(|it| (it.id, it.region)).chain([(node.id, node.region)]);
        let nodes = nodes.filter_map(|(id, region)| Some((id, region?))).collect();
        replicas::check(decoder_ref, "cluster.replicas", cluster.copies.as_ref(), &nodes);
        let mut regions = Regions { nodes, ..Regions::default() };
        let mut wanted_copies = BTreeMap::new();
        let config = Self {
            node,
            tls: Tls::read(decoder_ref, tls),
            store: Store::read(decoder_ref, store),
            peer: Peer::read(decoder_ref, peer),
            coordination: Coordination::read(decoder_ref, coordination),
            hints: Hints::read(decoder_ref, hints),
            redis: Redis::read(decoder_ref, redis),
            http: Http::read(decoder_ref, http),
            log: Log::read(decoder_ref, log),
            monitor: Monitor::read(decoder_ref, monitor),
            trace: Trace::read(decoder_ref, trace),
            buckets: bucket::read_all(decoder_ref, buckets, &cluster, (&mut regions, &mut wanted_copies)),
            regions,
            wanted_copies,
            cluster,
            effective: Vec::new(),
        };
        Ok(Self { effective: decoder.finish()?, ..config })
    }

    /// The bucket called `name`, if it is declared or is `default`.
    pub fn bucket(&self, name: &str) -> Option<&BucketProperties> {
        self.buckets.iter().find(|bucket| bucket.name.as_str() == name)
    }

    /// The buckets that somebody has declared: without `default` if nobody has.
    pub fn declared_buckets(&self) -> impl Iterator<Item = &BucketProperties> {
        let names = self.effective.iter().flat_map(EffectiveTable::lines).filter(|line| line.key == "name");
        let adds_default = names.map(|line| &line.origin).any(|origin| *origin == Origin::Default);
        self.buckets.iter().skip(usize::from(adds_default))
    }

    /// Returns the addresses on which the node listens without TLS.
    pub fn plain_addresses(&self) -> impl Iterator<Item = &Address> {
        let doors = self.redis.listeners.iter().chain(&self.http.listeners).map(|listener| &listener.address);
        let served = [&self.node.listen].into_iter().chain(doors).filter(|_| self.tls.directory.is_none());
        served.chain(&self.node.metrics_address)
    }

    /// Returns the inputs from which the ring is built: the epoch, the partitions and the members.
    pub fn ring_spec(&self) -> RingSpec {
        let member = |node: &ClusterNode| Member { id: node.id, zone: node.zone.clone(), weight: node.weight };
        let members = self.cluster.nodes.iter().map(member).collect();
        RingSpec::new(RingEpoch(self.cluster.epoch.into()), self.cluster.partitions, members)
    }

    /// Returns the layout of a cluster that is founded with this configuration, or `None` if the configuration has no
    /// regions.
    pub fn regional_layout(&self) -> Option<Layout> {
        let regions = (!self.regions.is_empty()).then(|| self.regions.clone())?;
        Some(Layout::found(self.ring_spec(), [], self.buckets.clone()).ok()?.founded_in(regions))
    }

    /// Returns the origin of the value of a key such as `peer.queue_max` or `cluster.node[0].id`, or `None` if there is
    /// no such key.
    pub fn origin(&self, path: &str) -> Option<&Origin> {
        self.effective.iter().find_map(|table| table.line(path)).map(|line| &line.origin)
    }

    /// The keys that have another value in `other`.
    pub fn differences(&self, other: &Self) -> BTreeSet<String> {
        let [ours, theirs] = [self, other].map(|config| {
            BTreeSet::from_iter(
                config.effective.iter().flat_map(EffectiveTable::lines).map(|it| (&it.path[..], it.to_string())),
            )
        });
        let hidden = [
            (self.cluster.secret != other.cluster.secret).then_some("cluster.secret"),
            (self.trace.endpoint != other.trace.endpoint).then_some("trace.endpoint"),
            (self.trace.headers != other.trace.headers).then_some("trace.headers"),
            (self.trace.timeout != other.trace.timeout).then_some("trace.timeout"),
        ];
        ours.symmetric_difference(&theirs)
            .map(|(path, _)| *path)
            .chain(hidden.into_iter().flatten())
            .map(str::to_owned)
            .collect()
    }

    /// Returns the whole effective configuration as TOML, each line with a comment on the source of its value.
    ///
    /// The text is a configuration file with the same effect, except that a secret is not shown.
    pub fn render(&self) -> String {
        let tables = self.effective.iter().map(ToString::to_string).collect::<String>();
        format!("# the effective configuration; behind each key, who decided its value\n{tables}")
    }
}

//! Warnings about settings that are allowed, but probably not intended.

use std::collections::BTreeSet;
use std::fmt;

use quorate_protocol::BucketName;
use quorate_protocol::membership::layout::RegionWarning;
use quorate_ring::{Copies, NodeId};

use crate::address::Secret;
use crate::config::Config;
use crate::origin::Origin;

/// Something a configuration may do that its owner should know. `Display` is one sentence without a full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// There is no `cluster.secret`.
    NoSecret,
    /// The secret is short enough to be guessed.
    ShortSecret {
        /// The length of the secret.
        bytes: usize,
    },
    /// The secret was given with `--set`.
    SecretOnCommandLine,
    /// A bucket keeps one copy of each key.
    SingleCopy {
        /// The bucket that has only one copy.
        bucket: BucketName,
    },
    /// A bucket acknowledges writes that a power failure may take back.
    NotSynced {
        /// The bucket whose writes are not synced.
        bucket: BucketName,
    },
    /// Some nodes have a zone and others have none.
    PartlyZoned {
        /// The nodes that have no zone.
        without: Vec<NodeId>,
    },
    /// There are fewer zones than replicas, so that some replicas share a zone.
    FewZones {
        /// Different zones declared, in the cluster or in one region.
        zones: usize,
        /// Replicas of each key there.
        replicas: u8,
    },
    /// The regions are fragile.
    Regions(RegionWarning),
    /// The level of a listener names a region that no node is in.
    EmptyRegion(quorate_ring::Region),
}

impl Warning {
    /// Returns whether the warning is about a setting that counts only when a cluster is founded.
    #[must_use]
    pub fn is_of_founding(&self) -> bool {
        match self {
            Self::NoSecret | Self::ShortSecret { .. } | Self::SecretOnCommandLine => false,
            Self::SingleCopy { .. }
            | Self::NotSynced { .. }
            | Self::PartlyZoned { .. }
            | Self::FewZones { .. }
            | Self::EmptyRegion(_)
            | Self::Regions(_) => true,
        }
    }
}

impl Config {
    /// Returns warnings about settings that are allowed, but that the operator should know about. Empty when all is
    /// well.
    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings: Vec<Warning> = self.secret_warning().into_iter().collect();
        for bucket in &self.buckets {
            let name = || bucket.name.clone();
            warnings.extend((bucket.replicas == 1).then(|| Warning::SingleCopy { bucket: name() }));
            warnings.extend((!bucket.fsync_before_ack).then(|| Warning::NotSynced { bucket: name() }));
        }
        warnings.extend(self.zone_warning());
        warnings.extend(self.regional_layout().iter().flat_map(|it| it.region_warnings()).map(Warning::Regions));
        let named = self.redis.listeners.iter().chain(&self.http.listeners).filter_map(|it| it.level?.region());
        warnings.extend(named.filter(|region| !self.regions.names().contains(region)).map(Warning::EmptyRegion));
        warnings
    }

    fn secret_warning(&self) -> Option<Warning> {
        const BYTES_ENOUGH: usize = 16;
        let Some(bytes) = self.cluster.secret.as_ref().map(|secret: &Secret| secret.expose().len()) else {
            return self.tls.directory.is_none().then_some(Warning::NoSecret);
        };
        if bytes < BYTES_ENOUGH {
            return Some(Warning::ShortSecret { bytes });
        }
        matches!(self.origin("cluster.secret"), Some(Origin::Set { .. })).then_some(Warning::SecretOnCommandLine)
    }

    fn zone_warning(&self) -> Option<Warning> {
        let nodes = &self.cluster.nodes;
        if nodes.iter().all(|node| node.zone.is_none()) {
            return None;
        }
        let without: Vec<NodeId> = nodes.iter().filter(|node| node.zone.is_none()).map(|node| node.id).collect();
        if !without.is_empty() {
            return Some(Warning::PartlyZoned { without });
        }
        let anywhere = self.buckets.iter().filter(|bucket| !self.regions.copies.contains_key(&bucket.id));
        let anywhere = anywhere.map(|bucket| (None, bucket.replicas)).max();
        let by_region =
            self.regions.copies.values().flat_map(Copies::iter).map(|(region, count)| (Some(region), count));
        anywhere.into_iter().chain(by_region).find_map(|(region, replicas)| {
            let there = nodes.iter().filter(|node| region.is_none() || self.regions.of(node.id) == region);
            let zones = BTreeSet::from_iter(there.map(|node| &node.zone)).len();
            (zones < usize::from(replicas)).then_some(Warning::FewZones { zones, replicas })
        })
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Regions(warning) => warning.fmt(f),
            Self::EmptyRegion(region) => write!(f, "no node is in region {region}: local_quorum@{region} means quorum"),
            Self::NoSecret => f.write_str(
                "there is no cluster.secret: contexts are guarded against accidents only, not against forgery; and \
                 whoever can connect can pass for a node that has not been met yet, or shut a known one out",
            ),
            Self::ShortSecret { bytes } => {
                write!(f, "cluster.secret has {bytes} bytes and can be guessed; write 16 or more random characters")
            }
            Self::SecretOnCommandLine => f.write_str(
                "cluster.secret is on the command line, where every user of this machine can read it; use the file or \
                 the environment",
            ),
            Self::SingleCopy { bucket } => write!(
                f,
                "bucket {bucket} keeps one copy of each key: a lost node loses \
                data"
            ),
            Self::NotSynced { bucket } => {
                write!(
                    f,
                    "bucket {bucket} acknowledges weak writes before they are synced: a power failure may take \
                    them back"
                )
            }
            Self::PartlyZoned { without } => {
                let names: Vec<String> = without.iter().map(ToString::to_string).collect();
                write!(
                    f,
                    "some nodes have a zone, but not {}: nodes without one count as sharing \
                    one",
                    names.join(", ")
                )
            }
            Self::FewZones { zones, replicas } => {
                write!(f, "{replicas} replicas share {zones} zones: a lost zone may take more than one copy of a key")
            }
        }
    }
}

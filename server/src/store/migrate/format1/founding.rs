//! First layout after a migration: builds the cluster layout for a data directory of format 1. That format stored no
//! layout: each node placed keys by its configuration file.
//!
//! **Promise.** In this layout every key lives where it lived. Nodes whose configurations let them work together in
//! format 1 build layouts with the same *origin*, the digest by which nodes recognise their cluster, so they go on to
//! accept each other.
//!
//! **Rules.**
//! - *Upon a setting that would place keys otherwise*: refuse. Format 1 wrote down partitions and replicas, and knew
//!   neither weights nor other ring epochs than 1. It did not write down members or buckets.
//! - *Upon more than 16 members*: place the partitions without the extra capacity (*slack*) that nodes of large rings
//!   now get, as format 1 did. The layout describes the usual ring all the same, which every release and client
//!   computes alike. The few partitions that this ring places elsewhere then move there, as they do after a change of
//!   members.
//! - *Upon `fsync_before_ack`*: keep it, but leave it out of the origin. Nodes of format 1 did not compare it.

use quorate_config::Config;
use quorate_protocol::BucketProperties;
use quorate_protocol::membership::layout::Layout;
use quorate_ring::{Headroom, PlacementError, RingSpec};

use super::error::ConversionError;
use super::legacy;

/// The only ring epoch of format 1. Its ballots and fencing tokens begin with it.
const RING_EPOCH: u16 = 1;

/// The weight that places keys as if there were no weights.
const WEIGHT: u16 = 100;

/// Refuses a configuration that cannot be the one with which the directory was written.
pub(super) fn compare(config: &Config, identity: &legacy::Identity) -> Result<(), ConversionError> {
    let cluster = &config.cluster;
    let settings = [
        ("cluster.partitions", identity.partitions, cluster.partitions.count()),
        ("cluster.replicas", identity.replicas, cluster.replicas.into()),
        ("cluster.epoch", RING_EPOCH, cluster.epoch),
    ];
    let weights = cluster.nodes.iter().map(|node| ("cluster.node.weight", WEIGHT, node.weight.get()));
    match settings.into_iter().chain(weights).find(|(_, written, configured)| written != configured) {
        Some((key, written, configured)) => {
            Err(ConversionError::OtherSetting { directory: config.node.data_dir.clone(), key, written, configured })
        }
        None => Ok(()),
    }
}

/// The layout of a configuration that [`compare`] has accepted.
pub(super) fn layout(config: &Config) -> Result<Layout, PlacementError> {
    let ring = RingSpec { headroom: Headroom::WITHOUT_SLACK, ..config.ring_spec() };
    let addresses = config.cluster.nodes.iter().map(|node| (node.id, node.address.to_string()));
    let compared = config.buckets.iter().map(|bucket| BucketProperties { fsync_before_ack: true, ..bucket.clone() });
    Ok(config
        .buckets
        .iter()
        .cloned()
        .fold(Layout::found(ring, addresses, compared)?, Layout::with_bucket)
        .migrated_from_format_1())
}

//! `--regions` and `--latency`: where the nodes of a demo or a comparison are.

use std::time::Duration;

use clap::Args;
use quorate_lab::cluster::{ClusterSpec, RegionSpec};

use super::command::{Between, pair_and_round_trip};
use crate::error::CliError;

/// Where nodes are, and how far apart.
#[derive(Clone, Debug, Args)]
pub(crate) struct Geography {
    /// Put the nodes into regions, as in eu,us,ap or eu=3,us=3,ap=1. Each node keeps a copy of every key, so there are
    /// at most 7. The first two regions are a round trip of 40ms apart; the third is 120ms and 80ms from them.
    #[arg(long, value_name = "REGION[=NODES],..", conflicts_with = "nodes")]
    regions: Option<RegionSpec>,

    /// A round trip between two nodes or two regions, as in n1-n2=80ms or eu-us=60ms. It stays when faults are healed;
    /// may be given several times.
    #[arg(long, value_name = "A-B=TIME", value_parser = pair_and_round_trip)]
    latency: Vec<(Between, Duration)>,
}

impl Geography {
    /// Returns `spec` with these regions and round trips.
    ///
    /// # Errors
    /// Exit 2 for a round trip between regions that cannot be.
    pub(crate) fn applied_to(&self, spec: ClusterSpec) -> Result<ClusterSpec, CliError> {
        let mut spec = spec.in_regions(self.regions.clone().unwrap_or_default());
        for (between, round_trip) in &self.latency {
            match between {
                Between::Nodes(pair) => spec.latency.push((*pair, *round_trip)),
                Between::Regions(pair) => spec.regions.set_round_trip(pair, *round_trip).map_err(CliError::usage)?,
            }
        }
        Ok(spec)
    }
}

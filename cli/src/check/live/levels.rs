//! Which levels the probe uses in a bucket.

use quorate_client::Client;
use quorate_lab::cluster::RegionError;
use quorate_lab::level::Levels;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{InvalidLevel, Level};
use quorate_ring::{Copies, Region};

use super::Live;

/// The options do not fit the cluster. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub(super) enum LevelsError {
    #[error(transparent)]
    Bucket(Box<Reason>),
    #[error(transparent)]
    Level(#[from] InvalidLevel),
    #[error(transparent)]
    Region(#[from] RegionError),
    #[error("local_quorum needs a region: write local_quorum@REGION, or give --region")]
    NoRegion,
    #[error("the bucket takes only linearizable writes: write {}", Levels { write: Level::Linearizable, ..*.0 })]
    LinOnly(Levels),
    #[error("{0} cannot be probed: linearizable reads are judged only with linearizable writes")]
    Unjudged(Levels),
}

/// The levels that the options name, each once, or else the default ones.
pub(super) fn choose(options: &Live, client: &Client, region: Option<Region>) -> Result<Vec<Levels>, LevelsError> {
    let (topology, regions) = (client.topology(), client.regions());
    let unknown = || LevelsError::Bucket(Box::new(Reason::UnknownBucket { bucket: options.bucket.to_string() }));
    let bucket = topology.buckets.iter().find(|bucket| bucket.name == options.bucket).ok_or_else(unknown)?;
    if options.levels.is_empty() {
        return Ok(defaults(bucket.write_mode, regions.copies.get(&bucket.id)));
    }
    let mut chosen = Vec::new();
    for level in options.levels.iter().map(|level| level.in_region(region)) {
        level.check(bucket.replicas)?;
        level.check_regions(&regions.nodes)?;
        if [level.read, level.write].contains(&Level::LocalQuorum) {
            return Err(LevelsError::NoRegion);
        }
        if level.write != Level::Linearizable && bucket.write_mode == WriteMode::LinOnly {
            return Err(LevelsError::LinOnly(level));
        }
        if level.write != Level::Linearizable && level.read == Level::Linearizable {
            return Err(LevelsError::Unjudged(level));
        }
        if !chosen.contains(&level) {
            chosen.push(level);
        }
    }
    Ok(chosen)
}

/// Returns the default levels for a bucket. They omit `all` and `each_quorum`, which fail in outages that the cluster
/// is built for, and would raise its alerts.
fn defaults(mode: WriteMode, copies: Option<&Copies>) -> Vec<Levels> {
    let [one, quorum, linearizable] = [Level::One, Level::Quorum, Level::Linearizable].map(Levels::from);
    let regions = copies.into_iter().flat_map(Copies::iter);
    let local = regions.map(|(region, _)| Level::LocalQuorumIn(region).into());
    let levels = [one, Levels { session: true, ..one }].into_iter().chain(local).chain([quorum, linearizable]);
    match mode {
        WriteMode::Mixed => levels.collect(),
        WriteMode::LinOnly => levels.map(|level| Levels { write: linearizable.write, ..level }).collect(),
    }
}

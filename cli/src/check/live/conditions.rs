//! The conditions of a round: what the levels promised during it, as the layouts before and after it show.
//!
//! An operator can lose acknowledged writes on purpose, as by clearing the bucket. Such a round is not checked. Faults
//! excuse nothing.

use std::sync::Arc;
use std::time::SystemTime;

use futures::future::join_all;
use quorate_checker::promises::Facts;
use quorate_client::Client;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::{BucketName, Level};

use super::TTL;
use super::workload::Recorded;

/// The cluster between two rounds.
pub(super) struct Conditions {
    /// The newest that a node told.
    layout: Arc<Layout>,
    /// Whether every node reported a layout.
    pub(super) are_all_up: bool,
    /// The time of the observation by the wall clock, which also runs while this machine is suspended.
    at: SystemTime,
}

/// Why a round is not judged.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Unjudged {
    #[error("no node that answers has the current layout")]
    NoLayout,
    #[error("the bucket was changed, cleared or removed")]
    BucketChanged,
    #[error("a replica of the key was given up or rebuilt")]
    ReplicaLost,
    #[error("the key moved, or a node acted by an old layout")]
    Moved,
    #[error("the round took so long that values may have expired")]
    Expired,
}

impl Conditions {
    pub(super) async fn ask(operator: &Client) -> Result<Self, Unjudged> {
        let nodes = operator.nodes();
        let answers = join_all(nodes.iter().map(|node| operator.layout_of(*node))).await;
        let layouts: Vec<_> = answers.into_iter().flatten().flatten().collect();
        let are_all_up = layouts.len() == nodes.len();
        let layout = layouts.into_iter().max_by_key(|layout| layout.epoch()).ok_or(Unjudged::NoLayout)?;
        if layout.epoch() > operator.ring().epoch() {
            operator.refresh().await;
        }
        Ok(Self { layout, are_all_up, at: SystemTime::now() })
    }

    /// Returns the facts that the checker needs about a history that was recorded between these conditions and `later`
    /// ones.
    pub(super) fn facts(&self, later: &Self, name: &BucketName, recorded: &Recorded) -> Result<Facts, Unjudged> {
        let (before, after) = (&*self.layout, &*later.layout);
        if later.at.duration_since(self.at).is_ok_and(|took| took > TTL / 2) {
            return Err(Unjudged::Expired);
        }
        if recorded.epochs.iter().any(|epoch| *epoch > after.epoch()) {
            return Err(Unjudged::NoLayout);
        }
        let settings = |layout: &Layout| {
            let bucket = layout.buckets().get(&name.id())?;
            let keyspace = Some(layout.keyspace_of(bucket)).filter(|keyspace| !layout.is_closing(*keyspace))?;
            Some((layout.origin(), keyspace, layout.regions().spec(bucket)))
        };
        let unchanged = settings(before).filter(|it| Some(it) == settings(after).as_ref());
        let bucket = unchanged.ok_or(Unjudged::BucketChanged)?.2.properties;

        let partition = before.partitions().of_key(recorded.key.as_bytes());
        let [was, is] = [before, after].map(|layout| layout.of(layout.group(&bucket, partition)));
        let is_lost = |node| {
            let standing = |it: &Layout| (it.is_given_up(node), it.is_former_member(node), it.generation(node));
            standing(before) != standing(after)
        };
        if was.homes.iter().any(is_lost) {
            return Err(Unjudged::ReplicaLost);
        }
        // Levels below `quorum` do not check the ring epoch, so they may count nodes that are no replicas any more.
        let is_weak = |level: Level| !matches!(level.base(), Level::Quorum | Level::All | Level::Linearizable);
        let is_at_rest = was == is && is.is_settled() && is.homes.len() == usize::from(bucket.replicas);
        let is_known = recorded.epochs.iter().all(|epoch| *epoch >= before.epoch());
        if (is_weak(recorded.level.read) || is_weak(recorded.level.write)) && !(is_at_rest && is_known) {
            return Err(Unjudged::Moved);
        }
        let key = recorded.name.as_str();
        Ok(Facts {
            replicas: Some(bucket.replicas),
            repeated: Some(recorded.repeated()),
            unsynced: (!bucket.fsync_before_ack).then(|| key.to_owned()).into_iter().collect(),
            cluster_version: Some(before.version().0.into()),
            ..Facts::default()
        })
    }
}

//! Stories: short guided runs on a real cluster. Each shows one guarantee that a level gives or does not give.
//!
//! **Promise.** A story does not depend on luck. Its schedule fixes which replica a client asks, and which messages are
//! lost or late, and when. The run records the answers that the clients got ([`record`]), and the results that the
//! story expects ([`record::Claim`]). The caller, not this crate, checks whether the two agree.
//!
//! | idea | file |
//! |---|---|
//! | the record of a run | `record.rs` |
//! | a run as a history, for the checker | `history.rs` |
//! | clients with names, whose operations are written down | `actor.rs` |
//! | the cluster, its faults, and the polling of each replica | `stage.rs` |
//! | the stories | a file each |
//!
//! - *Upon a schedule that the machine was too slow for*: the record shows what really happened. The caller may play
//!   the story again.
//! - *Upon a further run*: use another key on the same cluster. All faults are healed before the run begins.
//!
//! Nothing here prints.

pub mod record;

mod actor;
mod album;
mod blind_write;
mod bounded_staleness;
mod distance;
mod history;
mod last_write_wins;
mod lost_update;
mod partition;
mod paused_client;
mod quorum_is_not_enough;
mod region_cut_off;
mod siblings;
mod stage;
mod stale_read;
mod two_phase_commit;
mod unknown_outcome;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use quorate_client::{ConnectError, Level};
use serde::Serialize;

use crate::cluster::{ClusterError, RegionSpec};
use record::Run;
use stage::{Notice, Stage};

/// The stories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Story {
    /// A read elsewhere, right after an acknowledgement.
    StaleRead,
    /// A slow write, two readers: the first sees it, the second does not.
    QuorumIsNotEnough,
    /// Two clients read, compute and write back.
    LostUpdate,
    /// Two carts, merged.
    Siblings,
    /// A reply that is lost, and a retry.
    UnknownOutcome,
    /// A lock holder that stops and goes on.
    PausedClient,
    /// What each level serves on both sides.
    Partition,
    /// A coordinator that dies between the votes and the outcome.
    TwoPhaseCommit,
    /// What each level costs as regions move apart.
    Distance,
    /// Carts and a lock in a region that is cut off.
    RegionCutOff,
    /// Wall clocks, Lamport timestamps and version vectors.
    LastWriteWins,
    /// Two writes in a row, and two at once.
    BlindWrite,
    /// Causal order across two keys.
    Album,
    /// A bound in a region that is cut off.
    BoundedStaleness,
}

/// A story could not be played to its end.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum StoryError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Lock(#[from] Box<quorate_client::LockError>),
    #[error("cannot start a client")]
    Runtime(#[source] std::io::Error),
    #[error("not all replicas came to hold {value:?}, which the story begins with")]
    NotPrepared { value: String },
    #[error("the nodes did not notice within {} who is out of their reach", humantime::format_duration(*within))]
    NotNoticed { within: Duration },
}

impl fmt::Display for Story {
    /// The name that the command line takes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Story {
    /// All of them, in the order in which they are best read.
    pub const ALL: [Self; 14] = [
        Self::StaleRead,
        Self::QuorumIsNotEnough,
        Self::BlindWrite,
        Self::LostUpdate,
        Self::Siblings,
        Self::UnknownOutcome,
        Self::PausedClient,
        Self::Partition,
        Self::TwoPhaseCommit,
        Self::Distance,
        Self::RegionCutOff,
        Self::Album,
        Self::BoundedStaleness,
        Self::LastWriteWins,
    ];

    /// What it shows, in a sentence.
    pub fn sentence(self) -> &'static str {
        match self {
            Self::StaleRead => "a write is acknowledged, and a read elsewhere still shows the old value",
            Self::QuorumIsNotEnough => "at r2w2 every read asks a majority, and still a later read shows older data",
            Self::BlindWrite => "a put replaces an earlier one only if it reads a majority first",
            Self::LostUpdate => "two clients read a number, change it and write it back; one change is lost",
            Self::Siblings => "two carts that grew from one are kept side by side until somebody merges them",
            Self::UnknownOutcome => "a coordinator dies before it answers; the retry is applied once",
            Self::PausedClient => "a client whose lock has expired is refused, because its fencing token is old",
            Self::Partition => "what each level still serves on both sides of a partition",
            Self::TwoPhaseCommit => "a coordinator dies between the phases: two-phase commit blocks, ours does not",
            Self::Distance => "the price of linearizability grows with the round trip between regions",
            Self::RegionCutOff => "in a region that is cut off, carts go on and a lock is refused",
            Self::Album => "an album names a photo that is not there yet, unless it was published",
            Self::BoundedStaleness => "a region that is cut off answers for two seconds, and then refuses",
            Self::LastWriteWins => "timestamps lose writes that version vectors keep",
        }
    }

    /// The levels that its schedule is played at, in order.
    pub fn levels(self) -> Vec<Level> {
        let local = Level::LocalQuorum;
        let plain = match self {
            Self::Distance => return vec![local, Level::Quorum, Level::Linearizable],
            Self::RegionCutOff => return vec![local],
            Self::BoundedStaleness => return vec![Level::One, "within:2s".parse().expect("a level")],
            Self::Album => vec![Level::One, Level::Quorum],
            Self::StaleRead => vec![Level::One, Level::Quorum, Level::Linearizable],
            Self::QuorumIsNotEnough | Self::BlindWrite => {
                vec![Level::Counts { r: 2, w: 2 }, Level::Quorum, Level::Linearizable]
            }
            Self::LostUpdate | Self::PausedClient => vec![Level::Quorum, Level::Linearizable],
            Self::Siblings | Self::LastWriteWins => vec![Level::Quorum],
            Self::UnknownOutcome | Self::TwoPhaseCommit => vec![Level::Linearizable],
            Self::Partition => {
                vec![Level::One, Level::Counts { r: 2, w: 2 }, Level::Quorum, Level::All, Level::Linearizable]
            }
        };
        plain.into_iter().collect()
    }

    fn regions(self) -> RegionSpec {
        match self {
            Self::Distance | Self::RegionCutOff | Self::BoundedStaleness => {
                "eu=1,us=1,ap=1".parse().expect("three regions")
            }
            _ => RegionSpec::default(),
        }
    }

    fn notice(self) -> Notice {
        if matches!(self, Self::Partition | Self::RegionCutOff | Self::BoundedStaleness) {
            Notice::Soon
        } else {
            Notice::Never
        }
    }
}

/// A cluster of three processes on which one story is played.
#[derive(Debug)]
pub struct StoryCluster {
    story: Story,
    stage: Stage,
}

impl StoryCluster {
    /// Starts the cluster. `binary` is that of `quorate`.
    ///
    /// # Errors
    /// [`StoryError`] when it does not come up. No process remains then.
    pub async fn open(story: Story, binary: &Path) -> Result<Self, StoryError> {
        Ok(Self { story, stage: Stage::build(binary, story.notice(), story.regions()).await? })
    }

    /// Plays the story's schedule at one of its levels.
    ///
    /// # Errors
    /// [`StoryError`] when it could not be played to its end. That operations of clients fail is no error: it is on the
    /// record.
    pub async fn play(&mut self, scoped: Level) -> Result<Run, StoryError> {
        let (stage, level) = (&mut self.stage, scoped.base());
        match self.story {
            Story::StaleRead => stale_read::play(stage, level).await,
            Story::LostUpdate => lost_update::play(stage, level).await,
            Story::Siblings => siblings::play(stage, level).await,
            Story::UnknownOutcome => unknown_outcome::play(stage, level).await,
            Story::PausedClient => paused_client::play(stage, level).await,
            Story::TwoPhaseCommit => two_phase_commit::play(stage, level).await,
            Story::Partition => partition::play(stage, level).await,
            Story::QuorumIsNotEnough => quorum_is_not_enough::play(stage, level).await,
            Story::BlindWrite => blind_write::play(stage, level).await,
            Story::Album => album::play(stage, level).await,
            Story::BoundedStaleness => bounded_staleness::play(stage, scoped).await,
            Story::Distance => distance::play(stage, scoped).await,
            Story::RegionCutOff => region_cut_off::play(stage, scoped).await,
            Story::LastWriteWins => last_write_wins::play(stage, level).await,
        }
    }

    /// Stops the cluster.
    ///
    /// # Errors
    /// [`StoryError::Cluster`] if its directory cannot be removed. No process remains in any case.
    pub async fn close(self) -> Result<(), StoryError> {
        self.stage.shutdown().await
    }
}

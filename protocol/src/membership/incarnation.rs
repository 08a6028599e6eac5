//! Incarnations: how peers tell a node's data directory from a copy of it.
//!
//! **Promise.** Once a node has reported a synced write to a peer, the peer refuses every process of that node whose
//! data directory lacks the write: one that was restored from a copy, recreated after the disk was lost, or copied and
//! started twice. It never refuses a node that merely crashed.
//!
//! **Rules.**
//! - *Upon each start* a node draws a random id for this *incarnation*. Before it sends anything, it syncs the id and
//!   the *position* that it finds. The position says how much the directory holds; it grows with each synced write.
//! - *With each message to a peer* a node states its position as of the last sync. The peer remembers the incarnation
//!   and the highest position.
//! - *Upon a hello* the peer names the incarnation that it remembers, and the node says where the *next* one began
//!   ([`Since`]). If that is below the remembered position, the directory is an old copy, and the peer refuses it. It
//!   also refuses a directory that does not know the incarnation.
//! - *Upon an incarnation that a rebuilt directory does not know*: it says that the next one began where its
//!   [`Generation`] does. That is above every position of earlier directories, and below all of its own.
//! - *Upon accepting a new incarnation* a peer refuses the incarnations before it. So of two processes on copies of one
//!   directory at most one is accepted.
//!
//! **Why the position at the start**, and not the present one: a copy grows after its start, too. **Why the incarnation
//! after the remembered one**, and not the present one: a copy that was refused nowhere, restarted, has grown by then.
//!
//! **What can still be missed.** A write that a node reported to no peer before it died. A copy that returns while all
//! peers that remember are unreachable: [`crate::membership::identity`] says which peers a node waits for.

use serde::{Deserialize, Serialize};

use crate::defect::Defect;
use crate::membership::generation::Generation;
use crate::options::Options;

/// The random number of one start of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct IncarnationId(pub u64);

/// How much a data directory holds: grows with each synced write, and never falls, whatever a crash takes away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Position(pub u64);

/// An incarnation: one start of a node on a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Run {
    /// The id of the incarnation.
    pub id: IncarnationId,
    /// The position of the data directory when the incarnation began.
    pub began_at: Position,
}

/// All incarnations on one data directory, oldest first. The last incarnation is the running one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Incarnations(pub Vec<Run>);

/// The fate of an incarnation that a peer remembers, according to the node's own data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Since {
    /// The directory knows nothing of the incarnation.
    Unknown,
    /// The incarnation is still running.
    Same,
    /// The next one began at this position.
    NextBeganAt(Position),
}

impl Incarnations {
    /// The incarnation that is under way.
    ///
    /// # Panics
    /// If the node has never been started.
    #[must_use]
    #[inline]
    pub fn current(&self) -> IncarnationId {
        self.0.last().expect("a node that runs was started").id
    }

    /// Returns the fate of the incarnation `run`, according to this data directory.
    #[must_use]
    pub fn since(&self, run: IncarnationId) -> Since {
        match self.0.iter().rposition(|known| known.id == run) {
            None => match self.0.first().map(|first| Generation::of_position(first.began_at)) {
                Some(rebuilt) if rebuilt > Generation::default() => Since::NextBeganAt(rebuilt.position_base()),
                Some(_) | None => Since::Unknown,
            },
            Some(at) => self.0.get(at + 1).map_or(Since::Same, |next| Since::NextBeganAt(next.began_at)),
        }
    }
}

/// A node's record of a peer's incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sighting {
    /// The peer's last incarnation that this node accepted.
    pub run: IncarnationId,
    /// The highest position that this incarnation has reported.
    pub position: Position,
}

/// A node's request about a peer's earlier incarnation, and the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The incarnation that was remembered then.
    pub run: Option<IncarnationId>,
    /// The fate of the incarnation `run`.
    pub since: Since,
}

/// A node's verdict on a peer's hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meeting {
    /// The peer's incarnation is the one that was accepted last.
    Known,
    /// The peer's incarnation is new and accepted. The node must store the incarnation before confirming it.
    New,
    /// The node has accepted another incarnation of the peer since it sent its request. The node must ask again.
    Overtaken,
    /// The peer's data directory lacks writes that the peer has reported to this node.
    Copied,
}

impl Meeting {
    /// Classifies the hello of a peer's incarnation. `known` is what the node now remembers of the peer.
    #[must_use]
    pub fn with(run: IncarnationId, asked: Asked, known: Option<Sighting>, options: Options) -> Self {
        match known {
            // Two connections to one process are made at the same time, one from either side.
            Some(known) if known.run == run => Self::Known,
            Some(known) if asked.run != Some(known.run) => Self::Overtaken,
            Some(known) if !known.accepts(asked.since, options) => Self::Copied,
            Some(_) | None => Self::New,
        }
    }
}

impl Sighting {
    /// Notes a position that the peer reports. Only the accepted incarnation counts.
    #[inline]
    pub fn told(&mut self, reported: Self) {
        if reported.run == self.run {
            self.position = self.position.max(reported.position);
        }
    }

    /// Whether the peer's directory holds all that the peer has reported to this node.
    #[must_use]
    pub fn accepts(&self, since: Since, options: Options) -> bool {
        match since {
            Since::Unknown => options.has(Defect::DotReusedAfterDiskLoss),
            Since::Same => true,
            Since::NextBeganAt(position) => position >= self.position || options.has(Defect::OldCopyAccepted),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(starts: &[(u64, u64)]) -> Incarnations {
        Incarnations(starts.iter().map(|(id, at)| Run { id: IncarnationId(*id), began_at: Position(*at) }).collect())
    }

    fn accepts(run: u64, position: u64, runs: &Incarnations) -> bool {
        Sighting { run: IncarnationId(run), position: Position(position) }
            .accepts(runs.since(IncarnationId(run)), Options::default())
    }

    #[test]
    fn a_node_that_crashed_is_accepted_however_often_it_starts() {
        let crashed = runs(&[(11, 0), (12, 40), (13, 60)]);
        assert!(accepts(11, 40, &crashed), "nothing was written after what the peer was told");
        assert!(accepts(12, 55, &crashed) && accepts(13, 1_000, &crashed));
    }

    /// The copy was made in incarnation 12, at 50; the node went on to 70, and reported that.
    #[test]
    fn a_copy_is_refused_also_after_it_has_grown_and_started_again() {
        assert!(!accepts(12, 70, &runs(&[(11, 0), (12, 40), (20, 50)])));
        assert!(!accepts(12, 70, &runs(&[(11, 0), (12, 40), (20, 50), (21, 900)])), "it has grown since");
        assert!(
            accepts(12, 50, &runs(&[(11, 0), (12, 40), (20, 50)])),
            "a copy that lacks nothing is as good as the original"
        );
    }

    #[test]
    fn another_directory_and_the_older_of_two_copies_are_refused() {
        assert!(!accepts(12, 0, &runs(&[(90, 0)])));
        let (one, other) = (runs(&[(11, 0), (20, 40)]), runs(&[(11, 0), (21, 40)]));
        assert!(accepts(11, 40, &one) && accepts(11, 40, &other), "whichever comes first");
        assert!(!accepts(20, 41, &other) && !accepts(21, 41, &one), "and then the other no more");
    }
}
